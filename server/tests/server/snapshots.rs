//! Tests snapshots without the append-only log, and what a stopping node saves.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use redis::{Commands, Connection};
use rustix::process::Signal;
use tempfile::TempDir;
use velodrome_launcher::{
    Node, Topology, eventually, format_reply, info, info_number, on_every_topology, send_command,
};

use crate::durability::{SmallTmpfs, kill, stop};

/// Keys that make a snapshot last for many turns.
const BALLAST_KEYS: usize = 10_000;
/// How many keys of each kind the history changes.
const KEYS: usize = 50;
/// How many snapshots are checked for a gap in a pipeline.
const SNAPSHOTS: usize = 20;
const STEPS_PER_PIPELINE: usize = 50;

on_every_topology! {
    a_snapshot_restores_a_prefix_of_the_history,
    a_stop_saves_every_acknowledged_write,
}

fn dir_args(dir: &TempDir) -> [&str; 2] {
    ["--data-dir", dir.path().to_str().expect("valid UTF-8")]
}

/// A fixed sequence of renames, moves, transfers, edits and flushes. The key `steps` counts them.
pub(crate) struct History;

impl History {
    pub(crate) fn begin(connection: &mut Connection) {
        let ballast: Vec<_> =
            (0..BALLAST_KEYS).map(|at| (format!("ballast:{at}"), "v".repeat(400))).collect();
        connection.mset::<_, _, ()>(&ballast).expect("MSET");
        let mut pipe = redis::pipe();
        for at in 0..KEYS {
            pipe.set(format!("even:{at}"), at).rpush(format!("list:{at}"), &[at, at + KEYS]);
        }
        pipe.set("steps", 0).exec(connection).expect("the first keys");
    }

    fn commands(step: usize) -> Vec<String> {
        let (round, at) = (step / 6 / KEYS, step / 6 % KEYS);
        let (next, names) = ((at + 1) % KEYS, ["even", "odd"]);
        let text = match step % 6 {
            0 => format!("RENAME {}:{at} {}:{at}", names[round % 2], names[1 - round % 2]),
            1 => format!("LMOVE list:{at} list:{next} LEFT RIGHT"),
            2 => format!("MULTI,DECRBY account:{at} {step},INCRBY account:{next} {step},EXEC"),
            3 => format!("APPEND text:{at} x"),
            4 if at == 0 => "SELECT 1,FLUSHDB,SELECT 0".to_owned(),
            4 => format!("SELECT 1,SET flushed:{at} {step},SELECT 0"),
            _ => format!("MSET pair:{at} {step} twin:{at} {step}"),
        };
        text.split(',').map(str::to_owned).collect()
    }

    fn run(connection: &mut Connection, steps: std::ops::Range<usize>) {
        let mut pipe = redis::pipe();
        for command in
            steps.flat_map(|it| [Self::commands(it), vec!["INCR steps".into()]]).flatten()
        {
            let mut words = command.split(' ');
            pipe.cmd(words.next().expect("a name")).arg(words.collect::<Vec<_>>());
        }
        pipe.ping().exec(connection).expect("the steps succeed");
    }

    /// Runs the history while `observe` does.
    pub(crate) fn during<R>(mut connection: Connection, observe: impl FnOnce() -> R) -> R {
        let is_over = AtomicBool::new(false);
        thread::scope(|scope| {
            scope.spawn(|| {
                let firsts = (0..1_000_000).step_by(STEPS_PER_PIPELINE);
                for first in firsts.take_while(|_| !is_over.load(Ordering::Relaxed)) {
                    Self::run(&mut connection, first..first + STEPS_PER_PIPELINE);
                }
            });
            let observed = observe();
            is_over.store(true, Ordering::Relaxed);
            observed
        })
    }

    /// Waits until a node has seen some steps, and returns how many.
    pub(crate) fn await_steps(connection: &mut Connection) -> usize {
        let mut steps = 0;
        eventually("some steps", || {
            steps = connection.get("steps").expect("GET");
            steps > 0
        });
        steps
    }

    fn state(node: &Node) -> String {
        let mut pipe = redis::pipe();
        for at in 0..KEYS {
            let strings = ["even", "odd", "account", "text", "pair", "twin"];
            pipe.mget(&strings.map(|it| format!("{it}:{at}"))).lrange(format!("list:{at}"), 0, -1);
            pipe.cmd("SELECT").arg(1).get(format!("flushed:{at}")).cmd("SELECT").arg(0);
        }
        format_reply(&pipe.cmd("DBSIZE").query(&mut node.connect()).expect("the reads"))
    }

    /// Checks that a node has the state after at least `steps_min` steps.
    pub(crate) fn assert_prefix(restored: &Node, steps_min: usize) {
        let steps: usize = restored.connect().get("steps").expect("GET");
        assert!(steps >= steps_min, "{steps} of {steps_min} steps");
        let (found, model) = (Self::state(restored), Node::start(Topology::DEFAULT, &[]));
        let connection = &mut model.connect();
        Self::begin(connection);
        Self::run(connection, 0..steps);
        let counted = Self::state(&model);
        // The next step may be there without its count.
        Self::run(connection, steps..steps + 1);
        assert!(found == counted || found == Self::state(&model), "{found}\nis not\n{counted}");
    }
}

/// Two shards may log the forwarded writes of one pipeline in any order.
#[test]
fn a_snapshot_has_no_gap_in_a_pipeline() {
    let keys = ["a", "b", "c", "d", "e", "f"];
    let dir = tempfile::tempdir().expect("a directory");
    let node = Node::start(Topology { shards: 2, ..Topology::DEFAULT }, &dir_args(&dir));
    let connection = &mut node.connect();
    History::begin(connection);
    let mut pipe = redis::pipe();
    keys.repeat(20).iter().for_each(|key| _ = pipe.incr(key, 1).ignore());
    pipe.exec(connection).expect("the first counts");
    let is_over = AtomicBool::new(false);
    let backups: Vec<TempDir> = thread::scope(|scope| {
        let mut writer = node.connect();
        let (pipe, is_over) = (&pipe, &is_over);
        scope.spawn(move || {
            for _ in (0..1_000_000).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                pipe.exec(&mut writer).expect("INCR");
            }
        });
        let backups = (0..SNAPSHOTS).map(|_| {
            assert_eq!(send_command(connection, "SAVE"), "+OK");
            let backup = tempfile::tempdir().expect("a directory");
            for file in fs::read_dir(dir.path()).expect("the files").flatten() {
                if file.path().is_file() {
                    fs::copy(file.path(), backup.path().join(file.file_name())).expect("a backup");
                }
            }
            backup
        });
        let backups = backups.collect();
        is_over.store(true, Ordering::Relaxed);
        backups
    });
    for backup in &backups {
        let restored = Node::start(Topology::DEFAULT, &dir_args(backup));
        let counts: Vec<u64> = restored.connect().mget(&keys).expect("MGET");
        assert!(counts.is_sorted_by(|a, b| a >= b) && counts[0] <= counts[5] + 1, "{counts:?}");
    }
}

fn a_snapshot_restores_a_prefix_of_the_history(topology: Topology) {
    let dir = tempfile::tempdir().expect("a directory");
    let node = Node::start(topology, &dir_args(&dir));
    let connection = &mut node.connect();
    History::begin(connection);
    let steps_min = History::during(node.connect(), || {
        let steps = History::await_steps(connection);
        assert_eq!(send_command(connection, "SAVE"), "+OK");
        steps
    });
    kill(node);
    History::assert_prefix(&Node::start(Topology::DEFAULT, &dir_args(&dir)), steps_min);
}

/// Clients write to all shards until their connections close.
fn a_stop_saves_every_acknowledged_write(topology: Topology) {
    let dir = tempfile::tempdir().expect("a directory");
    let args = [&dir_args(&dir)[..], &["--save", "3600 1"]].concat();
    let node = Node::start(topology, &args);
    let write = |writer: usize| {
        let mut connection = node.connect();
        let mut is_acknowledged = move |it| connection.set::<_, _, ()>(format!("{writer}:{it}"), 1);
        thread::spawn(move || (0..10_000_000).take_while(|it| is_acknowledged(*it).is_ok()).count())
    };
    let writers: Vec<_> = (0..8).map(write).collect();
    eventually("some writes", || send_command(&mut node.connect(), "EXISTS 0:50 7:50") == ":2");
    stop(node);
    let acknowledged: usize = writers.into_iter().map(|it| it.join().expect("a count")).sum();
    let node = Node::start(Topology::DEFAULT, &args);
    let found: usize = redis::cmd("DBSIZE").query(&mut node.connect()).expect("DBSIZE");
    assert!(found >= acknowledged, "{found} of {acknowledged} keys");
}

#[test]
fn a_stop_keeps_the_latest_state_if_the_next_start_loads_any() {
    let dir = tempfile::tempdir().expect("a directory");
    let snapshot = || {
        let mut paths =
            fs::read_dir(dir.path()).expect("a directory").flatten().map(|it| it.path());
        let path = paths.find(|it| it.extension().is_some_and(|it| it == "snapshot"))?;
        Some(fs::read(path).expect("a snapshot"))
    };
    let restart_after = |commands: &[&str], flags: &[&str]| {
        let node = Node::start(Topology::DEFAULT, &[&dir_args(&dir), flags].concat());
        let mut connection = node.connect();
        let found = send_command(&mut connection, "GET k");
        commands.iter().for_each(|it| assert_eq!(send_command(&mut connection, it), "+OK"));
        stop(node);
        found
    };
    restart_after(&["SET k 1"], &[]);
    assert_eq!(snapshot(), None, "a directory alone persists no key");
    restart_after(&["SET k 2"], &["--appendonly"]);
    assert_eq!(snapshot(), None, "the append-only log has everything");
    assert_eq!(restart_after(&["SET k 3"], &[]), "\"2\"");
    assert_eq!(restart_after(&["SAVE", "SET k 4"], &[]), "\"3\"");
    let saved = snapshot();
    assert_eq!(restart_after(&[], &[]), "\"4\"");
    assert!(saved.is_some() && snapshot() == saved, "nothing has changed");
    restart_after(&["SWAPDB 0 1"], &[]);
    assert_eq!(restart_after(&[], &[]), "nil");
}

#[test]
fn shutdown_save_needs_a_directory() {
    let node = Node::start(Topology::DEFAULT, &[]);
    let reply = send_command(&mut node.connect(), "SHUTDOWN SAVE");
    assert!(reply.starts_with("-ERR") && reply.contains("--data-dir"), "{reply}");
    assert_eq!(send_command(&mut node.connect(), "PING"), "+PONG");
}

/// A node with `save` rules and a key, whose disk is full until `ballast` is removed.
fn node_with_a_full_disk(small: &SmallTmpfs, flags: &[&str]) -> Node {
    let args = [&dir_args(&small.0), &["--save", "3600 1"][..], flags].concat();
    let node = Node::start(Topology { shards: 2, ..Topology::DEFAULT }, &args);
    node.connect().set::<_, _, ()>("order", vec![1; 100_000]).expect("SET");
    fs::write(small.0.path().join("ballast"), vec![1; 8 << 20]).expect_err("the disk is smaller");
    node
}

#[test]
fn a_node_that_cannot_save_stops_only_by_force() {
    for last in ["SHUTDOWN", "SHUTDOWN FORCE", "SHUTDOWN NOSAVE"] {
        let Some(small) = SmallTmpfs::mount() else {
            return println!("skipped: this process may not mount a file system");
        };
        let mut node = node_with_a_full_disk(&small, &[]);
        let connection = &mut node.connect();
        node.signal(Signal::TERM);
        node.wait_for_log("not stopping");
        assert!(send_command(connection, "SHUTDOWN").contains("Errors trying to SHUTDOWN"));
        assert_eq!(send_command(connection, "SET later 1"), "+OK");
        if last == "SHUTDOWN" {
            fs::remove_file(small.0.path().join("ballast")).expect("it exists");
        }
        send_command(connection, last);
        assert_eq!(node.wait_with_output().code, Some(if last.ends_with("FORCE") { 5 } else { 0 }));
        let node = Node::start(Topology::DEFAULT, &dir_args(&small.0));
        let expected = if last == "SHUTDOWN" { ":2" } else { ":0" };
        assert_eq!(send_command(&mut node.connect(), "EXISTS order later"), expected);
    }
}

#[test]
fn writes_stop_on_a_failed_snapshot_until_one_succeeds() {
    let Some(small) = SmallTmpfs::mount() else {
        return println!("skipped: this process may not mount a file system");
    };
    let node = node_with_a_full_disk(&small, &["--stop-writes-on-bgsave-error=yes"]);
    let connection = &mut node.connect();
    assert!(send_command(connection, "SAVE").contains("No space left"));
    assert_eq!(info(connection, "persistence")["rdb_last_bgsave_status"], "err");
    for write in ["SET k 1", "MSET a 1 b 2 c 3", "EVAL return(redis.call('set','k',1)) 0"] {
        assert!(send_command(connection, write).contains("MISCONF"), "{write}");
    }
    assert_eq!(send_command(connection, "EXISTS order k"), ":1");
    for (value, reply) in [("no", "+OK"), ("yes", "-MISCONF")] {
        send_command(connection, &format!("CONFIG SET stop-writes-on-bgsave-error {value}"));
        assert!(send_command(connection, "SET k 1").starts_with(reply), "{value}");
    }
    fs::remove_file(small.0.path().join("ballast")).expect("it exists");
    eventually("the node tries again", || send_command(connection, "SET k 1") == "+OK");
    assert_eq!(info_number(connection, "rdb_saves"), 1);
}
