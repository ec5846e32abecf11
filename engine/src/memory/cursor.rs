//! A walk over all records that goes on across steps, while segments change in between.

use crate::memory::segments::{Address, Segments};

/// The position of a walk. It misses records that are written behind it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RecordCursor {
    segment: u32,
    /// Serial of the segment, to notice if it was freed since the last step.
    serial: u64,
    /// Offset of the next record in bytes.
    offset: usize,
}

impl RecordCursor {
    /// The number of its segment and its offset there; `None` at the end.
    pub(crate) fn position(&self, segments: &Segments) -> Option<(u32, usize)> {
        ((self.segment as usize) < segments.count()).then_some((self.segment, self.offset))
    }

    /// Passes one record, or the end of a segment. Returns the record if it is live.
    pub(crate) fn advance(&mut self, segments: &Segments) -> Option<Address> {
        let serial = segments.segment(self.segment).serial;
        let is_resumed = self.offset == 0 || serial == self.serial;
        let next = is_resumed.then(|| segments.records(self.segment, self.offset).next());
        let Some((at, record)) = next.flatten() else {
            self.skip_segments(1);
            return None;
        };
        // The record may grow into its slack before the next step.
        self.serial = serial;
        self.offset += segments.len_with_slack(at);
        (!record.shape().is_dead()).then_some(at)
    }

    pub(crate) fn skip_segments(&mut self, count: u32) {
        *self = Self { segment: self.segment + count, ..Self::default() };
    }
}
