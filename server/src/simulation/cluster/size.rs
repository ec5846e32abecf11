//! Large clusters, and traffic that must not grow with their size.

use velodrome_ring::cluster::GROUP_COUNT;

use super::{HistoryClient, SimCluster, TestConn};
use crate::limits::CHUNK_BYTES;
use crate::simulation::seeds::each_seed;

type Sim = SimCluster<HistoryClient>;

const KEYS: usize = 300;

fn formed(seed: u64, nodes: usize, shards: usize) -> Sim {
    let mut sim = Sim::with_size(seed, false, CHUNK_BYTES, nodes..=nodes, shards..=shards);
    sim.has_separate_logs = false;
    sim.run_until("cluster formation", SimCluster::is_fully_replicated);
    sim.advance_time(1_000);
    sim
}

fn messages_to_nodes(sim: &mut Sim, client: TestConn) -> u64 {
    // The other shards publish their counters periodically.
    sim.advance_time(200);
    let info = sim.request(client, "INFO stats");
    let count = info.split(' ').find_map(|field| field.strip_prefix("pubsub_messages_to_nodes:"));
    count.unwrap().parse().unwrap()
}

fn spreads_keys_and_survives_a_failure(nodes: usize, shards: usize) {
    let mut sim = formed(1, nodes, shards);
    let mut primaries = vec![0; nodes];
    for group in &sim.cluster.groups {
        primaries[group.configuration.primary.unwrap().node.0 as usize - 1] += 1;
    }
    let busiest = primaries.into_iter().max().unwrap();
    assert!(busiest <= GROUP_COUNT * 105 / 100 / nodes + 2, "{busiest}");
    let writer = sim.connect_to(0);
    let reader = sim.connect_to(nodes - 1);
    let keys: Vec<String> = (0..KEYS).map(|number| format!("key:{number}")).collect();
    assert_eq!(sim.request(writer, &format!("MSET {} v", keys.join(" v "))), "+OK");
    (sim.nodes[1], sim.restart_at_ms[1]) = (None, u64::MAX);
    sim.advance_time(3_000);
    assert_eq!(sim.request(reader, &format!("EXISTS {}", keys.join(" "))), format!(":{KEYS}"));
    assert_eq!(sim.request(writer, "DBSIZE"), format!(":{KEYS}"));
}

#[test]
fn twelve_nodes_of_four_shards_work() {
    spreads_keys_and_survives_a_failure(12, 4);
}

#[test]
#[ignore = "takes minutes"]
fn fifty_nodes_of_sixteen_shards_work() {
    spreads_keys_and_survives_a_failure(50, 16);
}

#[test]
fn messages_go_only_to_nodes_with_subscribers_and_miss_none() {
    each_seed("pub/sub interest", 4, |seed| {
        let mut sim = formed(seed, 5, 2);
        let publisher = sim.connect_to(0);
        let subscriber = sim.connect_to(3);
        for _ in 0..200 {
            sim.request(publisher, "PUBLISH news early");
            sim.advance_time(2);
        }
        // A broadcast would take 800.
        let sent = messages_to_nodes(&mut sim, publisher);
        assert!(sent < 200, "{sent}");
        for _ in 0..50 {
            sim.request(publisher, "PUBLISH other warm");
            sim.advance_time(2);
        }
        // The ECHO that `send` appends is an error in subscriber mode.
        sim.send(subscriber, "SUBSCRIBE news");
        let mut received = Vec::new();
        let mut wait_for = |sim: &mut Sim, text: &str| {
            (0..1_000).any(|_| {
                sim.step();
                received.extend(sim.wire_of(subscriber).take(subscriber.conn, usize::MAX));
                String::from_utf8_lossy(&received).contains(text)
            })
        };
        assert!(wait_for(&mut sim, "subscribe"));
        sim.send(publisher, "PUBLISH news late");
        assert!(wait_for(&mut sim, "late"));
    });
}
