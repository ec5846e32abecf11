//! GET and related commands.
//!
//! A large value is sent zero-copy if it is the whole reply and the command runs outside of EXEC.

use std::sync::Arc;

use velodrome_collections::Kind;
use velodrome_engine::{Engine, Item, Key, Refused, ValueRef};
use velodrome_protocol::command::Expiry;
use velodrome_protocol::resp::Encoder;

use crate::collections::{self, Found};
use crate::deadline::left_ms;
use crate::set::version_text;
use crate::{Listener, Moment, Tail, clamped, invalid_expire, refuse};

/// Looks up a key for a client's read.
#[inline]
pub(crate) fn read<'e>(
    engine: &'e mut Engine<impl Listener>,
    key: &Key<'_>,
    moment: &Moment,
) -> Option<Item<'e>> {
    if moment.no_touch { engine.peek(key, moment.now_ms) } else { engine.get(key, moment.now_ms) }
}

/// Writes a value. A large one is returned instead, to be sent without copying.
#[inline(always)]
pub(crate) fn value(value: ValueRef<'_>, out: &mut Encoder<'_>) -> Option<Tail> {
    match value {
        ValueRef::Inline(bytes) => {
            out.bulk(bytes);
            None
        }
        ValueRef::Large(large) => {
            out.bulk_header(large.len());
            out.bulk_end();
            Some(Tail { value: Arc::clone(large), after: 2 })
        }
        ValueRef::Packed(_) | ValueRef::Collection(_) => {
            copied(value, out);
            None
        }
    }
}

/// Writes a value into the reply, even a large one.
#[inline]
pub(crate) fn copied(value: ValueRef<'_>, out: &mut Encoder<'_>) {
    match value {
        ValueRef::Inline(bytes) => out.bulk(bytes),
        other => out.bulk_with(other.len(), |bytes| other.append_to(bytes)),
    }
}

#[inline]
pub(crate) fn get(
    engine: &mut Engine<impl Listener>,
    key: &Key<'_>,
    moment: &Moment,
    out: &mut Encoder<'_>,
) -> Option<Tail> {
    match read(engine, key, moment) {
        Some(item) if Kind::is_any(item.tag) => {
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

/// MGET of one key after its array header. A key of another type counts as missing.
pub(crate) fn get_if_string(
    engine: &mut Engine<impl Listener>,
    key: &Key<'_>,
    moment: &Moment,
    out: &mut Encoder<'_>,
) -> Option<Tail> {
    match read(engine, key, moment).filter(|item| !Kind::is_any(item.tag)) {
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
    engine: &mut Engine<impl Listener>,
    key: &Key<'_>,
    moment: &Moment,
    out: &mut Encoder<'_>,
) -> Option<Tail> {
    let Some(item) = read(engine, key, moment) else {
        out.null_array();
        return None;
    };
    out.array(4);
    version_text(item.version, out);
    out.integer(left_ms(item.deadline_ms, moment.now_ms));
    let Some(kind) = Kind::of(item.tag) else {
        out.integer(item.client_flags.into());
        return value(item.value, out);
    };
    if let Ok(found) = Found::of(Some(item), kind, 0).map(|found| found.at(moment)) {
        let flags = match found.view().next_deadline_ms() {
            Some(_) => collections::FIELDS_EXPIRE,
            None => collections::flags_of(kind),
        };
        out.integer(flags.into());
        collections::all(&found.view(), out);
    }
    None
}

pub(crate) fn get_del(
    engine: &mut Engine<impl Listener>,
    key: &Key<'_>,
    moment: &Moment,
    out: &mut Encoder<'_>,
) -> Option<Tail> {
    let tail = get(engine, key, moment, out);
    engine.delete(key, moment.now_ms);
    tail
}

/// GETEX changes the TTL before it writes the value, because the change can fail.
pub(crate) fn get_ex(
    engine: &mut Engine<impl Listener>,
    key: &Key<'_>,
    expiry: Option<Expiry>,
    moment: &Moment,
    out: &mut Encoder<'_>,
) -> Option<Tail> {
    if engine.peek(key, moment.now_ms).is_none() {
        return get(engine, key, moment, out);
    }
    let Some(expiry) = expiry else {
        refuse(engine, &Refused::NotAnInteger, out);
        return None;
    };
    let deadline_ms = match moment.deadline_of(expiry) {
        Ok(deadline_ms) if expiry.is_positive() => deadline_ms,
        _ => {
            invalid_expire("getex", out);
            return None;
        }
    };
    let redated = match deadline_ms {
        Some(deadline_ms) if moment.is_past(deadline_ms) => {
            return get_del(engine, key, moment, out);
        }
        Some(deadline_ms) => engine.redate(key, Some(clamped(deadline_ms as u64)), moment.now_ms),
        None if expiry == Expiry::Persist => engine.redate(key, None, moment.now_ms),
        None => Ok(true),
    };
    if let Err(refused) = redated {
        refuse(engine, &refused, out);
        return None;
    }
    get(engine, key, moment, out)
}

pub(crate) fn len(
    engine: &mut Engine<impl Listener>,
    key: &Key<'_>,
    moment: &Moment,
    out: &mut Encoder<'_>,
) {
    out.integer(read(engine, key, moment).map_or(0, |item| item.value.len() as i64));
}

pub(crate) fn range(
    engine: &mut Engine<impl Listener>,
    key: &Key<'_>,
    start: i64,
    end: i64,
    moment: &Moment,
    out: &mut Encoder<'_>,
) {
    let Some(item) = read(engine, key, moment) else { return out.bulk(b"") };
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
    between(start, end, len)
}

/// Like `bounds`, for BITPOS, which clamps an end before the first byte to the first byte.
pub(crate) fn between(start: i64, end: i64, len: usize) -> std::ops::Range<usize> {
    let len = len as i64;
    if len == 0 {
        return 0..0;
    }
    let from_start = |at: i64| if at < 0 { at.saturating_add(len).max(0) } else { at };
    let (first, last) = (from_start(start), from_start(end).min(len - 1));
    if first > last { 0..0 } else { first as usize..last as usize + 1 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conversation::check;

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
