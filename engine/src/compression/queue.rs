//! Values that a worker thread compresses, because doing so inline would block the shard for too
//! long.
//!
//! ```text
//! write ─► queued ─► CompressionJob ─► the caller's worker thread ─► CompressionResult ─► stored
//! ```
//!
//! The result is stored only if the item still has the version that the worker was given, or if
//! only its TTL has changed since.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::compression::codec::{Codec, Compressor};
use crate::compression::samples::{Trained, TrainingJob};
use crate::key::KeyHash;
use crate::limits::{COMPRESSION_JOBS_MAX, COMPRESSION_QUEUE_MAX};
use crate::memory::LargeValue;
use crate::version::Version;

/// Identifies a value by its key's hash and its version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub(crate) hash: KeyHash,
    pub(crate) version: Version,
}

/// Values that are queued for the worker or in flight.
#[derive(Default)]
pub(crate) struct CompressionQueue {
    waiting: VecDeque<Candidate>,
    in_flight: Vec<(u64, Candidate)>,
    last_id: u64,
}

impl CompressionQueue {
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.in_flight.is_empty()
    }

    /// Number of queued values.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Queues a value. Returns false if the queue is full.
    pub(crate) fn push(&mut self, candidate: Candidate) -> bool {
        // If a value is written over and over, only its last version is worth compressing.
        if let Some(last) = self.waiting.back_mut()
            && last.hash == candidate.hash
        {
            *last = candidate;
            return true;
        }
        let has_capacity = self.waiting.len() < COMPRESSION_QUEUE_MAX;
        if has_capacity {
            self.waiting.push_back(candidate);
        }
        has_capacity
    }

    /// The oldest queued value, unless the maximum number of jobs is in flight.
    pub(crate) fn pop(&mut self) -> Option<Candidate> {
        if self.in_flight.len() >= COMPRESSION_JOBS_MAX { None } else { self.waiting.pop_front() }
    }

    /// Marks a value as in flight. Returns the job's id.
    pub(crate) fn begin(&mut self, candidate: Candidate) -> u64 {
        self.last_id += 1;
        self.in_flight.push((self.last_id, candidate));
        self.last_id
    }

    /// Completes a job and returns its candidate.
    pub(crate) fn end(&mut self, id: u64) -> Option<Candidate> {
        let at = self.in_flight.iter().position(|(of, _)| *of == id)?;
        Some(self.in_flight.swap_remove(at).1)
    }

    /// Updates the version of an item whose TTL changed but whose value did not.
    #[cold]
    #[inline(never)]
    pub(crate) fn expiry_changed(&mut self, before: Candidate, version: Version) {
        let candidates = self.waiting.iter_mut().chain(self.in_flight.iter_mut().map(|(_, of)| of));
        candidates.filter(|it| **it == before).for_each(|it| it.version = version);
    }

    /// Empties the queue.
    pub(crate) fn clear(&mut self) {
        self.waiting.clear();
    }
}

/// Work for the worker.
pub struct CompressionJob(pub(super) Job);

pub(crate) enum Job {
    Value(ValueJob),
    Training(Box<TrainingJob>),
}

/// The result of a job.
pub struct CompressionResult {
    pub(crate) output: Output,
    pub(crate) took_ns: u64,
}

pub(crate) enum Output {
    /// The job's id, and its value unless compression is not worthwhile.
    Value(u64, Option<JobValue>),
    Training(Box<Trained>),
}

/// A value for the worker to compress.
pub(crate) struct ValueJob {
    pub(crate) id: u64,
    pub(crate) codec: Codec,
    pub(super) raw: JobValue,
    /// Longer results get their own mapping, which the worker also creates.
    pub(crate) inline_len_max: usize,
}

/// A raw or a compressed value on its way to or from the worker.
pub(crate) enum JobValue {
    Short(Vec<u8>),
    Long(Arc<LargeValue>),
}

impl CompressionJob {
    /// Does the work, and then releases its values. `clock_ns` measures how long it takes.
    pub fn run(self, compressor: &mut Compressor, clock_ns: fn() -> u64) -> CompressionResult {
        let start_ns = clock_ns();
        let output = match self.0 {
            Job::Value(job) => Output::Value(job.id, job.compress(compressor)),
            Job::Training(job) => Output::Training(Box::new(job.run())),
        };
        CompressionResult { output, took_ns: clock_ns().saturating_sub(start_ns) }
    }
}

impl ValueJob {
    /// `None` if that is not worthwhile, or if a mapping cannot be allocated.
    fn compress(&self, compressor: &mut Compressor) -> Option<JobValue> {
        let raw = match &self.raw {
            JobValue::Short(bytes) => &bytes[..],
            JobValue::Long(large) => &large[..],
        };
        let mut compressed = Vec::new();
        if !compressor.compress(self.codec, raw, &mut compressed) {
            return None;
        }
        match compressed.len() <= self.inline_len_max {
            true => Some(JobValue::Short(compressed)),
            false => LargeValue::of(&compressed).ok().map(Arc::new).map(JobValue::Long),
        }
    }
}

#[cfg(test)]
mod tests {
    use velodrome_ids::Slot;

    use super::*;

    fn candidate(number: u32) -> Candidate {
        let hash = KeyHash { slot: Slot::new(1), physical_db: 0, fragment: number };
        Candidate { hash, version: Version(u64::from(number)) }
    }

    #[test]
    fn queued_and_in_flight_jobs_are_bounded() {
        let mut queue = CompressionQueue::default();
        let taken = (0..1000).filter(|number| queue.push(candidate(*number))).count();
        assert_eq!((taken, queue.len()), (COMPRESSION_QUEUE_MAX, COMPRESSION_QUEUE_MAX));
        let ids: Vec<u64> = std::iter::from_fn(|| queue.pop().map(|it| queue.begin(it))).collect();
        assert_eq!(ids.len(), COMPRESSION_JOBS_MAX);
        assert_eq!(queue.end(ids[1]), Some(candidate(1)));
        assert_eq!(queue.end(ids[1]), None, "a job completes once");
        assert_eq!(queue.pop(), Some(candidate(COMPRESSION_JOBS_MAX as u32)));
    }

    #[test]
    fn ttl_changes_are_tracked_and_rewrites_are_coalesced() {
        let mut queue = CompressionQueue::default();
        queue.push(candidate(1));
        queue.push(candidate(2));
        queue.push(Candidate { version: Version(9), ..candidate(2) });
        assert_eq!(queue.len(), 2);
        let first = queue.pop().expect("is queued");
        let id = queue.begin(first);
        queue.expiry_changed(candidate(1), Version(7));
        queue.expiry_changed(candidate(2), Version(8));
        assert_eq!(queue.end(id).map(|it| it.version), Some(Version(7)));
        assert_eq!(
            queue.pop().map(|it| it.version),
            Some(Version(9)),
            "a different version is not updated"
        );
        assert!(queue.is_idle());
    }
}
