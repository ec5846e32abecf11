//! End-to-end tests of the memcached port, in the text, meta and binary protocols.

use std::net::SocketAddr;
use std::time::Instant;

use velodrome_launcher::raw::Peer;
use velodrome_launcher::{DEADLINE, Node, Shape, free_port, on_every_topology, say};

on_every_topology! {
    multi_get_spans_all_shards,
    pipelines_are_answered_in_order,
    binary_and_text_share_a_connection,
    large_values_round_trip_and_oversized_ones_are_rejected,
    stats_are_summed_over_shards,
    flush_all_is_immediate_or_delayed,
    password_is_required,
    redis_clients_cannot_call_memcached_commands,
    websites_cannot_write,
}

const MEBIBYTE: usize = 1 << 20;

/// Starts a node with a memcached port.
fn start(shape: Shape, args: &[&str]) -> (Node, SocketAddr) {
    let port = free_port();
    let flag = format!("--memcached-port={port}");
    let node = Node::start(shape, &[&[&*flag], args].concat());
    (node, SocketAddr::from(([127, 0, 0, 1], port)))
}

/// Sends requests and compares the replies, both with `|` for CRLF.
#[track_caller]
fn check(peer: &mut Peer, exchanges: &[(&str, &str)]) {
    for (request, expected) in exchanges {
        peer.send(format!("{request}|").replace('|', "\r\n").as_bytes());
        peer.expect(format!("{expected}|").replace('|', "\r\n").as_bytes());
    }
}

/// Any website can make a browser post a form to this port, and its body would parse as commands.
fn websites_cannot_write(shape: Shape) {
    let (node, address) = start(shape, &[]);
    for head in ["POST / HTTP/1.1|Content-Length: 22", "PUT /x HTTP/1.1|Host: localhost"] {
        let mut peer = Peer::connect(address);
        peer.send(format!("{head}||set k 0 0 1|x|").replace('|', "\r\n").as_bytes());
        peer.wait_for_end();
    }
    assert_eq!(say(&mut node.connect(), "EXISTS k"), ":0");
}

fn multi_get_spans_all_shards(shape: Shape) {
    let (node, address) = start(shape, &[]);
    let (mut peer, mut redis) = (Peer::connect(address), node.connect());
    let (mut line, mut expected) = ("get".to_owned(), String::new());
    for number in 0..3000 {
        line += &format!(" key:{number}");
        if number % 3 == 0 {
            continue;
        }
        expected += &format!("VALUE key:{number} {} 4\r\n{number:04}\r\n", number % 2 * 7);
        if number % 2 == 0 {
            assert_eq!(say(&mut redis, &format!("SET key:{number} {number:04}")), "+OK");
        } else {
            let request = format!("set key:{number} 7 0 4 noreply\r\n{number:04}\r\n");
            peer.send(request.as_bytes());
        }
    }
    peer.send(format!("{line}\r\n").as_bytes());
    peer.expect(format!("{expected}END\r\n").as_bytes());
    assert_eq!(say(&mut redis, "GET key:1"), "\"0001\"");
    assert_eq!(say(&mut redis, "DBSIZE"), ":2000");
}

fn pipelines_are_answered_in_order(shape: Shape) {
    let (_node, address) = start(shape, &[]);
    let mut peer = Peer::connect(address);
    let (mut requests, mut expected) = (String::new(), String::new());
    for number in 0..5000 {
        let key = number % 97;
        requests += &format!("set k{key} 0 0 5\r\n{number:05}\r\nincr k{key} 1\r\nmg k{key} v\r\n");
        requests += "nonsense\r\nget none\r\n";
        let next = number + 1;
        let stored = format!("{next:<5}");
        expected += &format!("STORED\r\n{next}\r\nVA 5\r\n{stored}\r\nERROR\r\nEND\r\n");
    }
    peer.send_beside(requests.into_bytes());
    peer.expect_last(expected.as_bytes());
}

/// Encodes a binary protocol request; `extras` precede the key.
fn frame(opcode: u8, opaque: u8, extras: &[u8], key: &str, value: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0x80, opcode, 0, key.len() as u8, extras.len() as u8, 0, 0, 0];
    bytes.extend_from_slice(&((extras.len() + key.len() + value.len()) as u32).to_be_bytes());
    bytes.extend_from_slice(&[0, 0, 0, opaque, 0, 0, 0, 0, 0, 0, 0, 0]);
    [&bytes, extras, key.as_bytes(), value].concat()
}

/// Reads a binary response: its opcode, status, opaque and body.
fn answer(peer: &mut Peer) -> (u8, u8, u8, Vec<u8>) {
    let header = peer.take(24);
    assert_eq!((header.len(), header[0]), (24, 0x81));
    let len = u32::from_be_bytes(header[8..12].try_into().unwrap());
    (header[1], header[7], header[15], peer.take(len as usize))
}

fn binary_and_text_share_a_connection(shape: Shape) {
    let (_node, address) = start(shape, &[]);
    let mut peer = Peer::connect(address);
    let flags = [0, 0, 0, 9, 0, 0, 0, 0];
    peer.send(&frame(1, 1, &flags, "k", b"value"));
    assert_eq!(answer(&mut peer), (1, 0, 1, Vec::new()));
    check(&mut peer, &[("get k", "VALUE k 9 5|value|END")]);
    // Quiet commands: one that stores, two that find nothing, and one that finds something.
    let quiet = [
        frame(0x11, 2, &flags, "other", b"more"),
        frame(0x09, 3, b"", "none", b""),
        frame(0x0d, 4, b"", "none", b""),
        frame(0x0d, 5, b"", "other", b""),
        frame(0x13, 6, &flags, "none", b"x"),
        frame(0x0a, 7, b"", "", b""),
    ];
    peer.send(&quiet.concat());
    assert_eq!(answer(&mut peer), (0x0d, 0, 5, b"\0\0\0\x09othermore".to_vec()));
    assert_eq!(answer(&mut peer), (0x13, 1, 6, b"Not found".to_vec()));
    assert_eq!(answer(&mut peer), (0x0a, 0, 7, Vec::new()));
    peer.send(&frame(0x55, 8, b"", "k", b"x"));
    assert_eq!(answer(&mut peer), (0x55, 0x81, 8, b"Unknown command".to_vec()));
    peer.send(&frame(0x07, 9, b"", "", b""));
    assert_eq!(answer(&mut peer), (0x07, 0, 9, Vec::new()));
    peer.expect_last(b"");
}

fn large_values_round_trip_and_oversized_ones_are_rejected(shape: Shape) {
    let (_node, address) = start(shape, &["--value-len-max=4mb"]);
    let mut peer = Peer::connect(address);
    for len in [100_000, MEBIBYTE, 4 * MEBIBYTE] {
        let value: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
        peer.send(&[format!("set k 0 0 {len}\r\n").as_bytes(), &value, b"\r\n"].concat());
        peer.expect(b"STORED\r\n");
        peer.send(b"get none k k\r\nmg k v\r\n");
        for (before, after) in [("VALUE k 0", "\r\n"), ("VALUE k 0", "\r\nEND\r\n"), ("VA", "\r\n")]
        {
            peer.expect(format!("{before} {len}\r\n").as_bytes());
            assert!(peer.take(len) == value, "{len} bytes");
            peer.expect(after.as_bytes());
        }
        peer.send(&frame(1, 1, &[0; 8], "k", &value));
        assert_eq!(answer(&mut peer).1, 0);
        peer.send(&frame(0, 1, b"", "k", b""));
        assert!(answer(&mut peer).3[4..] == value, "{len} bytes in a frame");
    }
    let len = 4 * MEBIBYTE + 1;
    peer.send(format!("set k 0 0 {len}\r\n{}\r\nmn\r\n", "x".repeat(len)).as_bytes());
    peer.expect(b"SERVER_ERROR object too large for cache\r\nMN\r\n");
    check(&mut peer, &[("mg k", "EN"), ("set k 0 0 1|x", "STORED")]);
    peer.send(&frame(1, 1, &[0; 8], "k", &vec![0; len]));
    assert_eq!(answer(&mut peer).3, b"Too large.");
    check(&mut peer, &[("mg k", "EN")]);
}

/// The output of `stats`, by name.
fn stats(peer: &mut Peer, group: &str) -> std::collections::HashMap<String, String> {
    peer.send(format!("stats{group}\r\n").as_bytes());
    let lines = std::iter::from_fn(|| Some(peer.line()).filter(|line| line != "END"));
    let words = lines.map(|line| line.splitn(3, ' ').map(str::to_owned).collect::<Vec<_>>());
    words.map(|words| (words[1].clone(), words.get(2).cloned().unwrap_or_default())).collect()
}

fn stats_are_summed_over_shards(shape: Shape) {
    let (_node, address) = start(shape, &[]);
    let mut peer = Peer::connect(address);
    for number in 0..100 {
        check(
            &mut peer,
            &[
                (&format!("set k{number} 0 0 1|1"), "STORED"),
                (&format!("get k{number}"), &format!("VALUE k{number} 0 1|1|END")),
                (&format!("get none{number}"), "END"),
                (&format!("incr k{number} 1"), "2"),
            ],
        );
    }
    check(
        &mut peer,
        &[("delete k0", "DELETED"), ("delete k0", "NOT_FOUND"), ("touch k1 9", "TOUCHED")],
    );
    let figures = stats(&mut peer, "");
    let expected = [
        ("cmd_get", "200"),
        ("get_hits", "100"),
        ("get_misses", "100"),
        ("cmd_set", "100"),
        ("incr_hits", "100"),
        ("delete_hits", "1"),
        ("delete_misses", "1"),
        ("touch_hits", "1"),
        ("curr_items", "99"),
        ("curr_connections", "1"),
        ("threads", &shape.shards.to_string()),
    ];
    for (name, value) in expected {
        assert_eq!(figures.get(name).map(String::as_str), Some(value), "{name}");
    }
    assert_eq!(stats(&mut peer, " items")["items:1:number"], "99");
    assert_eq!(stats(&mut peer, " settings")["tcpport"], address.port().to_string());
    check(&mut peer, &[("stats reset", "RESET")]);
    assert_eq!(stats(&mut peer, "")["cmd_get"], "0");
}

fn flush_all_is_immediate_or_delayed(shape: Shape) {
    let (_node, address) = start(shape, &[]);
    let mut peer = Peer::connect(address);
    let fill = |peer: &mut Peer| {
        (0..50).for_each(|at| check(peer, &[(&format!("set k{at} 0 0 1|x"), "STORED")]));
    };
    fill(&mut peer);
    check(&mut peer, &[("flush_all", "OK"), ("get k1 k2 k3", "END")]);
    fill(&mut peer);
    check(&mut peer, &[("flush_all 1", "OK"), ("get k1", "VALUE k1 0 1|x|END")]);
    let begun = Instant::now();
    while stats(&mut peer, "")["curr_items"] != "0" {
        assert!(begun.elapsed() < DEADLINE, "items survived the delayed flush");
    }
    check(&mut peer, &[("set k 0 0 1|x", "STORED"), ("get k", "VALUE k 0 1|x|END")]);
    // A Unix timestamp in the past.
    check(&mut peer, &[("flush_all 1700000000", "OK"), ("get k", "END")]);
}

fn password_is_required(shape: Shape) {
    let (_node, address) = start(shape, &["--requirepass=secret"]);
    let mut peer = Peer::connect(address);
    check(
        &mut peer,
        &[
            ("get k", "CLIENT_ERROR unauthenticated"),
            ("set k 0 0 13|default wrong", "CLIENT_ERROR authentication failure"),
            ("set k 0 0 14|default secret", "STORED"),
            ("get k", "END"),
        ],
    );
    let mut peer = Peer::connect(address);
    peer.send(&frame(0, 1, b"", "k", b""));
    assert_eq!(answer(&mut peer), (0, 0x20, 1, b"Auth failure.".to_vec()));
    peer.send(&frame(0x20, 2, b"", "", b""));
    assert_eq!(answer(&mut peer).3, b"PLAIN");
    peer.send(&frame(0x21, 3, b"", "PLAIN", b"\0default\0wrong"));
    assert_eq!(answer(&mut peer).1, 0x20);
    peer.send(&frame(0x21, 4, b"", "PLAIN", b"\0default\0secret"));
    assert_eq!(answer(&mut peer).3, b"Authenticated");
    peer.send(&frame(0, 5, b"", "k", b""));
    assert_eq!(answer(&mut peer), (0, 1, 5, b"Not found".to_vec()));
}

fn redis_clients_cannot_call_memcached_commands(shape: Shape) {
    let (node, _) = start(shape, &[]);
    let mut redis = node.connect();
    say(&mut redis, "SET k v");
    let refusal = "-ERR only clients of memcached's protocols can call this command";
    for words in ["MCSTATS x", "MCFLUSH x", "MCSTATS items"] {
        assert_eq!(say(&mut redis, words), refusal, "{words}");
        say(&mut redis, "MULTI");
        say(&mut redis, words);
        assert_eq!(say(&mut redis, "EXEC"), format!("[{refusal}]"), "{words}");
    }
    assert_eq!(say(&mut redis, "GET k"), "\"v\"");
}
