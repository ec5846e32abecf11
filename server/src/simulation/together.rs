//! Tests that multi-key writes within a slot stay atomic under node faults: a reader sees all of
//! them or none.

use rand::Rng;
use rand::rngs::SmallRng;

use super::actor::{Actor, Answer, Words, words};
use super::cluster::World;
use super::seeds::each_seed;
use crate::limits::COMMANDS_PER_ROUND_MAX;

/// Number of key sets, each in its own slot.
const SLOTS: usize = 4;
const KEYS: usize = 3;
const DEEDS: usize = 40;

/// Sets all keys of a slot to the same number by MSET, a transaction or a script, or reads them.
struct Matcher {
    left: usize,
    /// The number of outstanding replies, and whether the last one contains the values.
    awaits: (usize, bool),
}

fn keys(slot: usize) -> Vec<String> {
    (0..KEYS).map(|key| format!("{{{slot}}}{key}")).collect()
}

impl Matcher {
    fn write(rng: &mut SmallRng) -> Vec<Words> {
        let (keys, number) = (keys(rng.random_range(0..SLOTS)), rng.random_range(0..1_000_000));
        let set = |key: &String| words(&format!("SET {key} {number}"));
        match rng.random_range(0..3) {
            0 => {
                let pairs: Vec<String> = keys.iter().map(|key| format!("{key} {number}")).collect();
                vec![words(&format!("MSET {}", pairs.join(" ")))]
            }
            1 => {
                // Enough commands that the last writes are planned in a later round.
                let mut all = vec![words("MULTI"), set(&keys[0])];
                all.extend(vec![words(&format!("GET {}", keys[0])); COMMANDS_PER_ROUND_MAX]);
                all.extend(keys[1..].iter().map(set));
                all.push(words("EXEC"));
                all
            }
            _ => {
                // The script reads other slots in between, so it may need another shard of the
                // node.
                let mut script = words("EVAL");
                let text = "for at = 2, #ARGV do redis.call('set', ARGV[at], ARGV[1]) \
                            redis.pcall('get', 'key:' .. at) end";
                script.extend([text.as_bytes().to_vec(), b"1".to_vec(), keys[0].clone().into()]);
                script.push(number.to_string().into_bytes());
                script.extend(keys.into_iter().map(String::into_bytes));
                vec![script]
            }
        }
    }
}

impl Actor for Matcher {
    fn speak(&mut self, rng: &mut SmallRng, _: u64) -> Option<Vec<Words>> {
        if self.awaits.0 > 0 {
            return Some(Vec::new());
        }
        if self.left == 0 {
            return None;
        }
        self.left -= 1;
        let reads = rng.random_bool(0.5);
        let requests = match reads {
            true => vec![words(&format!("MGET {}", keys(rng.random_range(0..SLOTS)).join(" ")))],
            false => Self::write(rng),
        };
        self.awaits = (requests.len(), reads);
        Some(requests)
    }

    fn hear(&mut self, answer: Answer, _: u64) {
        self.awaits.0 -= 1;
        if self.awaits.1
            && let Answer::Array(values) = &answer
        {
            assert!(values.iter().all(|value| *value == values[0]), "partial write: {values:?}");
        }
    }

    fn cut_off(&mut self, _: u64) {
        self.awaits.0 = 0;
    }

    fn satisfied(&self) -> bool {
        self.awaits.0 == 0
    }
}

#[test]
fn writes_within_a_slot_survive_atomically() {
    each_seed("slot atomicity", 60, |seed| {
        let mut world = World::new(seed);
        // The previous release does not support compound changes.
        world.old = None;
        world.run_until("cluster formation", World::is_whole);
        (0..4).for_each(|_| world.connect(Matcher { left: DEEDS, awaits: (0, false) }));
        world.work_amid_troubles(6_000);
    });
}
