//! Loads a node's data at startup: one thread reads the snapshot and append-only log, and each
//! shard applies the changes to its own slots.
//!
//! The files do not depend on the number of shards that wrote them. Until all shards are done,
//! clients get a LOADING error.
//!
//! | file | |
//! |---|---|
//! | `memory.rs` | how much the shards may load, and their quotas afterwards |
//! | `reader.rs` | the reading thread |

mod memory;
mod reader;

use std::cell::RefCell;
use std::sync::mpsc::RecvTimeoutError;

use velodrome_engine::limits::MEMORY_BYTES_MIN;
use velodrome_engine::{
    Cause, Change, DatabaseMap, Effect, EngineError, Key, KeyHasher, Limits, Version, aof,
};
use velodrome_ids::{GroupId, LogId, ShardId, Slot, SlotRange};
use velodrome_process::failure::{DAMAGED, Failure, TOO_SMALL};
use velodrome_storage::recovery::FrameChunk;

pub(crate) use self::memory::NodeUsage;
use self::memory::{quota, with_slack};
pub(crate) use self::reader::{Reader, ReplayEvent, ReplayInput};
use crate::cluster::ledger::Record;
use crate::durability::positions::{LoggedPosition, LoggedPositions};
use crate::durability::records::Records;
use crate::limits::{COMMANDS_PER_BATCH_MAX, LOADING_POLL_INTERVAL};
use crate::shard::consumers::Engine;
use crate::shard::env::Env;

/// A shard reviews the node's usage after it has loaded about so many bytes.
const REVIEW_BYTES: usize = 256 << 10;
/// What an item takes beyond its key and value, roughly.
const ITEM_OVERHEAD_BYTES: usize = 32;

/// Replays one shard's part of the data, chunk by chunk.
pub(crate) struct Replay {
    input: ReplayInput,
    shard: ShardId,
    owns_slot: Box<dyn Fn(Slot) -> bool>,
    /// The machine has memory for more data.
    may_grow: bool,
    unreviewed_bytes: usize,
    positions: LoggedPositions,
    /// The last database map so far.
    databases: DatabaseMap,
}

impl Replay {
    /// Starts a replay. `has_aof` is whether the append-only log is enabled.
    pub(crate) fn begin(
        engine: &mut Engine,
        env: &Env,
        input: ReplayInput,
        owns_slot: Box<dyn Fn(Slot) -> bool>,
        has_aof: bool,
    ) -> Self {
        let consumers = engine.effects_mut();
        // `finish` divides all of the node's memory again.
        consumers.memory.take(u64::MAX, u64::MAX);
        (consumers.is_recording, consumers.is_replaying) = (has_aof, true);
        consumers.aof_records = has_aof.then(Records::default);
        let mut replay = Self {
            input,
            shard: env.id,
            owns_slot,
            may_grow: true,
            unreviewed_bytes: 0,
            positions: LoggedPositions::default(),
            databases: DatabaseMap::default(),
        };
        replay.review_memory(engine, env.ctx.now_ms);
        replay
    }

    /// Applies the next chunk, or waits briefly for one. At the end, returns the replication
    /// positions of the shard's groups; [`Replay::finish`] must follow.
    pub(crate) fn step(
        &mut self,
        engine: &mut Engine,
        now_ms: u64,
    ) -> Result<Option<LoggedPositions>, Failure> {
        match self.input.events.recv_timeout(LOADING_POLL_INTERVAL) {
            Ok(ReplayEvent::Chunk(chunk)) => self.apply_chunk(engine, &chunk, now_ms)?,
            Ok(ReplayEvent::ListExpired(reply)) => {
                let runs = engine.expired_runs(now_ms);
                self.input.usage.publish(self.shard, engine);
                reply.send(runs).expect("the reader waits for all replies");
            }
            Ok(ReplayEvent::Expire { until_ms }) => {
                engine.remove_all_expired(until_ms);
                engine.free_removed();
                self.review_memory(engine, now_ms);
            }
            Ok(ReplayEvent::End { is_intact }) => {
                return Ok(Some(self.end(engine, is_intact, now_ms)));
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => {
                return Err("the data on disk could not be read".into());
            }
        }
        Ok(None)
    }

    fn apply_chunk(
        &mut self,
        engine: &mut Engine,
        chunk: &FrameChunk,
        now_ms: u64,
    ) -> Result<(), Failure> {
        let metadata = RefCell::new(Vec::new());
        let mut batch = Vec::new();
        let on_metadata = |bytes| metadata.borrow_mut().push(bytes);
        for effect in chunk.effects(&on_metadata) {
            let Some(effect) = effect else {
                return Err(Failure::new(
                    DAMAGED,
                    "the append-only log has records that this version cannot read: start the version that wrote it".into(),
                ));
            };
            if (self.owns_slot)(effect.slot) {
                batch.push(for_replay(effect));
            }
            if batch.len() == COMMANDS_PER_BATCH_MAX {
                self.apply_batch(engine, &mut metadata.borrow_mut(), &mut batch, now_ms)?;
            }
        }
        self.apply_batch(engine, &mut metadata.borrow_mut(), &mut batch, now_ms)?;
        self.review_memory(engine, now_ms);
        engine.maintain(now_ms, 1);
        Ok(())
    }

    /// Applies and removes a few effects, and the metadata among them.
    fn apply_batch(
        &mut self,
        engine: &mut Engine,
        metadata: &mut Vec<&[u8]>,
        batch: &mut Vec<Effect<'_>>,
        now_ms: u64,
    ) -> Result<(), Failure> {
        let owns_group = |group: GroupId| (self.owns_slot)(group.first_slot());
        let owns_log = |log: LogId| log.group().is_none_or(owns_group);
        for bytes in metadata.drain(..) {
            self.positions.extend(LoggedPosition::read(bytes).filter(|it| owns_log(it.0)));
            if let Some(record) = Record::read(bytes).filter(|it| owns_group(it.group())) {
                engine.effects_mut().ledger.apply(record);
            }
            if let Some(databases) = aof::database_map(bytes) {
                self.databases = databases;
                engine.find_kept_physical_dbs(databases);
            }
        }
        // Prefetch, so that the cache misses overlap.
        let keys = batch.iter().filter_map(|effect| written_key(effect, engine.hasher()));
        engine.prefetch(keys.collect::<Vec<_>>().iter());
        let loaded = batch.drain(..).try_for_each(|effect| self.load(engine, &effect, now_ms));
        loaded.map_err(|error| limits_exceeded(&error))
    }

    fn load(
        &mut self,
        engine: &mut Engine,
        effect: &Effect<'_>,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        if self.unreviewed_bytes >= REVIEW_BYTES {
            self.review_memory(engine, now_ms);
        }
        self.unreviewed_bytes += effect.added_len() + ITEM_OVERHEAD_BYTES;
        if self.may_grow {
            return engine.load_beyond_limit(effect, now_ms);
        }
        engine.load(effect, now_ms).or_else(|error| match self.input.usage.is_exhausted() {
            true => Err(error),
            false => engine.load_beyond_limit(effect, now_ms),
        })
    }

    fn review_memory(&mut self, engine: &mut Engine, now_ms: u64) {
        self.unreviewed_bytes = 0;
        self.may_grow = self.input.usage.adjust_limit(self.shard, engine, now_ms);
    }

    fn end(&mut self, engine: &mut Engine, is_intact: bool, now_ms: u64) -> LoggedPositions {
        let mut positions = std::mem::take(&mut self.positions);
        if !is_intact {
            // The items no longer match the recorded positions.
            positions.values_mut().for_each(LoggedPosition::invalidate);
        }
        engine.remove_all_expired(now_ms);
        if engine.expired() + engine.stats().items > 0 && !has_live_items(engine, now_ms) {
            tracing::info!(
                "all keys that this shard loaded had expired. If the system clock is ahead, stop \
                 the node, correct the clock and restart: the files keep the data until the next \
                 snapshot"
            );
        }
        engine.free_removed();
        self.input.usage.publish(self.shard, engine);
        positions
    }

    /// Gives the shard its quotas, and evicts what exceeds them. All shards must have reached the end.
    pub(crate) fn finish(self, engine: &mut Engine, env: &Env, now_ms: u64) -> Result<(), Failure> {
        let usage = &self.input.usage;
        let node_bytes = engine.effects().memory.node_bytes;
        let quota_bytes = quota(node_bytes, MEMORY_BYTES_MIN, &usage.needed_bytes(), self.shard);
        let memory_bytes_max = quota_bytes.min(engine.address_space_bytes());
        engine.effects().memory.give(quota_bytes - memory_bytes_max);
        let items_max = env.config.max_items.map(|it| quota(it, 1, &usage.items(), self.shard));
        engine.compact_fully(memory_bytes_max, now_ms);
        let limits = Limits { memory_bytes_max, items_max, ..*engine.limits() };
        engine.set_limits(limits).map_err(|error| error.to_string())?;
        // A replica waits for its primaries to evict.
        if !engine.is_replica(Slot::FIRST) {
            evict_excess(engine, now_ms).map_err(|error| limits_exceeded(&error))?;
        }
        log_evictions(engine, now_ms);
        // Everything above takes a store for the database of the same number.
        engine.load_database_map(self.databases);
        let consumers = engine.effects_mut();
        (consumers.databases, consumers.is_replaying) = (self.databases, false);
        engine.remove_all_expired_fields(now_ms);
        let items = engine.stats().evicted;
        if items > 0 {
            tracing::warn!(
                items,
                "the data did not fit into a shard: items were evicted; raise --max-memory or --max-items"
            );
        }
        Ok(())
    }
}

/// Evicts down to the engine's limits. It fails if much more is left, which a node never had under them.
fn evict_excess(engine: &mut Engine, now_ms: u64) -> Result<(), EngineError> {
    let Limits { memory_bytes_max: limit, items_max, .. } = *engine.limits();
    let has_excess = |engine: &Engine| {
        engine.accounted_bytes() > limit || items_max.is_some_and(|it| engine.stats().items > it)
    };
    while has_excess(engine) && engine.maintain(now_ms, 1).more {}
    // Beside a cache, kept and spared items get further memory from the other shards later.
    if !engine.policy().can_reject_writes()
        && engine.kept_bytes() <= engine.effects().memory.node_bytes
    {
        return Ok(());
    }
    match items_max {
        _ if engine.accounted_bytes() > with_slack(limit) => {
            Err(EngineError::OutOfMemory { needed: engine.accounted_bytes() - limit, limit })
        }
        Some(items_max) if engine.stats().items > with_slack(items_max) => {
            Err(EngineError::TooManyItems { items_max })
        }
        _ => Ok(()),
    }
}

fn has_live_items(engine: &Engine, now_ms: u64) -> bool {
    let mut from = Some(0);
    let mut found = false;
    while let Some(at) = from.filter(|_| !found) {
        from = engine.export_range(SlotRange::ALL, at, 1, now_ms, &mut |_, _| found = true);
    }
    found
}

/// Logs the evictions made during replay, so that those items do not reappear at the next start.
/// Keys that a later record rewrote are skipped, which is known only at the end.
fn log_evictions(engine: &mut Engine, now_ms: u64) {
    let Some(evicted) = engine.effects_mut().aof_records.take() else { return };
    let mut records = Records::default();
    for effect in aof::effects(&evicted.into_bytes(), |_| {}).flatten() {
        let Change::Removed { key, .. } = effect.change else { continue };
        let key = engine.hasher().key(effect.db, effect.slot, key);
        if engine.peek(&key, now_ms).is_none() {
            let version = Version(engine.slot_version(effect.slot).0 + 1);
            records.push(&Effect { version, ..effect });
        }
    }
    engine.effects_mut().aof_records = Some(records);
}

fn written_key<'a>(effect: &Effect<'a>, hasher: &KeyHasher) -> Option<Key<'a>> {
    match effect.change {
        Change::Written { key, .. } => Some(hasher.key(effect.db, effect.slot, key)),
        _ => None,
    }
}

/// Turns a replayed eviction into a deletion, so that it is neither counted nor logged again.
fn for_replay(effect: Effect<'_>) -> Effect<'_> {
    match effect.change {
        Change::Removed { key, .. } => {
            Effect { change: Change::Removed { key, cause: Cause::Deleted }, ..effect }
        }
        _ => effect,
    }
}

fn limits_exceeded(error: &EngineError) -> Failure {
    Failure::new(
        TOO_SMALL,
        format!(
            "the data on disk exceeds a shard's limits: {error}. Start with the node's previous \
             --max-memory, --max-items and --value-len-max"
        ),
    )
}
