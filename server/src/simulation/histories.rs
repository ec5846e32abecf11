//! Tests that concurrent reads, writes and transactions are serializable.
//!
//! Clients use the same few keys, one on each shard, and record their requests and replies. Then
//! the test searches for a serial order that explains all replies.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use rand::Rng;
use rand::rngs::SmallRng;

use super::actor::{Actor, Argv, Reply, argv, wrap_in_script};
use super::node::{Node, SimConfig, key_on};
use super::seeds::each_seed;
use super::serial_order::{Event, Operation, is_serializable};

const CLIENTS: usize = 4;
const OPERATIONS: usize = 7;

/// A client that records its requests and replies.
pub(super) struct HistoryClient {
    keys: Vec<String>,
    /// Requests may fail, and those on all keys are atomic only within `EXEC`.
    is_clustered: bool,
    operations_left: usize,
    history: Rc<RefCell<Vec<Event>>>,
    /// For each outstanding reply, its index in the history, or `None` for MULTI and queued
    /// commands.
    pending: VecDeque<Option<usize>>,
}

impl HistoryClient {
    pub(super) fn new(
        keys: Vec<String>,
        history: Rc<RefCell<Vec<Event>>>,
        is_clustered: bool,
    ) -> Self {
        Self { keys, is_clustered, operations_left: OPERATIONS, history, pending: VecDeque::new() }
    }

    fn some_keys(&self, rng: &mut SmallRng) -> Vec<usize> {
        let mut keys: Vec<usize> = (0..self.keys.len()).collect();
        for at in (1..keys.len()).rev() {
            keys.swap(at, rng.random_range(0..=at));
        }
        keys.truncate(rng.random_range(2..=keys.len()));
        keys
    }

    fn operation(&self, rng: &mut SmallRng, within_exec: bool) -> Operation {
        let number = rng.random_range(1..1000);
        let keys = self.some_keys(rng);
        let pairs = || keys.iter().map(|key| (*key, number)).collect();
        match rng.random_range(0..if within_exec { 11 } else { 22 }) {
            0 | 1 => Operation::Get(keys[0]),
            2 | 3 => Operation::Set(keys[0], number),
            4 => Operation::Increment(keys[0]),
            5 => Operation::GetMany(keys),
            6 => Operation::SetMany(pairs()),
            7 => Operation::Delete(keys),
            8 if within_exec => Operation::Count,
            9 => Operation::Move(keys[0]),
            10 | 11 if self.is_clustered => Operation::GetMany(keys),
            10 => Operation::Swap,
            8 => Operation::SetIfNone(pairs()),
            11 if rng.random_ratio(1, 3) => Operation::Flush,
            11..14 => Operation::GetMany(keys),
            14..17 => Operation::Rename(keys[0], keys[1]),
            17 => Operation::Copy(keys[0], keys[1]),
            _ => {
                let count = rng.random_range(1..=4);
                Operation::Exec((0..count).map(|_| self.operation(rng, true)).collect())
            }
        }
    }

    /// Builds the request, sometimes wrapped in a script that declares no keys.
    fn encode(&self, operation: &Operation, rng: &mut SmallRng) -> Argv {
        let request = self.request(operation);
        let is_script = !matches!(operation, Operation::Exec(_)) && rng.random_ratio(1, 5);
        if is_script { wrap_in_script(&request, &[]) } else { request }
    }

    fn request(&self, operation: &Operation) -> Argv {
        let name = |key: &usize| self.keys[*key].clone();
        let names = |keys: &[usize]| keys.iter().map(name).collect::<Vec<_>>().join(" ");
        let pairs = |pairs: &[(usize, i64)]| {
            let pair = |(key, number): &(usize, i64)| format!("{} {number}", name(key));
            pairs.iter().map(pair).collect::<Vec<_>>().join(" ")
        };
        argv(&match operation {
            Operation::Get(key) => format!("GET {}", name(key)),
            Operation::Set(key, number) => format!("SET {} {number}", name(key)),
            Operation::Increment(key) => format!("INCR {}", name(key)),
            Operation::GetMany(keys) => format!("MGET {}", names(keys)),
            Operation::SetMany(written) => format!("MSET {}", pairs(written)),
            Operation::SetIfNone(written) => format!("MSETNX {}", pairs(written)),
            Operation::Delete(keys) => format!("DEL {}", names(keys)),
            Operation::Count => "DBSIZE".into(),
            Operation::Flush => "FLUSHALL".into(),
            Operation::Rename(from, to) => format!("RENAME {} {}", name(from), name(to)),
            Operation::Copy(from, to) => format!("COPY {} {}", name(from), name(to)),
            Operation::Move(key) => format!("MOVE {} 1", name(key)),
            Operation::Swap => "SWAPDB 0 1".into(),
            Operation::Exec(_) => "EXEC".into(),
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
        let operation = self.operation(rng, false);
        let mut out = Vec::new();
        if let Operation::Exec(operations) = &operation {
            out.push(argv("MULTI"));
            out.extend(operations.iter().map(|operation| self.encode(operation, rng)));
            self.pending.extend(out.iter().map(|_| None));
        }
        out.push(self.encode(&operation, rng));
        let mut history = self.history.borrow_mut();
        self.pending.push_back(Some(history.len()));
        history.push(Event { operation, invoked_at: at, response: None });
        Some(out)
    }

    fn on_reply(&mut self, reply: Reply, at: u64) {
        match self.pending.pop_front().expect("a reply to a request") {
            Some(_) if matches!(&reply, Reply::Error(text) if text.starts_with("UNCERTAIN")) => {
                self.on_disconnect(at)
            }
            Some(number) => self.history.borrow_mut()[number].response = Some((at, reply)),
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
    let events = history.borrow();
    assert!(is_serializable(&events, keys.len()), "no serial order explains {events:#?}");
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
