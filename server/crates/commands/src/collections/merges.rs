//! Set algebra: SINTER, ZUNIONSTORE and related commands.

use std::hash::BuildHasher;

use hashbrown::DefaultHashBuilder;
use velodrome_collections::{Kind, Row, View, sort_if_intset, steps};
use velodrome_protocol::command::{Aggregate, Merge, MergeReply, SetOperation};
use velodrome_protocol::resp::{Encoder, parse_f64};

use super::operands::fetch_operands;
use super::partitions::Partitions;
use super::{CollectionRef, WrongType, sorted, store_result, write_each};
use crate::limits::{ELEMENT_OVERHEAD_BYTES, RESERVED_ROWS_MAX};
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
    let keys: Vec<&[u8]> = key_counts.distinct().iter().map(|(key, _)| *key).collect();
    let items = fetch_operands(keyspace, &keys, merge).await?;
    let seed = keyspace.collection_seed();
    let sources = items.iter().map(Option::as_ref);
    let sources = sources.map(|item| CollectionRef::fetched(item, kind_of(item, merge), seed));
    let sources = sources.collect::<Result<Vec<CollectionRef<'_>>, WrongType>>()?;
    if let Some(text) = merge.deferred_error {
        return Err(text.into());
    }
    let distinct: Vec<View<'_>> = sources.iter().map(CollectionRef::view).collect();
    let views = operands(&distinct, &key_counts, merge, &keyspace.context())?;
    let rows = Operands::new(views, merge).merge(merge).await;
    if !merge.stores {
        write_reply(&rows, merge, out).await;
        return Ok(());
    }
    let kind = if merge.sorted { Kind::Sorted } else { Kind::Set };
    let scored = rows.iter().map(|(name, score)| Row::scored(name, *score));
    store_result(keyspace, merge.keys.key(0), (kind, rows.len()), scored, out).await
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
pub(super) fn kind_of(item: Option<&ItemTransfer>, merge: &Merge<'_>) -> Kind {
    let is_set = item.and_then(ItemTransfer::kind) == Some(Kind::Set);
    if merge.sorted && !is_set { Kind::Sorted } else { Kind::Set }
}

/// How many rows a merge reads or looks up, given the cardinalities of its operands.
pub(super) fn rows_read(operation: SetOperation, lens: impl Iterator<Item = u64>) -> usize {
    let (mut first, mut least, mut sum, mut count) = (None, u64::MAX, 0, 0);
    for len in lens {
        let first = *first.get_or_insert(len);
        sum += if operation == SetOperation::Diff { len.min(first) } else { len };
        (least, count) = (least.min(len), count + 1);
    }
    (if operation == SetOperation::Inter { least.saturating_mul(count) } else { sum }) as usize
}

/// The operands of a merge, and how their scores combine.
struct Operands<'a> {
    views: Vec<View<'a>>,
    weights: Vec<f64>,
    aggregate: Aggregate,
    rows_read: usize,
}

impl<'a> Operands<'a> {
    fn new(views: Vec<View<'a>>, merge: &Merge<'_>) -> Self {
        let weight = |at| merge.weights.try_get(at).and_then(parse_f64).unwrap_or(1.0);
        Self {
            weights: (0..views.len()).map(weight).collect(),
            aggregate: merge.aggregate,
            rows_read: rows_read(merge.operation, views.iter().map(View::len)),
            views,
        }
    }

    /// The result, in reply order.
    async fn merge(&self, merge: &Merge<'_>) -> Merged<'a> {
        let mut rows = match (merge.operation, merge.reply) {
            (SetOperation::Union, _) => self.union().await,
            (SetOperation::Diff, _) => self.difference().await,
            (SetOperation::Inter, MergeReply::Count(limit @ 1..)) => {
                self.intersection(limit as usize).await
            }
            (SetOperation::Inter, _) => self.intersection(usize::MAX).await,
        };
        match merge.reply {
            MergeReply::Count(0) => {}
            MergeReply::Count(limit) => rows.truncate(limit as usize),
            _ if merge.sorted => sorted::sort_members(&mut rows).await,
            _ => sort_if_intset(&mut rows, |(name, _)| name),
        }
        rows
    }

    async fn union(&self) -> Merged<'a> {
        let capacity = self.rows_read.min(RESERVED_ROWS_MAX);
        let (mut rows, hasher) = (Merged::with_capacity(capacity), DefaultHashBuilder::default());
        let mut positions: Partitions<u32> = Partitions::new(capacity, self.rows_read).await;
        for (at, view) in self.views.iter().enumerate() {
            let add = |row: Row<'a>| {
                let (score, hash) = (self.score(at, &row), hasher.hash_one(row.name));
                let name_at = |at: &u32| rows[*at as usize].0;
                let entry = positions.table_of(hash).entry(
                    hash,
                    |at| name_at(at) == row.name,
                    |at| hasher.hash_one(name_at(at)),
                );
                let position = *entry.or_insert(rows.len() as u32).get();
                match rows.get_mut(position as usize) {
                    Some((_, sum)) => *sum = self.combine(*sum, score),
                    None => rows.push((row.name, score)),
                }
            };
            steps::for_each(self.rows_read, view.rows(), add).await;
        }
        rows
    }

    async fn intersection(&self, len_max: usize) -> Merged<'a> {
        let views = &self.views;
        let smallest = (0..views.len()).min_by_key(|at| views[*at].len()).unwrap_or(0);
        let in_all = |row: Row<'a>| {
            let mut sum: Option<f64> = None;
            for (at, view) in views.iter().enumerate() {
                let found = if at == smallest { row } else { view.get(row.name)? };
                let score = self.score(at, &found);
                sum = Some(sum.map_or(score, |sum| self.combine(sum, score)));
            }
            Some((row.name, sum?))
        };
        let capacity = (views[smallest].len() as usize).min(len_max).min(RESERVED_ROWS_MAX);
        let mut rows = Merged::with_capacity(capacity);
        let add = |row| {
            rows.extend(in_all(row));
            if rows.len() < len_max { Ok(()) } else { Err(()) }
        };
        _ = steps::try_for_each(self.rows_read, views[smallest].rows(), add).await;
        rows
    }

    async fn difference(&self) -> Merged<'a> {
        let first = self.views[0];
        // Probing every small set for every member would be quadratic.
        let (small, large): (Vec<&View<'a>>, Vec<_>) =
            self.views[1..].iter().partition(|it| it.len() < first.len());
        let (small_len, hasher) =
            (small.iter().map(|it| it.len() as usize), DefaultHashBuilder::default());
        let mut removed: Partitions<&[u8]> = Partitions::new(small_len.sum(), self.rows_read).await;
        let insert = |Row { name, .. }: Row<'a>| {
            let (hash, rehash) = (hasher.hash_one(name), |it: &&[u8]| hasher.hash_one(it));
            removed.table_of(hash).entry(hash, |it| *it == name, rehash).or_insert(name);
        };
        steps::for_each(self.rows_read, small.into_iter().flat_map(View::rows), insert).await;
        let mut rows = Merged::with_capacity((first.len() as usize).min(RESERVED_ROWS_MAX));
        let add = |row: Row<'a>| {
            let hash = hasher.hash_one(row.name);
            if removed.table_of(hash).find(hash, |it| *it == row.name).is_none()
                && large.iter().all(|it| it.get(row.name).is_none())
            {
                rows.push((row.name, self.score(0, &row)));
            }
        };
        steps::for_each(self.rows_read, first.rows(), add).await;
        rows
    }

    /// The weighted score of a row of operand `at`.
    fn score(&self, at: usize, row: &Row<'_>) -> f64 {
        let is_one = self.views[at].kind() == Kind::Set || self.aggregate == Aggregate::Count;
        normalise_score(if is_one { 1.0 } else { row.score } * self.weights[at])
    }

    fn combine(&self, one: f64, other: f64) -> f64 {
        match self.aggregate {
            Aggregate::Sum | Aggregate::Count => normalise_score(one + other),
            Aggregate::Min => one.min(other),
            Aggregate::Max => one.max(other),
        }
    }
}

/// Maps NaN (opposite infinities) to 0 as Redis does, and -0 to 0.
fn normalise_score(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score + 0.0 }
}

async fn write_reply(rows: &Merged<'_>, merge: &Merge<'_>, out: &mut Encoder<'_>) {
    match merge.reply {
        MergeReply::Count(_) => out.integer(rows.len() as i64),
        MergeReply::Members if !merge.sorted => {
            out.set(rows.len());
            write_each(rows.len(), rows.iter(), out, |(name, _), out| out.bulk(name)).await;
        }
        reply => {
            let scored = rows.iter().map(|(name, score)| Row::scored(name, *score));
            sorted::write_members(scored, rows.len(), reply == MergeReply::Scores, out).await;
        }
    }
}
