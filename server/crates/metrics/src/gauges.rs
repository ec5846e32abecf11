//! The metrics that a shard publishes.
//!
//! Only the thread that has a shard's store writes its gauges; any thread may read them. A reading is
//! not atomic: each value was true at some point, but the values may come from different turns.

use std::ops::Deref;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};
use velodrome_engine::{DATABASES_MAX, Effects, Engine};
use velodrome_protocol::command::SPEC_COUNT;

use crate::buckets::{BUCKET_COUNT, Buckets};
use crate::calls::Calls;
use crate::command_times::{CommandTimes, Latencies};
use crate::delays::{CAUSES_MAX, Delays};
use crate::errors::{CODES_MAX, ErrorCounts};
use crate::freshness::Freshness;

/// Shortest time over which a rate is measured.
const RATE_MS_MIN: u64 = 1000;

const ATTEMPTED_WORDS: usize = SPEC_COUNT.div_ceil(64);

/// The metrics of all shards together. Each is read when it is asked for.
pub struct Totals<'a, G>(pub &'a [G]);

/// Takes three lists: the metrics that shards add up, their maxima, and the sums by database.
macro_rules! metrics {
    (
        $($(#[$doc:meta])* $name:ident,)+;
        $($(#[$doc_max:meta])* $max:ident,)+;
        $($(#[$doc_db:meta])* $by_db:ident,)+
    ) => {
        /// The shared metrics of one shard.
        #[derive(Debug, Default)]
        pub struct Gauges {
            $($(#[$doc])* pub $name: AtomicU64,)+
            $($(#[$doc_max])* pub $max: AtomicU64,)+
            $($(#[$doc_db])* pub $by_db: Counters<DATABASES_MAX>,)+
            /// Whether the metrics of the shard's clients are current.
            pub client_freshness: Freshness,
            /// Whether those of its store are.
            pub store_freshness: Freshness,
            /// A bit for each command that was called or rejected.
            attempted: Counters<ATTEMPTED_WORDS>,
            /// Calls of each command.
            pub calls: CallGauges,
            /// Failed calls of each command.
            pub calls_failed: CallGauges,
            /// Rejected calls of each command.
            pub calls_rejected: CallGauges,
            /// Microseconds that the calls of each command took.
            pub took_us: CallGauges,
            /// How long the calls of each command took.
            pub times: TimeGauges,
            /// The latency of applications' requests, until their replies can be sent.
            total: BucketGauges,
            /// Execution time only.
            executed: BucketGauges,
            /// Error replies by code.
            errors: Counters<CODES_MAX>,
            /// What slow requests have waited for.
            delays: Counters<CAUSES_MAX>,
            /// CPU time of the turns.
            turn_times: BucketGauges,
            /// Start of the current rate measurement: its time and the number of commands by then.
            measured: Counters<2>,
        }

        /// The metrics of one shard, or the sums of several, at one moment.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(default)]
        pub struct Snapshot {
            $($(#[$doc])* pub $name: u64,)+
            $($(#[$doc_max])* pub $max: u64,)+
            $($(#[$doc_db])* pub $by_db: [u64; DATABASES_MAX],)+
            /// The latency of applications' requests, until their replies can be sent.
            pub total: Buckets,
            /// Execution time only.
            pub executed: Buckets,
            /// Error replies by code.
            pub errors: ErrorCounts,
            /// What the requests above `alert-p99-ms` have waited for.
            pub delays: Delays,
        }

        impl Gauges {
            /// Replaces all metrics. Only the thread that has the shard's store may call this.
            pub fn publish(&self, metrics: &Snapshot, now_ms: u64) {
                let commands_per_s = self.commands_per_s(metrics.commands, now_ms);
                let metrics = &Snapshot { commands_per_s, published_ms: now_ms, ..*metrics };
                $(self.$name.store(metrics.$name, Ordering::Relaxed);)+
                $(self.$max.store(metrics.$max, Ordering::Relaxed);)+
                $(self.$by_db.publish(metrics.$by_db);)+
                self.total.publish(metrics.total.0);
                self.executed.publish(metrics.executed.0);
                self.errors.publish(metrics.errors.0);
                self.delays.publish(metrics.delays.0);
            }

            /// The metrics as last published.
            pub fn snapshot(&self) -> Snapshot {
                Snapshot {
                    $($name: self.$name.load(Ordering::Relaxed),)+
                    $($max: self.$max.load(Ordering::Relaxed),)+
                    $($by_db: self.$by_db.read(),)+
                    total: Buckets(self.total.read()),
                    executed: Buckets(self.executed.read()),
                    errors: ErrorCounts(self.errors.read()),
                    delays: Delays(self.delays.read()),
                }
            }
        }

        impl<G: Deref<Target = Gauges>> Totals<'_, G> {
            $($(#[$doc])* pub fn $name(&self) -> u64 {
                self.0.iter().map(|it| it.$name.load(Ordering::Relaxed)).sum()
            })+
            $($(#[$doc_max])* pub fn $max(&self) -> u64 {
                self.0.iter().map(|it| it.$max.load(Ordering::Relaxed)).fold(0, u64::max)
            })+
            $($(#[$doc_db])* pub fn $by_db(&self, db: usize) -> u64 {
                self.0.iter().map(|it| it.$by_db.get(db)).fold(0, u64::saturating_add)
            })+
        }

        impl Snapshot {
            /// Adds another shard's metrics. For the step maxima and the publication time, keeps
            /// the larger value.
            pub fn add(&mut self, other: &Snapshot) {
                $(self.$name += other.$name;)+
                $(self.$max = self.$max.max(other.$max);)+
                for db in 0..DATABASES_MAX {
                    $(self.$by_db[db] = self.$by_db[db].saturating_add(other.$by_db[db]);)+
                }
                self.total.merge(&other.total);
                self.executed.merge(&other.executed);
                self.errors.merge(&other.errors);
                self.delays.merge(&other.delays);
            }
        }
    };
}

metrics! {
    /// Client connections.
    sessions,
    /// Connections accepted since the start.
    accepted,
    /// Connections rejected because of `maxclients`.
    rejected,
    /// Connections blocked by CLIENT PAUSE.
    blocked,
    /// Connections that watch keys.
    watching,
    /// Keys that connections watch.
    watched_keys,
    /// Keys on which clients are blocked.
    blocking_keys,
    /// Of those, the streams on which consumer groups are blocked.
    blocking_group_keys,
    /// Connections with subscriptions.
    subscribers,
    /// Connections closed because of `client-memory-max`.
    evicted_clients,
    /// Subscribers that were disconnected because messages for them may have been lost.
    lost_subscribers,
    /// Memory of the Lua interpreter.
    lua_bytes,
    /// Of that, what function libraries take.
    lua_functions_bytes,
    /// Bytes received from the open connections in the last second.
    input_bytes_per_s,
    /// Bytes sent to them in the last second.
    output_bytes_per_s,
    /// Failed logins.
    denied_logins,
    /// Requests denied because of their command.
    denied_commands,
    /// Requests denied because of a key.
    denied_keys,
    /// Requests denied because of a channel.
    denied_channels,
    /// Hash fields removed because they expired.
    expired_fields,
    /// Connections that track keys.
    tracking,
    /// Keys that tracking clients have read and that have not changed since.
    tracked_keys,
    /// The same, counted once for each client.
    tracked_reads,
    /// Commands run.
    commands,
    /// Commands per second, measured recently.
    commands_per_s,
    /// Changes to the data since it was loaded, replicated ones included. Never reset.
    changes,
    /// Reads that found a key.
    hits,
    /// Reads of a missing key.
    misses,
    /// Items removed because they expired.
    expired,
    /// Items evicted to free memory.
    evicted,
    /// Of those, collections and counters without a TTL.
    evicted_job_data,
    /// Of the evicted items, lists and streams.
    evicted_queues,
    /// Calls of commands with which workers wait for jobs.
    queue_reads,
    /// Published messages sent to other nodes, once for each node.
    published_to_nodes,
    /// Effects that this shard has written as the primary of a replicated slot.
    replicated_effects,
    /// Replicated effects that some replica has not acknowledged yet.
    unconfirmed_effects,
    /// Items stored in all databases, including replica slots. `keys` is per database and excludes
    /// replica slots, so only `keys` counts each key once when summed over a cluster.
    items,
    /// Bytes that count towards the memory limit.
    accounted_bytes,
    /// Of those, the items of kept databases.
    kept_bytes,
    /// This shard's memory quota.
    quota_bytes,
    /// This shard's item quota; 0 means no limit.
    quota_items,
    /// Segments in use.
    segments,
    /// Bytes of live records.
    live_bytes,
    /// Bytes of dead records.
    dead_bytes,
    /// Bytes of the index.
    index_bytes,
    /// Bytes of large values.
    large_bytes,
    /// Bytes reserved for the working memory of codecs.
    codec_bytes,
    /// Bytes of search indexes.
    search_bytes,
    /// Bytes that compaction has copied.
    copied_bytes,
    /// Bytes that writes have appended.
    written_bytes,
    /// Writes that had to reclaim more memory than their own share.
    stalls,
    /// Items with a compressed value.
    packed_items,
    /// Uncompressed size of the compressed values.
    packed_raw_bytes,
    /// Stored size of the compressed values.
    packed_stored_bytes,
    /// Values compressed.
    packs,
    /// Values that compression did not shorten enough.
    poor_packs,
    /// Values left uncompressed because they were too long or too many.
    pack_skips,
    /// Values waiting for the compression thread.
    pack_waiting,
    /// Values decompressed.
    unpacks,
    /// Microseconds that the shard spent on compression.
    pack_us,
    /// Microseconds that the shard spent on decompression.
    unpack_us,
    /// Microseconds that the compression thread spent.
    worker_us,
    /// Bytes of all connections' buffers.
    client_bytes,
    /// Bytes received.
    input_bytes,
    /// Bytes sent.
    output_bytes,
    /// Turns of the loop.
    turns,
    /// Requests and transactions waiting for locked slots.
    waiting,
    /// Multi-shard commands in progress.
    gathers,
    /// Commands of this shard's clients that ran wholly or partly on other shards.
    crossed,
    /// Attempts of transactions that were rolled back and begun again.
    transaction_restarts,
    /// Commits across replication groups that this shard has coordinated.
    atomic_commits,
    /// Commands and transactions that ran here and used more than one slot.
    cross_slot_commands,
    /// Microseconds that requests were queued before they ran here.
    queued_us,
    /// The sum of the histogram `total`, in microseconds.
    total_us,
    /// CPU time of the shard's thread in microseconds.
    cpu_us,
    ;
    /// Unix time of publication, in milliseconds.
    published_ms,
    /// When `ttl_sum_ms` was estimated.
    ttls_estimated_ms,
    /// Age of the oldest effect that no quorum has acknowledged, in milliseconds.
    replication_lag_ms,
    /// The most CPU time of one turn, in microseconds.
    longest_turn_us,
    /// Maximum items touched by one step of background work.
    step_items,
    /// Maximum bytes copied or freed by one step.
    step_bytes,
    /// Maximum tables allocated or freed by one step.
    step_tables,
    /// Maximum index entries moved by one step.
    step_entries,
    ;
    /// Keys in each database, excluding replica slots, which `items` includes.
    keys,
    /// Items with a TTL in each database.
    expires,
    /// The estimated sum of their TTLs.
    ttl_sum_ms,
    /// Hashes with a field that has a TTL in each database.
    hashes_with_field_ttl,
    /// Memory of each database, including replica slots.
    database_bytes,
    /// Items evicted from each database.
    database_evicted,
    /// Hits and misses in each database.
    database_hits,
    /// See `database_hits`.
    database_misses,
}

/// An array of metrics that other threads can read.
#[derive(Debug)]
pub struct Counters<const N: usize>([AtomicU64; N]);

/// One metric per command, by `Spec::id`.
pub type CallGauges = Box<Counters<SPEC_COUNT>>;
type BucketGauges = Counters<BUCKET_COUNT>;

impl<const N: usize> Default for Counters<N> {
    fn default() -> Self {
        Self([const { AtomicU64::new(0) }; N])
    }
}

impl<const N: usize> Counters<N> {
    fn publish(&self, values: impl IntoIterator<Item = u64>) {
        for (gauge, value) in self.0.iter().zip(values) {
            gauge.store(value, Ordering::Relaxed);
        }
    }

    /// The value at this index.
    pub fn get(&self, at: usize) -> u64 {
        self.0[at].load(Ordering::Relaxed)
    }

    /// All values.
    pub fn read(&self) -> [u64; N] {
        self.0.each_ref().map(|gauge| gauge.load(Ordering::Relaxed))
    }
}

/// How long the calls of each command took, by `Spec::id`; only for commands that were timed.
#[derive(Debug)]
pub struct TimeGauges(Box<[OnceLock<Box<LatencyGauges>>]>);

#[derive(Debug, Default)]
struct LatencyGauges {
    executed: BucketGauges,
    total: BucketGauges,
}

impl Default for TimeGauges {
    fn default() -> Self {
        Self((0..SPEC_COUNT).map(|_| OnceLock::new()).collect())
    }
}

impl TimeGauges {
    fn publish<'a>(&self, times: impl Iterator<Item = Option<&'a Latencies>>) {
        // After CONFIG RESETSTAT there are no timings, but existing gauges must be zeroed.
        for (gauges, latencies) in self.0.iter().zip(times) {
            if latencies.is_some() || gauges.get().is_some() {
                let Latencies { executed, total } = latencies.copied().unwrap_or_default();
                let gauges = gauges.get_or_init(Box::default);
                gauges.executed.publish(executed.0);
                gauges.total.publish(total.0);
            }
        }
    }

    /// Merges this command's latency histograms into `executed` and `total`.
    pub fn add_to(&self, id: usize, executed: &mut Buckets, total: &mut Buckets) {
        if let Some(gauges) = self.0[id].get() {
            executed.merge(&Buckets(gauges.executed.read()));
            total.merge(&Buckets(gauges.total.read()));
        }
    }
}

impl Gauges {
    /// Replaces the metrics of each command. Only the shard that owns them may call this.
    pub fn publish_commands(&self, calls: &Calls, times: &CommandTimes) {
        self.calls.publish(calls.called.iter().copied());
        self.calls_failed.publish(calls.failed.iter().copied());
        self.calls_rejected.publish(calls.rejected.iter().copied());
        self.took_us.publish(times.sums_us());
        self.times.publish(times.latencies_by_id());
        let words = calls.called.chunks(64).zip(calls.rejected.chunks(64));
        self.attempted.publish(words.map(|(called, rejected)| {
            let attempts = called.iter().zip(rejected).map(|(called, rejected)| called | rejected);
            attempts.rev().fold(0, |word, attempts| word << 1 | u64::from(attempts > 0))
        }));
    }

    /// Replaces the histogram of turn times. Only the shard that owns it may call this.
    pub fn publish_turn_times(&self, times: &Buckets) {
        self.turn_times.publish(times.0);
    }

    /// The CPU times of the shard's turns, as last published.
    pub fn turn_times(&self) -> Buckets {
        Buckets(self.turn_times.read())
    }

    /// Commands per second over the last complete interval, which lasts at least a second.
    fn commands_per_s(&self, commands: u64, now_ms: u64) -> u64 {
        let [since_ms, before] = self.measured.read();
        let rate = self.commands_per_s.load(Ordering::Relaxed);
        let elapsed_ms = now_ms.saturating_sub(since_ms);
        if elapsed_ms < RATE_MS_MIN {
            return rate;
        }
        self.measured.publish([now_ms, commands]);
        // The first measurement has no start, and CONFIG RESETSTAT sets the count back to 0.
        if since_ms == 0 { 0 } else { commands.saturating_sub(before) * 1000 / elapsed_ms }
    }
}

impl<G: Deref<Target = Gauges>> Totals<'_, G> {
    /// Commands per second. A shard that has not published for a while has been idle since.
    pub fn recent_commands_per_s(&self, now_ms: u64) -> u64 {
        let is_recent = |it: &&G| now_ms < it.published_ms.load(Ordering::Relaxed) + RATE_MS_MIN;
        self.0.iter().filter(is_recent).map(|it| it.commands_per_s.load(Ordering::Relaxed)).sum()
    }

    /// Returns whether a command was called or rejected, given its `Spec::id`.
    pub fn attempted(&self) -> impl Fn(usize) -> bool + use<G> {
        let word = |at| self.0.iter().fold(0, |word, it| word | it.attempted.get(at));
        let words: [u64; ATTEMPTED_WORDS] = std::array::from_fn(word);
        move |id| words[id / 64] >> (id % 64) & 1 == 1
    }
}

impl Snapshot {
    /// The metrics of several shards together.
    pub fn sum(shards: impl Iterator<Item = Self>) -> Self {
        let mut sum = Self::default();
        shards.for_each(|shard| sum.add(&shard));
        sum
    }

    /// These metrics, with the engine's current ones.
    pub fn with_engine(&self, engine: &Engine<impl Effects>) -> Self {
        let stats = engine.stats();
        let limits = engine.limits();
        let db = |at: usize| at as u8;
        Self {
            hits: stats.hits,
            misses: stats.misses,
            expired: stats.expired,
            expired_fields: stats.expired_fields,
            evicted: stats.evicted,
            evicted_job_data: stats.evicted_job_data,
            items: stats.items,
            accounted_bytes: engine.accounted_bytes(),
            kept_bytes: engine.kept_bytes(),
            quota_bytes: limits.memory_bytes_max,
            quota_items: limits.items_max.unwrap_or(0),
            segments: stats.segments,
            live_bytes: stats.live_bytes,
            dead_bytes: stats.dead_bytes,
            index_bytes: stats.index_bytes,
            large_bytes: stats.large_bytes,
            codec_bytes: stats.codec_bytes,
            search_bytes: stats.external_bytes,
            copied_bytes: stats.copied_bytes,
            written_bytes: stats.written_bytes,
            stalls: stats.stalls,
            packed_items: stats.compressed_items,
            packed_raw_bytes: stats.compressed_raw_bytes,
            packed_stored_bytes: stats.compressed_stored_bytes,
            packs: stats.compressions,
            poor_packs: stats.incompressible,
            pack_skips: stats.compression_skips,
            pack_waiting: stats.compression_queued,
            unpacks: stats.decompressions,
            pack_us: stats.compress_ns / 1000,
            unpack_us: stats.decompress_ns / 1000,
            worker_us: stats.worker_ns / 1000,
            step_items: stats.longest_step.items as u64,
            step_bytes: stats.longest_step.bytes as u64,
            step_tables: stats.longest_step.tables as u64,
            step_entries: stats.longest_step.entries as u64,
            keys: std::array::from_fn(|at| engine.len(db(at))),
            expires: std::array::from_fn(|at| engine.len_with_ttl(db(at))),
            database_bytes: std::array::from_fn(|at| engine.database_bytes(db(at))),
            database_evicted: engine.evictions(),
            database_hits: std::array::from_fn(|at| engine.reads(db(at))[0]),
            database_misses: std::array::from_fn(|at| engine.reads(db(at))[1]),
            ..*self
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn published_metrics_are_read_back_and_summed() {
        let gauges = [Gauges::default(), Gauges::default()];
        let mut first =
            Snapshot { commands: 3, step_items: 9, published_ms: 5, ..Snapshot::default() };
        first.keys[15] = 7;
        first.total.add(1_000, 2);
        gauges[0].publish(&first, 5);
        gauges[1].publish(&Snapshot { commands: 4, ..first }, 5);
        assert_eq!(gauges[0].snapshot(), first);
        let mut sum = Snapshot::default();
        gauges.iter().for_each(|gauges| sum.add(&gauges.snapshot()));
        assert_eq!((sum.commands, sum.step_items, sum.keys[15], sum.expires[15]), (7, 9, 14, 0));
        assert_eq!((sum.total.calls(), sum.executed.calls(), sum.published_ms), (4, 0, 5));
    }

    #[test]
    fn the_rate_is_measured_over_whole_seconds() {
        let gauges = Gauges::default();
        for (now_ms, commands, per_s) in [
            (10_000, 500, 0),
            (10_500, 900, 0),
            (11_000, 1_500, 1_000),
            (11_900, 1_500, 1_000),
            (13_000, 1_500, 0),
            (15_000, 100, 0),
        ] {
            gauges.publish(&Snapshot { commands, ..Snapshot::default() }, now_ms);
            assert_eq!(gauges.snapshot().commands_per_s, per_s, "{now_ms}");
        }
    }
}
