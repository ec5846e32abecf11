//! The time and the memory that one command may take.
//!
//! Work is counted in estimated nanoseconds. Scanning or copying a byte counts as one.

use crate::limits::{JSON_LINEAR_NS_MAX, JSON_WORK_NS_MAX, PACKED_STEP_BYTES};
use crate::types::Pace;
use crate::{Budget, Failure};

/// What a visit to a value costs beside its bytes.
const VISIT_NS: usize = 32;
/// What a sort costs for each comparison.
const SORT_NS: usize = 16;
/// What a change costs for each match, beside the visits.
const CHANGE_NS: usize = 200;
const CHANGE_BYTES: usize = 64;
/// It keeps a closing bracket or a CRLF from moving a large buffer.
const SLACK_BYTES: usize = 64;

/// Counts the work of a command. It pauses after each step, and ends a command that takes too long.
#[derive(Debug)]
pub(crate) struct Meter {
    pace: Pace,
    left_ns: usize,
    /// For matches and replies.
    pub(super) budget: Budget,
}

/// A command has done all the work that its [`Meter`] allows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TooMuchWork;

impl Meter {
    /// A meter for a command that needs a few passes over `linear_len` bytes in any case.
    pub(crate) fn new(linear_len: usize, budget: Budget) -> Self {
        let left_ns = (linear_len * JSON_LINEAR_NS_MAX).max(JSON_WORK_NS_MAX);
        Self { pace: Pace::default(), left_ns, budget }
    }

    /// Counts work that is done without a pause.
    #[inline(always)]
    pub(super) fn advance(
        &mut self,
        ns: usize,
    ) -> impl Future<Output = Result<(), TooMuchWork>> + use<> {
        #[cfg(test)]
        super::tests::count_work(ns + VISIT_NS);
        self.count(ns + VISIT_NS)
    }

    /// Counts work on a value that scans none of it.
    #[inline]
    pub(super) fn visit(&mut self) -> impl Future<Output = Result<(), TooMuchWork>> + use<> {
        self.advance(0)
    }

    /// Counts a sort in advance. It pauses by itself.
    pub(super) async fn count_sort(&mut self, len: usize) -> Result<(), TooMuchWork> {
        self.count(len * (len | 1).ilog2() as usize * SORT_NS).await
    }

    /// The same for sorting and changing so many matches.
    pub(super) async fn count_changes(&mut self, matches: usize) -> Result<(), Failure> {
        self.budget.charge(matches * CHANGE_BYTES)?;
        self.count(matches * CHANGE_NS).await?;
        Ok(self.count_sort(matches).await?)
    }

    /// Appends `bytes` to `out` in steps.
    #[inline]
    pub(super) async fn copy(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        self.reserve(out, bytes.len() + SLACK_BYTES).await;
        for step in bytes.chunks(PACKED_STEP_BYTES) {
            out.extend_from_slice(step);
            self.count_copy(step.len()).await;
        }
    }

    /// Makes room for more items. A large buffer moves in steps.
    #[inline]
    pub(super) async fn reserve<T: Copy>(&mut self, items: &mut Vec<T>, more: usize) {
        if items.capacity() - items.len() >= more || size_of_val(&items[..]) <= PACKED_STEP_BYTES {
            return items.reserve(more);
        }
        let old = std::mem::replace(items, Vec::with_capacity(2 * items.len() + more));
        for step in old.chunks(PACKED_STEP_BYTES / size_of::<T>()) {
            items.extend_from_slice(step);
            self.count_copy(size_of_val(step)).await;
        }
    }

    /// Counts bytes that were written. If that was too much, the next scan fails.
    #[inline]
    pub(super) async fn count_copy(&mut self, len: usize) {
        let _ = self.advance(len).await;
    }

    /// The work since the last pause.
    pub(super) fn step_ns(&self) -> usize {
        self.pace.step_bytes()
    }

    #[inline(always)]
    fn count(&mut self, ns: usize) -> impl Future<Output = Result<(), TooMuchWork>> + use<> {
        self.left_ns = self.left_ns.saturating_sub(ns);
        self.pace.advance_with(ns, if self.left_ns > 0 { Ok(()) } else { Err(TooMuchWork) })
    }
}

impl From<TooMuchWork> for Failure {
    #[cold]
    fn from(_: TooMuchWork) -> Self {
        "ERR the path visits the document too many times: use fewer nested filters, unions or '..', \
         or a smaller document"
            .into()
    }
}
