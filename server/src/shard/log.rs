//! What this shard writes to the append-only log: its changes and its replication positions.

use velodrome_ring::replication::Member;

use crate::durability::handover::LogEnd;
use crate::durability::log::{Pace, Share};
use crate::durability::records::Records;
use crate::durability::standings::Noted;
use crate::limits::{
    CONFIRMATIONS_WAITING_MAX, FRAME_BYTES_WANTED, SHARES_WAIT_MS_MAX, SHARES_WAIT_TURNS,
};
use crate::mail::copies::GroupMail;
use crate::mail::parcel::TransactionId;
use crate::shard::Shard;

impl Shard {
    /// CONFIG SET appendonly: enables or disables the append-only log.
    pub(crate) fn turn_log(&mut self, is_on: bool) {
        let Some(log) = self.facts.log.clone() else { return };
        if is_on == self.log.is_some() {
            return;
        }
        log.set_on(is_on);
        if is_on {
            log.begins();
            let consumers = self.engine.effects_mut();
            (consumers.records, consumers.logged) = (true, Some(Records::default()));
            self.log = Some(LogEnd::new(log, self.id));
            return self.copies.restate();
        }
        self.hand_over();
        let consumers = self.engine.effects_mut();
        (consumers.records, consumers.logged) = (consumers.replicates, None);
        self.log = None;
    }

    /// Determines whether writes may run in this turn.
    pub(crate) fn keep_pace(&mut self, now_ns: u64) {
        let is_last = self.facts.snapshots.as_ref().is_some_and(|snapshots| snapshots.is_last());
        let pace = match &self.log {
            _ if is_last => Pace::Behind,
            Some(end) => end.log.pace(now_ns),
            None => Pace::Open,
        };
        if std::mem::replace(&mut self.pace, pace) == Pace::Behind && pace != Pace::Behind {
            self.resume_held();
        }
    }

    /// Sends a replica's acknowledgement to its primary once the changes are durable.
    pub(crate) fn confirm_when_durable(&mut self, to: Member, mail: GroupMail) {
        let buffer = self.logged_buffers();
        match &self.log {
            // If too many are queued, drop it: the primary retransmits.
            Some(end) if end.log.durable(self.id) < buffer => {
                let confirmations = &mut self.undurable.confirmations;
                if confirmations.len() < CONFIRMATIONS_WAITING_MAX {
                    confirmations.push_back((buffer, to, mail));
                }
            }
            _ => self.send_copies(to, mail.0, mail.1),
        }
    }

    /// Marks the end of a transaction that changed several shards, so that the append-only log
    /// writes all its changes atomically.
    pub(crate) fn share_changes(&mut self, transaction: TransactionId, shards: u16) {
        if shards > 0 {
            self.undurable.shares.push(Share { transaction, shards });
        }
    }

    /// Hands the turn's changes to the append-only log. While a transaction is in progress this is
    /// briefly delayed, so that its changes stay together.
    pub(crate) fn log_changes(&mut self) {
        let bytes = self.engine.effects().logged.as_ref().map_or(0, Records::len);
        let (is_amid, now_ms) = (self.transactions.is_amid(), self.moment.now_ms);
        let Some(end) = &mut self.log else {
            self.hand_over();
            return;
        };
        end.turns_waited = if is_amid { end.turns_waited + 1 } else { 0 };
        // A few turns may take long if the machine is busy.
        let waits = is_amid
            && (1..FRAME_BYTES_WANTED).contains(&bytes)
            && (now_ms <= *end.waits_since_ms.get_or_insert(now_ms) + SHARES_WAIT_MS_MAX
                || end.turns_waited <= SHARES_WAIT_TURNS);
        if !waits {
            self.hand_over();
        }
    }

    /// The number of buffers that contain all of this shard's changes, including the current one.
    pub(crate) fn logged_buffers(&self) -> u64 {
        let has_more =
            self.engine.effects().logged.as_ref().is_some_and(|records| !records.is_empty());
        self.log.as_ref().map_or(0, |end| end.handed + u64::from(has_more))
    }

    /// Returns whether the append-only log has accepted all changes.
    pub(crate) fn hand_over(&mut self) -> bool {
        if self.engine.effects().replays {
            return true;
        }
        if self.copies.are_kept() && self.log.is_some() {
            // The replication positions must cover all changes that go into the same buffer.
            self.follow();
            self.log_standings();
        }
        let (mut none, shares) = (Records::default(), &mut self.undurable.shares);
        let records = self.engine.effects_mut().logged.as_mut().unwrap_or(&mut none);
        if records.is_empty() && shares.is_empty() {
            return true;
        }
        let Some(log) = &self.facts.log else { return true };
        let len = records.len();
        let taken = log.hand_over(self.id, records, shares);
        if let Some(end) = self.log.as_mut().filter(|_| taken) {
            self.walk.owed_bytes += len as i64;
            end.handed += 1;
            (end.counted_bytes, end.waits_since_ms) = (0, None);
        }
        taken
    }

    fn push_standing(&self, group: u16, is_mixed: bool, records: &mut Vec<u8>) {
        let Some(cluster) = &self.routes.cluster else { return };
        let mut standing = self.copies.standing(group);
        standing.is_mixed |= is_mixed;
        Noted { cluster: cluster.id as u64, standing }.push(group, records);
    }

    /// Appends the replication positions that have changed to the pending records.
    pub(crate) fn log_standings(&mut self) {
        let Some(mut records) = self.engine.effects_mut().logged.take() else { return };
        while let Some(group) = self.copies.restated.take() {
            self.push_standing(group, false, records.bytes_mut());
        }
        self.engine.effects_mut().logged = Some(records);
    }

    /// Appends all replication positions to a snapshot whose last items have been written.
    pub(crate) fn save_standings(&self, records: &mut Vec<u8>) {
        // Without an append-only log to replay after it, a snapshot is not point-in-time.
        let is_mixed = self.log.is_none();
        for group in self.copies.held() {
            self.push_standing(group, is_mixed, records);
        }
    }
}
