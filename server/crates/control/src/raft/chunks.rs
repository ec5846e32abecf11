//! Splits a snapshot into messages, and joins them again.

use super::types::{InstallSnapshotRequest, Snapshot, SnapshotMismatch, SnapshotSegmentId, Vote};

const CHUNK_BYTES: usize = 3 << 20;

/// The messages in which the leader with this vote sends a snapshot. There is at least one.
pub(super) fn split(
    vote: Vote,
    snapshot: &Snapshot,
) -> impl Iterator<Item = InstallSnapshotRequest> {
    let len = snapshot.bytes.len();
    (0..len.max(1)).step_by(CHUNK_BYTES).map(move |offset| {
        let end = len.min(offset + CHUNK_BYTES);
        InstallSnapshotRequest {
            vote,
            meta: snapshot.meta.clone(),
            offset: offset as u64,
            data: snapshot.bytes[offset..end].to_vec(),
            done: end == len,
        }
    })
}

/// The snapshot that a follower is receiving.
#[derive(Default)]
pub(super) struct IncomingSnapshot {
    /// Its leader's vote, and its id.
    transfer: Option<(Vote, String)>,
    bytes: Vec<u8>,
}

impl IncomingSnapshot {
    /// Adds a chunk, which may be a repeated one. Returns the snapshot once it is whole.
    pub(super) fn add(
        &mut self,
        chunk: InstallSnapshotRequest,
    ) -> Result<Option<Snapshot>, SnapshotMismatch> {
        let InstallSnapshotRequest { vote, meta, offset, data, done } = chunk;
        let transfer = Some((vote, meta.snapshot_id.clone()));
        if offset == 0 {
            self.transfer.clone_from(&transfer);
        }
        if self.transfer != transfer || offset > self.bytes.len() as u64 {
            let segment = |offset| SnapshotSegmentId { id: meta.snapshot_id.clone(), offset };
            return Err(SnapshotMismatch { expect: segment(0), got: segment(offset) });
        }
        self.bytes.truncate(offset as usize);
        self.bytes.extend(data);
        Ok(done.then(|| Snapshot { meta, bytes: std::mem::take(self).bytes }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::SnapshotMeta;

    fn snapshot_of(len: usize) -> Snapshot {
        let bytes = b"1234567".repeat(len / 7 + 1)[..len].to_vec();
        Snapshot { meta: SnapshotMeta::default(), bytes }
    }

    #[test]
    fn a_snapshot_of_any_length_arrives_whole() {
        let mut incoming = IncomingSnapshot::default();
        for len in [0, 1, CHUNK_BYTES, 2 * CHUNK_BYTES + 1] {
            let snapshot = snapshot_of(len);
            let chunks = split(Vote::new(1, 1), &snapshot);
            let whole: Vec<_> = chunks.filter_map(|chunk| incoming.add(chunk).unwrap()).collect();
            assert!(whole.len() == 1 && whole[0].bytes == snapshot.bytes, "{len} bytes");
        }
    }

    #[test]
    fn a_chunk_may_repeat_but_not_skip_or_come_from_another_leader() {
        let snapshot = snapshot_of(2 * CHUNK_BYTES + 1);
        let mut incoming = IncomingSnapshot::default();
        let mut add =
            |term, at| incoming.add(split(Vote::new(term, 1), &snapshot).nth(at).unwrap());
        assert!(add(1, 1).is_err());
        assert!(add(1, 0).unwrap().is_none());
        assert!(add(1, 2).is_err() && add(2, 1).is_err());
        assert!(add(1, 1).unwrap().is_none() && add(1, 1).unwrap().is_none());
        assert!(add(1, 2).unwrap().unwrap().bytes == snapshot.bytes);
    }
}
