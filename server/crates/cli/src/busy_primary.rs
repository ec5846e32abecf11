//! The advice of `doctor` on a cluster whose only primary is its bottleneck.

use std::time::Duration;

use velodrome_control::status::Status;
use velodrome_monitoring::cluster_stats::{ClusterStats, StatsCounters};

use crate::connection::Connection;

/// The time over which CPU usage is measured.
const INTERVAL: Duration = Duration::from_millis(500);
/// Shards that use this percentage of their CPUs are saturated.
const SATURATED_PERCENT_MIN: u64 = 85;
/// Shards that use more have too little to spare for a share of the primary's work.
const SPARE_PERCENT_MAX: u64 = 60;

/// The problem and its fix, if spreading the primaries would add throughput.
pub(crate) fn advice(
    connection: &mut Connection,
    cluster: &Status,
) -> Option<(String, &'static str)> {
    let primary = cluster.primary.as_ref().filter(|_| cluster.nodes.len() > 1)?;
    let mut stats = || connection.call_json(&["CLUSTER", "STATS"]).ok();
    let before: ClusterStats = stats()?;
    std::thread::sleep(INTERVAL);
    let after = stats()?;
    let loads = cluster.nodes.iter().map(|node| {
        let (before, after) = (counters(&before, &node.name)?, counters(&after, &node.name)?);
        Load::between(before, after, node.cores, node.name == *primary)
    });
    let problem = problem(primary, &loads.collect::<Option<Vec<_>>>()?)?;
    Some((problem, "velodrome cluster primaries spread"))
}

fn counters<'a>(stats: &'a ClusterStats, name: &str) -> Option<&'a StatsCounters> {
    stats.nodes.iter().find(|node| node.name == name)?.counters.as_ref()
}

/// The load of one node.
struct Load {
    is_primary: bool,
    /// The mean over its shards.
    cpu_percent: u64,
    /// Since its start or CONFIG RESETSTAT, so that rare commands count too.
    cross_slot_commands: u64,
}

impl Load {
    /// `None` if the node has restarted in between.
    fn between(
        before: &StatsCounters,
        after: &StatsCounters,
        shards: u16,
        is_primary: bool,
    ) -> Option<Self> {
        let used_us = after.cpu_us.checked_sub(before.cpu_us)?;
        let elapsed_us = after.uptime_ms.checked_sub(before.uptime_ms)? * 1000;
        let cpu_percent = (used_us * 100).checked_div(elapsed_us * u64::from(shards))?.min(100);
        Some(Self { is_primary, cpu_percent, cross_slot_commands: after.cross_slot_commands })
    }
}

fn problem(primary: &str, loads: &[Load]) -> Option<String> {
    let own = loads.iter().find(|it| it.is_primary)?.cpu_percent;
    let others = loads.iter().filter(|it| !it.is_primary).map(|it| it.cpu_percent).max()?;
    // Between spread primaries, such commands would need the slow atomic commit.
    let spans_slots = loads.iter().any(|it| it.cross_slot_commands > 0);
    (own >= SATURATED_PERCENT_MIN && others <= SPARE_PERCENT_MAX && !spans_slots).then(|| {
        format!(
            "The only primary, {primary}, is the bottleneck: its shards use {own} % of their CPUs, \
             and those of the other nodes at most {others} %. No command has spanned slots, so all \
             nodes can share the work."
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spreading_is_suggested_only_if_it_would_help() {
        let check = |primary_ms: u64, replica_ms: u64, cross_slot_commands| {
            let at = |uptime_ms, cpu_ms: u64| StatsCounters {
                uptime_ms,
                cpu_us: cpu_ms * 1000,
                cross_slot_commands,
                ..StatsCounters::default()
            };
            let load =
                |ms, is_primary| Load::between(&at(9000, 70), &at(9500, 70 + ms), 2, is_primary);
            problem("a", &[load(replica_ms, false)?, load(primary_ms, true)?])
        };
        let text = check(950, 300, 0).expect("advice");
        assert!(text.contains("use 95 %") && text.contains("at most 30 %"), "{text}");
        assert_eq!(check(500, 100, 0), None, "the primary has CPU to spare");
        assert_eq!(check(950, 900, 0), None, "the replica has none");
        assert_eq!(check(950, 300, 1), None, "a command has spanned slots");
    }
}
