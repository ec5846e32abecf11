//! What a client sees that treats the cluster as one Redis: order, blocking and failovers.

use velodrome_config::Consistency;
use velodrome_ring::cluster::Change;

use super::{HistoryClient, SimCluster, TestConn};
use crate::simulation::seeds::each_seed;

type Sim = SimCluster<HistoryClient>;

/// Longer than any failover.
const FAILOVER_MS: u64 = 10_000;

fn kill(sim: &mut Sim, at: usize) {
    (sim.nodes[at], sim.restart_at_ms[at]) = (None, u64::MAX);
}

fn pause(sim: &mut Sim, at: usize, ms: u64) {
    sim.nodes[at].as_mut().unwrap().paused_until_ms = sim.now_ms + ms;
}

/// Sends requests, and kills a node that has received but not run them.
fn lose_requests(sim: &mut Sim, client: TestConn, requests: &str, victim: usize) {
    pause(sim, victim, FAILOVER_MS);
    sim.send(client, requests);
    sim.advance_time(100);
    kill(sim, victim);
}

#[test]
fn a_lost_read_is_repeated() {
    let mut sim = Sim::formed(1);
    let key = sim.key_on_node(1);
    let client = sim.connect_to(0);
    assert_eq!(sim.request(client, &format!("SET {key} a")), "+OK");
    lose_requests(&mut sim, client, &format!("GET {key}\nSTRLEN {key}"), 1);
    assert_eq!(sim.replies(client), "$1 a :1");
}

#[test]
fn a_repeated_read_may_be_lost_again() {
    each_seed("flapping links", 12, |seed| {
        let mut sim = Sim::formed(seed);
        let key = sim.key_on_node(1);
        let client = sim.connect_to(0);
        assert_eq!(sim.request(client, &format!("SET {key} a")), "+OK");
        sim.send(client, &format!("GET {key}\nSTRLEN {key}"));
        for _ in 0..20 {
            sim.links.iter_mut().for_each(|link| link.is_cut = true);
            (0..=seed % 12).for_each(|_| sim.step());
        }
        assert_eq!(sim.replies(client), "$1 a :1");
    });
}

#[test]
fn a_lost_write_closes_the_connection_after_the_earlier_replies() {
    let mut sim = Sim::formed(1);
    let here = sim.key_on_node(0);
    let there = sim.key_on_node(1);
    let client = sim.connect_to(0);
    lose_requests(&mut sim, client, &format!("INCR {here}\nINCR {there}"), 1);
    sim.advance_time(FAILOVER_MS);
    assert_eq!(sim.wire_of(client).take(client.conn, usize::MAX), b":1\r\n");
    assert!(sim.wire_of(client).reap(client.conn));
    let client = sim.connect_to(0);
    assert!(sim.request(client, "INFO errorstats").contains("errorstat_UNCERTAIN:count=1"));
}

#[test]
fn a_lost_write_is_an_error_for_a_client_that_chose_its_consistency() {
    let mut sim = Sim::formed(1);
    sim.consistency = Some(Consistency::Quorum);
    let key = sim.key_on_node(1);
    let client = sim.connect_to(0);
    lose_requests(&mut sim, client, &format!("INCR {key}"), 1);
    assert!(sim.replies(client).starts_with("-UNCERTAIN"));
}

#[test]
fn a_transaction_runs_once_whenever_a_participant_dies() {
    each_seed("dying participants", 12, |seed| {
        let mut sim = Sim::formed(seed);
        let one = sim.key_on_node(1);
        let other = sim.key_on_node(2);
        let client = sim.connect_to(0);
        sim.send(client, &format!("MULTI\nINCR {one}\nINCR {other}\nEXEC\nMGET {one} {other}"));
        sim.advance_time(seed % 12 * sim.delay_ms_max.max(4) / 3);
        kill(&mut sim, 1);
        assert_eq!(sim.replies(client), "+OK +QUEUED +QUEUED *2 :1 :1 *2 $1 1 $1 1");
    });
}

#[test]
fn a_blocking_pop_loses_no_element_whenever_the_primary_dies() {
    each_seed("dying queues", 12, |seed| {
        let mut sim = Sim::formed(seed);
        let key = sim.key_on_node(1);
        let client = sim.connect_to(0);
        assert_eq!(sim.request(client, &format!("RPUSH {key} a b")), ":2");
        sim.send(client, &format!("BLPOP {key} 0\nLLEN {key}"));
        sim.advance_time(seed % 12 * sim.delay_ms_max.max(4) / 3);
        kill(&mut sim, 1);
        assert!(sim.replies(client).ends_with("$1 a :1"));
    });
}

#[test]
fn a_client_blocked_on_keys_of_several_nodes_follows_them_through_a_failover() {
    each_seed("parted keys", 3, |seed| {
        let mut sim = Sim::formed(seed);
        let one = sim.key_on_node(1);
        let other = sim.key_on_node(2);
        let worker = sim.connect_to(0);
        let pusher = sim.connect_to(2);
        sim.send(worker, &format!("BLPOP {one} {other} 0"));
        sim.advance_time(500);
        kill(&mut sim, 1);
        sim.advance_time(FAILOVER_MS);
        assert_eq!(sim.request(pusher, &format!("RPUSH {one} a")), ":1");
        assert!(sim.replies(worker).ends_with(&format!("{one} $1 a")));
    });
}

#[test]
fn a_push_waits_for_the_writes_before_it() {
    let mut sim = Sim::formed(1);
    let data = sim.key_on_node(1);
    let queue = sim.key_on_node(0);
    let producer = sim.connect_to(0);
    let consumer = sim.connect_to(0);
    pause(&mut sim, 1, 400);
    sim.send(producer, &format!("SET {data} a\nRPUSH {queue} 1"));
    sim.advance_time(100);
    assert_eq!(sim.request(consumer, &format!("LLEN {queue}")), ":0");
    assert_eq!(sim.replies(producer), "+OK :1");
}

#[test]
fn links_of_an_earlier_incarnation_are_closed() {
    let mut sim = Sim::formed(1);
    let mut info = sim.cluster.nodes.values().nth(1).unwrap().info.clone();
    let earlier = info.member;
    let links = |sim: &mut Sim| -> Vec<_> {
        let all = sim.shards_of(0).flat_map(|shard| &shard.env.links.all);
        all.filter(|link| link.peer == earlier).map(|link| link.conn).collect()
    };
    let before = links(&mut sim);
    // The process and its links stay alive.
    info.member.incarnation += 1_000;
    sim.commit(Change::Join(info));
    sim.advance_time(1_000);
    assert!(!before.is_empty() && links(&mut sim).iter().all(|conn| !before.contains(conn)));
}

#[test]
fn swapdb_covers_all_nodes() {
    let mut sim = Sim::formed(1);
    let one = sim.key_on_node(1);
    let other = sim.key_on_node(2);
    let client = sim.connect_to(0);
    let requests = format!("MSET {one} a {other} b\nSWAPDB 0 1\nDBSIZE\nSELECT 1");
    assert_eq!(sim.request(client, &requests), "+OK +OK :0 +OK");
    kill(&mut sim, 1);
    assert_eq!(sim.request(client, &format!("MGET {one} {other}")), "*2 $1 a $1 b");
}

#[test]
fn independent_keys_of_one_remote_node_work_without_isolation() {
    let mut sim = Sim::formed(1);
    let key = sim.key_on_node(1);
    let client = sim.connect_to(0);
    let one = format!("{{{key}}}1");
    let other = format!("{{{key}}}2");
    let requests = format!("CLIENT CONSISTENCY ONE\nMSET {one} ab {other} b\nLCS {one} {other}");
    assert_eq!(sim.request(client, &requests), "+OK +OK $1 b");
    let requests = format!("WATCH {one} {other}\nDEL {other}\nMULTI\nGET {one}\nEXEC");
    assert_eq!(sim.request(client, &requests), "+OK :1 +OK +QUEUED *-1");
}

#[test]
fn a_client_blocked_through_another_node_comes_before_a_later_pop() {
    for pop in ["LPOP @", "BLPOP @ 0.001", "LMPOP 1 @ LEFT", "RPOPLPUSH @ {@}other"] {
        let mut sim = Sim::formed(1);
        let key = sim.key_on_node(1);
        let worker = sim.connect_to(0);
        let producer = sim.connect_to(1);
        sim.send(worker, &format!("BLPOP {key} 0"));
        sim.advance_time(500);
        let replies = sim.request(producer, &format!("RPUSH @ job\n{pop}").replace('@', &key));
        assert!(replies == ":1 $-1" || replies == ":1 *-1", "{pop}: {replies}");
        assert!(sim.replies(worker).ends_with("$3 job"), "{pop}");
    }
}

#[test]
fn a_pop_takes_what_the_blocked_clients_of_other_nodes_leave() {
    let mut sim = Sim::formed(1);
    let key = sim.key_on_node(1);
    let worker = sim.connect_to(0);
    let producer = sim.connect_to(1);
    sim.send(worker, &format!("BRPOP {key} 0"));
    sim.advance_time(500);
    let requests = format!("RPUSH {key} a b c\nLPOP {key} 9");
    assert_eq!(sim.request(producer, &requests), ":3 *2 $1 a $1 b");
    assert!(sim.replies(worker).ends_with("$1 c"));
}
