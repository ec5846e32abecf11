//! The messages of a command that is split into one *part* for each shard of its keys.
//!
//! ```text
//! client's shard ── Run: commands ──► owner
//!                ◄─ Locked ────────          only a write whose result depends on the clock
//!                ── Continue: time ─►
//!                ◄─ Done: results ─          or Refused, for a read
//!                ── Commit: entry ──►          only a write that the node's log must get whole
//! ```
//!
//! They stay within a node, and are copied through its inboxes like forwarded requests.

use velodrome_ids::ShardId;
use velodrome_metrics::command_times::HEAVY_VALUE_BYTES;
use velodrome_protocol::resp::{ArgumentBuffer, ArgumentRange};

use crate::mail::batch::{Caller, TransactionId};
use crate::mail::codec::{Flat, flat_struct, put_bytes, take, take_bytes};

/// A message about a part. The bytes of its batch have its commands or its results.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PartMessage {
    Run(PartRequest),
    /// The part has its locks, and its shard's clock reads `now_ms`.
    Locked {
        id: PartId,
        now_ms: u64,
    },
    /// Runs a locked part with this clock.
    Continue {
        id: PartId,
        now_ms: u64,
    },
    Done(PartOutcome),
    /// Adds the changes of a logged part to this reserved entry, and unlocks it.
    Commit {
        id: PartId,
        entry: Option<u64>,
    },
    /// The read cannot run at once, and must be repeated whole.
    Refused {
        id: PartId,
    },
}

/// Identifies a part on its client's shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PartId {
    /// The index of its command in that shard's table.
    pub(crate) join: u32,
    pub(crate) index: u8,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct PartRequest {
    pub(crate) id: PartId,
    /// Its offset from the position of the batch. Those of one command are adjacent.
    pub(crate) offset: u32,
    pub(crate) caller: Caller,
    pub(crate) kind: PartKind,
    pub(crate) is_timed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PartKind {
    Read,
    Write,
    /// A write without further parts, with which it would have to share a clock.
    SoleWrite,
    /// A write on a node with files. It keeps its locks and its effects until [`PartMessage::Commit`].
    LoggedWrite,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct PartOutcome {
    pub(crate) id: PartId,
    /// The clock with which it has run.
    pub(crate) now_ms: u64,
    /// From this time on, its results might have been different.
    pub(crate) valid_until_ms: Option<u64>,
    /// The keyspace hits and misses of a read, which count only if it is not repeated.
    pub(crate) hits: u32,
    pub(crate) misses: u32,
    /// The reply to a command was too long, and has been replaced by an error.
    pub(crate) is_incomplete: bool,
}

/// The result of one command of a part.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PartResult<'a> {
    pub(crate) reply: &'a [u8],
    /// A [`Message::PartValue`](crate::mail::batch::Message::PartValue) has the reply's large value.
    pub(crate) has_value: bool,
    /// 0 unless the part is timed.
    pub(crate) took_ns: u32,
}

impl PartId {
    /// The name of a logged part among the participants of its store. No coordinator's table is that long.
    pub(crate) fn as_transaction(self, shard: ShardId) -> TransactionId {
        TransactionId { shard, table_index: 1 << 31 | self.join, serial: 0 }
    }
}

impl PartMessage {
    /// Whether it may read or change the receiver's store.
    #[inline]
    pub(crate) fn concerns_store(&self) -> bool {
        matches!(self, Self::Run(_) | Self::Continue { .. } | Self::Commit { .. })
    }
}

flat_struct!(PartId: join, index);
flat_struct!(PartRequest: id, offset, caller, kind, is_timed);
flat_struct!(PartOutcome: id, now_ms, valid_until_ms, hits, misses, is_incomplete);

impl Flat for PartKind {
    #[inline(always)]
    fn put(&self, out: &mut Vec<u8>) {
        (*self as u8).put(out);
    }

    #[inline(always)]
    fn take(bytes: &mut &[u8]) -> Self {
        [Self::Read, Self::Write, Self::SoleWrite, Self::LoggedWrite][usize::from(u8::take(bytes))]
    }
}

impl Flat for PartMessage {
    #[inline(always)]
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Run(request) => {
                b'R'.put(out);
                request.put(out);
            }
            Self::Locked { id, now_ms } | Self::Continue { id, now_ms } => {
                let tag = if matches!(self, Self::Locked { .. }) { b'L' } else { b'C' };
                tag.put(out);
                id.put(out);
                now_ms.put(out);
            }
            Self::Done(outcome) => {
                b'D'.put(out);
                outcome.put(out);
            }
            Self::Commit { id, entry } => {
                b'E'.put(out);
                id.put(out);
                entry.put(out);
            }
            Self::Refused { id } => {
                b'X'.put(out);
                id.put(out);
            }
        }
    }

    #[inline(always)]
    fn take(bytes: &mut &[u8]) -> Self {
        match take(bytes) {
            b'R' => Self::Run(take(bytes)),
            b'L' => Self::Locked { id: take(bytes), now_ms: take(bytes) },
            b'C' => Self::Continue { id: take(bytes), now_ms: take(bytes) },
            b'D' => Self::Done(take(bytes)),
            b'E' => Self::Commit { id: take(bytes), entry: take(bytes) },
            b'X' => Self::Refused { id: take(bytes) },
            tag => unreachable!("no message begins with {tag}"),
        }
    }
}

const _: () = assert!(HEAVY_VALUE_BYTES <= u16::MAX as usize, "the bound on a part's arguments");

/// Appends an argument to the last command of a part.
#[inline]
pub(crate) fn put_argument(out: &mut Vec<u8>, arg: &[u8]) {
    true.put(out);
    put_bytes(out, arg);
}

#[inline]
pub(crate) fn end_command(out: &mut Vec<u8>) {
    false.put(out);
}

/// Moves the arguments of a part's first command to `args`.
#[inline]
pub(crate) fn take_command(bytes: &mut &[u8], args: &mut ArgumentBuffer) -> ArgumentRange {
    args.push(std::iter::from_fn(|| bool::take(bytes).then(|| take_bytes(bytes))))
}

impl<'a> PartResult<'a> {
    /// The length of the reply, `took_ns` and `has_value`.
    const HEADER_BYTES: usize = 9;

    /// Leaves room for the header of a result, and returns where its reply starts.
    #[inline]
    pub(crate) fn begin(out: &mut Vec<u8>) -> usize {
        out.extend_from_slice(&[0; Self::HEADER_BYTES]);
        out.len()
    }

    /// Ends a result whose reply is all from `start` on.
    #[inline]
    pub(crate) fn end(out: &mut [u8], start: usize, has_value: bool, took_ns: u32) {
        let len = (out.len() - start) as u32;
        let header = &mut out[start - Self::HEADER_BYTES..start];
        header[..4].copy_from_slice(&len.to_ne_bytes());
        header[4..8].copy_from_slice(&took_ns.to_ne_bytes());
        header[8] = has_value.into();
    }

    /// Removes the first result.
    #[inline]
    pub(crate) fn take(bytes: &mut &'a [u8]) -> Self {
        let (len, took_ns, has_value): (u32, _, _) = (take(bytes), take(bytes), take(bytes));
        let reply = bytes.split_off(..len as usize).expect("it follows its header");
        Self { reply, has_value, took_ns }
    }
}
