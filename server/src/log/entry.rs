//! An entry of the node's log, and its flat form in the ring.
//!
//! ```text
//!   flat form   length of the changes 2 │ changes │ number of groups 2 │ groups, 2 each │ buffers
//!   buffer      era 8 │ snapshot 8 │ length 2 │ records
//! ```

use smallvec::SmallVec;
use velodrome_ids::{GroupId, Slot};

use crate::durability::aof::Aof;
use crate::durability::records::{Buffer, Records};
use crate::limits::{ENTRY_BYTES_MAX, FLAT_ENTRY_BYTES_MAX};
use crate::mail::groups::GroupSet;
use crate::mail::replication::Change;
use crate::planted::Bug;

/// In place of a buffer's era or snapshot.
const NONE: u64 = u64::MAX;

const _: () = assert!(FLAT_ENTRY_BYTES_MAX <= u16::MAX as usize);

/// Changes that are replicated and recovered together.
#[derive(Debug, Default)]
pub(super) struct Entry {
    /// For the replicas of the shared log. Once joined, there is usually one.
    pub(super) changes: SmallVec<Change, 1>,
    pub(super) groups: GroupSet,
    /// For the append-only log and for snapshots.
    pub(super) buffers: SmallVec<Buffer, 1>,
}

impl Entry {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.buffers.is_empty()
    }

    #[inline]
    pub(super) fn push(&mut self, slot: Slot, change: Change) {
        self.groups.add(slot.group());
        self.changes.push(change);
    }

    /// Joins its changes into one, or into several if no message could take that.
    pub(super) fn join(&mut self) {
        let changes = std::mem::take(&mut self.changes);
        let mut bytes = 0;
        let fits = |earlier: &Change, next: &Change| {
            bytes += earlier.copied_len();
            let fits =
                bytes + next.copied_len() <= ENTRY_BYTES_MAX && !Bug::SplitEntry.is_planted();
            bytes *= usize::from(fits);
            fits
        };
        self.changes.extend(changes.chunk_by(fits).map(|changes| match changes {
            [only] => only.clone(),
            _ => Change::compound(changes.iter()),
        }));
    }

    /// Counts its records in the queue of the append-only log, whose size delays writes.
    pub(super) fn count_queued(&self, aof: Option<&Aof>) {
        aof.inspect(|aof| self.buffers.iter().for_each(|it| aof.count_queued(it)));
    }

    /// Writes its flat form. Returns false if it is too large for that.
    pub(super) fn flatten(&self, out: &mut Vec<u8>) -> bool {
        let changes_len: usize = self.changes.iter().map(Change::part_len).sum();
        let records_len: usize = self.buffers.iter().map(|it| it.records.len()).sum();
        if changes_len + records_len > FLAT_ENTRY_BYTES_MAX {
            return false;
        }
        out.clear();
        push_len(changes_len, out);
        if changes_len > 0 {
            self.changes.iter().for_each(|change| change.append_as_part(out));
            push_len(self.groups.len(), out);
            self.groups
                .iter()
                .for_each(|group| out.extend_from_slice(&group.number().to_le_bytes()));
        }
        for Buffer { records, era, snapshot } in &self.buffers {
            out.extend_from_slice(&era.unwrap_or(NONE).to_le_bytes());
            out.extend_from_slice(&snapshot.unwrap_or(NONE).to_le_bytes());
            push_len(records.len(), out);
            records.append_to(out);
        }
        out.len() <= FLAT_ENTRY_BYTES_MAX
    }

    /// Empties it, and keeps the memory of its records in `spare`.
    pub(super) fn clear(&mut self, spare: &mut Vec<Records>) {
        self.changes.clear();
        self.groups = GroupSet::default();
        while let Some(buffer) = self.buffers.pop() {
            spare.push(buffer.records.into_buffer().into());
        }
    }
}

/// Consecutive flat entries, which become one.
#[derive(Debug, Default)]
pub(super) struct Merger {
    entry: Entry,
    /// The changes, as the parts of a compound change.
    parts: Vec<u8>,
    flat_len: usize,
}

impl Merger {
    /// Adds what [`Entry::flatten`] has written.
    pub(super) fn add(&mut self, mut flat: &[u8], aof: Option<&Aof>) {
        self.flat_len += flat.len();
        let changes = take_counted(&mut flat, 1);
        if !changes.is_empty() {
            self.parts.extend_from_slice(changes);
            let groups = take_counted(&mut flat, size_of::<u16>()).as_chunks().0;
            groups
                .iter()
                .for_each(|group| self.entry.groups.add(GroupId::new(u16::from_le_bytes(*group))));
        }
        let buffers = &mut self.entry.buffers;
        while !flat.is_empty() {
            let mut take_id = || Some(u64::from_le_bytes(take(&mut flat))).filter(|it| *it != NONE);
            let era = take_id();
            let snapshot = take_id();
            if buffers.last().is_none_or(|last| (last.era, last.snapshot) != (era, snapshot)) {
                let records = era.and(aof).map(Aof::empty_records).unwrap_or_default();
                buffers.push(Buffer { records, era, snapshot });
            }
            let last = buffers.last_mut().expect("one has been added");
            last.records.bytes_mut().extend_from_slice(take_counted(&mut flat, 1));
        }
    }

    /// The size of what has been added since [`Merger::take`].
    pub(super) fn flat_len(&self) -> usize {
        self.flat_len
    }

    /// The entry, with its changes joined.
    pub(super) fn take(&mut self) -> Entry {
        if !self.parts.is_empty() {
            self.entry.changes.push(Change::of_parts(&self.parts));
            self.parts.clear();
        }
        self.flat_len = 0;
        std::mem::take(&mut self.entry)
    }
}

fn push_len(len: usize, out: &mut Vec<u8>) {
    out.extend_from_slice(&(len as u16).to_le_bytes());
}

fn take<const N: usize>(flat: &mut &[u8]) -> [u8; N] {
    let (bytes, rest) = flat.split_first_chunk().expect("this process has written it");
    *flat = rest;
    *bytes
}

/// Takes a number of elements, and returns their bytes.
fn take_counted<'a>(flat: &mut &'a [u8], element_len: usize) -> &'a [u8] {
    let count = usize::from(u16::from_le_bytes(take(flat)));
    flat.split_off(..count * element_len).expect("this process has written it")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(slot: Slot, text: &[u8], snapshot: Option<u64>) -> Entry {
        let mut entry = Entry::default();
        entry.push(slot, Change::Bytes(text.into()));
        entry.buffers.push(Buffer { records: text.to_vec().into(), era: Some(0), snapshot });
        entry
    }

    #[test]
    fn merged_entries_keep_their_order_their_groups_and_their_files() {
        let entries = [
            entry(Slot::FIRST, b"a", None),
            entry(Slot::new(64), b"bc", None),
            entry(Slot::FIRST, b"d", Some(1)),
        ];
        let mut merger = Merger::default();
        let mut flat = Vec::new();
        for entry in &entries {
            assert!(entry.flatten(&mut flat));
            merger.add(&flat, None);
        }
        let merged = merger.take();
        let expected = Change::compound(entries.iter().map(|it| &it.changes[0]));
        assert_eq!(merged.changes[0].as_bytes(), expected.as_bytes());
        assert!(merged.groups.iter().eq([0, 2].map(GroupId::new)));
        let buffers = merged.buffers.iter().map(|it| (it.records.to_bytes(), it.era, it.snapshot));
        assert!(buffers.eq([(b"abc".to_vec(), Some(0), None), (b"d".to_vec(), Some(0), Some(1))]));
        assert!(merger.take().is_empty());
        assert!(!entry(Slot::FIRST, &[0; FLAT_ENTRY_BYTES_MAX / 2], None).flatten(&mut flat));
    }
}
