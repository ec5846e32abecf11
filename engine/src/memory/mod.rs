//! Item storage.
//!
//! Records are stored contiguously in segments, which are slices of one reserved address range. A
//! long value (see `Engine::inline_len_max`) has its own mapping, a large collection has heap pages,
//! and their records refer to them.

mod busy;
mod cursor;
mod defragment;
mod free_records;
mod job_data;
mod large;
mod mapping;
#[cfg(test)]
mod page_sizes;
mod record;
mod segments;
mod spare;

pub(crate) use cursor::RecordCursor;
pub use defragment::{HeapMap, HeapPage, HeapUsage};
pub use job_data::is_job_tag;
pub use large::{LargeRequest, LargeValue, LongValue};
pub(crate) use large::{LargeValues, Renumbered, is_value_of, mapping_slack_max, pages};
#[cfg(test)]
pub(crate) use mapping::tests::with_each_page_len;
pub(crate) use mapping::{LINE_LEN, Mapping, page_len, prefetch_l2};
pub use mapping::{prefetch, prefetch_whole};
pub(crate) use record::{
    ACCESS_BITS, COMPRESSED_REF_LEN, Header, INLINE_LEN_MAX, LARGE_NUMBER_LEN, MARK_BITS, Meta,
    RECORD_ALIGN, RECORD_OVERHEAD_MAX, Record, ScheduledExpiry, Shape,
};
pub(crate) use segments::{Address, Queue, Segment, Segments, State};
pub use spare::trim_spare_mappings;
