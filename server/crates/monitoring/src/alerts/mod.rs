//! Built-in alerts. `kinds.rs` defines them, and this file decides when they fire and resolve.
//!
//! Alerts have hysteresis: a condition must last for some time before its alert fires, and must be
//! over for some time before the alert resolves. A metric that hovers around its threshold therefore
//! does not flap in the server log or on the dashboard.

mod checks;
pub mod kinds;

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use velodrome_config::{Config, Thresholds};
use velodrome_metrics::errors::ErrorCounts;
use velodrome_metrics::gauges::Snapshot;

use self::checks::Trends;
use self::kinds::{Check, KINDS, Kind, Scope};
use crate::failovers::Failovers;
use crate::observation::Observation;
use crate::sample::Sample;

/// How long a metric must breach its threshold before the alert fires.
const LEVEL_FIRES_AFTER_MS: u64 = 10_000;
/// How long a metric must stay recovered before the alert resolves.
const LEVEL_RESOLVES_AFTER_MS: u64 = 30_000;
/// How long a fault must be over before its alert resolves.
const FAULT_RESOLVES_AFTER_MS: u64 = 2_000;
/// Resolved alerts to keep.
const RECENT_MAX: usize = 100;

/// The text of the alert `not-joined`. Such a node rejects most commands, so `doctor` needs it too.
pub const NOT_JOINED: &str = "The node has not joined its cluster and serves no keys.";

/// How urgent an alert is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Performance or capacity is degraded.
    Warning,
    /// Availability is at risk.
    Critical,
}

impl Severity {
    /// Its name in JSON and in Prometheus.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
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
    /// What to do.
    pub cure: String,
    /// Something is broken. Otherwise a metric is beyond its threshold.
    #[serde(default)]
    pub is_fault: bool,
    /// When the condition began, as Unix time in milliseconds.
    pub since_ms: u64,
    /// The latest value that breached the threshold. For a fault, the seconds that it has lasted.
    pub value: f64,
    /// The configured threshold, in the same unit.
    pub threshold: f64,
    /// The node that has the alert; only in lists that cover the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

impl Alert {
    /// Whether it describes the whole cluster, and so fires on every node.
    pub(crate) fn is_about_cluster(&self) -> bool {
        KINDS.iter().any(|kind| kind.name == self.name && kind.scope == Scope::Cluster)
    }

    /// Its place in a list: the most urgent first. A later release may report unknown kinds.
    pub(crate) fn rank(&self) -> (bool, usize) {
        let position = KINDS.iter().position(|kind| kind.name == self.name);
        (self.severity == Severity::Warning, position.unwrap_or(KINDS.len()))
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

/// How much of their limit this node's kept databases use.
#[derive(Clone, Copy)]
pub(crate) struct KeptUsage {
    share: f64,
    largest_db: u8,
}

impl KeptUsage {
    /// `None` without kept databases.
    pub(crate) fn of(sum: &Snapshot, config: &Config, memory_bytes: u64) -> Option<Self> {
        let item_bytes = config.max_items.map_or(0, |items| memory_bytes / items.max(1));
        let of_keys = |db: u8| sum.keys[usize::from(db)].saturating_mul(item_bytes);
        let of_memory = |db: u8| {
            sum.database_bytes[usize::from(db)] + if db == 0 { sum.search_bytes } else { 0 }
        };
        let largest_db =
            config.keep_databases.iter().max_by_key(|db| of_memory(*db).max(of_keys(*db)))?;
        let bytes = sum.kept_bytes.max(config.keep_databases.iter().map(of_keys).sum());
        Some(Self {
            share: bytes as f64 / config.kept_bytes_max(memory_bytes).max(1) as f64,
            largest_db,
        })
    }
}

/// The input of one evaluation.
pub(crate) struct Second<'a> {
    pub(crate) sample: &'a Sample,
    /// The error replies in this second.
    pub(crate) errors: ErrorCounts,
    pub(crate) has_queues: bool,
    /// How eviction endangers this node's queues, if it does.
    pub(crate) queue_problem: Option<String>,
    pub(crate) kept_usage: Option<KeptUsage>,
    pub(crate) observation: &'a Observation,
    pub(crate) failovers: &'a Failovers,
    pub(crate) thresholds: Thresholds,
    pub(crate) min_replicas_to_write: usize,
    /// This node's name; `None` if it is standalone.
    pub(crate) node: Option<&'a str>,
    /// The other primary with the slowest disk, and its slowest write in microseconds.
    pub(crate) slowest_primary_disk: Option<(&'a str, u64)>,
}

/// The alert state of a node.
#[derive(Clone, Debug, Default)]
pub struct Alerts {
    /// In the order of [`KINDS`].
    states: Vec<State>,
    recent: VecDeque<PastAlert>,
    trends: Trends,
}

impl Alerts {
    /// Evaluates all alerts. Returns those that fired or resolved.
    pub(crate) fn evaluate(&mut self, second: &Second<'_>) -> Vec<Transition> {
        self.trends.add(second);
        self.states.resize(KINDS.len(), State::Normal);
        let mut transitions = Vec::new();
        for (kind, state) in KINDS.iter().zip(&mut self.states) {
            let measurement = measure(kind, second, &self.trends, state.since_ms());
            let transition = state.advance(second.sample.at_ms, measurement);
            if let Some(Transition::Resolved(resolved)) = &transition {
                self.recent.push_front(resolved.clone());
            }
            transitions.extend(transition);
        }
        self.recent.truncate(RECENT_MAX);
        transitions
    }

    /// The alerts that are firing, the most urgent first.
    pub fn active(&self) -> impl Iterator<Item = &Alert> {
        self.states.iter().filter_map(|state| match state {
            State::Firing { alert, .. } => Some(alert),
            State::Normal | State::Pending(_) => None,
        })
    }

    /// The faults whose alerts are delayed or disabled, and a high latency that is more than a spike.
    pub(crate) fn pending(&self) -> impl Iterator<Item = &Alert> {
        self.states.iter().filter_map(|state| match state {
            State::Pending(alert) if alert.is_fault => Some(alert),
            State::Pending(alert) if alert.name == "p99-latency" && self.trends.is_often_slow() => {
                Some(alert)
            }
            _ => None,
        })
    }

    /// Recently resolved alerts, newest first.
    pub fn recent(&self) -> impl Iterator<Item = &PastAlert> {
        self.recent.iter()
    }
}

/// The outcome of a check.
struct Measurement {
    /// The alert, if its condition holds.
    breach: Option<Alert>,
    /// A metric can be neither breached nor recovered, when it is just within its threshold.
    is_recovered: bool,
    /// `None` if the alert is disabled.
    fires_after_ms: Option<u64>,
    resolves_after_ms: u64,
}

/// Runs the check of a kind. `since_ms` is when its condition began, if that was earlier.
fn measure(
    kind: &Kind,
    second: &Second<'_>,
    trends: &Trends,
    since_ms: Option<u64>,
) -> Measurement {
    let at_ms = second.sample.at_ms;
    let since_ms = since_ms.unwrap_or(at_ms);
    let specific_cure = || kind.specific_cure.and_then(|cure| cure(second, trends));
    let alert = |text, value, threshold| Alert {
        name: kind.name.to_owned(),
        severity: kind.severity,
        text,
        cure: specific_cure().unwrap_or_else(|| match &second.observation.cluster.down[..] {
            [only] => kind.cure.replace("NODE", only),
            _ => kind.cure.to_owned(),
        }),
        is_fault: matches!(kind.check, Check::Fault(..)),
        since_ms,
        value,
        threshold,
        node: None,
    };
    match kind.check {
        Check::Level(check) => {
            let level = check(second, trends);
            Measurement {
                breach: level.is_breached.then(|| alert(level.text, level.value, level.threshold)),
                is_recovered: level.is_recovered,
                fires_after_ms: (level.threshold > 0.0).then_some(LEVEL_FIRES_AFTER_MS),
                resolves_after_ms: LEVEL_RESOLVES_AFTER_MS,
            }
        }
        Check::Fault(check, delay) => {
            let fires_after_ms = delay.ms(&second.thresholds);
            let [lasted_s, delay_s] = [at_ms.saturating_sub(since_ms), fires_after_ms.unwrap_or(0)]
                .map(|ms| (ms / 100) as f64 / 10.0);
            let breach = check(second, trends).map(|text| alert(text, lasted_s, delay_s));
            let is_recovered = breach.is_none();
            Measurement {
                breach,
                is_recovered,
                fires_after_ms,
                resolves_after_ms: FAULT_RESOLVES_AFTER_MS,
            }
        }
    }
}

/// The hysteresis state of one kind of alert.
#[derive(Clone, Debug)]
enum State {
    Normal,
    /// The condition holds, but not for long enough.
    Pending(Alert),
    Firing {
        alert: Alert,
        recovered_since_ms: Option<u64>,
    },
}

impl State {
    fn since_ms(&self) -> Option<u64> {
        match self {
            Self::Normal => None,
            Self::Pending(alert) | Self::Firing { alert, .. } => Some(alert.since_ms),
        }
    }

    /// Fires the alert after a sustained breach, or resolves it after a sustained recovery.
    fn advance(&mut self, at_ms: u64, measurement: Measurement) -> Option<Transition> {
        let Measurement { breach, is_recovered, fires_after_ms, resolves_after_ms } = measurement;
        match (std::mem::replace(self, Self::Normal), breach) {
            (Self::Firing { alert, recovered_since_ms }, breach) => {
                let alert = breach.unwrap_or(alert);
                let recovered_since_ms = is_recovered.then(|| recovered_since_ms.unwrap_or(at_ms));
                let is_over = recovered_since_ms.is_some_and(|ms| at_ms >= ms + resolves_after_ms);
                if is_over || fires_after_ms.is_none() {
                    return Some(Transition::Resolved(PastAlert { alert, ended_ms: at_ms }));
                }
                *self = Self::Firing { alert, recovered_since_ms };
            }
            (_, Some(alert))
                if fires_after_ms.is_some_and(|ms| at_ms.saturating_sub(alert.since_ms) >= ms) =>
            {
                *self = Self::Firing { alert: alert.clone(), recovered_since_ms: None };
                return Some(Transition::Fired(alert));
            }
            (_, Some(alert)) => *self = Self::Pending(alert),
            (_, None) => {}
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delays::{Cause, Delay};
    use crate::observation::{ClusterHealth, DiskSpace, NetworkPath, Persistence};
    use crate::sample::Latency;

    /// The alerts of a node, and their input.
    #[derive(Default)]
    struct Node {
        alerts: Alerts,
        sample: Sample,
        errors: ErrorCounts,
        observation: Observation,
        thresholds: Thresholds,
        min_replicas_to_write: usize,
        slowest_primary_disk: Option<(&'static str, u64)>,
    }

    impl Node {
        /// Evaluates the input once for each of `seconds`. Returns the transitions with their times.
        fn run(&mut self, seconds: std::ops::Range<u64>) -> Vec<(u64, String)> {
            let mut transitions = Vec::new();
            for s in seconds {
                let second = Second {
                    sample: &Sample { at_ms: s * 1000, ..self.sample.clone() },
                    errors: self.errors,
                    queue_problem: None,
                    has_queues: false,
                    kept_usage: None,
                    observation: &self.observation,
                    failovers: &Failovers::default(),
                    thresholds: self.thresholds,
                    min_replicas_to_write: self.min_replicas_to_write,
                    node: Some("a"),
                    slowest_primary_disk: self.slowest_primary_disk,
                };
                transitions.extend(self.alerts.evaluate(&second).into_iter().map(|it| match it {
                    Transition::Fired(alert) => (s, alert.text),
                    Transition::Resolved(resolved) => {
                        (s, format!("end of {}", resolved.alert.name))
                    }
                }));
            }
            transitions
        }

        fn with_p99(&mut self, p99_us: u64) -> &mut Self {
            self.sample.total = Some(Latency { p50_us: 1, p95_us: 1, p99_us, p999_us: p99_us });
            self
        }
    }

    fn one(s: u64, text: &str) -> Vec<(u64, String)> {
        vec![(s, text.to_owned())]
    }

    fn cluster(nodes: usize, down: &[&str], unserved_slots: usize) -> ClusterHealth {
        ClusterHealth {
            nodes,
            down: down.iter().map(|name| (*name).to_owned()).collect(),
            misplaced: 0,
            unserved_slots,
            replicas_wanted: 3,
            replicas_min: nodes - down.len(),
            share_with_min: 1.0,
        }
    }

    #[test]
    fn alerts_fire_and_resolve_with_hysteresis() {
        let mut node = Node::default();
        assert_eq!(node.with_p99(9_000).run(0..2), []);
        assert_eq!(node.alerts.pending().count(), 0, "a short spike is no fault");
        assert_eq!(node.run(2..9), []);
        assert_eq!(node.alerts.pending().count(), 1, "doctor need not wait for the alert");
        assert_eq!(node.with_p99(100).run(9..10), []);
        assert_eq!(node.with_p99(7_250).run(10..30), one(20, "High p99 latency: 7.2 ms"));
        assert_eq!(node.with_p99(4_900).run(30..200), [], "within the margin");
        assert_eq!(node.with_p99(4_000).run(200..229), []);
        assert_eq!(node.with_p99(6_000).run(229..231), [], "breached again");
        assert_eq!(node.with_p99(100).run(231..300), one(261, "end of p99-latency"));
        assert_eq!(node.alerts.active().count(), 0);
        let resolved = node.alerts.recent().next().unwrap();
        assert_eq!(
            (resolved.alert.since_ms, resolved.ended_ms, resolved.alert.value),
            (10_000, 261_000, 6.0)
        );
        let json = serde_json::to_string(resolved).unwrap();
        assert!(json.contains(r#""severity":"warning""#) && json.contains(r#""endedMs":261000"#));
    }

    #[test]
    fn a_slow_p99_names_its_cause_although_some_seconds_have_no_reply() {
        for (cause, disk_us, text, cure) in [
            (Cause::Disk, 0, "90 % of it waiting for the disk", "cluster failover a "),
            (Cause::Replicas, 0, "waiting for replicas", "disk of the replicas"),
            (Cause::Primary, 1_000, "waiting for the primary", "doctor against the primary"),
            (Cause::Primary, 1_500_000, "a write to the disk of b takes 1500 ms", "failover b "),
        ] {
            let mut node = Node { slowest_primary_disk: Some(("b", disk_us)), ..Node::default() };
            node.sample.delays = vec![Delay { cause, share: 0.9 }];
            for s in (0..12).step_by(2) {
                node.with_p99(2_000_000).run(s..s + 1);
                node.sample.total = None;
                node.run(s + 1..s + 2);
            }
            let alert = node.alerts.active().next().expect("it fires");
            assert!(alert.text.contains(text) && alert.cure.contains(cure), "{alert:?}");
        }
    }

    #[test]
    fn every_server_error_fires_an_alert_with_its_cure() {
        for (code, _) in ErrorCounts::default().by_code() {
            let mut node = Node::default();
            *node.errors.of_code(code) = 1;
            node.run(0..5);
            match (node.alerts.active().next(), velodrome_metrics::errors::cure_of(code)) {
                (Some(alert), Some(cure)) => {
                    assert!(alert.text.contains(code) && alert.cure.contains(cure), "{alert:?}")
                }
                (alert, cure) => assert_eq!((alert, cure), (None, None), "{code}"),
            }
        }
    }

    #[test]
    fn too_few_replicas_for_writes_alert_without_any_request() {
        let mut node = Node { min_replicas_to_write: 2, ..Node::default() };
        node.observation.live_replicas = 2;
        assert_eq!(node.run(0..10), []);
        node.min_replicas_to_write = 1000;
        let fired = node.run(10..20);
        assert!(
            fired.len() == 1 && fired[0].1.contains("min-replicas-to-write is 1000"),
            "{fired:?}"
        );
    }

    #[test]
    fn the_hit_ratio_alert_needs_enough_reads() {
        let mut node = Node::default();
        (node.sample.hits, node.sample.misses) = (1, 2);
        assert_eq!(node.run(0..100), []);
        (node.sample.hits, node.sample.misses) = (85, 15);
        let transitions = node.run(100..130);
        assert_eq!(transitions.len(), 1);
        assert!(transitions[0].1.starts_with("Low cache hit ratio: 8"), "{transitions:?}");
        assert_eq!(node.alerts.active().next().map(|alert| alert.threshold), Some(0.9));
    }

    #[test]
    fn high_memory_usage_fires_an_alert() {
        let mut node = Node::default();
        (node.sample.memory_bytes, node.sample.memory_max_bytes) = (951, 1_000);
        assert_eq!(node.run(0..60), one(10, "High memory usage: 95.1%"));
    }

    #[test]
    fn node_down_and_rebalance_alerts_fire_after_their_grace_periods() {
        let mut node = Node::default();
        node.observation.cluster = ClusterHealth { misplaced: 3, ..cluster(3, &["b"], 0) };
        assert_eq!(node.run(0..3), []);
        assert!(node.alerts.pending().next().unwrap().cure.contains("velodrome cluster forget b"));
        assert_eq!(node.run(3..60), one(3, "Down: b. Every key has 2 of 3 replicas."));
        node.observation.cluster = ClusterHealth { misplaced: 3, ..cluster(3, &[], 0) };
        assert_eq!(node.run(60..120), one(62, "end of node-down"));
        assert_eq!(node.run(120..400), one(360, "0.6 % of the keys are waiting to be migrated."));
        node.observation.cluster.misplaced = 0;
        assert_eq!(node.run(400..500), one(402, "end of rebalance"));
    }

    #[test]
    fn a_disabled_alert_resolves_immediately_and_its_fault_stays_pending() {
        let mut node = Node::default();
        node.observation.cluster = cluster(3, &["b"], 0);
        assert_eq!(node.with_p99(9_000).run(0..20).len(), 2);
        (node.thresholds.p99_us, node.thresholds.node_down_ms) = (0, 0);
        assert_eq!(node.run(20..21).len(), 2);
        assert_eq!((node.run(21..99).len(), node.alerts.active().count()), (0, 0));
        assert!(node.alerts.pending().map(|alert| &alert.name).eq(["node-down"]));
    }

    #[test]
    fn errors_alert_only_if_they_are_the_servers_and_last() {
        let mut node = Node::default();
        *node.errors.of_code("WRONGTYPE") = 50;
        assert_eq!(node.run(0..20), []);
        *node.errors.of_code("NOQUORUM") = 7;
        assert_eq!(
            node.run(20..23),
            one(22, "Requests fail. Errors in the last 10 s: 21 NOQUORUM.")
        );
        node.errors = ErrorCounts::default();
        assert_eq!(node.run(23..60), one(32, "end of requests-failing"));
    }

    #[test]
    fn each_fault_fires_its_own_alerts_within_five_seconds() {
        fn path(node: &mut Observation) -> &mut NetworkPath {
            node.paths.push_mut(NetworkPath {
                peer: "b".into(),
                answered: 90,
                ..Default::default()
            })
        }
        fn disk(node: &mut Observation, free_bytes: u64) -> &mut Persistence {
            let disk = Some(DiskSpace { size_bytes: 100 << 30, free_bytes });
            node.persistence.insert(Persistence { disk, ..Default::default() })
        }
        type Inject = fn(&mut Observation);
        let cases: [(&str, Inject); 20] = [
            ("", |it| it.cluster = cluster(3, &[], 0)),
            ("", |it| path(it).lost = 1),
            ("", |it| disk(it, 2 << 30).slowest_write_us = 400_000),
            ("node-down", |it| it.cluster = cluster(3, &["b"], 0)),
            ("slots-unserved node-down", |it| it.cluster = cluster(3, &["b", "c"], 16_384)),
            ("under-replicated", |it| it.cluster = cluster(2, &[], 0)),
            ("no-leader", |it| (it.lacks_leader, path(it).is_silent) = (true, true)),
            ("not-joined", |it| it.awaits_cluster = true),
            ("link-down", |it| path(it).is_silent = true),
            ("packet-loss", |it| path(it).lost = 5),
            ("slow-network", |it| path(it).round_trip_us = Some(200_000)),
            ("clock-skew", |it| path(it).clock_offset_ms = Some(-2_000)),
            ("disk-full", |it| disk(it, 2 << 30).is_aof_unwritable = true),
            ("disk-full", |it| _ = disk(it, 0)),
            ("disk-space", |it| disk(it, 2 << 30).snapshot_bytes = 3 << 30),
            ("slow-disk", |it| disk(it, 2 << 30).slowest_write_us = 1_000_000),
            ("snapshot-failed", |it| disk(it, 2 << 30).has_snapshot_failed = true),
            ("mixed-versions", |it| {
                it.versions = [("a".into(), "1".into()), ("b".into(), "2".into())].into()
            }),
            ("certificate-expires", |it| it.certificate_expires_s = Some(86_400)),
            ("certificate-expired", |it| it.certificate_expires_s = Some(0)),
        ];
        for (expected, inject) in cases {
            let mut node = Node::default();
            inject(&mut node.observation);
            node.run(0..6);
            let names: Vec<&str> = node.alerts.active().map(|alert| alert.name.as_str()).collect();
            assert_eq!(names.join(" "), expected);
        }
    }
}
