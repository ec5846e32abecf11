//! Client side of Velodrome's HTTP API, over keep-alive connections.
//!
//! ```text
//! GET /cache/k           200 with the value, or 404
//! PUT /cache/k?ttl=s     201, or 200 if there was such a key
//! DELETE /cache/k        200 or 404
//! ```
//!
//! Values are sent and requested as raw bytes, not JSON.

use std::io::Write;

use memchr::memmem;

use super::{Command, InvalidReply, LINE_LEN_MAX, NextReply, Reply, Request, VALUE_LEN_MAX};

const REST: &[u8] = b" HTTP/1.1\r\nHost: localhost\r\n";
const RAW: &[u8] = b"application/octet-stream\r\n";

pub(super) fn encode(request: &Request<'_>, out: &mut Vec<u8>) {
    let (mut len, mut ttl) = (itoa::Buffer::new(), itoa::Buffer::new());
    let (method, key) = match request {
        Request::Get(key) => ("GET", key),
        Request::Set(key, ..) => ("PUT", key),
        Request::Delete(key) => ("DELETE", key),
        Request::Incr(_) | Request::Mget(_) | Request::Mset(_) => {
            unreachable!("not supported over HTTP: the responses are JSON")
        }
    };
    out.extend_from_slice(method.as_bytes());
    out.extend_from_slice(b" /cache/");
    for byte in key.iter() {
        match byte {
            b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' | b':' | b'-' | b'_' | b'.' => out.push(*byte),
            _ => write!(out, "%{byte:02X}").expect("writing to a Vec cannot fail"),
        }
    }
    let mut words = |words: &[&[u8]]| words.iter().for_each(|word| out.extend_from_slice(word));
    match request {
        Request::Set(_, value, ttl_s) => {
            // -1 means no expiry, overriding the node's default TTL.
            let ttl_s = if *ttl_s == 0 { -1 } else { i64::from(*ttl_s) };
            words(&[b"?ttl=", ttl.format(ttl_s).as_bytes(), REST]);
            words(&[b"Content-Type: ", RAW, b"Content-Length: "]);
            words(&[len.format(value.len()).as_bytes(), b"\r\n\r\n", value]);
        }
        _ => words(&[REST, b"Accept: ", RAW, b"\r\n"]),
    }
}

pub(super) fn next(bytes: &[u8], command: Command) -> NextReply<'_> {
    let invalid = || InvalidReply::of(bytes);
    let Some(end) = memmem::find(bytes, b"\r\n\r\n") else {
        return if bytes.len() > LINE_LEN_MAX { Err(invalid()) } else { Ok(None) };
    };
    let head = std::str::from_utf8(&bytes[..end]).map_err(|_| invalid())?;
    let mut lines = head.split("\r\n");
    let status = lines.next().and_then(|line| line.strip_prefix("HTTP/1.1 ")?.get(..3));
    let len = lines.find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("content-length").then(|| value.trim().parse::<usize>().ok())?
    });
    let (status, len) = status.zip(len.filter(|len| *len <= VALUE_LEN_MAX)).ok_or_else(invalid)?;
    let start = end + 4;
    let Some(body) = bytes.get(start..start + len) else { return Ok(None) };
    let reply = match (status, command) {
        ("200", Command::Get) => Reply::Value(body),
        ("200", Command::Delete) => Reply::Number(1),
        ("200" | "201", Command::Set) => Reply::Done,
        ("404", _) => Reply::Missing,
        ("200" | "201", _) => Reply::Unexpected,
        _ => Reply::Error(body),
    };
    Ok(Some((start + len, reply)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_every_request() {
        let cases: [(Request<'_>, &str); 4] = [
            (
                Request::Get(b"k"),
                "GET /cache/k HTTP/1.1\r\nHost: localhost\r\nAccept: application/octet-stream\r\n\r\n",
            ),
            (
                Request::Set(b"k", b"val", 0),
                "PUT /cache/k?ttl=-1 HTTP/1.1\r\nHost: localhost\r\n\
                 Content-Type: application/octet-stream\r\nContent-Length: 3\r\n\r\nval",
            ),
            (
                Request::Set(b"k", b"", 60),
                "PUT /cache/k?ttl=60 HTTP/1.1\r\nHost: localhost\r\n\
                 Content-Type: application/octet-stream\r\nContent-Length: 0\r\n\r\n",
            ),
            (
                Request::Delete(b"a/\xff"),
                "DELETE /cache/a%2F%FF HTTP/1.1\r\nHost: localhost\r\n\
                 Accept: application/octet-stream\r\n\r\n",
            ),
        ];
        for (request, expected) in cases {
            let mut out = Vec::new();
            encode(&request, &mut out);
            assert_eq!(String::from_utf8(out).unwrap(), expected);
        }
    }

    #[test]
    fn parses_replies_split_at_any_byte() {
        let cases: [(&str, Command, Reply<'_>); 5] = [
            (
                "200 OK\r\nETag: \"1\"\r\ncontent-length: 3\r\n\r\nabc",
                Command::Get,
                Reply::Value(b"abc"),
            ),
            ("404 Not Found\r\nContent-Length: 2\r\n\r\n{}", Command::Get, Reply::Missing),
            ("201 Created\r\ncontent-length: 2\r\n\r\n{}", Command::Set, Reply::Done),
            ("200 OK\r\ncontent-length: 2\r\n\r\n{}", Command::Delete, Reply::Number(1)),
            ("403 Forbidden\r\ncontent-length: 2\r\n\r\nno", Command::Get, Reply::Error(b"no")),
        ];
        for (rest, command, expected) in cases {
            let bytes = [b"HTTP/1.1 ", rest.as_bytes()].concat();
            for cut in 0..bytes.len() {
                assert_eq!(next(&bytes[..cut], command), Ok(None), "{cut} of {rest}");
            }
            let with_more = [&bytes[..], b"HTTP/1.1 "].concat();
            let found = next(&with_more, command).unwrap().unwrap();
            assert_eq!(found, (bytes.len(), expected));
        }
        for bytes in [
            "+OK\r\n\r\n",
            "HTTP/1.1 200 OK\r\n\r\n",
            "HTTP/1.1 200 OK\r\ncontent-length: x\r\n\r\n",
        ] {
            assert!(next(bytes.as_bytes(), Command::Get).is_err(), "{bytes}");
        }
    }
}
