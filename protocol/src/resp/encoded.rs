//! Reads encoded replies in place, for code that merges several replies into one.

use super::client::{ReplyParser, Value};
use super::number::parse_i64;

/// An encoded reply. It may come from another node, so the accessors never panic: malformed input
/// yields zero or an empty value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Encoded<'a>(pub &'a [u8]);

impl<'a> Encoded<'a> {
    /// The text of an error, with the end of its line.
    #[inline]
    #[must_use]
    pub fn error(self) -> Option<&'a [u8]> {
        if let [b'-', text @ ..] = self.0 { Some(text) } else { None }
    }

    /// Whether it is an error.
    #[inline]
    #[must_use]
    pub fn is_error(self) -> bool {
        self.error().is_some()
    }

    /// The value of an integer reply.
    #[must_use]
    pub fn integer(self) -> i64 {
        if self.0.first() == Some(&b':') { self.header().0 } else { 0 }
    }

    /// The content of a bulk string.
    #[must_use]
    pub fn bulk(self) -> &'a [u8] {
        let (len, rest) = self.header();
        let is_bulk = self.0.first() == Some(&b'$');
        let len = usize::try_from(len).ok().filter(|_| is_bulk);
        len.and_then(|len| rest.get(..len)).unwrap_or_default()
    }

    /// The content of a bulk string, as UTF-8.
    #[must_use]
    pub fn text(self) -> &'a str {
        std::str::from_utf8(self.bulk()).unwrap_or_default()
    }

    /// The elements of an array.
    #[must_use]
    pub fn elements(self) -> Elements<'a> {
        let (count, rest) = self.header();
        let is_array = self.0.first() == Some(&b'*');
        // Every element takes at least one byte, which bounds a valid count.
        let count = usize::try_from(count).ok().filter(|count| is_array && *count <= rest.len());
        let count = count.unwrap_or(0);
        Elements { count, rest: if count > 0 { rest } else { b"" } }
    }

    /// The whole reply, parsed.
    #[must_use]
    pub fn value(self) -> Option<Value<'a>> {
        ReplyParser::new().next(self.0).ok().flatten().map(|(_, value)| value)
    }

    /// The length of the first reply. That of a string, which most elements are, is in its header.
    fn first_len(self) -> Option<usize> {
        if self.0.first() == Some(&b'$')
            && let (len @ 1.., rest) = self.header()
        {
            return (self.0.len() - rest.len() + 2).checked_add(len.try_into().ok()?);
        }
        Some(ReplyParser::new().skip(self.0).ok().flatten()?.consumed)
    }

    /// The number in the first line, and the bytes after that line.
    #[inline]
    fn header(self) -> (i64, &'a [u8]) {
        let end = self.0.iter().position(|byte| *byte == b'\r').unwrap_or(self.0.len());
        let number = self.0.get(1..end).and_then(parse_i64).unwrap_or(0);
        (number, self.0.get(end + 2..).unwrap_or_default())
    }
}

/// An iterator over the elements of an encoded array.
#[derive(Clone, Copy, Debug)]
pub struct Elements<'a> {
    /// The number of remaining elements.
    pub count: usize,
    /// Their encoded bytes.
    pub rest: &'a [u8],
}

impl<'a> Iterator for Elements<'a> {
    type Item = Encoded<'a>;

    fn next(&mut self) -> Option<Encoded<'a>> {
        self.count = self.count.checked_sub(1)?;
        let (element, rest) = self.rest.split_at_checked(Encoded(self.rest).first_len()?)?;
        self.rest = rest;
        Some(Encoded(element))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arrays_are_read_in_place() {
        let page = Encoded(b"*2\r\n$2\r\n17\r\n*2\r\n$1\r\na\r\n:-5\r\n");
        let mut inside = page.elements();
        assert_eq!(inside.next().map(Encoded::text), Some("17"));
        let mut keys = inside.next().expect("two elements").elements();
        assert_eq!((keys.count, keys.rest), (2, &b"$1\r\na\r\n:-5\r\n"[..]));
        assert_eq!(keys.next().map(Encoded::bulk), Some(&b"a"[..]));
        assert_eq!(keys.next().map(Encoded::integer), Some(-5));
        assert!(keys.next().is_none() && inside.next().is_none());
    }

    #[test]
    fn malformed_replies_read_as_empty() {
        for bytes in [
            "",
            ":",
            "*2",
            "*2\r\n",
            "*9\r\n:1",
            "$9\r\na",
            "$-1\r\n",
            "*-1\r\n",
            "$x\r\n",
            "*9000000000000000000\r\n",
            "\r\n",
        ] {
            let damaged = Encoded(bytes.as_bytes());
            assert_eq!(damaged.bulk(), b"", "{bytes:?}");
            assert_eq!(damaged.elements().next(), None, "{bytes:?}");
        }
        assert_eq!(Encoded(b":12x\r\n").integer(), 0);
        assert_eq!(Encoded(b":5\r\n").bulk(), b"");
    }
}
