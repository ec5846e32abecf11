//! When the requests of an open loop are due, and when they are sent.

use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand_distr::{Distribution, Exp};

/// A Poisson process that depends only on the rate, never on the server. A request that is sent
/// late keeps its due time, and its latency is measured from it.
pub(super) struct Schedule {
    due_ns: f64,
    send_ns: u64,
    flush_interval_ns: Option<u64>,
    gap_ns: Exp<f64>,
    rng: SmallRng,
}

impl Schedule {
    pub(super) fn new(
        start_ns: u64,
        rate_per_s: f64,
        flush_interval_s: Option<f64>,
        seed: u64,
    ) -> Schedule {
        let mut schedule = Schedule {
            due_ns: start_ns as f64,
            send_ns: 0,
            flush_interval_ns: flush_interval_s.map(|it| ((it * 1e9).round() as u64).max(1)),
            gap_ns: Exp::new(rate_per_s / 1e9).expect("the rate is positive"),
            rng: SmallRng::seed_from_u64(seed),
        };
        schedule.advance();
        schedule
    }

    /// When the next request is due.
    #[inline]
    pub(super) fn due_ns(&self) -> u64 {
        self.due_ns as u64
    }

    /// When the next request is to be sent: at the first flush after it is due.
    #[inline]
    pub(super) fn send_ns(&self) -> u64 {
        self.send_ns
    }

    #[inline]
    pub(super) fn advance(&mut self) {
        self.due_ns += self.gap_ns.sample(&mut self.rng);
        let due_ns = self.due_ns();
        if due_ns > self.send_ns {
            self.send_ns = self.flush_interval_ns.map_or(due_ns, |it| due_ns.next_multiple_of(it));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_the_rate() {
        let (mut schedule, mut due) = (Schedule::new(0, 100_000.0, None, 4), 0_i64);
        while schedule.due_ns() < 1_000_000_000 {
            schedule.advance();
            due += 1;
        }
        assert!((due - 100_000).abs() < 1500, "{due}");
    }

    #[test]
    fn a_flush_interval_delays_sending_and_leaves_due_times_unchanged() {
        let [mut plain, mut batched] = [None, Some(2e-4)].map(|it| Schedule::new(7, 1e4, it, 4));
        for _ in 0..1000 {
            let due_ns = plain.due_ns();
            assert_eq!((plain.send_ns(), batched.due_ns()), (due_ns, due_ns));
            assert_eq!(batched.send_ns(), due_ns.next_multiple_of(200_000));
            plain.advance();
            batched.advance();
        }
    }
}
