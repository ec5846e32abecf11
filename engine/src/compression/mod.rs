//! Transparent compression of values.
//!
//! The shard compresses a value during the write if the codec is fast enough for the value's
//! length. Longer values are written uncompressed (*raw*) and queued for a worker (`queue.rs`),
//! whose result later replaces the raw value. Compression is invisible to clients: value, version,
//! TTL and access field stay the same, and effects carry the raw value.
//!
//! Short values are compressed with a dictionary instead, and only when memory runs short
//! (`dictionary.rs`).
//!
//! Memory for codecs counts against the memory limit before it is allocated.

mod block;
mod codec;
mod cover;
mod dictionary;
mod queue;
mod samples;
mod training;

use core::cell::{Cell, RefCell};
use core::fmt;
use std::sync::Arc;

pub use codec::{Codec, Compressor};
use codec::{DEFLATE, Decompressor, ZSTD};
pub(crate) use codec::{PREFIX_LEN, Prefix};
pub use dictionary::DictionaryMode;
use dictionary::{Decoders, DictionaryState};
pub(crate) use queue::Candidate;
pub use queue::{CompressionJob, CompressionResult};
use queue::{CompressionQueue, Job, JobValue, Output, ValueJob};
pub use samples::Samples;

use velodrome_collections::{Kind, sorted_intset};

use crate::change::{Effects, NewItem, Source, Version};
use crate::engine::Engine;
use crate::error::EngineError;
use crate::key::{Key, KeyHash};
use crate::limits::{
    CODEC_MEMORY_SHARE, DICTIONARIES_MAX, GZIP_DECOMPRESS_BYTES_MAX, ZSTD_DECOMPRESS_BYTES_MAX,
};
use crate::memory::{Address, Record};
use crate::ops::ValueRef;

/// Which values are compressed, and how.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compression {
    /// The codec.
    pub codec: Codec,
    /// Only values longer than this are compressed.
    pub threshold_bytes: usize,
}

impl Default for Compression {
    /// No compression; the threshold is 1 KiB once a codec is set.
    fn default() -> Self {
        Self { codec: Codec::None, threshold_bytes: 1024 }
    }
}

impl Compression {
    fn effective_threshold(self) -> usize {
        if self.codec == Codec::None { usize::MAX } else { self.threshold_bytes }
    }
}

pub(crate) struct CompressionState {
    settings: Compression,
    /// Only values longer than this may be compressed. Without a codec, none are.
    pub(crate) effective_threshold: usize,
    /// Contexts whose memory is already accounted.
    contexts: Contexts,
    compressor: Compressor,
    /// Output buffer for compressing on the shard.
    scratch: Vec<u8>,
    pub(crate) queue: CompressionQueue,
    pub(crate) totals: CompressionTotals,
    pub(crate) decompression: DecompressionState,
    pub(crate) dictionary: DictionaryState,
}

/// The codec contexts in use.
#[derive(Clone, Copy, Debug, Default)]
struct Contexts {
    /// For compressing with the current codec.
    compressor: bool,
    /// For decompressing Zstandard and deflate.
    zstd: bool,
    deflate: bool,
}

impl Contexts {
    /// These contexts, plus the one that decompresses values of `codec`.
    fn with_decompressor(self, codec: u8) -> Self {
        let zstd = self.zstd || codec == ZSTD;
        let deflate = self.deflate || codec == DEFLATE;
        Self { zstd, deflate, ..self }
    }

    /// The most memory these contexts can take.
    fn bytes_max(self, codec: Codec) -> u64 {
        let compressor = if self.compressor { codec.shard_bytes_max() } else { 0 };
        let zstd = if self.zstd { ZSTD_DECOMPRESS_BYTES_MAX } else { 0 };
        let deflate = if self.deflate { GZIP_DECOMPRESS_BYTES_MAX } else { 0 };
        (compressor + zstd + deflate) as u64
    }
}

impl CompressionState {
    pub(crate) fn new(settings: Compression, clock_ns: fn() -> u64) -> Self {
        Self {
            settings,
            effective_threshold: settings.effective_threshold(),
            contexts: Contexts::default(),
            compressor: Compressor::default(),
            scratch: Vec::new(),
            queue: CompressionQueue::default(),
            totals: CompressionTotals::default(),
            decompression: DecompressionState {
                clock_ns,
                decompressor: RefCell::default(),
                dictionaries: Decoders::default(),
                count: Cell::new(0),
                took_ns: Cell::new(0),
            },
            dictionary: DictionaryState::default(),
        }
    }

    fn update_threshold(&mut self) {
        let compresses_all = self.dictionary.mode == DictionaryMode::Always;
        self.effective_threshold =
            if compresses_all { 0 } else { self.settings.effective_threshold() };
    }

    /// Frees the memory used for compressing.
    fn drop_compressor(&mut self) {
        self.compressor = Compressor::default();
        self.scratch = Vec::new();
        self.contexts.compressor = false;
    }
}

/// Totals over all compressed values.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CompressionTotals {
    pub(crate) items: u64,
    pub(crate) raw_bytes: u64,
    pub(crate) stored_bytes: u64,
    items_by_dictionary: [u64; DICTIONARIES_MAX],
}

impl CompressionTotals {
    /// Adds a compressed record that was written.
    pub(crate) fn add(&mut self, record: Record<'_>) {
        let (raw_len, stored_len) = record.compressed_lens();
        self.items += 1;
        self.raw_bytes += raw_len as u64;
        self.stored_bytes += stored_len as u64;
        record.dictionary().into_iter().for_each(|number| self.items_by_dictionary[number] += 1);
    }

    /// Subtracts a compressed record that is being removed.
    pub(crate) fn remove(&mut self, record: Record<'_>) {
        let (raw_len, stored_len) = record.compressed_lens();
        self.items -= 1;
        self.raw_bytes -= raw_len as u64;
        self.stored_bytes -= stored_len as u64;
        record.dictionary().into_iter().for_each(|number| self.items_by_dictionary[number] -= 1);
    }
}

/// Decompresses values and measures the time it takes.
pub(crate) struct DecompressionState {
    clock_ns: fn() -> u64,
    decompressor: RefCell<Decompressor>,
    dictionaries: Decoders,
    pub(crate) count: Cell<u64>,
    pub(crate) took_ns: Cell<u64>,
}

/// A compressed value. It is decompressed only when its bytes are read.
#[derive(Clone, Copy)]
pub struct Compressed<'a> {
    /// Starts with the prefix.
    pub(crate) bytes: &'a [u8],
    pub(crate) decompression: &'a DecompressionState,
}

impl fmt::Debug for Compressed<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Compressed").field(&self.bytes).finish()
    }
}

impl Compressed<'_> {
    /// Length of the decompressed value.
    #[inline]
    pub fn raw_len(&self) -> usize {
        Prefix::read(self.bytes).raw_len()
    }

    /// Decompresses the value and appends it to `out`.
    #[cold]
    #[inline(never)]
    pub fn append_to(&self, out: &mut Vec<u8>) {
        let decompression = self.decompression;
        let prefix = Prefix::read(self.bytes);
        let start_ns = (decompression.clock_ns)();
        let bytes = &self.bytes[PREFIX_LEN..];
        match prefix.dictionary() {
            Some(number) => decompression.dictionaries.decode(number, bytes, prefix.raw_len(), out),
            None => decompression.decompressor.borrow_mut().decompress(prefix, bytes, out),
        }
        decompression.count.set(decompression.count.get() + 1);
        let took_ns = (decompression.clock_ns)().saturating_sub(start_ns);
        decompression.took_ns.set(decompression.took_ns.get() + took_ns);
    }
}

impl<E: Effects> Engine<E> {
    /// Changes the compression settings for future writes. Stored values are unchanged, and values
    /// queued for the worker stay uncompressed.
    pub fn set_compression(&mut self, compression: Compression) {
        let state = &mut self.compression;
        if compression != state.settings {
            state.drop_compressor();
            if state.totals.items == 0 {
                state.decompression.decompressor = RefCell::default();
                state.contexts = Contexts::default();
            }
            state.queue.clear();
        }
        state.settings = compression;
        state.update_threshold();
        self.account_contexts();
    }

    /// Reserves memory for these contexts and returns whether that succeeded. This may move records
    /// and evict items.
    fn reserve_contexts(&mut self, contexts: Contexts, now_ms: u64) -> bool {
        let codec = self.compression.settings.codec;
        let bytes = contexts.bytes_max(codec);
        let extra_bytes = bytes.saturating_sub(self.compression.contexts.bytes_max(codec));
        if extra_bytes > 0
            && (bytes > self.codec_budget() || !self.reserve_overhead(extra_bytes, now_ms))
        {
            return false;
        }
        if contexts.compressor && !self.compression.contexts.compressor {
            // Allocated at its full size, because a growing vector takes more than it needs.
            self.compression.scratch = Vec::with_capacity(codec.scratch_bytes_max());
        }
        self.compression.contexts = contexts;
        self.account_contexts();
        true
    }

    /// Counts the worst-case memory of the codec contexts in use, and the dictionaries, against the
    /// memory limit.
    fn account_contexts(&mut self) {
        let CompressionState { contexts, settings: compression, dictionary, .. } =
            &self.compression;
        self.large.set_codec_bytes(contexts.bytes_max(compression.codec) + dictionary.bytes);
    }

    /// The memory budget for codecs.
    fn codec_budget(&self) -> u64 {
        (self.limits.memory_bytes_max + self.effects.spare_bytes()) / CODEC_MEMORY_SHARE
    }

    /// Stops compressing on the shard if the memory limit was lowered so far that codecs take too
    /// much of it.
    pub(crate) fn check_contexts(&mut self) {
        if self.large.codec_bytes() - self.compression.dictionary.bytes > self.codec_budget() {
            self.compression.drop_compressor();
            self.account_contexts();
        }
    }

    /// The number of compressed items, and the total uncompressed length of their values.
    #[inline]
    pub fn compressed(&self) -> (u64, u64) {
        (self.compression.totals.items, self.compression.totals.raw_bytes)
    }

    /// Nanoseconds that this shard has spent on compressing and decompressing.
    #[inline]
    pub fn codec_ns(&self) -> u64 {
        self.counters.compress_ns + self.compression.decompression.took_ns.get()
    }

    /// Reserves memory for an item and writes it, compressed if it is long enough and compresses
    /// well.
    #[inline(never)]
    pub(crate) fn write_item(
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
        let codec = self.compression.settings.codec;
        let contexts = self.compression.contexts;
        let hash = item.key.hash();
        let len = item.value.bytes().len();
        if len <= self.compression.effective_threshold
            || matches!(item.value, Source::Collection(_))
            || !crate::tag::may_compress(item.meta.tag)
        {
            return self.put_as_is(item, source_version, now_ms);
        }
        if self.compression.dictionary.mode == DictionaryMode::Always
            && let Some(compressed) = self.compress_any(item.meta.tag, item.value.bytes(), now_ms)
        {
            item.found = self.find(item.key);
            return self.put_compressed(item, &compressed, source_version, now_ms);
        }
        let mut on_shard = len <= codec.shard_len_max();
        if on_shard && !contexts.compressor {
            let contexts =
                Contexts { compressor: true, ..contexts.with_decompressor(codec.number()) };
            on_shard = self.reserve_contexts(contexts, now_ms);
            // Reserving memory may have moved or evicted the record.
            item.found = self.find(item.key);
        }
        if !on_shard {
            let version = self.put_as_is(item, source_version, now_ms)?;
            self.queue_compression(hash, len, version);
            return Ok(version);
        }
        let mut compressed = core::mem::take(&mut self.compression.scratch);
        let version = match self.compress(codec, item.value.bytes(), &mut compressed) {
            true => self.put_compressed(item, &compressed, source_version, now_ms),
            false => self.put_as_is(item, source_version, now_ms),
        };
        self.compression.scratch = compressed;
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

    /// Compresses a value on the shard. Returns whether that is worthwhile.
    fn compress(&mut self, codec: Codec, raw: &[u8], compressed: &mut Vec<u8>) -> bool {
        let clock_ns = self.compression.decompression.clock_ns;
        let start_ns = clock_ns();
        let is_worthwhile = self.compression.compressor.compress(codec, raw, compressed);
        self.counters.compress_ns += clock_ns().saturating_sub(start_ns);
        self.counters.compressions += u64::from(is_worthwhile);
        self.counters.incompressible += u64::from(!is_worthwhile);
        is_worthwhile
    }

    /// Queues a value just written raw for the worker, if it may be compressed.
    #[cold]
    #[inline(never)]
    pub(crate) fn queue_compression(&mut self, hash: KeyHash, len: usize, version: Version) {
        if len <= self.compression.effective_threshold {
            return;
        }
        let fits = len <= self.compression.settings.codec.raw_len_max();
        let queued = fits && self.compression.queue.push(Candidate { hash, version });
        self.counters.compression_skips += u64::from(!queued);
    }

    /// Whether any job is waiting for the worker.
    #[inline]
    pub fn has_compression_jobs(&self) -> bool {
        self.compression.queue.len() > 0 || self.compression.dictionary.training.has_job()
    }

    /// The next job for the worker, if one is queued and fewer than the maximum are in flight.
    pub fn next_compression_job(&mut self, now_ms: u64) -> Option<CompressionJob> {
        if let Some(job) = self.take_training_job() {
            return Some(CompressionJob(Job::Training(Box::new(job))));
        }
        while let Some(candidate) = self.compression.queue.pop() {
            let Some(at) = self.find_raw(candidate, now_ms) else { continue };
            let raw = match self.item(at).value {
                ValueRef::Inline(bytes) => JobValue::Short(bytes.into()),
                ValueRef::Large(large) => JobValue::Long(Arc::clone(large)),
                ValueRef::Collection(_) | ValueRef::Compressed(_) => continue,
            };
            let id = self.compression.queue.begin(candidate);
            let codec = self.compression.settings.codec;
            let inline_len_max = self.inline_len_max();
            return Some(CompressionJob(Job::Value(ValueJob { id, codec, raw, inline_len_max })));
        }
        None
    }

    /// Takes the worker's result: a dictionary, or a value that replaces the raw one if the item has
    /// not changed since. Returns whether it is used. Clients see no difference, so there is no effect.
    pub fn finish_compression(&mut self, done: CompressionResult, now_ms: u64) -> bool {
        self.counters.worker_ns += done.took_ns;
        let (id, compressed) = match done.output {
            Output::Value(id, compressed) => (id, compressed),
            Output::Training(trained) => return self.finish_training(*trained, now_ms),
        };
        let Some(candidate) = self.compression.queue.end(id) else { return false };
        let Some(compressed) = compressed else {
            self.counters.incompressible += 1;
            return false;
        };
        let value = match &compressed {
            JobValue::Short(bytes) => Source::Inline(bytes),
            JobValue::Long(large) => Source::Large(Arc::clone(large)),
        };
        let codec = Prefix::read(value.bytes()).codec();
        if !self.reserve_contexts(self.compression.contexts.with_decompressor(codec), now_ms) {
            self.counters.compression_skips += 1;
            return false;
        }
        let replaced = self.replace_raw(candidate, value, now_ms).is_some();
        self.counters.compressions += u64::from(replaced);
        replaced
    }

    /// The address of an item queued for compression, if it is still unchanged, uncompressed and
    /// unexpired.
    fn find_raw(&self, candidate: Candidate, now_ms: u64) -> Option<Address> {
        self.index.find(candidate.hash, |at| {
            let record = self.segments.record(at);
            record.version() == candidate.version
                && !record.shape().is_compressed()
                && !record.is_expired(now_ms)
        })
    }

    /// Reserves memory and replaces the raw value with the compressed one.
    fn replace_raw(&mut self, candidate: Candidate, value: Source<'_>, now_ms: u64) -> Option<()> {
        let record = self.segments.record(self.find_raw(candidate, now_ms)?);
        let bytes = record.key().to_vec();
        let meta = record.meta();
        let KeyHash { slot, physical_db, fragment } = candidate.hash;
        let key = Key {
            bytes: &bytes,
            fragment,
            slot,
            db: self.hasher.database(physical_db),
            physical_db,
        };
        let item = NewItem { key: &key, found: None, value, meta };
        self.reserve(item.shape(true).len(), item.value.mapped_len() as u64, now_ms).ok()?;
        // Reserving memory may have moved or evicted the record.
        let at = self.find_raw(candidate, now_ms)?;
        let record = self.segments.record(at);
        let expiry = record.scheduled_expiry();
        let shape = record.shape();
        let before = Some((at, shape));
        self.write_record::<true>(&item, before, candidate.version, expiry, shape.access());
        Some(())
    }
}
