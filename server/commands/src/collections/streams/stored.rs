//! The RDB encoding of streams.

use std::collections::BTreeMap;

use velodrome_collections::{Row, Rows, View, pack};
use velodrome_protocol::command::StreamId;

use super::groups::{Delivery, Group, consumer_of};
use super::info::group_of;
use super::{
    CONSUMER, ENTRY, GROUP, Meta, OWNED, PENDING, Stream, entry, id_of, name, number, numbers,
};
use crate::dump::packed::{Form, Text, elements};
use crate::dump::read::Invalid::{self, Damaged};
use crate::dump::read::{Items, Raw, Reader, Restoring};
use crate::dump::write::{Listpack, push_number, push_text};

/// Entries per listpack node.
const ENTRIES_PER_NODE: usize = 100;
/// Entry flags: deleted, and same fields as the node's master entry.
const DELETED: i64 = 1;
const SAME_FIELDS: i64 = 2;
/// The RDB types of Redis 7.0, 7.2 and 8.6; that of Redis 5 is 15.
const WITH_COUNTS: u8 = 19;
const WITH_ACTIVE_TIMES: u8 = 21;
const WITH_PRODUCERS: u8 = 26;

/// An RDB stream that has been delimited but not yet decoded.
pub(crate) struct Stored<'a> {
    nodes: Items<'a, (Raw<'a>, Raw<'a>)>,
    meta: Meta,
    groups: Items<'a, StoredGroup<'a>>,
}

struct StoredGroup<'a> {
    name: Raw<'a>,
    group: Group,
    /// The delivery time and count of each pending entry.
    pending: Items<'a, (StreamId, (u64, u64))>,
    consumers: Items<'a, StoredConsumer<'a>>,
}

struct StoredConsumer<'a> {
    name: Raw<'a>,
    seen_ms: u64,
    active_ms: u64,
    pending: Items<'a, StreamId>,
}

fn id(from: &mut Reader<'_>) -> Option<StreamId> {
    Some(StreamId { ms: from.number()?, seq: from.number()? })
}

impl<'a> Stored<'a> {
    pub(crate) fn find(kind: u8, from: &mut Reader<'a>) -> Option<Self> {
        let nodes = from.all(|from| Some((from.text()?, from.text()?)))?;
        let len = from.number()?;
        let mut meta = Meta { last: id(from)?, added: len, max_deleted: StreamId::default() };
        if kind >= WITH_COUNTS {
            id(from)?;
            (meta.max_deleted, meta.added) = (id(from)?, from.number()?);
        }
        let groups = from.all(move |from| StoredGroup::find(kind, from))?;
        if kind >= WITH_PRODUCERS {
            pass_producers(from)?;
        }
        Some(Self { nodes, meta, groups })
    }

    /// Adds the edits that build this stream.
    pub(crate) fn restore(self, to: &mut Restoring) -> Result<(), Invalid> {
        self.meta.put(&mut to.edits);
        for (first, node) in self.nodes {
            let (first, node) = (to.text(first)?, to.text(node)?);
            let first = Some(id_of(&first)).filter(|_| first.len() == 16).ok_or(Damaged)?;
            let texts = || elements(Form::Listpack, &node);
            to.check(texts().count() * size_of::<Text<'_>>())?;
            put_entries(first, &texts().collect::<Option<Vec<_>>>().ok_or(Damaged)?, to)?;
        }
        for group in self.groups {
            let group_name = to.text(group.name)?;
            to.check(group_name.len())?;
            group.group.put(&group_name, &mut to.edits);
            let pending: BTreeMap<_, _> = group.pending.collect();
            for consumer in group.consumers {
                let consumer_name = to.text(consumer.name)?;
                let times = numbers(&[consumer.seen_ms, consumer.active_ms]);
                to.put(&Row::pair(&name(CONSUMER, &[&group_name, &consumer_name]), &times))?;
                for id in consumer.pending {
                    let (at_ms, count) = *pending.get(&id).ok_or(Damaged)?;
                    // Each pending entry has two rows with both names.
                    to.check(2 * (group_name.len() + consumer_name.len()))?;
                    let delivery = Delivery { at_ms, count, consumer: &consumer_name };
                    delivery.put(&group_name, id, &mut to.edits);
                }
            }
        }
        Ok(())
    }
}

impl<'a> StoredGroup<'a> {
    fn find(kind: u8, from: &mut Reader<'a>) -> Option<Self> {
        let (name, last) = (from.text()?, id(from)?);
        let entries_read = if kind >= WITH_COUNTS { from.number()? } else { u64::MAX };
        let pending = from.all(|from| {
            let id = id_of(from.take(16)?);
            Some((id, (from.little()? as u64, from.number()?)))
        })?;
        let consumers = from.all(move |from| {
            let (name, seen_ms) = (from.text()?, from.little()? as u64);
            let active_ms = if kind >= WITH_ACTIVE_TIMES { from.little()? as u64 } else { seen_ms };
            let pending = from.all(|from| from.take(16).map(id_of))?;
            Some(StoredConsumer { name, seen_ms, active_ms, pending })
        })?;
        Some(Self { name, group: Group { last, entries_read }, pending, consumers })
    }
}

/// Skips the idempotent-producer state of Redis 8.6: its duration and size limit, each producer's
/// IDs with their entry IDs, and two counters.
fn pass_producers(from: &mut Reader<'_>) -> Option<()> {
    from.number()?;
    from.number()?;
    let _producers = from.all(|from| {
        from.text()?;
        from.all(|from| Some((from.text()?, id(from)?)))
    })?;
    from.number()?;
    from.number()?;
    Some(())
}

/// Adds the entries of a node, whose IDs are deltas from the first.
fn put_entries(first: StreamId, node: &[Text<'_>], to: &mut Restoring) -> Result<(), Invalid> {
    let mut rest = Node(node);
    // The counts of live and deleted entries.
    rest.number()?;
    rest.number()?;
    let count = rest.count()?;
    let fields = rest.texts(count)?;
    let fields_len: usize = fields.iter().map(|field| field.len()).sum();
    while !rest.0.is_empty() {
        let flags = rest.number()?;
        let ms = first.ms.wrapping_add(rest.number()? as u64);
        let id = StreamId { ms, seq: first.seq.wrapping_add(rest.number()? as u64) };
        let shares_fields = flags & SAME_FIELDS != 0;
        let count = if shares_fields { fields.len() } else { rest.count()?.saturating_mul(2) };
        let texts = rest.texts(count)?;
        if flags & DELETED != 0 {
            continue;
        }
        let packed = if shares_fields {
            to.check(fields_len)?;
            pack(fields.iter().zip(texts).flat_map(|(field, value)| [&**field, &**value]))
        } else {
            pack(texts.iter().map(|text| &**text))
        };
        to.put(&Row::pair(&entry(id), &packed))?;
    }
    Ok(())
}

/// The elements of a node that have not been read.
struct Node<'n, 'a>(&'n [Text<'a>]);

impl<'n, 'a> Node<'n, 'a> {
    fn number(&mut self) -> Result<i64, Invalid> {
        let text = self.0.split_off_first().ok_or(Damaged)?;
        std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).ok_or(Damaged)
    }

    fn count(&mut self) -> Result<usize, Invalid> {
        usize::try_from(self.number()?).map_err(|_| Damaged)
    }

    /// Reads `count` strings, and skips the trailing count that serves backward traversal.
    fn texts(&mut self, count: usize) -> Result<&'n [Text<'a>], Invalid> {
        let texts = self.0.split_off(..count).ok_or(Damaged)?;
        self.0.split_off_first().map(|_| texts).ok_or(Damaged)
    }
}

/// Appends a stream in the format of Redis 7.0.
pub(crate) fn push(view: &View<'_>, out: &mut Vec<u8>) {
    let stream = Stream::of(*view);
    let push_id = |id: StreamId, out: &mut Vec<u8>| {
        push_number(id.ms, out);
        push_number(id.seq, out);
    };
    let entries: Vec<Row<'_>> = stream.rows(&[ENTRY]).collect();
    push_number(entries.len().div_ceil(ENTRIES_PER_NODE) as u64, out);
    for node in entries.chunks(ENTRIES_PER_NODE) {
        let first = id_of(node[0].name);
        push_text(&numbers(&[first.ms, first.seq]), out);
        let mut packed = Listpack::default();
        // The master entry: no deleted entries and no shared fields.
        [node.len() as i64, 0, 0, 0].into_iter().for_each(|number| packed.number(number));
        for row in node {
            let id = id_of(row.name);
            let texts = Rows::packed(row.value);
            let count = texts.count() as i64;
            packed.number(0);
            packed.number(id.ms.wrapping_sub(first.ms) as i64);
            packed.number(id.seq.wrapping_sub(first.seq) as i64);
            packed.number(count / 2);
            texts.for_each(|text| packed.text(text.name));
            packed.number(count + 4);
        }
        push_text(&packed.finish(), out);
    }
    push_number(entries.len() as u64, out);
    push_id(stream.meta.last, out);
    push_id(stream.end_id(false), out);
    push_id(stream.meta.max_deleted, out);
    push_number(stream.meta.added, out);
    push_number(stream.count(&[GROUP]), out);
    for row in stream.rows(&[GROUP]) {
        let (group, found) = (group_of(row.name), Group::read(&row));
        push_text(&group, out);
        push_id(found.last, out);
        push_number(found.entries_read, out);
        let pending = name(PENDING, &[&group]);
        push_number(stream.count(&pending), out);
        for row in stream.rows(&pending) {
            let delivery = Delivery::read(&row);
            let id = id_of(row.name);
            out.extend(numbers(&[id.ms, id.seq]));
            out.extend(delivery.at_ms.to_le_bytes());
            push_number(delivery.count, out);
        }
        let consumers = name(CONSUMER, &[&group]);
        push_number(stream.count(&consumers), out);
        for row in stream.rows(&consumers) {
            let consumer = consumer_of(&row, &group);
            let owned = name(OWNED, &[&group, &consumer]);
            push_text(&consumer, out);
            out.extend(number(row.value, 0).to_le_bytes());
            push_number(stream.count(&owned), out);
            for row in stream.rows(&owned) {
                let id = id_of(row.name);
                out.extend(numbers(&[id.ms, id.seq]));
            }
        }
    }
}
