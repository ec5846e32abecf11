//! A client's command that is a transaction.
//!
//! It goes whole to another node that has all its keys (`fence.rs`). Otherwise it begins as a direct
//! transaction if it is probably short. What that cannot finish goes to a coordinator: on this shard,
//! or for a script that has not begun, on the shard of its keys. A script that only lacks a store or
//! meets a lock is rolled back, and goes to its home instead (`home.rs`).

use velodrome_ids::ShardId;
use velodrome_metrics::freshness::Need;
use velodrome_protocol::command::{ClusterCommand, Command, Route};
use velodrome_protocol::resp::Proto;
use velodrome_transactions::Call;

use crate::admin;
use crate::mail::batch::Scope;
use crate::pubsub::receipts::Sender;
use crate::request::record::Progress;
use crate::session::Session;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::transaction::job::{is_question, is_usually_short, scope_of, slots_of};
use crate::transaction::runtime::direct::{Interrupted, Origin};
use crate::transaction::table::Start;

const INTERNAL_CALL: &str = "ERR CLUSTER CALL is internal: send the command to that node";

impl Shard {
    pub(super) fn transact(
        &mut self,
        session: &mut Session,
        call: &Call<'_>,
        wire: &mut impl Wire,
    ) -> Progress {
        if self.env.routes.is_clustered()
            && (call.is_script() && self.waits_for_receipt(session, Sender::Own)
                || self.forward_whole(session, call))
        {
            return Progress::Ran;
        }
        if self.results.checks_transactions()
            && self.parks_read(session, (call.spec, &call.command), true, wire)
        {
            return Progress::Ran;
        }
        let mut begun = None;
        let mut obstacle = None;
        if is_usually_short(&call.command) && self.is_in_order(session) {
            let origin = Origin::of(session, self.env.id);
            match self.run_direct(call, &origin, wire) {
                Ok((reply, deferral)) => {
                    self.send_reply(session, reply, deferral, wire);
                    return Progress::Ran;
                }
                Err(Interrupted { obstacle: met, script }) => {
                    (begun, obstacle) = (script, Some(met))
                }
            }
        }
        if begun.as_ref().is_none_or(|it| it.may_repeat()) {
            let waits = session.wait_if_ahead();
            let attempt = (obstacle, begun.is_some());
            let destination =
                if waits { None } else { self.destination_of(session, call, attempt) };
            if waits || destination.is_some() {
                begun.into_iter().for_each(|it| self.roll_back_direct(it.parts));
                destination.into_iter().for_each(|it| self.send_home(session, call, it));
                return Progress::Ran;
            }
        }
        if begun.is_none() && !self.coordinates(session, call, wire) {
            return Progress::Ran;
        }
        self.coordinate(session, self.work_of(call.spec, call.args), begun, wire)
    }

    /// Parks the client of a pop that would find nothing.
    pub(super) fn block(
        &mut self,
        session: &mut Session,
        call: &Call<'_>,
        wire: &mut impl Wire,
    ) -> Progress {
        if !self.coordinates(session, call, wire) {
            return Progress::Ran;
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
            return !self.answers_at_once(session, call, wire);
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

    /// Answers a question about the node, unless it needs a message.
    #[inline(never)]
    fn answers_at_once(
        &mut self,
        session: &mut Session,
        call: &Call<'_>,
        wire: &mut impl Wire,
    ) -> bool {
        let command = &call.command;
        let caller = session.caller();
        let is_about_this_node = match scope_of(command, call.source, &caller) {
            Scope::Cluster => !self.env.routes.is_clustered(),
            Scope::Node => true,
            Scope::Core => false,
        };
        if !(is_question(command) || matches!(command, Command::PubSub(_)))
            || !is_about_this_node
            || matches!(command, Command::Memcached(_))
                != matches!(caller.proto, Proto::Memcached(_))
            || !self.is_in_order(session)
            || self.env.has_own_batch()
        {
            return false;
        }
        let need = admin::need_of(command);
        let mut shards = ShardId::all(self.env.node_state.shard_count());
        if need > Need::Nothing && !shards.all(|shard| self.refresh_metrics_of(shard, need)) {
            return false;
        }
        // It was taken for activity when it began to run.
        self.env.metrics.activity = self.env.metrics.activity.saturating_sub(1);
        let mut reply = self.new_reply();
        admin::answer(
            self,
            (&caller, Some(session)),
            command,
            &[],
            &mut reply.encoder(caller.proto),
        );
        self.record_reply(self.env.id, call.spec, &reply);
        self.send_reply(session, reply, None, wire);
        true
    }
}
