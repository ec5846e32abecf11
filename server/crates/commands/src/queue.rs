//! The backlog of a list or stream that is used as a queue.

use velodrome_collections::Kind;
use velodrome_engine::{Engine, Key};

use crate::collections::{CollectionRef, streams};
use crate::{CommandEffects, ExecContext};

/// The consumers that are listed for one group.
pub(crate) const CONSUMERS_MAX: usize = 32;

/// The contents of a queue, in numbers.
#[derive(Debug)]
pub struct Backlog {
    /// Its elements or entries.
    pub len: u64,
    /// The number of its consumer groups.
    pub group_count: u64,
    /// The examined consumer groups of a stream; `None` for a list.
    pub groups: Option<Vec<GroupBacklog>>,
}

/// How far a consumer group has got.
#[derive(Debug)]
pub struct GroupBacklog {
    /// Its name.
    pub name: Vec<u8>,
    /// Entries that it has not been delivered.
    pub lag: u64,
    /// Entries that were delivered and not acknowledged.
    pub pending: u64,
    /// The number of its consumers.
    pub consumer_count: u64,
    /// The name, the pending entries and the idle time in milliseconds of some consumers. Those with pending
    /// entries come first, by descending idle time.
    pub consumers: Vec<(Vec<u8>, u64, u64)>,
}

/// The backlog at a key; `None` unless it is a list or a stream. This examines at most `examined_max` groups,
/// and as many consumers of each. It does not count as an access.
pub fn backlog(
    engine: &Engine<impl CommandEffects>,
    key: &Key<'_>,
    examined_max: usize,
    ctx: &ExecContext,
) -> Option<Backlog> {
    let item = engine.peek(key, ctx.now_ms)?;
    let kind = Kind::of(item.tag).filter(|kind| matches!(kind, Kind::List | Kind::Stream))?;
    let found = CollectionRef::of(Some(item), kind, engine.collection_seed()).ok()?;
    Some(match kind {
        Kind::Stream => streams::backlog(found.view(), examined_max, ctx),
        _ => Backlog { len: found.view().len(), group_count: 0, groups: None },
    })
}
