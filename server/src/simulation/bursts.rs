//! Many writes at once, so that changes gather over several turns: each that was confirmed lasts, whatever happens to the
//! nodes.

use std::collections::VecDeque;

use rand::Rng;
use rand::rngs::SmallRng;

use super::actor::{Actor, Answer, Words, words};
use super::cluster::World;
use super::seeds::each_seed;
use crate::limits::GATHERED_CHANGES_MIN;

const KEYS: usize = 50;
const BURSTS: usize = 20;
/// Enough for each shard of each node to gather.
const WRITES_MAX: u64 = 30 * GATHERED_CHANGES_MIN;

/// Counts up keys of its own.
struct Counter {
    name: usize,
    left: usize,
    /// The keys whose answers are due.
    awaited: VecDeque<usize>,
    /// The highest number that was confirmed for each key, in earlier bursts and in all.
    before: [i64; KEYS],
    highest: [i64; KEYS],
}

impl Actor for Counter {
    fn speak(&mut self, rng: &mut SmallRng, _: u64) -> Option<Vec<Words>> {
        if !self.awaited.is_empty() {
            return Some(Vec::new());
        }
        if self.left == 0 {
            assert!(self.highest.iter().any(|number| *number > 0), "nothing was confirmed");
            return None;
        }
        (self.left, self.before) = (self.left - 1, self.highest);
        self.awaited =
            (0..rng.random_range(1..WRITES_MAX)).map(|_| rng.random_range(0..KEYS)).collect();
        Some(self.awaited.iter().map(|key| words(&format!("INCR {}:{key}", self.name))).collect())
    }

    fn hear(&mut self, answer: Answer, _: u64) {
        let key = self.awaited.pop_front().expect("an answer to a request");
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
fn no_confirmed_write_of_a_burst_is_lost() {
    each_seed("bursts", 6, |seed| {
        let mut world = World::new(seed);
        world.run_until("the beginning", World::is_whole);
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
