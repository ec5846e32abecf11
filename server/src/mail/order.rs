//! The node's serial order.
//!
//! All message batches that a shard sends in one go share a number from a node-wide counter, and
//! every shard runs its batches in the order of their numbers. Commands on different shards thus
//! take effect as if they ran one after the other, each connection's in the order it sent them.
//! A shard draws a horizon, runs all batches below it, and then its own clients' commands.
//! `server/crates/atomics/src/order.rs` has the protocol.

use velodrome_transactions::Position;

/// One shard's place in the order.
#[derive(Debug, Default)]
pub(crate) struct OrderCursor {
    /// The position of what runs now; nothing that has run here has a later one.
    current: Position,
    /// The last position given to work that arrived without one. Follows the horizon.
    own: Position,
    /// Offsets given out in the batches that have not been sent yet.
    outgoing_offset: u32,
    /// How often batches were sent, and how many of these sends are numbered below the horizon.
    sends: u64,
    ordered_sends: u64,
}

impl OrderCursor {
    #[inline]
    pub(crate) fn current(&self) -> Position {
        self.current
    }

    /// The position from which this shard's own commands continue.
    #[inline]
    pub(crate) fn latest(&self) -> Position {
        self.own
    }

    /// Moves to a request or step of a numbered batch.
    #[inline]
    pub(crate) fn move_to(&mut self, position: Position) {
        self.current = position;
    }

    /// Moves to a new position after the horizon. Everything below it must have been delivered.
    #[inline]
    pub(crate) fn advance(&mut self) -> Position {
        self.own = self.own.plus(1);
        self.current = self.own;
        self.own
    }

    /// Sets a new horizon. `is_flushed` if all batches that were sent have their numbers.
    pub(crate) fn set_horizon(&mut self, number: u64, is_flushed: bool) {
        self.own = Position::first_of(number);
        if is_flushed {
            self.ordered_sends = self.sends;
        }
    }

    /// The offset for the next request or transaction in the outgoing batches.
    #[inline]
    pub(crate) fn next_offset(&mut self) -> u32 {
        self.outgoing_offset += 1;
        self.outgoing_offset
    }

    /// Identifies the outgoing batches; see [`OrderCursor::is_ordered`].
    #[inline]
    pub(crate) fn outgoing(&self) -> u64 {
        self.sends
    }

    /// Records that the outgoing batches have left.
    pub(crate) fn sent(&mut self) {
        (self.sends, self.outgoing_offset) = (self.sends + 1, 0);
    }

    /// Whether all batches that have left come before everything that runs here from now on.
    pub(crate) fn are_all_ordered(&self) -> bool {
        self.ordered_sends == self.sends
    }

    /// Whether batches that were outgoing then come before everything that runs here from now on.
    #[inline]
    pub(crate) fn is_ordered(&self, outgoing: u64) -> bool {
        outgoing < self.ordered_sends
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sent_batches_are_ordered_by_the_next_horizon_after_they_are_numbered() {
        let mut cursor = OrderCursor::default();
        let outgoing = cursor.outgoing();
        cursor.set_horizon(5, true);
        assert!(!cursor.is_ordered(outgoing));
        cursor.sent();
        cursor.set_horizon(6, false);
        assert!(!cursor.is_ordered(outgoing));
        cursor.set_horizon(8, true);
        assert!(cursor.is_ordered(outgoing) && cursor.advance() > Position::first_of(8));
    }
}
