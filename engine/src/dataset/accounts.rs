//! Memory by item, by physical database and of job data.
//!
//! A physical database counts its records, its out-of-line values and a share of the index. Every change of
//! a record's length, tag or TTL must update the count of job data.

use crate::dataset::Dataset;
use crate::key::KeyHash;
use crate::limits::{DATABASES_MAX, INDEX_SHARE_BYTES, SEGMENT_SHARE};
use crate::memory::{Address, Queue, RECORD_OVERHEAD_MAX, Record, Shape};

pub(crate) const SAMPLED_BYTES_MIN: u64 = 128 << 10;
/// With fewer segments of records, each one references too many out-of-line values to be the unit
/// of eviction.
const COARSE_SEGMENTS_MAX: u64 = 8;

/// What a record of job data counts, apart from its out-of-line value.
#[inline]
fn counted_bytes(shape: Shape) -> u64 {
    (shape.len() + INDEX_SHARE_BYTES) as u64
}

impl Dataset {
    /// Memory of a physical database's job data, including replica slots.
    pub(crate) fn job_bytes_in(&self, physical_db: u8) -> u64 {
        self.job_record_bytes[usize::from(physical_db)] + self.large.job_bytes(physical_db)
    }

    pub(crate) fn bytes_at(&self, at: Address) -> u64 {
        (self.record_bytes_at(at) + INDEX_SHARE_BYTES) as u64
    }

    /// Size of a record and its mapping, by which big keys are ranked.
    pub(crate) fn record_bytes_at(&self, at: Address) -> usize {
        let record = self.segments.record(at);
        let out_of_line = record.large_number().map_or(0, |number| self.large.get(number).memory());
        record.shape().len() + out_of_line as usize
    }

    pub(crate) fn physical_db_bytes(&self, physical_db: u8) -> u64 {
        let index_bytes = self.index.items_in(physical_db) * INDEX_SHARE_BYTES as u64;
        self.allocated_bytes(physical_db) - self.flushed_bytes[usize::from(physical_db)]
            + index_bytes
    }

    /// Also counts the items that were flushed and are not freed yet.
    fn allocated_bytes(&self, physical_db: u8) -> u64 {
        self.segments.totals().live_bytes_of(physical_db) + self.large.bytes_of(physical_db)
    }

    /// Bytes of the records that no compression pass has dealt with.
    pub(crate) fn raw_bytes(&self) -> u64 {
        Queue::RAW.into_iter().map(|queue| self.segments.totals().live_in(queue).0).sum()
    }

    /// Extra bytes that an evacuation may need temporarily: the longest record and the unused tail
    /// of another segment.
    #[inline]
    pub(crate) fn survivors_bytes(&self) -> u64 {
        let longest = 2 * self.segments.segment_len() / SEGMENT_SHARE + RECORD_OVERHEAD_MAX;
        2 * longest as u64
    }

    pub(crate) fn is_mostly_large_values(&self) -> bool {
        2 * self.large.count() as u64 >= self.index.items()
    }

    /// Whether segments are too coarse a unit of eviction because most memory is out of line: one
    /// segment can contain the records of all collections.
    pub(crate) fn are_segments_coarse(&self) -> bool {
        let record_bytes = self.segments.totals().live_bytes;
        let are_few = record_bytes < COARSE_SEGMENTS_MAX * self.segments.segment_len() as u64;
        self.large.count() > 0
            && (are_few
                || self.is_mostly_large_values() && self.large.stored_bytes() > record_bytes)
    }

    /// Stops counting the memory of a physical database that a flush has emptied.
    pub(crate) fn count_flush(&mut self, physical_db: u8) {
        if self.index.items_in(physical_db) == 0 {
            self.flushed_bytes[usize::from(physical_db)] = self.allocated_bytes(physical_db);
        }
    }

    /// Releases the value of the flushed record at `at`, which the caller then marks as dead.
    pub(crate) fn release_flushed(&mut self, at: Address) {
        let shape = self.segments.record(at).shape();
        let bytes = self.record_bytes_at(at) as u64;
        let flushed_bytes = &mut self.flushed_bytes[usize::from(shape.physical_db())];
        *flushed_bytes = flushed_bytes.saturating_sub(bytes);
        if self.segments.record(at).is_job_data() {
            self.uncount_job_bytes(at);
        }
        if !shape.is_plain() {
            self.release_value(at);
        }
    }

    /// Counts a write that replaces the record at `old` by one of this shape. `number` is its
    /// out-of-line value.
    #[inline(never)]
    pub(crate) fn count_job_write(
        &mut self,
        hash: KeyHash,
        old: Option<Address>,
        (shape, number): (Shape, Option<u32>),
        is_job_data: bool,
    ) {
        let old = old.map(|at| self.segments.record(at)).filter(|it| it.is_job_data());
        let old_shape = old.map(Record::shape);
        let bytes = &mut self.job_record_bytes[usize::from(hash.physical_db) % DATABASES_MAX];
        *bytes -= old_shape.map_or(0, counted_bytes);
        if is_job_data {
            *bytes += counted_bytes(shape);
            number.into_iter().for_each(|number| _ = self.large.set_job_data(number, true));
        }
        if is_job_data != old_shape.is_some() {
            self.index.count_job_item(hash, is_job_data);
        }
    }

    /// Counts the record at `at` after a change in place or a copy, if it is job data now.
    pub(crate) fn count_job_data(&mut self, hash: KeyHash, at: Address) {
        let record = self.segments.record(at);
        if record.is_job_data() {
            self.count_job_write(hash, None, (record.shape(), record.large_number()), true);
        }
    }

    /// Stops counting the record at `at`, before it is changed or removed. Returns how much job data
    /// that was.
    #[inline]
    pub(crate) fn uncount_job_data(&mut self, hash: KeyHash, at: Address) -> u64 {
        if !self.segments.record(at).is_job_data() {
            return 0;
        }
        self.index.count_job_item(hash, false);
        self.uncount_job_bytes(at)
    }

    /// The part of `uncount_job_data` that is left to do for flushed job data, whose items are gone.
    fn uncount_job_bytes(&mut self, at: Address) -> u64 {
        let record = self.segments.record(at);
        let bytes = counted_bytes(record.shape());
        self.job_record_bytes[usize::from(record.shape().physical_db())] -= bytes;
        bytes + record.large_number().map_or(0, |number| self.large.set_job_data(number, false))
    }

    /// Whether enough values are raw to train on.
    pub(crate) fn has_samples(&self) -> bool {
        self.raw_bytes() >= SAMPLED_BYTES_MIN
    }
}
