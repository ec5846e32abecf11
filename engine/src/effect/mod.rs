//! Effects: the stream of changes that feeds the append-only log, replication, client-side cache
//! invalidation and `WATCH`.
//!
//! Replaying an engine's effects, in order, into an empty engine gives the same keys, values,
//! versions and expiry times.

pub(crate) mod codec;
pub(crate) mod splice_list;

use core::num::NonZeroU64;

use velodrome_ids::Slot;

use crate::effect::splice_list::SpliceList;
use crate::item::{Item, ValueRef};
use crate::key::Key;
use crate::memory::LongValue;
use crate::version::Version;

/// Receives every change of an engine, in order.
pub trait Effects {
    /// Called once for each change, after the engine's own state has changed.
    fn emit(&mut self, effect: &Effect<'_>);

    /// Whether the effects are replicated to other engines.
    fn is_replicated(&self) -> bool {
        false
    }

    /// Sets the keyspace events to publish for each of the following changes. If empty, the command
    /// determines the event.
    fn set_event_names(&mut self, _events: &'static [&'static str]) {}

    /// Says that the following write only gives a large value another key in the same slot, or with `None` that
    /// it has happened. A file may then have a [`Change::Renamed`] in its place.
    fn set_origin(&mut self, _from: Option<(&Key<'_>, Version)>) {}

    /// Reports a keyspace event of a command that has changed nothing.
    fn notify(&mut self, _db: u8, _event: &'static str, _key: &[u8]) {}

    /// Asked immediately before a read, active expiry or eviction removes an expired key or expired
    /// hash fields of this slot. If false, they stay, hidden from reads, though eviction may still
    /// remove the key as evicted. A write to an expired key removes it without asking.
    fn may_expire(&mut self, _slot: Slot, _now_ms: u64) -> bool {
        true
    }

    /// Memory on the node that no other shard needs, in bytes. The engine may use it to raise its
    /// limit.
    fn spare_bytes(&self) -> u64 {
        0
    }

    /// What the node's other engines count towards the limit of the kept databases.
    fn kept_bytes_elsewhere(&self) -> u64 {
        0
    }

    /// Publishes the engine's job data to the node's other engines, with the lowest memory limit at
    /// which it would evict nothing that is spared.
    fn publish_job_usage(&mut self, _usage: JobUsage, _needed_bytes: u64) {}

    /// Publishes the engine's memory in a physical database with a reserve, and returns that of the
    /// node's other engines.
    fn exchange_physical_db_bytes(&mut self, _physical_db: u8, _bytes: u64) -> u64 {
        0
    }

    /// The memory of the job data in the node's other engines.
    fn job_bytes_elsewhere(&self) -> u64 {
        0
    }

    /// When the coldest job data of the node's other engines was last used. This reads every
    /// engine's state, so it is asked only while there is an excess.
    fn coldest_job_elsewhere_ms(&self) -> Option<u64> {
        None
    }

    /// How far an engine with only spared items may exceed its limit while that rises to
    /// `_needed_bytes`; 0 if the node cannot free so much.
    fn overdraft_bytes_max(&self, _needed_bytes: u64) -> u64 {
        0
    }

    /// Grants the engine about `_wanted_bytes` of spare memory, at most `_bytes_max`. Returns by
    /// how many bytes its limit rises.
    fn take_spare(&mut self, _wanted_bytes: u64, _bytes_max: u64) -> u64 {
        0
    }
}

impl Effects for () {
    #[inline]
    fn emit(&mut self, _: &Effect<'_>) {}
}

/// One change of one slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Effect<'a> {
    /// The slot that changed.
    pub slot: Slot,
    /// The database that changed.
    pub db: u8,
    /// The slot's version after the change.
    pub version: Version,
    /// What changed.
    pub change: Change<'a>,
}

impl<'a> Effect<'a> {
    /// The key that changed; `None` if the whole slot may have changed.
    #[must_use]
    pub fn key(&self) -> Option<&'a [u8]> {
        match self.change {
            Change::Written { key, .. }
            | Change::Edited { key, .. }
            | Change::Patched { key, .. }
            | Change::Spliced { key, .. }
            | Change::Renamed { key, .. }
            | Change::ExpirySet { key, .. }
            | Change::Removed { key, .. } => Some(key),
            Change::Flushed | Change::Swapped { .. } => None,
        }
    }

    /// About how many bytes the effect may add to the data.
    #[must_use]
    pub fn added_len(&self) -> usize {
        match self.change {
            Change::Written { key, value, .. } => key.len() + value.len(),
            Change::Edited { edits, .. } => edits.len(),
            Change::Patched { patch, .. } => patch.bytes.len(),
            Change::Spliced { splices, .. } => splices.growth(),
            Change::ExpirySet { .. }
            | Change::Renamed { .. }
            | Change::Removed { .. }
            | Change::Flushed
            | Change::Swapped { .. } => 0,
        }
    }

    /// References the value that it writes; see [`LongValue::of`].
    #[inline]
    #[must_use]
    pub fn long_value(&self, len_min: usize) -> Option<LongValue> {
        let Change::Written { value, .. } = self.change else { return None };
        LongValue::of(value, len_min)
    }

    /// The same effect with another value, if it is a write.
    #[must_use]
    pub fn with_value(mut self, other: ValueRef<'a>) -> Self {
        if let Change::Written { value, .. } = &mut self.change {
            *value = other;
        }
        self
    }

    /// The same effect for a clock that is `by_ms` ahead.
    #[must_use]
    pub fn shifted(mut self, by_ms: i64) -> Self {
        if let Change::Written { expires_at_ms, .. } | Change::ExpirySet { expires_at_ms, .. } =
            &mut self.change
        {
            *expires_at_ms = shifted(*expires_at_ms, by_ms);
        }
        self
    }
}

impl Item<'_> {
    /// The effect that wrote this item of `key`.
    #[must_use]
    pub fn written<'a>(&'a self, key: &Key<'a>) -> Effect<'a> {
        let Self { value, version, expires_at_ms, client_flags, tag } = *self;
        let change = Change::Written { key: key.bytes, value, expires_at_ms, client_flags, tag };
        Effect { slot: key.slot, db: key.db, version, change }
    }
}

/// Converts an expiry time to a clock that is `by_ms` ahead.
#[must_use]
pub fn shifted(expires_at_ms: Option<NonZeroU64>, by_ms: i64) -> Option<NonZeroU64> {
    let shifted_ms = expires_at_ms?.get().saturating_add_signed(by_ms);
    Some(NonZeroU64::new(shifted_ms).unwrap_or(NonZeroU64::MIN))
}

/// What changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change<'a> {
    /// The key was set to this value.
    Written {
        /// The key.
        key: &'a [u8],
        /// The whole resulting value.
        value: ValueRef<'a>,
        /// Absolute expiry time on the engine's clock, if any.
        expires_at_ms: Option<NonZeroU64>,
        /// memcached's client flags.
        client_flags: u32,
        /// Type tag of the value.
        tag: u8,
    },
    /// The key's collection was edited. A consumer applies the edits only if its item has the
    /// version `before`.
    Edited {
        /// The key.
        key: &'a [u8],
        /// The item's previous version.
        before: Version,
        /// Type tag of the value.
        tag: u8,
        /// The edits, as encoded by [`Edits`](velodrome_collections::Edits).
        edits: &'a [u8],
    },
    /// A part of the key's string was overwritten. A consumer applies the patch only if its item
    /// has the version `before`.
    Patched {
        /// The key.
        key: &'a [u8],
        /// The item's previous version.
        before: Version,
        /// What was written.
        patch: Patch<'a>,
    },
    /// The key's packed value was spliced. A consumer applies the splices only if its item has the
    /// version `before`.
    Spliced {
        /// The key.
        key: &'a [u8],
        /// The item's previous version; `None` if it is new, and the splices apply to no bytes.
        before: Option<Version>,
        /// Type tag of the value.
        tag: u8,
        /// What changed.
        splices: SpliceList<'a>,
    },
    /// The key has got the item of another key of its slot. No engine emits this: it stands for a write in the
    /// append-only log. If the other key lacks the version `before`, the key is removed.
    Renamed {
        /// The key.
        key: &'a [u8],
        /// The other key's database.
        from_db: u8,
        /// The other key.
        from: &'a [u8],
        /// The version of its item.
        before: Version,
    },
    /// The key's expiry time was set or removed.
    ExpirySet {
        /// The key.
        key: &'a [u8],
        /// Absolute expiry time on the engine's clock, if any.
        expires_at_ms: Option<NonZeroU64>,
    },
    /// The key was removed.
    Removed {
        /// The key.
        key: &'a [u8],
        /// Why it was removed.
        cause: Cause,
    },
    /// All keys of this slot and database were removed.
    Flushed,
    /// The database swapped all its keys, in every slot, with another one.
    Swapped {
        /// The other database.
        with: u8,
    },
}

/// New bytes for a part of a string. If the string ends before them, the gap is filled with zeroes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Patch<'a> {
    /// Where the bytes begin.
    pub offset: usize,
    /// The new bytes.
    pub bytes: &'a [u8],
    /// Type tag of the result.
    pub tag: u8,
}

impl Patch<'_> {
    /// The length that a string of `len` bytes has afterwards.
    pub(crate) fn len_after(&self, len: usize) -> usize {
        len.max(self.offset.saturating_add(self.bytes.len()))
    }

    /// Writes the bytes into a string that has its new length.
    pub(crate) fn write_to(&self, value: &mut [u8]) {
        value[self.offset..][..self.bytes.len()].copy_from_slice(self.bytes);
    }
}

/// Why a key was removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A command removed it.
    Deleted,
    /// It expired.
    Expired,
    /// It was evicted.
    Evicted,
}

/// An engine's job data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobUsage {
    /// The memory of the job data.
    pub bytes: u64,
    /// When the coldest job data was last used, if that is known.
    pub coldest_used_ms: Option<u64>,
}
