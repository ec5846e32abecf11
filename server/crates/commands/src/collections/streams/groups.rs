//! Consumer groups: delivery positions and pending entries lists (PEL).

use std::collections::{BTreeMap, BTreeSet};

use velodrome_collections::{Edits, Kind, Row};
use velodrome_engine::Key;
use velodrome_protocol::command::{
    Claim, Delivered, DeliveryCount, PendingRange, StreamCommand, StreamId,
};
use velodrome_protocol::resp::Encoder;

use super::{
    CONSUMER, CONSUMER_PENDING, GROUP, Meta, PENDING, Stream, error_name, id_at, id_of, last_part,
    name, number, numbers, with_id, write_entry, write_id,
};
use crate::{ExecContext, Failure};

const NO_STREAM: &str = "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use \
                         the MKSTREAM option to create an empty stream automatically.";
const BUSY_GROUP: &str = "BUSYGROUP Consumer Group name already exists";
/// The number of entries that a group has read is not known.
pub(super) const UNKNOWN: u64 = u64::MAX;
/// Entries that XAUTOCLAIM scans for each one that it may claim.
const ATTEMPTS_PER_CLAIM: u64 = 10;

/// A consumer group's position in the stream.
#[derive(Clone, Copy, Debug)]
pub(super) struct ConsumerGroup {
    pub(super) last: StreamId,
    pub(super) entries_read: u64,
}

impl ConsumerGroup {
    /// Looks up a consumer group by name.
    pub(super) fn of(stream: &Stream<'_>, group: &[u8]) -> Option<Self> {
        stream.view.get(&name(GROUP, &[group])).map(|row| Self::read(&row))
    }

    /// All groups of a stream, with their names.
    pub(super) fn all(stream: &Stream<'_>) -> impl Iterator<Item = (Vec<u8>, Self)> {
        stream.rows(&[GROUP]).map(|row| (last_part(row.name, 1), Self::read(&row)))
    }

    /// A group positioned after `id`, or at the end. It cannot have read more entries than were
    /// added.
    fn at(stream: &Stream<'_>, id: Option<StreamId>, entries_read: Option<u64>) -> Self {
        let known = entries_read.filter(|read| *read != UNKNOWN);
        let entries_read = known.map_or(UNKNOWN, |read| read.min(stream.meta.added));
        Self { last: id.unwrap_or(stream.meta.last), entries_read }
    }

    /// Decodes a consumer group from its row.
    fn read(row: &Row<'_>) -> Self {
        Self { last: id_at(row.value, 0), entries_read: number(row.value, 2) }
    }

    /// Adds an edit that writes the consumer group's row.
    pub(super) fn put(&self, group: &[u8], edits: &mut Edits) {
        let value = numbers(&[self.last.ms, self.last.seq, self.entries_read]);
        edits.put(&Row::pair(&name(GROUP, &[group]), &value));
    }

    /// The number of entries not yet delivered to the group, if known.
    pub(super) fn lag(&self, stream: &Stream<'_>) -> Option<i64> {
        let added = stream.meta.added;
        let is_exact = self.entries_read != UNKNOWN && !stream.has_gap_after(self.last);
        match added {
            _ if added == 0 || stream.len() == 0 => Some(0),
            // Entries trimmed or deleted before the group read them will never be delivered.
            _ if self.last.max(stream.meta.max_deleted) < stream.end_id(false) => {
                Some(stream.len() as i64)
            }
            // XSETID may have lowered the number of added entries.
            _ if is_exact => Some(added.wrapping_sub(self.entries_read) as i64),
            _ => stream.added_up_to(self.last).map(|read| added.wrapping_sub(read) as i64),
        }
    }

    pub(super) fn entries_read(&self) -> Option<u64> {
        Some(self.entries_read).filter(|count| *count != UNKNOWN)
    }

    /// Advances the group past a delivered entry.
    pub(super) fn record_delivery(&mut self, stream: &Stream<'_>, id: StreamId) {
        let skips = self.last < stream.end_id(false) || stream.has_gap_after(self.last);
        self.entries_read = match self.entries_read() {
            Some(read) if !skips => read + 1,
            _ => stream.added_up_to(id).unwrap_or(UNKNOWN),
        };
        self.last = id;
    }
}

/// A consumer of a group.
pub(super) struct Consumer {
    pub(super) name: Vec<u8>,
    pub(super) seen_ms: u64,
    /// `None` until an entry has been assigned to it.
    pub(super) active_ms: Option<u64>,
}

impl Consumer {
    pub(super) fn all(stream: &Stream<'_>, group: &[u8]) -> impl Iterator<Item = Self> {
        let prefix = name(CONSUMER, &[group]);
        stream.rows(&prefix).map(move |row| Self::read(last_part(row.name, prefix.len()), &row))
    }

    /// The consumers that have pending entries, with their number. It skips the others at no cost: workers with
    /// random names leave many behind.
    pub(super) fn with_pending(
        stream: &Stream<'_>,
        group: &[u8],
    ) -> impl Iterator<Item = (Self, u64)> {
        let mut ranks = stream.ranks(&name(CONSUMER_PENDING, &[group]));
        std::iter::from_fn(move || {
            let first = stream.view.rows_from(ranks.next()?).next()?;
            let owner = PendingEntry::of(stream, group, id_of(first.name))?.consumer;
            let row = stream.view.get(&name(CONSUMER, &[group, owner]))?;
            let consumer = Self::read(owner.to_vec(), &row);
            let pending = consumer.pending_count(stream, group);
            ranks.start += pending.saturating_sub(1);
            Some((consumer, pending))
        })
    }

    fn read(name: Vec<u8>, row: &Row<'_>) -> Self {
        let active_ms = Some(number(row.value, 1)).filter(|ms| *ms > 0);
        Self { name, seen_ms: number(row.value, 0), active_ms }
    }

    pub(super) fn pending_count(&self, stream: &Stream<'_>, group: &[u8]) -> u64 {
        stream.count(&name(CONSUMER_PENDING, &[group, &self.name]))
    }
}

/// An entry that was delivered but not acknowledged.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingEntry<'a> {
    pub(super) at_ms: u64,
    pub(super) count: u64,
    pub(super) consumer: &'a [u8],
}

impl<'a> PendingEntry<'a> {
    /// An entry that XNACK has released: it has no consumer, and has been idle for ever.
    fn released(count: u64) -> Self {
        Self { at_ms: 0, count, consumer: b"" }
    }

    pub(super) fn is_released(&self) -> bool {
        self.at_ms == 0 && self.consumer.is_empty()
    }

    /// Decodes an entry of the pending entries list (PEL) from its row.
    pub(super) fn read(row: &Row<'a>) -> Self {
        let consumer = row.value.get(16..).unwrap_or_default();
        Self { at_ms: number(row.value, 0), count: number(row.value, 1), consumer }
    }

    /// Looks up an ID in a consumer group's pending entries list (PEL).
    pub(super) fn of(stream: &Stream<'a>, group: &[u8], id: StreamId) -> Option<Self> {
        stream.pending(group, id).map(|row| Self::read(&row))
    }

    /// A consumer group's pending entries list, in the order of the IDs.
    pub(super) fn all(
        stream: &Stream<'a>,
        group: &[u8],
    ) -> impl Iterator<Item = (StreamId, Self)> + use<'a> {
        stream.rows(&name(PENDING, &[group])).map(|row| (id_of(row.name), Self::read(&row)))
    }

    /// Adds edits that write this entry to the PELs of its group and its consumer, in place of `old`.
    pub(super) fn put(&self, old: Option<&Self>, group: &[u8], id: StreamId, edits: &mut Edits) {
        let value = [&self.at_ms.to_be_bytes(), &self.count.to_be_bytes(), self.consumer].concat();
        edits.put(&Row::pair(&with_id(name(PENDING, &[group]), id), &value));
        let (old_owner, owner) = (old.and_then(Self::owner), self.owner());
        if old_owner != owner {
            let name_for = |consumer| with_id(name(CONSUMER_PENDING, &[group, consumer]), id);
            old_owner.inspect(|consumer| edits.remove(&name_for(consumer)));
            owner.inspect(|consumer| edits.put(&Row::pair(&name_for(consumer), b"")));
        }
    }

    /// The consumer whose PEL has this entry.
    fn owner(&self) -> Option<&'a [u8]> {
        (!self.is_released()).then_some(self.consumer)
    }

    /// Adds edits that remove this entry from the PELs of its group and its consumer.
    pub(super) fn remove(&self, group: &[u8], id: StreamId, edits: &mut Edits) {
        edits.remove(&with_id(name(PENDING, &[group]), id));
        edits.remove(&with_id(name(CONSUMER_PENDING, &[group, self.consumer]), id));
    }
}

/// The next delivery count. It stays at the highest that a reply can hold, which `XNACK FATAL` sets.
pub(super) fn incremented(count: u64) -> u64 {
    count.saturating_add(1).min(i64::MAX as u64)
}

/// Updates a consumer's seen time, and its active time if entries were assigned to it. Creates the
/// consumer if necessary.
pub(super) fn touch_consumer(
    stream: &Stream<'_>,
    (group, consumer): (&[u8], &[u8]),
    is_active: bool,
    ctx: &ExecContext,
    edits: &mut Edits,
) {
    let (name, now_ms) = (name(CONSUMER, &[group, consumer]), ctx.wall_ms());
    let old = stream.view.get(&name).map(|row| row.value);
    let active_ms = if is_active { now_ms } else { old.map_or(0, |old| number(old, 1)) };
    let new = numbers(&[now_ms, active_ms]);
    // A busy consumer comes back within the millisecond.
    if old != Some(&new) {
        edits.put(&Row::pair(&name, &new));
    }
}

pub(super) fn no_group(group: &[u8], key: &Key<'_>) -> Failure {
    let (group, key) = (error_name(group), error_name(key.bytes));
    format!("NOGROUP No such consumer group '{group}' for key name '{key}'").into()
}

pub(super) fn no_key_or_group(group: &[u8], key: &Key<'_>) -> Failure {
    let (group, key) = (error_name(group), error_name(key.bytes));
    format!("NOGROUP No such key '{key}' or consumer group '{group}'").into()
}

/// XACK, XNACK, XCLAIM, XAUTOCLAIM and XGROUP: writes the reply and returns the edits to apply.
pub(super) fn edits(
    stream: &Stream<'_>,
    command: &StreamCommand<'_>,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Result<Edits, Failure> {
    let mut edits = Edits::new(Kind::Stream);
    let find_group =
        |group: &[u8]| ConsumerGroup::of(stream, group).ok_or_else(|| no_key_or_group(group, key));
    match command {
        StreamCommand::Ack { group, ids } => {
            let ids: BTreeSet<StreamId> =
                ids.iter().filter_map(|id| StreamId::parse(id, 0).ok()).collect();
            let mut acknowledged = 0;
            for id in ids {
                if let Some(delivery) = PendingEntry::of(stream, group, id) {
                    delivery.remove(group, id, &mut edits);
                    acknowledged += 1;
                }
            }
            out.integer(acknowledged);
        }
        StreamCommand::Release { group, ids, count, force } => {
            find_group(group)?;
            let (mut released, mut counts) = (0, BTreeMap::new());
            for id in ids.iter().filter_map(|id| StreamId::parse(id, 0).ok()) {
                let old = PendingEntry::of(stream, group, id);
                if old.is_none() && !(*force && stream.has(id)) {
                    continue;
                }
                let deliveries = counts.entry(id).or_insert(old.map_or(0, |old| old.count));
                *deliveries = match *count {
                    DeliveryCount::Decrement => deliveries.saturating_sub(1),
                    DeliveryCount::Keep => *deliveries,
                    DeliveryCount::Set(count) => count,
                };
                PendingEntry::released(*deliveries).put(old.as_ref(), group, id, &mut edits);
                released += 1;
            }
            out.integer(released);
        }
        StreamCommand::Claim { group, consumer, ids, claim } => {
            let mut consumer_group = find_group(group)?;
            if claim.last_id > consumer_group.last {
                consumer_group.last = claim.last_id;
                consumer_group.put(group, &mut edits);
            }
            let ids = ids.iter().filter_map(|id| StreamId::parse(id, 0).ok());
            let mut claimer =
                Claimer { stream, group, consumer, claim, ctx, last: BTreeMap::new() };
            let claimed: Vec<_> =
                ids.filter(|id| claimer.claim_entry(*id, &mut edits) == Some(true)).collect();
            touch_consumer(stream, (group, consumer), !claimed.is_empty(), ctx, &mut edits);
            write_claimed(stream, &claimed, claim, out);
        }
        StreamCommand::AutoClaim { group, consumer, start, count, claim } => {
            find_group(group)?;
            let mut ids =
                stream.rows_from_id(name(PENDING, &[group]), *start).map(|row| id_of(row.name));
            let (mut claimed, mut deleted) = (Vec::new(), Vec::new());
            let mut claimer =
                Claimer { stream, group, consumer, claim, ctx, last: BTreeMap::new() };
            for _ in 0..count.saturating_mul(ATTEMPTS_PER_CLAIM) {
                if (claimed.len() + deleted.len()) as u64 == *count {
                    break;
                }
                let Some(id) = ids.next() else { break };
                match claimer.claim_entry(id, &mut edits) {
                    Some(true) => claimed.push(id),
                    Some(false) => deleted.push(id),
                    None => {}
                }
            }
            touch_consumer(stream, (group, consumer), !claimed.is_empty(), ctx, &mut edits);
            out.array(3);
            write_id(ids.next().unwrap_or_default(), out);
            write_claimed(stream, &claimed, claim, out);
            out.array(deleted.len());
            deleted.iter().for_each(|id| write_id(*id, out));
        }
        _ => xgroup(stream, command, key, ctx, &mut edits, out)?,
    }
    Ok(edits)
}

/// Claims entries for a consumer.
struct Claimer<'a, 's> {
    stream: &'a Stream<'s>,
    group: &'a [u8],
    consumer: &'a [u8],
    claim: &'a Claim,
    ctx: &'a ExecContext,
    /// The entries that this command has claimed, in case it names one twice.
    last: BTreeMap<StreamId, PendingEntry<'a>>,
}

impl Claimer<'_, '_> {
    /// Claims an entry. Returns false if it was pending but has been deleted, and `None` if it is
    /// not claimed.
    fn claim_entry(&mut self, id: StreamId, edits: &mut Edits) -> Option<bool> {
        let Self { stream, group, consumer, claim, ctx, last } = self;
        let now_ms = ctx.wall_ms();
        let old = last.get(&id).copied().or_else(|| PendingEntry::of(stream, group, id));
        if !stream.has(id) {
            old?.remove(group, id, edits);
            return Some(false);
        }
        if old.is_none() && !claim.force {
            return None;
        }
        if old.is_some_and(|old| now_ms.saturating_sub(old.at_ms) < claim.min_idle_ms) {
            return None;
        }
        // An entry that was not pending counts as delivered once.
        let count = old.map_or(1, |old| old.count);
        let count = if claim.just_id { count } else { incremented(count) };
        let at_ms = match claim.delivered {
            Some(Delivered::At(at_ms)) => at_ms,
            Some(Delivered::Ago(idle_ms)) => now_ms.checked_sub(idle_ms).unwrap_or(now_ms),
            None => now_ms,
        };
        let count =
            if claim.retry_count < Claim::INCREMENT_COUNT { claim.retry_count } else { count };
        let delivery = PendingEntry { at_ms: at_ms.min(now_ms), count, consumer };
        delivery.put(old.as_ref(), group, id, edits);
        last.insert(id, delivery);
        Some(true)
    }
}

/// Writes the entries that XCLAIM or XAUTOCLAIM claimed, or only their IDs with JUSTID.
fn write_claimed(stream: &Stream<'_>, claimed: &[StreamId], claim: &Claim, out: &mut Encoder<'_>) {
    out.array(claimed.len());
    for id in claimed {
        match stream.entry(*id) {
            Some(row) if !claim.just_id => write_entry(stream.schemas(), &row, out),
            _ => write_id(*id, out),
        }
    }
}

/// XGROUP.
fn xgroup(
    stream: &Stream<'_>,
    command: &StreamCommand<'_>,
    key: &Key<'_>,
    ctx: &ExecContext,
    edits: &mut Edits,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let creates = matches!(command, StreamCommand::CreateGroup { mkstream: true, .. });
    if !stream.exists() && !creates {
        return Err(NO_STREAM.into());
    }
    let find_group = |group: &[u8]| ConsumerGroup::of(stream, group);
    let require_group = |group: &[u8]| find_group(group).ok_or_else(|| no_group(group, key));
    match command {
        StreamCommand::CreateGroup { group, id, entries_read, .. } => {
            if find_group(group).is_some() {
                return Err(BUSY_GROUP.into());
            }
            if !stream.exists() {
                Meta::default().put(edits);
            }
            ConsumerGroup::at(stream, *id, *entries_read).put(group, edits);
            out.ok();
        }
        StreamCommand::SetGroupId { group, id, entries_read } => {
            require_group(group)?;
            ConsumerGroup::at(stream, *id, *entries_read).put(group, edits);
            out.ok();
        }
        StreamCommand::DestroyGroup { group } => {
            let exists = find_group(group).is_some();
            if exists {
                // From the end, so that the other ranks stay valid.
                for kind in [CONSUMER_PENDING, CONSUMER, PENDING, GROUP] {
                    let ranks = stream.ranks(&name(kind, &[group]));
                    edits.cut(ranks.start, ranks.end - ranks.start);
                }
            }
            out.integer(exists.into());
        }
        StreamCommand::CreateConsumer { group, consumer } => {
            require_group(group)?;
            let is_new = stream.view.get(&name(CONSUMER, &[group, consumer])).is_none();
            if is_new {
                touch_consumer(stream, (group, consumer), false, ctx, edits);
            }
            out.integer(is_new.into());
        }
        StreamCommand::DeleteConsumer { group, consumer } => {
            require_group(group)?;
            let mut pending = 0;
            for row in stream.rows(&name(CONSUMER_PENDING, &[group, consumer])) {
                edits.remove(row.name);
                edits.remove(&with_id(name(PENDING, &[group]), id_of(row.name)));
                pending += 1;
            }
            if stream.view.get(&name(CONSUMER, &[group, consumer])).is_some() {
                edits.remove(&name(CONSUMER, &[group, consumer]));
            }
            out.integer(pending);
        }
        _ => {}
    }
    Ok(())
}

/// XPENDING.
pub(super) fn pending(
    stream: &Stream<'_>,
    group: &[u8],
    range: Option<&PendingRange<'_>>,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    ConsumerGroup::of(stream, group).ok_or_else(|| no_key_or_group(group, key))?;
    let pel_prefix = name(PENDING, &[group]);
    let Some(range) = range else {
        let ranks = stream.ranks(&pel_prefix);
        out.array(4);
        out.integer((ranks.end - ranks.start) as i64);
        if ranks.is_empty() {
            (0..2).for_each(|_| out.null());
            out.null_array();
            return Ok(());
        }
        for rank in [ranks.start, ranks.end - 1] {
            let id = stream.view.rows_from(rank).next().map(|row| id_of(row.name));
            write_id(id.unwrap_or_default(), out);
        }
        let counts =
            Consumer::all(stream, group).map(|it| (it.pending_count(stream, group), it.name));
        let counts: Vec<_> = counts.filter(|(count, _)| *count > 0).collect();
        out.array(counts.len());
        for (count, consumer) in counts {
            out.array(2);
            out.bulk(&consumer);
            out.bulk_str(&count.to_string());
        }
        return Ok(());
    };
    // Each consumer's pending entries have their own rows.
    let rows = match range.consumer {
        Some(consumer) => name(CONSUMER_PENDING, &[group, consumer]),
        None => pel_prefix,
    };
    let now_ms = ctx.wall_ms();
    let listed = stream.rows_from_id(rows, range.start);
    let listed = listed.map(|row| (id_of(row.name), row)).take_while(|(id, _)| *id <= range.end);
    let listed = listed.filter_map(|(id, row)| match range.consumer {
        Some(_) => Some((id, PendingEntry::of(stream, group, id)?)),
        None => Some((id, PendingEntry::read(&row))),
    });
    let idle = |delivery: &PendingEntry<'_>| now_ms.saturating_sub(delivery.at_ms);
    let listed = listed.filter(|(_, delivery)| idle(delivery) >= range.idle_ms);
    let listed: Vec<_> = listed.take(range.count as usize).collect();
    out.array(listed.len());
    for (id, delivery) in listed {
        out.array(4);
        write_id(id, out);
        out.bulk(delivery.consumer);
        out.integer(if delivery.is_released() { -1 } else { idle(&delivery) as i64 });
        out.integer(delivery.count as i64);
    }
    Ok(())
}
