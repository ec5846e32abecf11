//! Tests the replication of changes to parts of strings.

use super::{HistoryClient, SimCluster};
use crate::simulation::seeds::each_seed;

#[test]
fn patches_survive_failovers_and_resynchronisation() {
    each_seed("patches", 2, |seed| {
        let mut sim = SimCluster::<HistoryClient>::with_options(seed, false, 4_000);
        sim.run_until("cluster formation", SimCluster::is_fully_replicated);
        sim.advance_time(1000);
        sim.exchange(
            0,
            false,
            "SETRANGE text 999 x\r\nSETBIT bits 200000 1\r\n",
            ":1000\r\n:0\r\n",
        );
        let mut count = 0;
        for node in 0..sim.nodes.len() {
            sim.nodes[node] = None;
            sim.run_until("failover", |sim| {
                let mut primaries = sim.cluster.groups.iter().map(|it| it.configuration.primary);
                primaries.all(|it| it.is_some_and(|it| sim.node_of(it).is_some()))
            });
            for _ in 0..20 {
                count += 1;
                let requests = format!("APPEND text abc\r\nSETBIT bits {} 1\r\n", count * 77);
                let replies = format!(":{}\r\n:0\r\n", 1000 + 3 * count);
                sim.exchange((node + 1) % sim.nodes.len(), false, &requests, &replies);
            }
            sim.run_until("the restart", SimCluster::is_fully_replicated);
        }
        sim.recover_and_check_replicas();
        sim.exchange(0, false, "BITCOUNT bits\r\n", &format!(":{}\r\n", count + 1));
    });
}
