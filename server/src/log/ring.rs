//! The ring of bytes that gives everything in the node's log its place, without a mutex.
//!
//! The *offset* of a record is the position behind it, and the number of its entry. A small entry is
//! copied into the ring, so the sequencer reads no object of another thread, and frees none. All else
//! takes an offset too, but is *spilled*: it travels beside the ring. So does a small entry while the
//! ring is full, because its changes are made. Further writes then wait before they begin.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicIsize, fence};

use crossbeam_queue::SegQueue;
use crossbeam_utils::CachePadded;
use velodrome_atomics::{Ring, ShardSet};
use velodrome_ids::ShardId;
use velodrome_ring::replication::{Member, Message};

use crate::durability::snapshot::feed::ItemChunk;
use crate::limits::{FLAT_ENTRY_BYTES_MAX, LOG_RING_LINES};
use crate::log::entry::Entry;
use crate::log::waiters::{Waiter, Waits};
use crate::mail::replication::Change;
use crate::planted::Bug;
use crate::pubsub::Confirmation;

const _: () = assert!(Ring::lines_for(FLAT_ENTRY_BYTES_MAX) * 4 <= LOG_RING_LINES);

/// What a record of the ring is.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    /// An entry, which may be empty, and what its shard's replies wait for.
    Entry { shard: ShardId, waits: Waits },
    /// The place of a transaction's entry, which this many stores will fill.
    Reservation { stores: u16 },
    /// One store's part of the entry with this number.
    Part { reserved: u64 },
}

/// What has a place in the order.
#[derive(Debug)]
pub(super) enum Item {
    /// `missing` participants have yet to fill it.
    Entry { entry: Entry, missing: u16 },
    /// Replies on these shards wait for all entries before it.
    Waits(Waits, ShardSet),
    /// A waiter that needs its exact positions, or belongs to another shard than its writer.
    Waiter(Waiter),
    /// Ends the `WAIT` commands with these ids in a store.
    Cancel(ShardId, Vec<u64>),
    /// Items for a snapshot, which include exactly the entries before them.
    Chunk(ItemChunk),
    /// Pub/sub messages at these shards, which wait like replies.
    Messages(Confirmation, ShardSet),
    /// A range of a resynchronisation, which includes exactly the entries before it.
    Range(Member, Message<Change>),
}

/// A record that travels beside the ring.
#[derive(Debug)]
pub(super) struct Spilled {
    pub(super) kind: Kind,
    pub(super) entry: Entry,
    /// They follow the entry, and precede the waits of its replies.
    pub(super) items: Vec<Item>,
    /// It would be flat, but the ring was full.
    pub(super) is_overflow: bool,
}

/// The side of the writers.
#[derive(Debug)]
pub(super) struct LogRing {
    /// A node without files or replicas never needs its memory.
    ring: LazyLock<Ring>,
    spilled: SegQueue<(u64, Spilled)>,
    /// Writes wait unless this is 0. It counts the records that have overflowed and are still unread,
    /// and one more while the replicas are too far behind.
    congestion: CachePadded<AtomicIsize>,
}

impl Default for LogRing {
    fn default() -> Self {
        let ring: LazyLock<Ring> = LazyLock::new(|| Ring::new(LOG_RING_LINES));
        Self { ring, spilled: SegQueue::new(), congestion: CachePadded::default() }
    }
}

impl LogRing {
    /// Copies a flat entry into the ring, and returns its offset; `None` if the ring is full.
    pub(super) fn try_push(&self, kind: Kind, flat: &[u8]) -> Option<u64> {
        let reservation = self.ring.try_reserve(flat.len(), 0)?;
        let (tag, label) = kind.encode();
        Some(self.ring.write(reservation, label, tag, flat).end())
    }

    /// Takes the next offset for [`LogRing::spill`]. Until then, nothing behind it is read.
    pub(super) fn take_offset(&self) -> u64 {
        self.ring.reserve_gap() + 1
    }

    pub(super) fn spill(&self, offset: u64, spilled: Spilled) {
        if spilled.is_overflow {
            self.add_congestion(1);
        }
        self.spilled.push((offset, spilled));
    }

    pub(super) fn add_congestion(&self, count: isize) {
        self.congestion.fetch_add(count, Relaxed);
    }

    /// Whether writes must wait before they begin.
    #[inline]
    pub(super) fn is_congested(&self) -> bool {
        self.congestion.load(Relaxed) != 0 && !Bug::IgnoredOverflow.is_planted()
    }

    /// The last offset that a writer has taken. One that takes a later offset, and then passes a
    /// fence, sees what the caller has written.
    pub(super) fn last_offset(&self) -> u64 {
        fence(SeqCst);
        self.ring.tail()
    }
}

/// The side of the sequencer.
#[derive(Debug, Default)]
pub(super) struct Reader {
    /// The offset of the last record that it has read.
    offset: u64,
    /// The spilled records that have arrived before their turn, by offset.
    early: BTreeMap<u64, Spilled>,
}

/// A record that has been read.
#[expect(clippy::large_enum_variant, reason = "it is returned, and never stored")]
pub(super) enum Record {
    /// Its bytes are in the reader's buffer.
    Flat(Kind),
    Spilled(Spilled),
}

impl Reader {
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// The record behind [`Reader::offset`], unless its writer has yet to finish it.
    pub(super) fn next(&mut self, log: &LogRing, flat: &mut Vec<u8>) -> Option<Record> {
        if let Some(record) = log.ring.record_at(self.offset) {
            flat.clear();
            log.ring.read(&record, flat);
            self.offset = record.end();
            return Some(Record::Flat(Kind::decode(record.kind, record.label)));
        }
        self.early.extend(std::iter::from_fn(|| log.spilled.pop()));
        if Bug::SkippedWriter.is_planted() {
            if let Some(late) = self.early.first_entry().filter(|it| *it.key() <= self.offset) {
                return Some(Record::Spilled(late.remove()));
            }
            self.early.entry(self.offset + 1).or_insert_with(Spilled::empty);
        }
        let spilled = self.early.remove(&(self.offset + 1))?;
        log.ring.remove_gap(self.offset);
        self.offset += 1;
        if spilled.is_overflow {
            log.add_congestion(-1);
        }
        Some(Record::Spilled(spilled))
    }

    /// Gives writers the space of all that has been read. After each record, that would take the ring's
    /// tail from them.
    pub(super) fn free(&self, log: &LogRing) {
        log.ring.remove_until(self.offset);
    }
}

impl Spilled {
    /// One that only takes an offset.
    pub(super) fn empty() -> Self {
        let kind = Kind::Entry { shard: ShardId::FIRST, waits: Waits::default() };
        Self { kind, entry: Entry::default(), items: Vec::new(), is_overflow: false }
    }
}

impl Kind {
    const ENTRY: u32 = 0;
    const RESERVATION: u32 = 1;
    const PART: u32 = 2;

    fn encode(self) -> (u32, u64) {
        match self {
            Self::Entry { shard, waits } => {
                (Self::ENTRY, u64::from(shard.number()) << u8::BITS | u64::from(waits.bits()))
            }
            Self::Reservation { stores } => (Self::RESERVATION, stores.into()),
            Self::Part { reserved } => (Self::PART, reserved),
        }
    }

    fn decode(tag: u32, label: u64) -> Self {
        match tag {
            Self::ENTRY => {
                let shard = ShardId::new((label >> u8::BITS) as u16);
                let waits = Waits::from_bits(label as u8);
                Self::Entry { shard, waits }
            }
            Self::RESERVATION => Self::Reservation { stores: label as u16 },
            Self::PART => Self::Part { reserved: label },
            _ => unreachable!("this process has written it"),
        }
    }
}
