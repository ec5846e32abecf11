//! Tests the limits on clients: they hold at any shard count, only the client that exceeds one pays
//! for it, and no request or reply is lost to them.

use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

use socket2::{Domain, SockAddr, Socket, Type};
use velodrome_launcher::raw::{RawClient, bulk, request};
use velodrome_launcher::{
    Node, Topology, eventually, info_number, on_every_topology, send_command,
};

macro_rules! on_few_and_many_shards {
    ($($test:ident,)+) => {
        on_every_topology! { io_uring_1, "io_uring", [1], $($test,)+ }
        on_every_topology! { epoll_16, "epoll", [16], $($test,)+ }
    };
}

on_few_and_many_shards! {
    a_lagging_subscriber_costs_others_nothing,
    one_connection_may_use_much_of_the_budget,
    output_limits_apply_by_class,
    only_the_heaviest_client_is_closed,
    a_write_gets_its_whole_reply_or_none,
    waiting_is_not_idleness,
    a_paused_client_that_leaves_is_closed,
    a_reset_pipeline_runs_to_its_end,
    any_number_of_writes_may_wait_for_a_lock,
}

const MEBIBYTE: usize = 1 << 20;

/// A client for which the kernel buffers little.
fn slow_client(node: &Node) -> RawClient {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    socket.set_recv_buffer_size(64 << 10).expect("a socket option");
    socket.connect(&SockAddr::from(node.address())).expect("the node listens");
    RawClient::from_stream(socket.into())
}

fn subscriber(node: &Node) -> RawClient {
    let mut subscriber = slow_client(node);
    subscriber.send(b"SUBSCRIBE feed\r\n");
    subscriber.expect(b"*3\r\n$9\r\nsubscribe\r\n$4\r\nfeed\r\n:1\r\n");
    subscriber
}

/// Publishes this many messages of 1 MiB, and returns one as a subscriber receives it.
fn publish(node: &Node, count: usize) -> Vec<u8> {
    let (mut publisher, text) = (RawClient::connect(node.address()), vec![b'm'; MEBIBYTE]);
    for _ in 0..count {
        publisher.send(&request(&[b"PUBLISH", b"feed", &text]));
        assert!(publisher.read_line().starts_with(':'));
    }
    [&b"*3\r\n$7\r\nmessage\r\n$4\r\nfeed\r\n"[..], &bulk(&text)].concat()
}

/// Appends `count` copies of `element` to a list, and returns the reply that has them all.
fn fill_list(client: &mut RawClient, key: &str, count: usize, element: &[u8]) -> Vec<u8> {
    for len in 1..=count {
        client.send(&request(&[b"RPUSH", key.as_bytes(), element]));
        client.expect(format!(":{len}\r\n").as_bytes());
    }
    [format!("*{count}\r\n").as_bytes(), &bulk(element).repeat(count)].concat()
}

/// Waits on the server, which checks its clients meanwhile.
fn block_for(client: &mut RawClient, seconds: &str) {
    client.send(format!("BLPOP none {seconds}\r\n").as_bytes());
    client.expect(b"*-1\r\n");
}

fn a_lagging_subscriber_costs_others_nothing(topology: Topology) {
    let node = Node::start(topology, &["--max-memory=512mb"]);
    let (mut subscriber, mut worker) = (subscriber(&node), RawClient::connect(node.address()));
    let message = publish(&node, 30);
    let jobs = ["high", "low"].map(|key| fill_list(&mut worker, key, 150, &[b'j'; 1000]));
    worker.send(b"MULTI\r\nLPOP high 150\r\nLPOP low 150\r\nEXEC\r\n");
    worker.expect(&[&b"+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n"[..], &jobs.concat()].concat());
    let job = fill_list(&mut worker, "high", 150, &[b'j'; 1000]);
    worker.send(&request(&[b"EVAL", b"return redis.call('LPOP', 'high', 150)", b"0"]));
    worker.expect(&job);
    block_for(&mut worker, "1");
    (0..30).for_each(|_| subscriber.expect(&message));
}

fn one_connection_may_use_much_of_the_budget(topology: Topology) {
    let node = Node::start(topology, &["--max-memory=512mb"]);
    let mut client = RawClient::connect(node.address());
    client.send(b"MULTI\r\n");
    for key in 0..10 {
        client.send(&request(&[b"SET", format!("{key}").as_bytes(), &vec![b'v'; 4 * MEBIBYTE]]));
    }
    client.send(b"EXEC\r\nFLUSHALL\r\n");
    let replies = ["+OK\r\n", &"+QUEUED\r\n".repeat(10), "*10\r\n", &"+OK\r\n".repeat(11)];
    client.expect(replies.concat().as_bytes());

    // These keys share a shard.
    let names: Vec<String> = (0..30_000).map(|number| format!("{{tag}}{number:0>100}")).collect();
    let mut connection = node.connect();
    for names in names.chunks(1000) {
        let pairs: Vec<_> = names.iter().map(|name| (name, 1)).collect();
        redis::cmd("MSET").arg(pairs).exec(&mut connection).expect("the keys fit");
        redis::cmd("WATCH").arg(names).exec(&mut connection).expect("they can be watched");
    }
    let keys: Vec<String> = redis::cmd("KEYS").arg("*").query(&mut connection).expect("a list");
    assert_eq!(keys.len(), names.len());
    for (at, names) in names.chunks(1000).enumerate() {
        client.send(format!("SUBSCRIBE {}\r\n", names[..500].join(" ")).as_bytes());
        client.send(format!("SUBSCRIBE {}\r\n", names[500..].join(" ")).as_bytes());
        let confirmation = |(name, count): (&String, usize)| {
            format!("*3\r\n$9\r\nsubscribe\r\n$105\r\n{name}\r\n:{count}\r\n")
        };
        let confirmations: String = names.iter().zip(at * 1000 + 1..).map(confirmation).collect();
        client.expect(confirmations.as_bytes());
    }
}

fn output_limits_apply_by_class(topology: Topology) {
    let node = Node::start(topology, &["--max-memory=2gb"]);
    let mut admin = node.connect();
    let mut set_limit = |limit: &str| {
        let mut command = redis::cmd("CONFIG");
        command.arg(&["SET", "client-output-buffer-limit", limit]);
        command.exec(&mut admin).expect("a valid limit");
    };
    let closed = || info_number(&mut node.connect(), "client_output_buffer_limit_disconnections");
    for (limit, mebibytes, count) in
        [("pubsub 32mb 8mb 60", 48, 1), ("pubsub 1mb 0 0", 12, 2), ("pubsub 0 1mb 1", 12, 3)]
    {
        set_limit(limit);
        let _subscriber = subscriber(&node);
        publish(&node, mebibytes);
        eventually("the subscriber is closed", || closed() == count);
    }

    set_limit("pubsub 0 0 0 normal 2mb 0 0");
    let (mut subscriber, mut client) = (subscriber(&node), slow_client(&node));
    let message = publish(&node, 48);
    fill_list(&mut client, "list", 12, &vec![b'e'; MEBIBYTE]);
    client.send(b"LRANGE list 0 -1\r\n");
    eventually("the ordinary client is closed", || closed() == 4);
    (0..48).for_each(|_| subscriber.expect(&message));
}

fn only_the_heaviest_client_is_closed(topology: Topology) {
    let node = Node::start(topology, &["--max-memory=512mb", "--client-memory-max=32mb"]);
    let (mut light, mut heavy) = (slow_client(&node), slow_client(&node));
    let short = fill_list(&mut light, "short", 8, &vec![b'e'; MEBIBYTE]);
    fill_list(&mut heavy, "long", 48, &vec![b'e'; MEBIBYTE]);
    light.send(b"LRANGE short 0 -1\r\n");
    block_for(&mut heavy, "0.6");
    heavy.send(b"LRANGE long 0 -1\r\n");
    let mut admin = node.connect();
    eventually("a client is closed", || info_number(&mut admin, "evicted_clients") == 1);
    light.expect(&short);
}

fn a_write_gets_its_whole_reply_or_none(topology: Topology) {
    // The result limit is 64 MiB. Notifications make a transaction take locks.
    for events in ["", "KEA"] {
        let events = format!("--notify-keyspace-events={events}");
        let node = Node::start(topology, &["--max-memory=128mb", &events]);
        let mut client = RawClient::connect(node.address());
        let list = fill_list(&mut client, "list", 10, &vec![b'e'; MEBIBYTE]);
        let reads = "LRANGE list 0 -1\r\n".repeat(7);
        client.send(format!("MULTI\r\n{reads}EXEC\r\n").as_bytes());
        client.expect(["+OK\r\n", &"+QUEUED\r\n".repeat(7), "*7\r\n"].concat().as_bytes());
        (0..6).for_each(|_| client.expect(&list));
        assert!(client.read_line().starts_with("-ERR the reply or an intermediate result"));

        client.send(format!("MULTI\r\n{reads}DEL list\r\n").as_bytes());
        client.expect(["+OK\r\n", &"+QUEUED\r\n".repeat(8)].concat().as_bytes());
        client.send(b"EXEC\r\n");
        client.wait_for_close();
        assert_eq!(send_command(&mut node.connect(), "EXISTS list"), ":0");
    }
}

fn waiting_is_not_idleness(topology: Topology) {
    let node = Node::start(topology, &["--timeout=1"]);
    let (mut worker, mut paused) = (slow_client(&node), slow_client(&node));
    paused.send(b"CLIENT PAUSE 1500 WRITE\r\nSET k v\r\n");
    worker.send(b"XREAD BLOCK 1500 STREAMS none 0\r\n");
    worker.expect(b"*-1\r\n");
    paused.expect(b"+OK\r\n+OK\r\n");
    block_for(&mut paused, "0.3");
    worker.send(b"PING\r\n");
    worker.expect(b"+PONG\r\n");
    worker.wait_for_close();
}

fn a_paused_client_that_leaves_is_closed(topology: Topology) {
    let node = Node::start(topology, &[]);
    let (mut admin, mut paused) = (node.connect(), RawClient::connect(node.address()));
    paused.send(b"CLIENT PAUSE 600000 WRITE\r\n");
    paused.expect(b"+OK\r\n");
    paused.send(b"INCR n\r\n");
    paused.shutdown_write();
    paused.expect_then_close(b"");
    assert_eq!(send_command(&mut admin, "CLIENT UNPAUSE"), "+OK");
    assert_eq!(send_command(&mut admin, "INCR n"), ":1");
}

/// A script that keeps `key` locked until it is killed, and a client that has sent it.
fn lock(node: &Node, key: &str, rest: &[u8]) -> TcpStream {
    let script = request(&[b"EVAL", b"while true do end", b"1", key.as_bytes()]);
    let mut stream = TcpStream::connect(node.address()).expect("the node listens");
    stream.write_all(&[&b"PING\r\n"[..], &script, rest].concat()).expect("the node reads");
    stream.peek(&mut [0]).expect("the reply to PING");
    stream
}

fn kill_script(node: &Node) {
    let mut admin = node.connect();
    eventually("the script is killed", || send_command(&mut admin, "SCRIPT KILL") == "+OK");
}

fn a_reset_pipeline_runs_to_its_end(topology: Topology) {
    let node = Node::start(topology, &["--busy-reply-threshold=0"]);
    let rest =
        ["ECHO reply\r\n".repeat(1500), "SET done 1\r\nBLPOP jobs 0\r\nSET late 1\r\n".into()];
    let socket = Socket::from(lock(&node, "key", rest.concat().as_bytes()));
    socket.set_linger(Some(Duration::ZERO)).expect("a socket option");
    drop(socket);
    block_for(&mut RawClient::connect(node.address()), "0.1");
    kill_script(&node);
    let mut admin = node.connect();
    eventually("the connection is gone", || info_number(&mut admin, "connected_clients") == 1);
    assert_eq!(send_command(&mut admin, "MGET done late"), "[\"1\" nil]");
}

fn any_number_of_writes_may_wait_for_a_lock(topology: Topology) {
    const WRITERS: usize = 24;
    const WRITES: usize = 1000;
    let node = Node::start(topology, &["--busy-reply-threshold=0"]);
    let _holder = lock(&node, "counter", b"");
    let mut writers: Vec<_> = (0..WRITERS).map(|_| RawClient::connect(node.address())).collect();
    writers.iter_mut().for_each(|writer| writer.send(&b"INCR counter\r\n".repeat(WRITES)));
    let mut bystander = RawClient::connect(node.address());
    block_for(&mut bystander, "0.3");
    bystander.send(b"SET other 1\r\n");
    bystander.expect(b"+OK\r\n");
    kill_script(&node);
    for writer in &mut writers {
        for reply in (0..WRITES).map(|_| writer.read_line()) {
            assert!(reply.starts_with(':'), "{reply}");
        }
    }
    assert_eq!(send_command(&mut node.connect(), "GET counter"), "\"24000\"");
}
