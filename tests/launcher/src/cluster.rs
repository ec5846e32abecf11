//! A cluster on loopback, started by `velodrome local`.

use redis::Connection;

use crate::client::connect;
use crate::node::Node;
use crate::ports::free_port;

/// A running cluster. Its nodes exit with their parent.
pub struct LocalCluster {
    /// The `velodrome local` process.
    pub parent: Node,
    /// The RESP port of each node.
    pub ports: Vec<u16>,
}

impl LocalCluster {
    /// Starts `count` nodes with these flags, and waits until the cluster has formed.
    pub fn start(count: usize, flags: &[&str]) -> Self {
        let (count_text, first_port) = (count.to_string(), free_port().to_string());
        let args = ["local", "--nodes", &count_text, "--port", &first_port, "--"];
        // Parallel tests would compete for the default ports.
        let other_ports = ["--http-port", "0", "--memcached-port", "0"];
        let parent = Node::spawn_with_args(&[&args[..], &other_ports, flags].concat());
        parent.wait_for_log("Ctrl-C ends all nodes");
        let port = |number: usize| {
            let line = parent.wait_for_log(&format!("node-{number}  127.0.0.1:"));
            line.rsplit_once(':').expect("a port").1.parse().expect("a port")
        };
        let ports = (1..=count).map(port).collect();
        Self { parent, ports }
    }

    /// The `redis://` URL of the node with this index.
    pub fn url(&self, node: usize) -> String {
        format!("redis://127.0.0.1:{}", self.ports[node])
    }

    /// Opens a connection to a node.
    pub fn connect(&self, node: usize) -> Connection {
        connect(&self.url(node))
    }
}
