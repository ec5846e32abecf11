//! Sends the ranges of a resynchronisation before the follower requests them, which fills the link.
//!
//! The follower still requests each range, and drops all others. The window grows while it requests
//! what is already on its way, and shrinks when ranges queue up. Any other request, after a loss or
//! for a later group, starts afresh.

use std::collections::VecDeque;

use crate::limits::{RANGE_QUEUE_MS_MAX, RANGES_AHEAD_MAX};

/// The ranges for one follower, by the positions at which they begin.
#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    /// The end of each range in flight, which is the request that confirms it, and when it was sent.
    in_flight: VecDeque<(u64, u64)>,
    next: Next,
    window: usize,
    round_trip_ms_min: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Next {
    /// A store is exporting it.
    Exporting(u64),
    /// It waits for space in the window.
    Waiting(u64),
    #[default]
    End,
}

impl ReadAhead {
    /// Takes the follower's request. Returns a range to export.
    pub(super) fn request(&mut self, now_ms: u64, after: u64) -> Option<u64> {
        match self.in_flight.iter().position(|(end, _)| *end == after) {
            Some(at) => {
                let round_trip_ms = now_ms - self.in_flight[at].1;
                self.in_flight.drain(..=at);
                self.round_trip_ms_min = self.round_trip_ms_min.min(round_trip_ms);
                self.window = match round_trip_ms > self.round_trip_ms_min + RANGE_QUEUE_MS_MAX {
                    true => (self.window - 1).max(1),
                    false => (self.window + at + 1).min(RANGES_AHEAD_MAX),
                };
            }
            None => {
                *self = Self {
                    in_flight: VecDeque::new(),
                    next: Next::Waiting(after),
                    window: 1,
                    round_trip_ms_min: u64::MAX,
                };
            }
        }
        self.take_next()
    }

    /// Notes that a range has been sent. Returns another to export.
    pub(super) fn sent(&mut self, now_ms: u64, after: u64, until: Option<u64>) -> Option<u64> {
        if self.next == Next::Exporting(after) {
            // An empty range is from a store that is no primary any more.
            let until = until.filter(|it| *it > after);
            self.in_flight.extend(until.map(|end| (end, now_ms)));
            self.next = until.map_or(Next::End, Next::Waiting);
        }
        assert!(self.in_flight.len() <= RANGES_AHEAD_MAX);
        self.take_next()
    }

    fn take_next(&mut self) -> Option<u64> {
        let Next::Waiting(after) = self.next else { return None };
        (self.in_flight.len() < self.window).then(|| {
            self.next = Next::Exporting(after);
            after
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ranges that a request causes. Each has one position.
    fn send(ahead: &mut ReadAhead, now_ms: u64, after: u64) -> Vec<u64> {
        let first = ahead.request(now_ms, after);
        std::iter::successors(first, |at| ahead.sent(now_ms, *at, Some(at + 1))).collect()
    }

    #[test]
    fn the_window_doubles_with_each_round_trip_until_ranges_queue_or_are_lost() {
        let ahead = &mut ReadAhead::default();
        assert_eq!(send(ahead, 0, 1), [1]);
        assert_eq!(send(ahead, 10, 2), [2, 3]);
        assert_eq!(send(ahead, 20, 4), [4, 5, 6, 7]);
        assert_eq!(send(ahead, 500, 6), [8]);
        assert_eq!(send(ahead, 700, 6), [6]);
        assert_eq!(send(ahead, 710, 99), [99]);
    }
}
