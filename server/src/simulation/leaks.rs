//! Detects per-client state that a shard has leaked.

use crate::shard::Shard;

impl Shard {
    /// Lists the state that a shard without clients should not have. Empty if nothing has leaked.
    pub(crate) fn leaked_state(&mut self) -> Vec<String> {
        let outgoing = self.env.mail.outbox.unsent();
        let watched = usize::from(!self.store.consumers_mut().watch.is_empty());
        let counts = [
            ("slot locks or waiters", usize::from(!self.store.participants().is_idle())),
            ("transactions", self.worker.transactions().len()),
            ("split commands", self.parts.join_count() + self.parts.locked.len()),
            ("bytes of transactions' replies", self.worker.transactions().reply_bytes()),
            ("queues of blocked clients", usize::from(!self.store.consumers().waiters.is_empty())),
            ("awaited slots", usize::from(!self.env.node_state.awaited_slots.is_empty())),
            ("requests that wait for locks", self.env.node_state.lock_waiters.of(self.env.id)),
            ("queues for stores", usize::from(!self.env.mail.store_queue.is_empty())),
            ("outstanding requests", self.env.mail.outstanding),
            (
                "bytes in flight to other shards",
                self.env.node_state.cross_shard_bytes.of(self.env.id),
            ),
            ("unsent message batches", outgoing),
            ("watch tables", watched),
            ("monitors", self.env.node_state.monitors.of(self.env.id)),
            ("clients that track keys", self.worker.tracking().conns.len()),
            ("subscribers", self.env.node_state.subscribers.of(self.env.id)),
            ("bytes of subscriptions", self.worker.pubsub().subscriptions.memory_bytes()),
            ("publishes awaiting a receiver count", self.worker.pubsub().pending_counts()),
            ("bytes queued for monitors", self.env.node_state.monitor_bytes.of(self.env.id)),
            ("connections in the backlog", (!self.worker.clients().backlog.is_empty()).into()),
            ("sessions", self.worker.sessions().count()),
        ];
        assert_eq!(self.worker.clients().count, self.worker.sessions().count());
        let left = counts.into_iter().filter(|(_, count)| *count > 0);
        left.map(|(name, count)| format!("{count} {name}")).collect()
    }

    /// Limits the number of waiters for slot locks. Call it before any lock is requested.
    pub(crate) fn set_lock_waiters_max(&mut self, waiters_max: usize) {
        self.env.lock_waiters_max = waiters_max;
    }
}
