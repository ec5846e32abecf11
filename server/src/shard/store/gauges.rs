//! A store's part of its shard's metrics. Whichever thread has the store may publish it.

use std::sync::atomic::Ordering::Relaxed;

use velodrome_metrics::gauges::Snapshot;

use crate::shard::env::Env;
use crate::shard::store::Store;

impl Store {
    /// Outdates the metrics if maintenance or replication has changed the data.
    #[inline]
    pub(crate) fn review_metrics(&mut self, env: &Env) {
        if !self.published.is_current {
            return;
        }
        let gauges = &env.node_state.gauges[self.id.index()];
        if gauges.changes.load(Relaxed) != self.consumers().changes
            || gauges.expired.load(Relaxed) != self.engine.expired()
            || gauges.accounted_bytes.load(Relaxed) != self.engine.accounted_bytes()
        {
            self.outdate_metrics(env);
        }
    }

    /// Samples the TTLs if keys have changed, or if the last sample is older than `age_ms_max`.
    pub(crate) fn estimate_ttls(&mut self, now_ms: u64, age_ms_max: u64) {
        let with_ttl = std::array::from_fn(|db| self.engine.len_with_ttl(db as u8));
        let basis = (self.consumers().changes, with_ttl);
        if basis != self.published.ttl_basis || now_ms > self.published.ttls.at_ms + age_ms_max {
            self.published.ttls = self.engine.estimate_ttls(now_ms);
            self.published.ttl_basis = basis;
        }
    }

    /// Publishes this store's metrics for a question, and leaves those of its shard's clients as they are.
    pub(crate) fn refresh_metrics(&mut self, env: &Env) {
        self.estimate_ttls(env.ctx.now_ms, 0);
        let before = env.node_state.gauges[self.id.index()].snapshot();
        self.publish_metrics(env, &before, before.published_ms);
        self.renew_metrics(env);
    }

    /// Publishes this store's metrics with the `others` of its shard, which are from `at_ms`.
    pub(crate) fn publish_metrics(&self, env: &Env, others: &Snapshot, at_ms: u64) {
        let consumers = self.consumers();
        let ttls = &self.published.ttls;
        let snapshot = Snapshot {
            tracked_keys: consumers.readers.len() as u64,
            tracked_reads: consumers.readers.read_count() as u64,
            watched_keys: consumers.watch.key_count() as u64,
            blocking_keys: consumers.waiters.keys().count() as u64,
            blocking_group_keys: consumers.waiters.group_key_count() as u64,
            ttls_estimated_ms: ttls.at_ms,
            ttl_sum_ms: ttls.sum_ms,
            hashes_with_field_ttl: ttls.hashes_with_field_ttl,
            changes: consumers.changes,
            waiting: consumers.transactions.locks.waiting() as u64,
            replicated_effects: self.replication.effects,
            unconfirmed_effects: self.replication.lag.entries(),
            replication_lag_ms: self.replication.lag.age_ms(),
            evicted_queues: consumers.queues.evicted(),
            ..others.with_engine(&self.engine)
        };
        env.node_state.gauges[self.id.index()].publish(&snapshot, at_ms);
        *env.node_state.memcached_counts[self.id.index()].lock() = consumers.memcached;
    }

    /// Tells the node that what this store has just published is current.
    pub(crate) fn renew_metrics(&mut self, env: &Env) {
        self.published.is_current = true;
        env.node_state.gauges[self.id.index()].store_freshness.renew();
    }
}
