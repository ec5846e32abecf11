//! Node time: the wall time at startup, advanced by the monotonic boot clock.
//!
//! TTLs follow node time. If they followed the wall clock, setting that a day ahead would expire
//! the whole cache. Shards track the wall clock's offset, and convert the times that they exchange
//! with clients, the disk and operators; see `ExecContext`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, Timespec, clock_gettime};

/// A clock that is unaffected by changes to the system time.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// Wall time of the boot in milliseconds since the Unix epoch, as known when the node started.
    boot_at_ms: u64,
}

impl Clock {
    /// The clock of a node that starts now.
    pub fn anchor() -> Self {
        Self::anchored(wall_ms(), boot_ns())
    }

    /// The clock of a node that starts at `wall_ms`, `boot_ns` after the boot.
    pub fn anchored(wall_ms: u64, boot_ns: u64) -> Self {
        Self { boot_at_ms: wall_ms.saturating_sub(boot_ns / 1_000_000) }
    }

    /// Milliseconds since the Unix epoch, assuming that the wall clock was right at startup.
    pub fn now_ms(self) -> u64 {
        self.ms_at(boot_ns())
    }

    /// Node time at `boot_ns` after the boot.
    #[inline]
    pub fn ms_at(self, boot_ns: u64) -> u64 {
        self.boot_at_ms + boot_ns / 1_000_000
    }
}

/// Wall time in milliseconds since the Unix epoch.
pub fn wall_ms() -> u64 {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    wall.as_millis() as u64
}

/// Nanoseconds since the boot. Costs one vDSO call.
#[inline]
pub fn boot_ns() -> u64 {
    ns(clock_gettime(ClockId::Boottime))
}

/// CPU time of the calling thread in nanoseconds. Costs one system call.
pub fn thread_cpu_ns() -> u64 {
    ns(clock_gettime(ClockId::ThreadCPUTime))
}

#[inline]
fn ns(time: Timespec) -> u64 {
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starts_at_wall_time_and_is_monotonic() {
        let clock = Clock::anchor();
        assert!(clock.ms_at(boot_ns()).abs_diff(wall_ms()) < 1000);
        assert!(boot_ns() <= boot_ns() && thread_cpu_ns() <= thread_cpu_ns());
    }

    #[test]
    fn wall_clock_step_affects_only_nodes_started_later() {
        const DAY_MS: u64 = 86_400_000;
        let (start_ms, boot_ns) = (1_800_000_000_000, 3_600_000_000_000);
        let before = Clock::anchored(start_ms, boot_ns);
        // An hour later the system's wall clock may have been set a day ahead or back.
        let later_ns = 2 * boot_ns;
        let true_ms = start_ms + later_ns / 2_000_000;
        for wall_ms in [true_ms + DAY_MS, true_ms - DAY_MS] {
            let after = Clock::anchored(wall_ms, later_ns);
            assert_eq!((before.ms_at(later_ns), after.ms_at(later_ns)), (true_ms, wall_ms));
        }
        let day_ns = DAY_MS * 1_000_000;
        assert_eq!(before.ms_at(later_ns + day_ns) - before.ms_at(later_ns), DAY_MS);
    }
}
