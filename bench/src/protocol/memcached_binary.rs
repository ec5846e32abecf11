//! memcached's binary protocol, from the client's side.
//!
//! ```text
//! │ magic 1 │ opcode 1 │ key len 2 │ extras len 1 │ type 1 │ vbucket or status 2 │
//! │ body len 4 │ opaque 4 │ cas 8 │ then extras, key, value: the body, all big-endian
//! ```
//!
//! Four commands of memcached's `doc/protocol-binary.txt`.

use super::{Command, InvalidReply, NextReply, Reply, Request, VALUE_LEN_MAX};

const HEADER_LEN: usize = 24;
const REQUEST: u8 = 0x80;
const RESPONSE: u8 = 0x81;
const GET: u8 = 0x00;
const SET: u8 = 0x01;
const DELETE: u8 = 0x04;
const INCREMENT: u8 = 0x05;
const KEY_NOT_FOUND: u16 = 1;

pub(super) fn encode(request: &Request<'_>, out: &mut Vec<u8>) {
    match request {
        Request::Get(key) => frame(out, GET, &[], key, &[]),
        Request::Set(key, value, ttl_s) => {
            let mut extras = [0; 8];
            extras[4..].copy_from_slice(&ttl_s.to_be_bytes());
            frame(out, SET, &extras, key, value);
        }
        Request::Delete(key) => frame(out, DELETE, &[], key, &[]),
        Request::Incr(key) => {
            // Increments by one. With this expiry value, a missing counter is an error and is not
            // created.
            let mut extras = [0; 20];
            extras[7] = 1;
            extras[16..].fill(0xff);
            frame(out, INCREMENT, &extras, key, &[]);
        }
        Request::Mget(_) | Request::Mset(_) => {
            unreachable!("this protocol has no multi-key commands")
        }
    }
}

/// Appends one memcached binary request: the 24-byte header, extras, key and value.
fn frame(out: &mut Vec<u8>, opcode: u8, extras: &[u8], key: &[u8], value: &[u8]) {
    let key_len = u16::try_from(key.len()).expect("keys are short");
    let body_len = u32::try_from(extras.len() + key.len() + value.len()).expect("a bounded value");
    out.extend_from_slice(&[REQUEST, opcode]);
    out.extend_from_slice(&key_len.to_be_bytes());
    out.extend_from_slice(&[extras.len() as u8, 0, 0, 0]);
    out.extend_from_slice(&body_len.to_be_bytes());
    out.extend_from_slice(&[0; 12]);
    for part in [extras, key, value] {
        out.extend_from_slice(part);
    }
}

pub(super) fn next(bytes: &[u8], command: Command) -> NextReply<'_> {
    let Some((header, rest)) = bytes.split_first_chunk::<HEADER_LEN>() else {
        return Ok(None);
    };
    let body_len = u32::from_be_bytes([header[8], header[9], header[10], header[11]]) as usize;
    let key_len = usize::from(u16::from_be_bytes([header[2], header[3]]));
    let value_from = usize::from(header[4]) + key_len;
    let too_long = body_len > VALUE_LEN_MAX + HEADER_LEN + usize::from(u16::MAX);
    if header[0] != RESPONSE || too_long || value_from > body_len {
        return Err(InvalidReply::of(bytes));
    }
    let Some(body) = rest.get(..body_len) else { return Ok(None) };
    let value = &body[value_from..];
    let reply = match (u16::from_be_bytes([header[6], header[7]]), header[1], command) {
        (0, GET, Command::Get) => Reply::Value(value),
        (0, SET, Command::Set) => Reply::Done,
        (0, DELETE, Command::Delete) => Reply::Number(1),
        (0, INCREMENT, Command::Incr) => match value.try_into() {
            Ok(number) => Reply::Number(i64::from_be_bytes(number)),
            Err(_) => Reply::Unexpected,
        },
        (0, ..) => Reply::Unexpected,
        (KEY_NOT_FOUND, ..) => Reply::Missing,
        _ => Reply::Error(value),
    };
    Ok(Some((HEADER_LEN + body_len, reply)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(opcode: u8, status: u8, extras: &[u8], value: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        frame(&mut bytes, opcode, extras, &[], value);
        bytes[0] = RESPONSE;
        bytes[7] = status;
        bytes
    }

    #[test]
    fn request_header_contains_the_lengths() {
        let mut out = Vec::new();
        encode(&Request::Set(b"key", b"value", 7), &mut out);
        assert_eq!(out.len(), HEADER_LEN + 8 + 3 + 5);
        assert_eq!(out[..12], [0x80, 1, 0, 3, 8, 0, 0, 0, 0, 0, 0, 16]);
        assert_eq!(out[24..], [b"\0\0\0\0\0\0\0\x07".as_slice(), b"keyvalue"].concat());
    }

    #[test]
    fn parses_replies_split_at_any_byte() {
        let seven = 7_i64.to_be_bytes();
        let cases = [
            (response(GET, 0, &[0; 4], b"abc"), Command::Get, Reply::Value(b"abc")),
            (response(GET, 1, &[], b"Not found"), Command::Get, Reply::Missing),
            (response(SET, 0, &[], b""), Command::Set, Reply::Done),
            (response(DELETE, 0, &[], b""), Command::Delete, Reply::Number(1)),
            (response(INCREMENT, 0, &[], &seven), Command::Incr, Reply::Number(7)),
            (response(SET, 3, &[], b"Too large."), Command::Set, Reply::Error(b"Too large.")),
            (response(SET, 0, &[], b""), Command::Get, Reply::Unexpected),
        ];
        for (bytes, command, expected) in cases {
            for cut in 0..bytes.len() {
                assert_eq!(next(&bytes[..cut], command), Ok(None));
            }
            let with_more = [&bytes[..], b"more"].concat();
            let found = next(&with_more, command).unwrap().unwrap();
            assert_eq!(found, (bytes.len(), expected));
        }
        assert!(next(&[b'E'; HEADER_LEN], Command::Get).is_err());
    }
}
