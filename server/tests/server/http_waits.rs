//! HTTP requests that wait must not delay others.

use std::io::Write;
use std::net::TcpStream;

use redis::Connection;
use velodrome_launcher::{eventually, info_number, send_command};

use crate::http::{HttpNode, Response};

/// The documented limit for each kind of request.
const WAITING_MAX: usize = 1024;
/// More than the active pipelines of all threads that get any of them.
const MANY: usize = 300;
const READS: [(&str, &str, &str); 5] = [
    ("GET", "/cache/page", ""),
    ("GET", "/keys", ""),
    ("GET", "/stats", ""),
    ("POST", "/mget", r#"{"keys": ["page"]}"#),
    ("POST", "/redis", r#"["XREAD", "STREAMS", "events", "0"]"#),
];

fn start() -> (HttpNode, Connection) {
    let http = HttpNode::start(&[]);
    let mut redis = http.node.connect();
    assert_eq!(send_command(&mut redis, "SET page hello"), "+OK");
    (http, redis)
}

/// Sends a command this often, each in a chunked body, and reads no response.
fn send_all(http: &HttpNode, count: usize, command: &str) -> Vec<TcpStream> {
    let head = "POST /redis HTTP/1.1\r\nConnection: close\r\nTransfer-Encoding: chunked";
    let request = format!("{head}\r\n\r\n{:x}\r\n{command}\r\n0\r\n\r\n", command.len());
    let send = |_| {
        let mut stream = http.connect();
        stream.write_all(request.as_bytes()).expect("the node reads");
        stream
    };
    (0..count).map(send).collect()
}

fn await_waiting(redis: &mut Connection, count: usize) {
    eventually(&format!("{count} requests wait"), || {
        send_command(redis, "CLIENT LIST").matches(" flags=b ").count() == count
    });
}

fn assert_reads_succeed(http: &HttpNode) {
    for (method, path, body) in READS {
        let response = http.request(method, path, body);
        assert_eq!(response.status, 200, "{path}: {}", response.body);
    }
}

fn assert_statuses(streams: Vec<TcpStream>, status: u16) {
    for response in streams.into_iter().map(Response::read) {
        assert_eq!(response.status, status, "{}", response.body);
    }
}

#[test]
fn blocking_commands_delay_nothing_and_are_rejected_beyond_their_limit() {
    velodrome_tuning::raise_nofile(4 * WAITING_MAX as u64).expect("enough file descriptors");
    let (http, mut redis) = start();
    let workers = send_all(&http, WAITING_MAX - MANY, r#"["BLPOP", "jobs", 0]"#);
    let readers = send_all(&http, MANY, r#"["XREAD", "BLOCK", 0, "STREAMS", "events", "$"]"#);
    await_waiting(&mut redis, WAITING_MAX);
    let short_pop = || http.request("POST", "/redis", r#"["BLPOP", "other", 0.001]"#);
    eventually("the limit is reached", || {
        let Response { status, body, .. } = short_pop();
        status == 503 && body.contains("1024 blocking commands")
    });
    assert_reads_succeed(&http);
    let push = format!(r#"["RPUSH", "jobs"{}]"#, ", 1".repeat(workers.len()));
    assert_statuses(send_all(&http, 1, &push), 200);
    assert_statuses(workers, 200);
    assert_eq!(short_pop().status, 200);
    drop(readers);
    eventually("clients that leave stop waiting", || {
        info_number(&mut redis, "blocked_clients") == 0
    });
}

#[test]
fn paused_requests_delay_neither_reads_nor_the_end_of_the_pause() {
    let (http, mut redis) = start();
    // These commands share no pipeline, so each is one client of a shard.
    let write = r#"["EVAL", "return redis.call('INCR', KEYS[1])", 1, "count"]"#;
    for (mode, command) in [("WRITE", write), ("ALL", r#"["DBSIZE"]"#)] {
        assert_eq!(send_command(&mut redis, &format!("CLIENT PAUSE 600000 {mode}")), "+OK");
        let paused = send_all(&http, MANY, command);
        await_waiting(&mut redis, MANY);
        if mode == "WRITE" {
            assert_reads_succeed(&http);
        }
        assert_eq!(http.request("POST", "/redis", r#"["CLIENT", "UNPAUSE"]"#).status, 200);
        assert_statuses(paused, 200);
    }
    assert_eq!(send_command(&mut redis, "GET count"), format!("\"{MANY}\""));
}

#[test]
fn client_kill_fails_only_the_requests_that_wait() {
    let (http, mut redis) = start();
    let workers = send_all(&http, 3, r#"["BLPOP", "jobs", 0]"#);
    await_waiting(&mut redis, 3);
    // This leaves idle connections in the pool.
    assert_statuses(send_all(&http, 8, r#"["BLPOP", "other", 0.05]"#), 200);
    assert_eq!(send_command(&mut redis, "CLIENT KILL TYPE normal"), ":3");
    assert_reads_succeed(&http);
    assert_statuses(workers, 502);
}
