//! Versions: the order of a group's writes across primaries.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::limits::EPOCH_MAX;

const SEQ_BITS: u32 = 44;
pub(super) const SEQ_MAX: u64 = (1 << SEQ_BITS) - 1;

/// `epoch:20 | seq:44` in one integer, so that versions compare by epoch first.
///
/// An effect's version is the epoch of the primary that produced it and its sequence number. A
/// replica's position is the last epoch in which it was fully synchronised and the sequence number
/// of its last effect.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Version(pub u64);

impl Version {
    /// Panics if `epoch` or `seq` is out of range.
    #[must_use]
    pub fn new(epoch: u32, seq: u64) -> Version {
        assert!(epoch <= EPOCH_MAX && seq <= SEQ_MAX, "version {epoch}:{seq} is too large");
        Version(u64::from(epoch) << SEQ_BITS | seq)
    }

    /// The epoch.
    #[must_use]
    pub fn epoch(self) -> u32 {
        (self.0 >> SEQ_BITS) as u32
    }

    /// The sequence number.
    #[must_use]
    pub fn seq(self) -> u64 {
        self.0 & SEQ_MAX
    }
}

impl fmt::Debug for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.epoch(), self.seq())
    }
}
