//! Replies that no command writes itself: errors, and those that are deferred.

use velodrome_ids::{ShardId, Slot};
use velodrome_protocol::command::{CommandError, Spec};
use velodrome_protocol::resp::{ArgumentRange, Proto, ProtocolError};
use velodrome_transactions::Reply;

use crate::admin;
use crate::limits::REPLY_COPIED_BYTES_MAX;
use crate::mail::batch::{Request, Ticket};
use crate::mail::deferred::DeferredReply;
use crate::request::confirm::Deferral;
use crate::session::Session;
use crate::session::output::{flush_replies, reply, reply_with};
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::worker::lost_replies::LOST_RESULT;
use crate::shard::worker::slow_clients::enforce_output_limit;

impl Shard {
    /// Sends the reply to the current request, or defers it. The connection's next commands run
    /// meanwhile.
    #[inline]
    pub(crate) fn send_reply(
        &mut self,
        session: &mut Session,
        ready: Reply,
        deferral: Option<Deferral>,
        wire: &mut impl Wire,
    ) {
        if let Some(deferral) = deferral {
            let request = self.own_request(session);
            if self.store_of(deferral.at).replication().has_one_order() {
                session.pipeline_mut().write_order.mark_in_log();
            }
            self.defer_reply(self.env.id, &request, ready, deferral);
        } else if ready.values.is_empty() && ready.bytes.len() <= REPLY_COPIED_BYTES_MAX {
            reply(session, wire, |out| out.encoded(&ready.bytes));
            self.keep_reply(ready);
        } else {
            reply_with(session, wire, ready);
        }
    }

    /// Sends a connection's replies that are ready, and lets it go on.
    #[inline]
    pub(crate) fn resume_answered(&mut self, mut session: Box<Session>, wire: &mut impl Wire) {
        let conn = session.conn();
        flush_replies(&mut session, wire);
        enforce_output_limit(&self.env, &session, wire);
        session.inbound_mut().output_stalled &= !session.replies().is_empty();
        self.worker.put_session(session);
        self.worker.wake(conn);
    }

    /// Sends a reply to shard `to` once it has its acknowledgements.
    pub(super) fn defer_reply(
        &mut self,
        to: ShardId,
        request: &Request,
        mut reply: Reply,
        Deferral { at, receipt }: Deferral,
    ) {
        let mut deferred = DeferredReply::new(to, request);
        deferred.values = std::mem::take(&mut reply.values);
        if reply.bytes.len() <= deferred.bytes.capacity() {
            deferred.bytes.extend_from_slice_copy(&reply.bytes);
            self.keep_reply(reply);
        } else {
            deferred.charge = self.env.client_budget.charge_if_large(reply.bytes.len());
            deferred.bytes = reply.bytes.into();
        }
        let (env, store) = self.env_and_store(at);
        store.defer(env, &receipt, &request.caller, deferred);
    }

    /// Copies the large values into a reply for another shard, unless they exceed the result limit.
    #[inline]
    pub(crate) fn flatten_reply(&self, reply: &mut Reply, proto: Proto, only_reads: bool) {
        if reply.values.len() > 1
            && let Err(over) = self.env.ctx.result_limit.budget().check(reply.len_bytes())
        {
            let text = if only_reads { &over.to_string() } else { LOST_RESULT };
            *reply = Reply::of(proto, |out| out.error(text));
        }
        reply.flatten();
    }

    /// Keeps the memory of a short reply that has been copied.
    #[inline]
    pub(crate) fn keep_reply(&mut self, reply: Reply) {
        if reply.bytes.capacity() <= REPLY_COPIED_BYTES_MAX {
            self.batch_buffers.reply = reply.bytes;
        }
    }

    /// An empty reply, in the memory of an earlier one.
    #[inline]
    pub(crate) fn new_reply(&mut self) -> Reply {
        let mut bytes = std::mem::take(&mut self.batch_buffers.reply);
        bytes.clear();
        Reply { bytes, values: Vec::new() }
    }

    /// The current request as if another shard had sent it, so that its reply can be deferred.
    pub(super) fn own_request(&mut self, session: &mut Session) -> Request {
        let reply_index = session.reserve_reply(self.env.id, false);
        self.env.mail.outstanding += 1;
        let ticket = Ticket::Reply { conn: session.conn(), reply_index };
        Request {
            ticket,
            caller: session.caller(),
            slot: Slot::FIRST,
            args: ArgumentRange::default(),
        }
    }

    /// Reserves the place of a reply that another shard or thread writes.
    pub(crate) fn reserve_reply(&mut self, session: &mut Session) -> Ticket {
        self.env.metrics.runs_elsewhere = true;
        self.own_request(session).ticket
    }

    /// Answers a request that does not run. An open transaction will fail because of it; if the
    /// request is EXEC itself, the transaction fails at once.
    #[cold]
    pub(super) fn reject(
        &mut self,
        session: &mut Session,
        spec: Option<&'static Spec>,
        refused: &CommandError,
        wire: &mut impl Wire,
    ) {
        if *refused == CommandError::CrossProtocol {
            return hang_up(session, wire);
        }
        let text = rejection_of(spec, refused);
        if spec.is_some_and(|spec| spec.name == "exec") {
            *session.queued_mut() = None;
            self.unwatch(session);
        } else if let Some(queued) = session.queued_mut() {
            queued.has_error = true;
        }
        spec.into_iter().for_each(|spec| admin::observe_command(session, spec));
        self.record_rejection(spec, &text);
        // It has no time to log.
        self.env.metrics.runs_elsewhere = true;
        reply(session, wire, |out| out.error(&text));
    }

    /// Answers the current command, whose arguments make no sense.
    #[cold]
    pub(super) fn reject_arguments(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        refused: &CommandError,
        wire: &mut impl Wire,
    ) {
        match refused {
            CommandError::CrossProtocol => hang_up(session, wire),
            _ => self.fail(session, spec, &refused.to_string(), wire),
        }
    }

    /// Answers the current command, which has run, with an error.
    pub(super) fn fail(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        text: &str,
        wire: &mut impl Wire,
    ) {
        let failure = Reply::of(session.proto(), |out| out.error(text));
        self.record_reply(self.env.id, spec, &failure);
        reply_with(session, wire, failure);
    }

    /// Answers the current request with an error about its route, after all earlier ones.
    pub(super) fn reply_with_error(&mut self, session: &mut Session, text: &str) {
        self.record_rejection(None, text);
        let ticket = self.reserve_reply(session);
        self.env.answer(self.env.id, ticket, session.proto(), |out| out.error(text));
    }

    /// Answers bytes that are not a request, and closes the connection.
    pub(crate) fn refuse_protocol(
        &mut self,
        session: &mut Session,
        error: &ProtocolError,
        wire: &mut impl Wire,
    ) {
        self.record_rejection(None, "ERR Protocol error");
        reply(session, wire, |out| out.protocol_error(*error));
        session.close();
        flush_replies(session, wire);
    }
}

/// The error of a request that does not run.
pub(super) fn rejection_of(spec: Option<&Spec>, refused: &CommandError) -> String {
    let text = refused.to_string();
    if spec.is_none_or(|spec| spec.name != "exec") {
        return text;
    }
    let why = text.strip_prefix("ERR ").unwrap_or(&text);
    format!("EXECABORT Transaction discarded because of: {why}")
}

/// Leaves a browser without a reply. The rest of what it sent may be commands of another website.
fn hang_up(session: &mut Session, wire: &mut impl Wire) {
    session.close();
    wire.close(session.conn());
}
