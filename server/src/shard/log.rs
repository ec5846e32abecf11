//! A shard's part in the node's log (`log/`) during a turn.

use crate::log::state::Notices;
use crate::planted::Bug;
use crate::session::wire::Wire;
use crate::shard::Shard;

impl Shard {
    /// Releases the replies that the log has confirmed, and does the tasks of a round.
    pub(crate) fn serve_log(&mut self, wire: &mut impl Wire) {
        // Tasks and ranges append the entry.
        if self.store.is_replicated() {
            self.collect_entry();
        }
        for shard in self.env.log.take_assigned() {
            // Only its owner can report a store's lack of memory.
            let is_borrowed = shard != self.env.id
                && !self.env.has_undelivered()
                && self.borrow(shard).is_ok_and(|store| !store.is_short_replica());
            match is_borrowed {
                true => {
                    let tasks = self.env.log.take_tasks(shard);
                    self.loans.store(&mut self.store, shard).run_log_tasks(&mut self.env, tasks);
                }
                false => self.env.log.notify(shard),
            }
        }
        if let Some(notices) = self.env.log.take_notices() {
            self.end_waits(wire);
            self.follow_log_notices(notices);
        } else if self.env.log.is_decided() {
            self.end_waits(wire);
        }
        self.release_messages(wire);
        self.store.send_log_ranges(&mut self.env);
    }

    /// Sends confirmed pub/sub messages. That precedes their writers' replies and all later commands.
    #[inline]
    pub(crate) fn release_messages(&mut self, wire: &mut impl Wire) {
        if !self.env.deferred_messages.is_empty() {
            self.worker.release_messages(&mut self.env, wire);
        }
    }

    fn end_waits(&mut self, wire: &mut impl Wire) {
        let ended = self.env.log.take_ended(self.env.ctx.now_ms);
        self.release_messages(wire);
        for waiter in ended {
            self.store.end_wait(&mut self.env, waiter);
        }
    }

    fn follow_log_notices(&mut self, notices: Notices) {
        notices.ranges.into_iter().for_each(|it| self.store.replication_mut().request_range(it));
        if notices.has_resumed {
            self.worker.retry_requests(&mut self.env);
        }
        self.store.run_log_tasks(&mut self.env, notices.tasks);
    }

    /// Adds all changes in the stores that this shard has acquired to its open entry.
    pub(crate) fn collect_entry(&mut self) {
        self.store.add_to_entry(&mut self.env);
        self.loans.for_each(|store| store.add_to_entry(&mut self.env));
    }

    /// Appends those changes to the log. That precedes all that could tell another thread of them.
    #[inline]
    pub(crate) fn append_entry(&mut self) {
        if self.store.uses_log(&self.env) {
            self.collect_entry();
            if !(Bug::LateNumber.is_planted() && self.loans.has_any()) {
                self.env.log.end_writes(self.env.ctx.now_ms);
            }
        }
    }

    /// Wakes the shards for which the log has work, and the clients whose large writes may run.
    #[inline]
    pub(crate) fn wake_for_log(&mut self, wire: &mut impl Wire) {
        let shards = self.env.log.take_to_wake();
        self.nudge(shards, wire);
        if !self.env.large_writes.is_empty() {
            self.advance_large_writes(wire);
        }
    }

    #[inline(never)]
    fn advance_large_writes(&mut self, wire: &mut impl Wire) {
        let now_ms = self.env.ctx.now_ms;
        let is_answered = |(conn, index)| {
            let session = self.worker.session(conn)?;
            let is_retried = session.must_retry() && session.replies().next_index() == index;
            Some(!is_retried && !session.replies().awaits(index))
        };
        if self.env.large_writes.end(now_ms, is_answered) {
            let with_clients = self.env.node_state.connections.nonzero();
            self.nudge(with_clients.filter(|it| *it != self.env.id).collect(), wire);
        }
        for conn in self.env.large_writes.take_allowed(now_ms) {
            self.worker.resume_session(conn);
        }
    }
}
