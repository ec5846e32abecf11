//! Pub/sub on a shard: subscriptions, PUBLISH and keyspace notifications.

use hashbrown::HashMap;
use velodrome_protocol::command::Topic;
use velodrome_protocol::resp::{Args, Encoder, Proto};

use crate::limits::{PUBLISHED_BYTES_MAX, SUBSCRIBER_OUTPUT_BYTES_MAX};
use crate::mail::batch::{Message, Scope, Ticket};
use crate::pubsub::events::Event;
use crate::pubsub::{Publication, Subscriptions};
use crate::session::Session;
use crate::session::wire::Wire;
use crate::shard::Shard;

const TOO_MANY_SUBSCRIPTIONS: &str =
    "ERR too many subscriptions: unsubscribe, or raise client-memory-max";

/// One shard's subscriptions, and the PUBLISH commands whose receivers it is counting.
#[derive(Debug, Default)]
pub(crate) struct PubSub {
    pub(crate) subscriptions: Subscriptions,
    counts: HashMap<u32, ReceiverCount>,
    next_count: u32,
}

/// How many clients have received a message so far, and where to send the total.
#[derive(Debug)]
struct ReceiverCount {
    to: u16,
    ticket: Ticket,
    receivers: u32,
    /// Shards that have not reported their count yet.
    pending_shards: usize,
}

impl PubSub {
    /// Messages whose receivers are being counted.
    #[cfg(test)]
    pub(crate) fn pending_counts(&self) -> usize {
        self.counts.len()
    }
}

impl Shard {
    /// SUBSCRIBE, PSUBSCRIBE and SSUBSCRIBE, which reply once per name.
    pub(crate) fn subscribe(
        &mut self,
        session: &mut Session,
        topic: Topic,
        names: Args<'_>,
        out: &mut Encoder<'_>,
    ) {
        if !self.pubsub.subscriptions.has_capacity(names, self.table_bytes_max()) {
            return out.error(TOO_MANY_SUBSCRIPTIONS);
        }
        if session.topics.is_none() {
            self.node_state.subscribers.add(self.id, 1);
        }
        let topics = session.topics.get_or_insert_default();
        for name in names.iter() {
            self.pubsub.subscriptions.add(session.conn, topics, topic, name);
            write_confirmation(
                out,
                reply_kind(topic, ["subscribe", "psubscribe", "ssubscribe"]),
                Some(name),
                topics.count(topic),
            );
        }
    }

    /// UNSUBSCRIBE and its variants. Without names, removes all subscriptions of that kind, and
    /// replies even if there are none.
    pub(crate) fn unsubscribe(
        &mut self,
        session: &mut Session,
        topic: Topic,
        names: Args<'_>,
        out: &mut Encoder<'_>,
    ) {
        let mut topics = session.topics.take().unwrap_or_default();
        let was_subscribed = !topics.is_empty();
        let kind = reply_kind(topic, ["unsubscribe", "punsubscribe", "sunsubscribe"]);
        let all = if names.is_empty() { topics.names(topic) } else { Vec::new() };
        for name in names.iter().chain(all.iter().map(|name| &name[..])) {
            self.pubsub.subscriptions.remove(session.conn, &mut topics, topic, name);
            write_confirmation(out, kind, Some(name), topics.count(topic));
        }
        if names.is_empty() && all.is_empty() {
            write_confirmation(out, kind, None, topics.count(topic));
        }
        if !topics.is_empty() {
            session.topics = Some(topics);
        } else if was_subscribed {
            self.node_state.subscribers.sub(self.id, 1);
        }
    }

    /// Removes all subscriptions of a client that disconnects or sends RESET.
    pub(crate) fn forget_subscriptions(&mut self, session: &mut Session) {
        let Some(mut topics) = session.topics.take() else { return };
        for topic in [Topic::Channel, Topic::Pattern, Topic::ShardChannel] {
            for name in topics.names(topic) {
                self.pubsub.subscriptions.remove(session.conn, &mut topics, topic, &name);
            }
        }
        self.node_state.subscribers.sub(self.id, 1);
    }

    /// PUBLISH and SPUBLISH. The reply to `ticket` is the number of receivers on this node.
    pub(crate) fn send_message(&mut self, to: u16, ticket: Ticket, publication: &Publication) {
        let number = self.pubsub.next_count;
        self.pubsub.next_count = number.wrapping_add(1);
        let pending_shards = self.spread(publication, false, Some(number));
        let count = ReceiverCount { to, ticket, receivers: 0, pending_shards };
        if pending_shards == 0 {
            return self.answer_count(&count);
        }
        self.pubsub.counts.insert(number, count);
    }

    /// Sends a message to all local shards with subscribers and to all other nodes. Returns how
    /// many shards will report their receivers.
    pub(crate) fn spread(
        &mut self,
        publication: &Publication,
        is_event: bool,
        count: Option<u32>,
    ) -> usize {
        self.send_to_other_nodes(&Publication {
            is_foreign_event: is_event,
            ..publication.clone()
        });
        // Publishers are delayed when too much is in transit. Writes are not, so their
        // notifications are dropped.
        let is_dropped =
            is_event && self.node_state.cross_shard_bytes.of(self.id) > PUBLISHED_BYTES_MAX;
        let shards = if is_dropped { Vec::new() } else { self.subscribed_shards() };
        shards.iter().for_each(|shard| self.pass_on(*shard, publication.clone(), count));
        shards.len()
    }

    /// Handles a published message. `count` is the id under which its receivers are counted, if
    /// they are.
    pub(crate) fn take_publication(
        &mut self,
        from: u16,
        publication: &Publication,
        count: Option<u32>,
        wire: &mut impl Wire,
    ) {
        if self.routes.is_local(from) {
            self.node_state.cross_shard_bytes.sub(from, publication.len());
        } else if self.node_state.cross_shard_bytes.of(self.id) <= PUBLISHED_BYTES_MAX {
            let other_shards =
                self.subscribed_shards().into_iter().filter(|shard| *shard != self.id);
            let other_shards: Vec<u16> = other_shards.collect();
            other_shards
                .into_iter()
                .for_each(|shard| self.pass_on(shard, publication.clone(), None));
        }
        let receivers = self.hand_out(publication, wire);
        if let Some(number) = count {
            self.send(from, Message::Published { number, receivers });
        }
    }

    /// Adds one shard's number of receivers for a message.
    pub(crate) fn count_receivers(&mut self, number: u32, receivers: u32) {
        let Some(count) = self.pubsub.counts.get_mut(&number) else { return };
        count.receivers += receivers;
        count.pending_shards -= 1;
        if count.pending_shards == 0
            && let Some(count) = self.pubsub.counts.remove(&number)
        {
            self.answer_count(&count);
        }
    }

    fn answer_count(&mut self, count: &ReceiverCount) {
        self.answer(count.to, count.ticket, Proto::Resp2, |out| {
            out.integer(count.receivers.into());
        });
    }

    /// How many clients of this shard would receive a message.
    pub(crate) fn count_subscribers(&self, topic: Topic, channel: &[u8]) -> usize {
        self.pubsub.subscriptions.receivers(topic, channel).count()
    }

    /// The local shards with subscribers.
    fn subscribed_shards(&self) -> Vec<u16> {
        let shards = self.routes.local_shards().iter().copied();
        shards.filter(|shard| self.node_state.subscribers.of(*shard) > 0).collect()
    }

    fn pass_on(&mut self, shard: u16, publication: Publication, count: Option<u32>) {
        self.node_state.cross_shard_bytes.add(self.id, publication.len());
        self.send(shard, Message::Publish { publication, count });
    }

    fn send_to_other_nodes(&mut self, publication: &Publication) {
        let routes = self.routes.clone();
        for peer in routes.peers() {
            // Always the same shard, so that the messages of one publisher keep their order.
            let at = usize::from(self.id) % peer.addresses.len().max(1);
            if let Some(address) = peer.addresses.clone().nth(at).filter(|it| self.reaches(*it)) {
                self.send(
                    address,
                    Message::Publish { publication: publication.clone(), count: None },
                );
            }
        }
    }

    /// Writes a message to this shard's subscribers, and returns how many there are. Between turns
    /// a session's output ends on a reply boundary, so the message never lands inside a reply.
    fn hand_out(&mut self, publication: &Publication, wire: &mut impl Wire) -> u32 {
        let Self { pubsub, sessions, budget, .. } = self;
        let mut receivers = 0;
        for (conn, pattern) in
            pubsub.subscriptions.receivers(publication.topic, &publication.channel)
        {
            let session = sessions.by_conn.get(conn.index()).and_then(Option::as_ref);
            let (Some(session), Some(out)) = (session, wire.output(conn)) else { continue };
            if publication.is_foreign_event && session.scope != Scope::Cluster {
                continue;
            }
            let start = out.len();
            publication.write(pattern, &mut Encoder::new(out, session.proto));
            budget.add_output(out.len() - start);
            receivers += 1;
            if !session.replies.is_empty() {
                // Output that is corked for a later reply would delay the message.
                wire.uncork(conn);
            }
            if wire.buffered_bytes(conn) > SUBSCRIBER_OUTPUT_BYTES_MAX {
                tracing::warn!(client = session.id, "closed a subscriber that does not read");
                wire.abort(conn);
            }
        }
        receivers
    }

    /// Publishes this turn's keyspace notifications, and those caused by expiry and eviction since
    /// the last turn.
    pub(crate) fn tell_events(&mut self) {
        for event in std::mem::take(&mut self.engine.effects_mut().events.pending) {
            self.tell_event(&event);
        }
    }

    /// Publishes one keyspace notification.
    pub(crate) fn tell_event(&mut self, Event { db, name, key }: &Event) {
        let classes = self.engine.effects().events.classes;
        if classes.has('K') {
            let channel = [format!("__keyspace@{db}__:").as_bytes(), key].concat();
            self.spread(&Publication::new(Topic::Channel, &channel, name.as_bytes()), true, None);
        }
        if classes.has('E') {
            let channel = format!("__keyevent@{db}__:{name}");
            self.spread(&Publication::new(Topic::Channel, channel.as_bytes(), key), true, None);
        }
    }
}

/// Selects the reply kind for a topic from those for a channel, a pattern and a shard channel.
fn reply_kind(topic: Topic, kinds: [&'static str; 3]) -> &'static str {
    kinds[topic as usize]
}

/// Writes one reply of SUBSCRIBE or UNSUBSCRIBE: the name, and how many subscriptions are left.
fn write_confirmation(out: &mut Encoder<'_>, kind: &str, name: Option<&[u8]>, count: usize) {
    out.push(3);
    out.bulk_str(kind);
    match name {
        Some(name) => out.bulk(name),
        None => out.null(),
    }
    out.integer(count as i64);
}
