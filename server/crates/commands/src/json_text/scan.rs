//! Skips over well-formed text without white space. Nothing here validates it.

use std::ops::Range;

use super::block::{BLOCK_BYTES, Block, Offsets, with_blocks};
use super::quoting::{SHORT_RUN_BYTES, plain_len};
use super::strings::{StringMasks, Strings};

/// The progress of skipping a string, or the children of an array or an object.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scan<'a> {
    text: &'a [u8],
    /// Where the next block starts, or what was found.
    at: usize,
    strings: Strings,
    /// The arrays and objects that have begun and not ended.
    depth: isize,
    brackets: usize,
}

impl<'a> Scan<'a> {
    /// `start` must be outside a string.
    pub(crate) fn new(text: &'a [u8], start: usize) -> Self {
        Self { text, at: start, strings: Strings::default(), depth: 0, brackets: 0 }
    }

    /// The estimated time so far plus the start, in nanoseconds: one for a byte, and another for a bracket.
    pub(crate) fn progress_ns(&self) -> usize {
        self.at + self.brackets
    }

    /// Skips about `len_max` bytes of the children of the container in which it began, and offers the commas
    /// between them to `choose`. Ends with the offset of the chosen comma, or of the closing bracket.
    #[inline]
    pub(crate) fn skip_children(
        &mut self,
        len_max: usize,
        mut choose: impl FnMut(Offsets) -> Option<usize>,
    ) -> Option<usize> {
        let limit = self.text.len().min(self.at + len_max);
        with_blocks(
            self.text,
            #[inline(always)]
            |mut blocks| {
                // A local copy stays in registers.
                let mut scan = *self;
                let mut found = None;
                while found.is_none() && scan.at < limit {
                    let block = blocks.at(scan.at);
                    let strings = scan.strings.read(&block);
                    let (deeper, end) = scan.read_brackets(&block, strings.inside);
                    let commas = block.equal(b',') & !(strings.inside | deeper);
                    found = choose(Offsets::new(scan.at, commas)).or(end);
                    scan.at = found.unwrap_or_else(|| scan.next_start(&strings, limit));
                }
                *self = scan;
                found
            },
        )
    }

    /// Skips about `len_max` bytes of the string at which it began. Ends with the offset behind that.
    pub(crate) fn skip_string(&mut self, len_max: usize) -> Option<usize> {
        let limit = self.text.len().min(self.at + len_max);
        with_blocks(
            self.text,
            #[inline(always)]
            |mut blocks| {
                while self.at < limit {
                    let strings = self.strings.read(&blocks.at(self.at));
                    if strings.inside != u64::MAX {
                        self.at += strings.inside.trailing_ones() as usize + 1;
                        return Some(self.at);
                    }
                    self.at = self.next_start(&strings, limit);
                }
                None
            },
        )
    }

    /// Returns the bytes that are in a nested container or beyond the end, and the offset of that end.
    #[inline(always)]
    fn read_brackets(&mut self, block: &Block<'_>, in_strings: u64) -> (u64, Option<usize>) {
        let opening = block.opening();
        let mut brackets = (opening | block.closing()) & !in_strings;
        let mut deeper = if self.depth > 0 { u64::MAX } else { 0 };
        while brackets != 0 {
            let bracket = brackets.isolate_lowest_one();
            let from_bracket = bracket.wrapping_neg();
            let before = self.depth;
            self.depth += if opening & bracket != 0 { 1 } else { -1 };
            if self.depth < 0 {
                return (deeper | from_bracket, Some(self.at + bracket.trailing_zeros() as usize));
            }
            // The depth has changed between 0 and 1.
            deeper ^= if before + self.depth == 1 { from_bracket } else { 0 };
            brackets ^= bracket;
            self.brackets += 1;
        }
        (deeper, None)
    }

    #[inline(always)]
    fn next_start(&self, last: &StringMasks, limit: usize) -> usize {
        let next = self.at + BLOCK_BYTES;
        if !self.strings.is_in_long_string(last) || next >= limit {
            return next;
        }
        memchr::memchr2(b'"', b'\\', &self.text[next..limit]).map_or(limit, |len| next + len)
    }
}

/// The elements of an array, or the members of an object with their names. The text must be compact.
#[must_use]
pub fn child_ranges(container: &[u8]) -> Vec<Range<usize>> {
    let (mut ranges, mut start) = (Vec::new(), 1);
    let end = Scan::new(container, start).skip_children(container.len(), |commas| {
        for comma in commas {
            ranges.push(start..comma);
            start = comma + 1;
        }
        None
    });
    ranges.extend(end.filter(|end| *end > start).map(|end| start..end));
    ranges
}

/// The length of the string at the start of a text, with its quotes.
#[must_use]
pub fn string_len(text: &[u8]) -> Option<usize> {
    short_string_len(text).or_else(|| Scan::new(text, 0).skip_string(text.len()))
}

/// The same if it has no escapes, and is too short to pay for a [`Scan`].
#[inline]
pub(crate) fn short_string_len(text: &[u8]) -> Option<usize> {
    let contents = text.get(1..text.len().min(1 + SHORT_RUN_BYTES))?;
    let len = plain_len(contents);
    (contents.get(len) == Some(&b'"')).then_some(len + 2)
}
