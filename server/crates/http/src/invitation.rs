//! Invites standalone nodes to join this node's cluster.
//!
//! The invitation goes to the node's HTTP port, and makes it restart as a member. It accepts only while
//! it is empty, because its keys would belong to other nodes afterwards. A member that has restarted
//! standalone is told so, and must accept.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use velodrome_config::{Address, Config, show_peers};

use crate::AppState;

/// Interval between probes of the local peers.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for an invitation.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum response size to read.
const RESPONSE_BYTES_MAX: u64 = 64 << 10;

/// Invites the nodes on this host that `--peers` lists by URL. Runs for as long as this node does,
/// because a peer that restarts comes back standalone.
pub(crate) async fn invite_local_peers(app: AppState) {
    let config = &app.config;
    let is_local_peer =
        |peer: &&Address| peer.http_port.is_some_and(|port| port != config.http_port);
    let local_peers: Vec<&Address> = config.peers.iter().filter(is_local_peer).collect();
    let mut warned = HashSet::new();
    // Never invite automatically with a password: any process that binds a stopped peer's port would
    // receive it.
    while !local_peers.is_empty() && config.requirepass.is_none() {
        let (mut standalone, mut all_running) = (Vec::new(), true);
        for peer in &local_peers {
            // A node that listens on its peer port joins by itself.
            if TcpStream::connect(config.peer_address(peer)).await.is_ok() {
                continue;
            }
            match TcpStream::connect(peer.http_address()).await {
                Ok(_) => standalone.push(*peer),
                Err(_) => all_running = false,
            }
        }
        // A cluster forms only once all its nodes are running. Until then, let each keep serving
        // standalone.
        if all_running || app.backend.is_member() {
            for node in standalone {
                let mut outcome = invite(config, node).await;
                if outcome.is_err() && is_member(&app, node) {
                    outcome = send(config, node, &["REJOIN"]).await;
                }
                if let Err(reason) = outcome
                    && warned.insert(node.to_string())
                {
                    tracing::warn!("{node} cannot join the cluster: {reason}");
                }
            }
        }
        sleep(PROBE_INTERVAL).await;
    }
}

/// Whether this node's cluster has a member at the peer port of a node on this host.
fn is_member(app: &AppState, node: &Address) -> bool {
    let address = app.config.peer_address(node);
    let is_at = |other: &str| {
        let is_loopback = other.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_loopback());
        other == address || is_loopback && other.rsplit(':').next() == address.rsplit(':').next()
    };
    app.backend.is_member() && app.cluster().nodes.values().any(|it| is_at(&it.info.peer_address))
}

/// Makes a node on this host, identified by its URL, restart as a member of this node's cluster.
///
/// # Errors
/// Returns the reason if the node does not join.
pub(crate) async fn invite(config: &Config, node: &Address) -> Result<(), String> {
    send(config, node, &[]).await
}

async fn send(config: &Config, node: &Address, options: &[&str]) -> Result<(), String> {
    let mut nodes = config.peers.clone();
    // The node derives its peer port from its own URL in the list.
    if !nodes.contains(node) {
        nodes.push(node.clone());
    }
    // The peer list often includes this node already.
    let own = config.local_peer_address();
    if !nodes.iter().any(|node| config.peer_address(node) == config.peer_address(&own)) {
        nodes.push(own);
    }
    let nodes = show_peers(&nodes);
    let args = [&["CLUSTER", "JOIN", nodes.as_str()], options].concat();
    let body = json!({ "args": args }).to_string();
    let key = config.requirepass.as_ref();
    let key = key.map_or(String::new(), |key| format!("Authorization: Bearer {key}\r\n"));
    let request = format!(
        "POST /command HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{key}\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let exchange = async {
        let mut stream = TcpStream::connect(node.http_address()).await?;
        stream.write_all(request.as_bytes()).await?;
        let mut response = Vec::new();
        stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response).await?;
        std::io::Result::Ok(String::from_utf8_lossy(&response).into_owned())
    };
    let response = timeout(RESPONSE_TIMEOUT, exchange).await;
    let response =
        response.map_err(|_| "the request timed out")?.map_err(|error| error.to_string())?;
    let (_, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    let body: Value = serde_json::from_str(body).map_err(|_| "its response is not valid JSON")?;
    match (body["reply"]["type"].as_str(), body["reply"]["value"].as_str()) {
        (Some("status"), _) => Ok(()),
        (_, Some(rejection)) => Err(rejection.trim_start_matches("ERR ").to_owned()),
        _ => Err(body["detail"].as_str().unwrap_or("it rejected the request").to_owned()),
    }
}
