//! Commands that move elements between collections or pop from the first non-empty one, when all
//! keys are on this shard: LMOVE, SMOVE, LMPOP and related commands.

use velodrome_collections::{Edits, Kind, Row, View, flat};
use velodrome_engine::{Engine, Key};
use velodrome_protocol::command::{End, Keys, Refused, SortedRange};
use velodrome_protocol::resp::Encoder;

use super::{change_as, lists, replace, settle, sorted, to_change, wrong_type};
use crate::transfer::{Carried, hashed};
use crate::{Listener, Moment, refuse};

/// LMOVE and RPOPLPUSH.
pub(crate) fn element(
    engine: &mut Engine<impl Listener>,
    keys: &Keys<'_>,
    (from_end, to_end): (End, End),
    db: u8,
    moment: &Moment,
    out: &mut Encoder<'_>,
) {
    let (from, to) = (hashed(engine, db, keys.key(0)), hashed(engine, db, keys.key(1)));
    let Ok(found) = to_change(engine, &from, Kind::List, moment) else { return wrong_type(out) };
    let view = found.view();
    let (len, place) = (view.len(), if from_end == End::First { 0 } else { view.len().max(1) - 1 });
    let Some(row) = view.rows_from(place).next() else { return out.null() };
    let element = row.name.to_vec();
    drop(found);
    let (mut taken, mut added) = (Edits::new(Kind::List), Edits::new(Kind::List));
    taken.cut(place, 1);
    let events: &[&str; 2] = match (to_end, from_end) {
        (End::First, End::First) => &["lpush", "lpop"],
        (End::First, End::Last) => &["lpush", "rpop"],
        (End::Last, End::First) => &["rpush", "lpop"],
        (End::Last, End::Last) => &["rpush", "rpop"],
    };
    if from.bytes == to.bytes {
        // Rotate in one edit, so that the list is never empty in between.
        let mut turned = Edits::new(Kind::List);
        turned.insert(if to_end == End::First { 0 } else { len }, &element);
        turned.cut(place + u64::from(to_end == End::First), 1);
        return match change_as(engine, &from, &turned, events, moment) {
            Ok(()) => out.bulk(&element),
            Err(refused) => refuse(engine, &refused, out),
        };
    }
    let Ok(found) = to_change(engine, &to, Kind::List, moment) else { return wrong_type(out) };
    added.insert(if to_end == End::First { 0 } else { found.view().len() }, &element);
    drop(found);
    // Push first, so that nothing is popped if the push is rejected.
    let done = change_as(engine, &to, &added, &events[..1], moment);
    match done.and_then(|()| change_as(engine, &from, &taken, &events[1..], moment)) {
        Ok(()) => out.bulk(&element),
        Err(refused) => refuse(engine, &refused, out),
    }
}

/// SMOVE.
pub(crate) fn member(
    engine: &mut Engine<impl Listener>,
    keys: &Keys<'_>,
    member: &[u8],
    db: u8,
    moment: &Moment,
    out: &mut Encoder<'_>,
) {
    let (from, to) = (hashed(engine, db, keys.key(0)), hashed(engine, db, keys.key(1)));
    let Some(item) = engine.peek(&from, moment.now_ms) else { return out.integer(0) };
    let seed = engine.collection_seed();
    let Ok(found) = super::Found::of(Some(item), Kind::Set, seed) else { return wrong_type(out) };
    let is_there = found.view().get(member).is_some();
    drop(found);
    let Ok(found) = to_change(engine, &to, Kind::Set, moment) else { return wrong_type(out) };
    let is_known = found.view().get(member).is_some();
    drop(found);
    if !is_there || from.bytes == to.bytes {
        return out.integer(is_there.into());
    }
    let (mut taken, mut added) = (Edits::new(Kind::Set), Edits::new(Kind::Set));
    taken.remove(member);
    if !is_known {
        added.put(&Row::named(member));
    }
    let done = change_as(engine, &to, &added, &["sadd"], moment);
    match done.and_then(|()| change_as(engine, &from, &taken, &["srem"], moment)) {
        Ok(()) => out.integer(1),
        Err(refused) => refuse(engine, &refused, out),
    }
}

/// LMPOP, ZMPOP, and the non-blocking part of BLPOP and related commands.
pub(crate) fn first(
    engine: &mut Engine<impl Listener>,
    keys: &Keys<'_>,
    (sorted, end, count): (bool, End, Option<u64>),
    db: u8,
    moment: &Moment,
    out: &mut Encoder<'_>,
) {
    let kind = if sorted { Kind::Sorted } else { Kind::List };
    for (name, _) in keys.iter() {
        let key: Key<'_> = hashed(engine, db, name);
        let Ok(found) = to_change(engine, &key, kind, moment) else { return wrong_type(out) };
        let (view, start) = (found.view(), out.written_len());
        let (len, taken) = (view.len(), count.unwrap_or(1).min(view.len()));
        if len == 0 {
            continue;
        }
        out.array(if sorted && count.is_none() { 3 } else { 2 });
        out.bulk(name);
        if count.is_some() {
            out.array(taken as usize);
        }
        let edits = if sorted {
            sorted::pop(&view, end, taken, count.is_some(), out)
        } else {
            let mut edits = Edits::new(kind);
            lists::show_end(&view, end, taken, out);
            edits.cut(if end == End::First { 0 } else { len - taken }, taken);
            edits
        };
        drop(found);
        return settle(engine, &key, &edits, moment, start, out);
    }
    out.null_array();
}

/// A range of a sorted set as a new sorted set, and its cardinality.
fn range_of(view: &View<'_>, range: &SortedRange<'_>) -> Result<(Vec<u8>, i64), Refused> {
    let ranks = sorted::ranks(view, range)?;
    let count = ranks.end - ranks.start;
    Ok((flat(Kind::Sorted, view.rows_from(ranks.start).take(count as usize)), count as i64))
}

/// ZRANGESTORE of a sorted set that was fetched from another shard. Returns the item to store and
/// its cardinality, or writes an error.
pub fn range_fetched(
    range: &SortedRange<'_>,
    fetched: Option<&Carried>,
    seed: u64,
    moment: &Moment,
    out: &mut Encoder<'_>,
) -> Option<(Carried, i64)> {
    if let Err(refused) = range.check() {
        out.error(&refused.to_string());
        return None;
    }
    let source = Carried::members(fetched, true, seed);
    let Some(source) = source.filter(|it| it.is_empty() || it.kind() == Kind::Sorted) else {
        wrong_type(out);
        return None;
    };
    match range_of(&source.view(), range) {
        Ok((rows, count)) => Some((Carried::collection(Kind::Sorted, rows, moment), count)),
        Err(refused) => {
            out.error(&refused.to_string());
            None
        }
    }
}

/// ZRANGESTORE.
pub(crate) fn range(
    engine: &mut Engine<impl Listener>,
    keys: &Keys<'_>,
    range: &SortedRange<'_>,
    db: u8,
    moment: &Moment,
    out: &mut Encoder<'_>,
) {
    if let Err(refused) = range.check() {
        return out.error(&refused.to_string());
    }
    let (to, from) = (hashed(engine, db, keys.key(0)), hashed(engine, db, keys.key(1)));
    let Ok(found) = to_change(engine, &from, Kind::Sorted, moment) else { return wrong_type(out) };
    let (rows, count) = match range_of(&found.view(), range) {
        Ok(found) => found,
        Err(refused) => return out.error(&refused.to_string()),
    };
    drop(found);
    replace(engine, &to, (Kind::Sorted, &rows, count), moment, out);
}
