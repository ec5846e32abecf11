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

mod change;
mod compression;
mod config;
mod engine;
mod eviction;
mod expiry;
mod forecast;
mod index;
mod key;
pub mod limits;
pub mod log;
mod memory;
mod ops;
mod refused;
mod stats;
mod top_keys;
mod upkeep;

pub use change::{Cause, Change, Effect, Effects, LongWrite, Version, shifted};
pub use compression::{Codec, Compression, PackDone, PackJob, Packed, Packer};
pub use config::{Config, Limits};
pub use engine::Engine;
pub use eviction::{Outlook, Policy};
pub use expiry::FIELDS_EXPIRED;
pub use forecast::{Curve, Forecast, Prefix};
pub use key::{Key, KeyHasher};
pub use limits::{DATABASES_MAX, SLOT_COUNT};
pub use memory::{Allocator, Collected, HeapPage, LargeValue, SegmentUse};
pub use ops::{Condition, Cursor, Deadline, Item, Stored, ValueRef, Write};
pub use refused::{Refused, StartError};
pub use stats::{Progress, Stats, Work};
pub use top_keys::{BigKey, HotKey, HotKeys};
