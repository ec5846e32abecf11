//! What a command on several shards does on one of them.
//!
//! A transaction enters when its slots are free, runs its batch over several turns, and releases the slots. A batch
//! runs only while the transaction holds all its slots on all shards.

use velodrome_data::{self as data, ItemTransfer};
use velodrome_metrics::command_times::Extent;
use velodrome_protocol::command::{Command, Keys, Route, Spec, find, flags};
use velodrome_protocol::resp::{Args, Encoder};
use velodrome_ring::group_of;
use velodrome_ring::replication::Level;

use crate::limits::{ABANDONED_MAX, OPS_PER_TURN_MAX};
use crate::mail::batch::{
    BatchEntry, BatchOp, LockRequest, Message, OpKind, Request, SlotSet, Ticket, TransactionBatch,
    TransactionId,
};
use crate::request::serve::MOVES;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::transaction::Stage;
use crate::transaction::holds::{WaitersFull, Who};
use crate::transaction::work::{Running, Work};

/// The reply to a command on a held slot if too many are already waiting.
pub(crate) const CROWDED: &str =
    "TRYAGAIN Too many commands are waiting for a transaction on this key; try again";

/// Pieces whose cache misses overlap.
const PIECES_PREFETCHED: usize = 32;

impl Shard {
    /// Handles a transaction's request for slots.
    pub(crate) fn enter(&mut self, from: u16, enter: LockRequest) {
        if self.transactions.holds.admits(Who::Transaction, &enter.slots) {
            return self.let_in(from, enter);
        }
        let (transaction, slots) = (enter.transaction, enter.slots.clone());
        let work = Work::Enter { from, enter };
        if self.transactions.holds.wait(Who::Transaction, slots, work) == Err(WaitersFull) {
            self.send(from, Message::LockQueueFull { transaction });
        }
    }

    fn let_in(&mut self, from: u16, enter: LockRequest) {
        let transaction = enter.transaction;
        let watch = &self.engine.effects_mut().watch;
        let now_ms = self.ctx.now_ms;
        let clean = enter.watcher.is_none_or(|watcher| watch.clean(watcher, now_ms));
        if clean {
            self.transactions.holds.take(transaction, &enter.slots);
            if let Some(filter) = enter.filter {
                self.transactions.holds.narrow(transaction, filter);
            }
        }
        self.send(from, Message::Locked { transaction, watch_ok: clean });
        if let Some(batch) = enter.batch.filter(|_| clean) {
            self.start_batch(from, transaction, batch, enter.keep_locks);
        }
    }

    /// Starts a batch whose slots are held.
    pub(crate) fn start_batch(
        &mut self,
        from: u16,
        transaction: TransactionId,
        batch: TransactionBatch,
        keep: bool,
    ) {
        let leader = self.routes.peer(from).map(|peer| (peer.member, transaction));
        if leader.is_some_and(|leader| self.transactions.abandoned.contains(&leader)) {
            for BatchOp { request, .. } in &batch.ops {
                self.answer(from, request.ticket, request.caller.proto, |out| out.error(MOVES));
            }
            return;
        }
        if self.transactions.holds.is_growing(transaction) {
            let touched: Vec<SlotSet> =
                batch.ops.iter().map(|piece| touched_by(piece, &batch)).collect();
            touched.iter().for_each(|slots| self.transactions.holds.grow(transaction, slots));
        }
        let since_ns = self.metrics.command_times.since_ns;
        let running =
            Running { from, transaction, batch, next: 0, keep, since_ns, answered_bytes: 0 };
        self.transactions.running.push_back(running);
    }

    /// Runs up to `pieces_max` pieces of all batches; returns how many. A long piece counts as several.
    pub(crate) fn run_batches(&mut self, pieces_max: usize, wire: &mut impl Wire) -> usize {
        let mut pieces = 0;
        while pieces < pieces_max
            && !self.budget.slice_expired()
            && let Some(running) = self.transactions.running.pop_front()
        {
            pieces += self.run_slice(running, pieces_max - pieces, wire);
        }
        pieces
    }

    /// Runs up to `pieces_max` pieces of one batch; returns how many.
    fn run_slice(
        &mut self,
        mut running: Running,
        pieces_max: usize,
        wire: &mut impl Wire,
    ) -> usize {
        let first = running.next;
        let begun = self.transactions.unfinished.contains(&running.transaction);
        self.transactions.stage = match running.batch.aof_shards {
            _ if running.keep => Stage::GoesOn,
            0 if begun => Stage::Ends,
            0 => Stage::Alone,
            _ => Stage::EndsTogether,
        };
        if let Some(piece) = running.batch.ops.get(first) {
            let curious = piece.request.caller.cost_client();
            self.metrics.command_times.begin_run(running.since_ns, curious);
        }
        self.transactions.part = Some((running.transaction, running.keep));
        let mut pieces = 0;
        while running.next < running.batch.ops.len() && !self.budget.slice_expired() {
            if running.next > first && self.budget.output_exhausted() {
                break;
            }
            if self.reads_long_values(&running.batch, running.next) {
                running.batch.split_values(running.next);
            }
            let weight = weight_of(&running.batch, running.next);
            if pieces + weight > pieces_max {
                pieces = pieces_max;
                break;
            }
            if weight == 1 && (running.next - first).is_multiple_of(PIECES_PREFETCHED) {
                self.prefetch_pieces(&running.batch, running.next);
            }
            let BatchOp { request, kind: deed } = &mut running.batch.ops[running.next];
            let args = running.batch.args.get(request.args);
            let has_room = match deed {
                OpKind::Put(item) => self.has_room(item.value_len()),
                OpKind::Run | OpKind::Fetch | OpKind::Remove => self.has_room_for(args),
                OpKind::CheckPrimary(_) => true,
            };
            if !has_room {
                break;
            }
            (running.next, pieces) = (running.next + 1, pieces + weight);
            let (request, deed) = (*request, std::mem::replace(deed, OpKind::Run));
            if let OpKind::CheckPrimary(epochs) = &deed {
                self.check_primary(running.from, &request, epochs);
                continue;
            }
            if !matches!(deed, OpKind::Run) {
                self.carry(running.from, &request, args, deed);
                self.budget.check_time(wire.now_ns());
                continue;
            }
            let Ok((spec, command)) = Spec::of(args).and_then(|it| Ok((it, it.decode(args)?)))
            else {
                self.answer_unknown(running.from, &request);
                continue;
            };
            if running.keep && self.replication.is_enabled() && spec.flags.contains(flags::WRITE) {
                let moment = self.moment_of(&request.caller);
                let undo = &mut self.replication.uncommitted.entry(running.transaction).undo;
                undo.keep(&self.engine, &command, request.caller.db, &moment);
            }
            // The coordinator cannot keep more, so further reads would only cost time and buffers.
            if let Err(over) = self.ctx.result_limit.budget().check(running.answered_bytes)
                && spec.flags.contains(flags::READONLY)
            {
                // The ticket names the transaction as its coordinator knows it, which differs on another node.
                let Some((transaction, parts)) = request.ticket.parts() else { continue };
                for ticket in parts.map(|part| Ticket::TransactionPart { transaction, part }) {
                    self.answer(running.from, ticket, request.caller.proto, |out| over.write(out));
                }
                continue;
            }
            let start = self.mail.outbox[usize::from(running.from)].reply_bytes.len();
            self.run_timed(spec, args, Extent::Partial, wire, |shard| {
                shard.run_admitted(running.from, &request, (spec, &command), args, None);
            });
            running.answered_bytes += self.answered_since(running.from, start);
            if matches!(command, Command::Keys { .. } | Command::KeyTree(_)) {
                (self.transactions.stage, self.transactions.part) = (Stage::Alone, None);
                self.wait_for_sweep(running);
                return pieces;
            }
        }
        (self.transactions.stage, self.transactions.part) = (Stage::Alone, None);
        if running.next < running.batch.ops.len() {
            self.transactions.running.push_front(running);
        } else if !running.keep {
            self.leave(running.transaction, running.batch.aof_shards);
        } else if self.aof.is_some() && !begun {
            self.transactions.unfinished.push(running.transaction);
        }
        pieces
    }

    /// The length of the answer that begins at `start` of the parcel to a shard.
    fn answered_since(&self, to: u16, start: usize) -> usize {
        let parcel = &self.mail.outbox[usize::from(to)];
        let len = parcel.reply_bytes.len() - start;
        match parcel.entries.back() {
            Some(BatchEntry::SingleReply { tail: Some(tail), .. })
                if len > 0 && !self.routes.is_local(to) =>
            {
                len + tail.value.len()
            }
            _ => len,
        }
    }

    /// Whether a piece reads several values that are too long for one step.
    fn reads_long_values(&mut self, batch: &TransactionBatch, at: usize) -> bool {
        let Request { ticket, caller, args, .. } = batch.ops[at].request;
        matches!(ticket, Ticket::Values { count: 2.., .. })
            && self.are_long(caller.db, &Keys::plain(batch.args.get(args).slice(1)))
    }

    /// Prefetches for the next pieces. Nearly all have a key behind their name, and a wrong guess does no harm.
    fn prefetch_pieces(&self, batch: &TransactionBatch, first: usize) {
        if first + 1 == batch.ops.len() {
            return;
        }
        let keys = batch.ops[first..].iter().take(PIECES_PREFETCHED).filter_map(|piece| {
            let Request { caller, slot, args, .. } = piece.request;
            Some(self.engine.hasher().key(caller.db, slot, batch.args.get(args).try_get(1)?))
        });
        self.engine.prefetch(keys.collect::<Vec<_>>().iter());
    }

    /// Fetches an item that goes to another key, stores it there, or removes it from its old key.
    fn carry(&mut self, from: u16, request: &Request, args: Args<'_>, deed: OpKind) {
        let caller = request.caller;
        let may_run = match deed {
            _ if !self.replication.is_enabled() => true,
            OpKind::Put(_) | OpKind::Remove => {
                self.may_change_group(group_of(request.slot), Level::One).is_ok()
            }
            _ => self.serves(request.slot),
        };
        if !may_run {
            return self.answer(from, request.ticket, caller.proto, |out| out.error(MOVES));
        }
        let key = self.engine.hasher().key(caller.db, request.slot, args.get(0));
        let moment = self.moment_of(&caller);
        if let Some(spec) = args.try_get(1).and_then(find) {
            if self.replicas_refuse(spec, group_of(request.slot)) {
                return self.answer_error(from, request, spec, data::OUT_OF_MEMORY);
            }
            self.engine.effects_mut().events.begin(spec, None);
        }
        if !matches!(deed, OpKind::Fetch) {
            let put = match deed {
                OpKind::Put(item) => item.put(&mut self.engine, &key, moment.now_ms),
                _ => {
                    self.engine.delete(&key, moment.now_ms);
                    Ok(())
                }
            };
            let parcel = &mut self.mail.outbox[usize::from(from)];
            let start = parcel.reply_bytes.len();
            let mut out = Encoder::new(&mut parcel.reply_bytes, caller.proto);
            match put {
                Ok(()) => out.ok(),
                Err(refused) => data::write_engine_error(&self.engine, &refused, &mut out),
            }
            return self.finish(from, request, None, start, None);
        }
        let Ticket::TransactionPart { transaction, part } = request.ticket else { return };
        let item = ItemTransfer::of(&mut self.engine, &key, &moment);
        self.send(from, Message::Fetched { transaction, part, item });
    }

    /// The node is gone that leads a transaction. If more was to come, what it has changed here is undone. If the node turns out
    /// to live, it hears that the transaction is over.
    pub(crate) fn abandon(&mut self, transaction: TransactionId) {
        if let Some(peer) = self.routes.peer(transaction.shard) {
            let abandoned = &mut self.transactions.abandoned;
            abandoned.push_back((peer.member, transaction));
            if abandoned.len() > ABANDONED_MAX {
                abandoned.pop_front();
            }
        }
        if let Some(unfinished) = self.replication.uncommitted.of(transaction) {
            let mut undo = std::mem::take(&mut unfinished.undo);
            undo.put_back(&mut self.engine, |_| true, self.ctx.now_ms);
            let recorded = &mut self.engine.effects_mut().recorded;
            self.replication.uncommitted.buffer(transaction, recorded);
        }
        self.leave(transaction, 0);
    }

    /// Releases the slots of a transaction and starts the work that waited for them. `shares` is how many
    /// shards the log must have together.
    pub(crate) fn leave(&mut self, transaction: TransactionId, shares: u16) {
        self.transactions.unfinished.retain(|other| *other != transaction);
        self.share_changes(transaction, shares);
        self.pass_on_together(transaction);
        self.transactions.holds.release(transaction);
        self.transactions.holds.forget(
            |work| matches!(work, Work::Enter { enter, .. } if enter.transaction == transaction),
        );
        while let Some((_, work)) = self.transactions.holds.next_ready() {
            match work {
                Work::Enter { from, enter } => self.let_in(from, enter),
                Work::Request { from, request, args } => {
                    let args = args.all();
                    let spec = Spec::of(args).expect("decoded before");
                    let command = spec.decode(args).expect("decoded before");
                    self.run_admitted(from, &request, (spec, &command), args, None);
                }
            }
        }
    }
}

/// For how many short pieces one counts. The longest fills a turn.
fn weight_of(batch: &TransactionBatch, at: usize) -> usize {
    (batch.args.get(batch.ops[at].request.args).len() / 2).clamp(1, OPS_PER_TURN_MAX)
}

/// The slots of a piece.
fn touched_by(piece: &BatchOp, batch: &TransactionBatch) -> SlotSet {
    let command =
        piece.kind.is_command().then(|| Command::decode(batch.args.get(piece.request.args)));
    match command.as_ref().and_then(|command| command.as_ref().ok()).map(Command::route) {
        Some(Route::Keys(keys)) => SlotSet::of(keys),
        Some(Route::AllShards) => SlotSet::All,
        _ => SlotSet::One(piece.request.slot),
    }
}
