//! The positions of a request's arguments, kept without a pass over them.

use std::ops::Range;
use std::rc::Rc;

use super::{ArgBuf, Args};

/// Where a request's arguments are in a receive buffer that outlives their batch.
#[derive(Debug)]
pub struct SharedSpans {
    parsed: Rc<ArgBuf>,
    spans: Range<usize>,
    bytes: Range<usize>,
}

impl SharedSpans {
    /// `None` unless the request is within `received`. The spans are shared if they are in `parsed`,
    /// and copied otherwise.
    #[must_use]
    pub fn new(args: Args<'_>, received: &[u8], parsed: Option<&Rc<ArgBuf>>) -> Option<Self> {
        let bytes = range_in(received, args.bytes)?;
        let shared = parsed.and_then(|it| Some((Rc::clone(it), range_in(&it.spans, args.spans)?)));
        let (parsed, spans) = shared.unwrap_or_else(|| {
            let copy = ArgBuf { spans: args.spans.to_vec(), unescaped: args.unescaped.to_vec() };
            (Rc::new(copy), 0..args.len())
        });
        Some(Self { parsed, spans, bytes })
    }

    /// The arguments.
    ///
    /// # Panics
    /// If `received` is shorter than what [`SharedSpans::new`] was given.
    #[must_use]
    pub fn args<'a>(&'a self, received: &'a [u8]) -> Args<'a> {
        self.parsed.args_in(&received[self.bytes.clone()], self.spans.clone())
    }
}

/// The position of a subslice that is not empty.
fn range_in<T>(whole: &[T], part: &[T]) -> Option<Range<usize>> {
    Some(whole.element_offset(part.first()?)?..whole.element_offset(part.last()?)? + 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::{RequestLimits, RequestParser};

    #[test]
    fn spans_are_shared_or_copied_and_give_the_same_arguments() {
        let received = b"PING\r\nMGET a \"b\\x21\"\r\n".to_vec();
        let (mut parsed, limits) = (ArgBuf::new(), RequestLimits::authenticated(100));
        for request in [&received[..6], &received[6..]] {
            RequestParser::new().next(request, &mut parsed, &limits);
        }
        let (parsed, other) = (Rc::new(parsed), Rc::new(ArgBuf::new()));
        let args = parsed.args_in(&received[6..], 1..4);
        for (offered, owners) in [(Some(&parsed), 2), (Some(&other), 1), (None, 1)] {
            let kept = SharedSpans::new(args, &received, offered).unwrap();
            assert!(kept.args(&received).iter().eq([&b"MGET"[..], b"a", b"b!"]));
            assert_eq!(Rc::strong_count(&parsed), owners);
        }
        for elsewhere in [&received[7..], &received[..10], &received.clone()] {
            assert!(SharedSpans::new(args, elsewhere, Some(&parsed)).is_none());
        }
    }
}
