//! What a reply says about replicas: `WAIT` and consistency `all`. And what a node's clients leave
//! behind on the other nodes.

use rand::rngs::SmallRng;
use velodrome_config::{Consistency, OnUncertain};
use velodrome_ring::cluster::Change;

use super::{CONTROL_MS, SimCluster, TestConn};
use crate::limits::CHUNK_BYTES;
use crate::session::wire::Wire;
use crate::simulation::actor::{Actor, Argv, Reply, argv};
use crate::simulation::seeds::each_seed;

type Sim = SimCluster<Writer>;

/// The node that fails.
const VICTIM: usize = 2;

/// Each kind of write, on the keys `@A` and `@B` of different nodes.
const WRITES: [&str; 7] = [
    "SET @A 1",
    "MSET @A 1 {@A}2 1",
    "MSET @A 1 @B 1",
    "MULTI\nINCR @A\nEXEC",
    "MULTI\nINCR @A\nINCR @B\nEXEC",
    r#"EVAL "return redis.call('incr', KEYS[1])" 1 @A"#,
    r#"EVAL "redis.call('incr', KEYS[1]) return redis.call('incr', ARGV[1])" 1 @A @B"#,
];

/// A client that never stops writing its key.
struct Writer {
    key: String,
    pending: usize,
}

impl Actor for Writer {
    fn next_requests(&mut self, _: &mut SmallRng, _: u64) -> Option<Vec<Argv>> {
        let count = usize::from(self.pending < 8);
        self.pending += count;
        Some(vec![argv(&format!("INCR {}", self.key)); count])
    }

    fn on_reply(&mut self, _: Reply, _: u64) {
        self.pending -= 1;
    }

    fn on_disconnect(&mut self, _: u64) {
        self.pending = 0;
    }

    fn has_all_replies(&self) -> bool {
        self.pending == 0
    }
}

/// Three nodes with this default level.
fn cluster(level: Consistency) -> Sim {
    let mut sim = Sim::with_size(1, false, CHUNK_BYTES, 3..=3, 2..=2);
    (sim.has_separate_logs, sim.delay_ms_max) = (false, 3);
    for at in 0..3 {
        for shard in sim.shards_of(at) {
            shard.env.config.consistency = level;
            shard.env.config.on_uncertain = OnUncertain::Error;
        }
    }
    sim.run_until("cluster formation", SimCluster::is_fully_replicated);
    sim.advance_time(1_000);
    sim
}

/// Replaces `@A` and `@B` by keys of nodes 0 and 1, which differ for each `number`.
fn with_keys(sim: &Sim, requests: &str, number: usize) -> String {
    let key_on = |at| {
        (0..).map(|it| format!("{number}:{it}")).find(|key| sim.primary_of(key) == at).unwrap()
    };
    requests.replace("@A", &key_on(0)).replace("@B", &key_on(1))
}

fn pause(sim: &mut Sim, at: usize) {
    sim.nodes[at].as_mut().unwrap().paused_until_ms = u64::MAX;
}

/// Opens a connection at this level, or at the node's.
fn connect(sim: &mut Sim, at: usize, level: Option<Consistency>) -> TestConn {
    sim.consistency = level;
    sim.connect_to(at)
}

#[test]
fn wait_counts_the_replicas_while_other_clients_write() {
    for level in [Consistency::One, Consistency::Quorum] {
        let mut sim = cluster(level);
        for key in ["@A", "@B"] {
            sim.connect(Writer { key: with_keys(&sim, key, 0), pending: 0 });
        }
        for at in 0..3 {
            let client = sim.connect_to(at);
            for write in WRITES.into_iter().chain(["PING", "MULTI\nWAIT 2 0\nEXEC"]) {
                let requests = with_keys(&sim, &format!("{write}\nWAIT 2 10000"), 0);
                let replies = sim.request(client, &requests);
                let expected = if write.contains("WAIT") { "*1 :2 :2" } else { " :2" };
                assert!(replies.ends_with(expected), "{write} through node {at}: {replies}");
            }
        }
    }
}

/// The shard that is asked may not be the primary yet, or no longer.
#[test]
fn wait_counts_no_dead_replica_during_a_handover() {
    each_seed("waits in a handover", 12, |seed| {
        let mut sim = Sim::with_size(seed, false, CHUNK_BYTES, 3..=3, 2..=2);
        sim.has_separate_logs = false;
        sim.run_until("cluster formation", SimCluster::is_fully_replicated);
        let key = sim.key_on_node(1);
        sim.nodes[2] = None;
        sim.restart_at_ms[2] = u64::MAX;
        let clients: Vec<_> = (0..20).map(|number| sim.connect_to(number % 2)).collect();
        for client in &clients {
            assert_eq!(sim.request(*client, &format!("SET {key} 1")), "+OK");
        }
        let member = sim.nodes[1].as_ref().unwrap().member;
        sim.commit(Change::Yield { member, is_yielding: true });
        for client in &clients {
            sim.send(*client, "WAIT 2 2000");
            sim.advance_time(20);
        }
        clients.into_iter().for_each(|client| assert_eq!(sim.replies(client), ":1"));
        assert_eq!(sim.primary_of(&key), 0);
    });
}

#[test]
fn wait_counts_the_replicas_through_a_handover() {
    let mut sim = cluster(Consistency::Quorum);
    let key = sim.key_on_node(VICTIM);
    let client = sim.connect_to(0);
    let member = sim.nodes[VICTIM].as_ref().unwrap().member;
    sim.commit(Change::Yield { member, is_yielding: true });
    let end_ms = sim.now_ms + 1_500;
    while sim.now_ms < end_ms {
        assert_eq!(sim.request(client, &format!("SET {key} 1\nWAIT 2 10000")), "+OK :2");
    }
    assert_ne!(sim.primary_of(&key), VICTIM);
    assert_eq!(sim.request(client, "MULTI\nWAIT 2 0\nEXEC"), "+OK +QUEUED *1 :2");
}

#[test]
fn wait_answers_in_time_while_a_replica_hangs() {
    for level in [Consistency::One, Consistency::Quorum] {
        let mut sim = cluster(level);
        let client = sim.connect_to(0);
        pause(&mut sim, VICTIM);
        // Before, during and after the failover.
        for _ in 0..4 {
            let since_ms = sim.now_ms;
            let requests = with_keys(&sim, "SET @B 1\nWAIT 2 400", 0);
            assert_eq!(sim.request(client, &requests), "+OK :1");
            assert!((400..800).contains(&(sim.now_ms - since_ms)), "{}", sim.now_ms - since_ms);
        }
        assert_eq!(sim.request(client, "WAIT 1 0"), ":1");
        assert_eq!(sim.request(client, "MULTI\nWAIT 2 0\nEXEC"), "+OK +QUEUED *1 :1");
    }
}

#[test]
fn wait_without_a_timeout_ends_with_unblock_or_its_client() {
    for mode in [Some("TIMEOUT"), Some("ERROR"), None] {
        let mut sim = cluster(Consistency::Quorum);
        let client = sim.connect_to(0);
        let admin = sim.connect_to(0);
        let id = sim.request(client, "CLIENT ID").replace(':', "");
        pause(&mut sim, VICTIM);
        let write = with_keys(&sim, "SET @B 1", 0);
        assert_eq!(sim.request(client, &write), "+OK");
        sim.send(client, "WAIT 2 0");
        sim.advance_time(100);
        if let Some(mode) = mode {
            assert_eq!(sim.request(admin, &format!("CLIENT UNBLOCK {id} {mode}")), ":1");
            let reply = sim.replies(client);
            let expected = if mode == "ERROR" { "-UNBLOCKED" } else { ":1" };
            assert!(reply.starts_with(expected), "{reply}");
        } else {
            sim.wire_of(client).close(client.conn);
            sim.advance_time(1_000);
            assert!(sim.shards_of(0).all(|it| it.worker.transactions().len() == 0));
        }
    }
}

#[test]
fn no_write_at_all_is_acknowledged_while_a_replica_hangs() {
    let all = Consistency::All;
    for (default, level) in [(all, None), (Consistency::Quorum, Some(all))] {
        let mut sim = cluster(default);
        let pops = ["BLPOP @A 0", "BLPOP @B 0", "BLMOVE @A @B LEFT LEFT 0", "BLPOP @B @A 0"];
        let mut clients = Vec::new();
        let pusher = connect(&mut sim, 0, Some(Consistency::Quorum));
        for (number, pop) in pops.into_iter().enumerate() {
            clients.push((pop, connect(&mut sim, 0, level)));
            sim.send(clients[number].1, &with_keys(&sim, pop, number));
        }
        sim.advance_time(200);
        // The requests run before the next round of the control plane declares the node down.
        sim.run_until("the control plane", |sim| sim.now_ms % CONTROL_MS < 5);
        sim.advance_time(5);
        pause(&mut sim, VICTIM);
        let pushes = ["RPUSH @A 1", "RPUSH @B 1", "RPUSH @A 1", "MULTI\nRPUSH @A 1\nEXEC"];
        let mut pushers = Vec::new();
        for (number, push) in pushes.into_iter().enumerate() {
            pushers.push(connect(&mut sim, 0, Some(Consistency::Quorum)));
            sim.send(pushers[number], &with_keys(&sim, push, number));
        }
        for (number, write) in (pops.len()..).zip(WRITES) {
            clients.push((write, connect(&mut sim, 0, level)));
            sim.send(clients[number].1, &with_keys(&sim, write, number));
        }
        sim.advance_time(2_000);
        for (write, client) in clients {
            let replies = sim.wire_of(client).take(client.conn, usize::MAX);
            let replies = String::from_utf8_lossy(&replies);
            let is_blocked = write.starts_with("BL") && replies.is_empty();
            assert!(
                is_blocked || replies.contains("-UNCERTAIN"),
                "{write} at {level:?}: {replies}"
            );
        }
        pushers.into_iter().for_each(|it| assert!(sim.replies(it).ends_with(":1")));

        // A blocked client that cannot be served at its level is not in the way of others.
        let strict = connect(&mut sim, 0, level);
        let is_served =
            |sim: &Sim| sim.cluster.groups.iter().all(|it| it.configuration.primary.is_some());
        sim.run_until("the failover", is_served);
        let key = with_keys(&sim, "@A", 20);
        sim.send(strict, &format!("BLPOP {key} 0"));
        sim.advance_time(200);
        sim.send(pusher, &format!("RPUSH {key} 1\nLLEN {key}"));
        assert_eq!(sim.replies(pusher), ":1 :1");
    }
}

#[test]
fn no_flush_at_all_is_acknowledged_while_a_replica_hangs() {
    let mut sim = cluster(Consistency::All);
    let client = sim.connect_to(0);
    assert_eq!(sim.request(client, "SET a 1\nFLUSHALL\nFLUSHALL\nSET a 1"), "+OK +OK +OK +OK");
    pause(&mut sim, VICTIM);
    assert!(sim.request(client, "FLUSHALL").starts_with("-UNCERTAIN"));
    assert!(sim.request(client, "FLUSHDB").starts_with("-NOQUORUM"));
    let replies = sim.request(client, "MULTI\nFLUSHALL\nEXEC");
    assert!(replies.starts_with("+OK +QUEUED -"), "{replies}");
}

#[test]
fn a_lost_link_fails_one_watched_exec() {
    let mut sim = cluster(Consistency::Quorum);
    let key = sim.key_on_node(1);
    let client = sim.connect_to(0);
    let other = sim.connect_to(1);
    assert_eq!(sim.request(client, &format!("WATCH {key}")), "+OK");
    sim.links.iter_mut().for_each(|link| link.is_cut = true);
    sim.advance_time(1_000);
    assert_eq!(sim.request(other, &format!("SET {key} 1")), "+OK");
    let exec = format!("MULTI\nINCR {key}\nEXEC");
    let replies = sim.request(client, &format!("{exec}\nWATCH {key}\n{exec}"));
    assert_eq!(replies, "+OK +QUEUED *-1 +OK +OK +QUEUED *1 :2");
}

#[test]
fn nothing_of_a_dead_nodes_clients_stays_on_the_others() {
    let mut sim = cluster(Consistency::Quorum);
    let requests = [
        "HELLO 3\nCLIENT TRACKING ON\nGET @A\nGET @B",
        "HELLO 3\nCLIENT TRACKING ON BCAST PREFIX a",
        "BLPOP @A @B 0",
        "SUBSCRIBE a",
        "MONITOR",
        "WATCH @A @B",
        "SET @A 1\nWAIT 2 0",
        "MULTI\nINCR @A\nINCR @B\nEXEC",
    ];
    for (number, requests) in requests.into_iter().enumerate() {
        if requests.contains("WAIT") {
            // Its write cannot reach all replicas.
            sim.advance_time(200);
            sim.nodes[1].as_mut().unwrap().paused_until_ms = sim.now_ms + 90;
        }
        let client = sim.connect_to(VICTIM);
        sim.send(client, &with_keys(&sim, requests, number));
    }
    sim.advance_time(50);
    (sim.nodes[VICTIM], sim.restart_at_ms[VICTIM]) = (None, u64::MAX);
    sim.advance_time(3_000);
    for at in [0, 1] {
        for shard in sim.shards_of(at) {
            let mut left = shard.leaked_state();
            left.retain(|it| !it.ends_with("unsent message batches"));
            assert_eq!(left, [""; 0], "node {at}");
            assert!(shard.store.consumers().readers.is_idle());
            assert!(shard.store.deferred_replies().is_empty());
        }
    }
}
