//! Commands of packed types that scan too much for one step.
//!
//! Such a command runs on a snapshot of its value while its key stays locked. It drops the snapshot
//! before its outcome is applied, so that splices need no copy.
//!
//! A command is short if its type bounds its work, or if it is simple and a trial run ends without a pause.

use std::fmt;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use velodrome_engine::limits::VALUE_LEN_BYTES_MAX;
use velodrome_engine::{
    Engine, Item, Key, LargeRequest, LargeValue, LongValue, SpliceList, ValueBuilder, ValueRef,
    Version,
};
use velodrome_protocol::command::{Command, Keys, Packed};
use velodrome_protocol::resp::{Args, ArgumentBuffer, Encoder, Proto};

use super::run::{Update, apply, check_outcome, memo_of, request_of, run, send};
use super::{Outcome, Pace, PackedType, Request, run_command};
use crate::access::Access;
use crate::limits::{PACKED_SHORT_BYTES_MAX, PACKED_SMALL_VALUE_BYTES, PACKED_STEP_BYTES};
use crate::transfer::hash_key;
use crate::{CommandEffects, ExecContext, Failure, ZeroCopyValue};

/// Long splices replace their value if they take 1/N of its length.
const REWRITTEN_SHARE: usize = 4;

/// A long command of a packed type. Nothing else may write its key until it has ended.
pub struct LongPacked {
    /// The version of its snapshot; `None` if the key was missing.
    version: Option<Version>,
    state: State,
}

enum State {
    Running(Pin<Box<dyn Future<Output = Result<Finished, Failure>> + Send>>),
    Ran(Result<Finished, Failure>),
}

struct Finished {
    reply: Vec<u8>,
    outcome: Outcome,
    /// The new value, if much of it has changed, in the memory in which it will be stored.
    stored: Option<LongValue>,
    /// The middle of a long reply, in the memory from which it will be sent. `reply` then has only its ends.
    sent: Option<ZeroCopyValue>,
}

enum Snapshot {
    Shared(Arc<LargeValue>),
    Copied(Vec<u8>),
}

/// Whether a command is long with some value.
#[inline(never)]
pub(crate) fn may_be_long(command: &Packed<'_>) -> bool {
    is_long_with(command, VALUE_LEN_BYTES_MAX)
}

/// Whether a command can be long on a short value, such as one that its own transaction writes.
#[must_use]
pub fn may_be_long_on_short_value(command: &Command<'_>) -> bool {
    matches!(command, Command::Packed { command, .. } | Command::PackedKeys { command, .. }
        if is_long_with(command, PACKED_SMALL_VALUE_BYTES))
}

/// Whether a command is long with the value that its key has.
#[inline(never)]
pub(crate) fn is_long(
    engine: &Engine<impl CommandEffects>,
    command: &Packed<'_>,
    (db, key): (u8, &[u8]),
    now_ms: u64,
) -> bool {
    let key = &hash_key(engine, db, key);
    let item = engine.peek(key, now_ms);
    let pauses_on = |value| {
        let request = request_of(engine, command, &ExecContext::default());
        pauses(command.tag, Request { memo: memo_of(engine, key, now_ms), ..request }, value)
    };
    exceeds_bound(command, item)
        && item.is_none_or(|it| !may_end_early(command, it.value) || pauses_on(it.value))
}

/// Whether a command may be long on those of its keys that this engine has.
#[inline(never)]
pub(crate) fn is_long_on_keys(
    engine: &Engine<impl CommandEffects>,
    command: &Packed<'_>,
    (db, keys): (u8, &Keys<'_>),
    now_ms: u64,
) -> bool {
    let work_len = |entry: Args<'_>| {
        let item = engine.peek(&hash_key(engine, db, entry.get(0)), now_ms);
        let args = if entry.len() > 1 { entry.slice(1) } else { command.args };
        let value_len = item.map_or(0, |it| it.value.len());
        (PackedType::of_command(command).work_len)(command.name, args, value_len)
    };
    keys.entries().map(work_len).fold(0, usize::saturating_add) > PACKED_SHORT_BYTES_MAX
}

fn exceeds_bound(command: &Packed<'_>, item: Option<Item<'_>>) -> bool {
    item.is_none_or(|it| it.tag == command.tag)
        && is_long_with(command, item.map_or(0, |it| it.value.len()))
}

/// Whether only the length of the value makes a command long. It may find its match near the start.
fn may_end_early(command: &Packed<'_>, value: ValueRef<'_>) -> bool {
    value.len() <= PACKED_SHORT_BYTES_MAX
        && command.args.lens().sum::<usize>() <= PACKED_SMALL_VALUE_BYTES
        && !is_long_with(command, PACKED_SMALL_VALUE_BYTES)
        && !matches!(value, ValueRef::Compressed(_))
}

/// Runs the first step of a command, and discards the result.
fn pauses(tag: u8, request: Request<'_>, value: ValueRef<'_>) -> bool {
    let (value, mut reply) = (value.as_bytes(), Vec::new());
    let out = &mut Encoder::new(&mut reply, Proto::Resp2);
    let work = pin!(run_command(tag, Request { value: Some(&value), ..request }, out));
    work.poll(&mut Context::from_waker(Waker::noop())).is_pending()
}

fn is_long_with(command: &Packed<'_>, value_len: usize) -> bool {
    let work_len = PackedType::of_command(command).work_len;
    work_len(command.name, command.args, value_len) > PACKED_SHORT_BYTES_MAX
}

impl LongPacked {
    /// Begins a command, if it is of a packed type and may be long. Its arguments are not copied
    /// if they are in `received`.
    pub fn of(
        engine: &Engine<impl CommandEffects>,
        command: &Command<'_>,
        (db, proto): (u8, Proto),
        received: Option<&LargeRequest>,
        ctx: &ExecContext,
    ) -> Option<Self> {
        let Command::Packed { key, command } = command else { return None };
        let item = engine.peek(&hash_key(engine, db, key), ctx.now_ms);
        if !exceeds_bound(command, item) {
            return None;
        }
        let snapshot = item.map(|item| match item.value {
            ValueRef::Large(large) => Snapshot::Shared(Arc::clone(large)),
            value => Snapshot::Copied(value.as_bytes().into_owned()),
        });
        let Request { name, value_len_max, budget, settings, .. } =
            request_of(engine, command, ctx);
        let memo = memo_of(engine, &hash_key(engine, db, key), ctx.now_ms);
        let (tag, mut arguments) = (command.tag, ArgumentBuffer::default());
        let in_place = received
            .and_then(|it| Some((arguments.push_within(command.args, it.as_bytes())?, it.clone())));
        if in_place.is_none() {
            arguments = ArgumentBuffer::of(command.args);
        }
        let work = async move {
            let value = snapshot.as_ref().map(|snapshot| match snapshot {
                Snapshot::Shared(large) => &large[..],
                Snapshot::Copied(bytes) => &bytes[..],
            });
            let args = match &in_place {
                Some((range, received)) => arguments.get_within(*range, received.as_bytes()),
                None => arguments.all(),
            };
            let mut reply = Vec::new();
            let request = Request { name, args, value, memo, value_len_max, budget, settings };
            let outcome = run_command(tag, request, &mut Encoder::new(&mut reply, proto)).await?;
            let stored = match &outcome {
                Outcome::Store(value) if value.len() > PACKED_SHORT_BYTES_MAX => {
                    copy_in_steps(value).await
                }
                Outcome::Splice(splices) | Outcome::SpliceWithMemo(splices, _) => {
                    spliced_in_steps(value.unwrap_or_default(), splices.as_list()).await
                }
                _ => None,
            };
            let sent = detach_in_steps(&mut reply).await;
            Ok(Finished { reply, outcome, stored, sent })
        };
        Some(Self { version: item.map(|item| item.version), state: State::Running(Box::pin(work)) })
    }

    /// Does the next step. Returns whether [`LongPacked::finish`] is all that is left.
    pub fn step(&mut self) -> bool {
        if let State::Running(work) = &mut self.state {
            match work.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(result) => self.state = State::Ran(result),
                Poll::Pending => return false,
            }
        }
        true
    }

    /// Ends a command that was only tried: fails if [`LongPacked::finish`] would, unless for lack of memory.
    ///
    /// # Errors
    /// The error reply.
    pub fn finish_trial(
        &self,
        engine: &Engine<impl CommandEffects>,
        key: &Key<'_>,
        ctx: &ExecContext,
    ) -> Result<(), Failure> {
        let State::Ran(result) = &self.state else { unreachable!("its steps have ended") };
        let old_len = engine.peek(key, ctx.now_ms).map(|item| item.value.len());
        check_outcome(engine, key, old_len, &result.as_ref().map_err(Failure::clone)?.outcome)
    }

    /// Applies the outcome and writes the reply. After an error it may be called again.
    ///
    /// # Errors
    /// The error reply, which replaces what was written.
    ///
    /// # Panics
    /// If a step is left, or it began with another command.
    pub fn finish(
        &self,
        engine: &mut Engine<impl CommandEffects>,
        whole: &Command<'_>,
        key: &Key<'_>,
        ctx: &ExecContext,
        out: &mut Encoder<'_>,
    ) -> Result<Option<ZeroCopyValue>, Failure> {
        let (Command::Packed { command, .. }, State::Ran(result)) = (whole, &self.state) else {
            unreachable!("its steps have ended")
        };
        if engine.peek(key, ctx.now_ms).map(|item| item.version) != self.version {
            // Locks do not keep a key from being evicted.
            let again = |engine: &mut Engine<_>| run(engine, command, key, ctx, out);
            return Access::of(whole, ctx).run(engine, key, ctx, again);
        }
        let access = if command.writes { Access::Write } else { Access::Read };
        access.run(engine, key, ctx, |engine| {
            let Finished { reply, outcome, stored, sent } =
                result.as_ref().map_err(Failure::clone)?;
            if let Outcome::Send(before, after) = outcome {
                let value = engine.peek(key, ctx.now_ms).map(|item| item.value);
                return Ok(send(before, value, after, out));
            }
            let stored = stored.as_ref().map(|value| Update::Store(value.as_value()));
            if let Some(update) = stored.or(Update::of(outcome)) {
                apply(engine, command, key, update, outcome, ctx)?;
            }
            out.encoded(reply);
            Ok(sent.clone())
        })
    }
}

impl fmt::Debug for LongPacked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LongPacked").field("version", &self.version).finish_non_exhaustive()
    }
}

/// The result of splices that are too long to apply at once, and not much shorter than the value.
async fn spliced_in_steps(old: &[u8], splices: SpliceList<'_>) -> Option<LongValue> {
    if splices.zeros() > 0
        || splices.encoded_len() <= PACKED_SHORT_BYTES_MAX.max(old.len() / REWRITTEN_SHARE)
    {
        return None;
    }
    let len = splices.len_after(old.len()).filter(|len| *len > PACKED_SHORT_BYTES_MAX)?;
    let (mut new, mut pace, mut from) = (Vec::with_capacity(len), Pace::default(), 0);
    for (range, bytes) in splices.iter().chain([(old.len()..old.len(), &[][..])]) {
        for step in
            old[from..range.start].chunks(PACKED_STEP_BYTES).chain(bytes.chunks(PACKED_STEP_BYTES))
        {
            new.extend_from_slice(step);
            pace.advance(step.len()).await;
        }
        from = range.end;
    }
    copy_in_steps(&new).await
}

/// Moves all of a long reply but its first line and its last CRLF to memory from which it can be sent.
async fn detach_in_steps(reply: &mut Vec<u8>) -> Option<ZeroCopyValue> {
    const CRLF_LEN: u8 = 2;
    let end =
        reply.len().checked_sub(CRLF_LEN.into()).filter(|end| *end > PACKED_SHORT_BYTES_MAX)?;
    let start = 1 + memchr::memchr(b'\n', &reply[..end])?;
    let Some(LongValue::String(value)) = copy_in_steps(&reply[start..end]).await else {
        return None;
    };
    reply.drain(start..end);
    Some(ZeroCopyValue { value, trailing_len: CRLF_LEN })
}

/// `None` if the system has no address space left, which the engine will find too.
async fn copy_in_steps(value: &[u8]) -> Option<LongValue> {
    let (mut copy, mut pace) = (ValueBuilder::new(None, 0), Pace::default());
    for slice in value.chunks(PACKED_STEP_BYTES) {
        copy.push(false, slice);
        pace.advance(slice.len()).await;
    }
    copy.finish(0)
}
