//! The append-only log (AOF): its thread, and the state shared with the shards.
//!
//! ```text
//! shards ─► entries, in the order of `log/` ─► queue ─► frame ─► file ─► fsync ─► replies
//! ```
//!
//! The queue takes whole entries, in numbered *submissions*. Everything that arrives while one frame
//! is being written goes into the next, so one fsync serves all clients of all shards (group commit).
//! No frame ends within a submission, so recovery yields a prefix of the entries.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering, fence};
use std::sync::{Arc, OnceLock};
use std::thread::{JoinHandle, Thread, park, park_timeout};
use std::time::Duration;

use crossbeam_queue::SegQueue;
use crossbeam_utils::CachePadded;
use parking_lot::Mutex;
use velodrome_config::FsyncPolicy;
use velodrome_engine::aof;
use velodrome_engine::limits::FRAME_BYTES_MAX;
use velodrome_process::clock::boot_ns;
use velodrome_process::signals;
use velodrome_process::write_timer::WriteTimer;
use velodrome_storage::disk::Disk;
use velodrome_storage::frame::Payload;
use velodrome_storage::limits::AOF_BUFFER_KEPT_BYTES;
use velodrome_storage::writer::{Writer, is_disk_full};

use crate::durability::records::Records;
use crate::limits::{
    AOF_BATCH_DELAY, AOF_FREE_BUFFERS_MAX, AOF_QUEUED_BYTES_MAX, AOF_QUEUED_BYTES_MIN,
    AOF_QUEUED_SHARE, DISK_FULL_RETRY, FRAME_BYTES_TARGET, SYNC_EVERY, SYNC_LAG_MAX,
};
use crate::mail::mailbox::Mailboxes;

/// The reply to writes that cannot be logged, with the error code that Redis uses.
pub(crate) const AOF_WRITE_ERROR: &str =
    "MISCONF Writes are rejected: the disk of the append-only log is full or has failed";

/// Backpressure from the append-only log on writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Backpressure {
    #[default]
    Admit,
    /// The disk is too slow: writes wait.
    Delay,
    /// The disk is full or has failed: writes are rejected.
    Reject,
}

/// The state of the append-only log that the shards share with its thread.
#[derive(Default)]
pub(crate) struct Aof {
    /// Each with the number of its submission.
    queue: CachePadded<Mutex<VecDeque<(u64, Buffer)>>>,
    /// Empty buffers for reuse.
    free_buffers: SegQueue<Vec<u8>>,
    /// The last submission, and the last that has been synced.
    submitted: CachePadded<AtomicU64>,
    durable: CachePadded<AtomicU64>,
    /// By shard: the first submission that it waits for, or `u64::MAX`.
    awaited: Vec<CachePadded<AtomicU64>>,
    mailboxes: Arc<Mailboxes>,
    /// Whether the append-only log is enabled.
    is_on: AtomicBool,
    /// Incremented by each shard when logging is enabled at run time. All shards do so together.
    enable_count: AtomicU64,
    /// The `FsyncPolicy`.
    fsync_policy: AtomicU8,
    /// The size of the buffers that are not in the file yet.
    queued_bytes: CachePadded<AtomicU64>,
    /// When the oldest unsynced change was written; 0 if there is none.
    unsynced_since_ns: AtomicU64,
    is_disk_full: AtomicBool,
    /// The disk hangs, and the cluster goes on without it.
    is_given_up: AtomicBool,
    /// How many times all shards have enabled logging, as processed by the thread.
    eras: AtomicU64,
    /// The number of gaps: times when logging was disabled, or the disk may have lost changes.
    gaps: AtomicU64,
    /// How many of these gaps are covered by a snapshot.
    covered_gaps: AtomicU64,
    /// The thread has exited after an error.
    has_ended: AtomicBool,
    /// The number of the next frame.
    next_frame: AtomicU64,
    /// The last synced frame.
    synced_frame: AtomicU64,
    /// An fsync has been requested.
    is_sync_requested: AtomicBool,
    /// Bytes written since the start.
    written_bytes: AtomicU64,
    pub(crate) write_timer: WriteTimer,
    is_asleep: AtomicBool,
    stopping: AtomicBool,
    thread: OnceLock<Thread>,
    handle: Mutex<Option<JoinHandle<io::Result<()>>>>,
}

/// One store's part of an entry.
#[derive(Debug)]
pub(crate) struct Buffer {
    records: Records,
    /// How many times logging had been enabled.
    era: u64,
}

/// The submission that has all changes up to some point, once their entries are in order.
pub(crate) type Mark = Arc<OnceLock<u64>>;

impl Aof {
    pub(crate) fn new(
        shards: usize,
        fsync_policy: FsyncPolicy,
        mailboxes: Arc<Mailboxes>,
    ) -> Arc<Self> {
        Arc::new(Self {
            awaited: (0..shards).map(|_| AtomicU64::new(u64::MAX).into()).collect(),
            mailboxes,
            fsync_policy: AtomicU8::new(fsync_policy as u8),
            next_frame: AtomicU64::new(1),
            ..Self::default()
        })
    }

    /// Starts the AOF thread, which continues at the writer's position.
    pub(crate) fn start<D>(self: &Arc<Self>, writer: Writer<D>) -> io::Result<()>
    where
        D: Disk + Send + 'static,
        D::File: Send,
    {
        let mut worker = AofThread::new(Arc::clone(self), writer);
        let thread = std::thread::Builder::new().name("aof".into());
        let handle = thread.spawn(move || worker.run())?;
        let stored = self.thread.set(handle.thread().clone());
        assert!(stored.is_ok(), "the thread starts once");
        *self.handle.lock() = Some(handle);
        Ok(())
    }

    /// Stops the AOF thread after it has written everything. Fails if changes may have been lost.
    pub(crate) fn stop(&self) -> io::Result<()> {
        self.stopping.store(true, Ordering::SeqCst);
        self.thread.get().into_iter().for_each(Thread::unpark);
        let handle = self.handle.lock().take();
        let result = handle.map_or(Ok(Ok(())), JoinHandle::join);
        result.unwrap_or_else(|_| Err(io::Error::other("the append-only log thread panicked")))
    }

    /// Takes records that will be submitted, if there are any. They count as queued from now on.
    #[inline]
    pub(crate) fn take(&self, records: &mut Records) -> Option<Buffer> {
        (!records.is_empty()).then(|| {
            self.queued_bytes.fetch_add(queued_size(records), Ordering::Relaxed);
            let era = self.enable_count.load(Ordering::SeqCst).div_ceil(self.awaited.len() as u64);
            let empty = self.free_buffers.pop().unwrap_or_default().into();
            Buffer { records: std::mem::replace(records, empty), era }
        })
    }

    /// Queues buffers that are recovered together, if there are any. The caller must [`Aof::wake`] it.
    pub(crate) fn submit(&self, buffers: &mut Vec<Buffer>) {
        if !buffers.is_empty() {
            let mut queue = self.queue.lock();
            let number = self.submitted.fetch_add(1, Ordering::Relaxed) + 1;
            // Without the thread, the node is stopping, and will report that changes were lost.
            let kept = buffers.drain(..).filter(|_| !self.has_ended.load(Ordering::Relaxed));
            queue.extend(kept.map(|buffer| (number, buffer)));
        }
    }

    /// Wakes the AOF thread if it is asleep. No wake-up is lost, because the thread checks for work
    /// after setting `is_asleep`.
    pub(crate) fn wake(&self) {
        fence(Ordering::SeqCst);
        if self.is_asleep.load(Ordering::Relaxed) && self.is_asleep.swap(false, Ordering::Relaxed) {
            self.thread.get().into_iter().for_each(Thread::unpark);
        }
    }

    /// Requests an fsync of all submitted changes, regardless of `--appendfsync`.
    pub(crate) fn request_sync(&self) {
        self.is_sync_requested.store(true, Ordering::SeqCst);
        self.wake();
    }

    /// The number of the last fsynced AOF frame; 0 if there is none since the last gap in the AOF.
    pub(crate) fn synced_frame(&self) -> u64 {
        self.synced_frame.load(Ordering::Acquire)
    }

    /// The number of the next frame. Earlier frames contain only changes that have already been
    /// handed over.
    pub(crate) fn next_frame(&self) -> u64 {
        self.next_frame.load(Ordering::Acquire)
    }

    /// Whether the AOF is enabled (`appendonly yes`).
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::SeqCst)
    }

    pub(crate) fn set_on(&self, is_on: bool) {
        self.is_on.store(is_on, Ordering::SeqCst);
    }

    /// Records that a shard has applied `CONFIG SET appendonly yes`.
    pub(crate) fn record_enabled(&self) {
        self.enable_count.fetch_add(1, Ordering::SeqCst);
        self.request_sync();
    }

    /// The number of the last submission.
    pub(crate) fn submitted(&self) -> u64 {
        self.submitted.load(Ordering::Relaxed)
    }

    /// The number of the last submission that has been synced.
    pub(crate) fn durable(&self) -> u64 {
        self.durable.load(Ordering::SeqCst)
    }

    /// Has a submission synced as soon as it is written, and a shard woken then.
    pub(crate) fn wake_at(&self, shard: u16, submission: u64) {
        self.awaited[usize::from(shard)].fetch_min(submission, Ordering::SeqCst);
        if self.fsync_policy() != FsyncPolicy::Always {
            self.request_sync();
        }
    }

    pub(crate) fn cancel_wake(&self, shard: u16) {
        self.awaited[usize::from(shard)].store(u64::MAX, Ordering::SeqCst);
    }

    /// The first submission that a shard waits for.
    #[inline]
    pub(crate) fn awaited(&self, shard: u16) -> Option<u64> {
        Some(self.awaited[usize::from(shard)].load(Ordering::SeqCst)).filter(|it| *it != u64::MAX)
    }

    /// Whether that has been synced, or may never be.
    #[inline]
    pub(crate) fn is_due(&self, shard: u16) -> bool {
        self.awaited(shard).is_some_and(|it| it <= self.durable() || self.is_unwritable())
    }

    /// Whether replies to writes wait for an fsync.
    #[inline]
    pub(crate) fn defers_replies(&self) -> bool {
        self.fsync_policy() == FsyncPolicy::Always && self.is_on()
    }

    pub(crate) fn fsync_policy(&self) -> FsyncPolicy {
        let fsync_policy = self.fsync_policy.load(Ordering::Relaxed);
        let all = [FsyncPolicy::Always, FsyncPolicy::EverySec, FsyncPolicy::No];
        all.into_iter().find(|choice| *choice as u8 == fsync_policy).unwrap_or(FsyncPolicy::Always)
    }

    pub(crate) fn set_fsync_policy(&self, fsync_policy: FsyncPolicy) {
        if self.fsync_policy.swap(fsync_policy as u8, Ordering::SeqCst) != fsync_policy as u8 {
            // The thread may sleep with changes that the earlier policy has left unsynced.
            self.request_sync();
        }
    }

    /// Whether writes are admitted, delayed because the disk is too slow, or rejected because it is
    /// full or has failed.
    pub(crate) fn backpressure(&self, now_ns: u64, memory_bytes_max: u64) -> Backpressure {
        if self.is_unwritable() {
            return Backpressure::Reject;
        }
        let since_ns = self.unsynced_since_ns.load(Ordering::Relaxed);
        let lag_ns = if since_ns == 0 { 0 } else { now_ns.saturating_sub(since_ns) };
        let is_lagging = self.fsync_policy() == FsyncPolicy::EverySec
            && lag_ns > (SYNC_EVERY + SYNC_LAG_MAX).as_nanos() as u64;
        let queued_bytes_max =
            (memory_bytes_max / AOF_QUEUED_SHARE).clamp(AOF_QUEUED_BYTES_MIN, AOF_QUEUED_BYTES_MAX);
        match is_lagging || self.queued_bytes() > queued_bytes_max {
            true => Backpressure::Delay,
            false => Backpressure::Admit,
        }
    }

    /// Whether writes are rejected.
    pub(crate) fn is_unwritable(&self) -> bool {
        self.is_full_or_failed() || self.is_given_up.load(Ordering::Relaxed)
    }

    pub(crate) fn is_full_or_failed(&self) -> bool {
        self.is_disk_full.load(Ordering::Relaxed) || self.has_ended.load(Ordering::Relaxed)
    }

    /// Treats a disk that hangs as one that has failed, which ends all waits for it.
    pub(crate) fn set_given_up(&self, is_given_up: bool) {
        if self.is_given_up.swap(is_given_up, Ordering::Relaxed) != is_given_up {
            self.mailboxes.wake_all();
        }
    }

    /// The number of gaps in the AOF so far: periods in which it was disabled or the disk may have
    /// lost changes. A snapshot that begins now covers them.
    pub(crate) fn gaps(&self) -> u64 {
        self.gaps.load(Ordering::SeqCst)
    }

    /// Whether the AOF is missing changes that no snapshot covers yet, so that one must replace it.
    pub(crate) fn has_gap(&self) -> bool {
        self.covered_gaps.load(Ordering::SeqCst) < self.gaps()
    }

    /// Whether replaying the append-only log would not restore all data.
    pub(crate) fn is_incomplete(&self) -> bool {
        let handled = self.eras.load(Ordering::SeqCst) * self.awaited.len() as u64;
        self.enable_count.load(Ordering::SeqCst) > handled || self.has_gap()
    }

    /// Records that a snapshot has made up for the first `gaps` periods missing from the AOF.
    pub(crate) fn cover_gaps(&self, gaps: u64) {
        self.covered_gaps.store(gaps, Ordering::SeqCst);
    }

    /// Bytes written to the AOF since the node started.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }

    /// Bytes that shards have handed over and that have not been written yet.
    pub(crate) fn queued_bytes(&self) -> u64 {
        self.queued_bytes.load(Ordering::Relaxed)
    }

    fn is_idle(&self) -> bool {
        !self.is_sync_requested.load(Ordering::SeqCst) && self.queue.lock().is_empty()
    }
}

/// The memory that records take in the queue.
fn queued_size(records: &Records) -> u64 {
    (records.len() + size_of::<(u64, Buffer)>()) as u64
}

/// What the thread has to do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextStep {
    /// Continue immediately.
    Continue,
    /// Continue after this delay.
    Pause(Duration),
    /// Sleep until a shard hands something over, or until the timeout.
    Sleep(Option<Duration>),
}

/// The thread that writes the append-only log.
pub(crate) struct AofThread<D: Disk> {
    aof: Arc<Aof>,
    writer: Writer<D>,
    /// What it has taken from the queue, for later frames.
    pending: VecDeque<(u64, Buffer)>,
    /// What goes into the next frame, with its last submission and its lowest era.
    batch: Vec<Records>,
    batch_end: u64,
    batch_era: u64,
    /// The last submission in the file.
    written: u64,
    synced_ns: u64,
    /// How many times logging was enabled.
    eras: u64,
}

impl<D: Disk> AofThread<D> {
    pub(crate) fn new(aof: Arc<Aof>, writer: Writer<D>) -> Self {
        aof.next_frame.store(writer.next_frame(), Ordering::Release);
        let (pending, batch, batch_end, batch_era, written, synced_ns, eras) = Default::default();
        Self { aof, writer, pending, batch, batch_end, batch_era, written, synced_ns, eras }
    }

    fn run(&mut self) -> io::Result<()> {
        loop {
            let stopping = self.aof.stopping.load(Ordering::SeqCst);
            self.aof.write_timer.begin();
            let outcome = self.work(boot_ns());
            self.aof.write_timer.end();
            match outcome {
                Err(error) => {
                    self.aof.has_ended.store(true, Ordering::SeqCst);
                    self.aof.mailboxes.wake_all();
                    tracing::error!(%error, "the disk may have lost changes: stopping the node");
                    signals::request_stop();
                    return Err(error);
                }
                Ok(NextStep::Continue) => {}
                Ok(_) if stopping && self.aof.is_idle() && self.batch.is_empty() => {
                    return self.end();
                }
                // The node is stopping, so do not wait for disk space.
                Ok(_) if stopping && !self.batch.is_empty() => {
                    return Err(io::ErrorKind::StorageFull.into());
                }
                Ok(NextStep::Pause(time)) if !stopping => park_timeout(time),
                Ok(NextStep::Sleep(time)) if !stopping => self.sleep(time),
                Ok(_) => {}
            }
        }
    }

    /// At shutdown, fsyncs the AOF and writes the end marker, with which recovery detects a lost
    /// tail.
    pub(crate) fn end(&mut self) -> io::Result<()> {
        self.sync()?;
        if self.written > 0
            && !self.aof.is_incomplete()
            && let Err(error) = self.writer.write_end_marker()
        {
            tracing::warn!(%error, "cannot mark the end of the append-only log: a lost tail would go undetected");
        }
        Ok(())
    }

    fn sleep(&self, time: Option<Duration>) {
        self.aof.is_asleep.store(true, Ordering::SeqCst);
        fence(Ordering::SeqCst);
        if self.aof.is_idle() && !self.aof.stopping.load(Ordering::SeqCst) {
            time.map_or_else(park, park_timeout);
        }
        self.aof.is_asleep.store(false, Ordering::SeqCst);
    }

    /// Runs one iteration of the AOF thread. Fails if changes that were acknowledged as durable may
    /// be lost, or if the disk fails again before a snapshot has replaced the AOF.
    pub(crate) fn work(&mut self, now_ns: u64) -> io::Result<NextStep> {
        match self.write(now_ns) {
            Err(error) if self.aof.fsync_policy() != FsyncPolicy::Always && !self.aof.has_gap() => {
                self.aof.gaps.fetch_add(1, Ordering::SeqCst);
                tracing::error!(%error, "the disk may have lost changes: replacing the append-only log with a snapshot");
                self.writer.start_new_file();
                Ok(NextStep::Continue)
            }
            outcome => outcome,
        }
    }

    /// Handles `CONFIG SET appendonly yes`: starts a new range of frame numbers (an era) and
    /// records a gap for the time in which the AOF was disabled. Once all shards are logging, a
    /// snapshot covers the gap.
    fn begin_era(&mut self) {
        let (enable_count, shards) =
            (self.aof.enable_count.load(Ordering::SeqCst), self.aof.awaited.len() as u64);
        while self.eras < enable_count.div_ceil(shards) {
            self.eras += 1;
            self.writer.begin_era();
            self.aof.next_frame.store(self.writer.next_frame(), Ordering::Release);
            self.aof.gaps.fetch_add(1, Ordering::SeqCst);
        }
        while self.aof.eras.load(Ordering::SeqCst) < enable_count / shards {
            self.aof.gaps.fetch_add(1, Ordering::SeqCst);
            self.aof.eras.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Writes the waiting changes as one frame, and syncs if that is due. An error means that
    /// changes may be lost.
    fn write(&mut self, now_ns: u64) -> io::Result<NextStep> {
        // Taken first, because the request also announces a new era.
        let is_requested = self.aof.is_sync_requested.swap(false, Ordering::SeqCst);
        if self.batch.is_empty() {
            // In this order, so that an era's file gets no changes of the next.
            self.collect_batch();
            self.begin_era();
        }
        let fsync_policy = self.aof.fsync_policy();
        let wrote = !self.batch.is_empty();
        let more = !self.pending.is_empty() || self.batch.len_bytes() >= FRAME_BYTES_TARGET;
        if wrote {
            match self.append_batch(fsync_policy == FsyncPolicy::Always) {
                Ok(()) => self.finish_batch(now_ns),
                Err(error) if is_disk_full(&error) => {
                    if !self.aof.is_disk_full.swap(true, Ordering::Relaxed) {
                        tracing::error!(
                            "no space left for the append-only log: rejecting writes until space is freed"
                        );
                        self.aof.mailboxes.wake_all();
                    }
                    return Ok(NextStep::Pause(DISK_FULL_RETRY));
                }
                Err(error) => return Err(error),
            }
            // Replaying changes of an earlier era could restore keys that were deleted while logging
            // was off, so a snapshot must begin after them.
            if self.batch_era < self.eras {
                self.aof.gaps.fetch_add(1, Ordering::SeqCst);
            }
        }
        let every_ns = SYNC_EVERY.as_nanos() as u64;
        let left_ns = (self.synced_ns + every_ns).saturating_sub(now_ns);
        let is_due = match fsync_policy {
            FsyncPolicy::Always => true,
            FsyncPolicy::EverySec => left_ns == 0,
            FsyncPolicy::No => false,
        };
        let is_awaited = self.served_shards(self.aof.durable()).next().is_some();
        if is_requested || is_awaited || is_due && (wrote || self.writer.is_unsynced()) {
            self.sync()?;
            self.synced_ns = now_ns;
        }
        Ok(match wrote {
            true if fsync_policy == FsyncPolicy::Always || more => NextStep::Continue,
            true => NextStep::Pause(AOF_BATCH_DELAY),
            false if fsync_policy == FsyncPolicy::EverySec && self.writer.is_unsynced() => {
                NextStep::Sleep(Some(Duration::from_nanos(left_ns)))
            }
            false => NextStep::Sleep(None),
        })
    }

    fn append_batch(&mut self, write_through: bool) -> io::Result<()> {
        let Self { batch, writer, .. } = self;
        if batch.len_bytes() <= FRAME_BYTES_MAX {
            return writer.append(batch, write_through);
        }
        // The batch exceeds the maximum frame size. Writing changes twice after an error is
        // harmless.
        for records in batch {
            if records.len() <= FRAME_BYTES_MAX {
                writer.append(records, write_through)?;
                continue;
            }
            let mut rest = &records.to_bytes()[..];
            while !rest.is_empty() {
                let (records, later) = rest.split_at(aof::fitting_len(rest));
                writer.append(records, write_through)?;
                rest = later;
            }
        }
        Ok(())
    }

    /// Collects whole submissions for the next frame.
    fn collect_batch(&mut self) {
        let mut queued = std::mem::take(&mut *self.aof.queue.lock());
        self.pending.append(&mut queued);
        let mut bytes = 0;
        self.batch_era = u64::MAX;
        while let Some((number, Buffer { records, era })) =
            self.pending.pop_front_if(|it| bytes < FRAME_BYTES_TARGET || it.0 == self.batch_end)
        {
            bytes += records.len();
            (self.batch_end, self.batch_era) = (number, era.min(self.batch_era));
            self.batch.push(records);
        }
    }

    /// Updates the counters and recycles the buffers of a batch that has been written.
    fn finish_batch(&mut self, now_ns: u64) {
        self.written = self.batch_end;
        self.aof.next_frame.store(self.writer.next_frame(), Ordering::Release);
        self.aof
            .queued_bytes
            .fetch_sub(self.batch.iter().map(queued_size).sum(), Ordering::Relaxed);
        self.aof.written_bytes.fetch_add(self.batch.len_bytes() as u64, Ordering::Relaxed);
        let free = &self.aof.free_buffers;
        let wanted = AOF_FREE_BUFFERS_MAX * self.aof.awaited.len() - free.len();
        let buffers = self.batch.drain(..).map(Records::into_buffer);
        buffers
            .filter(|it| it.capacity() <= AOF_BUFFER_KEPT_BYTES)
            .take(wanted)
            .for_each(|it| free.push(it));
        if self.aof.unsynced_since_ns.load(Ordering::Relaxed) == 0 {
            self.aof.unsynced_since_ns.store(now_ns, Ordering::Relaxed);
        }
        if self.aof.is_disk_full.swap(false, Ordering::Relaxed) {
            tracing::info!("the append-only log has disk space again: accepting writes");
        }
    }

    /// The shards that wait for a submission that is written, and was not synced.
    fn served_shards(&self, synced: u64) -> impl Iterator<Item = u16> {
        let is_served = move |it| synced < it && it <= self.written;
        (0..self.aof.awaited.len() as u16)
            .filter(move |it| self.aof.awaited(*it).is_some_and(is_served))
    }

    /// Fsyncs the AOF, and wakes the shards that have waited for that.
    fn sync(&mut self) -> io::Result<()> {
        if self.writer.is_unsynced() {
            self.writer.sync()?;
        }
        self.aof.unsynced_since_ns.store(0, Ordering::Relaxed);
        self.aof.synced_frame.store(self.writer.synced(), Ordering::Release);
        let served = self.served_shards(self.aof.durable.swap(self.written, Ordering::SeqCst));
        served.filter_map(|shard| self.aof.mailboxes.waker(shard)).for_each(|it| it.wake());
        Ok(())
    }
}
