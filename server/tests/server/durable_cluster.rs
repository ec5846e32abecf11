//! Tests what a cluster of three real nodes recovers after they are killed and restarted.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use redis::{Commands, Connection};
use rustix::process::Signal;
use tempfile::TempDir;
use velodrome_launcher::{Node, Topology, binary, eventually, free_port, info, send_command};
use velodrome_sample::sample;

use crate::durability::{SmallTmpfs, kills};
use crate::snapshots::History;

const NODES: usize = 3;
const WRITERS: usize = 6;
const KEYS_PER_WRITER: u64 = 40;

/// Three nodes with data directories, which outlive them.
pub(crate) struct DurableCluster {
    dirs: [TempDir; NODES],
    peer_ports: [u16; NODES],
    http_ports: [u16; NODES],
    args: &'static [&'static str],
    nodes: [Option<Node>; NODES],
}

impl DurableCluster {
    pub(crate) fn start(args: &'static [&'static str]) -> DurableCluster {
        let mut cluster = DurableCluster {
            dirs: std::array::from_fn(|_| tempfile::tempdir().expect("a directory")),
            peer_ports: std::array::from_fn(|_| free_port()),
            http_ports: std::array::from_fn(|_| free_port()),
            args,
            nodes: [const { None }; NODES],
        };
        cluster.start_all();
        cluster
    }

    pub(crate) fn start_all(&mut self) {
        (0..NODES).for_each(|at| self.start_node(at));
        (0..NODES).for_each(|at| self.wait_until_ready(at));
    }

    pub(crate) fn start_node(&mut self, at: usize) {
        let peers = self.peer_ports.map(|port| format!("127.0.0.1:{port}")).join(",");
        let (peer_port, name) = (self.peer_ports[at].to_string(), format!("node-{at}"));
        let dir = self.dirs[at].path().to_str().expect("valid UTF-8");
        let own = ["--bind", "127.0.0.1", "--peers", &peers, "--peer-port", &peer_port];
        let more = ["--node-id", &name, "--data-dir", dir, "--cluster-port", "0"];
        // Vary the shard count between nodes.
        let topology = Topology { shards: 1 + at % 2, ..Topology::DEFAULT };
        let secret_file = write_secret(&self.dirs[at]);
        let secret = ["--cluster-secret-file", &secret_file];
        let http_port = self.http_ports[at].to_string();
        let args = [&own[..], &more, &secret, &["--http-port", &http_port], self.args].concat();
        self.nodes[at] = Some(Node::start(topology, &args));
    }

    pub(crate) fn node(&self, at: usize) -> &Node {
        self.nodes[at].as_ref().expect("the process runs")
    }

    pub(crate) fn directory(&self, at: usize) -> &Path {
        self.dirs[at].path()
    }

    /// Waits until a node has synchronised all its replicas.
    pub(crate) fn wait_until_ready(&self, at: usize) {
        eventually("the node is ready", || {
            let is_ready = self.http_status(at, "/ready") == "200";
            if !is_ready {
                // Polling without a pause would starve the nodes of CPU.
                thread::sleep(Duration::from_millis(50));
            }
            is_ready
        });
    }

    fn http_status(&self, at: usize, path: &str) -> String {
        let mut http = TcpStream::connect(("127.0.0.1", self.http_ports[at])).expect("HTTP");
        write!(http, "GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").expect("a request");
        let mut response = String::new();
        http.read_to_string(&mut response).expect("a response");
        response.split(' ').nth(1).expect("a status line").to_owned()
    }

    /// The index of the Raft leader.
    fn leader(&self) -> usize {
        let (mut connection, mut leader) = (self.node(0).connect(), None);
        eventually("a Raft leader", || {
            let status: String =
                redis::cmd("CLUSTER").arg("STATUS").query(&mut connection).expect("a status");
            let status: serde_json::Value = serde_json::from_str(&status).expect("JSON");
            leader = (0..NODES).find(|at| status["leader"] == format!("node-{at}"));
            leader.is_some()
        });
        leader.expect("it was found")
    }

    /// Runs `velodrome cluster forget` for node `lost` at node `at`, as a script does.
    fn forget(&self, at: usize, lost: usize, password: &str) -> Output {
        let (name, address) = (format!("node-{lost}"), self.node(at).address().to_string());
        let mut command = binary();
        command.args(["cluster", "forget", &name, "--connect", &address]);
        command.env("VELODROME_REQUIREPASS", password).stdin(Stdio::null());
        command.output().expect("the binary runs")
    }

    pub(crate) fn kill(&mut self, at: usize) {
        let mut node = self.nodes[at].take().expect("the process runs");
        node.signal(Signal::KILL);
        assert_eq!(node.killed_by(), Some(9));
    }

    /// Kills all nodes at about the same time.
    pub(crate) fn kill_all(&mut self) {
        self.nodes.iter().flatten().for_each(|node| node.signal(Signal::KILL));
        self.nodes
            .iter_mut()
            .for_each(|node| _ = node.take().expect("the process runs").killed_by());
    }
}

/// Writes a secret for the nodes of a cluster.
fn write_secret(dir: &TempDir) -> String {
    let path = dir.path().join("secret");
    fs::write(&path, "a secret that only tests know").expect("a file");
    path.to_str().expect("valid UTF-8").to_owned()
}

/// Sets a key, retrying while its group has no primary.
fn set(connection: &mut Connection, key: &str, value: u64) {
    eventually("SET", || send_command(connection, &format!("SET {key} {value}")) == "+OK");
}

/// For each of a writer's keys, the last acknowledged value and the last attempted one.
type Counts = [(u64, u64); KEYS_PER_WRITER as usize];

/// Increments keys until the node dies. `acknowledged_total` counts the acknowledged writes.
fn write(
    mut connection: Connection,
    writer: usize,
    mut counts: Counts,
    acknowledged_total: Arc<AtomicU64>,
) -> JoinHandle<Counts> {
    thread::spawn(move || {
        for iteration in 0_u64.. {
            let (acknowledged, tried) = &mut counts[(iteration * 7 % KEYS_PER_WRITER) as usize];
            *tried += 1;
            let key = format!("{writer}:{}", iteration * 7 % KEYS_PER_WRITER);
            match connection.set::<_, _, ()>(key, *tried) {
                Ok(()) => {
                    *acknowledged = *tried;
                    acknowledged_total.fetch_add(1, Ordering::Relaxed);
                }
                Err(error) if error.is_io_error() => break,
                // The write may have been applied despite the error.
                Err(_) => {}
            }
        }
        counts
    })
}

fn check(connection: &mut Connection, counts: &mut [Counts; WRITERS]) {
    for (writer, counts) in counts.iter_mut().enumerate() {
        for (key, (acknowledged, tried)) in counts.iter_mut().enumerate() {
            let found: Option<u64> = connection.get(format!("{writer}:{key}")).expect("GET");
            let found = found.unwrap_or(0);
            assert!(
                (*acknowledged..=*tried).contains(&found),
                "{writer}:{key} is {found}, not {acknowledged} to {tried}"
            );
            (*acknowledged, *tried) = (found, *tried);
        }
    }
}

#[test]
fn read_without_quorum_is_retryable() {
    let mut cluster = DurableCluster::start(&[]);
    let mut connection = cluster.node(0).connect();
    set(&mut connection, "k", 1);
    assert_eq!(send_command(&mut connection, "CLIENT CONSISTENCY ALL"), "+OK");
    cluster.kill(2);
    let mut reply = String::new();
    eventually("a replica is missing", || {
        reply = send_command(&mut connection, "GET k");
        reply.contains("Too few replicas")
    });
    assert!(reply.starts_with("-TRYAGAIN"), "a read changes nothing: {reply}");
}

#[test]
fn acknowledged_writes_survive_killing_all_nodes() {
    kill_all_nodes_under_writes(&["--appendonly", "--appendfsync", "always"]);
}

#[test]
fn acknowledged_writes_survive_killing_all_nodes_with_spread_primaries() {
    kill_all_nodes_under_writes(&["--appendonly", "--appendfsync", "always", "--primaries=spread"]);
}

#[test]
fn acknowledged_writes_survive_killing_all_nodes_without_an_fsync() {
    kill_all_nodes_under_writes(&["--appendonly"]);
}

#[test]
fn the_snapshot_of_each_replica_restores_a_prefix_of_the_history() {
    let mut cluster = DurableCluster::start(&["--save", "3600 1"]);
    History::begin(&mut cluster.node(0).connect());
    History::during(cluster.node(0).connect(), || {
        History::await_steps(&mut cluster.node(0).connect());
        for at in 0..NODES {
            assert_eq!(send_command(&mut cluster.node(at).connect(), "SAVE"), "+OK");
        }
    });
    cluster.kill_all();
    for dir in &cluster.dirs {
        let alone = tempfile::tempdir().expect("a directory");
        let files = fs::read_dir(dir.path()).expect("a directory").flatten();
        for file in files.filter(|it| it.path().extension().is_some_and(|it| it == "snapshot")) {
            fs::copy(file.path(), alone.path().join(file.file_name())).expect("a copy");
        }
        let args = ["--data-dir", alone.path().to_str().expect("valid UTF-8")];
        History::assert_prefix(&Node::start(Topology::DEFAULT, &args), 0);
    }
    cluster.start_all();
    History::assert_prefix(cluster.node(0), 0);
}

fn kill_all_nodes_under_writes(args: &'static [&'static str]) {
    let mut cluster = DurableCluster::start(args);
    let mut counts = [[(0, 0); KEYS_PER_WRITER as usize]; WRITERS];
    for round in 0..kills(3) as usize {
        let acknowledged_total = Arc::new(AtomicU64::new(0));
        let spawn_writer = |writer: usize| {
            let connection = cluster.node(writer % NODES).connect();
            write(connection, writer, counts[writer], acknowledged_total.clone())
        };
        let writers: Vec<_> = (0..WRITERS).map(spawn_writer).collect();
        let enough = 100 * (round as u64 % 3 + 1);
        eventually("some writes", || acknowledged_total.load(Ordering::Relaxed) >= enough);
        cluster.kill_all();
        for (counts, writer) in counts.iter_mut().zip(writers) {
            *counts = writer.join().expect("the writer exits on disconnect");
        }
        cluster.start_all();
        check(&mut cluster.node(round % NODES).connect(), &mut counts);
    }
}

#[test]
fn killed_node_catches_up_after_a_restart() {
    let mut cluster = DurableCluster::start(&["--appendonly"]);
    let mut connection = cluster.node(0).connect();
    (0..500).for_each(|key| set(&mut connection, &format!("old:{key}"), key));
    cluster.kill(2);
    (0..100).for_each(|key| set(&mut connection, &format!("old:{key}"), key + 1000));
    (0..100).for_each(|key| set(&mut connection, &format!("new:{key}"), key));
    for key in 400..500 {
        eventually("DEL", || {
            send_command(&mut connection, &format!("DEL old:{key}")).starts_with(':')
        });
    }
    cluster.start_node(2);
    cluster.wait_until_ready(2);
    // Wipe the other nodes, so that only this one has the data.
    cluster.kill_all();
    for dir in &cluster.dirs[..2] {
        for file in fs::read_dir(dir.path()).expect("a directory") {
            let path = file.expect("a file").path();
            if path.file_name().is_some_and(|name| name != "cluster.log") {
                fs::remove_file(path).expect("it exists");
            }
        }
    }
    cluster.start_all();
    let mut connection = cluster.node(0).connect();
    for key in 0..400 {
        let found: Option<u64> = connection.get(format!("old:{key}")).expect("GET");
        assert_eq!(found, Some(if key < 100 { key + 1000 } else { key }), "old:{key}");
    }
    for key in 0..100 {
        let found: Option<u64> = connection.get(format!("new:{key}")).expect("GET");
        assert_eq!(found, Some(key), "new:{key}");
        let found: Option<u64> = connection.get(format!("old:{}", key + 400)).expect("GET");
        assert_eq!(found, None, "it was deleted");
    }
}

#[test]
fn cluster_recovers_after_a_clean_shutdown() {
    for args in [&["--appendonly"][..], &["--save", "3600 1"]] {
        let mut cluster = DurableCluster::start(args);
        let mut connection = cluster.node(1).connect();
        (0..300).for_each(|key| set(&mut connection, &format!("key:{key}"), key));
        for node in &mut cluster.nodes {
            let mut node = node.take().expect("the process runs");
            node.signal(Signal::TERM);
            assert_eq!(node.wait_with_output().code, Some(0));
        }
        cluster.start_all();
        let mut connection = cluster.node(2).connect();
        for key in 0..300 {
            let found: Option<u64> = connection.get(format!("key:{key}")).expect("GET");
            assert_eq!(found, Some(key), "key:{key} with {args:?}");
        }
    }
}

/// What becomes of a node after a power cut.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    KeepsDisk,
    LosesDisk,
    StaysAway,
}

#[test]
fn every_subset_of_nodes_recovers_from_a_power_cut() {
    const FATES: [Fate; 3] = [Fate::KeepsDisk, Fate::LosesDisk, Fate::StaysAway];
    // The two followers are interchangeable.
    let followers = (0..3).flat_map(|at| FATES[at..].iter().map(move |other| (FATES[at], *other)));
    let followers = sample(followers);
    thread::scope(|scope| {
        for leader in FATES {
            let recover = move |&(one, other): &_| recover_from_power_cut([leader, one, other]);
            let followers = &followers;
            scope.spawn(move || followers.iter().for_each(recover));
        }
    });
}

/// `fates` begins with that of the Raft leader.
fn recover_from_power_cut(mut fates: [Fate; NODES]) {
    let mut cluster = DurableCluster::start(&["--appendonly", "--appendfsync", "always"]);
    let mut connection = cluster.node(0).connect();
    assert_eq!(send_command(&mut connection, "CLIENT CONSISTENCY ALL"), "+OK");
    (0..KEYS_PER_WRITER).for_each(|key| set(&mut connection, &format!("key:{key}"), key));
    fates.rotate_right(cluster.leader());
    cluster.kill_all();
    let with = |fate| (0..NODES).filter(move |at| fates[*at] == fate);
    for at in with(Fate::LosesDisk) {
        cluster.dirs[at] = tempfile::tempdir().expect("a directory");
    }
    let running: Vec<usize> = with(Fate::KeepsDisk).chain(with(Fate::LosesDisk)).collect();
    running.iter().for_each(|at| cluster.start_node(*at));
    let survivor = with(Fate::KeepsDisk).next();
    for lost in with(Fate::StaysAway) {
        // Without a disk, no node can know that the missing one has no keys either.
        let Some(survivor) = survivor else {
            for at in running {
                let reply = send_command(&mut cluster.node(at).connect(), "DBSIZE");
                assert!(reply.starts_with("-LOADING"), "{fates:?}: {reply}");
            }
            return;
        };
        let output = cluster.forget(survivor, lost, "");
        assert!(output.status.success(), "{fates:?}: {output:?}");
    }
    for at in running {
        for key in 0..KEYS_PER_WRITER {
            // The first reply that is no error must be right. A new connection waits for the node.
            let mut reply = String::new();
            eventually(&format!("{fates:?}: GET"), || {
                reply = send_command(&mut cluster.node(at).connect(), &format!("GET key:{key}"));
                !reply.starts_with('-')
            });
            let expected = survivor.map_or("nil".to_owned(), |_| format!("\"{key}\""));
            assert_eq!(reply, expected, "{fates:?}: key:{key}");
        }
    }
}

#[test]
fn waiting_node_does_not_answer_as_an_empty_server() {
    let mut cluster = DurableCluster::start(&["--appendonly"]);
    cluster.kill_all();
    cluster.start_node(0);
    let mut connection = cluster.node(0).connect();
    for line in [
        "DBSIZE",
        "SYNC",
        "SCAN 0",
        "KEYS *",
        "GET key",
        "INFO keyspace",
        "AUTH ann secret",
        "HELLO 2 AUTH ann secret",
        "ACL LIST",
        "SCRIPT EXISTS 0",
        "EVALSHA 0 0",
        "FUNCTION LIST",
        "PUBLISH channel text",
        "CLUSTER SLOTS",
        "BGSAVE",
    ] {
        let reply = send_command(&mut connection, line);
        assert!(reply.starts_with("-LOADING"), "{line}: {reply}");
    }
    assert_eq!(send_command(&mut connection, "PING"), "+PONG");
    assert_eq!(info(&mut connection, "")["loading"], "1");
    assert_eq!(cluster.http_status(0, "/stats"), "503");
    assert_eq!(cluster.http_status(0, "/metrics"), "200");
}

#[test]
fn survivor_is_recovered_with_the_current_password_only() {
    let mut cluster = DurableCluster::start(&["--appendonly", "--requirepass", "old"]);
    let survivor = 0;
    let mut connection = cluster.node(survivor).connect();
    assert_eq!(send_command(&mut connection, "AUTH old"), "+OK");
    assert_eq!(send_command(&mut connection, "ACL SETUSER default resetpass >new"), "+OK");
    cluster.kill_all();
    cluster.start_node(survivor);
    let mut revoked = cluster.node(survivor).connect();
    assert!(send_command(&mut revoked, "AUTH old").starts_with("-LOADING"));
    assert!(send_command(&mut revoked, "CLUSTER FORGET node-1").starts_with("-NOAUTH"));
    for lost in [1, 2] {
        let output = cluster.forget(survivor, lost, "new");
        assert!(String::from_utf8_lossy(&output.stdout).contains("can lose"), "{output:?}");
    }
    cluster.wait_until_ready(survivor);
    let mut connection = cluster.node(survivor).connect();
    assert!(send_command(&mut connection, "AUTH old").starts_with("-WRONGPASS"));
    assert_eq!(send_command(&mut connection, "AUTH new"), "+OK");
    // The forgotten majority returns with its disks, and must not become a cluster of its own.
    [1, 2].into_iter().for_each(|at| cluster.start_node(at));
    for at in [1, 2] {
        cluster.node(at).wait_for_log("rejoining as a new member");
        cluster.wait_until_ready(at);
    }
}

#[test]
fn standalone_data_is_not_discarded_on_joining_a_cluster() {
    let dir = tempfile::tempdir().expect("a directory");
    let args = ["--appendonly", "--data-dir", dir.path().to_str().expect("valid UTF-8")];
    let mut node = Node::start(Topology::DEFAULT, &args);
    assert_eq!(send_command(&mut node.connect(), "SET key 1"), "+OK");
    node.signal(Signal::TERM);
    assert_eq!(node.wait_with_output().code, Some(0));
    let peer_port = free_port().to_string();
    let secret_file = write_secret(&dir);
    let peers = ["--peers", "127.0.0.1", "--peer-port", &peer_port];
    let secret = ["--cluster-secret-file", &secret_file, "--cluster-port", "0"];
    let args = [&args[..], &peers, &secret].concat();
    let mut rejected = Node::spawn(binary(), Topology::DEFAULT, &args, free_port());
    rejected.wait_with_output().assert_failed(5, &["standalone node", "data import"]);
}

#[test]
fn the_write_that_fills_the_disk_is_uncertain_and_later_ones_are_rejected() {
    let Some(small) = SmallTmpfs::mount() else {
        return println!("skipped: this process may not mount a file system");
    };
    let (peer_port, secret_file) = (free_port().to_string(), write_secret(&small.0));
    let disk = ["--appendonly", "--data-dir", small.0.path().to_str().expect("valid UTF-8")];
    let peers = ["--peers", "127.0.0.1", "--peer-port", &peer_port, "--cluster-port", "0"];
    let more = ["--cluster-secret-file", &secret_file, "--on-uncertain", "error"];
    let node = Node::start(Topology::DEFAULT, &[&disk[..], &peers, &more].concat());
    let mut connection = node.connect();
    eventually("writes are accepted", || send_command(&mut connection, "SET first 1") == "+OK");
    let value = "v".repeat(100_000);
    let mut replies =
        (0..100).map(|at| send_command(&mut connection, &format!("SET fill:{at} {value}")));
    let failure = replies.find(|it| it != "+OK").expect("the disk has only 4 MiB");
    assert!(failure.starts_with("-UNCERTAIN"), "{failure}");
    assert!(send_command(&mut connection, "SET more 1").starts_with("-MISCONF"));
    assert_eq!(send_command(&mut connection, "EXISTS more"), ":0");
}
