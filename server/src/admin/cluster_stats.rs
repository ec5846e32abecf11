//! CLUSTER STATS: each node's metrics as JSON. Every shard of the cluster reports its own, and the
//! client's shard sums them.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use velodrome_metrics::calls::{DELETES, SETS};
use velodrome_monitoring::cluster_stats::{ClusterStats, NodeStats, StatsCounters};
use velodrome_protocol::command::find;
use velodrome_protocol::resp::{Encoded, Encoder};
use velodrome_ring::cluster::Cluster;

use crate::admin::json;
use crate::shard::Shard;

/// This shard's metrics for CLUSTER STATS.
pub(crate) fn of_shard(shard: &mut Shard) -> String {
    shard.publish();
    let node_state = &shard.env.node_state;
    let published = node_state.gauges[shard.env.id.index()].snapshot();
    let calls = |names: &[&str]| {
        let ids = names.iter().filter_map(|name| find(name.as_bytes())).map(|spec| spec.id);
        ids.map(|id| shard.env.metrics.calls.called[usize::from(id)]).sum()
    };
    let lags = shard.store.replication().lag.by_replica().iter();
    let counters = StatsCounters {
        uptime_ms: shard.env.ctx.now_ms.saturating_sub(node_state.started_ms),
        items: published.keys.iter().sum(),
        memory_bytes: published.accounted_bytes,
        memory_max_bytes: node_state.memory_bytes_max.load(Ordering::Relaxed),
        hits: published.hits,
        misses: published.misses,
        sets: calls(&SETS),
        deletes: calls(&DELETES),
        evictions: published.evicted,
        expired: published.expired,
        ops_per_second: published.commands_per_s,
        connections: published.sessions,
        cpu_us: published.cpu_us,
        cross_slot_commands: published.cross_slot_commands,
        replica_lags: lags.map(|(member, lag)| (member.node.to_string(), (*lag).into())).collect(),
    };
    let name = node_state.name.clone();
    let id = node_state.node.to_string();
    json(&NodeStats { name, id, is_reachable: true, counters: Some(counters) })
}

/// Writes the reply to CLUSTER STATS from the replies of all shards of all nodes.
pub(crate) fn cluster_stats(shard: &Shard, shard_replies: &[Encoded<'_>], out: &mut Encoder<'_>) {
    let cluster = shard.env.node_state.cluster(&shard.env.config);
    out.bulk_str(&of_cluster(&cluster, shard_replies.iter().map(|reply| reply.bulk())));
}

/// Sums the shards' metrics by node, and also lists the nodes that did not reply.
fn of_cluster<'a>(cluster: &Cluster, shard_replies: impl Iterator<Item = &'a [u8]>) -> String {
    let unreachable = cluster.nodes.values().map(|state| {
        let name = state.info.name.clone();
        let id = state.info.member.node.to_string();
        NodeStats { name, id, is_reachable: false, counters: None }
    });
    let mut nodes: BTreeMap<String, NodeStats> =
        unreachable.map(|node| (node.id.clone(), node)).collect();
    for reply in shard_replies.filter_map(|reply| serde_json::from_slice::<NodeStats>(reply).ok()) {
        let counters = reply.counters.unwrap_or_default();
        let node = nodes.entry(reply.id.clone()).or_insert(NodeStats { counters: None, ..reply });
        node.is_reachable = true;
        node.counters.get_or_insert_default().add(&counters);
    }
    let mut nodes: Vec<NodeStats> = nodes.into_values().collect();
    nodes.sort_by(|one, other| one.name.cmp(&other.name));
    json(&ClusterStats { nodes })
}

#[cfg(test)]
mod tests {
    use velodrome_ring::NodeId;
    use velodrome_ring::cluster::{Change, Layout, NodeInfo};
    use velodrome_ring::replication::Member;

    use super::*;

    #[test]
    fn write_is_counted_immediately() {
        let mut conversation = crate::simulation::test_client::TestClient::new();
        conversation.check(&[("SET k v", "+OK")]);
        let reply = conversation.send("CLUSTER STATS");
        assert!(reply.contains(r#""items":1,"#) && reply.contains(r#""sets":1,"#), "{reply}");
    }

    #[test]
    fn shards_are_summed_by_node_and_unreachable_nodes_are_listed() {
        let mut cluster = Cluster::new(Layout { copies: 2, virtual_nodes: 150 });
        for number in 1..=2 {
            cluster.apply(Change::Join(NodeInfo {
                name: format!("n{number}"),
                member: Member { node: NodeId(number), incarnation: 1 },
                client_host: "10.0.0.1".into(),
                resp_port: 6379,
                cluster_port: 6379,
                cores: 2,
                ..NodeInfo::default()
            }));
        }
        let part = |number: u64, hits: u64| {
            let counters = StatsCounters {
                hits,
                uptime_ms: 5,
                memory_max_bytes: 9,
                ..StatsCounters::default()
            };
            let name = format!("n{number}");
            let id = NodeId(number).to_string();
            json(&NodeStats { name, id, is_reachable: true, counters: Some(counters) })
        };
        // Node 3 has just joined and is not in this node's cluster state yet.
        let parts = [part(1, 10), part(3, 7), part(1, 20)];
        let reply = of_cluster(&cluster, parts.iter().map(|part| part.as_bytes()));
        assert!(
            reply.contains(r#"{"name":"n2","id":"0000000000000002","answers":false}"#),
            "{reply}"
        );
        let reply: ClusterStats = serde_json::from_str(&reply).expect("JSON");
        let counters = reply.nodes.iter().map(|node| {
            let counters = node.counters.as_ref();
            counters.map(|counters| (counters.hits, counters.uptime_ms, counters.memory_max_bytes))
        });
        assert_eq!(counters.collect::<Vec<_>>(), [Some((30, 5, 9)), None, Some((7, 5, 9))]);
    }
}
