//! Pub/sub on a shard: subscriptions and PUBLISH.

use hashbrown::HashMap;
use velodrome_net::ConnId;
use velodrome_protocol::command::Topic;
use velodrome_protocol::resp::{Args, Encoder, Proto};

use crate::limits::{PUBLISHED_BYTES_MAX, SENTINEL_SUBSCRIPTION_BYTES_MAX};
use crate::mail::batch::{Message, Scope, Ticket};
use crate::pubsub::deferred::Audience;
use crate::pubsub::{MessageOrigin, Publication, Subscriptions};
use crate::sentinel::events::is_reserved;
use crate::session::Session;
use crate::session::output::push;
use crate::session::wire::Wire;
use crate::shard::env::Env;
use crate::shard::worker::Worker;
use crate::shard::worker::slow_clients::enforce_push_limit;

const TOO_MANY_SUBSCRIPTIONS: &str =
    "ERR too many subscriptions: unsubscribe, or raise client-memory-max";

/// One shard's subscriptions, and the PUBLISH commands whose receivers it is counting.
#[derive(Debug, Default)]
pub(crate) struct PubSub {
    pub(crate) subscriptions: Subscriptions,
    /// These receive Sentinel's events, and nothing that clients publish.
    pub(crate) on_sentinel_port: Subscriptions,
    counts: HashMap<u32, ReceiverCount>,
    next_count: u32,
}

/// How many clients have received a message so far, and who gets the total.
#[derive(Debug)]
struct ReceiverCount {
    ticket: Ticket,
    receivers: u32,
    /// Shards that have not reported their count yet.
    pending_shards: usize,
}

impl PubSub {
    fn table_of(&mut self, session: &Session) -> &mut Subscriptions {
        match session.profile().is_on_sentinel_port {
            true => &mut self.on_sentinel_port,
            false => &mut self.subscriptions,
        }
    }

    /// Messages whose receivers are being counted.
    #[cfg(test)]
    pub(crate) fn pending_counts(&self) -> usize {
        self.counts.len()
    }
}

impl Worker {
    /// SUBSCRIBE, PSUBSCRIBE and SSUBSCRIBE, which reply once per name.
    pub(crate) fn subscribe(
        &mut self,
        env: &Env,
        session: &mut Session,
        topic: Topic,
        names: Args<'_>,
        out: &mut Encoder<'_>,
    ) {
        let subscriptions = self.pubsub.table_of(session);
        let mut bytes_max = env.client_budget.table_bytes_max(subscriptions.memory_bytes());
        if session.profile().is_on_sentinel_port {
            bytes_max = bytes_max.min(SENTINEL_SUBSCRIPTION_BYTES_MAX);
        }
        if !subscriptions.has_capacity(session.topics(), names, bytes_max) {
            return out.error(TOO_MANY_SUBSCRIPTIONS);
        }
        if session.topics().is_none() {
            env.node_state.subscribers.add(env.id, 1);
        }
        let (conn, topics) = (session.conn(), session.topics_mut().get_or_insert_default());
        let kind = ["subscribe", "psubscribe", "ssubscribe"][topic as usize];
        for name in names.iter() {
            subscriptions.add(conn, topics, topic, name);
            write_confirmation(out, kind, Some(name), topics.count(topic));
        }
    }

    /// UNSUBSCRIBE and its variants. Without names, removes all subscriptions of that kind, and
    /// replies even if there are none.
    pub(crate) fn unsubscribe(
        &mut self,
        env: &Env,
        session: &mut Session,
        topic: Topic,
        names: Args<'_>,
        out: &mut Encoder<'_>,
    ) {
        let mut topics = session.topics_mut().take().unwrap_or_default();
        let was_subscribed = !topics.is_empty();
        let kind = ["unsubscribe", "punsubscribe", "sunsubscribe"][topic as usize];
        let all = if names.is_empty() { topics.names(topic) } else { Vec::new() };
        for name in names.iter().chain(all.iter().map(|name| &name[..])) {
            self.pubsub.table_of(session).remove(session.conn(), &mut topics, topic, name);
            write_confirmation(out, kind, Some(name), topics.count(topic));
        }
        if names.is_empty() && all.is_empty() {
            write_confirmation(out, kind, None, topics.count(topic));
        }
        if !topics.is_empty() {
            *session.topics_mut() = Some(topics);
        } else if was_subscribed {
            env.node_state.subscribers.sub(env.id, 1);
        }
    }

    /// Removes all subscriptions of a client that disconnects or sends RESET.
    pub(crate) fn forget_subscriptions(&mut self, env: &Env, session: &mut Session) {
        let Some(mut topics) = session.topics_mut().take() else { return };
        for topic in [Topic::Channel, Topic::Pattern, Topic::ShardChannel] {
            for name in topics.names(topic) {
                self.pubsub.table_of(session).remove(session.conn(), &mut topics, topic, &name);
            }
        }
        env.node_state.subscribers.sub(env.id, 1);
    }

    /// PUBLISH and SPUBLISH. The reply to `ticket` is the number of receivers on this node.
    pub(crate) fn send_message(
        &mut self,
        env: &mut Env,
        ticket: Ticket,
        publication: &Publication,
    ) {
        let number = self.pubsub.next_count;
        self.pubsub.next_count = number.wrapping_add(1);
        let origin = MessageOrigin::Client { count: number };
        let pending_shards = env.broadcast_publication(publication.clone(), origin, false);
        if pending_shards == 0 {
            return env.answer(env.id, ticket, Proto::Resp2, |out| out.integer(0));
        }
        self.pubsub.counts.insert(number, ReceiverCount { ticket, receivers: 0, pending_shards });
    }

    /// Handles a published message. `count` is the id under which its receivers are counted, if
    /// they are.
    pub(crate) fn take_publication(
        &mut self,
        env: &mut Env,
        from: u16,
        publication: Publication,
        count: Option<u32>,
        wire: &mut impl Wire,
    ) {
        if env.routes.is_local(from) {
            env.node_state.cross_shard_bytes.sub(from, publication.len());
        } else if env.node_state.cross_shard_bytes.of(env.id) <= PUBLISHED_BYTES_MAX {
            let others = env.node_state.subscribers.nonzero().filter(|shard| *shard != env.id);
            for shard in others.collect::<Vec<_>>() {
                env.send_publication(shard, publication.clone(), None);
            }
        }
        let audience = Audience::Subscribers { from, count };
        match env.deferred_messages.defer(env.ctx.now_ms, audience, publication) {
            Some(publication) => self.deliver_publication(env, (from, count), &publication, wire),
            None => self.release_messages(env, wire),
        }
    }

    /// Sends the deferred messages that are due, as far as the turn's budget for output allows.
    #[inline(never)]
    pub(crate) fn release_messages(&mut self, env: &mut Env, wire: &mut impl Wire) {
        while let Some((audience, publication)) = env.deferred_messages.pop(env.ctx.now_ms) {
            match audience {
                Audience::Node(address) => env.publish_to_node(address, publication),
                Audience::Subscribers { from, count } => {
                    self.deliver_publication(env, (from, count), &publication, wire);
                }
            }
            if env.budget.output_exhausted() {
                return env.log.notify(env.id);
            }
        }
    }

    fn deliver_publication(
        &mut self,
        env: &mut Env,
        (from, count): (u16, Option<u32>),
        publication: &Publication,
        wire: &mut impl Wire,
    ) {
        let counted =
            count.filter(|_| from == env.id).and_then(|number| self.pubsub.counts.get(&number));
        let publisher = match counted {
            Some(ReceiverCount { ticket: Ticket::Reply { conn, .. }, .. }) => Some(*conn),
            _ => None,
        };
        let receivers = self.write_to_subscribers(env, publication, publisher, wire);
        if let Some(number) = count {
            env.send(from, Message::Published { number, receivers });
        }
    }

    /// Adds one shard's number of receivers for a message.
    pub(crate) fn count_receivers(&mut self, env: &mut Env, number: u32, receivers: u32) {
        let Some(count) = self.pubsub.counts.get_mut(&number) else { return };
        count.receivers += receivers;
        count.pending_shards -= 1;
        if count.pending_shards == 0 {
            env.answer(env.id, count.ticket, Proto::Resp2, |out| {
                out.integer(count.receivers.into())
            });
            self.pubsub.counts.remove(&number);
        }
    }

    /// How many clients of this shard would receive a message.
    pub(crate) fn count_subscribers(&self, topic: Topic, channel: &[u8]) -> usize {
        if is_reserved(channel) {
            0
        } else {
            self.pubsub.subscriptions.receivers(topic, channel).count()
        }
    }

    /// Writes a message to this shard's subscribers, and returns how many there are. Between turns
    /// a session's output ends on a reply boundary, so the message never lands inside a reply.
    /// The publisher gets its own message after the reply to its PUBLISH.
    fn write_to_subscribers(
        &mut self,
        env: &mut Env,
        publication: &Publication,
        publisher: Option<ConnId>,
        wire: &mut impl Wire,
    ) -> u32 {
        if is_reserved(&publication.channel) {
            return 0;
        }
        let (pubsub, sessions) = (&self.pubsub, &mut self.sessions);
        let mut receivers = 0;
        for (conn, pattern) in
            pubsub.subscriptions.receivers(publication.topic, &publication.channel)
        {
            let session = sessions.by_conn.get_mut(conn.index()).and_then(Option::as_mut);
            let (Some(session), Some(out)) = (session, wire.output(conn)) else { continue };
            if publication.is_foreign_event && session.options().scope != Scope::Cluster {
                continue;
            }
            if publisher == Some(conn) {
                push(session, wire, |out| publication.write(pattern, out));
                env.budget.add_output(publication.len());
            } else {
                let start = out.len();
                publication.write(pattern, &mut Encoder::new(out, session.proto()));
                env.budget.add_output(out.len() - start);
            }
            receivers += 1;
            if !session.replies().is_empty() {
                // Output that is corked for a later reply would delay the message.
                wire.uncork(conn);
            }
            enforce_push_limit(env, session, wire);
        }
        receivers
    }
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
