//! Consecutive conditional writes that a follower forwards together.
//!
//! Whatever follows a `SET NX` runs after it (`session/write_order.rs`), which would cost a round trip for
//! each. So a follower sends a pipeline of them to the sole primary as one transaction, and its client gets
//! the results as separate replies (`session/replies.rs`).
//!
//! Only strings are bundled. Between two writes to a collection, blocked clients may have to be served.

use std::iter;

use velodrome_acl::permission::Context;
use velodrome_protocol::command::{Command, SetReply, Spec, find};
use velodrome_protocol::resp::{Args, Proto};

use crate::limits::BUNDLE_BYTES_MAX;
use crate::mail::batch::Scope;
use crate::mail::packed_exec;
use crate::session::wire::Wire;
use crate::session::{ReplyMode, Session};
use crate::shard::Shard;
use crate::shard::parsed::PreparedRequest;

impl Shard {
    /// Forwards the first of a connection's requests as a bundle, if they can be. Returns how many.
    #[inline]
    pub(crate) fn forward_bundle(
        &mut self,
        session: &mut Session,
        requests: &[PreparedRequest<'_>],
        wire: &mut impl Wire,
    ) -> usize {
        let routes = &self.env.routes;
        if requests.len() < 2 || !routes.are_together() || routes.has_own_slots() {
            return 0;
        }
        let mut bytes = 0;
        let fits = |request: &&PreparedRequest<'_>| {
            bytes += request.args.total_len_max();
            bytes <= BUNDLE_BYTES_MAX
                && request.spec.is_some_and(|spec| may_be_bundled(session, spec, request.args))
        };
        let bundle = &requests[..requests.iter().take_while(fits).count()];
        let is_sent = bundle.len() > 1
            && is_plain(session)
            && !self.restrictions.need_checks()
            && self.send_bundle(session, bundle, wire);
        if is_sent { bundle.len() } else { 0 }
    }

    /// Returns false if the primary is out of reach.
    #[inline(never)]
    fn send_bundle(
        &mut self,
        session: &mut Session,
        bundle: &[PreparedRequest<'_>],
        wire: &mut impl Wire,
    ) -> bool {
        let calls = || bundle.iter().filter_map(|request| Some((request.spec?, request.args)));
        let Some(first) = &bundle[0].key else { return false };
        let to = self.env.link_end(first.core).map_or(first.core, |(end, _)| end);
        if !self.env.reaches(to) {
            return false;
        }
        let exec = find(b"exec").expect("it is in the table");
        let packed = packed_exec::pack(*b"EXEC", first.slot, iter::empty(), calls());
        let write_order = &mut session.pipeline_mut().write_order;
        write_order.reset();
        assert!(write_order.admit(exec, packed.all(), || None), "nothing is outstanding");
        self.env.metrics.begin_command();
        let caller = session.caller();
        self.send_to_other_node(session, caller, (to, first.slot), (exec, packed.all()), true);
        session.replies_mut().expect_bundle(bundle.len());
        session.drain();
        session.end_caching();
        // The primary counts the calls, as it does in any transaction.
        for (spec, args) in calls() {
            session.set_last_command(Some(spec));
            let weight = self.env.metrics.command_times.weight_of(spec, args, args.total_len_max());
            if let timed @ Some(_) = self.begin_timing(weight, wire) {
                self.end_timing(timed, (spec, args), session, wire);
            }
        }
        true
    }
}

/// Whether a request is a permitted conditional write of a string, with a short reply.
fn may_be_bundled(session: &Session, spec: &'static Spec, args: Args<'_>) -> bool {
    spec.order().is_conditional(args)
        && matches!(spec.decode(args), Ok(Command::Set(set)) if set.reply != SetReply::OldValue)
        && session
            .user()
            .is_some_and(|user| user.authorize(spec, args, session.db(), Context::TopLevel).is_ok())
}

/// Whether a connection has nothing outstanding, and no mode in which each request must be seen by itself.
fn is_plain(session: &Session) -> bool {
    let options = session.options();
    session.replies().is_empty()
        && !session.is_stalled()
        && session.queued().is_none()
        && session.watching().is_empty()
        && session.topics().is_none()
        && !session.is_limited()
        && !session.profile().is_on_sentinel_port
        && !session.profile().is_monitor
        && !matches!(session.proto(), Proto::Memcached(_))
        && options.scope == Scope::Cluster
        && options.reply_mode == ReplyMode::On
        && !options.reports_cost
}
