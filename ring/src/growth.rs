//! Whether a cluster with one primary spreads when it has more nodes than replicas.
//!
//! Transactions across groups cost twenty times as much with several primaries. So the cluster keeps
//! its one primary while a database is *busy* with them, and the further nodes are *standbys*: they
//! forward requests, and replace a lost replica. Nodes that are down or leaving do not count, so
//! replacing one changes nothing. A node that goes down never brings primaries together.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::databases::Databases;
use crate::node::NodeId;
use crate::placement::Placement;

/// A database is busy from this many writing transactions across groups a second, in two samples in a row.
pub const BUSY_PER_S_MIN: u64 = 200;
/// It stays busy for a day, because queues have quiet hours.
const BUSY_MS: u64 = 24 * 3600 * 1000;

/// The two ways to put standbys to use.
pub const STANDBY_CURE: &str = "To use all nodes, keep that database on one of them with \
    velodrome cluster colocate DATABASE, or accept slower transactions with velodrome cluster primaries spread.";

/// The part of the cluster state that decides this.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Growth {
    pub(crate) is_together: bool,
    pub(crate) busy: Databases,
}

/// A node that could have replicas.
pub(crate) struct Candidate<'a> {
    pub(crate) node: NodeId,
    pub(crate) is_down: bool,
    pub(crate) zone: Option<&'a String>,
}

/// Keeps the `count` candidates that get the replicas: those that are up and have them already, and
/// then those of further zones.
pub(crate) fn drop_standbys(candidates: &mut Vec<Candidate<'_>>, count: usize, before: &Placement) {
    let primary = before.sole_primary();
    for at in 0..count.min(candidates.len()) {
        let (chosen, others) = candidates.split_at_mut(at);
        others.sort_by_key(|it| {
            let adds_zone = chosen.iter().all(|other| other.zone != it.zone);
            let has_data = before.members().contains(&it.node);
            Reverse((!it.is_down, primary == Some(it.node), has_data, adds_zone))
        });
    }
    candidates.truncate(count);
}

/// Finds the busy databases, on the Raft leader.
#[derive(Debug, Default)]
pub struct BusyMeter {
    sampled_ms: u64,
    /// Each node's counts at the last sample.
    counts: BTreeMap<NodeId, Vec<u64>>,
    /// The databases that have reached the rate in that sample.
    frequent: Databases,
    /// When each was last found busy. A new leader assumes that this was just now.
    busy_ms: BTreeMap<u8, u64>,
}

impl BusyMeter {
    /// Takes each node's transactions across groups so far, by database. Returns the busy databases,
    /// which were `known` until now.
    pub fn sample(
        &mut self,
        now_ms: u64,
        counts: BTreeMap<NodeId, Vec<u64>>,
        known: Databases,
    ) -> Databases {
        let mut added = BTreeMap::<u8, u64>::new();
        for (now, before) in
            counts.iter().filter_map(|(node, it)| Some((it, self.counts.get(node)?)))
        {
            for (db, (now, before)) in (0..=u8::MAX).zip(now.iter().zip(before)) {
                let sum = added.entry(db).or_default();
                *sum = sum.saturating_add(now.saturating_sub(*before));
            }
        }
        added.retain(|_, count| *count > BUSY_PER_S_MIN * (now_ms - self.sampled_ms) / 1000);
        let sustained = added.keys().filter(|db| self.frequent.contains(**db));
        self.busy_ms.extend(sustained.map(|db| (*db, now_ms)));
        known.iter().for_each(|db| _ = self.busy_ms.entry(db).or_insert(now_ms));
        self.busy_ms.retain(|_, at_ms| now_ms < *at_ms + BUSY_MS);
        (self.sampled_ms, self.counts, self.frequent) =
            (now_ms, counts, added.into_keys().collect());
        self.busy_ms.keys().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sustained_rate_is_busy_for_a_day_and_a_burst_is_not() {
        let (mut meter, mut busy) = (BusyMeter::default(), Databases::default());
        let mut sample = |now_ms, counts: [u64; 3]| {
            busy = meter.sample(now_ms, [(NodeId(1), counts.to_vec())].into(), busy);
            busy.to_string()
        };
        assert_eq!(sample(1000, [9000, 0, 0]), "");
        assert_eq!(sample(2000, [9100, 300, 5000]), "");
        assert_eq!(sample(3000, [9200, 600, 5000]), "1");
        assert_eq!(sample(BUSY_MS, [0, 0, 0]), "1");
        assert_eq!(sample(BUSY_MS + 3000, [0, 0, 0]), "");
    }
}
