//! How long commands take: each is timed where it runs.

use std::sync::atomic::Ordering;

use velodrome_metrics::command_times::TimingSample;
use velodrome_metrics::latency_events::Spike;
use velodrome_metrics::slow_log::SlowCommand;
use velodrome_net::ConnId;
use velodrome_protocol::command::{Spec, flags};
use velodrome_protocol::resp::{Args, ArgumentBuffer};
use velodrome_ring::group_of;

use crate::mail::batch::{Message, NO_SLOT, Request, Ticket};
use crate::mail::step::Op;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::store::maintenance::value_len_of;

/// About what a request takes beside its command: its bytes come and go.
const REQUEST_NS: u64 = 1000;

impl Shard {
    /// Starts to time a command unless its weight is 0.
    #[inline]
    pub(crate) fn begin_timing(&self, weight: u32, wire: &impl Wire) -> Option<TimingSample> {
        (weight > 0).then(|| TimingSample { began_ns: wire.now_ns(), weight })
    }

    /// Ends the timing of a command of this shard's client.
    pub(crate) fn end_timing(
        &mut self,
        timed: TimingSample,
        args: Args<'_>,
        client: (&str, &str),
        wire: &impl Wire,
    ) {
        if let Some((spec, took_ns)) = self.record_time(timed, args, wire) {
            self.enter_if_slow(spec, took_ns, args, client);
        }
    }

    /// Records how long a command has taken, unless it goes on elsewhere and is timed there.
    fn record_time(
        &mut self,
        timed: TimingSample,
        args: Args<'_>,
        wire: &impl Wire,
    ) -> Option<(&'static Spec, u64)> {
        let now_ns = wire.now_ns();
        self.env.budget.check_time(now_ns);
        let spec = Spec::of(args).ok().filter(|_| !self.env.metrics.runs_elsewhere)?;
        let took_ns = now_ns.saturating_sub(timed.began_ns);
        let times = &mut self.env.metrics.command_times;
        let queued_ns = timed.began_ns.saturating_sub(times.since_ns);
        times.add(spec, queued_ns, took_ns, timed.weight);
        if let Some(client) = times.cost_client.filter(|_| spec.full_name != "client|cost") {
            self.env.metrics.costs.add(client, queued_ns, took_ns);
        }
        if self.store.replication.is_enabled()
            && let Some((key, _)) = spec.keys_in(args).next()
        {
            self.add_group_time(
                velodrome_ring::slot(key),
                (took_ns + REQUEST_NS) * u64::from(timed.weight),
            );
        }
        Some((spec, took_ns))
    }

    fn add_group_time(&self, slot: u16, ns: u64) {
        self.env.node_state.group_ns[usize::from(group_of(slot))].fetch_add(ns, Ordering::Relaxed);
    }

    /// Ends the timing of a transaction's operation. `is_separate` unless it runs within the timing
    /// of its client's command.
    pub(super) fn op_took(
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
        if is_counted && self.store.replication.is_enabled() && op.request.slot != NO_SLOT {
            self.add_group_time(op.request.slot, took_ns + REQUEST_NS);
        }
        took_ns
    }

    /// Whether a command that has taken this long belongs into the slow log or among the spikes.
    pub(super) fn is_slow(&self, took_ns: u64) -> bool {
        let (slow_us, spike_ms) =
            (self.env.config.slowlog_slower_than_us, self.env.config.latency_threshold_ms);
        u64::try_from(slow_us).is_ok_and(|slow_us| took_ns / 1000 >= slow_us)
            || spike_ms > 0 && took_ns / 1_000_000 >= spike_ms
    }

    /// Has a slow forwarded request logged by the shard that knows its client.
    pub(super) fn report_if_slow(
        &mut self,
        from: u16,
        request: &Request,
        took_ns: u64,
        args: Args<'_>,
    ) {
        match request.ticket {
            _ if !self.is_slow(took_ns) => {}
            Ticket::Reply { conn, .. } if self.env.routes.is_local(from) => {
                self.env
                    .send(from, Message::Slow { conn, took_ns, args: ArgumentBuffer::of(args) });
            }
            _ => self.enter_slow_request(None, took_ns, args),
        }
    }

    /// Logs a forwarded request of the client on `conn`.
    pub(crate) fn enter_slow_request(
        &mut self,
        conn: Option<ConnId>,
        took_ns: u64,
        args: Args<'_>,
    ) {
        let profile =
            conn.and_then(|conn| self.worker.session(conn)).map(|session| &session.profile);
        let (peer, name) = profile.map(|it| (it.peer.clone(), it.name.clone())).unwrap_or_default();
        if let Ok(spec) = Spec::of(args) {
            self.enter_if_slow(spec, took_ns, args, (&peer, &name));
        }
    }

    /// Enters a command into the slow log and among the spikes if it took long.
    pub(super) fn enter_if_slow(
        &mut self,
        spec: &'static Spec,
        took_ns: u64,
        args: Args<'_>,
        client: (&str, &str),
    ) {
        let (took_us, slow_us) = (took_ns / 1000, self.env.config.slowlog_slower_than_us);
        let at_s = self.env.ctx.wall_ms() / 1000;
        if slow_us >= 0 && took_us >= slow_us as u64 && !spec.flags.contains(flags::SKIP_SLOWLOG) {
            let id = self.env.node_state.next_slow_id();
            let named = self.with_first_line(spec, args);
            let args = named.as_ref().map_or(args, ArgumentBuffer::all);
            let slow = SlowCommand { id, at_s, took_us, spec, args, client };
            self.env.metrics.slow_log.record(&slow, self.env.config.slowlog_entries_max);
        }
        self.took(Spike::Command, took_us / 1000);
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
        self.env.metrics.runs_elsewhere = false;
        run(self, wire);
        if let Some((_, took_ns)) = timed.and_then(|timed| self.record_time(timed, args, wire)) {
            self.report_if_slow(from, request, took_ns, args);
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
