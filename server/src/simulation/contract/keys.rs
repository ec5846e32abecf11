//! The keys of a test, and their placement on shards.

use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, index};

use super::node::Node;
use crate::simulation::node::key_on;

const SLOTS: usize = 4;

/// A few slots, on different shards as far as there are enough.
pub(super) struct Placement {
    shard_count: usize,
    /// The shard and the hash tag of each slot. A tag begins with the number of its shard.
    slots: Vec<(usize, String)>,
}

impl Placement {
    pub(super) fn new(node: &mut Node) -> Self {
        let shard_count = node.shard_count();
        let shards = index::sample(&mut node.rng, shard_count, SLOTS.min(shard_count)).into_vec();
        let slot = |(shard, letter): (&usize, char)| {
            (*shard, key_on(shard_count, *shard, &format!("{shard}{letter}")))
        };
        let slots = shards.iter().cycle().zip('a'..).take(SLOTS).map(slot).collect();
        Self { shard_count, slots }
    }

    /// A key in a random one of the slots.
    pub(super) fn key(&self, name: &str, rng: &mut SmallRng) -> String {
        format!("{name}{{{}}}", pick(&self.slots, rng).1)
    }

    /// Keys in consecutive slots.
    pub(super) fn keys(&self, prefix: &str, count: usize, rng: &mut SmallRng) -> Vec<String> {
        let slots = self.slots.iter().cycle().skip(rng.random_range(0..SLOTS));
        slots.zip(0..count).map(|((_, tag), n)| format!("{prefix}{n}{{{tag}}}")).collect()
    }

    /// A shard for a client: usually one with keys, so that local and remote commands mix.
    pub(super) fn client_shard(&self, rng: &mut SmallRng) -> usize {
        match rng.random_ratio(3, 4) {
            true => pick(&self.slots, rng).0,
            false => rng.random_range(0..self.shard_count),
        }
    }
}

/// Keys by type. Commands never mix types, so that they rarely fail.
pub(super) struct Keys {
    pub(super) strings: Vec<String>,
    pub(super) lists: Vec<String>,
    pub(super) sets: Vec<String>,
}

impl Keys {
    pub(super) fn new(placement: &Placement, prefix: &str, rng: &mut SmallRng) -> Self {
        Self {
            strings: placement.keys(&format!("{prefix}k"), rng.random_range(2..=5), rng),
            lists: placement.keys(&format!("{prefix}l"), rng.random_range(2..=3), rng),
            sets: placement.keys(&format!("{prefix}s"), 3, rng),
        }
    }

    /// Commands that read all keys.
    pub(super) fn reads(&self) -> Vec<String> {
        let strings = self.strings.iter().map(|key| format!("GET {key}"));
        let lists = self.lists.iter().map(|key| format!("LRANGE {key} 0 -1"));
        strings.chain(lists).chain(self.sets.iter().map(|key| format!("SCARD {key}"))).collect()
    }
}

pub(super) fn pick<'a, T>(items: &'a [T], rng: &mut SmallRng) -> &'a T {
    items.choose(rng).expect("there is an item")
}

/// Two different keys.
pub(super) fn pick_two<'a>(keys: &'a [String], rng: &mut SmallRng) -> [&'a str; 2] {
    let indexes = index::sample(rng, keys.len(), 2);
    [&keys[indexes.index(0)], &keys[indexes.index(1)]]
}

/// The keys that a script declares: none, all or some of those in its commands.
pub(super) fn declare<'a>(
    commands: impl IntoIterator<Item = &'a String>,
    rng: &mut SmallRng,
) -> Vec<String> {
    let words = commands.into_iter().flat_map(|command| command.split(' '));
    let mut keys: Vec<_> = words.filter(|word| word.ends_with('}')).map(String::from).collect();
    keys.sort();
    keys.dedup();
    let halves = rng.random_range(0..=2);
    keys.retain(|_| rng.random_ratio(halves, 2));
    keys
}
