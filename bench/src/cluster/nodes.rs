//! Starts a three-node cluster and reads its slot assignment.

use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::limits::JOIN_WAIT_MAX;
use crate::server::port::ReservedPort;
use crate::server::{Kind, Server, poll_until, query};
use crate::trace::Trace;
use crate::workload::slot_of;

/// An entry of `CLUSTER NODES`: a node, or one of its shards with `--port-per-core`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Endpoint {
    pub(super) port: u16,
    slots: Vec<RangeInclusive<u16>>,
}

impl Endpoint {
    /// The requests for keys that this endpoint owns. Keys keep their indexes, from which their
    /// values are derived.
    pub(super) fn requests_for(&self, all: &Trace) -> Arc<Trace> {
        let is_owned: Vec<bool> = all.keys.iter().map(|key| self.owns(key)).collect();
        let requests = all.requests.iter().copied().filter(|it| is_owned[*it as usize]).collect();
        Arc::new(Trace { keys: all.keys.clone(), requests, sizes: Vec::new() })
    }

    fn owns(&self, key: &[u8]) -> bool {
        let slot = slot_of(key);
        self.slots.iter().any(|range| range.contains(&slot))
    }

    /// Parses a line of CLUSTER NODES:
    /// `id host:port@bus flags - 0 0 epoch link first-last first-last …`
    fn parse(line: &str) -> Option<Endpoint> {
        let mut words = line.split_ascii_whitespace().skip(1);
        let (_, port) = words.next()?.split_once('@')?.0.rsplit_once(':')?;
        let range = |word: &str| {
            let (first, last) = word.split_once('-').unwrap_or((word, word));
            Some(first.parse().ok()?..=last.parse().ok()?)
        };
        let slots = words.skip(6).map(range).collect::<Option<_>>()?;
        Some(Endpoint { port: port.parse().ok()?, slots })
    }
}

/// The slot assignment as reported by `node`.
pub(super) fn endpoints(node: &Server) -> Result<Vec<Endpoint>> {
    let text = query(node.address(), &[b"CLUSTER", b"NODES"])?;
    let endpoints = text.lines().map(Endpoint::parse).collect::<Option<_>>();
    endpoints.with_context(|| format!("{} replied to CLUSTER NODES with {text:?}", node.name))
}

/// Starts three nodes and waits until every group is fully replicated. Writes to the first node's
/// keys are acknowledged at consistency ONE, all others at QUORUM.
pub(super) fn start_three(binary: &Path, cores: [usize; 3], more: &[&str]) -> Result<[Server; 3]> {
    let flags = ["--consistency=one", "--consistency=quorum", "--consistency=quorum"].map(|own| {
        [own, "--primaries=spread"].iter().chain(more).map(|flag| (*flag).to_owned()).collect()
    });
    start_nodes(binary, cores, flags)
}

/// Starts three nodes with the same flags, and returns the primary of all slots with the others as
/// its replicas. If the slots have several primaries, the first node takes that place.
pub(crate) fn start_replicated(binary: &Path, core: usize, flags: &[String]) -> Result<Server> {
    let mut nodes = Vec::from(start_nodes(binary, [core; 3], [flags; 3].map(Vec::from))?);
    let mut primaries = endpoints(&nodes[0])?;
    primaries.retain(|it| !it.slots.is_empty());
    let is_primary = |node: &Server| primaries.iter().all(|it| it.port == node.address().port());
    let found = nodes.iter().position(is_primary);
    if found.is_none() {
        eprintln!("no node of {} is the primary of all slots; using the first", binary.display());
    }
    let mut primary = nodes.remove(found.unwrap_or(0));
    primary.replicas = nodes;
    Ok(primary)
}

/// Starts three nodes, each with its own flags, and waits until every group is fully replicated.
fn start_nodes(binary: &Path, cores: [usize; 3], more: [Vec<String>; 3]) -> Result<[Server; 3]> {
    // All ports must be known before the first node starts.
    let ports = [ReservedPort::new()?, ReservedPort::new()?, ReservedPort::new()?];
    let peers = ports.each_ref().map(ReservedPort::address);
    let list = peers.map(|it| it.to_string()).join(",");
    let start = |index: usize, name: &str| {
        let mut flags = vec![
            format!("--node-id={name}"),
            format!("--peer-port={}", peers[index].port()),
            format!("--peers={list}"),
            "--cluster-port=0".to_owned(),
        ];
        flags.extend_from_slice(&more[index]);
        Server::start(name, Kind::Velodrome, binary, &[cores[index]], &flags)
    };
    let nodes = [start(0, "one")?, start(1, "two")?, start(2, "three")?];
    nodes.iter().try_for_each(await_convergence)?;
    Ok(nodes)
}

/// Waits until the node sees a three-node cluster with no rebalancing pending.
pub(super) fn await_convergence(node: &Server) -> Result<()> {
    // A node rejects the command until it has joined.
    let has_formed = || Ok(status(node).is_ok_and(|status| is_converged(&status, 3)));
    ensure!(poll_until(JOIN_WAIT_MAX, has_formed)?, "the nodes did not form a cluster in time");
    Ok(())
}

pub(super) fn status(node: &Server) -> Result<Value> {
    Ok(serde_json::from_str(&query(node.address(), &[b"CLUSTER", b"STATUS"])?)?)
}

/// Whether the cluster has this many nodes, every group has a replication factor of three, and no
/// migration is pending.
pub(super) fn is_converged(status: &Value, node_count: usize) -> bool {
    let replicas = |node: &Value| node["copies"].as_u64().unwrap_or_default();
    let nodes = status["nodes"].as_array().filter(|nodes| nodes.len() == node_count);
    nodes.is_some_and(|nodes| {
        Some(nodes.iter().map(replicas).sum()) == status["groups"].as_u64().map(|groups| groups * 3)
    }) && status["groups_misplaced"] == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_port_and_slots_from_a_cluster_nodes_line() {
        let endpoint =
            Endpoint::parse("ab 127.0.0.1:7000@17000 myself,master - 0 0 5 connected 0-95 7 15495");
        let endpoint = endpoint.unwrap();
        assert_eq!(
            (endpoint.port, &endpoint.slots[..]),
            (7000, &[0..=95, 7..=7, 15495..=15495][..])
        );
        assert!(endpoint.owns(b"a") && !endpoint.owns(b"b"));
        assert!(
            Endpoint::parse("ab 127.0.0.1:7000@17000 master,fail - 0 0 5 disconnected").is_some()
        );
        assert!(Endpoint::parse("ERR").is_none());
    }

    #[test]
    fn cluster_is_converged_once_fully_replicated_and_balanced() {
        let status = |replicas: u32, misplaced: u32| {
            let nodes =
                [replicas, 512, 512].map(|replicas| serde_json::json!({ "copies": replicas }));
            serde_json::json!({ "groups": 512, "groups_misplaced": misplaced, "nodes": nodes })
        };
        assert!(is_converged(&status(512, 0), 3) && !is_converged(&status(512, 0), 4));
        assert!(!is_converged(&status(500, 0), 3) && !is_converged(&status(512, 3), 3));
        assert!(!is_converged(&Value::Null, 3));
    }
}
