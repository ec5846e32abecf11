//! Tests that multi-key writes within a slot stay atomic under node faults: a reader sees all of
//! them or none.

use rand::RngExt;
use rand::rngs::SmallRng;
use velodrome_transactions::COMMANDS_PER_ROUND_MAX;

use super::actor::{Actor, Argv, Reply, argv};
use super::cluster::SimCluster;
use super::seeds::each_seed;

/// Number of key sets, each in its own slot.
const SLOTS: usize = 4;
const KEYS: usize = 3;
const OPERATIONS: usize = 40;

/// Sets all keys of a slot to the same number by MSET, a transaction or a script, or reads them.
struct SlotWriter {
    operations_left: usize,
    /// The number of outstanding replies, and whether the last one contains the values.
    pending: (usize, bool),
}

fn keys(slot: usize) -> Vec<String> {
    (0..KEYS).map(|key| format!("{{{slot}}}{key}")).collect()
}

impl SlotWriter {
    fn write(rng: &mut SmallRng) -> Vec<Argv> {
        let keys = keys(rng.random_range(0..SLOTS));
        let number = rng.random_range(0..1_000_000);
        let set = |key: &String| argv(&format!("SET {key} {number}"));
        match rng.random_range(0..3) {
            0 => {
                let pairs: Vec<String> = keys.iter().map(|key| format!("{key} {number}")).collect();
                vec![argv(&format!("MSET {}", pairs.join(" ")))]
            }
            1 => {
                // Enough commands that the last writes are planned in a later round.
                let mut all = vec![argv("MULTI"), set(&keys[0])];
                all.extend(vec![argv(&format!("GET {}", keys[0])); COMMANDS_PER_ROUND_MAX]);
                all.extend(keys[1..].iter().map(set));
                all.push(argv("EXEC"));
                all
            }
            _ => {
                // The script reads other slots in between, so it may need another shard of the
                // node.
                let mut script = argv("EVAL");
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

impl Actor for SlotWriter {
    fn next_requests(&mut self, rng: &mut SmallRng, _: u64) -> Option<Vec<Argv>> {
        if self.pending.0 > 0 {
            return Some(Vec::new());
        }
        if self.operations_left == 0 {
            return None;
        }
        self.operations_left -= 1;
        let reads = rng.random_bool(0.5);
        let requests = match reads {
            true => vec![argv(&format!("MGET {}", keys(rng.random_range(0..SLOTS)).join(" ")))],
            false => Self::write(rng),
        };
        self.pending = (requests.len(), reads);
        Some(requests)
    }

    fn on_reply(&mut self, reply: Reply, _: u64) {
        self.pending.0 -= 1;
        if self.pending.1
            && let Reply::Array(values) = &reply
        {
            assert!(values.iter().all(|value| *value == values[0]), "partial write: {values:?}");
        }
    }

    fn on_disconnect(&mut self, _: u64) {
        self.pending.0 = 0;
    }

    fn has_all_replies(&self) -> bool {
        self.pending.0 == 0
    }
}

#[test]
fn writes_within_a_slot_survive_atomically() {
    each_seed("slot atomicity", 4, |seed| {
        let mut sim = SimCluster::new(seed);
        sim.run_until("cluster formation", SimCluster::is_fully_replicated);
        (0..4).for_each(|_| {
            sim.connect(SlotWriter { operations_left: OPERATIONS, pending: (0, false) })
        });
        sim.run_with_faults(6_000);
    });
}
