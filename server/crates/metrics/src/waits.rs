//! Estimates the queue time of requests.
//!
//! A shard sees a request when it polls for input, once per turn. The request arrived at an unknown
//! time after the previous poll. So a busy shard measures from the previous poll, and never
//! underestimates. If the shard was asleep, the request woke it and was not queued.

/// A poll shorter than this never counts as sleep.
const POLL_NS_MIN: u64 = 5_000;
/// After a long turn there are more requests to receive, so a poll may take 1/16 of that turn
/// longer.
const TURN_DIVISOR: u64 = 16;

/// One poll for input.
#[derive(Clone, Copy, Debug, Default)]
pub struct PollTime {
    /// When it ended.
    pub at_ns: u64,
    /// When the requests that it found started queueing.
    pub since_ns: u64,
}

/// The times of a shard's polls.
#[derive(Debug, Default)]
pub struct PollTimes {
    /// The most recent poll.
    pub latest: PollTime,
    /// End of the previous turn.
    ended_ns: u64,
    /// Recent CPU time per poll, excluding sleep.
    poll_ns: u64,
    /// Turns since that was measured, and the time they took without their polls.
    turns: u64,
    turns_ns: u64,
    /// The thread's CPU time at the last measurement.
    pub cpu_ns: u64,
}

impl PollTimes {
    /// Records the end of an I/O poll, and estimates when the requests that it found started
    /// queueing.
    pub fn poll(&mut self, now_ns: u64) {
        let polled_ns = now_ns.saturating_sub(self.ended_ns);
        let before_ns = self.latest.at_ns;
        let turn_ns = self.ended_ns.saturating_sub(before_ns);
        let slept = polled_ns > POLL_NS_MIN + 2 * self.poll_ns + turn_ns / TURN_DIVISOR;
        self.latest = PollTime { at_ns: now_ns, since_ns: if slept { now_ns } else { before_ns } };
    }

    /// Ends the turn, and returns its span of time.
    pub fn turn_ended(&mut self, now_ns: u64) -> std::ops::Range<u64> {
        self.ended_ns = now_ns;
        self.turns += 1;
        self.turns_ns += now_ns.saturating_sub(self.latest.at_ns);
        self.latest.at_ns..now_ns
    }

    /// Updates the mean CPU time per I/O poll, given the thread's total CPU time `cpu_ns`.
    pub fn measure(&mut self, cpu_ns: u64) {
        let polls_ns = cpu_ns.saturating_sub(self.cpu_ns).saturating_sub(self.turns_ns);
        self.poll_ns = polls_ns / self.turns.max(1);
        (self.cpu_ns, self.turns, self.turns_ns) = (cpu_ns, 0, 0);
    }
}

/// The queue time of a connection's requests that are left over from earlier turns.
///
/// One mark covers many requests: all that arrived before it count as old as the first.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backlog {
    since_ns: u64,
    /// Bytes that had arrived when the mark was set, and when that was.
    marked_bytes: usize,
    marked_ns: u64,
}

impl Backlog {
    /// A turn has run `consumed` bytes of the connection's requests and left `remaining`, possibly
    /// 0.
    pub fn advance(&mut self, consumed: usize, remaining: usize, poll: PollTime) {
        if remaining == 0 {
            *self = Self::default();
        } else if consumed < self.marked_bytes {
            self.marked_bytes -= consumed;
        } else {
            let is_first = self.marked_bytes == 0;
            self.since_ns = if is_first { poll.since_ns } else { self.marked_ns };
            (self.marked_bytes, self.marked_ns) = (remaining, poll.at_ns);
        }
    }

    /// When the oldest request started queueing.
    pub fn since_ns(&self, poll: PollTime) -> u64 {
        if self.marked_bytes == 0 { poll.since_ns } else { self.since_ns }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A shard whose polls take 10 µs of CPU time and whose turns take 20 µs.
    fn busy() -> PollTimes {
        let mut poll_times = PollTimes::default();
        for turn in 1..=16 {
            poll_times.poll(turn * 30_000);
            poll_times.turn_ended(turn * 30_000 + 20_000);
        }
        poll_times.measure(16 * 30_000);
        poll_times
    }

    #[test]
    fn on_a_busy_shard_requests_are_queued_since_the_previous_poll() {
        let mut poll_times = busy();
        poll_times.poll(510_000);
        assert_eq!(poll_times.latest.since_ns, 480_000);
        // Many requests queue up during a 5 ms turn, and take long to receive.
        poll_times.turn_ended(5_510_000);
        poll_times.poll(5_800_000);
        assert_eq!(poll_times.latest.since_ns, 510_000);
    }

    #[test]
    fn a_request_that_wakes_a_shard_has_not_waited() {
        let mut poll_times = busy();
        poll_times.poll(600_000);
        assert_eq!(poll_times.latest.since_ns, 600_000);
    }

    #[test]
    fn a_backlog_is_queued_since_the_turn_in_which_it_arrived() {
        let (mut backlog, mut poll_times) = (Backlog::default(), busy());
        poll_times.poll(510_000);
        assert_eq!(backlog.since_ns(poll_times.latest), 480_000);
        backlog.advance(0, 100, poll_times.latest);
        poll_times.turn_ended(530_000);
        poll_times.poll(540_000);
        // 50 bytes have arrived in this turn, and 60 have run.
        backlog.advance(60, 90, poll_times.latest);
        assert_eq!(backlog.since_ns(poll_times.latest), 480_000);
        poll_times.turn_ended(560_000);
        poll_times.poll(570_000);
        backlog.advance(40, 50, poll_times.latest);
        assert_eq!(backlog.since_ns(poll_times.latest), 510_000, "they came after the mark");
        backlog.advance(50, 0, poll_times.latest);
        assert_eq!(backlog.since_ns(poll_times.latest), poll_times.latest.since_ns);
    }
}
