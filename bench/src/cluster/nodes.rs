//! Three nodes that form a cluster, and which slots each of them has.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::limits::JOIN_WAIT_MAX;
use crate::server::{Kind, LOOK_EVERY, Server, ask};
use crate::signals;
use crate::trace::Trace;
use crate::workload::slot_of;

/// What cluster clients take for a node: a node, or one of its cores if each has a port.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) port: u16,
    slots: Vec<RangeInclusive<u16>>,
}

impl Place {
    /// The requests for keys that lie here. All keys keep their numbers, on which their values depend.
    pub(super) fn part_of(&self, all: &Trace) -> Arc<Trace> {
        let is_here: Vec<bool> = all.keys.iter().map(|key| self.has(key)).collect();
        let requests = all.requests.iter().copied().filter(|it| is_here[*it as usize]).collect();
        Arc::new(Trace { keys: all.keys.clone(), requests, sizes: Vec::new() })
    }

    fn has(&self, key: &[u8]) -> bool {
        let slot = slot_of(key);
        self.slots.iter().any(|range| range.contains(&slot))
    }

    /// Parses a line of CLUSTER NODES:
    /// `id host:port@bus flags - 0 0 epoch link first-last first-last …`
    fn parse(line: &str) -> Option<Place> {
        let mut words = line.split_ascii_whitespace().skip(1);
        let (_, port) = words.next()?.split_once('@')?.0.rsplit_once(':')?;
        let range = |word: &str| {
            let (first, last) = word.split_once('-').unwrap_or((word, word));
            Some(first.parse().ok()?..=last.parse().ok()?)
        };
        let slots = words.skip(6).map(range).collect::<Option<_>>()?;
        Some(Place { port: port.parse().ok()?, slots })
    }
}

/// Which slots lie where, as `node` says.
pub(super) fn places(node: &Server) -> Result<Vec<Place>> {
    let text = ask(node.address(), &[b"CLUSTER", b"NODES"])?;
    let places = text.lines().map(Place::parse).collect::<Option<_>>();
    places.with_context(|| format!("{} answered CLUSTER NODES with {text:?}", node.name))
}

/// Starts three nodes, and waits until each has a copy of everything. Writes of the first node's keys
/// are answered at ONE, those of the others at QUORUM.
pub(super) fn start_three(program: &Path, cores: [usize; 3], more: &[&str]) -> Result<[Server; 3]> {
    // All ports must be known before the first node starts. The kernel chooses them.
    let ports: Vec<TcpListener> =
        (0..3).map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).collect::<Result<_, _>>()?;
    let peers: Vec<SocketAddr> =
        ports.iter().map(TcpListener::local_addr).collect::<Result<_, _>>()?;
    drop(ports);
    let list = peers.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(",");
    let start = |index: usize, name: &str, consistency: &str| {
        let mut flags = vec![
            format!("--node-id={name}"),
            format!("--peer-port={}", peers[index].port()),
            format!("--peers={list}"),
            format!("--consistency={consistency}"),
            "--cluster-port=0".to_owned(),
        ];
        flags.extend(more.iter().map(|flag| (*flag).to_owned()));
        Server::start(name, Kind::Velodrome, program, &[cores[index]], &flags)
    };
    let nodes = [start(0, "one", "one")?, start(1, "two", "quorum")?, start(2, "three", "quorum")?];
    nodes.iter().try_for_each(await_calm)?;
    Ok(nodes)
}

/// Waits until a node knows of two others, and of nothing that will move.
pub(super) fn await_calm(node: &Server) -> Result<()> {
    let deadline = Instant::now() + JOIN_WAIT_MAX;
    // A node refuses to answer until it has joined.
    let status = || ask(node.address(), &[b"CLUSTER", b"STATUS"]);
    let is_complete = |status: String| {
        let status: Value = serde_json::from_str(&status).unwrap_or_default();
        status["nodes"].as_array().is_some_and(|nodes| nodes.len() == 3) && is_complete(&status)
    };
    while !status().is_ok_and(is_complete) {
        signals::check()?;
        ensure!(Instant::now() < deadline, "the nodes did not form a cluster in time");
        std::thread::sleep(LOOK_EVERY);
    }
    Ok(())
}

/// Whether every group of slots has three copies, and nothing will move any more.
pub(super) fn is_complete(status: &Value) -> bool {
    let copies = |node: &Value| node["copies"].as_u64().unwrap_or_default();
    let nodes = status["nodes"].as_array();
    nodes.is_some_and(|nodes| {
        Some(nodes.iter().map(copies).sum()) == status["groups"].as_u64().map(|groups| groups * 3)
    }) && status["groups_misplaced"] == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_cluster_nodes_says_which_slots_a_port_has() {
        let place =
            Place::parse("ab 127.0.0.1:7000@17000 myself,master - 0 0 5 connected 0-95 7 15495");
        let place = place.unwrap();
        assert_eq!((place.port, &place.slots[..]), (7000, &[0..=95, 7..=7, 15495..=15495][..]));
        assert!(place.has(b"a") && !place.has(b"b"));
        assert!(Place::parse("ab 127.0.0.1:7000@17000 master,fail - 0 0 5 disconnected").is_some());
        assert!(Place::parse("ERR").is_none());
    }

    #[test]
    fn a_cluster_is_complete_when_nothing_is_left_to_copy() {
        let status = |copies: u32, misplaced: u32| {
            let nodes = [copies, 512, 512].map(|copies| serde_json::json!({ "copies": copies }));
            serde_json::json!({ "groups": 512, "groups_misplaced": misplaced, "nodes": nodes })
        };
        assert!(is_complete(&status(512, 0)));
        assert!(!is_complete(&status(500, 0)) && !is_complete(&status(512, 3)));
        assert!(!is_complete(&Value::Null));
    }
}
