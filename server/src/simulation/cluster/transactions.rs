//! Transactions on keys of several nodes, under crashes, pauses, partitions and migrations.

use std::cell::RefCell;
use std::panic::catch_unwind;
use std::rc::Rc;

use rand::RngExt;
use rand::rngs::SmallRng;
use velodrome_config::Consistency;

use super::{CLIENTS, SimCluster, Wakeups, chunk_bytes_for};
use crate::limits::{FORGET_MS, SETTLED_MS_MAX};
use crate::planted::{Bug, PLANTED};
use crate::simulation::actor::{Actor, Argv, Reply, argv};
use crate::simulation::contract::checker::assert_serializable_in_real_time;
use crate::simulation::histories::HistoryClient;
use crate::simulation::seeds::{all_seeds, each_seed};

const ACCOUNTS: usize = 5;
const FAULTY_MS: u64 = 4_000;
/// One seed in this many has all groups. A prime, so that it meets every other option.
const ALL_GROUPS_EVERY: u64 = 11;
/// Moves `ARGV[3]` between two undeclared accounts, and counts that in a third key.
const TRANSFER: &str = "redis.call('DECRBY',ARGV[1],ARGV[3]);redis.call('INCRBY',ARGV[2],ARGV[3]);\
                        return{redis.call('INCR',ARGV[4])}";

/// A cluster of the current release. Every other one has append-only logs, and three in seven have
/// one primary, whose groups share a log.
///
/// Replicating the groups without keys costs several times as much as everything else. So they exist
/// for only a few seeds, in which the planner's limits spread migrations over many rounds, or
/// logs split and merge.
fn cluster<A: Actor>(seed: u64, keys: &[String]) -> SimCluster<A> {
    let has_one_primary = seed % 7 < 3;
    let (nodes, shards) = if has_one_primary { (3..=3, 1..=3) } else { (3..=5, 1..=2) };
    let chunk_bytes = chunk_bytes_for(seed).max(200);
    let mut sim = SimCluster::with_size(seed, seed % 2 == 1, chunk_bytes, nodes, shards);
    sim.has_separate_logs = false;
    if has_one_primary {
        sim.bring_primaries_together();
    }
    sim.wakeups = Wakeups::OnDemand;
    let has_all_groups = seed.is_multiple_of(ALL_GROUPS_EVERY);
    if !has_all_groups {
        sim.serve_only(keys);
    }
    // These clients get `UNCERTAIN`, and their reads are confirmed without leases.
    sim.consistency = (seed % 5 == 4).then_some(Consistency::Quorum);
    sim.run_until("cluster formation", SimCluster::is_fully_replicated);
    if has_one_primary && has_all_groups {
        sim.regroups_until_ms = sim.now_ms + FAULTY_MS;
    }
    sim
}

/// The `n`th seed whose groups share a log.
fn seed_with_shared_log(n: u64) -> u64 {
    n / 3 * 7 + n % 3
}

/// A key of a seed. Depending on that, each key has its own group, or they share two, or one.
fn key(seed: u64, name: &str, number: usize) -> String {
    match seed / 2 % 3 {
        0 => format!("{name}:{seed}:{number}"),
        groups => format!("{name}:{number}:{{{seed}:{}}}", number as u64 % groups),
    }
}

/// Runs the clients under faults and, with append-only logs, through a total power loss.
fn run_with_faults<A: Actor>(sim: &mut SimCluster<A>) {
    if sim.aofs.is_some() {
        sim.faults_enabled = true;
        let ms = sim.rng.random_range(100..1_000);
        sim.advance_time(ms);
        sim.power_off_all();
        (sim.faults_enabled, sim.partitions) = (false, Vec::new());
        sim.run_until("the restart", SimCluster::is_fully_replicated);
    }
    sim.run_with_faults(FAULTY_MS);
    sim.recover_and_check_replicas();
}

#[test]
fn multi_key_histories_are_strictly_serializable() {
    each_seed("distributed histories", 12, |seed| {
        let keys: Vec<_> = (0..4).map(|number| key(seed, "key", number)).collect();
        let mut sim = cluster(seed, &keys);
        let history = Rc::new(RefCell::new(Vec::new()));
        for _ in 0..CLIENTS {
            sim.connect(HistoryClient::new(keys.clone(), history.clone(), true));
        }
        run_with_faults(&mut sim);
        assert_serializable_in_real_time(&history.borrow());
    });
}

/// A client that moves money between accounts, and audits them.
pub(super) struct Teller {
    seed: u64,
    number: usize,
    until_ms: u64,
    /// The transfers that it has made at least and at most.
    transfers: (i64, i64),
    /// How many replies are outstanding, and whether the last is that of a transfer.
    pending: (usize, bool),
}

impl Teller {
    pub(super) fn stop(&mut self) {
        self.until_ms = 0;
    }

    fn check_transfers(&mut self, count: i64) {
        let min = std::mem::replace(&mut self.transfers.0, count);
        let max = self.transfers.1;
        assert!((min..=max).contains(&count), "{count} transfers instead of {min} to {max}");
    }
}

/// The key that counts a teller's transfers.
fn counter(seed: u64, teller: usize) -> String {
    key(seed, "transfers", teller)
}

fn accounts(seed: u64) -> String {
    (0..ACCOUNTS).map(|account| key(seed, "account", account)).collect::<Vec<_>>().join(" ")
}

fn number(reply: &Reply) -> i64 {
    match reply {
        Reply::Bulk(text) => text.parse().unwrap(),
        Reply::Integer(number) => *number,
        Reply::Null => 0,
        other => panic!("{other:?} is no number"),
    }
}

impl Actor for Teller {
    fn next_requests(&mut self, rng: &mut SmallRng, now_ms: u64) -> Option<Vec<Argv>> {
        if self.pending.0 > 0 {
            return Some(Vec::new());
        }
        if now_ms >= self.until_ms {
            return None;
        }
        let [from, to] = [(); 2].map(|()| key(self.seed, "account", rng.random_range(0..ACCOUNTS)));
        let amount = rng.random_range(1..1000);
        let counter = counter(self.seed, self.number);
        let kind = rng.random_range(0..6);
        let requests = match kind {
            0 => format!("MGET {}", accounts(self.seed)),
            1 => format!("EVAL return(redis.call('MGET',unpack(ARGV))) 0 {}", accounts(self.seed)),
            2 => format!("EVAL {TRANSFER} 1 {from} {from} {to} {amount} {counter}"),
            _ => {
                format!("MULTI\nDECRBY {from} {amount}\nINCRBY {to} {amount}\nINCR {counter}\nEXEC")
            }
        };
        self.pending = (requests.lines().count(), kind >= 2);
        self.transfers.1 += i64::from(self.pending.1);
        Some(requests.lines().map(argv).collect())
    }

    fn on_reply(&mut self, reply: Reply, _: u64) {
        self.pending.0 -= 1;
        match (reply, self.pending) {
            (Reply::Simple(_), (1.., _)) => {}
            (Reply::Array(replies), (0, true)) => {
                self.transfers.0 += 1;
                self.check_transfers(number(replies.last().unwrap()));
            }
            (Reply::Array(balances), (0, false)) => {
                assert_eq!(balances.iter().map(number).sum::<i64>(), 0, "{balances:?}");
            }
            (Reply::Error(text), (0, is_transfer)) => {
                let code = text.split(' ').next().unwrap();
                let passing = ["UNCERTAIN", "CLUSTERDOWN", "NOQUORUM", "TRYAGAIN"];
                assert!(passing.contains(&code), "{text}");
                self.transfers.1 -= i64::from(is_transfer && code != "UNCERTAIN");
            }
            other => panic!("{other:?}"),
        }
    }

    fn on_disconnect(&mut self, _: u64) {
        self.pending.0 = 0;
    }

    fn has_all_replies(&self) -> bool {
        self.pending.0 == 0
    }
}

/// The keys that tellers use.
pub(super) fn bank_keys(seed: u64) -> Vec<String> {
    let counters = (0..CLIENTS).map(|teller| counter(seed, teller));
    accounts(seed).split(' ').map(String::from).chain(counters).collect()
}

/// Connects the tellers.
pub(super) fn open_bank(sim: &mut SimCluster<Teller>, until_ms: u64) {
    for number in 0..CLIENTS {
        let seed = sim.seed;
        sim.connect(Teller { seed, number, until_ms, transfers: (0, 0), pending: (0, false) });
    }
}

fn run_bank(seed: u64) -> SimCluster<Teller> {
    let mut sim = cluster(seed, &bank_keys(seed));
    let until_ms = sim.now_ms + FAULTY_MS;
    open_bank(&mut sim, until_ms);
    run_with_faults(&mut sim);
    audit(&mut sim);
    sim
}

/// Checks that no money is missing, and no acknowledged transfer.
pub(super) fn audit(sim: &mut SimCluster<Teller>) {
    let seed = sim.seed;
    let auditor = sim.connect_to(0);
    let read = |sim: &mut SimCluster<_>, key: &str| -> i64 {
        sim.request(auditor, &format!("INCRBY {key} 0"))[1..].parse().unwrap()
    };
    assert_eq!(accounts(seed).split(' ').map(|key| read(sim, key)).sum::<i64>(), 0);
    for client in 0..CLIENTS {
        let count = read(sim, &counter(seed, client));
        sim.clients[client].1.actor.check_transfers(count);
    }
}

#[test]
fn transfers_happen_wholly_and_once() {
    all_seeds("transfers", 12, |seed| _ = run_bank(seed));
}

#[test]
fn transfers_survive_failovers_of_a_shared_log() {
    each_seed("shared log", 24, |n| _ = run_bank(seed_with_shared_log(n)));
}

#[test]
fn transfers_survive_logs_that_split_and_merge() {
    each_seed("regrouping", 6, |n| _ = run_bank(n * 7 * ALL_GROUPS_EVERY));
}

#[test]
fn no_lock_and_no_record_outlives_its_transaction() {
    each_seed("records", 4, |seed| {
        let mut sim = run_bank(seed);
        assert!(sim.clients.iter().any(|(_, client)| client.actor.transfers.0 > 0));
        sim.advance_time(FORGET_MS + 2 * SETTLED_MS_MAX);
        for at in 0..sim.nodes.len() {
            for shard in sim.shards_of(at) {
                assert!(shard.store.ledger().is_empty(), "{:?}", shard.store.ledger());
                assert!(
                    shard.store.participants().is_idle() && shard.worker.transactions().len() == 0
                );
            }
        }
    });
}

#[test]
fn planted_bugs_are_found() {
    for bug in [Bug::SkippedPrepare, Bug::LostRedo, Bug::ServingInDoubt] {
        PLANTED.set(Some(bug));
        let found = (0..200).find(|seed| catch_unwind(|| _ = run_bank(*seed)).is_err());
        PLANTED.set(None);
        println!("{bug:?} is found by seed {found:?}");
        assert!(found.is_some(), "no seed has found {bug:?}");
    }
}
