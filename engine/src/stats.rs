//! Counters of an engine.

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) items: u64,
    pub(crate) bytes: u64,
}

impl Size {
    pub(crate) fn plus(self, other: Size) -> Size {
        Size { items: self.items + other.items, bytes: self.bytes + other.bytes }
    }

    pub(crate) fn combine(self, other: Size, choose: fn(u64, u64) -> u64) -> Size {
        Size { items: choose(self.items, other.items), bytes: choose(self.bytes, other.bytes) }
    }

    pub(crate) fn scaled(self, factor: f32) -> Size {
        let [items, bytes] = [self.items, self.bytes].map(|it| (it as f32 * factor) as u64);
        Size { items, bytes }
    }
}

/// The work done by one bounded step of maintenance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Work {
    /// Items whose record was read or written.
    pub items: usize,
    /// Bytes copied or released.
    pub bytes: usize,
    /// Tables allocated or freed.
    pub tables: usize,
    /// Index entries moved without touching their items.
    pub entries: usize,
}

impl Work {
    /// Raises each field to at least that of `step`.
    pub(crate) fn record_max(&mut self, step: Self) {
        self.items = self.items.max(step.items);
        self.bytes = self.bytes.max(step.bytes);
        self.tables = self.tables.max(step.tables);
        self.entries = self.entries.max(step.entries);
    }
}

/// Counters and current totals of an engine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Reads that found an item.
    pub hits: u64,
    /// Reads that found no item.
    pub misses: u64,
    /// Items removed because they expired.
    pub expired: u64,
    /// Hash fields removed because they expired.
    pub expired_fields: u64,
    /// Items evicted because of the memory limit or the item limit.
    pub evicted: u64,
    /// Of those, collections and counters without a TTL.
    pub evicted_job_data: u64,
    /// Items in all databases.
    pub items: u64,
    /// Of those, the items in replica slots.
    pub replica_items: u64,
    /// Items with a TTL.
    pub items_with_ttl: u64,
    /// Segments in use.
    pub segments: u64,
    /// Bytes of live records.
    pub live_bytes: u64,
    /// Bytes of dead records and unused tails in segments in use.
    pub dead_bytes: u64,
    /// Bytes of the index tables and the timing wheel's chunks.
    pub index_bytes: u64,
    /// Bytes mapped for large values.
    pub large_bytes: u64,
    /// Memory reserved for codecs.
    pub codec_bytes: u64,
    /// See [`Engine::set_external_bytes`](crate::Engine::set_external_bytes).
    pub external_bytes: u64,
    /// Bytes of records copied out of evacuated segments.
    pub copied_bytes: u64,
    /// Bytes of new records that were not written in place.
    pub written_bytes: u64,
    /// Entries in the expiry wheel, including stale ones.
    pub wheel_entries: u64,
    /// Writes that stalled until more memory was reclaimed.
    pub stalls: u64,
    /// Bounded steps of making room.
    pub reclaim_steps: u64,
    /// Items with a compressed value.
    pub compressed_items: u64,
    /// Total length of compressed values before compression.
    pub compressed_raw_bytes: u64,
    /// Total length of compressed values as stored.
    pub compressed_stored_bytes: u64,
    /// Values compressed, on the shard or by the worker.
    pub compressions: u64,
    /// Values left uncompressed because compression would not have saved enough.
    pub incompressible: u64,
    /// Values left uncompressed because they were too long or the queue was full.
    pub compression_skips: u64,
    /// Values queued for the compression worker.
    pub compression_queued: u64,
    /// Values decompressed.
    pub decompressions: u64,
    /// Time that the shard spent compressing, in nanoseconds of `Config::clock_ns`.
    pub compress_ns: u64,
    /// Time spent decompressing.
    pub decompress_ns: u64,
    /// Time that the worker spent compressing, by its own clock.
    pub worker_ns: u64,
    /// The most work that any bounded step did.
    pub longest_step: Work,
}

/// What `maintain` has left to do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// There is more to do right now.
    pub more: bool,
    /// Wall time at which the next expiry step is due.
    pub next_due_ms: Option<u64>,
}
