//! A shard's access to the node's log.
//!
//! A shard collects a turn's changes, and appends them to the ring as one entry. Its replies stay with it.
//!
//! Then one thread must be the *sequencer*, which takes the log's mutex and passes on the entries of all.
//! On a primary that is the sender. Elsewhere it is the writer that wins a flag, and the others go on. So
//! neither reads nor writes wait for the mutex.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};

use crossbeam_utils::CachePadded;
use parking_lot::Mutex;
use velodrome_atomics::{Duty, ShardSet};
use velodrome_ids::{ShardId, Slot};
use velodrome_ring::SLOT_COUNT;
use velodrome_ring::replication::{BacklogPool, Level, Member, Message, Refusal, Version};

use crate::cluster::replication::{RangeRequest, ReadStatus};
use crate::durability::aof::{Aof, Durability};
use crate::durability::records::{Buffer, Records};
use crate::durability::snapshot::feed::{Feed, ItemChunk};
use crate::limits::{ACKS_WAITING_MAX, SEQUENCER_PASSES_MAX};
use crate::log::entry::Entry;
use crate::log::permits::{LEVELS, Permit, Permits, Reservations};
use crate::log::ring::{Item, Kind, LogRing, Spilled};
use crate::log::round::Task;
use crate::log::state::{Advanced, FIRST_ITEM, Log, Notices, Output};
use crate::log::waiters::{ClassOutcomes, Condition, Waiter, Waiters};
use crate::mail::deferred::DeferredReply;
use crate::mail::replication::{Change, GroupMessage};
use crate::planted::Bug;
use crate::pubsub::Confirmation;

/// The shard whose links carry the shared log.
pub(crate) const SENDER: ShardId = ShardId::FIRST;
/// In place of the number of an entry that is still open.
const OPEN: u64 = u64::MAX;
/// The initial capacity for a turn's replies.
const REPLIES_EXPECTED: usize = 32;

/// The log, with what its shards read without the mutex.
#[derive(Default)]
pub(crate) struct NodeLog {
    log: CachePadded<Mutex<Log>>,
    aof: Option<Arc<Aof>>,
    permits: Arc<CachePadded<Permits>>,
    /// The flag of the sequencer.
    sequencing: CachePadded<Duty>,
    outcomes: Arc<ClassOutcomes>,
    leased_until_ms: CachePadded<AtomicU64>,
    confirmed: CachePadded<AtomicU64>,
    /// The number of each slot's last entry, in this log or else in its group's own. Only the thread
    /// that has its store uses it.
    last_entries: Box<[AtomicU64]>,
    /// The highest of them in this log.
    latest_entry: CachePadded<AtomicU64>,
    has_output: CachePadded<AtomicBool>,
    /// By shard: the log has notices or tasks for it.
    has_work: Vec<CachePadded<AtomicBool>>,
}

impl NodeLog {
    /// `files` is `None` on a node without persistence.
    pub(crate) fn new(
        shards: usize,
        pool: BacklogPool,
        files: Option<(Arc<Aof>, Arc<Feed>)>,
    ) -> Self {
        let aof = files.as_ref().map(|it| it.0.clone());
        let log = Log::new(shards, pool, files);
        Self {
            aof,
            permits: log.permits(),
            log: Mutex::new(log).into(),
            last_entries: (0..SLOT_COUNT).map(|_| AtomicU64::new(0)).collect(),
            has_work: (0..shards).map(|_| CachePadded::default()).collect(),
            ..Self::default()
        }
    }

    /// Whether this node is the primary of a shared log, which [`SENDER`] then sequences and sends.
    pub(crate) fn is_primary(&self) -> bool {
        matches!(self.permits.reservations(), Reservations::Epoch(_))
    }

    /// Logs what waits behind a transaction that the shards have stopped in. Only the shared log
    /// leaves that out, because its position would claim the whole transaction.
    pub(crate) fn close(&self) {
        let mut log = self.log.lock();
        if log.replica().is_none() {
            log.sequencer().close();
        }
        log.advance();
    }
}

/// One shard's side of the log.
#[derive(Default)]
pub(crate) struct LogHandle {
    shared: Arc<NodeLog>,
    aof: Option<Arc<Aof>>,
    shard: ShardId,
    /// The changes that have no number yet, and their slots.
    open: Entry,
    slots: Vec<Slot>,
    /// What follows them in the order.
    items: Vec<Item>,
    waiters: Waiters,
    ring: Arc<LogRing>,
    /// Scratch buffer for a flat entry.
    flat: Vec<u8>,
    /// The memory of records that have been copied into the ring.
    spare: Vec<Records>,
    /// The ring may have records that no sequencer knows of.
    must_sequence: bool,
    #[cfg(test)]
    preemption: Preemption,
    /// The levels at which this thread may write until it next sends.
    permit: Option<Permit>,
    /// The change in the number of writers that the log has yet to learn.
    writers: isize,
    /// The replies to this shard's own clients that wait.
    local_replies: usize,
    /// The acknowledgements to primaries that wait.
    acks: usize,
    to_wake: ShardSet,
    /// Stores whose tasks this thread should do, or else leave to their owners.
    assigned: ShardSet,
    /// When the sender must next end the log's turn.
    due_ms: Option<u64>,
}

impl LogHandle {
    pub(crate) fn new(shared: Arc<NodeLog>, shard: ShardId) -> Self {
        let ring = shared.log.lock().ring();
        let aof = shared.aof.clone();
        let waiters = Waiters::new(shard, aof.clone(), shared.outcomes.clone());
        Self { aof, ring, waiters, shared, shard, ..Self::default() }
    }

    /// Whether the node has persistence: snapshots, and an append-only log that may be disabled.
    #[inline]
    pub(crate) fn has_files(&self) -> bool {
        self.aof.is_some()
    }

    /// The lease and the commit index on which reads in the shared log depend.
    #[inline]
    pub(crate) fn read_status(&self) -> ReadStatus {
        let leased_until_ms = self.shared.leased_until_ms.load(Acquire);
        ReadStatus { leased_until_ms, confirmed: Some(self.shared.confirmed.load(Acquire)) }
    }

    #[inline]
    pub(crate) fn last_entry(&self, slot: Slot) -> &AtomicU64 {
        &self.shared.last_entries[slot.index()]
    }

    /// At least the number of every entry with changes of the stores that this thread has.
    pub(crate) fn latest_entry(&self) -> u64 {
        if self.has_changes() { OPEN } else { self.shared.latest_entry.load(Relaxed) }
    }

    /// Whether writes must wait for the sequencer or the replicas to catch up.
    #[inline]
    pub(crate) fn is_congested(&self) -> bool {
        self.ring.is_congested()
    }

    /// Checks that a write may begin. A handover then waits for [`LogHandle::end_writes`].
    #[inline]
    pub(crate) fn prepare(&mut self, now_ms: u64, level: Level) -> Result<(), Refusal> {
        let at = LEVELS.iter().position(|it| *it == level).expect("a write has one of these");
        let is_first = self.permit.is_none();
        if self.permit.get_or_insert_with(|| self.shared.permits.take(now_ms))[at] {
            return Ok(());
        }
        let mut log = self.shared.log.lock();
        log.see_time(now_ms);
        let prepared = LEVELS.map(|level| log.prepare(level));
        if let Err(refusal) = prepared[at] {
            log.mark_refused(at);
            // Retries must not hold up the handover that they wait for.
            self.shared
                .permits
                .add_writers(-isize::from(self.permit.take_if(|_| is_first).is_some()));
            return Err(refusal);
        }
        self.permit = Some(prepared.map(|it| it.is_ok()));
        Ok(())
    }

    /// Counts a store that has got uncommitted changes, or no longer has any.
    pub(crate) fn count_uncommitted(&mut self, has_uncommitted: bool) {
        self.writers += if has_uncommitted { 1 } else { -1 };
    }

    /// Adds a change to the open entry.
    #[inline]
    pub(crate) fn record(&mut self, slot: Slot, change: Change) {
        self.last_entry(slot).store(OPEN, Relaxed);
        self.slots.push(slot);
        self.open.push(slot, change);
    }

    /// Whether the open entry has any.
    #[inline]
    pub(crate) fn has_changes(&self) -> bool {
        !self.open.is_empty()
    }

    /// Takes a store's records, and leaves it memory for the next.
    #[inline]
    pub(crate) fn take_records(&mut self, records: &mut Records) -> Records {
        let spare = self.spare.pop().or_else(|| self.aof.as_deref().map(Aof::empty_records));
        std::mem::replace(records, spare.unwrap_or_default())
    }

    /// Adds a store's records for the files to the open entry.
    pub(crate) fn add_records(&mut self, records: Buffer) {
        self.open.buffers.push(records);
    }

    /// Sends a reply once the condition holds for all changes so far.
    #[inline]
    pub(crate) fn defer(&mut self, condition: Condition, reply: DeferredReply) {
        let is_local = usize::from(reply.is_for_client_of(self.shard));
        self.local_replies += is_local;
        let Waiter { replies, local_replies, .. } = self.waiters.open(self.shard, condition);
        *local_replies += is_local;
        if replies.is_empty() {
            replies.reserve(REPLIES_EXPECTED);
        }
        replies.push(reply);
    }

    /// Like [`LogHandle::defer`], for a reply that stays in a store while it waits.
    pub(crate) fn defer_stored(&mut self, condition: Condition, store: ShardId, id: u64) {
        self.waiters.open(store, condition).stored.push(id);
    }

    /// Whether the append-only log has written all that it was given, and no acknowledgement waits.
    pub(crate) fn is_written(&self) -> bool {
        self.acks == 0 && self.aof.as_ref().is_none_or(|aof| aof.is_written())
    }

    /// Sends a primary an acknowledgement once all changes so far are so durable. If too many wait,
    /// it is dropped, and the primary retransmits.
    pub(crate) fn defer_ack(&mut self, durability: Durability, to: Member, ack: GroupMessage) {
        if self.acks < ACKS_WAITING_MAX {
            self.acks += 1;
            self.waiters.open(self.shard, Condition::logged(durability)).acks.push((to, ack));
        }
    }

    /// Sends `Message::Fsynced` if all changes so far become durable in time.
    pub(crate) fn defer_fsynced(&mut self, until_ms: u64, to: ShardId, id: u64) {
        let condition =
            Condition { until_ms: Some(until_ms), ..Condition::logged(Durability::Synced) };
        self.waiters.open(self.shard, condition).fsyncs.push((to, id));
    }

    /// Ends a store's `WAIT` commands with these ids.
    pub(crate) fn cancel_counts(&mut self, store: ShardId, ids: Vec<u64>) {
        self.items.push(Item::Cancel(store, ids));
    }

    /// Passes items that have just been exported to their snapshot. The open entry must have all
    /// changes before the export. It is appended at once: a later change in it would precede the
    /// items, and a deleted key would return.
    pub(crate) fn save_items(&mut self, now_ms: u64, chunk: ItemChunk) {
        self.items.push(Item::Chunk(chunk));
        if !Bug::LateChunk.is_planted() {
            self.append(now_ms);
        }
    }

    /// The confirmation of all changes so far. These shards and this one are notified of it.
    pub(crate) fn confirmation(&mut self, mut shards: ShardSet) -> Confirmation {
        shards.insert(self.shard);
        for item in &mut self.items {
            if let Item::Messages(confirmation, notified) = item {
                notified.merge(shards);
                return confirmation.clone();
            }
        }
        let confirmation = Confirmation::default();
        self.items.push(Item::Messages(confirmation.clone(), shards));
        confirmation
    }

    /// This shard's waiters whose waits are over.
    pub(crate) fn take_ended(&mut self, now_ms: u64) -> Vec<Waiter> {
        let ended = self.waiters.take_ended(now_ms);
        for Waiter { local_replies, acks, .. } in &ended {
            self.local_replies -= local_replies;
            self.acks -= acks.len();
        }
        ended
    }

    pub(crate) fn local_replies(&self) -> usize {
        self.local_replies
    }

    /// Sends items that have just been exported, up to position `until`.
    pub(crate) fn send_range(
        &mut self,
        now_ms: u64,
        (request, until): (RangeRequest, Option<u64>),
        items: Vec<(Version, Change)>,
    ) {
        let after = request.from + FIRST_ITEM;
        let until = until.map(|it| it + FIRST_ITEM);
        let range = Message::Range { epoch: request.epoch, seq: 0, after, until, items };
        self.items.push(Item::Range(request.to, range));
        self.append(now_ms);
    }

    /// Appends the open entry, and gives up the permission to write.
    #[inline]
    pub(crate) fn end_writes(&mut self, now_ms: u64) {
        self.writers -= isize::from(self.permit.take().is_some());
        self.append(now_ms);
    }

    /// Gives the open entry its number, and has it sequenced. It must have the changes of all stores
    /// that this thread has acquired, or a transaction could be in it in part.
    #[inline]
    pub(crate) fn append(&mut self, now_ms: u64) {
        if self.has_changes() || self.has_items() || self.must_sequence || self.writers != 0 {
            self.append_all(now_ms);
        }
    }

    #[inline]
    fn has_items(&self) -> bool {
        !self.items.is_empty() || self.waiters.has_open()
    }

    fn append_all(&mut self, now_ms: u64) {
        // A snapshot or a resynchronisation goes on without waiting for the sender's turn.
        let is_left_to_sender =
            self.shared.is_primary() && self.items.is_empty() || Bug::DelegatedEntry.is_planted();
        self.push_open();
        if self.writers != 0 {
            // Only now, so that a handover finds either the writer or its entry.
            self.shared.permits.add_writers(std::mem::take(&mut self.writers));
            self.must_sequence |= self.shared.permits.are_awaited();
        }
        if std::mem::take(&mut self.must_sequence) && (is_left_to_sender || self.sequence(now_ms)) {
            self.request_send();
        }
        self.waiters.watch(now_ms);
    }

    /// Moves the open entry to the ring, with all that follows it.
    fn push_open(&mut self) {
        if !self.has_changes() && !self.has_items() {
            return;
        }
        let mut entry = std::mem::take(&mut self.open);
        let mut items = std::mem::take(&mut self.items);
        assert_eq!(entry.changes.len(), self.slots.len(), "each changed slot gets the number");
        items.extend(self.waiters.take_for_sequencer().map(Item::Waiter));
        let kind = Kind::Entry { shard: self.shard, waits: self.waiters.waits() };
        let number = self.push(kind, &mut entry, items);
        self.open = entry;
        self.waiters.place(number);
        if !self.slots.is_empty() {
            self.shared.latest_entry.fetch_max(number, Relaxed);
            let number = if Bug::UnconfirmedSlot.is_planted() { 0 } else { number };
            self.slots.iter().for_each(|slot| self.last_entry(*slot).store(number, Relaxed));
            self.slots.clear();
        }
    }

    /// Moves an entry to the ring, and returns its offset.
    fn push(&mut self, kind: Kind, entry: &mut Entry, items: Vec<Item>) -> u64 {
        self.must_sequence = true;
        let is_flat = items.is_empty() && entry.flatten(&mut self.flat);
        #[cfg(test)]
        let is_flat = is_flat && !matches!(self.preemption, Preemption::Due);
        if is_flat && let Some(offset) = self.ring.try_push(kind, &self.flat) {
            entry.clear(&mut self.spare);
            return offset;
        }
        if matches!(kind, Kind::Entry { .. }) {
            entry.join();
        }
        entry.count_queued(self.aof.as_deref());
        let spilled = Spilled { kind, entry: std::mem::take(entry), items, is_overflow: is_flat };
        let offset = self.ring.take_offset();
        #[cfg(test)]
        if matches!(self.preemption, Preemption::Due) {
            self.preemption = Preemption::Unfinished(offset, Box::new(spilled));
            return offset;
        }
        self.ring.spill(offset, spilled);
        offset
    }

    /// Is the sequencer, unless another thread is. Returns whether the sender may have entries to send.
    fn sequence(&mut self, now_ms: u64) -> bool {
        let mut has_to_send = false;
        for _ in 0..SEQUENCER_PASSES_MAX {
            if !self.shared.sequencing.request() {
                return has_to_send;
            }
            has_to_send |= self.with(now_ms, |log| log.replica().is_some_and(|it| it.is_primary()));
            if !self.shared.sequencing.end() {
                return has_to_send;
            }
        }
        // The entries that have arrived meanwhile wait for the next writer, or for this shard's next turn.
        self.must_sequence = true;
        has_to_send
    }

    /// Reserves an entry for a transaction that has changed this many stores. In a cluster it has run
    /// in `epoch`, which must be certain to last.
    pub(crate) fn reserve(&mut self, now_ms: u64, epoch: Option<u32>, stores: u16) -> Option<u64> {
        self.push_open();
        let wanted = epoch.map_or(Reservations::Standalone, Reservations::Epoch);
        if self.shared.permits.reservations() != wanted
            || epoch.is_some() && now_ms >= self.read_status().leased_until_ms
        {
            return None;
        }
        let reserved = self.push(Kind::Reservation { stores }, &mut Entry::default(), Vec::new());
        if self.shared.permits.confirm_reservations() == wanted {
            return Some(reserved);
        }
        // The epoch has just ended, and the log may not have seen this reservation.
        (0..stores).for_each(|_| self.fill((reserved, None), std::iter::empty()));
        None
    }

    /// Adds one store's changes to a reserved entry. The next [`LogHandle::append`] has it sequenced.
    pub(crate) fn fill(
        &mut self,
        (reserved, records): (u64, Option<Buffer>),
        changes: impl Iterator<Item = (Slot, Change)>,
    ) {
        let mut part = Entry { buffers: records.into_iter().collect(), ..Entry::default() };
        for (slot, change) in changes {
            self.last_entry(slot).fetch_max(reserved, Relaxed);
            part.push(slot, change);
        }
        if !part.changes.is_empty() {
            self.shared.latest_entry.fetch_max(reserved, Relaxed);
        }
        self.push(Kind::Part { reserved }, &mut part, Vec::new());
    }

    /// Uses the log, and then lets it go on. The caller must wake [`LogHandle::take_to_wake`].
    pub(crate) fn with<R>(&mut self, now_ms: u64, change: impl FnOnce(&mut Log) -> R) -> R {
        let shared = &*self.shared;
        let mut log = shared.log.lock();
        log.see_time(now_ms);
        let submitted = self.aof.as_ref().map(|aof| aof.submitted());
        log.sequence_queued();
        let result = change(&mut log);
        let Advanced { status, notified, assigned } = log.advance();
        // All shards read these, so they are written only when they change.
        for (cell, value) in [
            (&shared.confirmed, status.confirmed),
            (&shared.leased_until_ms, status.leased_until_ms),
        ] {
            if cell.load(Relaxed) != value {
                cell.store(value, Release);
            }
        }
        let mut served = log.publish_outcomes(&shared.outcomes);
        let has_output = log.has_output();
        drop(log);
        if let Some(aof) = self.aof.as_ref().filter(|aof| Some(aof.submitted()) != submitted) {
            served.merge(aof.write_or_wake());
        }
        self.to_wake.merge(served.filter(|it| *it != self.shard).collect());
        self.assigned.merge(assigned);
        notified.for_each(|shard| self.notify(shard));
        if has_output {
            self.request_send();
        }
        result
    }

    /// What the log has for this shard, if that was notified. [`LogHandle::take_ended`] must follow.
    #[inline]
    pub(crate) fn take_notices(&mut self) -> Option<Notices> {
        take(&self.shared.has_work[self.shard.index()]).then(|| {
            let mut notices = self.shared.log.lock().take_notices(self.shard);
            self.waiters.adopt(&mut notices.waiters);
            notices
        })
    }

    /// A borrowed store's tasks in the current round.
    pub(crate) fn take_tasks(&self, store: ShardId) -> Vec<Task> {
        self.shared.log.lock().take_tasks(store)
    }

    /// Makes a shard look for notices and tasks.
    pub(crate) fn notify(&mut self, shard: ShardId) {
        if !self.shared.has_work[shard.index()].swap(true, SeqCst) && shard != self.shard {
            self.to_wake.insert(shard);
        }
    }

    /// Makes the sender end the log's turn.
    pub(crate) fn request_send(&mut self) {
        if !self.shared.has_output.swap(true, SeqCst) && self.shard != SENDER {
            self.to_wake.insert(SENDER);
        }
    }

    #[inline]
    pub(crate) fn take_to_wake(&mut self) -> ShardSet {
        std::mem::take(&mut self.to_wake)
    }

    pub(crate) fn take_assigned(&mut self) -> ShardSet {
        std::mem::take(&mut self.assigned)
    }

    /// Whether the log needs another turn of this shard.
    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        self.shared.has_work[self.shard.index()].load(Acquire)
            || self.shard == SENDER && self.shared.has_output.load(Acquire)
            || self.must_sequence
            || self.is_aof_due()
            || self.is_decided()
            || !(self.assigned.is_empty() && self.to_wake.is_empty())
            || self.has_items()
    }

    /// Whether this shard waits for the append-only log.
    pub(crate) fn awaits_aof(&self) -> bool {
        self.aof.as_ref().is_some_and(|aof| aof.is_awaited_by(self.shard))
    }

    /// Whether such a wait has ended.
    #[inline]
    pub(crate) fn is_aof_due(&self) -> bool {
        self.waiters.is_aof_due()
    }

    /// Whether a wait for replicas has ended.
    #[inline]
    pub(crate) fn is_decided(&self) -> bool {
        self.waiters.is_decided()
    }

    /// What the sender has to send, if anything.
    pub(crate) fn end_turn(&mut self, now_ms: u64, is_disk_behind: bool) -> Option<Output> {
        let is_due = self.due_ms.is_some_and(|due_ms| now_ms >= due_ms);
        (self.shard == SENDER && (take(&self.shared.has_output) || is_due)).then(|| {
            let (output, due_ms) = self.with(now_ms, |log| log.end_turn(is_disk_behind));
            self.due_ms = due_ms;
            output
        })
    }

    pub(crate) fn due_ms(&self) -> Option<u64> {
        self.due_ms
    }
}

/// How a simulation holds up a record between its offset and its bytes, as the kernel can.
#[cfg(test)]
#[derive(Default)]
enum Preemption {
    #[default]
    None,
    Due,
    Unfinished(u64, Box<Spilled>),
}

#[cfg(test)]
impl LogHandle {
    /// Leaves this shard's next record unfinished until [`LogHandle::resume`].
    pub(crate) fn preempt(&mut self) {
        if matches!(self.preemption, Preemption::None) {
            self.preemption = Preemption::Due;
        }
    }

    /// Finishes that record, and returns whether there was one. The shard then needs a turn.
    pub(crate) fn resume(&mut self) -> bool {
        let Preemption::Unfinished(offset, spilled) = std::mem::take(&mut self.preemption) else {
            return false;
        };
        self.ring.spill(offset, *spilled);
        self.must_sequence = true;
        true
    }

    /// Whether replies of this shard wait behind a reserved entry or an unfinished record.
    pub(crate) fn waits_behind_reservation(&self) -> bool {
        let sequenced = self.shared.log.lock().sequencer().offset();
        !self.must_sequence && self.waiters.last_offset() > Some(sequenced)
    }
}

/// Clears a flag, and returns whether it was set.
fn take(flag: &AtomicBool) -> bool {
    flag.load(Acquire) && flag.swap(false, SeqCst)
}
