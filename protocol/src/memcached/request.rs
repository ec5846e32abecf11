//! The memcached request parser. The first byte of each request selects the protocol.
//!
//! The result does not depend on how the input is fragmented. An incomplete request is simply
//! parsed again, which is cheap: its line is short and its value is never scanned.

use memchr::{memchr, memchr2};

use super::text::OVERSIZED;
use super::{KEY_LEN_MAX_BYTES, LINE_LEN_MAX_BYTES, MALFORMED, ReplyFormat, TOO_LARGE, WORDS_MAX};
use super::{binary, meta, number};
use crate::resp::{ArgBuf, Parsed, ProtocolError, RequestLimits, Span};

/// The names of the internal commands.
pub(super) mod name {
    use crate::resp::Span;

    pub(crate) const GET: Span = Span::of_static(b"mcget");
    pub(crate) const SET: Span = Span::of_static(b"mcset");
    pub(crate) const TOUCH: Span = Span::of_static(b"mctouch");
    pub(crate) const COUNT: Span = Span::of_static(b"mccount");
    pub(crate) const DELETE: Span = Span::of_static(b"mcdelete");
    pub(crate) const FLUSH: Span = Span::of_static(b"mcflush");
    pub(crate) const STATS: Span = Span::of_static(b"mcstats");
    pub(crate) const SELF: Span = Span::of_static(b"mcself");
    pub(crate) const AUTH: Span = Span::of_static(b"mcauth");
}

/// The parser state between two requests. A new parser can resume from it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Framing {
    /// The reply format of the latest request.
    pub format: ReplyFormat,
    /// The latest request expects no reply.
    pub noreply: bool,
    next: Next,
}

/// How to interpret the next bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Next {
    #[default]
    Request,
    /// More keys of a multi-key get.
    Keys(Retrieval),
    /// Skip this many remaining bytes of a rejected request.
    DiscardBytes(u64),
    /// Skip the rest of a rejected line.
    DiscardLine,
}

/// A retrieval command: `get`, `gets`, `gat` or `gats`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Retrieval {
    with_cas: bool,
    /// The new expiry, for `gat` and `gats`.
    expiry: Option<i64>,
}

/// The largest length that memcached accepts as well-formed.
const VALUE_LEN_MAX_BYTES: usize = i32::MAX as usize - 2;

/// Parses one connection's requests.
#[derive(Debug, Default)]
pub struct RequestParser {
    framing: Framing,
    /// The offset and length of a value that has not fully arrived.
    pending: Option<(usize, usize)>,
}

impl From<Framing> for RequestParser {
    fn from(framing: Framing) -> Self {
        Self { framing, pending: None }
    }
}

impl RequestParser {
    /// The state from which another parser can resume after the latest request.
    #[must_use]
    pub fn framing(&self) -> Framing {
        self.framing
    }

    /// The offset and length of a value that has not fully arrived.
    #[must_use]
    pub fn pending_argument(&self) -> Option<(usize, usize)> {
        self.pending
    }

    /// Parses the next request, with the same contract as
    /// [`resp::RequestParser::next`](crate::resp::RequestParser::next).
    pub fn next(&mut self, bytes: &[u8], args: &mut ArgBuf, limits: &RequestLimits) -> Parsed {
        let before = args.mark();
        self.pending = None;
        let parsed = match self.framing.next {
            _ if bytes.is_empty() => Parsed::Incomplete { hint: 1 },
            Next::Request if bytes[0] == binary::REQUEST => self.parse_frame(bytes, args, limits),
            Next::Request => self.line(bytes, args, limits),
            Next::Keys(retrieval) => self.key(retrieval, 0, bytes, args),
            Next::DiscardBytes(len) => {
                let consumed = bytes.len().min(usize::try_from(len).unwrap_or(usize::MAX));
                let left = len - consumed as u64;
                self.framing.next = if left > 0 { Next::DiscardBytes(left) } else { Next::Request };
                Parsed::Empty { consumed }
            }
            Next::DiscardLine => {
                let end = memchr(b'\n', bytes);
                self.framing.next = if end.is_some() { Next::Request } else { Next::DiscardLine };
                Parsed::Empty { consumed: end.map_or(bytes.len(), |end| end + 1) }
            }
        };
        if !matches!(parsed, Parsed::Command { .. }) {
            args.truncate(before);
        }
        parsed
    }

    /// Parses a text or meta request line, and the data block of a storage command.
    #[inline]
    fn line(&mut self, bytes: &[u8], args: &mut ArgBuf, limits: &RequestLimits) -> Parsed {
        (self.framing.format, self.framing.noreply) = (ReplyFormat::Text, false);
        if !limits.unauthenticated {
            let retrieval = |with_cas| Retrieval { with_cas, expiry: None };
            match bytes {
                [b'g', b'e', b't', b' ', ..] => return self.key(retrieval(false), 4, bytes, args),
                [b'g', b'e', b't', b's', b' ', ..] => {
                    return self.key(retrieval(true), 5, bytes, args);
                }
                _ => {}
            }
        }
        let window = &bytes[..bytes.len().min(LINE_LEN_MAX_BYTES)];
        let end = memchr(b'\n', window);
        let line = &window[..end.unwrap_or(window.len())];
        if let Some((retrieval, from)) = parse_gat(line) {
            return self.key(retrieval, from, bytes, args);
        }
        let Some(end) = end else {
            return match window.len() {
                LINE_LEN_MAX_BYTES => Parsed::Invalid(ProtocolError::TooBigInline),
                _ => Parsed::Incomplete { hint: 1 },
            };
        };
        let mut words = Words::default();
        if !words.split(line.strip_suffix(b"\r").unwrap_or(line)) {
            return self.reject("CLIENT_ERROR options flags are too long", end + 1, args);
        }
        let verb = words.get(line, 0);
        let len_at = match verb {
            b"set" | b"add" | b"replace" | b"append" | b"prepend" | b"cas" => 4,
            b"ms" => 2,
            _ => {
                self.framing.noreply = words.last(line) == b"noreply" && accepts_noreply(verb);
                words.push_to(args, line);
                return Parsed::Command { consumed: end + 1 };
            }
        };
        self.framing.noreply = words.last(line) == b"noreply" && len_at == 4;
        if words.count <= len_at {
            return self.reject(if len_at == 4 { "ERROR" } else { MALFORMED }, end + 1, args);
        }
        let len = number::<usize>(words.get(line, len_at));
        // With an invalid length, no data block is expected.
        let Some(len) = len.filter(|len| *len <= VALUE_LEN_MAX_BYTES) else {
            return self.reject(MALFORMED, end + 1, args);
        };
        let (from, value_end) = (end + 1, end + 1 + len);
        if len > limits.arg_len_max {
            self.framing.next = Next::DiscardBytes(len as u64 + 2);
            if limits.unauthenticated || !matches!(verb, b"set" | b"ms") {
                return self.reject(TOO_LARGE, from, args);
            }
            args.push(name::DELETE);
            words.push_key_to(args, line);
            args.push_text(OVERSIZED);
            return Parsed::Command { consumed: from };
        }
        let Some(line_end) = bytes.get(value_end..value_end + 2) else {
            self.pending = Some((from, len));
            return Parsed::Incomplete { hint: value_end + 2 - bytes.len() };
        };
        if line_end != b"\r\n" {
            self.framing.next = Next::DiscardLine;
            return self.reject("CLIENT_ERROR bad data chunk", value_end, args);
        }
        if limits.unauthenticated {
            // Text-protocol authentication: the value of a storage command is `user password`.
            let value = &bytes[from..value_end];
            let user_len = memchr(b' ', value).unwrap_or(len);
            args.push(name::AUTH);
            args.push(Span::of_request(from, user_len));
            let password_at = (from + user_len + 1).min(value_end);
            args.push(Span::of_request(password_at, value_end - password_at));
        } else {
            args.push(name::SET);
            words.push_key_to(args, line);
            args.push(Span::of_request(from, len));
            words.push_rest_to(args);
        }
        Parsed::Command { consumed: value_end + 2 }
    }

    /// Parses the next key of a retrieval command, starting at offset `from`.
    #[inline]
    fn key(
        &mut self,
        retrieval: Retrieval,
        from: usize,
        bytes: &[u8],
        args: &mut ArgBuf,
    ) -> Parsed {
        self.framing.format = ReplyFormat::Text;
        let from = from + leading_spaces(&bytes[from..]);
        if from > LINE_LEN_MAX_BYTES {
            return Parsed::Invalid(ProtocolError::TooBigInline);
        }
        let window = &bytes[from..bytes.len().min(from + KEY_LEN_MAX_BYTES + 2)];
        let Some(len) = memchr2(b' ', b'\n', window) else {
            if window.len() == KEY_LEN_MAX_BYTES + 2 {
                self.framing.next = Next::DiscardLine;
                return self.reject(MALFORMED, from + window.len(), args);
            }
            return Parsed::Incomplete { hint: 1 };
        };
        let key = window[..len].strip_suffix(b"\r").unwrap_or(&window[..len]);
        let next_at = from + len + leading_spaces(&bytes[from + len..]);
        if next_at > 2 * LINE_LEN_MAX_BYTES {
            return Parsed::Invalid(ProtocolError::TooBigInline);
        }
        let line_end = match bytes[next_at..] {
            [b'\n', ..] => 1,
            [b'\r', b'\n', ..] => 2,
            [] | [b'\r'] => return Parsed::Incomplete { hint: 1 },
            _ => 0,
        };
        if key.is_empty() || key.len() > KEY_LEN_MAX_BYTES {
            self.framing.next = if line_end > 0 { Next::Request } else { Next::DiscardLine };
            let text = if key.is_empty() { "ERROR" } else { MALFORMED };
            return self.reject(text, next_at + line_end, args);
        }
        args.push(if retrieval.expiry.is_some() { name::TOUCH } else { name::GET });
        args.push(Span::of_request(from, key.len()));
        // A trailing newline in the verb marks the last key.
        args.push(match (retrieval.with_cas, line_end > 0) {
            (false, false) => const { Span::of_static(b"get") },
            (false, true) => const { Span::of_static(b"get\n") },
            (true, false) => const { Span::of_static(b"gets") },
            (true, true) => const { Span::of_static(b"gets\n") },
        });
        if let Some(expiry) = retrieval.expiry {
            args.push_text(itoa::Buffer::new().format(expiry).as_bytes());
        }
        if line_end == 0 {
            (self.framing.format, self.framing.next) =
                (ReplyFormat::Partial, Next::Keys(retrieval));
        } else {
            self.framing.next = Next::Request;
        }
        Parsed::Command { consumed: next_at + line_end }
    }

    /// Parses a binary request.
    #[inline]
    fn parse_frame(&mut self, bytes: &[u8], args: &mut ArgBuf, limits: &RequestLimits) -> Parsed {
        let Some(header) = binary::Header::read(bytes) else {
            return Parsed::Incomplete { hint: binary::HEADER_LEN - bytes.len() };
        };
        (self.framing.format, self.framing.noreply) = (header.format(), header.is_silent());
        let Some(layout) = header.layout() else {
            return Parsed::Invalid(ProtocolError::InvalidFrame);
        };
        let (key_at, value_at, end) = header.offsets();
        if end - value_at > limits.arg_len_max && bytes.len() >= value_at {
            self.framing.next = Next::DiscardBytes((end - value_at) as u64);
            if limits.unauthenticated || !header.is_set() {
                return self.reject(TOO_LARGE, value_at, args);
            }
            args.push(name::DELETE);
            args.push(Span::of_request(key_at, value_at - key_at));
            args.push_text(OVERSIZED);
            return Parsed::Command { consumed: value_at };
        }
        if bytes.len() < end {
            let is_allowed = end - value_at <= limits.arg_len_max;
            self.pending = is_allowed.then_some((value_at, end - value_at));
            return Parsed::Incomplete { hint: 1 };
        }
        args.push(layout.name);
        if layout.has_key {
            args.push(Span::of_request(key_at, value_at - key_at));
        }
        if layout.has_value {
            args.push(Span::of_request(value_at, end - value_at));
        }
        args.push(Span::of_request(0, key_at));
        Parsed::Command { consumed: end }
    }

    /// Replaces the first `consumed` bytes with a command that replies with the error `text`.
    #[cold]
    fn reject(&mut self, text: &str, consumed: usize, args: &mut ArgBuf) -> Parsed {
        args.push(name::SELF);
        args.push_text(b"refuse");
        args.push_text(text.as_bytes());
        Parsed::Command { consumed }
    }
}

fn leading_spaces(bytes: &[u8]) -> usize {
    bytes.iter().take_while(|byte| **byte == b' ').count()
}

/// Parses `gat <expiry> ` or `gats <expiry> `, and returns the offset of the keys. Anything else,
/// valid or not, is left to the general line parser.
fn parse_gat(line: &[u8]) -> Option<(Retrieval, usize)> {
    let with_cas = match line {
        [b'g', b'a', b't', b' ', ..] => false,
        [b'g', b'a', b't', b's', b' ', ..] => true,
        _ => return None,
    };
    let verb_len = 3 + usize::from(with_cas);
    let from = verb_len + leading_spaces(&line[verb_len..]);
    let len = memchr(b' ', &line[from..])?;
    let expiry = number(&line[from..from + len])?;
    Some((Retrieval { with_cas, expiry: Some(expiry) }, from + len))
}

/// Whether a command without a data block accepts `noreply`.
fn accepts_noreply(verb: &[u8]) -> bool {
    matches!(verb, b"delete" | b"incr" | b"decr" | b"touch" | b"flush_all" | b"verbosity")
}

/// The space-separated tokens of a line.
#[derive(Default)]
struct Words {
    spans: [(u16, u16); WORDS_MAX],
    count: usize,
}

impl Words {
    /// Splits `line`. Returns false if it has too many tokens.
    fn split(&mut self, line: &[u8]) -> bool {
        let mut at = leading_spaces(line);
        while at < line.len() {
            let rest = &line[at..];
            // Only the key is long enough for `memchr` to pay off.
            let len = match self.count {
                1 => memchr(b' ', rest).unwrap_or(rest.len()),
                _ => rest.iter().take_while(|byte| **byte != b' ').count(),
            };
            let Some(span) = self.spans.get_mut(self.count) else { return false };
            *span = (at as u16, len as u16);
            self.count += 1;
            at += len + leading_spaces(&line[at + len..]);
        }
        true
    }

    /// The token at `index`, or an empty slice.
    fn get<'a>(&self, line: &'a [u8], index: usize) -> &'a [u8] {
        let (at, len) = self.spans.get(index).copied().unwrap_or_default();
        &line[usize::from(at)..usize::from(at + len)]
    }

    fn last<'a>(&self, line: &'a [u8]) -> &'a [u8] {
        self.get(line, self.count.saturating_sub(1))
    }

    /// Appends to `args` the internal command (`mcget`, `mcdelete`, …) for a memcached request line
    /// without a data block.
    fn push_to(&self, args: &mut ArgBuf, line: &[u8]) {
        let name = match self.get(line, 0) {
            _ if self.count < 2 => None,
            b"mg" if meta::is_read_only((2..self.count).map(|at| self.get(line, at))) => {
                Some(name::GET)
            }
            b"mg" | b"touch" => Some(name::TOUCH),
            b"me" => Some(name::GET),
            b"delete" | b"md" => Some(name::DELETE),
            b"incr" | b"decr" | b"ma" => Some(name::COUNT),
            _ => None,
        };
        if let Some(name) = name {
            args.push(name);
            self.push_key_to(args, line);
            return self.push_rest_to(args);
        }
        args.push(match self.get(line, 0) {
            b"flush_all" => name::FLUSH,
            b"stats" => name::STATS,
            _ => name::SELF,
        });
        self.spans[..self.count.max(1)].iter().for_each(|span| push(args, *span));
    }

    /// Appends the key of a memcached request line to `args`, base64-decoded if the meta flag `b`
    /// is present.
    fn push_key_to(&self, args: &mut ArgBuf, line: &[u8]) {
        let is_meta = self.spans[0].1 == 2;
        let encoded = is_meta && (2..self.count).any(|at| self.get(line, at) == b"b");
        match encoded.then(|| meta::decode_key(self.get(line, 1))) {
            Some(key) => args.push_text(&key),
            None => push(args, self.spans[1]),
        }
    }

    /// Pushes every token except the key.
    fn push_rest_to(&self, args: &mut ArgBuf) {
        push(args, self.spans[0]);
        self.spans[2..self.count].iter().for_each(|span| push(args, *span));
    }
}

fn push(args: &mut ArgBuf, (at, len): (u16, u16)) {
    args.push(Span::of_request(usize::from(at), usize::from(len)));
}
