//! Failure detection by SWIM gossip over UDP. Gossip only raises suspicion: the leader decides that
//! a node is down, and Raft commits it.
//!
//! ```text
//!  datagram:  MAC (16 bytes) │ sender (8 bytes) │ foca's message, or one of `probes.rs`
//! ```

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::net::SocketAddr;
use std::num::{NonZeroU32, NonZeroUsize};
use std::sync::Arc;
use std::time::Duration;

use foca::{AccumulatingRuntime, Foca, Identity, OwnedNotification, PostcardCodec, Timer};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, MissedTickBehavior, sleep_until};
use velodrome_config::rules::HEALTH_REPLY_MS_MAX;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::Cluster;
use velodrome_ring::replication::Member;

use super::local::{LocalNode, RaftContext, lock};
use super::platform::Datagrams;
use super::probes::{self, Datagram, Now};

const MAC_BYTES: usize = 16;
const HEADER_BYTES: usize = MAC_BYTES + 8;
/// Maximum message size, chosen to avoid IP fragmentation.
const MESSAGE_BYTES_MAX: usize = 1300;
/// How long a probed node has to respond.
const PROBE_TIMEOUT: Duration = Duration::from_millis(HEALTH_REPLY_MS_MAX);
/// How long a suspected node has to refute the suspicion. A mistake is cheap, because the leader must
/// have missed the node for a second too.
const SUSPICION_TIMEOUT: Duration = Duration::from_millis(500);

/// A node's identity in gossip. A node that was declared down rejoins with a higher generation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct GossipId {
    node: NodeId,
    generation: u64,
}

impl From<Member> for GossipId {
    fn from(member: Member) -> GossipId {
        // Allows 65,536 generations per incarnation.
        GossipId { node: member.node, generation: member.incarnation << 16 }
    }
}

impl Identity for GossipId {
    type Addr = NodeId;

    fn renew(&self) -> Option<GossipId> {
        Some(GossipId { generation: self.generation + 1, ..self.clone() })
    }

    fn addr(&self) -> NodeId {
        self.node
    }

    fn win_addr_conflict(&self, adversary: &GossipId) -> bool {
        self.generation > adversary.generation
    }
}

struct Gossip {
    local: Arc<LocalNode>,
    socket: Arc<dyn Datagrams>,
    cluster: u128,
    foca: Foca<GossipId, PostcardCodec, SmallRng, foca::NoCustomBroadcast>,
    runtime: AccumulatingRuntime<GossipId>,
    timers: BinaryHeap<Reverse<(Instant, Timer<GossipId>)>>,
    members: Vec<Member>,
}

/// Runs gossip for as long as this node is a cluster member.
pub(crate) async fn run(local: Arc<LocalNode>, context: RaftContext, socket: Arc<dyn Datagrams>) {
    let config = foca::Config {
        probe_period: local.config.probe_interval,
        probe_rtt: PROBE_TIMEOUT,
        suspect_to_down_after: SUSPICION_TIMEOUT,
        max_packet_size: NonZeroUsize::new(MESSAGE_BYTES_MAX).expect("it is not zero"),
        // Updates piggyback on probes; `drain_runtime` sends urgent ones immediately.
        periodic_gossip: None,
        periodic_announce: None,
        ..foca::Config::new_lan(NonZeroU32::new(32).expect("it is not zero"))
    };
    let random = SmallRng::seed_from_u64(local.platform.random());
    let foca = Foca::new(context.member.into(), config, random, PostcardCodec);
    let mut gossip = Gossip {
        local,
        socket: socket.clone(),
        cluster: context.cluster,
        foca,
        runtime: AccumulatingRuntime::new(),
        timers: BinaryHeap::new(),
        members: vec![context.member],
    };
    let mut changes = context.machine.changes();
    changes.mark_changed();
    let mut probe_rounds = tokio::time::interval(probes::INTERVAL);
    probe_rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut datagram = [0; HEADER_BYTES + MESSAGE_BYTES_MAX];
    loop {
        let wake = gossip.timers.peek().map(|Reverse((at, _))| *at);
        tokio::select! {
            () = sleep_until(wake.unwrap_or_else(Instant::now)), if wake.is_some() => {
                gossip.fire_timers();
            }
            Ok((len, from)) = socket.receive(&mut datagram) => {
                gossip.receive(&datagram[..len], from);
            }
            _ = probe_rounds.tick() => gossip.probe(),
            Ok(()) = changes.changed() => gossip.sync_members(&context.machine.cluster()),
        }
        gossip.drain_runtime();
    }
}

impl Gossip {
    /// Updates the gossip membership from the cluster state.
    fn sync_members(&mut self, cluster: &Cluster) {
        let members: Vec<Member> = cluster.nodes.values().map(|node| node.info.member).collect();
        if members == self.members {
            return;
        }
        let removed =
            self.members.iter().filter(|member| !cluster.nodes.contains_key(&member.node));
        let removed = removed.map(|&member| foca::Member::down(member.into()));
        let own = self.local.node();
        let others = members.iter().filter(|member| member.node != own);
        let present = others.map(|&member| foca::Member::alive(member.into()));
        let updates: Vec<_> = removed.chain(present).collect();
        log_error(self.foca.apply_many(updates.into_iter(), false, &mut self.runtime));
        self.members = members;
    }

    fn fire_timers(&mut self) {
        let now = Instant::now();
        while let Some(Reverse((at, _))) = self.timers.peek()
            && *at <= now
        {
            let Some(Reverse((_, timer))) = self.timers.pop() else { return };
            log_error(self.foca.handle_timer(timer, &mut self.runtime));
        }
    }

    /// Authenticates a gossip datagram, records its sender's address, and passes it to the SWIM
    /// implementation (`foca`).
    fn receive(&mut self, datagram: &[u8], from: SocketAddr) {
        let Some((mac, signed)) = datagram.split_at_checked(MAC_BYTES) else { return };
        let Some((sender, message)) = signed.split_first_chunk::<8>() else { return };
        if !self.local.keys(&[]).verify(&[&self.cluster.to_le_bytes(), signed], mac) {
            tracing::debug!(%from, "dropped a datagram: wrong cluster or secret");
            return;
        }
        let sender = NodeId(u64::from_le_bytes(*sender));
        if self.members.iter().any(|member| member.node == sender) {
            self.local.set_location(sender, from);
        }
        match message.strip_prefix(&probes::MARK).map(postcard::from_bytes::<Datagram>) {
            None => log_error(self.foca.handle_data(message, &mut self.runtime)),
            Some(Ok(datagram)) => {
                let answer = lock(&self.local.probes).receive(
                    sender,
                    datagram,
                    Now::read(&*self.local.platform),
                );
                answer.into_iter().for_each(|answer| self.send_probe(sender, answer));
            }
            Some(Err(error)) => tracing::debug!(%from, %error, "dropped a malformed probe"),
        }
    }

    /// Sends the next round of probes.
    fn probe(&self) {
        let others = self.members.iter().filter(|member| member.node != self.local.node());
        let peers: Vec<Member> = others.copied().collect();
        let round = lock(&self.local.probes).next_round(&peers, Now::read(&*self.local.platform));
        round.into_iter().for_each(|(node, probe)| self.send_probe(node, probe));
    }

    fn send_probe(&self, to: NodeId, datagram: Datagram) {
        let mut message = probes::MARK.to_vec();
        postcard::to_extend(&datagram, &mut message).expect("it is plain data");
        self.send(to, &message);
    }

    /// Processes the pending notifications, timers and outgoing datagrams of the SWIM
    /// implementation (`foca`).
    fn drain_runtime(&mut self) {
        while let Some(notification) = self.runtime.to_notify() {
            match notification {
                OwnedNotification::MemberUp(id) => self.local.set_suspect(id.node, false),
                OwnedNotification::MemberDown(id) => {
                    self.local.set_suspect(id.node, true);
                    log_error(self.foca.gossip(&mut self.runtime));
                }
                _ => {}
            }
        }
        let now = Instant::now();
        while let Some((after, timer)) = self.runtime.to_schedule() {
            self.timers.push(Reverse((now + after, timer)));
        }
        while let Some((to, message)) = self.runtime.to_send() {
            self.send(to.node, &message);
        }
    }

    fn send(&self, to: NodeId, message: &[u8]) {
        let Some(address) = self.local.location(to) else { return };
        let signed = [&self.local.node().0.to_le_bytes(), message].concat();
        let mac = self.local.keys(&[]).sign(&[&self.cluster.to_le_bytes(), &signed]);
        self.socket.send(&[&mac[..MAC_BYTES], &signed].concat(), address);
    }
}

/// Logs an error of the SWIM implementation (`foca`). All its errors are recoverable.
fn log_error(result: Result<(), foca::Error>) {
    if let Err(error) = result {
        tracing::debug!(%error, "gossip");
    }
}
