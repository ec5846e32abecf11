//! An engine's dictionaries, with which short values are compressed.
//!
//! One is current. An earlier one stays until its last record is gone. A dictionary never leaves
//! its engine: effects, exports and saved items have raw values. `engine/reclaim/compress.rs` decides which
//! values are compressed, and `training.rs` when there is a new dictionary.

use core::cell::RefCell;
use std::sync::Arc;

use velodrome_collections::Kind;

use crate::compression::CompressionState;
use crate::compression::block::{DecodingTables, Encoder, EncodingTables};
use crate::compression::codec::Prefix;
use crate::compression::samples::{has_suitable_len, stored_len};
use crate::compression::settings::DictionaryMode;
use crate::compression::training::Training;
use crate::counters::Counters;
use crate::dataset::Dataset;
use crate::limits::{
    DICTIONARY_CONTEXT_BYTES_MAX, DICTIONARY_VALUE_BYTES_MAX, ZSTD_DECOMPRESS_BYTES_MAX,
};
use crate::memory::{Address, Record};
use crate::tag::may_compress;
use crate::version::Version;

/// After this many incompressible values in a row, only one in `RETRY_SHARE` is tried.
const FAILURES_MAX: u32 = 32;
const RETRY_SHARE: u32 = 16;
/// The ratio is measured over this many bytes of values.
const WINDOW_BYTES: usize = 256 << 10;
/// A dictionary is stale once its ratio has fallen to this share of the first.
const STALE_RATIO: f64 = 0.8;

#[derive(Default)]
pub(crate) struct DictionaryState {
    pub(super) mode: DictionaryMode,
    pub(super) current: Option<Current>,
    pub(super) training: Training,
    /// The record that a write is reserving memory to change. Its form must stay as it is.
    pub(super) pinned: Option<Version>,
    /// The memory of all dictionaries and their contexts.
    pub(super) bytes: u64,
    /// A buffer for compressed values.
    pub(super) output: Vec<u8>,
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

/// The value of a record, if a dictionary may compress it.
pub(crate) fn compressible_value(record: Record<'_>) -> Option<&[u8]> {
    let is_suitable = record.shape().is_plain() && is_compressible_type(record.meta().tag);
    is_suitable.then(|| record.value()).filter(|value| has_suitable_len(value.len()))
}

/// Whether a dictionary may compress values with this type tag.
pub(crate) fn is_compressible_type(tag: u8) -> bool {
    !Kind::is_collection_tag(tag) && may_compress(tag)
}

impl CompressionState {
    #[inline]
    pub(crate) fn dictionary_mode(&self) -> DictionaryMode {
        self.dictionary.mode
    }

    /// The memory of all dictionaries and their contexts.
    #[inline]
    pub(crate) fn dictionary_bytes(&self) -> u64 {
        self.dictionary.bytes
    }

    /// Keeps the record with this version from being compressed; `None` ends that.
    #[inline]
    pub(crate) fn pin(&mut self, version: Option<Version>) {
        self.dictionary.pinned = version;
    }

    /// Lends the buffer for values that a dictionary compresses. `return_dictionary_buffer` takes it back.
    pub(crate) fn take_dictionary_buffer(&mut self) -> Vec<u8> {
        core::mem::take(&mut self.dictionary.output)
    }

    pub(crate) fn return_dictionary_buffer(&mut self, buffer: Vec<u8>) {
        self.dictionary.output = buffer;
    }

    /// Changes when short values are compressed.
    pub(crate) fn set_dictionary_mode(&mut self, mode: DictionaryMode, dataset: &mut Dataset) {
        if mode != self.dictionary.mode {
            self.dictionary.mode = mode;
            self.update_threshold();
            self.restart_dictionary(dataset);
        }
    }

    #[inline]
    pub(crate) fn has_dictionary(&self) -> bool {
        self.dictionary.current.is_some()
    }

    /// Drops the current dictionary and the samples, which have fragments of values.
    pub(crate) fn restart_dictionary(&mut self, dataset: &mut Dataset) {
        self.dictionary.training.restart();
        self.retire_dictionary(dataset);
    }

    pub(crate) fn retire_dictionary(&mut self, dataset: &mut Dataset) {
        let state = &mut self.dictionary;
        state.current = None;
        state.output = Vec::new();
        self.account_dictionaries(dataset);
    }

    /// Makes a dictionary the current one. Returns the memory that this adds; `None` if all numbers are in use.
    pub(crate) fn install_dictionary(
        &mut self,
        (encoding, decoding): (EncodingTables, DecodingTables),
        expected_share: f64,
        dataset: &mut Dataset,
    ) -> Option<u64> {
        let decoders = dataset.decoders_mut();
        let number = decoders.free_number()?;
        decoders.tables[number] = Some(decoding);
        let tables = Arc::new(encoding);
        let encoder = Encoder::default();
        let before = self.dictionary.bytes;
        self.dictionary.current = Some(Current {
            number,
            tables,
            encoder,
            expected_share,
            window: (0, 0),
            is_stale: false,
            failures: 0,
        });
        self.account_dictionaries(dataset);
        Some(self.dictionary.bytes.saturating_sub(before))
    }

    fn account_dictionaries(&mut self, dataset: &mut Dataset) {
        let decoders = dataset.decoders_mut();
        let mut bytes: usize = decoders.tables.iter().flatten().map(DecodingTables::bytes).sum();
        match bytes {
            0 => decoders.decoder = RefCell::default(),
            _ => bytes += ZSTD_DECOMPRESS_BYTES_MAX + 2 * DICTIONARY_VALUE_BYTES_MAX,
        }
        let current = self.dictionary.current.as_ref();
        bytes += current.map_or(0, |it| it.tables.bytes() + DICTIONARY_CONTEXT_BYTES_MAX);
        self.dictionary.bytes = bytes as u64;
        self.account_contexts(dataset);
    }

    /// Frees an earlier dictionary without records. Only maintenance may call this: a write may
    /// have taken the last such value out of its record.
    #[inline(never)]
    pub(crate) fn free_dictionary(&mut self, dataset: &mut Dataset) -> bool {
        let Some((number, 0)) = self.least_used_dictionary(dataset) else { return false };
        dataset.decoders_mut().tables[number] = None;
        self.account_dictionaries(dataset);
        true
    }

    /// The earlier dictionary with the fewest records, and their number.
    pub(crate) fn least_used_dictionary(&self, dataset: &Dataset) -> Option<(usize, u64)> {
        let current = self.dictionary.current.as_ref().map(|it| it.number);
        let tables = &dataset.decompression().dictionaries.tables;
        let items = dataset.compressed().items_by_dictionary.into_iter().enumerate();
        let earlier = items.filter(|(at, _)| tables[*at].is_some() && Some(*at) != current);
        earlier.min_by_key(|(_, items)| *items)
    }

    /// Compresses the value of the record at `at` into `output`, which stays empty if that is not
    /// even tried. Returns whether the result is worth storing.
    pub(crate) fn compress_cold(
        &mut self,
        at: Address,
        output: &mut Vec<u8>,
        dataset: &Dataset,
        counters: &mut Counters,
    ) -> bool {
        output.clear();
        let record = dataset.segments.record(at);
        let state = &mut self.dictionary;
        let raw = compressible_value(record).filter(|_| state.pinned != Some(record.version()));
        let (Some(raw), Some(current)) = (raw, &mut state.current) else { return false };
        if current.failures >= FAILURES_MAX && !current.failures.is_multiple_of(RETRY_SHARE) {
            current.record(raw.len(), raw.len());
            counters.compression_skips += 1;
            return false;
        }
        let clock_ns = self.clock_ns;
        let start_ns = clock_ns();
        current.compress(raw, output);
        counters.compress_ns += clock_ns().saturating_sub(start_ns);
        let stored_len = stored_len(raw.len(), output.len());
        current.record(raw.len(), stored_len);
        let is_worthwhile = stored_len < raw.len();
        counters.compressions += u64::from(is_worthwhile);
        counters.incompressible += u64::from(!is_worthwhile);
        is_worthwhile
    }

    /// Compresses a value with the current dictionary, even if it grows.
    pub(crate) fn compress_with_dictionary(
        &mut self,
        raw: &[u8],
        counters: &mut Counters,
    ) -> Option<Vec<u8>> {
        let mut output = Vec::new();
        self.dictionary.current.as_mut()?.compress(raw, &mut output);
        counters.compressions += 1;
        Some(output)
    }
}
