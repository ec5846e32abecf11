//! Counts the failovers that may have lost acknowledged writes, on the Raft leader that decides them.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use velodrome_ids::GroupId;
use velodrome_ring::cluster::Cluster;

/// For how long such a failover is reported as recent.
const RECENT_TIME: Duration = Duration::from_secs(10 * 60);

/// The unclean failovers that this process has decided.
#[derive(Debug, Default)]
pub(crate) struct UncleanFailovers {
    /// By group: the epoch in which the last one was decided, and when.
    latest: BTreeMap<GroupId, (u32, Instant)>,
    count: u64,
}

impl UncleanFailovers {
    /// Records those of these groups. Returns how many are new: the planner repeats a change until it
    /// is committed.
    pub(crate) fn record(&mut self, cluster: &Cluster, groups: &[GroupId]) -> u64 {
        let before = self.count;
        for &group in groups {
            let epoch = cluster.groups[group.index()].configuration.epoch;
            let known = self.latest.insert(group, (epoch, Instant::now()));
            self.count += u64::from(known.is_none_or(|(known, _)| known != epoch));
        }
        self.count - before
    }

    /// Their number, one for each group.
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// The number of groups that have had one recently.
    pub(crate) fn recent_groups(&self) -> usize {
        self.latest.values().filter(|(_, at)| at.elapsed() < RECENT_TIME).count()
    }
}
