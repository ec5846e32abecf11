//! Requests that are harmless one by one, or on the primary alone, must not exhaust a node's memory.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread;

use redis::Commands;
use rustix::process::Signal;
use socket2::{Domain, SockAddr, Socket, Type};
use velodrome_launcher::raw::{RawClient, request};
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

/// What a node may grow by, with 32 MiB for its clients. The rest is for the allocator, and for what
/// is on its way.
const GROWTH_MIB_MAX: usize = 120;
const READERS: usize = 160;

/// Stores 1 MB in each type, and returns requests that read it, each with its reply.
fn large_reads(node: &Node) -> Vec<(String, Vec<u8>)> {
    let names = |prefix: &str| (0..100).map(|at| format!("{prefix}{at}")).collect::<Vec<_>>();
    let (keys, value) = (names("product:"), "v".repeat(10_000));
    let members: Vec<String> = names("m").iter().map(|name| format!("{name}{value}")).collect();
    let mut fill = redis::pipe();
    for (key, member) in keys.iter().zip(&members) {
        fill.set(key, &value).hset("hash", key, &value).rpush("list", member).sadd("set", member);
        fill.zadd("sorted", member, 1).set(format!("long:{member}"), 1);
        fill.cmd("XADD").arg(&["stream", "*", "field", &value]);
    }
    // Thousands of rows are read in time slices.
    fill.rpush("rows", vec!["r".repeat(400); 2500]).set("string", value.repeat(100));
    fill.cmd("JSON.SET").arg(&["document", "$", &format!("\"{}\"", value.repeat(100))]);
    fill.exec(&mut node.connect()).expect("all is stored");
    let gets = format!("GET {}", keys.join("\r\nGET "));
    let reads = [
        "GET string",
        "HGETALL hash",
        "LRANGE list 0 -1",
        "LRANGE rows 0 -1",
        "SMEMBERS set",
        "ZRANGE sorted 0 -1",
        "XRANGE stream - +",
        "XREAD STREAMS stream 0",
        "SORT list ALPHA",
        "SORT rows BY nosort",
        "KEYS long:*",
        "JSON.GET document",
        &format!("MGET {}", keys.join(" ")),
        &gets,
        &format!("MULTI\r\n{gets}\r\nEXEC"),
        "MULTI\r\nINCRBY count 0\r\nLRANGE rows 0 -1\r\nEXEC",
        "EVAL \"return redis.call('LRANGE', KEYS[1], 0, -1)\" 1 list",
        "EVAL \"return redis.call('GET', 'string') .. 'x'\" 0",
    ];
    let with_reply = |read: &str| {
        let read = format!("{read}\r\n");
        let mut stream = TcpStream::connect(node.address()).expect("the node listens");
        stream.write_all(format!("{read}QUIT\r\n").as_bytes()).expect("the node reads");
        let mut replies = String::new();
        stream.read_to_string(&mut replies).expect("the node replies");
        let reply = replies.strip_suffix("+OK\r\n").expect("the reply to QUIT");
        assert!(reply.len() > 1_000_000, "{read:.40}: {reply:.100}");
        (read, reply.as_bytes().to_vec())
    };
    reads.into_iter().map(with_reply).collect()
}

/// A client for which the kernel buffers little, so that its replies stay in the node.
fn slow_client(node: &Node) -> RawClient {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    socket.set_recv_buffer_size(32 << 10).expect("a socket option");
    socket.set_tcp_mss(8 << 10).expect("a socket option");
    socket.connect(&SockAddr::from(node.address())).expect("the node listens");
    let mut client = RawClient::from_stream(socket.into());
    client.send(b"PING\r\n");
    client.expect(b"+PONG\r\n");
    client
}

/// Makes a request of each client arrive at the same moment.
fn send_together(node: &Node, clients: &mut [RawClient], request: &str) {
    node.signal(Signal::STOP);
    clients.iter_mut().for_each(|client| client.send(request.as_bytes()));
    node.signal(Signal::CONT);
}

fn peaks(nodes: &[Node]) -> Vec<usize> {
    nodes.iter().map(|node| node.memory_bytes("VmHWM")).collect()
}

fn check_growth(nodes: &[Node], before: &[usize], read: &str) {
    let grown = peaks(nodes)
        .into_iter()
        .zip(before)
        .map(|(now, before)| now.saturating_sub(*before) / MEBIBYTE);
    let grown_mib: Vec<usize> = grown.collect();
    println!("{:.30}: {grown_mib:?} MiB", read.escape_debug().to_string());
    assert!(grown_mib.iter().all(|mib| *mib < GROWTH_MIB_MAX), "{read:.40}: {grown_mib:?} MiB");
}

/// Many clients of the last node ask for 1 MB each at the same moment, and all get it.
fn read_simultaneously(nodes: &[Node]) {
    let entry = nodes.last().expect("a node");
    let (reads, before) = (large_reads(entry), peaks(nodes));
    let mut clients: Vec<_> = (0..READERS).map(|_| slow_client(entry)).collect();
    for (read, reply) in &reads {
        send_together(entry, &mut clients, read);
        thread::scope(|scope| {
            for client in &mut clients {
                scope.spawn(|| assert!(client.read(reply.len()) == *reply, "{read:.40}"));
            }
        });
        check_growth(nodes, &before, read);
    }
}

#[test]
fn simultaneous_reads_stay_within_client_memory() {
    for shards in [1, 4] {
        let topology = Topology { shards, ..Topology::DEFAULT };
        read_simultaneously(&[Node::start(topology, &[CLIENT_MEMORY])]);
    }
}

#[test]
fn simultaneous_reads_through_a_follower_stay_within_client_memory() {
    read_simultaneously(&cluster([64; 3], &[CLIENT_MEMORY]));
}

/// Many clients of the last node ask for 1 MB each, and do not read it. Others are served all the same.
fn read_beside_stalled_clients(nodes: &[Node]) {
    let entry = nodes.last().expect("a node");
    let (reads, before) = (large_reads(entry), peaks(nodes));
    let kinds = ["HGETALL", "LRANGE rows", "KEYS", "EVAL \"return redis.call('LRANGE'"];
    for (read, reply) in
        reads.iter().filter(|(it, _)| kinds.iter().any(|kind| it.starts_with(kind)))
    {
        let mut stalled: Vec<_> = (0..READERS).map(|_| slow_client(entry)).collect();
        let (mut reader, mut bystander) = (slow_client(entry), entry.connect());
        send_together(entry, &mut stalled, read);
        reader.send(read.as_bytes());
        thread::scope(|scope| {
            let reader = scope.spawn(|| assert!(reader.read(reply.len()) == *reply, "{read:.40}"));
            eventually("the large read has its turn, and small requests go on", || {
                assert!(send_command(&mut bystander, "INCR visits").starts_with(':'));
                assert_eq!(send_command(&mut bystander, "HLEN hash"), ":100");
                assert_eq!(send_command(&mut bystander, "HGET hash none"), "nil");
                reader.is_finished()
            });
        });
        check_growth(nodes, &before, read);
    }
}

#[test]
fn clients_that_do_not_read_neither_fill_nor_hang_a_node() {
    let topology = Topology { shards: 2, ..Topology::DEFAULT };
    read_beside_stalled_clients(&[Node::start(topology, &[CLIENT_MEMORY])]);
}

#[test]
fn clients_that_do_not_read_neither_fill_nor_hang_a_cluster() {
    read_beside_stalled_clients(&cluster([64; 3], &[CLIENT_MEMORY]));
}

/// A read that waits for memory sees the writes before it in its pipeline, and none after it.
#[test]
fn reads_that_wait_for_memory_keep_their_place_in_the_pipeline() {
    let flags = ["--client-memory-max=4mb"];
    let standalone = vec![Node::start(Topology { shards: 4, ..Topology::DEFAULT }, &flags)];
    for nodes in [standalone, cluster([64; 3], &flags)] {
        let (entry, filler) = (nodes.last().expect("a node"), "f".repeat(200_000));
        thread::scope(|scope| {
            for key in (0..32).map(|at| format!("list{at}")) {
                let filler = &filler;
                scope.spawn(move || {
                    let (mut connection, mut pipeline) = (entry.connect(), redis::pipe());
                    connection.rpush::<_, _, ()>(&key, &[filler, "first"]).expect("it is stored");
                    for round in 0..10 {
                        pipeline.lset(&key, 1, round).ignore().lrange(&key, 0, -1);
                    }
                    let lists: Vec<(String, u32)> = pipeline.query(&mut connection).expect("lists");
                    assert!(lists.into_iter().map(|(_, round)| round).eq(0..10));
                });
            }
        });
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
