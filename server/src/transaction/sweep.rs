//! Commands in progress that look at every item of a shard: KEYS and KEYTREE.

use velodrome_data::TreeLevel;
use velodrome_engine::{Cursor, Item};
use velodrome_protocol::command::Command;
use velodrome_protocol::glob;
use velodrome_protocol::resp::{Encoder, Proto};

use crate::mail::batch::Request;
use crate::transaction::work::Running;

/// A command in progress that looks at every item of this shard, a few in each turn.
#[derive(Debug)]
pub(crate) struct Sweep {
    pub(crate) from: u16,
    pub(crate) request: Request,
    pub(crate) cursor: Option<Cursor>,
    pub(crate) found: Found,
    /// The batch that contains the command. It continues when the sweep is done, and keeps its slots
    /// until then.
    pub(crate) batch: Option<Running>,
}

/// What a sweep looks for, and what it has found so far.
#[derive(Debug)]
pub(crate) enum Found {
    /// KEYS: the encoded keys that match.
    Keys { pattern: Vec<u8>, count: usize, elements: Vec<u8> },
    /// KEYTREE
    Tree(Box<TreeLevel>),
}

impl Found {
    /// What a command looks for; `None` if it needs no sweep.
    pub(crate) fn begin(command: &Command<'_>) -> Option<Self> {
        match command {
            Command::Keys { pattern } => {
                Some(Self::Keys { pattern: pattern.to_vec(), count: 0, elements: Vec::new() })
            }
            Command::KeyTree(tree) => Some(Self::Tree(TreeLevel::new(tree).into())),
            _ => None,
        }
    }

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
