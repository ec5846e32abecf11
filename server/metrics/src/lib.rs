//! Per-shard counters and timings.

pub mod activity;
pub mod buckets;
pub mod calls;
pub mod command_times;
pub mod costs;
pub mod gauges;
pub mod latency_events;
pub mod merge;
pub mod slow_log;
pub mod turn_times;
pub mod waits;

use crate::calls::Calls;
use crate::command_times::CommandTimes;
use crate::costs::Costs;
use crate::latency_events::LatencyEvents;
use crate::slow_log::SlowLog;
use crate::turn_times::TurnTimes;
use crate::waits::PollTimes;

/// What one shard has counted and timed since its start.
#[derive(Debug)]
pub struct Metrics {
    /// The commands of this shard's clients, and their errors.
    pub calls: Calls,
    /// Those that ran wholly or partly on other shards.
    pub cross_shard_commands: u64,
    /// Published messages sent to other nodes, once for each node.
    pub published_to_nodes: u64,
    /// The current command runs elsewhere or later, so it cannot be timed now.
    pub runs_elsewhere: bool,
    /// Turns of the shard's loop.
    pub turns: u64,
    /// When the shard last polled for input.
    pub poll_times: PollTimes,
    /// How long turns take.
    pub turn_times: TurnTimes,
    /// How long commands take.
    pub command_times: CommandTimes,
    /// Costs for CLIENT COST.
    pub costs: Costs,
    /// Slow commands, for SLOWLOG.
    pub slow_log: SlowLog,
    /// Spikes, for LATENCY.
    pub latency_events: LatencyEvents,
}

impl Metrics {
    /// `slow_us` is the threshold of the slow log.
    pub fn new(slow_us: i64) -> Self {
        Self {
            calls: Calls::default(),
            cross_shard_commands: 0,
            published_to_nodes: 0,
            runs_elsewhere: false,
            turns: 0,
            poll_times: PollTimes::default(),
            turn_times: TurnTimes::default(),
            command_times: CommandTimes::new(slow_us),
            costs: Costs::default(),
            slow_log: SlowLog::default(),
            latency_events: LatencyEvents::default(),
        }
    }
}
