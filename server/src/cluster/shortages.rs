//! Tracks memory shortages on replicas, in both of a shard's roles: replica and primary.

use velodrome_ids::ShardId;
use velodrome_ring::replication::QUIET_BEAT_MS;
use velodrome_ring::vitals::{Lag, SyncState};

use crate::limits::LINK_HEARTBEAT_MS;

/// How long a report is valid. It is repeated with every acknowledgement.
const REPORT_MS: u64 = 3 * QUIET_BEAT_MS;

/// A replica's lag is known to within this time: two ticks of an idle shard.
const LAG_ERROR_MS: u64 = 2 * LINK_HEARTBEAT_MS;

/// Reports of memory shortage that a shard has sent and received.
#[derive(Debug, Default)]
pub(crate) struct Shortages {
    /// The primaries to which this shard has reported its shortage.
    notified: Vec<ShardId>,
    /// The replicas that have reported a shortage.
    reported: Vec<Report>,
    /// How far this primary shrinks for each of them.
    targets: Vec<Target>,
    /// The size of this replica's items from which its overdraft counts.
    pub(crate) overdraft_from_bytes: u64,
    pub(crate) warning: DeclineWarning,
}

/// The size at which a primary has freed what a replica lacked. The replica repeats its report until
/// it has applied that, and only a later one can lower the target.
#[derive(Clone, Copy, Debug)]
struct Target {
    address: ShardId,
    stored_bytes: u64,
    /// What the replica lacked, for as long as it reports nothing else.
    unchanged_bytes: Option<u64>,
    reached_ms: Option<u64>,
    until_ms: u64,
}

/// An uninterrupted shortage of the replica at `address`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Report {
    pub(crate) address: ShardId,
    pub(crate) since_ms: u64,
    until_ms: u64,
}

impl Shortages {
    /// Records that this shard has reported its shortage to the primary at `address`.
    pub(crate) fn notify(&mut self, address: ShardId) {
        if !self.notified.contains(&address) {
            self.notified.push(address);
        }
    }

    /// Whether this replica has an outstanding memory shortage report with any primary.
    pub(crate) fn has_notified(&self) -> bool {
        !self.notified.is_empty()
    }

    /// Clears this replica's memory shortage. Returns the addresses of the primaries that must be
    /// notified.
    pub(crate) fn end(&mut self) -> Vec<ShardId> {
        std::mem::take(&mut self.notified)
    }

    /// Records what the replica at `address` lacks, and returns how much of that a primary with
    /// `stored_bytes` has yet to free. The report expires after `REPORT_MS`.
    pub(crate) fn receive(
        &mut self,
        now_ms: u64,
        (address, lacking_bytes): (ShardId, u64),
        stored_bytes: u64,
        lag: impl FnOnce() -> Lag,
    ) -> u64 {
        let earlier = self.reports(now_ms).find(|it| it.address == address);
        self.reported.retain(|it| it.address != address && now_ms < it.until_ms);
        self.targets.retain(|it| now_ms < it.until_ms);
        if lacking_bytes == 0 {
            return 0;
        }
        let until_ms = now_ms + REPORT_MS;
        let next = Target {
            address,
            stored_bytes: stored_bytes.saturating_sub(lacking_bytes),
            unchanged_bytes: Some(lacking_bytes),
            reached_ms: None,
            until_ms,
        };
        let mut target =
            self.targets.extract_if(.., |it| it.address == address).next().unwrap_or(next);
        let mut is_behind = false;
        target.unchanged_bytes.take_if(|it| *it != lacking_bytes);
        if let Some(waited_ms) =
            target.reached_ms.and_then(|it| now_ms.checked_sub(it + LAG_ERROR_MS))
        {
            let lag = lag();
            is_behind = lag.state() == SyncState::Lagging;
            let has_applied = target.unchanged_bytes.is_none()
                && (lag.is_resynchronising || lag.age_ms <= waited_ms);
            // A resynchronisation stays at a range that does not fit until that has shrunk.
            if has_applied || lag.is_resynchronising && waited_ms >= REPORT_MS {
                target = next;
            }
        }
        let excess_bytes = stored_bytes.saturating_sub(target.stored_bytes).min(lacking_bytes);
        target.reached_ms = target.reached_ms.or((excess_bytes == 0).then_some(now_ms));
        self.targets.push(Target { until_ms, ..target });
        if excess_bytes > 0 || !is_behind {
            let since_ms = earlier.map_or(now_ms, |it| it.since_ms);
            self.reported.push(Report { address, since_ms, until_ms });
        }
        excess_bytes
    }

    /// The replicas that are short of memory.
    #[inline]
    pub(crate) fn reports(&self, now_ms: u64) -> impl Iterator<Item = Report> {
        self.reported.iter().copied().filter(move |it| now_ms < it.until_ms)
    }
}

/// The warning about declined writes, which is logged once a minute at most.
#[derive(Debug, Default)]
pub(crate) struct DeclineWarning {
    next_ms: u64,
}

impl DeclineWarning {
    pub(crate) fn warn(&mut self, now_ms: u64) {
        if now_ms >= self.next_ms {
            self.next_ms = now_ms + 60_000;
            tracing::warn!(
                "this replica has too little memory for a key of its primary, and stays out of sync \
                 until it fits: raise --max-memory, or delete keys"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is left of 1000 bytes after ten seconds of reports, and whether writes are stopped then.
    /// `report` gives the lacking bytes and the lag at a time.
    fn shrink(report: impl Fn(u64) -> (u64, u64)) -> (u64, bool) {
        let mut shortages = Shortages::default();
        let mut stored_bytes = 1000;
        for now_ms in (0..10_000).step_by(100) {
            let (bytes, age_ms) = report(now_ms);
            let lag = || Lag { age_ms, ..Lag::default() };
            stored_bytes -= shortages.receive(now_ms, (ShardId::new(7), bytes), stored_bytes, lag);
        }
        (stored_bytes, shortages.reports(10_000).next().is_some())
    }

    #[test]
    fn a_replica_that_is_behind_gets_its_shortage_freed_once() {
        assert_eq!(shrink(|now_ms| (100, now_ms)), (900, false));
        assert_eq!(shrink(|now_ms| (100 + now_ms % 7, 12_000)), (900, false));
    }

    #[test]
    fn a_replica_in_sync_gets_more_only_if_that_has_had_an_effect() {
        assert_eq!(shrink(|_| (100, 0)), (900, true));
        assert_eq!(shrink(|now_ms| (if now_ms == 0 { 100 } else { 30 }, 0)), (870, true));
    }
}
