//! APPEND and SETRANGE: values changed in place.

use velodrome_engine::{Engine, Key, Refused};
use velodrome_protocol::resp::Encoder;

use crate::deadline::date_created;
use crate::{Listener, Moment, object, refuse, too_long};

pub(crate) fn append(
    engine: &mut Engine<impl Listener>,
    key: &Key<'_>,
    tail: &[u8],
    moment: &Moment,
    out: &mut Encoder<'_>,
) {
    let found = engine.peek(key, moment.now_ms);
    let tag = found.map_or(0, |item| object::tag_of_patched(item.value.len() + tail.len()));
    let append = |engine: &mut Engine<_>| engine.append(key, tail, tag, moment.now_ms);
    let len = change(engine, key, moment, append);
    answer(engine, len, out);
}

/// SETRANGE fills a gap after the old end with zeros. Writing nothing does not create the key.
pub(crate) fn set_range(
    engine: &mut Engine<impl Listener>,
    key: &Key<'_>,
    offset: u64,
    part: &[u8],
    moment: &Moment,
    out: &mut Encoder<'_>,
) {
    let old_len = engine.peek(key, moment.now_ms).map_or(0, |item| item.value.len());
    if part.is_empty() {
        return out.integer(old_len as i64);
    }
    let len_max = engine.limits().value_len_max as u64;
    if offset.checked_add(part.len() as u64).is_none_or(|len| len > len_max) {
        return too_long(out);
    }
    let offset = offset as usize;
    let tag = object::tag_of_patched(old_len.max(offset + part.len()));
    let set = |engine: &mut Engine<_>| engine.set_range(key, offset, part, tag, moment.now_ms);
    let len = change(engine, key, moment, set);
    answer(engine, len, out);
}

/// Runs a change that may create its key, which then gets the default TTL.
#[inline]
pub(crate) fn change<T, L: Listener>(
    engine: &mut Engine<L>,
    key: &Key<'_>,
    moment: &Moment,
    apply: impl FnOnce(&mut Engine<L>) -> Result<T, Refused>,
) -> Result<T, Refused> {
    let creates = moment.default_ttl_ms > 0 && engine.peek(key, moment.now_ms).is_none();
    let changed = apply(engine)?;
    if creates {
        date_created(engine, key, moment)?;
    }
    Ok(changed)
}

fn answer(engine: &Engine<impl Listener>, len: Result<usize, Refused>, out: &mut Encoder<'_>) {
    match len {
        Ok(len) => out.integer(len as i64),
        Err(refused) => refuse(engine, &refused, out),
    }
}

#[cfg(test)]
mod tests {
    use crate::conversation::check;

    #[test]
    fn values_grow() {
        check(&[
            ("APPEND k Hello", ":5"),
            ("APPEND k \" World\"", ":11"),
            ("GET k", "$11 Hello World"),
            ("APPEND k \"\"", ":11"),
            ("APPEND none \"\"", ":0"),
            ("EXISTS none", ":1"),
            ("SET k 5 EX 10", "+OK"),
            ("APPEND k 6", ":2"),
            ("TTL k", ":10"),
            ("INCR k", ":57"),
        ]);
    }

    #[test]
    fn ranges_are_overwritten_and_padded_with_zeros() {
        check(&[
            ("SET k \"Hello World\"", "+OK"),
            ("SETRANGE k 6 Redis", ":11"),
            ("GET k", "$11 Hello Redis"),
            ("SETRANGE k 6 \"\"", ":11"),
            ("SETRANGE new 3 x", ":4"),
            ("GET new", "$4 \0\0\0x"),
            ("SETRANGE new 6 y", ":7"),
            ("GET new", "$7 \0\0\0x\0\0y"),
            ("SETRANGE none 0 \"\"", ":0"),
            ("EXISTS none", ":0"),
            ("SETRANGE k -1 x", "-ERR offset is out of range"),
            ("SET k 5 EX 10", "+OK"),
            ("SETRANGE k 1 x", ":2"),
            ("TTL k", ":10"),
        ]);
    }
}
