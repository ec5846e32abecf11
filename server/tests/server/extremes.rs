//! Calls every command in the command table with extreme numbers, lengths and repetitions, on keys
//! of every type: directly, in a transaction and in a script.
//!
//! The node must reply in time with valid RESP, and stay within [`RESIDENT_BYTES_MAX`]. Test builds
//! check for overflow, so arithmetic that would wrap in a release build fails here.
//! `VELODROME_SEEDS=100` runs longer, and `VELODROME_SEED=n` repeats one seed.

use crate::seeds;
use std::io::{self, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use velodrome_launcher::raw::request;
use velodrome_launcher::{Node, TIMEOUT, Topology, binary_with_prelude};
use velodrome_protocol::command::{Arg, COMMANDS, Spec, flags};
use velodrome_protocol::resp::{ReplyParser, Value};
use velodrome_sample::sample;

/// Requests per seed for each command with keys. Other commands get a quarter as many.
const REQUESTS_PER_COMMAND: usize = 48;
/// The keys are reset after this many requests that may have changed them.
const WRITES_PER_FILL: usize = 8;
const REQUEST_BYTES_MAX: usize = 2 << 20;
/// Allows for 32 MiB of data, a 16 MiB result and its copies, and memory retained by the allocator.
const RESIDENT_BYTES_MAX: usize = 256 << 20;
/// Makes a runaway node abort before it exhausts the machine's memory.
const ALLOCATION_CAP: &str = "ulimit -d 4000000";

/// These stop or pause the node by design, or would connect to an address. They are only parsed.
const NEVER_RUN: [&str; 3] = ["shutdown", "client|pause", "cluster|join"];

const INTEGERS: &str = "0 -1 255 256 65535 65536 1000000 -1000000 -100000 67108863 536870911 2147483647 \
    2147483648 -2147483648 -2147483649 4294967295 4294967296 281474976710655 9007199254740991 \
    -9007199254740991 9223372036854775 4611686018427387903 -4611686018427387903 4611686018427387904 \
    9223372036854775806 9223372036854775807 -9223372036854775807 -9223372036854775808 \
    9223372036854775808 18446744073709551615 18446744073709551616";
const FLOATS: &str = "inf -inf nan -0 1e308 -1e308 1.7976931348623157e308 5e-324 1e4000 1e-4000 \
    1e999999999 1e-999999999 1e9223372036854775807 180 -180 85.05112878 -85.05112878 0.001";
const IDS: &str = "0 0-0 1-1 1-1 2-1 - + $ > > * 1-* (0-0 (1-1 18446744073709551615 18446744073709551615-* \
    18446744073709551615-18446744073709551615 (18446744073709551615-18446744073709551615";
const BOUNDS: &str = "- + - + [ ( [1 (1 -inf +inf (inf (-inf";
const PATTERNS: &str = "* # string* hash*->1 *->1 [ \\ *[^ ?*?*?*?*?*x";
const PATHS: &str = "$ . $..* ..* $[*] $[-1].1 $[2,2,2] $[1:] $..[0] $[?(@>0)] $.new";
const TYPES: &[&str] =
    &["string", "list", "set", "hash", "sorted-set", "stream", "hyperloglog", "bf", "json"];

type Argv = Vec<Vec<u8>>;

/// How the end of the replies is found.
#[derive(Clone, Copy, PartialEq)]
enum End {
    /// By the reply to a final ECHO.
    Marker,
    /// The client half-closes and the node closes the connection. This also works for commands that
    /// block or turn replies off.
    Close,
}

#[test]
fn on_one_shard() {
    call_each(&sample(commands()), 1);
}

#[test]
fn on_three_shards() {
    call_each(&commands(), 3);
}

#[test]
fn every_setting_accepts_or_rejects_extreme_numbers() {
    let node = start(2);
    let mut connection = node.connect();
    let settings: Vec<(String, String)> =
        redis::cmd("CONFIG").arg("GET").arg("*").query(&mut connection).expect("the settings");
    assert!(settings.len() > 20, "{settings:?}");
    for (name, before) in settings.iter().filter(|(_, value)| value.parse::<i64>().is_ok()) {
        for number in INTEGERS.split_whitespace() {
            let set =
                |value: &str| request(&[b"CONFIG", b"SET", name.as_bytes(), value.as_bytes()]);
            let work = b"SET k v\r\nRPUSH l v\r\nINFO\r\nPING\r\n";
            let what = format!("CONFIG SET {name} {number}");
            let replies = exchange(
                &node,
                &[&set(number), &work[..], &set(before)].concat(),
                End::Marker,
                &what,
            );
            assert_eq!(error_flags(&replies, &what).len(), 6, "{what}");
        }
    }
}

fn commands() -> Vec<&'static Spec> {
    let has_no_subcommands = |spec: &&Spec| spec.subcommands.is_empty();
    let subcommands = COMMANDS.iter().flat_map(|spec| spec.subcommands);
    COMMANDS.iter().filter(has_no_subcommands).chain(subcommands).collect()
}

fn call_each(specs: &[&Spec], shards: usize) {
    for seed in seeds::chosen() {
        println!("VELODROME_SEED={seed}");
        let (node, mut random) =
            (start(shards), SmallRng::seed_from_u64(seed << 8 | shards as u64));
        let (mut writes, mut never_accepted) = (WRITES_PER_FILL, Vec::new());
        for spec in specs {
            let mut is_accepted = false;
            for _ in 0..REQUESTS_PER_COMMAND / if spec.touches_keys() { 1 } else { 4 } {
                if writes >= WRITES_PER_FILL {
                    reset_keys(&node);
                    writes = 0;
                }
                is_accepted |= call(&node, spec, &mut random);
                writes += usize::from(spec.flags.contains(flags::WRITE));
            }
            if spec.touches_keys() && !is_accepted {
                never_accepted.push(spec.full_name);
            }
            writes += if spec.flags.contains(flags::WRITE) { WRITES_PER_FILL } else { 0 };
        }
        println!(
            "{} MiB at most; always rejected: {never_accepted:?}",
            node.memory_bytes("VmHWM") >> 20
        );
        assert!(never_accepted.len() < 25, "the requests no longer get past the decoders");
    }
}

fn start(shards: usize) -> Node {
    let args = ["--max-memory=32mb", "--client-memory-max=16mb"];
    let topology = Topology { shards, ..Topology::DEFAULT };
    let node = Node::start_with(&|| binary_with_prelude(ALLOCATION_CAP), topology, &args);
    // Audit lines would bury the cause of a failure.
    assert_eq!(
        velodrome_launcher::send_command(&mut node.connect(), "CONFIG SET loglevel warning"),
        "+OK"
    );
    node
}

/// Copies the keys from a database that no request selects, which is faster than writing them.
fn reset_keys(node: &Node) {
    let keys = TYPES.iter().flat_map(|kind| ["", "1", "2"].map(|suffix| format!("{kind}{suffix}")));
    let copy_requests: String = keys.map(|key| format!("COPY {key} {key} DB 0\r\n")).collect();
    let requests = format!("FLUSHDB\r\nSELECT 7\r\n{copy_requests}");
    let copied = format!("+OK\r\n+OK\r\n{}", ":1\r\n".repeat(3 * TYPES.len()));
    let copy = || exchange(node, requests.as_bytes(), End::Marker, "copying the keys");
    if copy() != copied.as_bytes() {
        exchange(node, &fill(), End::Marker, "writing the keys");
        assert_eq!(String::from_utf8_lossy(&copy()), copied);
    }
}

/// Requests that create three keys of each type: a small one, one with a large element (suffix 1),
/// and one with many elements (suffix 2).
fn fill() -> Vec<u8> {
    let mut lines = vec!["FLUSHALL".to_owned(), "SELECT 7".to_owned()];
    let long = "x".repeat(200_000);
    for (suffix, count, value) in [("", 3, "1"), ("1", 1, &long[..]), ("2", 300, "1234")] {
        let each = |word: &dyn Fn(usize) -> String| (1..=count).map(word).collect::<String>();
        let name = |n: usize| if count == 1 { long.clone() } else { n.to_string() };
        lines.extend([
            format!("SET string{suffix} {}", value.repeat(count)),
            format!(
                "RPUSH list{suffix}{}",
                each(&|n| format!(" {}", if count == 1 { name(n) } else { "1".into() }))
            ),
            format!("SADD set{suffix}{}", each(&|n| format!(" {}", name(n)))),
            format!("HSET hash{suffix}{}", each(&|n| format!(" {n} {value}"))),
            format!("ZADD sorted-set{suffix}{}", each(&|n| format!(" {n} {}", name(n)))),
            format!(
                "BF.INSERT bf{suffix} CAPACITY {} ITEMS{}",
                value.len(),
                each(&|n| format!(" {n}"))
            ),
            format!(
                r#"JSON.SET json{suffix} $ [true,1{}]"#,
                each(&|_| format!(r#",{{"1":["{value}"]}}"#))
            ),
            format!("PFADD hyperloglog{suffix}{}", each(&|n| format!(" {n}"))),
        ]);
        lines.extend((1..=count.min(50)).map(|n| format!("XADD stream{suffix} {n}-1 f {value}")));
        lines.push(format!("XGROUP CREATE stream{suffix} 1 0"));
        lines.push(format!("XREADGROUP GROUP 1 1 COUNT 2 STREAMS stream{suffix} >"));
    }
    lines.push("HEXPIRE hash2 1000 FIELDS 2 1 2".into());
    lines.push("ZADD sorted-set inf high -inf low".into());
    let encode = |line: &String| request(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    lines.iter().flat_map(encode).collect()
}

/// Sends one random request. Returns whether it succeeded.
fn call(node: &Node, spec: &Spec, random: &mut SmallRng) -> bool {
    let argv = Generator::new(spec, random).request();
    let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
    let (mode, bytes) = match random.random_range(0..4) {
        _ if NEVER_RUN.contains(&spec.full_name) => {
            ("discarded", [b"MULTI\r\n", &request(&argv)[..], b"DISCARD\r\n"].concat())
        }
        0 => ("in MULTI", [b"MULTI\r\n", &request(&argv)[..], b"EXEC\r\n"].concat()),
        1 => {
            let script: [&[u8]; 3] = [b"EVAL", b"return redis.call(unpack(ARGV))", b"0"];
            ("in a script", request(&[&script, &argv[..]].concat()))
        }
        _ => ("bare", request(&argv)),
    };
    let protocol = random.random_range(2..=3);
    let abbreviate = |word: &&[u8]| match word.len() {
        ..=48 => word.escape_ascii().to_string(),
        len => format!("{}…({len})", word[..8].escape_ascii()),
    };
    let start: Vec<String> = argv.iter().take(16).map(abbreviate).collect();
    let what = format!("{} ({} words, {mode}, RESP{protocol})", start.join(" "), argv.len());
    let hello = format!("HELLO {protocol}\r\n");
    let is_plain = spec.touches_keys() && !spec.flags.contains(flags::BLOCKING);
    let end = if is_plain { End::Marker } else { End::Close };
    let replies = exchange(node, &[hello.as_bytes(), &bytes].concat(), end, &what);
    let errors = error_flags(&replies, &what);
    if is_plain {
        assert_eq!(errors.len(), if mode == "in MULTI" { 4 } else { 2 }, "replies to {what}");
    }
    mode != "in MULTI" && errors.get(1) == Some(&false)
}

/// Sends requests on a new connection and returns all replies. Checks that the node has survived
/// them.
fn exchange(node: &Node, requests: &[u8], end: End, what: &str) -> Vec<u8> {
    let replies = send(node, requests, end).unwrap_or_else(|error| panic!("{what}: {error}"));
    if end == End::Close {
        send(node, b"", End::Marker).unwrap_or_else(|error| panic!("after {what}: {error}"));
    }
    let resident = node.memory_bytes("VmHWM");
    assert!(resident <= RESIDENT_BYTES_MAX, "{} MiB after {what}", resident >> 20);
    replies
}

fn send(node: &Node, requests: &[u8], end: End) -> io::Result<Vec<u8>> {
    let mut stream = UnixStream::connect(node.unix_socket())?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    stream.write_all(requests)?;
    match end {
        End::Marker => stream.write_all(b"ECHO the-end\r\n")?,
        End::Close => stream.shutdown(Shutdown::Write)?,
    }
    let (mut replies, mut buffer) = (Vec::new(), vec![0; 64 << 10]);
    loop {
        match stream.read(&mut buffer) {
            Ok(0) if end == End::Marker => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(0) => return Ok(replies),
            Ok(len) => replies.extend_from_slice(&buffer[..len]),
            Err(error) if end == End::Close && error.kind() == ErrorKind::ConnectionReset => {
                return Ok(replies);
            }
            Err(error) => return Err(error),
        }
        if let Some(len) = replies.strip_suffix(b"$7\r\nthe-end\r\n").map(<[u8]>::len) {
            replies.truncate(len);
            return Ok(replies);
        }
    }
}

/// For each reply, whether it is an error.
fn error_flags(mut replies: &[u8], what: &str) -> Vec<bool> {
    let mut errors = Vec::new();
    while !replies.is_empty() {
        let Ok(Some((len, value))) = ReplyParser::new().next(replies) else {
            panic!("no reply to {what}: {}", replies[..replies.len().min(200)].escape_ascii());
        };
        errors.push(matches!(value, Value::Error(_)));
        replies = &replies[len..];
    }
    errors
}

/// Generates one request from a command's argument specification.
struct Generator<'a> {
    spec: &'a Spec,
    random: &'a mut SmallRng,
    /// How often each repeatable argument is given.
    repeats: usize,
    /// The probability that an argument is extreme. With few extremes, the other arguments pass
    /// validation.
    extreme_ratio: f64,
}

impl<'a> Generator<'a> {
    fn new(spec: &'a Spec, random: &'a mut SmallRng) -> Self {
        let repeats = *[1, 1, 1, 2, 3, 200, 2000].choose(random).expect("not empty");
        let extreme_ratio = *[0.1, 0.4, 0.9].choose(random).expect("not empty");
        Self { spec, random, repeats, extreme_ratio }
    }

    fn request(mut self) -> Argv {
        let mut argv: Argv = self.spec.full_name.split('|').map(Vec::from).collect();
        self.spec.args().iter().for_each(|arg| self.add(arg, &mut argv));
        argv
    }

    fn add(&mut self, arg: &Arg, argv: &mut Argv) {
        if arg.optional && self.random.random_bool(0.5) {
            return;
        }
        let repeats = if arg.multiple { self.repeats } else { 1 };
        let mut once = Argv::new();
        let mut len: usize = argv.iter().map(Vec::len).sum();
        for at in 0..repeats {
            // Large repeat counts reuse the same argument, which amplifies stored data the most.
            if at == 0 || repeats <= 3 {
                once = self.once(arg);
            }
            argv.extend(arg.token.filter(|_| at == 0 || arg.multiple_token).map(Vec::from));
            argv.extend(once.iter().cloned());
            len += once.iter().map(|value| value.len() + 1).sum::<usize>();
            if len > REQUEST_BYTES_MAX {
                return;
            }
        }
    }

    fn once(&mut self, arg: &Arg) -> Argv {
        let mut argv = Argv::new();
        match arg.kind {
            "pure-token" => {}
            "block" => arg.args.iter().for_each(|arg| self.add(arg, &mut argv)),
            "oneof" => self.add_one_of(&arg.args, &mut argv),
            _ => argv.push(self.value(arg).into_bytes()),
        }
        argv
    }

    fn add_one_of(&mut self, args: &[Arg], argv: &mut Argv) {
        let arg = args.choose(self.random).expect("there are alternatives");
        self.add(arg, argv);
    }

    fn value(&mut self, arg: &Arg) -> String {
        let is_extreme = self.random.random_bool(self.extreme_ratio);
        let is_named = |parts: &[&str]| parts.iter().any(|part| arg.name.contains(part));
        match arg.kind {
            "key" => self.key(),
            "integer" if arg.name.starts_with("num") && self.random.random_bool(0.9) => {
                self.repeats.to_string()
            }
            "pattern" if !is_extreme => self.one_of(PATTERNS),
            "integer" | "unix-time" if is_extreme => self.one_of(INTEGERS),
            "double" if is_extreme => self.number(),
            "double" if is_named(&["error"]) => self.one_of("0.01 0.5 1e-300"),
            "integer" | "unix-time" | "double" => self.one_of("0 1 1 1 2 10 -1"),
            _ if self.spec.group == "stream" && is_named(&["id", "start", "end", "threshold"]) => {
                self.one_of(if is_extreme { IDS } else { "0 1-1 1-1 > 60" })
            }
            _ if is_named(&["min", "max", "start", "stop"]) && self.random.random_bool(0.5) => {
                self.one_of(BOUNDS)
            }
            _ if self.spec.group == "json" && arg.name == "path" && !is_extreme => {
                self.one_of(PATHS)
            }
            _ if is_named(&["encoding"]) => self.one_of("i64 u63 i1 u8 u64 i0"),
            _ if is_named(&["operation"]) => self.one_of("AND OR XOR NOT"),
            _ if is_named(&["group"]) && self.random.random_bool(0.9) => "1".into(),
            _ if is_extreme => self.text(),
            _ => "1".into(),
        }
    }

    fn key(&mut self) -> String {
        let own = match self.spec.group {
            "bitmap" => "string",
            "geo" => "sorted-set",
            group => group,
        };
        let kind = match self.random.random_range(0..20) {
            0 => return self.text(),
            1 => "missing",
            6.. if TYPES.contains(&own) => own,
            _ => TYPES.choose(self.random).expect("not empty"),
        };
        format!("{kind}{}", ["", "1", "2"].choose(self.random).expect("not empty"))
    }

    fn number(&mut self) -> String {
        let numbers = if self.random.random_bool(0.5) { INTEGERS } else { FLOATS };
        self.one_of(numbers)
    }

    fn text(&mut self) -> String {
        let len = *[255, 65_535, 65_536, 200_000].choose(self.random).expect("not empty");
        match self.random.random_range(0..10) {
            0 => String::new(),
            1 | 2 => self.one_of("x 9 * \0 é {").repeat(len),
            3 => format!("*[{}", "a".repeat(len)),
            4 => format!("#{}", self.one_of(INTEGERS)),
            _ => self.number(),
        }
    }

    fn one_of(&mut self, choices: &str) -> String {
        let choices: Vec<&str> = choices.split_whitespace().collect();
        (*choices.choose(self.random).expect("not empty")).to_owned()
    }
}
