//! Set algebra: SINTER, ZUNIONSTORE and related commands.

use std::collections::{HashMap, HashSet};

use velodrome_collections::{Kind, Row, View, flat, sort_if_intset};
use velodrome_protocol::command::{Aggregate, Merge, MergeReply, SetOperation};
use velodrome_protocol::resp::{Encoder, parse_f64};

use super::{CollectionRef, WrongType, sorted, store_result};
use crate::limits::ELEMENT_OVERHEAD_BYTES;
use crate::{ExecContext, Failure, ItemTransfer, KeyCounts, Keyspace, OverBudget};

/// Members with their scores.
type Merged<'a> = Vec<(&'a [u8], f64)>;

/// Union, intersection or difference: SUNION, ZINTERSTORE and so on.
pub(crate) async fn run(
    keyspace: &mut impl Keyspace,
    merge: &Merge<'_>,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let key_counts = KeyCounts::of(merge.keys.iter().skip(merge.stores.into()).map(|(key, _)| key));
    let mut items = Vec::with_capacity(key_counts.distinct().len());
    let keep = |item| {
        items.push(item);
        Ok(())
    };
    keyspace.fetch_each(key_counts.distinct().iter().map(|(key, _)| *key), keep).await?;
    let seed = keyspace.collection_seed();
    let sources = items.iter().map(Option::as_ref);
    let sources = sources.map(|item| CollectionRef::fetched(item, kind_of(item, merge), seed));
    let sources = sources.collect::<Result<Vec<CollectionRef<'_>>, WrongType>>()?;
    if let Some(text) = merge.deferred_error {
        return Err(text.into());
    }
    let distinct: Vec<View<'_>> = sources.iter().map(CollectionRef::view).collect();
    let rows = merged_rows(&operands(&distinct, &key_counts, merge, &keyspace.context())?, merge);
    if !merge.stores {
        write_reply(&rows, merge, out);
        return Ok(());
    }
    let kind = if merge.sorted { Kind::Sorted } else { Kind::Set };
    let flat = flat(kind, rows.iter().map(|(name, score)| Row::scored(name, *score)));
    store_result(keyspace, merge.keys.key(0), (kind, flat, rows.len()), out).await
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

/// The type that an operand must have. Sorted set commands also accept sets, whose members have a
/// score of 1.
fn kind_of(item: Option<&ItemTransfer>, merge: &Merge<'_>) -> Kind {
    let is_set = item.and_then(ItemTransfer::kind) == Some(Kind::Set);
    if merge.sorted && !is_set { Kind::Sorted } else { Kind::Set }
}

/// Computes the union, intersection or difference of `views` in reply order, applying WEIGHTS and
/// AGGREGATE.
fn merged_rows<'a>(views: &[View<'a>], merge: &Merge<'_>) -> Merged<'a> {
    let weight = |at| merge.weights.try_get(at).and_then(parse_f64).unwrap_or(1.0);
    let weights: Vec<f64> = (0..views.len()).map(weight).collect();
    let score = |at: usize, row: &Row<'_>| {
        let score = if views[at].kind() == Kind::Set || merge.aggregate == Aggregate::Count {
            1.0
        } else {
            row.score
        };
        normalise_score(score * weights[at])
    };
    let aggregate = |one: f64, other: f64| match merge.aggregate {
        Aggregate::Sum | Aggregate::Count => normalise_score(one + other),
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
