//! Two engines, each the primary of some groups and the replica of the others.
//!
//! Random operations run on the primary of their key, and its encoded effects are replicated to the
//! other engine. Meanwhile memory runs short, items expire, groups fail over, and diverged replicas
//! are resynchronised. In the end both engines must have the same contents.

use std::num::NonZeroU64;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_engine::{Cause, Change, Config, Effect, Engine, ExpiryUpdate, Policy, Write};
use velodrome_ids::{Slot, SlotRange};

use crate::support::{
    EffectRecorder, START_MS, check_bounds, config, content, key, seed, slot_of, take,
};

const GROUP: u16 = 1024;
const GROUPS: usize = 16;

fn slots_of(group: usize) -> SlotRange {
    SlotRange::with_len(Slot::new(group as u16 * GROUP), GROUP)
}
const DBS: u8 = 2;

struct Nodes {
    rng: SmallRng,
    engines: [Engine<EffectRecorder>; 2],
    /// The engine that is each group's primary.
    primaries: [usize; GROUPS],
    keys: u32,
    now_ms: u64,
    evicted: u64,
    expired: u64,
}

impl Nodes {
    fn new(seed: u64, policy: Policy, keys: u32) -> Self {
        let engine = |memory| {
            let config = Config { policy, ..config(memory, None) };
            Engine::new(config, EffectRecorder::default()).expect("starts")
        };
        let mut nodes = Self {
            rng: SmallRng::seed_from_u64(seed),
            engines: [engine(8 << 20), engine(9 << 20)],
            primaries: [0; GROUPS],
            keys,
            now_ms: START_MS,
            evicted: 0,
            expired: 0,
        };
        (0..GROUPS).for_each(|group| nodes.set_primary(group, group % 2));
        nodes
    }

    fn set_primary(&mut self, group: usize, primary: usize) {
        let slots = slots_of(group);
        self.primaries[group] = primary;
        self.engines[1 - primary].set_replica(slots, true, self.now_ms);
        self.engines[primary].set_replica(slots, false, self.now_ms);
        self.engines[primary].bump_versions(slots, self.now_ms);
    }

    fn primary(&self, slot: Slot) -> usize {
        self.primaries[slot.index() / usize::from(GROUP)]
    }

    /// Sends the effects of each primary to the other engine, until there are none left.
    fn replicate(&mut self) {
        let mut bytes = Vec::new();
        loop {
            let effects = [0, 1].map(|at| take(&mut self.engines[at]));
            if effects.iter().all(Vec::is_empty) {
                break;
            }
            for (at, effects) in effects.iter().enumerate() {
                for effect in effects {
                    if self.primary(effect.slot) != at {
                        continue;
                    }
                    bytes.clear();
                    effect.borrow().encode(&mut bytes);
                    let effect = Effect::decode(&bytes).expect("valid");
                    if let Change::Removed { cause, .. } = effect.change {
                        self.evicted += u64::from(cause == Cause::Evicted);
                        self.expired += u64::from(cause == Cause::Expired);
                    }
                    let replica = &mut self.engines[1 - at];
                    replica.apply(&effect, self.now_ms).expect("primary items are evicted");
                }
            }
        }
        self.engines.iter().for_each(check_bounds);
    }

    fn operate(&mut self) {
        let name = self.rng.random_range(0..self.keys).to_string().into_bytes();
        self.operate_on(self.primary(slot_of(&name)), &name);
    }

    fn operate_on(&mut self, at: usize, name: &[u8]) {
        let (rng, now_ms, engine) = (&mut self.rng, self.now_ms, &mut self.engines[at]);
        let key = key(engine.hasher(), rng.random_range(0..DBS), name);
        let expires_at_ms = NonZeroU64::new(now_ms + rng.random_range(1..60_000));
        match rng.random_range(0..20) {
            0..2 => _ = engine.delete(&key, now_ms),
            2..4 => _ = engine.set_expiry(&key, expires_at_ms, now_ms),
            4 => _ = engine.append(&key, b"tail", 0, now_ms),
            5..9 => _ = engine.get(&key, now_ms),
            _ => {
                let value =
                    vec![rng.random(); [10, 300, 2000, 60_000][rng.random_range(0..13) / 4]];
                let with_ttl = rng.random_bool(0.4);
                let expiry = expires_at_ms
                    .filter(|_| with_ttl)
                    .map_or(ExpiryUpdate::Never, ExpiryUpdate::At);
                engine.set(&key, Write { expiry, ..Write::plain(&value) }, now_ms).expect("fits");
            }
        }
    }

    /// Makes the replica of a group diverge, and resynchronises it while operations continue.
    fn resync(&mut self, group: usize) {
        let primary = self.primaries[group];
        let slots = slots_of(group);
        // The replica briefly acts as a primary.
        self.engines[1 - primary].set_replica(slots, false, self.now_ms);
        for _ in 0..50 {
            let name = self.rng.random_range(0..self.keys).to_string().into_bytes();
            if slots.contains(slot_of(&name)) {
                self.operate_on(1 - primary, &name);
            }
        }
        self.engines[1 - primary].set_replica(slots, true, self.now_ms);
        let (bytes_max, mut next) = (self.rng.random_range(1..200_000), Some(0));
        while let Some(from) = next {
            let (mut bytes, mut ends) = (Vec::new(), vec![0]);
            let now_ms = self.now_ms;
            let exporter = &self.engines[primary];
            next = exporter.export_range(slots, from, bytes_max, now_ms, &mut |key, item| {
                item.written(key).encode(&mut bytes);
                ends.push(bytes.len());
            });
            let items =
                ends.windows(2).map(|at| Effect::decode(&bytes[at[0]..at[1]]).expect("valid"));
            let replica = &mut self.engines[1 - primary];
            replica
                .replace_range(slots, from, next, items, now_ms)
                .expect("primary items are evicted");
            self.replicate();
            self.operate();
            self.replicate();
        }
    }

    fn step(&mut self) {
        match self.rng.random_range(0..1000) {
            0 => {
                let (at, db) = (self.rng.random_range(0..2), self.rng.random_range(0..DBS));
                self.engines[at].flush(Some(db));
            }
            1..4 => {
                let (group, primary) =
                    (self.rng.random_range(0..GROUPS), self.rng.random_range(0..2));
                // Each engine keeps some primary slots, so that it has items to evict.
                let others = self.primaries.iter().filter(|it| **it != primary).count();
                if others > GROUPS / 3 {
                    self.set_primary(group, primary);
                }
            }
            4..7 => {
                let group = self.rng.random_range(0..GROUPS);
                self.resync(group);
            }
            7..60 => {
                self.now_ms += self.rng.random_range(0..3000);
                let steps = self.rng.random_range(0..20);
                self.engines.iter_mut().for_each(|it| _ = it.maintain(self.now_ms, steps));
            }
            60 => _ = self.engines[self.rng.random_range(0..2)].evict_bytes(5000, self.now_ms),
            _ => self.operate(),
        }
        self.replicate();
        // A node with nothing left to evict needs the primary to evict for it.
        for at in [0, 1] {
            while self.engines[at].replica_headroom() < 1 << 20 {
                assert!(self.engines[1 - at].evict_bytes(100_000, self.now_ms) > 0);
                self.replicate();
            }
        }
    }

    fn contents(&mut self) -> [Vec<usize>; 2] {
        let now_ms = self.now_ms;
        self.engines.each_mut().map(|it| (0..DBS).map(|db| content(it, db, now_ms).len()).collect())
    }
}

#[test]
fn primary_and_replica_converge() {
    let first = seed(81);
    let policies = [Policy::Lru, Policy::S3Fifo, Policy::Lfu, Policy::Random];
    for (at, policy) in policies.into_iter().enumerate() {
        for keys in [300, 20_000] {
            let mut nodes = Nodes::new(first + at as u64, policy, keys);
            (0..30_000).for_each(|_| nodes.step());
            let primary = nodes.contents();
            let now_ms = nodes.now_ms;
            nodes.engines.iter_mut().for_each(|it| it.set_replica(SlotRange::ALL, false, now_ms));
            for db in 0..DBS {
                let [one, other] = nodes.engines.each_mut().map(|it| content(it, db, now_ms));
                assert!(one == other, "database {db}");
                let each = primary.iter().map(|dbs| dbs[usize::from(db)]).sum::<usize>();
                assert_eq!(each, one.len(), "every key belongs to one of them");
            }
            println!(
                "{} {keys}: {primary:?}, {} evicted, {} expired",
                policy.name(),
                nodes.evicted,
                nodes.expired
            );
            // Items that expired in a replica slot are removed after promotion.
            for engine in &mut nodes.engines {
                let later_ms = now_ms + 100_000;
                while engine.maintain(later_ms, 10).more {}
                assert_eq!(engine.stats().items_with_ttl, 0);
            }
        }
    }
}
