//! Finds the strings in consecutive blocks.

use super::block::Block;

const EVEN_BITS: u64 = u64::MAX / 3;

/// What the blocks so far mean for the next one. The first must begin outside a string.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Strings {
    /// All ones if a string is open.
    open: u64,
    /// 1 if the next byte is escaped.
    escaped: u64,
}

/// The masks of one block.
pub(super) struct StringMasks {
    /// Each string with its opening quote, and without its closing one.
    pub(super) inside: u64,
    /// Opening and closing quotes.
    pub(super) quotes: u64,
    /// The second byte of each escape other than `\"`.
    pub(super) escape_letters: u64,
}

impl Strings {
    #[inline(always)]
    pub(super) fn read(&mut self, block: &Block<'_>) -> StringMasks {
        let escaped = self.escaped_by(block.equal(b'\\'));
        let all_quotes = block.equal(b'"');
        let quotes = all_quotes & !escaped;
        // Each bit becomes the parity of the quotes up to it.
        let mut inside = quotes ^ quotes << 1;
        inside ^= inside << 2;
        inside ^= inside << 4;
        inside ^= inside << 8;
        inside ^= inside << 16;
        inside ^= inside << 32;
        inside ^= self.open;
        self.open = (inside >> 63).wrapping_neg();
        StringMasks { inside, quotes, escape_letters: escaped & !all_quotes }
    }

    /// Whether a string fills the last block, and may be passed over up to its next quote or backslash.
    #[inline(always)]
    pub(super) fn is_in_long_string(&self, last: &StringMasks) -> bool {
        last.inside == u64::MAX && self.escaped == 0
    }

    /// In a run of backslashes, the first, the third and so on escape the byte behind them.
    #[inline(always)]
    fn escaped_by(&mut self, backslashes: u64) -> u64 {
        let runs = backslashes & !self.escaped;
        let even_starts = runs & !(runs << 1) & EVEN_BITS;
        // Adding its first bit clears a run.
        let odd_runs = runs & runs.wrapping_add(even_starts);
        let escaping = runs & (odd_runs ^ EVEN_BITS);
        escaping << 1 | std::mem::replace(&mut self.escaped, escaping >> 63)
    }
}
