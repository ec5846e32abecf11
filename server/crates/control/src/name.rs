//! The name of a member that has no `--node-id`. It must be the same after a restart: with another,
//! the node would be a new member, and the cluster would wait for the old one.
//!
//! Nodes with directories keep their names when they get each other's addresses, so an empty node may
//! derive a name that is in use. It then restarts under the name that is left over, which is that of the
//! member whose directory is lost.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use velodrome_ring::NodeId;
use velodrome_ring::cluster::Layout;

use super::handshake::{Hello, Purpose};
use super::local::LocalNode;
use super::peer::connect;
use super::platform::{DataDir, Platform};
use super::raft_log::RaftLog;
use super::state_machine::StateMachine;

/// The marker file in the data directory of a node that has left its cluster. It has the node's name.
pub(crate) const LEFT_MARKER: &str = "cluster.left";

/// How long a node that needs another name waits for all its peers, one of which may have that name.
const PEERS_WAIT: Duration = Duration::from_secs(3);
const PEERS_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The name in the node's data directory, or else one that follows from the address of its peer port.
/// `others` are those in `--peers` and `--join`. `None` if the address cannot be determined.
#[must_use]
pub fn default_name(
    platform: &Arc<dyn Platform>,
    data_dir: Option<&Path>,
    bind: &[IpAddr],
    peer_port: u16,
    others: &[String],
) -> Option<String> {
    let stored = data_dir.and_then(|path| stored_name(&DataDir::new(platform.clone(), path)));
    stored.or_else(|| Some(name_of(&own_address(bind, peer_port, others)?)))
}

/// The name of the node that has used this directory.
fn stored_name(directory: &DataDir) -> Option<String> {
    name_in_raft_log(directory).or_else(|| name_before_leaving(directory))
}

/// Whether a node must give up its name to another. One with Raft state keeps it, and of two
/// that are alike, the one that started first.
pub(crate) fn must_yield(own: &Hello, other: &Hello) -> bool {
    let rank = |it: &Hello| (it.cluster == 0, it.process);
    own.node == other.node && rank(other) < rank(own)
}

/// The name under which this node should restart, because another has its own. `None` if only the
/// operator can resolve the conflict.
pub(crate) async fn find_free(local: &Arc<LocalNode>) -> Option<String> {
    if !local.config.is_name_derived {
        return None;
    }
    let (this, others): (Vec<_>, Vec<_>) =
        greet_peers(local).await.into_iter().partition(|(_, it)| it.process == local.process);
    let own = local.hello(Purpose::Control);
    // A member gives up its place only if it has lost that already.
    if own.cluster != 0 && !others.iter().any(|(_, other)| must_yield(&own, other)) {
        return None;
    }
    let first = this.into_iter().next().map_or_else(|| own.name.clone(), |(derived, _)| derived);
    let running = others.into_iter().map(|(derived, other)| (other.name, derived)).collect();
    // Without a directory, a name that follows from nothing would be another at each start.
    let random = || local.config.data_dir.as_ref().map(|_| name_of(&format!("{:?}", own.nonce)));
    left_over(first, &running).filter(|name| *name != own.name).or_else(random)
}

/// The first name that no node has, going from each name to the one that follows from its node's
/// address. `running` has those pairs.
fn left_over(first: String, running: &BTreeMap<String, String>) -> Option<String> {
    let names = std::iter::successors(Some(&first), |name| running.get(*name));
    names.take(running.len() + 1).find(|name| !running.contains_key(*name)).cloned()
}

/// The nodes in `--peers` and `--join` that respond, each with the name that follows from its address.
async fn greet_peers(local: &Arc<LocalNode>) -> Vec<(String, Hello)> {
    let addresses = [&local.config.peers[..], &local.config.join].concat();
    let greet = |address: &String| {
        let (local, address) = (local.clone(), address.clone());
        async move {
            let (_, hello) = connect(&local, &address, local.hello(Purpose::Control)).await.ok()?;
            let resolved = local.platform.resolve(&address).await.ok()?;
            // What `own_address` returns there, if that node binds like this one.
            let is_wildcard = local.config.listen.iter().any(IpAddr::is_unspecified);
            let derived = match is_wildcard && !resolved.ip().is_loopback() {
                true => name_of(&address),
                false => name_of(&resolved.to_string()),
            };
            Some((derived, hello))
        }
    };
    let since = Instant::now();
    loop {
        let greetings: JoinSet<_> = addresses.iter().map(greet).collect();
        let found: Vec<_> = greetings.join_all().await.into_iter().flatten().collect();
        if found.len() == addresses.len() || since.elapsed() > PEERS_WAIT {
            return found;
        }
        sleep(PEERS_POLL_INTERVAL).await;
    }
}

fn name_of(address: &str) -> String {
    format!("{:08x}", NodeId::of_name(address).0 as u32)
}

fn name_before_leaving(directory: &DataDir) -> Option<String> {
    let text = String::from_utf8(directory.read(LEFT_MARKER).ok()??).ok()?;
    Some(text.trim().to_owned()).filter(|name| !name.is_empty())
}

fn name_in_raft_log(directory: &DataDir) -> Option<String> {
    let raft_log = RaftLog::read(directory).ok()??;
    let (owner, unused) = (raft_log.owner(), Layout { copies: 1, virtual_nodes: 1 });
    let cluster = StateMachine::new(unused, raft_log).ok()?.latest();
    Some(cluster.nodes.get(&owner.node)?.info.name.clone())
}

/// A host name in `others` comes first, because it outlasts the IP address of a container.
fn own_address(bind: &[IpAddr], port: u16, others: &[String]) -> Option<String> {
    let is_wildcard = bind.iter().any(IpAddr::is_unspecified);
    if !is_wildcard {
        let ip = bind.iter().find(|ip| !ip.is_loopback()).or(bind.first())?;
        return Some(SocketAddr::new(*ip, port).to_string());
    }
    let resolved: Vec<(&String, SocketAddr)> =
        others.iter().filter_map(|it| Some((it, it.to_socket_addrs().ok()?.next()?))).collect();
    let routes = || resolved.iter().filter_map(|(text, to)| Some((*text, to, source_ip(*to)?)));
    let is_own = |to: &SocketAddr, from: IpAddr| to.ip() == from && to.port() == port;
    if let Some((listed, ..)) =
        routes().find(|(_, to, from)| is_own(to, *from) && !from.is_loopback())
    {
        return Some(listed.clone());
    }
    let ip = routes().map(|(.., from)| from).min_by_key(IpAddr::is_loopback)?;
    Some(SocketAddr::new(ip, port).to_string())
}

/// The address from which this machine would reach another. Nothing is sent.
fn source_ip(to: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
    socket.connect(to).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::platform::System;

    fn system() -> Arc<dyn Platform> {
        Arc::new(System)
    }

    #[test]
    fn an_empty_node_takes_the_name_that_is_left_over() {
        // Each pair is a running node's name, and the name that follows from its address.
        let find = |first: &str, pairs: &[(&str, &str)]| {
            let running = pairs.iter().map(|&(name, derived)| (name.into(), derived.into()));
            left_over(first.to_owned(), &running.collect())
        };
        assert_eq!(find("a", &[("a", "b"), ("b", "c")]).as_deref(), Some("c"));
        assert_eq!(find("a", &[("a", "b"), ("c", "c")]).as_deref(), Some("b"));
        let two_moved = [("a", "c"), ("b", "d")];
        assert_ne!(find("a", &two_moved), find("b", &two_moved));
        assert_eq!(find("a", &[("a", "b"), ("b", "a")]), None);
    }

    #[test]
    fn a_node_that_has_left_keeps_its_name_at_another_address() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join(LEFT_MARKER), "a").unwrap();
        let name =
            default_name(&system(), Some(directory.path()), &[[127, 0, 0, 1].into()], 7946, &[]);
        assert_eq!(name.as_deref(), Some("a"));
    }

    #[test]
    fn the_name_depends_on_the_address_alone() {
        let name = |ip: &str, port, peer: &str| {
            default_name(&system(), None, &[ip.parse().unwrap()], port, &[peer.to_owned()]).unwrap()
        };
        let first = name("127.0.0.1", 7946, "127.0.0.1:7946");
        assert_eq!(first, name("127.0.0.1", 7946, "127.0.0.1:7947"));
        assert_eq!(first, name("0.0.0.0", 7946, "127.0.0.1:7947"));
        assert_ne!(first, name("127.0.0.2", 7946, "127.0.0.1:7946"));
        assert_ne!(first, name("0.0.0.0", 7947, "127.0.0.1:7946"));
    }
}
