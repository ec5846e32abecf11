//! A store's replication logs. This type knows whether its groups share one or have one each.
//!
//! ```text
//!   Standalone ── reset ──► PerGroup ── merge ──► Shared, follower ◄── set_shared_role ──► primary
//!                              ▲                     │
//!                              └─── split, reset ────┘
//! ```
//!
//! A write takes the same three calls in each mode: [`Replication::prepare`] before it runs,
//! [`Replication::append`] with its changes, and [`Replication::reply_when`] with its reply. The store
//! does what the logs then ask of it: `store/shared_log.rs` and `store/group_logs.rs`.

use std::sync::atomic::Ordering::Relaxed;

use smallvec::SmallVec;
use velodrome_config::Consistency;
use velodrome_engine::{prefetch, prefetch_whole};
use velodrome_ids::{GroupId, LogId, ShardId, Slot};
use velodrome_ring::cluster::{Cluster, GROUP_COUNT};
use velodrome_ring::replication::{
    Action, Leases, Level, Member, Outcome, Prefetch, Refusal, Replica, Standing, Weight,
};

use crate::cluster::lag::{LagMeter, LogProgress, Moment};
use crate::cluster::replication::{Groups, RangeRequest, ReadStatus};
use crate::cluster::shortages::Shortages;
use crate::cluster::window::Window;
use crate::durability::aof::Durability;
use crate::durability::positions::LoggedPositions;
use crate::limits::{
    COALESCE_SHARED_LOG_WEIGHT, COMMANDS_PER_BATCH_MAX, ENTRY_BYTES_MAX, UNCOMMITTED_BYTES_MAX,
};
use crate::log::handle::{LogHandle, SENDER};
use crate::log::waiters::Condition;
use crate::mail::batch::{Caller, Message};
use crate::mail::deferred::{DeferredReplies, DeferredReply};
use crate::mail::groups::GroupSet;
use crate::mail::replication::{Change, GroupMessage};
use crate::planted::Bug;
use crate::shard::consumers::RecordedChange;
use crate::shard::env::Env;

/// The initial capacity of a list of messages, beyond those that are known to follow.
const MESSAGES_EXPECTED: usize = 8;

/// The replication state of all groups on this shard.
#[derive(Debug, Default)]
pub(crate) struct Replication {
    pub(crate) me: Option<Member>,
    logs: Logs,
    /// The groups that this store has: in a large cluster, only a few.
    pub(crate) hosted: GroupSet,
    /// Leases that this shard has granted and received.
    pub(crate) leases: Leases,
    /// The shards that replicate groups of which this shard is the primary.
    pub(crate) lease_grantors: Vec<ShardId>,
    /// Leases have changed since the read status was computed.
    pub(crate) has_new_leases: bool,
    /// A group can serve again, so waiting requests should be retried.
    pub(crate) has_resumed: bool,
    pub(crate) shortages: Shortages,
    window: Window,
    /// Until this time, a full resynchronisation may be under way.
    pub(crate) resyncs_until_ms: u64,
    /// Scratch buffer: empty between uses, kept for its capacity.
    pub(crate) actions: Vec<Action<Change>>,
    /// Groups that have missed changes since the disk became unwritable.
    pub(crate) stalled: GroupSet,
    /// Groups with messages to send or requests to complete.
    pub(crate) changed: GroupSet,
    /// Outcomes that groups have reported for deferred replies, by reply id.
    pub(crate) outcomes: Vec<(u64, Outcome)>,
    /// Groups whose replication position is not in the append-only log yet.
    pub(crate) unlogged_positions: GroupSet,
    /// Replication positions recovered from disk, kept until this node has joined its cluster.
    pub(crate) recovered: LoggedPositions,
    /// When this shard last became primary of a group.
    pub(crate) promoted_ms: u64,
    pub(crate) heartbeat_ms: u64,
    /// Changes replicated since startup.
    pub(crate) effects: u64,
    pub(crate) lag: LagMeter,
}

#[derive(Debug, Default)]
enum Logs {
    #[default]
    Standalone,
    /// The replica is in the node's log (`log/`).
    Shared(SharedRole),
    /// Both by group. Reads use only the status, which is far smaller.
    PerGroup { replicas: Vec<Option<Replica<Change>>>, read_status: Vec<ReadStatus> },
}

/// A store's role in the shared log.
#[derive(Debug, Default)]
struct SharedRole {
    /// `None` on a follower.
    primary_epoch: Option<u32>,
    /// The log counts this store among its writers.
    has_uncommitted: bool,
    /// The requests for its items that wait for a transaction to end.
    ranges: Vec<RangeRequest>,
}

/// What a reply must wait for. `Store::receipt` works it out.
#[derive(Debug)]
pub(crate) struct Receipt {
    /// The groups whose replicas must confirm, and how many of them.
    pub(super) groups: Groups,
    pub(super) level: Level,
    /// Nothing was changed, so the replicas only confirm that what was read is current.
    pub(super) only_reads: bool,
    /// What the append-only log must have done with the changes.
    pub(super) durability: Option<Durability>,
}

impl Receipt {
    /// Whether the reply may leave at once.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.groups.is_empty() && self.durability.is_none()
    }
}

// Requests.
impl Replication {
    /// Whether this store's data may be replicated to other nodes.
    #[inline]
    pub(crate) fn is_enabled(&self) -> bool {
        !matches!(self.logs, Logs::Standalone)
    }

    /// Whether all writes of the node are replicated in the order in which they run. Each then fails
    /// over with all earlier ones, and also waits for them.
    #[inline]
    pub(crate) fn has_one_order(&self) -> bool {
        matches!(self.logs, Logs::Shared(_))
    }

    /// The log that has a group's changes.
    #[inline]
    pub(crate) fn log_of(&self, group: GroupId) -> LogId {
        if self.has_one_order() { LogId::SHARED } else { group.own_log() }
    }

    /// The epoch of a group, if this store is its primary.
    #[inline]
    pub(crate) fn primary_epoch(&self, group: GroupId) -> Option<u32> {
        match &self.logs {
            Logs::Shared(role) => role.primary_epoch.filter(|_| self.hosted.contains(group)),
            Logs::Standalone | Logs::PerGroup { .. } => {
                Some(self.replica(group).filter(|it| it.is_primary())?.position().epoch())
            }
        }
    }

    /// The groups that this store is the primary of, ascending, with their epochs.
    pub(crate) fn primary_epochs(&self) -> impl Iterator<Item = (GroupId, u32)> {
        self.hosted.iter().filter_map(|group| Some((group, self.primary_epoch(group)?)))
    }

    /// Whether this store is a primary of the shared log.
    #[inline]
    pub(crate) fn leads_log(&self) -> bool {
        matches!(self.logs, Logs::Shared(SharedRole { primary_epoch: Some(_), .. }))
    }

    /// Prefetches what a batch will use: for each slot whether it is written. `of_store` finds the
    /// state of an acquired store.
    #[inline]
    pub(crate) fn prefetch<'a>(
        &self,
        env: &Env,
        slots: impl Iterator<Item = (Slot, bool)>,
        of_store: impl Fn(ShardId) -> Option<&'a Self>,
    ) {
        match self.logs {
            Logs::Standalone | Logs::Shared(SharedRole { primary_epoch: None, .. }) => {}
            Logs::Shared(_) => slots.for_each(|(slot, _)| prefetch(env.log.last_entry(slot))),
            Logs::PerGroup { .. } => {
                prefetch_replicas(slots.filter(|it| it.1).filter_map(|(slot, _)| {
                    Some((of_store(env.routes.shard_of(slot))?, slot.group().own_log()))
                }))
            }
        }
    }

    /// What the reads of a group depend on.
    #[inline]
    pub(crate) fn read_status(&self, env: &Env, group: GroupId) -> ReadStatus {
        let is_relaxed = env.config.consistency == Consistency::One;
        match &self.logs {
            Logs::Shared(_) if !is_relaxed => env.log.read_status(),
            Logs::PerGroup { read_status, .. } if !(is_relaxed && self.hosted.contains(group)) => {
                read_status[group.index()]
            }
            Logs::Standalone | Logs::Shared(_) | Logs::PerGroup { .. } => ReadStatus::FINAL,
        }
    }

    /// Checks that a write to a group may begin.
    #[inline]
    pub(crate) fn prepare(
        &self,
        env: &mut Env,
        group: GroupId,
        level: Level,
    ) -> Result<(), Refusal> {
        if self.leads_log() && self.hosted.contains(group) {
            return env.log.prepare(env.ctx.now_ms, level);
        }
        self.replica(group).ok_or(Refusal::NotPrimary)?.prepare(env.ctx.now_ms, level).map(drop)
    }

    /// Takes the changes of one request, and appends those to groups of which it is the primary.
    pub(crate) fn append(&mut self, env: &mut Env, changes: &mut Vec<RecordedChange>) {
        self.effects += changes.len() as u64;
        changes.retain(|change| self.primary_epoch(change.slot.group()).is_some());
        if self.has_one_order() {
            if env.id == SENDER {
                env.coalescing.count(changes.len() * COALESCE_SHARED_LOG_WEIGHT);
            }
            return changes.drain(..).for_each(|it| env.log.record(it.slot, it.change));
        }
        env.coalescing.count(changes.len());
        changes.sort_by_key(|change| change.slot.group());
        for changes in changes.chunk_by(|one, other| one.slot.group() == other.slot.group()) {
            self.append_to_group(env, changes);
        }
        changes.clear();
    }

    /// As one entry, if a message can take it.
    #[inline(never)]
    fn append_to_group(&mut self, env: &mut Env, changes: &[RecordedChange]) {
        let group = changes[0].slot.group();
        let all = changes.iter().map(|it| &it.change);
        let now_ms = env.ctx.now_ms;
        let mut actions = std::mem::take(&mut self.actions);
        let (replica, status) = self.logs.of_group(group).expect("it is the primary");
        status.confirmed = Some(replica.position().seq()).min(status.confirmed);
        let joins = changes.len() > 1
            && all.clone().map(Weight::bytes).sum::<usize>() <= UNCOMMITTED_BYTES_MAX
            && all.clone().map(Change::copied_len).sum::<usize>() <= ENTRY_BYTES_MAX;
        match joins {
            true => replica.append(now_ms, Change::compound(all), &mut actions),
            false => all.for_each(|change| replica.append(now_ms, change.clone(), &mut actions)),
        }
        let last = if Bug::UnconfirmedSlot.is_planted() { 0 } else { replica.position().seq() };
        changes.iter().for_each(|change| env.log.last_entry(change.slot).store(last, Relaxed));
        for action in actions.drain(..) {
            let Action::Send(to, message) = action else { unreachable!("an append only sends") };
            self.send(env, to, (group.own_log(), message));
        }
        self.actions = actions;
        self.changed.add(group);
        self.unlogged_positions.add(group);
    }

    /// Keeps a handover of the shared log from ending its epoch while changes are uncommitted.
    #[inline]
    pub(crate) fn note_uncommitted(
        &mut self,
        env: &mut Env,
        has_uncommitted: impl FnOnce() -> bool,
    ) {
        if let Logs::Shared(role) = &mut self.logs
            && role.has_uncommitted != has_uncommitted()
        {
            role.has_uncommitted = !role.has_uncommitted;
            env.log.count_uncommitted(role.has_uncommitted);
        }
    }

    /// Sends a reply once all that its receipt names has happened. The replies of `store` have it
    /// meanwhile, unless it waits only for the node's log.
    #[inline]
    pub(crate) fn reply_when(
        &mut self,
        env: &mut Env,
        (receipt, caller): (&Receipt, &Caller),
        mut reply: DeferredReply,
        (store, stored): (ShardId, &mut DeferredReplies),
    ) {
        debug_assert!(!receipt.is_empty());
        let &Receipt { ref groups, level, only_reads, durability } = receipt;
        let now_ms = env.ctx.now_ms;
        let needs_barrier = |it: &Self, env: &Env, group| {
            only_reads
                && (caller.consistency.is_some()
                    || now_ms >= it.read_status(env, group).leased_until_ms)
        };
        if self.has_one_order() || groups.is_empty() {
            let needs_barrier = groups.first().is_some_and(|it| needs_barrier(self, env, *it));
            return env
                .log
                .defer(Condition { level, needs_barrier, durability, until_ms: None }, reply);
        }
        reply.pending_acks = groups.len() as u32 + u32::from(durability.is_some());
        let id = stored.defer(store, reply);
        if let Some(durability) = durability {
            env.log.defer_stored(Condition::logged(durability), store, id);
        }
        for &group in groups {
            let asks = needs_barrier(self, env, group);
            let waits = self.replica_for_wait(group).is_some_and(|replica| match asks {
                true => replica.read(now_ms, id, level).is_ok(),
                false => replica.confirm(now_ms, id, level).is_ok(),
            });
            if !waits {
                self.outcomes.push((id, Outcome::Uncertain));
            }
        }
    }
}

// Replicas and their messages.
impl Replication {
    /// The replica of a group that has a log of its own.
    #[inline]
    pub(crate) fn replica(&self, group: GroupId) -> Option<&Replica<Change>> {
        self.logs.replicas().get(group.index())?.as_ref()
    }

    #[inline]
    pub(super) fn replica_mut(&mut self, group: GroupId) -> Option<&mut Replica<Change>> {
        self.logs.of_group(group).map(|(replica, _)| replica)
    }

    /// The replica of a group, for starting a wait. Marks the group, so that its turn is ended.
    #[inline]
    pub(super) fn replica_for_wait(&mut self, group: GroupId) -> Option<&mut Replica<Change>> {
        let (replica, _) = self.logs.of_group(group)?;
        self.changed.add(group);
        Some(replica)
    }

    /// The groups that have a log of their own, with their replicas.
    pub(crate) fn own_logs(&self) -> impl Iterator<Item = (GroupId, &Replica<Change>)> {
        self.hosted.iter().map_while(|group| Some((group, self.replica(group)?)))
    }

    /// The logs whose messages the links of this store's `owner` carry.
    fn carried_logs(&self, owner: ShardId) -> impl Iterator<Item = LogId> + use<> {
        let (groups, shared) = match self.logs {
            Logs::Shared(_) => (GroupSet::default(), (owner == SENDER).then_some(LogId::SHARED)),
            Logs::Standalone | Logs::PerGroup { .. } => (self.hosted, None),
        };
        groups.iter().map(GroupId::own_log).chain(shared)
    }

    /// Uses this node's replica of a log, if it has one.
    pub(crate) fn with_replica<R>(
        &mut self,
        (node_log, now_ms): (&mut LogHandle, u64),
        log: LogId,
        visit: impl FnOnce(&mut Replica<Change>) -> R,
    ) -> Option<R> {
        match log.group() {
            None => node_log.with(now_ms, |it| it.replica().map(visit)),
            Some(group) => self.replica_mut(group).map(visit),
        }
    }

    /// Visits the replicas whose messages this shard's links carry.
    pub(crate) fn for_each(
        &mut self,
        env: &mut Env,
        mut visit: impl FnMut(LogId, &mut Replica<Change>),
    ) {
        for log in self.carried_logs(env.id) {
            self.with_replica((&mut env.log, env.ctx.now_ms), log, |replica| visit(log, replica));
        }
    }

    /// Measures the lag of their followers, and publishes it.
    pub(crate) fn sample_lag(&mut self, env: &mut Env) {
        let mut all = Vec::new();
        self.for_each(env, |log, replica| all.extend(LogProgress::of(replica).map(|it| (log, it))));
        let now = Moment { ms: env.ctx.now_ms, offset: env.node_state.offset() };
        self.lag.sample(now, all.into_iter());
        env.node_state.set_lags(env.id, self.lag.by_replica().clone());
    }

    /// A message that cannot be sent now is retransmitted later.
    pub(super) fn send(&self, env: &mut Env, to: Member, message: GroupMessage) {
        let address = env.routes.replica_address(message.0, to);
        let Some(address) = address.filter(|it| env.reaches(*it)) else { return };
        let batch = &mut env.mail.outbox[address];
        if let Some(Message::Replication(messages)) = batch.last_message_mut() {
            return messages.push(message);
        }
        let mut messages = Vec::with_capacity(MESSAGES_EXPECTED + self.changed.len());
        messages.push(message);
        batch.push_message(Message::Replication(messages));
    }

    /// Returns a group's message, unless it is early and must wait for others.
    #[inline]
    pub(super) fn put_in_order(
        &mut self,
        now_ms: u64,
        from: Member,
        message: GroupMessage,
    ) -> Option<GroupMessage> {
        if !self.logs.is_early(&message) {
            return Some(message);
        }
        self.window.push(now_ms, from, message);
        None
    }

    /// An early message that is due.
    pub(super) fn take_due_message(&mut self, now_ms: u64) -> Option<(Member, GroupMessage)> {
        self.window.pop(now_ms, |message| self.logs.is_early(message))
    }

    /// Queues a request of the shared log for items. It replaces its replica's earlier one.
    pub(crate) fn request_range(&mut self, request: RangeRequest) {
        if let Logs::Shared(role) = &mut self.logs {
            role.ranges.retain(|it| it.to != request.to);
            role.ranges.push(request);
        }
    }

    #[inline]
    pub(super) fn take_range_requests(&mut self) -> Vec<RangeRequest> {
        match &mut self.logs {
            Logs::Shared(role) => std::mem::take(&mut role.ranges),
            Logs::Standalone | Logs::PerGroup { .. } => Vec::new(),
        }
    }

    /// Whether there are replies to release, or messages to send that are not delayed.
    #[inline]
    pub(crate) fn has_work(&self, is_delayed: bool) -> bool {
        self.is_enabled() && !((is_delayed || self.changed.is_empty()) && self.outcomes.is_empty())
    }

    /// The replication position of a group that has a log of its own.
    pub(crate) fn replication_position(&self, group: GroupId) -> Standing {
        self.replica(group).map_or(Standing::default(), |replica| replica.standing())
    }

    /// The replication positions of these groups' own logs. Empty while the groups share a log.
    pub(super) fn own_positions(
        &self,
        groups: GroupSet,
    ) -> impl Iterator<Item = (LogId, Standing)> {
        groups
            .iter()
            .filter(|_| !self.has_one_order())
            .map(|it| (it.own_log(), self.replication_position(it)))
    }
}

// Leases.
impl Replication {
    /// After a cluster change, collects the shards that must grant this one its leases.
    pub(super) fn find_lease_grantors(&mut self, env: &Env, cluster: &Cluster) {
        self.lease_grantors.clear();
        for log in self.carried_logs(env.id) {
            let (group, learner) = match (log.group(), cluster.first_configuration()) {
                // A learner's lease counts from the moment that its admission is proposed.
                (None, shared) if shared.primary == self.me => (shared, shared.new_member()),
                (Some(group), _) if self.replica(group).is_some_and(Replica::is_primary) => {
                    (&cluster.groups[group.index()].configuration, None)
                }
                _ => continue,
            };
            let members = group.copies.iter().chain(&learner);
            self.lease_grantors
                .extend(members.filter_map(|it| env.routes.replica_address(log, *it)));
        }
        self.lease_grantors.sort_unstable();
        self.lease_grantors.dedup();
        self.has_new_leases = true;
    }

    /// Recomputes until when each group may serve reads, if the leases have changed.
    pub(super) fn renew_reads(&mut self, env: &Env) {
        if std::mem::take(&mut self.has_new_leases) {
            let groups = self.carried_logs(env.id).filter_map(LogId::group);
            groups.for_each(|it| self.update_read_status(env, it, true));
        }
    }

    /// Follows a group's commit index, and its lease if that has expired or may have changed.
    #[inline]
    pub(super) fn update_read_status(&mut self, env: &Env, group: GroupId, is_lease_changed: bool) {
        let Self { logs, leases, has_resumed, .. } = self;
        let Some((replica, status)) = logs.of_group(group) else { return };
        let is_expired = status.leased_until_ms <= env.ctx.now_ms;
        if is_expired || is_lease_changed {
            status.leased_until_ms = replica.leased_until_ms(|member| {
                let grantor = env.routes.replica_address(group.own_log(), member);
                grantor.map_or(0, |grantor| leases.lasts_until_ms(grantor))
            });
        }
        // While all is confirmed, reads need not look up their slots.
        let confirmed =
            replica.is_confirmed().then_some(u64::MAX).or_else(|| replica.commit_index());
        *has_resumed |= is_expired && env.ctx.now_ms < status.leased_until_ms
            || status.confirmed.is_none() && confirmed.is_some();
        status.confirmed = confirmed;
    }

    /// Lets no group serve reads until its lease is renewed.
    #[cfg(test)]
    pub(crate) fn revoke_leases(&mut self) {
        if let Logs::PerGroup { read_status, .. } = &mut self.logs {
            read_status.fill(ReadStatus::default());
        }
    }
}

// Transitions.
impl Replication {
    /// Drops all groups, for a new incarnation.
    pub(super) fn reset(&mut self) {
        assert!(!self.leads_log(), "a primary is demoted first");
        (self.logs, self.hosted) = (Logs::per_group(), GroupSet::default());
    }

    /// Adds or removes the replica of a group.
    pub(super) fn set_replica(&mut self, group: GroupId, replica: Option<Replica<Change>>) {
        let Logs::PerGroup { replicas, .. } = &mut self.logs else {
            unreachable!("only a group with a log of its own has a replica")
        };
        match replica {
            Some(_) => self.hosted.add(group),
            None => self.hosted.remove(group),
        }
        replicas[group.index()] = replica;
    }

    /// Moves its groups into the shared log.
    pub(super) fn merge(&mut self) {
        assert!(matches!(self.logs, Logs::PerGroup { .. }));
        (self.logs, self.unlogged_positions) =
            (Logs::Shared(SharedRole::default()), GroupSet::default());
    }

    /// Becomes the shared log's primary in an epoch, or else a follower.
    pub(super) fn set_shared_role(&mut self, epoch: Option<u32>) {
        let Logs::Shared(role) = &mut self.logs else { unreachable!("it has adopted the log") };
        assert_ne!(role.primary_epoch.is_some(), epoch.is_some(), "the roles alternate");
        role.primary_epoch = epoch;
    }

    /// Gives each group a log of its own.
    pub(super) fn split(&mut self, replica: impl Fn() -> Replica<Change>) {
        assert!(matches!(self.logs, Logs::Shared(SharedRole { primary_epoch: None, .. })));
        (self.logs, self.unlogged_positions) = (Logs::per_group(), self.hosted);
        self.hosted.iter().for_each(|group| self.set_replica(group, Some(replica())));
    }
}

impl Logs {
    fn per_group() -> Self {
        let replicas = (0..GROUP_COUNT).map(|_| None).collect();
        Self::PerGroup { replicas, read_status: vec![ReadStatus::default(); GROUP_COUNT] }
    }

    #[inline]
    fn replicas(&self) -> &[Option<Replica<Change>>] {
        match self {
            Self::PerGroup { replicas, .. } => replicas,
            Self::Standalone | Self::Shared(_) => &[],
        }
    }

    #[inline]
    fn of_group(&mut self, group: GroupId) -> Option<(&mut Replica<Change>, &mut ReadStatus)> {
        let Self::PerGroup { replicas, read_status } = self else { return None };
        Some((replicas.get_mut(group.index())?.as_mut()?, &mut read_status[group.index()]))
    }

    /// Whether a group's message has overtaken others, or the split of the shared log.
    #[inline]
    fn is_early(&self, (log, message): &GroupMessage) -> bool {
        let replica = self.replicas().get(log.index()).and_then(Option::as_ref);
        matches!(self, Self::Shared(_)) || replica.is_some_and(|it| it.is_early(message))
    }
}

/// Prefetches the replicas of these logs. The state of all groups does not fit into the CPU cache.
pub(super) fn prefetch_replicas<'a>(logs: impl Iterator<Item = (&'a Replication, LogId)>) {
    let entries: SmallVec<_, COMMANDS_PER_BATCH_MAX> =
        logs.filter_map(|(all, log)| all.logs.replicas().get(log.index())).collect();
    entries.iter().for_each(|entry| prefetch_whole(*entry));
    let replicas: SmallVec<_, COMMANDS_PER_BATCH_MAX> =
        entries.iter().filter_map(|entry| entry.as_ref()).collect();
    Replica::prefetch::<CpuCache>(&replicas);
}

struct CpuCache;

impl Prefetch<Change> for CpuCache {
    #[inline(always)]
    fn state<T>(state: &T) {
        prefetch_whole(state);
    }

    #[inline(always)]
    fn effect(change: &Change) {
        if let Change::Bytes(bytes) = change {
            bytes.first().into_iter().for_each(prefetch);
        }
    }
}
