//! The table of alerts.
//!
//! To add one, add a row here and its check to `checks.rs`. `doctor`, `/alerts`, the dashboard and
//! `velodrome_alert_firing` then have it. The test below asks for its Prometheus rule and its line in the manual.

use velodrome_config::Thresholds;
use velodrome_ring::growth::STANDBY_CURE;

use super::Severity::{Critical, Warning};
use super::checks::{self, Level, Trends};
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
    Fault(fn(&Second<'_>, &Trends) -> Option<String>, Delay),
    /// A metric is beyond its threshold.
    Level(fn(&Second<'_>, &Trends) -> Level),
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
    Kind {
        name: "slots-unserved",
        severity: Critical,
        scope: Scope::Cluster,
        check: Check::Fault(checks::slots_unserved, Delay::Seconds(2)),
        cure: "Start the nodes that are down, or repair the network to them. Run velodrome cluster \
               forget NODE only for a node that is known to be stopped for good: one that is cut off \
               may still be serving.",
    },
    Kind {
        name: "node-down",
        severity: Critical,
        scope: Scope::Cluster,
        check: Check::Fault(checks::nodes_down, Delay::Setting(|it| it.node_down_ms)),
        cure: "Restart the node, or repair the network to it. If it is known to be stopped for \
               good, run velodrome cluster forget NODE and add a new one.",
    },
    Kind {
        name: "node-sick",
        severity: Critical,
        scope: Scope::Cluster,
        check: Check::Fault(checks::nodes_sick, Delay::Seconds(0)),
        cure: "Repair its disk, or restart it if a shard has stalled. Restart no other node \
               until velodrome cluster restart-check allows it.",
    },
    Kind {
        name: "no-leader",
        severity: Critical,
        scope: Scope::Node,
        check: Check::Fault(checks::no_leader, Delay::Seconds(2)),
        cure: "Start a majority of the nodes, and check that they reach each other on the peer \
               port.",
    },
    Kind {
        name: "not-joined",
        severity: Critical,
        scope: Scope::Node,
        check: Check::Fault(checks::not_joined, Delay::Seconds(5)),
        cure: "The server log shows which peers the node is waiting for, and why. Start them, \
               check --peers or --join, and run velodrome cluster forget for each node that will \
               not come back.",
    },
    Kind {
        name: "disk-full",
        severity: Critical,
        scope: Scope::Node,
        check: Check::Fault(checks::disk_full, Delay::Seconds(0)),
        cure: "Free space on the disk of --data-dir, or enlarge it. The node recovers without a \
               restart.",
    },
    Kind {
        name: "snapshot-failed",
        severity: Critical,
        scope: Scope::Node,
        check: Check::Fault(checks::snapshot_failed, Delay::Seconds(0)),
        cure: "The server log has the cause. Check the space and the permissions of --data-dir, \
               then run BGSAVE.",
    },
    Kind {
        name: "requests-failing",
        severity: Critical,
        scope: Scope::Node,
        check: Check::Fault(checks::requests_failing, Delay::Seconds(0)),
        cure: "Cure the other alerts first. For OOM, raise --max-memory or delete keys; for BUSY, \
               run SCRIPT KILL.",
    },
    Kind {
        name: "queue-eviction",
        severity: Critical,
        scope: Scope::Node,
        check: Check::Fault(checks::queue_eviction, Delay::Seconds(0)),
        cure: EVICTION_CURE,
    },
    Kind {
        name: "certificate-expired",
        severity: Critical,
        scope: Scope::Node,
        check: Check::Fault(checks::certificate_expired, Delay::Seconds(0)),
        cure: "Replace the certificate files: the node reloads them automatically.",
    },
    Kind {
        name: "unclean-failover",
        severity: Warning,
        scope: Scope::Cluster,
        check: Check::Fault(checks::unclean_failover, Delay::Seconds(0)),
        cure: "Reload or check the data that must not be lost. To prevent this, use three replicas \
               with --appendonly, and leave --unclean-failover at auto.",
    },
    Kind {
        name: "node-standby",
        severity: Warning,
        scope: Scope::Cluster,
        check: Check::Fault(checks::standby, Delay::Seconds(0)),
        cure: STANDBY_CURE,
    },
    Kind {
        name: "under-replicated",
        severity: Warning,
        scope: Scope::Cluster,
        check: Check::Fault(checks::under_replicated, Delay::Seconds(3)),
        cure: "With fewer nodes than --replicas, add a node with --join. Otherwise wait for the \
               resynchronisation: velodrome cluster status shows its progress.",
    },
    Kind {
        name: "replica-out-of-sync",
        severity: Warning,
        scope: Scope::Cluster,
        check: Check::Fault(checks::out_of_sync, Delay::Seconds(3)),
        cure: "Check the network, CPU, disk and memory limit of that node. Restart no other \
               node until velodrome cluster restart-check allows it.",
    },
    Kind {
        name: "node-flapping",
        severity: Warning,
        scope: Scope::Cluster,
        check: Check::Fault(checks::flapping, Delay::Seconds(0)),
        cure: "Look for crashes in its server log, for out-of-memory kills and failed liveness \
               probes, and for an overloaded host.",
    },
    Kind {
        name: "link-down",
        severity: Warning,
        scope: Scope::Node,
        check: Check::Fault(checks::link_down, Delay::Seconds(2)),
        cure: "Check the routes and firewalls between the nodes: the peer port needs TCP and UDP \
               in both directions.",
    },
    Kind {
        name: "packet-loss",
        severity: Warning,
        scope: Scope::Node,
        check: Check::Fault(checks::packet_loss, Delay::Seconds(1)),
        cure: "Check the network between the nodes for errors and congestion, for example with \
               mtr and ip -s link.",
    },
    Kind {
        name: "slow-network",
        severity: Warning,
        scope: Scope::Node,
        check: Check::Fault(checks::slow_network, Delay::Seconds(2)),
        cure: "Check the network between the nodes, or move them closer together. If they are \
               meant to be far apart, raise --alert-round-trip-ms.",
    },
    Kind {
        name: "clock-skew",
        severity: Warning,
        scope: Scope::Node,
        check: Check::Fault(checks::clock_skew, Delay::Seconds(2)),
        cure: "Synchronise the clocks of all nodes, for example with chrony.",
    },
    Kind {
        name: "disk-space",
        severity: Warning,
        scope: Scope::Node,
        check: Check::Fault(checks::disk_space, Delay::Seconds(3)),
        cure: "Free space on the disk of --data-dir, or enlarge it.",
    },
    Kind {
        name: "slow-disk",
        severity: Warning,
        scope: Scope::Node,
        check: Check::Fault(checks::slow_disk, Delay::Seconds(0)),
        cure: "Find what else uses the disk with iostat, or move --data-dir to a faster one.",
    },
    Kind {
        name: "mixed-versions",
        severity: Warning,
        scope: Scope::Cluster,
        check: Check::Fault(checks::mixed_versions, Delay::Seconds(3)),
        cure: "Finish the rolling upgrade, or roll it back.",
    },
    Kind {
        name: "flag-overridden",
        severity: Warning,
        scope: Scope::Cluster,
        check: Check::Fault(checks::flag_overridden, Delay::Seconds(0)),
        cure: "Start all nodes with the value that you want. If the cluster keeps its own, run \
               velodrome cluster unset with the name of the setting.",
    },
    Kind {
        name: "certificate-expires",
        severity: Warning,
        scope: Scope::Node,
        check: Check::Fault(checks::certificate_expires, Delay::Seconds(0)),
        cure: "Replace the certificate files: the node reloads them automatically.",
    },
    Kind {
        name: "backup",
        severity: Warning,
        scope: Scope::Cluster,
        check: Check::Fault(checks::backup, Delay::Seconds(0)),
        cure: "Check the job that runs velodrome cluster backup. The next complete backup resolves \
               this.",
    },
    Kind {
        name: "rebalance",
        severity: Warning,
        scope: Scope::Cluster,
        check: Check::Fault(checks::rebalance, Delay::Setting(|it| it.rebalance_ms)),
        cure: "velodrome cluster status shows the progress. If there is none, check whether a \
               receiving node is out of memory.",
    },
    Kind {
        name: "kept-memory",
        severity: Warning,
        scope: Scope::Node,
        check: Check::Fault(checks::kept_memory, Delay::Seconds(0)),
        cure: "Look for a queue without workers, or raise keep-memory-max with CONFIG SET.",
    },
    Kind {
        name: "memory",
        severity: Warning,
        scope: Scope::Node,
        check: Check::Level(checks::memory),
        cure: "Raise --max-memory, or find what grows with velodrome keys --tree.",
    },
    Kind {
        name: "p99-latency",
        severity: Warning,
        scope: Scope::Node,
        check: Check::Level(checks::p99),
        cure: "velodrome top shows the busy shards, the hot keys and the slow log.",
    },
    Kind {
        name: "hit-ratio",
        severity: Warning,
        scope: Scope::Node,
        check: Check::Level(checks::hit_ratio),
        cure: "If keys are evicted, velodrome top --sizes shows what more memory would gain. \
               Otherwise check the TTLs, or lower --alert-hit-ratio.",
    },
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_has_every_alert_and_prometheus_every_fault_with_its_cure() {
        let manual = include_str!("../../../../../docs/reference/alerts.md");
        let rules = include_str!("../../../../../deploy/prometheus/rules.yml");
        for Kind { name, severity, check, cure, .. } in KINDS {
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
