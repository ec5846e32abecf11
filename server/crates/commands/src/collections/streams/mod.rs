//! Streams: XADD, XREADGROUP and related commands.
//!
//! A stream is a collection of named rows, ordered by their names:
//!
//! ```text
//! 0                             last id │ entries ever added │ highest id deleted
//! 0 │ number                    a schema: the field names that entries share (`fields.rs`)
//! 1 │ id                        an entry: its fields and values, encoded
//! 2 │ group                     last id delivered │ entries read, or -1
//! 3 │ group │ id                a pending entry: delivery time │ delivery count │ consumer
//! 4 │ group │ consumer          seen time │ active time
//! 5 │ group │ consumer │ id     the same pending entry, indexed by consumer
//! 6 │ producer │ message        an idempotent message: the id of its entry
//! 7 │ id │ …                    the same message, indexed by age
//! 8 │ producer │ id │ …         the same message, indexed by producer and age
//! 9                             how long, and how many, messages are remembered │ added │ duplicates
//! ```
//!
//! So counting the entries in any range is a difference of two ranks. IDs are big-endian, and
//! embedded names are escaped and end with two zero bytes, so byte order equals logical order.

pub(crate) mod builder;
mod cost;
mod deletion;
mod delivery;
pub(crate) mod fields;
mod groups;
mod info;
mod producers;
pub(crate) mod read;
pub(crate) mod stored;
#[cfg(test)]
mod tests;

use std::cell::OnceCell;
use std::ops::Range;

use velodrome_collections::steps::complete;
use velodrome_collections::{Edits, Kind, Row, StreamCursor, View, encode_strings};
use velodrome_engine::{Engine, Key};
use velodrome_protocol::command::{NewId, StreamCommand, StreamId, Trim};
use velodrome_protocol::resp::{Args, Encoder};

use self::fields::{Schemas, Word};
pub(crate) use self::info::backlog;
use self::producers::Message;
use super::{apply_edits_with_events, look_up_for_read, look_up_for_write, write_each};
use crate::transfer::NO_KEY;
use crate::{CommandEffects, ExecContext, Failure};

const META: u8 = 0;
const ENTRY: u8 = 1;
const GROUP: u8 = 2;
const PENDING: u8 = 3;
const CONSUMER: u8 = 4;
const CONSUMER_PENDING: u8 = 5;
const MESSAGE: u8 = 6;
const MESSAGE_BY_AGE: u8 = 7;
const MESSAGE_BY_PRODUCER: u8 = 8;
const PRODUCER_LIMITS: u8 = 9;

const ID_TOO_SMALL: &str =
    "ERR The ID specified in XADD is equal or smaller than the target stream top item";
const IDS_EXHAUSTED: &str =
    "ERR The stream has exhausted the last possible ID, unable to add more items";

/// A name for an error message, cut at the first NUL as Redis does.
fn error_name(name: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(name.split(|byte| *byte == 0).next().unwrap_or_default())
}

/// Encodes the name (sort key) of a stream row, or a prefix of one: the row kind, then each group
/// or consumer name, escaped and terminated by two zero bytes.
fn name(kind: u8, parts: &[&[u8]]) -> Vec<u8> {
    // With capacity for the ID that most names end with.
    let len: usize = parts.iter().map(|part| part.len() + 2).sum();
    let mut name = Vec::with_capacity(1 + len + size_of::<StreamId>());
    name.push(kind);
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

/// Decodes the last group or consumer name in a row's [`name`], given the length of what precedes it.
fn last_part(name: &[u8], prefix_len: usize) -> Vec<u8> {
    let escaped = name.get(prefix_len..name.len().saturating_sub(2)).unwrap_or_default();
    let (mut part, mut bytes) = (Vec::new(), escaped.iter());
    while let Some(byte) = bytes.next() {
        part.push(*byte);
        if *byte == 0 {
            bytes.next();
        }
    }
    part
}

/// Appends a big-endian stream ID to a row name.
fn with_id(mut name: Vec<u8>, id: StreamId) -> Vec<u8> {
    name.extend(id.ms.to_be_bytes());
    name.extend(id.seq.to_be_bytes());
    name
}

/// The name of the row that stores the stream entry with this ID.
fn entry(id: StreamId) -> [u8; 17] {
    let mut name = [ENTRY; 17];
    name[1..9].copy_from_slice(&id.ms.to_be_bytes());
    name[9..].copy_from_slice(&id.seq.to_be_bytes());
    name
}

/// The big-endian 64-bit word at `index`; 0 if `bytes` is too short.
fn number(bytes: &[u8], index: usize) -> u64 {
    let number = bytes.get(8 * index..).and_then(<[u8]>::first_chunk);
    number.map_or(0, |number| u64::from_be_bytes(*number))
}

/// Decodes the stream ID in the 64-bit words `index` and `index + 1`.
fn id_at(bytes: &[u8], index: usize) -> StreamId {
    StreamId { ms: number(bytes, index), seq: number(bytes, index + 1) }
}

/// The ID at the end of a row name.
fn id_of(name: &[u8]) -> StreamId {
    id_at(&name[name.len().saturating_sub(16)..], 0)
}

/// Encodes 64-bit words in big-endian order.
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
    /// [`Stream::added_up_to`] for a stream with `len` entries that begins at `first`.
    fn added_up_to(self, id: StreamId, len: u64, first: StreamId) -> Option<u64> {
        let Self { last, added, max_deleted } = self;
        if added == 0 || len == 0 && id <= last || id == last {
            return Some(added);
        }
        let has_no_gaps = max_deleted == StreamId::default() || max_deleted < first;
        match id.cmp(&first) {
            _ if id > last || !has_no_gaps => None,
            std::cmp::Ordering::Less => Some(added.saturating_sub(len)),
            std::cmp::Ordering::Equal => Some(added.saturating_sub(len) + 1),
            std::cmp::Ordering::Greater => None,
        }
    }

    /// Adds an edit that writes the stream's metadata row.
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
    schemas: OnceCell<Schemas<'a>>,
    /// The ranks of the entries, and the first ID. XREADGROUP needs both for each entry.
    entries: OnceCell<Range<u64>>,
    first_id: OnceCell<StreamId>,
    entry_cursor: StreamCursor<'a>,
    pending_cursor: StreamCursor<'a>,
}

impl<'a> Stream<'a> {
    fn of(view: View<'a>) -> Self {
        let value =
            view.rows().next().filter(|row| row.name == [META]).map_or(&b""[..], |row| row.value);
        let meta =
            Meta { last: id_at(value, 0), added: number(value, 2), max_deleted: id_at(value, 3) };
        Self {
            view,
            meta,
            schemas: OnceCell::new(),
            entries: OnceCell::new(),
            first_id: OnceCell::new(),
            entry_cursor: StreamCursor::default(),
            pending_cursor: StreamCursor::default(),
        }
    }

    fn schemas(&self) -> &Schemas<'a> {
        self.schemas.get_or_init(|| Schemas::of(self.view.rows()))
    }

    fn exists(&self) -> bool {
        !self.view.is_empty()
    }

    /// The keyspace notifications of XREADGROUP, XCLAIM or XAUTOCLAIM: `xgroup-createconsumer` if
    /// the consumer is new.
    fn consumer_events(&self, group: &[u8], consumer: &[u8]) -> &'static [&'static str] {
        match self.view.get(&name(CONSUMER, &[group, consumer])) {
            Some(_) => &[],
            None => &["xgroup-createconsumer"],
        }
    }

    /// The ranks of the rows whose names have this prefix.
    fn ranks(&self, start: &[u8]) -> Range<u64> {
        let mut end = start.to_vec();
        // The last byte of a prefix is never 0xff.
        end.last_mut().into_iter().for_each(|last| *last += 1);
        self.view.rank(0.0, start)..self.view.rank(0.0, &end)
    }

    /// The number of rows whose names have the prefix `start`.
    fn count(&self, start: &[u8]) -> u64 {
        let ranks = self.ranks(start);
        ranks.end - ranks.start
    }

    /// The rows whose names have the prefix `start`.
    fn rows(&self, start: &[u8]) -> impl Iterator<Item = Row<'a>> + use<'a> {
        let ranks = self.ranks(start);
        self.view.rows_from(ranks.start).take((ranks.end - ranks.start) as usize)
    }

    /// The rows whose names are `prefix` followed by an ID, from `first` on.
    fn rows_from_id(
        &self,
        prefix: Vec<u8>,
        first: StreamId,
    ) -> impl Iterator<Item = Row<'a>> + use<'a> {
        let end = self.ranks(&prefix).end;
        let start = self.view.rank(0.0, &with_id(prefix, first)).min(end);
        self.view.rows_from(start).take((end - start) as usize)
    }

    fn entries(&self) -> &Range<u64> {
        self.entries.get_or_init(|| self.ranks(&[ENTRY]))
    }

    /// Number of entries.
    fn len(&self) -> u64 {
        self.entries().end - self.entries().start
    }

    fn ranks_after(&self, id: StreamId) -> Range<u64> {
        id.next()
            .filter(|next| *next <= self.meta.last)
            .map_or(0..0, |next| between(&self.view, next, StreamId::MAX))
    }

    fn len_after(&self, id: StreamId) -> u64 {
        let ranks = self.ranks_after(id);
        ranks.end - ranks.start
    }

    /// The entries after this ID.
    fn after(&self, id: StreamId) -> impl Iterator<Item = Row<'a>> + use<'a> {
        let ranks = self.ranks_after(id);
        self.view.rows_from(ranks.start).take((ranks.end - ranks.start) as usize)
    }

    fn has(&self, id: StreamId) -> bool {
        self.entry(id).is_some()
    }

    /// The row of an entry.
    fn entry(&self, id: StreamId) -> Option<Row<'a>> {
        self.entry_cursor.get(&self.view, &entry(id))
    }

    /// The row of an entry in a group's pending entries list.
    fn pending(&self, group: &[u8], id: StreamId) -> Option<Row<'a>> {
        self.pending_cursor.get(&self.view, &with_id(name(PENDING, &[group]), id))
    }

    /// The id of the first entry, or of the last one.
    fn end_id(&self, last: bool) -> StreamId {
        let id_at_rank = |rank: Option<u64>| {
            let row = rank.and_then(|rank| self.view.rows_from(rank).next());
            row.map_or(StreamId::default(), |row| id_of(row.name))
        };
        match last {
            true => id_at_rank(self.entries().clone().next_back()),
            false => *self.first_id.get_or_init(|| id_at_rank(self.entries().clone().next())),
        }
    }

    /// Whether an entry after `id` may have been deleted.
    fn has_gap_after(&self, id: StreamId) -> bool {
        let deleted = self.meta.max_deleted;
        self.len() > 0 && id <= deleted && self.end_id(false) <= deleted
    }

    /// How many entries were ever added up to and including `id`, for a consumer group's
    /// `entries-read` and `lag`. `None` if it cannot be derived from the stream's metadata.
    fn added_up_to(&self, id: StreamId) -> Option<u64> {
        self.meta.added_up_to(id, self.len(), self.end_id(false))
    }
}

/// Runs a single-key stream command (XADD, XRANGE, XGROUP and so on) and writes its reply.
pub(crate) fn run(
    engine: &mut Engine<impl CommandEffects>,
    command: &StreamCommand<'_>,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    if is_read_only(command) {
        let found = look_up_for_read(engine, key, Kind::Stream, ctx)?;
        return write_reply(&Stream::of(found.view()), command, key, ctx, out);
    }
    let found = look_up_for_write(engine, key, Kind::Stream, ctx)?;
    let stream = Stream::of(found.view());
    let ids = match command {
        StreamCommand::Delete { ids } | StreamCommand::DeleteEach { ids, group: None, .. }
            if stream.exists() =>
        {
            Some(ids)
        }
        StreamCommand::Ack { ids, group }
        | StreamCommand::Release { ids, group, .. }
        | StreamCommand::DeleteEach { ids, group: Some(group), .. }
            if groups::ConsumerGroup::of(&stream, group).is_some() =>
        {
            Some(ids)
        }
        _ => None,
    };
    if let Some(ids) = ids {
        ids.iter().try_for_each(|id| StreamId::parse(id, 0).map(drop))?;
    }
    cost::charge(&stream, command, &mut ctx.result_limit.budget())?;
    let mut events = match command {
        StreamCommand::Claim { group, consumer, .. }
        | StreamCommand::AutoClaim { group, consumer, .. } => {
            stream.consumer_events(group, consumer)
        }
        _ => &[],
    };
    let mut is_duplicate = false;
    let edits = match command {
        StreamCommand::Add { if_exists: true, .. } if !stream.exists() => {
            out.null();
            return Ok(());
        }
        StreamCommand::Add { message, trim, id, fields, .. } => {
            let message = message.map(|message| Message::of(message, *fields));
            // With an explicit ID it is replayed: a primary has already found that it is new.
            let repeatable = message.as_ref().filter(|_| *id == NewId::Auto);
            if let Some(id) = repeatable.and_then(|it| it.entry(&stream, ctx.wall_ms())) {
                write_id(id, out);
                (events, is_duplicate) = (&[""], true);
                producers::count_duplicate(&stream)
            } else {
                let (edits, cut) = add(&stream, (*id, message), *fields, trim.as_ref(), ctx, out)?;
                if cut > 0 {
                    events = &["xadd", "xtrim"];
                }
                edits
            }
        }
        StreamCommand::Delete { ids } => delete(&stream, *ids, out),
        StreamCommand::DeleteEach { group, references, ids } => {
            let edits;
            (edits, events) = deletion::delete_each(&stream, *group, *references, *ids, out);
            edits
        }
        StreamCommand::Trim(trim) => {
            let mut edits = Edits::new(Kind::Stream);
            out.integer(deletion::trim(&stream, trim, None, ctx, &mut edits) as i64);
            edits
        }
        StreamCommand::Configure { .. }
        | StreamCommand::RecordMessage { .. }
        | StreamCommand::SetId { .. }
            if !stream.exists() =>
        {
            return Err(NO_KEY.into());
        }
        StreamCommand::Configure { duration_s, messages_max } => {
            out.ok();
            producers::configure(&stream, *duration_s, *messages_max)
        }
        StreamCommand::RecordMessage { producer, message, id } => {
            let (message, mut edits) = (Message::new(producer, message), Edits::new(Kind::Stream));
            match message.entry(&stream, ctx.wall_ms()) {
                _ if !stream.has(*id) => return Err("ERR No such message in stream".into()),
                Some(known) if known != *id => {
                    let text =
                        "ERR IID already exists for this producer with a different stream ID";
                    return Err(text.into());
                }
                Some(_) => {}
                None => message.remember(&stream, *id, ctx.wall_ms(), &mut edits),
            }
            out.ok();
            edits
        }
        StreamCommand::SetId { id, entries_added, max_deleted } => {
            let meta = &stream.meta;
            if *id < meta.max_deleted {
                let text =
                    "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id";
                return Err(text.into());
            }
            if stream.len() > 0 && *id < stream.end_id(true) {
                let text =
                    "ERR The ID specified in XSETID is smaller than the target stream top item";
                return Err(text.into());
            }
            if entries_added.is_some_and(|added| added < stream.len()) {
                let text = "ERR The entries_added specified in XSETID is smaller than the target stream length";
                return Err(text.into());
            }
            let mut edits = Edits::new(Kind::Stream);
            let added = entries_added.unwrap_or(meta.added);
            let max_deleted = max_deleted.filter(|id| *id != StreamId::default());
            let max_deleted = max_deleted.unwrap_or(meta.max_deleted);
            Meta { last: *id, added, max_deleted }.put(&mut edits);
            out.ok();
            edits
        }
        _ => groups::edits(&stream, command, key, ctx, out)?,
    };
    // As in Redis, changes to consumer groups do not abort a transaction that watches the stream.
    let changes_entries = matches!(
        command,
        StreamCommand::Add { .. }
            | StreamCommand::Delete { .. }
            | StreamCommand::DeleteEach { .. }
            | StreamCommand::Trim(_)
    );
    let skips_watchers = stream.exists() && (!changes_entries || is_duplicate);
    drop(stream);
    drop(found);
    engine.effects_mut().set_skip_watchers(skips_watchers);
    let changed = apply_edits_with_events(engine, key, &edits, events, ctx);
    engine.effects_mut().set_skip_watchers(false);
    changed
}

pub(crate) fn is_read_only(command: &StreamCommand<'_>) -> bool {
    matches!(
        command,
        StreamCommand::Len
            | StreamCommand::Range { .. }
            | StreamCommand::Pending { .. }
            | StreamCommand::Info { .. }
            | StreamCommand::InfoGroups
            | StreamCommand::InfoConsumers { .. }
    )
}

/// The edits of XADD, and how many entries they trim.
fn add(
    stream: &Stream<'_>,
    (id, message): (NewId, Option<Message<'_>>),
    fields: Args<'_>,
    trim: Option<&Trim>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Result<(Edits, u64), Failure> {
    let (mut edits, mut meta) = (Edits::new(Kind::Stream), stream.meta);
    let id = match id {
        NewId::Explicit(id) => Some(id),
        NewId::Auto if ctx.wall_ms() > meta.last.ms => Some(StreamId { ms: ctx.wall_ms(), seq: 0 }),
        NewId::Auto => meta.last.next(),
        NewId::AutoSequence(ms) if ms == meta.last.ms => {
            Some(StreamId { ms, seq: meta.last.seq.checked_add(1).ok_or(ID_TOO_SMALL)? })
        }
        NewId::AutoSequence(ms) => Some(StreamId { ms, seq: 0 }),
    };
    let id = id.filter(|_| meta.last != StreamId::MAX).ok_or(IDS_EXHAUSTED)?;
    if id <= meta.last {
        return Err(ID_TOO_SMALL.into());
    }
    (meta.last, meta.added) = (id, meta.added.saturating_add(1));
    meta.put(&mut edits);
    let mut schemas = Schemas::of(stream.view.rows());
    // A schema costs more than it saves in a stream of one entry.
    let names = (meta.added > 1).then(|| encode_strings(fields.iter().step_by(2)));
    let mut encoded = Vec::with_capacity(fields.lens().sum());
    match names.and_then(|names| schemas.find_or_add(&names, &mut edits)) {
        Some(schema) => {
            fields::shared(schema, fields.iter().skip(1).step_by(2).map(Word::of), &mut encoded)
        }
        None => encoded = encode_strings(fields.iter()),
    }
    edits.put(&Row::pair(&entry(id), &encoded));
    let added = Some((id, &schemas));
    let cut = trim.map_or(0, |trim| deletion::trim(stream, trim, added, ctx, &mut edits));
    message.inspect(|message| message.remember(stream, id, ctx.wall_ms(), &mut edits));
    write_id(id, out);
    Ok((edits, cut))
}

/// XDEL: writes the reply and returns the edits that remove the entries.
fn delete(stream: &Stream<'_>, ids: Args<'_>, out: &mut Encoder<'_>) -> Edits {
    let (mut edits, mut meta) = (Edits::new(Kind::Stream), stream.meta);
    let ids = ids.iter().filter_map(|id| StreamId::parse(id, 0).ok());
    let mut existing: Vec<StreamId> = ids.filter(|id| stream.has(*id)).collect();
    existing.sort_unstable();
    existing.dedup();
    existing.iter().for_each(|id| edits.remove(&entry(*id)));
    if let Some(highest) = existing.last() {
        meta.max_deleted = meta.max_deleted.max(*highest);
        meta.put(&mut edits);
    }
    out.integer(existing.len() as i64);
    edits
}

/// Replies to the read-only stream commands: XLEN, XRANGE, XREVRANGE, XPENDING and XINFO.
fn write_reply(
    stream: &Stream<'_>,
    command: &StreamCommand<'_>,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    match command {
        StreamCommand::Len => out.integer(stream.len() as i64),
        StreamCommand::Range { count: Some(0), .. } if stream.exists() => out.null_array(),
        StreamCommand::Range { start, end, reversed, count } => {
            let ranks = ranks_between(&stream.view, (*start, *end), *reversed, *count);
            complete(write_range(&stream.view, ranks, *reversed, out));
        }
        StreamCommand::Pending { group, range } => {
            groups::pending(stream, group, range.as_ref(), key, ctx, out)?;
        }
        StreamCommand::Info { .. }
        | StreamCommand::InfoGroups
        | StreamCommand::InfoConsumers { .. }
            if !stream.exists() =>
        {
            return Err(NO_KEY.into());
        }
        StreamCommand::Info { full } => info::stream(stream, *full, out),
        StreamCommand::InfoGroups => info::groups(stream, out),
        StreamCommand::InfoConsumers { group } => info::consumers(stream, group, key, ctx, out)?,
        _ => {}
    }
    Ok(())
}

/// The ranks of the entries that XRANGE or XREVRANGE returns.
pub(crate) fn ranks_between(
    view: &View<'_>,
    (first, last): (StreamId, StreamId),
    is_reversed: bool,
    count: Option<u64>,
) -> Range<u64> {
    let Range { start, end } = between(view, first, last);
    let len = (end - start).min(count.unwrap_or(u64::MAX));
    if is_reversed { end - len..end } else { start..start + len }
}

/// The ranks of the entries from `start` to `end`, inclusive.
fn between(view: &View<'_>, start: StreamId, end: StreamId) -> Range<u64> {
    let after_end = [&entry(end)[..], &[0]].concat();
    let (start, end) = (view.rank(0.0, &entry(start)), view.rank(0.0, &after_end));
    start..end.max(start)
}

/// Replies to XRANGE or XREVRANGE.
pub(super) async fn write_range(
    view: &View<'_>,
    ranks: Range<u64>,
    is_reversed: bool,
    out: &mut Encoder<'_>,
) {
    let len = (ranks.end - ranks.start) as usize;
    let schemas = Schemas::of(view.rows());
    let write = |row: Row<'_>, out: &mut Encoder<'_>| write_entry(&schemas, &row, out);
    out.array(len);
    match is_reversed {
        true => write_each(len, view.rows_before(ranks.end), out, write).await,
        false => write_each(len, view.rows_from(ranks.start), out, write).await,
    }
}

/// The ID in the name of a row, if that is an entry.
#[must_use]
pub fn entry_id(name: &[u8]) -> Option<StreamId> {
    (name.first() == Some(&ENTRY)).then(|| id_of(name))
}

/// Writes an entry: its id, and its fields and values.
fn write_entry(schemas: &Schemas<'_>, row: &Row<'_>, out: &mut Encoder<'_>) {
    out.array(2);
    write_id_and_fields(schemas, row, out);
}

fn write_id_and_fields(schemas: &Schemas<'_>, row: &Row<'_>, out: &mut Encoder<'_>) {
    write_id(id_of(row.name), out);
    out.array(schemas.count(row.value));
    schemas.for_each(row.value, |text| out.bulk(text));
}

fn write_id(id: StreamId, out: &mut Encoder<'_>) {
    let (mut ms, mut seq) = (itoa::Buffer::new(), itoa::Buffer::new());
    let (ms, seq) = (ms.format(id.ms).as_bytes(), seq.format(id.seq).as_bytes());
    out.bulk_with(ms.len() + 1 + seq.len(), |bytes| {
        [ms, b"-", seq].into_iter().for_each(|part| bytes.extend_from_slice(part));
    });
}

/// The number of entries after this ID.
pub(crate) fn len_after(view: View<'_>, id: &[u8]) -> u64 {
    Stream::of(view).len_after(StreamId::parse(id, 0).unwrap_or_default())
}

/// The number of entries not yet delivered to a group, if that exists.
pub(crate) fn undelivered_count(view: View<'_>, group: &[u8]) -> Option<u64> {
    let stream = Stream::of(view);
    groups::ConsumerGroup::of(&stream, group).map(|group| stream.len_after(group.last))
}
