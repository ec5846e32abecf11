//! Tests startup and shutdown.
//!
//! A node that cannot start explains why in one line on standard error and exits with 1. On
//! shutdown a node replies to the requests it has received and exits with 0.

use std::net::{Ipv6Addr, TcpListener, TcpStream};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::process::Command;

use rustix::process::Signal;
use velodrome_launcher::raw::{RawClient, bulk, request};
use velodrome_launcher::{
    Node, Topology, binary, binary_with_prelude, binary_without_capability, connect, eventually,
    free_port, info, on_every_topology, send_command,
};

on_every_topology! {
    signals_stop_a_node,
    received_requests_get_replies_before_shutdown,
    waiting_clients_do_not_delay_shutdown,
    shutdown_command_stops_the_node,
}

#[test]
fn a_node_says_that_it_evicts_and_persists_nothing() {
    let mut node = Node::start(Topology::DEFAULT, &[]);
    node.signal(Signal::TERM);
    let log = node.wait_with_output().stdout;
    assert!(log.contains("keys are evicted") && log.contains("nothing is persisted"), "{log}");
}

fn signals_stop_a_node(topology: Topology) {
    for signal in [Signal::TERM, Signal::INT] {
        let mut node = Node::start(topology, &[]);
        let mut conns: Vec<RawClient> =
            (0..10).map(|_| RawClient::connect(node.address())).collect();
        [Signal::HUP, Signal::USR1, Signal::USR2].into_iter().for_each(|it| node.signal(it));
        conns.iter_mut().for_each(|conn| conn.send(b"PING\r\n"));
        conns.iter_mut().for_each(|conn| conn.expect(b"+PONG\r\n"));
        node.signal(signal);
        conns.iter_mut().for_each(|conn| conn.expect_then_close(b""));
        let ended = node.wait_with_output();
        assert_eq!((ended.code, &*ended.stderr), (Some(0), ""), "{ended:?}");
        for line in
            ["stopping", "stopped", if signal == Signal::INT { "SIGINT" } else { "SIGTERM" }]
        {
            assert!(ended.stdout.contains(line), "{line} is not in {ended:?}");
        }
    }
}

fn received_requests_get_replies_before_shutdown(topology: Topology) {
    let mut node = Node::start(topology, &[]);
    let value = vec![b'v'; 8 << 20];
    let mut witness = node.connect();
    let mut conn = RawClient::connect(node.address());
    conn.send(&request(&[b"SET", b"large", &value]));
    conn.expect(b"+OK\r\n");
    let mut pipeline = request(&[b"MGET", b"a", b"b", b"c", b"d"]).repeat(100);
    pipeline.extend(request(&[b"GET", b"large"]));
    pipeline.extend(request(&[b"INCR", b"witness"]));
    conn.send(&pipeline);
    let nils = b"*4\r\n$-1\r\n$-1\r\n$-1\r\n$-1\r\n".repeat(100);
    conn.expect(&nils);
    conn.expect(b"$8388608\r\nv");
    // When the value begins to arrive, the node has received all requests. Most of the value is
    // still unsent.
    node.signal(Signal::TERM);
    let rest = bulk(&value)["$8388608\r\nv".len()..].to_vec();
    assert!(conn.read(rest.len()) == rest, "the value was cut off");
    // A request after a reply that was too long to send at once may or may not be answered.
    let last = conn.read_line();
    assert!(["", ":1"].contains(&&*last), "{last}");
    conn.expect_then_close(b"");
    let ended = node.wait_with_output();
    assert_eq!((ended.code, &*ended.stderr), (Some(0), ""), "{ended:?}");
    // Another shard may stop a moment later, but it must close its connections too.
    assert!(send_command(&mut witness, "PING").starts_with("broken"));
}

fn waiting_clients_do_not_delay_shutdown(topology: Topology) {
    let mut node = Node::start(topology, &[]);
    let mut in_multi = RawClient::connect(node.address());
    in_multi.send(b"WATCH a b c\r\nMULTI\r\nSET a 1\r\n");
    in_multi.expect(b"+OK\r\n+OK\r\n+QUEUED\r\n");
    let mut half = RawClient::connect(node.address());
    half.send(b"PING\r\n*2\r\n$3\r\nGE");
    half.expect(b"+PONG\r\n");
    let mut pausing = node.connect();
    let mut paused = RawClient::connect(node.address());
    paused.send(b"PING\r\n");
    paused.expect(b"+PONG\r\n");
    assert_eq!(send_command(&mut pausing, "CLIENT PAUSE 600000 ALL"), "+OK");
    paused.send(b"SET k v\r\n");
    node.signal(Signal::TERM);
    for conn in [&mut in_multi, &mut half, &mut paused] {
        conn.expect_then_close(b"");
    }
    let ended = node.wait_with_output();
    assert_eq!((ended.code, &*ended.stderr), (Some(0), ""), "{ended:?}");
}

fn shutdown_command_stops_the_node(topology: Topology) {
    for command in ["SHUTDOWN", "SHUTDOWN NOSAVE"] {
        let mut node = Node::start(topology, &[]);
        let mut other = RawClient::connect(node.address());
        let mut conn = RawClient::connect(node.address());
        conn.send(format!("SHUTDOWN NONSENSE\r\nPING\r\n{command}\r\n").as_bytes());
        conn.expect_then_close(b"-ERR syntax error\r\n+PONG\r\n");
        other.expect_then_close(b"");
        let ended = node.wait_with_output();
        assert_eq!((ended.code, &*ended.stderr), (Some(0), ""), "{ended:?}");
    }
}

#[test]
fn port_in_use_fails_startup() {
    let taken = TcpListener::bind(("127.0.0.1", 0)).expect("a free port");
    let port = taken.local_addr().expect("a bound socket").port();
    let mut node = Node::spawn(binary(), Topology::DEFAULT, &[], port);
    let address = format!("127.0.0.1:{port}");
    node.wait_with_output().assert_startup_error(&[&address, "in use", "--resp-port"]);
}

#[test]
fn subcommands_find_the_node_through_the_environment() {
    let http = free_port().to_string();
    let node = Node::start(Topology::DEFAULT, &["--http-port", &http]);
    let ports = [("VELODROME_RESP_PORT", node.port.to_string()), ("VELODROME_HTTP_PORT", http)];
    for command in [&["ready"][..], &["cluster", "status"]] {
        let output = binary()
            .args(command)
            .env_clear()
            .envs(ports.clone())
            .output()
            .expect("the process runs");
        assert_eq!(output.status.code(), Some(0), "{command:?}: {output:?}");
    }
    let output = binary().args(["cluster", "status", "--connect", "33000"]).output();
    let output = output.expect("the process runs");
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("127.0.0.1:33000"), "{output:?}");
}

#[test]
fn unix_socket_in_use_fails_startup_and_a_stale_one_is_replaced() {
    let mut first = Node::start(Topology::DEFAULT, &[]);
    let path = first.unix_socket().display().to_string();
    let common = ["--resp-port=0", "--memcached-port=0", "--http-port=0", "--log-format=json"];
    let args = [&common[..], &["--shards=1", "--driver=epoll", "--unix-socket", &path]].concat();
    Node::spawn_with_args(&args).wait_with_output().assert_startup_error(&[
        &path,
        "in use",
        "--unix-socket",
    ]);
    let url = format!("redis+unix://{path}");
    assert_eq!(send_command(&mut connect(&url), "SET whose first"), "+OK");
    first.signal(Signal::KILL);
    assert_eq!(first.killed_by(), Some(9));
    let second = Node::spawn_with_args(&args);
    second.wait_for_log("is ready");
    assert_eq!(send_command(&mut connect(&url), "GET whose"), "nil");
}

#[test]
fn unix_socket_is_owner_only() {
    let node = Node::start_with(&|| binary_with_prelude("umask 0"), Topology::DEFAULT, &[]);
    let metadata = std::fs::metadata(node.unix_socket()).expect("a socket");
    assert!(metadata.file_type().is_socket());
    assert_eq!(metadata.permissions().mode() & 0o777, 0o600);
    let mut client = connect(&format!("redis+unix://{}", node.unix_socket().display()));
    assert_eq!(send_command(&mut client, "PING"), "+PONG");
    let list = send_command(&mut client, "CLIENT LIST");
    assert!(list.contains("/socket:0"), "{list}");
}

#[test]
fn binds_ipv4_and_ipv6_addresses() {
    if let Err(error) = TcpListener::bind((Ipv6Addr::LOCALHOST, 0)) {
        println!("skipped: no ::1 on this host: {error}");
        return;
    }
    let node = Node::start(Topology::DEFAULT, &["--bind=127.0.0.1,::1"]);
    let mut ipv4 = node.connect();
    let mut ipv6 = connect(&format!("redis://[::1]:{}/", node.port));
    assert_eq!(send_command(&mut ipv4, "SET k v"), "+OK");
    assert_eq!(send_command(&mut ipv6, "GET k"), "\"v\"");
    // CLUSTER SLOTS shows the address that the client used.
    assert!(send_command(&mut ipv6, "CLUSTER SLOTS").contains("\"::1\""));
    assert!(send_command(&mut ipv4, "CLUSTER SLOTS").contains("\"127.0.0.1\""));
    assert!(
        send_command(&mut ipv6, "CLIENT INFO").contains(&format!("laddr=[::1]:{} ", node.port))
    );
}

#[test]
fn invalid_settings_fail_startup() {
    let ports = ["--memcached-port=0", "--http-port=0"];
    let assert_rejected = |args: &[&str], parts: &[&str]| {
        let ended = Node::spawn_with_args(&[&ports[..], args].concat()).wait_with_output();
        assert_eq!(ended.code, Some(1), "{args:?}: {ended:?}");
        for part in parts {
            assert!(ended.stderr.contains(part), "{args:?}: {part} is not in {ended:?}");
        }
        assert!(!ended.stderr.contains("panicked"), "{ended:?}");
    };
    assert_rejected(&["--no-such-flag"], &["--no-such-flag"]);
    assert_rejected(&["--shards=0"], &["shards", "1 to 256"]);
    assert_rejected(&["--driver=kqueue"], &["driver", "epoll"]);
    assert_rejected(&["--bind=0.0.0.0"], &["0.0.0.0", "password", "--insecure"]);
    assert_rejected(&["--bind=0.0.0.0", "--check-config"], &["0.0.0.0", "password", "--insecure"]);
    assert_rejected(&["--resp-port=0"], &["every port is 0"]);
    assert_rejected(&["--cores=4095"], &["cores"]);
    assert_rejected(&["--config=/no/such/file"], &["/no/such/file"]);
    assert_rejected(&["--bind=192.0.2.1", "--requirepass=x"], &["192.0.2.1"]);
    assert_rejected(
        &["--resp-port=0", "--unix-socket=/no/such/folder/socket"],
        &["/no/such/folder/socket"],
    );
}

#[test]
fn non_loopback_bind_works_with_a_password_or_insecure() {
    for args in [["--bind=*", "--requirepass=secret"], ["--bind=0.0.0.0", "--insecure"]] {
        let node = Node::start(Topology::DEFAULT, &args);
        let mut client = connect(
            &format!("redis://:secret@{}/", node.address())
                .replace(if args[1] == "--insecure" { ":secret@" } else { "\0" }, ""),
        );
        assert_eq!(send_command(&mut client, "PING"), "+PONG");
    }
}

#[test]
fn cluster_member_binds_all_addresses() {
    let dir = tempfile::tempdir().expect("a directory");
    let secret = dir.path().join("secret");
    std::fs::write(&secret, "0123456789abcdef").expect("a file");
    let port = free_port();
    let (peers, port) = (format!("--peers=127.0.0.1:{port}"), format!("--peer-port={port}"));
    let secret = format!("--cluster-secret-file={}", secret.display());
    let flags = ["--bind=*", "--insecure", "--cluster-port=0", &peers, &port, &secret];
    let node = Node::start(Topology::DEFAULT, &flags);
    eventually("it serves", || send_command(&mut node.connect(), "SET k v") == "+OK");
}

#[test]
fn check_config_and_help_exit_without_starting() {
    let ended = Node::spawn_with_args(&["--check-config", "--shards=3"]).wait_with_output();
    assert_eq!((ended.code, &*ended.stderr), (Some(0), ""), "{ended:?}");
    assert!(ended.stdout.contains("shards"), "{ended:?}");
    let ended = Node::spawn_with_args(&["--help"]).wait_with_output();
    assert_eq!((ended.code, &*ended.stderr), (Some(0), ""), "{ended:?}");
    assert!(ended.stdout.contains("--check-config"), "{ended:?}");
}

/// If no memory may be locked, the node works or explains in one line why it cannot.
#[test]
fn zero_memlock_limit_is_handled() {
    let command = || binary_without_capability("ipc_lock", "ulimit -l 0");
    for shards in [1, 2] {
        let node = Node::start_with(&command, Topology { shards, driver: "auto" }, &[]);
        let mut client = node.connect();
        assert_eq!(send_command(&mut client, "SET k v"), "+OK");
        let driver = &info(&mut client, "server")["multiplexing_api"];
        println!("{shards} shards use {driver}");
        if driver == "epoll" {
            node.wait_for_log("epoll instead of io_uring");
        }
    }
    let topology = Topology { shards: 1, driver: "io_uring" };
    let mut node = Node::spawn(command(), topology, &[], free_port());
    if node.is_ready() {
        assert_eq!(send_command(&mut node.connect(), "PING"), "+PONG");
    } else {
        node.wait_with_output().assert_startup_error(&["io_uring"]);
    }
}

#[test]
fn low_address_space_limit_fails_startup() {
    let command: Command = binary_with_prelude("ulimit -v 400000");
    let args = ["--max-memory=8gb"];
    let mut node =
        Node::spawn(command, Topology { shards: 2, driver: "epoll" }, &args, free_port());
    node.wait_with_output().assert_startup_error(&["memory", "ulimit -v"]);
}

#[test]
fn low_file_descriptor_limit_logs_a_warning() {
    let command = || binary_without_capability("sys_resource", "ulimit -n 64");
    let node = Node::start_with(&command, Topology::DEFAULT, &[]);
    node.wait_for_log("fewer file descriptors");
    assert_eq!(send_command(&mut node.connect(), "PING"), "+PONG");
}

/// The node's own descriptors grow with its shards, and must not come out of those for clients.
#[test]
fn many_shards_leave_descriptors_for_all_clients() {
    let (topology, flags) =
        (Topology { shards: 64, driver: "auto" }, ["--maxclients=100", "--max-memory=512mb"]);
    let node = Node::start_with(&|| binary_with_prelude("ulimit -Sn 64"), topology, &flags);
    let mut clients: Vec<_> = (0..100).map(|_| RawClient::connect(node.address())).collect();
    for client in &mut clients {
        client.send(b"PING\r\n");
        client.expect(b"+PONG\r\n");
    }
    let used = node.open_fd_count();
    drop(node);

    let prelude = format!("ulimit -n {}", used - 1);
    let command = || binary_without_capability("sys_resource", &prelude);
    Node::start_with(&command, topology, &flags).wait_for_log("fewer file descriptors");
}

/// Starts nodes one after the other on the same port. A stopped or killed node must not block it.
#[test]
fn port_is_reusable_immediately() {
    let mut node = Node::start(Topology::DEFAULT, &[]);
    let port = node.port;
    for round in 0..10 {
        let mut conn = RawClient::connect(node.address());
        conn.send(b"PING\r\n");
        conn.expect(b"+PONG\r\n");
        if round % 2 == 0 {
            node.signal(Signal::TERM);
            assert_eq!(node.wait_with_output().code, Some(0), "round {round}");
        } else {
            node.signal(Signal::KILL);
            assert_eq!(node.killed_by(), Some(Signal::KILL.as_raw()), "round {round}");
        }
        node = Node::spawn(binary(), Topology::DEFAULT, &[], port);
        assert!(node.is_ready(), "round {round}: {:?}", node.wait_with_output());
    }
    eventually("it listens", || send_command(&mut node.connect(), "PING") == "+PONG");
}

/// A stalled log driver must not block the node.
#[test]
fn unread_server_log_does_not_block_the_node() {
    let dir = tempfile::tempdir().expect("a directory");
    let pipe = dir.path().join("pipe").display().to_string();
    // Opening the FIFO for both reading and writing does not block waiting for a reader.
    let command = binary_with_prelude(&format!("mkfifo '{pipe}' && exec 3<>'{pipe}' >&3 2>&3"));
    let mut node = Node::spawn(command, Topology::DEFAULT, &[], free_port());
    eventually("it listens", || TcpStream::connect(node.address()).is_ok());
    let mut conn = RawClient::connect(node.address());
    conn.send(&b"FLUSHDB\r\n".repeat(2000));
    conn.expect(&b"+OK\r\n".repeat(2000));
    node.signal(Signal::TERM);
    assert_eq!(node.wait_with_output().code, Some(0));
}

#[test]
fn paused_node_can_be_monitored_and_stopped() {
    let mut node = Node::start(Topology { shards: 2, ..Topology::DEFAULT }, &[]);
    let mut connection = node.connect();
    assert_eq!(send_command(&mut connection, "CLIENT PAUSE 60000"), "+OK");
    let mut waiting = RawClient::connect(node.address());
    waiting.send(b"GET a\r\n");
    assert_eq!(send_command(&mut connection, "PING"), "+PONG");
    assert_eq!(send_command(&mut connection, "CONFIG SET maxclients 100"), "+OK");
    assert!(info(&mut connection, "clients").contains_key("connected_clients"));
    node.signal(Signal::TERM);
    waiting.expect_then_close(b"");
    assert_eq!(node.wait_with_output().code, Some(0));
}
