//! Shard 0's part in keeping the subscriber counts of all nodes (see `pubsub/counts.rs`).

use velodrome_ids::ShardId;

use crate::mail::batch::{Message, Ticket};
use crate::pubsub::counts::{CountChange, CountUpdate};
use crate::shard::env::Env;
use crate::shard::worker::Worker;
use crate::shard::worker::barriers::HeldReply;

impl Worker {
    /// Tells the other nodes of a change on shard `from`, and then sends its client the reply.
    pub(crate) fn change_counts(
        &mut self,
        env: &mut Env,
        from: ShardId,
        changes: Vec<CountChange>,
        reply: Option<(Ticket, Vec<u8>)>,
    ) {
        let routes = env.routes.clone();
        let update = self.pubsub.node_counts.change(changes);
        let peers = routes.members().iter();
        let peers = peers.filter(|peer| routes.is_up(peer) || env.has_link(peer.addresses.start));
        let awaited: Vec<ShardId> = peers.map(|peer| peer.addresses.start).collect();
        for address in &awaited {
            if env.has_link(*address) {
                env.send(*address, Message::SubscriberCounts(update.clone()));
            }
        }
        if let Some((ticket, bytes)) = reply {
            let reply = HeldReply { shard: from, ticket, bytes, is_for_prefixes: false };
            self.reply_after(env, awaited, reply);
        }
    }

    /// Sends all counts to the node at this address, which may have missed updates.
    pub(crate) fn repeat_counts(&self, env: &mut Env, address: ShardId) {
        let first = env.routes.peer(address).map(|peer| peer.addresses.start);
        if let Some(first) = first.filter(|_| env.id == ShardId::FIRST && env.has_link(address)) {
            env.send(first, Message::SubscriberCounts(self.pubsub.node_counts.whole()));
        }
    }

    /// Answers a [`Message::AskCountsVersion`], behind the updates that lead to that version.
    pub(crate) fn send_counts_version(&self, env: &mut Env, from: ShardId, asked_ms: u64) {
        let version = self.pubsub.node_counts.version();
        let first = env.routes.peer(from).map(|peer| peer.addresses.start);
        if let Some(first) = first.filter(|_| env.has_link(from)) {
            env.send(first, Message::CountsVersion { asked_ms, version });
        }
    }
}

/// Takes a [`Message::SubscriberCounts`].
pub(crate) fn take_counts(env: &Env, from: ShardId, update: CountUpdate) {
    let mut remote = env.node_state.remote_subscribers.write();
    remote.retain(|member| env.routes.members().iter().any(|peer| peer.member == member));
    if let Some(peer) = env.routes.peer(from) {
        remote.update(peer.member, update);
    }
}

/// Takes a [`Message::CountsVersion`].
pub(crate) fn take_counts_version(env: &Env, from: ShardId, asked_ms: u64, version: u64) {
    if let Some(peer) = env.routes.peer(from) {
        let asked_ms = asked_ms.min(env.ctx.now_ms);
        env.node_state.remote_subscribers.write().lease(peer.member, version, asked_ms);
    }
}
