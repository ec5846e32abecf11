//! Tests that transactions are atomic: sums stay the same, keys written together never differ, and
//! no update is lost.

use rand::Rng;
use rand::rngs::SmallRng;

use super::actor::{Actor, Answer, Words, words};
use super::node::{Node, Weather, key_on};
use super::seeds::each_seed;
use crate::limits::KEYS_IN_ONE_PIECE_MAX;

const OPENING_BALANCE: i64 = 100;

/// Moves money from one key to another, without declaring either key.
const TRANSFER: &str = "local from, to = ARGV[1], ARGV[2]
    local function balance(key) return redis.call('get', key) or ARGV[3] end
    redis.call('set', from, balance(from) - 7)
    redis.call('set', to, balance(to) + 7)";
const AUDIT: &str = "local found = {}
    for at, key in ipairs(ARGV) do found[at] = redis.call('get', key) end
    return found";
const PAINT: &str = "for at = 2, #ARGV do redis.call('set', ARGV[at], ARGV[1]) end";

/// A request to run a script with these arguments.
fn evaluate(script: &str, args: &[String]) -> Words {
    let words = ["EVAL", script, "0"].into_iter().chain(args.iter().map(String::as_str));
    words.map(|word| word.as_bytes().to_vec()).collect()
}

/// Moves money between accounts with WATCH and EXEC or with scripts, and checks the total.
struct Teller {
    accounts: Vec<String>,
    rounds: usize,
    stage: Stage,
    to_say: Vec<Words>,
}

/// The reply that the client is waiting for.
#[derive(Clone, Copy)]
enum Stage {
    Idle,
    Audit,
    Watch { from: usize, to: usize },
    Balances { from: usize, to: usize },
    Rest { replies: usize },
}

impl Teller {
    fn begin(&mut self, rng: &mut SmallRng) {
        let accounts = &self.accounts;
        self.rounds -= 1;
        let from = rng.random_range(0..accounts.len());
        let to = (from + rng.random_range(1..accounts.len())) % accounts.len();
        let (stage, request) = match rng.random_range(0..6) {
            0 => (Stage::Audit, words(&format!("MGET {}", accounts.join(" ")))),
            1 => (Stage::Audit, evaluate(AUDIT, accounts)),
            2 | 3 => {
                let [from, to] = [from, to].map(|account| accounts[account].clone());
                let args = [from, to, OPENING_BALANCE.to_string()];
                (Stage::Rest { replies: 1 }, evaluate(TRANSFER, &args))
            }
            _ => {
                let request = format!("WATCH {} {}", accounts[from], accounts[to]);
                (Stage::Watch { from, to }, words(&request))
            }
        };
        (self.stage, self.to_say) = (stage, vec![request]);
    }

    fn transfer(&mut self, from: usize, to: usize, balances: &[i64]) {
        let set = |account: usize, amount: i64| {
            words(&format!("SET {} {amount}", self.accounts[account]))
        };
        let (less, more) = (set(from, balances[0] - 7), set(to, balances[1] + 7));
        self.to_say = vec![words("MULTI"), less, more, words("EXEC")];
        self.stage = Stage::Rest { replies: 4 };
    }
}

fn balances(answer: &Answer) -> Vec<i64> {
    let Answer::Array(answers) = answer else {
        panic!("expected an array of balances: {answer:?}")
    };
    let balance = |answer: &Answer| match answer {
        Answer::Null => OPENING_BALANCE,
        Answer::Bulk(text) => text.parse().expect("an amount"),
        other => panic!("expected a balance: {other:?}"),
    };
    answers.iter().map(balance).collect()
}

impl Actor for Teller {
    fn speak(&mut self, rng: &mut SmallRng, _: u64) -> Option<Vec<Words>> {
        if matches!(self.stage, Stage::Idle) {
            if self.rounds == 0 {
                return None;
            }
            self.begin(rng);
        }
        Some(std::mem::take(&mut self.to_say))
    }

    fn hear(&mut self, answer: Answer, _: u64) {
        self.stage = match self.stage {
            Stage::Idle => panic!("unexpected reply: {answer:?}"),
            Stage::Audit | Stage::Watch { .. } if answer.is_error() => Stage::Idle,
            Stage::Audit => {
                let sum: i64 = balances(&answer).iter().sum();
                assert_eq!(sum, OPENING_BALANCE * self.accounts.len() as i64, "{answer:?}");
                Stage::Idle
            }
            Stage::Watch { from, to } => {
                let accounts = &self.accounts;
                self.to_say = vec![words(&format!("MGET {} {}", accounts[from], accounts[to]))];
                Stage::Balances { from, to }
            }
            Stage::Balances { .. } if answer.is_error() => {
                self.to_say = vec![words("UNWATCH")];
                Stage::Rest { replies: 1 }
            }
            Stage::Balances { from, to } => return self.transfer(from, to, &balances(&answer)),
            Stage::Rest { replies: 1 } => Stage::Idle,
            Stage::Rest { replies } => Stage::Rest { replies: replies - 1 },
        };
    }

    fn cut_off(&mut self, _: u64) {
        self.stage = Stage::Idle;
        self.to_say.clear();
    }

    fn satisfied(&self) -> bool {
        matches!(self.stage, Stage::Idle) || !self.to_say.is_empty()
    }
}

/// Sets all keys to the same value with various commands, and checks that they never differ.
struct Painter {
    name: usize,
    keys: Vec<String>,
    rounds: usize,
    /// For each outstanding reply, whether it contains the values.
    awaited: Vec<bool>,
}

impl Painter {
    fn requests(&self, rng: &mut SmallRng) -> Vec<Words> {
        let mut keys = self.keys.clone();
        for at in (1..keys.len()).rev() {
            keys.swap(at, rng.random_range(0..=at));
        }
        let colour = format!("{}.{}", self.name, self.rounds);
        let pairs =
            || keys.iter().map(|key| format!("{key} {colour}")).collect::<Vec<_>>().join(" ");
        match rng.random_range(0..10) {
            0 => vec![words(&format!("MSET {}", pairs()))],
            8 => vec![evaluate(PAINT, &[vec![colour], keys].concat())],
            9 => vec![evaluate(AUDIT, &keys)],
            1 => vec![words(&format!("DEL {}", keys.join(" ")))],
            2 => vec![words(&format!("MSETNX {}", pairs()))],
            3 | 4 => {
                let sets = keys.iter().map(|key| words(&format!("SET {key} {colour}")));
                let multi = std::iter::once(words("MULTI"));
                multi.chain(sets).chain([words("EXEC")]).collect()
            }
            _ => vec![words(&format!("MGET {}", keys.join(" ")))],
        }
    }
}

impl Actor for Painter {
    fn speak(&mut self, rng: &mut SmallRng, _: u64) -> Option<Vec<Words>> {
        if self.rounds == 0 {
            return None;
        }
        if self.awaited.len() > 12 {
            return Some(Vec::new());
        }
        self.rounds -= 1;
        let requests = self.requests(rng);
        let shows =
            |it: &Words| it[0] == b"MGET" || it.get(1).is_some_and(|it| it == AUDIT.as_bytes());
        self.awaited.extend(requests.iter().map(shows));
        Some(requests)
    }

    fn hear(&mut self, answer: Answer, _: u64) {
        let shows_colours = self.awaited.remove(0);
        if let Answer::Array(colours) = &answer
            && shows_colours
        {
            assert!(
                colours.iter().all(|colour| *colour == colours[0]),
                "values differ: {colours:?}"
            );
        }
    }

    fn cut_off(&mut self, _: u64) {
        self.awaited.clear();
    }

    fn satisfied(&self) -> bool {
        self.awaited.is_empty()
    }
}

/// Either increments all keys with one MSET, or reads single keys and checks that the count never
/// decreases.
struct Counter {
    keys: Vec<String>,
    writes: bool,
    rounds: usize,
    count: i64,
    waits: bool,
}

impl Actor for Counter {
    fn speak(&mut self, rng: &mut SmallRng, _: u64) -> Option<Vec<Words>> {
        self.rounds = self.rounds.checked_sub(usize::from(!self.waits))?;
        if std::mem::replace(&mut self.waits, true) {
            return Some(Vec::new());
        }
        if !self.writes {
            let key = &self.keys[rng.random_range(0..self.keys.len())];
            return Some(vec![words(&format!("INCRBY {key} 0"))]);
        }
        self.count += 1;
        let pairs: String = self.keys.iter().map(|key| format!(" {key} {}", self.count)).collect();
        Some(vec![words(&format!("MSET{pairs}"))])
    }

    fn hear(&mut self, answer: Answer, _: u64) {
        self.waits = false;
        if let Answer::Integer(count) = answer {
            assert!(count >= self.count, "{count} after {}", self.count);
            self.count = count;
        }
    }

    fn cut_off(&mut self, _: u64) {
        self.waits = false;
    }

    fn satisfied(&self) -> bool {
        !self.waits
    }
}

/// Varies the shard count, the rate of client kills and the capacity of the lock queue.
fn weather(seed: u64) -> Weather {
    let kills = [0, 50][seed as usize % 2];
    let waiters_max = [4096, 2, 0][seed as usize / 2 % 3];
    let shards = [4, 6][seed as usize / 6 % 2];
    Weather { shards, kills, waiters_max, half_closes: 5, ..Weather::default() }
}

#[test]
fn transfers_preserve_the_total() {
    each_seed("transfers", 600, |seed| {
        let weather = weather(seed);
        let mut node = Node::new(seed, weather);
        let account = |n: usize| key_on(weather.shards, n, "account");
        let accounts: Vec<_> = (0..weather.shards).map(account).collect();
        for _ in 0..5 {
            let accounts = accounts.clone();
            node.connect(Teller { accounts, rounds: 12, stage: Stage::Idle, to_say: Vec::new() });
        }
        node.run();
    });
}

#[test]
fn multi_key_writes_are_atomic() {
    each_seed("multi-key writes", 600, |seed| {
        let weather = weather(seed);
        let mut node = Node::new(seed, weather);
        let key = |n: usize| key_on(weather.shards, n, "colour");
        let keys: Vec<_> = (0..weather.shards).map(key).collect();
        for name in 0..5 {
            node.connect(Painter { name, keys: keys.clone(), rounds: 25, awaited: Vec::new() });
        }
        node.run();
    });
}

#[test]
fn large_mset_is_never_partially_visible() {
    each_seed("counters", 60, |seed| {
        let shards = [1, 2, 4][seed as usize % 3];
        let mut node = Node::new(seed, Weather { shards, ..Weather::default() });
        let keys: Vec<_> = (0..3 * KEYS_IN_ONE_PIECE_MAX).map(|n| n.to_string()).collect();
        for (writes, rounds) in [(true, 6), (false, 300), (false, 300)] {
            node.connect(Counter { keys: keys.clone(), writes, rounds, count: 0, waits: false });
        }
        node.run();
    });
}

#[test]
fn shutdown_leaves_no_partial_transaction() {
    each_seed("shutdowns", 600, |seed| {
        let weather = weather(seed);
        let mut node = Node::new(seed, weather);
        let key = |n: usize| key_on(weather.shards, n, "colour");
        let keys: Vec<_> = (0..weather.shards).map(key).collect();
        for name in 0..5 {
            node.connect(Painter { name, keys: keys.clone(), rounds: 25, awaited: Vec::new() });
        }
        for _ in 0..node.rng.random_range(0..2000) {
            node.step();
        }
        node.stop();
        let colours = node.shards().zip(&keys).map(|(shard, key)| {
            let slot = velodrome_ring::slot(key.as_bytes());
            let key = shard.engine.hasher().key(0, slot, key.as_bytes());
            shard
                .engine
                .peek(&key, shard.moment.now_ms)
                .map(|item| item.value.as_bytes().into_owned())
        });
        let colours: Vec<_> = colours.collect();
        assert!(colours.iter().all(|colour| *colour == colours[0]), "values differ: {colours:?}");
    });
}
