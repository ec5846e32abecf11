//! One shard's dataset: items, index, expiry and eviction.
//!
//! The engine does no I/O. Time, bytes and randomness are passed in as arguments, and it knows
//! nothing of sockets, files, threads, clocks or other shards.
//!
//! | module | purpose |
//! |---|---|
//! | `ops/` | operations on keys: get, set, delete, scan |
//! | `change/` | all mutations, with their effects and versions, and their replay |
//! | `index/` | maps a key to the address of its record |
//! | `memory/` | segments, records and large values |
//! | `expiry/` | active expiry of keys and hash fields |
//! | `eviction/` | eviction and compaction |
//! | `compression/` | transparent compression of values |
//! | `top_keys/` | hot keys and big keys |
//! | `hit_ratio/` | estimates the hit ratio at other memory sizes |
//! | `aof.rs` | file format of the append-only log and of snapshots |
//!
//! `engine.rs` joins these modules. `maintenance.rs` does a bounded amount of background work on
//! every turn.

pub mod aof;
mod change;
mod colocated;
mod compression;
mod config;
mod databases;
mod engine;
mod error;
mod eviction;
mod expiry;
mod hit_ratio;
mod index;
mod key;
pub mod limits;
mod maintenance;
mod memory;
mod ops;
mod stats;
mod tag;
mod top_keys;

pub use change::{
    Cause, Change, Effect, Effects, Patch, SavedItem, SavedValues, SpliceList, Splices,
    ValueBuilder, ValueSlices, Version, export_position, export_slot, shifted,
};
pub use colocated::is_database_slot;
pub use compression::{
    Codec, Compressed, Compression, CompressionJob, CompressionResult, Compressor, DictionaryMode,
    Samples,
};
pub use config::{Config, Limits};
pub use databases::{DatabaseMap, DatabaseSet};
pub use engine::Engine;
pub use error::{EngineError, StartError};
pub use eviction::{Access, EvictionEstimate, JOB_DATA_SHARE, JobUsage, Policy};
pub use expiry::{ExpiredRun, FIELDS_EXPIRED, TtlEstimates};
pub use hit_ratio::{Curve, HitRatioCurves, Prefix};
pub use key::{Key, KeyHasher};
pub use limits::{DATABASES_MAX, SLOT_COUNT};
pub use memory::{
    HeapMap, HeapPage, HeapUsage, LargeRequest, LargeValue, LongValue, SegmentUse, is_job_tag,
    prefetch, prefetch_whole, trim_spare_mappings,
};
pub use ops::{
    CANDIDATE_UNITS, Condition, Cursor, ExpiryUpdate, Item, Lookups, Search, Stored, ValueRef,
    Write,
};
pub use stats::{Progress, Stats, Work};
pub use tag::{COUNTER_TAG, is_packed_tag, is_string_tag};
pub use top_keys::{BigKey, HotKey, HotKeys};
