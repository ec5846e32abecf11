//! What statistics, command logs and monitors learn of a call, whichever route it has taken.
//!
//! The client's shard counts a request once it has run or was forwarded. Its reply and its time are
//! recorded where it runs, and logged by the shard that knows its client. The calls of `EXEC` and of
//! scripts wait in their transaction's [`SideEffects`] until it commits.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use velodrome_control::features::Features;
use velodrome_data::ZeroCopyValue;
use velodrome_metrics::Metrics;
use velodrome_metrics::command_times::TimingSample;
use velodrome_metrics::latency_events::Spike;
use velodrome_metrics::slow_log::{Excerpt, LoggedCommand, Measured, SlowCommand};
use velodrome_net::ConnId;
use velodrome_protocol::command::{Command, CommandLog, Route, Spec, find_full, flags};
use velodrome_protocol::resp::{Args, ArgumentBuffer};
use velodrome_ring::group_of;
use velodrome_transactions::{Reply, Source};

use crate::mail::batch::{Message, NO_SLOT, Request, Ticket};
use crate::mail::client::{Client, Report};
use crate::mail::step::Op;
use crate::pubsub::MessageOrigin;
use crate::pubsub::events::{Side, put_sources_first};
use crate::session::Session;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::budget::TurnBudget;
use crate::shard::store::maintenance::value_len_of;
use crate::transaction::side_effects::{Announcement, Counted, Notable, RareEffects, SideEffects};

/// About what a request takes beside its command: its bytes come and go.
pub(super) const REQUEST_NS: u64 = 1000;

/// When a request is counted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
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
    (bytes, tail): (&[u8], Option<&ZeroCopyValue>),
) {
    metrics.calls.record_reply(spec, bytes);
    metrics.reply_bytes = bytes.len() + tail.map_or(0, |tail| tail.value.len());
    budget.add_output(bytes.len());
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
        self.worker.is_monitored() && !is_transaction(session, spec, args)
    }

    /// Records a client's request that has run, was forwarded, or has begun as a transaction.
    #[inline(always)]
    pub(super) fn record_request(
        &mut self,
        session: &mut Session,
        (spec, args): (&Spec, Args<'_>),
        outcome: Outcome,
        is_shown: bool,
    ) {
        if outcome == Outcome::Ran {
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

    /// Like [`reply`], for one that has been assembled.
    #[inline]
    pub(crate) fn record_reply(&mut self, spec: &Spec, assembled: &Reply) {
        reply(&mut self.env.metrics, &mut self.env.budget, spec, (&assembled.bytes, None));
        self.env.metrics.reply_bytes = assembled.len_bytes();
    }

    /// Records the error of a command that has run.
    pub(super) fn record_failure(&mut self, spec: &Spec, error: &str) {
        self.env.metrics.calls.failed(spec, error.as_bytes());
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
        let metrics = &mut self.env.metrics;
        side_effects.calls.iter().for_each(|(spec, count)| metrics.calls.count_many(spec, *count));
        for &(spec, took_ns, weight) in &side_effects.timings {
            metrics.command_times.add(spec, 0, took_ns, weight);
        }
        if side_effects.rare.is_some() || self.worker.is_monitored() {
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
        let calls = &mut self.env.metrics.calls;
        for (counted, code, count) in &rare.errors {
            (0..*count).for_each(|_| match *counted {
                Counted::Failed(spec) => calls.failed(spec, code),
                Counted::Rejected(spec) => calls.rejected(spec, &String::from_utf8_lossy(code)),
                Counted::Twice => calls.uncount_error(code),
            });
        }
        // Notifications of earlier commands come first.
        self.store.publish_events(&mut self.env);
        put_sources_first(&mut rare.messages, |message| match message {
            Announcement::Event(event) => event.side,
            Announcement::Publication(_) => Side::Neither,
        });
        for message in &rare.messages {
            match message {
                Announcement::Event(event) => self.store.publish_event(&mut self.env, event),
                Announcement::Publication(it) => {
                    self.store.announce(&mut self.env, it.clone(), MessageOrigin::Transaction)
                }
            }
        }
        let Some(client) = client else { return };
        rare.restores.iter().for_each(|(spec, source)| self.audit(client, spec, *source));
        for Notable { spec, measured, args, client: changed } in &rare.notable {
            self.log_for(changed.as_ref().unwrap_or(client), spec, *measured, args.all());
        }
        if self.worker.is_monitored() {
            self.worker.show_transaction(
                &self.env,
                &rare.monitored,
                rare.unmonitored,
                &client.peer,
                exec,
            );
        }
        // Only the client's shard can describe its connection.
        for denial in rare.denials {
            let (client, denial) = (client.clone(), Box::new(denial));
            self.env.send(client.shard, Message::Denied { client, denial });
        }
    }

    /// Starts to time a command unless its weight is 0.
    #[inline]
    pub(crate) fn begin_timing(&self, weight: u32, wire: &impl Wire) -> Option<TimingSample> {
        (weight > 0).then(|| TimingSample { began_ns: wire.now_ns(), weight })
    }

    /// Whether the command that has just run was timed, or has a reply for the command log.
    #[inline]
    pub(crate) fn is_measured(&self, timed: Option<TimingSample>) -> bool {
        timed.is_some() || self.env.metrics.reply_bytes > self.env.thresholds.reply_bytes
    }

    /// Ends the timing of a command of this shard's client.
    #[inline(never)]
    pub(crate) fn end_timing(
        &mut self,
        timed: Option<TimingSample>,
        (spec, args): (&'static Spec, Args<'_>),
        client: (&str, &str),
        wire: &impl Wire,
    ) {
        if let Some(measured) = self.measure(timed, spec, args, wire)
            && self.env.thresholds.are_reached(measured, args)
            && let Some(command) = self.note(spec, measured, args)
        {
            self.write_logs(&command, client);
        }
    }

    /// Measures a command that has just run, unless it goes on elsewhere and is measured there.
    #[inline]
    fn measure(
        &mut self,
        timed: Option<TimingSample>,
        spec: &'static Spec,
        args: Args<'_>,
        wire: &impl Wire,
    ) -> Option<Measured> {
        let took_ns = timed.map_or(Some(0), |timed| self.record_time(timed, spec, args, wire))?;
        Some(Measured { took_ns, reply_bytes: self.env.metrics.reply_bytes })
    }

    /// Records how long a command has taken, unless it goes on elsewhere and is timed there.
    fn record_time(
        &mut self,
        timed: TimingSample,
        spec: &'static Spec,
        args: Args<'_>,
        wire: &impl Wire,
    ) -> Option<u64> {
        let now_ns = wire.now_ns();
        // Fast commands finish their batch, which would otherwise be parsed and prefetched again.
        if timed.weight == 1 {
            self.env.budget.check_time(now_ns);
        }
        if self.env.metrics.runs_elsewhere {
            return None;
        }
        let took_ns = now_ns.saturating_sub(timed.began_ns);
        let times = &mut self.env.metrics.command_times;
        let queued_ns = timed.began_ns.saturating_sub(times.since_ns);
        times.add(spec, queued_ns, took_ns, timed.weight);
        if let Some(client) = times.cost_client.filter(|_| spec.full_name != "client|cost") {
            self.env.metrics.costs.add(client, queued_ns, took_ns);
        }
        if self.store.is_replicated()
            && let Some((key, _)) = spec.keys_in(args).next()
        {
            self.add_group_time(
                velodrome_ring::slot(key),
                (took_ns + REQUEST_NS) * u64::from(timed.weight),
            );
        }
        Some(took_ns)
    }

    pub(super) fn add_group_time(&self, slot: u16, ns: u64) {
        self.env.node_state.group_ns[usize::from(group_of(slot))].fetch_add(ns, Ordering::Relaxed);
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
        let is_counted = is_separate && op.spec.is_some_and(|spec| spec.full_name != "client|cost");
        if let Some(client) = op.request.caller.cost_client().filter(|_| is_counted) {
            self.env.metrics.costs.add(client, 0, took_ns);
        }
        if is_counted && self.store.is_replicated() && op.request.slot != NO_SLOT {
            self.add_group_time(op.request.slot, took_ns + REQUEST_NS);
        }
        took_ns
    }

    /// The command logs whose thresholds a command reaches, each with the amount to log.
    fn logs_for(
        &self,
        measured: Measured,
        args: Args<'_>,
    ) -> impl Iterator<Item = (CommandLog, u64)> + use<> {
        let limits = self.env.config.command_log_limits();
        let amounts = [
            (CommandLog::Slow, measured.took_ns / 1000),
            (CommandLog::LargeRequest, request_bytes(args)),
            (CommandLog::LargeReply, measured.reply_bytes as u64),
        ];
        amounts.into_iter().filter(move |(log, amount)| {
            let threshold = u64::try_from(limits[*log as usize].0);
            threshold.is_ok_and(|it| *amount > it || *amount == it && *log == CommandLog::Slow)
        })
    }

    /// Has a notable forwarded request logged by the shard that knows its client.
    pub(crate) fn report_if_notable(
        &mut self,
        from: u16,
        request: &Request,
        measured: Measured,
        args: Args<'_>,
    ) {
        let spec = Spec::of(args).ok().filter(|_| self.env.thresholds.are_reached(measured, args));
        let Some(command) = spec.and_then(|spec| self.note(spec, measured, args)) else { return };
        match request.ticket {
            Ticket::Reply { conn, .. } => {
                self.report_command((from, conn, request.caller.client), command)
            }
            _ => self.write_logs(&command, ("", "")),
        }
    }

    /// Records a command of a transaction wherever it is notable.
    pub(crate) fn log_for(
        &mut self,
        client: &Client,
        spec: &'static Spec,
        measured: Measured,
        args: Args<'_>,
    ) {
        match self.note(spec, measured, args) {
            None => {}
            Some(command) if client.peer.is_empty() => {
                self.report_command((client.shard, client.conn, client.id), command)
            }
            Some(command) => self.write_logs(&command, (&client.peer, &client.name)),
        }
    }

    /// Has an administrative command audited by the node that knows its client.
    pub(crate) fn audit(&mut self, client: &Client, spec: &Spec, source: Source) {
        let Client { shard, conn, id, .. } = *client;
        if self.env.routes.is_local(shard) || !self.env.supports(shard, Features::CLIENT_REPORTS) {
            return client.audit(spec, source);
        }
        let report = Report::Audit { command: spec.full_name.to_owned() };
        self.env.send(shard, Message::Report { conn, client: id, report });
    }

    fn report_command(
        &mut self,
        (shard, conn, client): (u16, ConnId, u64),
        command: LoggedCommand,
    ) {
        if self.env.supports(shard, Features::CLIENT_REPORTS) {
            self.env
                .send(shard, Message::Report { conn, client, report: Report::Command(command) });
        } else {
            self.write_logs(&command, ("", ""));
        }
    }

    /// Logs what another shard reports of a client of this one.
    pub(crate) fn take_report(&mut self, conn: ConnId, id: u64, report: &Report) {
        let session = self.worker.session(conn).filter(|session| session.id() == id);
        let gone = || Arc::new(Client::anonymous(self.env.id, conn, id));
        let client = session.map_or_else(gone, |session| session.client(self.env.id).clone());
        match report {
            Report::Command(command) => self.write_logs(command, (&client.peer, &client.name)),
            Report::Audit { command } => {
                find_full(command.as_bytes()).inspect(|spec| client.audit(spec, Source::Script));
            }
        }
    }

    fn write_logs(&mut self, command: &LoggedCommand, client: (&str, &str)) {
        for &(log, amount) in &command.amounts {
            let (id, at_s) = (self.env.node_state.next_log_id(log), self.env.ctx.wall_ms() / 1000);
            let (_, entries_max) = self.env.config.command_log_limits()[log as usize];
            let (excerpt, client) = (command.excerpt.clone(), [client.0.into(), client.1.into()]);
            let entry = SlowCommand { id, at_s, amount, excerpt, client };
            self.env.metrics.command_logs[log as usize].record(entry, entries_max);
        }
    }

    /// Counts a command among the hot keys and the latency spikes. Returns it if it also belongs in a log.
    fn note(
        &mut self,
        spec: &'static Spec,
        measured: Measured,
        args: Args<'_>,
    ) -> Option<LoggedCommand> {
        if let Some(tracker) = self.env.metrics.hot_keys.as_mut().filter(|it| it.is_active()) {
            let keys: Vec<_> =
                spec.keys_in(args).map(|(key, _)| (key, velodrome_ring::slot(key))).collect();
            tracker.record(
                &keys,
                [measured.took_ns, request_bytes(args) + measured.reply_bytes as u64],
            );
        }
        self.took(Spike::Command, measured.took_ns / 1_000_000);
        let amounts: Vec<_> = self.logs_for(measured, args).collect();
        if amounts.is_empty() || spec.flags.contains(flags::SKIP_SLOWLOG) {
            return None;
        }
        let named = self.with_first_line(spec, args);
        let excerpt = Excerpt::of(spec, named.as_ref().map_or(args, ArgumentBuffer::all));
        Some(LoggedCommand { amounts, excerpt })
    }

    /// EVALSHA with the beginning of its script behind the name, which says little to people.
    fn with_first_line(&self, spec: &Spec, args: Args<'_>) -> Option<ArgumentBuffer> {
        let sha1 = args.try_get(1).filter(|_| spec.name.starts_with("evalsha"))?;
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
        from: u16,
        request: &Request,
        spec: &Spec,
        args: Args<'_>,
        wire: &mut W,
        run: impl FnOnce(&mut Self, &mut W),
    ) {
        let weight = self.env.metrics.command_times.weight_of(spec, args, value_len_of(args));
        let timed = self.begin_timing(weight, wire);
        self.env.metrics.begin_command();
        run(self, wire);
        if self.is_measured(timed)
            && let Ok(spec) = Spec::of(args)
            && let Some(measured) = self.measure(timed, spec, args, wire)
        {
            self.report_if_notable(from, request, measured, args);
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
            self.env.metrics.latency_events.add(spike, self.env.ctx.wall_ms() / 1000, ms);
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
