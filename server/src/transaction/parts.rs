//! One shard's state for commands that are split into parts (`request/scatter.rs`): those of its own
//! clients, and the parts that have locks on its keys.

use std::collections::VecDeque;
use std::sync::Arc;

use hashbrown::HashMap;
use velodrome_commands::ZeroCopyValue;
use velodrome_engine::Lookups;
use velodrome_ids::ShardId;
use velodrome_net::ConnId;
use velodrome_protocol::command::Spec;
use velodrome_transactions::{LockSet, Position};

use crate::limits::{IDLE_JOINS_MAX, JOIN_CAPACITY_KEPT_BYTES};
use crate::mail::batch::Caller;
use crate::mail::client::Client;
use crate::mail::part::{PartId, PartKind, PartOutcome, PartRequest};
use crate::session::MultiQueue;

#[derive(Debug, Default)]
pub(crate) struct Parts {
    /// By [`PartId::join`]. An index is reused only after all its parts have answered.
    joins: Vec<Option<Join>>,
    free: Vec<u32>,
    /// The buffers of joins that have ended.
    idle: Vec<JoinBuffers>,
    /// The parts that have just got their locks, and run before the turn goes on.
    pub(crate) granted: VecDeque<Box<LockedPart>>,
    /// The parts that wait for their clock, by their client's shard.
    pub(crate) locked: HashMap<(ShardId, PartId), Box<LockedPart>>,
    /// The commands and the results of the part that runs.
    pub(crate) commands: MultiQueue,
    pub(crate) results: Vec<u8>,
}

/// A client's command whose parts are under way.
#[derive(Debug)]
pub(crate) struct Join {
    pub(crate) spec: &'static Spec,
    pub(crate) shape: Shape,
    pub(crate) kind: PartKind,
    pub(crate) client: Arc<Client>,
    pub(crate) conn: ConnId,
    pub(crate) reply_index: u32,
    pub(crate) caller: Caller,
    /// When its request started waiting, and its weight as a sample of times.
    pub(crate) since_ns: u64,
    pub(crate) weight: u32,
    pub(crate) answers: Answers,
    pub(crate) buffers: JoinBuffers,
}

/// How the results of the parts make up the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    /// `MGET`: the elements of their arrays, in the order of the keys.
    Values,
    /// `DEL`, `EXISTS` and their like: the sum of their counts.
    Sum,
    /// `MSET`: `OK`.
    Status,
    /// `EXEC`: their replies, in the order of the commands.
    Exec,
}

/// What the parts of a command have said so far.
#[derive(Debug, Default)]
pub(crate) struct Answers {
    pub(crate) missing: usize,
    /// The latest of their clocks.
    pub(crate) now_ms: u64,
    pub(crate) valid_until_ms: Option<u64>,
    pub(crate) lookups: Lookups,
    pub(crate) is_refused: bool,
    pub(crate) is_incomplete: bool,
}

#[derive(Debug, Default)]
pub(crate) struct JoinBuffers {
    /// The command itself, or those of an `EXEC`.
    pub(crate) commands: MultiQueue,
    /// For each command of an `EXEC`: its weight as a sample of times.
    pub(crate) weights: Vec<u32>,
    /// For each key, or each command of an `EXEC`: the index of its part.
    pub(crate) order: Vec<u8>,
    pub(crate) parts: Vec<SentPart>,
    pub(crate) results: Vec<u8>,
    /// The large values of the results, each with the index of its part.
    pub(crate) values: Vec<(u8, ZeroCopyValue)>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct SentPart {
    pub(crate) shard: ShardId,
    /// Where its results begin in [`JoinBuffers::results`]; `None` until it is done.
    pub(crate) start: Option<usize>,
}

/// A part of a write that waits for its locks, or has them.
#[derive(Debug)]
pub(crate) struct LockedPart {
    pub(crate) from: ShardId,
    pub(crate) position: Position,
    pub(crate) request: PartRequest,
    pub(crate) locks: LockSet,
    pub(crate) commands: MultiQueue,
}

impl Parts {
    /// How many commands of this shard's clients are under way.
    #[cfg(test)]
    pub(crate) fn join_count(&self) -> usize {
        self.joins.len() - self.free.len()
    }

    /// Whether one of them writes.
    pub(crate) fn has_writer(&self) -> bool {
        self.joins.iter().flatten().any(|join| join.kind != PartKind::Read)
    }

    /// Empty buffers for a join.
    #[inline]
    pub(crate) fn take_buffers(&mut self) -> JoinBuffers {
        self.idle.pop().unwrap_or_default()
    }

    #[inline]
    pub(crate) fn keep_buffers(&mut self, buffers: JoinBuffers) {
        if self.idle.len() < IDLE_JOINS_MAX && buffers.memory_bytes() <= JOIN_CAPACITY_KEPT_BYTES {
            self.idle.push_mut(buffers).clear();
        }
    }

    /// Returns the index of a new join.
    #[inline]
    pub(crate) fn insert(&mut self, join: Join) -> u32 {
        let index = self.free.pop().unwrap_or_else(|| {
            self.joins.push(None);
            self.joins.len() as u32 - 1
        });
        self.joins[index as usize] = Some(join);
        index
    }

    #[inline]
    pub(crate) fn join(&mut self, index: u32) -> &mut Join {
        self.joins[index as usize].as_mut().expect("it waits for all its parts")
    }

    #[inline]
    pub(crate) fn remove(&mut self, index: u32) -> Join {
        self.free.push(index);
        self.joins[index as usize].take().expect("it ends once")
    }
}

impl Join {
    /// Takes the results of a part.
    #[inline]
    pub(crate) fn add(&mut self, outcome: &PartOutcome, results: &[u8]) {
        let Self { answers, buffers, .. } = self;
        buffers.parts[usize::from(outcome.id.index)].start = Some(buffers.results.len());
        buffers.results.extend_from_slice(results);
        answers.now_ms = answers.now_ms.max(outcome.now_ms);
        answers.valid_until_ms =
            answers.valid_until_ms.into_iter().chain(outcome.valid_until_ms).min();
        let (hits, misses) = (outcome.hits.into(), outcome.misses.into());
        answers.lookups = answers.lookups + Lookups { hits, misses };
        answers.is_incomplete |= outcome.is_incomplete;
    }
}

impl Answers {
    /// Whether all results are those that the latest of their clocks would have given.
    #[inline]
    pub(crate) fn share_a_clock(&self) -> bool {
        self.valid_until_ms.is_none_or(|until_ms| self.now_ms < until_ms)
    }
}

impl JoinBuffers {
    fn memory_bytes(&self) -> usize {
        self.commands.args.memory_bytes() + self.results.capacity()
    }

    fn clear(&mut self) {
        self.commands.clear();
        self.weights.clear();
        self.order.clear();
        self.parts.clear();
        self.results.clear();
        self.values.clear();
    }
}
