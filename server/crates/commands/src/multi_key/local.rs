//! The keyspace of engines that answer at once.
//!
//! The keys of MGET, MSET, DEL and related commands are hashed and prefetched in batches, so that
//! their cache misses overlap.

use velodrome_collections::steps::complete;
use velodrome_engine::limits::SEGMENT_LEN_BYTES_MAX;
use velodrome_engine::{Engine, EngineError, ExpiryUpdate, Key, ValueRef, Write, is_string_tag};
use velodrome_ids::Slot;
use velodrome_protocol::command::{Command, Keys};
use velodrome_protocol::resp::{Encoder, Proto};

use super::{
    EachKey, Engines, Failure, FastPaths, Keyspace, Operation, Output, expiry_of_pairs, run_on_keys,
};
use crate::access::{Access, touch};
use crate::get::{read, write_copied};
use crate::transfer::hash_key;
use crate::{CommandEffects, ExecContext, TOO_LONG, engine_failure};

/// Keys that are prefetched together.
const PREFETCH_BATCH_LEN: usize = 32;
/// No value is longer, unless it is large or compressed.
const SHORT_VALUE_LEN_MAX: usize = SEGMENT_LEN_BYTES_MAX / 8;

/// Runs a command whose keys are all in these engines.
///
/// # Panics
/// If the command's route is neither `Route::Keys` nor a single key of such a command, or if it
/// renames a key from one engine to another.
pub fn on_keys(
    engines: &mut impl Engines,
    command: &Command<'_>,
    db: u8,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) {
    let mut keyspace = LocalKeyspace { engines, db, ctx, proto: out.proto() };
    complete(run_on_keys(&mut keyspace, command, out));
}

/// Engines that have all keys of a command.
pub(super) struct LocalKeyspace<'a, E> {
    pub(super) engines: &'a mut E,
    pub(super) db: u8,
    pub(super) ctx: &'a ExecContext,
    pub(super) proto: Proto,
}

impl<E: Engines> Keyspace for LocalKeyspace<'_, E> {
    fn context(&self) -> ExecContext {
        *self.ctx
    }

    fn db(&self) -> u8 {
        self.db
    }

    fn collection_seed(&self) -> u64 {
        self.engines.any().collection_seed()
    }

    async fn apply<'a>(
        &mut self,
        mut operations: impl Iterator<Item = Operation<'a>>,
        mut receive: impl FnMut(Output) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        operations.try_for_each(|it| {
            let slot = self.engines.any().effects().slots(it.db).of(&it.key);
            receive(it.apply(self.engines.of_mut(slot), self.ctx, self.proto)?)
        })
    }
}

impl<E: Engines> FastPaths for LocalKeyspace<'_, E> {
    async fn for_each(&mut self, action: EachKey, keys: Keys<'_>) -> Result<i64, Failure> {
        let (engines, db, now_ms) = (&mut *self.engines, self.db, self.ctx.now_ms);
        Ok(match action {
            EachKey::Delete => count(engines, &keys, db, |engine, key| engine.delete(key, now_ms)),
            EachKey::Exists => {
                count(engines, &keys, db, |engine, key| engine.count_lookup(key, now_ms))
            }
            EachKey::Touch => count(engines, &keys, db, |engine, key| touch(engine, key, now_ms)),
            EachKey::Probe => count(engines, &keys, db, |engine, key| {
                Access::Write.run(engine, key, self.ctx, |it| it.peek(key, now_ms).is_some())
            }),
            EachKey::Set(expiry) => {
                write_all(engines, &keys, expiry_of_pairs(expiry, self.ctx)?, db, self.ctx)?;
                keys.len() as i64
            }
        })
    }

    async fn write_values(&mut self, keys: Keys<'_>, out: &mut Encoder<'_>) -> Result<(), Failure> {
        let (engines, db, ctx) = (&mut *self.engines, self.db, self.ctx);
        // Looking up every key twice is only worth it if the values can be too long at all.
        let budget = ctx.result_limit.budget();
        if has_long_values(engines) || budget.check(keys.len() * SHORT_VALUE_LEN_MAX).is_err() {
            budget.check(value_lengths(engines, &keys, db, ctx.now_ms).1)?;
        }
        out.array(keys.len());
        for_each_key(engines, &keys, db, |engine, key, _| match read(engine, key, ctx) {
            Some(item) if is_string_tag(item.tag) => write_copied(item.value, out),
            _ => out.null(),
        });
        Ok(())
    }

    async fn rename(&mut self, from: &[u8], to: &[u8]) -> Result<bool, Failure> {
        let [from, to] = [from, to].map(|key| hash_key(self.engines.any(), self.db, key));
        assert!(std::ptr::eq(self.engines.of(from.slot), self.engines.of(to.slot)));
        let (engine, now_ms) = (self.engines.of_mut(from.slot), self.ctx.now_ms);
        // A missing source is reported before an invalid destination.
        if engine.peek(&from, now_ms).is_none() {
            return Ok(false);
        }
        engine.rename(&from, &to, now_ms).map_err(|error| engine_failure(engine, &error))
    }
}

/// Whether some values are large or compressed.
pub fn has_long_values(engines: &impl Engines) -> bool {
    engines.all().any(Engine::has_long_values)
}

/// Returns the uncompressed length of the compressed values among these keys, and the length of all
/// values.
pub fn value_lengths(
    engines: &mut impl Engines,
    keys: &Keys<'_>,
    db: u8,
    now_ms: u64,
) -> (usize, usize) {
    let (mut decompressed, mut all) = (0, 0);
    for_each_key(engines, keys, db, |engine, key, _| {
        if let Some(item) = engine.peek(key, now_ms).filter(|item| is_string_tag(item.tag)) {
            let len = item.value.len();
            all += len;
            decompressed += if matches!(item.value, ValueRef::Compressed(_)) { len } else { 0 };
        }
    });
    (decompressed, all)
}

/// The lengths beyond which no shard stores a key or a value.
#[derive(Clone, Copy, Debug)]
pub struct PairLimits {
    key_len_max: usize,
    value_len_max: usize,
}

impl PairLimits {
    /// The limits of the node that this engine belongs to.
    pub fn of(engine: &Engine<impl CommandEffects>) -> Self {
        Self { key_len_max: engine.key_len_max(), value_len_max: engine.limits().value_len_max }
    }

    /// Checks all pairs of `MSET` before any is written. Only the shard that owns a key knows how
    /// much memory is left for its value.
    ///
    /// # Errors
    /// The error reply for the first key or value that is too long.
    pub fn check(self, pairs: Keys<'_>) -> Result<(), Failure> {
        pairs.iter().try_for_each(|(key, value)| match (key.len(), self.key_len_max) {
            (len, max) if len > max => {
                Err(format!("ERR {}", EngineError::KeyTooLong { len, max }).into())
            }
            _ if value.is_some_and(|value| value.len() > self.value_len_max) => {
                Err(TOO_LONG.into())
            }
            _ => Ok(()),
        })
    }
}

/// Writes every pair, or none if one of them can never be stored.
fn write_all(
    engines: &mut impl Engines,
    pairs: &Keys<'_>,
    item_expiry: ExpiryUpdate,
    db: u8,
    ctx: &ExecContext,
) -> Result<(), Failure> {
    let slots = engines.any().effects().slots(db);
    for (key, value) in pairs.iter() {
        let (slot, value_len) = (slots.of(key), value.map_or(0, <[u8]>::len));
        let engine = engines.of(slot);
        engine.prefetch_version(slot);
        let fits = engine.check(key.len(), value_len);
        fits.map_err(|error| engine_failure(engine, &error))?;
    }
    let mut outcome = Ok(());
    for_each_key(engines, pairs, db, |engine, key, value| {
        let value = value.expect("pairs have values");
        let write = Write { expiry: item_expiry, ..Write::plain(value) };
        let access = if ctx.no_touch { Access::Unrecorded } else { Access::Own };
        let stored = access.run(engine, key, ctx, |engine| engine.set(key, write, ctx.now_ms));
        if let (Ok(()), Err(error)) = (&outcome, stored) {
            outcome = Err(engine_failure(engine, &error));
        }
    });
    outcome
}

/// Counts the keys for which `run` returns true.
fn count<E: Engines>(
    engines: &mut E,
    keys: &Keys<'_>,
    db: u8,
    mut run: impl FnMut(&mut Engine<E::Effects>, &Key<'_>) -> bool,
) -> i64 {
    let mut count = 0;
    for_each_key(engines, keys, db, |engine, key, _| count += i64::from(run(engine, key)));
    count
}

/// Calls `run` for every key, with its value if there is one, in the order of the request.
fn for_each_key<E: Engines>(
    engines: &mut E,
    keys: &Keys<'_>,
    db: u8,
    mut run: impl FnMut(&mut Engine<E::Effects>, &Key<'_>, Option<&[u8]>),
) {
    let slots = engines.any().effects().slots(db);
    let mut batch = [engines.any().hasher().key(db, Slot::FIRST, b""); PREFETCH_BATCH_LEN];
    for first in (0..keys.len()).step_by(PREFETCH_BATCH_LEN) {
        let batch = &mut batch[..PREFETCH_BATCH_LEN.min(keys.len() - first)];
        for (entry, index) in batch.iter_mut().zip(first..) {
            let bytes = keys.key(index);
            *entry = engines.any().hasher().key(db, slots.of(bytes), bytes);
        }
        engines.prefetch(batch.iter());
        for (key, index) in batch.iter().zip(first..) {
            run(engines.of_mut(key.slot), key, keys.value(index));
        }
    }
}
