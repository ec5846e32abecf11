//! Starts the control thread, and gives it access to the shards.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use velodrome_config::{Config, cluster_wide};
use velodrome_control::{self as control, Control, ControlConfig, NodeMemory};
use velodrome_engine::Policy;
use velodrome_ids::ShardId;
use velodrome_monitoring::sample::MetricsReading;
use velodrome_monitoring::totals::Report;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Layout, NodeInfo};
use velodrome_ring::planner::REPLACE_AFTER_MS;
use velodrome_ring::settings::Values;
use velodrome_ring::vitals::{ClusterVitals, Sickness, Vitals};

use crate::limits::REPLICA_HEADROOM_SHARE;
use crate::mail::event::ShardEvent;
use crate::node::context::NodeContext;

/// Starts the control thread, which joins this node to its cluster.
pub(super) async fn start(context: &Arc<NodeContext>) -> Result<Control, String> {
    let NodeContext { config, node_state, .. } = &**context;
    let host = config.bind.first().filter(|ip| !ip.is_unspecified());
    let host = host.map_or_else(hostname, |ip| match ip {
        IpAddr::V4(ip) => ip.to_string(),
        IpAddr::V6(ip) => format!("[{ip}]"),
    });
    let announced = config.announce.as_ref();
    let info = NodeInfo {
        peer_address: format!("{host}:{}", config.peer_port()),
        resp_port: config.client_port(),
        cluster_port: announced.and_then(|address| address.port).unwrap_or(config.cluster_port()),
        cluster_tls_port: config.cluster_tls_port(),
        is_durable: config.is_durable(),
        ..node_state.info(config, host.trim_matches(['[', ']']))
    };
    // On these ports, an IPv6 wildcard socket also accepts IPv4.
    let all = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
    let binds_all_addresses = all.iter().all(|ip| config.bind.contains(ip));
    let listen = if binds_all_addresses { vec![all[1]] } else { config.bind.clone() };
    let control_config = ControlConfig {
        info,
        listen,
        is_host_guessed: announced.is_none() && config.bind.iter().any(|ip| ip.is_unspecified()),
        is_name_derived: config.node_id.is_none(),
        peer_port: config.peer_port(),
        peers: config.peer_addresses(),
        join: config.join_addresses(),
        secrets: config.cluster_secrets(),
        secret_file: config.cluster_secret_file.clone(),
        flags: cluster_wide::flags(config),
        certificates: config.tls_cluster.then(|| node_state.certificates.clone()),
        layout: Layout { copies: config.replicas, virtual_nodes: config.virtual_nodes },
        primaries: config.primaries.into(),
        data_dir: config.data_dir.clone(),
        users: node_state.users.clone(),
        scripts: node_state.script_store.clone(),
        indexes: node_state.indexes.clone(),
        replace_after_ms: REPLACE_AFTER_MS,
        probe_interval: Duration::from_millis(config.health_check_interval_ms),
    };
    control::start(control_config, context.platform.clone(), context.clone()).await
}

/// This machine's host name.
fn hostname() -> String {
    let name = rustix::system::uname();
    name.nodename().to_str().map_or_else(|_| "localhost".into(), str::to_owned)
}

impl control::Shards for NodeContext {
    fn count(&self) -> u16 {
        self.node_state.shard_count() as u16
    }

    fn notify(&self, shard: ShardId, event: control::ControlEvent) {
        // Each state goes to all shards in turn.
        if let (control::ControlEvent::Cluster { cluster, me }, ShardId::FIRST) = (&event, shard) {
            self.node_state.set_cluster(cluster, *me);
            self.reserve_links(cluster);
        }
        if self.mailboxes.notify(shard, ShardEvent::Control(event)).is_err() {
            tracing::error!(
                shard = shard.number(),
                "dropped a cluster event: a stalled shard's queue is full"
            );
        }
    }

    fn set_unreachable(&self, nodes: BTreeSet<NodeId>) {
        self.node_state.set_unreachable(nodes);
    }

    fn sample_vitals(&self, raft_write_time: Duration) -> Vitals {
        let node = &self.node_state;
        let sickness = self.watchdog.lock().examine(node, &self.mailboxes, raft_write_time);
        Vitals {
            sickness,
            is_recovering: false,
            offset: node.offset(),
            memory_bytes_max: node.memory_bytes_max.load(Ordering::Relaxed),
            // A stalled shard would repeat its last sample for ever.
            lags: if sickness == Some(Sickness::ShardStalled) { [].into() } else { node.lags() },
        }
    }

    fn set_vitals(&self, vitals: Arc<ClusterVitals>) {
        if self.node_state.set_vitals(vitals) {
            // A shard whose queue is full learns of it at its next tick.
            let shards = ShardId::all(self.node_state.shard_count());
            shards.for_each(|shard| _ = self.mailboxes.notify(shard, ShardEvent::MemoryLimits));
        }
        self.node_state.review_readiness();
    }

    fn cross_group_writes(&self) -> Vec<u64> {
        self.node_state.cross_group_writes.iter().map(|it| it.load(Ordering::Relaxed)).collect()
    }

    /// The time spent on each replication group, in microseconds.
    fn costs_us(&self) -> Vec<u64> {
        self.node_state.group_ns.iter().map(|ns| ns.load(Ordering::Relaxed) / 1000).collect()
    }

    fn metrics(&self) -> Vec<u8> {
        let reading = self.node_state.read_metrics(self.now_ms());
        let health = self.node_state.health().report();
        serde_json::to_vec(&Report { reading: reading.summed(), health }).unwrap_or_default()
    }

    fn record_metrics(&self, node: NodeId, metrics: Vec<u8>) {
        self.node_state.last_backup.merge(&metrics);
        self.node_state.record_peer_metrics(node, metrics, self.now_ms());
    }

    fn memory_of(&self, node: NodeId) -> Option<control::NodeMemory> {
        memory_demand(&self.reading_of(node)?, &self.node_state.config())
    }

    fn memory_limit_of(&self, node: NodeId) -> Option<u64> {
        self.reading_of(node).map(|reading| reading.memory_max_bytes)
    }

    fn requests_of(&self, node: NodeId) -> Option<u64> {
        Some(self.reading_of(node)?.shards.iter().map(|shard| shard.commands).sum())
    }

    fn durability(&self) -> control::Durability {
        let config = self.node_state.config();
        match config.appendfsync {
            _ if !config.appendonly => control::Durability::Partial,
            velodrome_config::FsyncPolicy::Always => control::Durability::Synced,
            _ => control::Durability::Written,
        }
    }

    fn flush_scripts(&self) {
        self.node_state.scripts.clear();
    }

    fn settings(&self) -> Values {
        cluster_wide::compared(&self.node_state.config())
    }

    fn rewrite_config(&self, is_wanted: &dyn Fn(&str) -> bool) -> Result<(), String> {
        self.node_state.rewrite_config(is_wanted)
    }

    fn restart_as(&self, name: String) {
        self.next_name.get_or_init(|| name);
        self.platform.request_stop();
    }

    fn on_exit(&self, outcome: Result<(), String>) {
        match outcome {
            Ok(()) => tracing::info!("this node has left the cluster"),
            Err(reason) => {
                tracing::error!("{reason}");
                let _ = self.node_state.join_error.set(reason);
            }
        }
        self.platform.request_stop();
    }
}

/// The node's unevictable and usable memory under these settings, for the control thread.
/// `None` if all keys may be evicted.
fn memory_demand(reading: &MetricsReading, config: &Config) -> Option<NodeMemory> {
    let policy = config.eviction;
    let keeps_databases = !config.keep_databases.is_empty();
    let sum = *reading.summed().shards.first()?;
    let unevictable_share = match policy {
        Policy::NoEviction => 1.0,
        _ if policy.can_reject_writes() => {
            1.0 - sum.expires.iter().sum::<u64>() as f64 / sum.items.max(1) as f64
        }
        _ => keeps_databases.then_some(0.0)?,
    };
    let unkept_bytes = sum.accounted_bytes.saturating_sub(sum.dead_bytes + sum.kept_bytes);
    Some(NodeMemory {
        unevictable_bytes: sum.kept_bytes + (unkept_bytes as f64 * unevictable_share) as u64,
        usable_bytes: reading.memory_max_bytes - reading.memory_max_bytes / REPLICA_HEADROOM_SHARE,
    })
}
