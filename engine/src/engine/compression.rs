//! Writes that may compress their value, at once or on a worker thread.

use std::sync::Arc;

use velodrome_collections::{Kind, sorted_intset};

use crate::compression::Contexts;
use crate::compression::codec::Prefix;
use crate::compression::queue::{Candidate, CompressionJob, CompressionResult, JobValue, Output};
use crate::compression::settings::DictionaryMode;
use crate::dataset::new_item::{NewItem, Source};
use crate::effect::Effects;
use crate::engine::Engine;
use crate::error::EngineError;
use crate::key::{Key, KeyHash};
use crate::version::Version;

impl<E: Effects> Engine<E> {
    /// Reserves memory for these contexts and returns whether that succeeded. This may move records
    /// and evict items.
    fn reserve_contexts(&mut self, contexts: Contexts, now_ms: u64) -> bool {
        let bytes = self.compression.context_bytes(contexts);
        let extra_bytes =
            bytes.saturating_sub(self.compression.context_bytes(self.compression.contexts()));
        if extra_bytes > 0
            && (bytes > self.budget.codec_budget(&self.effects)
                || !self.reserve_overhead(extra_bytes, now_ms))
        {
            return false;
        }
        self.compression.use_contexts(contexts, &mut self.dataset);
        true
    }

    /// The number of compressed items, and the total uncompressed length of their values.
    #[inline]
    pub fn compressed(&self) -> (u64, u64) {
        (self.dataset.compressed().items, self.dataset.compressed().raw_bytes)
    }

    /// Nanoseconds that this shard has spent on compressing and decompressing.
    #[inline]
    pub fn codec_ns(&self) -> u64 {
        self.counters.compress_ns + self.dataset.decompression().took_ns()
    }

    /// Reserves memory for an item and writes it, compressed if it is long enough and compresses
    /// well.
    #[inline(never)]
    pub(super) fn write_item(
        &mut self,
        item: NewItem<'_>,
        source_version: Option<Version>,
        now_ms: u64,
    ) -> Result<Version, EngineError> {
        let key = item.key;
        let is_set = item.meta.tag == Kind::Set.tag();
        let sorted = is_set.then(|| sorted_intset(item.value.bytes())).flatten();
        let item = match &sorted {
            Some(flat) => NewItem { value: Source::Inline(flat), ..item },
            None => item,
        };
        self.compress_and_put(item, source_version, now_ms)
            .inspect(|_| self.track_access(key, now_ms))
    }

    /// Writes an item, compressing a value above the threshold: synchronously if it is short
    /// enough, otherwise later on a worker thread.
    fn compress_and_put(
        &mut self,
        mut item: NewItem<'_>,
        source_version: Option<Version>,
        now_ms: u64,
    ) -> Result<Version, EngineError> {
        let codec = self.compression.codec();
        let contexts = self.compression.contexts();
        let hash = item.key.hash();
        let len = item.value.bytes().len();
        if len <= self.compression.effective_threshold()
            || matches!(item.value, Source::Collection(_))
            || !crate::tag::may_compress(item.meta.tag)
        {
            return self.put_as_is(item, source_version, now_ms);
        }
        if self.compression.dictionary_mode() == DictionaryMode::Always
            && let Some(compressed) = self.compress_any(item.meta.tag, item.value.bytes(), now_ms)
        {
            item.found = self.dataset.find(item.key);
            return self.put_compressed(item, &compressed, source_version, now_ms);
        }
        let mut on_shard = len <= codec.shard_len_max();
        if on_shard && !contexts.can_compress() {
            let contexts = contexts.with_compressor(codec);
            on_shard = self.reserve_contexts(contexts, now_ms);
            // Reserving memory may have moved or evicted the record.
            item.found = self.dataset.find(item.key);
        }
        if !on_shard {
            let version = self.put_as_is(item, source_version, now_ms)?;
            self.compression.queue_compression(hash, len, version, &mut self.counters);
            return Ok(version);
        }
        let mut compressed = self.compression.take_buffer();
        let version = match self.compression.compress(
            codec,
            item.value.bytes(),
            &mut compressed,
            &mut self.counters,
        ) {
            true => self.put_compressed(item, &compressed, source_version, now_ms),
            false => self.put_as_is(item, source_version, now_ms),
        };
        self.compression.return_buffer(compressed);
        version
    }

    #[inline(never)]
    fn put_as_is(
        &mut self,
        item: NewItem<'_>,
        source_version: Option<Version>,
        now_ms: u64,
    ) -> Result<Version, EngineError> {
        self.put::<false>(item, b"", source_version, now_ms)
    }

    fn put_compressed(
        &mut self,
        item: NewItem<'_>,
        compressed: &[u8],
        source_version: Option<Version>,
        now_ms: u64,
    ) -> Result<Version, EngineError> {
        let value = self.source_of_bytes(compressed)?;
        let raw = item.value;
        self.put::<true>(NewItem { value, ..item }, raw.bytes(), source_version, now_ms)
    }

    /// Whether any job is waiting for the worker.
    #[inline]
    pub fn has_compression_jobs(&self) -> bool {
        self.compression.has_compression_jobs()
    }

    /// The next job for the worker, if one is queued and fewer than the maximum are in flight.
    pub fn next_compression_job(&mut self, now_ms: u64) -> Option<CompressionJob> {
        self.compression.next_compression_job(now_ms, &self.dataset, &self.budget)
    }

    /// Takes the worker's result: a dictionary, or a value that replaces the raw one if the item has
    /// not changed since. Returns whether it is used. Clients see no difference, so there is no effect.
    pub fn finish_compression(&mut self, done: CompressionResult, now_ms: u64) -> bool {
        self.counters.worker_ns += done.took_ns;
        let (id, compressed) = match done.output {
            Output::Value(id, compressed) => (id, compressed),
            Output::Training(trained) => return self.finish_training(*trained, now_ms),
        };
        let Some(candidate) = self.compression.end_job(id) else { return false };
        let Some(compressed) = compressed else {
            self.counters.incompressible += 1;
            return false;
        };
        let value = match &compressed {
            JobValue::Short(bytes) => Source::Inline(bytes),
            JobValue::Long(large) => Source::Large(Arc::clone(large)),
        };
        let codec = Prefix::read(value.bytes()).codec();
        if !self.reserve_contexts(self.compression.contexts().with_decompressor(codec), now_ms) {
            self.counters.compression_skips += 1;
            return false;
        }
        let replaced = self.replace_raw(candidate, value, now_ms).is_some();
        self.counters.compressions += u64::from(replaced);
        replaced
    }

    /// Reserves memory and replaces the raw value with the compressed one.
    fn replace_raw(&mut self, candidate: Candidate, value: Source<'_>, now_ms: u64) -> Option<()> {
        let record = self.dataset.segments.record(self.compression.find_raw(
            candidate,
            now_ms,
            &self.dataset,
        )?);
        let bytes = record.key().to_vec();
        let meta = record.meta();
        let KeyHash { slot, physical_db, fragment } = candidate.hash;
        let key = Key {
            bytes: &bytes,
            fragment,
            slot,
            db: self.dataset.hasher().database(physical_db),
            physical_db,
        };
        let item = NewItem { key: &key, found: None, value, meta };
        self.reserve(item.shape(true).len(), item.value.mapped_len() as u64, now_ms).ok()?;
        // Reserving memory may have moved or evicted the record.
        let at = self.compression.find_raw(candidate, now_ms, &self.dataset)?;
        let record = self.dataset.segments.record(at);
        let expiry = record.scheduled_expiry();
        let shape = record.shape();
        let before = Some((at, shape));
        self.write_record::<true>(&item, before, candidate.version, expiry, shape.access());
        Some(())
    }
}
