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

use velodrome_commands::ZeroCopyValue;
use velodrome_ids::{ShardId, ShardRange};
use velodrome_metrics::calls::REFUSED_EXEC;
use velodrome_protocol::resp::Encoded;
use velodrome_transactions::Reply;

use crate::limits::REPLIES_CAPACITY_KEPT_BYTES;

#[derive(Debug)]
enum Entry {
    /// The reply has not arrived. `from` is the shard that will send it.
    Waiting { wanted: Wanted, from: ShardId, writes: bool },
    /// The reply is the next `len` bytes of the shared buffer.
    Buffered { len: usize, tail: Option<ZeroCopyValue> },
    /// The reply arrived out of order.
    Early(Reply),
    /// No reply will come. The connection closes when this entry is next.
    Lost,
}

/// What a client gets of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wanted {
    Whole,
    Nothing,
    /// The results of a bundle of so many requests (`request/bundle.rs`), each as a reply of its own.
    Results(u16),
}

/// The outstanding replies of one connection, oldest first.
#[derive(Debug, Default)]
pub(crate) struct ReplyQueue {
    entries: VecDeque<Entry>,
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
    /// Whether no reply is queued or outstanding, so that the next can be sent directly.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn ready_bytes(&self) -> usize {
        self.ready_bytes
    }

    /// Reserves a position in the reply order for a later reply from shard `from`, and returns its
    /// index.
    pub(crate) fn reserve(&mut self, silent: bool, from: ShardId, writes: bool) -> u32 {
        let index = self.next_index();
        let wanted = if silent { Wanted::Nothing } else { Wanted::Whole };
        self.entries.push_back(Entry::Waiting { wanted, from, writes });
        index
    }

    /// Notes that the last reserved reply is that of a bundle of `count` requests.
    pub(crate) fn expect_bundle(&mut self, count: usize) {
        let Some(Entry::Waiting { wanted, .. }) = self.entries.back_mut() else {
            unreachable!("the bundle has just been sent")
        };
        *wanted = Wanted::Results(count.try_into().expect("a bundle is part of one batch"));
    }

    #[inline]
    pub(crate) fn next_index(&self) -> u32 {
        self.front.wrapping_add(self.entries.len() as u32)
    }

    /// Whether a reply is reserved, and has not arrived.
    pub(crate) fn awaits(&self, index: u32) -> bool {
        let entry = self.entries.get(index.wrapping_sub(self.front) as usize);
        matches!(entry, Some(Entry::Waiting { .. }))
    }

    /// Whether a reply that was queued has been sent.
    pub(crate) fn has_left(&self, index: u32) -> bool {
        index.wrapping_sub(self.front) as usize >= self.entries.len()
    }

    /// The shard that the last reply waits for: its own, or else that of the first.
    pub(crate) fn awaited_shard(&self) -> Option<ShardId> {
        let from = |entry: &Entry| {
            if let Entry::Waiting { from, .. } = entry { Some(*from) } else { None }
        };
        self.entries.back().and_then(from).or_else(|| self.entries.front().and_then(from))
    }

    /// The outstanding replies of the `lost` shards: their indexes, and whether their requests may have
    /// changed data.
    pub(crate) fn awaited_from(&self, lost: ShardRange) -> Vec<(u32, bool)> {
        let awaited = |(at, entry): (u32, &Entry)| match entry {
            Entry::Waiting { from, writes, .. } if lost.contains(*from) => {
                Some((self.front.wrapping_add(at), *writes))
            }
            _ => None,
        };
        (0..).zip(&self.entries).filter_map(awaited).collect()
    }

    /// Expects a reply from another shard than before.
    pub(crate) fn redirect(&mut self, index: u32, to: ShardId) {
        if let Some(Entry::Waiting { from, .. }) = self.entry(index) {
            *from = to;
        }
    }

    /// Records that a reply will never come. Returns whether the client expects it.
    pub(crate) fn lose(&mut self, index: u32) -> bool {
        let Some(entry @ Entry::Waiting { wanted: Wanted::Whole | Wanted::Results(_), .. }) =
            self.entry(index)
        else {
            return false;
        };
        *entry = Entry::Lost;
        true
    }

    /// Whether the next reply will never come.
    pub(crate) fn is_cut_off(&self) -> bool {
        matches!(self.entries.front(), Some(Entry::Lost))
    }

    fn entry(&mut self, index: u32) -> Option<&mut Entry> {
        self.entries.get_mut(index.wrapping_sub(self.front) as usize)
    }

    /// The buffer for a reply that is ready but must wait for earlier ones; call `push` after
    /// writing to it.
    #[inline]
    pub(crate) fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.shared
    }

    /// Adds an entry for the reply that was written to the shared buffer from `start` on.
    #[inline]
    pub(crate) fn push(&mut self, start: usize, tail: Option<ZeroCopyValue>) {
        assert!(!self.entries.is_empty(), "a reply with nothing before it is sent directly");
        let len = self.shared.len() - start;
        self.ready_bytes += len;
        self.entries.push_back(Entry::Buffered { len, tail });
    }

    /// Stores a reply in its reserved entry, and returns whether replies can now be sent. Ignores
    /// an entry that no longer exists.
    pub(crate) fn fill(&mut self, index: u32, mut ready: Reply) -> bool {
        let at = index.wrapping_sub(self.front) as usize;
        let Some(entry @ Entry::Waiting { .. }) = self.entries.get_mut(at) else { return false };
        if let Entry::Waiting { wanted: Wanted::Nothing, .. } = entry {
            ready = Reply::default();
        } else if let Entry::Waiting { wanted: Wanted::Results(count), .. } = entry {
            ready = Reply { bytes: unbundle(&ready.bytes, (*count).into()), values: Vec::new() };
        }
        self.ready_bytes += ready.bytes.len();
        *entry = Entry::Early(ready);
        at == 0
    }

    /// Fast path: writes the buffered replies at the front to `out`, up to the first large value,
    /// and then `bytes` if entry `index` is next. Returns whether `bytes` was written.
    #[inline]
    pub(crate) fn write_in_order(&mut self, index: u32, bytes: &[u8], out: &mut Vec<u8>) -> bool {
        if matches!(self.entries.front(), Some(Entry::Buffered { tail: None, .. })) {
            let mut len = 0;
            while let Some(Entry::Buffered { len: next, tail: None }) = self.entries.front() {
                len += *next;
                self.entries.pop_front();
                self.front = self.front.wrapping_add(1);
            }
            self.consume_shared(len, |bytes| out.extend_from_slice(bytes));
        }
        if !self.is_front(index) {
            return false;
        }
        self.drop_front();
        out.extend_from_slice(bytes);
        true
    }

    /// Whether this entry is next, and the client wants its reply.
    pub(crate) fn is_front(&self, index: u32) -> bool {
        index == self.front
            && matches!(self.entries.front(), Some(Entry::Waiting { wanted: Wanted::Whole, .. }))
    }

    /// Removes the front entry, whose reply was written directly to the output.
    pub(crate) fn drop_front(&mut self) {
        assert!(matches!(self.entries.pop_front(), Some(Entry::Waiting { .. })), "the front waits");
        self.front = self.front.wrapping_add(1);
    }

    /// Takes the next reply if it arrived out of order.
    pub(crate) fn pop_early(&mut self) -> Option<Reply> {
        let early = |entry: &mut Entry| matches!(entry, Entry::Early(_));
        let Some(Entry::Early(ready)) = self.entries.pop_front_if(early) else { return None };
        self.front = self.front.wrapping_add(1);
        self.ready_bytes -= ready.bytes.len();
        Some(ready)
    }

    /// Passes the bytes of the next `Buffered` entries to `emit`, up to the first large value.
    /// Returns false if there are none.
    pub(crate) fn pop_buffered(&mut self, emit: impl FnOnce(&[u8], Option<ZeroCopyValue>)) -> bool {
        if !matches!(self.entries.front(), Some(Entry::Buffered { .. })) {
            return false;
        }
        let mut len = 0;
        let mut value = None;
        while value.is_none()
            && let Some(Entry::Buffered { len: next, tail }) = self.entries.front_mut()
        {
            len += *next;
            value = tail.take();
            self.entries.pop_front();
            self.front = self.front.wrapping_add(1);
        }
        self.consume_shared(len, |bytes| emit(bytes, value));
        true
    }

    /// Passes the bytes of all entries behind the front to `emit`, if they are all buffered. Returns
    /// whether they are.
    pub(crate) fn pop_behind_front(&mut self, emit: impl FnOnce(&[u8])) -> bool {
        let is_buffered = |entry: &Entry| matches!(entry, Entry::Buffered { tail: None, .. });
        let are_buffered = self.entries.iter().skip(1).all(is_buffered);
        if are_buffered {
            self.entries.truncate(1);
            self.consume_shared(self.shared.len() - self.shared_start, emit);
        }
        are_buffered
    }

    /// Removes the next `len` bytes from the shared buffer.
    fn consume_shared(&mut self, len: usize, emit: impl FnOnce(&[u8])) {
        self.ready_bytes -= len;
        let end = self.shared_start + len;
        emit(&self.shared[self.shared_start..end]);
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

/// The replies to the requests of a bundle. If its transaction was refused or lost, each gets the reason.
#[cold]
fn unbundle(reply: &[u8], count: usize) -> Vec<u8> {
    let results = Encoded(reply).elements();
    if results.count == count {
        return results.rest.to_vec();
    }
    let error = Encoded(reply).error().unwrap_or(b"ERR another node sent an unexpected reply");
    let reason = match error.strip_prefix(REFUSED_EXEC) {
        // The prefix has replaced the code `ERR`.
        Some(reason) if !has_code(reason) => [b"ERR ", reason].concat(),
        reason => reason.unwrap_or(error).to_vec(),
    };
    [b"-", reason.trim_ascii_end(), b"\r\n"].concat().repeat(count)
}

fn has_code(error: &[u8]) -> bool {
    error.iter().take_while(|byte| **byte != b' ').all(u8::is_ascii_uppercase)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ready(text: &str) -> Reply {
        Reply { bytes: text.into(), values: Vec::new() }
    }

    fn push(queue: &mut ReplyQueue, text: &str) {
        let start = queue.buffer().len();
        queue.buffer().extend_from_slice(text.as_bytes());
        queue.push(start, None);
    }

    fn drain(queue: &mut ReplyQueue) -> String {
        let mut all = Vec::new();
        loop {
            if let Some(ready) = queue.pop_early() {
                all.extend(ready.bytes);
            } else if !queue.pop_buffered(|bytes, _| all.extend_from_slice(bytes)) {
                return String::from_utf8(all).unwrap();
            }
        }
    }

    #[test]
    fn replies_are_sent_in_request_order() {
        let mut queue = ReplyQueue::default();
        let first = queue.reserve(false, ShardId::FIRST, false);
        push(&mut queue, "b");
        let third = queue.reserve(false, ShardId::FIRST, false);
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
        let first = queue.reserve(false, ShardId::FIRST, false);
        let mut out = Vec::new();
        push(&mut queue, "b");
        let third = queue.reserve(false, ShardId::FIRST, false);
        let fourth = queue.reserve(true, ShardId::FIRST, false);
        assert!(!queue.write_in_order(third, b"c", &mut out) && out.is_empty());
        assert!(queue.write_in_order(first, b"a", &mut out) && out == b"a");
        assert!(queue.write_in_order(third, b"c", &mut out) && out == b"abc");
        assert!(!queue.write_in_order(fourth, b"d", &mut out) && out == b"abc", "it is silent");
        assert!(queue.ready_bytes() == 0 && queue.len() == 1);
    }

    #[test]
    fn silent_entry_produces_no_output() {
        let mut queue = ReplyQueue::default();
        let first = queue.reserve(true, ShardId::FIRST, false);
        push(&mut queue, "b");
        assert!(!queue.is_front(first) && queue.fill(first, ready("a")));
        assert_eq!(drain(&mut queue), "b");
    }

    #[test]
    fn entry_is_filled_once_and_indexes_wrap() {
        let mut queue = ReplyQueue { front: u32::MAX, ..ReplyQueue::default() };
        let first = queue.reserve(false, ShardId::FIRST, false);
        let second = queue.reserve(false, ShardId::FIRST, false);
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
        let first = queue.reserve(false, ShardId::FIRST, false);
        push(&mut queue, &long);
        queue.fill(first, ready("a"));
        assert_eq!(drain(&mut queue).len(), 1 + long.len());
        assert_eq!((queue.shared.len(), queue.shared_start), (0, 0));
        assert!(queue.shared.capacity() <= REPLIES_CAPACITY_KEPT_BYTES);
    }

    #[test]
    fn shared_buffer_stays_bounded_if_queue_never_empties() {
        let mut queue = ReplyQueue::default();
        let mut received = String::new();
        let mut expected = String::new();
        queue.reserve(false, ShardId::FIRST, false);
        push(&mut queue, "0 ");
        for index in 1..4 * REPLIES_CAPACITY_KEPT_BYTES {
            queue.reserve(false, ShardId::FIRST, false);
            push(&mut queue, &format!("{index} "));
            queue.drop_front();
            received.push_str(&drain(&mut queue));
            expected.push_str(&format!("{} ", index - 1));
            let kept = queue.ready_bytes() + queue.ready_bytes().max(REPLIES_CAPACITY_KEPT_BYTES);
            assert!(queue.shared.len() <= kept, "{} bytes", queue.shared.len());
        }
        assert_eq!(received, expected);
    }

    #[test]
    fn each_request_of_a_bundle_gets_a_reply() {
        for (reply, expected) in [
            ("*2\r\n+OK\r\n$-1\r\n", "+OK\r\n$-1\r\n".to_owned()),
            ("-UNCERTAIN lost\r\n", "-UNCERTAIN lost\r\n".repeat(2)),
            (
                "-EXECABORT Transaction discarded because of: OOM full\r\n",
                "-OOM full\r\n".repeat(2),
            ),
            (
                "-EXECABORT Transaction discarded because of: too long\r\n",
                "-ERR too long\r\n".repeat(2),
            ),
        ] {
            assert_eq!(String::from_utf8_lossy(&unbundle(reply.as_bytes(), 2)), expected);
        }
    }
}
