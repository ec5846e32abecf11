//! Large values cross a link in slices, ahead of the batch that has them.
//!
//! ```text
//!   bulk lane  │ slice │ slice │ slice │ slice │ slice │ batch without its values │
//!               └── first value ──────┘ └─ second ────┘
//! ```
//!
//! The sender reads the slices from the stored value, and the receiver assembles them in the memory
//! in which it will store the value. Neither has a second copy or takes a long step.
//!
//! A replica gets the value of a transaction once, with the prepared record. The commit only refers
//! to it. A replica that lacks the record drops the commit, whose retransmission has the value.

use std::collections::VecDeque;
use std::sync::Arc;

use velodrome_collections::Kind;
use velodrome_engine::{Effect, LargeValue, LongValue, ValueBuilder, ValueSlices, Version};
use velodrome_ids::{ShardId, Slot};
use velodrome_ring::replication::BACKLOG_BYTES_MAX;

use crate::limits::{PREPARED_VALUES_MAX, SLICED_VALUE_BYTES};
use crate::mail::batch::{BatchEntry, Message, MessageBatch};
use crate::mail::remote::Carrier;
use crate::mail::replication::Slice;

/// In place of a transfer number: the value is that of a prepared record.
const PREPARED: u64 = u64::MAX;

/// The sending end of a link.
#[derive(Debug, Default)]
pub(crate) struct SliceSender {
    /// The writes that were sent in prepared records: receiving core, slot and version.
    prepared: VecDeque<(ShardId, Slot, Version)>,
}

impl SliceSender {
    /// Takes the large values out of a batch for core `to`. `count` supplies the transfer numbers.
    pub(crate) fn detach(
        &mut self,
        batch: &mut MessageBatch,
        to: ShardId,
        count: &mut u64,
    ) -> Transfers {
        let mut transfers = Transfers { first_number: *count, ..Transfers::default() };
        batch.for_each_carrier(|carrier| match carrier {
            Carrier::Change { change, is_appended } => {
                change.detach(&mut |write, value, is_recorded| {
                    // A record that is retransmitted together with its commit would never be there.
                    let may_refer = is_appended && value.flat_len() > BACKLOG_BYTES_MAX;
                    match may_refer && self.was_prepared(to, write, is_recorded) {
                        true => PREPARED,
                        false => transfers.push(value.clone()),
                    }
                });
            }
            Carrier::Item(item) => {
                item.detach(SLICED_VALUE_BYTES).into_iter().for_each(|it| _ = transfers.push(it));
            }
            Carrier::Reply(reply) if reply.value.len() >= SLICED_VALUE_BYTES => {
                if let Ok(empty) = LargeValue::of(b"") {
                    transfers.push_reply(std::mem::replace(&mut reply.value, Arc::new(empty)));
                }
            }
            Carrier::Reply(_) | Carrier::Clock(_) => {}
        });
        *count += transfers.values.len() as u64;
        transfers
    }

    /// Remembers a write that is in a record. For any other, returns whether it was in one, once.
    fn was_prepared(&mut self, to: ShardId, write: &Effect<'_>, is_recorded: bool) -> bool {
        let id = (to, write.slot, write.version);
        let found = self.prepared.iter().position(|it| *it == id);
        let was_prepared = found.and_then(|at| self.prepared.remove(at)).is_some();
        if is_recorded {
            self.prepared.push_front(id);
            self.prepared.truncate(PREPARED_VALUES_MAX);
        }
        was_prepared && !is_recorded
    }
}

/// The values of one batch. They are sliced as they are sent, so they cost nothing while they wait.
#[derive(Debug, Default)]
pub(crate) struct Transfers {
    first_number: u64,
    values: Vec<LongValue>,
    /// The index of the value that is being sent, and its cursor.
    next: usize,
    slices: Option<ValueSlices>,
    replies_len: usize,
    strings_len: usize,
}

impl Transfers {
    /// Adds a value, and returns its transfer number.
    fn push(&mut self, value: LongValue) -> u64 {
        self.strings_len += if value.kind().is_none() { value.flat_len() } else { 0 };
        self.values.push(value);
        self.first_number + self.values.len() as u64 - 1
    }

    fn push_reply(&mut self, string: Arc<LargeValue>) {
        self.replies_len += string.len();
        self.values.push(LongValue::String(string));
    }

    /// The length of the values of replies.
    pub(crate) fn replies_len(&self) -> usize {
        self.replies_len
    }

    /// The length of the other strings.
    pub(crate) fn strings_len(&self) -> usize {
        self.strings_len
    }

    /// The next slice, of about `len` bytes.
    pub(crate) fn next_slice(&mut self, len: usize) -> Option<Slice> {
        while let Some(value) = self.values.get(self.next) {
            let slices = self.slices.get_or_insert_with(|| value.slices());
            let number = self.first_number + self.next as u64;
            let mut rows = Vec::new();
            if let Some(in_index) = slices.read(len, &mut rows) {
                let tag = value.kind().map_or(0, Kind::tag);
                return Some(Slice { number, tag, in_index, rows: rows.into() });
            }
            (self.next, self.slices) = (self.next + 1, None);
        }
        None
    }

    pub(crate) fn into_values(self) -> impl Iterator<Item = LongValue> {
        self.values.into_iter()
    }
}

/// The receiving end of a link.
#[derive(Debug, Default)]
pub(crate) struct SliceReceiver {
    /// The values of the next batch, with their transfer numbers.
    values: VecDeque<(u64, ValueBuilder)>,
}

impl SliceReceiver {
    /// Takes the slice out of a batch from the bulk lane, or gives the batch its values. `seed` is
    /// that of collections. Returns `None` if the slices are malformed.
    pub(crate) fn receive(&mut self, batch: &mut MessageBatch, seed: u64) -> Option<()> {
        if let Some(BatchEntry::Message(message)) = batch.entries.front()
            && let Message::Slice(slice) = &**message
        {
            if self.values.back().is_none_or(|(number, _)| *number != slice.number) {
                self.values.push_back((slice.number, ValueBuilder::new(Kind::of(slice.tag), seed)));
            }
            self.values.back_mut()?.1.push(slice.in_index, &slice.rows);
            return batch.entries.pop_front().map(drop);
        }
        let mut values = std::mem::take(&mut self.values);
        let mut is_valid = true;
        let mut next = |form| values.pop_front()?.1.finish(form);
        batch.for_each_carrier(|carrier| match carrier {
            // The replica drops a change that is still incomplete when it gets there.
            Carrier::Change { change, .. } => {
                change.attach(&mut |number, _, form| (number != PREPARED).then(|| next(form))?);
            }
            Carrier::Item(item) => is_valid &= item.attach(&mut next).is_some(),
            Carrier::Reply(reply) if reply.value.is_empty() => match next(0) {
                Some(LongValue::String(string)) => reply.value = string,
                _ => is_valid = false,
            },
            Carrier::Reply(_) | Carrier::Clock(_) => {}
        });
        (is_valid && values.is_empty()).then_some(())
    }
}
