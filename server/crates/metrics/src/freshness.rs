//! Whether the metrics that a shard has published are still current.
//!
//! A shard publishes at its ticks, and says in between that it has counted more. It does so before the
//! replies of that turn leave, so a question that finds a shard current misses no command that was
//! answered. Questions themselves do not outdate a shard, or two clients that ask all the time would keep
//! each other's shards busy.

use std::sync::atomic::{AtomicBool, Ordering};

/// Which published metrics a question reads. Each includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// None: the node has the answer.
    Nothing,
    /// Those of keys, memory and replication, which any thread that has a store can publish.
    Stores,
    /// Those of clients and scripts, which only their shard can publish.
    Clients,
    /// Those that even a question changes, such as the calls of each command.
    Calls,
}

/// Whether some published metrics are current. At first they are not.
#[derive(Debug, Default)]
pub struct Freshness(AtomicBool);

impl Freshness {
    /// If so, the metrics that are read after this call are current.
    #[inline]
    pub fn is_current(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    /// Follows a publication.
    pub fn renew(&self) {
        self.0.store(true, Ordering::Release);
    }

    /// Writes only the first time, so that the cache line of a busy shard stays shared.
    #[inline]
    pub fn outdate(&self) {
        if self.is_current() {
            self.0.store(false, Ordering::Release);
        }
    }
}

/// When a shard next publishes and renews its [`Freshness`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Renewal {
    /// At its tick.
    #[default]
    AtTick,
    /// At the end of this turn, because it was asked.
    AfterThisTurn,
    /// Also at the end of later turns, until its question is answered or it ticks. The answers that
    /// arrive meanwhile would outdate it.
    AfterEachTurn,
}
