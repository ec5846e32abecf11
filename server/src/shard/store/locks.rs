//! A participant's locks, and the commit or rollback of its changes.

use velodrome_ids::{GroupId, Slot};
use velodrome_ring::logs::FIRST_GROUP;
use velodrome_transactions::{LockSet, Mode};

use crate::cluster::ledger;
use crate::mail::batch::{Request, TransactionId};
use crate::mail::step::{Abort, TransactionStep};
use crate::planted::Bug;
use crate::shard::env::Env;
use crate::shard::replication::Prerequisites;
use crate::shard::store::Store;
use crate::shard::store::replies::Confirms;
use crate::transaction::participant::{
    LockWaiter, MOVES, Participant, Participants, PendingStep, State,
};

impl Store {
    #[inline]
    pub(crate) fn participants(&mut self) -> &mut Participants {
        &mut self.engine.effects_mut().transactions
    }

    /// Whether a command at the newest position may use a slot without waiting.
    #[inline]
    pub(crate) fn is_unlocked(&self, slot: Slot, mode: Mode) -> bool {
        let locks = &self.engine.effects().transactions.locks;
        locks.is_idle() || self.has_no_conflict(slot, mode)
    }

    #[cold]
    fn has_no_conflict(&self, slot: Slot, mode: Mode) -> bool {
        self.engine.effects().transactions.locks.admits(&LockSet::one(slot, mode), |_| false)
    }

    /// Prefetches the stamp of a slot and, for a write, its version. The kernel's work between two
    /// turns evicts these tables, which would cost a tenth of a pipelined command's time.
    #[inline]
    pub(crate) fn prefetch_slot(&self, slot: Slot, writes: bool) {
        self.engine.effects().transactions.locks.prefetch(slot);
        if writes {
            self.engine.prefetch_version(slot);
        }
    }

    /// Requests the locks of a participant's next step. Returns whether that can run, or has failed.
    pub(crate) fn request_locks(
        &mut self,
        env: &Env,
        id: TransactionId,
        participant: &mut Participant,
    ) -> bool {
        let latest = env.mail.order.current();
        let position = participant.journal().position;
        let locks = &mut self.participants().locks;
        let TransactionStep { locks: wanted, now_ms: clock_ms, may_wait, .. } =
            &participant.steps[0].step;
        if wanted.is_empty() {
            self.locks_granted(env, participant);
        } else if !*may_wait && !locks.is_free(wanted, position) {
            participant.steps[0].results.end = Some(Err(Abort::Conflict));
            participant.set_state(State::Running);
        } else if *may_wait
            && locks.is_late(wanted, position, clock_ms.unwrap_or(u64::MAX), latest)
            && !Bug::LateLock.is_planted()
        {
            participant.steps[0].results.end = Some(Err(Abort::TooLate));
            participant.set_state(State::Running);
        } else if locks.is_idle() && !participant.is_registered {
            locks.record_set(wanted, position);
            self.locks_granted(env, participant);
        } else {
            let wanted = wanted.clone();
            participant.register(id, locks);
            match locks.acquire(position, wanted, LockWaiter::Step(id)) {
                Some(_) => self.locks_granted(env, participant),
                None => participant.set_state(State::Locking),
            }
        }
        participant.state() == State::Running
    }

    /// Queues up for a slot with uncommitted changes, which a busy slot may always have when a turn ends.
    /// Returns false if the waiter must look again in the next turn instead.
    pub(crate) fn await_commit(&mut self, env: &mut Env, slot: Slot, waiter: LockWaiter) -> bool {
        if env.has_undelivered() {
            return false;
        }
        let position = env.mail.order.advance();
        let wanted = LockSet::one(slot, Mode::Shared);
        env.mail.order.advance();
        let granted = self.participants().locks.acquire(position, wanted, waiter);
        granted.map(|_| self.participants().release(position)).is_none()
    }

    /// Starts a participant's next step, which has its locks.
    pub(crate) fn locks_granted(&mut self, env: &Env, participant: &mut Participant) {
        participant.set_state(State::Running);
        let PendingStep { step, results, .. } = &mut participant.steps[0];
        let fixed_ms = step.now_ms.or(participant.now_ms);
        let now_ms = fixed_ms.filter(|_| !Bug::RunningClock.is_planted()).unwrap_or(env.ctx.now_ms);
        let watch = &self.engine.effects().watch;
        // A prepared change may be to a watched key.
        let is_in_doubt = |(slot, _): &(Slot, Mode)| self.ledger().is_in_doubt(*slot);
        let watch_ok = step.watcher.is_none_or(|watcher| {
            watch.clean(watcher, now_ms) && !step.locks.slots().iter().any(is_in_doubt)
        });
        let participants = self.participants();
        participants.see_time(now_ms);
        if step.now_ms.is_some() && participants.locks.has_expired_since(&step.locks, now_ms) {
            results.end = Some(Err(Abort::TooLate));
        } else if !watch_ok {
            results.end = Some(Err(Abort::WatchedKeyChanged));
        }
        let granted: LockSet = std::mem::take(&mut step.locks);
        participant.now_ms = Some(now_ms);
        participant.journal_mut().locks.merge(&granted);
    }

    /// Hands a participant's effects to their consumers. Returns what a reply to `request` must
    /// wait for.
    pub(crate) fn commit(
        &mut self,
        env: &mut Env,
        participant: &mut Participant,
        entry: Option<u64>,
        request: Option<&Request>,
    ) -> Option<Prerequisites> {
        // What was recorded before is not this transaction's.
        if entry.is_some() {
            self.add_to_entry(env);
        } else if self.records_changes {
            self.log_changes(env);
            self.count_changes(env);
        }
        self.commit_changes(env, participant);
        self.commit_records(participant);
        if let Some(number) = entry {
            self.fill_entry(env, number);
            let group = self.is_replicated().then_some(FIRST_GROUP);
            return Some(self.prerequisites(
                env,
                &request?.caller,
                (Confirms::Changes, group),
                true,
            ));
        }
        let doubtful = std::mem::take(&mut participant.doubtful);
        let prerequisites =
            request.map(|request| self.replicate_request(env, &request.caller, |_, _| doubtful));
        if self.records_changes {
            self.log_changes(env);
            self.count_changes(env);
        }
        prerequisites
    }

    /// Adds the latest changes to a reserved entry.
    fn fill_entry(&mut self, env: &mut Env, number: u64) {
        self.count_changes(env);
        let records = self.take_records(env);
        let recorded = self.engine.effects_mut().recorded.drain(..);
        self.replication.effects += recorded.len() as u64;
        env.log.fill((number, records), recorded.map(|it| (it.slot, it.change)));
    }

    /// The part of a commit that concerns no other shard. The caller replicates the changes.
    #[inline]
    pub(crate) fn commit_changes(&mut self, env: &mut Env, participant: &mut Participant) {
        self.engine.effects_mut().commit(participant.journal_mut());
        if self.is_replicated() {
            self.resume_groups(env, participant);
        }
        self.engine.add_lookups(std::mem::take(&mut participant.lookups));
    }

    /// Undoes a participant's changes. If it has flushed a database, they stand instead.
    pub(crate) fn roll_back(&mut self, env: &mut Env, participant: &mut Participant) {
        if !participant.journal().has_written() {
            return;
        }
        self.unlock_records(participant);
        if !participant.undo.is_complete() {
            self.engine.effects_mut().commit(participant.journal_mut());
        } else {
            let evicted: Vec<_> = participant.journal().evicted_keys().cloned().collect();
            for (store, key) in &evicted {
                participant.undo.forget(self.engine.effects().databases.database(*store), key);
            }
            let now_ms = participant.now_ms.unwrap_or(env.ctx.now_ms);
            self.participants().activate(participant);
            let restored = participant.undo.roll_back(&mut self.engine, now_ms);
            self.participants().deactivate(participant);
            if let Err(error) = restored {
                tracing::error!(%error, "cannot roll back a transaction: the system has no memory");
            }
        }
        self.resume_groups(env, participant);
        participant.journal_mut().discard();
    }

    /// Lets the groups that a participant has changed resynchronise their replicas again.
    fn resume_groups(&mut self, env: &mut Env, participant: &Participant) {
        for group in participant.journal().changed_groups().iter() {
            let is_changed = self.participants().has_changed(group);
            self.step(env, group, |replica, _, _| replica.hold_back(is_changed));
        }
    }

    /// Undoes the transactions that have changed a group of which this shard is no longer the primary.
    pub(super) fn abort_changes_to(&mut self, env: &mut Env, group: GroupId) {
        let has_changed = |_, it: &Participant| it.journal().decision(group) == Some(Ok(()));
        for id in self.participants().ids(has_changed) {
            self.abort(env, id);
        }
    }

    /// Undoes a participant's changes. It keeps its locks until its coordinator ends it.
    pub(super) fn abort(&mut self, env: &mut Env, id: TransactionId) {
        let mut participant = self.participants().take(id).expect("it takes part");
        self.roll_back(env, &mut participant);
        participant.failure = Some(MOVES);
        self.participants().put(id, participant);
    }

    /// Marks a participant's records as committed. They travel with its effects, which must have
    /// been recorded just before.
    fn commit_records(&mut self, participant: &mut Participant) {
        let Some(id) = participant.prepared.take() else { return };
        for group in participant.journal().changed_groups().iter() {
            self.engine.effects_mut().advance_record(group, id, ledger::State::Committed);
            self.engine.effects_mut().forget_settled(group, u64::MAX);
        }
    }

    /// Leaves the records of a participant that is rolled back. Only the other groups know whether
    /// its transaction has committed.
    fn unlock_records(&mut self, participant: &mut Participant) {
        let Some(id) = participant.prepared.take() else { return };
        for group in participant.journal().changed_groups().iter() {
            let open = ledger::Status::Open { due_ms: None };
            self.engine.effects_mut().ledger.set_status(group, id, open);
            self.update_doubt(group);
        }
    }
}
