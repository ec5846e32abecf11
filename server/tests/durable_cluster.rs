//! Tests what a cluster of three real nodes recovers after they are killed and restarted.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use redis::{Commands, Connection};
use rustix::process::Signal;
use tempfile::TempDir;
use velodrome_launcher::{Node, Shape, binary, eventually, free_port, say};

const NODES: usize = 3;
const WRITERS: usize = 6;
const KEYS_EACH: u64 = 40;
const KILLS: usize = 3;

/// Three nodes with data directories, which outlive them.
struct Trio {
    folders: [TempDir; NODES],
    peer_ports: [u16; NODES],
    http_ports: [u16; NODES],
    args: &'static [&'static str],
    nodes: [Option<Node>; NODES],
}

impl Trio {
    fn start(args: &'static [&'static str]) -> Trio {
        let mut trio = Trio {
            folders: std::array::from_fn(|_| tempfile::tempdir().expect("a directory")),
            peer_ports: std::array::from_fn(|_| free_port()),
            http_ports: std::array::from_fn(|_| free_port()),
            args,
            nodes: [const { None }; NODES],
        };
        trio.start_all();
        trio
    }

    fn start_all(&mut self) {
        (0..NODES).for_each(|at| self.start_node(at));
        (0..NODES).for_each(|at| self.settle(at));
    }

    fn start_node(&mut self, at: usize) {
        let peers = self.peer_ports.map(|port| format!("127.0.0.1:{port}")).join(",");
        let (peer_port, name) = (self.peer_ports[at].to_string(), format!("node-{at}"));
        let folder = self.folders[at].path().to_str().expect("valid UTF-8");
        let own = ["--bind", "127.0.0.1", "--peers", &peers, "--peer-port", &peer_port];
        let more = ["--node-id", &name, "--data-dir", folder, "--cluster-port", "0"];
        // Vary the shard count between nodes.
        let shape = Shape { shards: 1 + at % 2, ..Shape::PLAIN };
        let secret_file = secret_in(&self.folders[at]);
        let secret = ["--cluster-secret-file", &secret_file];
        let http_port = self.http_ports[at].to_string();
        let args = [&own[..], &more, &secret, &["--http-port", &http_port], self.args].concat();
        self.nodes[at] = Some(Node::start(shape, &args));
    }

    fn node(&self, at: usize) -> &Node {
        self.nodes[at].as_ref().expect("the process runs")
    }

    /// Waits until a node has synchronised all its replicas.
    fn settle(&self, at: usize) {
        eventually("the node is ready", || {
            let mut http = TcpStream::connect(("127.0.0.1", self.http_ports[at])).expect("HTTP");
            http.write_all(b"GET /ready HTTP/1.0\r\nHost: localhost\r\n\r\n").expect("a request");
            let mut answer = String::new();
            http.read_to_string(&mut answer).expect("a response");
            let is_ready = answer.contains(" 200 ");
            if !is_ready {
                // Polling without a pause would starve the nodes of CPU.
                thread::sleep(Duration::from_millis(50));
            }
            is_ready
        });
    }

    fn kill(&mut self, at: usize) {
        let mut node = self.nodes[at].take().expect("the process runs");
        node.signal(Signal::KILL);
        assert_eq!(node.killed_by(), Some(9));
    }

    /// Kills all nodes at about the same time.
    fn kill_all(&mut self) {
        self.nodes.iter().flatten().for_each(|node| node.signal(Signal::KILL));
        self.nodes
            .iter_mut()
            .for_each(|node| _ = node.take().expect("the process runs").killed_by());
    }
}

/// Writes a secret for the nodes of a cluster.
fn secret_in(folder: &TempDir) -> String {
    let path = folder.path().join("secret");
    fs::write(&path, "a secret that only tests know").expect("a file");
    path.to_str().expect("valid UTF-8").to_owned()
}

/// Sets a key, retrying while its group has no primary.
fn set(connection: &mut Connection, key: &str, value: u64) {
    eventually("SET", || say(connection, &format!("SET {key} {value}")) == "+OK");
}

/// For each of a writer's keys, the last acknowledged value and the last attempted one.
type Counts = [(u64, u64); KEYS_EACH as usize];

/// Increments keys until the node dies. `acknowledged_total` counts the acknowledged writes.
fn write(
    mut connection: Connection,
    writer: usize,
    mut counts: Counts,
    all: Arc<AtomicU64>,
) -> JoinHandle<Counts> {
    thread::spawn(move || {
        for turn in 0_u64.. {
            let (acknowledged, tried) = &mut counts[(turn * 7 % KEYS_EACH) as usize];
            *tried += 1;
            let key = format!("{writer}:{}", turn * 7 % KEYS_EACH);
            match connection.set::<_, _, ()>(key, *tried) {
                Ok(()) => {
                    *acknowledged = *tried;
                    all.fetch_add(1, Ordering::Relaxed);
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
    let mut trio = Trio::start(&[]);
    let mut connection = trio.node(0).connect();
    set(&mut connection, "k", 1);
    assert_eq!(say(&mut connection, "CLIENT CONSISTENCY ALL"), "+OK");
    trio.kill(2);
    let mut answer = String::new();
    eventually("a replica is missing", || {
        answer = say(&mut connection, "GET k");
        answer.contains("Too few replicas")
    });
    assert!(answer.starts_with("-TRYAGAIN"), "a read changes nothing: {answer}");
}

#[test]
fn acknowledged_writes_survive_killing_all_nodes() {
    let mut trio = Trio::start(&["--appendonly", "--appendfsync", "always"]);
    let mut counts = [[(0, 0); KEYS_EACH as usize]; WRITERS];
    for round in 0..KILLS {
        let all = Arc::new(AtomicU64::new(0));
        let begin = |writer: usize| {
            let connection = trio.node(writer % NODES).connect();
            write(connection, writer, counts[writer], all.clone())
        };
        let writers: Vec<_> = (0..WRITERS).map(begin).collect();
        let enough = 100 * (round as u64 + 1);
        eventually("some writes", || all.load(Ordering::Relaxed) >= enough);
        trio.kill_all();
        for (counts, writer) in counts.iter_mut().zip(writers) {
            *counts = writer.join().expect("the writer exits on disconnect");
        }
        trio.start_all();
        check(&mut trio.node(round % NODES).connect(), &mut counts);
    }
}

#[test]
fn killed_node_catches_up_after_a_restart() {
    let mut trio = Trio::start(&["--appendonly"]);
    let mut connection = trio.node(0).connect();
    (0..500).for_each(|key| set(&mut connection, &format!("old:{key}"), key));
    trio.kill(2);
    (0..100).for_each(|key| set(&mut connection, &format!("old:{key}"), key + 1000));
    (0..100).for_each(|key| set(&mut connection, &format!("new:{key}"), key));
    for key in 400..500 {
        eventually("DEL", || say(&mut connection, &format!("DEL old:{key}")).starts_with(':'));
    }
    trio.start_node(2);
    trio.settle(2);
    // Wipe the other nodes, so that only this one has the data.
    trio.kill_all();
    for folder in &trio.folders[..2] {
        for file in fs::read_dir(folder.path()).expect("a directory") {
            let path = file.expect("a file").path();
            if path.file_name().is_some_and(|name| name != "cluster.log") {
                fs::remove_file(path).expect("it exists");
            }
        }
    }
    trio.start_all();
    let mut connection = trio.node(0).connect();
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
        let mut trio = Trio::start(args);
        let mut connection = trio.node(1).connect();
        (0..300).for_each(|key| set(&mut connection, &format!("key:{key}"), key));
        for at in 0..NODES {
            let mut node = trio.nodes[at].take().expect("the process runs");
            node.signal(Signal::TERM);
            assert_eq!(node.ended().code, Some(0));
        }
        trio.start_all();
        let mut connection = trio.node(2).connect();
        for key in 0..300 {
            let found: Option<u64> = connection.get(format!("key:{key}")).expect("GET");
            assert_eq!(found, Some(key), "key:{key} with {args:?}");
        }
    }
}

#[test]
fn standalone_data_is_not_discarded_on_joining_a_cluster() {
    let folder = tempfile::tempdir().expect("a directory");
    let args = ["--appendonly", "--data-dir", folder.path().to_str().expect("valid UTF-8")];
    let mut node = Node::start(Shape::PLAIN, &args);
    assert_eq!(say(&mut node.connect(), "SET key 1"), "+OK");
    node.signal(Signal::TERM);
    assert_eq!(node.ended().code, Some(0));
    let peer_port = free_port().to_string();
    let secret_file = secret_in(&folder);
    let peers = ["--peers", "127.0.0.1", "--peer-port", &peer_port];
    let secret = ["--cluster-secret-file", &secret_file, "--cluster-port", "0"];
    let args = [&args[..], &peers, &secret].concat();
    let mut refused = Node::spawn(binary(), Shape::PLAIN, &args, free_port());
    refused.ended().check_failed(5, &["standalone node", "data import"]);
}
