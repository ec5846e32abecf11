//! The name of a member that has no `--node-id`. It must be the same after a restart: with another,
//! the node would be a new member, and the cluster would wait for the old one.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::path::Path;

use velodrome_ring::NodeId;
use velodrome_ring::cluster::Layout;

use super::raft_log::RaftLog;
use super::state_machine::StateMachine;

/// The name in the node's Raft log, or else one that follows from the address of its peer port.
/// `others` are those in `--peers` and `--join`. `None` if the address cannot be determined.
#[must_use]
pub fn default_name(
    data_dir: Option<&Path>,
    bind: &[IpAddr],
    peer_port: u16,
    others: &[String],
) -> Option<String> {
    data_dir.and_then(stored_name).or_else(|| {
        let address = own_address(bind, peer_port, others)?;
        Some(format!("{:08x}", NodeId::of_name(&address).0 as u32))
    })
}

fn stored_name(directory: &Path) -> Option<String> {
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

    #[test]
    fn the_name_depends_on_the_address_alone() {
        let name = |ip: &str, port, peer: &str| {
            default_name(None, &[ip.parse().unwrap()], port, &[peer.to_owned()]).unwrap()
        };
        let first = name("127.0.0.1", 7946, "127.0.0.1:7946");
        assert_eq!(first, name("127.0.0.1", 7946, "127.0.0.1:7947"));
        assert_eq!(first, name("0.0.0.0", 7946, "127.0.0.1:7947"));
        assert_ne!(first, name("127.0.0.2", 7946, "127.0.0.1:7946"));
        assert_ne!(first, name("0.0.0.0", 7947, "127.0.0.1:7946"));
    }
}
