//! What a packed type defines, and what its commands get and return.

use std::future::poll_fn;
use std::ops::RangeInclusive;
use std::task::Poll;

use velodrome_engine::Splices;
use velodrome_protocol::command::Packed;
use velodrome_protocol::resp::Args;

use super::{PackedSettings, TYPES};
use crate::Budget;
use crate::dump::module::{ModuleReader, ModuleWriter};
use crate::dump::read::RestoreError;
use crate::limits::PACKED_STEP_BYTES;
use crate::memos::Memo;

/// A data type whose value is one byte string. It owns no other memory, and none of its code runs
/// on a replica or in recovery.
#[derive(Debug)]
pub(crate) struct PackedType {
    /// From 8 to 31, and the same as in its rows of the command table. Only values with an odd tag
    /// are ever compressed, and only until they are spliced.
    pub(crate) tag: u8,
    /// The reply to `TYPE`, and the name in RDB files: nine letters, digits, `-` or `_`.
    pub(crate) name: &'static str,
    /// The name and the version of the Redis module that clients look for in `MODULE LIST`.
    pub(super) module: (&'static str, i64),
    /// The versions of its RDB form that `from_rdb` reads.
    pub(crate) rdb_versions: RangeInclusive<u16>,
    /// The version that `to_rdb` writes.
    pub(crate) rdb_version: u16,
    /// The client flags with which `GETITEM`, and so HTTP, returns the bytes as they are. `None` if
    /// they mean nothing to a client.
    pub(crate) client_flags: Option<u32>,
    /// The most bytes that a command may scan if the value has `value_len`. If they are many, the
    /// shard serves other clients whenever the command's [`Pace`] pauses.
    pub(super) work_len: fn(name: &str, args: Args<'_>, value_len: usize) -> usize,
    /// The error of a command whose key has another type. `None` runs a read as if the key were missing.
    pub(super) wrong_type_error: fn(name: &str) -> Option<&'static str>,
    /// The keyspace events of a command that changes its key. None at all stands for the command's
    /// name, and an empty name for no event. A name with a dot has the class `d`.
    pub(super) events: fn(name: &str) -> &'static [&'static str],
    /// Reads a value from outside, and validates all of it: commands trust what is stored.
    pub(crate) from_rdb: fn(version: u16, &mut ModuleReader<'_>) -> Result<Vec<u8>, RestoreError>,
    /// Writes a value as its Redis module does.
    pub(crate) to_rdb: fn(value: &[u8], &mut ModuleWriter<'_>),
}

impl PackedType {
    /// The type of an item with this tag, if it is a packed one that this release knows.
    pub(crate) fn of_tag(tag: u8) -> Option<&'static Self> {
        TYPES.iter().find(|it| it.tag == tag)
    }

    pub(super) fn of_command(command: &Packed<'_>) -> &'static Self {
        Self::of_tag(command.tag).expect("every row has the tag of a type")
    }
}

/// A command on one key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request<'a> {
    /// The full name of its row in the command table, whose arity has been checked.
    pub(crate) name: &'static str,
    /// The arguments after the key.
    pub(crate) args: Args<'a>,
    /// The key's value, if it exists.
    pub(crate) value: Option<&'a [u8]>,
    /// What the command that made this value has left for the next, if that is still known.
    pub(crate) memo: Option<Memo>,
    /// The longest value that can be stored. A longer outcome is refused, but only once it exists.
    pub(crate) value_len_max: usize,
    /// For replies and intermediate results that can be longer than the value.
    pub(crate) budget: Budget,
    pub(crate) settings: PackedSettings,
}

/// What a command does to its key. An existing key keeps its TTL; a new one gets the default TTL.
#[derive(Debug)]
pub(crate) enum Outcome {
    Unchanged,
    /// Unchanged, and the command has written no reply. That is a bulk string of the whole value
    /// between these two short texts, which is sent without a copy if it is large.
    Send(&'static str, &'static str),
    /// Replaces or creates the value.
    Store(Vec<u8>),
    /// Changes parts of the value. A missing one counts as empty.
    Splice(Splices),
    /// The same, with a memo about the result.
    SpliceWithMemo(Splices, Memo),
    Delete,
}

/// Counts the work of a command, to pause after each step of it.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    step_bytes: usize,
}

impl Pace {
    /// What it has counted since the last pause.
    pub(crate) fn step_bytes(&self) -> usize {
        self.step_bytes
    }

    /// Counts bytes that were scanned or written, and pauses if they complete a step.
    #[inline]
    pub(crate) fn advance(&mut self, len: usize) -> impl Future<Output = ()> + use<> {
        self.advance_with(len, ())
    }

    /// The same, ending with `output`. Parsers call this for every token, where nested `async fn`s
    /// are not inlined.
    #[inline(always)]
    pub(crate) fn advance_with<T: Copy>(
        &mut self,
        len: usize,
        output: T,
    ) -> impl Future<Output = T> + use<T> {
        self.step_bytes += len;
        let mut is_due = self.step_bytes >= PACKED_STEP_BYTES;
        if is_due {
            self.step_bytes = 0;
        }
        poll_fn(move |context| {
            if !std::mem::take(&mut is_due) {
                return Poll::Ready(output);
            }
            context.waker().wake_by_ref();
            Poll::Pending
        })
    }
}
