//! The numbers that put all message batches of a node in one order.
//!
//! ```text
//! sender    enqueue all batches ─► mark them complete ─► draw their number
//! receiver  draw a horizon ─► run all batches numbered below it
//! ```
//!
//! A batch that is not complete when a receiver looks will be numbered above that receiver's
//! horizon. A receiver that finds one complete but not numbered draws the number itself, so no
//! shard waits for another.

use crossbeam_utils::CachePadded;

use crate::atomic::AtomicU64;
use crate::atomic::Ordering::{AcqRel, Acquire, Release};

const INCOMPLETE: u64 = 0;
const COMPLETE: u64 = 1;
const FIRST_NUMBER: u64 = 2;

/// The node-wide counter.
#[derive(Debug)]
pub struct Counter(CachePadded<AtomicU64>);

impl Default for Counter {
    fn default() -> Self {
        Self(AtomicU64::new(FIRST_NUMBER).into())
    }
}

impl Counter {
    /// A number above all that were drawn before. The caller sees what their drawers had written.
    #[inline]
    pub fn draw(&self) -> u64 {
        self.0.fetch_add(1, AcqRel)
    }
}

/// The number of the batches that were sent together. It begins as `INCOMPLETE`.
#[derive(Debug, Default)]
pub struct BatchNumber(AtomicU64);

impl BatchNumber {
    /// Numbers the batches, all of which must be in their mailboxes.
    #[inline]
    pub fn complete(&self, counter: &Counter) {
        self.0.swap(COMPLETE, Release);
        self.get(counter);
    }

    /// Whether all batches are in their mailboxes.
    #[inline]
    pub fn is_complete(&self) -> bool {
        self.0.load(Acquire) != INCOMPLETE
    }

    /// The number; `None` while the sender has not enqueued all batches.
    #[inline]
    pub fn get(&self, counter: &Counter) -> Option<u64> {
        match self.0.load(Acquire) {
            INCOMPLETE => None,
            COMPLETE => {
                let drawn = counter.draw();
                let first = self.0.compare_exchange(COMPLETE, drawn, AcqRel, Acquire);
                Some(first.map_or_else(|earlier| earlier, |_| drawn))
            }
            number => Some(number),
        }
    }
}

#[cfg(test)]
mod tests {
    use loom::sync::Arc;
    use loom::thread;

    use super::*;
    use crate::AtomicShardSet;

    #[derive(Default)]
    struct Node {
        counter: Counter,
        number: BatchNumber,
        senders: [AtomicShardSet; 2],
    }

    /// Returns the receiver's horizon, and the batch's number if it has found one.
    fn receive(node: &Node, receiver: usize) -> (u64, Option<u64>) {
        let horizon = node.counter.draw();
        let has_batch = !node.senders[receiver].take().is_empty();
        (horizon, has_batch.then(|| node.number.get(&node.counter)).flatten())
    }

    #[test]
    fn every_receiver_finds_the_batches_below_its_horizon_under_one_number() {
        let mut model = loom::model::Builder::new();
        model.preemption_bound = Some(3);
        model.check(|| {
            let node = Arc::new(Node::default());
            let receivers = [0, 1].map(|receiver| {
                let node = node.clone();
                thread::spawn(move || receive(&node, receiver))
            });
            node.senders.iter().for_each(|senders| senders.insert(2));
            node.number.complete(&node.counter);
            let number = node.number.get(&node.counter).expect("it is complete");
            for receiver in receivers {
                match receiver.join().unwrap() {
                    (_, Some(found)) => assert_eq!(found, number),
                    (horizon, None) => assert!(number > horizon),
                }
            }
        });
    }
}
