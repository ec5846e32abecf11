//! One operation of a transaction, on the shard that owns its keys.

use velodrome_commands::{ExecContext, Failure};
use velodrome_ids::{ShardId, Slot, SlotRange};
use velodrome_protocol::command::{Command, Spec, flags};
use velodrome_protocol::resp::Encoder;
use velodrome_search::Progress as ScanProgress;
use velodrome_transactions::Reply;

use crate::admin;
use crate::cluster::replication::Unavailable;
use crate::mail::batch::{Caller, Request, Scope};
use crate::mail::step::{Abort, Op, OpResult, Order, Rollback, Task};
use crate::request::step::{Step, UNKNOWN, apply};
use crate::session::wire::Wire;
use crate::shard::env::Env;
use crate::shard::exports::save_written_keys;
use crate::shard::gate::StorePermit;
use crate::shard::outcome::Outcome;
use crate::shard::store::Store;
use crate::shard::store::operations::Stop;
use crate::shard::{Shard, search};
use crate::transaction::job::{keys_of, slots_in};
use crate::transaction::participant::{MOVES, Participant, PendingStep};
use crate::transaction::runtime::watch::WATCHED_MUCH;
use crate::transaction::sweep::Sweep;
use crate::transaction::wait::Wait;

/// What has become of an operation.
pub(super) enum Progress {
    Done,
    /// It goes on, or begins, in the next time slice.
    Paused,
    /// It goes on once this slot has no uncommitted changes.
    Blocked(Slot),
    Aborted(Abort),
}

impl Shard {
    /// Runs a step's next operation.
    pub(super) fn run_op(
        &mut self,
        at: StorePermit,
        participant: &mut Participant,
        step: &mut PendingStep,
        wire: &impl Wire,
    ) -> Progress {
        let op = &step.step.ops[step.next_op];
        let part = op.request.ticket.part().unwrap_or_default();
        let is_typed = matches!(op.task, Task::Apply(_));
        let proto = op.request.caller.proto;
        let may_abort = step.step.rollback != Rollback::Never;
        let outcome = match participant.failure {
            Some(_) if may_abort => Err(Stop::Unavailable(Unavailable::Retry)),
            Some(text) => Err(Stop::Failed(text.into())),
            None if self.is_displaced_op(at, participant, op, &step.step) => {
                Err(Stop::Unavailable(Unavailable::Retry))
            }
            None => self.perform(at, participant, step, wire),
        };
        let failed = |failure: Failure| match is_typed {
            true => OpResult::Output(Err(failure)),
            false => OpResult::reply(Reply::of(proto, |out| out.error(&failure)).bytes),
        };
        let result = match outcome {
            Ok(result) => result,
            Err(Stop::Paused) => return Progress::Paused,
            Err(Stop::Blocked(slot)) => return Progress::Blocked(slot),
            Err(Stop::Deferred) => return Progress::Done,
            Err(Stop::Evicted) => return Progress::Aborted(Abort::Evicted),
            Err(Stop::Unavailable(Unavailable::Retry)) if may_abort => {
                return Progress::Aborted(Abort::Unserved);
            }
            Err(Stop::Unavailable(Unavailable::Error(text))) if may_abort => {
                return Progress::Aborted(Abort::Refused(text));
            }
            Err(Stop::Unavailable(Unavailable::Retry)) => failed(MOVES.into()),
            Err(Stop::Unavailable(Unavailable::Error(text))) => failed(text.into()),
            Err(Stop::Failed(failure)) => failed(failure),
        };
        let (env, store) = self.env_and_store(at);
        step.results.results.push((part, result));
        if store.consumers().waiters.is_touched() {
            let flushed = store.consumers_mut().waiters.take_flushed();
            participant.journal_mut().ready_keys.extend(flushed);
        }
        if !participant.speaks_commands {
            let journal = participant.journal_mut();
            step.results.events.extend(journal.events.drain(..).map(|event| (part, event)));
            step.results.ready_keys.extend(journal.ready_keys.drain(..).map(|key| (part, key)));
        }
        match store.excess_of(participant) {
            Some(text) if may_abort => return Progress::Aborted(Abort::Refused(text)),
            // After a flush, the transaction can only run to its end.
            Some(_) if !participant.undo.is_complete() => {}
            Some(text) if participant.speaks_commands && participant.enlisted_ms.is_none() => {
                store.roll_back(env, participant);
                participant.failure = Some(text);
            }
            Some(text) => return Progress::Aborted(Abort::Refused(text)),
            None => {}
        }
        Progress::Done
    }

    fn perform(
        &mut self,
        at: StorePermit,
        participant: &mut Participant,
        step: &mut PendingStep,
        wire: &impl Wire,
    ) -> Result<OpResult, Stop> {
        let (env, store) = self.env_and_store(at);
        let op = &step.step.ops[step.next_op];
        let Op { request, task, .. } = op;
        let caller = request.caller;
        let from = step.step.transaction.shard;
        let now_ms = participant.now_ms.expect("its step has begun");
        let ctx = ExecContext { now_ms, ..env.context_of(&caller) };
        let minds_eviction = step.step.rollback == Rollback::AlsoForEviction;
        let args = match task {
            Task::Run => step.step.args_of(op),
            Task::Apply(operation)
                if let Some((command, mode)) = operation.packed_command()
                    && let call = (&command, caller)
                    && let Some(mut long) = step
                        .long
                        .take()
                        .or_else(|| store.long_operation(participant, call, None, &ctx, wire)) =>
            {
                let result = store
                    .admit_operation(env, participant, op, operation, minds_eviction)
                    .and_then(|()| {
                        store.run_long_part(env, participant, (&mut long, mode), call, &ctx, wire)
                    });
                step.long = matches!(result, Err(Stop::Paused)).then_some(long);
                return result;
            }
            Task::Apply(operation) => {
                let output =
                    apply(env, (store, participant), (op, operation), (&ctx, minds_eviction))?;
                env.budget.check_time(wire.now_ns());
                return Ok(OpResult::Output(output));
            }
            Task::FindReady { key, skipped } => {
                return Ok(store.find_ready(env, key, skipped, now_ms));
            }
            Task::CheckPrimary(epochs) => {
                return store.check_primary(env, from, request, epochs);
            }
        };
        let decoded = Spec::of(args).and_then(|spec| Ok((spec, spec.decode(args)?)));
        let (spec, command) = &decoded.map_err(|_| Stop::Failed(UNKNOWN.into()))?;
        let call = (*spec, command);
        // The coordinator cannot keep more, so further reads would only cost time and buffers.
        if spec.flags.contains(flags::READONLY) {
            let fits = ctx.result_limit.budget().check(step.reply_bytes);
            fits.map_err(|over| Stop::Failed(over.to_string().into()))?;
        }
        if !store.has_room_for(env, args) {
            return Err(Stop::Paused);
        }
        if let Command::SwapDb { dbs } = command
            && store.is_replicated()
        {
            let progress = (&ctx, &mut step.swap);
            store.swap_keys(env, participant, (op, *dbs), progress, wire)?;
            return Ok(OpResult::reply(Reply::of(caller.proto, |out| out.ok()).bytes));
        }
        if let Command::MGet { keys } = command
            && keys.len() > 1
            && !participant.speaks_commands
            && store.are_long(caller.db, keys, now_ms)
        {
            return Ok(OpResult::LongValues);
        }
        let received = step.step.received.as_ref();
        let begin = || store.long_operation(participant, (command, caller), received, &ctx, wire);
        if let Some(mut long) = step.long.take().or_else(begin) {
            admit_data_command((env, store), participant, op, call, minds_eviction)?;
            let result = store.run_long(env, participant, &mut long, (command, caller), &ctx, wire);
            step.long = matches!(result, Err(Stop::Paused)).then_some(long);
            return result;
        }
        // A script's calls are part of its time.
        let is_timed = step.step.ops.len() > 1 || op.is_timed || caller.reports_cost;
        let began_ns = if is_timed { wire.now_ns() } else { 0 };
        let mut bytes = Vec::new();
        let mut out = Encoder::new(&mut bytes, caller.proto);
        let context = (now_ms, minds_eviction);
        let ran = run_data_command((env, store), participant, op, call, context, &mut out)?;
        let value = match ran {
            Some(outcome) => outcome.value,
            None if let Command::Watch { keys } = command => {
                let all =
                    keys.iter().all(|(key, _)| store.start_watching(env, &caller, key, now_ms));
                if all {
                    out.ok()
                } else {
                    out.error(WATCHED_MUCH)
                }
                None
            }
            // The commands below concern the whole shard, so only its owner runs them.
            None if at != self.own_store() => unreachable!("{command:?} needs more than a store"),
            // Unlike other commands on a whole shard, it has an effect that belongs to the commit.
            None if matches!(command, Command::SwapDb { .. }) => {
                self.store.participants().activate(participant);
                admin::run_on_every_shard(self, &caller, command, &mut out);
                self.store.participants().deactivate(participant);
                participant.journal_mut().changes +=
                    u64::from(self.env.id == ShardId::FIRST && participant.journal().has_written());
                None
            }
            None if let Command::Search(command) = command => {
                let shard = (self.store.engine_mut(), &mut self.env);
                let paused = &mut step.scan;
                let scan = search::ScanRequest { command, caller: &caller, from };
                match search::scan(shard, scan, paused, &mut out, wire) {
                    Ok((ScanProgress::Done, shared)) => shared,
                    Ok((ScanProgress::Paused, _)) => return Err(Stop::Paused),
                    Ok((ScanProgress::Blocked(slot), _)) => return Err(Stop::Blocked(slot)),
                    Err(failure) => return Err(Stop::Failed(failure)),
                }
            }
            None if let Command::Scan(scan) = command => {
                let slots = self.store.scan(&self.env, &caller, scan, &ctx, &mut out);
                self.env.budget.check_time(wire.now_ns());
                self.note_range_read(participant, &caller, slots)?;
                None
            }
            None => {
                let progress = (&ctx, &mut step.sweep);
                self.run_shard_command(from, request, command, progress, &mut out, wire)?;
                None
            }
        };
        // For a client that sees the whole cluster, the coordinator checks all primaries.
        if caller.scope != Scope::Cluster
            && matches!(command, Command::DbSize | Command::Keys { .. } | Command::RandomKey)
        {
            self.note_range_read(participant, &caller, SlotRange::ALL)?;
        }
        let came_in_batch = matches!(step.step.order, Order::Offset(_));
        let is_separate = came_in_batch
            || participant.is_registered
            || participant.speaks_commands
            || from != self.env.id;
        let took_ns = if is_timed { self.op_took(began_ns, op, is_separate, wire) } else { 0 };
        let is_copied = !self.env.routes.is_local(from);
        step.reply_bytes +=
            bytes.len() + value.as_ref().filter(|_| is_copied).map_or(0, |it| it.value.len());
        self.env.budget.add_output(bytes.len());
        Ok(OpResult::Reply { bytes, value, took_ns })
    }

    /// Makes a participant's replies wait until what it has found in these slots is confirmed.
    fn note_range_read(
        &self,
        participant: &mut Participant,
        caller: &Caller,
        slots: SlotRange,
    ) -> Result<(), Stop> {
        let noted = self.store.note_range_read(&self.env, caller, slots, &mut participant.doubtful);
        noted.map_err(Stop::Unavailable)
    }

    /// Runs a command that concerns this shard as a whole.
    fn run_shard_command(
        &mut self,
        from: ShardId,
        request: &Request,
        command: &Command<'_>,
        (ctx, sweep): (&ExecContext, &mut Option<Box<Sweep>>),
        out: &mut Encoder<'_>,
        wire: &impl Wire,
    ) -> Result<(), Stop> {
        match command {
            Command::Keys { .. } | Command::KeyTree(_) => {
                let Self { store, env, .. } = self;
                let begin = || Sweep::new(command, env.node_state.client_usage.swept_bytes.clone());
                let mut current = sweep.take().unwrap_or_else(|| Box::new(begin()));
                if !store.sweep(env, &mut current, request.caller.db, ctx.now_ms, out, wire) {
                    *sweep = Some(current);
                    return Err(Stop::Paused);
                }
            }
            Command::Publish { topic, channel, .. } => {
                out.integer(self.worker.count_subscribers(*topic, channel) as i64);
            }
            Command::WaitAof { local: true, .. } if self.store.aof().is_none() => {
                out.error(
                    "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.",
                );
            }
            _ if let Some(wait) = Wait::of(command) => {
                self.store.wait(&mut self.env, from, request, wait);
                return Err(Stop::Deferred);
            }
            _ => admin::run_on_every_shard(self, &request.caller, command, out),
        }
        Ok(())
    }
}

/// Runs a command on data with its transaction's clock. `None` if it is of another kind.
pub(crate) fn run_data_command(
    (env, store): (&mut Env, &mut Store),
    participant: &mut Participant,
    op: &Op,
    (spec, command): (&'static Spec, &Command<'_>),
    (now_ms, minds_eviction): (u64, bool),
    out: &mut Encoder<'_>,
) -> Result<Option<Outcome>, Stop> {
    admit_data_command((env, store), participant, op, (spec, command), minds_eviction)?;
    let lookups_before = participant.lookups;
    let step = Step::new(&op.request.caller, spec, command).at(now_ms).admitted();
    let ran = step.run_journaled(env, (store, participant), out);
    if !op.counts_lookups {
        participant.lookups = lookups_before;
    }
    Ok(ran)
}

/// Checks that a command may run, saves what it may change, and registers who observes it.
fn admit_data_command(
    (env, store): (&mut Env, &mut Store),
    participant: &mut Participant,
    op: &Op,
    (spec, command): (&'static Spec, &Command<'_>),
    minds_eviction: bool,
) -> Result<(), Stop> {
    let caller = op.request.caller;
    let writes = spec.flags.contains(flags::WRITE);
    if let Command::Eval { .. } = command {
        return Err(Stop::Failed(UNKNOWN.into()));
    }
    let journal = participant.journal();
    if minds_eviction
        && journal.has_evictions()
        && keys_of(command)
            .any(|key| journal.was_evicted(store.consumers().databases.physical_db(caller.db), key))
    {
        return Err(Stop::Evicted);
    }
    if store.is_replicated() {
        store.participants().activate(participant);
        let admitted = store.admit_command(env, &op.request, (spec, command));
        store.participants().deactivate(participant);
        admitted.map_err(Stop::Unavailable)?;
        let slots = slots_in(command, op.request.slot, env.routes.slots(caller.db));
        store.note_reads(env, &caller, &slots, &mut participant.doubtful);
    }
    if writes {
        participant.undo.save(store.engine(), command, caller.db);
        let now_ms = participant.now_ms.unwrap_or(env.ctx.now_ms);
        let ctx = &ExecContext { now_ms, ..env.ctx };
        save_written_keys(store.engine_mut(), (spec, command), caller.db, ctx);
    }
    // A read that counts no miss notifies of none.
    if !store.is_observed(&caller) || !(op.counts_lookups || writes || caller.tracks) {
        return Ok(());
    }
    store.participants().activate(participant);
    let keys = keys_of(command);
    store.observe(env, op.client_shard, &caller, spec, Some(command), keys);
    store.participants().deactivate(participant);
    Ok(())
}
