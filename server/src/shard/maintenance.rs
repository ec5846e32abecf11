//! A shard's background maintenance.
//!
//! Every turn does a little expiry, eviction and freeing of memory. Ten times a second, while there
//! are clients, a tick finds idle and stuck connections, balances quotas and publishes the shard's
//! metrics.

use std::sync::atomic::Ordering::Relaxed;

use velodrome_metrics::freshness::Renewal;

use crate::limits::BACKGROUND_STEPS_PER_TURN_MAX;
use crate::session::Session;
use crate::session::wire::Wire;
use crate::shard::Shard;

impl Shard {
    /// Expires, evicts, compacts, indexes and frees within a turn's budget. Returns whether there is more to
    /// do now, and when work is next due.
    pub(crate) fn maintain(&mut self, wire: &impl Wire) -> (bool, Option<u64>) {
        if self.env.budget.should_defer_maintenance() {
            return (true, None);
        }
        if self.worker.is_pausing(&self.env) {
            // Nothing expires or is evicted during CLIENT PAUSE.
            return (false, Some(self.worker.clients().pause.until_ms));
        }
        let was_pending = self.env.budget.has_pending_maintenance();
        if was_pending {
            self.env.budget.begin_maintenance(wire.now_ns());
        }
        let mut progress = self.store.maintain(&self.env);
        if progress.more && !was_pending {
            self.env.budget.begin_maintenance(wire.now_ns());
        }
        for _ in 1..BACKGROUND_STEPS_PER_TURN_MAX {
            if !progress.more || self.env.budget.slice_expired() {
                break;
            }
            progress = self.store.maintain(&self.env);
            self.env.budget.check_time(wire.now_ns());
        }
        self.env.budget.end_maintenance(progress.more);
        if self.store.take_needs_snapshot() {
            self.env.node_state.snapshots.iter().for_each(|snapshots| snapshots.replace_files());
        }
        // The shards get their quotas when the data is loaded.
        let has_memory_work = !self.env.node_state.is_replaying()
            && (self.store.share_memory(&mut self.env, wire)
                || self.store.evict_below_minimum(&self.env));
        (progress.more || has_memory_work, progress.next_due_ms)
    }

    /// Whether there are clients to check or metrics to publish.
    pub(crate) fn wants_ticks(&self) -> bool {
        self.worker.clients().count > 0
            || self.served_other_shard
            || self.store.wants_ticks(&self.env)
            || self.store.engine().needs_clock()
            || self.env.node_state.cross_shard_bytes.of(self.env.id) > 0
            || !self.env.links.all.is_empty()
            || !self.env.streams.all.is_empty()
            || self.env.shared_message_bytes.load(Relaxed) > 0
            || self.worker.has_echoes()
            || self.env.log.awaits_aof()
            || self.worker.has_retries()
            || !self.env.mail.store_queue.is_empty()
            || !self.databases_to_relocate().is_empty()
            || self.worker.transactions().are_under_way()
            || !self.store.is_published(&self.env)
    }

    /// Runs the periodic checks.
    pub(crate) fn tick(&mut self, wire: &mut impl Wire) {
        self.served_other_shard = false;
        if !self.worker.is_pausing(&self.env) {
            self.store.flush_if_due(&self.env);
        }
        self.check_links(wire);
        self.env.review_peers();
        self.store.review_formats();
        self.greet_peers();
        self.env.review_streams();
        self.worker.end_overdue_echoes(&mut self.env);
        self.worker.review_monitors(&mut self.env);
        self.store.consumers_mut().waiters.touch_delayed();
        self.flush_records();
        self.store.request_leases(&mut self.env);
        self.worker.retry_requests(&mut self.env);
        self.age_results();
        self.env.mail.free_idle_buffers();
        self.worker.resume(&mut self.env, |_| true);
        self.env.mail.store_queue.resume(|_| true);
        self.worker.close_hung_up_waiters(wire);
        self.worker.retry_waits(&self.env, false);
        self.end_overdue_rounds();
        self.cancel_abandoned_searches(wire);
        self.probe_coordinators(wire);
        self.store.make_way_for_learners(&mut self.env);
        self.resolve_due_records(wire);
        self.relocate(wire);
        self.store.forget_overdue_records(&mut self.env);
        if self.env.node_state.snapshots.as_ref().is_some_and(|snapshots| snapshots.is_final()) {
            self.worker.transactions_mut().abort_long_scripts(self.env.ctx.now_ms);
        }
        self.worker.close_overdue(&self.env, wire);
        self.worker.follow_master(&self.env, wire);
        self.worker.drain(&self.env, wire);
        self.worker.sessions_mut().for_each(|session| session.tick(self.env.ctx.now_ms));
        for (user, ns) in self.env.metrics.command_times.take_by_user() {
            *self.env.node_state.user_ns.lock().entry(user).or_default() += ns;
        }
        self.env.budget.forget_slow_requests();
        self.warn_of_unread_replies(wire);
        self.report_clients(wire);
        self.wake_unstalled(wire);
        self.resume_large_requests(wire);
        self.shed(wire);
        // A lower quota would evict.
        if !self.env.node_state.is_replaying() && !self.worker.is_pausing(&self.env) {
            self.store.balance_quota(&mut self.env);
        }
        self.store.consumers_mut().readers.cleanup_step();
        self.store.consumers_mut().exports.abort_idle(self.env.ctx.now_ms);
        self.store.consumers_mut().readers.shrink(self.env.reader_limits(self.env.id));
        self.store.notify_clients(&mut self.env);
        self.env.metrics.command_times.tick();
        self.env.end_overdue_tracking();
        self.store.tick_replication(&mut self.env);
        self.env.mail.remote_outstanding =
            self.worker.sessions().map(|it| it.replies().len()).sum();
        self.env.metrics.renewal = Renewal::AtTick;
        self.renew_metrics();
        self.store.check_queues(&self.env);
    }

    /// Warns, once per client, about clients whose commands are stalled because they do not read
    /// their replies.
    fn warn_of_unread_replies(&mut self, wire: &impl Wire) {
        let now_ms = self.env.ctx.now_ms;
        let mut clients = 0;
        let mut first = None;
        for session in self.worker.sessions_mut() {
            if session.take_unread_warning(now_ms) {
                clients += 1;
                let unread_bytes = wire.unsent_bytes(session.conn());
                first.get_or_insert((session.profile().peer.clone(), unread_bytes));
            }
        }
        if let Some((peer, unread_bytes)) = first {
            tracing::warn!(
                clients,
                peer,
                unread_bytes,
                "clients do not read their replies, so their next commands wait: read replies \
                 while pipelining, or raise client-memory-max"
            );
        }
    }

    /// Resumes clients that were stalled while buffer memory was low.
    fn wake_unstalled(&mut self, wire: &impl Wire) {
        let stall_bytes = self.allowance(wire).unsent_bytes;
        let has_read = |it: &Session| {
            it.inbound().output_stalled && wire.unsent_bytes(it.conn()) <= stall_bytes
        };
        self.worker.conns(has_read).into_iter().for_each(|conn| self.worker.sent(conn));
    }
}
