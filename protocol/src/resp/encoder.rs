//! Encodes replies in RESP2 or RESP3.

use std::io::Write as _;

use super::error::ProtocolError;
use crate::memcached::ReplyFormat;

/// The protocol of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Proto {
    /// The default for a new connection.
    #[default]
    Resp2,
    /// After `HELLO 3`.
    Resp3,
    /// memcached, with the reply format of the current request. The encoder writes only errors.
    Memcached(ReplyFormat),
}

impl Proto {
    /// The protocol version as HELLO reports it, or 0 for memcached.
    #[must_use]
    pub const fn number(self) -> i64 {
        match self {
            Self::Resp2 => 2,
            Self::Resp3 => 3,
            Self::Memcached(_) => 0,
        }
    }
}

/// One token of a reply. An aggregate is only a header, and its elements follow as separate tokens,
/// so that a long reply can be written in parts.
///
/// | token | RESP3 | RESP2 |
/// |---|---|---|
/// | `Null` | `_` | `$-1` |
/// | `NullArray` | `_` | `*-1` |
/// | `Double` | `,` | bulk |
/// | `Verbatim` | `=` | bulk |
/// | `Map(n)` | `%n` | `*2n` |
/// | `Set(n)` `Push(n)` | `~n` `>n` | `*n` |
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Reply<'a> {
    /// A simple string, such as `OK`.
    Simple(&'a str),
    /// An error, starting with its code: `ERR syntax error`.
    Error(&'a str),
    /// An integer.
    Integer(i64),
    /// A bulk string.
    Bulk(&'a [u8]),
    /// A null bulk string.
    Null,
    /// A null array.
    NullArray,
    /// A floating-point number.
    Double(f64),
    /// A verbatim string.
    Verbatim {
        /// The format: `txt` or `mkd`.
        format: [u8; 3],
        /// The text.
        text: &'a [u8],
    },
    /// The header of an array with this many elements.
    Array(usize),
    /// The header of a map with this many pairs.
    Map(usize),
    /// The header of a set with this many elements.
    Set(usize),
    /// The header of a push message with this many elements.
    Push(usize),
}

/// Appends replies to an output buffer.
#[derive(Debug)]
pub struct Encoder<'a> {
    out: &'a mut Vec<u8>,
    proto: Proto,
}

impl<'a> Encoder<'a> {
    /// An encoder that appends to `out`.
    #[inline]
    #[must_use]
    pub fn new(out: &'a mut Vec<u8>, proto: Proto) -> Self {
        Self { out, proto }
    }

    /// Switches the protocol, so that HELLO can reply in the version that it negotiated.
    pub fn set_proto(&mut self, proto: Proto) {
        self.proto = proto;
    }

    /// The protocol in use.
    #[must_use]
    pub fn proto(&self) -> Proto {
        self.proto
    }

    /// Whether the protocol is RESP3.
    #[must_use]
    pub fn is_resp3(&self) -> bool {
        self.proto == Proto::Resp3
    }

    /// The reply format, if this is a memcached connection. The memcached encoders write directly
    /// to [`Encoder::bytes`].
    #[inline]
    #[must_use]
    pub fn memcached(&self) -> Option<ReplyFormat> {
        if let Proto::Memcached(format) = self.proto { Some(format) } else { None }
    }

    /// The output buffer, for replies that this encoder cannot produce.
    #[inline]
    pub fn bytes(&mut self) -> &mut Vec<u8> {
        self.out
    }

    /// Appends replies that are already encoded in the right protocol.
    #[inline]
    pub fn encoded(&mut self, replies: &[u8]) {
        self.out.extend_from_slice(replies);
    }

    /// The length of the output buffer, including what preceded this encoder.
    #[inline]
    #[must_use]
    pub fn written_len(&self) -> usize {
        self.out.len()
    }

    /// The output from offset `start` on.
    #[inline]
    #[must_use]
    pub fn written_from(&self, start: usize) -> &[u8] {
        self.out.get(start..).unwrap_or_default()
    }

    /// Appends one token.
    pub fn write(&mut self, reply: Reply<'_>) {
        match reply {
            Reply::Simple(text) => self.simple(text),
            Reply::Error(text) => self.error(text),
            Reply::Integer(number) => self.integer(number),
            Reply::Bulk(bytes) => self.bulk(bytes),
            Reply::Null => self.null(),
            Reply::NullArray => self.null_array(),
            Reply::Double(number) => self.double(number),
            Reply::Verbatim { format, text } => self.verbatim(format, text),
            Reply::Array(len) => self.array(len),
            Reply::Map(len) => self.map(len),
            Reply::Set(len) => self.set(len),
            Reply::Push(len) => self.push(len),
        }
    }

    /// `+OK`.
    #[inline]
    pub fn ok(&mut self) {
        self.out.extend_from_slice(b"+OK\r\n");
    }

    /// Writes a simple string, replacing CR and LF with spaces.
    #[inline]
    pub fn simple(&mut self, text: &str) {
        self.line(b'+', text);
    }

    /// Writes an error, replacing CR and LF with spaces. `text` starts with the error code.
    pub fn error(&mut self, text: &str) {
        match self.proto {
            Proto::Memcached(format) => format.encode_error(text, self.out),
            _ => self.line(b'-', text),
        }
    }

    /// Writes `-ERR Protocol error: …`, the last reply before the connection is closed.
    pub fn protocol_error(&mut self, error: ProtocolError) {
        self.error(&format!("ERR {error}"));
    }

    /// Writes an integer.
    #[inline]
    pub fn integer(&mut self, number: i64) {
        // Fast path for the most common values.
        match number {
            0 => self.out.extend_from_slice(b":0\r\n"),
            1 => self.out.extend_from_slice(b":1\r\n"),
            _ => {
                let mut digits = itoa::Buffer::new();
                self.out.push(b':');
                self.out.extend_from_slice(digits.format(number).as_bytes());
                self.out.extend_from_slice(b"\r\n");
            }
        }
    }

    /// Writes a boolean, which in RESP2 is 0 or 1.
    #[inline]
    pub fn boolean(&mut self, is_true: bool) {
        match self.proto {
            Proto::Resp3 => self.encoded(if is_true { b"#t\r\n" } else { b"#f\r\n" }),
            _ => self.integer(is_true.into()),
        }
    }

    /// Writes a bulk string.
    #[inline]
    pub fn bulk(&mut self, bytes: &[u8]) {
        self.out.reserve(bytes.len() + 16);
        self.bulk_header(bytes.len());
        self.out.extend_from_slice(bytes);
        self.bulk_end();
    }

    /// Writes a bulk string whose `len` bytes are appended by `write`.
    ///
    /// # Panics
    /// If `write` appends a different number of bytes.
    pub fn bulk_with(&mut self, len: usize, write: impl FnOnce(&mut Vec<u8>)) {
        self.out.reserve(len + 16);
        self.bulk_header(len);
        let end = self.out.len() + len;
        write(self.out);
        assert_eq!(self.out.len(), end, "the payload matches the declared length");
        self.bulk_end();
    }

    /// Writes the header of a bulk string whose payload the caller sends separately. `len` bytes
    /// and [`Encoder::bulk_end`] must follow.
    #[inline]
    pub fn bulk_header(&mut self, len: usize) {
        self.header(b'$', len as u64);
    }

    /// Writes the CRLF that terminates a bulk string.
    #[inline]
    pub fn bulk_end(&mut self) {
        self.out.extend_from_slice(b"\r\n");
    }

    /// Writes `text` as a bulk string.
    #[inline]
    pub fn bulk_str(&mut self, text: &str) {
        self.bulk(text.as_bytes());
    }

    /// Writes a null bulk string.
    #[inline]
    pub fn null(&mut self) {
        self.out.extend_from_slice(match self.proto {
            Proto::Resp3 => b"_\r\n",
            _ => b"$-1\r\n",
        });
    }

    /// Writes a null array.
    #[inline]
    pub fn null_array(&mut self) {
        self.out.extend_from_slice(match self.proto {
            Proto::Resp3 => b"_\r\n",
            _ => b"*-1\r\n",
        });
    }

    /// Writes a double in the shortest form that round-trips.
    pub fn double(&mut self, number: f64) {
        let mut text = [0u8; 32];
        let len = format_double(number, &mut text);
        match self.proto {
            Proto::Resp3 => {
                self.out.push(b',');
                self.out.extend_from_slice(&text[..len]);
                self.out.extend_from_slice(b"\r\n");
            }
            _ => self.bulk(&text[..len]),
        }
    }

    /// Writes a double as a bulk string, even in RESP3.
    pub fn double_text(&mut self, number: f64) {
        let mut text = [0u8; 32];
        let len = format_double(number, &mut text);
        self.bulk(&text[..len]);
    }

    /// Writes a verbatim string. `format` is `txt` or `mkd`.
    pub fn verbatim(&mut self, format: [u8; 3], text: &[u8]) {
        match self.proto {
            Proto::Resp3 => {
                self.header(b'=', text.len() as u64 + 4);
                self.out.extend_from_slice(&format);
                self.out.push(b':');
                self.out.extend_from_slice(text);
                self.bulk_end();
            }
            _ => self.bulk(text),
        }
    }

    /// Writes the header of an array of `len` elements.
    #[inline]
    pub fn array(&mut self, len: usize) {
        self.header(b'*', len as u64);
    }

    /// Writes the header of a map of `len` pairs.
    pub fn map(&mut self, len: usize) {
        match self.proto {
            Proto::Resp3 => self.header(b'%', len as u64),
            _ => self.header(b'*', len as u64 * 2),
        }
    }

    /// Writes the name of a map's next entry. Its value must follow.
    pub fn field(&mut self, name: &str) -> &mut Self {
        self.bulk_str(name);
        self
    }

    /// Writes an array of bulk strings.
    pub fn bulks(&mut self, strings: impl ExactSizeIterator<Item: AsRef<[u8]>>) {
        self.array(strings.len());
        strings.for_each(|string| self.bulk(string.as_ref()));
    }

    /// Writes the header of an array of `len` elements or, if `are_pairs`, of `len` pairs: nested
    /// in RESP3, flat in RESP2. Start each with [`Encoder::pair`].
    pub fn pairs(&mut self, len: usize, are_pairs: bool) {
        self.array(if are_pairs && !self.is_resp3() { 2 * len } else { len });
    }

    /// Begins an element of [`Encoder::pairs`], such as a member with its score: only RESP3 nests a
    /// pair in its own array.
    pub fn pair(&mut self, is_pair: bool) {
        if is_pair && self.is_resp3() {
            self.array(2);
        }
    }

    /// Writes the header of a set of `len` elements.
    pub fn set(&mut self, len: usize) {
        self.aggregate(b'~', len);
    }

    /// Writes the header of a push message of `len` elements.
    pub fn push(&mut self, len: usize) {
        self.aggregate(b'>', len);
    }

    fn aggregate(&mut self, resp3_type: u8, len: usize) {
        match self.proto {
            Proto::Resp3 => self.header(resp3_type, len as u64),
            _ => self.header(b'*', len as u64),
        }
    }

    /// Writes a type byte and a length. Lengths below 1000, the common case, take one fixed-size
    /// copy.
    #[inline]
    fn header(&mut self, kind: u8, len: u64) {
        let digit = |unit: u64| b'0' + (len / unit % 10) as u8;
        match len {
            0..10 => self.out.extend_from_slice(&[kind, digit(1), b'\r', b'\n']),
            10..100 => self.out.extend_from_slice(&[kind, digit(10), digit(1), b'\r', b'\n']),
            100..1000 => {
                let text = [kind, digit(100), digit(10), digit(1), b'\r', b'\n'];
                self.out.extend_from_slice(&text);
            }
            _ => {
                let mut digits = itoa::Buffer::new();
                self.out.push(kind);
                self.out.extend_from_slice(digits.format(len).as_bytes());
                self.out.extend_from_slice(b"\r\n");
            }
        }
    }

    #[inline]
    fn line(&mut self, kind: u8, text: &str) {
        self.out.push(kind);
        let from = self.out.len();
        self.out.extend_from_slice(text.as_bytes());
        for byte in &mut self.out[from..] {
            if matches!(*byte, b'\r' | b'\n') {
                *byte = b' ';
            }
        }
        self.out.extend_from_slice(b"\r\n");
    }
}

/// Formats `number` into `text` and returns the length. Uses the fewest digits that round-trip, and
/// switches to an exponent where Redis does.
fn format_double(number: f64, text: &mut [u8; 32]) -> usize {
    let mut rest = &mut text[..];
    let whole = number as i64;
    // Most scores are integral. As in Redis, those up to 2^62 are formatted as integers, so that
    // commands such as INCRBY accept them.
    let is_integer =
        (whole as f64).to_bits() == number.to_bits() && whole.unsigned_abs() <= 1 << 62;
    let written = if is_integer {
        rest.write_all(itoa::Buffer::new().format(whole).as_bytes())
    } else if number.is_nan() {
        write!(rest, "nan")
    } else if number.is_infinite() {
        write!(rest, "{}", if number > 0.0 { "inf" } else { "-inf" })
    } else if let Some(plain) = plain_fraction(number, &mut zmij::Buffer::new()) {
        rest.write_all(plain.as_bytes())
    } else {
        let shortest = format!("{number:e}");
        let (digits, exponent) = shortest.split_once('e').unwrap_or((&shortest, "0"));
        let exponent: i32 = exponent.parse().unwrap_or(0);
        let decimals = digits.split_once('.').map_or(0, |(_, decimals)| decimals.len() as i32);
        let (scale, len) = (exponent - decimals, decimals + 1);
        let is_short = match scale {
            0.. => exponent < len + 7,
            _ => scale > -7 || exponent.abs() < 4,
        };
        match is_short {
            true => write!(rest, "{number}"),
            false => write!(rest, "{digits}e{exponent:+}"),
        }
    };
    let rest_len = rest.len();
    assert!(written.is_ok(), "a double is at most 24 bytes long");
    32 - rest_len
}

/// Formats the usual kind of fraction, which has no exponent in Redis, without allocating.
fn plain_fraction(number: f64, buffer: &mut zmij::Buffer) -> Option<&str> {
    if !(1e-3..1e15).contains(&number.abs()) {
        return None;
    }
    let text = buffer.format_finite(number);
    (number.abs() < 1e4 || text.bytes().rev().take(7).any(|byte| byte == b'.')).then_some(text)
}

/// An owned reply that can be produced on another thread.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SimpleReply {
    /// OK.
    Ok,
    /// An integer.
    Count(i64),
    /// A bulk string.
    Text(String),
}

impl SimpleReply {
    /// Writes the reply.
    pub fn write(&self, out: &mut Encoder<'_>) {
        match self {
            Self::Ok => out.ok(),
            Self::Count(count) => out.integer(*count),
            Self::Text(text) => out.bulk_str(text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(reply: Reply<'_>, resp2: &str, resp3: &str) {
        for (proto, want) in [(Proto::Resp2, resp2), (Proto::Resp3, resp3)] {
            let mut out = Vec::new();
            Encoder::new(&mut out, proto).write(reply);
            assert_eq!(String::from_utf8_lossy(&out), want, "{reply:?} {proto:?}");
        }
    }

    #[test]
    fn every_reply_type_is_encoded_in_resp2_and_resp3() {
        check(Reply::Simple("OK"), "+OK\r\n", "+OK\r\n");
        check(Reply::Error("ERR a\r\nb"), "-ERR a  b\r\n", "-ERR a  b\r\n");
        check(Reply::Integer(i64::MIN), ":-9223372036854775808\r\n", ":-9223372036854775808\r\n");
        check(Reply::Integer(1), ":1\r\n", ":1\r\n");
        check(Reply::Bulk(b""), "$0\r\n\r\n", "$0\r\n\r\n");
        check(Reply::Bulk(b"hello world"), "$11\r\nhello world\r\n", "$11\r\nhello world\r\n");
        for len in [0, 1, 9, 10, 11, 90, 99, 100, 101, 120, 999, 1000, 1001, 12345, u32::MAX] {
            check(Reply::Array(len as usize), &format!("*{len}\r\n"), &format!("*{len}\r\n"));
        }
        check(Reply::Null, "$-1\r\n", "_\r\n");
        check(Reply::NullArray, "*-1\r\n", "_\r\n");
        check(Reply::Verbatim { format: *b"txt", text: b"hi" }, "$2\r\nhi\r\n", "=6\r\ntxt:hi\r\n");
        check(Reply::Array(3), "*3\r\n", "*3\r\n");
        check(Reply::Map(30), "*60\r\n", "%30\r\n");
        check(Reply::Set(2), "*2\r\n", "~2\r\n");
        check(Reply::Push(2), "*2\r\n", ">2\r\n");
    }

    #[test]
    fn doubles_are_formatted_as_in_redis() {
        let cases = [
            (1.0, "1"),
            (-0.5, "-0.5"),
            (0.1, "0.1"),
            (1e300, "1e+300"),
            (1e17, "100000000000000000"),
            (2_f64.powi(62), "4611686018427387904"),
            (5e18, "5e+18"),
            (0.0, "0"),
            (-0.0, "-0"),
            (12e6, "12000000"),
            (-12e7, "-120000000"),
            (12e8, "1200000000"),
            (1e-7, "1e-7"),
            (0.00012, "0.00012"),
            (0.001_234_567_8, "0.0012345678"),
            (0.000_123_456_78, "1.2345678e-4"),
            (-9_999.123_456_789, "-9999.123456789"),
            (1_700_000_000.123_456, "1700000000.123456"),
            (10_000.123_456_7, "1.00001234567e+4"),
            (999_999_999_999_999.5, "999999999999999.5"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
            (f64::NAN, "nan"),
            (-1.2345678901234568e-300, "-1.2345678901234568e-300"),
        ];
        for (number, text) in cases {
            let resp2 = format!("${}\r\n{text}\r\n", text.len());
            check(Reply::Double(number), &resp2, &format!(",{text}\r\n"));
        }
    }

    #[test]
    fn protocol_errors_are_sanitised() {
        let mut out = Vec::new();
        Encoder::new(&mut out, Proto::Resp3).protocol_error(ProtocolError::ExpectedBulk(b'\r'));
        assert_eq!(out, b"-ERR Protocol error: expected '$', got ' '\r\n");
    }
}
