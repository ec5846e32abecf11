//! How far the append-only log has come, and the shards that wait for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use crossbeam_utils::CachePadded;
use velodrome_atomics::ShardSet;
use velodrome_ids::ShardId;

use crate::mail::mailbox::Mailboxes;

/// In place of a submission that a shard waits for.
const NONE: u64 = u64::MAX;

/// What a change in the append-only log survives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Durability {
    /// It is in the page cache, and survives the death of the process.
    Written,
    /// It survives a power failure.
    Synced,
}

/// The last submission that has reached each [`Durability`].
///
/// No wake-up is lost: a shard says what it waits for and then reads the progress, while a writer
/// publishes the progress and then reads what the shards wait for.
#[derive(Default)]
pub(crate) struct Progress {
    reached: CachePadded<[AtomicU64; 2]>,
    /// By shard: the first submissions that it waits for.
    awaited: Vec<CachePadded<[AtomicU64; 2]>>,
    mailboxes: Arc<Mailboxes>,
}

impl Progress {
    pub(super) fn new(shards: usize, mailboxes: Arc<Mailboxes>) -> Self {
        let awaited = (0..shards).map(|_| [NONE, NONE].map(AtomicU64::new).into()).collect();
        Self { awaited, mailboxes, ..Self::default() }
    }

    #[inline]
    pub(crate) fn reached(&self, durability: Durability) -> u64 {
        self.reached[durability as usize].load(SeqCst)
    }

    pub(super) fn wake_at(&self, shard: ShardId, durability: Durability, submission: u64) {
        self.awaited[shard.index()][durability as usize].fetch_min(submission, SeqCst);
    }

    pub(crate) fn cancel_wake(&self, shard: ShardId) {
        let awaited = self.awaited[shard.index()].iter();
        awaited.filter(|it| it.load(SeqCst) != NONE).for_each(|it| it.store(NONE, SeqCst));
    }

    #[inline]
    pub(crate) fn is_awaited_by(&self, shard: ShardId) -> bool {
        self.awaited[shard.index()].iter().any(|it| it.load(SeqCst) != NONE)
    }

    /// Whether something that a shard waits for has been reached.
    #[inline]
    pub(super) fn has_served(&self, shard: ShardId) -> bool {
        let mut pairs = self.awaited[shard.index()].iter().zip(&*self.reached);
        pairs.any(|(awaited, reached)| awaited.load(SeqCst) <= reached.load(SeqCst))
    }

    /// Publishes progress, and returns the shards that have waited for it.
    #[must_use = "they must be woken"]
    pub(super) fn advance(&self, durability: Durability, submission: u64) -> ShardSet {
        let before = self.reached[durability as usize].fetch_max(submission, SeqCst);
        let awaited = self.awaited.iter().map(|it| it[durability as usize].load(SeqCst));
        let served = (0..)
            .map(ShardId::new)
            .zip(awaited)
            .filter(|(_, it)| (before + 1..=submission).contains(it));
        served.map(|(shard, _)| shard).collect()
    }

    pub(super) fn wake(&self, shards: ShardSet) {
        shards.filter_map(|shard| self.mailboxes.waker(shard)).for_each(|it| it.wake());
    }

    /// Wakes all shards, because what they wait for may never come.
    pub(super) fn wake_all(&self) {
        self.mailboxes.wake_all();
    }
}
