//! What idle shards would answer to INFO.
//!
//! Many clients send INFO when they connect, and each would wake every shard. So a shard leaves its
//! answer here, and it is withdrawn as soon as any thread uses the shard's store again.

use std::sync::{Mutex, MutexGuard, PoisonError};

use crossbeam_utils::CachePadded;

use crate::limits::TICK_MS;

/// The report of each shard that has been idle since it was last asked.
pub(crate) struct IdleReports(Vec<CachePadded<Mutex<Option<Report>>>>);

struct Report {
    text: String,
    /// Rates change with time alone, so a report expires.
    expires_at_ms: u64,
}

impl IdleReports {
    pub(super) fn new(shards: usize) -> Self {
        Self((0..shards).map(|_| CachePadded::default()).collect())
    }

    /// Leaves the report of a shard that has just published its metrics.
    pub(super) fn leave(&self, shard: u16, text: String, now_ms: u64) {
        *self.lock(shard) = Some(Report { text, expires_at_ms: now_ms + TICK_MS });
    }

    /// A shard's report, if it and the shard's published metrics are still current.
    pub(crate) fn of(&self, shard: u16, now_ms: u64) -> Option<String> {
        let report = self.lock(shard);
        report.as_ref().filter(|it| now_ms < it.expires_at_ms).map(|it| it.text.clone())
    }

    #[cold]
    pub(super) fn withdraw(&self, shard: u16) {
        *self.lock(shard) = None;
    }

    fn lock(&self, shard: u16) -> MutexGuard<'_, Option<Report>> {
        self.0[usize::from(shard)].lock().unwrap_or_else(PoisonError::into_inner)
    }
}
