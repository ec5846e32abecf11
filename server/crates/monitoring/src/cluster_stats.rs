//! The reply of CLUSTER STATS.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use velodrome_ring::vitals::Lag;

/// The statistics of every node in the cluster.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ClusterStats {
    /// Sorted by name.
    pub nodes: Vec<NodeStats>,
}

/// One node's entry in the cluster statistics.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct NodeStats {
    /// The node's name.
    pub name: String,
    /// The node's ID.
    pub id: String,
    /// Whether the node was reachable. If not, its counters are omitted.
    #[serde(rename = "answers")]
    pub is_reachable: bool,
    /// The node's counters.
    #[serde(flatten)]
    pub counters: Option<StatsCounters>,
}

/// The counters of one shard, or their sum over a node's shards.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Figures)]
pub struct StatsCounters {
    /// Time since the node started, in milliseconds.
    pub uptime_ms: u64,
    /// Items stored as primary, excluding replicas.
    pub items: u64,
    /// Memory used, including replicas.
    pub memory_bytes: u64,
    /// The node's memory limit.
    pub memory_max_bytes: u64,
    /// Keyspace hits.
    pub hits: u64,
    /// Keyspace misses.
    pub misses: u64,
    /// Calls of commands such as SET, counted once regardless of the number of keys.
    pub sets: u64,
    /// Calls of commands such as DEL, counted once regardless of the number of keys.
    pub deletes: u64,
    /// Items evicted.
    pub evictions: u64,
    /// Items expired.
    pub expired: u64,
    /// Current commands per second.
    pub ops_per_second: u64,
    /// Open client connections.
    pub connections: u64,
    /// CPU time of the shards, in microseconds.
    pub cpu_us: u64,
    /// Commands and transactions that used more than one slot.
    pub cross_slot_commands: u64,
    /// How far each replica is behind this primary, by node ID.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub replica_lags: BTreeMap<String, ReplicaLag>,
}

/// How far a replica is behind its primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReplicaLag {
    /// Writes that it has not acknowledged.
    pub writes: u64,
    /// The age of the oldest of them, in milliseconds.
    pub age_ms: u64,
    /// It is not fully synchronised, so it may lack more than that.
    pub is_syncing: bool,
}

impl From<Lag> for ReplicaLag {
    fn from(Lag { entries, age_ms, is_resynchronising, .. }: Lag) -> Self {
        Self { writes: entries, age_ms, is_syncing: is_resynchronising }
    }
}

impl StatsCounters {
    /// Merges in the counters of another shard of the same node.
    pub fn add(&mut self, other: &Self) {
        self.uptime_ms = self.uptime_ms.max(other.uptime_ms);
        self.memory_max_bytes = self.memory_max_bytes.max(other.memory_max_bytes);
        self.items += other.items;
        self.memory_bytes += other.memory_bytes;
        self.hits += other.hits;
        self.misses += other.misses;
        self.sets += other.sets;
        self.deletes += other.deletes;
        self.evictions += other.evictions;
        self.expired += other.expired;
        self.ops_per_second += other.ops_per_second;
        self.connections += other.connections;
        self.cpu_us += other.cpu_us;
        self.cross_slot_commands += other.cross_slot_commands;
        for (node, lag) in &other.replica_lags {
            let total = self.replica_lags.entry(node.clone()).or_default();
            total.writes += lag.writes;
            total.age_ms = total.age_ms.max(lag.age_ms);
            total.is_syncing |= lag.is_syncing;
        }
    }
}
