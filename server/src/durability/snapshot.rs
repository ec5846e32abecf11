//! Snapshots: all items in one file, written while the node serves clients.
//!
//! ```text
//! shard 0 ─► buffers of items ─┐
//! shard 1 ─► buffers of items ─┴─► 00…7.new ─► fsync ─► 00…7.snapshot ─► older files removed
//! ```
//!
//! There is no fork and no pause: each shard iterates over its items, a few per turn, while writes
//! continue. The snapshot is therefore fuzzy, not point-in-time. The append-only log makes it
//! consistent: frames from 7 on are replayed after it, and the newest version of each item wins.
//! That is why a snapshot is published only once the append-only log is synced up to the turn of
//! its last item.
//!
//! Without the append-only log, each key is restored to a value that it had at some time during the
//! snapshot.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{JoinHandle, Thread, park_timeout};
use std::time::Instant;

use crossbeam_queue::ArrayQueue;
use crossbeam_utils::CachePadded;
use crossbeam_utils::atomic::AtomicCell;
use parking_lot::Mutex;
use velodrome_config::Config;
use velodrome_engine::aof::FileHeader;
use velodrome_process::clock::wall_ms;
use velodrome_protocol::resp::SimpleReply;
use velodrome_storage::disk::{
    AOF, Disk, NEW, SNAPSHOT, file_name, first_frame_of, split_aof_files,
};
use velodrome_storage::frame::{FrameBuffer, Payload};
use velodrome_storage::recovery::Recovered;

use crate::durability::aof::{Aof, Mark};
use crate::durability::records::Records;
use crate::limits::{
    AOF_GROWTH_BYTES_MAX, AOF_GROWTH_BYTES_MIN, AOF_GROWTH_DISK_SHARE, FRAME_BYTES_TARGET,
    ITEM_BUFFERS_WAITING_MAX, SAVE_CHECK_INTERVAL, SAVE_RETRY, SAVES_WAITING_MAX,
    SNAPSHOT_POLL_INTERVAL, SNAPSHOT_UNSYNCED_BYTES_MAX,
};
use crate::mail::batch::Ticket;
use crate::mail::event::ShardEvent;
use crate::mail::mailbox::Mailboxes;

/// What the snapshot thread needs from the node.
pub(crate) trait SnapshotHost: Send + Sync {
    /// The current configuration.
    fn config(&self) -> Arc<Config>;
    /// How many commands have changed data since the start.
    fn changes(&self) -> u64;
}

/// The snapshot state that the shards share with the snapshot thread.
#[derive(Default)]
pub(crate) struct Snapshots {
    /// The id of the snapshot that the shards write items for, counted from 1.
    current_id: AtomicU64,
    /// Indexed by shard.
    queues: Vec<CachePadded<ArrayQueue<ItemChunk>>>,
    mailboxes: Arc<Mailboxes>,
    aof: Option<Arc<Aof>>,
    is_requested: AtomicBool,
    is_running: AtomicBool,
    /// Items of the current snapshot may be in the wrong database or have wrong expiry times.
    is_invalidated: AtomicBool,
    /// The last snapshot failed.
    has_failed: AtomicBool,
    shutdown_mode: AtomicCell<ShutdownMode>,
    /// The SAVE or NOSAVE argument of SHUTDOWN.
    pub(crate) save_on_shutdown: OnceLock<bool>,
    /// Clients waiting for the snapshot to finish, with their shards.
    waiting: Mutex<Vec<(u16, Ticket)>>,
    pub(crate) last: LastSnapshot,
    thread: OnceLock<Thread>,
    handle: Mutex<Option<JoinHandle<Result<(), String>>>>,
}

/// Whether the node is stopping, and if so whether it saves first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ShutdownMode {
    #[default]
    Running,
    /// Nothing more is written.
    NoSave,
    /// A final snapshot is written. Meanwhile clients can only read.
    Save,
}

/// Statistics of the last snapshot.
#[derive(Debug, Default)]
pub(crate) struct LastSnapshot {
    /// Wall time of its end; 0 if there was none.
    pub(crate) wall_ms: AtomicU64,
    pub(crate) bytes: AtomicU64,
    pub(crate) took_ms: AtomicU64,
    /// The snapshots completed since the start.
    pub(crate) count: AtomicU64,
    /// How many commands had changed data when it began, since the start of the node.
    changes: AtomicU64,
    /// The size of the append-only log at that time.
    aof_bytes: AtomicU64,
}

/// A chunk of one shard's items.
#[derive(Debug)]
pub(crate) struct ItemChunk {
    /// The id of their snapshot.
    pub(crate) snapshot: u64,
    pub(crate) items: Records,
    /// Set on the last chunk: how far the append-only log must be durable.
    pub(crate) end: Option<Mark>,
}

/// The error that a snapshot is already in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AlreadyRunning;

impl Snapshots {
    pub(crate) fn new(
        shards: usize,
        aof: Option<Arc<Aof>>,
        mailboxes: Arc<Mailboxes>,
    ) -> Arc<Self> {
        let queue = || CachePadded::new(ArrayQueue::new(ITEM_BUFFERS_WAITING_MAX));
        let queues = (0..shards).map(|_| queue()).collect();
        Arc::new(Self { queues, mailboxes, aof, ..Self::default() })
    }

    /// Starts the snapshot thread, which calls `open` to get its disk.
    pub(crate) fn start<D: Disk>(
        self: &Arc<Self>,
        open: impl FnOnce() -> D + Send + 'static,
        recovered: &Recovered,
        disk_bytes: u64,
        host: Arc<dyn SnapshotHost>,
    ) -> io::Result<()> {
        let growth_min =
            (disk_bytes / AOF_GROWTH_DISK_SHARE).clamp(AOF_GROWTH_BYTES_MIN, AOF_GROWTH_BYTES_MAX);
        self.last.bytes.store(recovered.snapshot_bytes, Ordering::Relaxed);
        let old_bytes = recovered.aof_bytes;
        // Damaged files that were accepted at startup must be replaced.
        self.is_requested.store(recovered.damage.is_some(), Ordering::SeqCst);
        let (shared, next_frame) = (Arc::clone(self), recovered.next);
        let thread = std::thread::Builder::new().name("snapshots".into());
        let handle = thread.spawn(move || {
            SnapshotThread::new(shared, open(), next_frame).run(&*host, old_bytes, growth_min)
        })?;
        let stored = self.thread.set(handle.thread().clone());
        assert!(stored.is_ok(), "the thread starts once");
        *self.handle.lock() = Some(handle);
        Ok(())
    }

    /// Stops the snapshot thread. It writes a final snapshot if SHUTDOWN or the `--save` rules
    /// require one, or if the append-only log is incomplete. The shards must still be running.
    pub(crate) fn stop(&self, host: &dyn SnapshotHost) -> Result<(), String> {
        let by_default = match self.aof() {
            Some(aof) => aof.is_incomplete(),
            None => !host.config().save.0.is_empty(),
        };
        let save = self.save_on_shutdown.get().copied().unwrap_or(by_default);
        self.shutdown_mode.store(if save { ShutdownMode::Save } else { ShutdownMode::NoSave });
        self.thread.get().into_iter().for_each(Thread::unpark);
        let handle = self.handle.lock().take();
        let result = handle.map_or(Ok(Ok(())), JoinHandle::join);
        result.unwrap_or_else(|_| Err("the snapshot thread panicked".into()))
    }

    /// The append-only log, if it is enabled.
    fn aof(&self) -> Option<&Arc<Aof>> {
        self.aof.as_ref().filter(|aof| aof.is_on())
    }

    /// Whether the shutdown snapshot is being written, during which clients can only read.
    pub(crate) fn is_final(&self) -> bool {
        self.shutdown_mode.load() == ShutdownMode::Save
    }

    /// How many commands have changed data since the last snapshot began.
    pub(crate) fn changes(&self, host: &dyn SnapshotHost) -> u64 {
        host.changes().saturating_sub(self.last.changes.load(Ordering::Relaxed))
    }

    /// Requests a background snapshot, as BGSAVE does.
    pub(crate) fn request(&self) -> Result<(), AlreadyRunning> {
        if self.is_running() || self.is_requested.swap(true, Ordering::SeqCst) {
            return Err(AlreadyRunning);
        }
        self.thread.get().into_iter().for_each(Thread::unpark);
        Ok(())
    }

    /// SAVE: requests a snapshot, and a reply to `ticket` on this shard when it is done.
    pub(crate) fn request_with_reply(
        &self,
        shard: u16,
        ticket: Ticket,
    ) -> Result<(), AlreadyRunning> {
        let mut waiting = self.waiting.lock();
        if waiting.len() >= SAVES_WAITING_MAX {
            return Err(AlreadyRunning);
        }
        self.request()?;
        waiting.push((shard, ticket));
        Ok(())
    }

    /// Whether a snapshot is in progress or has been requested.
    pub(crate) fn is_running(&self) -> bool {
        self.is_running.load(Ordering::SeqCst) || self.is_requested.load(Ordering::SeqCst)
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }

    /// Invalidates the current snapshot, because SWAPDB has run on a shard and is not logged.
    pub(crate) fn invalidate(&self) {
        self.is_invalidated.store(true, Ordering::SeqCst);
    }

    /// Requests a fresh snapshot, because a clock step has made the expiry times on disk wrong.
    pub(crate) fn restart(&self) {
        self.is_invalidated.store(true, Ordering::SeqCst);
        // A snapshot in progress restarts by itself.
        let _ = self.request();
    }

    /// The id of the snapshot that the shards write items for.
    pub(crate) fn current_id(&self) -> u64 {
        self.current_id.load(Ordering::Acquire)
    }

    /// Whether this shard's queue can take more items. If not, the shard is woken when it can.
    pub(crate) fn has_capacity(&self, shard: u16) -> bool {
        !self.queues[usize::from(shard)].is_full()
    }

    /// Queues a chunk of a shard's items for the snapshot thread.
    pub(crate) fn submit(&self, shard: u16, chunk: ItemChunk) {
        let pushed = self.queues[usize::from(shard)].push(chunk);
        assert!(pushed.is_ok(), "the shard checked for capacity");
        self.thread.get().into_iter().for_each(Thread::unpark);
    }

    /// Whether a `--save` rule is due. The last snapshot is `age_s` old.
    fn is_due(&self, host: &dyn SnapshotHost, age_s: u64) -> bool {
        let rules = &host.config().save.0;
        rules.iter().any(|rule| age_s >= rule.seconds && self.changes(host) >= rule.changes)
    }

    /// Whether an AOF rewrite is due: a snapshot replaces the AOF once that has grown large or is
    /// missing changes.
    fn must_replace_aof(&self, aof_bytes: u64, growth_min: u64) -> bool {
        let Some(aof) = self.aof() else { return false };
        let grown = aof_bytes.saturating_sub(self.last.aof_bytes.load(Ordering::Relaxed));
        aof.has_gap() || grown >= growth_min.max(self.last.bytes.load(Ordering::Relaxed))
    }

    /// Records the outcome of a snapshot and replies to the clients waiting in SAVE.
    fn report_outcome(&self, outcome: Result<(), String>) {
        self.has_failed.store(outcome.is_err(), Ordering::Relaxed);
        let waiting = {
            // Requests from now on wait for the next snapshot.
            let mut waiting = self.waiting.lock();
            self.is_running.store(false, Ordering::SeqCst);
            std::mem::take(&mut *waiting)
        };
        let explain = |reason| format!("The snapshot could not be written: {reason}");
        let outcome = outcome.map(|()| SimpleReply::Ok).map_err(explain);
        for (shard, ticket) in waiting {
            let reply = ShardEvent::Reply { ticket, outcome: outcome.clone() };
            if self.mailboxes.notify(shard, reply).is_err() {
                tracing::error!(shard, "cannot reply to SAVE: the shard's event queue is full");
            }
        }
    }
}

/// The thread that writes snapshots.
pub(crate) struct SnapshotThread<D: Disk> {
    shared: Arc<Snapshots>,
    disk: D,
    /// The snapshot's frame number if there is no append-only log.
    next_frame: u64,
    current: Option<InProgress<D::File>>,
}

/// The snapshot that is being written.
struct InProgress<F> {
    file: F,
    run_id: u64,
    /// The snapshot covers all append-only log frames before this one.
    first_frame: u64,
    /// The number of its own next frame.
    next_frame: u64,
    offset: u64,
    synced_offset: u64,
    frame: FrameBuffer,
    /// How many gaps in the append-only log it covers.
    gaps: u64,
    /// Each shard's `ItemChunk::end`, once its last chunk has arrived.
    ends: Vec<Option<Mark>>,
}

/// The outcome of one step of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Some work was done.
    Progressed,
    /// Waiting for the shards or the append-only log.
    Waiting,
    /// The snapshot is complete and durable.
    Published,
}

impl<D: Disk> SnapshotThread<D> {
    pub(crate) fn new(shared: Arc<Snapshots>, disk: D, next_frame: u64) -> Self {
        Self { shared, disk, next_frame, current: None }
    }

    /// The snapshot thread's loop: writes a snapshot whenever one is requested or due, until the
    /// node stops.
    fn run(
        &mut self,
        host: &dyn SnapshotHost,
        old_aof_bytes: u64,
        growth_min: u64,
    ) -> Result<(), String> {
        let mut is_final = false;
        let (mut began, mut failed_at) = ((Instant::now(), 0, 0), None::<Instant>);
        let mut saved_at = Instant::now();
        loop {
            let shared = Arc::clone(&self.shared);
            if shared.shutdown_mode.load() == ShutdownMode::NoSave {
                self.abandon();
                return Ok(());
            }
            // A snapshot in progress may lack the latest changes.
            let begins_final = !is_final && shared.is_final();
            if begins_final {
                is_final = true;
                self.abandon();
            }
            let aof_bytes =
                old_aof_bytes + shared.aof.as_ref().map_or(0, |aof| aof.written_bytes());
            let backs_off = failed_at.is_some_and(|at| at.elapsed() < SAVE_RETRY);
            let is_due = || {
                !backs_off
                    && (shared.is_due(host, saved_at.elapsed().as_secs())
                        || shared.must_replace_aof(aof_bytes, growth_min))
            };
            let mut step = Ok(());
            if begins_final
                || !self.is_busy() && (shared.is_requested.load(Ordering::SeqCst) || is_due())
            {
                began = (Instant::now(), host.changes(), aof_bytes);
                step = getrandom::u64().map_err(io::Error::other).and_then(|run| self.begin(run));
            }
            match step.and_then(|()| self.work()) {
                Ok(Step::Progressed) => {}
                Ok(Step::Waiting) if self.is_busy() => park_timeout(SNAPSHOT_POLL_INTERVAL),
                Ok(Step::Waiting) => park_timeout(SAVE_CHECK_INTERVAL),
                Ok(Step::Published) => {
                    let (at, changes, aof_bytes) = began;
                    let took_ms = at.elapsed().as_millis() as u64;
                    shared.last.took_ms.store(took_ms, Ordering::Relaxed);
                    shared.last.count.fetch_add(1, Ordering::Relaxed);
                    shared.last.changes.store(changes, Ordering::Relaxed);
                    shared.last.aof_bytes.store(aof_bytes, Ordering::Relaxed);
                    shared.last.wall_ms.store(wall_ms(), Ordering::Relaxed);
                    (saved_at, failed_at) = (Instant::now(), None);
                    let bytes = shared.last.bytes.load(Ordering::Relaxed);
                    tracing::info!(took_ms, bytes, "snapshot written");
                    shared.report_outcome(Ok(()));
                    if is_final {
                        return Ok(());
                    }
                }
                Err(error) => {
                    tracing::error!(%error, "cannot write a snapshot; keeping the previous one");
                    self.abandon();
                    failed_at = Some(Instant::now());
                    shared.report_outcome(Err(error.to_string()));
                    if is_final {
                        return Err(error.to_string());
                    }
                }
            }
        }
    }

    /// Begins a snapshot and wakes the shards to write their items. `run_id` must be random.
    pub(crate) fn begin(&mut self, run_id: u64) -> io::Result<()> {
        self.shared.is_running.store(true, Ordering::SeqCst);
        self.shared.is_requested.store(false, Ordering::SeqCst);
        self.shared.is_invalidated.store(false, Ordering::SeqCst);
        // Everything that the shards have logged so far is also in their memory.
        let gaps = self.shared.aof.as_ref().map_or(0, |aof| aof.gaps());
        let first = self.shared.aof.as_ref().map_or(self.next_frame, |aof| aof.next_frame());
        let file = self.disk.create(&file_name(first, NEW))?;
        let header = FileHeader { run_id, first_frame: first }.encode();
        self.disk.write(&file, 0, &header)?;
        self.current = Some(InProgress {
            file,
            run_id,
            first_frame: first,
            next_frame: 1,
            offset: header.len() as u64,
            synced_offset: 0,
            frame: FrameBuffer::default(),
            gaps,
            ends: vec![None; self.shared.queues.len()],
        });
        self.shared.current_id.fetch_add(1, Ordering::Release);
        self.shared.mailboxes.wake_all();
        Ok(())
    }

    /// Writes the items that the shards have queued, and publishes the snapshot once it is
    /// complete.
    pub(crate) fn work(&mut self) -> io::Result<Step> {
        let Self { shared, disk, current: Some(current), .. } = self else {
            return Ok(Step::Waiting);
        };
        let current_id = shared.current_id();
        let (mut items, mut len) = (Vec::new(), 0);
        for (shard, queue) in shared.queues.iter().enumerate() {
            while len < FRAME_BYTES_TARGET
                && let Some(chunk) = queue.pop()
            {
                if chunk.snapshot == current_id {
                    len += chunk.items.len();
                    items.push(chunk.items);
                    current.ends[shard] = chunk.end;
                }
            }
        }
        if len > 0 {
            shared.mailboxes.wake_all();
            current.write_frame(disk, &items, 0)?;
            return Ok(Step::Progressed);
        }
        if current.ends.contains(&None) {
            return Ok(Step::Waiting);
        }
        let lags = |aof: &&Arc<Aof>| {
            current.ends.iter().flatten().any(|end| end.get().is_none_or(|it| aof.durable() < *it))
        };
        if let Some(aof) = shared.aof().filter(lags) {
            if shared.is_final() && aof.is_unwritable() {
                return Err(io::ErrorKind::StorageFull.into());
            }
            aof.request_sync();
            return Ok(Step::Waiting);
        }
        let synced_frame = shared.aof().map_or(0, |aof| aof.synced_frame());
        // After a new gap, the append-only log does not continue this snapshot.
        let has_gap = shared.aof.as_ref().is_some_and(|aof| aof.gaps() != current.gaps);
        if has_gap || shared.is_invalidated.load(Ordering::SeqCst) {
            shared.is_requested.store(true, Ordering::SeqCst);
            self.abandon();
            return Ok(Step::Progressed);
        }
        self.publish(synced_frame)?;
        Ok(Step::Published)
    }

    /// Renames the snapshot to its final name and removes the files that it replaces. `needed` is
    /// the last append-only log frame required to make it consistent.
    fn publish(&mut self, needed: u64) -> io::Result<()> {
        let Self { disk, current: Some(current), .. } = self else { return Ok(()) };
        // An empty frame marks the snapshot as complete.
        current.write_frame(disk, &b""[..], needed)?;
        disk.sync(&current.file)?;
        let (first, gaps) = (current.first_frame, current.gaps);
        disk.rename(&file_name(first, NEW), &file_name(first, SNAPSHOT))?;
        disk.sync_dir()?;
        self.shared.last.bytes.store(current.offset, Ordering::Relaxed);
        self.current = None;
        self.shared.aof.iter().for_each(|aof| aof.cover_gaps(gaps));
        let names = disk.names()?;
        let (replaced, _) = split_aof_files(&names, first);
        replaced.iter().try_for_each(|aof| disk.remove(&file_name(*aof, AOF)))?;
        let snapshots = names.iter().filter_map(|name| first_frame_of(name, SNAPSHOT));
        for snapshot in snapshots.filter(|other| *other < first) {
            disk.remove(&file_name(snapshot, SNAPSHOT))?;
        }
        Ok(())
    }

    /// Whether a snapshot is being written.
    pub(crate) fn is_busy(&self) -> bool {
        self.current.is_some()
    }

    /// Abandons the snapshot in progress.
    ///
    /// A snapshot must not outlive a gap in the AOF (a disk failure, or the AOF turned off and on):
    /// it would refer to frames of another sequence.
    pub(crate) fn abandon(&mut self) {
        self.shared.current_id.fetch_add(1, Ordering::Release);
        if let Some(current) = self.current.take()
            && let Err(error) = self.disk.remove(&file_name(current.first_frame, NEW))
        {
            tracing::warn!(%error, "cannot remove an unfinished snapshot; the next start will remove it");
        }
    }
}

impl<F> InProgress<F> {
    fn write_frame<D: Disk<File = F>>(
        &mut self,
        disk: &D,
        items: &(impl Payload + ?Sized),
        synced_frame: u64,
    ) -> io::Result<()> {
        self.frame.write(items, (self.run_id, self.next_frame, synced_frame), |bytes| {
            disk.write(&self.file, self.offset, bytes)?;
            self.offset += bytes.len() as u64;
            // Sync incrementally, so that the append-only log's fsyncs never wait for much data.
            if self.offset - self.synced_offset >= SNAPSHOT_UNSYNCED_BYTES_MAX {
                disk.sync(&self.file)?;
                self.synced_offset = self.offset;
            }
            Ok(())
        })?;
        self.next_frame += 1;
        Ok(())
    }
}
