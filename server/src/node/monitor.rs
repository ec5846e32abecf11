//! The thread that keeps the node's [`Health`] current, whether or not the node serves HTTP.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use velodrome_config::{Config, cluster_wide, version};
use velodrome_control::{ControlHandle, ControlHealth, PathQuality};
use velodrome_monitoring::alerts::{PastAlert, Transition};
use velodrome_monitoring::health::Health;
use velodrome_monitoring::observation::{
    ClusterHealth, DiskSpace, NetworkPath, Observation, Persistence,
};
use velodrome_monitoring::sample::MetricsReading;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::Cluster;

use crate::node::context::NodeContext;
use crate::node::periodic::Periodic;

/// The state of the thread.
pub(super) struct Monitor {
    context: Arc<NodeContext>,
    /// `None` on a standalone node.
    control: Option<ControlHandle>,
    reading: MetricsReading,
    health: Health,
}

impl Monitor {
    /// Evaluates the node's health, and starts the thread that does so once a second.
    pub(super) fn start(
        context: &Arc<NodeContext>,
        control: Option<ControlHandle>,
    ) -> Result<Periodic, String> {
        let reading = context.node_state.read_metrics(context.now_ms());
        let mut monitor =
            Self { context: context.clone(), control, reading, health: Health::default() };
        monitor.evaluate();
        Periodic::start(&*context.platform, "monitor", move || monitor.evaluate())
            .map_err(|error| format!("cannot start the monitor thread: {error}"))
    }

    fn evaluate(&mut self) {
        let node_state = &self.context.node_state;
        let config = node_state.config();
        let cluster = node_state.cluster(&config);
        let observation = self.observe(&config, &cluster);
        let now = node_state.read_metrics(self.context.now_ms());
        let place = (&*cluster, node_state.node);
        for transition in self.health.update((&self.reading, &now), observation, place, &config) {
            match transition {
                Transition::Fired(alert) => {
                    tracing::warn!(alert = alert.name, cure = alert.cure, "{}", alert.text);
                }
                Transition::Resolved(PastAlert { alert, .. }) => {
                    tracing::info!(alert = alert.name, "resolved: {}", alert.text);
                }
            }
        }
        if config.is_clustered() {
            let reports = node_state.recent_peer_metrics(now.at_ms).into_iter();
            let reports = reports.filter(|(node, _)| name_if_up(&cluster, *node).is_some());
            let parse =
                |(node, json): (NodeId, Vec<u8>)| Some((node, serde_json::from_slice(&json).ok()?));
            self.health.merge(&cluster, node_state.node, reports.filter_map(parse).collect());
        }
        self.reading = now;
        node_state.set_health(self.health.clone());
    }

    fn observe(&self, config: &Config, cluster: &Cluster) -> Observation {
        let node_state = &*self.context.node_state;
        let control = self.control.as_ref().map(ControlHandle::take_health).unwrap_or_default();
        let ControlHealth { lacks_leader, slowest_write_us, paths, mut versions, .. } = control;
        let is_member = node_state.is_member();
        let paths = paths.into_iter().filter_map(|(node, quality)| {
            let PathQuality { is_silent, answered, lost, round_trip_us, clock_offset_ms } = quality;
            let peer = name_if_up(cluster, node)?;
            Some(NetworkPath { peer, is_silent, answered, lost, round_trip_us, clock_offset_ms })
        });
        versions.insert(node_state.node, version::text().to_owned());
        let named = |(node, version)| Some((name_if_up(cluster, node)?, version));
        let versions: BTreeMap<_, _> = versions.into_iter().filter_map(named).collect();
        let vitals = node_state.vitals();
        let replicas = cluster.nodes.iter().map(|(node, it)| {
            let state = (vitals.state_of(cluster, *node), vitals.lag_of(cluster, it.info.member));
            (it.info.name.clone(), state)
        });
        let persistence = |directory| self.persistence(directory, slowest_write_us);
        let election = control.election.as_deref().filter(|_| is_member && !lacks_leader);
        Observation {
            wall_ms: self.context.platform.wall_ms(),
            cluster: ClusterHealth::of(election.unwrap_or(cluster), &vitals),
            replicas: replicas.collect(),
            vitals,
            awaits_cluster: config.is_clustered() && !is_member && !node_state.is_loading(),
            lacks_leader: is_member && lacks_leader,
            live_replicas: node_state.live_replicas(),
            unclean_failovers: control.unclean_failovers,
            recently_unclean_groups: control.recently_unclean_groups,
            standby_reason: cluster.standby_reason(),
            overridden_flags: cluster_wide::overridden(cluster),
            paths: paths.collect(),
            versions,
            persistence: config.data_dir.as_deref().map(persistence),
            backup: node_state.last_backup.status(),
            certificate_expires_s: node_state.certificates.expires_s(),
        }
    }

    fn persistence(&self, directory: &Path, raft_write_us: u64) -> Persistence {
        let aof = self.context.node_state.aof.as_deref().filter(|aof| aof.is_on());
        let snapshots = self.context.node_state.snapshots.as_deref();
        let written_at_ms = snapshots.map(|it| it.last.wall_ms.load(Ordering::Relaxed));
        let disk = self.context.platform.disk_space(directory).ok().filter(|it| it.size_bytes > 0);
        Persistence {
            has_aof: aof.is_some(),
            is_aof_unwritable: aof.is_some_and(|aof| aof.is_full_or_failed()),
            has_snapshots: snapshots.is_some(),
            has_snapshot_failed: snapshots.is_some_and(|it| it.has_failed()),
            snapshot_at_ms: written_at_ms
                .filter(|ms| *ms > 0)
                .or(self.context.loaded_snapshot_at_ms),
            snapshot_bytes: snapshots.map_or(0, |it| it.last.bytes.load(Ordering::Relaxed)),
            disk: disk
                .map(|disk| DiskSpace { size_bytes: disk.size_bytes, free_bytes: disk.free_bytes }),
            slowest_write_us: aof.map_or(0, |aof| aof.take_slowest_us()).max(raft_write_us),
        }
    }
}

fn name_if_up(cluster: &Cluster, node: NodeId) -> Option<String> {
    cluster.nodes.get(&node).filter(|state| !state.is_down).map(|state| state.info.name.clone())
}
