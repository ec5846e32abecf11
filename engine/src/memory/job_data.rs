//! *Job data* is what job queues are made of: collections and counters without a TTL. This file counts
//! it, so that eviction can spare it (`eviction/spared.rs`).
//!
//! Every change of a record's length, tag or TTL must pass through here. Only records with a tag can
//! be job data, so one test of the shape is all that a plain string costs.

use velodrome_collections::Kind;

use crate::change::Effects;
use crate::engine::Engine;
use crate::key::KeyHash;
use crate::limits::{DATABASES_MAX, INDEX_SHARE_BYTES};
use crate::memory::{Address, Meta, Record, Shape};
use crate::tag::COUNTER_TAG;

/// Whether an item with this tag is job data while it has no TTL.
#[inline]
#[must_use]
pub fn is_job_tag(tag: u8) -> bool {
    Kind::is_collection_tag(tag) || tag == COUNTER_TAG
}

impl Meta {
    #[inline]
    pub(crate) fn is_job_data(&self) -> bool {
        self.expires_at_ms.is_none() && is_job_tag(self.tag)
    }
}

impl Record<'_> {
    #[inline]
    pub(crate) fn is_job_data(self) -> bool {
        is_job_tag(self.tag()) && self.expires_at_ms().is_none()
    }
}

/// What a record of job data counts, apart from its out-of-line value.
#[inline]
fn counted_bytes(shape: Shape) -> u64 {
    (shape.len() + INDEX_SHARE_BYTES) as u64
}

impl<E: Effects> Engine<E> {
    /// Memory of the job data outside kept and reserved databases, including replica slots.
    pub fn job_bytes(&self) -> u64 {
        let of = |physical_db: u8| {
            self.job_record_bytes[usize::from(physical_db)] + self.large.job_bytes(physical_db)
        };
        let kept: u64 = self.policy.skipped_physical_dbs().iter().map(of).sum();
        (0..DATABASES_MAX as u8).map(of).sum::<u64>() - kept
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
    pub(super) fn uncount_job_bytes(&mut self, at: Address) -> u64 {
        let record = self.segments.record(at);
        let bytes = counted_bytes(record.shape());
        self.job_record_bytes[usize::from(record.shape().physical_db())] -= bytes;
        bytes + record.large_number().map_or(0, |number| self.large.set_job_data(number, false))
    }
}
