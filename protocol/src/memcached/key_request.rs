//! Single-key requests and their replies, independent of which memcached protocol carried them.

use core::num::NonZeroU64;

use super::{ReplyFormat, binary, meta, text};
use crate::resp::Args;

/// A request on a single key.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct KeyRequest<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The operation on its item.
    pub operation: Operation<'a>,
    pub(super) style: ReplyStyle<'a>,
}

/// How to encode the reply.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum ReplyStyle<'a> {
    /// The text protocol. `is_last` marks the final key of a multi-key get.
    Text { with_cas: bool, is_last: bool },
    /// The meta protocol. The reply has the fields that `flags` request, in their order.
    Meta { flags: Args<'a>, quiet: bool, encoded_key: bool },
    /// The binary protocol.
    Binary { opcode: u8, opaque: u32 },
}

/// An operation on an item.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Operation<'a> {
    /// Read it.
    Get(Get),
    /// Update only its TTL.
    Touch(Expiry),
    /// Write it.
    Store(Storage<'a>),
    /// Remove it or mark it as stale.
    Delete(Delete),
    /// Increment or decrement its value.
    Arithmetic(Arithmetic),
    /// `me`: describe it.
    Describe,
    /// Remove it because its new value is too large, so that readers do not get the outdated one.
    DeleteOversized,
}

/// Reads an item.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Get {
    /// The new expiry, for get-and-touch.
    pub expiry: Option<Expiry>,
    /// On a miss, create an empty item with this expiry for the client to fill (meta flag `N`).
    pub vivify: Option<Expiry>,
    /// If fewer seconds than this remain, let one client recache the item (meta flag `R`).
    pub recache_s: Option<i64>,
    /// Report whether and when the item was last accessed (meta flags `h` and `l`).
    pub wants_access_info: bool,
    /// Do not count this as an access (meta flag `u`).
    pub no_lru_bump: bool,
    /// This is a meta command, whose reply reports whether the item is stale.
    pub reports_stale: bool,
    /// Omit the value if its CAS token equals this one, because the client already has it.
    pub known_cas: Option<u64>,
}

impl Get {
    /// Whether a hit on an item that is not stale is an ordinary read.
    #[inline]
    #[must_use]
    pub fn is_plain(&self) -> bool {
        self.expiry.is_none()
            && self.recache_s.is_none()
            && !self.wants_access_info
            && !self.no_lru_bump
    }
}

/// Writes an item.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Storage<'a> {
    /// The storage mode.
    pub mode: Mode,
    /// The new value, or the bytes to append or prepend.
    pub value: &'a [u8],
    /// Opaque flags, stored and returned with the value.
    pub client_flags: u32,
    /// When the item expires.
    pub expiry: Expiry,
    /// The item must have this version.
    pub cas: Option<u64>,
    /// If `cas` is older than the item's version, store the value anyway and mark it stale.
    pub stale_if_outdated: bool,
    /// Append and prepend create a missing item.
    pub creates: bool,
}

/// The storage mode of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// Store unconditionally.
    #[default]
    Set,
    /// Store only if the key does not exist.
    Add,
    /// Store only if the key exists.
    Replace,
    /// Append to the existing value.
    Append,
    /// Prepend to the existing value.
    Prepend,
}

/// Removes an item.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Delete {
    /// The item must have this version.
    pub cas: Option<u64>,
    /// Mark the item stale instead of removing it.
    pub invalidate: bool,
    /// The new expiry of an item that is marked stale.
    pub expiry: Option<Expiry>,
    /// Remove the value but keep the item.
    pub remove_value: bool,
}

/// Increments or decrements a counter.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Arithmetic {
    /// Decrement instead of incrementing.
    pub decrement: bool,
    /// The amount.
    pub delta: u64,
    /// The item must have this version.
    pub cas: Option<u64>,
    /// On a miss, create the item with this value and expiry.
    pub initial: Option<(u64, Expiry)>,
    /// The new expiry.
    pub expiry: Option<Expiry>,
}

/// memcached's `exptime`: 0 never expires, a negative value expires immediately, up to 30 days is a
/// TTL in seconds, and anything larger is a Unix time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Expiry(pub i64);

impl Expiry {
    const RELATIVE_MAX_S: i64 = 30 * 24 * 60 * 60;

    /// The expiry time in Unix milliseconds, or `None` if the item never expires.
    #[must_use]
    pub fn expires_at_ms(self, now_ms: u64) -> Option<NonZeroU64> {
        let expires_at_ms = match self.0 {
            0 => return None,
            ..0 => 1,
            s @ 1..=Self::RELATIVE_MAX_S => now_ms + s as u64 * 1000,
            at_s => (at_s as u64).saturating_mul(1000),
        };
        NonZeroU64::new(expires_at_ms)
    }
}

/// Why an operation was not performed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// There is no such key.
    Missing,
    /// The storage mode's condition was not met.
    NotStored,
    /// The CAS token does not match.
    CasMismatch,
    /// The value is not numeric.
    NotANumber,
}

/// The item metadata that a reply may include.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ItemInfo {
    /// The CAS token.
    pub version: u64,
    /// The opaque flags stored with the value.
    pub client_flags: u32,
    /// Length of the value in bytes.
    pub value_len: usize,
    /// The expiry time in Unix milliseconds.
    pub expires_at_ms: Option<NonZeroU64>,
    /// The current time.
    pub now_ms: u64,
    /// Seconds since the last access.
    pub idle_s: u64,
    /// The item has been read before.
    pub was_read: bool,
    /// The item is stale and should be recached (meta flag `X`).
    pub stale: bool,
    /// Another client has won the right to recache it (meta flag `Z`).
    pub win_taken: bool,
    /// This client has won the right to recache it (meta flag `W`).
    pub won: bool,
    /// This request created the item on a miss.
    pub created: bool,
    /// The counter's value after an increment or decrement.
    pub number: u64,
}

impl ItemInfo {
    /// The TTL in seconds, rounded up, or `None` if the item never expires.
    pub(super) fn ttl_s(&self) -> Option<u64> {
        let expires_at_ms = self.expires_at_ms?.get();
        Some(expires_at_ms.saturating_sub(self.now_ms).div_ceil(1000))
    }
}

impl KeyRequest<'_> {
    /// Encodes the reply to a successful request. `value` appends the item's value, and is called
    /// only if the reply includes it.
    #[inline]
    pub fn encode_success(
        &self,
        item: &ItemInfo,
        out: &mut Vec<u8>,
        value: impl FnOnce(&mut Vec<u8>),
    ) {
        match self.style {
            ReplyStyle::Text { with_cas, is_last } => {
                text::encode_success(self, with_cas, is_last, item, out, value)
            }
            ReplyStyle::Meta { .. } => meta::encode_success(self, item, out, value),
            ReplyStyle::Binary { opcode, opaque } => {
                binary::encode_success(
                    self,
                    ReplyFormat::Binary { opcode, opaque },
                    item,
                    out,
                    value,
                );
            }
        }
    }

    /// Encodes the reply to a miss or a failed condition.
    #[inline]
    pub fn encode_failure(&self, failure: Failure, out: &mut Vec<u8>) {
        match self.style {
            ReplyStyle::Text { is_last, .. } => text::encode_failure(self, is_last, failure, out),
            ReplyStyle::Meta { .. } => meta::encode_failure(self, failure, out),
            ReplyStyle::Binary { opcode, opaque } => {
                binary::encode_failure(self, ReplyFormat::Binary { opcode, opaque }, failure, out);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiries_are_relative_up_to_thirty_days() {
        let now_ms = 1_800_000_000_500;
        let expires_at_ms = |s| Expiry(s).expires_at_ms(now_ms).map(NonZeroU64::get);
        assert_eq!(expires_at_ms(0), None);
        assert_eq!(expires_at_ms(-1), Some(1));
        assert_eq!(expires_at_ms(10), Some(now_ms + 10_000));
        assert_eq!(expires_at_ms(2_592_000), Some(now_ms + 2_592_000_000));
        assert_eq!(expires_at_ms(2_592_001), Some(2_592_001_000));
        assert_eq!(expires_at_ms(i64::MAX), Some(u64::MAX));
    }
}
