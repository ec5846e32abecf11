//! Steps from another shard whose operations are spelt as commands.
//!
//! A `Run` is a transaction by itself, for a command that needs no locks across shards. The steps of
//! a distributed transaction (`distributed.rs`) are spelt in the same way.

use velodrome_commands::{
    Action, KEPT_FULL, OUT_OF_MEMORY, Operation, Output, PackedRun, may_grow_database,
};
use velodrome_ids::ShardId;
use velodrome_protocol::command::{Spec, find, flags};
use velodrome_protocol::resp::{ArgumentBuffer, Encoder};
use velodrome_transactions::{LockSet, Mode, Position};

use crate::cluster::replication::Groups;
use crate::durability::aof::Backpressure;
use crate::mail::batch::{BatchOp, Message, OpKind, Request, TransactionBatch, TransactionId};
use crate::mail::groups::GroupSet;
use crate::mail::remote::named_slot;
use crate::mail::routes::Routes;
use crate::mail::step::{Abort, Op, OpResult, Rollback, Task, TransactionStep};
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::env::Env;
use crate::shard::gate::StorePermit;
use crate::shard::kept::full_databases;
use crate::shard::replication::Receipt;
use crate::shard::store::Store;
use crate::transaction::job::{locks_of, writes_to};
use crate::transaction::participant::{CROWDED, Participant, PendingStep};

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
    /// Takes a batch of operations that is a transaction by itself.
    pub(crate) fn accept_run(
        &mut self,
        id: TransactionId,
        batch: TransactionBatch,
        position: Option<Position>,
        wire: &mut impl Wire,
    ) {
        let position = position.unwrap_or_else(|| self.env.mail.order.advance());
        self.env.mail.order.move_to(position);
        let mut step = PendingStep { commits: true, ..spelt_step(id, batch) };
        step.step.locks = locks_of_ops(&step.step, &self.env.routes);
        self.add_step(self.own_store(), id, position, step, wire);
        self.store.participants().register(id);
    }

    /// Why a step may not begin. Only its client's own node has checked its disk for it.
    pub(super) fn refusal_of_step(
        &mut self,
        at: StorePermit,
        participant: &Participant,
        step: &PendingStep,
    ) -> Option<Abort> {
        let (env, store) = self.env_and_store(at);
        let TransactionStep { transaction, ops, rollback, .. } = &step.step;
        let is_unchecked = || {
            !env.routes.is_local(transaction.shard)
                && !participant.journal().has_written()
                && ops.iter().any(writes)
                && store.replication().primary_epochs().next().is_some()
        };
        let may_restart = participant.enlisted_ms.is_some() && *rollback != Rollback::Never;
        match (store.write_error(), store.aof_backpressure()) {
            (Some(text), _) if is_unchecked() => Some(Abort::Refused(text)),
            (_, Backpressure::Delay) if may_restart && is_unchecked() => Some(Abort::Unserved),
            _ => memory_error_of_step(store, participant, step).map(Abort::Refused),
        }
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
        report_end(&mut self.env, id, Ok(participant.journal().changed_groups()));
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
        let failure = match step.results.end {
            Some(Err(Abort::Refused(text))) => Some(text),
            Some(Err(_)) => Some(CROWDED),
            _ => participant.failure,
        };
        let first = step.step.ops.first().map(|op| op.request);
        let receipt = if step.commits {
            self.store.commit(&mut self.env, participant, None, first.as_ref())
        } else {
            // A distributed transaction's reads are validated when it commits.
            self.store.log_changes(&mut self.env);
            first.map(|request| {
                self.store.replicate_request(&mut self.env, &request.caller, |_, _| Groups::new())
            })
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
            let receipt = receipt.as_ref().expect("there are operations");
            self.send_spelt_result(id.shard, request, result, receipt);
        }
        step.commits
    }

    fn send_spelt_result(
        &mut self,
        to: ShardId,
        request: &Request,
        result: OpResult,
        receipt: &Receipt,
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
        self.store.reply_after(&mut self.env, receipt, to, request, start, large);
    }
}

/// The error if a step must be refused as a whole, as the first to write on a full shard or to a
/// full database.
fn memory_error_of_step(
    store: &Store,
    participant: &Participant,
    step: &PendingStep,
) -> Option<&'static str> {
    if !step.needs_admission || participant.journal().has_written() {
        return None;
    }
    let (TransactionStep { args, ops, .. }, full) = (&step.step, full_databases(store.engine()));
    let fills_database = |op: &Op| match (&op.task, op.spec.filter(|it| may_grow_database(it))) {
        (Task::Apply(operation), Some(_)) => operation.writes() && full.contains(operation.db),
        (Task::Run, Some(spec)) => {
            writes_to(full, op.request.caller.db, spec, args.get(op.request.args))
        }
        _ => false,
    };
    if !full.is_empty() && ops.iter().any(fills_database) {
        return Some(KEPT_FULL);
    }
    let needs_memory = |op: &Op| op.spec.is_some_and(|it| it.flags.contains(flags::DENYOOM));
    (ops.iter().any(needs_memory) && store.is_full()).then_some(OUT_OF_MEMORY)
}

/// The step that runs a batch's operations.
pub(super) fn spelt_step(id: TransactionId, batch: TransactionBatch) -> PendingStep {
    let TransactionBatch { args, ops, .. } = batch;
    let ops = ops.into_iter().map(|op| typed(op, &args, id.shard)).collect();
    let step = TransactionStep { args, ops, ..TransactionStep::new(id) };
    PendingStep { is_spelt: true, needs_admission: true, ..PendingStep::new(step) }
}

fn typed(BatchOp { request, kind }: BatchOp, args: &ArgumentBuffer, client_shard: ShardId) -> Op {
    let words = args.get(request.args);
    let on_key = |action| {
        let (db, key) = (request.caller.db, words.get(0).to_vec().into());
        let operation = Operation { db, key, slot: named_slot(db, words), action };
        (words.try_get(1).and_then(find), Task::Apply(operation))
    };
    let counts_lookups = !matches!(kind, OpKind::RunUncounted);
    let (spec, task) = match kind {
        OpKind::Run | OpKind::RunUncounted => (Spec::of(words).ok(), Task::Run),
        OpKind::Fetch => on_key(Action::Fetch),
        OpKind::FetchToMove => on_key(Action::FetchToMove),
        OpKind::Put(item) => on_key(Action::Put(item)),
        OpKind::Remove => on_key(Action::Remove),
        OpKind::Trial => {
            let key = words.try_get(1).unwrap_or_default().to_vec();
            let action =
                Action::Packed { request: ArgumentBuffer::of(words), mode: PackedRun::Trial };
            (Spec::of(words).ok(), Task::Apply(Operation::new(request.caller.db, key, action)))
        }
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
fn locks_of_ops(step: &TransactionStep, routes: &Routes) -> LockSet {
    let (mut slots, mut whole) = (Vec::new(), None);
    for op in &step.ops {
        match (&op.task, op.spec) {
            (Task::Apply(_), _) => slots.push((op.request.slot, Mode::of(writes(op)))),
            (Task::Run, Some(spec))
                if let Ok(command) = spec.decode(step.args.get(op.request.args)) =>
            {
                let locks = locks_of(spec, &command, routes.slots(op.request.caller.db));
                slots.extend_from_slice(locks.slots());
                whole = whole.max(locks.whole_mode());
            }
            _ => {}
        }
    }
    LockSet::from_iter(slots).with_whole(whole)
}
