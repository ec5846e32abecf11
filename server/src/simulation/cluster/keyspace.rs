//! FLUSHALL, KEYS and DBSIZE while groups fail over and migrate: the reply is complete, or an error.

use super::{HistoryClient, SimCluster, TestConn};
use crate::simulation::seeds::each_seed;

const KEYS: usize = 150;

fn fill(sim: &mut SimCluster<HistoryClient>, client: TestConn) {
    let sets: Vec<String> = (0..KEYS).map(|key| format!("SET key:{key} old")).collect();
    assert_eq!(sim.request(client, &sets.join("\n")), ["+OK"; KEYS].join(" "));
}

#[test]
fn successful_flush_covers_the_keys_of_a_dead_node() {
    each_seed("flush in a failover", 5, |seed| {
        let mut sim = SimCluster::<HistoryClient>::formed(seed);
        let client = sim.connect_to(0);
        fill(&mut sim, client);
        (sim.nodes[1], sim.restart_at_ms[1]) = (None, sim.now_ms + 3_000);
        sim.advance_time(seed % 5 * 40);
        assert!((0..5).any(|_| sim.request(client, "FLUSHALL") == "+OK"));
        sim.advance_time(3_000);
        sim.recover_and_check_replicas();
        assert!((0..sim.nodes.len()).all(|at| sim.items(at).is_empty()));
    });
}

#[test]
fn keys_are_counted_once_during_failover_and_failback() {
    each_seed("counts in migrations", 4, |seed| {
        let mut sim = SimCluster::<HistoryClient>::formed(seed);
        let client = sim.connect_to(0);
        fill(&mut sim, client);
        (sim.nodes[1], sim.restart_at_ms[1]) = (None, sim.now_ms + 2_000);
        let (end_ms, mut complete) = (sim.now_ms + 12_000, 0);
        for (request, expected) in [("DBSIZE", ':'), ("KEYS *", '*')].into_iter().cycle() {
            let reply = sim.request(client, request);
            let first = reply.split(' ').next().unwrap_or_default();
            if !["-UNCERTAIN", "-CLUSTERDOWN"].contains(&first) {
                assert_eq!(first, format!("{expected}{KEYS}"), "{request}");
                complete += 1;
            }
            if sim.now_ms >= end_ms {
                break;
            }
        }
        assert!(complete > 5, "only {complete} requests succeeded");
    });
}
