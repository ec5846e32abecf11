//! The path of a request: admit, plan, execute, record.
//!
//! ```text
//!                   ┌─► step ───────────────────────────────────┐
//! admit ─► plan ────┼─► forward ─► batch or link ─► serve ─► step ─► record ─► reply, at once or
//!                   ├─► scatter ─► batches ─► part ─► step ─► join
//!                   ├─► transaction: direct, then by message ─► step           deferred
//!                   └─► connection ─────────────────────────────┘
//! ```
//!
//! | module | job |
//! |---|---|
//! | `admit` | whether a request runs, is queued, waits or is refused |
//! | `plan` | where it runs, by what the gate (`shard/gate.rs`) permits |
//! | `step` | runs one command in its stores; the only caller of command code |
//! | `forward`, `serve` | sends it to the shard of its keys; runs it there |
//! | `scatter`, `part`, `join` | splits it by the shards of its keys; runs a part there; joins the results |
//! | `fence` | sends a transaction whole to the node of its keys; runs it there |
//! | `bundle` | sends consecutive conditional writes to the primary as one transaction |
//! | `transact`, `multi` | runs it as a transaction (`transaction/`); `MULTI` and `WATCH` |
//! | `home` | sends a script to the shard of its first key |
//! | `unblock` | runs the commands of blocked clients whose keys it has made ready |
//! | `connection`, `sync` | commands about the connection or the node; `SYNC` |
//! | `confirm` | what a reply waits for: the append-only log and replicas |
//! | `reply` | errors, and deferred replies |
//! | `record` | statistics, command logs, `MONITOR` and denials, for every route |
//!
//! The route depends on where the keys are and on who has their stores. ACLs, notifications, client
//! tracking and the append-only log do not change it.

mod admit;
mod bundle;
pub(crate) mod confirm;
mod connection;
mod fence;
mod forward;
mod home;
mod join;
mod multi;
mod part;
mod plan;
pub(crate) mod record;
pub(crate) mod reply;
mod scatter;
mod serve;
pub(crate) mod step;
mod sync;
mod transact;
mod unblock;

use velodrome_acl::audit::is_audited;
use velodrome_commands as commands;
use velodrome_protocol::command::{Command, Route, Spec, flags};
use velodrome_protocol::resp::Args;
use velodrome_transactions::Call;

use crate::admin;
use crate::request::admit::Verdict;
use crate::request::plan::Plan;
use crate::request::record::{Progress, is_about_node};
use crate::request::step::Step;
use crate::session::Session;
use crate::session::output::reply_with_tail;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::gate::Permit;
use crate::shard::parsed::LocatedKey;
use crate::transaction::job::slots_of;

impl Shard {
    /// Runs one request. `spec` is its row in the command table, `key` its key if it has exactly
    /// one. Returns false if it has not run, and must be tried again in a later turn.
    #[inline(always)]
    pub(crate) fn run(
        &mut self,
        session: &mut Session,
        spec: Option<&'static Spec>,
        args: Args<'_>,
        key: Option<&LocatedKey<'_>>,
        wire: &mut impl Wire,
    ) -> bool {
        self.env.metrics.activity += 1;
        // A SELECT may have run since the key was located.
        let key = key.filter(|key| key.db == session.db());
        match self.admit(session, spec, args, key) {
            Verdict::Runs(spec) => {
                let is_shown = self.shows_on_arrival(session, spec, args);
                let progress = self.run_admitted(session, spec, args, key, wire);
                if session.must_retry() {
                    return false;
                }
                self.record_request(session, (spec, args), progress, is_shown);
            }
            Verdict::Queues(spec) => self.queue(session, spec, args, wire),
            Verdict::Waits => return false,
            Verdict::Refused(spec, error) => {
                admin::observe_refusal(session, spec, args);
                self.reject(session, spec, &error, wire);
            }
        }
        if self.store.consumers().waiters.is_touched() {
            self.unblock_clients(wire);
        }
        session.advance_reply_mode();
        true
    }

    /// Plans and executes a request. One on a single key is planned before it is decoded, because the
    /// shard to which it may be forwarded decodes it anyway.
    #[inline(always)]
    fn run_admitted(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        args: Args<'_>,
        key: Option<&LocatedKey<'_>>,
        wire: &mut impl Wire,
    ) -> Progress {
        let Some(key) = key.filter(|key| spec.routes_by_key && !self.is_awaited_slot(key.slot))
        else {
            return self.decode_and_run(session, spec, args, key, wire);
        };
        match self.plan_key(session, spec, args, key) {
            // Matched by reference: moving the command would read back what was just written, which
            // stalls until all earlier stores, the previous value's included, have reached the cache.
            Plan::Step(permit) => match &spec.decode(args) {
                Ok(command) => {
                    self.step_on_key(session, (spec, command), args, (key, permit), wire)
                }
                Err(error) => self.reject_arguments(session, spec, error, wire),
            },
            Plan::Forward { shard, slot } => self.forward(session, shard, slot, spec, args),
            _ => debug_assert!(session.must_retry()),
        }
        Progress::Ran
    }

    #[inline(never)]
    fn decode_and_run(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        args: Args<'_>,
        key: Option<&LocatedKey<'_>>,
        wire: &mut impl Wire,
    ) -> Progress {
        let call = match &spec.decode(args) {
            Ok(command) => Call::of_client(spec, command, args),
            Err(error) => {
                self.reject_arguments(session, spec, error, wire);
                return Progress::Ran;
            }
        };
        let located;
        let key = match call.command.route() {
            _ if call.is_script() => None,
            Route::Key(bytes) if key.is_some_and(|key| std::ptr::eq(key.bytes, bytes)) => key,
            Route::Key(bytes) => {
                located = self.locate(session.db(), bytes);
                Some(&located)
            }
            _ => None,
        };
        // The command may delete its own user.
        let auditee = is_audited(spec).then(|| session.client(self.env.id).clone());
        let progress = self.dispatch(session, &call, key, wire);
        if let Some(client) = auditee.filter(|_| !session.must_retry()) {
            self.audit(&client, spec, call.source);
        }
        if key.is_none() && self.env.routes.are_together() && !session.must_retry() {
            self.count_if_cross_slot(slots_of(&call.command, self.env.routes.slots(session.db())));
        }
        match progress {
            Progress::Ran if session.profile().is_http && is_about_node(&call.command) => {
                Progress::Internal
            }
            progress => progress,
        }
    }

    /// Plans and executes any command.
    #[inline(always)]
    fn dispatch(
        &mut self,
        session: &mut Session,
        call: &Call<'_>,
        key: Option<&LocatedKey<'_>>,
        wire: &mut impl Wire,
    ) -> Progress {
        let Call { spec, ref command, args, .. } = *call;
        match self.plan(session, call, key) {
            Plan::Step(permit) => {
                self.shed_loans_for(call, &permit, wire);
                match key {
                    Some(key) => {
                        self.step_on_key(session, (spec, command), args, (key, permit), wire)
                    }
                    None if self.results.is_checked
                        && self.parks_read(session, (spec, command), false, wire) => {}
                    None => self.step(session, (spec, command), None, permit, wire),
                }
            }
            Plan::Forward { shard, slot } => self.forward(session, shard, slot, spec, args),
            Plan::Scatter if let Some(progress) = self.scatter_keys(session, call, wire) => {
                return progress;
            }
            Plan::Scatter | Plan::Transaction => return self.transact(session, call, wire),
            Plan::Block => return self.block(session, call, wire),
            Plan::Multi => return self.run_multi_command(session, call, wire),
            Plan::Connection => self.run_connection_command(session, call, wire),
            Plan::Wait => debug_assert!(session.must_retry()),
        }
        Progress::Ran
    }

    /// Runs a client's command on one key. It is [`Shard::step`] for when nothing observes the
    /// command and no reply has to wait.
    #[inline(always)]
    fn step_on_key(
        &mut self,
        session: &mut Session,
        (spec, command): (&'static Spec, &Command<'_>),
        args: Args<'_>,
        (located, permit): (&LocatedKey<'_>, Permit),
        wire: &mut impl Wire,
    ) {
        if self.results.is_checked && self.parks_read(session, (spec, command), false, wire) {
            return;
        }
        let LocatedKey { bytes, slot, core: shard, .. } = *located;
        let (env, store) = self.env_and_store(permit.store(shard));
        let hashed;
        let key = match &located.local_key {
            Some(key) if store.engine().hasher().is_in(key, session.db()) => key,
            // Its store was busy, or a SWAPDB has run, since the batch was prepared.
            _ => {
                hashed = store.engine().hasher().key(session.db(), slot, bytes);
                &hashed
            }
        };
        if commands::is_long(store.engine(), command, key.db, env.ctx.now_ms) {
            return self.forward_long(session, (shard, slot), spec, args);
        }
        let may_wait = store.records_changes()
            && (spec.flags.contains(flags::WRITE) || permit.dependency.log.is_some());
        if may_wait || session.tracking().is_some() || store.names_events() {
            return self.step(session, (spec, command), Some(key), permit, wire);
        }
        let step = Step::new(&session.caller(), spec, command).with_key(Some(key));
        let engine = store.engine_mut();
        reply_with_tail(session, wire, |out| {
            let start = out.written_len();
            let outcome = step.run(&env.ctx, &mut env.budget, engine, out);
            record::reply(
                &mut env.metrics,
                &mut env.budget,
                spec,
                out.written_from(start),
                &outcome,
            );
            outcome.value
        });
        if store.consumers().waiters.is_touched() {
            self.adopt_touched_keys(shard);
        }
    }
}
