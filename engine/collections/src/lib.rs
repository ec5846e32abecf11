//! Memory-efficient lists, sets, hashes, sorted sets and streams.
//!
//! A collection is a sequence of rows, encoded contiguously (`row.rs`):
//!
//! ```text
//! flat   form │ row │ row │ row …             short collections: the value of an item's record
//! tree   branch ─► branch ─► page of rows     all others (`tree.rs`)
//! ```
//!
//! Rows of a list are in list order, those of a sorted set are ordered by score and member. A set
//! or a hash that Redis would encode as a listpack is one page in insertion order, and an intset
//! one page in ascending order. The rows of several pages are ordered by the hashes of the names. A
//! second tree indexes the scores of a sorted set, or the expiry times of hash fields.
//!
//! Reads go through a [`View`], which handles both forms. Writes are [`Edits`], which replicas and
//! the append-only log replay. The flat form is the serialisation of a collection of any size: it
//! does not depend on page boundaries.

mod batch;
mod build;
mod collection;
mod cursor;
mod defragment;
mod edit;
mod flat;
mod intset;
mod members;
mod page;
mod row;
mod slices;
pub mod steps;
mod tree;
mod view;

pub use batch::Lookup;
pub use collection::{Collection, FLAT_LEN_MAX};
pub use cursor::StreamCursor;
pub use defragment::{Allocation, Relocator, defragment};
pub use edit::Edits;
pub use flat::edit_flat;
pub use intset::{sort_if_intset, sorted_intset};
pub use row::{Kind, Row, Rows, encode_strings, flat, push_varint};
pub use slices::{Builder, Slices};
pub use view::View;
