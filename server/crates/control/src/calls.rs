//! Keeps a member that has lost its state from founding a second cluster.
//!
//! Its `--peers` may list only itself, or only nodes that have lost theirs too. So members keep
//! *calling* a node that they have no connection to (`peer.rs`). One without a cluster waits for such a
//! call before it founds one, and joins the caller. One that is called too late stops.
//!
//! A node that was removed cannot know that without a directory, so its former members go on calling it
//! for a while. It then asks them to admit it, which they refuse if it was told to leave.
//!
//! None of that must happen to a namesake from another cluster that has taken over the address. Only a
//! cluster that was founded after the caller last heard from its member can be the second one.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use velodrome_process::clock::wall_ms;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Cluster, NodeInfo};

use super::handshake::{Hello, Purpose};
use super::local::{LocalNode, lock, random};
use super::peer::connect;

/// How often a member calls.
pub(crate) const CALL_INTERVAL: Duration = Duration::from_millis(150);
/// How long a node's peer port must have been open before it founds a cluster.
pub(crate) const CALL_WAIT: Duration = Duration::from_millis(400);
/// A caller that has stopped calling is forgotten after this long.
const CALL_MEMORY: Duration = Duration::from_millis(2500);
const CALLERS_MAX: usize = 16;
/// A removed node is called until it has been silent for this long. Kubernetes waits up to 5 minutes
/// before it restarts a container.
const REMOVED_CALL_TIME: Duration = Duration::from_mins(10);

/// What a member says about the node that it connects to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Call {
    /// The member that it wants to reach.
    node: NodeId,
    /// The cluster lists that member at the address that was called.
    is_at_address: bool,
    /// The caller's own peer address.
    from: String,
    /// For how long it has not heard from that member.
    silence_ms: u64,
}

impl Call {
    /// `None` unless `node` is a member of this node's cluster.
    pub(crate) fn to(local: &LocalNode, node: NodeId, address: &str) -> Option<Call> {
        let cluster = local.last_cluster()?;
        let is_at_address = cluster.nodes.get(&node)?.info.peer_address == address;
        let silence = local.heard_at(node).map(|at| at.elapsed().as_millis() as u64);
        let silence_ms = silence.or(age_ms(cluster.id)).unwrap_or(u64::MAX);
        Some(Call { node, is_at_address, from: local.advertised_info().peer_address, silence_ms })
    }
}

/// Calls a member at every interval, for as long as an attempt to connect to it lasts. That attempt may
/// wait seconds for a relay that is down, or for TCP to repeat a lost SYN.
pub(crate) async fn repeat(local: &Arc<LocalNode>, node: NodeId, address: &str) -> ! {
    let mut calls = JoinSet::new();
    loop {
        sleep(CALL_INTERVAL).await;
        while calls.try_join_next().is_some() {}
        let Some(call) = Call::to(local, node, address) else { continue };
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

/// Counts the other members of the cluster that this node is about to forget as callers. It ignores
/// calls until then, and would found a cluster before the next one.
pub(crate) fn expect_from(local: &LocalNode, cluster: &Cluster) {
    let callers = cluster.peers(local.node()).map(|state| Caller {
        name: state.info.name.clone(),
        address: state.info.peer_address.clone(),
        at: Instant::now(),
    });
    *lock(&local.callers) = callers.collect();
}

/// A member that has called this node while it had no cluster.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) name: String,
    pub(crate) address: String,
    at: Instant,
}

/// Takes note of an authenticated node that has connected.
pub(crate) fn receive(local: &LocalNode, own: &Hello, other: &Hello) {
    if other.cluster == 0 || other.cluster == own.cluster {
        return;
    }
    if own.cluster != 0 {
        let is_second = |call: &Call| {
            call.node == own.node && age_ms(own.cluster).is_some_and(|age| age < call.silence_ms)
        };
        if other.call.as_ref().is_some_and(is_second) {
            local.second_cluster.send_replace(Some(second_cluster_error(local, other)));
        }
        return;
    }
    // A connection without a call, such as the leader's check of a name, withdraws none.
    let is_for_this_node = |call: &&Call| call.node == own.node || call.is_at_address;
    let Some(call) = other.call.as_ref().filter(is_for_this_node) else { return };
    let mut callers = lock(&local.callers);
    callers.retain(|it| it.name != other.name && it.at.elapsed() < CALL_MEMORY);
    if callers.len() < CALLERS_MAX {
        callers.push(Caller {
            name: other.name.clone(),
            address: call.from.clone(),
            at: Instant::now(),
        });
    }
}

/// Counts a request as a further call, because a connected member does not call again.
pub(crate) fn renew(local: &LocalNode, name: &str) {
    if let Some(caller) = lock(&local.callers).iter_mut().find(|it| it.name == name) {
        caller.at = Instant::now();
    }
}

/// The members that have called lately.
pub(crate) fn callers(local: &LocalNode) -> Vec<Caller> {
    lock(&local.callers).iter().filter(|it| it.at.elapsed() < CALL_MEMORY).cloned().collect()
}

fn second_cluster_error(local: &LocalNode, caller: &Hello) -> String {
    let cure = match &local.config.data_dir {
        Some(directory) => format!("empty {} and start it again", directory.display()),
        None => "start it again".to_owned(),
    };
    format!(
        "this node is in a second cluster, founded while node {} of its earlier one could not reach \
         it. It stops, so that no key is served twice. To rejoin without the keys written since, {cure}",
        caller.name
    )
}

/// The id of a new cluster: the time, and 64 random bits.
pub(crate) fn new_cluster_id() -> Result<u128, String> {
    Ok(u128::from(wall_ms()) << 64 | u128::from(random()?.max(1)))
}

/// How long ago a cluster was founded. Up to release 0.3.0, all bits of its id were random.
fn age_ms(cluster: u128) -> Option<u64> {
    let founded_ms = Some((cluster >> 64) as u64).filter(|ms| ms >> 44 == 0)?;
    Some(wall_ms().saturating_sub(founded_ms))
}
