//! Tests that client-side caches never keep a stale value.
//!
//! The clients read and write a few keys, on one node or on a cluster with faults. They follow the
//! CLIENT TRACKING protocol: cache each value read, and drop it on invalidation. Once the system is
//! idle, every cached value must match the stored one.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};

use rand::Rng;
use rand::rngs::SmallRng;

use super::actor::{Actor, Answer, Words, words};
use super::cluster::{Items, World, items};
use super::node::{Node, Weather};
use super::seeds::each_seed;

const CLIENTS: usize = 5;
const REQUESTS: usize = 40;
const KEYS: usize = 8;
/// Within this time an expired key is removed and its invalidations are sent.
const EXPIRY_MS_MAX: u64 = 2_200;

/// The request that an outstanding reply belongs to.
enum Awaited {
    Nothing,
    Read(Vec<String>),
    Written(String),
}

/// A client with a near cache.
struct Keeper {
    options: &'static str,
    is_new: bool,
    left: usize,
    awaited: VecDeque<Awaited>,
    /// `None` for a key that does not exist.
    cache: BTreeMap<String, Option<String>>,
}

impl Keeper {
    fn new(number: usize) -> Self {
        let options = ["", "", " NOLOOP", " BCAST", " BCAST PREFIX key:1 PREFIX key:2 NOLOOP"];
        Self {
            options: options[number % options.len()],
            is_new: true,
            left: REQUESTS,
            awaited: VecDeque::new(),
            cache: BTreeMap::new(),
        }
    }

    /// Whether this client receives invalidations for the key.
    fn may_keep(&self, key: &str) -> bool {
        !self.options.contains("PREFIX") || key.starts_with("key:1") || key.starts_with("key:2")
    }

    fn request(&mut self, rng: &mut SmallRng) -> Vec<Words> {
        let mut key = || format!("key:{}", rng.random_range(0..KEYS));
        let (one, other) = (key(), key());
        let read =
            |keys: &[&String]| Awaited::Read(keys.iter().map(|key| key.to_string()).collect());
        match rng.random_range(0..12) {
            0..5 => {
                self.awaited.push_back(read(&[&one]));
                vec![words(&format!("GET {one}"))]
            }
            5 | 6 => {
                self.awaited.push_back(read(&[&one, &other]));
                vec![words(&format!("MGET {one} {other}"))]
            }
            7 => {
                let nothing = || Awaited::Nothing;
                self.awaited.extend([nothing(), nothing(), read(&[&one])]);
                vec![words("MULTI"), words(&format!("GET {one}")), words("EXEC")]
            }
            kind => {
                self.awaited.push_back(Awaited::Written(one.clone()));
                let number = rng.random_range(0..1000);
                vec![words(&match kind {
                    8 => format!("DEL {one}"),
                    9 => format!("SET {one} {number} PX {}", rng.random_range(1..40)),
                    _ => format!("SET {one} {number}"),
                })]
            }
        }
    }

    fn keep(&mut self, key: String, answer: Answer) {
        let value = match answer {
            Answer::Bulk(value) => Some(value),
            Answer::Null => None,
            // Errors are not cached.
            _ => return,
        };
        if self.may_keep(&key) {
            self.cache.insert(key, value);
        }
    }

    /// Compares every cached value with the stored one. Returns the number of cached keys.
    fn check(&self, truth: &Items) -> usize {
        for (key, value) in &self.cache {
            let place = (velodrome_ring::slot(key.as_bytes()), key.as_bytes().to_vec());
            let found = truth.get(&place).map(|value| String::from_utf8_lossy(value).into_owned());
            assert_eq!(*value, found, "{key} is stale at a client with {:?}", self.options);
        }
        self.cache.len()
    }
}

impl Actor for Keeper {
    fn speak(&mut self, rng: &mut SmallRng, _: u64) -> Option<Vec<Words>> {
        if std::mem::take(&mut self.is_new) {
            self.awaited.extend([Awaited::Nothing, Awaited::Nothing]);
            return Some(vec![
                words("HELLO 3"),
                words(&format!("CLIENT TRACKING ON{}", self.options)),
            ]);
        }
        if self.left == 0 {
            return None;
        }
        let mut said = Vec::new();
        for _ in 0..rng.random_range(1..=4).min(self.left) {
            said.extend(self.request(rng));
            self.left -= 1;
        }
        Some(said)
    }

    fn hear(&mut self, answer: Answer, _: u64) {
        if let Answer::Push(parts) = answer {
            return match parts.last() {
                Some(Answer::Array(keys)) => {
                    for key in keys {
                        let Answer::Bulk(key) = key else { panic!("expected a key: {key:?}") };
                        self.cache.remove(key);
                    }
                }
                _ => self.cache.clear(),
            };
        }
        match self.awaited.pop_front().expect("a reply to a request") {
            Awaited::Nothing => {}
            // A client invalidates its own writes, since NOLOOP suppresses the message.
            Awaited::Written(key) => drop(self.cache.remove(&key)),
            Awaited::Read(keys) => match answer {
                Answer::Array(values) => {
                    keys.into_iter().zip(values).for_each(|(key, value)| self.keep(key, value));
                }
                value => keys.into_iter().for_each(|key| self.keep(key, value.clone())),
            },
        }
    }

    fn cut_off(&mut self, _: u64) {
        self.awaited.clear();
        self.cache.clear();
        self.is_new = true;
    }

    fn satisfied(&self) -> bool {
        self.awaited.is_empty()
    }
}

#[test]
fn no_stale_value_is_cached_on_a_standalone_node() {
    let kept = Cell::new(0);
    each_seed("near_caches", 60, |seed| {
        let mut node = Node::new(seed, Weather { kills: 5, ..Weather::default() });
        (0..CLIENTS).for_each(|number| node.connect(Keeper::new(number)));
        node.work();
        node.pass(EXPIRY_MS_MAX);
        let truth = items(&mut node.turns);
        let all = node.clients.iter().map(|client| client.actor.check(&truth));
        kept.set(kept.get() + all.sum::<usize>());
        node.run();
    });
    assert!(kept.get() > 0, "a test of empty caches proves nothing");
}

#[test]
fn no_stale_value_is_cached_under_cluster_faults() {
    let kept = Cell::new(0);
    each_seed("near_caches_cluster", 20, |seed| {
        let mut world = World::new(seed);
        world.run_until("cluster formation", World::is_whole);
        (0..CLIENTS).for_each(|number| world.connect(Keeper::new(number)));
        world.work_amid_troubles(6_000);
        let done = |world: &World<Keeper>| {
            world.clients.iter().all(|(_, client)| client.done && client.actor.satisfied())
        };
        world.run_until("the clients to finish", done);
        world.run_until("recovery", World::is_whole);
        let settled_ms = world.now_ms + 3_000;
        world.run_until("replicas to settle", |world| world.now_ms >= settled_ms);
        let truth = (0..world.nodes.len()).fold(Items::new(), |mut all, at| {
            all.append(&mut world.items(at));
            all
        });
        let all = world.clients.iter().map(|(_, client)| client.actor.check(&truth));
        kept.set(kept.get() + all.sum::<usize>());
    });
    assert!(kept.get() > 0, "a test of empty caches proves nothing");
}
