//! Runs a command of a packed type on one key, and applies its outcome.

use std::sync::Arc;

use velodrome_collections::steps::complete;
use velodrome_engine::{
    Engine, ExpiryUpdate, Item, Key, LargeValue, SpliceList, Splices, ValueRef, Version,
};
use velodrome_protocol::command::Packed;
use velodrome_protocol::resp::Encoder;

use super::{Outcome, PackedType, Request, run_command};
use crate::get::read;
use crate::memos::Memo;
use crate::patch::with_default_ttl;
use crate::{CommandEffects, ExecContext, Failure, ZeroCopyValue, engine_failure};

/// How to take back a command's change to a large packed value. An undo log that shared the value
/// instead would make every splice copy it.
#[derive(Debug)]
pub struct Reversal {
    /// The database of the key.
    pub db: u8,
    /// The key.
    pub key: Box<[u8]>,
    /// What leads back.
    pub before: Earlier,
}

/// The earlier state of a packed value.
#[derive(Debug)]
pub enum Earlier {
    /// These splices restore it, followed by any zeros that were appended.
    Splices(Splices),
    /// It was replaced or deleted.
    Value(Arc<LargeValue>),
}

/// An [`Outcome`] that changes its key.
#[derive(Clone, Copy)]
pub(super) enum Update<'a> {
    Store(ValueRef<'a>),
    Splice(SpliceList<'a>),
    Delete,
}

impl<'a> Update<'a> {
    pub(super) fn of(outcome: &'a Outcome) -> Option<Self> {
        match outcome {
            Outcome::Unchanged | Outcome::Send(..) => None,
            Outcome::Store(value) => Some(Self::Store(ValueRef::Inline(value))),
            Outcome::Splice(it) | Outcome::SpliceWithMemo(it, _) => {
                (!it.is_empty()).then(|| Self::Splice(it.as_list()))
            }
            Outcome::Delete => Some(Self::Delete),
        }
    }
}

pub(crate) fn run(
    engine: &mut Engine<impl CommandEffects>,
    command: &Packed<'_>,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Result<Option<ZeroCopyValue>, Failure> {
    let request =
        Request { memo: memo_of(engine, key, ctx.now_ms), ..request_of(engine, command, ctx) };
    let item = if command.writes { engine.peek(key, ctx.now_ms) } else { read(engine, key, ctx) };
    let stored = of_type(item, command)?.map(|item| item.value);
    let bytes = stored.map(|value| value.as_bytes());
    let value = bytes.as_deref();
    let outcome = complete(run_command(command.tag, Request { value, ..request }, out))?;
    if let Outcome::Send(before, after) = outcome {
        // A compressed value is not decompressed a second time.
        let large = stored.filter(|value| matches!(value, ValueRef::Large(_)));
        return Ok(send(before, large.or(value.map(ValueRef::Inline)), after, out));
    }
    if let Some(update) = Update::of(&outcome) {
        apply(engine, command, key, update, &outcome, ctx)?;
    }
    Ok(None)
}

/// The memo about a key's value.
#[inline]
pub(super) fn memo_of(
    engine: &Engine<impl CommandEffects>,
    key: &Key<'_>,
    now_ms: u64,
) -> Option<Memo> {
    let memos = engine.effects().memos().filter(|it| !it.is_empty())?;
    memos.get((key.slot, engine.peek(key, now_ms)?.version))
}

/// Fails if the command would, unless for lack of memory. It changes nothing.
pub(crate) fn run_trial(
    engine: &Engine<impl CommandEffects>,
    command: &Packed<'_>,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let bytes = of_type(engine.peek(key, ctx.now_ms), command)?.map(|item| item.value.as_bytes());
    let request = Request { value: bytes.as_deref(), ..request_of(engine, command, ctx) };
    let outcome = complete(run_command(command.tag, request, out))?;
    check_outcome(engine, key, request.value.map(<[u8]>::len), &outcome)
}

/// Fails unless an outcome could be stored in place of a value of `old_len`, given enough memory.
pub(super) fn check_outcome(
    engine: &Engine<impl CommandEffects>,
    key: &Key<'_>,
    old_len: Option<usize>,
    outcome: &Outcome,
) -> Result<(), Failure> {
    let len = match outcome {
        Outcome::Store(value) => value.len(),
        Outcome::Splice(splices) | Outcome::SpliceWithMemo(splices, _) => {
            old_len.unwrap_or(0) + splices.as_list().growth()
        }
        Outcome::Unchanged | Outcome::Send(..) | Outcome::Delete => return Ok(()),
    };
    engine.check(key.bytes.len(), len).map_err(|error| engine_failure(engine, &error))
}

/// The request of a command, without its value.
pub(super) fn request_of<'a>(
    engine: &Engine<impl CommandEffects>,
    command: &Packed<'a>,
    ctx: &ExecContext,
) -> Request<'a> {
    Request {
        name: command.name,
        args: command.args,
        value: None,
        memo: None,
        value_len_max: engine.limits().value_len_max,
        budget: ctx.result_limit.budget(),
        settings: engine.effects().packed_settings(),
    }
}

/// The item on which a command runs.
fn of_type<'e>(item: Option<Item<'e>>, command: &Packed<'_>) -> Result<Option<Item<'e>>, Failure> {
    if item.is_none_or(|item| item.tag == command.tag) {
        return Ok(item);
    }
    let error = (PackedType::of_command(command).wrong_type_error)(command.name);
    error.map_or(Ok(None), |text| Err(text.into()))
}

/// Writes the reply of [`Outcome::Send`].
pub(super) fn send(
    before: &str,
    value: Option<ValueRef<'_>>,
    after: &str,
    out: &mut Encoder<'_>,
) -> Option<ZeroCopyValue> {
    let value = value.expect("only an existing value is sent");
    out.bulk_header(before.len() + value.len() + after.len());
    out.encoded(before.as_bytes());
    let large = if let ValueRef::Large(large) = value {
        Some(Arc::clone(large))
    } else {
        value.append_to(out.bytes());
        None
    };
    let value_end = out.written_len();
    out.encoded(after.as_bytes());
    out.bulk_end();
    let trailing_len = u8::try_from(out.written_len() - value_end).expect("the text is short");
    large.map(|value| ZeroCopyValue { value, trailing_len })
}

/// Changes a key that has the command's type, or is missing, and keeps the outcome's memo.
pub(super) fn apply(
    engine: &mut Engine<impl CommandEffects>,
    command: &Packed<'_>,
    key: &Key<'_>,
    update: Update<'_>,
    outcome: &Outcome,
    ctx: &ExecContext,
) -> Result<(), Failure> {
    assert!(command.writes, "{} is a read", command.name);
    let is_undoable = engine.effects_mut().reversals().is_some();
    let old = engine.peek(key, ctx.now_ms);
    let expires_at_ms = match (old, ctx.default_expiry()) {
        (Some(item), _) => item.expires_at_ms,
        (None, ExpiryUpdate::At(expires_at_ms)) => Some(expires_at_ms),
        (None, _) => None,
    };
    let before = match (old.filter(|_| is_undoable).map(|item| item.value), update) {
        (Some(ValueRef::Large(old)), Update::Splice(it)) => Some(Earlier::Splices(it.inverse(old))),
        (Some(ValueRef::Large(old)), _) => Some(Earlier::Value(Arc::clone(old))),
        _ => None,
    };
    let (tag, now_ms) = (command.tag, ctx.now_ms);
    engine.effects_mut().set_event_names((PackedType::of_command(command).events)(command.name));
    let changed = match update {
        Update::Store(value) => {
            let version = Version::default();
            let item = Item { value, version, expires_at_ms, client_flags: 0, tag };
            engine.share(key, &item, now_ms).map_err(|error| engine_failure(engine, &error))
        }
        Update::Splice(splices) => {
            with_default_ttl(engine, key, ctx, |engine| engine.splice(key, tag, splices, now_ms))
        }
        Update::Delete => {
            engine.delete(key, now_ms);
            Ok(())
        }
    };
    engine.effects_mut().set_event_names(&[]);
    changed?;
    if let Some((before, reversals)) = before.zip(engine.effects_mut().reversals()) {
        reversals.push(Reversal { db: key.db, key: key.bytes.into(), before });
    }
    if let Outcome::SpliceWithMemo(_, memo) = *outcome
        && let Some(version) = engine.peek(key, now_ms).map(|item| item.version)
        && let Some(memos) = engine.effects_mut().memos_mut()
    {
        memos.insert((key.slot, version), memo);
    }
    Ok(())
}
