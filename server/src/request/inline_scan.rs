//! A short page of `SCAN`, or `DBSIZE`, on a standalone node, from stores that this shard has
//! acquired.
//!
//! They are read within one step, so they need no locks and no messages. The cursors are those of
//! `transaction/all_shards.rs`, which reads every other page.

use velodrome_data::Page;
use velodrome_data::limits::SCAN_ITEMS_MAX;
use velodrome_engine::{Cursor, SLOT_COUNT};
use velodrome_protocol::command::Scan;
use velodrome_transactions::{LockSet, Mode};

use crate::mail::batch::Scope;
use crate::session::Session;
use crate::session::output::reply;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::loans::Obstacle;
use crate::shard::store::Store;
use crate::transaction::sweep::CURSOR_MASK;

impl Shard {
    /// Answers a client's `SCAN`. After an error, the client has no reply yet.
    pub(super) fn scan_inline(
        &mut self,
        session: &mut Session,
        scan: &Scan<'_>,
        wire: &mut impl Wire,
    ) -> Result<(), Obstacle> {
        if !self.may_read_inline(session) || scan.count > SCAN_ITEMS_MAX as u64 {
            return Err(Obstacle::Other);
        }
        let (mut next, mut page) = (Cursor(scan.cursor & CURSOR_MASK), Page::default());
        while next.slot() < SLOT_COUNT && (page.key_count() as u64) < scan.count {
            let end = Cursor::at(self.env.routes.end_of_run(next.slot()));
            let lacking = Scan { count: scan.count - page.key_count() as u64, ..*scan };
            next = self.scan_run(session, &lacking, next..end, &mut page)?;
            if next < end {
                break;
            }
        }
        let cursor = if next.slot() < SLOT_COUNT { next.0 } else { 0 };
        self.env.metrics.reply_bytes = page.encoded_len();
        self.env.budget.add_output(page.encoded_len());
        reply(session, wire, |out| page.write(cursor, out));
        Ok(())
    }

    /// Answers a client's `DBSIZE`. After an error, the client has no reply yet.
    pub(super) fn count_keys_inline(
        &mut self,
        session: &mut Session,
        wire: &mut impl Wire,
    ) -> Result<(), Obstacle> {
        if !self.may_read_inline(session) {
            return Err(Obstacle::Other);
        }
        let mut shards = 0..self.env.node_state.shard_count() as u16;
        // Each loan may advance the position, at which all stores must then be read.
        shards.clone().try_for_each(|shard| self.acquire_store(shard))?;
        let count = shards.try_fold(0, |count, shard| {
            Ok(count + self.read_whole_store(shard)?.engine.len(session.db))
        })?;
        reply(session, wire, |out| out.integer(count as i64));
        Ok(())
    }

    fn may_read_inline(&self, session: &Session) -> bool {
        session.scope == Scope::Cluster
            && !self.store.replication.is_enabled()
            && self.is_in_order(session)
    }

    /// Appends a page from adjacent slots of one shard, and returns where to go on.
    fn scan_run(
        &mut self,
        session: &Session,
        scan: &Scan<'_>,
        run: std::ops::Range<Cursor>,
        page: &mut Page,
    ) -> Result<Cursor, Obstacle> {
        let shard = self.env.routes.core(run.start.slot() as u16);
        self.acquire_store(shard)?;
        let ctx = self.env.context_of(&session.caller());
        let engine = &mut self.read_whole_store(shard)?.engine;
        let next = page.scan(engine, scan, (run.start, run.end.slot()), session.db, &ctx);
        Ok(next.unwrap_or(run.end))
    }

    /// Records a read of all slots of a store that this shard has acquired, unless it has locks.
    fn read_whole_store(&mut self, shard: u16) -> Result<&mut Store, Obstacle> {
        let position = self.env.mail.order.current();
        let store = self.acquired_store(shard);
        let locks = &mut store.participants().locks;
        if !locks.is_idle() {
            return Err(Obstacle::Locked(shard));
        }
        locks.record_set(&LockSet::whole(Mode::Shared), position);
        Ok(store)
    }
}
