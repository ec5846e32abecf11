//! Commands that move elements between collections or pop from the first non-empty one, when all
//! keys are on this shard: LMOVE, SMOVE, LMPOP and related commands.

use velodrome_collections::{Edits, Kind, Row, View, flat};
use velodrome_engine::{Engine, Key};
use velodrome_protocol::command::{CommandError, End, Keys, SortedRange};
use velodrome_protocol::resp::Encoder;

use super::{
    apply_edits_with_events, apply_or_replace_reply, lists, look_up_for_write, sorted,
    store_result, wrong_type,
};
use crate::transfer::{ItemTransfer, hash_key};
use crate::{CommandEffects, ExecContext, write_engine_error};

/// LMOVE and RPOPLPUSH.
pub(crate) fn list_move(
    engine: &mut Engine<impl CommandEffects>,
    keys: &Keys<'_>,
    (from_end, to_end): (End, End),
    db: u8,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) {
    let (from, to) = (hash_key(engine, db, keys.key(0)), hash_key(engine, db, keys.key(1)));
    let Ok(found) = look_up_for_write(engine, &from, Kind::List, ctx) else {
        return wrong_type(out);
    };
    let view = found.view();
    let (len, position) =
        (view.len(), if from_end == End::First { 0 } else { view.len().max(1) - 1 });
    let Some(row) = view.rows_from(position).next() else { return out.null() };
    let element = row.name.to_vec();
    drop(found);
    let (mut removal, mut insertion) = (Edits::new(Kind::List), Edits::new(Kind::List));
    removal.cut(position, 1);
    let events: &[&str; 2] = match (to_end, from_end) {
        (End::First, End::First) => &["lpush", "lpop"],
        (End::First, End::Last) => &["lpush", "rpop"],
        (End::Last, End::First) => &["rpush", "lpop"],
        (End::Last, End::Last) => &["rpush", "rpop"],
    };
    if from.bytes == to.bytes {
        // Rotate in one edit, so that the list is never empty in between.
        let mut rotation = Edits::new(Kind::List);
        rotation.insert(if to_end == End::First { 0 } else { len }, &element);
        rotation.cut(position + u64::from(to_end == End::First), 1);
        return match apply_edits_with_events(engine, &from, &rotation, events, ctx) {
            Ok(()) => out.bulk(&element),
            Err(error) => write_engine_error(engine, &error, out),
        };
    }
    let Ok(found) = look_up_for_write(engine, &to, Kind::List, ctx) else { return wrong_type(out) };
    insertion.insert(if to_end == End::First { 0 } else { found.view().len() }, &element);
    drop(found);
    // Push first, so that nothing is popped if the push is rejected.
    let result = apply_edits_with_events(engine, &to, &insertion, &events[..1], ctx);
    match result.and_then(|()| apply_edits_with_events(engine, &from, &removal, &events[1..], ctx))
    {
        Ok(()) => out.bulk(&element),
        Err(error) => write_engine_error(engine, &error, out),
    }
}

/// SMOVE.
pub(crate) fn member(
    engine: &mut Engine<impl CommandEffects>,
    keys: &Keys<'_>,
    member: &[u8],
    db: u8,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) {
    let (from, to) = (hash_key(engine, db, keys.key(0)), hash_key(engine, db, keys.key(1)));
    let Some(item) = engine.peek(&from, ctx.now_ms) else { return out.integer(0) };
    let seed = engine.collection_seed();
    let Ok(found) = super::CollectionRef::of(Some(item), Kind::Set, seed) else {
        return wrong_type(out);
    };
    let in_source = found.view().get(member).is_some();
    drop(found);
    let Ok(found) = look_up_for_write(engine, &to, Kind::Set, ctx) else { return wrong_type(out) };
    let in_destination = found.view().get(member).is_some();
    drop(found);
    if !in_source || from.bytes == to.bytes {
        return out.integer(in_source.into());
    }
    let (mut removal, mut insertion) = (Edits::new(Kind::Set), Edits::new(Kind::Set));
    removal.remove(member);
    if !in_destination {
        insertion.put(&Row::named(member));
    }
    let result = apply_edits_with_events(engine, &to, &insertion, &["sadd"], ctx);
    match result.and_then(|()| apply_edits_with_events(engine, &from, &removal, &["srem"], ctx)) {
        Ok(()) => out.integer(1),
        Err(error) => write_engine_error(engine, &error, out),
    }
}

/// LMPOP, ZMPOP, and the non-blocking part of BLPOP and related commands.
pub(crate) fn pop_first(
    engine: &mut Engine<impl CommandEffects>,
    keys: &Keys<'_>,
    (sorted, end, count): (bool, End, Option<u64>),
    db: u8,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) {
    let kind = if sorted { Kind::Sorted } else { Kind::List };
    for (name, _) in keys.iter() {
        let key: Key<'_> = hash_key(engine, db, name);
        let Ok(found) = look_up_for_write(engine, &key, kind, ctx) else { return wrong_type(out) };
        let (view, start) = (found.view(), out.written_len());
        let (len, popped) = (view.len(), count.unwrap_or(1).min(view.len()));
        if len == 0 {
            continue;
        }
        out.array(if sorted && count.is_none() { 3 } else { 2 });
        out.bulk(name);
        if count.is_some() {
            out.array(popped as usize);
        }
        let edits = if sorted {
            sorted::pop(&view, end, popped, count.is_some(), out)
        } else {
            let mut edits = Edits::new(kind);
            lists::write_from_end(&view, end, popped, out);
            edits.cut(if end == End::First { 0 } else { len - popped }, popped);
            edits
        };
        drop(found);
        return apply_or_replace_reply(engine, &key, &edits, ctx, start, out);
    }
    out.null_array();
}

/// A range of a sorted set as a new sorted set, and its cardinality.
fn range_of(view: &View<'_>, range: &SortedRange<'_>) -> Result<(Vec<u8>, i64), CommandError> {
    let ranks = sorted::ranks(view, range)?;
    let count = ranks.end - ranks.start;
    Ok((flat(Kind::Sorted, view.rows_from(ranks.start).take(count as usize)), count as i64))
}

/// ZRANGESTORE of a sorted set that was fetched from another shard. Returns the item to store and
/// its cardinality, or writes an error.
pub fn range_store_fetched(
    range: &SortedRange<'_>,
    fetched: Option<&ItemTransfer>,
    seed: u64,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Option<(ItemTransfer, i64)> {
    if let Err(error) = range.check() {
        out.error(&error.to_string());
        return None;
    }
    let source = ItemTransfer::members(fetched, true, seed);
    let Some(source) = source.filter(|it| it.is_empty() || it.kind() == Kind::Sorted) else {
        wrong_type(out);
        return None;
    };
    match range_of(&source.view(), range) {
        Ok((rows, count)) => Some((ItemTransfer::collection(Kind::Sorted, rows, ctx), count)),
        Err(error) => {
            out.error(&error.to_string());
            None
        }
    }
}

/// ZRANGESTORE.
pub(crate) fn range(
    engine: &mut Engine<impl CommandEffects>,
    keys: &Keys<'_>,
    range: &SortedRange<'_>,
    db: u8,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) {
    if let Err(error) = range.check() {
        return out.error(&error.to_string());
    }
    let (to, from) = (hash_key(engine, db, keys.key(0)), hash_key(engine, db, keys.key(1)));
    let Ok(found) = look_up_for_write(engine, &from, Kind::Sorted, ctx) else {
        return wrong_type(out);
    };
    let (rows, count) = match range_of(&found.view(), range) {
        Ok(found) => found,
        Err(error) => return out.error(&error.to_string()),
    };
    drop(found);
    store_result(engine, &to, (Kind::Sorted, &rows, count), ctx, out);
}
