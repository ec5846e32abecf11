//! XREADGROUP on one stream: delivers entries to a consumer.

use velodrome_collections::{Edits, Kind, Row};
use velodrome_protocol::command::StreamId;
use velodrome_protocol::resp::Encoder;

use super::groups::{ConsumerGroup, PendingEntry, incremented, touch_consumer};
use super::read::size_filter;
use super::{
    CONSUMER_PENDING, PENDING, Stream, id_of, name, with_id, write_entry, write_id,
    write_id_and_fields,
};
use crate::ExecContext;

/// The consumer of an XREADGROUP.
#[derive(Clone, Copy)]
pub(super) struct GroupReader<'a> {
    pub(super) group: &'a [u8],
    pub(super) consumer: &'a [u8],
    pub(super) count_max: usize,
    pub(super) size_max: u32,
    pub(super) no_ack: bool,
    pub(super) claim_idle_ms: Option<u64>,
}

impl GroupReader<'_> {
    /// Writes the consumer's pending entries after this ID, and returns the resulting edits.
    pub(super) fn history(
        self,
        stream: &Stream<'_>,
        after: StreamId,
        ctx: &ExecContext,
        out: &mut Encoder<'_>,
    ) -> Edits {
        let (Self { group, consumer, .. }, mut edits) = (self, Edits::new(Kind::Stream));
        touch_consumer(stream, (group, consumer), false, ctx, &mut edits);
        let rows = name(CONSUMER_PENDING, &[group, consumer]);
        let pending =
            after.next().map(|next| stream.rows_from_id(rows, next)).into_iter().flatten();
        let mut fits = size_filter(stream, self.size_max);
        let ids = pending.take(self.count_max).map(|row| id_of(row.name));
        let ids: Vec<StreamId> =
            ids.take_while(|id| self.size_max == 0 || fits(stream.entry(*id).as_ref())).collect();
        out.array(ids.len());
        for id in ids {
            let Some(row) = stream.entry(id) else {
                out.array(2);
                write_id(id, out);
                out.null_array();
                continue;
            };
            write_entry(stream.schemas(), &row, out);
            if let Some(old) = PendingEntry::of(stream, group, id) {
                let delivery =
                    PendingEntry { at_ms: ctx.wall_ms(), count: incremented(old.count), ..old };
                delivery.put(Some(&old), group, id, &mut edits);
            }
        }
        edits
    }

    /// Writes the entries that CLAIM takes over, then undelivered ones. Returns whether there are any, and the
    /// resulting edits.
    pub(super) fn deliver(
        self,
        stream: &Stream<'_>,
        ctx: &ExecContext,
        out: &mut Encoder<'_>,
    ) -> (bool, Edits) {
        let (Self { group, consumer, .. }, now_ms) = (self, ctx.wall_ms());
        let mut edits = Edits::new(Kind::Stream);
        let Some(mut consumer_group) = ConsumerGroup::of(stream, group) else {
            return (false, edits);
        };
        let (mut claimed, mut fits) =
            (self.claimable(stream, now_ms), size_filter(stream, self.size_max));
        claimed.retain(|(row, _)| fits(Some(row)));
        let new = stream.after(consumer_group.last).take(self.count_max - claimed.len());
        let new: Vec<Row<'_>> = new.take_while(|row| fits(Some(row))).collect();
        let len = claimed.len() + new.len();
        let is_active = !claimed.is_empty() || (len > 0 && !self.no_ack);
        touch_consumer(stream, (group, consumer), is_active, ctx, &mut edits);
        if len == 0 {
            return (false, edits);
        }
        out.array(len);
        for (row, old) in claimed {
            let id = id_of(row.name);
            write_with_history(stream, &row, [now_ms.saturating_sub(old.at_ms), old.count], out);
            let delivery = PendingEntry { at_ms: now_ms, count: incremented(old.count), consumer };
            delivery.put(Some(&old), group, id, &mut edits);
        }
        // After XGROUP SETID, undelivered entries may already be pending.
        let may_be_pending = !self.no_ack
            && new.first().is_some_and(|first| {
                let prefix = name(PENDING, &[group]);
                let rank = stream.view.rank(0.0, &with_id(prefix.clone(), id_of(first.name)));
                stream.view.rows_from(rank).next().is_some_and(|row| row.name.starts_with(&prefix))
            });
        for row in &new {
            let id = id_of(row.name);
            match self.claim_idle_ms {
                Some(_) => write_with_history(stream, row, [0, 0], out),
                None => write_entry(stream.schemas(), row, out),
            }
            consumer_group.record_delivery(stream, id);
            if !self.no_ack {
                let old = may_be_pending.then(|| PendingEntry::of(stream, group, id)).flatten();
                let delivery = PendingEntry { at_ms: now_ms, count: 1, consumer };
                delivery.put(old.as_ref(), group, id, &mut edits);
            }
        }
        consumer_group.put(group, &mut edits);
        (true, edits)
    }

    /// The entries that CLAIM takes over, the longest idle first. It scans the group's pending entries list.
    fn claimable<'a>(self, stream: &Stream<'a>, now_ms: u64) -> Vec<(Row<'a>, PendingEntry<'a>)> {
        let Some(idle_ms) = self.claim_idle_ms else { return Vec::new() };
        let pending = PendingEntry::all(stream, self.group);
        let mut idle: Vec<_> =
            pending.filter(|(_, it)| now_ms.saturating_sub(it.at_ms) >= idle_ms).collect();
        idle.sort_by_key(|(_, pending)| pending.at_ms);
        let existing =
            idle.into_iter().filter_map(|(id, pending)| Some((stream.entry(id)?, pending)));
        existing.take(self.count_max).collect()
    }
}

/// Writes an entry with its idle time and its earlier deliveries.
fn write_with_history(
    stream: &Stream<'_>,
    row: &Row<'_>,
    history: [u64; 2],
    out: &mut Encoder<'_>,
) {
    out.array(4);
    write_id_and_fields(stream.schemas(), row, out);
    history.into_iter().for_each(|number| out.integer(number as i64));
}
