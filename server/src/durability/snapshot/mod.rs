//! Snapshots: all items in one file, written while the node serves clients.
//!
//! ```text
//! shard 0 ─► items, changes ─┐
//! shard 1 ─► items, changes ─┴─► `log/` ─► 00…7.new ─► fsync ─► 00…7.snapshot ─► older files removed
//! ```
//!
//! There is no fork and no pause: each store exports its items, a few per turn, while writes continue.
//! Replaying the changes from that time makes the items consistent, because the newest version of
//! each wins.
//!
//! - Without the append-only log, the changes are in the snapshot, between its items and in the order
//!   of the node's log. Each store records those to the slots that it has reached, until the last
//!   store has finished. The file is then the node's state at its end.
//! - With it, they are its frames from 7 on. So a snapshot is published only once the append-only log
//!   is synced up to the snapshot's end.
//!
//! | file | |
//! |---|---|
//! | `cursor.rs` | a store's progress |
//! | `feed.rs` | the queue from the node's log to the thread |
//! | `schedule.rs` | when the thread begins a snapshot |
//! | `thread.rs` | how it writes the file |

pub(crate) mod cursor;
pub(crate) mod feed;
mod schedule;
pub(crate) mod thread;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::oneshot;
use velodrome_config::Config;
use velodrome_control::platform::Platform;
use velodrome_ids::ShardId;
use velodrome_process::write_timer::WriteTimer;
use velodrome_protocol::resp::SimpleReply;
use velodrome_storage::disk::Disk;
use velodrome_storage::recovery::Recovered;

use self::feed::Feed;
use self::schedule::{Schedule, Setup};
use crate::durability::aof::Aof;
use crate::durability::quiescence::Quiescence;
use crate::durability::records::queued_bytes_max;
use crate::limits::{
    AOF_GROWTH_BYTES_MAX, AOF_GROWTH_BYTES_MIN, AOF_GROWTH_DISK_SHARE, SAVES_WAITING_MAX,
    SNAPSHOT_STALL_MAX, STOP_POLL_INTERVAL,
};
use crate::mail::batch::Ticket;
use crate::mail::event::ShardEvent;
use crate::mail::mailbox::Mailboxes;

/// The reply to writes under `stop-writes-on-bgsave-error`, with the error code that Redis uses.
pub(crate) const SNAPSHOT_WRITE_ERROR: &str = "MISCONF Writes are rejected: the last snapshot could \
    not be written, and stop-writes-on-bgsave-error is on. The server log has the cause";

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
    feed: Arc<Feed>,
    quiescence: Quiescence,
    mailboxes: Arc<Mailboxes>,
    aof: Arc<Aof>,
    /// A snapshot must begin, in place of any that is in progress.
    is_requested: AtomicBool,
    is_running: AtomicBool,
    is_stopping: AtomicBool,
    /// The directory had a snapshot or an append-only log at the start.
    had_files: AtomicBool,
    /// Why the last snapshot failed, if it did.
    failure: Mutex<Option<String>>,
    /// The cause was an error of the disk, not its slowness.
    is_unwritable: AtomicBool,
    write_timer: WriteTimer,
    /// Clients waiting for the snapshot to finish, with their shards.
    waiting: Mutex<Vec<(ShardId, Ticket)>>,
    pub(crate) last: LastSnapshot,
    thread_end: Mutex<Option<oneshot::Receiver<()>>>,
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

/// The error that a snapshot is already in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AlreadyRunning;

impl Snapshots {
    pub(crate) fn new(shards: usize, aof: Arc<Aof>, mailboxes: Arc<Mailboxes>) -> Arc<Self> {
        let feed = Arc::new(Feed::new(shards));
        let quiescence = Quiescence::new(shards);
        Arc::new(Self { feed, quiescence, mailboxes, aof, ..Self::default() })
    }

    /// Starts the snapshot thread, which calls `open` to get its disk.
    pub(crate) fn start<D: Disk + 'static>(
        self: &Arc<Self>,
        open: impl FnOnce() -> D + Send + 'static,
        recovered: &Recovered,
        disk_bytes: u64,
        host: Arc<dyn SnapshotHost>,
        platform: &Arc<dyn Platform>,
    ) -> io::Result<()> {
        let growth_bytes_min =
            (disk_bytes / AOF_GROWTH_DISK_SHARE).clamp(AOF_GROWTH_BYTES_MIN, AOF_GROWTH_BYTES_MAX);
        self.last.bytes.store(recovered.snapshot_bytes, Ordering::Relaxed);
        let old_bytes = recovered.aof_bytes;
        self.had_files.store(recovered.snapshot_bytes + old_bytes > 0, Ordering::SeqCst);
        // Damaged files that were accepted at startup must be replaced.
        self.is_requested.store(recovered.damage.is_some(), Ordering::SeqCst);
        let (running, end) = oneshot::channel();
        let setup = Setup {
            shared: self.clone(),
            host,
            platform: platform.clone(),
            old_aof_bytes: old_bytes,
            growth_bytes_min,
            _running: running,
        };
        let create = move || Box::new(Schedule::new(setup, open())) as _;
        self.feed.set_thread(platform.spawn_worker("snapshots", Box::new(create))?);
        *self.thread_end.lock() = Some(end);
        Ok(())
    }

    /// Writes a last snapshot, unless the next start would find the latest data anyway, or none.
    /// `save` is the SAVE or NOSAVE of SHUTDOWN. Writes stay delayed until [`Snapshots::cancel_stop`].
    pub(crate) async fn save_for_stop(
        &self,
        host: &dyn SnapshotHost,
        save: Option<bool>,
    ) -> Result<(), String> {
        let by_default = match self.aof.is_on() {
            true => self.aof.is_incomplete(),
            false => !host.config().save.0.is_empty() || self.has_files(),
        };
        if !save.unwrap_or(by_default) {
            return Ok(());
        }
        let is_saved = self.quiescence.reach(&self.mailboxes).await
            && self.changes(host) == 0
            && !(self.aof.is_on() || self.is_running() || self.has_failed());
        if is_saved && save.is_none() {
            return Ok(());
        }
        self.restart();
        while self.is_running() {
            tokio::time::sleep(STOP_POLL_INTERVAL).await;
        }
        self.failure.lock().clone().map_or(Ok(()), Err)
    }

    /// Lets a node go on that was about to stop.
    pub(crate) fn cancel_stop(&self) {
        self.quiescence.end(&self.mailboxes);
    }

    /// Stops the snapshot thread, which abandons a snapshot in progress.
    pub(crate) async fn stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        self.feed.wake_thread();
        let end = self.thread_end.lock().take();
        if let Some(end) = end {
            _ = end.await;
        }
    }

    #[inline]
    pub(crate) fn feed(&self) -> &Arc<Feed> {
        &self.feed
    }

    #[inline]
    pub(crate) fn quiescence(&self) -> &Quiescence {
        &self.quiescence
    }

    /// Whether the node is about to stop, so that clients can only read.
    #[inline]
    pub(crate) fn is_final(&self) -> bool {
        self.quiescence.round().is_some()
    }

    /// Whether the next start would load something, or may once the current snapshot has ended.
    fn has_files(&self) -> bool {
        self.is_running()
            || self.had_files.load(Ordering::SeqCst)
            || self.last.bytes.load(Ordering::Relaxed) + self.aof.written_bytes() > 0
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
        self.feed.wake_thread();
        Ok(())
    }

    /// SAVE: requests a snapshot, and a reply to `ticket` on this shard when it is done.
    pub(crate) fn request_with_reply(
        &self,
        shard: ShardId,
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
        // The thread sets `is_running` before it clears the request.
        self.is_requested.load(Ordering::SeqCst) || self.is_running.load(Ordering::SeqCst)
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failure.lock().is_some()
    }

    /// Whether `stop-writes-on-bgsave-error` rejects the writes of clients.
    #[inline]
    pub(crate) fn rejects_writes(&self, config: &Config) -> bool {
        self.is_unwritable.load(Ordering::Relaxed)
            && config.stop_writes_on_bgsave_error
            && !config.save.0.is_empty()
    }

    /// Whether writes must wait, because too many of their changes wait for the snapshot's disk. If
    /// that makes no progress, the snapshot is given up instead.
    #[inline]
    pub(crate) fn delays_writes(&self, memory_bytes_max: u64) -> bool {
        let is_full = self.feed.change_bytes() as u64 > queued_bytes_max(memory_bytes_max);
        let has_stalled = is_full && self.write_timer.elapsed() > SNAPSHOT_STALL_MAX;
        if has_stalled {
            self.feed.close();
        }
        is_full && !has_stalled
    }

    /// Replaces the files, if there are any, because a clock step has made their expiry times wrong.
    pub(crate) fn replace_files(&self) {
        if self.has_files() {
            self.restart();
        }
    }

    /// Requests a snapshot in place of any that is in progress.
    fn restart(&self) {
        self.is_requested.store(true, Ordering::SeqCst);
        self.feed.wake_thread();
    }

    /// Whether a `--save` rule is due. The last snapshot is `age_s` old. Rejected writes are no
    /// changes, so after a failure no rule might ever be.
    fn is_due(&self, host: &dyn SnapshotHost, age_s: u64) -> bool {
        let config = host.config();
        let mut rules = config.save.0.iter();
        self.rejects_writes(&config)
            || rules.any(|rule| age_s >= rule.seconds && self.changes(host) >= rule.changes)
    }

    /// Whether an AOF rewrite is due: a snapshot replaces the AOF once that has grown large or is
    /// missing changes.
    fn must_replace_aof(&self, aof_bytes: u64, growth_min: u64) -> bool {
        let grown = aof_bytes.saturating_sub(self.last.aof_bytes.load(Ordering::Relaxed));
        let is_large = grown >= growth_min.max(self.last.bytes.load(Ordering::Relaxed));
        self.aof.is_on() && (self.aof.has_gap() || is_large)
    }

    /// Records the outcome of a snapshot and replies to the clients waiting in SAVE.
    fn report_outcome(&self, outcome: io::Result<()>) {
        let is_unwritable = outcome.as_ref().is_err_and(|it| it.kind() != io::ErrorKind::TimedOut);
        self.is_unwritable.store(is_unwritable, Ordering::Relaxed);
        let outcome = outcome.map_err(|error| error.to_string());
        *self.failure.lock() = outcome.clone().err();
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
                tracing::error!(
                    shard = shard.number(),
                    "cannot reply to SAVE: the shard's event queue is full"
                );
            }
        }
    }
}
