//! What one shard does for transactions: batches in progress, and work that waits for held slots.

use crate::mail::argument_buffer::ArgumentBuffer;
use crate::mail::batch::{LockRequest, Request, TransactionBatch, TransactionId};
use crate::mail::key_filter::KeyFilter;

/// Work that waits for held slots.
#[derive(Debug)]
pub(crate) enum Work {
    Request { from: u16, request: Request, args: ArgumentBuffer },
    Enter { from: u16, enter: LockRequest },
}

impl Work {
    /// Which keys of its slots it needs, if not all.
    pub(crate) fn filter(&self) -> Option<&KeyFilter> {
        match self {
            Self::Enter { enter, .. } => enter.filter.as_deref(),
            Self::Request { .. } => None,
        }
    }
}

/// A batch in progress, which runs a few pieces per turn.
#[derive(Debug)]
pub(crate) struct Running {
    pub(crate) from: u16,
    pub(crate) transaction: TransactionId,
    pub(crate) batch: TransactionBatch,
    pub(crate) next: usize,
    pub(crate) keep: bool,
    /// Since when it has waited.
    pub(crate) since_ns: u64,
    /// Bytes of its answers so far, with the large values that are copied to another node.
    pub(crate) answered_bytes: usize,
}

impl Running {
    /// The shard that sent the batch.
    pub(crate) fn from(&self) -> u16 {
        self.from
    }

    /// Whether some of it has run.
    pub(crate) fn has_begun(&self) -> bool {
        self.next > 0
    }

    /// Whether it has begun, and is the last of its transaction.
    pub(crate) fn ends_alone(&self) -> bool {
        self.has_begun() && !self.keep
    }
}
