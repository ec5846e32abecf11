//! What statistics, command logs and monitors learn of a call, whichever route it has taken.
//!
//! All of it is recorded once, on the client's node. The client's shard counts a request once it has
//! run or was forwarded. The shard that runs it adds the rest, or returns it to another node
//! (`mail/records.rs`). The calls of `EXEC` and of scripts wait in their transaction's [`SideEffects`]
//! until it commits.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use velodrome_acl::permission::Denial;
use velodrome_ids::{ShardId, Slot};
use velodrome_metrics::Metrics;
use velodrome_metrics::calls::error_prefix;
use velodrome_metrics::command_times::TimingSample;
use velodrome_metrics::errors::error_in;
use velodrome_metrics::latency_events::Spike;
use velodrome_metrics::slow_log::{Excerpt, Measured, SlowCommand};
use velodrome_protocol::command::{
    Command, CommandLog, Route, ScriptRef, Spec, find_full, flags, traits,
};
use velodrome_protocol::resp::{Args, ArgumentBuffer};
use velodrome_transactions::{Reply, Source};

use crate::mail::batch::{Message, NO_SLOT, Request, makes_calls};
use crate::mail::client::{Client, Identity};
use crate::mail::packed_exec;
use crate::mail::records::{Counted, Name, Record, Records, Tally, Timing};
use crate::mail::step::Op;
use crate::pubsub::MessageOrigin;
use crate::pubsub::events::{Side, put_sources_first};
use crate::session::Session;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::budget::TurnBudget;
use crate::shard::outcome::Outcome;
use crate::shard::store::maintenance::value_len_of;
use crate::shard::worker::monitors::MonitorBuffer;
use crate::transaction::side_effects::{
    Announcement, ErrorCount, Notable, RareEffects, SideEffects,
};

/// About what a request takes beside its command: its bytes come and go.
pub(super) const REQUEST_NS: u64 = 1000;

/// When a request is counted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    /// It counts now, unless its session says that it must be tried again.
    Ran,
    /// It is a transaction that waits, and counts at its end.
    Pending,
    /// It is the HTTP thread's own, and does not count.
    Internal,
}

/// Records the reply to the current command: its size, and its error if it is one. A large value
/// is not copied, so it does not count against the turn.
#[inline(always)]
pub(crate) fn reply(
    metrics: &mut Metrics,
    budget: &mut TurnBudget,
    spec: &Spec,
    bytes: &[u8],
    outcome: &Outcome,
) {
    if outcome.error.is_some() {
        metrics.calls.failed(spec, error_text(bytes));
    }
    metrics.reply_bytes = bytes.len() + outcome.value_len();
    budget.add_output(bytes.len());
}

/// The text of a reply that is known to be an error.
fn error_text(reply: &[u8]) -> &[u8] {
    error_in(reply).expect("its outcome has an error")
}

/// Whether a command is about the node. What the HTTP thread asks of that, for the dashboard above
/// all, is none of the users' commands.
pub(crate) fn is_about_node(command: &Command<'_>) -> bool {
    matches!(command.route(), Route::AllShards | Route::Connection)
        && !matches!(command, Command::Eval { .. })
}

impl Shard {
    /// Whether monitors see a request now. They see `EXEC` and scripts with their commands, at commit.
    #[inline(always)]
    pub(super) fn shows_on_arrival(&self, session: &Session, spec: &Spec, args: Args<'_>) -> bool {
        #[cold]
        fn is_transaction(session: &Session, spec: &Spec, args: Args<'_>) -> bool {
            match spec.decode(args) {
                Ok(Command::Exec) => session.queued().is_some_and(|it| !it.has_error),
                command => matches!(command, Ok(Command::Eval { .. })),
            }
        }
        self.env.thresholds.is_monitored && !is_transaction(session, spec, args)
    }

    /// Records a client's request that has run, was forwarded, or has begun as a transaction.
    #[inline(always)]
    pub(super) fn record_request(
        &mut self,
        session: &mut Session,
        (spec, args): (&Spec, Args<'_>),
        progress: Progress,
        is_shown: bool,
    ) {
        if progress == Progress::Ran {
            self.count_call(spec);
        }
        if is_shown {
            self.worker.show(&self.env, session, spec, args);
        }
        session.end_caching();
    }

    #[inline(always)]
    pub(crate) fn count_call(&mut self, spec: &Spec) {
        self.env.metrics.calls.count(spec);
    }

    /// Like [`reply`], for one that has been assembled for a client of shard `to`.
    #[inline]
    pub(crate) fn record_reply(&mut self, to: ShardId, spec: &'static Spec, assembled: &Reply) {
        if let Some(error) = error_in(&assembled.bytes) {
            self.record_error(to, Counted::Failed(Name(Some(spec))), error);
        }
        self.env.metrics.reply_bytes = assembled.len_bytes();
        self.env.budget.add_output(assembled.bytes.len());
    }

    /// Records the reply that begins at `start` of the batch for shard `to`.
    #[inline(always)]
    pub(super) fn record_batched_reply(
        &mut self,
        to: ShardId,
        spec: &'static Spec,
        start: usize,
        outcome: &Outcome,
    ) {
        let bytes = &self.env.mail.outbox[to].reply_bytes[start..];
        self.env.metrics.reply_bytes = bytes.len() + outcome.value_len();
        self.env.budget.add_output(bytes.len());
        if outcome.error.is_some() {
            self.record_error(
                to,
                Counted::Failed(Name(Some(spec))),
                &error_prefix(error_text(bytes)),
            );
        }
    }

    #[cold]
    pub(super) fn record_error(&mut self, to: ShardId, counted: Counted, error: &[u8]) {
        self.record(to, Record::Errors { counted, code: error_prefix(error), count: 1 });
    }

    /// Counts a request if it would not get by with one of several primaries.
    #[inline]
    pub(super) fn count_if_cross_slot(&mut self, mut slots: impl Iterator<Item = Slot>) {
        if self.env.routes.are_together()
            && let Some(first) = slots.next()
        {
            self.env.metrics.cross_slot_commands += u64::from(slots.any(|slot| slot != first));
        }
    }

    /// Records the error of a request that has not run. There is no `spec` if the command is unknown
    /// or not at fault.
    pub(crate) fn record_rejection(&mut self, spec: Option<&Spec>, error: &str) {
        self.env.metrics.calls.rejected(spec, error);
    }

    /// Applies the side effects of a transaction that commits. If it is an `EXEC`, `exec` is its
    /// spelling and the database in which it began.
    #[inline]
    pub(crate) fn commit_side_effects(
        &mut self,
        side_effects: &mut SideEffects,
        client: Option<&Arc<Client>>,
        exec: Option<([u8; 4], u8)>,
    ) {
        let to = client.map_or(self.env.id, |it| it.shard);
        let calls = side_effects.calls.iter();
        let metrics = &mut self.env.metrics;
        match self.env.mail.records.unsent(to) {
            Some(records) => calls.for_each(|(spec, count)| records.tally(spec).calls += count),
            None => calls.for_each(|(spec, count)| metrics.calls.count_many(spec, *count)),
        }
        for &(spec, timing) in &side_effects.timings {
            self.record_timing(to, spec, timing);
        }
        if side_effects.rare.is_some() || self.env.thresholds_of(to).is_monitored {
            self.commit_rare_effects(*side_effects.rare.take().unwrap_or_default(), client, exec);
        }
    }

    #[inline(never)]
    fn commit_rare_effects(
        &mut self,
        mut rare: RareEffects,
        client: Option<&Arc<Client>>,
        exec: Option<([u8; 4], u8)>,
    ) {
        // Notifications of earlier commands come first.
        self.store.publish_events(&mut self.env);
        put_sources_first(&mut rare.messages, |message| match message {
            Announcement::Event(event) => event.side,
            Announcement::Publication(_) => Side::Neither,
        });
        let mut leaves_node = false;
        for message in &rare.messages {
            match message {
                Announcement::Event(event) => self.store.publish_event(&mut self.env, event),
                Announcement::Publication(it) => {
                    let origin = MessageOrigin::Transaction;
                    leaves_node |=
                        self.store.announce(&mut self.env, it.clone(), origin).leaves_node;
                }
            }
        }
        if rare.has_lost_events {
            self.env.lose_messages_everywhere();
        }
        let Some(client) = client else { return };
        let to = client.shard;
        if leaves_node {
            self.env.record_publisher(to, client.identity.conn);
        }
        for ErrorCount { counted, code, count } in rare.errors {
            self.record(to, Record::Errors { counted, code, count });
        }
        rare.restores.iter().for_each(|(spec, source)| self.audit(client, spec, *source));
        for Notable { spec, measured, args, client: changed } in &rare.notable {
            let client = &changed.as_ref().unwrap_or(client).identity;
            self.record_if_notable((to, client), spec, *measured, args.all());
        }
        if self.env.thresholds_of(to).is_monitored {
            let shown = &rare.monitored;
            let peer = &client.identity.peer;
            let record = MonitorBuffer::record_of(&self.env, shown, rare.unmonitored, peer, exec);
            self.record(to, record);
        }
        for Denial { reason, context, object, user, command } in rare.denials {
            let client = client.identity.clone();
            let user = user.to_string();
            let command = Name(find_full(command.as_bytes()));
            self.record(to, Record::Denied { client, command, user, reason, context, object });
        }
    }

    /// Starts to time a command unless its weight is 0.
    #[inline]
    pub(crate) fn begin_timing(&self, weight: u32, wire: &impl Wire) -> Option<TimingSample> {
        (weight > 0).then(|| TimingSample { began_ns: wire.now_ns(), weight })
    }

    /// Ends the timing of a command of this shard's client.
    #[inline(never)]
    pub(crate) fn end_timing(
        &mut self,
        timed: Option<TimingSample>,
        (spec, args): (&'static Spec, Args<'_>),
        session: &mut Session,
        wire: &impl Wire,
    ) {
        let id = self.env.id;
        let ended = timed.map(|it| (it, wire.now_ns()));
        let measured = self.measure(id, session.db(), ended, (spec, args));
        if let Some(ended) = ended {
            self.time_request(session, (spec, args), ended);
        }
        if let (Some(timed), Some(user)) = (timed, session.user()) {
            // A script is charged where it runs. The time of any other forwarded command is a guess.
            let times = &mut self.env.metrics.command_times;
            let guess = || if makes_calls(spec) { 0 } else { times.recent_ns(spec) };
            let took_ns = measured.map_or_else(guess, |it| it.took_ns);
            times.charge(&user.name, took_ns * u64::from(timed.weight));
        }
        if let Some(measured) = measured
            && self.env.thresholds.are_reached(measured, args)
        {
            self.record_if_notable((id, &session.client(id).identity), spec, measured, args);
        }
    }

    /// Counts the time of a script or a transaction for its user.
    pub(crate) fn charge_client(
        &mut self,
        client: Option<&Arc<Client>>,
        spec: &Spec,
        took_ns: u64,
    ) {
        if let Some(user) = client.filter(|_| makes_calls(spec)).and_then(|it| it.user.as_ref()) {
            self.env.metrics.command_times.charge(&user.name, took_ns);
        }
    }

    /// Measures a command that has just run for a client of shard `to`, unless it goes on elsewhere
    /// and is measured there.
    fn measure(
        &mut self,
        to: ShardId,
        db: u8,
        ended: Option<(TimingSample, u64)>,
        (spec, args): (&'static Spec, Args<'_>),
    ) -> Option<Measured> {
        let reply_bytes = self.env.metrics.reply_bytes;
        let Some((TimingSample { began_ns, weight }, now_ns)) = ended else {
            return Some(Measured { took_ns: 0, reply_bytes });
        };
        // Fast commands finish their batch, which would otherwise be parsed and prefetched again.
        if weight == 1 {
            self.env.budget.check_time(now_ns);
        }
        if self.env.metrics.runs_elsewhere {
            return None;
        }
        let took_ns = now_ns.saturating_sub(began_ns);
        let times = &self.env.metrics.command_times;
        let queued_ns = began_ns.saturating_sub(times.since_ns);
        if let Some(client) = times.cost_client.filter(|_| !spec.has(traits::UNCOSTED)) {
            self.env.metrics.costs.add(client, queued_ns, took_ns);
        }
        self.record_timing(to, spec, Timing { queued_ns, took_ns, weight });
        if self.store.is_replicated()
            && let Some((key, _)) = spec.keys_in(args).next()
        {
            let ns = (took_ns + REQUEST_NS) * u64::from(weight);
            self.add_group_time(self.env.routes.slots(db).of(key), ns);
        }
        Some(Measured { took_ns, reply_bytes })
    }

    #[inline]
    pub(crate) fn record_timing(&mut self, to: ShardId, spec: &'static Spec, timing: Timing) {
        let Timing { queued_ns, took_ns, weight } = timing;
        match self.env.mail.records.unsent(to) {
            Some(records) => records.tally(spec).timings.push(timing),
            None => self.env.metrics.command_times.add(spec, queued_ns, took_ns, weight),
        }
    }

    pub(super) fn add_group_time(&self, slot: Slot, ns: u64) {
        self.env.node_state.group_ns[slot.group().index()].fetch_add(ns, Ordering::Relaxed);
    }

    /// Ends the timing of a transaction's operation. `is_separate` unless it runs within the timing
    /// of its client's command.
    pub(crate) fn op_took(
        &mut self,
        began_ns: u64,
        op: &Op,
        is_separate: bool,
        wire: &impl Wire,
    ) -> u64 {
        let now_ns = wire.now_ns();
        self.env.budget.check_time(now_ns);
        let took_ns = now_ns.saturating_sub(began_ns);
        let is_counted = is_separate && op.spec.is_some_and(|spec| !spec.has(traits::UNCOSTED));
        if let Some(client) = op.request.caller.cost_client().filter(|_| is_counted) {
            self.env.metrics.costs.add(client, 0, took_ns);
        }
        if is_counted && self.store.is_replicated() && op.request.slot != NO_SLOT {
            self.add_group_time(op.request.slot, took_ns + REQUEST_NS);
        }
        took_ns
    }

    /// Counts a command among the hot keys, and records it if it may be slow or large.
    pub(crate) fn record_if_notable(
        &mut self,
        (to, client): (ShardId, &Identity),
        spec: &'static Spec,
        measured: Measured,
        args: Args<'_>,
    ) {
        let took_ns = measured.took_ns;
        let reply_bytes = measured.reply_bytes as u64;
        if let Some(tracker) = self.env.metrics.hot_keys.as_mut().filter(|it| it.is_active()) {
            let keys: Vec<_> =
                spec.keys_in(args).map(|(key, _)| (key, velodrome_ring::key_slot(key))).collect();
            tracker.record(&keys, [took_ns, request_bytes(args) + reply_bytes]);
        }
        if self.env.thresholds_of(to).may_log(measured, args) {
            let excerpt = (!spec.flags.contains(flags::SKIP_SLOWLOG)).then(|| {
                let named = self.with_first_line(spec, args);
                Excerpt::of(spec, named.as_ref().map_or(args, ArgumentBuffer::all))
            });
            let amounts = [took_ns / 1000, request_bytes(args), reply_bytes];
            self.record(to, Record::Notable { client: client.clone(), amounts, excerpt });
        }
    }

    pub(crate) fn audit(&mut self, client: &Client, spec: &'static Spec, source: Source) {
        if let Some(audit) = client.audit(spec, source) {
            self.record(client.shard, Record::Audit(Name(Some(spec)), audit));
        }
    }

    /// Records something of a client of shard `to`, on that shard's node.
    fn record(&mut self, to: ShardId, record: Record) {
        let needs_session = matches!(record, Record::Denied { .. })
            || matches!(&record, Record::Notable { client, .. } if client.peer.is_empty());
        if let Some(records) = self.env.mail.records.unsent(to) {
            records.others.push(record);
        } else if needs_session && self.env.routes.is_local(to) {
            let records = Records { tallies: Vec::new(), others: vec![record] };
            self.env.send(to, Message::Records(records));
        } else {
            self.take_record(record);
        }
    }

    /// Sends the records that no reply has taken along. Those for a lost node are kept on this one.
    pub(crate) fn flush_records(&mut self) {
        for to in ShardId::all(self.env.routes.end().index()) {
            match self.env.mail.records.take_if(to, |_| true) {
                Some(it) if self.env.has_link(to) => {
                    self.env.mail.outbox[to].prepend_message(Message::Records(it))
                }
                Some(it) => self.take_records(it),
                None => {}
            }
        }
    }

    pub(crate) fn take_records(&mut self, records: Records) {
        for Tally { command, calls, timings } in records.tallies {
            let Name(Some(spec)) = command else { continue };
            self.env.metrics.calls.count_many(spec, calls);
            timings.into_iter().for_each(|timing| self.record_timing(self.env.id, spec, timing));
        }
        records.others.into_iter().for_each(|record| self.take_record(record));
    }

    fn take_record(&mut self, record: Record) {
        let calls = &mut self.env.metrics.calls;
        match record {
            Record::Errors { counted, code, count } => (0..count).for_each(|_| match counted {
                Counted::Failed(Name(Some(spec))) => calls.failed(spec, &code),
                Counted::Revoked(Name(Some(spec))) => calls.revoke(spec, &code),
                Counted::Failed(Name(None)) | Counted::Revoked(Name(None)) => calls.error(&code),
                Counted::Rejected(it) => calls.rejected(it.0, &String::from_utf8_lossy(&code)),
                Counted::Twice => calls.uncount_error(&code),
            }),
            Record::Notable { client, amounts, excerpt } => {
                self.took(Spike::Command, amounts[CommandLog::Slow as usize] / 1000);
                let logs = [CommandLog::Slow, CommandLog::LargeRequest, CommandLog::LargeReply];
                excerpt.inspect(|it| self.write_logs(client, it, logs.into_iter().zip(amounts)));
            }
            Record::Denied { client, command, user, reason, context, object } => {
                let command = command.0.map_or("unknown", |it| it.full_name);
                let denial = Denial { reason, context, object, user: user.into(), command };
                self.worker.deny_in_transaction(&self.env, &client, &denial);
            }
            Record::Audit(Name(spec), audit) => spec.into_iter().for_each(|it| audit.write(it)),
            Record::Monitored { lines, dropped } => {
                self.worker.clients_mut().monitor_buffer.append(&lines, dropped)
            }
        }
    }

    /// Completes an anonymous client of this shard, unless it has disconnected.
    fn client_of(&mut self, client: Identity) -> Arc<Client> {
        match self.worker.session(client.conn) {
            Some(it) if it.id() == client.id && client.peer.is_empty() => {
                it.client(self.env.id).clone()
            }
            _ => Arc::new(Client::new(client, self.env.id, None, false)),
        }
    }

    /// Adds a command to the logs whose thresholds its amounts reach.
    fn write_logs(
        &mut self,
        client: Identity,
        excerpt: &Excerpt,
        amounts: impl IntoIterator<Item = (CommandLog, u64)>,
    ) {
        let Identity { peer, name, .. } = &self.client_of(client).identity;
        for (log, amount) in amounts {
            let (threshold, entries_max) = self.env.config.command_log_limits()[log as usize];
            let is_reached = |it| amount > it || amount == it && log == CommandLog::Slow;
            if u64::try_from(threshold).is_ok_and(is_reached) {
                let at_s = self.env.ctx.wall_ms() / 1000;
                let excerpt = excerpt.clone();
                let client = [peer.clone(), name.clone()];
                let entry = SlowCommand { at_s, amount, excerpt, client };
                self.env.node_state.command_logs[log as usize].lock().record(entry, entries_max);
            }
        }
    }

    /// EVALSHA with the beginning of its script behind the name, which says little to people.
    fn with_first_line(&self, spec: &Spec, args: Args<'_>) -> Option<ArgumentBuffer> {
        let script = Some(spec).filter(|it| it.flags.contains(flags::RUNS_SCRIPT))?.decode(args);
        let Ok(Command::Eval { script: ScriptRef::Sha1(sha1), .. }) = script else { return None };
        let text = self.env.node_state.scripts.get(sha1, &self.env.node_state.script_store)?;
        let line = text.split(|byte| *byte == b'\n').find(|line| !line.trim_ascii().is_empty())?;
        let named = [sha1, b": ", line.trim_ascii()].concat();
        let mut buffer = ArgumentBuffer::default();
        let words = [args.get(0), &named].into_iter().chain(args.slice(2).iter());
        buffer.push(words);
        Some(buffer)
    }

    /// Times what `run` does for a forwarded request.
    #[inline]
    pub(crate) fn run_timed<W: Wire>(
        &mut self,
        from: ShardId,
        request: &Request,
        spec: &'static Spec,
        args: Args<'_>,
        wire: &mut W,
        run: impl FnOnce(&mut Self, &mut W),
    ) {
        let weight = self.env.metrics.command_times.weight_of(spec, args, value_len_of(args));
        let timed = self.begin_timing(weight, wire);
        self.env.metrics.begin_command();
        run(self, wire);
        if (timed.is_some()
            || self.env.metrics.reply_bytes > self.env.thresholds_of(from).reply_bytes)
            && let args = packed_exec::command_of(spec, args)
            && let ended = timed.map(|it| (it, wire.now_ns()))
            && let Some(measured) = self.measure(from, request.caller.db, ended, (spec, args))
        {
            let client = Identity::anonymous(request.reply_place().0, request.caller.client);
            self.record_if_notable((from, &client), spec, measured, args);
        }
    }

    /// Ends a group of turns. `cpu_ns` is the processor time that the thread has used so far.
    pub(crate) fn turns_took(&mut self, cpu_ns: u64) {
        self.env.metrics.poll_times.measure(cpu_ns);
        let longest_us = self.env.metrics.turn_times.measure(cpu_ns);
        self.took(Spike::Turn, longest_us / 1000);
    }

    fn took(&mut self, spike: Spike, ms: u64) {
        let threshold_ms = self.env.config.latency_threshold_ms;
        if threshold_ms > 0 && ms >= threshold_ms {
            self.env.node_state.latency_events.lock().add(spike, self.env.ctx.wall_ms() / 1000, ms);
        }
    }
}

/// The size of a request in RESP.
fn request_bytes(args: Args<'_>) -> u64 {
    // `ilog10` alone takes most of a millisecond for 100,000 keys.
    let header_len = |len: usize| match len {
        ..100 => usize::from(len >= 10) + "*0\r\n".len(),
        _ => len.ilog10() as usize + "*0\r\n".len(),
    };
    let argument_len = |len: usize| header_len(len) + len + "\r\n".len();
    (header_len(args.len()) + args.lens().map(argument_len).sum::<usize>()) as u64
}
