//! *Job data* is what job queues are made of: collections and counters without a TTL. The `Dataset` counts
//! it, so that eviction can spare it (`eviction/spared.rs`).
//!
//! Only records with a tag can be job data, so one test of the shape is all that a plain string costs.

use velodrome_collections::Kind;

use crate::memory::{Meta, Record};
use crate::tag::COUNTER_TAG;

/// Whether an item with this tag is job data while it has no TTL.
#[inline]
#[must_use]
pub fn is_job_tag(tag: u8) -> bool {
    Kind::is_collection_tag(tag) || tag == COUNTER_TAG
}

impl Meta {
    #[inline]
    pub(crate) fn is_job_data(&self) -> bool {
        self.expires_at_ms.is_none() && is_job_tag(self.tag)
    }
}

impl Record<'_> {
    #[inline]
    pub(crate) fn is_job_data(self) -> bool {
        is_job_tag(self.tag()) && self.expires_at_ms().is_none()
    }
}
