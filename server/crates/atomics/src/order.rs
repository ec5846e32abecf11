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
/// With the count of the sender's sends, so that a late receiver cannot number a later one.
const COMPLETE: u64 = 1 << 63;
const FIRST_NUMBER: u64 = 1;

/// The node-wide counter.
#[derive(Debug)]
pub(crate) struct Counter(CachePadded<AtomicU64>);

impl Default for Counter {
    fn default() -> Self {
        Self(AtomicU64::new(FIRST_NUMBER).into())
    }
}

impl Counter {
    /// A number above all that were drawn before. The caller sees what their drawers had written.
    #[inline]
    pub(crate) fn draw(&self) -> u64 {
        self.0.fetch_add(1, AcqRel)
    }
}

/// The number of the batches that one shard is sending, or has sent last.
#[derive(Debug, Default)]
pub(crate) struct BatchNumber(AtomicU64);

impl BatchNumber {
    /// Begins a send. The batches of the last one must have their number written into them.
    #[inline]
    pub(crate) fn begin(&self) {
        self.0.store(INCOMPLETE, Release);
    }

    /// Numbers the batches, all of which must be in their inboxes. `send` differs for each call.
    #[inline]
    pub(crate) fn complete(&self, send: u64, counter: &Counter) -> u64 {
        self.0.store(COMPLETE | send, Release);
        self.draw_for(COMPLETE | send, counter)
    }

    /// The number; `None` while the sender has not enqueued all batches. If the sender has gone on
    /// to its next send, the result is about that.
    #[inline]
    pub(crate) fn get(&self, counter: &Counter) -> Option<u64> {
        let state = match self.0.load(Acquire) {
            state @ COMPLETE.. => self.draw_for(state, counter),
            state => state,
        };
        (FIRST_NUMBER..COMPLETE).contains(&state).then_some(state)
    }

    /// Numbers a complete send, unless another thread has. Returns the new state.
    #[inline]
    fn draw_for(&self, state: u64, counter: &Counter) -> u64 {
        let drawn = counter.draw();
        self.0.compare_exchange(state, drawn, AcqRel, Acquire).err().unwrap_or(drawn)
    }
}
