//! Sorted sets: ZADD, ZRANGE and related commands. Union, intersection and difference are in
//! `merges.rs`.

use crate::command::flags::{BLOCKING, DENYOOM, FAST, READONLY, WRITE};
use crate::command::spec::{KeySpec, Spec};
use crate::command::tokens::{Tokens, ends_with_option, integer, is};
use crate::command::{Command, CommandError, Decoded, Keys, Order};
use crate::resp::{Args, parse_f64_saturating};

use super::lists::{BLOCKING_POP_KEYS, End, blocking_pop, multi_pop, optional_count};
use super::sets::{MemberScan, member_scan, optional_signed_count};

/// A command on a sorted set.
#[derive(Clone, Copy, Debug, PartialEq)]
#[allow(missing_docs, reason = "fields are named in the syntax above each variant")]
pub enum SortedSetCommand<'a> {
    /// `ZADD key [NX|XX] [GT|LT] [CH] [INCR] (score member)…`
    Add { options: AddOptions, pairs: Args<'a> },
    /// `ZREM key member…`
    Remove { members: Args<'a> },
    /// `ZSCORE key member`
    Score { member: &'a [u8] },
    /// `ZMSCORE key member…`
    Scores { members: Args<'a> },
    /// `ZCARD key`
    Len,
    /// `ZRANK` and `ZREVRANK key member [WITHSCORE]`
    Rank { member: &'a [u8], reversed: bool, with_score: bool },
    /// `ZCOUNT` and `ZLEXCOUNT key min max`
    Count(SortedRange<'a>),
    /// `ZRANGE key …` and its older forms
    Range(SortedRange<'a>),
    /// `ZREMRANGEBYRANK`, `ZREMRANGEBYSCORE` and `ZREMRANGEBYLEX key min max`
    RemoveRange(SortedRange<'a>),
    /// `ZPOPMIN` and `ZPOPMAX key [count]`
    Pop { end: End, count: Option<u64> },
    /// `ZRANDMEMBER key [count [WITHSCORES]]`. A negative count allows repeated members.
    Random { count: Option<i64>, with_scores: bool },
    /// `ZSCAN key cursor [MATCH pattern] [COUNT count]`
    Scan(MemberScan<'a>),
}

/// The options of `ZADD`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AddOptions {
    /// `NX`: only add new members.
    pub only_new: bool,
    /// `XX`: only update existing members.
    pub only_existing: bool,
    /// `GT`: update only if the new score is greater.
    pub only_higher: bool,
    /// `LT`: update only if the new score is less.
    pub only_lower: bool,
    /// `CH`: count updated members in the reply, as well as added ones.
    pub counts_changed: bool,
    /// `INCR`: increment the score instead of setting it.
    pub increments: bool,
}

/// How to interpret the bounds of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RangeBy {
    /// As zero-based ranks. Negative ones count from the end.
    Rank,
    /// As scores.
    Score,
    /// Lexicographically, assuming that all members have the same score.
    Lex,
}

/// A range of a sorted set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SortedRange<'a> {
    /// How to interpret the bounds.
    pub by: RangeBy,
    /// The lower bound, unparsed.
    pub min: &'a [u8],
    /// The upper bound, unparsed.
    pub max: &'a [u8],
    /// Descending order.
    pub reversed: bool,
    /// The number of members to skip.
    pub offset: i64,
    /// The maximum number of members to return. Negative means all.
    pub count: i64,
    /// `WITHSCORES`
    pub with_scores: bool,
}

/// A bound of a score range.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ScoreBound {
    /// The score.
    pub score: f64,
    /// Whether the bound is exclusive.
    pub excluded: bool,
}

/// A bound of a lexicographic range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LexBound<'a> {
    /// `-`
    Lowest,
    /// `+`
    Highest,
    /// `[member`
    Included(&'a [u8]),
    /// `(member`
    Excluded(&'a [u8]),
}

impl SortedRange<'_> {
    /// Parses the bounds as ranks.
    ///
    /// # Errors
    /// If either is not an integer.
    pub fn ranks(&self) -> Result<(i64, i64), CommandError> {
        Ok((integer(self.min)?, integer(self.max)?))
    }

    /// Parses the bounds as scores.
    ///
    /// # Errors
    /// If either is not a number.
    pub fn scores(&self) -> Result<(ScoreBound, ScoreBound), CommandError> {
        let bound = |token: &[u8]| {
            let (excluded, number) = match token {
                [b'(', number @ ..] => (true, number),
                number => (false, number),
            };
            // As with `strtod`, an empty string is 0 and an overflow is infinite.
            let number = number.trim_ascii_start();
            let score = if number.is_empty() { Some(0.0) } else { parse_f64_saturating(number) };
            let score = score.ok_or(CommandError::Static("ERR min or max is not a float"))?;
            Ok(ScoreBound { score, excluded })
        };
        Ok((bound(self.min)?, bound(self.max)?))
    }
}

impl<'a> SortedRange<'a> {
    /// Validates the bounds.
    ///
    /// # Errors
    /// If they are invalid for this kind of range.
    pub fn check(&self) -> Result<(), CommandError> {
        match self.by {
            RangeBy::Rank => self.ranks().map(drop),
            RangeBy::Score => self.scores().map(drop),
            RangeBy::Lex => self.members().map(drop),
        }
    }

    /// Parses the bounds as a lexicographic range.
    ///
    /// # Errors
    /// If either is not `-` or `+` and does not start with `[` or `(`.
    pub fn members(&self) -> Result<(LexBound<'a>, LexBound<'a>), CommandError> {
        let bound = |token: &'a [u8]| match token {
            b"-" => Ok(LexBound::Lowest),
            b"+" => Ok(LexBound::Highest),
            [b'[', member @ ..] => Ok(LexBound::Included(member)),
            [b'(', member @ ..] => Ok(LexBound::Excluded(member)),
            _ => Err(CommandError::Static("ERR min or max not valid string range item")),
        };
        Ok((bound(self.min)?, bound(self.max)?))
    }
}

const READS: &[KeySpec] = &[KeySpec::one(1, &["RO", "access"])];
const DELETES: &[KeySpec] = &[KeySpec::one(1, &["RW", "delete"])];
const POPS: &[KeySpec] = &[KeySpec::one(1, &["RW", "access", "delete"])];
const RANGE_COSTS: &str = "O(log N + M) with M the members read";

pub(super) const SPECS: &[Spec] = &[
    Spec::new("zadd", -4, WRITE.and(DENYOOM).and(FAST), |args| add(args, AddOptions::default()))
        .doc("1.2.0", "Adds members to a sorted set, or updates their scores")
        .complexity("O(log N) for each member")
        .keys(&[KeySpec::one(1, &["RW", "update"])])
        .syntax(
            "key [condition: NX | XX]@3.0.2 [comparison: GT | LT]@6.2.0 [CH]@3.0.2 [INCR]@3.0.2 \
             (data: score:double member)...",
        )
        .ordered(Order::PARALLEL.conditional_within(2, 4)),
    Spec::new("zincrby", 4, WRITE.and(DENYOOM).and(FAST), |args| {
        add(args, AddOptions { increments: true, ..AddOptions::default() })
    })
    .doc("1.2.0", "Increments the score of a sorted set member")
    .complexity("O(log N)")
    .keys(&[KeySpec::one(1, &["RW", "access", "update"])])
    .syntax("key increment:int member")
    .ordered(Order::PARALLEL)
    .notifies("zincr"),
    Spec::new("zrem", -3, WRITE.and(FAST), |args| {
        with_key(args, SortedSetCommand::Remove { members: args.slice(2) })
    })
    .doc("1.2.0", "Removes members from a sorted set, and the key if none remain")
    .complexity("O(log N) for each member")
    .keys(DELETES)
    .syntax("key member...")
    .ordered(Order::PARALLEL),
    Spec::new("zscore", 3, READONLY.and(FAST), |args| {
        with_key(args, SortedSetCommand::Score { member: args.get(2) })
    })
    .doc("1.2.0", "Returns the score of a sorted set member")
    .complexity("O(log N)")
    .keys(READS)
    .syntax("key member"),
    Spec::new("zmscore", -3, READONLY.and(FAST), |args| {
        with_key(args, SortedSetCommand::Scores { members: args.slice(2) })
    })
    .doc("6.2.0", "Returns the scores of one or more sorted set members")
    .complexity("O(log N) for each member")
    .keys(READS)
    .syntax("key member..."),
    Spec::new("zcard", 2, READONLY.and(FAST), |args| with_key(args, SortedSetCommand::Len))
        .doc("1.2.0", "Returns the cardinality of a sorted set")
        .keys(&[KeySpec::one(1, &["RO"])])
        .syntax("key"),
    Spec::new("zrank", -3, READONLY.and(FAST), |args| rank(args, false))
        .doc("2.0.0", "Returns a member's rank, by ascending score")
        .complexity("O(log N)")
        .keys(READS)
        .syntax("key member [WITHSCORE]@7.2.0"),
    Spec::new("zrevrank", -3, READONLY.and(FAST), |args| rank(args, true))
        .doc("2.0.0", "Returns a member's rank, by descending score")
        .complexity("O(log N)")
        .keys(READS)
        .syntax("key member [WITHSCORE]@7.2.0"),
    Spec::new("zcount", 4, READONLY.and(FAST), |args| {
        with_key(args, SortedSetCommand::Count(plain_range(args, RangeBy::Score)))
    })
    .doc("2.0.0", "Counts the sorted set members in a score range")
    .complexity("O(log N)")
    .keys(READS)
    .syntax("key min max"),
    Spec::new("zlexcount", 4, READONLY.and(FAST), |args| {
        with_key(args, SortedSetCommand::Count(plain_range(args, RangeBy::Lex)))
    })
    .doc("2.8.9", "Counts the sorted set members in a lexicographic range")
    .complexity("O(log N)")
    .keys(READS)
    .syntax("key min max"),
    Spec::new("zrange", -4, READONLY, |args| {
        with_key(args, SortedSetCommand::Range(range(args, 2, true)?))
    })
    .doc("1.2.0", "Returns the sorted set members in a rank, score or lexicographic range")
    .complexity(RANGE_COSTS)
    .keys(READS)
    .syntax(
        "key start stop [sortby: BYSCORE | BYLEX]@6.2.0 [REV]@6.2.0 \
         [LIMIT (limit: offset:int count:int)]@6.2.0 [WITHSCORES]",
    ),
    Spec::new("zrangestore", -5, WRITE.and(DENYOOM), |args| {
        let range = range(args, 3, false)?;
        Ok(Command::RangeStore { keys: Keys::plain(args.range(1..3)), range })
    })
    .doc("6.2.0", "Stores a range of a sorted set in another key")
    .complexity("O(log N + M) with M the members stored")
    .keys(&[KeySpec::one(1, &["OW", "update"]), KeySpec::one(2, &["RO", "access"])])
    .syntax(
        "dst:key src:key min max [sortby: BYSCORE | BYLEX]@6.2.0 [REV] \
         [LIMIT (limit: offset:int count:int)]",
    )
    .ordered(Order::SIGNAL),
    Spec::new("zrevrange", -4, READONLY, |args| legacy_range(args, RangeBy::Rank, true))
        .doc("1.2.0", "Returns the sorted set members in a rank range, in descending order")
        .complexity(RANGE_COSTS)
        .deprecated("6.2.0", "`ZRANGE` with the `REV` argument")
        .keys(READS)
        .syntax("key start:int stop:int [WITHSCORES]"),
    Spec::new("zrangebyscore", -4, READONLY, |args| legacy_range(args, RangeBy::Score, false))
        .doc("1.0.5", "Returns the sorted set members in a score range")
        .complexity(RANGE_COSTS)
        .deprecated("6.2.0", "`ZRANGE` with the `BYSCORE` argument")
        .keys(READS)
        .syntax(
            "key min:double max:double [WITHSCORES]@2.0.0 [LIMIT (limit: offset:int count:int)]",
        ),
    Spec::new("zrevrangebyscore", -4, READONLY, |args| legacy_range(args, RangeBy::Score, true))
        .doc("2.2.0", "Returns the sorted set members in a score range, in descending order")
        .complexity(RANGE_COSTS)
        .deprecated("6.2.0", "`ZRANGE` with the `REV` and `BYSCORE` arguments")
        .keys(READS)
        .syntax("key max:double min:double [WITHSCORES] [LIMIT (limit: offset:int count:int)]"),
    Spec::new("zrangebylex", -4, READONLY, |args| legacy_range(args, RangeBy::Lex, false))
        .doc("2.8.9", "Returns the sorted set members in a lexicographic range")
        .complexity(RANGE_COSTS)
        .deprecated("6.2.0", "`ZRANGE` with the `BYLEX` argument")
        .keys(READS)
        .syntax("key min max [LIMIT (limit: offset:int count:int)]"),
    Spec::new("zrevrangebylex", -4, READONLY, |args| legacy_range(args, RangeBy::Lex, true))
        .doc("2.8.9", "Returns the members in a lexicographic range, in descending order")
        .complexity(RANGE_COSTS)
        .deprecated("6.2.0", "`ZRANGE` with the `REV` and `BYLEX` arguments")
        .keys(READS)
        .syntax("key max min [LIMIT (limit: offset:int count:int)]"),
    Spec::new("zremrangebyrank", 4, WRITE, |args| {
        with_key(args, SortedSetCommand::RemoveRange(plain_range(args, RangeBy::Rank)))
    })
    .doc("2.0.0", "Removes the sorted set members in a rank range")
    .complexity("O(log N + M) with M the members removed")
    .keys(DELETES)
    .syntax("key start:int stop:int")
    .ordered(Order::PARALLEL),
    Spec::new("zremrangebyscore", 4, WRITE, |args| {
        with_key(args, SortedSetCommand::RemoveRange(plain_range(args, RangeBy::Score)))
    })
    .doc("1.2.0", "Removes the sorted set members in a score range")
    .complexity("O(log N + M) with M the members removed")
    .keys(DELETES)
    .syntax("key min max")
    .ordered(Order::PARALLEL),
    Spec::new("zremrangebylex", 4, WRITE, |args| {
        with_key(args, SortedSetCommand::RemoveRange(plain_range(args, RangeBy::Lex)))
    })
    .doc("2.8.9", "Removes the sorted set members in a lexicographic range")
    .complexity("O(log N + M) with M the members removed")
    .keys(DELETES)
    .syntax("key min max")
    .ordered(Order::PARALLEL),
    Spec::new("zpopmin", -2, WRITE.and(FAST), |args| {
        with_key(args, SortedSetCommand::Pop { end: End::First, count: optional_count(args)? })
    })
    .doc("5.0.0", "Removes and returns the members with the lowest scores")
    .complexity("O(log N) for each member")
    .keys(POPS)
    .syntax("key [count:int]")
    .ordered(Order::PARALLEL),
    Spec::new("zpopmax", -2, WRITE.and(FAST), |args| {
        with_key(args, SortedSetCommand::Pop { end: End::Last, count: optional_count(args)? })
    })
    .doc("5.0.0", "Removes and returns the members with the highest scores")
    .complexity("O(log N) for each member")
    .keys(POPS)
    .syntax("key [count:int]")
    .ordered(Order::PARALLEL),
    Spec::new("zmpop", -4, WRITE, |args| multi_pop(args, 1, true))
        .doc("7.0.0", "Pops members from the first non-empty sorted set")
        .complexity("O(N + log M) with N the number of keys and M the members of the sorted set")
        .keys(&[KeySpec::counted(1, 1, &["RW", "access", "delete"])])
        .syntax("numkeys:int key... (where: MIN | MAX) [COUNT count:int]")
        .ordered(Order::PARALLEL),
    Spec::new("bzpopmin", -3, WRITE.and(FAST).and(BLOCKING), |args| {
        blocking_pop(args, End::First, true)
    })
    .doc("5.0.0", "Pops the lowest-scored member of the first non-empty sorted set, or blocks")
    .complexity("O(N + log M) with N the number of keys and M the members of the sorted set")
    .keys(BLOCKING_POP_KEYS)
    .not_routed_by_key()
    .syntax("key... timeout:double")
    .ordered(Order::PARALLEL),
    Spec::new("bzpopmax", -3, WRITE.and(FAST).and(BLOCKING), |args| {
        blocking_pop(args, End::Last, true)
    })
    .doc("5.0.0", "Pops the highest-scored member of the first non-empty sorted set, or blocks")
    .complexity("O(N + log M) with N the number of keys and M the members of the sorted set")
    .keys(BLOCKING_POP_KEYS)
    .not_routed_by_key()
    .syntax("key... timeout:double")
    .ordered(Order::PARALLEL),
    Spec::new("bzmpop", -5, WRITE.and(BLOCKING), |args| multi_pop(args, 2, true))
        .doc("7.0.0", "Pops members from the first non-empty sorted set, blocking if all are empty")
        .complexity("O(N + log M) with N the number of keys and M the members of the sorted set")
        .keys(&[KeySpec::counted(2, 1, &["RW", "access", "delete"])])
        .not_routed_by_key()
        .syntax("timeout:double numkeys:int key... (where: MIN | MAX) [COUNT count:int]")
        .ordered(Order::PARALLEL),
    Spec::new("zrandmember", -2, READONLY, random)
        .doc("6.2.0", "Returns random members of a sorted set")
        .complexity("O(log N) for each member")
        .tips(&["nondeterministic_output"])
        .keys(READS)
        .syntax("key [options: count:int [WITHSCORES]]"),
    Spec::new("zscan", -3, READONLY, |args| {
        with_key(args, SortedSetCommand::Scan(member_scan(args, Some("NOSCORES"))?))
    })
    .doc("2.8.0", "Iterates over the members and scores of a sorted set with a cursor")
    .complexity("O(1) per call, O(N) for a full iteration")
    .tips(&["nondeterministic_output"])
    .keys(READS)
    .syntax("key cursor:int [MATCH pattern] [COUNT count:int] [NOSCORES]@8.0.0"),
];

fn with_key<'a>(args: Args<'a>, command: SortedSetCommand<'a>) -> Decoded<'a> {
    Ok(Command::SortedSet { key: args.get(1), command })
}

/// Decodes ZADD, and ZINCRBY, which presets the INCR option.
fn add(args: Args<'_>, mut options: AddOptions) -> Decoded<'_> {
    let mut first = 2;
    while let Some(token) = args.try_get(first) {
        match () {
            () if is(token, "NX") => options.only_new = true,
            () if is(token, "XX") => options.only_existing = true,
            () if is(token, "GT") => options.only_higher = true,
            () if is(token, "LT") => options.only_lower = true,
            () if is(token, "CH") => options.counts_changed = true,
            () if is(token, "INCR") => options.increments = true,
            () => break,
        }
        first += 1;
    }
    let pairs = args.slice(first);
    if pairs.is_empty() || !pairs.len().is_multiple_of(2) {
        return Err(CommandError::Syntax);
    }
    let AddOptions { only_new, only_existing, only_higher, only_lower, increments, .. } = options;
    if only_new && only_existing {
        return Err(CommandError::Static(
            "ERR XX and NX options at the same time are not compatible",
        ));
    }
    if only_new && (only_higher || only_lower) || only_higher && only_lower {
        let text = "ERR GT, LT, and/or NX options at the same time are not compatible";
        return Err(CommandError::Static(text));
    }
    if increments && pairs.len() > 2 {
        let text = "ERR INCR option supports a single increment-element pair";
        return Err(CommandError::Static(text));
    }
    with_key(args, SortedSetCommand::Add { options, pairs })
}

/// Decodes ZRANK and ZREVRANK.
fn rank(args: Args<'_>, reversed: bool) -> Decoded<'_> {
    let with_score = ends_with_option(args, 3, "WITHSCORE")?;
    with_key(args, SortedSetCommand::Rank { member: args.get(2), reversed, with_score })
}

/// Parses `key min max`, without options.
fn plain_range(args: Args<'_>, by: RangeBy) -> SortedRange<'_> {
    let (min, max) = (args.get(2), args.get(3));
    SortedRange { by, min, max, reversed: false, offset: 0, count: -1, with_scores: false }
}

/// Parses the range of ZRANGE or ZRANGESTORE, with the bounds at index `at`.
fn range(args: Args<'_>, at: usize, allows_scores: bool) -> Result<SortedRange<'_>, CommandError> {
    let (min, max) = (args.get(at), args.get(at + 1));
    let by = RangeBy::Rank;
    let mut range =
        SortedRange { by, min, max, reversed: false, offset: 0, count: -1, with_scores: false };
    let (mut tokens, mut limited) = (Tokens::new(args, at + 2), false);
    while let Some(token) = tokens.next() {
        match () {
            () if allows_scores && is(token, "WITHSCORES") => range.with_scores = true,
            () if is(token, "LIMIT") && tokens.remaining() > 1 => {
                (range.offset, range.count) = (tokens.integer()?, tokens.integer()?);
                limited = range.count != -1;
            }
            () if is(token, "BYSCORE") => range.by = RangeBy::Score,
            () if is(token, "BYLEX") => range.by = RangeBy::Lex,
            () if is(token, "REV") => range.reversed = true,
            () => return Err(CommandError::Syntax),
        }
    }
    validate_range(range, limited)
}

/// Decodes a legacy range command such as ZRANGEBYSCORE, whose name implies `by` and `reversed`.
fn legacy_range(args: Args<'_>, by: RangeBy, reversed: bool) -> Decoded<'_> {
    let mut range = SortedRange { reversed, ..plain_range(args, by) };
    let (mut tokens, mut limited) = (Tokens::new(args, 4), false);
    while let Some(token) = tokens.next() {
        match () {
            () if is(token, "WITHSCORES") => range.with_scores = true,
            () if is(token, "LIMIT") && tokens.remaining() > 1 => {
                (range.offset, range.count) = (tokens.integer()?, tokens.integer()?);
                limited = range.count != -1;
            }
            () => return Err(CommandError::Syntax),
        }
    }
    with_key(args, SortedSetCommand::Range(validate_range(range, limited)?))
}

/// Rejects conflicting options, and swaps the bounds of a reversed range so that `min` is the
/// lower.
fn validate_range(
    mut range: SortedRange<'_>,
    limited: bool,
) -> Result<SortedRange<'_>, CommandError> {
    if limited && range.by == RangeBy::Rank {
        return Err(CommandError::Static(
            "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
        ));
    }
    if range.with_scores && range.by == RangeBy::Lex {
        return Err(CommandError::Static(
            "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
        ));
    }
    if range.reversed && range.by != RangeBy::Rank {
        std::mem::swap(&mut range.min, &mut range.max);
    }
    Ok(range)
}

/// Decodes ZRANDMEMBER.
fn random(args: Args<'_>) -> Decoded<'_> {
    let with_scores = ends_with_option(args, 3, "WITHSCORES")?;
    let count = optional_signed_count(args.range(0..args.len().min(3)))?;
    with_key(args, SortedSetCommand::Random { count, with_scores })
}
