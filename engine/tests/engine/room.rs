//! Making room ends after bounded work, with an eviction or with an error, whatever is protected.

use std::num::NonZeroU64;

use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use velodrome_collections::{Edits, Kind, Row};
use velodrome_engine::{
    Compressor, DATABASES_MAX, DictionaryMode, Engine, EngineError, ExpiryUpdate, Policy, Splices,
    Write,
};

use crate::support::{START_MS, config, hasher, key, record, seed};

const MEMORY: u64 = 4 << 20;
const CACHE: u8 = 0;
const KEPT: u8 = 1;
const RESERVED: u8 = 2;
/// What a write and the maintenance after it may take, besides two steps for each evicted item.
const STEPS_MAX: u64 = 3000;
const COPIED_BYTES_MAX: u64 = 3 * MEMORY;
const LARGE_LEN: usize = 100_000;
/// A tag of a packed type.
const PACKED_TAG: u8 = 16;

/// What the engine has besides a cache.
#[derive(Clone, Copy, Debug)]
struct Protections {
    kept: bool,
    reserved: bool,
    spared: bool,
    compressed: bool,
}

#[derive(Clone, Copy, Debug)]
enum Growth {
    Strings,
    StringsWithTtl,
    LargeStrings,
    Append,
    SetRange,
    Splice,
    SmallHashes,
    Collection(Kind),
    AddedTtls,
    SearchIndex,
}

const GROWTHS: [Growth; 13] = [
    Growth::Strings,
    Growth::StringsWithTtl,
    Growth::LargeStrings,
    Growth::Append,
    Growth::SetRange,
    Growth::Splice,
    Growth::SmallHashes,
    Growth::Collection(Kind::List),
    Growth::Collection(Kind::Hash),
    Growth::Collection(Kind::Set),
    Growth::Collection(Kind::Sorted),
    Growth::AddedTtls,
    Growth::SearchIndex,
];

struct Shard {
    engine: Engine<()>,
    rng: SmallRng,
    now_ms: u64,
    /// What is being tried, for messages.
    trial: String,
}

impl Shard {
    fn new(seed: u64, policy: Policy, protections: Protections) -> Self {
        let mut config = config(MEMORY, None);
        config.policy = policy;
        config.kept_databases = protections.kept.then_some(KEPT).into_iter().collect();
        config.limits.kept_bytes_max = MEMORY / 2;
        config.limits.sparing_node_bytes = if protections.spared { MEMORY } else { 0 };
        if protections.compressed {
            config.dictionary_mode = DictionaryMode::NearLimit;
        }
        let mut engine = Engine::new(config, ()).expect("starts");
        let mut reserves = [0; DATABASES_MAX];
        reserves[usize::from(RESERVED)] = if protections.reserved { MEMORY * 3 / 10 } else { 0 };
        engine.set_reserves(reserves);
        let trial = format!("seed {seed}, {policy:?}, {protections:?}");
        Self { engine, rng: SmallRng::seed_from_u64(seed), now_ms: START_MS, trial }
    }

    /// Runs a write within the budget. Returns whether it was accepted.
    fn bounded(&mut self, write: impl FnOnce(&mut Self) -> Result<(), EngineError>) -> bool {
        let before = self.engine.stats();
        let result = write(self);
        if self.rng.random_ratio(1, 8) {
            self.maintain();
        }
        let after = self.engine.stats();
        let evicted = after.evicted - before.evicted;
        let steps = (after.reclaim_steps - before.reclaim_steps).saturating_sub(2 * evicted);
        let copied_bytes = after.copied_bytes - before.copied_bytes;
        let trial = &self.trial;
        assert!(steps <= STEPS_MAX, "{trial}: {steps} steps");
        assert!(copied_bytes <= COPIED_BYTES_MAX, "{trial}: {copied_bytes} bytes copied");
        let is_refusal = matches!(
            result,
            Err(EngineError::OutOfMemory { .. } | EngineError::ItemTooLong { .. })
        );
        assert!(result.is_ok() || is_refusal, "{trial}: {result:?}");
        result.is_ok()
    }

    fn maintain(&mut self) {
        self.now_ms += self.rng.random_range(0..20);
        let progress = self.engine.maintain(self.now_ms, 100_000);
        assert!(!progress.more, "{}: maintenance does not end", self.trial);
        while let Some(job) = self.engine.next_compression_job(self.now_ms) {
            self.engine.finish_compression(job.run(&mut Compressor::default(), || 0), self.now_ms);
        }
    }

    /// About `len` bytes that a dictionary can compress.
    fn value(&mut self, len: usize) -> Vec<u8> {
        record(&mut self.rng, 0).repeat(len.div_ceil(200))
    }

    fn set(&mut self, db: u8, name: &str, len: usize, has_ttl: bool) -> Result<(), EngineError> {
        let value = self.value(len);
        let at_ms = NonZeroU64::new(self.now_ms + 1_000_000).filter(|_| has_ttl);
        let expiry = at_ms.map_or(ExpiryUpdate::Never, ExpiryUpdate::At);
        let key = key(&hasher(), db, name.as_bytes());
        self.engine.set(&key, Write { expiry, ..Write::plain(&value) }, self.now_ms).map(drop)
    }

    fn add_row(&mut self, name: &str, kind: Kind, row: &[u8]) -> Result<(), EngineError> {
        let mut edits = Edits::new(kind);
        match kind {
            Kind::List => edits.insert(0, row),
            _ => edits.put(&Row::named(row)),
        }
        let key = key(&hasher(), CACHE, name.as_bytes());
        self.engine.edit(&key, &edits, ExpiryUpdate::Never, self.now_ms).map(drop)
    }

    /// Fills a fifth of the memory in each protected database, a tenth with jobs, and the rest with a cache.
    /// Returns the number of keys in each of those databases.
    fn fill(&mut self) -> u64 {
        let len = [400, 2000, 10_000][self.rng.random_range(0..3)];
        let count = MEMORY / 6 / len as u64;
        for number in 0..count {
            let name = format!("first:{number}");
            for db in [KEPT, RESERVED] {
                assert!(self.bounded(|it| it.set(db, &name, len, true)), "{}", self.trial);
            }
            let job = self.value(len / 2);
            assert!(self.bounded(|it| it.add_row(&name, Kind::Hash, &job)), "{}", self.trial);
        }
        for number in 0..MEMORY / len as u64 {
            self.bounded(|it| it.set(CACHE, &format!("page:{number}"), len, number % 4 > 0));
        }
        count
    }

    /// Adds about `len` bytes, for the `number`th time.
    fn grow(&mut self, growth: Growth, number: usize, len: usize) -> Result<(), EngineError> {
        let (name, now_ms) = (format!("new:{number}"), self.now_ms);
        let growing = key(&hasher(), CACHE, b"growing");
        let value = self.value(len);
        let old_len = self.engine.peek(&growing, now_ms).map_or(0, |item| item.value.len());
        match growth {
            Growth::Strings | Growth::LargeStrings => self.set(CACHE, &name, len, false),
            Growth::StringsWithTtl => self.set(CACHE, &name, len, true),
            Growth::Append => self.engine.append(&growing, &value, 0, now_ms).map(drop),
            Growth::SetRange => {
                self.engine.set_range(&growing, old_len + len, b"x", 0, now_ms).map(drop)
            }
            Growth::Splice => {
                let mut splices = Splices::default();
                splices.push(old_len..old_len, &value);
                self.engine.splice(&growing, PACKED_TAG, splices.as_list(), now_ms)
            }
            Growth::SmallHashes => self.add_row(&name, Kind::Hash, &value),
            Growth::Collection(kind) => self.add_row("growing", kind, &value),
            Growth::AddedTtls => {
                self.set(CACHE, &name, len, false)?;
                let key = key(&hasher(), CACHE, name.as_bytes());
                self.engine.set_expiry(&key, NonZeroU64::new(now_ms + 1_000_000), now_ms).map(drop)
            }
            Growth::SearchIndex => {
                let bytes = (self.engine.external_bytes() + len as u64).min(MEMORY / 3);
                self.engine.set_external_bytes(bytes, now_ms);
                Ok(())
            }
        }
    }

    fn count(&self, db: u8, prefix: &str, count: u64) -> u64 {
        let exists = |number: &u64| {
            let name = format!("{prefix}:{number}");
            self.engine.peek(&key(&hasher(), db, name.as_bytes()), self.now_ms).is_some()
        };
        (0..count).filter(exists).count() as u64
    }
}

fn check(seed: u64, policy: Policy, protections: Protections, growth: Growth) {
    let mut shard = Shard::new(seed, policy, protections);
    shard.trial += &format!(", {growth:?}");
    let protected_count = shard.fill();
    let len = match growth {
        Growth::LargeStrings | Growth::Append | Growth::SetRange | Growth::Splice => LARGE_LEN,
        _ => [1000, 4000][shard.rng.random_range(0..2)],
    };
    let mut refusals = 0;
    for number in 0..(MEMORY + MEMORY / 8) as usize / len {
        refusals += u32::from(!shard.bounded(|it| it.grow(growth, number, len)));
        if refusals == 20 {
            break;
        }
    }
    let trial = &shard.trial;
    for (db, is_protected) in [(KEPT, protections.kept), (RESERVED, protections.reserved)] {
        let left = shard.count(db, "first", protected_count);
        assert!(!is_protected || left == protected_count, "{trial}: {left} left in {db}");
    }
    let is_cache = matches!(growth, Growth::Strings | Growth::StringsWithTtl | Growth::SmallHashes);
    assert!(refusals == 0 || !is_cache || policy.can_reject_writes(), "{trial}: refused");
}

#[test]
fn every_write_ends_within_a_budget_of_steps() {
    let first_seed = seed(122);
    let mut trials = Vec::new();
    for policy in Policy::ALL {
        for bits in 0..16 {
            let [kept, reserved, spared, compressed] = [1, 2, 4, 8].map(|bit| bits & bit != 0);
            let protections = Protections { kept, reserved, spared, compressed };
            trials.extend(GROWTHS.map(|growth| (policy, protections, growth)));
        }
    }
    // A sample is consecutive, and should have every policy.
    trials.shuffle(&mut SmallRng::seed_from_u64(first_seed));
    for at in velodrome_sample::sample(0..trials.len()) {
        let (policy, protections, growth) = trials[at];
        check(first_seed + at as u64, policy, protections, growth);
    }
}

/// This crossing made the shard copy the reserved items in a circle.
#[test]
fn a_backlog_beside_a_reserve_is_evicted_or_refused() {
    let protections = Protections { kept: false, reserved: true, spared: true, compressed: false };
    for seed in 0..6 {
        check(seed, Policy::Lru, protections, Growth::Collection(Kind::List));
    }
}
