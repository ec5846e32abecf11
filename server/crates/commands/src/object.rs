//! Key introspection: TYPE and OBJECT.
//!
//! These commands must not update the key's recency.

use velodrome_collections::Kind;
use velodrome_engine::{COUNTER_TAG, Engine, Item, Key, is_packed_tag};
use velodrome_protocol::command::ObjectCommand;
use velodrome_protocol::resp::{Encoder, parse_i64};

use crate::collections::CollectionRef;
use crate::set::write_version;
use crate::types::PackedType;
use crate::{CommandEffects, ExecContext};

/// The longest value that Redis stores next to its header ("embstr").
const EMBEDDED_LEN_MAX_BYTES: usize = 44;
/// The longest text of a 64-bit integer.
const INTEGER_LEN_MAX_BYTES: usize = 20;

/// Type tag of a number written by INCRBYFLOAT. Redis stores it as text, not as an integer.
const TEXT: u8 = 1;
/// Type tag of a short value written by APPEND or SETRANGE. Redis stores it as "raw", however short
/// it is.
const PATCHED: u8 = 2;

/// The type tag that makes OBJECT ENCODING report "raw" after an in-place write such as APPEND or
/// SETRANGE. Long values are "raw" anyway and need none.
pub(crate) fn tag_of_patched(len: usize) -> u8 {
    if len > EMBEDDED_LEN_MAX_BYTES { 0 } else { PATCHED }
}

/// The tag of a value that INCRBYFLOAT writes.
pub(crate) fn tag_of_sum(sum: &str) -> u8 {
    if parse_i64(sum.as_bytes()).is_some() { TEXT } else { 0 }
}

/// The reply to OBJECT FREQ if the policy does not count accesses.
const NOT_LFU: &str = "ERR An LFU maxmemory policy is not selected, access frequency not tracked. \
                       Please note that when switching between policies at runtime LRU and LFU \
                       data will take some time to adjust.";
/// The reply to OBJECT IDLETIME if the policy counts only accesses.
const IS_LFU: &str = "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note \
                      that when switching between policies at runtime LRU and LFU data will take \
                      some time to adjust.";

/// The name of an item's type.
pub(crate) fn type_of(item: &Item<'_>) -> &'static str {
    match Kind::of(item.tag) {
        Some(Kind::Hash) => "hash",
        Some(Kind::List) => "list",
        Some(Kind::Set) => "set",
        Some(Kind::Sorted) => "zset",
        Some(Kind::Stream) => "stream",
        None => PackedType::of_tag(item.tag).map_or("string", |packed| packed.name),
    }
}

pub(crate) fn object(
    engine: &mut Engine<impl CommandEffects>,
    command: &ObjectCommand<'_>,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) {
    let Some(item) = engine.peek(key, ctx.now_ms) else { return out.null() };
    match command {
        ObjectCommand::Encoding { .. } => out.bulk_str(encoding(&item)),
        ObjectCommand::RefCount { .. } => out.integer(1),
        ObjectCommand::Freq { .. } if !engine.policy().counts_uses() => out.error(NOT_LFU),
        ObjectCommand::Freq { .. } => {
            out.integer(engine.frequency(key).map_or(0, i64::from));
        }
        ObjectCommand::IdleTime { .. } if engine.policy().counts_uses() => out.error(IS_LFU),
        ObjectCommand::IdleTime { .. } => {
            let idle_ms = engine.idle_ms(key, ctx.now_ms).unwrap_or(0);
            out.integer((idle_ms / 1000) as i64);
        }
        ObjectCommand::Version { .. } => write_version(item.version, out),
    }
}

/// The encoding that Redis would report.
fn encoding(item: &Item<'_>) -> &'static str {
    let Item { value, tag, .. } = *item;
    if let Some(kind) = Kind::of(tag) {
        return CollectionRef::of(Some(*item), kind, 0)
            .map_or("raw", |found| found.view().encoding());
    }
    let may_be_integer = matches!(tag, 0 | COUNTER_TAG) && value.len() <= INTEGER_LEN_MAX_BYTES;
    match value.len() {
        _ if tag == PATCHED || is_packed_tag(tag) => "raw",
        // Only short values can be integers, so long ones are not decompressed.
        _ if may_be_integer && parse_i64(&value.as_bytes()).is_some() => "int",
        ..=EMBEDDED_LEN_MAX_BYTES => "embstr",
        _ => "raw",
    }
}

#[cfg(test)]
mod tests {
    use crate::test_client::check;

    #[test]
    fn key_introspection_commands() {
        let long = "x".repeat(45);
        check(&[
            ("TYPE k", "+none"),
            ("OBJECT ENCODING k", "$-1"),
            ("MEMORY USAGE k", "$-1"),
            ("SET k 12", "+OK"),
            ("TYPE k", "+string"),
            ("OBJECT ENCODING k", "$3 int"),
            ("OBJECT REFCOUNT k", ":1"),
            ("MEMORY USAGE k", ":29"),
            ("SET k 9223372036854775808", "+OK"),
            ("OBJECT ENCODING k", "$6 embstr"),
            (&format!("SET k {}", &long[1..]), "+OK"),
            ("OBJECT ENCODING k", "$6 embstr"),
            (&format!("SET k {long} EX 10"), "+OK"),
            ("OBJECT ENCODING k", "$3 raw"),
            ("MEMORY USAGE k SAMPLES 5", ":77"),
            (&format!("SET k {}", "x".repeat(300_000)), "+OK"),
            ("MEMORY USAGE k", ":303135"),
        ]);
    }

    #[test]
    fn the_encoding_depends_on_how_a_value_was_written() {
        check(&[
            ("APPEND k 5", ":1"),
            ("OBJECT ENCODING k", "$3 int"),
            ("APPEND k 6", ":2"),
            ("OBJECT ENCODING k", "$3 raw"),
            ("INCR k", ":57"),
            ("OBJECT ENCODING k", "$3 int"),
            ("SETRANGE k 0 x", ":2"),
            ("OBJECT ENCODING k", "$3 raw"),
            ("SET k xy", "+OK"),
            ("OBJECT ENCODING k", "$6 embstr"),
            ("SETRANGE new 1 x", ":2"),
            ("OBJECT ENCODING new", "$3 raw"),
            ("INCRBYFLOAT f 3", "$1 3"),
            ("OBJECT ENCODING f", "$6 embstr"),
            ("INCR f", ":4"),
            ("OBJECT ENCODING f", "$3 int"),
        ]);
    }
}
