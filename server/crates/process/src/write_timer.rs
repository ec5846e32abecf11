//! Times the disk writes of one thread, so that another can tell a slow or hung disk.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::clock::boot_ns;

/// For how long [`WriteTimer::recent_peak`] reports a write after its end.
const PEAK_HELD_NS: u64 = 500_000_000;

/// The duration of the slowest recent write. By default, it reads the boot clock.
#[derive(Debug)]
pub struct WriteTimer<Clock = fn() -> u64> {
    now_ns: Clock,
    /// 0 while no write is in progress.
    began_ns: AtomicU64,
    slowest_ns: AtomicU64,
    peak_ns: AtomicU64,
    peak_ended_ns: AtomicU64,
}

impl Default for WriteTimer {
    fn default() -> Self {
        WriteTimer::new(boot_ns)
    }
}

impl<Clock: Fn() -> u64> WriteTimer<Clock> {
    /// A timer on a clock that returns nanoseconds, and never 0.
    pub fn new(now_ns: Clock) -> Self {
        WriteTimer {
            now_ns,
            began_ns: AtomicU64::new(0),
            slowest_ns: AtomicU64::new(0),
            peak_ns: AtomicU64::new(0),
            peak_ended_ns: AtomicU64::new(0),
        }
    }

    /// Begins a write. A retry before [`WriteTimer::end`] counts from the first attempt.
    pub fn begin(&self) {
        if self.began_ns.load(Relaxed) == 0 {
            self.began_ns.store((self.now_ns)(), Relaxed);
        }
    }

    /// Ends the write.
    pub fn end(&self) {
        let took_ns = self.elapsed_ns();
        let ended_ns = self.began_ns.load(Relaxed) + took_ns;
        self.slowest_ns.fetch_max(took_ns, Relaxed);
        if took_ns > self.peak_ns_at(ended_ns) {
            self.peak_ns.store(took_ns, Relaxed);
            self.peak_ended_ns.store(ended_ns, Relaxed);
        }
        self.began_ns.store(0, Relaxed);
    }

    /// The longest write of about the last half second, including the one in progress.
    pub fn recent_peak(&self) -> Duration {
        Duration::from_nanos(self.peak_ns_at((self.now_ns)()).max(self.elapsed_ns()))
    }

    /// The slowest write since the last call, including the one in progress, in microseconds.
    pub fn take_slowest_us(&self) -> u64 {
        self.elapsed_ns().max(self.slowest_ns.swap(0, Relaxed)) / 1000
    }

    /// How long the write in progress has taken so far; zero if there is none.
    pub fn elapsed(&self) -> Duration {
        Duration::from_nanos(self.elapsed_ns())
    }

    fn peak_ns_at(&self, now_ns: u64) -> u64 {
        let is_held = now_ns < self.peak_ended_ns.load(Relaxed) + PEAK_HELD_NS;
        if is_held { self.peak_ns.load(Relaxed) } else { 0 }
    }

    fn elapsed_ns(&self) -> u64 {
        match self.began_ns.load(Relaxed) {
            0 => 0,
            began_ns => (self.now_ns)().saturating_sub(began_ns),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_counts_while_it_lasts_and_once_after_it() {
        let timer = WriteTimer::default();
        timer.began_ns.store(boot_ns() - 5_000_000, Relaxed);
        timer.begin();
        assert!(timer.take_slowest_us() >= 5_000 && timer.take_slowest_us() >= 5_000);
        timer.end();
        assert!(timer.take_slowest_us() >= 5_000);
        assert_eq!(timer.take_slowest_us(), 0);
        let ended_ns = timer.peak_ended_ns.load(Relaxed);
        assert!(timer.peak_ns_at(ended_ns + PEAK_HELD_NS - 1) >= 5_000_000);
        assert_eq!(timer.peak_ns_at(ended_ns + PEAK_HELD_NS), 0);
    }
}
