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
    /// The entries of all logs that no quorum has yet, and the age of the oldest.
    entries: u64,
    age_ms: u64,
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
    /// The entries that no quorum has yet.
    unconfirmed: u64,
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
        for (log, LogProgress { latest, unconfirmed, replicas }) in logs {
            self.entries += unconfirmed;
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
                // No write waits for a replica that is further behind than the quorum.
                if entries.is_some_and(|it| it <= unconfirmed) {
                    self.age_ms = self.age_ms.max(lag.age_ms);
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

    pub(crate) fn age_ms(&self) -> u64 {
        self.age_ms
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
        let latest = replica.position();
        // A primary takes no writes until a quorum has joined its epoch.
        let unconfirmed = replica.commit_index().map_or(0, |it| latest.seq().saturating_sub(it));
        replica.is_primary().then(|| Self { latest, unconfirmed, replicas: replicas.collect() })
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
                [(LogId::SHARED, LogProgress { latest, unconfirmed: 0, replicas })].into_iter(),
            );
            meter.by_replica()[&Member::default()].age_ms
        };
        (1000..).zip(lags).map(sample).collect()
    }

    #[test]
    fn the_age_is_that_of_the_oldest_entry_that_is_missing() {
        let lags = [None, None, Some(5), Some(15), Some(25), Some(15), Some(0)];
        assert_eq!(ages_ms(lags.into_iter()), [0, 100, 0, 100, 200, 100, 0]);
    }

    #[test]
    fn the_delay_of_writes_is_that_of_the_quorum() {
        let mut meter = LagMeter::default();
        let sample = |(second, unconfirmed): (u64, u64)| {
            let lags = [(1, Some(unconfirmed)), (2, Some(50)), (3, None)];
            let replicas = lags.into_iter().map(|(incarnation, entries)| ReplicaProgress {
                member: Member { incarnation, ..Member::default() },
                entries,
                is_resynchronising: false,
            });
            let latest = Version::new(1, 100);
            let progress = LogProgress { latest, unconfirmed, replicas: replicas.collect() };
            meter.sample(
                Moment { ms: second * 1000, offset: 0 },
                [(LogId::SHARED, progress)].into_iter(),
            );
            (meter.entries(), meter.age_ms())
        };
        let delays: Vec<_> = (1..).zip([0, 0, 3, 3, 0]).map(sample).collect();
        assert_eq!(delays, [(0, 0), (0, 0), (3, 0), (3, 1000), (0, 0)]);
    }

    #[test]
    fn a_replica_that_stays_behind_never_seems_to_be_in_sync() {
        let ages_ms = ages_ms(std::iter::repeat_n(Some(1200), 1000));
        assert!(ages_ms[200..].iter().all(|it| (10_000..=12_000).contains(it)), "{ages_ms:?}");
    }
}
