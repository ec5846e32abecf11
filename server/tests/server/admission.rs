//! Requests that are harmless one by one, or on the primary alone, must not exhaust a node's memory.

use std::thread;

use redis::Commands;
use rustix::process::Signal;
use velodrome_launcher::raw::{RawClient, bulk, request};
use velodrome_launcher::{Node, Topology, eventually, free_port, send_command};

const MEBIBYTE: usize = 1 << 20;
const CLIENT_MEMORY: &str = "--client-memory-max=32mb";

/// Three nodes with these memory limits. The first is the primary.
fn cluster(memory_mib: [usize; 3], flags: &[&str]) -> Vec<Node> {
    let ports = [(); 3].map(|()| free_port());
    let peers = ports.map(|port| format!("127.0.0.1:{port}")).join(",");
    let start = |at: usize| {
        let own = format!(
            "--bind=127.0.0.1 --peers={peers} --peer-port={} --node-id=n{at} --max-memory={}mb \
             --cluster-port=0",
            ports[at], memory_mib[at]
        );
        let args: Vec<&str> = own.split(' ').chain(flags.iter().copied()).collect();
        Node::start(Topology { shards: 2, ..Topology::DEFAULT }, &args)
    };
    let nodes: Vec<Node> = (0..3).map(start).collect();
    eventually("the first node is the primary of both others", || {
        let mut connection = nodes[0].connect();
        send_command(&mut connection, "SET ready 1") == "+OK"
            && send_command(&mut connection, "WAIT 2 100") == ":2"
            && redis::cmd("CLUSTER").arg("STATUS").query::<String>(&mut connection).is_ok_and(
                |it| {
                    serde_json::from_str::<serde_json::Value>(&it).expect("JSON")["primary"] == "n0"
                },
            )
    });
    nodes
}

/// Ways to read 100 values.
#[derive(Clone, Copy, Debug)]
enum Read {
    MGet,
    Pipeline,
    Exec,
    Script,
}

/// 300 clients of the last node ask for 1 MB each at the same moment, and all get it.
fn read_simultaneously(nodes: &[Node], read: Read) {
    let (value, entry) = ([b'v'; 10_000], nodes.last().expect("a node"));
    let keys: Vec<String> = (0..100).map(|at| format!("product:{at}")).collect();
    let mut connection = entry.connect();
    keys.iter().for_each(|key| connection.set(key, &value[..]).expect("it is stored"));
    let (names, gets) = (keys.join(" "), format!("GET {}", keys.join("\r\nGET ")));
    let array = "*100\r\n".to_owned();
    let (sent, head) = match read {
        Read::MGet => (format!("MGET {names}"), array),
        Read::Pipeline => (gets, String::new()),
        Read::Exec => (
            format!("MULTI\r\n{gets}\r\nEXEC"),
            format!("+OK\r\n{}{array}", "+QUEUED\r\n".repeat(100)),
        ),
        Read::Script => {
            (format!("EVAL \"return redis.call('MGET', unpack(KEYS))\" 100 {names}"), array)
        }
    };
    let sent = (sent + "\r\n").into_bytes();
    let expected = [head.into_bytes(), bulk(&value).repeat(100)].concat();
    let mut clients: Vec<_> = (0..300).map(|_| RawClient::connect(entry.address())).collect();
    for client in &mut clients {
        client.send(b"PING\r\n");
        client.expect(b"+PONG\r\n");
    }
    let before: Vec<usize> = nodes.iter().map(|node| node.memory_bytes("VmHWM")).collect();
    entry.signal(Signal::STOP);
    clients.iter_mut().for_each(|client| client.send(&sent));
    entry.signal(Signal::CONT);
    thread::scope(|scope| {
        for client in &mut clients {
            scope.spawn(|| assert!(client.read(expected.len()) == expected));
        }
    });
    for (node, before) in nodes.iter().zip(before) {
        let grown_mib = (node.memory_bytes("VmHWM") - before) / MEBIBYTE;
        assert!(grown_mib < 128, "{read:?}: replies of 300 MB have taken {grown_mib} MiB");
    }
}

#[test]
fn simultaneous_reads_stay_within_client_memory() {
    for shards in [1, 4] {
        read_simultaneously(
            &[Node::start(Topology { shards, ..Topology::DEFAULT }, &[CLIENT_MEMORY])],
            Read::MGet,
        );
    }
}

#[test]
fn simultaneous_reads_through_a_follower_stay_within_client_memory() {
    for read in [Read::MGet, Read::Pipeline, Read::Exec, Read::Script] {
        read_simultaneously(&cluster([64; 3], &[CLIENT_MEMORY]), read);
    }
}

#[test]
fn reads_whose_requests_fill_client_memory_are_answered() {
    let node =
        Node::start(Topology { shards: 2, ..Topology::DEFAULT }, &["--client-memory-max=4mb"]);
    let (key, mut args) = ([b'k'; 100], vec![&b"EXISTS"[..]]);
    args.extend([&key[..]; 2000]);
    let bytes = request(&args);
    let (head, last) = bytes.split_at(bytes.len() - 1);
    let mut clients: Vec<_> = (0..40).map(|_| RawClient::connect(node.address())).collect();
    clients.iter_mut().for_each(|client| client.send(head));
    clients.iter_mut().for_each(|client| client.send(last));
    clients.iter_mut().for_each(|client| client.expect(b":0\r\n"));
}

#[test]
fn requests_of_many_short_arguments_take_turns_when_client_memory_is_full() {
    let node =
        Node::start(Topology { shards: 2, ..Topology::DEFAULT }, &["--client-memory-max=4mb"]);
    let (key, mut args) = ([b'k'; 1000], vec![&b"EXISTS"[..]]);
    args.extend([&key[..]; 200]);
    let mut clients: Vec<_> = (0..40).map(|_| RawClient::connect(node.address())).collect();
    for part in request(&args).chunks(50_000) {
        clients.iter_mut().for_each(|client| client.send(part));
        // So that the parts arrive in different turns.
        assert_eq!(send_command(&mut node.connect(), "PING"), "+PONG");
    }
    clients.iter_mut().for_each(|client| client.expect(b":0\r\n"));
}

#[test]
fn a_write_too_large_for_the_replicas_is_refused_and_others_go_on() {
    let nodes = cluster([128, 24, 24], &["--eviction=noeviction"]);
    let (value, keys) = (vec![b'x'; 100_000], (0..500).map(|at| format!("{{report}}{at}")));
    let script = "for at = 1, 500 do redis.call('SET', KEYS[1] .. at, string.rep('x', 100000)) end";
    let mut writes = ["EVAL", "MSET", "RPUSH"].map(redis::cmd);
    writes[0].arg(script).arg(1).arg("{report}");
    writes[1].arg(keys.map(|key| (key, &value)).collect::<Vec<_>>());
    writes[2].arg("{report}1").arg(vec![&value; 500]);
    for mut connection in nodes[..2].iter().map(Node::connect) {
        for write in &writes {
            let error = write.exec(&mut connection).expect_err("it is refused");
            assert_eq!(error.code(), Some("OOM"), "{error}");
            assert_eq!(send_command(&mut connection, "EXISTS {report}1"), ":0");
            assert_eq!(send_command(&mut connection, "RPUSH jobs a"), ":1");
            assert_eq!(send_command(&mut connection, "LPOP jobs"), "\"a\"");
        }
    }
}
