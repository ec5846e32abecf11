//! SET and related commands, DELEX, DELIFEQ and DIGEST.
//!
//! A command that returns the old value must return exactly the one that it replaced.

use velodrome_engine::{
    Condition, Engine, ExpiryUpdate, Item, Key, Stored, Version, Write, is_string_tag,
};
use velodrome_protocol::command::{Expiry, Set, SetCondition, SetReply};
use velodrome_protocol::resp::Encoder;
use xxhash_rust::xxh3::xxh3_64;

use crate::collections;
use crate::get::{read, value_or_null};
use crate::{
    CommandEffects, ExecContext, ZeroCopyValue, clamp_expiry, invalid_expire, write_engine_error,
};

/// SET, SETNX, SETEX, PSETEX and GETSET. Returns a large old value to be sent without copying.
#[inline]
pub(crate) fn set(
    engine: &mut Engine<impl CommandEffects>,
    set: &Set<'_>,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Option<ZeroCopyValue> {
    let Some(item_expiry) = item_expiry(set.expiry, ctx) else {
        let command = match (set.reply, set.expiry) {
            (SetReply::SetExStatus, Expiry::Ex(_)) => "setex",
            (SetReply::SetExStatus, _) => "psetex",
            _ => "set",
        };
        out.error(&invalid_expire(command));
        return None;
    };
    let Some(condition) = condition(engine, set.condition, key, ctx) else {
        collections::wrong_type(out);
        return None;
    };
    let client_flags = set.client_flags;
    let write = Write { expiry: item_expiry, condition, client_flags, ..Write::plain(set.value) };
    if set.reply == SetReply::OldValue {
        return set_returning_old(engine, key, write, ctx, out);
    }
    match engine.set(key, write, ctx.now_ms) {
        Ok(stored) if set.reply == SetReply::Version => write_version_reply(stored, out),
        Ok(Stored::Written { .. }) if set.reply == SetReply::Count => out.integer(1),
        Ok(Stored::Written { .. }) => out.ok(),
        Ok(Stored::Unmet { .. }) if set.reply == SetReply::Count => out.integer(0),
        Ok(Stored::Unmet { .. }) => out.null(),
        Err(error) => write_engine_error(engine, &error, out),
    }
    None
}

/// The item's expiry after a write; `None` if it does not fit into 64 bits.
#[inline]
pub(crate) fn item_expiry(expiry: Expiry, ctx: &ExecContext) -> Option<ExpiryUpdate> {
    match expiry {
        Expiry::None => Some(ctx.default_expiry()),
        Expiry::Persist => Some(ExpiryUpdate::Never),
        Expiry::Keep => Some(ExpiryUpdate::Keep),
        given => {
            let expires_at_ms = ctx.expiry_time(given).ok()??;
            Some(ExpiryUpdate::At(clamp_expiry(expires_at_ms.max(1) as u64)))
        }
    }
}

/// Translates SET's NX, XX or IF* option to the engine's write condition; `None` means WRONGTYPE.
#[inline]
fn condition(
    engine: &mut Engine<impl CommandEffects>,
    condition: SetCondition<'_>,
    key: &Key<'_>,
    ctx: &ExecContext,
) -> Option<Condition> {
    match condition {
        SetCondition::Always => Some(Condition::Always),
        SetCondition::Nx => Some(Condition::Absent),
        SetCondition::Xx => Some(Condition::Present),
        comparison => compare(engine, comparison, key, ctx),
    }
}

/// Evaluates SET's IFEQ, IFNE, IFDEQ, IFDNE or IFVERSION; `None` means WRONGTYPE. Nothing changes
/// before the write, so the result can be expressed as a condition on the key's existence.
#[cold]
#[inline(never)]
fn compare(
    engine: &mut Engine<impl CommandEffects>,
    comparison: SetCondition<'_>,
    key: &Key<'_>,
    ctx: &ExecContext,
) -> Option<Condition> {
    let item = match comparison {
        SetCondition::IfVersion(_) => engine.peek(key, ctx.now_ms),
        _ => read(engine, key, ctx),
    };
    if item.is_some_and(|item| !is_string_tag(item.tag)) {
        return None;
    }
    let is_met = meets_condition(item, comparison)?;
    Some(if is_met == item.is_some() { Condition::Present } else { Condition::Absent })
}

/// Whether an item meets a condition; `None` if its type has no value to compare.
fn meets_condition(item: Option<Item<'_>>, condition: SetCondition<'_>) -> Option<bool> {
    use SetCondition::{Always, IfDigest, IfEq, IfNe, IfNotDigest, IfVersion, Nx, Xx};
    let Some(item) = item else {
        return Some(matches!(condition, Always | Nx | IfNe(_) | IfNotDigest(_)));
    };
    Some(match condition {
        Always | Xx => true,
        Nx => false,
        IfVersion(version) => item.version == Version(version),
        _ if !is_string_tag(item.tag) => return None,
        IfEq(value) => item.value.equals(value),
        IfNe(value) => !item.value.equals(value),
        IfDigest(digest) => xxh3_64(&item.value.as_bytes()) == digest,
        IfNotDigest(digest) => xxh3_64(&item.value.as_bytes()) != digest,
    })
}

/// Replies to SET WITHVERSION: whether the value was stored, and the key's current version.
#[cold]
fn write_version_reply(stored: Stored, out: &mut Encoder<'_>) {
    let (was_written, version) = match stored {
        Stored::Written { version, .. } => (true, Some(version)),
        Stored::Unmet { current } => (false, current),
    };
    out.array(2);
    out.integer(was_written.into());
    match version {
        Some(version) => write_version(version, out),
        None => out.null(),
    }
}

/// Writes a version as text, because JavaScript and Lua round integers of this size.
pub(crate) fn write_version(version: Version, out: &mut Encoder<'_>) {
    out.bulk_str(&version.0.to_string());
}

/// GETSET and SET with GET: replies with the previous value, whether or not the write's condition
/// holds.
fn set_returning_old(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    write: Write<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Option<ZeroCopyValue> {
    let item = read(engine, key, ctx);
    if item.is_some_and(|item| !is_string_tag(item.tag)) {
        collections::wrong_type(out);
        return None;
    }
    let start = out.written_len();
    let old = value_or_null(item, out);
    if let Err(error) = engine.set(key, write, ctx.now_ms) {
        out.bytes().truncate(start);
        write_engine_error(engine, &error, out);
        return None;
    }
    old
}

/// DELEX and DELIFEQ: deletes the key if it meets the condition.
pub(crate) fn delete_if(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    condition: SetCondition<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) {
    match meets_condition(engine.peek(key, ctx.now_ms), condition) {
        Some(met) => out.integer((met && engine.delete(key, ctx.now_ms)).into()),
        None => collections::wrong_type(out),
    }
}

/// DIGEST: replies with the XXH3 hash of a string, in hexadecimal.
pub(crate) fn digest(item: Option<Item<'_>>, out: &mut Encoder<'_>) {
    match item {
        Some(item) => out.bulk_str(&format!("{:016x}", xxh3_64(&item.value.as_bytes()))),
        None => out.null(),
    }
}

#[cfg(test)]
mod tests {
    use velodrome_engine::{Limits, Policy};

    use crate::test_client::{TestClient, check};

    const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

    #[test]
    fn the_oom_error_names_the_limit() {
        let mut client = TestClient::new();
        let limits = Limits { items_max: Some(1), ..*client.engine.limits() };
        client.engine.set_limits(limits).expect("the limits are valid");
        client.engine.set_policy(Policy::NoEviction);
        client.check(&[
            ("SET a 1", "+OK"),
            ("SET b 1", "-OOM command not allowed when there are 'max-items' items."),
        ]);
    }

    #[test]
    fn conditional_writes_and_deletes() {
        check(&[
            ("SET k 1 XX", "$-1"),
            ("SET k 1 NX", "+OK"),
            ("SET k 2 NX", "$-1"),
            ("SET k 2 XX", "+OK"),
            ("GET k", "$1 2"),
            ("SET k 3 IFEQ 1", "$-1"),
            ("SET k 3 IFEQ 2", "+OK"),
            ("SET none 3 IFEQ 2", "$-1"),
            ("SETNX k 4", ":0"),
            ("SETNX new 4", ":1"),
            ("GET k", "$1 3"),
            ("SET k 4 IFNE 3", "$-1"),
            ("SET k 4 IFNE 5", "+OK"),
            ("SET fresh 4 IFNE 5", "+OK"),
            ("DELIFEQ k 3", ":0"),
            ("DELIFEQ k 4", ":1"),
            ("DELIFEQ k 4", ":0"),
            ("DELEX fresh IFNE 4", ":0"),
            ("DELEX fresh IFNE 3", ":1"),
            ("DELEX fresh IFNE 3", ":0"),
        ]);
    }

    /// The digests are those that the reference implementation of XXH3 gives.
    #[test]
    fn conditions_on_digests() {
        check(&[
            ("DIGEST k", "$-1"),
            ("SET k \"\"", "+OK"),
            ("DIGEST k", "$16 2d06800538d394c2"),
            ("SET k 1 IFDEQ 2d06800538d394c3", "$-1"),
            ("SET k 1 IFDEQ 2D06800538D394C2", "+OK"),
            ("SET k 2 IFDNE 2d06800538d394c2", "+OK"),
            ("SET none 2 IFDEQ 2d06800538d394c2", "$-1"),
            ("SET new \"\" IFDNE 2d06800538d394c2", "+OK"),
            ("DELEX new IFDNE 2d06800538d394c2", ":0"),
            ("DELEX new IFDEQ 2d06800538d394c2", ":1"),
            ("DELEX k IFDEQ 2d06", "-ERR a digest must have exactly 16 hexadecimal digits"),
        ]);
    }

    #[test]
    fn ifversion_is_a_compare_and_set() {
        let mut client = TestClient::new();
        let mut version = |request: &str, before: &str| {
            let reply = client.send(request);
            let rest = reply.strip_prefix(before).unwrap_or_else(|| panic!("{request}: {reply}"));
            rest.split(' ').next().expect("a version").to_owned()
        };
        let first = version("SET k 1 WITHVERSION", "*2 :1 $1 ");
        assert_eq!(version("OBJECT VERSION k", "$1 "), first);
        assert_eq!(version("SET k 2 NX WITHVERSION", "*2 :0 $1 "), first);
        let stored = format!("SET k 2 IFVERSION {first} WITHVERSION FLAGS 7 PX 500");
        let second = version(&stored, "*2 :1 $1 ");
        assert_ne!(first, second);
        assert_eq!(version(&stored, "*2 :0 $1 "), second);
        client.check(&[
            (&format!("SET k 3 IFVERSION {first}"), "$-1"),
            ("GETITEM k", &format!("*4 $1 {second} :500 :7 $1 2")),
            ("HSET h field value", ":1"),
            ("SET h v IFVERSION 1", WRONG_TYPE),
            (&format!("DELEX k IFVERSION {first}"), ":0"),
            (&format!("DELEX k IFVERSION {second}"), ":1"),
            (&format!("SET k 3 IFVERSION {second} WITHVERSION"), "*2 :0 $-1"),
            ("GETITEM k", "*-1"),
            ("OBJECT VERSION k", "$-1"),
            ("SET k 4", "+OK"),
            ("DELEX k IFEQ 3", ":0"),
            ("DELEX k", ":1"),
            ("DELEX k", ":0"),
        ]);
    }

    #[test]
    fn the_old_value_is_returned() {
        check(&[
            ("GETSET k 1", "$-1"),
            ("GETSET k 2", "$1 1"),
            ("SET k 3 GET", "$1 2"),
            ("SET k 4 NX GET", "$1 3"),
            ("GET k", "$1 3"),
            ("SET k 4 XX GET", "$1 3"),
            ("SET none 4 XX GET", "$-1"),
            ("SET new 4 NX GET", "$-1"),
            ("GET new", "$1 4"),
            ("SET k 9 IFEQ 4 GET", "$1 4"),
            ("GET k", "$1 9"),
        ]);
    }

    #[test]
    fn ttls_are_set_kept_and_cleared() {
        check(&[
            ("SET k v EX 10", "+OK"),
            ("TTL k", ":10"),
            ("SET k w KEEPTTL", "+OK"),
            ("PTTL k", ":10000"),
            ("SET k v", "+OK"),
            ("PTTL k", ":-1"),
            ("SETEX k 20 v", "+OK"),
            ("TTL k", ":20"),
            ("PSETEX k 1500 v", "+OK"),
            ("PTTL k", ":1500"),
            ("@ 1499", ""),
            ("GET k", "$1 v"),
            ("@ 1", ""),
            ("GET k", "$-1"),
            ("SET k v", "+OK"),
            ("SET k v PXAT 1", "+OK"),
            ("EXISTS k", ":0"),
            ("SET k v EX 0", "-ERR invalid expire time in 'set' command"),
            ("SET k v EX 9223372036854775", "-ERR invalid expire time in 'set' command"),
            ("SETEX k 9223372036854775807 v", "-ERR invalid expire time in 'setex' command"),
            ("SETEX k 9223372036854775 v", "-ERR invalid expire time in 'setex' command"),
            ("PSETEX k 9223372036854775807 v", "-ERR invalid expire time in 'psetex' command"),
            ("SET k v EXAT 9223372036854775", "+OK"),
            ("GET k", "$1 v"),
        ]);
    }

    #[test]
    fn writes_without_a_ttl_get_the_default() {
        let mut client = TestClient::new();
        client.ctx.default_ttl_ms = 5_000;
        client.check(&[
            ("SET k v", "+OK"),
            ("PTTL k", ":5000"),
            ("SET k v NOTTL", "+OK"),
            ("PTTL k", ":-1"),
            ("SET k v EX 1", "+OK"),
            ("PTTL k", ":1000"),
            ("SET k w KEEPTTL", "+OK"),
            ("PTTL k", ":1000"),
            ("SET kept w KEEPTTL", "+OK"),
            ("PTTL kept", ":-1"),
            ("MSET a 1 b 2", "+OK"),
            ("PTTL b", ":5000"),
            ("INCR i", ":1"),
            ("PTTL i", ":5000"),
            ("@ 1000", ""),
            ("INCR i", ":2"),
            ("PTTL i", ":4000"),
            ("APPEND s x", ":1"),
            ("PTTL s", ":5000"),
            ("SETRANGE r 3 x", ":4"),
            ("PTTL r", ":5000"),
            ("INCRBYFLOAT f 1.5", "$3 1.5"),
            ("PTTL f", ":5000"),
            ("GETSET g x", "$-1"),
            ("PTTL g", ":5000"),
        ]);
    }

    #[test]
    fn oversized_values_are_rejected() {
        let mut client = TestClient::new();
        let long = "x".repeat(100_001);
        let too_long = "-ERR string exceeds maximum allowed size (proto-max-bulk-len)";
        let limits = Limits { value_len_max: 100_000, ..*client.engine.limits() };
        client.engine.set_limits(limits).expect("the limits are valid");
        client.check(&[
            (&format!("SET k {long}"), too_long),
            (&format!("MSET j 1 k {long}"), too_long),
            (&format!("MSETNX j 1 k {long}"), too_long),
            ("EXISTS j", ":0"),
            (&format!("SET k {}", &long[1..]), "+OK"),
            ("APPEND k y", too_long),
            ("SETRANGE k 100000 y", too_long),
            ("SETRANGE k 99999 y", ":100000"),
            ("SETRANGE none 4294967295 y", too_long),
            ("SETRANGE none 9223372036854775807 y", too_long),
            ("STRLEN k", ":100000"),
        ]);
    }

    #[test]
    fn mset_writes_nothing_if_one_pair_is_oversized() {
        let mut client = TestClient::new();
        let too_long = client.send(&format!("MSET j 1 k {}", "x".repeat(32 << 20)));
        assert!(too_long.starts_with("-ERR value of 33554432 bytes is longer"), "{too_long}");
        let key = "x".repeat(40_000);
        let long_key = "-ERR key of 40000 bytes is longer than the 32768 bytes allowed; shorten it";
        client.check(&[
            (&format!("MSET j 1 {key} 2"), long_key),
            (&format!("MSETNX j 1 {key} 2"), long_key),
            ("EXISTS j", ":0"),
        ]);
    }
}
