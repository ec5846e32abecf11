//! Built-in threshold alerts.
//!
//! Alerts have hysteresis: a threshold must be breached for some time before the alert fires, and the
//! metric must stay back within it by a margin before the alert resolves. A metric that hovers around
//! its threshold therefore does not flap in the server log or on the dashboard.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use velodrome_config::Thresholds;

use crate::queues::EVICTION_CURE;
use crate::sample::Sample;

/// How long a metric must breach its threshold before the alert fires.
const FIRE_AFTER_MS: u64 = 10_000;
/// How long a metric must stay recovered before the alert resolves.
const RESOLVE_AFTER_MS: u64 = 30_000;
/// The relative distance from its threshold at which a metric counts as recovered.
const MARGIN: f64 = 0.05;
/// Minimum reads in roughly the last 30 seconds for the hit-ratio alert to fire.
const READS_MIN: f64 = 100.0;
/// Per-second decay factor of the read counts.
const READS_DECAY: f64 = 29.0 / 30.0;
/// The share of their limit at which kept databases raise an alert.
pub const KEPT_USAGE_MAX: f64 = 0.8;
/// Resolved alerts to keep.
const RECENT_MAX: usize = 100;

/// How urgent an alert is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Performance or capacity is degraded.
    Warning,
    /// Availability is at risk.
    Critical,
}

/// A firing alert.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Alert {
    /// The kind of alert. At most one alert of each kind is active.
    pub name: String,
    /// How urgent the alert is.
    pub severity: Severity,
    /// A human-readable description.
    pub text: String,
    /// When the condition began, as Unix time in milliseconds.
    pub since_ms: u64,
    /// The latest value that breached the threshold, in the same unit.
    pub value: f64,
    /// The configured threshold.
    pub threshold: f64,
    /// The node that has the alert; only in lists that cover the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

impl Alert {
    /// Whether it describes the whole cluster, and so fires on every node.
    pub fn is_about_cluster(&self) -> bool {
        ["node-down", "rebalance"].contains(&self.name.as_str())
    }
}

/// A resolved alert.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct PastAlert {
    /// The alert's last state.
    #[serde(flatten)]
    pub alert: Alert,
    /// When the alert resolved, as Unix time in milliseconds.
    pub ended_ms: u64,
}

/// A change in an alert's state, for the caller to log.
#[derive(Clone, Debug, PartialEq)]
pub enum Transition {
    /// The alert fired.
    Fired(Alert),
    /// The alert resolved.
    Resolved(PastAlert),
}

/// What alerts and metrics depend on, apart from the samples.
#[derive(Clone, Debug, Default)]
pub struct ClusterHealth {
    /// The number of nodes, this one included.
    pub nodes: usize,
    /// The names of the nodes that are down.
    pub down: Vec<String>,
    /// The number of groups that have not reached their target placement.
    pub misplaced: usize,
    /// How eviction endangers this node's queues, if it does.
    pub queue_problem: Option<String>,
    /// The share of their limit that this node's kept databases use.
    pub kept_usage: f64,
}

/// The alert state of a node.
#[derive(Debug, Default)]
pub struct Alerts {
    conditions: BTreeMap<&'static str, Condition>,
    recent: VecDeque<PastAlert>,
    /// Exponentially decaying counts of hits and of all reads.
    recent_hits: f64,
    recent_reads: f64,
    /// When each node was first seen down.
    down_since_ms: BTreeMap<String, u64>,
    /// When the current rebalance began.
    rebalance_since_ms: Option<u64>,
}

impl Alerts {
    /// Evaluates all alerts against the latest sample. Returns those that fired or resolved.
    pub fn evaluate(
        &mut self,
        at_ms: u64,
        sample: &Sample,
        cluster: &ClusterHealth,
        thresholds: &Thresholds,
    ) -> Vec<Transition> {
        let measurements = [
            self.hit_ratio(sample, thresholds),
            p99(sample, thresholds),
            memory(sample, thresholds),
            self.nodes_down(at_ms, &cluster.down, thresholds.node_down_ms),
            self.rebalance(at_ms, cluster.misplaced, thresholds.rebalance_ms),
            queue_eviction(sample, cluster.queue_problem.as_deref(), thresholds),
            kept_memory(cluster.kept_usage),
        ];
        let mut changes = Vec::new();
        for measurement in measurements {
            let condition = self.conditions.entry(measurement.name).or_default();
            let change = condition.evaluate(at_ms, measurement);
            if let Some(Transition::Resolved(resolved)) = &change {
                self.recent.push_front(resolved.clone());
            }
            changes.extend(change);
        }
        self.recent.truncate(RECENT_MAX);
        changes
    }

    /// The alerts that are firing.
    pub fn active(&self) -> impl Iterator<Item = &Alert> {
        self.conditions.values().filter_map(|condition| condition.alert.as_ref())
    }

    /// Recently resolved alerts, newest first.
    pub fn recent(&self) -> impl Iterator<Item = &PastAlert> {
        self.recent.iter()
    }

    /// Compares the moving average of the hit ratio with its alert threshold.
    fn hit_ratio(&mut self, sample: &Sample, thresholds: &Thresholds) -> Measurement {
        self.recent_hits = self.recent_hits * READS_DECAY + sample.hits as f64;
        self.recent_reads = self.recent_reads * READS_DECAY + (sample.hits + sample.misses) as f64;
        let ratio =
            if self.recent_reads >= READS_MIN { self.recent_hits / self.recent_reads } else { 1.0 };
        let min_ratio = f64::from(thresholds.hit_ratio_permille) / 1000.0;
        let text = format!("Low cache hit ratio: {:.1}%", ratio * 100.0);
        Measurement {
            is_breached: ratio < min_ratio,
            // Scale the margin by the distance to 1, so that recovery stays reachable.
            is_recovered: ratio >= min_ratio + MARGIN * (1.0 - min_ratio),
            ..Measurement::level("hit-ratio", text, ratio, min_ratio)
        }
    }

    /// Compares the longest current node outage with its alert threshold.
    fn nodes_down(&mut self, at_ms: u64, down: &[String], max_ms: u64) -> Measurement {
        self.down_since_ms.retain(|node, _| down.contains(node));
        for node in down {
            self.down_since_ms.entry(node.clone()).or_insert(at_ms);
        }
        let down_ms = |since_ms: &u64| at_ms.saturating_sub(*since_ms);
        let overdue = self.down_since_ms.iter().filter(|it| down_ms(it.1) >= max_ms);
        let names: Vec<&str> = overdue.map(|(node, _)| node.as_str()).collect();
        let longest_ms = self.down_since_ms.values().map(down_ms).max().unwrap_or(0);
        let text = format!("Node down for {} s: {}", longest_ms / 1000, names.join(", "));
        let measurement = Measurement::duration("node-down", text, longest_ms, max_ms);
        Measurement { severity: Severity::Critical, is_recovered: names.is_empty(), ..measurement }
    }

    /// Compares the duration of the current rebalance with its alert threshold.
    fn rebalance(&mut self, at_ms: u64, misplaced: usize, max_ms: u64) -> Measurement {
        self.rebalance_since_ms = (misplaced > 0).then(|| self.rebalance_since_ms.unwrap_or(at_ms));
        let took_ms = self.rebalance_since_ms.map_or(0, |since_ms| at_ms.saturating_sub(since_ms));
        let took_s = took_ms / 1000;
        let text = format!(
            "Rebalance has taken {took_s} s: {misplaced} slot groups remain to be migrated"
        );
        Measurement::duration("rebalance", text, took_ms, max_ms)
    }
}

/// Compares the p99 latency, including queue time, with its alert threshold.
fn p99(sample: &Sample, thresholds: &Thresholds) -> Measurement {
    let ms = sample.total.map_or(0, |it| it.p99_us) as f64 / 1000.0;
    let text = format!("High p99 latency: {ms:.1} ms");
    Measurement::level("p99-latency", text, ms, thresholds.p99_us as f64 / 1000.0)
}

/// Compares the used fraction of `maxmemory` with its alert threshold.
fn memory(sample: &Sample, thresholds: &Thresholds) -> Measurement {
    let used = sample.memory_bytes as f64 / sample.memory_max_bytes.max(1) as f64;
    let text = format!("High memory usage: {:.1}%", used * 100.0);
    Measurement::level("memory", text, used, f64::from(thresholds.memory_permille) / 1000.0)
}

/// Compares the used fraction of `keep-memory-max` with [`KEPT_USAGE_MAX`].
fn kept_memory(used: f64) -> Measurement {
    let text = format!(
        "Kept databases use {:.1}% of keep-memory-max, at which their writes are rejected",
        used * 100.0
    );
    Measurement {
        fire_after_ms: 0,
        ..Measurement::level("kept-memory", text, used, KEPT_USAGE_MAX)
    }
}

/// Fires at the first eviction that endangers a queue, and stays until the policy is changed.
fn queue_eviction(sample: &Sample, problem: Option<&str>, thresholds: &Thresholds) -> Measurement {
    Measurement {
        name: "queue-eviction",
        severity: Severity::Critical,
        text: problem.map_or_else(String::new, |problem| format!("{problem} {EVICTION_CURE}")),
        value: sample.evicted as f64,
        threshold: u8::from(thresholds.queue_eviction).into(),
        is_breached: problem.is_some(),
        is_recovered: problem.is_none(),
        fire_after_ms: 0,
        lasted_ms: 0,
    }
}

/// A metric's current value, compared with its threshold.
struct Measurement {
    name: &'static str,
    severity: Severity,
    text: String,
    value: f64,
    /// 0 if the alert is disabled.
    threshold: f64,
    is_breached: bool,
    is_recovered: bool,
    /// How long the threshold must be breached before the alert fires.
    fire_after_ms: u64,
    /// How long the condition has already lasted, if the metric is itself a duration.
    lasted_ms: u64,
}

impl Measurement {
    /// A metric that must not stay above its threshold.
    fn level(name: &'static str, text: String, value: f64, threshold: f64) -> Self {
        Self {
            name,
            severity: Severity::Warning,
            text,
            value,
            threshold,
            is_breached: value > threshold,
            is_recovered: value <= threshold * (1.0 - MARGIN),
            fire_after_ms: FIRE_AFTER_MS,
            lasted_ms: 0,
        }
    }

    /// A duration metric. Its alert fires as soon as the threshold is reached.
    fn duration(name: &'static str, text: String, ms: u64, max_ms: u64) -> Self {
        let level = Self::level(name, text, ms as f64 / 1000.0, max_ms as f64 / 1000.0);
        let is_breached = ms >= max_ms;
        Self { is_breached, is_recovered: !is_breached, fire_after_ms: 0, lasted_ms: ms, ..level }
    }
}

/// The hysteresis state of one alert.
#[derive(Debug, Default)]
struct Condition {
    /// When the breach began or, while the alert is firing, when the recovery began.
    since_ms: Option<u64>,
    alert: Option<Alert>,
}

impl Condition {
    /// Fires the alert after a sustained breach, or resolves it after a sustained recovery.
    fn evaluate(&mut self, at_ms: u64, measurement: Measurement) -> Option<Transition> {
        let is_enabled = measurement.threshold > 0.0;
        let Some(alert) = &mut self.alert else {
            self.since_ms =
                (is_enabled && measurement.is_breached).then(|| self.since_ms.unwrap_or(at_ms));
            let since_ms = self
                .since_ms
                .filter(|ms| at_ms.saturating_sub(*ms) >= measurement.fire_after_ms)?;
            let since_ms = since_ms.saturating_sub(measurement.lasted_ms);
            let Measurement { name, severity, text, value, threshold, .. } = measurement;
            let alert =
                Alert { name: name.into(), severity, text, since_ms, value, threshold, node: None };
            (self.since_ms, self.alert) = (None, Some(alert.clone()));
            return Some(Transition::Fired(alert));
        };
        if measurement.is_breached {
            (alert.text, alert.value) = (measurement.text, measurement.value);
        }
        alert.threshold = measurement.threshold;
        self.since_ms =
            (!is_enabled || measurement.is_recovered).then(|| self.since_ms.unwrap_or(at_ms));
        let resolve_after_ms = if is_enabled { RESOLVE_AFTER_MS } else { 0 };
        self.since_ms.filter(|ms| at_ms.saturating_sub(*ms) >= resolve_after_ms)?;
        self.since_ms = None;
        let resolved = self.alert.take().map(|alert| PastAlert { alert, ended_ms: at_ms });
        resolved.map(Transition::Resolved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::Latency;
    use crate::sample::MetricsReading;

    fn quiet() -> Sample {
        let reading = MetricsReading { at_ms: 0, memory_max_bytes: 1_000, shards: Vec::new() };
        Sample::between(&reading, &reading)
    }

    fn slow(p99_us: u64) -> Sample {
        let latency = Latency { p50_us: 1, p95_us: 1, p99_us, p999_us: p99_us };
        Sample { total: Some(latency), ..quiet() }
    }

    /// Evaluates `sample` once for each of `seconds`. Returns the transitions with their times.
    fn watch(
        alerts: &mut Alerts,
        seconds: std::ops::Range<u64>,
        sample: &Sample,
        cluster: &ClusterHealth,
    ) -> Vec<(u64, String)> {
        let mut transitions = Vec::new();
        for s in seconds {
            for change in alerts.evaluate(s * 1000, sample, cluster, &Thresholds::default()) {
                transitions.push(match change {
                    Transition::Fired(alert) => (s, alert.text),
                    Transition::Resolved(resolved) => {
                        (s, format!("end of {}", resolved.alert.name))
                    }
                });
            }
        }
        transitions
    }

    fn one(s: u64, text: &str) -> Vec<(u64, String)> {
        vec![(s, text.to_owned())]
    }

    #[test]
    fn alerts_fire_and_resolve_with_hysteresis() {
        let (mut alerts, standalone) = (Alerts::default(), ClusterHealth::default());
        let mut run = |seconds, us| watch(&mut alerts, seconds, &slow(us), &standalone);
        assert_eq!(run(0..9, 9_000), []);
        assert_eq!(run(9..10, 100), []);
        assert_eq!(run(10..30, 7_250), one(20, "High p99 latency: 7.2 ms"));
        assert_eq!(run(30..200, 4_900), [], "within the margin");
        assert_eq!(run(200..229, 4_000), []);
        assert_eq!(run(229..231, 6_000), [], "breached again");
        assert_eq!(run(231..300, 100), one(261, "end of p99-latency"));
        assert_eq!(alerts.active().count(), 0);
        let resolved = alerts.recent().next().unwrap();
        assert_eq!(
            (resolved.alert.since_ms, resolved.ended_ms, resolved.alert.value),
            (10_000, 261_000, 6.0)
        );
        let json = serde_json::to_string(resolved).unwrap();
        assert!(json.contains(r#""severity":"warning""#) && json.contains(r#""endedMs":261000"#));
    }

    #[test]
    fn the_hit_ratio_alert_needs_enough_reads() {
        let (mut alerts, standalone) = (Alerts::default(), ClusterHealth::default());
        let reads = |hits, misses| Sample { hits, misses, ..quiet() };
        assert_eq!(watch(&mut alerts, 0..100, &reads(1, 2), &standalone), []);
        let transitions = watch(&mut alerts, 100..130, &reads(85, 15), &standalone);
        assert_eq!(transitions.len(), 1);
        assert!(transitions[0].1.starts_with("Low cache hit ratio: 8"), "{transitions:?}");
        assert_eq!(alerts.active().next().map(|alert| alert.threshold), Some(0.9));
    }

    #[test]
    fn high_memory_usage_fires_an_alert() {
        let full = Sample { memory_bytes: 951, ..quiet() };
        let transitions = watch(&mut Alerts::default(), 0..60, &full, &ClusterHealth::default());
        assert_eq!(transitions, one(10, "High memory usage: 95.1%"));
    }

    #[test]
    fn node_down_and_rebalance_alerts_fire_after_their_grace_periods() {
        let mut alerts = Alerts::default();
        let cluster = |down: &[&str], misplaced| ClusterHealth {
            queue_problem: None,
            kept_usage: 0.0,
            nodes: 3,
            down: down.iter().map(|name| (*name).to_owned()).collect(),
            misplaced,
        };
        let mut run = |seconds, cluster| watch(&mut alerts, seconds, &quiet(), &cluster);
        assert_eq!(run(0..29, cluster(&["b"], 0)), []);
        assert_eq!(run(29..30, cluster(&["c"], 3)), []);
        assert_eq!(run(30..60, cluster(&["b", "c"], 3)), one(59, "Node down for 30 s: c"));
        assert_eq!(run(60..120, cluster(&[], 3)), one(90, "end of node-down"));
        let text = "Rebalance has taken 300 s: 3 slot groups remain to be migrated";
        assert_eq!(run(120..400, cluster(&[], 3)), one(329, text));
        assert_eq!(run(400..500, cluster(&[], 0)), one(430, "end of rebalance"));
        assert_eq!(
            alerts.recent().map(|resolved| resolved.alert.since_ms).collect::<Vec<_>>(),
            [29_000; 2]
        );
    }

    #[test]
    fn a_disabled_alert_resolves_immediately() {
        let (mut alerts, standalone) = (Alerts::default(), ClusterHealth::default());
        watch(&mut alerts, 0..20, &slow(9_000), &standalone);
        assert_eq!(alerts.active().count(), 1);
        let off = Thresholds { p99_us: 0, ..Thresholds::default() };
        let changes = alerts.evaluate(20_000, &slow(9_000), &standalone, &off);
        assert!(matches!(&changes[..], [Transition::Resolved(_)]) && alerts.active().count() == 0);
        assert_eq!(alerts.evaluate(60_000, &slow(9_000), &standalone, &off), []);
    }
}
