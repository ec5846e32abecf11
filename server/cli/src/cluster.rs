//! The sub-command `velodrome cluster`: asks a running node about its cluster, or to change it.
//!
//! Exit codes: 0 if done, 1 if the node refuses, 2 for invalid arguments and if no node answers.

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use velodrome_control::status::{Location, Place, Status};

use crate::connection::Node;
use crate::table::table;
use crate::{Stop, judge};

const AFTER_HELP: &str = "\
Any node of the cluster can be asked. If it wants a password, set VELODROME_REQUIREPASS or name a
file with --password-file.

Exit code: 0, or 1 when the node refuses, or 2 when the arguments are not understood or no node
answers.";

#[derive(Parser)]
#[command(
    about = "Shows a cluster's nodes, finds keys, and takes nodes out",
    after_help = AFTER_HELP
)]
pub(crate) struct Cluster {
    #[command(subcommand)]
    task: Task,
    #[command(flatten)]
    node: Node,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Subcommand)]
enum Task {
    /// Show the nodes, their health, and whether data is moving
    Status,
    /// Show which nodes have a key
    Locate { key: String },
    /// Let other nodes take over from a node, for example before you restart it
    Failover { node: String },
    /// Move all data off a node, then remove it from the cluster
    Leave {
        node: String,
        /// Only say what would go where
        #[arg(long)]
        dry_run: bool,
    },
    /// Keep a node that is about to leave, or take one back that has left
    Stay { node: String },
    /// Remove a dead node that will not come back
    Forget { node: String },
    /// Say whether another node may be restarted now; if not, exit with 1
    RestartCheck,
}

/// Runs the sub-command.
pub(crate) fn run(cluster: &Cluster) -> ExitCode {
    judge("cluster", carry_out(cluster))
}

/// What to print, and whether the answer is good.
fn carry_out(cluster: &Cluster) -> Result<(String, bool), Stop> {
    let Cluster { task, node, json } = cluster;
    let words = match task {
        Task::Status | Task::RestartCheck => vec!["CLUSTER", "STATUS"],
        Task::Locate { key } => vec!["CLUSTER", "LOCATE", key],
        Task::Failover { node } => vec!["CLUSTER", "FAILOVER", node],
        Task::Leave { node, dry_run: false } => vec!["CLUSTER", "LEAVE", node],
        Task::Leave { node, dry_run: true } => vec!["CLUSTER", "LEAVE", node, "DRYRUN"],
        Task::Stay { node } => vec!["CLUSTER", "STAY", node],
        Task::Forget { node } => vec!["CLUSTER", "FORGET", node],
    };
    let reply = node.open()?.ask(&words)?;
    if let Task::RestartCheck = task {
        let obstacle = obstacle(&serde_json::from_str(&reply)?);
        let is_well = obstacle.is_none();
        let text = obstacle.map_or("Any node may be restarted now.".to_owned(), |reason| {
            format!("Do not restart a node yet: {reason}.")
        });
        return Ok((text + "\n", is_well));
    }
    let text = match task {
        Task::Status if !json => status(&serde_json::from_str(&reply)?),
        Task::Locate { .. } if !json => location(&serde_json::from_str(&reply)?),
        Task::Status | Task::Locate { .. } => format!("{reply}\n"),
        _ if *json => format!("{}\n", serde_json::json!({ "done": reply })),
        _ => format!("{reply}\n"),
    };
    Ok((text, true))
}

/// Why no node may be restarted at the moment. Without it, the others would lack copies or votes.
fn obstacle(status: &Status) -> Option<String> {
    let percent = |groups: usize| format!("{:.1} % of the keys", percent(groups, status.groups));
    if let Some(node) = status.nodes.iter().find(|node| node.state != "up") {
        return Some(format!("node {} is {}", node.name, node.state));
    }
    if status.leader.is_none() && status.nodes.len() > 1 {
        return Some("no node leads the cluster".to_owned());
    }
    match status {
        Status { groups_unserved: 1.., .. } => {
            Some(format!("{} have no primary", percent(status.groups_unserved)))
        }
        Status { groups_misplaced: 1.., .. } => {
            Some(format!("{} are still being copied or moved", percent(status.groups_misplaced)))
        }
        _ => None,
    }
}

fn status(status: &Status) -> String {
    let percent = |groups: usize| format!("{:.1} %", percent(groups, status.groups));
    let mut rows = vec![
        ["node", "state", "cores", "primary of", "copies of", "clients", "nodes", "zone"]
            .map(str::to_owned),
    ];
    for node in &status.nodes {
        let here = if node.name == status.this_node { " (this)" } else { "" };
        let or_dash = |text: &str| if text.is_empty() { "-" } else { text }.to_owned();
        rows.push([
            format!("{}{here}", node.name),
            node.state.clone(),
            node.cores.to_string(),
            percent(node.primaries),
            percent(node.copies),
            node.client_address.clone(),
            or_dash(&node.peer_address),
            or_dash(node.zone.as_deref().unwrap_or_default()),
        ]);
    }
    let mut text = table(&rows, 0);
    text.push('\n');
    text.push_str(&match status.groups_unserved {
        0 => "All keys are served.\n".to_owned(),
        groups => format!("{} of the keys have no primary at the moment.\n", percent(groups)),
    });
    if status.leader.is_none() && status.nodes.len() > 1 {
        text.push_str(
            "No node leads the cluster. If this lasts, start the nodes that are down, or run velodrome \
             cluster forget for each that will not come back.\n",
        );
    }
    if status.groups_misplaced > 0 {
        text.push_str(&format!(
            "{} of the keys are still to be moved.\n",
            percent(status.groups_misplaced)
        ));
    }
    text
}

fn percent(part: usize, whole: usize) -> f64 {
    part as f64 * 100.0 / whole.max(1) as f64
}

fn location(location: &Location) -> String {
    let is_primary =
        |place: &Place| location.primary.as_ref().is_some_and(|primary| primary.node == place.node);
    let mut rows = vec![["node", "role", "state", "clients", "core"].map(str::to_owned)];
    for place in &location.copies {
        rows.push([
            place.node.clone(),
            if is_primary(place) { "primary" } else { "copy" }.to_owned(),
            place.state.clone(),
            place.client_address.clone(),
            place.core.map_or("-".to_owned(), |core| core.to_string()),
        ]);
    }
    format!("{} is in slot {}.\n\n{}", location.key, location.slot, table(&rows, 0))
}

#[cfg(test)]
mod tests {
    use velodrome_ring::NodeId;
    use velodrome_ring::cluster::{Cluster, NodeInfo};
    use velodrome_ring::replication::Member;

    use super::*;
    use velodrome_control::status as answers;

    #[test]
    fn answers_are_tables_for_people() {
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
        let answer = answers::status(&cluster, member.node, &answers::Council::default());
        let text = status(&serde_json::from_str(&answer).unwrap());
        let line =
            "n1 (this)  up     4      100.0 %     100.0 %    10.0.0.1:6379  10.0.0.1:7946  -\n";
        assert!(text.contains(line), "{text}");
        assert!(text.ends_with("All keys are served.\n"), "{text}");
        let mut told: Status = serde_json::from_str(&answer).unwrap();
        assert_eq!(obstacle(&told), None);
        told.groups_misplaced = 128;
        assert_eq!(obstacle(&told).unwrap(), "25.0 % of the keys are still being copied or moved");
        told.nodes[0].state = "down".into();
        assert_eq!(obstacle(&told).unwrap(), "node n1 is down");
        let text = location(&serde_json::from_str(&answers::locate(&cluster, b"a")).unwrap());
        assert!(text.starts_with("a is in slot 15495.\n"), "{text}");
        assert!(text.contains("n1    primary  up     10.0.0.1:6379  3\n"), "{text}");
    }
}
