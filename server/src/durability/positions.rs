//! Replication positions, persisted with the data so that a restarted node fetches only the changes
//! that it missed.
//!
//! A group's position is written to the append-only log after the changes that led to it, in the
//! same submission. The recovered data and positions therefore match, even after a crash.
//!
//! The shared log has a position of its own, under `LogId::SHARED`. A group's position is then its last entry.

use std::collections::BTreeMap;

use velodrome_engine::aof;
use velodrome_ids::LogId;
use velodrome_ring::cluster::Cluster;
use velodrome_ring::replication::{Standing, Version};

use crate::durability::records::Records;

/// The positions recovered from disk, by replication log.
pub(crate) type LoggedPositions = BTreeMap<LogId, LoggedPosition>;

/// A group's replication position, with the id of its cluster; 0 if the node was standalone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LoggedPosition {
    pub(crate) cluster: u64,
    pub(crate) state: Standing,
}

impl LoggedPosition {
    pub(crate) fn is_of_cluster(&self) -> bool {
        self.cluster != 0
    }

    /// Resets the position, and forces a full resynchronisation, even with a primary that has none either.
    pub(crate) fn invalidate(&mut self) {
        self.state = Standing { position: Version::default(), is_mixed: true };
    }

    /// Appends an AOF metadata record with a log's replication position. Fields and their bytes:
    /// log 2 │ mixed 1 │ cluster 8 │ position 8.
    pub(crate) fn push(&self, log: LogId, records: &mut Vec<u8>) {
        let Self { cluster, state: Standing { position, is_mixed } } = *self;
        let mut metadata = [0; 19];
        metadata[..2].copy_from_slice(&log.number().to_le_bytes());
        metadata[2] = u8::from(is_mixed);
        metadata[3..11].copy_from_slice(&cluster.to_le_bytes());
        metadata[11..].copy_from_slice(&position.0.to_le_bytes());
        aof::push_metadata(&metadata, records);
    }

    /// Decodes a log and its position. `None` if the record is from a later version.
    pub(crate) fn read(metadata: &[u8]) -> Option<(LogId, Self)> {
        let (log, rest) = metadata.split_first_chunk()?;
        let (&[mixed], rest) = rest.split_first_chunk()?;
        let (cluster, rest) = rest.split_first_chunk()?;
        let position = Version(u64::from_le_bytes(rest.try_into().ok()?));
        let log = LogId::checked(u16::from_le_bytes(*log))?;
        let cluster = u64::from_le_bytes(*cluster);
        let state = Standing { position, is_mixed: mixed != 0 };
        Some((log, Self { cluster, state }))
    }
}

/// The positions that were recorded in this cluster.
pub(crate) fn recovered_in(cluster: &Cluster, all: &LoggedPositions) -> BTreeMap<LogId, Standing> {
    let own = all.iter().filter(|(_, it)| it.cluster == cluster.id as u64);
    own.map(|(log, it)| (*log, it.state)).collect()
}

/// A recovered group's position in its own log. If the shared `log` was split while this node was
/// down, the group has all of that, also beyond its last entry.
pub(crate) fn in_separate_log(group: Standing, log: Standing) -> Standing {
    match group.position != Version::default() && group.position <= log.position {
        true => Standing { position: log.position, is_mixed: group.is_mixed || log.is_mixed },
        false => group,
    }
}

/// Appends positions in a cluster. With `is_mixed`, the data on disk may not match them.
pub(crate) fn push_positions(
    cluster: u128,
    positions: impl IntoIterator<Item = (LogId, Standing)>,
    is_mixed: bool,
    records: &mut Records,
) {
    for (log, mut state) in positions {
        state.is_mixed |= is_mixed;
        LoggedPosition { cluster: cluster as u64, state }.push(log, records.bytes_mut());
    }
}

/// Records that these groups no longer belong to a cluster.
pub(crate) fn push_standalone(positions: &LoggedPositions, records: &mut Vec<u8>) {
    let standalone = LoggedPosition { cluster: 0, state: Standing::default() };
    positions.keys().for_each(|log| standalone.push(*log, records));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_records_round_trip() {
        let state = Standing { position: Version::new(3, 99), is_mixed: true };
        let logged = LoggedPosition { cluster: 7, state };
        let mut records = Vec::new();
        logged.push(LogId::new(511), &mut records);
        let found = std::cell::RefCell::new(Vec::new());
        let effects = aof::effects(&records, |metadata| {
            found.borrow_mut().push(LoggedPosition::read(metadata))
        });
        assert_eq!(effects.count(), 0);
        assert_eq!(found.into_inner(), [Some((LogId::new(511), logged))]);
        assert_eq!(LoggedPosition::read(b"something else"), None);
    }
}
