//! Full nodes, mainly a job queue with `noeviction`.
//!
//! A request is either refused without any effect or runs to its end, so the history without the
//! refused requests must be serializable. That also shows that no job is lost.

use rand::RngExt;
use rand::rngs::SmallRng;

use super::checker::assert_serializable;
use super::client::Operation;
use super::keys::{Keys, Placement, declare, pick};
use super::node::Node;
use super::request::{Request, Step};
use super::{each_config, each_node};
use crate::simulation::actor::Reply;
use crate::simulation::node::SimConfig;

const WORKERS: usize = 3;
const REQUESTS_PER_WORKER: usize = 3;
const JOB_BYTES: usize = 300;
const LOWER_LIMIT: &str = "CONFIG SET maxmemory 100";
/// Filling a larger node takes too long.
const FILLED_SHARDS_MAX: usize = 2;
const FILL_ROUNDS_MAX: usize = 40;

/// How the node runs out of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shortage {
    /// The limit is far below the memory in use before the workers start.
    LimitLowered,
    /// The limit is lowered while they run.
    LimitLoweredConcurrently,
    /// Keys are added until the node refuses them. Small writes may still fit.
    Filled,
}

/// A request that takes a job from the first list, or one that only adds data.
fn request(keys: &Keys, rng: &mut SmallRng) -> Request {
    let jobs = &keys.lists[0];
    let reserved = pick(&keys.lists[1..], rng);
    let pop = format!("LPOP {jobs}");
    let push = format!("RPUSH {reserved}");
    let count = format!("INCR {}", pick(&keys.strings, rng));
    let declared = declare([&pop, &push, &count], rng);
    let reserve = Step::Pipe { from: pop, to: push };
    let mut steps = match rng.random_range(0..4) {
        0 => {
            let take = format!("LMOVE {jobs} {reserved} LEFT RIGHT");
            return Request::Exec(vec![take.into(), count.into()]);
        }
        1 => vec![Step::Call(format!("LLEN {jobs}")), Step::Call(count), reserve],
        _ => vec![reserve, Step::Call(count)],
    };
    if rng.random_ratio(1, 12) {
        steps.insert(steps.len() - 1, Step::Spin);
    }
    Request::Script { declared, steps }
}

/// Whether the first write frees memory, which admits the whole script.
fn pops_first(request: &Request) -> bool {
    matches!(request, Request::Script { steps, .. } if matches!(steps[0], Step::Pipe { .. }))
}

fn is_refused(operation: &Operation) -> bool {
    let is_refusal = |error: &str| error.starts_with("OOM") || error.starts_with("EXECABORT");
    matches!(operation.reply(), Some(Reply::Error(error)) if is_refusal(error))
}

fn fill(node: &mut Node) {
    let mut keys = 0..;
    for len in [30_000, 2_000] {
        let is_full = (0..FILL_ROUNDS_MAX).any(|_| {
            let write = |n| format!("SETRANGE filler{n} {len} x");
            let client = node.run_client(&keys.by_ref().take(32).map(write).collect::<Vec<_>>());
            node.client(client).history().iter().all(is_refused)
        });
        assert!(is_full, "the node does not refuse values of {len} bytes");
    }
}

fn cause(shortage: Shortage, node: &mut Node, placement: &Placement) {
    match shortage {
        Shortage::LimitLowered => _ = node.query(&[LOWER_LIMIT]),
        Shortage::Filled => fill(node),
        Shortage::LimitLoweredConcurrently => {
            let mut requests = vec![Request::from("PING"); node.rng.random_range(0..4)];
            requests.push(LOWER_LIMIT.into());
            let shard = placement.client_shard(&mut node.rng);
            node.connect(shard, requests, 1);
        }
    }
}

fn check_admission(node: &Node, workers: &[usize], shortage: Shortage) {
    for operation in node.histories(workers).into_iter().flatten() {
        let must_run = pops_first(&operation.request);
        if must_run || shortage == Shortage::LimitLowered {
            let shards = node.shard_count();
            assert!(
                is_refused(operation) != must_run,
                "wrong admission on {shards} shards, {shortage:?}:\n{operation}"
            );
        }
    }
}

fn check_admitted_requests(node: &Node, clients: &[usize]) {
    let admitted = |history: &[Operation]| -> Vec<Operation> {
        history.iter().filter(|operation| !is_refused(operation)).cloned().collect()
    };
    let histories: Vec<_> = node.histories(clients).into_iter().map(admitted).collect();
    assert_serializable(node, clients, &histories.iter().map(Vec::as_slice).collect::<Vec<_>>());
}

/// Reads and acknowledges the only entry of each stream.
fn check_streams_drain(node: &mut Node, streams: &[String]) {
    let read = format!("XREADGROUP GROUP g consumer STREAMS {} > >", streams.join(" "));
    node.query(&[read]);
    let acks: Vec<_> = streams.iter().map(|stream| format!("XACK {stream} g 1-1")).collect();
    assert_eq!(node.query(&acks), [Reply::Integer(1), Reply::Integer(1)]);
}

#[test]
pub(super) fn memory_is_admitted_once() {
    each_node("full node", 200, |node| {
        let limit_bytes = SimConfig::default().quota_bytes * node.shard_count() as u64;
        let placement = Placement::new(node);
        let keys = Keys::new(&placement, "", &mut node.rng);
        let streams = placement.keys("x", 2, &mut node.rng);
        let mut setup = vec!["CONFIG SET maxmemory-policy noeviction".to_owned()];
        for stream in &streams {
            setup.extend([format!("XADD {stream} 1-1 f v"), format!("XGROUP CREATE {stream} g 0")]);
        }
        node.query(&setup);
        // There is a job for every request, so that each pop is a write.
        let jobs = (0..WORKERS * REQUESTS_PER_WORKER).map(|n| format!(" {n:x<JOB_BYTES$}"));
        let enqueue = format!("RPUSH {}{}", keys.lists[0], jobs.collect::<String>());
        let producer = node.run_client(&[enqueue]);

        let shortage = match node.rng.random_range(0..8) {
            0 if node.shard_count() <= FILLED_SHARDS_MAX => Shortage::Filled,
            0..4 => Shortage::LimitLowered,
            _ => Shortage::LimitLoweredConcurrently,
        };
        cause(shortage, node, &placement);
        let connect = |_| {
            let requests = (0..REQUESTS_PER_WORKER).map(|_| request(&keys, &mut node.rng));
            let requests = requests.collect();
            let shard = placement.client_shard(&mut node.rng);
            node.connect(shard, requests, 1)
        };
        let workers: Vec<usize> = (0..WORKERS).map(connect).collect();
        node.run();
        let reader = node.run_client(&keys.reads());

        check_admitted_requests(node, &[&[producer], &workers[..], &[reader]].concat());
        check_admission(node, &workers, shortage);
        check_streams_drain(node, &streams);
        node.query(&[format!("CONFIG SET maxmemory {limit_bytes}")]);
    });
}

/// A script restarts if a key that it has written is evicted. Between its attempts, the key is absent.
#[test]
pub(super) fn an_eviction_does_not_reorder_a_pipeline() {
    each_config("eviction", 24, |seed, sim_config| {
        let items_max = Some(2 * sim_config.shards as u64);
        let node = &mut Node::new(seed, SimConfig { items_max, ..sim_config });
        let placement = Placement::new(node);
        let key = placement.key("k", &mut node.rng);
        let declared: Vec<_> = (0..16).map(|count| "f".repeat(count) + &key).collect();
        let append = |key| Step::Call(format!("APPEND {key} v"));
        let appends = declared.iter().chain([&key]).map(append);
        let steps = [Step::Spin].into_iter().chain(appends).collect();
        let requests = vec![Request::Script { declared, steps }, format!("EXISTS {key}").into()];
        let shard = placement.client_shard(&mut node.rng);
        let client = node.connect(shard, requests, 2);
        node.run();
        let exists = node.client(client).history()[1].reply();
        assert_eq!(exists, Some(&Reply::Integer(1)), "{}", node.describe(&[client]));
    });
}
