//! The reply of CLUSTER STATS.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ClusterStats {
    /// By name.
    pub nodes: Vec<NodeStats>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct NodeStats {
    pub name: String,
    pub id: String,
    /// Whether the node could be asked. If not, the figures are missing.
    pub answers: bool,
    #[serde(flatten)]
    pub figures: Option<Figures>,
}

/// The figures of one shard, or of all shards of a node.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Figures {
    pub uptime_ms: u64,
    /// Without copies of what other nodes have.
    pub items: u64,
    /// Copies included.
    pub memory_bytes: u64,
    /// The node's limit.
    pub memory_max_bytes: u64,
    pub hits: u64,
    pub misses: u64,
    /// Commands such as SET and DEL, each counted once however many keys it names.
    pub sets: u64,
    pub deletes: u64,
    pub evictions: u64,
    pub expired: u64,
    pub ops_per_second: u64,
    pub connections: u64,
}

impl Figures {
    /// Adds another shard of the same node.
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
    }
}
