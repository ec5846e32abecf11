//! The monotonic clock, and one-shot timers for the server and the driver itself.
//!
//! Timers that are due at the same instant fire in the order in which they were set. Timers cannot
//! be cancelled; their owner ignores stale ones. A deadline that moves uses the one alarm instead.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::connections::ConnId;
use crate::limits::TIMERS_MAX;

/// Nanoseconds since an arbitrary start. Monotonic, and comparable across the threads of one host.
pub fn mono_ns() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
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
    /// Its time and its token.
    alarm: Option<(u64, u64)>,
}

impl Timers {
    pub(crate) fn set(&mut self, at_mono_ns: u64, due: Due) {
        assert!(self.heap.len() < TIMERS_MAX, "timers are bounded by what sets them");
        self.set_count += 1;
        self.heap.push(Reverse((at_mono_ns, self.set_count, due)));
    }

    pub(crate) fn set_alarm(&mut self, at_mono_ns: u64, token: u64) {
        self.alarm = Some((at_mono_ns, token));
    }

    pub(crate) fn next_at(&self) -> Option<u64> {
        let timer_ns = self.heap.peek().map(|Reverse((at, _, _))| *at);
        timer_ns.into_iter().chain(self.alarm.map(|(at, _)| at)).min()
    }

    /// Takes a timer that is due at `now_ns`.
    pub(crate) fn take_due(&mut self, now_ns: u64) -> Option<Due> {
        let next_ns = self.next_at().filter(|at| *at <= now_ns)?;
        match self.alarm.take_if(|(at, _)| *at == next_ns) {
            Some((_, token)) => Some(Due::Token(token)),
            None => self.heap.pop().map(|Reverse((_, _, due))| due),
        }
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

    #[test]
    fn the_alarm_fires_once_at_the_last_time_that_it_was_set_to() {
        let mut timers = Timers::default();
        timers.set(20, Due::Token(1));
        [30, 5, 10].into_iter().for_each(|at| timers.set_alarm(at, 2));
        assert_eq!((timers.next_at(), timers.take_due(9)), (Some(10), None));
        let fired: Vec<_> = std::iter::from_fn(|| timers.take_due(40)).collect();
        assert_eq!(fired, [Due::Token(2), Due::Token(1)]);
    }
}
