//! BITFIELD: integers of any width in a string.
//!
//! The operations run on an overlay, so each sees the results of earlier ones. The changed ranges
//! are written afterwards; changes less than [`GAP_BYTES_MAX`] apart are merged into one write.

use std::collections::BTreeMap;

use velodrome_engine::{Engine, Key};
use velodrome_protocol::command::{BitAction, BitField, BitFields, Overflow};
use velodrome_protocol::resp::Encoder;

use crate::bits::BAD_OFFSET;
use crate::collections::integer_or_null;
use crate::get::read;
use crate::patch::with_default_ttl;
use crate::{CommandEffects, ExecContext, Failure, object};

/// Rewriting this many unchanged bytes is cheaper than a separate write.
const GAP_BYTES_MAX: usize = 16 << 10;

pub(crate) fn run(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    fields: &BitFields<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let required_len = required_len(fields);
    if required_len > engine.limits().value_len_max {
        return Err(BAD_OFFSET.into());
    }
    let item = read(engine, key, ctx);
    let bytes = item.map(|item| item.value.as_bytes()).unwrap_or_default();
    let mut overlay = Overlay { bytes: &bytes, changed: BTreeMap::new() };
    let results: Vec<Option<i64>> = fields.iter().map(|field| overlay.run(&field)).collect();
    if required_len > bytes.len() {
        overlay.changed.entry(required_len - 1).or_insert(0);
    }
    let tag = object::tag_of_patched(required_len.max(bytes.len()));
    // Write the last patch first: it extends the value for the others.
    for (at, patch) in overlay.patches().into_iter().rev() {
        let set = |engine: &mut Engine<_>| engine.set_range(key, at, &patch, tag, ctx.now_ms);
        with_default_ttl(engine, key, ctx, set)?;
    }
    out.array(results.len());
    results.into_iter().for_each(|result| integer_or_null(result, out));
    Ok(())
}

fn last_byte(field: &BitField) -> usize {
    (field.offset as usize + field.width as usize - 1) / 8
}

/// The length of the shortest string that has all written fields.
pub(crate) fn required_len(fields: &BitFields<'_>) -> usize {
    let written = fields.iter().filter(|field| field.action != BitAction::Get);
    written.map(|field| last_byte(&field) + 1).max().unwrap_or(0)
}

/// A value and its changed bytes.
struct Overlay<'a> {
    bytes: &'a [u8],
    changed: BTreeMap<usize, u8>,
}

impl Overlay<'_> {
    fn byte(&self, at: usize) -> u8 {
        let original = || self.bytes.get(at).copied().unwrap_or(0);
        self.changed.get(&at).copied().unwrap_or_else(original)
    }

    /// Runs one operation and returns its result.
    fn run(&mut self, field: &BitField) -> Option<i64> {
        let old = self.number(field);
        let (new, overflow) = match field.action {
            BitAction::Get => return Some(old as i64),
            // An unsigned field reads a negative argument as a very large number.
            BitAction::Set(number, overflow) if field.signed => (number.into(), overflow),
            BitAction::Set(number, overflow) => (i128::from(number as u64), overflow),
            BitAction::IncrBy(delta, overflow) => (old + i128::from(delta), overflow),
        };
        let new = apply_overflow(new, field, overflow)?;
        self.write(field, new);
        Some(if matches!(field.action, BitAction::Set(..)) { old } else { new } as i64)
    }

    /// The bytes that contain a field, as one number, and how many of their bits follow the field.
    fn covering_bytes(&self, field: &BitField) -> (u128, u32) {
        let (first, last) = (field.offset as usize / 8, last_byte(field));
        let bytes = (first..=last).fold(0, |all, at| all << 8 | u128::from(self.byte(at)));
        (bytes, ((last + 1) * 8 - field.offset as usize) as u32 - field.width)
    }

    /// Reads a BITFIELD integer, including the command's earlier writes.
    fn number(&self, field: &BitField) -> i128 {
        let (bytes, trailing_bits) = self.covering_bytes(field);
        wrapped((bytes >> trailing_bits) as i128, field)
    }

    fn write(&mut self, field: &BitField, number: i128) {
        let (old, trailing_bits) = self.covering_bytes(field);
        let mask = ((1 << field.width) - 1) << trailing_bits;
        let new = old & !mask | (number as u128) << trailing_bits & mask;
        let (first, last) = (field.offset as usize / 8, last_byte(field));
        for (at, byte) in (first..=last).rev().zip(new.to_le_bytes()) {
            if self.byte(at) != byte || at >= self.bytes.len() {
                self.changed.insert(at, byte);
            }
        }
    }

    /// The patches to write and their offsets, in ascending order.
    fn patches(self) -> Vec<(usize, Vec<u8>)> {
        let mut patches: Vec<(usize, Vec<u8>)> = Vec::new();
        for (at, byte) in self.changed {
            match patches.last_mut() {
                Some((start, patch)) if at - (*start + patch.len()) <= GAP_BYTES_MAX => {
                    let gap = *start + patch.len()..at.min(self.bytes.len());
                    patch.extend_from_slice(self.bytes.get(gap).unwrap_or_default());
                    patch.resize(at - *start, 0);
                    patch.push(byte);
                }
                _ => patches.push((at, vec![byte])),
            }
        }
        patches
    }
}

/// Fits a number into its field; `None` if the overflow rule forbids the write.
fn apply_overflow(number: i128, field: &BitField, overflow: Overflow) -> Option<i128> {
    let (min, max) = match field.signed {
        true => (-(1 << (field.width - 1)), (1 << (field.width - 1)) - 1),
        false => (0, (1 << field.width) - 1),
    };
    match overflow {
        _ if (min..=max).contains(&number) => Some(number),
        Overflow::Wrap => Some(wrapped(number, field)),
        Overflow::Saturate => Some(number.clamp(min, max)),
        Overflow::Fail => None,
    }
}

/// Truncates a number to the field's width, and sign-extends it.
fn wrapped(number: i128, field: &BitField) -> i128 {
    let unused = i128::BITS - field.width;
    let shifted = number << unused;
    if field.signed { shifted >> unused } else { (shifted as u128 >> unused) as i128 }
}

#[cfg(test)]
mod tests {
    use crate::test_client::{TestClient, check};

    #[test]
    fn numbers_are_read_and_written() {
        check(&[
            ("BITFIELD k", "*0"),
            ("BITFIELD k GET u8 0", "*1 :0"),
            ("EXISTS k", ":0"),
            ("BITFIELD k INCRBY i5 100 1 GET u4 0", "*2 :1 :0"),
            ("STRLEN k", ":14"),
            ("BITFIELD k SET u8 #1 255 GET i8 #1 GET i4 9", "*3 :0 :-1 :-1"),
            (
                "BITFIELD k SET i64 3 -9223372036854775808 GET i64 3",
                "*2 :574208952489738240 :-9223372036854775808",
            ),
            ("BITFIELD_RO k GET u63 4 GET u1 3", "*2 :0 :1"),
            ("EXPIRE k 10", ":1"),
            ("BITFIELD k SET u1 0 1", "*1 :0"),
            ("TTL k", ":10"),
        ]);
    }

    #[test]
    fn overflow_wraps_saturates_or_fails() {
        check(&[
            ("BITFIELD k SET u8 0 -1 SET u8 0 300 GET u8 0", "*3 :0 :255 :44"),
            ("BITFIELD k OVERFLOW SAT INCRBY u8 0 1000 INCRBY u8 0 -1000", "*2 :255 :0"),
            ("BITFIELD k OVERFLOW SAT SET i8 0 -1000 GET i8 0", "*2 :0 :-128"),
            ("BITFIELD k INCRBY i8 0 -1", "*1 :127"),
            ("BITFIELD k OVERFLOW FAIL INCRBY i8 0 1 GET i8 0", "*2 $-1 :127"),
            ("BITFIELD new OVERFLOW FAIL SET u2 30 7", "*1 $-1"),
            ("GET new", "$4 \0\0\0\0"),
            (
                "BITFIELD k SET i64 0 9223372036854775807 INCRBY i64 0 2",
                "*2 :9151314442816847872 :-9223372036854775807",
            ),
        ]);
    }

    #[test]
    fn distant_fields_are_written_separately() {
        let mut client = TestClient::new();
        let far = 900_000 * 8;
        client.check(&[
            (&format!("BITFIELD k SET u8 {far} 65 SET u8 0 66 SET u8 80 67"), "*3 :0 :0 :0"),
            ("STRLEN k", ":900001"),
            ("GETRANGE k 0 10", "$11 B\0\0\0\0\0\0\0\0\0C"),
            ("GETRANGE k -1 -1", "$1 A"),
            ("BITFIELD k SET u8 4294967295 1", "-ERR bit offset is not an integer or out of range"),
        ]);
    }
}
