//! The data commands: each takes a request, an engine and a context, and writes a reply.
//!
//! This crate has no access to sessions, other shards or the clock. The time and the caller's
//! settings are passed as an [`ExecContext`]. Every call appends exactly one reply; a returned
//! [`ZeroCopyValue`] is part of it.

mod bitfield;
mod bits;
mod budget;
mod collections;
#[cfg(test)]
mod conversation;
mod counter;
mod counts;
mod deadline;
mod decimal;
mod dump;
mod get;
mod keyspace;
mod large;
mod lcs;
pub mod limits;
mod many;
mod memcached;
mod mentions;
mod object;
mod patch;
mod ranking;
mod set;
pub mod shared;
mod transfer;
mod tree;
mod unique;
mod wish;

use std::num::NonZeroU64;
use std::sync::Arc;

pub use bits::{bit_sources, join};
pub use budget::{Budget, OverBudget, ResultLimit};
pub use collections::geo::places_fetched;
pub use collections::merges::merge_fetched;
pub use collections::moves::range_fetched;
pub use collections::sort::{Lookup, Sorting, sorts_by_others};
pub use collections::streams::entry_of;
pub use collections::{FIELDS_EXPIRE, WRONG_TYPE};
pub use collections::{flags_of, kind_of_flags};
pub use counts::{Counts, Event};
pub use dump::{DAMAGED_PAYLOAD, dump_functions, dumps_of, dumps_of_object, file, functions_of};
pub use keyspace::{Page, on_shard, scan_page};
pub use lcs::answer as answer_lcs;
pub use many::{existing, has_long_values, lengths, on_keys, refuse_pairs};
pub use memcached::{ONLY_MEMCACHED, end_of, is_void};
pub use mentions::Mentions;
pub use ranking::{combine_big, combine_hot};
pub use transfer::{Carried, NO_DATABASE, NO_KEY, refuse_copy};
pub use tree::{TreeLevel, combine as combine_tree};
pub use unique::unique_fetched;
pub use wish::{Wish, keys_to_await, wishes};

use collections::{geo, hashes, lists, sets, sorted, streams};
use serde::{Deserialize, Serialize};
use velodrome_collections::Kind;
use velodrome_engine::limits::DEADLINE_MS_MAX;
use velodrome_engine::{Deadline, Effects, Engine, Key, LargeValue, Refused};
use velodrome_protocol::command::{
    Command, DeadlineOverflow, Expiry, MemcachedCommand, MemoryCommand, Route,
};
use velodrome_protocol::resp::Encoder;

/// Client flags that HTTP gives to values that are JSON, and to strings that look like numbers.
pub const IS_JSON: u32 = u32::from_be_bytes(*b"JSON");
/// The same for text that is not JSON.
pub const IS_TEXT: u32 = u32::from_be_bytes(*b"TEXT");

/// The receiver of the engine's effects, which also keeps the memcached statistics.
pub trait Listener: Effects {
    /// The memcached statistics.
    fn counts(&mut self) -> &mut Counts;

    /// Sets whether the following changes are hidden from WATCH.
    fn spare_watchers(&mut self, _spares: bool) {}
}

/// Runs a command on this shard's data, with any number of keys. `hashed_key` is its key if that is
/// already hashed. Returns `None`, writing nothing, if it is not a data command.
#[inline]
pub fn run(
    engine: &mut Engine<impl Listener>,
    command: &Command<'_>,
    known: Option<&Key<'_>>,
    db: u8,
    moment: &Moment,
    out: &mut Encoder<'_>,
) -> Option<Option<Tail>> {
    match command.route() {
        Route::Key(bytes) => {
            let key = match known.filter(|key| std::ptr::eq(key.bytes, bytes)) {
                Some(key) => *key,
                None => engine.hasher().key(db, velodrome_ring::slot(bytes), bytes),
            };
            Some(on_key(engine, command, &key, moment, out))
        }
        Route::Keys(_) => {
            on_keys(engine, command, db, moment, out);
            Some(None)
        }
        _ => on_shard(engine, command, db, moment, out).then_some(None),
    }
}

/// Runs a command on one key. `key` is that key, already hashed.
///
/// # Panics
/// If the command's route is not `Route::Key`.
#[inline(always)]
pub fn on_key(
    engine: &mut Engine<impl Listener>,
    command: &Command<'_>,
    key: &Key<'_>,
    moment: &Moment,
    out: &mut Encoder<'_>,
) -> Option<Tail> {
    match command {
        Command::Get { .. } => return get::get(engine, key, moment, out),
        Command::Set(set) => return set::set(engine, set, key, moment, out),
        Command::IncrBy { delta, .. } => counter::add(engine, key, *delta, moment, out),
        Command::Memcached(MemcachedCommand::Ask(ask)) => {
            return memcached::run(engine, ask, key, moment, out);
        }
        _ => return rarer(engine, command, key, moment, out),
    }
    None
}

#[inline(never)]
fn rarer(
    engine: &mut Engine<impl Listener>,
    command: &Command<'_>,
    key: &Key<'_>,
    moment: &Moment,
    out: &mut Encoder<'_>,
) -> Option<Tail> {
    if needs_string(command)
        && engine.peek(key, moment.now_ms).is_some_and(|item| Kind::is_any(item.tag))
    {
        collections::wrong_type(out);
        return None;
    }
    match command {
        Command::GetEx { expiry, .. } => return get::get_ex(engine, key, *expiry, moment, out),
        Command::GetDel { .. } => return get::get_del(engine, key, moment, out),
        Command::MGet { .. } => {
            out.array(1);
            return get::get_if_string(engine, key, moment, out);
        }
        Command::StrLen { .. } => get::len(engine, key, moment, out),
        Command::GetRange { start, end, .. } => {
            get::range(engine, key, *start, *end, moment, out);
        }
        Command::IncrByFloat { delta, .. } => {
            counter::add_float(engine, key, delta, moment, out);
        }
        Command::Append { value, .. } => patch::append(engine, key, value, moment, out),
        Command::SetRange { offset, value, .. } => {
            patch::set_range(engine, key, *offset, value, moment, out);
        }
        Command::GetItem { .. } => return get::get_item(engine, key, moment, out),
        Command::DelEx { condition, .. } => set::delete_if(engine, key, *condition, moment, out),
        Command::Digest { .. } => set::digest(engine, key, moment, out),
        Command::Expire { expiry, condition, .. } => {
            deadline::expire(engine, key, *expiry, *condition, moment, out);
        }
        Command::Ttl { unit, absolute, .. } => {
            deadline::ttl(engine, key, *unit, *absolute, moment, out);
        }
        Command::Persist { .. } => deadline::persist(engine, key, moment, out),
        Command::Dump { .. } => dump::dump(engine, key, moment, out),
        Command::Restore { restore, .. } => dump::restore(engine, key, restore, moment, out),
        Command::Type { .. } => object::type_name(engine, key, moment, out),
        Command::Object(command) => object::object(engine, command, key, moment, out),
        Command::Memory(MemoryCommand::Usage { .. }) => object::usage(engine, key, moment, out),
        Command::Move { db, .. } => transfer::move_to(engine, key, *db, moment, out),
        Command::GetBit { offset, .. } => bits::get(engine, key, *offset, moment, out),
        Command::SetBit { offset, on, .. } => bits::set(engine, key, *offset, *on, moment, out),
        Command::BitCount { range, .. } => bits::count(engine, key, *range, moment, out),
        Command::BitPos { on, range, .. } => bits::find(engine, key, *on, *range, moment, out),
        Command::BitField { fields, .. } => bitfield::run(engine, key, fields, moment, out),
        Command::Hash { command, .. } => hashes::run(engine, command, key, moment, out),
        Command::List { command, .. } => lists::run(engine, command, key, moment, out),
        Command::Members { command, .. } => sets::run(engine, command, key, moment, out),
        Command::Sorted { command, .. } => sorted::run(engine, command, key, moment, out),
        Command::Geo { command, .. } => geo::run(engine, command, key, moment, out),
        Command::Stream { command, .. } => streams::run(engine, command, key, moment, out),
        Command::AddUnique { elements, .. } => unique::add(engine, key, *elements, moment, out),
        Command::Del { .. } => out.integer(engine.delete(key, moment.now_ms).into()),
        Command::Exists { .. } => out.integer(engine.peek(key, moment.now_ms).is_some().into()),
        Command::Touch { .. } => out.integer(engine.touch(key, moment.now_ms).into()),
        // A multi-key command that was given one key.
        _ => on_keys(engine, command, key.db, moment, out),
    }
    None
}

/// Whether a command rejects keys of another type. GET and SET check that themselves.
fn needs_string(command: &Command<'_>) -> bool {
    matches!(
        command,
        Command::GetEx { .. }
            | Command::GetDel { .. }
            | Command::StrLen { .. }
            | Command::Digest { .. }
            | Command::GetRange { .. }
            | Command::IncrByFloat { .. }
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
pub struct Tail {
    #[serde(with = "large")]
    /// The value to send.
    pub value: Arc<LargeValue>,
    /// How many bytes of the reply follow the value.
    pub after: u8,
}

/// The time and the settings under which a command runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Moment {
    /// The node's clock, in milliseconds since 1970. TTLs use it because it cannot be set.
    pub now_ms: u64,
    /// How far the system's wall clock is ahead of the node's clock.
    pub ahead_ms: i64,
    /// The TTL of items written without one; 0 means no expiry.
    pub default_ttl_ms: u64,
    /// CLIENT NO-TOUCH: reads do not update the recency of keys.
    pub no_touch: bool,
    /// How many databases the node has.
    pub databases: u8,
    /// The limit on a reply or an intermediate result.
    pub result_limit: ResultLimit,
}

impl Moment {
    /// The wall-clock time that clients see, as Unix time in milliseconds.
    #[inline]
    pub fn wall_ms(&self) -> u64 {
        self.wall_of(self.now_ms)
    }

    /// Converts a time on the node's clock to wall-clock time.
    #[inline]
    pub fn wall_of(&self, at_ms: u64) -> u64 {
        at_ms.saturating_add_signed(self.ahead_ms)
    }

    /// The expiry time that a request specifies, on the node's clock. It may be in the past.
    ///
    /// # Errors
    /// If it does not fit into 64 bits.
    #[inline]
    pub fn deadline_of(&self, expiry: Expiry) -> Result<Option<i64>, DeadlineOverflow> {
        let deadline_ms = expiry.deadline_ms(self.wall_ms())?;
        Ok(deadline_ms.map(|wall_ms| wall_ms.saturating_sub(self.ahead_ms)))
    }

    /// The expiry of a write that does not specify one.
    #[inline]
    pub(crate) fn default_deadline(&self) -> Deadline {
        match self.default_ttl_ms {
            0 => Deadline::Never,
            ttl_ms => Deadline::At(clamped(self.now_ms.saturating_add(ttl_ms))),
        }
    }

    /// The database with this number, if the node has it.
    pub fn database(&self, db: i64) -> Option<u8> {
        u8::try_from(db).ok().filter(|db| *db < self.databases)
    }

    /// Whether an expiry time from a request has passed.
    pub fn is_past(&self, deadline_ms: i64) -> bool {
        deadline_ms <= 0 || deadline_ms as u64 <= self.now_ms
    }
}

/// Clamps an expiry time to what items can store: 0 becomes the first millisecond, and anything
/// after the year 10889 the last one.
pub(crate) fn clamped(deadline_ms: u64) -> NonZeroU64 {
    NonZeroU64::new(deadline_ms.min(DEADLINE_MS_MAX)).unwrap_or(NonZeroU64::MIN)
}

/// The error for a write that exceeds the memory limit.
pub const NO_ROOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";
/// The error for a write that exceeds the item limit.
const NO_PLACE: &str = "OOM command not allowed when there are 'max-items' items.";
/// The reply when a value would be longer than the limit.
const TOO_LONG: &str = "ERR string exceeds maximum allowed size (proto-max-bulk-len)";

/// Writes the reply to a change that the engine rejected.
#[cold]
pub fn refuse(engine: &Engine<impl Listener>, refused: &Refused, out: &mut Encoder<'_>) {
    match refused {
        Refused::OutOfMemory { .. } => out.error(NO_ROOM),
        Refused::TooManyItems { .. } => out.error(NO_PLACE),
        Refused::NotAnInteger => out.error("ERR value is not an integer or out of range"),
        Refused::Overflow => out.error("ERR increment or decrement would overflow"),
        Refused::ItemTooLong { len, .. } if *len > engine.limits().value_len_max => {
            out.error(TOO_LONG);
        }
        Refused::ItemTooLong { .. }
        | Refused::CollectionTooLong { .. }
        | Refused::KeyTooLong { .. } => {
            out.error(&format!("ERR {refused}"));
        }
    }
}

#[cold]
pub(crate) fn too_long(out: &mut Encoder<'_>) {
    out.error(TOO_LONG);
}

/// Writes the error for an expiry time that does not fit into 64 bits.
#[cold]
pub(crate) fn invalid_expire(command: &'static str, out: &mut Encoder<'_>) {
    out.error(&velodrome_protocol::command::Refused::InvalidExpire { command }.to_string());
}
