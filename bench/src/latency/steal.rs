//! Repeats the measurements that a hypervisor disturbed.
//!
//! If it withholds a CPU for 1 % of the time, the p99 measures the hypervisor. Only steal time
//! decides whether a measurement is repeated, never its result.

use std::fs;

use anyhow::{Context, Result};

use crate::server::Cores;

/// The most steal time in an undisturbed measurement, in percent of its duration.
const STEAL_PERCENT_MAX: f64 = 0.3;
/// The unit of `/proc/stat`.
const TICKS_PER_S: f64 = 100.0;

/// Counts disturbed measurements, and bounds their repeats.
pub(super) struct Disturbances {
    ticks_max: u64,
    repeats_max: u32,
    count: u32,
}

impl Disturbances {
    pub(super) fn new(duration_s: f64, repeats_max: u32) -> Disturbances {
        let ticks_max = (duration_s * TICKS_PER_S * STEAL_PERCENT_MAX / 100.0).round() as u64;
        // Any steal time, however short, can complete a tick.
        Disturbances { ticks_max: ticks_max.max(1), repeats_max, count: 0 }
    }

    /// The first undisturbed result of `measure`, or any result once the repeats are used up.
    pub(super) fn avoid<T>(
        &mut self,
        mut steal_ticks: impl FnMut() -> Result<u64>,
        mut measure: impl FnMut() -> Result<T>,
    ) -> Result<T> {
        loop {
            let before = steal_ticks()?;
            let result = measure()?;
            let ticks = steal_ticks()?.saturating_sub(before);
            if ticks <= self.ticks_max {
                return Ok(result);
            }
            eprintln!("{:13}disturbed by {:.2} s of steal time", "", ticks as f64 / TICKS_PER_S);
            self.count += 1;
            if self.count > self.repeats_max {
                return Ok(result);
            }
        }
    }

    pub(super) fn note(&self) -> String {
        let repeated = self.count.min(self.repeats_max);
        format!(
            "Measurements with over {STEAL_PERCENT_MAX} % of steal time: {repeated} discarded and \
             repeated, {} kept.",
            self.count - repeated
        )
    }
}

/// The steal time of these CPUs since the system started.
pub(super) fn ticks(cores: Cores) -> Result<u64> {
    let stat = fs::read_to_string("/proc/stat").context("cannot read /proc/stat")?;
    [cores.server_core, cores.load_core].iter().map(|cpu| ticks_of(&stat, *cpu)).sum()
}

fn ticks_of(stat: &str, cpu: usize) -> Result<u64> {
    let times = stat.lines().find_map(|line| line.strip_prefix(&format!("cpu{cpu} ")));
    let ticks = times.and_then(|times| times.split(' ').nth(7)?.parse().ok());
    ticks.with_context(|| format!("/proc/stat has no CPU {cpu}; see --server-core and --load-core"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disturbed_measurements_are_repeated_up_to_the_limit() {
        let mut disturbances = Disturbances::new(10.0, 2);
        let mut clock = [3, 4, 0, 50, 50].into_iter().flat_map(|stolen| [0, stolen]);
        let mut attempts = 1..;
        let kept = [(); 3].map(|()| {
            disturbances.avoid(|| Ok(clock.next().unwrap()), || Ok(attempts.next())).unwrap()
        });
        assert_eq!(kept, [1, 3, 5].map(Some));
        assert!(disturbances.note().ends_with("2 discarded and repeated, 1 kept."));
    }

    #[test]
    fn reads_the_steal_time_of_one_cpu() {
        let stat =
            "cpu  2 0 0 0 0 0 0 15 0 0\ncpu10 1 0 0 0 0 0 0 7 0 0\ncpu1 1 2 3 4 5 6 7 8 9 0\n";
        assert_eq!(ticks_of(stat, 1).unwrap(), 8);
        assert!(ticks_of(stat, 2).is_err());
    }
}
