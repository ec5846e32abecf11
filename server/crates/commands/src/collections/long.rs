//! Commands whose work grows with their collections.
//!
//! One that has more than [`SHORT_ROWS_MAX`] rows to handle is *long*. [`crate::run`] runs it at
//! once like any other. A shard that has other clients to serve runs it in steps instead:
//!
//! | command | in steps |
//! |---|---|
//! | a read of one key | [`write_long_reply`], from a copy-on-write snapshot |
//! | `ZREMRANGEBYSCORE` and the like | [`Removal`] |
//! | a command of a packed type | [`crate::LongPacked`] |
//! | `SORT`, set algebra, `ZRANGESTORE`, `GEOSEARCHSTORE` | [`crate::run_on_keys`] |

use std::ops::Range;

use velodrome_collections::steps::SHORT_ROWS_MAX;
use velodrome_collections::{Edits, Kind, View};
use velodrome_engine::{Engine, Key, ValueRef};
use velodrome_protocol::command::{
    Command, GeoCommand, HashCommand, HashRead, ListCommand, SetCommand, SortedRange,
    SortedSetCommand, StreamCommand,
};
use velodrome_protocol::resp::Encoder;

use super::{geo, hashes, lists, merges, resolve_range, sort, sorted, streams, write_all_rows};
use crate::access::Access;
use crate::limits::REMOVALS_PER_STEP_MAX;
use crate::transfer::hash_key;
use crate::{CommandEffects, ExecContext, Failure, ItemTransfer, types};

/// Whether a command can be long at all.
#[inline]
#[must_use]
pub fn may_be_long(command: &Command<'_>) -> bool {
    if let Command::Packed { command, .. } = command {
        return types::long::may_be_long(command);
    }
    matches!(
        command,
        Command::PackedKeys { .. }
            | Command::Hash {
                command: HashCommand::Read(HashRead::GetAll | HashRead::Keys | HashRead::Values),
                ..
            }
            | Command::SetMembers { command: SetCommand::All, .. }
            | Command::List { command: ListCommand::Range { .. }, .. }
            | Command::SortedSet {
                command: SortedSetCommand::Range(_) | SortedSetCommand::RemoveRange(_),
                ..
            }
            | Command::Geo { command: GeoCommand::Search(_), .. }
            | Command::Stream { command: StreamCommand::Range { .. }, .. }
    ) || merges_or_sorts(command)
}

/// Whether a command fetches whole collections, and computes its result from them.
#[inline]
#[must_use]
pub fn merges_or_sorts(command: &Command<'_>) -> bool {
    matches!(
        command,
        Command::Merge(_)
            | Command::Sort { .. }
            | Command::RangeStore { .. }
            | Command::GeoSearchStore { .. }
    )
}

/// Whether a command is long. The engine has all its keys.
#[inline]
pub fn is_long(
    engine: &Engine<impl CommandEffects>,
    command: &Command<'_>,
    db: u8,
    now_ms: u64,
) -> bool {
    may_be_long(command) && has_long_work(engine, command, db, now_ms)
}

#[inline(never)]
fn has_long_work(
    engine: &Engine<impl CommandEffects>,
    command: &Command<'_>,
    db: u8,
    now_ms: u64,
) -> bool {
    match command {
        Command::Packed { key, command } => {
            types::long::is_long(engine, command, (db, key), now_ms)
        }
        Command::PackedKeys { keys, command } => {
            types::long::is_long_on_keys(engine, command, (db, keys), now_ms)
        }
        _ => has_many_rows(command, &|key| paged_view(engine, (db, key), now_ms)),
    }
}

/// Whether a command is a long read of one key.
pub fn is_long_read(
    engine: &Engine<impl CommandEffects>,
    command: &Command<'_>,
    db: u8,
    now_ms: u64,
) -> bool {
    let keeps_lock = matches!(
        command,
        Command::SortedSet { command: SortedSetCommand::RemoveRange(_), .. }
            | Command::Packed { .. }
            | Command::PackedKeys { .. }
    );
    !keeps_lock && !merges_or_sorts(command) && is_long(engine, command, db, now_ms)
}

/// Whether a command that may be long is so. `view_of` finds the paged collections.
fn has_many_rows<'a>(command: &Command<'_>, view_of: &dyn Fn(&[u8]) -> Option<View<'a>>) -> bool {
    let is_many = |len: u64| len > SHORT_ROWS_MAX as u64;
    let large = |key, kind| view_of(key).filter(|it| it.kind() == kind && is_many(it.len()));
    let has_long_range = |key, range: &SortedRange<'_>| {
        u64::try_from(range.count).map_or(true, is_many)
            && large(key, Kind::Sorted).is_some_and(|it| long_ranks(&it, range).is_some())
    };
    let has_long_search =
        |key, search| large(key, Kind::Sorted).is_some_and(|view| geo::is_long(&view, search));
    match *command {
        Command::Hash { key, .. } => large(key, Kind::Hash).is_some(),
        Command::SetMembers { key, .. } => large(key, Kind::Set).is_some(),
        Command::List { key, command: ListCommand::Range { start, stop } } => {
            large(key, Kind::List)
                .is_some_and(|list| resolve_range(start, stop, list.len()).count() > SHORT_ROWS_MAX)
        }
        Command::SortedSet {
            key,
            command: SortedSetCommand::Range(ref range) | SortedSetCommand::RemoveRange(ref range),
        } => has_long_range(key, range),
        Command::RangeStore { keys, ref range } => has_long_range(keys.key(1), range),
        Command::Geo { key, command: GeoCommand::Search(ref search) } => {
            has_long_search(key, search)
        }
        Command::GeoSearchStore { keys, ref search } => has_long_search(keys.key(1), search),
        Command::Stream { key, command: StreamCommand::Range { start, end, reversed, count } } => {
            let len = |view| streams::ranks_between(&view, (start, end), reversed, count).count();
            count.is_none_or(is_many) && large(key, Kind::Stream).map(len) > Some(SHORT_ROWS_MAX)
        }
        Command::Merge(ref merge) => {
            let sources = merge.keys.iter().skip(merge.stores.into());
            // A flat collection has too few rows to matter.
            let lens = sources.map(|(key, _)| view_of(key).map_or(0, |view| view.len()));
            merges::rows_read(merge.operation, lens) > SHORT_ROWS_MAX
        }
        Command::Sort { keys, ref sort } => view_of(keys.key(keys.len() - 1)).is_some_and(|view| {
            // Each pattern looks up a key for each element.
            let (_, elements) = sort::window(sort, view.kind(), view.len());
            is_many(elements * sort.patterns().count().max(1) as u64)
        }),
        _ => false,
    }
}

fn paged_view<'e>(
    engine: &'e Engine<impl CommandEffects>,
    (db, key): (u8, &[u8]),
    now_ms: u64,
) -> Option<View<'e>> {
    match engine.peek(&hash_key(engine, db, key), now_ms)?.value {
        ValueRef::Collection(collection) => Some(collection.view()),
        _ => None,
    }
}

/// The ranks of a range that is valid and long.
fn long_ranks(sorted: &View<'_>, range: &SortedRange<'_>) -> Option<Range<u64>> {
    sorted::ranks(sorted, range).ok().filter(|ranks| ranks.clone().count() > SHORT_ROWS_MAX)
}

/// Writes the reply to a long read of one key, given the item that the key had.
///
/// # Panics
/// If [`is_long_read`] did not hold for the command and this item.
pub async fn write_long_reply(
    command: &Command<'_>,
    item: &ItemTransfer,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) {
    let view = &item.long_collection().expect("it is paged").view().at(ctx.wall_ms());
    match *command {
        Command::Hash { command: HashCommand::Read(ref read), .. } => {
            hashes::write_all(view, read, out).await;
        }
        Command::SetMembers { .. } => write_all_rows(view, out).await,
        Command::List { command: ListCommand::Range { start, stop }, .. } => {
            lists::write_range(view, resolve_range(start, stop, view.len()), out).await;
        }
        Command::SortedSet { command: SortedSetCommand::Range(ref range), .. } => {
            sorted::write_range(view, range, out).await;
        }
        Command::Geo { command: GeoCommand::Search(ref search), .. } => {
            geo::write_matches(view, search, out).await;
        }
        Command::Stream {
            command: StreamCommand::Range { start, end, reversed, count }, ..
        } => {
            let ranks = streams::ranks_between(view, (start, end), reversed, count);
            streams::write_range(view, ranks, reversed, out).await;
        }
        _ => unreachable!("{command:?} is no long read"),
    }
}

/// A long removal from a sorted set. Nothing else may write its key until it has ended.
#[derive(Debug)]
pub struct Removal {
    start: u64,
    len: u64,
    removed: u64,
}

impl Removal {
    /// The removal that a command makes, if it is a long one.
    pub fn of(
        engine: &Engine<impl CommandEffects>,
        command: &Command<'_>,
        db: u8,
        now_ms: u64,
    ) -> Option<Self> {
        let Command::SortedSet { key, command: SortedSetCommand::RemoveRange(range) } = command
        else {
            return None;
        };
        let view = paged_view(engine, (db, key), now_ms).filter(|it| it.kind() == Kind::Sorted)?;
        let ranks = long_ranks(&view, range)?;
        Some(Self { start: ranks.start, len: ranks.end - ranks.start, removed: 0 })
    }

    /// Removes the next members. After the last, returns how many there were.
    ///
    /// # Errors
    /// The error reply, if the engine refuses.
    pub fn step(
        &mut self,
        engine: &mut Engine<impl CommandEffects>,
        key: &Key<'_>,
        ctx: &ExecContext,
    ) -> Result<Option<u64>, Failure> {
        let count = (self.len - self.removed).min(REMOVALS_PER_STEP_MAX);
        let mut edits = Edits::new(Kind::Sorted);
        edits.cut(self.start, count);
        // It frees memory, so a full node must not refuse it halfway.
        let access = if self.removed == 0 { Access::Write } else { Access::Unrecorded };
        access.run(engine, key, ctx, |engine| {
            engine.without_memory_limit(|it| super::apply_edits(it, key, &edits, ctx))
        })?;
        self.removed += count;
        Ok((self.removed == self.len).then_some(self.len))
    }
}
