//! Received bytes that have not been executed yet.
//!
//! During a turn they are in the driver's buffer; what remains afterwards is copied to one buffer
//! of the session. A request with a large value is assembled in the memory where the value will be
//! stored, and later bytes are buffered separately. Complete requests are never copied, and the
//! bytes of a large value only once.

use std::ops::Range;

use velodrome_engine::{Collected, Refused};
use velodrome_net::Chunk;

#[derive(Debug)]
pub(crate) enum Received {
    /// As received, in the driver's buffer.
    Chunk(Chunk),
    /// Copied to the session, after the rest of an earlier turn. The first `start` bytes have been
    /// executed.
    Joined { bytes: Vec<u8>, start: usize },
    /// A request with a large value, and the bytes after it.
    Collected(Box<Collecting>),
}

/// A request that is assembled in the memory where its value will be stored.
///
/// With values of 0.5 to 2 MiB and 50 % writes, receiving in place and a bounded amount per turn
/// cuts a request from 650 to 440 µs, and the longest turn from 2.8 to 0.6 ms.
#[derive(Debug)]
pub(crate) struct Collecting {
    request: Collected,
    behind: Vec<u8>,
    /// The buffer has been grown beyond what the value needs.
    widened: bool,
}

/// Extra capacity for short arguments after the value. If they fit, the value need not be moved.
const SHORT_END_BYTES: usize = 4096;

impl Default for Received {
    fn default() -> Self {
        Self::Joined { bytes: Vec::new(), start: 0 }
    }
}

impl Received {
    /// The contiguous bytes at the start.
    #[inline]
    pub(crate) fn as_slice(&self) -> &[u8] {
        match self {
            Self::Chunk(chunk) => chunk,
            Self::Joined { bytes, start } => &bytes[*start..],
            Self::Collected(collecting) => collecting.request.as_bytes(),
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.as_slice().is_empty()
    }

    /// The total number of bytes.
    pub(crate) fn len(&self) -> usize {
        self.as_slice().len() + self.behind().len()
    }

    /// Memory retained between turns.
    pub(crate) fn memory_bytes(&self) -> usize {
        match self {
            Self::Chunk(_) => 0,
            Self::Joined { bytes, .. } => bytes.capacity(),
            Self::Collected(collecting) => {
                collecting.request.memory_bytes() + collecting.behind.capacity()
            }
        }
    }

    /// The large request being assembled, if any.
    pub(crate) fn collected(&self) -> Option<&Collected> {
        match self {
            Self::Collected(collecting) => Some(&collecting.request),
            _ => None,
        }
    }

    /// Takes the large request, so that it can be freed.
    pub(crate) fn into_collected(self) -> Option<Collected> {
        match self {
            Self::Collected(collecting) => Some(collecting.request),
            _ => None,
        }
    }

    /// Whether there are bytes outside the contiguous ones.
    pub(crate) fn has_more_behind(&self) -> bool {
        !self.behind().is_empty()
    }

    fn behind(&self) -> &[u8] {
        match self {
            Self::Collected(collecting) => &collecting.behind,
            _ => &[],
        }
    }

    /// Appends received bytes.
    pub(crate) fn join(&mut self, bytes: &[u8]) {
        match self {
            Self::Chunk(first) => {
                let mut joined = Vec::with_capacity(first.len() + bytes.len());
                joined.extend_from_slice(first);
                joined.extend_from_slice(bytes);
                *self = Self::Joined { bytes: joined, start: 0 };
            }
            Self::Joined { bytes: joined, .. } => joined.extend_from_slice(bytes),
            Self::Collected(collecting) => {
                let Collecting { request, behind, .. } = &mut **collecting;
                let taken = if behind.is_empty() { request.extend(bytes) } else { 0 };
                behind.extend_from_slice(&bytes[taken..]);
            }
        }
    }

    /// Removes the first `done` bytes and copies the rest out of the driver's buffer. Also returns
    /// the large request if it has been executed.
    pub(crate) fn into_rest(self, done: usize) -> (Self, Option<Collected>) {
        match self {
            Self::Chunk(chunk) => (Self::Joined { bytes: chunk[done..].to_vec(), start: 0 }, None),
            Self::Joined { bytes, start } => (joined_rest(bytes, start + done), None),
            Self::Collected(collecting) if done == 0 => (Self::Collected(collecting), None),
            Self::Collected(collecting) => {
                let Collecting { request, mut behind, .. } = *collecting;
                behind.splice(..0, request.as_bytes()[done..].iter().copied());
                (joined_rest(behind, 0), Some(request))
            }
        }
    }

    /// Prepares for the rest of an incomplete request. If the position of its current `argument` is
    /// known, space is reserved for it; a large one gets its own buffer. Returns whether trailing
    /// bytes were added to the request, which may now be complete.
    ///
    /// # Errors
    /// `OutOfMemory` if the system has no address space left.
    pub(crate) fn await_more(
        &mut self,
        argument: Option<Range<usize>>,
        inline_len_max: usize,
    ) -> Result<bool, Refused> {
        match self {
            Self::Collected(collecting) => collecting.go_on(argument),
            Self::Joined { bytes, start } => {
                bytes.drain(..std::mem::take(start));
                if let Some(value) = argument.filter(|it| it.len() > inline_len_max) {
                    let mut request = Collected::new(value)?;
                    let taken = request.extend(bytes);
                    let behind = bytes.split_off(taken);
                    *self =
                        Self::Collected(Box::new(Collecting { request, behind, widened: false }));
                }
                Ok(false)
            }
            Self::Chunk(_) => Ok(false),
        }
    }
}

/// Removes the first `start` bytes, which have run. The others are moved to the front only if they
/// are fewer than those removed, so on average each byte is moved once. An empty buffer keeps no
/// memory.
///
/// Moving them on every turn would slow `redis-cli --pipe` from 2.5 to 0.3 million SETs per second.
fn joined_rest(mut bytes: Vec<u8>, start: usize) -> Received {
    let left = bytes.len() - start;
    if left == 0 {
        return Received::default();
    }
    if start < left {
        return Received::Joined { bytes, start };
    }
    bytes.drain(..start);
    Received::Joined { bytes, start: 0 }
}

impl Collecting {
    /// Enlarges the buffer of a request whose value is not its last argument.
    fn go_on(&mut self, argument: Option<Range<usize>>) -> Result<bool, Refused> {
        if self.behind.is_empty() {
            return Ok(false);
        }
        let len = self.request.as_bytes().len();
        let more = if self.widened { self.behind.len() } else { SHORT_END_BYTES };
        self.request.widen((len + more).max(argument.map_or(0, |it| it.end)))?;
        self.widened = true;
        let taken = self.request.extend(&self.behind);
        self.behind.drain(..taken);
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INLINE_LEN_MAX: usize = 1000;

    /// All bytes in order.
    fn all(received: &Received) -> Vec<u8> {
        [received.as_slice(), received.behind()].concat()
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
            received.await_more(Some(5..5 + value_len), INLINE_LEN_MAX).expect("memory");
            assert_eq!(received.collected().is_some(), value_len > INLINE_LEN_MAX);
            for part in bytes[first..].chunks(step) {
                received.join(part);
            }
            assert_eq!(all(&received), bytes);
            assert_eq!(received.len(), bytes.len());
            for _ in 0..2 {
                let hidden = received.has_more_behind();
                let moved = received.await_more(None, INLINE_LEN_MAX).expect("memory");
                assert_eq!((moved, all(&received) == bytes), (hidden, true));
            }
            assert!(!received.has_more_behind());
            received.join(b"more");
            let (rest, _) = received.into_rest(150);
            assert_eq!(all(&rest), [&bytes[150..], b"more"].concat());
        }
    }

    #[test]
    fn trailing_bytes_follow_a_large_request() {
        let bytes = numbered(10_000);
        let mut received = Received::Joined { bytes: bytes[..50].to_vec(), start: 0 };
        assert!(!received.await_more(Some(20..5000), INLINE_LEN_MAX).expect("memory"));
        received.join(&bytes[50..]);
        let in_row = received.as_slice().len();
        assert!((5002..10_000).contains(&in_row), "{in_row}");
        let (rest, collected) = received.into_rest(5002);
        assert_eq!(collected.expect("it is done").as_bytes(), &bytes[..in_row]);
        assert_eq!(all(&rest), &bytes[5002..]);
        assert!(matches!(rest, Received::Joined { .. }));
    }
}
