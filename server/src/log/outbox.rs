//! The shared log's outgoing messages.
//!
//! A message costs both nodes far more than the changes in it. So under load, only the replicas that
//! complete a quorum get each entry at once, and the others get several together. One that has
//! overtaken another by then takes its place.

use smallvec::SmallVec;
use velodrome_ring::replication::{Member, Message};

use crate::limits::{SPARE_REPLICA_BYTES_MAX, SPARE_REPLICA_MS_MAX};
use crate::mail::replication::Change;

/// A message with the member that sends or gets it.
pub(crate) type Addressed = (Member, Message<Change>);

#[derive(Debug, Default)]
pub(super) struct Outbox {
    messages: Vec<Addressed>,
    /// How many of those are delayed.
    delayed: usize,
    /// The replicas that are in sync, fastest first, with their lags.
    replicas: SmallVec<(Member, u64), 4>,
    /// When all have last been sent their messages.
    flushed_ms: u64,
}

impl Outbox {
    pub(super) fn push(&mut self, to: Member, message: Message<Change>) {
        self.messages.push((to, message));
    }

    pub(super) fn has_new(&self) -> bool {
        self.messages.len() > self.delayed
    }

    /// The messages that are due. `lags` are those of the other replicas; empty if all are needed.
    pub(super) fn take(
        &mut self,
        now_ms: u64,
        lags: impl Iterator<Item = (Member, Option<u64>)>,
    ) -> Vec<Addressed> {
        let needed = self.rank(lags);
        let is_spare = |to: &Member| self.replicas.iter().skip(needed).any(|it| it.0 == *to);
        let spare = self.messages.iter().filter(|(to, _)| is_spare(to));
        let is_due = now_ms >= self.flushed_ms + SPARE_REPLICA_MS_MAX
            || spare.map(|(_, it)| it.bytes()).sum::<usize>() > SPARE_REPLICA_BYTES_MAX;
        if is_due && !self.messages.is_empty() {
            self.flushed_ms = now_ms;
        }
        let due = self.messages.extract_if(.., |(to, _)| is_due || !is_spare(to)).collect();
        self.delayed = self.messages.len();
        due
    }

    /// When the delayed messages are due.
    pub(super) fn due_ms(&self) -> Option<u64> {
        (self.delayed > 0).then_some(self.flushed_ms + SPARE_REPLICA_MS_MAX)
    }

    /// Orders the replicas; equals keep their order. Returns how many a quorum needs.
    fn rank(&mut self, lags: impl Iterator<Item = (Member, Option<u64>)>) -> usize {
        let before = std::mem::take(&mut self.replicas);
        let mut count = 0_usize;
        for (member, lag) in lags {
            self.replicas.extend(lag.map(|lag| (member, lag)));
            count += 1;
        }
        let place = |member| before.iter().position(|(other, _)| *other == member);
        self.replicas.sort_by_key(|(member, lag)| (*lag, place(*member)));
        count.div_ceil(2)
    }
}

#[cfg(test)]
mod tests {
    use velodrome_ring::NodeId;

    use super::*;

    /// Sends each of two replicas a heartbeat, and returns the receivers of what leaves.
    fn send(outbox: &mut Outbox, now_ms: u64, lags: &[Option<u64>]) -> Vec<u64> {
        let members = [0, 1].map(|id| Member { node: NodeId(id), incarnation: 1 });
        for to in members {
            let (origin, effects) = Default::default();
            outbox.push(to, Message::Append { epoch: 1, origin, oldest: 1, effects, barrier: 0 });
        }
        let due = outbox.take(now_ms, members.into_iter().zip(lags.iter().copied()));
        due.iter().map(|(to, _)| to.node.0).collect()
    }

    #[test]
    fn the_slower_replica_waits_until_it_is_due_needed_or_ahead() {
        let outbox = &mut Outbox::default();
        let due_ms = 100 + SPARE_REPLICA_MS_MAX;
        assert_eq!(send(outbox, 100, &[Some(1), Some(0)]), [0, 1]);
        assert_eq!(send(outbox, 100, &[Some(0), Some(0)]), [1]);
        assert_eq!((outbox.due_ms(), outbox.has_new()), (Some(due_ms), false));
        assert_eq!(send(outbox, due_ms, &[Some(2), Some(1)]), [0, 0, 1]);
        assert_eq!(send(outbox, due_ms, &[Some(1), Some(2)]), [0]);
        assert_eq!(send(outbox, due_ms, &[]), [1, 0, 1]);
        assert_eq!(send(outbox, due_ms, &[Some(5), None]), [0, 1]);
    }
}
