//! One script cache behind each address, wherever the scripts run.

use velodrome_scripts::sha1_of;

use super::{HistoryClient, SimCluster};
use crate::limits::CHUNK_BYTES;
use crate::shard::host::NO_SCRIPT;
use crate::simulation::node::Siblings;
use crate::simulation::seeds::each_seed;

/// Three nodes with one primary, or four or five with many.
fn cluster(seed: u64) -> SimCluster<HistoryClient> {
    let nodes = 3 + seed as usize % 3;
    let mut sim = SimCluster::with_size(seed, false, CHUNK_BYTES, nodes..=nodes, 1..=2);
    sim.has_separate_logs = false;
    sim.bring_primaries_together();
    sim.run_until("cluster formation", SimCluster::is_fully_replicated);
    sim.advance_time(1_000);
    sim
}

#[test]
fn an_evaluated_script_is_known_on_every_route_and_after_restarts() {
    each_seed("script cache", 3, |seed| {
        let mut sim = cluster(seed);
        let at = (sim.primary_of("a") + 1) % sim.nodes.len();
        let client = sim.connect_to(at);
        let source = "return redis.call('INCR', KEYS[1])";
        let sha1 = sha1_of(source.as_bytes());
        assert_eq!(sim.request(client, &format!("EVALSHA {sha1} 1 a")), format!("-{NO_SCRIPT}"));
        assert_eq!(sim.request(client, &format!("EVAL {source:?} 1 a")), ":1");
        assert_eq!(sim.request(client, &format!("SCRIPT EXISTS {sha1}")), "*1 :1");
        let in_multi = sim.request(client, &format!("MULTI\nEVALSHA {sha1} 1 a\nEXEC"));
        assert_eq!(in_multi, "+OK +QUEUED *1 :2");
        sim.advance_time(100);
        for other in 0..sim.nodes.len() {
            let other = sim.connect_to(other);
            assert_eq!(sim.request(other, &format!("SCRIPT EXISTS {sha1}")), "*1 :1");
        }
        // A node that has restarted has no scripts, until a request needs one.
        for other in (0..sim.nodes.len()).filter(|other| *other != at) {
            sim.nodes[other] = None;
            sim.run_until("the restart", SimCluster::is_fully_replicated);
            sim.advance_time(500);
        }
        sim.commit(velodrome_ring::cluster::Change::Yield {
            member: sim.nodes[at].as_ref().unwrap().member,
            is_yielding: true,
        });
        for key in 0..20 {
            assert_eq!(sim.request(client, &format!("EVALSHA {sha1} 1 key:{key}")), ":1");
            sim.advance_time(30);
        }
    });
}

#[test]
fn script_kill_reaches_the_node_that_runs_the_script() {
    each_seed("script kill", 2, |seed| {
        let mut sim = cluster(seed);
        let at = (sim.primary_of("a") + 1) % sim.nodes.len();
        let client = sim.connect_to(at);
        let operator = sim.connect_to(at);
        sim.send(client, "EVAL \"while true do end\" 1 a");
        sim.advance_time(100);
        assert_eq!(sim.request(operator, "SCRIPT KILL"), "+OK");
        assert!(sim.replies(client).contains("killed"));
        assert!(sim.request(operator, "SCRIPT KILL").starts_with("-NOTBUSY"));
    });
}

/// Each shard has its own links, and any shard of the primary may receive the replicas' acknowledgements.
#[test]
fn the_calls_of_a_forwarded_script_are_counted_before_it_replies() {
    each_seed("counted calls", 2, |seed| {
        let mut sim =
            SimCluster::<HistoryClient>::with_size(seed, false, CHUNK_BYTES, 4..=4, 2..=2);
        sim.has_separate_logs = false;
        sim.run_until("cluster formation", SimCluster::is_fully_replicated);
        (sim.delay_ms_max, sim.siblings) = (1, Siblings::Idle);
        sim.advance_time(1_000);
        let client = sim.connect_to(0);
        for calls in 1..=20 {
            let script = format!("EVAL \"return redis.call('INCR', KEYS[1])\" 1 key:{calls}");
            sim.send(client, &format!("{script}\nINFO commandstats"));
            stall_links_to(&mut sim, (0, calls % 2), 50);
            let replies = sim.replies(client);
            assert!(replies.contains(&format!("cmdstat_incr:calls={calls},")), "{replies}");
        }
    });
}

/// Runs for `ms`, during which one shard of a node receives nothing over its links.
fn stall_links_to(sim: &mut SimCluster<HistoryClient>, (at, shard): (usize, usize), ms: u64) {
    let member = sim.nodes[at].as_ref().expect("it runs").member;
    let end_ms = sim.now_ms + ms;
    let ends = sim.links.iter_mut().flat_map(|link| &mut link.ends);
    for end in ends.filter(|it| (it.member, it.shard) == (member, shard)) {
        end.in_flight.push_back((end_ms, Vec::new()));
    }
    sim.advance_time(ms);
}
