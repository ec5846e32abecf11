//! Short random histories on a few keys, checked against the serial model.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::checker::assert_serializable;
use super::each_node;
use super::keys::{Keys, Placement, declare, pick, pick_two};
use super::node::Node;
use super::request::{Request, Step};

const REQUESTS_PER_CLIENT: usize = 5;
/// In seconds. The short ones race with pushes; the long one expires only on an idle node.
const TIMEOUTS: [&str; 4] = ["0.002", "0.01", "0.5", "0.5"];

/// Generates requests. Each seed has its own mix, because a bug that needs three particular
/// commands to meet is rare in a uniform one.
struct Workload {
    rng: SmallRng,
    placement: Placement,
    keys: Keys,
    /// The share of list commands, and of scripts and transactions, in eighths.
    list_eighths: u32,
    compound_eighths: u32,
    has_blocking: bool,
    /// Busy loops dominate the cost of a seed, so they are rationed.
    spins_left: u32,
    last_value: u32,
}

impl Workload {
    fn new(node: &mut Node, has_blocking: bool) -> Self {
        let placement = Placement::new(node);
        let mut rng = SmallRng::from_rng(&mut node.rng);
        // With a TTL, the parts of a write keep their locks until they have agreed on the time.
        node.query(&[format!("CONFIG SET default-ttl {}", pick(&[0, 0, 1_000_000], &mut rng))]);
        Self {
            keys: Keys::new(&placement, "", &mut rng),
            list_eighths: *pick(if has_blocking { &[6, 8, 8] } else { &[0, 3, 7] }, &mut rng),
            compound_eighths: *pick(&[0, 2, 5], &mut rng),
            spins_left: rng.random_range(0..=1),
            last_value: 0,
            has_blocking,
            placement,
            rng,
        }
    }

    /// Connects a client with random requests.
    fn connect(&mut self, node: &mut Node, pipeline_max: usize) -> usize {
        let mut requests = Vec::new();
        while requests.len() < REQUESTS_PER_CLIENT {
            self.add_request(&mut requests);
        }
        node.connect(self.placement.client_shard(&mut self.rng), requests, pipeline_max)
    }

    /// Connects a client that blocks, and runs the node until it has.
    fn connect_waiter(&mut self, node: &mut Node) -> usize {
        let timeout = pick(&["0", "0.5"], &mut self.rng);
        let mut requests = vec![self.blocking_command(timeout).into()];
        if *timeout != "0" {
            requests.push(self.command().into());
        }
        let client = node.connect(self.placement.client_shard(&mut self.rng), requests, 2);
        node.settle();
        client
    }

    fn add_request(&mut self, requests: &mut Vec<Request>) {
        if !self.rng.random_ratio(self.compound_eighths, 8) {
            return requests.push(self.command().into());
        }
        match self.rng.random_range(0..4) {
            0 => requests.push(self.transaction()),
            1 => {
                requests.push(self.watch_command().into());
                if self.rng.random() {
                    requests.push(self.command().into());
                }
                requests.push(self.transaction());
            }
            _ => requests.push(self.script()),
        }
    }

    fn watch_command(&mut self) -> String {
        let is_list = self.rng.random_ratio(self.list_eighths, 8);
        let keys = if is_list { &self.keys.lists } else { &self.keys.strings };
        let keys = pick_two(keys, &mut self.rng);
        format!("WATCH {}", keys[..self.rng.random_range(1..=2)].join(" "))
    }

    fn transaction(&mut self) -> Request {
        let count = self.rng.random_range(1..=4);
        let request = |_| match self.rng.random_ratio(1, 6) {
            true => self.script(),
            false => self.command().into(),
        };
        Request::Exec((0..count).map(request).collect())
    }

    fn script(&mut self) -> Request {
        let steps: Vec<Step> = (0..self.rng.random_range(1..=4)).map(|_| self.step()).collect();
        let commands = steps.iter().flat_map(|step| match step {
            Step::Call(command) => vec![command],
            Step::Branch { key, .. } => vec![key],
            Step::Pipe { from, to } => vec![from, to],
            Step::Spin => Vec::new(),
        });
        Request::Script { declared: declare(commands, &mut self.rng), steps }
    }

    fn step(&mut self) -> Step {
        match self.rng.random_range(0..8) {
            0 if self.spins_left > 0 => {
                self.spins_left -= 1;
                Step::Spin
            }
            1 | 2 => {
                let key = pick(&self.keys.strings, &mut self.rng).clone();
                Step::Branch { key, even: self.command(), odd: self.command() }
            }
            3 if self.list_eighths > 0 => {
                let [from, to] = pick_two(&self.keys.lists, &mut self.rng);
                Step::Pipe { from: format!("LPOP {from}"), to: format!("RPUSH {to}") }
            }
            _ => Step::Call(self.command()),
        }
    }

    fn command(&mut self) -> String {
        // Distinct values show which write a read has seen; both parities occur.
        self.last_value += 101;
        if self.rng.random_ratio(self.list_eighths, 8) {
            return self.list_command();
        }
        match self.rng.random_range(0..40) {
            0 => "DBSIZE".into(),
            1..7 => self.set_command(),
            _ => self.string_command(),
        }
    }

    fn string_command(&mut self) -> String {
        let [a, b] = pick_two(&self.keys.strings, &mut self.rng);
        let value = self.last_value;
        match self.rng.random_range(0..16) {
            0..3 => format!("GET {a}"),
            3..5 => format!("SET {a} {value}"),
            5 => format!("SET {a} {value} NX"),
            6..9 => format!("INCR {a}"),
            9 => format!("DEL {a} {b}"),
            10 => format!("MGET {a} {b}"),
            11 => format!("MGET {}", self.keys.strings.join(" ")),
            12 => format!("MSET {a} {value} {b} {value}"),
            13 => format!("MSETNX {a} {value} {b} {value}"),
            14 => format!("DEL {a}"),
            _ => format!("RENAME {a} {b}"),
        }
    }

    fn set_command(&mut self) -> String {
        let [a, b] = pick_two(&self.keys.sets, &mut self.rng);
        match self.rng.random_range(0..5) {
            0 | 1 => format!("SADD {a} {}", self.last_value),
            2 => format!("SCARD {a}"),
            _ => format!("SUNIONSTORE {} {a} {b}", pick(&self.keys.sets, &mut self.rng)),
        }
    }

    fn list_command(&mut self) -> String {
        if self.has_blocking && self.rng.random_ratio(1, 4) {
            let timeout = pick(&TIMEOUTS, &mut self.rng);
            return self.blocking_command(timeout);
        }
        let [a, b] = pick_two(&self.keys.lists, &mut self.rng);
        let value = self.last_value;
        match self.rng.random_range(0..13) {
            0..4 => format!("RPUSH {a} {value}"),
            4 => format!("RPUSH {a} {value} {}", value + 1),
            5..7 => format!("LPOP {a}"),
            7..9 => format!("LLEN {a}"),
            9..11 => format!("LMOVE {a} {b} LEFT RIGHT"),
            11 => format!("RENAME {a} {b}"),
            _ => format!("DEL {a}"),
        }
    }

    fn blocking_command(&mut self, timeout: &str) -> String {
        let [a, b] = pick_two(&self.keys.lists, &mut self.rng);
        match self.rng.random_range(0..3) {
            0 => format!("BLPOP {a} {timeout}"),
            1 => format!("BLPOP {a} {b} {timeout}"),
            _ => format!("BLMOVE {a} {b} LEFT RIGHT {timeout}"),
        }
    }
}

/// Blocks `waiters` clients one after the other, runs concurrent clients, and reads the final
/// state.
fn check(node: &mut Node, mut workload: Workload, waiters: usize, pipeline_max: usize) {
    let mut clients: Vec<_> = (0..waiters).map(|_| workload.connect_waiter(node)).collect();
    let count = node.rng.random_range(3..=5_usize).saturating_sub(waiters).max(2);
    clients.extend((0..count).map(|_| workload.connect(node, pipeline_max)));
    node.run();
    clients.push(node.run_client(&workload.keys.reads()));
    assert_serializable(node, &clients, &node.histories(&clients));
}

#[test]
pub(super) fn requests_are_strictly_serializable() {
    each_node("serializability", 400, |node| {
        let workload = Workload::new(node, false);
        check(node, workload, 0, 1);
    });
}

#[test]
pub(super) fn pipelined_requests_take_effect_in_program_order() {
    // Few seeds find a skipped batch (`planted.rs`).
    each_node("program order", 3000, |node| {
        let workload = Workload::new(node, false);
        let pipeline_max = node.rng.random_range(2..=REQUESTS_PER_CLIENT);
        check(node, workload, 0, pipeline_max);
    });
}

#[test]
pub(super) fn blocked_clients_are_served_in_order_by_the_commit() {
    each_node("blocked clients", 400, |node| {
        let workload = Workload::new(node, true);
        let waiters = node.rng.random_range(0..=3);
        let pipeline_max = node.rng.random_range(1..=REQUESTS_PER_CLIENT);
        check(node, workload, waiters, pipeline_max);
    });
}
