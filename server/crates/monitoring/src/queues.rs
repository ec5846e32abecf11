//! Job queues: the reply to QUEUES, and the danger of evicting them.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use velodrome_config::Config;
use velodrome_metrics::gauges::Snapshot;

/// How to keep a node from evicting jobs.
pub const EVICTION_CURE: &str = "Give the queues a database of their own and set --keep-databases, or set --eviction volatile-lru \
    or noeviction. If no list or stream has jobs, set --alert-queue-eviction no.";

/// The queues that `/queues` lists, and for which `/metrics` has series.
pub const QUEUES_MAX: usize = 200;
/// A consumer that has pending entries and has been idle for this long is stuck.
pub const STUCK_MS: u64 = 30_000;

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
    /// The number of a stream's consumer groups.
    #[serde(default)]
    #[schema(required)]
    pub group_count: u64,
    /// Some of them: those with a stuck consumer, then those with the largest backlog.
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
    /// Some of them. Those with pending entries come first, by descending idle time.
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
    /// Whether it has pending entries and has been idle for 30 s.
    #[serde(default)]
    #[schema(required)]
    pub is_stuck: bool,
}

impl Queue {
    fn is_stuck(&self) -> bool {
        self.groups.iter().any(ConsumerGroup::is_stuck)
    }

    fn has_consumers(&self) -> bool {
        self.blocked_clients > 0 || !self.groups.is_empty()
    }
}

impl ConsumerGroup {
    /// Whether one of its consumers is stuck.
    pub fn is_stuck(&self) -> bool {
        self.consumers.iter().any(|consumer| consumer.is_stuck)
    }
}

/// Sorts the queues, the stuck and then the longest first, and cuts them to `len_max`. Half of the list prefers
/// those with consumers, because a healthy queue is shorter than many lists that are none.
pub fn rank(queues: &mut Vec<Queue>, len_max: usize) {
    let by_urgency = |it: &Queue| Reverse((it.is_stuck(), it.length));
    queues.sort_by_key(by_urgency);
    if queues.len() > len_max {
        queues[len_max / 2..].sort_by_key(|it| !it.has_consumers());
        queues.truncate(len_max);
        queues.sort_by_key(by_urgency);
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(key: &str, length: u64, blocked_clients: u64) -> Queue {
        let (key, type_name, node) = (key.to_owned(), String::new(), String::new());
        Queue {
            key,
            db: 0,
            type_name,
            node,
            length,
            blocked_clients,
            group_count: 0,
            groups: vec![],
        }
    }

    #[test]
    fn a_cut_list_has_the_stuck_the_longest_and_those_with_consumers() {
        let consumer =
            Consumer { name: "ann".into(), pending: 1, idle_ms: STUCK_MS, is_stuck: true };
        let group = ConsumerGroup {
            name: "workers".into(),
            lag: 0,
            pending: 1,
            consumer_count: 1,
            consumers: vec![consumer],
        };
        let mut queues: Vec<_> =
            (0..9).flat_map(|_| [queue("cart", 3, 0), queue("awaited", 0, 1)]).collect();
        queues
            .extend([queue("long", 900, 0), Queue { groups: vec![group], ..queue("stuck", 1, 0) }]);
        rank(&mut queues, 6);
        let keys: Vec<_> = queues.iter().map(|it| &*it.key).collect();
        assert_eq!(keys, ["stuck", "long", "cart", "awaited", "awaited", "awaited"]);
    }
}
