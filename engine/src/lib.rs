//! One shard's dataset: items, index, expiry and eviction.
//!
//! The engine does no I/O. Time, bytes and randomness are passed in as arguments, and it knows
//! nothing of sockets, files, threads, clocks or other shards.
//!
//! | module | purpose |
//! |---|---|
//! | `engine/` | the [`Engine`]: its operations, which compose the parts below |
//! | `dataset/` | the items, in an `index/` and in `memory/`: segments, records and large values |
//! | `budget.rs` | the limits, and how far usage may exceed them |
//! | `expiry/` | when keys and hash fields are due |
//! | `eviction/` | which items and segments are evicted, kept or spared |
//! | `compression/` | codecs, dictionaries and their training |
//! | `sampling/` | hot keys, big keys, hit-ratio curves, and reads for replicas |
//! | `effect/` | the stream of changes, and its encoding |
//! | `aof.rs` | file format of the append-only log and of snapshots |
//!
//! Only `engine/` knows the `Engine`. A part takes the other parts as arguments.

pub mod aof;
mod budget;
mod compression;
mod config;
mod counters;
mod databases;
mod dataset;
mod effect;
mod engine;
mod error;
mod eviction;
mod expiry;
mod index;
mod item;
mod key;
pub mod limits;
mod long_value;
mod memory;
mod sampling;
mod stats;
mod tag;
mod version;

pub use compression::codec::{Codec, Compressor};
pub use compression::decompression::Compressed;
pub use compression::queue::{CompressionJob, CompressionResult};
pub use compression::samples::Samples;
pub use compression::settings::{Compression, DictionaryMode};
pub use config::{Config, Limits};
pub use counters::Lookups;
pub use databases::{DatabaseMap, DatabaseSet};
pub use dataset::colocated::is_database_slot;
pub use dataset::positions::{export_position, export_slot};
pub use effect::splice_list::{SpliceList, Splices};
pub use effect::{Cause, Change, Effect, Effects, JobUsage, Patch, shifted};
pub use engine::Engine;
pub use engine::ops::filtered_scan::{CANDIDATE_UNITS, Search};
pub use engine::ops::restore::{SavedItem, SavedValues};
pub use engine::ops::scan::Cursor;
pub use engine::ops::set::{Condition, ExpiryUpdate, Stored, Write};
pub use engine::replay_expiry::ExpiredRun;
pub use engine::segment_map::SegmentUse;
pub use error::{EngineError, StartError};
pub use eviction::estimate::EvictionEstimate;
pub use eviction::policy::kind::Policy;
pub use eviction::spared::JOB_DATA_SHARE;
pub use expiry::estimates::TtlEstimates;
pub use expiry::fields::FIELDS_EXPIRED;
pub use item::{Item, ValueRef};
pub use key::{Key, KeyHasher};
pub use limits::{DATABASES_MAX, SLOT_COUNT};
pub use long_value::{ValueBuilder, ValueSlices};
pub use memory::{
    HeapMap, HeapPage, HeapUsage, LargeRequest, LargeValue, LongValue, is_job_tag, prefetch,
    prefetch_whole, trim_spare_mappings,
};
pub use sampling::accesses::Access;
pub use sampling::hit_ratio::HitRatioCurves;
pub use sampling::hit_ratio::curve::Curve;
pub use sampling::hit_ratio::prefixes::Prefix;
pub use sampling::top_keys::BigKey;
pub use sampling::top_keys::hot::{HotKey, HotKeys};
pub use stats::{Progress, Stats, Work};
pub use tag::{COUNTER_TAG, is_packed_tag, is_string_tag};
pub use version::Version;
