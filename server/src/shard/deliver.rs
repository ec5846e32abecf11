//! Processes batches from other shards: requests to run, replies to this shard's requests, and
//! messages.

use velodrome_commands::Output;
use velodrome_ids::ShardId;
use velodrome_net::ConnId;
use velodrome_scripts::sha1_of;
use velodrome_transactions::{Position, Reply};

use crate::limits::{MONITOR_LEASE_MS, REPLY_COPIED_BYTES_MAX};
use crate::mail::Delivery;
use crate::mail::batch::{BatchEntry, Message, MessageBatch, Ticket};
use crate::mail::distributed::RemoteStep;
use crate::mail::endpoint::Endpoint;
use crate::mail::part::PartMessage;
use crate::mail::step::{OpResult, Rollback};
use crate::mail::store_queue::Awaited;
use crate::mail::waiting::Reason;
use crate::pubsub::receipts::Transit;
use crate::session::Session;
use crate::session::output::send_ready;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::worker::forwarding::is_forwarded;
use crate::shard::worker::lost_replies::{close_instead, is_lost};
use crate::shard::worker::slow_clients::close_if_flooded;
use crate::shard::worker::subscriber_counts::{take_counts, take_counts_version};
use crate::tracking::Reader;
use crate::transaction::exchange::LocalCommand;

impl Shard {
    /// Whether a turn without requests must draw a horizon: a borrower has moved the store past
    /// this shard's position, or a blocked client's time is up.
    #[inline]
    pub(crate) fn needs_horizon(&self) -> bool {
        let deadline_ms = self.worker.transactions().next_deadline_ms();
        self.store.position() > self.env.mail.order.latest()
            || deadline_ms.is_some_and(|deadline_ms| deadline_ms <= self.env.ctx.now_ms)
    }

    /// Draws a horizon and queues all batches below it, then those from other nodes. It does nothing
    /// while earlier ones are left. Returns whether there were any from this node.
    pub(crate) fn draw_horizon(&mut self, endpoint: &mut Endpoint) -> bool {
        assert!(!self.loans.has_any(), "loans end before the next horizon");
        if self.env.has_undelivered() {
            return false;
        }
        endpoint.receive(&mut self.env.mail);
        self.env.mail.horizon_ms = self.env.ctx.now_ms;
        self.has_awaited_slots = !self.env.node_state.awaited_slots.is_empty();
        let has_arrived = self.env.has_undelivered();
        self.env.mail.undelivered.extend(self.env.mail.remote.drain(..));
        has_arrived
    }

    /// Processes batches in order, as far as this turn's budget allows.
    pub(crate) fn deliver_waiting(&mut self, wire: &mut impl Wire) {
        // Nothing published or pushed after a permission was revoked may reach the user.
        self.worker.sync_users(&mut self.env, wire);
        self.release_messages(wire);
        if !self.deliver_all(wire) {
            return;
        }
        if self.env.mail.store_queue.is_due() {
            self.run_store_queue(wire);
        }
        self.env.mail.order.advance();
        // After the batches, because a push in them may have claimed a client before its timeout.
        self.worker.end_overdue_waits(self.env.mail.horizon_ms);
    }

    /// Runs the requests that wait for stores, until one cannot get them. Their loans move this shard's
    /// position, so all batches below the horizon must have been delivered.
    #[inline(never)]
    fn run_store_queue(&mut self, wire: &mut impl Wire) {
        let before = self.loans.ignore_pause();
        while let Some((from, batch)) = self.env.mail.store_queue.begin_try() {
            let mut delivery = Delivery { from, position: None, batch };
            if !self.deliver_some(&mut delivery, wire) {
                self.env.mail.store_queue.cancel_try((from, delivery.batch));
                break;
            }
            self.env.budget.check_time(wire.now_ns());
            if !self.env.mail.store_queue.end_try() {
                break;
            }
        }
        self.loans.heed_pause(before);
    }

    /// Sends the replies whose changes have become durable. Those for this shard's clients need no
    /// position, so they skip the mailbox.
    pub(crate) fn send_durable_replies(&mut self, wire: &mut impl Wire) {
        let ended = self.env.log.take_ended(self.env.ctx.now_ms);
        self.release_messages(wire);
        let id = self.env.id;
        let is_idle = !self.env.has_own_batch() && !self.env.has_undelivered();
        ended.into_iter().for_each(|waiter| self.store.end_wait(&mut self.env, waiter));
        if is_idle && self.env.has_own_batch() {
            let batch = self.env.take_batch(id);
            self.env.mail.undelivered.push_back(Delivery { from: id, position: None, batch });
            assert!(self.deliver_all(wire), "replies never wait for a later turn");
        }
    }

    /// Returns false if batches are left for another turn.
    fn deliver_all(&mut self, wire: &mut impl Wire) -> bool {
        while let Some(mut delivery) = self.env.mail.undelivered.pop_front() {
            if !self.deliver_some(&mut delivery, wire) {
                self.env.mail.undelivered.push_front(delivery);
                return false;
            }
            if self.env.routes.is_local(delivery.from) {
                self.env.mail.recycle(delivery.batch);
            }
        }
        true
    }

    /// Processes a batch's entries; returns false if some are left for another turn.
    fn deliver_some(&mut self, delivery: &mut Delivery, wire: &mut impl Wire) -> bool {
        let Delivery { from, position: base, ref mut batch } = *delivery;
        // Moving quota does not count as work, or two full shards would keep each other awake.
        if batch.entries.iter().any(|entry| !entry.is_quota()) {
            self.served_other_shard = true;
            self.env.metrics.activity += 1;
        }
        self.env.metrics.command_times.since_ns = batch.queued_ns;
        while let Some(entry) = batch.entries.front() {
            match entry {
                BatchEntry::Requests(_) => {
                    if !self.run_requests((from, base), batch, wire) {
                        return false;
                    }
                }
                BatchEntry::Replies { conn, .. }
                | BatchEntry::SingleReply { ticket: Ticket::Reply { conn, .. }, .. } => {
                    let conn = *conn;
                    if is_forwarded(conn) {
                        self.relay_replies(from, batch);
                    } else {
                        self.answered(from, conn, batch, wire);
                    }
                }
                BatchEntry::Part { message: PartMessage::Run(_), .. }
                    if self.env.budget.is_exhausted() =>
                {
                    return false;
                }
                &BatchEntry::Part { message, end } => {
                    batch.entries.pop_front();
                    self.take_part_message((from, base), &message, batch.next_reply(end), wire);
                }
                BatchEntry::Message(message) if matches!(**message, Message::Messages(_)) => {
                    if let Some(BatchEntry::Message(message)) = batch.entries.front_mut()
                        && let Message::Messages(run) = &mut **message
                        && !self.worker.take_messages(&mut self.env, from, run, wire)
                    {
                        return false;
                    }
                    batch.entries.pop_front();
                }
                BatchEntry::Message(message)
                    if self.env.budget.is_exhausted()
                        && matches!(**message, Message::Publish { .. }) =>
                {
                    return false;
                }
                // Hundreds of large results in one turn would keep the links silent until they time out.
                BatchEntry::Message(message)
                    if self.env.budget.output_exhausted()
                        && matches!(**message, Message::RemoteStep(_) | Message::Run { .. }) =>
                {
                    return false;
                }
                BatchEntry::SingleReply { .. } | BatchEntry::Message(_) => {
                    match batch.entries.pop_front() {
                        Some(BatchEntry::Message(message)) => {
                            self.take_message(from, base, *message, wire)
                        }
                        Some(BatchEntry::SingleReply { ticket, end, tail })
                            if let Some((transaction, part)) = ticket.transaction_part() =>
                        {
                            let bytes = batch.next_reply(end).to_vec();
                            self.env.budget.record_reply(bytes.len());
                            let result = OpResult::Reply { bytes, value: tail, took_ns: 0 };
                            self.take_result(transaction, part, result);
                        }
                        _ => unreachable!("the front is a message or a partial reply"),
                    }
                }
            }
        }
        true
    }

    /// Handles a message about a part of a split command, with its bytes.
    #[inline]
    fn take_part_message(
        &mut self,
        (from, base): (ShardId, Option<Position>),
        message: &PartMessage,
        bytes: &[u8],
        wire: &mut impl Wire,
    ) {
        match *message {
            PartMessage::Run(ref request) => {
                let base = base.expect("it was sent with the other parts");
                self.env.mail.order.move_to(base.plus(request.offset));
                self.accept_part(from, request, bytes, wire);
            }
            PartMessage::Continue { id, now_ms } => self.continue_part(from, id, now_ms, wire),
            PartMessage::Commit { id, entry } => self.commit_part(from, id, entry, wire),
            PartMessage::Locked { .. } | PartMessage::Done(_) | PartMessage::Refused { .. } => {
                self.take_part_answer(message, bytes, wire)
            }
        }
    }

    /// Processes what other nodes have sent to other shards, as far as their stores can be borrowed
    /// for it. Their owners get the rest.
    #[inline(never)]
    pub(crate) fn deliver_to_stores(&mut self) {
        let mut deliveries = std::mem::take(&mut self.env.mail.for_stores);
        for (to, Delivery { from, mut batch, .. }) in deliveries.drain(..) {
            if batch.entries.front().is_some_and(may_need_only_store)
                && !self.env.has_undelivered()
                && self.borrow(to).is_ok()
            {
                self.deliver_in_loan(to, from, &mut batch);
            }
            if !batch.entries.is_empty() {
                self.env.send(to, Message::Remote { from, batch });
            }
        }
        self.env.mail.for_stores = deliveries;
    }

    /// Processes a batch's next entries in the borrowed store of shard `to`.
    fn deliver_in_loan(&mut self, to: ShardId, from: ShardId, batch: &mut MessageBatch) {
        let store = self.loans.store(&mut self.store, to);
        let mut keys = 0;
        // Only its owner can report a store's lack of memory.
        while let Some(BatchEntry::Message(message)) =
            batch.entries.pop_front_if(|it| may_need_only_store(it) && !store.is_short_replica())
        {
            if let Message::Accesses(words) = &*message {
                store.repeat_accesses(words);
            } else if let Message::Replication(messages) = *message {
                keys += messages.len() as u32;
                store.receive_replication(&mut self.env, from, messages);
            }
        }
        self.loans.contention.count_foreign_keys(keys);
    }

    /// Processes the next replies in the batch, all for one connection. The replies that become
    /// ready are sent together.
    fn answered(
        &mut self,
        from: ShardId,
        conn: ConnId,
        batch: &mut MessageBatch,
        wire: &mut impl Wire,
    ) {
        let mut session = self.worker.take_session(conn);
        let is_local = self.env.routes.is_local(from);
        if (!is_local || batch.reply_bytes.len() > REPLY_COPIED_BYTES_MAX)
            && let Some(session) = &session
        {
            close_if_flooded(&self.env, session, is_local, wire);
        }
        let cross_shard = u64::from(from != self.env.id);
        loop {
            match batch.entries.front() {
                Some(BatchEntry::Replies { conn: to, count }) if *to == conn => {
                    let count = *count;
                    batch.entries.pop_front();
                    self.env.mail.count_replies(is_local, count);
                    self.env.metrics.cross_shard_commands += cross_shard * u64::from(count);
                    self.take_replies_for(session.as_deref_mut(), count, batch, wire);
                }
                Some(BatchEntry::SingleReply {
                    ticket: Ticket::Reply { conn: to, reply_index },
                    end,
                    ..
                }) if *to == conn => {
                    let reply_index = *reply_index;
                    let end = *end;
                    let Some(BatchEntry::SingleReply { tail, .. }) = batch.entries.pop_front()
                    else {
                        break;
                    };
                    let bytes = batch.next_reply(end).to_vec();
                    let copied_bytes =
                        tail.as_ref().filter(|_| !is_local).map_or(0, |it| it.value.len());
                    self.env.budget.record_reply(bytes.len() + copied_bytes);
                    self.env.mail.count_replies(is_local, 1);
                    self.env.metrics.cross_shard_commands += cross_shard;
                    if let Some(session) = &mut session
                        && !(is_lost(&bytes) && self.hides_lost_reply(session, reply_index, &bytes))
                    {
                        let mut ready = Reply { bytes, values: Vec::new() };
                        ready.extend(b"", tail);
                        session.replies_mut().fill(reply_index, ready);
                        send_ready(session, wire);
                    }
                }
                _ => break,
            }
        }
        if let Some(session) = session {
            self.resume_answered(session, wire);
        }
    }

    /// Takes a long reply from a shard of this node.
    fn take_long_reply(&mut self, conn: ConnId, index: u32, reply: Reply, wire: &mut impl Wire) {
        self.env.budget.record_reply(reply.bytes.len());
        self.env.mail.count_replies(true, 1);
        let Some(mut session) = self.worker.take_session(conn) else { return };
        close_if_flooded(&self.env, &session, true, wire);
        session.replies_mut().fill(index, reply);
        self.resume_answered(session, wire);
    }

    /// Relays the next replies to requests that this shard forwarded.
    fn relay_replies(&mut self, from: ShardId, batch: &mut MessageBatch) {
        match batch.entries.pop_front() {
            Some(BatchEntry::Replies { count, .. }) => {
                self.env.mail.count_replies(self.env.routes.is_local(from), count);
                for at in batch.take_replies(count) {
                    let (reply_index, bytes) = batch.reply(at);
                    self.worker.relay_reply(&mut self.env, reply_index, bytes, None);
                }
            }
            Some(BatchEntry::SingleReply {
                ticket: Ticket::Reply { reply_index, .. },
                end,
                tail,
            }) => {
                self.env.mail.count_replies(self.env.routes.is_local(from), 1);
                self.worker.relay_reply(&mut self.env, reply_index, batch.next_reply(end), tail);
            }
            _ => unreachable!("the front is a reply"),
        }
    }

    /// Takes `count` replies. Their connection may have been closed.
    fn take_replies_for(
        &mut self,
        mut session: Option<&mut Session>,
        count: u32,
        batch: &mut MessageBatch,
        wire: &mut impl Wire,
    ) {
        for at in batch.take_replies(count) {
            let (reply_index, bytes) = batch.reply(at);
            self.env.budget.record_reply(bytes.len());
            let Some(session) = &mut session else { continue };
            if is_lost(bytes) && self.hides_lost_reply(session, reply_index, bytes) {
                continue;
            }
            let out = wire.output(session.conn());
            if !out.is_some_and(|out| session.replies_mut().write_in_order(reply_index, bytes, out))
            {
                store_reply(session, reply_index, bytes, wire);
            }
        }
    }

    /// Counts an error that no command has caused. Returns whether the connection closes instead.
    #[cold]
    fn hides_lost_reply(&mut self, session: &mut Session, reply_index: u32, reply: &[u8]) -> bool {
        self.record_rejection(None, &String::from_utf8_lossy(&reply[1..]));
        close_instead(&self.env, session, reply_index)
    }

    /// The number of requests awaiting a reply from other local shards.
    pub(crate) fn awaited(&self) -> usize {
        self.env.mail.outstanding
            - self.worker.forwarding().local_count()
            - self.store.deferred_replies().local_count()
            - self.env.log.local_replies()
    }

    /// Whether this shard is waiting for other shards: for replies, or for the next step of a
    /// transaction.
    pub(crate) fn awaits_other_shards(&self) -> bool {
        self.awaited() > 0
            || self.worker.transactions().are_under_way()
            || !self.env.mail.store_queue.is_empty()
            || !self.store.consumers().transactions.is_idle()
    }

    /// Handles a message. `base` is the position of its batch, if that is from this node.
    pub(crate) fn take_message(
        &mut self,
        from: ShardId,
        base: Option<Position>,
        message: Message,
        wire: &mut impl Wire,
    ) {
        let local_base = || base.expect("only shards of this node send it");
        match message {
            Message::Step(step) => self.accept_step(step, local_base(), wire),
            Message::StepResults(results) => self.take_step_results(from, results),
            Message::ScriptCommitted { conn, reply_index } => {
                self.continue_behind_script(conn, reply_index)
            }
            Message::PartValue { id, value } => self.take_part_value(id, value),
            Message::End { transaction, ending } => {
                self.end_participant(self.own_store(), transaction, ending, wire)
            }
            Message::OnConnection { transaction, part, args } => {
                self.run_local_command(transaction, part, LocalCommand::OnConnection(args), wire);
            }
            Message::RemoteStep(RemoteStep {
                transaction,
                rollback: Rollback::Never,
                ref batch,
                ..
            })
            | Message::Run { transaction, ref batch, .. }
                if self.must_delay(transaction, batch) =>
            {
                self.env.mail.waiting.push_restricted_step(from, message)
            }
            Message::RemoteStep(step) => self.accept_remote_step(step, wire),
            Message::LockShards(request) => self.accept_lock_shards(request),
            Message::StepEnded { transaction, outcome } => {
                self.take_step_end(from, transaction, outcome)
            }
            Message::Commit(request) => self.accept_commit(self.own_store(), from, request, wire),
            Message::Finish { transaction, commits } => {
                self.accept_finish(transaction, commits, wire)
            }
            Message::Probe { transaction } => self.accept_probe(from, transaction),
            Message::Run { transaction, batch, offset, .. } => {
                self.accept_run(transaction, batch, base.map(|it| it.plus(offset)), wire);
            }
            Message::Fetched { transaction, part, item } => {
                self.take_result(transaction, part, OpResult::Output(Ok(Output::Item(item))));
            }
            Message::Monitoring => {
                self.env.node_state.add_remote_monitor(from, self.env.ctx.now_ms + MONITOR_LEASE_MS)
            }
            Message::Monitor(lines) => {
                self.worker.receive_monitor_lines(&self.env, from, &lines, wire)
            }
            Message::Publish { publication, count } => {
                self.worker.take_publication(&mut self.env, from, publication, count, wire)
            }
            Message::Messages(_) => {
                unreachable!("a run is taken from its batch message by message")
            }
            Message::MessagesTaken { next } => self.take_message_acknowledgement(from, next),
            Message::RepeatMessages => self.repeat_messages(from),
            Message::AwaitReceipt(conn) => {
                self.env.receipts.record(self.env.ctx.now_ms, conn, Transit::AwaitsReceipt)
            }
            Message::Receipt(conn) => {
                self.env.receipts.take(conn);
                self.worker.resume(&mut self.env, |reason| reason == Reason::Messages);
            }
            Message::MessagesLost { until_ms, loss } => {
                self.worker.disconnect_subscribers(&mut self.env, until_ms, loss, wire)
            }
            Message::SubscriptionsChanged { changes, reply } => {
                self.worker.change_counts(&mut self.env, from, changes, reply)
            }
            Message::SubscriberCounts(update) => take_counts(&self.env, from, update),
            Message::AskCountsVersion { asked_ms } => {
                self.worker.send_counts_version(&mut self.env, from, asked_ms)
            }
            Message::CountsVersion { asked_ms, version } => {
                take_counts_version(&self.env, from, asked_ms, version)
            }
            Message::Echo(id) => self.env.send(from, Message::Echoed(id)),
            Message::Echoed(id) => self.worker.receive_echo(&mut self.env, from, id),
            Message::Published { number, receivers } => {
                self.worker.count_receivers(&mut self.env, number, receivers)
            }
            Message::Invalidate(invalidations) => {
                self.worker.invalidate(&mut self.env, invalidations, wire)
            }
            Message::StopTracking { client } => {
                self.store.consumers_mut().readers.forget(Reader { shard: from, client });
            }
            Message::Prefixes { prefixes, is_late } => {
                self.store.listen(&mut self.env, from, prefixes, is_late)
            }
            Message::Park(parked) => self.store.add_local_waiter(&self.env, &parked),
            Message::Block(request) => self.store.add_remote_waiter(from, request),
            Message::Unblock { client } => self.store.unblocked(&self.env, from, client),
            Message::KeyReady { conn, client, .. } => {
                self.worker.key_ready(&self.env, conn, client, wire)
            }
            Message::Claim { blocked, ticket, is_servable } => {
                self.claim(from, blocked, (ticket, is_servable), wire)
            }
            Message::Release { blocked, reply } => self.worker.release(blocked, reply),
            Message::LongReply { conn, reply_index, reply, charge } => {
                self.env.metrics.cross_shard_commands += u64::from(from != self.env.id);
                self.take_long_reply(conn, reply_index, reply, wire);
                drop(charge);
            }
            Message::DecidedReply(reply) => self.env.send_deferred(*reply),
            Message::Accesses(words) => self.store.repeat_accesses(&words),
            Message::Fsync { core, id } => self.store.fsync_for(&mut self.env, from, (core, id)),
            Message::Read(read) => self.serve_read(from, read, wire),
            Message::Fsynced { id } => self.store.take_fsynced(&mut self.env, from, id),
            Message::Records(records) => self.take_records(records),
            Message::Script { source } => {
                self.env.node_state.scripts.add_evaluated(&sha1_of(&source), &source);
            }
            Message::Referral { host } => {
                self.env.node_state.referrals.lock().add(host, self.env.ctx.now_ms)
            }
            // Already handled by the link.
            Message::Clock { .. }
            | Message::Client(_)
            | Message::Cores(_)
            | Message::Thresholds(_) => {}
            Message::LeaseRequest { requested_ms } => {
                self.store.grant_lease(&mut self.env, from, requested_ms)
            }
            Message::LeaseGrant(promise) => self.store.take_lease(&mut self.env, from, promise),
            Message::RedirectInvalidation { from: client, to, keys } => {
                self.worker.redirected(&mut self.env, from, client, to, keys, wire)
            }
            Message::RedirectBroken { from, to } => self.worker.redirect_broken(from, to, wire),
            Message::Unwatch { watcher } => self.store.consumers_mut().watch.forget(watcher),
            Message::Adopt { socket, listener } => {
                self.worker.clients_mut().pending_sockets.push((socket, listener))
            }
            Message::Routes(routes) => self.reroute(routes),
            Message::Remote { from, batch } => {
                self.env.mail.outbox.cover(from);
                let delivery = Delivery { from, position: None, batch };
                self.env.mail.undelivered.push_back(delivery);
            }
            Message::QueuedScript(batch) => {
                self.env.mail.store_queue.push(Awaited::Head, from, batch)
            }
            Message::MemoryShortage { bytes } => {
                self.store.replica_is_short(&self.env, from, bytes)
            }
            Message::Replication(messages) => {
                self.store.receive_replication(&mut self.env, from, messages)
            }
            // Its link has taken it, unless it has come outside the bulk lane.
            Message::Slice(_) => {}
            Message::NodeLost(addresses) => self.lost(addresses, wire),
            Message::QuotaRequest(quota) => {
                self.store.grant_quota(&mut self.env, from, quota);
                self.publish();
            }
            Message::QuotaGrant(quota) => {
                self.store.take_quota(&mut self.env, from, quota);
                self.publish();
            }
            // Only a wake-up: every shard checks for memory requests at the end of its turn.
            Message::MemoryRequest => {}
        }
    }
}

/// Whether an entry has only changes, acknowledgements or accesses.
fn may_need_only_store(entry: &BatchEntry) -> bool {
    match entry {
        BatchEntry::Message(message) if let Message::Replication(all) = &**message => {
            all.iter().all(|(_, it)| !it.resynchronises())
        }
        BatchEntry::Message(message) => matches!(**message, Message::Accesses(_)),
        _ => false,
    }
}

/// Stores a reply in its reserved entry, or sends it at once if no earlier reply is outstanding.
fn store_reply(session: &mut Session, reply_index: u32, bytes: &[u8], wire: &mut impl Wire) {
    // Send the replies that were queued behind the previous one.
    send_ready(session, wire);
    if session.replies().is_front(reply_index) {
        session.replies_mut().drop_front();
        if let Some(out) = wire.output(session.conn()) {
            out.extend_from_slice(bytes);
        }
    } else {
        let reply = Reply { bytes: bytes.to_vec(), values: Vec::new() };
        session.replies_mut().fill(reply_index, reply);
    }
}
