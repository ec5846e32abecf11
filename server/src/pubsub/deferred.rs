//! Messages that wait until a quorum has the writes that they announce.
//!
//! They travel to the shards with subscribers at once, which keeps their order, and wait there. Those
//! for other nodes wait at their publisher's shard. Later messages queue behind them.

use std::collections::VecDeque;

use velodrome_ids::ShardId;
use velodrome_net::ConnId;
use velodrome_ring::replication::WAIT_MS_MAX;

use crate::limits::DEFERRED_MESSAGES_BYTES_MAX;
use crate::pubsub::Publication;

/// Who gets a message.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Audience {
    /// This shard's subscribers. With a `count`, shard `from` expects their number.
    Subscribers { from: ShardId, count: Option<u32> },
    /// The shard of another node at this address.
    Node(ShardId),
    /// It is no message, but marks the end of those for which this connection gets a receipt.
    Receipt { to: ShardId, conn: ConnId },
}

/// The messages that wait at one shard.
#[derive(Debug, Default)]
pub(crate) struct DeferredMessages {
    /// Each with the time from which later ones may overtake it.
    queue: VecDeque<(u64, Audience, Publication)>,
    /// Those whose time has come. Without a quorum, `PUBLISH` must still work.
    overtaken: VecDeque<(u64, Audience, Publication)>,
    bytes: usize,
}

impl DeferredMessages {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Returns the message if it need not wait.
    pub(crate) fn defer(
        &mut self,
        now_ms: u64,
        audience: Audience,
        publication: Publication,
    ) -> Option<Publication> {
        if self.is_empty() && publication.is_confirmed() == Some(true) {
            return Some(publication);
        }
        self.bytes += size_of::<Publication>() + publication.len();
        self.queue.push_back((now_ms + WAIT_MS_MAX, audience, publication));
        None
    }

    /// The next message that may leave, or that is in doubt.
    pub(crate) fn pop(&mut self, now_ms: u64) -> Option<(Audience, Publication)> {
        loop {
            let is_full = self.bytes > DEFERRED_MESSAGES_BYTES_MAX;
            let is_due = |it: &mut (_, _, Publication)| is_full || it.2.is_confirmed().is_some();
            // This first: a confirmation that arrives in between covers the earlier messages too.
            let is_next_due = self.queue.front_mut().is_some_and(is_due);
            let earlier = self.overtaken.pop_front_if(is_due);
            let Some((_, audience, publication)) =
                earlier.or_else(|| self.queue.pop_front_if(|_| is_next_due))
            else {
                self.overtaken.push_back(self.queue.pop_front_if(|it| it.0 <= now_ms)?);
                continue;
            };
            self.bytes -= size_of::<Publication>() + publication.len();
            return Some((audience, publication));
        }
    }
}

#[cfg(test)]
mod tests {
    use velodrome_protocol::command::Topic;

    use super::*;

    const SECOND: ShardId = ShardId::new(1);
    use crate::pubsub::Confirmation;

    #[test]
    fn a_full_queue_releases_its_oldest_messages_unconfirmed() {
        let mut deferred = DeferredMessages::default();
        let mut publication = Publication::new(Topic::Channel, b"", &vec![0; 1 << 20]);
        publication.confirmation = Some(Confirmation::default());
        for address in ShardId::all((DEFERRED_MESSAGES_BYTES_MAX >> 20) + 1) {
            assert!(deferred.defer(0, Audience::Node(address), publication.clone()).is_none());
        }
        let released: Vec<_> = std::iter::from_fn(|| deferred.pop(0)).map(|it| it.0).collect();
        assert!(
            matches!(released[..], [Audience::Node(ShardId::FIRST), Audience::Node(SECOND)]),
            "{released:?}"
        );
    }
}
