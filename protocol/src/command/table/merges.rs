//! Union, intersection and difference of sets and sorted sets: SINTER, ZUNIONSTORE and related
//! commands.

use crate::command::flags::{DENYOOM, READONLY, WRITE};
use crate::command::spec::{Arg, KEY, KeySpec, Spec};
use crate::command::words::{Words, choice, is};
use crate::command::{Command, Decoded, Keys, Refused};
use crate::resp::{Args, parse_f64};

use super::lists::{counted_keys, natural};

/// A union, intersection or difference.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Merge<'a> {
    /// The source keys, preceded by the destination if the result is stored.
    pub keys: Keys<'a>,
    /// Whether the result is stored.
    pub stores: bool,
    /// The set operation.
    pub how: MergeHow,
    /// The result is a sorted set.
    pub sorted: bool,
    /// `WEIGHTS`: a score multiplier for each source. Empty means 1 for all.
    pub weights: Args<'a>,
    /// How to combine the scores of a member that occurs in several sources.
    pub aggregate: Aggregate,
    /// The reply, if the result is not stored.
    pub reply: MergeReply,
    /// An error in the options. It is reported only after the keys have passed the type check.
    pub refused: Option<&'static str>,
}

/// A set operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeHow {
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
const WITH_SCORES: Arg = Arg::word("WITHSCORES").optional();
const WEIGHTS: Arg = Arg::integer("weight").after("WEIGHTS").optional().multiple();
const AGGREGATE: Arg =
    Arg::one_of("aggregate", &[Arg::word("SUM"), Arg::word("MIN"), Arg::word("MAX")])
        .after("AGGREGATE")
        .optional();
const TARGET: Arg = Arg::key("destination", 0);
const SOURCES: Arg = Arg::key("key", 1).multiple();
const NUMKEYS: Arg = Arg::integer("numkeys");
const READS: &[KeySpec] = &[KeySpec::to_end(1, 1, &["RO", "access"])];
const STORES: &[KeySpec] =
    &[KeySpec::one(1, &["OW", "update"]), KeySpec::to_end(2, 1, &["RO", "access"])];
const COUNTED: &[KeySpec] = &[KeySpec::counted(1, 1, &["RO", "access"])];
const STORES_COUNTED: &[KeySpec] =
    &[KeySpec::one(1, &["OW", "update"]), KeySpec::counted(2, 1, &["RO", "access"])];
const ALL: &str = "O(N) with N the members of all sets";
const ALL_SORTED: &str = "O(N log N) with N the members of all sets";
const ANY_ORDER: &[&str] = &["nondeterministic_output_order"];

pub(super) const SETS: &[Spec] = &[
    Spec::new("sinter", -2, READONLY, |args| plain(args, MergeHow::Inter, false))
        .about("1.0.0", "Returns the intersection of sets")
        .costs(ALL)
        .tips(ANY_ORDER)
        .keys(READS)
        .args(&[KEY.multiple()]),
    Spec::new("sinterstore", -3, WRITE.and(DENYOOM), |args| plain(args, MergeHow::Inter, true))
        .about("1.0.0", "Stores the intersection of sets")
        .costs(ALL)
        .keys(&[KeySpec::one(1, &["RW", "update"]), KeySpec::to_end(2, 1, &["RO", "access"])])
        .args(&[TARGET, SOURCES]),
    Spec::new("sintercard", -3, READONLY, |args| count(args, false))
        .about("7.0.0", "Returns the cardinality of the intersection of sets")
        .costs(ALL)
        .keys(COUNTED)
        .args(&[NUMKEYS, KEY.multiple(), Arg::integer("limit").after("LIMIT").optional()]),
    Spec::new("sunion", -2, READONLY, |args| plain(args, MergeHow::Union, false))
        .about("1.0.0", "Returns the union of sets")
        .costs(ALL)
        .tips(ANY_ORDER)
        .keys(READS)
        .args(&[KEY.multiple()]),
    Spec::new("sunionstore", -3, WRITE.and(DENYOOM), |args| plain(args, MergeHow::Union, true))
        .about("1.0.0", "Stores the union of sets")
        .costs(ALL)
        .keys(STORES)
        .args(&[TARGET, SOURCES]),
    Spec::new("sdiff", -2, READONLY, |args| plain(args, MergeHow::Diff, false))
        .about("1.0.0", "Returns the difference between the first set and the others")
        .costs(ALL)
        .tips(ANY_ORDER)
        .keys(READS)
        .args(&[KEY.multiple()]),
    Spec::new("sdiffstore", -3, WRITE.and(DENYOOM), |args| plain(args, MergeHow::Diff, true))
        .about("1.0.0", "Stores the difference between the first set and the others")
        .costs(ALL)
        .keys(STORES)
        .args(&[TARGET, SOURCES]),
];

pub(super) const SORTED: &[Spec] = &[
    Spec::new("zinter", -3, READONLY, |args| scored(args, MergeHow::Inter, "zinter"))
        .about("6.2.0", "Returns the intersection of sorted sets")
        .costs(ALL_SORTED)
        .keys(COUNTED)
        .args(&[NUMKEYS, KEY.multiple(), WEIGHTS, AGGREGATE, WITH_SCORES]),
    Spec::new("zinterstore", -4, WRITE.and(DENYOOM), |args| {
        scored(args, MergeHow::Inter, "zinterstore")
    })
    .about("2.0.0", "Stores the intersection of sorted sets")
    .costs(ALL_SORTED)
    .keys(STORES_COUNTED)
    .args(&[TARGET, NUMKEYS, SOURCES, WEIGHTS, AGGREGATE]),
    Spec::new("zintercard", -3, READONLY, |args| count(args, true))
        .about("7.0.0", "Returns the cardinality of the intersection of sorted sets")
        .costs(ALL)
        .keys(COUNTED)
        .args(&[NUMKEYS, KEY.multiple(), Arg::integer("limit").after("LIMIT").optional()]),
    Spec::new("zunion", -3, READONLY, |args| scored(args, MergeHow::Union, "zunion"))
        .about("6.2.0", "Returns the union of sorted sets")
        .costs(ALL_SORTED)
        .keys(COUNTED)
        .args(&[NUMKEYS, KEY.multiple(), WEIGHTS, AGGREGATE, WITH_SCORES]),
    Spec::new("zunionstore", -4, WRITE.and(DENYOOM), |args| {
        scored(args, MergeHow::Union, "zunionstore")
    })
    .about("2.0.0", "Stores the union of sorted sets")
    .costs(ALL_SORTED)
    .keys(STORES_COUNTED)
    .args(&[TARGET, NUMKEYS, SOURCES, WEIGHTS, AGGREGATE]),
    Spec::new("zdiff", -3, READONLY, |args| scored(args, MergeHow::Diff, "zdiff"))
        .about("6.2.0", "Returns the difference between the first sorted set and the others")
        .costs(ALL_SORTED)
        .keys(COUNTED)
        .args(&[NUMKEYS, KEY.multiple(), WITH_SCORES]),
    Spec::new("zdiffstore", -4, WRITE.and(DENYOOM), |args| {
        scored(args, MergeHow::Diff, "zdiffstore")
    })
    .about("6.2.0", "Stores the difference between the first sorted set and the others")
    .costs(ALL_SORTED)
    .keys(STORES_COUNTED)
    .args(&[TARGET, NUMKEYS, SOURCES]),
];

fn merge<'a>(args: Args<'a>, keys: Keys<'a>, stores: bool, how: MergeHow) -> Merge<'a> {
    let (weights, aggregate) = (args.range(0..0), Aggregate::Sum);
    Merge {
        keys,
        stores,
        how,
        sorted: false,
        weights,
        aggregate,
        reply: MergeReply::Members,
        refused: None,
    }
}

fn plain(args: Args<'_>, how: MergeHow, stores: bool) -> Decoded<'_> {
    Ok(Command::Merge(merge(args, Keys::plain(args.slice(1)), stores, how)))
}

/// SINTERCARD and ZINTERCARD.
fn count(args: Args<'_>, sorted: bool) -> Decoded<'_> {
    let keys = counted_keys(args, 1, if sorted { "zintercard" } else { "numkeys" })?;
    let mut words = Words::new(args, 2 + keys.len());
    let mut limit = || {
        let mut limit = 0;
        while let Some(word) = words.next() {
            if !is(word, "LIMIT") {
                return Err(Refused::Syntax);
            }
            limit = natural(words.value()?, "ERR LIMIT can't be negative")?;
        }
        Ok(limit)
    };
    let merge = Merge { sorted, ..merge(args, keys, false, MergeHow::Inter) };
    Ok(Command::Merge(match limit() {
        Ok(limit) => Merge { reply: MergeReply::Count(limit), ..merge },
        Err(refused) if !sorted => return Err(refused),
        Err(Refused::Text(text)) => Merge { refused: Some(text), ..merge },
        Err(_) => Merge { refused: Some(SYNTAX), ..merge },
    }))
}

fn scored<'a>(args: Args<'a>, how: MergeHow, name: &'static str) -> Decoded<'a> {
    let stores = name.ends_with("store");
    let at = if stores { 2 } else { 1 };
    let sources = counted_keys(args, at, name)?;
    let keys = match stores {
        true => Keys::behind_target(args.range(1..at + 1 + sources.len())),
        false => sources,
    };
    let mut merge = Merge { sorted: true, ..merge(args, keys, stores, how) };
    let mut words = Words::new(args, at + 1 + sources.len());
    if let Err(refused) = options(args, sources.len(), &mut words, &mut merge) {
        merge.refused = Some(refused);
    }
    Ok(Command::Merge(merge))
}

/// Parses the options after the keys.
fn options<'a>(
    args: Args<'a>,
    sources: usize,
    words: &mut Words<'a>,
    merge: &mut Merge<'a>,
) -> Result<(), &'static str> {
    let is_diff = merge.how == MergeHow::Diff;
    while let Some(word) = words.next() {
        if is(word, "WEIGHTS") && !is_diff && words.left() >= sources {
            let first = args.len() - words.left();
            merge.weights = args.range(first..first + sources);
            for _ in 0..sources {
                let weight = words.next().and_then(parse_f64);
                weight.ok_or("ERR weight value is not a float")?;
            }
        } else if is(word, "AGGREGATE") && !is_diff {
            let all = [("SUM", Aggregate::Sum), ("MIN", Aggregate::Min), ("MAX", Aggregate::Max)];
            let chosen = words.next().and_then(|word| choice(word, &all).ok());
            merge.aggregate = chosen.ok_or(SYNTAX)?;
        } else if is(word, "WITHSCORES") && !merge.stores {
            merge.reply = MergeReply::Scores;
        } else {
            return Err(SYNTAX);
        }
    }
    Ok(())
}
