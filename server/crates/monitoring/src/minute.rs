//! Downsampling to one minute. It keeps peaks, which a mean would hide.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::sample::{Cores, Latency, Sample};

/// With more shards than this, adjacent shards share a row, which bounds the history's memory.
const ROWS_MAX: usize = 32;

/// One minute of samples, aggregated.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Minute {
    /// The maximum of each metric over the minute. `hits` is taken from the second with the most
    /// `misses`, and `delays` from that with the highest p99.
    pub peak: Sample,
    /// Adjacent shards per entry of `peak.cores`: 1 for up to 32 shards.
    pub cores_per_row: usize,
    /// The number of one-second samples.
    pub seconds: u64,
    /// Total commands.
    pub ops: u64,
    /// Total keyspace hits.
    pub hits: u64,
    /// Total keyspace misses.
    pub misses: u64,
}

impl Minute {
    /// Merges in the next one-second sample.
    pub(crate) fn add(&mut self, second: &Sample) {
        self.seconds += 1;
        self.ops += second.ops;
        self.hits += second.hits;
        self.misses += second.misses;
        self.cores_per_row = second.cores.cpu.len().div_ceil(ROWS_MAX).max(1);
        let peak = &self.peak;
        let (misses, hits) = (peak.misses, peak.hits).max((second.misses, second.hits));
        let p99_us = |sample: &Sample| sample.total.map(|it| it.p99_us);
        let slowest_second = if p99_us(second) > p99_us(peak) { second } else { peak };
        self.peak = Sample {
            at_ms: second.at_ms,
            ops: peak.ops.max(second.ops),
            hits,
            misses,
            errors: peak.errors.max(second.errors),
            server_errors: peak.server_errors.max(second.server_errors),
            evicted: peak.evicted.max(second.evicted),
            expired: peak.expired.max(second.expired),
            input_bytes: peak.input_bytes.max(second.input_bytes),
            output_bytes: peak.output_bytes.max(second.output_bytes),
            connections: peak.connections.max(second.connections),
            items: peak.items.max(second.items),
            memory_bytes: peak.memory_bytes.max(second.memory_bytes),
            memory_max_bytes: peak.memory_max_bytes.max(second.memory_max_bytes),
            client_bytes: peak.client_bytes.max(second.client_bytes),
            total: peak.total.into_iter().chain(second.total).reduce(slowest),
            delays: slowest_second.delays.clone(),
            executed: peak.executed.into_iter().chain(second.executed).reduce(slowest),
            replication_lag: peak.replication_lag.max(second.replication_lag),
            replication_lag_ms: peak.replication_lag_ms.max(second.replication_lag_ms),
            cores: Cores {
                cpu: self.rows(&peak.cores.cpu, &second.cores.cpu),
                ops: self.rows(&peak.cores.ops, &second.cores.ops),
                connections: self.rows(&peak.cores.connections, &second.cores.connections),
                queued_us: self.rows(&peak.cores.queued_us, &second.cores.queued_us),
                crossing: self.rows(&peak.cores.crossing, &second.cores.crossing),
                items: self.rows(&peak.cores.items, &second.cores.items),
                memory_bytes: self.rows(&peak.cores.memory_bytes, &second.cores.memory_bytes),
            },
        };
    }

    /// Updates a per-shard metric's `peaks` with this second's values, `cores`. Each peak covers
    /// `cores_per_row` adjacent shards.
    fn rows<T: Copy + Default + PartialOrd>(&self, peaks: &[T], cores: &[T]) -> Vec<T> {
        let higher = |one: T, &other: &T| if other > one { other } else { one };
        let rows = cores.chunks(self.cores_per_row).enumerate();
        rows.map(|(row, cores)| cores.iter().chain(peaks.get(row)).fold(T::default(), higher))
            .collect()
    }
}

/// The higher value of each latency percentile.
fn slowest(one: Latency, other: Latency) -> Latency {
    Latency {
        p50_us: one.p50_us.max(other.p50_us),
        p95_us: one.p95_us.max(other.p95_us),
        p99_us: one.p99_us.max(other.p99_us),
        p999_us: one.p999_us.max(other.p999_us),
    }
}
