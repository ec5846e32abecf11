//! Tests partially received large requests: their memory is accounted, bounded and freed
//! incrementally.

use velodrome_engine::limits::STEP_BYTES_MAX;
use velodrome_net::ConnId;
use velodrome_protocol::resp::encode_command;

use super::harness::ShardHarness;
use super::node::SimConfig;
use crate::limits::{
    ADMITTED_MS_MAX, COPIED_ARGUMENTS_MAX, STUCK_MS_MIN, STUCK_TICKS_MIN, TURN_SLICE_NS_MAX,
};
use crate::transaction::arguments::Arguments;
use crate::transaction::job::Work;

const VALUE_LEN: usize = 8 << 20;
const CHUNK_LEN: usize = 256 << 10;

fn harness(client_memory_bytes_max: u64) -> ShardHarness {
    let mut harness =
        ShardHarness::new(SimConfig { quota_bytes: 64 << 20, ..SimConfig::default() });
    harness.shard().env.set_client_memory_max(client_memory_bytes_max);
    harness
}

impl ShardHarness {
    fn send_chunk(&mut self, conn: ConnId) {
        self.send(conn, &[b'v'; CHUNK_LEN]);
    }

    /// Sends the beginning of a request that sets a large value.
    fn begin_large_set(&mut self, conn: ConnId) {
        self.send(conn, format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${VALUE_LEN}\r\n").as_bytes());
        self.turn();
    }

    /// Lets the shard free memory. Returns how many turns that took.
    fn drain_frees(&mut self) -> usize {
        let now_ms = self.shard().env.ctx.now_ms;
        let turns = (1..).find(|_| !self.shard().store.engine_mut().maintain(now_ms, 1).more);
        let longest = self.shard().store.engine().stats().longest_step.bytes;
        assert!(longest <= STEP_BYTES_MAX, "{longest} bytes in a step");
        assert_eq!(self.shard().store.engine().pinned_bytes(), 0);
        turns.expect("the loop ends")
    }
}

#[test]
fn requests_with_very_many_keys_are_read_in_place_and_keep_their_order() {
    const KEYS: usize = 3 * COPIED_ARGUMENTS_MAX;
    let keys: Vec<String> = (0..KEYS).map(|number| format!("key:{number:020}")).collect();
    let request = |name: &str, args_per_key| {
        let words = keys.iter().flat_map(|key| std::iter::repeat_n(key.as_bytes(), args_per_key));
        let mut bytes = Vec::new();
        encode_command(&mut bytes, &[name.as_bytes()].into_iter().chain(words).collect::<Vec<_>>());
        bytes
    };
    let requests = [request("MSET", 2), b"PING\r\n".into(), request("MGET", 1), request("DEL", 1)];
    let values: String = keys.iter().map(|key| format!("$24\r\n{key}\r\n")).collect();
    let expected = format!("+OK\r\n+PONG\r\n*{KEYS}\r\n{values}:{KEYS}\r\n");
    for chunk_len in [10_007, CHUNK_LEN] {
        let mut harness = harness(u64::MAX).with_clock_step(TURN_SLICE_NS_MAX / 4);
        let conn = harness.open(0);
        let bytes = requests.concat();
        let mut chunks = bytes.chunks(chunk_len);
        let mut replies = vec![];
        let mut was_in_place = false;
        for _ in 0..100_000 {
            if harness.is_reading(conn) {
                chunks.next().into_iter().for_each(|chunk| harness.send(conn, chunk));
            }
            harness.turn();
            replies.append(harness.replies(conn));
            let worker = &mut harness.shard().worker;
            if let Some(id) = worker.session(conn).unwrap().transaction() {
                let work = &worker.transaction(id).job.work;
                was_in_place |=
                    matches!(work, Work::Command { args: Arguments::InPlace { .. }, .. });
            }
            if replies.len() >= expected.len() {
                break;
            }
        }
        assert!(was_in_place && replies == expected.as_bytes(), "chunks of {chunk_len}");
        let now_ms = harness.shard().env.ctx.now_ms;
        assert!((0..100_000).any(|_| !harness.shard().store.engine_mut().maintain(now_ms, 1).more));
        assert_eq!(harness.shard().store.engine().pinned_bytes(), 0);
    }
}

#[test]
fn partial_request_of_a_closed_client_is_accounted_and_freed_incrementally() {
    const CHUNKS: usize = VALUE_LEN / CHUNK_LEN / 2;
    for closes_with_last_chunk in [false, true] {
        let mut harness = harness(u64::MAX);
        let conn = harness.open(0);
        harness.begin_large_set(conn);
        for number in 1..=CHUNKS {
            harness.send_chunk(conn);
            if number == CHUNKS && closes_with_last_chunk {
                harness.shard().closed(conn);
            }
            harness.turn();
            harness.tick();
            let counted = harness.shard().client_memory.bytes;
            // The turn in which the connection closes already frees some memory.
            let is_connected = number < CHUNKS || !closes_with_last_chunk;
            assert!(
                !is_connected || counted >= number * CHUNK_LEN,
                "{counted} after {number} chunks"
            );
            assert!(
                counted <= number * CHUNK_LEN + 8192,
                "a value takes no memory before it arrives"
            );
        }
        if !closes_with_last_chunk {
            harness.shard().closed(conn);
            harness.tick();
            assert!(harness.shard().client_memory.bytes >= CHUNKS * CHUNK_LEN, "freed too early");
        }
        let turns = harness.drain_frees();
        let steps = CHUNKS * CHUNK_LEN / STEP_BYTES_MAX;
        assert!(closes_with_last_chunk || turns >= steps, "freed in {turns} steps");
        harness.tick();
        assert_eq!(harness.shard().client_memory.bytes, 0);
        assert_eq!(harness.shard().store.engine().stats().large_bytes, 0);
    }
}

#[test]
fn a_long_turn_of_the_shard_does_not_count_against_a_reader() {
    let mut harness = harness(1 << 20);
    let conn = harness.open(0);
    harness.replies(conn).resize(VALUE_LEN, b'v');
    let closed = (0..=STUCK_TICKS_MIN).position(|_| {
        harness.tick();
        harness.advance_time(3 * STUCK_MS_MIN);
        harness.reap(&[conn]) == 1
    });
    assert_eq!(closed, Some(STUCK_TICKS_MIN.into()));
}

#[test]
fn stalled_client_is_closed_under_client_memory_pressure() {
    let mut harness = harness(1 << 20);
    let conns: Vec<ConnId> = (0..3).map(|conn_index| harness.open(conn_index)).collect();
    for conn in &conns {
        harness.begin_large_set(*conn);
        (0..3).for_each(|_| harness.send_chunk(*conn));
        harness.turn();
        harness.tick();
    }
    assert_eq!(harness.reap(&conns), 0, "a peer was closed too early");
    // The first client is admitted and expected to keep sending; the others are paused.
    for _ in 0..3 {
        harness.advance_time(STUCK_MS_MIN);
        harness.tick();
        harness.turn();
        harness.reap(&conns);
        harness.drain_frees();
    }
    harness.tick();
    harness.turn();
    assert!(
        harness.shard().client_memory.bytes <= 1 << 20,
        "{}",
        harness.shard().client_memory.bytes
    );
    assert!(
        harness.shard().worker.clients().count >= 1,
        "nothing is evicted once the limit is met"
    );
    let left: Vec<ConnId> = conns.into_iter().filter(|conn| harness.is_reading(*conn)).collect();
    assert_eq!(
        left.len(),
        harness.shard().worker.clients().count,
        "the remaining clients are read from"
    );
}

#[test]
fn large_requests_are_admitted_one_by_one_under_client_memory_pressure() {
    const CLIENTS: usize = 8;
    const LIMIT: usize = VALUE_LEN;
    let mut harness = harness(LIMIT as u64);
    let conns: Vec<ConnId> =
        (0..CLIENTS as u32).map(|conn_index| harness.open(conn_index)).collect();
    conns.iter().for_each(|conn| harness.begin_large_set(*conn));
    let mut left = [VALUE_LEN / CHUNK_LEN; CLIENTS];
    for turn in 0.. {
        assert!(turn < 1000, "{left:?}");
        for (conn, left) in conns.iter().zip(&mut left) {
            if *left > 0 && harness.is_reading(*conn) {
                harness.send_chunk(*conn);
                *left -= 1;
                if *left == 0 {
                    harness.send(*conn, b"\r\n");
                }
            }
        }
        harness.turn();
        harness.drain_frees();
        if turn % 10 == 0 {
            harness.tick();
            let bytes_max = LIMIT + VALUE_LEN + (CLIENTS + 1) * CHUNK_LEN;
            assert!(
                harness.shard().client_memory.bytes <= bytes_max,
                "{}",
                harness.shard().client_memory.bytes
            );
        }
        let has_reply = |conn: &ConnId| harness.replies(*conn) == b"+OK\r\n";
        if conns.iter().all(has_reply) {
            break;
        }
        harness.advance_time(1);
    }
    harness.tick();
    harness.turn();
    assert!(conns.iter().all(|conn| harness.is_reading(*conn)), "all clients are read from again");
}

#[test]
fn slow_sender_that_blocks_others_is_closed() {
    let mut harness = harness(1 << 20);
    let conns: Vec<ConnId> = (0..2).map(|conn_index| harness.open(conn_index)).collect();
    conns.iter().for_each(|conn| harness.begin_large_set(*conn));
    for _ in 0..4 {
        conns.iter().for_each(|conn| harness.send_chunk(*conn));
        harness.turn();
    }
    let slow =
        *conns.iter().find(|conn| harness.is_reading(**conn)).expect("one client is admitted");
    let until_ms = harness.shard().env.ctx.now_ms + ADMITTED_MS_MAX;
    while harness.shard().env.ctx.now_ms <= until_ms {
        assert_eq!(harness.reap(&conns), 0);
        harness.send(slow, b"v");
        harness.turn();
        harness.tick();
        harness.advance_time(STUCK_MS_MIN / 2);
    }
    assert_eq!(harness.reap(&[slow]), 1);
    harness.drain_frees();
    harness.tick();
    harness.turn();
    let other = conns.into_iter().find(|conn| *conn != slow).expect("there are two");
    assert!(harness.is_reading(other), "the other client is admitted next");
}
