//! The memory that a transaction's results take, and the limit on it.
//!
//! The only limit is the result limit, so no client loses a reply because of what others do. Beyond
//! it, the reply to a command becomes an error after the command has run. If that happens in an
//! `EXEC` that writes, its connection is closed: the missing reply may have been the only copy of
//! what the transaction has removed.

use std::collections::BTreeSet;
use std::sync::Arc;

use velodrome_commands::{OverBudget, ResultLimit, ZeroCopyValue};
use velodrome_protocol::resp::Encoded;

/// A result of any size fits after this many bytes, so that any one key can be read.
const NEGLIGIBLE_BYTES: usize = 16 << 10;
/// A reply up to this length is no longer than the error that would replace it.
const SHORT_REPLY_BYTES_MAX: usize = 128;

/// The results of a transaction that have not been sent or consumed.
#[derive(Debug, Default)]
pub(crate) struct ReplySize {
    held: HeldBytes,
    /// The addresses of the large values. The same value costs nothing again.
    values: BTreeSet<usize>,
    /// What was held when the running script began. Its calls have a limit of their own.
    before_script: Option<HeldBytes>,
    is_incomplete: bool,
}

/// A [`ReplySize`] at some moment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HeldBytes {
    copied: usize,
    /// Large values and fetched items, which are shared with their store.
    shared: usize,
}

impl ReplySize {
    /// Adds the reply to a command, unless it must be replaced by an error.
    #[inline]
    pub(crate) fn add_reply(
        &mut self,
        bytes: &[u8],
        value: Option<&ZeroCopyValue>,
        limit: ResultLimit,
    ) -> Result<(), OverBudget> {
        if value.is_none() && self.held.copied + self.held.shared <= NEGLIGIBLE_BYTES {
            self.held.copied += bytes.len();
            return Ok(());
        }
        self.add_to_long_reply(bytes, value, limit)
    }

    #[inline(never)]
    fn add_to_long_reply(
        &mut self,
        bytes: &[u8],
        value: Option<&ZeroCopyValue>,
        limit: ResultLimit,
    ) -> Result<(), OverBudget> {
        let address = |large: &ZeroCopyValue| Arc::as_ptr(&large.value).addr();
        let value = value.filter(|large| !self.values.contains(&address(large)));
        let shared = value.map_or(0, |large| large.value.len());
        let before = self.limited_bytes();
        let len = bytes.len() + shared;
        if before > NEGLIGIBLE_BYTES
            && let Err(over) = limit.budget().check(before + len)
            // A participant refuses further reads itself once its step has reached the limit.
            && (len > SHORT_REPLY_BYTES_MAX || Encoded(bytes).is_error())
        {
            self.leave_out();
            return Err(over);
        }
        self.values.extend(value.map(address));
        self.held =
            HeldBytes { copied: self.held.copied + bytes.len(), shared: self.held.shared + shared };
        Ok(())
    }

    /// Adds the items that an operation has fetched. The first always fits.
    pub(super) fn add_items(&mut self, len: usize, limit: ResultLimit) -> Result<(), OverBudget> {
        if self.held.shared > 0 && len > 0 {
            limit.budget().check(self.held.shared + len)?;
        }
        self.held.shared += len;
        Ok(())
    }

    /// Adds a reply that the coordinator has written itself.
    pub(super) fn add_written(&mut self, len: usize) {
        self.held.copied += len;
    }

    /// Records that a reply was replaced by an error. A script receives that error like any other.
    pub(super) fn leave_out(&mut self) {
        self.is_incomplete |= self.before_script.is_none();
    }

    /// Whether the client's reply lacks a result.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    pub(crate) fn copied_bytes(&self) -> usize {
        self.held.copied
    }

    pub(super) fn held(&self) -> HeldBytes {
        self.held
    }

    /// Records that the results since `held` were consumed.
    pub(super) fn release_to(&mut self, held: HeldBytes) {
        self.held = held;
        if held.shared == 0 {
            self.values.clear();
        }
    }

    pub(super) fn begin_script(&mut self) {
        self.before_script = Some(self.held);
    }

    /// Records that the running script has consumed the results of a call.
    pub(super) fn end_script_call(&mut self) {
        self.release_to(self.before_script.expect("a script runs"));
    }

    pub(super) fn end_script(&mut self) {
        self.before_script = None;
    }

    fn limited_bytes(&self) -> usize {
        let HeldBytes { copied, shared } = self.before_script.unwrap_or_default();
        self.held.copied + self.held.shared - copied - shared
    }
}
