//! One in-process engine per shard, each with its share of the keys and the memory.

use anyhow::{Context, Result};
use velodrome_engine::{Config, Engine, HitRatioCurves, Key, KeyHasher, Limits, Policy, Write};

use super::Objects;
use crate::workload::engine_slot_of;

/// Writes between two maintenance passes, as in a shard's turn, and the steps per pass.
const WRITES_PER_MAINTENANCE: u64 = 16;
const MAINTENANCE_STEPS: usize = 4;
/// The current time, which never changes here.
const NOW_MS: u64 = 1_000_000;
/// Memory of an engine with an item limit: enough that the memory limit is never reached.
const MEMORY_BYTES_MIN: u64 = 64 << 20;
const ITEM_BYTES_MAX: u64 = 512;

/// The capacity of a cache.
#[derive(Clone, Copy, Debug)]
pub(super) enum Capacity {
    Items(u64),
    Bytes(u64),
}

pub(super) struct Engines<'a> {
    objects: &'a Objects,
    engines: Vec<Engine<()>>,
    hasher: KeyHasher,
    value: Vec<u8>,
    writes: u64,
}

impl<'a> Engines<'a> {
    pub(super) fn new(
        objects: &'a Objects,
        policy: Policy,
        capacity: Capacity,
        shards: u64,
        hasher: KeyHasher,
    ) -> Result<Engines<'a>> {
        let engine = |shard: u64| {
            let (memory, items_max) = match capacity {
                Capacity::Bytes(bytes) => (bytes / shards, None),
                Capacity::Items(items) => {
                    let items = items / shards + u64::from(shard < items % shards);
                    let item_bytes = ITEM_BYTES_MAX + 2 * objects.value_len_max() as u64;
                    (MEMORY_BYTES_MIN + items * item_bytes, Some(items))
                }
            };
            let config = Config::for_memory(memory, hasher.clone(), engine_slot_of);
            let limits = Limits { items_max, ..config.limits };
            let config =
                Config { limits, policy, seed: shard + 1, engines: shards as usize, ..config };
            Engine::new(config, ())
                .with_context(|| format!("{capacity:?} is too small for {shards} shards"))
        };
        let engines = (0..shards).map(engine).collect::<Result<_>>()?;
        let value = vec![7; objects.value_len_max()];
        Ok(Engines { objects, engines, hasher, value, writes: 0 })
    }

    /// Reads an object and writes it on a miss. Returns whether it was a hit.
    pub(super) fn access(&mut self, object: u32) -> bool {
        let (engine, key) = self.locate(object);
        let engine = &mut self.engines[engine];
        if engine.get(&key, NOW_MS).is_some() {
            return true;
        }
        // If the engine rejects the write, the next access misses too.
        let _ =
            engine.set(&key, Write::plain(&self.value[..self.objects.value_len(object)]), NOW_MS);
        self.writes += 1;
        if self.writes.is_multiple_of(WRITES_PER_MAINTENANCE) {
            engine.maintain(NOW_MS, MAINTENANCE_STEPS);
        }
        false
    }

    /// Each engine's estimated hit-ratio curves.
    pub(super) fn estimates(&mut self) -> impl Iterator<Item = HitRatioCurves> {
        self.engines.iter_mut().map(Engine::hit_ratio_curves)
    }

    /// The engine and the key of an object.
    fn locate(&self, object: u32) -> (usize, Key<'a>) {
        let key = self.objects.key(object);
        let slot = engine_slot_of(key);
        (slot.index() % self.engines.len(), self.hasher.key(0, slot, key))
    }

    /// Average overhead of an item itself, excluding the engine's fixed overhead.
    pub(super) fn item_overhead_bytes(&self) -> u64 {
        let cached = (0..self.objects.count()).filter_map(|object| {
            let (engine, key) = self.locate(object);
            Some(self.engines[engine].item_bytes(&key, NOW_MS)? - self.objects.bytes(object))
        });
        cached.clone().sum::<u64>() / cached.count().max(1) as u64
    }

    /// Average overhead per item, including the engine's fixed overhead.
    pub(super) fn overhead_bytes(&self) -> u64 {
        let is_cached = |object: &u32| {
            let (engine, key) = self.locate(*object);
            self.engines[engine].peek(&key, NOW_MS).is_some()
        };
        let cached = (0..self.objects.count()).filter(is_cached);
        let payload: u64 = cached.map(|object| self.objects.bytes(object)).sum();
        let stats = || self.engines.iter().map(Engine::stats);
        let used: u64 = stats().map(|it| it.live_bytes + it.index_bytes + it.large_bytes).sum();
        used.saturating_sub(payload) / stats().map(|it| it.items).sum::<u64>().max(1)
    }
}
