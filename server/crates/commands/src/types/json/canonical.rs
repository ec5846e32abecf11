//! Validates JSON text from outside, and rewrites it in canonical form.
//!
//! The parser does not recurse, builds no tree, and pauses even inside a long string or a run of white
//! space. Its error messages are those of Redis, which have no error code.

use std::ops::Range;

use velodrome_collections::steps::{for_each, sort_by};
use velodrome_protocol::resp::Args;

use super::meter::{Meter, TooMuchWork};
use super::node::Node;
use super::number::Number;
use crate::Failure;
use crate::budget::OverBudget;
use crate::json_text::{SHORT_ESCAPES, escape_byte, plain_len};
use crate::limits::{JSON_DEPTH_MAX, JSON_DIGITS_MAX, PACKED_STEP_BYTES};

pub(super) const NOT_UTF8: &str = "Couldn't parse as UTF-8 string";
const EOF_IN_VALUE: &str = "EOF while parsing a value";
const EOF_IN_STRING: &str = "EOF while parsing a string";
const EOF_IN_OBJECT: &str = "EOF while parsing an object";
const LONE_SURROGATE: &str = "lone leading surrogate in hex escape";

/// An object with more members is searched for repeated names by sorting.
const FEW_MEMBERS_MAX: usize = 32;
/// White space is counted in runs of this length.
const SPACE_STEP_BYTES: usize = 64;

/// Reads white space. An `async fn` would not be inlined, and most tokens follow none.
macro_rules! skip_space {
    ($parser:ident, $meter:ident) => {
        while !$parser.space_step() {
            $meter.advance(SPACE_STEP_BYTES).await?;
        }
    };
}

/// A value in canonical form.
#[derive(Debug)]
pub(super) struct Canonical {
    pub(super) text: Vec<u8>,
    /// The levels of arrays and objects in it.
    depth: usize,
}

impl Canonical {
    pub(super) async fn parse(input: &[u8], meter: &mut Meter) -> Result<Self, Failure> {
        check_utf8(input, meter).await?;
        let value = Self { text: Vec::with_capacity(input.len()), depth: 0 };
        let mut parser = Parser { input, at: 0, value, open: Vec::new(), members: Vec::new() };
        match parser.document(meter).await {
            Ok(()) => Ok(parser.value),
            Err(Stop::TooMuchWork) => Err(TooMuchWork.into()),
            Err(Stop::OverBudget(over)) => Err(over.into()),
            Err(Stop::Invalid(reason)) => {
                let (mut line, mut column) = (1, 0);
                for step in input[..parser.at].chunks(PACKED_STEP_BYTES) {
                    line += memchr::memchr_iter(b'\n', step).count();
                    column = memchr::memrchr(b'\n', step)
                        .map_or(column + step.len(), |at| step.len() - at - 1);
                    meter.count_copy(step.len()).await;
                }
                Err(format!("{reason} at line {line} column {column}").into())
            }
        }
    }

    /// Parses each argument, and returns the array of their values.
    pub(super) async fn array_of(inputs: Args<'_>, meter: &mut Meter) -> Result<Self, Failure> {
        let mut array = Self { text: vec![b'['], depth: 1 };
        for index in 0..inputs.len() {
            let element = Self::parse(inputs.get(index), meter).await?;
            array.text.extend((index > 0).then_some(b','));
            meter.copy(&element.text, &mut array.text).await;
            array.depth = array.depth.max(1 + element.depth);
        }
        array.text.push(b']');
        Ok(array)
    }

    pub(super) fn root(&self) -> Node<'_> {
        Node::root(&self.text)
    }

    /// Checks that it may be put inside this many arrays and objects.
    pub(super) fn check_depth(&self, enclosing: usize) -> Result<(), Failure> {
        let fits = enclosing + self.depth <= JSON_DEPTH_MAX;
        if fits { Ok(()) } else { Err("ERR recursion limit exceeded".into()) }
    }
}

async fn check_utf8(mut input: &[u8], meter: &mut Meter) -> Result<(), Failure> {
    while !input.is_empty() {
        let step = &input[..input.len().min(PACKED_STEP_BYTES)];
        let valid_len = str::from_utf8(step).map_or_else(|it| it.valid_up_to(), str::len);
        if valid_len == 0 {
            return Err(NOT_UTF8.into());
        }
        input = &input[valid_len..];
        meter.advance(valid_len).await?;
    }
    Ok(())
}

struct Parser<'a> {
    input: &'a [u8],
    at: usize,
    value: Canonical,
    open: Vec<Container>,
    /// The members of the open objects, outermost first.
    members: Vec<Member>,
}

#[derive(Clone, Copy)]
enum Container {
    Array,
    Object { first_member: usize },
}

/// The position of a member's name in the output.
#[derive(Clone, Copy)]
struct Member {
    start: usize,
    name_len: u32,
    name_hash: u32,
}

enum Stop {
    /// The last byte read is wrong, for this reason.
    Invalid(&'static str),
    TooMuchWork,
    OverBudget(OverBudget),
}

impl From<TooMuchWork> for Stop {
    fn from(_: TooMuchWork) -> Self {
        Self::TooMuchWork
    }
}

impl Parser<'_> {
    async fn document(&mut self, meter: &mut Meter) -> Result<(), Stop> {
        loop {
            skip_space!(self, meter);
            let from = self.at;
            let mut is_complete = true;
            match self.byte(EOF_IN_VALUE)? {
                b'"' => self.string(meter).await?,
                b'-' | b'0'..=b'9' => self.number()?,
                b't' => self.word(b"true")?,
                b'f' => self.word(b"false")?,
                b'n' => self.word(b"null")?,
                opening @ (b'[' | b'{') => {
                    skip_space!(self, meter);
                    is_complete = self.begin(opening)?;
                }
                _ => return Err(Stop::Invalid("expected value")),
            }
            meter.advance((self.at - from).min(PACKED_STEP_BYTES)).await?;
            // Numbers such as `1e15` grow.
            let growth = self.value.text.len().saturating_sub(self.at);
            meter.budget.check(growth).map_err(Stop::OverBudget)?;
            while is_complete {
                skip_space!(self, meter);
                let Some(&container) = self.open.last() else {
                    let is_followed = self.byte(EOF_IN_VALUE).is_ok();
                    return if is_followed {
                        Err(Stop::Invalid("trailing characters"))
                    } else {
                        Ok(())
                    };
                };
                is_complete = self.end_or_comma(container)?;
                if !is_complete {
                    skip_space!(self, meter);
                    if self.takes(container.syntax().0, EOF_IN_VALUE)? {
                        return Err(Stop::Invalid("trailing comma"));
                    }
                } else if let Container::Object { first_member } = container {
                    self.end_object(first_member, meter).await;
                }
            }
            if let Some(Container::Object { .. }) = self.open.last() {
                self.label(meter).await?;
            }
        }
    }

    /// Begins an array or an object. Returns whether it is empty, and has thus ended too.
    fn begin(&mut self, opening: u8) -> Result<bool, Stop> {
        if self.open.len() == JSON_DEPTH_MAX {
            return Err(Stop::Invalid("recursion limit exceeded"));
        }
        let container = match opening {
            b'[' => Container::Array,
            _ => Container::Object { first_member: self.members.len() },
        };
        self.value.depth = self.value.depth.max(self.open.len() + 1);
        self.value.text.push(opening);
        let (closing, eof, _) = container.syntax();
        let is_empty = self.takes(closing, eof)?;
        if is_empty {
            self.value.text.push(closing)
        } else {
            self.open.push(container)
        }
        Ok(is_empty)
    }

    /// Reads what follows a child. Returns whether the container has ended.
    #[inline]
    fn end_or_comma(&mut self, container: Container) -> Result<bool, Stop> {
        let (closing, eof, unexpected) = container.syntax();
        let byte = self.byte(eof)?;
        self.value.text.push(byte);
        if byte == closing {
            self.open.pop();
        } else if byte != b',' {
            return Err(Stop::Invalid(unexpected));
        }
        Ok(byte == closing)
    }

    async fn label(&mut self, meter: &mut Meter) -> Result<(), Stop> {
        if self.byte(EOF_IN_VALUE)? != b'"' {
            return Err(Stop::Invalid("key must be a string"));
        }
        let start = self.value.text.len();
        self.string(meter).await?;
        let name = &self.value.text[start..];
        let name_hash = xxhash_rust::xxh3::xxh3_64(name) as u32;
        meter.reserve(&mut self.members, 1).await;
        self.members.push(Member { start, name_len: name.len() as u32, name_hash });
        meter.advance(name.len().min(PACKED_STEP_BYTES)).await?;
        skip_space!(self, meter);
        if self.byte(EOF_IN_OBJECT)? != b':' {
            return Err(Stop::Invalid("expected `:`"));
        }
        self.value.text.push(b':');
        Ok(())
    }

    async fn end_object(&mut self, first_member: usize, meter: &mut Meter) {
        let members = &self.members[first_member..];
        let may_repeat = |(at, member): (usize, &Member)| {
            members[..at].iter().any(|earlier| earlier.name_hash == member.name_hash)
        };
        if members.len() > FEW_MEMBERS_MAX || members.iter().enumerate().any(may_repeat) {
            drop_repeated_names(members, &mut self.value.text, meter).await;
        }
        self.members.truncate(first_member);
    }

    /// Reads a string whose opening quote has been read.
    #[inline]
    async fn string(&mut self, meter: &mut Meter) -> Result<(), Stop> {
        self.value.text.push(b'"');
        while !self.string_step()? {
            meter.advance(PACKED_STEP_BYTES).await?;
        }
        Ok(())
    }

    /// Reads a bounded part of a string. Returns whether it has ended.
    fn string_step(&mut self) -> Result<bool, Stop> {
        let stop = self.at + PACKED_STEP_BYTES;
        while self.at < stop {
            let rest = &self.input[self.at..self.input.len().min(stop)];
            let plain = &rest[..plain_len(rest)];
            self.value.text.extend_from_slice(plain);
            self.at += plain.len();
            match self.byte(EOF_IN_STRING)? {
                b'"' => {
                    self.value.text.push(b'"');
                    return Ok(true);
                }
                b'\\' => {
                    for byte in self.escaped()?.encode_utf8(&mut [0; 4]).bytes() {
                        escape_byte(byte, &mut self.value.text);
                    }
                }
                0..b' ' => {
                    let reason = "control character (\\u0000-\\u001F) found while parsing a string";
                    return Err(Stop::Invalid(reason));
                }
                byte => self.value.text.push(byte),
            }
        }
        Ok(false)
    }

    /// Reads an escape whose backslash has been read.
    fn escaped(&mut self) -> Result<char, Stop> {
        let unit = match self.byte(EOF_IN_STRING)? {
            b'u' => self.code_unit()?,
            b'/' => return Ok('/'),
            letter => {
                let short = SHORT_ESCAPES.iter().find(|it| it.1 == letter);
                return short.map(|it| it.0.into()).ok_or(Stop::Invalid("invalid escape"));
            }
        };
        let mut units = [unit, 0];
        if (0xd800..0xdc00).contains(&unit) {
            if self.byte(EOF_IN_STRING)? != b'\\' || self.byte(EOF_IN_STRING)? != b'u' {
                return Err(Stop::Invalid("unexpected end of hex escape"));
            }
            units[1] = self.code_unit()?;
        }
        char::decode_utf16(units).next().and_then(Result::ok).ok_or(Stop::Invalid(LONE_SURROGATE))
    }

    fn code_unit(&mut self) -> Result<u16, Stop> {
        let mut unit = Some(0);
        for _ in 0..4 {
            let digit = char::from(self.byte(EOF_IN_STRING)?).to_digit(16);
            unit = unit.zip(digit).map(|(unit, digit)| 16 * unit + digit as u16);
        }
        unit.ok_or(Stop::Invalid("invalid escape"))
    }

    /// Reads a number whose first byte has been read.
    fn number(&mut self) -> Result<(), Stop> {
        let start = self.at - 1;
        self.at -= usize::from(self.input[start] != b'-');
        let whole = self.digits()?;
        if whole.len() > 1 && self.input[whole.start] == b'0' {
            self.at = whole.start + 2;
            return Err(Stop::Invalid("invalid number"));
        }
        let fraction = if self.skips(b".") { self.digits()? } else { 0..0 };
        let has_exponent = self.skips(b"eE");
        if has_exponent {
            self.skips(b"+-");
            self.digits()?;
        }
        let text = &self.input[start..self.at];
        // A double keeps any 15 digits, so most numbers are canonical as they are.
        let is_short = !has_exponent && whole.len() + fraction.len() <= 15 && text != b"-0";
        let fraction = &self.input[fraction];
        let is_minimal = !matches!(fraction, [_, .., b'0']) && !fraction.starts_with(b"00000");
        if is_short && is_minimal {
            self.value.text.extend_from_slice(text);
        } else {
            let number = Number::parse(text).ok_or(Stop::Invalid("number out of range"))?;
            number.write(&mut self.value.text);
        }
        Ok(())
    }

    /// Reads one or more digits.
    #[inline]
    fn digits(&mut self) -> Result<Range<usize>, Stop> {
        let start = self.at;
        if !self.byte(EOF_IN_VALUE)?.is_ascii_digit() {
            return Err(Stop::Invalid("invalid number"));
        }
        let rest = &self.input[self.at..self.input.len().min(self.at + JSON_DIGITS_MAX)];
        self.at += rest.iter().take_while(|it| it.is_ascii_digit()).count();
        if self.at - start > JSON_DIGITS_MAX {
            return Err(Stop::Invalid("number has too many digits"));
        }
        Ok(start..self.at)
    }

    /// Reads a word whose first letter has been read.
    fn word(&mut self, word: &[u8]) -> Result<(), Stop> {
        for letter in &word[1..] {
            if self.byte(EOF_IN_VALUE)? != *letter {
                return Err(Stop::Invalid("expected ident"));
            }
        }
        self.value.text.extend_from_slice(word);
        Ok(())
    }

    /// Reads the next byte if it is one of these.
    #[inline]
    fn skips(&mut self, bytes: &[u8]) -> bool {
        let is_next = self.input.get(self.at).is_some_and(|next| bytes.contains(next));
        self.at += usize::from(is_next);
        is_next
    }

    /// Reads the next byte if it is this one. There must be one.
    #[inline]
    fn takes(&mut self, byte: u8, eof: &'static str) -> Result<bool, Stop> {
        let is_next = self.byte(eof)? == byte;
        self.at -= usize::from(!is_next);
        Ok(is_next)
    }

    /// Reads a bounded run of white space. Returns whether that has ended.
    #[inline]
    fn space_step(&mut self) -> bool {
        (0..SPACE_STEP_BYTES).any(|_| {
            let is_space = matches!(self.input.get(self.at), Some(b' ' | b'\n' | b'\r' | b'\t'));
            self.at += usize::from(is_space);
            !is_space
        })
    }

    #[inline]
    fn byte(&mut self, eof: &'static str) -> Result<u8, Stop> {
        let byte = *self.input.get(self.at).ok_or(Stop::Invalid(eof))?;
        self.at += 1;
        Ok(byte)
    }
}

impl Container {
    /// Its last byte, and the errors for the end of the input and for a wrong byte after a child.
    fn syntax(self) -> (u8, &'static str, &'static str) {
        match self {
            Self::Array => (b']', "EOF while parsing a list", "expected `,` or `]`"),
            Self::Object { .. } => (b'}', EOF_IN_OBJECT, "expected `,` or `}`"),
        }
    }
}

/// Rewrites the object at the end of `text` so that a repeated name has its first place and its last
/// value. Names that share a hash are compared, so chosen collisions cost no more than a sort.
async fn drop_repeated_names(members: &[Member], text: &mut Vec<u8>, meter: &mut Meter) {
    let (count, old) = (members.len(), &text[..]);
    let name = |index: usize| &old[members[index].start..][..members[index].name_len as usize];
    let compare = |one: &(u32, usize), other: &(u32, usize)| {
        one.0.cmp(&other.0).then_with(|| name(one.1).cmp(name(other.1)))
    };
    let mut sorted = Vec::with_capacity(count);
    for_each(count, 0..count, |index| sorted.push((members[index].name_hash, index))).await;
    sort_by(&mut sorted, compare).await;

    // For each name, the indexes of its first and its last member.
    let mut kept: Vec<(usize, usize)> = Vec::with_capacity(count);
    for_each(count, 0..count, |at| match kept.last_mut() {
        Some((_, last)) if compare(&sorted[at - 1], &sorted[at]).is_eq() => *last = sorted[at].1,
        _ => kept.push((sorted[at].1, sorted[at].1)),
    })
    .await;
    if kept.len() == count {
        return;
    }
    sort_by(&mut kept, Ord::cmp).await;
    let mut new = Vec::with_capacity(old.len() - members[0].start);
    for (_, last) in kept {
        let end = members.get(last + 1).map_or(old.len(), |next| next.start) - 1;
        meter.copy(&old[members[last].start..end], &mut new).await;
        new.push(b',');
    }
    text.truncate(members[0].start);
    meter.copy(&new[..new.len() - 1], text).await;
    text.push(b'}');
}
