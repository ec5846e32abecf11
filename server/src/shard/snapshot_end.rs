//! Ends a snapshot of a standalone node at one position in the node's serial order.
//!
//! Shards run forwarded requests side by side, so the node's log may have a later write of a pipeline
//! before an earlier one. The first shard therefore withholds its last chunk until all other stores have
//! saved their items. It then sends the chunk under a lock on all keys, and the snapshot takes no later change.
//!
//! A cluster does not need that, because it keeps no order among plain writes to different slots.

use velodrome_ids::ShardId;

use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::transaction::job::{Job, Work};
use crate::transaction::table::{Recipient, Start};

impl Shard {
    /// Begins the transaction that ends the snapshot, if that is due. Returns whether it has.
    #[inline]
    pub(crate) fn end_snapshot_if_due(&mut self, wire: &mut impl Wire) -> bool {
        let Some(snapshot) = self.store.take_due_snapshot_end(&self.env) else { return false };
        let job = Job::internal(Work::EndSnapshot(snapshot), ShardId::FIRST);
        self.coordinate_for(Recipient::Nobody, job, (Start::Later, None), wire);
        true
    }

    /// Ends a snapshot behind the changes so far. The caller has a lock on all keys.
    pub(crate) fn end_snapshot(&mut self, snapshot: u64) {
        self.collect_entry();
        let snapshots = self.env.node_state.snapshots.as_ref().expect("the node takes snapshots");
        let chunk = snapshots.feed().final_chunk(snapshot);
        self.env.log.save_items(self.env.ctx.now_ms, chunk);
    }
}
