//! Tests that client-side caches never keep a stale value.
//!
//! The clients read and write a few keys, on one node or on a cluster with faults. They follow the
//! CLIENT TRACKING protocol: cache each value read, and drop it on invalidation. Once the system is
//! idle, every cached value must match the stored one.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};

use rand::RngExt;
use rand::rngs::SmallRng;

use super::actor::{Actor, Argv, Reply, argv};
use super::cluster::{Items, SimCluster, items};
use super::node::{Node, SimConfig};
use super::seeds::each_seed;

const CLIENTS: usize = 5;
const REQUESTS: usize = 40;
const KEYS: usize = 8;
/// Within this time an expired key is removed and its invalidations are sent.
const EXPIRY_MS_MAX: u64 = 2_200;

/// The request that an outstanding reply belongs to.
enum PendingReply {
    Nothing,
    Read(Vec<String>),
    Written(String),
}

/// A client with a near cache.
struct CachingClient {
    options: &'static str,
    is_new: bool,
    requests_left: usize,
    pending: VecDeque<PendingReply>,
    /// `None` for a key that does not exist.
    cache: BTreeMap<String, Option<String>>,
}

impl CachingClient {
    fn new(number: usize) -> Self {
        let options = ["", "", " NOLOOP", " BCAST", " BCAST PREFIX key:1 PREFIX key:2 NOLOOP"];
        Self {
            options: options[number % options.len()],
            is_new: true,
            requests_left: REQUESTS,
            pending: VecDeque::new(),
            cache: BTreeMap::new(),
        }
    }

    /// Whether this client receives invalidations for the key.
    fn may_cache(&self, key: &str) -> bool {
        !self.options.contains("PREFIX") || key.starts_with("key:1") || key.starts_with("key:2")
    }

    fn request(&mut self, rng: &mut SmallRng) -> Vec<Argv> {
        let mut key = || format!("key:{}", rng.random_range(0..KEYS));
        let one = key();
        let other = key();
        let read =
            |keys: &[&String]| PendingReply::Read(keys.iter().map(|key| key.to_string()).collect());
        match rng.random_range(0..12) {
            0..5 => {
                self.pending.push_back(read(&[&one]));
                vec![argv(&format!("GET {one}"))]
            }
            5 | 6 => {
                self.pending.push_back(read(&[&one, &other]));
                vec![argv(&format!("MGET {one} {other}"))]
            }
            7 => {
                let nothing = || PendingReply::Nothing;
                self.pending.extend([nothing(), nothing(), read(&[&one])]);
                vec![argv("MULTI"), argv(&format!("GET {one}")), argv("EXEC")]
            }
            kind => {
                self.pending.push_back(PendingReply::Written(one.clone()));
                let number = rng.random_range(0..1000);
                vec![argv(&match kind {
                    8 => format!("DEL {one}"),
                    9 => format!("SET {one} {number} PX {}", rng.random_range(1..40)),
                    _ => format!("SET {one} {number}"),
                })]
            }
        }
    }

    fn store(&mut self, key: String, reply: Reply) {
        let value = match reply {
            Reply::Bulk(value) => Some(value),
            Reply::Null => None,
            // Errors are not cached.
            _ => return,
        };
        if self.may_cache(&key) {
            self.cache.insert(key, value);
        }
    }

    /// Compares every cached value with the stored one. Returns the number of cached keys.
    fn check(&self, stored: &Items) -> usize {
        for (key, value) in &self.cache {
            let item_key = (velodrome_ring::key_slot(key.as_bytes()), key.as_bytes().to_vec());
            let found =
                stored.get(&item_key).map(|value| String::from_utf8_lossy(value).into_owned());
            assert_eq!(*value, found, "{key} is stale at a client with {:?}", self.options);
        }
        self.cache.len()
    }
}

impl Actor for CachingClient {
    fn next_requests(&mut self, rng: &mut SmallRng, _: u64) -> Option<Vec<Argv>> {
        if std::mem::take(&mut self.is_new) {
            self.pending.extend([PendingReply::Nothing, PendingReply::Nothing]);
            return Some(vec![
                argv("HELLO 3"),
                argv(&format!("CLIENT TRACKING ON{}", self.options)),
            ]);
        }
        if self.requests_left == 0 {
            return None;
        }
        let mut sent = Vec::new();
        for _ in 0..rng.random_range(1..=4).min(self.requests_left) {
            sent.extend(self.request(rng));
            self.requests_left -= 1;
        }
        Some(sent)
    }

    fn on_reply(&mut self, reply: Reply, _: u64) {
        if let Reply::Push(parts) = reply {
            return match parts.last() {
                Some(Reply::Array(keys)) => {
                    for key in keys {
                        let Reply::Bulk(key) = key else { panic!("expected a key: {key:?}") };
                        self.cache.remove(key);
                    }
                }
                _ => self.cache.clear(),
            };
        }
        match self.pending.pop_front().expect("a reply to a request") {
            PendingReply::Nothing => {}
            // A client invalidates its own writes, since NOLOOP suppresses the message.
            PendingReply::Written(key) => drop(self.cache.remove(&key)),
            PendingReply::Read(keys) => match reply {
                Reply::Array(values) => {
                    keys.into_iter().zip(values).for_each(|(key, value)| self.store(key, value));
                }
                value => keys.into_iter().for_each(|key| self.store(key, value.clone())),
            },
        }
    }

    fn on_disconnect(&mut self, _: u64) {
        self.pending.clear();
        self.cache.clear();
        self.is_new = true;
    }

    fn has_all_replies(&self) -> bool {
        self.pending.is_empty()
    }
}

#[test]
fn no_stale_value_is_cached_on_a_standalone_node() {
    let cached = Cell::new(0);
    each_seed("near_caches", 60, |seed| {
        let mut node = Node::new(seed, SimConfig { kills: 5, ..SimConfig::default() });
        (0..CLIENTS).for_each(|number| node.connect(CachingClient::new(number)));
        node.run_clients();
        node.advance_time(EXPIRY_MS_MAX);
        let stored = items(&mut node.turns);
        let all = node.clients.iter().map(|client| client.actor.check(&stored));
        cached.set(cached.get() + all.sum::<usize>());
        node.run();
    });
    assert!(cached.get() > 0, "a test of empty caches proves nothing");
}

#[test]
fn no_stale_value_is_cached_under_cluster_faults() {
    let cached = Cell::new(0);
    each_seed("near_caches_cluster", 20, |seed| {
        let mut sim = SimCluster::new(seed);
        sim.run_until("cluster formation", SimCluster::is_fully_replicated);
        (0..CLIENTS).for_each(|number| sim.connect(CachingClient::new(number)));
        sim.run_with_faults(6_000);
        let done = |sim: &SimCluster<CachingClient>| {
            sim.clients.iter().all(|(_, client)| client.done && client.actor.has_all_replies())
        };
        sim.run_until("the clients to finish", done);
        sim.run_until("recovery", SimCluster::is_fully_replicated);
        let settled_ms = sim.now_ms + 3_000;
        sim.run_until("replicas to settle", |sim| sim.now_ms >= settled_ms);
        let stored = (0..sim.nodes.len()).fold(Items::new(), |mut all, at| {
            all.append(&mut sim.items(at));
            all
        });
        let all = sim.clients.iter().map(|(_, client)| client.actor.check(&stored));
        cached.set(cached.get() + all.sum::<usize>());
    });
    assert!(cached.get() > 0, "a test of empty caches proves nothing");
}
