//! The thread that compresses values which would occupy a shard for too long, and trains
//! dictionaries.
//!
//! ```text
//! shard ─► jobs ─► worker ─► results of that shard ─► its waker
//! ```
//!
//! A shard has at most `WORKER_JOBS_MAX` jobs here, so neither queue can overflow. The thread
//! starts with the first job and has a lower priority than the shards. After some idle time it
//! frees its codec contexts.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{JoinHandle, Thread};
use std::time::Duration;

use crossbeam_queue::ArrayQueue;
use parking_lot::Mutex;
use velodrome_engine::limits::WORKER_JOBS_MAX;
use velodrome_engine::{CompressionJob, CompressionResult, Compressor};
use velodrome_ids::ShardId;
use velodrome_process::clock::thread_cpu_ns;
use velodrome_tuning as tuning;

use crate::limits::COMPRESSOR_IDLE_MS_MAX;
use crate::mail::mailbox::Mailboxes;
use crate::shard::Shard;

/// The compression thread and its queues, shared by all shards.
pub(crate) struct CompressionWorker {
    jobs: ArrayQueue<(ShardId, CompressionJob)>,
    /// Indexed by shard.
    results: Vec<ArrayQueue<CompressionResult>>,
    mailboxes: Arc<Mailboxes>,
    cpu: Option<usize>,
    stopping: AtomicBool,
    thread: OnceLock<Thread>,
    handle: Mutex<Option<JoinHandle<()>>>,
}

impl CompressionWorker {
    /// A worker for this many shards, which will run on `cpu`.
    pub(crate) fn new(shards: usize, cpu: Option<usize>, mailboxes: Arc<Mailboxes>) -> Arc<Self> {
        Arc::new(Self {
            jobs: ArrayQueue::new(shards * WORKER_JOBS_MAX),
            results: (0..shards).map(|_| ArrayQueue::new(WORKER_JOBS_MAX)).collect(),
            mailboxes,
            cpu,
            stopping: AtomicBool::new(false),
            thread: OnceLock::new(),
            handle: Mutex::new(None),
        })
    }

    /// A worker for tests, which compresses only when [`CompressionWorker::compress_one`] is called.
    #[cfg(test)]
    pub(crate) fn without_thread(shards: usize, mailboxes: Arc<Mailboxes>) -> Arc<Self> {
        let worker = Self::new(shards, None, mailboxes);
        worker.thread.get_or_init(std::thread::current);
        worker
    }

    /// Takes new jobs from a shard and gives it one result. Returns whether more results are ready.
    #[inline]
    pub(crate) fn exchange(self: &Arc<Self>, shard: &mut Shard) -> bool {
        let results = &self.results[shard.env.id.index()];
        if let Some(done) = results.pop() {
            shard.store.engine_mut().finish_compression(done, shard.env.ctx.now_ms);
            shard.store.outdate_metrics(&shard.env);
        }
        if shard.store.engine().has_compression_jobs() {
            self.take_jobs(shard);
        }
        !results.is_empty()
    }

    #[cold]
    fn take_jobs(self: &Arc<Self>, shard: &mut Shard) {
        while let Some(job) = shard.store.engine_mut().next_compression_job(shard.env.ctx.now_ms) {
            assert!(self.jobs.push((shard.env.id, job)).is_ok(), "a shard's jobs are bounded");
            self.thread.get_or_init(|| self.start()).unpark();
        }
    }

    fn start(self: &Arc<Self>) -> Thread {
        let worker = Arc::clone(self);
        match std::thread::Builder::new().name("compression".into()).spawn(move || worker.run()) {
            Ok(handle) => self.handle.lock().insert(handle).thread().clone(),
            // Without the thread values just stay uncompressed.
            Err(error) => {
                tracing::warn!(%error, "the compression thread could not be started");
                std::thread::current()
            }
        }
    }

    fn run(&self) {
        if let Some(cpu) = self.cpu
            && let Err(error) = tuning::pin_current_thread(cpu)
        {
            tracing::debug!(%error, cpu, "the compression thread could not be pinned to its CPU");
        }
        if let Err(error) = tuning::lower_priority() {
            tracing::debug!(%error, "the priority of the compression thread could not be lowered");
        }
        let mut compressor = Compressor::default();
        while !self.stopping.load(Ordering::Acquire) {
            if !self.compress_one(&mut compressor) {
                self.idle(&mut compressor);
            }
        }
    }

    /// Compresses one value; returns false if there is no job.
    pub(crate) fn compress_one(&self, compressor: &mut Compressor) -> bool {
        let Some((shard, job)) = self.jobs.pop() else { return false };
        let done = job.run(compressor, thread_cpu_ns);
        let _ = self.results[shard.index()].push(done);
        if let Some(waker) = self.mailboxes.waker(shard) {
            waker.wake();
        }
        true
    }

    /// Sleeps until there may be a job. After some idle time it frees the codec contexts.
    fn idle(&self, compressor: &mut Compressor) {
        if compressor.is_empty() {
            return std::thread::park();
        }
        std::thread::park_timeout(Duration::from_millis(COMPRESSOR_IDLE_MS_MAX));
        if self.jobs.is_empty() {
            *compressor = Compressor::default();
        }
    }

    /// Stops the thread, if it runs, after its current job.
    pub(crate) fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
        if let Some(handle) = self.handle.lock().take() {
            handle.thread().unpark();
            // Even if the thread panicked, no shard needs it any more.
            let _ = handle.join();
        }
    }
}
