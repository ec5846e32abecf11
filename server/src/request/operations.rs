//! One operation of a transaction, on the shard that owns its keys.

use velodrome_data::{self as data, ExecContext, Failure, Operation, Output};
use velodrome_engine::{Cursor, Item, SLOT_COUNT, Stats};
use velodrome_protocol::command::{Command, Keys, Route, Scan, Spec, flags};
use velodrome_protocol::resp::Encoder;
use velodrome_ring::cluster::group_of;
use velodrome_ring::slot;

use crate::admin;
use crate::cluster::replication::Unavailable;
use crate::limits::{
    OVERDRAFT_BYTES_MIN, OVERDRAFT_SHARE, SCAN_STEP_ITEMS_MAX, SWEEP_STEPS_PER_TURN_MAX,
    UNCOMMITTED_BYTES_MAX, VALUE_BYTES_PER_OP_MAX,
};
use crate::mail::batch::{Caller, Request};
use crate::mail::step::{Abort, Op, OpResult, Rollback, Task};
use crate::request::serve::{MOVES, UNKNOWN};
use crate::session::wire::Wire;
use crate::shard::{Engine, Shard};
use crate::tracking::Reader;
use crate::transaction::combine::encoded;
use crate::transaction::participant::{Participant, PendingStep};
use crate::transaction::sweep::{CURSOR_BITS, CURSOR_MASK, Found, Sweep};

const TOO_LARGE: &str = "OOM the transaction was rolled back because it writes too much beyond \
                         'maxmemory': write less at a time";
const TOO_MANY_CHANGES: &str = "ERR the transaction was rolled back because its changes exceed \
                                1 GiB on one shard: write less at a time";
const PRIMARY_CHANGED: &str = "TRYAGAIN Some keys are moving to another node; try again";
const WATCHED_MUCH: &str = "ERR too many watched keys for client-memory-max; EXEC or UNWATCH";
const TOO_MANY_KEYS: &str = "ERR KEYS found more than client-memory-max allows: use SCAN";
const TREE_TOO_LARGE: &str =
    "ERR KEYTREE found more than client-memory-max allows: use a smaller COUNT";

/// What has become of an operation.
pub(super) enum Progress {
    Done,
    /// It goes on, or begins, in the next time slice.
    Paused,
    Aborted(Abort),
}

/// Why an operation has no result now.
enum Stop {
    Paused,
    /// Its reply follows under its ticket.
    Deferred,
    Unavailable(Unavailable),
    Evicted,
    Failed(Failure),
}

impl Shard {
    /// Runs a step's next operation.
    pub(super) fn run_op(
        &mut self,
        participant: &mut Participant,
        step: &mut PendingStep,
        wire: &impl Wire,
    ) -> Progress {
        let op = &step.step.ops[step.next_op];
        let part = op.request.ticket.part().unwrap_or_default();
        let (is_typed, proto) = (matches!(op.task, Task::Apply(_)), op.request.caller.proto);
        let may_abort = step.step.rollback != Rollback::Never;
        let outcome = match participant.failure {
            Some(_) if may_abort => Err(Stop::Unavailable(Unavailable::Retry)),
            Some(text) => Err(Stop::Failed(text.into())),
            None => self.perform(participant, step, wire),
        };
        let failed = |failure: Failure| match is_typed {
            true => OpResult::Output(Err(failure)),
            false => OpResult::reply(encoded(proto, |out| out.error(&failure))),
        };
        let result = match outcome {
            Ok(result) => result,
            Err(Stop::Paused) => return Progress::Paused,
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
        step.results.results.push((part, result));
        if self.engine.effects().waiters.is_touched() {
            participant
                .journal_mut()
                .ready_keys
                .extend(self.engine.effects_mut().waiters.take_flushed());
        }
        if !participant.speaks_commands {
            let journal = participant.journal_mut();
            step.results.events.extend(journal.events.drain(..).map(|event| (part, event)));
            step.results.ready_keys.extend(journal.ready_keys.drain(..).map(|key| (part, key)));
        }
        match self.excess_of(participant) {
            Some(text) if may_abort => return Progress::Aborted(Abort::Refused(text)),
            Some(text) if participant.speaks_commands && participant.undo.is_complete() => {
                self.roll_back(participant);
                participant.failure = Some(text);
            }
            _ => {}
        }
        Progress::Done
    }

    fn overdraft_bytes_max(&self) -> u64 {
        (self.engine.limits().memory_bytes_max / OVERDRAFT_SHARE).max(OVERDRAFT_BYTES_MIN)
    }

    /// The error if a transaction has grown beyond what it may.
    fn excess_of(&self, participant: &Participant) -> Option<&'static str> {
        if participant.overdraft_bytes > self.overdraft_bytes_max() {
            return Some(TOO_LARGE);
        }
        (participant.journal().entries_bytes() > UNCOMMITTED_BYTES_MAX).then_some(TOO_MANY_CHANGES)
    }

    fn perform(
        &mut self,
        participant: &mut Participant,
        step: &mut PendingStep,
        wire: &impl Wire,
    ) -> Result<OpResult, Stop> {
        let op = &step.step.ops[step.next_op];
        let now_ms = participant.now_ms.expect("its step has begun");
        let ctx = ExecContext { now_ms, ..self.context_of(&op.request.caller) };
        let minds_eviction = step.step.rollback == Rollback::AlsoForEviction;
        let from = step.step.transaction.shard;
        let args = match &op.task {
            Task::Run => step.step.args.get(op.request.args),
            Task::Apply(operation) => {
                let output = self.apply(participant, op, operation, (&ctx, minds_eviction))?;
                self.budget.check_time(wire.now_ns());
                return Ok(OpResult::Output(output));
            }
            Task::FindReady { key, skipped } => return Ok(self.find_ready(key, skipped, now_ms)),
            Task::CheckPrimary(epochs) => return self.check_primary(from, &op.request, epochs),
        };
        let decoded = Spec::of(args).and_then(|spec| Ok((spec, spec.decode(args)?)));
        let (spec, command) = &decoded.map_err(|_| Stop::Failed(UNKNOWN.into()))?;
        // The coordinator cannot keep more, so further reads would only cost time and buffers.
        if spec.flags.contains(flags::READONLY) {
            let fits = ctx.result_limit.budget().check(step.reply_bytes);
            fits.map_err(|over| Stop::Failed(over.to_string().into()))?;
        }
        if !self.has_room_for(args) {
            return Err(Stop::Paused);
        }
        if let Command::MGet { keys } = command
            && keys.len() > 1
            && !participant.speaks_commands
            && self.are_long(op.request.caller.db, keys, now_ms)
        {
            return Ok(OpResult::LongValues);
        }
        // A script's calls are part of its time.
        let is_timed = step.step.ops.len() > 1 || op.is_timed || op.request.caller.reports_cost;
        let began_ns = if is_timed { wire.now_ns() } else { 0 };
        let mut bytes = Vec::new();
        let mut out = Encoder::new(&mut bytes, op.request.caller.proto);
        let value = match self.run_data_command(
            participant,
            op,
            (spec, command),
            (&ctx, minds_eviction),
            &mut out,
        )? {
            Some(value) => value,
            // Unlike other commands on a whole shard, it has an effect that belongs to the commit.
            None if matches!(command, Command::SwapDb { .. }) => {
                self.participants().activate(participant);
                admin::run_on_every_shard(self, &op.request.caller, command, &mut out);
                self.participants().deactivate(participant);
                None
            }
            None => {
                self.run_shard_command(
                    from,
                    &op.request,
                    command,
                    (&ctx, &mut step.sweep),
                    &mut out,
                    wire,
                )?;
                None
            }
        };
        let took_ns = if is_timed {
            self.op_took(
                began_ns,
                op,
                participant.is_registered || participant.speaks_commands || from != self.id,
                wire,
            )
        } else {
            0
        };
        let is_copied = !self.routes.is_local(from);
        step.reply_bytes +=
            bytes.len() + value.as_ref().filter(|_| is_copied).map_or(0, |it| it.value.len());
        self.budget.add_output(bytes.len());
        self.budget.record_codec_time(self.engine.codec_ns());
        Ok(OpResult::Reply { bytes, value, took_ns })
    }

    /// Applies a part of a multi-key command.
    fn apply(
        &mut self,
        participant: &mut Participant,
        op: &Op,
        operation: &Operation<'_>,
        (ctx, minds_eviction): (&ExecContext, bool),
    ) -> Result<Result<Output, Failure>, Stop> {
        let (Operation { db, key, .. }, caller) = (operation, op.request.caller);
        if !self.has_room(operation.stored_len()) {
            return Err(Stop::Paused);
        }
        let journal = participant.journal();
        if minds_eviction
            && journal.has_evictions()
            && journal.was_evicted(self.engine.effects().databases.store(*db), key)
        {
            return Err(Stop::Evicted);
        }
        if self.replication.is_enabled() {
            self.participants().activate(participant);
            let admitted = self.may_apply(&op.request, op.spec, operation.writes());
            self.participants().deactivate(participant);
            admitted.map_err(Stop::Unavailable)?;
            if caller.consistency.is_some() || !self.has_latest(op.request.slot, key) {
                participant.doubtful.push(group_of(op.request.slot));
            }
        }
        if operation.writes() {
            participant.undo.save_key(&self.engine, *db, key);
        }
        if let Some(spec) = op.spec {
            self.observe(op.client_shard, &caller, spec, None, [&key[..]].into_iter());
        }
        let run = |engine: &mut Engine| operation.apply(engine, ctx, caller.proto);
        let lacks_memory =
            |it: &Result<_, Failure>| it.as_ref().is_err_and(|it| it.starts_with("OOM"));
        Ok(self.run_journaled(
            participant,
            (operation.writes(), operation.writes()),
            run,
            lacks_memory,
        ))
    }

    /// Runs a command on data. `None` if it is of another kind.
    fn run_data_command(
        &mut self,
        participant: &mut Participant,
        op: &Op,
        (spec, command): (&'static Spec, &Command<'_>),
        (ctx, minds_eviction): (&ExecContext, bool),
        out: &mut Encoder<'_>,
    ) -> Result<Option<Option<data::ZeroCopyValue>>, Stop> {
        let (caller, writes) = (op.request.caller, spec.flags.contains(flags::WRITE));
        if let Command::Eval { .. } = command {
            return Err(Stop::Failed(UNKNOWN.into()));
        }
        let journal = participant.journal();
        if minds_eviction
            && journal.has_evictions()
            && keys_of(command).any(|key| {
                journal.was_evicted(self.engine.effects().databases.store(caller.db), key)
            })
        {
            return Err(Stop::Evicted);
        }
        if self.replication.is_enabled() {
            self.participants().activate(participant);
            let admitted = self.may_run(&op.request, (spec, command));
            self.participants().deactivate(participant);
            admitted.map_err(Stop::Unavailable)?;
            participant.doubtful.extend(self.doubtful_groups(&op.request, command));
        }
        if writes {
            participant.undo.save(&self.engine, command, caller.db);
        }
        self.observe(op.client_shard, &caller, spec, Some(command), keys_of(command));
        let run = |engine: &mut Engine| {
            out.bytes().clear();
            let ran = data::run(engine, command, None, caller.db, ctx, out);
            (ran, out.written_from(0).starts_with(b"-OOM"))
        };
        let may_expire = writes && matches!(command.route(), Route::Key(_));
        Ok(self.run_journaled(participant, (writes, may_expire), run, |it| it.1).0)
    }

    /// Runs an operation with its effects going to its transaction's journal. The transaction was
    /// admitted, so it may exceed the memory limit.
    fn run_journaled<R>(
        &mut self,
        participant: &mut Participant,
        (writes, may_expire): (bool, bool),
        mut run: impl FnMut(&mut Engine) -> R,
        lacks_memory: impl Fn(&R) -> bool,
    ) -> R {
        let groups_before = participant.journal().changed_groups().count();
        participant.journal_mut().may_expire = may_expire;
        self.participants().activate(participant);
        let may_overdraw = writes
            && (self.engine.policy().can_reject_writes() || self.replication.is_enabled())
            // One that cannot be rolled back is refused from here on.
            && participant.overdraft_bytes <= self.overdraft_bytes_max();
        let within_limit =
            (!(may_overdraw && self.engine.is_full())).then(|| run(&mut self.engine));
        let result =
            within_limit.filter(|it| !(may_overdraw && lacks_memory(it))).unwrap_or_else(|| {
                let before = self.engine.accounted_bytes();
                let result = self.engine.without_memory_limit(run);
                participant.overdraft_bytes += self.engine.accounted_bytes().saturating_sub(before);
                result
            });
        self.participants().deactivate(participant);
        self.engine.effects_mut().readers.set_writer(None);
        // A replica must not be sent items that may be rolled back.
        for group in participant.journal().changed_groups().skip(groups_before) {
            self.step(group, |replica, _, _| replica.hold_back(true));
        }
        result
    }

    /// Whether a part of a multi-key command may read or change its key here and now.
    fn may_apply(
        &mut self,
        request: &Request,
        spec: Option<&Spec>,
        writes: bool,
    ) -> Result<(), Unavailable> {
        let (group, level) = (group_of(request.slot), self.level_of(request));
        match spec {
            _ if !writes => self.serves(request.slot).then_some(()).ok_or(Unavailable::Retry),
            Some(spec) => self.may_write_group(spec, group, level),
            None => self.may_change_group(group, level),
        }
    }

    /// Whether the values of these keys are too long for one operation.
    fn are_long(&mut self, db: u8, keys: &Keys<'_>, now_ms: u64) -> bool {
        let Stats { live_bytes, items, .. } = self.engine.stats();
        let usual_bytes = (live_bytes / items.max(1)) as usize * keys.len();
        (data::has_long_values(&self.engine) || usual_bytes > VALUE_BYTES_PER_OP_MAX)
            && data::value_lengths(&mut self.engine, keys, db, now_ms).1 > VALUE_BYTES_PER_OP_MAX
    }

    /// Runs a command that concerns this shard as a whole.
    fn run_shard_command(
        &mut self,
        from: u16,
        request: &Request,
        command: &Command<'_>,
        (ctx, sweep): (&ExecContext, &mut Option<Box<Sweep>>),
        out: &mut Encoder<'_>,
        wire: &impl Wire,
    ) -> Result<(), Stop> {
        match command {
            Command::Keys { .. } | Command::KeyTree(_) => {
                let found = || Found::begin(command).expect("it looks at every key");
                let mut current = sweep
                    .take()
                    .unwrap_or_else(|| Box::new(Sweep { cursor: Cursor(0), found: found() }));
                if !self.sweep(&mut current, request.caller.db, ctx.now_ms, out, wire) {
                    *sweep = Some(current);
                    return Err(Stop::Paused);
                }
            }
            Command::Watch { keys } => {
                let all = keys
                    .iter()
                    .all(|(key, _)| self.begin_to_watch(&request.caller, key, ctx.now_ms));
                if all { out.ok() } else { out.error(WATCHED_MUCH) }
            }
            Command::Scan(scan) => self.scan(&request.caller, scan, ctx, out),
            Command::Publish { topic, channel, .. } => {
                out.integer(self.count_subscribers(*topic, channel) as i64);
            }
            Command::Wait { replicas, timeout_ms } => {
                self.wait_for_copies(from, request, *replicas, *timeout_ms);
                return Err(Stop::Deferred);
            }
            _ => admin::run_on_every_shard(self, &request.caller, command, out),
        }
        Ok(())
    }

    /// Continues a sweep for a part of the time slice. Returns whether it has written its reply.
    fn sweep(
        &mut self,
        sweep: &mut Sweep,
        db: u8,
        now_ms: u64,
        out: &mut Encoder<'_>,
        wire: &impl Wire,
    ) -> bool {
        for _ in 0..SWEEP_STEPS_PER_TURN_MAX {
            let mut visit =
                |key: &[u8], item: &Item<'_>, bytes| sweep.found.visit(key, item, bytes);
            let next = self.engine.scan(db, sweep.cursor, SCAN_STEP_ITEMS_MAX, now_ms, &mut visit);
            match (&sweep.found, next) {
                (found, _) if found.held_bytes() > self.keys_bytes_max() => {
                    out.error(if let Found::Tree(_) = found {
                        TREE_TOO_LARGE
                    } else {
                        TOO_MANY_KEYS
                    });
                }
                (found, None) => found.answer(now_ms, out),
                (_, Some(next)) => {
                    sweep.cursor = next;
                    self.budget.check_time(wire.now_ns());
                    if self.budget.slice_expired() {
                        break;
                    }
                    continue;
                }
            }
            return true;
        }
        false
    }

    /// Starts to watch a key for a client; false if there is no memory for that.
    fn begin_to_watch(&mut self, caller: &Caller, bytes: &[u8], now_ms: u64) -> bool {
        let key = self.engine.hasher().key(caller.db, slot(bytes), bytes);
        let found = self.engine.peek(&key, now_ms).map(|item| item.expires_at_ms);
        let bytes_max = self.table_bytes_max();
        let watch = &mut self.engine.effects_mut().watch;
        watch.watch(caller.client, (caller.db, key.slot, bytes), found, bytes_max)
    }

    /// Writes a page of this shard's keys. If it was asked for a slot, the page ends at the first
    /// slot of another shard, and its cursor means the same everywhere.
    pub(super) fn scan(
        &mut self,
        caller: &Caller,
        scan: &Scan<'_>,
        ctx: &ExecContext,
        out: &mut Encoder<'_>,
    ) {
        let from = Cursor(scan.cursor & CURSOR_MASK);
        let mut page = data::scan_page(&mut self.engine, scan, from, caller.db, ctx);
        let next = if scan.slot.is_some() {
            let end = self.routes.end_of_run(from.slot().min(SLOT_COUNT - 1));
            page.keys.retain(|key| usize::from(slot(key)) < end);
            let next = page.next.map_or(Cursor::at(end), |next| next.min(Cursor::at(end)));
            if next.slot() < SLOT_COUNT { next.0 } else { 0 }
        } else {
            // An old release expects the shard's index among all above the cursor.
            let shards = self.routes.within(caller.scope, &self.id);
            let at = shards.iter().position(|shard| *shard == self.id).unwrap_or(0) as u64;
            match page.next {
                Some(cursor) => (at << CURSOR_BITS) | cursor.0,
                None if at + 1 < shards.len() as u64 => (at + 1) << CURSOR_BITS,
                None => 0,
            }
        };
        out.array(2);
        out.bulk_str(&next.to_string());
        out.array(page.keys.len());
        page.keys.iter().for_each(|key| out.bulk(key));
    }

    /// Answers whether this shard is the primary of exactly these groups, in these epochs.
    fn check_primary(
        &mut self,
        from: u16,
        request: &Request,
        epochs: &[(u16, u32)],
    ) -> Result<OpResult, Stop> {
        if !self.replication.primary_epochs().eq(epochs.iter().copied()) {
            return Err(Stop::Failed(PRIMARY_CHANGED.into()));
        }
        let replies = &mut self.mail.outbox[usize::from(from)].reply_bytes;
        let start = replies.len();
        Encoder::new(replies, request.caller.proto).ok();
        // A flush that finds nothing must still wait for an earlier one that too few replicas have.
        let groups = epochs.iter().map(|(group, _)| *group);
        let doubtful = |shard: &Self| groups.filter(|group| !shard.is_settled(*group)).collect();
        let acks = self.acknowledgements(request, doubtful);
        self.reply_after(&acks, from, request, start, None);
        Err(Stop::Deferred)
    }

    /// Prepares the consumers of effects for a command, and tracks the keys that it reads.
    #[inline]
    pub(super) fn observe<'a>(
        &mut self,
        client_shard: u16,
        caller: &Caller,
        spec: &'static Spec,
        command: Option<&Command<'_>>,
        keys: impl Iterator<Item = &'a [u8]>,
    ) {
        let reader = Reader { shard: client_shard, client: caller.client };
        if caller.tracks && spec.flags.contains(flags::READONLY) {
            self.remember_reader(reader, keys);
        }
        let effects = self.engine.effects_mut();
        if effects.events.classes.is_enabled() {
            effects.events.begin(spec, command);
        }
        effects.readers.set_writer(caller.no_loop.then_some(reader));
    }
}

/// The keys by which a command is routed.
pub(super) fn keys_of<'a>(command: &Command<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let (one, many) = match command.route() {
        Route::Key(key) => (Some(key), None),
        Route::Keys(keys) => (None, Some(keys)),
        _ => (None, None),
    };
    one.into_iter().chain(many.into_iter().flat_map(|keys| keys.iter().map(|(key, _)| key)))
}
