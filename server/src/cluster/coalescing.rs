//! Sends the changes of several turns to the replicas together.
//!
//! Under heavy write load the next turn follows at once, and a message costs about the same for
//! several changes as for one. Delayed changes stay in their store, so its next user may send them.
//!
//! The delay ends by itself once all clients wait for their replies. A multiplexing client, which sends
//! while it waits, never lets that happen, so a turn with such input delays nothing.

use velodrome_atomics::ShardSet;
use velodrome_ids::ShardId;

use crate::limits::{COALESCE_CHANGES_MIN, COALESCE_TURNS_MAX};

/// What one shard has delayed, in its own store and in borrowed ones.
#[derive(Debug, Default)]
pub(crate) struct Coalescing {
    /// The changes of this turn.
    changes: u64,
    /// For how many more turns changes may stay unsent.
    turns_left: u32,
    /// The stores that may have them.
    stores: ShardSet,
}

impl Coalescing {
    #[inline]
    pub(crate) fn begin_turn(&mut self) {
        self.turns_left = match self.stores.is_empty() {
            true => COALESCE_TURNS_MAX,
            false => self.turns_left.saturating_sub(1),
        };
        self.changes = 0;
    }

    #[inline]
    pub(crate) fn count(&mut self, changes: usize) {
        self.changes += changes as u64;
    }

    /// Makes all changes due in this turn.
    #[inline]
    pub(crate) fn skip_turn(&mut self) {
        self.turns_left = 0;
    }

    /// Whether the changes in a shard's store wait for the next turn.
    pub(crate) fn delays(&mut self, shard: ShardId) -> bool {
        if self.is_worth_waiting() {
            self.stores.insert(shard);
        }
        self.is_worth_waiting()
    }

    /// The stores to which this shard must come back.
    #[inline]
    pub(crate) fn delayed(&self) -> ShardSet {
        self.stores
    }

    /// Takes those stores, unless they may wait longer.
    pub(crate) fn take_due(&mut self) -> ShardSet {
        if self.is_worth_waiting() { ShardSet::default() } else { std::mem::take(&mut self.stores) }
    }

    fn is_worth_waiting(&self) -> bool {
        self.changes >= COALESCE_CHANGES_MIN && self.turns_left > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ends a turn with this many changes in a store. Returns whether earlier ones were due.
    fn turn(coalescing: &mut Coalescing, changes: u64) -> bool {
        coalescing.begin_turn();
        coalescing.count(changes as usize);
        let were_due = coalescing.take_due().contains(ShardId::new(3));
        assert_eq!(
            coalescing.delays(ShardId::new(3)),
            coalescing.delayed().contains(ShardId::new(3))
        );
        were_due
    }

    #[test]
    fn changes_wait_until_the_load_ends_or_for_a_few_turns() {
        let coalescing = &mut Coalescing::default();
        assert!(!turn(coalescing, 1) && coalescing.delayed().is_empty());
        assert!(!turn(coalescing, COALESCE_CHANGES_MIN) && turn(coalescing, 0));
        for _ in 0..2 {
            assert!((0..COALESCE_TURNS_MAX).all(|_| !turn(coalescing, COALESCE_CHANGES_MIN)));
            assert!(turn(coalescing, COALESCE_CHANGES_MIN) && coalescing.delayed().is_empty());
        }
    }
}
