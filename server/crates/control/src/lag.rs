//! Extends Raft's timeouts while disks or the network are slow.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::local::lock;

/// How long a slow disk sync or append extends the timeouts.
const LAG_MEMORY: Duration = Duration::from_secs(10);
/// Longer waits are failures, not slowness.
const LAG_MAX: Duration = Duration::from_millis(1500);
/// A timeout allows for this many slow steps: the leader and its followers sync one after the other,
/// each behind other entries.
const LAGS_PER_TIMEOUT: u32 = 6;

/// The longest recent wait for a disk or a follower, and when it ended.
#[derive(Default)]
pub(crate) struct Lag(Mutex<Option<(Duration, Instant)>>);

impl Lag {
    /// Records how long Raft has waited for this node's disk, or for a follower.
    pub(crate) fn record(&self, lag: Duration) {
        if (self.current()..LAG_MAX).contains(&lag) {
            *lock(&self.0) = Some((lag, Instant::now()));
        }
    }

    /// Extends the timeout of something that waits for Raft.
    pub(crate) fn extend(&self, timeout: Duration) -> Duration {
        timeout + self.current() * LAGS_PER_TIMEOUT
    }

    fn current(&self) -> Duration {
        let recent = lock(&self.0).filter(|(_, at)| at.elapsed() < LAG_MEMORY);
        recent.map_or(Duration::ZERO, |(lag, _)| lag)
    }
}
