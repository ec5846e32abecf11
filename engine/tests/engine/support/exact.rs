//! Exact simulations of the policies, without any sampling. Engines are compared with them.
//! `bench/src/trace` also includes this file for replaying traces, so it must not depend on
//! anything else.
//!
//! On public traces, the miss rates agree with those of libCacheSim in all four digits that it
//! prints.

use std::collections::{BTreeMap, HashMap, VecDeque};

/// A cache of weighted keys with a maximum total weight.
pub trait Exact {
    /// Returns whether `key` was a hit. Afterwards it is cached, unless it is too heavy.
    fn access(&mut self, key: u64, weight: u64) -> bool;
}

/// The simulation for the policy with this name, if there is one.
pub fn exact(name: &str, weight_max: u64) -> Option<Box<dyn Exact>> {
    Some(match name {
        "fifo" => Box::new(Ranked::new(Order::Fifo, weight_max)),
        "lru" => Box::new(Ranked::new(Order::Lru, weight_max)),
        "lfu" => Box::new(Ranked::new(Order::Lfu, weight_max)),
        "s3fifo" => Box::new(S3Fifo::new(weight_max)),
        _ => return None,
    })
}

/// What is evicted first.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// The oldest key.
    Fifo,
    /// The least recently used key.
    Lru,
    /// The least frequently used key since it was added; among equals, the least recently used.
    Lfu,
}

/// Number of uses, and time of the last one, as far as they count for the order.
type Rank = (u64, u64);

/// A cache that evicts the key with the lowest rank.
pub struct Ranked {
    order: Order,
    weight_max: u64,
    weight: u64,
    clock: u64,
    /// Rank and weight.
    pub by_key: HashMap<u64, (Rank, u64)>,
    pub by_rank: BTreeMap<Rank, u64>,
}

impl Ranked {
    pub fn new(order: Order, weight_max: u64) -> Self {
        let (by_key, by_rank) = (HashMap::new(), BTreeMap::new());
        Self { order, weight_max, weight: 0, clock: 0, by_key, by_rank }
    }

    pub fn remove(&mut self, key: u64) {
        let (rank, weight) = self.by_key.remove(&key).expect("exists");
        self.by_rank.remove(&rank);
        self.weight -= weight;
    }
}

impl Exact for Ranked {
    fn access(&mut self, key: u64, weight: u64) -> bool {
        self.clock += 1;
        let before = self.by_key.get(&key).map(|(rank, _)| *rank);
        if before.is_some() && self.order == Order::Fifo {
            return true;
        }
        match before {
            Some(_) => self.remove(key),
            None if weight > self.weight_max => return false,
            None => {}
        }
        while self.weight + weight > self.weight_max {
            let lowest = *self.by_rank.first_key_value().expect("is not empty").1;
            self.remove(lowest);
        }
        let uses = if self.order == Order::Lfu { before.map_or(1, |rank| rank.0 + 1) } else { 0 };
        self.by_key.insert(key, ((uses, self.clock), weight));
        self.by_rank.insert((uses, self.clock), key);
        self.weight += weight;
        before.is_some()
    }
}

/// S3-FIFO (Yang, Zhang, Qiu, Yue, Rashmi: FIFO queues are all you need for cache eviction, SOSP
/// 2023), with libCacheSim's parameters.
///
/// ```text
///              used < 2 times            remembered: 9/10 of the weight
///   new ──► small, 1/10 ──────────► ghosts ─┐ requested again
///             │ used ≥ 2 times               ▼
///             └───────────────────────────► main, 9/10 ──► out, when not used since its last round
/// ```
pub struct S3Fifo {
    weight_max: u64,
    small_max: u64,
    small: VecDeque<u64>,
    main: VecDeque<u64>,
    small_weight: u64,
    main_weight: u64,
    /// Weight and uses.
    stored: HashMap<u64, (u64, u64)>,
    /// Weight, and the number of the key's entry in `ghost_entries`.
    ghosts: HashMap<u64, (u64, u64)>,
    /// Entries of keys that have been added again are skipped.
    ghost_entries: VecDeque<(u64, u64)>,
    ghost_weight: u64,
    evictions: u64,
}

impl S3Fifo {
    pub fn new(weight_max: u64) -> Self {
        Self {
            weight_max,
            small_max: (weight_max / 10).max(1),
            small: VecDeque::new(),
            main: VecDeque::new(),
            small_weight: 0,
            main_weight: 0,
            stored: HashMap::new(),
            ghosts: HashMap::new(),
            ghost_entries: VecDeque::new(),
            ghost_weight: 0,
            evictions: 0,
        }
    }

    fn evict(&mut self) {
        self.evictions += 1;
        if self.main_weight > self.weight_max - self.small_max || self.small.is_empty() {
            self.evict_main();
        } else {
            self.evict_small();
        }
    }

    fn evict_main(&mut self) {
        while let Some(key) = self.main.pop_front() {
            let (weight, uses) = self.stored.get_mut(&key).expect("exists");
            if *uses == 0 {
                self.main_weight -= *weight;
                self.stored.remove(&key);
                return;
            }
            *uses = (*uses).min(3) - 1;
            self.main.push_back(key);
        }
    }

    fn evict_small(&mut self) {
        while let Some(key) = self.small.pop_front() {
            let (weight, uses) = self.stored.get_mut(&key).expect("exists");
            let weight = *weight;
            self.small_weight -= weight;
            if *uses < 2 {
                self.stored.remove(&key);
                return self.remember(key, weight);
            }
            *uses = 0;
            self.main.push_back(key);
            self.main_weight += weight;
        }
    }

    fn remember(&mut self, key: u64, weight: u64) {
        let ghost_max = self.weight_max * 9 / 10;
        if weight > ghost_max {
            return;
        }
        while self.ghost_weight + weight > ghost_max {
            let (oldest, entry) = self.ghost_entries.pop_front().expect("is not empty");
            if self.ghosts.get(&oldest).is_some_and(|(_, latest)| *latest == entry) {
                self.ghost_weight -= self.ghosts.remove(&oldest).expect("exists").0;
            }
        }
        self.ghost_weight += weight;
        self.ghosts.insert(key, (weight, self.evictions));
        self.ghost_entries.push_back((key, self.evictions));
    }
}

impl Exact for S3Fifo {
    fn access(&mut self, key: u64, weight: u64) -> bool {
        if let Some((_, uses)) = self.stored.get_mut(&key) {
            *uses += 1;
            return true;
        }
        let ghost = self.ghosts.remove(&key);
        self.ghost_weight -= ghost.map_or(0, |(weight, _)| weight);
        if weight > self.weight_max {
            return false;
        }
        while self.small_weight + self.main_weight + weight > self.weight_max {
            self.evict();
        }
        // Until the first eviction, the main queue takes what does not fit into the small one.
        let is_filling = self.evictions == 0 && self.small_weight >= self.small_max;
        if ghost.is_none() && weight > self.small_max {
            return false;
        }
        self.stored.insert(key, (weight, 0));
        if ghost.is_some() || is_filling {
            self.main.push_back(key);
            self.main_weight += weight;
        } else {
            self.small.push_back(key);
            self.small_weight += weight;
        }
        false
    }
}
