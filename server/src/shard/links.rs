//! This shard's links to other nodes: receiving and sending message batches, and detecting lost
//! nodes.

use velodrome_control::ControlRequest;
use velodrome_ids::{ShardId, ShardRange};
use velodrome_net::{Chunk, ConnId};
use velodrome_ring::replication::{BYTES_PER_MS_MIN, Member};

use crate::cluster::callers::Callers;
use crate::cluster::lane::{BulkLane, CHUNK};
use crate::cluster::links::{HEADER_LEN, Link, write_frame};
use crate::cluster::slices::{SliceReceiver, SliceSender};
use crate::limits::{
    EXPEDITE_CONNECTIONS_MIN, FRAME_BYTES_MAX, LARGE_FRAME_BYTES, LINK_HEARTBEAT_MS,
    LINK_SILENCE_MS_MAX, LINK_UNSENT_BYTES_MAX,
};
use crate::mail::Delivery;
use crate::mail::batch::{Message, MessageBatch};
use crate::mail::records::Records;
use crate::mail::reply_memory::ReplyClass;
use crate::mail::waiting::Reason;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::tracking::Invalidation;

/// How often a node sends its clock over a link.
const CLOCK_SYNC_INTERVAL_MS: u64 = 1000;

impl Shard {
    /// Registers a new link to another node.
    pub(crate) fn linked(&mut self, conn: ConnId, peer: Member, number: u16) {
        if self.env.links.to(peer).next().is_some() {
            // Requests move to the new link, and must not overtake those on the old one.
            self.worker.drain_pipelines();
        }
        self.worker.host().forget_sent_sources();
        self.env.links.all.push(Link {
            conn,
            peer,
            number,
            received: Vec::new(),
            chunks: Vec::new(),
            lane: BulkLane::new(self.env.links.chunk_bytes),
            slice_sender: SliceSender::default(),
            slice_receiver: SliceReceiver::default(),
            received_ms: self.env.ctx.now_ms,
            first_received_ms: None,
            sent_ms: 0,
            clock_sent_ms: 0,
            clock_offset_ms: None,
            busy_until_ms: 0,
            callers: Callers::default(),
            is_full: false,
            peer_accepts: ReplyClass::Huge,
            own_accepts: ReplyClass::Huge,
            corked_turns: 0,
        });
        self.env.links.count_peers();
        self.store.replica_reconnected(&mut self.env, peer);
        self.store.request_leases(&mut self.env);
        self.env.streams.of(peer).record_link();
        self.greet_peers();
        self.env.review_peers();
        self.worker.register_waits_again(&self.env, peer);
        self.worker.retry_requests(&mut self.env);
    }

    /// Takes a [`Message::MessagesTaken`].
    pub(super) fn take_message_acknowledgement(&mut self, from: ShardId, next: u64) {
        let Some(peer) = self.env.routes.peer(from) else { return };
        self.env.streams.of(peer.member).outgoing.acknowledge(next);
        self.env.send_due_receipts();
        self.worker.resume(&mut self.env, |reason| reason == Reason::Messages);
    }

    /// Takes a [`Message::RepeatMessages`].
    pub(super) fn repeat_messages(&mut self, from: ShardId) {
        let Some(peer) = self.env.routes.peer(from) else { return };
        self.env.streams.of(peer.member).outgoing.rewind();
        if from == peer.addresses.start {
            self.worker.repeat_counts(&mut self.env, from);
        }
    }

    /// Handles bytes received over a link.
    pub(crate) fn receive_from_link(&mut self, conn: ConnId, chunk: &Chunk, wire: &mut impl Wire) {
        let now_ms = self.env.ctx.now_ms;
        let Some(link) = self.env.links.get_mut(conn) else { return };
        link.received_ms = now_ms;
        link.first_received_ms.get_or_insert(now_ms);
        let peer = link.peer;
        if self.env.routes.peer_of(peer).is_none() {
            // The routes will include the node shortly.
            return link.received.extend_from_slice(chunk);
        }
        let mut received = std::mem::take(&mut link.received);
        let consumed = if received.is_empty() {
            let consumed = self.take_frames((conn, peer), chunk, false);
            received.extend_from_slice(&chunk[consumed.unwrap_or(0)..]);
            consumed.map(|_| 0)
        } else {
            received.extend_from_slice(chunk);
            self.take_frames((conn, peer), &received, false)
        };
        let Some(consumed) = consumed else {
            tracing::error!(
                ?peer,
                "a node sent a message that this version does not understand: use one version"
            );
            return wire.abort(conn);
        };
        received.drain(..consumed);
        if let Some(link) = self.env.links.get_mut(conn) {
            link.received = received;
        }
    }

    /// Handles all complete frames. Returns the bytes consumed, or `None` if a frame is invalid.
    /// Frames reassembled from chunks must not contain chunks.
    fn take_frames(
        &mut self,
        link: (ConnId, Member),
        bytes: &[u8],
        is_chunked: bool,
    ) -> Option<usize> {
        let mut at = 0;
        while let Some((header, rest)) = bytes[at..].split_first_chunk::<HEADER_LEN>() {
            let [a, b, c, d, to, to_high, from, from_high] = *header;
            let len = u32::from_le_bytes([a, b, c, d]) as usize;
            if len > FRAME_BYTES_MAX {
                return None;
            }
            let Some(batch) = rest.get(..len) else { break };
            let cores = (
                ShardId::new(u16::from_le_bytes([to, to_high])),
                ShardId::new(u16::from_le_bytes([from, from_high])),
            );
            if cores.0 == CHUNK && !is_chunked {
                self.take_chunk(link, batch)?;
            } else if len > 0 {
                self.take_frame(link, cores, batch, is_chunked)?;
            } else if let Some(class) = ReplyClass::of_code(cores.0.number()) {
                self.env.links.get_mut(link.0)?.peer_accepts = class;
                self.results.is_checked = true;
            }
            at += HEADER_LEN + len;
        }
        Some(at)
    }

    fn take_chunk(&mut self, (conn, peer): (ConnId, Member), chunk: &[u8]) -> Option<()> {
        let link = self.env.links.get_mut(conn)?;
        let mut frames = std::mem::take(&mut link.chunks);
        frames.extend_from_slice(chunk);
        let consumed = self.take_frames((conn, peer), &frames, true)?;
        if consumed > 0 {
            // Reallocate, to free the memory of a large frame.
            frames = frames[consumed..].to_vec();
        }
        self.env.links.get_mut(conn)?.chunks = frames;
        Some(())
    }

    fn take_frame(
        &mut self,
        (conn, peer): (ConnId, Member),
        (to, from): (ShardId, ShardId),
        bytes: &[u8],
        is_chunked: bool,
    ) -> Option<()> {
        // The node is not a cluster member yet, or not any more.
        let Some(route_peer) = self.env.routes.peer_of(peer) else {
            return Some(());
        };
        let from = route_peer.addresses.checked_address_of(from)?;
        let mut batch = MessageBatch::read(bytes, from, to, &self.env.routes.colocation)
            .filter(|_| self.env.routes.is_local(to))?;
        if !batch.take_cores(self.env.node_state.shard_count()) {
            return None;
        }
        batch.queued_ns = self.env.metrics.poll_times.latest.since_ns;
        if let Some(link) = self.env.links.get_mut(conn) {
            if is_chunked {
                link.slice_receiver.receive(&mut batch, self.store.engine().collection_seed())?;
            }
            link.callers.receive(&mut batch, from);
            if let Some(peer_ms) = batch.take_clock() {
                link.update_clock_offset(self.env.ctx.now_ms, peer_ms);
            }
            if let Some(offset_ms) = link.clock_offset_ms.filter(|it| *it != 0) {
                batch.shift_expiry_times(offset_ms);
            }
        }
        if batch.is_empty() {
            return Some(());
        }
        if to == self.env.id {
            self.env.mail.remote.push(Delivery { from, position: None, batch: Box::new(batch) });
        } else {
            self.env
                .mail
                .for_stores
                .push((to, Delivery { from, position: None, batch: Box::new(batch) }));
        }
        Some(())
    }

    /// Sends the changes that this shard has made to their replicas, and releases acknowledged
    /// replies.
    pub(crate) fn replicate(&mut self, wire: &mut impl Wire) {
        let due = self.env.coalescing.take_due();
        let id = self.env.id;
        let is_out_of_reach = |shard: &ShardId| {
            *shard != id && (self.env.has_undelivered() || self.borrow(*shard).is_err())
        };
        let owners = due.filter(is_out_of_reach).collect();
        self.nudge(owners, wire);
        self.replicate_loans();
        if self.store.replicate(&mut self.env) && self.worker.has_retries() {
            self.worker.retry_requests(&mut self.env);
        }
    }

    /// Sends the changes in borrowed stores to their replicas, and releases acknowledged replies.
    #[inline]
    pub(crate) fn replicate_loans(&mut self) {
        if self.loans.has_any() && self.store.is_replicated() {
            self.loans.for_each(|store| store.send_changes(&mut self.env));
        }
    }

    /// Sends the message batches of a turn that has served `served_connections` to other nodes.
    pub(crate) fn send_to_links(&mut self, served_connections: usize, wire: &mut impl Wire) {
        // A single client sends nothing more until its reply, and pending work would make the next turn long.
        let expects_requests = served_connections > 1 && !self.has_work();
        let now_ms = self.env.ctx.now_ms;
        // A single value must not fill a link.
        let unsent_bytes_max = LINK_UNSENT_BYTES_MAX + self.env.config.value_len_max;
        self.env.send_streams();
        // The newest link of a node first: an older one may be dead.
        for link in self.env.links.all.iter_mut().rev() {
            let peer = self.env.routes.peer_of(link.peer);
            let Some((peer, out)) = peer.and_then(|it| Some((it, wire.output(link.conn)?))) else {
                link.update_cork(false, wire);
                continue;
            };
            let before = out.len();
            let mut may_wait = expects_requests;
            for (core, address) in peer.addresses.iter().enumerate() {
                let Some(batch) = self.env.mail.outbox.get_mut(address) else { break };
                may_wait = may_wait && batch.has_only_requests();
                // Without the shared log, a reply that was deferred before its records were made may
                // leave from another shard.
                let is_due = |it: &Records| {
                    !batch.is_empty()
                        || !self.store.replication().has_one_order() && !it.has_only_timings()
                };
                if let Some(records) = self.env.mail.records.take_if(address, is_due) {
                    batch.prepend_message(Message::Records(records));
                    may_wait = false;
                }
                if core == 0 && now_ms >= link.clock_sent_ms + CLOCK_SYNC_INTERVAL_MS {
                    link.clock_sent_ms = now_ms;
                    batch.prepend_message(Message::Clock { now_ms });
                    may_wait = false;
                }
                if !batch.requests.is_empty() {
                    link.callers.send(batch, self.env.thresholds);
                }
                if !batch.is_empty() {
                    let cores = (ShardId::from_index(core), self.env.id);
                    link.post(batch, cores, &mut self.env.links.sliced_count, out);
                    batch.clear();
                }
            }
            may_wait &= out.len() > before && link.lane.is_empty();
            if out.len() == before && now_ms >= link.sent_ms + LINK_HEARTBEAT_MS {
                write_frame(out, ShardId::FIRST, self.env.id, |_| {});
            }
            let written = out.len() - before;
            if written > 0 {
                link.sent_ms = now_ms;
            }
            link.update_cork(may_wait, wire);
            let mut largest_write_bytes = written;
            if !link.lane.is_empty() {
                let release = |value| self.store.engine_mut().release(value);
                let completed_bytes = link.lane.send(link.conn, self.env.id, wire, release);
                largest_write_bytes = largest_write_bytes.max(completed_bytes);
                for log in link.lane.logs() {
                    let all = self.store.replication_mut();
                    let node_log = (&mut self.env.log, now_ms);
                    all.with_replica(node_log, log, |it| it.is_sending(now_ms, link.peer));
                }
            }
            if largest_write_bytes >= LARGE_FRAME_BYTES {
                // Bytes that the other node has already read no longer count.
                let in_flight_bytes = wire.unsent_bytes(link.conn).max(largest_write_bytes);
                let transfer_ms = (in_flight_bytes / BYTES_PER_MS_MIN) as u64;
                link.busy_until_ms = link.busy_until_ms.max(now_ms + transfer_ms);
            }
            if written > 0 || link.is_full || !link.lane.is_empty() {
                let unsent_bytes = wire.unsent_bytes(link.conn) + link.lane.backlog_bytes();
                link.is_full = unsent_bytes > unsent_bytes_max;
            }
            // Replicas then apply the writes while this node replies to clients, and acknowledge a turn earlier.
            if written > 0
                && link.corked_turns == 0
                && served_connections >= EXPEDITE_CONNECTIONS_MIN
            {
                wire.expedite(link.conn);
            }
        }
        self.env.links.lanes_bytes =
            self.env.links.all.iter().map(|link| link.lane.len_bytes()).sum();
    }

    /// Closes links on which nothing has been received for too long, and those of a node's earlier
    /// incarnation. Its process may keep them alive, but no longer answers for what was begun on them.
    pub(crate) fn check_links(&mut self, wire: &mut impl Wire) {
        let now_ms = self.env.ctx.now_ms;
        // Time during which this shard itself was stalled does not count against its peers.
        let stalled_ms = now_ms.saturating_sub(self.env.links.checked_ms + 2 * LINK_HEARTBEAT_MS);
        self.env.links.checked_ms = now_ms;
        let mut alive = Vec::new();
        for link in &mut self.env.links.all {
            link.received_ms = link.received_ms.saturating_add(stalled_ms).min(now_ms);
            let current =
                self.env.routes.cluster.as_ref().and_then(|it| it.nodes.get(&link.peer.node));
            let is_superseded = current.is_some_and(|node| node.info.member > link.peer);
            if is_superseded
                || now_ms >= link.received_ms.max(link.busy_until_ms) + LINK_SILENCE_MS_MAX
            {
                wire.abort(link.conn);
            } else if now_ms < link.received_ms + 2 * LINK_HEARTBEAT_MS {
                alive.push(link.peer);
            }
        }
        alive.into_iter().for_each(|peer| self.store.record_liveness(&mut self.env, peer));
    }

    /// Handles a closed link. Requests sent over it may have been lost, and so may replies that
    /// other shards were expecting.
    pub(crate) fn unlinked(&mut self, conn: ConnId, wire: &mut impl Wire) {
        let Some(at) = self.env.links.all.iter().position(|link| link.conn == conn) else { return };
        let Link { peer, number, received_ms, .. } = self.env.links.all.remove(at);
        self.env.links.count_peers();
        let is_silent =
            self.env.ctx.now_ms >= received_ms + LINK_SILENCE_MS_MAX - LINK_HEARTBEAT_MS;
        self.env.streams.of(peer).record_link_loss(self.env.ctx.now_ms, is_silent);
        self.env.control_requests.push(ControlRequest::LinkLost { peer, link: number });
        let Some(route_peer) = self.env.routes.peer_of(peer) else { return };
        let addresses = route_peer.addresses;
        self.deliver_to_stores();
        for shard in self.env.other_shards() {
            self.env.send(shard, Message::NodeLost(addresses));
        }
        self.lost(addresses, wire);
    }

    /// Fails everything that is waiting for these shards.
    pub(crate) fn lost(&mut self, addresses: ShardRange, wire: &mut impl Wire) {
        // The other node may not have noticed yet, so it still gets its replies. Requests are
        // dropped: they must not arrive after their clients have received an error.
        for address in addresses.iter() {
            if let Some(batch) = self.env.mail.outbox.get_mut(address) {
                batch.retain_replies();
            }
        }
        // Close all links to the node together. Otherwise it could reply to a later request over a
        // link that only this end knows to be dead, and chunked messages would arrive late too.
        let peer = self.env.routes.peer(addresses.start).map(|peer| peer.member);
        peer.iter().flat_map(|it| self.env.links.to(*it)).for_each(|link| wire.abort(link.conn));
        self.env.mail.discard_from(addresses);
        self.discard_locked_reads(addresses);
        peer.into_iter().for_each(|peer| self.env.streams.of(peer).needs_repetition = true);
        self.worker.lose_forwarded(&mut self.env, addresses);
        self.worker.lose_replies(&mut self.env, addresses, wire);
        self.lose_coordinated(addresses);
        self.lose_participants(addresses, wire);
        self.lose_tracking(addresses, wire);
        self.store.consumers_mut().watch.interrupt(addresses);
        self.store.cancel_waits(&mut self.env, addresses);
        // Otherwise elements would be kept for clients that never fetch them.
        self.store.consumers_mut().waiters.remove_shards(addresses);
        peer.into_iter().for_each(|peer| self.worker.register_waits_again(&self.env, peer));
    }

    /// Invalidates everything after a link has closed, since messages may have been lost in both
    /// directions.
    fn lose_tracking(&mut self, addresses: ShardRange, wire: &mut impl Wire) {
        self.worker.invalidate_all(&mut self.env, wire);
        self.worker.flush_own_targets(&self.env, wire);
        let consumers = self.store.consumers_mut();
        let mut lost = consumers.readers.tracking_shards();
        lost.retain(|shard| addresses.contains(*shard));
        if !lost.is_empty() {
            // The node sends its prefixes again over its next link.
            lost.iter().for_each(|shard| consumers.readers.set_prefixes(*shard, Vec::new()));
            // The other nodes flush their clients' caches too, so the table can go as a whole.
            consumers.readers.all_changed();
            consumers.refresh_listeners();
        }
        for shard in lost {
            self.env.send_invalidation(shard, Invalidation::All);
        }
    }
}
