//! Passes commit records to the ledger, the replicas and the append-only log.

use velodrome_ids::GroupId;

use crate::cluster::ledger::{Record, State};
use crate::mail::distributed::CommitId;
use crate::mail::replication::Change;
use crate::shard::consumers::{Consumers, RecordedChange};

impl Consumers {
    pub(super) fn advance_record(&mut self, group: GroupId, id: CommitId, state: State) {
        if let Some(record) = self.ledger.get(group, id).map(|it| it.next(state)) {
            self.write_record(record);
        }
    }

    /// Removes those settled records of a group that are due by `now_ms`.
    pub(super) fn forget_settled(&mut self, group: GroupId, now_ms: u64) {
        while let Some(record) = self.ledger.settled(group, now_ms) {
            self.write_record(record.next(State::Forgotten));
        }
    }

    /// Stores a record as the primary, and queues it for the replicas.
    pub(super) fn write_record(&mut self, record: Record) {
        let slot = record.group().first_slot();
        self.recorded.push(RecordedChange { slot, change: record.encoded(), is_requested: true });
        self.store_record(record);
    }

    /// Stores the records that a group's primary has sent.
    #[inline]
    pub(super) fn take_records(&mut self, group: GroupId, change: &Change) {
        for record in change.records().filter_map(Record::decode).filter(|it| it.group() == group) {
            self.store_record(record);
        }
    }

    /// Removes all records of a group.
    pub(super) fn clear_records(&mut self, group: GroupId) {
        let all: Vec<_> = self.ledger.of_group(group).map(|it| it.next(State::Forgotten)).collect();
        all.into_iter().for_each(|record| self.store_record(record));
    }

    fn store_record(&mut self, record: Record) {
        if let Some(records) = &mut self.aof_records {
            record.write(self.wall_offset_ms, records);
        }
        self.ledger.apply(record);
    }
}
