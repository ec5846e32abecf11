//! Joins the results of a split command (`scatter.rs`) on its client's shard, and records it.

use smallvec::SmallVec;
use velodrome_commands::ZeroCopyValue;
use velodrome_metrics::slow_log::Measured;
use velodrome_protocol::resp::{ArgumentBuffer, ArgumentRange, Elements, Encoded};
use velodrome_transactions::{Call, Reply, Source};

use crate::limits::REPLY_COPIED_BYTES_MAX;
use crate::mail::batch::{NO_SLOT, Request, Ticket};
use crate::mail::part::{PartId, PartKind, PartMessage, PartResult};
use crate::mail::records::Timing;
use crate::request::confirm::Deferral;
use crate::request::record::{Progress, REQUEST_NS};
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::store::replies::Confirms;
use crate::shard::worker::lost_replies::close_for_lost_result;
use crate::transaction::arguments::Arguments;
use crate::transaction::job::Work;
use crate::transaction::parts::{Join, JoinBuffers, SentPart, Shape};
use crate::transaction::reply_size::ReplySize;
use crate::transaction::side_effects::SideEffects;
use crate::transaction::table::Start;

impl Shard {
    /// Takes the answer of a part, with its results.
    pub(crate) fn take_part_answer(
        &mut self,
        answer: &PartMessage,
        results: &[u8],
        wire: &mut impl Wire,
    ) {
        let index = match *answer {
            PartMessage::Done(ref outcome) => {
                self.parts.join(outcome.id.join).add(outcome, results);
                outcome.id.join
            }
            PartMessage::Refused { id } => {
                self.parts.join(id.join).answers.is_refused = true;
                id.join
            }
            PartMessage::Locked { id, now_ms } => {
                let answers = &mut self.parts.join(id.join).answers;
                answers.now_ms = answers.now_ms.max(now_ms);
                id.join
            }
            PartMessage::Run(_) | PartMessage::Continue { .. } | PartMessage::Commit { .. } => {
                unreachable!("it is for an owner")
            }
        };
        self.env.mail.outstanding -= 1;
        let answers = &mut self.parts.join(index).answers;
        answers.missing -= 1;
        if answers.missing == 0 && !self.continue_locked_parts(index) {
            self.end_join(index, wire);
        }
    }

    pub(crate) fn take_part_value(&mut self, id: PartId, value: ZeroCopyValue) {
        self.parts.join(id.join).buffers.values.push((id.index, value));
    }

    /// Sends the latest of all clocks to the parts of a write that wait for it. Returns whether any do.
    fn continue_locked_parts(&mut self, join: u32) -> bool {
        let Join { kind, answers, buffers, .. } = self.parts.join(join);
        if *kind == PartKind::Read {
            return false;
        }
        for (index, part) in (0..=u8::MAX).zip(&buffers.parts).filter(|(_, it)| it.start.is_none())
        {
            let message =
                PartMessage::Continue { id: PartId { join, index }, now_ms: answers.now_ms };
            self.env.mail.outbox[part.shard].push_part(message);
            answers.missing += 1;
        }
        self.env.mail.outstanding += answers.missing;
        answers.missing > 0
    }

    fn end_join(&mut self, index: u32, wire: &mut impl Wire) {
        let mut join = self.parts.remove(index);
        match join.kind {
            PartKind::Read if !self.is_valid_read(&join) => return self.repeat(join, wire),
            PartKind::LoggedWrite => self.commit_parts(index, &join.buffers.parts, wire),
            PartKind::Read | PartKind::Write | PartKind::SoleWrite => {}
        }
        let mut reply = self.new_reply();
        let took_ns = match join.shape {
            Shape::Exec => self.join_exec(&mut join, &mut reply),
            _ => join_keys(&mut join, &mut reply),
        };
        self.record_join(&join, &reply, took_ns, wire);
        self.send_joined(&join, reply, wire);
        self.parts.keep_buffers(join.buffers);
    }

    /// Whether the parts of a read have all run, as if at one time, and their results are not too long.
    fn is_valid_read(&self, Join { answers, buffers, .. }: &Join) -> bool {
        !answers.is_refused
            && answers.share_a_clock()
            && self.env.ctx.result_limit.budget().check(buffers.results.len()).is_ok()
    }

    /// Reserves an entry of the node's log, and has each part fill it.
    fn commit_parts(&mut self, join: u32, parts: &[SentPart], wire: &mut impl Wire) {
        self.collect_entry();
        let entry = self.env.log.reserve(self.env.ctx.now_ms, None, parts.len() as u16);
        for (index, &SentPart { shard, .. }) in (0..=u8::MAX).zip(parts) {
            let id = PartId { join, index };
            match shard == self.env.id {
                true => self.commit_part(shard, id, entry, wire),
                false => self.env.mail.outbox[shard].push_part(PartMessage::Commit { id, entry }),
            }
        }
    }

    /// Sends a reply. That of a write waits until the append-only log has all entries so far, among which
    /// are its own.
    fn send_joined(&mut self, join: &Join, reply: Reply, wire: &mut impl Wire) {
        let Join { conn, reply_index, caller, .. } = *join;
        let Some(mut session) = self.worker.take_session(conn) else { return };
        let writes = join.kind != PartKind::Read;
        if writes && join.answers.is_incomplete {
            close_for_lost_result(&mut session, wire);
        }
        if writes && self.store.promise().is_some() {
            let prerequisites =
                self.store.prerequisites(&self.env, &caller, (Confirms::Changes, None), true);
            let ticket = Ticket::Reply { conn, reply_index };
            let request = Request { ticket, caller, slot: NO_SLOT, args: ArgumentRange::default() };
            self.env.mail.outstanding += 1;
            self.defer_reply(
                self.env.id,
                &request,
                reply,
                Deferral { at: self.own_store(), prerequisites },
            );
            return self.worker.put_session(session);
        }
        let is_short = reply.bytes.len() <= REPLY_COPIED_BYTES_MAX && reply.values.is_empty();
        let replies = session.replies_mut();
        let out = wire.output(conn).filter(|_| is_short);
        if out.is_some_and(|out| replies.write_in_order(reply_index, &reply.bytes, out)) {
            self.keep_reply(reply);
        } else {
            replies.fill(reply_index, reply);
        }
        self.resume_answered(session, wire);
    }

    /// Writes the reply to an `EXEC`, and records its commands. Returns how long they took.
    fn join_exec(&mut self, join: &mut Join, reply: &mut Reply) -> u64 {
        let JoinBuffers { commands, weights, order, parts, results, values } = &mut join.buffers;
        let mut unread = SmallVec::<&[u8], 8>::new();
        unread.extend(parts.iter().map(|part| &results[part.start.expect("it is done")..]));
        let mut side_effects = SideEffects::default();
        let mut size = ReplySize::default();
        let mut sum_ns = 0;
        reply.encoder(join.caller.proto).array(order.len());
        for (((spec, args), index), weight) in commands.calls().zip(&*order).zip(&*weights) {
            let result = PartResult::take(&mut unread[usize::from(*index)]);
            let value = result.has_value.then(|| take_value(values, *index)).flatten();
            let start = reply.bytes.len();
            let reply_bytes = result.reply.len() + value.as_ref().map_or(0, |it| it.value.len());
            match size.add_reply(result.reply, value.as_ref(), self.env.ctx.result_limit) {
                Ok(()) => reply.extend(result.reply, value),
                Err(over) => over.write(&mut reply.encoder(join.caller.proto)),
            }
            let command = spec.decode(args).expect("it was decoded when it was queued");
            let call = Call { spec, command, args, source: Source::Multi };
            if self.env.thresholds.is_monitored {
                side_effects.monitor(&call, join.caller.db);
            }
            let measured = Measured { took_ns: result.took_ns.into(), reply_bytes };
            side_effects.end_call(
                &call,
                &reply.bytes[start..],
                (measured, *weight),
                &self.env.thresholds,
            );
            sum_ns += measured.took_ns;
        }
        join.answers.is_incomplete |= size.is_incomplete();
        let exec = Some((commands.exec_name, join.caller.db));
        self.commit_side_effects(&mut side_effects, Some(&join.client), exec);
        sum_ns
    }

    /// Records a command whose parts together took `took_ns`.
    fn record_join(&mut self, join: &Join, reply: &Reply, took_ns: u64, wire: &impl Wire) {
        let id = self.env.id;
        let Join { spec, weight, buffers: JoinBuffers { commands, .. }, .. } = join;
        self.count_call(spec);
        self.record_reply(id, spec, reply);
        self.env.budget.record_reply(reply.bytes.len());
        self.store.engine_mut().add_lookups(join.answers.lookups);
        if *weight > 0 {
            let queued_ns = wire.now_ns().saturating_sub(join.since_ns + took_ns);
            self.record_timing(id, spec, Timing { queued_ns, took_ns, weight: *weight });
            let sampled_ns = took_ns * u64::from(*weight);
            self.charge_client(Some(&join.client), spec, sampled_ns);
            if self.store.is_replicated()
                && let Some((key, _)) = commands.calls().find_map(|it| it.0.keys_in(it.1).next())
            {
                let slot = self.env.routes.slots(join.caller.db).of(key);
                self.add_group_time(slot, sampled_ns + REQUEST_NS * u64::from(*weight));
            }
        }
        let measured = Measured { took_ns, reply_bytes: reply.len_bytes() };
        if !self.env.thresholds.are_reached(measured, commands.args.all()) {
            return;
        }
        let mut exec = ArgumentBuffer::default();
        exec.push([&commands.exec_name[..]].into_iter());
        let args = if join.shape == Shape::Exec { exec.all() } else { commands.args.all() };
        self.record_if_notable((id, &join.client.identity), spec, measured, args);
    }

    /// Repeats a read with a coordinator. Its connection has run nothing since.
    #[cold]
    fn repeat(&mut self, join: Join, wire: &mut impl Wire) {
        let Join { spec, shape, conn, reply_index, buffers: JoinBuffers { commands, .. }, .. } =
            join;
        let Some(mut session) = self.worker.take_session(conn) else { return };
        let work = match shape {
            Shape::Exec => Work::Exec { queued: Box::new(commands), watched: Vec::new() },
            _ => Work::Command { spec, args: Arguments::Copied(commands.args) },
        };
        if self.coordinate_from(&mut session, work, (Start::Later, None), wire) == Progress::Ran {
            self.count_call(spec);
        }
        // The coordinator has reserved a place of its own.
        session.replies_mut().fill(reply_index, Reply::default());
        self.resume_answered(session, wire);
    }
}

/// Writes the reply to a command on keys. Returns how long its parts took.
fn join_keys(join: &mut Join, reply: &mut Reply) -> u64 {
    let JoinBuffers { order, parts, results, values, .. } = &mut join.buffers;
    let mut replies = SmallVec::<Encoded<'_>, 16>::new();
    let mut took_ns = 0;
    for part in parts {
        let result = PartResult::take(&mut &results[part.start.expect("it is done")..]);
        replies.push(Encoded(result.reply));
        took_ns += u64::from(result.took_ns);
    }
    let mut out = reply.encoder(join.caller.proto);
    match (replies.iter().find(|reply| reply.is_error()), join.shape) {
        (Some(error), _) => out.encoded(error.0),
        (None, Shape::Values) => {
            out.array(order.len());
            let mut unread = SmallVec::<Elements<'_>, 16>::new();
            unread.extend(replies.iter().map(|reply| reply.elements()));
            for index in order {
                let elements = &mut unread[usize::from(*index)];
                // Only a part with one key leaves a large value out of its reply.
                match take_value(values, *index) {
                    None => reply.extend(elements.next().expect("each key has a value").0, None),
                    value => reply.extend(elements.rest, value),
                }
            }
        }
        (None, Shape::Sum) => out.integer(replies.iter().map(|reply| reply.integer()).sum()),
        (None, Shape::Status | Shape::Exec) => out.ok(),
    }
    took_ns
}

/// Removes the next large value of a part.
#[inline]
fn take_value(values: &mut Vec<(u8, ZeroCopyValue)>, part: u8) -> Option<ZeroCopyValue> {
    let at = values.iter().position(|(index, _)| *index == part)?;
    Some(values.remove(at).1)
}
