//! Write bursts large enough that replication coalesces changes over several turns. Every
//! acknowledged write must survive node faults.

use std::collections::VecDeque;

use rand::Rng;
use rand::rngs::SmallRng;

use super::actor::{Actor, Answer, Words, words};
use super::cluster::World;
use super::seeds::each_seed;
use crate::limits::GATHERED_CHANGES_MIN;

const KEYS: usize = 50;
const BURSTS: usize = 20;
/// Enough writes to trigger coalescing on every shard of every node.
const WRITES_MAX: u64 = 30 * GATHERED_CHANGES_MIN;

/// Increments keys that no other client uses.
struct Counter {
    name: usize,
    left: usize,
    /// The keys of the outstanding requests.
    awaited: VecDeque<usize>,
    /// The highest acknowledged value of each key: before the current burst, and including it.
    before: [i64; KEYS],
    highest: [i64; KEYS],
}

impl Actor for Counter {
    fn speak(&mut self, rng: &mut SmallRng, _: u64) -> Option<Vec<Words>> {
        if !self.awaited.is_empty() {
            return Some(Vec::new());
        }
        if self.left == 0 {
            assert!(self.highest.iter().any(|number| *number > 0), "nothing was acknowledged");
            return None;
        }
        (self.left, self.before) = (self.left - 1, self.highest);
        self.awaited =
            (0..rng.random_range(1..WRITES_MAX)).map(|_| rng.random_range(0..KEYS)).collect();
        Some(self.awaited.iter().map(|key| words(&format!("INCR {}:{key}", self.name))).collect())
    }

    fn hear(&mut self, answer: Answer, _: u64) {
        let key = self.awaited.pop_front().expect("a reply to a request");
        let Answer::Integer(number) = answer else { return };
        assert!(number > self.before[key], "{number} after {}", self.before[key]);
        self.highest[key] = self.highest[key].max(number);
    }

    fn cut_off(&mut self, _: u64) {
        self.awaited.clear();
    }

    fn satisfied(&self) -> bool {
        self.awaited.is_empty()
    }
}

#[test]
fn no_acknowledged_write_of_a_burst_is_lost() {
    each_seed("bursts", 6, |seed| {
        let mut world = World::new(seed);
        world.run_until("cluster formation", World::is_whole);
        for name in 0..3 {
            let (before, highest) = ([0; KEYS], [0; KEYS]);
            world.connect(Counter {
                name,
                left: BURSTS,
                awaited: VecDeque::new(),
                before,
                highest,
            });
        }
        world.work_amid_troubles(4_000);
        world.recover_and_check_copies();
    });
}
