//! Keeps a node that CLUSTER JOIN has made a member in its cluster across restarts.
//!
//! Its own settings are those of a standalone node, which would serve its replicas as keys of its own.

use std::io;

use velodrome_config::{Config, parse_peers, rules};

/// The file in the data directory that lists the peers.
const FILE: &str = "cluster.peers";

/// Records the peers that this node is about to restart with, if it has a data directory.
pub(super) fn save(config: &Config, peers: &str) {
    if let Some(directory) = &config.data_dir
        && let Err(error) = std::fs::write(directory.join(FILE), peers)
    {
        tracing::warn!(%error, "could not write {FILE}: give this node --peers for its next start");
    }
}

/// Gives the recorded peers to a node that has none, unless it has left their cluster.
pub(super) fn restore(config: &mut Config) -> Result<(), String> {
    let directory = config.data_dir.as_deref().filter(|_| !config.is_clustered());
    let Some(directory) = directory.filter(|it| velodrome_control::has_raft_log(it)) else {
        return Ok(());
    };
    let path = directory.join(FILE);
    let failed = |reason: String| format!("{}: {reason}", path.display());
    config.peers = match std::fs::read_to_string(&path) {
        Ok(text) => parse_peers(text.trim()).map_err(failed)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(failed(error.to_string())),
    };
    rules::violations(config).into_iter().next().map(failed).map_or(Ok(()), Err)
}
