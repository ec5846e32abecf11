//! Flow control for large writes, which delay all later entries while they travel to the replicas.
//!
//! A node lets [`LARGE_WRITES_BYTES_MAX`] of its clients' large writes run at a time, and one more. The
//! others wait in the order of their arrival, outside the log, where small writes overtake them.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use velodrome_net::ConnId;
use velodrome_ring::replication::{BYTES_PER_MS_MIN, RESEND_MS};

use crate::limits::LARGE_WRITES_BYTES_MAX;

/// The total size of a node's large writes so far.
#[derive(Debug, Default)]
pub(crate) struct Flow {
    arrived_bytes: AtomicU64,
    ended_bytes: AtomicU64,
}

/// A request: its connection, and the index of its reply.
pub(crate) type RequestId = (ConnId, u32);

/// The large writes of one shard's clients that have no reply yet.
#[derive(Debug)]
pub(crate) struct LargeWrites {
    flow: Arc<Flow>,
    writes: Vec<Write>,
}

#[derive(Debug)]
struct Write {
    id: RequestId,
    /// The size of all earlier writes.
    offset: u64,
    bytes: u64,
    stage: Stage,
    /// When it stops counting: it may wait for something else, such as a lock or its client.
    until_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Waiting,
    Allowed,
    Running,
}

impl LargeWrites {
    pub(crate) fn new(flow: Arc<Flow>) -> Self {
        Self { flow, writes: Vec::new() }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Whether a write may run. If not, it keeps its place until it is tried again.
    pub(crate) fn admit(&mut self, now_ms: u64, id: RequestId, bytes: u64) -> bool {
        let at = self.writes.iter().position(|it| it.id == id).unwrap_or_else(|| {
            let offset = self.flow.arrived_bytes.fetch_add(bytes, SeqCst);
            let stage = Stage::Waiting;
            self.writes.push(Write { id, offset, bytes, stage, until_ms: u64::MAX });
            self.writes.len() - 1
        });
        let write = &mut self.writes[at];
        if write.stage == Stage::Allowed || write.allow(now_ms, &self.flow) {
            write.stage = Stage::Running;
        }
        write.stage == Stage::Running
    }

    /// Removes the writes that are over; `is_answered` gives `None` for a closed connection. Returns
    /// whether that may allow one of another shard.
    pub(crate) fn end(
        &mut self,
        now_ms: u64,
        mut is_answered: impl FnMut(RequestId) -> Option<bool>,
    ) -> bool {
        let is_over = |write: &mut Write| {
            now_ms >= write.until_ms
                || is_answered(write.id).is_none_or(|it| it && write.stage == Stage::Running)
        };
        let bytes = self.writes.extract_if(.., is_over).map(|it| it.bytes).sum();
        bytes > 0
            && self.flow.ended_bytes.fetch_add(bytes, SeqCst) + LARGE_WRITES_BYTES_MAX
                < self.flow.arrived_bytes.load(SeqCst)
    }

    /// The connections whose writes should be tried again.
    pub(crate) fn take_allowed(&mut self, now_ms: u64) -> Vec<ConnId> {
        let allowed = |it: &mut Write| it.allow(now_ms, &self.flow).then_some(it.id.0);
        self.writes.iter_mut().filter_map(allowed).collect()
    }
}

impl Write {
    /// Ends its wait if it is next, and returns whether it has.
    fn allow(&mut self, now_ms: u64, flow: &Flow) -> bool {
        let is_next = self.stage == Stage::Waiting
            && self.offset <= flow.ended_bytes.load(SeqCst) + LARGE_WRITES_BYTES_MAX;
        if is_next {
            self.stage = Stage::Allowed;
            self.until_ms = now_ms + RESEND_MS + self.bytes / BYTES_PER_MS_MIN as u64;
        }
        is_next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_of_all_shards_run_in_order_as_others_are_answered_closed_or_overdue() {
        let flow = Arc::<Flow>::default();
        let [mut one, mut other] = [(); 2].map(|()| LargeWrites::new(flow.clone()));
        let ids = [0, 1, 2, 3].map(|it| (ConnId::new(0, it), 0));
        let bytes = 2 * LARGE_WRITES_BYTES_MAX;
        assert!(one.admit(0, ids[0], bytes) && !other.admit(0, ids[1], bytes));
        assert!(!one.admit(0, ids[2], bytes) && !other.admit(0, ids[3], bytes));
        assert!(!one.end(0, |_| Some(false)) && !other.admit(0, ids[1], bytes));

        assert!(one.end(0, |_| Some(true)));
        assert_eq!((one.take_allowed(0), other.take_allowed(0)), (vec![], vec![ids[1].0]));
        assert!(other.end(0, |id| (id != ids[1]).then_some(true)));
        assert!(!other.admit(0, ids[3], bytes) && one.admit(0, ids[2], bytes));
        assert!(one.end(10 * RESEND_MS, |_| Some(false)) && one.is_empty());
        assert!(other.admit(10 * RESEND_MS, ids[3], bytes));
    }
}
