//! Tests partially received large requests: their memory is accounted, bounded and freed
//! incrementally.

use velodrome_engine::limits::STEP_BYTES_MAX;
use velodrome_net::ConnId;

use super::node::Weather;
use super::stage::Stage;
use crate::limits::{ADMITTED_MS_MAX, STUCK_MS_MIN};

const VALUE_LEN: usize = 8 << 20;
const PIECE_LEN: usize = 256 << 10;

fn stage(client_memory_bytes_max: u64) -> Stage {
    let mut stage = Stage::new(Weather { quota_bytes: 64 << 20, ..Weather::default() });
    stage.shard().set_client_memory_max(client_memory_bytes_max);
    stage
}

impl Stage {
    fn send_piece(&mut self, conn: ConnId) {
        self.send(conn, &[b'v'; PIECE_LEN]);
    }

    /// Sends the beginning of a request that sets a large value.
    fn begin(&mut self, conn: ConnId) {
        self.send(conn, format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${VALUE_LEN}\r\n").as_bytes());
        self.turn();
    }

    /// Lets the shard free memory. Returns how many turns that took.
    fn settle(&mut self) -> usize {
        let now_ms = self.shard().moment.now_ms;
        let turns = (1..).find(|_| !self.shard().engine.maintain(now_ms, 1).more);
        let longest = self.shard().engine.stats().longest_step.bytes;
        assert!(longest <= STEP_BYTES_MAX, "{longest} bytes in a step");
        assert_eq!(self.shard().engine.pinned_bytes(), 0);
        turns.expect("the loop ends")
    }
}

#[test]
fn partial_request_of_a_closed_client_is_accounted_and_freed_incrementally() {
    const PIECES: usize = VALUE_LEN / PIECE_LEN / 2;
    for dies_with_its_last_bytes in [false, true] {
        let mut stage = stage(u64::MAX);
        let conn = stage.open(0);
        stage.begin(conn);
        for number in 1..=PIECES {
            stage.send_piece(conn);
            if number == PIECES && dies_with_its_last_bytes {
                stage.shard().closed(conn);
            }
            stage.turn();
            stage.tick();
            let counted = stage.shard().sessions.memory.bytes;
            // The turn in which the connection closes already frees some memory.
            let is_there = number < PIECES || !dies_with_its_last_bytes;
            assert!(!is_there || counted >= number * PIECE_LEN, "{counted} after {number} chunks");
            assert!(
                counted <= number * PIECE_LEN + 8192,
                "a value takes no memory before it arrives"
            );
        }
        if !dies_with_its_last_bytes {
            stage.shard().closed(conn);
            stage.tick();
            assert!(stage.shard().sessions.memory.bytes >= PIECES * PIECE_LEN, "freed too early");
        }
        let turns = stage.settle();
        let steps = PIECES * PIECE_LEN / STEP_BYTES_MAX;
        assert!(dies_with_its_last_bytes || turns >= steps, "freed in {turns} steps");
        stage.tick();
        assert_eq!(stage.shard().sessions.memory.bytes, 0);
        assert_eq!(stage.shard().engine.stats().large_bytes, 0);
    }
}

#[test]
fn stalled_client_is_closed_under_client_memory_pressure() {
    let mut stage = stage(1 << 20);
    let conns: Vec<ConnId> = (0..3).map(|place| stage.open(place)).collect();
    for conn in &conns {
        stage.begin(*conn);
        (0..3).for_each(|_| stage.send_piece(*conn));
        stage.turn();
        stage.tick();
    }
    assert_eq!(stage.reap(&conns), 0, "a peer was closed too early");
    // The first client is admitted and expected to keep sending; the others are paused.
    for _ in 0..3 {
        stage.wait(STUCK_MS_MIN);
        stage.tick();
        stage.turn();
        stage.reap(&conns);
        stage.settle();
    }
    stage.tick();
    stage.turn();
    assert!(
        stage.shard().sessions.memory.bytes <= 1 << 20,
        "{}",
        stage.shard().sessions.memory.bytes
    );
    assert!(stage.shard().sessions.count >= 1, "nothing is evicted once the limit is met");
    let left: Vec<ConnId> = conns.into_iter().filter(|conn| stage.reads(*conn)).collect();
    assert_eq!(left.len(), stage.shard().sessions.count, "the remaining clients are read from");
}

#[test]
fn large_requests_are_admitted_one_by_one_under_client_memory_pressure() {
    const CLIENTS: usize = 8;
    const LIMIT: usize = VALUE_LEN;
    let mut stage = stage(LIMIT as u64);
    let conns: Vec<ConnId> = (0..CLIENTS as u32).map(|place| stage.open(place)).collect();
    conns.iter().for_each(|conn| stage.begin(*conn));
    let mut left = [VALUE_LEN / PIECE_LEN; CLIENTS];
    for turn in 0.. {
        assert!(turn < 1000, "{left:?}");
        for (conn, left) in conns.iter().zip(&mut left) {
            if *left > 0 && stage.reads(*conn) {
                stage.send_piece(*conn);
                *left -= 1;
                if *left == 0 {
                    stage.send(*conn, b"\r\n");
                }
            }
        }
        stage.turn();
        stage.settle();
        if turn % 10 == 0 {
            stage.tick();
            let most = LIMIT + VALUE_LEN + (CLIENTS + 1) * PIECE_LEN;
            assert!(
                stage.shard().sessions.memory.bytes <= most,
                "{}",
                stage.shard().sessions.memory.bytes
            );
        }
        let answered = |conn: &ConnId| stage.replies(*conn) == b"+OK\r\n";
        if conns.iter().all(answered) {
            break;
        }
        stage.wait(1);
    }
    stage.tick();
    stage.turn();
    assert!(conns.iter().all(|conn| stage.reads(*conn)), "all clients are read from again");
}

#[test]
fn slow_sender_that_blocks_others_is_closed() {
    let mut stage = stage(1 << 20);
    let conns: Vec<ConnId> = (0..2).map(|place| stage.open(place)).collect();
    conns.iter().for_each(|conn| stage.begin(*conn));
    for _ in 0..4 {
        conns.iter().for_each(|conn| stage.send_piece(*conn));
        stage.turn();
    }
    let slow = *conns.iter().find(|conn| stage.reads(**conn)).expect("one client is admitted");
    let until_ms = stage.shard().moment.now_ms + ADMITTED_MS_MAX;
    while stage.shard().moment.now_ms <= until_ms {
        assert_eq!(stage.reap(&conns), 0);
        stage.send(slow, b"v");
        stage.turn();
        stage.tick();
        stage.wait(STUCK_MS_MIN / 2);
    }
    assert_eq!(stage.reap(&[slow]), 1);
    stage.settle();
    stage.tick();
    stage.turn();
    let other = conns.into_iter().find(|conn| *conn != slow).expect("there are two");
    assert!(stage.reads(other), "the other client is admitted next");
}
