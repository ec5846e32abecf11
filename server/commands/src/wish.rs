//! The conditions that blocked clients wait for: BLPOP, XREAD and related commands.

use serde::{Deserialize, Serialize};
use velodrome_collections::Kind;
use velodrome_engine::{Engine, Key};
use velodrome_protocol::command::{Command, Keys};

use crate::collections::{streams, to_change};
use crate::{Listener, Moment};

/// What a blocked client waits for on a key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Wish {
    /// An element of a collection with this type tag.
    Element(u8),
    /// Stream entries after this ID.
    After(#[serde(with = "serde_bytes")] Vec<u8>),
    /// Stream entries not yet delivered to this consumer group.
    News(#[serde(with = "serde_bytes")] Vec<u8>),
}

impl Wish {
    /// Whether serving one client consumes the data, so that another cannot get it.
    #[must_use]
    pub fn is_shared_out(&self) -> bool {
        !matches!(self, Self::After(_))
    }

    /// How many clients blocked on this condition can be served.
    pub fn available(&self, engine: &Engine<impl Listener>, key: &Key<'_>, moment: &Moment) -> u64 {
        match self {
            Self::Element(tag) => {
                let found =
                    Kind::of(*tag).and_then(|kind| to_change(engine, key, kind, moment).ok());
                found.map_or(0, |found| found.view().len())
            }
            Self::After(id) => streams::len_after(engine, key, id, moment),
            Self::News(group) => streams::news_of(engine, key, group, moment),
        }
    }
}

/// The keys of a command that may block; `None` if it never does.
#[must_use]
pub fn keys_to_await<'a>(command: &Command<'a>) -> Option<Keys<'a>> {
    match command {
        Command::MoveElement { keys, .. } | Command::PopFirst { keys, .. } => Some(*keys),
        Command::ReadStreams(read) => Some(read.keys()),
        _ => None,
    }
}

/// The conditions that a blocking command waits for, by key.
#[must_use]
pub fn wishes<'a>(command: &Command<'a>) -> Vec<(&'a [u8], Wish)> {
    let element = |keys: &Keys<'a>, kind: Kind| {
        keys.iter().map(|(key, _)| (key, Wish::Element(kind.tag()))).collect()
    };
    match command {
        // An element moves from the first of two keys.
        Command::MoveElement { keys, .. } => vec![(keys.key(0), Wish::Element(Kind::List.tag()))],
        Command::PopFirst { keys, sorted: true, .. } => element(keys, Kind::Sorted),
        Command::PopFirst { keys, .. } => element(keys, Kind::List),
        Command::ReadStreams(read) => {
            let wish = |id: &[u8]| match read.group {
                Some((group, _)) => Wish::News(group.to_vec()),
                None => Wish::After(id.to_vec()),
            };
            let keys = read.keys().iter().map(|(key, _)| key);
            keys.zip(read.ids().iter()).map(|(key, id)| (key, wish(id))).collect()
        }
        _ => Vec::new(),
    }
}
