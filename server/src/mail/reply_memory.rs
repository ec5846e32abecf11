//! What shards and links share of the limit on reply memory; `shard/results.rs` has the rules.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use crossbeam_utils::CachePadded;
use velodrome_ids::ShardId;

/// How long the reply to a read can be. As memory runs out, the classes wait from the last one up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ReplyClass {
    /// It never waits.
    Small,
    /// Below `LARGE_RESULT_BYTES`, or unknown until the command has run, like that of a script.
    Medium,
    Large,
    /// A quarter of `client-memory-max`, or more.
    Huge,
}

impl ReplyClass {
    /// Its number on a link, which is never 0.
    pub(crate) fn code(self) -> u16 {
        self as u16 + 1
    }

    pub(crate) fn of_code(code: u16) -> Option<Self> {
        [Self::Small, Self::Medium, Self::Large, Self::Huge]
            .into_iter()
            .find(|it| it.code() == code)
    }
}

/// What a read needs before it can start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReplyNeed {
    /// The address of the shard that gets the reply.
    pub(crate) to: ShardId,
    pub(crate) class: ReplyClass,
    /// A transaction produces the reply in a later turn, so it takes a reservation.
    pub(crate) is_delayed: bool,
}

/// A number of bytes of the whole node.
pub(crate) type NodeTotal = Arc<CachePadded<AtomicUsize>>;

/// Counts a reply that is on its way to another shard, or is deferred, until this is dropped.
#[derive(Debug)]
pub(crate) struct Charge {
    totals: [NodeTotal; 2],
    bytes: usize,
}

impl Charge {
    pub(crate) fn new(totals: [NodeTotal; 2], bytes: usize) -> Self {
        totals.iter().for_each(|total| _ = total.fetch_add(bytes, Relaxed));
        Self { totals, bytes }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.totals.iter().for_each(|total| _ = total.fetch_sub(self.bytes, Relaxed));
    }
}
