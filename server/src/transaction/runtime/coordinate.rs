//! The coordinator's side of transactions in the event loop: starts their futures, carries out
//! their actions, and hands them their results.

use std::pin::Pin;
use std::rc::Rc;

use smallvec::SmallVec;
use velodrome_commands::{CommandEffects as _, Event, PairLimits};
use velodrome_control::Operation;
use velodrome_ids::{ShardId, ShardRange};
use velodrome_metrics::freshness::{Need, Renewal};
use velodrome_metrics::merge;
use velodrome_metrics::slow_log::Measured;
use velodrome_protocol::command::{
    AclCommand, Command, ConfigCommand, MemcachedCommand, Route, Spec, flags, traits,
};
use velodrome_protocol::resp::{Args, ArgumentBuffer, Encoded, Encoder, Proto};
use velodrome_transactions::{NOT_FROM_SCRIPTS, Position, Reply};

use crate::admin::{self, After};
use crate::cluster::ledger;
use crate::limits::{LARGE_RESULT_BYTES, REPLY_COPIED_BYTES_MAX};
use crate::log::waiters::Condition;
use crate::mail::batch::{Caller, Message, Request, SERVED_PART, Scope, Ticket, TransactionId};
use crate::mail::client::Identity;
use crate::mail::deferred::DeferredReply;
use crate::mail::distributed::Veto;
use crate::mail::groups::GroupSet;
use crate::mail::records::Timing;
use crate::mail::step::{Ending, OpResult, Order, StepResults, TransactionStep};
use crate::request::record::{Progress, is_about_node};
use crate::session::Session;
use crate::session::output::{flush_replies, reply_with};
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::env::Env;
use crate::shard::gate::{Permit, StorePermit};
use crate::shard::kept::full_databases;
use crate::shard::restrictions::Restriction;
use crate::shard::worker::forwarding::is_forwarded;
use crate::shard::worker::lost_replies::{
    LOST_RESULT, close_for_lost_result, close_instead, is_lost,
};
use crate::shard::worker::slow_clients::enforce_output_limit;
use crate::tracking::Invalidation;
use crate::transaction::arguments::Arguments;
use crate::transaction::coordinator::Coordinator;
use crate::transaction::exchange::{Action, Exchange, ExchangeHandle, LocalCommand, View};
use crate::transaction::job::{Job, Resolution, Work, places_of};
use crate::transaction::runtime::direct::BegunScript;
use crate::transaction::runtime::search::reply_proto;
use crate::transaction::side_effects::SideEffects;
use crate::transaction::spanning;
use crate::transaction::table::{Polled, Recipient, Start, State, Transaction};

impl Shard {
    /// Coordinates a client's request, or continues its script.
    pub(crate) fn coordinate(
        &mut self,
        session: &mut Session,
        work: Work,
        script: Option<Box<BegunScript>>,
        wire: &mut impl Wire,
    ) -> Progress {
        let start = if self.is_in_order(session) { Start::Now } else { Start::Later };
        self.coordinate_from(session, work, (start, script), wire)
    }

    pub(crate) fn coordinate_from(
        &mut self,
        session: &mut Session,
        work: Work,
        start: (Start, Option<Box<BegunScript>>),
        wire: &mut impl Wire,
    ) -> Progress {
        let client = Some(session.client(self.env.id).clone());
        let conn = session.conn();
        let proto = reply_proto(session, &work);
        let scope = self.scope_for(session, &work);
        let caller = Caller { proto, scope, ..session.caller() };
        let job = Job { work, caller, client_shard: self.env.id, client };
        let (id, start) = self.create(job, Recipient::Client { conn, reply_index: None }, start);
        self.worker.transaction(id).exchange.get().written_groups =
            session.pipeline().write_order.written_groups();
        let Some(reply) = self.drive(id, start, wire) else {
            let reply_index = Some(session.reserve_reply(self.env.id, false));
            self.worker.transaction(id).recipient = Recipient::Client { conn, reply_index };
            session.wait_for_transaction(id, self.worker.transaction(id).blocking.is_some());
            self.env.metrics.runs_elsewhere = true;
            self.reserve_for_transaction(id);
            self.continue_pipeline(session);
            return Progress::Pending;
        };
        if self.has_lost_result(id) {
            close_for_lost_result(session, wire);
        }
        self.conclude(id, &reply);
        reply_with(session, wire, reply);
        Progress::Ran
    }

    /// After `READONLY`, a node that is listed as a replica has all keys for `SCAN` and its like.
    fn scope_for(&self, session: &Session, work: &Work) -> Scope {
        let options = session.options();
        let node = &self.env.node_state;
        let is_widened = options.reads_replicas
            && options.scope == Scope::Node
            && matches!(work, Work::Command { spec, args } if spec.flags.contains(flags::READONLY)
                && spec.decode(args.all()).is_ok_and(|it| it.route() == Route::AllShards))
            && node.cluster_topology().is_some_and(|it| it.is_follower(node.node));
        if is_widened { Scope::Cluster } else { options.scope }
    }

    /// The work of a transaction that is the current request.
    pub(crate) fn work_of(&self, spec: &'static Spec, args: Args<'_>) -> Work {
        let request = self.store.engine().offered();
        let parsed = self.batch_buffers.shared_arguments();
        Work::Command { spec, args: Arguments::of(args, request, parsed) }
    }

    /// Runs a job that has no connection here.
    pub(crate) fn coordinate_for(
        &mut self,
        recipient: Recipient,
        job: Job,
        start: (Start, Option<Box<BegunScript>>),
        wire: &mut impl Wire,
    ) {
        let (id, start) = self.create(job, recipient, start);
        match self.drive(id, start, wire) {
            Some(reply) => self.hand_over_reply(id, reply, wire),
            None if matches!(recipient, Recipient::Nobody) => {}
            None => {
                self.env.metrics.runs_elsewhere = true;
                self.reserve_for_transaction(id);
            }
        }
    }

    /// Resolves the commit records that their coordinators have left.
    pub(crate) fn resolve_due_records(&mut self, wire: &mut impl Wire) {
        for (commit, state) in self.store.take_due_records(&self.env) {
            let commits = (state == ledger::State::Committed).then_some(true);
            self.resolve(Resolution { commit, commits }, wire);
        }
    }

    fn resolve(&mut self, resolution: Resolution, wire: &mut impl Wire) {
        let job = Job::internal(Work::Resolve(Box::new(resolution)), self.env.id);
        self.coordinate_for(Recipient::Nobody, job, (Start::Later, None), wire);
    }

    /// Returns the transaction's id, and where its first new attempt starts.
    fn create(
        &mut self,
        job: Job,
        recipient: Recipient,
        (mut start, script): (Start, Option<Box<BegunScript>>),
    ) -> (TransactionId, Start) {
        let id = self.worker.transactions_mut().next_id(self.env.id);
        let job = Rc::new(job);
        let continuation = script.map(|script| {
            let position = match std::mem::replace(&mut start, Start::Later) {
                Start::At(position) => position,
                Start::Now | Start::Parked | Start::Later => self.take_position(),
            };
            Box::new(self.hand_over(*script, id, position))
        });
        let exchange = ExchangeHandle::new(Exchange::new(id, self.view(job.client_shard)));
        let coordinator = Coordinator::new(exchange.clone(), self.worker.host().clone());
        let blocking = job.blocks().then(|| job.command()).flatten().and_then(|(spec, command)| {
            Some(self.begin_blocking(job.caller.db, spec, &command, command.block_ms()?))
        });
        let future: Pin<Box<dyn Future<Output = Reply>>> = match blocking {
            Some(_) => Box::pin(coordinator.block(job.clone(), start == Start::Parked)),
            None => Box::pin(coordinator.run(job.clone(), continuation)),
        };
        let mut transaction = Transaction::new(id, job, exchange, recipient, future);
        (transaction.since_ns, transaction.blocking) =
            (self.env.metrics.command_times.since_ns, blocking);
        self.worker.transactions_mut().insert(transaction);
        self.check_announcement(id);
        (id, start)
    }

    /// A position of its own for a transaction, after all that has run here.
    fn take_position(&mut self) -> Position {
        let position = self.env.mail.order.advance();
        self.env.mail.order.advance();
        position
    }

    fn view(&self, client_shard: ShardId) -> View {
        let links = self.env.links.all.iter().filter(|link| !link.is_full);
        View {
            shard: self.env.id,
            routes: self.env.routes.clone(),
            links: links.map(|link| link.peer).collect(),
            ctx: self.env.ctx,
            collection_seed: self.store.engine().collection_seed(),
            pair_limits: PairLimits::of(self.store.engine()),
            is_replicated: self.store.is_replicated(),
            member: self.store.replication().me,
            consistency: self.env.config.consistency,
            promise: self.store.promise(),
            can_reject_writes: self.store.can_reject_writes(),
            kept_databases: self.store.engine().kept_databases(),
            full_databases: full_databases(self.store.engine()),
            is_starved: self.restrictions.has(Restriction::OutOfMemory),
            lacks_replicas: self.restrictions.has(Restriction::TooFewReplicas),
            thresholds: *self.env.thresholds_of(client_shard),
            retry_timeout_ms: self.env.node_state.retry_timeout_ms(),
        }
    }

    /// Continues the transactions that have their answers, as far as the time slice allows.
    pub(crate) fn run_transactions(&mut self, wire: &mut impl Wire) {
        while !self.env.budget.slice_expired()
            && let Some(id) = self.worker.transactions_mut().next_runnable()
        {
            if std::mem::take(&mut self.worker.transaction(id).is_between_attempts) {
                self.prepare_next_attempt(id);
            }
            let now_ns = match self.drive(id, Start::Later, wire) {
                Some(reply) => {
                    let now_ns = wire.now_ns();
                    self.time_transaction(id, now_ns, reply.len_bytes());
                    self.hand_over_reply(id, reply, wire);
                    now_ns
                }
                None => {
                    self.continue_after_commit(id);
                    wire.now_ns()
                }
            };
            self.env.budget.check_time(now_ns);
        }
    }

    fn prepare_next_attempt(&mut self, id: TransactionId) {
        let client_shard = self.worker.transaction(id).job.client_shard;
        let view = self.view(client_shard);
        let attempt = self.worker.transactions_mut().next_attempt(id);
        let exchange = &self.worker.transaction(id).exchange;
        exchange.get().view = view;
        exchange.get().next_attempt = attempt;
        self.check_announcement(id);
    }

    /// Lets the connection of a transaction go on if that has committed.
    fn continue_after_commit(&mut self, id: TransactionId) {
        if let Transaction {
            has_committed: true, recipient: Recipient::Client { conn, .. }, ..
        } = *self.worker.transaction(id)
            && let Some(mut session) = self.worker.take_session(conn)
        {
            self.continue_pipeline(&mut session);
            self.worker.put_session(session);
            self.worker.wake(conn);
        }
    }

    /// Polls a transaction until it ends, and then returns its reply, or until it must wait.
    fn drive(
        &mut self,
        id: TransactionId,
        mut start: Start,
        wire: &mut impl Wire,
    ) -> Option<Reply> {
        let exchange = self.worker.transaction(id).exchange.clone();
        let is_timed = matches!(self.worker.transaction(id).job.work, Work::Exec { .. });
        (exchange.get().now_ms, exchange.get().now_ns) = (self.env.ctx.now_ms, wire.now_ns());
        loop {
            self.store.publish_fullness(&self.env);
            let polled = self.worker.transactions_mut().poll(id);
            let mut next = State::Awaiting;
            while let Some(action) = exchange.next_action() {
                next = self.carry_out_action(id, action, &mut start, wire).unwrap_or(next);
            }
            match polled {
                Polled::Ended(reply) => return Some(reply),
                Polled::Waiting => {}
                Polled::Queued => next = State::Queued,
                Polled::Paused => {
                    exchange.get().now_ns = wire.now_ns();
                    self.env.budget.check_time(exchange.get().now_ns);
                    if !self.env.budget.slice_expired() {
                        continue;
                    }
                    next = State::Runnable;
                }
            }
            if next != State::Awaiting || !exchange.get().is_answered() {
                self.register_locks(exchange.get().attempt);
                self.worker.transactions_mut().set_state(id, next);
                self.worker.transactions_mut().update(id, |_| {});
                self.worker.wake_if_due(id);
                return None;
            }
            if is_timed {
                exchange.get().now_ns = wire.now_ns();
            }
        }
    }

    /// Carries out an action. Returns the transaction's next state if that is not to await answers.
    fn carry_out_action(
        &mut self,
        id: TransactionId,
        action: Action,
        start: &mut Start,
        wire: &mut impl Wire,
    ) -> Option<State> {
        if matches!(
            action,
            Action::Restart
                | Action::Delay
                | Action::AwaitAnnouncement
                | Action::WaitForKeys { .. }
        ) {
            self.worker.transaction(id).is_between_attempts = true;
        }
        let restarts = matches!(action, Action::Restart | Action::RestartAt(_));
        self.env.metrics.transaction_restarts += u64::from(restarts);
        match action {
            Action::Begin(steps) => {
                self.send_first_steps(steps, std::mem::replace(start, Start::Later), wire)
            }
            Action::Step(to, step) if let Some(at) = self.store_for(to, &step) => {
                self.run_step_in(at, step, wire)
            }
            Action::Step(to, step) => self.env.send(to, Message::Step(step)),
            Action::End(to, attempt, ending) => self.send_ending(attempt, to, ending, wire),
            Action::Resolve(resolution) => {
                self.env.metrics.atomic_commits += 1;
                let Env { metrics, routes, ctx, .. } = &mut self.env;
                let job = &self.worker.transaction(id).job;
                spanning::count(&mut metrics.hot_transactions, job, resolution, routes, ctx.now_ms);
                self.resolve(resolution, wire);
            }
            Action::Send(to, message) => self.send_for(id, to, message, wire),
            Action::Local { part, command } => {
                let recipient = self.worker.transaction(id).recipient;
                // During the first poll, the session is in use.
                let is_first_poll =
                    matches!(recipient, Recipient::Client { reply_index: None, .. });
                match *command {
                    LocalCommand::OnConnection(args) if is_first_poll => {
                        let message = Message::OnConnection { transaction: id, part, args };
                        self.env.send(self.env.id, message);
                    }
                    command => self.run_local_command(id, part, command, wire),
                }
            }
            Action::Audit(client, spec, source) => {
                client.iter().for_each(|it| self.audit(it, spec, source))
            }
            Action::Park(parked) => self.park_blocked(id, parked),
            Action::Commit(mut side_effects) => self.record_commit(id, &mut side_effects),
            Action::Reserve { epoch, stores } => {
                self.collect_entry();
                let reserved = self.env.log.reserve(self.env.ctx.now_ms, epoch, stores);
                self.worker.transaction(id).exchange.get().reserved = reserved;
            }
            Action::AwaitLog(durability, request) => {
                let mut reply = DeferredReply::new(self.env.id, &request);
                reply.bytes.extend_from_slice_copy(b"+OK\r\n");
                self.env.log.defer(Condition::logged(durability), reply);
            }
            Action::EndSnapshot(snapshot) => self.end_snapshot(snapshot),
            Action::RestartAt(position) => {
                self.prepare_next_attempt(id);
                *start = Start::At(position);
            }
            Action::Yield => {
                self.check_busy_threshold(id);
                self.env.budget.end_slice();
                return Some(State::Runnable);
            }
            Action::AwaitAnnouncement if self.await_announcement(id) => {
                return Some(State::Delayed);
            }
            Action::Restart | Action::AwaitAnnouncement => return Some(State::Runnable),
            Action::Delay => return Some(State::Delayed),
            Action::WaitForKeys { is_registered } => {
                let blocking = self.worker.transaction(id).blocking.as_mut().expect("it blocks");
                blocking.must_poll |= !is_registered;
                return Some(State::Parked);
            }
        }
        None
    }

    fn record_commit(&mut self, id: TransactionId, side_effects: &mut SideEffects) {
        self.worker.transaction(id).has_committed = true;
        let job = self.worker.transaction(id).job.clone();
        if let Recipient::Shard { from, request } = self.worker.transaction(id).recipient
            && job.spec().is_some_and(|spec| spec.flags.contains(flags::RUNS_SCRIPT))
        {
            self.report_commit(from, &request);
        }
        let exec = match &job.work {
            Work::Exec { queued, .. } => Some((queued.exec_name, job.caller.db)),
            _ => None,
        };
        self.env.cross_group_writes[usize::from(job.caller.db)] +=
            u64::from(side_effects.is_cross_group_write);
        self.commit_side_effects(side_effects, job.client.as_ref(), exec);
    }

    /// Marks a transaction's script as busy once it has run for `busy-reply-threshold`.
    fn check_busy_threshold(&mut self, id: TransactionId) {
        let threshold_ms = self.env.config.busy_reply_threshold_ms;
        if let Some(running) = &mut self.worker.transaction(id).exchange.get().script
            && running.busy.is_none()
            && threshold_ms > 0
            && self.env.ctx.now_ms.saturating_sub(running.began_ms) >= threshold_ms
        {
            tracing::warn!(
                script = &*running.script.name,
                threshold_ms,
                "slow script: clients get BUSY until it ends"
            );
            running.busy =
                Some(self.env.node_state.busy_scripts.mark_busy(running.script.is_function()));
        }
    }

    /// The store of `shard`, if this shard can run a step there itself.
    fn store_for(&mut self, shard: ShardId, step: &TransactionStep) -> Option<StorePermit> {
        if shard == self.env.id || step.needs_only_store() { self.enter_store(shard) } else { None }
    }

    fn send_ending(
        &mut self,
        id: TransactionId,
        to: ShardId,
        ending: Ending,
        wire: &mut impl Wire,
    ) {
        if let Some(at) = self.enter_store(to) {
            return self.end_participant(at, id, ending, wire);
        }
        if self.has_store(to) {
            self.register_locks(id);
        }
        self.env.send(to, Message::End { transaction: id, ending });
    }

    /// Gives an attempt its position, and runs or sends its first steps.
    fn send_first_steps(
        &mut self,
        steps: SmallVec<(ShardId, TransactionStep), 1>,
        start: Start,
        wire: &mut impl Wire,
    ) {
        let is_own = matches!(steps[..], [(shard, _)] if shard == self.env.id);
        // A lock on a whole shard would be too late as soon as the position has advanced.
        let has_only_slots = steps.iter().all(|(_, step)| step.locks.whole_mode().is_none());
        let mut permit = Permit::default();
        let mut enter =
            |(shard, step): &(ShardId, _)| self.store_for(*shard, step).map(|it| permit.add(it));
        let position = match start {
            Start::At(position) if is_own => enter(&steps[0]).map(|()| position),
            Start::Now | Start::Parked if has_only_slots => {
                steps.iter().try_for_each(enter).map(|()| self.take_position())
            }
            _ => None,
        };
        if let Some(position) = position {
            let order = Order::At(position);
            for (shard, step) in steps {
                self.run_step_in(permit.store(shard), TransactionStep { order, ..step }, wire);
            }
            return;
        }
        self.env.metrics.cross_shard_commands += u64::from(!is_own);
        let order = Order::Offset(self.env.mail.order.next_offset());
        for (to, step) in steps {
            self.env.send(to, Message::Step(TransactionStep { order, ..step }));
        }
    }

    pub(super) fn send_for(
        &mut self,
        id: TransactionId,
        mut to: ShardId,
        message: Message,
        wire: &mut impl Wire,
    ) {
        let mut message = match message {
            Message::Commit(request)
                if Some(request.id.coordinator) == self.store.replication().me
                    && request.id.attempt.shard == self.env.id
                    && let Some(at) = self.enter_store(to) =>
            {
                return self.accept_commit(at, self.env.id, request, wire);
            }
            Message::Read(read) if to == self.env.id => return self.serve_own_read(id, read, wire),
            other => other,
        };
        match &mut message {
            Message::Unblock { client } if let Some(at) = self.enter_store(to) => {
                let (env, store) = self.env_and_store(at);
                return store.unblocked(env, env.id, *client);
            }
            Message::Claim { blocked, ticket, is_servable } if to == self.env.id => {
                return self.claim(to, *blocked, (*ticket, *is_servable), wire);
            }
            Message::Release { blocked, reply } if to == self.env.id => {
                return self.worker.release(*blocked, reply.take());
            }
            Message::Read(_) if let Some((end, _)) = self.env.link_end(to) => to = end,
            Message::Run { offset, .. } => *offset = self.env.mail.order.next_offset(),
            _ => {}
        }
        if self.env.routes.is_local(to) || self.env.has_link(to) {
            self.env.send(to, message);
        } else {
            self.worker.transaction(id).exchange.get().lose(ShardRange::with_len(to, 1));
        }
    }

    /// Takes what a shard of this node reports of a step.
    pub(crate) fn take_step_results(&mut self, from: ShardId, report: StepResults) {
        if let Some(id) = self.worker.transactions().of_attempt(report.transaction) {
            self.worker.transactions_mut().update(id, |it| it.take_report(from, report));
        }
    }

    /// Takes the result of one operation.
    pub(crate) fn take_result(&mut self, id: TransactionId, part: u32, result: OpResult) {
        match result {
            OpResult::Reply { bytes, .. } if part == SERVED_PART => {
                self.worker.release(id, Some(Reply { bytes, values: Vec::new() }));
            }
            result => self.worker.transactions_mut().update(id, |it| it.fill(part, result)),
        }
    }

    /// Takes the end of a step on another node.
    pub(crate) fn take_step_end(
        &mut self,
        from: ShardId,
        attempt: TransactionId,
        outcome: Result<GroupSet, Veto>,
    ) {
        if let Some(id) = self.worker.transactions().of_attempt(attempt) {
            self.worker.transactions_mut().update(id, |it| it.take_step_end(from, outcome));
        }
    }

    /// Aborts the transactions that involve these shards.
    pub(crate) fn lose_coordinated(&mut self, shards: ShardRange) {
        for id in self.worker.transactions().ids(|it| it.state() != State::Parked) {
            let Transaction { job, exchange, .. } = self.worker.transaction(id);
            exchange.get().is_abandoned |= shards.contains(job.client_shard);
            self.worker.transactions_mut().update(id, |it| _ = it.lose(shards));
        }
    }

    /// Ends the rounds whose time is up.
    pub(crate) fn end_overdue_rounds(&mut self) {
        let now_ms = self.env.ctx.now_ms;
        for id in self.worker.transactions().ids(|it| it.exchange.get().is_round_overdue(now_ms)) {
            self.worker.transactions_mut().update(id, Exchange::end_round);
        }
    }

    /// Answers a command that needs this shard's state or the client's connection.
    pub(crate) fn run_local_command(
        &mut self,
        id: TransactionId,
        part: u32,
        command: LocalCommand,
        wire: &mut impl Wire,
    ) {
        let Some(transaction) = self.worker.transactions_mut().get(id) else { return };
        if !transaction.exchange.get().awaits(part) {
            return;
        }
        let mut reply = Reply::default();
        let ticket = Some(Ticket::TransactionPart { transaction: id, part });
        match command {
            LocalCommand::OnConnection(args) => {
                if !self.run_for_exec((id, part), Some(&args), &mut reply, wire) {
                    return;
                }
            }
            LocalCommand::ReadClient => {
                self.run_for_exec((id, part), None, &mut reply, wire);
            }
            LocalCommand::ForScript { args, proto, now_ms } => {
                let command = Command::decode(args.all()).expect("the script's call was decoded");
                let now_ms = std::mem::replace(&mut self.env.ctx.now_ms, now_ms);
                if !admin::run_for_script(self, &command, &mut reply.encoder(proto)) {
                    reply.encoder(proto).error(NOT_FROM_SCRIPTS);
                }
                self.env.ctx.now_ms = now_ms;
            }
            LocalCommand::ConfigureCluster { args, scope } => {
                let Ok(Command::Config(ConfigCommand::Set { pairs })) = Command::decode(args.all())
                else {
                    unreachable!("the call was decoded")
                };
                match admin::configure_cluster(self, pairs, scope) {
                    Ok(operation) => return self.worker.operations_mut().push((ticket, operation)),
                    Err(text) => reply.encoder(Proto::Resp2).error(&text),
                }
            }
            LocalCommand::ChangeIndexes(edit) => {
                return self.worker.operations_mut().push((ticket, Operation::ChangeIndexes(edit)));
            }
            LocalCommand::RefreshMetrics { args, is_in_transaction } => {
                let command = Command::decode(args.all()).expect("the call was decoded");
                self.list_outdated(admin::need_of(&command), is_in_transaction, &mut reply);
            }
            LocalCommand::Answer { args, parts, proto } => {
                let command = Command::decode(args.all()).expect("the call was decoded");
                let parts: Vec<_> = parts.iter().map(|part| Encoded(part)).collect();
                self.answer_question(id, &command, &parts, &mut reply.encoder(proto));
            }
            LocalCommand::Compose { args, parts, proto } => {
                let command = Command::decode(args.all()).expect("the call was decoded");
                let parts: Vec<_> = parts.iter().map(|part| Encoded(part)).collect();
                self.compose(&command, &parts, &mut reply.encoder(proto));
            }
        }
        self.take_result(id, part, OpResult::reply(reply.bytes));
    }

    /// Runs a queued command about the connection, if there is one, and tells its transaction the
    /// client's state. Does nothing if the client has disconnected. Returns false if another thread
    /// answers operation `part`.
    fn run_for_exec(
        &mut self,
        (id, part): (TransactionId, u32),
        args: Option<&ArgumentBuffer>,
        reply: &mut Reply,
        wire: &mut impl Wire,
    ) -> bool {
        let Transaction { recipient, exchange, .. } = self.worker.transaction(id);
        let (Recipient::Client { conn, .. }, exchange) = (*recipient, exchange.clone()) else {
            return true;
        };
        let Some(mut session) = self.worker.take_session(conn) else { return true };
        let mut is_answered = true;
        if let Some(args) = args {
            let command = Command::decode(args.all()).expect("the queued command was decoded");
            let out = &mut reply.encoder(session.proto());
            let after = self.run_on_connection(&mut session, &command, out, |_, _| {
                is_answered = false;
                Ticket::TransactionPart { transaction: id, part }
            });
            if after == After::Close {
                session.close();
            }
        }
        self.renew_user(&mut session, wire);
        exchange.get().connection = Some((session.caller(), session.client(self.env.id).clone()));
        self.worker.put_session(session);
        is_answered
    }

    /// Refreshes the metrics that need no message, and lists the shards that do. The earlier commands of
    /// a transaction may have outdated any shard without saying so yet.
    fn list_outdated(&mut self, need: Need, is_in_transaction: bool, reply: &mut Reply) {
        let mut shards = self.env.routes.local_shards().to_vec();
        shards.retain(|shard| match is_in_transaction {
            true => need > Need::Nothing,
            false => !self.refresh_metrics_of(*shard, need),
        });
        // The answer needs the session, which is in use until the transaction has waited for a message.
        if shards.is_empty() {
            shards.push(self.env.id);
        }
        self.env.metrics.renewal = Renewal::AfterEachTurn;
        let mut out = reply.encoder(Proto::Resp2);
        out.array(shards.len());
        shards.iter().for_each(|shard| out.integer(shard.number().into()));
    }

    /// Answers a transaction's question about the node.
    fn answer_question(
        &mut self,
        id: TransactionId,
        question: &Command<'_>,
        reports: &[Encoded<'_>],
        out: &mut Encoder<'_>,
    ) {
        let Transaction { job, recipient, .. } = self.worker.transaction(id);
        let (caller, recipient) = (job.caller, *recipient);
        let mut session = match recipient {
            Recipient::Client { conn, .. } => self.worker.take_session(conn),
            _ => None,
        };
        admin::answer(self, (&caller, session.as_deref_mut()), question, reports, out);
        session.into_iter().for_each(|session| self.worker.put_session(session));
        self.env.metrics.renewal = Renewal::AfterThisTurn;
    }

    /// Writes a reply from all shards' parts and this shard's state.
    fn compose(&mut self, command: &Command<'_>, parts: &[Encoded<'_>], out: &mut Encoder<'_>) {
        let error = parts.iter().find_map(|part| part.error());
        match (out.memcached(), *command) {
            (Some(_), _) if let Some(error) = error => {
                out.error(String::from_utf8_lossy(error).trim_end());
            }
            (Some(form), Command::Memcached(MemcachedCommand::Stats { .. })) => {
                form.encode_ok("RESET", "", out.bytes());
            }
            (Some(form), _) => {
                self.store.consumers_mut().counts().add(Event::Flush);
                form.encode_ok("OK", "", out.bytes());
            }
            (_, Command::Acl(AclCommand::Log { count })) => {
                let count = self.env.config.acl_log_entries_max.min(count as usize);
                merge::newest_unwrapped(parts, count, out);
            }
            (_, Command::Cluster(_)) => admin::cluster_stats(self, parts, out),
            _ => unreachable!("{command:?} needs no shard"),
        }
    }

    /// Records the time of a transaction that had to wait. It took as long as it had its locks. One
    /// that ends at its first poll is timed like any other command.
    fn time_transaction(&mut self, id: TransactionId, now_ns: u64, reply_bytes: usize) {
        let Transaction { job, exchange, recipient, since_ns, blocking, .. } =
            self.worker.transaction(id);
        let job = job.clone();
        let recipient = *recipient;
        let since_ns = *since_ns;
        let began_ns = exchange.get().began_ns.unwrap_or(now_ns);
        let has_waited = blocking.as_ref().is_some_and(|it| it.registered.is_some());
        let Some(spec) = job.spec() else { return };
        // The time for which a command waits says nothing.
        let mut took_ns = 0;
        if !(has_waited || spec.has(traits::AWAITS_ACKNOWLEDGEMENTS)) {
            took_ns = now_ns.saturating_sub(began_ns);
            let queued_ns = began_ns.saturating_sub(since_ns);
            self.record_timing(job.client_shard, spec, Timing { queued_ns, took_ns, weight: 1 });
            self.charge_client(job.client.as_ref(), spec, took_ns);
        }
        let mut exec = ArgumentBuffer::default();
        let args = match &job.work {
            Work::Command { args, .. } => args.all(),
            _ => {
                exec.push([spec.name.as_bytes()].into_iter());
                exec.all()
            }
        };
        let measured = Measured { took_ns, reply_bytes };
        let conn = match recipient {
            Recipient::Client { conn, .. } => conn,
            Recipient::Shard { request, .. } => request.reply_place().0,
            Recipient::Nobody => return,
        };
        let anonymous = Identity::anonymous(conn, job.caller.client);
        let client = job.client.as_ref().map_or(&anonymous, |it| &it.identity);
        self.record_if_notable((job.client_shard, client), spec, measured, args);
    }

    /// Whether a transaction is an `EXEC` that may have written, and its reply lacks a result.
    fn has_lost_result(&mut self, id: TransactionId) -> bool {
        let Transaction { job, exchange, has_committed, .. } = self.worker.transaction(id);
        matches!(&job.work, Work::Exec { queued, .. } if queued.may_write())
            && *has_committed
            && exchange.get().reply_size.is_incomplete()
    }

    /// Removes a transaction that has its reply. Returns who gets that.
    fn conclude(&mut self, id: TransactionId, reply: &Reply) -> Recipient {
        let transaction = self.worker.transactions_mut().remove(id);
        let job = transaction.job.clone();
        let recipient = transaction.recipient;
        if let Some(blocking) = &transaction.blocking {
            self.store.unregister(&mut self.env, blocking, job.caller.client);
        }
        if let Some(spec) = job.spec() {
            if reply.bytes.len() >= LARGE_RESULT_BYTES {
                self.env.budget.record_reply(reply.bytes.len());
            }
            self.record_reply(job.client_shard, spec, reply);
            // One that ends at its first poll is counted like any other request.
            let has_waited = matches!(recipient, Recipient::Client { reply_index: Some(_), .. });
            let is_internal = job.client.as_ref().is_some_and(|it| it.is_http)
                && job.command().is_some_and(|(_, command)| is_about_node(&command));
            if has_waited && !is_internal {
                self.count_call(spec);
            }
        }
        if let Work::Exec { watched, .. } = &job.work {
            self.end_watch(watched, job.caller.client);
        }
        if let Recipient::Client { conn, reply_index: Some(_) } = recipient
            && matches!(job.work, Work::Command { spec, .. } if spec.has(traits::WATCHES_KEYS))
            && let Some((_, Command::Watch { keys })) = job.command()
        {
            // The keys may have moved, or the client may have ended its watch too early.
            let watched = places_of(job.caller.db, keys, &transaction.exchange.get().view.routes);
            match self.worker.session(conn) {
                Some(session) => session.watch(watched),
                None => self.end_watch(&watched, job.caller.client),
            }
        }
        drop(transaction);
        if let Some(Job { work: Work::Command { args, .. }, .. }) = Rc::into_inner(job)
            && let Arguments::InPlace { request, .. } = args
        {
            // So that it is freed in steps.
            self.store.engine_mut().release_large(request);
        }
        recipient
    }

    /// Ends a transaction, and sends its reply on its way.
    pub(super) fn hand_over_reply(
        &mut self,
        id: TransactionId,
        reply: Reply,
        wire: &mut impl Wire,
    ) {
        let job = self.worker.transaction(id).job.clone();
        let only_reads =
            matches!(job.work, Work::Command { spec, .. } if spec.flags.contains(flags::READONLY));
        let has_lost_result = self.has_lost_result(id);
        let has_untracked_keys = self.worker.transaction(id).exchange.get().has_untracked_keys;
        match self.conclude(id, &reply) {
            Recipient::Client { conn, reply_index } => {
                let Some(mut session) = self.worker.take_session(conn) else { return };
                if has_lost_result {
                    close_for_lost_result(&mut session, wire);
                }
                if session.transaction() == Some(id) {
                    session.end_transaction();
                }
                let reply_index = reply_index.expect("it has waited");
                if !(is_lost(&reply.bytes) && close_instead(&self.env, &mut session, reply_index)) {
                    session.replies_mut().fill(reply_index, reply);
                }
                flush_replies(&mut session, wire);
                enforce_output_limit(&self.env, &session, wire);
                self.worker.put_session(session);
                self.worker.wake(conn);
            }
            Recipient::Shard { from, request } => {
                let lost = || Reply::of(request.caller.proto, |out| out.error(LOST_RESULT));
                let reply = if has_lost_result { lost() } else { reply };
                self.worker.end_transaction_of(&mut self.env, from, &request, &reply.bytes);
                self.return_reply(from, &request, reply, only_reads);
                if has_untracked_keys {
                    self.env.send_invalidation(from, Invalidation::All);
                }
            }
            Recipient::Nobody if matches!(job.work, Work::Relocate(_)) => {
                self.end_relocation(&job, &reply)
            }
            Recipient::Nobody => {}
        }
    }

    /// Sends a transaction's reply to the shard that has forwarded its request.
    pub(crate) fn return_reply(
        &mut self,
        to: ShardId,
        request: &Request,
        mut reply: Reply,
        only_reads: bool,
    ) {
        let is_long = reply.bytes.len() > REPLY_COPIED_BYTES_MAX;
        let is_local = self.env.routes.is_local(to);
        if (is_long || reply.values.len() == 1 && reply.len_bytes() > REPLY_COPIED_BYTES_MAX)
            && is_local
            && let Ticket::Reply { conn, reply_index } = request.ticket
            && !is_forwarded(conn)
        {
            return self.env.send_long_reply(to, (conn, reply_index), reply);
        }
        self.flatten_reply(&mut reply, request.caller.proto, only_reads);
        self.env.answer(to, request.ticket, request.caller.proto, |out| out.encoded(&reply.bytes));
        self.keep_reply(reply);
    }
}
