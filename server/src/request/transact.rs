//! A client's command that is a transaction.
//!
//! It begins as a direct transaction if it is probably short. What that cannot finish goes to a
//! coordinator: on this shard, or for a script that has not begun, on the shard of its keys.

use velodrome_protocol::command::{ClusterCommand, Command, Keys, Route, ScriptRef, Spec};
use velodrome_protocol::resp::Args;
use velodrome_ring::slot;
use velodrome_transactions::Call;

use crate::admin;
use crate::limits::KEYS_PER_OP_MAX;
use crate::mail::routes::NO_ADDRESS;
use crate::request::record::Outcome;
use crate::session::Session;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::transaction::job::keys_of;
use crate::transaction::runtime::direct::{Interrupted, Origin};
use crate::transaction::table::Start;

const INTERNAL_CALL: &str = "ERR CLUSTER CALL is internal: send the command to that node";

impl Shard {
    pub(super) fn transact(
        &mut self,
        session: &mut Session,
        call: &Call<'_>,
        wire: &mut impl Wire,
    ) -> Outcome {
        let mut begun = None;
        if is_usually_short(&call.command) && self.is_in_order(session) {
            let origin = Origin::of(session, self.env.id);
            match self.run_direct(call, &origin, wire) {
                Ok((reply, deferral)) => {
                    self.send_reply(session, reply, deferral, wire);
                    return Outcome::Ran;
                }
                // To wait for a store costs less than messages, unless work would be seen to repeat.
                Err(Interrupted { obstacle, script }) => {
                    let may_repeat = script.as_ref().is_none_or(|it| it.may_repeat());
                    if may_repeat && (self.postpone(session, obstacle) || session.wait_if_ahead()) {
                        script.into_iter().for_each(|it| self.roll_back_direct(it.parts));
                        return Outcome::Ran;
                    }
                    begun = script;
                }
            }
        }
        if begun.is_none() && (session.wait_if_ahead() || !self.coordinates(session, call, wire)) {
            return Outcome::Ran;
        }
        self.coordinate(session, self.work_of(call.spec, call.args), begun, wire)
    }

    /// Parks the client of a pop that would find nothing.
    pub(super) fn block(
        &mut self,
        session: &mut Session,
        call: &Call<'_>,
        wire: &mut impl Wire,
    ) -> Outcome {
        if !self.coordinates(session, call, wire) {
            return Outcome::Ran;
        }
        self.coordinate_from(
            session,
            self.work_of(call.spec, call.args),
            (Start::Parked, None),
            wire,
        )
    }

    /// Whether this shard coordinates a command. If not, that is forwarded, answered or postponed.
    fn coordinates(
        &mut self,
        session: &mut Session,
        call: &Call<'_>,
        wire: &mut impl Wire,
    ) -> bool {
        match call.command {
            Command::Eval { keys, .. } => return !self.forward_script(session, call, keys, wire),
            // The HTTP thread checks the permissions for the command within.
            Command::Cluster(ClusterCommand::Call { .. }) if !session.profile().is_http => {
                self.fail(session, call.spec, INTERNAL_CALL, wire);
                return false;
            }
            Command::Info { sections } => admin::observe_info(session, sections),
            _ => {}
        }
        if !matches!(call.command.route(), Route::Key(_) | Route::Keys(_)) {
            return true;
        }
        if self.env.routes.is_clustered() && !session.replies().is_empty() {
            // Its locks would overtake an earlier request that is being retried.
            session.wait_for_replies();
            return false;
        }
        let mut slots = keys_of(&call.command).map(slot);
        if let Some(first) = slots.next()
            && let Some(text) = self.redirection(session, first)
            && slots.all(|slot| self.env.routes.shard_of(slot) == self.env.routes.shard_of(first))
        {
            self.reply_with_error(session, &text);
            return false;
        }
        true
    }

    /// Sends a script to the shard that has its keys, or its client to that node. Returns false if
    /// this shard must coordinate it.
    fn forward_script(
        &mut self,
        session: &mut Session,
        call: &Call<'_>,
        keys: Keys<'_>,
        wire: &mut impl Wire,
    ) -> bool {
        let Some(first) = keys.iter().next().map(|(key, _)| slot(key)) else { return false };
        let (routes, slots) = (&self.env.routes, keys.iter().map(|(key, _)| slot(key)));
        let (home, is_clustered) = (routes.shard_of(first), routes.is_clustered());
        let is_with_home = |shard| match routes.is_local(home) {
            true => shard == home,
            false => [home, shard].contains(&NO_ADDRESS) || routes.on_same_node(home, shard),
        };
        if !slots.map(|slot| routes.shard_of(slot)).all(is_with_home) {
            return false;
        }
        let may_forward = self.may_forward_transaction(session);
        let is_own = home == self.env.id;
        let is_pipelined = may_forward
            && !(is_own && self.is_in_order(session))
            && self.pipelines_script(session, &call.command, keys);
        // Only its coordinator learns of a script's commit, and can go on before the fsync.
        let awaits_fsync = self.store.awaits_log() && !is_clustered;
        let is_forwarded = is_pipelined || may_forward && !is_own && !awaits_fsync;
        if !is_forwarded {
            let moved = self.redirection(session, first);
            return moved.map(|text| self.reply_with_error(session, &text)).is_some();
        }
        // The cache of the client's node must learn the script, and decides whether it exists.
        if is_clustered
            && !matches!(call.command, Command::Eval { script: ScriptRef::Function(_), .. })
            && self.redirection(session, first).is_none()
            && let Err(text) = self.worker.host().script_of(&call.command)
        {
            self.fail(session, call.spec, &text, wire);
            return true;
        }
        self.forward_transaction(session, first, (call.spec, call.args), is_pipelined);
        true
    }

    /// Whether another shard may run a client's script or `EXEC`.
    pub(super) fn may_forward_transaction(&self, session: &Session) -> bool {
        // Other nodes know neither what the client may do nor what it reads.
        let needs_client = !session.is_unrestricted() || session.tracking().is_some();
        !(self.env.routes.is_clustered() && needs_client || self.worker.is_monitored())
    }

    /// Sends a script or a packed `EXEC` to the shard of a slot.
    pub(super) fn forward_transaction(
        &mut self,
        session: &mut Session,
        slot: u16,
        (spec, args): (&'static Spec, Args<'_>),
        is_pipelined: bool,
    ) {
        let mut home = self.env.routes.shard_of(slot);
        if self.env.routes.is_local(home) {
            self.env.mail.outbox[home].add_client(session.client(self.env.id).clone());
        } else {
            home = self.link_end_at(home).unwrap_or(home);
            self.worker.send_script_of(&mut self.env, home, spec, args);
        }
        self.forward(session, home, slot, spec, args);
        // It may restart at a later position, and must still precede the next request.
        if !is_pipelined && session.drain() {
            session.pipeline_mut().ran_transaction = true;
        }
    }
}

/// Whether a command is short, or else finds out that it is not before it has done much.
fn is_usually_short(command: &Command<'_>) -> bool {
    match command {
        Command::Eval { .. } | Command::Scan(_) | Command::DbSize => true,
        Command::Watch { keys } => keys.len() <= KEYS_PER_OP_MAX,
        Command::Merge(merge) if merge.stores => false,
        Command::ListMove { .. }
        | Command::SetMove { .. }
        | Command::MultiPop { .. }
        | Command::Rename { .. }
        | Command::Copy { .. }
        | Command::Sort { .. }
        | Command::ReadStreams(_)
        | Command::PackedKeys { .. }
        | Command::Merge(_) => keys_of(command).nth(KEYS_PER_OP_MAX).is_none(),
        _ => false,
    }
}
