//! LMOVEM, followed by the single-key steps that it consists of.
//!
//! The elements are added to their destination before they are removed from their source, so nothing
//! is lost if the destination is rejected.

use velodrome_collections::{Edits, Kind, View};
use velodrome_engine::{Engine, Key};
use velodrome_protocol::command::{End, Keys, MoveBatch};
use velodrome_protocol::resp::{ArgumentBuffer, Encoded, Encoder, Proto};

use super::moves::move_events;
use super::{apply_edits_with_events, look_up_for_write};
use crate::{Action, CommandEffects, ExecContext, Failure, Keyspace, Output};

/// LMOVEM.
pub(crate) async fn list_move(
    keyspace: &mut impl Keyspace,
    keys: &Keys<'_>,
    (from, to): (End, End),
    batch: MoveBatch,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let (source, destination) = (keys.key(0), keys.key(1));
    if source == destination {
        let rotate = Action::RotateBatch { from, to, batch };
        out.encoded(&keyspace.apply_one(source, rotate).await?.into_reply()?);
        return Ok(());
    }
    let range = keyspace.apply_one(source, Action::PeekBatch(from, batch.count)).await?;
    let range = range.into_reply()?;
    let elements = arrange(Encoded(&range).elements().map(Encoded::bulk), (from, to), batch);
    if !elements.is_empty() {
        let mut pushed = ArgumentBuffer::default();
        match to {
            End::First => pushed.push(elements.iter().rev().copied()),
            End::Last => pushed.push(elements.iter().copied()),
        };
        keyspace.apply_one(destination, Action::PushBatch(to, pushed)).await?;
        let count = Some(elements.len() as u64);
        keyspace.apply_one(source, Action::MultiPop { sorted: false, end: from, count }).await?;
    }
    write_moved(&elements, out);
    Ok(())
}

/// Given the elements at the end of the source, in its order, returns those that are moved, in the
/// order of the destination.
fn arrange<'a>(
    elements: impl Iterator<Item = &'a [u8]>,
    (from, to): (End, End),
    batch: MoveBatch,
) -> Vec<&'a [u8]> {
    let mut elements: Vec<_> = elements.collect();
    if (elements.len() as u64) < batch.len_min() {
        elements.clear();
    }
    if from == to && !batch.keeps_order {
        elements.reverse();
    }
    elements
}

fn write_moved(elements: &[&[u8]], out: &mut Encoder<'_>) {
    match elements.len() {
        0 => out.null_array(),
        len => out.array(len),
    }
    elements.iter().for_each(|element| out.bulk(element));
}

/// Up to `count` elements at an end of a list, in the order of the list.
fn elements_at<'a>(list: &View<'a>, end: End, count: u64) -> impl Iterator<Item = &'a [u8]> {
    let start = if end == End::First { 0 } else { list.len().saturating_sub(count) };
    list.rows_from(start).take(count as usize).map(|row| row.name)
}

/// Applies [`Action::PeekBatch`] to a list.
pub(crate) fn peek(list: &View<'_>, end: End, count: u64) -> Output {
    let mut reply = Vec::new();
    let mut out = Encoder::new(&mut reply, Proto::Resp2);
    out.array(count.min(list.len()) as usize);
    elements_at(list, end, count).for_each(|element| out.bulk(element));
    Output::Reply(reply)
}

/// Applies [`Action::RotateBatch`] as one edit, so that the list is never empty in between.
pub(crate) fn rotate(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    (from, to, batch): (End, End, MoveBatch),
    ctx: &ExecContext,
    proto: Proto,
) -> Result<Output, Failure> {
    let found = look_up_for_write(engine, key, Kind::List, ctx)?;
    let (list, mut reply, mut edits) = (found.view(), Vec::new(), Edits::new(Kind::List));
    let elements = arrange(elements_at(&list, from, batch.count), (from, to), batch);
    write_moved(&elements, &mut Encoder::new(&mut reply, proto));
    let (len, count) = (list.len(), elements.len() as u64);
    if count == 0 {
        return Ok(Output::Reply(reply));
    }
    let (insert_at, shift) = if to == End::First { (0, count) } else { (len, 0) };
    elements.iter().zip(insert_at..).for_each(|(element, at)| edits.insert(at, element));
    edits.cut(shift + if from == End::First { 0 } else { len - count }, count);
    drop(found);
    apply_edits_with_events(engine, key, &edits, move_events(from, to), ctx)?;
    Ok(Output::Reply(reply))
}
