//! Counters of events since the start or the last reset.

use core::ops::{Add, Sub};

use crate::limits::DATABASES_MAX;
use crate::stats::{Stats, Work};

/// Counters of events. `Stats` describes those of the same name.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) expired: u64,
    pub(crate) expired_fields: u64,
    pub(crate) evicted_job_data: u64,
    pub(crate) copied_bytes: u64,
    pub(crate) written_bytes: u64,
    pub(crate) stalls: u64,
    pub(crate) reclaim_steps: u64,
    pub(crate) compressions: u64,
    pub(crate) incompressible: u64,
    pub(crate) compression_skips: u64,
    pub(crate) compress_ns: u64,
    pub(crate) worker_ns: u64,
    /// The hits and misses of `Engine::get`, on which the hit-ratio curves rely.
    gets: Lookups,
    /// The reported hits and misses minus `gets`.
    lookups_offset: Lookups,
    /// The hits and the misses of `Engine::get`, by physical database.
    reads: [[u64; 2]; DATABASES_MAX],
    /// Evicted items, by database.
    evictions: [u64; DATABASES_MAX],
    longest_step: Work,
}

impl Counters {
    #[inline(always)]
    pub(crate) fn count_hit(&mut self, physical_db: u8) {
        self.gets.hits += 1;
        self.reads[usize::from(physical_db) % DATABASES_MAX][0] += 1;
    }

    #[inline(always)]
    pub(crate) fn count_miss(&mut self, physical_db: u8) {
        self.gets.misses += 1;
        self.reads[usize::from(physical_db) % DATABASES_MAX][1] += 1;
    }

    #[inline(always)]
    pub(crate) fn count_eviction(&mut self, db: u8) {
        self.evictions[usize::from(db) % DATABASES_MAX] += 1;
    }

    /// Records the work of one bounded step.
    #[inline]
    pub(crate) fn record_step(&mut self, work: Work) {
        self.longest_step.record_max(work);
    }

    pub(crate) fn gets(&self) -> Lookups {
        self.gets
    }

    pub(crate) fn reads(&self, physical_db: u8) -> [u64; 2] {
        self.reads[usize::from(physical_db)]
    }

    pub(crate) fn evictions(&self) -> [u64; DATABASES_MAX] {
        self.evictions
    }

    /// Evicted items of all databases.
    pub(crate) fn evicted(&self) -> u64 {
        self.evictions.iter().sum()
    }

    /// The counters as `Stats`, whose current totals are zero.
    #[inline]
    pub(crate) fn stats(&self) -> Stats {
        let Lookups { hits, misses } = self.lookups();
        Stats {
            hits,
            misses,
            evicted: self.evicted(),
            expired: self.expired,
            expired_fields: self.expired_fields,
            evicted_job_data: self.evicted_job_data,
            copied_bytes: self.copied_bytes,
            written_bytes: self.written_bytes,
            stalls: self.stalls,
            reclaim_steps: self.reclaim_steps,
            compressions: self.compressions,
            incompressible: self.incompressible,
            compression_skips: self.compression_skips,
            compress_ns: self.compress_ns,
            worker_ns: self.worker_ns,
            longest_step: self.longest_step,
            ..Stats::default()
        }
    }

    /// The hits and misses that are reported.
    #[inline]
    pub(crate) fn lookups(&self) -> Lookups {
        self.gets + self.lookups_offset
    }

    /// Counts hits and misses that were withheld.
    #[inline]
    pub(crate) fn add_lookups(&mut self, lookups: Lookups) {
        self.lookups_offset = self.lookups_offset + lookups;
    }
}

/// A number of hits and of misses. The arithmetic wraps, so differences may be negative.
#[derive(Clone, Copy, Debug, Default)]
pub struct Lookups {
    /// Lookups that have found their key.
    pub hits: u64,
    /// Lookups that have not found their key.
    pub misses: u64,
}

impl Add for Lookups {
    type Output = Self;

    #[inline]
    fn add(self, other: Self) -> Self {
        let hits = self.hits.wrapping_add(other.hits);
        Self { hits, misses: self.misses.wrapping_add(other.misses) }
    }
}

impl Sub for Lookups {
    type Output = Self;

    #[inline]
    fn sub(self, other: Self) -> Self {
        let hits = self.hits.wrapping_sub(other.hits);
        Self { hits, misses: self.misses.wrapping_sub(other.misses) }
    }
}
