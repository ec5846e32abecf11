//! End-to-end tests of the memcached port, in the text, meta and binary protocols.

use std::net::SocketAddr;
use std::time::Instant;

use velodrome_launcher::raw::RawClient;
use velodrome_launcher::{Node, TIMEOUT, Topology, free_port, on_every_topology, send_command};

on_every_topology! {
    multi_get_spans_all_shards,
    pipelines_are_answered_in_order,
    binary_and_text_share_a_connection,
    large_values_round_trip_and_oversized_ones_are_rejected,
    stats_are_summed_over_shards,
    flush_all_is_immediate_or_delayed,
    password_is_required,
    a_login_is_never_stored,
    every_user_may_send_a_no_op,
    redis_clients_cannot_call_memcached_commands,
    websites_cannot_write,
}

const MEBIBYTE: usize = 1 << 20;

/// Starts a node with a memcached port.
fn start(topology: Topology, args: &[&str]) -> (Node, SocketAddr) {
    let port = free_port();
    let flag = format!("--memcached-port={port}");
    let node = Node::start(topology, &[&[&*flag], args].concat());
    (node, SocketAddr::from(([127, 0, 0, 1], port)))
}

/// Sends requests and compares the replies, both with `|` for CRLF.
#[track_caller]
fn check(conn: &mut RawClient, exchanges: &[(&str, &str)]) {
    for (request, expected) in exchanges {
        conn.send(format!("{request}|").replace('|', "\r\n").as_bytes());
        conn.expect(format!("{expected}|").replace('|', "\r\n").as_bytes());
    }
}

/// Any website can make a browser post a form to this port, and its body would parse as commands.
fn websites_cannot_write(topology: Topology) {
    let (node, address) = start(topology, &[]);
    for head in ["POST / HTTP/1.1|Content-Length: 22", "PUT /x HTTP/1.1|Host: localhost"] {
        let mut conn = RawClient::connect(address);
        conn.send(format!("{head}||set k 0 0 1|x|").replace('|', "\r\n").as_bytes());
        conn.wait_for_close();
    }
    assert_eq!(send_command(&mut node.connect(), "EXISTS k"), ":0");
}

fn multi_get_spans_all_shards(topology: Topology) {
    let (node, address) = start(topology, &[]);
    let (mut conn, mut redis) = (RawClient::connect(address), node.connect());
    let (mut line, mut expected) = ("get".to_owned(), String::new());
    for number in 0..3000 {
        line += &format!(" key:{number}");
        if number % 3 == 0 {
            continue;
        }
        expected += &format!("VALUE key:{number} {} 4\r\n{number:04}\r\n", number % 2 * 7);
        if number % 2 == 0 {
            assert_eq!(send_command(&mut redis, &format!("SET key:{number} {number:04}")), "+OK");
        } else {
            let request = format!("set key:{number} 7 0 4 noreply\r\n{number:04}\r\n");
            conn.send(request.as_bytes());
        }
    }
    conn.send(format!("{line}\r\n").as_bytes());
    conn.expect(format!("{expected}END\r\n").as_bytes());
    assert_eq!(send_command(&mut redis, "GET key:1"), "\"0001\"");
    assert_eq!(send_command(&mut redis, "DBSIZE"), ":2000");
}

fn pipelines_are_answered_in_order(topology: Topology) {
    let (_node, address) = start(topology, &[]);
    let mut conn = RawClient::connect(address);
    let (mut requests, mut expected) = (String::new(), String::new());
    for number in 0..5000 {
        let key = number % 97;
        requests += &format!("set k{key} 0 0 5\r\n{number:05}\r\nincr k{key} 1\r\nmg k{key} v\r\n");
        requests += "nonsense\r\nget none\r\n";
        let next = number + 1;
        let stored = format!("{next:<5}");
        expected += &format!("STORED\r\n{next}\r\nVA 5\r\n{stored}\r\nERROR\r\nEND\r\n");
    }
    conn.send_in_background(requests.into_bytes());
    conn.expect_then_close(expected.as_bytes());
}

/// Encodes a binary protocol request; `extras` precede the key.
fn frame(opcode: u8, opaque: u8, extras: &[u8], key: &str, value: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0x80, opcode, 0, key.len() as u8, extras.len() as u8, 0, 0, 0];
    bytes.extend_from_slice(&((extras.len() + key.len() + value.len()) as u32).to_be_bytes());
    bytes.extend_from_slice(&[0, 0, 0, opaque, 0, 0, 0, 0, 0, 0, 0, 0]);
    [&bytes, extras, key.as_bytes(), value].concat()
}

/// Reads a binary response: its opcode, status, opaque and body.
fn read_response(conn: &mut RawClient) -> (u8, u8, u8, Vec<u8>) {
    let header = conn.read(24);
    assert_eq!((header.len(), header[0]), (24, 0x81));
    let len = u32::from_be_bytes(header[8..12].try_into().unwrap());
    (header[1], header[7], header[15], conn.read(len as usize))
}

fn binary_and_text_share_a_connection(topology: Topology) {
    let (_node, address) = start(topology, &[]);
    let mut conn = RawClient::connect(address);
    let flags = [0, 0, 0, 9, 0, 0, 0, 0];
    conn.send(&frame(1, 1, &flags, "k", b"value"));
    assert_eq!(read_response(&mut conn), (1, 0, 1, Vec::new()));
    check(&mut conn, &[("get k", "VALUE k 9 5|value|END")]);
    // Quiet commands: one that stores, two that find nothing, and one that finds something.
    let quiet = [
        frame(0x11, 2, &flags, "other", b"more"),
        frame(0x09, 3, b"", "none", b""),
        frame(0x0d, 4, b"", "none", b""),
        frame(0x0d, 5, b"", "other", b""),
        frame(0x13, 6, &flags, "none", b"x"),
        frame(0x0a, 7, b"", "", b""),
    ];
    conn.send(&quiet.concat());
    assert_eq!(read_response(&mut conn), (0x0d, 0, 5, b"\0\0\0\x09othermore".to_vec()));
    assert_eq!(read_response(&mut conn), (0x13, 1, 6, b"Not found".to_vec()));
    assert_eq!(read_response(&mut conn), (0x0a, 0, 7, Vec::new()));
    conn.send(&frame(0x55, 8, b"", "k", b"x"));
    assert_eq!(read_response(&mut conn), (0x55, 0x81, 8, b"Unknown command".to_vec()));
    conn.send(&frame(0x07, 9, b"", "", b""));
    assert_eq!(read_response(&mut conn), (0x07, 0, 9, Vec::new()));
    conn.expect_then_close(b"");
}

fn large_values_round_trip_and_oversized_ones_are_rejected(topology: Topology) {
    let (_node, address) = start(topology, &["--value-len-max=4mb"]);
    let mut conn = RawClient::connect(address);
    for len in [100_000, MEBIBYTE, 4 * MEBIBYTE] {
        let value: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
        conn.send(&[format!("set k 0 0 {len}\r\n").as_bytes(), &value, b"\r\n"].concat());
        conn.expect(b"STORED\r\n");
        conn.send(b"get none k k\r\nmg k v\r\n");
        for (before, after) in [("VALUE k 0", "\r\n"), ("VALUE k 0", "\r\nEND\r\n"), ("VA", "\r\n")]
        {
            conn.expect(format!("{before} {len}\r\n").as_bytes());
            assert!(conn.read(len) == value, "{len} bytes");
            conn.expect(after.as_bytes());
        }
        conn.send(&frame(1, 1, &[0; 8], "k", &value));
        assert_eq!(read_response(&mut conn).1, 0);
        conn.send(&frame(0, 1, b"", "k", b""));
        assert!(read_response(&mut conn).3[4..] == value, "{len} bytes in a frame");
    }
    let len = 4 * MEBIBYTE + 1;
    conn.send(format!("set k 0 0 {len}\r\n{}\r\nmn\r\n", "x".repeat(len)).as_bytes());
    conn.expect(b"SERVER_ERROR object too large for cache\r\nMN\r\n");
    check(&mut conn, &[("mg k", "EN"), ("set k 0 0 1|x", "STORED")]);
    conn.send(&frame(1, 1, &[0; 8], "k", &vec![0; len]));
    assert_eq!(read_response(&mut conn).3, b"Too large.");
    check(&mut conn, &[("mg k", "EN")]);
}

/// The output of `stats`, by name.
fn stats(conn: &mut RawClient, group: &str) -> std::collections::HashMap<String, String> {
    conn.send(format!("stats{group}\r\n").as_bytes());
    let lines = std::iter::from_fn(|| Some(conn.read_line()).filter(|line| line != "END"));
    let fields = lines.map(|line| line.splitn(3, ' ').map(str::to_owned).collect::<Vec<_>>());
    fields.map(|fields| (fields[1].clone(), fields.get(2).cloned().unwrap_or_default())).collect()
}

fn stats_are_summed_over_shards(topology: Topology) {
    let (_node, address) = start(topology, &[]);
    let mut conn = RawClient::connect(address);
    for number in 0..100 {
        check(
            &mut conn,
            &[
                (&format!("set k{number} 0 0 1|1"), "STORED"),
                (&format!("get k{number}"), &format!("VALUE k{number} 0 1|1|END")),
                (&format!("get none{number}"), "END"),
                (&format!("incr k{number} 1"), "2"),
            ],
        );
    }
    check(
        &mut conn,
        &[("delete k0", "DELETED"), ("delete k0", "NOT_FOUND"), ("touch k1 9", "TOUCHED")],
    );
    let counters = stats(&mut conn, "");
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
        ("threads", &topology.shards.to_string()),
    ];
    for (name, value) in expected {
        assert_eq!(counters.get(name).map(String::as_str), Some(value), "{name}");
    }
    assert_eq!(stats(&mut conn, " items")["items:1:number"], "99");
    assert_eq!(stats(&mut conn, " settings")["tcpport"], address.port().to_string());
    check(&mut conn, &[("stats reset", "RESET")]);
    assert_eq!(stats(&mut conn, "")["cmd_get"], "0");
}

fn flush_all_is_immediate_or_delayed(topology: Topology) {
    let (_node, address) = start(topology, &[]);
    let mut conn = RawClient::connect(address);
    let fill = |conn: &mut RawClient| {
        (0..50).for_each(|at| check(conn, &[(&format!("set k{at} 0 0 1|x"), "STORED")]));
    };
    fill(&mut conn);
    check(&mut conn, &[("flush_all", "OK"), ("get k1 k2 k3", "END")]);
    fill(&mut conn);
    check(&mut conn, &[("flush_all 1", "OK"), ("get k1", "VALUE k1 0 1|x|END")]);
    let started = Instant::now();
    while stats(&mut conn, "")["curr_items"] != "0" {
        assert!(started.elapsed() < TIMEOUT, "items survived the delayed flush");
    }
    check(&mut conn, &[("set k 0 0 1|x", "STORED"), ("get k", "VALUE k 0 1|x|END")]);
    // A Unix timestamp in the past.
    check(&mut conn, &[("flush_all 1700000000", "OK"), ("get k", "END")]);
}

fn password_is_required(topology: Topology) {
    let (_node, address) = start(topology, &["--requirepass=secret"]);
    let mut conn = RawClient::connect(address);
    check(
        &mut conn,
        &[
            ("get k", "CLIENT_ERROR unauthenticated"),
            ("set k 0 0 13|default wrong", "CLIENT_ERROR authentication failure"),
            ("set k 0 0 14|default secret", "STORED"),
            ("get k", "END"),
        ],
    );
    let mut conn = RawClient::connect(address);
    conn.send(&frame(0, 1, b"", "k", b""));
    assert_eq!(read_response(&mut conn), (0, 0x20, 1, b"Auth failure.".to_vec()));
    conn.send(&frame(0x20, 2, b"", "", b""));
    assert_eq!(read_response(&mut conn).3, b"PLAIN");
    conn.send(&frame(0x21, 3, b"", "PLAIN", b"\0default\0wrong"));
    assert_eq!(read_response(&mut conn).1, 0x20);
    conn.send(&frame(0x21, 4, b"", "PLAIN", b"\0default\0secret"));
    assert_eq!(read_response(&mut conn).3, b"Authenticated");
    conn.send(&frame(0, 5, b"", "k", b""));
    assert_eq!(read_response(&mut conn), (0, 1, 5, b"Not found".to_vec()));
}

/// Where no login is needed, a `set` is one only if it comes first and has a user's credentials.
fn a_login_is_never_stored(topology: Topology) {
    const FAILURE: &str = "CLIENT_ERROR authentication failure";
    const DENIED: &str = "CLIENT_ERROR permission denied";
    for flags in [&["--memcached-user=legacy"][..], &[]] {
        let (node, address) = start(topology, flags);
        let mut redis = node.connect();
        for user in ["legacy on ~* +@all", "shop on >pw ~shop:* +@all", "former off >pw"] {
            assert_eq!(send_command(&mut redis, &format!("ACL SETUSER {user}")), "+OK");
        }
        for exchanges in [
            &[("set auth 0 0 7|shop pw|get other", &*format!("STORED|{DENIED}"))][..],
            &[("mn", "MN"), ("set any 0 0 7|shop pw", "STORED"), ("get other", DENIED)],
            &[("set auth 0 0 7|shop no", FAILURE), ("set any 0 0 7|shop pw", "STORED")],
            &[("set any 0 0 9|former pw", FAILURE), ("get other", "END")],
        ] {
            check(&mut RawClient::connect(address), exchanges);
            assert_eq!(send_command(&mut redis, "DBSIZE"), ":0", "{exchanges:?}");
        }
        for (before, key, value) in [
            (None, "a", "hello world"),
            (None, "b", "shop open"),
            (None, "c", "default value"),
            (None, "d", "legacy "),
            (None, "auth", "token"),
            (Some(("get other", "END")), "auth", "shop open"),
            (Some(("set auth 0 0 7|shop pw", "STORED")), "shop:1", "shop pw"),
        ] {
            let mut conn = RawClient::connect(address);
            check(&mut conn, before.as_slice());
            check(&mut conn, &[(&format!("set {key} 0 0 {}|{value}", value.len()), "STORED")]);
            assert_eq!(send_command(&mut redis, &format!("GET {key}")), format!("{value:?}"));
        }
    }
}

/// A client ends a batch of quiet commands with a no-op, so neither rules nor a rate limit may reject that.
fn every_user_may_send_a_no_op(topology: Topology) {
    let (node, address) = start(topology, &[]);
    let user = "ACL SETUSER shop on >secret +@read rate=1";
    assert_eq!(send_command(&mut node.connect(), user), "+OK");
    let mut conn = RawClient::connect(address);
    conn.send(&frame(0x21, 1, b"", "PLAIN", b"\0shop\0secret"));
    assert_eq!(read_response(&mut conn).3, b"Authenticated");
    for opaque in 2..5 {
        conn.send(&frame(0x0a, opaque, b"", "", b""));
        assert_eq!(read_response(&mut conn), (0x0a, 0, opaque, Vec::new()));
    }
}

fn redis_clients_cannot_call_memcached_commands(topology: Topology) {
    let (node, _) = start(topology, &[]);
    let mut redis = node.connect();
    send_command(&mut redis, "SET k v");
    let rejection = "-ERR only clients of memcached's protocols can call this command";
    for command in ["MCSTATS x", "MCFLUSH x", "MCSTATS items"] {
        assert_eq!(send_command(&mut redis, command), rejection, "{command}");
        send_command(&mut redis, "MULTI");
        send_command(&mut redis, command);
        assert_eq!(send_command(&mut redis, "EXEC"), format!("[{rejection}]"), "{command}");
    }
    assert_eq!(send_command(&mut redis, "GET k"), "\"v\"");
}
