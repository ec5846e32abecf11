//! The budgets of a turn: how many reply bytes it may produce, and how long it may take.
//!
//! A turn that has exhausted a budget leaves the remaining commands to the next one, and slow
//! readers are detected in between. Requests to other shards are limited by the expected size of
//! their replies. Reply memory therefore grows by a bounded amount between two checks of the
//! clients.

use crate::limits::{
    BUSY_MAINTENANCE_NS_MAX, BUSY_MAINTENANCE_NS_MIN, LARGE_RESULT_BYTES, MAINTENANCE_BEHIND_NS,
    MAINTENANCE_DELAY_NS_MAX, OUTPUT_BYTES_PER_TURN_MAX, RECENT_REPLY_NS,
    REPLY_BYTES_IN_FLIGHT_MAX, REQUESTS_IN_FLIGHT_MAX, REQUESTS_IN_FLIGHT_MIN, TURN_SLICE_NS_MAX,
};

/// The expected reply size before any reply has arrived.
const INITIAL_REPLY_BYTES: usize = LARGE_RESULT_BYTES / 2;

/// The budgets of one shard's turns.
#[derive(Debug)]
pub(crate) struct TurnBudget {
    /// The number of turns so far.
    turns: u64,
    produced_bytes: usize,
    /// How much one turn may produce.
    produced_bytes_max: usize,
    /// The value of `produced_bytes` at which the current connection has used up its share.
    run_ends_bytes: usize,
    /// When the current turn began, and when the turn after the last reply began.
    began_ns: u64,
    last_reply_ns: Option<u64>,
    /// Since when maintenance has had work pending, and the start of the turn in which it last ran.
    maintenance_pending_since_ns: Option<u64>,
    last_maintenance_ns: u64,
    mean_reply_bytes: usize,
    /// When the current time slice ends, and whether it had ended at the last check.
    slice_end_ns: u64,
    slice_expired: bool,
    /// Every time slice expires immediately, because the shard is waiting for memory.
    is_paused: bool,
    /// Time spent on compression and decompression in the current slice.
    slice_codec_ns: u64,
    /// The expected time of the slow requests at other shards, and how many requests were there at the last review.
    slow_ns: u64,
    slow_outstanding: usize,
    /// A request waits until that is less.
    has_slow_waiters: bool,
}

impl Default for TurnBudget {
    fn default() -> Self {
        let mean_reply_bytes = INITIAL_REPLY_BYTES;
        Self {
            turns: 0,
            produced_bytes: 0,
            produced_bytes_max: OUTPUT_BYTES_PER_TURN_MAX,
            run_ends_bytes: OUTPUT_BYTES_PER_TURN_MAX,
            began_ns: 0,
            last_reply_ns: None,
            maintenance_pending_since_ns: None,
            last_maintenance_ns: 0,
            mean_reply_bytes,
            slice_end_ns: TURN_SLICE_NS_MAX,
            slice_expired: false,
            is_paused: false,
            slice_codec_ns: 0,
            slow_ns: 0,
            slow_outstanding: 0,
            has_slow_waiters: false,
        }
    }
}

impl TurnBudget {
    pub(crate) fn begin_turn(&mut self, now_ns: u64) {
        if self.produced_bytes > 0 {
            self.last_reply_ns = Some(now_ns);
        }

        self.turns += 1;
        self.produced_bytes = 0;
        self.began_ns = now_ns;
        self.begin_slice(now_ns);
    }

    /// When this turn began, but later than for any earlier turn, however coarse the clock is.
    pub(crate) fn stamp_ns(&self) -> u64 {
        self.began_ns + self.turns
    }

    /// Whether a slow request may join the `outstanding` ones at `others` shards. They serve in order, so
    /// all of their work delays the next request of a modest client.
    pub(crate) fn admit_slow_request(
        &mut self,
        expected_ns: u64,
        outstanding: usize,
        others: usize,
    ) -> bool {
        let is_admitted = self.slow_ns < TURN_SLICE_NS_MAX * others as u64;
        if is_admitted {
            (self.slow_ns, self.slow_outstanding) = (self.slow_ns + expected_ns, outstanding + 1);
        }
        self.has_slow_waiters |= !is_admitted;
        is_admitted
    }

    /// Takes the work of the slow requests to shrink with the number of all. Returns whether waiting ones should
    /// try again.
    #[inline]
    pub(crate) fn review_slow_requests(&mut self, outstanding: usize) -> bool {
        if self.slow_outstanding == 0 {
            return false;
        }
        let before = std::mem::replace(&mut self.slow_outstanding, outstanding);
        self.slow_ns = self.slow_ns * outstanding.min(before) as u64 / before as u64;
        (outstanding < before || self.slow_ns == 0) && std::mem::take(&mut self.has_slow_waiters)
    }

    /// Keeps a request that waits for a lock from holding up the others for more than a tick.
    pub(crate) fn forget_slow_requests(&mut self) {
        self.slow_ns = 0;
    }

    /// Starts one of the turn's time slices.
    pub(crate) fn begin_slice(&mut self, now_ns: u64) {
        self.begin_slice_of(TURN_SLICE_NS_MAX, now_ns);
    }

    /// Whether to postpone maintenance so that this turn's replies are sent first. It then runs in
    /// the next turn without a request, or in the first one after `MAINTENANCE_DELAY_NS_MAX`.
    pub(crate) fn should_defer_maintenance(&self) -> bool {
        let elapsed_ns = self.began_ns.saturating_sub(self.last_maintenance_ns);
        self.has_pending_maintenance()
            && self.produced_bytes > 0
            && elapsed_ns < MAINTENANCE_DELAY_NS_MAX
    }

    /// Whether maintenance is known to have work pending.
    pub(crate) fn has_pending_maintenance(&self) -> bool {
        self.maintenance_pending_since_ns.is_some()
    }

    /// Ends maintenance for this turn; `more` is whether it has work pending.
    pub(crate) fn end_maintenance(&mut self, more: bool) {
        self.maintenance_pending_since_ns =
            more.then(|| self.maintenance_pending_since_ns.unwrap_or(self.began_ns));
        self.last_maintenance_ns = self.began_ns;
    }

    /// Starts the time slice for maintenance. After a recent reply more requests are likely, so the
    /// slice is short: half of the turn's time so far, within narrow bounds. The bounds widen if
    /// maintenance always has work pending, so that a busy shard does not fall behind.
    pub(crate) fn begin_maintenance(&mut self, now_ns: u64) {
        let busy = self.is_busy();
        let behind = self
            .maintenance_pending_since_ns
            .is_some_and(|left_ns| self.since(left_ns) >= MAINTENANCE_BEHIND_NS);
        let busy_max = if behind { TURN_SLICE_NS_MAX } else { BUSY_MAINTENANCE_NS_MAX };
        let half_ns = now_ns.saturating_sub(self.began_ns) / 2;
        let busy_ns = half_ns.clamp(BUSY_MAINTENANCE_NS_MIN, busy_max);
        self.begin_slice_of(if busy { busy_ns } else { TURN_SLICE_NS_MAX }, now_ns);
    }

    /// When a scan that continues now should end the slice. A request waits for one slice to be read
    /// and for another to be answered, so after a recent reply the scan takes only as long as the
    /// turn has so far, or as long as maintenance may.
    pub(crate) fn scan_end_ns(&self, now_ns: u64) -> u64 {
        let busy_ns = now_ns.saturating_sub(self.began_ns).max(BUSY_MAINTENANCE_NS_MAX);
        if self.is_busy() { now_ns + busy_ns } else { self.slice_end_ns }
    }

    /// Whether a reply was produced recently.
    pub(crate) fn is_busy(&self) -> bool {
        let recently = self.last_reply_ns.is_some_and(|by_ns| self.since(by_ns) < RECENT_REPLY_NS);
        self.produced_bytes > 0 || recently
    }

    /// Nanoseconds from `then_ns` to the start of this turn.
    fn since(&self, then_ns: u64) -> u64 {
        self.began_ns.saturating_sub(then_ns)
    }

    fn begin_slice_of(&mut self, slice_ns: u64, now_ns: u64) {
        self.slice_end_ns = now_ns.saturating_add(slice_ns);
        self.slice_expired = self.is_paused;
        self.slice_codec_ns = 0;
    }

    /// Checks whether the time slice has expired.
    #[inline]
    pub(crate) fn check_time(&mut self, now_ns: u64) {
        self.slice_expired |= now_ns >= self.slice_end_ns;
    }

    /// Takes an engine's cumulative compression and decompression time before and after a command,
    /// so that a batch with many compressed values ends its slice without reading the clock.
    #[inline]
    pub(crate) fn record_codec_time(&mut self, before_ns: u64, after_ns: u64) {
        if after_ns != before_ns {
            // The total restarts from 0 when counters are reset.
            self.slice_codec_ns += after_ns.saturating_sub(before_ns);
            self.slice_expired |= self.slice_codec_ns >= TURN_SLICE_NS_MAX;
        }
    }

    /// Notes that other shards have produced replies from this one's store since its last turn.
    pub(crate) fn mark_busy(&mut self, now_ns: u64) {
        self.last_reply_ns = Some(now_ns);
    }

    /// Ends the current time slice early.
    pub(crate) fn end_slice(&mut self) {
        self.slice_expired = true;
    }

    /// Pauses or resumes request execution, starting with the next time slice.
    pub(crate) fn set_paused(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Whether the current time slice had expired at the last check.
    #[inline]
    pub(crate) fn slice_expired(&self) -> bool {
        self.slice_expired
    }

    /// Counts the bytes of a reply.
    #[inline]
    pub(crate) fn add_output(&mut self, bytes: usize) {
        self.produced_bytes += bytes;
    }

    /// Sets the output budget: how many reply bytes one turn may produce.
    pub(crate) fn set_produced_max(&mut self, bytes: usize) {
        self.produced_bytes_max = bytes;
    }

    /// Whether this turn has exhausted its output budget.
    #[inline]
    pub(crate) fn output_exhausted(&self) -> bool {
        self.produced_bytes >= self.produced_bytes_max
    }

    /// Whether this turn has exhausted its output budget or its time slice.
    #[inline]
    pub(crate) fn is_exhausted(&self) -> bool {
        self.output_exhausted() || self.slice_expired
    }

    /// Starts executing one connection's pipelined requests, which may produce `bytes_max` of
    /// replies.
    pub(crate) fn begin_run(&mut self, bytes_max: usize) {
        self.run_ends_bytes = (self.produced_bytes + bytes_max).min(self.produced_bytes_max);
    }

    /// Whether the current connection has used up its share of reply bytes, or the time slice has
    /// expired.
    #[inline]
    pub(crate) fn run_exhausted(&self) -> bool {
        self.produced_bytes >= self.run_ends_bytes || self.slice_expired
    }

    /// Charges the expected reply of a request to another shard against the connection's share.
    #[inline]
    pub(crate) fn record_forwarded(&mut self) {
        self.run_ends_bytes = self.run_ends_bytes.saturating_sub(self.mean_reply_bytes);
    }

    /// Updates the moving average of the reply size. Large replies raise it quickly, small ones
    /// lower it slowly.
    #[inline]
    pub(crate) fn record_reply(&mut self, bytes: usize) {
        let mean = self.mean_reply_bytes;
        self.mean_reply_bytes = if bytes > mean {
            mean + (bytes - mean).div_ceil(4)
        } else {
            mean - (mean - bytes) / 32
        };
    }

    /// Lets the average fall even without further replies from other shards.
    pub(crate) fn age_replies(&mut self) {
        let mean = self.mean_reply_bytes;
        self.mean_reply_bytes = (mean / 2).max(mean.min(INITIAL_REPLY_BYTES));
    }

    /// The reply bytes of this turn so far.
    #[inline]
    pub(crate) fn produced_bytes(&self) -> usize {
        self.produced_bytes
    }

    pub(crate) fn mean_reply_bytes(&self) -> usize {
        self.mean_reply_bytes
    }

    /// The flow-control window: how many requests to other shards may be in flight, given the mean
    /// reply size.
    #[inline]
    pub(crate) fn window(&self) -> usize {
        (REPLY_BYTES_IN_FLIGHT_MAX.min(2 * self.produced_bytes_max) / self.mean_reply_bytes.max(1))
            .clamp(REQUESTS_IN_FLIGHT_MIN, REQUESTS_IN_FLIGHT_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_yields_sooner_beside_other_clients() {
        let mut budget = TurnBudget::default();
        budget.begin_turn(0);
        assert_eq!(budget.scan_end_ns(0), TURN_SLICE_NS_MAX);
        budget.add_output(5);
        assert_eq!(budget.scan_end_ns(1000), 1000 + BUSY_MAINTENANCE_NS_MAX);
        // On a saturated shard it gets half of the time.
        assert_eq!(budget.scan_end_ns(TURN_SLICE_NS_MAX), 2 * TURN_SLICE_NS_MAX);
    }

    #[test]
    fn large_replies_shrink_window_quickly_and_small_ones_grow_it() {
        let mut budget = TurnBudget::default();
        let first = budget.window();
        (0..1000).for_each(|_| budget.record_reply(40));
        assert!(budget.window() == REQUESTS_IN_FLIGHT_MAX && first < REQUESTS_IN_FLIGHT_MAX);
        (0..4).for_each(|_| budget.record_reply(100 << 10));
        assert!(budget.window() < first);
        (0..100).for_each(|_| budget.record_reply(64 << 20));
        assert_eq!(budget.window(), REQUESTS_IN_FLIGHT_MIN);
    }

    #[test]
    fn expected_replies_count_against_run_budget() {
        let mut budget = TurnBudget::default();
        budget.begin_run(4 * INITIAL_REPLY_BYTES);
        budget.add_output(INITIAL_REPLY_BYTES);
        (0..2).for_each(|_| budget.record_forwarded());
        assert!(!budget.run_exhausted());
        budget.record_forwarded();
        assert!(budget.run_exhausted() && !budget.is_exhausted());
    }

    #[test]
    fn maintenance_slice_is_shorter_after_a_reply() {
        let mut budget = TurnBudget::default();
        let ends_after = |budget: &mut TurnBudget, now_ns, slice_ns| {
            budget.begin_maintenance(now_ns);
            budget.check_time(now_ns + slice_ns - 1);
            assert!(!budget.slice_expired());
            budget.check_time(now_ns + slice_ns);
            assert!(budget.slice_expired());
        };
        for (produced, took_ns, slice_ns) in [
            (0, 0, TURN_SLICE_NS_MAX),
            (5, 2 * BUSY_MAINTENANCE_NS_MIN, BUSY_MAINTENANCE_NS_MIN),
            (5, 2 * BUSY_MAINTENANCE_NS_MIN + 2000, BUSY_MAINTENANCE_NS_MIN + 1000),
            (5, 2 * BUSY_MAINTENANCE_NS_MAX + 2000, BUSY_MAINTENANCE_NS_MAX),
        ] {
            budget.begin_turn(1_000_000);
            budget.add_output(produced);
            ends_after(&mut budget, 1_000_000 + took_ns, slice_ns);
        }
        // The previous turn had replies, so more requests may arrive during maintenance.
        for (now_ns, slice_ns) in [
            (1_200_000, BUSY_MAINTENANCE_NS_MIN),
            (1_200_000 + RECENT_REPLY_NS - 1, BUSY_MAINTENANCE_NS_MIN),
            (1_200_000 + RECENT_REPLY_NS, TURN_SLICE_NS_MAX),
        ] {
            budget.begin_turn(now_ns);
            ends_after(&mut budget, now_ns, slice_ns);
        }
    }

    #[test]
    fn lagging_maintenance_gets_a_third_of_a_busy_shard() {
        let mut budget = TurnBudget::default();
        let mut slice_end_us = |now_ns, more| {
            budget.begin_turn(now_ns);
            budget.add_output(5);
            budget.begin_maintenance(now_ns + 300_000);
            budget.end_maintenance(more);
            (budget.slice_end_ns - now_ns) / 1000
        };
        let narrow_us = 300 + BUSY_MAINTENANCE_NS_MAX / 1000;
        assert_eq!(slice_end_us(1_000_000, true), narrow_us);
        assert_eq!(slice_end_us(1_000_000 + MAINTENANCE_BEHIND_NS - 1, true), narrow_us);
        assert_eq!(slice_end_us(1_000_000 + MAINTENANCE_BEHIND_NS, true), 450);
        assert_eq!(slice_end_us(1_000_000 + 2 * MAINTENANCE_BEHIND_NS, false), 450);
        assert_eq!(slice_end_us(1_000_000 + 3 * MAINTENANCE_BEHIND_NS, false), narrow_us);
    }

    #[test]
    fn maintenance_yields_to_replies_for_a_bounded_time() {
        let mut budget = TurnBudget::default();
        let mut waits = |now_ns, produced| {
            budget.begin_turn(now_ns);
            budget.add_output(produced);
            let waits = budget.should_defer_maintenance();
            if !waits {
                budget.end_maintenance(true);
            }
            waits
        };
        let began_ns = 7_000_000;
        assert!(!waits(began_ns, 5), "no work is known to be pending");
        assert!(waits(began_ns + 1_000, 5));
        assert!(!waits(began_ns + 2_000, 0), "a turn without requests runs maintenance");
        assert!(waits(began_ns + 2_000 + MAINTENANCE_DELAY_NS_MAX - 1, 5));
        assert!(!waits(began_ns + 2_000 + MAINTENANCE_DELAY_NS_MAX, 5));
        budget.end_maintenance(false);
        budget.add_output(5);
        assert!(!budget.should_defer_maintenance(), "a key may have expired");
    }

    #[test]
    fn time_slice_expires_and_restarts() {
        let mut budget = TurnBudget::default();
        budget.begin_turn(5_000_000);
        budget.check_time(5_000_000 + TURN_SLICE_NS_MAX - 1);
        assert!(!budget.slice_expired());
        budget.check_time(5_000_000 + TURN_SLICE_NS_MAX);
        assert!(budget.slice_expired());
        budget.begin_slice(6_000_000);
        assert!(!budget.slice_expired());
        budget.end_slice();
        budget.check_time(6_000_000);
        assert!(budget.slice_expired() && budget.is_exhausted());
    }

    #[test]
    fn codec_time_expires_slice_between_clock_reads() {
        let mut budget = TurnBudget::default();
        budget.begin_turn(1_000);
        budget.record_codec_time(0, TURN_SLICE_NS_MAX - 1);
        assert!(!budget.slice_expired());
        budget.record_codec_time(7, 8);
        assert!(budget.slice_expired());
        budget.begin_slice(2_000);
        budget.record_codec_time(TURN_SLICE_NS_MAX, TURN_SLICE_NS_MAX);
        assert!(!budget.slice_expired(), "nothing was compressed in this slice");
        budget.record_codec_time(TURN_SLICE_NS_MAX, 5);
        budget.record_codec_time(5, 5 + TURN_SLICE_NS_MAX);
        assert!(budget.slice_expired());
    }

    #[test]
    fn output_budget_resets_each_turn() {
        let mut budget = TurnBudget::default();
        budget.add_output(OUTPUT_BYTES_PER_TURN_MAX - 1);
        assert!(!budget.output_exhausted());
        budget.add_output(1);
        assert!(budget.output_exhausted());
        budget.begin_turn(0);
        assert!(!budget.output_exhausted());
    }
}
