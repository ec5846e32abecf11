//! Tests that replies keep their order while they wait for durability or acknowledgements.
//!
//! A reply may wait for another shard, for an fsync of the append-only log, or for replica
//! acknowledgements. All three use the same reply queue. The test injects these events.

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::seeds::each_seed;
use crate::session::replies::{Ready, ReplyQueue};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    /// A reply from another shard.
    Answer,
    /// The append-only log being durable up to this position.
    Durable(u64),
    /// This number of replicas having acknowledged the position.
    Acknowledged(u64, usize),
}

/// The positions reached by the append-only log and the replicas.
#[derive(Debug, Default)]
struct Progress {
    written: u64,
    durable: u64,
    replicas: [u64; 3],
}

impl Progress {
    fn allows(&self, wait: Wait, rng: &mut SmallRng) -> bool {
        match wait {
            Wait::Answer => rng.random_ratio(1, 4),
            Wait::Durable(position) => self.durable >= position,
            Wait::Acknowledged(position, count) => {
                self.replicas.iter().filter(|at| **at >= position).count() >= count
            }
        }
    }

    /// Advances the durable position or one replica.
    fn advance(&mut self, rng: &mut SmallRng) {
        let further = |at: u64, rng: &mut SmallRng| rng.random_range(at..=self.written);
        match rng.random_range(0..4) {
            0 => self.durable = further(self.durable, rng),
            n => self.replicas[n - 1] = further(self.replicas[n - 1], rng),
        }
    }
}

fn reply(number: u64) -> Ready {
    Ready { bytes: format!("{number} ").into_bytes(), values: Vec::new() }
}

/// Sends requests that wait for random reasons, and checks the order of their replies.
fn check(seed: u64) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let (mut queue, mut progress) = (ReplyQueue::default(), Progress::default());
    let mut waiting: Vec<(u32, u64, Wait)> = Vec::new();
    let (mut heard, mut expected) = (String::new(), String::new());
    let mut number = 0;
    while number < 200 || !waiting.is_empty() {
        if number < 200 && rng.random_ratio(1, 3) {
            number += 1;
            progress.written += 1;
            let wait = match rng.random_range(0..4) {
                0 => Some(Wait::Answer),
                1 => Some(Wait::Durable(progress.written)),
                2 => Some(Wait::Acknowledged(progress.written, rng.random_range(1..=2))),
                _ => None,
            };
            let silent = rng.random_ratio(1, 8);
            if !silent {
                expected.push_str(&format!("{number} "));
            }
            match wait {
                Some(wait) => waiting.push((queue.reserve(silent, 0, false), number, wait)),
                None if silent => {}
                None if queue.is_empty() => heard.push_str(&format!("{number} ")),
                None => {
                    let start = queue.behind().len();
                    queue.behind().extend_from_slice(&reply(number).bytes);
                    queue.push(start, None);
                }
            }
        } else {
            progress.advance(&mut rng);
        }
        let due = waiting.iter().position(|(_, _, wait)| progress.allows(*wait, &mut rng));
        if let Some(at) = due {
            let (place, number, _) = waiting.remove(at);
            if queue.is_front(place) && rng.random_ratio(1, 2) {
                queue.drop_front();
                heard.push_str(&format!("{number} "));
            } else {
                queue.fill(place, reply(number));
                assert!(!queue.fill(place, reply(number)), "an entry is filled once");
            }
        }
        let mut hear = |bytes: &[u8]| heard.push_str(str::from_utf8(bytes).expect("valid UTF-8"));
        loop {
            if let Some(ready) = queue.pop_early() {
                hear(&ready.bytes);
            } else if !queue.pop_behind(|bytes, _| hear(bytes)) {
                break;
            }
        }
        assert!(expected.starts_with(&heard), "{heard} is not the start of {expected}");
        assert_eq!(queue.is_empty(), waiting.is_empty(), "only a waiting entry blocks the queue");
    }
    assert_eq!(heard, expected);
    assert!(queue.is_empty() && queue.ready_bytes() == 0);
}

#[test]
fn replies_keep_their_order_whatever_they_wait_for() {
    each_seed("durability", 2000, check);
}
