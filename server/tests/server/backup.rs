//! `velodrome cluster backup` and `restore`.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use velodrome_launcher::{LocalCluster, Node, Topology, binary, send_command};

const KEYS: usize = 5_000;
/// The SHA-1 of `return(7)`.
const SCRIPT_SHA1: &str = "bc70ae583496ef68242126e5f723b4224435af02";
const WRITES: [&str; 11] = [
    "FT.CREATE index PREFIX 1 hash SCHEMA long TAG",
    "SET brief v EX 100000",
    "SET flagged v FLAGS 77",
    "HSETEX hash PXAT 33177117420000 FIELDS 1 brief v",
    "HSET hash long v",
    "RPUSH list a b c",
    "SADD set a",
    "ZADD sorted 1.5 a 2 b",
    "XADD stream 1-1 f v",
    "XGROUP CREATE stream group 0",
    "XREADGROUP GROUP group ann STREAMS stream >",
];
const READS: [&str; 11] = [
    "FT.SEARCH index @long:{v} NOCONTENT",
    "EXPIRETIME flagged",
    "HGETALL hash",
    "HPEXPIRETIME hash FIELDS 2 brief long",
    "LRANGE list 0 -1",
    "SMEMBERS set",
    "ZRANGE sorted 0 -1 WITHSCORES",
    "XRANGE stream - +",
    "XPENDING stream group",
    "FCALL five 0",
    "ACL GETUSER ann",
];

/// Runs `velodrome ARGS DIRECTORY`. Returns the exit code and all output.
fn run(args: &[&str], directory: &Path, port: u16) -> (i32, String) {
    let mut command = binary();
    command.args(args).arg(directory);
    if args[0] == "cluster" {
        command.args(["--connect", &format!("127.0.0.1:{port}")]);
    }
    let done = command.output().unwrap();
    (
        done.status.code().unwrap(),
        String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned(),
    )
}

fn fill(connection: &mut redis::Connection, value: &str) {
    let mut pipeline = redis::pipe();
    (0..KEYS).for_each(|number| {
        _ = pipeline.cmd("SET").arg(format!("k{number}")).arg(format!("{value}{number}"))
    });
    pipeline.exec(connection).unwrap();
}

#[test]
fn a_backup_under_writes_is_restored_into_other_sizes() {
    let (source, directory) =
        (LocalCluster::start(3, &["--shards=2"]), tempfile::tempdir().unwrap());
    let mut old = source.connect(0);
    fill(&mut old, "v");
    for write in WRITES
        .into_iter()
        .chain(["ACL SETUSER ann on >secret ~ann:* +get", "SCRIPT LOAD return(7)"])
    {
        assert!(!send_command(&mut old, write).starts_with('-'), "{write}");
    }
    let library = "#!lua name=lib\nredis.register_function('five', function() return 5 end)";
    redis::cmd("FUNCTION").arg("LOAD").arg(library).exec(&mut old).unwrap();

    let (is_done, counter) = (AtomicBool::new(false), AtomicU64::new(0));
    let mut writer = source.connect(1);
    send_command(&mut writer, "SELECT 3");
    send_command(&mut writer, "MSET counter 0 churn:0 v");
    let (first, last) = thread::scope(|scope| {
        scope.spawn(|| {
            for count in (1..1_000_000).take_while(|_| !is_done.load(Ordering::SeqCst)) {
                assert_eq!(send_command(&mut writer, "INCR counter"), format!(":{count}"));
                counter.store(count, Ordering::SeqCst);
                send_command(&mut writer, &format!("RENAME churn:{} churn:{count}", count - 1));
            }
        });
        let first = counter.load(Ordering::SeqCst);
        let (code, text) = run(&["cluster", "backup"], directory.path(), source.ports[2]);
        is_done.store(true, Ordering::SeqCst);
        assert_eq!(code, 0, "{text}");
        (first, counter.load(Ordering::SeqCst) + 1)
    });
    let (code, text) = run(&["data", "verify"], directory.path(), 0);
    assert!(code == 0 && text.contains("users 2, function libraries 1, scripts 1"), "{text}");

    let (larger, single) =
        (LocalCluster::start(4, &["--shards=1"]), Node::start(Topology::DEFAULT, &[]));
    for (port, mut new) in
        [(larger.ports[0], larger.connect(0)), (single.address().port(), single.connect())]
    {
        let (code, text) = run(&["cluster", "restore"], directory.path(), port);
        assert_eq!(code, 0, "{text}");
        let names: Vec<String> = (0..KEYS).map(|number| format!("k{number}")).collect();
        let others = [
            format!("MGET {}", names.join(" ")),
            format!("EVALSHA {SCRIPT_SHA1} 0"),
            "DBSIZE".into(),
        ];
        for read in READS.into_iter().chain(others.iter().map(String::as_str)) {
            let expected = send_command(&mut old, read);
            assert!(!expected.starts_with('-'), "{read}: {expected}");
            assert_eq!(send_command(&mut new, read), expected, "{read}");
        }
        assert!(
            send_command(&mut new, "TTL brief").starts_with(":99")
                || send_command(&mut new, "TTL brief") == ":100000"
        );
        assert!(send_command(&mut new, "GETITEM flagged").ends_with(":77 \"v\"]"));
        send_command(&mut new, "SELECT 3");
        let restored: u64 = redis::cmd("GET").arg("counter").query(&mut new).unwrap();
        assert!((first..=last).contains(&restored), "{first} {restored} {last}");
    }
}

#[test]
fn what_is_missing_or_does_not_fit_is_an_error() {
    let (source, directory) = (Node::start(Topology::DEFAULT, &[]), tempfile::tempdir().unwrap());
    let (port, directory) = (source.address().port(), directory.path());
    let fails = |args: &[&str], port: u16, expected_code: i32, needle: &str| {
        let (code, text) = run(args, directory, port);
        assert!(code == expected_code && text.contains(needle), "{args:?}: {code} {text}");
    };
    fails(&["data", "verify"], 0, 5, "no data");
    fails(&["cluster", "restore"], port, 5, "has no backup.rdb");
    fill(&mut source.connect(), &"x".repeat(6_000));
    assert_eq!(run(&["cluster", "backup"], directory, port).0, 0);
    fails(&["cluster", "backup"], port, 1, "already has a backup");
    fails(&["cluster", "restore"], port, 1, "--merge");
    assert_eq!(run(&["cluster", "restore", "--merge"], directory, port).0, 0);
    let small = Node::start(Topology::DEFAULT, &[]);
    assert_eq!(send_command(&mut small.connect(), "CONFIG SET maxmemory 24mb"), "+OK");
    fails(&["cluster", "restore"], small.address().port(), 1, "does not fit");

    let path = directory.join("backup.rdb");
    let mut bytes = fs::read(&path).unwrap();
    for len in [bytes.len() / 2, bytes.len() - 3] {
        fs::write(&path, &bytes[..len]).unwrap();
        fails(&["data", "verify"], 0, 4, "at byte");
    }
    let at = bytes.len() - 100;
    bytes[at] ^= 1;
    fs::write(&path, bytes).unwrap();
    send_command(&mut source.connect(), "FLUSHALL");
    fails(&["cluster", "restore"], port, 4, "wrong checksum");
    assert_eq!(send_command(&mut source.connect(), "DBSIZE"), ":0");
}
