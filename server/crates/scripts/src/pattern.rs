//! Lua 5.1 patterns (section 5.4.1 of the Lua manual).
//!
//! The matcher backtracks with an explicit, bounded stack, and charges its work to the script's
//! time slice. Like Lua's, it reports a malformed part of a pattern only on reaching it.

use std::ops::Range;

use crate::lua::{Context, Error, Result};

/// The maximum depth of the backtracking stack, which grows with quantifiers and captures.
const DEPTH_MAX: usize = 10_000;
const CAPTURES_MAX: usize = 32;
/// The byte comparisons per script step, and how many are accumulated before charging them.
const STEP_WORK: usize = 8;
const BATCH_WORK: usize = 1024;

/// What a pair of parentheses has captured.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Capture {
    /// `()`, with the offset in the subject.
    Position(usize),
    Text(Range<usize>),
    /// Its closing parenthesis has not been reached.
    Open(usize),
}

/// One pattern applied to one subject.
pub(crate) struct Matcher<'a> {
    subject: &'a [u8],
    pattern: &'a [u8],
    context: &'a Context,
    captures: Vec<Capture>,
    backtrack_stack: Vec<BacktrackPoint>,
    /// Work that has not been charged to the script yet.
    work: usize,
}

/// Offsets in the subject and in the pattern.
type State = (usize, usize);

/// An alternative to try, or a capture to undo, if the rest of the pattern fails.
enum BacktrackPoint {
    /// `?`, `*` or `+` has matched up to `at`, and can backtrack down to `min_end`.
    Greedy {
        min_end: usize,
        at: usize,
        rest: usize,
    },
    /// `-` has matched up to `at`, and can take another byte of its class.
    Lazy {
        at: usize,
        class: Range<usize>,
    },
    Opened,
    Closed(usize),
}

impl<'a> Matcher<'a> {
    /// As in Lua 5.1, a NUL byte ends the pattern. The caller must handle a leading `^`.
    pub(crate) fn new(subject: &'a [u8], pattern: &'a [u8], context: &'a Context) -> Self {
        let pattern = &pattern[..memchr::memchr(0, pattern).unwrap_or(pattern.len())];
        let work = pattern.len() / 32;
        Self { subject, pattern, context, captures: Vec::new(), backtrack_stack: Vec::new(), work }
    }

    /// The first match that begins at `start` or, unless it is anchored, later.
    pub(crate) fn find(&mut self, start: usize, is_anchored: bool) -> Result<Option<Range<usize>>> {
        let last = if is_anchored { start } else { self.subject.len() };
        for start in start..=last.min(self.subject.len()) {
            if let Some(end) = self.match_at(start)? {
                return Ok(Some(start..end));
            }
        }
        Ok(None)
    }

    /// The captures of the last match.
    pub(crate) fn captures(&self) -> &[Capture] {
        &self.captures
    }

    /// Matches the Lua pattern at exactly `start`, and returns the end of the match.
    fn match_at(&mut self, start: usize) -> Result<Option<usize>> {
        self.captures.clear();
        self.backtrack_stack.clear();
        let mut state = (start, 0);
        while state.1 < self.pattern.len() {
            state = match self.advance(state)? {
                Some(next) => next,
                None => match self.backtrack()? {
                    Some(next) => next,
                    None => return Ok(None),
                },
            };
        }
        Ok(Some(state.0))
    }

    /// Matches one item of the pattern.
    #[inline]
    fn advance(&mut self, (at, item): State) -> Result<Option<State>> {
        self.charge(1)?;
        match self.pattern[item..] {
            [b'(', b')', ..] => self.open(Capture::Position(at)).map(|()| Some((at, item + 2))),
            [b'(', ..] => self.open(Capture::Open(at)).map(|()| Some((at, item + 1))),
            [b')', ..] => self.close(at).map(|()| Some((at, item + 1))),
            [b'$'] => Ok((at == self.subject.len()).then_some((at, item + 1))),
            [b'%', b'b', open, close, ..] => {
                Ok(self.balanced(at, open, close)?.map(|end| (end, item + 4)))
            }
            [b'%', b'b', ..] => Err(Error::message("unbalanced pattern")),
            [b'%', b'f', b'[', ..] => self.frontier(at, item + 2),
            [b'%', b'f', ..] => Err(Error::message("missing '[' after '%f' in pattern")),
            [b'%', digit @ b'0'..=b'9', ..] => {
                Ok(self.back_reference(at, digit)?.map(|end| (end, item + 2)))
            }
            _ => self.quantified(at, item),
        }
    }

    /// Matches a character class, with its quantifier if it has one.
    #[inline]
    fn quantified(&mut self, at: usize, item: usize) -> Result<Option<State>> {
        let class = item..self.class_end(item)?;
        let rest = class.end + 1;
        let (min_end, max_end) = match self.pattern.get(class.end) {
            Some(b'?') => (at, at + 1),
            Some(b'*') => (at, usize::MAX),
            Some(b'+') => (at + 1, usize::MAX),
            Some(b'-') => {
                self.push_backtrack_point(BacktrackPoint::Lazy { at, class })?;
                return Ok(Some((at, rest)));
            }
            _ => return Ok(self.accepts(at, &class)?.then_some((at + 1, class.end))),
        };
        let mut end = at;
        while end < max_end && self.accepts(end, &class)? {
            end += 1;
        }
        if end > min_end && rest < self.pattern.len() {
            self.push_backtrack_point(BacktrackPoint::Greedy { min_end, at: end, rest })?;
        }
        Ok((end >= min_end).then_some((end, rest)))
    }

    /// Undoes captures back to the latest quantifier that has an alternative, and returns the state
    /// to retry from. `None` if the match has failed.
    fn backtrack(&mut self) -> Result<Option<State>> {
        while let Some(point) = self.backtrack_stack.pop() {
            match point {
                BacktrackPoint::Greedy { min_end, at, rest } => {
                    if at - 1 > min_end {
                        let shorter = BacktrackPoint::Greedy { min_end, at: at - 1, rest };
                        self.backtrack_stack.push(shorter);
                    }
                    return Ok(Some((at - 1, rest)));
                }
                BacktrackPoint::Lazy { at, class } => {
                    if self.accepts(at, &class)? {
                        let rest = class.end + 1;
                        self.backtrack_stack.push(BacktrackPoint::Lazy { at: at + 1, class });
                        return Ok(Some((at + 1, rest)));
                    }
                }
                BacktrackPoint::Opened => drop(self.captures.pop()),
                BacktrackPoint::Closed(number) => {
                    if let Capture::Text(text) = &self.captures[number] {
                        self.captures[number] = Capture::Open(text.start);
                    }
                }
            }
        }
        Ok(None)
    }

    /// Starts a capture, for a `(` in the pattern.
    fn open(&mut self, capture: Capture) -> Result<()> {
        if self.captures.len() == CAPTURES_MAX {
            return Err(Error::message("too many captures"));
        }
        self.captures.push(capture);
        self.push_backtrack_point(BacktrackPoint::Opened)
    }

    /// Ends the innermost open capture, for a `)` in the pattern.
    fn close(&mut self, end: usize) -> Result<()> {
        for (number, capture) in self.captures.iter_mut().enumerate().rev() {
            if let Capture::Open(start) = *capture {
                *capture = Capture::Text(start..end);
                return self.push_backtrack_point(BacktrackPoint::Closed(number));
            }
        }
        Err(Error::message("invalid pattern capture"))
    }

    /// Matches `%b`, a balanced pair.
    fn balanced(&mut self, start: usize, open: u8, close: u8) -> Result<Option<usize>> {
        if self.subject.get(start) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1_usize;
        for at in start + 1..self.subject.len() {
            self.charge(1)?;
            match self.subject[at] {
                byte if byte == close && depth == 1 => return Ok(Some(at + 1)),
                byte if byte == close => depth -= 1,
                byte if byte == open => depth += 1,
                _ => {}
            }
        }
        Ok(None)
    }

    /// Matches `%f`, a frontier. The subject is treated as having a NUL byte at both ends.
    fn frontier(&mut self, at: usize, set: usize) -> Result<Option<State>> {
        let end = self.class_end(set)?;
        self.charge(end - set)?;
        let before = if at == 0 { 0 } else { self.subject[at - 1] };
        let after = self.subject.get(at).copied().unwrap_or(0);
        let set = &self.pattern[set..end];
        Ok((!is_in_class(before, set) && is_in_class(after, set)).then_some((at, end)))
    }

    /// Matches a back reference, `%1` to `%9`.
    fn back_reference(&mut self, at: usize, digit: u8) -> Result<Option<usize>> {
        let text = match self.captures.get(usize::from(digit.wrapping_sub(b'1'))) {
            Some(Capture::Text(text)) => &self.subject[text.clone()],
            Some(Capture::Position(_)) => return Ok(None),
            Some(Capture::Open(_)) | None => return Err(Error::message("invalid capture index")),
        };
        self.charge(text.len() / 32)?;
        Ok(self.subject[at..].starts_with(text).then_some(at + text.len()))
    }

    /// The end of the character class that begins at `start`.
    #[inline]
    fn class_end(&mut self, start: usize) -> Result<usize> {
        let mut at = match self.pattern[start..] {
            [b'%'] => return Err(Error::message("malformed pattern (ends with '%')")),
            [b'%', ..] => return Ok(start + 2),
            [b'[', b'^', ..] => start + 2,
            [b'[', ..] => start + 1,
            _ => return Ok(start + 1),
        };
        // The first member of a set may be a bracket.
        while let Some(member) = self.pattern.get(at) {
            at += if *member == b'%' { 2 } else { 1 };
            if self.pattern.get(at) == Some(&b']') {
                self.charge(at - start)?;
                return Ok(at + 1);
            }
        }
        Err(Error::message("malformed pattern (missing ']')"))
    }

    /// Whether the subject has a byte of this class at `at`.
    #[inline]
    fn accepts(&mut self, at: usize, class: &Range<usize>) -> Result<bool> {
        self.charge(class.len())?;
        let class = &self.pattern[class.clone()];
        Ok(self.subject.get(at).is_some_and(|byte| is_in_class(*byte, class)))
    }

    fn push_backtrack_point(&mut self, point: BacktrackPoint) -> Result<()> {
        if self.backtrack_stack.len() == DEPTH_MAX {
            return Err(Error::message("pattern too complex"));
        }
        self.backtrack_stack.push(point);
        Ok(())
    }

    /// Charges `work` byte comparisons to the script's time slice, in batches.
    #[inline]
    fn charge(&mut self, work: usize) -> Result<()> {
        self.work += work;
        if self.work < BATCH_WORK {
            return Ok(());
        }
        self.context.spend(std::mem::take(&mut self.work) / STEP_WORK)
    }
}

#[inline]
fn is_in_class(byte: u8, class: &[u8]) -> bool {
    match class {
        [b'.'] => true,
        [literal] => byte == *literal,
        [b'%', letter] => is_in_named_class(byte, *letter),
        [b'[', b'^', members @ .., b']'] => !is_in_set(byte, members),
        [b'[', members @ .., b']'] => is_in_set(byte, members),
        _ => unreachable!("`class_end` has delimited it"),
    }
}

/// Whether `byte` matches the Lua pattern set `[members]`.
fn is_in_set(byte: u8, mut members: &[u8]) -> bool {
    loop {
        let is_member;
        (is_member, members) = match members {
            [] => return false,
            [b'%', letter, rest @ ..] => (is_in_named_class(byte, *letter), rest),
            // A range has ended in the first `%` of `%%`, and the second one escapes the closing bracket.
            [b'%'] => return byte == b']',
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [literal, rest @ ..] => (byte == *literal, rest),
        };
        if is_member {
            return true;
        }
    }
}

/// Matches a named class such as `%a`, in the C locale. Any other escaped character is a literal.
#[inline]
fn is_in_named_class(byte: u8, letter: u8) -> bool {
    let is_member = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b'\t'..=b'\r' | b' '),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return byte == letter,
    };
    is_member == letter.is_ascii_lowercase()
}
