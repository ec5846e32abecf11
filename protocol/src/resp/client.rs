//! The client side: parses replies and encodes requests.
//!
//! The parser first scans a reply incrementally to find its end. It builds a [`Value`] only for a
//! complete reply, and only on demand.

use memchr::memchr;
use smallvec::SmallVec;

use super::error::ProtocolError;
use super::limits::{INLINE_LEN_MAX_BYTES, REPLY_DEPTH_MAX, REQUEST_LEN_HARD_MAX_BYTES};
use super::number::parse_i64;

/// A complete reply, borrowing from the input buffer.
#[derive(Clone, Debug, PartialEq)]
pub enum Value<'a> {
    /// A simple string.
    Simple(&'a [u8]),
    /// An error, starting with its code.
    Error(&'a [u8]),
    /// An integer.
    Integer(i64),
    /// A bulk string.
    Bulk(&'a [u8]),
    /// A null, in any of its encodings.
    Null,
    /// A floating-point number.
    Double(f64),
    /// A boolean.
    Boolean(bool),
    /// The digits of an arbitrary-precision integer.
    BigNumber(&'a [u8]),
    /// A verbatim string.
    Verbatim {
        /// The format, such as `txt`.
        format: [u8; 3],
        /// The text.
        text: &'a [u8],
    },
    /// An array.
    Array(Vec<Value<'a>>),
    /// A map, in wire order.
    Map(Vec<(Value<'a>, Value<'a>)>),
    /// A set.
    Set(Vec<Value<'a>>),
    /// An out-of-band push message.
    Push(Vec<Value<'a>>),
    /// A reply preceded by attributes.
    Attributed {
        /// The attributes, in wire order.
        attributes: Vec<(Value<'a>, Value<'a>)>,
        /// The reply itself.
        value: Box<Value<'a>>,
    },
}

impl<'a> Value<'a> {
    /// The bytes of a bulk, simple or verbatim string.
    #[must_use]
    pub fn as_bytes(&self) -> Option<&'a [u8]> {
        match self {
            Self::Bulk(bytes) | Self::Simple(bytes) | Self::Verbatim { text: bytes, .. } => {
                Some(bytes)
            }
            _ => None,
        }
    }

    /// The value of a non-negative integer.
    #[must_use]
    pub fn as_count(&self) -> Option<u64> {
        if let Self::Integer(number) = self { u64::try_from(*number).ok() } else { None }
    }

    /// The elements of an array or set. Empty for other types.
    #[must_use]
    pub fn items(&self) -> &[Value<'a>] {
        match self {
            Self::Array(items) | Self::Set(items) => items,
            _ => &[],
        }
    }

    /// Looks up a field in a RESP2 map: an array of alternating names and values.
    #[must_use]
    pub fn field(&self, name: &str) -> Option<&Value<'a>> {
        let mut pairs = self.items().as_chunks().0.iter();
        pairs.find(|[key, _]| key.as_bytes() == Some(name.as_bytes())).map(|[_, value]| value)
    }
}

/// The type of a reply, without its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyKind {
    /// A simple string, such as `OK`.
    Simple,
    /// An error.
    Error,
    /// An integer.
    Integer(i64),
    /// Any null.
    Null,
    /// A bulk or verbatim string.
    Bulk {
        /// Length in bytes.
        len: usize,
    },
    /// A double, boolean or big number.
    Scalar,
    /// An array, map or set.
    Aggregate {
        /// The number of elements, or of pairs in a map.
        len: usize,
    },
    /// An out-of-band push message, which is not a reply to a request.
    Push,
}

/// The length and type of a skipped reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Skipped {
    /// Length of the reply in bytes.
    pub consumed: usize,
    /// Its type.
    pub kind: ReplyKind,
}

/// An incremental parser for one connection's replies.
#[derive(Debug, Default)]
pub struct ReplyParser {
    /// The number of bytes parsed so far.
    pos: usize,
    /// How far the search for a line end has progressed, if beyond `pos`.
    scanned: usize,
    /// The end of the last string whose bytes were missing.
    len_min: usize,
    /// The number of elements remaining in each open aggregate, outermost first.
    open: SmallVec<u64, 4>,
    /// The type of the top-level reply, once its header is parsed.
    kind: Option<ReplyKind>,
    /// Whether attributes precede the top-level reply. If so, `open[0]` represents that reply.
    attributed: bool,
}

impl ReplyParser {
    /// A parser at the start of a reply.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Parses the reply at the start of `bytes` and returns it with its length, or `None` if it is
    /// incomplete.
    ///
    /// After `None`, the next call's `bytes` must start at the same position.
    ///
    /// # Errors
    /// If the reply is malformed. The connection is then unusable.
    pub fn next<'a>(
        &mut self,
        bytes: &'a [u8],
    ) -> Result<Option<(usize, Value<'a>)>, ProtocolError> {
        let Some(skipped) = self.skip(bytes)? else { return Ok(None) };
        let mut rest = &bytes[..skipped.consumed];
        let value = build(&mut rest, 0)?;
        assert!(rest.is_empty(), "scanning and building agree");
        Ok(Some((skipped.consumed, value)))
    }

    /// Returns the length and type of the reply at the start of `bytes`, or `None` if it is
    /// incomplete.
    ///
    /// # Errors
    /// If the reply is malformed.
    #[inline]
    pub fn skip(&mut self, bytes: &[u8]) -> Result<Option<Skipped>, ProtocolError> {
        loop {
            let Some(token) = self.token(bytes)? else { return Ok(None) };
            let extent = token.extent(self.pos);
            if extent > bytes.len() {
                self.len_min = extent;
                return Ok(None);
            }
            self.pos = extent;
            if !token.is_attribute() && self.open.len() == usize::from(self.attributed) {
                self.kind = self.kind.or(Some(token.kind()));
            }
            self.descend(&token)?;
            if self.open.is_empty() {
                let skipped = Skipped {
                    consumed: self.pos,
                    kind: self.kind.take().expect("a complete reply has a kind"),
                };
                self.pos = 0;
                (self.scanned, self.len_min) = (0, 0);
                self.attributed = false;
                return Ok(Some(skipped));
            }
        }
    }

    /// How long an incomplete reply is at least, so that a buffer need not grow in steps.
    #[must_use]
    pub fn len_min(&self) -> usize {
        self.len_min
    }

    /// Counts `token` as an element of the innermost aggregate, and opens a new one if it is a
    /// header.
    #[inline(always)]
    fn descend(&mut self, token: &Token) -> Result<(), ProtocolError> {
        // An attribute precedes an element but does not count as one.
        match self.open.last_mut() {
            Some(missing) if !token.is_attribute() => *missing -= 1,
            None if token.is_attribute() => {
                self.attributed = true;
                self.open.push(1);
            }
            _ => {}
        }
        if let Some(elements) = token.elements() {
            if self.open.len() > REPLY_DEPTH_MAX {
                return Err(ProtocolError::TooDeep);
            }
            self.open.push(elements);
        }
        while self.open.last() == Some(&0) {
            self.open.pop();
        }
        Ok(())
    }

    /// Parses the RESP line at `pos` without consuming it. `None` if it is incomplete.
    #[inline(always)]
    fn token(&mut self, bytes: &[u8]) -> Result<Option<Token>, ProtocolError> {
        let from = self.pos.max(self.scanned);
        let Some(rest) = bytes.get(from..) else { return Ok(None) };
        match line_end(rest) {
            Some(at) => {
                let end = from + at;
                Token::parse(&bytes[self.pos..=end]).map(Some)
            }
            None if bytes.len() - self.pos > INLINE_LEN_MAX_BYTES => {
                Err(ProtocolError::InvalidReply)
            }
            None => {
                self.scanned = bytes.len();
                Ok(None)
            }
        }
    }
}

/// The offset of the first line feed. Most lines are too short to pay for a call to `memchr`.
#[inline]
fn line_end(bytes: &[u8]) -> Option<usize> {
    bytes.iter().take(8).position(|byte| *byte == b'\n').or_else(|| memchr(b'\n', bytes))
}

/// One line of a reply.
#[derive(Clone, Copy, Debug)]
struct Token {
    kind: u8,
    /// The integer or length after the type byte, if any. −1 means null.
    number: i64,
    /// The length of the line, including CRLF.
    line_len: usize,
}

impl Token {
    /// Parses a line that ends in `\n`.
    #[inline(always)]
    fn parse(line: &[u8]) -> Result<Self, ProtocolError> {
        let [kind, text @ .., b'\r', b'\n'] = line else {
            return Err(ProtocolError::InvalidReply);
        };
        let number = match kind {
            b'+' | b'-' | b'(' => 0,
            b'_' if text.is_empty() => -1,
            b',' => double(text).map(|_| 0).ok_or(ProtocolError::InvalidReply)?,
            b'#' if matches!(text, b"t" | b"f") => 0,
            b':' => parse_i64(text).ok_or(ProtocolError::InvalidReply)?,
            b'$' | b'=' | b'!' => length(text, REQUEST_LEN_HARD_MAX_BYTES)?,
            b'*' | b'~' | b'>' | b'%' | b'|' => length(text, u32::MAX as usize)?,
            b'_' | b'#' => return Err(ProtocolError::InvalidReply),
            other => return Err(ProtocolError::UnknownType(*other)),
        };
        // Only bulk strings and arrays have a null encoding.
        if number < 0 && !matches!(kind, b'$' | b'*' | b'_' | b':') {
            return Err(ProtocolError::InvalidReply);
        }
        if *kind == b'=' && number < 4 {
            return Err(ProtocolError::InvalidReply);
        }
        Ok(Self { kind: *kind, number, line_len: line.len() })
    }

    /// The end offset of the token, including any payload, if its line starts at `pos`.
    fn extent(&self, pos: usize) -> usize {
        let body_len = match self.kind {
            b'$' | b'=' | b'!' if self.number >= 0 => self.number as usize + 2,
            _ => 0,
        };
        pos + self.line_len + body_len
    }

    fn is_attribute(&self) -> bool {
        self.kind == b'|'
    }

    /// The number of elements that follow, if the token opens a non-empty aggregate.
    fn elements(&self) -> Option<u64> {
        let number = u64::try_from(self.number).ok().filter(|number| *number > 0)?;
        match self.kind {
            b'*' | b'~' | b'>' => Some(number),
            b'%' | b'|' => Some(number * 2),
            _ => None,
        }
    }

    fn kind(&self) -> ReplyKind {
        let len = self.number.max(0) as usize;
        match self.kind {
            b'+' => ReplyKind::Simple,
            b'-' | b'!' => ReplyKind::Error,
            b':' => ReplyKind::Integer(self.number),
            b'>' => ReplyKind::Push,
            b'$' | b'*' | b'_' if self.number < 0 => ReplyKind::Null,
            b'$' => ReplyKind::Bulk { len },
            b'=' => ReplyKind::Bulk { len: len - 4 },
            b'*' | b'~' | b'%' => ReplyKind::Aggregate { len },
            _ => ReplyKind::Scalar,
        }
    }
}

/// Unlike an argument, a reply may be `nan`, or a long double beyond the range of a double.
fn double(text: &[u8]) -> Option<f64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Parses the length of a RESP string or aggregate, where -1 means null.
fn length(text: &[u8], len_max: usize) -> Result<i64, ProtocolError> {
    match parse_i64(text) {
        Some(len) if (-1..=len_max as i64).contains(&len) => Ok(len),
        _ => Err(ProtocolError::InvalidReply),
    }
}

/// Builds the value at the start of `rest`, which must be complete, and advances past it.
fn build<'a>(rest: &mut &'a [u8], depth: usize) -> Result<Value<'a>, ProtocolError> {
    let bytes = *rest;
    let line_end = line_end(bytes).ok_or(ProtocolError::InvalidReply)?;
    let token = Token::parse(&bytes[..=line_end])?;
    let extent = token.extent(0);
    let text = &bytes[1..token.line_len - 2];
    let body = &bytes[token.line_len..extent.max(token.line_len + 2) - 2];
    *rest = &bytes[extent..];
    assert!(depth <= REPLY_DEPTH_MAX + 1, "scanning has bounded the depth");
    Ok(match token.kind {
        b'+' => Value::Simple(text),
        b'-' => Value::Error(text),
        b'!' => Value::Error(body),
        b':' => Value::Integer(token.number),
        b'$' | b'*' | b'_' if token.number < 0 => Value::Null,
        b'$' => Value::Bulk(body),
        b',' => Value::Double(double(text).unwrap_or(f64::NAN)),
        b'#' => Value::Boolean(text == b"t"),
        b'(' => Value::BigNumber(text),
        b'=' => Value::Verbatim { format: [body[0], body[1], body[2]], text: &body[4..] },
        b'*' => Value::Array(elements(rest, token.number, depth)?),
        b'~' => Value::Set(elements(rest, token.number, depth)?),
        b'>' => Value::Push(elements(rest, token.number, depth)?),
        b'%' => Value::Map(pairs(rest, token.number, depth)?),
        _ => {
            let attributes = pairs(rest, token.number, depth)?;
            attributed(rest, attributes, depth)?
        }
    })
}

/// Builds the value after `attributes`. Further attributes are added to them, so that a chain of
/// attributes does not count as nesting.
fn attributed<'a>(
    rest: &mut &'a [u8],
    mut attributes: Vec<(Value<'a>, Value<'a>)>,
    depth: usize,
) -> Result<Value<'a>, ProtocolError> {
    while let [b'|', ..] = rest {
        let line_end = memchr(b'\n', rest).ok_or(ProtocolError::InvalidReply)?;
        let token = Token::parse(&rest[..=line_end])?;
        *rest = &rest[token.line_len..];
        attributes.extend(pairs(rest, token.number, depth)?);
    }
    Ok(Value::Attributed { attributes, value: Box::new(build(rest, depth + 1)?) })
}

fn elements<'a>(
    rest: &mut &'a [u8],
    len: i64,
    depth: usize,
) -> Result<Vec<Value<'a>>, ProtocolError> {
    // Scanning has found that many.
    let mut elements = Vec::with_capacity(len as usize);
    for _ in 0..len {
        elements.push(build(rest, depth + 1)?);
    }
    Ok(elements)
}

fn pairs<'a>(
    rest: &mut &'a [u8],
    len: i64,
    depth: usize,
) -> Result<Vec<(Value<'a>, Value<'a>)>, ProtocolError> {
    (0..len).map(|_| Ok((build(rest, depth + 1)?, build(rest, depth + 1)?))).collect()
}

/// Appends the request of these arguments to `out`.
pub fn encode_command(out: &mut Vec<u8>, args: &[&[u8]]) {
    let mut digits = itoa::Buffer::new();
    out.push(b'*');
    out.extend_from_slice(digits.format(args.len()).as_bytes());
    out.extend_from_slice(b"\r\n");
    for arg in args {
        out.push(b'$');
        out.extend_from_slice(digits.format(arg.len()).as_bytes());
        out.extend_from_slice(b"\r\n");
        out.extend_from_slice(arg);
        out.extend_from_slice(b"\r\n");
    }
}
