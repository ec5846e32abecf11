//! Budget charges for stream commands that amplify data: repeated entries, and group and consumer
//! names, which are copied for each entry. Everything is charged before any change.

use std::collections::BTreeSet;

use velodrome_collections::Row;
use velodrome_protocol::command::{References, StreamCommand, StreamId};

use super::groups::ConsumerGroup;
use super::read::StreamQuery;
use super::{CONSUMER_PENDING, GROUP, PENDING, Stream, name};
use crate::{Budget, OverBudget};

/// Longest ID in a reply.
const ID_LEN_MAX: usize = 41;

/// Charges the commands that name many entries of consumer groups. Others are free.
pub(super) fn charge(
    stream: &Stream<'_>,
    command: &StreamCommand<'_>,
    budget: &mut Budget,
) -> Result<(), OverBudget> {
    match command {
        StreamCommand::Ack { group, ids } | StreamCommand::Release { group, ids, .. } => {
            budget.charge_each(ids.len() as u64, group.len())
        }
        StreamCommand::DeleteEach { group, references: References::Keep, ids } => {
            budget.charge_each(ids.len() as u64, group.map_or(0, <[u8]>::len))
        }
        StreamCommand::DeleteEach { ids, .. } => budget
            .charge_each(ids.len() as u64, stream.rows(&[GROUP]).map(|row| row.name.len()).sum()),
        StreamCommand::AutoClaim { group, consumer, count, .. } => {
            let count = stream.count(&name(PENDING, &[group])).min(*count);
            budget.charge_each(count, 2 * consumer.len())
        }
        StreamCommand::Claim { group, consumer, ids, claim } => {
            budget.charge_each(ids.len() as u64, 2 * (group.len() + consumer.len()))?;
            let mut seen = BTreeSet::new();
            let ids = ids.iter().filter_map(|id| StreamId::parse(id, 0).ok());
            let repeated = ids.filter(|id| !claim.just_id && !seen.insert(*id));
            charge_entries(stream, repeated.filter_map(|id| stream.entry(id)), budget)
        }
        _ => Ok(()),
    }
}

/// Charges one stream of XREAD or XREADGROUP, which the request may have named before.
pub(super) fn charge_read(
    stream: &Stream<'_>,
    query: &StreamQuery<'_>,
    is_repeated: bool,
    budget: &mut Budget,
) -> Result<(), OverBudget> {
    let id = &*query.id;
    let count_max = if query.count == 0 { u64::MAX } else { query.count };
    let Some([group, consumer]) = &query.group else {
        if !is_repeated || id == b"$" {
            return Ok(());
        }
        let before_last = || stream.end_id(true).previous().unwrap_or_default();
        let entries = stream.after(StreamId::parse(id, 0).unwrap_or_else(|_| before_last()));
        return charge_entries(stream, entries.take(count_max as usize), budget);
    };
    let names_len = 2 * (group.len() + consumer.len());
    budget.charge(names_len)?;
    if id == b">" {
        let new = ConsumerGroup::of(stream, group).map_or(0, |group| stream.len_after(group.last));
        let pending = query.claim_idle_ms.map_or(0, |_| stream.count(&name(PENDING, &[group])));
        let delivered = pending + if query.no_ack { 0 } else { new };
        budget.charge_each(delivered.min(count_max), names_len)?;
        // CLAIM 0 delivers the same entries again.
        if is_repeated && query.claim_idle_ms.is_some() {
            charge_entries(stream, stream.after(StreamId::default()), budget)?;
        }
        return Ok(());
    }
    if !is_repeated {
        return Ok(());
    }
    // An earlier `>` of this request may add to the consumer's pending entries, so any entry may be among them.
    let pending = stream.count(&name(CONSUMER_PENDING, &[group, consumer]));
    budget.charge_each((pending + stream.len()).min(count_max), names_len + ID_LEN_MAX)?;
    let entries = stream.after(StreamId::parse(id, 0).unwrap_or_default());
    charge_entries(stream, entries, budget)
}

fn charge_entries<'a>(
    stream: &Stream<'_>,
    mut entries: impl Iterator<Item = Row<'a>>,
    budget: &mut Budget,
) -> Result<(), OverBudget> {
    entries.try_for_each(|row| {
        let mut lens = vec![ID_LEN_MAX];
        stream.schemas().for_each(row.value, |text| lens.push(text.len()));
        budget.charge_elements(lens)
    })
}
