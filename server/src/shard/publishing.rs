//! Sends pub/sub messages on their way: to the shards with subscribers, and to other nodes.

use smallvec::SmallVec;
use velodrome_atomics::ShardSet;
use velodrome_ids::ShardId;
use velodrome_net::ConnId;
use velodrome_protocol::command::Topic;
use velodrome_ring::replication::Member;

use crate::limits::{MESSAGES_QUEUED_BYTES_MAX, PUBLISHED_BYTES_MAX};
use crate::mail::batch::Message;
use crate::pubsub::counts::{LEASE_MS, SubscriberCounts};
use crate::pubsub::deferred::Audience;
use crate::pubsub::receipts::{Owed, Sender, Transit};
use crate::pubsub::streams::PeerState;
use crate::pubsub::{Loss, MessageOrigin, Publication};
use crate::shard::env::Env;

/// Where a message has gone.
pub(crate) struct Broadcast {
    /// The shards of this node that will report their receivers.
    pub(crate) shards: usize,
    /// The receivers on other nodes.
    pub(crate) remote_receivers: u32,
    pub(crate) leaves_node: bool,
}

impl Env {
    /// Whether a message could reach any subscriber.
    pub(crate) fn may_have_subscribers(&self) -> bool {
        self.routes.is_clustered() || self.node_state.subscribers.nonzero().next().is_some()
    }

    /// Whether another node that is up may have subscribers.
    pub(crate) fn may_have_remote_subscribers(&mut self) -> bool {
        let (addresses, _) = self.interested_nodes(|counts| u32::from(!counts.is_empty()));
        addresses.iter().any(|address| self.routes.all_shards().contains(address))
    }

    /// Sends a message to all local shards with subscribers and to the other nodes that may have some.
    /// With `awaits_quorum`, it is deferred until a quorum has all changes so far.
    pub(crate) fn broadcast_publication(
        &mut self,
        mut publication: Publication,
        origin: MessageOrigin,
        awaits_quorum: bool,
    ) -> Broadcast {
        let (addresses, remote_receivers) = self
            .interested_nodes(|counts| counts.receivers(publication.topic, &publication.channel));
        let is_event = origin == MessageOrigin::Event;
        // Publishers wait when too much is in transit. Writes do not.
        let shards: ShardSet = match is_event && self.loses_overflow() {
            true => ShardSet::default(),
            false => self.node_state.subscribers.nonzero().collect(),
        };
        if awaits_quorum && !(shards.is_empty() && addresses.is_empty()) {
            publication.confirmation = Some(self.log.confirmation(shards));
        }
        publication.share(&self.shared_message_bytes);
        let leaves_node = !addresses.is_empty();
        for address in addresses {
            let publication = Publication { is_foreign_event: is_event, ..publication.clone() };
            let due =
                self.deferred_messages.defer(self.ctx.now_ms, Audience::Node(address), publication);
            due.into_iter().for_each(|it| self.publish_to_node(address, it));
        }
        let count = if let MessageOrigin::Client { count } = origin { Some(count) } else { None };
        shards.for_each(|shard| self.send_publication(shard, publication.clone(), count));
        Broadcast { shards: shards.count(), remote_receivers, leaves_node }
    }

    /// Records that this shard has sent other nodes a message of a connection of shard `to`.
    pub(crate) fn record_publisher(&mut self, to: ShardId, conn: ConnId) {
        if to == self.id {
            self.receipts.record(self.ctx.now_ms, conn, Transit::FromOwnShard);
        } else if self.routes.is_local(to) || self.has_link(to) {
            self.send(to, Message::AwaitReceipt(conn));
            self.promise_receipt(to, conn);
        }
    }

    /// Whether a connection must wait for a receipt before `sender` publishes for it.
    #[inline]
    pub(crate) fn awaits_receipt(&mut self, conn: ConnId, sender: Sender) -> bool {
        match (self.receipts.transit_of(conn), sender) {
            (None, _) | (Some(Transit::FromOwnShard), Sender::Own) => false,
            (Some(Transit::AwaitsReceipt), _) => true,
            (Some(Transit::FromOwnShard), Sender::Other) => {
                self.receipts.record(self.ctx.now_ms, conn, Transit::AwaitsReceipt);
                self.promise_receipt(self.id, conn);
                true
            }
        }
    }

    /// A receipt also covers the messages that still wait for a quorum.
    fn promise_receipt(&mut self, to: ShardId, conn: ConnId) {
        let audience = Audience::Receipt { to, conn };
        let mark = Publication::new(Topic::Channel, b"", b"");
        if self.deferred_messages.defer(self.ctx.now_ms, audience, mark).is_some() {
            self.owe_receipt(to, conn);
        }
    }

    /// Sends a receipt once the other nodes have what is in this shard's streams now.
    pub(crate) fn owe_receipt(&mut self, to: ShardId, conn: ConnId) {
        let streams = self.streams.all.iter_mut();
        let ends = streams.filter_map(|it| Some((it.member, it.outgoing.hasten()?))).collect();
        self.receipts.owed.push_back(Owed { to, conn, ends });
        self.send_due_receipts();
    }

    /// No receipt waits for a node without a link, so that its failure does not stop publishers.
    pub(crate) fn send_due_receipts(&mut self) {
        while let Some(Owed { to, conn, .. }) = self.receipts.owed.pop_front_if(|owed| {
            owed.ends.iter().all(|&(member, end)| {
                self.links.to(member).next().is_none()
                    || self.streams.of(member).outgoing.has_passed(end)
            })
        }) {
            if self.routes.is_local(to) || self.has_link(to) {
                self.send(to, Message::Receipt(conn));
            }
        }
    }

    /// Passes a message from another node on to the other shards of this one.
    pub(crate) fn relay_publication(&mut self, publication: &mut Publication) {
        publication.share(&self.shared_message_bytes);
        let others: ShardSet =
            self.node_state.subscribers.nonzero().filter(|shard| *shard != self.id).collect();
        if !others.is_empty() && !self.loses_overflow() {
            others.for_each(|shard| self.send_publication(shard, publication.clone(), None));
        }
    }

    fn send_publication(&mut self, shard: ShardId, publication: Publication, count: Option<u32>) {
        let weight = publication.weight(self.node_state.shard_count());
        self.node_state.cross_shard_bytes.add(self.id, weight);
        self.send(shard, Message::Publish { publication, count });
    }

    /// Queues a message for the node at this address.
    pub(crate) fn publish_to_node(&mut self, address: ShardId, publication: Publication) {
        let Some(member) = self.routes.peer(address).map(|peer| peer.member) else { return };
        let bytes_max = match self.links.to(member).next() {
            Some(_) => MESSAGES_QUEUED_BYTES_MAX,
            None => self.client_budget.bridged_bytes_max(),
        };
        self.metrics.published_to_nodes += 1;
        self.streams.of(member).outgoing.push(self.ctx.now_ms, publication, bytes_max);
    }

    /// The first shard of each other node that may have subscribers, and the sum of `count` over the
    /// nodes that are up. It renews the leases on the counts of those that have none.
    fn interested_nodes(
        &mut self,
        count: impl Fn(&SubscriberCounts) -> u32,
    ) -> (SmallVec<ShardId, 8>, u32) {
        let now_ms = self.ctx.now_ms;
        let mut addresses = SmallVec::new();
        let mut sum = 0_u32;
        if self.routes.members().is_empty() {
            return (addresses, sum);
        }
        let remote = self.node_state.remote_subscribers.read();
        for peer in self.routes.members() {
            let (found, is_leased) =
                remote.of(peer.member, now_ms).map_or((0, false), |it| (count(it.0), it.1));
            if found > 0 || !is_leased {
                addresses.push(peer.addresses.start);
            }
            if found > 0 {
                sum = sum.saturating_add(if self.routes.is_up(peer) { found } else { 0 });
                continue;
            }
            let next_question_ms = &mut self.streams.of(peer.member).next_question_ms;
            if now_ms >= *next_question_ms && self.links.to(peer.member).next().is_some() {
                *next_question_ms = now_ms + LEASE_MS / 2;
                let question = Message::AskCountsVersion { asked_ms: now_ms };
                self.mail.outbox[peer.addresses.start].push_message(question);
            }
        }
        (addresses, sum)
    }

    /// Whether too much is in transit to other shards for another message, which is then lost.
    fn loses_overflow(&mut self) -> bool {
        let is_lost = self.node_state.cross_shard_bytes.of(self.id) > MESSAGES_QUEUED_BYTES_MAX;
        if is_lost {
            self.lose_messages(self.ctx.now_ms, Loss::Overflow);
        }
        is_lost
    }

    /// Disconnects the clients of this node that have subscribed by this time.
    #[cold]
    pub(crate) fn lose_messages(&mut self, until_ms: u64, loss: Loss) {
        for shard in self.node_state.subscribers.nonzero() {
            let batch = &mut self.mail.outbox[shard];
            match batch.last_message_mut() {
                Some(Message::MessagesLost { until_ms: earlier_ms, .. }) => {
                    *earlier_ms = until_ms.max(*earlier_ms)
                }
                _ => batch.push_message(Message::MessagesLost { until_ms, loss }),
            }
        }
    }

    /// Disconnects the subscribers of all nodes, because messages were never sent.
    #[cold]
    pub(crate) fn lose_messages_everywhere(&mut self) {
        self.lose_messages(self.ctx.now_ms, Loss::Overflow);
        for peer in self.routes.members() {
            self.streams.of(peer.member).outgoing.skip();
        }
    }

    /// Whether a linked node is so far behind that publishers must wait.
    pub(crate) fn awaits_acknowledgements(&self) -> bool {
        let mut full = self.streams.all.iter().filter(|it| it.outgoing.is_full());
        full.any(|it| self.links.to(it.member).next().is_some())
    }

    /// Whether all linked nodes have this shard's messages.
    pub(crate) fn has_flushed_messages(&self) -> bool {
        let mut behind = self.streams.all.iter().filter(|it| !it.outgoing.is_flushed());
        behind.all(|it| self.links.to(it.member).next().is_none())
    }

    /// Adds the messages that may leave to the batches for other nodes.
    #[inline]
    pub(crate) fn send_streams(&mut self) {
        for stream in self.streams.all.iter_mut().filter(|it| it.outgoing.has_run()) {
            let is_linked = self.links.to(stream.member).next().is_some();
            let Some(peer) = self.routes.peer_of(stream.member).filter(|_| is_linked) else {
                continue;
            };
            // Always the same shard, which keeps their order.
            let batch = &mut self.mail.outbox[peer.addresses.round_robin(self.id.number())];
            batch.push_message(Message::Messages(stream.outgoing.next_run(self.streams.is_ending)));
        }
    }

    /// Acknowledges the messages of a node's shards that have sent at least `bytes_min`, unless this
    /// node's shards are behind with them.
    pub(crate) fn acknowledge_messages(&mut self, member: Member, bytes_min: usize) {
        if self.node_state.cross_shard_bytes.of(self.id) <= PUBLISHED_BYTES_MAX {
            for (to, next) in self.streams.of(member).take_acknowledgements(bytes_min) {
                self.send(to, Message::MessagesTaken { next });
            }
        }
    }

    /// Once a tick: acknowledges messages, and gives up those of nodes that have been away too long.
    pub(crate) fn review_streams(&mut self) {
        let routes = self.routes.clone();
        let now_ms = self.ctx.now_ms;
        self.receipts.expire(now_ms);
        self.send_due_receipts();
        let member_of = |member| routes.members().iter().find(|it| it.member == member);
        for member in self.streams.all.iter().map(|it| it.member).collect::<Vec<_>>() {
            let peer = member_of(member);
            let stream = self.streams.of(member);
            let state = match peer {
                Some(peer) if routes.is_up(peer) => PeerState::Up,
                Some(_) => PeerState::Down,
                None => PeerState::Departed,
            };
            if self.links.to(member).next().is_none() {
                stream.outgoing.expire(now_ms);
                let until_ms = stream.take_loss(now_ms, state, self.id == ShardId::FIRST);
                until_ms.into_iter().for_each(|it| self.lose_messages(it, Loss::NodeGone));
                self.streams.all.retain(|it| it.member != member || state != PeerState::Departed);
                continue;
            }
            if std::mem::take(&mut stream.needs_repetition) {
                let addresses = peer.into_iter().flat_map(|it| it.addresses.iter());
                addresses.for_each(|address| self.send(address, Message::RepeatMessages));
            }
            self.acknowledge_messages(member, 0);
        }
    }
}
