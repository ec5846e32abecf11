//! The reads that a connection has sent to other nodes, kept to repeat them if a node is lost.

use velodrome_protocol::command::Spec;
use velodrome_protocol::resp::{Args, ArgumentBuffer, ArgumentRange};

use crate::limits::{SENT_READS_BYTES_MAX, SENT_READS_KEPT_BYTES};
use crate::mail::batch::Caller;

/// The latest reads, whether or not they have their replies.
#[derive(Debug, Default)]
pub(crate) struct SentReads {
    reads: Vec<SentRead>,
    args: ArgumentBuffer,
}

/// One read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SentRead {
    pub(crate) reply_index: u32,
    pub(crate) spec: &'static Spec,
    pub(crate) slot: u16,
    pub(crate) caller: Caller,
    pub(crate) args: ArgumentRange,
}

impl SentReads {
    /// Adds a read. `is_alone` if no earlier one is outstanding.
    #[inline]
    pub(crate) fn push(&mut self, read: SentRead, args: Args<'_>, is_alone: bool) {
        if is_alone || self.memory_bytes() > SENT_READS_BYTES_MAX {
            self.reads.clear();
            self.reads.shrink_to(SENT_READS_KEPT_BYTES / size_of::<SentRead>());
            self.args.clear(SENT_READS_KEPT_BYTES);
        }
        self.reads.push(SentRead { args: self.args.push_received(args), ..read });
    }

    /// The reads, oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&SentRead, Args<'_>)> {
        self.reads.iter().map(|read| (read, self.args.get(read.args)))
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.reads.len() * size_of::<SentRead>() + self.args.len_bytes()
    }
}
