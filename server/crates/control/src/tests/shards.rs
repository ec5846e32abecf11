//! Shards without data, which only make the proposals that replicas would make.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use tokio::sync::mpsc::Sender;
use tokio::time::Instant;
use velodrome_ids::{GroupId, ShardId};
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Cluster, GROUP_COUNT};
use velodrome_ring::replication::{Configuration, Member, Proposal, Version};
use velodrome_ring::settings::Values;
use velodrome_ring::vitals::{ClusterVitals, Sickness, Vitals};

use crate::local::lock;
use crate::platform::Socket;
use crate::{ControlEvent, ControlRequest, Shards};

/// The shards of one node. They record events and act as replicas without data.
#[derive(Default)]
pub(super) struct MockShards {
    pub(super) node: NodeId,
    pub(super) observed: Mutex<Observed>,
    pub(super) requests: OnceLock<Sender<ControlRequest>>,
    /// Groups that report load, and since when.
    pub(super) busy: OnceLock<(Vec<GroupId>, Instant)>,
    pub(super) sickness: Mutex<Option<Sickness>>,
}

#[derive(Default)]
pub(super) struct Observed {
    pub(super) cluster: Option<Arc<Cluster>>,
    pub(super) links: BTreeMap<(Member, u16), Box<dyn Socket>>,
    /// The replicas have nothing to propose in that state.
    is_content: bool,
    pub(super) exit: Option<Result<(), String>>,
    pub(super) next_name: Option<String>,
}

impl Shards for MockShards {
    fn memory_limit_of(&self, _: NodeId) -> Option<u64> {
        None
    }

    fn requests_of(&self, _: NodeId) -> Option<u64> {
        None
    }

    fn count(&self) -> u16 {
        2
    }

    fn notify(&self, shard: ShardId, event: ControlEvent) {
        let mut observed = lock(&self.observed);
        match event {
            ControlEvent::Cluster { cluster, .. } if shard == ShardId::FIRST => {
                (observed.cluster, observed.is_content) = (Some(cluster), false);
                drop(observed);
                self.act();
            }
            ControlEvent::Cluster { .. }
            | ControlEvent::Contact { .. }
            | ControlEvent::Settings { .. } => {}
            ControlEvent::Link { peer, link, socket, .. } => {
                assert_eq!(link % 2, shard.number());
                observed.links.insert((peer, link), socket);
            }
        }
    }

    fn set_unreachable(&self, _: BTreeSet<NodeId>) {}

    fn sample_vitals(&self, _: Duration) -> Vitals {
        Vitals { sickness: *lock(&self.sickness), ..Vitals::default() }
    }

    fn set_vitals(&self, _: Arc<ClusterVitals>) {}

    fn metrics(&self) -> Vec<u8> {
        Vec::new()
    }

    fn record_metrics(&self, _: NodeId, _: Vec<u8>) {}

    fn memory_of(&self, _: NodeId) -> Option<crate::NodeMemory> {
        None
    }

    fn cross_group_writes(&self) -> Vec<u64> {
        Vec::new()
    }

    fn costs_us(&self) -> Vec<u64> {
        let mut costs_us = vec![0; GROUP_COUNT];
        if let Some((groups, since)) = self.busy.get() {
            let cost_us = since.elapsed().as_micros() as u64 / 10;
            groups.iter().for_each(|group| costs_us[group.index()] = cost_us);
        }
        costs_us
    }

    fn durability(&self) -> crate::Durability {
        crate::Durability::Partial
    }

    fn flush_scripts(&self) {}

    fn settings(&self) -> Values {
        Values::new()
    }

    fn rewrite_config(&self, _: &dyn Fn(&str) -> bool) -> Result<(), String> {
        Ok(())
    }

    fn restart_as(&self, name: String) {
        lock(&self.observed).next_name = Some(name);
    }

    fn on_exit(&self, outcome: Result<(), String>) {
        lock(&self.observed).exit = Some(outcome);
    }
}

impl MockShards {
    /// Proposes what replicas would propose.
    pub(super) fn act(&self) {
        if lock(&self.observed).is_content {
            return;
        }
        let Some(cluster) = lock(&self.observed).cluster.clone() else { return };
        let Some(me) = cluster.nodes.get(&self.node).map(|state| state.info.member) else { return };
        let has_reported = |configuration: &Configuration| configuration.reported(me).is_some();
        let act = |configuration: &Configuration| {
            let &Configuration { revision, epoch, primary, .. } = configuration;
            let is_replica = configuration.copies.contains(&me);
            let was_replica = configuration.copies.iter().any(|it| me.follows(*it));
            if primary.is_none() && (is_replica || was_replica) && !has_reported(configuration) {
                let position = match is_replica {
                    true => Version::new(epoch - 1, 0),
                    false => Version::default(),
                };
                return Some(Proposal::Report { epoch, copy: me, position });
            }
            if primary != Some(me) {
                return None;
            }
            let admits = configuration.next_copies().is_some();
            let seals = configuration.wanted.is_some();
            let seal = seals.then_some(Proposal::Seal { revision });
            if admits { Some(Proposal::Admit { revision }) } else { seal }
        };
        let groups = GroupId::all().zip(&cluster.groups);
        let commands: Vec<_> =
            groups.filter_map(|(group, state)| Some((group, act(&state.configuration)?))).collect();
        lock(&self.observed).is_content = commands.is_empty();
        if let Some(requests) = self.requests.get().filter(|_| !commands.is_empty()) {
            let _ = requests.try_send(ControlRequest::Propose(commands));
        }
    }
}
