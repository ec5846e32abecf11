//! Checks that the nodes have enough memory for the replicas that a change would give them.

use velodrome_ids::GroupId;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Change, Cluster};

use super::local::LocalNode;
use super::metrics;

/// The memory of a node whose keys are not all evictable.
#[derive(Clone, Copy, Debug)]
pub struct NodeMemory {
    /// Non-evictable data, of primaries and replicas together.
    pub unevictable_bytes: u64,
    /// The usage at which writes are rejected.
    pub usable_bytes: u64,
}

/// Rejects a change that would overfill a node, such as another's leave.
pub(crate) async fn check(
    local: &LocalNode,
    cluster: &Cluster,
    change: Change,
) -> Result<(), String> {
    if local.shards.memory_of(local.node()).is_none() {
        return Ok(());
    }
    // The other nodes' latest metrics may miss up to a second of writes.
    tokio::time::sleep(metrics::PERIOD + metrics::PERIOD / 4).await;
    check_fit(cluster, change, |node| local.shards.memory_of(node))
}

/// Groups are assumed to be of equal size; if they are not, the migration stalls without losing data.
fn check_fit(
    cluster: &Cluster,
    change: Change,
    memory_of: impl Fn(NodeId) -> Option<NodeMemory>,
) -> Result<(), String> {
    let has_replica = |node, group| cluster.holders(group).any(|member| member.node == node);
    let known: Vec<_> =
        cluster.nodes.keys().filter_map(|it| Some((*it, memory_of(*it)?))).collect();
    let replicas: usize = known
        .iter()
        .map(|(node, _)| GroupId::all().filter(|it| has_replica(*node, *it)).count())
        .sum();
    let unevictable_bytes: u64 = known.iter().map(|(_, memory)| memory.unevictable_bytes).sum();
    let group_bytes = unevictable_bytes / replicas.max(1) as u64;
    let mut after = cluster.clone();
    after.apply(change);
    for (node, NodeMemory { unevictable_bytes, usable_bytes }) in known {
        let gains =
            |it: &GroupId| after.placement.owners(*it).contains(&node) && !has_replica(node, *it);
        let needed_bytes =
            unevictable_bytes + group_bytes * GroupId::all().filter(gains).count() as u64;
        if needed_bytes > usable_bytes.max(unevictable_bytes) {
            let (name, needed, usable) = (
                &cluster.nodes[&node].info.name,
                needed_bytes.div_ceil(1 << 20),
                usable_bytes >> 20,
            );
            return Err(format!(
                "node {name} would need about {needed} MiB and can use {usable} MiB: raise its \
                 maxmemory, add a node or delete keys first"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use velodrome_ring::cluster::{Layout, NodeInfo};
    use velodrome_ring::planner::Planner;
    use velodrome_ring::replication::Member;

    use super::*;

    fn cluster_of(count: u64) -> Cluster {
        let layout = Layout { copies: 3, virtual_nodes: 150 };
        let mut cluster = Cluster::new(layout);
        cluster.apply(Change::Begin { id: 1, layout });
        for number in 1..=count {
            let member = Member { node: NodeId(number), incarnation: 1 };
            let name = format!("n{number}");
            cluster.apply(Change::Join(NodeInfo { name, member, cores: 1, ..NodeInfo::default() }));
        }
        for change in Planner::new(count as usize, 1_000).plan(0, &cluster).changes {
            cluster.apply(change);
        }
        assert!(cluster.is_served());
        cluster
    }

    #[test]
    fn leave_is_rejected_if_it_would_overfill_other_nodes() {
        let check = |nodes, unevictable_mib: u64| {
            let memory =
                NodeMemory { unevictable_bytes: unevictable_mib << 20, usable_bytes: 100 << 20 };
            check_fit(&cluster_of(nodes), Change::Leave(NodeId(1)), |_| Some(memory))
        };
        assert_eq!(check(4, 70), Ok(()));
        let error = check(4, 81).expect_err("three nodes need a third more each");
        assert!(error.contains("and can use 100 MiB"), "{error}");
        assert_eq!(check(3, 101), Ok(()), "the other two already replicate every group");
        assert_eq!(
            check_fit(&cluster_of(4), Change::Leave(NodeId(1)), |_| None),
            Ok(()),
            "all keys are evictable"
        );
    }

    #[test]
    fn more_replicas_are_rejected_if_they_would_not_fit() {
        let memory = NodeMemory { unevictable_bytes: 70 << 20, usable_bytes: 100 << 20 };
        let check = |count| check_fit(&cluster_of(5), Change::Replicas(count), |_| Some(memory));
        assert_eq!([2, 4, 5].map(|count| check(count).is_ok()), [true, true, false]);
    }
}
