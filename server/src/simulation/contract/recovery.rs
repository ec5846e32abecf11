//! Crashes of a node with `appendfsync always` amid long transactions.
//!
//! After each frame of the append-only log, the test recovers what a crash would leave. Each client
//! has its own keys and one request in flight, so its keys must be as they were after its last
//! acknowledged request, or after the next.

use std::io;

use rand::Rng;
use rand::rngs::SmallRng;
use velodrome_storage::recovery::recover;
use velodrome_storage::writer::Writer;

use super::keys::{Keys, Placement, declare, pick, pick_two};
use super::model::Model;
use super::node::Node;
use super::request::{Request, Step, join};
use super::{SHARD_COUNTS, each_config};
use crate::durability::aof::{Aof, AofThread};
use crate::limits::FRAME_BYTES_TARGET;
use crate::simulation::actor::Reply;
use crate::simulation::disk::{Fault, SimulatedDisk};
use crate::simulation::node::{START_MS, SimConfig};

const REQUESTS_PER_CLIENT: usize = 3;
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

    fn check(&self, node: &Node, recovered: &[Reply]) {
        let client = node.client(self.client);
        let allowed = &self.states[client.answered()..=client.history().len()];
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
    let ([a, b], [from, to]) = (pick_two(&keys.strings, rng), pick_two(&keys.lists, rng));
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

fn small_requests(keys: &Keys, rng: &mut SmallRng) -> Vec<Request> {
    let lists = keys.lists.iter().map(|key| format!("RPUSH {key} a b c"));
    let strings = keys.strings.iter().map(|key| format!("SET {key} 1"));
    let setup = Request::Exec(lists.chain(strings).map(Request::from).collect());
    [setup].into_iter().chain((0..REQUESTS_PER_CLIENT).map(|_| request(keys, rng))).collect()
}

/// Requests that each write more than a frame.
fn large_requests(keys: &Keys, rng: &mut SmallRng) -> Vec<Request> {
    let ([a, b], [from, to]) = (pick_two(&keys.strings, rng), pick_two(&keys.lists, rng));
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

/// Runs one iteration of the log's thread, which wakes the shards whose changes become durable.
fn write_frame(
    node: &mut Node,
    aof: &Aof,
    thread: &mut AofThread<SimulatedDisk>,
) -> io::Result<()> {
    thread.work((node.wall_ms() - START_MS) * 1_000_000)?;
    (0..node.shard_count()).filter(|it| aof.is_due(*it as u16)).for_each(|shard| node.wake(shard));
    Ok(())
}

/// Runs the node and its log until the clients finish or the disk crashes amid a frame.
fn run_until_crash(node: &mut Node, producers: &[Producer]) {
    let disk = SimulatedDisk::default();
    let aof = node.turns[0].shard.env.node_state.aof.clone().expect("the log is on");
    let writer = Writer::new(disk.clone(), node.rng.random(), 1, FILE_BYTES_MAX);
    let mut aof_thread = AofThread::new(aof.clone(), writer);
    disk.schedule_fault(node.rng.random_range(0..100), Fault::Crash);
    let mut recovered: Vec<_> = producers.iter().map(|it| it.states[0].clone()).collect();
    while !disk.is_down() && !producers.iter().all(|it| node.client(it.client).is_finished()) {
        let (is_idle, written_bytes) = (!node.step(), aof.written_bytes());
        if is_idle || node.rng.random_ratio(1, 8) {
            let outcome = write_frame(node, &aof, &mut aof_thread);
            assert!(outcome.is_ok() || disk.is_down(), "{outcome:?}");
        }
        if disk.is_down() || aof.written_bytes() > written_bytes {
            recovered = restart(&disk.crashed(&mut node.rng), producers);
        } else if is_idle {
            node.sleep();
        }
        producers.iter().zip(&recovered).for_each(|(producer, found)| producer.check(node, found));
    }
}

#[test]
pub(super) fn crash_leaves_all_of_a_transaction_or_none() {
    each_config("recovery", 60, |seed, sim_config| {
        let sim_config = SimConfig { has_aof: true, quota_bytes: QUOTA_BYTES, ..sim_config };
        let node = &mut Node::new(seed, sim_config);
        let placement = Placement::new(node);
        let is_large = seed / SHARD_COUNTS.len() as u64 % LARGE_VALUE_PERIOD == LARGE_VALUE_PHASE;
        let connect = |name: &str| {
            let keys = Keys::new(&placement, name, &mut node.rng);
            let generate = if is_large { large_requests } else { small_requests };
            let requests = generate(&keys, &mut node.rng);
            let shard = placement.client_shard(&mut node.rng);
            Producer::connect(node, shard, &keys, requests)
        };
        let names = if is_large { &["a"][..] } else { &["a", "b"] };
        let producers: Vec<_> = names.iter().copied().map(connect).collect();
        run_until_crash(node, &producers);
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
        let aof = node.turns[0].shard.env.node_state.aof.clone().expect("the log is on");
        let writer = Writer::new(SimulatedDisk::default(), 1, 1, FILE_BYTES_MAX);
        let mut aof_thread = AofThread::new(aof.clone(), writer);

        node.settle();
        assert_eq!(node.client(client).answered(), 0, "nothing is durable yet");
        write_frame(node, &aof, &mut aof_thread).expect("the disk works");
        node.settle();
        assert_eq!(node.client(client).answered(), DEPTH, "{}", node.describe(&[client]));
    });
}
