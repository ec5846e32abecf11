//! Adaptive completion batching: chooses how many receives a wait in the kernel targets.
//!
//! Handling several requests per system call saves CPU time, and under load it also lowers latency.
//! But a request must not wait for others that never arrive, or while the thread is idle.
//!
//! So a wait targets as many receives as recently arrived in `BATCH_WAIT_US_MAX`, but at most one
//! per `BATCH_CONNECTIONS_PER_RECEIVE` connections. The target is also capped by an AIMD limit,
//! which grows with each wait that meets its target and is halved by each that misses. With fewer
//! than `2 * BATCH_CONNECTIONS_PER_RECEIVE` connections, or below a utilisation of `BUSY_MIN`,
//! there is no batching.

use crate::limits::{BATCH_COMPLETIONS_MAX, BATCH_CONNECTIONS_PER_RECEIVE, BATCH_WAIT_US_MAX};

/// Fewer receives than this are not worth waiting for.
const BATCH_RECEIVES_MIN: f32 = 2.0;
/// Time over which the rate of receives is averaged, in microseconds.
const RATE_WINDOW_US: f32 = 1000.0;
/// Added to the limit by a wait that met its target.
const LIMIT_STEP_ON_HIT: f32 = 0.5;
/// Added to the limit by a turn without a batching wait, so that batching is eventually retried.
const LIMIT_STEP_PER_TURN: f32 = 1.0 / 128.0;

/// Minimum CPU utilisation of the thread for batching.
const BUSY_MIN: f32 = 0.8;
/// Window over which utilisation is measured, in nanoseconds.
const BUSY_WINDOW_NS: u64 = 1_000_000;

/// The receive rate and the adaptive batch limit.
#[derive(Debug)]
pub(super) struct Batching {
    receives_per_us: f32,
    /// The maximum receives that a wait may target.
    limit: f32,
    /// Receives that the current wait targets; 0 if it does not batch.
    target: u32,
    last_turn_ns: u64,
    /// Whether the thread was busy when this was last measured.
    busy: bool,
    /// Time of the last measurement, and the thread's CPU time at that point.
    sampled_at_ns: u64,
    cpu_ns: u64,
}

impl Default for Batching {
    fn default() -> Self {
        Self {
            receives_per_us: 0.0,
            limit: BATCH_RECEIVES_MIN,
            target: 0,
            last_turn_ns: 0,
            busy: false,
            sampled_at_ns: 0,
            cpu_ns: 0,
        }
    }
}

impl Batching {
    /// How many receives to wait for, with this many connections. `None` if it is not worth
    /// waiting.
    #[inline]
    pub(super) fn next_target(&mut self, connections: usize) -> Option<u32> {
        let arriving = self.receives_per_us * BATCH_WAIT_US_MAX as f32;
        let receives_max =
            (connections / BATCH_CONNECTIONS_PER_RECEIVE).min(BATCH_COMPLETIONS_MAX as usize);
        let receives = arriving.min(self.limit).min(receives_max as f32);
        self.target = if receives < BATCH_RECEIVES_MIN || !self.busy { 0 } else { receives as u32 };
        (self.target > 0).then_some(self.target)
    }

    /// Records the `receives` of a turn that ended at `now_ns`. `cpu_ns` returns the thread's CPU
    /// time.
    #[inline]
    pub(super) fn record_turn(&mut self, receives: u32, now_ns: u64, cpu_ns: impl FnOnce() -> u64) {
        let elapsed_ns = now_ns.saturating_sub(self.sampled_at_ns);
        if elapsed_ns >= BUSY_WINDOW_NS {
            let cpu_ns = cpu_ns();
            let ran_ns = cpu_ns.saturating_sub(self.cpu_ns);
            self.busy = ran_ns as f32 >= BUSY_MIN * elapsed_ns as f32;
            (self.sampled_at_ns, self.cpu_ns) = (now_ns, cpu_ns);
        }
        let elapsed_us = now_ns.saturating_sub(self.last_turn_ns) as f32 / 1000.0;
        self.last_turn_ns = now_ns;
        if elapsed_us > 0.0 {
            let weight = elapsed_us / (elapsed_us + RATE_WINDOW_US);
            let rate = receives as f32 / elapsed_us;
            self.receives_per_us += (rate - self.receives_per_us) * weight;
        }
        match std::mem::take(&mut self.target) {
            0 => self.limit += LIMIT_STEP_PER_TURN,
            // Three quarters of the target counts as a hit.
            target if receives * 4 >= target * 3 => self.limit += LIMIT_STEP_ON_HIT,
            _ => self.limit /= 2.0,
        }
        self.limit = self.limit.min(BATCH_COMPLETIONS_MAX as f32);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a busy thread that gets `arriving` receives every `every_us`. Returns how often a
    /// wait was batched.
    fn drive(batching: &mut Batching, connections: usize, arriving: u32, every_us: u64) -> u32 {
        drive_at(1.0, batching, connections, arriving, every_us)
    }

    /// Like `drive`, for a thread that is busy for a share `busy` of the time.
    fn drive_at(
        busy: f64,
        batching: &mut Batching,
        connections: usize,
        arriving: u32,
        every_us: u64,
    ) -> u32 {
        let mut batched_waits = 0;
        for turn in 1..=2000 {
            batched_waits += u32::from(batching.next_target(connections).is_some());
            let now_ns = turn * every_us * 1000;
            batching.record_turn(arriving, now_ns, || (now_ns as f64 * busy) as u64);
        }
        batched_waits
    }

    #[test]
    fn an_underloaded_thread_does_not_batch() {
        assert_eq!(drive_at(0.7, &mut Batching::default(), 50, 10, 50), 0);
        assert!(drive_at(0.9, &mut Batching::default(), 50, 10, 50) > 1900);
    }

    #[test]
    fn many_connections_under_load_are_batched() {
        let mut batching = Batching::default();
        assert!(drive(&mut batching, 50, 10, 50) > 1900);
        // Ten arrive during a wait; the running average is slightly lower.
        assert!(matches!(batching.next_target(50), Some(9 | 10)));
        assert!(matches!(batching.next_target(500), Some(9 | 10)), "not more than arrive in time");
    }

    #[test]
    fn few_connections_or_little_traffic_never_wait() {
        assert_eq!(
            drive(&mut Batching::default(), 2 * BATCH_CONNECTIONS_PER_RECEIVE - 1, 4, 10),
            0
        );
        assert_eq!(drive(&mut Batching::default(), 1000, 1, 100), 0);
    }

    #[test]
    fn waits_that_miss_their_target_become_rare() {
        // Only two of many connections are active, so never more than two receives come at a time.
        let mut batching = Batching { limit: 25.0, busy: true, ..Batching::default() };
        let mut missed = 0;
        for turn in 1..=2000 {
            missed += u32::from(batching.next_target(50).is_some_and(|target| target > 2));
            batching.record_turn(2, turn * 30_000, || turn * 30_000);
        }
        assert!(missed < 60, "{missed} of 2000 turns missed their target");
    }

    #[test]
    fn batching_stops_soon_after_the_load_ends() {
        let mut batching = Batching::default();
        drive(&mut batching, 50, 10, 50);
        let start_ns = 2000 * 50_000;
        let waits = (1..=100).filter(|turn| {
            let waits = batching.next_target(50).is_some();
            let now_ns = start_ns + turn * 50_000;
            batching.record_turn(0, now_ns, || now_ns);
            waits
        });
        assert!(waits.count() <= 5);
    }
}
