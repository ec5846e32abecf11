//! Requests on the shard that has their keys, whoever has sent them.

use std::sync::Arc;

use velodrome_data::{self as data, ZeroCopyValue};
use velodrome_engine::Key;
use velodrome_protocol::command::{Command, Keys, Route, Scan, Spec, flags};
use velodrome_protocol::resp::{Args, ArgumentBuffer, Encoder};
use velodrome_ring::slot;
use velodrome_sync::ShardSet;
use velodrome_transactions::{Call, Mode, Position, Reply};

use crate::cluster::replication::{Groups, Unavailable};
use crate::limits::CHUNK_BYTES;
use crate::mail::batch::{Caller, Message, NO_SLOT, Request, Ticket};
use crate::mail::client::Client;
use crate::request::confirm::Deferral;
use crate::request::multi::unpack;
use crate::request::record;
use crate::request::reply::LINK_FLOODED;
use crate::request::step::{Step, Stores, UNKNOWN};
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::loans::Obstacle;
use crate::shard::store::replies::Acknowledgements;
use crate::transaction::job::{Job, Work, keys_of, locks_of, mode_of};
use crate::transaction::participant::LockWaiter;
use crate::transaction::runtime::direct::{BegunScript, Interrupted, Origin};
use crate::transaction::table::{Recipient, Start};

impl Shard {
    /// Runs a forwarded request at the current position, or lets it wait for its locks. Either way
    /// the reply goes to `from`. `clients` are those of the scripts in its batch.
    #[inline]
    pub(crate) fn serve_request(
        &mut self,
        (from, clients): (u16, &[Arc<Client>]),
        request: &Request,
        (spec, command): (&'static Spec, &Command<'_>),
        args: Args<'_>,
        key: Option<&Key<'_>>,
        wire: &mut impl Wire,
    ) {
        let position = self.env.mail.order.current();
        let key = key.filter(|_| spec.routes_by_key);
        let locks = &mut self.store.participants().locks;
        if key.is_some() && !data::may_be_long(command) && locks.is_idle() {
            locks.record(request.slot, mode_of(spec), position);
        } else if matches!(command, Command::Eval { .. } | Command::Exec)
            || self.split_read(&request.caller, (spec, command)).is_some()
        {
            let call = Call::of_client(spec, command, args);
            return self.serve_transaction((from, clients), request, &call, wire);
        } else if !self.lock_request(from, request, (spec, command), args, wire) {
            return;
        }
        self.serve_unlocked(from, request, (spec, command), args, key);
        if self.store.consumers().waiters.is_touched() && self.store.id() == self.env.id {
            self.serve_touched(Start::At(position), wire);
        }
    }

    /// Runs a script, a packed `EXEC`, or a read of several shards.
    #[inline(never)]
    fn serve_transaction(
        &mut self,
        (from, clients): (u16, &[Arc<Client>]),
        request: &Request,
        call: &Call<'_>,
        wire: &mut impl Wire,
    ) {
        let is_barrier = self.takes_barriers_of(from);
        // Loans move the position of a barrier.
        let start = if is_barrier { Start::Now } else { Start::At(self.env.mail.order.current()) };
        let anonymous;
        let client =
            match (clients.iter().rfind(|it| it.id == request.caller.client), request.ticket) {
                (None, Ticket::Reply { conn, .. }) => {
                    anonymous = Arc::new(Client::anonymous(from, conn, request.caller.client));
                    Some(&anonymous)
                }
                (client, _) => client,
            };
        let origin =
            Origin { caller: request.caller, client, client_shard: from, may_borrow: is_barrier };
        if self.worker.forwarding().must_queue(from, request) {
            return self.worker.queue_retry(&mut self.env, from, request, call.spec, call.args);
        }
        match self.try_at_once(call, &origin, wire) {
            Ok((mut reply, Some(deferral))) => {
                // Only a client of this node can share the values of a deferred reply.
                reply.flatten();
                self.defer_reply(from, request, reply, deferral);
            }
            Ok((reply, None)) => {
                self.return_reply(from, request, reply, call.spec.flags.contains(flags::READONLY));
            }
            Err(Interrupted { obstacle, script }) => {
                let may_repeat = is_barrier && script.as_ref().is_none_or(|it| it.may_repeat());
                if may_repeat && self.postpone_barrier((from, request), call, obstacle, wire) {
                    script.into_iter().for_each(|it| self.roll_back_direct(it.parts));
                } else if !(is_barrier
                    && script.is_none()
                    && self.pass_barrier((from, request), call))
                {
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

    /// Runs a forwarded transaction without a coordinator. Returns its reply, and what that must wait for.
    fn try_at_once(
        &mut self,
        call: &Call<'_>,
        origin: &Origin<'_>,
        wire: &impl Wire,
    ) -> Result<(Reply, Option<Deferral>), Interrupted> {
        let ran = match call.command.route() {
            _ if call.is_script() => return self.run_direct(call, origin, wire),
            // Its sender has found that it needs a coordinator.
            _ if !origin.may_borrow => Err(Obstacle::Other),
            Route::Keys(keys) => self.read_in_loans((call, keys), &origin.caller),
            _ => self.exec_packed(call, origin, wire),
        };
        ran.map_err(|obstacle| Interrupted { obstacle, script: None })
    }

    /// Passes a barrier on to the shard that coordinates it. Returns false if that is this one.
    fn pass_barrier(&mut self, (from, request): (u16, &Request), call: &Call<'_>) -> bool {
        let slot = Some(request.slot).filter(|slot| *slot != NO_SLOT);
        let home = slot.map(|slot| self.env.routes.shard_of(slot));
        let Some(home) = home.filter(|it| *it != self.env.id && self.env.routes.is_local(*it))
        else {
            return false;
        };
        let batch = Box::new(self.repack(request, call));
        self.env.send(home, Message::Remote { from, batch });
        true
    }

    /// Runs a [split read](Shard::split_read) as one step. Returns its reply, and what that must wait for.
    fn read_in_loans(
        &mut self,
        (call, keys): (&Call<'_>, Keys<'_>),
        caller: &Caller,
    ) -> Result<(Reply, Option<Deferral>), Obstacle> {
        let Call { spec, ref command, .. } = *call;
        let mut stores = Stores::new(None, self.acquire_slots(keys, Mode::Shared)?);
        if self.reads_much(command, caller.db) {
            return Err(Obstacle::Other);
        }
        for (key, _) in keys.iter() {
            self.depend_on(&mut stores.dependency, caller, slot(key), Mode::Shared)?;
        }
        let (ctx, mut reply) = (&self.env.context_of(caller), self.new_reply());
        let step = Step { spec, command, key: None, db: caller.db, ctx, is_admitted: false };
        let tail = self.run_step(&step, stores, caller, &mut reply.encoder(caller.proto));
        reply.extend(b"", tail);
        self.record_reply(spec, &reply);
        Ok((reply, self.end_direct(ShardSet::default(), stores.dependency, caller)))
    }

    /// Returns true if a request may run now. Otherwise it waits for its locks, has become a
    /// transaction, or has its reply.
    #[inline(never)]
    fn lock_request(
        &mut self,
        from: u16,
        request: &Request,
        (spec, command): (&'static Spec, &Command<'_>),
        args: Args<'_>,
        wire: &mut impl Wire,
    ) -> bool {
        let position = self.env.mail.order.current();
        let wanted = locks_of(spec, command);
        let locks = &self.store.participants().locks;
        let is_unlocked = locks.admits(&wanted, |filter| filter.allows(spec, command));
        // In a cluster, an earlier request that waits for its locks may yet have to be retried.
        let may_begin = is_unlocked || !self.store.is_replicated();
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
    pub(crate) fn transact_request(
        &mut self,
        (from, position): (u16, Position),
        request: &Request,
        (spec, command): (&'static Spec, &Command<'_>),
        args: Args<'_>,
        wire: &mut impl Wire,
    ) -> bool {
        let is_multi_key =
            matches!(command.route(), Route::Keys(_)) && command.block_ms().is_none();
        let needs_transaction = is_multi_key
            && self.store.needs_admission(request.caller.db, spec, args)
            || self.is_long(command, request.caller.db)
                // A replica runs no transactions, and a request that must be retried keeps its order.
                && self.store.owns(&self.env, request.slot)
                && self.store.may_run(&mut self.env, request, (spec, command)).is_ok();
        if needs_transaction {
            let call = Call::of_client(spec, command, args);
            self.coordinate_request(
                (from, None),
                request,
                &call,
                (Start::At(position), None),
                wire,
            );
        }
        needs_transaction
    }

    /// Coordinates a request from `start` on, or continues its script.
    fn coordinate_request(
        &mut self,
        (from, client): (u16, Option<Arc<Client>>),
        request: &Request,
        call: &Call<'_>,
        (start, script): (Start, Option<Box<BegunScript>>),
        wire: &mut impl Wire,
    ) {
        let is_exec = call.command == Command::Exec;
        let has_moved = (is_exec || keys_of(&call.command).next().is_some())
            && !self.store.owns(&self.env, request.slot)
            // Other nodes send a script to any shard of a sole primary.
            && !(call.is_script() && self.env.routes.is_sole_primary());
        if script.is_none() && (has_moved || self.worker.forwarding().must_queue(from, request)) {
            return self.worker.queue_retry(&mut self.env, from, request, call.spec, call.args);
        }
        let exec = |queued| Work::Exec { queued, watched: Vec::new() };
        let work = match is_exec {
            true => unpack(call.args, |_, _, _| {}).map(exec),
            false => Some(self.work_of(call.spec, call.args)),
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
    pub(crate) fn answer_error(&mut self, from: u16, request: &Request, spec: &Spec, text: &str) {
        self.record_failure(spec, text);
        self.env.answer(from, request.ticket, request.caller.proto, |out| out.error(text));
    }

    /// Answers a request of a later release, whose command or options this one lacks.
    #[cold]
    pub(crate) fn answer_unknown(&mut self, from: u16, request: &Request) {
        self.record_rejection(None, UNKNOWN);
        self.env.answer(from, request.ticket, request.caller.proto, |out| out.error(UNKNOWN));
    }

    /// Runs a request whose slots are free; `key` is its key if it was prefetched.
    pub(crate) fn serve_unlocked(
        &mut self,
        from: u16,
        request: &Request,
        (spec, command): (&'static Spec, &Command<'_>),
        args: Args<'_>,
        key: Option<&Key<'_>>,
    ) {
        if self.worker.forwarding().must_queue(from, request) {
            return self.worker.queue_retry(&mut self.env, from, request, spec, args);
        }
        match self.store.may_run(&mut self.env, request, (spec, command)) {
            Ok(()) => {}
            Err(Unavailable::Retry) => {
                return self.worker.queue_retry(&mut self.env, from, request, spec, args);
            }
            Err(Unavailable::Error(text)) => return self.answer_error(from, request, spec, text),
        }
        if let Command::Scan(scan) = command {
            return self.scan_slot(from, request, (spec, scan), args);
        }
        let (Self { env, store, .. }, caller) = (&mut *self, &request.caller);
        let is_observed = store.is_observed(caller);
        if is_observed {
            store.observe(env, from, caller, spec, Some(command), keys_of(command));
        }
        let ctx = &env.context_of(caller);
        let step = Step { spec, command, key, db: caller.db, ctx, is_admitted: false };
        let mut out = Encoder::new(&mut env.mail.outbox[from].reply_bytes, caller.proto);
        let (start, tail) =
            (out.written_len(), step.run(&mut env.budget, store.engine_mut(), &mut out));
        record::reply(
            &mut env.metrics,
            &mut env.budget,
            spec,
            (out.written_from(start), tail.as_ref()),
        );
        if is_observed {
            store.consumers_mut().readers.set_writer(None);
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
    fn scan_slot(
        &mut self,
        from: u16,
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
        let acks = Acknowledgements::new(groups, env.level_for(caller, true), true, false);
        store.reply_after(env, &acks, from, request, start, None);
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
