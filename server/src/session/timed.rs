//! A connection's sampled requests whose replies could not be sent at once.
//!
//! `flush_replies` stops their clocks, whichever route a reply has taken, and the shard records them
//! later (`shard/latency.rs`). Replies leave in order, so the requests end in order too.

use std::collections::VecDeque;

use velodrome_metrics::delays::Cause;
use velodrome_protocol::command::Spec;

/// A request that represents `weight` requests, and the moments of its life.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimedRequest {
    pub(crate) spec: &'static Spec,
    /// 0 for a command that waits on purpose, such as `BLPOP`.
    pub(crate) weight: u32,
    pub(crate) reply_index: u32,
    pub(crate) arrived_ns: u64,
    pub(crate) began_ns: u64,
    /// It has run on its client's shard, or was sent elsewhere.
    pub(crate) ran_ns: u64,
    /// Its reply can be sent.
    pub(crate) ended_ns: u64,
    /// What it has waited for before it began, and what after it ran.
    pub(crate) causes: [Cause; 2],
}

#[derive(Debug, Default)]
pub(crate) struct TimedRequests {
    /// Oldest first.
    requests: VecDeque<TimedRequest>,
    /// How many of them have ended.
    ended: usize,
    /// When the last wait on purpose ended. It does not count for the requests behind it either.
    unblocked_ns: u64,
    /// Why the connection last had to wait with its input, and by when that input had arrived.
    stall: Option<(Cause, u64)>,
}

impl TimedRequests {
    pub(crate) fn note_stall(&mut self, cause: Cause, arrived_ns: u64) {
        self.stall = Some((cause, arrived_ns));
    }

    /// What a request that arrived at this time has waited for until it began.
    #[inline]
    pub(crate) fn stall_since(&self, arrived_ns: u64) -> Cause {
        match self.stall {
            Some((cause, latest_ns)) if arrived_ns <= latest_ns => cause,
            _ => Cause::Queue,
        }
    }

    pub(crate) fn push(&mut self, request: TimedRequest) {
        self.requests.push_back(request);
    }

    #[inline]
    pub(crate) fn is_running(&self) -> bool {
        self.ended < self.requests.len()
    }

    /// Stops the clocks of the requests whose replies have left the queue.
    #[inline(never)]
    pub(crate) fn end(&mut self, has_left: impl Fn(u32) -> bool, now_ns: impl Fn() -> u64) {
        let mut clock_ns = None;
        for request in self.requests.range_mut(self.ended..) {
            if !has_left(request.reply_index) {
                break;
            }
            request.ended_ns = *clock_ns.get_or_insert_with(&now_ns);
            self.ended += 1;
        }
    }

    /// Takes the oldest request that has ended and counts.
    #[inline]
    pub(crate) fn pop_ended(&mut self) -> Option<TimedRequest> {
        while self.ended > 0 {
            self.ended -= 1;
            let request = self.requests.pop_front()?;
            if request.weight > 0 {
                return Some(self.excuse(request));
            }
            self.unblocked_ns = request.ended_ns;
        }
        None
    }

    /// Leaves out the time that a request has spent behind a wait on purpose.
    #[inline]
    pub(crate) fn excuse(&self, request: TimedRequest) -> TimedRequest {
        let [arrived_ns, began_ns, ran_ns] = [request.arrived_ns, request.began_ns, request.ran_ns]
            .map(|ns| ns.max(self.unblocked_ns));
        TimedRequest { arrived_ns, began_ns, ran_ns, ..request }
    }

    /// Frees the memory that a deep pipeline has needed.
    pub(crate) fn shrink(&mut self) {
        self.requests.shrink_to(2 * self.requests.len());
    }
}

#[cfg(test)]
mod tests {
    use velodrome_protocol::command::find;

    use super::*;

    #[test]
    fn requests_end_with_their_replies_and_a_blocking_command_delays_none() {
        let mut timed = TimedRequests::default();
        for (reply_index, weight) in [(0, 1), (1, 0), (2, 7)] {
            timed.push(TimedRequest {
                spec: find(b"set").unwrap(),
                weight,
                reply_index,
                arrived_ns: 10,
                began_ns: 11,
                ran_ns: 12,
                ended_ns: 0,
                causes: [Cause::Queue; 2],
            });
        }
        let mut latency_after = |sent: u32, now_ns| {
            timed.end(|index| index < sent, || now_ns);
            timed.pop_ended().map(|it| it.ended_ns - it.arrived_ns)
        };
        let latencies = [(0, 20), (1, 30), (2, 5000), (3, 5004)];
        let latencies = latencies.map(|(sent, now_ns)| latency_after(sent, now_ns));
        assert_eq!(latencies, [None, Some(20), None, Some(4)]);
        assert!(!timed.is_running());
    }
}
