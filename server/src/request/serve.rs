//! Requests on the shard that has their keys, whoever has sent them.

use velodrome_data::{self as data, ZeroCopyValue};
use velodrome_engine::Key;
use velodrome_metrics::calls::Calls;
use velodrome_protocol::command::{Command, Route, Spec, flags};
use velodrome_protocol::resp::{Args, Encoder};

use crate::cluster::replication::Unavailable;
use crate::limits::CHUNK_BYTES;
use crate::mail::argument_buffer::ArgumentBuffer;
use crate::mail::batch::{Caller, Request, SlotSet, Ticket};
use crate::request::batches::CROWDED;
use crate::request::gates::slots_of;
use crate::shard::budget::TurnBudget;
use crate::shard::{Engine, Shard};
use crate::tracking::Reader;
use crate::transaction::holds::{WaitersFull, Who};
use crate::transaction::work::Work;

/// The reply to a part of a transaction whose keys have just moved.
pub(crate) const MOVES: &str =
    "TRYAGAIN The keys of the transaction are moving to another node; try again";

const LINK_FLOODED: &str =
    "TRYAGAIN Too many large replies are in transit to another node; pipeline fewer of them";

const UNKNOWN: &str = "ERR this command involves a node whose older release lacks it: finish \
                       the rolling upgrade first";

const WATCHED_MUCH: &str = "ERR too many watched keys for client-memory-max; EXEC or UNWATCH";

/// What it takes to run a command on data.
pub(super) struct Executor<'s> {
    engine: &'s mut Engine,
    flow: &'s mut TurnBudget,
    calls: &'s mut Calls,
    /// The command under which an error is counted.
    counted: Option<&'static Spec>,
}

impl Executor<'_> {
    /// Runs a command, and counts how much it has produced and whether it has failed.
    #[inline(always)]
    pub(super) fn run<R>(
        &mut self,
        out: &mut Encoder<'_>,
        command: impl FnOnce(&mut Engine, &mut Encoder<'_>) -> R,
    ) -> R {
        let start = out.written_len();
        let ran = command(self.engine, out);
        self.flow.add_output(out.written_len() - start);
        self.flow.record_codec_time(self.engine.codec_ns());
        if let Some(spec) = self.counted {
            self.calls.record_reply(spec, out.written_from(start));
        }
        ran
    }
}

impl Shard {
    #[inline(always)]
    pub(super) fn executor(&mut self, counted: Option<&'static Spec>) -> Executor<'_> {
        let Self { engine, budget: flow, metrics, .. } = self;
        Executor { engine, flow, calls: &mut metrics.calls, counted }
    }

    /// Runs a request, or lets it wait for its slots. Either way the answer goes to `from`.
    pub(crate) fn run_request(
        &mut self,
        from: u16,
        request: &Request,
        (spec, command): (&'static Spec, &Command<'_>),
        args: Args<'_>,
        key: Option<&Key<'_>>,
    ) {
        let holds = &self.transactions.holds;
        if !holds.idle()
            && let Some(slots) = slots_of(command, request.slot)
            && !holds.admits(Who::Command, &slots)
            && !holds.admits_beside(&slots, Work::filter, |filter| filter.allows(spec, command))
        {
            return self.request_waits(from, request, spec, args, slots);
        }
        self.run_admitted(from, request, (spec, command), args, key);
    }

    fn request_waits(
        &mut self,
        from: u16,
        request: &Request,
        spec: &Spec,
        args: Args<'_>,
        slots: SlotSet,
    ) {
        let work = Work::Request { from, request: *request, args: ArgumentBuffer::of(args) };
        if self.transactions.holds.wait(Who::Command, slots, work) == Err(WaitersFull) {
            self.answer_error(from, request, spec, CROWDED);
        }
    }

    /// Answers another shard's request with an error.
    pub(crate) fn answer_error(&mut self, from: u16, request: &Request, spec: &Spec, text: &str) {
        self.metrics.calls.failed(spec, text.as_bytes());
        self.answer(from, request.ticket, request.caller.proto, |out| out.error(text));
    }

    /// Answers a request of a later release, whose command or options this one lacks.
    #[cold]
    pub(crate) fn answer_unknown(&mut self, from: u16, request: &Request) {
        self.metrics.calls.rejected(None, UNKNOWN);
        self.answer(from, request.ticket, request.caller.proto, |out| out.error(UNKNOWN));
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
        let caller = request.caller;
        match self.may_run(request, (spec, command)) {
            Ok(()) => {}
            Err(Unavailable::Retry)
                if matches!(request.ticket, Ticket::Reply { .. })
                    || matches!(command, Command::Scan(_)) =>
            {
                return self.detour(from, request, spec, args);
            }
            Err(Unavailable::Retry) => return self.answer_error(from, request, spec, MOVES),
            Err(Unavailable::Error(text)) => return self.answer_error(from, request, spec, text),
        }
        if let Command::Eval { .. } = command {
            self.evaluate(from, request, (spec, command), args);
            return;
        }
        if let Command::Watch { keys } = command {
            let all = keys.iter().all(|(key, _)| self.begin_to_watch(&caller, request.slot, key));
            return self.answer(from, request.ticket, caller.proto, |out| {
                if all { out.ok() } else { out.error(WATCHED_MUCH) }
            });
        }
        if self.config.keyspace_events.is_enabled() || caller.tracks || caller.no_loop {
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
        let Caller { client, tracks, no_loop, .. } = request.caller;
        let reader = Reader { shard: from, client };
        if tracks && spec.flags.contains(flags::READONLY) {
            match command.route() {
                Route::Key(key) => self.remember_reader(reader, [key].into_iter()),
                Route::Keys(keys) => self.remember_reader(reader, keys.iter().map(|(key, _)| key)),
                _ => {}
            }
        }
        let effects = self.engine.effects_mut();
        effects.events.begin(spec, Some(command));
        effects.readers.set_writer(no_loop.then_some(reader));
        self.run_now(from, request, (spec, command), key);
        self.engine.effects_mut().readers.set_writer(None);
    }

    #[inline]
    fn run_now(
        &mut self,
        from: u16,
        request: &Request,
        (spec, command): (&'static Spec, &Command<'_>),
        key: Option<&Key<'_>>,
    ) {
        let caller = request.caller;
        let moment = self.moment_of(&caller);
        let parcel = &mut self.mail.outbox[usize::from(from)];
        let start = parcel.reply_bytes.len();
        let mut out = Encoder::new(&mut parcel.reply_bytes, caller.proto);
        // Errors of a part are counted once, with the whole reply.
        let counted = matches!(request.ticket, Ticket::Reply { .. }).then_some(spec);
        let (engine, flow, calls) = (&mut self.engine, &mut self.budget, &mut self.metrics.calls);
        let ran = Executor { engine, flow, calls, counted }
            .run(&mut out, |engine, out| data::run(engine, command, key, caller.db, &moment, out));
        let Some(tail) = ran else { return self.run_on_shard(from, request, command) };
        if (tail.is_some() || out.written_len() - start >= CHUNK_BYTES)
            && !self.routes.is_local(from)
        {
            return self.finish_long_remote(from, request, (spec, command), start, tail);
        }
        self.finish(from, request, Some(command), start, tail);
    }

    /// Ends a request of another node whose answer is long. All of it is copied into the link, so a read is refused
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
        self.budget.add_output(tail.as_ref().map_or(0, |tail| tail.value.len()));
        // The parts of a transaction have their own limit, and one ticket may stand for several of them.
        let is_whole = matches!(request.ticket, Ticket::Reply { .. });
        if is_whole && self.is_flood(self.links.lanes_bytes) && spec.flags.contains(flags::READONLY)
        {
            self.mail.outbox[usize::from(from)].reply_bytes.truncate(start);
            return self.answer_error(from, request, spec, LINK_FLOODED);
        }
        self.finish(from, request, Some(command), start, tail);
    }

    /// Starts to watch a key for a client; false if that is impossible.
    fn begin_to_watch(&mut self, caller: &Caller, slot: u16, bytes: &[u8]) -> bool {
        let key = self.engine.hasher().key(caller.db, slot, bytes);
        let item = self.engine.peek(&key, self.ctx.now_ms);
        let found = item.map(|item| item.expires_at_ms);
        let bytes_max = self.table_bytes_max();
        let watch = &mut self.engine.effects_mut().watch;
        watch.watch(caller.client, (caller.db, slot, bytes), found, bytes_max)
    }
}
