//! Tests that replies keep their order while they wait for durability or acknowledgements.
//!
//! A reply may wait for another shard, for an fsync of the append-only log, or for replica
//! acknowledgements. All three use the same reply queue. The test injects these events.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_ids::ShardId;
use velodrome_transactions::Reply;

use super::seeds::each_seed;
use crate::session::replies::ReplyQueue;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    /// A reply from another shard.
    OtherShard,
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
            Wait::OtherShard => rng.random_ratio(1, 4),
            Wait::Durable(position) => self.durable >= position,
            Wait::Acknowledged(position, count) => {
                self.replicas.iter().filter(|at| **at >= position).count() >= count
            }
        }
    }

    /// Advances the durable position or one replica.
    fn advance(&mut self, rng: &mut SmallRng) {
        let advanced = |at: u64, rng: &mut SmallRng| rng.random_range(at..=self.written);
        match rng.random_range(0..4) {
            0 => self.durable = advanced(self.durable, rng),
            n => self.replicas[n - 1] = advanced(self.replicas[n - 1], rng),
        }
    }
}

fn reply(number: u64) -> Reply {
    Reply { bytes: format!("{number} ").into_bytes(), values: Vec::new() }
}

/// Sends requests that wait for random reasons, and checks the order of their replies.
fn check(seed: u64) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut queue = ReplyQueue::default();
    let mut progress = Progress::default();
    let mut waiting: Vec<(u32, u64, Wait)> = Vec::new();
    let mut received = String::new();
    let mut expected = String::new();
    let mut number = 0;
    while number < 200 || !waiting.is_empty() {
        if number < 200 && rng.random_ratio(1, 3) {
            number += 1;
            progress.written += 1;
            let wait = match rng.random_range(0..4) {
                0 => Some(Wait::OtherShard),
                1 => Some(Wait::Durable(progress.written)),
                2 => Some(Wait::Acknowledged(progress.written, rng.random_range(1..=2))),
                _ => None,
            };
            let suppressed = rng.random_ratio(1, 8);
            if !suppressed {
                expected.push_str(&format!("{number} "));
            }
            match wait {
                Some(wait) => {
                    waiting.push((queue.reserve(suppressed, ShardId::FIRST, false), number, wait))
                }
                None if suppressed => {}
                None if queue.is_empty() => received.push_str(&format!("{number} ")),
                None => {
                    let start = queue.buffer().len();
                    queue.buffer().extend_from_slice(&reply(number).bytes);
                    queue.push(start, None);
                }
            }
        } else {
            progress.advance(&mut rng);
        }
        let due = waiting.iter().position(|(_, _, wait)| progress.allows(*wait, &mut rng));
        if let Some(at) = due {
            let (reply_index, number, _) = waiting.remove(at);
            if queue.is_front(reply_index) && rng.random_ratio(1, 2) {
                queue.drop_front();
                received.push_str(&format!("{number} "));
            } else {
                queue.fill(reply_index, reply(number));
                assert!(!queue.fill(reply_index, reply(number)), "an entry is filled once");
            }
        }
        let mut receive =
            |bytes: &[u8]| received.push_str(str::from_utf8(bytes).expect("valid UTF-8"));
        loop {
            if let Some(ready) = queue.pop_early() {
                receive(&ready.bytes);
            } else if !queue.pop_buffered(|bytes, _| receive(bytes)) {
                break;
            }
        }
        assert!(expected.starts_with(&received), "{received} is not the start of {expected}");
        assert_eq!(queue.is_empty(), waiting.is_empty(), "only a waiting entry blocks the queue");
    }
    assert_eq!(received, expected);
    assert!(queue.is_empty() && queue.ready_bytes() == 0);
}

#[test]
fn replies_keep_their_order_whatever_they_wait_for() {
    each_seed("durability", 2000, check);
}
