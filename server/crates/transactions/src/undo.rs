//! The undo log of a transaction on one shard.
//!
//! Saving a key costs the same whatever the size of its item: a record is copied, a large value is
//! shared copy-on-write. A shared string would be copied whole by its next edit, so for edits in
//! place only the overwritten ranges are saved, and for a packed value the inverse splices. Rolling
//! back is rare, and may copy whole values.

use std::cell::OnceCell;
use std::hash::BuildHasher;
use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::Arc;

use hashbrown::{DefaultHashBuilder, HashTable};
use smallvec::SmallVec;
use velodrome_commands::{CommandEffects, Earlier, Reversal, hash_key};
use velodrome_engine::{
    DATABASES_MAX, Engine, EngineError, Item, Key, LargeValue, SavedItem, SavedValues, Splices,
    ValueRef, Version, is_string_tag,
};
use velodrome_ids::Slot;
use velodrome_protocol::command::{BitAction, BitField, Command, Expiry, MemcachedCommand, Route};

/// Up to this many keys are searched linearly.
const LINEAR_KEYS_MAX: usize = 8;
/// The length of a value for which [`Undo::reserve`] makes room.
const EXPECTED_VALUE_LEN: usize = 128;
/// Capacity kept for the next transaction.
const KEPT_KEYS_MAX: usize = 64;
const KEPT_BYTES_MAX: usize = 16 << 10;

/// The byte ranges of a string that a command overwrites.
type Ranges = SmallVec<Range<usize>, 2>;

/// The items that a transaction has changed, as they were before.
#[derive(Debug, Default)]
pub struct Undo {
    entries: Vec<Entry>,
    /// The keys and overwritten ranges of all entries.
    bytes: Vec<u8>,
    values: SavedValues,
    edited: Vec<EditedString>,
    /// Indexes into `entries`, with their hashes so that growing reads no key. Empty up to
    /// `LINEAR_KEYS_MAX` keys.
    index: HashTable<(usize, u64)>,
    /// Made with the index, because each new one writes to a seed that all threads share.
    hasher: OnceCell<DefaultHashBuilder>,
    is_incomplete: bool,
}

#[derive(Debug)]
struct Entry {
    db: u8,
    slot: Slot,
    key: Range<usize>,
    before: Before,
}

/// The state of a key before the transaction.
#[derive(Debug)]
enum Before {
    Absent,
    Item(SavedItem),
    /// An index into [`Undo::edited`].
    Edited(usize),
}

// Otherwise emptying the log of a large `DEL` would stall the shard.
const _: () = assert!(!std::mem::needs_drop::<Entry>());

impl Undo {
    /// Makes room for about this many keys of `keys_len` bytes. Growing would copy the log in one
    /// step, and capacity that stays unused is never resident.
    pub fn reserve(&mut self, keys: usize, keys_len: usize) {
        self.entries.reserve(keys);
        self.bytes.reserve(keys_len);
        self.values.reserve(keys * EXPECTED_VALUE_LEN);
        self.index.reserve(keys, |(_, hash)| *hash);
    }

    /// Saves a key before any change to it. Only the first time counts.
    pub fn save_key(&mut self, engine: &Engine<impl CommandEffects>, db: u8, key: &[u8]) {
        match self.find(db, key) {
            None => self.save_new(engine, &hash_key(engine, db, key)),
            Some(index) => {
                if let Before::Edited(at) = self.entries[index].before {
                    let save = || engine.save_item(&hash_key(engine, db, key), &mut self.values);
                    self.edited[at].result.get_or_insert_with(save);
                }
            }
        }
    }

    /// Saves a key that the transaction has not changed yet.
    pub fn save_new(&mut self, engine: &Engine<impl CommandEffects>, key: &Key<'_>) {
        let before = engine.save_item(key, &mut self.values).map_or(Before::Absent, Before::Item);
        self.push(key, before);
    }

    /// Saves what a write command may change, before it runs.
    pub fn save(&mut self, engine: &Engine<impl CommandEffects>, command: &Command<'_>, db: u8) {
        match (command, command.route()) {
            (
                Command::FlushDb
                | Command::FlushAll
                | Command::SwapDb { .. }
                | Command::Memcached(MemcachedCommand::Flush { .. }),
                _,
            ) => self.is_incomplete = true,
            (&Command::Move { key, db: target }, _) => {
                self.save_key(engine, db, key);
                self.save_target(engine, target, key);
            }
            (&Command::Copy { keys, db: target, .. }, _) => {
                self.save_target(engine, target.unwrap_or(db.into()), keys.key(1));
            }
            (_, Route::Key(key)) => match overwritten_ranges(command) {
                Some(ranges) => self.save_ranges(engine, db, key, ranges),
                None => self.save_key(engine, db, key),
            },
            (_, Route::Keys(keys)) => {
                let written =
                    velodrome_commands::written_keys(command).map(|index| keys.key(index));
                if written.len() > LINEAR_KEYS_MAX {
                    let batch: Vec<_> =
                        written.clone().map(|key| hash_key(engine, db, key)).collect();
                    engine.prefetch(batch.iter());
                }
                written.for_each(|key| self.save_key(engine, db, key));
            }
            _ => {}
        }
    }

    /// Notes how a command has changed a large packed value, which [`Undo::save`] could not foresee.
    pub fn record(&mut self, Reversal { db, key, before }: Reversal) {
        let Some(index) = self.find(db, &key) else { return };
        let Before::Edited(at) = self.entries[index].before else { return };
        let edited = &mut self.edited[at];
        if edited.result.is_some() || edited.replaced.is_some() {
            return;
        }
        match before {
            Earlier::Value(value) => edited.replaced = Some(value),
            Earlier::Splices(inverse) => {
                edited.saved_len += inverse.as_list().encoded_len() + size_of::<Splices>();
                edited.inverses.push(inverse);
            }
        }
    }

    /// Whether rolling back undoes everything. Flushing or swapping databases cannot be undone.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        !self.is_incomplete
    }

    /// Notes that a key was evicted, so that it is absent after a rollback.
    pub fn forget(&mut self, db: u8, key: &[u8]) {
        if let Some(index) = self.find(db, key) {
            self.entries[index].before = Before::Absent;
        }
    }

    /// Restores the saved items with their versions, whatever the limits, and empties the log. The
    /// engine emits effects for this, which the caller suppresses.
    ///
    /// # Errors
    /// If the address space is exhausted. The other items are still restored.
    pub fn roll_back(
        &mut self,
        engine: &mut Engine<impl CommandEffects>,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        let mut result = Ok(());
        for entry in self.entries.iter().rev() {
            let key = engine.hasher().key(entry.db, entry.slot, &self.bytes[entry.key.clone()]);
            let restored = match &entry.before {
                Before::Absent => engine.restore(&key, None, now_ms),
                Before::Item(saved) => engine.restore_saved(&key, saved, &self.values, now_ms),
                Before::Edited(at) => self.edited[*at].restore(engine, &key, self, now_ms),
            };
            result = result.and(restored);
        }
        self.clear();
        result
    }

    /// Empties the log after a commit, and leaves the freeing of large collections to the engine.
    pub fn discard(&mut self, engine: &mut Engine<impl CommandEffects>) {
        engine.discard_saved(&mut self.values);
        self.clear();
    }

    /// Empties the log. Small allocations are kept.
    pub fn clear(&mut self) {
        self.entries.clear();
        self.entries.shrink_to(KEPT_KEYS_MAX);
        self.bytes.clear();
        self.bytes.shrink_to(KEPT_BYTES_MAX);
        self.values.clear(KEPT_BYTES_MAX);
        self.edited = Vec::new();
        self.index = HashTable::new();
        self.is_incomplete = false;
    }

    /// Saves the destination of MOVE or COPY. With an invalid database the command fails.
    fn save_target(&mut self, engine: &Engine<impl CommandEffects>, db: i64, key: &[u8]) {
        if (0..DATABASES_MAX as i64).contains(&db) {
            self.save_key(engine, db as u8, key);
        }
    }

    /// Saves only these ranges if the key is a large string, and otherwise its item.
    fn save_ranges(
        &mut self,
        engine: &Engine<impl CommandEffects>,
        db: u8,
        key: &[u8],
        ranges: Ranges,
    ) {
        let hashed = hash_key(engine, db, key);
        // At time 0, nothing has expired.
        let item = engine.peek(&hashed, 0);
        let Some(item @ Item { value: ValueRef::Large(value), .. }) = item else {
            return self.save_key(engine, db, key);
        };
        let index = self.find(db, key).unwrap_or_else(|| {
            self.edited.push(EditedString::of(&item));
            self.push(&hashed, Before::Edited(self.edited.len() - 1))
        });
        let Before::Edited(at) = self.entries[index].before else { return };
        let edited = &mut self.edited[at];
        if edited.saved_len > edited.len {
            // One copy of the value is now cheaper than more ranges, and bounds the log.
            self.save_key(engine, db, key);
        } else if edited.result.is_none() && is_string_tag(item.tag) {
            ranges.into_iter().for_each(|range| edited.save(value, range, &mut self.bytes));
        }
    }

    fn find(&self, db: u8, key: &[u8]) -> Option<usize> {
        let is_match = |entry: &Entry| entry.db == db && self.bytes[entry.key.clone()] == *key;
        if self.index.is_empty() {
            return self.entries.iter().position(is_match);
        }
        let hash = self.hasher.get()?.hash_one((db, key));
        self.index.find(hash, |(index, _)| is_match(&self.entries[*index])).map(|(index, _)| *index)
    }

    /// Adds an entry and returns its index.
    fn push(&mut self, key: &Key<'_>, before: Before) -> usize {
        let Self { entries, bytes, index, hasher, .. } = self;
        entries.push(Entry { db: key.db, slot: key.slot, key: append(bytes, key.bytes), before });
        if entries.len() > LINEAR_KEYS_MAX {
            let hasher = hasher.get_or_init(DefaultHashBuilder::default);
            for (at, Entry { db, key, .. }) in entries.iter().enumerate().skip(index.len()) {
                let hash = hasher.hash_one((*db, &bytes[key.clone()]));
                index.insert_unique(hash, (at, hash), |(_, hash)| *hash);
            }
        }
        entries.len() - 1
    }
}

/// A large string or packed value that is edited in place. Edits of a string only overwrite and
/// extend it.
#[derive(Debug, Default)]
struct EditedString {
    /// The original item's metadata.
    version: Version,
    expires_at_ms: Option<NonZeroU64>,
    client_flags: u32,
    tag: u8,
    /// The original length.
    len: usize,
    /// The offset and the old bytes of each overwritten range, oldest first.
    overwritten: Vec<(usize, Range<usize>)>,
    /// What undoes the splices of a packed value, oldest first.
    inverses: Vec<Splices>,
    /// The packed value after them, once one of its own commands has replaced or deleted it.
    replaced: Option<Arc<LargeValue>>,
    /// Memory used for `overwritten` and `inverses`.
    saved_len: usize,
    /// The key's state after the edits, once a command of another kind may have replaced it.
    result: Option<Option<SavedItem>>,
}

impl EditedString {
    fn of(item: &Item<'_>) -> Self {
        let Item { value, version, expires_at_ms, client_flags, tag } = *item;
        Self { version, expires_at_ms, client_flags, tag, len: value.len(), ..Self::default() }
    }

    /// The original item, with these bytes as its value.
    fn item<'a>(&self, bytes: &'a [u8]) -> Item<'a> {
        let Self { version, expires_at_ms, client_flags, tag, .. } = *self;
        Item { value: ValueRef::Inline(bytes), version, expires_at_ms, client_flags, tag }
    }

    /// Saves the part of `range` that lies within the original.
    fn save(&mut self, value: &[u8], range: Range<usize>, bytes: &mut Vec<u8>) {
        let end = range.end.min(self.len).min(value.len());
        if range.start < end {
            self.overwritten.push((range.start, append(bytes, &value[range.start..end])));
            self.saved_len += end - range.start + size_of::<(usize, Range<usize>)>();
        }
    }

    fn restore(
        &self,
        engine: &mut Engine<impl CommandEffects>,
        key: &Key<'_>,
        log: &Undo,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        let current = engine.peek(key, 0);
        if current.is_some_and(|item| item.version == self.version) {
            return Ok(());
        }
        if self.expires_at_ms.is_some_and(|at_ms| at_ms.get() <= now_ms) {
            // The first edit may have removed the string as expired. Its bytes are gone, but an
            // item must remain, expired by any clock, so that replicas are sent its removal.
            let expired = Item { expires_at_ms: Some(NonZeroU64::MIN), ..self.item(b"") };
            return engine.restore(key, Some(&expired), now_ms);
        }
        let edited = match &self.result {
            Some(saved) => saved.as_ref().map(|saved| engine.saved_item(saved, &log.values)),
            None => current,
        };
        let edited = self.replaced.as_ref().map(ValueRef::Large).or(edited.map(|item| item.value));
        let original = edited.and_then(|value| self.original(value, &log.bytes));
        let item = original.as_ref().map(|value| self.item(value));
        engine.restore(key, item.as_ref(), now_ms)
    }

    /// Reverts the edits. `None` if the string was replaced by a change that cannot be undone.
    fn original(&self, edited: ValueRef<'_>, bytes: &[u8]) -> Option<Vec<u8>> {
        let mut value = edited.as_bytes().into_owned();
        for inverse in self.inverses.iter().rev().map(Splices::as_list) {
            inverse.len_after(value.len())?;
            inverse.apply(&mut value);
        }
        value.get(..self.len)?;
        value.truncate(self.len);
        for (offset, old) in self.overwritten.iter().rev() {
            value[*offset..][..old.len()].copy_from_slice(&bytes[old.clone()]);
        }
        Some(value)
    }
}

/// The ranges that a command overwrites, if it otherwise only extends a string or changes its TTL.
fn overwritten_ranges(command: &Command<'_>) -> Option<Ranges> {
    let range = |start: u64, len: usize| start as usize..(start as usize).saturating_add(len);
    let field_range = |BitField { offset, width, .. }| {
        range(offset / 8, (offset % 8 + u64::from(width)).div_ceil(8) as usize)
    };
    match *command {
        // The changes of a packed value follow in `Undo::record`.
        Command::Append { .. } | Command::Persist { .. } | Command::Packed { .. } => {
            Some(Ranges::new())
        }
        Command::Expire { expiry, .. } if is_in_future(expiry) => Some(Ranges::new()),
        Command::SetRange { offset, value, .. } => {
            Some(SmallVec::inline([range(offset, value.len())]))
        }
        Command::SetBit { offset, .. } => Some(SmallVec::inline([range(offset / 8, 1)])),
        Command::BitField { fields, .. } => {
            Some(fields.iter().filter(|it| it.action != BitAction::Get).map(field_range).collect())
        }
        _ => None,
    }
}

/// Whether an expiry is in the future by any clock, so that setting it does not delete the key.
fn is_in_future(expiry: Expiry) -> bool {
    matches!(expiry, Expiry::Ex(1..) | Expiry::Px(1..))
}

/// Appends `tail` and returns its range.
fn append(bytes: &mut Vec<u8>, tail: &[u8]) -> Range<usize> {
    bytes.extend_from_slice(tail);
    bytes.len() - tail.len()..bytes.len()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::rngs::SmallRng;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};
    use velodrome_commands::{ExecContext, MemcachedStats};
    use velodrome_engine::{Codec, Compression, Config, Effect, Effects, KeyHasher};
    use velodrome_ids::SlotRange;
    use velodrome_protocol::resp::{Encoder, Proto};

    use super::*;
    use crate::key_filter::tests::with_args;

    #[derive(Default)]
    struct NoEffects(MemcachedStats, Vec<Reversal>);

    impl Effects for NoEffects {
        fn emit(&mut self, _: &Effect<'_>) {}

        /// Reads save nothing, so they must not remove expired keys during a transaction.
        fn may_expire(&mut self, _: Slot, _: u64) -> bool {
            false
        }
    }

    impl CommandEffects for NoEffects {
        fn counts(&mut self) -> &mut MemcachedStats {
            &mut self.0
        }

        fn reversals(&mut self) -> Option<&mut Vec<Reversal>> {
            Some(&mut self.1)
        }
    }

    /// Every item, expired or not, by database and key: its metadata and its value.
    type Contents = BTreeMap<(u8, Vec<u8>), (String, Vec<u8>)>;

    struct Shard {
        engine: Engine<NoEffects>,
        undo: Undo,
        now_ms: u64,
    }

    impl Shard {
        /// A shard with a key of every storage form.
        fn new() -> Self {
            let config =
                Config::for_memory(64 << 20, KeyHasher::new([1, 2]), velodrome_ring::key_slot);
            let engine = Engine::new(config, NoEffects::default()).expect("the limits are valid");
            let mut shard = Self { engine, undo: Undo::default(), now_ms: 1_800_000_000_000 };
            let members: String = (0..2000).map(|number| format!(" member{number}")).collect();
            shard.run(&format!("SADD paged{members}"));
            for request in ["SET short 1 EX 100", "SET expired 1 PX 1", "SADD flat a b"] {
                shard.run(request);
            }
            shard.run("BF.RESERVE packed 0.01 2");
            shard.run("BF.RESERVE large-packed 0.01 200000");
            shard.run(&format!("SET large {}", "0123456789".repeat(20_000)));
            shard.engine.set_compression(Compression { codec: Codec::Lz4, threshold_bytes: 1024 });
            shard.run(&format!("SET compressed {}", "abc".repeat(2000)));
            assert_eq!(shard.engine.compressed().0, 1);
            shard.undo.clear();
            shard.now_ms += 10;
            shard
        }

        fn run(&mut self, request: &str) {
            let ctx = ExecContext { now_ms: self.now_ms, databases: 16, ..ExecContext::default() };
            with_args(&request.split(' ').collect::<Vec<_>>(), |args| {
                let (command, mut reply) = (Command::decode(args).expect(request), Vec::new());
                self.undo.save(&self.engine, &command, 0);
                let out = &mut Encoder::new(&mut reply, Proto::Resp2);
                let is_run =
                    velodrome_commands::run(&mut self.engine, &command, None, 0, &ctx, out)
                        .is_some();
                assert!(is_run || matches!(command, Command::SwapDb { .. }), "{request}");
            });
            self.engine.effects_mut().1.drain(..).for_each(|reversal| self.undo.record(reversal));
        }

        fn roll_back(&mut self) {
            self.undo.roll_back(&mut self.engine, self.now_ms).expect("the items fit");
        }

        fn item(&self, key: &str) -> Option<Item<'_>> {
            self.engine.peek(&hash_key(&self.engine, 0, key.as_bytes()), 0)
        }

        fn contents(&self) -> Contents {
            let mut contents = Contents::new();
            let mut visit = |key: &Key<'_>, item: &Item<'_>| {
                let header = format!("{:?}", EditedString::of(item).item(b""));
                let value = item.value.as_bytes().into_owned();
                contents.insert((key.db, key.bytes.to_vec()), (header, value));
            };
            let rest = self.engine.export_range(SlotRange::ALL, 0, usize::MAX, 0, &mut visit);
            assert_eq!(rest, None);
            contents
        }
    }

    fn random_write(rng: &mut SmallRng) -> String {
        let keys = ["short", "expired", "flat", "paged", "large", "large", "compressed", "new"];
        let keys = [&keys[..], &["packed", "large-packed", "large-packed"]].concat();
        let [key, other] = [(); 2].map(|()| keys.choose(rng).expect("there are keys"));
        let number = *[0, 7, 199_998, 1_599_995].choose(rng).expect("there are numbers");
        match rng.random_range(0..20) {
            0 => format!("SET {key} {number}"),
            1 => format!("DEL {key} {other}"),
            2 => format!("APPEND {key} tail"),
            3 | 4 => format!("SETRANGE {key} {} patch{number}", number % 200_000),
            5 => format!("SETBIT {key} {number} 1"),
            6 => format!("BITFIELD {key} SET i64 {number} -1 INCRBY u3 6 5"),
            7 => format!("EXPIRE {key} {number}"),
            8 => format!("PEXPIREAT {key} {number}"),
            9 => format!("RENAME {key} {other}"),
            10 => format!("MOVE {key} {}", number % 16),
            11 => format!("COPY {key} {other} DB {} REPLACE", number % 16),
            12 => format!("SADD {key} {number}"),
            13 => format!("SREM {key} a member{number}"),
            14 => format!("SUNIONSTORE {key} {other} flat"),
            15..19 => format!("BF.MADD {key} {number} {other} {}", rng.random::<u8>()),
            _ => (0..12).fold("MSET".to_owned(), |request, at| format!("{request} k{at} {number}")),
        }
    }

    #[test]
    fn rolling_back_restores_every_item_exactly() {
        let seed = std::env::var("VELODROME_SEED").map_or(1, |seed| seed.parse().expect("a seed"));
        println!("seed {seed}");
        let (mut rng, mut shard) = (SmallRng::seed_from_u64(seed), Shard::new());
        let before = shard.contents();
        for _ in 0..200 {
            let requests: Vec<_> = (0..12).map(|_| random_write(&mut rng)).collect();
            requests.iter().for_each(|request| shard.run(request));
            assert!(shard.undo.is_complete());
            shard.roll_back();
            assert!(shard.contents() == before, "{requests:?}");
        }
    }

    #[test]
    fn edits_of_a_large_string_copy_only_what_they_overwrite() {
        let mut shard = Shard::new();
        let address = |shard: &Shard| shard.item("large").map(|it| it.value.as_bytes().as_ptr());
        let before = address(&shard);
        for request in [
            "EXPIRE large 100",
            "SETRANGE large 5 patch",
            "SETBIT large 8 1",
            "BITFIELD large SET u8 4 1",
            "APPEND large tail",
        ] {
            shard.run(request);
            assert_eq!(address(&shard), before, "{request}");
        }
        assert_eq!(shard.undo.bytes.len(), "large".len() + 5 + 1 + 2);
    }

    #[test]
    fn splices_of_a_large_packed_value_are_undone_without_a_copy_in_advance() {
        let mut shard = Shard::new();
        let address = |it: &Shard| it.item("large-packed").map(|it| it.value.as_bytes().as_ptr());
        let (contents, before) = (shard.contents(), address(&shard));
        (0..20).for_each(|item| shard.run(&format!("BF.ADD large-packed {item}")));
        assert_eq!(address(&shard), before);
        shard.roll_back();
        assert!(shard.contents() == contents);
    }

    #[test]
    fn repeated_edits_do_not_grow_the_log_without_bound() {
        let mut shard = Shard::new();
        let before = shard.contents();
        (0..100).for_each(|at| shard.run(&format!("SETRANGE large {at} {}", "x".repeat(50_000))));
        assert!(shard.undo.bytes.len() < 300_000);
        shard.roll_back();
        assert!(shard.contents() == before);
    }

    #[test]
    fn an_expired_large_string_is_restored_as_expired() {
        let mut shard = Shard::new();
        shard.run("PEXPIRE large 1");
        shard.undo.clear();
        shard.now_ms += 1;
        let version = shard.item("large").expect("it is not removed yet").version;
        shard.run("APPEND large tail");
        shard.roll_back();
        let item = shard.item("large").expect("its removal is still to be replicated");
        assert_eq!((item.version, item.expires_at_ms), (version, Some(NonZeroU64::MIN)));
    }

    #[test]
    fn a_large_collection_is_freed_in_steps_after_the_commit() {
        let mut shard = Shard::new();
        let members: String = (0..4000).map(|number| format!(" {number:01000}")).collect();
        shard.run(&format!("SADD long{members}"));
        shard.undo.clear();
        let steps = |shard: &mut Shard| {
            (0..1000).take_while(|_| shard.engine.maintain(shard.now_ms, 1).more).count()
        };
        steps(&mut shard);
        shard.run("SADD long new");
        let changed = shard.contents();
        shard.undo.discard(&mut shard.engine);
        assert!((2..1000).contains(&steps(&mut shard)));
        assert!(shard.contents() == changed, "the shared pages stay");
    }

    #[test]
    fn an_evicted_key_stays_absent() {
        let mut shard = Shard::new();
        shard.run("INCR short");
        shard.undo.forget(0, b"short");
        shard.run("SET short again");
        shard.roll_back();
        assert!(shard.item("short").is_none());
    }

    #[test]
    fn flushing_or_swapping_makes_the_log_incomplete() {
        let mut shard = Shard::new();
        for request in ["FLUSHDB", "FLUSHALL", "SWAPDB 0 1"] {
            shard.run(request);
            assert!(!shard.undo.is_complete(), "{request}");
            shard.undo.clear();
            assert!(shard.undo.is_complete());
        }
    }
}
