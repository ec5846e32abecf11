//! One shard: its data, its client sessions, and its messages to other shards.
//!
//! This is the lowest module that depends on all the others. Each submodule connects one of them to
//! the shard: `aof` the append-only log; `replication`, `links` and `forwarding` the cluster;
//! `pubsub`, `tracking` and `monitors` push messages; `quota` and `memory_requests` the memory that
//! shards share. Request execution is in `request/`.
//!
//! The shard does no I/O. Bytes, message batches and the time come in as arguments, replies go to a
//! [`Wire`], and outgoing batches wait in the outbox. A test can therefore run a whole node in one
//! thread from one seed. Every request gets exactly one reply, in request order for its connection.

pub(crate) mod aof;
pub(crate) mod budget;
pub(crate) mod client_memory;
pub(crate) mod clients;
pub(crate) mod consumers;
pub(crate) mod deliver;
pub(crate) mod forwarding;
mod functions;
pub(crate) mod host;
pub(crate) mod input;
pub(crate) mod leases;
pub(crate) mod links;
pub(crate) mod maintenance;
pub(crate) mod memory_pool;
pub(crate) mod memory_requests;
pub(crate) mod monitors;
pub(crate) mod node_state;
pub(crate) mod pubsub;
pub(crate) mod quota;
mod replica_memory;
pub(crate) mod replication;
pub(crate) mod scripts;
pub(crate) mod snapshot;
pub(crate) mod tracking;
pub(crate) mod users;

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use velodrome_access::Access;
use velodrome_config::Config;
use velodrome_control::{ControlRequest, Operation};
use velodrome_data::ExecContext;
use velodrome_metrics::Metrics;
use velodrome_net::ConnId;
use velodrome_protocol::command::Shutdown;
use velodrome_protocol::resp::{Proto, SimpleReply};
use velodrome_ring::SLOT_COUNT;
use velodrome_ring::cluster::Cluster;
use velodrome_ring::replication::Member;

use crate::cluster::links::Links;
use crate::cluster::replication::Replication;
use crate::durability::aof::Backpressure;
use crate::durability::handover::{AofHandle, AwaitingFsync, SnapshotCursor};
use crate::limits::{BATCH_CAPACITY_KEPT_BYTES, LARGE_BATCH_BYTES_MIN, SELF_DELIVERY_ROUNDS_MAX};
use crate::mail::Mail;
use crate::mail::batch::{MessageBatch, Ticket};
use crate::mail::deferred::DeferredReplies;
use crate::mail::mailbox::Endpoint;
use crate::mail::routes::Routes;
use crate::session::Postponed;
use crate::session::wire::Wire;
use crate::shard::budget::TurnBudget;
use crate::shard::clients::Sessions;
use crate::shard::consumers::Consumers;
use crate::shard::forwarding::Forwarding;
use crate::shard::host::ShardHost;
use crate::shard::input::BatchBuffers;
use crate::shard::memory_requests::MemoryRequests;
use crate::shard::node_state::NodeState;
use crate::shard::pubsub::PubSub;
use crate::shard::quota::NodeLimits;
use crate::tracking::TrackingClients;
use crate::transaction::table::{State, Transactions};

/// A shard's storage engine, which reports every change to the [`Consumers`].
pub(crate) type Engine = velodrome_engine::Engine<Consumers>;

pub(crate) struct Shard {
    pub(crate) id: u16,
    pub(crate) engine: Engine,
    pub(crate) config: Config,
    pub(crate) access: Access,
    pub(crate) node_state: Arc<NodeState>,
    pub(crate) routes: Arc<Routes>,
    pub(crate) ctx: ExecContext,
    /// Commands must be checked before they run; see `Shard::restrict`.
    pub(crate) restricted: bool,
    pub(crate) batch_buffers: BatchBuffers,
    pub(crate) scratch: Vec<u8>,
    /// When a delayed memcached `flush_all` is due.
    pub(crate) flush_at_ms: Option<u64>,
    /// The system clock was stepped, so the expiry times on disk are stale.
    pub(crate) needs_snapshot: bool,
    /// A client sent SHUTDOWN.
    pub(crate) shutdown_requested: Option<Shutdown>,
    pub(crate) budget: TurnBudget,
    /// How many turns have been spent freeing memory for the waiting large value.
    pub(crate) reclaim_turns: u32,
    /// This shard has done work for another shard since the last tick.
    pub(crate) served_other_shard: bool,
    /// The node-wide limits from which this shard's quota is derived.
    pub(crate) node_limits: NodeLimits,
    pub(crate) memory_requests: MemoryRequests,
    pub(crate) sessions: Sessions,
    pub(crate) mail: Mail,
    pub(crate) links: Links,
    pub(crate) forwarding: Forwarding,
    pub(crate) replication: Replication,
    /// Replies deferred until an fsync or until replicas acknowledge.
    pub(crate) deferred_replies: DeferredReplies,
    pub(crate) aof: Option<AofHandle>,
    pub(crate) awaiting_fsync: AwaitingFsync,
    /// Backpressure from the append-only log for this turn.
    pub(crate) aof_backpressure: Backpressure,
    pub(crate) snapshot_cursor: SnapshotCursor,
    /// This shard's changes are replicated or written to the append-only log.
    pub(crate) records_changes: bool,
    /// Requests for the control thread, sent at the end of the turn.
    pub(crate) control_requests: Vec<ControlRequest>,
    /// Administrative operations on the cluster, users, functions or scripts, each with a ticket if
    /// a client is waiting for the reply.
    pub(crate) operations: Vec<(Option<Ticket>, Operation)>,
    /// The transactions that this shard coordinates.
    pub(crate) transactions: Transactions,
    /// The node had awaited slots at the last horizon; see `AwaitedSlots`.
    pub(crate) has_awaited_slots: bool,
    pub(crate) host: Rc<ShardHost>,
    pub(crate) pubsub: PubSub,
    pub(crate) tracking: TrackingClients,
    pub(crate) metrics: Metrics,
}

impl Shard {
    /// Creates shard `id` of a node.
    pub(crate) fn new(
        id: u16,
        engine: Engine,
        config: Config,
        node_state: Arc<NodeState>,
        routes: Arc<Routes>,
    ) -> Self {
        let shards = node_state.shard_count();
        let metrics = Metrics::new(config.slowlog_slower_than_us);
        let mut engine = engine;
        engine.effects_mut().events.classes = config.keyspace_events;
        engine.effects_mut().refresh_listeners();
        let ctx = ExecContext { databases: config.databases, ..ExecContext::default() };
        let mut shard = Self {
            node_limits: NodeLimits::of(&node_state, &config),
            id,
            engine,
            config,
            access: Access { users: node_state.users.get(), ..Access::default() },
            host: Rc::new(ShardHost::new(node_state.clone())),
            node_state,
            routes,
            ctx,
            restricted: false,
            batch_buffers: BatchBuffers::default(),
            scratch: Vec::new(),
            flush_at_ms: None,
            needs_snapshot: false,
            shutdown_requested: None,
            budget: TurnBudget::default(),
            reclaim_turns: 0,
            served_other_shard: false,
            memory_requests: MemoryRequests::default(),
            sessions: Sessions::default(),
            mail: Mail::new(id, shards),
            links: Links::default(),
            forwarding: Forwarding::default(),
            replication: Replication::default(),
            deferred_replies: DeferredReplies::default(),
            aof: None,
            awaiting_fsync: AwaitingFsync::default(),
            aof_backpressure: Backpressure::Admit,
            snapshot_cursor: SnapshotCursor::default(),
            records_changes: false,
            control_requests: Vec::new(),
            operations: Vec::new(),
            transactions: Transactions::default(),
            has_awaited_slots: false,
            pubsub: PubSub::default(),
            tracking: TrackingClients::default(),
            metrics,
        };
        shard.join_memory();
        shard
    }

    /// Whether there is work that needs no event to continue.
    pub(crate) fn has_work(&self) -> bool {
        !self.sessions.backlog.is_empty()
            || self.has_transaction_work()
            || self.engine.effects().transactions.has_paused()
            || !self.mail.remote.is_empty()
            || !self.mail.undelivered.is_empty()
            || !self.sessions.monitor_buffer.is_empty()
            || !self.engine.effects().events.is_empty()
            || self.engine.effects().readers.has_invalidations()
            || self.has_durable()
            || self.replication.has_work()
            || self.has_own_batch()
    }

    fn has_transaction_work(&self) -> bool {
        let consumers = self.engine.effects();
        self.transactions.has_runnable()
            || consumers.transactions.has_work()
            || consumers.waiters.is_touched()
    }

    /// Starts a turn with the work that did not fit into the previous one.
    pub(crate) fn begin_turn(&mut self, now_ms: u64, now_ns: u64, wire: &mut impl Wire) {
        self.ctx.now_ms = now_ms;
        self.follow_users(wire);
        self.sessions.monitor_buffer.is_enabled = self.node_state.is_monitored();
        self.keep_pace(now_ns);
        self.answer_durable();
        self.records_changes = self.replication.is_enabled() || self.aof.is_some();
        self.replication.begin_turn();
        self.participants().begin_turn();
        self.restrict();
        self.budget.begin_turn(now_ns);
        self.metrics.poll_times.poll(now_ns);
        if self.has_undelivered() {
            self.deliver_waiting(wire);
        }
    }

    /// Continues transactions, and queues the messages that this turn's commands have caused.
    pub(crate) fn settle(&mut self, wire: &mut impl Wire) {
        for _ in 0..SELF_DELIVERY_ROUNDS_MAX {
            if !self.has_transaction_work() || self.budget.slice_expired() {
                break;
            }
            self.run_transactions(wire);
            self.run_participants(wire);
            if self.engine.effects().waiters.is_touched() {
                self.serve_touched(None, wire);
            }
        }
        self.hand_to_monitors(wire);
        if !self.engine.effects().events.is_empty() {
            self.tell_events();
        }
        if self.engine.effects().readers.has_invalidations() {
            self.tell_readers();
        }
    }

    /// Whether this shard serves the slot. Always true on a standalone node, whose shards never
    /// disagree on routes.
    #[inline]
    pub(crate) fn serves(&self, slot: u16) -> bool {
        self.routes.cluster.is_none() || self.routes.core(slot) == self.id
    }

    /// Applies a new cluster state.
    pub(crate) fn adopt_cluster(&mut self, cluster: Arc<Cluster>, me: Member) {
        self.links.older_nodes.retain(|node| cluster.nodes.contains_key(node));
        self.engine.effects_mut().has_older_nodes = !self.links.older_nodes.is_empty();
        self.adopt_copies(&cluster, me);
        self.reroute(Arc::new(self.routes.next(me, cluster.clone())));
        if self.replication.is_enabled() {
            self.look_for_lessors(&cluster);
        }
    }

    /// Replies to a client whose operation another thread has completed.
    pub(crate) fn operated(&mut self, ticket: Ticket, outcome: &Result<SimpleReply, String>) {
        self.answer(self.id, ticket, Proto::Resp2, |out| match outcome {
            Ok(done) => done.write(out),
            Err(text) => out.error(&format!("ERR {text}")),
        });
    }

    /// Switches to new routes and retries the requests that were waiting for them.
    pub(crate) fn reroute(&mut self, routes: Arc<Routes>) {
        self.mail.ensure_outbox(routes.end() - 1);
        let moves = |slot: &u16| self.routes.core(*slot) != routes.core(*slot);
        let moving: Vec<u16> = (0..SLOT_COUNT as u16).filter(moves).collect();
        if moving.iter().any(|slot| self.routes.core(*slot) == self.id) {
            // These slots will be written on another shard, which does not know who read them here.
            self.engine.effects_mut().readers.all_changed();
        }
        if !moving.is_empty() {
            // Requests in flight may be forwarded via the old shard, and later ones must not
            // overtake them.
            for session in self.sessions.by_conn.iter_mut().flatten() {
                if session.postponed == Postponed::None && !session.replies.is_empty() {
                    session.postponed = Postponed::Next;
                }
            }
        }
        self.routes = routes;
        self.repeat_prefixes();
        self.retry_detours();
        self.retry_waits(true);
    }

    /// Whether received batches are still unprocessed. If so, further ones stay in the mailbox.
    pub(crate) fn has_undelivered(&self) -> bool {
        !self.mail.undelivered.is_empty()
    }

    /// Whether a connection has no request left to run and no reply outstanding.
    pub(crate) fn answered_all(&mut self, conn: ConnId) -> bool {
        let transaction = self.session(conn).and_then(|session| session.transaction);
        let is_parked = transaction
            .and_then(|id| self.transactions.get(id))
            .is_some_and(|it| it.state() == State::Parked);
        self.session(conn).is_none_or(|session| {
            let runnable = session.in_backlog || session.is_stalled() && !session.closing;
            // A blocked client that has disconnected must not be given an element.
            is_parked || session.replies.is_empty() && !runnable
        })
    }

    /// Sends the batches for this node's shards, unless earlier ones still wait for room. Returns a
    /// shard that is sent large replies.
    pub(crate) fn post(
        &mut self,
        endpoint: &mut Endpoint,
        mut wake: impl FnMut(u16),
    ) -> Option<u16> {
        self.publish_fullness();
        endpoint.flush(&mut wake);
        let shards = self.node_state.shard_count();
        if !endpoint.is_flushed() || self.mail.outbox[..shards].iter().all(MessageBatch::is_empty) {
            return None;
        }
        let is_large = |to: &u16| {
            *to != self.id
                && self.mail.outbox[usize::from(*to)].reply_bytes.len() >= LARGE_BATCH_BYTES_MIN
        };
        let large_to = (0..shards as u16).rfind(is_large);
        endpoint.send((0..shards as u16).filter_map(|to| Some((to, self.take_batch(to)?))));
        self.mail.order.sent();
        endpoint.flush(wake);
        large_to
    }

    /// Whether this shard has sent something to itself.
    pub(crate) fn has_own_batch(&self) -> bool {
        !self.mail.outbox[usize::from(self.id)].is_empty()
    }

    /// Takes the outgoing batch for a shard, unless it is empty.
    fn take_batch(&mut self, to: u16) -> Option<MessageBatch> {
        let batch = &mut self.mail.outbox[usize::from(to)];
        (!batch.is_empty()).then(|| {
            if batch.reply_bytes.len() > BATCH_CAPACITY_KEPT_BYTES {
                let memory_bytes_max = self.node_state.memory_bytes_max.load(Ordering::Relaxed);
                self.mail.remote_frees.add(batch.reply_bytes.len(), memory_bytes_max);
            }
            self.mail.pool.attach_returns(batch, to);
            batch.queued_ns = self.metrics.poll_times.latest.since_ns;
            std::mem::replace(batch, self.mail.pool.take())
        })
    }
}
