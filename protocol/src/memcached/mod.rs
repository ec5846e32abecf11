//! The server side of memcached's text, meta and binary protocols.
//!
//! The parser translates each request into an internal command reserved for memcached clients. That
//! command has an entry in the command table, so the server routes and checks it like any other. A
//! multi-key get becomes one command per key.
//!
//! ```text
//! set k 5 0 3\r\nabc\r\n    ─►  mcset k abc  set 5 0 3
//! get a b\r\n               ─►  mcget a  get        mcget b  get\n      the last ends the reply
//! mg k v t\r\n              ─►  mcget k  mg v t
//! 80 01 … │extras│k│abc     ─►  mcset k abc  80 01 … │extras│
//! ```
//!
//! Such a command decodes to a protocol-independent [`KeyRequest`], which encodes its reply in the
//! protocol of the request. The implementation follows memcached's `doc/protocol.txt` and its
//! observed behaviour.

pub(crate) mod binary;
mod key_request;
mod meta;
mod request;
mod text;

pub use key_request::{
    Arithmetic, Delete, Expiry, Failure, Get, ItemInfo, KeyRequest, Mode, Operation, Storage,
};
pub use request::{Framing, RequestParser};

use crate::command::CommandError;
use crate::resp::Args;

/// The maximum key length.
pub const KEY_LEN_MAX_BYTES: usize = 250;
/// The maximum line length, except for multi-key gets.
pub const LINE_LEN_MAX_BYTES: usize = 2048;
/// The maximum number of tokens in such a line.
const WORDS_MAX: usize = 24;

pub(crate) const MALFORMED: &str = "CLIENT_ERROR bad command line format";
/// The error for a value that exceeds the size limit.
pub const TOO_LARGE: &str = "SERVER_ERROR object too large for cache";

/// The reply format of the current request: enough to encode an error without decoding it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum ReplyFormat {
    /// A text line.
    #[default]
    Text,
    /// Part of the reply to a multi-key get, with more keys to follow.
    Partial,
    /// A binary frame that echoes these request fields.
    Binary {
        /// The request's opcode.
        opcode: u8,
        /// The value by which the client matches the reply to its request.
        opaque: u32,
    },
}

impl ReplyFormat {
    /// Encodes an error. `text` starts with a memcached or Redis error code. In the middle of a
    /// multi-key get the error is reported as a miss, because clients treat it as the end of the
    /// reply.
    #[cold]
    pub(crate) fn encode_error(self, text: &str, out: &mut Vec<u8>) {
        let code = text.split(' ').next().unwrap_or_default();
        let text = match code {
            "ERROR" | "CLIENT_ERROR" | "SERVER_ERROR" => text.to_owned(),
            "NOAUTH" => "CLIENT_ERROR unauthenticated".to_owned(),
            "NOPERM" => "CLIENT_ERROR permission denied".to_owned(),
            "WRONGPASS" => "CLIENT_ERROR authentication failure".to_owned(),
            "OOM" => "SERVER_ERROR out of memory storing object".to_owned(),
            _ => format!("SERVER_ERROR {}", text.strip_prefix("ERR ").unwrap_or(text)),
        };
        match self {
            Self::Text => {
                out.extend(text.bytes().map(|byte| if byte < b' ' { b' ' } else { byte }));
                out.extend_from_slice(b"\r\n");
            }
            Self::Partial => {}
            Self::Binary { .. } => binary::encode_error(self, code, &text, out),
        }
    }

    /// Encodes one statistic, or the terminator for `None`.
    pub fn stat(self, stat: Option<(&str, &str)>, out: &mut Vec<u8>) {
        match (self, stat) {
            (Self::Binary { .. }, _) => binary::stat(self, stat.unwrap_or_default(), out),
            (_, Some((name, value))) => {
                for part in ["STAT ", name, " ", value, "\r\n"] {
                    out.extend_from_slice(part.as_bytes());
                }
            }
            (_, None) => out.extend_from_slice(b"END\r\n"),
        }
    }

    /// Encodes a successful reply: `line` in the text protocol, `body` in the binary protocol.
    pub fn encode_ok(self, line: &str, body: &str, out: &mut Vec<u8>) {
        match self {
            Self::Binary { .. } => binary::encode_ok(self, body.as_bytes(), out),
            _ => {
                out.extend_from_slice(line.as_bytes());
                out.extend_from_slice(b"\r\n");
            }
        }
    }
}

/// Decodes a single-key request. `words` contains the request line without the key, or the binary
/// header and extras.
pub(crate) fn decode<'a>(
    key: &'a [u8],
    value: &'a [u8],
    words: Args<'a>,
) -> Result<KeyRequest<'a>, CommandError> {
    if key.is_empty() || key.len() > KEY_LEN_MAX_BYTES {
        return Err(CommandError::Static(MALFORMED));
    }
    match words.get(0) {
        header @ [binary::REQUEST, ..] => binary::decode(key, value, header),
        [b'm', _] => meta::decode(key, value, words),
        _ => text::decode(key, value, words),
    }
}

/// Parses a number as memcached does, allowing leading zeros and a plus sign.
pub(crate) fn number<T: TryFrom<i128>>(text: &[u8]) -> Option<T> {
    let (is_negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] | digits => (false, digits),
    };
    let mut number: u64 = 0;
    for byte in digits {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        number = number.checked_mul(10)?.checked_add(digit.into())?;
    }
    let number = if is_negative { -i128::from(number) } else { number.into() };
    T::try_from(number).ok().filter(|_| !digits.is_empty())
}

#[cfg(test)]
mod tests {
    use super::number;

    #[test]
    fn numbers_fit_their_type() {
        assert_eq!(number::<u64>(b"18446744073709551615"), Some(u64::MAX));
        assert_eq!(number::<i64>(b"-007"), Some(-7));
        assert_eq!((number::<u32>(b"+5"), number::<u32>(b"4294967296")), (Some(5), None));
        for wrong in ["", "-", "+", "1x", " 1", "18446744073709551616", "--1"] {
            assert_eq!(number::<i64>(wrong.as_bytes()), None, "{wrong}");
        }
        assert_eq!(number::<u64>(b"-1"), None);
    }
}
