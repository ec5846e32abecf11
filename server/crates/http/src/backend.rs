//! What the HTTP thread needs from the node that it serves.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use crossbeam_utils::CachePadded;
use velodrome_acl::users::LatestUsers;
use velodrome_config::Config;
use velodrome_ids::ShardId;
use velodrome_metrics::gauges::Gauges;
use velodrome_monitoring::health::Health;
use velodrome_monitoring::http_clients::HttpClients;
use velodrome_monitoring::prometheus::Identity;
use velodrome_monitoring::sample::MetricsReading;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::Cluster;
use velodrome_tls::Certificates;

/// The address that CLIENT LIST shows for the connections of the HTTP thread.
pub const CLIENT_ADDRESS: &str = "http:0";

/// The node behind the API. No method waits for a shard.
pub trait Backend: Send + Sync {
    /// Hands one end of a socket pair to a shard, which serves RESP on it.
    ///
    /// # Errors
    /// Fails if the shard's queue is full.
    fn connect(&self, shard: ShardId, socket: OwnedFd) -> io::Result<()>;

    /// The node's identifier on the ring.
    fn id(&self) -> NodeId;

    /// The node's name, start time, port and I/O driver.
    fn identity(&self) -> Identity<'_>;

    /// The current settings, including changes made by CONFIG SET.
    fn config(&self) -> Arc<Config>;

    /// The current ACL users.
    fn users(&self) -> &LatestUsers;

    /// The TLS certificates.
    fn certificates(&self) -> &Arc<Certificates>;

    /// The cluster as this node sees it. A standalone node is a cluster of one.
    fn cluster(&self, config: &Config) -> Arc<Cluster>;

    /// Whether the node has joined a cluster.
    fn is_member(&self) -> bool;

    /// Whether the node is about to stop. It then waits for the load balancer that has been asking.
    fn probe_drain(&self) -> bool;

    /// Whether a shard is still loading its data.
    fn is_loading(&self) -> bool;

    /// Whether the node has loaded its data, joined its cluster and synchronised its replicas.
    fn is_ready(&self, config: &Config) -> bool;

    /// Whether the append-only log is enabled.
    fn is_aof_enabled(&self) -> bool;

    /// Whether the node can write snapshots.
    fn has_snapshots(&self) -> bool;

    /// The memory limit for data, in bytes.
    fn memory_bytes_max(&self) -> u64;

    /// The memory limit that other settings would give.
    fn memory_bytes_max_of(&self, config: &Config) -> u64;

    /// The open connections of the HTTP ports.
    fn http_clients(&self) -> &HttpClients;

    /// The metrics that each shard publishes.
    fn gauges(&self) -> &[CachePadded<Gauges>];

    /// Takes the encoded readings that other nodes have sent since the last call.
    fn take_reports(&self) -> BTreeMap<NodeId, Vec<u8>>;

    /// The node's alerts and what they were derived from.
    fn health(&self) -> Arc<Health>;

    /// The number of shards.
    fn shard_count(&self) -> usize {
        self.gauges().len()
    }

    /// The metrics of all shards as last published.
    fn reading(&self, at_ms: u64) -> MetricsReading;
}
