//! Per-command call counts and latencies, aggregated over all shards.

use crossbeam_utils::CachePadded;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use velodrome_metrics::buckets::Buckets;
pub use velodrome_metrics::command_times::is_for_operators;
use velodrome_metrics::gauges::{CallGauges, Gauges, Totals};
use velodrome_protocol::command::{COMMANDS, Spec};

use crate::sample::Latency;

/// One command's statistics since startup or the last CONFIG RESETSTAT.
#[derive(Clone, Debug)]
pub struct CommandStats {
    /// The command's entry in the command table.
    pub spec: &'static Spec,
    /// Calls that were executed.
    pub calls: u64,
    /// Executed calls that returned an error.
    pub failed: u64,
    /// Calls rejected before execution.
    pub rejected: u64,
    /// Total execution time, extrapolated from the sampled calls.
    pub took_us: u64,
    /// Histogram of execution time.
    pub executed: Buckets,
    /// Histogram of the time from arrival until the reply can be sent.
    pub total: Buckets,
}

/// Returns the statistics of every command that was executed. Reads only published gauges, so it never
/// waits for a shard.
pub fn by_command(shards: &[CachePadded<Gauges>]) -> impl Iterator<Item = CommandStats> {
    called_or_rejected(shards).filter(|command| command.calls > 0)
}

/// Like [`by_command`], but includes commands whose calls were all rejected.
pub fn called_or_rejected(shards: &[CachePadded<Gauges>]) -> impl Iterator<Item = CommandStats> {
    let is_attempted = Totals(shards).attempted();
    let all = COMMANDS.iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    let used: Vec<_> = all.filter(|spec| is_attempted(spec.id.into())).collect();
    used.into_iter().map(|spec| {
        let id = usize::from(spec.id);
        let sum_of = |gauge_of: fn(&Gauges) -> &CallGauges| {
            shards.iter().map(|gauges| gauge_of(gauges).get(id)).sum()
        };
        let (mut executed, mut total) = (Buckets::default(), Buckets::default());
        shards.iter().for_each(|gauges| gauges.times.add_to(id, &mut executed, &mut total));
        CommandStats {
            spec,
            calls: sum_of(|gauges| &gauges.calls),
            failed: sum_of(|gauges| &gauges.calls_failed),
            rejected: sum_of(|gauges| &gauges.calls_rejected),
            took_us: sum_of(|gauges| &gauges.took_us),
            executed,
            total,
        }
    })
}

/// One command's call counts and latency percentiles.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct CommandLatency {
    /// The command's name, such as `get` or `client|list`.
    pub name: String,
    /// Calls that were executed.
    pub calls: u64,
    /// Executed calls that returned an error.
    pub failed: u64,
    /// Latency from arrival until the reply can be sent. `null` if the command has only blocked, or
    /// run within transactions and scripts.
    pub total: Option<Latency>,
    /// Execution time, excluding queueing.
    pub executed: Option<Latency>,
    /// Total execution time of all calls, in milliseconds.
    pub total_ms: f64,
}

impl From<CommandStats> for CommandLatency {
    fn from(command: CommandStats) -> Self {
        Self {
            name: command.spec.full_name.to_owned(),
            calls: command.calls,
            failed: command.failed,
            total: Latency::of(&command.total),
            executed: Latency::of(&command.executed),
            total_ms: command.took_us as f64 / 1000.0,
        }
    }
}

#[cfg(test)]
mod tests {
    use velodrome_protocol::command::find;

    use super::*;
    use velodrome_metrics::calls::Calls;
    use velodrome_metrics::command_times::CommandTimes;

    #[test]
    fn published_statistics_are_aggregated() {
        let (get, set) = (find(b"get").unwrap(), find(b"set").unwrap());
        let shards: [CachePadded<Gauges>; 2] = Default::default();
        for gauges in &shards {
            let (mut calls, mut times) = (Calls::default(), CommandTimes::default());
            (0..5).for_each(|_| calls.count(get));
            times.add(get, 37_000, 3_000, 5);
            times.add_request(get, 40_000, 5);
            gauges.publish_commands(&calls, &times);
        }
        let mut calls = Calls::default();
        calls.count(set);
        shards[1].publish_commands(&calls, &CommandTimes::default());
        let commands: Vec<CommandLatency> = by_command(&shards).map(Into::into).collect();
        let [first, second] = &commands[..] else { panic!("{commands:?}") };
        let (get, set) = if first.name == "get" { (first, second) } else { (second, first) };
        assert_eq!((get.calls, get.failed, get.total_ms), (5, 0, 0.015));
        assert_eq!(get.executed.map(|it| it.p99_us), Some(3));
        assert!(get.total.is_some_and(|it| (40..48).contains(&it.p50_us)));
        assert_eq!((set.calls, set.total, set.executed), (1, None, None), "the reset is published");
    }
}
