//! Commands that move elements between collections or pop from the first non-empty one: LMOVE,
//! SMOVE, LMPOP and related commands, followed by the single-key edits that they consist of.
//!
//! An element is added to its destination before it is removed from its source, so nothing is lost
//! if the destination is rejected.

use velodrome_collections::{Edits, Kind, Row, View};
use velodrome_engine::{Engine, Key};
use velodrome_protocol::command::{End, Keys, SortedRange};
use velodrome_protocol::resp::{Encoder, Proto};

use super::{
    CollectionRef, apply_edits_with_events, bulk_or_null, look_up_for_write, pop_rows, sorted,
    store_result,
};
use crate::{Action, CommandEffects, ExecContext, Failure, Keyspace, Operation, Output};

/// LMOVE and RPOPLPUSH.
pub(crate) async fn list_move(
    keyspace: &mut impl Keyspace,
    keys: &Keys<'_>,
    (from, to): (End, End),
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let (source, destination) = (keys.key(0), keys.key(1));
    let action =
        if source == destination { Action::Rotate { from, to } } else { Action::Peek(from) };
    let element = keyspace.apply_one(source, action).await?.into_element()?;
    if let Some(element) = &element
        && source != destination
    {
        keyspace.apply_one(destination, Action::Push(to, element.into())).await?;
        keyspace.apply_one(source, Action::Pop(from)).await?;
    }
    bulk_or_null(element.as_deref(), out);
    Ok(())
}

/// SMOVE.
pub(crate) async fn set_move(
    keyspace: &mut impl Keyspace,
    keys: &Keys<'_>,
    member: &[u8],
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let (db, source, destination) = (keyspace.db(), keys.key(0), keys.key(1));
    let reads = [
        Operation::new(db, source, Action::SetLenToMove),
        Operation::new(db, source, Action::Contains(member.into())),
        Operation::new(db, destination, Action::SetLenToMove),
    ];
    let [source_len, contains, destination_len] = keyspace.apply_all(reads).await?;
    // The type of the destination matters only if the source exists.
    if source_len.into_number()? > 0 {
        destination_len.into_number()?;
    }
    let is_member = contains.into_number()? > 0;
    if is_member && source != destination {
        keyspace.apply_one(destination, Action::Add(member.into())).await?;
        keyspace.apply_one(source, Action::Discard(member.into())).await?;
    }
    out.integer(is_member.into());
    Ok(())
}

/// LMPOP, ZMPOP, and the non-blocking part of BLPOP and related commands.
pub(crate) async fn pop_first(
    keyspace: &mut impl Keyspace,
    keys: &Keys<'_>,
    (sorted, end, count): (bool, End, Option<u64>),
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let first = match keys.len() {
        1 => Some(0),
        _ => first_non_empty(keyspace, keys, sorted).await?,
    };
    match first {
        Some(at) => {
            let pop = Action::MultiPop { sorted, end, count };
            out.encoded(&keyspace.apply_one(keys.key(at), pop).await?.into_reply()?);
        }
        None => out.null_array(),
    }
    Ok(())
}

/// The index of the first key that has elements. The types of later keys do not matter.
async fn first_non_empty(
    keyspace: &mut impl Keyspace,
    keys: &Keys<'_>,
    sorted: bool,
) -> Result<Option<usize>, Failure> {
    let (db, len) = (keyspace.db(), || Action::Len(if sorted { Kind::Sorted } else { Kind::List }));
    let (mut first, mut at) = (None, 0);
    let receive = |len: Output| {
        if first.is_none() && len.into_number()? > 0 {
            first = Some(at);
        }
        at += 1;
        Ok(())
    };
    keyspace.apply(keys.iter().map(|(key, _)| Operation::new(db, key, len())), receive).await?;
    Ok(first)
}

/// ZRANGESTORE.
pub(crate) async fn range_store(
    keyspace: &mut impl Keyspace,
    keys: &Keys<'_>,
    range: &SortedRange<'_>,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    range.check()?;
    let item = keyspace.fetch(keys.key(1)).await?;
    let source = CollectionRef::fetched(item.as_ref(), Kind::Sorted, keyspace.collection_seed())?;
    let ranks = sorted::ranks(&source.view(), range)?;
    let count = (ranks.end - ranks.start) as usize;
    let rows = source.view().rows_from(ranks.start).take(count);
    store_result(keyspace, keys.key(0), (Kind::Sorted, count), rows, out).await
}

/// The element at an end of a list, and its position.
pub(crate) fn element_at<'a>(list: &View<'a>, end: End) -> Option<(u64, &'a [u8])> {
    let position = if end == End::First { 0 } else { list.len().checked_sub(1)? };
    list.rows_from(position).next().map(|row| (position, row.name))
}

/// Applies [`Action::Push`] or [`Action::PushBatch`].
pub(crate) fn push<'a>(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    end: End,
    elements: impl IntoIterator<Item = &'a [u8]>,
    ctx: &ExecContext,
) -> Result<Output, Failure> {
    let len = look_up_for_write(engine, key, Kind::List, ctx)?.view().len();
    let mut edits = Edits::new(Kind::List);
    for (element, position) in elements.into_iter().zip(len..) {
        edits.insert(if end == End::First { 0 } else { position }, element);
    }
    let events = if end == End::First { &["lpush"] } else { &["rpush"] };
    apply_edits_with_events(engine, key, &edits, events, ctx).map(|()| Output::Done)
}

/// Applies [`Action::Pop`].
pub(crate) fn pop(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    end: End,
    ctx: &ExecContext,
) -> Result<Output, Failure> {
    let len = look_up_for_write(engine, key, Kind::List, ctx)?.view().len();
    let mut edits = Edits::new(Kind::List);
    if len > 0 {
        edits.cut(if end == End::First { 0 } else { len - 1 }, 1);
    }
    apply_edits_with_events(engine, key, &edits, pop_events(false, end), ctx).map(|()| Output::Done)
}

/// Applies [`Action::Rotate`] as one edit, so that the list is never empty in between.
pub(crate) fn rotate(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    (from, to): (End, End),
    ctx: &ExecContext,
) -> Result<Output, Failure> {
    let found = look_up_for_write(engine, key, Kind::List, ctx)?;
    let list = found.view();
    let Some((position, element)) = element_at(&list, from) else {
        return Ok(Output::Element(None));
    };
    let (element, mut edits) = (element.to_vec(), Edits::new(Kind::List));
    edits.insert(if to == End::First { 0 } else { list.len() }, &element);
    edits.cut(position + u64::from(to == End::First), 1);
    drop(found);
    apply_edits_with_events(engine, key, &edits, move_events(from, to), ctx)?;
    Ok(Output::Element(Some(element)))
}

/// The events of a move within one list.
pub(super) fn move_events(from: End, to: End) -> &'static [&'static str] {
    match (to, from) {
        (End::First, End::First) => &["lpush", "lpop"],
        (End::First, End::Last) => &["lpush", "rpop"],
        (End::Last, End::First) => &["rpush", "lpop"],
        (End::Last, End::Last) => &["rpush", "rpop"],
    }
}

/// Applies [`Action::MultiPop`].
pub(crate) fn multi_pop(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    (sorted, end, count): (bool, End, Option<u64>),
    ctx: &ExecContext,
    proto: Proto,
) -> Result<Output, Failure> {
    let kind = if sorted { Kind::Sorted } else { Kind::List };
    let found = look_up_for_write(engine, key, kind, ctx)?;
    let (view, mut reply) = (found.view(), Vec::new());
    let mut out = Encoder::new(&mut reply, proto);
    let (len, popped) = (view.len(), count.unwrap_or(1).min(view.len()));
    if len == 0 {
        out.null_array();
        return Ok(Output::Reply(reply));
    }
    out.array(if sorted && count.is_none() { 3 } else { 2 });
    out.bulk(key.bytes);
    if count.is_some() {
        out.array(popped as usize);
    }
    let edits = if sorted {
        sorted::pop(&view, end, popped, count.is_some(), &mut out)
    } else {
        pop_rows(&view, end, popped, |row| out.bulk(row.name))
    };
    drop(found);
    apply_edits_with_events(engine, key, &edits, pop_events(sorted, end), ctx)?;
    Ok(Output::Reply(reply))
}

fn pop_events(sorted: bool, end: End) -> &'static [&'static str] {
    match (sorted, end) {
        (false, End::First) => &["lpop"],
        (false, End::Last) => &["rpop"],
        (true, End::First) => &["zpopmin"],
        (true, End::Last) => &["zpopmax"],
    }
}

/// Applies [`Action::Add`] if `adds`, and otherwise [`Action::Discard`].
pub(crate) fn set_membership(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    member: &[u8],
    adds: bool,
    ctx: &ExecContext,
) -> Result<Output, Failure> {
    let is_member = look_up_for_write(engine, key, Kind::Set, ctx)?.view().get(member).is_some();
    let mut edits = Edits::new(Kind::Set);
    match (adds, is_member) {
        (true, false) => edits.put(&Row::named(member)),
        (false, true) => edits.remove(member),
        _ => {}
    }
    let events = if adds { &["sadd"] } else { &["srem"] };
    apply_edits_with_events(engine, key, &edits, events, ctx).map(|()| Output::Done)
}
