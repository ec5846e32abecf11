//! The order of pipelines while primaries move, leases lapse and links fail.

use std::collections::VecDeque;
use std::panic::catch_unwind;

use rand::RngExt;
use rand::rngs::SmallRng;
use velodrome_net::{Chunk, Event};
use velodrome_ring::cluster::Change;
use velodrome_ring::replication::Leases;

use super::shared_log::assert_found;
use super::{HistoryClient, SimCluster, direct};
use crate::planted::{Bug, PLANTED};
use crate::simulation::actor::{Actor, Argv, Reply, argv, wrap_in_script};
use crate::simulation::seeds::all_seeds;

const CLIENTS: usize = 6;
const FAULTS: u64 = 4;
const FAULT_MS: u64 = 1_200;
const OUTSTANDING_MAX: usize = 12;
/// A client's counters are strings, but for this last one, which is a field of a hash.
const HASH: usize = 3;
/// Enough fields to make `HVALS` a long command, and thus a transaction.
const PADDING_FIELDS: usize = 2_100;

/// Streams requests on counters of its own, so the promised order determines every reply.
struct Pipeliner {
    name: u64,
    counts: [i64; HASH + 1],
    outstanding: VecDeque<Expected>,
    /// One in this many requests waits for all earlier ones.
    fence_interval: u32,
    until_ms: u64,
}

/// What a request does. The numbers in its reply add up to the counters that it shows.
#[derive(Debug)]
enum Expected {
    Anything,
    Increment(usize),
    Read(Vec<usize>),
}

impl Pipeliner {
    fn key(&self, counter: usize) -> String {
        format!("{}:{counter}", self.name)
    }

    fn plain_request(&self, rng: &mut SmallRng) -> (Argv, Expected) {
        let counter = rng.random_range(0..=HASH);
        let key = self.key(counter);
        let (text, expected) = match (counter, rng.random()) {
            (HASH, true) if rng.random_ratio(1, 100) => {
                let fields: String = (0..PADDING_FIELDS).map(|it| format!(" {it} 0")).collect();
                (format!("HSET {key}{fields}"), Expected::Anything)
            }
            (HASH, true) => (format!("HINCRBY {key} n 1"), Expected::Increment(counter)),
            (HASH, false) if rng.random_ratio(1, 4) => {
                (format!("HVALS {key}"), Expected::Read(vec![counter]))
            }
            (HASH, false) => (format!("HGET {key} n"), Expected::Read(vec![counter])),
            (_, true) => (format!("INCR {key}"), Expected::Increment(counter)),
            (_, false) => (format!("GET {key}"), Expected::Read(vec![counter])),
        };
        (argv(&text), expected)
    }

    fn fence(&self, rng: &mut SmallRng) -> Vec<(Argv, Expected)> {
        let (request, expected) = self.plain_request(rng);
        let counters = [0; 2].map(|_| rng.random_range(0..HASH));
        let [one, other] = counters.map(|counter| self.key(counter));
        match rng.random_range(0..5) {
            declared @ 0..3 => {
                vec![(wrap_in_script(&request, &[one.as_str(), &other][..declared]), expected)]
            }
            3 => vec![(argv(&format!("MGET {one} {other}")), Expected::Read(counters.into()))],
            _ => vec![
                (argv("MULTI"), Expected::Anything),
                (request, Expected::Anything),
                (argv("EXEC"), expected),
            ],
        }
    }
}

impl Actor for Pipeliner {
    fn next_requests(&mut self, rng: &mut SmallRng, now_ms: u64) -> Option<Vec<Argv>> {
        if now_ms >= self.until_ms || self.outstanding.len() >= OUTSTANDING_MAX {
            return (!self.outstanding.is_empty()).then(Vec::new);
        }
        let (requests, expected): (Vec<_>, Vec<_>) = match rng.random_ratio(1, self.fence_interval)
        {
            true => self.fence(rng).into_iter().unzip(),
            false => [self.plain_request(rng)].into_iter().unzip(),
        };
        self.outstanding.extend(expected);
        Some(requests)
    }

    fn on_reply(&mut self, reply: Reply, now_ms: u64) {
        let expected = self.outstanding.pop_front().expect("a reply to a request");
        // A request with an error has not run: an uncertain outcome closes the connection.
        let Some(found) = sum_of(&reply) else { return };
        let count = match &expected {
            Expected::Anything => return,
            Expected::Increment(counter) => {
                self.counts[*counter] += 1;
                self.counts[*counter]
            }
            Expected::Read(counters) => counters.iter().map(|it| self.counts[*it]).sum(),
        };
        assert_eq!(found, count, "{expected:?} of client {} at {now_ms} ms", self.name);
    }

    fn on_disconnect(&mut self, _: u64) {
        // What was outstanding may still run, so it goes on with new keys.
        self.name += CLIENTS as u64;
        self.counts = Default::default();
        self.outstanding.clear();
    }

    fn has_all_replies(&self) -> bool {
        self.outstanding.is_empty()
    }
}

/// The sum of the numbers in a reply; `None` for an error.
fn sum_of(reply: &Reply) -> Option<i64> {
    match reply {
        Reply::Error(_) => None,
        Reply::Integer(number) => Some(*number),
        Reply::Bulk(text) => Some(text.parse().expect("all values are numbers")),
        Reply::Array(elements) => elements.iter().map(sum_of).sum(),
        Reply::Simple(_) | Reply::Null | Reply::Push(_) => Some(0),
    }
}

/// Injects a fault, and returns the change that ends it, if it takes one.
fn disturb(sim: &mut SimCluster<Pipeliner>) -> Option<Change> {
    let at = sim.rng.random_range(0..sim.nodes.len());
    let member = sim.nodes[at].as_ref()?.member;
    match sim.rng.random_range(0..6) {
        0 => sim.links.iter_mut().for_each(|link| link.is_cut |= link.ends[0].member == member),
        1 | 2 => sim.inject_fault(),
        3 if sim.nodes.len() > 3 => {
            sim.commit(Change::Leave(member.node));
            return Some(Change::Stay(member.node));
        }
        _ => {
            sim.commit(Change::Yield { member, is_yielding: true });
            return Some(Change::Yield { member, is_yielding: false });
        }
    }
    None
}

fn run_pipelines(seed: u64) {
    let mut sim = SimCluster::formed(seed);
    if seed % 4 == 3 {
        // With three nodes, all primaries move to one while the first requests run.
        sim.bring_primaries_together();
    }
    let until_ms = sim.now_ms + FAULTS * FAULT_MS;
    for name in 0..CLIENTS {
        sim.connect(Pipeliner {
            name: name as u64,
            counts: Default::default(),
            outstanding: VecDeque::new(),
            fence_interval: [5, 50, 1_000][name % 3],
            until_ms,
        });
    }
    for _ in 0..FAULTS {
        let end = disturb(&mut sim);
        sim.advance_time(FAULT_MS);
        sim.partitions.clear();
        end.into_iter().for_each(|change| sim.commit(change));
    }
    sim.run_until("the last replies", |sim| sim.clients.iter().all(|(_, client)| client.done));
}

#[test]
fn pipelines_keep_their_order_under_faults() {
    all_seeds("pipelines", 4, run_pipelines);
}

#[test]
fn planted_reorderings_are_found() {
    // The search begins with a seed that has found the bug.
    for (bug, first) in [(Bug::OvertakenRetry, 8), (Bug::OvertakingScript, 73)] {
        PLANTED.set(Some(bug));
        let found = (first..first + 50).find(|seed| catch_unwind(|| run_pipelines(*seed)).is_err());
        PLANTED.set(None);
        println!("{bug:?} is found by seed {found:?}");
        assert!(found.is_some(), "no seed has found {bug:?}");
    }
    assert_found(Bug::LentWithRetries, a_borrower_does_not_overtake_a_read_that_waits_for_a_lease);
}

/// Makes a node forget its leases, until their next renewal.
pub(super) fn drop_leases(sim: &mut SimCluster<HistoryClient>, at: usize) {
    let seals = sim.cluster.groups.iter().map(|it| u64::from(it.configuration.epoch)).sum();
    for shard in sim.shards_of(at) {
        let replication = shard.store.replication_mut();
        replication.leases = Leases::default();
        replication.leases.configure(seals);
        replication.revoke_leases();
    }
}

#[test]
fn later_commands_do_not_overtake_a_read_that_waits_for_a_lease() {
    let mut sim = SimCluster::<HistoryClient>::formed(1);
    let key = sim.key_on_node(1);
    for at in [0, 1] {
        let client = sim.connect_to(at);
        for (later, reply) in [("RPUSH @ b", ":2"), ("BLPOP @ 0", "$1 a"), ("DEL @", ":1")] {
            sim.request(client, &format!("DEL {key}\nRPUSH {key} a"));
            drop_leases(&mut sim, 1);
            let replies = sim.request(client, &format!("LLEN @\n{later}").replace('@', &key));
            assert!(replies.starts_with(":1 ") && replies.ends_with(reply), "{later}: {replies}");
        }
    }
}

#[test]
fn a_borrower_does_not_overtake_a_read_that_waits_for_a_lease() {
    let (mut sim, [key, _]) = direct::cluster(0);
    sim.delay_ms_max = 1;
    for len in 0..24 {
        let client = sim.connect_to(len % 3);
        drop_leases(&mut sim, 0);
        let bytes = Chunk::copied(format!("LLEN {key}\n").as_bytes());
        sim.wire_of(client).events.push_back(Event::Received { conn: client.conn, bytes });
        sim.advance_time(10);
        assert_eq!(sim.request(client, &format!("RPUSH {key} a")), format!(":{len} :{}", len + 1));
    }
}
