//! The progress line of commands that copy keys.

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};
use velodrome_config::human::duration;

use crate::table::number;

/// Interval between progress reports on a terminal.
const TERMINAL_REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between progress reports when standard error is not a terminal.
const NON_TERMINAL_REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Reports progress on standard error. Dropping it clears the line.
pub(super) struct Progress {
    pub(super) started: Instant,
    reported: Instant,
    total: u64,
    on_terminal: bool,
}

impl Progress {
    pub(super) fn new(total: u64) -> Self {
        let now = Instant::now();
        Self { started: now, reported: now, total, on_terminal: io::stderr().is_terminal() }
    }

    /// Prints a report if one is due, and returns whether it did.
    pub(super) fn report_if_due(&mut self, handled: u64) -> bool {
        let interval =
            if self.on_terminal { TERMINAL_REPORT_INTERVAL } else { NON_TERMINAL_REPORT_INTERVAL };
        if self.reported.elapsed() < interval {
            return false;
        }
        self.reported = Instant::now();
        let line = describe(handled, self.total, self.started.elapsed());
        let (before, after) = if self.on_terminal { ("\r\x1b[K", "") } else { ("", "\n") };
        let mut out = io::stderr().lock();
        // A closed standard error must not abort the command.
        let _ = write!(out, "{before}{line}{after}").and_then(|()| out.flush());
        true
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.on_terminal {
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    }
}

/// Formats the progress line: keys handled, rate and estimated time remaining.
fn describe(handled: u64, total: u64, elapsed: Duration) -> String {
    let rate = handled as f64 / elapsed.as_secs_f64().max(0.001);
    let total = total.max(handled);
    let left_ms = (total - handled) as f64 / rate.max(1.0) * 1000.0;
    format!(
        "{} of about {} keys ({} %), {} keys/s, {} left",
        number(handled),
        number(total),
        handled * 100 / total.max(1),
        number(rate as u64),
        duration(left_ms as u64)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_shows_rate_and_remaining_time() {
        let line = describe(250_000, 1_000_000, Duration::from_secs(5));
        assert_eq!(line, "250,000 of about 1,000,000 keys (25 %), 50,000 keys/s, 15 s left");
        assert!(describe(0, 0, Duration::ZERO).starts_with("0 of about 0 keys (0 %)"));
    }
}
