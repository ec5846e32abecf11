//! Bounded waits.

use std::time::{Duration, Instant};

/// Deadline of every wait, generous enough for two busy cores.
pub const DEADLINE: Duration = Duration::from_secs(30);

/// Retries until `done` returns true. Each attempt should wait for a reply of the node.
pub fn eventually(what: &str, mut done: impl FnMut() -> bool) {
    let until = Instant::now() + DEADLINE;
    while !done() {
        assert!(Instant::now() < until, "not in time: {what}");
    }
}
