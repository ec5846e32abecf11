//! A shard's replication state: its replicas, read leases and pending replication work.

use std::ops::Range;

use smallvec::SmallVec;
use velodrome_engine::prefetch_whole;
use velodrome_ring::cluster::{GROUP_COUNT, SLOTS_PER_GROUP};
use velodrome_ring::replication::{Action, Leases, Member, Outcome, Prefetch, Replica, Standing};

use crate::cluster::lag::{LagMeter, LogProgress};
use crate::cluster::shortages::Shortages;
use crate::cluster::window::Window;
use crate::durability::positions::LoggedPositions;
use crate::limits::COMMANDS_PER_BATCH_MAX;
use crate::mail::groups::{GroupSet, SHARED_LOG};
use crate::mail::replication::Change;
use crate::mail::routes::Routes;

/// The groups that one request touches.
pub(crate) type Groups = SmallVec<[u16; 8]>;

/// Why a command cannot run on this shard now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unavailable {
    /// The key will be served again shortly, here or elsewhere: retry internally.
    Retry,
    /// Reply to the client with this error.
    Error(&'static str),
}

pub(crate) fn slots_of(group: u16) -> Range<u16> {
    let first = group * SLOTS_PER_GROUP as u16;
    first..first + SLOTS_PER_GROUP as u16
}

/// Whether a replica of a group is down or has restarted, so that no write reaches consistency `all`.
pub(crate) fn lacks_replica(routes: &Routes, group: u16) -> bool {
    routes.cluster.as_ref().is_some_and(|cluster| {
        let replicas = &cluster.groups[usize::from(group)].configuration.copies;
        replicas.iter().any(|it| !cluster.is_member(*it) || cluster.nodes[&it.node].is_down)
    })
}

/// Prefetches the replicas of these groups. The state of all groups does not fit into the CPU cache.
pub(crate) fn prefetch_replicas<'a>(groups: impl Iterator<Item = (&'a Replication, u16)>) {
    let entries: SmallVec<[_; COMMANDS_PER_BATCH_MAX]> =
        groups.filter_map(|(all, group)| all.replicas.get(usize::from(group))).collect();
    entries.iter().for_each(|entry| prefetch_whole(*entry));
    let replicas: SmallVec<[_; COMMANDS_PER_BATCH_MAX]> =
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
            bytes.first().into_iter().for_each(velodrome_engine::prefetch);
        }
    }
}

/// The replication state of all groups on this shard.
#[derive(Debug, Default)]
pub(crate) struct Replication {
    pub(crate) me: Option<Member>,
    /// By group; empty on a standalone node.
    pub(crate) replicas: Vec<Option<Replica<Change>>>,
    /// In place of those, while all groups share a log.
    pub(crate) shared: Option<SharedRole>,
    /// The groups that this store has: in a large cluster, only a few.
    pub(crate) hosted: GroupSet,
    /// Leases that this shard has granted and received.
    pub(crate) leases: Leases,
    /// The shards that replicate groups of which this shard is the primary.
    pub(crate) lease_grantors: Vec<u16>,
    /// Of each replica, so that reads need not touch that; empty on a standalone node.
    pub(crate) read_status: Vec<ReadStatus>,
    /// Leases have changed since that was computed.
    pub(crate) has_new_leases: bool,
    /// A group can serve again, so waiting requests should be retried.
    pub(crate) has_resumed: bool,
    pub(crate) shortages: Shortages,
    pub(crate) window: Window,
    /// Until this time, a full resynchronisation may be under way.
    pub(crate) resyncs_until_ms: u64,
    /// Scratch buffer: empty between uses, kept for its capacity.
    pub(crate) actions: Vec<Action<Change>>,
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

/// A store's role in the shared log.
#[derive(Debug, Default)]
pub(crate) struct SharedRole {
    /// `None` on a follower.
    pub(crate) primary_epoch: Option<u32>,
    /// The log counts this store among its writers.
    pub(crate) has_uncommitted: bool,
    /// The requests for its items that wait for a transaction to end.
    pub(crate) ranges: Vec<RangeRequest>,
}

/// A request for the primary's items from a position of its export on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RangeRequest {
    pub(crate) to: Member,
    pub(crate) epoch: u32,
    pub(crate) from: u64,
}

/// What a primary's reads depend on, in the shared log or in a group's own.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReadStatus {
    /// No other replica can become primary before this time.
    pub(crate) leased_until_ms: u64,
    /// A quorum has all entries up to this number. `None` until one has joined this primary.
    pub(crate) confirmed: Option<u64>,
}

impl ReadStatus {
    /// That of reads which depend on no replica.
    pub(crate) const FINAL: Self = Self { leased_until_ms: u64::MAX, confirmed: Some(u64::MAX) };
}

impl Replication {
    /// Lets no group serve reads until its lease is renewed.
    pub(crate) fn revoke_leases(&mut self) {
        self.read_status = vec![ReadStatus::default(); GROUP_COUNT];
    }

    /// Whether this shard's data may be replicated to other nodes.
    #[inline]
    pub(crate) fn is_enabled(&self) -> bool {
        !self.replicas.is_empty()
    }

    /// Whether there are replies to release, or messages to send that are not delayed.
    #[inline]
    pub(crate) fn has_work(&self, is_delayed: bool) -> bool {
        self.is_enabled() && !((is_delayed || self.changed.is_empty()) && self.outcomes.is_empty())
    }

    pub(crate) fn replica(&self, group: u16) -> Option<&Replica<Change>> {
        self.replicas.get(usize::from(group))?.as_ref()
    }

    /// The groups that have a log of their own, with their replicas.
    pub(crate) fn own_logs(&self) -> impl Iterator<Item = (u16, &Replica<Change>)> {
        let groups = self.hosted.iter().take_while(|_| self.shared.is_none());
        groups.filter_map(|group| Some((group, self.replica(group)?)))
    }

    /// Visits those replicas.
    pub(crate) fn for_each(&mut self, mut visit: impl FnMut(&mut Replica<Change>)) {
        for group in self.hosted.iter().take_while(|_| self.shared.is_none()) {
            self.replicas[usize::from(group)].iter_mut().for_each(&mut visit);
        }
    }

    /// Adds or removes the replica of a group.
    pub(crate) fn set_replica(&mut self, group: u16, replica: Option<Replica<Change>>) {
        match replica {
            Some(_) => self.hosted.add(group),
            None => self.hosted.remove(group),
        }
        self.replicas[usize::from(group)] = replica;
    }

    /// The replica of a group, for deferring a reply on it. Marks the group as changed.
    #[inline]
    pub(crate) fn replica_for_wait(&mut self, group: u16) -> Option<&mut Replica<Change>> {
        let replica = self.replicas.get_mut(usize::from(group))?.as_mut()?;
        self.changed.add(group);
        Some(replica)
    }

    /// Measures the replication lag, given the progress of the shared log.
    pub(crate) fn sample_lag(&mut self, now_ms: u64, of_log: Option<LogProgress>) {
        let mut lag = std::mem::take(&mut self.lag);
        let of_groups =
            self.own_logs().filter_map(|(group, it)| Some((group, LogProgress::of(it)?)));
        lag.sample(now_ms, of_groups.chain(of_log.map(|it| (SHARED_LOG, it))));
        self.lag = lag;
    }

    /// The groups that this shard is the primary of, ascending, with their epochs.
    pub(crate) fn primary_epochs(&self) -> impl Iterator<Item = (u16, u32)> {
        self.hosted.iter().filter_map(|group| Some((group, self.primary_epoch(group)?)))
    }

    /// The epoch of a group, if this store is its primary.
    #[inline]
    pub(crate) fn primary_epoch(&self, group: u16) -> Option<u32> {
        match &self.shared {
            Some(shared) => shared.primary_epoch.filter(|_| self.hosted.contains(group.into())),
            None => Some(self.replica(group).filter(|it| it.is_primary())?.position().epoch()),
        }
    }

    /// Whether this store is a primary of the shared log.
    #[inline]
    pub(crate) fn leads_log(&self) -> bool {
        self.shared.as_ref().is_some_and(|it| it.primary_epoch.is_some())
    }

    /// The replication position of a group.
    pub(crate) fn replication_position(&self, group: u16) -> Standing {
        self.replica(group).map_or(Standing::default(), |replica| replica.standing())
    }

    /// Those of these groups, unless the shared log has them.
    pub(crate) fn own_positions(&self, groups: GroupSet) -> impl Iterator<Item = (u16, Standing)> {
        groups
            .iter()
            .filter(|_| self.shared.is_none())
            .map(|it| (it, self.replication_position(it)))
    }

    /// Records that the latest changes of these groups are still being transmitted to `to`, which
    /// postpones retransmission.
    pub(crate) fn mark_sending(
        &mut self,
        now_ms: u64,
        to: Member,
        groups: impl Iterator<Item = u16>,
    ) {
        for group in groups {
            if let Some(Some(replica)) = self.replicas.get_mut(usize::from(group)) {
                replica.is_sending(now_ms, to);
            }
        }
    }
}
