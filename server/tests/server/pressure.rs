//! Tests memory under pressure: clients that do not read, endless writes, shrinking limits.
//!
//! The limits must hold all the time, by `/proc` and by INFO, and well-behaved clients must still
//! be served.

use std::io::Write;
use std::net::TcpStream;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use socket2::{Domain, SockAddr, Socket, Type};
use velodrome_launcher::raw::{RawClient, bulk, request};
use velodrome_launcher::{
    Node, Topology, eventually, info, info_number, on_every_topology, send_command,
};

on_every_topology! {
    slow_readers_are_bounded,
    slow_reader_eventually_gets_all_replies,
    client_that_reads_only_after_sending_gets_all_replies,
    items_are_limited,
    memory_is_limited,
    the_limit_shrinks_while_running,
    memory_of_abandoned_requests_is_released,
    many_long_requests_share_the_buffers,
    no_command_of_a_transaction_fails_for_memory,
}

const MEBIBYTE: usize = 1 << 20;
const SLOW_READERS: usize = 2000;
const SMALL: usize = 2000;
const CLIENT_MEMORY_MAX: usize = 64 * MEBIBYTE;
/// Memory of two thousand connections without their buffers, and what arrives between two checks.
const CLIENT_SLACK: usize = 64 * MEBIBYTE;

/// A connection with the smallest possible kernel buffers.
fn connect_with_small_buffers(node: &Node) -> TcpStream {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    socket.set_recv_buffer_size(4096).expect("a socket option");
    // Small packets keep the kernel's buffers on the node's side small as well.
    socket.set_tcp_mss(536).expect("a socket option");
    socket.connect(&SockAddr::from(node.address())).expect("the node listens");
    socket.into()
}

fn slow_readers_are_bounded(topology: Topology) {
    let node = Node::start(topology, &["--client-memory-max=64mb", "--max-memory=64mb"]);
    let value = vec![b'v'; 100 << 10];
    let mut fast = RawClient::connect(node.address());
    fast.send(&request(&[b"SET", b"value", &value]));
    fast.expect(b"+OK\r\n");
    // A large value may be sent from where it is stored; small values are copied for each client.
    fast.send(&request(&[b"SET", b"small", &value[..SMALL]]));
    fast.expect(b"+OK\r\n");
    let before = node.memory_bytes("VmRSS");
    let gets = [
        request(&[b"GET", b"value"]).repeat(20),
        request(&[b"GET", b"small"]).repeat(2 * MEBIBYTE / SMALL),
    ];
    let mut slow = Vec::new();
    for number in 0..SLOW_READERS {
        let mut stream = connect_with_small_buffers(&node);
        // The node resets the connection of a client that requests too much.
        let _ = stream.write_all(&gets[number % 2]);
        slow.push(stream);
        if number % 50 == 0 {
            fast.send(b"PING\r\n");
            fast.expect(b"+PONG\r\n");
            fast.send(&request(&[b"GET", b"value"]));
            fast.expect(&bulk(&value));
        }
    }
    let mut observer = node.connect();
    eventually("the buffers are within their limit", || {
        info_number(&mut observer, "client_buffers_bytes") <= CLIENT_MEMORY_MAX as u64
    });
    let peak_bytes = node.memory_bytes("VmHWM");
    println!("{} MiB before, at most {} MiB", before / MEBIBYTE, peak_bytes / MEBIBYTE);
    assert!(
        peak_bytes <= before + CLIENT_MEMORY_MAX + CLIENT_SLACK,
        "{before} grew to {peak_bytes} bytes"
    );
    let fields = info(&mut observer, "everything");
    assert_eq!(fields["evicted_keys"], "0", "client buffers must not cause evictions");
    fast.send(&request(&[b"GET", b"value"]));
    fast.expect(&bulk(&value));
    // CLIENT KILL closes one of them; the others disconnect themselves.
    let survivor = slow.iter().rev().find(|stream| {
        let address = stream.local_addr().expect("a bound socket");
        send_command(&mut observer, &format!("CLIENT KILL {address}")) == "+OK"
    });
    println!("one was left to be killed: {}", survivor.is_some());
    drop(slow);
    eventually("all slow readers have gone", || {
        info_number(&mut observer, "connected_clients") == 2
    });
}

/// A client that requests more than can be sent at once, and reads it later, gets every reply.
fn slow_reader_eventually_gets_all_replies(topology: Topology) {
    const REQUESTS: usize = 200;
    const PINGS: usize = 4000;
    let node = Node::start(topology, &["--client-memory-max=32mb"]);
    let value = vec![b'v'; 100 << 10];
    let mut other = RawClient::connect(node.address());
    other.send(&request(&[b"SET", b"value", &value]));
    other.expect(b"+OK\r\n");
    let mut stream = connect_with_small_buffers(&node);
    let mut pipeline = Vec::new();
    for number in 0..REQUESTS {
        pipeline.extend(request(&[b"GET", b"value"]));
        pipeline.extend(request(&[b"MGET", b"none", b"value"]));
        pipeline.extend(request(&[b"SET", format!("k{number}").as_bytes(), b"1"]));
    }
    // More commands than a connection may run in one turn, so the SET after them must wait.
    pipeline.extend(b"PING\r\n".repeat(PINGS));
    pipeline.extend(b"SET last 1\r\n");
    stream.write_all(&pipeline).expect("the node accepts requests");
    // The node stops running commands whose replies cannot be sent.
    for _ in 0..100 {
        other.send(b"EXISTS last\r\n");
        other.expect(b":0\r\n");
    }
    let mut slow = RawClient::from_stream(stream);
    let bulk = bulk(&value);
    let expected = [&bulk[..], b"*2\r\n$-1\r\n", &bulk, b"+OK\r\n"].concat();
    for number in 0..REQUESTS {
        assert!(slow.read(expected.len()) == expected, "the replies differ from {number} on");
    }
    slow.expect(&b"+PONG\r\n".repeat(PINGS));
    slow.expect(b"+OK\r\n");
    other.send(b"EXISTS k199 last\r\n");
    other.expect(b":2\r\n");
}

/// As long as the replies fit in the buffers, a client may send all its requests before it reads
/// any.
fn client_that_reads_only_after_sending_gets_all_replies(topology: Topology) {
    const REQUESTS: usize = 50_000;
    let node = Node::start(topology, &["--client-memory-max=256mb"]);
    let value = [b'v'; 250];
    let mut stream = connect_with_small_buffers(&node);
    stream.set_write_timeout(Some(std::time::Duration::from_secs(30))).expect("a socket option");
    stream.write_all(&request(&[b"SET", b"value", &value])).expect("the node accepts requests");
    let pipeline = request(&[b"GET", b"value"]).repeat(REQUESTS);
    stream.write_all(&pipeline).expect("the node accepts requests while the client does not read");
    let mut slow = RawClient::from_stream(stream);
    slow.expect(b"+OK\r\n");
    slow.expect(&bulk(&value).repeat(REQUESTS));
}

fn items_are_limited(topology: Topology) {
    const ITEMS_MAX: u64 = 1000;
    let node = Node::start(topology, &["--max-items=1000"]);
    let mut connection = node.connect();
    for round in 0..40 {
        let mut pipe = redis::pipe();
        (0..500).for_each(|number| {
            pipe.set(format!("{round}:{number}"), round).ignore();
        });
        pipe.cmd("DBSIZE");
        let (size,): (u64,) = pipe.query(&mut connection).unwrap();
        assert!(size <= ITEMS_MAX, "{size} items in round {round}");
    }
    let size = send_command(&mut connection, "DBSIZE");
    let evicted = info_number(&mut connection, "evicted_keys");
    assert_eq!(format!(":{}", 20_000 - evicted), size);
    // Keys are spread unevenly over the shards, but each shard may store its half.
    assert!(20_000 - evicted >= ITEMS_MAX * 9 / 10, "{size} items are left");
    assert_eq!(send_command(&mut connection, "GET 39:499"), "\"39\"");
    assert_eq!(send_command(&mut connection, "GET 0:0"), "nil");
    assert_eq!(send_command(&mut connection, "CONFIG SET max-items 200"), "+OK");
    eventually("items are evicted when their limit shrinks", || {
        let size = send_command(&mut connection, "DBSIZE");
        size.trim_start_matches(':').parse::<u64>().expect("a number") <= 200
    });
}

/// Writes `len` bytes in values of many sizes, and checks the limit after every pipeline.
fn flood(node: &Node, limit: u64, len: usize, random: &mut SmallRng) {
    let mut connection = node.connect();
    let (mut written, mut number) = (0, 0);
    while written < len {
        let mut pipe = redis::pipe();
        for _ in 0..100 {
            let value_len = match random.random_range(0..10) {
                0 => random.random_range(64 << 10..200 << 10),
                1..4 => random.random_range(1000..10_000),
                _ => random.random_range(10..1000),
            };
            pipe.set(format!("flood:{number}"), vec![b'f'; value_len]).ignore();
            (written, number) = (written + value_len, number + 1);
        }
        pipe.query::<()>(&mut connection).expect("every write succeeds");
        let accounted = accounted_bytes(&mut connection);
        assert!(accounted <= limit, "{accounted} bytes after {written}");
        let memory = info(&mut connection, "memory");
        let field = |name: &str| memory[name].parse::<u64>().expect("a number");
        let counted = field("used_memory") - field("mem_not_counted_for_evict");
        assert!(counted <= limit, "{counted} bytes count for eviction after {written}");
        assert_eq!(field("maxmemory_clients"), 64 << 20);
    }
    let last: Vec<u8> =
        redis::cmd("GET").arg(format!("flood:{}", number - 1)).query(&mut connection).unwrap();
    assert!(!last.is_empty(), "the latest write was evicted");
}

fn accounted_bytes(connection: &mut redis::Connection) -> u64 {
    let fields = info(connection, "shards");
    let shards = (0..).map_while(|shard| fields.get(&format!("shard{shard}")));
    let bytes = |line: &String| {
        let field = line.split(',').find_map(|part| part.strip_prefix("bytes="));
        field.expect("a shard's bytes").parse::<u64>().expect("a number")
    };
    shards.map(bytes).sum()
}

/// The most resident memory allowed for a given limit.
fn resident_max(limit: u64) -> usize {
    limit as usize + limit as usize / 20 + 64 * MEBIBYTE
}

fn memory_is_limited(topology: Topology) {
    let seed = 0x5eed_0007;
    println!("seed {seed:#x}");
    let mut random = SmallRng::seed_from_u64(seed);
    let limit = 64 << 20;
    let node = Node::start(topology, &["--max-memory=64mb"]);
    flood(&node, limit, 200 * MEBIBYTE, &mut random);
    let mut connection = node.connect();
    assert!(info_number(&mut connection, "evicted_keys") > 0);
    let accounted = accounted_bytes(&mut connection);
    assert!(accounted >= limit / 2, "only {accounted} of {limit} bytes are used");
    let peak_bytes = node.memory_bytes("VmHWM");
    assert!(peak_bytes <= resident_max(limit), "{peak_bytes} bytes are resident");
    assert_eq!(send_command(&mut connection, "FLUSHALL"), "+OK");
    assert_eq!(send_command(&mut connection, "DBSIZE"), ":0");
}

fn the_limit_shrinks_while_running(topology: Topology) {
    let mut random = SmallRng::seed_from_u64(8);
    let (before, after) = (128 << 20, 64 << 20);
    let node = Node::start(topology, &["--max-memory=128mb"]);
    flood(&node, before, 160 * MEBIBYTE, &mut random);
    let mut connection = node.connect();
    assert_eq!(
        send_command(&mut connection, "CONFIG GET maxmemory"),
        "[\"maxmemory\" \"134217728\"]"
    );
    assert_eq!(send_command(&mut connection, "CONFIG SET maxmemory 64mb"), "+OK");
    eventually("the data shrinks", || accounted_bytes(&mut connection) <= after);
    eventually("the memory is released", || node.memory_bytes("VmRSS") <= resident_max(after));
    assert_eq!(info_number(&mut connection, "maxmemory"), after);
    flood(&node, after, 20 * MEBIBYTE, &mut random);
    assert_eq!(send_command(&mut connection, "CONFIG SET maxmemory 128mb"), "+OK");
    flood(&node, before, 40 * MEBIBYTE, &mut random);
}

/// Clients that are killed, disconnect or stall halfway through a value of 64 MiB.
fn memory_of_abandoned_requests_is_released(topology: Topology) {
    const SENT: usize = 32 * MEBIBYTE;
    let node = Node::start(topology, &["--max-memory=256mb"]);
    let mut observer = node.connect();
    let before = node.memory_bytes("VmRSS");
    let mut half = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$67108864\r\n".to_vec();
    half.resize(half.len() + SENT, b'v');
    let buffered_bytes =
        |observer: &mut redis::Connection| info_number(observer, "client_buffers_bytes");
    for end in ["hangs up", "is killed", "is silent"] {
        let mut stream = TcpStream::connect(node.address()).expect("the node listens");
        stream.write_all(&half).expect("the node reads");
        eventually("the received bytes are accounted", || {
            buffered_bytes(&mut observer) >= SENT as u64
        });
        assert!(
            accounted_bytes(&mut observer) < MEBIBYTE as u64,
            "a partial request counts as stored data"
        );
        match end {
            "is killed" => {
                let address = stream.local_addr().expect("a bound socket");
                assert_eq!(send_command(&mut observer, &format!("CLIENT KILL {address}")), "+OK");
            }
            "is silent" => assert_eq!(send_command(&mut observer, "CONFIG SET timeout 1"), "+OK"),
            _ => drop(stream),
        }
        // Each shard's receive buffers are still accounted.
        eventually("the request is no longer accounted", || {
            buffered_bytes(&mut observer) <= SENT as u64 / 2
        });
        let slack = 16 * MEBIBYTE;
        eventually("memory is freed", || node.memory_bytes("VmRSS") <= before + slack);
        assert_eq!(info_number(&mut observer, "connected_clients"), 1, "after a client that {end}");
    }
    let longest = info(&mut observer, "everything")["longest_step_bytes"].parse::<u64>();
    assert!(longest.expect("a number") <= 64 << 10);
    assert_eq!(send_command(&mut observer, "EXISTS k"), ":0");
}

/// More concurrent large values than fit in the buffers: all are accepted, a few at a time.
fn many_long_requests_share_the_buffers(topology: Topology) {
    const CLIENTS: usize = 24;
    const VALUE_LEN: usize = 16 * MEBIBYTE;
    let node = Node::start(topology, &["--max-memory=96mb", "--client-memory-max=64mb"]);
    let mut observer = node.connect();
    let before = node.memory_bytes("VmRSS");
    let request = request(&[b"SET", b"k", &vec![b'v'; VALUE_LEN]]);
    std::thread::scope(|scope| {
        for _ in 0..CLIENTS {
            scope.spawn(|| {
                let mut conn = RawClient::connect(node.address());
                conn.send(&request);
                conn.expect(b"+OK\r\n");
            });
        }
    });
    let peak_bytes = node.memory_bytes("VmHWM") - before;
    println!("{} MiB more at most", peak_bytes / MEBIBYTE);
    // One request per shard may exceed its share, and every request by what one turn receives.
    assert!(peak_bytes <= (96 + 64 + 2 * 16 + 64) * MEBIBYTE, "{peak_bytes} bytes");
    assert_eq!(send_command(&mut observer, "STRLEN k"), format!(":{VALUE_LEN}"));
    assert_eq!(info_number(&mut observer, "connected_clients"), 1);
}

fn no_command_of_a_transaction_fails_for_memory(topology: Topology) {
    const VALUE_LEN: usize = 12_000_000;
    let node = Node::start(topology, &["--max-memory=64mb", "--eviction=noeviction"]);
    let mut connection = node.connect();
    let mut run = |requests: &str| {
        let replies = requests.split(';').map(|it| send_command(&mut connection, it));
        replies.last().expect("there is a request")
    };
    // The free memory is enough for small writes, but not for a copy of the document.
    run(&format!("SETRANGE {{a}}doc {} x", VALUE_LEN - 1));
    for number in 0..44 {
        assert_eq!(run(&format!("SETRANGE filler{number} 999999 x")), ":1000000");
    }
    let (grows, too_much) = (format!("{} x", VALUE_LEN - 1), "60000000 x");
    for key in ["{a}new", "{b}new"] {
        for (write, fits) in [
            (format!("COPY {{a}}doc {key}"), true),
            (format!("BITOP NOT {key} {{a}}doc"), true),
            (format!("SETRANGE {key} {grows}"), true),
            (format!("SETBIT {key} {} 1", 8 * VALUE_LEN - 1), true),
            (format!("SETRANGE {key} {too_much}"), false),
        ] {
            let script = "redis.call('incr','count')redis.pcall(unpack(ARGV))";
            for transaction in [
                format!("MULTI;INCR count;{write};EXEC"),
                format!("MULTI;INCR count;CLIENT SETNAME ann;{write};EXEC"),
                format!("EVAL {script} 0 {write}"),
            ] {
                let reply = run(&transaction);
                let found = [run("EXISTS count"), run(&format!("STRLEN {key}"))];
                let expected = if fits { [1, VALUE_LEN] } else { [0, 0] };
                assert_eq!(found, expected.map(|it| format!(":{it}")), "{transaction}: {reply}");
                run(&format!("DEL count {key}"));
            }
        }
    }
}
