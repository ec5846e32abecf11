//! Tests that concurrent reads, writes and transactions are serializable.
//!
//! Clients use the same few keys, one on each shard, and record their requests and replies. Then
//! the test searches for a serial order that explains all replies.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;

use super::actor::{Actor, Argv, Reply, wrap_in_script};
use super::contract::checker::assert_serializable_in_real_time;
use super::contract::client::Operation;
use super::contract::request::Request;
use super::node::{Node, SimConfig, key_on};
use super::seeds::each_seed;

const CLIENTS: usize = 4;
const OPERATIONS: usize = 7;
/// Only the order of times matters here. With this factor, a failure shows them in the simulator's unit.
pub(super) const TICK_NS: u64 = 1000;

/// A client that records its requests and replies.
pub(super) struct HistoryClient {
    keys: Vec<String>,
    /// Requests may fail, and those on all keys are atomic only within `EXEC`.
    is_clustered: bool,
    operations_left: usize,
    history: Rc<RefCell<Vec<Operation>>>,
    /// For each outstanding reply, its index in the history, or `None` for MULTI and queued
    /// commands.
    pending: VecDeque<Option<usize>>,
}

impl HistoryClient {
    pub(super) fn new(
        keys: Vec<String>,
        history: Rc<RefCell<Vec<Operation>>>,
        is_clustered: bool,
    ) -> Self {
        Self { keys, is_clustered, operations_left: OPERATIONS, history, pending: VecDeque::new() }
    }

    fn request(&self, rng: &mut SmallRng, within_exec: bool) -> Request {
        let number = rng.random_range(1..1000);
        let mut keys: Vec<&str> = self.keys.iter().map(String::as_str).collect();
        keys.shuffle(rng);
        keys.truncate(rng.random_range(2..=keys.len()));
        let key = keys[0];
        let other = keys[1];
        let all = keys.join(" ");
        let pairs = format!("{} {number}", keys.join(&format!(" {number} ")));
        Request::Command(match rng.random_range(0..if within_exec { 11 } else { 22 }) {
            0 | 1 => format!("GET {key}"),
            2 | 3 => format!("SET {key} {number}"),
            4 => format!("INCR {key}"),
            6 => format!("MSET {pairs}"),
            7 => format!("DEL {all}"),
            8 if within_exec => "DBSIZE".into(),
            8 => format!("MSETNX {pairs}"),
            9 => format!("MOVE {key} 1"),
            10 if !self.is_clustered => "SWAPDB 0 1".into(),
            11 if !self.is_clustered && rng.random_ratio(1, 3) => "FLUSHALL".into(),
            5 | 10..14 => format!("MGET {all}"),
            14..17 => format!("RENAME {key} {other}"),
            17 => format!("COPY {key} {other}"),
            _ => {
                let count = rng.random_range(1..=4);
                return Request::Exec((0..count).map(|_| self.request(rng, true)).collect());
            }
        })
    }
}

impl Actor for HistoryClient {
    fn next_requests(&mut self, rng: &mut SmallRng, at: u64) -> Option<Vec<Argv>> {
        if self.is_clustered && !self.pending.is_empty() {
            return Some(Vec::new());
        }
        if self.operations_left == 0 {
            return None;
        }
        // Clients rarely pipeline, because overlapping operations admit more serial orders and so
        // hide errors.
        if !self.pending.is_empty() && !rng.random_ratio(1, 200) {
            return Some(Vec::new());
        }
        self.operations_left -= 1;
        let request = self.request(rng, false);
        let mut commands = request.encode();
        for command in &mut commands {
            if !matches!(&command[0][..], b"MULTI" | b"EXEC") && rng.random_ratio(1, 5) {
                *command = wrap_in_script(command, &[]);
            }
        }
        let mut history = self.history.borrow_mut();
        self.pending.extend(commands[1..].iter().map(|_| None).chain([Some(history.len())]));
        history.push(Operation::new(request, at * TICK_NS));
        Some(commands)
    }

    fn on_reply(&mut self, reply: Reply, at: u64) {
        match self.pending.pop_front().expect("a reply to a request") {
            Some(_) if matches!(&reply, Reply::Error(text) if text.starts_with("UNCERTAIN")) => {
                self.on_disconnect(at)
            }
            Some(number) => {
                self.history.borrow_mut()[number].response = Some((at * TICK_NS, reply))
            }
            None => assert!(matches!(reply, Reply::Simple(_)), "{reply:?}"),
        }
    }

    fn on_disconnect(&mut self, _: u64) {
        if self.is_clustered && !self.pending.is_empty() {
            // The search is exponential in the number of operations without a reply.
            self.operations_left /= 2;
        }
        self.pending.clear();
    }

    fn has_all_replies(&self) -> bool {
        self.pending.is_empty()
    }
}

fn check(seed: u64, sim_config: SimConfig) {
    let history = Rc::new(RefCell::new(Vec::new()));
    let mut node = Node::new(seed, sim_config);
    let keys: Vec<_> =
        (0..sim_config.shards).map(|s| key_on(sim_config.shards, s, "shared")).collect();
    for _ in 0..CLIENTS {
        node.connect(HistoryClient::new(keys.clone(), history.clone(), false));
    }
    node.run();
    assert_serializable_in_real_time(&history.borrow());
}

#[test]
fn history_is_serializable() {
    each_seed("histories", 120, |seed| {
        let shards = [4, 5][seed as usize % 2];
        check(seed, SimConfig { shards, ..SimConfig::default() });
    });
}

#[test]
fn history_is_serializable_with_killed_clients_and_full_lock_queues() {
    each_seed("killed clients", 120, |seed| {
        let kills = [0, 60, 150][seed as usize % 3];
        let waiters_max = [0, 1, 2, 4096][seed as usize / 3 % 4];
        check(seed, SimConfig { kills, waiters_max, ..SimConfig::default() });
    });
}
