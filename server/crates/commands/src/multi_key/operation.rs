//! The single-key steps of multi-key commands, and how an engine applies them.

use std::borrow::Cow;

use velodrome_collections::{Kind, View};
use velodrome_engine::{Engine, Key, is_string_tag};
use velodrome_ids::Slot;
use velodrome_protocol::command::{Command, End, MoveBatch, StreamId};
use velodrome_protocol::resp::{ArgumentBuffer, Proto};

use super::Failure;
use crate::access::Access;
use crate::collections::streams::read::StreamQuery;
use crate::collections::{WRONG_TYPE, WrongType, batches, look_up_for_write, moves};
use crate::get::read;
use crate::transfer::hash_key;
use crate::types::keys::{PackedRun, apply_part};
use crate::{CommandEffects, ExecContext, ItemTransfer, engine_failure};

/// The failure when an output does not fit its operation, which only another node can cause.
pub(crate) const UNEXPECTED_REPLY: &str = "ERR unexpected reply from another node";

/// One step of a command, on one key.
#[derive(Debug)]
pub struct Operation<'a> {
    /// The database of the key.
    pub db: u8,
    /// The key.
    pub key: Cow<'a, [u8]>,
    /// Its slot, while it moves between two.
    pub slot: Option<Slot>,
    /// What to do with it.
    pub action: Action<'a>,
}

/// What an [`Operation`] does, and which [`Output`] it has.
///
/// Actions that edit a collection name their own keyspace events. `Put`, `Remove` and `Delete` take
/// the names of the running command.
#[derive(Debug)]
pub enum Action<'a> {
    /// Reads the whole item: `Item`.
    Fetch,
    /// Like `Fetch`, for an item that moves, which is no keyspace hit.
    FetchToMove,
    /// Stores an item, replacing what was there.
    Put(ItemTransfer),
    /// Removes an item that has been renamed.
    Remove,
    /// Deletes the destination of an empty result.
    Delete,
    /// Whether the key exists: `Number`.
    Exists,
    /// The length of a string: `Number` or `WrongType`.
    StringLen,
    /// The length of a list, set or sorted set: `Number` or `WrongType`.
    Len(Kind),
    /// Like `Len`, for a set from or to which a member moves, which counts as its use.
    SetLenToMove,
    /// The value of a string: `Element` or `WrongType`.
    Get,
    /// The value of a hash field: `Element` or `WrongType`.
    GetField(Cow<'a, [u8]>),
    /// The element at an end of a list: `Element` or `WrongType`.
    Peek(End),
    /// Adds an element at an end of a list.
    Push(End, Cow<'a, [u8]>),
    /// Drops the element at an end of a list.
    Pop(End),
    /// Moves an element within a list: `Element`.
    Rotate {
        /// The end that it leaves.
        from: End,
        /// The end at which it is added.
        to: End,
    },
    /// Up to this many elements at an end of a list: `Reply` as of LRANGE, or `WrongType`.
    PeekBatch(End, u64),
    /// Adds elements at an end of a list, one by one.
    PushBatch(End, ArgumentBuffer),
    /// LMOVEM within a list: `Reply`.
    RotateBatch {
        /// The end that the elements leave.
        from: End,
        /// The end at which they are added.
        to: End,
        /// How many, and in which order.
        batch: MoveBatch,
    },
    /// LMPOP, ZMPOP, BLPOP or a related command on this key, without blocking: `Reply`.
    MultiPop {
        /// Whether the key is a sorted set rather than a list.
        sorted: bool,
        /// The end to pop from.
        end: End,
        /// `None` pops one element and replies without a nested array.
        count: Option<u64>,
    },
    /// Whether a set has this member: `Number` or `WrongType`.
    Contains(Cow<'a, [u8]>),
    /// The score of a member of a sorted set, as text: `Element` or `WrongType`.
    Score(Cow<'a, [u8]>),
    /// Adds a member to a set.
    Add(Cow<'a, [u8]>),
    /// Removes a member from a set.
    Discard(Cow<'a, [u8]>),
    /// Fails if `ReadStream` would. `Number` is what the read costs of the command's budget.
    CheckStream {
        /// The read.
        query: StreamQuery<'a>,
        /// Whether the command has named this stream before.
        is_repeated: bool,
    },
    /// XREAD or XREADGROUP: `Reply` with the key and its entries, or `NoEntries`.
    ReadStream(StreamQuery<'a>),
    /// A command of a packed type: `Reply`, unless it is a trial.
    Packed {
        /// The whole command, with only this key.
        request: ArgumentBuffer,
        /// How it runs.
        mode: PackedRun,
    },
}

/// The result of an [`Operation`].
#[derive(Debug)]
pub enum Output {
    /// A write has succeeded.
    Done,
    /// The item, if the key exists.
    Item(Option<ItemTransfer>),
    /// A length or a count.
    Number(u64),
    /// A string or an element of a collection, if it exists.
    Element(Option<Vec<u8>>),
    /// The key that was read has another type. The command decides whether that is an error.
    WrongType,
    /// A part of the command's reply, in the client's protocol.
    Reply(Vec<u8>),
    /// A stream has nothing to deliver. XREAD with TELLLAST gets the ID that it read after.
    NoEntries(Option<StreamId>),
}

impl<'a> Operation<'a> {
    /// An operation on a key in its usual slot.
    pub fn new(db: u8, key: impl Into<Cow<'a, [u8]>>, action: Action<'a>) -> Self {
        Self { db, key: key.into(), slot: None, action }
    }

    /// Copies the borrowed operands, so that it can be sent to another shard.
    #[must_use]
    pub fn into_owned(self) -> Operation<'static> {
        Operation { key: owned(self.key), action: self.action.into_owned(), ..self }
    }

    /// Whether it may change its key.
    #[must_use]
    pub fn writes(&self) -> bool {
        self.use_of_key().0
    }

    /// Whether the command that stands for it on another node counts the right hits and misses.
    #[must_use]
    pub fn counts_lookups(&self) -> bool {
        matches!(
            self.action,
            Action::Fetch
                | Action::Get
                | Action::GetField(_)
                | Action::ReadStream(_)
                | Action::Packed { .. }
        )
    }

    /// Whether the command that stands for it on another node is to touch its key.
    #[must_use]
    pub fn touches(&self) -> bool {
        !(matches!(self.use_of_key(), (_, Access::Unrecorded))
            || matches!(self.action, Action::CheckStream { .. }))
    }

    /// Whether it may change its key, and what it records about it, so that its command as a whole
    /// does what Redis does.
    #[inline]
    fn use_of_key(&self) -> (bool, Access) {
        match &self.action {
            Action::Fetch | Action::Get => (false, Access::Own),
            Action::GetField(_) => (false, Access::Read),
            Action::FetchToMove
            | Action::Exists
            | Action::SetLenToMove
            | Action::Peek(_)
            | Action::PeekBatch(..) => (false, Access::Write),
            Action::StringLen | Action::Len(_) | Action::Contains(_) | Action::Score(_) => {
                (false, Access::Unrecorded)
            }
            Action::Put(_)
            | Action::Push(..)
            | Action::Rotate { .. }
            | Action::PushBatch(..)
            | Action::RotateBatch { .. }
            | Action::MultiPop { .. } => (true, Access::Write),
            Action::Remove
            | Action::Delete
            | Action::Pop(_)
            | Action::Add(_)
            | Action::Discard(_) => (true, Access::Unrecorded),
            // The wire form of the check creates the consumer.
            Action::CheckStream { query, .. } if query.has_group() => (true, Access::Read),
            Action::CheckStream { .. } => (false, Access::Unrecorded),
            Action::ReadStream(query) => (query.has_group(), Access::Read),
            Action::Packed { mode: PackedRun::Read, .. } => (false, Access::Own),
            Action::Packed { mode: PackedRun::Trial, .. } => (false, Access::Unrecorded),
            Action::Packed { mode: PackedRun::Write, .. } => (true, Access::Write),
        }
    }

    /// The command on its key, if it is a part of one of a packed type.
    #[must_use]
    pub fn packed_command(&self) -> Option<(Command<'_>, PackedRun)> {
        let Action::Packed { request, mode } = &self.action else { return None };
        Some((Command::decode(request.all()).ok()?, *mode))
    }

    /// About the length of the value that it stores, if that may be long.
    #[must_use]
    pub fn stored_len(&self) -> usize {
        match &self.action {
            Action::Put(item) => item.value_len(),
            Action::PushBatch(_, elements) => elements.len_bytes(),
            Action::Packed { request, mode: PackedRun::Write } => request.len_bytes(),
            _ => 0,
        }
    }

    /// The same, unless the value is only shared.
    #[must_use]
    pub fn copied_len(&self) -> usize {
        if let Action::Put(item) = &self.action { item.copied_len() } else { self.stored_len() }
    }

    /// Applies it to the engine that has its key. If it fails, nothing has changed, so it can be
    /// retried.
    pub fn apply(
        &self,
        engine: &mut Engine<impl CommandEffects>,
        ctx: &ExecContext,
        proto: Proto,
    ) -> Result<Output, Failure> {
        let key = &match self.slot {
            Some(slot) => engine.hasher().key(self.db, slot, &self.key),
            None => hash_key(engine, self.db, &self.key),
        };
        // Redis looks a stream up twice, and counts both. For XREADGROUP, the check is the first.
        if matches!(&self.action, Action::ReadStream(query) if !query.has_group()) {
            read(engine, key, ctx);
        }
        let (_, access) = self.use_of_key();
        access.run(engine, key, ctx, |engine| self.apply_to(engine, key, ctx, proto))
    }

    fn apply_to(
        &self,
        engine: &mut Engine<impl CommandEffects>,
        key: &Key<'_>,
        ctx: &ExecContext,
        proto: Proto,
    ) -> Result<Output, Failure> {
        match &self.action {
            Action::Fetch | Action::FetchToMove => {
                Ok(Output::Item(ItemTransfer::of(engine, key, ctx)))
            }
            Action::Put(item) => match item.put(engine, key, ctx.now_ms) {
                Ok(()) => Ok(Output::Done),
                Err(error) => Err(engine_failure(engine, &error)),
            },
            Action::Remove | Action::Delete => {
                engine.delete(key, ctx.now_ms);
                Ok(Output::Done)
            }
            Action::Exists => Ok(Output::Number(engine.peek(key, ctx.now_ms).is_some().into())),
            Action::StringLen => Ok(string_len(engine, key, ctx)),
            Action::Len(kind) => {
                Ok(inspect(engine, key, *kind, ctx, |it| Output::Number(it.len())))
            }
            Action::SetLenToMove => {
                Ok(inspect(engine, key, Kind::Set, ctx, |it| Output::Number(it.len())))
            }
            Action::Get => Ok(get(engine, key, ctx)),
            Action::GetField(field) => Ok(inspect(engine, key, Kind::Hash, ctx, |hash| {
                Output::Element(hash.get(field).map(|row| row.value.to_vec()))
            })),
            Action::Peek(end) => Ok(inspect(engine, key, Kind::List, ctx, |list| {
                Output::Element(moves::element_at(list, *end).map(|(_, element)| element.to_vec()))
            })),
            Action::Contains(member) => Ok(inspect(engine, key, Kind::Set, ctx, |set| {
                Output::Number(set.get(member).is_some().into())
            })),
            Action::Score(member) => Ok(inspect(engine, key, Kind::Sorted, ctx, |sorted| {
                Output::Element(sorted.get(member).map(|row| row.score.to_string().into()))
            })),
            Action::Push(end, element) => moves::push(engine, key, *end, [&**element], ctx),
            Action::Pop(end) => moves::pop(engine, key, *end, ctx),
            Action::Rotate { from, to } => moves::rotate(engine, key, (*from, *to), ctx),
            Action::PeekBatch(end, count) => {
                Ok(inspect(engine, key, Kind::List, ctx, |list| batches::peek(list, *end, *count)))
            }
            Action::PushBatch(end, elements) => {
                moves::push(engine, key, *end, elements.all().iter(), ctx)
            }
            Action::RotateBatch { from, to, batch } => {
                batches::rotate(engine, key, (*from, *to, *batch), ctx, proto)
            }
            Action::MultiPop { sorted, end, count } => {
                moves::multi_pop(engine, key, (*sorted, *end, *count), ctx, proto)
            }
            Action::Add(member) => moves::set_membership(engine, key, member, true, ctx),
            Action::Discard(member) => moves::set_membership(engine, key, member, false, ctx),
            Action::CheckStream { query, is_repeated } => {
                query.check(engine, key, *is_repeated, ctx)
            }
            Action::ReadStream(query) => query.read(engine, key, ctx, proto),
            Action::Packed { request, mode } => {
                apply_part(engine, (request, *mode), key, ctx, proto)
            }
        }
    }
}

impl Action<'_> {
    fn into_owned(self) -> Action<'static> {
        match self {
            Self::Fetch => Action::Fetch,
            Self::FetchToMove => Action::FetchToMove,
            Self::Put(item) => Action::Put(item),
            Self::Remove => Action::Remove,
            Self::Delete => Action::Delete,
            Self::Exists => Action::Exists,
            Self::StringLen => Action::StringLen,
            Self::Len(kind) => Action::Len(kind),
            Self::SetLenToMove => Action::SetLenToMove,
            Self::Get => Action::Get,
            Self::GetField(field) => Action::GetField(owned(field)),
            Self::Peek(end) => Action::Peek(end),
            Self::Push(end, element) => Action::Push(end, owned(element)),
            Self::Pop(end) => Action::Pop(end),
            Self::Rotate { from, to } => Action::Rotate { from, to },
            Self::PeekBatch(end, count) => Action::PeekBatch(end, count),
            Self::PushBatch(end, elements) => Action::PushBatch(end, elements),
            Self::RotateBatch { from, to, batch } => Action::RotateBatch { from, to, batch },
            Self::MultiPop { sorted, end, count } => Action::MultiPop { sorted, end, count },
            Self::Contains(member) => Action::Contains(owned(member)),
            Self::Score(member) => Action::Score(owned(member)),
            Self::Add(member) => Action::Add(owned(member)),
            Self::Discard(member) => Action::Discard(owned(member)),
            Self::CheckStream { query, is_repeated } => {
                Action::CheckStream { query: query.into_owned(), is_repeated }
            }
            Self::ReadStream(query) => Action::ReadStream(query.into_owned()),
            Self::Packed { request, mode } => Action::Packed { request, mode },
        }
    }
}

impl Output {
    /// The memory that it holds, apart from what it shares with a stored item.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        match self {
            Self::Item(item) => item.as_ref().map_or(0, ItemTransfer::copied_len),
            Self::Element(element) => element.as_ref().map_or(0, Vec::len),
            Self::Reply(reply) => reply.len(),
            Self::Done | Self::Number(_) | Self::WrongType | Self::NoEntries(_) => 0,
        }
    }

    /// The item that a fetch has found.
    pub fn into_item(self) -> Result<Option<ItemTransfer>, Failure> {
        if let Self::Item(item) = self { Ok(item) } else { Err(self.mismatch()) }
    }

    pub(crate) fn into_number(self) -> Result<u64, Failure> {
        if let Self::Number(number) = self { Ok(number) } else { Err(self.mismatch()) }
    }

    pub(crate) fn into_element(self) -> Result<Option<Vec<u8>>, Failure> {
        if let Self::Element(element) = self { Ok(element) } else { Err(self.mismatch()) }
    }

    pub(crate) fn into_reply(self) -> Result<Vec<u8>, Failure> {
        if let Self::Reply(reply) = self { Ok(reply) } else { Err(self.mismatch()) }
    }

    /// The failure of a command that needs another kind of output.
    fn mismatch(&self) -> Failure {
        if matches!(self, Self::WrongType) { WRONG_TYPE } else { UNEXPECTED_REPLY }.into()
    }
}

pub(crate) fn owned(bytes: Cow<'_, [u8]>) -> Cow<'static, [u8]> {
    bytes.into_owned().into()
}

fn string_len(engine: &Engine<impl CommandEffects>, key: &Key<'_>, ctx: &ExecContext) -> Output {
    match engine.peek(key, ctx.now_ms) {
        Some(item) if !is_string_tag(item.tag) => Output::WrongType,
        item => Output::Number(item.map_or(0, |item| item.value.len() as u64)),
    }
}

fn get(engine: &mut Engine<impl CommandEffects>, key: &Key<'_>, ctx: &ExecContext) -> Output {
    match read(engine, key, ctx) {
        Some(item) if !is_string_tag(item.tag) => Output::WrongType,
        item => Output::Element(item.map(|item| item.value.as_bytes().into_owned())),
    }
}

/// Reads from a collection.
fn inspect(
    engine: &Engine<impl CommandEffects>,
    key: &Key<'_>,
    kind: Kind,
    ctx: &ExecContext,
    output_of: impl FnOnce(&View<'_>) -> Output,
) -> Output {
    match look_up_for_write(engine, key, kind, ctx) {
        Ok(found) => output_of(&found.view()),
        Err(WrongType) => Output::WrongType,
    }
}
