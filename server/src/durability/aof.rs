//! The append-only log (AOF): its thread, and the state shared with the shards.
//!
//! ```text
//! shard 0 ─► buffers of changes ─┐
//! shard 1 ─► buffers of changes ─┼─► one frame ─► file ─► fsync ─► shards release replies
//! shard 2 ─► buffers of changes ─┘
//! ```
//!
//! Each shard hands over a buffer at the end of a turn. Everything that arrives while one frame is
//! being written goes into the next, so one fsync serves all clients of all shards (group commit).
//! A buffer is never split: what a shard does in one turn is recovered atomically.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering, fence};
use std::sync::{Arc, OnceLock};
use std::thread::{JoinHandle, Thread, park, park_timeout};
use std::time::Duration;

use crossbeam_queue::ArrayQueue;
use crossbeam_utils::CachePadded;
use hashbrown::HashMap;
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
    AOF_BATCH_DELAY, AOF_QUEUED_BUFFERS_MAX, AOF_QUEUED_BYTES_MAX, DISK_FULL_RETRY,
    FRAME_BYTES_TARGET, SYNC_EVERY, SYNC_LAG_MAX,
};
use crate::mail::batch::TransactionId;
use crate::mail::mailbox::Mailboxes;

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
    /// Indexed by shard.
    queues: Vec<CachePadded<ShardQueue>>,
    mailboxes: Arc<Mailboxes>,
    /// Whether the append-only log is enabled.
    is_on: AtomicBool,
    /// Incremented by each shard when logging is enabled at run time. All shards do so together.
    enable_count: AtomicU64,
    /// The `FsyncPolicy`.
    fsync_policy: AtomicU8,
    /// The buffers that all shards have handed over.
    buffers: AtomicU64,
    /// How many of them precede the latest `CONFIG SET appendonly yes`.
    buffers_before_era: AtomicU64,
    /// Bytes that were handed over and are not in the file yet.
    queued_bytes: AtomicU64,
    /// A shard has a large buffer that it cannot hand over.
    is_backlogged: AtomicBool,
    /// When the oldest unsynced change was written; 0 if there is none.
    unsynced_since_ns: AtomicU64,
    is_disk_full: AtomicBool,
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

/// The changes of a shard in a turn.
#[derive(Debug)]
struct Buffer {
    /// Orders the buffers of all shards. When logs merge or split, a group's position passes from one
    /// shard to another, and the later record must stay last.
    number: u64,
    records: Records,
    transactions: Vec<MultiShardTransaction>,
}

/// A transaction that ends in some turn of each of its shards. All of these turns are written
/// atomically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MultiShardTransaction {
    pub(crate) transaction: TransactionId,
    /// The number of shards involved.
    pub(crate) shards: u16,
}

impl MultiShardTransaction {
    /// In place of the number of shards: another part will give it.
    pub(crate) const UNCOUNTED: u16 = u16::MAX;
    /// No transaction has this index.
    const OF_LOG: u32 = u32::MAX - 1;

    /// An entry or a round of the shared replication log, so far without parts. It has a shard's
    /// number, or else the log's.
    pub(crate) fn of_log(shard: Option<u16>, number: u64) -> Self {
        let (shard, serial) = (shard.unwrap_or(u16::MAX), number as u32);
        Self { transaction: TransactionId { shard, table_index: Self::OF_LOG, serial }, shards: 0 }
    }

    fn is_of_log(&self) -> bool {
        self.transaction.table_index == Self::OF_LOG
    }
}

/// The queue from one shard to the thread.
struct ShardQueue {
    buffers: ArrayQueue<Buffer>,
    /// How many buffers were handed over.
    submitted: AtomicU64,
    /// Empty buffers returned for reuse.
    free_buffers: ArrayQueue<Vec<u8>>,
    /// How many buffers have been synced.
    durable: AtomicU64,
}

impl Aof {
    pub(crate) fn new(
        shards: usize,
        fsync_policy: FsyncPolicy,
        mailboxes: Arc<Mailboxes>,
    ) -> Arc<Self> {
        let queue = || ShardQueue {
            buffers: ArrayQueue::new(AOF_QUEUED_BUFFERS_MAX),
            submitted: AtomicU64::new(0),
            free_buffers: ArrayQueue::new(AOF_QUEUED_BUFFERS_MAX),
            durable: AtomicU64::new(0),
        };
        Arc::new(Self {
            queues: (0..shards).map(|_| CachePadded::new(queue())).collect(),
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

    /// Queues a shard's changes for the AOF thread and leaves an empty buffer in `records`. Returns
    /// false if the queue is full.
    pub(crate) fn submit(
        &self,
        shard: u16,
        records: &mut Records,
        transactions: &mut Vec<MultiShardTransaction>,
    ) -> bool {
        if self.has_ended.load(Ordering::Relaxed) {
            // The node is stopping, and will report that changes were lost.
            records.clear();
            transactions.clear();
            return true;
        }
        let queue = &self.queues[usize::from(shard)];
        if queue.buffers.is_full() {
            self.is_backlogged.fetch_or(records.len() > FRAME_BYTES_TARGET, Ordering::Relaxed);
            return false;
        }
        let len = records.len() as u64;
        let number = self.buffers.fetch_add(1, Ordering::Relaxed);
        let buffer = Buffer {
            number,
            records: std::mem::take(records),
            transactions: std::mem::take(transactions),
        };
        assert!(queue.buffers.push(buffer).is_ok(), "only this shard fills the queue");
        queue.submitted.fetch_add(1, Ordering::Relaxed);
        *records = queue.free_buffers.pop().unwrap_or_default().into();
        self.queued_bytes.fetch_add(len, Ordering::Relaxed);
        self.wake();
        true
    }

    /// Wakes the AOF thread if it is asleep. No wake-up is lost, because the thread checks for work
    /// after setting `is_asleep`.
    fn wake(&self) {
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
        if self.enable_count.load(Ordering::SeqCst).is_multiple_of(self.queues.len() as u64) {
            self.buffers_before_era.store(self.buffers.load(Ordering::SeqCst), Ordering::SeqCst);
        }
        self.enable_count.fetch_add(1, Ordering::SeqCst);
        self.request_sync();
    }

    /// How many buffers of changes a shard has submitted to the AOF thread.
    pub(crate) fn submitted(&self, shard: u16) -> u64 {
        self.queues[usize::from(shard)].submitted.load(Ordering::Relaxed)
    }

    /// How many of a shard's submitted buffers have been fsynced.
    pub(crate) fn durable(&self, shard: u16) -> u64 {
        self.queues[usize::from(shard)].durable.load(Ordering::Acquire)
    }

    pub(crate) fn fsync_policy(&self) -> FsyncPolicy {
        let fsync_policy = self.fsync_policy.load(Ordering::Relaxed);
        let all = [FsyncPolicy::Always, FsyncPolicy::EverySec, FsyncPolicy::No];
        all.into_iter().find(|choice| *choice as u8 == fsync_policy).unwrap_or(FsyncPolicy::Always)
    }

    pub(crate) fn set_fsync_policy(&self, fsync_policy: FsyncPolicy) {
        self.fsync_policy.store(fsync_policy as u8, Ordering::Relaxed);
    }

    /// Whether writes are admitted, delayed because the disk is too slow, or rejected because it is
    /// full or has failed.
    pub(crate) fn backpressure(&self, now_ns: u64) -> Backpressure {
        if self.is_unwritable() {
            return Backpressure::Reject;
        }
        let since_ns = self.unsynced_since_ns.load(Ordering::Relaxed);
        let lag_ns = if since_ns == 0 { 0 } else { now_ns.saturating_sub(since_ns) };
        let is_lagging = self.fsync_policy() == FsyncPolicy::EverySec
            && lag_ns > (SYNC_EVERY + SYNC_LAG_MAX).as_nanos() as u64;
        let is_backlogged = self.is_backlogged.load(Ordering::Relaxed);
        match is_lagging || is_backlogged || self.queued_bytes() > AOF_QUEUED_BYTES_MAX {
            true => Backpressure::Delay,
            false => Backpressure::Admit,
        }
    }

    /// Whether the disk is full or has failed.
    pub(crate) fn is_unwritable(&self) -> bool {
        self.is_disk_full.load(Ordering::Relaxed) || self.has_ended.load(Ordering::Relaxed)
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
        let handled = self.eras.load(Ordering::SeqCst) * self.queues.len() as u64;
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
        !self.is_sync_requested.load(Ordering::SeqCst)
            && self.queues.iter().all(|queue| queue.buffers.is_empty())
    }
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
    /// Unwritten buffers by shard, oldest first.
    pending: Vec<VecDeque<Buffer>>,
    /// What goes into the next frame.
    batch: Vec<Records>,
    /// The shard that each of these comes from.
    batch_shards: Vec<usize>,
    /// How many buffers of each shard are in the file.
    written_buffers: Vec<u64>,
    synced_ns: u64,
    /// How many times logging was enabled.
    eras: u64,
    /// An fsync was requested for buffers that wait for the rest of their frame.
    owes_sync: bool,
    /// The batch has changes of an earlier era. Replaying them could restore keys that were deleted
    /// while logging was off, so a snapshot must begin after them.
    is_batch_outdated: bool,
}

impl<D: Disk> AofThread<D> {
    pub(crate) fn new(aof: Arc<Aof>, writer: Writer<D>) -> Self {
        let written_buffers = vec![0; aof.queues.len()];
        aof.next_frame.store(writer.next_frame(), Ordering::Release);
        let pending = written_buffers.iter().map(|_| VecDeque::new()).collect();
        let (batch, batch_shards) = (Vec::new(), Vec::new());
        Self {
            aof,
            writer,
            pending,
            batch,
            batch_shards,
            written_buffers,
            synced_ns: 0,
            eras: 0,
            owes_sync: false,
            is_batch_outdated: false,
        }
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
        self.sync(false)?;
        let has_written = self.written_buffers.iter().any(|count| *count > 0);
        if has_written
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
            (self.aof.enable_count.load(Ordering::SeqCst), self.written_buffers.len() as u64);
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
            self.begin_era();
        }
        let fsync_policy = self.aof.fsync_policy();
        let more = self.batch.is_empty() && self.collect_batch();
        let wrote = !self.batch.is_empty();
        let is_owed = wrote && std::mem::take(&mut self.owes_sync);
        self.owes_sync |= is_requested && self.pending.iter().any(|it| !it.is_empty());
        let is_requested = is_requested || is_owed;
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
            if std::mem::take(&mut self.is_batch_outdated) {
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
        if is_requested || is_due && (wrote || self.writer.is_unsynced()) {
            self.sync(is_requested)?;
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

    /// Collects the shards' buffers for the next AOF frame, round-robin so that no shard starves.
    /// Returns whether there is enough for another frame.
    fn collect_batch(&mut self) -> bool {
        let mut bytes = 0;
        self.aof.is_backlogged.store(false, Ordering::Relaxed);
        loop {
            let before = bytes;
            for (queue, pending) in self.aof.queues.iter().zip(&mut self.pending) {
                if let Some(buffer) = queue.buffers.pop() {
                    // The + 1 makes an empty buffer count as progress.
                    bytes += buffer.records.len() + 1;
                    pending.push_back(buffer);
                }
            }
            if bytes == before || bytes >= FRAME_BYTES_TARGET {
                break;
            }
        }
        let mut writable = Vec::new();
        for (shard, count) in self.writable_counts().into_iter().enumerate() {
            writable.extend(self.pending[shard].drain(..count).map(|buffer| (shard, buffer)));
        }
        writable.sort_by_key(|(_, buffer)| buffer.number);
        let before_era = self.aof.buffers_before_era.load(Ordering::SeqCst);
        for (shard, Buffer { number, records, .. }) in writable {
            self.is_batch_outdated |= number < before_era && !records.is_empty();
            self.batch.push(records);
            self.batch_shards.push(shard);
        }
        bytes >= FRAME_BYTES_TARGET
    }

    /// How many buffers of each shard can be written now. A multi-shard transaction must go into
    /// one frame, so it waits until all its shards have handed it over, and later changes wait
    /// behind it.
    fn writable_counts(&self) -> Vec<usize> {
        let mut counts: Vec<usize> = self.pending.iter().map(VecDeque::len).collect();
        // When stopping, the shards have exited and nothing more will arrive. Only what the shared
        // replication log has not completed is then left out, because it has no position.
        let is_stopping = self.aof.stopping.load(Ordering::SeqCst);
        loop {
            // The parts of each transaction so far, and how many it has.
            let mut parts: HashMap<TransactionId, (u16, u16)> = HashMap::new();
            let all = self.pending.iter().zip(&counts);
            let buffers = all.flat_map(|(pending, count)| pending.range(..*count));
            for entry in buffers.flat_map(|buffer| &buffer.transactions) {
                let (seen, all) = parts.entry(entry.transaction).or_insert((0, entry.shards));
                (*seen, *all) = (*seen + 1, entry.shards.min(*all));
            }
            let lacks_shards = |it: &MultiShardTransaction| {
                let (seen, all) = parts[&it.transaction];
                seen < all && (!is_stopping || it.is_of_log())
            };
            let is_incomplete = |buffer: &Buffer| buffer.transactions.iter().any(lacks_shards);
            let mut is_stable = true;
            for (pending, count) in self.pending.iter().zip(&mut counts) {
                if let Some(first) = pending.range(..*count).position(is_incomplete) {
                    (*count, is_stable) = (first, false);
                }
            }
            if is_stable {
                return counts;
            }
        }
    }

    /// Updates the counters and recycles the buffers of a batch that has been written.
    fn finish_batch(&mut self, now_ns: u64) {
        let mut bytes = 0;
        for (shard, records) in self.batch_shards.drain(..).zip(self.batch.drain(..)) {
            bytes += records.len() as u64;
            self.written_buffers[shard] += 1;
            let buffer = records.into_buffer();
            if buffer.capacity() <= AOF_BUFFER_KEPT_BYTES {
                // If the shard has enough buffers, this one is freed.
                let _ = self.aof.queues[shard].free_buffers.push(buffer);
            }
        }
        self.aof.next_frame.store(self.writer.next_frame(), Ordering::Release);
        self.aof.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.aof.written_bytes.fetch_add(bytes, Ordering::Relaxed);
        if self.aof.unsynced_since_ns.load(Ordering::Relaxed) == 0 {
            self.aof.unsynced_since_ns.store(now_ns, Ordering::Relaxed);
        }
        if self.aof.is_disk_full.swap(false, Ordering::Relaxed) {
            tracing::info!("the append-only log has disk space again: accepting writes");
        }
    }

    /// Fsyncs the AOF and publishes to each shard how many of its buffers are durable.
    fn sync(&mut self, is_requested: bool) -> io::Result<()> {
        if self.writer.is_unsynced() {
            self.writer.sync()?;
        }
        self.aof.unsynced_since_ns.store(0, Ordering::Relaxed);
        self.aof.synced_frame.store(self.writer.synced(), Ordering::Release);
        for (shard, written) in self.written_buffers.iter().enumerate() {
            let durable = &self.aof.queues[shard].durable;
            if durable.load(Ordering::Relaxed) < *written {
                durable.store(*written, Ordering::Release);
                if (is_requested || self.aof.fsync_policy() == FsyncPolicy::Always)
                    && let Some(waker) = self.aof.mailboxes.waker(shard as u16)
                {
                    waker.wake();
                }
            }
        }
        Ok(())
    }
}
