//! A shard follows the databases that are closed, colocated or spread, and starts the move of their keys
//! (`transaction/relocation.rs`).

use std::sync::atomic::Ordering;

use velodrome_engine::{Cursor, DATABASES_MAX, Item};
use velodrome_ring::Databases;
use velodrome_ring::colocation::move_of;

use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::env::Env;
use crate::transaction::job::{Job, Work};
use crate::transaction::relocation::{caller, slots_to_leave};
use crate::transaction::table::{Recipient, Start, Transaction};

impl Shard {
    /// Ends all that relies on the slots of keys, if the routes have closed or opened databases.
    pub(crate) fn follow_colocation(&mut self) {
        let next = self.env.routes.colocation;
        let consumers = self.store.consumers_mut();
        let before = std::mem::replace(&mut consumers.colocation, next);
        if before == next {
            return;
        }
        consumers.readers.all_changed();
        consumers.exports.abort_for_relocation();
        let has_moved = |db: &u8| {
            next.closed().contains(*db)
                || before.colocated().contains(*db) != next.colocated().contains(*db)
        };
        for db in (0..DATABASES_MAX as u8).filter(has_moved) {
            for (slot, key) in &consumers.watch.watched(db) {
                consumers.watch.changed(db, *slot, key);
            }
        }
        if !next.closed().is_empty() {
            self.store.engine_mut().bump_versions_for_move(self.env.ctx.now_ms);
        }
        let queues = self.worker.sessions_mut().filter_map(|it| it.queued_mut().as_mut());
        // A coordinator computes the slots again.
        queues.for_each(|queued| queued.needs_coordinator = true);
        self.worker.drain_pipelines();
        self.repeat_announcements();
        self.restrict();
    }

    /// On a standalone node, notes whether the files were written with another `colocate-databases`.
    pub(crate) fn find_displaced_keys(&mut self) {
        for db in 0..DATABASES_MAX as u8 {
            let colocates = self.env.routes.slots(db).is_colocated();
            let mut has_any = false;
            for slots in slots_to_leave(db, colocates) {
                let mut cursor = Some(Cursor::at(slots.start));
                while let Some(from) = cursor.filter(|_| !has_any) {
                    let visit = &mut |key: &[u8], _: &Item<'_>, _| {
                        has_any |= move_of(db, key, colocates).is_some()
                    };
                    let engine = self.store.engine_mut();
                    cursor = engine.scan_until(db, (from, slots.end), usize::MAX, 0, visit);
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
        let relocates = |it: &Transaction| matches!(it.job.work, Work::Relocate(_));
        if !databases.is_empty() && self.worker.transactions().ids(relocates).is_empty() {
            let caller = caller(self.env.routes.colocation.generation());
            let job = Job { caller, ..Job::internal(Work::Relocate(databases), self.env.id) };
            self.coordinate_for(Recipient::Nobody, job, (Start::Later, None), wire);
        }
    }
}
