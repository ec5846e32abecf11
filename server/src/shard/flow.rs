//! The budgets of a turn: how many reply bytes it may produce, and how long it may take.
//!
//! A turn that has exhausted a budget leaves the remaining commands to the next one, and slow
//! readers are detected in between. Requests to other shards are limited by the expected size of
//! their replies. Reply memory therefore grows by a bounded amount between two checks of the
//! clients.

use crate::limits::{
    ANSWER_BYTES_IN_FLIGHT_MAX, ANSWERED_LATELY_NS, ANSWERS_IN_FLIGHT_MAX, ANSWERS_IN_FLIGHT_MIN,
    BUSY_UPKEEP_NS_MAX, BUSY_UPKEEP_NS_MIN, OUTPUT_BYTES_PER_TURN_MAX, TURN_SHARE_NS_MAX,
    UPKEEP_BEHIND_NS, UPKEEP_WAITS_NS_MAX,
};

/// The expected reply size before any reply has arrived.
const FIRST_GUESS_BYTES: usize = 16 << 10;

/// The budgets of one shard's turns.
#[derive(Debug)]
pub(crate) struct Flow {
    /// The number of turns so far.
    turns: u64,
    produced_bytes: usize,
    /// How much one turn may produce.
    produced_bytes_max: usize,
    /// The value of `produced_bytes` at which the current connection has used up its share.
    run_ends_bytes: usize,
    /// When the current turn began, and when the turn after the last reply began.
    began_ns: u64,
    answered_by_ns: Option<u64>,
    /// Since when maintenance has had work pending, and the start of the turn in which it last ran.
    upkeep_left_ns: Option<u64>,
    upkeep_ns: u64,
    mean_answer_bytes: usize,
    /// When the current time slice ends, and whether it had ended at the last check.
    share_ends_ns: u64,
    late: bool,
    /// Every time slice expires immediately, because the shard is waiting for memory.
    is_paused: bool,
    /// Time spent on compression and decompression, in total and in the current slice.
    coded_ns: u64,
    share_coded_ns: u64,
}

impl Default for Flow {
    fn default() -> Self {
        let mean_answer_bytes = FIRST_GUESS_BYTES;
        Self {
            turns: 0,
            produced_bytes: 0,
            produced_bytes_max: OUTPUT_BYTES_PER_TURN_MAX,
            run_ends_bytes: OUTPUT_BYTES_PER_TURN_MAX,
            began_ns: 0,
            answered_by_ns: None,
            upkeep_left_ns: None,
            upkeep_ns: 0,
            mean_answer_bytes,
            share_ends_ns: TURN_SHARE_NS_MAX,
            late: false,
            is_paused: false,
            coded_ns: 0,
            share_coded_ns: 0,
        }
    }
}

impl Flow {
    pub(crate) fn begin_turn(&mut self, now_ns: u64) {
        if self.produced_bytes > 0 {
            self.answered_by_ns = Some(now_ns);
        }
        self.turns += 1;
        self.produced_bytes = 0;
        self.began_ns = now_ns;
        self.begin_share(now_ns);
    }

    /// The number of this turn.
    pub(crate) fn turn(&self) -> u64 {
        self.turns
    }

    /// Starts one of the turn's time slices.
    pub(crate) fn begin_share(&mut self, now_ns: u64) {
        self.begin_share_of(TURN_SHARE_NS_MAX, now_ns);
    }

    /// Whether to postpone maintenance so that this turn's replies are sent first. It then runs in
    /// the next turn without a request, or in the first one after `MAINTENANCE_DELAY_NS_MAX`.
    pub(crate) fn upkeep_waits(&self) -> bool {
        let had_ns = self.began_ns.saturating_sub(self.upkeep_ns);
        self.upkeep_left() && self.produced_bytes > 0 && had_ns < UPKEEP_WAITS_NS_MAX
    }

    /// Whether maintenance is known to have work pending.
    pub(crate) fn upkeep_left(&self) -> bool {
        self.upkeep_left_ns.is_some()
    }

    /// Ends maintenance for this turn; `more` is whether it has work pending.
    pub(crate) fn end_upkeep(&mut self, more: bool) {
        self.upkeep_left_ns = more.then(|| self.upkeep_left_ns.unwrap_or(self.began_ns));
        self.upkeep_ns = self.began_ns;
    }

    /// Starts the time slice for maintenance. After a recent reply more requests are likely, so the
    /// slice is short: half of the turn's time so far, within narrow bounds. The bounds widen if
    /// maintenance always has work pending, so that a busy shard does not fall behind.
    pub(crate) fn begin_upkeep(&mut self, now_ns: u64) {
        let busy = self.is_busy();
        let behind =
            self.upkeep_left_ns.is_some_and(|left_ns| self.since(left_ns) >= UPKEEP_BEHIND_NS);
        let busy_max = if behind { TURN_SHARE_NS_MAX } else { BUSY_UPKEEP_NS_MAX };
        let half_ns = now_ns.saturating_sub(self.began_ns) / 2;
        let busy_ns = half_ns.clamp(BUSY_UPKEEP_NS_MIN, busy_max);
        self.begin_share_of(if busy { busy_ns } else { TURN_SHARE_NS_MAX }, now_ns);
    }

    /// Whether a reply was produced recently.
    pub(crate) fn is_busy(&self) -> bool {
        let lately =
            self.answered_by_ns.is_some_and(|by_ns| self.since(by_ns) < ANSWERED_LATELY_NS);
        self.produced_bytes > 0 || lately
    }

    /// From an earlier time to the start of this turn.
    fn since(&self, then_ns: u64) -> u64 {
        self.began_ns.saturating_sub(then_ns)
    }

    fn begin_share_of(&mut self, share_ns: u64, now_ns: u64) {
        self.share_ends_ns = now_ns.saturating_add(share_ns);
        self.late = self.is_paused;
        self.share_coded_ns = 0;
    }

    /// Checks whether the time slice has expired.
    #[inline]
    pub(crate) fn look(&mut self, now_ns: u64) {
        self.late |= now_ns >= self.share_ends_ns;
    }

    /// Takes the cumulative compression and decompression time, so that a batch with many
    /// compressed values can end before the next clock read.
    #[inline]
    pub(crate) fn coded(&mut self, coded_ns: u64) {
        if coded_ns != self.coded_ns {
            // The total restarts from 0 when counters are reset.
            self.share_coded_ns += coded_ns.saturating_sub(self.coded_ns);
            self.coded_ns = coded_ns;
            self.late |= self.share_coded_ns >= TURN_SHARE_NS_MAX;
        }
    }

    /// Ends the current time slice early.
    pub(crate) fn end_share(&mut self) {
        self.late = true;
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
    pub(crate) fn late(&self) -> bool {
        self.late
    }

    /// Counts the bytes of a reply.
    #[inline]
    pub(crate) fn produced(&mut self, bytes: usize) {
        self.produced_bytes += bytes;
    }

    /// Sets how much a turn may produce.
    pub(crate) fn set_produced_max(&mut self, bytes: usize) {
        self.produced_bytes_max = bytes;
    }

    /// Whether this turn has exhausted its output budget.
    #[inline]
    pub(crate) fn spent(&self) -> bool {
        self.produced_bytes >= self.produced_bytes_max
    }

    /// Whether this turn has exhausted its output budget or its time slice.
    #[inline]
    pub(crate) fn over(&self) -> bool {
        self.spent() || self.late
    }

    /// Starts a run of one connection's requests, which may produce `bytes_max`.
    pub(crate) fn begin_run(&mut self, bytes_max: usize) {
        self.run_ends_bytes = (self.produced_bytes + bytes_max).min(self.produced_bytes_max);
    }

    /// Whether the current connection has used up its share, or the turn its budget.
    #[inline]
    pub(crate) fn run_over(&self) -> bool {
        self.produced_bytes >= self.run_ends_bytes || self.late
    }

    /// Charges the expected reply of a request to another shard against the connection's share.
    #[inline]
    pub(crate) fn asked(&mut self) {
        self.run_ends_bytes = self.run_ends_bytes.saturating_sub(self.mean_answer_bytes);
    }

    /// Updates the moving average of the reply size. Large replies raise it quickly, small ones
    /// lower it slowly.
    #[inline]
    pub(crate) fn answer_came(&mut self, bytes: usize) {
        let mean = self.mean_answer_bytes;
        self.mean_answer_bytes = if bytes > mean {
            mean + (bytes - mean).div_ceil(4)
        } else {
            mean - (mean - bytes) / 32
        };
    }

    pub(crate) fn mean_answer_bytes(&self) -> usize {
        self.mean_answer_bytes
    }

    /// How many requests to other shards may be in flight.
    #[inline]
    pub(crate) fn window(&self) -> usize {
        (ANSWER_BYTES_IN_FLIGHT_MAX.min(2 * self.produced_bytes_max)
            / self.mean_answer_bytes.max(1))
        .clamp(ANSWERS_IN_FLIGHT_MIN, ANSWERS_IN_FLIGHT_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_replies_shrink_window_quickly_and_small_ones_grow_it() {
        let mut flow = Flow::default();
        let first = flow.window();
        (0..1000).for_each(|_| flow.answer_came(40));
        assert!(flow.window() == ANSWERS_IN_FLIGHT_MAX && first < ANSWERS_IN_FLIGHT_MAX);
        (0..4).for_each(|_| flow.answer_came(100 << 10));
        assert!(flow.window() < first);
        (0..100).for_each(|_| flow.answer_came(64 << 20));
        assert_eq!(flow.window(), ANSWERS_IN_FLIGHT_MIN);
    }

    #[test]
    fn expected_replies_count_against_run_budget() {
        let mut flow = Flow::default();
        flow.begin_run(4 * FIRST_GUESS_BYTES);
        flow.produced(FIRST_GUESS_BYTES);
        (0..2).for_each(|_| flow.asked());
        assert!(!flow.run_over());
        flow.asked();
        assert!(flow.run_over() && !flow.over());
    }

    #[test]
    fn maintenance_slice_is_shorter_after_a_reply() {
        let mut flow = Flow::default();
        let ends_after = |flow: &mut Flow, now_ns, share_ns| {
            flow.begin_upkeep(now_ns);
            flow.look(now_ns + share_ns - 1);
            assert!(!flow.late());
            flow.look(now_ns + share_ns);
            assert!(flow.late());
        };
        for (produced, took_ns, share_ns) in [
            (0, 0, TURN_SHARE_NS_MAX),
            (5, 2 * BUSY_UPKEEP_NS_MIN, BUSY_UPKEEP_NS_MIN),
            (5, 2 * BUSY_UPKEEP_NS_MIN + 2000, BUSY_UPKEEP_NS_MIN + 1000),
            (5, 2 * BUSY_UPKEEP_NS_MAX + 2000, BUSY_UPKEEP_NS_MAX),
        ] {
            flow.begin_turn(1_000_000);
            flow.produced(produced);
            ends_after(&mut flow, 1_000_000 + took_ns, share_ns);
        }
        // The previous turn had replies, so more requests may arrive during maintenance.
        for (now_ns, share_ns) in [
            (1_200_000, BUSY_UPKEEP_NS_MIN),
            (1_200_000 + ANSWERED_LATELY_NS - 1, BUSY_UPKEEP_NS_MIN),
            (1_200_000 + ANSWERED_LATELY_NS, TURN_SHARE_NS_MAX),
        ] {
            flow.begin_turn(now_ns);
            ends_after(&mut flow, now_ns, share_ns);
        }
    }

    #[test]
    fn lagging_maintenance_gets_a_third_of_a_busy_shard() {
        let mut flow = Flow::default();
        let mut share_ends_us = |now_ns, more| {
            flow.begin_turn(now_ns);
            flow.produced(5);
            flow.begin_upkeep(now_ns + 300_000);
            flow.end_upkeep(more);
            (flow.share_ends_ns - now_ns) / 1000
        };
        let narrow_us = 300 + BUSY_UPKEEP_NS_MAX / 1000;
        assert_eq!(share_ends_us(1_000_000, true), narrow_us);
        assert_eq!(share_ends_us(1_000_000 + UPKEEP_BEHIND_NS - 1, true), narrow_us);
        assert_eq!(share_ends_us(1_000_000 + UPKEEP_BEHIND_NS, true), 450);
        assert_eq!(share_ends_us(1_000_000 + 2 * UPKEEP_BEHIND_NS, false), 450);
        assert_eq!(share_ends_us(1_000_000 + 3 * UPKEEP_BEHIND_NS, false), narrow_us);
    }

    #[test]
    fn maintenance_yields_to_replies_for_a_bounded_time() {
        let mut flow = Flow::default();
        let mut waits = |now_ns, produced| {
            flow.begin_turn(now_ns);
            flow.produced(produced);
            let waits = flow.upkeep_waits();
            if !waits {
                flow.end_upkeep(true);
            }
            waits
        };
        let began_ns = 7_000_000;
        assert!(!waits(began_ns, 5), "no work is known to be pending");
        assert!(waits(began_ns + 1_000, 5));
        assert!(!waits(began_ns + 2_000, 0), "a turn without requests runs maintenance");
        assert!(waits(began_ns + 2_000 + UPKEEP_WAITS_NS_MAX - 1, 5));
        assert!(!waits(began_ns + 2_000 + UPKEEP_WAITS_NS_MAX, 5));
        flow.end_upkeep(false);
        flow.produced(5);
        assert!(!flow.upkeep_waits(), "a key may have expired");
    }

    #[test]
    fn time_slice_expires_and_restarts() {
        let mut flow = Flow::default();
        flow.begin_turn(5_000_000);
        flow.look(5_000_000 + TURN_SHARE_NS_MAX - 1);
        assert!(!flow.late());
        flow.look(5_000_000 + TURN_SHARE_NS_MAX);
        assert!(flow.late());
        flow.begin_share(6_000_000);
        assert!(!flow.late());
        flow.end_share();
        flow.look(6_000_000);
        assert!(flow.late() && flow.over());
    }

    #[test]
    fn codec_time_expires_slice_between_clock_reads() {
        let mut flow = Flow::default();
        flow.begin_turn(1_000);
        flow.coded(TURN_SHARE_NS_MAX - 1);
        assert!(!flow.late());
        flow.coded(TURN_SHARE_NS_MAX);
        assert!(flow.late());
        flow.begin_share(2_000);
        flow.coded(TURN_SHARE_NS_MAX);
        assert!(!flow.late(), "nothing was compressed in this slice");
        flow.coded(5);
        flow.coded(5 + TURN_SHARE_NS_MAX);
        assert!(flow.late());
    }

    #[test]
    fn output_budget_resets_each_turn() {
        let mut flow = Flow::default();
        flow.produced(OUTPUT_BYTES_PER_TURN_MAX - 1);
        assert!(!flow.spent());
        flow.produced(1);
        assert!(flow.spent());
        flow.begin_turn(0);
        assert!(!flow.spent());
    }
}
