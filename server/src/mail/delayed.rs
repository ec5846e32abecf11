//! Requests of other nodes that wait as a client's own would: for the disk, for space in the
//! replication log, or for the end of `CLIENT PAUSE`.

use std::ops::Range;

use hashbrown::HashSet;
use velodrome_net::ConnId;

use crate::mail::batch::MessageBatch;

#[derive(Debug, Default)]
pub(crate) struct DelayedRequests {
    /// Each with its sender, oldest first.
    batches: Vec<(u16, MessageBatch)>,
    /// Their connections, whose later requests must wait behind them.
    conns: HashSet<(u16, ConnId)>,
    /// Their keys may have another primary now.
    have_moved: bool,
    bytes: usize,
}

impl DelayedRequests {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.conns.is_empty()
    }

    pub(crate) fn has(&self, from: u16, conn: ConnId) -> bool {
        self.conns.contains(&(from, conn))
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn push(&mut self, from: u16, conn: ConnId, batch: MessageBatch) {
        self.bytes += memory_bytes_of(&batch);
        self.conns.insert((from, conn));
        self.batches.push((from, batch));
    }

    pub(crate) fn mark_moved(&mut self) {
        self.have_moved = !self.is_empty();
    }

    /// Takes all requests, unless they would only be delayed again.
    pub(super) fn take(&mut self, is_delaying: bool) -> Vec<(u16, MessageBatch)> {
        if is_delaying && !self.have_moved { Vec::new() } else { std::mem::take(self).batches }
    }

    pub(super) fn discard_from(&mut self, addresses: &Range<u16>) {
        self.batches.retain(|(from, _)| !addresses.contains(from));
        self.conns.retain(|(from, _)| !addresses.contains(from));
        self.bytes = self.batches.iter().map(|(_, batch)| memory_bytes_of(batch)).sum();
    }
}

/// With about as much again as the batch itself for its small allocations.
fn memory_bytes_of(batch: &MessageBatch) -> usize {
    batch.args.len_bytes() + 2 * size_of::<MessageBatch>()
}
