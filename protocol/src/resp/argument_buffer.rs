//! Owned storage for arguments that outlive the receive buffer.
//!
//! Commands that are queued by MULTI, blocked on a slot lock or forwarded to another shard share
//! one byte buffer and one span buffer, so storing a command needs no allocation of its own.

use super::{Args, Span};
use serde::{Deserialize, Serialize};

/// The arguments of many commands.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ArgumentBuffer {
    #[serde(with = "serde_bytes")]
    bytes: Vec<u8>,
    spans: Vec<Span>,
}

/// One command's arguments within an [`ArgumentBuffer`].
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct ArgumentRange {
    first: u32,
    count: u32,
}

impl ArgumentBuffer {
    /// Copies the arguments of a single command; see [`ArgumentBuffer::all`].
    pub fn of(args: Args<'_>) -> Self {
        let mut buffer = Self::default();
        buffer.reserve(args.len(), args.lens().sum());
        buffer.push(args.iter());
        buffer
    }

    /// The arguments of all commands. Intended for buffers that contain a single command.
    pub fn all(&self) -> Args<'_> {
        Args::new(&self.bytes, &self.spans)
    }

    /// Reserves capacity for `count` more arguments of `bytes` in total.
    pub fn reserve(&mut self, count: usize, bytes: usize) {
        self.spans.reserve(count);
        self.bytes.reserve(bytes);
    }

    /// Copies the arguments of one command.
    #[inline]
    pub fn push<'a>(&mut self, args: impl Iterator<Item = &'a [u8]>) -> ArgumentRange {
        let first = self.spans.len();
        for arg in args {
            let start = self.bytes.len();
            self.bytes.extend_from_slice(arg);
            self.spans.push(Span::of_request(start, arg.len()));
        }
        ArgumentRange { first: first as u32, count: (self.spans.len() - first) as u32 }
    }

    /// Copies the arguments of a request as it was received.
    #[inline]
    pub fn push_received(&mut self, args: Args<'_>) -> ArgumentRange {
        let first = self.spans.len() as u32;
        args.append_to(&mut self.bytes, &mut self.spans);
        ArgumentRange { first, count: args.len() as u32 }
    }

    /// Records the offsets of a command's arguments in `bytes` without copying them. Returns `None`
    /// if an argument is outside `bytes`.
    pub fn push_within(&mut self, args: Args<'_>, bytes: &[u8]) -> Option<ArgumentRange> {
        let range = ArgumentRange { first: self.spans.len() as u32, count: args.len() as u32 };
        args.append_spans_within(bytes, &mut self.spans).then_some(range)
    }

    /// Reads arguments recorded by [`push_within`](Self::push_within) from the same bytes.
    #[inline]
    pub fn get_within<'a>(&'a self, range: ArgumentRange, bytes: &'a [u8]) -> Args<'a> {
        let first = range.first as usize;
        Args::new(bytes, &self.spans[first..first + range.count as usize])
    }

    /// The arguments of one command.
    #[inline]
    pub fn get(&self, range: ArgumentRange) -> Args<'_> {
        self.get_within(range, &self.bytes)
    }

    /// Whether every span is within the buffer. Checked once for arguments from another node, so
    /// that `get` cannot panic.
    pub fn is_valid(&self) -> bool {
        let within = |span: &Span| {
            (span.start as usize)
                .checked_add(span.len as usize)
                .is_some_and(|end| end <= self.bytes.len())
        };
        self.spans.iter().all(within)
    }

    /// The command's arguments, or `None` if the range is empty or out of bounds.
    pub fn try_get(&self, range: ArgumentRange) -> Option<Args<'_>> {
        let end = (range.first as usize).checked_add(range.count as usize)?;
        (range.count > 0 && end <= self.spans.len()).then(|| self.get(range))
    }

    /// The length of all arguments.
    pub fn len_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Allocated capacity in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.bytes.capacity() + self.spans.capacity() * size_of::<Span>()
    }

    /// Removes everything and keeps at most `capacity_max` bytes of capacity.
    #[inline]
    pub fn clear(&mut self, capacity_max: usize) {
        self.bytes.clear();
        self.spans.clear();
        self.bytes.shrink_to(capacity_max);
        self.spans.shrink_to(capacity_max / size_of::<Span>());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn push_within_references_arguments_without_copying() {
        let bytes = b"SET k value";
        let spans = [(0, 3), (4, 1), (6, 5)].map(|(start, len)| Span::of_request(start, len));
        let mut buffer = ArgumentBuffer::default();
        buffer.push([&b"GET"[..], b"j"].into_iter());
        let args = Args::new(bytes, &spans);
        let range = buffer.push_within(args, bytes).expect("the arguments are within `bytes`");
        assert_eq!(buffer.len_bytes(), 4, "nothing was copied");
        assert!(buffer.get_within(range, bytes).iter().eq(args.iter()));
        for other_buffer in [&bytes[1..], &bytes[..8], &b"SET k value"[..0]] {
            assert!(buffer.push_within(args, other_buffer).is_none());
        }
        let again = buffer.push_received(args);
        assert!(buffer.get(again).iter().eq(args.iter()), "failed pushes left no spans behind");
    }
}
