//! Passes the ordered entries to the append-only log, and to the snapshot that is being written.

use std::sync::Arc;

use crate::durability::aof::Aof;
use crate::durability::positions::push_positions;
use crate::durability::records::{Buffer, Records};
use crate::durability::snapshot::feed::{Feed, ItemChunk};
use crate::log::positions::Positions;
use crate::mail::groups::GroupSet;

pub(super) struct Files {
    aof: Arc<Aof>,
    feed: Arc<Feed>,
    /// The next submission to the append-only log.
    unlogged: Vec<Buffer>,
    /// Scratch buffer for positions.
    records: Records,
    /// A snapshot that has the items of all stores, and waits for its end.
    complete_snapshot: Option<u64>,
}

impl Files {
    pub(super) fn new(aof: Arc<Aof>, feed: Arc<Feed>) -> Self {
        let (unlogged, records, complete_snapshot) = Default::default();
        Self { aof, feed, unlogged, records, complete_snapshot }
    }

    pub(super) fn add_changes(&mut self, buffer: Buffer) {
        match (buffer.snapshot, buffer.era) {
            (None, _) => self.unlogged.push(buffer),
            (Some(snapshot), None) => self.feed.add_changes(snapshot, buffer.records),
            (Some(snapshot), Some(_)) => {
                self.feed.add_changes(snapshot, buffer.records.clone());
                self.unlogged.push(buffer);
            }
        }
    }

    pub(super) fn add_items(&mut self, chunk: ItemChunk) {
        self.complete_snapshot = self.feed.add_items(chunk).or(self.complete_snapshot);
    }

    /// The submission that has or will have all entries so far.
    pub(super) fn last_submission(&self) -> u64 {
        self.aof.submitted() + u64::from(!self.unlogged.is_empty())
    }

    /// Submits the entries so far with the positions that they lead to, and ends a snapshot that has
    /// all items. All stores must be at those positions.
    pub(super) fn submit(&mut self, cluster: u128, positions: &mut Positions, is_shared: bool) {
        if let Some(unlogged) = positions.take_unlogged() {
            // The stores stop logging one by one.
            let is_on = self.aof.is_on();
            if is_on || !self.unlogged.is_empty() {
                push_positions(cluster, unlogged, !is_on, &mut self.records);
                self.unlogged.extend(self.aof.take(&mut self.records));
            }
        }
        self.aof.submit(&mut self.unlogged);
        if let Some(snapshot) = self.complete_snapshot.take() {
            let mut records = Records::default();
            if is_shared {
                push_positions(cluster, positions.of(GroupSet::ALL), false, &mut records);
            }
            self.feed.end(snapshot, records, self.aof.submitted());
        }
    }
}
