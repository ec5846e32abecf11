//! Commands on a whole shard: KEYS, SCAN, FLUSHALL, its part of INFO.
//!
//! KEYS and KEYTREE are spread over many turns, a few steps in each.

use velodrome_engine::{Cursor, Item};
use velodrome_protocol::command::Command;
use velodrome_protocol::resp::Encoder;

use crate::admin;
use crate::limits::{SCAN_STEP_ITEMS_MAX, SWEEP_STEPS_PER_TURN_MAX};
use crate::mail::batch::{Request, Scope};
use crate::pubsub::Publication;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::transaction::sweep::{Found, Sweep};
use crate::transaction::work::Running;

const TOO_MANY_KEYS: &str = "ERR KEYS found more than client-memory-max allows: use SCAN";
const TREE_TOO_LARGE: &str =
    "ERR KEYTREE found more than client-memory-max allows: use a smaller COUNT";

impl Shard {
    /// Runs a request that concerns the whole shard or one of its slots.
    pub(crate) fn run_on_shard(&mut self, from: u16, request: &Request, command: &Command<'_>) {
        if let Some(found) = Found::begin(command) {
            let (request, cursor) = (*request, Some(Cursor(0)));
            let sweep = Sweep { from, request, cursor, found, batch: None };
            return self.transactions.sweeps.push_back(sweep);
        }
        match command {
            Command::Scan(scan) => self.scan(from, request, scan),
            Command::Publish { topic, channel, text } => {
                self.send_message(from, request.ticket, &Publication::new(*topic, channel, text));
            }
            Command::Wait { replicas, timeout_ms } => {
                self.wait_for_copies(from, request, *replicas, *timeout_ms);
            }
            _ => {
                let caller = request.caller;
                let mut parcel = std::mem::take(&mut self.mail.outbox[usize::from(from)]);
                let start = parcel.reply_bytes.len();
                let mut out = Encoder::new(&mut parcel.reply_bytes, caller.proto);
                admin::run_on_every_shard(self, &caller, command, &mut out);
                let written = std::mem::replace(&mut self.mail.outbox[usize::from(from)], parcel);
                assert!(written.is_empty(), "an answer must not create other parcels");
                self.finish(from, request, None, start, None);
            }
        }
    }

    /// The shards whose keys a client sees.
    pub(crate) fn within(&self, scope: Scope) -> &[u16] {
        match scope {
            Scope::Cluster => self.routes.all_shards(),
            Scope::Node => self.routes.local_shards(),
            Scope::Core => std::slice::from_ref(&self.id),
        }
    }

    /// Suspends a batch until the sweep that it has just started is done.
    pub(crate) fn wait_for_sweep(&mut self, batch: Running) {
        let sweep = self.transactions.sweeps.back_mut().expect("it has just been started");
        sweep.batch = Some(batch);
    }

    /// Continues the sweeps, one after the other, within a share of the turn's time. Their results are
    /// kept until they end.
    pub(crate) fn sweep(&mut self, wire: &impl Wire) {
        for _ in 0..SWEEP_STEPS_PER_TURN_MAX {
            if self.budget.slice_expired() {
                return;
            }
            let Some(mut sweep) = self.transactions.sweeps.pop_front() else { return };
            let (db, now_ms) = (sweep.request.caller.db, self.ctx.now_ms);
            if let Some(cursor) = sweep.cursor {
                let found = &mut sweep.found;
                let mut visit =
                    |key: &[u8], item: &Item<'_>, bytes: u64| found.visit(key, item, bytes);
                sweep.cursor =
                    self.engine.scan(db, cursor, SCAN_STEP_ITEMS_MAX, now_ms, &mut visit);
                self.budget.check_time(wire.now_ns());
            }
            let fits = sweep.found.held_bytes() <= self.keys_bytes_max();
            if sweep.cursor.is_some() && fits {
                self.transactions.sweeps.push_front(sweep);
                continue;
            }
            let Sweep { from, request, found, batch, .. } = sweep;
            self.answer(from, request.ticket, request.caller.proto, |out| match found {
                found if fits => found.answer(now_ms, out),
                Found::Keys { .. } => out.error(TOO_MANY_KEYS),
                Found::Tree(_) => out.error(TREE_TOO_LARGE),
            });
            if let Some(batch) = batch {
                self.transactions.running.push_front(batch);
            }
        }
    }
}
