//! Examples of every write command, taken from the cases of the compatibility matrix.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use velodrome_protocol::command::{COMMANDS, Spec, flags};

/// For commands whose cases in the matrix are large, or change nothing.
const FURTHER_CASES: &str = "\
RPOPLPUSH $list $list2
ZREMRANGEBYRANK $zset 0 1
BF.MADD $new a b
JSON.MSET $doc $.n 2 $new $ 1
JSON.MERGE $doc $.n 2
JSON.STRAPPEND $doc $.text '\"x\"'
JSON.ARRAPPEND $doc $.list 4
JSON.ARRINSERT $doc $.list 0 0
JSON.ARRPOP $doc $.list
JSON.ARRTRIM $doc $.list 0 0
RM 0 MATCH $string COUNT 1000
EXISTS $string ; FLUSHDB
EXISTS $string ; FLUSHALL
EXISTS $string ; SWAPDB 0 1
";

/// A memcached request for each command that stands for some.
const MEMCACHED_REQUESTS: [(&str, &str); 5] = [
    ("mcset", "set $string 0 0 1\r\nx"),
    ("mctouch", "touch $string 1000"),
    ("mccount", "incr $number 1"),
    ("mcdelete", "delete $string"),
    ("mcflush", "flush_all"),
];

/// A request, and those that prepare its keys. Each key is written as `$name`.
#[derive(Clone)]
pub(super) struct Example {
    pub(super) spec: &'static Spec,
    pub(super) set_up: String,
    pub(super) request: String,
    pub(super) is_memcached: bool,
}

/// The commands that change keys. Scripts are a route, and functions and indexes are not keys.
pub(super) fn write_commands() -> impl Iterator<Item = &'static Spec> {
    let all = COMMANDS.iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    all.filter(|spec| spec.flags.contains(flags::WRITE))
        .filter(|spec| !["scripting", "search"].contains(&spec.group))
}

/// The words of a request that name keys.
pub(super) fn keys_of(request: &str) -> impl Iterator<Item = &str> {
    request.split_whitespace().filter(|word| {
        word.strip_prefix('$').is_some_and(|name| name.starts_with(char::is_alphabetic))
    })
}

/// Replaces each `$name` by a key that begins with `prefix`.
pub(super) fn with_keys(requests: &str, prefix: &str) -> String {
    keys_of(requests).fold(requests.to_owned(), |requests, key| {
        requests.replace(key, &format!("{prefix}{}", &key[1..]))
    })
}

/// The files of the matrix.
pub(super) struct Matrix {
    cases: Vec<String>,
    fixtures: BTreeMap<String, String>,
}

impl Matrix {
    pub(super) fn read() -> Self {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/suites/matrix");
        let files = fs::read_dir(dir.join("cases")).expect("the matrix has cases");
        let mut files: Vec<_> = files.map(|file| file.expect("an entry").path()).collect();
        files.sort();
        let mut cases: Vec<String> = FURTHER_CASES.lines().map(String::from).collect();
        cases.extend(files.iter().flat_map(|file| lines_of(file)));
        for (name, hex) in entries_of(&dir.join("dumps.txt")) {
            let digits: Vec<char> = hex.chars().filter(char::is_ascii_hexdigit).collect();
            let escape = |pair: &[char]| format!("\\x{}{}", pair[0], pair[1]);
            let quoted = format!("\"{}\"", digits.chunks(2).map(escape).collect::<String>());
            for case in &mut cases {
                *case = case.replace(&format!("<{name}-dump>"), &quoted);
            }
        }
        Self { cases, fixtures: entries_of(&dir.join("fixtures.txt")) }
    }

    /// The small examples of a command that do not block. Not all of them change data.
    pub(super) fn examples_of(&self, spec: &'static Spec) -> Vec<Example> {
        if let Some((_, request)) = MEMCACHED_REQUESTS.iter().find(|it| it.0 == spec.name) {
            let set_up = self.fixtures_for("$string $number").join("\n");
            return vec![Example { spec, set_up, request: (*request).into(), is_memcached: true }];
        }
        let name = format!("{} ", spec.full_name.replace('|', " ").to_uppercase());
        let mut examples = Vec::new();
        for case in self.cases.iter().filter(|case| !case.contains(['&', '!'])) {
            let requests: Vec<&str> = case.split(" ; ").collect();
            for (at, request) in requests.iter().enumerate() {
                if !format!("{request} ").starts_with(&name) {
                    continue;
                }
                // Other requests may change the state of the connection.
                let uses_keys = |it: &&str| keys_of(it).next().is_some() && !it.contains("WATCH");
                if !requests[..at].iter().all(uses_keys) {
                    break;
                }
                let mut set_up = self.fixtures_for(&requests[..=at].join(" "));
                let may_block = spec.flags.contains(flags::BLOCKING)
                    && (at > 0 || self.fixtures_for(keys_of(request).next().unwrap()).is_empty());
                set_up.extend(&requests[..at]);
                set_up.push("PING");
                let set_up = set_up.join("\n");
                // The matrix expands `<…>` to something large.
                if !may_block && !set_up.contains('<') && !request.contains('<') {
                    let request = (*request).into();
                    examples.push(Example { spec, set_up, request, is_memcached: false });
                }
            }
        }
        examples.sort_by_key(|example| example.set_up.len());
        examples
    }

    fn fixtures_for(&self, requests: &str) -> Vec<&str> {
        let is_used = |name: &str| keys_of(requests).any(|key| &key[1..] == name);
        let used = self.fixtures.iter().filter(|(name, _)| is_used(name));
        used.flat_map(|(_, requests)| requests.split(" ; ")).collect()
    }
}

/// The lines of a file without its comments. An indented line continues the one before it.
fn lines_of(file: &Path) -> Vec<String> {
    let text = fs::read_to_string(file).expect("the file can be read").replace("\n    ", " ");
    text.lines().filter(|line| !line.starts_with('#')).map(String::from).collect()
}

/// The lines `name: value` of a file.
fn entries_of(file: &Path) -> BTreeMap<String, String> {
    let entry = |line: &String| line.split_once(": ").map(|(name, it)| (name.into(), it.into()));
    lines_of(file).iter().filter_map(entry).collect()
}
