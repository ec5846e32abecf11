//! An item that is about to be written.

use std::sync::Arc;

use velodrome_collections::Collection;

use crate::key::Key;
use crate::memory::{Address, COMPRESSED_REF_LEN, LARGE_NUMBER_LEN, LargeValue, Meta, Shape};

/// The item that a write stores.
#[derive(Debug)]
pub(crate) struct NewItem<'a> {
    pub(crate) key: &'a Key<'a>,
    /// The key's current record, if it has one.
    pub(crate) found: Option<Address>,
    pub(crate) value: Source<'a>,
    pub(crate) meta: Meta,
}

#[derive(Clone, Debug)]
pub(crate) enum Source<'a> {
    /// Copied into the record.
    Inline(&'a [u8]),
    /// A string stored out of line.
    Large(Arc<LargeValue>),
    /// A collection stored out of line.
    Collection(Arc<Collection>),
}

impl Source<'_> {
    /// A copy-on-write clone of a collection. It is modified and freed independently, but shares
    /// pages with the original.
    pub(crate) fn shared(collection: &Collection) -> Self {
        Self::Collection(Arc::new(collection.clone()))
    }

    /// Its bytes; empty for an out-of-line collection.
    #[inline]
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Self::Inline(bytes) => bytes,
            Self::Large(value) => value,
            Self::Collection(_) => b"",
        }
    }

    /// Its out-of-line memory in bytes.
    #[inline]
    pub(crate) fn mapped_len(&self) -> usize {
        match self {
            Self::Inline(_) => 0,
            Self::Large(value) => value.mapped_len(),
            Self::Collection(collection) => collection.memory() as usize,
        }
    }
}

impl NewItem<'_> {
    /// The shape of the new record, without the policy's access field.
    #[inline(always)]
    pub(crate) fn shape(&self, compressed: bool) -> Shape {
        let (large, value_len) = match &self.value {
            Source::Inline(bytes) => (false, bytes.len()),
            Source::Large(_) if compressed => (true, COMPRESSED_REF_LEN),
            Source::Large(_) | Source::Collection(..) => (true, LARGE_NUMBER_LEN),
        };
        let lens = (self.key.bytes.len(), value_len);
        Shape::new(self.key.physical_db, lens, &self.meta).with_value(large, compressed)
    }
}
