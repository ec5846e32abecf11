//! The RDB encoding of streams.

use std::collections::{BTreeMap, BTreeSet};

use velodrome_collections::{Row, Rows, View};
use velodrome_protocol::command::StreamId;

use super::fields::{self, Word};
use super::groups::{Consumer, ConsumerGroup, PendingEntry};
use super::{CONSUMER, ENTRY, GROUP, META, Meta, PENDING, Stream, entry, id_of, name, numbers};
use crate::dump::compact::{LISTPACK_HEADER_LEN, next_word};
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
            let first = (first.len() == 16).then(|| id_of(&first)).ok_or(Corrupt)?;
            let node = Node(node.get(LISTPACK_HEADER_LEN..).ok_or(Corrupt)?);
            first_entry = first_entry.or(put_entries(first, node, to)?);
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
    mut node: Node<'_>,
    to: &mut Restorer,
) -> Result<Option<StreamId>, RestoreError> {
    let (mut names, mut words, mut encoded, mut first_entry) = Default::default();
    // The counts of live and deleted entries.
    node.number()?;
    node.number()?;
    let count = node.count()?;
    node.words(count, &mut names, to)?;
    let master_names = fields::plain(names.iter().copied());
    let mut master_schema = None;
    while !node.is_done()? {
        let flags = node.number()?;
        let ms = first.ms.wrapping_add(node.number()? as u64);
        let id = StreamId { ms, seq: first.seq.wrapping_add(node.number()? as u64) };
        let has_master_names = flags & SAME_FIELDS != 0;
        let count = if has_master_names { names.len() } else { node.count()?.saturating_mul(2) };
        node.words(count, &mut words, to)?;
        if flags & DELETED != 0 {
            continue;
        }
        let mut find = |names: &[u8]| to.schemas.as_mut()?.find_or_add(names, &mut to.edits);
        let (schema, step) = match has_master_names {
            true => (*master_schema.get_or_insert_with(|| find(&master_names)), 1),
            false => (find(&fields::plain(words.iter().copied().step_by(2))), 2),
        };
        Vec::clear(&mut encoded);
        match schema {
            Some(schema) => fields::shared(
                schema,
                words.iter().copied().skip(step - 1).step_by(step),
                &mut encoded,
            ),
            None if has_master_names => {
                to.check(master_names.len())?;
                encoded = fields::plain(
                    names.iter().zip(&words).flat_map(|(name, value)| [*name, *value]),
                );
            }
            None => encoded = fields::plain(words.iter().copied()),
        }
        to.put(&Row::pair(&entry(id), &encoded))?;
        Option::get_or_insert(&mut first_entry, id);
    }
    Ok(first_entry)
}

/// The elements of a node that have not been read.
#[derive(Clone, Copy)]
struct Node<'a>(&'a [u8]);

impl<'a> Node<'a> {
    fn is_done(self) -> Result<bool, RestoreError> {
        Ok(*self.0.first().ok_or(Corrupt)? == 0xff)
    }

    #[inline]
    fn word(&mut self) -> Result<Word<'a>, RestoreError> {
        let word;
        (word, self.0) = next_word(self.0).flatten().ok_or(Corrupt)?;
        Ok(if let Word::Text(text) = word { Word::of(text) } else { word })
    }

    #[inline]
    fn number(&mut self) -> Result<i64, RestoreError> {
        if let Word::Integer(number) = self.word()? { Ok(number) } else { Err(Corrupt) }
    }

    fn count(&mut self) -> Result<usize, RestoreError> {
        usize::try_from(self.number()?).map_err(|_| Corrupt)
    }

    /// Reads `count` words, and skips the trailing count that serves backward traversal.
    fn words(
        &mut self,
        count: usize,
        words: &mut Vec<Word<'a>>,
        to: &Restorer,
    ) -> Result<(), RestoreError> {
        if count > self.0.len() {
            return Err(Corrupt);
        }
        to.check(count * size_of::<Word<'_>>())?;
        words.clear();
        for _ in 0..count {
            words.push(self.word()?);
        }
        self.word().map(drop)
    }
}

/// Appends a stream in the format of Redis 7.0.
pub(crate) fn push<'a>(view: &View<'a>, out: &mut Vec<u8>) {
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
        // The master entry: no deleted entries, and the names of the last entry if that has a schema.
        let split = |row: &Row<'a>| stream.schemas().split(row.value);
        let master_names = node.last().and_then(split).map_or(&b""[..], |it| it.0);
        let master_count = Rows::of_strings(master_names).count();
        [node.len(), 0, master_count].into_iter().for_each(|number| listpack.number(number as i64));
        Rows::of_strings(master_names).for_each(|name| listpack.string(name.name));
        listpack.number(0);
        for row in node {
            let (id, shared) = (id_of(row.name), split(row).filter(|it| it.0 == master_names));
            listpack.number(if shared.is_some() { SAME_FIELDS } else { 0 });
            listpack.number(id.ms.wrapping_sub(first.ms) as i64);
            listpack.number(id.seq.wrapping_sub(first.seq) as i64);
            if let Some((_, values)) = shared {
                values.take(master_count).for_each(|value| match value {
                    Word::Text(text) => listpack.string(text),
                    Word::Integer(number) => listpack.number(number),
                });
                listpack.number(master_count as i64 + 3);
            } else {
                let count = stream.schemas().count(row.value) as i64;
                listpack.number(count / 2);
                stream.schemas().for_each(row.value, |text| listpack.string(text));
                listpack.number(count + 4);
            }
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
