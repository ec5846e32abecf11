//! The data commands: each takes a request, an engine and a context, and writes a reply.
//!
//! This crate has no access to sessions, other shards or the clock. The time and the caller's
//! settings are passed as an [`ExecContext`]. Every call appends exactly one reply; a returned
//! [`ZeroCopyValue`] is part of it.

mod access;
mod bitfield;
mod bits;
mod blocking;
mod bounded_counter;
mod budget;
mod collections;
mod counter;
mod counts;
mod decimal;
mod dump;
mod error_kind;
mod expire;
mod get;
mod growth;
mod hyperloglog;
pub mod json_text;
mod key_counts;
mod keyspace;
mod large;
mod lcs;
pub mod limits;
mod memcached;
mod memos;
mod multi_key;
mod murmur;
mod object;
mod patch;
mod queue;
mod ranking;
mod reply_len;
mod set;
pub mod shared;
mod simd;
#[cfg(test)]
mod test_client;
mod transfer;
mod tree;
mod types;

use std::num::NonZeroU64;
use std::sync::Arc;

pub use blocking::{
    WaitCondition, blocking_keys, limit_pop, pop_conditions, wait_conditions, write_empty_pop,
};
pub use budget::{Budget, OverBudget, ResultLimit};
pub use collections::long::{
    Removal, is_long, is_long_read, may_be_long, merges_or_sorts, write_long_reply,
};
pub use collections::sort::sort_reads_other_slots;
pub use collections::streams::builder::StreamBuilder;
pub use collections::streams::entry_id;
pub use collections::streams::fields::Schemas;
pub use collections::streams::read::StreamQuery;
pub use collections::{EXPIRING_HASH_FLAGS, WRONG_TYPE, flags_of, kind_of_flags};
pub use counts::{Event, MemcachedStats};
pub use dump::builder::PayloadBuilder;
pub use dump::{
    CORRUPT_PAYLOAD, dump_functions, dump_item, file, packed_of_payload, parse_functions,
    restore_payload_of_packed, restore_payloads, restore_payloads_from_rdb,
};
pub use error_kind::{
    ErrorKind, KEPT_FULL, LOST_READ, OUT_OF_MEMORY, UNCONFIRMED_READ, UNLOGGED_WRITE,
    WRITES_DELAYED,
};
pub use get::PACKED_ITEM;
pub use growth::{
    growth_bytes_max, may_amplify, may_grow_database, may_need_memory, written_database,
};
pub use keyspace::{Page, SCAN_UNITS, on_shard};
pub use memcached::{ONLY_MEMCACHED, is_placeholder, memcached_expiry_time};
pub use memos::Memos;
pub use multi_key::{
    Action, EachKey, Engines, Failure, FastPaths, Keyspace, Operation, Output, PairLimits,
    WireOperation, WireReply, has_independent_keys, has_long_values, is_bulk, on_keys, run_on_keys,
    value_lengths, written_keys,
};
pub use queue::{Backlog, GroupBacklog, backlog};
pub use ranking::{combine_big, combine_hot};
pub use reply_len::{reply_len, returns_data};
pub use simd::vectorised;
pub use transfer::{ItemTransfer, NO_DATABASE, NO_KEY, hash_key};
pub use tree::{TreeLevel, combine as combine_tree};
pub use types::keys::PackedRun;
pub use types::long::{LongPacked, may_be_long_on_short_value};
pub use types::run::{Earlier, Reversal};
pub use types::{
    BloomDefaults, JsonPath, JsonValue, PackedSettings, is_packed_type, module_types, modules,
};

use access::Access;
use collections::{geo, hashes, integer_or_null, lists, sets, sorted, streams};
use get::read;
use key_counts::KeyCounts;
use serde::{Deserialize, Serialize};
use velodrome_engine::limits::EXPIRES_AT_MS_MAX;
use velodrome_engine::{
    DatabaseSet, Effects, Engine, EngineError, ExpiryUpdate, Key, LargeValue, is_string_tag,
};
use velodrome_protocol::command::{
    Command, CommandError, Expiry, ExpiryOverflow, MemcachedCommand, MemoryCommand, Route,
};
use velodrome_protocol::resp::Encoder;
use velodrome_ring::colocation::Slots;

/// Client flags that HTTP gives to values that are JSON, and to strings that look like numbers.
pub const IS_JSON: u32 = u32::from_be_bytes(*b"JSON");
/// The same for text that is not JSON.
pub const IS_TEXT: u32 = u32::from_be_bytes(*b"TEXT");

/// The receiver of the engine's effects, which also keeps the memcached statistics.
pub trait CommandEffects: Effects {
    /// The memcached statistics.
    fn counts(&mut self) -> &mut MemcachedStats;

    /// The cache of memos, if there is one.
    fn memos(&self) -> Option<&Memos> {
        None
    }

    /// The same, to add one.
    fn memos_mut(&mut self) -> Option<&mut Memos> {
        None
    }

    /// Sets whether the following changes are hidden from WATCH.
    fn set_skip_watchers(&mut self, _skip: bool) {}

    /// Reports a flush that has found no keys, and so has no effects.
    fn flushed_nothing(&mut self) {}

    /// The slots of a database's keys.
    fn slots(&self, _db: u8) -> Slots {
        Slots::default()
    }

    /// The settings of packed types.
    fn packed_settings(&self) -> PackedSettings {
        PackedSettings::default()
    }

    /// Where changes of large packed values are recorded while they may have to be undone.
    fn reversals(&mut self) -> Option<&mut Vec<Reversal>> {
        None
    }
}

/// Runs a command on this shard's data, with any number of keys. `hashed_key` is its key if that is
/// already hashed. Returns `None`, writing nothing, if it is not a data command.
#[inline]
pub fn run(
    engine: &mut Engine<impl CommandEffects>,
    command: &Command<'_>,
    hashed_key: Option<&Key<'_>>,
    db: u8,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Option<Option<ZeroCopyValue>> {
    match command.route() {
        Route::Key(bytes) => {
            let key = match hashed_key.filter(|key| std::ptr::eq(key.bytes, bytes)) {
                Some(key) => *key,
                None => hash_key(engine, db, bytes),
            };
            Some(on_key(engine, command, &key, ctx, out))
        }
        Route::Keys(_) => {
            on_keys(engine, command, db, ctx, out);
            Some(None)
        }
        _ => on_shard(engine, command, db, ctx, out).then_some(None),
    }
}

/// Runs a command on one key. `key` is that key, already hashed.
///
/// # Panics
/// If the command's route is not `Route::Key`.
#[inline(always)]
pub fn on_key(
    engine: &mut Engine<impl CommandEffects>,
    command: &Command<'_>,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Option<ZeroCopyValue> {
    match command {
        Command::Get { .. } => return get::get(engine, key, ctx, out),
        Command::Set(set) if !ctx.no_touch => return set::set(engine, set, key, ctx, out),
        Command::IncrBy { delta, .. } if !ctx.no_touch => {
            counter::add(engine, key, *delta, ctx, out)
        }
        Command::Memcached(MemcachedCommand::Key(request)) => {
            return memcached::run(engine, request, key, ctx, out);
        }
        _ => return on_key_cold(engine, command, key, ctx, out),
    }
    None
}

/// Runs the less frequent single-key commands, out of line to keep [`on_key`] small.
#[inline(never)]
fn on_key_cold(
    engine: &mut Engine<impl CommandEffects>,
    command: &Command<'_>,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Option<ZeroCopyValue> {
    let start = out.written_len();
    let run = |engine: &mut Engine<_>| dispatch(engine, command, key, ctx, out);
    Access::of(command, ctx).run(engine, key, ctx, run).unwrap_or_else(|failure| {
        // A write replies before it applies its edits, which the engine may reject.
        out.bytes().truncate(start);
        out.error(&failure);
        None
    })
}

#[inline(never)]
fn dispatch(
    engine: &mut Engine<impl CommandEffects>,
    command: &Command<'_>,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Result<Option<ZeroCopyValue>, Failure> {
    if needs_string(command)
        && engine.peek(key, ctx.now_ms).is_some_and(|item| !is_string_tag(item.tag))
    {
        // The access counts all the same.
        read(engine, key, ctx);
        return Err(WRONG_TYPE.into());
    }
    match command {
        Command::Set(set) => return Ok(set::set(engine, set, key, ctx, out)),
        Command::IncrBy { delta, .. } => counter::add(engine, key, *delta, ctx, out),
        Command::GetEx { expiry, .. } => return get::get_ex(engine, key, *expiry, ctx, out),
        Command::GetDel { .. } => return Ok(get::get_del(engine, key, ctx, out)),
        Command::MGet { .. } => {
            let item = read(engine, key, ctx).filter(|it| is_string_tag(it.tag));
            out.array(1);
            return Ok(get::value_or_null(item, out));
        }
        Command::StrLen { .. } => {
            out.integer(read(engine, key, ctx).map_or(0, |item| item.value.len() as i64));
        }
        Command::GetRange { start, end, .. } => {
            get::range(read(engine, key, ctx), *start, *end, out)
        }
        Command::IncrByFloat { delta, .. } => counter::add_float(engine, key, delta, ctx, out)?,
        Command::IncrEx { increment, .. } => {
            bounded_counter::run(engine, key, increment, ctx, out)?
        }
        Command::Append { value, .. } => out.integer(patch::append(engine, key, value, ctx)?),
        Command::SetRange { offset, value, .. } => {
            out.integer(patch::set_range(engine, key, *offset, value, ctx)?);
        }
        Command::GetItem { .. } => return Ok(get::get_item(engine, key, ctx, out)),
        Command::DelEx { condition, .. } => set::delete_if(engine, key, *condition, ctx, out),
        Command::Digest { .. } => set::digest(read(engine, key, ctx), out),
        Command::Expire { expiry, condition, .. } => {
            out.integer(expire::expire(engine, key, *expiry, *condition, ctx)?.into());
        }
        Command::Ttl { unit, absolute, .. } => {
            out.integer(expire::ttl(engine.peek(key, ctx.now_ms), *unit, *absolute, ctx));
        }
        Command::Persist { .. } => out.integer(expire::persist(engine, key, ctx)?.into()),
        Command::Dump { .. } => dump::dump(read(engine, key, ctx), ctx, out),
        Command::DumpItem { .. } => dump::dump_item(engine, key, ctx, out),
        Command::Restore { restore, .. } => dump::restore(engine, key, restore, ctx, out)?,
        Command::Type { .. } => {
            out.simple(engine.peek(key, ctx.now_ms).map_or("none", |item| object::type_of(&item)));
        }
        Command::Object(command) => object::object(engine, command, key, ctx, out),
        Command::Memory(MemoryCommand::Usage { .. }) => {
            integer_or_null(engine.item_bytes(key, ctx.now_ms).map(|bytes| bytes as i64), out);
        }
        Command::Move { db, .. } => out.integer(transfer::move_to(engine, key, *db, ctx)?.into()),
        Command::GetBit { offset, .. } => out.integer(bits::get(read(engine, key, ctx), *offset)),
        Command::SetBit { offset, on, .. } => bits::set(engine, key, *offset, *on, ctx, out)?,
        Command::BitCount { range, .. } => out.integer(bits::count(read(engine, key, ctx), *range)),
        Command::BitPos { on, range, .. } => {
            out.integer(bits::find(read(engine, key, ctx), *on, *range))
        }
        Command::BitField { fields, .. } => bitfield::run(engine, key, fields, ctx, out)?,
        Command::Hash { command, .. } => hashes::run(engine, command, key, ctx, out)?,
        Command::List { command, .. } => lists::run(engine, command, key, ctx, out)?,
        Command::SetMembers { command, .. } => sets::run(engine, command, key, ctx, out)?,
        Command::SortedSet { command, .. } => sorted::run(engine, command, key, ctx, out)?,
        Command::Geo { command, .. } => geo::run(engine, command, key, ctx, out)?,
        Command::Stream { command, .. } => streams::run(engine, command, key, ctx, out)?,
        Command::Packed { command, .. } => return types::run::run(engine, command, key, ctx, out),
        Command::PfAdd { elements, .. } => {
            out.integer(hyperloglog::add(engine, key, *elements, ctx)?.into())
        }
        Command::PfCountOrMerge { stores: false, .. } => {
            out.integer(hyperloglog::count(engine, key, ctx)?)
        }
        Command::Del { .. } => out.integer(engine.delete(key, ctx.now_ms).into()),
        Command::Exists { .. } => out.integer(engine.count_lookup(key, ctx.now_ms).into()),
        Command::Touch { .. } => out.integer(access::touch(engine, key, ctx.now_ms).into()),
        // A multi-key command that was given one key.
        _ => on_keys(engine, command, key.db, ctx, out),
    }
    Ok(None)
}

/// Whether a command must fail with WRONGTYPE on a non-string key. GET and SET check that
/// themselves.
fn needs_string(command: &Command<'_>) -> bool {
    matches!(
        command,
        Command::GetEx { .. }
            | Command::GetDel { .. }
            | Command::StrLen { .. }
            | Command::Digest { .. }
            | Command::GetRange { .. }
            | Command::IncrByFloat { .. }
            | Command::IncrEx { .. }
            | Command::Append { .. }
            | Command::SetRange { .. }
            | Command::GetBit { .. }
            | Command::SetBit { .. }
            | Command::BitCount { .. }
            | Command::BitPos { .. }
            | Command::BitField { .. }
    )
}

/// A large value that is sent directly from storage instead of being copied into its reply.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ZeroCopyValue {
    #[serde(with = "large")]
    /// The value to send.
    pub value: Arc<LargeValue>,
    /// How many bytes of the reply follow the value.
    pub trailing_len: u8,
}

/// The time and the settings under which a command runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct ExecContext {
    /// The node's clock, in milliseconds since 1970. TTLs use it because it cannot be set.
    pub now_ms: u64,
    /// How far the system's wall clock is ahead of the node's clock.
    pub wall_offset_ms: i64,
    /// The TTL of items written without one; 0 means no expiry.
    pub default_ttl_ms: u64,
    /// In these databases, collections and counters do not get that TTL.
    pub kept_databases: DatabaseSet,
    /// CLIENT NO-TOUCH: commands do not update the recency or frequency of keys.
    pub no_touch: bool,
    /// How many databases the node has.
    pub databases: u8,
    /// The most entries in a block of approximate stream trimming; 0 means no limit.
    pub stream_node_entries_max: u16,
    /// The limit on a reply or an intermediate result.
    pub result_limit: ResultLimit,
}

impl ExecContext {
    /// The wall-clock time that clients see, as Unix time in milliseconds.
    #[inline]
    pub fn wall_ms(&self) -> u64 {
        self.to_wall_ms(self.now_ms)
    }

    /// Converts a time on the node's clock to wall-clock time.
    #[inline]
    pub fn to_wall_ms(&self, at_ms: u64) -> u64 {
        at_ms.saturating_add_signed(self.wall_offset_ms)
    }

    /// The expiry time that a request specifies, on the node's clock. It may be in the past.
    ///
    /// # Errors
    /// If it does not fit into 64 bits.
    #[inline]
    pub fn expiry_time(&self, expiry: Expiry) -> Result<Option<i64>, ExpiryOverflow> {
        let expires_at_ms = expiry.expires_at_ms(self.wall_ms())?;
        Ok(expires_at_ms.map(|wall_ms| wall_ms.saturating_sub(self.wall_offset_ms)))
    }

    /// The expiry of a write that does not specify one.
    #[inline]
    pub(crate) fn default_expiry(&self) -> ExpiryUpdate {
        match self.default_ttl_ms {
            0 => ExpiryUpdate::Never,
            ttl_ms => ExpiryUpdate::At(clamp_expiry(self.now_ms.saturating_add(ttl_ms))),
        }
    }

    /// The same for a new collection or counter. In a kept database it may be part of a queue, which
    /// must not expire with its jobs.
    #[inline]
    pub(crate) fn default_job_expiry(&self, db: u8) -> ExpiryUpdate {
        match self.default_ttl_ms == 0 || self.kept_databases.contains(db) {
            true => ExpiryUpdate::Never,
            false => self.default_expiry(),
        }
    }

    /// The database with this number, if the node has it.
    pub fn database(&self, db: i64) -> Option<u8> {
        u8::try_from(db).ok().filter(|db| *db < self.databases)
    }

    /// Whether an expiry time from a request has passed.
    pub fn is_past(&self, expires_at_ms: i64) -> bool {
        expires_at_ms <= 0 || expires_at_ms as u64 <= self.now_ms
    }
}

/// Clamps an expiry time to what items can store: 0 becomes the first millisecond, and anything
/// after the year 10889 the last one.
pub(crate) fn clamp_expiry(expires_at_ms: u64) -> NonZeroU64 {
    NonZeroU64::new(expires_at_ms.min(EXPIRES_AT_MS_MAX)).unwrap_or(NonZeroU64::MIN)
}

/// The error for a write that exceeds the item limit.
const TOO_MANY_ITEMS: &str = "OOM command not allowed when there are 'max-items' items.";
/// The reply when a value would be longer than the limit.
const TOO_LONG: &str = "ERR string exceeds maximum allowed size (proto-max-bulk-len)";

/// Writes the reply to a change that the engine rejected.
#[cold]
pub fn write_engine_error(
    engine: &Engine<impl CommandEffects>,
    error: &EngineError,
    out: &mut Encoder<'_>,
) {
    out.error(&engine_failure(engine, error));
}

/// The error reply to a change that the engine rejected.
#[cold]
pub(crate) fn engine_failure(engine: &Engine<impl CommandEffects>, error: &EngineError) -> Failure {
    match error {
        EngineError::OutOfMemory { .. } => OUT_OF_MEMORY.into(),
        EngineError::KeptDatabasesFull { .. } => KEPT_FULL.into(),
        EngineError::TooManyItems { .. } => TOO_MANY_ITEMS.into(),
        EngineError::NotAnInteger => "ERR value is not an integer or out of range".into(),
        EngineError::Overflow => "ERR increment or decrement would overflow".into(),
        EngineError::ItemTooLong { len, .. } if *len > engine.limits().value_len_max => {
            TOO_LONG.into()
        }
        EngineError::ItemTooLong { .. }
        | EngineError::CollectionTooLong { .. }
        | EngineError::KeyTooLong { .. } => format!("ERR {error}").into(),
    }
}

/// The error for an expiry time that does not fit into 64 bits.
#[cold]
pub(crate) fn invalid_expire(command: &'static str) -> Failure {
    CommandError::InvalidExpire { command }.into()
}
