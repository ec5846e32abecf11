//! Multi-key commands within one shard: MGET, MSET, DEL and related commands.
//!
//! They run atomically. Keys are hashed and prefetched in batches, so that their cache misses
//! overlap. If one value of an MSET is too long, no key is written.

use velodrome_collections::Kind;
use velodrome_engine::limits::SEGMENT_LEN_BYTES_MAX;
use velodrome_engine::{Condition, Deadline, Engine, Key, Refused, ValueRef, Write};
use velodrome_protocol::command::{Command, Expiry, Keys, SetCondition};
use velodrome_protocol::resp::Encoder;

use crate::collections::{geo, merges, moves, sort, streams};
use crate::get::{copied, read};
use crate::set::deadline;
use crate::{Listener, Moment, bits, invalid_expire, lcs, refuse, transfer, unique};

/// Keys that are prefetched together.
const GROUP_LEN: usize = 32;
/// No value is longer, unless it is large or compressed.
const SHORT_VALUE_LEN_MAX: usize = SEGMENT_LEN_BYTES_MAX / 8;

/// Runs a command whose keys are all on this shard.
///
/// # Panics
/// If the command's route is neither `Route::Keys` nor a single key of such a command.
pub fn on_keys(
    engine: &mut Engine<impl Listener>,
    command: &Command<'_>,
    db: u8,
    moment: &Moment,
    out: &mut Encoder<'_>,
) {
    let now_ms = moment.now_ms;
    match command {
        Command::MGet { keys } => get(engine, keys, db, moment, out),
        Command::Del { keys } => {
            let deleted = count(engine, keys, db, |engine, key| engine.delete(key, now_ms));
            out.integer(deleted);
        }
        Command::Exists { keys } => {
            let found = count(engine, keys, db, |engine, key| engine.peek(key, now_ms).is_some());
            out.integer(found);
        }
        Command::Touch { keys } => {
            out.integer(count(engine, keys, db, |engine, key| engine.touch(key, now_ms)));
        }
        Command::MSet { pairs } => set(engine, pairs, db, moment, out),
        Command::MSetEx { pairs, expiry, condition } => {
            set_ex(engine, pairs, (*expiry, *condition), db, moment, out);
        }
        Command::Rename { keys, if_none } => {
            transfer::rename(engine, keys, *if_none, db, moment, out);
        }
        Command::Copy { keys, db: to_db, replace } => {
            transfer::copy(engine, keys, (db, *to_db), *replace, moment, out);
        }
        Command::BitOp { op, keys } => bits::operate(engine, *op, keys, db, moment, out),
        Command::Lcs { keys, lcs } => lcs::of_keys(engine, keys, lcs, db, moment, out),
        Command::Merge(merge) => merges::run(engine, merge, db, moment, out),
        Command::MoveElement { keys, from, to, .. } => {
            moves::element(engine, keys, (*from, *to), db, moment, out);
        }
        Command::MoveMember { keys, member } => {
            moves::member(engine, keys, member, db, moment, out);
        }
        Command::PopFirst { keys, sorted, end, count, .. } => {
            moves::first(engine, keys, (*sorted, *end, *count), db, moment, out);
        }
        Command::RangeStore { keys, range } => moves::range(engine, keys, range, db, moment, out),
        Command::CountUnique { keys, stores } => {
            unique::merge(engine, keys, *stores, db, moment, out);
        }
        Command::StorePlaces { keys, search, distances } => {
            geo::store(engine, keys, (search, *distances), db, moment, out);
        }
        Command::Sort { keys, sort } => sort::run(engine, keys, sort, db, moment, out),
        Command::ReadStreams(read) => streams::read(engine, read, db, moment, out),
        _ => unreachable!("the route of {command:?} is not many keys"),
    }
}

fn get(
    engine: &mut Engine<impl Listener>,
    keys: &Keys<'_>,
    db: u8,
    moment: &Moment,
    out: &mut Encoder<'_>,
) {
    // Looking up every key twice is only worth it if the values can be too long at all.
    let budget = moment.result_limit.budget();
    if (has_long_values(engine) || budget.check(keys.len() * SHORT_VALUE_LEN_MAX).is_err())
        && let Err(over) = budget.check(lengths(engine, keys, db, moment.now_ms).1)
    {
        return over.write(out);
    }
    out.array(keys.len());
    each(engine, keys, db, |engine, key, _| match read(engine, key, moment) {
        Some(item) if !Kind::is_any(item.tag) => copied(item.value, out),
        _ => out.null(),
    });
}

/// Whether some values are large or compressed.
pub fn has_long_values(engine: &Engine<impl Listener>) -> bool {
    let stats = engine.stats();
    stats.large_bytes + stats.packed_items > 0
}

/// Returns the uncompressed length of the compressed values among these keys, and the length of all
/// values.
pub fn lengths(
    engine: &mut Engine<impl Listener>,
    keys: &Keys<'_>,
    db: u8,
    now_ms: u64,
) -> (usize, usize) {
    let (mut unpacked, mut all) = (0, 0);
    each(engine, keys, db, |engine, key, _| {
        if let Some(item) = engine.peek(key, now_ms).filter(|item| !Kind::is_any(item.tag)) {
            let len = item.value.len();
            all += len;
            unpacked += if matches!(item.value, ValueRef::Packed(_)) { len } else { 0 };
        }
    });
    (unpacked, all)
}

fn set(
    engine: &mut Engine<impl Listener>,
    pairs: &Keys<'_>,
    db: u8,
    moment: &Moment,
    out: &mut Encoder<'_>,
) {
    match write_all(engine, pairs, moment.default_deadline(), db, moment) {
        Ok(()) => out.ok(),
        Err(refused) => refuse(engine, &refused, out),
    }
}

/// MSETEX and MSETNX write all keys, or none if the condition does not hold for one of them.
fn set_ex(
    engine: &mut Engine<impl Listener>,
    pairs: &Keys<'_>,
    (expiry, condition): (Expiry, SetCondition<'_>),
    db: u8,
    moment: &Moment,
    out: &mut Encoder<'_>,
) {
    let Some(deadline) = deadline(expiry, moment) else { return invalid_expire("msetex", out) };
    if let Some(wanted) = existing(pairs, condition) {
        let exists =
            |engine: &mut Engine<_>, key: &Key<'_>| engine.peek(key, moment.now_ms).is_some();
        if count(engine, pairs, db, exists) != wanted {
            return out.integer(0);
        }
    }
    match write_all(engine, pairs, deadline, db, moment) {
        Ok(()) => out.integer(1),
        Err(refused) => refuse(engine, &refused, out),
    }
}

/// How many of these keys must exist for this condition; `None` if that does not matter.
pub fn existing(pairs: &Keys<'_>, condition: SetCondition<'_>) -> Option<i64> {
    match condition {
        SetCondition::Nx => Some(0),
        SetCondition::Xx => Some(pairs.len() as i64),
        _ => None,
    }
}

/// Writes an error and returns true if no shard could ever store one of these pairs.
pub fn refuse_pairs(
    engine: &Engine<impl Listener>,
    command: &Command<'_>,
    out: &mut Encoder<'_>,
) -> bool {
    let (Command::MSet { pairs } | Command::MSetEx { pairs, .. }) = command else { return false };
    // Only the shard that owns a key knows how much memory is left for its value.
    let value_len_max = engine.limits().value_len_max;
    let refused = pairs.iter().find_map(|(key, value)| {
        let len = value.map_or(0, <[u8]>::len);
        let too_long = (len > value_len_max).then_some(len);
        engine.check(key.len(), too_long.unwrap_or(0)).err()
    });
    refused.inspect(|refused| refuse(engine, refused, out)).is_some()
}

/// Writes every pair, or none if one of them can never be stored.
fn write_all(
    engine: &mut Engine<impl Listener>,
    pairs: &Keys<'_>,
    deadline: Deadline,
    db: u8,
    moment: &Moment,
) -> Result<(), Refused> {
    for (key, value) in pairs.iter() {
        engine.check(key.len(), value.map_or(0, <[u8]>::len))?;
    }
    let mut outcome = Ok(());
    each(engine, pairs, db, |engine, key, value| {
        let value = value.expect("pairs have values");
        let write = Write { deadline, condition: Condition::Always, ..Write::plain(value) };
        if let (Ok(()), Err(refused)) = (&outcome, engine.set(key, write, moment.now_ms)) {
            outcome = Err(refused);
        }
    });
    outcome
}

/// Counts the keys for which `run` returns true.
fn count<L: Listener>(
    engine: &mut Engine<L>,
    keys: &Keys<'_>,
    db: u8,
    mut run: impl FnMut(&mut Engine<L>, &Key<'_>) -> bool,
) -> i64 {
    let mut count = 0;
    each(engine, keys, db, |engine, key, _| count += i64::from(run(engine, key)));
    count
}

/// Calls `run` for every key, with its value if there is one, in the order of the request.
fn each<L: Listener>(
    engine: &mut Engine<L>,
    keys: &Keys<'_>,
    db: u8,
    mut run: impl FnMut(&mut Engine<L>, &Key<'_>, Option<&[u8]>),
) {
    let mut group = [engine.hasher().key(db, 0, b""); GROUP_LEN];
    for first in (0..keys.len()).step_by(GROUP_LEN) {
        let group = &mut group[..GROUP_LEN.min(keys.len() - first)];
        for (place, index) in group.iter_mut().zip(first..) {
            let bytes = keys.key(index);
            *place = engine.hasher().key(db, velodrome_ring::slot(bytes), bytes);
        }
        engine.prefetch(group.iter());
        for (key, index) in group.iter().zip(first..) {
            run(engine, key, keys.value(index));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::conversation::{Conversation, check};

    #[test]
    fn multi_key_commands() {
        check(&[
            ("MSET a 1 b 2 c 3", "+OK"),
            ("MGET a none c", "*3 $1 1 $-1 $1 3"),
            ("EXISTS a a none b", ":3"),
            ("TOUCH a none", ":1"),
            ("TOUCH a", ":1"),
            ("EXISTS a", ":1"),
            ("DEL a a none", ":1"),
            ("UNLINK b c", ":2"),
            ("DEL b", ":0"),
            ("MSET k 1", "+OK"),
            ("MSET k 1 k 2", "+OK"),
            ("MGET k k", "*2 $1 2 $1 2"),
        ]);
    }

    #[test]
    fn all_are_set_or_none() {
        check(&[
            ("MSETNX a 1 b 2", ":1"),
            ("MSETNX b 3 c 4", ":0"),
            ("MGET a b c", "*3 $1 1 $1 2 $-1"),
            ("MSETNX c 5", ":1"),
            ("MSETNX c 6", ":0"),
            ("GET c", "$1 5"),
            ("MSETEX 2 a 7 none 7 XX", ":0"),
            ("MSETEX 2 a 7 b 7 XX EX 10", ":1"),
            ("TTL b", ":10"),
            ("MSETEX 2 a 8 b 8 KEEPTTL", ":1"),
            ("TTL a", ":10"),
            ("MSETEX 1 a 9 NX", ":0"),
            ("MSETEX 1 a 9", ":1"),
            ("TTL a", ":-1"),
            ("MSETEX 1 a 9 PX 9223372036854775807", "-ERR invalid expire time in 'msetex' command"),
            ("MGET a b", "*2 $1 9 $1 8"),
            ("MSETEX 2 a 1 b", "-ERR wrong number of key-value pairs"),
            ("MSETEX 0 a 1", "-ERR invalid numkeys value"),
            ("MSETEX 1 a 1 IFEQ 9", "-ERR syntax error"),
        ]);
    }

    #[test]
    fn an_oversized_reply_is_rejected() {
        let long = "x".repeat(3 << 20);
        let mget = format!("MGET{}", " k".repeat(171));
        let mut conversation = Conversation::new();
        conversation.check(&[
            (&format!("SET k {long}"), "+OK"),
            (
                &mget,
                "-ERR the reply or an intermediate result would exceed 536870912 bytes: ask for \
                 less at a time",
            ),
            ("MGET j k none", &format!("*3 $-1 ${} {long} $-1", long.len())),
        ]);
    }

    #[test]
    fn several_prefetch_batches_run() {
        let mut conversation = Conversation::new();
        let names: Vec<String> = (0..256).map(|number| format!("k{number}")).collect();
        let pairs: Vec<String> = names.iter().map(|name| format!("{name} {name}")).collect();
        let values: String = names.iter().map(|name| format!(" ${} {name}", name.len())).collect();
        conversation.check(&[
            (&format!("MSET {}", pairs.join(" ")), "+OK"),
            (&format!("MGET {}", names.join(" ")), &format!("*256{values}")),
            (&format!("DEL {}", names.join(" ")), ":256"),
            ("DBSIZE", ":0"),
        ]);
    }
}
