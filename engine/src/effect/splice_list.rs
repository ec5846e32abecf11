//! Splices: the changes that one command makes to a packed value.
//!
//! The value is first extended with zeros, and then has ranges replaced. The ranges ascend, do not
//! overlap, and refer to the extended value as it was before any of them.
//!
//! ```text
//! zeros │ for each range: distance from the previous one │ length │ length of the new bytes │ bytes
//! ```
//!
//! Numbers are LEB128 varints.

use core::ops::Range;

use velodrome_collections::push_varint;

/// Room for a few short splices, so that the usual command allocates once.
const INITIAL_CAPACITY: usize = 128;
/// Enough for the length of any value, and too few for a sum of lengths to overflow.
const VARINT_LEN_MAX: usize = 5;
/// The two lengths of a splice that replaces one byte.
const ONE_BYTE: u64 = 0x0101;

/// A builder of splices.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Splices {
    totals: Totals,
    ranges: Vec<u8>,
}

/// Encoded splices, as an effect has them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpliceList<'a> {
    totals: Totals,
    ranges: &'a [u8],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Totals {
    zeros: usize,
    /// Where the last range ends.
    end: usize,
    removed: usize,
    inserted: usize,
    /// Some range changes its length, so the bytes behind it move.
    shifts: bool,
}

impl Totals {
    #[inline]
    fn add(&mut self, range: &Range<usize>, bytes: &[u8]) {
        self.end = range.end;
        self.removed += range.len();
        self.inserted += bytes.len();
        self.shifts |= range.len() != bytes.len();
    }
}

impl Splices {
    /// Extends the value with zeros, before any range is replaced. They are neither logged nor
    /// sent to replicas.
    pub fn append_zeros(&mut self, len: usize) {
        self.totals.zeros += len;
    }

    /// Replaces a range with `bytes`. An empty range inserts them.
    ///
    /// # Panics
    /// If the range begins before the end of the previous one.
    #[inline]
    pub fn push(&mut self, range: Range<usize>, bytes: &[u8]) {
        assert!(self.totals.end <= range.start && range.start <= range.end, "ranges ascend");
        if self.ranges.is_empty() {
            self.ranges.reserve(INITIAL_CAPACITY);
        }
        for number in [range.start - self.totals.end, range.len(), bytes.len()] {
            push_varint(number as u64, &mut self.ranges);
        }
        self.ranges.extend_from_slice(bytes);
        self.totals.add(&range, bytes);
    }

    /// Replaces one byte, as `push` would. The lengths of the distances are random in a Bloom
    /// filter, so they are encoded without a branch.
    ///
    /// # Panics
    /// Unless the offsets ascend.
    #[inline(always)]
    pub fn push_byte(&mut self, offset: usize, byte: u8) {
        let distance = offset.wrapping_sub(self.totals.end) as u64;
        if distance >= 1 << 28 {
            return self.push(offset..offset + 1, &[byte]);
        }
        let more_bits = (distance | 1).ilog2() / 7 * 8;
        let halves = distance & 0x3fff | distance >> 14 << 16;
        let varint = (halves + (halves & 0x3f80_3f80)) | 0x0080_8080 & ((1 << more_bits) - 1);
        let splice = varint | (ONE_BYTE | u64::from(byte) << 16) << (more_bits + 8);
        let len = self.ranges.len() + more_bits as usize / 8 + 4;
        self.ranges.extend_from_slice(&splice.to_le_bytes());
        self.ranges.truncate(len);
        self.totals.add(&(offset..offset + 1), &[byte]);
    }

    /// Makes room for `count` more splices that insert `len` bytes together.
    #[inline]
    pub fn reserve(&mut self, count: usize, len: usize) {
        self.ranges.reserve(count * 3 * VARINT_LEN_MAX + len);
    }

    /// Whether they change nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty() && self.totals.zeros == 0
    }

    /// The splices so far.
    #[must_use]
    pub fn as_list(&self) -> SpliceList<'_> {
        SpliceList { totals: self.totals, ranges: &self.ranges }
    }
}

impl<'a> SpliceList<'a> {
    /// Decodes splices that span all of `bytes`; `None` if they are malformed.
    #[must_use]
    pub fn decode(mut bytes: &'a [u8]) -> Option<Self> {
        let mut totals = Totals { zeros: take_varint(&mut bytes)?, ..Totals::default() };
        let ranges = bytes;
        while !bytes.is_empty() {
            let (range, inserted) = take_splice(&mut bytes, totals.end)?;
            totals.add(&range, inserted);
        }
        Some(Self { totals, ranges })
    }

    /// Appends their encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        push_varint(self.totals.zeros as u64, out);
        out.extend_from_slice(self.ranges);
    }

    /// About the length of their encoding.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        self.ranges.len()
    }

    /// Each range, with the bytes that replace it.
    pub fn iter(&self) -> impl Iterator<Item = (Range<usize>, &'a [u8])> + use<'a> {
        let mut rest = self.ranges;
        let mut end = 0;
        core::iter::from_fn(move || take_splice(&mut rest, end).inspect(|it| end = it.0.end))
    }

    /// The zeros that are appended first.
    #[must_use]
    pub fn zeros(&self) -> usize {
        self.totals.zeros
    }

    /// By how many bytes a value grows; 0 if it shrinks.
    #[must_use]
    pub fn growth(&self) -> usize {
        (self.totals.zeros + self.totals.inserted).saturating_sub(self.totals.removed)
    }

    /// The length that a value of `len` bytes has afterwards; `None` if a range lies beyond it.
    #[must_use]
    pub fn len_after(&self, len: usize) -> Option<usize> {
        let Totals { zeros, end, removed, inserted, .. } = self.totals;
        (end <= len + zeros).then(|| len + zeros - removed + inserted)
    }

    /// Applies them to a value.
    ///
    /// # Panics
    /// If a range lies beyond it.
    pub fn apply(&self, value: &mut Vec<u8>) {
        let old_len = value.len();
        let len = self.len_after(old_len).expect("the splices are for this value");
        value.resize(len.max(old_len + self.zeros()), 0);
        self.write_to(value, old_len);
        value.truncate(len);
    }

    /// Applies them to the `old_len` bytes at the start of `buffer`. The rest of it is zero, and has
    /// room for the zeros and for the result. No byte moves more than once.
    pub(crate) fn write_to(&self, buffer: &mut [u8], old_len: usize) {
        if self.totals.shifts {
            self.shift_kept_bytes(buffer, old_len + self.zeros());
        }
        let mut rest = self.ranges;
        let mut end = 0;
        // Distances are the same in the result, if each counts from the end of the new bytes.
        while let Some((Range { start: at, .. }, bytes)) = take_splice(&mut rest, end) {
            end = at + bytes.len();
            match *bytes {
                [byte] => buffer[at] = byte,
                _ => buffer[at..][..bytes.len()].copy_from_slice(bytes),
            }
        }
    }

    fn shift_kept_bytes(&self, buffer: &mut [u8], end: usize) {
        // Bytes that move to the right would overwrite their neighbours, so the last go first.
        let mut to_right = Vec::new();
        let mut from = 0;
        let mut to = 0;
        for (range, bytes) in self.iter().chain([(end..end, &[][..])]) {
            if to < from {
                buffer.copy_within(from..range.start, to);
            } else if to > from {
                to_right.push((from..range.start, to));
            }
            to += range.start - from + bytes.len();
            from = range.end;
        }
        to_right.into_iter().rev().for_each(|(kept, to)| buffer.copy_within(kept, to));
    }

    /// The splices that turn the result back into `old`, followed by the appended zeros.
    #[must_use]
    pub fn inverse(&self, old: &[u8]) -> Splices {
        let mut inverse = Splices::default();
        let mut removed = Vec::new();
        for PlacedSplice { at, range, bytes } in self.placed() {
            removed.clear();
            removed.extend_from_slice(&old[range.start.min(old.len())..range.end.min(old.len())]);
            removed.resize(range.len(), 0);
            inverse.push(at..at + bytes.len(), &removed);
        }
        inverse
    }

    /// Each splice, with the offset of its bytes in the result.
    fn placed(&self) -> impl Iterator<Item = PlacedSplice<'a>> + use<'a> {
        let mut inserted = 0;
        let mut removed = 0;
        self.iter().map(move |(range, bytes)| {
            let at = range.start - removed + inserted;
            inserted += bytes.len();
            removed += range.len();
            PlacedSplice { at, range, bytes }
        })
    }
}

/// A splice that replaces `range` with `bytes`, which are at offset `at` in the result.
struct PlacedSplice<'a> {
    at: usize,
    range: Range<usize>,
    bytes: &'a [u8],
}

/// Takes the splice that follows a range which ends at `end`.
#[inline(always)]
fn take_splice<'a>(bytes: &mut &'a [u8], end: usize) -> Option<(Range<usize>, &'a [u8])> {
    // The inverse of `push_byte`.
    if let Some(chunk) = bytes.first_chunk::<8>()
        && let word = u64::from_le_bytes(*chunk)
        && let bits @ ..=32 = (!word & 0x8080_8080).trailing_zeros() + 1
        && word >> bits & 0xffff == ONE_BYTE
    {
        let varint = word & ((1 << bits) - 1);
        let halves = varint & 0x007f_007f | (varint & 0x7f00_7f00) >> 1;
        let start = end.checked_add((halves & 0x3fff | halves >> 16 << 14) as usize)?;
        let at = bits as usize / 8 + 2;
        *bytes = &bytes[at + 1..];
        return Some((start..start.checked_add(1)?, &chunk[at..=at]));
    }
    let start = end.checked_add(take_varint(bytes)?)?;
    let range = start..start.checked_add(take_varint(bytes)?)?;
    let inserted_len = take_varint(bytes)?;
    Some((range, bytes.split_off(..inserted_len)?))
}

#[inline]
fn take_varint(bytes: &mut &[u8]) -> Option<usize> {
    let mut number = 0;
    for at in 0..VARINT_LEN_MAX {
        let byte = *bytes.split_off_first()?;
        number |= usize::from(byte & 0x7f) << (7 * at);
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_byte_is_encoded_like_any_other_range() {
        let mut ranges = Splices::default();
        let mut bytes = Splices::default();
        let mut offsets = Vec::new();
        for distance in (0..31).flat_map(|bit| [(1 << bit) - 1, 1 << bit, 0x5a5a_5a5a >> bit]) {
            let offset = ranges.totals.end + distance;
            ranges.push(offset..offset + 1, &[offset as u8]);
            bytes.push_byte(offset, offset as u8);
            offsets.push((offset..offset + 1, vec![offset as u8]));
        }
        assert_eq!(bytes, ranges);
        assert!(bytes.as_list().iter().map(|(range, it)| (range, it.to_vec())).eq(offsets));
    }
}
