//! Segments: the memory in which records are stored.
//!
//! One reserved address range is divided into segments of equal length. Each segment in use belongs
//! to a queue, which groups items of one kind. A queue appends to its open segment. The previously
//! open one becomes its *spare*: short records can still fill its end.
//!
//! ```text
//! open      │ front: scanned     │ records, live and dead │ free │
//! sealed    │ front: scanned     │ records, live and dead │ tail │
//!                                └──── charged ───────────┴──────┘ charged when sealed
//! ```
//!
//! To *evacuate* a segment is to scan it, evict some records and copy the *survivors* out. Charged
//! bytes count against the memory limit. The *front* is the prefix that was already scanned. All of
//! its records are dead and no longer charged, so copying a survivor out of it needs no additional
//! memory.
//!
//! Records are contiguous up to `used`, and `live` is the total length of those that are not dead.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;

use crate::limits::{
    DATABASES_MAX, FREE_RESIDENT_SEGMENTS_MAX, SEGMENT_LEN_BYTES_MIN, STEP_BYTES_MAX,
    STEP_ITEMS_MAX,
};
use crate::memory::free_records::{FreeRecords, Link};
use crate::memory::mapping::{LINE_LEN, Mapping, prefetch};
use crate::memory::record::{
    HEADER_LEN, Header, RECORD_ALIGN, Record, RecordMut, ScheduledExpiry, Shape, copy_changed,
    copy_with_value,
};
use crate::stats::Work;
use crate::version::Version;

/// Segments are oversized if fewer than this many fit into the memory limit, unless they are short
/// anyway.
const OVERSIZED_SEGMENTS: u64 = 64;
/// Beyond its first block of this length, a segment is prefaulted block by block as it fills.
const PREFAULT_LEN: usize = 64 << 10;

/// The address of a record, in units of `RECORD_ALIGN` bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Address(pub(crate) u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// Empty; its pages may still be resident.
    Free,
    /// Being filled; also the spare segment of a queue.
    Open,
    /// Full; nothing more is appended.
    Sealed,
    /// Its survivors are being copied out.
    Evacuating,
}

/// The kind of items in a segment. Survivors are accessed more than new items. Within a queue,
/// segments are evacuated in the order in which they were opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Queue {
    /// Items that commands write. Under S3-FIFO, the small queue.
    New,
    /// Items copied out of evacuated segments instead of being evicted. Under S3-FIFO, the main
    /// queue; under LRU, the most recently used of up to three age classes.
    ///
    /// In separate segments they are copied less often: 0.6 bytes per byte written instead of 2.5.
    Survivors,
    /// LRU only: survivors that have not been used for a while.
    Cooler,
    /// LRU only: survivors that have not been used for a long time.
    Cold,
    /// Items of replica slots. They have separate segments, so that evicting other items does not
    /// have to copy them.
    ///
    /// Eviction moves 1 to 1.5 bytes per byte written; with mixed segments it would move 10 to 16.
    Replicas,
    /// Items of kept databases, for the same reason.
    Kept,
    /// Items that were spared when the policy would have evicted them, in that order.
    Spared,
    /// Items that were compressed with a dictionary, or that it does not shorten.
    Compressed,
    /// Like `Compressed`, for replica slots.
    CompressedReplicas,
}

const QUEUES: usize = 9;

impl Queue {
    pub(crate) const ALL: [Self; QUEUES] = [
        Self::New,
        Self::Survivors,
        Self::Cooler,
        Self::Cold,
        Self::Replicas,
        Self::Kept,
        Self::Spared,
        Self::Compressed,
        Self::CompressedReplicas,
    ];
    /// The queues whose records a dictionary may yet compress.
    pub(crate) const RAW: [Self; 5] =
        [Self::New, Self::Survivors, Self::Cooler, Self::Cold, Self::Replicas];

    /// Whether it is reserved for one kind of record. Its dead records are not reused, because the
    /// queues share their free lists.
    #[inline]
    pub(crate) fn is_reserved(self) -> bool {
        self as u8 >= Self::Replicas as u8
    }

    /// Whether its items were protected from eviction when they joined it.
    pub(crate) fn is_protected(self) -> bool {
        matches!(self, Self::Replicas | Self::Kept | Self::Spared | Self::CompressedReplicas)
    }

    #[inline]
    pub(crate) fn is_compressed(self) -> bool {
        matches!(self, Self::Compressed | Self::CompressedReplicas)
    }
}

/// State and counters of one segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Segment {
    pub(crate) state: State,
    pub(crate) queue: Queue,
    /// Bytes filled, from the start of the segment.
    pub(crate) used: u32,
    /// Bytes of live records.
    pub(crate) live: u32,
    /// Length of the prefix that was already scanned.
    pub(crate) front: u32,
    /// Charged but unused bytes after `used`.
    tail: u32,
    /// Sequence number, incremented each time any segment is opened.
    pub(crate) serial: u64,
    /// Serial of the segment to which its oldest records were first written.
    pub(crate) origin_serial: u64,
    /// The earliest and the latest access tick of its records when they were added, on the LRU
    /// clock.
    oldest: u64,
    pub(crate) newest: u64,
    /// When the segment was opened, as precise as `Segments::now_ms`.
    pub(crate) opened_ms: u64,
    /// It still had its pages when it was opened.
    was_resident: bool,
}

const FREE: Segment = Segment {
    state: State::Free,
    queue: Queue::New,
    used: 0,
    live: 0,
    front: 0,
    tail: 0,
    serial: u64::MAX,
    origin_serial: u64::MAX,
    oldest: u64::MAX,
    newest: 0,
    opened_ms: 0,
    was_resident: false,
};

impl Segment {
    /// Bytes of dead records that compaction would free.
    pub(crate) fn dead(&self) -> usize {
        (self.used - self.front - self.live) as usize
    }

    /// The midpoint of its records' access ticks; 0 if unknown.
    pub(crate) fn mean_access_tick(&self) -> u64 {
        if self.newest == 0 { 0 } else { self.oldest.midpoint(self.newest) }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Totals {
    /// Bytes and number of live records, by queue.
    live_bytes_by_queue: [u64; QUEUES],
    items_by_queue: [u64; QUEUES],
    live_bytes_by_physical_db: [u64; DATABASES_MAX],
    pub(crate) live_bytes: u64,
    /// Bytes filled, excluding the scanned fronts.
    used_bytes: u64,
    tail_bytes: u64,
}

impl Totals {
    /// Bytes that count against the memory limit.
    #[inline]
    pub(crate) fn charged_bytes(&self) -> u64 {
        self.used_bytes + self.tail_bytes
    }

    /// Bytes of dead records that compaction would free.
    pub(crate) fn dead_bytes(&self) -> u64 {
        self.used_bytes - self.live_bytes
    }

    /// Bytes and number of a queue's live records.
    pub(crate) fn live_in(&self, queue: Queue) -> (u64, u64) {
        (self.live_bytes_by_queue[queue as usize], self.items_by_queue[queue as usize])
    }

    /// Bytes of a physical database's live records.
    pub(crate) fn live_bytes_of(&self, physical_db: u8) -> u64 {
        self.live_bytes_by_physical_db[usize::from(physical_db)]
    }

    #[inline(always)]
    fn add_record(&mut self, queue: Queue, physical_db: u8, len: usize) {
        self.live_bytes_by_queue[queue as usize] += len as u64;
        self.items_by_queue[queue as usize] += 1;
        self.live_bytes_by_physical_db[usize::from(physical_db) % DATABASES_MAX] += len as u64;
        self.live_bytes += len as u64;
    }

    #[inline(always)]
    fn remove_record(&mut self, queue: Queue, physical_db: u8, len: usize) {
        self.live_bytes_by_queue[queue as usize] -= len as u64;
        self.items_by_queue[queue as usize] -= 1;
        self.live_bytes_by_physical_db[usize::from(physical_db) % DATABASES_MAX] -= len as u64;
        self.live_bytes -= len as u64;
    }
}

#[derive(Debug)]
pub(crate) struct Segments {
    mapping: Mapping,
    /// `1 << len_bits`, which every write needs.
    segment_len: usize,
    len_bits: u32,
    segments: Vec<Segment>,
    /// The open and the spare segment of each queue.
    open: [Option<u32>; QUEUES],
    spare: [Option<u32>; QUEUES],
    /// The segments of each queue with their serials, oldest first. Segments that were freed since
    /// may still be listed, but never at the front.
    queues: [VecDeque<(u32, u64)>; QUEUES],
    totals: Totals,
    serial: u64,
    /// Wall time of the last maintenance or write that opened a segment.
    pub(crate) now_ms: u64,
    /// Free segments with resident pages (the last freed at the back), and those without.
    free: VecDeque<u32>,
    released: Vec<u32>,
    /// Bytes already released from the first segment in `free`.
    released_bytes: usize,
    free_records: FreeRecords,
    /// Whether new records may currently reuse dead ones.
    reuses: bool,
    /// Whether one segment is a large fraction of a lowered memory limit. No free segment stays
    /// resident then.
    is_oversized: bool,
}

impl Segments {
    /// Reserves `address_space_bytes` of addresses, divided into segments of `segment_len` bytes.
    pub(crate) fn reserve(segment_len: usize, address_space_bytes: u64) -> io::Result<Self> {
        let len = (address_space_bytes as usize).next_multiple_of(segment_len);
        Ok(Self {
            mapping: Mapping::reserve(len)?,
            segment_len,
            len_bits: segment_len.trailing_zeros(),
            segments: Vec::new(),
            open: [None; QUEUES],
            spare: [None; QUEUES],
            queues: Default::default(),
            totals: Totals::default(),
            serial: 0,
            now_ms: 0,
            free: VecDeque::new(),
            released: Vec::new(),
            released_bytes: 0,
            free_records: FreeRecords::new(false),
            reuses: false,
            is_oversized: false,
        })
    }

    #[inline]
    pub(crate) fn segment_len(&self) -> usize {
        self.segment_len
    }

    #[inline]
    pub(crate) fn totals(&self) -> &Totals {
        &self.totals
    }

    /// Number of segments that have ever been used.
    pub(crate) fn count(&self) -> usize {
        self.segments.len()
    }

    /// Number of segments that are not free.
    pub(crate) fn in_use(&self) -> usize {
        self.segments.len() - self.free.len() - self.released.len()
    }

    /// The serial of the newest segment.
    pub(crate) fn serial(&self) -> u64 {
        self.serial
    }

    #[inline]
    pub(crate) fn segment(&self, number: u32) -> &Segment {
        &self.segments[number as usize]
    }

    /// The segments of a queue, oldest first.
    pub(crate) fn in_queue(&self, queue: Queue) -> impl Iterator<Item = &Segment> {
        let listed = self.queues[queue as usize].iter();
        let listed = listed.map(|(number, serial)| (self.segment(*number), *serial));
        listed.filter(|(segment, serial)| segment.serial == *serial).map(|(segment, _)| segment)
    }

    /// The oldest segment of a queue.
    pub(crate) fn oldest_of(&self, queue: Queue) -> Option<u32> {
        self.queues[queue as usize].front().map(|(number, _)| *number)
    }

    /// The segment of an address, and the offset within it in bytes.
    #[inline]
    pub(crate) fn locate(&self, at: Address) -> (u32, usize) {
        let byte = byte_offset(at);
        ((byte >> self.len_bits) as u32, byte & (self.segment_len() - 1))
    }

    /// The queue of a record's segment.
    pub(crate) fn queue_of(&self, at: Address) -> Queue {
        self.segment(self.locate(at).0).queue
    }

    fn address(&self, number: u32, offset: usize) -> Address {
        Address(((u64::from(number) << self.len_bits) + offset as u64) / RECORD_ALIGN as u64)
    }

    #[inline]
    pub(crate) fn record(&self, at: Address) -> Record<'_> {
        Record::new(&self.mapping.bytes()[byte_offset(at)..])
    }

    #[inline]
    pub(crate) fn record_mut(&mut self, at: Address) -> RecordMut<'_> {
        RecordMut { bytes: &mut self.mapping.bytes_mut()[byte_offset(at)..] }
    }

    /// The byte at `offset` from the start of a record, for prefetching.
    #[inline]
    pub(crate) fn byte(&self, at: Address, offset: usize) -> Option<&u8> {
        self.mapping.bytes().get(byte_offset(at) + offset)
    }

    /// Prefetches the beginning of a record.
    #[inline(always)]
    pub(crate) fn prefetch(&self, at: Address) {
        for offset in [0, LINE_LEN] {
            self.byte(at, offset).into_iter().for_each(prefetch);
        }
    }

    /// The records of a segment, starting at an offset and including dead ones.
    pub(crate) fn records(
        &self,
        number: u32,
        mut offset: usize,
    ) -> impl Iterator<Item = (Address, Record<'_>)> {
        let end = self.segment(number).used as usize;
        core::iter::from_fn(move || {
            let at = self.address(number, offset);
            let record = (offset < end).then(|| self.record(at))?;
            offset += record.shape().len();
            Some((at, record))
        })
    }

    /// Whether `len` bytes fit in the queue's open or spare segment.
    #[inline]
    pub(crate) fn has_space(&self, queue: Queue, len: usize) -> bool {
        self.space_in(self.open[queue as usize]) >= len
            || self.space_in(self.spare[queue as usize]) >= len
    }

    #[inline]
    fn space_in(&self, number: Option<u32>) -> usize {
        number.map_or(0, |number| self.segment_len() - self.segment(number).used as usize)
    }

    /// Bytes that become charged when the queue opens a segment: the unused tail of the one that
    /// this seals. `None` if the address range is exhausted.
    pub(crate) fn open_cost(&self, queue: Queue) -> Option<usize> {
        let can_grow = (self.segments.len() + 1) << self.len_bits <= self.mapping.len();
        let has_free = can_grow || self.in_use() < self.segments.len();
        has_free.then(|| self.space_in(self.spare[queue as usize]))
    }

    /// Opens a free segment for the queue. The open one becomes the spare, and the old spare is
    /// sealed.
    pub(crate) fn open_next(&mut self, queue: Queue) -> bool {
        let was_resident = !self.is_oversized && !self.free.is_empty();
        let Some(next) = self.take_free() else { return false };
        if let Some(spare) = self.spare[queue as usize] {
            let tail = self.space_in(Some(spare));
            self.segments[spare as usize].tail = tail as u32;
            self.totals.tail_bytes += tail as u64;
            self.seal_spare(queue);
        }
        let before = self.open[queue as usize];
        self.spare[queue as usize] = before;
        if before.is_some_and(|number| self.segment(number).live == 0) {
            self.seal_spare(queue);
        }
        self.serial += 1;
        let serial = self.serial;
        let state = State::Open;
        let opened_ms = self.now_ms;
        self.segments[next as usize] = Segment {
            state,
            queue,
            serial,
            origin_serial: serial,
            opened_ms,
            was_resident,
            ..FREE
        };
        let segments = &self.segments;
        let others = &mut self.queues[queue as usize];
        if others.len() > 2 * segments.len() {
            others.retain(|(number, serial)| segments[*number as usize].serial == *serial);
        }
        others.push_back((next, serial));
        self.open[queue as usize] = Some(next);
        true
    }

    /// Takes an empty segment: preferably one that is still resident, then one whose pages were
    /// released, then a new one. `None` if no more can be mapped.
    fn take_free(&mut self) -> Option<u32> {
        // A reused segment would keep its unfilled part resident.
        while self.is_oversized && self.release_step() > 0 && self.released_bytes > 0 {}
        let resident = if self.is_oversized { None } else { self.free.pop_back() };
        let free = resident.or_else(|| self.released.pop());
        if self.free.is_empty() {
            self.released_bytes = 0;
        }
        if free.is_some() {
            return free;
        }
        let number = self.segments.len();
        let end = (number + 1) << self.len_bits;
        if end > self.mapping.len() || self.mapping.extend_usable(end).is_err() {
            return None;
        }
        self.segments.push(FREE);
        Some(number as u32)
    }

    /// Dead bytes of the queue's open or spare segment, whichever has more.
    pub(crate) fn dead_unsealed(&self, queue: Queue) -> usize {
        let unsealed = [self.spare[queue as usize], self.open[queue as usize]];
        unsealed.into_iter().flatten().map(|number| self.segment(number).dead()).max().unwrap_or(0)
    }

    /// Seals the queue's spare segment, or else its open one, so that it can be evacuated. If it
    /// has no live records, it is freed immediately. Returns its number.
    pub(crate) fn seal(&mut self, queue: Queue) -> Option<u32> {
        self.seal_spare(queue).or_else(|| {
            let open = self.open[queue as usize].take()?;
            Some(self.seal_number(open))
        })
    }

    fn seal_spare(&mut self, queue: Queue) -> Option<u32> {
        let spare = self.spare[queue as usize].take()?;
        Some(self.seal_number(spare))
    }

    /// Closes segment `number` to appends, and frees it if it has no live records. Returns
    /// `number`.
    fn seal_number(&mut self, number: u32) -> u32 {
        self.segments[number as usize].state = State::Sealed;
        if self.segment(number).live == 0 {
            self.free(number);
        }
        number
    }

    /// Widens the range of LRU access times of the queue's open segment to include `tick`. LRU
    /// eviction chooses segments by this range.
    #[inline]
    pub(crate) fn stamp(&mut self, queue: Queue, tick: u64) {
        if let Some(open) = self.open[queue as usize] {
            let segment = &mut self.segments[open as usize];
            segment.oldest = segment.oldest.min(tick);
            segment.newest = segment.newest.max(tick);
        }
    }

    /// Makes the queue's open segment count as at least as old as `origin_serial`, so that records
    /// copied into it by compaction keep their age for FIFO eviction.
    pub(crate) fn inherit_origin(&mut self, queue: Queue, origin_serial: u64) {
        if let Some(open) = self.open[queue as usize] {
            let segment = &mut self.segments[open as usize];
            segment.origin_serial = segment.origin_serial.min(origin_serial);
        }
    }

    /// Allocates `len` bytes for a record of `physical_db` at the end of the queue's open or spare
    /// segment, in which they must fit.
    #[inline(always)]
    pub(crate) fn append(&mut self, queue: Queue, physical_db: u8, len: usize) -> Address {
        let spare = self.spare[queue as usize];
        let fits = self.space_in(spare) >= len;
        let number = if fits { spare } else { self.open[queue as usize] };
        let number = number.expect("space was reserved");
        let segment = &mut self.segments[number as usize];
        let offset = segment.used as usize;
        segment.used += len as u32;
        segment.live += len as u32;
        self.totals.add_record(queue, physical_db, len);
        self.totals.used_bytes += len as u64;
        assert!(segment.used as usize <= self.segment_len, "space was reserved");
        if offset / PREFAULT_LEN != (offset + len) / PREFAULT_LEN {
            self.prefault(number, offset..offset + len);
        }
        self.address(number, offset)
    }

    /// Makes a new record resident with the rest of its block: one system call instead of a fault
    /// for each page.
    #[cold]
    fn prefault(&mut self, number: u32, record: Range<usize>) {
        if !self.segment(number).was_resident {
            let start = (number as usize) << self.len_bits;
            let end = (record.end + 1).next_multiple_of(PREFAULT_LEN).min(self.segment_len());
            self.mapping.populate(start + record.start..start + end);
        }
    }

    /// Sets whether new records may reuse dead ones. They must not while a segment is being
    /// evacuated, because new items would end up among old ones.
    #[inline]
    pub(crate) fn set_reuse(&mut self, reuses: bool) {
        self.reuses = reuses;
    }

    /// Sets whether new items may only reuse dead records of their own queue.
    pub(crate) fn set_per_queue_free_lists(&mut self, per_queue: bool) {
        if self.free_records.is_per_queue() != per_queue {
            self.free_records = FreeRecords::new(per_queue);
        }
    }

    /// Whether a new record of this length can be allocated.
    #[inline(always)]
    pub(crate) fn can_allocate(&self, len: usize) -> bool {
        self.reusable(Queue::New, len).is_some() || self.has_space(Queue::New, len)
    }

    /// The address of a reusable dead record of this length.
    #[inline(always)]
    pub(crate) fn reusable(&self, queue: Queue, len: usize) -> Option<Address> {
        if !self.reuses || queue.is_reserved() {
            return None;
        }
        let Link { at, serial } = self.free_records.top(queue, len)?;
        let (number, offset) = self.locate(at);
        let segment = self.segments.get(number as usize)?;
        let is_valid = segment.serial == serial && segment.state != State::Evacuating;
        (is_valid && offset >= segment.front as usize).then_some(at)
    }

    /// Allocates a new record. `can_allocate` must have returned true.
    #[inline(always)]
    pub(crate) fn allocate(&mut self, queue: Queue, physical_db: u8, len: usize) -> Address {
        let Some(at) = self.reusable(queue, len) else {
            return self.append(queue, physical_db, len);
        };
        let dead = self.record(at);
        debug_assert!(dead.shape().is_dead() && dead.shape().len() == len);
        // Dead records are scattered, so without a prefetch the next write would miss the CPU
        // cache.
        // An MSET of 100 deleted keys takes 0.57 of Valkey's time with the prefetch, and 0.83
        // without.
        let next = Link::decode(dead.link());
        self.prefetch(next.at);
        self.free_records.set_top(queue, len, next);
        let segment = &mut self.segments[byte_offset(at) >> self.len_bits];
        segment.live += len as u32;
        self.totals.add_record(segment.queue, physical_db, len);
        at
    }

    #[inline(always)]
    pub(crate) fn write(&mut self, at: Address, header: &Header<'_>, value: &[u8]) {
        header.write(self.record_mut(at).bytes, value);
    }

    /// Copies a record unchanged.
    pub(crate) fn copy(&mut self, from: Address, to: Address, len: usize) {
        let from = byte_offset(from);
        let to = byte_offset(to);
        self.mapping.bytes_mut().copy_within(from..from + len, to);
    }

    /// Copies a record and sets its expiry time and tag. The record at `to` must be long enough for
    /// them.
    pub(crate) fn copy_changed(
        &mut self,
        from: Address,
        to: Address,
        version: Version,
        scheduled_expiry: Option<ScheduledExpiry>,
        tag: u8,
    ) {
        let bytes = self.mapping.bytes_mut();
        copy_changed(bytes, (byte_offset(from), byte_offset(to)), version, scheduled_expiry, tag);
    }

    /// Copies a record with another inline value, for which it gets `shape`.
    pub(crate) fn copy_with_value(
        &mut self,
        from: Address,
        to: Address,
        shape: Shape,
        value: &[u8],
    ) {
        let bytes = self.mapping.bytes_mut();
        copy_with_value(bytes, (byte_offset(from), byte_offset(to)), shape, value);
    }

    /// The length of a record together with its slack.
    pub(crate) fn len_with_slack(&self, at: Address) -> usize {
        let (number, offset) = self.locate(at);
        let len = self.record(at).shape().len();
        match self.records(number, offset + len).next() {
            Some((_, next)) if next.shape().is_slack() => len + next.shape().len(),
            _ => len,
        }
    }

    /// Extends the value of a plain record to `value_len` bytes with zeroes, if its slack has room.
    pub(crate) fn extend(&mut self, at: Address, value_len: usize) -> bool {
        let shape = self.record(at).shape();
        let len = shape.with_value_len(value_len).len();
        let available_len = if len > shape.len() { self.len_with_slack(at) } else { len };
        // What is left of the slack needs a header.
        let fits = available_len == len || available_len >= len + HEADER_LEN;
        if fits {
            self.record_mut(at).extend(value_len, available_len - len);
            self.resize_live(at, shape.len(), len);
        }
        fits
    }

    /// Copies a plain record to a longer allocation, and extends its value to `value_len` bytes with
    /// zeroes. The rest of the allocation becomes its slack.
    pub(crate) fn copy_extended(
        &mut self,
        from: Address,
        (to, allocated_len): (Address, usize),
        value_len: usize,
    ) {
        let shape = self.record(from).shape();
        let len = shape.with_value_len(value_len).len();
        self.copy(from, to, shape.len());
        self.record_mut(to).extend(value_len, allocated_len - len);
        self.resize_live(to, allocated_len, len);
    }

    fn resize_live(&mut self, at: Address, old_len: usize, len: usize) {
        let physical_db = self.record(at).shape().physical_db();
        let segment = &mut self.segments[byte_offset(at) >> self.len_bits];
        segment.live = segment.live - old_len as u32 + len as u32;
        self.totals.remove_record(segment.queue, physical_db, old_len);
        self.totals.add_record(segment.queue, physical_db, len);
    }

    /// Marks a record as dead and puts it on its free list.
    pub(crate) fn free_record(&mut self, at: Address) {
        let number = self.locate(at).0;
        let len = self.record(at).shape().len();
        self.mark_dead(at, number, len);
        let Segment { serial, state, queue, front, .. } = *self.segment(number);
        // A link to a record in the front would be invalid and would cut off the stack below it.
        // Reserved queues lose their items in roughly insertion order, so their segments drain
        // without reuse.
        if matches!(state, State::Open | State::Sealed)
            && !queue.is_reserved()
            && self.locate(at).1 >= front as usize
            && let Some(top) = self.free_records.top(queue, len)
        {
            self.record_mut(at).set_link(top.encode());
            self.free_records.set_top(queue, len, Link { at, serial });
        }
    }

    /// Marks a record as dead without allowing reuse, because the index of a flushed database or
    /// slot may still point to it.
    #[inline(always)]
    pub(crate) fn abandon_record(&mut self, at: Address) {
        self.mark_dead(at, self.locate(at).0, self.record(at).shape().len());
    }

    /// Like `abandon_record`, for a caller that knows the record's length and segment. The segment
    /// may be freed.
    #[inline(always)]
    pub(crate) fn mark_dead(&mut self, at: Address, number: u32, len: usize) {
        debug_assert!(!self.record(at).shape().is_dead());
        debug_assert_eq!((number, len), (self.locate(at).0, self.record(at).shape().len()));
        let physical_db = self.record_mut(at).set_dead();
        let segment = &mut self.segments[number as usize];
        segment.live -= len as u32;
        self.totals.remove_record(segment.queue, physical_db, len);
        if segment.live == 0 {
            self.free_if_unused(number);
        }
    }

    /// Frees a segment without live records, unless new items will be written to it.
    #[cold]
    #[inline(never)]
    fn free_if_unused(&mut self, number: u32) {
        let Segment { state, queue, .. } = *self.segment(number);
        let open = &mut self.open[queue as usize];
        let spare = &mut self.spare[queue as usize];
        if *spare == Some(number) {
            *spare = None;
        } else if *open == Some(number) && queue != Queue::New {
            // Survivors may be rare, so an empty survivor segment is not kept open for them.
            *open = None;
        } else if state != State::Sealed {
            return;
        }
        self.free(number);
    }

    /// Starts copying the survivors out of a sealed segment. It is not freed before
    /// `stop_evacuation`.
    pub(crate) fn start_evacuation(&mut self, number: u32) {
        let segment = &mut self.segments[number as usize];
        assert_eq!(segment.state, State::Sealed);
        segment.state = State::Evacuating;
    }

    /// Ends the evacuation of a segment, and frees it if no live records are left.
    pub(crate) fn stop_evacuation(&mut self, number: u32) {
        assert_eq!(self.segment(number).state, State::Evacuating);
        self.seal_number(number);
    }

    /// Marks a segment as scanned up to `offset`. The records before it no longer count against the
    /// memory limit.
    pub(crate) fn set_front(&mut self, number: u32, offset: usize) {
        let segment = &mut self.segments[number as usize];
        self.totals.used_bytes += u64::from(segment.front);
        self.totals.used_bytes -= offset as u64;
        segment.front = offset as u32;
    }

    /// Skips dead records at the front of a segment. Returns the first live record, or `None` if
    /// there is none or the step has reached its limit.
    #[inline(always)]
    pub(crate) fn skip_dead(&mut self, number: u32, work: &mut Work) -> Option<Address> {
        while work.items < STEP_ITEMS_MAX {
            let Segment { front, used, .. } = *self.segment(number);
            if front == used {
                return None;
            }
            work.items += 1;
            let at = self.address(number, front as usize);
            let shape = self.record(at).shape();
            if !shape.is_dead() {
                return Some(at);
            }
            self.set_front(number, front as usize + shape.len());
        }
        None
    }

    /// Moves a segment without live records to the free list. Its pages stay resident for now.
    fn free(&mut self, number: u32) {
        let Segment { queue, used, front, tail, .. } = *self.segment(number);
        self.totals.used_bytes -= u64::from(used - front);
        self.totals.tail_bytes -= u64::from(tail);
        self.segments[number as usize] = FREE;
        self.free.push_back(number);
        let segments = &self.segments;
        let queue = &mut self.queues[queue as usize];
        while queue.front().is_some_and(|(first, of)| segments[*first as usize].serial != *of) {
            queue.pop_front();
        }
    }

    /// Whether there are more resident free segments than are kept for reuse.
    ///
    /// The queues may all fill their open segments at about the same time, so one is kept for each. A full
    /// shard would otherwise keep releasing pages that it soon faults in again, which splits its huge pages.
    pub(crate) fn is_releasing(&self) -> bool {
        let free = self.free.len();
        if self.is_oversized {
            return free > 0;
        }
        free > FREE_RESIDENT_SEGMENTS_MAX && free > self.open.iter().flatten().count()
    }

    /// Adapts the number of resident free segments to the memory limit.
    #[inline]
    pub(crate) fn fit_to_limit(&mut self, memory_bytes_max: u64) {
        self.is_oversized = memory_bytes_max >> self.len_bits < OVERSIZED_SEGMENTS
            && self.segment_len() > 2 * SEGMENT_LEN_BYTES_MIN;
    }

    /// Memory of the segments that were returned to the system.
    #[inline]
    pub(crate) fn released_bytes(&self) -> u64 {
        (self.released.len() as u64) << self.len_bits
    }

    /// Whether segments get new huge pages.
    #[inline]
    pub(crate) fn has_huge_pages(&self) -> bool {
        self.mapping.has_huge_pages()
    }

    pub(crate) fn allow_huge_pages(&mut self, are_allowed: bool) {
        self.mapping.allow_huge_pages(are_allowed);
    }

    /// Releases pages of a free segment in one bounded step. Returns the number of bytes.
    pub(crate) fn release_step(&mut self) -> usize {
        let Some(number) = self.free.front().filter(|_| self.is_releasing()) else { return 0 };
        let start = (*number as usize) << self.len_bits;
        let from = self.released_bytes;
        let to = self.segment_len().min(from + STEP_BYTES_MAX);
        self.mapping.release(start + from..start + to);
        self.released_bytes = to % self.segment_len();
        if self.released_bytes == 0 {
            self.released.extend(self.free.pop_front());
        }
        to - from
    }
}

#[inline]
fn byte_offset(at: Address) -> usize {
    at.0 as usize * RECORD_ALIGN
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::record::{Meta, Shape};

    const LEN: usize = 64 << 10;

    fn append(segments: &mut Segments, key: &[u8], value: &[u8]) -> Address {
        let shape = Shape::new(0, (key.len(), value.len()), &Meta::default());
        let version = Version(1);
        let scheduled_expiry = None;
        let header = Header { version, shape, tag: 0, scheduled_expiry, client_flags: 0, key };
        let len = shape.len();
        if !segments.has_space(Queue::New, len) {
            assert!(segments.open_next(Queue::New));
        }
        let at = segments.append(Queue::New, 0, len);
        segments.write(at, &header, value);
        at
    }

    #[test]
    fn a_segment_is_freed_with_its_last_live_record_and_reused() {
        let mut segments = Segments::reserve(LEN, 8 * LEN as u64).expect("reserves");
        let addresses: Vec<_> =
            (0..100_u8).map(|i| append(&mut segments, &[i; 9], &[i; 4000])).collect();
        let full = segments.in_use();
        assert_eq!(full, 7);
        for (i, at) in addresses.iter().enumerate() {
            assert_eq!(segments.record(*at).value(), &[i as u8; 4000]);
            segments.free_record(*at);
        }
        assert_eq!((segments.in_use(), segments.totals().live_bytes), (1, 0));
        for round in 0..50 {
            let at = append(&mut segments, b"k", &[round; 7000]);
            segments.free_record(at);
        }
        assert_eq!((segments.in_use(), segments.count()), (1, 7));
    }

    #[test]
    fn a_write_reuses_a_dead_record_of_the_same_length() {
        let mut segments = Segments::reserve(LEN, 8 * LEN as u64).expect("reserves");
        let at: Vec<_> = (0..30_u8).map(|i| append(&mut segments, &[i], &[i; 2015])).collect();
        let len = segments.record(at[0]).shape().len();
        assert_eq!((len, segments.in_use()), (2032, 1));
        [3, 4, 5].into_iter().for_each(|i: usize| segments.free_record(at[i]));
        segments.abandon_record(at[6]);
        let dead = segments.totals().dead_bytes();
        assert_eq!(segments.allocate(Queue::New, 0, len), Address(30 * 1016), "nothing is reused");
        segments.set_reuse(true);
        assert_eq!(segments.allocate(Queue::New, 0, len), at[5]);
        let shorter = segments.allocate(Queue::New, 0, len - 2);
        assert_eq!(shorter, Address(31 * 1016), "another length");
        assert_eq!(
            (segments.allocate(Queue::New, 0, len), segments.allocate(Queue::New, 0, len)),
            (at[4], at[3])
        );
        assert_eq!(segments.totals().dead_bytes(), dead - 3 * len as u64);
        // An abandoned record is never reused.
        assert!(
            segments.reusable(Queue::New, len).is_none()
                && segments.record(at[6]).shape().is_dead()
        );
    }

    #[test]
    fn dead_records_of_evacuating_or_freed_segments_are_not_reused() {
        let mut segments = Segments::reserve(LEN, 8 * LEN as u64).expect("reserves");
        let at: Vec<_> = (0..64_u8).map(|i| append(&mut segments, &[i], &[i; 2015])).collect();
        let first = segments.locate(at[0]).0;
        let len = segments.record(at[0]).shape().len();
        segments.set_reuse(true);
        segments.free_record(at[40]);
        segments.free_record(at[1]);
        assert_eq!(segments.reusable(Queue::New, len), Some(at[1]));
        assert_eq!(segments.seal_spare(Queue::New), Some(first));
        segments.start_evacuation(first);
        assert_eq!(segments.reusable(Queue::New, len), None);
        let rest: Vec<_> = at.iter().filter(|it| segments.locate(**it).0 == first).collect();
        rest.into_iter().filter(|it| **it != at[1]).for_each(|it| segments.free_record(*it));
        segments.stop_evacuation(first);
        assert_eq!(segments.reusable(Queue::New, len), None);
        segments.set_reuse(false);
        (0..64_u8).for_each(|i| _ = append(&mut segments, &[i], &[i; 2015]));
        segments.set_reuse(true);
        assert_ne!(segments.segment(first).state, State::Free);
        assert_eq!(segments.reusable(Queue::New, len), None, "the segment has a new serial");
        segments.free_record(at[41]);
        assert_eq!(segments.allocate(Queue::New, 0, len), at[41]);
    }

    #[test]
    fn freeing_an_already_scanned_record_keeps_the_free_list_intact() {
        let mut segments = Segments::reserve(LEN, 8 * LEN as u64).expect("reserves");
        let at: Vec<_> = (0..9_u8).map(|i| append(&mut segments, &[i], &[i; 2015])).collect();
        let len = segments.record(at[0]).shape().len();
        segments.set_reuse(true);
        segments.free_record(at[7]);
        segments.set_front(0, len);
        segments.free_record(at[0]);
        assert_eq!(segments.allocate(Queue::New, 0, len), at[7]);
    }

    #[test]
    fn records_and_unused_ends_of_sealed_segments_count_against_the_limit() {
        let mut segments = Segments::reserve(LEN, 8 * LEN as u64).expect("reserves");
        let append = |segments: &mut Segments| append(segments, b"key", &[1; 20_000]);
        let at: Vec<_> = (0..3).map(|_| append(&mut segments)).collect();
        let len = segments.record(at[0]).shape().len();
        assert_eq!(segments.totals().charged_bytes(), 3 * len as u64);
        // The fourth record makes the first segment the spare, and the seventh seals it.
        (0..3).for_each(|_| _ = append(&mut segments));
        assert_eq!(segments.open_cost(Queue::New), Some(LEN - 3 * len));
        append(&mut segments);
        assert_eq!(segments.totals().charged_bytes(), (LEN + 4 * len) as u64);
        segments.start_evacuation(0);
        segments.set_front(0, len);
        segments.free_record(at[0]);
        assert_eq!(segments.totals().charged_bytes(), (LEN + 3 * len) as u64);
        segments.stop_evacuation(0);
        assert_eq!((segments.segment(0).dead(), segments.totals().dead_bytes()), (0, 0));
        segments.set_reuse(true);
        assert_eq!(segments.reusable(Queue::New, len), None, "the front is never reused");
        at[1..].iter().for_each(|at| segments.free_record(*at));
        assert_eq!((segments.totals().charged_bytes(), segments.in_use()), (4 * len as u64, 2));
    }

    #[test]
    fn no_segment_opens_when_the_address_range_is_full() {
        let mut segments = Segments::reserve(LEN, 2 * LEN as u64).expect("reserves");
        assert!(segments.open_next(Queue::New));
        append(&mut segments, b"k", b"v");
        assert!(segments.open_next(Queue::New));
        append(&mut segments, b"k", b"v");
        assert!(!segments.open_next(Queue::New));
    }

    #[test]
    fn idle_segments_are_released_incrementally() {
        let mut segments = Segments::reserve(2 * STEP_BYTES_MAX, 64 << 20).expect("reserves");
        let at: Vec<_> = (0..40).map(|_| append(&mut segments, b"k", &[1; 120_000])).collect();
        at[..38].iter().for_each(|at| segments.free_record(*at));
        let mut steps = 0;
        while segments.is_releasing() {
            assert_eq!(segments.release_step(), STEP_BYTES_MAX);
            steps += 1;
        }
        let kept = FREE_RESIDENT_SEGMENTS_MAX;
        assert_eq!((steps, segments.free.len()), (2 * (38 - kept), kept));
        assert_eq!((segments.in_use(), segments.release_step()), (2, 0));
        // Segments with resident pages are reused first.
        assert!(segments.open_next(Queue::New) && segments.free.len() == kept - 1);
    }

    #[test]
    fn a_free_segment_stays_resident_for_each_queue_that_is_being_filled() {
        let mut segments = Segments::reserve(LEN, 64 << 20).expect("reserves");
        let survivors = [Queue::Survivors, Queue::Cooler, Queue::Cold];
        assert!(survivors.into_iter().all(|queue| segments.open_next(queue)));
        let at: Vec<_> = (0..10).map(|_| append(&mut segments, b"k", &[1; 60_000])).collect();
        at[..8].iter().for_each(|at| segments.free_record(*at));
        let release = |segments: &mut Segments| {
            while segments.release_step() > 0 {}
            segments.free.len()
        };
        assert_eq!(release(&mut segments), 4);
        assert!(survivors.into_iter().all(|queue| segments.seal(queue).is_some()));
        assert_eq!(release(&mut segments), FREE_RESIDENT_SEGMENTS_MAX);
    }

    #[test]
    fn queues_drop_segments_freed_in_the_middle() {
        let mut segments = Segments::reserve(LEN, 64 << 20).expect("reserves");
        let first = append(&mut segments, b"k", &[1; 60_000]);
        for _ in 0..1000 {
            let at = append(&mut segments, b"k", &[1; 60_000]);
            segments.free_record(at);
        }
        assert_eq!(segments.oldest_of(Queue::New), Some(segments.locate(first).0));
        assert!(segments.queues[0].len() < 20, "{:?}", segments.queues[0]);
        segments.free_record(first);
        let oldest = segments.oldest_of(Queue::New).expect("one is open");
        assert_eq!(segments.segment(oldest).state, State::Open);
    }
}
