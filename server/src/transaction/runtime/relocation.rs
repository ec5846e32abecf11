//! Closed databases in the event loop: keeps other transactions out, and ends the job of `transaction/relocation.rs`.

use std::sync::atomic::Ordering;

use velodrome_control::ControlRequest;
use velodrome_protocol::command::Command;
use velodrome_protocol::resp::Encoded;
use velodrome_ring::colocation::{MoveEnd, Relocated};
use velodrome_transactions::{Call, Mode, Reply, Source};

use crate::mail::batch::Request;
use crate::mail::step::{Op, Task, TransactionStep};
use crate::planted::Bug;
use crate::shard::Shard;
use crate::shard::gate::StorePermit;
use crate::transaction::attempt::failure_of;
use crate::transaction::job::{Job, slots_of, uses_closed, uses_other_slots};
use crate::transaction::participant::Participant;
use crate::transaction::relocation::generation_of;

impl Shard {
    /// Whether an operation must be retried: its database is closed, or its coordinator has locked other
    /// slots than its keys have here. The job that moves keys may run only in its own closure.
    #[inline]
    pub(super) fn is_displaced_op(
        &self,
        at: StorePermit,
        participant: &Participant,
        op: &Op,
        step: &TransactionStep,
    ) -> bool {
        let colocation = &self.env.routes.colocation;
        let Request { caller, slot, .. } = &op.request;
        if let Some(generation) = generation_of(caller) {
            let is_open = colocation.closed().is_empty() && self.env.routes.is_clustered();
            return (generation != colocation.generation() || is_open)
                && !Bug::EarlyRelocation.is_planted();
        }
        if colocation.generation() == 0 {
            return false;
        }
        let closed = colocation.closed();
        let slots = colocation.slots(caller.db);
        let is_locked = |slot| {
            (self.env.routes.cluster.is_none() || self.env.routes.shard_of(slot) == at.shard())
                && participant.journal().locks.covers(slot, Mode::Shared)
        };
        match &op.task {
            Task::Apply(it) => {
                closed.contains(it.db) || slots.of(&it.key) != *slot || !is_locked(*slot)
            }
            Task::Run
                if let Ok(Call { spec, command, .. }) =
                    Call::decode(step.args_of(op), Source::Client) =>
            {
                let watched = if let Command::Watch { keys } = command {
                    Some(slots.of(keys.key(0)))
                } else {
                    None
                };
                let mut used = slots_of(&command, slots).chain(watched);
                uses_closed(closed, caller.db, spec, &command)
                    || uses_other_slots(&command, slots)
                    || slots_of(&command, slots).next().is_some_and(|first| first != *slot)
                    || !used.all(is_locked)
            }
            Task::Run | Task::FindReady { .. } | Task::CheckPrimary(_) => false,
        }
    }

    /// Reports the end of the job. After a failure, the next tick starts it again.
    pub(super) fn end_relocation(&mut self, job: &Job, reply: &Reply) {
        let colocation = self.env.routes.colocation;
        let end = match failure_of(&reply.bytes).filter(|_| !Bug::EarlyOpening.is_planted()) {
            None if Encoded(&reply.bytes).integer() > 0 => MoveEnd::Synced,
            None => MoveEnd::Unsynced,
            Some(error)
                if error.starts_with("OOM") && colocation.wanted() != colocation.colocated() =>
            {
                tracing::error!(%error, "the keys do not fit: undoing colocate-databases");
                MoveEnd::OutOfMemory
            }
            Some(error) if error.starts_with("TRYAGAIN") || error.starts_with("CLUSTERDOWN") => {
                return;
            }
            Some(error) => {
                tracing::warn!(%error, "cannot move keys: fix that, or undo colocate-databases");
                return;
            }
        };
        if self.env.routes.is_clustered() {
            let generation = generation_of(&job.caller).expect("it has that caller");
            let request = ControlRequest::Relocated(Relocated { generation, end });
            self.env.control_requests.push(request);
        }
        self.env.node_state.loading.is_relocating.store(false, Ordering::Release);
    }
}
