//! A short script, blocking pop, `SORT` or move between shards, in stores that this shard has acquired.
//!
//! It runs to its end within one step, so it needs no locks and no messages. That is not known in
//! advance, so its writes are journaled. If it needs anything else or has to block, it is rolled back
//! unnoticed and goes to a coordinator.

use std::sync::Arc;
use std::task::{Context, Waker};

use smallvec::SmallVec;
use velodrome_access::user::User;
use velodrome_collections::steps::SHORT_ROWS_MAX;
use velodrome_data::{EachKey, ExecContext, Failure, Keyspace, Operation, Output, ZeroCopyValue};
use velodrome_metrics::command_times::HEAVY_VALUE_BYTES;
use velodrome_protocol::command::{Command, Keys, Route, Spec};
use velodrome_protocol::resp::{Args, ArgumentBuffer, ArgumentRange, Encoded, Encoder, Proto};
use velodrome_ring::slot;
use velodrome_scripts::ScriptRun;
use velodrome_sync::ShardSet;
use velodrome_transactions::{
    Call, CallError, Mode, Reply, Resume, Source, Transaction, run_script, try_blocking,
};

use crate::admin;
use crate::limits::KEYS_PER_OP_MAX;
use crate::mail::batch::{Caller, NO_SLOT, Request, Ticket, TransactionId};
use crate::mail::step::{Op, Task};
use crate::session::Session;
use crate::session::output::reply_with;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::loans::Obstacle;
use crate::shard::store::maintenance::value_len_of;
use crate::shard::store::operations::Stop;
use crate::transaction::coordinator::Host;
use crate::transaction::job::{keys_of, mode_of, sorts_by_other_slots};
use crate::transaction::participant::Participant;
use crate::transaction::side_effects::SideEffects;

/// No other shard hears of it, so it needs no id of its own.
const ID: TransactionId = TransactionId { shard: 0, table_index: u32::MAX, serial: 0 };

/// Copying this much takes about as long as an operation.
const BYTES_PER_OPERATION: usize = 1024;

/// The stores that an inline transaction may use.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    /// This shard's only, because the script has a position in a batch.
    Shard,
    /// Also those that it can borrow.
    Node,
}

/// A transaction that gives up wherever an ordinary one would wait.
struct Inline<'s> {
    shard: &'s mut Shard,
    reach: Reach,
    now_ms: u64,
    /// Its part in each store that it has used.
    participants: SmallVec<[(u16, Box<Participant>); 4]>,
    caller: Caller,
    side_effects: SideEffects,
    /// Its operations so far. Long values count as several.
    operations: usize,
    /// Why it has given up, if it has.
    obstacle: Obstacle,
}

impl Shard {
    /// Runs a client's command inline if it is short, or postpones it until that may be possible.
    /// Returns false if it needs a coordinator.
    pub(super) fn try_transaction_inline(
        &mut self,
        session: &mut Session,
        call: &Call<'_>,
        wire: &mut impl Wire,
    ) -> bool {
        let may_try = match call.is_script() {
            true => session.is_unrestricted,
            false => is_usually_short(&call.command),
        };
        if !may_try || !self.is_in_order(session) {
            return false;
        }
        match self.run_transaction_inline(session.caller(), call, Reach::Node) {
            Ok(reply) => {
                reply_with(session, wire, reply);
                true
            }
            Err(obstacle) => self.postpone(session, obstacle),
        }
    }

    /// Runs a command at the current position, and returns its reply. The calls of a script are not
    /// checked against ACLs. After an error, nothing has happened.
    pub(super) fn run_transaction_inline(
        &mut self,
        caller: Caller,
        call: &Call<'_>,
        reach: Reach,
    ) -> Result<Reply, Obstacle> {
        let is_observed = self.worker.restricted
            || caller.tracks
            || caller.no_loop
            || self.env.logs_script_calls();
        let is_acknowledged = self.store.replication.is_enabled() || self.store.awaits_log();
        if is_observed || is_acknowledged || self.store.is_tight(0) {
            return Err(Obstacle::Other);
        }
        let acquire = |key| self.acquire_for(slot(key), mode_of(call.spec), reach).map(drop);
        match &call.command {
            Command::Eval { keys, .. } => keys.iter().map(|(key, _)| key).try_for_each(acquire)?,
            command => keys_of(command).try_for_each(acquire)?,
        }
        if let Command::Sort { keys, .. } = &call.command {
            let source = self.env.routes.core(slot(keys.key(keys.len() - 1)));
            if self.is_long_in(source, &call.command, caller.db) {
                return Err(Obstacle::Other);
            }
        }
        let mut inline = Inline {
            now_ms: self.env.ctx.now_ms,
            shard: self,
            reach,
            participants: SmallVec::new(),
            caller,
            side_effects: SideEffects::default(),
            operations: 0,
            obstacle: Obstacle::Other,
        };
        let mut reply = Reply::default();
        let has_ended = std::pin::pin!(inline.run_call(call, &mut reply))
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_ready();
        if !has_ended {
            return Err(inline.roll_back());
        }
        inline.commit();
        self.env.metrics.calls.record_reply(call.spec, &reply.bytes);
        self.env.metrics.reply_bytes = reply.len_bytes();
        self.env.budget.add_output(reply.bytes.len());
        Ok(reply)
    }

    /// Acquires the store of a slot that may be used at once, and returns its shard.
    fn acquire_for(&mut self, slot: u16, mode: Mode, reach: Reach) -> Result<u16, Obstacle> {
        let is_in_reach = reach == Reach::Node || self.env.routes.core(slot) == self.env.id;
        if !is_in_reach {
            return Err(Obstacle::Other);
        }
        let shard = self.acquire_store_of(slot, mode)?;
        if self.acquired_store(shard).is_tight(0) { Err(Obstacle::Other) } else { Ok(shard) }
    }
}

/// Whether a command is short, or else finds out that it is not before it has done much.
fn is_usually_short(command: &Command<'_>) -> bool {
    let is_listed = match command {
        Command::ListMove { .. }
        | Command::SetMove { .. }
        | Command::MultiPop { .. }
        | Command::Rename { .. }
        | Command::Copy { .. }
        | Command::Sort { .. }
        | Command::ReadStreams(_) => true,
        Command::Merge(merge) => !merge.stores,
        _ => false,
    };
    is_listed && keys_of(command).nth(KEYS_PER_OP_MAX).is_none()
}

/// Makes the one poll of the transaction fail.
async fn give_up<T>() -> T {
    std::future::pending().await
}

impl Inline<'_> {
    async fn run_call(&mut self, call: &Call<'_>, reply: &mut Reply) {
        if call.is_script() {
            run_script(self, call, reply).await;
        } else if call.command.block_ms().is_some() {
            let found = try_blocking(self, call).await.map_err(|_| Obstacle::Other);
            *reply = self.unless_blocked(found).await;
        } else {
            call.run(self, reply).await;
        }
    }

    fn commit(&mut self) {
        let (shard, mut written) = (&mut *self.shard, ShardSet::default());
        for (owner, mut participant) in self.participants.drain(..) {
            // Only now is the position final.
            let locks = participant.journal().locks.slots();
            locks.iter().for_each(|(slot, mode)| shard.stamp(*slot, *mode));
            if participant.journal().has_written() {
                written.insert(owner);
            }
            let store = shard.loans.get_mut(owner).unwrap_or(&mut shard.store);
            store.commit(&mut shard.env, ID, &mut participant, 0, None);
            store.participants().retire(participant);
        }
        shard.finish_writes(written);
        self.side_effects.add_calls_to(&mut shard.env.metrics.calls);
    }

    fn roll_back(&mut self) -> Obstacle {
        let Shard { env, store, loans, .. } = &mut *self.shard;
        for (owner, mut participant) in self.participants.drain(..) {
            let store = loans.get_mut(owner).unwrap_or(store);
            store.roll_back(env, &mut participant);
            store.participants().retire(participant);
        }
        self.obstacle
    }

    /// Claims a slot, and returns the index of its participant.
    fn enter(&mut self, slot: u16, mode: Mode) -> Result<usize, Obstacle> {
        let Self { shard, participants, .. } = self;
        if shard.worker.has_awaited_slots && shard.is_awaited_slot(slot) {
            return Err(Obstacle::Other);
        }
        let owner = shard.acquire_for(slot, mode, self.reach)?;
        if shard.env.ctx.now_ms != self.now_ms {
            // The store has seen a later time, which the next try has too.
            return Err(Obstacle::Busy(owner));
        }
        let at = participants.iter().position(|it| it.0 == owner).unwrap_or_else(|| {
            let position = shard.env.mail.order.current();
            let mut participant = shard.acquired_store(owner).participants().create(position);
            participant.now_ms = Some(self.now_ms);
            participants.push((owner, participant));
            participants.len() - 1
        });
        participants[at].1.journal_mut().locks.add(slot, mode);
        Ok(at)
    }

    /// Runs an operation of the participant at index `at`, in its store.
    fn operate<R>(
        &mut self,
        at: usize,
        spec: Option<&'static Spec>,
        run: impl FnOnce(&mut Shard, &mut Participant, &Op, &ExecContext) -> Result<R, Stop>,
    ) -> Result<R, Obstacle> {
        let ticket = Ticket::TransactionPart { transaction: ID, part: 0 };
        let request =
            Request { ticket, caller: self.caller, slot: NO_SLOT, args: ArgumentRange::default() };
        let op = Op {
            request,
            spec,
            client_shard: self.shard.env.id,
            is_timed: false,
            counts_lookups: true,
            task: Task::Run,
        };
        let (ctx, (owner, participant)) = (self.context(), &mut self.participants[at]);
        self.shard.with_store(*owner, |shard| {
            let result = run(shard, participant, &op, &ctx).ok();
            result.filter(|_| shard.store.excess_of(participant).is_none()).ok_or(Obstacle::Other)
        })
    }

    /// Runs a command whose keys share a shard.
    fn run(&mut self, call: &Call<'_>, reply: &mut Reply) -> Result<(), Obstacle> {
        let mut at = 0;
        for key in keys_of(&call.command) {
            at = self.enter(slot(key), mode_of(call.spec))?;
        }
        if self.shard.is_long_in(self.participants[at].0, &call.command, self.caller.db) {
            return Err(Obstacle::Other);
        }
        let (command, out) = ((call.spec, &call.command), &mut reply.encoder(self.caller.proto));
        let value = self.operate(at, Some(call.spec), |shard, participant, op, ctx| {
            shard.run_data_command(participant, op, command, (ctx, true), out)
        })?;
        reply.extend(b"", value.ok_or(Obstacle::Other)?);
        Ok(())
    }

    fn apply_now(
        &mut self,
        operation: &Operation<'_>,
    ) -> Result<Result<Output, Failure>, Obstacle> {
        if operation.stored_len() >= HEAVY_VALUE_BYTES || self.operations >= SHORT_ROWS_MAX {
            return Err(Obstacle::Other);
        }
        let at = self.enter(slot(&operation.key), Mode::of(operation.writes()))?;
        let output = self.operate(at, None, |shard, participant, op, ctx| {
            shard.store.apply(&mut shard.env, participant, op, operation, (ctx, true))
        })?;
        self.operations += 1 + output.as_ref().map_or(0, Output::len_bytes) / BYTES_PER_OPERATION;
        // Work on a long string would stall the stores' owners, and its result cannot be stored.
        let is_heavy = matches!(&output, Ok(Output::Item(Some(item)))
            if !item.is_collection() && item.value_len() >= HEAVY_VALUE_BYTES);
        if is_heavy { Err(Obstacle::Other) } else { Ok(output) }
    }

    /// Gives up if there is an obstacle.
    async fn unless_blocked<T>(&mut self, result: Result<T, Obstacle>) -> T {
        match result {
            Ok(value) => value,
            Err(obstacle) => {
                self.obstacle = obstacle;
                give_up().await
            }
        }
    }
}

impl Keyspace for Inline<'_> {
    fn context(&self) -> ExecContext {
        self.shard.env.context_of(&self.caller)
    }

    fn db(&self) -> u8 {
        self.caller.db
    }

    fn collection_seed(&self) -> u64 {
        self.shard.store.engine.collection_seed()
    }

    async fn apply<'a>(
        &mut self,
        operations: impl Iterator<Item = Operation<'a>>,
        mut receive: impl FnMut(Output) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        for operation in operations {
            let applied = self.apply_now(&operation);
            receive(self.unless_blocked(applied).await?)?;
        }
        Ok(())
    }

    async fn for_each(&mut self, action: EachKey, keys: Keys<'_>) -> Result<i64, Failure> {
        let name: &[u8] = match action {
            _ if keys.len() > KEYS_PER_OP_MAX => give_up().await,
            EachKey::Delete => b"DEL",
            EachKey::Exists => b"EXISTS",
            EachKey::Touch => b"TOUCH",
            EachKey::Probe | EachKey::Set(_) => give_up().await,
        };
        let (mut args, mut count) = (ArgumentBuffer::default(), 0);
        for (key, _) in keys.iter() {
            let (range, mut reply) = (args.push([name, key].into_iter()), Reply::default());
            let call = Call::decode(args.get(range), Source::Script).expect("it takes one key");
            let ran = self.run(&call, &mut reply);
            self.unless_blocked(ran).await;
            count += Encoded(&reply.bytes).integer();
        }
        Ok(count)
    }

    async fn write_values(&mut self, _: Keys<'_>, _: &mut Encoder<'_>) -> Result<(), Failure> {
        give_up().await
    }
}

impl Transaction for Inline<'_> {
    fn proto(&self) -> Proto {
        self.caller.proto
    }

    fn select(&mut self, db: u8, proto: Proto) {
        (self.caller.db, self.caller.proto) = (db, proto);
    }

    fn user(&self) -> Option<Arc<User>> {
        None
    }

    /// It gives up at a store that is short of memory.
    fn is_full(&self, _: &'static Spec, _: Args<'_>) -> bool {
        false
    }

    async fn abort_for_memory(&mut self) {
        give_up().await
    }

    fn has_one_owner(&self, command: &Command<'_>) -> bool {
        match command.route() {
            Route::Key(_) => true,
            Route::Keys(keys) => {
                !sorts_by_other_slots(command) && self.shard.only_shard_of(keys).is_some()
            }
            _ => false,
        }
    }

    async fn run_on_owners(&mut self, calls: &[Call<'_>], reply: &mut Reply) {
        let is_short = |call: &Call<'_>| {
            value_len_of(call.args) < HEAVY_VALUE_BYTES
                && !matches!(call.command.route(), Route::Keys(keys) if keys.len() > KEYS_PER_OP_MAX)
        };
        let [call] = calls else { return give_up().await };
        let ran = if is_short(call) { self.run(call, reply) } else { Err(Obstacle::Other) };
        self.unless_blocked(ran).await;
        self.end_call(call, &reply.bytes);
    }

    async fn run_on_node(&mut self, call: &Call<'_>, reply: &mut Reply) {
        if !admin::run_for_script(self.shard, &call.command, &mut reply.encoder(self.caller.proto))
        {
            give_up::<()>().await;
        }
    }

    fn take_large_values(&mut self) -> Vec<(usize, ZeroCopyValue)> {
        Vec::new()
    }

    fn expect_last_round(&mut self) {}

    fn begin_call(&mut self, _: &Call<'_>) {}

    fn end_call(&mut self, call: &Call<'_>, reply: &[u8]) {
        if call.source == Source::Script {
            self.side_effects.count(call.spec, reply);
        }
    }

    fn record_error(&mut self, error: CallError, reply: &[u8]) {
        self.side_effects.record_error(error, reply);
    }

    fn start_script(&mut self, command: &Command<'_>) -> Result<ScriptRun, String> {
        self.shard.worker.host.start_script(command)
    }

    async fn yield_script(&mut self, _: &ScriptRun, _: &Call<'_>, _: bool) -> Resume {
        give_up().await
    }
}
