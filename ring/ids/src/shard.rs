//! Shards.

use crate::number::id;
use crate::range::id_range;

id! {
    /// A shard, or its store, as one node sees it. A node numbers its own shards from 0. Its
    /// routing table gives each other node a [`ShardRange`] of addresses after those.
    ShardId
}

id_range! {
    /// The addresses of one node's shards.
    ShardRange of ShardId
}

impl ShardId {
    /// The first shard of a node.
    pub const FIRST: Self = Self(0);

    /// The shards of a node that has `count` of them, in ascending order.
    #[inline]
    pub fn all(count: usize) -> impl DoubleEndedIterator<Item = Self> + ExactSizeIterator + Clone {
        ShardRange::local(count).iter()
    }
}

impl ShardRange {
    /// The addresses of a node's own shards, if it has `count` of them.
    #[inline]
    #[must_use]
    pub const fn local(count: usize) -> Self {
        Self::new(ShardId::FIRST, ShardId::from_index(count))
    }

    /// The address of the shard that its own node calls `core`.
    #[inline]
    #[must_use]
    pub const fn address_of(self, core: ShardId) -> ShardId {
        ShardId(self.start.0 + core.0)
    }

    /// The same for a `core` from outside, if the node has it.
    #[inline]
    #[must_use]
    pub fn checked_address_of(self, core: ShardId) -> Option<ShardId> {
        (core.index() < self.len()).then(|| self.address_of(core))
    }

    /// One of its shards, so that consecutive numbers take turns.
    ///
    /// # Panics
    /// If it is empty.
    #[inline]
    #[must_use]
    pub const fn round_robin(self, number: u16) -> ShardId {
        ShardId(self.start.0 + number % self.len() as u16)
    }

    /// The id that the shard at `address` has on its own node.
    #[inline]
    #[must_use]
    pub const fn core_of(self, address: ShardId) -> ShardId {
        ShardId(address.0 - self.start.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_cores_correspond() {
        let node = ShardRange::with_len(ShardId::new(4), 3);
        assert!(ShardId::all(3).map(|core| node.address_of(core)).eq(node.iter()));
        assert!(node.iter().map(|address| node.core_of(address)).eq(ShardId::all(3)));
        assert_eq!(node.checked_address_of(ShardId::new(2)), Some(ShardId::new(6)));
        assert_eq!(node.checked_address_of(ShardId::new(3)), None);
        assert_eq!(node.round_robin(4), ShardId::new(5));
    }
}
