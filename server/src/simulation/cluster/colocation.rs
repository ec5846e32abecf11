//! Databases that are colocated and spread again, under load and faults.

use std::panic::catch_unwind;

use velodrome_ring::settings::{COLOCATE_DATABASES, SettingsEdit};

use super::transactions::{Teller, audit, open_bank};
use super::*;
use crate::planted::{Bug, PLANTED};
use crate::simulation::seeds::all_seeds;

const IDLE_KEYS: usize = 30;
const LATE_MS: u64 = 2_000;

/// Every other cluster has append-only logs, and one in three has one primary.
fn cluster(seed: u64) -> SimCluster<Teller> {
    let nodes = if seed % 3 == 2 { 3..=3 } else { 3..=5 };
    // With such a seed, the bank's keys have no hash tags.
    let mut sim = SimCluster::with_size(6 * seed, seed % 2 == 1, CHUNK_BYTES, nodes, 1..=2);
    (sim.has_separate_logs, sim.wakeups) = (false, Wakeups::OnDemand);
    if seed % 3 == 2 {
        sim.bring_primaries_together();
    }
    sim.commit(Change::Busy(Default::default()));
    sim.run_until("cluster formation", SimCluster::is_fully_replicated);
    sim
}

fn colocate(sim: &mut SimCluster<Teller>, databases: &str, late_ms: u64) {
    let value = [(COLOCATE_DATABASES.to_owned(), databases.to_owned())];
    sim.commit(Change::Settings(SettingsEdit::Set(value.into())));
    // Some nodes learn of it late.
    for node in sim.nodes.iter_mut().flatten().filter(|_| sim.rng.random()) {
        node.cluster_updates.iter_mut().for_each(|(at_ms, _)| *at_ms += late_ms);
    }
}

fn await_opening(sim: &mut SimCluster<Teller>) {
    sim.run_until("the move", |sim| sim.cluster.colocation.closed().is_empty());
}

/// Changes the setting several times, also while keys are still moving.
fn run_bank(seed: u64) {
    let mut sim = cluster(seed);
    let keys: Vec<_> = (0..IDLE_KEYS).map(|it| format!("idle:{it}")).collect();
    let client = sim.connect_to(0);
    assert_eq!(sim.request(client, &format!("MSET {} 1", keys.join(" 1 "))), "+OK");
    open_bank(&mut sim, u64::MAX);
    for (round, databases) in ["0", "", "0", "", "0"].into_iter().enumerate() {
        sim.advance_time(100);
        colocate(&mut sim, databases, 200);
        sim.faults_enabled = round >= 2;
        let ms = sim.rng.random_range(50..600);
        sim.advance_time(ms);
        if round == 4 && sim.aofs.is_some() {
            sim.power_off_all();
        }
        if round != 3 {
            (sim.faults_enabled, sim.partitions) = (false, Vec::new());
            await_opening(&mut sim);
        }
    }
    sim.clients.iter_mut().for_each(|(_, client)| client.actor.stop());
    sim.run_with_faults(200);
    sim.recover_and_check_replicas();
    audit(&mut sim);
    let client = sim.connect_to(0);
    assert_eq!(sim.request(client, &format!("DEL {}", keys.join(" "))), format!(":{IDLE_KEYS}"));
    assert_eq!(sim.request(client, "KEYS idle:*"), "*0");
}

#[test]
fn no_key_and_no_transfer_is_lost_while_a_database_moves() {
    all_seeds("colocation", 3, run_bank);
}

/// A client counts on a key of its own node, which may not know yet that the database is closed.
fn run_counter(seed: u64) {
    let mut sim = cluster(seed);
    let key = format!("counter:{seed}");
    let client = sim.connect_to(sim.primary_of(&key));
    sim.advance_time(500);
    colocate(&mut sim, "0", LATE_MS);
    let until_ms = sim.now_ms + 2 * LATE_MS;
    for count in 1.. {
        assert_eq!(sim.request(client, &format!("INCR {key}")), format!(":{count}"));
        if sim.now_ms >= until_ms {
            break;
        }
    }
}

#[test]
fn keys_stay_until_their_node_has_closed_the_database() {
    each_seed("late nodes", 8, run_counter);
}

#[test]
fn clients_in_the_middle_of_something_follow_their_keys() {
    each_seed("colocated clients", 3, |seed| {
        let mut sim = cluster(seed);
        let [worker, watcher, queuer, writer] = [0, 1, 2, 1].map(|at| sim.connect_to(at));
        for databases in ["0", ""] {
            sim.send(worker, "BRPOP high low 0");
            assert_eq!(sim.request(watcher, "WATCH absent"), "+OK");
            sim.send(queuer, "MULTI\nSET a 1\nDEL a");
            sim.advance_time(50);
            colocate(&mut sim, databases, 200);
            while !sim.cluster.colocation.closed().is_empty() {
                assert_eq!(sim.request(writer, "INCR n\nINCR n\nINCR n\nDEL n"), ":1 :2 :3 :1");
            }
            assert_eq!(sim.request(writer, "SET absent 1\nDEL absent\nLPUSH low job"), "+OK :1 :1");
            assert_eq!(sim.request(watcher, "MULTI\nEXEC"), "+OK *-1");
            sim.send(queuer, "PING\nEXEC");
            sim.advance_time(500);
            assert!(sim.replies(queuer).contains("*4 +OK :1 "));
            assert_eq!(sim.replies(worker), "*2 $3 low $3 job");
        }
    });
}

#[test]
fn planted_bugs_are_found() {
    for (bug, run) in
        [(Bug::EarlyRelocation, run_counter as fn(u64)), (Bug::EarlyOpening, run_bank)]
    {
        PLANTED.set(Some(bug));
        let found = (0..20).find(|seed| catch_unwind(|| run(*seed)).is_err());
        PLANTED.set(None);
        println!("{bug:?} is found by seed {found:?}");
        run(found.unwrap_or_else(|| panic!("no seed has found {bug:?}")));
    }
}
