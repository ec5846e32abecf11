//! An engine's dictionaries, with which short values are compressed.
//!
//! One is current. An earlier one stays until its last record is gone. A dictionary never leaves
//! its engine: effects, exports and saved items have raw values. `eviction/compress.rs` decides which
//! values are compressed, and `training.rs` when there is a new dictionary.

use core::cell::RefCell;
use std::sync::Arc;

use rand::RngExt;
use velodrome_collections::Kind;

use crate::change::{Effects, Version};
use crate::compression::block::{Decoder, DecodingTables, Encoder, EncodingTables, prepare};
use crate::compression::codec::{PREFIX_LEN, Prefix};
use crate::compression::samples::{has_suitable_len, stored_len};
use crate::compression::training::Training;
use crate::engine::Engine;
use crate::key::KeyHash;
use crate::limits::{
    DICTIONARIES_MAX, DICTIONARY_CONTEXT_BYTES_MAX, DICTIONARY_VALUE_BYTES_MAX,
    ZSTD_DECOMPRESS_BYTES_MAX,
};
use crate::memory::{Address, Record};
use crate::tag::may_compress;

/// After this many incompressible values in a row, only one in `RETRY_SHARE` is tried.
const FAILURES_MAX: u32 = 32;
const RETRY_SHARE: u32 = 16;
/// The ratio is measured over this many bytes of values.
const WINDOW_BYTES: usize = 256 << 10;
/// A dictionary is stale once its ratio has fallen to this share of the first.
const STALE_RATIO: f64 = 0.8;
/// A value is stored raw again after about this many reads, or after a hot-key sample if that
/// stands for more.
const READS_TO_EXPAND: u32 = 16;
/// The dictionary of [`DictionaryMode::Always`].
const UNTRAINED: &[u8] = br#"{"id":0,"name":"","value":null} Hello World abcdefgh 0123456789"#;

/// When short values are compressed with a dictionary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DictionaryMode {
    /// Never. Compressed values stay readable.
    #[default]
    Off,
    /// Instead of being evicted, or before writes are rejected.
    NearLimit,
    /// For tests: when they are written, however short, and even if they grow.
    Always,
}

#[derive(Default)]
pub(crate) struct DictionaryState {
    pub(crate) mode: DictionaryMode,
    pub(super) current: Option<Current>,
    pub(super) training: Training,
    /// The record that a write is reserving memory to change. Its form must stay as it is.
    pinned: Option<Version>,
    /// The memory of all dictionaries and their contexts.
    pub(super) bytes: u64,
    /// A buffer for compressed values.
    pub(crate) output: Vec<u8>,
}

/// The dictionary that compresses.
pub(super) struct Current {
    pub(super) number: usize,
    pub(super) tables: Arc<EncodingTables>,
    encoder: Encoder,
    /// Stored over raw length, as measured by the last training.
    expected_share: f64,
    /// The raw and the stored length of the latest values.
    window: (usize, usize),
    pub(super) is_stale: bool,
    failures: u32,
}

impl Current {
    /// Sets the ratio to which later ones are compared.
    pub(super) fn expect_share(&mut self, share: f64) {
        self.expected_share = share;
        self.window = (0, 0);
        self.is_stale = false;
    }

    /// Compresses `raw` into the empty `output`, prefix first.
    fn compress(&mut self, raw: &[u8], output: &mut Vec<u8>) {
        output.extend_from_slice(&Prefix::of_dictionary(self.number, raw.len()).to_bytes());
        output.extend_from_slice(self.encoder.encode(&self.tables, raw));
    }

    fn record(&mut self, raw_len: usize, stored_len: usize) {
        self.failures = if stored_len < raw_len { 0 } else { self.failures.wrapping_add(1) };
        let raw = self.window.0 + raw_len;
        let stored = self.window.1 + stored_len;
        self.window = if raw < WINDOW_BYTES { (raw, stored) } else { (0, 0) };
        if raw >= WINDOW_BYTES {
            self.is_stale = stored as f64 * STALE_RATIO > raw as f64 * self.expected_share;
        }
    }
}

/// All dictionaries that records refer to, by number.
#[derive(Default)]
pub(super) struct Decoders {
    tables: [Option<DecodingTables>; DICTIONARIES_MAX],
    decoder: RefCell<Option<Decoder>>,
}

impl Decoders {
    /// Appends the value of a block to `out`.
    pub(super) fn decode(&self, number: usize, block: &[u8], raw_len: usize, out: &mut Vec<u8>) {
        let tables = self.tables[number].as_ref().expect("a dictionary outlives its records");
        let start = out.len();
        out.resize(start + raw_len, 0);
        self.decoder.borrow_mut().get_or_insert_default().decode(tables, block, &mut out[start..]);
    }

    pub(super) fn free_number(&self) -> Option<usize> {
        self.tables.iter().position(Option::is_none)
    }
}

impl<E: Effects> Engine<E> {
    /// Changes when short values are compressed. Stored values are unchanged.
    pub fn set_dictionary_mode(&mut self, mode: DictionaryMode) {
        if mode != self.compression.dictionary.mode {
            self.compression.dictionary.mode = mode;
            self.compression.update_threshold();
            self.restart_dictionary();
        }
    }

    #[inline]
    pub(crate) fn has_dictionary(&self) -> bool {
        self.compression.dictionary.current.is_some()
    }

    /// Drops the current dictionary and the samples, which have fragments of values.
    pub(crate) fn restart_dictionary(&mut self) {
        self.compression.dictionary.training.restart();
        self.retire_dictionary();
    }

    pub(super) fn retire_dictionary(&mut self) {
        let state = &mut self.compression.dictionary;
        state.current = None;
        state.output = Vec::new();
        self.account_dictionaries();
    }

    /// Makes a dictionary the current one, if there is a number for it. This may move records and
    /// evict items.
    pub(super) fn adopt_dictionary(
        &mut self,
        (encoding, decoding): (EncodingTables, DecodingTables),
        expected_share: f64,
        now_ms: u64,
    ) {
        let decoders = &mut self.compression.decompression.dictionaries;
        let Some(number) = decoders.free_number() else { return };
        decoders.tables[number] = Some(decoding);
        let tables = Arc::new(encoding);
        let encoder = Encoder::default();
        let before = self.compression.dictionary.bytes;
        self.compression.dictionary.current = Some(Current {
            number,
            tables,
            encoder,
            expected_share,
            window: (0, 0),
            is_stale: false,
            failures: 0,
        });
        self.account_dictionaries();
        self.make_up_for(self.compression.dictionary.bytes.saturating_sub(before), now_ms);
    }

    fn account_dictionaries(&mut self) {
        let decoders = &mut self.compression.decompression.dictionaries;
        let mut bytes: usize = decoders.tables.iter().flatten().map(DecodingTables::bytes).sum();
        match bytes {
            0 => decoders.decoder = RefCell::default(),
            _ => bytes += ZSTD_DECOMPRESS_BYTES_MAX + 2 * DICTIONARY_VALUE_BYTES_MAX,
        }
        let current = self.compression.dictionary.current.as_ref();
        bytes += current.map_or(0, |it| it.tables.bytes() + DICTIONARY_CONTEXT_BYTES_MAX);
        self.compression.dictionary.bytes = bytes as u64;
        self.account_contexts();
    }

    /// One bounded step of the background work for dictionaries. Returns whether there was any.
    #[inline]
    pub(crate) fn dictionary_step(&mut self, now_ms: u64) -> bool {
        let DictionaryState { mode, bytes, .. } = self.compression.dictionary;
        (mode != DictionaryMode::Off || bytes > 0)
            && (self.free_dictionary() || self.training_step(now_ms) || self.compress_early())
    }

    /// Frees an earlier dictionary without records. Only maintenance may call this: a write may
    /// have taken the last such value out of its record.
    #[inline(never)]
    fn free_dictionary(&mut self) -> bool {
        let Some((number, 0)) = self.least_used_dictionary() else { return false };
        self.compression.decompression.dictionaries.tables[number] = None;
        self.account_dictionaries();
        true
    }

    /// The earlier dictionary with the fewest records, and their number.
    pub(super) fn least_used_dictionary(&self) -> Option<(usize, u64)> {
        let current = self.compression.dictionary.current.as_ref().map(|it| it.number);
        let tables = &self.compression.decompression.dictionaries.tables;
        let items = self.compression.totals.items_by_dictionary.into_iter().enumerate();
        let earlier = items.filter(|(at, _)| tables[*at].is_some() && Some(*at) != current);
        earlier.min_by_key(|(_, items)| *items)
    }

    /// Runs a reservation for a change that expects the record at `at` to keep its form.
    pub(crate) fn without_compressing<R>(
        &mut self,
        at: Address,
        reserve: impl FnOnce(&mut Self) -> R,
    ) -> R {
        self.compression.dictionary.pinned = Some(self.segments.record(at).version());
        let result = reserve(self);
        self.compression.dictionary.pinned = None;
        result
    }

    /// Compresses the value of the record at `at` into `output`, which stays empty if that is not
    /// even tried. Returns whether the result is worth storing.
    pub(crate) fn compress_cold(&mut self, at: Address, output: &mut Vec<u8>) -> bool {
        output.clear();
        let record = self.segments.record(at);
        let state = &mut self.compression.dictionary;
        let raw = compressible_value(record).filter(|_| state.pinned != Some(record.version()));
        let (Some(raw), Some(current)) = (raw, &mut state.current) else { return false };
        if current.failures >= FAILURES_MAX && !current.failures.is_multiple_of(RETRY_SHARE) {
            current.record(raw.len(), raw.len());
            self.counters.compression_skips += 1;
            return false;
        }
        let clock_ns = self.compression.decompression.clock_ns;
        let start_ns = clock_ns();
        current.compress(raw, output);
        self.counters.compress_ns += clock_ns().saturating_sub(start_ns);
        let stored_len = stored_len(raw.len(), output.len());
        current.record(raw.len(), stored_len);
        let is_worthwhile = stored_len < raw.len();
        self.counters.compressions += u64::from(is_worthwhile);
        self.counters.incompressible += u64::from(!is_worthwhile);
        is_worthwhile
    }

    /// Compresses a value that is written under [`DictionaryMode::Always`]. This may move records
    /// and evict items.
    #[cold]
    pub(super) fn compress_any(&mut self, tag: u8, raw: &[u8], now_ms: u64) -> Option<Vec<u8>> {
        // The result must fit into a record.
        if !is_compressible_type(tag) || PREFIX_LEN + raw.len() > DICTIONARY_VALUE_BYTES_MAX {
            return None;
        }
        if !self.has_dictionary() {
            self.adopt_dictionary(prepare(UNTRAINED)?, 1.0, now_ms);
        }
        let mut output = Vec::new();
        self.compression.dictionary.current.as_mut()?.compress(raw, &mut output);
        self.counters.compressions += 1;
        Some(output)
    }

    /// Stores a compressed value raw again if it is read repeatedly. This read stands for `reads`.
    pub(crate) fn expand_if_hot(&mut self, hash: KeyHash, reads: u32, now_ms: u64) {
        let DictionaryState { mode, bytes, .. } = self.compression.dictionary;
        if bytes > 0
            && mode != DictionaryMode::Always
            && let Some(at) = self.find_live_by_hash(hash, now_ms)
            && self.segments.record(at).dictionary().is_some()
            && self.rng.random_range(0..READS_TO_EXPAND) < reads
        {
            self.expand(hash, at);
        }
    }
}

/// The value of a record, if a dictionary may compress it.
pub(super) fn compressible_value(record: Record<'_>) -> Option<&[u8]> {
    let is_suitable = record.shape().is_plain() && is_compressible_type(record.meta().tag);
    is_suitable.then(|| record.value()).filter(|value| has_suitable_len(value.len()))
}

/// Whether a dictionary may compress values with this type tag.
fn is_compressible_type(tag: u8) -> bool {
    !Kind::is_collection_tag(tag) && may_compress(tag)
}
