//! memcached's meta commands, from the client's side.
//!
//! ```text
//! mg k v\r\n                         VA <len>\r\n<bytes>\r\n   or  EN\r\n
//! ms k <len> T<ttl>\r\n<bytes>\r\n   HD\r\n
//! md k\r\n   ma k v\r\n              HD\r\n or NF\r\n   VA <len>\r\n<number>\r\n or NF\r\n
//! ```
//!
//! Four commands of memcached's `doc/protocol.txt`. The bytes of a value are skipped, never
//! searched.

use memchr::memchr;

use super::memcached_text::number;
use super::{Command, InvalidReply, LINE_LEN_MAX, NextReply, Reply, Request, VALUE_LEN_MAX};

pub(super) fn encode(request: &Request<'_>, out: &mut Vec<u8>) {
    let (mut len, mut ttl) = (itoa::Buffer::new(), itoa::Buffer::new());
    let mut words = |words: &[&[u8]]| words.iter().for_each(|word| out.extend_from_slice(word));
    match request {
        Request::Get(key) => words(&[b"mg ", key, b" v\r\n"]),
        Request::Set(key, value, ttl_s) => {
            words(&[b"ms ", key, b" ", len.format(value.len()).as_bytes()]);
            if *ttl_s > 0 {
                words(&[b" T", ttl.format(*ttl_s).as_bytes()]);
            }
            words(&[b"\r\n", value, b"\r\n"]);
        }
        Request::Delete(key) => words(&[b"md ", key, b"\r\n"]),
        Request::Incr(key) => words(&[b"ma ", key, b" v\r\n"]),
        Request::Mget(_) | Request::Mset(_) => {
            unreachable!("this protocol has no multi-key commands")
        }
    }
}

pub(super) fn next(bytes: &[u8], command: Command) -> NextReply<'_> {
    let invalid = || InvalidReply::of(bytes);
    let Some(at) = memchr(b'\n', bytes) else {
        return if bytes.len() > LINE_LEN_MAX { Err(invalid()) } else { Ok(None) };
    };
    let line = bytes[..at].strip_suffix(b"\r").ok_or_else(invalid)?;
    let end = at + 1;
    let code = line.split(|byte| *byte == b' ').next().unwrap_or_default();
    let reply = match (code, command) {
        (b"VA", _) => {
            let len = line.split(|byte| *byte == b' ').nth(1).and_then(number);
            let len = len.and_then(|len| usize::try_from(len).ok());
            let len = len.filter(|len| *len <= VALUE_LEN_MAX).ok_or_else(invalid)?;
            let Some(body) = bytes.get(end..end + len + 2) else { return Ok(None) };
            let value = body.strip_suffix(b"\r\n").ok_or_else(invalid)?;
            return Ok(Some((end + len + 2, value_reply(value, command))));
        }
        (b"HD", Command::Set) => Reply::Done,
        (b"HD", Command::Delete) => Reply::Number(1),
        (b"EN" | b"NF", _) => Reply::Missing,
        (b"NS" | b"ERROR" | b"CLIENT_ERROR" | b"SERVER_ERROR", _) => Reply::Error(line),
        _ => Reply::Unexpected,
    };
    Ok(Some((end, reply)))
}

fn value_reply(value: &[u8], command: Command) -> Reply<'_> {
    match command {
        Command::Incr => number(value).map_or(Reply::Unexpected, Reply::Number),
        Command::Get => Reply::Value(value),
        _ => Reply::Unexpected,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_every_request() {
        let cases: [(Request<'_>, &[u8]); 5] = [
            (Request::Get(b"k"), b"mg k v\r\n"),
            (Request::Set(b"k", b"val", 0), b"ms k 3\r\nval\r\n"),
            (Request::Set(b"k", b"", 60), b"ms k 0 T60\r\n\r\n"),
            (Request::Delete(b"k"), b"md k\r\n"),
            (Request::Incr(b"k"), b"ma k v\r\n"),
        ];
        for (request, expected) in cases {
            let mut out = Vec::new();
            encode(&request, &mut out);
            assert_eq!(out, expected);
        }
    }

    #[test]
    fn parses_replies_split_at_any_byte() {
        let cases: [(&[u8], Command, Reply<'_>); 9] = [
            (b"VA 4 f0\r\nHD\r\n\r\n", Command::Get, Reply::Value(b"HD\r\n")),
            (b"VA 0\r\n\r\n", Command::Get, Reply::Value(b"")),
            (b"EN\r\n", Command::Get, Reply::Missing),
            (b"HD\r\n", Command::Set, Reply::Done),
            (b"HD\r\n", Command::Delete, Reply::Number(1)),
            (b"NF\r\n", Command::Delete, Reply::Missing),
            (b"VA 2\r\n17\r\n", Command::Incr, Reply::Number(17)),
            (b"SERVER_ERROR out\r\n", Command::Set, Reply::Error(b"SERVER_ERROR out")),
            (b"HD\r\n", Command::Get, Reply::Unexpected),
        ];
        for (bytes, command, expected) in cases {
            for cut in 0..bytes.len() {
                assert_eq!(next(&bytes[..cut], command), Ok(None), "{cut} of {command:?}");
            }
            let with_more = [bytes, b"EN\r\n"].concat();
            let found = next(&with_more, command).unwrap().unwrap();
            assert_eq!(found, (bytes.len(), expected));
        }
        for bytes in [&b"EN\n"[..], b"VA x\r\n", b"VA 1\r\nabc"] {
            assert!(next(bytes, Command::Get).is_err());
        }
    }
}
