//! The node as the HTTP thread sees it.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crossbeam_utils::CachePadded;
use velodrome_acl::users::LatestUsers;
use velodrome_config::Config;
use velodrome_http::Backend;
use velodrome_ids::ShardId;
use velodrome_metrics::gauges::Gauges;
use velodrome_monitoring::health::Health;
use velodrome_monitoring::http_clients::HttpClients;
use velodrome_monitoring::prometheus::Identity;
use velodrome_monitoring::sample::MetricsReading;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::Cluster;
use velodrome_tls::Certificates;

use crate::admin::settings::memory_bytes_max;
use crate::mail::event::ShardEvent;
use crate::node::context::NodeContext;
use crate::shard::node_state::NodeState;

impl Backend for NodeContext {
    fn connect(&self, shard: ShardId, socket: OwnedFd) -> io::Result<()> {
        let sent = self.mailboxes.notify(shard, ShardEvent::Client(socket));
        sent.map_err(|_| io::ErrorKind::ResourceBusy.into())
    }

    fn id(&self) -> NodeId {
        self.node_state.node
    }

    fn identity(&self) -> Identity<'_> {
        let NodeState { name, run_id, started_ms, resp_port, .. } = &*self.node_state;
        let (driver, driver_fallback_reason) = self.node_state.driver();
        Identity {
            name,
            run_id,
            started_ms: *started_ms,
            resp_port: *resp_port,
            driver,
            driver_fallback_reason,
        }
    }

    fn config(&self) -> Arc<Config> {
        self.node_state.config()
    }

    fn users(&self) -> &LatestUsers {
        &self.node_state.users
    }

    fn certificates(&self) -> &Arc<Certificates> {
        &self.node_state.certificates
    }

    fn cluster(&self, config: &Config) -> Arc<Cluster> {
        self.node_state.cluster(config)
    }

    fn is_member(&self) -> bool {
        self.node_state.is_member()
    }

    fn reading(&self, at_ms: u64) -> MetricsReading {
        self.node_state.read_metrics(at_ms)
    }

    fn probe_drain(&self) -> bool {
        self.node_state.drain.probe()
    }

    fn is_loading(&self) -> bool {
        self.node_state.is_loading()
    }

    fn is_ready(&self, config: &Config) -> bool {
        self.node_state.is_ready(config)
    }

    fn is_aof_enabled(&self) -> bool {
        self.node_state.aof.as_ref().is_some_and(|aof| aof.is_on())
    }

    fn has_snapshots(&self) -> bool {
        self.node_state.snapshots.is_some()
    }

    fn memory_bytes_max(&self) -> u64 {
        self.node_state.memory_bytes_max.load(Ordering::Relaxed)
    }

    fn memory_bytes_max_of(&self, config: &Config) -> u64 {
        memory_bytes_max(&self.node_state, config)
    }

    fn http_clients(&self) -> &HttpClients {
        &self.node_state.http_clients
    }

    fn gauges(&self) -> &[CachePadded<Gauges>] {
        &self.node_state.gauges
    }

    fn health(&self) -> Arc<Health> {
        self.node_state.health()
    }

    fn take_reports(&self) -> BTreeMap<NodeId, Vec<u8>> {
        self.node_state.take_peer_metrics()
    }
}
