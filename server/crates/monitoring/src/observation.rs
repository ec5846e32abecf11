//! What a node knows about itself and its cluster at one moment, apart from its shards' metrics.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use velodrome_config::cluster_wide::OverriddenFlag;
use velodrome_ring::cluster::{Cluster, Group, SLOTS_PER_GROUP};
use velodrome_ring::planner::Progress;
use velodrome_ring::vitals::{ClusterVitals, Lag, SyncState};

use crate::backup::BackupStatus;

/// A disk with less free space is full.
const FULL_BELOW_BYTES: u64 = 64 << 10;

/// The input of the alerts. The default is a healthy standalone node.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    /// The wall clock, as Unix time in milliseconds.
    pub wall_ms: u64,
    /// The state of the nodes and replicas.
    pub cluster: ClusterHealth,
    /// What the nodes have reported about themselves.
    pub vitals: Arc<ClusterVitals>,
    /// Whether each node is in sync, by name.
    pub replicas: BTreeMap<String, (SyncState, Lag)>,
    /// The node has loaded its data, and has not joined its cluster.
    pub awaits_cluster: bool,
    /// The node is a member, and has no contact with a Raft leader.
    pub lacks_leader: bool,
    /// The replicas that count for `min-replicas-to-write`.
    pub live_replicas: usize,
    /// The failovers of groups that may have lost writes, which the node has decided as Raft leader.
    pub unclean_failovers: u64,
    /// The number of groups that have had one in the last 10 minutes.
    pub recently_unclean_groups: usize,
    /// The members' flags that the cluster's settings override.
    pub overridden_flags: Vec<OverriddenFlag>,
    /// Why some nodes are standbys.
    pub standby_reason: Option<String>,
    /// The network paths to the other nodes that are up.
    pub paths: Vec<NetworkPath>,
    /// The version of each node that is up, by name.
    pub versions: BTreeMap<String, String>,
    /// `None` without a data directory.
    pub persistence: Option<Persistence>,
    /// The outcome of the latest backups.
    pub backup: BackupStatus,
    /// When the TLS certificate expires, as Unix time in seconds.
    pub certificate_expires_s: Option<u64>,
}

/// The state of a cluster's nodes and replicas. A standalone node is a cluster of one.
#[derive(Clone, Debug, Default)]
pub struct ClusterHealth {
    /// The number of nodes, this one included.
    pub nodes: usize,
    /// The names of the nodes that are down, sorted.
    pub down: Vec<String>,
    /// The number of groups that have not reached their target placement.
    pub misplaced: usize,
    /// The number of slots that lack a live primary, or a majority of replicas that are live and not sick.
    pub unserved_slots: usize,
    /// The replication factor.
    pub replicas_wanted: usize,
    /// The lowest number of replicas of any key that are live and not sick, including the primary.
    pub replicas_min: usize,
    /// The fraction of the slots that have that number, from 0 to 1.
    pub share_with_min: f64,
}

impl ClusterHealth {
    /// Summarises the cluster as a node sees it.
    pub fn of(cluster: &Cluster, vitals: &ClusterVitals) -> Self {
        let down = cluster.nodes.values().filter(|node| node.is_down);
        let mut down: Vec<String> = down.map(|node| node.info.name.clone()).collect();
        down.sort();
        let healthy = |group: &Group| {
            cluster.members_with_data(group).filter(|it| !vitals.is_sick(*it)).count()
        };
        let replicas = cluster.groups.iter().map(healthy);
        // A group that waits for a primary may be in both counts.
        let unserved = cluster.unserved_groups() + vitals.unwritable_groups(cluster);
        let replicas_min = replicas.clone().min().unwrap_or(0);
        let groups_with_min = replicas.filter(|count| *count == replicas_min).count();
        Self {
            nodes: cluster.nodes.len(),
            down,
            misplaced: Progress::of(cluster).misplaced,
            unserved_slots: unserved.min(cluster.groups.len()) * SLOTS_PER_GROUP,
            replicas_wanted: cluster.layout.copies,
            replicas_min,
            share_with_min: groups_with_min as f64 / cluster.groups.len().max(1) as f64,
        }
    }
}

/// The direct network path to another node, over the last few seconds.
#[derive(Clone, Debug, Default)]
pub struct NetworkPath {
    /// The other node's name.
    pub peer: String,
    /// It answers no probes.
    pub is_silent: bool,
    /// The number of answered probes.
    pub answered: u64,
    /// The number of lost probes.
    pub lost: u64,
    /// The round-trip time in microseconds; `None` without a recent answer.
    pub round_trip_us: Option<u64>,
    /// How far its clock is ahead, in milliseconds; `None` without a recent answer.
    pub clock_offset_ms: Option<i64>,
}

/// The state of a node's data directory.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Persistence {
    /// The append-only log is enabled.
    pub has_aof: bool,
    /// Its disk is full or has failed, so that the node rejects writes.
    pub is_aof_unwritable: bool,
    /// The node can write snapshots. Otherwise the directory has only the cluster state.
    pub has_snapshots: bool,
    /// The last attempt to write a snapshot has failed.
    pub has_snapshot_failed: bool,
    /// When the latest snapshot was written, as Unix time in milliseconds.
    pub snapshot_at_ms: Option<u64>,
    /// The size of the latest snapshot.
    pub snapshot_bytes: u64,
    /// `null` if the file system does not report its size.
    pub disk: Option<DiskSpace>,
    /// The slowest write to the append-only log or the Raft log in the last second, with its fsync.
    pub slowest_write_us: u64,
}

/// The size of a file system.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct DiskSpace {
    /// Its capacity.
    pub size_bytes: u64,
    /// What an unprivileged user may still write.
    pub free_bytes: u64,
}

impl Persistence {
    /// Whether the disk has next to no free space.
    pub fn is_disk_full(&self) -> bool {
        self.disk.is_some_and(|it| it.free_bytes < FULL_BELOW_BYTES)
    }
}

impl Observation {
    /// The probes that were recently lost, and their fraction of all probes.
    pub fn packet_loss(&self) -> (u64, f64) {
        let lost: u64 = self.paths.iter().map(|path| path.lost).sum();
        let answered: u64 = self.paths.iter().map(|path| path.answered).sum();
        (lost, lost as f64 / (lost + answered).max(1) as f64)
    }
}

#[cfg(test)]
mod tests {
    use velodrome_ring::cluster::NodeInfo;
    use velodrome_ring::replication::Member;
    use velodrome_ring::vitals::{Sickness, Vitals};
    use velodrome_ring::{NodeId, SLOT_COUNT};

    use super::*;

    #[test]
    fn a_sick_replica_counts_as_missing() {
        let member = |node| Member { node: NodeId(node), incarnation: 1 };
        let mut cluster =
            Cluster::alone(NodeInfo { member: member(0), cores: 1, ..NodeInfo::default() });
        for node in [1, 2] {
            let mut state = cluster.nodes[&NodeId(0)].clone();
            state.info.member = member(node);
            cluster.nodes.insert(NodeId(node), state);
            cluster.groups.iter_mut().for_each(|it| it.configuration.copies.push(member(node)));
        }
        let full = Vitals { sickness: Some(Sickness::DiskUnwritable), ..Vitals::default() };
        let vitals = [(member(2), full)].into_iter().collect();
        for (is_down, expected) in [(false, (2, 0)), (true, (1, SLOT_COUNT))] {
            cluster.nodes.get_mut(&NodeId(1)).unwrap().is_down = is_down;
            let health = ClusterHealth::of(&cluster, &vitals);
            assert_eq!((health.replicas_min, health.unserved_slots), expected);
        }
    }
}
