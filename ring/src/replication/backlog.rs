//! The replication backlog: a replica's position, and its latest effects for replicas that lag.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use super::fault::{Fault, planted};
use super::{
    APPEND_BYTES_MAX, APPEND_EFFECTS_MAX, BACKLOG_BYTES_MAX, BACKLOG_EFFECTS_KEPT,
    BACKLOG_EFFECTS_MAX, Effects, Version, Weight,
};

/// The replication backlog: the latest effects, without gaps and ending at `position`.
#[derive(Debug)]
pub(super) struct Backlog<E> {
    position: Version,
    effects: VecDeque<(Version, E)>,
    bytes: usize,
}

impl<E: Clone + Weight> Backlog<E> {
    /// An empty replication backlog at `position`.
    pub(super) fn at(position: Version) -> Self {
        Self { position, effects: VecDeque::new(), bytes: 0 }
    }

    pub(super) fn position(&self) -> Version {
        self.position
    }

    /// The sequence number of the last effect.
    pub(super) fn last(&self) -> u64 {
        self.position.seq()
    }

    /// The sequence number of the oldest retained effect, or of the next effect if the backlog is
    /// empty.
    pub(super) fn oldest(&self) -> u64 {
        self.last() + 1 - self.effects.len() as u64
    }

    pub(super) fn check(&self) {
        if let (Some((first, _)), Some((last, _))) = (self.effects.front(), self.effects.back()) {
            assert_eq!((first.seq(), last.seq()), (self.oldest(), self.last()), "it has a gap");
            assert!(first.epoch() <= last.epoch(), "epochs only grow");
        } else {
            assert_eq!(self.bytes, 0);
        }
    }

    /// The effect that is dropped next.
    pub(super) fn front(&self) -> Option<&E> {
        self.effects.front().map(|(_, effect)| effect)
    }

    /// Appends an effect. The caller then trims the backlog.
    pub(super) fn push(&mut self, version: Version, effect: E) {
        assert_eq!(version.seq(), self.last() + 1, "effects have no gaps");
        self.bytes += effect.bytes();
        self.effects.push_back((version, effect));
        self.position = Version::new(self.position.epoch(), version.seq());
    }

    /// Whether it exceeds the size that every backlog may have.
    pub(super) fn is_overfull(&self) -> bool {
        self.effects.len() > BACKLOG_EFFECTS_MAX
            || self.bytes > BACKLOG_BYTES_MAX && self.effects.len() > 1
    }

    /// Drops the oldest effects beyond the few that a follower retains.
    pub(super) fn trim(&mut self) {
        self.truncate_front(BACKLOG_EFFECTS_KEPT);
        while self.is_overfull() {
            self.truncate_front(self.effects.len() - 1);
        }
    }

    /// Drops the oldest effects while it is overfull. It keeps those after `seq` as far as the pool
    /// has memory, and those after `seq_max` in any case.
    #[cold]
    pub(super) fn trim_with(&mut self, reservation: &mut Reservation, seq: u64, seq_max: u64) {
        while self.is_overfull()
            && (self.oldest() <= seq || !reservation.resize(self.memory_bytes()))
            && self.oldest() <= seq_max
        {
            self.truncate_front(self.effects.len() - 1);
        }
        if !self.is_overfull() && !reservation.is_empty() {
            reservation.resize(0);
            self.effects.shrink_to(BACKLOG_EFFECTS_MAX);
        }
    }

    fn memory_bytes(&self) -> usize {
        self.bytes + self.effects.len() * size_of::<Version>()
    }

    /// Drops the oldest effects until at most `count_max` remain.
    pub(super) fn truncate_front(&mut self, count_max: usize) {
        while self.effects.len() > count_max {
            self.bytes -= self.effects.pop_front().map_or(0, |(_, effect)| effect.bytes());
        }
    }

    /// Advances the position to `epoch`, once the replica has every effect from earlier epochs.
    pub(super) fn join(&mut self, epoch: u32) {
        self.position = Version::new(epoch, self.last());
    }

    /// The position to report in an election.
    pub(super) fn reported(&self) -> Version {
        match self.effects.back() {
            Some(&(version, _)) if planted(Fault::StalePosition) => version,
            _ => self.position,
        }
    }

    /// Whether any effect after sequence number `seq` matches `predicate`.
    pub(super) fn has_after(&self, seq: u64, predicate: impl Fn(&E) -> bool) -> bool {
        let count = self.last().saturating_sub(seq) as usize;
        self.effects.iter().rev().take(count).any(|(_, effect)| predicate(effect))
    }

    /// The effects after sequence number `seq`, as many as fit into one message.
    pub(super) fn after(&self, seq: u64) -> Effects<E> {
        let skipped = (seq + 1).saturating_sub(self.oldest()) as usize;
        let mut bytes = 0;
        let fits = |(_, effect): &&(Version, E)| {
            let is_first = bytes == 0;
            bytes += effect.bytes();
            is_first || bytes <= APPEND_BYTES_MAX
        };
        let effects =
            self.effects.range(skipped.min(self.effects.len())..).take(APPEND_EFFECTS_MAX);
        effects.take_while(fits).cloned().collect()
    }
}

/// Memory that the backlogs of a node share. A group takes from it while a replica needs more than
/// its own backlog keeps. The default is empty.
#[derive(Clone, Debug, Default)]
pub struct BacklogPool {
    free_bytes: Arc<AtomicUsize>,
}

impl BacklogPool {
    /// A pool of this size. Its clones share it.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        Self { free_bytes: Arc::new(AtomicUsize::new(bytes)) }
    }
}

/// What one backlog has taken from the pool.
#[derive(Debug)]
pub(super) struct Reservation {
    pool: BacklogPool,
    bytes: usize,
}

impl Reservation {
    pub(super) fn new(pool: &BacklogPool) -> Self {
        Self { pool: pool.clone(), bytes: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Returns false if the pool has too little. It changes in steps, because threads share it.
    fn resize(&mut self, bytes: usize) -> bool {
        let bytes = bytes.next_multiple_of(APPEND_BYTES_MAX);
        let exchange = |free_bytes: usize| (free_bytes + self.bytes).checked_sub(bytes);
        let fits = bytes == self.bytes
            || self.pool.free_bytes.try_update(Relaxed, Relaxed, exchange).is_ok();
        if fits {
            self.bytes = bytes;
        }
        fits
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}
