//! Requests on the shard that has their keys, whoever has sent them.

use velodrome_data::{self as data, ExecContext, ZeroCopyValue};
use velodrome_engine::Key;
use velodrome_metrics::Metrics;
use velodrome_protocol::command::{Command, Route, Spec, flags};
use velodrome_protocol::resp::{Args, ArgumentBuffer, Encoder};
use velodrome_transactions::{Call, Position};

use crate::cluster::replication::Unavailable;
use crate::limits::CHUNK_BYTES;
use crate::mail::batch::Request;
use crate::request::inline_transaction::Reach;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::budget::TurnBudget;
use crate::shard::consumers::Engine;
use crate::transaction::job::{Job, keys_of, locks_of, mode_of};
use crate::transaction::participant::LockWaiter;
use crate::transaction::table::{Recipient, Start};

pub(super) const LINK_FLOODED: &str =
    "TRYAGAIN Too many large replies are in transit to another node; pipeline fewer of them";

pub(super) const UNKNOWN: &str = "ERR this command involves a node whose older release lacks it: finish \
                       the rolling upgrade first";

/// What it takes to run a command that has no undo log.
pub(super) struct Executor<'s> {
    engine: &'s mut Engine,
    budget: &'s mut TurnBudget,
    metrics: &'s mut Metrics,
    spec: &'static Spec,
    command: &'s Command<'s>,
    db: u8,
    ctx: &'s ExecContext,
    /// It is part of an `EXEC` that has been admitted.
    is_admitted: bool,
}

impl Executor<'_> {
    /// Lets the command exceed the memory limit, because it is part of an admitted transaction.
    #[inline(always)]
    pub(super) fn admitted(self) -> Self {
        Self { is_admitted: true, ..self }
    }

    /// Runs the command, and counts how much it has produced and whether it has failed.
    #[inline(always)]
    pub(super) fn run(
        &mut self,
        out: &mut Encoder<'_>,
        command: impl FnOnce(&mut Engine, &mut Encoder<'_>) -> Option<ZeroCopyValue>,
    ) -> Option<ZeroCopyValue> {
        let start = out.written_len();
        let mut value = command(self.engine, out);
        if out.written_from(start).starts_with(b"-") {
            value = self.failed(start, out);
        }
        let len = out.written_len() - start;
        self.metrics.reply_bytes = len + value.as_ref().map_or(0, |tail| tail.value.len());
        self.budget.add_output(len);
        self.budget.record_codec_time(self.engine.codec_ns());
        value
    }

    /// As in Redis, a command without the flag `denyoom` is never refused for lack of memory, so
    /// that a full node can be drained.
    #[cold]
    fn failed(&mut self, start: usize, out: &mut Encoder<'_>) -> Option<ZeroCopyValue> {
        let Self { spec, command, db, ctx, .. } = *self;
        let mut value = None;
        if data::is_out_of_memory(&out.written_from(start)[1..])
            && (self.is_admitted || !spec.flags.contains(flags::DENYOOM))
        {
            out.bytes().truncate(start);
            let run = |engine: &mut Engine| data::run(engine, command, None, db, ctx, out);
            value = self.engine.without_memory_limit(run).flatten();
        }
        self.metrics.calls.record_reply(spec, out.written_from(start));
        value
    }
}

impl Shard {
    #[inline(always)]
    pub(super) fn executor<'s>(
        &'s mut self,
        spec: &'static Spec,
        command: &'s Command<'s>,
        db: u8,
        ctx: &'s ExecContext,
    ) -> Executor<'s> {
        let (engine, budget) = (&mut self.store.engine, &mut self.env.budget);
        Executor {
            engine,
            budget,
            metrics: &mut self.env.metrics,
            spec,
            command,
            db,
            ctx,
            is_admitted: false,
        }
    }

    /// Runs a forwarded request at the current position, or lets it wait for its locks. Either way
    /// the reply goes to `from`.
    #[inline]
    pub(crate) fn run_request(
        &mut self,
        from: u16,
        request: &Request,
        (spec, command): (&'static Spec, &Command<'_>),
        args: Args<'_>,
        key: Option<&Key<'_>>,
        wire: &mut impl Wire,
    ) {
        let position = self.env.mail.order.current();
        let is_simple = key.is_some() && spec.routes_by_key && !data::may_be_long(command);
        let locks = &mut self.store.participants().locks;
        if is_simple && locks.is_idle() {
            locks.record(request.slot, mode_of(spec), position);
        } else if !self.admit_request(from, request, (spec, command), args, wire) {
            return;
        }
        self.run_admitted(from, request, (spec, command), args, key);
        if self.store.engine.effects().waiters.is_touched() {
            self.serve_touched(Start::At(position), wire);
        }
    }

    /// Returns true if a request may run now. Otherwise it waits for its locks, has become a
    /// transaction, or has its reply.
    #[inline(never)]
    fn admit_request(
        &mut self,
        from: u16,
        request: &Request,
        (spec, command): (&'static Spec, &Command<'_>),
        args: Args<'_>,
        wire: &mut impl Wire,
    ) -> bool {
        let position = self.env.mail.order.current();
        if matches!(command, Command::Eval { .. })
            && let Ok(reply) = self.run_transaction_inline(
                request.caller,
                &Call::of_client(spec, command, args),
                Reach::Shard,
            )
        {
            self.env.answer(from, request.ticket, request.caller.proto, |out| {
                out.encoded(&reply.bytes)
            });
            if self.store.engine.effects().waiters.is_touched() {
                self.serve_touched(Start::At(position), wire);
            }
            return false;
        }
        let wanted = locks_of(spec, command);
        let locks = &self.store.participants().locks;
        let is_unlocked = locks.admits(&wanted, |filter| filter.allows(spec, command));
        // In a cluster, an earlier request that waits for its locks may yet have to be retried. Scripts
        // have none before them.
        let may_begin = is_unlocked
            || !self.store.replication.is_enabled()
            || matches!(command, Command::Eval { .. });
        if may_begin
            && self.transact_request((from, position), request, (spec, command), args, wire)
        {
            return false;
        }
        let participants = self.store.participants();
        if is_unlocked {
            participants.locks.record_set(&wanted, position);
            return true;
        }
        if self.env.routes.is_local(from) {
            self.env.node_state.lock_waiters.add(from, 1);
        }
        let waiter =
            LockWaiter::Request { from, request: *request, args: ArgumentBuffer::of(args) };
        let granted = participants.locks.acquire(position, wanted, waiter);
        assert!(granted.is_none(), "a request at the newest position waits for all that conflict");
        self.env.metrics.runs_elsewhere = true;
        false
    }

    /// Runs a request as a transaction at `position` if it needs one, and returns whether it does.
    pub(super) fn transact_request(
        &mut self,
        (from, position): (u16, Position),
        request: &Request,
        (spec, command): (&'static Spec, &Command<'_>),
        args: Args<'_>,
        wire: &mut impl Wire,
    ) -> bool {
        let is_multi_key =
            matches!(command.route(), Route::Keys(_)) && command.block_ms().is_none();
        let needs_transaction = matches!(command, Command::Eval { .. })
            || is_multi_key && self.store.needs_admission(spec, args)
            || self.is_long(command, request.caller.db)
                // A replica runs no transactions, and a request that must be retried keeps its order.
                && self.env.serves(request.slot)
                && self.may_run(request, (spec, command)).is_ok();
        if !needs_transaction {
            return false;
        }
        if keys_of(command).next().is_some() && !self.env.serves(request.slot)
            || self.worker.forwarding.must_queue(from, request)
        {
            self.worker.queue_retry(&mut self.env, from, request, spec, args);
            return true;
        }
        if self.store.replication.is_enabled() {
            self.worker.forwarding.begin_transaction_of(from, request);
        }
        let work = self.work_of(spec, args);
        let job = Job { work, caller: request.caller, client_shard: from, user: None };
        let recipient = Recipient::Shard { from, request: *request };
        self.transact_for(recipient, job, Start::At(position), wire);
        true
    }

    /// Answers another shard's request with an error.
    pub(crate) fn answer_error(&mut self, from: u16, request: &Request, spec: &Spec, text: &str) {
        self.env.metrics.calls.failed(spec, text.as_bytes());
        self.env.answer(from, request.ticket, request.caller.proto, |out| out.error(text));
    }

    /// Answers a request of a later release, whose command or options this one lacks.
    #[cold]
    pub(crate) fn answer_unknown(&mut self, from: u16, request: &Request) {
        self.env.metrics.calls.rejected(None, UNKNOWN);
        self.env.answer(from, request.ticket, request.caller.proto, |out| out.error(UNKNOWN));
    }

    /// Runs a request whose slots are free; `key` is its key if it was prefetched.
    pub(crate) fn run_admitted(
        &mut self,
        from: u16,
        request: &Request,
        (spec, command): (&'static Spec, &Command<'_>),
        args: Args<'_>,
        key: Option<&Key<'_>>,
    ) {
        if self.worker.forwarding.must_queue(from, request) {
            return self.worker.queue_retry(&mut self.env, from, request, spec, args);
        }
        match self.may_run(request, (spec, command)) {
            Ok(()) => {}
            Err(Unavailable::Retry) => {
                return self.worker.queue_retry(&mut self.env, from, request, spec, args);
            }
            Err(Unavailable::Error(text)) => return self.answer_error(from, request, spec, text),
        }
        let caller = request.caller;
        if self.env.config.keyspace_events.is_enabled() || caller.tracks || caller.no_loop {
            return self.run_observed(from, request, (spec, command), key);
        }
        self.run_now(from, request, (spec, command), key);
    }

    /// Runs a command that others hear of, or whose client wants to hear when what it reads changes.
    #[cold]
    fn run_observed(
        &mut self,
        from: u16,
        request: &Request,
        (spec, command): (&'static Spec, &Command<'_>),
        key: Option<&Key<'_>>,
    ) {
        self.store.observe(&self.env, from, &request.caller, spec, Some(command), keys_of(command));
        self.run_now(from, request, (spec, command), key);
        self.store.engine.effects_mut().readers.set_writer(None);
    }

    #[inline]
    fn run_now(
        &mut self,
        from: u16,
        request: &Request,
        (spec, command): (&'static Spec, &Command<'_>),
        key: Option<&Key<'_>>,
    ) {
        let (ctx, db) = (&self.env.context_of(&request.caller), request.caller.db);
        let replies = &mut self.env.mail.outbox[from].reply_bytes;
        let start = replies.len();
        let mut out = Encoder::new(replies, request.caller.proto);
        let (engine, budget, metrics) =
            (&mut self.store.engine, &mut self.env.budget, &mut self.env.metrics);
        let mut is_data_command = true;
        let tail = Executor { engine, budget, metrics, spec, command, db, ctx, is_admitted: false }
            .run(&mut out, |engine, out| {
                let ran = data::run(engine, command, key, db, ctx, out);
                is_data_command = ran.is_some();
                ran.flatten()
            });
        if !is_data_command {
            return self.scan_slot(from, request, command);
        }
        if (tail.is_some() || out.written_len() - start >= CHUNK_BYTES)
            && !self.env.routes.is_local(from)
        {
            return self.finish_long_remote(from, request, (spec, command), start, tail);
        }
        self.store.finish(&mut self.env, from, request, command, start, tail);
    }

    /// SCAN with a slot, the only forwarded request that needs the shard's routes.
    #[cold]
    fn scan_slot(&mut self, from: u16, request: &Request, command: &Command<'_>) {
        let Command::Scan(scan) = command else { return self.answer_unknown(from, request) };
        let (mut page, caller) = (Vec::new(), &request.caller);
        self.store.scan(
            &self.env,
            caller,
            scan,
            &self.env.context_of(caller),
            &mut Encoder::new(&mut page, caller.proto),
        );
        self.env.answer(from, request.ticket, caller.proto, |out| out.encoded(&page));
    }

    /// Ends a request of another node whose reply is long. All of it is copied into the link, so a read is refused
    /// if the links are too far behind.
    #[cold]
    fn finish_long_remote(
        &mut self,
        from: u16,
        request: &Request,
        (spec, command): (&'static Spec, &Command<'_>),
        start: usize,
        tail: Option<ZeroCopyValue>,
    ) {
        self.env.budget.add_output(tail.as_ref().map_or(0, |tail| tail.value.len()));
        if self.env.is_flood(self.env.links.lanes_bytes) && spec.flags.contains(flags::READONLY) {
            self.env.mail.outbox[from].reply_bytes.truncate(start);
            return self.answer_error(from, request, spec, LINK_FLOODED);
        }
        self.store.finish(&mut self.env, from, request, command, start, tail);
    }
}
