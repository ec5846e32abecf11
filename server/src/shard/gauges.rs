//! What a shard publishes about itself.

use std::sync::LazyLock;
use std::sync::atomic::Ordering::Relaxed;

use velodrome_metrics::gauges::Snapshot;
use velodrome_protocol::command::find;

use crate::session::Session;
use crate::shard::Shard;
use crate::shard::key_counts::KeyCounts;

/// The commands with which workers fetch jobs, by `Spec::id`.
static QUEUE_READS: LazyLock<Vec<usize>> = LazyLock::new(|| {
    let names = "blpop brpop blmove brpoplpush blmpop bzpopmin bzpopmax bzmpop xreadgroup rpoplpush lmove lpop rpop";
    names.split(' ').filter_map(|name| find(name.as_bytes())).map(|spec| spec.id.into()).collect()
});

impl Shard {
    /// Publishes this shard's metrics, and returns the rest of what INFO needs of it: a line of
    /// [`KeyCounts`], a line of subscriptions and a line of errors.
    pub(crate) fn info_report(&mut self) -> String {
        self.worker.host().drop_old_programs();
        self.estimate_ttls();
        self.publish();
        let node_state = &self.env.node_state;
        let published = node_state.gauges[self.env.id.index()].snapshot();
        let counts = (node_state.node, KeyCounts::of(&published));
        let mut text = serde_json::to_string(&counts).expect("numbers are JSON") + "\n";
        self.worker.pubsub().subscriptions.write_fingerprints(&mut text);
        text.push('\n');
        self.env.metrics.calls.write_errors(&mut text);
        text
    }

    /// Samples the TTLs for INFO. Other nodes use the published result, so ticks do this too.
    pub(crate) fn estimate_ttls(&mut self) {
        self.ttl_estimates = self.store.engine().estimate_ttls(self.env.ctx.now_ms);
    }

    /// Publishes this shard's metrics to the rest of the node.
    pub(crate) fn publish(&mut self) {
        let counts = std::mem::take(&mut self.env.cross_group_writes);
        for (sum, count) in self.env.node_state.cross_group_writes.iter().zip(counts) {
            sum.fetch_add(count, Relaxed);
        }
        let clients = self.worker.clients();
        let transactions = self.worker.transactions();
        let consumers = self.store.consumers();
        let metrics = &self.env.metrics;
        let sessions = |matches: fn(&Session) -> bool| {
            self.worker.sessions().filter(|it| matches(it)).count() as u64
        };
        let rates = || self.worker.sessions().map(|session| session.profile().activity.per_s);
        let denied = |reason| self.worker.access().denials.counts.get(reason).copied().unwrap_or(0);
        let (lua_bytes, lua_functions_bytes) = self.worker.host().memory_bytes();
        let ttls = &self.ttl_estimates;
        let snapshot = Snapshot {
            // The HTTP thread's connections do not count as clients.
            sessions: sessions(|it| !it.profile().is_http),
            accepted: clients.accepted,
            rejected: clients.rejected,
            blocked: sessions(Session::is_delayed) + transactions.parked() as u64,
            tracking: self.worker.tracking().conns.len() as u64,
            tracked_keys: consumers.readers.len() as u64,
            tracked_reads: consumers.readers.read_count() as u64,
            watching: sessions(|it| !it.watching().is_empty()),
            watched_keys: consumers.watch.key_count() as u64,
            blocking_keys: consumers.waiters.keys().count() as u64,
            blocking_group_keys: consumers.waiters.group_key_count() as u64,
            subscribers: self.env.node_state.subscribers.of(self.env.id) as u64,
            evicted_clients: clients.evicted,
            lost_subscribers: clients.lost_subscribers,
            lua_bytes: lua_bytes as u64,
            lua_functions_bytes: lua_functions_bytes as u64,
            ttl_sum_ms: ttls.sum_ms,
            hashes_with_field_ttl: ttls.hashes_with_field_ttl,
            input_bytes_per_s: rates().map(|rate| rate.input_bytes).sum(),
            output_bytes_per_s: rates().map(|rate| rate.output_bytes).sum(),
            denied_logins: denied("auth"),
            denied_commands: denied("command"),
            denied_keys: denied("key"),
            denied_channels: denied("channel"),
            commands: metrics.calls.sum(),
            changes: consumers.changes,
            client_bytes: self.client_memory.bytes as u64,
            input_bytes: clients.input_bytes,
            output_bytes: clients.output_bytes,
            turns: metrics.turns,
            longest_turn_us: metrics.turn_times.longest_us(),
            waiting: consumers.transactions.locks.waiting() as u64,
            gathers: (transactions.len() - transactions.parked()) as u64,
            replicated_effects: self.store.replication().effects,
            unconfirmed_effects: self.store.replication().lag.entries(),
            replication_lag_ms: self.store.replication().lag.age_ms(),
            evicted_queues: consumers.queues.evicted(),
            queue_reads: QUEUE_READS.iter().map(|id| metrics.calls.called[*id]).sum(),
            published_to_nodes: metrics.published_to_nodes,
            transaction_restarts: metrics.transaction_restarts,
            atomic_commits: metrics.atomic_commits,
            cross_slot_commands: metrics.cross_slot_commands,
            crossed: metrics.cross_shard_commands,
            queued_us: metrics.command_times.queued_ns / 1000,
            cpu_us: metrics.poll_times.cpu_ns / 1000,
            total: metrics.command_times.latencies.total,
            executed: metrics.command_times.latencies.executed,
            errors: metrics.calls.known_errors,
            ..Snapshot::from_engine(self.store.engine())
        };
        let gauges = &self.env.node_state.gauges[self.env.id.index()];
        gauges.publish(&snapshot, self.env.ctx.now_ms);
        gauges.publish_commands(&metrics.calls, &metrics.command_times);
        gauges.publish_turn_times(metrics.turn_times.histogram());
        self.env.metrics.calls.mark_published();
    }
}
