//! XINFO: introspection of streams, consumer groups and consumers.

use velodrome_engine::Key;
use velodrome_protocol::command::StreamId;
use velodrome_protocol::resp::Encoder;

use super::groups::{ConsumerGroup, PendingEntry, consumer_of, no_group};
use super::{
    CONSUMER, CONSUMER_PENDING, ENTRY, GROUP, PENDING, Stream, id_of, last_part, name, number,
    write_entry,
};
use crate::collections::integer_or_null;
use crate::queue::{Backlog, GroupBacklog};
use crate::{ExecContext, Failure};
use velodrome_collections::View;

/// Entries per radix tree node in Redis.
const ENTRIES_PER_NODE: u64 = 100;

fn id(out: &mut Encoder<'_>, name: &str, id: StreamId) {
    out.bulk_str(name);
    out.bulk_str(&id.to_string());
}

fn count(out: &mut Encoder<'_>, name: &str, count: Option<u64>) {
    out.bulk_str(name);
    integer_or_null(count.map(|count| count as i64), out);
}

/// Decodes a group's name from its row name.
pub(super) fn group_of(row: &[u8]) -> Vec<u8> {
    last_part(row, 1)
}

/// XINFO STREAM.
pub(super) fn stream(stream: &Stream<'_>, full: Option<u64>, out: &mut Encoder<'_>) {
    let (len, meta) = (stream.len(), stream.meta);
    let nodes = len.div_ceil(ENTRIES_PER_NODE);
    out.map(if full.is_some() { 9 } else { 10 });
    count(out, "length", Some(len));
    count(out, "radix-tree-keys", Some(nodes));
    count(out, "radix-tree-nodes", Some(nodes + 1));
    id(out, "last-generated-id", meta.last);
    id(out, "max-deleted-entry-id", meta.max_deleted);
    count(out, "entries-added", Some(meta.added));
    id(out, "recorded-first-entry-id", stream.end_id(false));
    let Some(count_max) = full else {
        count(out, "groups", Some(stream.count(&[GROUP])));
        let ranks = stream.ranks(&[ENTRY]);
        for (name, rank) in [("first-entry", ranks.start), ("last-entry", ranks.end.max(1) - 1)] {
            out.bulk_str(name);
            match stream.view.rows_from(rank).next().filter(|_| !ranks.is_empty()) {
                Some(row) => write_entry(&row, out),
                None => out.null(),
            }
        }
        return;
    };
    let count_max = if count_max == 0 { usize::MAX } else { count_max as usize };
    out.bulk_str("entries");
    out.array(count_max.min(len as usize));
    stream.rows(&[ENTRY]).take(count_max).for_each(|row| write_entry(&row, out));
    out.bulk_str("groups");
    out.array(stream.count(&[GROUP]) as usize);
    for row in stream.rows(&[GROUP]) {
        let (group, found) = (group_of(row.name), ConsumerGroup::read(&row));
        out.map(7);
        out.bulk_str("name");
        out.bulk(&group);
        id(out, "last-delivered-id", found.last);
        count(out, "entries-read", found.entries_read());
        count(out, "lag", found.lag(stream).map(|lag| lag as u64));
        let pending = stream.count(&name(PENDING, &[&group]));
        count(out, "pel-count", Some(pending));
        out.bulk_str("pending");
        out.array(count_max.min(pending as usize));
        for (id, delivery) in PendingEntry::all(stream, &group).take(count_max) {
            out.array(4);
            out.bulk_str(&id.to_string());
            out.bulk(delivery.consumer);
            out.integer(delivery.at_ms as i64);
            out.integer(delivery.count as i64);
        }
        out.bulk_str("consumers");
        out.array(stream.count(&name(CONSUMER, &[&group])) as usize);
        for row in stream.rows(&name(CONSUMER, &[&group])) {
            let consumer = consumer_of(&row, &group);
            let pel_prefix = name(CONSUMER_PENDING, &[&group, &consumer]);
            out.map(5);
            out.bulk_str("name");
            out.bulk(&consumer);
            count(out, "seen-time", Some(number(row.value, 0)));
            out.bulk_str("active-time");
            out.integer(match number(row.value, 1) {
                0 => -1,
                active_ms => active_ms as i64,
            });
            count(out, "pel-count", Some(stream.count(&pel_prefix)));
            out.bulk_str("pending");
            out.array(count_max.min(stream.count(&pel_prefix) as usize));
            for row in stream.rows(&pel_prefix).take(count_max) {
                let id = id_of(row.name);
                let delivery = PendingEntry::of(stream, &group, id);
                out.array(3);
                out.bulk_str(&id.to_string());
                out.integer(delivery.map_or(0, |it| it.at_ms) as i64);
                out.integer(delivery.map_or(0, |it| it.count) as i64);
            }
        }
    }
}

/// XINFO GROUPS.
pub(super) fn groups(stream: &Stream<'_>, out: &mut Encoder<'_>) {
    out.array(stream.count(&[GROUP]) as usize);
    for row in stream.rows(&[GROUP]) {
        let (group, found) = (group_of(row.name), ConsumerGroup::read(&row));
        out.map(6);
        out.bulk_str("name");
        out.bulk(&group);
        count(out, "consumers", Some(stream.count(&name(CONSUMER, &[&group]))));
        count(out, "pending", Some(stream.count(&name(PENDING, &[&group]))));
        id(out, "last-delivered-id", found.last);
        count(out, "entries-read", found.entries_read());
        count(out, "lag", found.lag(stream).map(|lag| lag as u64));
    }
}

/// The backlog of a stream and of its first groups.
pub(crate) fn backlog(view: View<'_>, listed_max: usize, ctx: &ExecContext) -> Backlog {
    let stream = Stream::of(view);
    let groups = stream.rows(&[GROUP]).take(listed_max).map(|row| {
        let group = group_of(row.name);
        let consumers = stream.rows(&name(CONSUMER, &[&group])).take(listed_max).map(|row| {
            let consumer = consumer_of(&row, &group);
            let pending = stream.count(&name(CONSUMER_PENDING, &[&group, &consumer]));
            (consumer, pending, ctx.wall_ms().saturating_sub(number(row.value, 0)))
        });
        GroupBacklog {
            lag: stream.len_after(ConsumerGroup::read(&row).last),
            pending: stream.count(&name(PENDING, &[&group])),
            consumer_count: stream.count(&name(CONSUMER, &[&group])),
            consumers: consumers.collect(),
            name: group,
        }
    });
    Backlog { len: stream.len(), groups: Some(groups.collect()) }
}

/// XINFO CONSUMERS.
pub(super) fn consumers(
    stream: &Stream<'_>,
    group: &[u8],
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    ConsumerGroup::of(stream, group).ok_or_else(|| no_group(group, key))?;
    out.array(stream.count(&name(CONSUMER, &[group])) as usize);
    for row in stream.rows(&name(CONSUMER, &[group])) {
        let consumer = consumer_of(&row, group);
        out.map(4);
        out.bulk_str("name");
        out.bulk(&consumer);
        count(out, "pending", Some(stream.count(&name(CONSUMER_PENDING, &[group, &consumer]))));
        let since = |then_ms| ctx.wall_ms().saturating_sub(then_ms) as i64;
        out.bulk_str("idle");
        out.integer(since(number(row.value, 0)));
        out.bulk_str("inactive");
        // -1 until the consumer has received an entry.
        out.integer(
            Some(number(row.value, 1)).filter(|active_ms| *active_ms > 0).map_or(-1, since),
        );
    }
    Ok(())
}
