//! Faults that outlast the timeouts, on four to seven nodes, with the planner's real delays.

use rand::RngExt;
use rand::seq::{IndexedRandom, SliceRandom};
use velodrome_ring::cluster::Change;
use velodrome_ring::flags::{NodeFlags, UNCLEAN_CONFIRMED};
use velodrome_ring::planner::{CONTACT_MS_MAX, Planner, REPLACE_AFTER_MS, YIELD_MS_MAX};
use velodrome_ring::replication::{ISOLATION_MS_MAX, LEASE_MS, SEAL_MS_MAX, WAIT_MS_MAX};
use velodrome_ring::settings::{SettingsEdit, UNCLEAN_FAILOVER};

use super::raft::pair;
use super::transactions::{Teller, audit, bank_keys, open_bank};
use super::{HistoryClient, SimCluster, Wakeups};
use crate::limits::{CHUNK_BYTES, DOUBT_MS_MAX, FORGET_MS, LINK_SILENCE_MS_MAX, RETRY_WAIT_MS_MAX};
use crate::simulation::actor::Actor;
use crate::simulation::seeds::all_seeds;

/// The timeouts after which a node acts on another's silence. The manual's page on reliability has them all.
const TIMEOUTS_MS: [u64; 11] = [
    LEASE_MS,
    WAIT_MS_MAX,
    LINK_SILENCE_MS_MAX,
    ISOLATION_MS_MAX,
    SEAL_MS_MAX,
    RETRY_WAIT_MS_MAX,
    DOUBT_MS_MAX,
    CONTACT_MS_MAX,
    FORGET_MS,
    REPLACE_AFTER_MS,
    YIELD_MS_MAX,
];
/// By how much a fault outlasts its timeout at most.
const EXCESS_MS_MAX: u64 = 3_000;
const KEY: &str = "key";

#[derive(Clone, Copy, Debug)]
enum Fault {
    Partition,
    /// The nodes return with their disks.
    Reboot,
    Pause,
    /// One node is paused, and the others are cut off.
    PauseAndPartition,
}

fn cluster<A: Actor>(seed: u64, nodes: usize, is_durable: bool, keys: &[String]) -> SimCluster<A> {
    let mut sim = SimCluster::with_size(seed, is_durable, CHUNK_BYTES, nodes..=nodes, 1..=2);
    (sim.has_separate_logs, sim.wakeups) = (false, Wakeups::OnDemand);
    (sim.replace_after_ms, sim.planner) = (REPLACE_AFTER_MS, Planner::new(nodes, REPLACE_AFTER_MS));
    sim.serve_only(keys);
    sim.run_until("cluster formation", SimCluster::is_fully_replicated);
    sim
}

/// The nodes in random order, but for the replicas of a key, which come first with the primary ahead.
fn replicas_first<A: Actor>(sim: &mut SimCluster<A>, key: &str) -> Vec<usize> {
    let configuration = &sim.cluster.group(velodrome_ring::key_slot(key.as_bytes())).configuration;
    let mut nodes: Vec<usize> = (0..sim.nodes.len()).collect();
    nodes.shuffle(&mut sim.rng);
    nodes.sort_by_key(|at| {
        let is_on_node =
            |member: &velodrome_ring::replication::Member| member.node.0 == *at as u64 + 1;
        (
            !configuration.primary.iter().any(is_on_node),
            !configuration.copies.iter().any(is_on_node),
        )
    });
    nodes
}

fn cut_off<A: Actor>(sim: &mut SimCluster<A>, side: &[usize]) {
    let others = (0..sim.nodes.len()).filter(|at| !side.contains(at));
    sim.partitions = others.flat_map(|other| side.iter().map(move |at| pair(*at, other))).collect();
}

fn inject<A: Actor>(sim: &mut SimCluster<A>, fault: Fault, victims: &[usize], ms: u64) {
    println!("{} ms: {fault:?} of {victims:?} for {ms} ms", sim.now_ms);
    let until_ms = sim.now_ms + ms;
    let (paused, rest) = match fault {
        Fault::Pause => (victims, &[][..]),
        Fault::PauseAndPartition => victims.split_at(1),
        Fault::Partition | Fault::Reboot => (&[][..], victims),
    };
    for at in paused {
        sim.nodes[*at].iter_mut().for_each(|node| node.paused_until_ms = until_ms);
    }
    match fault {
        Fault::Reboot => {
            rest.iter().for_each(|at| (sim.nodes[*at], sim.restart_at_ms[*at]) = (None, until_ms))
        }
        _ => cut_off(sim, rest),
    }
    sim.advance_time(ms);
    sim.partitions.clear();
}

#[test]
fn no_acknowledged_write_is_lost_however_long_a_fault_lasts() {
    all_seeds("long faults", 8, |seed| {
        let nodes = 4 + seed as usize % 4;
        let is_durable = seed / 4 % 2 == 0;
        let keys = bank_keys(seed);
        let mut sim = cluster::<Teller>(seed, nodes, is_durable, &keys);
        open_bank(&mut sim, u64::MAX);
        let mut faults = vec![Fault::Partition, Fault::Pause, Fault::PauseAndPartition];
        faults.extend(is_durable.then_some(Fault::Reboot));
        // The first fault outlasts the replacement of a node, and the next may begin before its repair.
        for round in 0..3 {
            let pause_ms = sim.rng.random_range(0..2_000);
            sim.advance_time(pause_ms);
            let timeouts_ms = if round == 0 { &[REPLACE_AFTER_MS][..] } else { &TIMEOUTS_MS };
            let ms = timeouts_ms.choose(&mut sim.rng).unwrap()
                + sim.rng.random_range(EXCESS_MS_MAX / 3..EXCESS_MS_MAX);
            let fault = *faults.choose(&mut sim.rng).unwrap();
            let key = keys.choose(&mut sim.rng);
            let mut victims = replicas_first(&mut sim, key.unwrap());
            // Most of a group's replicas, with or without its primary.
            victims.rotate_left(sim.rng.random_range(0..2));
            victims.truncate(sim.rng.random_range(2..=nodes.div_ceil(2)));
            inject(&mut sim, fault, &victims, ms);
        }
        sim.clients.iter_mut().for_each(|(_, client)| client.actor.stop());
        sim.run_with_faults(0);
        sim.recover_and_check_replicas();
        audit(&mut sim);
    });
}

/// Five nodes, of which the primary of `KEY` and another of its replicas are cut off. Returns the
/// primary and a node of the Raft majority too.
fn partitioned(seed: u64, unclean_failover: &str) -> (SimCluster<HistoryClient>, usize, usize) {
    let mut sim = cluster(seed, 5, false, &[KEY.to_owned()]);
    let setting = [(UNCLEAN_FAILOVER.to_owned(), unclean_failover.to_owned())];
    sim.commit(Change::Settings(SettingsEdit::Set(setting.into())));
    sim.advance_time(CONTACT_MS_MAX);
    let confirmed = sim.cluster.unclean_failover_since();
    let own = confirmed.map(|since| (UNCLEAN_CONFIRMED.to_owned(), since.to_string()));
    let flags = NodeFlags { own: own.into_iter().collect(), ..NodeFlags::default() };
    let members: Vec<_> = sim.cluster.nodes.values().map(|state| state.info.member).collect();
    members.into_iter().for_each(|member| sim.commit(Change::Flags(member, flags.clone())));
    sim.advance_time(CONTACT_MS_MAX);
    let nodes = replicas_first(&mut sim, KEY);
    assert_eq!(request(&mut sim, nodes[0], "SET key 1"), "+OK");
    sim.advance_time(100);
    cut_off(&mut sim, &nodes[..2]);
    (sim, nodes[0], nodes[2])
}

fn request(sim: &mut SimCluster<HistoryClient>, at: usize, requests: &str) -> String {
    let client = sim.connect_to(at);
    sim.request(client, requests)
}

#[test]
fn a_group_stays_with_the_majority_of_its_replicas() {
    all_seeds("clean failover", 2, |seed| {
        let (mut sim, minority, majority) = partitioned(seed, "auto");
        sim.advance_time(REPLACE_AFTER_MS + EXCESS_MS_MAX);
        assert_eq!(request(&mut sim, minority, "INCR key"), ":2");
        assert!(request(&mut sim, majority, "INCR key").starts_with("-CLUSTERDOWN"));
        sim.partitions.clear();
        sim.recover_and_check_replicas();
        assert_eq!(request(&mut sim, majority, "INCR key"), ":3");
    });
}

#[test]
fn a_primary_stops_before_an_unclean_failover_replaces_it() {
    all_seeds("unclean failover", 2, |seed| {
        let (mut sim, minority, majority) = partitioned(seed, "yes");
        sim.advance_time(CONTACT_MS_MAX / 2);
        assert_eq!(request(&mut sim, minority, "INCR key"), ":2");
        sim.advance_time(CONTACT_MS_MAX / 2 + 100);
        for command in ["INCR key", "GET key", "EVAL \"return redis.call('GET', 'key')\" 1 key"] {
            let reply = request(&mut sim, minority, command);
            assert!(reply.starts_with("-ISOLATED") || reply.starts_with("-CLUSTERDOWN"), "{reply}");
        }
        sim.advance_time(REPLACE_AFTER_MS - CONTACT_MS_MAX);
        assert_eq!(request(&mut sim, majority, "INCRBY key 10"), ":11", "the write is lost");
        sim.partitions.clear();
        sim.recover_and_check_replicas();
        assert_eq!(request(&mut sim, minority, "INCR key"), ":12");
    });
}
