//! The monotonic clock, and one-shot timers for the server and the driver itself.
//!
//! Timers that are due at the same instant fire in the order in which they were set. Timers cannot
//! be cancelled; their owner ignores stale ones.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::connections::ConnId;
use crate::limits::TIMERS_MAX;

/// Nanoseconds since an arbitrary start. Monotonic, and comparable across the threads of one host.
pub fn mono_ns() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
}

/// CPU time of this thread, in nanoseconds.
pub(crate) fn thread_cpu_ns() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
}

/// What to do when a timer fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Due {
    /// Report the server's timer, with its token.
    Token(u64),
    /// Abort a connection whose linger timeout has expired.
    Linger(ConnId),
    /// Resume accepting on a listener, by slot.
    Accept(usize),
}

#[derive(Default)]
pub(crate) struct Timers {
    heap: BinaryHeap<Reverse<(u64, u64, Due)>>,
    set_count: u64,
}

impl Timers {
    pub(crate) fn set(&mut self, at_mono_ns: u64, due: Due) {
        assert!(self.heap.len() < TIMERS_MAX, "timers are bounded by what sets them");
        self.set_count += 1;
        self.heap.push(Reverse((at_mono_ns, self.set_count, due)));
    }

    pub(crate) fn next_at(&self) -> Option<u64> {
        self.heap.peek().map(|Reverse((at, _, _))| *at)
    }

    /// Takes a timer that is due at `now_ns`.
    pub(crate) fn take_due(&mut self, now_ns: u64) -> Option<Due> {
        if self.next_at()? > now_ns {
            return None;
        }
        self.heap.pop().map(|Reverse((_, _, due))| due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fires_by_time_then_insertion_order() {
        let mut timers = Timers::default();
        for (at, token) in [(30, 1), (10, 9), (20, 3), (10, 4)] {
            timers.set(at, Due::Token(token));
        }
        assert_eq!(timers.next_at(), Some(10));
        assert_eq!(timers.take_due(9), None);
        let fired: Vec<_> = std::iter::from_fn(|| timers.take_due(20)).collect();
        assert_eq!(fired, [Due::Token(9), Due::Token(4), Due::Token(3)]);
        assert_eq!(timers.next_at(), Some(30));
    }
}
