//! Detects per-client state that a shard has leaked.

use crate::shard::Shard;

impl Shard {
    /// Lists the state that a shard without clients should not have. Empty if nothing has leaked.
    pub(crate) fn leaked_state(&mut self) -> Vec<String> {
        let outgoing = self.mail.outbox.iter().filter(|batch| !batch.is_empty()).count();
        let watched = usize::from(!self.engine.effects_mut().watch.is_empty());
        let counts = [
            ("slot locks or waiters", usize::from(!self.participants().is_idle())),
            ("transactions", self.transactions.len()),
            ("bytes of transactions' replies", self.transactions.reply_bytes()),
            ("queues of blocked clients", usize::from(!self.engine.effects().waiters.is_empty())),
            ("awaited slots", usize::from(!self.node_state.awaited_slots.is_empty())),
            ("outstanding requests", self.mail.outstanding),
            ("bytes in flight to other shards", self.node_state.cross_shard_bytes.of(self.id)),
            ("unsent message batches", outgoing),
            ("watch tables", watched),
            ("monitors", self.node_state.monitors.of(self.id)),
            ("clients that track keys", self.tracking.len()),
            ("subscribers", self.node_state.subscribers.of(self.id)),
            ("bytes of subscriptions", self.pubsub.subscriptions.memory_bytes()),
            ("publishes awaiting a receiver count", self.pubsub.pending_counts()),
            ("bytes queued for monitors", self.node_state.monitor_bytes.of(self.id)),
            ("connections in the backlog", self.sessions.backlog.len()),
            ("sessions", self.sessions.by_conn.iter().flatten().count()),
        ];
        assert_eq!(self.sessions.count, self.sessions.by_conn.iter().flatten().count());
        let left = counts.into_iter().filter(|(_, count)| *count > 0);
        left.map(|(name, count)| format!("{count} {name}")).collect()
    }

    /// Limits the number of waiters for slot locks. Call it before any lock is requested.
    pub(crate) fn set_lock_waiters_max(&mut self, waiters_max: usize) {
        self.participants().waiters_max = waiters_max;
    }
}
