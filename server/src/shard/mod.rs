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
use crate::limits::{BATCH_CAPACITY_KEPT_BYTES, OPS_PER_TURN_MAX, SELF_DELIVERY_ROUNDS_MAX};
use crate::mail::Mail;
use crate::mail::batch::{MessageBatch, Ticket};
use crate::mail::deferred::DeferredReplies;
use crate::mail::routes::Routes;
use crate::session::Postponed;
use crate::session::wire::Wire;
use crate::shard::budget::TurnBudget;
use crate::shard::clients::Sessions;
use crate::shard::consumers::Consumers;
use crate::shard::forwarding::Forwarding;
use crate::shard::input::BatchBuffers;
use crate::shard::memory_requests::MemoryRequests;
use crate::shard::node_state::NodeState;
use crate::shard::pubsub::PubSub;
use crate::shard::quota::NodeLimits;
use crate::shard::scripts::Scripts;
use crate::tracking::TrackingClients;
use crate::transaction::Transactions;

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
    pub(crate) transactions: Transactions,
    pub(crate) scripts: Scripts,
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
            scripts: Scripts::default(),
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
            || !self.transactions.running.is_empty()
            || !self.transactions.sweeps.is_empty()
            || !self.mail.undelivered.is_empty()
            || !self.sessions.monitor_buffer.is_empty()
            || !self.transactions.rounds_over.is_empty()
            || !self.engine.effects().events.is_empty()
            || self.engine.effects().readers.has_invalidations()
            || self.has_durable()
            || self.replication.has_work()
            || !self.mail.outbox[usize::from(self.id)].is_empty()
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
        self.restrict();
        self.budget.begin_turn(now_ns);
        self.metrics.poll_times.poll(now_ns);
        self.deliver_waiting(wire);
    }

    /// Processes what this shard sent to itself: transactions, split commands and their replies.
    pub(crate) fn settle_own(&mut self, wire: &mut impl Wire) {
        self.hand_to_monitors(wire);
        if !self.engine.effects().events.is_empty() {
            self.tell_events();
        }
        if self.engine.effects().readers.has_invalidations() {
            self.tell_readers();
        }
        if self.engine.effects().waiting.is_touched() {
            self.call_waiting();
        }
        if !self.transactions.sweeps.is_empty() {
            self.budget.begin_slice(wire.now_ns());
            self.sweep(wire);
        }
        if self.has_work() {
            self.budget.begin_slice(wire.now_ns());
        }
        let mut ops_left = OPS_PER_TURN_MAX;
        for _ in 0..SELF_DELIVERY_ROUNDS_MAX {
            ops_left -= self.run_batches(ops_left, wire);
            self.go_on(wire);
            let Some(batch) = self.take_parcel(self.id) else { return };
            self.deliver(self.id, batch, wire);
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
        self.session(conn).is_none_or(|session| {
            let runnable = session.in_backlog || session.is_stalled() && !session.closing;
            // A blocked client that has disconnected must not be given an element.
            session.blocked.is_some()
                || session.replies.is_empty() && !session.in_multi_shard_command && !runnable
        })
    }

    /// Takes the outgoing batch for another shard, unless it is empty.
    pub(crate) fn take_parcel(&mut self, to: u16) -> Option<MessageBatch> {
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
