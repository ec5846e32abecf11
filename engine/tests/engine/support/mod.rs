//! Test support: engines, keys, and a simple model that is driven only by the engine's effects.

#![allow(dead_code, unreachable_pub)] // `rss.rs` uses only a part of this private module.

pub mod exact;

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use memchr::memchr;
use rand::RngExt;
use rand::rngs::SmallRng;
use velodrome_collections::{Collection, Kind};
use velodrome_engine::{
    Cause, Change, Config, Cursor, Effect, Effects, Engine, Key, KeyHasher, Patch, SpliceList,
    ValueRef, Version,
};
use velodrome_ids::Slot;

/// Wall time at which tests start.
pub const START_MS: u64 = 1_800_000_000_000;

/// The seed of a test: `VELODROME_SEED` if that is set, otherwise `default_seed`. It is printed.
pub fn seed(default_seed: u64) -> u64 {
    let from_env = std::env::var("VELODROME_SEED").ok().and_then(|text| text.parse().ok());
    let seed = from_env.unwrap_or(default_seed);
    println!("seed {seed}");
    seed
}

pub fn hasher() -> KeyHasher {
    KeyHasher::new([0x1234_5678, 0x9abc_def0])
}

pub fn config(memory: u64, items_max: Option<u64>) -> Config {
    let mut config = Config::for_memory(memory, hasher(), slot_of);
    config.limits.items_max = items_max;
    config.start = Version::at_start(START_MS);
    config
}

pub fn engine<E: Effects>(memory: u64, items_max: Option<u64>, effects: E) -> Engine<E> {
    Engine::new(config(memory, items_max), effects).expect("starts")
}

/// A key's slot: a hash of the part in `{}`, or of the whole key.
pub fn slot_of(key: &[u8]) -> Slot {
    let tag = match memchr(b'{', key).and_then(|open| Some((open, memchr(b'}', key)?))) {
        Some((open, close)) if open + 1 < close => &key[open + 1..close],
        _ => key,
    };
    let hash = tag.iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3)
    });
    Slot::from_low_bits(hash ^ (hash >> 29))
}

pub fn key<'a>(hasher: &KeyHasher, db: u8, bytes: &'a [u8]) -> Key<'a> {
    hasher.key(db, slot_of(bytes), bytes)
}

/// A JSON object of about 200 bytes. Those of one `schema` have the same fields and similar values.
pub fn record(rng: &mut SmallRng, schema: u64) -> Vec<u8> {
    let word = |number: u64| (number + 100 * schema + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 24;
    let fields: Vec<String> = (0..7)
        .map(|field| match field % 3 {
            0 => format!(r#""{:x}":{}"#, word(field), rng.random::<u32>()),
            _ => format!(r#""{:x}":"{:x}""#, word(field), word(rng.random_range(10..18))),
        })
        .collect();
    format!(r#"{{"type":"{:x}",{}}}"#, word(9), fields.join(",")).into_bytes()
}

/// The model's state for one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModelItem {
    pub value: Vec<u8>,
    pub version: Version,
    pub expires_at_ms: Option<NonZeroU64>,
    pub client_flags: u32,
    pub tag: u8,
}

impl ModelItem {
    pub fn is_live(&self, now_ms: u64) -> bool {
        self.expires_at_ms.is_none_or(|expires_at_ms| expires_at_ms.get() > now_ms)
    }
}

/// The databases as described by effects.
#[derive(Clone, Debug, Default)]
pub struct Model {
    pub stored: BTreeMap<(u8, Vec<u8>), ModelItem>,
    pub versions: BTreeMap<Slot, Version>,
    pub evicted: u64,
    pub expired: u64,
}

impl Model {
    pub fn live(&self, db: u8, key: &[u8], now_ms: u64) -> Option<&ModelItem> {
        self.stored.get(&(db, key.to_vec())).filter(|stored| stored.is_live(now_ms))
    }

    /// Applies an effect and checks that it is valid.
    pub fn apply_effect(&mut self, effect: &Effect<'_>, now_ms: u64) {
        let (db, slot, version) = (effect.db, effect.slot, effect.version);
        let last = self.versions.insert(slot, version);
        assert!(last.is_none_or(|last| last < version), "versions of a slot rise");
        match effect.change {
            Change::Written { key, value, expires_at_ms, client_flags, tag } => {
                assert_eq!(slot, slot_of(key));
                let value = value.as_bytes().into_owned();
                let stored = ModelItem { value, version, expires_at_ms, client_flags, tag };
                self.stored.insert((db, key.to_vec()), stored);
            }
            Change::Edited { key, before, tag, edits } => {
                let stored = self.stored.get_mut(&(db, key.to_vec())).expect("edited key exists");
                assert_eq!((stored.version, stored.tag), (before, tag));
                let kind = Kind::of(tag).expect("a collection");
                let mut collection = Collection::read(kind, 1, &stored.value);
                collection.apply(edits);
                stored.value.clear();
                collection.append_to(&mut stored.value);
                stored.version = version;
            }
            Change::Renamed { .. } => unreachable!("no engine emits this"),
            Change::Patched { key, before, patch: Patch { offset, bytes, tag } } => {
                let stored = self.stored.get_mut(&(db, key.to_vec())).expect("patched key exists");
                assert_eq!(stored.version, before);
                stored.value.resize(stored.value.len().max(offset + bytes.len()), 0);
                stored.value[offset..][..bytes.len()].copy_from_slice(bytes);
                (stored.version, stored.tag) = (version, tag);
            }
            Change::Spliced { key, before, tag, splices } => {
                let old = self.stored.remove(&(db, key.to_vec()));
                assert_eq!(old.as_ref().map(|it| (it.version, it.tag)), before.map(|it| (it, tag)));
                let (value, expires_at_ms, client_flags) = (Vec::new(), None, 0);
                let new = ModelItem { value, version, expires_at_ms, client_flags, tag };
                let mut stored = ModelItem { version, ..old.unwrap_or(new) };
                splices.apply(&mut stored.value);
                self.stored.insert((db, key.to_vec()), stored);
            }
            Change::ExpirySet { key, expires_at_ms } => {
                let stored =
                    self.stored.get_mut(&(db, key.to_vec())).expect("key with a new TTL exists");
                (stored.expires_at_ms, stored.version) = (expires_at_ms, version);
            }
            Change::Removed { key, cause } => {
                let stored = self.stored.remove(&(db, key.to_vec())).expect("removed key exists");
                assert_eq!(
                    cause == Cause::Expired,
                    !stored.is_live(now_ms),
                    "{cause:?} at {now_ms}"
                );
                self.evicted += u64::from(cause == Cause::Evicted);
                self.expired += u64::from(cause == Cause::Expired);
            }
            Change::Flushed => {
                self.stored.retain(|(of, key), _| (*of, slot_of(key)) != (db, slot));
            }
            Change::Swapped { with } => {
                let other = |of| {
                    if of == db {
                        with
                    } else if of == with {
                        db
                    } else {
                        of
                    }
                };
                let stored = std::mem::take(&mut self.stored);
                self.stored =
                    stored.into_iter().map(|((of, key), it)| ((other(of), key), it)).collect();
            }
        }
    }
}

/// The live content of a database, read by a complete scan that must return each key once.
pub fn content<E: Effects>(
    engine: &mut Engine<E>,
    db: u8,
    now_ms: u64,
) -> BTreeMap<Vec<u8>, ModelItem> {
    let mut content = BTreeMap::new();
    let mut cursor = Some(Cursor::default());
    while let Some(from) = cursor {
        cursor = engine.scan(db, from, 100, now_ms, &mut |key, item, _| {
            let stored = ModelItem {
                value: item.value.as_bytes().to_vec(),
                version: item.version,
                expires_at_ms: item.expires_at_ms,
                client_flags: item.client_flags,
                tag: item.tag,
            };
            assert!(content.insert(key.to_vec(), stored).is_none(), "scanned twice: {key:?}");
        });
    }
    content
}

/// The model's live content of a database.
pub fn expected(model: &Model, db: u8, now_ms: u64) -> BTreeMap<Vec<u8>, ModelItem> {
    let of_db = model.stored.iter().filter(|((of, _), stored)| *of == db && stored.is_live(now_ms));
    of_db.map(|((_, key), stored)| (key.clone(), stored.clone())).collect()
}

/// Records all effects.
#[derive(Default)]
pub struct EffectRecorder(Vec<OwnedEffect>);

impl Effects for EffectRecorder {
    fn emit(&mut self, effect: &Effect<'_>) {
        self.0.push(OwnedEffect::from(effect));
    }
}

/// Takes the effects that an engine has emitted.
pub fn take(engine: &mut Engine<EffectRecorder>) -> Vec<OwnedEffect> {
    std::mem::take(&mut engine.effects_mut().0)
}

/// The encoded effects since the last call.
pub fn log(engine: &mut Engine<EffectRecorder>) -> Vec<Vec<u8>> {
    let encode = |effect: Effect<'_>| {
        let mut bytes = Vec::new();
        effect.encode(&mut bytes);
        bytes
    };
    take(engine).iter().map(|effect| encode(effect.borrow())).collect()
}

/// An effect that owns its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnedEffect {
    pub slot: Slot,
    pub db: u8,
    pub version: Version,
    pub change: OwnedChange,
}
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OwnedChange {
    Written {
        key: Box<[u8]>,
        value: Box<[u8]>,
        expires_at_ms: Option<NonZeroU64>,
        client_flags: u32,
        tag: u8,
    },
    Edited {
        key: Box<[u8]>,
        before: Version,
        tag: u8,
        edits: Box<[u8]>,
    },
    Patched {
        key: Box<[u8]>,
        before: Version,
        offset: usize,
        bytes: Box<[u8]>,
        tag: u8,
    },
    Spliced {
        key: Box<[u8]>,
        before: Option<Version>,
        tag: u8,
        splices: Vec<u8>,
    },
    ExpirySet {
        key: Box<[u8]>,
        expires_at_ms: Option<NonZeroU64>,
    },
    Removed {
        key: Box<[u8]>,
        cause: Cause,
    },
    Flushed,
    Swapped {
        with: u8,
    },
}

impl From<&Effect<'_>> for OwnedEffect {
    fn from(effect: &Effect<'_>) -> Self {
        let change = match effect.change {
            Change::Written { key, value, expires_at_ms, client_flags, tag } => {
                let (key, value) = (key.into(), value.as_bytes().into());
                OwnedChange::Written { key, value, expires_at_ms, client_flags, tag }
            }
            Change::Edited { key, before, tag, edits } => {
                OwnedChange::Edited { key: key.into(), before, tag, edits: edits.into() }
            }
            Change::Renamed { .. } => unreachable!("no engine emits this"),
            Change::Patched { key, before, patch: Patch { offset, bytes, tag } } => {
                OwnedChange::Patched { key: key.into(), before, offset, bytes: bytes.into(), tag }
            }
            Change::Spliced { key, before, tag, splices: list } => {
                let mut splices = Vec::new();
                list.encode(&mut splices);
                OwnedChange::Spliced { key: key.into(), before, tag, splices }
            }
            Change::ExpirySet { key, expires_at_ms } => {
                OwnedChange::ExpirySet { key: key.into(), expires_at_ms }
            }
            Change::Removed { key, cause } => OwnedChange::Removed { key: key.into(), cause },
            Change::Flushed => OwnedChange::Flushed,
            Change::Swapped { with } => OwnedChange::Swapped { with },
        };
        Self { slot: effect.slot, db: effect.db, version: effect.version, change }
    }
}

impl OwnedEffect {
    pub fn borrow(&self) -> Effect<'_> {
        let change = match &self.change {
            OwnedChange::Written { key, value, expires_at_ms, client_flags, tag } => {
                let (expires_at_ms, client_flags, tag) = (*expires_at_ms, *client_flags, *tag);
                let value = ValueRef::Inline(value);
                Change::Written { key, value, expires_at_ms, client_flags, tag }
            }
            OwnedChange::Edited { key, before, tag, edits } => {
                Change::Edited { key, before: *before, tag: *tag, edits }
            }
            OwnedChange::Patched { key, before, offset, bytes, tag } => {
                let patch = Patch { offset: *offset, bytes, tag: *tag };
                Change::Patched { key, before: *before, patch }
            }
            OwnedChange::Spliced { key, before, tag, splices } => {
                let splices = SpliceList::decode(splices).expect("it was encoded");
                Change::Spliced { key, before: *before, tag: *tag, splices }
            }
            OwnedChange::ExpirySet { key, expires_at_ms } => {
                Change::ExpirySet { key, expires_at_ms: *expires_at_ms }
            }
            OwnedChange::Removed { key, cause } => Change::Removed { key, cause: *cause },
            OwnedChange::Flushed => Change::Flushed,
            OwnedChange::Swapped { with } => Change::Swapped { with: *with },
        };
        Effect { slot: self.slot, db: self.db, version: self.version, change }
    }
}

/// Checks that the limits are respected and that no step exceeded its bounds.
pub fn check_bounds<E: Effects>(engine: &Engine<E>) {
    let limits = *engine.limits();
    assert!(engine.accounted_bytes() <= limits.memory_bytes_max, "{:?}", engine.stats());
    let stats = engine.stats();
    assert!(limits.items_max.is_none_or(|max| stats.items <= max), "{stats:?}");
    let longest = stats.longest_step;
    assert!(longest.items <= 256, "{longest:?}");
    assert!(longest.bytes <= (64 << 10) + (256 << 10), "{longest:?}");
    assert!(longest.tables <= 256 && longest.entries <= 1024, "{longest:?}");
}
