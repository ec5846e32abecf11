//! How long commands take: each is timed where it runs.

use std::sync::atomic::Ordering;

use velodrome_metrics::command_times::{Extent, TimingSample};
use velodrome_metrics::latency_events::Spike;
use velodrome_metrics::slow_log::SlowCommand;
use velodrome_protocol::command::{Spec, flags};
use velodrome_protocol::resp::Args;
use velodrome_ring::group_of;

use crate::mail::argument_buffer::ArgumentBuffer;
use crate::session::wire::Wire;
use crate::session::{MultiShardTiming, Session};
use crate::shard::Shard;
use crate::shard::maintenance::value_len_of;

/// About what a request takes beside its command: its bytes come and go.
const REQUEST_NS: u64 = 1000;

/// Whether this is EVAL or one of its relatives.
fn runs_script(spec: &Spec) -> bool {
    spec.flags.contains(flags::NO_MANDATORY_KEYS)
}

impl Shard {
    /// Starts to time a command unless its weight is 0.
    #[inline]
    pub(crate) fn begin_timing(&self, weight: u32, wire: &impl Wire) -> Option<TimingSample> {
        (weight > 0).then(|| TimingSample { began_ns: wire.now_ns(), weight })
    }

    /// Ends the timing of a command.
    pub(crate) fn end_timing(
        &mut self,
        timed: TimingSample,
        extent: Extent,
        args: Args<'_>,
        client: (&str, &str),
        wire: &impl Wire,
    ) {
        let now_ns = wire.now_ns();
        self.budget.check_time(now_ns);
        let Ok(spec) = Spec::of(args) else { return };
        let took_ns = now_ns.saturating_sub(timed.began_ns);
        let times = &mut self.metrics.command_times;
        let queued_ns = timed.began_ns.saturating_sub(times.since_ns);
        if extent == Extent::Whole {
            times.add(spec, queued_ns, took_ns, timed.weight);
        }
        if extent != Extent::Nothing
            && let Some(client) = times.cost_client.filter(|_| spec.full_name != "client|cost")
        {
            self.metrics.costs.add(client, queued_ns, took_ns);
        }
        if extent != Extent::Nothing
            && self.replication.is_enabled()
            && let Some((key, _)) = spec.keys_in(args).next()
        {
            let group = group_of(velodrome_ring::slot(key));
            let ns = (took_ns + REQUEST_NS) * u64::from(timed.weight);
            self.node_state.group_ns[usize::from(group)].fetch_add(ns, Ordering::Relaxed);
        }
        self.enter_if_slow(spec, took_ns, args, client);
    }

    /// Remembers a command that has begun to run on several shards.
    pub(crate) fn begin_gathering(
        &self,
        session: &mut Session,
        timed: TimingSample,
        args: Args<'_>,
    ) {
        // The time for which a command waits says nothing.
        let waits = |spec: &&Spec| spec.name == "wait" || spec.flags.contains(flags::BLOCKING);
        let Some(spec) = session.last_command.filter(|spec| !waits(spec)) else { return };
        // What works on keys is timed where these are, but a script is more than the commands that it calls.
        let has_keys = spec.keys_in(args).next().is_some() && !runs_script(spec);
        let is_timed = has_keys || spec.name == "exec";
        let args = if is_timed { ArgumentBuffer::default() } else { ArgumentBuffer::of(args) };
        let queued_ns = timed.began_ns.saturating_sub(self.metrics.command_times.since_ns);
        session.profile.multi_shard_timing = Some(MultiShardTiming { timed, queued_ns, args });
    }

    /// Ends the timing of such a command. It took as long as its client waited, because it runs beside others,
    /// a few steps a turn.
    pub(crate) fn end_gathering(&mut self, session: &mut Session, wire: &impl Wire) {
        let Some(MultiShardTiming { timed, queued_ns, args }) =
            session.profile.multi_shard_timing.take()
        else {
            return;
        };
        let Some(spec) = session.last_command else { return };
        let took_ns = wire.now_ns().saturating_sub(timed.began_ns);
        self.metrics.command_times.add(spec, queued_ns, took_ns, timed.weight);
        if !args.all().is_empty() {
            let client = (&*session.profile.peer, &*session.profile.name);
            self.enter_if_slow(spec, took_ns, args.all(), client);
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
        let (took_us, slow_us) = (took_ns / 1000, self.config.slowlog_slower_than_us);
        let at_s = self.ctx.wall_ms() / 1000;
        if slow_us >= 0 && took_us >= slow_us as u64 && !spec.flags.contains(flags::SKIP_SLOWLOG) {
            let id = self.node_state.next_slow_id();
            let named = self.with_first_line(spec, args);
            let args = named.as_ref().map_or(args, ArgumentBuffer::all);
            let slow = SlowCommand { id, at_s, took_us, spec, args, client };
            self.metrics.slow_log.record(&slow, self.config.slowlog_entries_max);
        }
        self.took(Spike::Command, took_us / 1000);
    }

    /// EVALSHA with the beginning of its script behind the name, which says little to people.
    fn with_first_line(&self, spec: &Spec, args: Args<'_>) -> Option<ArgumentBuffer> {
        let sha1 = args.try_get(1).filter(|_| spec.name.starts_with("evalsha"))?;
        let text = self.node_state.scripts.get(sha1, &self.node_state.script_store)?;
        let line = text.split(|byte| *byte == b'\n').find(|line| !line.trim_ascii().is_empty())?;
        let named = [sha1, b": ", line.trim_ascii()].concat();
        let mut buffer = ArgumentBuffer::default();
        let words = [args.get(0), &named].into_iter().chain(args.slice(2).iter());
        buffer.push(words);
        Some(buffer)
    }

    /// Times what `run` does for a client of another shard.
    pub(crate) fn run_timed(
        &mut self,
        spec: &Spec,
        args: Args<'_>,
        extent: Extent,
        wire: &impl Wire,
        run: impl FnOnce(&mut Self),
    ) {
        let weight = self.metrics.command_times.weight_of(spec, args, value_len_of(args));
        let timed = self.begin_timing(weight, wire);
        run(self);
        if let Some(timed) = timed {
            self.end_timing(timed, extent, args, ("", ""), wire);
        }
    }

    /// Ends a group of turns. `cpu_ns` is the processor time that the thread has used so far.
    pub(crate) fn turns_took(&mut self, cpu_ns: u64) {
        self.metrics.poll_times.measure(cpu_ns);
        let longest_us = self.metrics.turn_times.measure(cpu_ns);
        self.took(Spike::Turn, longest_us / 1000);
    }

    fn took(&mut self, spike: Spike, ms: u64) {
        let threshold_ms = self.config.latency_threshold_ms;
        if threshold_ms > 0 && ms >= threshold_ms {
            self.metrics.latency_events.add(spike, self.ctx.wall_ms() / 1000, ms);
        }
    }
}
