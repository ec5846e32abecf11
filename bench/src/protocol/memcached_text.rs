//! memcached's text protocol, from the client's side.
//!
//! ```text
//! get k\r\n                    VALUE k <flags> <len>\r\n<bytes>\r\n … END\r\n
//! set k 0 <exptime> <len>\r\n<bytes>\r\n       STORED\r\n
//! delete k\r\n  incr k 1\r\n                   DELETED\r\n  NOT_FOUND\r\n  <number>\r\n
//! ```
//!
//! The commands are described in memcached's `doc/protocol.txt`. The bytes of a value are skipped,
//! never searched.

use memchr::memchr;

use super::{Command, InvalidReply, LINE_LEN_MAX, NextReply, Reply, Request, VALUE_LEN_MAX};

pub(super) fn encode(request: &Request<'_>, out: &mut Vec<u8>) {
    let mut digits = itoa::Buffer::new();
    let mut words = |words: &[&[u8]]| words.iter().for_each(|word| out.extend_from_slice(word));
    match request {
        Request::Get(key) => words(&[b"get ", key, b"\r\n"]),
        Request::Set(key, value, ttl_s) => {
            words(&[b"set ", key, b" 0 ", digits.format(*ttl_s).as_bytes(), b" "]);
            words(&[digits.format(value.len()).as_bytes(), b"\r\n", value, b"\r\n"]);
        }
        Request::Delete(key) => words(&[b"delete ", key, b"\r\n"]),
        Request::Incr(key) => words(&[b"incr ", key, b" 1\r\n"]),
        Request::Mget(keys) => {
            words(&[b"get"]);
            keys.iter().for_each(|key| words(&[b" ", key]));
            words(&[b"\r\n"]);
        }
        Request::Mset(_) => unreachable!("the text protocol has no such command"),
    }
}

/// Parser state for a partially received reply.
#[derive(Debug, Default)]
pub struct TextParser {
    /// Length of the complete values of a `get` that have already been seen.
    scanned_len: usize,
}

/// One line of a reply.
enum Line<'a> {
    /// `VALUE`: the range of its bytes.
    Value {
        key: &'a [u8],
        from: usize,
        len: usize,
    },
    End,
    Other(&'a [u8]),
}

impl TextParser {
    pub(super) fn next<'a>(&mut self, bytes: &'a [u8], command: Command) -> NextReply<'a> {
        loop {
            let Some((line, end)) = line(bytes, self.scanned_len)? else { return Ok(None) };
            match line {
                Line::Value { from, len, .. } => {
                    let after = from + len + 2;
                    if bytes.len() < after {
                        return Ok(None);
                    }
                    if &bytes[after - 2..after] != b"\r\n" {
                        return Err(InvalidReply::of(&bytes[self.scanned_len..]));
                    }
                    self.scanned_len = after;
                }
                Line::End => {
                    self.scanned_len = 0;
                    return Ok(Some((end, values(&bytes[..end], command)?)));
                }
                Line::Other(_) if self.scanned_len > 0 => return Err(InvalidReply::of(bytes)),
                Line::Other(text) => return Ok(Some((end, word(text)))),
            }
        }
    }
}

/// The line that begins at `start`, and where it ends.
fn line(bytes: &[u8], start: usize) -> Result<Option<(Line<'_>, usize)>, InvalidReply> {
    let rest = &bytes[start..];
    let invalid = || InvalidReply::of(rest);
    let Some(at) = memchr(b'\n', rest) else {
        return if rest.len() > LINE_LEN_MAX { Err(invalid()) } else { Ok(None) };
    };
    let text = rest[..at].strip_suffix(b"\r").ok_or_else(invalid)?;
    let end = start + at + 1;
    if text == b"END" {
        return Ok(Some((Line::End, end)));
    }
    let Some(value) = text.strip_prefix(b"VALUE ") else {
        return Ok(Some((Line::Other(text), end)));
    };
    let mut fields = value.split(|byte| *byte == b' ');
    let key = fields.next().ok_or_else(invalid)?;
    let len = fields.nth(1).and_then(number).ok_or_else(invalid)?;
    let len = usize::try_from(len).ok().filter(|len| *len <= VALUE_LEN_MAX).ok_or_else(invalid)?;
    Ok(Some((Line::Value { key, from: end, len }, end)))
}

/// Builds the reply from the `VALUE` lines up to `END`.
fn values(bytes: &[u8], command: Command) -> Result<Reply<'_>, InvalidReply> {
    let (mut found, mut start) = (Vec::new(), 0);
    if command != Command::Mget {
        return Ok(match line(bytes, 0)? {
            Some((Line::Value { from, len, .. }, _)) => Reply::Value(&bytes[from..from + len]),
            _ => Reply::Missing,
        });
    }
    while let Some((Line::Value { key, from, len }, _)) = line(bytes, start)? {
        found.push((key, &bytes[from..from + len]));
        start = from + len + 2;
    }
    Ok(Reply::KeyedValues(found))
}

/// Parses a one-line memcached reply, such as `STORED`, `NOT_FOUND` or a counter's value.
fn word(text: &[u8]) -> Reply<'_> {
    match text {
        b"STORED" => Reply::Done,
        b"DELETED" => Reply::Number(1),
        b"NOT_FOUND" => Reply::Missing,
        _ => match number(text) {
            Some(number) => Reply::Number(number),
            None if is_error(text) => Reply::Error(text),
            None => Reply::Unexpected,
        },
    }
}

fn is_error(text: &[u8]) -> bool {
    let prefixes: [&[u8]; 4] = [b"ERROR", b"CLIENT_ERROR", b"SERVER_ERROR", b"NOT_STORED"];
    prefixes.iter().any(|prefix| text.starts_with(prefix))
}

pub(super) fn number(text: &[u8]) -> Option<i64> {
    std::str::from_utf8(text).ok()?.trim_end().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_every_request() {
        let cases: [(Request<'_>, &[u8]); 6] = [
            (Request::Get(b"k"), b"get k\r\n"),
            (Request::Set(b"k", b"val", 0), b"set k 0 0 3\r\nval\r\n"),
            (Request::Set(b"k", b"", 60), b"set k 0 60 0\r\n\r\n"),
            (Request::Delete(b"k"), b"delete k\r\n"),
            (Request::Incr(b"k"), b"incr k 1\r\n"),
            (Request::Mget(&[b"a", b"b"]), b"get a b\r\n"),
        ];
        for (request, expected) in cases {
            let mut out = Vec::new();
            encode(&request, &mut out);
            assert_eq!(out, expected);
        }
    }

    #[test]
    fn parses_replies_split_at_any_byte() {
        let cases: [(&[u8], Command, Reply<'_>); 10] = [
            (b"VALUE k 0 5\r\nEND\r\n\r\nEND\r\n", Command::Get, Reply::Value(b"END\r\n")),
            (b"VALUE k 0 0\r\n\r\nEND\r\n", Command::Get, Reply::Value(b"")),
            (b"END\r\n", Command::Get, Reply::Missing),
            (b"STORED\r\n", Command::Set, Reply::Done),
            (b"DELETED\r\n", Command::Delete, Reply::Number(1)),
            (b"NOT_FOUND\r\n", Command::Delete, Reply::Missing),
            (b"17\r\n", Command::Incr, Reply::Number(17)),
            (b"SERVER_ERROR out\r\n", Command::Set, Reply::Error(b"SERVER_ERROR out")),
            (b"what\r\n", Command::Set, Reply::Unexpected),
            (
                b"VALUE a 0 1\r\nx\r\nVALUE b 0 1\r\ny\r\nEND\r\n",
                Command::Mget,
                Reply::KeyedValues(vec![(b"a", b"x"), (b"b", b"y")]),
            ),
        ];
        for (bytes, command, expected) in cases {
            let mut parser = TextParser::default();
            for cut in 0..bytes.len() {
                assert_eq!(parser.next(&bytes[..cut], command), Ok(None), "{cut} of {command:?}");
            }
            let with_more = [bytes, b"END\r\n"].concat();
            let found = parser.next(&with_more, command).unwrap().unwrap();
            assert_eq!(found, (bytes.len(), expected));
        }
    }

    #[test]
    fn malformed_replies_are_errors() {
        let long = vec![b'x'; LINE_LEN_MAX + 1];
        let cases: [&[u8]; 6] = [
            b"END\n",
            b"VALUE k 0 x\r\n",
            b"VALUE k 0 9223372036854775807\r\n",
            b"VALUE k 0 1\r\nab\r\nEND\r\n",
            b"VALUE k\r\n",
            &long,
        ];
        for bytes in cases {
            assert!(TextParser::default().next(bytes, Command::Get).is_err());
        }
    }
}
