//! Which keys of the nodes have changed. A point-in-time export reports each key that is written after its
//! beginning, so a chain of overlapping ones misses none.

use std::collections::{BTreeMap, BTreeSet};

use hashbrown::HashSet;

use crate::Failure;
use crate::connection::{Connection, NOPERM_PREFIX, RequestError};
use crate::data::export::ABORTED;
use crate::data::point_in_time::{Change, PointInTime, Saved};

#[derive(Default)]
pub(super) struct Changed {
    /// The names of keys, by database.
    pub(super) keys: BTreeMap<u64, HashSet<Vec<u8>>>,
    /// The databases that were flushed or swapped.
    pub(super) databases: BTreeSet<u64>,
}

pub(super) struct Changes {
    export: PointInTime,
    changed: Changed,
}

impl Changes {
    pub(super) fn begin(node: &mut Connection) -> Result<Self, Failure> {
        let export = PointInTime::begin(node, Saved::Name).map_err(aborted)?;
        Ok(Self { export, changed: Changed::default() })
    }

    /// Empties the nodes' queues, which hold only so much. Fails with [`ABORTED`] if changes have been missed.
    pub(super) fn poll(&mut self, node: &mut Connection) -> Result<(), Failure> {
        let fetched = self.export.fetch_changes(node, |change| {
            match change {
                Change::Key { database, name, .. } => {
                    self.changed.keys.entry(database).or_default().insert(name.to_vec())
                }
                Change::Database(database) => self.changed.databases.insert(database),
            };
            Some(())
        });
        fetched.map_err(aborted)
    }

    /// What has changed since the last call.
    pub(super) fn take(&mut self, node: &mut Connection) -> Result<Changed, Failure> {
        let mut earlier = std::mem::replace(self, Self::begin(node)?);
        earlier.poll(node)?;
        earlier.export.release(node);
        Ok(earlier.changed)
    }

    pub(super) fn end(self, node: &mut Connection) {
        self.export.end(node);
    }
}

fn aborted(error: RequestError) -> Failure {
    match error {
        RequestError::Rejected(text) if text.starts_with("ERR wrong number of arguments") => {
            "the node is of an earlier release: upgrade it, or use its own `velodrome data`".into()
        }
        RequestError::Rejected(text) if !text.starts_with(NOPERM_PREFIX) => {
            Failure::new(ABORTED, text)
        }
        error => error.into(),
    }
}
