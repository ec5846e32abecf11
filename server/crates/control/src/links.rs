//! Opens the links between the shards of two nodes. There is one per core of the larger node, and
//! the node with the smaller id initiates them. Once authenticated, they are passed to the shards.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use velodrome_ids::ShardId;
use velodrome_ring::cluster::{Cluster, NodeInfo};
use velodrome_ring::replication::Member;
use velodrome_tls::peers::{into_parts, socket_of};

use super::handshake::Purpose;
use super::local::{LocalNode, RaftContext};
use super::message::Request;
use super::peer::connect;
use super::platform::PeerStream;
use super::reach::{HEAD_START, PeerConnection, reach};
use crate::event::ControlEvent;

/// The initial reconnection delay, which doubles up to `BACKOFF_MAX`.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// How often a direct connection is retried while links are relayed.
const DIRECT_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The TCP user timeout for links: how long the peer's shard may take to read.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(3);

/// The tasks that keep links open, one for each node that this one connects to.
pub(crate) struct Links {
    local: Arc<LocalNode>,
    context: RaftContext,
    connectors: BTreeMap<Member, Connector>,
}

struct Connector {
    lost: mpsc::UnboundedSender<u16>,
    task: JoinHandle<()>,
}

impl Drop for Connector {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Links {
    pub(crate) fn new(local: Arc<LocalNode>, context: RaftContext) -> Links {
        Links { local, context, connectors: BTreeMap::new() }
    }

    /// Connects to new members and drops the connectors of departed ones.
    pub(crate) fn sync_members(&mut self, cluster: &Cluster) {
        self.connectors.retain(|member, _| cluster.is_member(*member));
        if !cluster.is_member(self.context.member) {
            return;
        }
        for peer in cluster.nodes.values().map(|node| &node.info) {
            if peer.member.node <= self.local.node() || self.connectors.contains_key(&peer.member) {
                continue;
            }
            let (lost, losses) = mpsc::unbounded_channel();
            let future = keep_open(self.local.clone(), self.context.member, peer.clone(), losses);
            let task = tokio::spawn(future);
            self.connectors.insert(peer.member, Connector { lost, task });
        }
    }

    /// Requests that a lost link be reopened.
    pub(crate) fn lost(&self, peer: Member, link: u16) {
        if let Some(connector) = self.connectors.get(&peer) {
            // Cannot fail: the task lives as long as the connector.
            let _ = connector.lost.send(link);
            return;
        }
        // The peer is the initiator.
        let cluster = self.context.machine.cluster();
        let Some(node) = cluster.nodes.get(&peer.node).filter(|n| n.info.member == peer) else {
            return;
        };
        let other = self.local.peer(peer.node, &node.info.peer_address);
        let request = Request::LinkLost { from: self.context.member, link };
        // If this request is lost, the peer's shard detects the broken connection itself.
        tokio::spawn(async move { other.call(request).await });
    }
}

/// Opens all links to a node, and reopens those that are lost.
async fn keep_open(
    local: Arc<LocalNode>,
    own: Member,
    peer: NodeInfo,
    mut losses: mpsc::UnboundedReceiver<u16>,
) {
    let count = local.info.cores.max(peer.cores);
    let mut missing: BTreeSet<u16> = (0..count).collect();
    let mut backoff = BACKOFF_MIN;
    // For each relayed link, what shuts it down. Its shard owns it.
    let mut relayed: BTreeMap<u16, Box<dyn FnOnce() + Send>> = BTreeMap::new();
    loop {
        while let Ok(link) = losses.try_recv() {
            missing.extend(Some(link).filter(|&link| link < count));
        }
        let Some(&number) = missing.first() else {
            tokio::select! {
                link = losses.recv() => {
                    let Some(link) = link else { return };
                    missing.extend(Some(link).filter(|&link| link < count));
                }
                () = tokio::time::sleep(DIRECT_RETRY_INTERVAL), if !relayed.is_empty() => {
                    let address = &peer.peer_address;
                    if connect(&local, address, local.hello(Purpose::Control)).await.is_ok() {
                        // The shards detect the shutdown and request new links.
                        std::mem::take(&mut relayed).into_values().for_each(|close| close());
                    }
                }
            }
            continue;
        };
        let purpose = Purpose::Link { number, from: own, to: peer.member };
        let head_start = if relayed.is_empty() { HEAD_START } else { Duration::ZERO };
        match reach(&local, peer.member.node, &peer.peer_address, purpose, head_start).await {
            Ok(PeerConnection { stream, is_relayed, .. }) => {
                missing.remove(&number);
                backoff = BACKOFF_MIN;
                let closer = is_relayed.then(|| socket_of(&stream).closer());
                relayed.remove(&number);
                relayed.extend(closer.and_then(Result::ok).map(|closer| (number, closer)));
                pass_to_shard(&local, peer.member, number, stream);
            }
            Err(error) => {
                tracing::debug!(peer = peer.name, number, refusal = %error, "could not open a link");
                tokio::time::sleep(backoff).await;
                backoff = (backoff * 2).min(BACKOFF_MAX);
            }
        }
    }
}

/// Passes a link to the shard that serves it.
pub(crate) fn pass_to_shard(local: &LocalNode, peer: Member, link: u16, stream: PeerStream) {
    // On failure the shorter control timeout remains, which only drops the link sooner.
    let _ = socket_of(&stream).set_unacknowledged_max(UNACKNOWLEDGED_MAX);
    let (socket, session) = into_parts(stream);
    let event = ControlEvent::Link { peer, link, socket, session: session.map(Box::new) };
    local.shards.notify(ShardId::new(link % local.shards.count()), event);
}
