//! Commands in progress that look at every item of a shard: KEYS, KEYTREE, and SWAPDB in a cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use velodrome_commands::TreeLevel;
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
        Self { cursor: Cursor(0), found, bytes: SweptBytes::new(node_bytes) }
    }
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
