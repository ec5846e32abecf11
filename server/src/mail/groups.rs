//! A set of replication groups.

use serde::{Deserialize, Serialize};
use velodrome_ids::GroupId;
use velodrome_ring::cluster::GROUP_COUNT;

/// A bitset of groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupSet([u64; GROUP_COUNT / 64]);

impl GroupSet {
    pub(crate) const ALL: Self = Self([u64::MAX; GROUP_COUNT / 64]);

    pub(crate) fn add(&mut self, group: GroupId) {
        self.0[group.index() / 64] |= 1 << (group.index() % 64);
    }

    pub(crate) fn remove(&mut self, group: GroupId) {
        self.0[group.index() / 64] &= !(1 << (group.index() % 64));
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.0.iter_mut().zip(other.0).for_each(|(word, other)| *word |= other);
    }

    #[inline]
    pub(crate) fn without(self, other: Self) -> Self {
        Self(std::array::from_fn(|at| self.0[at] & !other.0[at]))
    }

    /// Removes and returns the lowest group. Ascending order walks memory sequentially, which suits
    /// the hardware prefetcher.
    pub(crate) fn take(&mut self) -> Option<GroupId> {
        let at = self.0.iter().position(|word| *word != 0)?;
        let bit = self.0[at].trailing_zeros();
        self.0[at] &= self.0[at] - 1;
        Some(GroupId::from_index(at * 64 + bit as usize))
    }

    /// The groups in ascending order.
    pub(crate) fn iter(mut self) -> impl Iterator<Item = GroupId> {
        // A bit for each word that has groups.
        let mut words = self.0.iter().rfold(0_u64, |bits, word| bits << 1 | u64::from(*word != 0));
        std::iter::from_fn(move || {
            let at = words.trailing_zeros() as usize;
            let word = self.0.get_mut(at)?;
            let bit = word.trailing_zeros();
            *word &= *word - 1;
            words ^= u64::from(*word == 0) << at;
            Some(GroupId::from_index(at * 64 + bit as usize))
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.iter().all(|word| *word == 0)
    }

    pub(crate) fn contains(&self, group: GroupId) -> bool {
        self.0[group.index() / 64] & 1 << (group.index() % 64) != 0
    }
}

impl FromIterator<GroupId> for GroupSet {
    fn from_iter<I: IntoIterator<Item = GroupId>>(groups: I) -> Self {
        let mut set = Self::default();
        groups.into_iter().for_each(|group| set.add(group));
        set
    }
}
