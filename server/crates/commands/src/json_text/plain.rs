//! Recognises *plain* JSON: a well-formed array or object that any parser accepts, because it has no lone
//! surrogate, no number near the limits of a double, and no deep nesting.
//!
//! Nothing here says what is wrong, or checks UTF-8. Text that is not plain is left to a full parser.

use std::borrow::Cow;

use super::block::{BLOCK_BYTES, Block, Offsets, with_blocks};
use super::quoting::{ONES, code_unit, copy_run, plain_len};
use super::strings::{StringMasks, Strings};

const WHOLE_DIGITS_MAX: usize = 100;
const EXPONENT_DIGITS_MAX: usize = 2;

/// Whether a text is plain JSON.
#[must_use]
pub fn is_plain(text: &[u8]) -> bool {
    Checker::run(trimmed(text)).is_some()
}

/// Plain JSON without its white space; `None` for any other text.
#[must_use]
pub fn compact_if_plain(text: &[u8]) -> Option<Cow<'_, [u8]>> {
    let text = trimmed(text);
    Some(if Checker::run(text)?.has_space { without_space(text).into() } else { text.into() })
}

/// Removes the white space between the tokens of well-formed JSON.
#[must_use]
pub fn without_space(text: &[u8]) -> Vec<u8> {
    with_blocks(
        text,
        #[inline(always)]
        |mut blocks| {
            let mut compact = Vec::with_capacity(text.len());
            let (mut strings, mut copied) = (Strings::default(), 0);
            for start in (0..text.len()).step_by(BLOCK_BYTES) {
                let block = blocks.at(start);
                let space = (block.equal(b' ') | block.controls()) & !strings.read(&block).inside;
                for at in Offsets::new(start, space).take_while(|at| *at < text.len()) {
                    copy_run(&text[copied..], at - copied, &mut compact);
                    copied = at + 1;
                }
            }
            compact.extend_from_slice(&text[copied..]);
            compact
        },
    )
}

/// What the blocks so far mean for the next one.
#[derive(Default)]
struct Checker<'a> {
    text: &'a [u8],
    /// The start of the current block.
    at: usize,
    strings: Strings,
    /// A leading 1, and then a bit for each open container, which is set for an object. That limits the depth to 63.
    open: u64,
    /// Where the escape of a low surrogate must have its `u`.
    low_surrogate_at: usize,
    is_in_name: bool,
    is_in_word: bool,
    has_space: bool,
    before_name: Successors,
    after_name: Successors,
    after_opening: Successors,
    after_separator: Successors,
    after_value: Successors,
}

/// Finds the tokens that follow those of one kind, across white space and blocks.
#[derive(Default)]
struct Successors {
    is_due: bool,
}

impl<'a> Checker<'a> {
    fn run(text: &'a [u8]) -> Option<Self> {
        if !matches!(text.first(), Some(b'[' | b'{')) {
            return None;
        }
        with_blocks(
            text,
            #[inline(always)]
            |mut blocks| {
                let mut checker = Self { text, open: 1, ..Self::default() };
                while checker.at < text.len() {
                    checker.read_block(&blocks.at(checker.at))?;
                }
                (checker.open == 1).then_some(checker)
            },
        )
    }

    #[inline(always)]
    fn read_block(&mut self, block: &Block<'_>) -> Option<()> {
        let strings = self.strings.read(block);
        for at in Offsets::new(self.at, strings.escape_letters) {
            self.read_escape(at)?;
        }
        let space = self.read_space(block, strings.inside)?;
        let word_starts = self.read_tokens(block, &strings, space)?;
        for at in Offsets::new(self.at, word_starts) {
            let next = *after_word(&self.text[at..])?.first()?;
            if !matches!(next, b',' | b']' | b'}') && !is_space(next) {
                return None;
            }
        }
        self.at += BLOCK_BYTES;
        if self.strings.is_in_long_string(&strings) {
            self.at += plain_len(self.text.get(self.at..)?);
        }
        Some(())
    }

    #[inline(always)]
    fn read_escape(&mut self, letter_at: usize) -> Option<()> {
        let is_valid = match self.text.get(letter_at..)? {
            [b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', ..] => true,
            [b'u', digits @ ..] => match code_unit(digits)? {
                0xd800..0xdc00 => {
                    self.low_surrogate_at = letter_at + 6;
                    matches!(code_unit(digits[4..].strip_prefix(br"\u")?)?, 0xdc00..0xe000)
                }
                0xdc00..0xe000 => letter_at == self.low_surrogate_at,
                _ => true,
            },
            _ => false,
        };
        is_valid.then_some(())
    }

    /// Returns the white space between tokens. No other control character is allowed.
    #[inline(always)]
    fn read_space(&mut self, block: &Block<'_>, in_strings: u64) -> Option<u64> {
        let controls = block.controls();
        if controls != 0 {
            let allowed = block.equal(b'\n') | block.equal(b'\r') | block.equal(b'\t');
            if controls != allowed & !in_strings {
                return None;
            }
        }
        let space = (block.equal(b' ') | controls) & !in_strings;
        self.has_space |=
            Offsets::new(self.at, space).next().is_some_and(|at| at < self.text.len());
        Some(space)
    }

    /// Checks that each token may follow the one before it. Returns the starts of the words: the numbers,
    /// `true`, `false` and `null`, and whatever else is no token.
    #[inline(always)]
    fn read_tokens(&mut self, block: &Block<'_>, strings: &StringMasks, space: u64) -> Option<u64> {
        let StringMasks { inside, quotes, .. } = *strings;
        let opening = block.opening() & !inside;
        let closing = block.closing() & !inside;
        let commas = block.equal(b',') & !inside;
        let colons = block.equal(b':') & !inside;
        let separators = commas | colons;
        let words = !(inside | quotes | space | opening | closing | separators);
        let word_rests = words & (words << 1 | u64::from(self.is_in_word));
        self.is_in_word = words >> 63 == 1;

        let in_objects = self.read_brackets(opening | closing)?;
        let names = self.before_name.of((opening | commas) & in_objects, space);
        // Adding its opening quote to a string gives its closing quote.
        let (sum, is_in_name) = inside.carrying_add(names & quotes, self.is_in_name);
        let name_ends = sum & !inside;
        self.is_in_name = is_in_name;
        let value_ends = (quotes & !inside & !name_ends) | closing | words;

        let mut wrong = names & !(quotes | closing);
        wrong |= self.after_name.of(name_ends, space) & !colons;
        wrong |= self.after_opening.of(opening, space) & separators;
        wrong |= self.after_separator.of(separators, space) & (separators | closing);
        wrong |= self.after_value.of(value_ends, space) & !(commas | closing | word_rests);
        (wrong == 0).then_some(words & !word_rests)
    }

    /// Checks that brackets match, and that the outermost ends the text. Returns the bytes whose innermost
    /// container is an object. An opening bracket counts as inside its container.
    #[inline(always)]
    fn read_brackets(&mut self, brackets: u64) -> Option<u64> {
        let mut in_objects = (self.open & 1).wrapping_neg();
        for at in Offsets::new(self.at, brackets) {
            let bracket = self.text[at];
            let is_brace = u64::from(bracket >= b'{');
            if matches!(bracket, b'[' | b'{') {
                self.open = self.open.checked_mul(2)? | is_brace;
            } else if self.open & 1 == is_brace && (self.open >> 1 > 1 || at + 1 == self.text.len())
            {
                self.open >>= 1;
            } else {
                return None;
            }
            let from_bracket = u64::MAX << (at - self.at);
            in_objects ^= (in_objects ^ (self.open & 1).wrapping_neg()) & from_bracket;
        }
        Some(in_objects)
    }
}

impl Successors {
    /// The first byte that is no white space behind each of these.
    #[inline(always)]
    fn of(&mut self, bytes: u64, space: u64) -> u64 {
        // The carry of an addition runs through the white space.
        let (sum, has_carry) = space.overflowing_add(bytes << 1 | u64::from(self.is_due));
        self.is_due = has_carry | (bytes >> 63 == 1);
        sum & !space
    }
}

/// What follows the number, `true`, `false` or `null` at the start of a text.
#[inline(always)]
fn after_word(text: &[u8]) -> Option<&[u8]> {
    let unsigned = match text.first()? {
        b't' => return text.strip_prefix(b"true"),
        b'f' => return text.strip_prefix(b"false"),
        b'n' => return text.strip_prefix(b"null"),
        b'-' => &text[1..],
        _ => text,
    };
    let digits_max = if unsigned.starts_with(b"0") { 1 } else { WHOLE_DIGITS_MAX };
    let mut rest = after_digits(unsigned, digits_max)?;
    if let [b'.', fraction @ ..] = rest {
        rest = after_digits(fraction, usize::MAX)?;
    }
    match rest {
        [b'e' | b'E', b'+' | b'-', exponent @ ..] | [b'e' | b'E', exponent @ ..] => {
            after_digits(exponent, EXPONENT_DIGITS_MAX)
        }
        _ => Some(rest),
    }
}

#[inline(always)]
fn after_digits(text: &[u8], len_max: usize) -> Option<&[u8]> {
    let len = digits_len(text);
    (1..=len_max).contains(&len).then(|| &text[len..])
}

#[inline(always)]
fn digits_len(text: &[u8]) -> usize {
    let (words, rest) = text.as_chunks::<8>();
    for (index, word) in words.iter().enumerate() {
        // Digits become 0 to 9, and the sum sets the high bit of the first byte above that.
        let values = u64::from_le_bytes(*word) ^ (ONES * u64::from(b'0'));
        let others = (values | values.wrapping_add(ONES * (0x80 - 10))) & (ONES * 0x80);
        if others != 0 {
            return 8 * index + others.trailing_zeros() as usize / 8;
        }
    }
    8 * words.len() + rest.iter().take_while(|it| it.is_ascii_digit()).count()
}

fn trimmed(text: &[u8]) -> &[u8] {
    let start = text.iter().position(|it| !is_space(*it)).unwrap_or(0);
    let end = text.iter().rposition(|it| !is_space(*it)).map_or(0, |last| last + 1);
    &text[start..end]
}

#[inline(always)]
fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\n' | b'\r' | b'\t')
}
