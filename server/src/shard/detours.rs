//! Retries and forwards requests that cannot go straight to the shard that serves their key.
//!
//! While a key has no primary, or the primary is unreachable, its requests wait here and are
//! retried as soon as the routes or links change. Requests that another shard misrouted to this one
//! are forwarded, and their replies take the same path back.

use std::collections::VecDeque;
use std::ops::Range;

use hashbrown::HashMap;
use velodrome_data::Tail;
use velodrome_net::ConnId;
use velodrome_protocol::command::{Route, Spec, flags};
use velodrome_protocol::resp::{Args, Proto};

use crate::cluster::links::lost_answer;
use crate::limits::DETOURS_MAX;
use crate::mail::argument_buffer::ArgumentBuffer;
use crate::mail::parcel::{Crossing, Request, Ticket};
use crate::shard::Shard;
use crate::tracking::Stale;
use crate::transaction::combine::encoded;

pub(crate) const UNSERVED: &str = "CLUSTERDOWN No node serves this key at the moment; try again";

/// Requests that are waiting for a retry or have been forwarded.
#[derive(Debug, Default)]
pub(crate) struct Detours {
    /// Oldest first.
    held: VecDeque<Held>,
    /// Forwarded requests, by the id in their tickets. Ids are not reused, since a reply may arrive
    /// late.
    sent: HashMap<u32, Sent>,
    next: u32,
    /// How many waiting and forwarded requests come from this shard's own clients.
    own: usize,
}

#[derive(Debug)]
struct Held {
    until_ms: u64,
    from: u16,
    request: Request,
    spec: &'static Spec,
    args: ArgumentBuffer,
}

/// A forwarded request: where its reply goes, and which shard will send it.
#[derive(Debug)]
struct Sent {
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
pub(crate) fn detour_conn() -> ConnId {
    ConnId::new(u32::MAX, u32::MAX)
}

impl Detours {
    /// Whether a request from this client for this slot is waiting here.
    pub(crate) fn delays(&self, client: u64, slot: u16) -> bool {
        self.held.iter().any(|held| {
            let Request { caller, slot: wanted, .. } = &held.request;
            (caller.client, *wanted) == (client, slot)
        })
    }

    /// Whether no request is waiting for a retry.
    pub(crate) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Waiting or forwarded requests of this shard's own clients. They do not count as outstanding
    /// on other local shards.
    pub(crate) fn own(&self) -> usize {
        self.own
    }
}

impl Shard {
    /// Queues a request until its key is served again. `from` is the shard that expects the reply.
    #[cold]
    pub(crate) fn detour(
        &mut self,
        from: u16,
        request: &Request,
        spec: &'static Spec,
        args: Args<'_>,
    ) {
        self.detours.own += usize::from(self.is_awaited(from, request.ticket));
        if self.detours.held.len() >= DETOURS_MAX {
            return self.refuse_detour(from, request, UNSERVED);
        }
        let mut request = *request;
        // The parts of a SCAN are planned by shard, without a slot.
        if let Ok(Route::Slot(slot)) = spec.decode(args).map(|command| command.route()) {
            request.slot = slot;
        }
        // Being requeued does not extend the deadline.
        let until_ms = match request.ticket {
            Ticket::Reply { conn, place } if from == self.id && conn == detour_conn() => {
                self.detours.sent.get(&place).map_or(0, |sent| sent.until_ms)
            }
            _ => self.moment.now_ms + self.facts.patience_ms(),
        };
        let args = ArgumentBuffer::of(args);
        self.detours.held.push_back(Held { until_ms, from, request, spec, args });
    }

    /// Forwards the requests that have become routable, and rejects those that have timed out.
    pub(crate) fn retry_detours(&mut self) {
        self.resume_held();
        self.retry_keyspace_commands();
        for _ in 0..self.detours.held.len() {
            let Some(held) = self.detours.held.pop_front() else { return };
            let to = self.routes.core(held.request.slot);
            if self.moment.now_ms >= held.until_ms {
                self.refuse_detour(held.from, &held.request, UNSERVED);
            } else if self.routes.is_own(to) || self.reaches(to) {
                self.send_on(to, &held);
            } else {
                self.detours.held.push_back(held);
            }
        }
    }

    fn send_on(&mut self, to: u16, held: &Held) {
        let Held { from, request, spec, until_ms, .. } = held;
        if let Some(refusal) = self.refusal_by_release(to, held.args.all()) {
            return self.refuse_detour(*from, request, &refusal);
        }
        let writes = spec.flags.contains(flags::WRITE);
        let (ticket, proto, tracks) = (request.ticket, request.caller.proto, request.caller.tracks);
        let place = self.detours.next;
        self.detours.next = place.wrapping_add(1);
        let until_ms = *until_ms;
        let sent = Sent { from: *from, ticket, proto, to, writes, tracks, until_ms };
        self.detours.sent.insert(place, sent);
        let parcel = &mut self.mail.outbox[usize::from(to)];
        let args = parcel.args.push_received(held.args.all());
        // Never chunked: its client may not wait for the reply, so its next request would overtake
        // it.
        let crossing = Crossing { spec: Some(spec), place, args, slot: request.slot, heavy: false };
        parcel.push_request(detour_conn(), request.caller, crossing);
        self.mail.unanswered += usize::from(self.routes.is_own(to));
    }

    /// Handles the reply to a forwarded request.
    pub(crate) fn detour_over(&mut self, place: u32, answer: &[u8], tail: Option<Tail>) {
        if let Some(sent) = self.detours.sent.remove(&place) {
            self.end_detour(sent.from, sent.ticket, answer, tail);
            if sent.tracks {
                // The shard that owns the key does not know the client, so it cannot send
                // invalidations.
                self.send_stale(sent.from, Stale::All);
            }
        }
    }

    fn end_detour(&mut self, from: u16, ticket: Ticket, answer: &[u8], tail: Option<Tail>) {
        self.detours.own -= usize::from(self.is_awaited(from, ticket));
        let parcel = &mut self.mail.outbox[usize::from(from)];
        parcel.replies.extend_from_slice(answer);
        parcel.push_answer(ticket, tail);
    }

    /// Fails the requests that were forwarded to shards that are now unreachable.
    pub(crate) fn lose_detours(&mut self, addresses: &Range<u16>) {
        let all = self.detours.sent.extract_if(|_, sent| addresses.contains(&sent.to));
        let lost: Vec<Sent> = all.map(|(_, sent)| sent).collect();
        for Sent { from, ticket, proto, writes, .. } in lost {
            self.end_detour(from, ticket, &lost_answer(writes, proto), None);
        }
    }

    /// Whether a local client's request counts as outstanding on other local shards. Parts of a
    /// split command do not.
    fn is_awaited(&self, from: u16, ticket: Ticket) -> bool {
        from == self.id && matches!(ticket, Ticket::Reply { .. })
    }

    fn refuse_detour(&mut self, from: u16, request: &Request, text: &str) {
        let answer = encoded(request.caller.proto, |out| out.error(text));
        self.end_detour(from, request.ticket, &answer, None);
    }
}
