//! Values that are too long to copy in one step. They are passed by reference within a node, and in
//! slices to the disk and to other nodes.

use std::borrow::Cow;
use std::sync::Arc;

use velodrome_collections::{Builder, Kind, Slices};

use crate::item::ValueRef;
use crate::limits::{FRAME_BYTES_MAX, STEP_BYTES_MAX};
use crate::memory::{LargeValue, LongValue};

impl LongValue {
    /// References `value` if it is stored out of line and has at least `len_min` bytes.
    #[inline]
    #[must_use]
    pub fn of(value: ValueRef<'_>, len_min: usize) -> Option<Self> {
        match value {
            ValueRef::Large(it) if it.len() >= len_min => Some(Self::String(Arc::clone(it))),
            ValueRef::Collection(it) if it.flat_len() >= len_min => {
                Some(Self::Collection(Arc::clone(it)))
            }
            _ => None,
        }
    }

    /// The value, as an item or an effect has it.
    #[inline]
    #[must_use]
    pub fn as_value(&self) -> ValueRef<'_> {
        match self {
            Self::String(string) => ValueRef::Large(string),
            Self::Collection(collection) => ValueRef::Collection(collection),
        }
    }

    /// The length of its flat form.
    #[must_use]
    pub fn flat_len(&self) -> usize {
        self.as_value().len()
    }

    /// The type of a collection; `None` for a string.
    #[must_use]
    pub fn kind(&self) -> Option<Kind> {
        if let Self::Collection(collection) = self { Some(collection.kind()) } else { None }
    }

    /// What its slices lack: the encoding of a collection, or 0.
    #[must_use]
    pub fn form(&self) -> u8 {
        if let Self::Collection(collection) = self { collection.form() } else { 0 }
    }

    /// Its flat form, in pieces. Only a few pages of a collection are copied at a time.
    pub fn pieces(&self) -> impl Iterator<Item = Cow<'_, [u8]>> {
        let (first, mut slices) = match self {
            Self::String(string) => (Cow::Borrowed(&string[..]), None),
            Self::Collection(it) => (Cow::Owned(vec![it.form()]), Some(Slices::of(Arc::clone(it)))),
        };
        core::iter::once(first).chain(core::iter::from_fn(move || {
            let mut rows = Vec::new();
            let in_index = slices.as_mut()?.read(STEP_BYTES_MAX, &mut rows)?;
            (!in_index).then_some(Cow::Owned(rows))
        }))
    }

    /// A cursor over its slices, from which a [`ValueBuilder`] reassembles it.
    #[must_use]
    pub fn slices(&self) -> ValueSlices {
        ValueSlices(match self {
            Self::String(string) => Cursor::String { string: Arc::clone(string), offset: 0 },
            Self::Collection(collection) => Cursor::Collection(Slices::of(Arc::clone(collection))),
        })
    }
}

/// A cursor over the slices of a [`LongValue`].
#[derive(Debug)]
pub struct ValueSlices(Cursor);

#[derive(Debug)]
enum Cursor {
    String { string: Arc<LargeValue>, offset: usize },
    Collection(Slices),
}

impl ValueSlices {
    /// Appends the next slice to `out`, about `len` bytes. Returns whether it belongs to the index of
    /// a collection; `None` at the end.
    pub fn read(&mut self, len: usize, out: &mut Vec<u8>) -> Option<bool> {
        match &mut self.0 {
            Cursor::Collection(slices) => slices.read(len, out),
            Cursor::String { string, offset } => {
                let slice = string[*offset..].chunks(len).next()?;
                out.extend_from_slice(slice);
                *offset += slice.len();
                Some(false)
            }
        }
    }
}

/// Reassembles a [`LongValue`] in the memory in which it will be stored. The slices may come from
/// another node, so arbitrary input must be safe.
#[derive(Debug)]
pub struct ValueBuilder(Partial);

#[derive(Debug)]
enum Partial {
    String(LargeValue),
    Collection(Box<Builder>),
    /// It is too long, or the system has no address space left.
    Failed,
}

impl ValueBuilder {
    /// An empty builder for a collection of this kind, or for a string. `seed` is
    /// [`Engine::collection_seed`](crate::Engine::collection_seed).
    #[must_use]
    pub fn new(kind: Option<Kind>, seed: u64) -> Self {
        Self(match kind {
            Some(kind) => Partial::Collection(Box::new(Builder::new(kind, seed))),
            None => LargeValue::of(b"").map_or(Partial::Failed, Partial::String),
        })
    }

    /// Appends the next slice.
    pub fn push(&mut self, in_index: bool, slice: &[u8]) {
        match &mut self.0 {
            Partial::Collection(builder) => builder.push(in_index, slice),
            Partial::String(string) => {
                if string.len() + slice.len() > FRAME_BYTES_MAX || string.append(slice).is_err() {
                    self.0 = Partial::Failed;
                }
            }
            Partial::Failed => {}
        }
    }

    /// The value, given its [`LongValue::form`]. `None` if the slices are malformed.
    #[must_use]
    pub fn finish(self, form: u8) -> Option<LongValue> {
        match self.0 {
            Partial::Collection(builder) => {
                let collection = builder.finish(form).filter(|it| !it.is_empty())?;
                Some(LongValue::Collection(Arc::new(collection)))
            }
            Partial::String(mut string) => {
                string.shrink_to_fit().ok()?;
                Some(LongValue::String(Arc::new(string)))
            }
            Partial::Failed => None,
        }
    }
}
