//! Key expiration: EXPIRE, TTL, PERSIST and related commands.
//!
//! Setting an expiry time in the past deletes the key immediately.

use std::num::NonZeroU64;

use velodrome_engine::{Engine, Item, Key};
use velodrome_protocol::command::{ExpireCondition, Expiry, TimeUnit};

use crate::{CommandEffects, ExecContext, Failure, clamp_expiry, engine_failure, invalid_expire};

/// EXPIRE, PEXPIRE, EXPIREAT and PEXPIREAT. Returns whether the key has changed.
pub(crate) fn expire(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    expiry: Expiry,
    condition: ExpireCondition,
    ctx: &ExecContext,
) -> Result<bool, Failure> {
    let expires_at_ms = ctx.expiry_time(expiry).ok().flatten();
    let expires_at_ms = expires_at_ms.ok_or_else(|| invalid_expire(name(expiry)))?;
    let is_allowed = matches!(condition, ExpireCondition::Always)
        || engine.peek(key, ctx.now_ms).is_some_and(|item| {
            let current_ms = item.expires_at_ms.map(|at| at.get() as i64);
            condition_allows(condition, current_ms, expires_at_ms)
        });
    if !is_allowed {
        return Ok(false);
    }
    if ctx.is_past(expires_at_ms) {
        return Ok(engine.delete(key, ctx.now_ms));
    }
    let changed = engine.set_expiry(key, Some(clamp_expiry(expires_at_ms as u64)), ctx.now_ms);
    changed.map_err(|error| engine_failure(engine, &error))
}

/// The name of the EXPIRE variant that takes this kind of expiry, for error messages.
fn name(expiry: Expiry) -> &'static str {
    match expiry {
        Expiry::Px(_) => "pexpire",
        Expiry::ExAt(_) => "expireat",
        Expiry::PxAt(_) => "pexpireat",
        _ => "expire",
    }
}

/// Whether the condition allows the new expiry time. A key without a TTL counts as having an
/// infinite one.
pub(crate) fn condition_allows(
    condition: ExpireCondition,
    current_ms: Option<i64>,
    new_ms: i64,
) -> bool {
    let later = current_ms.is_some_and(|current_ms| new_ms > current_ms);
    let earlier = current_ms.is_none_or(|current_ms| new_ms < current_ms);
    match condition {
        ExpireCondition::Always => true,
        ExpireCondition::Nx => current_ms.is_none(),
        ExpireCondition::Xx => current_ms.is_some(),
        ExpireCondition::Gt | ExpireCondition::XxGt => later,
        ExpireCondition::Lt => earlier,
        ExpireCondition::XxLt => current_ms.is_some() && earlier,
    }
}

/// TTL and PTTL or, if `absolute`, EXPIRETIME and PEXPIRETIME.
pub(crate) fn ttl(
    item: Option<Item<'_>>,
    unit: TimeUnit,
    absolute: bool,
    ctx: &ExecContext,
) -> i64 {
    let Some(item) = item else { return -2 };
    let Some(expires_at_ms) = item.expires_at_ms else { return -1 };
    let ms = match absolute {
        true => ctx.to_wall_ms(expires_at_ms.get()) as i64,
        false => expires_at_ms.get().saturating_sub(ctx.now_ms) as i64,
    };
    match unit {
        TimeUnit::Milliseconds => ms,
        TimeUnit::Seconds => (ms + 500) / 1000,
    }
}

/// The remaining TTL in milliseconds; -1 if there is none, as in PTTL.
pub(crate) fn remaining_ms(expires_at_ms: Option<NonZeroU64>, now_ms: u64) -> i64 {
    expires_at_ms.map_or(-1, |expires_at_ms| expires_at_ms.get().saturating_sub(now_ms) as i64)
}

pub(crate) fn persist(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    ctx: &ExecContext,
) -> Result<bool, Failure> {
    let has_ttl = engine.peek(key, ctx.now_ms).is_some_and(|item| item.expires_at_ms.is_some());
    let changed = if has_ttl { engine.set_expiry(key, None, ctx.now_ms) } else { Ok(false) };
    changed.map_err(|error| engine_failure(engine, &error))
}

#[cfg(test)]
mod tests {
    use crate::test_client::{START_MS, TestClient, check};

    #[test]
    fn ttls_are_set_and_reported() {
        let at = |ms: u64| format!(":{ms}");
        check(&[
            ("TTL k", ":-2"),
            ("PTTL k", ":-2"),
            ("EXPIRETIME k", ":-2"),
            ("EXPIRE k 10", ":0"),
            ("SET k v", "+OK"),
            ("TTL k", ":-1"),
            ("PEXPIRETIME k", ":-1"),
            ("EXPIRE k 10", ":1"),
            ("TTL k", ":10"),
            ("PEXPIRETIME k", &at(START_MS + 10_000)),
            ("EXPIRETIME k", &at((START_MS + 10_500) / 1000)),
            ("PEXPIRE k 1499", ":1"),
            ("TTL k", ":1"),
            ("PEXPIRE k 1500", ":1"),
            ("TTL k", ":2"),
            ("PERSIST k", ":1"),
            ("PERSIST k", ":0"),
            ("PERSIST none", ":0"),
            (&format!("PEXPIREAT k {}", START_MS + 5), ":1"),
            ("PTTL k", ":5"),
            (&format!("EXPIREAT k {}", START_MS / 1000 + 1), ":1"),
            ("@ 1000", ""),
            ("TTL k", ":-2"),
        ]);
    }

    #[test]
    fn a_wall_clock_step_changes_absolute_times_but_not_ttls() {
        let mut client = TestClient::new();
        client.check(&[("SET before 1 PX 50000", "+OK")]);
        for (ahead_ms, expected) in [(3_600_000, ":1800003650000"), (-3_600_000, ":1799996450000")]
        {
            client.ctx.wall_offset_ms = ahead_ms;
            let end = &expected[1..];
            client.check(&[
                ("PTTL before", ":50000"),
                ("PEXPIRETIME before", expected),
                (&format!("SET k 1 PXAT {end}"), "+OK"),
                ("PTTL k", ":50000"),
                (&format!("PEXPIREAT k {end} GT"), ":0"),
                ("PEXPIRETIME k", expected),
            ]);
        }
    }

    #[test]
    fn an_expiry_time_in_the_past_deletes_the_key() {
        for past in ["EXPIRE k -1", "EXPIRE k 0", "PEXPIREAT k -5", "EXPIREAT k 1"] {
            check(&[("SET k v", "+OK"), (past, ":1"), ("EXISTS k", ":0"), (past, ":0")]);
        }
    }

    #[test]
    fn conditions_compare_with_the_current_expiry_time() {
        check(&[
            ("SET k v", "+OK"),
            ("EXPIRE k 10 XX", ":0"),
            ("EXPIRE k 10 GT", ":0"),
            ("TTL k", ":-1"),
            ("EXPIRE k 10 XX LT", ":0"),
            ("EXPIRE k 10 LT", ":1"),
            ("EXPIRE k 20 NX", ":0"),
            ("EXPIRE k 20 LT", ":0"),
            ("EXPIRE k 10 GT", ":0"),
            ("EXPIRE k 20 GT", ":1"),
            ("EXPIRE k 30 XX GT", ":1"),
            ("EXPIRE k 15 XX LT", ":1"),
            ("TTL k", ":15"),
            ("PERSIST k", ":1"),
            ("EXPIRE k 15 NX", ":1"),
            ("EXPIRE k -1 GT", ":0"),
            ("EXPIRE k -1 LT", ":1"),
            ("EXISTS k", ":0"),
        ]);
    }

    #[test]
    fn an_expiry_time_is_rejected_beyond_64_bits_and_clamped_to_48() {
        let error = |name: &str| format!("-ERR invalid expire time in '{name}' command");
        check(&[
            ("SET k v", "+OK"),
            ("EXPIRE k 9223372036854775807", &error("expire")),
            ("PEXPIRE k 9223372036854775807", &error("pexpire")),
            ("EXPIREAT k 9223372036854775807", &error("expireat")),
            ("EXPIRE k -9223372036854775808", &error("expire")),
            ("PEXPIREAT k 9223372036854775807", ":1"),
            ("PEXPIRETIME k", ":281474976710655"),
        ]);
    }
}
