//! Tracks memory shortages on replicas, in both of a shard's roles: replica and primary.

use velodrome_ring::replication::QUIET_BEAT_MS;

/// How long a report is valid. It is repeated with every acknowledgement.
const REPORT_MS: u64 = 3 * QUIET_BEAT_MS;

/// Reports of memory shortage that a shard has sent and received.
#[derive(Debug, Default)]
pub(crate) struct Shortages {
    /// The primaries to which this shard has reported its shortage.
    notified: Vec<u16>,
    /// The replicas that have reported a shortage.
    reported: Vec<Report>,
    pub(crate) warning: DeclineWarning,
}

/// An uninterrupted shortage of the replica at `address`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Report {
    pub(crate) address: u16,
    pub(crate) since_ms: u64,
    until_ms: u64,
}

impl Shortages {
    /// Records that this shard has reported its shortage to the primary at `address`.
    pub(crate) fn notify(&mut self, address: u16) {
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
    pub(crate) fn end(&mut self) -> Vec<u16> {
        std::mem::take(&mut self.notified)
    }

    /// Records whether the replica at `address` is short of memory. The report expires after
    /// `REPORT_MS`.
    pub(crate) fn receive(&mut self, address: u16, is_short: bool, now_ms: u64) {
        let earlier = self.reports(now_ms).find(|it| it.address == address);
        self.reported.retain(|it| it.address != address && now_ms < it.until_ms);
        if is_short {
            let since_ms = earlier.map_or(now_ms, |it| it.since_ms);
            self.reported.push(Report { address, since_ms, until_ms: now_ms + REPORT_MS });
        }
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
