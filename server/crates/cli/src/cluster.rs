//! `velodrome cluster`: inspects or changes a cluster through one of its nodes.

use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, Subcommand};
use velodrome_control::status::{
    Location, MAJORITY_LOSS, NodeStatus, REJOINING, ReplicaLocation, Status,
};
use velodrome_ring::growth::STANDBY_CURE;

use crate::colocate::Colocate;
use crate::connection::{Connection, NodeOptions};
use crate::data::backup::create::Backup;
use crate::data::backup::restore::Restore;
use crate::rollout::{PreStop, Scale};
use crate::table::{percent, sanitise, table};
use crate::{Failure, Output, json_done, print, settings};

/// A cluster notices a failure within this many polls of its status.
const FAILURE_POLLS_MAX: usize = 20;
const FAILURE_POLL_INTERVAL: Duration = Duration::from_millis(200);

const AFTER_HELP: &str = "\
Connect to any node of the cluster. If it requires a password, set VELODROME_REQUIREPASS or pass
--password-file.

Exit codes: 0 on success, 1 if the node rejects the request, 2 if the arguments are invalid or the
node is unreachable, 4 if a backup is damaged, 5 if its location is unusable.";

#[derive(Parser)]
#[command(
    about = "Show cluster status, locate keys, fail over and remove nodes, back up and restore",
    after_help = AFTER_HELP
)]
pub(crate) struct Cluster {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    node: NodeOptions,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Subcommand)]
enum Action {
    /// Show the nodes, their health, and rebalancing progress
    Status,
    /// Show the primary and the replicas of a key
    Locate {
        key: String,
        /// The database of the key
        #[arg(long, default_value_t = 0)]
        db: u64,
    },
    /// Move a node's primary roles to other nodes, for example before restarting it
    Failover { node: String },
    /// Migrate all data off a node, then remove it from the cluster
    Leave {
        node: String,
        /// Only print the migration plan
        #[arg(long)]
        dry_run: bool,
    },
    /// Let the nodes from NAME-COUNT upwards leave, wait until they have, and readmit those below
    Scale(Scale),
    /// Wait while the cluster cannot spare this node, for a preStop hook
    PreStop(PreStop),
    /// Cancel a pending leave, or readmit a node that has left
    Stay { node: String },
    /// Remove a failed node that will not come back
    Forget {
        node: String,
        /// Do not ask on a terminal before going on without a majority of the nodes or of some keys' replicas
        #[arg(long)]
        yes: bool,
    },
    /// Place all primaries on one node, or spread them over all nodes
    Primaries {
        #[arg(value_parser = ["together", "spread"])]
        mode: String,
    },
    /// Choose the databases whose keys share one slot, such as those of job queues, and move their keys
    Colocate(Colocate),
    /// Change the replication factor: the number of nodes that store each key
    Replicas { count: String },
    /// Show the cluster-wide settings, and those in which nodes differ
    Settings,
    /// Remove a cluster-wide setting, so that the nodes' flags apply again
    Unset { setting: String },
    /// Print a new cluster secret that can replace the current one without a stop
    NextSecret {
        /// The file with the current secret; by default, VELODROME_CLUSTER_SECRET has it
        file: Option<PathBuf>,
    },
    /// Check whether it is safe to restart a node now; exit with 1 if not
    RestartCheck,
    /// Write all keys, users, functions and scripts to a directory or to S3, while the cluster serves
    Backup(Backup),
    /// Load a backup into a cluster of any size, or into a single node
    Restore(Restore),
}

pub(crate) fn run(cluster: &Cluster) -> Result<Output, Failure> {
    let Cluster { action, node, json } = cluster;
    let done = |text: String| match json {
        true => Output::from(json_done(&text)),
        false => Output::from(format!("{}\n", text.trim_end())),
    };
    let args = match action {
        Action::Backup(backup) => {
            return backup.run(node, &|text| print(&done(text).0)).map(|()| String::new().into());
        }
        Action::Restore(restore) => return restore.run(node).map(done),
        Action::Status | Action::RestartCheck => vec!["CLUSTER", "STATUS"],
        Action::Locate { key, .. } => vec!["CLUSTER", "LOCATE", key],
        Action::Failover { node } => vec!["CLUSTER", "FAILOVER", node],
        Action::Leave { node, dry_run: false } => vec!["CLUSTER", "LEAVE", node],
        Action::Leave { node, dry_run: true } => vec!["CLUSTER", "LEAVE", node, "DRYRUN"],
        Action::Scale(scale) => return scale.run(node).map(done),
        Action::Colocate(colocate) => return colocate.run(node).map(done),
        Action::PreStop(pre_stop) => return pre_stop.run(node).map(done),
        Action::Stay { node } => vec!["CLUSTER", "STAY", node],
        Action::Forget { node, .. } => vec!["CLUSTER", "FORGET", node],
        Action::Primaries { mode } => vec!["CLUSTER", "PRIMARIES", mode],
        Action::Replicas { count } => vec!["CLUSTER", "REPLICATION", count],
        Action::Settings => vec!["CLUSTER", "SETTINGS"],
        Action::Unset { setting } => vec!["CLUSTER", "UNSET", setting],
        Action::NextSecret { file } => return settings::next_secret(file.as_deref()).map(done),
    };
    let mut connection = node.open()?;
    if let Action::Forget { node, yes: false } = action
        && io::stdin().is_terminal()
        && let Some(reason) = lost_majority(&mut connection, node)?
    {
        confirm_forget(node, reason)?;
    }
    if let Action::Locate { db: db @ 1.., .. } = action {
        connection.select(*db)?;
    }
    let reply = connection.call(&args)?;
    Ok(match action {
        Action::RestartCheck => match restart_blocker(&serde_json::from_str(&reply)?) {
            reason if *json => {
                let verdict = serde_json::json!({ "safe": reason.is_none(), "reason": reason });
                Output(format!("{verdict}\n"), reason.is_none())
            }
            Some(reason) => Output(format!("Do not restart a node yet: {reason}.\n"), false),
            None => Output("Any node may be restarted now.\n".into(), true),
        },
        Action::Status if !json => status(&serde_json::from_str(&reply)?).into(),
        Action::Locate { .. } if !json => location(&serde_json::from_str(&reply)?).into(),
        Action::Settings if !json => settings::show(&serde_json::from_str(&reply)?).into(),
        Action::Status | Action::Locate { .. } | Action::Settings => format!("{reply}\n").into(),
        _ => done(reply),
    })
}

/// Says which majority the cluster lacks, if it would go on without one once this member is forgotten.
fn lost_majority(connection: &mut Connection, name: &str) -> Result<Option<&'static str>, Failure> {
    for _ in 0..FAILURE_POLLS_MAX {
        let status = connection.cluster_status()?;
        match status.nodes.iter().find(|node| node.name == name || name.starts_with(&node.id)) {
            Some(node) if node.name == status.this_node => break,
            // If it has just failed, the cluster has yet to find out whether a majority is left.
            Some(node) if node.state != "down" && status.leader.is_some() => {
                std::thread::sleep(FAILURE_POLL_INTERVAL);
            }
            Some(_) => return Ok(status.lost_majority()),
            None => break,
        }
    }
    Ok(None)
}

fn confirm_forget(name: &str, reason: &str) -> Result<(), Failure> {
    eprint!("{reason} {MAJORITY_LOSS}\nForget node {name}? [y/N] ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).map_err(|error| error.to_string())?;
    match answer.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(format!("node {name} stays a member").into()),
    }
}

/// Returns why restarting a node now would risk a replica quorum or the Raft majority, if it would.
fn restart_blocker(status: &Status) -> Option<String> {
    let keys = |groups| format!("{} of the keys", share(status, groups));
    for node @ NodeStatus { name, state, .. } in &status.nodes {
        match (state.as_str(), node.sync_problem()) {
            ("up", None) => {}
            ("up" | "sick", Some(problem)) => {
                return Some(format!("node {name} is not in sync ({problem})"));
            }
            _ => return Some(format!("node {name} is {state}")),
        }
    }
    let is_cluster = status.nodes.len() > 1;
    let replicas =
        status.nodes.iter().map(|node| node.replicas).sum::<usize>() / status.groups.max(1);
    let voters = status.nodes.iter().filter(|node| node.is_voter).count();
    Some(match *status {
        Status { leader: None, .. } if is_cluster => "the cluster has no Raft leader".to_owned(),
        Status { groups_unserved: groups @ 1.., .. } => format!("{} are not served", keys(groups)),
        Status { groups_misplaced: groups @ 1.., .. } => {
            format!("{} are still being replicated or migrated", keys(groups))
        }
        // These clusters cannot do without a node even when they are healthy.
        _ if is_cluster && replicas < 3 => {
            format!("a quorum survives that only with three replicas, and each key has {replicas}")
        }
        _ if is_cluster && voters < 3 => "fewer than three nodes are Raft voters".to_owned(),
        _ => return None,
    })
}

fn status(status: &Status) -> String {
    let percent = |groups| share(status, groups);
    let rows = status.nodes.iter().map(|node| {
        let marker = if node.name == status.this_node { " (this)" } else { "" };
        let or_dash = |text: &str| if text.is_empty() { "-" } else { text }.to_owned();
        [
            format!("{}{marker}", node.name),
            if node.is_standby && node.state == "up" { "standby" } else { &node.state }.to_owned(),
            node.cores.to_string(),
            percent(node.primaries),
            percent(node.replicas),
            node.client_address.clone(),
            or_dash(&node.peer_address),
            or_dash(node.zone.as_deref().unwrap_or_default()),
            match (&node.version, &node.commit) {
                (Some(version), Some(commit)) => format!("{version} ({commit})"),
                _ => "-".to_owned(),
            },
        ]
    });
    let titles = [
        "node",
        "state",
        "cores",
        "primary of",
        "replica of",
        "clients",
        "nodes",
        "zone",
        "version",
    ];
    let mut text = table(titles, rows, 0) + "\n";
    if let Some(name) = &status.primary {
        text.push_str(&format!("Primaries are together, on node {name}.\n"));
    }
    if let Some(reason) = &status.standby_reason {
        text.push_str(&format!("{reason} {STANDBY_CURE}\n"));
    }
    for (db, name) in status.colocated.iter().filter_map(|(db, it)| Some((db, it.as_ref()?))) {
        text.push_str(&format!("Database {db} is colocated, on node {name}.\n"));
    }
    for db in &status.closed {
        text.push_str(&format!("Requests for database {db} wait while its keys move.\n"));
    }
    let (stopped, running): (Vec<&NodeStatus>, Vec<&NodeStatus>) = status
        .nodes
        .iter()
        .partition(|node| node.state == "down" && node.sync.as_deref() != Some(REJOINING));
    for node in running {
        if let Some(problem) = node.sync_problem() {
            text.push_str(&format!("Node {} is not in sync: {problem}.\n", node.name));
        }
    }
    for node in stopped.iter().filter(|node| node.replicas > 0) {
        text.push_str(&format!("Node {} is down, so its keys lack a replica.\n", node.name));
    }
    let sick = status.nodes.iter().filter(|node| node.state == "sick");
    let unwritable: usize = sick.map(|node| node.primaries).sum();
    let silent = status.nodes.iter().filter(|node| node.sync.as_deref() == Some("unresponsive"));
    let waiting: usize = silent.map(|node| node.primaries).sum();
    text.push_str(&match status.groups_unserved {
        0 if status.groups_unwritable > 0 => format!(
            "Writes fail for {} of the keys, most of whose replicas are sick or down.\n",
            percent(status.groups_unwritable)
        ),
        0 if unwritable > 0 => format!(
            "Writes fail for {} of the keys, whose primary is sick. It is replaced once a \
             quorum is in sync without it.\n",
            percent(unwritable)
        ),
        0 if waiting > 0 => format!(
            "Requests wait for {} of the keys, until their primary responds or is replaced.\n",
            percent(waiting)
        ),
        0 => "All keys are served.\n".to_owned(),
        groups => format!(
            "Requests fail for {} of the keys, which have no primary or no majority of replicas.\n",
            percent(groups)
        ),
    });
    let lacks_leader = status.leader.is_none() && status.nodes.len() > 1;
    if lacks_leader {
        text.push_str("The cluster has no Raft leader. Keep all data directories.\n");
    }
    let is_waiting = lacks_leader || status.groups_unserved > 0;
    for NodeStatus { name, .. } in stopped.into_iter().filter(|_| is_waiting) {
        text.push_str(&format!(
            "The cluster waits for node {name}, which may have acknowledged writes. Start it or, if it is \
             known to be stopped for good, run: velodrome cluster forget {name}\n"
        ));
    }
    if status.groups_misplaced > 0 {
        let misplaced = percent(status.groups_misplaced);
        text.push_str(&format!("{misplaced} of the keys are waiting to be migrated.\n"));
    }
    text
}

/// Formats a number of groups as a share of all.
fn share(status: &Status, groups: usize) -> String {
    percent(groups as f64 / status.groups.max(1) as f64)
}

fn location(location: &Location) -> String {
    let is_primary = |replica: &ReplicaLocation| {
        location.primary.as_ref().is_some_and(|primary| primary.node == replica.node)
    };
    let rows = location.replicas.iter().map(|replica| {
        [
            replica.node.clone(),
            if is_primary(replica) { "primary" } else { "replica" }.to_owned(),
            replica.state.clone(),
            replica.client_address.clone(),
            replica.core.map_or("-".to_owned(), |core| core.to_string()),
        ]
    });
    let table = table(["node", "role", "state", "clients", "core"], rows, 0);
    format!("{} is in slot {}.\n\n{table}", sanitise(&location.key), location.slot)
}

#[cfg(test)]
mod tests {
    use velodrome_ring::NodeId;
    use velodrome_ring::cluster::{Cluster, NodeInfo};
    use velodrome_ring::replication::Member;

    use super::*;
    use velodrome_control::status as replies;

    #[test]
    fn replies_are_formatted_as_tables() {
        let member = Member { node: NodeId(1), incarnation: 1 };
        let cluster = Cluster::alone(NodeInfo {
            name: "n1".into(),
            member,
            peer_address: "10.0.0.1:7946".into(),
            client_host: "10.0.0.1".into(),
            resp_port: 6379,
            cluster_port: 6379,
            http_port: 8080,
            cores: 4,
            ..NodeInfo::default()
        });
        let json_reply = replies::status(&cluster, member.node, &replies::RaftStatus::default());
        let text = status(&serde_json::from_str(&json_reply).unwrap());
        let line = "n1 (this)  up     4      100.0 %     100.0 %     10.0.0.1:6379  10.0.0.1:7946";
        let line = format!("{line}  -     {}\n", velodrome_config::version::text());
        assert!(text.contains(&line), "{text}");
        assert!(text.ends_with("All keys are served.\n"), "{text}");
        let mut decoded: Status = serde_json::from_str(&json_reply).unwrap();
        assert_eq!(restart_blocker(&decoded), None);
        let mut larger: Status = serde_json::from_str(&json_reply).unwrap();
        larger.leader = Some("n1".to_owned());
        for expected in ["each key has 2", "Raft voters"] {
            larger.nodes.extend(serde_json::from_str::<Status>(&json_reply).unwrap().nodes);
            assert!(restart_blocker(&larger).unwrap().contains(expected));
        }
        larger.nodes.iter_mut().for_each(|node| node.is_voter = true);
        assert_eq!(restart_blocker(&larger), None);
        (larger.nodes[2].sync, larger.nodes[2].lag_ms) = (Some("lagging".into()), 12_000);
        assert_eq!(restart_blocker(&larger).unwrap(), "node n1 is not in sync (12.0 s behind)");
        decoded.groups_misplaced = 128;
        assert_eq!(
            restart_blocker(&decoded).unwrap(),
            "25.0 % of the keys are still being replicated or migrated"
        );
        decoded.nodes[0].sync = Some("unresponsive".into());
        assert!(status(&decoded).contains("Requests wait for 100.0 % of the keys"));
        decoded.groups_unwritable = 256;
        assert!(status(&decoded).contains("Writes fail for 50.0 % of the keys"));
        decoded.groups_unwritable = 0;
        decoded.nodes[0].state = "down".into();
        assert_eq!(restart_blocker(&decoded).unwrap(), "node n1 is down");
        let down = replies::with_unreachable(&cluster.clone().into(), &[member.node].into());
        for (running, is_awaited) in [(None, true), (Some(member.node), false)] {
            let running = running.into_iter().collect();
            let raft = replies::RaftStatus { running, ..replies::RaftStatus::default() };
            let reply = replies::status(&down, member.node, &raft);
            let text = status(&serde_json::from_str(&reply).unwrap());
            assert_eq!(text.contains("cluster forget n1"), is_awaited, "{text}");
            assert_eq!(text.contains("waiting to rejoin"), !is_awaited, "{text}");
        }
        let text = location(&serde_json::from_str(&replies::locate(&cluster, 0, b"a")).unwrap());
        assert!(text.starts_with("a is in slot 15495.\n"), "{text}");
        assert!(text.contains("n1    primary  up     10.0.0.1:6379  3\n"), "{text}");
    }
}
