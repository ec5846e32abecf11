//! How long the reply to a command will be, judged from its key before it runs.
//!
//! A node that is short of client memory delays reads with long replies, and lets the others run. A
//! command that removes what it returns has no length here, so that a queue can always be drained.

use std::ops::Range;

use velodrome_collections::{Kind, Row, View};
use velodrome_engine::{Engine, ValueRef};
use velodrome_protocol::command::{
    Command, FieldCommand, GeoCommand, HashCommand, HashRead, ListCommand, MemcachedCommand,
    SetCommand, SortedSetCommand, Spec, StreamCommand, flags,
};
use velodrome_protocol::memcached::Operation;

use crate::CommandEffects;
use crate::collections::{CollectionRef, resolve_range, sorted, streams};
use crate::limits::{ELEMENT_OVERHEAD_BYTES, SMALL_REPLY_BYTES};
use crate::transfer::hash_key;

/// Up to this many rows are measured one by one. For more, their mean length counts.
const MEASURED_ROWS_MAX: u64 = 64;
/// The rows that are assumed for a command whose count is known only once it has run.
const UNKNOWN_ROWS: u64 = 1024;

/// Whether the reply to a command on keys may contain stored data.
#[must_use]
pub fn returns_data(spec: &Spec, command: &Command<'_>) -> bool {
    match command {
        Command::Get { .. }
        | Command::GetEx { .. }
        | Command::GetRange { .. }
        | Command::GetItem { .. }
        | Command::MGet { .. }
        | Command::Dump { .. }
        | Command::DumpItem { .. }
        | Command::ReadStreams(_)
        | Command::Geo { command: GeoCommand::Search(_), .. } => true,
        Command::Memcached(MemcachedCommand::Key(request)) => {
            matches!(request.operation, Operation::Get(_))
        }
        Command::Hash { command: HashCommand::Read(read), .. } => !matches!(
            read,
            HashRead::Exists { .. }
                | HashRead::Len
                | HashRead::StrLen { .. }
                | HashRead::Ttls { .. }
        ),
        Command::Hash { command, .. } => {
            matches!(command, HashCommand::Fields(FieldCommand::GetEx { .. }))
        }
        Command::List { command, .. } => {
            matches!(
                command,
                ListCommand::Get { .. } | ListCommand::Range { .. } | ListCommand::Find { .. }
            )
        }
        Command::SetMembers { command, .. } => {
            matches!(command, SetCommand::All | SetCommand::Random { .. } | SetCommand::Scan(_))
        }
        Command::SortedSet { command, .. } => matches!(
            command,
            SortedSetCommand::Range(_)
                | SortedSetCommand::Random { .. }
                | SortedSetCommand::Scan(_)
        ),
        Command::Stream { command, .. } => matches!(
            command,
            StreamCommand::Range { .. }
                | StreamCommand::Pending { .. }
                | StreamCommand::Claim { .. }
                | StreamCommand::AutoClaim { .. }
                | StreamCommand::Info { .. }
        ),
        Command::Merge(merge) => !merge.stores,
        Command::Sort { sort, .. } => !sort.stores,
        Command::Packed { command, .. } | Command::PackedKeys { command, .. } => {
            !command.writes && !spec.flags.contains(flags::FAST)
        }
        _ => false,
    }
}

/// About how many bytes one key adds to the reply to a command that [`returns_data`]. It is below
/// [`SMALL_REPLY_BYTES`] only if the reply is certain to be short. With `shares_values`, a large string
/// that is sent from where it is stored does not count.
pub fn reply_len(
    engine: &Engine<impl CommandEffects>,
    command: &Command<'_>,
    (db, key): (u8, &[u8]),
    now_ms: u64,
    shares_values: bool,
) -> usize {
    let Some(item) = engine.peek(&hash_key(engine, db, key), now_ms) else { return 0 };
    let value_len = item.value.len();
    if let Some(kind) = Kind::ALL.into_iter().find(|kind| kind.tag() == item.tag)
        && let Ok(collection) = CollectionRef::of(Some(item), kind, engine.collection_seed())
    {
        return Rows { view: collection.view(), value_len }.reply_len(command);
    }
    match *command {
        Command::Get { .. } | Command::GetEx { .. } | Command::Memcached(_)
            if shares_values && matches!(item.value, ValueRef::Large(_)) =>
        {
            0
        }
        Command::GetRange { start, end, .. } => {
            count_of(&resolve_range(start, end, value_len as u64)) as usize
        }
        Command::Packed { command, .. } => value_len.saturating_mul(command.args.len().max(1)),
        _ => value_len,
    }
}

/// A collection, and the length of its encoding.
struct Rows<'a> {
    view: View<'a>,
    value_len: usize,
}

impl Rows<'_> {
    fn reply_len(&self, command: &Command<'_>) -> usize {
        let (view, len) = (&self.view, self.view.len());
        match (view.kind(), *command) {
            (Kind::Hash, Command::Hash { command, .. }) => match command {
                HashCommand::Read(HashRead::Get { field }) => self.field_len(field),
                HashCommand::Read(HashRead::MGet { fields })
                | HashCommand::Fields(FieldCommand::GetEx { fields, .. }) => {
                    fields.iter().map(|field| self.field_len(field)).sum()
                }
                HashCommand::Read(HashRead::Random { count, .. }) => self.random_len(count),
                HashCommand::Read(HashRead::Scan(scan)) => self.mean_len(scan.count.min(len)),
                _ => self.mean_len(len),
            },
            (Kind::List, Command::List { command, .. }) => match command {
                ListCommand::Range { start, stop } => {
                    self.ranks_len(&resolve_range(start, stop, len))
                }
                ListCommand::Find { count: Some(0), .. } => self.mean_len(len),
                ListCommand::Find { count: Some(count), .. } => self.mean_len(count.min(len)),
                _ => self.mean_len(1),
            },
            (_, Command::SetMembers { command: SetCommand::Random { count }, .. })
            | (_, Command::SortedSet { command: SortedSetCommand::Random { count, .. }, .. }) => {
                self.random_len(count)
            }
            (_, Command::SetMembers { command: SetCommand::Scan(scan), .. })
            | (_, Command::SortedSet { command: SortedSetCommand::Scan(scan), .. }) => {
                self.mean_len(scan.count.min(len))
            }
            (Kind::Sorted, Command::SortedSet { command: SortedSetCommand::Range(range), .. }) => {
                sorted::ranks(view, &range).map_or(0, |ranks| self.ranks_len(&ranks))
            }
            (_, Command::Geo { command: GeoCommand::Search(search), .. }) => {
                self.mean_len(search.count.map_or(UNKNOWN_ROWS, u64::from).min(len))
            }
            // The rows of a stream share their field names, so their own lengths say too little.
            (Kind::Stream, Command::Stream { command, .. }) => self.mean_len(match command {
                StreamCommand::Range { start, end, reversed, count } => {
                    count_of(&streams::ranks_between(view, (start, end), reversed, count))
                }
                _ => UNKNOWN_ROWS.min(len),
            }),
            (_, Command::ReadStreams(read)) => {
                self.mean_len(if read.count == 0 { UNKNOWN_ROWS } else { read.count }.min(len))
            }
            // The patterns name further keys, whose values may have any length.
            (_, Command::Sort { sort, .. }) if sort.patterns().next().is_some() => {
                self.mean_len(len).max(SMALL_REPLY_BYTES)
            }
            _ => self.mean_len(len),
        }
    }

    fn field_len(&self, field: &[u8]) -> usize {
        self.view.get(field).map_or(0, row_len)
    }

    /// A negative count repeats rows.
    fn random_len(&self, count: Option<i64>) -> usize {
        let count = count.unwrap_or(1);
        self.mean_len(
            u64::try_from(count).map_or(count.unsigned_abs(), |it| it.min(self.view.len())),
        )
    }

    fn ranks_len(&self, ranks: &Range<u64>) -> usize {
        match count_of(ranks) {
            0 => 0,
            count @ ..=MEASURED_ROWS_MAX => {
                self.view.rows_from(ranks.start).take(count as usize).map(row_len).sum()
            }
            count => self.mean_len(count),
        }
    }

    /// The length of some rows. Any of them may be far longer than the mean.
    fn mean_len(&self, count: u64) -> usize {
        let mean = self.value_len / self.view.len().max(1) as usize + ELEMENT_OVERHEAD_BYTES;
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        mean.saturating_mul(count).max(self.value_len.min(SMALL_REPLY_BYTES))
    }
}

fn row_len(row: Row<'_>) -> usize {
    row.name.len() + row.value.len() + ELEMENT_OVERHEAD_BYTES
}

fn count_of(ranks: &Range<u64>) -> u64 {
    ranks.end.saturating_sub(ranks.start)
}
