//! XREAD and XREADGROUP.

use std::borrow::Cow;
use std::collections::BTreeSet;

use velodrome_collections::{Kind, Row};
use velodrome_engine::{Engine, Key};
use velodrome_protocol::command::{StreamId, StreamRead};
use velodrome_protocol::resp::{Encoded, Encoder, Proto};

use super::delivery::GroupReader;
use super::groups::{ConsumerGroup, no_key_or_group};
use super::{Stream, cost, write_entry};
use crate::collections::{apply_edits_with_events, look_up_for_read, look_up_for_write};
use crate::multi_key::owned;
use crate::{Action, CommandEffects, ExecContext, Failure, Keyspace, Operation, Output};

/// The length of the shortest ID with a null, as they stand for a deleted entry.
const DELETED_ENTRY_LEN_MIN: usize = 16;

/// What XREAD or XREADGROUP asks of one stream.
#[derive(Debug)]
pub struct StreamQuery<'a> {
    /// The ID to read after, `$`, `+` or `>`.
    pub(super) id: Cow<'a, [u8]>,
    /// The maximum number of entries; 0 means no limit.
    pub(super) count: u64,
    /// No entry is added once the entries have this many bytes; 0 means no limit.
    size_max: u32,
    /// The consumer group and the consumer.
    pub(super) group: Option<[Cow<'a, [u8]>; 2]>,
    pub(super) no_ack: bool,
    pub(super) claim_idle_ms: Option<u64>,
    returns_last_id: bool,
}

/// XREAD and XREADGROUP.
pub(crate) async fn run(
    keyspace: &mut impl Keyspace,
    read: &StreamRead<'_>,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    check_all(keyspace, read).await?;
    let db = keyspace.db();
    let reads =
        queries(read).map(|(key, query)| Operation::new(db, key, Action::ReadStream(query)));
    let (mut replies, mut last_ids) = (Vec::new(), String::from("$"));
    let receive = |output| {
        match output {
            Output::NoEntries(id) => last_ids.extend(id.map(|id| format!(" {id}"))),
            output => replies.push(output.into_reply()?),
        }
        Ok(())
    };
    match (read.total_count_max, read.size_max) {
        (0, 0) => keyspace.apply(reads, receive).await?,
        _ => Box::pin(read_within_limits(keyspace, read, receive)).await?,
    }
    match replies.len() {
        0 if read.returns_last_ids => out.simple(&last_ids),
        0 => out.null_array(),
        len if out.is_resp3() => out.map(len),
        len => out.array(len),
    }
    replies.iter().for_each(|reply| out.encoded(reply));
    Ok(())
}

/// Reads one stream after the other, until MAXCOUNT or MAXSIZE is reached.
async fn read_within_limits(
    keyspace: &mut impl Keyspace,
    read: &StreamRead<'_>,
    mut receive: impl FnMut(Output) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let limit = |max: u32| if max == 0 { u64::MAX } else { max.into() };
    let (mut entries_left, mut bytes_left) = (limit(read.total_count_max), limit(read.size_max));
    for (key, mut query) in queries(read) {
        if entries_left == 0 || bytes_left == 0 {
            // Wherever a stream comes, a wrong type fails the command, and a group gets its consumer.
            keyspace.apply_one(key, Action::ReadStream(query.into_check())).await?;
            continue;
        }
        if read.total_count_max > 0 && !(1..entries_left).contains(&query.count) {
            query.count = entries_left;
        }
        query.size_max = if read.size_max > 0 { bytes_left as u32 } else { 0 };
        let output = keyspace.apply_one(key, Action::ReadStream(query)).await?;
        if let Output::Reply(reply) = &output {
            let entries = entries_of(reply);
            entries_left = entries_left.saturating_sub(entries.0 as u64);
            bytes_left = bytes_left.saturating_sub(entries.1 as u64);
        }
        receive(output)?;
    }
    Ok(())
}

/// The number of entries in the reply for one stream, and their bytes.
fn entries_of(reply: &[u8]) -> (usize, usize) {
    let pair = reply.strip_prefix(b"*2\r\n").unwrap_or(reply);
    let header_len = pair.iter().position(|byte| *byte == b'\n').map_or(0, |at| at + 1);
    let after_key = pair.get(header_len + Encoded(pair).bulk().len() + 2..).unwrap_or_default();
    let entries = Encoded(after_key).elements();
    (entries.count, entries.rest.len())
}

/// A filter that admits entries until they have `size_max` bytes, unless that is 0. `None` stands
/// for an entry that was deleted.
pub(super) fn size_filter(
    stream: &Stream<'_>,
    size_max: u32,
) -> impl FnMut(Option<&Row<'_>>) -> bool {
    let (mut size, mut encoded) = (0, Vec::new());
    move |entry| {
        if size_max == 0 || size >= size_max as usize {
            return size_max == 0;
        }
        encoded.clear();
        entry.inspect(|row| {
            write_entry(stream.schemas(), row, &mut Encoder::new(&mut encoded, Proto::Resp2))
        });
        size += encoded.len().max(DELETED_ENTRY_LEN_MIN);
        true
    }
}

/// Fails before anything is delivered if a stream cannot be read or the budget is exceeded.
async fn check_all(keyspace: &mut impl Keyspace, read: &StreamRead<'_>) -> Result<(), Failure> {
    let (keys, mut seen) = (read.keys(), BTreeSet::new());
    // XREAD changes nothing, and only a repeated stream is charged.
    if read.group.is_none() && (keys.len() == 1 || keys.iter().all(|(key, _)| seen.insert(key))) {
        return Ok(());
    }
    seen.clear();
    let (db, mut budget) = (keyspace.db(), keyspace.context().result_limit.budget());
    let checks = queries(read).map(|(key, query)| {
        let is_repeated = keys.len() > 1 && !seen.insert(key);
        Operation::new(db, key, Action::CheckStream { query, is_repeated })
    });
    keyspace.apply(checks, |cost| Ok(budget.charge(cost.into_number()? as usize)?)).await
}

/// Each key of the command with its query.
fn queries<'a>(read: &StreamRead<'a>) -> impl Iterator<Item = (&'a [u8], StreamQuery<'a>)> {
    let (keys, ids) = (read.keys(), read.ids());
    (0..keys.len()).map(move |at| {
        let query = StreamQuery {
            id: ids.get(at).into(),
            count: if read.count == 0 { read.total_count_max.into() } else { read.count },
            size_max: 0,
            group: read.group.map(|(group, consumer)| [group.into(), consumer.into()]),
            no_ack: read.no_ack,
            claim_idle_ms: read.claim_idle_ms,
            returns_last_id: read.returns_last_ids,
        };
        (keys.key(at), query)
    })
}

impl StreamQuery<'_> {
    pub(crate) fn has_group(&self) -> bool {
        self.group.is_some()
    }

    pub(crate) fn into_owned(self) -> StreamQuery<'static> {
        StreamQuery { id: owned(self.id), group: self.group.map(|names| names.map(owned)), ..self }
    }

    /// A query that fails like this one but delivers nothing: no entry follows the highest ID.
    pub(crate) fn into_check(self) -> Self {
        Self { id: StreamId::MAX.to_string().into_bytes().into(), ..self }
    }

    /// The arguments of the command that runs it.
    pub(crate) fn to_command(&self, key: &[u8]) -> Vec<Vec<u8>> {
        let (count, idle_ms) =
            (self.count.to_string(), self.claim_idle_ms.map(|ms| ms.to_string()));
        let size_max = (self.size_max > 0).then(|| self.size_max.to_string());
        let mut args: Vec<&[u8]> = match &self.group {
            Some([group, consumer]) => vec![b"XREADGROUP", b"GROUP", group, consumer],
            None => vec![b"XREAD"],
        };
        args.extend(self.no_ack.then_some(&b"NOACK"[..]));
        args.extend(idle_ms.iter().flat_map(|ms| [&b"CLAIM"[..], ms.as_bytes()]));
        args.extend(size_max.iter().flat_map(|size| [&b"MAXSIZE"[..], size.as_bytes()]));
        args.extend(self.returns_last_id.then_some(&b"TELLLAST"[..]));
        args.extend([b"COUNT", count.as_bytes(), b"STREAMS", key, &self.id]);
        args.into_iter().map(<[u8]>::to_vec).collect()
    }

    /// Applies [`Action::CheckStream`].
    pub(crate) fn check(
        &self,
        engine: &Engine<impl CommandEffects>,
        key: &Key<'_>,
        is_repeated: bool,
        ctx: &ExecContext,
    ) -> Result<Output, Failure> {
        let found = look_up_for_write(engine, key, Kind::Stream, ctx)?;
        let stream = Stream::of(found.view());
        if let Some([group, _]) = &self.group
            && ConsumerGroup::of(&stream, group).is_none()
        {
            let missing = no_key_or_group(group, key);
            return Err(format!("{missing} in XREADGROUP with GROUP option").into());
        }
        let mut budget = ctx.result_limit.budget();
        cost::charge_read(&stream, self, is_repeated, &mut budget)?;
        Ok(Output::Number(budget.used_bytes().into()))
    }

    /// Applies [`Action::ReadStream`].
    pub(crate) fn read(
        &self,
        engine: &mut Engine<impl CommandEffects>,
        key: &Key<'_>,
        ctx: &ExecContext,
        proto: Proto,
    ) -> Result<Output, Failure> {
        let found = look_up_for_read(engine, key, Kind::Stream, ctx)?;
        let (stream, mut reply) = (Stream::of(found.view()), Vec::new());
        let mut out = Encoder::new(&mut reply, proto);
        if !out.is_resp3() {
            out.array(2);
        }
        out.bulk(key.bytes);
        let count_max = if self.count == 0 { usize::MAX } else { self.count as usize };
        let Some([group, consumer]) = &self.group else {
            let after = match &*self.id {
                b"+" if stream.len() > 0 => stream.end_id(true).previous().unwrap_or_default(),
                b"$" | b"+" => stream.meta.last,
                id => StreamId::parse(id, 0).unwrap_or_default(),
            };
            let mut fits = size_filter(&stream, self.size_max);
            let entries = stream.after(after).take(count_max);
            let entries: Vec<Row<'_>> = entries.take_while(|row| fits(Some(row))).collect();
            if entries.is_empty() {
                return Ok(Output::NoEntries(self.returns_last_id.then_some(after)));
            }
            out.array(entries.len());
            entries.iter().for_each(|row| write_entry(stream.schemas(), row, &mut out));
            return Ok(Output::Reply(reply));
        };
        let Self { size_max, no_ack, claim_idle_ms, .. } = *self;
        let reader = GroupReader { group, consumer, count_max, size_max, no_ack, claim_idle_ms };
        let (has_reply, edits) = match StreamId::parse(&self.id, 0) {
            Ok(after) => (true, reader.history(&stream, after, ctx, &mut out)),
            Err(_) => reader.deliver(&stream, ctx, &mut out),
        };
        let events = stream.consumer_events(group, consumer);
        drop(stream);
        drop(found);
        engine.effects_mut().set_skip_watchers(true);
        let changed = apply_edits_with_events(engine, key, &edits, events, ctx);
        engine.effects_mut().set_skip_watchers(false);
        changed.map(|()| if has_reply { Output::Reply(reply) } else { Output::NoEntries(None) })
    }
}
