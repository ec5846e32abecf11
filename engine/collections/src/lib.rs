//! Lists, sets, hashes and sorted sets in little memory.
//!
//! A collection is a sequence of rows, packed one behind the other (`row.rs`):
//!
//! ```text
//! flat   form │ row │ row │ row …             short collections: the value of an item's record
//! tree   branch ─► branch ─► page of rows     all others (`tree.rs`)
//! ```
//!
//! Rows of a list stand in their order, those of a sorted set by score and member. A set or a hash that
//! Redis would keep as a listpack is one page in insertion order, and an intset one page in ascending order. The pages
//! of larger ones are ordered by the hashes of the names. Fields of a hash may expire: then a second tree has their deadlines in order, as one has the scores of a
//! sorted set.
//!
//! Everything is read through a [`View`], which knows both forms, and changed by [`Edits`], which other nodes
//! and the log repeat. The flat form of a collection of any length is what leaves the process: it does not
//! depend on how pages are cut.

mod collection;
mod defragment;
mod edit;
mod intset;
mod page;
mod row;
mod slices;
mod tree;
mod view;

pub use collection::{Collection, FLAT_LEN_MAX};
pub use defragment::{Allocation, Relocator, defragment};
pub use edit::Edits;
pub use intset::{sort_if_intset, sorted_intset};
pub use row::{Kind, Row, Rows, flat, pack};
pub use slices::{Builder, Slices};
pub use view::View;
