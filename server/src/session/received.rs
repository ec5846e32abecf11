//! Received bytes that have not been executed yet.
//!
//! During a turn they are in the driver's buffer; what remains afterwards is copied to one buffer
//! of the session. A request with a large value is assembled in the memory where the value will be
//! stored, and later bytes are buffered separately. So is one with very many arguments, because that
//! memory grows without being copied. Complete requests are never copied. Nor is most of a long
//! argument, which is read from the socket to where it belongs, unless it is encrypted.

use std::ops::Range;

use velodrome_engine::{EngineError, LargeRequest};
use velodrome_net::Chunk;

use crate::limits::{COPIED_ARGUMENTS_MAX, DIRECT_READ_BYTES_MIN};

#[derive(Debug)]
pub(crate) enum Received {
    /// As received, in the driver's buffer.
    Chunk(Chunk),
    /// Copied to the session, after the rest of an earlier turn. The first `start` bytes have been
    /// executed.
    Buffered { bytes: Vec<u8>, start: usize },
    /// A request with a large value or very many arguments, and the bytes after it.
    Large(Box<LargeRequestBuffer>),
}

/// A request that is assembled in the memory where its value will be stored.
///
/// With values of 0.5 to 2 MiB and 50 % writes, receiving in place and a bounded amount per turn
/// cuts a request from 650 to 440 µs, and the longest turn from 2.8 to 0.6 ms.
#[derive(Debug)]
pub(crate) struct LargeRequestBuffer {
    request: LargeRequest,
    trailing: Vec<u8>,
    /// The buffer has been grown beyond what the value needs.
    has_grown: bool,
}

/// What the parser knows of an incomplete request.
#[derive(Clone, Debug, Default)]
pub(crate) struct PartialRequest {
    /// The position of the argument that is arriving, once its length has.
    pub(super) argument: Option<Range<usize>>,
    pub(super) parsed_arguments: usize,
}

impl PartialRequest {
    /// Whether it needs a buffer of its own. A direct read does, because a reused mapping need not be
    /// zeroed first.
    pub(crate) fn is_large(&self, inline_len_max: usize) -> bool {
        let len_max = inline_len_max.min(DIRECT_READ_BYTES_MIN);
        self.parsed_arguments > COPIED_ARGUMENTS_MAX
            || self.argument.as_ref().is_some_and(|it| it.len() > len_max)
    }

    /// The end of its argument, if that is worth reading directly.
    pub(crate) fn long_argument_end(&self) -> Option<usize> {
        self.argument.as_ref().filter(|it| it.len() > DIRECT_READ_BYTES_MIN).map(|it| it.end)
    }
}

/// Extra capacity for short arguments after the value. If they fit, the value need not be moved.
const TRAILING_ARGS_BYTES: usize = 4096;
/// The most that a buffer grows ahead of its bytes, unless it doubles.
const SPARE_BYTES_MAX: usize = 384 << 10;

impl Default for Received {
    fn default() -> Self {
        Self::Buffered { bytes: Vec::new(), start: 0 }
    }
}

impl Received {
    /// The contiguous bytes at the start.
    #[inline]
    pub(crate) fn as_slice(&self) -> &[u8] {
        match self {
            Self::Chunk(chunk) => chunk,
            Self::Buffered { bytes, start } => &bytes[*start..],
            Self::Large(large) => large.request.as_bytes(),
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.as_slice().is_empty()
    }

    /// The total number of bytes.
    pub(crate) fn len(&self) -> usize {
        self.as_slice().len() + self.trailing().len()
    }

    /// Memory retained between turns.
    pub(crate) fn memory_bytes(&self) -> usize {
        match self {
            Self::Chunk(_) => 0,
            Self::Buffered { bytes, .. } => bytes.capacity(),
            Self::Large(large) => large.request.memory_bytes() + large.trailing.capacity(),
        }
    }

    /// The large request being assembled, if any.
    pub(crate) fn large_request(&self) -> Option<&LargeRequest> {
        match self {
            Self::Large(large) => Some(&large.request),
            _ => None,
        }
    }

    /// Takes the large request, so that it can be freed.
    pub(crate) fn into_large_request(self) -> Option<LargeRequest> {
        match self {
            Self::Large(large) => Some(large.request),
            _ => None,
        }
    }

    /// Whether there are bytes outside the contiguous ones.
    pub(crate) fn has_trailing(&self) -> bool {
        !self.trailing().is_empty()
    }

    fn trailing(&self) -> &[u8] {
        match self {
            Self::Large(large) => &large.trailing,
            _ => &[],
        }
    }

    /// Appends bytes of the same turn, which may need no copy.
    pub(crate) fn append_chunk(&mut self, chunk: &Chunk) {
        if let Self::Chunk(first) = self
            && first.absorb(chunk)
        {
            return;
        }
        self.append(chunk);
    }

    /// Appends received bytes.
    pub(crate) fn append(&mut self, bytes: &[u8]) {
        match self {
            Self::Chunk(first) => {
                let mut joined = Vec::with_capacity(grown_capacity(first.len() + bytes.len()));
                joined.extend_from_slice(first);
                joined.extend_from_slice(bytes);
                *self = Self::Buffered { bytes: joined, start: 0 };
            }
            Self::Buffered { bytes: joined, .. } => {
                let len = joined.len() + bytes.len();
                if len > joined.capacity() && !joined.is_empty() {
                    joined.reserve(grown_capacity(len) - joined.len());
                }
                joined.extend_from_slice(bytes);
            }
            Self::Large(large) => {
                let LargeRequestBuffer { request, trailing, .. } = &mut **large;
                let taken = if trailing.is_empty() { request.extend(bytes) } else { 0 };
                trailing.extend_from_slice(&bytes[taken..]);
            }
        }
    }

    /// Lets `read` append up to `len_max` bytes of the argument that is arriving, and little of what
    /// follows it: that may be the next large value. Returns the number of bytes.
    pub(crate) fn read_argument(
        &mut self,
        partial: PartialRequest,
        len_max: usize,
        read: impl FnOnce(&mut [u8]) -> usize,
    ) -> usize {
        let Some(argument) = partial.argument else { return 0 };
        let len = len_max.min((argument.end + TRAILING_ARGS_BYTES).saturating_sub(self.len()));
        match self {
            Self::Large(large) if large.trailing.is_empty() => large.request.extend_with(len, read),
            Self::Large(_) | Self::Buffered { .. } | Self::Chunk(_) => 0,
        }
    }

    /// Removes the first `done` bytes and copies the rest out of the driver's buffer. Also returns
    /// the large request if it has been executed.
    pub(crate) fn into_rest(self, done: usize) -> (Self, Option<LargeRequest>) {
        match self {
            Self::Chunk(chunk) => {
                (Self::Buffered { bytes: chunk[done..].to_vec(), start: 0 }, None)
            }
            Self::Buffered { bytes, start } => (buffered_rest(bytes, start + done), None),
            Self::Large(large) if done == 0 => (Self::Large(large), None),
            Self::Large(large) => {
                let LargeRequestBuffer { request, mut trailing, .. } = *large;
                trailing.splice(..0, request.as_bytes()[done..].iter().copied());
                (buffered_rest(trailing, 0), Some(request))
            }
        }
    }

    /// Prepares for the rest of an incomplete request. A large one gets its own buffer, with space
    /// for its current argument. Returns whether trailing bytes were added to the request, which may
    /// now be complete.
    ///
    /// # Errors
    /// `OutOfMemory` if the system has no address space left.
    pub(crate) fn prepare_for_more(
        &mut self,
        partial: PartialRequest,
        inline_len_max: usize,
    ) -> Result<bool, EngineError> {
        match self {
            Self::Large(large) => large.grow(partial.argument),
            Self::Buffered { bytes, start } => {
                bytes.drain(..std::mem::take(start));
                if partial.is_large(inline_len_max) {
                    let value = partial.argument.unwrap_or(bytes.len()..bytes.len());
                    let mut request = LargeRequest::new(value)?;
                    let taken = request.extend(bytes);
                    let trailing = bytes.split_off(taken);
                    let large = LargeRequestBuffer { request, trailing, has_grown: false };
                    *self = Self::Large(Box::new(large));
                }
                Ok(false)
            }
            Self::Chunk(_) => Ok(false),
        }
    }
}

/// The capacity for `len` bytes that have arrived in several pieces. More are likely to follow, and
/// mere doubling would copy most of a long request twice.
fn grown_capacity(len: usize) -> usize {
    len + (3 * len).min(SPARE_BYTES_MAX)
}

/// Removes the first `start` bytes, which have run. The others are moved to the front only if they
/// are fewer than those removed, so on average each byte is moved once. An empty buffer keeps no
/// memory.
///
/// Moving them on every turn would slow `redis-cli --pipe` from 2.5 to 0.3 million SETs per second.
fn buffered_rest(mut bytes: Vec<u8>, start: usize) -> Received {
    let left = bytes.len() - start;
    if left == 0 {
        return Received::default();
    }
    if start < left {
        return Received::Buffered { bytes, start };
    }
    bytes.drain(..start);
    Received::Buffered { bytes, start: 0 }
}

impl LargeRequestBuffer {
    /// Enlarges the buffer of a request whose value is not its last argument.
    fn grow(&mut self, argument: Option<Range<usize>>) -> Result<bool, EngineError> {
        if self.trailing.is_empty() {
            return Ok(false);
        }
        let len = self.request.as_bytes().len();
        let more = if self.has_grown { self.trailing.len() } else { TRAILING_ARGS_BYTES };
        self.request.reserve((len + more).max(argument.map_or(0, |it| it.end)))?;
        self.has_grown = true;
        let taken = self.request.extend(&self.trailing);
        self.trailing.drain(..taken);
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INLINE_LEN_MAX: usize = 1000;

    /// All bytes in order.
    fn all(received: &Received) -> Vec<u8> {
        [received.as_slice(), received.trailing()].concat()
    }

    fn awaiting(argument: Option<Range<usize>>) -> PartialRequest {
        PartialRequest { argument, parsed_arguments: 2 }
    }

    fn numbered(len: usize) -> Vec<u8> {
        (0..len).map(|i| (i % 253) as u8).collect()
    }

    #[test]
    fn bytes_keep_their_order_for_any_chunking() {
        let bytes = numbered(60_000);
        for (first, step, value_len) in [(10, 700, 20_000), (500, 9000, 1001), (3000, 60_000, 9)] {
            let mut received = Received::Chunk(Chunk::copied(&bytes[..first]));
            received = received.into_rest(0).0;
            received
                .prepare_for_more(awaiting(Some(5..5 + value_len)), INLINE_LEN_MAX)
                .expect("memory");
            assert_eq!(received.large_request().is_some(), value_len > INLINE_LEN_MAX);
            for part in bytes[first..].chunks(step) {
                received.append(part);
            }
            assert_eq!(all(&received), bytes);
            assert_eq!(received.len(), bytes.len());
            for _ in 0..2 {
                let hidden = received.has_trailing();
                let moved =
                    received.prepare_for_more(awaiting(None), INLINE_LEN_MAX).expect("memory");
                assert_eq!((moved, all(&received) == bytes), (hidden, true));
            }
            assert!(!received.has_trailing());
            received.append(b"more");
            let (rest, _) = received.into_rest(150);
            assert_eq!(all(&rest), [&bytes[150..], b"more"].concat());
        }
    }

    #[test]
    fn a_direct_read_ends_soon_after_its_argument() {
        let bytes = numbered(80_000);
        for (end, inline_len_max) in [(20_000, INLINE_LEN_MAX), (65_000, usize::MAX)] {
            let mut received = Received::Buffered { bytes: bytes[..50].to_vec(), start: 0 };
            received.prepare_for_more(awaiting(Some(20..end)), inline_len_max).expect("memory");
            for _ in 0..150 {
                let from = received.len();
                let count = received.read_argument(awaiting(Some(20..end)), 700, |to| {
                    let count = to.len().min(500);
                    to[..count].copy_from_slice(&bytes[from..from + count]);
                    count
                });
                assert_eq!(received.as_slice(), &bytes[..from + count]);
            }
            assert!((end + 2..=end + TRAILING_ARGS_BYTES).contains(&received.len()));
        }
    }

    #[test]
    fn trailing_bytes_follow_a_large_request() {
        let bytes = numbered(10_000);
        let mut received = Received::Buffered { bytes: bytes[..50].to_vec(), start: 0 };
        assert!(
            !received.prepare_for_more(awaiting(Some(20..5000)), INLINE_LEN_MAX).expect("memory")
        );
        received.append(&bytes[50..]);
        let contiguous = received.as_slice().len();
        assert!((5002..10_000).contains(&contiguous), "{contiguous}");
        let (rest, large_request) = received.into_rest(5002);
        assert_eq!(large_request.expect("it is done").as_bytes(), &bytes[..contiguous]);
        assert_eq!(all(&rest), &bytes[5002..]);
        assert!(matches!(rest, Received::Buffered { .. }));
    }
}
