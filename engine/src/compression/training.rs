//! When a dictionary is trained, and whether it is adopted.
//!
//! ```text
//! idle ─► sampling, in steps ─► sampled ─► the worker trains ─► adopted or not ─► idle
//!   └───► retiring: with all numbers in use, the values of one dictionary are stored raw again
//! ```
//!
//! Training is due from 70 % of the memory limit, if there is no dictionary or its ratio has fallen,
//! at most every ten minutes. A shard that cannot evict does not wait that long. If it would otherwise
//! reject or lose data, it does not wait for the worker either, and trains by itself.

use std::sync::Arc;

use crate::compression::CompressionState;
use crate::compression::block::{DecodingTables, EncodingTables};
use crate::compression::dictionary::compressible_value;
use crate::compression::samples::{Samples, Trained, TrainingJob};
use crate::compression::settings::DictionaryMode;
use crate::counters::Counters;
use crate::dataset::Dataset;
use crate::dataset::accounts::SAMPLED_BYTES_MIN;
use crate::eviction::policy::PolicyState;
use crate::limits::{SAMPLE_BYTES_MAX, STEP_BYTES_MAX, STEP_ITEMS_MAX};
use crate::memory::{Address, Queue, RecordCursor, Segments};
use crate::stats::Work;

const INTERVAL_MS: u64 = 600_000;
/// Samples come from 1/N of the memory in use, within bounds.
const SAMPLED_SHARE: u64 = 8;
/// All replicas of a group fill up together, and its writes wait while they train by themselves.
const REPLICA_SAMPLED_BYTES_MAX: usize = 512 << 10;
/// Samples come from the beginnings of evenly spaced segments, at least this much of each.
const SPAN_BYTES_MIN: u64 = 8 << 10;
/// A new dictionary must reduce the stored length to this share of what the current one achieves.
const IMPROVED_SHARE: f64 = 0.9;
/// A dictionary must save this share of all records' memory, because using it copies them all.
const SAVED_SHARE_MIN: f64 = 1.0 / 16.0;
/// It must also save this much, or it would cost more than it saves.
const SAVED_BYTES_MIN: f64 = (400 << 10) as f64;
/// A shard trains by itself again after writing 1/N of its memory, and twice as much after each
/// training in vain.
const REWRITTEN_SHARE: u64 = 8;
const BACKOFF_DOUBLINGS_MAX: u32 = 20;

#[derive(Default)]
pub(crate) struct Training {
    stage: Stage,
    /// The worker trains again from this time on, and after this segment was opened.
    due_ms: u64,
    last_serial: u64,
    /// The shard may train by itself again once this segment has been opened.
    urgent_serial: u64,
    /// Trainings since a dictionary was last adopted.
    failures: u32,
}

#[derive(Default)]
enum Stage {
    #[default]
    Idle,
    Sampling(Box<Sampler>),
    Sampled(Box<Sampler>),
    Running {
        is_wanted: bool,
    },
    Retiring {
        number: usize,
        cursor: RecordCursor,
    },
}

struct Sampler {
    samples: Samples,
    cursor: RecordCursor,
    /// It reads this many bytes of every `stride`th segment.
    span: usize,
    stride: u32,
}

impl Sampler {
    /// Samples a few records. Returns whether they were the last.
    fn step(&mut self, segments: &Segments, counters: &mut Counters) -> bool {
        let Self { samples, cursor, span, stride } = self;
        let mut work = Work::default();
        while work.items < STEP_ITEMS_MAX && work.bytes < STEP_BYTES_MAX {
            let position = cursor.position(segments).filter(|_| !samples.is_full());
            let Some((number, offset)) = position else { return true };
            work.items += 1;
            if offset >= *span || !Queue::RAW.contains(&segments.segment(number).queue) {
                cursor.skip_segments(*stride);
            } else if let Some(at) = cursor.advance(segments) {
                let record = segments.record(at);
                let value = compressible_value(record);
                samples.add(record.shape().len(), value);
                work.bytes += value.map_or(0, <[u8]>::len);
            }
        }
        counters.record_step(work);
        false
    }
}

impl Training {
    #[inline]
    pub(super) fn has_job(&self) -> bool {
        matches!(self.stage, Stage::Sampled(_))
    }

    /// Abandons the training in progress, and makes the next one due.
    pub(super) fn restart(&mut self) {
        let is_running = matches!(self.stage, Stage::Running { .. });
        let stage = if is_running { Stage::Running { is_wanted: false } } else { Stage::Idle };
        *self = Self { stage, ..Self::default() };
    }
}

impl CompressionState {
    #[inline]
    pub(crate) fn is_training_due(
        &self,
        now_ms: u64,
        dataset: &Dataset,
        policy: &PolicyState,
    ) -> bool {
        let training = &self.dictionary.training;
        matches!(training.stage, Stage::Idle)
            && self.needs_dictionary()
            && (now_ms >= training.due_ms
                || self.awaits_dictionary(dataset, policy) && dataset.has_samples())
            && dataset.segments.serial() > training.last_serial
    }

    #[inline]
    fn needs_dictionary(&self) -> bool {
        let state = &self.dictionary;
        state.mode == DictionaryMode::NearLimit
            && state.current.as_ref().is_none_or(|current| current.is_stale)
    }

    /// Whether values must stay raw until the next training. Each gets one attempt at compression,
    /// and without eviction the result of a stale dictionary would stay for good.
    pub(crate) fn awaits_dictionary(&self, dataset: &Dataset, policy: &PolicyState) -> bool {
        self.may_train_now(dataset) && !policy.can_evict_any(dataset)
    }

    pub(crate) fn may_train_now(&self, dataset: &Dataset) -> bool {
        self.needs_dictionary()
            && dataset.segments.serial() >= self.dictionary.training.urgent_serial
            && dataset.decompression().dictionaries.free_number().is_some()
            // Flushed records look live until they are freed.
            && !dataset.index.is_draining()
    }

    pub(crate) fn begin_training(&mut self, dataset: &Dataset) {
        self.dictionary.training.stage = self.first_stage(dataset);
    }

    fn first_stage(&self, dataset: &Dataset) -> Stage {
        let has_number = dataset.decompression().dictionaries.free_number().is_some();
        match self.least_used_dictionary(dataset).filter(|_| !has_number) {
            Some((number, _)) => Stage::Retiring { number, cursor: RecordCursor::default() },
            None => Stage::Sampling(self.new_sampler(SAMPLE_BYTES_MAX, dataset)),
        }
    }

    fn new_sampler(&self, bytes_max: usize, dataset: &Dataset) -> Box<Sampler> {
        let segments = dataset.raw_bytes() / dataset.segments.segment_len() as u64 + 1;
        let sampled_bytes = (dataset.segments.totals().live_bytes / SAMPLED_SHARE)
            .clamp(SAMPLED_BYTES_MIN, bytes_max as u64);
        let span = (sampled_bytes / segments).max(SPAN_BYTES_MIN);
        let stride = (segments * span / sampled_bytes).max(1) as u32;
        let samples = Samples::default();
        let cursor = RecordCursor::default();
        Box::new(Sampler { samples, cursor, span: span as usize, stride })
    }

    /// Takes one step of sampling, if that is under way. Returns whether it is.
    #[inline]
    pub(crate) fn continue_sampling(&mut self, dataset: &Dataset, counters: &mut Counters) -> bool {
        let stage = &mut self.dictionary.training.stage;
        let Stage::Sampling(sampler) = stage else { return false };
        if sampler.step(&dataset.segments, counters)
            && let Stage::Sampling(sampler) = core::mem::take(stage)
        {
            *stage = Stage::Sampled(sampler);
        }
        true
    }

    /// Whether the values of an old dictionary are being stored raw again, to free its number.
    #[inline]
    pub(crate) fn is_retiring(&self) -> bool {
        matches!(self.dictionary.training.stage, Stage::Retiring { .. })
    }

    /// Searches a few records for a value of the retiring dictionary, which the caller then stores raw.
    pub(crate) fn next_to_retire(&mut self, now_ms: u64, dataset: &Dataset) -> Option<Address> {
        let training = &mut self.dictionary.training;
        let Stage::Retiring { number, cursor } = &mut training.stage else { return None };
        for _ in 0..STEP_ITEMS_MAX {
            if cursor.position(&dataset.segments).is_none() {
                // Some values were missed or did not fit.
                if dataset.compressed().items_by_dictionary[*number] > 0 {
                    training.due_ms = now_ms + INTERVAL_MS;
                }
                training.stage = Stage::Idle;
                return None;
            }
            if let Some(at) = cursor.advance(&dataset.segments)
                && dataset.segments.record(at).dictionary() == Some(*number)
            {
                return Some(at);
            }
        }
        None
    }

    /// The job for the worker, once the samples are complete.
    pub(crate) fn take_training_job(&mut self) -> Option<TrainingJob> {
        let stage = &mut self.dictionary.training.stage;
        let Stage::Sampled(sampler) = stage else { return None };
        let samples = core::mem::take(&mut sampler.samples);
        *stage = Stage::Running { is_wanted: true };
        Some(self.training_job(samples))
    }

    fn training_job(&self, samples: Samples) -> TrainingJob {
        let current = self.dictionary.current.as_ref();
        TrainingJob { samples, current: current.map(|it| Arc::clone(&it.tables)) }
    }

    /// Ends the worker's training. Returns whether its result is still wanted.
    pub(crate) fn end_training_job(&mut self) -> bool {
        let stage = core::mem::take(&mut self.dictionary.training.stage);
        matches!(stage, Stage::Running { is_wanted: true })
    }

    /// Samples and trains in one go, and abandons any training in progress.
    pub(crate) fn train_on_shard(
        &mut self,
        dataset: &Dataset,
        policy: &PolicyState,
        counters: &mut Counters,
    ) -> Trained {
        let bytes_max =
            if policy.has_replica_slots() { REPLICA_SAMPLED_BYTES_MAX } else { SAMPLE_BYTES_MAX };
        let mut sampler = self.new_sampler(bytes_max, dataset);
        while !sampler.step(&dataset.segments, counters) {}
        let training = &mut self.dictionary.training;
        let failures = training.failures;
        training.restart();
        training.failures = failures;
        self.training_job(sampler.samples).run()
    }

    /// Schedules the next training. Returns the new dictionary if it is clearly better; otherwise decides
    /// whether the current one stays.
    pub(crate) fn accept_trained(
        &mut self,
        trained: Trained,
        now_ms: u64,
        dataset: &mut Dataset,
        policy: &PolicyState,
    ) -> Option<(EncodingTables, DecodingTables)> {
        let Trained { new, new_share, current_share, value_share } = trained;
        let live_bytes = dataset.segments.totals().live_bytes as f64;
        let pays = |share: f64| {
            let saved_share = (1.0 - share) * value_share;
            saved_share >= SAVED_SHARE_MIN && saved_share * live_bytes >= SAVED_BYTES_MIN
        };
        let new = new.filter(|_| new_share <= IMPROVED_SHARE * current_share && pays(new_share));
        let is_adopted = new.is_some();
        let serial = dataset.segments.serial();
        let training = &mut self.dictionary.training;
        let segments = (dataset.segments.in_use() as u64).div_ceil(REWRITTEN_SHARE);
        training.failures = if is_adopted { 0 } else { training.failures + 1 };
        training.urgent_serial =
            serial + (segments << training.failures.min(BACKOFF_DOUBLINGS_MAX));
        training.due_ms = now_ms + INTERVAL_MS;
        training.last_serial = serial;
        // The next values may suit it again, and the next training may come too late for them.
        let has_second_chance = training.failures == 1 && !policy.can_evict_any(dataset);
        match (new, &mut self.dictionary.current) {
            (Some(tables), _) => return Some(tables),
            (None, Some(current)) if pays(current_share) => current.expect_share(current_share),
            (None, Some(current)) if has_second_chance => current.is_stale = false,
            (None, _) => self.retire_dictionary(dataset),
        }
        None
    }
}
