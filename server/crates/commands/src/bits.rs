//! Bitmap commands: GETBIT, SETBIT, BITCOUNT, BITPOS, BITOP.
//!
//! Bit 0 is the highest bit of the first byte. A command that neither changes nor lengthens a value
//! writes nothing.

use std::ops::Range;

use velodrome_engine::{Engine, Item, Key};
use velodrome_protocol::command::{BitOp, BitRange, BitUnit, Keys};
use velodrome_protocol::resp::Encoder;

use crate::collections::WRONG_TYPE;
use crate::get::{bounds, clamp_range};
use crate::patch::with_default_ttl;
use crate::simd::vectorised;
use crate::{
    Action, CommandEffects, ExecContext, Failure, ItemTransfer, KeyCounts, Keyspace, object,
};

/// The reply when a bit is beyond the longest possible value.
pub(crate) const BAD_OFFSET: &str = "ERR bit offset is not an integer or out of range";

/// GETBIT.
pub(crate) fn get(item: Option<Item<'_>>, offset: u64) -> i64 {
    let byte = item.and_then(|item| item.value.as_bytes().get((offset / 8) as usize).copied());
    (byte.unwrap_or(0) & mask(offset) != 0).into()
}

/// SETBIT.
pub(crate) fn set(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    offset: u64,
    on: bool,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let at = (offset / 8) as usize;
    if at >= engine.limits().value_len_max {
        return Err(BAD_OFFSET.into());
    }
    let item = engine.peek(key, ctx.now_ms);
    let old = item.and_then(|item| item.value.as_bytes().get(at).copied());
    let others = old.unwrap_or(0) & !mask(offset);
    let new = if on { others | mask(offset) } else { others };
    if old != Some(new) {
        let len = item.map_or(0, |item| item.value.len()).max(at + 1);
        let tag = object::tag_of_patched(len);
        let set = |engine: &mut Engine<_>| engine.set_range(key, at, &[new], tag, ctx.now_ms);
        with_default_ttl(engine, key, ctx, set)?;
    }
    out.integer((old.unwrap_or(0) & mask(offset) != 0).into());
    Ok(())
}

/// A byte in which only this bit is set.
fn mask(offset: u64) -> u8 {
    0x80 >> (offset % 8)
}

/// BITCOUNT.
pub(crate) fn count(item: Option<Item<'_>>, range: Option<BitRange>) -> i64 {
    let Some(item) = item else { return 0 };
    let bytes = item.value.as_bytes();
    let bits = match range {
        None => 0..bytes.len() * 8,
        Some(range) => bits_of(range, bytes.len(), bounds),
    };
    ones(&bytes, bits) as i64
}

/// The bits of a value of `len` bytes that a range covers. `clamp` applies the range to a length.
fn bits_of(
    range: BitRange,
    len: usize,
    clamp: impl FnOnce(i64, i64, usize) -> Range<usize>,
) -> Range<usize> {
    let end = range.end.unwrap_or(-1);
    match range.unit {
        BitUnit::Bit => clamp(range.start, end, len * 8),
        BitUnit::Byte => {
            let bytes = clamp(range.start, end, len);
            bytes.start * 8..bytes.end * 8
        }
    }
}

/// Counts the set bits in a range.
fn ones(bytes: &[u8], bits: Range<usize>) -> u64 {
    if bits.is_empty() {
        return 0;
    }
    let (first, last) = (bits.start / 8, (bits.end - 1) / 8);
    let ones = popcount(&bytes[first..=last]);
    // Bits of the first and the last byte that are outside the range.
    let before = bytes[first] & !(0xff >> (bits.start % 8));
    let after = bytes[last] & (0x7f >> ((bits.end - 1) % 8));
    ones - u64::from(before.count_ones() + after.count_ones())
}

fn popcount(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks();
    let mut count = rest.iter().map(|byte| u64::from(byte.count_ones())).sum();
    vectorised(
        #[inline(always)]
        move || {
            for word in words {
                count += u64::from(u64::from_ne_bytes(*word).count_ones());
            }
            count
        },
    )
}

/// BITPOS. Bits after the end of a value count as clear, unless the range has an explicit end.
pub(crate) fn find(item: Option<Item<'_>>, on: bool, range: Option<BitRange>) -> i64 {
    let Some(item) = item else { return if on { -1 } else { 0 } };
    let bytes = item.value.as_bytes();
    let whole = BitRange { start: 0, end: None, unit: BitUnit::Byte };
    let bits = bits_of(range.unwrap_or(whole), bytes.len(), clamp_range);
    let open = range.is_none_or(|range| range.end.is_none());
    match first_bit(&bytes, bits.clone(), on) {
        Some(at) => at as i64,
        None if !on && open && !bits.is_empty() => bits.end as i64,
        None => -1,
    }
}

/// Finds the first bit in a range that is set (`on`) or clear.
fn first_bit(bytes: &[u8], bits: Range<usize>, on: bool) -> Option<usize> {
    /// Bytes compared at once while skipping.
    const STRIDE: usize = 256;
    let none = if on { 0 } else { 0xff };
    let mut at = bits.start;
    while at < bits.end {
        let byte = at / 8;
        let others = (bytes[byte] ^ none) & (0xff >> (at % 8));
        if others != 0 {
            let found = byte * 8 + others.leading_zeros() as usize;
            return (found < bits.end).then_some(found);
        }
        let rest = &bytes[byte + 1..bits.end.div_ceil(8)];
        let (strides, _) = rest.as_chunks::<STRIDE>();
        let is_blank =
            |stride: &&[u8; STRIDE]| stride.iter().fold(0, |all, it| all | (it ^ none)) == 0;
        let mut skipped = strides.iter().take_while(is_blank).count() * STRIDE;
        skipped += rest[skipped..].iter().take_while(|it| **it == none).count();
        at = (byte + 1 + skipped) * 8;
    }
    None
}

/// BITOP.
pub(crate) async fn bit_op(
    keyspace: &mut impl Keyspace,
    op: BitOp,
    keys: &Keys<'_>,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let mut result = BitOpResult::new(op);
    let add = |item: Option<ItemTransfer>| {
        if item.as_ref().is_some_and(|item| !item.is_string()) {
            return Err(WRONG_TYPE.into());
        }
        result.add(item.as_ref().map_or(b"", ItemTransfer::value));
        Ok(())
    };
    keyspace.fetch_each(bit_sources(op, keys).into_iter(), add).await?;
    let item = result.finish(&keyspace.context());
    let len = item.as_ref().map_or(0, ItemTransfer::value_len);
    keyspace.apply_one(keys.key(0), item.map_or(Action::Delete, Action::Put)).await?;
    out.integer(len as i64);
    Ok(())
}

/// Up to this many sources of BITOP are read without looking for repetitions.
const UNCOUNTED_SOURCES_MAX: usize = 16;

/// The keys that BITOP must read. No operation distinguishes three occurrences of a key from one or two.
fn bit_sources<'a>(op: BitOp, keys: &Keys<'a>) -> Vec<&'a [u8]> {
    let sources = keys.iter().skip(1).map(|(key, _)| key);
    if keys.len() <= 1 + UNCOUNTED_SOURCES_MAX {
        return sources.collect();
    }
    let key_counts = KeyCounts::of(sources);
    // A key that cancels itself still counts for the length of the result.
    let times = |count: usize| match op {
        BitOp::And | BitOp::Or | BitOp::Not => 1,
        BitOp::Xor => 2 - count % 2,
        BitOp::Diff | BitOp::ReverseDiff | BitOp::AndOr | BitOp::One => count.min(2),
    };
    let distinct = key_counts.distinct().iter();
    distinct.flat_map(|(key, count)| std::iter::repeat_n(*key, times(*count))).collect()
}

/// The result of BITOP so far. Bits beyond the end of a value count as clear.
struct BitOpResult {
    op: BitOp,
    bytes: Vec<u8>,
    /// For ONE the bits that were set twice; for DIFF, DIFF1 and ANDOR the union of all but the first value.
    others: Vec<u8>,
    /// Length of the shortest value so far; `None` before the first.
    shortest_len: Option<usize>,
}

impl BitOpResult {
    fn new(op: BitOp) -> Self {
        Self { op, bytes: Vec::new(), others: Vec::new(), shortest_len: None }
    }

    fn add(&mut self, value: &[u8]) {
        self.bytes.resize(self.bytes.len().max(value.len()), 0);
        if !matches!(self.op, BitOp::And | BitOp::Or | BitOp::Xor | BitOp::Not) {
            self.others.resize(self.bytes.len(), 0);
        }
        let (both, others) = (self.bytes.iter_mut().zip(value), self.others.iter_mut());
        match (self.op, self.shortest_len) {
            (BitOp::And, Some(_)) => both.for_each(|(to, from)| *to &= from),
            (BitOp::Diff | BitOp::ReverseDiff | BitOp::AndOr, Some(_)) => {
                others.zip(value).for_each(|(to, from)| *to |= from)
            }
            (BitOp::And | BitOp::Or | BitOp::Diff | BitOp::ReverseDiff | BitOp::AndOr, _) => {
                both.for_each(|(to, from)| *to |= from)
            }
            (BitOp::One, _) => both.zip(others).for_each(|((to, from), twice)| {
                *twice |= *to & from;
                *to |= from;
            }),
            (BitOp::Xor, _) => both.for_each(|(to, from)| *to ^= from),
            (BitOp::Not, _) => both.for_each(|(to, from)| *to = !from),
        }
        self.shortest_len = Some(self.shortest_len.unwrap_or(usize::MAX).min(value.len()));
    }

    fn finish(mut self, ctx: &ExecContext) -> Option<ItemTransfer> {
        let both = self.bytes.iter_mut().zip(&self.others);
        match self.op {
            BitOp::And => self.bytes[self.shortest_len?..].fill(0),
            BitOp::Diff | BitOp::One => both.for_each(|(to, others)| *to &= !others),
            BitOp::ReverseDiff => both.for_each(|(to, others)| *to = !*to & others),
            BitOp::AndOr => both.for_each(|(to, others)| *to &= others),
            BitOp::Or | BitOp::Xor | BitOp::Not => {}
        }
        (!self.bytes.is_empty()).then(|| ItemTransfer::new_string(self.bytes, ctx))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_client::{TestClient, check};

    #[test]
    fn bitop_counts_repeated_sources_whatever_their_number() {
        for pairs in [1, UNCOUNTED_SOURCES_MAX] {
            let twice = "a a ".repeat(pairs);
            check(&[
                ("MSET a 1 b p", "+OK"),
                (&format!("BITOP XOR r {twice}b"), ":1"),
                ("GET r", "$1 p"),
                (&format!("BITOP XOR r {twice}a b"), ":1"),
                ("GET r", "$1 A"),
                (&format!("BITOP ONE r {twice}b"), ":1"),
                ("GET r", "$1 @"),
            ]);
        }
    }

    #[test]
    fn getbit_and_setbit() {
        check(&[
            ("GETBIT k 7", ":0"),
            ("SETBIT k 7 1", ":0"),
            ("SETBIT k 7 1", ":1"),
            ("GET k", "$1 \u{1}"),
            ("SETBIT k 17 1", ":0"),
            ("GET k", "$3 \u{1}\0@"),
            ("SETBIT k 7 0", ":1"),
            ("GETBIT k 17", ":1"),
            ("GETBIT k 4294967295", ":0"),
            ("SETBIT new 9 0", ":0"),
            ("STRLEN new", ":2"),
            ("EXPIRE k 10", ":1"),
            ("SETBIT k 0 0", ":0"),
            ("SETBIT k 2 1", ":0"),
            ("TTL k", ":10"),
            ("SETBIT k 4294967295 1", "-ERR bit offset is not an integer or out of range"),
            ("STRLEN k", ":3"),
        ]);
    }

    #[test]
    fn bits_are_counted() {
        check(&[
            ("BITCOUNT k", ":0"),
            ("SET k foobar", "+OK"),
            ("BITCOUNT k", ":26"),
            ("BITCOUNT k 0 0", ":4"),
            ("BITCOUNT k 1 1 BYTE", ":6"),
            ("BITCOUNT k 5 30 BIT", ":17"),
            ("BITCOUNT k -3 -2", ":6"),
            ("BITCOUNT k -2 -3", ":0"),
            ("BITCOUNT k 9 20", ":0"),
        ]);
    }

    #[test]
    fn bitpos_finds_the_first_matching_bit() {
        check(&[
            ("BITPOS k 1", ":-1"),
            ("BITPOS k 0", ":0"),
            ("SET k \"\\x00\\x0f\\x7f\"", "+OK"),
            ("BITPOS k 1", ":12"),
            ("BITPOS k 1 2", ":17"),
            ("BITPOS k 0 1 1 BIT", ":1"),
            ("BITPOS k 0 12 15 BIT", ":-1"),
            ("BITPOS k 1 0 11 BIT", ":-1"),
            ("SET k \"\\x7f\\x7f\\x7f\"", "+OK"),
            ("BITPOS k 0 17 23 BIT", ":-1"),
            ("BITPOS k 1 5", ":-1"),
            ("SET k \"\"", "+OK"),
            ("BITPOS k 0", ":-1"),
        ]);
    }

    #[test]
    fn long_values_are_counted_and_searched_in_blocks() {
        let bytes: Vec<u8> = (0..15_000_u32).map(|n| (n * n / 7) as u8).collect();
        for len in (1..bytes.len()).step_by(173) {
            let expected: u32 = bytes[..len].iter().map(|byte| byte.count_ones()).sum();
            assert_eq!(ones(&bytes, 0..8 * len), u64::from(expected));
            let sparse = [vec![0; len], vec![1], vec![0; 300]].concat();
            assert_eq!(first_bit(&sparse, 3..8 * sparse.len(), true), Some(8 * len + 7));
        }
    }

    /// Compares with counting bit by bit.
    #[test]
    fn ranges_are_exact() {
        let bytes: Vec<u8> = (0..200_u32).map(|n| if n < 150 { 0 } else { n as u8 }).collect();
        let set = |at: &usize| bytes[at / 8] & mask(*at as u64) != 0;
        let inverted: Vec<u8> = bytes.iter().map(|byte| !byte).collect();
        for start in (0..1600).step_by(37) {
            for end in (start..=1600).step_by(13) {
                let found = (start..end).find(|at| set(at));
                assert_eq!(ones(&bytes, start..end), (start..end).filter(set).count() as u64);
                assert_eq!(first_bit(&bytes, start..end, true), found);
                assert_eq!(first_bit(&inverted, start..end, false), found);
            }
        }
    }

    #[test]
    fn bitop_combines_strings() {
        let mut client = TestClient::new();
        let long = "a".repeat(300_000);
        client.check(&[
            ("BITOP AND d a b", ":0"),
            ("SET a foobar", "+OK"),
            ("SET b abc EX 10", "+OK"),
            ("BITOP AND d a b", ":6"),
            ("GET d", "$6 `bc\0\0\0"),
            ("BITOP OR b a b", ":6"),
            ("GET b", "$6 goobar"),
            ("TTL b", ":-1"),
            ("BITOP XOR d a a", ":6"),
            ("GET d", "$6 \0\0\0\0\0\0"),
            ("BITOP AND d a none", ":6"),
            ("BITCOUNT d", ":0"),
            ("BITOP XOR d a none", ":6"),
            ("GET d", "$6 foobar"),
            ("BITOP NOT d d", ":6"),
            ("BITOP NOT d d", ":6"),
            ("GET d", "$6 foobar"),
            ("BITOP NOT d none", ":0"),
            ("EXISTS d", ":0"),
            (&format!("SET long {long}"), "+OK"),
            ("BITOP OR long long a", ":300000"),
            ("GETRANGE long 0 7", "$8 goocasaa"),
        ]);
    }
}
