//! The node's log behind its ring, with its replica of the shared log. Any thread drives it, under the
//! mutex of `handle.rs`.
//!
//! ```text
//!   Follower ── round: Promote ──► Primary ── its epoch has ended ──► Closing
//!      ▲                                                                 │ reserved entries complete
//!      └──────────────────────────── round: Demote ◄─────────────────────┘
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crossbeam_utils::CachePadded;
use velodrome_atomics::ShardSet;
use velodrome_ids::{GroupId, ShardId};
use velodrome_ring::NodeId;
use velodrome_ring::logs::{FIRST_GROUP, Logs};
use velodrome_ring::replication::{
    Action, BEAT_MS, BacklogPool, Leases, Level, Member, Message, Promise, Proposal, Refusal,
    Replica, Version, Weight,
};

use crate::cluster::replication::RangeRequest;
use crate::cluster::shortages::DeclineWarning;
use crate::durability::aof::Aof;
use crate::durability::snapshot::feed::Feed;
use crate::limits::{BACKLOG_POOL_BYTES, LOG_INBOX_BYTES_MAX, ROUND_BYTES_MAX};
use crate::log::files::Files;
use crate::log::outbox::{Addressed, Outbox};
use crate::log::permits::{LEVELS, Permit, Permits, Reservations};
use crate::log::positions::{Positions, group_at, skip_to};
use crate::log::read_ahead::ReadAhead;
use crate::log::ring::{Item, LogRing};
use crate::log::round::{Capacity, Report, Stores, Task};
use crate::log::sequencer::Sequencer;
use crate::log::tickets::{AwaitedReplies, Tickets};
use crate::log::updates::{Update, Updates};
use crate::log::waiters::{ClassOutcomes, Waiter};
use crate::mail::replication::Change;
use crate::planted::Bug;

/// In a message, a position of an export has this added. The range at 0 has the groups' positions.
pub(super) const FIRST_ITEM: u64 = 1;
/// How often a follower whose disk is behind looks whether it can go on.
const DISK_POLL_MS: u64 = 5;

#[derive(Default)]
pub(crate) struct Log {
    now_ms: u64,
    pool: BacklogPool,
    updates: Updates,
    /// The incarnation that the stores have adopted through the log.
    me: Option<Member>,
    cluster_id: u128,
    /// `None` on a standalone node, and while each group has a log of its own.
    replica: Option<Replica<Change>>,
    actions: Vec<Action<Change>>,
    role: Role,
    round: Option<Round>,
    stores: Stores,
    positions: Positions,
    /// `None` without persistence.
    files: Option<Files>,
    sequencer: Sequencer,
    tickets: Tickets,
    permits: Arc<CachePadded<Permits>>,
    leases: Leases,
    /// The address from which each replica grants its lease.
    grantors: BTreeMap<Member, ShardId>,
    /// The primary's messages that wait for the next round, and their size.
    inbox: (VecDeque<Addressed>, usize),
    is_disk_behind: bool,
    /// A heartbeat that may be for the next configuration.
    early: Option<Addressed>,
    decline_warning: DeclineWarning,
    read_ahead: BTreeMap<NodeId, ReadAhead>,
    outbox: Outbox,
    proposals: Vec<(GroupId, Proposal)>,
    /// By shard.
    notices: Vec<Notices>,
    notified: ShardSet,
    status: Status,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Role {
    #[default]
    Follower,
    Primary,
    Closing,
}

#[derive(Debug)]
struct Round {
    purpose: Purpose,
    /// What all stores have reported so far.
    report: Report,
    /// Once all have: an offset behind their entries.
    end: Option<u64>,
}

#[derive(Debug)]
enum Purpose {
    Adopt(Update),
    Become(Role),
    /// The position before it, and the acknowledgements that wait for it.
    Apply(Version, Vec<Addressed>),
}

/// The result of [`Log::advance`].
pub(super) struct Advanced {
    pub(super) status: Status,
    /// The shards to wake.
    pub(super) notified: ShardSet,
    /// The stores whose tasks the caller should try to do itself.
    pub(super) assigned: ShardSet,
}

/// What shard 0 sends for the log.
#[derive(Debug, Default)]
pub(crate) struct Output {
    pub(crate) messages: Vec<Addressed>,
    pub(crate) proposals: Vec<(GroupId, Proposal)>,
}

/// What the log has for one shard.
#[derive(Debug, Default)]
pub(crate) struct Notices {
    /// The tasks of the shard's store in the current round.
    pub(crate) tasks: Vec<Task>,
    pub(crate) ranges: Vec<RangeRequest>,
    /// Its waiters that have gone through the sequencer.
    pub(super) waiters: Vec<Waiter>,
    /// Requests that could not be served are worth another try.
    pub(crate) has_resumed: bool,
}

/// What requests depend on.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Status {
    pub(super) leased_until_ms: u64,
    /// The number of the last entry that a quorum has.
    pub(super) confirmed: u64,
    is_congested: bool,
    takes_writes: Permit,
}

impl Log {
    pub(super) fn new(
        shards: usize,
        pool: BacklogPool,
        files: Option<(Arc<Aof>, Arc<Feed>)>,
    ) -> Self {
        let notices = (0..shards).map(|_| Notices::default()).collect();
        let updates = Updates::new(shards);
        let stores = Stores::new(shards);
        let sequencer = Sequencer::new(files.as_ref().map(|it| it.0.clone()));
        let files = files.map(|(aof, feed)| Files::new(aof, feed));
        Self { files, sequencer, pool, updates, stores, notices, ..Self::default() }
    }

    pub(super) fn see_time(&mut self, now_ms: u64) {
        self.now_ms = self.now_ms.max(now_ms);
    }

    pub(crate) fn replica(&mut self) -> Option<&mut Replica<Change>> {
        self.replica.as_mut()
    }

    /// Takes a cluster state from a shard. Returns false if its store adopts that by itself.
    pub(crate) fn take_update(&mut self, shard: ShardId, update: Update) -> bool {
        self.updates.receive(shard, update, self.replica.is_some() || self.round.is_some())
    }

    /// Says whether the shards run on several CPUs.
    pub(crate) fn set_parallel(&mut self, is_parallel: bool) {
        self.stores.set_parallel(is_parallel);
    }

    /// Whether a write may begin at this level.
    pub(super) fn prepare(&self, level: Level) -> Result<Version, Refusal> {
        let primary = self.replica.as_ref().filter(|_| self.role == Role::Primary);
        primary.ok_or(Refusal::NotPrimary)?.prepare(self.now_ms, level)
    }

    /// Has the shards notified once it takes writes at this one of [`LEVELS`].
    pub(super) fn mark_refused(&mut self, level: usize) {
        self.status.takes_writes[level] = false;
    }

    pub(super) fn permits(&self) -> Arc<CachePadded<Permits>> {
        self.permits.clone()
    }

    pub(super) fn ring(&self) -> Arc<LogRing> {
        self.sequencer.ring().clone()
    }

    pub(super) fn sequencer(&mut self) -> &mut Sequencer {
        &mut self.sequencer
    }

    pub(crate) fn grant_lease(&mut self, to: Member, requested_ms: u64) -> Promise {
        self.leases.promise(self.now_ms, to, requested_ms)
    }

    pub(crate) fn take_lease(&mut self, (from, address): (Member, ShardId), promise: Promise) {
        self.grantors.retain(|member, _| !from.follows(*member));
        self.grantors.insert(from, address);
        self.leases.take(self.now_ms, address, promise);
    }

    /// Takes a message from another node. One that is dropped will be retransmitted.
    pub(crate) fn receive(&mut self, from: Member, message: Message<Change>) {
        let (inbox, bytes) = &mut self.inbox;
        match (&mut self.replica, &message) {
            (Some(replica), Message::Ack { .. }) => {
                replica.receive(self.now_ms, from, message, &mut self.actions);
            }
            (None, Message::Ack { .. }) => {}
            _ if *bytes > LOG_INBOX_BYTES_MAX
                || self.is_disk_behind && *bytes > BACKLOG_POOL_BYTES => {}
            _ => {
                *bytes += message.bytes() + size_of::<Addressed>();
                inbox.push_back((from, message));
            }
        }
    }

    /// Sends new entries and heartbeats. Returns when it is next due, unless it is idle.
    pub(super) fn end_turn(&mut self, is_disk_behind: bool) -> (Output, Option<u64>) {
        self.is_disk_behind = is_disk_behind;
        self.send_entries();
        let is_paused = !self.status.takes_writes.contains(&true);
        let ranked =
            self.replica.iter().filter(|_| !is_paused && !self.tickets.need_all_replicas());
        let messages = self.outbox.take(self.now_ms, ranked.flat_map(Replica::lags));
        let due_in_ms = match &self.replica {
            _ if is_disk_behind && !self.inbox.0.is_empty() => Some(DISK_POLL_MS),
            replica => replica.as_ref().filter(|it| !it.is_quiet()).map(|_| BEAT_MS),
        };
        let proposals = std::mem::take(&mut self.proposals);
        let due_ms = self.outbox.due_ms().or(due_in_ms.map(|ms| self.now_ms + ms));
        (Output { messages, proposals }, due_ms)
    }

    pub(super) fn take_notices(&mut self, shard: ShardId) -> Notices {
        let tasks = self.stores.take_tasks(shard, true);
        Notices { tasks, ..std::mem::take(&mut self.notices[shard.index()]) }
    }

    pub(super) fn take_tasks(&mut self, store: ShardId) -> Vec<Task> {
        self.stores.take_tasks(store, false)
    }

    /// Takes the report of a store that has done its tasks.
    pub(crate) fn finish_tasks(&mut self, mut part: Report) {
        let Round { report, .. } = self.round.as_mut().expect("it has had tasks");
        report.groups.append(&mut part.groups);
        report.recovered = report.recovered.or(part.recovered);
        report.failed.merge(part.failed);
        report.has_lost_data |= part.has_lost_data;
        self.stores.finish();
    }

    pub(crate) fn set_capacity(&mut self, store: ShardId, capacity: Capacity) {
        self.stores.set_capacity(store, capacity);
    }

    /// Does all that has become possible.
    pub(super) fn advance(&mut self) -> Advanced {
        self.sequence_queued();
        self.carry_out_actions();
        while self.stores.are_done() && self.has_entries_of_round() {
            match self.round.take() {
                Some(round) => self.end_round(round),
                None => {
                    self.submit_to_files(self.sequencer.offset());
                    if !self.begin_round() {
                        break;
                    }
                }
            }
        }
        assert!(self.round.is_some() || self.stores.are_done(), "all tasks belong to a round");
        self.notified.merge(self.tickets.decide_messages(self.replica.as_ref()));
        while let Some(waiter) = self.tickets.take_counted() {
            self.hand_back(waiter);
        }
        if self.sequencer.take_has_overflowed() {
            self.resume_requests();
        }
        self.update_status();
        self.permits.offer(self.now_ms, self.status.takes_writes);
        let (mut assigned, is_light) = self.stores.take_assigned();
        if !is_light {
            self.notified.merge(std::mem::take(&mut assigned));
        }
        Advanced { status: self.status, notified: std::mem::take(&mut self.notified), assigned }
    }

    /// Whether all entries that the stores have appended in this round have been sequenced. They may
    /// be behind the record of a preempted writer.
    fn has_entries_of_round(&mut self) -> bool {
        let Some(round) = &mut self.round else { return true };
        // The mark also gives the round's positions an offset in the append-only log.
        let end = *round.end.get_or_insert_with(|| self.sequencer.mark());
        self.sequence_queued();
        self.carry_out_actions();
        self.sequencer.offset() >= end || Bug::EarlyRoundEnd.is_planted()
    }

    /// Publishes what the replicas have decided. Returns the shards whose replies wait for that.
    pub(super) fn publish_outcomes(&mut self, outcomes: &ClassOutcomes) -> ShardSet {
        self.tickets.publish(outcomes)
    }

    /// Whether a message calls for the end of the log's turn.
    pub(crate) fn has_to_send(&self) -> bool {
        self.replica.as_ref().is_none_or(|it| !it.is_primary() || it.has_to_send())
    }

    /// Whether shard 0 has something to send, apart from new entries.
    pub(super) fn has_output(&self) -> bool {
        self.outbox.has_new()
            || !self.proposals.is_empty()
            || self.replica.as_ref().is_some_and(|it| it.is_beat_due(self.now_ms))
    }

    /// Passes on what threads have appended.
    pub(super) fn sequence_queued(&mut self) {
        self.sequencer.read();
        while let Some((number, item)) = self.sequencer.pop() {
            self.sequence(number, item);
        }
    }

    fn sequence(&mut self, number: u64, item: Item) {
        let last = self.replica.as_ref().map(Replica::position).unwrap_or_default();
        match item {
            Item::Entry { entry, .. } => {
                if let Some(files) = &mut self.files {
                    entry.buffers.into_iter().for_each(|it| files.add_changes(it));
                }
                if Bug::SeparateLogging.is_planted() {
                    self.submit_to_files(number);
                }
                if entry.changes.is_empty() {
                    return;
                }
                let primary = self.replica.as_mut().filter(|it| it.is_primary());
                let primary = primary.expect("only promoted stores make changes");
                let bytes = entry.changes.iter().map(Weight::bytes).sum();
                for change in entry.changes {
                    primary.append(self.now_ms, change, &mut self.actions);
                }
                self.sequencer.appended(primary.position().seq(), number, bytes);
                self.positions.append(entry.groups, primary.standing());
            }
            Item::Waits(waits, shards) => {
                if let Some(files) = self.files.as_mut().filter(|_| waits.durability().is_some()) {
                    files.await_submission();
                }
                let replies = AwaitedReplies { offset: number, waits, shards };
                self.tickets.add_replies(self.now_ms, replies, self.replica.as_mut());
            }
            Item::Waiter(mut waiter) => {
                waiter.submission = self.files.as_ref().map_or(0, |it| it.submission_of(number));
                match waiter.condition.level {
                    Level::One => self.hand_back(waiter),
                    Level::Copies(count) => {
                        self.tickets.add_count(waiter, count, self.replica.as_mut());
                    }
                    Level::Quorum | Level::All => unreachable!("such replies stay on their shard"),
                }
            }
            Item::Cancel(store, ids) => {
                let is_cancelled = |ticket| self.tickets.is_for(ticket, store, &ids);
                self.replica.iter_mut().for_each(|it| it.cancel(is_cancelled, &mut self.actions));
            }
            Item::Chunk(chunk) => self.files.as_mut().expect("a snapshot runs").add_items(chunk),
            Item::Messages(confirmation, shards) => {
                self.tickets.add_messages(last, confirmation, shards);
            }
            Item::Range(to, mut range) => {
                self.send_entries();
                if let Message::Range { epoch, seq, after, until, .. } = &mut range
                    && (*epoch, self.role) == (last.epoch(), Role::Primary)
                {
                    *seq = last.seq();
                    let ahead = self.read_ahead.entry(to.node).or_default();
                    if let Some(next) = ahead.sent(self.now_ms, *after, *until) {
                        self.request_range(to, *epoch, next);
                    }
                    self.outbox.push(to, range);
                }
            }
        }
    }

    /// Lets a waiter go on at its shard.
    fn hand_back(&mut self, waiter: Waiter) {
        self.notified.insert(waiter.shard);
        self.notices[waiter.shard.index()].waiters.push(waiter);
    }

    /// Gives the files the entries up to an offset, and the positions that they lead to. During a
    /// round, the stores are at no common position.
    fn submit_to_files(&mut self, offset: u64) {
        assert!(self.round.is_none() || Bug::SeparateLogging.is_planted());
        if let Some(files) = &mut self.files {
            files.submit(offset, (self.cluster_id, &mut self.positions), self.replica.is_some());
        }
    }

    fn send_entries(&mut self) {
        if let Some(replica) = &mut self.replica {
            // Without an offer, writers would queue for the mutex.
            if self.permits.are_awaited() {
                replica.await_writers(self.permits.withdraw() || !self.sequencer.is_empty());
            }
            replica.end_turn(self.now_ms, &mut self.actions);
        }
        self.carry_out_actions();
    }

    fn carry_out_actions(&mut self) {
        let mut actions = std::mem::take(&mut self.actions);
        for action in actions.drain(..) {
            match action {
                Action::Send(to, message) => self.outbox.push(to, message),
                Action::SendRange { to, epoch, seq, after: after @ 0 } => {
                    self.read_ahead.remove(&to.node);
                    let nothing = Change::Bytes([].into());
                    let items = self.positions.iter().map(|it| (it, nothing.clone())).collect();
                    let range = Message::Range { epoch, seq, after, until: None, items };
                    self.outbox.push(to, range);
                }
                Action::SendRange { to, epoch, after, .. } => {
                    let ahead = self.read_ahead.entry(to.node).or_default();
                    if let Some(next) = ahead.request(self.now_ms, after) {
                        self.request_range(to, epoch, next);
                    }
                }
                Action::Answer(ticket, outcome) => {
                    self.tickets.decide(ticket, outcome, self.replica.as_ref());
                }
                Action::Propose(proposal) => self.proposals.push((FIRST_GROUP, proposal)),
                // The stores clear their groups as they adopt the same state.
                Action::Clear => {}
                Action::Apply(..) | Action::Replace { .. } => unreachable!("a round takes them"),
            }
        }
        self.actions = actions;
    }

    /// Has the store that follows a position export a range.
    fn request_range(&mut self, to: Member, epoch: u32, after: u64) {
        let from = after - FIRST_ITEM;
        let Some(store) = self.stores.of(group_at(from)) else { return };
        self.notices[store.index()].ranges.push(RangeRequest { to, epoch, from });
        self.notified.insert(store);
    }

    /// Returns false if there is nothing to do for now.
    fn begin_round(&mut self) -> bool {
        if self.role != Role::Follower && self.updates.due().is_some_and(|it| self.deposes(it)) {
            self.set_role(Role::Closing);
            if Bug::EarlyDemotion.is_planted()
                && let Some((replica, update)) = self.replica.as_mut().zip(self.updates.due())
            {
                let configuration = update.cluster.first_configuration();
                replica.configure(configuration, &self.leases, &mut self.actions);
            }
            if self.sequencer.is_empty() {
                self.stores.assign_all(&Task::Demote);
                self.open_round(Purpose::Become(Role::Follower));
            }
            return self.round.is_some();
        }
        let standing = self.replica.as_ref().map(Replica::standing).unwrap_or_default();
        assert_ne!(self.role, Role::Closing, "it is demoted before anything else");
        if let Some(update) = self.updates.take_due() {
            // An older state could break the promises of an earlier incarnation.
            if self.me == Some(update.me) || update.cluster.is_member(update.me) {
                self.stores.assign_all(&Task::Adopt(update.clone(), standing));
                self.open_round(Purpose::Adopt(update));
            }
            return true;
        }
        let mut acks = Vec::new();
        let mut bytes = 0;
        while bytes < ROUND_BYTES_MAX
            && let Some((from, message)) =
                self.inbox.0.pop_front_if(|(_, it)| !(self.is_disk_behind && it.has_changes()))
        {
            bytes += message.bytes() + size_of::<Addressed>();
            self.receive_from_primary(from, message, &mut acks);
        }
        if Bug::EarlyLogAck.is_planted() {
            acks.drain(..).for_each(|(to, ack)| self.outbox.push(to, ack));
        }
        if bytes > 0 {
            self.inbox.1 -= bytes;
            assert_eq!(self.inbox.0.is_empty(), self.inbox.1 == 0);
            self.open_round(Purpose::Apply(standing.position, acks));
        }
        bytes > 0
    }

    fn set_role(&mut self, next: Role) {
        use Role::{Closing, Follower, Primary};
        assert!(matches!(
            (self.role, next),
            (Follower, Primary) | (Primary | Closing, Closing) | (Closing, Follower)
        ));
        assert!(self.round.is_none(), "the role changes between rounds");
        assert!(next != Primary || self.replica.as_ref().is_some_and(Replica::is_primary));
        self.role = next;
        self.offer_reservations();
    }

    fn offer_reservations(&self) {
        self.permits.set_reservations(match (&self.replica, self.role) {
            (None, _) => Reservations::Standalone,
            (Some(primary), Role::Primary) => Reservations::Epoch(primary.position().epoch()),
            (Some(_), Role::Follower | Role::Closing) => Reservations::Refused,
        });
    }

    fn open_round(&mut self, purpose: Purpose) {
        assert!(self.round.is_none(), "one round runs at a time");
        self.round = Some(Round { purpose, report: Report::default(), end: None });
    }

    /// Whether an update ends this primary's epoch.
    fn deposes(&self, Update { cluster, me }: &Update) -> bool {
        let epoch = self.replica.as_ref().map(|it| it.position().epoch());
        (self.me, epoch) != (Some(*me), Some(cluster.first_configuration().epoch))
            || !cluster.is_member(*me)
    }

    /// Passes a primary's message to the replica, and assigns its changes to the stores.
    /// It decodes them under the mutex, because their memory must be reserved in the log's order.
    fn receive_from_primary(
        &mut self,
        from: Member,
        mut message: Message<Change>,
        acks: &mut Vec<Addressed>,
    ) {
        let has_groups = self.stores.of(FIRST_GROUP).is_some();
        // A primary steps down only for a configuration, which a later epoch's message foretells.
        let Some(replica) = self.replica.as_mut().filter(|it| has_groups && !it.is_primary())
        else {
            self.early = Some((from, message)).filter(|(_, it)| !it.has_changes());
            return;
        };
        let mut layouts = Some(Vec::new());
        let mut range_end = None;
        match &mut message {
            Message::Append { effects, .. } => {
                layouts =
                    effects.iter().map(|(at, it)| Some((*at, self.stores.admit(it)?))).collect();
            }
            // The replica requests whatever follows the end that it is told.
            Message::Range { after: 0, until, items, .. } => {
                let differing = self.positions.differing(items.iter().map(|(it, _)| *it));
                *until = skip_to(differing, 0).map(|it| it + FIRST_ITEM);
            }
            Message::Range { until, .. } => {
                range_end = until.map(|it| it.saturating_sub(FIRST_ITEM));
                let next = range_end.and_then(|end| skip_to(self.positions.mixed(), end));
                *until = next.map(|it| it + FIRST_ITEM);
            }
            Message::Ack { .. } => unreachable!("acknowledgements wait for no round"),
        }
        if layouts.is_some() {
            replica.receive(self.now_ms, from, message, &mut self.actions);
        } else {
            self.decline_warning.warn(self.now_ms);
            replica.decline(self.now_ms, from, message, &mut self.actions);
        }
        let mut layouts = layouts.into_iter().flatten();
        for action in self.actions.drain(..) {
            match action {
                Action::Send(to, ack) => acks.push((to, ack)),
                Action::Apply(version, entry) => {
                    let (_, layout) = layouts.find(|it| it.0 == version).expect("it was admitted");
                    self.positions.advance(layout.groups, version);
                    self.stores.assign_entry(&entry, layout);
                }
                Action::Replace { after: 0, items, .. } => {
                    self.positions.compare_with(items.iter().map(|(it, _)| *it));
                }
                Action::Replace { after, items, .. } => {
                    let copied = self.stores.assign_range((after - FIRST_ITEM, range_end), items);
                    copied.iter().for_each(|group| self.positions.set_mixed(group, false));
                }
                other => unreachable!("a follower does not answer a message with {other:?}"),
            }
        }
    }

    fn end_round(&mut self, Round { purpose, report, .. }: Round) {
        assert!(report.failed.is_empty() || matches!(purpose, Purpose::Apply(..)));
        assert!(!report.has_lost_data || !report.failed.is_empty());
        match purpose {
            Purpose::Adopt(update) => {
                self.adopt(&update, &report);
                self.offer_reservations();
            }
            Purpose::Become(role) => self.set_role(role),
            Purpose::Apply(_, acks) if report.failed.is_empty() => {
                acks.into_iter().for_each(|(to, ack)| self.outbox.push(to, ack));
            }
            Purpose::Apply(before, _) => {
                report.failed.iter().for_each(|group| self.positions.set_mixed(group, true));
                let kept = if report.has_lost_data { Version::default() } else { before };
                self.replica.iter_mut().for_each(|it| it.rewind(kept));
            }
        }
        self.replica.iter().for_each(|it| self.positions.complete(it.standing()));
    }

    /// Adopts a cluster state that all stores have.
    fn adopt(&mut self, update: &Update, report: &Report) {
        let Update { cluster, me } = update;
        let configuration = update.cluster.first_configuration();
        let is_first = self.me.replace(*me) != Some(*me) || self.replica.is_none();
        self.cluster_id = cluster.id;
        self.permits.set_awaited(configuration.wanted.is_some());
        self.leases.configure(cluster.seals());
        self.stores.place_groups(update);
        if is_first || !report.groups.is_empty() || !cluster.shares_log() {
            self.replica.iter_mut().for_each(|it| it.cancel(|_| true, &mut self.actions));
            self.carry_out_actions();
            self.replica = None;
        }
        let Some(Logs::Shared { first_epoch }) = cluster.logs else { return };
        if is_first {
            self.positions.clear();
        }
        report.groups.iter().for_each(|(group, position)| self.positions.set(*group, *position));
        let replica = self.replica.get_or_insert_with(|| {
            let standing = match report.recovered {
                Some(logged) if logged.position.epoch() >= first_epoch => logged,
                None if is_first && configuration.copies.contains(me) => {
                    self.positions.begin_log(first_epoch)
                }
                _ => self.positions.outside_log(),
            };
            Replica::returned(*me, standing).with_pool(&self.pool).with_whole_backlog()
        });
        if cluster.is_member(*me) {
            replica.configure(configuration, &self.leases, &mut self.actions);
        }
        if replica.is_primary() && self.role == Role::Follower {
            // It gets its lease only once a quorum has all that it has now.
            self.sequencer.confirm(u64::MAX);
            self.positions.promote(replica.position());
            self.stores.assign_all(&Task::Promote(configuration.epoch));
            self.open_round(Purpose::Become(Role::Primary));
        }
        self.carry_out_actions();
        self.early.take().into_iter().for_each(|(from, message)| self.receive(from, message));
    }

    fn update_status(&mut self) {
        let now = self.status_of_primary().unwrap_or_default();
        let before = std::mem::replace(&mut self.status, now);
        if before.is_congested != now.is_congested {
            self.sequencer.ring().add_congestion(if now.is_congested { 1 } else { -1 });
        }
        if (before.leased_until_ms..now.leased_until_ms).contains(&self.now_ms)
            || before.is_congested && !now.is_congested
            || before.takes_writes.into_iter().zip(now.takes_writes).any(|it| it == (false, true))
        {
            self.resume_requests();
        }
    }

    fn status_of_primary(&mut self) -> Option<Status> {
        let primary = self.replica.as_ref().filter(|_| self.role == Role::Primary)?;
        primary.commit_index().into_iter().for_each(|seq| self.sequencer.confirm(seq));
        let lease_of = |it| self.grantors.get(&it).map_or(0, |it| self.leases.lasts_until_ms(*it));
        let takes_writes = LEVELS.map(|level| self.prepare(level).is_ok());
        Some(Status {
            leased_until_ms: primary.leased_until_ms(lease_of),
            confirmed: self.sequencer.confirmed(),
            // Writes that will be refused need not wait for that.
            is_congested: self.sequencer.is_congested() && takes_writes.contains(&true),
            takes_writes,
        })
    }

    /// Has all shards retry the requests that could not be served.
    fn resume_requests(&mut self) {
        self.notices.iter_mut().for_each(|it| it.has_resumed = true);
        self.notified = ShardId::all(self.notices.len()).collect();
    }
}
