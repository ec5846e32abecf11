//! Tests that a question about the node misses no command that was answered before it was sent, and none
//! of its own client's, although it reads what the shards have published.

use std::cell::Cell;
use std::collections::VecDeque;
use std::rc::Rc;

use rand::RngExt;
use rand::rngs::SmallRng;

use super::actor::{Actor, Argv, Reply, argv};
use super::node::{Node, SimConfig};
use super::seeds::each_seed;

const CLIENTS: usize = 4;

/// Questions, each with the text before a number that every `MSET` of two new keys raises by this much.
const QUESTIONS: [(&str, &str, u64); 4] = [
    ("INFO keyspace", "db0:keys=", 2),
    ("INFO persistence", "rdb_changes_since_last_save:", 2),
    ("INFO commandstats clients", "cmdstat_mset:calls=", 1),
    ("INFO all", "cmdstat_mset:calls=", 1),
];

enum Expected {
    Write,
    /// The number behind this text is at least that.
    AtLeast(&'static str, u64),
}

struct Asker {
    name: usize,
    requests_left: usize,
    /// Of a hundred requests.
    writes: u32,
    /// The writes of all clients that have their replies.
    answered: Rc<Cell<u64>>,
    expected: VecDeque<Expected>,
}

impl Actor for Asker {
    fn next_requests(&mut self, rng: &mut SmallRng, _: u64) -> Option<Vec<Argv>> {
        if self.requests_left == 0 {
            return None;
        }
        if !self.expected.is_empty() {
            return Some(Vec::new());
        }
        let mut writes = self.answered.get();
        let mut requests = Vec::new();
        for _ in 0..rng.random_range(1..=4).min(self.requests_left) {
            self.requests_left -= 1;
            if rng.random_ratio(self.writes, 100) {
                let key = format!("{}:{}", self.name, self.requests_left);
                requests.push(argv(&format!("MSET a{key} v b{key} v")));
                self.expected.push_back(Expected::Write);
                writes += 1;
            } else {
                let (request, field, each) = QUESTIONS[rng.random_range(0..QUESTIONS.len())];
                requests.push(argv(request));
                self.expected.push_back(Expected::AtLeast(field, each * writes));
            }
        }
        Some(requests)
    }

    fn on_reply(&mut self, reply: Reply, _: u64) {
        match (self.expected.pop_front().expect("a reply to a request"), reply) {
            (Expected::Write, reply) => {
                assert_eq!(reply, Reply::ok());
                self.answered.update(|writes| writes + 1);
            }
            (Expected::AtLeast(field, min), Reply::Bulk(text)) => {
                assert!(number(&text, field).unwrap_or(0) >= min, "{field}{min}: {text}");
                let clients = number(&text, "connected_clients:");
                assert!(clients.is_none_or(|it| it == CLIENTS as u64), "{text}");
            }
            (_, reply) => panic!("{reply:?}"),
        }
    }

    fn on_disconnect(&mut self, _: u64) {}

    fn has_all_replies(&self) -> bool {
        self.expected.is_empty()
    }
}

fn number(text: &str, field: &str) -> Option<u64> {
    text.split_once(field)?.1.split([',', '\r']).next()?.parse().ok()
}

/// Runs clients that write this often. Returns the batches that the shards have received.
fn run(seed: u64, shards: usize, requests: usize, writes: [u32; CLIENTS]) -> u64 {
    let mut node = Node::new(seed, SimConfig { shards, ..SimConfig::default() });
    let answered = Rc::new(Cell::new(0));
    for (name, writes) in writes.into_iter().enumerate() {
        let (answered, expected) = (answered.clone(), VecDeque::new());
        node.connect(Asker { name, requests_left: requests, writes, answered, expected });
    }
    node.run();
    node.turns.iter().map(|turn| turn.endpoint().received.batches).sum()
}

#[test]
fn a_question_sees_all_commands_that_precede_it() {
    each_seed("questions", 100, |seed| {
        run(seed, [4, 8, 1, 2][seed as usize % 4], 30, [0, 5, 20, 50]);
    });
}

#[test]
fn clients_that_only_ask_do_not_outdate_each_other() {
    const SHARDS: usize = 8;
    // At first, each client's shard asks all others.
    let batches: Vec<_> = (0..5).map(|seed| run(seed, SHARDS, 200, [0; CLIENTS])).collect();
    assert!(batches.iter().all(|it| *it <= 8 * (SHARDS * CLIENTS) as u64), "{batches:?}");
}
