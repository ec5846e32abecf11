//! SLOWLOG, COMMANDLOG, LATENCY and the sessions of HOTKEYS.

use std::collections::BTreeMap;

use velodrome_metrics::buckets::{Buckets, lower_bound_us};
use velodrome_metrics::hot_keys::HotKeyTracker;
use velodrome_metrics::latency_report;
use velodrome_metrics::slow_log::SlowLog;
use velodrome_monitoring::by_command::{CommandStats, by_command};
use velodrome_protocol::command::{
    CommandLog, HotKeysCommand, LatencyCommand, SlowlogCommand, Spec,
};
use velodrome_protocol::resp::{Args, Encoded, Encoder, Proto};
use velodrome_transactions::Reply;

use crate::shard::Shard;

pub(super) fn slowlog(
    shard: &Shard,
    log: CommandLog,
    command: SlowlogCommand,
    out: &mut Encoder<'_>,
) {
    let (_, entries_max) = shard.env.config.command_log_limits()[log as usize];
    let mut entries = shard.env.node_state.command_logs[log as usize].lock();
    // The limit may have been lowered since the last entry.
    entries.truncate(entries_max);
    run_on_log(&mut entries, command, out);
}

pub(super) fn run_on_log(entries: &mut SlowLog, command: SlowlogCommand, out: &mut Encoder<'_>) {
    match command {
        SlowlogCommand::Get { count } => {
            entries.write(count.map_or(usize::MAX, |count| count as usize), out)
        }
        SlowlogCommand::Len => out.integer(entries.count() as i64),
        SlowlogCommand::Reset => {
            entries.reset();
            out.ok();
        }
    }
}

pub(crate) fn track_hot_keys(
    shard: &mut Shard,
    command: HotKeysCommand<'_>,
    out: &mut Encoder<'_>,
) {
    let now = shard.env.moment();
    let is_active = shard.env.metrics.is_tracking_keys();
    match (command, &mut shard.env.metrics.hot_keys) {
        (HotKeysCommand::Start(..), _) if is_active => {
            out.error("ERR hotkey tracking session already in progress")
        }
        (HotKeysCommand::Reset, _) if is_active => {
            out.error("ERR hotkey tracking session in progress, stop tracking first")
        }
        (HotKeysCommand::Start(session, slots), tracker) => {
            *tracker = Some(Box::new(HotKeyTracker::new(session, slots, now)));
            out.ok();
        }
        (HotKeysCommand::Reset, tracker) => {
            *tracker = None;
            out.ok();
        }
        (HotKeysCommand::Stop, Some(tracker)) if is_active => {
            tracker.stop(now);
            out.ok();
        }
        (HotKeysCommand::Get, Some(tracker)) => tracker.write(now, out),
        (HotKeysCommand::Stop | HotKeysCommand::Get, _) => out.null(),
    }
    shard.env.choose_timing();
}

/// The sub-commands of LATENCY that are questions.
pub(super) fn report(shard: &Shard, command: LatencyCommand<'_>, out: &mut Encoder<'_>) {
    let events = || shard.env.node_state.latency_events.lock();
    match command {
        LatencyCommand::Latest => events().write_latest(out),
        LatencyCommand::History { event } => events().write_history(event, out),
        LatencyCommand::Doctor => {
            let latest = Reply::of(Proto::Resp2, |out| events().write_latest(out));
            latency_report::doctor(Encoded(&latest.bytes), out);
        }
        LatencyCommand::Graph { event } => {
            let history = Reply::of(Proto::Resp2, |out| events().write_history(event, out));
            latency_report::graph(&String::from_utf8_lossy(event), Encoded(&history.bytes), out);
        }
        LatencyCommand::Histogram { commands } => histograms(shard, commands, out),
        LatencyCommand::Reset { .. } | LatencyCommand::Commands => {
            unreachable!("{command:?} is no question")
        }
    }
}

/// This shard's part of LATENCY RESET. The first shard to run it finds the node's spikes.
pub(super) fn reset(shard: &mut Shard, events: Args<'_>, out: &mut Encoder<'_>) {
    let is_selected = |name: &str| {
        let named = |event: &[u8]| event.eq_ignore_ascii_case(name.as_bytes());
        events.is_empty() || events.iter().any(named)
    };
    if !events.is_empty() && is_selected("commandstats") {
        shard.env.metrics.calls.reset_commands();
        shard.env.metrics.command_times.reset();
        shard.publish();
    }
    out.integer(shard.env.node_state.latency_events.lock().reset(is_selected) as i64);
}

/// LATENCY HISTOGRAM of the named commands, or of all if none is named.
fn histograms(shard: &Shard, names: Args<'_>, out: &mut Encoder<'_>) {
    let is_selected = |spec| names.is_empty() || names.iter().any(|name| names_command(name, spec));
    let commands =
        by_command(&shard.env.node_state.gauges).filter(|command| is_selected(command.spec));
    // This call has been counted, but has no duration yet.
    let is_this_call =
        |it: &CommandStats| it.calls == 1 && it.spec.full_name == "latency|histogram";
    let commands: Vec<CommandStats> =
        commands.filter(|it| shard.env.config.latency_tracking && !is_this_call(it)).collect();
    out.map(commands.len());
    for CommandStats { spec, calls, executed, .. } in commands {
        out.field(spec.full_name).map(2);
        out.field("calls").integer(calls as i64);
        write_doubling(&executed, calls, out.field("histogram_usec"));
    }
}

/// Whether `name` is the command or, for a sub-command, its container.
fn names_command(name: &[u8], spec: &Spec) -> bool {
    let container = spec.full_name.split('|').next().unwrap_or_default();
    [spec.full_name, container].iter().any(|known| known.as_bytes().eq_ignore_ascii_case(name))
}

/// Writes the cumulative buckets of LATENCY HISTOGRAM: how many of `calls` took at most 1, 2, 4 …
/// µs. Omits buckets that add none. The sampled calls are scaled up to all calls.
fn write_doubling(timed: &Buckets, calls: u64, out: &mut Encoder<'_>) {
    let mut steps = BTreeMap::new();
    let mut timed_so_far = 0;
    for (bucket, count) in timed.0.iter().enumerate().filter(|(_, count)| **count > 0) {
        timed_so_far += count;
        let longest_us = lower_bound_us(bucket + 1) - 1;
        steps.insert(longest_us.next_power_of_two(), timed_so_far);
    }
    out.map(steps.len());
    for (us, timed) in steps {
        out.integer(us as i64);
        out.integer((u128::from(calls) * u128::from(timed) / u128::from(timed_so_far)) as i64);
    }
}

#[cfg(test)]
mod tests {
    use velodrome_protocol::command::find;
    use velodrome_protocol::resp::Args;

    use crate::simulation::test_client::TestClient;
    use velodrome_metrics::latency_events::Spike;
    use velodrome_metrics::slow_log::{Excerpt, SlowCommand};

    #[test]
    fn a_lower_length_limit_shortens_the_slow_log() {
        let mut conversation = TestClient::new();
        let excerpt = Excerpt::of(find(b"get").unwrap(), Args::new(b"", &[]));
        let node_state = conversation.shard.env.node_state.clone();
        for _ in 0..5 {
            let slow = SlowCommand {
                at_s: 0,
                amount: 1,
                excerpt: excerpt.clone(),
                client: Default::default(),
            };
            node_state.command_logs[super::CommandLog::Slow as usize].lock().record(slow, 4);
        }
        conversation.check(&[
            ("SLOWLOG LEN", ":4"),
            ("CONFIG SET slowlog-max-len 3", "+OK"),
            ("SLOWLOG LEN", ":3"),
            ("SLOWLOG RESET", "+OK"),
            ("SLOWLOG LEN", ":0"),
        ]);
    }

    #[test]
    fn spikes_are_reported_until_reset() {
        let mut conversation = TestClient::new();
        conversation.shard.env.node_state.latency_events.lock().add(Spike::Turn, 7, 3);
        conversation.check(&[
            ("LATENCY LATEST", "*1 *4 $4 turn :7 :3 :3"),
            ("LATENCY HISTORY turn", "*1 *2 :7 :3"),
            ("LATENCY HISTORY command", "*0"),
            ("LATENCY RESET command", ":0"),
            ("LATENCY RESET", ":1"),
            ("LATENCY LATEST", "*0"),
            ("SLOWLOG LEN", ":0"),
            ("SLOWLOG GET", "*0"),
            ("SLOWLOG RESET", "+OK"),
        ]);
    }

    #[test]
    fn histogram_buckets_double_and_scale_to_all_calls() {
        let mut conversation = TestClient::new();
        let get = find(b"get").unwrap();
        let metrics = &mut conversation.shard.env.metrics;
        (0..24).for_each(|_| metrics.calls.count(get));
        metrics.command_times.add(get, 0, 1_000, 4);
        metrics.command_times.add(get, 0, 3_000, 4);
        metrics.command_times.add(get, 0, 4_000, 4);
        let get = "$3 get *4 $5 calls :24 $14 histogram_usec *4 :1 :8 :4 :24";
        conversation.check(&[
            ("LATENCY HISTOGRAM get", &format!("*2 {get}")),
            ("LATENCY HISTOGRAM set", "*0"),
        ]);
    }
}
