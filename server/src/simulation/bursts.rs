//! Write bursts large enough that replication coalesces changes over several turns. Every
//! acknowledged write must survive node faults.

use std::collections::VecDeque;

use rand::RngExt;
use rand::rngs::SmallRng;

use super::actor::{Actor, Argv, Reply, argv};
use super::cluster::{SimCluster, chunk_bytes_for};
use super::seeds::each_seed;
use crate::limits::COALESCE_CHANGES_MIN;

const KEYS: usize = 50;
const BURSTS: usize = 20;
/// Enough writes to trigger coalescing on every shard of every node.
const WRITES_MAX: u64 = 30 * COALESCE_CHANGES_MIN;
/// A link sends one chunk in a turn. With smaller ones it is too slow for a burst to have its replies in time.
const CHUNK_BYTES_MIN: usize = 200;

/// Increments keys that no other client uses.
struct Counter {
    id: usize,
    bursts_left: usize,
    /// The keys of the outstanding requests.
    pending: VecDeque<usize>,
    /// The highest acknowledged value of each key: before the current burst, and including it.
    before: [i64; KEYS],
    highest: [i64; KEYS],
}

impl Actor for Counter {
    fn next_requests(&mut self, rng: &mut SmallRng, _: u64) -> Option<Vec<Argv>> {
        if !self.pending.is_empty() {
            return Some(Vec::new());
        }
        if self.bursts_left == 0 {
            assert!(self.highest.iter().any(|number| *number > 0), "nothing was acknowledged");
            return None;
        }
        (self.bursts_left, self.before) = (self.bursts_left - 1, self.highest);
        self.pending =
            (0..rng.random_range(1..WRITES_MAX)).map(|_| rng.random_range(0..KEYS)).collect();
        Some(self.pending.iter().map(|key| argv(&format!("INCR {}:{key}", self.id))).collect())
    }

    fn on_reply(&mut self, reply: Reply, _: u64) {
        let key = self.pending.pop_front().expect("a reply to a request");
        let Reply::Integer(number) = reply else { return };
        assert!(number > self.before[key], "{number} after {}", self.before[key]);
        self.highest[key] = self.highest[key].max(number);
    }

    fn on_disconnect(&mut self, _: u64) {
        self.pending.clear();
    }

    fn has_all_replies(&self) -> bool {
        self.pending.is_empty()
    }
}

#[test]
fn no_acknowledged_write_of_a_burst_is_lost() {
    each_seed("bursts", 6, |seed| {
        let mut sim =
            SimCluster::with_options(seed, false, chunk_bytes_for(seed).max(CHUNK_BYTES_MIN));
        sim.run_until("cluster formation", SimCluster::is_fully_replicated);
        for id in 0..3 {
            let before = [0; KEYS];
            let highest = [0; KEYS];
            sim.connect(Counter {
                id,
                bursts_left: BURSTS,
                pending: VecDeque::new(),
                before,
                highest,
            });
        }
        sim.run_with_faults(4_000);
        sim.recover_and_check_replicas();
    });
}
