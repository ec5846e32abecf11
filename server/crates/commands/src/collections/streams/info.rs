//! XINFO: introspection of streams, consumer groups and consumers.

use std::cmp::Reverse;

use velodrome_engine::Key;
use velodrome_protocol::resp::Encoder;

use super::groups::{Consumer, ConsumerGroup, PendingEntry, no_group};
use super::{
    CONSUMER, CONSUMER_PENDING, ENTRY, GROUP, PENDING, Stream, id_of, name, producers, write_entry,
    write_id,
};
use crate::collections::integer_or_null;
use crate::queue::{Backlog, CONSUMERS_MAX, GroupBacklog};
use crate::{ExecContext, Failure};
use velodrome_collections::View;

/// Entries per radix tree node in Redis.
const ENTRIES_PER_NODE: u64 = 100;

/// XINFO STREAM.
pub(super) fn stream(stream: &Stream<'_>, full: Option<u64>, out: &mut Encoder<'_>) {
    let (len, meta) = (stream.len(), stream.meta);
    let nodes = len.div_ceil(ENTRIES_PER_NODE);
    out.map(9 + usize::from(full.is_none()) + producers::info_len(stream));
    out.field("length").integer(len as i64);
    out.field("radix-tree-keys").integer(nodes as i64);
    out.field("radix-tree-nodes").integer(nodes as i64 + 1);
    write_id(meta.last, out.field("last-generated-id"));
    write_id(meta.max_deleted, out.field("max-deleted-entry-id"));
    out.field("entries-added").integer(meta.added as i64);
    write_id(stream.end_id(false), out.field("recorded-first-entry-id"));
    producers::write_info(stream, out);
    let Some(count_max) = full else {
        out.field("groups").integer(stream.count(&[GROUP]) as i64);
        let ranks = stream.ranks(&[ENTRY]);
        for (name, rank) in [("first-entry", ranks.start), ("last-entry", ranks.end.max(1) - 1)] {
            out.bulk_str(name);
            match stream.view.rows_from(rank).next().filter(|_| !ranks.is_empty()) {
                Some(row) => write_entry(stream.schemas(), &row, out),
                None => out.null(),
            }
        }
        return;
    };
    let count_max = if count_max == 0 { usize::MAX } else { count_max as usize };
    out.field("entries").array(count_max.min(len as usize));
    stream.rows(&[ENTRY]).take(count_max).for_each(|row| write_entry(stream.schemas(), &row, out));
    out.field("groups").array(stream.count(&[GROUP]) as usize);
    for (group, found) in ConsumerGroup::all(stream) {
        out.map(7);
        out.field("name").bulk(&group);
        write_position(stream, found, out);
        let pending = stream.count(&name(PENDING, &[&group]));
        out.field("pel-count").integer(pending as i64);
        out.field("pending").array(count_max.min(pending as usize));
        for (id, delivery) in PendingEntry::all(stream, &group).take(count_max) {
            out.array(4);
            write_id(id, out);
            out.bulk(delivery.consumer);
            out.integer(delivery.at_ms as i64);
            out.integer(delivery.count as i64);
        }
        out.field("consumers").array(stream.count(&name(CONSUMER, &[&group])) as usize);
        for consumer in Consumer::all(stream, &group) {
            let pel_prefix = name(CONSUMER_PENDING, &[&group, &consumer.name]);
            out.map(5);
            out.field("name").bulk(&consumer.name);
            out.field("seen-time").integer(consumer.seen_ms as i64);
            out.field("active-time").integer(consumer.active_ms.map_or(-1, |ms| ms as i64));
            out.field("pel-count").integer(stream.count(&pel_prefix) as i64);
            out.field("pending").array(count_max.min(stream.count(&pel_prefix) as usize));
            for row in stream.rows(&pel_prefix).take(count_max) {
                let id = id_of(row.name);
                let delivery = PendingEntry::of(stream, &group, id);
                out.array(3);
                write_id(id, out);
                out.integer(delivery.map_or(0, |it| it.at_ms) as i64);
                out.integer(delivery.map_or(0, |it| it.count) as i64);
            }
        }
    }
}

/// XINFO GROUPS.
pub(super) fn groups(stream: &Stream<'_>, out: &mut Encoder<'_>) {
    out.array(stream.count(&[GROUP]) as usize);
    for (group, found) in ConsumerGroup::all(stream) {
        out.map(6);
        out.field("name").bulk(&group);
        out.field("consumers").integer(stream.count(&name(CONSUMER, &[&group])) as i64);
        out.field("pending").integer(stream.count(&name(PENDING, &[&group])) as i64);
        write_position(stream, found, out);
    }
}

/// Writes the three fields that say how far a group has read.
fn write_position(stream: &Stream<'_>, group: ConsumerGroup, out: &mut Encoder<'_>) {
    write_id(group.last, out.field("last-delivered-id"));
    integer_or_null(group.entries_read().map(|count| count as i64), out.field("entries-read"));
    integer_or_null(group.lag(stream), out.field("lag"));
}

/// The backlog of a stream and of its first groups.
pub(crate) fn backlog(view: View<'_>, examined_max: usize, ctx: &ExecContext) -> Backlog {
    let stream = Stream::of(view);
    let groups = ConsumerGroup::all(&stream).take(examined_max).map(|(group, found)| {
        let consumers = listed_consumers(&stream, &group, examined_max).into_iter();
        let consumers = consumers.map(|(consumer, pending)| {
            (consumer.name, pending, ctx.wall_ms().saturating_sub(consumer.seen_ms))
        });
        GroupBacklog {
            lag: stream.len_after(found.last),
            pending: stream.count(&name(PENDING, &[&group])),
            consumer_count: stream.count(&name(CONSUMER, &[&group])),
            consumers: consumers.collect(),
            name: group,
        }
    });
    Backlog {
        len: stream.len(),
        group_count: stream.count(&[GROUP]),
        groups: Some(groups.collect()),
    }
}

/// Consumers with their pending entries: first those that have some and have been silent longest, then others.
fn listed_consumers(
    stream: &Stream<'_>,
    group: &[u8],
    examined_max: usize,
) -> Vec<(Consumer, u64)> {
    let mut listed: Vec<_> = Consumer::with_pending(stream, group).take(examined_max).collect();
    listed.sort_by_key(|(consumer, pending)| (consumer.seen_ms, Reverse(*pending)));
    listed.truncate(CONSUMERS_MAX);
    for consumer in Consumer::all(stream, group).take(CONSUMERS_MAX) {
        if listed.len() < CONSUMERS_MAX && listed.iter().all(|(it, _)| it.name != consumer.name) {
            listed.push((consumer, 0));
        }
    }
    listed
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
    for consumer in Consumer::all(stream, group) {
        out.map(4);
        out.field("name").bulk(&consumer.name);
        out.field("pending").integer(consumer.pending_count(stream, group) as i64);
        let since = |then_ms| ctx.wall_ms().saturating_sub(then_ms) as i64;
        out.field("idle").integer(since(consumer.seen_ms));
        out.field("inactive").integer(consumer.active_ms.map_or(-1, since));
    }
    Ok(())
}
