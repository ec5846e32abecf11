//! The changes that a command makes to a document.

use std::ops::Range;

use velodrome_collections::steps::sort_by;
use velodrome_engine::Splices;

use super::meter::Meter;
use super::node::Node;
use crate::limits::PACKED_STEP_BYTES;
use crate::memos::{ArraySpan, Memo};
use crate::types::{Outcome, Request};
use crate::{Budget, Failure, TOO_LONG};

/// Splices, in ascending order, whose growth is checked before they take memory.
#[derive(Debug)]
pub(super) struct Edits {
    splices: Splices,
    grown: usize,
    value_len_max: usize,
    budget: Budget,
    /// The array that changes, if it is the only match and has been counted: before the change, and then after it.
    pub(super) array: Option<ArraySpan>,
}

impl Edits {
    pub(super) fn new(request: &Request<'_>) -> Self {
        let Request { value_len_max, budget, .. } = *request;
        Self { splices: Splices::default(), grown: 0, value_len_max, budget, array: None }
    }

    /// Makes room for so many changes of about `len` bytes, so that their buffer need not move.
    pub(super) fn expect(&mut self, count: usize, len: usize) {
        self.splices.reserve(count, (count * len).min(self.value_len_max));
    }

    pub(super) async fn replace(
        &mut self,
        mut range: Range<usize>,
        bytes: &[u8],
        meter: &mut Meter,
    ) -> Result<(), Failure> {
        let growth = bytes.len().saturating_sub(range.len());
        self.grown += growth;
        if self.grown > self.value_len_max {
            return Err(TOO_LONG.into());
        }
        // Only repetition multiplies data, so the longest piece is free.
        self.budget.check(self.grown - growth)?;
        self.splices.reserve(bytes.len() / PACKED_STEP_BYTES + 2, bytes.len());
        for step in bytes.chunks(PACKED_STEP_BYTES) {
            self.splices.push(range.clone(), step);
            range.start = range.end;
            meter.count_copy(step.len()).await;
        }
        if bytes.is_empty() {
            self.remove(range);
        }
        Ok(())
    }

    pub(super) async fn insert(
        &mut self,
        at: usize,
        pieces: &[&[u8]],
        meter: &mut Meter,
    ) -> Result<(), Failure> {
        for piece in pieces {
            self.replace(at..at, piece, meter).await?;
        }
        Ok(())
    }

    pub(super) fn remove(&mut self, range: Range<usize>) {
        self.splices.push(range, b"");
    }

    /// Removes adjacent children of a container, with one of the commas around them.
    pub(super) fn remove_children(&mut self, text: &[u8], Range { start, end }: Range<usize>) {
        self.remove(match (text[start - 1], text[end]) {
            (_, b',') => start..end + 1,
            (b',', _) => start - 1..end,
            _ => start..end,
        });
    }

    /// Replaces a value with a copy that earlier edits, which were charged, have made.
    pub(super) fn put_back(&mut self, range: Range<usize>, copy: &[u8]) {
        self.splices.push(range, copy);
    }

    /// Exchanges the splices so far for others, so that a copy of a value can be edited in between.
    pub(super) fn swap(&mut self, splices: Splices) -> Splices {
        std::mem::replace(&mut self.splices, splices)
    }

    pub(super) fn into_outcome(self) -> Outcome {
        match self.array {
            _ if self.splices.is_empty() => Outcome::Unchanged,
            Some(array) => Outcome::SpliceWithMemo(self.splices, Memo::Array(array)),
            None => Outcome::Splice(self.splices),
        }
    }
}

/// The matches that no other contains, each once and with its range, in document order.
pub(super) async fn outermost<'a>(
    mut matches: Vec<Node<'a>>,
    meter: &mut Meter,
) -> Result<Vec<(Node<'a>, Range<usize>)>, Failure> {
    meter.count_changes(matches.len()).await?;
    sort_by(&mut matches, |one, other| one.start().cmp(&other.start())).await;
    let (mut outermost, mut end) = (Vec::with_capacity(matches.len()), 0);
    for node in matches {
        meter.visit().await?;
        if node.start() >= end {
            let range = node.range(meter).await?;
            end = range.end;
            outermost.push((node, range));
        }
    }
    Ok(outermost)
}
