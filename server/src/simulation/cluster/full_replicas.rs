//! Tests replicas that have less memory than their primaries.

use velodrome_engine::{Limits, Policy};

use super::{HistoryClient, SimCluster, TestConn};
use crate::simulation::seeds::{all_seeds, each_seed};

/// The node whose shards keep the simulation's 2 MiB.
const SMALL: usize = 2;

fn cluster_with_small_node(seed: u64, policy: Policy) -> SimCluster<HistoryClient> {
    let mut sim = SimCluster::formed(seed);
    for at in 0..sim.nodes.len() {
        for shard in sim.shards_of(at) {
            shard.store.engine_mut().set_policy(policy);
            if at != SMALL {
                let limits =
                    Limits { memory_bytes_max: 48 << 20, ..*shard.store.engine().limits() };
                shard
                    .store
                    .engine_mut()
                    .set_limits(limits)
                    .expect("the address space is large enough");
                // Stops the other shards from claiming this memory as spare.
                shard.store.consumers_mut().memory.fair_share_bytes = 48 << 20;
            }
        }
    }
    sim
}

/// Writes `count` values of `len` bytes in one pipeline. Returns the keys whose write was acknowledged.
fn write(
    sim: &mut SimCluster<HistoryClient>,
    client: TestConn,
    name: &str,
    count: usize,
    len: usize,
) -> Vec<String> {
    let keys: Vec<String> = (0..count).map(|number| format!("{name}:{number}")).collect();
    let sets: Vec<_> = keys.iter().map(|key| format!("SETRANGE {key} {} x", len - 1)).collect();
    let replies = sim.request(client, &sets.join("\n"));
    let codes = replies.split(' ').filter(|word| word.starts_with([':', '-']));
    keys.into_iter().zip(codes).filter(|(_, code)| code.starts_with(':')).map(|it| it.0).collect()
}

/// Returns the lowest number of nodes that store any one of these keys.
fn min_replica_count(sim: &mut SimCluster<HistoryClient>, keys: &[String]) -> usize {
    let all: Vec<_> = (0..sim.nodes.len()).map(|at| sim.items(at)).collect();
    let count = |key: &String| {
        let item_key = (velodrome_ring::key_slot(key.as_bytes()), key.clone().into_bytes());
        all.iter().filter(|items| items.contains_key(&item_key)).count()
    };
    keys.iter().map(count).min().expect("some writes were acknowledged")
}

#[test]
fn primaries_reject_writes_before_a_replica_is_full_and_resume_after_a_flush() {
    each_seed("full replicas", 3, |seed| {
        let mut sim = cluster_with_small_node(seed, Policy::NoEviction);
        let client = sim.connect_to(0);
        let mut stored = Vec::new();
        for round in 0..60 {
            stored.extend(write(&mut sim, client, &format!("k{round}"), 50, 4_000));
        }
        assert!(stored.len() < 60 * 50, "no write was rejected");
        sim.recover_and_check_replicas();
        assert_eq!(min_replica_count(&mut sim, &stored), 3);
        let sets: String = (0..50).map(|number| format!("SET new:{number} 1\n")).collect();
        let refused = sim.request(client, &format!("MULTI\n{sets}EXEC"));
        assert!(refused.contains("-EXECABORT Transaction discarded because of: OOM"), "{refused}");
        assert_eq!(sim.request(client, "FLUSHALL"), "+OK");
        sim.advance_time(200);
        assert_eq!(write(&mut sim, client, "again", 50, 4_000).len(), 50);
    });
}

#[test]
fn primaries_evict_for_a_small_replica() {
    all_seeds("small replicas", 6, |seed| {
        let mut sim = cluster_with_small_node(seed, Policy::default());
        let client = sim.connect_to(0);
        for round in 0..80 {
            assert_eq!(write(&mut sim, client, &format!("k{round}"), 50, 4_000).len(), 50);
        }
        sim.recover_and_check_replicas();
        let used: u64 = sim.shards_of(SMALL).map(|it| it.store.engine().accounted_bytes()).sum();
        assert!(used <= sim.shard_count as u64 * (2 << 20), "{used}");
    });
}

/// A single write exceeds the replica's overdraft before any primary is notified of the shortage.
#[test]
fn replica_rejects_what_it_cannot_store_and_catches_up_later() {
    each_seed("rejected writes", 3, |seed| {
        let mut sim = cluster_with_small_node(seed, Policy::NoEviction);
        let client = sim.connect_to(0);
        let is_replica = |sim: &SimCluster<HistoryClient>, tag: &String| {
            let group = velodrome_ring::key_slot(tag.as_bytes()).group();
            sim.cluster.holders(group).any(|it| it.node.0 as usize - 1 == SMALL)
        };
        let mut tags = (0..).map(|number| format!("{{{number}}}"));
        let tag = tags.find(|tag| sim.primary_of(tag) == 0 && is_replica(&sim, tag));
        let tag = tag.expect("the nodes share groups");
        let stored = write(&mut sim, client, &tag, 1, 12 << 20);
        assert_eq!(min_replica_count(&mut sim, &stored), 2);
        assert_eq!(sim.request(client, &format!("SET {tag} 1\nWAIT 2 500")), "+OK :1");
        assert_eq!(sim.request(client, &format!("DEL {}", stored[0])), ":1");
        sim.advance_time(10_000);
        sim.recover_and_check_replicas();
        assert_eq!(sim.request(client, "WAIT 2 500"), ":2");
    });
}

#[test]
fn a_replica_with_lower_limits_for_items_and_values_loses_nothing() {
    let mut sim = cluster_with_small_node(1, Policy::NoEviction);
    for shard in sim.shards_of(SMALL) {
        let limits =
            Limits { items_max: Some(20), value_len_max: 100, ..*shard.store.engine().limits() };
        shard.store.engine_mut().set_limits(limits).expect("the limits are valid");
    }
    let client = sim.connect_to(0);
    let mut stored = Vec::new();
    for round in 0..20 {
        stored.extend(write(&mut sim, client, &format!("k{round}"), 20, 9_000));
    }
    sim.recover_and_check_replicas();
    assert!(stored.len() < 20 * 20, "no write was rejected");
    assert_eq!(min_replica_count(&mut sim, &stored), 3);
}
