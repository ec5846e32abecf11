//! Per-shard counters and timings.

pub mod activity;
pub mod buckets;
pub mod calls;
pub mod command_times;
pub mod costs;
pub mod delays;
pub mod errors;
pub mod freshness;
pub mod gauges;
pub mod hot_keys;
pub mod hot_transactions;
pub mod latency_events;
pub mod latency_report;
pub mod merge;
pub mod slow_log;
pub mod turn_times;
pub mod waits;

use crate::calls::Calls;
use crate::command_times::CommandTimes;
use crate::costs::Costs;
use crate::freshness::Renewal;
use crate::hot_keys::HotKeyTracker;
use crate::hot_transactions::HotTransactions;
use crate::turn_times::TurnTimes;
use crate::waits::PollTimes;

/// What one shard has counted and timed since its start.
#[derive(Debug, Default)]
pub struct Metrics {
    /// The commands of this shard's clients, and their errors.
    pub calls: Calls,
    /// Those that ran wholly or partly on other shards.
    pub cross_shard_commands: u64,
    /// Those that named keys of several slots, in a cluster with one primary.
    pub cross_slot_commands: u64,
    /// Published messages sent to other nodes, once for each node.
    pub published_to_nodes: u64,
    /// Attempts of transactions that were rolled back and begun again.
    pub transaction_restarts: u64,
    /// Commits across replication groups that this shard has coordinated.
    pub atomic_commits: u64,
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
    /// The size of the current command's reply, if it was produced here.
    pub reply_bytes: usize,
    /// The latest session of HOTKEYS START.
    pub hot_keys: Option<Box<HotKeyTracker>>,
    /// The transactions that this shard has committed across nodes most often.
    pub hot_transactions: HotTransactions,
    /// Requests, messages and events that have yet to outdate the published metrics.
    pub activity: u64,
    /// When those are next published.
    pub renewal: Renewal,
}

impl Metrics {
    /// Forgets what was noted about the previous command.
    #[inline]
    pub fn begin_command(&mut self) {
        (self.runs_elsewhere, self.reply_bytes) = (false, 0);
    }

    /// Whether a session of HOTKEYS START is active.
    pub fn is_tracking_keys(&self) -> bool {
        self.hot_keys.as_ref().is_some_and(|tracker| tracker.is_active())
    }
}
