//! Commits the shards' proposals, many in one Raft entry.
//!
//! A shard repeats a proposal with each heartbeat until its group has a new configuration. A group that
//! waits for its replicas gets none for as long as they are away, so the repetitions are dropped here.
//! They would keep every node syncing its Raft log, and delay the return of those replicas.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc};
use velodrome_ids::GroupId;
use velodrome_ring::cluster::{Change, Cluster};
use velodrome_ring::replication::Proposal;
use velodrome_ring::vitals::ClusterVitals;

use super::local::LocalNode;

/// Maximum Raft entries with shard proposals in flight. Each takes a disk sync of its own.
const ENTRIES_MAX: usize = 2;
/// How long to collect proposals for one entry.
const BATCH_DELAY: Duration = Duration::from_millis(1);

/// Runs until the channel closes.
pub(crate) async fn commit(
    local: Arc<LocalNode>,
    mut proposed: mpsc::Receiver<Vec<(GroupId, Proposal)>>,
) {
    let entries = Arc::new(Semaphore::new(ENTRIES_MAX));
    while let Some(mut batch) = proposed.recv().await {
        let Ok(permit) = entries.clone().acquire_owned().await else { return };
        tokio::time::sleep(BATCH_DELAY).await;
        while let Ok(more) = proposed.try_recv() {
            batch.extend(more);
        }
        if let Some(context) = local.context() {
            let cluster = context.machine.cluster();
            retain_effective(&mut batch, &cluster);
            withhold_sick_reports(&mut batch, &cluster, &local.vitals());
        }
        if batch.is_empty() {
            continue;
        }
        let local = local.clone();
        tokio::spawn(async move {
            if let Err(error) = local.commit(Change::Groups(batch)).await {
                tracing::debug!(error, "could not commit proposals from shards");
            }
            drop(permit);
        });
    }
}

/// Keeps the proposals that would change a state, which must be at least as new as the shards'.
fn retain_effective(batch: &mut Vec<(GroupId, Proposal)>, cluster: &Cluster) {
    let mut configurations = BTreeMap::new();
    batch.retain(|(group, proposal)| {
        let Some(state) = cluster.groups.get(group.index()) else { return false };
        let next = configurations.entry(*group).or_insert_with(|| state.configuration.clone());
        let before = next.clone();
        next.apply(proposal.clone());
        *next != before
    });
}

/// Drops the reports of a sick replica in elections that can do without them.
fn withhold_sick_reports(
    batch: &mut Vec<(GroupId, Proposal)>,
    cluster: &Cluster,
    vitals: &ClusterVitals,
) {
    batch.retain(|(group, proposal)| {
        let Proposal::Report { copy, .. } = *proposal else { return true };
        let group = &cluster.groups[group.index()].configuration;
        !(vitals.is_sick(copy) && group.wanted.is_none() && vitals.can_spare(cluster, group, copy))
    });
}

#[cfg(test)]
mod tests {
    use velodrome_ring::NodeId;
    use velodrome_ring::cluster::Layout;
    use velodrome_ring::replication::{Member, Version};

    use super::*;

    #[test]
    fn a_waiting_group_adds_nothing_to_the_raft_log() {
        let replicas = [1, 2, 3].map(|node| Member { node: NodeId(node), incarnation: 1 });
        let mut cluster = Cluster::new(Layout { copies: 3, virtual_nodes: 1 });
        let configuration = &mut cluster.groups[0].configuration;
        configuration.apply(Proposal::Appoint { revision: 0, copies: replicas.into() });
        configuration.apply(Proposal::Seal { revision: 1 });
        let (epoch, position) = (configuration.epoch, Version::default());
        let report = Proposal::Report { epoch, copy: replicas[0], position };

        let mut batch = vec![(GroupId::FIRST, Proposal::Seal { revision: 1 })];
        batch.extend(vec![(GroupId::FIRST, report.clone()); 3]);
        retain_effective(&mut batch, &cluster);
        assert_eq!(batch, [(GroupId::FIRST, report.clone())]);

        cluster.groups[0].configuration.apply(report);
        retain_effective(&mut batch, &cluster);
        assert_eq!(batch, []);
    }
}
