//! Bounded waits.

use std::time::{Duration, Instant};

/// Timeout of every wait, generous enough for two busy cores.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// Retries until `done` returns true. It does not sleep, so each attempt should wait for a reply
/// from the node.
pub fn eventually(what: &str, mut done: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !done() {
        assert!(Instant::now() < deadline, "timed out: {what}");
    }
}
