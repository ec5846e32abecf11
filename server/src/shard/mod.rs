//! One shard: its data, its client sessions, and its messages to other shards.
//!
//! A shard has two halves that know nothing of each other. The [`Worker`] serves connections, and
//! the [`Store`] owns keys. Both get the [`Env`] as an argument. What needs both halves is a method
//! of [`Shard`]: here input, deliveries, links and the tick, and in `request/` the request path.
//!
//! Between turns the store may be lent to other shards (`loans.rs`).
//!
//! The shard does no I/O. Bytes, message batches and the time come in as arguments, replies go to a
//! [`Wire`](crate::session::wire::Wire), and outgoing batches wait in the outbox. A test can
//! therefore run a whole node in one thread from one seed. Every request gets exactly one reply, in
//! request order for its connection.

mod added_addresses;
mod borrow;
pub(crate) mod budget;
pub(crate) mod client_budget;
pub(crate) mod client_memory;
mod colocation;
mod commit_records;
pub(crate) mod consumers;
mod contention;
pub(crate) mod deliver;
pub(crate) mod drain;
pub(crate) mod env;
pub(crate) mod exports;
mod forwarded;
pub(crate) mod functions;
pub(crate) mod gate;
mod gauges;
pub(crate) mod host;
pub(crate) mod input;
pub(crate) mod kept;
pub(crate) mod key_counts;
mod latency;
pub(crate) mod links;
pub(crate) mod loans;
mod log;
pub(crate) mod maintenance;
pub(crate) mod memory_pool;
pub(crate) mod node_state;
pub(crate) mod outcome;
pub(crate) mod parsed;
mod phases;
pub(crate) mod promises;
mod publishing;
mod queues;
pub(crate) mod replication;
pub(crate) mod restrictions;
mod results;
pub(crate) mod scripts;
pub(crate) mod search;
mod snapshot_end;
pub(crate) mod store;
pub(crate) mod worker;

use std::sync::Arc;

use velodrome_config::Config;
use velodrome_ids::ShardId;
use velodrome_net::ConnId;
use velodrome_protocol::command::traits;
use velodrome_ring::cluster::Cluster;
use velodrome_ring::replication::Member;

use crate::limits::CLOSED_CLIENT_PAUSE_MS_MAX;
use crate::log::updates::Update;
use crate::mail::endpoint::Endpoint;
use crate::mail::mailbox::Mailboxes;
use crate::mail::routes::Routes;
use crate::session::Session;
use crate::shard::client_memory::ClientMemory;
use crate::shard::consumers::Engine;
use crate::shard::env::Env;
use crate::shard::loans::{Lending, Loans, OwnStore};
use crate::shard::node_state::NodeState;
use crate::shard::parsed::BatchBuffers;
use crate::shard::restrictions::Restrictions;
use crate::shard::results::Results;
use crate::shard::store::Store;
use crate::shard::worker::Worker;
use crate::transaction::parts::Parts;
use crate::transaction::table::State;

pub(crate) struct Shard {
    pub(crate) env: Env,
    pub(crate) store: OwnStore,
    pub(crate) loans: Loans,
    pub(crate) worker: Worker,
    pub(crate) client_memory: ClientMemory,
    pub(crate) results: Results,
    pub(crate) parts: Parts,
    pub(crate) batch_buffers: BatchBuffers,
    pub(crate) restrictions: Restrictions,
    /// The node had awaited slots at the last horizon; see `AwaitedSlots`.
    pub(crate) has_awaited_slots: bool,
    /// This shard has done work for another shard since the last tick.
    served_other_shard: bool,
}

impl Shard {
    /// Creates shard `id` of a node.
    pub(crate) fn new(
        id: ShardId,
        engine: Engine,
        config: Config,
        node_state: Arc<NodeState>,
        routes: Arc<Routes>,
        (mailboxes, lending): (Arc<Mailboxes>, Arc<Lending>),
    ) -> Self {
        let mut env = Env::new(id, config, node_state, routes, mailboxes);
        env.choose_timing();
        Self {
            store: OwnStore::new(Store::new(&env, engine)),
            loans: Loans::new(lending),
            worker: Worker::new(&env),
            env,
            client_memory: ClientMemory::default(),
            results: Results::default(),
            parts: Parts::default(),
            batch_buffers: BatchBuffers::default(),
            restrictions: Restrictions::default(),
            has_awaited_slots: false,
            served_other_shard: false,
        }
    }

    /// Whether there is work that needs no event to continue.
    pub(crate) fn has_work(&self) -> bool {
        !self.worker.clients().backlog.is_empty()
            || self.worker.transactions().has_runnable()
            || !self.env.mail.remote.is_empty()
            || !self.env.mail.undelivered.is_empty()
            || self.env.mail.store_queue.is_due()
            || !self.worker.clients().monitor_buffer.is_empty()
            || self.store.has_work(&self.env)
            || !self.env.coalescing.delayed().is_empty()
            || self.env.has_own_batch()
            || self.store.uses_log(&self.env) && self.env.log.has_work()
    }

    /// Whether a planted bug keeps its thread waiting for other shards.
    #[cfg(test)]
    pub(crate) fn is_blocked(&self) -> bool {
        crate::planted::Bug::BlockingAppend.is_planted() && self.env.log.waits_behind_reservation()
    }

    /// Whether a transaction has used up its time slice, and goes on in the next turn.
    pub(crate) fn has_long_work(&self) -> bool {
        self.worker.transactions().has_runnable()
            || self.store.consumers().transactions.has_paused()
    }

    pub(crate) fn has_transaction_work(&self) -> bool {
        self.worker.transactions().has_runnable() || self.store.has_transaction_work()
    }

    /// Applies a new cluster state.
    pub(crate) fn adopt_cluster(&mut self, cluster: Arc<Cluster>, me: Member) {
        let id = self.env.id;
        let update = Update { cluster: cluster.clone(), me };
        self.env.require_contact(cluster.requires_contact(me.node));
        let is_for_log = self.env.with_log(|log| log.take_update(id, update.clone()));
        if !is_for_log {
            self.store.adopt_replicas(&mut self.env, &update);
        } else if cluster.is_member(me) {
            self.store.await_log_adoption();
        }
        self.reroute(Arc::new(self.env.routes.next(me, cluster.clone())));
        if self.store.is_replicated() && !is_for_log {
            self.store.find_lease_grantors(&mut self.env, &cluster);
        }
    }

    /// Switches to new routes and retries the requests that were waiting for them.
    pub(crate) fn reroute(&mut self, routes: Arc<Routes>) {
        self.env.mail.outbox.cover(ShardId::from_index(routes.end().index() - 1));
        // Unsent replies to a forgotten incarnation must not reach the next one with its addresses.
        let before = self.env.routes.peers().iter();
        for peer in before.filter(|it| routes.peer(it.addresses.start).is_none()) {
            peer.addresses.iter().for_each(|address| self.env.mail.outbox[address].clear());
        }
        self.forget_departed(&routes);
        if self.env.routes.shards_losing_slots(&routes).any(|shard| shard == self.env.id) {
            // These slots will be written on another shard, which does not know who read them here.
            self.store.consumers_mut().readers.all_changed();
        }
        if self.env.routes.shards_losing_slots(&routes).next().is_some() {
            // Requests in flight may be forwarded via the old shard, and later ones must not
            // overtake them.
            self.worker.drain_pipelines();
            self.env.mail.waiting.mark_moved();
        }
        self.env.routes = routes;
        self.greet_peers();
        self.worker.retry_requests(&mut self.env);
        self.worker.retry_waits(&self.env, true);
    }

    /// Tells newly linked nodes of this shard's clients. A link may precede the routes to its node.
    fn greet_peers(&mut self) {
        for peer in self.env.routes.clone().members() {
            if self.env.has_link(peer.addresses.start)
                && std::mem::take(&mut self.env.streams.of(peer.member).needs_greeting)
            {
                self.worker.repeat_prefixes(&mut self.env, peer.addresses.iter());
                self.worker.repeat_counts(&mut self.env, peer.addresses.start);
                self.worker.flush_remote_targets(&mut self.env, peer.addresses);
            }
        }
    }

    /// Drops what was kept for the return of incarnations that are no longer members.
    fn forget_departed(&mut self, routes: &Routes) {
        let Some(cluster) = &routes.cluster else { return };
        for peer in routes.peers().iter().filter(|it| !cluster.is_member(it.member)) {
            // A node that has left still gets its replies.
            if !self.env.has_link(peer.addresses.start) {
                self.store.consumers_mut().watch.forget_shards(peer.addresses);
                peer.addresses.iter().for_each(|address| self.env.mail.outbox[address].clear());
            }
        }
    }

    /// Whether a connection has no request left to run and no reply outstanding.
    pub(crate) fn answered_all(&mut self, conn: ConnId) -> bool {
        let transaction = self.worker.session(conn).and_then(|session| session.transaction());
        let is_parked = transaction
            .and_then(|id| self.worker.transactions_mut().get(id))
            .is_some_and(|it| it.state() == State::Parked);
        // Clients that time out and reconnect would fill `maxclients`, and all their attempts would run.
        let is_long_pause =
            self.worker.clients().pause.until_ms > self.env.ctx.now_ms + CLOSED_CLIENT_PAUSE_MS_MAX;
        self.worker.session(conn).is_none_or(|session| {
            let is_dropped = session.is_closing() || is_long_pause && session.is_delayed();
            let runnable = session.inbound().in_backlog || session.is_stalled() && !is_dropped;
            // A blocked client that has disconnected must not be given an element.
            is_parked || session.replies().is_empty() && !runnable
        })
    }

    /// Whether a connection that was reset has no request left to run. As in Redis, those behind a
    /// command that waits for other clients or for replicas are dropped.
    pub(crate) fn ran_all(&mut self, conn: ConnId) -> bool {
        let has_none = |session: &mut Session| {
            let is_waiting = session.transaction().is_some()
                && session
                    .last_command()
                    .is_some_and(|spec| spec.has(traits::AWAITS_ACKNOWLEDGEMENTS));
            session.inbound().pending.is_empty() || session.inbound().awaits_bytes || is_waiting
        };
        self.worker.session(conn).is_none_or(has_none) || self.answered_all(conn)
    }

    /// Sends the batches for this node's shards, unless an inbox is full. Returns a shard that is sent
    /// large replies.
    #[inline]
    pub(crate) fn post(
        &mut self,
        endpoint: &mut Endpoint,
        wake: impl FnMut(ShardId),
    ) -> Option<ShardId> {
        self.store.publish_fullness(&self.env);
        if endpoint.is_flushed() && !self.env.mail.outbox.has_local() {
            return None;
        }
        let queued_ns = self.env.metrics.poll_times.latest.since_ns;
        let mut large_to = None;
        let take = |env: &mut Env, to| {
            let batch = env.take_batch(to);
            if batch.is_large() && to != env.id {
                large_to = Some(to);
            }
            batch
        };
        endpoint.send((&mut self.env, queued_ns), take, wake);
        large_to
    }
}
