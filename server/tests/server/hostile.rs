//! Tests clients that send expensive requests and do not read the replies.
//!
//! The node's memory for them must stay within `--client-memory-max`, and other clients must still
//! be served.

use std::io::{ErrorKind, Write};
use std::net::TcpStream;

use velodrome_launcher::raw::{RawClient, request};
use velodrome_launcher::{Node, Topology, binary_with_prelude, on_every_topology};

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
fn check_memory_bounded(topology: Topology, count: usize, authenticates: bool, requests: &[u8]) {
    let limit = format!("--client-memory-max={CLIENT_MEMORY_MAX}");
    let node = Node::start(topology, &["--max-memory=64mb", &limit, "--requirepass=secret"]);
    let mut other = RawClient::connect(node.address());
    other.send(b"AUTH secret\r\n");
    other.expect(b"+OK\r\n");
    other.send(&request(&[b"SET", b"large", &vec![b'v'; MEBIBYTE]]));
    other.expect(b"+OK\r\n");
    let before = node.memory_bytes("VmRSS");
    let mut senders: Vec<(TcpStream, &[u8])> = (0..count)
        .map(|_| {
            let mut stream = TcpStream::connect(node.address()).expect("the node listens");
            if authenticates {
                stream.write_all(b"AUTH secret\r\n").expect("the node reads");
            }
            stream.set_nonblocking(true).expect("a socket option");
            (stream, requests)
        })
        .collect();
    for round in 0..ROUNDS {
        for (stream, unsent) in &mut senders {
            match stream.write(unsent) {
                Ok(len) => *unsent = &unsent[len..],
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // The node has closed the connection.
                Err(_) => *unsent = b"",
            }
        }
        other.send(&request(&[b"SET", b"round", format!("{round}").as_bytes()]));
        other.expect(b"+OK\r\n");
    }
    let peak_bytes = node.memory_bytes("VmHWM") - before;
    println!("{} MiB more at most", peak_bytes / MEBIBYTE);
    assert!(peak_bytes <= CLIENT_MEMORY_MAX + SLACK, "clients took {peak_bytes} bytes");
}

fn unauthenticated_clients_that_never_read(topology: Topology) {
    check_memory_bounded(topology, 200, false, &request(&[b"PING"]).repeat(500_000));
}

fn a_transaction_of_large_values(topology: Topology) {
    let gets = request(&[b"GET", b"large"]).repeat(1000);
    check_memory_bounded(topology, 2, true, &[b"MULTI\r\n", &gets[..], b"EXEC\r\n"].concat());
}

fn command_docs_with_many_names(topology: Topology) {
    let mut args: Vec<&[u8]> = vec![b"get"; 80_002];
    (args[0], args[1]) = (b"COMMAND", b"DOCS");
    check_memory_bounded(topology, 2, true, &request(&args));
}

fn many_watched_keys(topology: Topology) {
    let keys = (0..300_000).map(|n| format!("{n:0>400}"));
    let requests: Vec<u8> = keys.flat_map(|key| request(&[b"WATCH", key.as_bytes()])).collect();
    check_memory_bounded(topology, 2, true, &requests);
}

fn long_client_names(topology: Topology) {
    let name = vec![b'n'; 16 * MEBIBYTE];
    check_memory_bounded(topology, 40, true, &request(&[b"CLIENT", b"SETNAME", &name]));
}

/// On two shards, one of these hash tags is local to the client's shard and the other is not.
const TAGS: [&str; 2] = ["a", "b"];

/// Sends requests whose replies would take gigabytes, leaves them unread while the node serves
/// another client, and checks the node's memory. Each tag has a 4 MiB list and a 4 MiB string.
/// Results are limited to 16 MiB.
fn check_amplification_bounded(topology: Topology, requests: impl Fn(&str) -> Vec<u8>) {
    let args = ["--max-memory=32mb", "--client-memory-max=16mb"];
    let node = Node::start_with(&|| binary_with_prelude("ulimit -d 4000000"), topology, &args);
    let mut other = RawClient::connect(node.address());
    let long = vec![b'v'; 4 * MEBIBYTE];
    for tag in TAGS {
        other.send(&request(&[b"RPUSH", format!("list{{{tag}}}").as_bytes(), &long]));
        other.send(&request(&[b"SET", format!("string{{{tag}}}").as_bytes(), &long]));
        other.expect(b":1\r\n+OK\r\n");
    }
    for tag in TAGS {
        let mut client = RawClient::connect(node.address());
        client.send(&requests(tag));
        for _ in 0..ROUNDS {
            other.send(format!("LLEN list{{{tag}}}\r\n").as_bytes());
            other.expect(b":1\r\n");
        }
    }
    let peak_bytes = node.memory_bytes("VmHWM");
    println!("{} MiB at most", peak_bytes / MEBIBYTE);
    assert!(peak_bytes <= 256 * MEBIBYTE, "the node took {peak_bytes} bytes");
}

fn a_pipeline_of_long_replies(topology: Topology) {
    check_amplification_bounded(topology, |tag| {
        format!("LRANGE list{{{tag}}} 0 -1\r\n").repeat(500).into()
    });
}

fn a_transaction_of_long_replies(topology: Topology) {
    check_amplification_bounded(topology, |tag| {
        let commands = format!(
            "APPEND string{{{tag}}} v\r\nGET string{{{tag}}}\r\nLRANGE list{{{tag}}} 0 -1\r\n"
        );
        format!("MULTI\r\n{}EXEC\r\n", commands.repeat(200)).into()
    });
}

fn a_script_that_repeats_a_large_value(topology: Topology) {
    check_amplification_bounded(topology, |tag| {
        let key = format!("string{{{tag}}}");
        let mut args: Vec<&[u8]> = vec![b"EVAL", b"return #redis.call('MGET', unpack(ARGV))", b"0"];
        args.extend([key.as_bytes(); 500]);
        request(&args)
    });
}
