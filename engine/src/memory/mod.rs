//! The memory in which items are stored.
//!
//! Records are packed one after another into segments, which are parts of one reserved range of
//! addresses. A value longer than an eighth of a segment has a mapping of its own, a long collection has
//! pages, and their records refer to them.

mod free_records;
mod large;
mod map;
mod mapping;
mod record;
mod segments;

pub(crate) use large::{
    BESIDE_VALUE_BYTES_MAX, Beside, LargeValues, is_value_of, lengthened, pages,
};
pub use large::{Collected, LargeValue};
pub use map::SegmentUse;
pub(crate) use mapping::{LINE_LEN, Mapping, PAGE_LEN, prefetch, prefetch_near};
pub(crate) use record::{
    ACCESS_BITS, BESIDE_LEN_MAX, Head, INLINE_LEN_MAX, LARGE_NUMBER_LEN, MARK_BITS, Meta,
    PACKED_PLACE_LEN, RECORD_ALIGN, Record, Shape, Watched,
};
pub(crate) use segments::{Address, Queue, Segment, Segments, State};
