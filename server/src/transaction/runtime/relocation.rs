//! Closed databases in the event loop: keeps others out, and runs the job of `transaction/relocation.rs`.

use std::sync::atomic::Ordering;

use velodrome_control::ControlRequest;
use velodrome_engine::{Cursor, DATABASES_MAX, Item};
use velodrome_protocol::command::Command;
use velodrome_protocol::resp::{ArgumentBuffer, Encoded};
use velodrome_ring::Databases;
use velodrome_ring::colocation::{Colocation, MoveEnd, Relocated, move_of};
use velodrome_transactions::{Call, Mode, Reply, Source};

use crate::mail::batch::Request;
use crate::mail::step::{Op, Task};
use crate::planted::Bug;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::env::Env;
use crate::transaction::attempt::failure_of;
use crate::transaction::job::{Job, Work, slots_of, uses_closed, uses_other_slots};
use crate::transaction::participant::Participant;
use crate::transaction::relocation::{caller, generation_of, slots_to_leave};
use crate::transaction::table::{Recipient, Start};

impl Shard {
    /// Ends all that relies on the slots of keys, after the routes have closed or opened databases.
    pub(crate) fn follow_colocation(&mut self, before: Colocation) {
        let (next, consumers) = (self.env.routes.colocation, self.store.consumers_mut());
        consumers.colocation = next;
        consumers.readers.all_changed();
        consumers.exports.abort_for_relocation();
        let has_moved = |db: &u8| {
            next.closed().contains(*db)
                || before.colocated().contains(*db) != next.colocated().contains(*db)
        };
        for db in (0..DATABASES_MAX as u8).filter(has_moved) {
            consumers
                .watch
                .watched(db)
                .iter()
                .for_each(|(slot, key)| consumers.watch.changed(db, *slot, key));
        }
        let queues = self.worker.sessions_mut().filter_map(|it| it.queued_mut().as_mut());
        // A coordinator computes the slots again.
        queues.for_each(|queued| queued.needs_coordinator = true);
        self.worker.drain_pipelines();
        self.repeat_announcements();
        self.restrict();
    }

    /// Whether an operation must be retried: its database is closed, or its coordinator has locked other
    /// slots than its keys have here. The job that moves keys may run only in its own closure.
    #[inline]
    pub(super) fn is_displaced_op(
        &self,
        participant: &Participant,
        op: &Op,
        args: &ArgumentBuffer,
    ) -> bool {
        let (colocation, Request { caller, slot, .. }) = (&self.env.routes.colocation, &op.request);
        if let Some(generation) = generation_of(caller) {
            let is_open = colocation.closed().is_empty() && self.env.routes.is_clustered();
            return (generation != colocation.generation() || is_open)
                && !Bug::EarlyRelocation.is_planted();
        }
        if colocation.generation() == 0 {
            return false;
        }
        let (closed, slots) = (colocation.closed(), colocation.slots(caller.db));
        let is_locked = |slot| {
            self.store.owns(&self.env, slot)
                && participant.journal().locks.covers(slot, Mode::Shared)
        };
        match &op.task {
            Task::Apply(it) => {
                closed.contains(it.db) || slots.of(&it.key) != *slot || !is_locked(*slot)
            }
            Task::Run
                if let Ok(Call { spec, command, .. }) =
                    Call::decode(args.get(op.request.args), Source::Client) =>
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

    /// On a standalone node, notes whether the files were written with another `colocate-databases`.
    pub(crate) fn find_displaced_keys(&mut self) {
        for db in 0..DATABASES_MAX as u8 {
            let (colocates, mut has_any) = (self.env.routes.slots(db).is_colocated(), false);
            for slots in slots_to_leave(db, colocates) {
                let mut cursor = Some(Cursor::at(slots.start));
                while let Some(from) = cursor.filter(|_| !has_any) {
                    let visit = &mut |key: &[u8], _: &Item<'_>, _| {
                        has_any |= move_of(db, key, colocates).is_some()
                    };
                    cursor = self.store.engine_mut().scan_until(
                        db,
                        (from, slots.end),
                        usize::MAX,
                        0,
                        visit,
                    );
                }
            }
            self.env.node_state.loading.is_relocating.fetch_or(has_any, Ordering::AcqRel);
        }
    }

    /// The databases whose keys this shard must move. That falls to the first group's primary, so a
    /// failover passes it on.
    pub(crate) fn databases_to_relocate(&self) -> Databases {
        let Env { routes, node_state, id, .. } = &self.env;
        let databases = match node_state.loading.is_relocating.load(Ordering::Acquire) {
            true => (0..DATABASES_MAX as u8).collect(),
            false => routes.colocation.closed(),
        };
        let is_due = !databases.is_empty()
            && !node_state.is_replaying()
            && routes.primaries().next() == Some(*id);
        if is_due { databases } else { Databases::default() }
    }

    /// Starts the job if it is due and not running.
    pub(crate) fn relocate(&mut self, wire: &mut impl Wire) {
        let databases = self.databases_to_relocate();
        if !databases.is_empty()
            && self
                .worker
                .transactions()
                .ids(|it| matches!(it.job.work, Work::Relocate(_)))
                .is_empty()
        {
            let caller = caller(self.env.routes.colocation.generation());
            let job = Job { caller, ..Job::internal(Work::Relocate(databases), self.env.id) };
            self.coordinate_for(Recipient::Nobody, job, (Start::Later, None), wire);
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
            self.env
                .control_requests
                .push(ControlRequest::Relocated(Relocated { generation, end }));
        }
        self.env.node_state.loading.is_relocating.store(false, Ordering::Release);
    }
}
