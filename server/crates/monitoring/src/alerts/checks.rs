//! The condition of each alert, and the words for it.
//!
//! A check stays silent if another alert names the cause: with a node down, its replicas are not
//! reported as missing too.

use std::collections::{BTreeSet, VecDeque};

use velodrome_metrics::errors::{ErrorCounts, cure_of};
use velodrome_ring::vitals::SyncState;
use velodrome_ring::{GROUP_COUNT, SLOT_COUNT};

use super::Second;
use crate::delays::{self, Cause, Delay};
use crate::failovers::FAILURE_MEMORY_MS;
use crate::observation::{ClusterHealth, DiskSpace, NetworkPath, Persistence};

/// The relative distance from its threshold at which a metric counts as recovered.
const MARGIN: f64 = 0.05;
/// Minimum reads in roughly the last 30 seconds for the hit-ratio alert to fire.
const READS_MIN: f64 = 100.0;
/// Per-second decay factor of the read counts.
const READS_DECAY: f64 = 29.0 / 30.0;
/// Errors and slow writes come in bursts. They are a fault if they occur in `BAD_SECONDS_MIN` of the
/// last `WINDOW_SECONDS`.
const WINDOW_SECONDS: usize = 10;
const BAD_SECONDS_MIN: usize = 3;
/// A latency counts for this many seconds unless there is a newer one, because slow requests may end
/// in none of them.
const LATENCY_HELD_SECONDS: usize = 4;
/// The share of their limit beyond which kept databases raise an alert.
const KEPT_USAGE_MAX: f64 = 0.8;
/// A node that has recently failed this often is flapping.
const FAILURES_MIN: usize = 3;
/// Packet loss needs this many lost probes, and this fraction of all.
const LOST_PROBES_MIN: u64 = 3;
const LOSS_MIN: f64 = 0.02;
const CLOCK_SKEW_MS_MAX: u64 = 1_000;
/// Space is low below a twentieth of the disk, but never above this, unless a snapshot needs more.
const LOW_SPACE_BYTES_MAX: u64 = 1 << 30;
const CERTIFICATE_DAYS_MIN: u64 = 14;

/// What the checks need of earlier seconds.
#[derive(Clone, Debug, Default)]
pub(super) struct Trends {
    /// Exponentially decaying counts of hits and of all reads.
    hits: f64,
    reads: f64,
    /// The newest second first.
    window: VecDeque<PastSecond>,
}

#[derive(Clone, Debug)]
struct PastSecond {
    errors: ErrorCounts,
    slowest_write_us: u64,
    /// `None` if no request has ended.
    p99_us: Option<u64>,
    is_slow: bool,
    main_delay: Option<Delay>,
}

impl Trends {
    pub(super) fn add(&mut self, second: &Second<'_>) {
        let sample = second.sample;
        self.hits = self.hits * READS_DECAY + sample.hits as f64;
        self.reads = self.reads * READS_DECAY + (sample.hits + sample.misses) as f64;
        let slowest_write_us = persistence(second).map_or(0, |it| it.slowest_write_us);
        let (p99_us, us_max) = (sample.total.map(|it| it.p99_us), second.thresholds.p99_us);
        self.window.push_front(PastSecond {
            errors: second.errors,
            slowest_write_us,
            p99_us,
            is_slow: us_max > 0 && p99_us.is_some_and(|us| us > us_max),
            main_delay: sample.delays.first().copied(),
        });
        self.window.truncate(WINDOW_SECONDS);
    }

    pub(super) fn is_often_slow(&self) -> bool {
        self.window.iter().filter(|it| it.is_slow).count() >= BAD_SECONDS_MIN
    }

    /// The latest p99 in microseconds, and its main cause if it is high.
    fn p99(&self) -> (u64, Option<Delay>) {
        let mut recent = self.window.iter().take(LATENCY_HELD_SECONDS);
        recent.find_map(|it| Some((it.p99_us?, it.main_delay))).unwrap_or_default()
    }

    fn errors(&self) -> ErrorCounts {
        let mut sum = ErrorCounts::default();
        self.window.iter().for_each(|it| sum.merge(&it.errors));
        sum
    }
}

// Nodes and replicas.

pub(super) fn slots_unserved(second: &Second<'_>, _: &Trends) -> Option<String> {
    let slots = second.observation.cluster.unserved_slots;
    (slots > 0).then(|| {
        let keys = keys(slots as f64 / SLOT_COUNT as f64);
        format!("Requests fail for {keys}: {slots} slots lack a primary or a majority of their replicas.")
    })
}

pub(super) fn nodes_down(second: &Second<'_>, _: &Trends) -> Option<String> {
    let cluster = &second.observation.cluster;
    (!cluster.down.is_empty())
        .then(|| format!("Down: {}. {}.", cluster.down.join(", "), replicas(cluster)))
}

pub(super) fn nodes_sick(second: &Second<'_>, _: &Trends) -> Option<String> {
    let sick =
        second.observation.replicas.iter().filter(|(_, it)| matches!(it.0, SyncState::Sick(_)));
    let nodes = list(sick.map(|(name, (state, _))| format!("{name} ({})", state.name())))?;
    Some(format!("Up, but unable to write and part of no quorum: {nodes}."))
}

pub(super) fn out_of_sync(second: &Second<'_>, _: &Trends) -> Option<String> {
    let nodes = second.observation.replicas.iter().filter_map(|(name, (state, lag))| match state {
        SyncState::Lagging => Some(format!("{name} is {:.1} s behind", lag.age_ms as f64 / 1000.0)),
        // Otherwise it has restarted or is new, which other alerts cover.
        SyncState::Resynchronising if lag.is_resynchronising => {
            Some(format!("{name} is resynchronising"))
        }
        _ => None,
    });
    Some(format!(
        "Replicas are out of sync, so another failure could stop writes: {}.",
        list(nodes)?
    ))
}

pub(super) fn no_leader(second: &Second<'_>, _: &Trends) -> Option<String> {
    let text =
        "The node has no Raft leader: no failover is possible, and nodes and users cannot change.";
    second.observation.lacks_leader.then(|| text.to_owned())
}

pub(super) fn not_joined(second: &Second<'_>, _: &Trends) -> Option<String> {
    second.observation.awaits_cluster.then(|| super::NOT_JOINED.to_owned())
}

pub(super) fn under_replicated(second: &Second<'_>, _: &Trends) -> Option<String> {
    let cluster = &second.observation.cluster;
    // Nodes that are down or sick have alerts of their own.
    let are_healthy = cluster.down.is_empty() && !second.observation.vitals.has_sick();
    (are_healthy && cluster.replicas_min < cluster.replicas_wanted).then(|| {
        let cause = match cluster.nodes < cluster.replicas_wanted {
            true => "the cluster has too few nodes",
            false => "a node is resynchronising",
        };
        format!("{}: {cause}.", replicas(cluster))
    })
}

pub(super) fn unclean_failover(second: &Second<'_>, _: &Trends) -> Option<String> {
    let groups = second.observation.recently_unclean_groups;
    (groups > 0).then(|| {
        let keys = keys(groups as f64 / GROUP_COUNT as f64);
        format!("Acknowledged writes may be lost: {keys} failed over without a majority of their replicas.")
    })
}

pub(super) fn standby(second: &Second<'_>, _: &Trends) -> Option<String> {
    second.observation.standby_reason.clone()
}

pub(super) fn flag_overridden(second: &Second<'_>, _: &Trends) -> Option<String> {
    let flags: Vec<_> =
        second.observation.overridden_flags.iter().map(ToString::to_string).collect();
    (!flags.is_empty()).then(|| flags.join(" "))
}

pub(super) fn rebalance(second: &Second<'_>, _: &Trends) -> Option<String> {
    let cluster = &second.observation.cluster;
    (cluster.down.is_empty() && cluster.misplaced > 0).then(|| {
        let percent = cluster.misplaced as f64 * 100.0 / GROUP_COUNT as f64;
        format!("{percent:.1} % of the keys are waiting to be migrated.")
    })
}

pub(super) fn flapping(second: &Second<'_>, _: &Trends) -> Option<String> {
    let nodes = second.failovers.failures().filter(|(_, failures)| *failures >= FAILURES_MIN);
    let nodes = list(nodes.map(|(name, failures)| format!("{name} ({failures} times)")))?;
    Some(format!(
        "Failed or restarted repeatedly in the last {} s: {nodes}.",
        FAILURE_MEMORY_MS / 1000
    ))
}

pub(super) fn mixed_versions(second: &Second<'_>, _: &Trends) -> Option<String> {
    let versions = &second.observation.versions;
    let describe = |version: &String| {
        let nodes = versions.iter().filter(|(_, it)| *it == version).map(|(name, _)| name.as_str());
        format!("{version} on {}", nodes.collect::<Vec<_>>().join(", "))
    };
    let distinct: BTreeSet<_> = versions.values().collect();
    (distinct.len() > 1).then(|| {
        let all: Vec<String> = distinct.into_iter().map(describe).collect();
        format!("The nodes run different versions: {}.", all.join("; "))
    })
}

/// Says how many replicas the keys with the fewest have.
fn replicas(cluster: &ClusterHealth) -> String {
    let (live, wanted) =
        (cluster.replicas_min.min(cluster.replicas_wanted), cluster.replicas_wanted);
    match live == wanted || cluster.share_with_min == 1.0 {
        true => format!("Every key has {live} of {wanted} replicas"),
        false => format!("{} have {live} of {wanted} replicas", keys(cluster.share_with_min)),
    }
}

fn keys(share: f64) -> String {
    if share == 1.0 { "all keys".to_owned() } else { format!("{:.1} % of the keys", share * 100.0) }
}

// The network.

pub(super) fn link_down(second: &Second<'_>, _: &Trends) -> Option<String> {
    let peers = paths(second, |path| path.is_silent.then(|| path.peer.clone()))?;
    let text =
        format!("The network link to {peers} is down, although other nodes reach both ends.");
    (!second.observation.lacks_leader).then_some(text)
}

pub(super) fn packet_loss(second: &Second<'_>, _: &Trends) -> Option<String> {
    let (lost, share) = second.observation.packet_loss();
    let peers = paths(second, |path| (path.lost > 0).then(|| path.peer.clone()))?;
    (lost >= LOST_PROBES_MIN && share >= LOSS_MIN)
        .then(|| format!("Packet loss to {peers}: {:.0} % of the round trips fail.", share * 100.0))
}

pub(super) fn slow_network(second: &Second<'_>, _: &Trends) -> Option<String> {
    let us_max = second.thresholds.round_trip_us;
    let times = paths(second, |path| {
        let us = path.round_trip_us.filter(|us| us_max > 0 && *us > us_max)?;
        Some(format!("{} ms to {}", us / 1000, path.peer))
    })?;
    Some(format!("Slow network, for which every write waits: a round trip takes {times}."))
}

pub(super) fn clock_skew(second: &Second<'_>, _: &Trends) -> Option<String> {
    let offsets = paths(second, |path| {
        // The other clock was read at an unknown moment of the round trip.
        let ms_max = CLOCK_SKEW_MS_MAX + path.round_trip_us.unwrap_or(0) / 2000;
        let ms = path.clock_offset_ms.filter(|ms| ms.unsigned_abs() > ms_max)?;
        let direction = if ms > 0 { "ahead" } else { "behind" };
        Some(format!("{} is {:.1} s {direction}", path.peer, ms.unsigned_abs() as f64 / 1000.0))
    })?;
    Some(format!("Clock skew, which shifts absolute expiry times: {offsets}."))
}

/// Lists the paths that `describe` has words for.
fn paths(second: &Second<'_>, describe: impl Fn(&NetworkPath) -> Option<String>) -> Option<String> {
    list(second.observation.paths.iter().filter_map(describe))
}

fn list(items: impl Iterator<Item = String>) -> Option<String> {
    items.reduce(|list, item| format!("{list}, {item}"))
}

// The disk.

pub(super) fn disk_full(second: &Second<'_>, _: &Trends) -> Option<String> {
    let persistence = persistence(second)?;
    if persistence.is_aof_unwritable {
        return Some(
            "The disk of the append-only log is full or has failed: the node replicates nothing, \
             and as a primary it rejects writes with MISCONF."
                .into(),
        );
    }
    persistence.is_disk_full().then(|| "The disk of the data directory is full.".to_owned())
}

pub(super) fn disk_space(second: &Second<'_>, trends: &Trends) -> Option<String> {
    let persistence = persistence(second).filter(|_| disk_full(second, trends).is_none())?;
    let DiskSpace { size_bytes, free_bytes } = persistence.disk?;
    // The next snapshot is written before the latest is removed.
    let needed_bytes = (size_bytes / 20).min(LOW_SPACE_BYTES_MAX).max(persistence.snapshot_bytes);
    let [free, needed] = [free_bytes, needed_bytes].map(velodrome_config::human::bytes);
    (free_bytes < needed_bytes).then(|| {
        format!("The disk of the data directory has {free} left, and should have {needed}.")
    })
}

pub(super) fn slow_disk(second: &Second<'_>, trends: &Trends) -> Option<String> {
    let us_max = Some(second.thresholds.disk_write_us).filter(|us| *us > 0)?;
    let slow = trends.window.iter().map(|it| it.slowest_write_us).filter(|us| *us > us_max);
    let slowest_ms = slow.clone().max()? / 1000;
    (slow.count() >= BAD_SECONDS_MIN)
        .then(|| format!("Slow disk: a write with its fsync takes up to {slowest_ms} ms."))
}

pub(super) fn snapshot_failed(second: &Second<'_>, _: &Trends) -> Option<String> {
    let text = "The last snapshot could not be written to the disk.";
    persistence(second)?.has_snapshot_failed.then(|| text.to_owned())
}

pub(super) fn backup(second: &Second<'_>, _: &Trends) -> Option<String> {
    second.observation.backup.problem(second.observation.wall_ms)
}

fn persistence<'a>(second: &Second<'a>) -> Option<&'a Persistence> {
    second.observation.persistence.as_ref()
}

// What clients see.

pub(super) fn writes_refused(second: &Second<'_>, _: &Trends) -> Option<String> {
    let (wanted, live) = (second.min_replicas_to_write, second.observation.live_replicas);
    (live < wanted && !second.observation.awaits_cluster).then(|| {
        format!(
            "Every write is refused with NOREPLICAS: min-replicas-to-write is {wanted}, and \
             {live} replicas are live beside the primary."
        )
    })
}

pub(super) fn requests_failing(_: &Second<'_>, trends: &Trends) -> Option<String> {
    let bad_seconds = trends.window.iter().filter(|it| it.errors.server_errors().next().is_some());
    let codes =
        list(trends.errors().server_errors().map(|(code, count)| format!("{count} {code}")))?;
    (bad_seconds.count() >= BAD_SECONDS_MIN)
        .then(|| format!("Requests fail. Errors in the last {WINDOW_SECONDS} s: {codes}."))
}

pub(super) fn cure_of_errors(_: &Second<'_>, trends: &Trends) -> Option<String> {
    let describe = |(code, _)| Some(format!(" {code}: {}.", cure_of(code)?));
    let cures: String = trends.errors().server_errors().filter_map(describe).collect();
    Some(format!("Cure the other alerts first.{cures}"))
}

pub(super) fn queue_eviction(second: &Second<'_>, _: &Trends) -> Option<String> {
    second.queue_problem.clone()
}

pub(super) fn certificate_expired(second: &Second<'_>, _: &Trends) -> Option<String> {
    let text = "The TLS certificate has expired: clients reject it.";
    (certificate_left_s(second)? == 0).then(|| text.to_owned())
}

pub(super) fn certificate_expires(second: &Second<'_>, _: &Trends) -> Option<String> {
    let days = certificate_left_s(second).filter(|left_s| *left_s > 0)? / 86_400;
    (days < CERTIFICATE_DAYS_MIN).then(|| format!("The TLS certificate expires in {days} days."))
}

fn certificate_left_s(second: &Second<'_>) -> Option<u64> {
    let observation = second.observation;
    Some(observation.certificate_expires_s?.saturating_sub(observation.wall_ms / 1000))
}

// Metrics with a threshold.

/// A metric's current value, compared with its threshold.
pub(super) struct Level {
    pub(super) text: String,
    pub(super) value: f64,
    /// 0 if the alert is disabled.
    pub(super) threshold: f64,
    pub(super) is_breached: bool,
    pub(super) is_recovered: bool,
}

impl Level {
    /// A metric that must not stay above its threshold.
    fn at_most(text: String, value: f64, threshold: f64) -> Self {
        let (is_breached, is_recovered) = (value > threshold, value <= threshold * (1.0 - MARGIN));
        Self { text, value, threshold, is_breached, is_recovered }
    }
}

pub(super) fn kept_memory(second: &Second<'_>, _: &Trends) -> Option<String> {
    let super::KeptUsage { share, largest_db } = second.kept_usage?;
    let percent = share * 100.0;
    (share > KEPT_USAGE_MAX).then(|| {
        format!("Kept databases use {percent:.1}% of keep-memory-max, at which their writes are rejected. \
             Database {largest_db} takes most.")
    })
}

/// The used fraction of `maxmemory`.
pub(super) fn memory(second: &Second<'_>, _: &Trends) -> Level {
    let used = second.sample.memory_bytes as f64 / second.sample.memory_max_bytes.max(1) as f64;
    let text = format!("High memory usage: {:.1}%", used * 100.0);
    Level::at_most(text, used, f64::from(second.thresholds.memory_permille) / 1000.0)
}

/// The p99 latency, until replies can be sent.
pub(super) fn p99(second: &Second<'_>, trends: &Trends) -> Level {
    let (us, delay) = trends.p99();
    let ms = us as f64 / 1000.0;
    let mut text = format!("High p99 latency: {ms:.1} ms");
    text.extend(delay.map(|it| format!(", {}", it.text())));
    if let Some((node, write_us)) = slow_disk_of_primary(second, trends) {
        text += &format!("; a write to the disk of {node} takes {} ms", write_us / 1000);
    }
    Level::at_most(text, ms, second.thresholds.p99_us as f64 / 1000.0)
}

pub(super) fn cure_of_p99(second: &Second<'_>, trends: &Trends) -> Option<String> {
    Some(match slow_disk_of_primary(second, trends) {
        Some((primary, _)) => delays::cure(Cause::Disk, Some(primary)),
        None => delays::cure(trends.p99().1?.cause, second.node),
    })
}

/// The primary whose disk explains why requests wait for it. It may have no clients, and so no alert.
fn slow_disk_of_primary<'a>(second: &Second<'a>, trends: &Trends) -> Option<(&'a str, u64)> {
    let (p99_us, delay) = trends.p99();
    let waits_for_primary = delay?.cause == Cause::Primary;
    // A request may wait for the write in progress, and then for its own.
    second.slowest_primary_disk.filter(|(_, write_us)| waits_for_primary && write_us * 3 > p99_us)
}

/// The moving average of the hit ratio.
pub(super) fn hit_ratio(second: &Second<'_>, trends: &Trends) -> Level {
    let value = if trends.reads >= READS_MIN && !second.has_queues {
        trends.hits / trends.reads
    } else {
        1.0
    };
    let threshold = f64::from(second.thresholds.hit_ratio_permille) / 1000.0;
    Level {
        text: format!("Low cache hit ratio: {:.1}%", value * 100.0),
        value,
        threshold,
        is_breached: value < threshold,
        // Scale the margin by the distance to 1, so that recovery stays reachable.
        is_recovered: value >= threshold + MARGIN * (1.0 - threshold),
    }
}
