//! A client's command that is a transaction.
//!
//! It goes whole to another node that has all its keys (`fence.rs`). Otherwise it begins as a direct
//! transaction if it is probably short. What that cannot finish goes to a coordinator: on this shard,
//! or for a script that has not begun, on the shard of its keys.

use velodrome_protocol::command::{ClusterCommand, Command, Keys, Route};
use velodrome_transactions::Call;

use crate::admin;
use crate::durability::aof::Durability;
use crate::pubsub::receipts::Sender;
use crate::request::record::Outcome;
use crate::session::Session;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::transaction::job::{is_usually_short, slots_of};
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
        if self.env.routes.is_clustered()
            && (call.is_script() && self.waits_for_receipt(session, Sender::Own)
                || self.forward_whole(session, call))
        {
            return Outcome::Ran;
        }
        if self.results.checks_transactions()
            && self.parks_read(session, (call.spec, &call.command), true, wire)
        {
            return Outcome::Ran;
        }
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
        let work = self.work_of(call.spec, call.args);
        self.coordinate_from(session, work, (Start::Parked, None), wire)
    }

    /// Whether this shard coordinates a command. If not, that is forwarded, answered or postponed.
    fn coordinates(
        &mut self,
        session: &mut Session,
        call: &Call<'_>,
        wire: &mut impl Wire,
    ) -> bool {
        match call.command {
            Command::Eval { keys, .. } => return !self.forward_script(session, call, keys),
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
        let mut slots = slots_of(&call.command, self.env.routes.slots(session.db()));
        if let Some(first) = slots.next()
            && let Some(text) = self.redirection(session, call.spec, first)
            && slots.all(|slot| self.env.routes.shard_of(slot) == self.env.routes.shard_of(first))
        {
            self.reply_with_error(session, &text);
            return false;
        }
        true
    }

    /// Sends a script to the shard of this node that has its keys, or a cluster client to their node.
    /// Returns false if this shard must coordinate it.
    fn forward_script(&mut self, session: &mut Session, call: &Call<'_>, keys: Keys<'_>) -> bool {
        let slots = self.env.routes.slots(session.db());
        let Some(first) = keys.iter().next().map(|(key, _)| slots.of(key)) else { return false };
        let routes = &self.env.routes;
        let (home, is_clustered) = (routes.shard_of(first), routes.is_clustered());
        let mut shards = keys.iter().map(|(key, _)| routes.shard_of(slots.of(key)));
        if !routes.is_local(home) {
            let moved = self.redirection(session, call.spec, first);
            let moved = moved.filter(|_| shards.all(|it| routes.on_same_node(home, it)));
            return moved.map(|text| self.reply_with_error(session, &text)).is_some();
        }
        // Other nodes send invalidations to its coordinator, and monitors would see it out of order.
        let is_observed =
            is_clustered && session.tracking().is_some() || self.env.thresholds.is_monitored;
        if is_observed || shards.any(|it| it != home) {
            return false;
        }
        let is_own = home == self.env.id;
        let is_pipelined = !(is_own && self.is_in_order(session))
            && self.pipelines_script(session, &call.command, keys);
        // Only its coordinator learns of a script's commit, and can go on before the fsync.
        let awaits_fsync = self.store.promise() == Some(Durability::Synced);
        if !is_pipelined && (is_own || awaits_fsync && !is_clustered) {
            return false;
        }
        if is_clustered && self.waits_for_receipt(session, Sender::Other) {
            return true;
        }
        self.env.mail.outbox[home].add_client(session.client(self.env.id).clone());
        self.reserve_for_other_shards(session);
        self.forward(session, home, first, call.spec, call.args);
        // It may restart at a later position, and must still precede the next request.
        if !is_pipelined && session.drain() {
            session.pipeline_mut().ran_transaction = true;
        }
        true
    }
}
