//! Per-second metric samples.
//!
//! A sample is the difference between two readings of the gauges that the shards publish.

use crossbeam_utils::CachePadded;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use velodrome_metrics::buckets::{Buckets, counter_delta};
use velodrome_metrics::delays::Delays;
use velodrome_metrics::gauges::{Gauges, Snapshot};

use crate::delays::Delay;

/// How often an idle shard of a cluster node publishes its metrics.
pub const IDLE_PUBLISH_MS: u64 = 200;

/// The published metrics of all shards at one point in time.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct MetricsReading {
    /// Unix time in milliseconds.
    pub at_ms: u64,
    /// The node's memory limit for data.
    pub memory_max_bytes: u64,
    /// The metrics of each shard.
    pub shards: Vec<Snapshot>,
    /// The estimated time of each user's commands, in microseconds.
    #[serde(default)]
    pub user_us: std::collections::BTreeMap<String, u64>,
    /// Whether the node is about to stop.
    #[serde(default)]
    pub is_draining: bool,
}

impl MetricsReading {
    /// Reads the gauges without blocking or waking any shard.
    pub fn take(gauges: &[CachePadded<Gauges>], memory_max_bytes: u64, at_ms: u64) -> Self {
        Self {
            at_ms,
            memory_max_bytes,
            shards: gauges.iter().map(|shard| shard.snapshot()).collect(),
            ..Self::default()
        }
    }

    /// Sums all shards into one and excludes replica items, giving this node's contribution to the
    /// cluster totals.
    pub fn summed(&self) -> Self {
        let mut sum = Snapshot::sum(self.shards.iter().copied());
        sum.items = sum.keys.iter().sum();
        // An idle shard's metrics are still current, however long ago it published them.
        let earliest_ms = self.at_ms.saturating_sub(IDLE_PUBLISH_MS);
        let times_ms = self.shards.iter().map(|shard| shard.published_ms.max(earliest_ms));
        sum.published_ms = times_ms.sum::<u64>() / self.shards.len().max(1) as u64;
        Self { shards: vec![sum], user_us: self.user_us.clone(), ..*self }
    }
}

/// Latency percentiles in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Latency {
    /// The median.
    pub p50_us: u64,
    /// The 95th percentile.
    pub p95_us: u64,
    /// The 99th percentile.
    pub p99_us: u64,
    /// The 99.9th percentile.
    pub p999_us: u64,
}

impl Latency {
    /// Computes the percentiles of a histogram; `None` if it is empty.
    pub(crate) fn of(calls: &Buckets) -> Option<Self> {
        (calls.calls() > 0).then(|| Self {
            p50_us: calls.quantile_us(0.5),
            p95_us: calls.quantile_us(0.95),
            p99_us: calls.quantile_us(0.99),
            p999_us: calls.quantile_us(0.999),
        })
    }
}

/// Per-shard metrics, indexed by shard.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Cores {
    /// CPU utilisation, from 0 to 1.
    pub cpu: Vec<f32>,
    /// Commands per second from the shard's clients.
    pub ops: Vec<u64>,
    /// Open client connections.
    pub connections: Vec<u64>,
    /// Mean queueing time of a request, in microseconds.
    pub queued_us: Vec<f32>,
    /// The fraction of its clients' commands (0 to 1) that were forwarded to another shard or node.
    pub crossing: Vec<f32>,
    /// Items stored.
    pub items: Vec<u64>,
    /// Memory that counts towards the limit.
    pub memory_bytes: Vec<u64>,
}

/// Rates over one second, and gauges at its end.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Sample {
    /// The end of the interval, as Unix time in milliseconds.
    pub at_ms: u64,
    /// Commands per second.
    pub ops: u64,
    /// Keyspace hits per second.
    pub hits: u64,
    /// Keyspace misses per second.
    pub misses: u64,
    /// Error replies per second.
    #[serde(default)]
    pub errors: u64,
    /// Of those, the errors of valid requests that the node could not serve, such as `CLUSTERDOWN`.
    #[serde(default)]
    pub server_errors: u64,
    /// Items evicted per second.
    pub evicted: u64,
    /// Items expired per second.
    pub expired: u64,
    /// Bytes received per second.
    pub input_bytes: u64,
    /// Bytes sent per second.
    pub output_bytes: u64,
    /// Open client connections.
    pub connections: u64,
    /// Items stored.
    pub items: u64,
    /// Memory that counts towards the limit.
    pub memory_bytes: u64,
    /// The memory limit.
    pub memory_max_bytes: u64,
    /// Memory used by client buffers.
    pub client_bytes: u64,
    /// Latency from a request's arrival until its reply can be sent. It leaves out blocked commands and
    /// those of operators, and is `null` if there were no others.
    pub total: Option<Latency>,
    /// What the requests above `--alert-p99-ms` have spent their time on, the largest part first.
    #[serde(default)]
    pub delays: Vec<Delay>,
    /// Execution time, excluding queueing.
    pub executed: Option<Latency>,
    /// Writes not yet acknowledged by enough replicas.
    pub replication_lag: u64,
    /// The age of the oldest of those writes, in milliseconds.
    #[serde(default)]
    pub replication_lag_ms: u64,
    /// Per-shard metrics. Empty in cluster totals.
    pub cores: Cores,
}

impl Sample {
    /// Computes the sample between two readings of the same node.
    pub fn between(before: &MetricsReading, now: &MetricsReading) -> Self {
        Self::from_nodes(now.at_ms, &[(before, now)])
    }

    /// Computes the combined sample of several nodes from two readings of each.
    pub(crate) fn from_nodes(at_ms: u64, readings: &[(&MetricsReading, &MetricsReading)]) -> Self {
        let mut deltas = Vec::new();
        for (before, now) in readings {
            let read_ms = now.at_ms.saturating_sub(before.at_ms);
            for (before, now) in before.shards.iter().zip(&now.shards) {
                deltas.push(ShardDelta { before, now, elapsed_s: elapsed_s(before, now, read_ms) });
            }
        }
        let rate = |counter: CounterFn| {
            let sum: f64 = deltas.iter().map(|delta| delta.per_s(counter)).sum();
            sum.round() as u64
        };
        let (mut sum, mut total, mut executed) =
            (Snapshot::default(), Buckets::default(), Buckets::default());
        let mut delays = Delays::default();
        for ShardDelta { before, now, .. } in &deltas {
            delays.merge(&now.delays.since(&before.delays));
            sum.add(now);
            total.merge(&now.total.since(&before.total));
            executed.merge(&now.executed.since(&before.executed));
        }
        Self {
            at_ms,
            ops: rate(|it| it.commands),
            hits: rate(|it| it.hits),
            misses: rate(|it| it.misses),
            errors: rate(|it| it.errors.by_code().map(|(_, count)| count).sum()),
            server_errors: rate(|it| it.errors.server_errors().map(|(_, count)| count).sum()),
            evicted: rate(|it| it.evicted),
            expired: rate(|it| it.expired),
            input_bytes: rate(|it| it.input_bytes),
            output_bytes: rate(|it| it.output_bytes),
            connections: sum.sessions,
            items: sum.items,
            memory_bytes: sum.accounted_bytes,
            memory_max_bytes: readings.iter().map(|(_, now)| now.memory_max_bytes).sum(),
            client_bytes: sum.client_bytes,
            total: Latency::of(&total),
            delays: Delay::shares(&delays),
            executed: Latency::of(&executed),
            replication_lag: sum.unconfirmed_effects,
            replication_lag_ms: sum.replication_lag_ms,
            cores: Cores {
                cpu: deltas.iter().map(ShardDelta::busy).collect(),
                ops: deltas.iter().map(|it| it.per_s(|it| it.commands).round() as u64).collect(),
                connections: deltas.iter().map(|it| it.now.sessions).collect(),
                queued_us: deltas.iter().map(ShardDelta::queued_us).collect(),
                crossing: deltas.iter().map(ShardDelta::cross_shard_share).collect(),
                items: deltas.iter().map(|it| it.now.items).collect(),
                memory_bytes: deltas.iter().map(|it| it.now.accounted_bytes).collect(),
            },
        }
    }
}

/// Accessor for a counter, which is monotonic except for CONFIG RESETSTAT.
type CounterFn = fn(&Snapshot) -> u64;

/// Two readings of one shard, and the seconds between them.
struct ShardDelta<'a> {
    before: &'a Snapshot,
    now: &'a Snapshot,
    elapsed_s: f64,
}

impl ShardDelta<'_> {
    fn increase(&self, counter: CounterFn) -> f64 {
        counter_delta(counter(self.before), counter(self.now)) as f64
    }

    fn per_s(&self, counter: CounterFn) -> f64 {
        self.increase(counter) / self.elapsed_s
    }

    /// The shard's CPU utilisation, from 0 to 1.
    fn busy(&self) -> f32 {
        rounded((self.per_s(|it| it.cpu_us) / 1e6).min(1.0), 1000.0)
    }

    /// The mean queue time per command, in microseconds.
    fn queued_us(&self) -> f32 {
        let calls = self.now.executed.since(&self.before.executed).calls().max(1);
        rounded(self.increase(|it| it.queued_us) / calls as f64, 10.0)
    }

    fn cross_shard_share(&self) -> f32 {
        let commands = self.increase(|it| it.commands).max(1.0);
        rounded((self.increase(|it| it.crossed) / commands).min(1.0), 1000.0)
    }
}

/// The interval over which a shard's counters changed. A busy shard publishes ten times a second, so
/// the time between its publications differs from the time between the readings. The result is clamped,
/// because an idle shard may not have published for a long time.
fn elapsed_s(before: &Snapshot, now: &Snapshot, read_ms: u64) -> f64 {
    let published_ms = now.published_ms.saturating_sub(before.published_ms);
    let (min_ms, max_ms) = (read_ms.saturating_sub(IDLE_PUBLISH_MS), read_ms + IDLE_PUBLISH_MS);
    published_ms.clamp(min_ms, max_ms).max(1) as f64 / 1000.0
}

/// Rounds to keep the JSON small: a response may have 900 samples of a hundred shards.
fn rounded(value: f64, steps: f64) -> f32 {
    ((value * steps).round() / steps) as f32
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(at_ms: u64, shards: Vec<Snapshot>) -> MetricsReading {
        MetricsReading { at_ms, memory_max_bytes: 1 << 30, shards, ..Default::default() }
    }

    fn shard(published_ms: u64, commands: u64) -> Snapshot {
        Snapshot { published_ms, commands, ..Snapshot::default() }
    }

    #[test]
    fn rates_follow_the_time_between_publications() {
        // The second shard has long been idle; the third became idle after 100 ms.
        let before = reading(10_000, vec![shard(9_950, 500), shard(2_000, 7), shard(10_000, 0)]);
        let now = reading(11_000, vec![shard(10_900, 1_450), shard(2_000, 7), shard(10_100, 800)]);
        let sample = Sample::between(&before, &now);
        assert_eq!(sample.cores.ops, [1_000, 0, 1_000]);
        assert_eq!((sample.at_ms, sample.ops, sample.total), (11_000, 2_000, None));
    }

    #[test]
    fn counters_that_were_reset_start_from_zero() {
        let before = reading(1_000, vec![shard(1_000, 1_000_000)]);
        let sample = Sample::between(&before, &reading(2_000, vec![shard(2_000, 30)]));
        assert_eq!(sample.ops, 30);
        let same = Sample::between(&before, &before);
        assert_eq!(same.ops, 0, "no time has passed");
    }

    #[test]
    fn samples_report_cpu_and_queueing_time_per_shard() {
        let mut busy = Snapshot {
            cpu_us: 250_000,
            queued_us: 400,
            crossed: 30,
            sessions: 3,
            unconfirmed_effects: 2,
            ..shard(1_000, 120)
        };
        busy.total.add(8, 100);
        busy.executed.add(2, 100);
        let sample =
            Sample::between(&reading(0, vec![Snapshot::default()]), &reading(1_000, vec![busy]));
        let Cores { cpu, queued_us, crossing, .. } = &sample.cores;
        assert_eq!((cpu[0], queued_us[0], crossing[0]), (0.25, 4.0, 0.25));
        let (total, executed) = (sample.total.unwrap(), sample.executed.unwrap());
        assert!(total.p50_us >= 8 && executed.p999_us == 2);
        assert_eq!((sample.replication_lag, sample.connections), (2, 3));
        let json = serde_json::to_string(&sample).unwrap();
        for part in [r#""atMs":1000"#, r#""memoryMaxBytes":"#, r#""cpu":[0.25]"#, r#""p999Us":2"#] {
            assert!(json.contains(part), "{part} in {json}");
        }
        assert_eq!(serde_json::from_str::<Sample>(&json).unwrap(), sample);
    }
}
