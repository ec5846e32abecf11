//! Splits `MGET`, `MSET`, `DEL`, `EXISTS` or a short `EXEC` into one *part* for each shard of its keys,
//! if their stores cannot be borrowed. `part.rs` runs a part, and `join.rs` joins the results.
//!
//! All parts leave in one send, the shard's own too, so they have adjacent positions. Every shard runs
//! its batches in the order of positions, which makes the command atomic without a coordinator.
//!
//! | | a read | a write |
//! |---|---|---|
//! | a part that cannot run at once | is refused, and a coordinator repeats the whole read | queues for its slots |
//! | the connection's next request | waits for the reply | may follow at once |
//! | one clock | the read is repeated if a key expires between the parts | a part that depends on the time waits for that of the others |
//! | where | also in a cluster, if this node has all keys | only on a standalone node |
//!
//! The append-only log and a snapshot must get a write whole. On a node with files, its parts therefore
//! keep their locks until the client's shard has reserved one entry for all.
//!
//! A read whose keys on this shard suggest a long reply keeps the coordinator, which reserves the
//! memory for it (`shard/results.rs`).
//!
//! A part of a write cannot fail, because the others may have run. So all that could make it fail is
//! checked here, and keeps the coordinator.

use velodrome_acl::permission::Context;
use velodrome_atomics::ShardSet;
use velodrome_commands::{self as commands, PairLimits};
use velodrome_ids::ShardId;
use velodrome_metrics::command_times::HEAVY_VALUE_BYTES;
use velodrome_protocol::command::{Command, Keys, Route, Spec, flags};
use velodrome_transactions::{Call, Mode};

use crate::limits::{LARGE_RESULT_BYTES, TRANSACTION_CORK_US_MAX};
use crate::mail::part::{PartId, PartKind, PartMessage, PartRequest, end_command, put_argument};
use crate::planted::Bug;
use crate::request::record::Outcome;
use crate::session::wire::Wire;
use crate::session::{MultiQueue, ReplyMode, Session};
use crate::shard::Shard;
use crate::transaction::coordinator::Host;
use crate::transaction::job::mode_of;
use crate::transaction::parts::{Answers, Join, JoinBuffers, SentPart, Shape};

impl Shard {
    /// Sends the parts of a command on the keys of several shards. `None` if it needs a coordinator.
    #[inline(never)]
    pub(super) fn scatter_keys(
        &mut self,
        session: &mut Session,
        call: &Call<'_>,
        wire: &mut impl Wire,
    ) -> Option<Outcome> {
        let Call { spec, ref command, args, .. } = *call;
        let (shape, keys) = self.shape_of(call)?;
        let (routes, db) = (&self.env.routes, session.db());
        let mut buffers = self.parts.take_buffers();
        let shards = keys.iter().map(|(key, _)| Some(routes.shard_of_key(db, key)));
        if !(self.may_scatter(session, mode_of(spec), args.total_len_max())
            && self.deal(shards, mode_of(spec), &mut buffers))
        {
            self.parts.keep_buffers(buffers);
            return None;
        }
        if commands::returns_data(spec, command) {
            if self.reply_len(self.env.id, db, spec, command) >= LARGE_RESULT_BYTES {
                self.parts.keep_buffers(buffers);
                return None;
            }
            if self.results.checks_transactions()
                && self.parks_read(session, (spec, command), true, wire)
            {
                self.parts.keep_buffers(buffers);
                return Some(Outcome::Ran);
            }
            self.reserve_for_other_shards(session);
        }
        let outbox = &mut self.env.mail.outbox;
        for part in &buffers.parts {
            put_argument(&mut outbox[part.shard].reply_bytes, args.get(0));
        }
        for ((key, value), index) in keys.iter().zip(&buffers.order) {
            let out = &mut outbox[buffers.parts[usize::from(*index)].shard].reply_bytes;
            put_argument(out, key);
            value.into_iter().for_each(|value| put_argument(out, value));
        }
        buffers.parts.iter().for_each(|part| end_command(&mut outbox[part.shard].reply_bytes));
        let range = buffers.commands.args.push_received(args);
        buffers.commands.add(spec, range);
        let weight = self.env.metrics.command_times.weight_of(spec, args, 0);
        self.send_parts(session, (spec, shape, weight), buffers);
        Some(Outcome::Pending)
    }

    /// The keys of a command that does the same to each, unless it is long or may fail half way.
    fn shape_of<'a>(&self, call: &Call<'a>) -> Option<(Shape, Keys<'a>)> {
        match call.command {
            _ if call.args.total_len_max() >= HEAVY_VALUE_BYTES => None,
            Command::MGet { keys } => Some((Shape::Values, keys)),
            Command::Del { keys } | Command::Exists { keys } | Command::Touch { keys } => {
                Some((Shape::Sum, keys))
            }
            Command::MSet { pairs } if PairLimits::of(self.store.engine()).check(pairs).is_ok() => {
                Some((Shape::Status, pairs))
            }
            _ => None,
        }
    }

    /// Sends the parts of an `EXEC` that is short and needs only its own slots, and empties `queued`.
    /// Returns false if it needs a coordinator.
    #[inline(never)]
    pub(super) fn scatter_exec(
        &mut self,
        session: &mut Session,
        call: &Call<'_>,
        queued: &mut MultiQueue,
        wire: &mut impl Wire,
    ) -> bool {
        let (mode, db) = (Mode::of(queued.flags.contains(flags::WRITE)), session.db());
        if !session.watching().is_empty()
            || mode == Mode::Exclusive && (queued.may_be_long || queued.may_amplify)
            || !self.may_scatter(session, mode, queued.args.len_bytes())
            || !self.is_permitted(session, queued)
            || mode == Mode::Shared
                && self.exec_reply_len(self.env.id, db, queued.calls()) >= LARGE_RESULT_BYTES
        {
            return false;
        }
        let (mut buffers, mut returns_data) = (self.parts.take_buffers(), false);
        let shards = queued.calls().map(|(spec, args)| {
            let command = spec.decode(args).ok().filter(|it| it.block_ms().is_none())?;
            returns_data |= commands::returns_data(spec, &command);
            match command.route() {
                Route::Key(key) => Some(self.env.routes.shard_of_key(db, key)),
                Route::Keys(keys) => self.only_shard_of(db, keys),
                _ => None,
            }
        });
        if !self.deal(shards, mode, &mut buffers) {
            self.parts.keep_buffers(buffers);
            return false;
        }
        if returns_data {
            self.reserve_for_other_shards(session);
        }
        for ((spec, args), index) in queued.calls().zip(&buffers.order) {
            let out =
                &mut self.env.mail.outbox[buffers.parts[usize::from(*index)].shard].reply_bytes;
            args.iter().for_each(|arg| put_argument(out, arg));
            end_command(out);
            buffers.weights.push(self.env.metrics.command_times.weight_of(spec, args, 0));
        }
        std::mem::swap(queued, &mut buffers.commands);
        let weight = self.env.metrics.command_times.weight_of(call.spec, call.args, 0);
        self.send_parts(session, (call.spec, Shape::Exec, weight), buffers);
        // The replies to `MULTI` and to the queued commands leave together with its own.
        wire.cork(session.conn(), Some(TRANSACTION_CORK_US_MAX));
        true
    }

    /// Whether the client's user may still run all queued commands.
    fn is_permitted(&self, session: &mut Session, queued: &MultiQueue) -> bool {
        let db = session.db();
        session.client(self.env.id).restricted_user().is_none_or(|user| {
            queued.calls().all(|(spec, args)| user.authorize(spec, args, db, Context::Exec).is_ok())
        })
    }

    /// Whether the client and the node allow parts for a command with about `len` bytes of arguments.
    fn may_scatter(&self, session: &Session, mode: Mode, len: usize) -> bool {
        let (env, caller) = (&self.env, session.caller());
        // Only a coordinator puts the notifications of several shards in the order of the keys.
        let is_observed = self.store.is_observed(&caller) || session.tracking().is_some();
        let is_possible = match mode {
            // A repeated read is a new request, which a failover must not put behind earlier ones.
            Mode::Shared => {
                session.options().reply_mode == ReplyMode::On
                    && caller.consistency.is_none()
                    && (session.replies().is_empty() || !env.routes.is_clustered())
            }
            Mode::Exclusive => {
                !(env.routes.is_clustered() || self.store.is_replicated())
                    && !self.store.is_tight(Some(caller.db), len as u64)
            }
        };
        is_possible
            && env.allowed_routes.direct
            && env.node_state.shard_count() > 1
            && !(self.restricted || is_observed || caller.reports_cost)
    }

    /// Gives each key or command to the part for its shard. Returns false if one has no such shard.
    #[inline]
    fn deal(
        &self,
        shards: impl Iterator<Item = Option<ShardId>>,
        mode: Mode,
        JoinBuffers { parts, order, .. }: &mut JoinBuffers,
    ) -> bool {
        let may_be_full = mode == Mode::Exclusive && self.store.can_reject_writes();
        let mut indexes = [None; ShardSet::CAPACITY];
        for shard in shards {
            let Some(shard) = shard.filter(|it| self.env.routes.is_local(*it)) else {
                return false;
            };
            order.push(*indexes[shard.index()].get_or_insert_with(|| {
                parts.push(SentPart { shard, start: None });
                (parts.len() - 1) as u8
            }));
        }
        !(parts.is_empty()
            || may_be_full && parts.iter().any(|it| self.worker.host().is_full(it.shard)))
    }

    /// Sends the parts, whose commands are the last bytes of their batches, and reserves the reply.
    fn send_parts(
        &mut self,
        session: &mut Session,
        (spec, shape, weight): (&'static Spec, Shape, u32),
        buffers: JoinBuffers,
    ) {
        let (id, caller, count) = (self.env.id, session.caller(), buffers.parts.len());
        let writes = buffers.commands.flags.contains(flags::WRITE);
        let is_timed = weight > 0 || buffers.weights.iter().any(|weight| *weight > 0);
        let kind = match count {
            _ if !writes => PartKind::Read,
            1 => PartKind::SoleWrite,
            _ if self.env.log.has_files() && !Bug::LoggedParts.is_planted() => {
                PartKind::LoggedWrite
            }
            _ => PartKind::Write,
        };
        let join = self.parts.insert(Join {
            spec,
            shape,
            kind,
            client: session.client(id).clone(),
            conn: session.conn(),
            reply_index: session.reserve_reply(id, false),
            caller,
            since_ns: self.env.metrics.command_times.since_ns,
            weight,
            answers: Answers { missing: count, ..Answers::default() },
            buffers,
        });
        let mail = &mut self.env.mail;
        for (index, part) in (0..=u8::MAX).zip(&self.parts.join(join).buffers.parts) {
            let (id, offset) = (PartId { join, index }, mail.order.next_offset());
            let request = PartRequest { id, offset, caller, kind, is_timed };
            mail.outbox[part.shard].push_part(PartMessage::Run(request));
        }
        mail.outstanding += count;
        session.pipeline_mut().last_send = mail.order.outgoing();
        self.env.metrics.runs_elsewhere = true;
        self.env.metrics.cross_shard_commands += 1;
        self.env.budget.record_forwarded();
        let may_follow = writes || Bug::PipelinedParts.is_planted();
        if !(may_follow && self.may_run_ahead(session)) && session.drain() {
            session.pipeline_mut().ran_transaction = true;
        }
    }
}
