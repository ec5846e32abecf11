//! Takes the records of all threads from the ring, and hands out whole entries in their order.
//!
//! Consecutive small entries become one, so that the files and the replicas pay once for all.
//!
//! Most entries are complete when they get their number. A coordinator reserves one instead, while it
//! has all its locks, and each participant fills in its changes as it commits. Later entries wait for
//! that, outside the ring. The numbers are this node's own, and go on through all epochs.

use std::collections::VecDeque;
use std::sync::Arc;

use velodrome_atomics::ShardSet;
use velodrome_ids::ShardId;

use crate::durability::aof::Aof;
use crate::limits::{MERGED_ENTRY_BYTES_MAX, UNCONFIRMED_BYTES_MAX};
use crate::log::entry::{Entry, Merger};
use crate::log::ring::{Item, Kind, LogRing, Reader, Record, Spilled};
use crate::log::waiters::Waits;
use crate::mail::replication::Part;
use crate::planted::Bug;

#[derive(Default)]
pub(super) struct Sequencer {
    ring: Arc<LogRing>,
    aof: Option<Arc<Aof>>,
    reader: Reader,
    /// Scratch buffer for one record.
    flat: Vec<u8>,
    merger: Merger,
    /// What the replies behind the merged entries wait for, and on which shards.
    waits: (Waits, ShardSet),
    /// What has been read, by ascending number.
    queue: VecDeque<(u64, Item)>,
    /// Writes have waited for space in the ring.
    has_overflowed: bool,
    /// The entries that no quorum has: sequence number in the log, own number, and size.
    unconfirmed: VecDeque<(u64, u64, usize)>,
    unconfirmed_bytes: usize,
    /// A quorum has all entries up to this number.
    confirmed: u64,
}

impl Sequencer {
    pub(super) fn new(aof: Option<Arc<Aof>>) -> Self {
        Self { aof, ..Self::default() }
    }

    pub(super) fn ring(&self) -> &Arc<LogRing> {
        &self.ring
    }

    /// Reads the records so far, up to the first that is unfinished.
    pub(super) fn read(&mut self) {
        let first = self.reader.offset();
        let last = self.ring.last_offset();
        while let before = self.reader.offset()
            && before < last
            && let Some(record) = self.reader.next(&self.ring, &mut self.flat)
        {
            if let Record::Flat(Kind::Entry { shard, waits }) = record {
                self.merge(shard, waits);
                continue;
            }
            self.queue_merged(before);
            match record {
                Record::Flat(kind) => {
                    let part = self.read_part();
                    self.queue_record(kind, part, Vec::new());
                }
                Record::Spilled(Spilled { kind, entry, items, is_overflow }) => {
                    self.has_overflowed |= is_overflow;
                    self.queue_record(kind, entry, items);
                }
            }
        }
        if self.reader.offset() > first {
            self.reader.free(&self.ring);
        }
        self.queue_merged(self.reader.offset());
    }

    fn merge(&mut self, shard: ShardId, waits: Waits) {
        self.merger.add(&self.flat, self.aof.as_deref());
        self.add_waits(shard, waits);
        if self.merger.flat_len() >= MERGED_ENTRY_BYTES_MAX {
            self.queue_merged(self.reader.offset());
        }
    }

    fn add_waits(&mut self, shard: ShardId, waits: Waits) {
        self.waits.0.merge(waits);
        if waits.needs_replicas() {
            self.waits.1.insert(shard);
        }
    }

    /// Queues the merged entries under the number of the last.
    fn queue_merged(&mut self, number: u64) {
        if self.merger.flat_len() > 0 {
            let entry = self.take_merged();
            self.queue_entry(number, entry);
            self.queue_waits(number);
        }
    }

    fn take_merged(&mut self) -> Entry {
        let entry = self.merger.take();
        entry.count_queued(self.aof.as_deref());
        entry
    }

    fn queue_entry(&mut self, number: u64, entry: Entry) {
        if !entry.is_empty() {
            self.queue.push_back((number, Item::Entry { entry, missing: 0 }));
        }
    }

    fn queue_waits(&mut self, number: u64) {
        let (waits, shards) = std::mem::take(&mut self.waits);
        if waits != Waits::default() {
            self.queue.push_back((number, Item::Waits(waits, shards)));
        }
    }

    /// The flat part of a reserved entry. Its changes stay apart, because a compound change cannot
    /// contain another.
    fn read_part(&mut self) -> Entry {
        self.merger.add(&self.flat, self.aof.as_deref());
        let mut part = self.take_merged();
        if let Some(joined) = part.changes.pop() {
            part.changes.extend(joined.parts().map(Part::to_change));
        }
        part
    }

    /// Queues the record that has just been read.
    fn queue_record(&mut self, kind: Kind, entry: Entry, items: Vec<Item>) {
        let number = self.reader.offset();
        match kind {
            Kind::Entry { shard, waits } => {
                self.queue_entry(number, entry);
                self.queue.extend(items.into_iter().map(|item| (number, item)));
                self.add_waits(shard, waits);
                self.queue_waits(number);
            }
            Kind::Reservation { stores } => {
                self.queue.push_back((number, Item::Entry { entry, missing: stores }));
            }
            Kind::Part { reserved } => self.fill(reserved, entry),
        }
    }

    /// Adds a participant's changes to a reserved entry.
    fn fill(&mut self, reserved: u64, mut part: Entry) {
        let at = self.queue.partition_point(|(number, _)| *number < reserved);
        let found = self.queue.get_mut(at).filter(|(number, _)| *number == reserved);
        let Some((_, Item::Entry { entry, missing })) = found else {
            unreachable!("an entry stays until it is complete")
        };
        entry.changes.append(&mut part.changes);
        entry.groups.merge(part.groups);
        entry.buffers.append(&mut part.buffers);
        *missing = missing.checked_sub(1).expect("each participant fills it once");
        if *missing == 0 {
            entry.join();
        }
    }

    /// The next item with its number, unless it is incomplete.
    pub(super) fn pop(&mut self) -> Option<(u64, Item)> {
        let is_complete =
            |(_, item): &(u64, Item)| !matches!(item, Item::Entry { missing: 1.., .. });
        if Bug::OvertakenEntry.is_planted() {
            return self.queue.remove(self.queue.iter().position(is_complete)?);
        }
        self.queue.pop_front_if(|item| is_complete(item))
    }

    /// The offset up to which all items have been handed out.
    pub(super) fn offset(&self) -> u64 {
        self.queue.front().map_or(self.reader.offset(), |(number, _)| number - 1)
    }

    /// Takes an offset behind all that threads have appended so far.
    pub(super) fn mark(&mut self) -> u64 {
        let offset = self.ring.take_offset();
        self.ring.spill(offset, Spilled::empty());
        offset
    }

    /// Ends all reservations, whose participants have stopped.
    pub(super) fn close(&mut self) {
        self.read();
        for (_, item) in &mut self.queue {
            if let Item::Entry { missing, .. } = item {
                *missing = 0;
            }
        }
    }

    /// Whether all that any thread has begun to append has been handed out.
    pub(super) fn is_empty(&self) -> bool {
        self.offset() == self.ring.last_offset()
    }

    /// Whether it has read a record for which the ring had no space, since the last call.
    pub(super) fn take_has_overflowed(&mut self) -> bool {
        std::mem::take(&mut self.has_overflowed)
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
