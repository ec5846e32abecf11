//! What waits on a shard for earlier entries: first for the shared log's replicas, then for the
//! append-only log.
//!
//! A waiter has the offset of its turn's entry, and compares that with the offsets that the sequencer
//! and the append-only log publish. Both waits begin together, so the round trip and the disk overlap.

use std::sync::Arc;

use crossbeam_utils::CachePadded;
use velodrome_atomics::Outcomes;
use velodrome_ids::ShardId;
use velodrome_ring::replication::{Level, Member, Version};

use crate::durability::aof::{Aof, Durability};
use crate::mail::deferred::DeferredReply;
use crate::mail::replication::GroupMessage;
use crate::planted::Bug;

/// What replies can need of the replicas: a level, and perhaps a barrier. Waits of one class end in order.
pub(super) const CLASSES: [(Level, bool); 4] =
    [(Level::Quorum, false), (Level::Quorum, true), (Level::All, false), (Level::All, true)];

/// For each of [`CLASSES`].
pub(super) type ClassOutcomes = CachePadded<[Outcomes; CLASSES.len()]>;

/// What must have happened to all earlier entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Condition {
    pub(crate) level: Level,
    /// The replicas must also confirm that this node is still their primary.
    pub(crate) needs_barrier: bool,
    /// What the append-only log must have done with them.
    pub(crate) durability: Option<Durability>,
    /// The time limit of `WAIT` or `WAITAOF`, which report what they have got instead of failing.
    pub(crate) until_ms: Option<u64>,
}

impl Default for Condition {
    /// No wait at all.
    fn default() -> Self {
        Self { level: Level::One, needs_barrier: false, durability: None, until_ms: None }
    }
}

impl Condition {
    /// The wait for the append-only log alone.
    pub(crate) fn logged(durability: Durability) -> Self {
        Self { durability: Some(durability), ..Self::default() }
    }

    /// Its index in [`CLASSES`]; `None` if it needs no replica, or only counts them.
    fn class(&self) -> Option<usize> {
        CLASSES.iter().position(|it| *it == (self.level, self.needs_barrier))
    }
}

/// What the sequencer must know of the conditions of some waiters: a bit for each class, and for each
/// durability.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Waits(u8);

impl Waits {
    const WRITTEN: u8 = 1 << CLASSES.len();
    const SYNCED: u8 = Self::WRITTEN << 1;

    fn of(condition: Condition) -> Self {
        let durability = match condition.durability {
            None => 0,
            Some(Durability::Written) => Self::WRITTEN,
            Some(Durability::Synced) => Self::SYNCED,
        };
        Self(durability | condition.class().map_or(0, |class| 1 << class))
    }

    pub(super) fn from_bits(bits: u8) -> Self {
        Self(bits)
    }

    pub(super) fn bits(self) -> u8 {
        self.0
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.0 |= other.0;
    }

    pub(super) fn classes(self) -> impl Iterator<Item = usize> {
        (0..CLASSES.len()).filter(move |class| self.0 & 1 << class != 0)
    }

    pub(super) fn needs_replicas(self) -> bool {
        self.classes().next().is_some()
    }

    /// The highest that any waits for.
    pub(super) fn durability(self) -> Option<Durability> {
        match self.0 {
            Self::SYNCED.. => Some(Durability::Synced),
            Self::WRITTEN.. => Some(Durability::Written),
            _ => None,
        }
    }
}

/// What one turn has deferred for one shard, on one condition.
#[derive(Debug, Default)]
pub(crate) struct Waiter {
    pub(super) shard: ShardId,
    pub(super) condition: Condition,
    pub(crate) replies: Vec<DeferredReply>,
    /// How many of those are for the shard's own clients.
    pub(super) local_replies: usize,
    /// The ids of replies in the shard's store, where they may wait for groups' own logs too.
    pub(crate) stored: Vec<u64>,
    /// Acknowledgements to primaries.
    pub(crate) acks: Vec<(Member, GroupMessage)>,
    /// Requests for an fsync, by address and id.
    pub(crate) fsyncs: Vec<(ShardId, u64)>,
    /// Its position in the shared log, for a `WAIT`.
    pub(crate) position: Option<Version>,
    /// Its offset in the node's log, and so the submission to the append-only log that it waits for.
    pub(crate) submission: u64,
    /// How many replicas of the shared log a `WAIT` has got.
    pub(crate) replicas: Option<usize>,
    /// The append-only log will not get so far, because its disk is full or has failed.
    pub(crate) is_unlogged: bool,
}

impl Waiter {
    /// Whether its wait for replicas is over. If not, the sequencer will wake its shard.
    fn poll_replicas(&mut self, outcomes: &ClassOutcomes) -> bool {
        let Some(class) = self.condition.class() else { return true };
        let Some(is_confirmed) = outcomes[class].of(self.submission) else { return false };
        (self.condition.level, self.condition.needs_barrier) = (Level::One, false);
        if !is_confirmed {
            self.replies.iter_mut().for_each(|it| it.uncertain = true);
            self.condition.durability = None;
        }
        true
    }

    /// Whether its wait for the append-only log is over. If not, that will wake its shard.
    fn poll_aof(&mut self, aof: Option<&Aof>, now_ms: u64) -> bool {
        let Some((aof, wanted)) = aof.zip(self.condition.durability) else { return true };
        // Since the write, CONFIG SET may have lowered what a reply promises.
        let limit = if self.condition.until_ms.is_some() { Some(wanted) } else { aof.promise() };
        let durability = limit.map_or(wanted, |it| it.min(wanted));
        let reached = aof.reached(durability);
        let is_reached = self.submission <= reached;
        let is_over = !aof.is_on()
            || match self.condition.until_ms {
                Some(ms) => is_reached && !aof.is_incomplete() || now_ms >= ms,
                None => is_reached,
            };
        self.is_unlogged = !is_over && aof.is_unwritable() && !Bug::IgnoredFullDisk.is_planted();
        if is_over || self.is_unlogged {
            self.condition.durability = None;
            return true;
        }
        aof.wake_at(self.shard, durability, self.submission.max(reached + 1));
        false
    }
}

/// The waiters of one shard.
#[derive(Default)]
pub(super) struct Waiters {
    shard: ShardId,
    aof: Option<Arc<Aof>>,
    outcomes: Arc<ClassOutcomes>,
    /// The waiters that have no offset in the node's log yet.
    open: Vec<Waiter>,
    /// All others, oldest first.
    placed: Vec<Waiter>,
    /// How many of those have been polled, so that their end will wake the shard.
    watched: usize,
    /// One of those has already ended.
    has_ended: bool,
}

impl Waiters {
    pub(super) fn new(shard: ShardId, aof: Option<Arc<Aof>>, outcomes: Arc<ClassOutcomes>) -> Self {
        Self { shard, aof, outcomes, ..Self::default() }
    }

    /// The open waiter for a shard and a condition.
    #[inline]
    pub(super) fn open(&mut self, shard: ShardId, condition: Condition) -> &mut Waiter {
        let Condition { level, needs_barrier, until_ms, .. } = condition;
        debug_assert!(until_ms.is_some() || !matches!(level, Level::Copies(_)), "only WAIT counts");
        debug_assert!(level != Level::One || !needs_barrier, "a barrier needs replicas");
        // Each `WAIT` has its own, because it may be cancelled.
        let is_alike = |it: &Waiter| it.shard == shard && it.condition == condition;
        match until_ms.is_none().then(|| self.open.iter().rposition(is_alike)).flatten() {
            Some(at) => &mut self.open[at],
            None => self.open.push_mut(Waiter { shard, condition, ..Waiter::default() }),
        }
    }

    #[inline]
    pub(super) fn has_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// Removes the open waiters that go through the sequencer: `WAIT` and `WAITAOF` report their exact
    /// positions, and a borrowed store's waiter ends at its owner.
    pub(super) fn take_for_sequencer(&mut self) -> impl Iterator<Item = Waiter> {
        let shard = self.shard;
        self.open.extract_if(.., move |it| it.shard != shard || it.condition.until_ms.is_some())
    }

    /// What the open waiters wait for.
    pub(super) fn waits(&self) -> Waits {
        let mut waits = Waits::default();
        self.open.iter().for_each(|it| waits.merge(Waits::of(it.condition)));
        waits
    }

    /// Gives the open waiters their offset. [`Waiters::watch`] must follow before the shard sleeps.
    pub(super) fn place(&mut self, offset: u64) {
        self.open.iter_mut().for_each(|it| it.submission = offset);
        self.placed.append(&mut self.open);
    }

    /// Adds waiters that the sequencer has given their offset. [`Waiters::watch`] must follow before
    /// the shard sleeps.
    pub(super) fn adopt(&mut self, waiters: &mut Vec<Waiter>) {
        self.placed.append(waiters);
    }

    /// Polls the waiters that were placed since the last call.
    pub(super) fn watch(&mut self, now_ms: u64) {
        for waiter in &mut self.placed[self.watched..] {
            self.has_ended |= waiter.poll_replicas(&self.outcomes)
                && waiter.poll_aof(self.aof.as_deref(), now_ms);
        }
        self.watched = self.placed.len();
    }

    /// Whether a wait for the append-only log has ended.
    #[inline]
    pub(super) fn is_aof_due(&self) -> bool {
        !self.placed.is_empty()
            && (self.has_ended || self.aof.as_ref().is_some_and(|aof| aof.is_due(self.shard)))
    }

    /// Whether a wait for replicas has ended.
    #[inline]
    pub(super) fn is_decided(&self) -> bool {
        let mut seen = [false; CLASSES.len()];
        self.placed.iter().any(|waiter| {
            // The oldest of a class ends first.
            let class =
                waiter.condition.class().filter(|it| !std::mem::replace(&mut seen[*it], true));
            class.is_some_and(|class| self.outcomes[class].of(waiter.submission).is_some())
        })
    }

    /// Removes those whose waits are over.
    pub(super) fn take_ended(&mut self, now_ms: u64) -> Vec<Waiter> {
        let aof = self.aof.as_deref();
        let outcomes = &*self.outcomes;
        aof.inspect(|it| it.cancel_wake(self.shard));
        let is_over = |it: &mut Waiter| it.poll_replicas(outcomes) && it.poll_aof(aof, now_ms);
        let ended = self.placed.extract_if(.., is_over).collect();
        (self.watched, self.has_ended) = (self.placed.len(), false);
        ended
    }

    /// The highest offset that any waits for.
    #[cfg(test)]
    pub(super) fn last_offset(&self) -> Option<u64> {
        self.placed.iter().map(|it| it.submission).max()
    }
}
