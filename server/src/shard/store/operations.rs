//! Runs the operations of transactions against the engine.

use velodrome_commands::{self as commands, ErrorKind, ExecContext, Failure, Operation};
use velodrome_config::Consistency;
use velodrome_engine::{Cursor, Effects, SLOT_COUNT, Stats};
use velodrome_ids::{GroupId, ShardId, Slot, SlotRange};
use velodrome_protocol::command::{Command, Keys, Scan, Spec, flags, traits};
use velodrome_protocol::resp::Encoder;

use crate::cluster::replication::Unavailable;
use crate::limits::{
    OVERDRAFT_BYTES_MIN, OVERDRAFT_SHARE, SWEEP_STEPS_PER_TURN_MAX, UNCOMMITTED_BYTES_MAX,
    VALUE_BYTES_PER_OP_MAX,
};
use crate::mail::batch::{Caller, Request};
use crate::mail::step::{Op, OpResult};
use crate::planted::Bug;
use crate::session::wire::Wire;
use crate::shard::consumers::Engine;
use crate::shard::env::Env;
use crate::shard::exports;
use crate::shard::store::Store;
use crate::shard::store::admission::Intent;
use crate::tracking::Reader;
use crate::transaction::participant::{Participant, TOO_LARGE};
use crate::transaction::sweep::{CURSOR_MASK, Found, Sweep, slots_matching};
use crate::transaction::watch::WatchedKey;

const TOO_MANY_CHANGES: &str = "ERR the transaction was rolled back because its changes exceed \
                                1 GiB on one shard: write less at a time";

pub(crate) const EXCEEDS_REPLICAS: &str = "OOM this writes more than the replicas can store, so nothing was written: write less at a time";

const PRIMARY_CHANGED: &str = "TRYAGAIN Some keys are moving to another node; try again";

const TOO_MANY_KEYS: &str = "ERR KEYS found more than client-memory-max allows: use SCAN";

const TREE_TOO_LARGE: &str =
    "ERR KEYTREE found more than client-memory-max allows: use a smaller COUNT";

/// Why an operation has no result now.
pub(crate) enum Stop {
    Paused,
    /// It goes on once this slot has no uncommitted changes.
    Blocked(Slot),
    /// Its reply follows under its ticket.
    Deferred,
    Unavailable(Unavailable),
    Evicted,
    Failed(Failure),
}

/// What an operation of a transaction may change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Writes {
    Nothing,
    /// One key, which it removes first if that has expired.
    OneKey,
    /// Any keys. After a failure, it can be repeated.
    Repeatably,
    /// Several keys, with about this many bytes. After a failure it may be half done.
    Once {
        bytes: u64,
    },
}

/// Whether an operation has failed for lack of memory.
pub(crate) fn lacks_memory<T>(result: &Result<T, Failure>) -> bool {
    result.as_ref().is_err_and(|it| ErrorKind::of(it.as_bytes()).is_out_of_memory())
}

impl Store {
    fn overdraft_bytes_max(&self) -> u64 {
        (self.engine.limits().memory_bytes_max / OVERDRAFT_SHARE).max(OVERDRAFT_BYTES_MIN)
    }

    /// The error if a transaction has grown beyond what it may.
    pub(crate) fn excess_of(&self, participant: &Participant) -> Option<&'static str> {
        if participant.has_lacked_memory || participant.overdraft_bytes > self.overdraft_bytes_max()
        {
            return Some(TOO_LARGE);
        } else if self.exceeds_replicas(participant.journal().added_bytes) {
            return Some(EXCEEDS_REPLICAS);
        }
        (participant.journal().entries_bytes() > UNCOMMITTED_BYTES_MAX).then_some(TOO_MANY_CHANGES)
    }

    /// Checks that a part of a multi-key command may run, saves what it may change, and registers who
    /// observes it.
    pub(crate) fn admit_operation(
        &mut self,
        env: &mut Env,
        participant: &mut Participant,
        op: &Op,
        operation: &Operation<'_>,
        minds_eviction: bool,
    ) -> Result<(), Stop> {
        let Operation { db, key, .. } = operation;
        let caller = op.request.caller;
        if !self.has_room(env, operation.stored_len()) {
            return Err(Stop::Paused);
        }
        let journal = participant.journal();
        if minds_eviction
            && journal.has_evictions()
            && journal.was_evicted(self.engine.effects().databases.physical_db(*db), key)
        {
            return Err(Stop::Evicted);
        }
        if self.replication.is_enabled() {
            self.participants().activate(participant);
            let intent =
                if operation.writes() { Intent::write_of(op.spec) } else { Intent::ConfirmedRead };
            let admitted = self.admit(env, &caller, op.request.slot, intent);
            self.participants().deactivate(participant);
            admitted.map_err(Stop::Unavailable)?;
            self.note_reads(env, &op.request.caller, &[op.request.slot], &mut participant.doubtful);
        }
        if let Some(slot) = operation.slot.filter(|_| operation.writes()) {
            participant.undo.save_new(&self.engine, &self.engine.hasher().key(*db, slot, key));
        } else if operation.writes() {
            participant.undo.save_key(&self.engine, *db, key);
            let now_ms = participant.now_ms.unwrap_or(env.ctx.now_ms);
            exports::save_key(&mut self.engine, *db, key, &ExecContext { now_ms, ..env.ctx });
        }
        if let Some(spec) = op.spec.filter(|_| self.is_observed(&caller)) {
            self.participants().activate(participant);
            self.observe(env, op.client_shard, &caller, spec, None, [&key[..]].into_iter());
            self.participants().deactivate(participant);
        }
        Ok(())
    }

    /// Runs an operation with its effects going to its transaction's journal. The transaction was
    /// admitted, so it may exceed the memory limit.
    pub(crate) fn run_journaled<R>(
        &mut self,
        env: &mut Env,
        participant: &mut Participant,
        writes: Writes,
        mut run: impl FnMut(&mut Engine) -> R,
        lacks_memory: impl Fn(&R) -> bool,
    ) -> R {
        let groups_before = participant.journal().changed_groups();
        participant.journal_mut().may_expire = writes == Writes::OneKey;
        self.participants().activate(participant);
        let may_overdraw = writes != Writes::Nothing
            && !Bug::NoOverdraft.is_planted()
            // Only a transaction that cannot be rolled back gets this far.
            && participant.overdraft_bytes <= self.overdraft_bytes_max() + UNCOMMITTED_BYTES_MAX as u64;
        let skips_limit = may_overdraw
            && (self.engine.is_full()
                || matches!(writes, Writes::Once { bytes } if self.is_tight(None, bytes)));
        let within_limit = (!skips_limit).then(|| self.engine.withhold_lookups(&mut run));
        let (result, lookups) = match within_limit {
            Some(ran) if !(may_overdraw && lacks_memory(&ran.0)) => ran,
            _ => {
                let before = self.engine.accounted_bytes();
                let ran = self.engine.without_memory_limit(|engine| engine.withhold_lookups(run));
                participant.overdraft_bytes += self.engine.accounted_bytes().saturating_sub(before);
                participant.has_lacked_memory |= lacks_memory(&ran.0);
                ran
            }
        };
        participant.lookups = participant.lookups + lookups;
        self.participants().deactivate(participant);
        if !participant.journal().reversals.is_empty() {
            let reversals = std::mem::take(&mut participant.journal_mut().reversals);
            reversals.into_iter().for_each(|reversal| participant.undo.record(reversal));
        }
        self.engine.effects_mut().readers.set_writer(None);
        // A replica must not be sent items that may be rolled back.
        for group in participant.journal().changed_groups().without(groups_before).iter() {
            self.step(env, group, |replica, _, _| replica.hold_back(true));
        }
        result
    }

    /// Whether the values of these keys are too long for one operation.
    pub(crate) fn are_long(&mut self, db: u8, keys: &Keys<'_>, now_ms: u64) -> bool {
        let Stats { live_bytes, items, .. } = self.engine.stats();
        let usual_bytes = (live_bytes / items.max(1)) as usize * keys.len();
        (commands::has_long_values(&self.engine) || usual_bytes > VALUE_BYTES_PER_OP_MAX)
            && commands::value_lengths(&mut self.engine, keys, db, now_ms).1
                > VALUE_BYTES_PER_OP_MAX
    }

    /// Continues a sweep for a part of the time slice. Returns whether it has written its reply.
    pub(crate) fn sweep(
        &mut self,
        env: &mut Env,
        sweep: &mut Sweep,
        db: u8,
        now_ms: u64,
        out: &mut Encoder<'_>,
        wire: &impl Wire,
    ) -> bool {
        for _ in 0..SWEEP_STEPS_PER_TURN_MAX {
            let next = sweep.step(&mut self.engine, (db, env.routes.slots(db)), now_ms);
            let is_too_much =
                !env.client_budget.allows_sweep(sweep.bytes.set(sweep.found.held_bytes()));
            match (&sweep.found, next) {
                (Found::Tree(_), _) if is_too_much => out.error(TREE_TOO_LARGE),
                _ if is_too_much => out.error(TOO_MANY_KEYS),
                (found, None) => found.answer(now_ms, out),
                (_, Some(next)) => {
                    sweep.cursor = next;
                    env.budget.check_time(wire.now_ns());
                    if env.budget.slice_expired() {
                        break;
                    }
                    continue;
                }
            }
            return true;
        }
        false
    }

    /// Starts to watch a key for a client; false if there is no memory for that.
    pub(crate) fn start_watching(
        &mut self,
        env: &Env,
        caller: &Caller,
        bytes: &[u8],
        now_ms: u64,
    ) -> bool {
        let key = commands::hash_key(&self.engine, caller.db, bytes);
        let found = self.engine.peek(&key, now_ms).map(|item| item.expires_at_ms);
        let watch = &mut self.engine.effects_mut().watch;
        let bytes_max = env.client_budget.table_bytes_max(watch.memory_bytes());
        let watched = WatchedKey { db: caller.db, slot: key.slot, key: bytes };
        watch.watch(caller.client, watched, found, bytes_max)
    }

    /// Writes a page of this shard's keys. It ends at the first slot of another shard, and its
    /// cursor means the same everywhere. Returns the slots that it has read.
    pub(crate) fn scan(
        &mut self,
        env: &Env,
        caller: &Caller,
        scan: &Scan<'_>,
        ctx: &ExecContext,
        out: &mut Encoder<'_>,
    ) -> SlotRange {
        let cursor = Cursor(scan.cursor & CURSOR_MASK);
        let end = env.routes.end_of_run(cursor.slot().min(SLOT_COUNT - 1));
        let slots = slots_matching(scan.pattern, env.routes.slots(caller.db));
        let from = cursor.max(Cursor::at(slots.start));
        let mut page = commands::Page::default();
        let next = page.scan(&mut self.engine, scan, (from, end.min(slots.end)), caller.db, ctx);
        let next = next.unwrap_or(Cursor::at(end));
        page.write(if next.slot() < SLOT_COUNT { next.0 } else { 0 }, scan.slot.is_some(), out);
        SlotRange::new(
            Slot::from_index(from.slot().min(end)),
            Slot::from_index(end.min(next.slot() + 1)),
        )
    }

    /// Answers whether this shard is the primary of exactly these groups, in these epochs.
    pub(crate) fn check_primary(
        &mut self,
        env: &mut Env,
        from: ShardId,
        request: &Request,
        epochs: &[(GroupId, u32)],
    ) -> Result<OpResult, Stop> {
        if !self.replication.primary_epochs().eq(epochs.iter().copied())
            || epochs.iter().any(|(group, _)| self.ledger().has_doubt(*group))
            || env.is_cut_off()
        {
            return Err(Stop::Failed(PRIMARY_CHANGED.into()));
        }
        let replies = &mut env.mail.outbox[from].reply_bytes;
        let start = replies.len();
        Encoder::new(replies, request.caller.proto).ok();
        // A flush that finds nothing must still wait for an earlier one that too few replicas have.
        let groups = epochs.iter().map(|(group, _)| *group);
        let needs_all = request.caller.consistency == Some(Consistency::All);
        let asks_replicas = request.caller.consistency != Some(Consistency::One);
        let doubtful = |it: &Self, env: &Env| {
            let is_settled =
                |group: GroupId| group.slots().iter().all(|slot| it.is_settled(env, slot));
            groups.filter(|group| asks_replicas && (needs_all || !is_settled(*group))).collect()
        };
        let prerequisites = self.replicate_request(env, &request.caller, doubtful);
        self.reply_after(env, &prerequisites, from, request, start, None);
        Err(Stop::Deferred)
    }

    /// Prepares the consumers of effects for a command, and tracks the keys that it reads.
    #[inline]
    pub(crate) fn observe<'a>(
        &mut self,
        env: &Env,
        client_shard: ShardId,
        caller: &Caller,
        spec: &'static Spec,
        command: Option<&Command<'_>>,
        keys: impl Iterator<Item = &'a [u8]> + Clone,
    ) {
        let reader = Reader { shard: client_shard, client: caller.client };
        if caller.tracks && spec.flags.contains(flags::READONLY) {
            let max = env.reader_limits(self.id);
            keys.clone().for_each(|key| self.engine.effects_mut().track_read(key, reader, max));
        }
        let effects = self.engine.effects_mut();
        if effects.events.classes.concerns_commands() {
            effects.events.begin(spec, command);
        }
        effects.readers.set_writer(caller.no_loop.then_some(reader));
        if effects.events.classes.is_enabled() && effects.events.needs_tags_before() {
            self.observe_types(env, caller.db, (spec, command), keys);
        }
    }

    /// Looks up the keys for the notifications `keymiss`, `new`, `overwritten` and `type_changed`.
    #[cold]
    fn observe_types<'a>(
        &mut self,
        env: &Env,
        db: u8,
        (spec, command): (&Spec, Option<&Command<'_>>),
        keys: impl Iterator<Item = &'a [u8]>,
    ) {
        let reads = spec.flags.contains(flags::READONLY) || spec.has(traits::NOTIFIES_MISS);
        for key in keys {
            let hashed = commands::hash_key(&self.engine, db, key);
            let tag = self.engine.peek(&hashed, env.ctx.now_ms).map(|item| item.tag);
            // These write their destination in another database.
            if !matches!(command, Some(Command::Move { .. } | Command::Copy { db: Some(_), .. })) {
                self.engine.effects_mut().events.add_tag_before(key, tag);
            }
            if reads && tag.is_none() {
                self.engine.effects_mut().notify(db, "keymiss", key);
            }
        }
    }
}
