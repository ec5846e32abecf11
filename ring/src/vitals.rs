//! Which replicas are in sync. The planner, the status, alerts and probes all ask [`ClusterVitals`].
//!
//! A replica is *in sync* if it could complete a quorum now: its node is up and not sick, it has all
//! data, and it acknowledges writes before they time out. Each node reports its own sickness, and the
//! lag of the replicas that follow it.
//!
//! Only availability depends on this. Quorums and elections count acknowledgements and positions.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::cluster::{Cluster, Group};
use crate::node::NodeId;
use crate::replication::{Configuration, Member, WAIT_MS_MAX};

/// A replica is behind once it lacks a write of this age. The margin is for the sampling interval.
pub const LAG_MS_MAX: u64 = WAIT_MS_MAX - 200;

/// The latest reports of a cluster's members. One without a report counts as healthy.
#[derive(Clone, Debug, Default)]
pub struct ClusterVitals(BTreeMap<Member, Vitals>);

/// What a node reports to the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vitals {
    /// Why it cannot write.
    pub sickness: Option<Sickness>,
    /// It has been sick lately, and is no candidate for primary for that reason alone.
    pub is_recovering: bool,
    /// The writes that it has replicated as a primary.
    pub offset: u64,
    /// Its memory limit.
    pub memory_bytes_max: u64,
    /// The replicas that follow it.
    pub lags: BTreeMap<Member, Lag>,
}

/// Why a running node cannot write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sickness {
    /// Its disk is full or has failed.
    DiskUnwritable,
    /// A write or an fsync does not return.
    DiskHung,
    /// A shard neither turns nor runs a command.
    ShardStalled,
}

/// How far a replica is behind its primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lag {
    /// The entries that it has not acknowledged.
    pub entries: u64,
    /// The age of the oldest of them.
    pub age_ms: u64,
    /// By how much the offset of the primary has grown since then.
    pub offset: u64,
    /// It has requested a full resynchronisation, so it may lack more than that.
    pub is_resynchronising: bool,
}

/// Whether a node's replicas are in sync, or else the first reason why not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncState {
    /// The node is down, or no member.
    Down,
    /// It runs, but cannot write.
    Sick(Sickness),
    /// It is copying data from a primary.
    Resynchronising,
    /// It lacks a write that is older than [`LAG_MS_MAX`].
    Lagging,
    /// It could complete a quorum.
    InSync,
}

impl ClusterVitals {
    /// A member's report.
    #[must_use]
    pub fn of(&self, member: Member) -> Option<&Vitals> {
        self.0.get(&member)
    }

    /// Whether a member cannot write.
    #[must_use]
    pub fn is_sick(&self, member: Member) -> bool {
        self.of(member).is_some_and(|it| it.sickness.is_some())
    }

    /// Whether any cannot.
    #[must_use]
    pub fn has_sick(&self) -> bool {
        self.0.values().any(|it| it.sickness.is_some())
    }

    /// The state of all replicas of a node.
    #[must_use]
    pub fn state_of(&self, cluster: &Cluster, node: NodeId) -> SyncState {
        let Some(state) = cluster.nodes.get(&node) else { return SyncState::Down };
        let member = state.info.member;
        let mut lag = self.lag_of(cluster, member);
        lag.is_resynchronising |= cluster.groups.iter().map(|it| &it.configuration).any(|it| {
            it.new_member() == Some(member) || it.copies.iter().any(|it| member.follows(*it))
        });
        self.judge(cluster, member, lag)
    }

    /// How far a member is behind all its primaries. A deposed one may have stopped measuring.
    #[must_use]
    pub fn lag_of(&self, cluster: &Cluster, member: Member) -> Lag {
        let lags =
            self.0.iter().filter_map(|(primary, it)| Some((*primary, *it.lags.get(&member)?)));
        let current =
            lags.filter(|(primary, lag)| *lag != Lag::default() && cluster.is_primary(*primary));
        current.fold(Lag::default(), |sum, (_, lag)| sum.plus(lag))
    }

    /// Whether one replica of a group is in sync.
    #[must_use]
    pub fn is_in_sync(&self, cluster: &Cluster, group: &Configuration, replica: Member) -> bool {
        let lag = group.primary.and_then(|primary| self.of(primary)?.lags.get(&replica));
        self.judge(cluster, replica, lag.copied().unwrap_or_default()) == SyncState::InSync
    }

    /// Whether a group has a quorum of replicas in sync without this member.
    #[must_use]
    pub fn can_spare(&self, cluster: &Cluster, group: &Configuration, member: Member) -> bool {
        let others = group.copies.iter().filter(|it| **it != member);
        others.filter(|it| self.is_in_sync(cluster, group, **it)).count() > group.copies.len() / 2
    }

    /// The number of groups whose live replicas are a majority only with the sick ones, so that
    /// their writes fail.
    #[must_use]
    pub fn unwritable_groups(&self, cluster: &Cluster) -> usize {
        let is_healthy = |it: &&Member| cluster.is_live(**it) && !self.is_sick(**it);
        let is_unwritable = |group: &&Group| {
            let copies = &group.configuration.copies;
            let minority = copies.len() / 2;
            cluster.live_replicas(group) > minority
                && copies.iter().filter(is_healthy).count() <= minority
        };
        cluster.groups.iter().filter(is_unwritable).count()
    }

    /// The nodes that have reported a memory limit below this one, with their limits.
    #[must_use]
    pub fn with_less_memory(&self, bytes: u64) -> Vec<(NodeId, u64)> {
        let limits = self.0.iter().map(|(member, vitals)| (member.node, vitals.memory_bytes_max));
        limits.filter(|(_, limit)| (1..bytes).contains(limit)).collect()
    }

    /// Whether a group lacks a quorum of replicas that are in sync and have more memory than this one.
    #[must_use]
    pub fn needs_memory_of(
        &self,
        cluster: &Cluster,
        group: &Configuration,
        member: Member,
    ) -> bool {
        let limit_of = |it| self.of(it).map(|it| it.memory_bytes_max);
        let larger = group.copies.iter().filter(|it| limit_of(**it) > limit_of(member));
        larger.filter(|it| self.is_in_sync(cluster, group, **it)).count() <= group.copies.len() / 2
    }

    /// The largest memory limit that a quorum has in each of these groups; `u64::MAX` if all limits are equal.
    pub fn quorum_memory_bytes<'a>(&self, groups: impl Iterator<Item = &'a Configuration>) -> u64 {
        let all = self.0.values().map(|it| it.memory_bytes_max);
        if all.clone().min() == all.max() {
            return u64::MAX;
        }
        let limit_of = |it: &Member| self.of(*it).map_or(u64::MAX, |it| it.memory_bytes_max);
        let of_quorum = |group: &Configuration| {
            let mut limits: SmallVec<u64, 8> = group.copies.iter().map(limit_of).collect();
            limits.sort_unstable();
            limits.into_iter().nth_back(group.copies.len() / 2)
        };
        groups.filter_map(of_quorum).min().unwrap_or(u64::MAX)
    }

    fn judge(&self, cluster: &Cluster, member: Member, lag: Lag) -> SyncState {
        match self.of(member).and_then(|it| it.sickness) {
            _ if !cluster.is_live(member) => SyncState::Down,
            Some(sickness) => SyncState::Sick(sickness),
            None => lag.state(),
        }
    }
}

impl FromIterator<(Member, Vitals)> for ClusterVitals {
    fn from_iter<I: IntoIterator<Item = (Member, Vitals)>>(reports: I) -> Self {
        Self(reports.into_iter().collect())
    }
}

impl Vitals {
    /// Whether they lead to the same decisions as other vitals.
    #[must_use]
    pub fn agree_with(&self, other: &Self) -> bool {
        let state = |(member, lag): (&Member, &Lag)| (*member, lag.state());
        (self.sickness, self.memory_bytes_max) == (other.sickness, other.memory_bytes_max)
            && self.lags.iter().map(state).eq(other.lags.iter().map(state))
    }
}

impl Lag {
    /// The lag in two logs together.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            entries: self.entries.saturating_add(other.entries),
            age_ms: self.age_ms.max(other.age_ms),
            offset: self.offset.max(other.offset),
            is_resynchronising: self.is_resynchronising || other.is_resynchronising,
        }
    }

    /// The state of a healthy replica with this lag.
    #[must_use]
    pub fn state(self) -> SyncState {
        match self {
            Self { is_resynchronising: true, .. } => SyncState::Resynchronising,
            Self { age_ms, .. } if age_ms > LAG_MS_MAX => SyncState::Lagging,
            _ => SyncState::InSync,
        }
    }
}

impl SyncState {
    /// Its name for operators.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::Sick(Sickness::DiskUnwritable) => "disk full or failed",
            Self::Sick(Sickness::DiskHung) => "disk hung",
            Self::Sick(Sickness::ShardStalled) => "shard stalled",
            Self::Resynchronising => "resynchronising",
            Self::Lagging => "lagging",
            Self::InSync => "in sync",
        }
    }
}
