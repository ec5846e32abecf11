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
    /// Replies wait for that, even if it has no records.
    is_awaited: bool,
    /// A snapshot that has the items of all stores, and waits for its end.
    complete_snapshot: Option<u64>,
}

impl Files {
    pub(super) fn new(aof: Arc<Aof>, feed: Arc<Feed>) -> Self {
        Self { aof, feed, unlogged: Vec::new(), is_awaited: false, complete_snapshot: None }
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

    /// Notes that replies wait until the append-only log has passed the latest offset.
    pub(super) fn await_submission(&mut self) {
        self.is_awaited = true;
    }

    /// The lowest offset that the append-only log reaches only with all entries up to this one.
    pub(super) fn submission_of(&self, offset: u64) -> u64 {
        if self.unlogged.is_empty() { self.aof.submitted() } else { offset }
    }

    /// Submits the entries up to an offset with the positions that they lead to, and ends a snapshot
    /// that has all items. All stores must be at those positions.
    pub(super) fn submit(
        &mut self,
        offset: u64,
        (cluster, positions): (u128, &mut Positions),
        is_shared: bool,
    ) {
        if offset <= self.aof.submitted() {
            // Entries and rounds take offsets, so nothing is new.
            return;
        }
        if let Some(unlogged) = positions.take_unlogged() {
            // The stores stop logging one by one.
            let is_on = self.aof.is_on();
            if is_on || !self.unlogged.is_empty() {
                let mut records = self.aof.empty_records();
                push_positions(cluster, unlogged, !is_on, &mut records);
                let buffer = Buffer { records, era: Some(self.aof.era()), snapshot: None };
                self.aof.count_queued(&buffer);
                self.unlogged.push(buffer);
            }
        }
        if std::mem::take(&mut self.is_awaited) || !self.unlogged.is_empty() {
            self.aof.submit(offset, &mut self.unlogged);
        }
        if let Some(snapshot) = self.complete_snapshot.take() {
            let mut records = Records::default();
            if is_shared {
                push_positions(cluster, positions.of(GroupSet::ALL), false, &mut records);
            }
            self.feed.end(snapshot, records, self.aof.submitted());
        }
    }
}
