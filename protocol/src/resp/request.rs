//! The server side: an incremental request parser.
//!
//! ```text
//! *3\r\n  $3\r\n SET\r\n  $1\r\n k\r\n  $5\r\n value\r\n      or an inline line:  SET k value\r\n
//! └ args_left            └ pos: parsed up to here
//! ```
//!
//! The result does not depend on how the input is fragmented.

use memchr::memchr;

use super::args::{ArgBuf, Span};
use super::error::ProtocolError;
use super::inline;
use super::limits::{ARGS_MAX, REQUEST_LEN_HARD_MAX_BYTES, RequestLimits};
use super::number::parse_i64;

/// The result of parsing the start of a connection's buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parsed {
    /// A complete request. Its spans were appended, and the next request starts after `consumed`
    /// bytes.
    Command {
        /// Length of the request in bytes.
        consumed: usize,
    },
    /// A blank line, `*0` or `*-1`, which gets no reply.
    Empty {
        /// The number of bytes to skip.
        consumed: usize,
    },
    /// The request is incomplete. Keep its bytes, and call again when more have arrived.
    Incomplete {
        /// A lower bound on the number of missing bytes, at least 1.
        hint: usize,
    },
    /// A protocol error. Reply with it and close the connection.
    Invalid(ProtocolError),
}

/// The value of `bulk_len` before the next argument's length has been parsed.
const UNKNOWN: u32 = u32::MAX;

/// An incremental parser for one connection's requests.
#[derive(Debug)]
pub struct RequestParser {
    /// The arguments parsed so far of an incomplete request.
    partial: Vec<Span>,
    /// The number of bytes parsed so far.
    pos: u32,
    /// How far the search for a line end has progressed, if beyond `pos`.
    scanned: u32,
    /// Arguments still missing; 0 before the count is known.
    args_left: u32,
    /// Length of the argument at `pos`, or `UNKNOWN`.
    bulk_len: u32,
}

impl Default for RequestParser {
    fn default() -> Self {
        Self { partial: Vec::new(), pos: 0, scanned: 0, args_left: 0, bulk_len: UNKNOWN }
    }
}

impl RequestParser {
    /// A parser at the start of a request.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Parses the request at the start of `bytes`. If it is complete, appends its spans to `args`;
    /// otherwise leaves `args` unchanged.
    ///
    /// After `Command` or `Empty`, advance the buffer by `consumed`. After `Incomplete`, call again
    /// with the same bytes plus any new ones.
    ///
    /// # Panics
    /// If `bytes` is shorter than in the preceding call that returned `Incomplete`.
    #[inline(always)]
    pub fn next(&mut self, bytes: &[u8], args: &mut ArgBuf, limits: &RequestLimits) -> Parsed {
        debug_assert!(limits.request_len_max <= REQUEST_LEN_HARD_MAX_BYTES, "spans have 31 bits");
        if self.args_left == 0
            && let Some(consumed) = short_request(bytes, &mut args.spans, limits)
        {
            self.scanned = 0;
            return Parsed::Command { consumed };
        }
        self.next_slow(bytes, args, limits)
    }

    /// The slow path, for requests that are long, inline or incomplete.
    fn next_slow(&mut self, bytes: &[u8], args: &mut ArgBuf, limits: &RequestLimits) -> Parsed {
        if self.args_left == 0 {
            match bytes.first() {
                None => return Parsed::Incomplete { hint: 1 },
                Some(b'*') => {}
                Some(_) => return self.inline(bytes, args, limits),
            }
            if let Err(outcome) = self.header(bytes, limits) {
                return outcome;
            }
        }
        if self.partial.is_empty() {
            let before = args.spans.len();
            let outcome = self.bulks(bytes, &mut args.spans, limits);
            if !matches!(outcome, Parsed::Command { .. }) {
                self.partial.extend(args.spans.drain(before..));
            }
            self.reset_if_finished(outcome)
        } else {
            let mut partial = std::mem::take(&mut self.partial);
            let outcome = self.bulks(bytes, &mut partial, limits);
            if matches!(outcome, Parsed::Command { .. }) {
                append_spans(&mut args.spans, partial);
            } else {
                self.partial = partial;
            }
            self.reset_if_finished(outcome)
        }
    }

    /// The heap memory used for the incomplete request, in bytes.
    #[must_use]
    pub fn memory_len(&self) -> usize {
        self.partial.capacity() * size_of::<Span>()
    }

    /// How many arguments of the incomplete request have arrived.
    #[must_use]
    pub fn parsed_arguments(&self) -> usize {
        self.partial.len()
    }

    /// The offset and length of an argument that has not fully arrived.
    #[must_use]
    pub fn pending_argument(&self) -> Option<(usize, usize)> {
        (self.bulk_len != UNKNOWN).then_some((self.pos as usize, self.bulk_len as usize))
    }

    /// Resets the parser for the next request, unless the current one is incomplete.
    #[inline]
    fn reset_if_finished(&mut self, outcome: Parsed) -> Parsed {
        if !matches!(outcome, Parsed::Incomplete { .. }) {
            self.pos = 0;
            self.scanned = 0;
            self.args_left = 0;
            self.bulk_len = UNKNOWN;
            if self.partial.capacity() > 0 {
                self.partial = Vec::new();
            }
        }
        outcome
    }

    /// Parses `*<count>\r\n`. If no arguments are to be parsed, `Err` carries the outcome.
    #[inline]
    fn header(&mut self, bytes: &[u8], limits: &RequestLimits) -> Result<(), Parsed> {
        let (count, next) = match short_number(bytes, 0, b'*') {
            Some((count, next)) => (Some(i64::from(count)), next),
            None => match self.line(bytes, limits.inline_len_max) {
                Line::Text { end, next } => (parse_i64(&bytes[1..end]), next),
                Line::Missing => return Err(Parsed::Incomplete { hint: 1 }),
                Line::TooLong => return Err(self.fail(ProtocolError::TooBigMultibulkCount)),
            },
        };
        match count {
            Some(count) if count <= 0 => {
                Err(self.reset_if_finished(Parsed::Empty { consumed: next }))
            }
            Some(count) if count <= limits.args_max.min(ARGS_MAX) as i64 => {
                self.pos = next as u32;
                self.args_left = count as u32;
                Ok(())
            }
            Some(count) if limits.unauthenticated && count <= i64::from(i32::MAX) => {
                Err(self.fail(ProtocolError::UnauthenticatedMultibulkLength))
            }
            _ => Err(self.fail(ProtocolError::InvalidMultibulkLength)),
        }
    }

    /// Parses arguments into `spans` until the request is complete or the input runs out.
    fn bulks(&mut self, bytes: &[u8], spans: &mut Vec<Span>, limits: &RequestLimits) -> Parsed {
        assert!(bytes.len() >= self.pos as usize, "the buffer of an incomplete request shrank");
        let mut pos = self.pos as usize;
        loop {
            if self.bulk_len == UNKNOWN {
                let mut left = self.args_left;
                while left > 0
                    && let Some((start, end)) = argument(bytes, pos, limits)
                    && end < limits.request_len_max
                {
                    spans.push(Span::of_request(start, end - start));
                    (pos, left) = (end + 2, left - 1);
                }
                self.args_left = left;
            }
            if self.args_left == 0 {
                return Parsed::Command { consumed: pos };
            }
            let len = if self.bulk_len != UNKNOWN {
                self.bulk_len as usize
            } else {
                self.pos = pos as u32;
                match self.bulk_header(bytes, limits) {
                    Ok((len, next)) => {
                        pos = next;
                        len
                    }
                    Err(outcome) => return outcome,
                }
            };
            let end = pos + len + 2;
            if end > bytes.len() {
                self.pos = pos as u32;
                self.bulk_len = len as u32;
                return Parsed::Incomplete { hint: end - bytes.len() };
            }
            spans.push(Span::of_request(pos, len));
            pos = end;
            self.bulk_len = UNKNOWN;
            self.args_left -= 1;
        }
    }

    /// The slow path for `$<length>\r\n` at `pos`. Returns the argument's length and offset.
    #[cold]
    fn bulk_header(
        &mut self,
        bytes: &[u8],
        limits: &RequestLimits,
    ) -> Result<(usize, usize), Parsed> {
        let pos = self.pos as usize;
        let (end, next) = match self.line(bytes, limits.inline_len_max) {
            Line::Text { end, next } => (end, next),
            Line::Missing => return Err(Parsed::Incomplete { hint: 1 }),
            Line::TooLong => return Err(Parsed::Invalid(ProtocolError::TooBigBulkCount)),
        };
        if bytes[pos] != b'$' {
            return Err(Parsed::Invalid(ProtocolError::ExpectedBulk(bytes[pos])));
        }
        let len = match parse_i64(&bytes[pos + 1..end]) {
            Some(len) if (0..=REQUEST_LEN_HARD_MAX_BYTES as i64).contains(&len) => len as usize,
            _ => return Err(Parsed::Invalid(ProtocolError::InvalidBulkLength)),
        };
        if len > limits.arg_len_max {
            return Err(Parsed::Invalid(if limits.unauthenticated {
                ProtocolError::UnauthenticatedBulkLength
            } else {
                ProtocolError::InvalidBulkLength
            }));
        }
        if next + len >= limits.request_len_max.min(REQUEST_LEN_HARD_MAX_BYTES) {
            return Err(Parsed::Invalid(ProtocolError::TooBigRequest));
        }
        Ok((len, next))
    }

    /// Parses an inline request.
    #[cold]
    fn inline(&mut self, bytes: &[u8], args: &mut ArgBuf, limits: &RequestLimits) -> Parsed {
        let from = self.scanned as usize;
        let stop = bytes.len().min(limits.inline_len_max + 1);
        let Some(at) = memchr(b'\n', &bytes[from..stop]) else {
            if bytes.len() > limits.inline_len_max {
                return self.fail(ProtocolError::TooBigInline);
            }
            self.scanned = stop as u32;
            return Parsed::Incomplete { hint: 1 };
        };
        let end = from + at;
        let consumed = end + 1;
        let line = bytes[..end].strip_suffix(b"\r").unwrap_or(&bytes[..end]);
        let before = (args.spans.len(), args.unescaped.len());
        let outcome = match inline::split(line, args) {
            Err(inline::Unbalanced) => Parsed::Invalid(ProtocolError::UnbalancedQuotes),
            Ok(0) => Parsed::Empty { consumed },
            Ok(count) if count <= limits.args_max => Parsed::Command { consumed },
            Ok(_) => Parsed::Invalid(if limits.unauthenticated {
                ProtocolError::UnauthenticatedMultibulkLength
            } else {
                ProtocolError::InvalidMultibulkLength
            }),
        };
        if !matches!(outcome, Parsed::Command { .. }) {
            args.spans.truncate(before.0);
            args.unescaped.truncate(before.1);
        }
        self.reset_if_finished(outcome)
    }

    /// Finds the end of the line at `pos`, without rescanning bytes from earlier calls.
    fn line(&mut self, bytes: &[u8], len_max: usize) -> Line {
        let pos = self.pos as usize;
        let from = pos.max(self.scanned as usize);
        let stop = bytes.len().min(pos + len_max + 1);
        match memchr(b'\r', &bytes[from..stop]) {
            None if bytes.len() - pos > len_max => Line::TooLong,
            None => {
                self.scanned = stop as u32;
                Line::Missing
            }
            Some(at) if from + at + 1 >= bytes.len() => {
                self.scanned = (from + at) as u32;
                Line::Missing
            }
            Some(at) => Line::Text { end: from + at, next: from + at + 2 },
        }
    }

    fn fail(&mut self, error: ProtocolError) -> Parsed {
        self.reset_if_finished(Parsed::Invalid(error))
    }
}

enum Line {
    /// The text ends before `end`, the next token starts at `next`.
    Text {
        end: usize,
        next: usize,
    },
    Missing,
    TooLong,
}

/// Appends spans. Very many keep their buffer, because filling a new one would take long.
fn append_spans(spans: &mut Vec<Span>, mut more: Vec<Span>) {
    if more.len() > spans.capacity() {
        more.splice(..0, spans.drain(..));
        *spans = more;
    } else {
        spans.append(&mut more);
    }
}

/// The fast path for short requests that are complete in the buffer, as nearly all are:
///
/// ```text
/// *2\r\n   $3\r\n GET\r\n   $24\r\n …24 bytes… \r\n
/// 4 bytes  4 bytes         5 bytes
/// ```
///
/// Appends the spans of the first request in `bytes` and returns its length. Returns `None` if the
/// request has another form, is incomplete or exceeds a limit.
#[inline(always)]
fn short_request(bytes: &[u8], spans: &mut Vec<Span>, limits: &RequestLimits) -> Option<usize> {
    let [b'*', count @ b'1'..=b'9', b'\r', _, ..] = *bytes else { return None };
    let count = usize::from(count - b'0');
    if count > limits.args_max {
        return None;
    }
    let before = spans.len();
    let consumed = arguments(bytes, count, spans, limits);
    if consumed.is_none() {
        spans.truncate(before);
    }
    consumed
}

/// Appends the spans of `count` bulk strings after a 4-byte `*N\r\n` header, and returns the
/// request's length. `None` sends the request to the slow path.
#[inline(always)]
fn arguments(
    bytes: &[u8],
    count: usize,
    spans: &mut Vec<Span>,
    limits: &RequestLimits,
) -> Option<usize> {
    let mut pos = 4;
    for _ in 0..count {
        let (start, end) = argument(bytes, pos, limits)?;
        spans.push(Span::of_request(start, end - start));
        pos = end + 2;
    }
    // Checking the last argument against the size limit covers all of them.
    (pos - 2 < limits.request_len_max).then_some(pos)
}

/// Parses the bulk string at `pos` and returns the bounds of its payload, if it is complete.
#[inline(always)]
fn argument(bytes: &[u8], pos: usize, limits: &RequestLimits) -> Option<(usize, usize)> {
    let digit = |byte: u8| usize::from(byte - b'0');
    let (len, start) = match *bytes.get(pos..)?.first_chunk()? {
        [b'$', ones @ b'0'..=b'9', b'\r', _] => (digit(ones), pos + 4),
        [b'$', tens @ b'1'..=b'9', ones @ b'0'..=b'9', b'\r'] => {
            (digit(tens) * 10 + digit(ones), pos + 5)
        }
        _ => {
            let (len, start) = short_number(bytes, pos, b'$')?;
            (len as usize, start)
        }
    };
    let end = start + len;
    let fits = end + 2 <= bytes.len() && len <= limits.arg_len_max;
    fits.then_some((start, end))
}

/// The fast path for `<kind><1 to 9 digits>\r?` at `pos`. Returns the number and the offset after
/// the line, or `None` to fall back to the slow path.
#[inline]
fn short_number(bytes: &[u8], pos: usize, kind: u8) -> Option<(u32, usize)> {
    let line = bytes.get(pos..)?;
    if line.len() < 4 || line[0] != kind {
        return None;
    }
    let mut number = u32::from(line[1].wrapping_sub(b'0'));
    if number > 9 || (number == 0 && line[2] != b'\r') {
        return None;
    }
    for (at, &byte) in line.iter().enumerate().take(11).skip(2) {
        let digit = u32::from(byte.wrapping_sub(b'0'));
        if digit <= 9 && at < 10 {
            number = number * 10 + digit;
        } else if byte == b'\r' && at + 1 < line.len() {
            return Some((number, pos + at + 2));
        } else {
            return None;
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(bytes: &[u8], limits: &RequestLimits) -> (Parsed, Vec<Vec<u8>>) {
        let mut args = ArgBuf::new();
        let parsed = RequestParser::new().next(bytes, &mut args, limits);
        (parsed, args.args(bytes).iter().map(<[u8]>::to_vec).collect())
    }

    #[track_caller]
    fn check_invalid(bytes: &[u8], limits: &RequestLimits, text: &str) {
        match parse(bytes, limits).0 {
            Parsed::Invalid(error) => assert_eq!(error.to_string(), text),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_multibulk_request_is_parsed_up_to_its_end() {
        let (parsed, args) = parse(b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n*1", &RequestLimits::default());
        assert_eq!(parsed, Parsed::Command { consumed: 20 });
        assert_eq!(args, [&b"GET"[..], b"k"]);
    }

    #[test]
    fn empty_requests_are_skipped() {
        for (bytes, consumed) in
            [(&b"\r\n"[..], 2), (b"\n", 1), (b"  \r\n", 4), (b"*0\r\n", 4), (b"*-1\r\n", 5)]
        {
            let limits = RequestLimits::default();
            assert_eq!(parse(bytes, &limits).0, Parsed::Empty { consumed }, "{bytes:?}");
        }
    }

    #[test]
    fn hints_report_the_missing_length() {
        let limits = RequestLimits::default();
        for (bytes, hint) in
            [(&b""[..], 1), (b"*1\r\n$10\r\nabc", 9), (b"*1\r\n", 1), (b"*1\r\n$1\r\na\r", 1)]
        {
            assert_eq!(parse(bytes, &limits).0, Parsed::Incomplete { hint }, "{bytes:?}");
        }
    }

    #[test]
    fn malformed_requests_get_the_protocol_errors_of_redis() {
        let limits = RequestLimits::default();
        let long = |start: &str| [start.as_bytes(), &[b'1'; 65 * 1024]].concat();
        let cases: &[(&[u8], &str)] = &[
            (b"*a\r\n", "invalid multibulk length"),
            (b"*\r\n", "invalid multibulk length"),
            (b"*01\r\n", "invalid multibulk length"),
            (b"*1048577\r\n", "invalid multibulk length"),
            (b"*3000000000\r\n", "invalid multibulk length"),
            (b"*1\r\n$-1\r\n", "invalid bulk length"),
            (b"*1\r\n$x\r\n", "invalid bulk length"),
            (b"*1\r\n$67108865\r\n", "invalid bulk length"),
            (b"*1\r\n$99999999999999999999\r\n", "invalid bulk length"),
            (b"*1\r\n:1\r\n", "expected '$', got ':'"),
            (b"*1\r\n\r\n", "expected '$', got ' '"),
            (b"get \"a\r\n", "unbalanced quotes in request"),
            (&long("a"), "too big inline request"),
            (&long("*"), "too big mbulk count string"),
            (&long("*1\r\n$"), "too big bulk count string"),
        ];
        for (bytes, text) in cases {
            check_invalid(bytes, &limits, &format!("Protocol error: {text}"));
        }
    }

    #[test]
    fn an_invalid_line_leaves_no_arguments() {
        let mut args = ArgBuf::new();
        for line in [&b"a 'b' \"c\r\n"[..], b"\"\r\n"] {
            let parsed = RequestParser::new().next(line, &mut args, &RequestLimits::default());
            assert_eq!(parsed, Parsed::Invalid(ProtocolError::UnbalancedQuotes));
            assert!(args.spans.is_empty() && args.unescaped.is_empty());
        }
    }

    #[test]
    fn unauthenticated_limits_apply() {
        let limits = RequestLimits::unauthenticated();
        let error = "Protocol error: unauthenticated multibulk length";
        check_invalid(b"*11\r\n", &limits, error);
        check_invalid(b"a b c d e f g h i j k\r\n", &limits, error);
        check_invalid(b"*1\r\n$16385\r\n", &limits, "Protocol error: unauthenticated bulk length");
        assert_eq!(parse(b"*10\r\n$16384\r\n", &limits).0, Parsed::Incomplete { hint: 16386 });
    }

    #[test]
    fn the_whole_request_is_bounded() {
        let limits = RequestLimits { request_len_max: 40, ..RequestLimits::default() };
        let bytes = b"*9\r\n$9\r\n123456789\r\n$9\r\n123456789\r\n$9\r\n123456789\r\n";
        check_invalid(bytes, &limits, "Protocol error: too big request");
    }
}
