//! Tells blocked clients, tracking clients and subscribers of changes to keys.

use velodrome_commands::{ExecContext, hash_key, wait_conditions};
use velodrome_config::Consistency;
use velodrome_ids::ShardId;
use velodrome_protocol::command::{Command, Topic};

use crate::mail::batch::{BlockRequest, Caller, Message};
use crate::mail::step::{DbKey, OpResult, Parked};
use crate::pubsub::events::{Event, put_sources_first};
use crate::pubsub::{MessageOrigin, Publication};
use crate::shard::env::Env;
use crate::shard::publishing::Broadcast;
use crate::shard::store::Store;
use crate::tracking::{Invalidation, SharedBytes};
use crate::transaction::table::Blocking;
use crate::transaction::waiters::{RemoteWaiter, Waiter, WaiterId};

impl Store {
    /// Removes the registrations of a client whose wait is over.
    pub(crate) fn unregister(&mut self, env: &mut Env, blocking: &Blocking, client: u64) {
        env.node_state.awaited_slots.remove(&blocking.announced);
        for shard in blocking.registered.iter().flat_map(|(_, shards)| shards) {
            self.send_unblock(env, *shard, client);
        }
    }

    pub(crate) fn send_unblock(&mut self, env: &mut Env, to: ShardId, client: u64) {
        if to == env.id {
            self.unblocked(env, to, client);
        } else if env.routes.is_local(to) || env.has_link(to) {
            env.send(to, Message::Unblock { client });
        }
    }

    /// Registers a client of this node with those of its keys that this shard owns.
    pub(crate) fn add_local_waiter(&mut self, env: &Env, parked: &Parked) {
        let conditions = wait_conditions(&parked.0.decode().1).into_iter();
        let own = conditions
            .filter(|(key, _)| env.routes.shard_of_key(parked.0.caller.db, key) == self.id);
        let queues = own.map(|(key, it)| ((parked.0.caller.db, key.into()), it)).collect();
        self.engine.effects_mut().waiters.add(&Waiter::Local(parked.clone()), queues);
        self.engine.effects_mut().refresh_listeners();
    }

    /// Registers a client of another node.
    pub(crate) fn add_remote_waiter(&mut self, shard: ShardId, request: BlockRequest) {
        let BlockRequest { conn, client, db, keys, .. } = request;
        let queues = keys.into_iter().map(|(key, it)| ((db, key.0[..].into()), it)).collect();
        let waiter = Waiter::Remote(RemoteWaiter { shard, conn, client });
        self.engine.effects_mut().waiters.add(&waiter, queues);
        self.engine.effects_mut().refresh_listeners();
    }

    /// A client of the node of `shard` is no longer blocked.
    pub(crate) fn unblocked(&mut self, env: &Env, shard: ShardId, client: u64) {
        let is_local = env.routes.is_local(shard);
        let id =
            if is_local { WaiterId::Local { client } } else { WaiterId::Remote { shard, client } };
        self.engine.effects_mut().waiters.remove(id);
    }

    /// For each condition that clients wait for on a key, how many of them it can serve.
    pub(crate) fn available(&self, key: &DbKey, ctx: &ExecContext) -> impl Iterator<Item = u64> {
        let hashed = hash_key(&self.engine, key.0, &key.1);
        let conditions = self.engine.effects().waiters.conditions(key);
        conditions.map(move |it| it.available(&self.engine, &hashed, ctx))
    }

    /// Whether all that a blocking pop would find is promised to earlier clients.
    pub(crate) fn is_promised(
        &self,
        caller: &Caller,
        command: &Command<'_>,
        ctx: &ExecContext,
    ) -> bool {
        let waiters = &self.engine.effects().waiters;
        let mut is_promised = false;
        if waiters.is_empty()
            || matches!(command, Command::ReadStreams(_))
            || command.block_ms().is_none()
        {
            return false;
        }
        let leaves_nothing = wait_conditions(command).iter().all(|awaited| {
            let key = hash_key(&self.engine, caller.db, awaited.0);
            let available = awaited.1.available(&self.engine, &key, ctx);
            is_promised |= available > 0;
            available <= waiters.promised(caller, awaited, ctx.now_ms)
        });
        leaves_nothing && is_promised
    }

    /// Finds the clients that a key can serve, and wakes those of other nodes.
    pub(crate) fn find_ready(
        &mut self,
        env: &mut Env,
        key: &DbKey,
        skipped: &[u64],
        now_ms: u64,
    ) -> OpResult {
        let available: Vec<u64> = self.available(key, &ExecContext { now_ms, ..env.ctx }).collect();
        let ready = self.engine.effects_mut().waiters.find_ready(key, &available, skipped, now_ms);
        for RemoteWaiter { shard, conn, client } in ready.remote {
            env.send(shard, Message::KeyReady { conn, client, key: SharedBytes(key.1[..].into()) });
        }
        OpResult::Ready { clients: ready.local, has_more: ready.has_more }
    }

    /// Sends the notifications and invalidations that are pending.
    #[inline]
    pub(crate) fn notify_clients(&mut self, env: &mut Env) {
        self.publish_events(env);
        if self.engine.effects().readers.has_invalidations() {
            self.send_invalidations(env);
        }
    }

    /// Whether notifications need to know which command runs.
    #[inline]
    pub(crate) fn names_events(&self) -> bool {
        self.engine.effects().events.classes.concerns_commands()
    }

    /// Whether a caller's commands need [`Store::observe`].
    #[inline]
    pub(crate) fn is_observed(&self, caller: &Caller) -> bool {
        caller.tracks || caller.no_loop || self.names_events()
    }

    /// Publishes the keyspace notifications that are pending.
    #[inline]
    pub(crate) fn publish_events(&mut self, env: &mut Env) {
        if !self.engine.effects().events.is_empty() {
            let events = std::mem::take(&mut self.engine.effects_mut().events.pending);
            self.publish_all(env, events);
        }
    }

    pub(crate) fn publish_all(&self, env: &mut Env, mut events: Vec<Event>) {
        put_sources_first(&mut events, |event| event.side);
        events.iter().for_each(|event| self.publish_event(env, event));
    }

    /// Publishes one keyspace notification.
    pub(crate) fn publish_event(&self, env: &mut Env, Event { db, name, key, .. }: &Event) {
        if !env.may_have_subscribers() {
            return;
        }
        let classes = self.engine.effects().events.classes;
        let mut publish = |channel: &[u8], message: &[u8]| {
            let publication = Publication::new(Topic::Channel, channel, message);
            self.announce(env, publication, MessageOrigin::Event);
        };
        if classes.has('K') {
            publish(&[format!("__keyspace@{db}__:").as_bytes(), key].concat(), name.as_bytes());
        }
        if classes.has('E') {
            publish(format!("__keyevent@{db}__:{name}").as_bytes(), key);
        }
    }

    /// Publishes a message from which subscribers can learn of a write.
    pub(crate) fn announce(
        &self,
        env: &mut Env,
        publication: Publication,
        origin: MessageOrigin,
    ) -> Broadcast {
        let awaits_quorum =
            self.replication.leads_log() && env.config.consistency != Consistency::One;
        env.broadcast_publication(publication, origin, awaits_quorum)
    }

    /// Replaces the BCAST prefixes registered for a shard's clients, and flushes their caches if that
    /// `is_late`.
    pub(crate) fn listen(
        &mut self,
        env: &mut Env,
        shard: ShardId,
        prefixes: Vec<SharedBytes>,
        is_late: bool,
    ) {
        let prefixes = prefixes.into_iter().map(|prefix| prefix.0).collect();
        self.engine.effects_mut().readers.set_prefixes(shard, prefixes);
        self.engine.effects_mut().refresh_listeners();
        if is_late {
            env.send_invalidation(shard, Invalidation::All);
        }
    }

    /// Sends invalidations to the shards whose clients may have cached the changed keys.
    fn send_invalidations(&mut self, env: &mut Env) {
        for (shard, invalidation) in self.engine.effects_mut().readers.take_invalidations() {
            env.send_invalidation(shard, invalidation);
        }
    }
}
