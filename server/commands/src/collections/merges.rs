//! Set algebra: SINTER, ZUNIONSTORE and related commands.

use std::collections::{HashMap, HashSet};

use velodrome_collections::{Kind, Row, View, flat, sort_if_intset};
use velodrome_engine::{Engine, Item, Key};
use velodrome_protocol::command::{Aggregate, Merge, MergeReply, SetOperation};
use velodrome_protocol::resp::{Encoder, parse_f64};

use super::{CollectionRef, WrongType, sorted, store_result, wrong_type};
use crate::limits::ELEMENT_OVERHEAD_BYTES;
use crate::transfer::{ItemTransfer, hash_key};
use crate::{CommandEffects, ExecContext, KeyCounts, OverBudget};

/// Members with their scores.
type Merged<'a> = Vec<(&'a [u8], f64)>;

/// Union, intersection or difference (SUNION, ZINTERSTORE and so on) when all keys are on this
/// shard.
pub(crate) fn run(
    engine: &mut Engine<impl CommandEffects>,
    merge: &Merge<'_>,
    db: u8,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) {
    let key_counts = sources_of(merge);
    let keys: Vec<Key<'_>> =
        key_counts.distinct().iter().map(|(key, _)| hash_key(engine, db, key)).collect();
    if !ctx.no_touch {
        for key in &keys {
            engine.touch(key, ctx.now_ms);
        }
    }
    let seed = engine.collection_seed();
    let sources = keys.iter().map(|key| {
        let item = engine.peek(key, ctx.now_ms);
        CollectionRef::of(item, kind_of(item, merge), seed)
    });
    let Ok(sources) = sources.collect::<Result<Vec<CollectionRef<'_>>, WrongType>>() else {
        return wrong_type(out);
    };
    if let Some(text) = merge.deferred_error {
        return out.error(text);
    }
    let distinct: Vec<View<'_>> = sources.iter().map(CollectionRef::view).collect();
    let views = match operands(&distinct, &key_counts, merge, ctx) {
        Ok(views) => views,
        Err(over) => return over.write(out),
    };
    let rows = merged_rows(&views, merge);
    if !merge.stores {
        return write_reply(&rows, merge, out);
    }
    let (kind, count) = (result_kind(merge), rows.len());
    let flat = flat(kind, rows.iter().map(|(name, score)| Row::scored(name, *score)));
    drop(sources);
    let target = hash_key(engine, db, merge.keys.key(0));
    store_result(engine, &target, (kind, &flat, count as i64), ctx, out);
}

/// Union, intersection or difference of sets fetched from other shards: one per distinct key,
/// `None` if it is missing. Writes the reply, or returns the item to store and its cardinality.
pub fn merge_fetched(
    merge: &Merge<'_>,
    fetched: &[Option<ItemTransfer>],
    seed: u64,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Option<(ItemTransfer, i64)> {
    let sources: Option<Vec<_>> = fetched
        .iter()
        .map(|item| ItemTransfer::members(item.as_ref(), merge.sorted, seed))
        .collect();
    let Some(sources) = sources else {
        wrong_type(out);
        return None;
    };
    if let Some(text) = merge.deferred_error {
        out.error(text);
        return None;
    }
    let distinct: Vec<View<'_>> = sources.iter().map(|source| source.view()).collect();
    let views = operands(&distinct, &sources_of(merge), merge, ctx);
    let views = views.inspect_err(|over| over.write(out)).ok()?;
    let rows = merged_rows(&views, merge);
    if !merge.stores {
        write_reply(&rows, merge, out);
        return None;
    }
    let (kind, count) = (result_kind(merge), rows.len() as i64);
    let flat = flat(kind, rows.iter().map(|(name, score)| Row::scored(name, *score)));
    Some((ItemTransfer::collection(kind, flat, ctx), count))
}

/// The source keys of a set operation, without the destination, and how often each is named.
fn sources_of<'a>(merge: &Merge<'a>) -> KeyCounts<'a> {
    KeyCounts::of(merge.keys.iter().skip(merge.stores.into()).map(|(key, _)| key))
}

/// The operands, given one set per distinct key. A repeated key is read again only if it
/// contributes to the scores, and that work is charged to the budget.
fn operands<'a>(
    distinct: &[View<'a>],
    key_counts: &KeyCounts<'_>,
    merge: &Merge<'_>,
    ctx: &ExecContext,
) -> Result<Vec<View<'a>>, OverBudget> {
    if merge.operation == SetOperation::Diff && key_counts.distinct()[0].1 > 1 {
        return Ok(vec![distinct[0]; 2]);
    }
    if merge.operation == SetOperation::Diff || !merge.sorted {
        return Ok(distinct.to_vec());
    }
    let mut budget = ctx.result_limit.budget();
    for (view, (_, count)) in distinct.iter().zip(key_counts.distinct()).filter(|(_, it)| it.1 > 1)
    {
        let len = view.rows().map(|row| row.name.len() + ELEMENT_OVERHEAD_BYTES).sum();
        budget.charge_each(*count as u64 - 1, len)?;
    }
    Ok(key_counts.order().iter().map(|at| distinct[*at]).collect())
}

fn result_kind(merge: &Merge<'_>) -> Kind {
    if merge.sorted { Kind::Sorted } else { Kind::Set }
}

/// The type that an operand must have. Sorted set commands also accept sets, whose members have a
/// score of 1.
fn kind_of(item: Option<Item<'_>>, merge: &Merge<'_>) -> Kind {
    let is_set = item.is_some_and(|item| item.tag == Kind::Set.tag());
    if merge.sorted && !is_set { Kind::Sorted } else { Kind::Set }
}

/// Computes the union, intersection or difference of `views` in reply order, applying WEIGHTS and
/// AGGREGATE.
fn merged_rows<'a>(views: &[View<'a>], merge: &Merge<'_>) -> Merged<'a> {
    let weight = |at| merge.weights.try_get(at).and_then(parse_f64).unwrap_or(1.0);
    let weights: Vec<f64> = (0..views.len()).map(weight).collect();
    let score = |at: usize, row: &Row<'_>| {
        let score = if views[at].kind() == Kind::Set { 1.0 } else { row.score };
        normalise_score(score * weights[at])
    };
    let aggregate = |one: f64, other: f64| match merge.aggregate {
        Aggregate::Sum => normalise_score(one + other),
        Aggregate::Min => one.min(other),
        Aggregate::Max => one.max(other),
    };
    let limit = match merge.reply {
        MergeReply::Count(limit) if limit > 0 => limit as usize,
        _ => usize::MAX,
    };
    let mut rows: Merged<'a> = match merge.operation {
        SetOperation::Union => {
            let (mut rows, mut positions) = (Merged::new(), HashMap::new());
            for (at, view) in views.iter().enumerate() {
                for row in view.rows() {
                    let score = score(at, &row);
                    let position = *positions.entry(row.name).or_insert(rows.len());
                    match rows.get_mut(position) {
                        Some((_, sum)) => *sum = aggregate(*sum, score),
                        None => rows.push((row.name, score)),
                    }
                }
            }
            rows
        }
        SetOperation::Inter => {
            let smallest = (0..views.len()).min_by_key(|at| views[*at].len()).unwrap_or(0);
            let in_all = |row: Row<'a>| {
                let mut sum: Option<f64> = None;
                for (at, view) in views.iter().enumerate() {
                    let found = if at == smallest { row } else { view.get(row.name)? };
                    let score = score(at, &found);
                    sum = Some(sum.map_or(score, |sum| aggregate(sum, score)));
                }
                Some((row.name, sum?))
            };
            views[smallest].rows().filter_map(in_all).take(limit).collect()
        }
        SetOperation::Diff => {
            // Probing every small set for every member would be quadratic.
            let (small, large): (Vec<&View<'a>>, Vec<_>) =
                views[1..].iter().partition(|it| it.len() < views[0].len());
            let removed: HashSet<&[u8]> =
                small.into_iter().flat_map(View::rows).map(|row| row.name).collect();
            let is_only_in_first = |row: &Row<'a>| {
                !removed.contains(row.name) && large.iter().all(|it| it.get(row.name).is_none())
            };
            let rows = views[0].rows().filter(is_only_in_first);
            rows.map(|row| (row.name, score(0, &row))).collect()
        }
    };
    if merge.sorted {
        rows.sort_by(|one, other| one.1.total_cmp(&other.1).then_with(|| one.0.cmp(other.0)));
    } else if !matches!(merge.reply, MergeReply::Count(_)) {
        sort_if_intset(&mut rows, |(name, _)| name);
    }
    rows
}

/// Maps NaN (opposite infinities) to 0 as Redis does, and -0 to 0.
fn normalise_score(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score + 0.0 }
}

fn write_reply(rows: &Merged<'_>, merge: &Merge<'_>, out: &mut Encoder<'_>) {
    match merge.reply {
        MergeReply::Count(_) => out.integer(rows.len() as i64),
        MergeReply::Members if !merge.sorted => {
            out.set(rows.len());
            rows.iter().for_each(|(name, _)| out.bulk(name));
        }
        reply => {
            let scored = rows.iter().map(|(name, score)| Row::scored(name, *score));
            sorted::write_members(scored, rows.len(), reply == MergeReply::Scores, out);
        }
    }
}
