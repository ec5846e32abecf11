//! INCREX: a counter with bounds and a TTL. A rejected increment changes neither the value nor the TTL.

use bigdecimal::BigDecimal;
use velodrome_engine::{COUNTER_TAG, Engine, ExpiryUpdate, Key, Write};
use velodrome_protocol::command::{BoundedIncrement, Expiry, Increment};
use velodrome_protocol::resp::{Encoder, parse_i64};

use crate::limits::FLOAT_LEN_BYTES_MAX;
use crate::set::item_expiry;
use crate::{
    CommandEffects, ExecContext, Failure, decimal, engine_failure, invalid_expire, object,
};

const CROSSED_BOUNDS: &str = "ERR LBOUND can't be greater than UBOUND";

/// The value after the command, and the increment that was applied; `None` if it was rejected.
type Outcome = (String, Option<String>);

pub(crate) fn run(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    increment: &BoundedIncrement<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let BoundedIncrement { by, saturates, expiry, keeps_ttl } = *increment;
    let is_float = matches!(by, Increment::Float(..));
    let new_expiry = match expiry {
        Expiry::None if !is_float => ctx.default_job_expiry(key.db),
        _ => item_expiry(expiry, ctx).ok_or_else(|| invalid_expire("increx"))?,
    };
    let item = engine.peek(key, ctx.now_ms);
    let has_ttl = item.is_some_and(|item| item.expires_at_ms.is_some());
    let changes_ttl = expiry != Expiry::None && !(keeps_ttl && has_ttl);
    let new_expiry = if changes_ttl || item.is_none() { new_expiry } else { ExpiryUpdate::Keep };
    let value = match item {
        None => b"0".into(),
        // Such a long value cannot be a number, so it is not decompressed.
        Some(item) if item.value.len() > FLOAT_LEN_BYTES_MAX => b"".into(),
        Some(item) => item.value.as_bytes(),
    };
    let (value, applied) = match by {
        Increment::Integer(delta, bounds) => add_integer(&value, delta, bounds, saturates)?,
        Increment::Float(delta, bounds) => add_float(&value, delta, bounds, saturates)?,
    };
    if applied.is_some() {
        let tag = match new_expiry {
            _ if is_float => object::tag_of_sum(&value),
            ExpiryUpdate::Keep if has_ttl => 0,
            ExpiryUpdate::At(_) => 0,
            ExpiryUpdate::Keep | ExpiryUpdate::Never => COUNTER_TAG,
        };
        let write = Write { expiry: new_expiry, tag, ..Write::plain(value.as_bytes()) };
        engine.effects_mut().set_event_names(match (is_float, expiry) {
            (false, Expiry::Persist) if has_ttl => &["incrby", "persist"],
            (true, Expiry::Persist) if has_ttl => &["incrbyfloat", "persist"],
            (false, _) if changes_ttl && expiry != Expiry::Persist => &["incrby", "expire"],
            (true, _) if changes_ttl && expiry != Expiry::Persist => &["incrbyfloat", "expire"],
            (false, _) => &["incrby"],
            (true, _) => &["incrbyfloat"],
        });
        let written = engine.set(key, write, ctx.now_ms);
        engine.effects_mut().set_event_names(&[]);
        written.map_err(|error| engine_failure(engine, &error))?;
    }
    out.array(2);
    for number in [&value, applied.as_deref().unwrap_or("0")] {
        match parse_i64(number.as_bytes()).filter(|_| !is_float) {
            Some(integer) => out.integer(integer),
            None if out.is_resp3() => out.encoded(format!(",{number}\r\n").as_bytes()),
            None => out.bulk_str(number),
        }
    }
    Ok(())
}

fn add_integer(
    value: &[u8],
    delta: i64,
    [lower, upper]: [i64; 2],
    saturates: bool,
) -> Result<Outcome, &'static str> {
    if lower > upper {
        return Err(CROSSED_BOUNDS);
    }
    let value = parse_i64(value).ok_or("ERR value is not an integer or out of range")?;
    let bounded = value.saturating_add(delta).clamp(lower, upper);
    if !saturates && value.checked_add(delta) != Some(bounded) {
        return Ok((value.to_string(), None));
    }
    let applied = bounded.checked_sub(value).ok_or("ERR applied increment would overflow")?;
    Ok((bounded.to_string(), Some(applied.to_string())))
}

fn add_float(
    value: &[u8],
    delta: &[u8],
    [lower, upper]: [&[u8]; 2],
    saturates: bool,
) -> Result<Outcome, &'static str> {
    let delta = decimal::parse(delta).map_err(|_| "ERR Increment is not a valid float")?;
    let delta = delta.ok_or("ERR BYFLOAT increment cannot be Infinity")?;
    let lower = decimal::parse_clamped(lower).map_err(|_| "ERR LBOUND is not a valid float")?;
    let upper = decimal::parse_clamped(upper).map_err(|_| "ERR UBOUND is not a valid float")?;
    if lower > upper {
        return Err(CROSSED_BOUNDS);
    }
    let value = decimal::parse(value).map_err(|_| "ERR value is not a valid float")?;
    let value = value.ok_or("ERR increment would produce NaN or Infinity")?;
    let (sum, text) = (&value + delta, |number: &BigDecimal| number.normalized().to_plain_string());
    let bounded = (&sum).clamp(&lower, &upper);
    if !saturates && *bounded != sum {
        return Ok((text(&value), None));
    }
    Ok((text(bounded), Some(text(&(bounded - value)))))
}
