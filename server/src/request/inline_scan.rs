//! A short page of `SCAN` on a standalone node, from stores that this shard has acquired.
//!
//! It is read within one step, so it needs no locks and no messages. Its cursors are those of
//! `transaction/all_shards.rs`, which reads every other page.

use velodrome_data as data;
use velodrome_engine::{Cursor, SLOT_COUNT};
use velodrome_protocol::command::Scan;
use velodrome_ring::slot;
use velodrome_transactions::{LockSet, Mode};

use crate::limits::KEYS_PER_OP_MAX;
use crate::mail::batch::Scope;
use crate::session::Session;
use crate::session::output::reply;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::loans::Obstacle;
use crate::transaction::sweep::CURSOR_MASK;

impl Shard {
    /// Answers a client's `SCAN`. After an error, the client has no reply yet.
    pub(super) fn scan_inline(
        &mut self,
        session: &mut Session,
        scan: &Scan<'_>,
        wire: &mut impl Wire,
    ) -> Result<(), Obstacle> {
        let is_plain = session.scope == Scope::Cluster && !self.store.replication.is_enabled();
        if !is_plain || scan.count > KEYS_PER_OP_MAX as u64 || !self.is_in_order(session) {
            return Err(Obstacle::Other);
        }
        let (mut next, mut keys) = (Cursor(scan.cursor & CURSOR_MASK), Vec::new());
        while next.slot() < SLOT_COUNT && (keys.len() as u64) < scan.count {
            let end = Cursor::at(self.env.routes.end_of_run(next.slot()));
            let lacking = Scan { count: scan.count - keys.len() as u64, ..*scan };
            next = self.scan_run(session, &lacking, next..end, &mut keys)?;
            if next < end {
                break;
            }
        }
        let cursor = if next.slot() < SLOT_COUNT { next.0 } else { 0 };
        let bytes = keys.iter().map(Vec::len).sum();
        self.env.metrics.reply_bytes = bytes;
        self.env.budget.add_output(bytes);
        reply(session, wire, |out| {
            out.array(2);
            out.bulk_str(&cursor.to_string());
            out.array(keys.len());
            keys.iter().for_each(|key| out.bulk(key));
        });
        Ok(())
    }

    /// Appends a page from adjacent slots of one shard, and returns where to go on.
    fn scan_run(
        &mut self,
        session: &Session,
        scan: &Scan<'_>,
        run: std::ops::Range<Cursor>,
        keys: &mut Vec<Vec<u8>>,
    ) -> Result<Cursor, Obstacle> {
        let shard = self.env.routes.core(run.start.slot() as u16);
        self.acquire_store(shard)?;
        let (ctx, position) =
            (self.env.context_of(&session.caller()), self.env.mail.order.current());
        let store = self.acquired_store(shard);
        let locks = &mut store.participants().locks;
        if !locks.is_idle() {
            return Err(Obstacle::Locked(shard));
        }
        locks.record_set(&LockSet::whole(Mode::Shared), position);
        let mut page = data::scan_page(&mut store.engine, scan, run.start, session.db, &ctx);
        let next = page.next.map_or(run.end, |next| next.min(run.end));
        if next == run.end {
            page.keys.retain(|key| usize::from(slot(key)) < run.end.slot());
        }
        keys.append(&mut page.keys);
        Ok(next)
    }
}
