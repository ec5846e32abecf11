//! Counters: INCR, DECR, INCRBYFLOAT.
//!
//! These commands keep the key's TTL. On an error the value is unchanged.

use velodrome_engine::{Engine, EngineError, ExpiryUpdate, Key, Write, is_string_tag};
use velodrome_protocol::resp::Encoder;

use crate::decimal::{self, SumError};
use crate::limits::FLOAT_LEN_BYTES_MAX;
use crate::patch::with_expiry_if_new;
use crate::{CommandEffects, ExecContext, object, write_engine_error};
use crate::{Failure, collections, engine_failure};

/// INCR, DECR, INCRBY and DECRBY.
#[inline]
pub(crate) fn add(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    delta: i64,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) {
    let increment = |engine: &mut Engine<_>| engine.increment(key, delta, ctx.now_ms);
    match with_expiry_if_new(engine, key, ctx.default_job_expiry(key.db), ctx, increment) {
        Ok(sum) => out.integer(sum),
        Err(error) => write_increment_error(engine, key, &error, ctx, out),
    }
}

/// A collection never parses as a number, so the type is checked only on this error path.
#[cold]
fn write_increment_error(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    error: &EngineError,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) {
    engine.touch_for_write(key);
    match engine.peek(key, ctx.now_ms) {
        Some(item) if !is_string_tag(item.tag) => collections::wrong_type(out),
        _ => write_engine_error(engine, error, out),
    }
}

/// INCRBYFLOAT.
pub(crate) fn add_float(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    delta: &[u8],
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let now_ms = ctx.now_ms;
    let (sum, expiry) = match engine.peek(key, now_ms) {
        // Such a long value cannot be a number, so it is not decompressed.
        Some(item) if item.value.len() > FLOAT_LEN_BYTES_MAX => {
            (Err(SumError::NotANumber), ExpiryUpdate::Keep)
        }
        Some(item) => (decimal::sum(&item.value.as_bytes(), delta), ExpiryUpdate::Keep),
        None => (decimal::sum(b"0", delta), ctx.default_expiry()),
    };
    let sum = sum.map_err(|error| match error {
        SumError::NotANumber => "ERR value is not a valid float",
        SumError::Infinite => "ERR increment would produce NaN or Infinity",
    })?;
    let write = Write { expiry, tag: object::tag_of_sum(&sum), ..Write::plain(sum.as_bytes()) };
    engine.set(key, write, now_ms).map_err(|error| engine_failure(engine, &error))?;
    out.bulk_str(&sum);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::FLOAT_LEN_BYTES_MAX;
    use crate::test_client::check;

    #[test]
    fn integers_are_incremented() {
        check(&[
            ("INCR k", ":1"),
            ("INCRBY k 41", ":42"),
            ("DECR k", ":41"),
            ("DECRBY k 50", ":-9"),
            ("GET k", "$2 -9"),
            ("SET k 9223372036854775807", "+OK"),
            ("INCR k", "-ERR increment or decrement would overflow"),
            ("GET k", "$19 9223372036854775807"),
            ("SET k -9223372036854775808", "+OK"),
            ("DECR k", "-ERR increment or decrement would overflow"),
            ("SET k text", "+OK"),
            ("INCR k", "-ERR value is not an integer or out of range"),
            ("SET k \" 11\"", "+OK"),
            ("INCR k", "-ERR value is not an integer or out of range"),
            ("SET k 01", "+OK"),
            ("INCR k", "-ERR value is not an integer or out of range"),
            ("SET k 5 EX 100", "+OK"),
            ("INCR k", ":6"),
            ("TTL k", ":100"),
            ("INCRBY k 1.5", "-ERR value is not an integer or out of range"),
        ]);
    }

    #[test]
    fn floats_are_added_in_decimal() {
        check(&[
            ("INCRBYFLOAT k 1", "$1 1"),
            ("INCRBYFLOAT k 0.25", "$4 1.25"),
            ("SET k 10.50", "+OK"),
            ("INCRBYFLOAT k 0.1", "$4 10.6"),
            ("INCRBYFLOAT k -5", "$3 5.6"),
            ("SET k 5.0e3", "+OK"),
            ("INCRBYFLOAT k 2.0e2", "$4 5200"),
            ("SET k 0.1", "+OK"),
            ("INCRBYFLOAT k 0.2", "$3 0.3"),
            ("SET k 1", "+OK"),
            ("INCRBYFLOAT k 123456789012345678", "$18 123456789012345679"),
            ("INCRBYFLOAT k 0x1", "$18 123456789012345680"),
            ("SET k 1", "+OK"),
            ("INCRBYFLOAT k -1.1", "$4 -0.1"),
            ("SET k 17179869184", "+OK"),
            ("INCRBYFLOAT k 1.5", "$13 17179869185.5"),
            ("SET k text EX 10", "+OK"),
            ("INCRBYFLOAT k 1", "-ERR value is not a valid float"),
            ("INCRBYFLOAT k nan", "-ERR value is not a valid float"),
            ("SET k 1 EX 10", "+OK"),
            ("INCRBYFLOAT k 1", "$1 2"),
            ("TTL k", ":10"),
            ("SET k inf", "+OK"),
            ("INCRBYFLOAT k 1", "-ERR increment would produce NaN or Infinity"),
            (&format!("SET k {}", "0".repeat(FLOAT_LEN_BYTES_MAX)), "+OK"),
            ("INCRBYFLOAT k 1.5", "$3 1.5"),
            (&format!("SET k {}", "0".repeat(FLOAT_LEN_BYTES_MAX + 1)), "+OK"),
            ("INCRBYFLOAT k 1.5", "-ERR value is not a valid float"),
        ]);
    }
}
