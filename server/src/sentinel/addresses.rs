//! Where a client reaches each node, for data and as a Sentinel.
//!
//! Nodes advertise neither their TLS port nor their Sentinel ports, and `NodeInfo` cannot grow. Each
//! of these is taken to be as far from an advertised port as it is on this node.

use std::net::SocketAddr;

use velodrome_config::Config;
use velodrome_ring::cluster::NodeInfo;

use crate::session::Profile;

/// The addresses for one client, which keeps to the kind of port that it has used.
#[derive(Debug)]
pub(crate) struct Addresses {
    data: DataPort,
    /// From a node's port for data to its port for Sentinel.
    sentinel_offset: u16,
    is_encrypted: bool,
}

#[derive(Debug)]
enum DataPort {
    /// The address of a standalone node: the announced one, or the one that the client has reached.
    Standalone { host: String, port: u16 },
    /// The Redis port, or the TLS port if there is no other.
    Main,
    /// The port of `--announce`, which is advertised as the cluster port.
    Announced,
    /// The TLS port, which is this far below the one for cluster clients.
    Tls { offset: u16 },
}

impl Addresses {
    pub(crate) fn of(config: &Config, client: &Profile) -> Self {
        let own_port = match client.is_encrypted && config.tls_port != 0 {
            true => config.tls_port,
            false => config.client_port(),
        };
        let announced_port = config.announce.as_ref().and_then(|it| it.port);
        let data = if !config.is_clustered() {
            // A client on a Unix socket runs on this machine.
            let reached = client.local.parse::<SocketAddr>();
            let reached = reached.map_or("127.0.0.1".to_owned(), |it| it.ip().to_string());
            let host = config.announce.as_ref().map_or(reached, |it| it.host.clone());
            DataPort::Standalone { host, port: announced_port.unwrap_or(own_port) }
        } else if own_port != config.client_port() {
            DataPort::Tls { offset: config.cluster_tls_port() - config.tls_port }
        } else if announced_port.is_some() {
            DataPort::Announced
        } else {
            DataPort::Main
        };
        let sentinel_port = match (client.is_on_sentinel_port, client.is_encrypted) {
            (true, true) => config.sentinel_tls_port,
            (true, false) => config.sentinel_port,
            (false, _) => own_port,
        };
        Self {
            data,
            sentinel_offset: sentinel_port.wrapping_sub(own_port),
            is_encrypted: client.is_encrypted,
        }
    }

    /// The host and port of a node as a master or replica.
    pub(crate) fn data<'a>(&'a self, node: &'a NodeInfo) -> (&'a str, u16) {
        let port = match &self.data {
            DataPort::Standalone { host, port } => return (host, *port),
            DataPort::Main => node.resp_port,
            DataPort::Announced => node.cluster_port,
            DataPort::Tls { offset } => node.cluster_tls_port.saturating_sub(*offset),
        };
        (&node.client_host, port)
    }

    /// The host and port of a node for a cluster client.
    pub(crate) fn cluster<'a>(&self, node: &'a NodeInfo) -> (&'a str, u16) {
        let port = if self.is_encrypted { node.cluster_tls_port } else { node.cluster_port };
        (&node.client_host, port)
    }

    /// The host and port of a node as a Sentinel.
    pub(crate) fn sentinel<'a>(&'a self, node: &'a NodeInfo) -> (&'a str, u16) {
        let (host, port) = self.data(node);
        (host, port.wrapping_add(self.sentinel_offset))
    }
}

/// Whether both are the same node, and every client reaches them at the same address.
pub(super) fn are_same(one: &NodeInfo, other: &NodeInfo) -> bool {
    let ports = |it: &NodeInfo| (it.resp_port, it.cluster_port, it.cluster_tls_port);
    one.member.node == other.member.node
        && one.client_host == other.client_host
        && ports(one) == ports(other)
}

/// `host:port`, with an IPv6 address in brackets.
pub(crate) fn joined((host, port): (&str, u16)) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}
