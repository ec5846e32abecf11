//! The participant's side of transactions in the event loop: locks, steps, commit and rollback.

use velodrome_commands::returns_data;
use velodrome_ids::ShardRange;
use velodrome_protocol::command::Spec;
use velodrome_protocol::resp::Encoder;
use velodrome_transactions::Position;

use crate::limits::{OPS_PER_SLICE_MAX, SHORT_STEP_OPS_MAX};
use crate::mail::batch::{Message, TransactionId};
use crate::mail::deferred::UNCERTAIN;
use crate::mail::step::{Abort, Ending, Order, StepEnd, StepResults, TransactionStep};
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::gate::StorePermit;
use crate::transaction::job::locks_of;
use crate::transaction::participant::{
    CROWDED, LockWaiter, LockedRequest, Participant, PendingStep, State,
};
use crate::transaction::runtime::operations::Progress;
use crate::transaction::runtime::remote::report_end;
use crate::transaction::table::Start;

/// Where a participant stands after it has run for a while.
enum Next {
    /// It waits for locks, or for its next step.
    Waits,
    /// Its step goes on in the next time slice.
    Pauses,
    Ended,
}

impl Shard {
    /// Takes a step from a coordinator on this node. `base` is the position of its batch.
    pub(crate) fn accept_step(
        &mut self,
        step: TransactionStep,
        base: Position,
        wire: &mut impl Wire,
    ) {
        let (id, position) = match step.order {
            Order::At(position) => (step.transaction, position),
            Order::Offset(offset) => {
                self.env.mail.order.move_to(base.plus(offset));
                (step.transaction, base.plus(offset))
            }
        };
        if !self.env.routes.is_local(id.shard) {
            // Another shard has passed it on.
            return self.enlist(position, PendingStep::new(step), wire);
        }
        self.add_step(self.own_store(), id, position, PendingStep::new(step), wire);
        self.store.participants().register(id);
    }

    /// Creates the participant for the first step of a coordinator on another node.
    pub(super) fn enlist(&mut self, position: Position, step: PendingStep, wire: &mut impl Wire) {
        let id = step.step.transaction;
        self.env.mail.outbox.cover(id.shard);
        if self.store.participants().get(id).is_some() {
            return report_end(&mut self.env, id, Err(Abort::Refused(CROWDED)));
        }
        let mut participant = self.store.participants().create(position);
        (participant.speaks_commands, participant.enlisted_ms) = (true, Some(self.env.ctx.now_ms));
        participant.has_clock = step.step.now_ms.is_some() || !step.step.ops.is_empty();
        self.store.participants().put(id, participant);
        self.add_step(self.own_store(), id, position, step, wire);
        self.store.participants().register(id);
    }

    /// Runs a step of the transaction that this shard is polling. Until the transaction has to wait,
    /// nothing else runs, so its locks need not be in the table.
    pub(super) fn run_step_in(
        &mut self,
        at: StorePermit,
        step: TransactionStep,
        wire: &mut impl Wire,
    ) {
        let Order::At(position) = step.order else { unreachable!("it has its position") };
        self.add_step(at, step.transaction, position, PendingStep::new(step), wire);
    }

    pub(super) fn add_step(
        &mut self,
        at: StorePermit,
        id: TransactionId,
        position: Position,
        step: PendingStep,
        wire: &mut impl Wire,
    ) {
        let participants = self.store_of(at).participants();
        let mut participant =
            participants.take(id).unwrap_or_else(|| participants.create(position));
        participant.speaks_commands |= step.is_spelt;
        if let Some(keys) = step.step.bulk_writes() {
            participant.undo.reserve(keys, step.step.args.len_bytes());
        }
        participant.steps.push_back(step);
        match participant.state() {
            State::Idle => self.advance(at, id, participant, wire),
            _ => self.store_of(at).participants().put(id, participant),
        }
    }

    /// Grants locks that have become free, and continues steps, as far as the time slice allows.
    pub(crate) fn run_participants(&mut self, wire: &mut impl Wire) {
        while !self.env.budget.is_exhausted()
            && let Some(id) = self.store.participants().next_running()
        {
            self.continue_step(id, wire);
        }
        while !self.env.budget.is_exhausted()
            && let Some((position, waiter)) = self.store.participants().next_granted()
        {
            match waiter {
                LockWaiter::Step(id) => {
                    let mut participant = self.store.participants().take(id).expect("it waits");
                    self.store.locks_granted(&self.env, &mut participant);
                    self.advance(self.own_store(), id, participant, wire);
                }
                LockWaiter::Part(part) => self.parts.granted.push_back(part),
                LockWaiter::Snapshot => {
                    self.store.participants().release(position);
                    self.collect_entry();
                    self.store.resume_snapshot(&mut self.env, wire);
                }
                LockWaiter::Search(id) => {
                    self.store.participants().release(position);
                    self.continue_step(id, wire);
                }
                LockWaiter::Request { from, request, args } => {
                    let spec = Spec::of(args.all()).expect("it was decoded before it waited");
                    let command = spec.decode(args.all()).expect("it was decoded before it waited");
                    let need =
                        self.unmet_need_of((from, request.caller.db), (spec, &command), wire);
                    let read = LockedRequest { position, from, request, args };
                    match need {
                        Some(need) => self.results.push_locked(need, read),
                        None => self.run_locked(&read, wire),
                    }
                }
            }
        }
    }

    /// Runs the reads that have waited for memory with their locks. They take half of the turn's output
    /// at most, and a time slice of their own, so that other requests go on.
    #[cold]
    pub(crate) fn run_locked_reads(&mut self, wire: &mut impl Wire) {
        let bytes_max = self.env.client_budget.turn_output_bytes_max() / 2;
        while let Some(read) = self.next_locked_read(wire) {
            self.run_locked(&read, wire);
            self.env.budget.check_time(wire.now_ns());
            if self.env.budget.slice_expired() || self.env.budget.produced_bytes() >= bytes_max {
                return self.env.budget.begin_slice(wire.now_ns());
            }
        }
    }

    /// Releases the locks of a request, and runs it before anything else can take them.
    fn run_locked(&mut self, locked: &LockedRequest, wire: &mut impl Wire) {
        let LockedRequest { position, from, ref request, ref args } = *locked;
        self.store.participants().release(position);
        if self.env.routes.is_local(from) {
            self.env.node_state.lock_waiters.sub(from, 1);
        }
        let args = args.all();
        let spec = Spec::of(args).expect("it was decoded before it waited");
        let command = spec.decode(args).expect("it was decoded before it waited");
        // On a standalone node, a transaction must not lose its position to a write that waits.
        let may_transact = self.store.is_replicated()
            || returns_data(spec, &command) && {
                let wanted = locks_of(spec, &command, self.env.routes.slots(request.caller.db));
                self.store.participants().locks.is_free(&wanted, position)
            };
        self.env.metrics.command_times.cost_client = request.caller.cost_client();
        self.run_timed(from, request, spec, args, wire, |shard, wire| {
            let call = (spec, &command);
            if may_transact && shard.transact_request((from, position), request, call, args, wire) {
                return;
            }
            shard.serve_unlocked(from, request, call, args);
            if shard.store.consumers().waiters.is_touched() {
                shard.serve_touched(Start::At(position), wire);
            }
        });
    }

    /// Continues a step that has paused, unless its transaction has ended meanwhile.
    fn continue_step(&mut self, id: TransactionId, wire: &mut impl Wire) {
        match self.store.participants().take(id) {
            Some(it) if it.state() == State::Running => {
                self.advance(self.own_store(), id, it, wire)
            }
            other => other.into_iter().for_each(|it| self.store.participants().put(id, it)),
        }
    }

    /// Runs a participant's steps as far as its locks and the time slice allow.
    pub(super) fn advance(
        &mut self,
        at: StorePermit,
        id: TransactionId,
        mut participant: Box<Participant>,
        wire: &mut impl Wire,
    ) {
        match self.run_steps(at, id, &mut participant, wire) {
            Next::Waits => self.store_of(at).participants().put(id, participant),
            Next::Pauses => {
                participant.slice_ops = 0;
                self.store_of(at).participants().put(id, participant);
                self.store_of(at).participants().resume_later(id);
            }
            Next::Ended => self.leave(at, participant, wire),
        }
    }

    fn run_steps(
        &mut self,
        at: StorePermit,
        id: TransactionId,
        participant: &mut Participant,
        wire: &mut impl Wire,
    ) -> Next {
        while !participant.steps.is_empty() {
            let (env, store) = self.env_and_store(at);
            if participant.state() == State::Idle && !store.request_locks(env, id, participant) {
                return Next::Waits;
            }
            let mut step = participant.steps.pop_front().expect("there is one");
            let unfinished = match step.results.end {
                Some(_) => None,
                None => self.run_ops(at, participant, &mut step, wire),
            };
            let is_over = unfinished.is_none();
            if participant.enlisted_ms.is_some() {
                if is_over && self.end_remote_step(id, participant, &mut step) {
                    return Next::Ended;
                }
            } else if participant.speaks_commands {
                if is_over && self.end_spelt_step(id, participant, &mut step) {
                    return Next::Ended;
                }
            } else if is_over && step.can_commit() {
                let (env, store) = self.env_and_store(at);
                store.commit(env, participant, None, None);
                self.report(at, participant, &mut step, is_over);
                return Next::Ended;
            } else {
                self.report(at, participant, &mut step, is_over);
            }
            if let Some(next) = unfinished {
                participant.steps.push_front(step);
                return next;
            }
            participant.set_state(State::Idle);
        }
        Next::Waits
    }

    /// Runs a step's operations for one time slice. Returns how it goes on, unless it is over.
    fn run_ops(
        &mut self,
        at: StorePermit,
        participant: &mut Participant,
        step: &mut PendingStep,
        wire: &impl Wire,
    ) -> Option<Next> {
        let first = step.next_op;
        if first == 0
            && let Some(abort) = self.refusal_of_step(at, participant, step)
        {
            step.results.end = Some(Err(abort));
            return None;
        }
        let minds_time = step.step.ops.len() > SHORT_STEP_OPS_MAX;
        while step.next_op < step.step.ops.len() {
            let has_had_slice = minds_time && self.env.budget.slice_expired()
                || self.env.budget.output_exhausted()
                || participant.slice_ops >= OPS_PER_SLICE_MAX;
            if step.next_op > first && has_had_slice {
                return Some(Next::Pauses);
            }
            participant.slice_ops += step.step.weight_of(step.next_op);
            match self.run_op(at, participant, step, wire) {
                Progress::Done => step.next_op += 1,
                Progress::Paused => return Some(Next::Pauses),
                Progress::Blocked(slot) => {
                    let waiter = LockWaiter::Search(step.step.transaction);
                    let (env, store) = self.env_and_store(at);
                    let is_queued = store.await_commit(env, slot, waiter);
                    return Some(if is_queued { Next::Waits } else { Next::Pauses });
                }
                Progress::Aborted(abort) => {
                    step.results.end = Some(Err(abort));
                    break;
                }
            }
        }
        None
    }

    /// Sends a coordinator on this node what its step has produced.
    fn report(
        &mut self,
        at: StorePermit,
        participant: &Participant,
        step: &mut PendingStep,
        is_over: bool,
    ) {
        let (id, has_committed) = (step.step.transaction, is_over && step.can_commit());
        let mut report = std::mem::replace(&mut step.results, StepResults::new(id));
        if is_over {
            let (journal, now_ms) = (participant.journal(), participant.now_ms.unwrap_or_default());
            // Even if nothing records them yet, a snapshot could begin and end between two commits.
            let has_changes = self.env.log.has_files() && journal.has_written();
            report.end.get_or_insert(Ok(StepEnd {
                position: journal.position,
                now_ms,
                has_changes,
                changed_groups: journal.changed_groups(),
                has_committed,
            }));
        } else if report.results.is_empty() {
            return;
        } else {
            // These results may have consequences that the last report does not show.
            step.step.may_commit = false;
        }
        match id.shard == self.env.id {
            true => self.take_step_results(at.shard(), report),
            false => self.env.send(id.shard, Message::StepResults(report)),
        }
    }

    /// Ends a transaction on this shard.
    pub(crate) fn end_participant(
        &mut self,
        at: StorePermit,
        id: TransactionId,
        ending: Ending,
        wire: &mut impl Wire,
    ) {
        let (env, store) = self.env_and_store(at);
        let Some(mut participant) = store.participants().take(id) else { return };
        match ending {
            Ending::RollBack => store.roll_back(env, &mut participant),
            Ending::Commit { entry, acknowledgement } => {
                let request = acknowledgement.as_ref();
                let receipt = store.commit(env, &mut participant, entry, request);
                if let Some((request, receipt)) = acknowledgement.zip(receipt) {
                    let bytes = &mut env.mail.outbox[id.shard].reply_bytes;
                    let start = bytes.len();
                    let mut out = Encoder::new(bytes, request.caller.proto);
                    match participant.failure {
                        Some(_) => out.error(UNCERTAIN),
                        None => out.ok(),
                    }
                    store.reply_after(env, &receipt, id.shard, &request, start, None);
                }
            }
        }
        self.leave(at, participant, wire);
    }

    /// Releases the locks of a participant that has committed or rolled back.
    fn leave(&mut self, at: StorePermit, mut participant: Box<Participant>, wire: &mut impl Wire) {
        let (position, serves) = (participant.journal().position, participant.speaks_commands);
        if participant.is_registered {
            // It has paused or waited, so the saved items may no longer share their pages.
            participant.undo.discard(self.store_of(at).engine_mut());
        }
        self.store_of(at).participants().retire(participant);
        if serves && self.store_of(at).consumers().waiters.is_touched() {
            self.serve_touched(Start::At(position), wire);
        }
    }

    /// Undoes the transactions whose coordinators were on these shards. A last step that has begun
    /// needs nothing more from its coordinator, and runs to its end.
    pub(crate) fn lose_participants(&mut self, shards: ShardRange, wire: &mut impl Wire) {
        let is_ending = |it: &Participant| {
            it.steps.front().is_some_and(|step| step.commits && step.next_op > 0)
        };
        for id in
            self.store.participants().ids(|id, it| shards.contains(id.shard) && !is_ending(it))
        {
            self.end_participant(self.own_store(), id, Ending::RollBack, wire);
        }
    }
}
