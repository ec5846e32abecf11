//! Lists: LPUSH, LRANGE and related commands.

use std::ops::Range;

use velodrome_collections::steps::complete;
use velodrome_collections::{Edits, Kind, Row, View};
use velodrome_engine::{Engine, Key};
use velodrome_protocol::command::{CommandError, End, ListCommand};
use velodrome_protocol::resp::{Encoder, parse_i64};

use super::{
    apply_edits, bulk_or_null, integer_or_null, look_up_for_read, look_up_for_write, pop_rows,
    resolve_range, row_at, write_each,
};
use crate::transfer::NO_KEY;
use crate::{CommandEffects, ExecContext, Failure};

const OUT_OF_RANGE: &str = "ERR index out of range";

/// Runs a single-key list command (LPUSH, LRANGE and so on) and writes its reply.
pub(crate) fn run(
    engine: &mut Engine<impl CommandEffects>,
    command: &ListCommand<'_>,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    if is_read_only(command) {
        return write_reply(&look_up_for_read(engine, key, Kind::List, ctx)?.view(), command, out);
    }
    let found = look_up_for_write(engine, key, Kind::List, ctx)?;
    let (list, mut edits) = (found.view(), Edits::new(Kind::List));
    let len = list.len();
    match command {
        ListCommand::Push { if_exists: true, .. } if len == 0 => out.integer(0),
        ListCommand::Push { end, elements, .. } => {
            for (element, position) in elements.iter().zip(len..) {
                edits.insert(if *end == End::First { 0 } else { position }, element);
            }
            out.integer(len as i64 + elements.len() as i64);
        }
        ListCommand::Pop { end, count } => {
            let popped = count.unwrap_or(1).min(len);
            match count {
                Some(_) if len == 0 => out.null_array(),
                None if len == 0 => out.null(),
                Some(_) => out.array(popped as usize),
                None => {}
            }
            edits = pop_rows(&list, *end, popped, |row| out.bulk(row.name));
        }
        ListCommand::Set { .. } if len == 0 => return Err(NO_KEY.into()),
        ListCommand::Set { index, element } => {
            let position = resolve_index(index, len)?.ok_or(OUT_OF_RANGE)?;
            // Insert first, so that the list is never empty in between.
            edits.insert(position, element);
            edits.cut(position + 1, 1);
            out.ok();
        }
        ListCommand::Trim { start, stop } => {
            let kept = resolve_range(*start, *stop, len);
            if kept.end < len {
                edits.cut(kept.end, len - kept.end);
            }
            if kept.start > 0 {
                edits.cut(0, kept.start);
            }
            out.ok();
            if len > 0 && edits.is_empty() {
                engine.effects_mut().notify(key.db, "ltrim", key.bytes);
            }
        }
        ListCommand::Remove { count, element } => {
            let matches_max = if *count == 0 { usize::MAX } else { count.unsigned_abs() as usize };
            let mut positions = find(&list, element, *count < 0, usize::MAX, 0..matches_max);
            // Remove from the end, so that the remaining positions stay valid.
            positions.sort_unstable();
            positions.iter().rev().for_each(|position| edits.cut(*position, 1));
            out.integer(positions.len() as i64);
        }
        ListCommand::Insert { after, pivot, element } => {
            match list.rows().position(|row| row.name == *pivot) {
                Some(position) => {
                    edits.insert(position as u64 + u64::from(*after), element);
                    out.integer(len as i64 + 1);
                }
                None => out.integer(if len == 0 { 0 } else { -1 }),
            }
        }
        _ => {}
    }
    apply_edits(engine, key, &edits, ctx)
}

pub(crate) fn is_read_only(command: &ListCommand<'_>) -> bool {
    matches!(
        command,
        ListCommand::Len
            | ListCommand::Get { .. }
            | ListCommand::Range { .. }
            | ListCommand::Find { .. }
    )
}

/// Replies to LRANGE.
pub(super) async fn write_range(list: &View<'_>, positions: Range<u64>, out: &mut Encoder<'_>) {
    let len = (positions.end - positions.start) as usize;
    out.array(len);
    write_each(len, list.rows_from(positions.start), out, |row, out| out.bulk(row.name)).await;
}

/// Replies to LLEN, LINDEX, LRANGE and LPOS.
fn write_reply(
    list: &View<'_>,
    command: &ListCommand<'_>,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    match command {
        ListCommand::Len => out.integer(list.len() as i64),
        ListCommand::Get { .. } if list.is_empty() => out.null(),
        ListCommand::Get { index } => {
            let position = resolve_index(index, list.len())?;
            bulk_or_null(position.map(|position| row_at(list, position).name), out);
        }
        ListCommand::Range { start, stop } => {
            complete(write_range(list, resolve_range(*start, *stop, list.len()), out));
        }
        ListCommand::Find { element, rank, count, len_max } => {
            let matches_max = count.map_or(1, |count| if count == 0 { u64::MAX } else { count });
            let scan_limit = if *len_max == 0 { usize::MAX } else { *len_max as usize };
            let skipped = rank.unsigned_abs() as usize - 1;
            let matches = skipped..skipped.saturating_add(matches_max as usize);
            let found = find(list, element, *rank < 0, scan_limit, matches);
            match count {
                Some(_) => {
                    out.array(found.len());
                    found.iter().for_each(|position| out.integer(*position as i64));
                }
                None => integer_or_null(found.first().map(|position| *position as i64), out),
            }
        }
        _ => {}
    }
    Ok(())
}

/// Resolves an index to a position. Negative indexes count from the end.
fn resolve_index(index: &[u8], len: u64) -> Result<Option<u64>, CommandError> {
    let index = parse_i64(index).ok_or(CommandError::NotInteger)?;
    let position = if index < 0 { len as i64 + index } else { index };
    Ok(u64::try_from(position).ok().filter(|position| *position < len))
}

/// The positions of an element among the first `scan_limit`, or the last. `matches` selects some of
/// them, counted from that end.
fn find(
    list: &View<'_>,
    element: &[u8],
    is_from_end: bool,
    scan_limit: usize,
    matches: Range<usize>,
) -> Vec<u64> {
    let position = |(at, row): (u64, Row<'_>)| (row.name == element).then_some(at);
    if is_from_end {
        let rows = (0..list.len()).rev().zip(list.rows_before(list.len())).take(scan_limit);
        rows.filter_map(position).take(matches.end).skip(matches.start).collect()
    } else {
        let rows = (0..).zip(list.rows()).take(scan_limit);
        rows.filter_map(position).take(matches.end).skip(matches.start).collect()
    }
}

#[cfg(test)]
mod tests {
    use crate::test_client::{TestClient, check};

    #[test]
    fn push_and_pop_at_both_ends() {
        check(&[
            ("LLEN l", ":0"),
            ("LPUSHX l a", ":0"),
            ("RPUSH l a b c", ":3"),
            ("LPUSH l x y", ":5"),
            ("LRANGE l 0 -1", "*5 $1 y $1 x $1 a $1 b $1 c"),
            ("LRANGE l -2 9", "*2 $1 b $1 c"),
            ("LRANGE l 3 1", "*0"),
            ("LINDEX l 0", "$1 y"),
            ("LINDEX l -1", "$1 c"),
            ("LINDEX l 5", "$-1"),
            ("LPOP l", "$1 y"),
            ("RPOP l 2", "*2 $1 c $1 b"),
            ("RPUSHX l d", ":3"),
            ("LPOP l 0", "*0"),
            ("LPOP l 9", "*3 $1 x $1 a $1 d"),
            ("EXISTS l", ":0"),
            ("LPOP l", "$-1"),
            ("RPOP l 1", "*-1"),
            ("LPOP l -1", "-ERR value is out of range, must be positive"),
        ]);
    }

    #[test]
    fn lset_linsert_lrem_and_ltrim() {
        check(&[
            ("LSET l 0 x", "-ERR no such key"),
            ("RPUSH l a b a c a", ":5"),
            ("LSET l 1 B", "+OK"),
            ("LSET l -1 A", "+OK"),
            ("LSET l 5 x", "-ERR index out of range"),
            ("LINSERT l BEFORE B x", ":6"),
            ("LINSERT l after B y", ":7"),
            ("LINSERT l AFTER none y", ":-1"),
            ("LINSERT none AFTER a y", ":0"),
            ("LINSERT l BESIDE a y", "-ERR syntax error"),
            ("LRANGE l 0 -1", "*7 $1 a $1 x $1 B $1 y $1 a $1 c $1 A"),
            ("LREM l -1 a", ":1"),
            ("LREM l 0 none", ":0"),
            ("LRANGE l 0 -1", "*6 $1 a $1 x $1 B $1 y $1 c $1 A"),
            ("LTRIM l 1 -2", "+OK"),
            ("LRANGE l 0 -1", "*4 $1 x $1 B $1 y $1 c"),
            ("LTRIM l 5 9", "+OK"),
            ("EXISTS l", ":0"),
            ("RPUSH l a", ":1"),
            ("LSET l 0 b", "+OK"),
            ("LREM l 1 b", ":1"),
            ("TYPE l", "+none"),
        ]);
    }

    #[test]
    fn lpos_finds_positions() {
        check(&[
            ("RPUSH l a b c 1 2 3 c c", ":8"),
            ("LPOS l c", ":2"),
            ("LPOS l none", "$-1"),
            ("LPOS l c RANK 2", ":6"),
            ("LPOS l c RANK -1", ":7"),
            ("LPOS l c COUNT 2", "*2 :2 :6"),
            ("LPOS l c COUNT 0", "*3 :2 :6 :7"),
            ("LPOS l c RANK -1 COUNT 2", "*2 :7 :6"),
            ("LPOS l c COUNT 0 MAXLEN 7", "*2 :2 :6"),
            ("LPOS l none COUNT 2", "*0"),
            ("LPOS l c RANK -9223372036854775807", "$-1"),
            ("LPOS l c COUNT -1", "-ERR COUNT can't be negative"),
        ]);
    }

    #[test]
    fn elements_move_between_lists() {
        check(&[
            ("RPUSH a 1 2 3", ":3"),
            ("LMOVE a b LEFT RIGHT", "$1 1"),
            ("RPOPLPUSH a b", "$1 3"),
            ("LRANGE b 0 -1", "*2 $1 3 $1 1"),
            ("RPUSH a 4 5", ":3"),
            ("LMOVE a a LEFT RIGHT", "$1 2"),
            ("LMOVE a a RIGHT LEFT", "$1 2"),
            ("LMOVE a a LEFT LEFT", "$1 2"),
            ("LRANGE a 0 -1", "*3 $1 2 $1 4 $1 5"),
            ("LMOVE none b LEFT LEFT", "$-1"),
            ("LMPOP 2 none a RIGHT COUNT 2", "*2 $1 a *2 $1 5 $1 4"),
            ("LMPOP 1 none LEFT", "*-1"),
            ("LMPOP 0 none LEFT", "-ERR numkeys should be greater than 0"),
            ("LMOVE a b LEFT LEFT", "$1 2"),
            ("EXISTS a", ":0"),
            ("SET s 1", "+OK"),
            (
                "LMOVE b s LEFT LEFT",
                "-WRONGTYPE Operation against a key holding the wrong kind of value",
            ),
            ("LLEN b", ":3"),
        ]);
    }

    #[test]
    fn a_long_list_is_a_queue() {
        let mut client = TestClient::new();
        for number in 0..5_000 {
            client.check(&[(&format!("RPUSH l job:{number}"), &format!(":{}", number + 1))]);
        }
        client.check(&[
            ("OBJECT ENCODING l", "$9 quicklist"),
            ("LINDEX l 2500", "$8 job:2500"),
            ("LPOS l job:4999", ":4999"),
            ("LTRIM l 10 -11", "+OK"),
        ]);
        for number in 10..4_990 {
            let job = format!("job:{number}");
            client.check(&[("LPOP l", &format!("${} {job}", job.len()))]);
        }
        client.check(&[("EXISTS l", ":0")]);
    }
}
