//! Bounded waits.

use std::time::{Duration, Instant};

/// Timeout of every wait, generous enough for two busy cores.
pub const DEADLINE: Duration = Duration::from_secs(30);

/// Retries until `done` returns true. It does not sleep, so each attempt should wait for a reply
/// from the node.
pub fn eventually(what: &str, mut done: impl FnMut() -> bool) {
    let until = Instant::now() + DEADLINE;
    while !done() {
        assert!(Instant::now() < until, "timed out: {what}");
    }
}
