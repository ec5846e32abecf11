//! Invites nodes that were started without knowing of any other to this node's cluster.
//!
//! Such a node is found by its port for HTTP. It starts again as a member: its keys would lie elsewhere then,
//! so it comes only as long as it has none.

use std::collections::HashSet;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use velodrome_config::{Address, Config, show_peers};

use crate::Web;

/// Pause between two looks at the neighbours.
const PAUSE: Duration = Duration::from_secs(1);
/// How long an invited node may take to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// Longest answer that is read.
const ANSWER_BYTES_MAX: u64 = 64 << 10;

/// Invites the nodes on this machine that `--peers` names by their URLs, as long as this node runs: one that
/// starts again has forgotten its cluster.
pub(crate) async fn invite_neighbours(web: Web) {
    let config = &web.config;
    let is_neighbour =
        |peer: &&Address| peer.http_port.is_some_and(|port| port != config.http_port);
    let neighbours: Vec<&Address> = config.peers.iter().filter(is_neighbour).collect();
    let mut told = HashSet::new();
    // Whoever listens there while a neighbour is down would get the password.
    while !neighbours.is_empty() && config.requirepass.is_none() {
        let (mut strangers, mut all_run) = (Vec::new(), true);
        for peer in &neighbours {
            // Whoever has a port for other nodes finds them by itself.
            if TcpStream::connect(config.peer_address(peer)).await.is_ok() {
                continue;
            }
            match TcpStream::connect(peer.http_address()).await {
                Ok(_) => strangers.push(*peer),
                Err(_) => all_run = false,
            }
        }
        // A cluster begins once all of its nodes are there. Until then, each serves what it has.
        if all_run || web.backend.is_member() {
            for node in strangers {
                if let Err(reason) = invite(config, node).await
                    && told.insert(node.to_string())
                {
                    tracing::warn!("{node} does not join the cluster: {reason}");
                }
            }
        }
        sleep(PAUSE).await;
    }
}

/// Has a node on this machine, given by its URL, start again as a member of this node's cluster.
///
/// # Errors
/// Says why it does not.
pub(crate) async fn invite(config: &Config, node: &Address) -> Result<(), String> {
    let mut nodes = config.peers.clone();
    // Its own URL tells the node which port for others to take.
    if !nodes.contains(node) {
        nodes.push(node.clone());
    }
    // Many nodes are started with a list that has them all.
    let own = config.own_peer();
    if !nodes.iter().any(|node| config.peer_address(node) == config.peer_address(&own)) {
        nodes.push(own);
    }
    let body = json!({ "args": ["CLUSTER", "JOIN", show_peers(&nodes)] }).to_string();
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
        let mut answer = Vec::new();
        stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer).await?;
        std::io::Result::Ok(String::from_utf8_lossy(&answer).into_owned())
    };
    let answer = timeout(ANSWER_WITHIN, exchange).await;
    let answer = answer.map_err(|_| "it does not answer")?.map_err(|error| error.to_string())?;
    let (_, body) = answer.split_once("\r\n\r\n").unwrap_or_default();
    let body: Value = serde_json::from_str(body).map_err(|_| "its answer is not understood")?;
    match (body["reply"]["type"].as_str(), body["reply"]["value"].as_str()) {
        (Some("status"), _) => Ok(()),
        (_, Some(refusal)) => Err(refusal.trim_start_matches("ERR ").to_owned()),
        _ => Err(body["detail"].as_str().unwrap_or("it refuses").to_owned()),
    }
}
