//! Commands of packed types that scan too much for one step.
//!
//! Such a command runs on a snapshot of its value while its key stays locked. It drops the snapshot
//! before its outcome is applied, so that splices need no copy.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use velodrome_engine::limits::VALUE_LEN_BYTES_MAX;
use velodrome_engine::{Engine, Key, LargeValue, LongValue, ValueBuilder, ValueRef, Version};
use velodrome_protocol::command::{Command, Packed};
use velodrome_protocol::resp::{ArgumentBuffer, Encoder, Proto};

use super::run::{Update, apply, request_of, run, send};
use super::{Description, Outcome, Pace, Request, run_command};
use crate::access::Access;
use crate::limits::{PACKED_SHORT_BYTES_MAX, PACKED_STEP_BYTES};
use crate::transfer::hash_key;
use crate::{CommandEffects, ExecContext, Failure, ZeroCopyValue};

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
    /// The value of [`Outcome::Store`], if it is long, in the memory in which it will be stored.
    stored: Option<LongValue>,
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

/// Whether a command is long with the value that its key has.
#[inline(never)]
pub(crate) fn is_long(
    engine: &Engine<impl CommandEffects>,
    command: &Packed<'_>,
    (db, key): (u8, &[u8]),
    now_ms: u64,
) -> bool {
    match engine.peek(&hash_key(engine, db, key), now_ms) {
        Some(item) => item.tag == command.tag && is_long_with(command, item.value.len()),
        None => is_long_with(command, 0),
    }
}

fn is_long_with(command: &Packed<'_>, value_len: usize) -> bool {
    let work_len = Description::of_command(command).work_len;
    work_len(command.name, command.args, value_len) > PACKED_SHORT_BYTES_MAX
}

impl LongPacked {
    /// Begins a command, if it is a long one of a packed type.
    pub fn of(
        engine: &Engine<impl CommandEffects>,
        command: &Command<'_>,
        (db, proto): (u8, Proto),
        ctx: &ExecContext,
    ) -> Option<Self> {
        let Command::Packed { key, command } = command else { return None };
        if !(may_be_long(command) && is_long(engine, command, (db, key), ctx.now_ms)) {
            return None;
        }
        let item = engine.peek(&hash_key(engine, db, key), ctx.now_ms);
        let snapshot = item.map(|item| match item.value {
            ValueRef::Large(large) => Snapshot::Shared(Arc::clone(large)),
            value => Snapshot::Copied(value.as_bytes().into_owned()),
        });
        let Request { name, value_len_max, budget, settings, .. } =
            request_of(engine, command, ctx);
        let (tag, arguments) = (command.tag, ArgumentBuffer::of(command.args));
        let work = async move {
            let value = snapshot.as_ref().map(|snapshot| match snapshot {
                Snapshot::Shared(large) => &large[..],
                Snapshot::Copied(bytes) => &bytes[..],
            });
            let (args, mut reply) = (arguments.all(), Vec::new());
            let request = Request { name, args, value, value_len_max, budget, settings };
            let outcome = run_command(tag, request, &mut Encoder::new(&mut reply, proto)).await?;
            let stored = match &outcome {
                Outcome::Store(value) if value.len() > PACKED_SHORT_BYTES_MAX => {
                    copy_in_steps(value).await
                }
                _ => None,
            };
            Ok(Finished { reply, outcome, stored })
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
            let Finished { reply, outcome, stored } = result.as_ref().map_err(Failure::clone)?;
            if let Outcome::Send(before, after) = outcome {
                let value = engine.peek(key, ctx.now_ms).map(|item| item.value);
                return Ok(send(before, value, after, out));
            }
            let stored = stored.as_ref().map(|value| Update::Store(value.as_value()));
            if let Some(update) = stored.or(Update::of(outcome)) {
                apply(engine, command, key, update, ctx)?;
            }
            out.encoded(reply);
            Ok(None)
        })
    }
}

impl fmt::Debug for LongPacked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LongPacked").field("version", &self.version).finish_non_exhaustive()
    }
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
