//! When a shard's thread keeps its CPU, and when it gives it up.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crossbeam_utils::CachePadded;

use crate::limits::{SPIN_US_MAX, YIELD_CONNECTIONS_MIN, YIELD_NS_MAX, YIELD_PAUSE_FACTOR};

/// Adaptive spinning: how long a shard polls for replies from other shards before it sleeps.
#[derive(Debug)]
pub(super) struct Spin {
    /// When the current spin ends; `None` if there is none.
    until_ns: Option<u64>,
    /// How long the next spin may last.
    us: u64,
}

impl Default for Spin {
    fn default() -> Self {
        Self { until_ns: None, us: SPIN_US_MAX }
    }
}

impl Spin {
    /// Whether to keep busy-polling for other shards' replies instead of sleeping. A spin that
    /// times out halves the length of the next.
    pub(super) fn should_continue(&mut self, now_ns: u64) -> bool {
        let should_continue =
            now_ns < *self.until_ns.get_or_insert(now_ns.saturating_add(self.us * 1000));
        if !should_continue {
            // Nothing arrived: the other shard may not even be running.
            self.us = (self.us / 2).max(1);
        }
        should_continue
    }

    /// Ends the busy-polling because a message batch has arrived, and lengthens the next spin.
    pub(super) fn record_arrival(&mut self) {
        if self.until_ns.take().is_some() {
            self.us = (self.us + 1).min(SPIN_US_MAX);
        }
    }
}

/// Makes a shard that shares its CPU give it up between turns. Otherwise it would serve its few
/// clients for a whole time slice, and be preempted with other shards' stores in hand.
///
/// With eight shards serving on one CPU, this lowers the p99 of GET from 5.8 to 0.6 ms. Two shards
/// that share two CPUs with their clients serve a quarter more MGETs.
#[derive(Debug)]
pub(super) struct CpuSharing {
    /// A turn that has served fewer connections keeps the CPU.
    connections_min: usize,
    /// Indexed by CPU, modulo their number.
    cpus: Vec<CachePadded<SharedCpu>>,
}

#[derive(Debug, Default)]
struct SharedCpu {
    /// When a shard last ended a turn on it.
    yielded_ns: AtomicU64,
    paused_until_ns: AtomicU64,
}

impl CpuSharing {
    /// For the shards that serve connections on these CPUs. `None` if there is only one, or if each
    /// has its own CPU and another is spare.
    pub(super) fn of(shard_cpus: &[usize], has_spare_cpu: bool) -> Option<Self> {
        let connections_min = match shard_cpus.iter().collect::<BTreeSet<_>>().len() {
            cpus if cpus < shard_cpus.len() => 0,
            2.. if !has_spare_cpu => YIELD_CONNECTIONS_MIN,
            _ => return None,
        };
        let cpus = (0..=*shard_cpus.iter().max()?).map(|_| CachePadded::default()).collect();
        Some(Self { connections_min, cpus })
    }

    /// Whether to call [`CpuSharing::take_turns`] after a turn that has served these connections.
    pub(super) fn is_due(&self, connections: usize) -> bool {
        connections >= self.connections_min
    }

    /// Lets the other shards on a CPU run. A busy program there would take a time slice each time,
    /// so if none of them has run for long, the shards keep that CPU for a while.
    pub(super) fn take_turns(
        &self,
        cpu: usize,
        now_ns: impl Fn() -> u64,
        yield_cpu: impl FnOnce(),
    ) {
        let SharedCpu { yielded_ns, paused_until_ns } = &*self.cpus[cpu % self.cpus.len()];
        let began_ns = now_ns();
        yielded_ns.store(began_ns, Relaxed);
        if began_ns >= paused_until_ns.load(Relaxed) {
            yield_cpu();
            let absent_ns = now_ns().saturating_sub(yielded_ns.load(Relaxed));
            if absent_ns > YIELD_NS_MAX {
                paused_until_ns.store(now_ns() + absent_ns * YIELD_PAUSE_FACTOR, Relaxed);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Spins from `now_ns` on and returns for how many microseconds.
    fn spun_us(spin: &mut Spin, now_ns: u64) -> u64 {
        (0..).find(|us| !spin.should_continue(now_ns + us * 1000)).expect("it ends")
    }

    #[test]
    fn spin_length_adapts_to_recent_success() {
        let mut spin = Spin::default();
        assert_eq!(spun_us(&mut spin, 5), SPIN_US_MAX);
        spin.record_arrival();
        let shorter = spun_us(&mut spin, 5);
        assert_eq!(
            shorter,
            SPIN_US_MAX / 2 + 1,
            "a useless spin halves the next one, a useful one lengthens it"
        );
        for _ in 0..10 {
            assert!(!spin.should_continue(u64::MAX), "no new spin begins before a batch arrives");
        }
        for _ in 0..2 * SPIN_US_MAX {
            spin.record_arrival();
            assert!(spin.should_continue(5));
        }
        spin.record_arrival();
        assert_eq!(spun_us(&mut spin, 5), SPIN_US_MAX, "never longer");
    }

    #[test]
    fn shards_with_their_own_cpus_yield_only_under_load_and_without_a_spare_cpu() {
        let yields = |cpus: &[usize], has_spare_cpu| {
            [1, 10].map(|served| {
                CpuSharing::of(cpus, has_spare_cpu).is_some_and(|it| it.is_due(served))
            })
        };
        assert_eq!(yields(&[0], false), [false, false]);
        assert_eq!(yields(&[0, 2], true), [false, false]);
        assert_eq!(yields(&[0, 2], false), [false, true]);
        assert_eq!(yields(&[0, 0], false), [true, true]);
    }

    #[test]
    fn shards_stop_yielding_to_a_busy_program_but_not_to_each_other() {
        let sharing = CpuSharing::of(&[0, 0], false).expect("they share it");
        let now_ns = Cell::new(0);
        let pass = |ns: u64| now_ns.set(now_ns.get() + ns);
        let yields = |meanwhile: &dyn Fn()| {
            let mut has_yielded = false;
            sharing.take_turns(
                0,
                || now_ns.get(),
                || {
                    meanwhile();
                    has_yielded = true;
                },
            );
            has_yielded
        };
        let other_shard = || {
            pass(2 * YIELD_NS_MAX);
            sharing.take_turns(0, || now_ns.get(), || ());
        };
        assert!(yields(&other_shard) && yields(&|| pass(2 * YIELD_NS_MAX)));
        assert!(!yields(&|| ()));
        pass(2 * YIELD_NS_MAX * YIELD_PAUSE_FACTOR);
        assert!(yields(&|| ()));
    }
}
