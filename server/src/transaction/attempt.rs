//! One attempt of a transaction, as commands, `EXEC` and scripts see it.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use hashbrown::HashSet;
use velodrome_acl::user::User;
use velodrome_commands::{
    EachKey, ExecContext, Failure, FastPaths, ItemTransfer, KEPT_FULL, Keyspace, OUT_OF_MEMORY,
    Operation, Output, ZeroCopyValue, write_long_reply,
};
use velodrome_engine::LargeRequest;
use velodrome_ids::{ShardId, Slot};
use velodrome_metrics::slow_log::Measured;
use velodrome_protocol::command::{Command, Keys, Route, Spec, Topic, flags};
use velodrome_protocol::resp::{Args, ArgumentBuffer, Encoder, Proto};
use velodrome_ring::colocation::Slots;
use velodrome_ring::indexes::IndexDefinitions;
use velodrome_ring::replication::Member;
use velodrome_scripts::ScriptRun;
use velodrome_transactions::{Call, CallError, Mode, Reply, Resume, Source, Transaction};

use crate::limits::{CLAIMS_PER_ROUND_MAX, KEYS_PER_OP_MAX, SCRIPT_MS_MAX};
use crate::mail::batch::{Caller, Message, NO_SLOT};
use crate::mail::client::Client;
use crate::mail::remote::first_slot;
use crate::mail::step::{Abort, BlockedCommand, DbKey, OpResult, Parked, Task};
use crate::transaction::arguments::Arguments;
use crate::transaction::exchange::{Action, ExchangeHandle, LocalCommand, LongScript};
use crate::transaction::job::{
    Job, Work, locks_of, locks_of_blocked, mode_of, uses_other_slots, writes_to,
};
use crate::transaction::participant::TOO_LARGE;
use crate::transaction::reply_size::HeldBytes;
use crate::transaction::rounds::{Origin, Rounds};
use crate::transaction::side_effects::SideEffects;
use crate::transaction::{all_shards, bulk};

/// What an attempt needs of its node without waiting.
pub(crate) trait Host {
    /// Prepares the script that an `EVAL` or `FCALL` names.
    fn start_script(&self, command: &Command<'_>) -> Result<ScriptRun, String>;

    /// The definitions of the search indexes.
    fn indexes(&self) -> Arc<IndexDefinitions>;

    /// Whether a shard of this node would reject a write for lack of memory.
    fn is_full(&self, shard: ShardId) -> bool;

    /// Whether a shard of this node has connections.
    fn has_clients(&self, shard: ShardId) -> bool;

    /// Whether a shard of this node has subscribers.
    fn has_subscribers(&self, shard: ShardId) -> bool;

    /// How many clients of another node would receive a message.
    fn receivers_on(&self, member: Member, topic: Topic, channel: &[u8]) -> u32;
}

/// A transaction from its first lock to its commit or rollback.
pub(super) struct Attempt {
    pub(super) exchange: ExchangeHandle,
    pub(super) host: Rc<dyn Host>,
    pub(super) rounds: Rounds,
    pub(super) origin: Origin,
    pub(super) side_effects: SideEffects,
    /// Its user may change within `EXEC`.
    pub(super) client: Option<Arc<Client>>,
    /// When the running command of `EXEC` began.
    call_began_ns: u64,
    /// When the running command of a script began.
    script_call_began_ns: u64,
    large_values: Vec<(usize, ZeroCopyValue)>,
    pub(super) serving: Serving,
    /// It has flushed or swapped a database, so its writes cannot be undone.
    has_flushed: bool,
    /// The script discards the reply to its running command.
    pub(super) ignores_reply: bool,
    /// The buffer that has the client's request, if that was too large to copy.
    received: Option<LargeRequest>,
}

/// The blocked clients that an attempt serves.
#[derive(Debug, Default)]
pub(super) struct Serving {
    /// Keys that may serve clients, in the order in which they changed.
    pub(super) keys: VecDeque<DbKey>,
    /// The key whose clients are being served, and whether it has further ones.
    current: Option<(DbKey, bool)>,
    /// One of that key's clients was served or is gone, so others may get their turn.
    has_progress: bool,
    /// The ids of the clients that were served or are gone.
    finished: Vec<u64>,
    /// Clients that are claimed and have no answer yet.
    pub(super) claimed: VecDeque<Parked>,
    pub(super) served: Vec<(Parked, Reply)>,
}

impl Attempt {
    pub(super) fn new(
        exchange: ExchangeHandle,
        host: Rc<dyn Host>,
        job: &Job,
        rounds: Rounds,
    ) -> Self {
        Self {
            exchange,
            host,
            rounds,
            origin: Origin {
                spec: None,
                caller: job.caller,
                client_shard: job.client_shard,
                is_timed: false,
            },
            received: match &job.work {
                Work::Command { args: Arguments::InPlace { request, .. }, .. } => {
                    Some(request.clone())
                }
                _ => None,
            },
            side_effects: SideEffects::default(),
            client: job.client.clone(),
            call_began_ns: 0,
            script_call_began_ns: 0,
            large_values: Vec::new(),
            serving: Serving::default(),
            has_flushed: false,
            ignores_reply: false,
        }
    }

    /// Runs the round, and collects its side effects in the order of its operations.
    pub(super) async fn run_round(&mut self) -> usize {
        let len = self.rounds.run().await;
        let mut exchange = self.exchange.get();
        if !exchange.events.is_empty() {
            exchange.events.sort_by_key(|(part, _)| *part);
            exchange.events.drain(..).for_each(|(_, event)| self.side_effects.notify(event));
        }
        exchange.ready_keys.sort_by_key(|(part, _)| *part);
        for (_, key) in exchange.ready_keys.drain(..) {
            let is_current = self.serving.current.as_ref().is_some_and(|it| it.0 == key);
            if !is_current && self.serving.keys.back() != Some(&key) {
                self.serving.keys.push_back(key);
            }
        }
        len
    }

    /// Takes the reply to a command of the last round.
    pub(super) fn take_reply(&self, index: usize) -> (Vec<u8>, Option<ZeroCopyValue>, u64) {
        reply_of(self.rounds.take(index))
    }

    /// Appends the reply to a long read, and returns how long that took.
    async fn write_long(&self, call: &Call<'_>, item: ItemTransfer, reply: &mut Reply) -> u64 {
        let (ctx, began_ns) = (self.context(), self.exchange.get().now_ns);
        let fits = ctx.result_limit.budget().check(reply.bytes.len());
        let (start, out) = (reply.bytes.len(), &mut reply.encoder(self.proto()));
        match fits {
            Ok(()) => write_long_reply(&call.command, &item, &ctx, out).await,
            Err(over) => {
                self.exchange.get().reply_size.leave_out();
                over.write(out);
            }
        }
        let mut exchange = self.exchange.get();
        exchange.reply_size.add_written(out.written_len() - start);
        exchange.now_ns.saturating_sub(began_ns)
    }

    /// The slots of the selected database.
    pub(super) fn slots(&self) -> Slots {
        self.rounds.view().routes.slots(self.origin.caller.db)
    }

    fn shard_of(&self, slot: Slot) -> ShardId {
        self.rounds.view().routes.shard_of(slot)
    }

    /// The shard of a slot, which the next round locks if necessary.
    pub(super) fn owner(&mut self, slot: Slot, mode: Mode) -> (ShardId, Slot) {
        let shard = self.shard_of(slot);
        debug_assert!(self.rounds.may_lock(shard), "the plan covers every key");
        self.rounds.require_slot(slot, mode);
        if mode == Mode::Exclusive {
            self.rounds.mark_written();
        }
        (shard, slot)
    }

    /// Adds a command that one shard runs.
    fn add_call(&mut self, call: &Call<'_>) {
        self.origin.spec = Some(call.spec);
        let place = match call.command.route() {
            Route::Key(key) => self.owner(self.slots().of(key), mode_of(call.spec)),
            _ => {
                let locks = locks_of(call.spec, &call.command, self.slots());
                let first = first_slot(&call.command, self.slots()).expect("it has one owner");
                let place = self.owner(first, Mode::Shared);
                self.rounds.require(&locks);
                if call.spec.flags.contains(flags::WRITE) {
                    self.rounds.mark_written();
                }
                place
            }
        };
        let is_logged =
            call.source == Source::Script && self.rounds.view().thresholds.logs_script_calls;
        let origin = Origin { is_timed: call.source == Source::Multi || is_logged, ..self.origin };
        if matches!((&call.command, call.source), (Command::Packed { .. }, Source::Client))
            && let Some(received) = self.received.take()
            && self.rounds.add_in_place(place, origin, call.args, received)
        {
            return;
        }
        self.rounds.reserve_arguments(place.0, call.args.len(), call.args.lens().sum());
        self.rounds.add_command(place, origin, call.args.iter());
    }

    fn finish_call(&mut self, call: &Call<'_>, reply: &[u8], measured: Measured) {
        self.side_effects.end_call(call, reply, (measured, 1), &self.rounds.view().thresholds);
        if call.source == Source::Script {
            self.exchange.get().reply_size.end_script_call();
        }
    }

    fn show(&mut self, call: &Call<'_>) {
        if self.rounds.view().thresholds.is_monitored {
            self.side_effects.monitor(call, self.origin.caller.db);
        }
        if call.source == Source::Script
            && call.spec.flags.contains(flags::WRITE)
            && let Some(script) = &mut self.exchange.get().script
        {
            script.has_written = true;
        }
    }
}

/// The bytes, the large value and the duration of a command's reply.
fn reply_of(result: OpResult) -> (Vec<u8>, Option<ZeroCopyValue>, u64) {
    match result {
        OpResult::Reply { bytes, value, took_ns } => (bytes, value, took_ns),
        // Only a faulty node answers a command with an item.
        _ => (b"-ERR another node sent an unexpected reply\r\n".to_vec(), None, 0),
    }
}

/// The text of an error reply.
pub(super) fn failure_of(reply: &[u8]) -> Option<Failure> {
    let text = reply.strip_prefix(b"-")?;
    Some(String::from_utf8_lossy(text).trim_end().to_owned().into())
}

impl Keyspace for Attempt {
    fn context(&self) -> ExecContext {
        ExecContext { no_touch: self.origin.caller.no_touch, ..self.rounds.view().ctx }
    }

    fn db(&self) -> u8 {
        self.origin.caller.db
    }

    fn collection_seed(&self) -> u64 {
        self.rounds.view().collection_seed
    }

    fn is_remote(&self, key: &[u8]) -> bool {
        !self.rounds.view().routes.is_local(self.shard_of(self.slots().of(key)))
    }

    async fn apply<'a>(
        &mut self,
        operations: impl Iterator<Item = Operation<'a>>,
        mut receive: impl FnMut(Output) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let before = self.exchange.get().reply_size.held();
        let mut outcome = Ok(());
        for operation in operations {
            let slot = operation
                .slot
                .unwrap_or_else(|| self.slots().select(operation.db).of(&operation.key));
            let place = self.owner(slot, Mode::of(operation.writes()));
            let caller = Caller { db: operation.db, ..self.origin.caller };
            let task = Task::Apply(operation.into_owned());
            self.rounds.add_task(place, Origin { caller, ..self.origin }, task);
        }
        for index in 0..self.run_round().await {
            let OpResult::Output(output) = self.rounds.take(index) else {
                unreachable!("a typed operation has an output")
            };
            outcome = outcome.and_then(|()| receive(output?));
        }
        self.exchange.get().reply_size.release_to(before);
        outcome
    }
}

impl FastPaths for Attempt {
    async fn for_each(&mut self, action: EachKey, keys: Keys<'_>) -> Result<i64, Failure> {
        bulk::for_each(self, action, keys).await
    }

    async fn write_values(&mut self, keys: Keys<'_>, out: &mut Encoder<'_>) -> Result<(), Failure> {
        let large_values = bulk::write_values(self, keys, out).await?;
        self.large_values.extend(large_values);
        Ok(())
    }
}

impl Transaction for Attempt {
    const SENDS_ROUNDS: bool = true;

    fn proto(&self) -> Proto {
        self.origin.caller.proto
    }

    fn select(&mut self, db: u8, proto: Proto) {
        (self.origin.caller.db, self.origin.caller.proto) = (db, proto);
    }

    fn user(&self) -> Option<&User> {
        self.client.as_ref()?.restricted_user()
    }

    fn lacks_replicas(&self) -> bool {
        self.rounds.view().lacks_replicas
    }

    fn memory_error(&self, spec: &'static Spec, args: Args<'_>) -> Option<&'static str> {
        let view = self.rounds.view();
        // Only the limit of a kept database refuses `MOVE`.
        let takes_memory = || spec.full_name != "move";
        if view.is_starved || !view.can_reject_writes {
            return (view.is_starved && takes_memory()).then_some(OUT_OF_MEMORY);
        }
        let is_kept_full = writes_to(view.full_databases, self.origin.caller.db, spec, args);
        let mut shards =
            spec.keys_in(args).map(|(key, _)| self.shard_of(self.slots().of(key))).peekable();
        let keyless = shards.peek().is_none().then_some(view.shard);
        let mut local = shards.chain(keyless).filter(|shard| view.routes.is_local(*shard));
        if is_kept_full {
            return local.next().map(|_| KEPT_FULL);
        }
        (takes_memory() && local.any(|it| self.host.is_full(it))).then_some(OUT_OF_MEMORY)
    }

    async fn abort_for_memory(&mut self) {
        if self.rounds.is_isolated() && !self.has_flushed {
            self.exchange.abort::<()>(Abort::Refused(TOO_LARGE)).await;
        }
    }

    fn has_one_owner(&self, command: &Command<'_>) -> bool {
        let slots = self.slots();
        let is_here = |slot| self.rounds.view().routes.is_local(self.shard_of(slot));
        match command.route() {
            _ if matches!(command, Command::Eval { .. }) || uses_other_slots(command, slots) => {
                false
            }
            // Only a coordinator can pause while it merges or sorts.
            _ if velodrome_commands::merges_or_sorts(command)
                && first_slot(command, slots).is_some_and(is_here) =>
            {
                false
            }
            Route::Key(_) | Route::Slot(_) => true,
            Route::Keys(keys) => {
                let first = self.shard_of(self.slots().of(keys.key(0)));
                // A long bulk command is cut into pieces, so that other clients run in between.
                let is_long = keys.len() > KEYS_PER_OP_MAX && velodrome_commands::is_bulk(command);
                let runs_key_by_key =
                    matches!(command, Command::MGet { .. } | Command::PackedKeys { .. });
                !is_long
                    && !runs_key_by_key
                    && keys.iter().all(|(key, _)| self.shard_of(self.slots().of(key)) == first)
            }
            _ => false,
        }
    }

    async fn run_on_owners(&mut self, calls: &[Call<'_>], reply: &mut Reply) {
        for call in calls {
            self.show(call);
            self.add_call(call);
        }
        self.run_round().await;
        for (index, call) in calls.iter().enumerate() {
            let (start, mut shared_bytes) = (reply.bytes.len(), 0);
            let took_ns = match self.rounds.take(index) {
                OpResult::Snapshot(item) => Box::pin(self.write_long(call, item, reply)).await,
                result => {
                    let (bytes, value, took_ns) = reply_of(result);
                    shared_bytes = value.as_ref().map_or(0, |it| it.value.len());
                    reply.extend(&bytes, value);
                    took_ns
                }
            };
            let reply_bytes = reply.bytes.len() - start + shared_bytes;
            self.finish_call(call, &reply.bytes[start..], Measured { took_ns, reply_bytes });
        }
    }

    async fn run_on_node(&mut self, call: &Call<'_>, reply: &mut Reply) {
        self.has_flushed |=
            call.spec.flags.contains(flags::WRITE) && !matches!(call.command, Command::Remove(_));
        if let Err(failure) = all_shards::run(self, call, reply).await {
            reply.encoder(self.proto()).error(&failure);
        }
    }

    fn take_large_values(&mut self) -> Vec<(usize, ZeroCopyValue)> {
        std::mem::take(&mut self.large_values)
    }

    fn expect_last_round(&mut self) {
        self.rounds.expect_last_round();
    }

    fn ignore_reply(&mut self, is_ignored: bool) {
        self.ignores_reply = is_ignored;
    }

    fn begin_call(&mut self, call: &Call<'_>) {
        self.origin.spec = Some(call.spec);
        self.show(call);
        let mut exchange = self.exchange.get();
        match call.source {
            Source::Multi => self.call_began_ns = exchange.now_ns,
            Source::Script => self.script_call_began_ns = exchange.now_ns,
            Source::Client | Source::Blocked => {}
        }
        if call.is_script() {
            exchange.reply_size.begin_script();
        }
    }

    fn end_call(&mut self, call: &Call<'_>, reply: &[u8]) {
        let mut exchange = self.exchange.get();
        if call.is_script() {
            exchange.script = None;
            exchange.reply_size.end_script();
        }
        let is_from_script = call.source == Source::Script;
        let began_ns = if is_from_script { self.script_call_began_ns } else { self.call_began_ns };
        let took_ns = exchange.now_ns.saturating_sub(began_ns);
        drop(exchange);
        self.finish_call(call, reply, Measured { took_ns, reply_bytes: reply.len() });
    }

    fn record_error(&mut self, error: CallError, reply: &[u8]) {
        self.side_effects.record_error(error, reply);
    }

    fn start_script(&mut self, command: &Command<'_>) -> Result<ScriptRun, String> {
        self.host.start_script(command)
    }

    async fn yield_script(
        &mut self,
        run: &ScriptRun,
        call: &Call<'_>,
        has_written: bool,
    ) -> Resume {
        self.exchange.get().script.get_or_insert_with(|| LongScript {
            script: run.script().clone(),
            args: ArgumentBuffer::of(call.args),
            began_ms: self.rounds.view().ctx.now_ms,
            has_written,
            is_killed: false,
            busy: None,
        });
        self.exchange.perform(Action::Yield).await;
        let exchange = self.exchange.get();
        match exchange.script.as_ref().expect("it stays until the script ends") {
            script if script.is_killed => Resume::Killed,
            script if !has_written && exchange.now_ms > script.began_ms + SCRIPT_MS_MAX => {
                Resume::TimedOut
            }
            _ => Resume::Continue,
        }
    }
}

impl Attempt {
    /// Serves the clients for which it has made keys ready, first come first served. Serving one
    /// can make further keys ready, as `BLMOVE` does.
    pub(super) async fn serve_blocked(&mut self) {
        while let Some(ready) = self.find_ready().await {
            for client in self.claim(ready).await {
                let BlockedCommand { transaction, caller, args } = &*client.0;
                let call = Call::decode(args.all(), Source::Blocked).expect("it has run before");
                (self.origin.caller, self.origin.client_shard) = (*caller, transaction.shard);
                self.exchange.get().reply_size.release_to(HeldBytes::default());
                let mut reply = Reply::default();
                call.run(self, &mut reply).await;
                self.serving.claimed.pop_front();
                if reply.is_null() {
                    // An earlier client has taken several elements. This one keeps its place.
                    self.release(&client, None);
                } else {
                    self.serving.has_progress = true;
                    self.serving.finished.push(caller.client);
                    self.serving.served.push((client, reply));
                }
            }
        }
    }

    /// The next blocked clients whose key is ready, longest-waiting first.
    async fn find_ready(&mut self) -> Option<Vec<Parked>> {
        loop {
            let has_progress = std::mem::take(&mut self.serving.has_progress);
            let current = self.serving.current.take().filter(|it| it.1 && has_progress);
            let key = current.map(|(key, _)| key).or_else(|| self.serving.keys.pop_front())?;
            let (routes, slot) =
                (&self.rounds.view().routes, self.slots().select(key.0).of(&key.1));
            if !routes.is_local(self.shard_of(slot)) || routes.colocation.closed().contains(key.0) {
                // It has moved, and its waiters register again.
                continue;
            }
            // A key that was only evicted or found expired is not locked yet.
            let place = self.owner(slot, Mode::Exclusive);
            let task = Task::FindReady { key: key.clone(), skipped: self.serving.finished.clone() };
            self.rounds.add_task(place, self.origin, task);
            self.run_round().await;
            if let OpResult::Ready { clients, has_more } = self.rounds.take(0)
                && !clients.is_empty()
            {
                self.serving.current = Some((key, has_more));
                return Some(clients);
            }
        }
    }

    /// Locks the keys of these clients, and returns those that are still waiting. They cannot time
    /// out until they are released.
    async fn claim(&mut self, mut clients: Vec<Parked>) -> Vec<Parked> {
        if clients.len() > CLAIMS_PER_ROUND_MAX {
            clients.truncate(CLAIMS_PER_ROUND_MAX);
            self.serving.current.iter_mut().for_each(|(_, has_more)| *has_more = true);
        }
        let mut parted = HashSet::new();
        for Parked(client) in &clients {
            let locks = locks_of_blocked(client, &self.rounds.view().routes);
            let is_in_reach =
                |shard| self.rounds.may_lock(shard) && self.rounds.view().reaches(shard);
            if !locks.slots().iter().all(|(slot, _)| is_in_reach(self.shard_of(*slot))) {
                // It finds out why when it tries again.
                parted.insert(client.transaction);
            } else {
                self.rounds.require(&locks);
            }
        }
        // With its keys locked, no other transaction can be serving a client.
        self.run_round().await;
        for Parked(client) in &clients {
            let ticket = self.rounds.add_part();
            let is_servable = !parted.contains(&client.transaction);
            let claim = Message::Claim { blocked: client.transaction, ticket, is_servable };
            self.exchange.get().send(client.transaction.shard, claim);
            self.serving.claimed.push_back(Parked(client.clone()));
        }
        self.run_round().await;
        let mut answers = (0..).map(|index| self.take_reply(index).0 == b"+OK\r\n");
        let (claimed, gone): (Vec<_>, Vec<_>) =
            clients.into_iter().partition(|_| answers.next() == Some(true));
        self.serving.claimed = claimed.iter().cloned().collect();
        self.serving.has_progress |= !gone.is_empty();
        self.serving.finished.extend(gone.iter().map(|Parked(client)| client.caller.client));
        claimed
    }

    /// Ends the claim on a blocked client, with its reply if it was served.
    pub(super) fn release(&self, Parked(client): &Parked, reply: Option<Reply>) {
        let message = Message::Release { blocked: client.transaction, reply };
        self.exchange.push(Action::Send(client.transaction.shard, message));
    }

    /// Adds a command without a key for each of these shards.
    pub(super) fn add_to_shards<'a>(
        &mut self,
        shards: &[ShardId],
        caller: Caller,
        words: impl Iterator<Item = &'a [u8]> + Clone,
    ) {
        for shard in shards {
            let origin = Origin { caller, ..self.origin };
            self.rounds.add_command((*shard, NO_SLOT), origin, words.clone());
        }
    }

    /// Has the coordinator's shard answer a command, in a round of its own.
    pub(super) async fn run_locally(&mut self, command: LocalCommand) -> Vec<u8> {
        let part = self.rounds.add_part().part().expect("operations are numbered");
        self.exchange.push(Action::Local { part, command: Box::new(command) });
        self.run_round().await;
        self.take_reply(0).0
    }

    /// Runs the round, and returns the replies to its commands.
    pub(super) async fn collect_replies(&mut self) -> Vec<Vec<u8>> {
        (0..self.run_round().await).map(|index| self.take_reply(index).0).collect()
    }

    /// Aborts the attempt if a shard was not ready for it, so that it is tried again later.
    pub(super) async fn retry_if_unserved(&self, replies: &[Vec<u8>]) {
        if replies.iter().any(|reply| reply.starts_with(b"-TRYAGAIN")) {
            self.exchange.abort::<()>(Abort::Unserved).await;
        }
    }
}
