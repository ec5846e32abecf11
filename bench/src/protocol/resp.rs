//! RESP, using Velodrome's own codec. Values borrow from the receive buffer.

use velodrome_protocol::resp::{Encoded, ReplyKind, ReplyParser, Value, encode_command};

use super::{InvalidReply, NextReply, Reply, Request};

#[inline]
pub(super) fn encode(request: &Request<'_>, out: &mut Vec<u8>) {
    match request {
        Request::Get(key) => encode_command(out, &[b"GET", key]),
        Request::Set(key, value, 0) => encode_command(out, &[b"SET", key, value]),
        Request::Set(key, value, ttl_s) => {
            let mut digits = itoa::Buffer::new();
            let ttl = digits.format(*ttl_s).as_bytes();
            encode_command(out, &[b"SET", key, value, b"EX", ttl]);
        }
        Request::Delete(key) => encode_command(out, &[b"DEL", key]),
        Request::Incr(key) => encode_command(out, &[b"INCR", key]),
        Request::Mget(keys) => encode_many(out, b"MGET", keys),
        Request::Mset(pairs) => encode_many(out, b"MSET", pairs),
    }
}

/// Encodes one command into a buffer of its own.
pub fn encode_words(words: &[&[u8]]) -> Vec<u8> {
    let mut request = Vec::new();
    encode_command(&mut request, words);
    request
}

/// Encodes words that single spaces separate.
pub fn encode_line(line: &str) -> Vec<u8> {
    encode_words(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
}

fn encode_many(out: &mut Vec<u8>, name: &[u8], rest: &[&[u8]]) {
    let args: Vec<&[u8]> = std::iter::once(name).chain(rest.iter().copied()).collect();
    encode_command(out, &args);
}

#[inline]
pub(super) fn next<'a>(parser: &mut ReplyParser, bytes: &'a [u8]) -> NextReply<'a> {
    let skipped = parser.skip(bytes).map_err(|_| InvalidReply::of(bytes))?;
    let Some(skipped) = skipped else { return Ok(None) };
    let reply = &bytes[..skipped.consumed];
    let reply = match skipped.kind {
        ReplyKind::Bulk { len } => Reply::Value(&reply[reply.len() - 2 - len..reply.len() - 2]),
        ReplyKind::Simple => match &reply[1..reply.len() - 2] {
            b"OK" => Reply::Done,
            _ => Reply::Unexpected,
        },
        ReplyKind::Integer(number) => Reply::Number(number),
        ReplyKind::Null => Reply::Missing,
        ReplyKind::Error => Reply::Error(&reply[1..reply.len() - 2]),
        ReplyKind::Aggregate { .. } => aggregate(reply)?,
        ReplyKind::Scalar | ReplyKind::Push => Reply::Unexpected,
    };
    Ok(Some((skipped.consumed, reply)))
}

/// Parses a reply of which nothing is expected but that it is no error and, as one to `EXEC` may, contains none.
pub(super) fn next_of_any_type<'a>(parser: &mut ReplyParser, bytes: &'a [u8]) -> NextReply<'a> {
    let skipped = parser.skip(bytes).map_err(|_| InvalidReply::of(bytes))?;
    let Some(skipped) = skipped else { return Ok(None) };
    let reply = Encoded(&bytes[..skipped.consumed]);
    let error = match skipped.kind {
        ReplyKind::Null => return Ok(Some((skipped.consumed, Reply::Missing))),
        ReplyKind::Error => Some(reply),
        ReplyKind::Aggregate { .. } => reply.elements().find(|element| element.is_error()),
        _ => None,
    };
    let reply = error.map_or(Reply::Done, |it| Reply::Error(it.0[1..].trim_ascii_end()));
    Ok(Some((skipped.consumed, reply)))
}

/// Parses a reply with many values.
fn aggregate(reply: &[u8]) -> Result<Reply<'_>, InvalidReply> {
    let value = ReplyParser::new().next(reply).map_err(|_| InvalidReply::of(reply))?;
    let Some((_, Value::Array(elements))) = value else { return Ok(Reply::Unexpected) };
    let value = |element: &Value<'_>| matches!(element, Value::Bulk(_) | Value::Null);
    if !elements.iter().all(value) {
        return Ok(Reply::Unexpected);
    }
    Ok(Reply::Values(elements.iter().map(Value::as_bytes).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_every_request() {
        let cases: [(Request<'_>, &str); 6] = [
            (Request::Get(b"k"), "*2\r\n$3\r\nGET\r\n$1\r\nk\r\n"),
            (Request::Set(b"k", b"v", 0), "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n"),
            (
                Request::Set(b"k", b"v", 60),
                "*5\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n$2\r\nEX\r\n$2\r\n60\r\n",
            ),
            (Request::Delete(b"k"), "*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n"),
            (Request::Incr(b"k"), "*2\r\n$4\r\nINCR\r\n$1\r\nk\r\n"),
            (Request::Mget(&[b"a", b"b"]), "*3\r\n$4\r\nMGET\r\n$1\r\na\r\n$1\r\nb\r\n"),
        ];
        for (request, expected) in cases {
            let mut out = Vec::new();
            encode(&request, &mut out);
            assert_eq!(String::from_utf8(out).unwrap(), expected);
        }
    }

    #[test]
    fn parses_replies_split_at_any_byte() {
        let cases: [(&[u8], Reply<'_>); 9] = [
            (b"$3\r\na\r\n\r\n", Reply::Value(b"a\r\n")),
            (b"$-1\r\n", Reply::Missing),
            (b"_\r\n", Reply::Missing),
            (b"+OK\r\n", Reply::Done),
            (b"+PONG\r\n", Reply::Unexpected),
            (b":-7\r\n", Reply::Number(-7)),
            (b"-ERR no\r\n", Reply::Error(b"ERR no")),
            (b"*2\r\n$1\r\na\r\n$-1\r\n", Reply::Values(vec![Some(b"a"), None])),
            (b"*1\r\n:1\r\n", Reply::Unexpected),
        ];
        for (bytes, expected) in cases {
            let mut parser = ReplyParser::new();
            for cut in 0..bytes.len() {
                assert_eq!(next(&mut parser, &bytes[..cut]), Ok(None), "{cut}");
            }
            let with_more = [bytes, b"+OK\r\n"].concat();
            let found = next(&mut parser, &with_more).unwrap().unwrap();
            assert_eq!(found, (bytes.len(), expected));
        }
        assert!(next(&mut ReplyParser::new(), b"VALUE k 0 1\r\n").is_err());
    }
}
