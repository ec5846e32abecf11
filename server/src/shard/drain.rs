//! How far a stopping node is with its clients. The main thread leads through the stages (`node/drain.rs`), and the
//! shards act on them at their ticks (`worker/drain.rs`).

use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8};
use std::time::Duration;

use tokio::time::Instant;
use velodrome_ids::ShardId;

use crate::limits::DRAIN_MAX;

/// The time that is left for the last replies, however long the snapshot has taken.
const LAST_REPLIES_MIN: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Some clients are told to move. All are served.
    Notifying,
    /// No connection is accepted, and each is closed between two commands.
    Closing,
}

/// The progress of the drain.
#[derive(Debug, Default)]
pub(crate) struct Drain {
    /// Something watches `/serving`.
    is_probed: AtomicBool,
    began: OnceLock<Instant>,
    /// When the notices began, in milliseconds since the Unix epoch.
    notified_ms: OnceLock<u64>,
    is_closing: AtomicBool,
    /// By shard: one more than the stage in which it has nobody to wait for, or 0.
    settled: Box<[AtomicU8]>,
}

impl Drain {
    pub(crate) fn new(shards: usize) -> Self {
        Self { settled: (0..shards).map(|_| AtomicU8::new(0)).collect(), ..Self::default() }
    }

    /// Answers a load balancer: whether the drain has begun.
    pub(crate) fn probe(&self) -> bool {
        self.is_probed.store(true, Relaxed);
        self.has_begun()
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.began.get().is_some()
    }

    pub(crate) fn is_probed(&self) -> bool {
        self.is_probed.load(Relaxed)
    }

    pub(crate) fn begin(&self) -> Instant {
        *self.began.get_or_init(Instant::now)
    }

    pub(crate) fn begin_notices(&self, now_ms: u64) {
        self.notified_ms.get_or_init(|| now_ms);
    }

    pub(crate) fn begin_closing(&self) {
        self.is_closing.store(true, Relaxed);
    }

    /// Whether a shard has nobody to wait for in this stage.
    pub(crate) fn is_settled(&self, shard: ShardId, stage: Stage) -> bool {
        self.settled[shard.index()].load(Relaxed) > stage as u8
    }

    /// What the shards must do, and since when clients are notified.
    pub(crate) fn stage(&self) -> Option<(Stage, u64)> {
        let stage = if self.is_closing() { Stage::Closing } else { Stage::Notifying };
        self.notified_ms.get().map(|since_ms| (stage, *since_ms))
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.is_closing.load(Relaxed)
    }

    pub(crate) fn report(&self, shard: ShardId, stage: Stage, is_settled: bool) {
        self.settled[shard.index()].store(u8::from(is_settled) * (stage as u8 + 1), Relaxed);
    }

    /// What is left of the drain's bound for the last replies; `None` without a drain.
    pub(crate) fn time_left(&self) -> Option<Duration> {
        self.began.get().map(|it| DRAIN_MAX.saturating_sub(it.elapsed()).max(LAST_REPLIES_MIN))
    }
}
