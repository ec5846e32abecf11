//! Writing a value.
//!
//! For a short value, `set` finds the key, checks the condition, reserves memory (`put`) and
//! applies the change (`Engine::write`). A long value may also be compressed or get its own
//! mapping. A value as long as the old one overwrites it in place and needs no reservation.

use core::num::NonZeroU64;
use std::sync::Arc;

use velodrome_collections::{Collection, FLAT_LEN_MAX, Kind};

use crate::dataset::new_item::{NewItem, Source};
use crate::effect::{Cause, Effects};
use crate::engine::Engine;
use crate::error::EngineError;
use crate::key::Key;
use crate::limits::{KEY_LEN_BYTES_MAX, SEGMENT_LEN_BYTES_MIN, SEGMENT_SHARE};
use crate::memory::{Address, INLINE_LEN_MAX, LargeRequest, LargeValue, Meta, is_value_of};
use crate::version::Version;

/// Keys and values up to this length are accepted with every segment length.
const SHORT_LEN_MAX: usize = SEGMENT_LEN_BYTES_MIN / SEGMENT_SHARE;

const _: () = assert!(SHORT_LEN_MAX <= INLINE_LEN_MAX && SHORT_LEN_MAX <= KEY_LEN_BYTES_MAX);

/// One write to one key.
#[derive(Clone, Copy, Debug)]
pub struct Write<'a> {
    /// The new value.
    pub value: &'a [u8],
    /// The new TTL.
    pub expiry: ExpiryUpdate,
    /// The condition for the write.
    pub condition: Condition,
    /// memcached's client flags.
    pub client_flags: u32,
    /// Type tag of the value.
    pub tag: u8,
}

impl<'a> Write<'a> {
    /// An unconditional write of `value` without a TTL.
    pub fn plain(value: &'a [u8]) -> Self {
        let expiry = ExpiryUpdate::Never;
        let condition = Condition::Always;
        Self { value, expiry, condition, client_flags: 0, tag: 0 }
    }
}

/// What a write does to the key's TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiryUpdate {
    /// The key keeps its TTL.
    Keep,
    /// The key has no TTL.
    Never,
    /// The key expires at this time in milliseconds. A time in the past deletes the key.
    At(NonZeroU64),
}

/// The condition for a write.
#[derive(Clone, Copy, Debug)]
pub enum Condition {
    /// No condition.
    Always,
    /// The key does not exist.
    Absent,
    /// The key exists.
    Present,
    /// The key exists and has this version.
    Version(Version),
}

/// The result of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stored {
    /// The value was written.
    Written {
        /// The item's new version.
        version: Version,
        /// Whether the key existed before.
        replaced: bool,
    },
    /// The condition was not met.
    Unmet {
        /// The key's version, if it exists.
        current: Option<Version>,
    },
}

impl<E: Effects> Engine<E> {
    /// Writes a value if the condition is met. An expiry time in the past deletes the key.
    ///
    /// # Errors
    /// `KeyTooLong`, `ItemTooLong`, `OutOfMemory`. The key then keeps its old item, unless that was
    /// evicted.
    #[inline]
    pub fn set(
        &mut self,
        key: &Key<'_>,
        write: Write<'_>,
        now_ms: u64,
    ) -> Result<Stored, EngineError> {
        // A tail call to a separate function: sampling here would make every write save registers.
        if self.sampling.count_access() {
            return self.set_sampled(key, write, now_ms);
        }
        let key_len = key.bytes.len();
        let len = write.value.len();
        let is_long = key_len > SHORT_LEN_MAX || len > SHORT_LEN_MAX;
        if is_long
            || len > self.compression.effective_threshold()
            || self.sampling.is_tracked(key.fragment)
        {
            return self.set_long(key, write, now_ms);
        }
        self.set_checked::<false>(key, write, now_ms)
    }

    /// Writes a value and samples the access for the hot keys.
    #[cold]
    #[inline(never)]
    fn set_sampled(
        &mut self,
        key: &Key<'_>,
        write: Write<'_>,
        now_ms: u64,
    ) -> Result<Stored, EngineError> {
        self.sampling.sample_hot_key(key.hash(), key.bytes, now_ms);
        self.set_long(key, write, now_ms)
    }

    /// The slow path of `set`: the value may need compression or its own mapping, may be too long,
    /// or its key is sampled for the hit-ratio curves.
    ///
    /// With this path out of line, overwriting a short value takes 593 instructions instead of 794.
    #[cold]
    #[inline(never)]
    pub(super) fn set_long(
        &mut self,
        key: &Key<'_>,
        write: Write<'_>,
        now_ms: u64,
    ) -> Result<Stored, EngineError> {
        self.check_item(key.bytes.len(), write.value.len(), write.tag)?;
        self.set_checked::<true>(key, write, now_ms)
    }

    /// The body of `set` once the lengths are validated: checks the condition (`NX`, `XX` or a
    /// version), resolves the TTL and writes. `LONG` enables compression and out-of-line values.
    #[inline(always)]
    fn set_checked<const LONG: bool>(
        &mut self,
        key: &Key<'_>,
        write: Write<'_>,
        now_ms: u64,
    ) -> Result<Stored, EngineError> {
        let found = self.find_live_inlined(key, now_ms);
        if !self.condition_holds(found, &write.condition) {
            return Ok(Stored::Unmet { current: found.map(|at| self.keep_item(at)) });
        }
        let expires_at_ms = match write.expiry {
            ExpiryUpdate::Never => None,
            ExpiryUpdate::At(expires_at_ms) => Some(expires_at_ms),
            ExpiryUpdate::Keep => {
                found.and_then(|at| self.dataset.segments.record(at).expires_at_ms())
            }
        };
        let replaced = found.is_some();
        if expires_at_ms.is_some_and(|expires_at_ms| expires_at_ms.get() <= now_ms) {
            if let Some(at) = found {
                self.remove_found(key.hash(), at, Cause::Deleted, now_ms);
            }
            return Ok(Stored::Written { version: self.slot_version(key.slot), replaced });
        }
        let meta = Meta { expires_at_ms, client_flags: write.client_flags, tag: write.tag };
        let version = if LONG {
            let value = self.source_of(write.tag, write.value)?;
            self.write_item(NewItem { key, found, value, meta }, None, now_ms)?
        } else {
            let value = Source::Inline(write.value);
            self.put::<false>(NewItem { key, found, value, meta }, b"", None, now_ms)?
        };
        Ok(Stored::Written { version, replaced })
    }

    #[inline(always)]
    fn condition_holds(&self, found: Option<Address>, condition: &Condition) -> bool {
        matches!(condition, Condition::Always) || self.is_met(found, condition)
    }

    /// Whether the key's current record, `found`, satisfies the condition: `NX`, `XX` or
    /// compare-and-set.
    #[inline(never)]
    fn is_met(&self, found: Option<Address>, condition: &Condition) -> bool {
        match condition {
            Condition::Always => true,
            Condition::Absent => found.is_none(),
            Condition::Present => found.is_some(),
            Condition::Version(version) => {
                found.is_some_and(|at| self.dataset.segments.record(at).version() == *version)
            }
        }
    }

    /// Touches an item whose write's condition is not met, and returns its version.
    #[cold]
    #[inline(never)]
    fn keep_item(&mut self, at: Address) -> Version {
        self.mark_used(at);
        self.dataset.segments.record(at).version()
    }

    /// Reserves memory for an item and writes it. For a compressed value, `raw` is the original.
    #[inline(always)]
    pub(crate) fn put<const COMPRESSED: bool>(
        &mut self,
        mut item: NewItem<'_>,
        raw: &[u8],
        source_version: Option<Version>,
        now_ms: u64,
    ) -> Result<Version, EngineError> {
        if !self.fits_in_place(&item, COMPRESSED) {
            let existed = item.found.is_some();
            if !existed {
                self.reserve_item(now_ms)?;
            }
            let record_len = item.shape(COMPRESSED).len();
            let mapped_len = item.value.mapped_len();
            self.check_kept(
                item.key.physical_db,
                (record_len + mapped_len) as u64,
                source_version,
            )?;
            match COMPRESSED {
                true => self.reserve(record_len, mapped_len as u64, now_ms)?,
                false => self.reserve_inlined(record_len, mapped_len as u64, now_ms)?,
            }
            // Reserving memory may have moved or evicted the record.
            if existed {
                item.found = self.find_again(item.key);
            }
        }
        Ok(self.write::<COMPRESSED>(&item, raw, source_version, now_ms))
    }

    /// Looks up the key after reserving memory, which may have moved or evicted its record.
    #[inline(never)]
    fn find_again(&self, key: &Key<'_>) -> Option<Address> {
        self.dataset.find(key)
    }

    /// Whether the new record overwrites the old one in place. Without an expiry time, neither the
    /// index nor the wheel can grow then.
    #[inline(always)]
    fn fits_in_place(&self, item: &NewItem<'_>, compressed: bool) -> bool {
        let Some(at) = item.found else { return false };
        matches!(item.value, Source::Inline(_))
            && item.shape(compressed).has_same_len(self.dataset.segments.record(at).shape())
            && (item.meta.expires_at_ms.is_none() || self.has_margin())
    }

    /// Converts a value with type tag `tag` to its storage form: inline bytes, a large string in
    /// its own mapping, or a large collection.
    pub(super) fn source_of<'a>(
        &self,
        tag: u8,
        bytes: &'a [u8],
    ) -> Result<Source<'a>, EngineError> {
        match Kind::of(tag) {
            Some(kind) if bytes.len() > FLAT_LEN_MAX => {
                let collection = Collection::read(kind, self.collection_seed(), bytes);
                Ok(Source::Collection(Arc::new(collection)))
            }
            _ => self.source_of_bytes(bytes),
        }
    }

    /// Like `source_of`, for a string value.
    #[inline]
    pub(crate) fn source_of_bytes<'a>(&self, bytes: &'a [u8]) -> Result<Source<'a>, EngineError> {
        if bytes.len() <= self.inline_len_max() {
            return Ok(Source::Inline(bytes));
        }
        Ok(Source::Large(match self.dataset.offered() {
            Some(offered) if is_value_of(bytes, offered) => Arc::clone(offered),
            _ => Arc::new(LargeValue::copied(bytes, 0)?),
        }))
    }

    /// Lets writes store the value of `large_request` zero-copy, until [`Engine::end_offer`].
    pub fn offer(&mut self, large_request: &LargeRequest) {
        self.dataset.set_offered(Some(Arc::clone(&large_request.value)));
    }

    /// The large request that `offer` registered for zero-copy storage, to pass it to the engine
    /// that owns the key.
    pub fn offered(&self) -> Option<LargeRequest> {
        self.dataset.offered().cloned().map(|value| LargeRequest { value })
    }

    /// Ends an offer made with [`Engine::offer`].
    pub fn end_offer(&mut self) {
        self.dataset.set_offered(None);
    }

    /// Incrementally frees a request that is no longer needed. If its value was stored, the value
    /// stays.
    pub fn release_large(&mut self, large_request: LargeRequest) {
        self.dataset.large.release_large(large_request.value);
    }
}
