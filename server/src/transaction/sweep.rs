//! Commands in progress that look at every item of a shard: KEYS, KEYTREE, and SWAPDB in a cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use velodrome_data::TreeLevel;
use velodrome_engine::{Cursor, Item};
use velodrome_protocol::command::Command;
use velodrome_protocol::glob;
use velodrome_protocol::resp::{Encoder, Proto};

/// The part of a `SCAN` cursor that says where it stands.
pub(crate) const CURSOR_MASK: u64 = (1 << 44) - 1;

/// A command in progress that looks at every item of this shard, a few in each turn.
#[derive(Debug)]
pub(crate) struct Sweep {
    pub(crate) cursor: Cursor,
    pub(crate) found: Found,
    /// What all sweeps of the node have found, and this one's part of it.
    node_bytes: Arc<AtomicUsize>,
    counted_bytes: usize,
}

/// `SWAPDB` in a cluster, which exchanges keys slot by slot.
#[derive(Debug, Default)]
pub(crate) struct Swap {
    /// The slot after that of `keys`.
    pub(crate) next_slot: u16,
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
        Self { cursor: Cursor(0), found, node_bytes, counted_bytes: 0 }
    }

    /// Updates the node's total, and returns this sweep's part.
    pub(crate) fn recount(&mut self) -> usize {
        let before = std::mem::replace(&mut self.counted_bytes, self.found.held_bytes());
        self.node_bytes.fetch_add(self.counted_bytes.wrapping_sub(before), Ordering::Relaxed);
        self.counted_bytes
    }
}

impl Drop for Sweep {
    fn drop(&mut self) {
        self.node_bytes.fetch_sub(self.counted_bytes, Ordering::Relaxed);
    }
}

impl Found {
    pub(crate) fn visit(&mut self, key: &[u8], item: &Item<'_>, bytes: u64) {
        match self {
            Self::Keys { pattern, count, elements } => {
                if glob::matches(pattern, key) {
                    Encoder::new(elements, Proto::Resp2).bulk(key);
                    *count += 1;
                }
            }
            Self::Tree(level) => level.visit(key, item, bytes),
        }
    }

    fn held_bytes(&self) -> usize {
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
