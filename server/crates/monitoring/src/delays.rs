//! The breakdown of a slow p99: what requests have waited for, and what to do about it.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
pub use velodrome_metrics::delays::Cause;
use velodrome_metrics::delays::Delays;

/// One cause's part in the time of the requests that took longer than `--alert-p99-ms`.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Delay {
    /// `queue`, `execution`, `disk`, `replicas`, `primary` or `pause`.
    #[schema(value_type = String)]
    pub cause: Cause,
    /// Its fraction of that time, from 0 to 1.
    pub share: f32,
}

impl Delay {
    /// The causes that have taken at least 1 % of the time, largest first.
    pub fn shares(delays: &Delays) -> Vec<Self> {
        let all_us = delays.by_cause().iter().map(|(_, us)| us).sum::<u64>().max(1);
        let shares = delays.by_cause().map(|(cause, us)| {
            let percent = (us as f32 / all_us as f32 * 100.0).round();
            Self { cause, share: percent / 100.0 }
        });
        let mut shares: Vec<Self> = shares.into_iter().filter(|it| it.share > 0.0).collect();
        shares.sort_by(|one, other| other.share.total_cmp(&one.share));
        shares
    }

    /// Ends a sentence on a high latency.
    pub fn text(self) -> String {
        let activity = match self.cause {
            Cause::Queue => "waiting for a busy shard or a lock",
            Cause::Execution => "in slow commands",
            Cause::Disk => "waiting for the disk",
            Cause::Replicas => "waiting for replicas",
            Cause::Primary => "waiting for the primary",
            Cause::Pause => "during a pause",
        };
        format!("{:.0} % of it {activity}", self.share * 100.0)
    }
}

/// What to do about a cause. `node` has it, unless it is standalone.
pub fn cure(cause: Cause, node: Option<&str>) -> String {
    const DISK: &str =
        "Find what else uses the disk with iostat, or move --data-dir to a faster one.";
    match (cause, node) {
        (Cause::Queue, _) => "velodrome top shows the busy shards, the hot keys and the slow log.",
        (Cause::Execution, _) => "SLOWLOG GET shows the slow commands and their clients.",
        (Cause::Disk, None) => DISK,
        (Cause::Disk, Some(node)) => {
            return format!("velodrome cluster failover {node} moves the writes elsewhere. {DISK}");
        }
        (Cause::Replicas, _) => {
            "Check the network, CPU and disk of the replicas: velodrome cluster status shows \
             which are behind."
        }
        (Cause::Primary, _) => {
            "Run velodrome doctor against the primary, and check the network to it. If its host is \
             slow, run velodrome cluster failover with its name."
        }
        (Cause::Pause, _) => {
            "CLIENT UNPAUSE ends a CLIENT PAUSE. velodrome cluster status shows a node that is \
             joining, or keys that are moving."
        }
    }
    .to_owned()
}
