//! The table of alerts.
//!
//! To add one, add a row here and its check to `checks.rs`. `doctor`, `/alerts`, the dashboard and
//! `velodrome_alert_firing` then have it. The test below asks for its Prometheus rule and its line in the manual.

use velodrome_config::Thresholds;
use velodrome_ring::growth::STANDBY_CURE;

use self::Check::{Fault, Level};
use self::Delay::{Seconds, Setting};
use self::Scope::{Cluster, Node};
use super::checks::{self, Trends};
use super::{Second, Severity};
use crate::queues::EVICTION_CURE;

/// A kind of alert.
pub struct Kind {
    /// Its name in `/alerts`, the server log and Prometheus.
    pub name: &'static str,
    /// How urgent it is.
    pub severity: Severity,
    pub(super) scope: Scope,
    pub(super) check: Check,
    /// What to do. If one node is down, its name replaces `NODE`.
    pub cure: &'static str,
    /// Replaces `cure` if it knows the cause.
    pub(super) specific_cure: Option<Describe>,
}

/// Puts something into words, if it applies.
type Describe = fn(&Second<'_>, &Trends) -> Option<String>;

const fn critical(name: &'static str, scope: Scope, check: Check) -> Kind {
    Kind { name, severity: Severity::Critical, scope, check, cure: "", specific_cure: None }
}

const fn warning(name: &'static str, scope: Scope, check: Check) -> Kind {
    Kind { name, severity: Severity::Warning, scope, check, cure: "", specific_cure: None }
}

impl Kind {
    const fn with_cure(self, cure: &'static str) -> Self {
        Self { cure, ..self }
    }

    const fn with_specific_cure(self, describe: Describe) -> Self {
        Self { specific_cure: Some(describe), ..self }
    }
}

/// What an alert is about.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Node,
    /// Every node finds the same, so a list of all nodes' alerts has it once.
    Cluster,
}

/// How a condition is found.
#[derive(Clone, Copy)]
pub(super) enum Check {
    /// Something is broken. The function describes it.
    Fault(Describe, Delay),
    /// A metric is beyond its threshold.
    Level(fn(&Second<'_>, &Trends) -> checks::Level),
}

/// How long a fault must last before its alert fires.
#[derive(Clone, Copy)]
pub(super) enum Delay {
    Seconds(u64),
    /// In milliseconds; 0 disables the alert.
    Setting(fn(&Thresholds) -> u64),
}

impl Delay {
    /// `None` if the alert is disabled.
    pub(super) fn ms(self, thresholds: &Thresholds) -> Option<u64> {
        match self {
            Self::Seconds(seconds) => Some(seconds * 1000),
            Self::Setting(setting) => Some(setting(thresholds)).filter(|ms| *ms > 0),
        }
    }
}

/// All kinds, the most urgent first.
pub static KINDS: &[Kind] = &[
    critical("slots-unserved", Cluster, Fault(checks::slots_unserved, Seconds(2))).with_cure(
        "Start the nodes that are down, or repair the network to them. Run velodrome cluster \
         forget NODE only for a node that is known to be stopped for good: one that is cut off may \
         still be serving.",
    ),
    critical("node-down", Cluster, Fault(checks::nodes_down, Setting(|it| it.node_down_ms)))
        .with_cure(
            "Restart the node, or repair the network to it. If it is known to be stopped for \
             good, run velodrome cluster forget NODE and add a new one.",
        ),
    critical("node-sick", Cluster, Fault(checks::nodes_sick, Seconds(0))).with_cure(
        "Repair its disk, or restart it if a shard has stalled. Restart no other node until \
         velodrome cluster restart-check allows it.",
    ),
    critical("no-leader", Node, Fault(checks::no_leader, Seconds(2))).with_cure(
        "Start a majority of the nodes, and check that they reach each other on the peer port.",
    ),
    critical("not-joined", Node, Fault(checks::not_joined, Seconds(5))).with_cure(
        "The server log shows which peers the node is waiting for, and why. Start them, check \
         --peers or --join, and run velodrome cluster forget for each node that will not come \
         back.",
    ),
    critical("disk-full", Node, Fault(checks::disk_full, Seconds(0))).with_cure(
        "Free space on the disk of --data-dir, or enlarge it. The node recovers without a restart.",
    ),
    critical("snapshot-failed", Node, Fault(checks::snapshot_failed, Seconds(0))).with_cure(
        "The server log has the cause. Check the space and the permissions of --data-dir, then \
         run BGSAVE.",
    ),
    critical("writes-refused", Node, Fault(checks::writes_refused, Seconds(2))).with_cure(
        "Start the missing replicas, or run CONFIG SET min-replicas-to-write 0. After a cutover, \
         do that only if the applications are to write here again.",
    ),
    critical("requests-failing", Node, Fault(checks::requests_failing, Seconds(0)))
        .with_cure("Cure the other alerts first. velodrome doctor has the cure for each code.")
        .with_specific_cure(checks::cure_of_errors),
    critical("queue-eviction", Node, Fault(checks::queue_eviction, Seconds(0)))
        .with_cure(EVICTION_CURE),
    critical("certificate-expired", Node, Fault(checks::certificate_expired, Seconds(0)))
        .with_cure("Replace the certificate files: the node reloads them automatically."),
    warning("unclean-failover", Cluster, Fault(checks::unclean_failover, Seconds(0))).with_cure(
        "Reload or check the data that must not be lost. To prevent this, use three replicas with \
         --appendonly, and leave --unclean-failover at auto.",
    ),
    warning("node-standby", Cluster, Fault(checks::standby, Seconds(0))).with_cure(STANDBY_CURE),
    warning("under-replicated", Cluster, Fault(checks::under_replicated, Seconds(3))).with_cure(
        "With fewer nodes than --replicas, add a node with --join. Otherwise wait for the \
         resynchronisation: velodrome cluster status shows its progress.",
    ),
    warning("replica-out-of-sync", Cluster, Fault(checks::out_of_sync, Seconds(3))).with_cure(
        "Check the network, CPU, disk and memory limit of that node. Restart no other node until \
         velodrome cluster restart-check allows it.",
    ),
    warning("node-flapping", Cluster, Fault(checks::flapping, Seconds(0))).with_cure(
        "Look for crashes in its server log, for out-of-memory kills and failed liveness probes, \
         and for an overloaded host.",
    ),
    warning("link-down", Node, Fault(checks::link_down, Seconds(2))).with_cure(
        "Check the routes and firewalls between the nodes: the peer port needs TCP and UDP in \
         both directions.",
    ),
    warning("packet-loss", Node, Fault(checks::packet_loss, Seconds(1))).with_cure(
        "Check the network between the nodes for errors and congestion, for example with mtr and \
         ip -s link.",
    ),
    warning("slow-network", Node, Fault(checks::slow_network, Seconds(2))).with_cure(
        "Check the network between the nodes, or move them closer together. If they are meant to \
         be far apart, raise --alert-round-trip-ms.",
    ),
    warning("clock-skew", Node, Fault(checks::clock_skew, Seconds(2)))
        .with_cure("Synchronise the clocks of all nodes, for example with chrony."),
    warning("disk-space", Node, Fault(checks::disk_space, Seconds(3)))
        .with_cure("Free space on the disk of --data-dir, or enlarge it."),
    warning("slow-disk", Node, Fault(checks::slow_disk, Seconds(0)))
        .with_cure("Find what else uses the disk with iostat, or move --data-dir to a faster one."),
    warning("mixed-versions", Cluster, Fault(checks::mixed_versions, Seconds(3)))
        .with_cure("Finish the rolling upgrade, or roll it back."),
    warning("flag-overridden", Cluster, Fault(checks::flag_overridden, Seconds(0))).with_cure(
        "Start all nodes with the value that you want. If the cluster keeps its own, run \
         velodrome cluster unset with the name of the setting.",
    ),
    warning("certificate-expires", Node, Fault(checks::certificate_expires, Seconds(0)))
        .with_cure("Replace the certificate files: the node reloads them automatically."),
    warning("backup", Cluster, Fault(checks::backup, Seconds(0))).with_cure(
        "Check the job that runs velodrome cluster backup. The next complete backup resolves this.",
    ),
    warning("rebalance", Cluster, Fault(checks::rebalance, Setting(|it| it.rebalance_ms)))
        .with_cure(
            "velodrome cluster status shows the progress. If there is none, check whether a \
             receiving node is out of memory.",
        ),
    warning("kept-memory", Node, Fault(checks::kept_memory, Seconds(0)))
        .with_cure("Look for a queue without workers, or raise keep-memory-max with CONFIG SET."),
    warning("memory", Node, Level(checks::memory))
        .with_cure("Raise --max-memory, or find what grows with velodrome keys --tree."),
    warning("p99-latency", Node, Level(checks::p99))
        .with_cure("velodrome top shows the busy shards, the hot keys and the slow log.")
        .with_specific_cure(checks::cure_of_p99),
    warning("hit-ratio", Node, Level(checks::hit_ratio)).with_cure(
        "If keys are evicted, velodrome top --sizes shows what more memory would gain. Otherwise \
         check the TTLs, or lower --alert-hit-ratio.",
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_has_every_alert_and_prometheus_every_fault_with_its_cure() {
        let manual = include_str!("../../../../../docs/reference/alerts.md");
        let rules = include_str!("../../../../../deploy/prometheus/rules.yml");
        for Kind { name, severity, check, cure, .. } in KINDS {
            assert!(!cure.is_empty(), "{name} has no cure");
            let severity = severity.name();
            let row = manual.lines().find(|line| line.starts_with(&format!("| [`{name}`]")));
            assert!(row.is_some_and(|row| row.contains(severity)), "{name} in alerts.md");
            if let Check::Fault(..) = check {
                let mut rules = rules.split("- alert: ");
                let rule = rules.find(|rule| rule.contains(&format!("{{alert=\"{name}\"}}")));
                let is_same = |rule: &str| rule.contains(cure) && rule.contains(severity);
                assert!(rule.is_some_and(is_same), "{name} in rules.yml: {cure}");
            }
        }
    }
}
