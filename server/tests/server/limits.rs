//! Tests limits on connections: passwords, `maxclients`, timeouts and file descriptors.
//!
//! A rejected client gets the reason, and new clients are served as soon as there is capacity
//! again.

use std::io::Read;
use std::net::TcpStream;
use std::os::unix::net::UnixStream;

use velodrome_launcher::raw::RawClient;
use velodrome_launcher::{
    Node, TIMEOUT, Topology, binary_without_capability, connect, eventually, info, info_number,
    on_every_topology, send_command,
};

on_every_topology! {
    client_over_maxclients_gets_an_error,
    password_is_required,
    idle_clients_are_closed,
    clients_are_killed,
    node_survives_file_descriptor_exhaustion,
    connections_leak_no_descriptor,
}

const MAX_CLIENTS_ERROR: &[u8] = b"-ERR max number of clients reached\r\n";

#[test]
fn connections_are_balanced_with_io_uring() {
    velodrome_launcher::run_on("io_uring", &[16], connections_are_balanced);
}

#[test]
fn connections_are_balanced_with_epoll() {
    velodrome_launcher::run_on("epoll", &[16], connections_are_balanced);
}

/// Opens fifty connections on sixteen shards a hundred times. Each shard must get two to five.
fn connections_are_balanced(topology: Topology) {
    let node = Node::start(topology, &["--max-memory=256mb"]);
    let mut observer = node.connect();
    for trial in 0..100 {
        let mut conns: Vec<RawClient> =
            (1..50).map(|_| RawClient::connect(node.address())).collect();
        conns.iter_mut().for_each(|conn| conn.send(b"PING\r\n"));
        conns.iter_mut().for_each(|conn| conn.expect(b"+PONG\r\n"));
        let counts = connections_per_shard(&mut observer);
        assert_eq!(
            (counts.len(), counts.iter().sum::<u64>()),
            (16, 50),
            "trial {trial}: {counts:?}"
        );
        assert!(counts.iter().all(|count| (2..=5).contains(count)), "trial {trial}: {counts:?}");
        drop(conns);
        eventually("all but the observer have gone", || {
            info_number(&mut observer, "connected_clients") == 1
        });
    }
}

fn connections_per_shard(observer: &mut redis::Connection) -> Vec<u64> {
    let fields = info(observer, "shards");
    let connections = |line: &str| {
        let first = line.split(',').find_map(|part| part.strip_prefix("connections="));
        first.expect("a shard's connections").parse().expect("a number")
    };
    let shards = (0..).map_while(|shard| fields.get(&format!("shard{shard}")));
    shards.map(|line| connections(line)).collect()
}

fn client_over_maxclients_gets_an_error(topology: Topology) {
    let node = Node::start(topology, &["--maxclients=5"]);
    let mut observer = node.connect();
    let mut conns: Vec<RawClient> = (1..5).map(|_| RawClient::connect(node.address())).collect();
    for conn in &mut conns {
        conn.send(b"PING\r\n");
        conn.expect(b"+PONG\r\n");
    }
    for _ in 0..3 {
        RawClient::connect(node.address()).expect_then_close(MAX_CLIENTS_ERROR);
        let mut local = UnixStream::connect(node.unix_socket()).expect("the node listens");
        local.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut found = Vec::new();
        local.read_to_end(&mut found).expect("a rejection");
        assert_eq!(found, MAX_CLIENTS_ERROR);
    }
    assert_eq!(info_number(&mut observer, "connected_clients"), 5);
    assert_eq!(info_number(&mut observer, "rejected_connections"), 6);
    conns.pop();
    eventually("a new client is accepted", || {
        let mut conn = RawClient::connect(node.address());
        conn.try_send(b"PING\r\n").is_ok() && conn.read_line() == "+PONG"
    });
    assert_eq!(send_command(&mut observer, "CONFIG SET maxclients 100"), "+OK");
    for _ in 0..20 {
        let mut conn = RawClient::connect(node.address());
        conn.send(b"PING\r\n");
        conn.expect(b"+PONG\r\n");
        conns.push(conn);
    }
}

fn password_is_required(topology: Topology) {
    let node = Node::start(topology, &["--requirepass=secret"]);
    let mut conn = RawClient::connect(node.address());
    let wrong = "-WRONGPASS invalid username-password pair or user is disabled.";
    for (sent, expected) in [
        ("GET k", "-NOAUTH Authentication required."),
        ("MGET a b c d", "-NOAUTH Authentication required."),
        ("INFO", "-NOAUTH Authentication required."),
        ("MULTI", "-NOAUTH Authentication required."),
        ("AUTH wrong", wrong),
        ("AUTH default wrong", wrong),
        ("AUTH nobody secret", wrong),
        ("HELLO 3 AUTH default wrong", wrong),
        ("GET k", "-NOAUTH Authentication required."),
        ("AUTH secret", "+OK"),
        ("SET k v", "+OK"),
        ("AUTH default secret", "+OK"),
        ("RESET", "+RESET"),
        ("GET k", "-NOAUTH Authentication required."),
    ] {
        conn.send(format!("{sent}\r\n").as_bytes());
        assert_eq!(conn.read_line(), expected, "{sent}");
    }
    for query in ["", "?protocol=resp3"] {
        let mut client = connect(&format!("redis://:secret@{}/{query}", node.address()));
        assert_eq!(send_command(&mut client, "GET k"), "\"v\"");
    }
    let client = redis::Client::open(format!("redis://:wrong@{}/", node.address())).unwrap();
    assert!(client.get_connection_with_timeout(TIMEOUT).is_err());
    // A new password applies to new connections.
    let mut client = connect(&format!("redis://:secret@{}/", node.address()));
    assert_eq!(send_command(&mut client, "CONFIG SET requirepass other"), "+OK");
    assert_eq!(send_command(&mut client, "GET k"), "\"v\"");
    let mut client = connect(&format!("redis://:other@{}/", node.address()));
    assert_eq!(
        send_command(&mut client, "CONFIG SET requirepass"),
        "-ERR wrong number of arguments for \
               'config|set' command"
    );
    let mut conn = RawClient::connect(node.address());
    conn.send(b"AUTH secret\r\n");
    assert_eq!(conn.read_line(), wrong);
    // Without a configured password AUTH is an error, and no client needs it.
    let node = Node::start(topology, &[]);
    let mut client = node.connect();
    let rejection = send_command(&mut client, "AUTH secret");
    assert!(
        rejection.starts_with("-ERR AUTH <password> called without any password"),
        "{rejection}"
    );
}

fn idle_clients_are_closed(topology: Topology) {
    let node = Node::start(topology, &["--timeout=1"]);
    let mut busy = node.connect();
    let mut idle = RawClient::connect(node.address());
    idle.send(b"PING\r\n");
    idle.expect(b"+PONG\r\n");
    let silent = RawClient::connect(node.address());
    // The busy client keeps sending requests and stays connected.
    eventually("the idle clients are closed", || info_number(&mut busy, "connected_clients") == 1);
    idle.expect_then_close(b"");
    { silent }.expect_then_close(b"");
    assert_eq!(send_command(&mut busy, "CONFIG SET timeout 0"), "+OK");
    assert_eq!(send_command(&mut busy, "PING"), "+PONG");
}

fn clients_are_killed(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut killer = node.connect();
    let mut victims: Vec<RawClient> = (0..6).map(|_| RawClient::connect(node.address())).collect();
    let mut ids = Vec::new();
    for victim in &mut victims {
        victim.send(b"CLIENT ID\r\n");
        ids.push(victim.read_line().trim_start_matches(':').to_owned());
    }
    let list = send_command(&mut killer, "CLIENT LIST");
    for (id, mut victim) in ids.iter().zip(victims) {
        assert!(list.contains(&format!("id={id} ")), "{id} is not in {list}");
        // A client's transaction, watch and pause end with its connection.
        victim.send(b"WATCH a b\r\nMULTI\r\nSET a lost\r\n");
        victim.expect(b"+OK\r\n+OK\r\n+QUEUED\r\n");
        assert_eq!(send_command(&mut killer, &format!("CLIENT KILL ID {id}")), ":1");
        assert_eq!(send_command(&mut killer, &format!("CLIENT KILL ID {id}")), ":0");
        victim.expect_then_close(b"");
    }
    let address = "CLIENT KILL 127.0.0.1:1";
    assert_eq!(send_command(&mut killer, address), "-ERR No such client");
    assert_eq!(send_command(&mut killer, "MGET a b"), "[nil nil]");
    eventually("only the killer is left", || info_number(&mut killer, "connected_clients") == 1);
    assert_eq!(info_number(&mut killer, "watching_clients"), 0);
    // CLIENT KILL skips the caller unless SKIPME is no.
    let _other = node.connect();
    assert_eq!(send_command(&mut killer, "CLIENT KILL TYPE normal"), ":1");
    assert_eq!(send_command(&mut killer, "PING"), "+PONG");
    let mut last = RawClient::connect(node.address());
    last.send(b"CLIENT KILL TYPE normal SKIPME no\r\n");
    assert_eq!(last.read_line(), ":2");
    last.expect_then_close(b"");
}

/// When all file descriptors are in use, new clients are rejected or wait. They are served once
/// some are free.
fn node_survives_file_descriptor_exhaustion(topology: Topology) {
    // As root the node could raise its own limit, so it also loses that capability.
    let command = || binary_without_capability("sys_resource", "ulimit -n 64");
    let node = Node::start_with(&command, topology, &[]);
    let mut observer = node.connect();
    let baseline_fds = node.open_fd_count();
    let mut conns: Vec<RawClient> = (0..80).map(|_| RawClient::connect(node.address())).collect();
    node.wait_for_log("could not be accepted");
    assert!(node.open_fd_count() >= 62, "{} descriptors", node.open_fd_count());
    assert_eq!(send_command(&mut observer, "SET k v"), "+OK");
    // The first clients are served all the time.
    for conn in &mut conns[..64 - baseline_fds - 4] {
        conn.send(b"GET k\r\n");
        conn.expect(b"$1\r\nv\r\n");
    }
    drop(conns);
    eventually("the node accepts again", || {
        let Ok(stream) = TcpStream::connect_timeout(&node.address(), TIMEOUT) else {
            return false;
        };
        let mut conn = RawClient::from_stream(stream);
        conn.try_send(b"GET k\r\n").is_ok() && conn.read_line() == "$1"
    });
    eventually("only the observer is left", || {
        info_number(&mut observer, "connected_clients") == 1
    });
    for _ in 0..20 {
        let mut client = node.connect();
        assert_eq!(send_command(&mut client, "GET k"), "\"v\"");
    }
}

fn connections_leak_no_descriptor(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut observer = node.connect();
    let before = node.open_fd_count();
    for round in 0..300 {
        let mut conn = RawClient::connect(node.address());
        match round % 3 {
            0 => conn.send(b"SET k v\r\n"),
            1 => conn.send(b"MULTI\r\nSET k v\r\nWATCH"),
            _ => conn.shutdown_write(),
        }
    }
    eventually("only the observer is left", || {
        info_number(&mut observer, "connected_clients") == 1
    });
    eventually("no descriptor is left open", || node.open_fd_count() <= before);
}
