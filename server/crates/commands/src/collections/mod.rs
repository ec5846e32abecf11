//! Commands on hashes, lists, sets, sorted sets and streams.
//!
//! A command reads the collection through a view, decides what to change, and has the engine apply
//! these edits. Replicas and the append-only log replay the edits, so random choices are made here.
//! The command replies first: if it then fails, the error replaces its reply.

pub(crate) mod batches;
pub(crate) mod fields;
pub(crate) mod geo;
pub(crate) mod hashes;
pub(crate) mod lists;
pub(crate) mod long;
pub(crate) mod merges;
pub(crate) mod moves;
mod operands;
mod partitions;
mod random;
mod scan;
pub(crate) mod sets;
pub(crate) mod sort;
pub(crate) mod sorted;
pub(crate) mod streams;

use std::borrow::Cow;

use hashbrown::HashSet;
use smallvec::SmallVec;
use velodrome_collections::steps::{self, ROWS_PER_STEP, SHORT_ROWS_MAX};
use velodrome_collections::{Collection, Edits, Kind, Row, View};
use velodrome_engine::{Engine, Item, Key, ValueRef};
use velodrome_protocol::command::End;
use velodrome_protocol::resp::Encoder;

use crate::get::read;
use crate::limits::RESERVED_REPLY_BYTES_MAX;
use crate::{Action, CommandEffects, ExecContext, Failure, ItemTransfer, Keyspace, engine_failure};

/// The error for a key of the wrong type.
pub const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";

#[cold]
pub(crate) fn wrong_type(out: &mut Encoder<'_>) {
    out.error(WRONG_TYPE);
}

/// The client flags that GETITEM returns for a collection, to distinguish the types. They are 0 for
/// hashes.
#[must_use]
pub fn flags_of(kind: Kind) -> u32 {
    match kind {
        Kind::Hash => 0,
        Kind::List => u32::from_be_bytes(*b"LIST"),
        Kind::Set => u32::from_be_bytes(*b"SET "),
        Kind::Sorted => u32::from_be_bytes(*b"ZSET"),
        Kind::Stream => u32::from_be_bytes(*b"STRM"),
    }
}

/// The client flags that GETITEM returns for a hash with expiring fields.
pub const EXPIRING_HASH_FLAGS: u32 = u32::from_be_bytes(*b"HTTL");

/// The collection type that the client flags in a GETITEM reply indicate.
#[must_use]
pub fn kind_of_flags(flags: u32) -> Kind {
    Kind::ALL.into_iter().find(|kind| flags_of(*kind) == flags).unwrap_or(Kind::Hash)
}

/// The key has another type.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WrongType;

impl From<WrongType> for Failure {
    fn from(_: WrongType) -> Self {
        WRONG_TYPE.into()
    }
}

/// A key's collection; empty if the key does not exist.
pub(crate) struct CollectionRef<'e> {
    kind: Kind,
    seed: u64,
    wall_ms: u64,
    value: Value<'e>,
}

enum Value<'e> {
    Flat(Cow<'e, [u8]>),
    Tree(&'e Collection),
}

impl<'e> CollectionRef<'e> {
    /// The collection of an item.
    #[inline]
    pub(crate) fn of(item: Option<Item<'e>>, kind: Kind, seed: u64) -> Result<Self, WrongType> {
        let value = match item {
            Some(item) if item.tag != kind.tag() => return Err(WrongType),
            Some(Item { value: ValueRef::Collection(collection), .. }) => Value::Tree(collection),
            Some(item) => Value::Flat(item.value.as_bytes()),
            None => Value::Flat(Cow::Borrowed(b"")),
        };
        Ok(Self { kind, seed, wall_ms: 0, value })
    }

    /// The collection of a fetched item.
    fn fetched(item: Option<&'e ItemTransfer>, kind: Kind, seed: u64) -> Result<Self, WrongType> {
        let value = match item {
            Some(item) if item.kind() != Some(kind) => return Err(WrongType),
            Some(item) => {
                item.long_collection().map_or(Value::Flat(item.value().into()), Value::Tree)
            }
            None => Value::Flat(Cow::Borrowed(b"")),
        };
        Ok(Self { kind, seed, wall_ms: 0, value })
    }

    /// Hides the hash fields that have expired by now.
    pub(crate) fn at(self, ctx: &ExecContext) -> Self {
        Self { wall_ms: ctx.wall_ms(), ..self }
    }

    /// Its number of rows, if it is stored out of line and none of them has expired.
    fn paged_len(&self) -> Option<u64> {
        let Value::Tree(collection) = self.value else { return None };
        (self.view().hidden() == 0).then(|| collection.len())
    }

    #[inline]
    pub(crate) fn view(&self) -> View<'_> {
        let view = match &self.value {
            Value::Flat(flat) => View::flat(self.kind, self.seed, flat),
            Value::Tree(collection) => collection.view(),
        };
        view.at(self.wall_ms)
    }
}

/// Finds a collection for a command that reads it.
pub(crate) fn look_up_for_read<'e>(
    engine: &'e mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    kind: Kind,
    ctx: &ExecContext,
) -> Result<CollectionRef<'e>, WrongType> {
    let seed = engine.collection_seed();
    Ok(CollectionRef::of(read(engine, key, ctx), kind, seed)?.at(ctx))
}

/// Finds a collection for a command whose access has already been recorded.
pub(crate) fn look_up_for_write<'e>(
    engine: &'e Engine<impl CommandEffects>,
    key: &Key<'_>,
    kind: Kind,
    ctx: &ExecContext,
) -> Result<CollectionRef<'e>, WrongType> {
    let item = engine.peek(key, ctx.now_ms);
    Ok(CollectionRef::of(item, kind, engine.collection_seed())?.at(ctx))
}

/// Applies the edits, if there are any.
pub(crate) fn apply_edits(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    edits: &Edits,
    ctx: &ExecContext,
) -> Result<(), Failure> {
    if !edits.is_empty() {
        let edited = engine.edit(key, edits, ctx.default_job_expiry(key.db), ctx.now_ms);
        edited.map_err(|error| engine_failure(engine, &error))?;
    }
    Ok(())
}

/// Applies edits whose keyspace events are not named after their command.
fn apply_edits_with_events(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    edits: &Edits,
    events: &'static [&'static str],
    ctx: &ExecContext,
) -> Result<(), Failure> {
    engine.effects_mut().set_event_names(events);
    let changed = apply_edits(engine, key, edits, ctx);
    engine.effects_mut().set_event_names(&[]);
    changed
}

/// Replaces the key's value with a collection of `count` rows, and replies with `count`. An empty
/// collection deletes the key.
async fn store_result<'a>(
    keyspace: &mut impl Keyspace,
    key: &[u8],
    (kind, count): (Kind, usize),
    rows: impl Iterator<Item = Row<'a>>,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let expiry = keyspace.context().default_job_expiry(keyspace.db());
    let action = match count {
        0 => Action::Delete,
        1..=SHORT_ROWS_MAX => {
            let flat = velodrome_collections::flat(kind, rows);
            Action::Put(match flat.len() {
                ..=velodrome_collections::FLAT_LEN_MAX => {
                    ItemTransfer::collection(kind, flat, expiry)
                }
                // Only pages can be sent to another node in slices.
                _ => {
                    let paged = Collection::read(kind, keyspace.collection_seed(), &flat);
                    ItemTransfer::paged(paged, expiry)
                }
            })
        }
        _ => {
            let built = Collection::build(kind, keyspace.collection_seed(), count, rows).await;
            Action::Put(ItemTransfer::paged(built, expiry))
        }
    };
    keyspace.apply_one(key, action).await?;
    out.integer(count as i64);
    Ok(())
}

/// Fields or members of one command.
type Names<'a> = SmallVec<&'a [u8], 8>;

/// The number of distinct names.
fn count_distinct(names: &Names<'_>) -> i64 {
    match names.spilled() {
        true => names.iter().collect::<HashSet<_>>().len() as i64,
        false => (0..names.len()).filter(|at| !names[..*at].contains(&names[*at])).count() as i64,
    }
}

/// Resolves inclusive indexes to a range. Negative indexes count from the end; the range is empty
/// if `start` is after `stop`.
pub(crate) fn resolve_range(start: i64, stop: i64, len: u64) -> std::ops::Range<u64> {
    let len = len as i64;
    let position = |at: i64| if at < 0 { len + at } else { at };
    let (start, stop) = (position(start).max(0), position(stop).min(len - 1));
    if start > stop { 0..0 } else { start as u64..stop as u64 + 1 }
}

/// The row at this position.
pub(crate) fn row_at<'a>(view: &View<'a>, position: u64) -> Row<'a> {
    view.rows_from(position).next().unwrap_or_default()
}

/// Visits `count` rows of a list or a sorted set, from one end. Returns the edits that remove them.
fn pop_rows<'a>(view: &View<'a>, end: End, count: u64, visit: impl FnMut(Row<'a>)) -> Edits {
    let (len, mut edits) = (view.len(), Edits::new(view.kind()));
    if count > 0 {
        match end {
            End::First => view.rows().take(count as usize).for_each(visit),
            End::Last => view.rows_before(len).take(count as usize).for_each(visit),
        }
        edits.cut(if end == End::First { 0 } else { len - count }, count);
    }
    edits
}

/// Writes all rows of a collection, in the usual reply form of its type.
pub(crate) async fn write_all_rows(view: &View<'_>, out: &mut Encoder<'_>) {
    let len = view.len() as usize;
    match view.kind() {
        Kind::Hash | Kind::Stream => out.map(len),
        Kind::List => out.array(len),
        Kind::Set => out.set(len),
        Kind::Sorted => return sorted::write_members(view.rows(), len, true, out).await,
    }
    let has_values = matches!(view.kind(), Kind::Hash | Kind::Stream);
    let write = |row: Row<'_>, out: &mut Encoder<'_>| {
        out.bulk(row.name);
        if has_values {
            out.bulk(row.value);
        }
    };
    write_each(len, view.rows(), out, write).await;
}

/// Writes the first `len` items as elements of a reply, in steps if they are many.
pub(crate) async fn write_each<T>(
    len: usize,
    items: impl Iterator<Item = T>,
    out: &mut Encoder<'_>,
    mut write: impl FnMut(T, &mut Encoder<'_>),
) {
    let start = out.written_len();
    let write_one = |(at, item)| {
        // Growing a buffer of megabytes would copy it in one step, so its size is extrapolated.
        if at == ROWS_PER_STEP && len > SHORT_ROWS_MAX {
            let expected = (out.written_len() - start) * len.div_ceil(ROWS_PER_STEP);
            out.bytes().reserve((2 * expected).min(RESERVED_REPLY_BYTES_MAX));
        }
        write(item, out);
    };
    steps::for_each(len, (0..len).zip(items), write_one).await;
    if len > SHORT_ROWS_MAX {
        // Capacity counts as client memory.
        let capacity_max = 3 * out.written_len();
        out.bytes().shrink_to(capacity_max);
    }
}

pub(crate) fn bulk_or_null(value: Option<&[u8]>, out: &mut Encoder<'_>) {
    match value {
        Some(value) => out.bulk(value),
        None => out.null(),
    }
}

pub(crate) fn integer_or_null(number: Option<i64>, out: &mut Encoder<'_>) {
    match number {
        Some(number) => out.integer(number),
        None => out.null(),
    }
}
