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
    Cause, Change, Effect, Key, KeyHasher, Limits, Refused, SLOT_COUNT, Version, log,
};
use velodrome_process::failure::{DAMAGED, Failure, STOPPED, TOO_SMALL, UNUSABLE};
use velodrome_ring::cluster::SLOTS_PER_GROUP;
use velodrome_storage::disk::Folder;
use velodrome_storage::recovery::{Damage, Piece, Recovered, clean, recover};

use crate::durability::records::Records;
use crate::durability::standings::{Noted, Standings};
use crate::limits::{COMMANDS_PER_BATCH_MAX, LOADING_LOOK, PIECES_WAITING_MAX, REPLAY_TOLD_EVERY};
use crate::shard::Engine;
use crate::shard::facts::Loading;

/// What the reading thread sends to a shard. If the channel closes without `End`, the node does not
/// start.
pub(crate) enum Heard {
    Piece(Arc<Piece>),
    /// `is_intact` is false if the disk has lost data.
    End {
        is_whole: bool,
    },
}

/// The channels from the reading thread to the shards.
pub(crate) fn channels(shards: usize) -> (Vec<SyncSender<Heard>>, Vec<Receiver<Heard>>) {
    (0..shards).map(|_| sync_channel(PIECES_WAITING_MAX)).unzip()
}

/// Reads the data and sends it to all shards, unless the node is stopped meanwhile.
pub(crate) fn read(
    folder: &Folder,
    cut_damage: bool,
    shards: &[SyncSender<Heard>],
    loading: &Loading,
    is_stopped: &mut dyn FnMut() -> bool,
) -> Result<Recovered, Failure> {
    let mut told = Instant::now();
    let read = recover(folder, &mut |piece, bytes| {
        if is_stopped() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        loading.bytes.store(bytes, Ordering::Relaxed);
        let piece = Arc::new(piece);
        for shard in shards {
            // A shard that has failed reports that itself.
            let _ = shard.send(Heard::Piece(Arc::clone(&piece)));
        }
        if told.elapsed() >= REPLAY_TOLD_EVERY {
            told = Instant::now();
            tracing::info!("reading the data: {} MB so far", bytes >> 20);
        }
        Ok(())
    });
    let shown = folder.path().display();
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
        if !cut_damage {
            let advice = "Restore a backup, or start with --recover truncate to discard everything from that frame on";
            return Err(Failure::new(DAMAGED, format!("{text}. {advice}")));
        }
        tracing::warn!("{text}: discarding everything from that frame on");
    } else if recovered.torn_bytes > 0 {
        let bytes = recovered.torn_bytes;
        tracing::warn!(bytes, "truncated a torn write at the end of the append-only log");
    }
    clean(folder, &recovered).map_err(unusable)?;
    let is_whole = recovered.damage.is_none();
    shards.iter().for_each(|shard| _ = shard.send(Heard::End { is_whole }));
    Ok(recovered)
}

/// Replays one shard's part of the data, chunk by chunk.
pub(crate) struct Replay {
    heard: Receiver<Heard>,
    is_own: Box<dyn Fn(u16) -> bool>,
    /// The engine's normal limits and those raised for replay, and the generation of the memory
    /// limit.
    limits: [Limits; 2],
    generation: u16,
    standings: RefCell<Standings>,
}

impl Replay {
    /// Starts a replay. `has_aof` is whether the append-only log is enabled.
    pub(crate) fn begin(
        engine: &mut Engine,
        heard: Receiver<Heard>,
        is_own: Box<dyn Fn(u16) -> bool>,
        is_logged: bool,
    ) -> Self {
        // Shards balance their quotas only after loading. Until then one may need more than its
        // share.
        let limits = *engine.limits();
        let wider = |limit: u64| limit.saturating_add(limit / 4);
        // The shard has already released the memory that it does not need, so start from its fair
        // share.
        let share = limits.memory_bytes_max.max(engine.effects().memory.even_bytes);
        let memory_bytes_max = limits.memory_bytes_max + share / 4;
        let items_max = limits.items_max.map(wider);
        // If the engine cannot address more, its share must suffice.
        let _ = engine.set_limits(Limits { memory_bytes_max, items_max, ..limits });
        let consumers = engine.effects_mut();
        (consumers.records, consumers.replays) = (is_logged, true);
        consumers.logged = is_logged.then(Records::default);
        let limits = [limits, *engine.limits()];
        let generation = engine.effects().memory.generation;
        Self { heard, is_own, limits, generation, standings: RefCell::default() }
    }

    /// Applies the next chunk, or waits briefly for one. At the end, returns the replication
    /// positions of the shard's groups.
    pub(crate) fn step(
        &mut self,
        engine: &mut Engine,
        now_ms: u64,
    ) -> Result<Option<Standings>, Failure> {
        match self.heard.recv_timeout(LOADING_LOOK) {
            Ok(Heard::Piece(piece)) => self.repeat(engine, &piece, now_ms).map(|()| None),
            Ok(Heard::End { is_whole }) => self.end(engine, is_whole, now_ms).map(Some),
            Err(RecvTimeoutError::Timeout) => Ok(None),
            Err(RecvTimeoutError::Disconnected) => Err("the data on disk could not be read".into()),
        }
    }

    fn repeat(&self, engine: &mut Engine, piece: &Piece, now_ms: u64) -> Result<(), Failure> {
        let note = |note: &[u8]| {
            let is_own = |group: u16| (self.is_own)(group * SLOTS_PER_GROUP as u16);
            let noted = Noted::read(note).filter(|(group, _)| is_own(*group));
            self.standings.borrow_mut().extend(noted);
        };
        let mut own = Vec::new();
        for effect in piece.effects(&note) {
            let Some(effect) = effect else {
                return Err(Failure::new(
                    DAMAGED,
                    "the append-only log has records that this version cannot read: start the version that wrote it".into(),
                ));
            };
            if (self.is_own)(effect.slot) {
                own.push(repeated(effect));
            }
        }
        for batch in own.chunks(COMMANDS_PER_BATCH_MAX) {
            // Prefetch, so that the cache misses overlap.
            let keys = batch.iter().filter_map(|effect| written_key(effect, engine.hasher()));
            engine.prefetch(keys.collect::<Vec<_>>().iter());
            for effect in batch {
                engine.load(effect, now_ms).map_err(|refused| too_small(&refused))?;
            }
        }
        engine.maintain(now_ms, 1);
        Ok(())
    }

    fn end(
        &mut self,
        engine: &mut Engine,
        is_whole: bool,
        now_ms: u64,
    ) -> Result<Standings, Failure> {
        let mut standings = self.standings.take();
        if !is_whole {
            // The items no longer match the recorded positions.
            standings.values_mut().for_each(Noted::is_lost);
        }
        note_evictions(engine, now_ms);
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
        engine.effects_mut().replays = false;
        let ([before, wider], mut limits) = (self.limits, *engine.limits());
        if engine.effects().memory.generation == self.generation {
            limits.memory_bytes_max -= wider.memory_bytes_max - before.memory_bytes_max;
        }
        if limits.items_max == wider.items_max {
            limits.items_max = before.items_max;
        }
        engine.set_limits(limits).map_err(|error| error.to_string())?;
        Ok(standings)
    }
}

fn has_live_items(engine: &Engine, now_ms: u64) -> bool {
    let (mut from, mut is_any) = (Some(0), false);
    while let Some(at) = from.filter(|_| !is_any) {
        from = engine.export_range(0..SLOT_COUNT as u16, at, 1, now_ms, &mut |_, _| is_any = true);
    }
    is_any
}

/// Logs the evictions made during replay, so that those items do not reappear at the next start.
/// Keys that a later record rewrote are skipped, which is known only at the end.
fn note_evictions(engine: &mut Engine, now_ms: u64) {
    let Some(evicted) = engine.effects_mut().logged.take() else { return };
    let mut records = Records::default();
    for effect in log::effects(&evicted.into_bytes(), |_| {}).flatten() {
        let Change::Removed { key, .. } = effect.change else { continue };
        let key = engine.hasher().key(effect.db, effect.slot, key);
        if engine.peek(&key, now_ms).is_none() {
            let version = Version(engine.slot_version(effect.slot).0 + 1);
            records.push(&Effect { version, ..effect });
        }
    }
    engine.effects_mut().logged = Some(records);
}

fn written_key<'a>(effect: &Effect<'a>, hasher: &KeyHasher) -> Option<Key<'a>> {
    match effect.change {
        Change::Written { key, .. } => Some(hasher.key(effect.db, effect.slot, key)),
        _ => None,
    }
}

/// Turns a replayed eviction into a deletion, so that it is neither counted nor logged again.
fn repeated(effect: Effect<'_>) -> Effect<'_> {
    match effect.change {
        Change::Removed { key, .. } => {
            Effect { change: Change::Removed { key, cause: Cause::Deleted }, ..effect }
        }
        _ => effect,
    }
}

fn too_small(refused: &Refused) -> Failure {
    Failure::new(
        TOO_SMALL,
        format!(
            "the data on disk exceeds a shard's limits: {refused}. Start with the node's previous \
             --max-memory, --max-items and --value-len-max"
        ),
    )
}
