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
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread::{JoinHandle, Thread, park_timeout};
use std::time::Instant;

use crossbeam_queue::ArrayQueue;
use crossbeam_utils::CachePadded;
use velodrome_config::Config;
use velodrome_engine::log::{self, FRAME_HEAD_LEN, FileHead};
use velodrome_process::clock::wall_ms;
use velodrome_protocol::resp::Done;
use velodrome_storage::disk::{Disk, LOG, NEW, SNAPSHOT, first_of, name_of};
use velodrome_storage::limits::LOG_BUFFER_KEPT_BYTES;
use velodrome_storage::recovery::Recovered;

use crate::durability::log::{Log, Pace};
use crate::durability::records::Records;
use crate::limits::{
    FRAME_BYTES_WANTED, ITEM_BUFFERS_WAITING_MAX, LOG_GROWTH_BYTES_MAX, LOG_GROWTH_BYTES_MIN,
    LOG_GROWTH_DISK_SHARE, SAVE_LOOK, SAVE_RETRY, SAVES_WAITING_MAX, SNAPSHOT_LOOK,
    SNAPSHOT_UNSYNCED_BYTES_MAX,
};
use crate::mail::mailbox::Mailboxes;
use crate::mail::news::News;
use crate::mail::parcel::Ticket;

/// What the snapshot thread needs from the node.
pub(crate) trait Owner: Send + Sync {
    /// The current configuration.
    fn config(&self) -> Arc<Config>;
    /// How many commands have changed data since the start.
    fn changes(&self) -> u64;
}

/// The snapshot state that the shards share with the snapshot thread.
pub(crate) struct Snapshots {
    /// The id of the snapshot that the shards write items for, counted from 1.
    wanted: AtomicU64,
    /// Indexed by shard.
    streams: Vec<CachePadded<ArrayQueue<Part>>>,
    mailboxes: Arc<Mailboxes>,
    log: Option<Arc<Log>>,
    is_asked: AtomicBool,
    is_running: AtomicBool,
    /// Items of the current snapshot may be in the wrong database or have wrong expiry times.
    is_mixed: AtomicBool,
    /// The last snapshot failed.
    has_failed: AtomicBool,
    /// A `ShutdownMode`.
    ending: AtomicU8,
    /// The SAVE or NOSAVE argument of SHUTDOWN.
    pub(crate) saves_at_end: OnceLock<bool>,
    /// Clients waiting for the snapshot to finish, with their shards.
    waiting: Mutex<Vec<(u16, Ticket)>>,
    pub(crate) last: Last,
    thread: OnceLock<Thread>,
    handle: Mutex<Option<JoinHandle<Result<(), String>>>>,
}

/// Whether the node is stopping, and if so whether it saves first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    /// The node is not stopping.
    Not,
    /// Nothing more is written.
    Unsaved,
    /// A final snapshot is written. Meanwhile clients can only read.
    Saved,
}

/// Statistics of the last snapshot.
#[derive(Debug, Default)]
pub(crate) struct Last {
    /// Wall time of its end; 0 if there was none.
    pub(crate) wall_ms: AtomicU64,
    pub(crate) bytes: AtomicU64,
    pub(crate) took_ms: AtomicU64,
    /// How many commands had changed data when it began, since the start of the node.
    changes: AtomicU64,
    /// The size of the append-only log at that time.
    log_bytes: AtomicU64,
}

/// A chunk of one shard's items.
#[derive(Debug)]
pub(crate) struct Part {
    /// The id of their snapshot.
    pub(crate) snapshot: u64,
    pub(crate) items: Records,
    /// Set on the last chunk: how many buffers the shard had given to the append-only log by then.
    pub(crate) end: Option<u64>,
}

/// The error that a snapshot is already in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IsRunning;

impl Snapshots {
    pub(crate) fn new(
        shards: usize,
        log: Option<Arc<Log>>,
        mailboxes: Arc<Mailboxes>,
    ) -> Arc<Self> {
        let stream = || CachePadded::new(ArrayQueue::new(ITEM_BUFFERS_WAITING_MAX));
        Arc::new(Self {
            wanted: AtomicU64::new(0),
            streams: (0..shards).map(|_| stream()).collect(),
            mailboxes,
            log,
            is_asked: AtomicBool::new(false),
            is_running: AtomicBool::new(false),
            is_mixed: AtomicBool::new(false),
            has_failed: AtomicBool::new(false),
            ending: AtomicU8::new(Ending::Not as u8),
            saves_at_end: OnceLock::new(),
            waiting: Mutex::default(),
            last: Last::default(),
            thread: OnceLock::new(),
            handle: Mutex::default(),
        })
    }

    /// Starts the thread, which calls `open` to get its disk.
    pub(crate) fn start<D: Disk>(
        self: &Arc<Self>,
        open: impl FnOnce() -> D + Send + 'static,
        recovered: &Recovered,
        disk_bytes: u64,
        owner: Arc<dyn Owner>,
    ) -> io::Result<()> {
        let growth_min =
            (disk_bytes / LOG_GROWTH_DISK_SHARE).clamp(LOG_GROWTH_BYTES_MIN, LOG_GROWTH_BYTES_MAX);
        self.last.bytes.store(recovered.snapshot_bytes, Ordering::Relaxed);
        let old_bytes = recovered.log_bytes;
        // Damaged files that were accepted at startup must be replaced.
        self.is_asked.store(recovered.damage.is_some(), Ordering::SeqCst);
        let (shared, next_frame) = (Arc::clone(self), recovered.next);
        let thread = std::thread::Builder::new().name("snapshots".into());
        let handle = thread.spawn(move || {
            Saver::new(shared, open(), next_frame).run(&*owner, old_bytes, growth_min)
        })?;
        let known = self.thread.set(handle.thread().clone());
        assert!(known.is_ok(), "the thread starts once");
        *self.handle.lock().unwrap_or_else(PoisonError::into_inner) = Some(handle);
        Ok(())
    }

    /// Stops the thread. It writes a final snapshot if SHUTDOWN or the `--save` rules require one,
    /// or if the append-only log is incomplete. The shards must still be running.
    pub(crate) fn stop(&self, owner: &dyn Owner) -> Result<(), String> {
        let by_rule = match self.log() {
            Some(log) => log.is_incomplete(),
            None => !owner.config().save.0.is_empty(),
        };
        let save = self.saves_at_end.get().copied().unwrap_or(by_rule);
        let ending = if save { Ending::Saved } else { Ending::Unsaved };
        self.ending.store(ending as u8, Ordering::SeqCst);
        self.thread.get().into_iter().for_each(Thread::unpark);
        let handle = self.handle.lock().unwrap_or_else(PoisonError::into_inner).take();
        let ended = handle.map_or(Ok(Ok(())), JoinHandle::join);
        ended.unwrap_or_else(|_| Err("the snapshot thread panicked".into()))
    }

    /// The append-only log, if it is enabled.
    fn log(&self) -> Option<&Arc<Log>> {
        self.log.as_ref().filter(|log| log.is_on())
    }

    /// Whether the final snapshot is being written, during which clients can only read.
    pub(crate) fn is_last(&self) -> bool {
        self.ending.load(Ordering::Relaxed) == Ending::Saved as u8
    }

    /// How many commands have changed data since the last snapshot began.
    pub(crate) fn changes(&self, owner: &dyn Owner) -> u64 {
        owner.changes().saturating_sub(self.last.changes.load(Ordering::Relaxed))
    }

    /// Requests a snapshot.
    pub(crate) fn ask(&self) -> Result<(), IsRunning> {
        if self.is_running() || self.is_asked.swap(true, Ordering::SeqCst) {
            return Err(IsRunning);
        }
        self.thread.get().into_iter().for_each(Thread::unpark);
        Ok(())
    }

    /// Requests a snapshot, and a reply to `ticket` on this shard when it is done.
    pub(crate) fn ask_for(&self, shard: u16, ticket: Ticket) -> Result<(), IsRunning> {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        if waiting.len() >= SAVES_WAITING_MAX {
            return Err(IsRunning);
        }
        self.ask()?;
        waiting.push((shard, ticket));
        Ok(())
    }

    /// Whether a snapshot is in progress or has been requested.
    pub(crate) fn is_running(&self) -> bool {
        self.is_running.load(Ordering::SeqCst) || self.is_asked.load(Ordering::SeqCst)
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }

    /// Invalidates the current snapshot, because SWAPDB has run on a shard.
    pub(crate) fn swapped(&self) {
        self.is_mixed.store(true, Ordering::SeqCst);
    }

    /// Requests a fresh snapshot, because a clock step has made the expiry times on disk wrong.
    pub(crate) fn begin_anew(&self) {
        self.is_mixed.store(true, Ordering::SeqCst);
        // A snapshot in progress restarts by itself.
        let _ = self.ask();
    }

    /// The id of the snapshot that the shards write items for.
    pub(crate) fn wanted(&self) -> u64 {
        self.wanted.load(Ordering::Acquire)
    }

    /// Whether this shard's queue can take more items. If not, the shard is woken when it can.
    pub(crate) fn has_room(&self, shard: u16) -> bool {
        !self.streams[usize::from(shard)].is_full()
    }

    /// Queues a chunk of a shard's items.
    pub(crate) fn hand_over(&self, shard: u16, part: Part) {
        let pushed = self.streams[usize::from(shard)].push(part);
        assert!(pushed.is_ok(), "the shard checked for capacity");
        self.thread.get().into_iter().for_each(Thread::unpark);
    }

    /// Whether a `--save` rule is due. The last snapshot is `age_s` old.
    fn is_due(&self, owner: &dyn Owner, age_s: u64) -> bool {
        let config = owner.config();
        !config.save.0.is_empty() && {
            let changes = self.changes(owner);
            config.save.0.iter().any(|rule| age_s >= rule.seconds && changes >= rule.changes)
        }
    }

    /// Whether a snapshot should replace the append-only log, because that has grown large or has a
    /// gap.
    fn must_replace_log(&self, log_bytes: u64, growth_min: u64) -> bool {
        let Some(log) = self.log() else { return false };
        let grown = log_bytes.saturating_sub(self.last.log_bytes.load(Ordering::Relaxed));
        log.has_gap() || grown >= growth_min.max(self.last.bytes.load(Ordering::Relaxed))
    }

    fn wake_shards(&self) {
        let shards = 0..self.streams.len() as u16;
        shards.filter_map(|shard| self.mailboxes.waker(shard)).for_each(|waker| waker.wake());
    }

    /// Reports the outcome to the waiting clients.
    fn ended(&self, outcome: Result<(), String>) {
        self.has_failed.store(outcome.is_err(), Ordering::Relaxed);
        let waiting = {
            // Requests from now on wait for the next snapshot.
            let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
            self.is_running.store(false, Ordering::SeqCst);
            std::mem::take(&mut *waiting)
        };
        let outcome = outcome.map(|()| Done::Ok);
        let outcome =
            outcome.map_err(|reason| format!("The snapshot could not be written: {reason}"));
        for (shard, ticket) in waiting {
            let answer = News::Answer { ticket, outcome: outcome.clone() };
            if self.mailboxes.tell(shard, answer).is_err() {
                tracing::error!(shard, "cannot reply to SAVE: the shard's event queue is full");
            }
        }
    }
}

/// The thread that writes snapshots.
pub(crate) struct Saver<D: Disk> {
    shared: Arc<Snapshots>,
    disk: D,
    /// The snapshot's frame number if there is no append-only log.
    next_frame: u64,
    current: Option<Current<D::File>>,
}

/// The snapshot that is being written.
struct Current<F> {
    file: F,
    run: u64,
    /// The snapshot covers all append-only log frames before this one.
    first: u64,
    /// The number of its own next frame.
    next: u64,
    offset: u64,
    synced: u64,
    frame: Vec<u8>,
    /// How many gaps in the append-only log it covers.
    gaps: u64,
    /// Each shard's `ItemChunk::end`, once its last chunk has arrived.
    ends: Vec<Option<u64>>,
}

/// The outcome of one step of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Some work was done.
    Done,
    /// Waiting for the shards or the append-only log.
    Waits,
    /// The snapshot is complete and durable.
    Published,
}

impl<D: Disk> Saver<D> {
    pub(crate) fn new(shared: Arc<Snapshots>, disk: D, next_frame: u64) -> Self {
        Self { shared, disk, next_frame, current: None }
    }

    fn run(
        &mut self,
        owner: &dyn Owner,
        old_log_bytes: u64,
        growth_min: u64,
    ) -> Result<(), String> {
        let mut is_last = false;
        let (mut began, mut failed) = ((Instant::now(), 0, 0), None::<Instant>);
        let mut saved = Instant::now();
        loop {
            let shared = Arc::clone(&self.shared);
            let ending = shared.ending.load(Ordering::SeqCst);
            if ending == Ending::Unsaved as u8 {
                self.abandon();
                return Ok(());
            }
            // A snapshot in progress may lack the latest changes.
            let begins_last = !is_last && shared.is_last();
            if begins_last {
                is_last = true;
                self.abandon();
            }
            let log_bytes =
                old_log_bytes + shared.log.as_ref().map_or(0, |log| log.written_bytes());
            let rests = failed.is_some_and(|at| at.elapsed() < SAVE_RETRY);
            let is_due = || {
                !rests
                    && (shared.is_due(owner, saved.elapsed().as_secs())
                        || shared.must_replace_log(log_bytes, growth_min))
            };
            let mut step = Ok(());
            if begins_last
                || !self.is_busy() && (shared.is_asked.load(Ordering::SeqCst) || is_due())
            {
                began = (Instant::now(), owner.changes(), log_bytes);
                step = random().and_then(|run| self.begin(run));
            }
            match step.and_then(|()| self.work()) {
                Ok(Step::Done) => {}
                Ok(Step::Waits) if self.is_busy() => park_timeout(SNAPSHOT_LOOK),
                Ok(Step::Waits) => park_timeout(SAVE_LOOK),
                Ok(Step::Published) => {
                    let (at, changes, log_bytes) = began;
                    let took_ms = at.elapsed().as_millis() as u64;
                    shared.last.took_ms.store(took_ms, Ordering::Relaxed);
                    shared.last.changes.store(changes, Ordering::Relaxed);
                    shared.last.log_bytes.store(log_bytes, Ordering::Relaxed);
                    shared.last.wall_ms.store(wall_ms(), Ordering::Relaxed);
                    (saved, failed) = (Instant::now(), None);
                    tracing::info!(
                        took_ms,
                        bytes = shared.last.bytes.load(Ordering::Relaxed),
                        "snapshot written"
                    );
                    shared.ended(Ok(()));
                    if is_last {
                        return Ok(());
                    }
                }
                Err(error) => {
                    tracing::error!(%error, "cannot write a snapshot; keeping the previous one");
                    self.abandon();
                    failed = Some(Instant::now());
                    shared.ended(Err(error.to_string()));
                    if is_last {
                        return Err(error.to_string());
                    }
                }
            }
        }
    }

    /// Begins a snapshot and wakes the shards to write their items. `run` must be random.
    pub(crate) fn begin(&mut self, run: u64) -> io::Result<()> {
        self.shared.is_running.store(true, Ordering::SeqCst);
        self.shared.is_asked.store(false, Ordering::SeqCst);
        self.shared.is_mixed.store(false, Ordering::SeqCst);
        // Everything that the shards have logged so far is also in their memory.
        let gaps = self.shared.log.as_ref().map_or(0, |log| log.gaps());
        let first = self.shared.log.as_ref().map_or(self.next_frame, |log| log.next_frame());
        let file = self.disk.create(&name_of(first, NEW))?;
        let head = FileHead { run, first }.encode();
        self.disk.write(&file, 0, &head)?;
        let (offset, frame, ends) =
            (head.len() as u64, Vec::new(), vec![None; self.shared.streams.len()]);
        self.current =
            Some(Current { file, run, first, next: 1, offset, synced: 0, frame, gaps, ends });
        self.shared.wanted.fetch_add(1, Ordering::Release);
        self.shared.wake_shards();
        Ok(())
    }

    /// Writes the items that the shards have queued, and publishes the snapshot once it is
    /// complete.
    pub(crate) fn work(&mut self) -> io::Result<Step> {
        let Self { shared, disk, current: Some(current), .. } = self else {
            return Ok(Step::Waits);
        };
        let wanted = shared.wanted();
        let items = &mut current.frame;
        items.clear();
        items.shrink_to(LOG_BUFFER_KEPT_BYTES);
        items.resize(FRAME_HEAD_LEN, 0);
        for (shard, stream) in shared.streams.iter().enumerate() {
            while items.len() < FRAME_BYTES_WANTED
                && let Some(part) = stream.pop()
            {
                if part.snapshot == wanted {
                    items.extend_from_slice(&part.items.into_bytes());
                    current.ends[shard] = part.end;
                }
            }
        }
        if items.len() > FRAME_HEAD_LEN {
            shared.wake_shards();
            current.write_frame(disk, 0)?;
            return Ok(Step::Done);
        }
        let ends = current.ends.iter().enumerate();
        let (mut all, mut durable) = (true, true);
        for (shard, end) in ends {
            let log = shared.log().zip(*end);
            all &= end.is_some();
            durable &= log.is_none_or(|(log, end)| log.durable(shard as u16) >= end);
        }
        if !all {
            return Ok(Step::Waits);
        }
        if !durable {
            let log = shared.log().filter(|_| shared.is_last());
            if log.is_some_and(|log| log.pace(0) == Pace::Stuck) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            // A sleeping shard may not have handed over its last changes.
            shared.wake_shards();
            shared.log().into_iter().for_each(|log| log.ask_for_sync());
            return Ok(Step::Waits);
        }
        let needed = shared.log().map_or(0, |log| log.synced_frame());
        // After a new gap, the append-only log does not continue this snapshot.
        let has_gap = shared.log.as_ref().is_some_and(|log| log.gaps() != current.gaps);
        if has_gap || shared.is_mixed.load(Ordering::SeqCst) {
            shared.is_asked.store(true, Ordering::SeqCst);
            self.abandon();
            return Ok(Step::Done);
        }
        self.publish(needed)?;
        Ok(Step::Published)
    }

    /// Renames the snapshot to its final name and removes the files that it replaces. `needed` is
    /// the last append-only log frame required to make it consistent.
    fn publish(&mut self, needed: u64) -> io::Result<()> {
        let Self { disk, current: Some(current), .. } = self else { return Ok(()) };
        // An empty frame marks the snapshot as complete.
        current.frame.truncate(FRAME_HEAD_LEN);
        current.write_frame(disk, needed)?;
        disk.sync(&current.file)?;
        let (first, gaps) = (current.first, current.gaps);
        disk.rename(&name_of(first, NEW), &name_of(first, SNAPSHOT))?;
        disk.sync_names()?;
        self.shared.last.bytes.store(current.offset, Ordering::Relaxed);
        self.current = None;
        self.shared.log.iter().for_each(|log| log.fill(gaps));
        let names = disk.names()?;
        let older = |kind| names.iter().filter_map(move |name| first_of(name, kind));
        let mut logs: Vec<u64> = older(LOG).collect();
        logs.sort_unstable();
        // The append-only log file that contains frame `first` is still needed.
        let needed = logs.iter().rposition(|begin| *begin <= first).unwrap_or(0);
        for log in &logs[..needed] {
            disk.remove(&name_of(*log, LOG))?;
        }
        for snapshot in older(SNAPSHOT).filter(|other| *other < first) {
            disk.remove(&name_of(snapshot, SNAPSHOT))?;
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
        self.shared.wanted.fetch_add(1, Ordering::Release);
        if let Some(current) = self.current.take()
            && let Err(error) = self.disk.remove(&name_of(current.first, NEW))
        {
            tracing::warn!(%error, "cannot remove an unfinished snapshot; the next start will remove it");
        }
    }
}

impl<F> Current<F> {
    fn write_frame<D: Disk<File = F>>(&mut self, disk: &D, needed: u64) -> io::Result<()> {
        log::seal(&mut self.frame, self.run, self.next, needed);
        disk.write(&self.file, self.offset, &self.frame)?;
        self.offset += self.frame.len() as u64;
        self.next += 1;
        // Sync incrementally, so that the append-only log's fsyncs never wait for much data.
        if self.offset - self.synced >= SNAPSHOT_UNSYNCED_BYTES_MAX {
            disk.sync(&self.file)?;
            self.synced = self.offset;
        }
        Ok(())
    }
}

fn random() -> io::Result<u64> {
    let mut bytes = [0; 8];
    getrandom::fill(&mut bytes).map_err(io::Error::other)?;
    Ok(u64::from_le_bytes(bytes))
}
