//! Decides whether the faults so far may have lost acknowledged changes, as guarantees.md allows.

use std::collections::BTreeMap;
use std::time::Duration;

use velodrome_ring::cluster::Cluster;
use velodrome_ring::planner::REPLACE_AFTER_MS;
use velodrome_ring::settings::UNCLEAN_FAILOVER;

use super::deployment::Fate;
use super::setup::{Setup, Storage};

#[derive(Default)]
pub(super) struct Losses {
    /// The machines whose nodes have not been ready since they ended, and what they lack.
    gaps: BTreeMap<usize, Gap>,
    cluster_id: u128,
    /// The lowest number of replicas that the cluster has aimed for, and of its members.
    replicas_min: usize,
    members_min: usize,
    allows_unclean_failovers: bool,
    has_had_full_disk: bool,
    /// A node has lost writes that it had stored.
    has_had_gap: bool,
    /// How often a node has lost its Raft log.
    raft_logs: usize,
    /// Why acknowledged writes may be lost.
    excuse: Option<&'static str>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Gap {
    /// What it has acknowledged as a replica after its last snapshot.
    AfterSnapshot,
    /// Any write.
    Any,
}

impl Losses {
    pub(super) fn begin(setup: &Setup, cluster: &Cluster) -> Losses {
        let mut losses = Losses {
            cluster_id: cluster.id,
            replicas_min: usize::MAX,
            members_min: usize::MAX,
            excuse: setup.has("consistency", "one").then_some("consistency one"),
            ..Losses::default()
        };
        losses.record_state(cluster);
        losses
    }

    pub(super) fn record_state(&mut self, cluster: &Cluster) {
        if cluster.id != self.cluster_id {
            self.excuse.get_or_insert("another cluster was founded");
        }
        self.members_min = self.members_min.min(cluster.nodes.len());
        self.replicas_min = self.replicas_min.min(cluster.layout.copies).min(self.members_min);
        let setting = cluster.settings.as_ref().and_then(|it| it.values().remove(UNCLEAN_FAILOVER));
        self.allows_unclean_failovers |=
            setting.is_some_and(|it| it == "yes") || self.replicas_min == 1;
        self.review();
    }

    pub(super) fn record_end(&mut self, at: usize, fate: Fate, storage: Storage) {
        let gap = match (fate, storage) {
            (Fate::LogDeleted | Fate::Wiped | Fate::Lost, _) | (_, Storage::Memory) => {
                Some(Gap::Any)
            }
            (Fate::Stopped, Storage::Snapshots) => Some(Gap::AfterSnapshot),
            (_, Storage::Snapshots) | (Fate::PoweredOff, Storage::Log) => Some(Gap::Any),
            (_, Storage::Log | Storage::SyncedLog) => None,
        };
        if let Some(gap) = gap.max(self.gaps.get(&at).copied()) {
            self.gaps.insert(at, gap);
        }
        self.raft_logs +=
            usize::from(storage == Storage::Memory || matches!(fate, Fate::Wiped | Fate::Lost));
        self.review();
    }

    /// The operator has given up a node's replicas, whether or not it still has them.
    pub(super) fn record_forgotten(&mut self, at: usize) {
        self.gaps.insert(at, Gap::Any);
        self.review();
    }

    pub(super) fn record_full_disk(&mut self) {
        self.has_had_full_disk = true;
    }

    pub(super) fn record_ready(&mut self, at: usize) {
        self.gaps.remove(&at);
    }

    /// Records for how long there have been faults.
    pub(super) fn record_duration(&mut self, time: Duration) {
        if self.allows_unclean_failovers && time >= Duration::from_millis(REPLACE_AFTER_MS) {
            self.excuse.get_or_insert("an unclean failover is possible");
        }
    }

    fn review(&mut self) {
        self.has_had_gap |= self.gaps.values().any(|gap| *gap == Gap::Any);
        let tolerated = usize::from(self.replicas_min > 1);
        if self.gaps.len() > tolerated && self.gaps.values().any(|gap| *gap == Gap::Any) {
            self.excuse.get_or_insert("a majority of a key's replicas may have lost it");
        }
    }

    /// Why acknowledged writes may be lost, if they may.
    pub(super) fn excuse(&self) -> Option<&'static str> {
        self.excuse
    }

    /// Whether a read may have seen a write that its primary could not store, as durability.md allows, and
    /// that no other replica has kept.
    pub(super) fn allows_early_reads(&self) -> bool {
        self.has_had_full_disk && (self.replicas_min == 1 || self.has_had_gap)
    }

    /// Whether a majority of the voters may have lost their Raft logs, and so committed entries.
    pub(super) fn may_have_lost_entries(&self) -> bool {
        self.raft_logs > usize::from(self.members_min >= 3)
    }
}
