//! Participants whose coordinator is on another node.
//!
//! Their operations are spelt as commands (`remote.rs`). Each step is answered with `StepEnded`.
//! A step that fails rolls the participant back, and the coordinator restarts or gives up.

use velodrome_ids::ShardId;

use crate::limits::PROBE_AFTER_MS;
use crate::mail::batch::{Message, TransactionId};
use crate::mail::distributed::{LockShards, RemoteStage, RemoteStep};
use crate::mail::step::{Abort, Ending, Order, TransactionStep};
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::transaction::participant::Participant;
use crate::transaction::runtime::remote::{report_end, spelt_step};

impl Shard {
    /// Takes a step from a coordinator on another node.
    pub(crate) fn accept_remote_step(&mut self, remote: RemoteStep, wire: &mut impl Wire) {
        let RemoteStep { transaction: id, stage, locks, batch, .. } = remote;
        let mut step = spelt_step(id, batch);
        step.commits = stage == RemoteStage::Only;
        step.needs_admission = !remote.is_admitted;
        step.step = TransactionStep {
            locks: locks.into(),
            watcher: remote.watcher,
            now_ms: remote.now_ms.map(|now_ms| now_ms.min(self.env.ctx.now_ms)),
            rollback: remote.rollback,
            may_wait: remote.may_wait,
            ..step.step
        };
        if stage == RemoteStage::Further {
            let participant = self.store.participants().get(id).filter(|it| it.is_intact());
            let Some(participant) = participant else {
                return report_end(&mut self.env, id, Err(Abort::Unserved));
            };
            // The estimate of the other node's clock may have changed since.
            step.step.now_ms =
                participant.now_ms.filter(|_| participant.has_clock).or(step.step.now_ms);
            participant.has_clock = true;
            let position = participant.journal().position;
            self.add_step(self.own_store(), id, position, step, wire);
            return self.store.participants().register(id);
        }
        let position = self.env.mail.order.advance();
        self.enlist(position, step, wire);
    }

    /// Passes lock requests on to this node's shards. They share the position of this shard's
    /// batches, so they wait only for earlier transactions.
    pub(crate) fn accept_lock_shards(&mut self, request: LockShards) {
        let order = Order::Offset(self.env.mail.order.next_offset());
        for (shard, locks) in request.locks {
            let mut step = TransactionStep::new(request.transaction);
            (step.order, step.locks, step.watcher) = (order, locks.into(), request.watcher);
            if self.env.routes.is_local(shard) {
                self.env.send(shard, Message::Step(step));
            }
        }
    }

    /// Ends a participant as its coordinator on another node has decided.
    pub(crate) fn accept_finish(&mut self, id: TransactionId, commits: bool, wire: &mut impl Wire) {
        self.end_participant(self.own_store(), id, Ending::of(commits), wire);
    }

    /// Makes sure that no lock outlives its owner. A step may have arrived after its coordinator
    /// was lost, or after the message that should have ended it.
    pub(crate) fn probe_coordinators(&mut self, wire: &mut impl Wire) {
        let now_ms = self.env.ctx.now_ms;
        let is_old =
            |_, it: &Participant| it.enlisted_ms.is_some_and(|ms| now_ms >= ms + PROBE_AFTER_MS);
        for transaction in self.store.participants().ids(is_old) {
            if self.env.has_link(transaction.shard) {
                self.env.send(transaction.shard, Message::Probe { transaction });
            } else {
                report_end(&mut self.env, transaction, Err(Abort::Unserved));
                self.end_participant(self.own_store(), transaction, Ending::RollBack, wire);
            }
        }
    }

    /// Answers a participant on another node, if the attempt is over.
    pub(crate) fn accept_probe(&mut self, from: ShardId, transaction: TransactionId) {
        if self.worker.transactions().of_attempt(transaction).is_none() {
            self.env.send(from, Message::Finish { transaction, commits: false });
        }
    }
}
