//! Crashes, kills and snapshots of a node amid long transactions.
//!
//! After each frame of the append-only log, and after each snapshot, the test recovers what a failure
//! would leave. Each client has its own keys and one request in flight, so its keys must be as they
//! were after some request: with the append-only log, the last acknowledged one or the next.

use std::sync::Arc;

use rand::RngExt;
use rand::rngs::SmallRng;
use velodrome_config::FsyncPolicy;
use velodrome_ids::ShardId;
use velodrome_storage::recovery::recover;
use velodrome_storage::writer::Writer;

use super::keys::{Keys, Placement, declare, pick, pick_two};
use super::model::Model;
use super::node::Node;
use super::request::{Request, Step, join};
use super::{SHARD_COUNTS, each_config};
use crate::durability::aof::Aof;
use crate::durability::aof::threads::AofThreads;
use crate::durability::snapshot::thread::{SnapshotThread, Step as SnapshotStep};
use crate::limits::FRAME_BYTES_TARGET;
use crate::simulation::actor::Reply;
use crate::simulation::disk::{Fault, SimulatedDisk};
use crate::simulation::node::{START_MS, SimConfig};

const REQUESTS_PER_CLIENT: usize = 3;
/// A snapshot takes several turns, and must overlap with requests.
const REQUESTS_PER_SAVED_CLIENT: usize = 10;
/// Files are small, because recovery reads all that is preallocated.
const FILE_BYTES_MAX: u64 = 4 << 10;
/// Enough for a few copies of a value that is larger than a frame.
const QUOTA_BYTES: u64 = 48 << 20;
/// More commands than a shard runs for a transaction in one turn.
const LONG_EXEC_COMMANDS: usize = 300;
/// One in this many seeds of each node size has values that are larger than a frame.
const LARGE_VALUE_PERIOD: u64 = 64;
/// Which of them: one that a default run includes.
const LARGE_VALUE_PHASE: u64 = 10;

/// A client, and what its keys hold after each number of requests.
struct Producer {
    client: usize,
    reads: Vec<String>,
    states: Vec<Vec<Reply>>,
}

impl Producer {
    fn connect(node: &mut Node, shard: usize, keys: &Keys, requests: Vec<Request>) -> Self {
        let reads = keys.reads();
        let read_requests: Vec<_> = reads.iter().map(Request::from).collect();
        let mut model = Model::default();
        let mut states = Vec::new();
        for count in 0..=requests.len() {
            let replies = read_requests.iter().flat_map(|read| model.run(0, read));
            states.push(replies.map(|(_, reply)| reply).collect());
            if let Some(request) = requests.get(count) {
                model.run(0, request);
            }
        }
        Self { client: node.connect(shard, requests, 1), reads, states }
    }

    fn answered(&self, node: &Node) -> usize {
        node.client(self.client).answered()
    }

    /// Checks that at least the first `requests_min` requests were recovered.
    fn check(&self, node: &Node, requests_min: usize, recovered: &[Reply]) {
        let allowed = &self.states[requests_min..=node.client(self.client).history().len()];
        assert!(
            allowed.iter().any(|state| state == recovered),
            "the client reads {}\nand finds {}\ninstead of {}\nafter a crash of {}",
            join(&self.reads),
            join(recovered),
            allowed.iter().map(|state| join(state)).collect::<Vec<_>>().join("\nor "),
            node.describe(&[self.client]),
        );
    }
}

fn command(keys: &Keys, rng: &mut SmallRng) -> String {
    let [a, b] = pick_two(&keys.strings, rng);
    let [from, to] = pick_two(&keys.lists, rng);
    let value = rng.random::<u16>();
    match rng.random_range(0..7) {
        0 => format!("MSET {a} {value} {b} {value}"),
        1 => format!("RENAME {a} {b}"),
        2 => format!("RPUSH {from} {value}"),
        3 => format!("LMOVE {from} {to} LEFT RIGHT"),
        4 => format!("RENAME {from} {to}"),
        _ => format!("INCR {a}"),
    }
}

fn request(keys: &Keys, rng: &mut SmallRng) -> Request {
    let mut commands: Vec<_> = (0..rng.random_range(2..8)).map(|_| command(keys, rng)).collect();
    match rng.random_range(0..12) {
        kind @ 0..4 => {
            if kind == 0 {
                let increment = |_| format!("INCR {}", pick(&keys.strings, rng));
                commands.splice(1..1, (0..LONG_EXEC_COMMANDS).map(increment));
            }
            Request::Exec(commands.into_iter().map(Request::from).collect())
        }
        kind @ 4..8 => {
            let declared = declare(&commands, rng);
            let mut steps: Vec<_> = commands.into_iter().map(Step::Call).collect();
            if kind == 4 {
                steps.insert(rng.random_range(1..steps.len()), Step::Spin);
            }
            Request::Script { declared, steps }
        }
        _ => commands.swap_remove(0).into(),
    }
}

fn small_requests(keys: &Keys, count: usize, rng: &mut SmallRng) -> Vec<Request> {
    let lists = keys.lists.iter().map(|key| format!("RPUSH {key} a b c"));
    let strings = keys.strings.iter().map(|key| format!("SET {key} 1"));
    let setup = Request::Exec(lists.chain(strings).map(Request::from).collect());
    [setup].into_iter().chain((0..count).map(|_| request(keys, rng))).collect()
}

/// Requests that each write more than a frame.
fn large_requests(keys: &Keys, rng: &mut SmallRng) -> Vec<Request> {
    let [a, b] = pick_two(&keys.strings, rng);
    let [from, to] = pick_two(&keys.lists, rng);
    let value = "x".repeat(FRAME_BYTES_TARGET + 1);
    let (write, transfer) = match rng.random() {
        true => (format!("SET {a} {value}"), format!("RENAME {a} {b}")),
        false => (format!("RPUSH {from} {value}"), format!("LMOVE {from} {to} LEFT RIGHT")),
    };
    let adds = keys.sets.iter().map(|key| format!("SADD {key} 1"));
    let transaction = [write].into_iter().chain(adds).map(Request::from).collect();
    vec![Request::Exec(transaction), transfer.into()]
}

/// Starts a single-shard node from the disk and returns what each producer's keys hold.
fn restart(disk: &SimulatedDisk, producers: &[Producer]) -> Vec<Vec<Reply>> {
    let sim_config = SimConfig { shards: 1, quota_bytes: QUOTA_BYTES, ..SimConfig::default() };
    let mut node = Node::new(0, sim_config);
    let engine = node.turns[0].shard.store.engine_mut();
    let recovered = recover(disk, &mut |chunk, _| {
        for effect in chunk.effects(&|_| {}) {
            engine.load(&effect.expect("a valid record"), START_MS).expect("the data fits");
        }
        Ok(())
    });
    assert!(recovered.expect("the disk works").damage.is_none(), "the log is damaged");
    producers.iter().map(|producer| node.query(&producer.reads)).collect()
}

/// Gives a node's append-only log a disk.
fn open_aof(node: &mut Node, disk: &SimulatedDisk) -> (Arc<Aof>, AofThreads<SimulatedDisk>) {
    let aof = node.turns[0].shard.env.node_state.aof.clone().expect("the node has files");
    let writer = Writer::new(disk.clone(), node.rng.random(), 1, FILE_BYTES_MAX);
    (aof.clone(), AofThreads::new(aof, writer, || 0))
}

/// Wakes the shards whose waits for the append-only log are over.
fn wake_served(node: &mut Node, aof: &Aof) {
    (0..node.shard_count())
        .filter(|it| aof.is_due(ShardId::from_index(*it)))
        .for_each(|shard| node.wake(shard));
}

fn are_finished(node: &Node, producers: &[Producer]) -> bool {
    producers.iter().all(|it| node.client(it.client).is_finished())
}

/// Runs the node and its log until the clients finish. With `always`, the power may fail amid a frame.
/// Otherwise the process is killed, and nothing is ever synced.
fn run_until_failure(node: &mut Node, producers: &[Producer], policy: FsyncPolicy) {
    let disk = SimulatedDisk::default();
    let (aof, threads) = open_aof(node, &disk);
    aof.set_fsync_policy(policy);
    if policy == FsyncPolicy::Always {
        disk.schedule_fault(node.rng.random_range(0..100), Fault::Crash);
    }
    let mut recovered: Vec<_> = producers.iter().map(|it| it.states[0].clone()).collect();
    while !disk.is_down() && !are_finished(node, producers) {
        let written_bytes = aof.written_bytes();
        let is_idle = !node.step();
        if is_idle || node.rng.random_ratio(1, 8) {
            let outcome = threads.work();
            assert!(outcome.is_ok() || disk.is_down(), "{outcome:?}");
        }
        if disk.is_down() || aof.written_bytes() > written_bytes {
            wake_served(node, &aof);
            let is_killed = policy != FsyncPolicy::Always;
            let left = if is_killed { disk.killed() } else { disk.crashed(&mut node.rng) };
            recovered = restart(&left, producers);
        } else if is_idle {
            node.sleep();
        }
        for (producer, found) in producers.iter().zip(&recovered) {
            producer.check(node, producer.answered(node), found);
        }
    }
}

fn connect_producers(node: &mut Node, seed: u64, requests: usize) -> Vec<Producer> {
    let placement = Placement::new(node);
    let is_large = seed / SHARD_COUNTS.len() as u64 % LARGE_VALUE_PERIOD == LARGE_VALUE_PHASE;
    let connect = |name: &str| {
        let keys = Keys::new(&placement, name, &mut node.rng);
        let requests = match is_large {
            true => large_requests(&keys, &mut node.rng),
            false => small_requests(&keys, requests, &mut node.rng),
        };
        let shard = placement.client_shard(&mut node.rng);
        Producer::connect(node, shard, &keys, requests)
    };
    let names = if is_large { &["a"][..] } else { &["a", "b"] };
    names.iter().copied().map(connect).collect()
}

fn fail_with_aof(name: &str, policy: FsyncPolicy) {
    each_config(name, 60, |seed, sim_config| {
        let sim_config = SimConfig { has_aof: true, quota_bytes: QUOTA_BYTES, ..sim_config };
        let node = &mut Node::new(seed, sim_config);
        let producers = connect_producers(node, seed, REQUESTS_PER_CLIENT);
        run_until_failure(node, &producers, policy);
    });
}

#[test]
pub(super) fn crash_leaves_all_of_a_transaction_or_none() {
    fail_with_aof("recovery", FsyncPolicy::Always);
}

#[test]
fn a_killed_process_loses_no_acknowledged_write() {
    fail_with_aof("kills", FsyncPolicy::EverySec);
}

/// A reserved entry may need the very shard whose own entry waits behind it.
#[test]
pub(super) fn writes_behind_a_reserved_entry_get_their_replies() {
    each_config("behind a reservation", 60, |seed, sim_config| {
        let node = &mut Node::new(seed, SimConfig { has_aof: true, ..sim_config });
        let placement = Placement::new(node);
        let disk = SimulatedDisk::default();
        let (aof, threads) = open_aof(node, &disk);
        aof.set_fsync_policy(FsyncPolicy::EverySec);
        let connect = |name: char| {
            let keys = Keys::new(&placement, &name.to_string(), &mut node.rng);
            let requests = (0..10).map(|_| command(&keys, &mut node.rng).into()).collect();
            let shard = placement.client_shard(&mut node.rng);
            node.connect(shard, requests, 1)
        };
        let clients: Vec<_> = ('a'..='x').map(connect).collect();
        while !clients.iter().all(|it| node.client(*it).is_finished()) {
            let written_bytes = aof.written_bytes();
            node.settle();
            threads.work().expect("the disk works");
            match aof.written_bytes() > written_bytes {
                true => wake_served(node, &aof),
                false => node.sleep(),
            }
        }
    });
}

#[test]
pub(super) fn a_snapshot_alone_is_the_state_at_one_instant() {
    each_config("snapshots alone", 60, |seed, sim_config| {
        let sim_config = SimConfig { has_snapshots: true, quota_bytes: QUOTA_BYTES, ..sim_config };
        let node = &mut Node::new(seed, sim_config);
        let disk = SimulatedDisk::default();
        let producers = connect_producers(node, seed, REQUESTS_PER_SAVED_CLIENT);
        open_aof(node, &disk);
        let snapshots = node.turns[0].shard.env.node_state.snapshots.clone();
        let mut thread = SnapshotThread::new(snapshots.expect("the node has files"), disk.clone());
        let wake_all = |node: &mut Node| (0..node.shard_count()).for_each(|it| node.wake(it));
        while !are_finished(node, &producers) {
            (0..node.rng.random_range(0..40)).for_each(|_| _ = node.step());
            let answered: Vec<_> = producers.iter().map(|it| it.answered(node)).collect();
            thread.begin(node.rng.random()).expect("the disk works");
            wake_all(node);
            // The thread wakes the shards whenever it takes records. Here that arrives as late as it can.
            let mut is_wake_due = false;
            loop {
                let is_idle = !node.step();
                match thread.work().expect("the disk works") {
                    SnapshotStep::Published => break,
                    SnapshotStep::Progressed => is_wake_due = true,
                    SnapshotStep::Waiting => {}
                }
                if is_idle && std::mem::take(&mut is_wake_due) {
                    wake_all(node);
                } else if is_idle {
                    node.sleep();
                }
            }
            let recovered = restart(&disk.crashed(&mut node.rng), &producers);
            for ((producer, answered), found) in producers.iter().zip(answered).zip(recovered) {
                producer.check(node, answered, &found);
            }
        }
    });
}

#[test]
fn a_pipeline_of_transactions_needs_one_fsync() {
    const DEPTH: usize = 8;
    each_config("one fsync", 24, |seed, sim_config| {
        let node = &mut Node::new(seed, SimConfig { has_aof: true, ..sim_config });
        let placement = Placement::new(node);
        let keys = placement.keys("k", 3, &mut node.rng);
        let request = |_| {
            let commands = pick_two(&keys, &mut node.rng).map(|key| format!("INCR {key}"));
            let commands = &commands[..node.rng.random_range(1..=2)];
            if node.rng.random() {
                return Request::Exec(commands.iter().map(Request::from).collect());
            }
            let declared = declare(commands, &mut node.rng);
            Request::Script { declared, steps: commands.iter().cloned().map(Step::Call).collect() }
        };
        let requests = (0..DEPTH).map(request).collect();
        let shard = placement.client_shard(&mut node.rng);
        let client = node.connect(shard, requests, DEPTH);
        let (aof, threads) = open_aof(node, &SimulatedDisk::default());

        node.settle();
        assert_eq!(node.client(client).answered(), 0, "nothing is durable yet");
        threads.work().expect("the disk works");
        wake_served(node, &aof);
        node.settle();
        assert_eq!(node.client(client).answered(), DEPTH, "{}", node.describe(&[client]));
    });
}
