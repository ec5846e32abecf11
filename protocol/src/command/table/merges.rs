//! Union, intersection and difference of sets and sorted sets: SINTER, ZUNIONSTORE and related
//! commands.

use crate::command::flags::{DENYOOM, READONLY, WRITE};
use crate::command::spec::{KeySpec, Spec};
use crate::command::tokens::{Tokens, choice, is};
use crate::command::{Command, CommandError, Decoded, Keys, Order};
use crate::resp::{Args, parse_f64};

use super::lists::{counted_keys, non_negative};

/// A union, intersection or difference.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Merge<'a> {
    /// The source keys, preceded by the destination if the result is stored.
    pub keys: Keys<'a>,
    /// Whether the result is stored.
    pub stores: bool,
    /// The set operation.
    pub operation: SetOperation,
    /// The result is a sorted set.
    pub sorted: bool,
    /// `WEIGHTS`: a score multiplier for each source. Empty means 1 for all.
    pub weights: Args<'a>,
    /// How to combine the scores of a member that occurs in several sources.
    pub aggregate: Aggregate,
    /// The reply, if the result is not stored.
    pub reply: MergeReply,
    /// An error in the options. It is reported only after the keys have passed the type check.
    pub deferred_error: Option<&'static str>,
}

/// A set operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetOperation {
    /// Union.
    Union,
    /// Intersection.
    Inter,
    /// The first set minus all others.
    Diff,
}

/// How to combine the scores of a member: the `AGGREGATE` option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aggregate {
    /// Their sum.
    Sum,
    /// The minimum.
    Min,
    /// The maximum.
    Max,
    /// The sum of the weights of the sets that have the member.
    Count,
}

/// The reply to a set operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeReply {
    /// The members.
    Members,
    /// The members with their scores.
    Scores,
    /// The cardinality, capped at this limit unless it is 0.
    Count(u64),
}

const SYNTAX: &str = "ERR syntax error";
const READS: &[KeySpec] = &[KeySpec::to_end(1, 1, &["RO", "access"])];
const STORES: &[KeySpec] =
    &[KeySpec::one(1, &["OW", "update"]), KeySpec::to_end(2, 1, &["RO", "access"])];
const COUNTED: &[KeySpec] = &[KeySpec::counted(1, 1, &["RO", "access"])];
const STORES_COUNTED: &[KeySpec] =
    &[KeySpec::one(1, &["OW", "update"]), KeySpec::counted(2, 1, &["RO", "access"])];
const LINEAR_COST: &str = "O(N) with N the members of all sets";
const SORTED_COST: &str = "O(N log N) with N the members of all sets";
const UNORDERED_TIPS: &[&str] = &["nondeterministic_output_order"];

pub(super) const SETS: &[Spec] = &[
    Spec::new("sinter", -2, READONLY, |args| decode_set_merge(args, SetOperation::Inter, false))
        .doc("1.0.0", "Returns the intersection of sets")
        .complexity(LINEAR_COST)
        .tips(UNORDERED_TIPS)
        .keys(READS)
        .syntax("key..."),
    Spec::new("sinterstore", -3, WRITE.and(DENYOOM), |args| {
        decode_set_merge(args, SetOperation::Inter, true)
    })
    .doc("1.0.0", "Stores the intersection of sets")
    .complexity(LINEAR_COST)
    .keys(&[KeySpec::one(1, &["RW", "update"]), KeySpec::to_end(2, 1, &["RO", "access"])])
    .syntax("destination:key key...")
    .ordered(Order::SIGNAL),
    Spec::new("sintercard", -3, READONLY, |args| count(args, SetOperation::Inter, false))
        .doc("7.0.0", "Returns the cardinality of the intersection of sets")
        .complexity(LINEAR_COST)
        .keys(COUNTED)
        .syntax("numkeys:int key... [LIMIT limit:int]"),
    Spec::new("sunion", -2, READONLY, |args| decode_set_merge(args, SetOperation::Union, false))
        .doc("1.0.0", "Returns the union of sets")
        .complexity(LINEAR_COST)
        .tips(UNORDERED_TIPS)
        .keys(READS)
        .syntax("key..."),
    Spec::new("sunionstore", -3, WRITE.and(DENYOOM), |args| {
        decode_set_merge(args, SetOperation::Union, true)
    })
    .doc("1.0.0", "Stores the union of sets")
    .complexity(LINEAR_COST)
    .keys(STORES)
    .syntax("destination:key key...")
    .ordered(Order::SIGNAL),
    Spec::new("sunioncard", -3, READONLY, |args| count(args, SetOperation::Union, false))
        .doc("8.10.0", "Returns the cardinality of the union of sets")
        .complexity(LINEAR_COST)
        .keys(COUNTED)
        .syntax("numkeys:int key... [APPROX] [LIMIT limit:int]"),
    Spec::new("sdiffcard", -3, READONLY, |args| count(args, SetOperation::Diff, false))
        .doc(
            "8.10.0",
            "Returns the cardinality of the difference between the first set and the others",
        )
        .complexity(LINEAR_COST)
        .keys(COUNTED)
        .syntax("numkeys:int key... [LIMIT limit:int]"),
    Spec::new("sdiff", -2, READONLY, |args| decode_set_merge(args, SetOperation::Diff, false))
        .doc("1.0.0", "Returns the difference between the first set and the others")
        .complexity(LINEAR_COST)
        .tips(UNORDERED_TIPS)
        .keys(READS)
        .syntax("key..."),
    Spec::new("sdiffstore", -3, WRITE.and(DENYOOM), |args| {
        decode_set_merge(args, SetOperation::Diff, true)
    })
    .doc("1.0.0", "Stores the difference between the first set and the others")
    .complexity(LINEAR_COST)
    .keys(STORES)
    .syntax("destination:key key...")
    .ordered(Order::SIGNAL),
];

pub(super) const SORTED: &[Spec] = &[
    Spec::new("zinter", -3, READONLY, |args| {
        decode_sorted_merge(args, SetOperation::Inter, "zinter")
    })
    .doc("6.2.0", "Returns the intersection of sorted sets")
    .complexity(SORTED_COST)
    .keys(COUNTED)
    .syntax(
        "numkeys:int key... [WEIGHTS weight:int...] \
         [AGGREGATE (aggregate: SUM | MIN | MAX | COUNT@8.8.0)] [WITHSCORES]",
    ),
    Spec::new("zinterstore", -4, WRITE.and(DENYOOM), |args| {
        decode_sorted_merge(args, SetOperation::Inter, "zinterstore")
    })
    .doc("2.0.0", "Stores the intersection of sorted sets")
    .complexity(SORTED_COST)
    .keys(STORES_COUNTED)
    .syntax(
        "destination:key numkeys:int key... [WEIGHTS weight:int...] \
         [AGGREGATE (aggregate: SUM | MIN | MAX | COUNT@8.8.0)]",
    )
    .ordered(Order::SIGNAL),
    Spec::new("zintercard", -3, READONLY, |args| count(args, SetOperation::Inter, true))
        .doc("7.0.0", "Returns the cardinality of the intersection of sorted sets")
        .complexity(LINEAR_COST)
        .keys(COUNTED)
        .syntax("numkeys:int key... [LIMIT limit:int]"),
    Spec::new("zunion", -3, READONLY, |args| {
        decode_sorted_merge(args, SetOperation::Union, "zunion")
    })
    .doc("6.2.0", "Returns the union of sorted sets")
    .complexity(SORTED_COST)
    .keys(COUNTED)
    .syntax(
        "numkeys:int key... [WEIGHTS weight:int...] \
         [AGGREGATE (aggregate: SUM | MIN | MAX | COUNT@8.8.0)] [WITHSCORES]",
    ),
    Spec::new("zunionstore", -4, WRITE.and(DENYOOM), |args| {
        decode_sorted_merge(args, SetOperation::Union, "zunionstore")
    })
    .doc("2.0.0", "Stores the union of sorted sets")
    .complexity(SORTED_COST)
    .keys(STORES_COUNTED)
    .syntax(
        "destination:key numkeys:int key... [WEIGHTS weight:int...] \
         [AGGREGATE (aggregate: SUM | MIN | MAX | COUNT@8.8.0)]",
    )
    .ordered(Order::SIGNAL),
    Spec::new("zdiff", -3, READONLY, |args| decode_sorted_merge(args, SetOperation::Diff, "zdiff"))
        .doc("6.2.0", "Returns the difference between the first sorted set and the others")
        .complexity(SORTED_COST)
        .keys(COUNTED)
        .syntax("numkeys:int key... [WITHSCORES]"),
    Spec::new("zdiffstore", -4, WRITE.and(DENYOOM), |args| {
        decode_sorted_merge(args, SetOperation::Diff, "zdiffstore")
    })
    .doc("6.2.0", "Stores the difference between the first sorted set and the others")
    .complexity(SORTED_COST)
    .keys(STORES_COUNTED)
    .syntax("destination:key numkeys:int key...")
    .ordered(Order::SIGNAL),
];

/// A union, intersection or difference of plain sets, with the default options.
fn merge<'a>(args: Args<'a>, keys: Keys<'a>, stores: bool, operation: SetOperation) -> Merge<'a> {
    let (weights, aggregate) = (args.range(0..0), Aggregate::Sum);
    Merge {
        keys,
        stores,
        operation,
        sorted: false,
        weights,
        aggregate,
        reply: MergeReply::Members,
        deferred_error: None,
    }
}

/// Decodes SUNION, SINTER, SDIFF and their STORE variants.
fn decode_set_merge(args: Args<'_>, operation: SetOperation, stores: bool) -> Decoded<'_> {
    Ok(Command::Merge(merge(args, Keys::plain(args.slice(1)), stores, operation)))
}

/// Decodes SINTERCARD, SUNIONCARD, SDIFFCARD and ZINTERCARD.
fn count(args: Args<'_>, operation: SetOperation, sorted: bool) -> Decoded<'_> {
    let keys = counted_keys(args, 1, if sorted { "zintercard" } else { "numkeys" })?;
    let mut tokens = Tokens::new(args, 2 + keys.len());
    let mut limit = || {
        let mut limit = 0;
        while let Some(token) = tokens.next() {
            // The exact count is within any error.
            if operation == SetOperation::Union && is(token, "APPROX") {
                continue;
            }
            if !is(token, "LIMIT") {
                return Err(CommandError::Syntax);
            }
            limit = non_negative(tokens.value()?, "ERR LIMIT can't be negative")?;
        }
        Ok(limit)
    };
    let merge = Merge { sorted, ..merge(args, keys, false, operation) };
    Ok(Command::Merge(match limit() {
        Ok(limit) => Merge { reply: MergeReply::Count(limit), ..merge },
        Err(error) if !sorted => return Err(error),
        Err(CommandError::Static(text)) => Merge { deferred_error: Some(text), ..merge },
        Err(_) => Merge { deferred_error: Some(SYNTAX), ..merge },
    }))
}

/// Decodes ZUNION, ZINTER, ZDIFF and their STORE variants.
fn decode_sorted_merge<'a>(
    args: Args<'a>,
    operation: SetOperation,
    name: &'static str,
) -> Decoded<'a> {
    let stores = name.ends_with("store");
    let at = if stores { 2 } else { 1 };
    let sources = counted_keys(args, at, name)?;
    let keys = match stores {
        true => Keys::destination_then_counted(args.range(1..at + 1 + sources.len())),
        false => sources,
    };
    let mut merge = Merge { sorted: true, ..merge(args, keys, stores, operation) };
    let mut tokens = Tokens::new(args, at + 1 + sources.len());
    if let Err(error) = options(args, sources.len(), &mut tokens, &mut merge) {
        merge.deferred_error = Some(error);
    }
    Ok(Command::Merge(merge))
}

/// Parses the options after the keys of a set operation, such as WEIGHTS and AGGREGATE.
fn options<'a>(
    args: Args<'a>,
    sources: usize,
    tokens: &mut Tokens<'a>,
    merge: &mut Merge<'a>,
) -> Result<(), &'static str> {
    let is_diff = merge.operation == SetOperation::Diff;
    while let Some(token) = tokens.next() {
        if is(token, "WEIGHTS") && !is_diff && tokens.remaining() >= sources {
            let first = args.len() - tokens.remaining();
            merge.weights = args.range(first..first + sources);
            for _ in 0..sources {
                let weight = tokens.next().and_then(parse_f64);
                weight.ok_or("ERR weight value is not a float")?;
            }
        } else if is(token, "AGGREGATE") && !is_diff {
            let all = [
                ("SUM", Aggregate::Sum),
                ("MIN", Aggregate::Min),
                ("MAX", Aggregate::Max),
                ("COUNT", Aggregate::Count),
            ];
            let chosen = tokens.next().and_then(|token| choice(token, &all).ok());
            merge.aggregate = chosen.ok_or(SYNTAX)?;
        } else if is(token, "WITHSCORES") && !merge.stores {
            merge.reply = MergeReply::Scores;
        } else {
            return Err(SYNTAX);
        }
    }
    Ok(())
}
