//! Fetches the operands of set algebra.
//!
//! The result of an intersection is among the members of its smallest operand, and that of a difference among those
//! of its first. A much larger operand on another node is asked for these *candidates*, instead of being copied.

use velodrome_collections::{Kind, Row, flat, steps};
use velodrome_engine::ExpiryUpdate;
use velodrome_protocol::command::{Merge, SetOperation};
use velodrome_protocol::resp::parse_f64;

use super::merges::kind_of;
use super::{CollectionRef, sorted};
use crate::{Action, Failure, ItemTransfer, Keyspace, Operation, Output};

/// Asking for a member takes about as long as copying this many.
const ROWS_PER_LOOKUP: u64 = 64;
/// A further round takes about as long as this many lookups.
const LOOKUPS_PER_ROUND: u64 = 64;

/// The items of these distinct keys, perhaps without members that cannot affect the result.
pub(super) async fn fetch_operands(
    keyspace: &mut impl Keyspace,
    keys: &[&[u8]],
    merge: &Merge<'_>,
) -> Result<Vec<Option<ItemTransfer>>, Failure> {
    let (source, asked) = plan(keyspace, keys, merge).await?;
    let mut items: Vec<Option<ItemTransfer>> = keys.iter().map(|_| None).collect();
    let is_fetched = |at: &usize| asked.iter().all(|(other, _)| other != at);
    let mut fetched = (0..keys.len()).filter(is_fetched);
    let fetched_keys = fetched.clone().map(|at| keys[at]);
    let keep = |item| {
        items[fetched.next().expect("each key has one item")] = item;
        Ok(())
    };
    keyspace.fetch_each(fetched_keys, keep).await?;
    for (at, kind) in asked {
        let source = items[source].as_ref();
        let source =
            CollectionRef::fetched(source, kind_of(source, merge), keyspace.collection_seed())?;
        let candidates: Vec<&[u8]> = source.view().rows().map(|row| row.name).collect();
        let item = ask(keyspace, (keys[at], kind), &candidates).await?;
        items[at] = Some(item);
    }
    Ok(items)
}

/// The operand that has the candidates, and those that are asked for them, with their types.
async fn plan(
    keyspace: &mut impl Keyspace,
    keys: &[&[u8]],
    merge: &Merge<'_>,
) -> Result<(usize, Vec<(usize, Kind)>), Failure> {
    let is_diff = merge.operation == SetOperation::Diff;
    let may_be_asked =
        |(at, key): (usize, &&[u8])| !(is_diff && at == 0) && keyspace.is_remote(key);
    if merge.operation == SetOperation::Union
        || keys.len() < 2
        || !keys.iter().enumerate().any(may_be_asked)
    {
        return Ok((0, Vec::new()));
    }
    let kinds = &[Kind::Set, Kind::Sorted][..1 + usize::from(merge.sorted)];
    let (db, mut outputs) = (keyspace.db(), Vec::new());
    let lens = keys
        .iter()
        .flat_map(|key| kinds.iter().map(move |it| Operation::new(db, *key, Action::Len(*it))));
    let keep = |output| {
        outputs.push(output);
        Ok(())
    };
    keyspace.apply(lens, keep).await?;
    let size_of = |outputs: &[Output]| {
        outputs.iter().zip(kinds).find_map(|(output, kind)| match output {
            Output::Number(len) => Some((*len, *kind)),
            _ => None,
        })
    };
    // The command reports an operand of another type.
    let Some(sizes) = outputs.chunks(kinds.len()).map(size_of).collect::<Option<Vec<_>>>() else {
        return Ok((0, Vec::new()));
    };
    let source =
        (0..keys.len()).min_by_key(|at| if is_diff { 0 } else { sizes[*at].0 }).unwrap_or(0);
    let candidates = sizes[source].0;
    let is_asked = |at: &usize| {
        candidates <= steps::SHORT_ROWS_MAX as u64
            && sizes[*at].0 > (candidates + LOOKUPS_PER_ROUND) * ROWS_PER_LOOKUP
            && keyspace.is_remote(keys[*at])
    };
    Ok((source, (0..keys.len()).filter(is_asked).map(|at| (at, sizes[at].1)).collect()))
}

/// A collection of those candidates that are members of this key.
async fn ask(
    keyspace: &mut impl Keyspace,
    (key, kind): (&[u8], Kind),
    candidates: &[&[u8]],
) -> Result<ItemTransfer, Failure> {
    let (db, mut names, mut members) = (keyspace.db(), candidates.iter(), Vec::new());
    let action = if kind == Kind::Set { Action::Contains } else { Action::Score };
    let lookups = candidates.iter().map(|name| Operation::new(db, key, action((*name).into())));
    // Lookups are not recorded, so one read counts the hit and keeps the key from eviction.
    let lookups = lookups.chain([Operation::new(db, key, Action::GetField(b"".into()))]);
    let keep = |output: Output| {
        let Some(name) = names.next() else { return Ok(()) };
        let score = match kind {
            Kind::Set => (output.into_number()? > 0).then_some(0.0),
            _ => output.into_element()?.and_then(|score| parse_f64(&score)),
        };
        members.extend(score.map(|score| (*name, score)));
        Ok(())
    };
    keyspace.apply(lookups, keep).await?;
    sorted::sort_members(&mut members).await;
    let rows = members.iter().map(|(name, score)| Row::scored(name, *score));
    Ok(ItemTransfer::collection(kind, flat(kind, rows), ExpiryUpdate::Never))
}
