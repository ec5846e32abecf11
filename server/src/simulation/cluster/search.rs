//! The clients of `simulation/search.rs` on a cluster, under crashes, pauses and partitions.

use rand::RngExt;
use velodrome_ring::cluster::Change;

use super::{SimCluster, Wakeups};
use crate::limits::CHUNK_BYTES;
use crate::simulation::node::START_MS;
use crate::simulation::search::{SETTLE_MS, Searcher, WRITERS, create_index};
use crate::simulation::seeds::each_seed;

#[test]
fn searches_through_every_node_equal_a_scan_after_failovers() {
    each_seed("search in a cluster", 4, |seed| {
        let mut sim = SimCluster::with_size(seed, seed % 4 == 3, CHUNK_BYTES, 3..=4, 1..=2);
        (sim.has_separate_logs, sim.wakeups) = (false, Wakeups::OnDemand);
        if seed % 2 == 0 {
            sim.bring_primaries_together();
        }
        sim.commit(Change::Indexes(create_index()));
        sim.run_until("cluster formation", SimCluster::is_fully_replicated);
        (0..WRITERS).for_each(|number| sim.connect(Searcher::writer(number, true)));
        sim.run_with_faults(4_000);
        sim.recover_and_check_replicas();

        let evicting = sim.rng.random_range(0..sim.nodes.len());
        let now_ms = START_MS + sim.now_ms;
        let shard = sim.shards_of(evicting).next().expect("a shard");
        shard.store.engine_mut().evict_down_to(0, now_ms);
        sim.advance_time(SETTLE_MS);
        let failed = sim.primary_of("doc:0");
        (sim.nodes[failed], sim.restart_at_ms[failed]) = (None, sim.now_ms + 2_000);
        sim.recover_and_check_replicas();

        (0..2 * sim.nodes.len()).for_each(|_| sim.connect(Searcher::auditor()));
        sim.run_until("the audits", |sim| sim.clients.iter().all(|(_, client)| client.done));
        assert!(sim.clients[WRITERS..].iter().all(|(_, client)| client.actor.checked > 0));
        assert!(sim.clients[..WRITERS].iter().any(|(_, client)| client.actor.checked > 0));
    });
}
