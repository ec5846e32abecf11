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

use crate::change::Effects;
use crate::compression::dictionary::{DictionaryMode, compressible_value};
use crate::compression::samples::{Samples, Trained, TrainingJob};
use crate::engine::Engine;
use crate::limits::{SAMPLE_BYTES_MAX, STEP_BYTES_MAX, STEP_ITEMS_MAX};
use crate::memory::{Queue, RecordCursor};
use crate::stats::Work;

/// The share of the memory limit from which a dictionary is trained.
const USAGE_MIN: f64 = 0.7;
const INTERVAL_MS: u64 = 600_000;
/// Samples come from 1/N of the memory in use, within bounds.
const SAMPLED_SHARE: u64 = 8;
const SAMPLED_BYTES_MIN: u64 = 128 << 10;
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
pub(super) struct Training {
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

impl<E: Effects> Engine<E> {
    /// One bounded step towards a new dictionary. Returns whether there was work to do.
    #[inline(never)]
    pub(super) fn training_step(&mut self, now_ms: u64) -> bool {
        let mut stage = core::mem::take(&mut self.compression.dictionary.training.stage);
        let mut has_worked = true;
        match stage {
            Stage::Idle if self.is_training_due(now_ms) => stage = self.first_stage(),
            Stage::Sampling(mut sampler) => {
                let is_done = self.sample_step(&mut sampler);
                stage = if is_done { Stage::Sampled(sampler) } else { Stage::Sampling(sampler) };
            }
            // Eviction makes room first.
            Stage::Retiring { number, cursor } if !self.is_below_reserve() => {
                stage = self.retire_step(number, cursor, now_ms);
            }
            _ => has_worked = false,
        }
        self.compression.dictionary.training.stage = stage;
        has_worked
    }

    fn needs_dictionary(&self) -> bool {
        let state = &self.compression.dictionary;
        state.mode == DictionaryMode::NearLimit
            && state.current.as_ref().is_none_or(|current| current.is_stale)
    }

    fn is_training_due(&self, now_ms: u64) -> bool {
        let training = &self.compression.dictionary.training;
        self.needs_dictionary()
            && (now_ms >= training.due_ms || self.awaits_dictionary() && self.has_samples())
            && self.segments.serial() > training.last_serial
            && self.usage() >= USAGE_MIN
    }

    /// Whether values must stay raw until the next training. Each gets one attempt at compression,
    /// and without eviction the result of a stale dictionary would stay for good.
    pub(crate) fn awaits_dictionary(&self) -> bool {
        self.may_train_now() && !self.can_evict_any()
    }

    /// Whether enough values are raw to train on.
    pub(crate) fn has_samples(&self) -> bool {
        self.raw_bytes() >= SAMPLED_BYTES_MIN
    }

    fn first_stage(&self) -> Stage {
        let has_number = self.compression.decompression.dictionaries.free_number().is_some();
        match self.least_used_dictionary().filter(|_| !has_number) {
            Some((number, _)) => Stage::Retiring { number, cursor: RecordCursor::default() },
            None => Stage::Sampling(self.new_sampler(SAMPLE_BYTES_MAX)),
        }
    }

    fn new_sampler(&self, bytes_max: usize) -> Box<Sampler> {
        let segments = self.raw_bytes() / self.segments.segment_len() as u64 + 1;
        let sampled_bytes = (self.segments.totals().live_bytes / SAMPLED_SHARE)
            .clamp(SAMPLED_BYTES_MIN, bytes_max as u64);
        let span = (sampled_bytes / segments).max(SPAN_BYTES_MIN);
        let stride = (segments * span / sampled_bytes).max(1) as u32;
        let samples = Samples::default();
        let cursor = RecordCursor::default();
        Box::new(Sampler { samples, cursor, span: span as usize, stride })
    }

    /// Samples a few records. Returns whether they were the last.
    fn sample_step(&mut self, sampler: &mut Sampler) -> bool {
        let Sampler { samples, cursor, span, stride } = sampler;
        let mut work = Work::default();
        while work.items < STEP_ITEMS_MAX && work.bytes < STEP_BYTES_MAX {
            let position = cursor.position(&self.segments).filter(|_| !samples.is_full());
            let Some((number, offset)) = position else { return true };
            work.items += 1;
            if offset >= *span || !Queue::RAW.contains(&self.segments.segment(number).queue) {
                cursor.skip_segments(*stride);
            } else if let Some(at) = cursor.advance(&self.segments) {
                let record = self.segments.record(at);
                let value = compressible_value(record);
                samples.add(record.shape().len(), value);
                work.bytes += value.map_or(0, <[u8]>::len);
            }
        }
        self.counters.longest_step.record_max(work);
        false
    }

    /// Stores a few values of dictionary `number` raw. They are later compressed like any others.
    fn retire_step(&mut self, number: usize, mut cursor: RecordCursor, now_ms: u64) -> Stage {
        for _ in 0..STEP_ITEMS_MAX {
            if cursor.position(&self.segments).is_none() {
                // Some were missed or did not fit.
                if self.compression.totals.items_by_dictionary[number] > 0 {
                    self.compression.dictionary.training.due_ms = now_ms + INTERVAL_MS;
                }
                return Stage::Idle;
            }
            let found = cursor.advance(&self.segments);
            if let Some(at) =
                found.filter(|at| self.segments.record(*at).dictionary() == Some(number))
            {
                self.expand(self.hash_at(at), at);
                break;
            }
        }
        Stage::Retiring { number, cursor }
    }

    /// The job for the worker, once the samples are complete.
    pub(super) fn take_training_job(&mut self) -> Option<TrainingJob> {
        let stage = &mut self.compression.dictionary.training.stage;
        let Stage::Sampled(sampler) = stage else { return None };
        let samples = core::mem::take(&mut sampler.samples);
        *stage = Stage::Running { is_wanted: true };
        Some(self.training_job(samples))
    }

    fn training_job(&self, samples: Samples) -> TrainingJob {
        let current = self.compression.dictionary.current.as_ref();
        TrainingJob { samples, current: current.map(|it| Arc::clone(&it.tables)) }
    }

    /// Takes the worker's result. Returns whether it is the new dictionary.
    pub(super) fn finish_training(&mut self, trained: Trained, now_ms: u64) -> bool {
        let stage = core::mem::take(&mut self.compression.dictionary.training.stage);
        matches!(stage, Stage::Running { is_wanted: true }) && self.judge(trained, now_ms)
    }

    pub(crate) fn may_train_now(&self) -> bool {
        self.needs_dictionary()
            && self.segments.serial() >= self.compression.dictionary.training.urgent_serial
            && self.compression.decompression.dictionaries.free_number().is_some()
            // Flushed records look live until they are freed.
            && !self.index.is_draining()
    }

    /// Trains a dictionary without the worker, if one is needed. Returns whether it was adopted.
    #[inline(never)]
    pub(crate) fn train_now(&mut self, now_ms: u64) -> bool {
        if !self.may_train_now() {
            return false;
        }
        let bytes_max = if self.policy.has_replica_slots {
            REPLICA_SAMPLED_BYTES_MAX
        } else {
            SAMPLE_BYTES_MAX
        };
        let mut sampler = self.new_sampler(bytes_max);
        while !self.sample_step(&mut sampler) {}
        let training = &mut self.compression.dictionary.training;
        let failures = training.failures;
        training.restart();
        training.failures = failures;
        self.judge(self.training_job(sampler.samples).run(), now_ms)
    }

    /// Adopts a new dictionary if it is clearly better, and schedules the next training.
    fn judge(&mut self, trained: Trained, now_ms: u64) -> bool {
        let Trained { new, new_share, current_share, value_share } = trained;
        let live_bytes = self.segments.totals().live_bytes as f64;
        let pays = |share: f64| {
            let saved_share = (1.0 - share) * value_share;
            saved_share >= SAVED_SHARE_MIN && saved_share * live_bytes >= SAVED_BYTES_MIN
        };
        let new = new.filter(|_| new_share <= IMPROVED_SHARE * current_share && pays(new_share));
        let is_adopted = new.is_some();
        let serial = self.segments.serial();
        let training = &mut self.compression.dictionary.training;
        let segments = (self.segments.in_use() as u64).div_ceil(REWRITTEN_SHARE);
        training.failures = if is_adopted { 0 } else { training.failures + 1 };
        training.urgent_serial =
            serial + (segments << training.failures.min(BACKOFF_DOUBLINGS_MAX));
        training.due_ms = now_ms + INTERVAL_MS;
        training.last_serial = serial;
        // The next values may suit it again, and the next training may come too late for them.
        let has_second_chance = training.failures == 1 && !self.can_evict_any();
        match (new, &mut self.compression.dictionary.current) {
            (Some(tables), _) => self.adopt_dictionary(tables, new_share, now_ms),
            (None, Some(current)) if pays(current_share) => current.expect_share(current_share),
            (None, Some(current)) if has_second_chance => current.is_stale = false,
            (None, _) => self.retire_dictionary(),
        }
        is_adopted
    }

    /// The share of its memory that the engine needs, if it got its part of the node's spare memory.
    pub(crate) fn usage(&self) -> f64 {
        let bytes_max = self.limits.memory_bytes_max + self.effects.spare_bytes() / self.engines;
        (self.accounted_bytes() - self.segments.totals().dead_bytes()) as f64 / bytes_max as f64
    }
}
