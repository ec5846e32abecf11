//! Free lists of dead records, so that a new record can reuse a dead one of the same length.
//!
//! There is one stack per length. The stacks are intrusive linked lists: each dead record stores
//! the address of the next one and the serial that the next one's segment had at that time. If the
//! policy needs items to stay in their queue, survivor segments have separate stacks.
//!
//! ```text
//! first word      address:36 | serial of the segment, lower bits:28
//! access field    serial of the segment, upper bits:20
//! ```
//!
//! Records are never unlinked. A link is invalid once its segment has another serial, is being
//! evacuated, or was scanned past that address. The stack then ends there, and the records below
//! are left to compaction.

use crate::limits::REUSED_RECORD_BYTES_MAX;
use crate::memory::record::{ACCESS_BITS, RECORD_ALIGN};
use crate::memory::segments::{Address, Queue};

const SERIAL_LOW_BITS: u32 = 28;
const SERIAL_BITS: u32 = SERIAL_LOW_BITS + ACCESS_BITS;
const STACKS: usize = REUSED_RECORD_BYTES_MAX / RECORD_ALIGN + 1;

/// The address of a dead record, valid only while its segment has this serial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) at: Address,
    pub(super) serial: u64,
}

impl Link {
    /// The end of a stack. No segment ever has this serial.
    const NONE: Self = Self { at: Address(0), serial: (1 << SERIAL_BITS) - 1 };

    /// The link as a dead record stores it, in place of its version and access field.
    pub(super) fn encode(self) -> (u64, u32) {
        let low = self.serial & ((1 << SERIAL_LOW_BITS) - 1);
        ((self.at.0 << SERIAL_LOW_BITS) | low, (self.serial >> SERIAL_LOW_BITS) as u32)
    }

    pub(super) fn decode((word, access): (u64, u32)) -> Self {
        let low = word & ((1 << SERIAL_LOW_BITS) - 1);
        let serial = low | (u64::from(access) << SERIAL_LOW_BITS);
        Self { at: Address(word >> SERIAL_LOW_BITS), serial }
    }
}

/// The top of each stack: first those of new items (or of all items), then those of survivors.
///
/// FIFO and S3-FIFO reuse dead records too: a 64 MiB cache under S3-FIFO is 92 % live bytes instead
/// of 85 %.
#[derive(Debug)]
pub(super) struct FreeRecords(Box<[Link]>);

impl FreeRecords {
    /// Empty stacks. With `per_queue`, survivors have separate ones.
    pub(super) fn new(per_queue: bool) -> Self {
        Self(vec![Link::NONE; if per_queue { 2 * STACKS } else { STACKS }].into())
    }

    pub(super) fn is_per_queue(&self) -> bool {
        self.0.len() > STACKS
    }

    /// The index of a stack. It is out of range for records that are too long to have one.
    #[inline(always)]
    fn stack(&self, queue: Queue, len: usize) -> usize {
        let stack = len / RECORD_ALIGN;
        if queue == Queue::New || !self.is_per_queue() {
            return if stack < STACKS { stack } else { usize::MAX };
        }
        STACKS + stack
    }

    /// The top of a queue's stack for this length, if there is such a stack.
    #[inline(always)]
    pub(super) fn top(&self, queue: Queue, len: usize) -> Option<Link> {
        self.0.get(self.stack(queue, len)).copied()
    }

    /// Sets the top of a queue's stack for this length.
    #[inline(always)]
    pub(super) fn set_top(&mut self, queue: Queue, len: usize, link: Link) {
        let stack = self.stack(queue, len);
        if let Some(top) = self.0.get_mut(stack) {
            *top = link;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_round_trip() {
        for at in [0, 1, (1 << 36) - 1] {
            for serial in [0, 1, (1 << 28) - 1, 1 << 28, (1 << 48) - 2] {
                let link = Link { at: Address(at), serial };
                let encoded = link.encode();
                assert!(encoded.1 < 1 << ACCESS_BITS);
                assert_eq!(Link::decode(encoded), link);
            }
        }
    }

    #[test]
    fn lengths_beyond_the_maximum_have_no_stack() {
        let mut free = FreeRecords::new(false);
        let queue = Queue::New;
        let link = Link { at: Address(7), serial: 9 };
        for len in [16, REUSED_RECORD_BYTES_MAX, REUSED_RECORD_BYTES_MAX + 2] {
            assert_ne!(free.top(queue, len), Some(link));
            free.set_top(queue, len, link);
        }
        assert_eq!(free.top(queue, 16), Some(link));
        assert_eq!(free.top(queue, 18), Some(Link::NONE));
        assert_eq!(free.top(queue, REUSED_RECORD_BYTES_MAX), Some(link));
        assert_eq!(free.top(queue, REUSED_RECORD_BYTES_MAX + 2), None);
    }

    #[test]
    fn queues_have_separate_stacks() {
        let links = [1, 2].map(|serial| Link { at: Address(serial), serial });
        for (per_queue, main) in [(false, links[0]), (true, links[1])] {
            let mut free = FreeRecords::new(per_queue);
            assert_eq!(free.top(Queue::New, 16), Some(Link::NONE), "the stack starts empty");
            free.set_top(Queue::Survivors, 16, links[1]);
            free.set_top(Queue::New, 16, links[0]);
            assert_eq!(free.top(Queue::New, 16), Some(links[0]));
            assert_eq!(free.top(Queue::Survivors, 16), Some(main));
        }
    }
}
