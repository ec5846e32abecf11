//! Sorted sets: ZADD, ZRANGE and related commands. Union, intersection and difference are in
//! `merges.rs`.

use crate::command::flags::{BLOCKING, DENYOOM, FAST, READONLY, WRITE};
use crate::command::spec::{Arg, KEY, KeySpec, Spec};
use crate::command::words::{Words, integer, is};
use crate::command::{Command, Decoded, Keys, Refused};
use crate::resp::Args;

use super::lists::{End, TIMEOUT, WAITS, count_of, pop_first, pop_or_wait};
use super::sets::{MemberScan, any_count_of, member_scan};

/// A command on a sorted set.
#[derive(Clone, Copy, Debug, PartialEq)]
#[allow(missing_docs, reason = "fields are named in the syntax above each variant")]
pub enum SortedCommand<'a> {
    /// `ZADD key [NX|XX] [GT|LT] [CH] [INCR] (score member)…`
    Add { rules: AddRules, pairs: Args<'a> },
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
pub struct AddRules {
    /// `NX`: only add new members.
    pub only_new: bool,
    /// `XX`: only update existing members.
    pub only_known: bool,
    /// `GT`: update only if the new score is greater.
    pub only_higher: bool,
    /// `LT`: update only if the new score is less.
    pub only_lower: bool,
    /// `CH`: count updated members in the reply, as well as added ones.
    pub counts_changed: bool,
    /// `INCR`: increment the score instead of setting it.
    pub adds: bool,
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
pub struct ScoreLimit {
    /// The score.
    pub score: f64,
    /// Whether the bound is exclusive.
    pub excluded: bool,
}

/// A bound of a lexicographic range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LexLimit<'a> {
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
    pub fn ranks(&self) -> Result<(i64, i64), Refused> {
        Ok((integer(self.min)?, integer(self.max)?))
    }

    /// Parses the bounds as scores.
    ///
    /// # Errors
    /// If either is not a number.
    pub fn scores(&self) -> Result<(ScoreLimit, ScoreLimit), Refused> {
        let limit = |word: &[u8]| {
            let (excluded, number) = match word {
                [b'(', number @ ..] => (true, number),
                number => (false, number),
            };
            // As with `strtod`, an empty string is 0 and an overflow is infinite.
            let number = str::from_utf8(number).unwrap_or("x").trim_ascii_start();
            let score = if number.is_empty() { Ok(0.0) } else { number.parse::<f64>() };
            let score = score.ok().filter(|score| !score.is_nan());
            let score = score.ok_or(Refused::Text("ERR min or max is not a float"))?;
            Ok(ScoreLimit { score, excluded })
        };
        Ok((limit(self.min)?, limit(self.max)?))
    }
}

impl<'a> SortedRange<'a> {
    /// Validates the bounds.
    ///
    /// # Errors
    /// If they are invalid for this kind of range.
    pub fn check(&self) -> Result<(), Refused> {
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
    pub fn members(&self) -> Result<(LexLimit<'a>, LexLimit<'a>), Refused> {
        let limit = |word: &'a [u8]| match word {
            b"-" => Ok(LexLimit::Lowest),
            b"+" => Ok(LexLimit::Highest),
            [b'[', member @ ..] => Ok(LexLimit::Included(member)),
            [b'(', member @ ..] => Ok(LexLimit::Excluded(member)),
            _ => Err(Refused::Text("ERR min or max not valid string range item")),
        };
        Ok((limit(self.min)?, limit(self.max)?))
    }
}

const MEMBER: Arg = Arg::string("member");
const MIN_MAX: &[Arg] = &[KEY, Arg::string("min"), Arg::string("max")];
const WITH_SCORES: Arg = Arg::word("WITHSCORES").optional();
const LIMIT: Arg =
    Arg::block("limit", &[Arg::integer("offset"), Arg::integer("count")]).after("LIMIT").optional();
const SORTBY: Arg =
    Arg::one_of("sortby", &[Arg::word("BYSCORE"), Arg::word("BYLEX")]).optional().since("6.2.0");
const READS: &[KeySpec] = &[KeySpec::one(1, &["RO", "access"])];
const DELETES: &[KeySpec] = &[KeySpec::one(1, &["RW", "delete"])];
const POPS: &[KeySpec] = &[KeySpec::one(1, &["RW", "access", "delete"])];
const RANGE_COSTS: &str = "O(log N + M) with M the members read";

pub(super) const ROWS: &[Spec] = &[
    Spec::new("zadd", -4, WRITE.and(DENYOOM).and(FAST), |args| add(args, AddRules::default()))
        .about("1.2.0", "Adds members to a sorted set, or updates their scores")
        .costs("O(log N) for each member")
        .keys(&[KeySpec::one(1, &["RW", "update"])])
        .args(&[
            KEY,
            Arg::one_of("condition", &[Arg::word("NX"), Arg::word("XX")]).optional().since("3.0.2"),
            Arg::one_of("comparison", &[Arg::word("GT"), Arg::word("LT")])
                .optional()
                .since("6.2.0"),
            Arg::word("CH").optional().since("3.0.2"),
            Arg::word("INCR").optional().since("3.0.2"),
            Arg::block("data", &[Arg::double("score"), MEMBER]).multiple(),
        ]),
    Spec::new("zincrby", 4, WRITE.and(DENYOOM).and(FAST), |args| {
        add(args, AddRules { adds: true, ..AddRules::default() })
    })
    .about("1.2.0", "Increments the score of a sorted set member")
    .costs("O(log N)")
    .keys(&[KeySpec::one(1, &["RW", "access", "update"])])
    .args(&[KEY, Arg::integer("increment"), MEMBER]),
    Spec::new("zrem", -3, WRITE.and(FAST), |args| {
        of(args, SortedCommand::Remove { members: args.slice(2) })
    })
    .about("1.2.0", "Removes members from a sorted set, and the key if none remain")
    .costs("O(log N) for each member")
    .keys(DELETES)
    .args(&[KEY, MEMBER.multiple()]),
    Spec::new("zscore", 3, READONLY.and(FAST), |args| {
        of(args, SortedCommand::Score { member: args.get(2) })
    })
    .about("1.2.0", "Returns the score of a sorted set member")
    .costs("O(log N)")
    .keys(READS)
    .args(&[KEY, MEMBER]),
    Spec::new("zmscore", -3, READONLY.and(FAST), |args| {
        of(args, SortedCommand::Scores { members: args.slice(2) })
    })
    .about("6.2.0", "Returns the scores of one or more sorted set members")
    .costs("O(log N) for each member")
    .keys(READS)
    .args(&[KEY, MEMBER.multiple()]),
    Spec::new("zcard", 2, READONLY.and(FAST), |args| of(args, SortedCommand::Len))
        .about("1.2.0", "Returns the cardinality of a sorted set")
        .keys(&[KeySpec::one(1, &["RO"])])
        .args(&[KEY]),
    Spec::new("zrank", -3, READONLY.and(FAST), |args| rank(args, false))
        .about("2.0.0", "Returns a member's rank, by ascending score")
        .costs("O(log N)")
        .keys(READS)
        .args(&[KEY, MEMBER, Arg::word("WITHSCORE").optional().since("7.2.0")]),
    Spec::new("zrevrank", -3, READONLY.and(FAST), |args| rank(args, true))
        .about("2.0.0", "Returns a member's rank, by descending score")
        .costs("O(log N)")
        .keys(READS)
        .args(&[KEY, MEMBER, Arg::word("WITHSCORE").optional().since("7.2.0")]),
    Spec::new("zcount", 4, READONLY.and(FAST), |args| {
        of(args, SortedCommand::Count(plain(args, RangeBy::Score)))
    })
    .about("2.0.0", "Counts the sorted set members in a score range")
    .costs("O(log N)")
    .keys(READS)
    .args(MIN_MAX),
    Spec::new("zlexcount", 4, READONLY.and(FAST), |args| {
        of(args, SortedCommand::Count(plain(args, RangeBy::Lex)))
    })
    .about("2.8.9", "Counts the sorted set members in a lexicographic range")
    .costs("O(log N)")
    .keys(READS)
    .args(MIN_MAX),
    Spec::new("zrange", -4, READONLY, |args| of(args, SortedCommand::Range(range(args, 2, true)?)))
        .about("1.2.0", "Returns the sorted set members in a rank, score or lexicographic range")
        .costs(RANGE_COSTS)
        .keys(READS)
        .args(&[
            KEY,
            Arg::string("start"),
            Arg::string("stop"),
            SORTBY,
            Arg::word("REV").optional().since("6.2.0"),
            LIMIT.since("6.2.0"),
            WITH_SCORES,
        ]),
    Spec::new("zrangestore", -5, WRITE.and(DENYOOM), |args| {
        let range = range(args, 3, false)?;
        Ok(Command::RangeStore { keys: Keys::plain(args.range(1..3)), range })
    })
    .about("6.2.0", "Stores a range of a sorted set in another key")
    .costs("O(log N + M) with M the members stored")
    .keys(&[KeySpec::one(1, &["OW", "update"]), KeySpec::one(2, &["RO", "access"])])
    .args(&[
        Arg::key("dst", 0),
        Arg::key("src", 1),
        Arg::string("min"),
        Arg::string("max"),
        SORTBY,
        Arg::word("REV").optional(),
        LIMIT,
    ]),
    Spec::new("zrevrange", -4, READONLY, |args| old_range(args, RangeBy::Rank, true))
        .about("1.2.0", "Returns the sorted set members in a rank range, in descending order")
        .costs(RANGE_COSTS)
        .deprecated("6.2.0", "`ZRANGE` with the `REV` argument")
        .keys(READS)
        .args(&[KEY, Arg::integer("start"), Arg::integer("stop"), WITH_SCORES]),
    Spec::new("zrangebyscore", -4, READONLY, |args| old_range(args, RangeBy::Score, false))
        .about("1.0.5", "Returns the sorted set members in a score range")
        .costs(RANGE_COSTS)
        .deprecated("6.2.0", "`ZRANGE` with the `BYSCORE` argument")
        .keys(READS)
        .args(&[KEY, Arg::double("min"), Arg::double("max"), WITH_SCORES.since("2.0.0"), LIMIT]),
    Spec::new("zrevrangebyscore", -4, READONLY, |args| old_range(args, RangeBy::Score, true))
        .about("2.2.0", "Returns the sorted set members in a score range, in descending order")
        .costs(RANGE_COSTS)
        .deprecated("6.2.0", "`ZRANGE` with the `REV` and `BYSCORE` arguments")
        .keys(READS)
        .args(&[KEY, Arg::double("max"), Arg::double("min"), WITH_SCORES, LIMIT]),
    Spec::new("zrangebylex", -4, READONLY, |args| old_range(args, RangeBy::Lex, false))
        .about("2.8.9", "Returns the sorted set members in a lexicographic range")
        .costs(RANGE_COSTS)
        .deprecated("6.2.0", "`ZRANGE` with the `BYLEX` argument")
        .keys(READS)
        .args(&[KEY, Arg::string("min"), Arg::string("max"), LIMIT]),
    Spec::new("zrevrangebylex", -4, READONLY, |args| old_range(args, RangeBy::Lex, true))
        .about("2.8.9", "Returns the members in a lexicographic range, in descending order")
        .costs(RANGE_COSTS)
        .deprecated("6.2.0", "`ZRANGE` with the `REV` and `BYLEX` arguments")
        .keys(READS)
        .args(&[KEY, Arg::string("max"), Arg::string("min"), LIMIT]),
    Spec::new("zremrangebyrank", 4, WRITE, |args| {
        of(args, SortedCommand::RemoveRange(plain(args, RangeBy::Rank)))
    })
    .about("2.0.0", "Removes the sorted set members in a rank range")
    .costs("O(log N + M) with M the members removed")
    .keys(DELETES)
    .args(&[KEY, Arg::integer("start"), Arg::integer("stop")]),
    Spec::new("zremrangebyscore", 4, WRITE, |args| {
        of(args, SortedCommand::RemoveRange(plain(args, RangeBy::Score)))
    })
    .about("1.2.0", "Removes the sorted set members in a score range")
    .costs("O(log N + M) with M the members removed")
    .keys(DELETES)
    .args(MIN_MAX),
    Spec::new("zremrangebylex", 4, WRITE, |args| {
        of(args, SortedCommand::RemoveRange(plain(args, RangeBy::Lex)))
    })
    .about("2.8.9", "Removes the sorted set members in a lexicographic range")
    .costs("O(log N + M) with M the members removed")
    .keys(DELETES)
    .args(MIN_MAX),
    Spec::new("zpopmin", -2, WRITE.and(FAST), |args| {
        of(args, SortedCommand::Pop { end: End::First, count: count_of(args)? })
    })
    .about("5.0.0", "Removes and returns the members with the lowest scores")
    .costs("O(log N) for each member")
    .keys(POPS)
    .args(&[KEY, Arg::integer("count").optional()]),
    Spec::new("zpopmax", -2, WRITE.and(FAST), |args| {
        of(args, SortedCommand::Pop { end: End::Last, count: count_of(args)? })
    })
    .about("5.0.0", "Removes and returns the members with the highest scores")
    .costs("O(log N) for each member")
    .keys(POPS)
    .args(&[KEY, Arg::integer("count").optional()]),
    Spec::new("zmpop", -4, WRITE, |args| pop_first(args, 1, true))
        .about("7.0.0", "Pops members from the first non-empty sorted set")
        .costs("O(N + log M) with N the number of keys and M the members of the sorted set")
        .keys(&[KeySpec::counted(1, 1, &["RW", "access", "delete"])])
        .args(&[
            Arg::integer("numkeys"),
            KEY.multiple(),
            Arg::one_of("where", &[Arg::word("MIN"), Arg::word("MAX")]),
            Arg::integer("count").after("COUNT").optional(),
        ]),
    Spec::new("bzpopmin", -3, WRITE.and(FAST).and(BLOCKING), |args| {
        pop_or_wait(args, End::First, true)
    })
    .about("5.0.0", "Pops the lowest-scored member of the first non-empty sorted set, or blocks")
    .costs("O(N + log M) with N the number of keys and M the members of the sorted set")
    .keys(WAITS)
    .runs_here()
    .args(&[KEY.multiple(), TIMEOUT]),
    Spec::new("bzpopmax", -3, WRITE.and(FAST).and(BLOCKING), |args| {
        pop_or_wait(args, End::Last, true)
    })
    .about("5.0.0", "Pops the highest-scored member of the first non-empty sorted set, or blocks")
    .costs("O(N + log M) with N the number of keys and M the members of the sorted set")
    .keys(WAITS)
    .runs_here()
    .args(&[KEY.multiple(), TIMEOUT]),
    Spec::new("bzmpop", -5, WRITE.and(BLOCKING), |args| pop_first(args, 2, true))
        .about(
            "7.0.0",
            "Pops members from the first non-empty sorted set, blocking if all are empty",
        )
        .costs("O(N + log M) with N the number of keys and M the members of the sorted set")
        .keys(&[KeySpec::counted(2, 1, &["RW", "access", "delete"])])
        .runs_here()
        .args(&[
            TIMEOUT,
            Arg::integer("numkeys"),
            KEY.multiple(),
            Arg::one_of("where", &[Arg::word("MIN"), Arg::word("MAX")]),
            Arg::integer("count").after("COUNT").optional(),
        ]),
    Spec::new("zrandmember", -2, READONLY, random)
        .about("6.2.0", "Returns random members of a sorted set")
        .costs("O(log N) for each member")
        .tips(&["nondeterministic_output"])
        .keys(READS)
        .args(&[KEY, Arg::block("options", &[Arg::integer("count"), WITH_SCORES]).optional()]),
    Spec::new("zscan", -3, READONLY, |args| of(args, SortedCommand::Scan(member_scan(args)?)))
        .about("2.8.0", "Iterates over the members and scores of a sorted set with a cursor")
        .costs("O(1) per call, O(N) for a full iteration")
        .tips(&["nondeterministic_output"])
        .keys(READS)
        .args(&[
            KEY,
            Arg::integer("cursor"),
            Arg::pattern("pattern").after("MATCH").optional(),
            Arg::integer("count").after("COUNT").optional(),
        ]),
];

fn of<'a>(args: Args<'a>, command: SortedCommand<'a>) -> Decoded<'a> {
    Ok(Command::Sorted { key: args.get(1), command })
}

fn add(args: Args<'_>, mut rules: AddRules) -> Decoded<'_> {
    let mut first = 2;
    while let Some(word) = args.try_get(first) {
        match () {
            () if is(word, "NX") => rules.only_new = true,
            () if is(word, "XX") => rules.only_known = true,
            () if is(word, "GT") => rules.only_higher = true,
            () if is(word, "LT") => rules.only_lower = true,
            () if is(word, "CH") => rules.counts_changed = true,
            () if is(word, "INCR") => rules.adds = true,
            () => break,
        }
        first += 1;
    }
    let pairs = args.slice(first);
    if pairs.is_empty() || !pairs.len().is_multiple_of(2) {
        return Err(Refused::Syntax);
    }
    let AddRules { only_new, only_known, only_higher, only_lower, adds, .. } = rules;
    if only_new && only_known {
        return Err(Refused::Text("ERR XX and NX options at the same time are not compatible"));
    }
    if only_new && (only_higher || only_lower) || only_higher && only_lower {
        let text = "ERR GT, LT, and/or NX options at the same time are not compatible";
        return Err(Refused::Text(text));
    }
    if adds && pairs.len() > 2 {
        let text = "ERR INCR option supports a single increment-element pair";
        return Err(Refused::Text(text));
    }
    of(args, SortedCommand::Add { rules, pairs })
}

fn rank(args: Args<'_>, reversed: bool) -> Decoded<'_> {
    let with_score = match args.try_get(3) {
        None => false,
        Some(word) if is(word, "WITHSCORE") && args.len() == 4 => true,
        Some(_) => return Err(Refused::Syntax),
    };
    of(args, SortedCommand::Rank { member: args.get(2), reversed, with_score })
}

/// Parses `key min max`, without options.
fn plain(args: Args<'_>, by: RangeBy) -> SortedRange<'_> {
    let (min, max) = (args.get(2), args.get(3));
    SortedRange { by, min, max, reversed: false, offset: 0, count: -1, with_scores: false }
}

/// Parses the range of ZRANGE or ZRANGESTORE, with the bounds at index `at`.
fn range(args: Args<'_>, at: usize, answers: bool) -> Result<SortedRange<'_>, Refused> {
    let (min, max) = (args.get(at), args.get(at + 1));
    let by = RangeBy::Rank;
    let mut range =
        SortedRange { by, min, max, reversed: false, offset: 0, count: -1, with_scores: false };
    let (mut words, mut limited) = (Words::new(args, at + 2), false);
    while let Some(word) = words.next() {
        match () {
            () if answers && is(word, "WITHSCORES") => range.with_scores = true,
            () if is(word, "LIMIT") && words.left() > 1 => {
                (range.offset, range.count) = (words.integer()?, words.integer()?);
                limited = range.count != -1;
            }
            () if is(word, "BYSCORE") => range.by = RangeBy::Score,
            () if is(word, "BYLEX") => range.by = RangeBy::Lex,
            () if is(word, "REV") => range.reversed = true,
            () => return Err(Refused::Syntax),
        }
    }
    checked(range, limited)
}

/// Decodes a legacy range command such as ZRANGEBYSCORE, whose name implies `by` and `reversed`.
fn old_range(args: Args<'_>, by: RangeBy, reversed: bool) -> Decoded<'_> {
    let mut range = SortedRange { reversed, ..plain(args, by) };
    let (mut words, mut limited) = (Words::new(args, 4), false);
    while let Some(word) = words.next() {
        match () {
            () if is(word, "WITHSCORES") => range.with_scores = true,
            () if is(word, "LIMIT") && words.left() > 1 => {
                (range.offset, range.count) = (words.integer()?, words.integer()?);
                limited = range.count != -1;
            }
            () => return Err(Refused::Syntax),
        }
    }
    of(args, SortedCommand::Range(checked(range, limited)?))
}

/// Rejects conflicting options, and swaps the bounds of a reversed range so that `min` is the
/// lower.
fn checked(mut range: SortedRange<'_>, limited: bool) -> Result<SortedRange<'_>, Refused> {
    if limited && range.by == RangeBy::Rank {
        return Err(Refused::Text(
            "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
        ));
    }
    if range.with_scores && range.by == RangeBy::Lex {
        return Err(Refused::Text(
            "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
        ));
    }
    if range.reversed && range.by != RangeBy::Rank {
        std::mem::swap(&mut range.min, &mut range.max);
    }
    Ok(range)
}

fn random(args: Args<'_>) -> Decoded<'_> {
    let with_scores = match args.try_get(3) {
        None => false,
        Some(word) if is(word, "WITHSCORES") && args.len() == 4 => true,
        Some(_) => return Err(Refused::Syntax),
    };
    let count = any_count_of(args.range(0..args.len().min(3)))?;
    of(args, SortedCommand::Random { count, with_scores })
}
