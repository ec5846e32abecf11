//! The shard's own steps at the beginning and the end of a turn.

use crate::limits::SELF_DELIVERY_ROUNDS_MAX;
use crate::mail::waiting::Reason;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::transaction::table::Start;

impl Shard {
    /// Starts a turn with the work that did not fit into the previous one.
    pub(crate) fn begin_turn(&mut self, now_ms: u64, now_ns: u64, wire: &mut impl Wire) {
        let now_ms = now_ms.max(self.store.now_ms());
        self.env.ctx.now_ms = now_ms;
        if self.store.take_was_borrowed() {
            self.served_other_shard = true;
            self.env.budget.mark_busy(now_ns);
        }
        self.worker.sync_users(&mut self.env, wire);
        self.env.thresholds.is_monitored = self.env.node_state.is_monitored();
        if self.store.update_backpressure(&self.env, now_ns) {
            self.worker.resume(&mut self.env, Reason::is_long);
        }
        let nudges = self.env.mailboxes.take_nudges(self.env.id);
        if !nudges.is_empty() {
            self.worker.transactions_mut().resume_delayed();
            self.env.mail.store_queue.resume(|shard| nudges.contains(shard));
        }
        self.store.begin_turn(now_ms);
        self.env.coalescing.begin_turn();
        self.restrict();
        if self.env.mail.waiting.has_restricted() {
            self.env.mail.resume_restricted(self.restrictions.cause_delays());
        }
        self.env.budget.begin_turn(now_ns);
        self.env.metrics.poll_times.poll(now_ns);
        if self.env.log.is_aof_due() {
            self.send_durable_replies(wire);
        }
        if self.results.is_checked {
            self.resume_reads(wire);
            self.run_locked_reads(wire);
        }
        if self.env.has_undelivered() {
            self.deliver_waiting(wire);
        }
    }

    /// Finds the restrictions that are in force now, and whether reads remove expired keys.
    #[inline]
    pub(crate) fn restrict(&mut self) {
        self.store.engine_mut().pause_expiry(self.worker.is_pausing(&self.env));
        self.restrictions.review(&self.env, &self.store, &self.worker);
    }

    /// Continues transactions, and queues the messages that this turn's commands have caused.
    pub(crate) fn settle(&mut self, wire: &mut impl Wire) {
        for _ in 0..SELF_DELIVERY_ROUNDS_MAX {
            if !self.has_transaction_work() || self.env.budget.slice_expired() {
                break;
            }
            self.env.metrics.activity += 1;
            self.run_transactions(wire);
            self.run_participants(wire);
            while let Some(part) = self.parts.granted.pop_front() {
                self.part_has_locks(part, wire);
            }
            if self.store.consumers().waiters.is_touched() {
                self.serve_touched(Start::Later, wire);
            }
        }
        self.worker.broadcast_new_scripts(&mut self.env);
        self.worker.send_to_monitors(&mut self.env, wire);
        self.store.notify_clients(&mut self.env);
        // Otherwise there are seldom any, and their owners are woken for them.
        if self.env.config.keyspace_events.is_enabled() || !self.worker.tracking().conns.is_empty()
        {
            self.loans.for_each(|store| store.notify_clients(&mut self.env));
        }
        if !self.worker.clients().with_queued_pushes.is_empty() {
            self.worker.overtake_blocked(wire);
        }
    }
}
