//! The conditions that blocked clients wait for: BLPOP, XREAD and related commands.

use serde::{Deserialize, Serialize};
use velodrome_collections::Kind;
use velodrome_engine::{Engine, Key};
use velodrome_protocol::command::{Command, Keys, ListCommand, SortedSetCommand};
use velodrome_protocol::resp::Encoder;

use crate::collections::{look_up_for_write, streams};
use crate::{CommandEffects, ExecContext};

/// What a blocked client waits for on a key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum WaitCondition {
    /// An element of a collection with this type tag.
    Element(u8),
    /// Stream entries after this ID.
    EntriesAfter(#[serde(with = "serde_bytes")] Vec<u8>),
    /// Stream entries not yet delivered to this consumer group.
    Undelivered(#[serde(with = "serde_bytes")] Vec<u8>),
    /// This many elements of a list, more than one. A node without packed types cannot decode it.
    ListElements(u64),
}

impl WaitCondition {
    /// Whether serving one client consumes the data, so that another cannot get it.
    #[must_use]
    pub fn is_consuming(&self) -> bool {
        !matches!(self, Self::EntriesAfter(_))
    }

    /// How many clients blocked on this condition can be served.
    pub fn available(
        &self,
        engine: &Engine<impl CommandEffects>,
        key: &Key<'_>,
        ctx: &ExecContext,
    ) -> u64 {
        let find = |kind| look_up_for_write(engine, key, kind, ctx).ok();
        match self {
            Self::Element(tag) => Kind::of(*tag).and_then(find).map_or(0, |it| it.view().len()),
            Self::ListElements(count) => {
                find(Kind::List).and_then(|it| it.view().len().checked_div(*count)).unwrap_or(0)
            }
            Self::EntriesAfter(id) => {
                find(Kind::Stream).map_or(0, |it| streams::len_after(it.view(), id))
            }
            // Without the group, all blocked clients wake up with an error.
            Self::Undelivered(group) => find(Kind::Stream)
                .and_then(|it| streams::undelivered_count(it.view(), group))
                .unwrap_or(u64::MAX),
        }
    }
}

/// The keys of a command that may block; `None` if it never does.
#[must_use]
pub fn blocking_keys<'a>(command: &Command<'a>) -> Option<Keys<'a>> {
    match command {
        Command::ListMove { keys, .. } | Command::MultiPop { keys, .. } => Some(*keys),
        Command::ReadStreams(read) => Some(read.keys()),
        _ => None,
    }
}

/// The conditions that a blocking command waits for, by key.
#[must_use]
pub fn wait_conditions<'a>(command: &Command<'a>) -> Vec<(&'a [u8], WaitCondition)> {
    let element = |keys: &Keys<'a>, kind: Kind| {
        keys.iter().map(|(key, _)| (key, WaitCondition::Element(kind.tag()))).collect()
    };
    match command {
        Command::ListMove { keys, batch: Some(batch), .. } if batch.len_min() > 1 => {
            vec![(keys.key(0), WaitCondition::ListElements(batch.len_min()))]
        }
        // An element moves from the first of two keys.
        Command::ListMove { keys, .. } => {
            vec![(keys.key(0), WaitCondition::Element(Kind::List.tag()))]
        }
        Command::MultiPop { keys, sorted: true, .. } => element(keys, Kind::Sorted),
        Command::MultiPop { keys, .. } => element(keys, Kind::List),
        Command::ReadStreams(read) => {
            let condition = |id: &[u8]| match read.group {
                Some((group, _)) => WaitCondition::Undelivered(group.to_vec()),
                None => WaitCondition::EntriesAfter(id.to_vec()),
            };
            let keys = read.keys().iter().map(|(key, _)| key);
            keys.zip(read.ids().iter()).map(|(key, id)| (key, condition(id))).collect()
        }
        _ => Vec::new(),
    }
}

/// The keys from which a command pops elements of a list or a sorted set, whether or not it blocks.
#[must_use]
pub fn pop_conditions<'a>(command: &Command<'a>) -> Vec<(&'a [u8], WaitCondition)> {
    match *command {
        Command::List { key, command: ListCommand::Pop { .. } } => {
            vec![(key, WaitCondition::Element(Kind::List.tag()))]
        }
        Command::SortedSet { key, command: SortedSetCommand::Pop { .. } } => {
            vec![(key, WaitCondition::Element(Kind::Sorted.tag()))]
        }
        Command::ListMove { .. } | Command::MultiPop { .. } => wait_conditions(command),
        _ => Vec::new(),
    }
}

/// Such a command with its count lowered to `count_max`, which is positive.
#[must_use]
pub fn limit_pop(mut pop: Command<'_>, count_max: u64) -> Command<'_> {
    match &mut pop {
        Command::List { command: ListCommand::Pop { count: Some(count), .. }, .. }
        | Command::SortedSet {
            command: SortedSetCommand::Pop { count: Some(count), .. }, ..
        }
        | Command::MultiPop { count: Some(count), .. } => *count = count_max.min(*count),
        Command::ListMove { batch: Some(batch), .. } if !batch.is_exact => {
            batch.count = count_max.min(batch.count)
        }
        _ => {}
    }
    pop
}

/// Writes the reply of such a command that finds nothing.
pub fn write_empty_pop(pop: &Command<'_>, out: &mut Encoder<'_>) {
    match pop {
        Command::List { command: ListCommand::Pop { count: None, .. }, .. }
        | Command::ListMove { batch: None, .. } => out.null(),
        Command::SortedSet { .. } => out.array(0),
        _ => out.null_array(),
    }
}
