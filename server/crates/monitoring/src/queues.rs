//! Job queues: the reply to QUEUES, and the danger of evicting them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use velodrome_config::Config;
use velodrome_metrics::gauges::Snapshot;

/// How to keep a node from evicting jobs.
pub const EVICTION_CURE: &str = "Give the queues a database of their own and set --keep-databases, or set --eviction volatile-lru \
    or noeviction. If no list or stream has jobs, set --alert-queue-eviction no.";

/// A list or stream that is in use.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Queue {
    /// Its key.
    pub key: String,
    /// Its database.
    pub db: u8,
    /// `list` or `stream`.
    #[serde(rename = "type")]
    pub type_name: String,
    /// The node that is its primary.
    pub node: String,
    /// Its elements or entries.
    pub length: u64,
    /// Clients that are blocked on it.
    pub blocked_clients: u64,
    /// The first consumer groups of a stream.
    pub groups: Vec<ConsumerGroup>,
}

/// A consumer group of a stream.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ConsumerGroup {
    /// Its name.
    pub name: String,
    /// Entries that have not been delivered to it.
    pub lag: u64,
    /// Entries that were delivered and not acknowledged.
    pub pending: u64,
    /// The number of its consumers.
    pub consumer_count: u64,
    /// Its first consumers, by name.
    pub consumers: Vec<Consumer>,
}

/// A member of a consumer group.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Consumer {
    /// Its name.
    pub name: String,
    /// Entries that it has not acknowledged.
    pub pending: u64,
    /// The time since it last asked for entries.
    pub idle_ms: u64,
}

/// Describes how eviction has endangered jobs since the statistics were reset, if it has and still can.
pub fn eviction_problem(sum: &Snapshot, config: &Config) -> Option<String> {
    let evicted = if config.spares_queues() { sum.evicted_job_data } else { sum.evicted };
    // The policies that can reject writes evict only keys with a TTL, or none.
    if !config.alerts.queue_eviction || config.eviction.can_reject_writes() || evicted == 0 {
        return None;
    }
    match sum.evicted_queues {
        // With kept databases, the workers presumably read those.
        0 => (sum.queue_reads > 0 && config.keep_databases.is_empty()).then(|| {
            "The node evicts keys while it is used as a job queue: jobs may be lost.".to_owned()
        }),
        1 => Some(
            "The node has evicted a list or stream: if that was a queue, its jobs are lost."
                .to_owned(),
        ),
        count => Some(format!(
            "The node has evicted {count} lists or streams: if they were queues, their jobs are lost."
        )),
    }
}
