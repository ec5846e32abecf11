//! The items that a snapshot has at its end, for loading them into a running node.
//!
//! A snapshot may have changes between its items. A first pass finds the keys that they concern.
//! The second passes all other items on, and replays those keys in an engine of its own.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};

use velodrome_engine::aof::{self, FRAME_HEADER_LEN, FileHeader, FrameRead};
use velodrome_engine::{Change, Config, DatabaseMap, Effect, Engine, Item, Key, KeyHasher, Policy};
use velodrome_ids::{Slot, SlotRange};

use crate::limits::{CHANGED_ITEMS_BYTES_MAX, READ_BYTES};

/// Reads the items of a snapshot, a frame at a time.
pub struct SnapshotItems {
    frames: Frames,
    /// The databases of the stores, at the end of the file.
    databases: DatabaseMap,
    /// By slot and store.
    slots: HashMap<(Slot, u8), SlotChanges>,
    /// The number of the next effect in the file.
    next_effect: u64,
    /// The keys that are edited, and where their export continues once the file is read.
    edited: Option<Box<Engine<()>>>,
    export_from: Option<u64>,
}

/// What the changes in a snapshot do to the keys of one slot in one store.
#[derive(Default)]
struct SlotChanges {
    /// The number of the last flush.
    flushed_at: Option<u64>,
    keys: HashMap<Box<[u8]>, KeyChange>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyChange {
    /// The effect with this number removes it, or gives it a value that has expired by now.
    RemovedAt(u64),
    /// An effect depends on its earlier value.
    Edited,
}

impl SnapshotItems {
    /// Reads the file once. Damage is left for [`SnapshotItems::read`] to report.
    pub fn open(file: File, wall_ms: u64) -> io::Result<Self> {
        let mut frames = Frames::open(file)?;
        let (mut databases, mut number) = (DatabaseMap::default(), 0);
        let mut slots = HashMap::<_, SlotChanges>::new();
        while let Ok(Some(records)) = frames.read() {
            let on_metadata = |it| databases = aof::database_map(it).unwrap_or(databases);
            for effect in aof::effects(records, on_metadata).flatten() {
                let is_lasting = matches!(effect.change, Change::Written { expires_at_ms, .. }
                    if expires_at_ms.is_none_or(|at_ms| at_ms.get() > wall_ms));
                if !is_lasting {
                    slots.entry((effect.slot, effect.db)).or_default().add(&effect, number);
                }
                number += 1;
            }
        }
        let frames = Frames::open(frames.file)?;
        Ok(Self { frames, databases, slots, next_effect: 0, edited: None, export_from: Some(0) })
    }

    /// The next items, for `aof::effects`; `None` at the end. Each is a `Change::Written` with its
    /// database, and replaces any earlier one of its key.
    pub fn read(&mut self) -> io::Result<Option<Vec<u8>>> {
        let (databases, mut items) = (self.databases, Vec::new());
        let mut add = |effect: &Effect<'_>| {
            aof::push_effect(&Effect { db: databases.database(effect.db), ..*effect }, &mut items);
        };
        let Some(records) = self.frames.read()? else {
            let Some((engine, from)) = self.edited.as_ref().zip(self.export_from) else {
                return Ok(None);
            };
            let mut visit = |key: &Key<'_>, item: &Item<'_>| add(&item.written(key));
            self.export_from =
                engine.export_physical_dbs(SlotRange::ALL, from, READ_BYTES, &mut visit);
            return Ok(Some(items));
        };
        for effect in aof::effects(records, |_| {}) {
            let unknown = "the snapshot was written by an incompatible version of Velodrome";
            let effect = effect.ok_or_else(|| io::Error::other(unknown))?;
            let (number, slot) = (self.next_effect, self.slots.get(&(effect.slot, effect.db)));
            self.next_effect += 1;
            match slot.zip(effect.key()).and_then(|(slot, key)| slot.keys.get(key)) {
                _ if slot.is_some_and(|it| it.flushed_at >= Some(number)) => {}
                Some(KeyChange::RemovedAt(at)) if number <= *at => {}
                Some(KeyChange::Edited) => {
                    let engine = match &mut self.edited {
                        Some(engine) => engine,
                        None => self.edited.insert(new_engine()?),
                    };
                    engine.apply(&effect, 0).map_err(io::Error::other)?;
                }
                Some(KeyChange::RemovedAt(_)) | None => add(&effect),
            }
        }
        Ok(Some(items))
    }
}

impl SlotChanges {
    fn add(&mut self, effect: &Effect<'_>, number: u64) {
        // A swap is no effect in a file, so only a flush has no key.
        let Some(key) = effect.key() else {
            self.flushed_at = Some(number);
            return self.keys.clear();
        };
        let known = self.keys.entry(key.into()).or_insert(KeyChange::RemovedAt(number));
        let removes = matches!(effect.change, Change::Written { .. } | Change::Removed { .. });
        *known = match removes && *known != KeyChange::Edited {
            true => KeyChange::RemovedAt(number),
            false => KeyChange::Edited,
        };
    }
}

/// An engine that never evicts. It gets no flushes, so its keys may share one slot.
fn new_engine() -> io::Result<Box<Engine<()>>> {
    let mut config =
        Config::for_memory(CHANGED_ITEMS_BYTES_MAX, KeyHasher::new([0, 0]), |_| Slot::FIRST);
    (config.policy, config.limits.value_len_max) = (Policy::NoEviction, usize::MAX);
    Engine::new(config, ()).map(Box::new).map_err(io::Error::other)
}

/// The frames of a snapshot.
struct Frames {
    file: File,
    run_id: u64,
    /// `None` after the last one.
    next: Option<u64>,
    frame: Vec<u8>,
}

impl Frames {
    fn open(mut file: File) -> io::Result<Self> {
        let mut header = [0; FileHeader::LEN];
        file.seek(SeekFrom::Start(0))?;
        file.read_exact(&mut header)?;
        let header = FileHeader::decode(&header).ok_or(io::ErrorKind::InvalidData)?;
        Ok(Self { file, run_id: header.run_id, next: Some(1), frame: Vec::new() })
    }

    /// The records of the next frame; `None` at the end.
    fn read(&mut self) -> io::Result<Option<&[u8]>> {
        let Some(next) = self.next else { return Ok(None) };
        self.frame.clear();
        let len = loop {
            match FrameRead::read(self.run_id, &self.frame) {
                FrameRead::Incomplete(len) => {
                    let read_len = self.frame.len();
                    self.frame.resize(len, 0);
                    self.file.read_exact(&mut self.frame[read_len..])?;
                }
                FrameRead::Frame(found) if found.number == next => break found.records.len(),
                FrameRead::Frame(_) | FrameRead::Invalid => {
                    return Err(io::ErrorKind::InvalidData.into());
                }
            }
        };
        // An empty frame ends a snapshot.
        self.next = (len > 0).then_some(next + 1);
        Ok(self.next.map(|_| &self.frame[FRAME_HEADER_LEN..][..len]))
    }
}
