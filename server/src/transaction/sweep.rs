//! Commands in progress that look at every item of a shard: KEYS, KEYTREE, and SWAPDB in a cluster.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use velodrome_commands::TreeLevel;
use velodrome_engine::{CANDIDATE_UNITS, Cursor, Effects, Engine, Item, SLOT_COUNT, Search};
use velodrome_ids::Slot;
use velodrome_protocol::command::Command;
use velodrome_protocol::glob;
use velodrome_protocol::resp::{Encoder, Proto};
use velodrome_ring::colocation::Slots;
use velodrome_ring::hash_tag;

use crate::limits::SCAN_STEP_ITEMS_MAX;

/// The part of a `SCAN` cursor that says where it stands.
pub(crate) const CURSOR_MASK: u64 = (1 << 44) - 1;

/// A command in progress that looks at every item of this shard, a few in each turn.
#[derive(Debug)]
pub(crate) struct Sweep {
    pub(crate) cursor: Cursor,
    pub(crate) found: Found,
    pub(crate) bytes: SweptBytes,
}

/// What all sweeps and searches of the node have found, and one's part of it.
#[derive(Debug)]
pub(crate) struct SweptBytes {
    node: Arc<AtomicUsize>,
    own: usize,
}

/// `SWAPDB` in a cluster, which exchanges keys slot by slot.
#[derive(Debug, Default)]
pub(crate) struct Swap {
    /// The slot after that of `keys`.
    pub(crate) next_slot: Slot,
    /// Keys that are in either database, and have not been exchanged.
    pub(crate) keys: BTreeSet<Box<[u8]>>,
}

/// What a sweep looks for, and what it has found so far.
#[derive(Debug)]
pub(crate) enum Found {
    /// KEYS: the encoded keys that match.
    Keys { pattern: Vec<u8>, count: usize, elements: Vec<u8> },
    /// KEYTREE
    Tree(Box<TreeLevel>),
}

impl Sweep {
    pub(crate) fn new(command: &Command<'_>, node_bytes: Arc<AtomicUsize>) -> Self {
        let found = match command {
            Command::Keys { pattern } => {
                Found::Keys { pattern: pattern.to_vec(), count: 0, elements: Vec::new() }
            }
            Command::KeyTree(tree) => Found::Tree(TreeLevel::new(tree).into()),
            _ => unreachable!("{command:?} needs no sweep"),
        };
        Self { cursor: Cursor(0), found, bytes: SweptBytes::new(node_bytes) }
    }

    /// Looks at some more items. Returns where to continue, or `None` at the end.
    pub(crate) fn step(
        &mut self,
        engine: &mut Engine<impl Effects>,
        (db, slots): (u8, Slots),
        now_ms: u64,
    ) -> Option<Cursor> {
        match &mut self.found {
            Found::Keys { pattern, count, elements } => {
                let slots = slots_matching(Some(pattern), slots);
                let mut search = Search {
                    prefix: &glob::literal_prefix(pattern),
                    matches: &|key, _| glob::matches(pattern, key),
                    wanted: usize::MAX,
                    units: 0,
                    units_max: SCAN_STEP_ITEMS_MAX * CANDIDATE_UNITS,
                };
                let range = (self.cursor.max(Cursor::at(slots.start)), slots.end);
                engine.scan_filtered(db, range, &mut search, now_ms, &mut |key| {
                    Encoder::new(elements, Proto::Resp2).bulk(key);
                    *count += 1;
                })
            }
            Found::Tree(level) => {
                let mut visit = |key: &[u8], item: &Item<'_>, bytes| level.visit(key, item, bytes);
                engine.scan(db, self.cursor, SCAN_STEP_ITEMS_MAX, now_ms, &mut visit)
            }
        }
    }
}

/// The slots of the keys that may match a pattern: only one, if it begins with a whole hash tag.
pub(crate) fn slots_matching(pattern: Option<&[u8]>, slots: Slots) -> Range<usize> {
    let prefix = glob::literal_prefix(pattern.unwrap_or_default());
    let slot = (hash_tag(&prefix).len() < prefix.len()).then(|| slots.of(&prefix).index());
    slot.map_or(0..SLOT_COUNT, |slot| slot..slot + 1)
}

impl SweptBytes {
    pub(crate) fn new(node: Arc<AtomicUsize>) -> Self {
        Self { node, own: 0 }
    }

    /// Updates its part of the node's total, and returns that part.
    pub(crate) fn set(&mut self, bytes: usize) -> usize {
        let before = std::mem::replace(&mut self.own, bytes);
        self.node.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
        bytes
    }
}

impl Drop for SweptBytes {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl Found {
    pub(crate) fn held_bytes(&self) -> usize {
        match self {
            Self::Keys { elements, .. } => elements.len(),
            Self::Tree(level) => level.memory_bytes(),
        }
    }

    pub(crate) fn answer(&self, now_ms: u64, out: &mut Encoder<'_>) {
        match self {
            Self::Keys { count, elements, .. } => {
                out.array(*count);
                out.encoded(elements);
            }
            Self::Tree(level) => level.write_reply(now_ms, out),
        }
    }
}
