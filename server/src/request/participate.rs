//! The participant's side of transactions in the event loop: locks, steps, commit and rollback.

use std::ops::Range;

use velodrome_data::OUT_OF_MEMORY;
use velodrome_protocol::command::Spec;
use velodrome_protocol::resp::Encoder;
use velodrome_transactions::{LockSet, Position};

use crate::limits::OPS_PER_SLICE_MAX;
use crate::mail::batch::{Message, Request, TransactionId};
use crate::mail::step::{Abort, Ending, Order, Step, StepEnd, StepResults};
use crate::request::answers::{Acknowledgements, UNCERTAIN};
use crate::request::operations::Progress;
use crate::request::serve::MOVES;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::transaction::participant::{LockWaiter, Participant, Participants, PendingStep, State};

/// Where a participant stands after it has run for a while.
enum Next {
    /// It waits for locks, or for its next step.
    Waits,
    /// Its step goes on in the next time slice.
    Pauses,
    Ended,
}

impl Shard {
    #[inline]
    pub(crate) fn participants(&mut self) -> &mut Participants {
        &mut self.engine.effects_mut().transactions
    }

    /// Takes a step from a coordinator on this node. `base` is the position of its batch.
    pub(crate) fn accept_step(&mut self, step: Step, base: Position, wire: &mut impl Wire) {
        let (id, position) = match step.order {
            Order::At(position) => (step.transaction, position),
            Order::Offset(offset) => {
                self.mail.order.move_to(base.plus(offset));
                (step.transaction, base.plus(offset))
            }
        };
        self.add_step(id, position, PendingStep::new(step), wire);
        self.participants().register(id);
    }

    /// Takes a step from the transaction that this shard is polling. Until that has to wait,
    /// nothing else runs, so its locks need not be in the table.
    pub(super) fn accept_own_step(&mut self, step: Step, wire: &mut impl Wire) {
        let Order::At(position) = step.order else { unreachable!("it has its position") };
        self.add_step(step.transaction, position, PendingStep::new(step), wire);
    }

    pub(super) fn add_step(
        &mut self,
        id: TransactionId,
        position: Position,
        step: PendingStep,
        wire: &mut impl Wire,
    ) {
        let participants = self.participants();
        let mut participant =
            participants.take(id).unwrap_or_else(|| participants.create(position));
        participant.speaks_commands |= step.is_spelt;
        participant.steps.push_back(step);
        match participant.state() {
            State::Idle => self.advance(id, participant, wire),
            _ => self.participants().put(id, participant),
        }
    }

    /// Grants locks that have become free, and continues steps, as far as the time slice allows.
    pub(crate) fn run_participants(&mut self, wire: &mut impl Wire) {
        while !self.budget.is_exhausted()
            && let Some(id) = self.participants().next_running()
        {
            // It may have ended meanwhile.
            match self.participants().take(id) {
                Some(it) if it.state() == State::Running => self.advance(id, it, wire),
                other => other.into_iter().for_each(|it| self.participants().put(id, it)),
            }
        }
        while !self.budget.is_exhausted()
            && let Some((position, waiter)) = self.participants().next_granted()
        {
            match waiter {
                LockWaiter::Step(id) => {
                    let mut participant = self.participants().take(id).expect("it waits");
                    self.locks_granted(id, &mut participant);
                    self.advance(id, participant, wire);
                }
                LockWaiter::Snapshot => {
                    self.participants().release(position);
                    self.resume_snapshot(wire);
                }
                LockWaiter::Request { from, request, args } => {
                    self.participants().release(position);
                    let spec = Spec::of(args.all()).expect("it was decoded before it waited");
                    let command = spec.decode(args.all()).expect("it was decoded before it waited");
                    self.metrics.command_times.cost_client = request.caller.cost_client();
                    self.run_timed(from, &request, spec, args.all(), wire, |shard, wire| {
                        shard.run_admitted(from, &request, (spec, &command), args.all(), None);
                        if shard.engine.effects().waiters.is_touched() {
                            shard.serve_touched(Some(position), wire);
                        }
                    });
                }
            }
        }
    }

    /// Runs a participant's steps as far as its locks and the time slice allow.
    pub(super) fn advance(
        &mut self,
        id: TransactionId,
        mut participant: Box<Participant>,
        wire: &mut impl Wire,
    ) {
        match self.run_steps(id, &mut participant, wire) {
            Next::Waits => self.participants().put(id, participant),
            Next::Pauses => {
                participant.slice_ops = 0;
                self.participants().put(id, participant);
                self.participants().resume_later(id);
            }
            Next::Ended => self.leave(id, participant, wire),
        }
    }

    fn run_steps(
        &mut self,
        id: TransactionId,
        participant: &mut Participant,
        wire: &mut impl Wire,
    ) -> Next {
        while !participant.steps.is_empty() {
            if participant.state() == State::Idle && !self.request_locks(id, participant) {
                return Next::Waits;
            }
            let mut step = participant.steps.pop_front().expect("there is one");
            let is_over = step.results.end.is_some() || self.run_ops(participant, &mut step, wire);
            if step.is_silent {
                // A reservation.
            } else if participant.speaks_commands {
                if is_over && self.end_spelt_step(id, participant, &mut step) {
                    return Next::Ended;
                }
            } else {
                self.report(participant, &mut step, is_over, wire);
            }
            if !is_over {
                participant.steps.push_front(step);
                return Next::Pauses;
            }
            participant.set_state(State::Idle);
        }
        Next::Waits
    }

    /// Requests the locks of a participant's next step. Returns whether that can run, or has failed.
    fn request_locks(&mut self, id: TransactionId, participant: &mut Participant) -> bool {
        let (latest, now_ms) = (self.mail.order.current(), self.ctx.now_ms);
        let (position, locks) = (participant.journal().position, &mut self.participants().locks);
        let Step { locks: wanted, now_ms: clock_ms, .. } = &participant.steps[0].step;
        if wanted.is_empty() {
            self.locks_granted(id, participant);
        } else if locks.check_late(wanted, position, clock_ms.unwrap_or(u64::MAX), latest).is_err()
        {
            participant.steps[0].results.end = Some(Err(Abort::TooLate));
            participant.set_state(State::Running);
        } else if locks.is_idle() && !participant.is_registered {
            locks.record_set(wanted, position);
            self.locks_granted(id, participant);
        } else {
            let wanted = wanted.clone();
            participant.register(id, locks);
            match locks.acquire(position, wanted, LockWaiter::Step(id)) {
                Some(_) => self.locks_granted(id, participant),
                None => participant.set_state(State::Locking { since_ms: now_ms }),
            }
        }
        participant.state() == State::Running
    }

    /// Starts a participant's next step, which has its locks.
    fn locks_granted(&mut self, id: TransactionId, participant: &mut Participant) {
        participant.set_state(State::Running);
        let PendingStep { step, announces_lock, results, .. } = &mut participant.steps[0];
        let now_ms = step.now_ms.or(participant.now_ms).unwrap_or(self.ctx.now_ms);
        let watch = &self.engine.effects().watch;
        let watch_ok = step.watcher.is_none_or(|watcher| watch.clean(watcher, now_ms));
        if !watch_ok {
            results.end = Some(Err(Abort::WatchedKeyChanged));
        } else if *announces_lock {
            self.send(id.shard, Message::Locked { transaction: id, watch_ok });
        }
        let granted: LockSet = std::mem::take(&mut step.locks);
        participant.now_ms = Some(now_ms);
        participant.journal_mut().locks.merge(&granted);
    }

    /// Runs a step's operations for one time slice. Returns whether the step is over.
    fn run_ops(
        &mut self,
        participant: &mut Participant,
        step: &mut PendingStep,
        wire: &impl Wire,
    ) -> bool {
        let first = step.next_op;
        if first == 0 && self.refuses_step(participant, step) {
            step.results.end = Some(Err(Abort::Refused(OUT_OF_MEMORY)));
            return true;
        }
        while step.next_op < step.step.ops.len() {
            let has_had_slice =
                self.budget.is_exhausted() || participant.slice_ops >= OPS_PER_SLICE_MAX;
            if step.next_op > first && has_had_slice {
                return false;
            }
            participant.slice_ops += step.step.weight_of(step.next_op);
            match self.run_op(participant, step, wire) {
                Progress::Done => step.next_op += 1,
                Progress::Paused => return false,
                Progress::Aborted(abort) => {
                    step.results.end = Some(Err(abort));
                    break;
                }
            }
        }
        true
    }

    /// Sends a coordinator on this node what its step has produced.
    fn report(
        &mut self,
        participant: &Participant,
        step: &mut PendingStep,
        is_over: bool,
        wire: &impl Wire,
    ) {
        let id = step.step.transaction;
        let mut report = std::mem::replace(&mut step.results, StepResults::new(id));
        if is_over {
            let (journal, now_ms) = (participant.journal(), participant.now_ms.unwrap_or_default());
            let has_changes = self.aof.is_some() && journal.has_entries();
            report.end.get_or_insert(Ok(StepEnd {
                position: journal.position,
                now_ms,
                has_changes,
            }));
        } else if report.results.is_empty() {
            return;
        }
        match id.shard == self.id {
            true => self.take_step_results(self.id, report, wire),
            false => self.send(id.shard, Message::StepResults(report)),
        }
    }

    /// Ends a transaction on this shard.
    pub(crate) fn end_participant(
        &mut self,
        id: TransactionId,
        ending: Ending,
        wire: &mut impl Wire,
    ) {
        let Some(mut participant) = self.participants().take(id) else { return };
        match ending {
            Ending::Unreserve if participant.speaks_commands => {
                return self.participants().put(id, participant);
            }
            Ending::Unreserve | Ending::RollBack => self.roll_back(&mut participant),
            Ending::Commit { aof_shards, acknowledgement } => {
                let acks = self.commit(id, &mut participant, aof_shards, acknowledgement.as_ref());
                if let Some((request, acks)) = acknowledgement.zip(acks) {
                    let bytes = &mut self.mail.outbox[usize::from(id.shard)].reply_bytes;
                    let start = bytes.len();
                    let mut out = Encoder::new(bytes, request.caller.proto);
                    if participant.failure.is_some() {
                        out.error(UNCERTAIN)
                    } else {
                        out.ok()
                    }
                    self.reply_after(&acks, id.shard, &request, start, None);
                }
            }
        }
        self.leave(id, participant, wire);
    }

    /// Hands a participant's effects to their consumers. Returns what a reply to `request` must
    /// wait for.
    pub(super) fn commit(
        &mut self,
        id: TransactionId,
        participant: &mut Participant,
        aof_shards: u16,
        request: Option<&Request>,
    ) -> Option<Acknowledgements> {
        if self.records_changes {
            // What was recorded before is not this transaction's.
            self.follow();
            self.count_changes();
        }
        self.engine.effects_mut().commit(participant.journal_mut());
        self.share_changes(id, aof_shards);
        let doubtful = std::mem::take(&mut participant.doubtful);
        let acks = request.map(|request| self.acknowledgements(request, |_| doubtful));
        if self.records_changes {
            self.follow();
            self.count_changes();
            self.resume_groups(participant);
        }
        acks
    }

    /// Undoes a participant's changes. If it has flushed a database, they stand instead.
    pub(super) fn roll_back(&mut self, participant: &mut Participant) {
        if !participant.journal().has_written() {
            return;
        }
        if !participant.undo.is_complete() {
            self.engine.effects_mut().commit(participant.journal_mut());
        } else {
            let evicted: Vec<_> = participant.journal().evicted_keys().cloned().collect();
            for (store, key) in &evicted {
                participant.undo.forget(self.engine.effects().databases.database(*store), key);
            }
            let now_ms = participant.now_ms.unwrap_or(self.ctx.now_ms);
            self.participants().activate(participant);
            let restored = participant.undo.roll_back(&mut self.engine, now_ms);
            self.participants().deactivate(participant);
            if let Err(error) = restored {
                tracing::error!(%error, "cannot roll back a transaction: the system has no memory");
            }
        }
        self.resume_groups(participant);
        participant.journal_mut().discard();
    }

    /// Lets the groups that a participant has changed resynchronise their replicas again.
    fn resume_groups(&mut self, participant: &Participant) {
        for group in participant.journal().changed_groups() {
            let is_changed = self.participants().has_changed(group);
            self.step(group, |replica, _, _| replica.hold_back(is_changed));
        }
    }

    /// Releases the locks of a participant that has committed or rolled back.
    fn leave(
        &mut self,
        id: TransactionId,
        mut participant: Box<Participant>,
        wire: &mut impl Wire,
    ) {
        for shard in std::mem::take(&mut participant.reserved) {
            self.send(shard, Message::End { transaction: id, ending: Ending::Unreserve });
        }
        let (position, serves) = (participant.journal().position, participant.speaks_commands);
        self.participants().retire(participant);
        if serves && self.engine.effects().waiters.is_touched() {
            self.serve_touched(Some(position), wire);
        }
    }

    /// Undoes the transactions that have changed a group of which this shard is no longer the primary.
    pub(crate) fn abort_changes_to(&mut self, group: u16) {
        let has_changed = |_, it: &Participant| it.journal().decision(group) == Some(Ok(()));
        for id in self.participants().ids(has_changed) {
            let mut participant = self.participants().take(id).expect("it was just listed");
            self.roll_back(&mut participant);
            participant.failure = Some(MOVES);
            self.participants().put(id, participant);
        }
    }

    /// Undoes the transactions whose coordinators were on these shards. A last step that has begun
    /// needs nothing more from its coordinator, and runs to its end.
    pub(crate) fn lose_participants(&mut self, shards: &Range<u16>, wire: &mut impl Wire) {
        let is_ending = |it: &Participant| {
            it.steps.front().is_some_and(|step| step.commits.is_some() && step.next_op > 0)
        };
        for id in self.participants().ids(|id, it| shards.contains(&id.shard) && !is_ending(it)) {
            let mut participant = self.participants().take(id).expect("it was just listed");
            self.abandon(id, &participant);
            self.roll_back(&mut participant);
            self.leave(id, participant, wire);
        }
    }
}
