//! Requests on the shard that has their keys, whoever has sent them.

use std::iter;
use std::sync::Arc;

use velodrome_engine::Key;
use velodrome_ids::ShardId;
use velodrome_protocol::command::{Command, Keys, Route, Scan, Spec, flags};
use velodrome_protocol::resp::{Args, ArgumentBuffer, Encoder};
use velodrome_transactions::{Call, Mode, Position, Reply};

use crate::cluster::replication::{Groups, Unavailable};
use crate::limits::PARKED_REQUEST_BYTES_MAX;
use crate::mail::batch::{Message, MessageBatch, NO_SLOT, Request, makes_calls};
use crate::mail::client::Client;
use crate::mail::packed_exec;
use crate::mail::records::{Counted, Name};
use crate::mail::waiting::{Reason, Waiter};
use crate::planted::Bug;
use crate::request::confirm::Deferral;
use crate::request::home::may_wait_for_stores;
use crate::request::plan::exceeds_step;
use crate::request::step::{Step, UNKNOWN};
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::gate::{Access, Needs, Permit, Reach, Size, StorePermit};
use crate::shard::loans::Obstacle;
use crate::shard::store::replies::Confirms;
use crate::transaction::job::{Job, Work, is_usually_short, keys_of, locks_of, mode_of};
use crate::transaction::participant::{LockWaiter, LockedRequest};
use crate::transaction::relocation::is_displaced;
use crate::transaction::runtime::direct::{BegunScript, Interrupted, Origin};
use crate::transaction::table::{Recipient, Start};

/// A large request can arrive after another client has got the index of its connection.
const DISCONNECTED: &str = "ERR the client has disconnected";

impl Shard {
    /// Runs a forwarded request at the current position, in the store of shard `home` if the gate permits
    /// that. Otherwise that shard lets it wait for its locks. Either way the reply goes to its sender.
    #[inline]
    pub(crate) fn serve_request(
        &mut self,
        sender @ (from, _): (ShardId, &MessageBatch),
        (request, home): (&Request, ShardId),
        (spec, command, args): (&'static Spec, &Command<'_>, Args<'_>),
        key: Option<&Key<'_>>,
        wire: &mut impl Wire,
    ) {
        let (caller, mode, is_own) = (&request.caller, mode_of(spec), home == self.env.id);
        let (position, key) = (self.env.mail.order.current(), key.filter(|_| spec.routes_by_key));
        let is_fence = key.is_none() && self.is_fence(caller.db, spec, command);
        let reach = match mode {
            _ if is_own => Reach::Own,
            Mode::Shared => Reach::Any,
            Mode::Exclusive => Reach::Unawaited,
        };
        let size = |shard: &mut Self, permit| match shard.is_long(permit, command, caller.db) {
            true => Size::Long,
            false => Size::Atomic,
        };
        let entered = match key {
            _ if is_fence
                || self.env.routes.shard_of(request.slot) != home
                || self.must_retry(from, request, spec, args)
                || self.results.is_checked && self.may_lack_memory(from, (spec, command), wire) =>
            {
                Err(Obstacle::Other)
            }
            Some(_) => {
                let needs = Needs::of(iter::once(Access::Slot(request.slot, mode)));
                self.enter(caller, needs.within(reach).sized(size))
            }
            None if let Route::Keys(keys) = command.route()
                && spec.routes_by_key =>
            {
                self.enter_step(caller, &Call::of_client(spec, command, args), keys, reach)
            }
            None => Err(Obstacle::Other),
        };
        if !is_own {
            self.loans.contention.count_foreign_keys(1);
        }
        match entered.map(|permit| (permit.only(), permit.dependency.log)) {
            Ok((Some(at), log)) => {
                let may_wait = log.is_some() || mode == Mode::Exclusive;
                self.serve_step((at, may_wait), from, request, (spec, command), key);
            }
            _ if !is_own => return self.pass_on(home, sender, request, spec, args),
            _ if is_fence => {
                let call = Call::of_client(spec, command, args);
                return self.serve_transaction(sender, request, &call, wire);
            }
            _ if !self.lock_request(from, request, (spec, command), args, wire) => return,
            _ => self.serve_unlocked(from, request, (spec, command), args),
        }
        if is_own && self.store.consumers().waiters.is_touched() {
            self.serve_touched(Start::At(position), wire);
        }
    }

    /// Whether a request must queue behind an earlier one of its connection, or has been routed by an old slot.
    #[inline]
    fn must_retry(
        &self,
        from: ShardId,
        request: &Request,
        spec: &'static Spec,
        args: Args<'_>,
    ) -> bool {
        self.worker.forwarding().must_queue(from, request)
            || is_displaced(&self.env.routes, request, spec, args)
    }

    /// Runs a script of this node, or a fence (`fence.rs`).
    #[inline(never)]
    fn serve_transaction(
        &mut self,
        sender @ (from, batch): (ShardId, &MessageBatch),
        request: &Request,
        call: &Call<'_>,
        wire: &mut impl Wire,
    ) {
        // A request of another node, or one that has waited for stores, has no position before it runs,
        // so loans may move that.
        let is_remote = !self.env.routes.is_local(from);
        let has_position = !(is_remote || batch.waited.has_queued);
        let (start, reach) = match has_position && !Bug::LoanWithinBatch.is_planted() {
            true => (Start::At(self.env.mail.order.current()), Reach::Own),
            false => (Start::Now, Reach::Any),
        };
        let client = client_of(request, batch);
        if client.is_none() && makes_calls(call.spec) {
            return self.answer_rejection(from, request, Some(call.spec), DISCONNECTED);
        }
        if is_remote
            && self.results.checks_transactions()
            && self.parks_fence(sender, request, call, wire)
        {
            return;
        }
        let origin = Origin { caller: request.caller, client, client_shard: from, reach };
        let only_reads = call.spec.flags.contains(flags::READONLY);
        let began_ns = wire.now_ns();
        let ran = self.try_at_once(call, &origin, wire);
        self.charge_client(client, call.spec, wire.now_ns().saturating_sub(began_ns));
        match ran {
            Ok((mut reply, Some(deferral))) => {
                self.report_commit(from, request);
                // Only a client of this node can share the values of a deferred reply.
                self.flatten_reply(&mut reply, request.caller.proto, only_reads);
                self.defer_reply(from, request, reply, deferral);
            }
            Ok((reply, None)) => self.return_reply(from, request, reply, only_reads),
            Err(Interrupted { obstacle, script }) => {
                let mut waited = batch.waited;
                let may_queue = obstacle != Obstacle::Other
                    && script.as_ref().is_none_or(|it| it.may_repeat())
                    && may_wait_for_stores(call)
                    && !(has_position && self.keeps_position(request.caller.db, &call.command));
                let home = self.env.routes.shard_of(request.slot);
                let has_other_home = request.slot != NO_SLOT
                    && home != self.env.id
                    && self.env.routes.is_local(home);
                if is_remote && has_other_home && (script.is_none() || may_queue) {
                    script.into_iter().for_each(|it| self.roll_back_direct(it.parts));
                    self.pass_on(home, sender, request, call.spec, call.args);
                } else if may_queue && let Some(awaited) = self.wait_out(obstacle, &mut waited) {
                    script.into_iter().for_each(|it| self.roll_back_direct(it.parts));
                    let mut batch = self.repack(sender, request, call.spec, call.args);
                    batch.waited = waited;
                    self.env.mail.store_queue.push(awaited, from, Box::new(batch));
                } else {
                    let sender = (from, client.cloned());
                    self.coordinate_request(sender, request, call, (start, script), wire);
                }
                return;
            }
        }
        if self.store.consumers().waiters.is_touched() {
            self.serve_touched(start, wire);
        }
    }

    /// Parks another node's transaction if its reply must wait for memory, and returns whether it does.
    /// Its connection has nothing else outstanding, so nothing can overtake it.
    #[inline(never)]
    fn parks_fence(
        &mut self,
        sender @ (from, _): (ShardId, &MessageBatch),
        request: &Request,
        call: &Call<'_>,
        wire: &impl Wire,
    ) -> bool {
        let db = request.caller.db;
        let len = match call.command {
            _ if makes_calls(call.spec) && call.args.total_len_max() > PARKED_REQUEST_BYTES_MAX => {
                0
            }
            Command::Exec => {
                let Some(queued) = self.unpack(db, call.args) else { return false };
                let len = self.exec_reply_len(from, db, queued.calls());
                self.worker.clients_mut().keep_queue(queued);
                len
            }
            _ => self.reply_len(from, db, call.spec, &call.command),
        };
        let Some(need) = self.unmet_need(from, (len, true), None, wire) else { return false };
        let batch = Box::new(self.repack(sender, request, call.spec, call.args));
        self.env.mail.waiting.push(Reason::ReplyMemory(need), Waiter::Forwarded(from, batch));
        true
    }

    /// Runs a forwarded transaction without a coordinator. Returns its reply, and what that must wait for.
    fn try_at_once(
        &mut self,
        call: &Call<'_>,
        origin: &Origin<'_>,
        wire: &impl Wire,
    ) -> Result<(Reply, Option<Deferral>), Interrupted> {
        let ran = match call.command.route() {
            _ if call.is_script() || origin.reach == Reach::Own => Err(Obstacle::Other),
            Route::Keys(keys) => self.step_for(call, keys, origin),
            Route::Transaction => self.exec_packed(call, origin, wire),
            _ => Err(Obstacle::Other),
        };
        match ran {
            Err(Obstacle::Other) if is_usually_short(&call.command) => {
                self.run_direct(call, origin, wire)
            }
            ran => ran.map_err(|obstacle| Interrupted { obstacle, script: None }),
        }
    }

    /// The same for a command that is one step in several stores.
    fn step_for(
        &mut self,
        call: &Call<'_>,
        keys: Keys<'_>,
        Origin { caller, client_shard, .. }: &Origin<'_>,
    ) -> Result<(Reply, Option<Deferral>), Obstacle> {
        let Call { spec, ref command, .. } = *call;
        let slots = self.env.routes.slots(caller.db);
        if exceeds_step(command, keys, slots) || self.may_unblock(caller.proto, call, slots) {
            return Err(Obstacle::Other);
        }
        let permit = self.enter_step(caller, call, keys, Reach::Any)?;
        let (ctx, mut reply) = (&self.env.context_of(caller), self.new_reply());
        let step = Step { spec, command, key: None, db: caller.db, ctx, is_admitted: false };
        let tail = self.run_step(&step, permit, caller, &mut reply.encoder(caller.proto));
        reply.extend(b"", tail);
        self.record_reply(*client_shard, spec, &reply);
        let writes = spec.flags.contains(flags::WRITE);
        let written = if writes { permit } else { Permit::depending_on(permit.dependency) };
        Ok((reply, self.end_direct(written, caller)))
    }

    /// Passes another node's request on to a shard of this one.
    #[inline(never)]
    pub(crate) fn pass_on(
        &mut self,
        to: ShardId,
        (from, sent): (ShardId, &MessageBatch),
        request: &Request,
        spec: &'static Spec,
        args: Args<'_>,
    ) {
        let thresholds = self.env.mail.records.thresholds_of(from).copied();
        if let Some(Message::Remote { from: other, batch }) =
            self.env.mail.outbox[to].last_message_mut()
            && (*other, batch.thresholds) == (from, thresholds)
        {
            self.env.metrics.runs_elsewhere = true;
            client_of(request, sent).into_iter().for_each(|it| batch.add_client(it.clone()));
            return batch.push_again(request, spec, args, 0);
        }
        let batch = Box::new(self.repack((from, sent), request, spec, args));
        self.env.send(to, Message::Remote { from, batch });
    }

    /// The current request as a batch of its own, which is timed when it runs.
    pub(super) fn repack(
        &mut self,
        (from, sent): (ShardId, &MessageBatch),
        request: &Request,
        spec: &'static Spec,
        args: Args<'_>,
    ) -> MessageBatch {
        let mut batch = MessageBatch::default();
        batch.push_again(request, spec, args, 0);
        batch.clients.extend(client_of(request, sent).cloned());
        batch.thresholds = self.env.mail.records.thresholds_of(from).copied();
        batch.queued_ns = self.env.metrics.command_times.since_ns;
        self.env.metrics.runs_elsewhere = true;
        batch
    }

    /// Returns true if a request may run now. Otherwise it waits for its locks or for memory, has
    /// become a transaction, or has its reply.
    #[inline(never)]
    fn lock_request(
        &mut self,
        from: ShardId,
        request: &Request,
        (spec, command): (&'static Spec, &Command<'_>),
        args: Args<'_>,
        wire: &mut impl Wire,
    ) -> bool {
        let position = self.env.mail.order.current();
        let wanted = locks_of(spec, command, self.env.routes.slots(request.caller.db));
        let locks = &self.store.participants().locks;
        let is_unlocked = locks.admits(&wanted, |filter| filter.allows(spec, command));
        // In a cluster, an earlier request that waits for its locks may yet have to be retried.
        let need = self.unmet_need_of((from, request.caller.db), (spec, command), wire);
        let may_begin = need.is_none() && (is_unlocked || !self.store.is_replicated());
        if may_begin
            && self.transact_request((from, position), request, (spec, command), args, wire)
        {
            return false;
        }
        let participants = self.store.participants();
        if is_unlocked && need.is_none() {
            participants.locks.record_set(&wanted, position);
            return true;
        }
        if self.env.routes.is_local(from) {
            self.env.node_state.lock_waiters.add(from, 1);
        }
        let waiter =
            LockWaiter::Request { from, request: *request, args: ArgumentBuffer::of(args) };
        if let Some(LockWaiter::Request { from, request, args }) =
            participants.locks.acquire(position, wanted, waiter)
        {
            let need = need.expect("a request at the newest position waits for all that conflict");
            self.results.push_locked(need, LockedRequest { position, from, request, args });
        }
        self.env.metrics.runs_elsewhere = true;
        false
    }

    /// Runs a request as a transaction at `position` if it needs one, and returns whether it does.
    pub(crate) fn transact_request(
        &mut self,
        (from, position): (ShardId, Position),
        request: &Request,
        (spec, command): (&'static Spec, &Command<'_>),
        args: Args<'_>,
        wire: &mut impl Wire,
    ) -> bool {
        if is_displaced(&self.env.routes, request, spec, args) {
            return false;
        }
        let is_multi_key =
            matches!(command.route(), Route::Keys(_)) && command.block_ms().is_none();
        let needs_transaction = is_multi_key
            && self.store.needs_admission(request.caller.db, spec, args)
            || self.is_long_in(self.own_store(), command, request.caller.db)
                // A replica runs no transactions, and a request that must be retried keeps its order.
                && self.store.owns(&self.env, request.slot)
                && self.store.may_run(&mut self.env, request, (spec, command)).is_ok();
        if needs_transaction
            && (self.worker.forwarding().must_queue(from, request)
                || !self.store.owns(&self.env, request.slot))
        {
            self.worker.queue_retry(&mut self.env, from, request, spec, args);
        } else if needs_transaction {
            let call = Call::of_client(spec, command, args);
            let start = Start::At(position);
            self.coordinate_request((from, None), request, &call, (start, None), wire);
        }
        needs_transaction
    }

    /// Coordinates a request from `start` on, or continues its script.
    fn coordinate_request(
        &mut self,
        (from, client): (ShardId, Option<Arc<Client>>),
        request: &Request,
        call: &Call<'_>,
        (start, script): (Start, Option<Box<BegunScript>>),
        wire: &mut impl Wire,
    ) {
        let work = match call.command {
            Command::Exec => self.unpack(request.caller.db, call.args).map(|queued| Work::Exec {
                queued,
                watched: packed_exec::watched(call.args).collect(),
            }),
            _ => Some(self.work_of(call.spec, call.args)),
        };
        let Some(work) = work else { return self.answer_unknown(from, request) };
        if self.store.is_replicated() {
            self.worker.forwarding_mut().begin_transaction_of(from, request);
        }
        let job = Job { work, caller: request.caller, client_shard: from, client };
        let recipient = Recipient::Shard { from, request: *request };
        self.coordinate_for(recipient, job, (start, script), wire);
    }

    /// Answers another shard's request with an error.
    pub(crate) fn answer_error(
        &mut self,
        from: ShardId,
        request: &Request,
        spec: &'static Spec,
        text: &str,
    ) {
        self.record_error(from, Counted::Failed(Name(Some(spec))), text.as_bytes());
        self.env.answer(from, request.ticket, request.caller.proto, |out| out.error(text));
    }

    /// Answers a request of a later release, whose command or options this one lacks.
    #[cold]
    pub(crate) fn answer_unknown(&mut self, from: ShardId, request: &Request) {
        self.answer_rejection(from, request, None, UNKNOWN);
    }

    /// Answers another shard's request that does not run.
    #[cold]
    pub(super) fn answer_rejection(
        &mut self,
        from: ShardId,
        request: &Request,
        spec: Option<&'static Spec>,
        text: &str,
    ) {
        // Only its own node can take back the count of its call.
        let spec = spec.filter(|_| self.env.mail.records.thresholds_of(from).is_some());
        self.record_error(from, Counted::Revoked(Name(spec)), text.as_bytes());
        self.env.answer(from, request.ticket, request.caller.proto, |out| out.error(text));
    }

    /// Runs a request that the gate has turned away, once its slots are free. If its replicas do not allow
    /// that, it is retried or refused.
    pub(crate) fn serve_unlocked(
        &mut self,
        from: ShardId,
        request: &Request,
        (spec, command): (&'static Spec, &Command<'_>),
        args: Args<'_>,
    ) {
        let admitted = match self.must_retry(from, request, spec, args) {
            true => Err(Unavailable::Retry),
            false => self.store.may_run(&mut self.env, request, (spec, command)),
        };
        match (admitted, command) {
            (Ok(()), Command::Scan(scan)) => self.scan_slot(from, request, (spec, scan), args),
            (Ok(()), _) => {
                self.serve_step((self.own_store(), true), from, request, (spec, command), None)
            }
            (Err(Unavailable::Retry), _) => {
                self.worker.queue_retry(&mut self.env, from, request, spec, args)
            }
            (Err(Unavailable::Error(text)), _) => self.answer_error(from, request, spec, text),
        }
    }

    /// Runs a command in one store, and writes its reply into the batch for `from`. That `may_wait` for the
    /// append-only log or for replicas. `key` is the command's key if it was prefetched.
    #[inline]
    fn serve_step(
        &mut self,
        (at, may_wait): (StorePermit, bool),
        from: ShardId,
        request: &Request,
        (spec, command): (&'static Spec, &Command<'_>),
        key: Option<&Key<'_>>,
    ) {
        let (caller, id) = (&request.caller, self.env.id);
        let is_observed = self.store.is_observed(caller);
        let reader =
            is_observed.then(|| self.worker.forwarding_mut().take_reader(id, from, request));
        let (env, store) = self.env_and_store(at);
        if let Some(client_shard) = reader {
            store.observe(env, client_shard, caller, spec, Some(command), keys_of(command));
        }
        // A SWAPDB may have run since the key was hashed.
        let key = key.filter(|it| store.engine().hasher().is_in(it, it.db));
        let ctx = &env.context_of(caller);
        let step = Step { spec, command, key, db: caller.db, ctx, is_admitted: false };
        let mut out = Encoder::new(&mut env.mail.outbox[from].reply_bytes, caller.proto);
        let (start, tail) =
            (out.written_len(), step.run(&mut env.budget, store.engine_mut(), &mut out));
        if is_observed {
            store.consumers_mut().readers.set_writer(None);
        }
        self.record_batched_reply(from, spec, start, tail.as_ref());
        let (env, store) = self.env_and_store(at);
        // A large value for another node is copied into the link.
        if let Some(tail) = &tail
            && !env.routes.is_local(from)
        {
            env.budget.add_output(tail.value.len());
        }
        match may_wait {
            true => store.finish(env, from, request, command, start, tail),
            false => env.mail.outbox[from].push_reply(request.ticket, tail),
        }
    }

    /// SCAN with a slot, the only forwarded request that needs the shard's routes.
    #[cold]
    fn scan_slot(
        &mut self,
        from: ShardId,
        request: &Request,
        (spec, scan): (&'static Spec, &Scan<'_>),
        args: Args<'_>,
    ) {
        let (Self { env, store, worker, .. }, caller) = (self, &request.caller);
        let (mut page, mut groups) = (Vec::new(), Groups::new());
        let out = &mut Encoder::new(&mut page, caller.proto);
        let slots = store.scan(env, caller, scan, &env.context_of(caller), out);
        if store.note_range_read(env, caller, slots, &mut groups).is_err() {
            return worker.queue_retry(env, from, request, spec, args);
        }
        let replies = &mut env.mail.outbox[from].reply_bytes;
        let start = replies.len();
        replies.extend_from_slice(&page);
        let receipt = store.receipt(env, caller, (Confirms::Reads, groups), false);
        store.reply_after(env, &receipt, from, request, start, None);
    }
}

/// The client of a request, as it was when it sent its last script or `EXEC` of the batch.
pub(super) fn client_of<'a>(request: &Request, batch: &'a MessageBatch) -> Option<&'a Arc<Client>> {
    batch.clients.iter().rfind(|it| it.identity.id == request.caller.client)
}
