//! Retries and forwards requests that cannot go straight to the shard that serves their key.
//!
//! While a key has no primary, or the primary is unreachable, its requests wait here and are
//! retried as soon as the routes or links change. Requests that another shard misrouted to this one
//! are forwarded, and their replies take the same path back.

use std::collections::VecDeque;
use std::ops::Range;

use hashbrown::HashMap;
use velodrome_data::ZeroCopyValue;
use velodrome_net::ConnId;
use velodrome_protocol::command::{Spec, flags};
use velodrome_protocol::resp::{Args, ArgumentBuffer, Proto};

use crate::cluster::links::node_lost_reply;
use crate::limits::RETRIES_WAITING_MAX;
use crate::mail::batch::{ForwardedRequest, Request, Ticket};
use crate::shard::env::Env;
use crate::shard::worker::Worker;
use crate::tracking::Invalidation;
use crate::transaction::combine::encoded;
use crate::transaction::coordinator::UNSERVED;

/// Requests that are waiting for a retry or have been forwarded.
#[derive(Debug, Default)]
pub(crate) struct Forwarding {
    /// Oldest first.
    waiting: VecDeque<WaitingRequest>,
    /// Forwarded requests, by the id in their tickets. Ids are not reused, since a reply may arrive
    /// late.
    sent: HashMap<u32, SentRequest>,
    next_id: u32,
    /// How many waiting and forwarded requests come from this shard's own clients.
    local_count: usize,
}

#[derive(Debug)]
struct WaitingRequest {
    until_ms: u64,
    from: u16,
    request: Request,
    spec: &'static Spec,
    args: ArgumentBuffer,
}

/// A forwarded request: where its reply goes, and which shard will send it.
#[derive(Debug)]
struct SentRequest {
    from: u16,
    ticket: Ticket,
    proto: Proto,
    to: u16,
    writes: bool,
    /// The client has CLIENT TRACKING on.
    tracks: bool,
    until_ms: u64,
}

/// The placeholder connection in the tickets of requests that this shard forwards.
pub(crate) fn forwarding_conn() -> ConnId {
    ConnId::new(u32::MAX, u32::MAX)
}

impl Forwarding {
    /// Whether a request from this client for this slot is waiting here.
    pub(crate) fn has_waiting(&self, client: u64, slot: u16) -> bool {
        self.waiting.iter().any(|waiting| {
            let Request { caller, slot: waiting_slot, .. } = &waiting.request;
            (caller.client, *waiting_slot) == (client, slot)
        })
    }

    /// Whether no request is waiting for a retry.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Waiting or forwarded requests of this shard's own clients. They do not count as outstanding
    /// on other local shards.
    pub(crate) fn local_count(&self) -> usize {
        self.local_count
    }
}

impl Worker {
    /// Queues a request until its key is served again. `from` is the shard that expects the reply.
    #[cold]
    pub(crate) fn queue_retry(
        &mut self,
        env: &mut Env,
        from: u16,
        request: &Request,
        spec: &'static Spec,
        args: Args<'_>,
    ) {
        self.forwarding.local_count += usize::from(self.is_awaited(env, from, request.ticket));
        if self.forwarding.waiting.len() >= RETRIES_WAITING_MAX {
            return self.refuse_retry(env, from, request, UNSERVED);
        }
        let request = *request;
        // Being requeued does not extend the deadline.
        let until_ms = match request.ticket {
            Ticket::Reply { conn, reply_index } if from == env.id && conn == forwarding_conn() => {
                self.forwarding.sent.get(&reply_index).map_or(0, |sent| sent.until_ms)
            }
            _ => env.ctx.now_ms + env.node_state.retry_timeout_ms(),
        };
        let args = ArgumentBuffer::of(args);
        self.forwarding.waiting.push_back(WaitingRequest { until_ms, from, request, spec, args });
    }

    /// Whether requests or transactions wait for their keys to be served.
    pub(crate) fn has_retries(&self) -> bool {
        !self.forwarding.is_empty() || self.transactions.has_delayed()
    }

    /// Forwards the requests that have become routable, and rejects those that have timed out.
    pub(crate) fn retry_requests(&mut self, env: &mut Env) {
        self.resume_delayed_clients();
        self.transactions.resume_delayed();
        for _ in 0..self.forwarding.waiting.len() {
            let Some(waiting) = self.forwarding.waiting.pop_front() else { return };
            let to = env.routes.core(waiting.request.slot);
            if env.ctx.now_ms >= waiting.until_ms {
                self.refuse_retry(env, waiting.from, &waiting.request, UNSERVED);
            } else if env.routes.is_local(to) || env.reaches(to) {
                self.forward_request(env, to, &waiting);
            } else {
                self.forwarding.waiting.push_back(waiting);
            }
        }
    }

    fn forward_request(&mut self, env: &mut Env, to: u16, waiting: &WaitingRequest) {
        let WaitingRequest { from, request, spec, until_ms, .. } = waiting;
        if let Some(error) = env.unsupported_error(to, waiting.args.all()) {
            return self.refuse_retry(env, *from, request, &error);
        }
        let writes = spec.flags.contains(flags::WRITE);
        let (ticket, proto, tracks) = (request.ticket, request.caller.proto, request.caller.tracks);
        let reply_index = self.forwarding.next_id;
        self.forwarding.next_id = reply_index.wrapping_add(1);
        let until_ms = *until_ms;
        let sent = SentRequest { from: *from, ticket, proto, to, writes, tracks, until_ms };
        self.forwarding.sent.insert(reply_index, sent);
        let offset = env.mail.order.next_offset();
        let batch = &mut env.mail.outbox[to];
        let args = batch.args.push_received(waiting.args.all());
        // Never chunked: its client may not wait for the reply, so its next request would overtake
        // it.
        let forwarded = ForwardedRequest {
            spec: Some(spec),
            reply_index,
            args,
            slot: request.slot,
            offset,
            is_large: false,
        };
        batch.push_request(forwarding_conn(), request.caller, forwarded);
        env.mail.outstanding += usize::from(env.routes.is_local(to));
    }

    /// Handles the reply to a forwarded request.
    pub(crate) fn relay_reply(
        &mut self,
        env: &mut Env,
        reply_index: u32,
        reply: &[u8],
        tail: Option<ZeroCopyValue>,
    ) {
        if let Some(sent) = self.forwarding.sent.remove(&reply_index) {
            self.end_forwarding(env, sent.from, sent.ticket, reply, tail);
            if sent.tracks {
                // The shard that owns the key does not know the client, so it cannot send
                // invalidations.
                env.send_invalidation(sent.from, Invalidation::All);
            }
        }
    }

    fn end_forwarding(
        &mut self,
        env: &mut Env,
        from: u16,
        ticket: Ticket,
        reply: &[u8],
        tail: Option<ZeroCopyValue>,
    ) {
        self.forwarding.local_count -= usize::from(self.is_awaited(env, from, ticket));
        let batch = &mut env.mail.outbox[from];
        batch.reply_bytes.extend_from_slice(reply);
        batch.push_reply(ticket, tail);
    }

    /// Fails the requests that were forwarded to shards that are now unreachable.
    pub(crate) fn fail_forwarded(&mut self, env: &mut Env, addresses: &Range<u16>) {
        let all = self.forwarding.sent.extract_if(|_, sent| addresses.contains(&sent.to));
        let lost: Vec<SentRequest> = all.map(|(_, sent)| sent).collect();
        for SentRequest { from, ticket, proto, writes, .. } in lost {
            self.end_forwarding(env, from, ticket, &node_lost_reply(writes, proto), None);
        }
    }

    /// Whether a local client's request counts as outstanding on other local shards. Parts of a
    /// split command do not.
    fn is_awaited(&self, env: &Env, from: u16, ticket: Ticket) -> bool {
        from == env.id && matches!(ticket, Ticket::Reply { .. })
    }

    fn refuse_retry(&mut self, env: &mut Env, from: u16, request: &Request, text: &str) {
        env.metrics.calls.error(text.as_bytes());
        let reply = encoded(request.caller.proto, |out| out.error(text));
        self.end_forwarding(env, from, request.ticket, &reply, None);
    }
}
