//! The limits of commands, each with its unit in its name.

/// Bounds of a node's limit on a reply or an intermediate result; see [`crate::Budget`].
pub(crate) const RESULT_BYTES_MIN: u32 = 8 << 20;
pub(crate) const RESULT_BYTES_MAX: u32 = 512 << 20;

/// A read whose reply is shorter than this never waits for client memory.
pub const SMALL_REPLY_BYTES: usize = 4 << 10;

/// The per-element overhead of such a result: its framing, or its entry in an index.
pub(crate) const ELEMENT_OVERHEAD_BYTES: usize = 16;

/// Keys that SORT looks up in one step. On several shards each is a request.
pub(crate) const SORT_LOOKUPS_PER_STEP_MAX: usize = 1024;

/// Members that a long removal removes in one step. Each may copy a page that the undo log shares.
pub(crate) const REMOVALS_PER_STEP_MAX: u64 = 64;

/// A command of a packed type is long if it must scan more than this.
pub(crate) const PACKED_SHORT_BYTES_MAX: usize = 256 << 10;
/// A command is simple if it is short on a value of this size. One that its own transaction writes counts as such.
pub(crate) const PACKED_SMALL_VALUE_BYTES: usize = 8 << 10;
/// Bytes that a long command scans between two pauses.
pub(crate) const PACKED_STEP_BYTES: usize = 64 << 10;

/// Longest value that LCS compares. Redis also accepts longer ones if the other value is short.
pub const LCS_LEN_BYTES_MAX: usize = 1 << 20;

/// Limit on the product of both lengths, each plus one. It equals what Redis's default memory limit
/// allows, and takes a few milliseconds and 40 MiB.
pub(crate) const LCS_CELLS_MAX: usize = 1 << 27;

/// Items that one SCAN visits, whatever its COUNT.
pub const SCAN_ITEMS_MAX: usize = 1024;

/// A key is hot if it gets more than 1/100 of the node's accesses.
pub(crate) const HOT_SHARE_MIN: i64 = 100;

/// Longest value that INCRBYFLOAT accepts; the same limit as in Redis.
pub(crate) const FLOAT_LEN_BYTES_MAX: usize = (5 << 10) - 1;

/// Latest expiry time of a hash field, as Unix time in milliseconds; the same limit as in Redis.
pub(crate) const FIELD_EXPIRY_MS_MAX: u64 = (1 << 46) - 1;

/// The most memory that a long reply reserves before it needs it.
pub(crate) const RESERVED_REPLY_BYTES_MAX: usize = 256 << 20;

/// The most rows for which an intermediate result reserves memory before it needs it. Growing would
/// copy it in one step.
pub(crate) const RESERVED_ROWS_MAX: usize = 1 << 21;

/// Levels of arrays and objects in a JSON document; the same limit as in Redis.
pub(crate) const JSON_DEPTH_MAX: usize = 127;

/// Digits in a row in a JSON number, which is parsed at once. Any double is exact with 1,074.
pub(crate) const JSON_DIGITS_MAX: usize = 32 << 10;

/// Longest path of a JSON command.
pub(crate) const JSON_PATH_BYTES_MAX: usize = 16 << 10;

/// Levels of filters and parentheses in such a path. Each takes stack.
pub(crate) const JSON_FILTER_DEPTH_MAX: usize = 32;

/// The estimated CPU time after which a JSON command is refused. Unit tests reach a lower one.
pub(crate) const JSON_WORK_NS_MAX: usize = if cfg!(test) { 64_000_000 } else { 400_000_000 };
/// Parsing, and a path with one match, may always take this long for each byte, so that a document of
/// any size can be used.
pub(crate) const JSON_LINEAR_NS_MAX: usize = 96;

/// Longest regular expression in a path, and the most states that it may compile to.
pub(crate) const JSON_REGEX_BYTES_MAX: usize = 64 << 10;
pub(crate) const JSON_REGEX_STATES_MAX: usize = 4096;

/// Longest string that such an expression searches.
pub(crate) const JSON_REGEX_SUBJECT_BYTES_MAX: usize = 1 << 20;
