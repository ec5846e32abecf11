//! Tests raw bytes: invalid requests, large values, and half-closed connections.
//!
//! A client gets the replies to all its valid requests, then the error, and then the connection
//! closes.

use velodrome_launcher::raw::{RawClient, bulk, request};
use velodrome_launcher::{
    Node, Topology, eventually, info_number, on_every_topology, send_command,
};

on_every_topology! {
    inline_requests,
    fragmented_requests,
    values_that_are_sent_from_their_records,
    unread_replies_outlast_changes_of_their_values,
    values_of_a_mebibyte,
    values_of_64_mebibytes,
    large_values_in_a_pipeline,
    long_and_short_requests_alternate,
    values_over_the_limit,
    half_closed_client_gets_its_replies,
    disconnected_blocked_client_consumes_no_element,
    quit_closes_after_the_replies,
    protocol_errors_are_sent_before_closing,
    oversized_requests_without_a_password,
    http_requests_are_rejected,
}

const MEBIBYTE: usize = 1 << 20;

/// Bytes that do not compress and differ at every position.
fn value(len: usize) -> Vec<u8> {
    let mut word = len as u64 | 1;
    let mut bytes = Vec::with_capacity(len + 8);
    while bytes.len() < len {
        word = word.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        bytes.extend_from_slice(&word.to_be_bytes());
    }
    bytes.truncate(len);
    bytes
}

/// Expects a long value next; does not print all of it on failure.
fn expect_large(conn: &mut RawClient, value: &[u8]) {
    let expected = bulk(value);
    let found = conn.read(expected.len());
    let differs = found.iter().zip(&expected).position(|(found, expected)| found != expected);
    assert_eq!((found.len(), differs), (expected.len(), None));
}

fn inline_requests(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut conn = RawClient::connect(node.address());
    for (sent, expected) in [
        ("PING\r\n", "+PONG\r\n"),
        ("ping\n", "+PONG\r\n"),
        ("\r\n\r\nSET k v\r\n", "+OK\r\n"),
        ("  GET   k  \r\n", "$1\r\nv\r\n"),
        ("SET \"a b\" 'it''s'\r\n", "-ERR Protocol error: unbalanced quotes in request\r\n"),
    ] {
        conn.send(sent.as_bytes());
        conn.expect(expected.as_bytes());
    }
    conn.expect_then_close(b"");
    let mut conn = RawClient::connect(node.address());
    conn.send(b"SET \"a\\r\\x41\" 'it\\'s'\r\nGET \"a\\r\\x41\"\r\nMGET k nothing\r\nDBSIZE\r\n");
    conn.expect(b"+OK\r\n$4\r\nit's\r\n*2\r\n$1\r\nv\r\n$-1\r\n:2\r\n");
}

/// The replies must be the same however the request's bytes are split.
fn fragmented_requests(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut bytes = request(&[b"SET", b"k", b"\r\nvalue\r\n"]);
    bytes.extend(request(&[b"GET", b"k"]));
    bytes.extend(b"PING\r\n");
    bytes.extend(request(&[b"MGET", b"k", b"none", b"k2"]));
    let replies =
        b"+OK\r\n$9\r\n\r\nvalue\r\n\r\n+PONG\r\n*3\r\n$9\r\n\r\nvalue\r\n\r\n$-1\r\n$-1\r\n";
    let mut conn = RawClient::connect(node.address());
    for cut in 1..bytes.len() {
        conn.send(&bytes[..cut]);
        // The reply in between proves that the first fragment arrived separately.
        if let Some(first) = [b"+OK\r\n"].into_iter().find(|_| cut >= 35) {
            conn.expect(first);
            conn.send(&bytes[cut..]);
            conn.expect(&replies[first.len()..]);
        } else {
            conn.send(&bytes[cut..]);
            conn.expect(replies);
        }
    }
    for byte in &bytes {
        conn.send(std::slice::from_ref(byte));
    }
    conn.expect(replies);
}

fn check_round_trip(node: &Node, len: usize) {
    let value = value(len);
    let mut conn = RawClient::connect(node.address());
    conn.send(&request(&[b"SET", b"large", &value]));
    conn.expect(b"+OK\r\n");
    // The value is sent while other keys are read and while it is replaced.
    let mut pipeline = request(&[b"GET", b"large"]);
    pipeline.extend(request(&[b"SET", b"large", b"small"]));
    pipeline.extend(request(&[b"GET", b"large"]));
    conn.send(&pipeline);
    expect_large(&mut conn, &value);
    conn.expect(b"+OK\r\n$5\r\nsmall\r\n");
}

fn values_that_are_sent_from_their_records(topology: Topology) {
    let node = Node::start(topology, &[]);
    let (mut conn, old, new) = (RawClient::connect(node.address()), value(40_000), value(50_001));
    let (set, get) = (|value: &[u8]| request(&[b"SET", b"k", value]), request(&[b"GET", b"k"]));
    conn.send(&set(&old));
    conn.expect(b"+OK\r\n");
    // More than the socket takes, so that a part is copied before the value changes.
    let reads = get.repeat(200);
    conn.send(
        &[&reads[..], &set(&new), b"CLIENT REPLY SKIP\r\n", &get, &get, b"PING\r\n"].concat(),
    );
    (0..200).for_each(|_| expect_large(&mut conn, &old));
    conn.expect(b"+OK\r\n");
    expect_large(&mut conn, &new);
    conn.expect(b"+PONG\r\n");
    assert_eq!(info_number(&mut node.connect(), "keyspace_hits"), 202);
}

/// The readers' sockets reference the pages of a value that is read repeatedly.
fn unread_replies_outlast_changes_of_their_values(topology: Topology) {
    let node = Node::start(topology, &[]);
    let (mut writer, mut info) = (RawClient::connect(node.address()), node.connect());
    let (old, new, get) = (value(140_000), value(140_001), request(&[b"GET", b"k"]));
    let changes: [(&[&[u8]], &[u8]); 3] = [
        (&[b"SETRANGE", b"k", b"0", &new], b":140001\r\n"),
        (&[b"SET", b"k", &new], b"+OK\r\n"),
        (&[b"DEL", b"k"], b":1\r\n"),
    ];
    for (change, reply) in changes {
        writer.send(&request(&[b"SET", b"k", &old]));
        writer.expect(b"+OK\r\n");
        let hits = info_number(&mut info, "keyspace_hits");
        let mut readers = [(); 8].map(|()| RawClient::connect(node.address()));
        readers.iter_mut().for_each(|reader| reader.send(&get));
        eventually("all have run", || info_number(&mut info, "keyspace_hits") >= hits + 8);
        writer.send(&request(change));
        writer.expect(reply);
        // These would reuse the mapping.
        for _ in 0..20 {
            writer.send(&request(&[b"SET", b"k", &new]));
            writer.expect(b"+OK\r\n");
        }
        readers.iter_mut().for_each(|reader| expect_large(reader, &old));
    }
}

fn values_of_a_mebibyte(topology: Topology) {
    let node = Node::start(topology, &[]);
    for len in [MEBIBYTE - 1, MEBIBYTE, MEBIBYTE + 1, 100 << 10, 64 << 10, 4 << 10] {
        check_round_trip(&node, len);
    }
    let (one, two) = (value(MEBIBYTE), value(MEBIBYTE / 2));
    let mut conn = RawClient::connect(node.address());
    conn.send(&request(&[b"MSET", b"one", &one, b"two", &two, b"three", b"3"]));
    conn.expect(b"+OK\r\n");
    conn.send(&request(&[b"MGET", b"two", b"three", b"none", b"one", b"two"]));
    conn.expect(b"*5\r\n");
    expect_large(&mut conn, &two);
    conn.expect(b"$1\r\n3\r\n$-1\r\n");
    expect_large(&mut conn, &one);
    expect_large(&mut conn, &two);
    conn.send(&request(&[b"APPEND", b"one", &two]));
    conn.expect(format!(":{}\r\n", one.len() + two.len()).as_bytes());
    conn.send(&request(&[b"GETDEL", b"one"]));
    expect_large(&mut conn, &[one, two].concat());
}

fn values_of_64_mebibytes(topology: Topology) {
    let node = Node::start(topology, &[]);
    check_round_trip(&node, 64 * MEBIBYTE);
}

/// Large values pipelined with other requests, split at various offsets.
fn large_values_in_a_pipeline(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut conn = RawClient::connect(node.address());
    let (one, two) = (value(300_001), value(900_000));
    let mut sent = request(&[b"SET", b"first", b"1"]);
    sent.extend(request(&[b"SET", b"one", &one, b"PX", b"10000000"]));
    sent.extend(request(&[b"SET", b"one", &two, b"NX"]));
    sent.extend(request(&[b"SET", b"two", &two, b"KEEPTTL"]));
    sent.extend(request(&[b"APPEND", b"two", b"tail"]));
    sent.extend(request(&[b"SETRANGE", b"one", b"300010", b"end"]));
    sent.extend(request(&[b"MSET", b"three", &one, b"four", &two, b"five", b"5"]));
    sent.extend(b"\r\nPING\r\n");
    sent.extend(request(&[b"SET", b"three", b"3"]));
    sent.extend(request(&[b"GETSET", b"four", &one]));
    sent.extend(request(&[b"NONSENSE", b"six", &one]));
    sent.extend(request(&[b"ECHO", &one]));
    let replies = |conn: &mut RawClient| {
        conn.expect(b"+OK\r\n+OK\r\n$-1\r\n+OK\r\n:900004\r\n:300013\r\n+OK\r\n+PONG\r\n+OK\r\n");
        expect_large(conn, &two);
        assert!(conn.read_line().starts_with("-ERR unknown command 'NONSENSE'"));
        expect_large(conn, &one);
    };
    for step in [sent.len(), 1 << 20, 300_100, 77_777] {
        conn.send(&request(&[b"FLUSHALL"]));
        conn.expect(b"+OK\r\n");
        for part in sent.chunks(step) {
            conn.send(part);
        }
        replies(&mut conn);
        conn.send(&request(&[b"GET", b"one"]));
        expect_large(&mut conn, &[&one[..], &[0; 9], b"end"].concat());
        conn.send(&request(&[b"MGET", b"four", b"two", b"three"]));
        conn.expect(b"*3\r\n");
        expect_large(&mut conn, &one);
        expect_large(&mut conn, &[&two[..], b"tail"].concat());
        conn.expect(b"$1\r\n3\r\n");
    }
}

/// A connection changes between direct reads and receive blocks, and also ends during the former.
fn long_and_short_requests_alternate(topology: Topology) {
    // Values of up to 60 KiB are then stored inline.
    let node = Node::start(topology, &["--max-memory=1gb"]);
    let lens = [50_000, 61_440, 61_441, 90_000, 131_072, 131_073, 700_000, 65_536];
    let (mut sent, mut expected) = (Vec::new(), Vec::new());
    for (len, pings) in lens.into_iter().cycle().zip([0, 1, 0, 3, 40_000].repeat(4)) {
        let (key, value) = (len.to_string(), value(len));
        sent.extend(request(&[b"SET", key.as_bytes(), &value, b"EX", b"1000"]));
        sent.extend(b"PING\r\n".repeat(pings));
        sent.extend(request(&[b"GETDEL", key.as_bytes()]));
        expected.extend([&b"+OK\r\n"[..], &b"+PONG\r\n".repeat(pings), &bulk(&value)].concat());
    }
    sent.extend(&request(&[b"SET", b"cut", &value(700_000)])[..600_000]);
    let (mut conn, sent_len) = (RawClient::connect(node.address()), sent.len());
    conn.send_in_background(sent);
    let found = conn.read(expected.len());
    assert!(found == expected, "{} of {} bytes", found.len(), expected.len());
    conn.expect_then_close(b"");
    assert_eq!(send_command(&mut node.connect(), "EXISTS cut"), ":0");
    eventually("all input is counted", || {
        info_number(&mut node.connect(), "total_net_input_bytes") >= sent_len as u64
    });
}

fn values_over_the_limit(topology: Topology) {
    let node = Node::start(topology, &["--max-memory=16mb"]);
    // The node rejects an oversized value without waiting for its bytes.
    let mut conn = RawClient::connect(node.address());
    conn.send(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$67108865\r\n");
    conn.expect_then_close(b"-ERR Protocol error: invalid bulk length\r\n");
    // A value that does not fit in the node's memory is rejected, and the connection stays open.
    let mut conn = RawClient::connect(node.address());
    conn.send(&request(&[b"SET", b"k", &value(20 * MEBIBYTE)]));
    let rejection = conn.read_line();
    let is_rejected = rejection.starts_with("-OOM ") || rejection.starts_with("-ERR ");
    assert!(is_rejected, "{rejection}");
    println!("rejected: {rejection}");
    conn.send(b"EXISTS k\r\nSET k small\r\n");
    conn.expect(b":0\r\n+OK\r\n");
    conn.send(b"SETRANGE k 67108864 x\r\n");
    conn.expect(b"-ERR string exceeds maximum allowed size (proto-max-bulk-len)\r\n");
    conn.send(b"GET k\r\n");
    conn.expect(b"$5\r\nsmall\r\n");
    let node = Node::start(topology, &["--value-len-max=1mb"]);
    let mut conn = RawClient::connect(node.address());
    conn.send(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1048577\r\n");
    conn.expect_then_close(b"-ERR Protocol error: invalid bulk length\r\n");
    // Three arguments that are allowed individually make a request that is too long.
    let mut conn = RawClient::connect(node.address());
    conn.send(b"*4\r\n$4\r\nMGET\r\n");
    for _ in 0..3 {
        let _ = conn.try_send(&bulk(&vec![b'k'; MEBIBYTE]));
    }
    conn.expect_then_close(b"-ERR Protocol error: too big request\r\n");
}

fn half_closed_client_gets_its_replies(topology: Topology) {
    let node = Node::start(topology, &[]);
    let large = value(8 * MEBIBYTE);
    let (mut sent, mut expected) = (Vec::new(), Vec::new());
    for number in 0..1000_u32 {
        let key = format!("k{number}");
        sent.extend(request(&[b"SET", key.as_bytes(), b"v"]));
        sent.extend(request(&[b"MGET", key.as_bytes(), b"none", b"k0"]));
        expected.extend(b"+OK\r\n*3\r\n$1\r\nv\r\n$-1\r\n$1\r\nv\r\n");
    }
    sent.extend(request(&[b"SET", b"large", &large]));
    sent.extend(request(&[b"GET", b"large"]));
    sent.extend(request(&[b"EXISTS", b"large", b"k0", b"k1"]));
    expected.extend(b"+OK\r\n");
    expected.extend(bulk(&large));
    expected.extend(b":3\r\n");
    let mut conn = RawClient::connect(node.address());
    conn.send_in_background(sent);
    let found = conn.read(expected.len());
    assert!(found == expected, "{} of {} bytes", found.len(), expected.len());
    conn.expect_then_close(b"");
    // A client that sends half a request and closes gets no reply to it.
    let mut conn = RawClient::connect(node.address());
    conn.send(b"PING\r\n*2\r\n$3\r\nGE");
    conn.shutdown_write();
    conn.expect_then_close(b"+PONG\r\n");
}

/// The client's EOF is queued behind requests that cannot run yet, and that the node does not read
/// under client memory pressure.
fn disconnected_blocked_client_consumes_no_element(topology: Topology) {
    for (client_memory, unread_len) in [("64mb", 8 * MEBIBYTE), ("64kb", 80 << 10)] {
        let node = Node::start(topology, &["--client-memory-max", client_memory]);
        let (mut worker, mut producer) = (RawClient::connect(node.address()), node.connect());
        worker.send(b"BLPOP jobs 0\r\n");
        eventually("the worker is blocked", || info_number(&mut producer, "blocked_clients") == 1);
        worker.send(&b"PING\r\n".repeat(unread_len / 6));
        drop(worker);
        eventually("the disconnect is detected", || {
            info_number(&mut producer, "blocked_clients") == 0
        });
        assert_eq!(send_command(&mut producer, "RPUSH jobs a"), ":1");
        assert_eq!(send_command(&mut producer, "LLEN jobs"), ":1");
    }
}

fn quit_closes_after_the_replies(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut conn = RawClient::connect(node.address());
    conn.send(b"SET a 1\r\nMGET a b c\r\nQUIT\r\nSET a 2\r\n");
    conn.expect_then_close(b"+OK\r\n*3\r\n$1\r\n1\r\n$-1\r\n$-1\r\n+OK\r\n");
    let mut conn = RawClient::connect(node.address());
    conn.send(b"GET a\r\n");
    conn.expect(b"$1\r\n1\r\n");
}

fn protocol_errors_are_sent_before_closing(topology: Topology) {
    let node = Node::start(topology, &[]);
    let long_line = [&b"GET "[..], &vec![b'x'; 64 << 10]].concat();
    let cases: [(&[u8], &str); 10] = [
        (b"*1\r\n+PING\r\n", "expected '$', got '+'"),
        (b"*x\r\n", "invalid multibulk length"),
        (b"*1048577\r\n", "invalid multibulk length"),
        (b"*1\r\n$x\r\n", "invalid bulk length"),
        (b"*1\r\n$-1\r\n", "invalid bulk length"),
        (b"*2\r\n$3\r\nGET\r\n:1\r\n", "expected '$', got ':'"),
        (b"GET \"x\r\n", "unbalanced quotes in request"),
        (b"GET 'x'y\r\n", "unbalanced quotes in request"),
        (&long_line, "too big inline request"),
        (b"*2\r\n$3\r\nGET\r\nk\r\n", "expected '$', got 'k'"),
    ];
    for (sent, text) in cases {
        let mut conn = RawClient::connect(node.address());
        // Earlier requests are answered first, even those that run on two shards.
        let before = request(&[b"MSET", b"a", b"1", b"b", b"2", b"c", b"3", b"d", b"4"]);
        conn.send(&[&before[..], b"MGET a b\r\n", sent].concat());
        let rejection = format!("-ERR Protocol error: {text}\r\n");
        let expected = format!("+OK\r\n*2\r\n$1\r\n1\r\n$1\r\n2\r\n{rejection}");
        conn.expect_then_close(expected.as_bytes());
    }
}

fn oversized_requests_without_a_password(topology: Topology) {
    let node = Node::start(topology, &["--requirepass=secret"]);
    let assert_rejected = |sent: &[u8], expected: &str| {
        let mut conn = RawClient::connect(node.address());
        conn.send(sent);
        conn.expect_then_close(format!("-ERR Protocol error: {expected}\r\n").as_bytes());
    };
    assert_rejected(b"*11\r\n", "unauthenticated multibulk length");
    assert_rejected(b"*2\r\n$4\r\nAUTH\r\n$16385\r\n", "unauthenticated bulk length");
    let mut conn = RawClient::connect(node.address());
    // After AUTH the client may continue in the same pipeline.
    let mut pipeline = request(&[b"GET", b"k"]);
    pipeline.extend(request(&[b"AUTH", b"secret"]));
    pipeline.extend(request(&[b"SET", b"k", &value(MEBIBYTE)]));
    pipeline.extend(request(&[b"STRLEN", b"k"]));
    conn.send(&pipeline);
    conn.expect(b"-NOAUTH Authentication required.\r\n+OK\r\n+OK\r\n:1048576\r\n");
}

fn http_requests_are_rejected(topology: Topology) {
    let node = Node::start(topology, &[]);
    for line in ["POST / HTTP/1.1\r\n", "Host: 127.0.0.1\r\n"] {
        let mut conn = RawClient::connect(node.address());
        conn.send(line.as_bytes());
        let _ = conn.try_send(b"SET forged v\r\n");
        conn.wait_for_close();
    }
    let mut conn = RawClient::connect(node.address());
    conn.send(b"EXISTS forged\r\n");
    conn.expect(b":0\r\n");
}
