//! Group commit: short transactions that share one attempt, and so one atomic commit.
//!
//! An atomic commit keeps its locks for a round trip, so a hot key would serve one transaction per
//! round trip. On the primary of all groups, the transactions that arrive meanwhile therefore
//! form a *batch*. That is itself a transaction: it takes the locks of all its members, runs one after
//! the other, and commits once. Replicas and recovery see nothing new.
//!
//! Each member keeps its caller, its user, its side effects and its result limit, and serves the
//! clients that it unblocks before the next one runs. A batch that meets a conflict tries once more.
//! After any other rollback each member runs alone, so only the commit's error can reach them all.

use velodrome_transactions::Reply;

use crate::mail::batch::TransactionId;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::transaction::exchange::MemberResult;
use crate::transaction::job::{Job, Member, Work};
use crate::transaction::table::{Recipient, Start, State};

impl Shard {
    /// The slot whose shard gathers the writes to these slots, if they need an atomic commit. One
    /// shard does, because a commit costs as much as twenty members.
    pub(crate) fn batch_slot_for(&self, slots: impl Iterator<Item = u16>) -> Option<u16> {
        self.env
            .routes
            .batch_slot()
            .filter(|_| self.env.commits_in_batches() && self.spans_groups(slots))
    }

    /// Lets a new transaction wait for the next batch, if it can be a member.
    pub(super) fn join_batch(&mut self, id: TransactionId) -> bool {
        let joins = self.env.commits_in_batches()
            && self.env.routes.is_sole_primary()
            // A full replica refuses only the first write of an attempt.
            && self.store.replication().shortages.reports(self.env.ctx.now_ms).next().is_none()
            && self.worker.transaction(id).job.may_share_attempt();
        if joins {
            self.worker.transactions_mut().set_state(id, State::Batched);
            self.worker.transactions_mut().pass_slow_batch(self.env.ctx.now_ms);
        }
        joins
    }

    /// The next batch, ready to be polled, and where it starts. A lone member needs none.
    pub(super) fn next_batch(&mut self) -> Option<(TransactionId, Start)> {
        let members = self.worker.transactions_mut().take_members();
        // In a cluster, a client's transaction begins when its earlier commands have their replies.
        let start = if self.env.has_undelivered() { Start::Later } else { Start::Now };
        let id = match members[..] {
            [] => return None,
            [Member { id, .. }] => {
                self.worker.transactions_mut().set_state(id, State::Running);
                self.worker.transaction(id).is_between_attempts = true;
                id
            }
            _ => {
                let job = Job::internal(Work::Batch(members), self.env.id);
                self.create(job, Recipient::Nobody, (start, None)).0
            }
        };
        self.worker.transactions_mut().begin_batch(id, self.env.ctx.now_ms);
        Some((id, start))
    }

    /// Answers the members that a batch has run. `failure` is empty unless the commit may not last.
    pub(super) fn end_batch(
        &mut self,
        (id, members): (TransactionId, &[Member]),
        failure: &Reply,
        wire: &mut impl Wire,
    ) {
        let results = std::mem::take(&mut self.worker.transaction(id).exchange.get().members);
        if results.is_empty() {
            self.env.metrics.transaction_restarts += members.len() as u64;
            for Member { id, .. } in members {
                self.worker.transaction(*id).is_between_attempts = true;
                self.worker.transactions_mut().set_state(*id, State::Runnable);
            }
            return;
        }
        self.worker.transactions_mut().return_members(&members[results.len()..]);
        let now_ns = wire.now_ns();
        for MemberResult { id, mut reply, reply_size, took_ns, .. } in results {
            if !failure.bytes.is_empty() {
                reply = Reply { bytes: failure.bytes.clone(), values: Vec::new() };
            }
            self.worker.transactions_mut().set_state(id, State::Running);
            let mut exchange = self.worker.transaction(id).exchange.get();
            (exchange.began_ns, exchange.reply_size) = (Some(now_ns - took_ns), reply_size);
            drop(exchange);
            self.time_transaction(id, now_ns, reply.len_bytes());
            self.hand_over_reply(id, reply, wire);
        }
    }
}
