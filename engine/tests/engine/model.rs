//! Model-based tests: random operations while time passes and limits, expiry and eviction apply.
//!
//! The model predicts each result from its own state. It takes evictions and expiries from the
//! engine's effects, and checks that each of them is valid. Every effect is also applied to a
//! replica, which must end up identical.

use std::num::NonZeroU64;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_engine::{
    Cause, Change, Codec, Compression, CompressionJob, Compressor, Condition, Config, Cursor,
    DatabaseSet, DictionaryMode, Engine, EngineError, ExpiryUpdate, Limits, Policy, Stored,
    Version, Write, is_job_tag,
};
use velodrome_sample::sample;

use crate::support::{
    self, EffectRecorder, Model, ModelItem, START_MS, check_bounds, config, content, expected, key,
    record, seed, take,
};

/// The tag of all values: neither 0, which costs no byte, nor that of a collection.
const TAG: u8 = 32;

struct Run {
    rng: SmallRng,
    engine: Engine<EffectRecorder>,
    replica: Engine<()>,
    model: Model,
    now_ms: u64,
    keys: u32,
    value_max: usize,
    dbs: u8,
    rejected: u64,
    changes_policy: bool,
    /// Whether some databases are kept, and which ones changes.
    keeps: bool,
    /// Unless it is `Off`, most values resemble each other, and the mode is switched off and on.
    dictionary_mode: DictionaryMode,
    /// Whether values are compressed, with changing codecs and thresholds, and some of them by a
    /// worker.
    compresses: bool,
    compressor: Compressor,
    jobs: Vec<CompressionJob>,
    worker_results: u64,
}

impl Run {
    fn new(seed: u64, memory: u64, items_max: Option<u64>, keys: u32, value_max: usize) -> Self {
        Self::under(Policy::Lru, seed, memory, items_max, keys, value_max)
    }

    fn under(
        policy: Policy,
        seed: u64,
        memory: u64,
        items_max: Option<u64>,
        keys: u32,
        value_max: usize,
    ) -> Self {
        let config_of = Config { policy, ..config(memory, items_max) };
        let engine = Engine::new(config_of, EffectRecorder::default()).expect("starts");
        let replica = Engine::new(config(256 << 20, None), ()).expect("starts");
        let rng = SmallRng::seed_from_u64(seed);
        let model = Model::default();
        Self {
            rng,
            engine,
            replica,
            model,
            now_ms: START_MS,
            keys,
            value_max,
            dbs: 3,
            rejected: 0,
            changes_policy: false,
            keeps: false,
            dictionary_mode: DictionaryMode::Off,
            compresses: false,
            compressor: Compressor::default(),
            jobs: Vec::new(),
            worker_results: 0,
        }
    }

    fn key(&mut self) -> (u8, Vec<u8>) {
        // Half of the accesses go to a sixteenth of the keys.
        let hot = self.rng.random_bool(0.5);
        let number = self.rng.random_range(0..if hot { self.keys / 16 + 1 } else { self.keys });
        let db = if self.rng.random_bool(0.8) { 0 } else { self.rng.random_range(0..self.dbs) };
        let text = match number % 3 {
            0 => format!("{{tag}}{number}"),
            1 => format!("key:{number}"),
            _ => format!("a much longer key, number {number}, for other lengths"),
        };
        (db, text.into_bytes())
    }

    fn value(&mut self) -> Vec<u8> {
        if self.rng.random_bool(0.2) {
            return self.rng.random_range(-100..100_i64).to_string().into_bytes();
        }
        if self.dictionary_mode != DictionaryMode::Off && self.rng.random_bool(0.8) {
            return (0..self.rng.random_range(1..8))
                .flat_map(|_| record(&mut self.rng, 0))
                .collect();
        }
        let max = [8, 40, 300, 3000, self.value_max][self.rng.random_range(0..5)];
        let len = self.rng.random_range(0..=max.min(self.value_max));
        let mut value = vec![self.rng.random(); len];
        if self.compresses && self.rng.random_bool(0.3) {
            let noise = self.rng.random_range(0..=len);
            self.rng.fill(&mut value[..noise]);
        }
        value
    }

    fn expiry(&mut self) -> Option<NonZeroU64> {
        let range = [2, 1500, 20_000, 400_000, 1_000_000_000][self.rng.random_range(0..5)];
        NonZeroU64::new(self.now_ms + self.rng.random_range(0..range))
    }

    fn step(&mut self) {
        match self.rng.random_range(0..100) {
            0..30 => self.get(),
            30..62 => self.set(),
            62..68 => self.delete(),
            68..74 => self.set_expiry(),
            74..80 => self.increment(),
            80..88 => self.overwrite(),
            88 => {
                self.touch();
                self.retag();
            }
            89..91 => self.rename(),
            91..96 => self.pass_time(),
            96..98 => self.run_worker(),
            98 => self.random_key(),
            _ => self.rarely(),
        }
        check_bounds(&self.engine);
    }

    /// Updates the model from the effects of the last operation.
    fn apply_effect(&mut self) {
        for effect in take(&mut self.engine) {
            if let Change::Removed { cause: Cause::Evicted, .. } = effect.borrow().change {
                assert!(!self.engine.kept_databases().contains(effect.db), "{effect:?}");
            }
            self.model.apply_effect(&effect.borrow(), self.now_ms);
            self.replica.apply(&effect.borrow(), self.now_ms).expect("applies");
        }
    }

    /// Checks, after a write, that the model contains the expected value.
    fn expect(&mut self, db: u8, key: &[u8], want: Option<(Vec<u8>, Option<NonZeroU64>)>) {
        self.apply_effect();
        let stored = self.model.live(db, key, self.now_ms);
        let have = stored.map(|stored| (stored.value.clone(), stored.expires_at_ms));
        assert_eq!(have, want, "{:?}", String::from_utf8_lossy(key));
    }

    fn stored(&self, db: u8, key: &[u8]) -> Option<ModelItem> {
        self.model.live(db, key, self.now_ms).cloned()
    }

    fn get(&mut self) {
        let (db, bytes) = self.key();
        let want = self.stored(db, &bytes);
        let key = key(self.engine.hasher(), db, &bytes);
        let item = self.engine.get(&key, self.now_ms).map(|item| ModelItem {
            value: item.value.as_bytes().to_vec(),
            version: item.version,
            expires_at_ms: item.expires_at_ms,
            client_flags: item.client_flags,
            tag: item.tag,
        });
        assert_eq!(item, want);
        self.apply_effect();
    }

    fn set(&mut self) {
        let (db, bytes) = self.key();
        let before = self.stored(db, &bytes);
        let value = self.value();
        let known = before.as_ref().map_or(Version(7), |stored| stored.version);
        let known = if self.rng.random_bool(0.3) { Version(known.0 - 1) } else { known };
        let (condition, met) = match self.rng.random_range(0..12) {
            0 => (Condition::Absent, before.is_none()),
            1 => (Condition::Present, before.is_some()),
            2 => (Condition::Version(known), before.as_ref().is_some_and(|it| it.version == known)),
            _ => (Condition::Always, true),
        };
        let (expiry, resulting) = match self.rng.random_range(0..6) {
            0 => (ExpiryUpdate::Keep, before.as_ref().and_then(|stored| stored.expires_at_ms)),
            1 | 2 => {
                let expires_at_ms = self.expiry();
                (ExpiryUpdate::At(expires_at_ms.expect("set")), expires_at_ms)
            }
            _ => (ExpiryUpdate::Never, None),
        };
        let client_flags = if self.rng.random_bool(0.1) { 77 } else { 0 };
        let write = Write { value: &value, expiry, condition, client_flags, tag: TAG };
        let key = key(self.engine.hasher(), db, &bytes);
        let outcome = match self.engine.set(&key, write, self.now_ms) {
            Ok(outcome) => outcome,
            Err(rejected) => return self.rejected(rejected),
        };
        if !met {
            assert_eq!(outcome, Stored::Unmet { current: before.as_ref().map(|it| it.version) });
            let unchanged = before.map(|stored| (stored.value, stored.expires_at_ms));
            return self.expect(db, &bytes, unchanged);
        }
        let live = resulting.is_none_or(|expires_at_ms| expires_at_ms.get() > self.now_ms);
        self.expect(db, &bytes, live.then_some((value, resulting)));
        let Stored::Written { version, replaced } = outcome else {
            panic!("the condition was met")
        };
        assert_eq!(replaced, before.is_some());
        if let Some(stored) = self.stored(db, &bytes) {
            assert_eq!(
                (stored.version, stored.client_flags, stored.tag),
                (version, client_flags, TAG)
            );
        }
    }

    /// A write may be rejected only for lack of memory. Items may still have been evicted for it.
    fn rejected(&mut self, rejected: EngineError) {
        let short =
            matches!(rejected, EngineError::OutOfMemory { .. } | EngineError::TooManyItems { .. })
                || self.keeps && matches!(rejected, EngineError::KeptDatabasesFull { .. });
        assert!(short, "{rejected}");
        let protects =
            ["noeviction", "volatile"].map(|it| self.engine.policy().name().contains(it));
        let may = self.value_max > 100_000 || protects != [false, false] || self.keeps;
        assert!(may, "{rejected} {:?}", self.engine.stats());
        self.rejected += 1;
        self.apply_effect();
    }

    fn delete(&mut self) {
        let (db, bytes) = self.key();
        let existed = self.stored(db, &bytes).is_some();
        let key = key(self.engine.hasher(), db, &bytes);
        assert_eq!(self.engine.delete(&key, self.now_ms), existed);
        self.expect(db, &bytes, None);
    }

    fn set_expiry(&mut self) {
        let (db, bytes) = self.key();
        let before = self.stored(db, &bytes);
        let expires_at_ms = if self.rng.random_bool(0.3) { None } else { self.expiry() };
        let key = key(self.engine.hasher(), db, &bytes);
        let existed = match self.engine.set_expiry(&key, expires_at_ms, self.now_ms) {
            Ok(existed) => existed,
            Err(rejected) => return self.rejected(rejected),
        };
        assert_eq!(existed, before.is_some());
        self.apply_effect();
        let live = expires_at_ms.is_none_or(|expires_at_ms| expires_at_ms.get() > self.now_ms);
        let after = self.stored(db, &bytes);
        match (before, after) {
            (Some(before), Some(after)) => {
                assert_eq!((after.value, after.expires_at_ms), (before.value, expires_at_ms));
            }
            // Reserving memory for the TTL may have evicted the item itself.
            (Some(_), None) => assert!(!live || self.model.evicted > 0),
            (before, after) => assert_eq!(before, after),
        }
    }

    /// Changes a tag and changes it back, since tag changes are not replicated.
    fn retag(&mut self) {
        let (db, bytes) = self.key();
        let Some(before) = self.stored(db, &bytes) else { return };
        let key = key(self.engine.hasher(), db, &bytes);
        for tag in [before.tag ^ 1, before.tag] {
            if let Err(rejected) = self.engine.retag(&key, tag, self.now_ms) {
                return self.rejected(rejected);
            }
            self.apply_effect();
            // Reserving memory for the tag may have evicted the item itself.
            let Some(item) = self.engine.peek(&key, self.now_ms) else { return };
            assert_eq!((item.tag, item.version), (tag, before.version));
            assert!(item.value.equals(&before.value) && item.expires_at_ms == before.expires_at_ms);
        }
    }

    fn increment(&mut self) {
        let (db, bytes) = self.key();
        let before = self.stored(db, &bytes);
        let delta = self.rng.random_range(-1000..1000);
        let key = key(self.engine.hasher(), db, &bytes);
        let result = self.engine.increment(&key, delta, self.now_ms);
        let text = before.as_ref().map_or(&b"0"[..], |stored| &stored.value);
        let number = std::str::from_utf8(text).ok().and_then(|text| text.parse::<i64>().ok());
        let number = number.filter(|number| number.to_string().as_bytes() == text);
        match (number, result) {
            (Some(number), Ok(sum)) => {
                assert_eq!(sum, number + delta);
                let expires_at_ms = before.and_then(|stored| stored.expires_at_ms);
                self.expect(db, &bytes, Some((sum.to_string().into_bytes(), expires_at_ms)));
            }
            (None, Err(EngineError::NotAnInteger)) => {
                self.expect(db, &bytes, before.map(|stored| (stored.value, stored.expires_at_ms)));
            }
            (_, Err(rejected)) => self.rejected(rejected),
            other => panic!("{other:?}"),
        }
    }

    fn overwrite(&mut self) {
        let (db, bytes) = self.key();
        let before = self.stored(db, &bytes);
        let mut value = before.as_ref().map_or(Vec::new(), |stored| stored.value.clone());
        let chunk = self.value();
        let key = key(self.engine.hasher(), db, &bytes);
        let result = if self.rng.random_bool(0.5) {
            value.extend_from_slice(&chunk);
            self.engine.append(&key, &chunk, TAG + 1, self.now_ms)
        } else {
            let offset = self.rng.random_range(0..=value.len() + 10);
            value.resize(value.len().max(offset + chunk.len()), 0);
            value[offset..offset + chunk.len()].copy_from_slice(&chunk);
            self.engine.set_range(&key, offset, &chunk, TAG + 1, self.now_ms)
        };
        match result {
            Ok(len) => {
                assert_eq!(len, value.len());
                let expires_at_ms = before.and_then(|stored| stored.expires_at_ms);
                self.expect(db, &bytes, Some((value, expires_at_ms)));
            }
            Err(EngineError::ItemTooLong { .. }) => assert!(value.len() > 500_000),
            Err(rejected) => self.rejected(rejected),
        }
    }

    fn touch(&mut self) {
        let (db, bytes) = self.key();
        let exists = self.stored(db, &bytes).is_some();
        let key = key(self.engine.hasher(), db, &bytes);
        assert_eq!(self.engine.touch(&key, self.now_ms), exists);
        self.apply_effect();
    }

    fn rename(&mut self) {
        let ((db, bytes), (to_db, to_bytes)) = (self.key(), self.key());
        if (db, &bytes) == (to_db, &to_bytes) {
            return;
        }
        let (before, replaced) = (self.stored(db, &bytes), self.stored(to_db, &to_bytes));
        let from = key(self.engine.hasher(), db, &bytes);
        let to = key(self.engine.hasher(), to_db, &to_bytes);
        let evicted = self.model.evicted;
        let renamed = match self.engine.rename(&from, &to, self.now_ms) {
            Ok(renamed) => renamed,
            Err(rejected) => return self.rejected(rejected),
        };
        self.apply_effect();
        let (left, came) = (self.stored(db, &bytes), self.stored(to_db, &to_bytes));
        assert!(left.is_none(), "the item has one key");
        match (before, came) {
            (Some(before), Some(came)) if renamed => {
                assert_eq!(came, ModelItem { version: came.version, ..before });
            }
            // Reserving memory for the new key may have evicted the item itself.
            (before, came) => {
                assert!(!renamed && (before.is_none() || self.model.evicted > evicted));
                assert!(came == replaced || self.model.evicted > evicted);
            }
        }
    }

    fn pass_time(&mut self) {
        let range = [2, 50, 2000, 100_000][self.rng.random_range(0..4)];
        self.now_ms += self.rng.random_range(0..range);
        let steps = self.rng.random_range(0..20);
        self.engine.maintain(self.now_ms, steps);
        self.apply_effect();
    }

    /// The worker takes some values and returns some results.
    fn run_worker(&mut self) {
        let has_worker = self.compresses || self.dictionary_mode != DictionaryMode::Off;
        while has_worker && self.rng.random_bool(0.7) {
            let Some(job) = self.engine.next_compression_job(self.now_ms) else { break };
            self.jobs.push(job);
        }
        while !self.jobs.is_empty() && self.rng.random_bool(0.6) {
            let at = self.rng.random_range(0..self.jobs.len());
            let done = self.jobs.swap_remove(at).run(&mut self.compressor, || 0);
            self.worker_results += u64::from(self.engine.finish_compression(done, self.now_ms));
            self.apply_effect();
            check_bounds(&self.engine);
        }
    }

    fn set_compression(&mut self) {
        let codecs =
            [Codec::Lz4, Codec::Lz4, Codec::None, Codec::Zstd(3), Codec::Zstd(10), Codec::Gzip(6)];
        let codec = codecs[self.rng.random_range(0..codecs.len())];
        let threshold_bytes = [0, 100, 1024, 50_000][self.rng.random_range(0..4)];
        self.engine.set_compression(Compression { codec, threshold_bytes });
    }

    fn random_key(&mut self) {
        let db = self.rng.random_range(0..self.dbs);
        let any =
            self.model.stored.iter().any(|((of, _), it)| *of == db && it.is_live(self.now_ms));
        let found = self.engine.random_key(db, self.now_ms).map(|key| key.to_vec());
        assert_eq!(found.is_some(), any);
        assert!(found.is_none_or(|key| self.stored(db, &key).is_some()));
    }

    fn rarely(&mut self) {
        match self.rng.random_range(0..120) {
            0 => self.engine.flush(Some(self.rng.random_range(0..self.dbs))),
            1 if self.dictionary_mode != DictionaryMode::NearLimit => self.engine.flush(None),
            4 if self.changes_policy => {
                let policy = Policy::ALL[self.rng.random_range(0..Policy::ALL.len())];
                self.engine.set_policy(policy);
            }
            5..20 if self.compresses => self.set_compression(),
            2 => self.engine.drop_slot(support::slot_of(b"{tag}")),
            3 => while self.engine.maintain(self.now_ms, 100).more {},
            20..23 => {
                let [db, with] = [0; 2].map(|_| self.rng.random_range(0..self.dbs));
                self.engine.swap(db, with);
            }
            23..26 if self.keeps => {
                let kept = (0..self.dbs).filter(|_| self.rng.random_bool(0.4)).collect();
                self.engine.set_kept_databases(kept, self.now_ms);
            }
            26 if !self.engine.policy().can_reject_writes() && !self.keeps => {
                self.engine.set_dictionary_mode(DictionaryMode::Off);
                self.engine.set_dictionary_mode(self.dictionary_mode);
            }
            _ => return,
        }
        self.apply_effect();
    }

    /// Checks that the engine and its replica contain exactly what the model does.
    fn compare(&mut self) {
        for db in 0..self.dbs {
            let want = expected(&self.model, db, self.now_ms);
            assert!(content(&mut self.engine, db, self.now_ms) == want, "engine, database {db}");
            assert!(content(&mut self.replica, db, self.now_ms) == want, "replica, database {db}");
            let stored = self.model.stored.iter().filter(|((of, _), _)| *of == db);
            let with_ttl =
                stored.clone().filter(|(_, stored)| stored.expires_at_ms.is_some()).count();
            assert_eq!(self.engine.len(db), stored.count() as u64);
            assert_eq!(self.engine.len_with_ttl(db), with_ttl as u64);
        }
        let slots = self.model.versions.iter();
        assert!(slots.clone().all(|(slot, version)| self.engine.slot_version(*slot) == *version));
        assert!(slots.clone().all(|(slot, version)| self.replica.slot_version(*slot) == *version));
    }

    fn run(mut self, steps: u32) -> Self {
        for step in 0..steps {
            self.step();
            if step % 20_000 == 0 {
                self.compare();
            }
        }
        self.compare();
        let stats = self.engine.stats();
        assert!(stats.wheel_entries <= 3 * stats.items_with_ttl / 2 + 4096 + 20_000);
        println!("{stats:?}");
        self.drain();
        self
    }

    /// Checks that nothing is left after a flush and enough maintenance.
    fn drain(&mut self) {
        // Drop the jobs that the worker still has.
        self.jobs.clear();
        self.engine.remove_all_expired(self.now_ms);
        while self.engine.maintain(self.now_ms, 100).more {}
        let mut job_bytes = 0;
        for db in 0..self.dbs {
            let (mut cursor, mut sum) = (Some(Cursor::default()), 0);
            let is_kept = self.engine.kept_databases().contains(db);
            while let Some(from) = cursor {
                cursor = self.engine.scan(db, from, 100, self.now_ms, &mut |_, item, bytes| {
                    sum += bytes;
                    if is_job_tag(item.tag) && item.expires_at_ms.is_none() && !is_kept {
                        job_bytes += bytes;
                    }
                });
            }
            assert_eq!(self.engine.database_bytes(db), sum, "the bytes of database {db}");
        }
        assert_eq!(self.engine.job_bytes(), job_bytes);
        self.engine.flush(None);
        assert!((0..self.dbs).all(|db| self.engine.database_bytes(db) == 0), "at once");
        while self.engine.maintain(self.now_ms + 2_000_000_000, 100).more {}
        let stats = self.engine.stats();
        assert_eq!((stats.items, stats.live_bytes, stats.large_bytes), (0, 0, 0));
        let compressed =
            [stats.compressed_items, stats.compressed_raw_bytes, stats.compressed_stored_bytes];
        assert_eq!(compressed, [0; 3], "compression totals return to zero");
        assert_eq!((stats.index_bytes, stats.wheel_entries), (0, 0), "nothing leaks");
        assert!(stats.segments <= 2, "{stats:?}");
    }
}

#[test]
fn small_item_limit() {
    let run = Run::new(seed(11), 64 << 20, Some(50), 300, 3000).run(500_000);
    assert!(run.model.evicted > 10_000 && run.model.expired > 1000);
}

#[test]
fn larger_item_limit() {
    let run = Run::new(seed(12), 64 << 20, Some(1000), 5000, 500).run(500_000);
    assert!(run.model.evicted > 10_000);
}

#[test]
fn memory_limit_with_small_values() {
    let run = Run::new(seed(13), 2 << 20, None, 20_000, 500).run(500_000);
    assert!(run.model.evicted > 1000);
}

#[test]
fn memory_limit_with_mixed_and_large_values() {
    let run = Run::new(seed(14), 4 << 20, None, 1000, 150_000).run(150_000);
    assert!(run.model.evicted > 1000);
}

#[test]
fn limits_never_reached() {
    let run = Run::new(seed(15), 256 << 20, None, 10_000, 3000).run(400_000);
    assert_eq!(run.model.evicted, 0);
}

#[test]
fn every_policy_under_an_item_limit() {
    for policy in sample(Policy::ALL) {
        println!("{}", policy.name());
        let run = Run::under(policy, seed(16), 64 << 20, Some(300), 2000, 500).run(60_000);
        let protects_all = policy == Policy::NoEviction;
        assert_eq!(
            (run.model.evicted > 1000, run.model.evicted == 0),
            (!protects_all, protects_all)
        );
    }
}

#[test]
fn every_policy_under_a_memory_limit() {
    for policy in sample(Policy::ALL) {
        println!("{}", policy.name());
        let run = Run::under(policy, seed(17), 2 << 20, None, 20_000, 1500).run(100_000);
        let protects_all = policy == Policy::NoEviction;
        assert_eq!(
            (run.model.evicted > 100, run.model.evicted == 0),
            (!protects_all, protects_all)
        );
        assert!(run.rejected > 0 || !protects_all, "writes are rejected when memory is full");
    }
}

#[test]
fn every_policy_with_large_values() {
    for policy in sample(Policy::ALL) {
        println!("{}", policy.name());
        let run = Run::under(policy, seed(18), 4 << 20, None, 1000, 150_000).run(30_000);
        assert_eq!(run.model.evicted == 0, policy == Policy::NoEviction);
    }
}

#[test]
fn policies_change_at_any_time() {
    for (seed, items_max) in [(seed(19), None), (seed(20), Some(500))] {
        let mut run = Run::new(seed, 2 << 20, items_max, 20_000, 1500);
        run.changes_policy = true;
        run.run(200_000);
    }
}

fn run_compressed(mut run: Run, steps: u32) {
    run.compresses = true;
    run.set_compression();
    let run = run.run(steps);
    let stats = run.engine.stats();
    let least = u64::from(steps) / 200;
    assert!(
        stats.compressions > least && stats.decompressions > least && stats.incompressible > 10,
        "{stats:?}"
    );
    assert!(
        run.worker_results > least / 20,
        "the worker's results are stored: {}",
        run.worker_results
    );
}

#[test]
fn compression_under_a_memory_limit() {
    run_compressed(Run::new(seed(21), 2 << 20, None, 20_000, 3000), 200_000);
}

#[test]
fn compression_under_an_item_limit() {
    run_compressed(Run::new(seed(22), 64 << 20, Some(500), 2000, 20_000), 150_000);
}

#[test]
fn compression_with_large_values() {
    run_compressed(Run::new(seed(23), 4 << 20, None, 1000, 150_000), 60_000);
}

#[test]
fn compression_under_every_policy() {
    for policy in sample(Policy::ALL) {
        println!("{}", policy.name());
        run_compressed(Run::under(policy, seed(24), 4 << 20, None, 1000, 100_000), 20_000);
    }
}

#[test]
fn kept_databases_under_every_policy() {
    for (policy, round) in sample(Policy::ALL.into_iter().zip(0..)) {
        println!("{}", policy.name());
        let (items_max, value_max) = [(None, 1500), (None, 150_000), (Some(900), 500)][round % 3];
        let mut run = Run::under(policy, seed(25), 2 << 20, items_max, 20_000, value_max);
        let limits = Limits { kept_bytes_max: 700 << 10, ..*run.engine.limits() };
        run.engine.set_limits(limits).expect("valid limits");
        run.engine.set_kept_databases(DatabaseSet::from_iter([1]), START_MS);
        run.keeps = true;
        let run = run.run(40_000);
        assert_eq!(run.model.evicted == 0, policy == Policy::NoEviction);
    }
}

#[test]
fn spared_counters_under_every_policy() {
    for (policy, round) in sample(Policy::ALL.into_iter().zip(0..)) {
        println!("{}", policy.name());
        let mut run =
            Run::under(policy, seed(27), 2 << 20, None, 20_000, [1500, 150_000][round % 2]);
        // The allowance is so small that the counters keep exceeding it.
        let limits = Limits { sparing_node_bytes: 32 << 10, ..*run.engine.limits() };
        run.engine.set_limits(limits).expect("valid limits");
        (run.keeps, run.changes_policy) = (round % 3 == 2, round % 4 == 3);
        run.run(40_000);
    }
}

#[test]
fn dictionaries_under_every_policy() {
    for (policy, round) in sample(Policy::ALL.into_iter().zip(0..)) {
        for mode in [DictionaryMode::NearLimit, DictionaryMode::Always] {
            println!("{} {mode:?}", policy.name());
            let mut run = Run::under(policy, seed(26), 2 << 20, None, 20_000, 1500);
            run.engine.set_dictionary_mode(mode);
            (run.dictionary_mode, run.keeps) = (mode, round % 4 == 3);
            let run = run.run(if mode == DictionaryMode::Always { 10_000 } else { 30_000 });
            let stats = run.engine.stats();
            assert!(stats.compressions > 500 && stats.decompressions > 500, "{stats:?}");
            assert_eq!(stats.codec_bytes, 0, "a flush frees the dictionaries");
        }
    }
}
