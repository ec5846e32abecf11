//! The reads that a connection has sent to other nodes, kept to repeat them if a node is lost.

use hashbrown::HashSet;
use velodrome_ids::Slot;
use velodrome_protocol::command::Spec;
use velodrome_protocol::resp::{Args, ArgumentBuffer, ArgumentRange};

use crate::limits::{SENT_READS_BYTES_MAX, SENT_READS_KEPT_BYTES};
use crate::mail::batch::Caller;

/// The latest reads, whether or not they have their replies.
#[derive(Debug, Default)]
pub(crate) struct SentReads {
    reads: Vec<SentRead>,
    /// The slot of each write that has followed any of them, and how many it has followed.
    writes: Vec<(Slot, usize)>,
    args: ArgumentBuffer,
}

/// One read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SentRead {
    pub(crate) reply_index: u32,
    pub(crate) spec: &'static Spec,
    pub(crate) slot: Slot,
    pub(crate) caller: Caller,
    pub(crate) args: ArgumentRange,
}

impl SentReads {
    /// Adds a read. `is_alone` if no earlier request is outstanding.
    #[inline]
    pub(crate) fn push(&mut self, read: SentRead, args: Args<'_>, is_alone: bool) {
        self.make_space(is_alone);
        self.reads.push(SentRead { args: self.args.push_received(args), ..read });
    }

    /// Notes a write, which the earlier reads of its slot must not see.
    #[inline]
    pub(crate) fn note_write(&mut self, slot: Slot, is_alone: bool) {
        if !self.reads.is_empty() {
            self.writes.push((slot, self.reads.len()));
            self.make_space(is_alone);
        }
    }

    #[inline]
    fn make_space(&mut self, is_alone: bool) {
        if is_alone || self.memory_bytes() > SENT_READS_BYTES_MAX {
            self.reads.clear();
            self.reads.shrink_to(SENT_READS_KEPT_BYTES / size_of::<SentRead>());
            self.writes = Vec::new();
            self.args.clear(SENT_READS_KEPT_BYTES);
        }
    }

    /// Those of the `lost` replies whose reads can be repeated in order, oldest first. On its slot,
    /// such a read is followed only by reads that are lost too.
    pub(crate) fn repeatable(&self, lost: &HashSet<u32>) -> Vec<(&SentRead, Args<'_>)> {
        let (mut repeatable, mut passed_slots) = (Vec::new(), HashSet::new());
        let mut writes = self.writes.iter().rev().peekable();
        for (at, read) in self.reads.iter().enumerate().rev() {
            while let Some((slot, _)) = writes.next_if(|(_, followed)| *followed > at) {
                passed_slots.insert(*slot);
            }
            if !lost.contains(&read.reply_index) {
                passed_slots.insert(read.slot);
            } else if !passed_slots.contains(&read.slot) {
                repeatable.push((read, self.args.get(read.args)));
            }
        }
        repeatable.reverse();
        repeatable
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        size_of_val(&self.reads[..]) + size_of_val(&self.writes[..]) + self.args.len_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The repeatable reads of a pipeline. Each request is a slot and `r` for a read with its reply,
    /// `l` for a lost one, or `w` for a write.
    fn repeatable(pipeline: &[(u16, char)]) -> Vec<u32> {
        let (mut sent, mut lost) = (SentReads::default(), HashSet::new());
        let mut get = ArgumentBuffer::default();
        let args = get.push([&b"GET"[..], b"k"].into_iter());
        let (spec, caller) = (Spec::of(get.all()).unwrap(), Caller::internal());
        for (reply_index, &(slot, kind)) in (0..).zip(pipeline) {
            let slot = Slot::new(slot);
            let read = SentRead { reply_index, spec, slot, caller, args };
            match kind {
                'w' => sent.note_write(slot, false),
                _ => sent.push(read, get.all(), false),
            }
            lost.extend((kind == 'l').then_some(reply_index));
        }
        sent.repeatable(&lost).iter().map(|(read, _)| read.reply_index).collect()
    }

    #[test]
    fn a_read_is_not_repeated_after_a_later_command_on_its_slot() {
        assert_eq!(repeatable(&[(1, 'l'), (2, 'w'), (2, 'r'), (1, 'l')]), [0, 3]);
        assert_eq!(repeatable(&[(1, 'l'), (2, 'l'), (1, 'w'), (1, 'l')]), [1, 3]);
        assert_eq!(repeatable(&[(1, 'r'), (1, 'l'), (1, 'r'), (1, 'l')]), [3]);
    }
}
