//! The replies of one connection that cannot be sent yet.
//!
//! Replies are sent in request order, but some must wait for another shard, an fsync or replica
//! acknowledgements. Such a reply reserves an entry here, and all later replies queue behind it.
//! Those are written in order, so they share one buffer. A reserved reply that arrives out of order
//! has its own buffer.
//!
//! ```text
//! entries │ waiting │ buffered 5 │ buffered 7 │ waiting │ buffered 6 │
//! shared  │ already sent │ 5 bytes │ 7 bytes │ 6 bytes │
//! ```
//!
//! The front entry is always waiting; otherwise it would have been sent. A connection whose
//! requests all run on its own shard never uses this queue.

use std::collections::VecDeque;
use std::ops::Range;

use velodrome_data::Tail;

use crate::limits::REPLIES_CAPACITY_KEPT_BYTES;

/// A reply that was complete before it could be sent.
#[derive(Debug, Default)]
pub(crate) struct Ready {
    /// The encoded reply without its large values.
    pub(crate) bytes: Vec<u8>,
    /// Large values, each with the offset in `bytes` at which its reply ends.
    pub(crate) values: Vec<(usize, Tail)>,
}

impl Ready {
    /// Appends encoded bytes and the large value that belongs into them, if any.
    pub(crate) fn extend(&mut self, bytes: &[u8], tail: Option<Tail>) {
        self.bytes.extend_from_slice(bytes);
        self.values.extend(tail.map(|tail| (self.bytes.len(), tail)));
    }

    /// Splits off everything from `start` on as contiguous bytes, with the large values inlined.
    pub(crate) fn split_off(&mut self, start: usize) -> Vec<u8> {
        let mut bytes = self.bytes.split_off(start);
        let first = self.values.partition_point(|(end, _)| *end <= start);
        // Back to front, so that the remaining offsets stay valid.
        for (end, Tail { value, after }) in self.values.drain(first..).rev() {
            let at = end - start - usize::from(after);
            bytes.splice(at..at, value.iter().copied());
        }
        bytes
    }
}

#[derive(Debug)]
enum Place {
    /// The reply has not arrived; if `silent`, the client does not want it. `from` is the shard that
    /// will send it.
    Waiting { silent: bool, from: u16, writes: bool },
    /// The reply is the next `len` bytes of the shared buffer.
    Behind { len: usize, tail: Option<Tail> },
    /// The reply arrived out of order.
    Early(Ready),
}

/// The outstanding replies of one connection, oldest first.
#[derive(Debug, Default)]
pub(crate) struct ReplyQueue {
    places: VecDeque<Place>,
    /// The index of the front entry; indexes wrap around.
    front: u32,
    /// The bytes of the `Buffered` entries, oldest first. Those before `shared_start` have been
    /// sent.
    shared: Vec<u8>,
    shared_start: usize,
    /// Bytes of replies that are ready but cannot be sent yet.
    ready_bytes: usize,
}

impl ReplyQueue {
    /// Whether the next reply can be sent directly.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.places.len()
    }

    pub(crate) fn ready_bytes(&self) -> usize {
        self.ready_bytes
    }

    /// Reserves an entry for a later reply from shard `from`, and returns its index.
    pub(crate) fn reserve(&mut self, silent: bool, from: u16, writes: bool) -> u32 {
        let number = self.front.wrapping_add(self.places.len() as u32);
        self.places.push_back(Place::Waiting { silent, from, writes });
        number
    }

    /// Fails every entry that is waiting for one of the `lost` shards. `error_reply` is passed
    /// whether the request may have changed data. Returns whether there was any such entry.
    pub(crate) fn abandon(&mut self, lost: &Range<u16>, answer: impl Fn(bool) -> Vec<u8>) -> bool {
        let mut any = false;
        for place in &mut self.places {
            if let Place::Waiting { silent, from, writes } = *place
                && lost.contains(&from)
            {
                let bytes = if silent { Vec::new() } else { answer(writes) };
                self.ready_bytes += bytes.len();
                *place = Place::Early(Ready { bytes, values: Vec::new() });
                any = true;
            }
        }
        any
    }

    /// The buffer for a reply that is ready but must wait; call `push` after writing to it.
    #[inline]
    pub(crate) fn behind(&mut self) -> &mut Vec<u8> {
        &mut self.shared
    }

    /// Adds an entry for the reply that was written to the shared buffer from `start` on.
    #[inline]
    pub(crate) fn push(&mut self, start: usize, tail: Option<Tail>) {
        assert!(!self.places.is_empty(), "a reply with nothing before it is sent directly");
        let len = self.shared.len() - start;
        self.ready_bytes += len;
        self.places.push_back(Place::Behind { len, tail });
    }

    /// Fills a reserved entry, and returns whether replies can now be sent. Ignores an entry that
    /// no longer exists.
    pub(crate) fn fill(&mut self, number: u32, mut ready: Ready) -> bool {
        let at = number.wrapping_sub(self.front) as usize;
        let Some(place @ Place::Waiting { .. }) = self.places.get_mut(at) else { return false };
        if matches!(place, Place::Waiting { silent: true, .. }) {
            ready = Ready::default();
        }
        self.ready_bytes += ready.bytes.len();
        *place = Place::Early(ready);
        at == 0
    }

    /// Fast path: writes the buffered replies at the front to `out`, up to the first large value,
    /// and then `bytes` if entry `index` is next. Returns whether `bytes` was written.
    #[inline]
    pub(crate) fn leave(&mut self, number: u32, bytes: &[u8], out: &mut Vec<u8>) -> bool {
        if matches!(self.places.front(), Some(Place::Behind { tail: None, .. })) {
            let mut len = 0;
            while let Some(Place::Behind { len: next, tail: None }) = self.places.front() {
                len += *next;
                self.places.pop_front();
                self.front = self.front.wrapping_add(1);
            }
            self.leave_shared(len, |bytes| out.extend_from_slice(bytes));
        }
        if !self.is_front(number) {
            return false;
        }
        self.drop_front();
        out.extend_from_slice(bytes);
        true
    }

    /// Whether this entry is next, and the client wants its reply.
    pub(crate) fn is_front(&self, number: u32) -> bool {
        number == self.front
            && matches!(self.places.front(), Some(Place::Waiting { silent: false, .. }))
    }

    /// Removes the front entry, whose reply was written directly to the output.
    pub(crate) fn drop_front(&mut self) {
        assert!(matches!(self.places.pop_front(), Some(Place::Waiting { .. })), "the front waits");
        self.front = self.front.wrapping_add(1);
    }

    /// Takes the next reply if it arrived out of order.
    pub(crate) fn pop_early(&mut self) -> Option<Ready> {
        let early = |place: &mut Place| matches!(place, Place::Early(_));
        let Some(Place::Early(ready)) = self.places.pop_front_if(early) else { return None };
        self.front = self.front.wrapping_add(1);
        self.ready_bytes -= ready.bytes.len();
        Some(ready)
    }

    /// Passes the bytes of the next `Buffered` entries to `emit`, up to the first large value.
    /// Returns false if there are none.
    pub(crate) fn pop_behind(&mut self, leave: impl FnOnce(&[u8], Option<Tail>)) -> bool {
        if !matches!(self.places.front(), Some(Place::Behind { .. })) {
            return false;
        }
        let (mut len, mut value) = (0, None);
        while value.is_none()
            && let Some(Place::Behind { len: next, tail }) = self.places.front_mut()
        {
            len += *next;
            value = tail.take();
            self.places.pop_front();
            self.front = self.front.wrapping_add(1);
        }
        self.leave_shared(len, |bytes| leave(bytes, value));
        true
    }

    /// Removes the next `len` bytes from the shared buffer.
    fn leave_shared(&mut self, len: usize, leave: impl FnOnce(&[u8])) {
        self.ready_bytes -= len;
        let end = self.shared_start + len;
        leave(&self.shared[self.shared_start..end]);
        self.shared_start = end;
        self.reclaim();
    }

    /// Frees the space of sent bytes. It moves no more bytes than were sent since the last time, so
    /// on average each byte is moved at most once.
    fn reclaim(&mut self) {
        let left = self.shared.len() - self.shared_start;
        if left == 0 {
            self.shared.clear();
            self.shared.shrink_to(REPLIES_CAPACITY_KEPT_BYTES);
            self.shared_start = 0;
        } else if self.shared_start >= left.max(REPLIES_CAPACITY_KEPT_BYTES) {
            self.shared.drain(..self.shared_start);
            self.shared_start = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ready(text: &str) -> Ready {
        Ready { bytes: text.into(), values: Vec::new() }
    }

    fn push(queue: &mut ReplyQueue, text: &str) {
        let start = queue.behind().len();
        queue.behind().extend_from_slice(text.as_bytes());
        queue.push(start, None);
    }

    fn drain(queue: &mut ReplyQueue) -> String {
        let mut all = Vec::new();
        loop {
            if let Some(ready) = queue.pop_early() {
                all.extend(ready.bytes);
            } else if !queue.pop_behind(|bytes, _| all.extend_from_slice(bytes)) {
                return String::from_utf8(all).unwrap();
            }
        }
    }

    #[test]
    fn replies_are_sent_in_request_order() {
        let mut queue = ReplyQueue::default();
        let first = queue.reserve(false, 0, false);
        push(&mut queue, "b");
        let third = queue.reserve(false, 0, false);
        push(&mut queue, "d");
        assert!(!queue.fill(third, ready("c")));
        assert_eq!(drain(&mut queue), "");
        assert!(queue.fill(first, ready("a")));
        assert_eq!(drain(&mut queue), "abcd");
        assert!(queue.is_empty() && queue.ready_bytes() == 0);
    }

    #[test]
    fn in_order_reply_flushes_buffered_replies_before_it() {
        let mut queue = ReplyQueue::default();
        let (first, mut out) = (queue.reserve(false, 0, false), Vec::new());
        push(&mut queue, "b");
        let (third, fourth) = (queue.reserve(false, 0, false), queue.reserve(true, 0, false));
        assert!(!queue.leave(third, b"c", &mut out) && out.is_empty());
        assert!(queue.leave(first, b"a", &mut out) && out == b"a");
        assert!(queue.leave(third, b"c", &mut out) && out == b"abc");
        assert!(!queue.leave(fourth, b"d", &mut out) && out == b"abc", "it is silent");
        assert!(queue.ready_bytes() == 0 && queue.len() == 1);
    }

    #[test]
    fn silent_entry_produces_no_output() {
        let mut queue = ReplyQueue::default();
        let first = queue.reserve(true, 0, false);
        push(&mut queue, "b");
        assert!(!queue.is_front(first) && queue.fill(first, ready("a")));
        assert_eq!(drain(&mut queue), "b");
    }

    #[test]
    fn entry_is_filled_once_and_indexes_wrap() {
        let mut queue = ReplyQueue { front: u32::MAX, ..ReplyQueue::default() };
        let (first, second) = (queue.reserve(false, 0, false), queue.reserve(false, 0, false));
        assert_eq!(second, 0);
        assert!(queue.is_front(first) && !queue.is_front(second));
        assert!(!queue.fill(second, ready("2")));
        assert!(!queue.fill(second, ready("again")));
        queue.drop_front();
        assert_eq!(drain(&mut queue), "2");
    }

    #[test]
    fn shared_buffer_shrinks_when_drained() {
        let mut queue = ReplyQueue::default();
        let long = "x".repeat(3 * REPLIES_CAPACITY_KEPT_BYTES);
        let first = queue.reserve(false, 0, false);
        push(&mut queue, &long);
        queue.fill(first, ready("a"));
        assert_eq!(drain(&mut queue).len(), 1 + long.len());
        assert_eq!((queue.shared.len(), queue.shared_start), (0, 0));
        assert!(queue.shared.capacity() <= REPLIES_CAPACITY_KEPT_BYTES);
    }

    #[test]
    fn shared_buffer_stays_bounded_if_queue_never_empties() {
        let mut queue = ReplyQueue::default();
        let (mut heard, mut expected) = (String::new(), String::new());
        queue.reserve(false, 0, false);
        push(&mut queue, "0 ");
        for number in 1..4 * REPLIES_CAPACITY_KEPT_BYTES {
            queue.reserve(false, 0, false);
            push(&mut queue, &format!("{number} "));
            queue.drop_front();
            heard.push_str(&drain(&mut queue));
            expected.push_str(&format!("{} ", number - 1));
            let kept = queue.ready_bytes() + queue.ready_bytes().max(REPLIES_CAPACITY_KEPT_BYTES);
            assert!(queue.shared.len() <= kept, "{} bytes", queue.shared.len());
        }
        assert_eq!(heard, expected);
    }
}
