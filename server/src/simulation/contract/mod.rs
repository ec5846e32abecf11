//! The transaction contract: a client cannot tell how many shards a node has.
//!
//! | guarantee | test |
//! |---|---|
//! | Commands, transactions and scripts are strictly serializable. | [`histories`] |
//! | A connection's commands take effect in the order in which it sent them. | [`histories`] |
//! | A transaction reads the clock once. | [`expiry`] |
//! | Memory is admitted once, before the first write. | [`memory`] |
//! | Side effects happen once and describe what the client sent. | [`side_effects`] |
//! | Blocked clients are served by the commit that makes their key ready. | [`histories`] |
//! | A crash leaves all of a transaction or none. | [`recovery`] |
//!
//! [`planted`] shows that each test finds a bug that breaks its guarantee.
//!
//! The tests see only the bytes that clients send and receive. Seeds take turns at 1, 2, 16 and 64
//! shards; `VELODROME_SHARDS=n` skips the seeds of the other sizes.

pub(super) mod checker;
pub(super) mod client;
mod expiry;
mod histories;
mod keys;
mod memory;
mod model;
mod node;
mod planted;
mod recovery;
pub(super) mod request;
mod side_effects;

use std::cell::RefCell;
use std::collections::HashMap;

use self::node::Node;
use super::node::SimConfig;
use super::seeds::all_seeds;

const SHARD_COUNTS: [usize; 4] = [1, 2, 16, 64];
/// Building a large node costs more than a seed, so this many consecutive seeds share their nodes.
const SEEDS_PER_BATCH: u64 = 512;

/// Runs `test` for each seed, with the configuration of that seed's node.
fn each_config(name: &str, count: u64, test: impl Fn(u64, SimConfig)) {
    let chosen = std::env::var("VELODROME_SHARDS").ok();
    let chosen = chosen.map(|text| text.parse::<usize>().expect("VELODROME_SHARDS is a number"));
    all_seeds(name, count, |seed| {
        let shards = SHARD_COUNTS[seed as usize % SHARD_COUNTS.len()];
        if chosen.is_none_or(|chosen| chosen == shards) {
            test(seed, SimConfig { shards, ..SimConfig::default() });
        }
    });
}

/// Runs `test` for each seed on a node without keys or clients.
///
/// A reused node keeps caches and counters that affect its schedule. So that a seed fails in the
/// same way when it runs alone, the earlier seeds that shared its node are replayed first.
fn each_node(name: &str, count: u64, test: impl Fn(&mut Node)) {
    let stride = SHARD_COUNTS.len() as u64;
    let nodes_by_next_seed = RefCell::new(HashMap::new());
    let run = |node: &mut Node, seed| {
        node.reseed(seed);
        test(node);
        node.clear();
    };
    each_config(name, count, |seed, sim_config| {
        let first = seed - seed % SEEDS_PER_BATCH + seed % stride;
        let reused = nodes_by_next_seed.borrow_mut().remove(&seed).filter(|_| seed != first);
        let mut node = reused.unwrap_or_else(|| {
            let mut node = Node::new(first, sim_config);
            (first..seed).step_by(stride as usize).for_each(|earlier| run(&mut node, earlier));
            node
        });
        run(&mut node, seed);
        nodes_by_next_seed.borrow_mut().insert(seed + stride, node);
    });
}
