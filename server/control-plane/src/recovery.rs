//! Recovery when a node has had no Raft leader for a while.
//!
//! If the other nodes have a leader but no longer list this node, it rejoins as a new member. If so
//! many voters restarted without their Raft state that the rest can never elect a leader, the
//! survivors force a new quorum. That is safe because Raft ids are never reused, so the lost voters
//! cannot vote again. The survivors only have to agree on one node: all must respond, and the one
//! with the most up-to-date Raft log continues it as the only voter.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::{LogId, Membership};
use tokio::time::timeout;
use velodrome_ring::replication::Member;

use super::handshake::Purpose;
use super::local::{Local, Seat};
use super::machine::RaftNode;
use super::message::{Request, Response};
use super::reach::{HEAD_START, Reached, reach};

/// How long a node may be leaderless before recovery starts. Elections take up to 1.2 s.
pub(super) const PATIENCE: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Keeps a crash-looping Raft from monopolising the thread.
const RESTART_PAUSE: Duration = Duration::from_millis(500);

/// How a node without a leader recovers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Remedy {
    /// This node is no longer a member: rejoin as a new one.
    Join,
    /// Continue without the voters that lost their Raft state.
    Continue,
    /// Raft has stopped unexpectedly: restart it.
    Restart,
}

/// The result of querying a peer.
enum View {
    /// It is running, but has no Raft state.
    Blank,
    Member {
        last_log: Option<LogId<u64>>,
        has_leader: bool,
        knows_asker: bool,
    },
    Silent,
}

/// Returns once this node needs recovery.
pub(crate) async fn needed(local: &Arc<Local>, seat: &Seat) -> Remedy {
    let mut metrics = seat.raft.metrics();
    loop {
        // Raft stops on a fatal error, and nothing else monitors it.
        let has_ended = metrics.wait_for(|metrics| metrics.running_state.is_err());
        if timeout(PATIENCE, has_ended).await.is_ok() {
            return Remedy::Restart;
        }
        local.shards.silent(local.silent(seat));
        if !local.has_leader(seat, PATIENCE)
            && let Some(remedy) = look(local, seat).await
        {
            return remedy;
        }
    }
}

async fn look(local: &Arc<Local>, seat: &Seat) -> Option<Remedy> {
    let membership = seat.raft.metrics().borrow().membership_config.membership().clone();
    let others: BTreeMap<u64, RaftNode> = membership
        .nodes()
        .filter(|&(&raft_id, _)| raft_id != seat.raft_id)
        .map(|(&raft_id, node)| (raft_id, node.clone()))
        .collect();
    // The smaller node id wins ties.
    let own = (seat.log.last(), Reverse(local.node()));
    let (mut lost, mut is_first, mut all_answer) = (BTreeSet::new(), true, true);
    for (raft_id, node) in others {
        match ask(local, seat, &node).await {
            View::Blank => _ = lost.insert(raft_id),
            View::Member { has_leader: true, knows_asker, .. } => {
                return (!knows_asker).then_some(Remedy::Join);
            }
            View::Member { last_log, .. } => {
                is_first &= own > (last_log, Reverse(node.node));
            }
            View::Silent if local.is_given_up(node.node) => _ = lost.insert(raft_id),
            View::Silent => all_answer = false,
        }
    }
    let continues = is_first && all_answer && is_dead(&membership, &lost);
    continues.then_some(Remedy::Continue)
}

/// Whether the remaining voters can never elect a leader.
fn is_dead(membership: &Membership<u64, RaftNode>, lost: &BTreeSet<u64>) -> bool {
    let too_few = |voters: &BTreeSet<u64>| voters.difference(lost).count() < voters.len() / 2 + 1;
    membership.get_joint_config().iter().any(too_few)
}

async fn ask(local: &Arc<Local>, seat: &Seat, node: &RaftNode) -> View {
    let way = reach(local, node.node, &node.address, Purpose::Control, HEAD_START);
    match timeout(ANSWER_TIMEOUT, way).await {
        Ok(Ok(Reached { hello, .. })) if hello.cluster == 0 => return View::Blank,
        Ok(Ok(_)) => {}
        _ => return View::Silent,
    }
    let request = Request::State { asker: seat.member };
    let peer = local.peer(node.node, &node.address);
    match timeout(ANSWER_TIMEOUT, peer.call(request)).await {
        Ok(Ok(Response::State { last_log, has_leader, knows_asker })) => {
            View::Member { last_log, has_leader, knows_asker }
        }
        _ => View::Silent,
    }
}

/// Responds to `Request::State` from a node that has no leader.
pub(crate) fn state(local: &Local, seat: &Seat, asker: Member) -> Response {
    Response::State {
        last_log: seat.log.last(),
        has_leader: local.has_leader(seat, PATIENCE),
        knows_asker: seat.machine.cluster().is_member(asker),
    }
}

/// Continues the Raft log with this node as the only voter.
pub(crate) async fn continue_alone(local: &Arc<Local>, seat: &Seat) -> Result<Seat, String> {
    tracing::error!("Raft state lost on a majority of voters; recovering from this node's state");
    stop(local, seat).await;
    let membership = seat.raft.metrics().borrow().membership_config.clone();
    let nodes: BTreeMap<u64, RaftNode> =
        membership.membership().nodes().map(|(&raft_id, node)| (raft_id, node.clone())).collect();
    seat.log.take_over(nodes);
    start(local, seat).await
}

/// Restarts Raft from its existing state.
pub(crate) async fn restart(local: &Arc<Local>, seat: &Seat) -> Result<Seat, String> {
    let reason = seat.raft.metrics().borrow().running_state.clone().err();
    tracing::error!(?reason, "Raft stopped unexpectedly; restarting it");
    stop(local, seat).await;
    tokio::time::sleep(RESTART_PAUSE).await;
    start(local, seat).await
}

/// Raft must be stopped before its log is modified. Requests from peers fail meanwhile and are
/// retried.
async fn stop(local: &Local, seat: &Seat) {
    local.take_seat(None);
    let _ = seat.raft.shutdown().await;
}

async fn start(local: &Arc<Local>, seat: &Seat) -> Result<Seat, String> {
    let (log, machine) = (seat.log.clone(), seat.machine.clone());
    let raft = super::raft::start(local, seat.cluster, seat.raft_id, log, machine).await?;
    let seat = Seat { raft, ..seat.clone() };
    local.take_seat(Some(seat.clone()));
    Ok(seat)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_is_lost_without_a_majority_in_every_joint_configuration() {
        let ids = |ids: &[u64]| ids.iter().copied().collect::<BTreeSet<u64>>();
        let is_dead = |voters: &[&[u64]], lost: &[u64]| {
            let configs = voters.iter().map(|voters| ids(voters)).collect();
            is_dead(&Membership::new(configs, None), &ids(lost))
        };
        assert!(!is_dead(&[&[1, 2, 3]], &[1]));
        assert!(is_dead(&[&[1, 2, 3]], &[1, 3]));
        assert!(is_dead(&[&[1], &[1, 2, 3]], &[1]));
        assert!(!is_dead(&[&[1]], &[2, 3]));
    }
}
