//! What a shard publishes about itself, and how a question finds current metrics.
//!
//! A question reads those of an idle shard as they are. It publishes those of an outdated store itself,
//! if that is lent. Only a shard that is at work, or whose clients have outdated what the question
//! needs, is asked by message.

use std::sync::LazyLock;
use std::sync::atomic::Ordering::Relaxed;

use velodrome_ids::ShardId;
use velodrome_metrics::errors::MAXCLIENTS;
use velodrome_metrics::freshness::{Need, Renewal};
use velodrome_metrics::gauges::Snapshot;
use velodrome_protocol::command::find;

use crate::limits::TTL_ESTIMATE_INTERVAL_MS;
use crate::session::Session;
use crate::shard::Shard;

/// The commands with which workers fetch jobs, by `Spec::id`.
static QUEUE_READS: LazyLock<Vec<usize>> = LazyLock::new(|| {
    let names = "blpop brpop blmove brpoplpush blmpop bzpopmin bzpopmax bzmpop xreadgroup rpoplpush lmove lpop rpop";
    names.split(' ').filter_map(|name| find(name.as_bytes())).map(|spec| spec.id.into()).collect()
});

impl Shard {
    /// Tells the node if this shard has counted more than it has published. It must precede whatever
    /// lets a client know of that.
    #[inline]
    pub(crate) fn review_metrics(&mut self) {
        if std::mem::take(&mut self.env.metrics.activity) > 0 {
            self.env.node_state.gauges[self.env.id.index()].client_freshness.outdate();
            self.store.outdate_metrics(&self.env);
        } else {
            self.store.review_metrics(&self.env);
        }
    }

    /// Brings another shard's metrics up to date for a question. Returns false if that takes a message.
    pub(crate) fn refresh_metrics_of(&mut self, shard: ShardId, need: Need) -> bool {
        let Self { env, loans, .. } = self;
        if need == Need::Nothing || shard == env.id {
            return true;
        }
        // The commit of a transaction that has replied may still be on its way.
        if env.mail.outbox[shard].concerns_store() || env.mailboxes.has_store_batches(shard) {
            return false;
        }
        let gauges = &env.node_state.gauges[shard.index()];
        if need >= Need::Clients && !gauges.client_freshness.is_current() {
            return false;
        }
        // A loan outdates a store only at its end.
        let is_current = gauges.store_freshness.is_current() && loans.get(shard).is_none();
        is_current || loans.inspect(env, shard, |store| store.refresh_metrics(env))
    }

    /// Brings this shard's metrics up to date for a question. `taken` is the session that asks.
    pub(crate) fn refresh_own_metrics(&mut self, need: Need, taken: Option<&mut Session>) {
        let gauges = &self.env.node_state.gauges[self.env.id.index()];
        let is_store_current =
            self.env.metrics.activity == 0 && gauges.store_freshness.is_current();
        match need {
            Need::Nothing => {}
            Need::Stores if is_store_current => {}
            Need::Stores => self.store.refresh_metrics(&self.env),
            Need::Clients if is_store_current && gauges.client_freshness.is_current() => {}
            Need::Clients | Need::Calls => {
                self.worker.host().drop_old_programs();
                self.store.estimate_ttls(self.env.ctx.now_ms, 0);
                self.publish_with(taken);
            }
        }
    }

    /// Publishes for a question that has come by message, and spares the next ones theirs.
    pub(crate) fn publish_on_request(&mut self) {
        self.refresh_own_metrics(Need::Calls, None);
        self.env.metrics.renewal = self.env.metrics.renewal.max(Renewal::AfterThisTurn);
    }

    /// Renews the metrics at the end of a turn in which this shard has taken part in a question.
    #[inline]
    pub(crate) fn renew_metrics_if_due(&mut self) {
        match self.env.metrics.renewal {
            Renewal::AtTick => return,
            Renewal::AfterThisTurn => self.env.metrics.renewal = Renewal::AtTick,
            Renewal::AfterEachTurn => {}
        }
        self.renew_metrics();
    }

    /// Publishes, and tells the node that the metrics are current. It follows a turn's requests.
    pub(super) fn renew_metrics(&mut self) {
        if !self.env.node_state.gauges[self.env.id.index()].client_freshness.is_current() {
            self.worker.host().drop_old_programs();
        }
        self.store.estimate_ttls(self.env.ctx.now_ms, TTL_ESTIMATE_INTERVAL_MS);
        self.publish();
        self.env.metrics.activity = 0;
        self.env.node_state.gauges[self.env.id.index()].client_freshness.renew();
        self.store.renew_metrics(&self.env);
    }

    /// Publishes this shard's metrics to the rest of the node.
    pub(crate) fn publish(&mut self) {
        self.publish_with(None);
    }

    /// The same, while a session is `taken` from the worker.
    fn publish_with(&mut self, mut taken: Option<&mut Session>) {
        self.record_latencies(taken.as_deref_mut());
        *self.env.metrics.calls.known_errors.of_code(MAXCLIENTS) = self.worker.clients().rejected;
        let counts = std::mem::take(&mut self.env.cross_group_writes);
        for (sum, count) in self.env.node_state.cross_group_writes.iter().zip(counts) {
            sum.fetch_add(count, Relaxed);
        }
        let clients = self.worker.clients();
        let transactions = self.worker.transactions();
        let metrics = &self.env.metrics;
        let all = || self.worker.sessions().chain(taken.as_deref());
        let sessions =
            |matches: fn(&Session) -> bool| all().filter(|it| matches(it)).count() as u64;
        let rates = || all().map(|session| session.profile().activity.per_s);
        let denied = |reason| self.worker.access().denials.counts.get(reason).copied().unwrap_or(0);
        let (lua_bytes, lua_functions_bytes) = self.worker.host().memory_bytes();
        let snapshot = Snapshot {
            // The HTTP thread's connections do not count as clients.
            sessions: sessions(|it| !it.profile().is_http),
            accepted: clients.accepted,
            rejected: clients.rejected,
            blocked: sessions(Session::is_delayed) + transactions.parked() as u64,
            tracking: self.worker.tracking().conns.len() as u64,
            watching: sessions(|it| !it.watching().is_empty()),
            subscribers: self.env.node_state.subscribers.of(self.env.id) as u64,
            evicted_clients: clients.evicted,
            lost_subscribers: clients.lost_subscribers,
            lua_bytes: lua_bytes as u64,
            lua_functions_bytes: lua_functions_bytes as u64,
            input_bytes_per_s: rates().map(|rate| rate.input_bytes).sum(),
            output_bytes_per_s: rates().map(|rate| rate.output_bytes).sum(),
            denied_logins: denied("auth"),
            denied_commands: denied("command"),
            denied_keys: denied("key"),
            denied_channels: denied("channel"),
            commands: metrics.calls.sum(),
            client_bytes: self.client_memory.bytes as u64,
            input_bytes: clients.input_bytes,
            output_bytes: clients.output_bytes,
            turns: metrics.turns,
            longest_turn_us: metrics.turn_times.longest_us(),
            gathers: (transactions.len() - transactions.parked()) as u64,
            queue_reads: QUEUE_READS.iter().map(|id| metrics.calls.called[*id]).sum(),
            published_to_nodes: metrics.published_to_nodes,
            transaction_restarts: metrics.transaction_restarts,
            atomic_commits: metrics.atomic_commits,
            cross_slot_commands: metrics.cross_slot_commands,
            crossed: metrics.cross_shard_commands,
            queued_us: metrics.command_times.queued_ns / 1000,
            cpu_us: metrics.poll_times.cpu_ns / 1000,
            total: metrics.command_times.latencies.total,
            total_us: metrics.command_times.total_us,
            delays: metrics.command_times.delays,
            executed: metrics.command_times.latencies.executed,
            errors: metrics.calls.known_errors,
            ..Snapshot::default()
        };
        self.store.publish_metrics(&self.env, &snapshot, self.env.ctx.now_ms);
        let mut errors = self.env.node_state.error_counts[self.env.id.index()].lock();
        if *errors != *metrics.calls.errors() {
            errors.clone_from(metrics.calls.errors());
        }
        let gauges = &self.env.node_state.gauges[self.env.id.index()];
        gauges.publish_turn_times(metrics.turn_times.histogram());
        // These are the most, and an idle shard without clients cannot have changed them.
        if clients.count > 0 || metrics.activity > 0 || !gauges.client_freshness.is_current() {
            gauges.publish_commands(&metrics.calls, &metrics.command_times);
            self.env.metrics.calls.mark_published();
        }
    }
}
