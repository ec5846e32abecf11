//! Fixed bounds of the engine, with the unit in each name. Bounds that the caller can choose are in
//! `Limits`.

pub use velodrome_ids::SLOT_COUNT;

/// Number of databases.
pub const DATABASES_MAX: usize = 16;
/// Longest key. With small segments the limit is an eighth of a segment.
pub const KEY_LEN_BYTES_MAX: usize = 65_535;
/// Longest value, regardless of configuration.
pub const VALUE_LEN_BYTES_MAX: usize = 512 << 20;
/// Longest collection. It must fit in one frame of the append-only log.
pub const COLLECTION_LEN_BYTES_MAX: usize = 960 << 20;
/// Maximum payload of a frame of the append-only log, enough for the longest value.
pub const FRAME_BYTES_MAX: usize = 1 << 30;

/// Items that one bounded step of maintenance or eviction may touch.
pub const STEP_ITEMS_MAX: usize = 256;
/// Bytes that one bounded step may copy or release. It may overshoot to finish the current record.
pub const STEP_BYTES_MAX: usize = 64 << 10;
/// Tables that one bounded step may allocate or free.
pub const STEP_TABLES_MAX: usize = 256;

/// Tables that one bounded step may move into gaps.
pub const MOVED_TABLES_MAX: usize = 16;
/// Trailing gaps of a size class that one bounded step may remove.
pub const CLOSED_GAPS_MAX: usize = 64;
/// Tables that one bounded step may check to find one to shrink.
pub const TRIM_CHECKS_MAX: usize = 64;

/// Largest page size of the kernel. Segments and bounded steps consist of whole pages.
pub const PAGE_LEN_BYTES_MAX: usize = 64 << 10;
/// Smallest segment.
pub const SEGMENT_LEN_BYTES_MIN: usize = 64 << 10;
/// Largest segment.
pub const SEGMENT_LEN_BYTES_MAX: usize = 1 << 20;
/// A small memory limit is divided into about this many segments.
pub const SEGMENT_COUNT_TARGET: u64 = 128;
/// Smallest memory limit an engine works with.
pub const MEMORY_BYTES_MIN: u64 = 2 << 20;
/// Address space of one engine: 36 bits of 2-byte units.
pub const ADDRESS_SPACE_BYTES_MAX: u64 = 128 << 30;

/// Earlier versions of collections that may wait to be freed in steps. Further ones are freed at once.
pub(crate) const DISCARDED_COLLECTIONS_MAX: usize = 16;

/// Longest dead record that is put on a free list for reuse.
pub const REUSED_RECORD_BYTES_MAX: usize = 4096;
/// While memory is plentiful, segments are compacted only if this many segments' worth of bytes are
/// dead.
pub const COMPACT_SEGMENTS_MIN: u64 = 4;
/// How long compaction is delayed so that writes can reuse dead records.
///
/// The delay saves 36 to 46 % of the CPU time of deleting and rewriting a tenth of all keys at 100
/// or more keys per request, and nothing at 10. DEL gains and MSET loses.
pub const COMPACT_WAIT_MS_MAX: u64 = 3000;

/// A string that outgrows its record or its mapping gets room for 1/N more.
pub const GROWTH_SHARE: usize = 8;
/// A shorter string is rewritten and logged whole when a part of it changes.
pub const PATCHED_VALUE_BYTES_MIN: usize = 512;

/// A key or an inline value may take 1/N of a segment. Longer values get their own mapping.
pub const SEGMENT_SHARE: usize = 8;
/// While mappings are plentiful, a value of more pages gets one too, so that it is received in place. A shorter
/// one usually arrives in one piece. On average, half of a mapping's last page is wasted.
pub const INLINE_VALUE_PAGES_MAX: usize = 15;
/// 1/N of a segment is kept free, so that a write waits for at most one bounded step.
pub const RESERVE_SHARE: usize = 4;
/// The longest value must leave enough memory for this many segments.
pub const REMAINING_SEGMENTS_MIN: u64 = 4;
/// Free segments that stay resident for reuse, unless more queues than this are being filled.
pub const FREE_RESIDENT_SEGMENTS_MAX: usize = 2;
/// Segments that may be in use beyond the limit, because they are not fully charged: two unsealed
/// ones per queue, the front one of each queue, and those waiting to be released.
pub const SPARE_SEGMENTS: usize = 32;
/// Near the limit, a write scans this many times its own length of old records to reclaim memory.
pub const RECLAIM_PACE: usize = 6;
/// Segments considered when choosing the next one to evacuate.
pub const VICTIM_CANDIDATES_MAX: usize = 256;
/// Records sampled to estimate how much the least recently used segment would free.
pub const DUE_SAMPLES_MAX: usize = 32;
/// Records sampled to estimate how much a candidate segment would free.
pub const VICTIM_SAMPLES_MAX: usize = 6;
/// Candidate segments whose records are sampled for one choice.
pub const VICTIM_SHORTLIST_MAX: usize = 24;

/// A collection of at least this size counts as busy after a change.
pub const BUSY_COLLECTION_BYTES_MIN: u64 = 64 << 10;
/// It stays busy for one to two periods of this length.
pub const BUSY_PERIOD_MS: u64 = 8192;

/// Buckets per table, with eight entries each. A table that needs more is split.
pub const TABLE_BUCKETS_MAX: usize = 128;
/// Children of a branch, a power of two.
pub const BRANCH_FANOUT: usize = 16;
/// Bits of the hash that an index entry keeps.
pub const FRAGMENT_BITS: u32 = 28;
/// Buckets of a small table.
pub const SMALL_TABLE_BUCKETS_MAX: usize = 32;
/// The most that one change can add to the index and the timing wheel while all tables are small: a
/// directory, a page, a table and their bookkeeping.
pub const SMALL_GROWTH_BYTES_MAX: u64 = 12 << 10;
/// The most that one change can add once there are larger tables: a page, and a branch with its
/// sixteen tables.
pub const INDEX_GROWTH_BYTES_MAX: u64 = 48 << 10;

/// Up to this many items, eviction is exact instead of sampled.
pub const EXACT_ITEMS_MAX: u64 = 128;
/// Items sampled to evict a single item.
pub const EVICTION_SAMPLES: usize = 16;
/// Eviction candidates kept in the pool between evictions.
pub const EVICTION_POOL_MAX: usize = 16;
/// Items sampled to find the cutoff: the score up to which items are evicted with their segment.
pub const CUTOFF_SAMPLES: usize = 96;

/// Checkpoints that map access ticks to wall time, for idle times.
pub const IDLE_CHECKPOINTS_MAX: usize = 128;

/// Ages above this count as equal: half the range of the access clock.
pub const AGE_TICKS_MAX: u32 = 1 << 19;

/// Items that one scan call visits at most.
pub const SCAN_ITEMS_MAX: usize = 256;
/// Random cells probed to find an occupied one.
pub const SAMPLE_DRAWS_MAX: usize = 8;
/// Attempts to find a random live key.
pub const RANDOM_TRIES_MAX: usize = 64;

/// Length of the timing wheel's shortest tick in milliseconds, a power of two.
pub const WHEEL_TICK_MS: u64 = 1024;
/// Levels of the wheel. 64^7 ticks cover 48 bits of milliseconds.
pub const WHEEL_LEVELS: usize = 7;
/// Latest expiry time, in milliseconds since the Unix epoch.
pub const EXPIRES_AT_MS_MAX: u64 = (1 << 48) - 1;
/// Hash fields that one bounded step may expire.
pub const EXPIRED_FIELDS_MAX: usize = 64;
/// The wheel may have one stale entry for every two items with a TTL, plus this many.
pub const WHEEL_STALE_MAX: u64 = 4096;

/// Accesses are counted in intervals of this length: 30 seconds, half the window.
pub const HOT_INTERVAL_MS: u64 = 30_000;
/// Number of samples after which the average distance between samples doubles.
pub const HOT_SAMPLES_PER_STAGE_MAX: u32 = 128;
/// Largest average distance between two sampled accesses, a power of two.
pub const HOT_SAMPLE_DISTANCE_MAX: u32 = 128;
/// Longest key that is stored with the hot keys. A longer one is reported only while it exists.
pub const HOT_NAME_BYTES_MAX: usize = 256;
/// A key is hot if it gets at least one in this many accesses.
pub const HOT_SHARE_MIN: u64 = 100;
/// Capacity of the list of big keys.
pub const BIG_KEYS_MAX: usize = 128;
/// Interval between revalidations of big keys, one at a time. A full pass takes under ten seconds.
pub const BIG_KEY_CHECK_MS: u64 = 64;
/// Index memory per item: its entry and a share of the free cells.
pub const INDEX_SHARE_BYTES: usize = 9;
/// Bytes of a record that are prefetched before its command runs.
pub const PREFETCH_RECORD_BYTES_MAX: usize = 2048;
/// With fewer items, the index fits in a core's cache, and walks do not prefetch it.
pub const PREFETCH_WALK_ITEMS_MIN: u64 = 100_000;

/// The longest values that the shard compresses inline, chosen so that one takes at most 200 us.
/// Times were measured with text and with text mixed with random bytes; the slower one counts. LZ4
/// takes 58 us for this length.
pub const LZ4_SHARD_BYTES_MAX: usize = 64 << 10;
/// Zstandard up to level 3: 98 us.
pub const ZSTD_FAST_SHARD_BYTES_MAX: usize = 32 << 10;
/// Zstandard up to level 6: 60 us, but 159 us for twice the length.
pub const ZSTD_SHARD_BYTES_MAX: usize = 8 << 10;
/// Zstandard up to level 9: 49 us, but 120 us for twice the length. Higher levels are left to the
/// worker.
pub const ZSTD_SLOW_SHARD_BYTES_MAX: usize = 4 << 10;
/// Gzip up to level 6: 124 us.
pub const GZIP_SHARD_BYTES_MAX: usize = 16 << 10;
/// Gzip above level 6: 69 us, but 171 us for twice the length.
pub const GZIP_SLOW_SHARD_BYTES_MAX: usize = 8 << 10;
/// The longest values that are compressed at all, so that decompressing one takes at most 500 us.
/// LZ4 takes 322 us for this length.
pub const LZ4_RAW_BYTES_MAX: usize = 1 << 20;
/// Zstandard: 435 us.
pub const ZSTD_RAW_BYTES_MAX: usize = 512 << 10;
/// Gzip: 325 us.
pub const GZIP_RAW_BYTES_MAX: usize = 128 << 10;
/// A value stays uncompressed unless compression saves at least 1/N of it.
pub const COMPRESSION_GAIN_SHARE: usize = 8;
/// Highest Zstandard level. Higher ones need tens of megabytes to compress anything.
pub const ZSTD_LEVEL_MAX: u8 = 19;
/// Highest gzip level.
pub const GZIP_LEVEL_MAX: u8 = 9;
/// Maximum memory of a shard's compression context, for the longest values that it compresses
/// inline. This is LZ4's table.
pub const LZ4_CONTEXT_BYTES_MAX: usize = 16 << 10;
/// Zstandard's context, up to level 3.
pub const ZSTD_FAST_CONTEXT_BYTES_MAX: usize = 532 << 10;
/// Zstandard's context, up to level 6.
pub const ZSTD_CONTEXT_BYTES_MAX: usize = 152 << 10;
/// Zstandard's context, up to level 9.
pub const ZSTD_SLOW_CONTEXT_BYTES_MAX: usize = 108 << 10;
/// Gzip's context.
pub const GZIP_CONTEXT_BYTES_MAX: usize = 376 << 10;
/// Memory for decompressing Zstandard on a shard.
pub const ZSTD_DECOMPRESS_BYTES_MAX: usize = 94 << 10;
/// Memory for decompressing gzip on a shard. LZ4 needs none.
pub const GZIP_DECOMPRESS_BYTES_MAX: usize = 48 << 10;
/// Peak memory of a `Compressor`, for values of any length. Zstandard's highest level takes the
/// most.
pub const COMPRESSOR_BYTES_MAX: usize = 10 << 20;
/// Codecs may take 1/N of a shard's memory limit. If they need more, values are compressed by the
/// worker or stay uncompressed.
pub const CODEC_MEMORY_SHARE: u64 = 8;
/// Values that may be queued for the compression worker. Further ones stay uncompressed.
pub const COMPRESSION_QUEUE_MAX: usize = 256;
/// Values of one engine that the worker may have at a time.
pub const COMPRESSION_JOBS_MAX: usize = 4;
/// All jobs of one engine that the worker may have: values, and the training of a dictionary.
pub const WORKER_JOBS_MAX: usize = COMPRESSION_JOBS_MAX + 1;

/// The shortest value that is compressed with a dictionary.
pub const DICTIONARY_VALUE_BYTES_MIN: usize = 64;
/// The longest one.
pub const DICTIONARY_VALUE_BYTES_MAX: usize = 8 << 10;
/// A value stays raw unless a dictionary saves at least 1/N of it.
pub const DICTIONARY_GAIN_SHARE: usize = 4;
/// The longest dictionary.
pub const DICTIONARY_BYTES_MAX: usize = 64 << 10;
/// Dictionaries of one engine.
pub const DICTIONARIES_MAX: usize = 8;
/// Memory for compressing with a dictionary, apart from its tables.
pub const DICTIONARY_CONTEXT_BYTES_MAX: usize = 96 << 10;
/// A dictionary is trained from about this many bytes of values at most.
pub const SAMPLE_BYTES_MAX: usize = 1 << 20;
