//! Deletes entries with regard to the consumer groups that refer to them: XDELEX, XACKDEL and trimming.

use std::collections::BTreeSet;

use velodrome_collections::{Edits, Kind};
use velodrome_protocol::command::{References, StreamId, Trim, TrimTo};
use velodrome_protocol::resp::{Args, Encoder};

use super::fields::Schemas;
use super::groups::{ConsumerGroup, PendingEntry};
use super::{ENTRY, GROUP, Stream, entry, id_of};
use crate::ExecContext;

/// `~` trims whole blocks, which correspond to Redis's stream nodes. Long entries make a block shorter, so that
/// it has about this length at most.
const BLOCK_BYTES: usize = 4096;
/// The default LIMIT of `~`, in blocks, and in entries if only their length limits blocks.
const TRIMMED_BLOCKS_MAX: u64 = 100;
const TRIMMED_ENTRIES_MAX: u64 = 10_000;

/// The results of XDELEX and XACKDEL for an ID.
const NOT_FOUND: i64 = -1;
const DELETED: i64 = 1;
const STILL_REFERENCED: i64 = 2;

/// All consumer groups of a stream.
struct Groups<'a, 's> {
    stream: &'a Stream<'s>,
    names: Vec<Vec<u8>>,
    /// Every group has read up to this ID.
    read_by_all: StreamId,
}

impl<'a, 's> Groups<'a, 's> {
    fn of(stream: &'a Stream<'s>) -> Self {
        let (names, groups): (_, Vec<_>) = ConsumerGroup::all(stream).unzip();
        let last_ids = groups.iter().map(|group| group.last);
        Self { stream, names, read_by_all: last_ids.min().unwrap_or(StreamId::MAX) }
    }

    /// Whether a group has not read the entry, or has it pending. `acknowledged` has just acknowledged it.
    fn refer_to(&self, id: StreamId, acknowledged: Option<&[u8]>) -> bool {
        let mut others = self.names.iter().filter(|group| Some(&group[..]) != acknowledged);
        id > self.read_by_all
            || others.any(|group| PendingEntry::of(self.stream, group, id).is_some())
    }

    fn forget(&self, id: StreamId, edits: &mut Edits) {
        for group in &self.names {
            PendingEntry::of(self.stream, group, id)
                .inspect(|pending| pending.remove(group, id, edits));
        }
    }
}

/// XDELEX or, with a group, XACKDEL: writes the reply and returns the edits with their keyspace events.
pub(super) fn delete_each(
    stream: &Stream<'_>,
    group: Option<&[u8]>,
    references: References,
    ids: Args<'_>,
    out: &mut Encoder<'_>,
) -> (Edits, &'static [&'static str]) {
    let (mut edits, mut meta) = (Edits::new(Kind::Stream), stream.meta);
    let (groups, mut seen) = (Groups::of(stream), BTreeSet::new());
    let mut events: &[&str] = &[];
    let mut delete = |id: StreamId| {
        let is_first = seen.insert(id);
        if let Some(group) = group {
            match PendingEntry::of(stream, group, id).filter(|_| is_first) {
                Some(pending) => pending.remove(group, id, &mut edits),
                None => return NOT_FOUND,
            }
        }
        match references {
            References::Acknowledged if groups.refer_to(id, group) => return STILL_REFERENCED,
            References::Delete if is_first => groups.forget(id, &mut edits),
            _ => {}
        }
        let exists = is_first && stream.has(id);
        if exists {
            events = &["xdel"];
            edits.remove(&entry(id));
            meta.max_deleted = meta.max_deleted.max(id);
        }
        if exists || group.is_some() { DELETED } else { NOT_FOUND }
    };
    out.array(ids.len());
    ids.iter().for_each(|id| out.integer(StreamId::parse(id, 0).map_or(NOT_FOUND, &mut delete)));
    if meta.max_deleted != stream.meta.max_deleted {
        meta.put(&mut edits);
    }
    (edits, events)
}

/// Adds the edits of MAXLEN or MINID, and returns how many entries they delete. `added` is the entry
/// that the same XADD appends, with the schemas that there are then.
pub(super) fn trim(
    stream: &Stream<'_>,
    trim: &Trim,
    added: Option<(StreamId, &Schemas<'_>)>,
    ctx: &ExecContext,
    edits: &mut Edits,
) -> u64 {
    let surplus = surplus(stream, trim, added.map(|it| it.0), ctx.stream_node_entries_max.into());
    if surplus == 0 {
        return 0;
    }
    if trim.references == References::Acknowledged && stream.count(&[GROUP]) > 0 {
        return trim_acknowledged(stream, trim.to, surplus, edits);
    }
    // The entries start after the metadata row and the schemas.
    edits.cut(1 + added.map_or_else(|| stream.schemas().len(), |it| it.1.len()), surplus);
    if trim.references == References::Delete {
        let last = stream.schemas().len() + surplus.min(stream.len());
        let last = stream.view.rows_from(last).next().map(|row| id_of(row.name));
        for group in Groups::of(stream).names {
            let pending = PendingEntry::all(stream, &group);
            let trimmed =
                pending.take_while(|(id, _)| Some(*id) <= last).filter(|(id, _)| stream.has(*id));
            trimmed.for_each(|(id, pending)| pending.remove(&group, id, edits));
        }
    }
    surplus
}

/// How many entries are beyond the threshold, up to the LIMIT, and with `~` in whole blocks.
fn surplus(stream: &Stream<'_>, trim: &Trim, added: Option<StreamId>, block_len_max: u64) -> u64 {
    let len = stream.len() + u64::from(added.is_some());
    let surplus = match trim.to {
        TrimTo::Len(kept) => len.saturating_sub(kept),
        TrimTo::Id(id) => {
            let before = id
                .previous()
                .map_or(0..0, |end| super::between(&stream.view, StreamId::default(), end));
            before.end - before.start + u64::from(added.is_some_and(|added| added < id))
        }
    };
    if !trim.is_approximate {
        return surplus;
    }
    let surplus = surplus.min(match (trim.limit, block_len_max) {
        (Some(limit), _) => limit.get().into(),
        (None, 0) => TRIMMED_ENTRIES_MAX,
        (None, _) => TRIMMED_BLOCKS_MAX * block_len_max,
    });
    if surplus == 0 || surplus == len || trim.references != References::Keep {
        return surplus;
    }
    in_whole_blocks(stream, surplus, block_len_max)
}

/// Rounds a number of oldest entries down to the end of a block. Blocks are counted from the first entry ever added.
fn in_whole_blocks(stream: &Stream<'_>, count: u64, block_len_max: u64) -> u64 {
    // The newest entry that is beyond the threshold.
    let Some(newest) = stream.view.rows_from(stream.schemas().len() + count).next() else {
        return count;
    };
    let fitting = (BLOCK_BYTES / newest.value.len().max(1)).max(1) as u64;
    let block_len = if block_len_max == 0 { fitting } else { fitting.min(block_len_max) };
    let removed = stream.meta.added.saturating_sub(stream.len());
    count.saturating_sub((removed % block_len + count) % block_len)
}

/// Deletes up to `surplus` of the oldest entries that no group refers to.
fn trim_acknowledged(stream: &Stream<'_>, to: TrimTo, surplus: u64, edits: &mut Edits) -> u64 {
    let groups = Groups::of(stream);
    let is_beyond = |id: &StreamId| !matches!(to, TrimTo::Id(first_kept) if *id >= first_kept);
    let read =
        stream.rows(&[ENTRY]).map(|row| id_of(row.name)).take_while(|id| *id <= groups.read_by_all);
    let unreferenced = read.take_while(is_beyond).filter(|id| !groups.refer_to(*id, None));
    unreferenced.take(surplus as usize).map(|id| edits.remove(&entry(id))).count() as u64
}
