//! EXEC of a short transaction whose keys are all on the client's shard.
//!
//! It runs to its end within one step, so it needs no locks, no plan and no messages. This is what redis-py's
//! `pipeline()` sends.

use std::sync::Arc;

use velodrome_data::{self as data, ZeroCopyValue};
use velodrome_metrics::command_times::HEAVY_VALUE_BYTES;
use velodrome_protocol::command::{Spec, flags};
use velodrome_protocol::resp::{Args, Encoder};
use velodrome_transactions::{COMMANDS_PER_ROUND_MAX, Mode};

use crate::request::coordinate::LEFT_OUT;
use crate::session::output::{reply, reply_with_tail};
use crate::session::wire::Wire;
use crate::session::{MultiQueue, Session};
use crate::shard::Shard;

/// A reply up to this length is never left out. It may have the only copy of a popped element.
const KEPT_REPLY_BYTES_MAX: usize = 16 << 10;

/// The memory that the reply to a transaction takes so far.
#[derive(Default)]
struct ReplySize {
    copied_bytes: usize,
    /// The addresses of the large values that are sent from where they are stored, and their bytes.
    values: Vec<usize>,
    values_bytes: usize,
}

impl ReplySize {
    fn add(&mut self, copied_bytes: usize, tail: Option<&ZeroCopyValue>) {
        self.copied_bytes += copied_bytes;
        if let Some(ZeroCopyValue { value, .. }) = tail
            && !self.values.contains(&Arc::as_ptr(value).addr())
        {
            self.values.push(Arc::as_ptr(value).addr());
            self.values_bytes += value.len();
        }
    }
}

impl Shard {
    /// Whether a transaction can run at once, and its reply leave without waiting for replicas or the disk.
    pub(super) fn may_exec_inline(&self, session: &Session, queued: &MultiQueue) -> bool {
        let is_plain = !(queued.has_error || queued.needs_coordinator);
        let is_short = queued.commands.len() <= COMMANDS_PER_ROUND_MAX
            && queued.args.len_bytes() < HEAVY_VALUE_BYTES;
        let is_own = |slot| self.env.routes.core(slot) == self.env.id;
        is_plain
            && is_short
            && !(self.worker.restricted || self.store.replication.is_enabled() || self.store.awaits_log())
            && session.tracking.is_none()
            && queued.slots().all(is_own)
            && session.watching.iter().all(|(shard, slot)| *shard == self.env.id && is_own(*slot))
            && self.is_in_order(session)
            && self.store.engine.effects().transactions.locks.is_idle()
            && !(queued.flags.contains(flags::WRITE) && self.store.is_tight(0))
            && !(self.worker.has_awaited_slots && queued.slots().any(|slot| self.is_awaited_slot(slot)))
            // The user's rights may have changed since the commands were queued.
            && (session.is_unrestricted || queued.requests().all(|it| session.may_run(Spec::lookup_valid(it), it)))
    }

    /// Runs the client's transaction unless a watched key has changed.
    pub(super) fn exec_inline(&mut self, session: &mut Session, wire: &mut impl Wire) {
        let Some(mut queued) = session.queued.take() else { return };
        let (position, mode) =
            (self.env.mail.order.current(), Mode::of(queued.flags.contains(flags::WRITE)));
        let locks = &mut self.store.participants().locks;
        session.watching.iter().for_each(|(_, slot)| locks.record(*slot, Mode::Shared, position));
        queued.slots().for_each(|slot| locks.record(slot, mode, position));
        if self.end_own_watch(session) {
            reply(session, wire, |out| out.array(queued.commands.len()));
            let mut size = ReplySize::default();
            for args in queued.requests() {
                self.run_queued(session, args, &mut size, wire);
            }
            self.store.count_changes(&mut self.env);
        } else {
            reply(session, wire, |out| out.null_array());
        }
        queued.clear();
        self.worker.sessions.spare_queue = Some(queued);
    }

    /// Ends the client's WATCH, whose keys are all here. Returns whether none of them has changed.
    fn end_own_watch(&mut self, session: &mut Session) -> bool {
        if session.watching.is_empty() {
            return true;
        }
        session.watching.clear();
        let watch = &mut self.store.engine.effects_mut().watch;
        let is_clean = watch.clean(session.id, self.env.ctx.now_ms);
        watch.forget(session.id);
        is_clean
    }

    /// Runs one command, and appends its reply if there is memory for that.
    fn run_queued(
        &mut self,
        session: &mut Session,
        args: Args<'_>,
        size: &mut ReplySize,
        wire: &mut impl Wire,
    ) {
        let spec = Spec::lookup_valid(args).expect("it was decoded when it was queued");
        let command = &spec.decode(args).expect("it was decoded when it was queued");
        self.env.metrics.calls.count(spec);
        let weight = self.env.metrics.command_times.weight_of(spec, args, 0);
        let timed = self.begin_timing(weight, wire);
        let (ctx, db) = (self.env.context_of(&session.caller()), session.db);
        let has_memory = self.may_gather(size.copied_bytes, 0, wire)
            && ctx.result_limit.budget().check(size.values_bytes).is_ok();
        let mut executor = self.executor(spec, command, db, &ctx);
        let mut run = |out: &mut Encoder<'_>| {
            let start = out.written_len();
            let tail = executor.run(out, |engine, out| {
                let ran = data::run(engine, command, None, db, &ctx, out);
                ran.expect("a command on keys is answered by the engine")
            });
            size.add(out.written_len() - start, tail.as_ref());
            tail
        };
        let mut has_run = false;
        if has_memory {
            reply_with_tail(session, wire, |out| {
                has_run = true;
                run(out)
            });
        }
        // Also without memory or a connection the command runs, so that the transaction stays whole.
        if !has_run {
            let mut bytes = Vec::new();
            let tail = run(&mut Encoder::new(&mut bytes, session.proto));
            reply(session, wire, |out| match tail {
                None if bytes.len() <= KEPT_REPLY_BYTES_MAX => out.encoded(&bytes),
                _ => out.error(LEFT_OUT),
            });
        }
        if let Some(timed) = timed {
            let client = (&*session.profile.peer, &*session.profile.name);
            self.end_timing(timed, args, client, wire);
        }
    }
}
