//! Retries and forwards requests that cannot go straight to the shard that serves their key.
//!
//! While a key has no primary, or the primary is unreachable, its requests wait here and are
//! retried as soon as the routes or links change. Requests that another shard misrouted to this one
//! are forwarded, and their replies take the same path back.
//!
//! A connection's requests for one slot must stay in order. So once one of them is retried, or has
//! become a transaction, which may restart, all later ones join its [`Queue`]. They leave it in
//! batches, each once the one before has its replies. A batch travels under a connection id of its
//! own, so the next shard keeps its order in the same way, even if that is this one again.

use std::collections::{BTreeMap, VecDeque};

use hashbrown::HashMap;
use velodrome_commands::{self as commands, ZeroCopyValue};
use velodrome_ids::{ShardId, ShardRange, Slot};
use velodrome_net::ConnId;
use velodrome_protocol::command::{Spec, flags};
use velodrome_protocol::resp::{Args, ArgumentBuffer, Proto};
use velodrome_transactions::Reply;

use crate::cluster::links::node_lost_reply;
use crate::limits::RETRIES_WAITING_MAX;
use crate::mail::batch::{Request, Ticket, makes_calls};
use crate::mail::remote::slot_of;
use crate::mail::waiting::Reason;
use crate::planted::Bug;
use crate::shard::env::Env;
use crate::shard::worker::Worker;
use crate::shard::worker::lost_replies::is_lost;
use crate::tracking::Invalidation;
use crate::transaction::coordinator::UNSERVED;
use crate::transaction::relocation::is_displaced;

/// The index in the connection ids of forwarded batches.
const BATCH_CONN_INDEX: u32 = u32::MAX - 1;
/// The slot of the queue for a connection's requests whose keys are changing slots. Its later requests
/// join that queue too, and all leave it one by one.
const ANY_SLOT: Slot = Slot::new(u16::MAX);

/// Requests that are waiting for a retry or have been forwarded.
#[derive(Debug, Default)]
pub(crate) struct Forwarding {
    /// None of them is idle.
    queues: BTreeMap<QueueKey, Queue>,
    /// The requests that wait in all queues.
    waiting_count: usize,
    /// Forwarded requests, by the id in their tickets. Ids are not reused, since a reply may arrive
    /// late.
    sent: HashMap<u32, SentRequest>,
    next_id: u32,
    /// How many waiting and forwarded requests come from this shard's own clients.
    local_count: usize,
}

/// The requests of one connection for one slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct QueueKey {
    from: ShardId,
    conn: ConnId,
    slot: Slot,
}

#[derive(Debug, Default)]
struct Queue {
    /// Earlier requests that have been forwarded or run as a transaction, and have no reply yet.
    running: usize,
    /// The id of the latest request that has been forwarded.
    latest_id: u32,
    /// Oldest first.
    waiting: VecDeque<WaitingRequest>,
    /// No request times out before this, because an earlier one was served.
    served_until_ms: u64,
}

#[derive(Debug)]
struct WaitingRequest {
    until_ms: u64,
    request: Request,
    spec: &'static Spec,
    args: ArgumentBuffer,
}

/// A forwarded request: where its reply goes, and which shard will send it.
#[derive(Debug)]
struct SentRequest {
    queue: QueueKey,
    retry: WaitingRequest,
    to: ShardId,
    /// It is a CLIENT TRACKING read whose invalidations would go to this shard, not to the client's.
    /// The client's cache must then be flushed after the reply.
    needs_flush: bool,
}

/// Whether a connection id is the placeholder of a forwarded batch.
#[inline]
pub(crate) fn is_forwarded(conn: ConnId) -> bool {
    conn.index() == BATCH_CONN_INDEX as usize
}

impl QueueKey {
    fn of(from: ShardId, request: &Request) -> Self {
        Self { from, conn: request.reply_place().0, slot: request.slot }
    }
}

impl WaitingRequest {
    fn writes(&self) -> bool {
        self.spec.flags.contains(flags::WRITE)
    }

    /// Whether it may become a transaction, so that the rest of its batch would only queue again.
    fn ends_batch(&self) -> bool {
        !self.spec.routes_by_key
            || self.spec.decode(self.args.all()).is_ok_and(|it| commands::may_be_long(&it))
    }
}

impl Forwarding {
    /// Whether a request from shard `from` must queue behind earlier ones of its connection.
    #[inline]
    pub(crate) fn must_queue(&self, from: ShardId, request: &Request) -> bool {
        !self.queues.is_empty()
            && self.queue_of(from, request).is_some()
            && !Bug::OvertakenRetry.is_planted()
    }

    fn queue_of(&self, from: ShardId, request: &Request) -> Option<QueueKey> {
        let key = QueueKey::of(from, request);
        [key, QueueKey { slot: ANY_SLOT, ..key }]
            .into_iter()
            .find(|it| self.queues.contains_key(it))
    }

    pub(crate) fn has_queues(&self) -> bool {
        !self.queues.is_empty()
    }

    /// Whether a connection of shard `from` has a queue for any slot.
    #[inline]
    pub(crate) fn has_queue(&self, from: ShardId, conn: ConnId) -> bool {
        let key = |slot| QueueKey { from, conn, slot };
        !self.queues.is_empty()
            && self.queues.range(key(Slot::FIRST)..=key(ANY_SLOT)).next().is_some()
    }

    /// Makes later requests queue behind this one, until [`Worker::end_transaction_of`].
    pub(crate) fn begin_transaction_of(&mut self, from: ShardId, request: &Request) {
        self.queues.entry(QueueKey::of(from, request)).or_default().running += 1;
    }

    /// Returns the shard that gets the invalidations for a request that this shard, `me`, now serves.
    /// For one of its own retries, that is the original sender, which then needs no flush.
    pub(crate) fn take_reader(
        &mut self,
        me: ShardId,
        mut from: ShardId,
        request: &Request,
    ) -> ShardId {
        let mut ticket = request.ticket;
        while from == me
            && let Ticket::Reply { conn, reply_index } = ticket
            && is_forwarded(conn)
            && let Some(sent) = self.sent.get_mut(&reply_index)
        {
            sent.needs_flush = false;
            (from, ticket) = (sent.queue.from, sent.retry.request.ticket);
        }
        from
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
        from: ShardId,
        request: &Request,
        spec: &'static Spec,
        args: Args<'_>,
    ) {
        self.forwarding.local_count += usize::from(self.is_awaited(env, from, request.ticket));
        if self.forwarding.waiting_count >= RETRIES_WAITING_MAX {
            return self.refuse_retry(env, from, request);
        }
        let request = *request;
        // Being requeued does not extend the deadline.
        let until_ms = match request.ticket {
            Ticket::Reply { conn, reply_index } if from == env.id && is_forwarded(conn) => {
                self.forwarding.sent.get(&reply_index).map_or(0, |sent| sent.retry.until_ms)
            }
            _ => env.ctx.now_ms + env.node_state.retry_timeout_ms(),
        };
        let key = self.forwarding.queue_of(from, &request).unwrap_or_else(|| {
            let is_moving = is_displaced(&env.routes, &request, spec, args);
            let slot = if is_moving { ANY_SLOT } else { request.slot };
            QueueKey { slot, ..QueueKey::of(from, &request) }
        });
        let queue = self.forwarding.queues.entry(key).or_default();
        let args = ArgumentBuffer::of(args);
        queue.waiting.push_back(WaitingRequest { until_ms, request, spec, args });
        self.forwarding.waiting_count += 1;
    }

    /// Whether requests or transactions wait for their keys to be served.
    pub(crate) fn has_retries(&self) -> bool {
        self.forwarding.waiting_count > 0 || self.transactions.has_delayed()
    }

    /// Forwards the requests that have become routable, and rejects those that have timed out.
    pub(crate) fn retry_requests(&mut self, env: &mut Env) {
        self.resume(env, Reason::is_long);
        self.transactions.resume_delayed();
        for key in self.forwarding.queues.keys().copied().collect::<Vec<_>>() {
            self.advance_queue(env, key);
        }
    }

    /// Makes connections wait for their outstanding replies, because later requests will take
    /// another path.
    pub(crate) fn drain_pipelines(&mut self) {
        for session in self.sessions_mut().filter(|session| !session.replies().is_empty()) {
            session.drain();
        }
    }

    /// Forwards a queue's next batch, unless earlier requests are running or no shard is reachable.
    fn advance_queue(&mut self, env: &mut Env, key: QueueKey) {
        let Some(mut queue) = self.forwarding.queues.remove(&key) else { return };

        let conn = ConnId::new(self.forwarding.next_id, BATCH_CONN_INDEX);
        let mut may_send = queue.running == 0;
        while may_send && let Some(mut waiting) = queue.waiting.pop_front() {
            let WaitingRequest { request, spec, args, .. } = &mut waiting;
            request.slot = slot_of(spec, args.all(), env.routes.slots(request.caller.db))
                .unwrap_or(request.slot);
            let to = env.routes.shard_of(request.slot);
            let is_closed = env.routes.colocation.closed().contains(request.caller.db);
            let is_routable = !is_closed && (env.routes.is_local(to) || env.reaches(to));
            if is_closed {
                queue.served_until_ms = env.ctx.now_ms + env.node_state.retry_timeout_ms();
            }
            waiting.until_ms = waiting.until_ms.max(queue.served_until_ms);
            if env.ctx.now_ms >= waiting.until_ms {
                self.refuse_retry(env, key.from, &waiting.request);
            } else if !is_routable {
                queue.waiting.push_front(waiting);
                break;
            } else {
                may_send = !waiting.ends_batch() && waiting.request.slot == key.slot;
                queue.latest_id = self.forward_request(env, (to, conn), key, waiting);
                queue.running += 1;
            }
            self.forwarding.waiting_count -= 1;
        }
        if queue.running > 0 || !queue.waiting.is_empty() {
            self.forwarding.queues.insert(key, queue);
        }
    }

    /// Returns the id of the request.
    fn forward_request(
        &mut self,
        env: &mut Env,
        (to, conn): (ShardId, ConnId),
        queue: QueueKey,
        retry: WaitingRequest,
    ) -> u32 {
        let WaitingRequest { request, spec, .. } = retry;
        debug_assert!(!makes_calls(spec), "it would lose its client");
        let reply_index = self.forwarding.next_id;
        self.forwarding.next_id = reply_index.wrapping_add(1);
        let needs_flush = request.caller.tracks && !retry.writes() && queue.from != env.id;
        let request = Request { ticket: Ticket::Reply { conn, reply_index }, ..request };
        let offset = env.mail.order.next_offset();
        env.mail.outbox[to].push_again(&request, spec, retry.args.all(), offset);
        env.mail.outstanding += usize::from(env.routes.is_local(to));
        self.forwarding.sent.insert(reply_index, SentRequest { queue, retry, to, needs_flush });
        reply_index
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
            self.end_forwarding(env, sent.queue.from, sent.retry.request.ticket, reply, tail);
            self.end_running(env, sent.queue, reply);
            if sent.needs_flush {
                env.send_invalidation(sent.queue.from, Invalidation::All);
            }
        }
    }

    /// Lets the requests go on that have queued behind a transaction.
    pub(crate) fn end_transaction_of(
        &mut self,
        env: &mut Env,
        from: ShardId,
        request: &Request,
        reply: &[u8],
    ) {
        self.end_running(env, QueueKey::of(from, request), reply);
    }

    fn end_running(&mut self, env: &mut Env, key: QueueKey, reply: &[u8]) {
        // A standalone node has no queues.
        let Some(queue) = self.forwarding.queues.get_mut(&key) else { return };
        queue.running -= 1;
        if is_lost(reply) {
            // The request may yet run, and the later ones must not overtake it.
            self.forwarding.waiting_count -= queue.waiting.len();
            for waiting in std::mem::take(&mut queue.waiting) {
                self.refuse_retry(env, key.from, &waiting.request);
            }
        } else if !reply.starts_with(b"-") {
            queue.served_until_ms = env.ctx.now_ms + env.node_state.retry_timeout_ms();
        }
        self.advance_queue(env, key);
    }

    fn end_forwarding(
        &mut self,
        env: &mut Env,
        from: ShardId,
        ticket: Ticket,
        reply: &[u8],
        tail: Option<ZeroCopyValue>,
    ) {
        self.forwarding.local_count -= usize::from(self.is_awaited(env, from, ticket));
        let batch = &mut env.mail.outbox[from];
        batch.reply_bytes.extend_from_slice(reply);
        batch.push_reply(ticket, tail);
    }

    /// Repeats or fails the requests that were forwarded to shards that are now unreachable. Those that
    /// have come from them are dropped: they must not run after their clients have received an error.
    pub(crate) fn lose_forwarded(&mut self, env: &mut Env, addresses: ShardRange) {
        self.forwarding.queues.retain(|key, queue| {
            if addresses.contains(key.from) {
                self.forwarding.waiting_count -= std::mem::take(&mut queue.waiting).len();
            }
            queue.running > 0 || !queue.waiting.is_empty()
        });
        let all = self.forwarding.sent.extract_if(|_, sent| addresses.contains(sent.to));
        let mut lost: Vec<(u32, SentRequest)> = all.collect();
        // Newest first: a read is repeated only if all that follow it in its batch are.
        lost.sort_unstable_by_key(|(id, _)| self.forwarding.next_id.wrapping_sub(*id));
        for (id, SentRequest { queue, retry, .. }) in lost {
            let request = retry.request;
            let writes = retry.writes();
            if !writes
                && !addresses.contains(queue.from)
                && let Some(queue) = self.forwarding.queues.get_mut(&queue)
                && queue.latest_id == id
            {
                queue.latest_id = id.wrapping_sub(1);
                queue.running -= 1;
                queue.waiting.push_front(retry);
                self.forwarding.waiting_count += 1;
                continue;
            }
            let reply = node_lost_reply(writes, request.caller.proto);
            self.end_forwarding(env, queue.from, request.ticket, &reply, None);
            self.end_running(env, queue, &node_lost_reply(writes, Proto::Resp2));
        }
    }

    /// Whether a local client's request counts as outstanding on other local shards. Parts of a
    /// split command do not.
    fn is_awaited(&self, env: &Env, from: ShardId, ticket: Ticket) -> bool {
        from == env.id && matches!(ticket, Ticket::Reply { .. })
    }

    fn refuse_retry(&mut self, env: &mut Env, from: ShardId, request: &Request) {
        env.metrics.calls.error(UNSERVED.as_bytes());
        let reply = Reply::of(request.caller.proto, |out| out.error(UNSERVED)).bytes;
        self.end_forwarding(env, from, request.ticket, &reply, None);
    }
}
