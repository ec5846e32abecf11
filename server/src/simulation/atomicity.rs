//! Tests that transactions are atomic: sums stay the same, keys written together never differ, and
//! no update is lost.

use rand::RngExt;
use rand::rngs::SmallRng;

use super::actor::{Actor, Argv, Reply, argv};
use super::node::{Node, SimConfig, key_on};
use super::seeds::each_seed;
use crate::limits::KEYS_PER_OP_MAX;

const OPENING_BALANCE: i64 = 100;

/// Moves money from one key to another, without declaring either key.
const TRANSFER: &str = "local from, to = ARGV[1], ARGV[2]
    local function balance(key) return redis.call('get', key) or ARGV[3] end
    redis.call('set', from, balance(from) - 7)
    redis.call('set', to, balance(to) + 7)";
const AUDIT: &str = "local found = {}
    for at, key in ipairs(ARGV) do found[at] = redis.call('get', key) end
    return found";
const SET_ALL: &str = "for at = 2, #ARGV do redis.call('set', ARGV[at], ARGV[1]) end";

/// A request to run a script with these arguments.
fn eval_request(script: &str, args: &[String]) -> Argv {
    let args = ["EVAL", script, "0"].into_iter().chain(args.iter().map(String::as_str));
    args.map(|word| word.as_bytes().to_vec()).collect()
}

/// Moves money between accounts with WATCH and EXEC or with scripts, and checks the total.
struct TransferClient {
    accounts: Vec<String>,
    rounds: usize,
    phase: Phase,
    to_send: Vec<Argv>,
}

/// The reply that the client is waiting for.
#[derive(Clone, Copy)]
enum Phase {
    Idle,
    Audit,
    Watch { from: usize, to: usize },
    Balances { from: usize, to: usize },
    Draining { replies: usize },
}

impl TransferClient {
    fn begin(&mut self, rng: &mut SmallRng) {
        let accounts = &self.accounts;
        self.rounds -= 1;
        let from = rng.random_range(0..accounts.len());
        let to = (from + rng.random_range(1..accounts.len())) % accounts.len();
        let (phase, request) = match rng.random_range(0..6) {
            0 => (Phase::Audit, argv(&format!("MGET {}", accounts.join(" ")))),
            1 => (Phase::Audit, eval_request(AUDIT, accounts)),
            2 | 3 => {
                let [from, to] = [from, to].map(|account| accounts[account].clone());
                let args = [from, to, OPENING_BALANCE.to_string()];
                (Phase::Draining { replies: 1 }, eval_request(TRANSFER, &args))
            }
            _ => {
                let request = format!("WATCH {} {}", accounts[from], accounts[to]);
                (Phase::Watch { from, to }, argv(&request))
            }
        };
        (self.phase, self.to_send) = (phase, vec![request]);
    }

    fn transfer(&mut self, from: usize, to: usize, balances: &[i64]) {
        let set =
            |account: usize, amount: i64| argv(&format!("SET {} {amount}", self.accounts[account]));
        let debit = set(from, balances[0] - 7);
        let credit = set(to, balances[1] + 7);
        self.to_send = vec![argv("MULTI"), debit, credit, argv("EXEC")];
        self.phase = Phase::Draining { replies: 4 };
    }
}

fn balances(reply: &Reply) -> Vec<i64> {
    let Reply::Array(replies) = reply else { panic!("expected an array of balances: {reply:?}") };
    let balance = |reply: &Reply| match reply {
        Reply::Null => OPENING_BALANCE,
        Reply::Bulk(text) => text.parse().expect("an amount"),
        other => panic!("expected a balance: {other:?}"),
    };
    replies.iter().map(balance).collect()
}

impl Actor for TransferClient {
    fn next_requests(&mut self, rng: &mut SmallRng, _: u64) -> Option<Vec<Argv>> {
        if matches!(self.phase, Phase::Idle) {
            if self.rounds == 0 {
                return None;
            }
            self.begin(rng);
        }
        Some(std::mem::take(&mut self.to_send))
    }

    fn on_reply(&mut self, reply: Reply, _: u64) {
        self.phase = match self.phase {
            Phase::Idle => panic!("unexpected reply: {reply:?}"),
            Phase::Audit | Phase::Watch { .. } if reply.is_error() => Phase::Idle,
            Phase::Audit => {
                let sum: i64 = balances(&reply).iter().sum();
                assert_eq!(sum, OPENING_BALANCE * self.accounts.len() as i64, "{reply:?}");
                Phase::Idle
            }
            Phase::Watch { from, to } => {
                let accounts = &self.accounts;
                self.to_send = vec![argv(&format!("MGET {} {}", accounts[from], accounts[to]))];
                Phase::Balances { from, to }
            }
            Phase::Balances { .. } if reply.is_error() => {
                self.to_send = vec![argv("UNWATCH")];
                Phase::Draining { replies: 1 }
            }
            Phase::Balances { from, to } => return self.transfer(from, to, &balances(&reply)),
            Phase::Draining { replies: 1 } => Phase::Idle,
            Phase::Draining { replies } => Phase::Draining { replies: replies - 1 },
        };
    }

    fn on_disconnect(&mut self, _: u64) {
        self.phase = Phase::Idle;
        self.to_send.clear();
    }

    fn has_all_replies(&self) -> bool {
        matches!(self.phase, Phase::Idle) || !self.to_send.is_empty()
    }
}

/// Sets all keys to the same value with various commands, and checks that they never differ.
struct MultiKeyWriter {
    id: usize,
    keys: Vec<String>,
    rounds: usize,
    /// For each outstanding reply, whether it contains the values.
    pending: Vec<bool>,
}

impl MultiKeyWriter {
    fn requests(&self, rng: &mut SmallRng) -> Vec<Argv> {
        let mut keys = self.keys.clone();
        for at in (1..keys.len()).rev() {
            keys.swap(at, rng.random_range(0..=at));
        }
        let value = format!("{}.{}", self.id, self.rounds);
        let pairs =
            || keys.iter().map(|key| format!("{key} {value}")).collect::<Vec<_>>().join(" ");
        match rng.random_range(0..10) {
            0 => vec![argv(&format!("MSET {}", pairs()))],
            8 => vec![eval_request(SET_ALL, &[vec![value], keys].concat())],
            9 => vec![eval_request(AUDIT, &keys)],
            1 => vec![argv(&format!("DEL {}", keys.join(" ")))],
            2 => vec![argv(&format!("MSETNX {}", pairs()))],
            3 | 4 => {
                let sets = keys.iter().map(|key| argv(&format!("SET {key} {value}")));
                let multi = std::iter::once(argv("MULTI"));
                multi.chain(sets).chain([argv("EXEC")]).collect()
            }
            _ => vec![argv(&format!("MGET {}", keys.join(" ")))],
        }
    }
}

impl Actor for MultiKeyWriter {
    fn next_requests(&mut self, rng: &mut SmallRng, _: u64) -> Option<Vec<Argv>> {
        if self.rounds == 0 {
            return None;
        }
        if self.pending.len() > 12 {
            return Some(Vec::new());
        }
        self.rounds -= 1;
        let requests = self.requests(rng);
        let reads_values =
            |it: &Argv| it[0] == b"MGET" || it.get(1).is_some_and(|it| it == AUDIT.as_bytes());
        self.pending.extend(requests.iter().map(reads_values));
        Some(requests)
    }

    fn on_reply(&mut self, reply: Reply, _: u64) {
        let has_values = self.pending.remove(0);
        if let Reply::Array(values) = &reply
            && has_values
        {
            assert!(values.iter().all(|value| *value == values[0]), "values differ: {values:?}");
        }
    }

    fn on_disconnect(&mut self, _: u64) {
        self.pending.clear();
    }

    fn has_all_replies(&self) -> bool {
        self.pending.is_empty()
    }
}

/// Either increments all keys with one MSET, or reads single keys and checks that the count never
/// decreases.
struct Counter {
    keys: Vec<String>,
    writes: bool,
    rounds: usize,
    count: i64,
    is_waiting: bool,
}

impl Actor for Counter {
    fn next_requests(&mut self, rng: &mut SmallRng, _: u64) -> Option<Vec<Argv>> {
        self.rounds = self.rounds.checked_sub(usize::from(!self.is_waiting))?;
        if std::mem::replace(&mut self.is_waiting, true) {
            return Some(Vec::new());
        }
        if !self.writes {
            let key = &self.keys[rng.random_range(0..self.keys.len())];
            return Some(vec![argv(&format!("INCRBY {key} 0"))]);
        }
        self.count += 1;
        let pairs: String = self.keys.iter().map(|key| format!(" {key} {}", self.count)).collect();
        Some(vec![argv(&format!("MSET{pairs}"))])
    }

    fn on_reply(&mut self, reply: Reply, _: u64) {
        self.is_waiting = false;
        if let Reply::Integer(count) = reply {
            assert!(count >= self.count, "{count} after {}", self.count);
            self.count = count;
        }
    }

    fn on_disconnect(&mut self, _: u64) {
        self.is_waiting = false;
    }

    fn has_all_replies(&self) -> bool {
        !self.is_waiting
    }
}

/// Varies the shard count, the rate of client kills and the capacity of the lock queue.
fn sim_config(seed: u64) -> SimConfig {
    let kills = [0, 50][seed as usize % 2];
    let waiters_max = [4096, 2, 0][seed as usize / 2 % 3];
    let shards = [4, 6][seed as usize / 6 % 2];
    SimConfig { shards, kills, waiters_max, half_closes: 5, ..SimConfig::default() }
}

#[test]
fn transfers_preserve_the_total() {
    each_seed("transfers", 200, |seed| {
        let sim_config = sim_config(seed);
        let mut node = Node::new(seed, sim_config);
        let account = |n: usize| key_on(sim_config.shards, n, "account");
        let accounts: Vec<_> = (0..sim_config.shards).map(account).collect();
        for _ in 0..5 {
            let accounts = accounts.clone();
            node.connect(TransferClient {
                accounts,
                rounds: 12,
                phase: Phase::Idle,
                to_send: Vec::new(),
            });
        }
        node.run();
    });
}

#[test]
fn multi_key_writes_are_atomic() {
    each_seed("multi-key writes", 200, |seed| {
        let sim_config = sim_config(seed);
        let mut node = Node::new(seed, sim_config);
        let key = |n: usize| key_on(sim_config.shards, n, "colour");
        let keys: Vec<_> = (0..sim_config.shards).map(key).collect();
        for id in 0..5 {
            node.connect(MultiKeyWriter {
                id,
                keys: keys.clone(),
                rounds: 25,
                pending: Vec::new(),
            });
        }
        node.run();
    });
}

#[test]
fn large_mset_is_never_partially_visible() {
    each_seed("counters", 60, |seed| {
        let shards = [1, 2, 4][seed as usize % 3];
        let mut node = Node::new(seed, SimConfig { shards, ..SimConfig::default() });
        let keys: Vec<_> = (0..3 * KEYS_PER_OP_MAX).map(|n| n.to_string()).collect();
        for (writes, rounds) in [(true, 6), (false, 300), (false, 300)] {
            node.connect(Counter {
                keys: keys.clone(),
                writes,
                rounds,
                count: 0,
                is_waiting: false,
            });
        }
        node.run();
    });
}

#[test]
fn shutdown_leaves_no_partial_transaction() {
    each_seed("shutdowns", 300, |seed| {
        let sim_config = sim_config(seed);
        let mut node = Node::new(seed, sim_config);
        let key = |n: usize| key_on(sim_config.shards, n, "colour");
        let keys: Vec<_> = (0..sim_config.shards).map(key).collect();
        for id in 0..5 {
            node.connect(MultiKeyWriter {
                id,
                keys: keys.clone(),
                rounds: 25,
                pending: Vec::new(),
            });
        }
        for _ in 0..node.rng.random_range(0..2000) {
            node.step();
        }
        node.stop();
        let values = node.shards().zip(&keys).map(|(shard, key)| {
            let slot = velodrome_ring::key_slot(key.as_bytes());
            let key = shard.store.engine().hasher().key(0, slot, key.as_bytes());
            shard
                .store
                .engine()
                .peek(&key, shard.env.ctx.now_ms)
                .map(|item| item.value.as_bytes().into_owned())
        });
        let values: Vec<_> = values.collect();
        assert!(values.iter().all(|value| *value == values[0]), "values differ: {values:?}");
    });
}
