//! Processes batches from other shards: requests to run, replies to this shard's requests, and
//! messages.

use velodrome_engine::Key;
use velodrome_metrics::command_times::Extent;
use velodrome_net::ConnId;
use velodrome_protocol::command::Spec;
use velodrome_protocol::resp::Args;

use crate::limits::{COMMANDS_PER_BATCH_MAX, REPLY_COPIED_BYTES_MAX};
use crate::mail::batch::{BatchEntry, Message, MessageBatch, Request, TakenRun, Ticket};
use crate::session::Session;
use crate::session::output::{flush_replies, send_ready};
use crate::session::replies::ReadyReply;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::forwarding::forwarding_conn;
use crate::shard::input::recycle_vec;
use crate::tracking::Reader;

impl Shard {
    /// Processes a batch in order, as far as this turn's reply budget allows.
    pub(crate) fn deliver(&mut self, from: u16, batch: MessageBatch, wire: &mut impl Wire) {
        // Nothing published or pushed after a permission was revoked may reach the user.
        self.follow_users(wire);
        self.mail.undelivered.push_back((from, batch));
        self.deliver_waiting(wire);
    }

    /// Continues with batches that did not fit into an earlier turn.
    pub(crate) fn deliver_waiting(&mut self, wire: &mut impl Wire) {
        while let Some((from, mut batch)) = self.mail.undelivered.pop_front() {
            if !self.deliver_some(from, &mut batch, wire) {
                return self.mail.undelivered.push_front((from, batch));
            }
            batch.clear();
            if self.routes.is_local(from) {
                self.mail.pool.recycle(from, batch);
            }
        }
    }

    /// Processes a batch's entries; returns false if some are left for another turn.
    fn deliver_some(&mut self, from: u16, batch: &mut MessageBatch, wire: &mut impl Wire) -> bool {
        // Moving quota does not count as work, or two full shards would keep each other awake.
        self.served_other_shard |= batch.entries.iter().any(|entry| !entry.is_quota());
        self.metrics.command_times.since_ns = batch.queued_ns;
        while let Some(entry) = batch.entries.front() {
            match entry {
                BatchEntry::Requests(_) => {
                    if !self.run_requests(from, batch, wire) {
                        return false;
                    }
                }
                BatchEntry::Replies { conn, .. }
                | BatchEntry::SingleReply { ticket: Ticket::Reply { conn, .. }, .. } => {
                    let conn = *conn;
                    if conn == forwarding_conn() {
                        self.detours_over(from, batch);
                    } else {
                        self.answered(from, conn, batch, wire);
                    }
                }
                BatchEntry::Message(message)
                    if self.budget.is_exhausted()
                        && matches!(**message, Message::Publish { .. }) =>
                {
                    return false;
                }
                BatchEntry::SingleReply { .. } | BatchEntry::Message(_) => {
                    match batch.entries.pop_front() {
                        Some(BatchEntry::Message(message)) => self.note(from, *message, wire),
                        Some(BatchEntry::SingleReply { ticket, end, tail })
                            if let Some((transaction, parts)) = ticket.parts() =>
                        {
                            let bytes = batch.next_reply(end);
                            self.budget.record_reply(bytes.len() / parts.len().max(1));
                            self.parts_came(transaction, parts, bytes, tail, wire);
                        }
                        _ => unreachable!("the front is a message or a partial reply"),
                    }
                }
            }
        }
        true
    }

    /// Prefetches and runs a batch of requests from another shard. Returns false if they must wait
    /// for a later turn.
    fn run_requests(&mut self, from: u16, batch: &mut MessageBatch, wire: &mut impl Wire) -> bool {
        let is_lagging = self.mail.lagging.is_some_and(|(shard, _)| shard == from);
        if is_lagging
            || self.budget.is_exhausted()
            || batch.next_large().is_some_and(|args| !self.has_room_for(args))
        {
            return false;
        }
        let mut runs = std::mem::take(&mut self.batch_buffers.runs);
        runs.clear();
        batch.take_requests(COMMANDS_PER_BATCH_MAX, &mut runs);
        let is_full_batch = self.run_taken(from, batch, &runs, wire);
        self.batch_buffers.runs = runs;
        while let Some(large_request) = batch.take_attached() {
            self.node_state.cross_shard_bytes.sub(from, large_request.memory_bytes());
            self.engine.release_large(large_request);
        }
        if is_full_batch {
            self.budget.check_time(wire.now_ns());
        }
        true
    }

    /// Runs requests taken from a message batch, and puts back those that exceed the turn's reply
    /// budget. Returns whether a full execution batch was taken.
    fn run_taken(
        &mut self,
        from: u16,
        batch: &mut MessageBatch,
        runs: &[TakenRun],
        wire: &mut impl Wire,
    ) -> bool {
        let mut keys: Vec<Option<Key<'_>>> =
            recycle_vec(std::mem::take(&mut self.batch_buffers.keys));
        for (run, range) in runs {
            keys.extend(range.clone().map(|at| {
                let forwarded = &batch.requests[at];
                let bytes = forwarded.spec?.only_key(batch.args_of(at))?;
                Some(self.engine.hasher().key(run.caller.db, forwarded.slot, bytes))
            }));
        }
        self.engine.prefetch(keys.iter().flatten());
        let (mut remaining_keys, mut first_unexecuted) = (keys.iter(), None);
        'runs: for (run, range) in runs {
            self.metrics.command_times.begin_run(batch.queued_ns, run.caller.cost_client());
            // One value for all requests: building one per request would stall on the stores.
            let mut request = Request::for_run(run);
            for (at, key) in range.clone().zip(&mut remaining_keys) {
                let forwarded = &batch.requests[at];
                request.reuse_for(run.conn, forwarded);
                let large_request = batch.attached(at);
                if let Some(large_request) = large_request {
                    self.engine.offer(large_request);
                }
                let args = batch.args_of(at);
                self.run_crossing(from, forwarded.spec, &request, args, key.as_ref(), wire);
                if large_request.is_some() {
                    self.engine.end_offer();
                }
                if self.budget.output_exhausted() {
                    first_unexecuted = Some(at + 1);
                    break 'runs;
                }
            }
        }
        let is_full_batch = keys.len() == COMMANDS_PER_BATCH_MAX;
        self.batch_buffers.keys = recycle_vec(keys);
        if let Some(first) = first_unexecuted {
            batch.put_back(runs, first);
        }
        is_full_batch
    }

    /// Runs one request of another shard's client.
    #[inline]
    fn run_crossing(
        &mut self,
        from: u16,
        spec: Option<&'static Spec>,
        request: &Request,
        args: Args<'_>,
        key: Option<&Key<'_>>,
        wire: &impl Wire,
    ) {
        let Some(spec) = spec else { return self.answer_unknown(from, request) };
        // Matched by reference, as in `Shard::decode_and_run`.
        match &spec.decode(args) {
            Ok(command) => self.run_timed(spec, args, Extent::Whole, wire, |shard| {
                shard.run_request(from, request, (spec, command), args, key);
            }),
            Err(error) => self.answer_error(from, request, spec, &error.to_string()),
        }
    }

    /// Processes the next replies in the batch, all for one connection. The replies that become
    /// ready are sent together.
    fn answered(
        &mut self,
        from: u16,
        conn: ConnId,
        batch: &mut MessageBatch,
        wire: &mut impl Wire,
    ) {
        let mut session = self.take_session(conn);
        let is_local = self.routes.is_local(from);
        if (!is_local || batch.reply_bytes.len() > REPLY_COPIED_BYTES_MAX)
            && let Some(session) = &session
        {
            self.close_if_flooded(session, is_local, wire);
        }
        let cross_shard = u64::from(from != self.id);
        loop {
            match batch.entries.front() {
                Some(BatchEntry::Replies { conn: to, count }) if *to == conn => {
                    let count = *count;
                    batch.entries.pop_front();
                    self.mail.count_replies(is_local, count);
                    self.metrics.cross_shard_commands += cross_shard * u64::from(count);
                    self.take_answers(session.as_deref_mut(), count, batch, wire);
                }
                Some(BatchEntry::SingleReply {
                    ticket: Ticket::Reply { conn: to, reply_index },
                    end,
                    ..
                }) if *to == conn => {
                    let (reply_index, end) = (*reply_index, *end);
                    let Some(BatchEntry::SingleReply { tail, .. }) = batch.entries.pop_front()
                    else {
                        break;
                    };
                    let bytes = batch.next_reply(end).to_vec();
                    let copied_bytes =
                        tail.as_ref().filter(|_| !is_local).map_or(0, |it| it.value.len());
                    self.budget.record_reply(bytes.len() + copied_bytes);
                    self.mail.count_replies(is_local, 1);
                    self.metrics.cross_shard_commands += cross_shard;
                    if let Some(session) = &mut session {
                        let mut ready = ReadyReply { bytes, values: Vec::new() };
                        ready.extend(b"", tail);
                        session.replies.fill(reply_index, ready);
                        send_ready(session, wire);
                    }
                }
                _ => break,
            }
        }
        let Some(mut session) = session else { return };
        flush_replies(&mut session, wire);
        session.output_stalled &= !session.replies.is_empty();
        self.put_session(session);
        self.wake(conn);
    }

    /// Relays the next replies to requests that this shard forwarded.
    fn detours_over(&mut self, from: u16, batch: &mut MessageBatch) {
        match batch.entries.pop_front() {
            Some(BatchEntry::Replies { count, .. }) => {
                self.mail.count_replies(self.routes.is_local(from), count);
                for at in batch.take_replies(count) {
                    let (reply_index, bytes) = batch.reply(at);
                    self.detour_over(reply_index, bytes, None);
                }
            }
            Some(BatchEntry::SingleReply {
                ticket: Ticket::Reply { reply_index, .. },
                end,
                tail,
            }) => {
                self.mail.count_replies(self.routes.is_local(from), 1);
                self.detour_over(reply_index, batch.next_reply(end), tail);
            }
            _ => unreachable!("the front is a reply"),
        }
    }

    /// Takes `count` replies. Their connection may have been closed.
    fn take_answers(
        &mut self,
        mut session: Option<&mut Session>,
        count: u32,
        batch: &mut MessageBatch,
        wire: &mut impl Wire,
    ) {
        for at in batch.take_replies(count) {
            let (reply_index, bytes) = batch.reply(at);
            self.budget.record_reply(bytes.len());
            let Some(session) = &mut session else { continue };
            let out = wire.output(session.conn);
            if !out.is_some_and(|out| session.replies.write_in_order(reply_index, bytes, out)) {
                store_reply(session, reply_index, bytes, wire);
            }
        }
    }

    /// The number of requests awaiting a reply from other local shards.
    pub(crate) fn awaited(&self) -> usize {
        self.mail.outstanding - self.forwarding.local_count() - self.deferred_replies.local_count()
    }

    /// Whether this shard is waiting for other shards: for replies, or for the next step of a
    /// transaction.
    pub(crate) fn awaits_siblings(&self) -> bool {
        self.awaited() > 0 || self.transactions.are_under_way()
    }

    fn note(&mut self, from: u16, message: Message, wire: &mut impl Wire) {
        match message {
            Message::Lock(lock_request) => self.enter(from, lock_request),
            Message::Run { transaction, batch, keep_locks } => {
                self.start_batch(from, transaction, batch, keep_locks)
            }
            Message::Unlock { transaction, aof_shards } => self.leave(transaction, aof_shards),
            Message::Fetched { transaction, part, item } => {
                self.fetched(transaction, part, item, wire);
            }
            Message::Locked { transaction, watch_ok } => self.entered(transaction, watch_ok, wire),
            Message::LockQueueFull { transaction } => self.crowded(transaction, wire),
            Message::Monitor(lines) => self.shown(&lines, wire),
            Message::Publish { publication, count } => {
                self.take_message(from, &publication, count, wire);
                self.budget.check_time(wire.now_ns());
            }
            Message::Published { number, receivers } => self.count_receivers(number, receivers),
            Message::Invalidate(invalidations) => self.invalidate(invalidations, wire),
            Message::StopTracking { client } => {
                self.engine.effects_mut().readers.forget(Reader { shard: from, client });
            }
            Message::TrackPrefixes(prefixes) => self.listen(from, prefixes),
            Message::Block(request) => self.awaited_by(from, &request),
            Message::Unblock { client } => self.engine.effects_mut().waiting.forget((from, client)),
            Message::KeyReady { conn, client, key } => self.called(conn, client, key, wire),
            // Already handled by the link.
            Message::Clock { .. } => {}
            Message::LeaseRequest { requested_ms } => self.lease_wanted(from, requested_ms),
            Message::LeaseGrant(promise) => self.lease_given(from, promise),
            Message::RedirectInvalidation { from, to, key } => {
                self.redirected((from, to), key.as_ref(), wire)
            }
            Message::RedirectBroken { from, to } => self.redirect_broken(from, to, wire),
            Message::Unwatch { watcher } => self.engine.effects_mut().watch.forget(watcher),
            Message::Adopt { socket, listener } => {
                self.sessions.pending_sockets.push((socket, listener))
            }
            Message::Routes(routes) => self.reroute(routes),
            Message::Remote { from, batch } => {
                self.mail.ensure_outbox(from);
                self.mail.undelivered.push_back((from, *batch));
            }
            Message::MemoryShortage { bytes } => self.replica_is_short(from, bytes),
            Message::Replication(messages) => self.receive_copies(from, messages),
            Message::Slice(slice) => self.take_slice(from, &slice),
            Message::NodeLost(addresses) => self.lost(&addresses, wire),
            Message::QuotaRequest(quota) => self.quota_wanted(from, quota),
            Message::QuotaGrant(quota) => self.quota_given(from, quota),
            // Only a wake-up: every shard checks for memory requests at the end of its turn.
            Message::MemoryRequest => {}
        }
    }

    /// Sends a message to a shard, which may be this one.
    pub(crate) fn send(&mut self, to: u16, message: Message) {
        self.mail.outbox[usize::from(to)].entries.push_back(BatchEntry::Message(Box::new(message)));
    }
}

/// Stores a reply in its reserved entry, or sends it at once if no earlier reply is outstanding.
fn store_reply(session: &mut Session, reply_index: u32, bytes: &[u8], wire: &mut impl Wire) {
    // Send the replies that were queued behind the previous one.
    send_ready(session, wire);
    if session.replies.is_front(reply_index) {
        session.replies.drop_front();
        if let Some(out) = wire.output(session.conn) {
            out.extend_from_slice(bytes);
        }
    } else {
        session.replies.fill(reply_index, ReadyReply { bytes: bytes.to_vec(), values: Vec::new() });
    }
}
