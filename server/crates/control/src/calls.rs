//! Calls the members that this node has no connection to, so that one which has lost its state founds no
//! second cluster (`membership/callers.rs`).
//!
//! A node that was removed cannot know that without a directory, so its former members go on calling it
//! for a while. It then asks them to admit it, which they refuse if it was told to leave.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Cluster, NodeInfo};

use super::handshake::{Hello, Purpose};
use super::local::LocalNode;
use super::membership::{Call, age_ms};
use super::participate::Event;
use super::peer::connect;
use super::platform::Bug;

/// How often a member calls.
pub(crate) const CALL_INTERVAL: Duration = Duration::from_millis(150);
/// A removed node is called until it has been silent for this long. Kubernetes waits up to 5 minutes
/// before it restarts a container.
const REMOVED_CALL_TIME: Duration = Duration::from_mins(10);

/// The call to a node at this address. `None` unless it is a member of this node's cluster.
pub(crate) fn call_to(local: &LocalNode, node: NodeId, address: &str) -> Option<Call> {
    let cluster = local.last_cluster()?;
    let is_at_address = cluster.nodes.get(&node)?.info.peer_address == address;
    let silence = local.answered_at(node).map(|at| at.elapsed().as_millis() as u64);
    let silence_ms = silence.or(age_ms(cluster.id, local.platform.wall_ms())).unwrap_or(u64::MAX);
    Some(Call { node, is_at_address, from: local.advertised_info().peer_address, silence_ms })
}

/// Calls a member at every interval, for as long as an attempt to connect to it lasts. That attempt may
/// wait seconds for a relay that is down, or for TCP to repeat a lost SYN.
pub(crate) async fn repeat(local: &Arc<LocalNode>, node: NodeId, address: &str) -> ! {
    let mut calls = JoinSet::new();
    loop {
        sleep(CALL_INTERVAL).await;
        while calls.try_join_next().is_some() {}
        let Some(call) = call_to(local, node, address) else { continue };
        let hello = Hello { call: Some(call), ..local.hello(Purpose::Control) };
        let (local, address) = (local.clone(), address.to_owned());
        calls.spawn(async move { _ = connect(&local, &address, hello).await });
    }
}

/// Begins to call the nodes that were members in the state `before`, and have no place in this one.
pub(crate) fn call_removed(local: &Arc<LocalNode>, before: &Cluster, cluster: &Cluster) {
    let gone = before.nodes.iter().filter(|(node, _)| !cluster.nodes.contains_key(node));
    for (_, state) in gone {
        tokio::spawn(keep_calling(local.clone(), cluster.id, state.info.clone()));
    }
}

async fn keep_calling(local: Arc<LocalNode>, cluster: u128, removed: NodeInfo) {
    let (node, removed_at) = (removed.member.node, Instant::now());
    let (mut answered_at, mut calls) = (removed_at, JoinSet::new());
    while answered_at.elapsed() < REMOVED_CALL_TIME
        && local.last_cluster().is_some_and(|it| it.id == cluster && !has_place(&it, &removed))
    {
        let (from, silence_ms) =
            (local.advertised_info().peer_address, removed_at.elapsed().as_millis() as u64);
        // Another node may use the address as it likes.
        let call = Call { node, is_at_address: false, from, silence_ms };
        let hello = Hello { call: Some(call), ..local.hello(Purpose::Control) };
        let (caller, address) = (local.clone(), removed.peer_address.clone());
        calls.spawn(async move {
            let connected = connect(&caller, &address, hello).await;
            connected.is_ok_and(|(_, other)| other.node == node && other.cluster == 0)
        });
        sleep(CALL_INTERVAL).await;
        while let Some(is_waiting) = calls.try_join_next() {
            if is_waiting.unwrap_or(false) {
                answered_at = Instant::now();
            }
        }
    }
}

/// Whether a member has this node's name or address.
fn has_place(cluster: &Cluster, node: &NodeInfo) -> bool {
    cluster.nodes.contains_key(&node.member.node)
        || cluster.nodes.values().any(|it| it.info.peer_address == node.peer_address)
}

/// Takes note of an authenticated node that has connected.
pub(crate) fn receive(local: &LocalNode, other: &Hello) {
    if local.platform.is_planted(Bug::IgnoredCall) {
        return;
    }
    if let Some(call) = other.call.clone().filter(|_| other.cluster != 0) {
        if other.cluster == local.cluster_id() {
            local.record_announcement(other.node, &call.from);
        }
        local.step(Event::Called { name: other.name.clone(), cluster: other.cluster, call });
    }
}
