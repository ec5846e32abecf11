//! Sorted sets: ZADD, ZRANGE and related commands.

use std::ops::Range;

use hashbrown::HashMap;
use smallvec::SmallVec;
use velodrome_collections::steps::{self, complete};
use velodrome_collections::{Edits, Kind, Lookup, Row, View};
use velodrome_engine::{Engine, Key};
use velodrome_protocol::command::{
    AddOptions, CommandError, End, LexBound, RangeBy, ScoreBound, SortedRange, SortedSetCommand,
};
use velodrome_protocol::resp::{Encoder, parse_f64};

use super::{
    CollectionRef, Names, apply_edits, count_distinct, look_up_for_read, look_up_for_write,
    pop_rows, random, resolve_range, row_at, scan, write_each,
};
use crate::get::read;
use crate::{CommandEffects, ExecContext, Failure};

const NOT_A_FLOAT: &str = "ERR value is not a valid float";
const NAN_SCORE: &str = "ERR resulting score is not a number (NaN)";

/// Runs a single-key sorted set command (ZADD, ZRANGE and so on) and writes its reply.
pub(crate) fn run(
    engine: &mut Engine<impl CommandEffects>,
    command: &SortedSetCommand<'_>,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    if let SortedSetCommand::Count(range)
    | SortedSetCommand::Range(range)
    | SortedSetCommand::RemoveRange(range) = command
    {
        range.check()?;
    }
    if let SortedSetCommand::Random { count, with_scores } = command {
        return random::run(engine, key, (Kind::Sorted, *count, *with_scores), ctx, out);
    }
    if let SortedSetCommand::Scan(options) = command {
        let (seed, item) = (engine.collection_seed(), read(engine, key, ctx));
        let version = item.map(|item| item.version).unwrap_or_default();
        let found = CollectionRef::of(item, Kind::Sorted, seed)?;
        scan::sorted_set((&found.view(), version), options, out);
        return Ok(());
    }
    if !is_write(command) {
        let found = look_up_for_read(engine, key, Kind::Sorted, ctx)?;
        return write_reply(&found.view(), command, out);
    }
    // Scores are checked before the key.
    let mut scores = SmallVec::<f64, 8>::new();
    if let SortedSetCommand::Add { pairs, .. } = command {
        scores.reserve(pairs.len() / 2);
        for at in (0..pairs.len()).step_by(2) {
            scores.push(parse_f64(pairs.get(at)).ok_or(NOT_A_FLOAT)?);
        }
    }
    let found = look_up_for_write(engine, key, Kind::Sorted, ctx)?;
    let view = found.view();
    let edits = match command {
        SortedSetCommand::Add { options, pairs } => {
            let pairs =
                scores.iter().enumerate().map(|(at, score)| (*score, pairs.get(2 * at + 1)));
            add(&view, *options, pairs, out)?
        }
        SortedSetCommand::Remove { members } => {
            let mut edits = Edits::new(Kind::Sorted);
            let existing: Names<'_> = members.iter().filter(|it| view.get(it).is_some()).collect();
            existing.iter().for_each(|member| edits.remove(member));
            out.integer(count_distinct(&existing));
            edits
        }
        SortedSetCommand::RemoveRange(range) => {
            let (ranks, mut edits) = (ranks(&view, range)?, Edits::new(Kind::Sorted));
            if !ranks.is_empty() {
                edits.cut(ranks.start, ranks.end - ranks.start);
            }
            out.integer((ranks.end - ranks.start) as i64);
            edits
        }
        SortedSetCommand::Pop { end, count } => {
            let popped = count.unwrap_or(1).min(view.len());
            let nested = count.is_some() && out.is_resp3();
            out.array(popped as usize * if nested { 1 } else { 2 });
            pop(&view, *end, popped, nested, out)
        }
        _ => return Ok(()),
    };
    drop(found);
    apply_edits(engine, key, &edits, ctx)
}

pub(crate) fn is_write(command: &SortedSetCommand<'_>) -> bool {
    matches!(
        command,
        SortedSetCommand::Add { .. }
            | SortedSetCommand::Remove { .. }
            | SortedSetCommand::RemoveRange(_)
            | SortedSetCommand::Pop { .. }
    )
}

/// ZPOPMIN and ZPOPMAX: writes `count` members from one end with their scores, each pair as an
/// array if `nested`. Returns the edits that remove them.
pub(crate) fn pop(
    sorted: &View<'_>,
    end: End,
    count: u64,
    nested: bool,
    out: &mut Encoder<'_>,
) -> Edits {
    pop_rows(sorted, end, count, |row| {
        if nested {
            out.array(2);
        }
        out.bulk(row.name);
        out.double(row.score);
    })
}

/// ZADD, ZINCRBY and GEOADD: writes the reply and returns the edits that add or update the members.
pub(super) fn add<'a>(
    sorted: &View<'_>,
    options: AddOptions,
    pairs: impl ExactSizeIterator<Item = (f64, &'a [u8])>,
    out: &mut Encoder<'_>,
) -> Result<Edits, Failure> {
    let (is_single, sorted) = (pairs.len() == 1, Lookup::new(*sorted, pairs.len()));
    let (mut edits, mut added, mut changed) = (Edits::new(Kind::Sorted), 0, 0);
    // A member may be repeated.
    let mut written: HashMap<&[u8], f64> = HashMap::new();
    let mut result = None;
    for (given, member) in pairs {
        let pending_score = written.get(member).copied();
        let old = pending_score.or_else(|| sorted.get(member).map(|row| row.score));
        let score = old.filter(|_| options.increments).map_or(given, |old| old + given);
        if score.is_nan() {
            return Err(NAN_SCORE.into());
        }
        let is_allowed = match old {
            None => !options.only_existing,
            Some(old) => {
                let is_skipped = options.only_new
                    || options.only_higher && score <= old
                    || options.only_lower && score >= old;
                !is_skipped
            }
        };
        if !is_allowed {
            continue;
        }
        result = Some(score);
        added += i64::from(old.is_none());
        if old != Some(score) {
            changed += 1;
            // Adding 0.0 turns -0 into 0.
            edits.put(&Row::scored(member, score + 0.0));
            if !is_single {
                written.insert(member, score);
            }
        }
    }
    match result {
        Some(score) if options.increments => out.double(score),
        None if options.increments => out.null(),
        _ => out.integer(if options.counts_changed { changed } else { added }),
    }
    Ok(edits)
}

/// Replies to a read-only sorted set command, such as ZSCORE, ZRANK, ZCOUNT or ZRANGE.
fn write_reply(
    sorted: &View<'_>,
    command: &SortedSetCommand<'_>,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let write_score = |row: Option<Row<'_>>, out: &mut Encoder<'_>| match row {
        Some(row) => out.double(row.score),
        None => out.null(),
    };
    match command {
        SortedSetCommand::Score { member } => write_score(sorted.get(member), out),
        SortedSetCommand::Scores { members } => {
            out.array(members.len());
            let sorted = Lookup::new(*sorted, members.len());
            sorted.for_each(members.iter(), |row| write_score(row, out));
        }
        SortedSetCommand::Rank { member, reversed, with_score } => match sorted.rank_of(member) {
            None if *with_score => out.null_array(),
            None => out.null(),
            Some((rank, score)) => {
                if *with_score {
                    out.array(2);
                }
                out.integer(if *reversed { sorted.len() - 1 - rank } else { rank } as i64);
                if *with_score {
                    out.double(score);
                }
            }
        },
        SortedSetCommand::Count(range) => out.integer(ranks(sorted, range)?.count() as i64),
        SortedSetCommand::Range(range) => complete(write_range(sorted, range, out)),
        _ => out.integer(sorted.len() as i64),
    }
    Ok(())
}

/// Replies to ZRANGE and its older forms.
pub(super) async fn write_range(sorted: &View<'_>, range: &SortedRange<'_>, out: &mut Encoder<'_>) {
    let ranks = match ranks(sorted, range) {
        Ok(ranks) => ranks,
        Err(error) => return out.error(&error.to_string()),
    };
    let len = (ranks.end - ranks.start) as usize;
    match range.reversed {
        true => write_members(sorted.rows_before(ranks.end), len, range.with_scores, out).await,
        false => write_members(sorted.rows_from(ranks.start), len, range.with_scores, out).await,
    }
}

/// Writes the first `len` members, optionally with their scores.
pub(crate) async fn write_members<'a>(
    rows: impl Iterator<Item = Row<'a>>,
    len: usize,
    with_scores: bool,
    out: &mut Encoder<'_>,
) {
    out.pairs(len, with_scores);
    let write = |row: Row<'a>, out: &mut Encoder<'_>| {
        out.pair(with_scores);
        out.bulk(row.name);
        if with_scores {
            out.double(row.score);
        }
    };
    write_each(len, rows, out, write).await;
}

/// Puts members with their scores in the order of a sorted set.
pub(super) async fn sort_members(members: &mut Vec<(&[u8], f64)>) {
    steps::sort_by(members, |one, other| {
        one.1.total_cmp(&other.1).then_with(|| one.0.cmp(other.0))
    })
    .await;
}

/// Resolves a ZRANGE-style range (by rank, BYSCORE or BYLEX, with REV and LIMIT) to ascending
/// ranks.
pub(crate) fn ranks(
    sorted: &View<'_>,
    range: &SortedRange<'_>,
) -> Result<Range<u64>, CommandError> {
    let len = sorted.len();
    let (start, end) = match range.by {
        RangeBy::Rank => {
            let (start, stop) = range.ranks()?;
            let positions = resolve_range(start, stop, len);
            return Ok(match range.reversed {
                true => len - positions.end..len - positions.start,
                false => positions,
            });
        }
        RangeBy::Score => {
            let (min, max) = range.scores()?;
            let after = |limit: ScoreBound| match limit.score.next_up() {
                above if above > limit.score => sorted.rank(above, b""),
                _ => len,
            };
            let before = |limit: ScoreBound| sorted.rank(limit.score, b"");
            (
                if min.excluded { after(min) } else { before(min) },
                if max.excluded { before(max) } else { after(max) },
            )
        }
        RangeBy::Lex => {
            let (min, max) = range.members()?;
            let (score, last) = (row_at(sorted, 0).score, row_at(sorted, len.max(1) - 1).score);
            let before = |member: &[u8]| match score == last {
                true => sorted.rank(score, member),
                // With differing scores this is meaningful only if the members happen to be in
                // lexicographic order.
                false => lex_lower_bound(sorted, member),
            };
            let after = |member: &[u8]| before(&[member, b"\0"].concat());
            let rank_of_limit = |limit: LexBound<'_>, is_min: bool| match limit {
                LexBound::Lowest => 0,
                LexBound::Highest => len,
                LexBound::Included(member) if is_min => before(member),
                LexBound::Excluded(member) if is_min => after(member),
                LexBound::Included(member) => after(member),
                LexBound::Excluded(member) => before(member),
            };
            (rank_of_limit(min, true), rank_of_limit(max, false))
        }
    };
    if start >= end || range.offset < 0 {
        return Ok(0..0);
    }
    let left = (end - start).saturating_sub(range.offset as u64);
    let count = u64::try_from(range.count).map_or(left, |count| count.min(left));
    Ok(match range.reversed {
        _ if count == 0 => 0..0,
        true => end - range.offset as u64 - count..end - range.offset as u64,
        false => start + range.offset as u64..start + range.offset as u64 + count,
    })
}

/// The rank of the first member not less than this one, assuming lexicographic order.
fn lex_lower_bound(sorted: &View<'_>, member: &[u8]) -> u64 {
    let (mut start, mut end) = (0, sorted.len());
    while start < end {
        let middle = start.midpoint(end);
        match row_at(sorted, middle).name < member {
            true => start = middle + 1,
            false => end = middle,
        }
    }
    start
}

#[cfg(test)]
mod tests {
    use crate::test_client::{TestClient, check};

    #[test]
    fn members_are_ordered_by_score() {
        check(&[
            ("ZADD z 3 c 1 a 2 b", ":3"),
            ("ZADD z 5 a 2 b", ":0"),
            ("ZADD z CH 1 a 2 b 9 d", ":2"),
            ("ZRANGE z 0 -1", "*4 $1 a $1 b $1 c $1 d"),
            ("ZRANGE z 0 1 WITHSCORES", "*4 $1 a $1 1 $1 b $1 2"),
            ("ZREVRANGE z 0 1", "*2 $1 d $1 c"),
            ("ZRANGE z 0 1 REV", "*2 $1 d $1 c"),
            ("ZRANK z c", ":2"),
            ("ZREVRANK z c", ":1"),
            ("ZRANK z c WITHSCORE", "*2 :2 $1 3"),
            ("ZRANK z none", "$-1"),
            ("ZSCORE z d", "$1 9"),
            ("ZMSCORE z a none", "*2 $1 1 $-1"),
            ("ZCARD z", ":4"),
            ("ZINCRBY z 0.5 a", "$3 1.5"),
            ("ZINCRBY z x a", "-ERR value is not a valid float"),
            ("ZREM z a none", ":1"),
            ("ZSCAN z 0", "*2 $1 0 *6 $1 b $1 2 $1 c $1 3 $1 d $1 9"),
            ("ZPOPMIN z", "*2 $1 b $1 2"),
            ("ZPOPMAX z 5", "*4 $1 d $1 9 $1 c $1 3"),
            ("EXISTS z", ":0"),
            ("ZPOPMIN z", "*0"),
        ]);
    }

    #[test]
    fn zadd_conditions() {
        check(&[
            ("ZADD z XX 1 a", ":0"),
            ("ZADD z 5 a", ":1"),
            ("ZADD z NX 6 a 1 b", ":1"),
            ("ZADD z GT CH 4 a 2 b 7 c", ":2"),
            ("ZADD z LT CH 4 a 3 b", ":1"),
            ("ZRANGE z 0 -1 WITHSCORES", "*6 $1 b $1 2 $1 a $1 4 $1 c $1 7"),
            ("ZADD z INCR 2 a", "$1 6"),
            ("ZADD z NX INCR 2 a", "$-1"),
            ("ZADD z NX XX 2 a", "-ERR XX and NX options at the same time are not compatible"),
            (
                "ZADD z NX GT 2 a",
                "-ERR GT, LT, and/or NX options at the same time are not compatible",
            ),
            ("ZADD z x a", "-ERR value is not a valid float"),
            ("ZADD z nan a", "-ERR value is not a valid float"),
            ("ZADD z 1 a 2", "-ERR syntax error"),
            ("ZADD z INCR 1 a 2 b", "-ERR INCR option supports a single increment-element pair"),
            ("ZADD z inf a", ":0"),
            ("ZINCRBY z -inf a", "-ERR resulting score is not a number (NaN)"),
            ("ZSCORE z a", "$3 inf"),
        ]);
    }

    #[test]
    fn ranges_by_rank_score_and_lex() {
        check(&[
            ("ZADD z 1 a 2 b 3 c 4 d 5 e", ":5"),
            ("ZRANGEBYSCORE z 2 4", "*3 $1 b $1 c $1 d"),
            ("ZRANGEBYSCORE z (2 (4", "*1 $1 c"),
            ("ZRANGEBYSCORE z -inf +inf LIMIT 1 2", "*2 $1 b $1 c"),
            ("ZREVRANGEBYSCORE z +inf (2 WITHSCORES LIMIT 0 1", "*2 $1 e $1 5"),
            ("ZRANGE z 4 2 BYSCORE REV LIMIT 1 1", "*1 $1 c"),
            ("ZRANGE z 4 2 BYSCORE REV LIMIT 1 -1", "*2 $1 c $1 b"),
            ("ZCOUNT z (1 5", ":4"),
            ("ZCOUNT z 5 1", ":0"),
            ("ZCOUNT z x 1", "-ERR min or max is not a float"),
            ("ZREMRANGEBYSCORE z 2 3", ":2"),
            ("ZREMRANGEBYRANK z 0 0", ":1"),
            ("ZRANGESTORE y z 0 -1", ":2"),
            ("ZRANGE y 0 -1", "*2 $1 d $1 e"),
            ("ZADD l 0 a 0 b 0 ba 0 c", ":4"),
            ("ZRANGEBYLEX l [b (c", "*2 $1 b $2 ba"),
            ("ZRANGEBYLEX l - +", "*4 $1 a $1 b $2 ba $1 c"),
            ("ZREVRANGEBYLEX l + (b", "*2 $1 c $2 ba"),
            ("ZRANGE l [ba - BYLEX REV", "*3 $2 ba $1 b $1 a"),
            ("ZLEXCOUNT l [a (b", ":1"),
            ("ZLEXCOUNT l a b", "-ERR min or max not valid string range item"),
            ("ZREMRANGEBYLEX l - (c", ":3"),
            (
                "ZRANGE z 0 1 LIMIT 0 1",
                "-ERR syntax error, LIMIT is only supported in combination with either BYSCORE or \
                 BYLEX",
            ),
        ]);
    }

    #[test]
    fn zunion_zinter_zdiff_and_zmpop() {
        check(&[
            ("ZADD a 1 x 2 y", ":2"),
            ("ZADD b 10 y 20 z", ":2"),
            ("SADD s y", ":1"),
            ("ZUNION 2 a b WITHSCORES", "*6 $1 x $1 1 $1 y $2 12 $1 z $2 20"),
            (
                "ZUNION 2 a b WEIGHTS 2 1 AGGREGATE MAX WITHSCORES",
                "*6 $1 x $1 2 $1 y $2 10 $1 z $2 20",
            ),
            ("ZINTER 3 a b s WITHSCORES", "*2 $1 y $2 13"),
            ("ZDIFF 2 a b", "*1 $1 x"),
            ("ZINTERCARD 2 a b", ":1"),
            ("ZUNIONSTORE c 2 a b", ":3"),
            ("ZRANGE c 0 -1", "*3 $1 x $1 y $1 z"),
            ("ZINTERSTORE c 2 a none", ":0"),
            ("EXISTS c", ":0"),
            ("ZDIFFSTORE a 2 a s", ":1"),
            ("ZMPOP 2 none b MAX COUNT 3", "*2 $1 b *2 *2 $1 z $2 20 *2 $1 y $2 10"),
            ("ZUNIONSTORE c 0 a", "-ERR at least 1 input key is needed for 'zunionstore' command"),
            ("ZUNION 2 a b WEIGHTS 1", "-ERR syntax error"),
        ]);
    }

    #[test]
    fn pairs_are_nested_in_resp3() {
        let mut client = TestClient::new();
        client.proto = velodrome_protocol::resp::Proto::Resp3;
        client.check(&[
            ("ZADD z 1 a 2.5 b", ":2"),
            ("ZRANGE z 0 -1 WITHSCORES", "*2 *2 $1 a ,1 *2 $1 b ,2.5"),
            ("ZPOPMIN z", "*2 $1 a ,1"),
            ("ZPOPMAX z 1", "*1 *2 $1 b ,2.5"),
        ]);
    }

    #[test]
    fn ranks_are_correct_in_a_long_sorted_set() {
        let mut client = TestClient::new();
        for number in 0..3_000 {
            let score = number * 7 % 3_000;
            client.check(&[(&format!("ZADD z {score} m{number}"), ":1")]);
        }
        for number in (0..3_000).step_by(17) {
            let rank = number * 7 % 3_000;
            client.check(&[(&format!("ZRANK z m{number}"), &format!(":{rank}"))]);
        }
        client.check(&[
            ("ZCOUNT z 1000 (2000", ":1000"),
            ("ZREMRANGEBYRANK z 0 2989", ":2990"),
            ("ZSCORE z m0", "$-1"),
            ("ZCARD z", ":10"),
        ]);
    }
}
