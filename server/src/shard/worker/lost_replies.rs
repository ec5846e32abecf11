//! What a client sees when a failover takes its reply.
//!
//! A read is repeated. If the outcome of a request stays unknown, a plain client's connection is
//! closed after the earlier replies: that means the same as the error `UNCERTAIN`, and every client
//! library handles it.

use velodrome_config::OnUncertain;
use velodrome_ids::ShardRange;
use velodrome_protocol::resp::Proto;
use velodrome_transactions::Reply;

use crate::cluster::links::{LOST_READ, node_lost_reply};
use crate::mail::batch::{Request, Ticket, makes_calls};
use crate::session::Session;
use crate::session::output::flush_replies;
use crate::session::wire::Wire;
use crate::shard::env::Env;
use crate::shard::store::replies::UNREAD;
use crate::shard::worker::Worker;

/// It closes the connection of a forwarded `EXEC`, like any reply that is lost.
pub(crate) const LOST_RESULT: &str = "UNCERTAIN The transaction has committed, but its reply exceeds the result \
                           limit: read less in one transaction";

/// Whether a reply says that no answer could be had.
#[inline]
pub(crate) fn is_lost(reply: &[u8]) -> bool {
    let is_lost = |text: &[u8]| {
        ["UNCERTAIN ", LOST_READ, UNREAD].iter().any(|it| text.starts_with(it.as_bytes()))
    };
    reply.strip_prefix(b"-").is_some_and(is_lost)
}

/// Closes the connection in place of a reply that [`is_lost`], unless the client has asked for such
/// errors. Returns whether it does.
#[cold]
pub(crate) fn close_instead(env: &Env, session: &mut Session, reply_index: u32) -> bool {
    let is_plain = !session.profile().is_http && session.options().consistency.is_none();
    let closes = is_plain
        && env.routes.is_clustered()
        && env.config.on_uncertain == OnUncertain::Close
        && session.replies_mut().lose(reply_index);
    if closes {
        session.close();
    }
    closes
}

/// Closes a connection whose `EXEC` has committed, but whose reply has exceeded the result limit.
#[cold]
pub(crate) fn close_for_lost_result(session: &mut Session, wire: &mut impl Wire) {
    tracing::warn!(
        peer = session.profile().peer,
        "closed a client whose transaction has committed with a reply beyond the result limit: \
         read less in one transaction"
    );
    session.close();
    wire.abort(session.conn());
}

impl Worker {
    /// Repeats or fails the requests that this shard's clients have sent to these shards.
    pub(crate) fn lose_replies(&mut self, env: &mut Env, lost: ShardRange, wire: &mut impl Wire) {
        for conn in self.conns(|it| !it.replies().is_empty()) {
            let Some(mut session) = self.take_session(conn) else { continue };
            // A lost write may yet run, so nothing could be ordered against it.
            if session.replies().awaited_from(lost).iter().all(|(_, writes)| !writes) {
                self.repeat_reads(env, &mut session, lost);
            }
            for (reply_index, writes) in session.replies().awaited_from(lost) {
                env.metrics.calls.error(&node_lost_reply(writes, Proto::Resp2)[1..]);
                if let Proto::Memcached(_) = session.proto() {
                    // A memcached client could mistake the rest of a reply for the next one.
                    wire.abort(conn);
                }
                if !close_instead(env, &mut session, reply_index) {
                    let bytes = node_lost_reply(writes, session.proto());
                    session.replies_mut().fill(reply_index, Reply { bytes, values: Vec::new() });
                }
            }
            flush_replies(&mut session, wire);
            self.put_session(session);
            self.wake(conn);
        }
    }

    fn repeat_reads(&mut self, env: &mut Env, session: &mut Session, lost: ShardRange) {
        let awaited = session.replies().awaited_from(lost).into_iter().map(|it| it.0).collect();
        let client = session.client(env.id).clone();
        let mut repeated = Vec::new();
        for (read, args) in session.pipeline().sent_reads.repeatable(&awaited) {
            let ticket = Ticket::Reply { conn: session.conn(), reply_index: read.reply_index };
            let request = Request { ticket, caller: read.caller, slot: read.slot, args: read.args };
            env.mail.outstanding += 1;
            if makes_calls(read.spec) || read.spec.keys.is_empty() {
                // This shard coordinates it, and so waits for the next primary.
                let offset = env.mail.order.next_offset();
                env.mail.outbox[env.id].add_client(client.clone());
                env.mail.outbox[env.id].push_again(&request, read.spec, args, offset);
            } else {
                self.queue_retry(env, env.id, &request, read.spec, args);
            }
            repeated.push(read.reply_index);
        }
        for reply_index in repeated {
            session.replies_mut().redirect(reply_index, env.id);
            session.drain();
        }
    }
}
