//! The bounds of search, with the unit in each name.

pub use velodrome_ring::limits::SEARCH_INDEXES_MAX;

/// The length of all arguments of `FT.CREATE`.
pub const DEFINITION_BYTES_MAX: usize = 64 << 10;
/// Fields of an index.
pub const FIELDS_MAX: usize = 128;
/// Components of a vector.
pub const DIMENSIONS_MAX: usize = 32_768;
/// Tags, numbers, strings or vectors in one field of a document.
pub const VALUES_PER_FIELD_MAX: usize = 65_536;
/// The matches of a path, which may repeat and contain each other, may be this many times as long as
/// their document.
pub const MATCHES_FACTOR_MAX: usize = 8;

/// The length of a query string.
pub const QUERY_BYTES_MAX: usize = 64 << 10;
/// Nested parentheses, negations and field names in a query.
pub const QUERY_DEPTH_MAX: usize = 64;
/// Words, wildcards, ranges and lists of tags in a query.
pub const QUERY_CLAUSES_MAX: usize = 1024;
/// `KNN` and `VECTOR_RANGE` clauses in a query.
pub const VECTOR_CLAUSES_MAX: usize = 8;
/// Arguments of `RETURN`, and of `PARAMS`.
pub const OPTION_ARGS_MAX: usize = 2048;
/// The offset plus the number of results, and the `k` of `KNN`.
pub const RESULTS_MAX: usize = 1_000_000;
/// Beyond this offset, a page takes two scans, so that the skipped documents are not copied.
pub(crate) const COPIED_OFFSET_MAX: usize = 10_000;

/// A clause with more tags scans all documents, which costs less than to merge their postings.
pub(crate) const SOUGHT_TAGS_MAX: usize = 16;
/// A document with more tags in a field, or with a longer one, has no postings for them, because
/// those are added and removed at once. Every query for a tag tests it.
pub(crate) const POSTED_TAGS_MAX: usize = 512;
pub(crate) const POSTED_TAG_BYTES_MAX: usize = 8 << 10;
/// The length of the keys that a shard lists for one round of `FT.DROPINDEX DD`, with their overhead.
pub(crate) const DELETED_BYTES_PER_ROUND_MAX: usize = 256 << 10;

/// The estimated time of one step.
pub(crate) const STEP_NS: usize = 20_000;
/// The estimated time to test one clause on one document, or to skip a document.
pub(crate) const CLAUSE_NS: usize = 20;
/// The estimated time to find a key, or to update an ordered set.
pub(crate) const LOOKUP_NS: usize = 200;
/// Components of stored vectors that are scanned in a nanosecond.
pub(crate) const COMPONENTS_PER_NS: usize = 8;
/// The estimated time after which a test of indexed values gives way to one that can pause.
pub(crate) const INDEXED_TEST_NS_MAX: usize = 500_000;
/// Work on one document that pauses more often begins again on a snapshot, in several steps.
pub(crate) const SKIPPED_PAUSES_MAX: usize = 10;
/// The estimated time to parse a byte of a number, and the length of the longest with its comma.
pub(crate) const NUMBER_BYTE_NS: usize = 3;
pub(crate) const NUMBER_BYTES_MAX: usize = 32;
/// Bytes of text that are split into words at once, and the estimated time for each.
pub(crate) const SPLIT_BYTES: usize = 4 << 10;
pub(crate) const SPLIT_BYTE_NS: usize = 8;
