//! Counts and statistics that an engine reports.

use velodrome_ids::Slot;

use crate::counters::Counters;
use crate::effect::Effects;
use crate::engine::Engine;
use crate::eviction::estimate::EvictionEstimate;
use crate::expiry::estimates::TtlEstimates;
use crate::index::Directory;
use crate::limits::DATABASES_MAX;
use crate::memory::HeapUsage;
use crate::stats::{Stats, Work};

impl<E: Effects> Engine<E> {
    /// Memory of large values that only clients still reference and that no longer count against
    /// the limit: values replaced while being sent, and those of abandoned requests.
    pub fn pinned_bytes(&self) -> u64 {
        self.dataset.large.pinned_bytes()
    }

    /// Number of items in a database, excluding replica slots. Expired items count until they are
    /// removed.
    pub fn len(&self, db: u8) -> u64 {
        self.dataset.directory(db).map_or(0, Directory::len)
    }

    /// Number of items with a TTL in a database, excluding replica slots.
    pub fn len_with_ttl(&self, db: u8) -> u64 {
        self.dataset.directory(db).map_or(0, Directory::ttl_items)
    }

    /// Number of items of a slot in a database.
    pub fn slot_len(&self, db: u8, slot: Slot) -> u64 {
        self.dataset.directory(db).map_or(0, |directory| directory.slot_len(slot))
    }

    /// How many items have expired since the start or the last reset.
    #[inline]
    pub fn expired(&self) -> u64 {
        self.counters.expired
    }

    /// How many items each database has lost to eviction since the start or the last reset.
    pub fn evictions(&self) -> [u64; DATABASES_MAX] {
        self.counters.evictions()
    }

    /// The hits and the misses in a database's items. Unlike [`Stats`], they include commands' own lookups.
    pub fn reads(&self, db: u8) -> [u64; 2] {
        self.counters.reads(self.dataset.hasher().physical_db(db))
    }

    /// Whether some values are large or compressed.
    #[inline]
    pub fn has_long_values(&self) -> bool {
        self.dataset.large.value_bytes() > 0 || self.dataset.compressed().items > 0
    }

    /// Counters since the start or the last reset, with current totals.
    pub fn stats(&self) -> Stats {
        let counted = self.counters.stats();
        let mut longest_step = counted.longest_step;
        longest_step.record_max(self.dataset.index.footprint.longest_step);
        let totals = self.dataset.segments.totals();
        let compressed = self.dataset.compressed();
        let decompression = self.dataset.decompression();
        Stats {
            items: self.dataset.index.items(),
            replica_items: self.dataset.index.items() - self.dataset.index.primary_items(),
            items_with_ttl: self.dataset.index.ttl_items(),
            segments: self.dataset.segments.in_use() as u64,
            live_bytes: totals.live_bytes,
            dead_bytes: totals.charged_bytes() - totals.live_bytes,
            index_bytes: self.index_bytes(),
            large_bytes: self.dataset.large.value_bytes(),
            external_bytes: self.dataset.large.external_bytes(),
            codec_bytes: self.dataset.large.codec_bytes(),
            wheel_entries: self.expiry.wheel_entries(),
            longest_step,
            compressed_items: compressed.items,
            compressed_raw_bytes: compressed.raw_bytes,
            compressed_stored_bytes: compressed.stored_bytes,
            decompressions: decompression.count(),
            decompress_ns: decompression.took_ns(),
            compression_queued: self.compression.queued() as u64,
            ..counted
        }
    }

    /// Sets the counters to zero. Current totals are not affected.
    pub fn reset_stats(&mut self) {
        self.counters = Counters::default();
        self.sampling.reset_stats();
        self.dataset.decompression().reset_stats();
        self.dataset.index.footprint.longest_step = Work::default();
    }

    /// What would be evicted next, estimated from samples; `None` if there is nothing.
    pub fn eviction_estimate(&mut self, now_ms: u64) -> Option<EvictionEstimate> {
        self.policy.eviction_estimate(now_ms, &self.dataset, &mut self.counters, &mut self.rng)
    }

    /// Estimates the lowest memory limit that avoids evicting a busy collection (a large one
    /// modified in the last few seconds). `None` if there is no such collection.
    #[inline]
    pub fn limit_for_busy_collections(&self, now_ms: u64) -> Option<u64> {
        let busy_bytes = self.dataset.large.busy_bytes(now_ms);
        if busy_bytes == 0 {
            return None;
        }
        let others = self.dataset.segments.totals().charged_bytes() + self.dataset.large.bytes()
            - busy_bytes;
        // A busy collection may be job data too, which must not be subtracted twice.
        let twice = if self.policy.spared_items(&self.dataset).1 > 0 {
            busy_bytes.min(self.job_bytes())
        } else {
            0
        };
        let freed = self.policy.evictable_part(others + twice, &self.dataset);
        Some((self.accounted_bytes() + self.reserve_bytes()).saturating_sub(freed))
    }

    /// Samples a bounded number of items.
    pub fn estimate_ttls(&self, now_ms: u64) -> TtlEstimates {
        self.expiry.estimate_ttls(now_ms, &self.dataset)
    }

    /// Memory of a database's items, including replica slots.
    pub fn database_bytes(&self, db: u8) -> u64 {
        self.dataset.physical_db_bytes(self.dataset.hasher().physical_db(db))
    }

    /// What this engine has on the heap.
    #[inline]
    pub fn heap_usage(&self) -> HeapUsage {
        let tables = self.expiry.bytes() + self.policy.ghost().bytes();
        HeapUsage {
            heap_bytes: self.dataset.large.collection_bytes() + tables as u64,
            churn_bytes: self.dataset.large.churn_bytes(),
            limit_bytes: self.budget.limits().memory_bytes_max,
        }
    }

    /// Whether a pass of active defragmentation is under way.
    pub fn is_defragmenting(&self) -> bool {
        self.dataset.large.is_defragmenting()
    }

    /// Memory of the job data outside kept and reserved databases, including replica slots.
    pub fn job_bytes(&self) -> u64 {
        self.policy.job_bytes(&self.dataset)
    }
}
