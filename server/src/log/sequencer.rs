//! Puts the entries of all threads into one order.
//!
//! Most entries are complete when they get their number. A coordinator reserves one instead, while it
//! has all its locks, and each participant fills in its changes as it commits. Later entries wait for
//! that. The numbers are this node's own, and go on through all epochs.

use std::collections::VecDeque;

use smallvec::SmallVec;
use velodrome_atomics::ShardSet;
use velodrome_ring::cluster::group_of;
use velodrome_ring::replication::{Member, Message};

use crate::durability::records::Buffer;
use crate::durability::snapshot::feed::ItemChunk;
use crate::limits::{ENTRY_BYTES_MAX, UNCONFIRMED_BYTES_MAX};
use crate::log::waiters::Waiter;
use crate::mail::groups::GroupSet;
use crate::mail::replication::Change;
use crate::planted::Bug;
use crate::pubsub::Confirmation;

/// Changes that are replicated and recovered together.
#[derive(Debug, Default)]
pub(super) struct Entry {
    /// For the replicas of the shared log. Once joined, there is usually one.
    pub(super) changes: SmallVec<Change, 1>,
    pub(super) groups: GroupSet,
    /// For the append-only log and for snapshots.
    pub(super) buffers: SmallVec<Buffer, 1>,
}

impl Entry {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.buffers.is_empty()
    }

    #[inline]
    pub(super) fn push(&mut self, slot: u16, change: Change) {
        self.groups.add(group_of(slot));
        self.changes.push(change);
    }

    /// Joins its changes into one, or into several if no message could take that.
    pub(super) fn join(&mut self) {
        let (changes, mut bytes) = (std::mem::take(&mut self.changes), 0);
        let fits = |earlier: &Change, next: &Change| {
            bytes += earlier.copied_len();
            let fits =
                bytes + next.copied_len() <= ENTRY_BYTES_MAX && !Bug::SplitEntry.is_planted();
            bytes *= usize::from(fits);
            fits
        };
        self.changes.extend(changes.chunk_by(fits).map(|changes| match changes {
            [only] => only.clone(),
            _ => Change::compound(changes.iter()),
        }));
    }
}

/// What has a place in the order.
#[derive(Debug)]
pub(super) enum Item {
    /// `missing` participants have yet to fill it.
    Entry { number: u64, entry: Entry, missing: u16 },
    /// A shard's replies, which wait for all entries before them.
    Waiter(Waiter),
    /// Items for a snapshot, which include exactly the entries before them.
    Chunk(ItemChunk),
    /// Pub/sub messages at these shards, which wait likewise.
    Messages(Confirmation, ShardSet),
    /// A range of a resynchronisation, which includes exactly the entries before it.
    Range(Member, Message<Change>),
}

#[derive(Debug, Default)]
pub(super) struct Sequencer {
    queue: VecDeque<Item>,
    last: u64,
    /// The entries that no quorum has: sequence number in the log, own number, and size.
    unconfirmed: VecDeque<(u64, u64, usize)>,
    unconfirmed_bytes: usize,
    /// A quorum has all entries up to this number.
    confirmed: u64,
}

impl Sequencer {
    pub(super) fn next_number(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    pub(super) fn push(&mut self, item: Item) {
        if let Item::Entry { number, .. } = item {
            assert_eq!(number, self.last, "an entry is queued as it gets its number");
        }
        self.queue.push_back(item);
    }

    /// Adds a participant's changes to a reserved entry.
    pub(super) fn fill(&mut self, reserved: u64, mut part: Entry) {
        let found = self.queue.iter_mut().find_map(|item| match item {
            Item::Entry { number, entry, missing } if *number == reserved => Some((entry, missing)),
            _ => None,
        });
        let (entry, missing) = found.expect("an entry stays until it is complete");
        entry.changes.append(&mut part.changes);
        entry.groups.merge(part.groups);
        entry.buffers.append(&mut part.buffers);
        *missing = missing.checked_sub(1).expect("each participant fills it once");
        if *missing == 0 {
            entry.join();
        }
    }

    /// The next item, unless it is incomplete.
    pub(super) fn pop(&mut self) -> Option<Item> {
        let is_complete = |item: &Item| !matches!(item, Item::Entry { missing: 1.., .. });
        if Bug::OvertakenEntry.is_planted() {
            return self.queue.remove(self.queue.iter().position(is_complete)?);
        }
        self.queue.pop_front_if(|item| is_complete(item))
    }

    /// Ends all reservations, whose participants have stopped.
    pub(super) fn close(&mut self) {
        for item in &mut self.queue {
            if let Item::Entry { missing, .. } = item {
                *missing = 0;
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    #[cfg(test)]
    pub(super) fn has_waiter_of(&self, shard: u16) -> bool {
        self.queue.iter().any(|item| matches!(item, Item::Waiter(it) if it.shard == shard))
    }

    /// Records that an entry has been appended to the log as `seq`.
    pub(super) fn appended(&mut self, seq: u64, number: u64, bytes: usize) {
        let is_in_order = self.unconfirmed.back().is_none_or(|it| it.0 < seq && it.1 < number);
        assert!(is_in_order && number > self.confirmed || Bug::OvertakenEntry.is_planted());
        self.unconfirmed.push_back((seq, number, bytes));
        self.unconfirmed_bytes += bytes;
    }

    /// Takes the log's commit index.
    pub(super) fn confirm(&mut self, seq: u64) {
        while let Some((_, number, bytes)) = self.unconfirmed.pop_front_if(|it| it.0 <= seq) {
            (self.confirmed, self.unconfirmed_bytes) = (number, self.unconfirmed_bytes - bytes);
        }
    }

    pub(super) fn confirmed(&self) -> u64 {
        self.confirmed
    }

    /// Whether writes must wait, or the backlog would drop entries that no quorum has.
    pub(super) fn is_congested(&self) -> bool {
        self.unconfirmed_bytes > UNCONFIRMED_BYTES_MAX
    }
}
