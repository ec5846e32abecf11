//! Tests that turns are short: busy connections share them, and long commands are spread over
//! several.

use velodrome_engine::{Codec, Compression};
use velodrome_net::ConnId;

use super::harness::ShardHarness;
use super::node::SimConfig;
use crate::limits::{
    COMMANDS_PER_CONNECTION_PER_TURN_MAX, COMMANDS_PER_TURN_MAX, OPS_PER_SLICE_MAX,
    VALUE_BYTES_PER_OP_MAX,
};

#[test]
fn greedy_connections_share_turns_fairly() {
    const CONNECTIONS: u32 = 6;
    const TURNS: usize = 60;
    let mut harness = ShardHarness::new(SimConfig::default());
    let conns: Vec<ConnId> = (0..CONNECTIONS).map(|conn_index| harness.open(conn_index)).collect();
    let requests = "PING\r\n".repeat(1024);
    for _ in 0..TURNS {
        for conn in &conns {
            harness.send(*conn, requests.as_bytes());
        }
        harness.turn();
    }
    let fair = TURNS * COMMANDS_PER_TURN_MAX / conns.len();
    for conn in conns {
        let replies = harness.replies(conn).len() / "+PONG\r\n".len();
        assert!(replies * 10 > fair * 9, "{replies} of {fair} for {conn:?}");
    }
}

#[test]
fn longest_waiting_connection_runs_first() {
    const CONNECTIONS: usize = 6;
    let mut harness = ShardHarness::new(SimConfig::default());
    let conns: Vec<ConnId> =
        (0..CONNECTIONS as u32).map(|conn_index| harness.open(conn_index)).collect();
    let requests = "PING\r\n".repeat(COMMANDS_PER_CONNECTION_PER_TURN_MAX);
    let mut before = vec![0; CONNECTIONS];
    let turns_of_a_round =
        CONNECTIONS / (COMMANDS_PER_TURN_MAX / COMMANDS_PER_CONNECTION_PER_TURN_MAX) + 1;
    for turn in 1..=20 {
        for conn in &conns {
            harness.send(*conn, requests.as_bytes());
        }
        harness.turn();
        if turn % turns_of_a_round != 0 {
            continue;
        }
        for (conn, before) in conns.iter().zip(&mut before) {
            let replies = harness.replies(*conn).len() / "+PONG\r\n".len();
            assert!(replies > *before, "{conn:?} waited for more than a round, at turn {turn}");
            *before = replies;
        }
        let min = before.iter().min();
        let max = before.iter().max();
        let spread = max.expect("some") - min.expect("some");
        assert!(spread <= COMMANDS_PER_CONNECTION_PER_TURN_MAX, "{before:?} at turn {turn}");
    }
}

#[test]
fn new_connection_runs_before_those_just_served() {
    const BUSY: usize = COMMANDS_PER_TURN_MAX / COMMANDS_PER_CONNECTION_PER_TURN_MAX;
    let mut harness = ShardHarness::new(SimConfig::default());
    let busy: Vec<ConnId> = (0..BUSY as u32).map(|conn_index| harness.open(conn_index)).collect();
    let newcomer = harness.open(BUSY as u32);
    let requests = "PING\r\n".repeat(10 * COMMANDS_PER_CONNECTION_PER_TURN_MAX);
    busy.iter().for_each(|conn| harness.send(*conn, requests.as_bytes()));
    harness.turn();
    assert!(busy.iter().all(|conn| !harness.replies(*conn).is_empty()));
    harness.send(newcomer, b"PING\r\n");
    harness.turn();
    assert_eq!(harness.replies(newcomer), b"+PONG\r\n");
}

#[test]
fn a_long_command_is_run_in_slices() {
    let mut harness = ShardHarness::new(SimConfig::default());
    let conn = harness.open(0);
    let pairs: String = (0..3000).map(|n| format!(" {n} v")).collect();
    let request = format!("MSET{pairs}\r\n");
    harness.send(conn, request.as_bytes());
    let mut before = 0;
    while before < 3000 {
        harness.turn();
        let written = harness.shard().store.engine().len(0) as usize - before;
        assert!((1..=OPS_PER_SLICE_MAX).contains(&written), "{written} in one turn");
        before += written;
    }
    assert_eq!(harness.replies(conn), b"+OK\r\n");
}

#[test]
fn only_conflicting_commands_wait_for_a_long_command() {
    // All keys share a slot.
    let keys: Vec<String> = (0..5000).map(|n| format!("{{a}}{n}")).collect();
    let mset = format!("MSET {} v\r\n", keys.join(" v "));
    let mget = format!("MGET {}\r\n", keys.join(" "));
    let cases = [
        (&mset, "SET {a}other w", Some("+OK\r\n")),
        (&mset, "EXISTS {a}one {a}other", Some(":0\r\n")),
        (&mset, "GET {a}0", None),
        (&mset, "EXISTS {a}other {a}2999", None),
        (&mset, "EVAL \"return redis.call('get', '{a}2999')\" 1 {a}other", None),
        (&mset, "SORT {a}other BY {a}*", None),
        (&mget, "GET {a}2999", Some("$-1\r\n")),
        (&mget, "SET {a}other w", Some("+OK\r\n")),
        (&mget, "SET {a}2999 w", None),
    ];
    for (long, short, early_reply) in cases {
        let mut harness = ShardHarness::new(SimConfig::default());
        let [running, waiting, other] = [0, 1, 2].map(|conn_index| harness.open(conn_index));
        for (conn, request) in [(running, long), (waiting, long), (other, &format!("{short}\r\n"))]
        {
            harness.send(conn, request.as_bytes());
            (0..2).for_each(|_| harness.turn());
        }
        assert!(harness.replies(running).is_empty(), "the long command finished before {short}");
        assert_eq!(harness.replies(other), early_reply.unwrap_or_default().as_bytes(), "{short}");
        (0..60).for_each(|_| harness.turn());
        assert!([running, waiting, other].iter().all(|it| !harness.replies(*it).is_empty()));
    }
}

#[test]
fn values_that_are_slow_to_decompress_are_read_in_slices() {
    const VALUE_LEN: usize = 4096;
    let compression = Compression { codec: Codec::Lz4, threshold_bytes: 64 };
    let mut harness = ShardHarness::new(SimConfig { compression, ..SimConfig::default() });
    let conn = harness.open(0);
    let value = "v".repeat(VALUE_LEN);
    let few = VALUE_BYTES_PER_OP_MAX / VALUE_LEN;
    for count in [few, OPS_PER_SLICE_MAX + 1] {
        let keys: Vec<String> = (0..count).map(|n| format!("k{n}")).collect();
        for key in &keys {
            let request = format!("SET {key} {value}\r\n");
            harness.send(conn, request.as_bytes());
            harness.turn();
        }
        harness.replies(conn).clear();
        assert_eq!(harness.shard().store.engine().stats().compressed_items, count as u64);
        let request = format!("MGET {}\r\n", keys.join(" "));
        harness.send(conn, request.as_bytes());
        harness.turn();
        let at_once = !harness.replies(conn).is_empty();
        assert_eq!(at_once, count == few, "{count} values");
        while harness.replies(conn).is_empty() {
            harness.turn();
        }
        let expected =
            format!("*{count}\r\n") + &format!("${VALUE_LEN}\r\n{value}\r\n").repeat(count);
        assert!(*harness.replies(conn) == expected.as_bytes());
        harness.replies(conn).clear();
    }
}
