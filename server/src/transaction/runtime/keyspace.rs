//! `DBSIZE` and short pages of `SCAN` on a standalone node, from stores that this shard acquires.
//!
//! The cursors are those of `transaction/all_shards.rs`, which reads every other page.

use velodrome_commands::Page;
use velodrome_commands::limits::SCAN_ITEMS_MAX;
use velodrome_engine::{Cursor, SLOT_COUNT};
use velodrome_protocol::command::Scan;
use velodrome_protocol::resp::Encoder;
use velodrome_transactions::{LockSet, Mode};

use crate::mail::batch::{Caller, Scope};
use crate::shard::Shard;
use crate::shard::consumers::Engine;
use crate::transaction::sweep::CURSOR_MASK;

impl Shard {
    /// Writes a page of `SCAN`; `None` if a coordinator must.
    pub(crate) fn scan_page(
        &mut self,
        caller: &Caller,
        scan: &Scan<'_>,
        out: &mut Encoder<'_>,
    ) -> Option<()> {
        (caller.scope == Scope::Cluster && scan.count <= SCAN_ITEMS_MAX as u64).then_some(())?;
        let (mut next, mut page) = (Cursor(scan.cursor & CURSOR_MASK), Page::default());
        while next.slot() < SLOT_COUNT && (page.key_count() as u64) < scan.count {
            let (shard, end) = (
                self.env.routes.shard_of(next.slot() as u16),
                self.env.routes.end_of_run(next.slot()),
            );
            let lacking = Scan { count: scan.count - page.key_count() as u64, ..*scan };
            self.acquire_store(shard).ok()?;
            let ctx = self.env.context_of(caller);
            let rest =
                page.scan(self.read_whole_store(shard)?, &lacking, (next, end), caller.db, &ctx);
            next = rest.unwrap_or(Cursor::at(end));
            if next < Cursor::at(end) {
                break;
            }
        }
        page.write(if next.slot() < SLOT_COUNT { next.0 } else { 0 }, out);
        Some(())
    }

    /// Writes the reply to `DBSIZE`; `None` if a coordinator must.
    pub(crate) fn count_keys(&mut self, caller: &Caller, out: &mut Encoder<'_>) -> Option<()> {
        (caller.scope == Scope::Cluster).then_some(())?;
        let mut shards = 0..self.env.node_state.shard_count() as u16;
        // Each loan may advance the position, at which all stores must then be read.
        shards.clone().try_for_each(|shard| self.acquire_store(shard)).ok()?;
        let add = |count, shard| Some(count + self.read_whole_store(shard)?.len(caller.db));
        out.integer(shards.try_fold(0, add)? as i64);
        Some(())
    }

    /// Records a read of all slots of a store that this shard has acquired, unless it has locks.
    fn read_whole_store(&mut self, shard: u16) -> Option<&mut Engine> {
        let position = self.env.mail.order.current();
        let store = self.acquired_store(shard);
        let locks = &mut store.participants().locks;
        locks.is_idle().then(|| locks.record_set(&LockSet::whole(Mode::Shared), position))?;
        Some(store.engine_mut())
    }
}
