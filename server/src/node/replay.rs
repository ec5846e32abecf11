//! Loads a node's data at startup: one thread reads the snapshot and append-only log, and each
//! shard applies the changes to its own slots.
//!
//! The files do not depend on the number of shards that wrote them. Until all shards are done,
//! clients get a LOADING error.

use std::cell::RefCell;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Instant;

use velodrome_engine::{
    Cause, Change, DatabaseMap, Effect, EngineError, JOB_DATA_SHARE, Key, KeyHasher, Limits,
    SLOT_COUNT, Version, aof, is_job_tag,
};
use velodrome_process::failure::{DAMAGED, Failure, STOPPED, TOO_SMALL, UNUSABLE};
use velodrome_ring::cluster::SLOTS_PER_GROUP;
use velodrome_storage::disk::DataDir;
use velodrome_storage::recovery::{Damage, FrameChunk, Recovered, clean, recover};

use crate::cluster::ledger::Record;
use crate::durability::positions::{LoggedPosition, LoggedPositions};
use crate::durability::records::Records;
use crate::limits::{
    COMMANDS_PER_BATCH_MAX, LOADING_POLL_INTERVAL, REPLAY_CHUNKS_WAITING_MAX,
    REPLAY_PROGRESS_INTERVAL, REPLAY_SLACK_SHARE,
};
use crate::mail::groups::SHARED_LOG;
use crate::shard::consumers::Engine;
use crate::shard::node_state::Loading;

/// What the reading thread sends to a shard. If the channel closes without `End`, the node does not
/// start.
pub(crate) enum ReplayEvent {
    Chunk(Arc<FrameChunk>),
    /// `is_intact` is false if the disk has lost data.
    End {
        is_intact: bool,
    },
}

/// The channels from the reading thread to the shards.
pub(crate) fn channels(
    shards: usize,
) -> (Vec<SyncSender<ReplayEvent>>, Vec<Receiver<ReplayEvent>>) {
    (0..shards).map(|_| sync_channel(REPLAY_CHUNKS_WAITING_MAX)).unzip()
}

/// Reads the data and sends it to all shards, unless the node is stopped meanwhile.
pub(crate) fn read(
    data_dir: &DataDir,
    truncates: bool,
    shards: &[SyncSender<ReplayEvent>],
    loading: &Loading,
    is_stopped: &mut dyn FnMut() -> bool,
) -> Result<Recovered, Failure> {
    let mut last_logged = Instant::now();
    let read = recover(data_dir, &mut |chunk, bytes| {
        if is_stopped() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        loading.bytes.store(bytes, Ordering::Relaxed);
        // Empty chunks push a long one through the queues, so that it is freed before the next is read.
        let empty_count = if chunk.is_long() { REPLAY_CHUNKS_WAITING_MAX + 1 } else { 0 };
        let empty = std::iter::repeat_with(FrameChunk::default).take(empty_count);
        for chunk in std::iter::once(chunk).chain(empty).map(Arc::new) {
            for shard in shards {
                // A shard that has failed reports that itself.
                let _ = shard.send(ReplayEvent::Chunk(Arc::clone(&chunk)));
            }
        }
        if last_logged.elapsed() >= REPLAY_PROGRESS_INTERVAL {
            last_logged = Instant::now();
            tracing::info!("reading the data: {} MB so far", bytes >> 20);
        }
        Ok(())
    });
    let shown = data_dir.path().display();
    let unusable = |error: io::Error| match error.kind() {
        io::ErrorKind::Interrupted => Failure::new(STOPPED, "stopped while loading".into()),
        _ => Failure::new(
            UNUSABLE,
            format!("the data in {shown} cannot be read: {error}; check the disk"),
        ),
    };
    let recovered = read.map_err(unusable)?;
    if let Some(Damage { name, frame, .. }) = &recovered.damage {
        let text =
            format!("{shown}/{name} is damaged: frame {frame} was written but cannot be read");
        if !truncates {
            let advice = "Restore a backup, or start with --recover truncate to discard everything from that frame on";
            return Err(Failure::new(DAMAGED, format!("{text}. {advice}")));
        }
        tracing::warn!("{text}: discarding everything from that frame on");
    } else if recovered.torn_bytes > 0 {
        let bytes = recovered.torn_bytes;
        tracing::warn!(bytes, "truncated a torn write at the end of the append-only log");
    }

    clean(data_dir, &recovered).map_err(unusable)?;
    let is_intact = recovered.damage.is_none();
    shards.iter().for_each(|shard| _ = shard.send(ReplayEvent::End { is_intact }));
    Ok(recovered)
}

/// Replays one shard's part of the data, chunk by chunk.
pub(crate) struct Replay {
    events: Receiver<ReplayEvent>,
    owns_slot: Box<dyn Fn(u16) -> bool>,
    /// The engine's normal limits and those raised for replay, and the generation of the memory
    /// limit.
    limits: [Limits; 2],
    generation: u16,
    positions: LoggedPositions,
    /// The last database map so far.
    databases: DatabaseMap,
}

impl Replay {
    /// Starts a replay. `has_aof` is whether the append-only log is enabled.
    pub(crate) fn begin(
        engine: &mut Engine,
        events: Receiver<ReplayEvent>,
        owns_slot: Box<dyn Fn(u16) -> bool>,
        has_aof: bool,
    ) -> Self {
        // Shards balance their quotas only after loading. Until then one may need more than its
        // share. Keys that have expired also stay for now, because their TTL may be extended later.
        let limits = *engine.limits();
        // The shard has already released the memory that it does not need, so start from its fair
        // share.
        let share = limits.memory_bytes_max.max(engine.effects().memory.fair_share_bytes);
        let memory_bytes_max = limits.memory_bytes_max + share / REPLAY_SLACK_SHARE;
        let widen = |limit: u64| limit.saturating_add(limit / REPLAY_SLACK_SHARE);
        let items_max = limits.items_max.map(widen);
        // The files record what was evicted, so all job data in them is spared.
        let sparing_node_bytes = widen(limits.sparing_node_bytes).saturating_mul(JOB_DATA_SHARE);
        // If the engine cannot address more, its share must suffice.
        let _ =
            engine.set_limits(Limits { memory_bytes_max, items_max, sparing_node_bytes, ..limits });
        let consumers = engine.effects_mut();
        (consumers.is_recording, consumers.is_replaying) = (has_aof, true);
        consumers.aof_records = has_aof.then(Records::default);
        let limits = [limits, *engine.limits()];
        let generation = engine.effects().memory.generation;
        let (positions, databases) = Default::default();
        Self { events, owns_slot, limits, generation, positions, databases }
    }

    /// Applies the next chunk, or waits briefly for one. At the end, returns the replication
    /// positions of the shard's groups.
    pub(crate) fn step(
        &mut self,
        engine: &mut Engine,
        now_ms: u64,
    ) -> Result<Option<LoggedPositions>, Failure> {
        match self.events.recv_timeout(LOADING_POLL_INTERVAL) {
            Ok(ReplayEvent::Chunk(chunk)) => {
                self.apply_chunk(engine, &chunk, now_ms).map(|()| None)
            }
            Ok(ReplayEvent::End { is_intact }) => self.end(engine, is_intact, now_ms).map(Some),
            Err(RecvTimeoutError::Timeout) => Ok(None),
            Err(RecvTimeoutError::Disconnected) => Err("the data on disk could not be read".into()),
        }
    }

    fn apply_chunk(
        &mut self,
        engine: &mut Engine,
        chunk: &FrameChunk,
        now_ms: u64,
    ) -> Result<(), Failure> {
        let (metadata, mut batch) = (RefCell::new(Vec::new()), Vec::new());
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
        let owns_group =
            |group: u16| group == SHARED_LOG || (self.owns_slot)(group * SLOTS_PER_GROUP as u16);
        for bytes in metadata.drain(..) {
            self.positions.extend(LoggedPosition::read(bytes).filter(|it| owns_group(it.0)));
            if let Some(record) = Record::read(bytes).filter(|it| owns_group(it.group())) {
                engine.effects_mut().ledger.apply(record);
            }
            if let Some(databases) = aof::database_map(bytes) {
                self.databases = databases;
                engine.find_kept_stores(databases);
            }
        }
        // Prefetch, so that the cache misses overlap.
        let keys = batch.iter().filter_map(|effect| written_key(effect, engine.hasher()));
        engine.prefetch(keys.collect::<Vec<_>>().iter());
        let loaded = batch.drain(..).try_for_each(|effect| load(engine, &effect, now_ms));
        loaded.map_err(|error| limits_exceeded(&error))
    }

    fn end(
        &mut self,
        engine: &mut Engine,
        is_intact: bool,
        now_ms: u64,
    ) -> Result<LoggedPositions, Failure> {
        let mut positions = std::mem::take(&mut self.positions);
        if !is_intact {
            // The items no longer match the recorded positions.
            positions.values_mut().for_each(LoggedPosition::invalidate);
        }
        log_evictions(engine, now_ms);
        engine.remove_all_expired(now_ms);
        // Everything above takes a store for the database of the same number.
        engine.load_database_map(self.databases);
        engine.effects_mut().databases = self.databases;
        let items = engine.stats().evicted;
        if items > 0 {
            tracing::warn!(
                items,
                "the data did not fit into a shard: items were evicted; raise --max-memory or --max-items"
            );
        }
        if engine.expired() + engine.stats().items > 0 && !has_live_items(engine, now_ms) {
            tracing::info!(
                "all keys that this shard loaded had expired. If the system clock is ahead, stop \
                 the node, correct the clock and restart: the files keep the data until the next \
                 snapshot"
            );
        }
        engine.effects_mut().is_replaying = false;
        let ([before, widened], mut limits) = (self.limits, *engine.limits());
        if engine.effects().memory.generation == self.generation {
            limits.memory_bytes_max -= widened.memory_bytes_max - before.memory_bytes_max;
        }
        if limits.items_max == widened.items_max {
            limits.items_max = before.items_max;
        }
        if limits.sparing_node_bytes == widened.sparing_node_bytes {
            limits.sparing_node_bytes = before.sparing_node_bytes;
        }
        engine.set_limits(limits).map_err(|error| error.to_string())?;
        Ok(positions)
    }
}

/// Loads an effect. Shards exchange memory only after the replay, so until then the kept or spared
/// items of one may exceed its quota, though not the node's limit.
fn load(engine: &mut Engine, effect: &Effect<'_>, now_ms: u64) -> Result<(), EngineError> {
    engine.load(effect, now_ms).or_else(|error| {
        let is_job_data = matches!(
            effect.change,
            Change::Written { tag, expires_at_ms: None, .. } if is_job_tag(tag)
        );
        let is_spared = is_job_data && engine.limits().sparing_node_bytes > 0;
        let spared_bytes = if is_spared { engine.job_bytes() } else { 0 };
        let needed_bytes = engine.kept_bytes() + spared_bytes + effect.added_len() as u64;
        let may_exceed = (is_spared || !engine.kept_databases().is_empty())
            && !engine.policy().can_reject_writes()
            && needed_bytes <= engine.effects().memory.node_bytes;
        match may_exceed {
            true => engine.without_memory_limit(|it| it.load(effect, now_ms)),
            false => Err(error),
        }
    })
}

fn has_live_items(engine: &Engine, now_ms: u64) -> bool {
    let (mut from, mut found) = (Some(0), false);
    while let Some(at) = from.filter(|_| !found) {
        from = engine.export_range(0..SLOT_COUNT as u16, at, 1, now_ms, &mut |_, _| found = true);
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

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use velodrome_engine::{Policy, ValueRef};

    use super::*;
    use crate::simulation::test_client::TestClient;

    /// Replays changes into a shard, with a second of maintenance after each hundred.
    fn replay(client: &mut TestClient, changes: &[Change<'_>]) {
        let (engine, now_ms) = (client.shard.store.engine_mut(), &mut client.shard.env.ctx.now_ms);
        let (_, events) = sync_channel(1);
        let mut replay = Replay::begin(engine, events, Box::new(|_| true), false);
        for (change, number) in changes.iter().zip(1..) {
            let effect = Effect { slot: 0, db: 0, version: Version(number), change: *change };
            engine.load(&effect, *now_ms).expect("the data fitted when it was logged");
            if number % 100 == 1 {
                *now_ms += 1100;
                engine.maintain(*now_ms, 100);
            }
        }
        replay.end(engine, true, *now_ms).unwrap();
    }

    fn written<'a>(key: &'a [u8], value: &'a [u8], expires_at_ms: u64) -> Change<'a> {
        let (value, expires_at_ms) = (ValueRef::Inline(value), NonZeroU64::new(expires_at_ms));
        Change::Written { key, value, expires_at_ms, client_flags: 0, tag: 0 }
    }

    fn expiry_set(key: &[u8], expires_at_ms: u64) -> Change<'_> {
        Change::ExpirySet { key, expires_at_ms: NonZeroU64::new(expires_at_ms) }
    }

    #[test]
    fn a_key_whose_ttl_was_extended_survives_a_slow_replay() {
        let mut client = TestClient::new();
        let past_ms = client.shard.env.ctx.now_ms - 60_000;
        let mut changes = vec![written(b"kept", b"1", past_ms), written(b"gone", b"2", past_ms)];
        changes.extend((1..300).map(|later_ms| expiry_set(b"kept", past_ms + later_ms)));
        changes.push(expiry_set(b"kept", 0));
        replay(&mut client, &changes);
        client.check(&[("DBSIZE", ":1"), ("GET kept", "$1 1"), ("TTL kept", ":-1")]);
    }

    /// The log has three times the limit in keys that expired at once, and a session that was in use.
    #[test]
    fn keys_that_expired_first_make_room_in_a_replay() {
        for (policy, count, len, items_max) in [
            (Policy::NoEviction, 10_000, 10_000, None),
            (Policy::NoEviction, 50, 2_000_000, None),
            (Policy::NoEviction, 3000, 10, Some(1000)),
            (Policy::default(), 10_000, 10_000, None),
        ] {
            let mut client = TestClient::new();
            let engine = client.shard.store.engine_mut();
            engine.set_policy(policy);
            engine.set_limits(Limits { items_max, ..*engine.limits() }).unwrap();
            let (past_ms, value) = (client.shard.env.ctx.now_ms - 60_000, vec![7; len]);
            let keys: Vec<_> = (0..count).map(u64::to_le_bytes).collect();
            let mut changes =
                vec![written(b"lasting", b"1", 0), written(b"session", b"2", past_ms)];
            for (key, at_ms) in keys.iter().zip(past_ms..) {
                changes.extend([written(key, &value, at_ms), expiry_set(b"session", at_ms + 1)]);
            }
            changes.push(expiry_set(b"session", 0));
            replay(&mut client, &changes);
            client.check(&[("DBSIZE", ":2"), ("MGET lasting session", "*2 $1 1 $1 2")]);
        }
    }
}
