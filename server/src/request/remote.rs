//! Steps that arrive as `Lock`, `Run` and `Unlock`, with their operations spelt as commands.
//!
//! Coordinators on other nodes send these while the previous release is in the cluster, and so does
//! one whose command needs no locks across shards.
//!
//! A remote coordinator locks shard after shard in ascending order, and cannot restart. So
//! that it never waits for a later transaction, the first shard reserves all its locks at one
//! position: the slots that the request lists or, if it may not list all, the higher shards whole.

use velodrome_data::{Action, Operation, Output};
use velodrome_protocol::command::{Spec, find, flags};
use velodrome_protocol::resp::{ArgumentBuffer, Encoder};
use velodrome_transactions::{LockSet, Mode, Position};

use crate::cluster::replication::Groups;
use crate::limits::{ABANDONED_MAX, RETRY_WAIT_MS_MAX};
use crate::mail::batch::{
    BatchOp, LockRequest, Message, OpKind, Request, SlotSet, TransactionBatch, TransactionId,
};
use crate::mail::groups::GroupSet;
use crate::mail::step::{Abort, Ending, Op, OpResult, Order, Step, Task};
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::env::Env;
use crate::shard::store::replies::Acknowledgements;
use crate::transaction::job::locks_of;
use crate::transaction::participant::{MOVES, Participant, PendingStep, State};

/// Tells a coordinator on another node how a step has ended.
pub(super) fn report_end(
    env: &mut Env,
    transaction: TransactionId,
    outcome: Result<GroupSet, Abort>,
) {
    let outcome = outcome.map_err(Into::into);
    env.send(transaction.shard, Message::StepEnded { transaction, outcome });
}

impl Shard {
    /// Takes a remote coordinator's request for locks.
    pub(crate) fn accept_lock(&mut self, request: LockRequest, wire: &mut impl Wire) {
        let LockRequest { transaction: id, slots, watcher, batch, keep_locks } = request;
        let is_first = self.store.participants().get(id).is_none();
        let is_last = batch.is_some();
        let mut step = self.spelt_step(id, batch.unwrap_or_default(), keep_locks || !is_last);
        let only_reads = step.commits.is_some() && !step.step.ops.iter().any(writes);
        let reservations =
            if is_first && !is_last { self.reservations(&slots) } else { Vec::new() };
        step.step.locks = self.locks_on(self.env.id, &slots, Mode::of(!only_reads));
        (step.step.watcher, step.announces_lock) = (watcher, true);
        let position = self.env.mail.order.advance();
        if reservations.is_empty() {
            // What was reserved for it is not requested again.
            if self
                .store
                .participants()
                .get(id)
                .is_some_and(|it| it.has_requested(&step.step.locks))
            {
                step.step.locks = LockSet::default();
            }
            self.add_step(id, position, step, wire);
            return self.store.participants().register(id);
        }
        let mut participant = self.store.participants().create(position);
        participant.set_state(State::Unordered);
        participant.speaks_commands = true;
        participant.steps.push_back(step);
        participant.reserved = reservations.iter().map(|(shard, _)| *shard).collect();
        self.store.participants().put(id, participant);
        let offset = self.env.mail.order.next_offset();
        for (shard, locks) in reservations.into_iter().chain([(self.env.id, LockSet::default())]) {
            self.env.send(shard, Message::Reserve { transaction: id, locks, offset });
        }
    }

    /// The locks to reserve on other shards for a transaction whose first request this is.
    fn reservations(&self, slots: &SlotSet) -> Vec<(u16, LockSet)> {
        let higher =
            self.env.routes.local_shards().iter().copied().filter(|shard| *shard > self.env.id);
        let lists_all = slots.listed().iter().any(|slot| self.owner_of(*slot) != self.env.id);
        let slots = if lists_all { slots } else { &SlotSet::All };
        let all = higher.map(|shard| (shard, self.locks_on(shard, slots, Mode::Exclusive)));
        all.filter(|(_, locks)| !locks.is_empty()).collect()
    }

    /// The local shard whose lock on a slot counts. One that has moved away stays with this shard.
    fn owner_of(&self, slot: u16) -> u16 {
        let shard = self.env.routes.core(slot % velodrome_ring::SLOT_COUNT as u16);
        if self.env.routes.is_local(shard) { shard } else { self.env.id }
    }

    fn locks_on(&self, shard: u16, slots: &SlotSet, mode: Mode) -> LockSet {
        let own = slots.listed().iter().filter(|slot| self.owner_of(**slot) == shard);
        match slots {
            SlotSet::All => LockSet::whole(mode),
            _ => own.map(|slot| (*slot, mode)).collect(),
        }
    }

    /// Takes the position of a remote coordinator's transaction and, on all shards but the first,
    /// the locks that it will ask for.
    pub(crate) fn accept_reservation(
        &mut self,
        from: u16,
        id: TransactionId,
        (locks, position): (LockSet, Position),
        wire: &mut impl Wire,
    ) {
        self.env.mail.order.move_to(position);
        self.env.mail.outbox.cover(id.shard);
        if from != self.env.id {
            // A retry has the same id, and can overtake the `Unlock` of the attempt before it,
            // which would then release this reservation.
            let is_earlier = |it: &mut Participant| it.journal().position < position;
            if self.store.participants().get(id).is_some_and(is_earlier) {
                self.end_participant(
                    id,
                    Ending::Commit { aof_shards: 0, acknowledgement: None },
                    wire,
                );
            }
            let step = Step { locks, ..Step::new(id, Order::At(position)) };
            self.add_step(
                id,
                position,
                PendingStep { is_silent: true, ..PendingStep::new(step) },
                wire,
            );
        } else if let Some(mut participant) = self.store.participants().take(id) {
            participant.journal_mut().position = position;
            participant.set_state(State::Idle);
            self.advance(id, participant, wire);
        }
        self.store.participants().register(id);
    }

    /// Takes a batch of operations. One of a transaction without locks is a transaction by itself.
    pub(crate) fn accept_run(
        &mut self,
        id: TransactionId,
        (batch, keep_locks): (TransactionBatch, bool),
        position: Option<Position>,
        wire: &mut impl Wire,
    ) {
        let position = position.unwrap_or_else(|| self.env.mail.order.advance());
        self.env.mail.order.move_to(position);
        let mut step = self.spelt_step(id, batch, keep_locks);
        if self.store.participants().get(id).is_none() {
            let remote = self.env.routes.peer(id.shard).map(|peer| (peer.member, id));
            if keep_locks || remote.is_some_and(|remote| self.env.links.abandoned.contains(&remote))
            {
                for Op { request, .. } in &step.step.ops {
                    self.env.answer(id.shard, request.ticket, request.caller.proto, |out| {
                        out.error(MOVES)
                    });
                }
                return;
            }
            // A script on another node may scan while it has locks there, and so must not wait here.
            let is_scan = |op: &Op| op.spec.is_some_and(|spec| spec.name == "scan");
            if remote.is_none() || !step.step.ops.iter().all(is_scan) {
                step.step.locks = locks_of_ops(&step.step);
            }
        }
        self.add_step(id, position, step, wire);
        self.store.participants().register(id);
    }

    /// Ends a remote coordinator's transaction. It cannot ask for a rollback.
    pub(crate) fn accept_unlock(
        &mut self,
        id: TransactionId,
        aof_shards: u16,
        wire: &mut impl Wire,
    ) {
        if self.store.participants().get(id).is_some_and(|it| it.speaks_commands) {
            self.end_participant(id, Ending::Commit { aof_shards, acknowledgement: None }, wire);
        } else {
            // The log waits for every shard that the coordinator has counted.
            self.store.end_aof_transaction(&self.env, id, aof_shards);
        }
    }

    pub(super) fn spelt_step(
        &self,
        id: TransactionId,
        batch: TransactionBatch,
        keep_locks: bool,
    ) -> PendingStep {
        let TransactionBatch { aof_shards, args, ops, .. } = batch;
        let ops = ops.into_iter().map(|op| typed(op, &args, id.shard)).collect();
        let step = Step { args, ops, ..Step::new(id, Order::Offset(0)) };
        let commits = (!keep_locks).then_some(aof_shards);
        PendingStep { is_spelt: true, needs_admission: true, commits, ..PendingStep::new(step) }
    }

    /// Whether a step must be refused as a whole, as the first to write on a full shard.
    pub(super) fn refuses_step(&self, participant: &Participant, step: &PendingStep) -> bool {
        let needs_memory = |op: &Op| op.spec.is_some_and(|it| it.flags.contains(flags::DENYOOM));
        step.needs_admission
            && !participant.journal().has_written()
            && step.step.ops.iter().any(needs_memory)
            && self.store.engine.is_full()
    }

    /// Answers a step that is over. Returns whether the transaction has ended here.
    pub(super) fn end_remote_step(
        &mut self,
        id: TransactionId,
        participant: &mut Participant,
        step: &mut PendingStep,
    ) -> bool {
        if let Some(Err(abort)) = step.results.end {
            self.store.roll_back(&mut self.env, participant);
            report_end(&mut self.env, id, Err(abort));
            return true;
        }
        report_end(&mut self.env, id, Ok(participant.journal().changed_groups().collect()));
        self.end_spelt_step(id, participant, step)
    }

    /// Sends the replies of a step that is over, after its commit if it is the last. Returns whether
    /// the transaction has ended here.
    pub(super) fn end_spelt_step(
        &mut self,
        id: TransactionId,
        participant: &mut Participant,
        step: &mut PendingStep,
    ) -> bool {
        let mut failure = participant.failure;
        match step.results.end {
            Some(Err(Abort::Refused(text))) => failure = Some(text),
            Some(Err(abort)) => {
                let refusal = match abort {
                    Abort::WatchedKeyChanged => {
                        Message::Locked { transaction: id, watch_ok: false }
                    }
                    _ => Message::LockQueueFull { transaction: id },
                };
                self.env.send(id.shard, refusal);
                return true;
            }
            _ => {}
        }
        let first = step.step.ops.first().map(|op| op.request);
        let acks = match step.commits {
            Some(aof_shards) => {
                self.store.commit(&mut self.env, id, participant, aof_shards, first.as_ref())
            }
            None => {
                // A distributed transaction's reads are validated when it commits.
                let is_validated = participant.enlisted_ms.is_some();
                let doubtful = if is_validated {
                    Groups::new()
                } else {
                    std::mem::take(&mut participant.doubtful)
                };
                self.store.follow(&mut self.env);
                first.map(|request| {
                    self.store.acknowledgements(&mut self.env, &request, |_, _| doubtful)
                })
            }
        };
        let mut results = std::mem::take(&mut step.results.results).into_iter().peekable();
        for (at, Op { request, .. }) in step.step.ops.iter().enumerate() {
            let part = request.ticket.part().unwrap_or_default();
            let result = results.next_if(|(other, _)| *other == part).map(|(_, result)| result);
            // An operation that has run without a result answers by itself.
            let result = match failure {
                _ if result.is_none() && at < step.next_op => continue,
                Some(text) => OpResult::Output(Err(text.into())),
                None => result.expect("it has run"),
            };
            let acks = acks.as_ref().expect("there are operations");
            self.send_spelt_result(id.shard, request, result, acks);
        }
        step.commits.is_some()
    }

    fn send_spelt_result(
        &mut self,
        to: u16,
        request: &Request,
        result: OpResult,
        acks: &Acknowledgements,
    ) {
        let replies = &mut self.env.mail.outbox[to].reply_bytes;
        let start = replies.len();
        let mut out = Encoder::new(replies, request.caller.proto);
        let mut large = None;
        match result {
            OpResult::Reply { bytes, value, .. } => {
                out.encoded(&bytes);
                large = value;
            }
            OpResult::Output(Ok(Output::Item(item))) => {
                // The ticket names the transaction as its coordinator knows it.
                let Some((transaction, part)) = request.ticket.transaction_part() else { return };
                return self.env.send(to, Message::Fetched { transaction, part, item });
            }
            OpResult::Output(Ok(_)) => out.ok(),
            OpResult::Output(Err(failure)) => out.error(&failure),
            OpResult::LongValues | OpResult::Snapshot(_) | OpResult::Ready { .. } => {
                unreachable!("it was not asked for")
            }
        }
        self.store.reply_after(&mut self.env, acks, to, request, start, large);
    }

    /// Remembers that a remote transaction was undone. If its node turns out to live, its further
    /// batches fail.
    pub(super) fn abandon(&mut self, id: TransactionId, participant: &Participant) {
        let is_alone =
            participant.steps.front().is_some_and(|it| it.commits.is_some() && !it.announces_lock)
                && participant.journal().locks.is_empty();
        if let Some(peer) = self.env.routes.peer(id.shard).filter(|_| !is_alone) {
            self.env.links.abandoned.push_back((peer.member, id));
            if self.env.links.abandoned.len() > ABANDONED_MAX {
                self.env.links.abandoned.pop_front();
            }
        }
    }

    /// Refuses remote lock requests that have waited too long. After slots have moved, one may be
    /// for a shard without a reservation, and wait for a transaction that waits for it.
    pub(crate) fn refuse_overdue_locks(&mut self, wire: &mut impl Wire) {
        let now_ms = self.env.ctx.now_ms;
        let is_overdue = |_, it: &Participant| {
            matches!(it.state(), State::Locking { since_ms } if now_ms > since_ms + RETRY_WAIT_MS_MAX)
                && it.steps.iter().any(|step| step.announces_lock)
        };
        for id in self.store.participants().ids(is_overdue) {
            self.env.send(id.shard, Message::LockQueueFull { transaction: id });
            self.end_participant(id, Ending::RollBack, wire);
        }
    }
}

fn typed(BatchOp { request, kind }: BatchOp, args: &ArgumentBuffer, client_shard: u16) -> Op {
    let words = args.get(request.args);
    let on_key = |action| {
        let operation =
            Operation { db: request.caller.db, key: words.get(0).to_vec().into(), action };
        (words.try_get(1).and_then(find), Task::Apply(operation))
    };
    let counts_lookups = !matches!(kind, OpKind::RunUncounted);
    let (spec, task) = match kind {
        OpKind::Run | OpKind::RunUncounted => (Spec::of(words).ok(), Task::Run),
        OpKind::Fetch => on_key(Action::Fetch),
        OpKind::FetchToMove => on_key(Action::FetchToMove),
        OpKind::Put(item) => on_key(Action::Put(item)),
        OpKind::Remove => on_key(Action::Remove),
        OpKind::CheckPrimary(epochs) => (None, Task::CheckPrimary(epochs)),
    };
    Op { request, spec, client_shard, task, is_timed: true, counts_lookups }
}

fn writes(op: &Op) -> bool {
    match &op.task {
        Task::Apply(operation) => operation.writes(),
        _ => op.spec.is_some_and(|spec| spec.flags.contains(flags::WRITE)),
    }
}

/// The locks that a step's operations need.
fn locks_of_ops(step: &Step) -> LockSet {
    let (mut slots, mut whole) = (Vec::new(), None);
    for op in &step.ops {
        match (&op.task, op.spec) {
            (Task::Apply(_), _) => slots.push((op.request.slot, Mode::of(writes(op)))),
            (Task::Run, Some(spec))
                if let Ok(command) = spec.decode(step.args.get(op.request.args)) =>
            {
                let locks = locks_of(spec, &command);
                slots.extend_from_slice(locks.slots());
                whole = whole.max(locks.whole_mode());
            }
            _ => {}
        }
    }
    let mut locks = LockSet::from_iter(slots);
    whole.into_iter().for_each(|mode| locks.merge(&LockSet::whole(mode)));
    locks
}
