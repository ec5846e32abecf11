//! Pub/sub on a shard: subscriptions and PUBLISH.

use hashbrown::HashMap;
use velodrome_ids::ShardId;
use velodrome_net::ConnId;
use velodrome_protocol::command::Topic;
use velodrome_protocol::resp::{Args, Encoder, Proto};

use crate::limits::{MESSAGES_ACKNOWLEDGED_BYTES, SENTINEL_SUBSCRIPTION_BYTES_MAX};
use crate::mail::batch::{Message, Scope, Ticket};
use crate::pubsub::counts::{CountChange, SubscriberCounts};
use crate::pubsub::deferred::Audience;
use crate::pubsub::events::database_of_channel;
use crate::pubsub::streams::MessageRun;
use crate::pubsub::{Loss, MessageOrigin, Publication, Subscriptions, Topics};
use crate::sentinel::events::is_reserved;
use crate::session::Session;
use crate::session::output::push;
use crate::session::wire::Wire;
use crate::shard::env::Env;
use crate::shard::publishing::Broadcast;
use crate::shard::worker::Worker;
use crate::shard::worker::slow_clients::enforce_push_limit;

const TOO_MANY_SUBSCRIPTIONS: &str =
    "ERR too many subscriptions: unsubscribe, or raise client-memory-max";

/// About what the encoding adds to a message.
const MESSAGE_HEAD_BYTES: usize = 32;

/// One shard's subscriptions, and the PUBLISH commands whose receivers it is counting.
#[derive(Debug, Default)]
pub(crate) struct PubSub {
    pub(crate) subscriptions: Subscriptions,
    /// These receive Sentinel's events, and nothing that clients publish.
    pub(crate) on_sentinel_port: Subscriptions,
    counts: HashMap<u32, ReceiverCount>,
    next_count: u32,
    /// On shard 0 of a cluster's node: the subscribers of all its shards.
    pub(super) node_counts: SubscriberCounts,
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
        let conn = session.conn();
        let topics = session.topics_mut().get_or_insert_with(|| Topics::new(env.ctx.now_ms).into());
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
    pub(crate) fn forget_subscriptions(&mut self, env: &mut Env, session: &mut Session) {
        let Some(mut topics) = session.topics_mut().take() else { return };
        for topic in [Topic::Channel, Topic::Pattern, Topic::ShardChannel] {
            for name in topics.names(topic) {
                self.pubsub.table_of(session).remove(session.conn(), &mut topics, topic, &name);
            }
        }
        env.node_state.subscribers.sub(env.id, 1);
        let changes = self.take_subscription_changes(env);
        if !changes.is_empty() {
            env.send(ShardId::FIRST, Message::SubscriptionsChanged { changes, reply: None });
        }
    }

    /// Publishes the changes to this node, and returns those that other nodes must learn of.
    pub(crate) fn take_subscription_changes(&mut self, env: &Env) -> Vec<CountChange> {
        self.pubsub.on_sentinel_port.take_changes();
        let mut changes = self.pubsub.subscriptions.take_changes();
        if !changes.is_empty() {
            let mut of_node = env.node_state.subscriptions.write();
            changes.iter().for_each(|change| _ = of_node.apply(change));
        }
        changes.retain(|change| env.routes.is_clustered() && !is_reserved(&change.name));
        changes
    }

    /// PUBLISH and SPUBLISH. The reply to `ticket` is the number of receivers that the client sees.
    pub(crate) fn send_message(
        &mut self,
        env: &mut Env,
        (ticket, scope): (Ticket, Scope),
        publication: Publication,
    ) {
        let number = self.pubsub.next_count;
        self.pubsub.next_count = number.wrapping_add(1);
        let origin = MessageOrigin::Client { count: number };
        let is_counted = scope == Scope::Cluster && !is_reserved(&publication.channel);
        let Broadcast { shards: pending_shards, remote_receivers, leaves_node } =
            env.broadcast_publication(publication, origin, false);
        if leaves_node && let Ticket::Reply { conn, .. } = ticket {
            env.record_publisher(env.id, conn);
        }
        let receivers = if is_counted { remote_receivers } else { 0 };
        if pending_shards == 0 {
            return env.answer(env.id, ticket, Proto::Resp2, |out| out.integer(receivers.into()));
        }
        self.pubsub.counts.insert(number, ReceiverCount { ticket, receivers, pending_shards });
    }

    /// Handles the messages of another node's shard. Returns false if some are left for another turn.
    pub(crate) fn take_messages(
        &mut self,
        env: &mut Env,
        from: ShardId,
        run: &mut MessageRun,
        wire: &mut impl Wire,
    ) -> bool {
        let Some(member) = env.routes.peer(from).map(|peer| peer.member) else { return true };
        if env.streams.of(member).incoming(from).skip_gap(run) {
            env.lose_messages(env.ctx.now_ms, Loss::Gap);
            // Before the messages behind the gap.
            self.disconnect_subscribers(env, env.ctx.now_ms, Loss::Gap, wire);
        }
        while !env.budget.is_exhausted() {
            let Some(publication) = env.streams.of(member).incoming(from).next_message(run) else {
                env.acknowledge_messages(member, MESSAGES_ACKNOWLEDGED_BYTES);
                return true;
            };
            self.take_publication(env, from, publication, None, wire);
        }
        false
    }

    /// Handles a published message. `count` is the id under which its receivers are counted, if
    /// they are.
    pub(crate) fn take_publication(
        &mut self,
        env: &mut Env,
        from: ShardId,
        mut publication: Publication,
        count: Option<u32>,
        wire: &mut impl Wire,
    ) {
        if env.routes.is_local(from) {
            let weight = publication.weight(env.node_state.shard_count());
            env.node_state.cross_shard_bytes.sub(from, weight);
        } else {
            env.relay_publication(&mut publication);
        }
        let audience = Audience::Subscribers { from, count };
        match env.deferred_messages.defer(env.ctx.now_ms, audience, publication) {
            Some(publication) => self.deliver_publication(env, (from, count), &publication, wire),
            None => self.release_messages(env, wire),
        }
        env.budget.check_time(wire.now_ns());
    }

    /// Sends the deferred messages that are due, as far as the turn's budget for output allows.
    #[inline(never)]
    pub(crate) fn release_messages(&mut self, env: &mut Env, wire: &mut impl Wire) {
        while let Some((audience, publication)) = env.deferred_messages.pop(env.ctx.now_ms) {
            match audience {
                Audience::Node(address) => env.publish_to_node(address, publication),
                Audience::Receipt { to, conn } => env.owe_receipt(to, conn),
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
        (from, count): (ShardId, Option<u32>),
        publication: &Publication,
        wire: &mut impl Wire,
    ) {
        let receivers = self.write_to_subscribers(env, publication, wire);
        if let Some(number) = count {
            env.send(from, Message::Published { number, receivers });
        }
    }

    /// Adds one shard's number of receivers for a message.
    pub(crate) fn count_receivers(&mut self, env: &mut Env, number: u32, receivers: u32) {
        let Some(count) = self.pubsub.counts.get_mut(&number) else { return };
        count.receivers = count.receivers.saturating_add(receivers);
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

    /// Writes a message to this shard's subscribers, and returns how many there are. It follows the
    /// replies to their earlier requests, such as their own PUBLISH or EXEC.
    fn write_to_subscribers(
        &mut self,
        env: &mut Env,
        publication: &Publication,
        wire: &mut impl Wire,
    ) -> u32 {
        if is_reserved(&publication.channel) {
            return 0;
        }
        let pubsub = &self.pubsub;
        let sessions = &mut self.sessions;
        let mut receivers = 0;
        let mut in_doubt = Vec::new();
        let event_db = database_of_channel(&publication.channel);
        for (conn, pattern) in
            pubsub.subscriptions.receivers(publication.topic, &publication.channel)
        {
            let session = sessions.by_conn.get_mut(conn.index()).and_then(Option::as_mut);
            let (Some(session), Some(out)) = (session, wire.output(conn)) else { continue };
            if publication.is_foreign_event && session.options().scope != Scope::Cluster {
                continue;
            }
            if event_db.is_some_and(|db| !session.user().is_some_and(|it| it.sees_database(db))) {
                continue;
            }
            let out = &mut Encoder::new(out, session.proto());
            match &publication.shared {
                _ if publication.is_in_doubt() => in_doubt.push(conn),
                _ if !session.replies().is_empty() => {
                    push(session, wire, |out| publication.write(pattern, out));
                    sessions.with_queued_pushes.push(conn);
                }
                Some(text) => {
                    publication.write_head(pattern, out);
                    out.encoded(format!("${}\r\n", publication.text.len()).as_bytes());
                    wire.send_shared(conn, text.clone());
                    wire.output(conn).into_iter().for_each(|out| out.extend_from_slice(b"\r\n"));
                }
                None => publication.write(pattern, out),
            }
            env.budget.add_output(MESSAGE_HEAD_BYTES + publication.len());
            receivers += 1;
            enforce_push_limit(env, session, wire);
        }
        if !in_doubt.is_empty() {
            self.disconnect(env, in_doubt, Loss::Failover, wire);
        }
        receivers
    }

    /// Disconnects the clients that have subscribed by this time. Sentinel's events are never lost.
    #[cold]
    pub(crate) fn disconnect_subscribers(
        &mut self,
        env: &mut Env,
        until_ms: u64,
        loss: Loss,
        wire: &mut impl Wire,
    ) {
        let is_affected =
            |it: &Topics| it.since_ms <= until_ms && !it.has_only_channels(is_reserved);
        let conns = self
            .conns(|it| !it.profile().is_on_sentinel_port && it.topics().is_some_and(is_affected));
        self.disconnect(env, conns, loss, wire);
    }

    /// Closes subscribers after the messages that they already have.
    fn disconnect(
        &mut self,
        env: &mut Env,
        mut conns: Vec<ConnId>,
        loss: Loss,
        wire: &mut impl Wire,
    ) {
        conns.sort_unstable();
        conns.dedup();
        for conn in &conns {
            let Some(mut session) = self.take_session(*conn) else { continue };
            self.forget_subscriptions(env, &mut session);
            self.dismiss(&mut session, wire);
            self.put_session(session);
        }
        if !conns.is_empty() {
            self.sessions.lost_subscribers += conns.len() as u64;
            let subscribers = conns.len();
            let reason = loss.reason();
            tracing::warn!(subscribers, reason, "closed subscribers that may have missed messages");
        }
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
