//! The replication backlog: a replica's position, and its latest effects for replicas that lag.

use std::collections::VecDeque;

use super::fault::{Fault, planted};
use super::{
    APPEND_BYTES_MAX, APPEND_EFFECTS_MAX, BACKLOG_BYTES_MAX, BACKLOG_EFFECTS_MAX, Version, Weight,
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

    pub(super) fn push(&mut self, version: Version, effect: E) {
        assert_eq!(version.seq(), self.last() + 1, "effects have no gaps");
        self.bytes += effect.bytes();
        self.effects.push_back((version, effect));
        self.truncate_front(BACKLOG_EFFECTS_MAX);
        while self.bytes > BACKLOG_BYTES_MAX && self.effects.len() > 1 {
            self.truncate_front(self.effects.len() - 1);
        }
        self.position = Version::new(self.position.epoch(), version.seq());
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
    pub(super) fn after(&self, seq: u64) -> Vec<(Version, E)> {
        let skipped = (seq + 1).saturating_sub(self.oldest()) as usize;
        let mut bytes = 0;
        let fits = |(_, effect): &&(Version, E)| {
            let is_first = bytes == 0;
            bytes += effect.bytes();
            is_first || bytes <= APPEND_BYTES_MAX
        };
        let effects =
            self.effects.range(skipped.min(self.effects.len())..).take(APPEND_EFFECTS_MAX);
        let count = effects.clone().take_while(fits).count();
        effects.take(count).cloned().collect()
    }
}
