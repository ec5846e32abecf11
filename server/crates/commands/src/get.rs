//! GET and related commands.
//!
//! A large value is sent zero-copy if it is the whole reply and the command runs outside of EXEC.

use std::sync::Arc;

use velodrome_collections::Kind;
use velodrome_collections::steps::complete;
use velodrome_engine::{Engine, Item, Key, ValueRef, is_packed_tag, is_string_tag};
use velodrome_protocol::command::{CommandError, Expiry};
use velodrome_protocol::resp::Encoder;

use crate::collections::{self, CollectionRef};
use crate::expire::remaining_ms;
use crate::set::write_version;
use crate::types::PackedType;
use crate::{
    CommandEffects, ExecContext, Failure, ZeroCopyValue, clamp_expiry, engine_failure,
    invalid_expire,
};

/// Added to the client flags that GETITEM returns for a packed value.
pub const PACKED_ITEM: i64 = 1 << 32;

/// Looks up a key for a client's read.
#[inline]
pub(crate) fn read<'e>(
    engine: &'e mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    ctx: &ExecContext,
) -> Option<Item<'e>> {
    if ctx.no_touch {
        engine.count_lookup(key, ctx.now_ms);
        return engine.peek(key, ctx.now_ms);
    }
    engine.get(key, ctx.now_ms)
}

/// Writes a value. A large one is returned instead, to be sent without copying.
#[inline(always)]
pub(crate) fn value(value: ValueRef<'_>, out: &mut Encoder<'_>) -> Option<ZeroCopyValue> {
    match value {
        ValueRef::Inline(bytes) => {
            out.bulk(bytes);
            None
        }
        ValueRef::Large(large) => {
            out.bulk_header(large.len());
            out.bulk_end();
            Some(ZeroCopyValue { value: Arc::clone(large), trailing_len: 2 })
        }
        ValueRef::Compressed(_) | ValueRef::Collection(_) => {
            write_copied(value, out);
            None
        }
    }
}

/// Like [`value`], for an item that may be missing.
pub(crate) fn value_or_null(
    item: Option<Item<'_>>,
    out: &mut Encoder<'_>,
) -> Option<ZeroCopyValue> {
    let Some(item) = item else {
        out.null();
        return None;
    };
    value(item.value, out)
}

/// Writes a value into the reply, even a large one.
#[inline]
pub(crate) fn write_copied(value: ValueRef<'_>, out: &mut Encoder<'_>) {
    match value {
        ValueRef::Inline(bytes) => out.bulk(bytes),
        other => out.bulk_with(other.len(), |bytes| other.append_to(bytes)),
    }
}

#[inline]
pub(crate) fn get(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Option<ZeroCopyValue> {
    match read(engine, key, ctx) {
        Some(item) if !is_string_tag(item.tag) => {
            collections::wrong_type(out);
            None
        }
        Some(item) => value(item.value, out),
        None => {
            out.null();
            None
        }
    }
}

/// GETITEM: version, TTL in milliseconds (-1 for none), client flags and value, which for a hash is
/// a map. The value comes last, because a large one is sent without copying.
pub(crate) fn get_item(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Option<ZeroCopyValue> {
    let Some(item) = read(engine, key, ctx) else {
        out.null_array();
        return None;
    };
    let flags = match PackedType::of_tag(item.tag).and_then(|packed| packed.client_flags) {
        Some(flags) => PACKED_ITEM | i64::from(flags),
        None if is_packed_tag(item.tag) => {
            collections::wrong_type(out);
            return None;
        }
        None => item.client_flags.into(),
    };
    out.array(4);
    write_version(item.version, out);
    out.integer(remaining_ms(item.expires_at_ms, ctx.now_ms));
    let Some(kind) = Kind::of(item.tag) else {
        out.integer(flags);
        return value(item.value, out);
    };
    if let Ok(found) = CollectionRef::of(Some(item), kind, 0).map(|found| found.at(ctx)) {
        let flags = match found.view().next_expiry_ms() {
            Some(_) => collections::EXPIRING_HASH_FLAGS,
            None => collections::flags_of(kind),
        };
        out.integer(flags.into());
        complete(collections::write_all_rows(&found.view(), out));
    }
    None
}

/// GETDEL.
pub(crate) fn get_del(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Option<ZeroCopyValue> {
    let tail = get(engine, key, ctx, out);
    engine.delete(key, ctx.now_ms);
    tail
}

/// GETEX changes the TTL before it writes the value, because the change can fail.
pub(crate) fn get_ex(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    expiry: Option<Expiry>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Result<Option<ZeroCopyValue>, Failure> {
    if engine.peek(key, ctx.now_ms).is_none() {
        return Ok(get(engine, key, ctx, out));
    }
    let expiry = expiry.ok_or(CommandError::NotInteger)?;
    let expires_at_ms = ctx.expiry_time(expiry).ok().filter(|_| expiry.is_positive());
    let updated = match expires_at_ms.ok_or_else(|| invalid_expire("getex"))? {
        Some(expires_at_ms) if ctx.is_past(expires_at_ms) => {
            return Ok(get_del(engine, key, ctx, out));
        }
        Some(expires_at_ms) => {
            engine.set_expiry(key, Some(clamp_expiry(expires_at_ms as u64)), ctx.now_ms)
        }
        None if expiry == Expiry::Persist => engine.set_expiry(key, None, ctx.now_ms),
        None => Ok(true),
    };
    updated.map_err(|error| engine_failure(engine, &error))?;
    Ok(get(engine, key, ctx, out))
}

/// GETRANGE.
pub(crate) fn range(item: Option<Item<'_>>, start: i64, end: i64, out: &mut Encoder<'_>) {
    let Some(item) = item else { return out.bulk(b"") };
    let range = bounds(start, end, item.value.len());
    if range.is_empty() {
        return out.bulk(b"");
    }
    out.bulk(&item.value.as_bytes()[range]);
}

/// The bytes from `start` to `end`, both inclusive; negative positions count from the end.
pub(crate) fn bounds(start: i64, end: i64, len: usize) -> std::ops::Range<usize> {
    if start < 0 && end < 0 && start > end {
        return 0..0;
    }
    clamp_range(start, end, len)
}

/// Like `bounds`, for BITPOS, which clamps an end before the first byte to the first byte.
pub(crate) fn clamp_range(start: i64, end: i64, len: usize) -> std::ops::Range<usize> {
    let range = collections::resolve_range(start, end.max(-(len as i64)), len as u64);
    range.start as usize..range.end as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_client::check;

    #[test]
    fn values_are_read() {
        check(&[
            ("GET k", "$-1"),
            ("SET k value", "+OK"),
            ("GET k", "$5 value"),
            ("STRLEN k", ":5"),
            ("STRLEN none", ":0"),
            ("MGET k", "*1 $5 value"),
            ("MGET none", "*1 $-1"),
            ("GETDEL k", "$5 value"),
            ("GETDEL k", "$-1"),
            ("EXISTS k", ":0"),
        ]);
    }

    #[test]
    fn ranges_are_clamped_as_in_redis() {
        check(&[
            ("SET k \"Hello World\"", "+OK"),
            ("GETRANGE k 0 3", "$4 Hell"),
            ("GETRANGE k 0 -1", "$11 Hello World"),
            ("GETRANGE k -4 -1", "$4 orld"),
            ("GETRANGE k 5 3", "$0 "),
            ("GETRANGE k 5 5000", "$6  World"),
            ("GETRANGE k -5000 10000", "$11 Hello World"),
            ("GETRANGE k 0 -100", "$1 H"),
            ("GETRANGE k -1 -100", "$0 "),
            ("GETRANGE k 9223372036854775807 -1", "$0 "),
            ("SUBSTR k 0 1", "$2 He"),
            ("GETRANGE none 0 -1", "$0 "),
        ]);
        for len in 0..6 {
            for (start, end) in [(i64::MIN, i64::MAX), (0, i64::MIN), (i64::MAX, i64::MAX)] {
                assert!(bounds(start, end, len).end <= len);
            }
        }
    }

    #[test]
    fn getex_changes_the_ttl() {
        check(&[
            ("GETEX k EX 10", "$-1"),
            ("SET k v", "+OK"),
            ("GETEX k EX 10", "$1 v"),
            ("PTTL k", ":10000"),
            ("GETEX k", "$1 v"),
            ("PTTL k", ":10000"),
            ("GETEX k PERSIST", "$1 v"),
            ("PTTL k", ":-1"),
            ("GETEX k PXAT 1", "$1 v"),
            ("GET k", "$-1"),
            ("GETEX k EX 9223372036854775", "$-1"),
            ("GETEX k EX 0", "$-1"),
            ("SET k v", "+OK"),
            ("GETEX k EX 0", "-ERR invalid expire time in 'getex' command"),
            ("GETEX k EX 9223372036854775", "-ERR invalid expire time in 'getex' command"),
        ]);
    }

    #[test]
    fn large_values_are_sent_without_copying() {
        let long = "x".repeat(300_000);
        let reply = format!("$300000 {long}");
        check(&[
            (&format!("SET k {long}"), "+OK"),
            ("GET k", &reply),
            ("GETRANGE k 299998 -1", "$2 xx"),
            ("MGET k", &format!("*1 {reply}")),
            ("SET k short GET", &reply),
            ("GET k", "$5 short"),
        ]);
    }
}
