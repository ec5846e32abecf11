//! Prints a line for each round, with an estimate of the time left.

use std::time::{Duration, Instant};

use super::sample::Sample;
use super::scenario::Point;

/// Counts measurements, including those that are skipped.
pub(super) struct Progress {
    started: Instant,
    done: usize,
    total: usize,
}

impl Progress {
    pub(super) fn new(total: usize) -> Progress {
        Progress { started: Instant::now(), done: 0, total }
    }

    /// Reports a round that has added one measurement to each of `samples`.
    pub(super) fn report(&mut self, point: Point, samples: &[Sample]) {
        self.done += samples.len();
        let results: Vec<String> = samples.iter().map(Sample::summary).collect();
        eprintln!("[{}] {point}; {}", self.estimate(self.started.elapsed()), results.join(", "));
    }

    fn estimate(&self, elapsed: Duration) -> String {
        let left_s = elapsed.as_secs_f64() * (self.total - self.done) as f64 / self.done as f64;
        format!("{:>3} %, {} min left", self.done * 100 / self.total, (left_s / 60.0).ceil())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_is_extrapolated() {
        let estimate =
            |done| Progress { done, ..Progress::new(40) }.estimate(Duration::new(120, 0));
        assert_eq!(estimate(10), " 25 %, 6 min left");
        assert_eq!(estimate(40), "100 %, 0 min left");
    }
}
