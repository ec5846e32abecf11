//! MEMORY sub-commands about the node: STATS, MAP, FORECAST, DOCTOR, MALLOC-STATS, PURGE.
//!
//! They report each shard's last published metrics; only MAP and FORECAST inspect the engine.

use std::sync::atomic::Ordering;

use velodrome_metrics::gauges::Snapshot;
use velodrome_monitoring::sizes::{Contents, ShardCurves};
use velodrome_process::usage::Process;
use velodrome_protocol::command::MemoryCommand;
use velodrome_protocol::resp::Encoder;

use crate::admin::json;
use crate::limits::{RECLAIM_STEPS_PER_TURN_MAX, SEGMENTS_LISTED_MAX};
use crate::shard::Shard;

/// The doctor accepts resident memory up to this percentage of the limit plus
/// `RESIDENT_BYTES_EXTRA`.
const RESIDENT_PERCENT_MAX: u64 = 105;
const RESIDENT_BYTES_EXTRA: u64 = 64 << 20;
/// With less data than this, MEMORY DOCTOR gives no diagnosis.
const DIAGNOSED_BYTES_MIN: u64 = 5 << 20;

/// The sub-commands of MEMORY that are questions.
pub(super) fn report(shard: &Shard, command: MemoryCommand<'_>, out: &mut Encoder<'_>) {
    let node_state = &shard.env.node_state;
    let text = match command {
        MemoryCommand::Stats => return stats(shard, out),
        MemoryCommand::Doctor => {
            let (limit, limit_clients) = limits(shard);
            let process = node_state.process(shard.env.ctx.now_ms);
            diagnosis(&node_state.totals(), &process, limit, limit_clients)
        }
        MemoryCommand::MallocStats => sources(&node_state.totals()),
        _ => unreachable!("{command:?} is no question"),
    };
    out.verbatim(*b"txt", text.as_bytes());
}

/// Runs this shard's part of the other sub-commands.
pub(super) fn run_on_shard(shard: &mut Shard, command: MemoryCommand<'_>, out: &mut Encoder<'_>) {
    shard.publish();
    match command {
        MemoryCommand::Map => out.bulk_str(&map(shard)),
        MemoryCommand::Forecast => {
            let curves = shard.store.engine_mut().hit_ratio_curves();
            let sum = shard.env.node_state.totals();
            let limit_bytes = limits(shard).0;
            let contents = Contents::of(&sum, &shard.env.config, limit_bytes);
            out.bulk_str(&json(&ShardCurves { limit_bytes, curves, contents }));
        }
        MemoryCommand::Purge => {
            shard.store.engine_mut().compact_now();
            shard.store.engine_mut().maintain(shard.env.ctx.now_ms, RECLAIM_STEPS_PER_TURN_MAX);
            out.ok();
        }
        _ => unreachable!("{command:?} is a question, or names a key"),
    }
}

/// The limits on data and on client buffers, in bytes.
fn limits(shard: &Shard) -> (u64, u64) {
    let limit = shard.env.node_state.memory_bytes_max.load(Ordering::Relaxed);
    (limit, shard.env.node_state.client_memory_bytes_max(&shard.env.config, limit))
}

fn stats(shard: &Shard, out: &mut Encoder<'_>) {
    let sum = shard.env.node_state.sums();
    let (limit, limit_clients) = limits(shard);
    let process = shard.env.node_state.process(shard.env.ctx.now_ms);
    let total = sum.accounted_bytes() + sum.client_bytes();
    let overhead = sum.index_bytes() + sum.codec_bytes() + sum.search_bytes() + sum.client_bytes();
    let dataset = total.saturating_sub(overhead);
    let numbers = [
        ("peak.allocated", process.resident_bytes_peak.max(total)),
        ("total.allocated", total),
        ("startup.allocated", 0),
        ("replication.backlog", 0),
        ("clients.slaves", 0),
        ("clients.normal", sum.client_bytes()),
        ("cluster.links", 0),
        ("aof.buffer", 0),
        ("overhead.total", overhead),
        ("keys.count", sum.items()),
        ("keys.bytes-per-key", dataset.checked_div(sum.items()).unwrap_or(0)),
        ("dataset.bytes", dataset),
        ("segments.live.bytes", sum.live_bytes()),
        ("segments.dead.bytes", sum.dead_bytes()),
        ("large-values.bytes", sum.large_bytes()),
        ("codecs.bytes", sum.codec_bytes()),
        ("limit.bytes", limit),
        ("clients.limit.bytes", limit_clients),
    ];
    out.map(numbers.len() + 2);
    for (name, number) in numbers {
        out.field(name).integer(number as i64);
    }
    out.field("dataset.percentage").double(100.0 * dataset as f64 / total.max(1) as f64);
    out.field("fragmentation").double(process.resident_bytes as f64 / total.max(1) as f64);
}

/// MEMORY MAP: describes this shard's segments as JSON.
fn map(shard: &Shard) -> String {
    let stats = shard.store.engine().stats();
    let segments = shard.store.engine().segment_map(SEGMENTS_LISTED_MAX, shard.env.ctx.now_ms);
    let segments = segments.iter().map(|segment| {
        serde_json::json!({
            "kind": segment.kind,
            "bytes": segment.bytes,
            "liveBytes": segment.live_bytes,
            "deadBytes": segment.dead_bytes,
            "ageMs": segment.age_ms,
        })
    });
    serde_json::json!({
        "segments": segments.collect::<Vec<_>>(),
        "largeBytes": stats.large_bytes,
        "indexBytes": stats.index_bytes,
    })
    .to_string()
}

/// MEMORY DOCTOR: describes each problem in one line.
fn diagnosis(sum: &Snapshot, process: &Process, limit: u64, limit_clients: u64) -> String {
    if sum.accounted_bytes < DIAGNOSED_BYTES_MIN {
        return "This node stores too little data for a memory diagnosis.\n".into();
    }
    let resident_max = (limit + sum.client_bytes) / 100 * RESIDENT_PERCENT_MAX;
    let in_segments = (sum.live_bytes + sum.dead_bytes).max(1);
    let findings = [
        (
            sum.accounted_bytes > limit,
            "Memory usage is above the limit, which was lowered; it is being reduced gradually.",
        ),
        (
            sum.evicted > 0,
            "Keys were evicted, which causes misses if they are read again. Raise the limit \
          (CONFIG SET maxmemory) to keep more.",
        ),
        (
            sum.dead_bytes > in_segments / 3,
            "More than a third of segment memory is dead: writes are outpacing compaction, which \
          continues between them.",
        ),
        (
            sum.stalls > sum.evicted / 100 && sum.stalls > 0,
            "Writes stalled to free memory: values are large relative to the memory limit.",
        ),
        (
            sum.client_bytes > limit_clients / 2,
            "Client buffers use more than half of client-memory-max, so clients are throttled. \
          Look for clients that do not read their replies (CLIENT LIST).",
        ),
        (
            process.resident_bytes > resident_max + RESIDENT_BYTES_EXTRA,
            "Resident memory is higher than data and buffers account for.",
        ),
    ];
    let found = findings.into_iter().filter(|(is_found, _)| *is_found);
    let text: String = found.map(|(_, line)| format!("* {line}\n")).collect();
    if text.is_empty() { "No memory problems detected on this node.\n".into() } else { text }
}

/// MEMORY MALLOC-STATS: describes what uses the memory.
fn sources(sum: &Snapshot) -> String {
    let Snapshot { segments, live_bytes, dead_bytes, index_bytes, large_bytes, .. } = sum;
    format!(
        "Items are stored in segments of one reserved range per shard, large values in their own \
         mappings;\neverything else comes from mimalloc.\n\
         segments: {segments} with {live_bytes} bytes live and {dead_bytes} dead\n\
         index: {index_bytes} bytes\nlarge values: {large_bytes} bytes\nclient buffers: {} bytes\n",
        sum.client_bytes
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulation::test_client::TestClient;

    #[test]
    fn stats_reply_has_all_fields() {
        let mut conversation = TestClient::new();
        let reply = conversation.send("MEMORY STATS");
        assert!(reply.starts_with("*40 "), "{reply}");
        assert!(reply.contains("$11 limit.bytes :33554432 "), "{reply}");
        assert_eq!(reply.matches(" $").count(), 20 + 2, "20 names and 2 fractions: {reply}");
    }

    #[test]
    fn doctor_reports_problems() {
        let process = Process::default();
        let say = |sum: &Snapshot| diagnosis(sum, &process, 100 << 20, 64 << 20);
        let healthy = Snapshot { accounted_bytes: 50 << 20, live_bytes: 1, ..Snapshot::default() };
        assert!(say(&Snapshot::default()).contains("too little"));
        assert!(say(&healthy).starts_with("No memory problems"));
        let full = Snapshot { evicted: 5, client_bytes: 33 << 20, ..healthy };
        let text = say(&full);
        assert_eq!(text.lines().count(), 2, "{text}");
        assert!(text.contains("maxmemory") && text.contains("CLIENT LIST"), "{text}");
    }

    #[test]
    fn memory_subcommands_reply() {
        let mut conversation = TestClient::new();
        assert!(conversation.send("MEMORY DOCTOR").contains("too little"));
        assert!(conversation.send("MEMORY MALLOC-STATS").contains("mimalloc"));
        conversation.check(&[("MEMORY PURGE", "+OK")]);
    }
}
