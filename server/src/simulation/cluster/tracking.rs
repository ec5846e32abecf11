//! Tests client-side caching of what replicas serve, and for clients that are blocked.

use velodrome_config::ReadPreference;
use velodrome_ring::NodeId;

use super::order::drop_leases;
use super::{HistoryClient, SimCluster, TestConn};
use crate::simulation::seeds::each_seed;

type Sim = SimCluster<HistoryClient>;

const FLUSH: &str = ">2 $10 invalidate _ ";

fn invalidation_of(key: &str) -> String {
    format!(">2 $10 invalidate *1 ${} {key} ", key.len())
}

/// What a client receives within this time.
fn received(sim: &mut Sim, client: TestConn, ms: u64) -> String {
    sim.advance_time(ms);
    String::from_utf8_lossy(&sim.wire_of(client).take(client.conn, usize::MAX)).replace("\r\n", " ")
}

/// A client of the first node, which serves its reads from replicas.
fn replica_reader(sim: &mut Sim, options: &str) -> TestConn {
    sim.shards_of(0).for_each(|shard| shard.env.config.read_preference = ReadPreference::Nearest);
    let reader = sim.connect_to(0);
    sim.request(reader, &format!("HELLO 3\nREADONLY\nCLIENT TRACKING ON {options}"));
    reader
}

/// A key of which the first node has a replica.
fn replicated_key(sim: &Sim) -> String {
    let is_replicated = |key: &String| {
        let group = &sim.cluster.groups[velodrome_ring::key_slot(key.as_bytes()).group().index()];
        sim.primary_of(key) != 0 && group.core(NodeId(1)).is_some()
    };
    (0..).map(|number| format!("key:{number}")).find(is_replicated).expect("there are many keys")
}

#[test]
fn reads_from_a_replica_are_invalidated() {
    each_seed("tracked replica reads", 1, |seed| {
        let mut sim = Sim::formed(seed);
        let key = replicated_key(&sim);
        let writer = sim.connect_to(1);
        let reader = replica_reader(&mut sim, "");
        let one = invalidation_of(&key);
        for (write, wait_ms, expected) in [
            (format!("SET {key} 1"), 300, &one[..]),
            (format!("MULTI\nINCR {key}\nINCR other\nEXEC"), 300, &one),
            ("FLUSHALL".into(), 300, FLUSH),
            (format!("SET {key} 1 PX 1500"), 300, &one),
            ("PING".into(), 3_500, &one),
        ] {
            sim.request(reader, &format!("GET {key}"));
            sim.request(writer, &write);
            let pushes = received(&mut sim, reader, wait_ms);
            assert!(pushes.starts_with(expected), "after {write}: {pushes:?}");
        }
    });
}

/// The primary's invalidation may come while the replica still serves the old value.
#[test]
fn a_replica_invalidates_what_a_bcast_client_has_read() {
    each_seed("BCAST replica reads", 1, |seed| {
        let mut sim = Sim::formed(seed);
        let key = replicated_key(&sim);
        let writer = sim.connect_to(1);
        let reader = replica_reader(&mut sim, "BCAST");
        received(&mut sim, reader, 300);
        sim.request(reader, &format!("GET {key}"));
        sim.request(writer, &format!("SET {key} 1"));
        assert_eq!(received(&mut sim, reader, 300), invalidation_of(&key).repeat(2));
    });
}

#[test]
fn invalidations_overtake_a_blocked_command_but_no_read() {
    each_seed("blocked tracking clients", 1, |seed| {
        let mut sim = Sim::formed(seed);
        let writer = sim.connect_to(1);
        for (owner, command) in
            [(0, "BLPOP jobs 0"), (2, "XREAD BLOCK 0 STREAMS events $"), (1, "WAIT 2 0")]
        {
            let key = sim.key_on_node(owner);
            let reader = sim.connect_to(0);
            sim.request(reader, "HELLO 3\nCLIENT TRACKING ON");
            if command.starts_with("WAIT") {
                let until_ms = sim.now_ms + 1_000;
                sim.nodes[2].as_mut().expect("it is running").paused_until_ms = until_ms;
            }
            sim.send(reader, &format!("GET {key}\n{command}"));
            sim.advance_time(200);
            sim.request(writer, &format!("SET {key} 1"));
            let expected = format!("_ {}", invalidation_of(&key));
            assert_eq!(received(&mut sim, reader, 300), expected, "{command}");
        }
    });
}

#[test]
fn a_read_that_waits_for_a_lease_flushes_no_cache() {
    each_seed("tracked retries", 2, |seed| {
        let mut sim = Sim::formed(seed);
        let key = sim.key_on_node(0);
        let writer = sim.connect_to(0);
        let readers = [0, 0, 1].map(|node| sim.connect_to(node));
        for reader in readers {
            sim.request(reader, "HELLO 3\nCLIENT TRACKING ON");
        }
        sim.delay_ms_max = 1;
        for reader in readers {
            // A renewal may come before the read.
            let has_waited = (0..10).any(|_| {
                drop_leases(&mut sim, 0);
                sim.send(reader, &format!("GET {key}"));
                sim.advance_time(10);
                let waits = sim.shards_of(0).any(|shard| shard.worker.has_retries());
                assert_eq!(received(&mut sim, reader, 330), "_ $3 end ");
                waits
            });
            assert!(has_waited);
        }
        sim.request(writer, &format!("SET {key} 1"));
        let expected = invalidation_of(&key);
        assert_eq!(readers.map(|it| received(&mut sim, it, 100)), [expected.as_str(); 3]);
    });
}
