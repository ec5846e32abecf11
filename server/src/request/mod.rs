//! The path of a request: admit, plan, execute, record.
//!
//! ```text
//!                   ┌─► step ───────────────────────────────────┐
//! admit ─► plan ────┼─► forward ─► batch or link ─► serve ─► step ─► record ─► reply, at once or
//!                   ├─► transaction: direct, then by message ─► step           deferred
//!                   └─► connection ─────────────────────────────┘
//! ```
//!
//! | module | job |
//! |---|---|
//! | `admit` | whether a request runs, is queued, waits or is refused |
//! | `plan` | where it runs; acquires its stores |
//! | `step` | runs one command in its stores; the only caller of command code |
//! | `forward`, `serve` | sends it to the shard of its keys; runs it there |
//! | `transact`, `multi` | runs it as a transaction (`transaction/`); `MULTI` and `WATCH` |
//! | `connection`, `sync` | commands about the connection or the node; `SYNC` |
//! | `reply` | errors, and replies that wait for the append-only log |
//! | `record` | statistics, command logs, `MONITOR` and denials, for every route |
//!
//! The route depends on where the keys are and on who has their stores. ACLs, notifications, client
//! tracking and the append-only log do not change it.

mod admit;
mod connection;
mod forward;
mod multi;
mod plan;
pub(crate) mod record;
mod reply;
pub(crate) mod serve;
pub(crate) mod step;
mod sync;
mod transact;

use velodrome_access::audit::is_audited;
use velodrome_config::Consistency;
use velodrome_protocol::command::{Route, Spec, flags};
use velodrome_protocol::resp::Args;
use velodrome_transactions::Call;

use crate::request::admit::Verdict;
use crate::request::plan::Plan;
use crate::request::record::is_about_node;
use crate::session::Session;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::parsed::LocatedKey;

/// Who counts a request that does not have to be tried again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// It has run or was forwarded, and counts now.
    Ran,
    /// It is a transaction that waits, and counts at its end.
    Pending,
    /// It is the HTTP thread's own, and does not count.
    Internal,
}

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
        match self.admit(session, spec, args, key) {
            Verdict::Runs(spec) => {
                let is_shown = self.shows_on_arrival(session, spec, args);
                let outcome = self.run_admitted(session, spec, args, key, wire);
                if session.must_retry() {
                    return false;
                }
                self.record_request(session, (spec, args), outcome, is_shown);
            }
            Verdict::Queues(spec) if self.queue(session, spec, args, wire) => {}
            Verdict::Queues(_) | Verdict::Waits => return false,
            Verdict::Refused(spec, error) => self.reject(session, spec, &error, wire),
        }
        if self.store.consumers().waiters.is_touched() {
            self.serve_touched_now(wire);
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
    ) -> Outcome {
        let Some(key) = key.filter(|key| {
            spec.routes_by_key
                && !session.options().reads_replicas
                && !self.is_awaited_slot(key.slot)
        }) else {
            return self.decode_and_run(session, spec, args, key, wire);
        };
        match self.plan_key(session, spec, args, key) {
            // Matched by reference: moving the command would read back what was just written, which
            // stalls until all earlier stores, the previous value's included, have reached the cache.
            Plan::Step(_) => match &spec.decode(args) {
                Ok(command) => self.step_on_key(session, (spec, command), args, key, wire),
                Err(error) => self.reject_arguments(session, spec, error, wire),
            },
            Plan::Forward { shard, slot } => self.forward(session, shard, slot, spec, args),
            _ => debug_assert!(session.must_retry()),
        }
        Outcome::Ran
    }

    #[inline(never)]
    fn decode_and_run(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        args: Args<'_>,
        key: Option<&LocatedKey<'_>>,
        wire: &mut impl Wire,
    ) -> Outcome {
        let call = match &spec.decode(args) {
            Ok(command) => Call::of_client(spec, command, args),
            Err(error) => {
                self.reject_arguments(session, spec, error, wire);
                return Outcome::Ran;
            }
        };
        // After READONLY, a replica may answer reads.
        let is_relaxed = session.options().reads_replicas
            && session.options().consistency.is_none()
            && spec.flags.contains(flags::READONLY);
        if is_relaxed {
            session.options_mut().consistency = Some(Consistency::One);
        }
        let located;
        let key = match call.command.route() {
            Route::Key(bytes) if key.is_some_and(|key| std::ptr::eq(key.bytes, bytes)) => key,
            Route::Key(bytes) => {
                located = self.locate(session.db(), bytes);
                Some(&located)
            }
            _ => None,
        };
        // The command may delete its own user.
        let auditee = (key.is_none() && is_audited(spec)).then(|| session.client(self.env.id));
        let outcome = self.dispatch(session, &call, key, wire);
        if is_relaxed {
            session.options_mut().consistency = None;
        }
        if let Some(client) = auditee.filter(|_| !session.must_retry()) {
            client.audit(spec, call.source);
        }
        match outcome {
            Outcome::Ran if session.profile().is_http && is_about_node(&call.command) => {
                Outcome::Internal
            }
            outcome => outcome,
        }
    }

    /// Plans and executes any command. `key` is given if its route is one key.
    #[inline(always)]
    fn dispatch(
        &mut self,
        session: &mut Session,
        call: &Call<'_>,
        key: Option<&LocatedKey<'_>>,
        wire: &mut impl Wire,
    ) -> Outcome {
        let Call { spec, ref command, args, .. } = *call;
        match self.plan(session, call, key) {
            Plan::Step(stores) => {
                self.shed_loans_for(call, stores.only, wire);
                match key {
                    Some(key) => self.step_on_key(session, (spec, command), args, key, wire),
                    None => self.step(session, (spec, command), None, stores, wire),
                }
            }
            Plan::Forward { shard, slot } => self.forward(session, shard, slot, spec, args),
            Plan::Transaction => return self.transact(session, call, wire),
            Plan::Multi => return self.run_multi_command(session, call, wire),
            Plan::Connection => self.run_connection_command(session, call, wire),
            Plan::Wait => debug_assert!(session.must_retry()),
        }
        Outcome::Ran
    }
}
