//! The RDB encoding of streams.

use std::collections::{BTreeMap, BTreeSet};

use velodrome_collections::{Row, Rows, View, encode_strings};
use velodrome_protocol::command::StreamId;

use super::groups::{Consumer, ConsumerGroup, PendingEntry};
use super::{CONSUMER, ENTRY, GROUP, META, Meta, PENDING, Stream, entry, id_of, name, numbers};
use crate::dump::compact::{Element, Encoding, elements};
use crate::dump::read::RestoreError::{self, Corrupt};
use crate::dump::read::{Items, RawString, Reader, Restorer};
use crate::dump::write::{Listpack, push_number, push_string};

/// Entries per listpack node.
const ENTRIES_PER_NODE: usize = 100;
/// Entry flags: deleted, and same fields as the node's master entry.
const DELETED: i64 = 1;
const SAME_FIELDS: i64 = 2;
/// The RDB types of Redis 7.0, 7.2, 8.6 and 8.8; that of Redis 5 is 15.
const WITH_COUNTS: u8 = 19;
const WITH_ACTIVE_TIMES: u8 = 21;
const WITH_PRODUCERS: u8 = 26;
const WITH_RELEASED: u8 = 27;

/// An RDB stream that has been delimited but not yet decoded.
pub(crate) struct RdbStream<'a> {
    nodes: Items<'a, (RawString<'a>, RawString<'a>)>,
    meta: Meta,
    /// Redis 6 and earlier do not count what each group has read.
    has_counts: bool,
    groups: Items<'a, RdbGroup<'a>>,
}

struct RdbGroup<'a> {
    name: RawString<'a>,
    group: ConsumerGroup,
    /// The delivery time and count of each pending entry.
    pending: Items<'a, (StreamId, (u64, u64))>,
    consumers: Items<'a, RdbConsumer<'a>>,
}

struct RdbConsumer<'a> {
    name: RawString<'a>,
    seen_ms: u64,
    active_ms: u64,
    pending: Items<'a, StreamId>,
}

fn id(from: &mut Reader<'_>) -> Option<StreamId> {
    Some(StreamId { ms: from.number()?, seq: from.number()? })
}

impl<'a> RdbStream<'a> {
    pub(crate) fn parse(kind: u8, from: &mut Reader<'a>) -> Option<Self> {
        let nodes = from.read_counted(|from| Some((from.string()?, from.string()?)))?;
        let len = from.number()?;
        let mut meta = Meta { last: id(from)?, added: len, max_deleted: StreamId::default() };
        if kind >= WITH_COUNTS {
            id(from)?;
            (meta.max_deleted, meta.added) = (id(from)?, from.number()?);
        }
        let groups = from.read_counted(move |from| RdbGroup::parse(kind, from))?;
        if kind >= WITH_PRODUCERS {
            skip_producers(from)?;
        }
        Some(Self { nodes, meta, groups, has_counts: kind >= WITH_COUNTS })
    }

    /// Adds the edits that build this stream.
    pub(crate) fn restore(self, to: &mut Restorer) -> Result<(), RestoreError> {
        self.meta.put(&mut to.edits);
        let mut first_entry = None;
        for (first, node) in self.nodes {
            let (first, node) = (to.string(first)?, to.string(node)?);
            let first = Some(id_of(&first)).filter(|_| first.len() == 16).ok_or(Corrupt)?;
            let strings = || elements(Encoding::Listpack, &node);
            to.check(strings().count() * size_of::<Element<'_>>())?;
            let node = strings().collect::<Option<Vec<_>>>().ok_or(Corrupt)?;
            first_entry = first_entry.or(put_entries(first, &node, to)?);
        }
        for mut group in self.groups {
            if !self.has_counts {
                let first = first_entry.unwrap_or_default();
                let read = self.meta.added_up_to(group.group.last, self.meta.added, first);
                group.group.entries_read = read.unwrap_or(u64::MAX);
            }
            let group_name = to.string(group.name)?;
            to.check(group_name.len())?;
            group.group.put(&group_name, &mut to.edits);
            let pending: BTreeMap<_, _> = group.pending.collect();
            for consumer in group.consumers {
                let consumer_name = to.string(consumer.name)?;
                let times = numbers(&[consumer.seen_ms, consumer.active_ms]);
                // Released entries are listed under an empty name that has never been seen.
                if !consumer_name.is_empty() || consumer.seen_ms > 0 {
                    to.put(&Row::pair(&name(CONSUMER, &[&group_name, &consumer_name]), &times))?;
                }
                for id in consumer.pending {
                    let (at_ms, count) = *pending.get(&id).ok_or(Corrupt)?;
                    // Each pending entry has two rows with both names.
                    to.check(2 * (group_name.len() + consumer_name.len()))?;
                    let delivery = PendingEntry { at_ms, count, consumer: &consumer_name };
                    delivery.put(None, &group_name, id, &mut to.edits);
                }
            }
        }
        Ok(())
    }
}

impl<'a> RdbGroup<'a> {
    fn parse(kind: u8, from: &mut Reader<'a>) -> Option<Self> {
        let (name, last) = (from.string()?, id(from)?);
        let entries_read = if kind >= WITH_COUNTS { from.number()? } else { u64::MAX };
        let pending = from.read_counted(|from| {
            let id = id_of(from.take(16)?);
            Some((id, (from.int_le()? as u64, from.number()?)))
        })?;
        let consumers = from.read_counted(move |from| {
            let (name, seen_ms) = (from.string()?, from.int_le()? as u64);
            // A consumer that was never active has -1 in Redis, and 0 here.
            let active_ms =
                if kind >= WITH_ACTIVE_TIMES { from.int_le()?.max(0) as u64 } else { seen_ms };
            let pending = from.read_counted(|from| from.take(16).map(id_of))?;
            Some(RdbConsumer { name, seen_ms, active_ms, pending })
        })?;
        // Entries that XNACK has released have no consumer.
        let mut released = None;
        if kind >= WITH_RELEASED {
            let is_empty = { *from }.number()? == 0;
            let pending = from.read_counted(|from| from.take(16).map(id_of))?;
            let nobody =
                RdbConsumer { name: RawString::Plain(b""), seen_ms: 0, active_ms: 0, pending };
            released = (!is_empty).then_some(nobody);
        }
        let consumers = Box::new(consumers.chain(released));
        Some(Self { name, group: ConsumerGroup { last, entries_read }, pending, consumers })
    }
}

/// Skips the idempotent-producer state of Redis 8.6: its duration and size limit, each producer's
/// IDs with their entry IDs, and two counters.
fn skip_producers(from: &mut Reader<'_>) -> Option<()> {
    from.number()?;
    from.number()?;
    let _producers = from.read_counted(|from| {
        from.string()?;
        from.read_counted(|from| Some((from.string()?, id(from)?)))
    })?;
    from.number()?;
    from.number()?;
    Some(())
}

/// Adds the entries of a node, whose IDs are deltas from the first.
/// Returns the ID of the first one.
fn put_entries(
    first: StreamId,
    node: &[Element<'_>],
    to: &mut Restorer,
) -> Result<Option<StreamId>, RestoreError> {
    let (mut rest, mut first_entry) = (Node(node), None);
    // The counts of live and deleted entries.
    rest.number()?;
    rest.number()?;
    let count = rest.count()?;
    let fields = rest.strings(count)?;
    let fields_len: usize = fields.iter().map(|field| field.len()).sum();
    while !rest.0.is_empty() {
        let flags = rest.number()?;
        let ms = first.ms.wrapping_add(rest.number()? as u64);
        let id = StreamId { ms, seq: first.seq.wrapping_add(rest.number()? as u64) };
        let shares_fields = flags & SAME_FIELDS != 0;
        let count = if shares_fields { fields.len() } else { rest.count()?.saturating_mul(2) };
        let strings = rest.strings(count)?;
        if flags & DELETED != 0 {
            continue;
        }
        let encoded = if shares_fields {
            to.check(fields_len)?;
            encode_strings(
                fields.iter().zip(strings).flat_map(|(field, value)| [&**field, &**value]),
            )
        } else {
            encode_strings(strings.iter().map(|text| &**text))
        };
        to.put(&Row::pair(&entry(id), &encoded))?;
        first_entry.get_or_insert(id);
    }
    Ok(first_entry)
}

/// The elements of a node that have not been read.
struct Node<'n, 'a>(&'n [Element<'a>]);

impl<'n, 'a> Node<'n, 'a> {
    fn number(&mut self) -> Result<i64, RestoreError> {
        let text = self.0.split_off_first().ok_or(Corrupt)?;
        std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).ok_or(Corrupt)
    }

    fn count(&mut self) -> Result<usize, RestoreError> {
        usize::try_from(self.number()?).map_err(|_| Corrupt)
    }

    /// Reads `count` strings, and skips the trailing count that serves backward traversal.
    fn strings(&mut self, count: usize) -> Result<&'n [Element<'a>], RestoreError> {
        let strings = self.0.split_off(..count).ok_or(Corrupt)?;
        self.0.split_off_first().map(|_| strings).ok_or(Corrupt)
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
        push_string(&numbers(&[first.ms, first.seq]), out);
        let mut listpack = Listpack::default();
        // The master entry: no deleted entries and no shared fields.
        [node.len() as i64, 0, 0, 0].into_iter().for_each(|number| listpack.number(number));
        for row in node {
            let id = id_of(row.name);
            let strings = Rows::of_strings(row.value);
            let count = strings.count() as i64;
            listpack.number(0);
            listpack.number(id.ms.wrapping_sub(first.ms) as i64);
            listpack.number(id.seq.wrapping_sub(first.seq) as i64);
            listpack.number(count / 2);
            strings.for_each(|text| listpack.string(text.name));
            listpack.number(count + 4);
        }
        push_string(&listpack.finish(), out);
    }
    push_number(entries.len() as u64, out);
    push_id(stream.meta.last, out);
    push_id(stream.end_id(false), out);
    push_id(stream.meta.max_deleted, out);
    push_number(stream.meta.added, out);
    push_number(stream.count(&[GROUP]), out);
    for (group, found) in ConsumerGroup::all(&stream) {
        push_string(&group, out);
        push_id(found.last, out);
        push_number(found.entries_read, out);
        push_number(stream.count(&name(PENDING, &[&group])), out);
        for (id, delivery) in PendingEntry::all(&stream, &group) {
            out.extend(numbers(&[id.ms, id.seq]));
            out.extend(delivery.at_ms.to_le_bytes());
            push_number(delivery.count, out);
        }
        let consumers = consumers_of(&stream, &group);
        push_number(consumers.len() as u64, out);
        for (consumer, (seen_ms, owned)) in consumers {
            push_string(&consumer, out);
            out.extend(seen_ms.to_le_bytes());
            push_number(owned.len() as u64, out);
            owned.iter().for_each(|id| out.extend(numbers(&[id.ms, id.seq])));
        }
    }
}

/// A group's consumers by name, with their seen times and pending entries. The format requires a
/// consumer for every pending entry, so released ones get an empty name.
fn consumers_of(stream: &Stream<'_>, group: &[u8]) -> BTreeMap<Vec<u8>, (u64, BTreeSet<StreamId>)> {
    let consumer = |it: Consumer| (it.name, (it.seen_ms, BTreeSet::new()));
    let mut consumers: BTreeMap<_, _> = Consumer::all(stream, group).map(consumer).collect();
    for (id, delivery) in PendingEntry::all(stream, group) {
        let (_, owned) = consumers.entry(delivery.consumer.to_vec()).or_default();
        owned.insert(id);
    }
    consumers
}

/// The part of a row's value that is the same on a primary and its replicas; `None` if the row need not exist
/// on both. Delivery times and counts, and idle consumers, are not replicated exactly.
pub(crate) fn replicated_part<'a>(row: &Row<'a>) -> Option<&'a [u8]> {
    match *row.name.first()? {
        ENTRY => Some(row.value),
        // The last ID.
        META | GROUP => row.value.get(..16),
        PENDING => Some(PendingEntry::read(row).consumer),
        _ => None,
    }
}
