//! Tests clients that send expensive requests and do not read the replies.
//!
//! The node's memory for them must stay within `--client-memory-max`, and other clients must still
//! be served.

use std::io::{ErrorKind, Write};
use std::net::TcpStream;

use velodrome_launcher::raw::{Peer, request};
use velodrome_launcher::{Node, Shape, binary_after, on_every_topology};

on_every_topology! {
    unauthenticated_clients_that_never_read,
    a_transaction_of_large_values,
    command_docs_with_many_names,
    many_watched_keys,
    long_client_names,
    a_pipeline_of_long_replies,
    a_transaction_of_long_replies,
    a_script_that_repeats_a_large_value,
}

const MEBIBYTE: usize = 1 << 20;
const ROUNDS: usize = 400;
const CLIENT_MEMORY_MAX: usize = 32 * MEBIBYTE;
/// Memory for the request being parsed, and what the allocator keeps.
const SLACK: usize = 96 * MEBIBYTE;

/// Sends to `count` connections that never read, as much as the node accepts, and checks how much
/// memory it uses.
fn abused(shape: Shape, count: usize, knows_password: bool, requests: &[u8]) {
    let limit = format!("--client-memory-max={CLIENT_MEMORY_MAX}");
    let node = Node::start(shape, &["--max-memory=64mb", &limit, "--requirepass=secret"]);
    let mut other = Peer::connect(node.address());
    other.send(b"AUTH secret\r\n");
    other.expect(b"+OK\r\n");
    other.send(&request(&[b"SET", b"large", &vec![b'v'; MEBIBYTE]]));
    other.expect(b"+OK\r\n");
    let before = node.memory_bytes("VmRSS");
    let mut senders: Vec<(TcpStream, &[u8])> = (0..count)
        .map(|_| {
            let mut stream = TcpStream::connect(node.address()).expect("the node listens");
            if knows_password {
                stream.write_all(b"AUTH secret\r\n").expect("the node reads");
            }
            stream.set_nonblocking(true).expect("a socket option");
            (stream, requests)
        })
        .collect();
    for round in 0..ROUNDS {
        for (stream, left) in &mut senders {
            match stream.write(left) {
                Ok(len) => *left = &left[len..],
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // The node has closed the connection.
                Err(_) => *left = b"",
            }
        }
        other.send(&request(&[b"SET", b"round", format!("{round}").as_bytes()]));
        other.expect(b"+OK\r\n");
    }
    let most = node.memory_bytes("VmHWM") - before;
    println!("{} MiB more at most", most / MEBIBYTE);
    assert!(most <= CLIENT_MEMORY_MAX + SLACK, "clients took {most} bytes");
}

fn unauthenticated_clients_that_never_read(shape: Shape) {
    abused(shape, 200, false, &request(&[b"PING"]).repeat(500_000));
}

fn a_transaction_of_large_values(shape: Shape) {
    let gets = request(&[b"GET", b"large"]).repeat(1000);
    abused(shape, 2, true, &[b"MULTI\r\n", &gets[..], b"EXEC\r\n"].concat());
}

fn command_docs_with_many_names(shape: Shape) {
    let mut words: Vec<&[u8]> = vec![b"get"; 80_002];
    (words[0], words[1]) = (b"COMMAND", b"DOCS");
    abused(shape, 2, true, &request(&words));
}

fn many_watched_keys(shape: Shape) {
    let keys = (0..300_000).map(|n| format!("{n:0>400}"));
    let requests: Vec<u8> = keys.flat_map(|key| request(&[b"WATCH", key.as_bytes()])).collect();
    abused(shape, 2, true, &requests);
}

fn long_client_names(shape: Shape) {
    let name = vec![b'n'; 16 * MEBIBYTE];
    abused(shape, 12, true, &request(&[b"CLIENT", b"SETNAME", &name]));
}

/// On two shards, one of these hash tags is local to the client's shard and the other is not.
const TAGS: [&str; 2] = ["a", "b"];

/// Sends requests whose replies would take gigabytes, leaves them unread while the node serves
/// another client, and checks the node's memory. Each tag has a 4 MiB list and a 4 MiB string.
/// Results are limited to 16 MiB.
fn multiplied(shape: Shape, requests: impl Fn(&str) -> Vec<u8>) {
    let args = ["--max-memory=32mb", "--client-memory-max=16mb"];
    let node = Node::start_as(&|| binary_after("ulimit -d 4000000"), shape, &args);
    let mut other = Peer::connect(node.address());
    let long = vec![b'v'; 4 * MEBIBYTE];
    for tag in TAGS {
        other.send(&request(&[b"RPUSH", format!("list{{{tag}}}").as_bytes(), &long]));
        other.send(&request(&[b"SET", format!("string{{{tag}}}").as_bytes(), &long]));
        other.expect(b":1\r\n+OK\r\n");
    }
    for tag in TAGS {
        let mut client = Peer::connect(node.address());
        client.send(&requests(tag));
        for _ in 0..ROUNDS {
            other.send(format!("LLEN list{{{tag}}}\r\n").as_bytes());
            other.expect(b":1\r\n");
        }
    }
    let most = node.memory_bytes("VmHWM");
    println!("{} MiB at most", most / MEBIBYTE);
    assert!(most <= 256 * MEBIBYTE, "the node took {most} bytes");
}

fn a_pipeline_of_long_replies(shape: Shape) {
    multiplied(shape, |tag| format!("LRANGE list{{{tag}}} 0 -1\r\n").repeat(500).into());
}

fn a_transaction_of_long_replies(shape: Shape) {
    multiplied(shape, |tag| {
        let commands = format!(
            "APPEND string{{{tag}}} v\r\nGET string{{{tag}}}\r\nLRANGE list{{{tag}}} 0 -1\r\n"
        );
        format!("MULTI\r\n{}EXEC\r\n", commands.repeat(200)).into()
    });
}

fn a_script_that_repeats_a_large_value(shape: Shape) {
    multiplied(shape, |tag| {
        let key = format!("string{{{tag}}}");
        let mut words: Vec<&[u8]> =
            vec![b"EVAL", b"return #redis.call('MGET', unpack(ARGV))", b"0"];
        words.extend([key.as_bytes(); 500]);
        request(&words)
    });
}
