//! Processes the input of a turn: requests are parsed, hashed and prefetched in batches, then run.
//!
//! A batch spans connections, so the cache misses of its index lookups overlap. Each connection's
//! requests run in order and exactly once. Whatever does not run in this turn stays in the session.
//! Complete requests are never copied.

use std::cell::Cell;

use velodrome_commands::Engines;
use velodrome_metrics::command_times::HEAVY_VALUE_BYTES;
use velodrome_net::{Chunk, ConnId};
use velodrome_protocol::command::Spec;
use velodrome_protocol::memcached::Framing;
use velodrome_protocol::resp::{ArgBuf, Parsed, RequestLimits};

use crate::limits::{
    ARGUMENTS_PER_BATCH_MAX, COMMANDS_PER_CONNECTION_PER_TURN_MAX, COMMANDS_PER_TURN_MAX,
    INPUT_BYTES_ALWAYS, LARGE_REQUEST_THROTTLE_MS, REQUESTS_PER_SHARD_MAX, VALUE_LEN_MIN,
};
use crate::mail::waiting::Reason;
use crate::session::Session;
use crate::session::input::Inbound;
use crate::session::output::cork_while_waiting;
use crate::session::parser::Parser;
use crate::session::received::{PartialRequest, Received};
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::client_memory::input_bytes_max;
use crate::shard::env::Env;
use crate::shard::latency::note_stall;
use crate::shard::loans::AcquiredStores;
use crate::shard::parsed::{ParsedRequest, PreparedRequest, recycle_vec};
use crate::shard::worker::backlog::Served;
use crate::shard::worker::memcached_login::parses_as_login;
use crate::shard::worker::slow_clients::enforce_output_limit;
use crate::shard::worker::users::log_in_by_certificate;

/// One connection's input for a turn.
#[derive(Debug)]
pub(crate) struct Input {
    conn: ConnId,
    due_ns: u64,
    bytes: Received,
    /// When its requests started waiting.
    since_ns: u64,
    /// Everything before this position has run. A cell, because the current requests borrow the
    /// bytes.
    executed_len: Cell<usize>,
    /// The parser's framing state at `executed_len`.
    framing: Cell<Framing>,
    /// Everything before this position has been parsed.
    parsed_len: usize,
    commands: usize,
    /// The bytes after `parsed_len` are not a complete request.
    incomplete: bool,
    /// No more of it is parsed in this turn.
    ended: bool,
}

/// Whether a batch of parsed requests is full. Requests that a turn has no time for are parsed
/// again in the next.
#[inline]
fn is_full(requests: &[ParsedRequest], requests_max: usize) -> bool {
    requests.len() == requests_max
        || requests.last().is_some_and(|request| request.spans.end >= ARGUMENTS_PER_BATCH_MAX)
}

/// Does what must precede a connection's next request.
#[cold]
fn prepare(env: &Env, session: &mut Session, wire: &mut impl Wire) {
    session.profile_mut().needs_preparation = false;
    if session.profile().is_encrypted && session.profile().certificate_names.is_none() {
        log_in_by_certificate(env, session, wire);
    }
    session.send_due_notice(wire);
}

impl Shard {
    /// Accepts what a connection sent. [`Shard::serve`] runs it in this turn.
    pub(crate) fn receive(
        &mut self,
        conn: ConnId,
        chunk: Chunk,
        inputs: &mut Vec<Input>,
        wire: &mut impl Wire,
    ) {
        let now_ms = self.env.ctx.now_ms;
        let poll = self.env.metrics.poll_times.latest;
        self.worker.clients_mut().input_bytes += chunk.len() as u64;
        let Some(session) = self.worker.session(conn) else { return };
        if session.profile().needs_preparation {
            prepare(&self.env, session, wire);
        }
        session.profile_mut().activity.total.input_bytes += chunk.len() as u64;
        if !session.replies().is_empty() {
            self.env.coalescing.skip_turn();
        }
        let inbound = session.inbound_mut();
        inbound.active_ms = now_ms;
        let received = inbound.input.map_or(&inbound.pending, |input| &inputs[input].bytes).len();
        if inbound.awaits_bytes && received > INPUT_BYTES_ALWAYS {
            self.throttle_large_request(conn, received, wire);
        }
        let Some(session) = self.worker.session(conn) else { return };
        let is_stalled = session.is_stalled();
        let inbound = session.inbound_mut();
        if let Some(input) = inbound.input {
            return inputs[input].bytes.append_chunk(&chunk);
        }
        if inbound.pending.is_empty() && !is_stalled {
            inbound.input = Some(inputs.len());
            return inputs.push(Input::new(conn, inbound, Received::Chunk(chunk), poll.since_ns));
        }
        inbound.pending.append(&chunk);
        self.add_pending(conn, inputs, wire);
    }

    /// Like [`Shard::receive`], for up to `len_max` bytes that are still in the socket. It takes them
    /// only if they continue an argument whose length has been parsed.
    #[inline(never)]
    pub(crate) fn read_argument(
        &mut self,
        conn: ConnId,
        len_max: usize,
        inputs: &mut Vec<Input>,
        wire: &mut impl Wire,
    ) {
        let Some(session) = self.worker.session(conn) else { return };
        let Inbound { awaits_bytes: true, input: None, ref pending, .. } = *session.inbound()
        else {
            return;
        };
        let received = pending.len();
        let partial = session.inbound().parser.partial_request();
        self.throttle_large_request(conn, received, wire);
        self.reserve_input(conn, partial.clone(), wire);
        let Some(session) = self.worker.session(conn) else { return };
        let inbound = session.inbound_mut();
        let len = inbound.pending.read_argument(partial, len_max, |to| wire.read(conn, to)) as u64;
        inbound.active_ms = self.env.ctx.now_ms;
        session.profile_mut().activity.total.input_bytes += len;
        self.worker.clients_mut().input_bytes += len;
        self.add_pending(conn, inputs, wire);
    }

    /// Adds a connection whose pending bytes have grown to this turn's inputs, unless it must wait.
    fn add_pending(&mut self, conn: ConnId, inputs: &mut Vec<Input>, wire: &mut impl Wire) {
        let poll = self.env.metrics.poll_times.latest;
        let Some(session) = self.worker.session(conn) else { return };
        let is_stalled = session.is_stalled();
        let inbound = session.inbound_mut();
        // A connection in the backlog keeps its position there.
        if !is_stalled && !inbound.in_backlog {
            inbound.input = Some(inputs.len());
            let pending = std::mem::take(&mut inbound.pending);
            return inputs.push(Input::new(conn, inbound, pending, poll.since_ns));
        }
        // Complete requests may have arrived.
        inbound.awaits_bytes = false;
        inbound.leftover.advance(0, inbound.pending.len(), poll);
        if is_stalled {
            note_stall(&self.env, &self.store, session);
        }
        self.recount(conn);
        self.pause_if_full(conn, wire);
    }

    /// Stops reading from a connection that has buffered more than its allowance.
    fn pause_if_full(&mut self, conn: ConnId, wire: &mut impl Wire) {
        let Some(session) = self.worker.session(conn) else { return };
        let Inbound { paused, awaits_bytes, ref pending, .. } = *session.inbound();
        if paused || awaits_bytes || pending.len() <= INPUT_BYTES_ALWAYS {
            return;
        }
        let allowance = self.allowance(wire);
        let Some(session) = self.worker.session(conn) else { return };
        if session.inbound().pending.len() > input_bytes_max(session, allowance) {
            session.inbound_mut().paused = true;
            wire.pause(conn);
        }
    }

    /// Runs the requests in `inputs` as far as this turn's budget allows. Returns how many
    /// connections it has reached.
    pub(crate) fn serve(&mut self, inputs: &mut Vec<Input>, wire: &mut impl Wire) -> usize {
        let received = inputs.len();
        if self.env.budget.review_slow_requests(self.env.mail.outstanding) {
            self.worker.resume(&mut self.env, |reason| reason == Reason::Shards);
        }
        self.take_backlog(inputs, wire);
        if inputs.is_empty() {
            return 0;
        }
        let is_contended =
            self.worker.clients_mut().backlog.begin_turn(inputs.len(), inputs.len() > received);
        if inputs.len() > received {
            // The turn may be too short for all. On a tie, the backlog goes before new input.
            inputs.rotate_left(received);
            inputs.sort_by_key(|input| input.due_ns);
        }
        let mut arguments = std::mem::take(&mut self.batch_buffers.arguments);
        let mut requests = std::mem::take(&mut self.batch_buffers.requests);
        let mut budget = COMMANDS_PER_TURN_MAX;
        let mut commands = 0;
        if self.served_other_shard {
            self.env.budget.begin_slice(wire.now_ns());
        }
        while budget > 0 && !self.env.budget.is_exhausted() && self.has_window() {
            arguments.clear();
            requests.clear();
            let batch_max = self.worker.clients().backlog.batch_len_max(commands).min(budget);
            self.parse(inputs, &mut arguments, &mut requests, batch_max, wire);
            if requests.is_empty() {
                break;
            }
            budget -= requests.len();
            let shared = self.batch_buffers.share_if_many(&mut arguments);
            let parsed = shared.as_deref().unwrap_or(&arguments);
            commands += self.execute(inputs, parsed, (&requests, is_contended), wire);
            self.batch_buffers.end_sharing();
            if is_full(&requests, batch_max) {
                self.env.budget.check_time(wire.now_ns());
            }
        }
        (self.batch_buffers.arguments, self.batch_buffers.requests) = (arguments, requests);
        let unreached = inputs.iter().rev().take_while(|input| input.executed_len.get() == 0);
        let connections = inputs.len() - unreached.count();
        let is_exhausted = self.env.budget.is_exhausted();
        self.worker.clients_mut().backlog.end_turn(Served { connections, commands, is_exhausted });
        inputs.drain(..).for_each(|input| self.keep_rest(input, wire));
        connections
    }

    /// Whether further requests may be sent to other shards. Those that wait for locks do not count,
    /// or their connections would hold up all others.
    fn has_window(&self) -> bool {
        let others = self.env.node_state.shard_count().max(2) - 1;
        let awaited = self.awaited();
        let window = self.env.budget.window().min(REQUESTS_PER_SHARD_MAX * others);
        awaited < window || awaited < window + self.env.node_state.lock_waiters.of(self.env.id)
    }

    /// Adds connections with requests left from an earlier turn.
    fn take_backlog(&mut self, inputs: &mut Vec<Input>, wire: &mut impl Wire) {
        let poll = self.env.metrics.poll_times.latest;
        let received = inputs.len();
        while let Some(conn) = self.worker.clients_mut().backlog.pop(inputs.len() - received) {
            let Some(session) = self.worker.session(conn) else { continue };
            let is_stalled = session.is_stalled();
            let inbound = session.inbound_mut();
            inbound.in_backlog = false;
            if is_stalled {
                continue;
            }
            if inbound.pending.is_empty() {
                self.resume_reading(conn, wire);
                continue;
            }
            inbound.input = Some(inputs.len());
            let pending = std::mem::take(&mut inbound.pending);
            let since_ns = inbound.leftover.since_ns(poll);
            inputs.push(Input::new(conn, inbound, pending, since_ns));
        }
    }

    fn parse(
        &mut self,
        inputs: &mut [Input],
        arguments: &mut ArgBuf,
        requests: &mut Vec<ParsedRequest>,
        requests_max: usize,
        wire: &mut impl Wire,
    ) {
        let allowance = self.allowance(wire);
        let bytes_per_reply =
            if allowance.is_tight { self.env.budget.mean_reply_bytes() } else { 0 };
        let authenticated =
            RequestLimits::authenticated(self.env.config.value_len_max.max(VALUE_LEN_MIN));
        let unauthenticated = RequestLimits::unauthenticated();
        for (index, input) in inputs.iter_mut().enumerate().filter(|(_, input)| !input.ended) {
            let Some(session) = self.worker.session(input.conn) else {
                input.ended = true;
                continue;
            };
            let expected_bytes = session.replies().len() * bytes_per_reply;
            let queued_bytes = session.replies().ready_bytes() + expected_bytes;
            session.inbound_mut().output_stalled =
                wire.unsent_bytes(input.conn) + queued_bytes > allowance.unsent_bytes;
            if session.inbound().output_stalled {
                wire.notify_when_sent(input.conn);
            }
            if session.is_stalled() {
                input.ended = true;
                continue;
            }
            // Before authentication requests run one at a time, because AUTH changes the limits for
            // the next one. Anything after a transaction that waits would be parsed for nothing.
            let (limits, one_at_a_time) = if session.may_log_in() {
                let rest = &input.bytes.as_slice()[input.parsed_len..];
                let is_login = parses_as_login(&self.env, session, rest, &authenticated);
                (if is_login { &unauthenticated } else { &authenticated }, true)
            } else {
                (&authenticated, std::mem::take(&mut session.pipeline_mut().ran_transaction))
            };
            let parser = &mut session.inbound_mut().parser;
            while !input.ended && input.parse_one(index, parser, arguments, requests, limits) {
                if is_full(requests, requests_max) {
                    return;
                }
                if one_at_a_time {
                    break;
                }
            }
        }
    }

    /// Runs a batch of requests, and returns how many have run. If connections compete, it measures their time.
    fn execute(
        &mut self,
        inputs: &mut [Input],
        arguments: &ArgBuf,
        (requests, is_contended): (&[ParsedRequest], bool),
        wire: &mut impl Wire,
    ) -> usize {
        let mut prepared = recycle_vec(std::mem::take(&mut self.batch_buffers.prepared));
        for run in requests.chunk_by(|one, next| one.input == next.input) {
            self.prepare(&inputs[run[0].input], arguments, run, &mut prepared);
        }
        match self.loans.may_borrow() {
            true => self.borrow_and_prefetch(&mut prepared),
            false => self.prefetch_own(&mut prepared),
        }
        if self.store.is_replicated() {
            self.prefetch_logs(&mut prepared);
        }
        let mut first = 0;
        let mut commands = 0;
        let mut clock_ns = is_contended.then(|| wire.now_ns());
        for run in requests.chunk_by(|one, next| one.input == next.input) {
            // At least one command runs, even if the time slice has expired.
            if first > 0 && self.env.budget.is_exhausted() {
                break;
            }
            let input = &inputs[run[0].input];
            let large_request = input.bytes.large_request();
            if let Some(large_request) = large_request {
                self.store.engine_mut().offer(large_request);
            }
            commands += self.execute_run(input, run, &prepared[first..], wire);
            if large_request.is_some() {
                self.store.engine_mut().end_offer();
            }
            if let Some(clock_ns) = &mut clock_ns
                && let Some(session) = self.worker.session(input.conn)
            {
                let began_ns = std::mem::replace(clock_ns, wire.now_ns());
                session.inbound_mut().used_ns += clock_ns.saturating_sub(began_ns);
            }
            first += run.len();
        }
        self.batch_buffers.prepared = recycle_vec(prepared);
        for input in inputs {
            input.ended |= input.executed_len.get() < input.parsed_len;
        }
        commands
    }

    /// Hashes and prefetches the keys of a batch that this shard owns.
    fn prefetch_own(&self, prepared: &mut [PreparedRequest<'_>]) {
        for (key, writes) in prepared.iter_mut().filter_map(PreparedRequest::access) {
            self.hash(key);
            key.local_key.inspect(|key| self.store.prefetch_slot(key.slot, writes));
        }
        self.store.engine().prefetch(prepared.iter().filter_map(PreparedRequest::hashed_key));
    }

    /// Borrows the stores that a batch needs, as far as they are free, and prefetches in all.
    #[inline(never)]
    fn borrow_and_prefetch(&mut self, prepared: &mut [PreparedRequest<'_>]) {
        for (key, writes) in prepared.iter_mut().filter_map(PreparedRequest::access) {
            if let Ok(store) = self.borrow(key.core) {
                store.prefetch_slot(key.slot, writes);
                key.local_key = Some(store.engine().hasher().key(key.db, key.slot, key.bytes));
            }
        }
        let Self { store, loans, env, .. } = self;
        let stores = AcquiredStores { own: store, loans, routes: &env.routes };
        stores.prefetch(prepared.iter().filter_map(PreparedRequest::hashed_key));
    }

    /// Prefetches what a batch uses of the replication logs.
    #[inline(never)]
    fn prefetch_logs(&self, prepared: &mut [PreparedRequest<'_>]) {
        let accesses = prepared.iter_mut().filter_map(PreparedRequest::access);
        let own = self.store.replication();
        let of_store = |shard| Some(self.acquired_store(shard)?.replication());
        own.prefetch(&self.env, accesses.map(|(key, writes)| (key.slot, writes)), of_store);
    }

    /// Finds the data that the requests of one connection will touch.
    fn prepare<'a>(
        &mut self,
        input: &'a Input,
        arguments: &'a ArgBuf,
        requests: &[ParsedRequest],
        prepared: &mut Vec<PreparedRequest<'a>>,
    ) {
        let db = self.worker.session(input.conn).map_or(0, |session| session.db());
        let bytes = input.bytes.as_slice();
        for request in requests {
            let args = arguments.args_in(&bytes[request.start..request.end], request.spans.clone());
            let spec = if args.is_empty() { None } else { Spec::lookup_valid(args) };
            let key = spec.and_then(|spec| spec.only_key(args)).map(|bytes| self.locate(db, bytes));
            prepared.push(PreparedRequest { args, spec, key });
        }
    }

    /// Runs requests of one connection until one must wait for a later turn. Returns how many have
    /// run.
    fn execute_run(
        &mut self,
        input: &Input,
        requests: &[ParsedRequest],
        prepared: &[PreparedRequest<'_>],
        wire: &mut impl Wire,
    ) -> usize {
        let Some(mut session) = self.worker.take_session(input.conn) else { return 0 };
        self.env.budget.begin_run(self.allowance(wire).unsent_bytes);
        let cost_client = session.options().reports_cost.then_some(session.id());
        self.env.metrics.command_times.begin_run(input.since_ns, cost_client);
        // CLIENT COST reports the time on each key's own shard.
        let resumes_loans = session.options().reports_cost && self.loans.suspend();
        let mut commands = 0;
        if self.store.is_replicated() && input.executed_len.get() == requests[0].start {
            commands = self.forward_bundle(&mut session, &prepared[..requests.len()], wire);
            requests[..commands].last().inspect(|last| input.executed_len.set(last.end));
        }
        let rest = requests.iter().zip(prepared).enumerate().skip(commands);
        for (index, (request, prepared_request)) in rest {
            let is_next = input.executed_len.get() == request.start;
            let is_over_budget = index > 0 && self.env.budget.run_exhausted();
            session.set_reply_framing(&request.framing);
            if !is_next
                || is_over_budget
                || !self.execute_one(&mut session, request, prepared_request, wire)
            {
                break;
            }
            input.executed_len.set(request.end);
            commands = index + 1;
        }
        if resumes_loans {
            self.loans.allow(true, self.env.ctx.now_ms);
        }
        if let Some(last) = requests[..commands].last() {
            input.framing.set(last.framing);
            session.profile_mut().activity.total.commands += commands as u64;
        }
        self.worker.put_session(session);
        commands
    }

    /// Runs one request; false if it must wait for a later turn.
    fn execute_one(
        &mut self,
        session: &mut Session,
        request: &ParsedRequest,
        prepared: &PreparedRequest<'_>,
        wire: &mut impl Wire,
    ) -> bool {
        if session.is_stalled() {
            return false;
        }
        if prepared.spec.is_some() {
            session.set_last_command(prepared.spec);
        }
        let request_len = request.end - request.start;
        if request_len > HEAVY_VALUE_BYTES && !self.may_write(session, prepared) {
            if self.store.has_waiting_write() {
                // Other shards are freeing memory, so this turn has time for other clients.
                self.env.budget.begin_slice(wire.now_ns());
            }
            return false;
        }
        let timed = prepared.spec.and_then(|spec| {
            let weight = self.env.metrics.command_times.weight_of(spec, prepared.args, request_len);
            self.begin_timing(weight, wire)
        });
        if timed.is_some() && self.loans.has_any() {
            self.shed_loans_if_slow(prepared, wire);
        }
        self.env.metrics.begin_command();
        if let Some(protocol_error) = &request.protocol_error {
            self.refuse_protocol(session, protocol_error, wire);
        } else if !self.run(session, prepared.spec, prepared.args, prepared.key.as_ref(), wire) {
            return false;
        }
        if timed.is_some() || self.env.metrics.reply_bytes > self.env.thresholds.reply_bytes {
            if let Some(spec) = prepared.spec {
                self.end_timing(timed, (spec, prepared.args), session, wire);
            }
            if let Some(weight) = timed.and_then(|it| self.env.metrics.command_times.resample(it)) {
                session.count_sample(prepared.args, weight);
            }
        }
        true
    }

    /// Keeps a command on one key that may take long from stalling the owners of other stores.
    #[cold]
    fn shed_loans_if_slow(&mut self, prepared: &PreparedRequest<'_>, wire: &mut impl Wire) {
        if let PreparedRequest { args, spec: Some(spec), key: Some(key) } = prepared
            && spec.routes_by_key
            && !self.env.metrics.command_times.is_fast(spec, *args)
        {
            self.shed_loans(key.core, wire);
        }
    }

    /// Whether there is enough free memory for what a large request may write on this shard.
    #[cold]
    fn may_write(&mut self, session: &Session, prepared: &PreparedRequest<'_>) -> bool {
        let runs_here = session.queued().is_none()
            && prepared.key.as_ref().is_some_and(|key| key.core == self.env.id);
        !runs_here || self.store.has_room_for(&mut self.env, prepared.args)
    }

    /// Keeps what did not run for a later turn.
    fn keep_rest(&mut self, input: Input, wire: &mut impl Wire) {
        let conn = input.conn;
        let poll = self.env.metrics.poll_times.latest;
        // The connection may have been closed while its requests ran.
        let Some(session) = self.worker.session(conn) else {
            return self.store.release_input(input.bytes);
        };
        assert!(session.inbound().pending.is_empty(), "the input took all pending bytes");
        session.inbound_mut().input = None;
        if !session.replies().is_empty() {
            cork_while_waiting(session, wire);
        }
        enforce_output_limit(&self.env, session, wire);
        if session.is_closing() {
            return self.store.release_input(input.bytes);
        }
        if input.executed_len.get() < input.bytes.len() && session.is_stalled() {
            note_stall(&self.env, &self.store, session);
        }
        let inbound = session.inbound_mut();
        if input.executed_len.get() < input.parsed_len {
            // The rest will be parsed again from its start.
            inbound.parser.restart(input.framing.get());
        }
        let has_trailing_bytes = input.executed_len.get() > 0 && input.bytes.has_trailing();
        let awaits_bytes =
            input.incomplete && input.executed_len.get() == input.parsed_len && !has_trailing_bytes;
        let partial = awaits_bytes.then(|| inbound.parser.partial_request());
        let (pending, large_request) = input.bytes.into_rest(input.executed_len.get());
        let runnable_bytes = if awaits_bytes { 0 } else { pending.len() };
        inbound.leftover.advance(input.executed_len.get(), runnable_bytes, poll);
        inbound.pending = pending;
        inbound.awaits_bytes = awaits_bytes;
        if input.executed_len.get() > 0 {
            (inbound.due_ns, inbound.awaits_memory) = (self.env.budget.stamp_ns(), false);
            if let used_ns @ 1.. = std::mem::take(&mut inbound.used_ns) {
                let delay_ns = self.worker.clients().backlog.delay_ns(used_ns);
                self.worker
                    .session(conn)
                    .into_iter()
                    .for_each(|it| it.inbound_mut().due_ns += delay_ns);
            }
            self.end_large_request(conn, wire);
        }
        if let Some(large_request) = large_request {
            self.store.engine_mut().release_large(large_request);
        }
        if partial.is_none_or(|partial| self.collect(conn, partial, wire)) {
            self.worker.wake(conn);
        }
        self.recount(conn);
        self.pause_if_full(conn, wire);
        self.resume_reading(conn, wire);
    }

    /// Reserves buffer space for the current argument of an incomplete request. Returns whether
    /// there is already something to parse.
    fn collect(&mut self, conn: ConnId, partial: PartialRequest, wire: &mut impl Wire) -> bool {
        if partial.is_large(self.store.engine().inline_len_max()) {
            self.worker.clients_mut().large_request_until_ms =
                self.env.ctx.now_ms + LARGE_REQUEST_THROTTLE_MS;
        }
        let Some(session) = self.worker.session(conn) else { return false };
        if partial.long_argument_end().is_some() {
            wire.expect_long_input(conn);
            if session.inbound().pending.len() <= INPUT_BYTES_ALWAYS {
                // It takes a spare mapping only once it is read, so that few serve many connections.
                return false;
            }
        }
        self.reserve_input(conn, partial, wire)
    }

    /// Gives a large request its own buffer, or enlarges that. Returns the same as `collect`.
    fn reserve_input(
        &mut self,
        conn: ConnId,
        partial: PartialRequest,
        wire: &mut impl Wire,
    ) -> bool {
        let inline_len_max = self.store.engine().inline_len_max();
        let Some(session) = self.worker.session(conn) else { return false };
        match session.inbound_mut().pending.prepare_for_more(partial, inline_len_max) {
            Ok(moved) => moved,
            Err(error) => {
                tracing::warn!(%error, "closed a client: no memory for its request");
                wire.abort(conn);
                false
            }
        }
    }

    /// Whether receives should be throttled: either memory is low, or a large request is or
    /// recently was being assembled, which copies everything received.
    /// Low memory also makes reads ask before they run.
    pub(crate) fn receives_little(&mut self, wire: &impl Wire) -> bool {
        if self.allowance(wire).is_tight {
            self.results.is_checked = true;
            return true;
        }
        self.env.ctx.now_ms < self.worker.clients().large_request_until_ms
    }

    /// Cleans up after a closed connection.
    pub(crate) fn closed(&mut self, conn: ConnId) {
        let Some(mut session) = self.worker.take_session(conn) else { return };
        self.record_last_latencies(&mut session);
        self.unwatch(&mut session);
        session.transaction().into_iter().for_each(|id| self.worker.end_wait(id, None));
        self.discount(&session);
        self.worker.end_monitoring(&self.env, &mut session);
        self.worker.forget_subscriptions(&mut self.env, &mut session);
        self.worker.end_tracking(&mut self.env, &mut session);
        if session.profile().has_tracked {
            self.worker.forget_reader(&mut self.env, session.id());
        }
        self.store.release_input(std::mem::take(&mut session.inbound_mut().pending));
        self.worker.clients_mut().count -= 1;
    }
}

impl Input {
    fn new(conn: ConnId, inbound: &Inbound, bytes: Received, since_ns: u64) -> Self {
        Self {
            conn,
            due_ns: inbound.due_ns,
            bytes,
            since_ns,
            executed_len: Cell::new(0),
            framing: Cell::new(inbound.parser.framing()),
            parsed_len: 0,
            commands: 0,
            incomplete: false,
            ended: false,
        }
    }

    /// Parses the next request into a job; false if there is none.
    fn parse_one(
        &mut self,
        index: usize,
        parser: &mut Parser,
        arguments: &mut ArgBuf,
        requests: &mut Vec<ParsedRequest>,
        limits: &RequestLimits,
    ) -> bool {
        let first = arguments.len();
        loop {
            let rest = &self.bytes.as_slice()[self.parsed_len..];
            let (consumed, protocol_error) = match parser.next(rest, arguments, limits) {
                Parsed::Command { consumed } => (consumed, None),
                Parsed::Empty { consumed } => {
                    self.skip(index, consumed, parser.framing(), requests);
                    continue;
                }
                Parsed::Incomplete { .. } => {
                    (self.incomplete, self.ended) = (true, true);
                    return false;
                }
                Parsed::Invalid(error) => {
                    self.ended = true;
                    (rest.len(), Some(error))
                }
            };
            let start = self.parsed_len;
            self.parsed_len += consumed;
            self.commands += 1;
            self.ended |= self.commands >= COMMANDS_PER_CONNECTION_PER_TURN_MAX;
            let spans = first..arguments.len();
            let framing = parser.framing();
            requests.push(ParsedRequest {
                input: index,
                start,
                end: self.parsed_len,
                spans,
                protocol_error,
                framing,
            });
            return true;
        }
    }

    /// Skips input bytes that contain no request. They count as executed once the preceding request
    /// is.
    fn skip(&mut self, index: usize, len: usize, framing: Framing, requests: &mut [ParsedRequest]) {
        self.parsed_len += len;
        match requests.last_mut() {
            Some(request) if request.input == index => {
                (request.end, request.framing) = (self.parsed_len, framing)
            }
            _ => {
                self.executed_len.set(self.parsed_len);
                self.framing.set(framing);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::COMMANDS_PER_BATCH_MAX;

    #[test]
    fn recycled_vec_keeps_its_allocation() {
        let list: Vec<PreparedRequest<'_>> = Vec::with_capacity(COMMANDS_PER_BATCH_MAX);
        let before = list.as_ptr() as usize;
        let list: Vec<PreparedRequest<'static>> = recycle_vec(list);
        assert_eq!((list.as_ptr() as usize, list.len()), (before, 0));
        assert!(list.capacity() >= COMMANDS_PER_BATCH_MAX);
    }
}
