//! The coordinator of commands on several shards.
//!
//! Such a command is a plan of pieces on single slots or whole shards. The shards are entered in
//! ascending order, and the answers are combined when all have arrived. Every command that starts
//! also ends, with exactly one reply.

use std::ops::Range;
use std::sync::Arc;

use velodrome_data::{self as data, CommandEffects as _, Event, ItemTransfer, ZeroCopyValue};
use velodrome_protocol::command::{
    ClientCommand, Command, Keys, MemcachedCommand, ScriptCommand, flags,
};
use velodrome_protocol::memcached::ReplyFormat;
use velodrome_protocol::resp::{Args, Encoded, Encoder, Proto, Reply};

use crate::admin;
use crate::admin::After;
use crate::limits::KEYS_PER_OP_MAX;
use crate::mail::batch::{
    BatchOp, Caller, LockRequest, Message, Scope, SlotSet, TransactionBatch, TransactionId,
};
use crate::mail::key_filter::KeyFilter;
use crate::request::batches::CROWDED;
use crate::session::output::flush_replies;
use crate::session::replies::ReadyReply;
use crate::session::wire::Wire;
use crate::session::{ReplyMode, Session};
use crate::shard::Shard;
use crate::transaction::combine::{Combine, Step, combine, encoded};
use crate::transaction::exec::Exec;
use crate::transaction::gather::{Gather, Member, Phase, Scattered};
use crate::transaction::planner::{Planner, Then};

pub(super) const LEFT_OUT: &str = "ERR the reply was dropped because client buffers exceed \
                        client-memory-max: request less at a time";

/// The answer to commands that must be atomic.
pub(crate) const SPREAD: &str = "CROSSSLOT The keys of this command are on several nodes: give them \
                                 the same {hash tag}";

impl Shard {
    /// Starts a command on several shards. Its session runs nothing else until the reply.
    pub(crate) fn start(&mut self, session: &mut Session, id: TransactionId, work: Scattered) {
        let place = session.replies.reserve(session.reply_mode != ReplyMode::On, self.id, false);
        self.start_at(session, id, work, place);
    }

    /// The same with a place that its reply has already.
    pub(super) fn start_at(
        &mut self,
        session: &mut Session,
        id: TransactionId,
        work: Scattered,
        place: u32,
    ) {
        (session.in_multi_shard_command, session.last_was_multi_shard) = (true, true);
        let work = self
            .refusal_of_work(&work)
            .map_or(work, |text| Scattered::known(encoded(session.proto, |out| out.error(&text))));
        self.metrics.cross_shard_commands +=
            u64::from(work.members.iter().any(|member| member.shard != self.id));
        let mut gather = Gather::new(id, session.conn, place, session.proto, work);
        let writes = match &gather.work.exec {
            Some(exec) => exec.queued.flags.contains(flags::WRITE),
            None => session.last_command.is_some_and(|spec| spec.flags.contains(flags::WRITE)),
        };
        gather.shares = self.shares_for(writes, &gather.work);
        self.start_gather(gather);
    }

    /// The error for a command or transaction that one of its nodes is too old for.
    pub(super) fn refusal_of_work(&self, work: &Scattered) -> Option<String> {
        let mut remote = work.members.iter().filter(|member| !self.routes.is_local(member.shard));
        remote.find_map(|member| {
            let mut queued = work.exec.iter().flat_map(|exec| exec.queued.requests());
            self.refusal_of_batch(member)
                .or_else(|| queued.find_map(|args| self.refusal_by_release(member.shard, args)))
        })
    }

    fn refusal_of_batch(&self, Member { shard, batch, .. }: &Member) -> Option<String> {
        if self.routes.is_local(*shard) {
            return None;
        }
        let mut commands = batch.ops.iter().filter(|piece| piece.kind.is_command());
        commands.find_map(|it| self.refusal_by_release(*shard, batch.args.get(it.request.args)))
    }

    /// Starts a command on several shards, whoever gets its reply.
    pub(super) fn start_gather(&mut self, gather: Gather) {
        let (id, loose) = (gather.id, gather.work.loose);
        let is_empty = loose && gather.work.part_count == 0;
        self.transactions.gathers.put(gather);
        if is_empty {
            self.transactions.rounds_over.push_back(id);
        } else if loose {
            self.run_members(id);
        } else {
            self.enter_next(id);
        }
    }

    /// How many shards the log must have together, so that a crash does not leave a part of the command.
    pub(super) fn shares_for(&self, writes: bool, work: &Scattered) -> u16 {
        let several = self.aof.is_some() && writes && !work.loose && work.members.len() > 1;
        if several { work.members.len() as u16 } else { 0 }
    }

    /// Asks the next shard for its slots. Continues at once if there is no shard to ask.
    fn enter_next(&mut self, id: TransactionId) {
        let Some(gather) = self.transactions.gathers.get(id) else { return };
        let Phase::Entering { at } = gather.phase else { return };
        let last = at + 1 == gather.work.members.len();
        let keep = gather.goes_on();
        let (watcher, shares) = (gather.work.watcher, gather.shares);
        let Some(member) = gather.work.members.get_mut(at) else {
            return self.transactions.rounds_over.push_back(id);
        };
        // If another round follows, all shards must be entered before any runs its batch. If there is nothing to
        // run, `end` lets all of them leave.
        let runs = last && !keep && gather.work.part_count > 0;
        let batch = runs
            .then(|| TransactionBatch { aof_shards: shares, ..std::mem::take(&mut member.batch) });
        let slots = member.slots.clone();
        let shard = member.shard;
        let filter = gather.work.filter.clone();
        let enter =
            LockRequest { transaction: id, slots, watcher, batch, keep_locks: keep, filter };
        self.send(shard, Message::Lock(enter));
    }

    /// A shard has granted the slots, or found that a watched key has changed.
    pub(crate) fn entered(&mut self, id: TransactionId, clean: bool, wire: &mut impl Wire) {
        let Some(gather) = self.transactions.gathers.get(id) else { return };
        let Phase::Entering { at } = gather.phase else { return };
        if !clean {
            return self.give_up(id, at, |out| out.null_array(), wire);
        }
        if at + 1 < gather.work.members.len() {
            gather.phase = Phase::Entering { at: at + 1 };
            return self.enter_next(id);
        }
        gather.phase = Phase::Running;
        if gather.work.part_count == 0 {
            return self.transactions.rounds_over.push_back(id);
        }
        self.run_members(id);
    }

    /// The shard that was asked last has too much waiting work.
    pub(crate) fn crowded(&mut self, id: TransactionId, wire: &mut impl Wire) {
        let Some(gather) = self.transactions.gathers.get(id) else { return };
        let Phase::Entering { at } = gather.phase else { return };
        self.give_up(id, at, |out| out.error(CROWDED), wire);
    }

    /// Leaves the shards entered so far and answers. Nothing has run.
    fn give_up(
        &mut self,
        id: TransactionId,
        entered: usize,
        write: impl FnOnce(&mut Encoder<'_>),
        wire: &mut impl Wire,
    ) {
        let Some(mut gather) = self.transactions.gathers.lend(id) else { return };
        for member in &gather.work.members[..entered] {
            self.send(member.shard, Message::Unlock { transaction: id, aof_shards: 0 });
        }
        (gather.keeps, gather.work.exec, gather.reply) = (false, None, ReadyReply::default());
        gather.work.then = None;
        write(&mut Encoder::new(&mut gather.reply.bytes, gather.proto));
        self.end(gather, wire);
    }

    /// Tells every shard to run the batch that it has not run yet.
    pub(super) fn run_members(&mut self, id: TransactionId) {
        let Some(gather) = self.transactions.gathers.get(id) else { return };
        gather.phase = Phase::Running;
        let keep = gather.goes_on();
        gather.keeps = keep;
        let shares = gather.shares;
        let batches: Vec<(u16, TransactionBatch)> = gather
            .work
            .members
            .iter_mut()
            .map(|member| {
                (
                    member.shard,
                    TransactionBatch { aof_shards: shares, ..std::mem::take(&mut member.batch) },
                )
            })
            .collect();
        let loose = gather.work.loose;
        let last = batches.len().saturating_sub(1);
        for (at, (shard, batch)) in batches.into_iter().enumerate() {
            // The last shard got its batch with the request to enter.
            if loose || keep || at != last {
                self.send(shard, Message::Run { transaction: id, batch, keep_locks: keep });
            }
        }
    }

    /// The answer of a part has arrived, or one for several.
    pub(crate) fn parts_came(
        &mut self,
        id: TransactionId,
        parts: Range<u32>,
        bytes: &[u8],
        tail: Option<ZeroCopyValue>,
        wire: &mut impl Wire,
    ) {
        let gather = self.transactions.gathers.get(id).filter(|gather| gather.awaits(parts.start));
        let Some(gather) = gather else { return };
        let held = gather.held_bytes();
        let fits =
            tail.as_ref().is_none_or(|tail| gather.keep_value(tail, self.ctx.result_limit).is_ok());
        let complete = if fits && self.may_gather(held, bytes.len(), wire) {
            self.transactions.gathers.fill(id, parts, bytes, tail)
        } else {
            self.leave_out(id, parts)
        };
        if complete {
            self.round_over(id, wire);
        }
    }

    /// There is no memory for the answer of these parts, so each gets an error.
    #[cold]
    fn leave_out(&mut self, id: TransactionId, parts: Range<u32>) -> bool {
        let Some(gather) = self.transactions.gathers.get(id) else { return false };
        gather.left_out = true;
        let error = encoded(gather.proto, |out| out.error(LEFT_OUT));
        let mut complete = false;
        for part in parts {
            complete = self.transactions.gathers.fill(id, part..part + 1, &error, None);
        }
        complete
    }

    /// A part has fetched an item, or found none.
    pub(crate) fn fetched(
        &mut self,
        id: TransactionId,
        part: u32,
        item: Option<ItemTransfer>,
        wire: &mut impl Wire,
    ) {
        let Some(gather) = self.transactions.gathers.get(id) else { return };
        let mut answer = Vec::new();
        match gather.keep(item.as_ref().map_or(0, ItemTransfer::copied_len), self.ctx.result_limit)
        {
            Ok(()) => gather.fetched.extend(item.map(|item| (part, item))),
            Err(over) => over.write(&mut Encoder::new(&mut answer, gather.proto)),
        }
        self.parts_came(id, part..part.saturating_add(1), &answer, None, wire);
    }

    /// Continues commands whose current round needed no other shard, as far as this turn's time
    /// allows.
    pub(crate) fn go_on(&mut self, wire: &mut impl Wire) {
        while !self.budget.slice_expired()
            && let Some(id) = self.transactions.rounds_over.pop_front()
        {
            self.round_over(id, wire);
            self.budget.check_time(wire.now_ns());
        }
    }

    /// All answers of a round have arrived: starts the next round or ends the command.
    fn round_over(&mut self, id: TransactionId, wire: &mut impl Wire) {
        let Some(mut gather) = self.transactions.gathers.lend(id) else { return };
        if gather.work.scanning.is_some() {
            return self.scan_round_over(gather, wire);
        }
        if let Some(keyspace_command) = gather.work.keyspace_command.take()
            && gather.error().is_some()
        {
            return self.keyspace_command_failed(gather, *keyspace_command, wire);
        }
        let mut next = match gather.work.then.take() {
            Some(Then::Evaluate(wanted)) => {
                gather.work.evaluation = self.begin_wanted(*wanted, &mut gather);
                None
            }
            Some(then) => {
                let start = gather.reply.bytes.len();
                let next = self.after(then, &mut gather);
                if next.is_none() {
                    self.count_queued(&mut gather, start);
                }
                next
            }
            None => {
                if gather.closes
                    && let Some(error) = gather.error().map(<[u8]>::to_vec)
                {
                    gather.reply = ReadyReply { bytes: error, ..ReadyReply::default() };
                }
                self.reply_of_steps(&mut gather);
                None
            }
        };
        if next.is_none()
            && let Some(evaluation) = gather.work.evaluation.take()
        {
            next = self.next_of_script(evaluation, &mut gather);
        }
        if next.is_none()
            && let Some(mut exec) = gather.work.exec.take_if(|exec| !exec.is_planned())
        {
            let mut planner = Planner::new(id);
            let then = self.plan_more(&mut exec, &mut planner);
            gather.work.exec = Some(exec);
            next = Some((planner, then));
        }
        if next.is_none() && gather.keeps && !gather.closes {
            next = self.last_round(&gather);
            gather.closes = next.is_some();
        }
        match next {
            Some((planner, then)) => self.begin_round(gather, planner, then),
            None => self.end(gather, wire),
        }
    }

    /// Whose transaction has rounds that may have changed something. `None` if nobody waits for that to last.
    fn writer(&self, gather: &Gather) -> Option<Caller> {
        let exec = gather.work.exec.as_ref();
        let exec = exec.filter(|exec| exec.queued.flags.contains(flags::WRITE));
        let writer = gather.work.writer.or(exec.map(|exec| exec.caller));
        writer.filter(|_| self.awaits_log() || self.replication.is_enabled())
    }

    /// A round that changes nothing, whose answers wait until what the transaction has changed is durable, and copies have it.
    /// Answers of earlier rounds do not wait.
    fn last_round(&self, gather: &Gather) -> Option<(Planner, Option<Then>)> {
        let caller = self.writer(gather)?;
        if gather.work.members.is_empty() {
            return None;
        }
        let mut planner = Planner::new(gather.id);
        for member in &gather.work.members {
            planner.piece_on(member.shard, caller, [&b"DBSIZE"[..]].into_iter());
        }
        Some((planner, None))
    }

    /// Sends every shard its pieces of the next round.
    fn begin_round(&mut self, mut gather: Gather, planner: Planner, then: Option<Then>) {
        let Scattered { part_count, steps, mut members, .. } = planner.finish();
        gather.begin(part_count, steps, then);
        // Only now is it known what a script calls.
        for member in &mut members {
            let Some(text) = self.refusal_of_batch(member) else { continue };
            for BatchOp { request, .. } in std::mem::take(&mut member.batch.ops) {
                self.answer(self.id, request.ticket, request.caller.proto, |out| out.error(&text));
            }
        }
        // Copies get everything at the end, so that must be a round in which all shards answer.
        let closes_later =
            !gather.closes && self.replication.is_enabled() && self.writer(&gather).is_some();
        let (id, keep, shares) = (gather.id, gather.goes_on() || closes_later, gather.shares);
        let shards: Vec<u16> = gather.work.members.iter().map(|member| member.shard).collect();
        gather.keeps = keep || part_count == 0;
        self.transactions.gathers.put(gather);
        if part_count == 0 {
            return self.transactions.rounds_over.push_back(id);
        }
        for shard in shards {
            let member = members.iter_mut().find(|member| member.shard == shard);
            let batch = member.map(|member| TransactionBatch {
                aof_shards: shares,
                ..std::mem::take(&mut member.batch)
            });
            match batch {
                Some(batch) => {
                    self.send(shard, Message::Run { transaction: id, batch, keep_locks: keep })
                }
                None if keep => {}
                None => self.send(shard, Message::Unlock { transaction: id, aof_shards: shares }),
            }
        }
    }

    /// Appends the results of a round's steps to the reply.
    fn reply_of_steps(&mut self, gather: &mut Gather) {
        gather.reserve_reply();
        for step in std::mem::take(&mut gather.work.steps) {
            let start = gather.reply.bytes.len();
            match step {
                Step::Known(known) => gather.reply.bytes.extend_from_slice(&known),
                Step::Here { args } => self.run_for_exec(gather, args.all()),
                Step::Parts { first, count, combine } => {
                    self.reply_of_parts(gather, (first, count), combine);
                }
            }
            self.count_queued(gather, start);
        }
    }

    /// Appends the combined answers of these parts to the reply.
    fn reply_of_parts(&mut self, gather: &mut Gather, (first, count): (u32, u32), how: Combine) {
        let proto = gather.proto;
        if gather.left_out && gather.work.exec.is_none() {
            return Encoder::new(&mut gather.reply.bytes, proto).error(LEFT_OUT);
        }
        if let Proto::Memcached(form) = proto {
            return self.reply_to_memcached(gather, (first, count), &how, form);
        }
        match how {
            Combine::Same => gather.pass_on(first, count),
            Combine::Array => {
                Encoder::new(&mut gather.reply.bytes, proto).write(Reply::Array(count as usize));
                gather.pass_on(first, count);
            }
            Combine::Values(order) => {
                Encoder::new(&mut gather.reply.bytes, proto).write(Reply::Array(count as usize));
                for run in order.chunk_by(|part, next| part + 1 == *next) {
                    gather.pass_on_values(first + run[0], run.len() as u32);
                }
            }
            how => {
                let mut bytes = std::mem::take(&mut gather.reply.bytes);
                let parts = gather.parts(first, count);
                let parts: Vec<_> = parts.iter().map(|part| Encoded(part)).collect();
                let mut out = Encoder::new(&mut bytes, proto);
                match how {
                    Combine::Info(sections) => admin::info(self, &sections, &parts, &mut out),
                    Combine::Histograms(names) => admin::histograms(self, &names, &mut out),
                    Combine::Memory(command) => admin::memory(self, command, &mut out),
                    Combine::ClusterStats => admin::cluster_stats(self, &parts, &mut out),
                    how => combine(&parts, &how, proto, &mut bytes),
                }
                gather.reply.bytes = bytes;
            }
        }
    }

    /// Answers a memcached client. The parts are in RESP.
    fn reply_to_memcached(
        &mut self,
        gather: &mut Gather,
        (first, count): (u32, u32),
        how: &Combine,
        form: ReplyFormat,
    ) {
        let mut bytes = std::mem::take(&mut gather.reply.bytes);
        let parts = gather.parts(first, count);
        let parts: Vec<_> = parts.iter().map(|part| Encoded(part)).collect();
        let error = parts.iter().find_map(|part| part.0.strip_prefix(b"-"));
        match (error, how) {
            (Some(error), _) => {
                let text = String::from_utf8_lossy(error);
                Encoder::new(&mut bytes, gather.proto).error(text.trim_end());
            }
            (None, Combine::MemcachedStats(group)) => {
                admin::memcached_stats(self, form, group, &parts, &mut bytes);
            }
            (None, _) => {
                self.engine.effects_mut().counts().add(Event::Flush);
                form.encode_ok("OK", "", &mut bytes);
            }
        }
        gather.reply.bytes = bytes;
    }

    /// Counts a queued command, whose reply begins at `start`.
    fn count_queued(&mut self, gather: &mut Gather, start: usize) {
        if let Some(spec) = gather.work.exec.as_mut().and_then(Exec::next_answered) {
            self.metrics.calls.count(spec);
            self.metrics.calls.record_reply(spec, &gather.reply.bytes[start..]);
        }
    }

    /// Runs a queued command about the connection itself, unless the client has disconnected.
    fn run_for_exec(&mut self, gather: &mut Gather, args: Args<'_>) {
        let Some(mut session) = self.take_session(gather.conn) else { return };
        let command = Command::decode(args).expect("only decoded commands are queued");
        let mut out = Encoder::new(&mut gather.reply.bytes, gather.proto);
        let after = admin::run_on_connection(self, &mut session, &command, &mut out);
        session.closing |= after == After::Close;
        // HELLO may have changed it.
        gather.proto = session.proto;
        self.put_session(session);
    }

    /// Ends a command: releases what it still holds, and answers.
    pub(crate) fn end(&mut self, gather: Gather, wire: &mut impl Wire) {
        self.transactions.gathers.give_back(gather.id);
        let Gather { id, conn, place, work, keeps, shares, mut reply, .. } = gather;
        if let Some((from, request)) = work.asker {
            for member in work.members.iter().filter(|_| keeps) {
                self.send(member.shard, Message::Unlock { transaction: id, aof_shards: shares });
            }
            // The shard that has sent the request has the client.
            return self.answer(from, request.ticket, request.caller.proto, |out| {
                out.encoded(&reply.bytes);
            });
        }
        let session = self.take_session(conn);
        // EXEC ends the watch. If the client of a WATCH has disconnected meanwhile, that watch ends
        // too.
        let begun_in_vain = work.begins_to_watch.filter(|_| session.is_none());
        let watcher = work.watcher.or(begun_in_vain);
        for member in &work.members {
            if keeps && !work.loose {
                self.send(member.shard, Message::Unlock { transaction: id, aof_shards: shares });
            }
            if let Some(watcher) = watcher {
                self.send(member.shard, Message::Unwatch { watcher });
            }
        }
        let Some(mut session) = session else { return };
        if self.goes_on_waiting(&mut session, &mut reply) {
            self.put_session(session);
            return self.read_on(conn, wire);
        }
        if let Some(exec) = work.exec.filter(|_| self.sessions.monitor_buffer.is_enabled) {
            self.show_exec(&session, &exec.queued, exec.db);
        }
        session.in_multi_shard_command = false;
        self.end_gathering(&mut session, wire);
        if let Some(spec) = session.last_command {
            self.metrics.calls.record_reply(spec, &reply.bytes);
        }
        session.replies.fill(place, reply);
        flush_replies(&mut session, wire);
        self.put_session(session);
        self.wake(conn);
    }

    /// Splits a command on keys of several shards.
    pub(crate) fn scatter_keys(
        &mut self,
        session: &mut Session,
        command: &Command<'_>,
        args: Args<'_>,
        keys: Keys<'_>,
    ) {
        let id = self.transactions.gathers.next_id(self.id);
        let mut planner = Planner::new(id);
        let then = self.plan_first_round(session.caller(), command, args, keys, &mut planner);
        let mut work = planner.finish();
        if !self.may_send(session, work.members.iter().map(|member| member.shard)) {
            return self.transactions.gathers.give_back(id);
        }
        work.loose = self.spans_nodes(&work);
        if work.loose && then.is_some() {
            self.transactions.gathers.give_back(id);
            return self.answer_own(session, SPREAD);
        }
        work.then = then;
        // Copies get a transaction's changes late, so nothing else may change its slots before.
        if keys.len() > KEYS_PER_OP_MAX && !self.replication.is_enabled() {
            work.filter = KeyFilter::of(command).map(Arc::new);
        }
        self.start(session, id, work);
    }

    /// Whether slots of several nodes take part. They are never held together, so the command is not
    /// atomic.
    pub(crate) fn spans_nodes(&self, work: &Scattered) -> bool {
        let holds = |member: &&Member| member.slots != SlotSet::Many(Vec::new());
        let shards = || work.members.iter().filter(holds).map(|member| member.shard);
        let Some(first) = shards().next() else { return false };
        !shards().all(|shard| self.routes.on_same_node(first, shard))
    }

    /// Splits a command that concerns every shard.
    pub(crate) fn scatter_to_all(
        &mut self,
        session: &mut Session,
        command: &Command<'_>,
        args: Args<'_>,
    ) {
        if let Command::Scan(scan) = command {
            return self.begin_scan(session, scan, args);
        }
        if self.needs_all_primaries(session, command) {
            return self.begin_keyspace_command(session, args);
        }
        if let Command::Info { sections } = command {
            admin::observe_info(session, *sections);
        }
        let id = self.transactions.gathers.next_id(self.id);
        let mut planner = Planner::new(id);
        self.plan_all_shards(session.caller(), command, args, &mut planner);
        let mut work = planner.finish();
        if !self.may_send(session, work.members.iter().map(|member| member.shard)) {
            return self.transactions.gathers.give_back(id);
        }
        // Nodes are never held together.
        work.loose = self.spans_nodes(&work)
            || matches!(command, Command::Script(ScriptCommand::Kill) | Command::Function(_))
            || overtakes_nothing(session) && !needs_one_moment(command);
        self.start(session, id, work);
    }

    /// Adds one piece per shard and the step that combines them.
    pub(crate) fn plan_all_shards(
        &self,
        caller: Caller,
        command: &Command<'_>,
        args: Args<'_>,
        planner: &mut Planner,
    ) {
        if matches!(command, Command::Memcached(_)) && !matches!(caller.proto, Proto::Memcached(_))
        {
            let refusal = encoded(caller.proto, |out| out.error(data::ONLY_MEMCACHED));
            return planner.step(Step::Known(refusal));
        }
        if let Command::Scan(scan) = command {
            return self.plan_scan(caller, scan, args, planner);
        }
        let scope = match command {
            Command::Cluster(_) | Command::Script(ScriptCommand::Load { .. }) => Scope::Cluster,
            // Cluster clients ask each node and add up themselves.
            Command::PubSub(_) => caller.scope,
            // Clients that see the cluster as one server could otherwise write through the other nodes.
            _ if command.is_pause() && caller.scope == Scope::Cluster => Scope::Cluster,
            _ if concerns_keys(command) => caller.scope,
            _ => Scope::Node,
        };
        // The parts' answers are figures and errors, which are easier to combine in RESP.
        let proto =
            if let Proto::Memcached(_) = caller.proto { Proto::Resp2 } else { caller.proto };
        let caller = Caller { proto, ..caller };
        let reached = |shard: &&u16| self.routes.is_local(**shard) || self.reaches(**shard);
        let mut count = 0;
        for &shard in self.within(scope).iter().filter(reached) {
            planner.touch_all(shard);
            planner.piece_on(shard, caller, args.iter());
            count += 1;
        }
        planner.step_of_last(count, admin::combine_of(command));
    }
}

/// Whether a piece without slots would run after all earlier requests of its client. It could
/// overtake a request that waits for held slots, and then the client would not see its own writes.
pub(crate) fn overtakes_nothing(session: &Session) -> bool {
    session.replies.is_empty()
}

/// Whether a command on every shard is about the keys of the whole cluster, not about the node. What a
/// client's commands cost is spread like the keys.
pub(crate) fn concerns_keys(command: &Command<'_>) -> bool {
    matches!(
        command,
        Command::DbSize
            | Command::Client(ClientCommand::CostGet)
            | Command::Keys { .. }
            | Command::Scan(_)
            | Command::RandomKey
            | Command::FlushAll { .. }
            | Command::FlushDb { .. }
            | Command::HotKeys { .. }
            | Command::BigKeys { .. }
            | Command::KeyTree(_)
            | Command::Wait { .. }
            | Command::Memcached(MemcachedCommand::Flush { .. })
    )
}

/// Whether a command on every shard changes data or settings, and therefore must run on all shards
/// at one moment.
fn needs_one_moment(command: &Command<'_>) -> bool {
    use velodrome_protocol::command::ConfigCommand;
    matches!(
        command,
        Command::FlushAll { .. }
            | Command::FlushDb { .. }
            | Command::SwapDb { .. }
            | Command::Config(ConfigCommand::Set { .. })
    )
}
