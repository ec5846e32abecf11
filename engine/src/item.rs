//! Items as callers see them. An item borrows the engine, so its record cannot move while it is in
//! use.

use core::num::NonZeroU64;
use std::borrow::Cow;
use std::sync::Arc;

use velodrome_collections::Collection;

use crate::compression::decompression::Compressed;
use crate::memory::LargeValue;
use crate::version::Version;

/// A live item.
#[derive(Clone, Copy, Debug)]
pub struct Item<'a> {
    /// The value.
    pub value: ValueRef<'a>,
    /// Version of the item's last change.
    pub version: Version,
    /// Absolute expiry time on the engine's clock, if any.
    pub expires_at_ms: Option<NonZeroU64>,
    /// memcached's client flags.
    pub client_flags: u32,
    /// Type tag of the value.
    pub tag: u8,
}

/// A value, by storage form.
#[derive(Clone, Copy, Debug)]
pub enum ValueRef<'a> {
    /// In the record.
    Inline(&'a [u8]),
    /// In its own mapping. Clone the handle to pin the value while it is sent.
    Large(&'a Arc<LargeValue>),
    /// A collection that is too long for its record. Its bytes are the flat form.
    Collection(&'a Arc<Collection>),
    /// Compressed, in the record or in a mapping.
    Compressed(Compressed<'a>),
}

impl PartialEq for ValueRef<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.equals(&other.as_bytes())
    }
}

impl Eq for ValueRef<'_> {}

impl<'a> ValueRef<'a> {
    /// The bytes, decompressed if necessary.
    #[inline]
    pub fn as_bytes(&self) -> Cow<'a, [u8]> {
        match self {
            Self::Inline(bytes) => Cow::Borrowed(bytes),
            Self::Large(large) => Cow::Borrowed(large),
            Self::Collection(_) | Self::Compressed(_) => {
                let mut bytes = Vec::new();
                self.append_to(&mut bytes);
                Cow::Owned(bytes)
            }
        }
    }

    /// Appends the bytes to `out`.
    #[inline]
    pub fn append_to(&self, out: &mut Vec<u8>) {
        match self {
            Self::Inline(bytes) => out.extend_from_slice(bytes),
            Self::Large(large) => out.extend_from_slice(large),
            Self::Collection(collection) => collection.append_to(out),
            Self::Compressed(compressed) => compressed.append_to(out),
        }
    }

    /// Whether the value equals `bytes`. A compressed value is decompressed only if the lengths
    /// agree.
    #[inline]
    pub fn equals(&self, bytes: &[u8]) -> bool {
        self.len() == bytes.len() && *self.as_bytes() == *bytes
    }

    /// Uncompressed length of the value.
    #[inline]
    pub fn len(&self) -> usize {
        match self {
            Self::Inline(bytes) => bytes.len(),
            Self::Large(large) => large.len(),
            Self::Collection(collection) => collection.flat_len(),
            Self::Compressed(compressed) => compressed.raw_len(),
        }
    }

    /// Whether the value is empty.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}
