//! Raft's heartbeats and elections.
//!
//! openraft's own timers cannot be both fast and tolerant of slow disks: its heartbeat interval is
//! also the timeout of an append, a vote must be answered within the election timeout, and a leader
//! sends nothing while it syncs its log. So they are off, and this module triggers both:
//!
//! - A node that misses heartbeats probes the leader's control thread, which never waits for a disk.
//!   It stays patient while that responds. A candidate that responds may have given up, or be
//!   unable to win, so it gets only as much time as the disks are slow.
//! - A candidate first *canvasses*: it sends its vote requests itself, and waits as long as the
//!   voters need to persist them. openraft's election then gets its answers at once. As with a
//!   pre-vote, a node that cannot win does not raise its term.
//! - A leader that has a quorum votes for no other node, so one follower cannot depose it.
//! - A sick leader falls silent and fails the probes, if the others can elect one (`vitals.rs`).
//!
//! Only liveness depends on this. openraft counts the votes.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use openraft::raft::VoteRequest;
use openraft::{Membership, Vote};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::local::{LocalNode, RaftContext};
use super::message::{Request, Response, Rpc};
use super::state_machine::RaftNode;

/// The leader's heartbeat interval, which is the control thread's shortest periodic timer.
const HEARTBEAT: Duration = Duration::from_millis(100);
/// The range of the randomised election timeout. It begins after the voters' leader lease.
const ELECTION_MS: Range<u64> = 650..1000;
/// A node probes the leader after missing its heartbeats for this long.
const PROBE_AFTER: Duration = Duration::from_millis(250);
/// A leader or candidate that responds to probes may make no progress for this long.
pub(super) const PATIENCE: Duration = Duration::from_secs(8);
/// The same for a candidate, as its voters see it while their disks are fast.
const CANDIDATE_PATIENCE: Duration = Duration::from_millis(500);
/// How long a voter may take to persist its vote, or a leader to respond to a probe.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// This node's Raft state.
struct View {
    vote: Vote<u64>,
    is_leader: bool,
    membership: Membership<u64, RaftNode>,
}

/// Sends heartbeats while this node leads, and starts an election when no node does.
pub(crate) async fn run(local: Arc<LocalNode>, context: RaftContext) {
    let (mut vote, mut voted_at) = (None, Instant::now());
    let (mut deadline, mut signs_at) = (voted_at + election_timeout(), voted_at);
    let mut probes = JoinSet::new();
    while let Some(view) = view(&local, &context).await {
        if vote.replace(view.vote) != Some(view.vote) || view.is_leader {
            voted_at = Instant::now();
        }
        let progress_at = local.leader_seen_at().map_or(voted_at, |at| at.max(voted_at));
        let responded_at = probes.try_join_next().and_then(Result::ok).flatten();
        let latest = responded_at.map_or(progress_at, |at: Instant| at.max(progress_at));
        if latest > signs_at {
            (deadline, signs_at) = (latest + election_timeout(), latest);
        }
        let is_only_voter = view.membership.voter_ids().eq([context.raft_id]);
        let patience = match view.vote.committed {
            true => PATIENCE,
            false => local.extend(CANDIDATE_PATIENCE).min(PATIENCE),
        };
        if local.abdicates() {
            deadline = Instant::now() + election_timeout();
        } else if view.is_leader {
            let _ = context.raft.trigger().heartbeat().await;
        } else if is_only_voter || Instant::now() >= deadline {
            campaign(&local, &context, view).await;
            deadline = Instant::now() + election_timeout();
        } else if (PROBE_AFTER..patience).contains(&progress_at.elapsed()) && probes.is_empty() {
            probes.spawn(probe(local.clone(), context.clone(), view));
        }
        let until_deadline = deadline.saturating_duration_since(Instant::now());
        let wake_at = Instant::now() + HEARTBEAT.min(until_deadline);
        sleep_until(wake_at).await;
        // After a stall of this process, the leader's heartbeats are still in the socket.
        if wake_at.elapsed() > PROBE_AFTER {
            deadline = deadline.max(Instant::now() + PROBE_AFTER);
        }
    }
}

/// Reads the Raft state once Raft has finished its disk writes. `None` if Raft has stopped.
async fn view(local: &LocalNode, context: &RaftContext) -> Option<View> {
    let since = Instant::now();
    let view = context.raft.with_raft_state(|state| View {
        vote: *state.vote_ref(),
        is_leader: state.server_state.is_leader(),
        membership: state.membership_state.effective().membership().clone(),
    });
    let view = view.await.ok();
    local.record_lag(since.elapsed());
    view
}

fn election_timeout() -> Duration {
    let random = getrandom::u64().unwrap_or_default();
    Duration::from_millis(ELECTION_MS.start + random % (ELECTION_MS.end - ELECTION_MS.start))
}

/// Probes the node that has this node's vote. Returns the time if it still leads or campaigns.
async fn probe(local: Arc<LocalNode>, context: RaftContext, view: View) -> Option<Instant> {
    let raft_id = view.vote.leader_id.node_id;
    let node = view.membership.get_node(&raft_id).filter(|_| raft_id != context.raft_id)?;
    let peer = local.peer(node.node, &node.address);
    let request = Request::State { requester: context.member };
    match peer.call_within(RESPONSE_TIMEOUT, request).await? {
        Response::State { has_leader, .. } => {
            (has_leader || !view.vote.committed).then(Instant::now)
        }
        _ => None,
    }
}

/// Starts an election, if this node can win it or must learn a later term from it.
async fn campaign(local: &Arc<LocalNode>, context: &RaftContext, mut before: View) {
    if !before.membership.voter_ids().any(|raft_id| raft_id == context.raft_id) {
        return;
    }
    // The second round is for a node that has meanwhile voted for a lower-ranking rival.
    for _ in 0..2 {
        let wanted = Vote::new(before.vote.leader_id.term + 1, context.raft_id);
        if !canvass(local, context, &before.membership, wanted).await {
            return;
        }
        let Some(now) = view(local, context).await else { return };
        if now.vote == before.vote {
            local.record_campaign();
            let _ = context.raft.trigger().elect().await;
            return;
        }
        if now.vote.committed || now.vote > wanted {
            return;
        }
        before = now;
    }
}

/// Requests votes ahead of the election. Returns whether a quorum has granted them, or a voter is
/// in a later term.
async fn canvass(
    local: &Arc<LocalNode>,
    context: &RaftContext,
    membership: &Membership<u64, RaftNode>,
    vote: Vote<u64>,
) -> bool {
    let mut calls = JoinSet::new();
    for to in membership.voter_ids().filter(|to| *to != context.raft_id) {
        let Some(node) = membership.get_node(&to) else { continue };
        let peer = local.peer(node.node, &node.address);
        let rpc = Rpc::Vote(VoteRequest::new(vote, context.raft_log.last()));
        let request = Request::Raft { cluster: context.cluster, to, rpc };
        calls.spawn(async move { (to, peer.call_within(RESPONSE_TIMEOUT, request).await) });
    }
    let mut granted = BTreeSet::from([context.raft_id]);
    while !is_quorum(membership, &granted) {
        let Some(ended) = calls.join_next().await else { return false };
        let Ok((from, Some(Response::Vote(response)))) = ended else { continue };
        if response.vote_granted {
            granted.insert(from);
        } else if response.vote > vote && response.last_log_id <= context.raft_log.last() {
            return true;
        }
    }
    true
}

/// Whether these nodes are a majority in every configuration of the joint consensus.
fn is_quorum(membership: &Membership<u64, RaftNode>, nodes: &BTreeSet<u64>) -> bool {
    let has_majority =
        |voters: &BTreeSet<u64>| voters.intersection(nodes).count() > voters.len() / 2;
    membership.get_joint_config().iter().all(has_majority)
}
