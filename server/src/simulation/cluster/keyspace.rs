//! Commands on all keys, also while groups fail over and migrate: the reply is complete, or an error.

use velodrome_config::OnUncertain;

use super::raft::pair;
use super::{HistoryClient, SimCluster, TestConn, shared_log};
use crate::limits::CHUNK_BYTES;
use crate::mail::batch::Scope;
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
        let end_ms = sim.now_ms + 12_000;
        let mut complete = 0;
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

/// The routes of a new primary name its shards before all their stores have been promoted.
#[test]
fn all_keys_are_found_during_the_failover_of_a_sole_primary() {
    each_seed("scans in a failover", 20, |seed| {
        let (mut sim, primary) = shared_log::cluster(seed, 3);
        let filler = sim.connect_to(primary);
        fill(&mut sim, filler);
        let questions = [("SCAN 0 COUNT 1000", "*2 $1 0 *"), ("KEYS *", "*"), ("DBSIZE", ":")];
        let mut clients = Vec::new();
        for at in (0..3).filter(|at| *at != primary) {
            clients.extend(questions.repeat(3).into_iter().map(|it| (sim.connect_to(at), it)));
        }
        sim.nodes[primary] = None;
        sim.restart_at_ms[primary] = u64::MAX;
        sim.advance_time(100);
        clients.iter().for_each(|(client, (request, _))| sim.send(*client, request));
        for (client, (request, header)) in clients {
            let reply = sim.replies(client);
            assert!(reply.starts_with(&format!("{header}{KEYS}")), "{request}: {reply:.40}");
        }
    });
}

#[test]
fn swapdb_exchanges_every_key_of_any_two_databases() {
    each_seed("swaps", 2, |seed| {
        let mut sim = SimCluster::<HistoryClient>::formed(seed);
        let client = sim.connect_to(0);
        for (db, count) in [(0, 1), (1, 20), (2, 30)] {
            let sets: String = (0..count).map(|key| format!("\nSET {db}:{key} v")).collect();
            sim.request(client, &format!("SELECT {db}{sets}"));
        }
        let sizes = "SELECT 0\nDBSIZE\nSELECT 1\nDBSIZE\nSELECT 2\nDBSIZE";
        for (swap, expected) in [("1 2", [1, 30, 20]), ("0 1", [30, 1, 20])] {
            assert_eq!(sim.request(client, &format!("SWAPDB {swap}")), "+OK");
            assert_eq!(
                sim.request(client, sizes),
                expected.map(|it| format!("+OK :{it}")).join(" ")
            );
        }
        sim.recover_and_check_replicas();
    });
}

/// A primary that is cut off must list neither its old keys, nor one that no quorum has.
#[test]
fn keys_are_not_listed_without_a_lease_and_a_quorum() {
    each_seed("unconfirmed keys", 2, |seed| {
        let mut sim =
            SimCluster::<HistoryClient>::with_size(seed, false, CHUNK_BYTES, 3..=3, 1..=2);
        sim.has_separate_logs = false;
        if seed % 2 == 0 {
            sim.bring_primaries_together();
        }
        sim.run_until("cluster formation", SimCluster::is_fully_replicated);
        sim.advance_time(1_000);
        let at = sim.primary_of("doubtful");
        let slot = velodrome_ring::key_slot(b"doubtful");
        let cursor = velodrome_engine::Cursor::at(slot.index()).0;
        let reads = [
            (Scope::Cluster, format!("SCAN {cursor} COUNT 1")),
            (Scope::Cluster, format!("SCAN {cursor} COUNT 1 SLOT {slot}")),
            (Scope::Cluster, format!("CLUSTER COUNTKEYSINSLOT {slot}")),
            (Scope::Cluster, format!("CLUSTER GETKEYSINSLOT {slot} 9")),
            (Scope::Node, "SCAN 0".to_owned()),
            (Scope::Node, "KEYS *".to_owned()),
            (Scope::Node, "DBSIZE".to_owned()),
            (Scope::Node, "RANDOMKEY".to_owned()),
        ];
        sim.partitions = (0..3).filter(|it| *it != at).map(|other| pair(at, other)).collect();
        sim.shards_of(at).for_each(|shard| shard.env.config.on_uncertain = OnUncertain::Error);
        let writer = sim.connect_to(at);
        sim.send(writer, "SET doubtful 1");
        // First it still has its lease. Later it has been replaced.
        for delay_ms in [20, 3_000] {
            sim.advance_time(delay_ms);
            let clients = reads.clone().map(|(scope, read)| {
                let client = sim.connect_to(at);
                let shard = sim.shards_of(at).nth(client.shard).unwrap();
                shard.worker.session(client.conn).unwrap().options_mut().scope = scope;
                sim.send(client, &read);
                (client, read)
            });
            for (client, read) in clients {
                println!("{read} after {delay_ms} ms");
                let reply = sim.replies(client);
                assert!(reply.starts_with('-'), "{reply}");
            }
        }
    });
}
