//! Brings a node's data back: one thread reads the log, and each shard takes what belongs to it.
//!
//! How many shards the node had when it wrote the log does not matter. Until all are done, clients are told that
//! the node is loading.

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

/// What a shard hears while the log is read. If the channel ends without `End`, the node does not start.
pub(crate) enum Heard {
    Piece(Arc<Piece>),
    /// Whether everything is there that was once on the disk.
    End {
        is_whole: bool,
    },
}

/// The ways from the reading thread to the shards.
pub(crate) fn channels(shards: usize) -> (Vec<SyncSender<Heard>>, Vec<Receiver<Heard>>) {
    (0..shards).map(|_| sync_channel(PIECES_WAITING_MAX)).unzip()
}

/// Reads everything for all shards, unless somebody stops the node. Returns where it ends.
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
            // A shard that has failed says so itself.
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
        io::ErrorKind::Interrupted => Failure::new(STOPPED, "stopped while it loaded".into()),
        _ => Failure::new(
            UNUSABLE,
            format!("the data in {shown} cannot be read: {error}; check the disk"),
        ),
    };
    let recovered = read.map_err(unusable)?;
    if let Some(Damage { name, frame, .. }) = &recovered.damage {
        let text =
            format!("{shown}/{name} is damaged: frame {frame} was once there and cannot be read");
        if !cut_damage {
            let advice = "Restore a backup, or start with --recover truncate to go on without everything from there on";
            return Err(Failure::new(DAMAGED, format!("{text}. {advice}")));
        }
        tracing::warn!("{text}: everything from there on is cut off");
    } else if recovered.torn_bytes > 0 {
        let bytes = recovered.torn_bytes;
        tracing::warn!(bytes, "the end of the log was never finished, and is cut off");
    }
    clean(folder, &recovered).map_err(unusable)?;
    let is_whole = recovered.damage.is_none();
    shards.iter().for_each(|shard| _ = shard.send(Heard::End { is_whole }));
    Ok(recovered)
}

/// A shard's part, repeated piece by piece.
pub(crate) struct Replay {
    heard: Receiver<Heard>,
    is_own: Box<dyn Fn(u16) -> bool>,
    /// The engine's limits before and at the beginning, and the generation of the one for memory.
    limits: [Limits; 2],
    generation: u16,
    standings: RefCell<Standings>,
}

impl Replay {
    /// `is_logged` tells whether the shard's changes go into a log from now on.
    pub(crate) fn begin(
        engine: &mut Engine,
        heard: Receiver<Heard>,
        is_own: Box<dyn Fn(u16) -> bool>,
        is_logged: bool,
    ) -> Self {
        // Shards balance their limits only when all are done. Until then one may need more than its share.
        let limits = *engine.limits();
        let wider = |limit: u64| limit.saturating_add(limit / 4);
        // A shard gives away the memory that it does not need.
        let share = limits.memory_bytes_max.max(engine.effects().memory.even_bytes);
        let memory_bytes_max = limits.memory_bytes_max + share / 4;
        let items_max = limits.items_max.map(wider);
        // If there are no addresses for more, its share has to do.
        let _ = engine.set_limits(Limits { memory_bytes_max, items_max, ..limits });
        let consumers = engine.effects_mut();
        (consumers.records, consumers.replays) = (is_logged, true);
        consumers.logged = is_logged.then(Records::default);
        let limits = [limits, *engine.limits()];
        let generation = engine.effects().memory.generation;
        Self { heard, is_own, limits, generation, standings: RefCell::default() }
    }

    /// Repeats what has been read, or waits a moment for it. Returns the standings of the shard's groups at
    /// the end.
    pub(crate) fn step(
        &mut self,
        engine: &mut Engine,
        now_ms: u64,
    ) -> Result<Option<Standings>, Failure> {
        match self.heard.recv_timeout(LOADING_LOOK) {
            Ok(Heard::Piece(piece)) => self.repeat(engine, &piece, now_ms).map(|()| None),
            Ok(Heard::End { is_whole }) => self.end(engine, is_whole, now_ms).map(Some),
            Err(RecvTimeoutError::Timeout) => Ok(None),
            Err(RecvTimeoutError::Disconnected) => Err("the log could not be read".into()),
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
                    "the log has changes that this version does not know: start the version that wrote it".into(),
                ));
            };
            if (self.is_own)(effect.slot) {
                own.push(repeated(effect));
            }
        }
        for batch in own.chunks(COMMANDS_PER_BATCH_MAX) {
            // So that the waits for their memory overlap.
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
            // The items are no longer what the standings say.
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
                "all that this shard has loaded had expired. If the system's clock is ahead, stop the node, set the \
                 clock and start again: the files have the data until the next snapshot"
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

/// What was evicted meanwhile must not come back at the next start, unless the log had a later value. Only now
/// it is clear which version is the last.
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

/// An eviction that is repeated is not a new one, so it neither counts nor goes into the log again.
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
            "the data on the disk is more than a shard of this node may hold: {refused}. Start with the --max-memory, \
             --max-items and --value-len-max that the node had"
        ),
    )
}
