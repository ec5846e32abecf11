//! SLOWLOG, COMMANDLOG, LATENCY and the sessions of HOTKEYS: this shard's part. `server/crates/metrics/src/merge.rs` combines the parts of all shards.

use std::collections::BTreeMap;

use velodrome_metrics::buckets::{Buckets, lower_bound_us};
use velodrome_metrics::hot_keys::HotKeyTracker;
use velodrome_monitoring::by_command::{CommandStats, by_command};
use velodrome_protocol::command::{
    CommandLog, HotKeysCommand, LatencyCommand, SlowlogCommand, Spec,
};
use velodrome_protocol::resp::Encoder;

use crate::shard::Shard;

pub(crate) fn slowlog(
    shard: &mut Shard,
    log: CommandLog,
    command: SlowlogCommand,
    out: &mut Encoder<'_>,
) {
    // The maximum length limits the entries of the whole node, not of each shard.
    let (_, entries_max) = shard.env.config.command_log_limits()[log as usize];
    let entries = &mut shard.env.metrics.command_logs[log as usize];
    entries.remove_before(shard.env.node_state.log_ids(log).saturating_sub(entries_max as u64));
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

pub(crate) fn latency(shard: &mut Shard, command: &LatencyCommand<'_>, out: &mut Encoder<'_>) {
    match command {
        LatencyCommand::Latest | LatencyCommand::Doctor => {
            shard.env.metrics.latency_events.write_latest(out)
        }
        LatencyCommand::History { event } | LatencyCommand::Graph { event } => {
            shard.env.metrics.latency_events.write_history(event, out)
        }
        LatencyCommand::Reset { events } => {
            let is_selected = |name: &str| {
                let named = |event: &[u8]| event.eq_ignore_ascii_case(name.as_bytes());
                events.is_empty() || events.iter().any(named)
            };
            if !events.is_empty() && is_selected("commandstats") {
                shard.env.metrics.calls.reset_commands();
                shard.env.metrics.command_times.reset();
                shard.publish();
            }
            out.integer(shard.env.metrics.latency_events.reset(is_selected) as i64);
        }
        LatencyCommand::Histogram { .. } => {
            shard.publish();
            out.ok();
        }
        LatencyCommand::Commands => unreachable!("the client's shard handles it"),
    }
}

/// LATENCY HISTOGRAM of the named commands, or of all if none is named. All shards must have
/// published their metrics.
pub(crate) fn histograms(shard: &Shard, names: &[Vec<u8>], out: &mut Encoder<'_>) {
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
    fn slow_log_length_limit_spans_all_shards() {
        let mut conversation = TestClient::new();
        conversation.check(&[("CONFIG SET slowlog-max-len 3", "+OK")]);
        let args = Args::new(b"", &[]);
        let spec = find(b"get").unwrap();
        for round in 0..5 {
            let id = conversation.shard.env.node_state.next_log_id(super::CommandLog::Slow);
            // Half of the slow commands ran on another shard.
            if round % 2 == 0 {
                let slow = SlowCommand {
                    id,
                    at_s: 0,
                    amount: 1,
                    excerpt: Excerpt::of(spec, args),
                    client: Default::default(),
                };
                conversation.shard.env.metrics.command_logs[super::CommandLog::Slow as usize]
                    .record(slow, 3);
            }
        }
        conversation.check(&[
            ("SLOWLOG LEN", ":2"),
            ("SLOWLOG RESET", "+OK"),
            ("SLOWLOG LEN", ":0"),
        ]);
    }

    #[test]
    fn spikes_are_reported_until_reset() {
        let mut conversation = TestClient::new();
        conversation.shard.env.metrics.latency_events.add(Spike::Turn, 7, 3);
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
