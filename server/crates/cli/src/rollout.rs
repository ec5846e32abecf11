//! The steps of `velodrome cluster` that Kubernetes runs around a change to a StatefulSet. They are
//! sub-commands because the image has no shell.

use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Args;
use velodrome_control::status::Status;

use crate::Failure;
use crate::connection::{NodeOptions, RequestError};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Args)]
pub(crate) struct Scale {
    /// What the names of the nodes begin with, such as the name of a StatefulSet
    name: String,
    /// How many nodes stay: NAME-0, NAME-1 and so on
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1024))]
    count: u16,
    /// Stop waiting for the migrations after this long, and exit with 1
    #[arg(long, value_name = "SECONDS", default_value_t = 3600)]
    timeout: u32,
}

impl Scale {
    /// Readmits the nodes below the count, then lets the others leave, one at a time.
    pub(crate) fn run(&self, node: &NodeOptions) -> Result<String, Failure> {
        let deadline = Instant::now() + Duration::from_secs(self.timeout.into());
        let mut connection = node.open()?;
        for ordinal in 0..self.count {
            match connection.call(&["CLUSTER", "STAY", &format!("{}-{ordinal}", self.name)]) {
                Err(RequestError::Rejected(reason))
                    if reason.ends_with("is not leaving") || reason.contains("no node '") => {}
                reply => _ = reply?,
            }
        }
        let surplus = self.surplus(&read_status(node)?);
        for name in &surplus {
            node.open()?.call(&["CLUSTER", "LEAVE", name])?;
            // A read fails if it reaches the node that is leaving.
            let has_left = || {
                read_status(node).is_ok_and(|status| {
                    status.groups_misplaced == 0 && status.nodes.iter().all(|it| it.name != *name)
                })
            };
            if !wait_until(deadline, has_left) {
                let cure = "follow it with velodrome cluster status, then run this again";
                return Err(format!("node {name} is still leaving: {cure}").into());
            }
        }
        Ok(match surplus.is_empty() {
            true => "no node has to leave".to_owned(),
            false => format!("these nodes have left: {}", surplus.join(", ")),
        })
    }

    /// The names of the members that must leave.
    fn surplus(&self, status: &Status) -> Vec<String> {
        let ordinal = |name: &str| -> Option<u16> {
            name.strip_prefix(&self.name)?.strip_prefix('-')?.parse().ok()
        };
        let names = status.nodes.iter().map(|node| &node.name);
        names.filter(|name| ordinal(name).is_some_and(|it| it >= self.count)).cloned().collect()
    }
}

#[derive(Args)]
pub(crate) struct PreStop {
    /// Stop waiting after this long, and exit with 1
    #[arg(long, value_name = "SECONDS", default_value_t = 600)]
    timeout: u32,
    /// Then wait this much longer, for load balancers to drop the node
    #[arg(long, value_name = "SECONDS", default_value_t = 5)]
    pause: u32,
}

impl PreStop {
    /// Waits while the cluster needs this node.
    pub(crate) fn run(&self, node: &NodeOptions) -> Result<String, Failure> {
        let deadline = Instant::now() + Duration::from_secs(self.timeout.into());
        let mut needed = Ok(true);
        wait_until(deadline, || {
            needed = read_status(node).map(|status| is_needed(&status));
            !matches!(needed, Ok(true))
        });
        // The pause comes second, so that nodes that are stopped together all find the others up.
        sleep(Duration::from_secs(self.pause.into()));
        match needed? {
            true => Err("the cluster has not recovered: see velodrome cluster status".into()),
            false => Ok("this node may stop".to_owned()),
        }
    }
}

/// Whether the reporting node is part of a majority that has a replica missing or out of sync.
fn is_needed(status: &Status) -> bool {
    let up = || status.nodes.iter().filter(|node| node.state == "up");
    let has_majority = up().count() * 2 > status.nodes.len();
    let is_degraded = up().count() < status.nodes.len()
        || status.groups_misplaced > 0
        || up().any(|node| node.name != status.this_node && node.sync_problem().is_some());
    has_majority && is_degraded && up().any(|node| node.name == status.this_node)
}

fn read_status(node: &NodeOptions) -> Result<Status, Failure> {
    node.open()?.cluster_status()
}

/// Returns whether the condition became true in time.
fn wait_until(deadline: Instant, mut condition: impl FnMut() -> bool) -> bool {
    while !condition() {
        if Instant::now() >= deadline {
            return false;
        }
        sleep(POLL_INTERVAL);
    }
    true
}
