//! The CPU time of a shard's turns.
//!
//! Reading a thread's CPU clock is a system call of 200 ns, and a turn may take only 5 µs. So turns
//! are measured in groups. A group ends after `GROUP_TOOK_NS` of wall time or `GROUP_TURNS_MAX`
//! turns. In a group that took less than `GROUP_SHORT_US` all turns count as equally long. In a
//! longer group one turn counts with the whole time, so that a long turn is never reported as
//! shorter than it was.

use std::ops::Range;

use crate::buckets::Buckets;

/// Wall time after which a group of turns is measured.
const GROUP_TOOK_NS: u64 = 50_000;
/// The most that a poll adds to that time. A longer one has probably slept, and at light load each
/// reply would otherwise wait for a measurement.
const POLL_NS_MAX: u64 = 10_000;
/// Maximum turns in a group.
const GROUP_TURNS_MAX: u64 = 16;
/// Turns of a group that took less than this count as equally long.
const GROUP_SHORT_US: u64 = 200;

/// A histogram of one shard's turns in microseconds of CPU time.
#[derive(Debug, Default)]
pub struct TurnTimes {
    histogram: Buckets,
    longest_us: u64,
    /// The thread's CPU time at the start of the current group.
    began_cpu_ns: u64,
    /// Wall time and number of the turns in the current group.
    took_ns: u64,
    turns: u64,
    /// When the last turn ended.
    ended_ns: u64,
}

impl TurnTimes {
    /// Starts the first group. `cpu_ns` is the thread's CPU time.
    pub fn start(&mut self, cpu_ns: u64) {
        self.began_cpu_ns = cpu_ns;
    }

    /// Adds a turn, and the poll before it. Returns true if the group is complete and must be
    /// measured.
    #[inline]
    pub fn add(&mut self, turn_ns: Range<u64>) -> bool {
        let poll_ns =
            turn_ns.start.saturating_sub(std::mem::replace(&mut self.ended_ns, turn_ns.end));
        self.took_ns += poll_ns.min(POLL_NS_MAX) + turn_ns.end.saturating_sub(turn_ns.start);
        self.turns += 1;
        self.took_ns >= GROUP_TOOK_NS || self.turns >= GROUP_TURNS_MAX
    }

    /// Records the turns since the last call in the histogram, given the thread's total CPU time
    /// `cpu_ns`. Returns the longest turn in microseconds.
    pub fn measure(&mut self, cpu_ns: u64) -> u64 {
        let turns = self.turns.max(1);
        let group_us = cpu_ns.saturating_sub(self.began_cpu_ns).div_ceil(1000);
        (self.began_cpu_ns, self.took_ns, self.turns) = (cpu_ns, 0, 0);
        let longest_us = if group_us < GROUP_SHORT_US {
            let mean_us = group_us.div_ceil(turns);
            self.histogram.add(mean_us.max(1), turns);
            mean_us
        } else {
            self.histogram.add(group_us, 1);
            self.histogram.add(1, turns - 1);
            group_us
        };
        self.longest_us = self.longest_us.max(longest_us);
        longest_us
    }

    /// The turns since the last reset.
    pub fn histogram(&self) -> &Buckets {
        &self.histogram
    }

    /// The longest of those turns.
    pub fn longest_us(&self) -> u64 {
        self.longest_us
    }

    /// Forgets the recorded turns.
    pub fn reset(&mut self) {
        (self.histogram, self.longest_us) = Default::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_turns_are_averaged_and_a_long_one_counts_in_full() {
        let mut times = TurnTimes::default();
        times.start(1_000_000);
        assert!(!times.add(0..30_000) && times.add(0..30_000));
        assert_eq!(times.measure(1_100_000), 50);
        assert!(!times.add(0..1_000) && times.add(0..900_000));
        assert_eq!(times.measure(2_100_000), 1000);
        let mut expected = Buckets::default();
        [(1, 1), (50, 2), (1000, 1)].into_iter().for_each(|(us, turns)| expected.add(us, turns));
        assert_eq!((times.histogram(), times.longest_us()), (&expected, 1000));
        let few = (1..GROUP_TURNS_MAX).all(|_| !times.add(0..1));
        assert!(few && times.add(0..1), "a group ends");
    }

    #[test]
    fn the_longest_turn_is_exact_until_a_reset() {
        let mut times = TurnTimes::default();
        for us in [10, 3_001, 20] {
            times.add(0..0);
            times.measure(times.began_cpu_ns + us * 1000);
        }
        assert_eq!((times.histogram().calls(), times.longest_us()), (3, 3_001));
        times.reset();
        assert_eq!((times.histogram().calls(), times.longest_us()), (0, 0));
    }

    #[test]
    fn sleep_does_not_end_a_group() {
        let mut times = TurnTimes::default();
        let ends = [1, 2, 3, 4].map(|ms| times.add(ms * 1_000_000..ms * 1_000_000 + 3_000));
        assert_eq!(ends, [false, false, false, true]);
    }
}
