//! APPEND and SETRANGE: values changed in place.

use velodrome_engine::{Engine, EngineError, ExpiryUpdate, Key};

use crate::{CommandEffects, ExecContext, Failure, TOO_LONG, engine_failure, object};

/// APPEND. Returns the new length, as [`set_range`] does.
pub(crate) fn append(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    tail: &[u8],
    ctx: &ExecContext,
) -> Result<i64, Failure> {
    let found = engine.peek(key, ctx.now_ms);
    let tag = found.map_or(0, |item| object::tag_of_patched(item.value.len() + tail.len()));
    let append = |engine: &mut Engine<_>| engine.append(key, tail, tag, ctx.now_ms);
    Ok(with_default_ttl(engine, key, ctx, append)? as i64)
}

/// SETRANGE fills a gap after the old end with zeros. Writing nothing does not create the key.
pub(crate) fn set_range(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    offset: u64,
    patch: &[u8],
    ctx: &ExecContext,
) -> Result<i64, Failure> {
    let old_len = engine.peek(key, ctx.now_ms).map_or(0, |item| item.value.len());
    if patch.is_empty() {
        return Ok(old_len as i64);
    }
    let len_max = engine.limits().value_len_max as u64;
    if offset.checked_add(patch.len() as u64).is_none_or(|len| len > len_max) {
        return Err(TOO_LONG.into());
    }
    let offset = offset as usize;
    let tag = object::tag_of_patched(old_len.max(offset + patch.len()));
    let set = |engine: &mut Engine<_>| engine.set_range(key, offset, patch, tag, ctx.now_ms);
    Ok(with_default_ttl(engine, key, ctx, set)? as i64)
}

/// Runs a change that may create its key, which then gets the default TTL.
#[inline]
pub(crate) fn with_default_ttl<T, L: CommandEffects>(
    engine: &mut Engine<L>,
    key: &Key<'_>,
    ctx: &ExecContext,
    apply: impl FnOnce(&mut Engine<L>) -> Result<T, EngineError>,
) -> Result<T, Failure> {
    let changed = with_expiry_if_new(engine, key, ctx.default_expiry(), ctx, apply);
    changed.map_err(|error| engine_failure(engine, &error))
}

/// Runs a change that may create its key, which then gets `expiry`. Without memory for the expiry
/// time, it deletes the key and fails.
#[inline]
pub(crate) fn with_expiry_if_new<T, L: CommandEffects>(
    engine: &mut Engine<L>,
    key: &Key<'_>,
    expiry: ExpiryUpdate,
    ctx: &ExecContext,
    apply: impl FnOnce(&mut Engine<L>) -> Result<T, EngineError>,
) -> Result<T, EngineError> {
    let creates = expiry != ExpiryUpdate::Never && engine.peek(key, ctx.now_ms).is_none();
    let changed = apply(engine)?;
    if creates
        && let ExpiryUpdate::At(expires_at_ms) = expiry
        && let Err(error) = engine.set_expiry(key, Some(expires_at_ms), ctx.now_ms)
    {
        engine.delete(key, ctx.now_ms);
        return Err(error);
    }
    Ok(changed)
}

#[cfg(test)]
mod tests {
    use crate::test_client::check;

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
