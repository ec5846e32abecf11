//! Streams: XADD, XREADGROUP and related commands.
//!
//! A stream is a collection of named rows, ordered by their names:
//!
//! ```text
//! 0                             last id │ entries ever added │ highest id deleted
//! 1 │ id                        an entry: its fields and values, packed
//! 2 │ group                     last id delivered │ entries read, or -1
//! 3 │ group │ id                a pending entry: delivery time │ delivery count │ consumer
//! 4 │ group │ consumer          seen time │ active time
//! 5 │ group │ consumer │ id     the same pending entry, indexed by consumer
//! ```
//!
//! So counting the entries in any range is a difference of two ranks. IDs are big-endian, and
//! embedded names are escaped and end with two zero bytes, so byte order equals logical order.

mod cost;
mod groups;
mod info;
pub(crate) mod stored;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ops::Range;

use velodrome_collections::{Edits, Kind, Row, Rows, View, pack};
use velodrome_engine::{Engine, Key};
use velodrome_protocol::command::{NewId, StreamCommand, StreamId, StreamRead, Trim, TrimTo};
use velodrome_protocol::resp::{Args, Encoder};

use super::{change_as, look_up, settle, to_change, wrong_type};
use crate::transfer::{NO_KEY, hashed};
use crate::{Listener, Moment, refuse};

const META: u8 = 0;
const ENTRY: u8 = 1;
const GROUP: u8 = 2;
const PENDING: u8 = 3;
const CONSUMER: u8 = 4;
const OWNED: u8 = 5;

const SMALLER: &str =
    "ERR The ID specified in XADD is equal or smaller than the target stream top item";
const EXHAUSTED: &str =
    "ERR The stream has exhausted the last possible ID, unable to add more items";

/// A name for an error message, cut at the first NUL as Redis does.
fn shown(name: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(name.split(|byte| *byte == 0).next().unwrap_or_default())
}

/// A row name, or a prefix of row names.
fn name(kind: u8, parts: &[&[u8]]) -> Vec<u8> {
    let mut name = vec![kind];
    for part in parts {
        for byte in *part {
            name.push(*byte);
            if *byte == 0 {
                name.push(u8::MAX);
            }
        }
        name.extend([0, 0]);
    }
    name
}

fn with_id(mut name: Vec<u8>, id: StreamId) -> Vec<u8> {
    name.extend(id.ms.to_be_bytes());
    name.extend(id.seq.to_be_bytes());
    name
}

fn entry(id: StreamId) -> Vec<u8> {
    [&[ENTRY][..], &id.ms.to_be_bytes(), &id.seq.to_be_bytes()].concat()
}

/// The big-endian 64-bit word at `index`; 0 if `bytes` is too short.
fn number(bytes: &[u8], place: usize) -> u64 {
    let number = bytes.get(8 * place..).and_then(<[u8]>::first_chunk);
    number.map_or(0, |number| u64::from_be_bytes(*number))
}

fn id_in(bytes: &[u8], place: usize) -> StreamId {
    StreamId { ms: number(bytes, place), seq: number(bytes, place + 1) }
}

/// The ID at the end of a row name.
fn id_of(name: &[u8]) -> StreamId {
    id_in(&name[name.len().saturating_sub(16)..], 0)
}

fn numbers(numbers: &[u64]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_be_bytes()).collect()
}

/// A stream's metadata.
#[derive(Clone, Copy, Debug, Default)]
struct Meta {
    last: StreamId,
    added: u64,
    max_deleted: StreamId,
}

impl Meta {
    fn put(&self, edits: &mut Edits) {
        let Self { last, added, max_deleted } = self;
        let value = numbers(&[last.ms, last.seq, *added, max_deleted.ms, max_deleted.seq]);
        edits.put(&Row::pair(&[META], &value));
    }
}

/// A read-only view of a stream.
struct Stream<'a> {
    view: View<'a>,
    meta: Meta,
}

impl<'a> Stream<'a> {
    fn of(view: View<'a>) -> Self {
        let value = view.get(&[META]).map_or(&b""[..], |row| row.value);
        let meta =
            Meta { last: id_in(value, 0), added: number(value, 2), max_deleted: id_in(value, 3) };
        Self { view, meta }
    }

    fn exists(&self) -> bool {
        !self.view.is_empty()
    }

    /// The keyspace events of a read or claim, which creates its consumer if need be.
    fn consumer_events(&self, group: &[u8], consumer: &[u8]) -> &'static [&'static str] {
        match self.view.get(&name(CONSUMER, &[group, consumer])) {
            Some(_) => &[],
            None => &["xgroup-createconsumer"],
        }
    }

    /// The ranks of the rows whose names have this prefix.
    fn places(&self, start: &[u8]) -> Range<u64> {
        let mut end = start.to_vec();
        // The last byte of a prefix is never 0xff.
        end.last_mut().into_iter().for_each(|last| *last += 1);
        self.view.rank(0.0, start)..self.view.rank(0.0, &end)
    }

    fn count(&self, start: &[u8]) -> u64 {
        let places = self.places(start);
        places.end - places.start
    }

    fn rows(&self, start: &[u8]) -> impl Iterator<Item = Row<'a>> + use<'a> {
        let places = self.places(start);
        self.view.rows_from(places.start).take((places.end - places.start) as usize)
    }

    /// Number of entries.
    fn len(&self) -> u64 {
        self.count(&[ENTRY])
    }

    /// The ranks of the entries from `start` to `end`.
    fn between(&self, start: StreamId, end: StreamId) -> Range<u64> {
        let mut behind = entry(end);
        behind.push(0);
        let (start, end) = (self.view.rank(0.0, &entry(start)), self.view.rank(0.0, &behind));
        start..end.max(start)
    }

    fn places_after(&self, id: StreamId) -> Range<u64> {
        id.next().map_or(0..0, |next| self.between(next, StreamId::MAX))
    }

    fn len_after(&self, id: StreamId) -> u64 {
        let places = self.places_after(id);
        places.end - places.start
    }

    /// The entries after this ID.
    fn after(&self, id: StreamId) -> impl Iterator<Item = Row<'a>> + use<'a> {
        let places = self.places_after(id);
        self.view.rows_from(places.start).take((places.end - places.start) as usize)
    }

    fn has(&self, id: StreamId) -> bool {
        self.view.get(&entry(id)).is_some()
    }

    /// The id of the first entry, or of the last one.
    fn end_id(&self, last: bool) -> StreamId {
        let places = self.places(&[ENTRY]);
        if places.is_empty() {
            return StreamId::default();
        }
        let place = if last { places.end - 1 } else { places.start };
        self.view.rows_from(place).next().map_or(StreamId::default(), |row| id_of(row.name))
    }

    /// Whether an entry after `id` may have been deleted.
    fn has_gap_after(&self, id: StreamId) -> bool {
        let deleted = self.meta.max_deleted;
        self.len() > 0 && id <= deleted && self.end_id(false) <= deleted
    }

    /// How many entries were ever added up to this id, if that is known.
    fn added_up_to(&self, id: StreamId) -> Option<u64> {
        let (Meta { last, added, max_deleted }, len) = (self.meta, self.len());
        if added == 0 || len == 0 && id <= last || id == last {
            return Some(added);
        }
        let first = self.end_id(false);
        let is_whole = max_deleted == StreamId::default() || max_deleted < first;
        match id.cmp(&first) {
            _ if id > last || !is_whole => None,
            std::cmp::Ordering::Less => Some(added.saturating_sub(len)),
            std::cmp::Ordering::Equal => Some(added.saturating_sub(len) + 1),
            std::cmp::Ordering::Greater => None,
        }
    }
}

pub(crate) fn run(
    engine: &mut Engine<impl Listener>,
    command: &StreamCommand<'_>,
    key: &Key<'_>,
    moment: &Moment,
    out: &mut Encoder<'_>,
) {
    let reads = matches!(
        command,
        StreamCommand::Len
            | StreamCommand::Range { .. }
            | StreamCommand::Pending { .. }
            | StreamCommand::Info { .. }
            | StreamCommand::InfoGroups
            | StreamCommand::InfoConsumers { .. }
    );
    if reads {
        return match look_up(engine, key, Kind::Stream, moment) {
            Ok(found) => answer(&Stream::of(found.view()), command, key, moment, out),
            Err(_) => wrong_type(out),
        };
    }
    let Ok(found) = to_change(engine, key, Kind::Stream, moment) else { return wrong_type(out) };
    let (stream, start) = (Stream::of(found.view()), out.written_len());
    let ids = match command {
        StreamCommand::Delete { ids } if stream.exists() => Some(ids),
        StreamCommand::Ack { ids, group } if groups::Group::of(&stream, group).is_some() => {
            Some(ids)
        }
        _ => None,
    };
    if let Some(refused) =
        ids.and_then(|ids| ids.iter().find_map(|id| StreamId::parse(id, 0).err()))
    {
        return out.error(&refused.to_string());
    }
    if let Err(over) = cost::charge(&stream, command, &mut moment.result_limit.budget()) {
        return over.write(out);
    }
    let mut events = match command {
        StreamCommand::Claim { group, consumer, .. }
        | StreamCommand::AutoClaim { group, consumer, .. } => {
            stream.consumer_events(group, consumer)
        }
        _ => &[],
    };
    let edits = match command {
        StreamCommand::Add { if_exists: true, .. } if !stream.exists() => return out.null(),
        StreamCommand::Add { trim, id, fields, .. } => {
            let Some((edits, cut)) = add(&stream, *id, *fields, trim.as_ref(), moment, out) else {
                return;
            };
            if cut > 0 {
                events = &["xadd", "xtrim"];
            }
            edits
        }
        StreamCommand::Delete { ids } => delete(&stream, *ids, out),
        StreamCommand::Trim(trim) => {
            let (mut edits, cut) = (Edits::new(Kind::Stream), trimmed(&stream, trim, None));
            if cut > 0 {
                edits.cut(stream.places(&[ENTRY]).start, cut);
            }
            out.integer(cut as i64);
            edits
        }
        StreamCommand::SetId { id, entries_added, max_deleted } => {
            let meta = &stream.meta;
            if !stream.exists() {
                return out.error(NO_KEY);
            }
            if *id < meta.max_deleted {
                return out.error(
                    "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id",
                );
            }
            if stream.len() > 0 && *id < stream.end_id(true) {
                return out.error(
                    "ERR The ID specified in XSETID is smaller than the target stream top item",
                );
            }
            if entries_added.is_some_and(|added| added < stream.len()) {
                return out.error(
                    "ERR The entries_added specified in XSETID is smaller than the target stream length",
                );
            }
            let mut edits = Edits::new(Kind::Stream);
            let added = entries_added.unwrap_or(meta.added);
            let max_deleted = max_deleted.filter(|id| *id != StreamId::default());
            let max_deleted = max_deleted.unwrap_or(meta.max_deleted);
            Meta { last: *id, added, max_deleted }.put(&mut edits);
            out.ok();
            edits
        }
        _ => groups::edits(&stream, command, key, moment, out),
    };
    // As in Redis, changes to consumer groups do not abort a transaction that watches the stream.
    let of_entries = matches!(
        command,
        StreamCommand::Add { .. } | StreamCommand::Delete { .. } | StreamCommand::Trim(_)
    );
    let spares_watchers = stream.exists() && !of_entries;
    drop(found);
    engine.effects_mut().spare_watchers(spares_watchers);
    engine.effects_mut().tell_as(events);
    settle(engine, key, &edits, moment, start, out);
    engine.effects_mut().tell_as(&[]);
    engine.effects_mut().spare_watchers(false);
}

/// The edits of XADD, and how many entries they trim. `None` if it has written an error.
fn add(
    stream: &Stream<'_>,
    id: NewId,
    fields: Args<'_>,
    trim: Option<&Trim>,
    moment: &Moment,
    out: &mut Encoder<'_>,
) -> Option<(Edits, u64)> {
    let (mut edits, mut meta) = (Edits::new(Kind::Stream), stream.meta);
    let id = match id {
        NewId::Given(id) => Some(id),
        NewId::Time if moment.wall_ms() > meta.last.ms => {
            Some(StreamId { ms: moment.wall_ms(), seq: 0 })
        }
        NewId::Time => meta.last.next(),
        NewId::Within(ms) if ms == meta.last.ms => {
            let seq = meta.last.seq.checked_add(1);
            let Some(seq) = seq else {
                out.error(SMALLER);
                return None;
            };
            Some(StreamId { ms, seq })
        }
        NewId::Within(ms) => Some(StreamId { ms, seq: 0 }),
    };
    let Some(id) = id.filter(|_| meta.last != StreamId::MAX) else {
        out.error(EXHAUSTED);
        return None;
    };
    if id <= meta.last {
        out.error(SMALLER);
        return None;
    }
    (meta.last, meta.added) = (id, meta.added.saturating_add(1));
    meta.put(&mut edits);
    edits.put(&Row::pair(&entry(id), &pack(fields.iter())));
    let cut = trim.map_or(0, |trim| trimmed(stream, trim, Some(id)));
    if cut > 0 {
        // The entries start after the metadata row.
        edits.cut(1, cut);
    }
    out.bulk_str(&id.to_string());
    Some((edits, cut))
}

/// How many entries a trim removes, after this one has been added.
fn trimmed(stream: &Stream<'_>, trim: &Trim, added: Option<StreamId>) -> u64 {
    let len = stream.len() + u64::from(added.is_some());
    let surplus = match trim.to {
        TrimTo::Len(kept) => len.saturating_sub(kept),
        TrimTo::Id(id) => {
            let before = id.before().map_or(0..0, |end| stream.between(StreamId::default(), end));
            before.end - before.start + u64::from(added.is_some_and(|added| added < id))
        }
    };
    if trim.limit > 0 { surplus.min(trim.limit) } else { surplus }
}

fn delete(stream: &Stream<'_>, ids: Args<'_>, out: &mut Encoder<'_>) -> Edits {
    let (mut edits, mut meta) = (Edits::new(Kind::Stream), stream.meta);
    let ids = ids.iter().filter_map(|id| StreamId::parse(id, 0).ok());
    let mut known: Vec<StreamId> = ids.filter(|id| stream.has(*id)).collect();
    known.sort_unstable();
    known.dedup();
    known.iter().for_each(|id| edits.remove(&entry(*id)));
    if let Some(highest) = known.last() {
        meta.max_deleted = meta.max_deleted.max(*highest);
        meta.put(&mut edits);
    }
    out.integer(known.len() as i64);
    edits
}

fn answer(
    stream: &Stream<'_>,
    command: &StreamCommand<'_>,
    key: &Key<'_>,
    moment: &Moment,
    out: &mut Encoder<'_>,
) {
    match command {
        StreamCommand::Len => out.integer(stream.len() as i64),
        StreamCommand::Range { count: Some(0), .. } if stream.exists() => out.null_array(),
        StreamCommand::Range { start, end, reversed, count } => {
            let places = stream.between(*start, *end);
            let len = (places.end - places.start).min(count.unwrap_or(u64::MAX)) as usize;
            out.array(len);
            if *reversed {
                stream.view.rows_before(places.end).take(len).for_each(|row| show(&row, out));
            } else {
                stream.view.rows_from(places.start).take(len).for_each(|row| show(&row, out));
            }
        }
        StreamCommand::Pending { group, range } => {
            groups::pending(stream, group, range.as_ref(), key, moment, out);
        }
        StreamCommand::Info { full } => info::stream(stream, *full, out),
        StreamCommand::InfoGroups => info::groups(stream, out),
        StreamCommand::InfoConsumers { group } => {
            info::consumers(stream, group, key, moment, out);
        }
        _ => {}
    }
}

/// An entry's ID and its alternating fields and values; `None` if the row is not an entry.
#[must_use]
pub fn entry_of(name: &[u8], value: &[u8]) -> Option<(String, Vec<Vec<u8>>)> {
    let fields = Rows::packed(value).map(|field| field.name.to_vec());
    (name.first() == Some(&ENTRY)).then(|| (id_of(name).to_string(), fields.collect()))
}

/// Writes an entry: its id, and its fields and values.
fn show(row: &Row<'_>, out: &mut Encoder<'_>) {
    out.array(2);
    out.bulk_str(&id_of(row.name).to_string());
    let fields = Rows::packed(row.value);
    out.array(fields.count());
    fields.for_each(|field| out.bulk(field.name));
}

/// XREAD and XREADGROUP when all streams are on this shard.
pub(crate) fn read(
    engine: &mut Engine<impl Listener>,
    read: &StreamRead<'_>,
    db: u8,
    moment: &Moment,
    out: &mut Encoder<'_>,
) {
    let keys: Vec<Key<'_>> =
        (0..read.keys().len()).map(|at| hashed(engine, db, read.keys().key(at))).collect();
    let (mut budget, mut named) = (moment.result_limit.budget(), BTreeSet::new());
    for (key, id) in keys.iter().zip(read.ids().iter()) {
        let Ok(found) = to_change(engine, key, Kind::Stream, moment) else {
            return wrong_type(out);
        };
        if let Some((group, _)) = read.group
            && groups::Group::of(&Stream::of(found.view()), group).is_none()
        {
            return out.error(&format!(
                "NOGROUP No such key '{}' or consumer group '{}' in XREADGROUP with GROUP option",
                shown(key.bytes),
                shown(group)
            ));
        }
        let is_repeated = keys.len() > 1 && !named.insert(key.bytes);
        let stream = Stream::of(found.view());
        if let Err(over) = cost::charge_read(&stream, read, (id, is_repeated), &mut budget) {
            return over.write(out);
        }
    }
    let (mut parts, mut count, mut last) = (Vec::new(), 0, String::from("$"));
    let proto = out.proto();
    for (key, id) in keys.iter().zip(read.ids().iter()) {
        let Ok(found) = look_up(engine, key, Kind::Stream, moment) else { return wrong_type(out) };
        let (stream, start) = (Stream::of(found.view()), parts.len());
        let mut part = Encoder::new(&mut parts, proto);
        if !part.is_resp3() {
            part.array(2);
        }
        part.bulk(key.bytes);
        let (shown, edits) = match read.group {
            Some((group, consumer)) => {
                let reading = groups::Reading { group, consumer, no_ack: read.no_ack };
                reading.next(&stream, id, read.count, moment, &mut part)
            }
            None => {
                let after = match id {
                    b"$" => stream.meta.last,
                    id => StreamId::parse(id, 0).unwrap_or_default(),
                };
                last += &format!(" {after}");
                (show_after(&stream, after, read.count, &mut part) > 0, Edits::new(Kind::Stream))
            }
        };
        let events =
            read.group.map_or(&[][..], |(group, name)| stream.consumer_events(group, name));
        drop(found);
        engine.effects_mut().spare_watchers(true);
        let changed = change_as(engine, key, &edits, events, moment);
        engine.effects_mut().spare_watchers(false);
        if let Err(refused) = changed {
            return refuse(engine, &refused, out);
        }
        match shown {
            true => count += 1,
            false => parts.truncate(start),
        }
    }
    match count {
        0 if read.tells_last => return out.simple(&last),
        0 => return out.null_array(),
        _ if out.is_resp3() => out.map(count),
        _ => out.array(count),
    }
    out.encoded(&parts);
}

/// The number of entries after this ID.
pub(crate) fn len_after(
    engine: &Engine<impl Listener>,
    key: &Key<'_>,
    id: &[u8],
    moment: &Moment,
) -> u64 {
    let Ok(found) = to_change(engine, key, Kind::Stream, moment) else { return 0 };
    Stream::of(found.view()).len_after(StreamId::parse(id, 0).unwrap_or_default())
}

/// The number of entries not yet delivered to a group. `u64::MAX` if the group does not exist, so
/// that all blocked clients wake up with an error.
pub(crate) fn news_of(
    engine: &Engine<impl Listener>,
    key: &Key<'_>,
    group: &[u8],
    moment: &Moment,
) -> u64 {
    let Ok(found) = to_change(engine, key, Kind::Stream, moment) else { return u64::MAX };
    let stream = Stream::of(found.view());
    groups::Group::of(&stream, group).map_or(u64::MAX, |group| stream.len_after(group.last))
}

/// Writes the entries after an ID. Returns their number.
fn show_after(stream: &Stream<'_>, id: StreamId, count: u64, out: &mut Encoder<'_>) -> usize {
    let most = if count == 0 { usize::MAX } else { count as usize };
    let entries: Vec<Row<'_>> = stream.after(id).take(most).collect();
    out.array(entries.len());
    entries.iter().for_each(|row| show(row, out));
    entries.len()
}
