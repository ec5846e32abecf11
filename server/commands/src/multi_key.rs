//! Multi-key commands within one shard: MGET, MSET, DEL and related commands.
//!
//! They run atomically. Keys are hashed and prefetched in batches, so that their cache misses
//! overlap. If one value of an MSET is too long, no key is written.

use velodrome_collections::Kind;
use velodrome_engine::limits::SEGMENT_LEN_BYTES_MAX;
use velodrome_engine::{Condition, Engine, EngineError, ExpiryUpdate, Key, ValueRef, Write};
use velodrome_protocol::command::{Command, Expiry, Keys, SetCondition};
use velodrome_protocol::resp::Encoder;

use crate::collections::{geo, merges, moves, sort, streams};
use crate::get::{read, write_copied};
use crate::set::item_expiry;
use crate::{
    CommandEffects, ExecContext, bits, hyperloglog, invalid_expire, lcs, transfer,
    write_engine_error,
};

/// Keys that are prefetched together.
const PREFETCH_BATCH_LEN: usize = 32;
/// No value is longer, unless it is large or compressed.
const SHORT_VALUE_LEN_MAX: usize = SEGMENT_LEN_BYTES_MAX / 8;

/// Runs a command whose keys are all on this shard.
///
/// # Panics
/// If the command's route is neither `Route::Keys` nor a single key of such a command.
pub fn on_keys(
    engine: &mut Engine<impl CommandEffects>,
    command: &Command<'_>,
    db: u8,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) {
    let now_ms = ctx.now_ms;
    match command {
        Command::MGet { keys } => get(engine, keys, db, ctx, out),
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
        Command::MSet { pairs } => set(engine, pairs, db, ctx, out),
        Command::MSetEx { pairs, expiry, condition } => {
            set_ex(engine, pairs, (*expiry, *condition), db, ctx, out);
        }
        Command::Rename { keys, nx: if_none } => {
            transfer::rename(engine, keys, *if_none, db, ctx, out);
        }
        Command::Copy { keys, db: to_db, replace } => {
            transfer::copy(engine, keys, (db, *to_db), *replace, ctx, out);
        }
        Command::BitOp { op, keys } => bits::bit_op(engine, *op, keys, db, ctx, out),
        Command::Lcs { keys, lcs } => lcs::run(engine, keys, lcs, db, ctx, out),
        Command::Merge(merge) => merges::run(engine, merge, db, ctx, out),
        Command::ListMove { keys, from, to, .. } => {
            moves::list_move(engine, keys, (*from, *to), db, ctx, out);
        }
        Command::SetMove { keys, member } => {
            moves::member(engine, keys, member, db, ctx, out);
        }
        Command::MultiPop { keys, sorted, end, count, .. } => {
            moves::pop_first(engine, keys, (*sorted, *end, *count), db, ctx, out);
        }
        Command::RangeStore { keys, range } => moves::range(engine, keys, range, db, ctx, out),
        Command::PfCountOrMerge { keys, stores } => {
            hyperloglog::merge(engine, keys, *stores, db, ctx, out);
        }
        Command::GeoSearchStore { keys, search, distances } => {
            geo::store(engine, keys, (search, *distances), db, ctx, out);
        }
        Command::Sort { keys, sort } => sort::run(engine, keys, sort, db, ctx, out),
        Command::ReadStreams(read) => streams::read(engine, read, db, ctx, out),
        _ => unreachable!("the route of {command:?} is not many keys"),
    }
}

/// MGET.
fn get(
    engine: &mut Engine<impl CommandEffects>,
    keys: &Keys<'_>,
    db: u8,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) {
    // Looking up every key twice is only worth it if the values can be too long at all.
    let budget = ctx.result_limit.budget();
    if (has_long_values(engine) || budget.check(keys.len() * SHORT_VALUE_LEN_MAX).is_err())
        && let Err(over) = budget.check(value_lengths(engine, keys, db, ctx.now_ms).1)
    {
        return over.write(out);
    }
    out.array(keys.len());
    for_each_key(engine, keys, db, |engine, key, _| match read(engine, key, ctx) {
        Some(item) if !Kind::is_collection_tag(item.tag) => write_copied(item.value, out),
        _ => out.null(),
    });
}

/// Whether some values are large or compressed.
pub fn has_long_values(engine: &Engine<impl CommandEffects>) -> bool {
    let stats = engine.stats();
    stats.large_bytes + stats.compressed_items > 0
}

/// Returns the uncompressed length of the compressed values among these keys, and the length of all
/// values.
pub fn value_lengths(
    engine: &mut Engine<impl CommandEffects>,
    keys: &Keys<'_>,
    db: u8,
    now_ms: u64,
) -> (usize, usize) {
    let (mut decompressed, mut all) = (0, 0);
    for_each_key(engine, keys, db, |engine, key, _| {
        if let Some(item) =
            engine.peek(key, now_ms).filter(|item| !Kind::is_collection_tag(item.tag))
        {
            let len = item.value.len();
            all += len;
            decompressed += if matches!(item.value, ValueRef::Compressed(_)) { len } else { 0 };
        }
    });
    (decompressed, all)
}

/// MSET.
fn set(
    engine: &mut Engine<impl CommandEffects>,
    pairs: &Keys<'_>,
    db: u8,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) {
    match write_all(engine, pairs, ctx.default_expiry(), db, ctx) {
        Ok(()) => out.ok(),
        Err(error) => write_engine_error(engine, &error, out),
    }
}

/// MSETEX and MSETNX write all keys, or none if the condition does not hold for one of them.
fn set_ex(
    engine: &mut Engine<impl CommandEffects>,
    pairs: &Keys<'_>,
    (expiry, condition): (Expiry, SetCondition<'_>),
    db: u8,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) {
    let Some(item_expiry) = item_expiry(expiry, ctx) else { return invalid_expire("msetex", out) };
    if let Some(required) = required_existing(pairs, condition) {
        let exists = |engine: &mut Engine<_>, key: &Key<'_>| engine.peek(key, ctx.now_ms).is_some();
        if count(engine, pairs, db, exists) != required {
            return out.integer(0);
        }
    }
    match write_all(engine, pairs, item_expiry, db, ctx) {
        Ok(()) => out.integer(1),
        Err(error) => write_engine_error(engine, &error, out),
    }
}

/// How many keys must already exist for MSETNX or MSETEX to write: none for NX, all for XX. `None`
/// if the write is unconditional.
pub fn required_existing(pairs: &Keys<'_>, condition: SetCondition<'_>) -> Option<i64> {
    match condition {
        SetCondition::Nx => Some(0),
        SetCondition::Xx => Some(pairs.len() as i64),
        _ => None,
    }
}

/// Writes an error and returns true if no shard could ever store one of these pairs.
pub fn reject_oversized_pairs(
    engine: &Engine<impl CommandEffects>,
    command: &Command<'_>,
    out: &mut Encoder<'_>,
) -> bool {
    let (Command::MSet { pairs } | Command::MSetEx { pairs, .. }) = command else { return false };
    // Only the shard that owns a key knows how much memory is left for its value.
    let value_len_max = engine.limits().value_len_max;
    let error = pairs.iter().find_map(|(key, value)| {
        let len = value.map_or(0, <[u8]>::len);
        let too_long = (len > value_len_max).then_some(len);
        engine.check(key.len(), too_long.unwrap_or(0)).err()
    });
    error.inspect(|error| write_engine_error(engine, error, out)).is_some()
}

/// Writes every pair, or none if one of them can never be stored.
fn write_all(
    engine: &mut Engine<impl CommandEffects>,
    pairs: &Keys<'_>,
    item_expiry: ExpiryUpdate,
    db: u8,
    ctx: &ExecContext,
) -> Result<(), EngineError> {
    for (key, value) in pairs.iter() {
        engine.check(key.len(), value.map_or(0, <[u8]>::len))?;
    }
    let mut outcome = Ok(());
    for_each_key(engine, pairs, db, |engine, key, value| {
        let value = value.expect("pairs have values");
        let write =
            Write { expiry: item_expiry, condition: Condition::Always, ..Write::plain(value) };
        if let (Ok(()), Err(error)) = (&outcome, engine.set(key, write, ctx.now_ms)) {
            outcome = Err(error);
        }
    });
    outcome
}

/// Counts the keys for which `run` returns true.
fn count<L: CommandEffects>(
    engine: &mut Engine<L>,
    keys: &Keys<'_>,
    db: u8,
    mut run: impl FnMut(&mut Engine<L>, &Key<'_>) -> bool,
) -> i64 {
    let mut count = 0;
    for_each_key(engine, keys, db, |engine, key, _| count += i64::from(run(engine, key)));
    count
}

/// Calls `run` for every key, with its value if there is one, in the order of the request.
fn for_each_key<L: CommandEffects>(
    engine: &mut Engine<L>,
    keys: &Keys<'_>,
    db: u8,
    mut run: impl FnMut(&mut Engine<L>, &Key<'_>, Option<&[u8]>),
) {
    let mut batch = [engine.hasher().key(db, 0, b""); PREFETCH_BATCH_LEN];
    for first in (0..keys.len()).step_by(PREFETCH_BATCH_LEN) {
        let batch = &mut batch[..PREFETCH_BATCH_LEN.min(keys.len() - first)];
        for (entry, index) in batch.iter_mut().zip(first..) {
            let bytes = keys.key(index);
            *entry = engine.hasher().key(db, velodrome_ring::slot(bytes), bytes);
        }
        engine.prefetch(batch.iter());
        for (key, index) in batch.iter().zip(first..) {
            run(engine, key, keys.value(index));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::test_client::{TestClient, check};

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
    fn msetnx_and_msetex_set_all_keys_or_none() {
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
        let mut client = TestClient::new();
        client.check(&[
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
    fn mset_mget_and_del_span_several_prefetch_batches() {
        let mut client = TestClient::new();
        let names: Vec<String> = (0..256).map(|number| format!("k{number}")).collect();
        let pairs: Vec<String> = names.iter().map(|name| format!("{name} {name}")).collect();
        let values: String = names.iter().map(|name| format!(" ${} {name}", name.len())).collect();
        client.check(&[
            (&format!("MSET {}", pairs.join(" ")), "+OK"),
            (&format!("MGET {}", names.join(" ")), &format!("*256{values}")),
            (&format!("DEL {}", names.join(" ")), ":256"),
            ("DBSIZE", ":0"),
        ]);
    }
}
