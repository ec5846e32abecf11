//! Training and adopting dictionaries. Their memory may have to be reclaimed, and they free memory in turn.

use rand::RngExt;

use crate::compression::block::{DecodingTables, EncodingTables, prepare};
use crate::compression::codec::PREFIX_LEN;
use crate::compression::dictionary::is_compressible_type;
use crate::compression::samples::Trained;
use crate::compression::settings::DictionaryMode;
use crate::effect::Effects;
use crate::engine::Engine;
use crate::key::KeyHash;
use crate::limits::DICTIONARY_VALUE_BYTES_MAX;
use crate::memory::Address;

/// A value is stored raw again after about this many reads, or after a hot-key sample if that
/// stands for more.
const READS_TO_EXPAND: u32 = 16;
/// The dictionary of [`DictionaryMode::Always`].
const UNTRAINED: &[u8] = br#"{"id":0,"name":"","value":null} Hello World abcdefgh 0123456789"#;
/// The share of the memory limit from which a dictionary is trained.
const TRAINING_USAGE_MIN: f64 = 0.7;

impl<E: Effects> Engine<E> {
    /// Makes a dictionary the current one, if there is a number for it. This may move records and
    /// evict items.
    fn adopt_dictionary(
        &mut self,
        (encoding, decoding): (EncodingTables, DecodingTables),
        expected_share: f64,
        now_ms: u64,
    ) {
        if let Some(growth) = self.compression.install_dictionary(
            (encoding, decoding),
            expected_share,
            &mut self.dataset,
        ) {
            self.make_up_for(growth, now_ms);
        }
    }

    /// One bounded step of the background work for dictionaries. Returns whether there was any.
    #[inline]
    pub(crate) fn dictionary_step(&mut self, now_ms: u64) -> bool {
        let mode = self.compression.dictionary_mode();
        let bytes = self.compression.dictionary_bytes();
        (mode != DictionaryMode::Off || bytes > 0)
            && (self.compression.free_dictionary(&mut self.dataset)
                || self.training_step(now_ms)
                || self.compress_early())
    }

    /// Runs a reservation for a change that expects the record at `at` to keep its form.
    pub(crate) fn without_compressing<R>(
        &mut self,
        at: Address,
        reserve: impl FnOnce(&mut Self) -> R,
    ) -> R {
        self.compression.pin(Some(self.dataset.segments.record(at).version()));
        let result = reserve(self);
        self.compression.pin(None);
        result
    }

    /// Compresses a value that is written under [`DictionaryMode::Always`]. This may move records
    /// and evict items.
    #[cold]
    pub(crate) fn compress_any(&mut self, tag: u8, raw: &[u8], now_ms: u64) -> Option<Vec<u8>> {
        // The result must fit into a record.
        if !is_compressible_type(tag) || PREFIX_LEN + raw.len() > DICTIONARY_VALUE_BYTES_MAX {
            return None;
        }
        if !self.compression.has_dictionary() {
            self.adopt_dictionary(prepare(UNTRAINED)?, 1.0, now_ms);
        }
        self.compression.compress_with_dictionary(raw, &mut self.counters)
    }

    /// Stores a compressed value raw again if it is read repeatedly. This read stands for `reads`.
    pub(crate) fn expand_if_hot(&mut self, hash: KeyHash, reads: u32, now_ms: u64) {
        let mode = self.compression.dictionary_mode();
        let bytes = self.compression.dictionary_bytes();
        if bytes > 0
            && mode != DictionaryMode::Always
            && let Some(at) = self.dataset.find_live_by_hash(hash, now_ms)
            && self.dataset.segments.record(at).dictionary().is_some()
            && self.rng.random_range(0..READS_TO_EXPAND) < reads
        {
            self.expand(hash, at);
        }
    }

    /// One bounded step towards a new dictionary. Returns whether there was work to do.
    #[inline(never)]
    fn training_step(&mut self, now_ms: u64) -> bool {
        if self.compression.is_retiring() {
            // Eviction makes room first.
            if self.is_below_reserve() {
                return false;
            }
            if let Some(at) = self.compression.next_to_retire(now_ms, &self.dataset) {
                self.expand(self.dataset.hash_at(at), at);
            }
            return true;
        }
        if self.compression.is_training_due(now_ms, &self.dataset, &self.policy)
            && self.usage() >= TRAINING_USAGE_MIN
        {
            self.compression.begin_training(&self.dataset);
            return true;
        }
        self.compression.continue_sampling(&self.dataset, &mut self.counters)
    }

    /// Takes the worker's result. Returns whether it is the new dictionary.
    pub(crate) fn finish_training(&mut self, trained: Trained, now_ms: u64) -> bool {
        self.compression.end_training_job() && self.judge(trained, now_ms)
    }

    /// Trains a dictionary without the worker, if one is needed. Returns whether it was adopted.
    #[inline(never)]
    pub(super) fn train_now(&mut self, now_ms: u64) -> bool {
        if !self.compression.may_train_now(&self.dataset) {
            return false;
        }
        let trained =
            self.compression.train_on_shard(&self.dataset, &self.policy, &mut self.counters);
        self.judge(trained, now_ms)
    }

    /// Adopts a new dictionary if it is clearly better, and schedules the next training.
    fn judge(&mut self, trained: Trained, now_ms: u64) -> bool {
        let new_share = trained.new_share;
        let Some(tables) =
            self.compression.accept_trained(trained, now_ms, &mut self.dataset, &self.policy)
        else {
            return false;
        };
        self.adopt_dictionary(tables, new_share, now_ms);
        true
    }
}
