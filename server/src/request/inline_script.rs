//! A short script whose keys are all on this shard.
//!
//! It runs to its end within one step, so it needs no locks and no messages. Nobody knows in advance
//! whether a script is of this kind. If it needs anything else, it is rolled back unnoticed and
//! becomes an ordinary transaction.

use std::sync::Arc;
use std::task::{Context, Waker};

use velodrome_access::user::User;
use velodrome_data::{EachKey, ExecContext, Failure, Keyspace, Operation, Output, ZeroCopyValue};
use velodrome_metrics::command_times::HEAVY_VALUE_BYTES;
use velodrome_protocol::command::{Command, Keys, Route, Spec};
use velodrome_protocol::resp::{Args, ArgumentRange, Encoder, Proto};
use velodrome_ring::slot;
use velodrome_scripts::ScriptRun;
use velodrome_transactions::{Call, Reply, Resume, Source, Transaction, run_script};

use crate::admin;
use crate::limits::KEYS_PER_OP_MAX;
use crate::mail::batch::{Caller, NO_SLOT, Request, Ticket, TransactionId};
use crate::mail::step::{Op, Task};
use crate::shard::Shard;
use crate::shard::store::maintenance::value_len_of;
use crate::transaction::coordinator::Host;
use crate::transaction::job::{keys_of, mode_of, sorts_by_other_slots};
use crate::transaction::participant::Participant;
use crate::transaction::side_effects::SideEffects;

/// No other shard hears of it, so it needs no id of its own.
const ID: TransactionId = TransactionId { shard: 0, table_index: u32::MAX, serial: 0 };

/// A transaction that gives up wherever an ordinary one would wait.
struct Inline<'s> {
    shard: &'s mut Shard,
    participant: &'s mut Participant,
    caller: Caller,
    side_effects: SideEffects,
}

impl Shard {
    /// Runs a script of an unrestricted client at the current position, and returns its reply.
    /// `None` if it must run as a transaction; nothing has happened then.
    pub(super) fn run_script_inline(
        &mut self,
        caller: Caller,
        spec: &'static Spec,
        args: Args<'_>,
    ) -> Option<Reply> {
        let call = Call { spec, command: spec.decode(args).ok()?, args, source: Source::Client };
        let Command::Eval { keys, .. } = call.command else { return None };
        let (env, store) = (&mut self.env, &mut self.store);
        let is_observed = self.worker.restricted || caller.tracks || caller.no_loop;
        let is_acknowledged = store.replication.is_enabled() || store.awaits_log();
        let is_plain = !(is_observed || is_acknowledged || store.is_tight(0))
            && store.participants().is_idle()
            && keys.iter().all(|(key, _)| env.routes.core(slot(key)) == env.id);
        if !is_plain {
            return None;
        }
        let mut participant = store.participants().create(env.mail.order.current());
        participant.now_ms = Some(env.ctx.now_ms);
        let side_effects = SideEffects::default();
        let mut inline =
            Inline { shard: self, participant: &mut participant, caller, side_effects };
        let mut reply = Reply::default();
        let has_ended = std::pin::pin!(run_script(&mut inline, &call, &mut reply))
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_ready();
        let Inline { side_effects, .. } = inline;
        if has_ended {
            self.store.commit(&mut self.env, ID, &mut participant, 0, None);
            side_effects.add_calls_to(&mut self.env.metrics.calls);
            self.env.metrics.calls.record_reply(spec, &reply.bytes);
            self.env.budget.add_output(reply.bytes.len());
        } else {
            self.store.roll_back(&mut self.env, &mut participant);
        }
        self.store.participants().retire(participant);
        has_ended.then_some(reply)
    }
}

/// Makes the one poll of the script fail.
async fn give_up<T>() -> T {
    std::future::pending().await
}

impl Inline<'_> {
    /// Runs a command on this shard's keys. Returns false if the script must give up.
    fn run(&mut self, call: &Call<'_>, reply: &mut Reply) -> bool {
        let Self { shard, participant, caller, .. } = self;
        let (position, mode) = (participant.journal().position, mode_of(call.spec));
        for slot in keys_of(&call.command).map(slot) {
            let is_awaited = shard.worker.has_awaited_slots && shard.is_awaited_slot(slot);
            if shard.env.routes.core(slot) != shard.env.id || is_awaited {
                return false;
            }
            participant.journal_mut().locks.add(slot, mode);
            shard.store.participants().locks.record(slot, mode, position);
        }
        let ticket = Ticket::TransactionPart { transaction: ID, part: 0 };
        let request =
            Request { ticket, caller: *caller, slot: NO_SLOT, args: ArgumentRange::default() };
        let (spec, client_shard) = (Some(call.spec), shard.env.id);
        let op = Op { request, spec, client_shard, is_timed: false, task: Task::Run };
        let (ctx, command) = (shard.env.context_of(caller), (call.spec, &call.command));
        let out = &mut reply.encoder(caller.proto);
        let ran = shard.run_data_command(participant, &op, command, (&ctx, true), out);
        let Ok(Some(value)) = ran else { return false };
        reply.extend(b"", value);
        self.side_effects.count(call.spec, &reply.bytes);
        shard.store.excess_of(participant).is_none()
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
        _: impl Iterator<Item = Operation<'a>>,
        _: impl FnMut(Output) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        give_up().await
    }

    async fn for_each(&mut self, _: EachKey, _: Keys<'_>) -> Result<i64, Failure> {
        give_up().await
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

    /// The shard had free memory when the script began. Other shards' keys make it give up.
    fn is_full(&self, _: &'static Spec, _: Args<'_>) -> bool {
        false
    }

    fn has_one_owner(&self, command: &Command<'_>) -> bool {
        matches!(command.route(), Route::Key(_) | Route::Keys(_))
    }

    async fn run_on_owners(&mut self, calls: &[Call<'_>], reply: &mut Reply) {
        let is_short = |call: &Call<'_>| {
            value_len_of(call.args) < HEAVY_VALUE_BYTES
                && !matches!(call.command.route(), Route::Keys(keys) if keys.len() > KEYS_PER_OP_MAX)
                && !sorts_by_other_slots(&call.command)
        };
        if !matches!(calls, [call] if is_short(call) && self.run(call, reply)) {
            give_up::<()>().await;
        }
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

    fn start_script(&mut self, command: &Command<'_>) -> Result<ScriptRun, String> {
        self.shard.worker.host.start_script(command)
    }

    async fn yield_script(&mut self, _: &ScriptRun, _: &Call<'_>, _: bool) -> Resume {
        give_up().await
    }
}
