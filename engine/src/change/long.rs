//! Writes of collections that are too large to serialise in one step.

use core::num::NonZeroU64;
use std::sync::Arc;

use velodrome_collections::{Builder, Collection, Kind, Slices};

use crate::change::{Change, Effect, Version};
use crate::ops::ValueRef;

/// A snapshot of a write of a large collection. Any thread may serialise it, and it is sent to
/// other nodes in slices.
#[derive(Clone, Debug)]
pub struct LongWrite {
    slot: u16,
    db: u8,
    version: Version,
    key: Box<[u8]>,
    expires_at_ms: Option<NonZeroU64>,
    client_flags: u32,
    collection: Arc<Collection>,
}

impl LongWrite {
    /// Captures `effect` if it writes a collection of at least `len_min` bytes.
    #[must_use]
    pub fn of(effect: &Effect<'_>, len_min: usize) -> Option<Self> {
        let Effect { slot, db, version, change } = *effect;
        let Change::Written { key, value, expires_at_ms, client_flags, .. } = change else {
            return None;
        };
        let ValueRef::Collection(collection) = value else { return None };
        (collection.flat_len() >= len_min).then(|| {
            let (key, collection) = (key.into(), Arc::clone(collection));
            Self { slot, db, version, key, expires_at_ms, client_flags, collection }
        })
    }

    /// The write as an effect.
    #[must_use]
    pub fn effect(&self) -> Effect<'_> {
        self.with(ValueRef::Collection(&self.collection))
    }

    fn with<'a>(&'a self, value: ValueRef<'a>) -> Effect<'a> {
        let Self { slot, db, version, expires_at_ms, client_flags, .. } = *self;
        let (key, tag) = (&self.key, self.collection.kind().tag());
        let change = Change::Written { key, value, expires_at_ms, client_flags, tag };
        Effect { slot, db, version, change }
    }

    /// Length of the collection.
    #[must_use]
    pub fn value_len(&self) -> usize {
        self.collection.flat_len()
    }

    /// The collection's type.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.collection.kind()
    }

    /// The pages of the collection.
    #[must_use]
    pub fn slices(&self) -> Slices {
        Slices::of(Arc::clone(&self.collection))
    }

    /// Appends the encoded effect without its pages.
    pub fn encode_header(&self, out: &mut Vec<u8>) {
        self.with(ValueRef::Inline(&[self.collection.form()])).encode(out);
    }

    /// Reassembles a write from its received header and pages; `None` if they are malformed.
    #[must_use]
    pub fn decode(header: &[u8], pages: Builder) -> Option<Self> {
        let Effect { slot, db, version, change } = Effect::decode(header)?;
        let Change::Written { key, value, expires_at_ms, client_flags, tag } = change else {
            return None;
        };
        let collection = Arc::new(pages.finish(*value.as_bytes().first()?)?);
        let is_valid = Kind::of(tag) == Some(collection.kind()) && !collection.is_empty();
        is_valid.then(|| {
            let key = key.into();
            Self { slot, db, version, key, expires_at_ms, client_flags, collection }
        })
    }
}
