//! Tests what survives a restart, with the real binary, real files and `kill -9`.

use std::fs::{self, File};
use std::net::TcpStream;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use redis::Commands;
use rustix::process::Signal;
use tempfile::TempDir;
use velodrome_launcher::raw::RawClient;
use velodrome_launcher::{
    Node, Topology, binary, eventually, free_port, info, info_number, on_every_topology,
    send_command,
};

/// Number of times a test kills its nodes under load, unless `VELODROME_KILLS` gives it.
pub(crate) fn kills(default: u64) -> u64 {
    let kills = std::env::var("VELODROME_KILLS").map(|text| text.parse().expect("a number"));
    kills.unwrap_or(default)
}

const WRITERS: usize = 8;
const KEYS_PER_WRITER: u64 = 50;

on_every_topology! {
    acknowledged_writes_survive_sigkill,
    transactions_survive_atomically,
    snapshot_replaces_the_aof,
    ttls_that_were_extended_survive_a_restart,
    a_snapshot_keeps_a_key_that_a_running_script_saves_from_expiry,
    short_edits_of_long_strings_are_logged_short,
    renames_within_a_slot_are_logged_short_unless_a_snapshot_runs,
    swapdb_is_recovered_with_any_shard_count,
    snapshots_finish_while_databases_are_swapped,
}

/// The arguments for a node with an append-only log in `dir`.
fn aof_args<'a>(dir: &'a TempDir, more: &[&'a str]) -> Vec<&'a str> {
    let path = dir.path().to_str().expect("valid UTF-8");
    [&["--appendonly", "--data-dir", path], more].concat()
}

pub(crate) fn kill(mut node: Node) {
    node.signal(Signal::KILL);
    assert_eq!(node.killed_by(), Some(9));
}

pub(crate) fn stop(mut node: Node) {
    node.signal(Signal::TERM);
    let ended = node.wait_with_output();
    assert_eq!(ended.code, Some(0), "{ended:?}");
}

/// Turns the append-only log off and on, also during a snapshot, and waits for the rewrite to
/// finish.
fn toggle_aof(connection: &mut redis::Connection) {
    for _ in 0..5 {
        for state in ["no", "yes"] {
            assert_eq!(send_command(connection, &format!("CONFIG SET appendonly {state}")), "+OK");
        }
    }
    eventually("the AOF rewrite finishes", || {
        info(connection, "persistence")["aof_rewrite_in_progress"] == "0"
    });
}

/// Each writer increments its keys. After a kill, every key has the last acknowledged value or the
/// one that was in flight.
fn acknowledged_writes_survive_sigkill(topology: Topology) {
    let dir = tempfile::tempdir().expect("a directory");
    let mut rng = SmallRng::seed_from_u64(7);
    let mut counts = [[0_u64; KEYS_PER_WRITER as usize]; WRITERS];
    for round in 0..kills(5) {
        let sync = ["everysec", "always", "everysec", "everysec", "no"][round as usize % 5];
        let args = aof_args(&dir, &["--appendfsync", sync]);
        // Use a different shard count in each round.
        let shards = 1 + (topology.shards + round as usize) % 3;
        let node = Node::start(Topology { shards, ..topology }, &args);
        let mut connection = node.connect();
        for (writer, counts) in counts.iter_mut().enumerate() {
            for (key, count) in counts.iter_mut().enumerate() {
                let found: Option<u64> = connection.get(format!("{writer}:{key}")).expect("GET");
                let found = found.unwrap_or(0);
                assert!(found == *count || found == *count + 1, "{writer}:{key} {found} {count}");
                *count = found;
            }
        }
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| {
                let (mut connection, mut counts) = (node.connect(), counts[writer]);
                thread::spawn(move || {
                    for iteration in 0_u64.. {
                        let key = iteration * 7 % KEYS_PER_WRITER;
                        let next = counts[key as usize] + 1;
                        let set: Result<(), _> = connection.set(format!("{writer}:{key}"), next);
                        if set.is_err() {
                            break;
                        }
                        counts[key as usize] = next;
                    }
                    counts
                })
            })
            .collect();
        thread::sleep(Duration::from_millis(rng.random_range(5..200)));
        if round % 2 == 1 {
            toggle_aof(&mut connection);
        }
        kill(node);
        for (counts, writer) in counts.iter_mut().zip(writers) {
            *counts = writer.join().expect("the writer exits on disconnect");
        }
    }
    let written: u64 = counts.iter().flatten().sum();
    println!("{written} writes survived {} kills", kills(5));
    assert!(written > kills(5), "nothing was written");
}

/// Each writer sets keys on all shards to the same number.
fn transactions_survive_atomically(topology: Topology) {
    const KEYS: usize = 6;
    let dir = tempfile::tempdir().expect("a directory");
    let mut rng = SmallRng::seed_from_u64(8);
    let mut counts = [0_u64; WRITERS];
    for round in 0..kills(5) {
        let sync = ["always", "everysec"][round as usize % 2];
        let node = Node::start(topology, &aof_args(&dir, &["--appendfsync", sync]));
        let mut connection = node.connect();
        for (writer, count) in counts.iter_mut().enumerate() {
            let keys: Vec<_> = (0..KEYS).map(|key| format!("{writer}:{key}")).collect();
            let found: Vec<Option<u64>> = connection.mget(&keys).expect("MGET");
            assert!(found.iter().all(|it| *it == found[0]), "{writer}: {found:?}");
            let found = found[0].unwrap_or(0);
            assert!(found >= *count, "{writer}: {found} {count}");
            *count = found;
        }
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| {
                let (mut connection, mut count) = (node.connect(), counts[writer]);
                thread::spawn(move || {
                    loop {
                        let mut pipe = redis::pipe();
                        let pairs = |keys: std::ops::Range<usize>| -> Vec<_> {
                            keys.map(|key| (format!("{writer}:{key}"), count + 1)).collect()
                        };
                        match count % 2 {
                            0 => pipe.mset(&pairs(0..KEYS)),
                            _ => pipe.atomic().mset(&pairs(0..2)).mset(&pairs(2..KEYS)),
                        };
                        if pipe.exec(&mut connection).is_err() {
                            return count;
                        }
                        count += 1;
                    }
                })
            })
            .collect();
        thread::sleep(Duration::from_millis(rng.random_range(5..200)));
        kill(node);
        for (count, writer) in counts.iter_mut().zip(writers) {
            *count = writer.join().expect("the writer exits on disconnect");
        }
    }
    assert!(counts.iter().any(|count| *count > 0), "no write has succeeded");
}

/// The early steps of a command must not wait for the later ones to become durable.
#[test]
fn multi_step_commands_complete_and_are_durable() {
    let dir = tempfile::tempdir().expect("a directory");
    let args = aof_args(&dir, &["--appendfsync", "always"]);
    let node = Node::start(Topology { shards: 3, ..Topology::DEFAULT }, &args);
    let mut connection = node.connect();
    for n in 0..20 {
        for (command, reply) in [
            ("SET a:{n} 1", "+OK"),
            ("RENAME a:{n} b:{n}", "+OK"),
            ("COPY b:{n} c:{n}", ":1"),
            ("MSETNX d:{n} 1 e:{n} 2 f:{n} 3", ":1"),
            ("BITOP OR g:{n} b:{n} d:{n}", ":1"),
            ("DEL b:{n} d:{n} e:{n}", ":3"),
        ] {
            let command = command.replace("{n}", &n.to_string());
            assert_eq!(send_command(&mut connection, &command), reply, "{command}");
        }
    }
    // A transaction without changes appends nothing. One whose last step changes nothing still
    // waits for its earlier steps.
    for n in 0..20 {
        for command in ["WATCH a b c", "MULTI", "SET a 1 BOGUS", "EXEC"] {
            send_command(&mut connection, command);
        }
        for command in ["MULTI", "SET h:{n} 1", "RENAME none:{n} i:{n}", "EXEC"] {
            send_command(&mut connection, &command.replace("{n}", &n.to_string()));
        }
    }
    // EXEC needs several steps for this many commands.
    let mut pipe = redis::pipe();
    pipe.atomic();
    for n in 0..600 {
        pipe.set(format!("many:{n}"), n).ignore().incr("{one}", 1).ignore();
    }
    pipe.exec(&mut connection).expect("EXEC");
    kill(node);
    let node = Node::start(Topology::DEFAULT, &args);
    let mut connection = node.connect();
    assert_eq!(send_command(&mut connection, "DBSIZE"), format!(":{}", 20 * 4 + 600 + 1));
    assert_eq!(send_command(&mut connection, "MGET c:7 f:7 g:7 {one}"), r#"["1" "3" "1" "600"]"#);
}

#[test]
fn shutdown_snapshot_restores_data_without_an_aof() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().to_str().expect("valid UTF-8");
    let args = ["--data-dir", path, "--save", "3600 1"];
    let topology = |shards| Topology { shards, ..Topology::DEFAULT };
    let node = Node::start(topology(2), &args);
    let mut connection = node.connect();
    let pairs: Vec<_> = (0..5000).map(|n| (n, n)).collect();
    connection.mset::<_, _, ()>(&pairs).expect("MSET");
    assert_eq!(info(&mut connection, "persistence")["aof_enabled"], "0");
    stop(node);
    let node = Node::start(topology(3), &args);
    let mut connection = node.connect();
    assert_eq!(send_command(&mut connection, "DBSIZE"), ":5000");
    assert_eq!(send_command(&mut connection, "GET 4321"), "\"4321\"");
    assert_eq!(send_command(&mut connection, "SET saved 1"), "+OK");
    assert_eq!(send_command(&mut connection, "SAVE"), "+OK");
    assert_eq!(send_command(&mut connection, "SET lost 1"), "+OK");
    kill(node);
    let node = Node::start(topology(1), &args);
    let mut connection = node.connect();
    assert_eq!(send_command(&mut connection, "EXISTS saved 4321"), ":2");
    assert_eq!(send_command(&mut connection, "EXISTS lost"), ":0");
    // SHUTDOWN NOSAVE overrides `--save`.
    assert_eq!(send_command(&mut connection, "SET lost 1"), "+OK");
    let _ = send_command(&mut connection, "SHUTDOWN NOSAVE");
    let mut node = node;
    assert_eq!(node.wait_with_output().code, Some(0));
    assert_eq!(send_command(&mut Node::start(topology(1), &args).connect(), "EXISTS lost"), ":0");
}

fn snapshot_replaces_the_aof(topology: Topology) {
    let dir = tempfile::tempdir().expect("a directory");
    let args = aof_args(&dir, &[]);
    let node = Node::start(topology, &args);
    let mut connection = node.connect();
    let value = "v".repeat(100_000);
    for n in 0..1000 {
        connection.set::<_, _, ()>(n % 10, format!("{n}{value}")).expect("SET");
    }
    assert_eq!(send_command(&mut connection, "CONFIG SET appendfsync always"), "+OK");
    // This reply implies that all earlier writes are in the append-only log.
    assert_eq!(send_command(&mut connection, "SET last 0"), "+OK");
    // The append-only log has grown enough that an automatic rewrite may be in progress.
    eventually("a snapshot begins", || {
        send_command(&mut connection, "BGREWRITEAOF")
            == "+Background append only file rewriting started"
    });
    eventually("a snapshot", || {
        info(&mut connection, "persistence")["rdb_bgsave_in_progress"] == "0"
    });
    assert_eq!(send_command(&mut connection, "SET last 1"), "+OK");
    let bytes: u64 = fs::read_dir(dir.path())
        .expect("a directory")
        .map(|entry| entry.expect("a file").metadata().expect("its length").len())
        .sum();
    assert!(bytes < 20 << 20, "{bytes} bytes for 1 MB of data");
    kill(node);
    let node = Node::start(Topology::DEFAULT, &args);
    let mut connection = node.connect();
    assert_eq!(send_command(&mut connection, "DBSIZE"), ":11");
    assert_eq!(send_command(&mut connection, "GETRANGE 3 0 2"), "\"993\"");
    assert_eq!(send_command(&mut connection, "GET last"), "\"1\"");
}

#[test]
fn aof_is_turned_on_and_off_at_runtime() {
    let dir = tempfile::tempdir().expect("a directory");
    let args = ["--data-dir", dir.path().to_str().expect("valid UTF-8")];
    let node = Node::start(Topology { shards: 2, ..Topology::DEFAULT }, &args);
    let mut connection = node.connect();
    let saved = |connection: &mut _| {
        eventually("a snapshot", || {
            info(connection, "persistence")["aof_rewrite_in_progress"] == "0"
        });
    };
    let set = |connection: &mut _, command: &str| {
        assert_eq!(send_command(connection, command), "+OK", "{command}")
    };
    set(&mut connection, "MSET a 1 b 1 c 1 d 1");
    set(&mut connection, "CONFIG SET appendonly yes appendfsync always");
    saved(&mut connection);
    set(&mut connection, "MSET a 2 e 2");
    kill(node);
    let node = Node::start(Topology::DEFAULT, &args);
    let mut connection = node.connect();
    let all = "MGET a b c d e";
    assert_eq!(send_command(&mut connection, all), r#"["2" "1" "1" "1" "2"]"#);
    // Without the append-only log, only a snapshot persists changes.
    set(&mut connection, "SET a 3");
    set(&mut connection, "CONFIG SET appendonly yes appendfsync always");
    saved(&mut connection);
    set(&mut connection, "SET b 3");
    set(&mut connection, "CONFIG SET appendonly no");
    set(&mut connection, "SET c 3");
    kill(node);
    let node = Node::start(Topology { shards: 3, ..Topology::DEFAULT }, &args);
    let mut connection = node.connect();
    assert_eq!(send_command(&mut connection, all), r#"["3" "3" "1" "1" "2"]"#);
    assert_eq!(send_command(&mut connection, "CONFIG GET appendonly"), r#"["appendonly" "no"]"#);
    // A clean shutdown finishes the snapshot.
    set(&mut connection, "SET d 4");
    set(&mut connection, "CONFIG SET appendonly yes");
    stop(node);
    let node = Node::start(Topology::DEFAULT, &args);
    assert_eq!(send_command(&mut node.connect(), all), r#"["3" "3" "1" "4" "2"]"#);
    let without_data_dir = Node::start(Topology::DEFAULT, &[]);
    assert!(
        send_command(&mut without_data_dir.connect(), "CONFIG SET appendonly yes")
            .contains("--data-dir")
    );
}

/// A small tmpfs, unmounted on drop.
pub(crate) struct SmallTmpfs(pub(crate) TempDir);

impl SmallTmpfs {
    /// `None` if this process may not mount anything.
    pub(crate) fn mount() -> Option<SmallTmpfs> {
        let dir = tempfile::tempdir().expect("a directory");
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", "size=4m", "tmpfs"]).arg(dir.path());
        let is_mounted = mount.status().is_ok_and(|status| status.success());
        is_mounted.then_some(SmallTmpfs(dir))
    }
}

impl Drop for SmallTmpfs {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.0.path()).status();
    }
}

#[test]
fn snapshot_on_a_full_disk_reports_enospc() {
    // Snapshots bypass the page cache only with io_uring.
    if !velodrome_launcher::io_uring_allowed() {
        return;
    }
    let Some(small) = SmallTmpfs::mount() else {
        return println!("skipped: this process may not mount a file system");
    };
    let args = ["--data-dir", small.0.path().to_str().expect("valid UTF-8")];
    let node = Node::start(Topology { shards: 1, driver: "io_uring" }, &args);
    let mut connection = node.connect();
    for key in 0..60 {
        let value: Vec<u8> =
            (0..100_000_u32).flat_map(|at| at.wrapping_mul(2_654_435_761).to_le_bytes()).collect();
        connection.set::<_, _, ()>(key, value).expect("there is memory");
    }
    let reply = send_command(&mut connection, "SAVE");
    assert!(reply.contains("No space left"), "{reply}");
}

#[test]
fn a_full_disk_stops_only_writes_and_only_while_it_is_full() {
    let Some(small) = SmallTmpfs::mount() else {
        return println!("skipped: this process may not mount a file system");
    };
    let ballast = small.0.path().join("ballast");
    fs::write(&ballast, vec![1; 2 << 20]).expect("there is space");
    let args = aof_args(&small.0, &["--appendfsync", "always"]);
    let node = Node::start(Topology { shards: 2, ..Topology::DEFAULT }, &args);
    let mut connection = node.connect();
    assert_eq!(send_command(&mut connection, "SET first 1"), "+OK");
    let mut written = 0_u64;
    let value = "v".repeat(100_000);
    let rejected = loop {
        match send_command(&mut connection, &format!("SET fill:{written} {value}")) {
            reply if reply == "+OK" => written += 1,
            reply => break reply,
        }
    };
    assert!(
        rejected.starts_with("-MISCONF") && rejected.contains("may not be durable"),
        "{rejected}"
    );
    assert_eq!(info(&mut connection, "persistence")["aof_last_write_status"], "err");
    assert!(send_command(&mut connection, "SET more 1").starts_with("-MISCONF"));
    assert_eq!(send_command(&mut connection, "GET first"), "\"1\"");
    assert_eq!(send_command(&mut connection, "CONFIG SET maxclients 100"), "+OK");
    fs::remove_file(&ballast).expect("it exists");
    eventually("writes are accepted", || send_command(&mut connection, "SET second 1") == "+OK");
    kill(node);
    assert!(written > 0);
    let node = Node::start(Topology::DEFAULT, &args);
    let mut connection = node.connect();
    assert_eq!(send_command(&mut connection, "EXISTS first second fill:0"), ":3");
    assert_eq!(send_command(&mut connection, &format!("EXISTS fill:{}", written - 1)), ":1");
}

#[test]
fn all_data_is_recovered_with_any_shard_count() {
    let dir = tempfile::tempdir().expect("a directory");
    let args = aof_args(&dir, &[]);
    let node = Node::start(Topology { shards: 2, ..Topology::DEFAULT }, &args);
    let mut connection = node.connect();
    for n in 0..500 {
        connection.set::<_, _, ()>(format!("key:{n}"), n).expect("SET");
    }
    for (command, reply) in [
        ("SET mortal 1 EX 1000", "+OK"),
        ("SET gone 1 PX 1", "+OK"),
        ("DEL key:7", ":1"),
        ("PERSIST key:8", ":0"),
        ("APPEND key:9 x", ":2"),
        ("EXPIRE key:10 500", ":1"),
        ("SELECT 3", "+OK"),
        ("SET other 1", "+OK"),
        ("SELECT 4", "+OK"),
        ("SET flushed 1", "+OK"),
        ("FLUSHDB", "+OK"),
    ] {
        assert_eq!(send_command(&mut connection, command), reply, "{command}");
    }
    stop(node);
    for shards in [1, 3, 2] {
        let node = Node::start(Topology { shards, ..Topology::DEFAULT }, &args);
        let mut connection = node.connect();
        for n in (0..500).filter(|n| ![7, 9].contains(n)) {
            let found: u64 = connection.get(format!("key:{n}")).expect("it exists");
            assert_eq!(found, n);
        }
        let ttl: i64 = connection.ttl("mortal").expect("TTL");
        assert!((900..=1000).contains(&ttl), "{ttl}");
        let ttl: i64 = connection.ttl("key:10").expect("TTL");
        assert!((400..=500).contains(&ttl), "{ttl}");
        for (command, reply) in [
            ("EXISTS key:7 gone", ":0"),
            ("GET key:9", "\"9x\""),
            ("SELECT 3", "+OK"),
            ("GET other", "\"1\""),
            ("SELECT 4", "+OK"),
            ("DBSIZE", ":0"),
        ] {
            assert_eq!(send_command(&mut connection, command), reply, "{command}");
        }
        assert_eq!(info(&mut connection, "persistence")["aof_enabled"], "1");
        kill(node);
    }
}

/// The filler separates a TTL from its extension, so that maintenance runs between their replay.
fn ttls_that_were_extended_survive_a_restart(topology: Topology) {
    let dir = tempfile::tempdir().expect("a directory");
    let args = aof_args(&dir, &[]);
    let node = Node::start(topology, &args);
    let mut connection = node.connect();
    let fields: String = (0..2000).map(|number| format!(" field:{number} 1")).collect();
    assert_eq!(send_command(&mut connection, &format!("HSET hash{fields}")), ":2000");
    let (mut requests, filler) = (redis::pipe(), vec![b'x'; 1 << 20]);
    requests.cmd("SET").arg(&["key", "1", "PX", "3000"]);
    requests.cmd("HPEXPIRE").arg(&["hash", "3000", "FIELDS", "1", "field:0"]);
    requests.cmd("SET").arg(&["clock", "1", "PX", "3000"]);
    (0..8).for_each(|_| _ = requests.set("filler", &filler));
    requests.persist("key").cmd("HPERSIST").arg(&["hash", "FIELDS", "1", "field:0"]);
    requests.hset("hash", "later", 1).exec(&mut connection).expect("writes");
    eventually("the first TTLs end", || send_command(&mut connection, "EXISTS clock") == ":0");
    let read = |connection: &mut redis::Connection| {
        ["EXISTS key", "HLEN hash", "HGET hash later"].map(|it| send_command(connection, it))
    };
    let before = read(&mut connection);
    stop(node);
    let node = Node::start(topology, &args);
    assert_eq!(read(&mut node.connect()), before);
}

/// The script's clock stands still, so it finds a key that has expired for the snapshot.
fn a_snapshot_keeps_a_key_that_a_running_script_saves_from_expiry(topology: Topology) {
    let dir = tempfile::tempdir().expect("a directory");
    let args = aof_args(&dir, &[]);
    let node = Node::start(topology, &args);
    let (mut connection, mut other) = (node.connect(), node.connect());
    let script = "for _ = 1, 5e7 do end return redis.call('PERSIST', KEYS[1])";
    let mut requests = redis::pipe();
    requests.pset_ex("key", 1, 50).pset_ex("clock", 1, 50).set("started", 1);
    requests.cmd("EVAL").arg(&[script, "1", "key"]);
    thread::scope(|scope| {
        scope.spawn(|| requests.exec(&mut connection).expect("the script ends"));
        eventually("the script starts", || send_command(&mut other, "EXISTS started") == ":1");
        eventually("the TTL ends", || send_command(&mut other, "EXISTS clock") == ":0");
        assert_eq!(send_command(&mut other, "SAVE"), "+OK");
    });
    let before = send_command(&mut connection, "EXISTS key");
    stop(node);
    let node = Node::start(topology, &args);
    assert_eq!(send_command(&mut node.connect(), "EXISTS key"), before);
}

fn short_edits_of_long_strings_are_logged_short(topology: Topology) {
    let dir = tempfile::tempdir().expect("a directory");
    let args = aof_args(&dir, &["--appendfsync", "always"]);
    let node = Node::start(topology, &args);
    let mut connection = node.connect();
    let elements: String = (0..3000).map(|number| format!(" {number}")).collect();
    for request in
        ["SETBIT bits 4000000 1", "SETRANGE text 30000 x", &format!("PFADD hll{elements}")]
    {
        assert!(send_command(&mut connection, request).starts_with(':'));
    }
    let before_bytes = info_number(&mut connection, "aof_written_bytes");
    for round in 0..20 {
        let mut requests = redis::pipe();
        if round % 2 == 1 {
            requests.atomic();
        }
        requests
            .setbit("bits", round * 999, true)
            .append("text", round)
            .pfadd("hll", -1 - round as i64);
        requests.cmd("BITFIELD").arg(&["bits", "INCRBY", "u8", "8", "1"]);
        let script =
            "redis.call('APPEND', KEYS[1], '.') redis.call('SETRANGE', KEYS[2], 7, ARGV[1])";
        requests.cmd("EVAL").arg(&[script, "2", "text", "bits"]).arg(round);
        requests.exec(&mut connection).expect("writes");
    }
    let after_bytes = info_number(&mut connection, "aof_written_bytes");
    assert!((1..200_000).contains(&(after_bytes - before_bytes)), "{before_bytes} {after_bytes}");
    let read = |connection: &mut redis::Connection| -> Vec<Vec<u8>> {
        connection.mget(&["bits", "text", "hll"]).expect("MGET")
    };
    let before = read(&mut connection);
    kill(node);
    let node = Node::start(Topology { shards: 3, ..topology }, &args);
    assert!(read(&mut node.connect()) == before);
}

fn renames_within_a_slot_are_logged_short_unless_a_snapshot_runs(topology: Topology) {
    let dir = tempfile::tempdir().expect("a directory");
    let args = aof_args(&dir, &["--appendfsync", "always"]);
    let node = Node::start(topology, &args);
    let mut connection = node.connect();
    let fill = "for i = 1, 20000 do redis.call('HSET', KEYS[1], i, i) redis.call('SET', '{k}-' .. i, i) end";
    redis::cmd("EVAL").arg(&[fill, "1", "{k}0"]).exec(&mut connection).expect("a script");
    run_all(&mut connection, &["EXPIRE {k}0 1000", "SET {k}1 old"]);
    let mut number = 0;
    let mut rename = |connection: &mut redis::Connection| {
        let before_bytes = info_number(connection, "aof_written_bytes");
        number += 1;
        let (rename, edit) = (
            format!("RENAME {{k}}{} {{k}}{number}", number - 1),
            format!("HSET {{k}}{number} last {number}"),
        );
        run_all(connection, &[&rename, &edit]);
        (number, info_number(connection, "aof_written_bytes") - before_bytes)
    };
    assert!((0..10_000).any(|_| rename(&mut connection).1 < 1000));
    // The slot has so many keys that the snapshot takes it in several steps.
    run_all(&mut connection, &["BGSAVE"]);
    assert!(
        (0..10_000)
            .any(|_| rename(&mut connection).1 < 1000
                && info_number(&mut connection, "rdb_saves") > 0)
    );
    let (last, _) = rename(&mut connection);
    run_all(&mut connection, &[&format!("MOVE {{k}}{last} 1")]);
    kill(node);
    let node = Node::start(Topology { shards: 3, ..topology }, &args);
    let mut connection = node.connect();
    assert_eq!(send_command(&mut connection, "DBSIZE"), ":20000");
    run_all(&mut connection, &["SELECT 1"]);
    assert_eq!(send_command(&mut connection, &format!("HLEN {{k}}{last}")), ":20001");
    assert_eq!(
        send_command(&mut connection, &format!("HINCRBY {{k}}{last} last 0")),
        format!(":{last}")
    );
    assert_eq!(send_command(&mut connection, &format!("PERSIST {{k}}{last}")), ":1");
}

/// Enough keys for every shard to have some.
const SWAPPED_KEYS: usize = 20;

/// An MSET of `SWAPPED_KEYS` keys to one value.
fn mset(value: &str) -> String {
    (0..SWAPPED_KEYS).fold("MSET".into(), |command, key| format!("{command} {key} {value}"))
}

fn run_all(connection: &mut redis::Connection, commands: &[&str]) {
    for command in commands {
        let reply = send_command(connection, command);
        assert!(!reply.contains("ERR"), "{command}: {reply}");
    }
}

/// Asserts which value the keys of [`mset`] have in each database.
fn assert_databases(node: &Node, values: &[&str]) {
    let (mut connection, keys) = (node.connect(), Vec::from_iter(0..SWAPPED_KEYS));
    for (db, value) in values.iter().enumerate() {
        run_all(&mut connection, &[&format!("SELECT {db}")]);
        let found: Vec<String> = connection.mget(&keys).expect("the keys exist");
        assert_eq!(found, [*value; SWAPPED_KEYS], "database {db}");
    }
}

fn swapdb_is_recovered_with_any_shard_count(topology: Topology) {
    let dir = tempfile::tempdir().expect("a directory");
    let args = aof_args(&dir, &["--appendfsync", "always"]);
    let mut node = Node::start(topology, &args);
    let [a, b, c] = ["a", "b", "c"].map(mset);
    let transaction = ["MULTI", &a, "SWAPDB 0 1", &b, "SWAPDB 0 2", &c, "EXEC"];
    run_all(&mut node.connect(), &transaction);
    let mut values = ["c", "a", "b"];
    for (round, shards) in [topology.shards, 1, 3, 2].into_iter().enumerate() {
        kill(node);
        node = Node::start(Topology { shards, ..topology }, &args);
        assert_databases(&node, &values);
        let (value, other) = (["d", "e", "f", "g"][round], 1 + round % 2);
        if round == 1 {
            run_all(&mut node.connect(), &["SAVE"]);
        }
        run_all(&mut node.connect(), &[&mset(value), &format!("SWAPDB 0 {other}")]);
        values[0] = value;
        values.swap(0, other);
    }
    kill(node);
    assert_databases(&Node::start(topology, &args), &values);
}

fn snapshots_finish_while_databases_are_swapped(topology: Topology) {
    const FILLER_KEYS: usize = 5000;
    let dir = tempfile::tempdir().expect("a directory");
    let args = aof_args(&dir, &["--appendfsync", "always"]);
    let node = Node::start(topology, &args);
    let mut connection = node.connect();
    // They share a slot, which the snapshot cannot write in one step.
    let filler: Vec<_> = (0..FILLER_KEYS).map(|n| (format!("{{a}}{n}"), "v".repeat(500))).collect();
    for value in ["a", "b"] {
        connection.mset::<_, _, ()>(&filler).expect("MSET");
        run_all(&mut connection, &[&mset(value), "SWAPDB 0 1"]);
    }
    let mut values = ["a".to_owned(), "b".to_owned()];
    run_all(&mut connection, &["BGSAVE"]);
    let is_saved = (0..10_000).any(|round| {
        values[0] = round.to_string();
        run_all(&mut connection, &[&mset(&values[0]), "SWAPDB 0 1"]);
        values.swap(0, 1);
        info(&mut connection, "persistence")["rdb_bgsave_in_progress"] == "0"
    });
    assert!(is_saved, "swaps keep the snapshot from finishing");
    kill(node);
    let node = Node::start(Topology { shards: 3, ..topology }, &args);
    assert_databases(&node, &[&values[0], &values[1]]);
    let mut connection = node.connect();
    for db in ["SELECT 0", "SELECT 1"] {
        run_all(&mut connection, &[db]);
        assert_eq!(
            send_command(&mut connection, "DBSIZE"),
            format!(":{}", FILLER_KEYS + SWAPPED_KEYS)
        );
    }
}

#[test]
fn swapdb_before_the_aof_is_enabled_is_recovered_and_dumped() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().to_str().expect("valid UTF-8");
    let args = ["--data-dir", path, "--appendfsync", "always"];
    let node = Node::start(Topology { shards: 2, ..Topology::DEFAULT }, &args);
    let mut connection = node.connect();
    run_all(&mut connection, &[&mset("a"), "SWAPDB 0 1", &mset("b")]);
    toggle_aof(&mut connection);
    run_all(&mut connection, &["SWAPDB 0 2", &mset("c")]);
    kill(node);
    let dumped = Node::spawn_with_args(&["data", "dump", path]).wait_with_output().stdout;
    assert_eq!(dumped.lines().count(), 3 * SWAPPED_KEYS, "{dumped}");
    for line in dumped.lines() {
        let change: serde_json::Value = serde_json::from_str(line).expect("JSON");
        let db = change["database"].as_u64().expect("a number");
        assert_eq!(change["value"], ["c", "a", "b"][db as usize], "{line}");
    }
    assert_databases(&Node::start(Topology::DEFAULT, &args), &["c", "a", "b"]);
}

/// Evictions are logged at once, but the swap and the writes before it only at commit.
#[test]
fn keys_evicted_after_swapdb_in_a_transaction_are_not_recovered() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = Node::start(Topology::DEFAULT, &aof_args(&dir, &["--max-items", "30"]));
    let mut connection = node.connect();
    run_all(&mut connection, &["MULTI", &mset("a"), "SWAPDB 0 1"]);
    (0..100).for_each(|key| run_all(&mut connection, &[&format!("SET {key} b")]));
    run_all(&mut connection, &["EXEC"]);
    assert!(info_number(&mut connection, "evicted_keys") > 0);
    let contents = |node: &Node| {
        let (mut connection, keys) = (node.connect(), Vec::from_iter(0..100));
        ["SELECT 0", "SELECT 1"].map(|db| {
            run_all(&mut connection, &[db]);
            connection.mget::<_, Vec<Option<String>>>(&keys).expect("MGET")
        })
    };
    let before = contents(&node);
    stop(node);
    assert_eq!(contents(&Node::start(Topology::DEFAULT, &aof_args(&dir, &[]))), before);
}

/// An evicted key must not reappear after a restart: DEL may have told a client that it does not
/// exist.
#[test]
fn evicted_keys_are_not_recovered() {
    let dir = tempfile::tempdir().expect("a directory");
    let args = aof_args(&dir, &["--max-items", "100"]);
    let node = Node::start(Topology::DEFAULT, &args);
    let mut connection = node.connect();
    for n in 0..1000 {
        connection.set::<_, _, ()>(n, n).expect("SET");
    }
    let left: Vec<bool> = (0..1000).map(|n| connection.exists(n).expect("EXISTS")).collect();
    assert!(info_number(&mut connection, "evicted_keys") >= 900);
    stop(node);
    let node = Node::start(Topology::DEFAULT, &aof_args(&dir, &[]));
    let mut connection = node.connect();
    for (n, left) in left.into_iter().enumerate() {
        assert_eq!(connection.exists::<_, bool>(n).expect("EXISTS"), left, "{n}");
    }
}

/// A key evicted during replay may have a newer value later in the append-only log.
#[test]
fn evictions_during_replay_remove_nothing_newer() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = Node::start(Topology::DEFAULT, &aof_args(&dir, &[]));
    let mut connection = node.connect();
    for value in 1..=2 {
        for n in 0..1000 {
            connection.set::<_, _, ()>(format!("{{one}}{n}"), value).expect("SET");
        }
    }
    stop(node);
    let node = Node::start(Topology::DEFAULT, &aof_args(&dir, &["--max-items", "100"]));
    let mut connection = node.connect();
    let mut get = |n: i32| -> Option<i32> { connection.get(format!("{{one}}{n}")).expect("GET") };
    let left: Vec<i32> = (0..1000).filter(|n| get(*n).is_some()).collect();
    assert!((50..=100).contains(&left.len()), "{left:?}");
    stop(node);
    let node = Node::start(Topology::DEFAULT, &aof_args(&dir, &[]));
    let mut connection = node.connect();
    for n in left {
        let found: Option<i32> = connection.get(format!("{{one}}{n}")).expect("GET");
        assert_eq!(found, Some(2), "{n}");
    }
}

#[test]
fn clients_get_loading_errors_during_replay() {
    let dir = tempfile::tempdir().expect("a directory");
    let args = aof_args(&dir, &["--max-memory", "1gb"]);
    let value = "v".repeat(200);
    // A node that loads within 100 ms only lets its clients wait, so the data grows until it takes longer.
    let mut tries = (1..=20).filter_map(|round| {
        let node = Node::start(Topology::DEFAULT, &args);
        let mut connection = node.connect();
        for thousand in (round - 1) * 200..round * 200 {
            let pairs: Vec<_> = (0..1000).map(|n| (thousand * 1000 + n, &value)).collect();
            connection.mset::<_, _, ()>(&pairs).expect("MSET");
        }
        stop(node);
        let node = Node::spawn(binary(), Topology::DEFAULT, &args, free_port());
        eventually("it listens", || TcpStream::connect(node.address()).is_ok());
        let mut client = RawClient::connect(node.address());
        client.send(b"CONFIG SET maxclients 100\r\nINFO persistence\r\nGET 1\r\n");
        client.expect(b"+OK\r\n");
        let len: usize = client.read_line()[1..].parse().expect("the length of INFO");
        let fields = String::from_utf8(client.read(len + 2)).expect("text");
        let is_loading = client.read_line().starts_with("-LOADING");
        assert!(!is_loading || fields.contains("\nloading:1\r"), "{fields}");
        stop(node);
        is_loading.then_some(round * 200_000)
    });
    let keys = tries.next().expect("a node that is loading");
    let node = Node::start(Topology::DEFAULT, &args);
    let mut connection = node.connect();
    eventually("it has loaded", || !send_command(&mut connection, "PING").starts_with("-LOADING"));
    assert_eq!(send_command(&mut connection, "DBSIZE"), format!(":{keys}"));
    assert_eq!(info(&mut connection, "persistence")["loading"], "0");
}

#[test]
fn two_nodes_never_share_a_data_directory() {
    let dir = tempfile::tempdir().expect("a directory");
    let args = aof_args(&dir, &[]);
    let _node = Node::start(Topology::DEFAULT, &args);
    let mut second = Node::spawn(binary(), Topology::DEFAULT, &args, free_port());
    second.wait_with_output().assert_failed(3, &["another node uses it", "--data-dir"]);
}

pub(crate) fn aof_files(dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("a file").path());
    let mut aof_files: Vec<_> =
        files.filter(|path| path.extension().is_some_and(|it| it == "log")).collect();
    aof_files.sort();
    aof_files
}

#[test]
fn corrupt_aof_needs_operator_action() {
    let dir = tempfile::tempdir().expect("a directory");
    let args = aof_args(&dir, &["--appendfsync", "always"]);
    let node = Node::start(Topology::DEFAULT, &args);
    let mut connection = node.connect();
    for key in ["a", "b", "c"] {
        connection.set::<_, _, ()>(key, "a long value that is easy to hit").expect("SET");
    }
    stop(node);
    let aof = aof_files(dir.path()).pop().expect("an AOF file");
    let bytes = fs::read(&aof).expect("the AOF file");
    let second = bytes.windows(4).enumerate().filter(|(_, it)| it == b"easy").nth(1);
    let file = File::options().write(true).open(&aof).expect("the AOF file");
    file.write_all_at(b"EASY", second.expect("three values").0 as u64).expect("a write");
    let mut rejected = Node::spawn(binary(), Topology::DEFAULT, &args, free_port());
    rejected.wait_with_output().assert_failed(4, &["damaged", "--recover truncate", "backup"]);
    let path = dir.path().to_str().expect("valid UTF-8");
    let data = |task: &str| Node::spawn_with_args(&["data", task, path]).wait_with_output();
    assert_eq!(data("verify").code, Some(4));
    let dumped = data("dump");
    assert!(dumped.code == Some(4) && dumped.stdout.contains(r#""key":"a""#), "{dumped:?}");
    let node = Node::start(Topology::DEFAULT, &[&args[..], &["--recover", "truncate"]].concat());
    assert_eq!(data("verify").code, Some(3), "a node uses it");
    assert_eq!(send_command(&mut node.connect(), "EXISTS a"), ":1");
    assert_eq!(send_command(&mut node.connect(), "EXISTS b c"), ":0");
    // The node has started a snapshot on its own, so SAVE may fail at first.
    eventually("a snapshot", || send_command(&mut node.connect(), "SAVE") == "+OK");
    stop(node);
    assert_eq!(data("verify").code, Some(0));
    let files = fs::read_dir(dir.path()).expect("a directory").map(|it| it.expect("a file").path());
    let mut snapshots = files.filter(|it| it.extension().is_some_and(|it| it == "snapshot"));
    let snapshot = snapshots.next().expect("a snapshot");
    let bytes = fs::read(&snapshot).expect("the snapshot");
    fs::write(&snapshot, &bytes[..bytes.len() / 2]).expect("a write");
    let rejected = data("repair");
    assert!(
        rejected.code == Some(4) && rejected.stderr.contains("--recover truncate"),
        "{rejected:?}"
    );
    let node = Node::start(Topology::DEFAULT, &[&args[..], &["--recover", "truncate"]].concat());
    eventually("a snapshot", || send_command(&mut node.connect(), "SAVE") == "+OK");
    stop(node);
    assert_eq!(data("verify").code, Some(0));
    stop(Node::start(Topology::DEFAULT, &args));
}

/// Corrupts a byte in the first append-only log file.
fn corrupt_aof(dir: &Path, at: u64) {
    let file = File::options().write(true).open(&aof_files(dir)[0]).expect("the AOF file");
    file.write_all_at(b"\xff", at).expect("a write");
}

#[test]
fn corruption_in_aof_covered_by_a_snapshot_is_ignored() {
    for last in ["SAVE", "SET b 1"] {
        let dir = tempfile::tempdir().expect("a directory");
        let args = aof_args(&dir, &["--appendfsync", "always"]);
        let node = Node::start(Topology::DEFAULT, &args);
        for request in ["SET a 1", "SAVE", last] {
            assert_eq!(send_command(&mut node.connect(), request), "+OK");
        }
        stop(node);
        corrupt_aof(dir.path(), 70);
        let verified =
            Node::spawn_with_args(&["data", "verify", dir.path().to_str().expect("valid UTF-8")])
                .wait_with_output();
        assert_eq!(verified.code, Some(0), "{verified:?}");
        let node = Node::start(Topology::DEFAULT, &args);
        let expected = if last == "SAVE" { ":1" } else { ":2" };
        assert_eq!(send_command(&mut node.connect(), "EXISTS a b"), expected);
    }
}

#[test]
fn truncated_aof_is_detected() {
    let dir = tempfile::tempdir().expect("a directory");
    let args = aof_args(&dir, &[]);
    let data = |task: &str| {
        Node::spawn_with_args(&["data", task, dir.path().to_str().expect("valid UTF-8")])
            .wait_with_output()
    };
    let empty = data("verify");
    assert!(empty.code == Some(5) && empty.stderr.contains("no data"), "{empty:?}");
    let node = Node::start(Topology::DEFAULT, &args);
    for n in 0..100 {
        node.connect().set::<_, _, ()>(n, "value").expect("SET");
    }
    stop(node);
    let aof = File::options().write(true).open(&aof_files(dir.path())[0]).expect("the AOF file");
    aof.set_len(aof.metadata().expect("its length").len() / 2).expect("the file is truncated");
    let mut rejected = Node::spawn(binary(), Topology::DEFAULT, &args, free_port());
    rejected.wait_with_output().assert_failed(4, &["--recover truncate"]);
    assert_eq!((data("verify").code, data("repair").code), (Some(4), Some(0)));
    assert_eq!(data("verify").code, Some(0));
    let node = Node::start(Topology::DEFAULT, &args);
    let keys = send_command(&mut node.connect(), "DBSIZE");
    assert!(![":0", ":100"].contains(&&*keys), "{keys}");
}

#[test]
fn aof_that_ends_before_its_snapshot_is_corrupt() {
    let dir = tempfile::tempdir().expect("a directory");
    let args = aof_args(&dir, &["--appendfsync", "always"]);
    let node = Node::start(Topology::DEFAULT, &args);
    for request in ["SET old 1", "SAVE", "SET new 1"] {
        assert_eq!(send_command(&mut node.connect(), request), "+OK");
    }
    stop(node);
    fs::write(aof_files(dir.path()).pop().expect("an AOF file"), "").expect("a write");
    let mut rejected = Node::spawn(binary(), Topology::DEFAULT, &args, free_port());
    rejected.wait_with_output().assert_failed(4, &["--recover truncate"]);
}

#[test]
fn aof_that_exceeds_the_limits_is_not_discarded() {
    let dir = tempfile::tempdir().expect("a directory");
    let args = aof_args(&dir, &[]);
    let node = Node::start(Topology::DEFAULT, &args);
    node.connect().set::<_, _, ()>("key", "v".repeat(300_000)).expect("SET");
    stop(node);
    let small = [&args[..], &["--value-len-max", "200kb"]].concat();
    let mut rejected = Node::spawn(binary(), Topology::DEFAULT, &small, free_port());
    rejected.wait_with_output().assert_failed(6, &["--value-len-max", "204800"]);
    let node = Node::start(Topology::DEFAULT, &args);
    assert_eq!(send_command(&mut node.connect(), "STRLEN key"), ":300000");
}
