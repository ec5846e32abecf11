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

pub(crate) mod block;
pub(crate) mod codec;
mod cover;
pub(crate) mod decompression;
pub(crate) mod dictionary;
pub(crate) mod queue;
pub(crate) mod samples;
pub(crate) mod settings;
mod training;

use std::sync::Arc;

use crate::budget::Budget;
use crate::compression::codec::{Codec, Compressor, DEFLATE, ZSTD};
use crate::compression::dictionary::DictionaryState;
use crate::compression::queue::{
    Candidate, CompressionJob, CompressionQueue, Job, JobValue, ValueJob,
};
use crate::compression::settings::{Compression, DictionaryMode};
use crate::counters::Counters;
use crate::dataset::Dataset;
use crate::effect::Effects;
use crate::item::ValueRef;
use crate::key::KeyHash;
use crate::limits::{GZIP_DECOMPRESS_BYTES_MAX, ZSTD_DECOMPRESS_BYTES_MAX};
use crate::memory::Address;
use crate::version::Version;

/// An engine's compressors: the codec with its queue for the worker, and the dictionaries.
pub(crate) struct CompressionState {
    settings: Compression,
    /// Only values longer than this may be compressed. Without a codec, none are.
    effective_threshold: usize,
    /// Contexts whose memory is already accounted.
    contexts: Contexts,
    compressor: Compressor,
    /// Output buffer for compressing on the shard.
    scratch: Vec<u8>,
    queue: CompressionQueue,
    /// Measures how long compressing takes.
    clock_ns: fn() -> u64,
    dictionary: DictionaryState,
}

/// The codec contexts in use.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Contexts {
    /// For compressing with the current codec.
    compressor: bool,
    /// For decompressing Zstandard and deflate.
    zstd: bool,
    deflate: bool,
}

impl Contexts {
    /// These contexts, plus the one that decompresses values of `codec`.
    pub(crate) fn with_decompressor(self, codec: u8) -> Self {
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

    pub(crate) fn can_compress(self) -> bool {
        self.compressor
    }

    /// These contexts, plus those that compress with `codec` and read the result.
    pub(crate) fn with_compressor(self, codec: Codec) -> Self {
        Self { compressor: true, ..self.with_decompressor(codec.number()) }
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
            clock_ns,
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

    #[inline]
    pub(crate) fn codec(&self) -> Codec {
        self.settings.codec
    }

    /// The most memory that these contexts can take with the current codec.
    pub(crate) fn context_bytes(&self, contexts: Contexts) -> u64 {
        contexts.bytes_max(self.codec())
    }

    /// Lends the output buffer, so that the engine can write its contents. `return_buffer` takes it back.
    pub(crate) fn take_buffer(&mut self) -> Vec<u8> {
        core::mem::take(&mut self.scratch)
    }

    pub(crate) fn return_buffer(&mut self, buffer: Vec<u8>) {
        self.scratch = buffer;
    }

    /// Number of values that wait for the worker.
    pub(crate) fn queued(&self) -> usize {
        self.queue.len()
    }

    /// Completes a job of the worker, and returns the value that it was for.
    pub(crate) fn end_job(&mut self, id: u64) -> Option<Candidate> {
        self.queue.end(id)
    }

    /// Keeps a value queued although a change of its TTL has given it a new version.
    #[inline]
    pub(crate) fn on_expiry_change(&mut self, hash: KeyHash, before: Version, version: Version) {
        if !self.queue.is_idle() {
            self.queue.expiry_changed(Candidate { hash, version: before }, version);
        }
    }

    #[inline(always)]
    pub(crate) fn effective_threshold(&self) -> usize {
        self.effective_threshold
    }

    #[inline(always)]
    pub(crate) fn contexts(&self) -> Contexts {
        self.contexts
    }

    /// Changes the compression settings for future writes.
    pub(crate) fn set_compression(&mut self, compression: Compression, dataset: &mut Dataset) {
        if compression != self.settings {
            self.drop_compressor();
            if dataset.compressed().items == 0 {
                dataset.decompression().drop_contexts();
                self.contexts = Contexts::default();
            }
            self.queue.clear();
        }
        self.settings = compression;
        self.update_threshold();
        self.account_contexts(dataset);
    }

    /// Starts to use these contexts, whose memory has been reserved.
    pub(crate) fn use_contexts(&mut self, contexts: Contexts, dataset: &mut Dataset) {
        let codec = self.codec();
        if contexts.compressor && !self.contexts.compressor {
            // Allocated at its full size, because a growing vector takes more than it needs.
            self.scratch = Vec::with_capacity(codec.scratch_bytes_max());
        }
        self.contexts = contexts;
        self.account_contexts(dataset);
    }

    /// Counts the worst-case memory of the codec contexts in use, and the dictionaries, against the
    /// memory limit.
    pub(crate) fn account_contexts(&self, dataset: &mut Dataset) {
        let context_bytes = self.context_bytes(self.contexts);
        dataset.large.set_codec_bytes(context_bytes + self.dictionary.bytes);
    }

    /// Stops compressing on the shard if the memory limit was lowered so far that codecs take too
    /// much of it.
    #[inline]
    pub(crate) fn check_contexts(
        &mut self,
        dataset: &mut Dataset,
        budget: &Budget,
        effects: &impl Effects,
    ) {
        if dataset.large.codec_bytes() - self.dictionary.bytes > budget.codec_budget(effects) {
            self.drop_compressor();
            self.account_contexts(dataset);
        }
    }

    /// Compresses a value on the shard. Returns whether that is worthwhile.
    pub(crate) fn compress(
        &mut self,
        codec: Codec,
        raw: &[u8],
        compressed: &mut Vec<u8>,
        counters: &mut Counters,
    ) -> bool {
        let clock_ns = self.clock_ns;
        let start_ns = clock_ns();
        let is_worthwhile = self.compressor.compress(codec, raw, compressed);
        counters.compress_ns += clock_ns().saturating_sub(start_ns);
        counters.compressions += u64::from(is_worthwhile);
        counters.incompressible += u64::from(!is_worthwhile);
        is_worthwhile
    }

    /// Queues a value just written raw for the worker, if it may be compressed.
    #[cold]
    #[inline(never)]
    pub(crate) fn queue_compression(
        &mut self,
        hash: KeyHash,
        len: usize,
        version: Version,
        counters: &mut Counters,
    ) {
        if len <= self.effective_threshold {
            return;
        }
        let fits = len <= self.codec().raw_len_max();
        let queued = fits && self.queue.push(Candidate { hash, version });
        counters.compression_skips += u64::from(!queued);
    }

    /// Whether any job is waiting for the worker.
    #[inline]
    pub(crate) fn has_compression_jobs(&self) -> bool {
        self.queue.len() > 0 || self.dictionary.training.has_job()
    }

    /// The next job for the worker, if one is queued and fewer than the maximum are in flight.
    pub(crate) fn next_compression_job(
        &mut self,
        now_ms: u64,
        dataset: &Dataset,
        budget: &Budget,
    ) -> Option<CompressionJob> {
        if let Some(job) = self.take_training_job() {
            return Some(CompressionJob(Job::Training(Box::new(job))));
        }
        while let Some(candidate) = self.queue.pop() {
            let Some(at) = self.find_raw(candidate, now_ms, dataset) else { continue };
            let raw = match dataset.item(at).value {
                ValueRef::Inline(bytes) => JobValue::Short(bytes.into()),
                ValueRef::Large(large) => JobValue::Long(Arc::clone(large)),
                ValueRef::Collection(_) | ValueRef::Compressed(_) => continue,
            };
            let id = self.queue.begin(candidate);
            let codec = self.codec();
            let inline_len_max = budget.inline_len_max(dataset);
            return Some(CompressionJob(Job::Value(ValueJob { id, codec, raw, inline_len_max })));
        }
        None
    }

    /// The address of an item queued for compression, if it is still unchanged, uncompressed and
    /// unexpired.
    pub(crate) fn find_raw(
        &self,
        candidate: Candidate,
        now_ms: u64,
        dataset: &Dataset,
    ) -> Option<Address> {
        dataset.index.find(candidate.hash, |at| {
            let record = dataset.segments.record(at);
            record.version() == candidate.version
                && !record.shape().is_compressed()
                && !record.is_expired(now_ms)
        })
    }
}
