//! Commands that run without locks, in own and borrowed stores, and whose replies wait for replicas.

use std::panic::catch_unwind;

use velodrome_ring::key_slot;
use velodrome_ring::replication::RESEND_MS;

use super::shared_log::{isolate, send_in_vain};
use super::{HistoryClient, SimCluster, Wakeups};
use crate::limits::{CHUNK_BYTES, RESYNC_QUIET_MS};
use crate::planted::{Bug, PLANTED};
use crate::simulation::node::Siblings;

type Sim = SimCluster<HistoryClient>;

const SHARDS: usize = 3;

/// Three nodes, and two hash tags of different groups whose primary is the first.
pub(super) fn cluster(seed: u64) -> (Sim, [String; 2]) {
    let mut sim = Sim::with_size(seed, false, CHUNK_BYTES, 3..=3, SHARDS..=SHARDS);
    let tags: Vec<String> = (0..24).map(|number| format!("{{{number}}}")).collect();
    (sim.has_separate_logs, sim.wakeups) = (false, Wakeups::OnDemand);
    sim.serve_only(&tags);
    sim.run_until("cluster formation", Sim::is_fully_replicated);
    sim.advance_time(2 * RESYNC_QUIET_MS);
    let group = |tag: &String| key_slot(tag.as_bytes()).group();
    let mut tags = tags.into_iter().filter(|tag| sim.primary_of(tag) == 0);
    let first = tags.next().expect("the node has groups");
    let second = tags.find(|tag| group(tag) != group(&first)).expect("it has two");
    (sim, [first, second])
}

fn has_locks(sim: &mut Sim) -> bool {
    sim.shards_of(0).any(|shard| !shard.store.participants().is_idle())
}

fn script(calls: &str, keys: &str) -> String {
    format!("EVAL \"{calls}\" {} {keys}", keys.split(' ').count())
}

#[test]
fn writes_to_one_group_wait_for_replicas_without_locks() {
    for seed in 0..4 {
        let (mut sim, [tag, other]) = cluster(seed);
        sim.siblings = Siblings::Idle;
        let client = sim.connect_to(0);
        let copy = format!("return redis.call('SET',KEYS[1],redis.call('GET','{other}'))");
        for (requests, reply) in [
            ("MSET @a 1 @b 2".to_owned(), "+OK"),
            ("MULTI\nINCR @a\nRPUSH @l x y z\nEXEC".into(), "*2 :2 :3"),
            ("LMOVE @l @m LEFT LEFT".into(), "$1 x"),
            ("BLPOP @none @l 0".into(), "$1 y"),
            (script("return redis.call('INCR',KEYS[2])", "@a @b"), ":3"),
            (script(&copy, "@a"), "+OK"),
        ] {
            sim.request(client, &format!("SET {other} 7"));
            isolate(&mut sim, 0);
            let requests = requests.replace('@', &tag);
            send_in_vain(&mut sim, client, &requests);
            assert!(!has_locks(&mut sim), "{requests}");
            sim.partitions.clear();
            assert!(sim.replies(client).ends_with(reply), "{requests}");
        }
        sim.recover_and_check_replicas();
    }
}

/// No command may return a value, or its absence, that a failover could take back.
fn read_unconfirmed_value(seed: u64) {
    let (mut sim, [tag, other]) = cluster(seed);
    let writer = sim.connect_to(0);
    let reader = sim.connect_to(0);
    sim.request(writer, &format!("SET {other} 1"));
    let get = "redis.call('GET','@')";
    let set = "redis.call('SET',KEYS[1],1)";
    for requests in [
        "GET @".to_owned(),
        "MGET # @".into(),
        "EXISTS @ #".into(),
        "MULTI\nGET #\nGET @\nEXEC".into(),
        "MULTI\nSET # 1\nGET @\nEXEC".into(),
        script(&format!("return {get}"), "@"),
        script(&format!("return {get}"), "#"),
        script(&format!("{set} return {get}"), "#"),
    ] {
        isolate(&mut sim, 0);
        send_in_vain(&mut sim, writer, &format!("INCR {tag}"));
        let requests = requests.replace('@', &tag).replace('#', &other);
        send_in_vain(&mut sim, reader, &requests);
        sim.partitions.clear();
        for client in [writer, reader] {
            assert!(!sim.replies(client).contains('-'), "{requests}");
        }
    }
}

#[test]
fn reads_wait_for_the_writes_that_they_see() {
    (0..4).for_each(read_unconfirmed_value);
}

#[test]
fn a_read_waits_for_no_other_slot_of_its_group() {
    let (mut sim, [tag, _]) = cluster(0);
    let is_neighbour =
        |key: &String| key_slot(key.as_bytes()).number() == key_slot(tag.as_bytes()).number() ^ 1;
    let neighbour = (0..1_000_000).map(|it| it.to_string()).find(is_neighbour).unwrap();
    let writer = sim.connect_to(0);
    let reader = sim.connect_to(0);
    sim.request(writer, &format!("SET {neighbour} 1"));
    isolate(&mut sim, 0);
    send_in_vain(&mut sim, writer, &format!("INCR {tag}"));
    let began_ms = sim.now_ms;
    assert_eq!(sim.request(reader, &format!("GET {neighbour}")), "$1 1");
    assert!(sim.now_ms - began_ms < RESEND_MS);
}

#[test]
fn planted_early_replies_are_found() {
    use Bug::{TwoDependencies, UnconfirmedPart, UnconfirmedRead, UnconfirmedSlot};
    for bug in [UnconfirmedRead, UnconfirmedSlot, UnconfirmedPart, TwoDependencies] {
        PLANTED.set(Some(bug));
        let found = (0..4).find(|seed| catch_unwind(|| read_unconfirmed_value(*seed)).is_err());
        PLANTED.set(None);
        assert!(found.is_some(), "no seed has found {bug:?}");
    }
}

#[test]
fn changes_that_overtake_each_other_need_no_retransmission() {
    for seed in 0..4 {
        let (mut sim, [tag, _]) = cluster(seed);
        sim.delay_ms_max = 20;
        let clients = [(); 4 * SHARDS].map(|()| sim.connect_to(0));
        for _ in 0..10 {
            let began_ms = sim.now_ms;
            clients.iter().for_each(|client| sim.send(*client, &format!("INCR {tag}")));
            clients.iter().for_each(|client| assert!(sim.replies(*client).starts_with(':')));
            assert!(sim.now_ms - began_ms < RESEND_MS, "seed {seed}");
        }
        sim.recover_and_check_replicas();
    }
}
