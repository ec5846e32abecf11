//! The append-only log (AOF): the state that the shards share with its threads.
//!
//! ```text
//! shards ─► entries, in the order of `log/` ─► queue ─► frame ─► file ─► fsync
//!                                                                 └─► replies ◄─┘ with `always`
//! ```
//!
//! The queue takes whole entries, in *submissions*. Everything that arrives while one frame is being
//! written goes into the next, so one write or fsync serves all clients of all shards (group commit).
//! No frame ends within a submission, so recovery yields a prefix of the entries.
//!
//! The number of a submission is the offset of the node's log up to which it goes. So a shard knows what
//! its replies wait for as soon as it has appended their entry.
//!
//! | file | |
//! |---|---|
//! | `progress.rs` | the submissions that are written and synced, and who waits for them |
//! | `writer.rs` | frames and fsyncs, on whichever thread |
//! | `threads.rs` | the threads that do what the shards leave to them |

mod progress;
pub(crate) mod threads;
pub(crate) mod writer;

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicU8, AtomicU64, Ordering, fence};
use std::sync::{Arc, OnceLock};
use std::task::Waker;
use std::time::Duration;

use crossbeam_queue::SegQueue;
use crossbeam_utils::CachePadded;
use parking_lot::Mutex;
use velodrome_atomics::ShardSet;
use velodrome_config::FsyncPolicy;
use velodrome_ids::ShardId;
use velodrome_process::write_timer::WriteTimer;
use velodrome_storage::frame::Payload;
use velodrome_storage::limits::AOF_BUFFER_KEPT_BYTES;
use velodrome_storage::writer::Cut;

pub(crate) use self::progress::Durability;
use self::progress::Progress;
use crate::durability::records::{Buffer, Records, queued_bytes_max};
use crate::limits::{AOF_FREE_BUFFERS_MAX, DISK_QUEUE_BYTES_MIN, SYNC_EVERY, SYNC_LAG_MAX};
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

/// The state of the append-only log that the shards share with its threads. What each frame changes is
/// padded, because every turn reads the rest.
#[derive(Default)]
pub(crate) struct Aof {
    shards: u64,
    queue: CachePadded<Mutex<VecDeque<Queued>>>,
    /// Empty buffers for reuse.
    free_buffers: SegQueue<Vec<u8>>,
    /// The last submission.
    submitted: CachePadded<AtomicU64>,
    progress: Progress,
    /// Submissions up to this one are synced at once, whatever `appendfsync` says.
    wanted_synced: AtomicU64,
    /// Set once the data is loaded.
    writer: OnceLock<Arc<dyn SharedWriter>>,
    /// Whether the append-only log is enabled.
    is_on: AtomicBool,
    /// Incremented by each shard when logging is enabled at run time. All shards do so together.
    enable_count: AtomicU64,
    /// The `FsyncPolicy`.
    fsync_policy: AtomicU8,
    /// The size of the buffers that are not in the file yet.
    queued_bytes: CachePadded<AtomicU64>,
    /// Above 0 while that size may delay writes. Each turn reads this instead, as it seldom changes.
    long_queues: AtomicIsize,
    /// When the oldest unsynced change was written; 0 if there is none.
    unsynced_since_ns: AtomicU64,
    is_disk_full: AtomicBool,
    /// The disk hangs, and the cluster goes on without it.
    is_given_up: AtomicBool,
    /// How many times all shards have enabled logging, as processed by the writer.
    eras: AtomicU64,
    /// The number of gaps: times when logging was disabled, or the disk may have lost changes.
    gaps: AtomicU64,
    /// How many of these gaps are covered by a snapshot.
    covered_gaps: AtomicU64,
    /// The AOF thread has exited after an error.
    has_ended: AtomicBool,
    /// The number of the next frame.
    next_frame: CachePadded<AtomicU64>,
    /// The last synced frame.
    synced_frame: AtomicU64,
    /// Bytes written since the start.
    written_bytes: CachePadded<AtomicU64>,
    write_timer: CachePadded<WriteTimer>,
    fsync_timer: WriteTimer,
    /// The AOF thread must begin an era, or handle an error of another thread.
    needs_attention: AtomicBool,
    is_asleep: AtomicBool,
    is_stopping: AtomicBool,
    thread: OnceLock<Waker>,
    fsync_thread: OnceLock<Waker>,
}

/// Records in the queue. Without any, it only moves the offset.
struct Queued {
    submission: u64,
    /// How many times logging had been enabled.
    era: u64,
    records: Records,
}

/// What other threads than the AOF's own do with its writer, whatever the disk.
trait SharedWriter: Send + Sync {
    /// Writes what is queued, if that is quick. Returns false if the AOF thread must do it.
    fn write_as_shard(&self, aof: &Aof, served: &mut ShardSet) -> bool;
    /// See [`Aof::cut`].
    fn cut(&self, aof: &Aof) -> io::Result<Cut>;
}

/// While this stays the same, an AOF that is on gets every change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Continuity {
    /// All shards log their changes.
    pub(crate) is_on: bool,
    /// The gaps so far, which a snapshot that begins now covers.
    pub(crate) gaps: u64,
    enable_count: u64,
}

impl Aof {
    /// `clock` times the writes, in nanoseconds.
    pub(crate) fn new(
        shards: usize,
        fsync_policy: FsyncPolicy,
        mailboxes: Arc<Mailboxes>,
        clock: fn() -> u64,
    ) -> Arc<Self> {
        Arc::new(Self {
            shards: shards as u64,
            progress: Progress::new(shards, mailboxes),
            fsync_policy: AtomicU8::new(fsync_policy as u8),
            next_frame: AtomicU64::new(1).into(),
            write_timer: WriteTimer::new(clock).into(),
            fsync_timer: WriteTimer::new(clock),
            ..Self::default()
        })
    }

    /// How many times logging has been enabled, for [`Buffer::era`].
    #[inline]
    pub(crate) fn era(&self) -> u64 {
        self.enable_count.load(Ordering::SeqCst).div_ceil(self.shards)
    }

    /// Empty records, with the memory of some that have been written.
    pub(crate) fn empty_records(&self) -> Records {
        self.free_buffers.pop().unwrap_or_default().into()
    }

    /// Counts a buffer as queued, if it will be submitted.
    pub(crate) fn count_queued(&self, buffer: &Buffer) {
        if buffer.era.is_some() {
            self.add_queued_bytes(queued_size(&buffer.records));
        }
    }

    fn add_queued_bytes(&self, bytes: i64) {
        let before = self.queued_bytes.fetch_add(bytes.cast_unsigned(), Ordering::Relaxed);
        let [was_long, is_long] =
            [before, before.wrapping_add_signed(bytes)].map(|it| it > DISK_QUEUE_BYTES_MIN);
        if was_long != is_long {
            self.long_queues.fetch_add(if is_long { 1 } else { -1 }, Ordering::Relaxed);
        }
    }

    /// Queues counted buffers that are recovered together. There may be none, if only replies wait for
    /// the offset. The caller must then call [`Aof::write_or_wake`].
    pub(crate) fn submit(&self, submission: u64, buffers: &mut Vec<Buffer>) {
        let mut queue = self.queue.lock();
        assert!(self.submitted.swap(submission, Ordering::SeqCst) < submission, "offsets ascend");
        if self.has_ended.load(Ordering::Relaxed) {
            // Without the thread, the node is stopping, and will report that changes were lost.
            return buffers.clear();
        }
        if buffers.is_empty() {
            // Bare offsets must not pile up while the disk is full.
            queue.pop_back_if(|it| it.records.is_empty());
            queue.push_back(Queued { submission, era: u64::MAX, records: Records::default() });
        }
        queue.extend(buffers.drain(..).map(|Buffer { records, era, .. }| Queued {
            submission,
            era: era.expect("it is for the AOF"),
            records,
        }));
    }

    /// Writes what is queued on this shard's thread, or else has the AOF thread write it. Returns the
    /// shards that the caller must wake, because it has written what they wait for.
    pub(crate) fn write_or_wake(&self) -> ShardSet {
        let mut served = ShardSet::default();
        let writer = self.writer.get().filter(|_| self.fsync_policy() != FsyncPolicy::Always);
        if !writer.is_some_and(|it| it.write_as_shard(self, &mut served)) {
            self.wake();
        }
        served
    }

    /// Wakes the AOF thread if it is asleep. No wake-up is lost, because the thread checks for work
    /// after setting `is_asleep`.
    fn wake(&self) {
        fence(Ordering::SeqCst);
        if self.is_asleep.load(Ordering::Relaxed) && self.is_asleep.swap(false, Ordering::Relaxed) {
            self.thread.get().into_iter().for_each(Waker::wake_by_ref);
        }
    }

    fn request_attention(&self) {
        self.needs_attention.store(true, Ordering::SeqCst);
        self.wake();
    }

    /// Has a submission synced as soon as it is written, whatever `appendfsync` says.
    pub(crate) fn request_sync(&self, submission: u64) {
        self.wanted_synced.fetch_max(submission, Ordering::SeqCst);
        self.wake_for_fsync();
    }

    fn wake_for_fsync(&self) {
        let synced = self.reached(Durability::Synced);
        if self.wanted_synced.load(Ordering::SeqCst) > synced
            && self.reached(Durability::Written) > synced
        {
            self.fsync_thread.get().into_iter().for_each(Waker::wake_by_ref);
        }
    }

    /// Prepares for a snapshot that begins now. All that has been logged is also in the stores.
    pub(crate) fn cut(&self) -> io::Result<Cut> {
        self.writer.get().expect("snapshots start after the AOF").cut(self)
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
        self.request_attention();
    }

    /// The number of the last submission.
    pub(crate) fn submitted(&self) -> u64 {
        self.submitted.load(Ordering::SeqCst)
    }

    /// The last submission that is so durable.
    #[inline]
    pub(crate) fn reached(&self, durability: Durability) -> u64 {
        self.progress.reached(durability)
    }

    /// Whether all submissions are in the file.
    pub(crate) fn is_written(&self) -> bool {
        self.reached(Durability::Written) >= self.submitted()
    }

    /// Has a shard woken once a submission is so durable.
    pub(crate) fn wake_at(&self, shard: ShardId, durability: Durability, submission: u64) {
        self.progress.wake_at(shard, durability, submission);
        if durability == Durability::Synced {
            self.request_sync(submission);
        }
    }

    pub(crate) fn cancel_wake(&self, shard: ShardId) {
        self.progress.cancel_wake(shard);
    }

    /// Whether a shard waits for a submission.
    #[inline]
    pub(crate) fn is_awaited_by(&self, shard: ShardId) -> bool {
        self.progress.is_awaited_by(shard)
    }

    /// Whether such a wait is over, or may never be.
    #[inline]
    pub(crate) fn is_due(&self, shard: ShardId) -> bool {
        self.is_awaited_by(shard) && (self.progress.has_served(shard) || self.is_unwritable())
    }

    /// How durable a write is when it is acknowledged; `None` while the AOF is off.
    #[inline]
    pub(crate) fn promise(&self) -> Option<Durability> {
        self.is_on().then(|| match self.fsync_policy() {
            FsyncPolicy::Always => Durability::Synced,
            FsyncPolicy::EverySec | FsyncPolicy::No => Durability::Written,
        })
    }

    pub(crate) fn fsync_policy(&self) -> FsyncPolicy {
        let fsync_policy = self.fsync_policy.load(Ordering::Relaxed);
        let all = [FsyncPolicy::Always, FsyncPolicy::EverySec, FsyncPolicy::No];
        all.into_iter().find(|choice| *choice as u8 == fsync_policy).unwrap_or(FsyncPolicy::Always)
    }

    pub(crate) fn set_fsync_policy(&self, fsync_policy: FsyncPolicy) {
        if self.fsync_policy.swap(fsync_policy as u8, Ordering::SeqCst) != fsync_policy as u8 {
            // The earlier policy may have left changes unsynced.
            self.request_sync(self.submitted());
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
        let is_full = self.long_queues.load(Ordering::Relaxed) > 0
            && self.queued_bytes() > queued_bytes_max(memory_bytes_max);
        match is_lagging || is_full {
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
            self.progress.wake_all();
        }
    }

    fn set_disk_full(&self, is_full: bool) {
        if self.is_disk_full.load(Ordering::Relaxed) == is_full {
            return;
        }
        self.is_disk_full.store(is_full, Ordering::SeqCst);
        match is_full {
            true => tracing::error!(
                "no space left for the append-only log: rejecting writes until space is freed"
            ),
            false => tracing::info!("the append-only log has disk space again: accepting writes"),
        }
        self.progress.wake_all();
    }

    /// Whether the AOF thread has given up on the disk, and is stopping the node.
    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::SeqCst)
    }

    /// How long the write or fsync in progress has taken so far.
    pub(crate) fn busy_time(&self) -> Duration {
        self.write_timer.elapsed().max(self.fsync_timer.elapsed())
    }

    /// The longest recent write or fsync of those that replies wait for.
    pub(crate) fn recent_delay(&self) -> Duration {
        match self.promise() {
            None => Duration::ZERO,
            Some(Durability::Written) => self.write_timer.recent_peak(),
            Some(Durability::Synced) => {
                self.write_timer.recent_peak() + self.fsync_timer.recent_peak()
            }
        }
    }

    /// The slowest write or fsync since the last call, in microseconds.
    pub(crate) fn take_slowest_us(&self) -> u64 {
        self.write_timer.take_slowest_us().max(self.fsync_timer.take_slowest_us())
    }

    pub(crate) fn continuity(&self) -> Continuity {
        let enable_count = self.enable_count.load(Ordering::SeqCst);
        let is_on = self.is_on() && enable_count.is_multiple_of(self.shards);
        Continuity { is_on, gaps: self.gaps.load(Ordering::SeqCst), enable_count }
    }

    /// Whether the AOF is missing changes that no snapshot covers yet, so that one must replace it.
    pub(crate) fn has_gap(&self) -> bool {
        self.covered_gaps.load(Ordering::SeqCst) < self.gaps.load(Ordering::SeqCst)
    }

    /// Whether replaying the append-only log would not restore all data.
    pub(crate) fn is_incomplete(&self) -> bool {
        let handled = self.eras.load(Ordering::SeqCst) * self.shards;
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

    /// Counts a batch as written, and keeps its buffers for reuse.
    fn recycle(&self, batch: &mut Vec<Records>) {
        self.add_queued_bytes(-batch.iter().map(queued_size).sum::<i64>());
        self.written_bytes.fetch_add(batch.len_bytes() as u64, Ordering::Relaxed);
        let wanted = AOF_FREE_BUFFERS_MAX * self.shards as usize - self.free_buffers.len();
        let buffers = batch.drain(..).map(Records::into_buffer);
        let kept = buffers.filter(|it| it.capacity() <= AOF_BUFFER_KEPT_BYTES).take(wanted);
        kept.for_each(|it| self.free_buffers.push(it));
    }
}

/// The memory that records take in the queue.
fn queued_size(records: &Records) -> i64 {
    (records.len() + size_of::<Queued>()) as i64
}
