//! Sampled values, and the training of a dictionary from them.

use std::sync::Arc;

use crate::compression::block::{DecodingTables, Encoder, EncodingTables, prepare};
use crate::compression::codec::PREFIX_LEN;
use crate::compression::cover;
use crate::limits::{
    DICTIONARY_BYTES_MAX, DICTIONARY_GAIN_SHARE, DICTIONARY_VALUE_BYTES_MAX,
    DICTIONARY_VALUE_BYTES_MIN, SAMPLE_BYTES_MAX,
};

/// Every Nth value is left out of the training, to measure its result.
const TRIAL_SHARE: usize = 8;
/// A dictionary is at most 1/N as long as its samples.
const DICTIONARY_SHARE: usize = 12;
/// With fewer values to measure it by, a dictionary is not trained.
const TRIAL_VALUES_MIN: usize = 2;

/// Values from which a dictionary is trained.
#[derive(Debug, Default)]
pub struct Samples {
    bytes: Vec<u8>,
    lens: Vec<usize>,
    trial: Vec<Box<[u8]>>,
    /// The length of all values, and the memory of all items that were looked at.
    value_bytes: usize,
    item_bytes: usize,
}

/// What training has found.
pub(crate) struct Trained {
    pub(super) new: Option<(EncodingTables, DecodingTables)>,
    /// The stored length of the values over their raw length: with the new dictionary, and with
    /// the current one. It is 1 without a dictionary.
    pub(crate) new_share: f64,
    pub(super) current_share: f64,
    /// The raw length of the values over the memory of all items.
    pub(super) value_share: f64,
}

impl Samples {
    /// Counts an item that takes `item_bytes` of memory. `value` is its value, if that is a raw
    /// string; it becomes a sample if it has a suitable length.
    pub fn add(&mut self, item_bytes: usize, value: Option<&[u8]>) {
        self.item_bytes += item_bytes;
        let Some(value) = value.filter(|it| has_suitable_len(it.len())) else { return };
        self.value_bytes += value.len();
        if (self.lens.len() + self.trial.len() + 1).is_multiple_of(TRIAL_SHARE) {
            self.trial.push(value.into());
        } else {
            self.bytes.extend_from_slice(value);
            self.lens.push(value.len());
        }
    }

    /// Whether further values would add little.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.value_bytes >= SAMPLE_BYTES_MAX
    }

    /// The share of the items' memory that a dictionary would save. This trains one.
    #[must_use]
    pub fn saved_share(&self) -> f64 {
        let trained = self.train(None);
        (1.0 - trained.new_share) * trained.value_share
    }

    pub(super) fn train(&self, current: Option<&Arc<EncodingTables>>) -> Trained {
        let len_max = DICTIONARY_BYTES_MAX.min(self.bytes.len() / DICTIONARY_SHARE);
        let train = || prepare(&cover::train(&self.bytes, &self.lens, len_max)?);
        let new = (self.trial.len() >= TRIAL_VALUES_MIN).then(train).flatten();
        Trained {
            new_share: new.as_ref().map_or(1.0, |(tables, _)| self.stored_share(tables)),
            current_share: current.map_or(1.0, |tables| self.stored_share(tables)),
            value_share: self.value_bytes as f64 / self.item_bytes.max(1) as f64,
            new,
        }
    }

    fn stored_share(&self, tables: &EncodingTables) -> f64 {
        // Starting at one makes the share of no values 1.
        let mut encoder = Encoder::default();
        let mut raw_bytes = 1;
        let mut stored_bytes = 1;
        for value in &self.trial {
            raw_bytes += value.len();
            stored_bytes +=
                stored_len(value.len(), PREFIX_LEN + encoder.encode(tables, value).len());
        }
        stored_bytes as f64 / raw_bytes as f64
    }
}

pub(crate) fn has_suitable_len(len: usize) -> bool {
    (DICTIONARY_VALUE_BYTES_MIN..=DICTIONARY_VALUE_BYTES_MAX).contains(&len)
}

/// The length at which a value is stored: raw, unless compression saves enough.
pub(crate) fn stored_len(raw_len: usize, compressed_len: usize) -> usize {
    if compressed_len <= raw_len - raw_len / DICTIONARY_GAIN_SHARE {
        compressed_len
    } else {
        raw_len
    }
}

/// Training, as a job for the worker.
pub(crate) struct TrainingJob {
    pub(super) samples: Samples,
    pub(super) current: Option<Arc<EncodingTables>>,
}

impl TrainingJob {
    pub(super) fn run(&self) -> Trained {
        self.samples.train(self.current.as_ref())
    }
}
