//! What a shard's worker and store both use: its view of the node, the clock, and its mail.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use velodrome_commands::{ExecContext, ResultLimit};
use velodrome_config::{Config, FORBID_ROUTES_VAR, ReadPreference};
use velodrome_control::ControlRequest;
use velodrome_engine::DATABASES_MAX;
use velodrome_ids::ShardId;
use velodrome_metrics::Metrics;
use velodrome_metrics::command_times::TIME_ALL_BELOW_US;
use velodrome_metrics::hot_keys::Moment;
use velodrome_metrics::slow_log::Thresholds;
use velodrome_net::ConnId;
use velodrome_process::usage::Process;
use velodrome_protocol::resp::{Encoder, Proto};
use velodrome_ring::planner::CONTACT_MS_MAX;
use velodrome_ring::replication::Level;
use velodrome_ring::settings::Settings;
use velodrome_transactions::Reply;

use crate::cluster::coalescing::Coalescing;
use crate::cluster::links::{Link, Links};
use crate::limits::{BATCH_CAPACITY_KEPT_BYTES, INVALIDATIONS_WAITING_MAX, LOCK_WAITERS_MAX};
use crate::log::handle::LogHandle;
use crate::log::large_writes::LargeWrites;
use crate::log::state::Log;
use crate::mail::Mail;
use crate::mail::batch::{Caller, Message, MessageBatch, Scope, Ticket};
use crate::mail::deferred::DeferredReply;
use crate::mail::mailbox::Mailboxes;
use crate::mail::routes::{Peer, Routes};
use crate::pubsub::deferred::DeferredMessages;
use crate::pubsub::receipts::Receipts;
use crate::pubsub::streams::Streams;
use crate::shard::budget::TurnBudget;
use crate::shard::client_budget::ClientBudget;
use crate::shard::node_state::NodeState;
use crate::tracking::{Invalidation, ReaderLimits};

/// How many maximum-size results may be unsent on one connection.
const UNSENT_RESULTS_MAX: usize = 4;

/// A shard's view of its node, its clock and budgets, and its messages to other shards and nodes.
pub(crate) struct Env {
    pub(crate) id: ShardId,
    pub(crate) config: Config,
    /// The cluster-wide settings as they were last applied to `config`.
    pub(crate) cluster_settings: Settings,
    pub(crate) node_state: Arc<NodeState>,
    pub(crate) routes: Arc<Routes>,
    /// While an unclean failover could replace this node: the end of its time to serve keys, which each
    /// contact with the Raft voters extends.
    serves_until_ms: u64,
    /// Fewer replicas are live than `min-replicas-to-write` asks for.
    pub(crate) lacks_replicas: bool,
    pub(crate) ctx: ExecContext,
    pub(crate) budget: TurnBudget,
    pub(crate) client_budget: ClientBudget,
    /// [`LOCK_WAITERS_MAX`], which simulations lower.
    pub(crate) lock_waiters_max: usize,
    pub(crate) mail: Mail,
    pub(crate) mailboxes: Arc<Mailboxes>,
    pub(crate) links: Links,
    pub(crate) coalescing: Coalescing,
    pub(crate) log: LogHandle,
    pub(crate) large_writes: LargeWrites,
    pub(crate) deferred_messages: DeferredMessages,
    pub(crate) streams: Streams,
    pub(crate) receipts: Receipts,
    /// The long messages that have entered the node at this shard, and are still needed.
    pub(crate) shared_message_bytes: Arc<AtomicUsize>,
    /// Requests for the control thread, sent at the end of the turn.
    pub(crate) control_requests: Vec<ControlRequest>,
    pub(crate) metrics: Metrics,
    /// By database: the writing transactions across groups that have yet to be published.
    pub(crate) cross_group_writes: [u64; DATABASES_MAX],
    pub(crate) thresholds: Thresholds,
    pub(crate) allowed_routes: AllowedRoutes,
}

/// The shortcuts that requests may take. Tests forbid them with `VELODROME_FORBID_ROUTES`, to
/// compare their results with those of messages and locks.
#[derive(Clone, Copy)]
pub(crate) struct AllowedRoutes {
    pub(crate) borrow: bool,
    pub(crate) direct: bool,
}

impl AsMut<Mail> for Env {
    #[inline]
    fn as_mut(&mut self) -> &mut Mail {
        &mut self.mail
    }
}

impl Env {
    pub(super) fn new(
        id: ShardId,
        config: Config,
        node_state: Arc<NodeState>,
        routes: Arc<Routes>,
        mailboxes: Arc<Mailboxes>,
    ) -> Self {
        let forbidden = std::env::var(FORBID_ROUTES_VAR).unwrap_or_default();
        let allows = |route| forbidden.split(',').all(|name| name != route);
        let shards = node_state.shard_count();
        let borrow = allows("borrow") && shards > 1;
        Self {
            id,
            ctx: ExecContext {
                kept_databases: config.keep_databases,
                databases: config.databases,
                stream_node_entries_max: config.stream_node_entries_max,
                ..ExecContext::default()
            },
            budget: TurnBudget::default(),
            client_budget: ClientBudget::new(node_state.client_usage.clone(), shards),
            lock_waiters_max: LOCK_WAITERS_MAX,
            mail: Mail::new(shards),
            mailboxes,
            links: Links::default(),
            coalescing: Coalescing::default(),
            log: LogHandle::new(node_state.log.clone(), id),
            large_writes: LargeWrites::new(node_state.write_flow.clone()),
            deferred_messages: DeferredMessages::default(),
            streams: Streams::default(),
            receipts: Receipts::default(),
            shared_message_bytes: Arc::default(),
            control_requests: Vec::new(),
            cluster_settings: Settings::default(),
            serves_until_ms: u64::MAX,
            lacks_replicas: config.min_replicas_to_write > 0,
            metrics: Metrics::default(),
            cross_group_writes: [0; _],
            thresholds: Thresholds::default(),
            allowed_routes: AllowedRoutes { borrow, direct: allows("direct") },
            config,
            node_state,
            routes,
        }
    }

    /// Adds a reply to the batch for `to`.
    pub(crate) fn answer(
        &mut self,
        to: ShardId,
        ticket: Ticket,
        proto: Proto,
        write: impl FnOnce(&mut Encoder<'_>),
    ) {
        let batch = &mut self.mail.outbox[to];
        write(&mut Encoder::new(&mut batch.reply_bytes, proto));
        batch.push_reply(ticket, None);
    }

    /// Sends a reply whose wait is over, or its error if the outcome is uncertain.
    #[inline]
    pub(crate) fn send_deferred(&mut self, reply: DeferredReply) {
        if let Some(sender) = reply.sender.filter(|it| *it != self.id) {
            return self.send(sender, Message::DecidedReply(Box::new(reply)));
        }
        let DeferredReply { to, ticket, proto, bytes, tail, values, .. } = reply;
        if reply.uncertain {
            return self.answer(to, ticket, proto, |out| out.error(reply.uncertain_error));
        }
        if let Ticket::Reply { conn, reply_index } = ticket
            && !values.is_empty()
        {
            let reply = Reply { bytes: bytes.into_vec(), values };
            return self.send_long_reply(to, (conn, reply_index), reply);
        }
        let batch = &mut self.mail.outbox[to];
        batch.reply_bytes.extend_from_slice(&bytes);
        batch.push_reply(ticket, tail);
    }

    /// Sends a reply to a shard of this node without copying it.
    pub(crate) fn send_long_reply(
        &mut self,
        to: ShardId,
        (conn, reply_index): (ConnId, u32),
        reply: Reply,
    ) {
        let charge = self.client_budget.charge(reply.bytes.len());
        self.send(to, Message::LongReply { conn, reply_index, reply, charge });
    }

    /// Uses the shared replication log.
    pub(crate) fn with_log<R>(&mut self, change: impl FnOnce(&mut Log) -> R) -> R {
        self.log.with(self.ctx.now_ms, change)
    }

    /// Whether this node has been cut off for so long that an unclean failover may replace it.
    #[inline]
    pub(crate) fn is_cut_off(&self) -> bool {
        self.ctx.now_ms >= self.serves_until_ms
    }

    /// Starts or stops to depend on contact with the Raft voters, as a new cluster state requires.
    pub(super) fn require_contact(&mut self, is_required: bool) {
        self.serves_until_ms = match is_required {
            true => self.serves_until_ms.min(self.ctx.now_ms + CONTACT_MS_MAX),
            false => u64::MAX,
        };
    }

    /// Takes a `ControlEvent::Contact`.
    pub(crate) fn record_contact(&mut self, at_ms: u64, seals: u64) {
        if self.routes.cluster.as_ref().is_some_and(|cluster| cluster.seals() >= seals) {
            self.serves_until_ms = self.serves_until_ms.max(at_ms + CONTACT_MS_MAX);
        }
    }

    /// Finds out whether `min-replicas-to-write` is met.
    pub(crate) fn review_peers(&mut self) {
        let live = || self.node_state.live_replicas().min(self.links.peer_count());
        let wanted = self.config.min_replicas_to_write;
        self.lacks_replicas = wanted > 0 && live() < wanted;
    }

    /// How many replicas must confirm a request.
    pub(crate) fn level_of(&self, caller: &Caller) -> Level {
        caller.consistency.unwrap_or(self.config.consistency).into()
    }

    /// The time and the settings for a caller's command.
    #[inline]
    pub(crate) fn context_of(&self, caller: &Caller) -> ExecContext {
        ExecContext { no_touch: caller.no_touch, ..self.ctx }
    }

    /// Whether this node's replicas answer a caller's reads that may be old. A cluster client has
    /// chosen this node for them.
    pub(crate) fn reads_nearest(&self, caller: &Caller) -> bool {
        self.config.read_preference == ReadPreference::Nearest
            || caller.scope != Scope::Cluster
                && caller.consistency.is_some()
                && self.routes.are_together()
    }

    /// Decides which commands are timed and logged, after a change of the settings or of hot key tracking.
    pub(crate) fn choose_timing(&mut self) {
        let Config { slowlog_slower_than_us, large_request_bytes, large_reply_bytes, .. } =
            self.config;
        let logs_script_calls = (0..TIME_ALL_BELOW_US).contains(&slowlog_slower_than_us);
        // A negative threshold, which disables its log, becomes a very high one.
        let slow_ns = slowlog_slower_than_us.cast_unsigned().saturating_mul(1000);
        let spike_ms = Some(self.config.latency_threshold_ms).filter(|ms| *ms > 0);
        let took_ns = spike_ms.map_or(slow_ns, |ms| slow_ns.min(ms.saturating_mul(1_000_000)));
        self.thresholds = Thresholds {
            took_ns,
            request_bytes: large_request_bytes.cast_unsigned() as usize,
            reply_bytes: large_reply_bytes.cast_unsigned() as usize,
            logs_script_calls,
            tracks_keys: self.metrics.is_tracking_keys(),
            is_monitored: self.thresholds.is_monitored,
        };
        self.metrics.command_times.set_time_all(self.thresholds.time_all());
    }

    /// The thresholds for the commands of a shard's clients.
    #[inline]
    pub(crate) fn thresholds_of(&self, client_shard: ShardId) -> &Thresholds {
        self.mail.records.thresholds_of(client_shard).unwrap_or(&self.thresholds)
    }

    /// Reads the clocks for hot key tracking.
    pub(crate) fn moment(&self) -> Moment {
        let process = (self.id == ShardId::FIRST).then(Process::read);
        let cpu_ms =
            process.map_or([0; 2], |it| [it.user_s, it.system_s].map(|s| (s * 1000.0) as u64));
        Moment { wall_ms: self.ctx.wall_ms(), cpu_ms }
    }

    /// Ends a session of HOTKEYS START whose DURATION has passed.
    pub(crate) fn end_overdue_tracking(&mut self) {
        if self.metrics.hot_keys.as_ref().is_some_and(|it| it.is_overdue(self.ctx.wall_ms())) {
            let now = self.moment();
            self.metrics.hot_keys.iter_mut().for_each(|tracker| tracker.stop(now));
            self.choose_timing();
        }
    }

    /// Sets the node-wide client memory limit, and with it the limit on one command's result.
    pub(crate) fn set_client_memory_max(&mut self, bytes: u64) {
        self.client_budget.set_limit(bytes);
        self.budget.set_produced_max(self.client_budget.turn_output_bytes_max());
        let memory_bytes = self.node_state.memory_bytes_max.load(Ordering::Relaxed);
        self.ctx.result_limit = ResultLimit::for_node(memory_bytes, bytes);
    }

    /// A shard's part of the limits on tracked keys.
    pub(crate) fn reader_limits(&self, shard: ShardId) -> ReaderLimits {
        let shards = self.node_state.shard_count();
        let keys = match self.config.tracking_keys_max {
            0 => usize::MAX,
            max => max / shards + usize::from(shard.index() < max % shards),
        };
        ReaderLimits { keys, bytes: self.client_budget.tracked_bytes_max() }
    }

    /// Whether this many unsent reply bytes are too many to add another large reply.
    pub(crate) fn is_flood(&self, unsent_bytes: usize) -> bool {
        self.ctx.result_limit.budget().check(unsent_bytes / UNSENT_RESULTS_MAX).is_err()
    }

    /// Sends a message to a shard, which may be this one.
    pub(crate) fn send(&mut self, to: ShardId, message: Message) {
        self.mail.outbox[to].push_message(message);
    }

    /// The other shards of this node.
    pub(crate) fn other_shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        let own = self.id;
        ShardId::all(self.node_state.shard_count()).filter(move |shard| *shard != own)
    }

    /// Whether there is a link to the node at this address, even one whose send buffer is full.
    pub(crate) fn has_link(&self, address: ShardId) -> bool {
        self.any_link(address, |_| true)
    }

    /// The shard at the other end of the link to an address, and that address's core. It takes the requests
    /// for its whole node, so that a pipeline stays in one batch. `None` without a link.
    #[inline]
    pub(crate) fn link_end(&self, address: ShardId) -> Option<(ShardId, u8)> {
        let Peer { member, addresses, .. } = self.routes.peer(address)?;
        // Batches leave over the newest link.
        let link = self.links.all.iter().rfind(|link| link.peer == *member)?;
        let end = addresses.round_robin(link.number);
        Some((end, addresses.core_of(address).number() as u8))
    }

    /// Whether requests for this address can be sent at the moment.
    pub(crate) fn reaches(&self, address: ShardId) -> bool {
        self.any_link(address, |link| !link.is_full)
    }

    #[inline]
    fn any_link(&self, address: ShardId, matches: impl Fn(&Link) -> bool) -> bool {
        self.routes.peer(address).is_some_and(|peer| self.links.to(peer.member).any(matches))
    }

    /// Whether received batches are still unprocessed. If so, further ones stay in the mailbox.
    pub(crate) fn has_undelivered(&self) -> bool {
        !self.mail.undelivered.is_empty()
    }

    /// Whether this shard has sent something to itself.
    pub(crate) fn has_own_batch(&self) -> bool {
        !self.mail.outbox[self.id].is_empty()
    }

    /// Takes the outgoing batch for a shard.
    pub(crate) fn take_batch(&mut self, to: ShardId) -> Box<MessageBatch> {
        let mut batch = self.mail.take_empty_batch();
        std::mem::swap(&mut self.mail.outbox[to], &mut batch);
        if batch.reply_bytes.len() > BATCH_CAPACITY_KEPT_BYTES {
            let memory_bytes_max = self.node_state.memory_bytes_max.load(Ordering::Relaxed);
            self.mail.remote_frees.add(batch.reply_bytes.len(), memory_bytes_max);
            batch.charge = Some(self.client_budget.charge(batch.reply_bytes.len()));
        }
        batch
    }

    /// The shards of this node and of all nodes to which there is a link.
    pub(crate) fn linked_shards(&self) -> Vec<ShardId> {
        let linked = self.routes.peers().iter().filter(|it| self.has_link(it.addresses.start));
        let remote = linked.flat_map(|peer| peer.addresses.iter());
        self.routes.local_shards().iter().copied().chain(remote).collect()
    }

    pub(crate) fn send_invalidation(&mut self, shard: ShardId, invalidation: Invalidation) {
        let batch = &mut self.mail.outbox[shard];
        match batch.last_message_mut() {
            Some(Message::Invalidate(pending)) if pending.len() >= INVALIDATIONS_WAITING_MAX => {
                *pending = vec![Invalidation::All];
            }
            Some(Message::Invalidate(pending)) => pending.push(invalidation),
            _ => batch.push_message(Message::Invalidate(vec![invalidation])),
        }
    }
}
