//! The time and the memory that one command may take.

use crate::limits::{JSON_WORK_BYTES_MIN, JSON_WORK_FACTOR_MAX, PACKED_STEP_BYTES};
use crate::types::Pace;
use crate::{Budget, Failure};

/// What a visit to a value costs beside its bytes.
const VISIT_BYTES: usize = 8;

/// Counts the work of a command. It pauses after each step, and ends a command that would scan its
/// document over and over.
#[derive(Debug)]
pub(crate) struct Meter {
    pace: Pace,
    work_left: usize,
    /// For matches and replies.
    pub(super) budget: Budget,
}

/// A command has done all the work that its [`Meter`] allows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TooMuchWork;

impl Meter {
    /// A meter for a command whose document and arguments have `len` bytes together.
    pub(crate) fn new(len: usize, budget: Budget) -> Self {
        let work_left = len.saturating_mul(JSON_WORK_FACTOR_MAX).max(JSON_WORK_BYTES_MIN);
        Self { pace: Pace::default(), work_left, budget }
    }

    /// Counts bytes that were scanned.
    #[inline(always)]
    pub(super) fn advance(
        &mut self,
        len: usize,
    ) -> impl Future<Output = Result<(), TooMuchWork>> + use<> {
        let work_left = self.work_left.checked_sub(len + VISIT_BYTES).ok_or(TooMuchWork);
        let counted = work_left.map(|work_left| self.work_left = work_left);
        self.pace.advance_with(len + VISIT_BYTES, counted)
    }

    /// Counts work on a value that scans none of it.
    #[inline]
    pub(super) fn visit(&mut self) -> impl Future<Output = Result<(), TooMuchWork>> + use<> {
        self.advance(0)
    }

    /// Appends `bytes` to `out` in steps.
    #[inline]
    pub(super) async fn copy(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        // The slack keeps a closing bracket or a CRLF from moving a large buffer.
        out.reserve(bytes.len() + VISIT_BYTES);
        for step in bytes.chunks(PACKED_STEP_BYTES) {
            out.extend_from_slice(step);
            self.count_copy(step.len()).await;
        }
    }

    /// Counts bytes that were written. Limits on memory bound them, so they only cause pauses.
    #[inline]
    pub(super) async fn count_copy(&mut self, len: usize) {
        self.pace.advance(len + VISIT_BYTES).await;
    }
}

impl From<TooMuchWork> for Failure {
    #[cold]
    fn from(_: TooMuchWork) -> Self {
        "ERR the path visits the document too many times: use fewer nested filters, unions or '..'"
            .into()
    }
}
