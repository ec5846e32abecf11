//! A ring of records of any length, with many writers and one reader at a time.
//!
//! ```text
//! writer   reserve cache lines ─► copy the bytes ─► set the header of the first line
//! reader   list the finished records ─► copy some of them ─► remove those
//! ```
//!
//! Every line begins with a header, which is zero unless a record starts there. So no bytes of a
//! record can be mistaken for a header, and the reader finds the records behind one whose writer
//! was preempted before it had written anything. Positions count lines, and never wrap.

use crossbeam_utils::CachePadded;

use crate::atomic::AtomicU64;
use crate::atomic::Ordering::{Acquire, Relaxed, Release};

const WORD_BYTES: usize = size_of::<u64>();
const WORDS_PER_LINE: usize = 7;
const LINE_BYTES: usize = WORDS_PER_LINE * WORD_BYTES;
/// The first word of a record has its length and its kind.
const FIRST_LINE_BYTES: usize = LINE_BYTES - WORD_BYTES;

/// The low bits of a header tell this lap's records from the last one's. The rest is the label.
const LAP_BITS: u32 = 2;
const LAP_MASK: u64 = (1 << LAP_BITS) - 1;
/// The label of a record that was removed while an earlier one had to stay.
const REMOVED: u64 = u64::MAX >> LAP_BITS;

#[derive(Debug, Default)]
#[repr(align(64))]
struct Line {
    header: AtomicU64,
    words: [AtomicU64; WORDS_PER_LINE],
}

/// The ring. `T` is what its user keeps in the cache line that every writer takes anyway.
#[derive(Debug)]
pub struct Ring<T = ()> {
    ends: CachePadded<Ends<T>>,
    lines: Box<[Line]>,
}

#[derive(Debug, Default)]
struct Ends<T> {
    /// The position behind the last reserved line.
    tail: AtomicU64,
    /// The position of the first line that is not free. Only the reader writes it.
    head: AtomicU64,
    /// The position behind the last record that is marked as removed. Only the reader uses it.
    marked_end: AtomicU64,
    attached: T,
}

/// Lines that a writer must fill with [`Ring::write`]. Until then, no later line is reused.
#[derive(Debug)]
#[must_use]
pub struct Reservation {
    start: u64,
    len: u32,
}

/// A finished record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    /// The position of its first line.
    pub start: u64,
    /// A value up to [`Ring::LABEL_MAX`] that its writer may still change.
    pub label: u64,
    /// A value of its writer's choice.
    pub kind: u32,
    len: u32,
}

impl Record {
    /// The position behind its last line.
    #[inline]
    pub fn end(&self) -> u64 {
        self.start + Ring::lines_for(self.len as usize) as u64
    }
}

impl Ring {
    /// The highest label of a record.
    pub const LABEL_MAX: u64 = REMOVED - 1;

    /// The number of lines that a record of `len` bytes takes.
    #[inline]
    pub const fn lines_for(len: usize) -> usize {
        (WORD_BYTES + len).div_ceil(LINE_BYTES)
    }
}

impl<T: Default> Ring<T> {
    /// A ring with this many lines of 64 bytes, which must be a power of two.
    pub fn new(lines: usize) -> Self {
        assert!(lines.is_power_of_two(), "positions are masked");
        Self { ends: CachePadded::default(), lines: (0..lines).map(|_| Line::default()).collect() }
    }

    /// What the ring's user keeps beside the tail.
    #[inline]
    pub fn attached(&self) -> &T {
        &self.ends.attached
    }

    /// Reserves room for `len` bytes, if that leaves `spare_lines` free.
    #[inline]
    pub fn try_reserve(&self, len: usize, spare_lines: usize) -> Option<Reservation> {
        let lines = Ring::lines_for(len) as u64;
        let limit = self.lines.len().checked_sub(spare_lines)? as u64;
        // The head is read after the tail, so a refusal is never due to an outdated head alone.
        let fits = |end: &u64| *end <= self.head() + limit;
        let reserved =
            self.ends.tail.try_update(Release, Acquire, |at| Some(at + lines).filter(fits));
        Some(Reservation { start: reserved.ok()?, len: len as u32 })
    }

    /// Reserves a position for something that travels beside the ring, even if that is full. A
    /// ring with such gaps must be read with [`Ring::record_at`].
    #[inline]
    pub fn reserve_gap(&self) -> u64 {
        self.ends.tail.fetch_add(1, Release)
    }

    /// Fills reserved lines with as many bytes as they were reserved for.
    #[inline]
    pub fn write(&self, reservation: Reservation, label: u64, kind: u32, bytes: &[u8]) -> Record {
        let Reservation { start, len } = reservation;
        assert!(bytes.len() == len as usize && label <= Ring::LABEL_MAX);
        let (first_bytes, rest) = bytes.split_at(bytes.len().min(FIRST_LINE_BYTES));
        let first = self.line(start);
        let [meta, first_words @ ..] = &first.words;
        meta.store(u64::from(kind) << 32 | u64::from(len), Relaxed);
        store_words(first_words, first_bytes);
        for (position, bytes) in (start + 1..).zip(rest.chunks(LINE_BYTES)) {
            let line = self.line(position);
            line.header.store(0, Relaxed);
            store_words(&line.words, bytes);
        }
        first.header.store(self.header(start, label), Release);
        Record { start, label, kind, len }
    }

    /// Changes the label of a record, unless that has been removed. No later record may have been
    /// written with its old label.
    #[inline]
    pub fn relabel(&self, record: &Record, label: u64) {
        assert!(label <= Ring::LABEL_MAX);
        let [old, new] = [record.label, label].map(|label| self.header(record.start, label));
        // Its line may have been reused, and must then stay as it is.
        _ = self.line(record.start).header.compare_exchange(old, new, Release, Relaxed);
    }

    /// The position below which all records have been removed.
    #[inline]
    pub fn head(&self) -> u64 {
        self.ends.head.load(Acquire)
    }

    /// The position behind all that has been reserved.
    #[inline]
    pub fn tail(&self) -> u64 {
        self.ends.tail.load(Acquire)
    }

    /// For the reader: the finished records, in the order of their reservations. Those that are
    /// still being written are skipped, and leave a gap between the positions.
    #[inline]
    pub fn records(&self) -> impl Iterator<Item = Record> {
        let (mut position, tail) = (self.head(), self.tail());
        std::iter::from_fn(move || {
            while position < tail {
                let found = self.record_at(position);
                position = found.map_or(position + 1, |record| record.end());
                if found.is_some_and(|record| record.label != REMOVED) {
                    return found;
                }
            }
            None
        })
    }

    /// For a reader that goes through the records in their order: frees the lines before `position`.
    #[inline]
    pub fn remove_until(&self, position: u64) {
        self.ends.head.store(position, Release);
    }

    /// For that reader: frees the lines before the gap at `position`, and the gap.
    #[inline]
    pub fn remove_gap(&self, position: u64) {
        // No writer has rewritten this header, which would be valid again in the next lap.
        self.line(position).header.store(0, Relaxed);
        self.remove_until(position + 1);
    }

    /// For the reader: the present label of a record that it has not removed.
    #[inline]
    pub fn label(&self, record: &Record) -> u64 {
        self.line(record.start).header.load(Acquire) >> LAP_BITS
    }

    /// For the reader: appends the bytes of a record that it has not removed.
    #[inline]
    pub fn read(&self, record: &Record, out: &mut Vec<u8>) {
        let len = out.len() + record.len as usize;
        let [_, first_words @ ..] = &self.line(record.start).words;
        out.extend_from_slice(load_words(first_words).as_flattened());
        for position in record.start + 1..record.end() {
            out.extend_from_slice(load_words(&self.line(position).words).as_flattened());
        }
        out.truncate(len);
    }

    /// For the reader: removes records, which must be in the order of their positions. Their lines
    /// become free once all earlier records have been removed too.
    #[inline]
    pub fn remove(&self, records: impl IntoIterator<Item = Record>) {
        let before = self.ends.head.load(Relaxed);
        let mut head = before;
        for record in records {
            if record.start == head {
                head = self.skip_removed(record.end());
            } else {
                self.line(record.start).header.store(self.header(record.start, REMOVED), Relaxed);
                self.ends
                    .marked_end
                    .store(self.ends.marked_end.load(Relaxed).max(record.end()), Relaxed);
            }
        }
        if head != before {
            self.ends.head.store(head, Release);
        }
    }

    /// The position behind the removed records that begin at `position`.
    #[inline]
    fn skip_removed(&self, mut position: u64) -> u64 {
        while position < self.ends.marked_end.load(Relaxed)
            && let Some(record) = self.record_at(position).filter(|it| it.label == REMOVED)
        {
            position = record.end();
        }
        position
    }

    /// For the reader: the finished record that starts at a position, which is at most a lap after the head.
    #[inline]
    pub fn record_at(&self, start: u64) -> Option<Record> {
        let line = self.line(start);
        let header = line.header.load(Acquire);
        if header & LAP_MASK != self.header(start, 0) {
            return None;
        }
        let word = line.words[0].load(Relaxed);
        Some(Record {
            start,
            label: header >> LAP_BITS,
            kind: (word >> 32) as u32,
            len: word as u32,
        })
    }

    /// Each lap rewrites every header, so two values tell the laps apart.
    #[inline]
    fn header(&self, start: u64, label: u64) -> u64 {
        let is_odd_lap = start & self.lines.len() as u64 != 0;
        label << LAP_BITS | if is_odd_lap { 2 } else { 1 }
    }

    #[inline]
    fn line(&self, position: u64) -> &Line {
        &self.lines[position as usize & (self.lines.len() - 1)]
    }
}

/// Stores up to `N` words. The last one is filled up with zeros.
#[inline(always)]
fn store_words<const N: usize>(words: &[AtomicU64; N], mut bytes: &[u8]) {
    let last = bytes.last_chunk().copied().map(u64::from_le_bytes);
    for word in words {
        let Some((first, rest)) = bytes.split_first_chunk() else {
            let value = match last {
                Some(last) => last.unbounded_shr(8 * (WORD_BYTES - bytes.len()) as u32),
                None => bytes.iter().rfold(0, |value, byte| value << 8 | u64::from(*byte)),
            };
            return word.store(value, Relaxed);
        };
        word.store(u64::from_le_bytes(*first), Relaxed);
        bytes = rest;
    }
}

#[inline(always)]
fn load_words<const N: usize>(words: &[AtomicU64; N]) -> [[u8; WORD_BYTES]; N] {
    std::array::from_fn(|at| words[at].load(Relaxed).to_le_bytes())
}

#[cfg(test)]
mod tests {
    use loom::sync::Arc;
    use loom::thread;

    use super::*;

    /// Writes a record whose bytes all equal its length. Returns false if the ring is full.
    fn push(ring: &Ring, len: u8) -> bool {
        let bytes = vec![len; len.into()];
        let reservation = ring.try_reserve(bytes.len(), 0);
        reservation.map(|it| ring.write(it, len.into(), len.into(), &bytes)).is_some()
    }

    /// Removes the finished records, checks their bytes, and returns their lengths.
    fn drain(ring: &Ring) -> Vec<u8> {
        let records: Vec<_> = ring.records().collect();
        for record in &records {
            let mut bytes = Vec::new();
            ring.read(record, &mut bytes);
            assert_eq!(bytes, vec![record.kind as u8; record.label as usize]);
        }
        ring.remove(records.iter().copied());
        records.iter().map(|record| record.kind as u8).collect()
    }

    #[test]
    fn a_reader_gets_each_record_once_and_whole_while_lines_are_reused() {
        let mut model = loom::model::Builder::new();
        model.preemption_bound = Some(2);
        model.check(|| {
            let ring = Arc::new(<Ring>::new(2));
            assert!(push(&ring, 1));
            let writers = [2, 49].map(|len| {
                let ring = ring.clone();
                thread::spawn(move || push(&ring, len).then_some(len))
            });
            let mut read = drain(&ring);
            read.extend(drain(&ring));
            let mut written = vec![1];
            written.extend(writers.into_iter().filter_map(|writer| writer.join().unwrap()));
            read.extend(drain(&ring));
            read.sort_unstable();
            assert_eq!((read, ring.head()), (written, ring.tail()));
        });
    }

    #[test]
    fn bytes_of_every_length_are_read_as_they_were_written() {
        for len in 0..=2 * LINE_BYTES as u8 {
            loom::model(move || {
                let (ring, bytes, mut read) = (<Ring>::new(4), Vec::from_iter(1..=len), Vec::new());
                let reservation = ring.try_reserve(bytes.len(), 0).expect("the ring is empty");
                ring.read(&ring.write(reservation, 0, 0, &bytes), &mut read);
                assert_eq!(read, bytes);
            });
        }
    }

    #[test]
    fn an_unfinished_record_is_skipped_and_keeps_later_lines_in_use() {
        loom::model(|| {
            let ring = <Ring>::new(4);
            // Leaves headers of the last lap where the unfinished record will be.
            assert!((0..4).all(|len| push(&ring, len)) && drain(&ring) == [0, 1, 2, 3]);
            let unfinished = ring.try_reserve(60, 0).expect("the ring is empty");
            assert!(push(&ring, 104));
            assert_eq!((drain(&ring), drain(&ring)), (vec![104], vec![]));
            assert!(!push(&ring, 0));
            ring.write(unfinished, 60, 60, &[60; 60]);
            assert_eq!((drain(&ring), ring.head()), (vec![60], 8));
            assert!(ring.try_reserve(0, 4).is_none() && push(&ring, 216));
            assert_eq!(drain(&ring), [216]);
        });
    }

    #[test]
    fn a_gap_in_a_full_ring_keeps_its_place_and_revives_no_record() {
        loom::model(|| {
            let ring = Arc::new(<Ring>::new(1));
            assert!(push(&ring, 1));
            assert_eq!(ring.reserve_gap(), 1);
            let writer = thread::spawn({
                let ring = ring.clone();
                move || push(&ring, 2)
            });
            ring.remove_until(1);
            assert_eq!((ring.head(), ring.record_at(1)), (1, None));
            ring.remove_gap(1);
            assert!(ring.record_at(2).is_none_or(|it| it.kind == 2));
            assert!(writer.join().unwrap() || push(&ring, 2));
            assert_eq!(ring.record_at(2).map(|it| (it.start, it.kind)), Some((2, 2)));
        });
    }

    #[test]
    fn a_late_label_does_not_reach_the_next_record_in_its_line() {
        loom::model(|| {
            let ring = <Ring>::new(1);
            let first = ring.write(ring.try_reserve(0, 0).unwrap(), 9, 0, &[]);
            ring.relabel(&first, 0);
            assert_eq!((ring.label(&first), drain(&ring)), (0, vec![0]));
            assert!(push(&ring, 1) && drain(&ring) == [1] && push(&ring, 2));
            ring.relabel(&first, 0);
            assert_eq!(drain(&ring), [2]);
        });
    }
}
