//! Checks of JSON paths and documents.

use velodrome_protocol::resp::Encoded;

use super::rdb::Cache;

/// Commands that take a path, and the arguments after it.
const COMMANDS: &[&str] = &[
    "GET",
    "RESP",
    "OBJKEYS",
    r#"ARRINDEX {"a":1} -1"#,
    r#"SET {"a":[1]}"#,
    r#"MERGE {"a":null,"b":{}}"#,
    "DEL",
    "CLEAR",
    "TOGGLE",
    "NUMMULTBY 1e300",
    r#"STRAPPEND "\n""#,
    "ARRINSERT -1 []",
    "ARRPOP 0",
    "ARRTRIM 1 -2",
];

/// The first line is a path, and the rest is a document. A command must either fail and change
/// nothing, or leave a document that storing again does not change. Returns whether both were valid.
pub fn check(input: &[u8]) -> bool {
    let mut parts = input.splitn(2, |byte| *byte == b'\n');
    let (Some(path), Some(document)) = (parts.next(), parts.next()) else { return false };
    let mut cache = Cache::new();
    if cache.run(&[b"JSON.SET", b"original", b"$", document]) != b"+OK\r\n" {
        assert_eq!(cache.run(&[b"EXISTS", b"original"]), b":0\r\n");
        return false;
    }
    let before = cache.run(&[b"JSON.GET", b"original"]);
    for line in COMMANDS {
        let mut words = line.split(' ').map(str::as_bytes);
        let name = [b"JSON.", words.next().expect("a name")].concat();
        cache.run(&[b"COPY", b"original", b"k", b"REPLACE"]);
        let reply =
            cache.run(&[&name[..], b"k", path].into_iter().chain(words).collect::<Vec<_>>());
        let after = cache.run(&[b"JSON.GET", b"k"]);
        if reply.starts_with(b"-") {
            assert_eq!(after, before, "{line}");
        } else if after != b"$-1\r\n" {
            assert_eq!(cache.run(&[b"JSON.SET", b"k", b"$", Encoded(&after).bulk()]), b"+OK\r\n");
            assert_eq!(cache.run(&[b"JSON.GET", b"k"]), after, "{line}");
        }
    }
    !cache.run(&[b"JSON.TYPE", b"original", path]).starts_with(b"-")
}
