//! Measures how far the replicas are behind a shard's primaries.

use std::collections::{BTreeMap, VecDeque};

use smallvec::SmallVec;
use velodrome_ids::LogId;
use velodrome_ring::replication::{Member, Replica, Version};
use velodrome_ring::vitals::Lag;

use crate::mail::replication::Change;

/// The samples that are kept for one replica. Beyond that, every other one is dropped.
const SAMPLES_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct LagMeter {
    /// By log and replica: sampled positions that it lacks, with their moments, oldest first.
    lacking: BTreeMap<(LogId, Member), VecDeque<(Version, Moment)>>,
    /// The sum over all logs of the slowest replica's lag.
    entries: u64,
    by_replica: BTreeMap<Member, Lag>,
}

/// A time, and the node's replication offset then.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    pub(crate) ms: u64,
    pub(crate) offset: u64,
}

/// A primary's position in a log, and those of its replicas.
pub(crate) struct LogProgress {
    latest: Version,
    replicas: SmallVec<ReplicaProgress, 2>,
}

struct ReplicaProgress {
    member: Member,
    /// The entries that it lacks; `None` until it has joined the primary's epoch.
    entries: Option<u64>,
    is_resynchronising: bool,
}

impl LagMeter {
    /// Takes the progress of all logs. An age is short by at most the interval between two calls.
    pub(crate) fn sample(&mut self, now: Moment, logs: impl Iterator<Item = (LogId, LogProgress)>) {
        let mut before = std::mem::take(self).lacking;
        for (log, LogProgress { latest, replicas }) in logs {
            self.entries += replicas.iter().filter_map(|it| it.entries).max().unwrap_or(0);
            for ReplicaProgress { member, entries, is_resynchronising } in replicas {
                let mut lag =
                    Lag { entries: entries.unwrap_or(0), is_resynchronising, ..Lag::default() };
                if entries != Some(0) {
                    let mut samples = before.remove(&(log, member)).unwrap_or_default();
                    samples.retain(|(at, _)| entries.is_none_or(|it| at.0 + it > latest.0));
                    if samples.len() == SAMPLES_MAX {
                        samples = samples.into_iter().step_by(2).collect();
                    }
                    if samples.back().is_none_or(|(at, _)| *at != latest) {
                        samples.push_back((latest, now));
                    }
                    let (_, oldest) = samples[0];
                    lag.age_ms = now.ms.saturating_sub(oldest.ms);
                    lag.offset = now.offset.saturating_sub(oldest.offset);
                    self.lacking.insert((log, member), samples);
                }
                self.by_replica.entry(member).and_modify(|it| *it = it.plus(lag)).or_insert(lag);
            }
        }
    }

    pub(crate) fn by_replica(&self) -> &BTreeMap<Member, Lag> {
        &self.by_replica
    }

    pub(crate) fn entries(&self) -> u64 {
        self.entries
    }

    /// The age of the oldest entry that any replica lacks.
    pub(crate) fn age_ms(&self) -> u64 {
        self.by_replica.values().map(|lag| lag.age_ms).max().unwrap_or(0)
    }
}

impl LogProgress {
    /// `None` on a follower.
    pub(crate) fn of(replica: &Replica<Change>) -> Option<Self> {
        let replicas = replica.lags().map(|(member, entries)| ReplicaProgress {
            member,
            entries,
            is_resynchronising: replica.resynchronises(member),
        });
        replica
            .is_primary()
            .then(|| Self { latest: replica.position(), replicas: replicas.collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The age after each sample, at ten samples and a hundred entries a second.
    fn ages_ms(lags: impl Iterator<Item = Option<u64>>) -> Vec<u64> {
        let mut meter = LagMeter::default();
        let sample = |(tick, entries): (u64, _)| {
            let replica =
                ReplicaProgress { member: Member::default(), entries, is_resynchronising: false };
            let latest = Version::new(1, tick * 10);
            let replicas = [replica].into_iter().collect();
            meter.sample(
                Moment { ms: tick * 100, offset: 0 },
                [(LogId::SHARED, LogProgress { latest, replicas })].into_iter(),
            );
            meter.age_ms()
        };
        (1000..).zip(lags).map(sample).collect()
    }

    #[test]
    fn the_age_is_that_of_the_oldest_entry_that_is_missing() {
        let lags = [None, None, Some(5), Some(15), Some(25), Some(15), Some(0)];
        assert_eq!(ages_ms(lags.into_iter()), [0, 100, 0, 100, 200, 100, 0]);
    }

    #[test]
    fn a_replica_that_stays_behind_never_seems_to_be_in_sync() {
        let ages_ms = ages_ms(std::iter::repeat_n(Some(1200), 1000));
        assert!(ages_ms[200..].iter().all(|it| (10_000..=12_000).contains(it)), "{ages_ms:?}");
    }
}
