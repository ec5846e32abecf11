//! Raft's heartbeats and elections.
//!
//! openraft's own timers cannot be both fast and tolerant of slow disks: its heartbeat interval is
//! also the timeout of an append, and a vote must be answered within the election timeout.
//! So they are off, and this module triggers both:
//!
//! - A node that misses heartbeats probes the leader's control thread, which never waits for a disk.
//!   It stays patient while that responds. A candidate that responds may have given up, or be
//!   unable to win, so it gets only as much time as the disks are slow.
//! - A candidate first *canvasses*: it sends its vote requests itself, and waits as long as the
//!   voters need to persist them. openraft's election then gets its answers at once. As with a
//!   pre-vote, a node that cannot win does not raise its term.
//!   It does raise those of its voters, so after an election without a winner it first compares their
//!   Raft logs with its own. Two former voters would otherwise outbid each other, and depose every leader.
//! - A leader that has a quorum votes for no other node, so one follower cannot depose it.
//! - A sick leader falls silent and fails the probes, if the others can elect one (`vitals.rs`).
//!
//! Only liveness depends on this. openraft counts the votes.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::local::{LocalNode, RaftContext};
use super::message::{Request, Response};
use super::raft::View;
use super::raft::types::{RaftMembership, Rpc, Vote, VoteRequest};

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

/// Sends heartbeats while this node leads, and starts an election when no node does.
pub(crate) async fn run(local: Arc<LocalNode>, context: RaftContext) {
    let (mut vote, mut voted_at) = (None, Instant::now());
    let (mut deadline, mut signs_at) = (voted_at + election_timeout(&local), voted_at);
    let mut probes = JoinSet::new();
    while let Some(view) = view(&local, &context).await {
        if vote.replace(view.vote) != Some(view.vote) || view.is_leader {
            voted_at = Instant::now();
        }
        let progress_at = local.leader_seen_at().map_or(voted_at, |at| at.max(voted_at));
        let responded_at = probes.try_join_next().and_then(Result::ok).flatten();
        let latest = responded_at.map_or(progress_at, |at: Instant| at.max(progress_at));
        if latest > signs_at {
            (deadline, signs_at) = (latest + election_timeout(&local), latest);
        }
        let is_only_voter = view.membership.voters().into_iter().eq([context.raft_id]);
        let patience = match view.vote.committed {
            true => PATIENCE,
            false => local.lag.extend(CANDIDATE_PATIENCE).min(PATIENCE),
        };
        if local.abdicates() {
            deadline = Instant::now() + election_timeout(&local);
        } else if view.is_leader {
            context.raft.send_heartbeat().await;
        } else if is_only_voter || Instant::now() >= deadline {
            campaign(&local, &context, view).await;
            deadline = Instant::now() + election_timeout(&local);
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

/// Reads the Raft state, which waits while Raft persists a vote. `None` if Raft has stopped.
async fn view(local: &LocalNode, context: &RaftContext) -> Option<View> {
    let since = Instant::now();
    let view = context.raft.view().await;
    local.lag.record(since.elapsed());
    view
}

fn election_timeout(local: &LocalNode) -> Duration {
    let random = local.platform.random();
    Duration::from_millis(ELECTION_MS.start + random % (ELECTION_MS.end - ELECTION_MS.start))
}

/// Probes the node that has this node's vote. Returns the time if it still leads or campaigns.
async fn probe(local: Arc<LocalNode>, context: RaftContext, view: View) -> Option<Instant> {
    let raft_id = view.vote.leader_id.node_id;
    let node = view.membership.nodes.get(&raft_id).filter(|_| raft_id != context.raft_id)?;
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
    if !before.membership.voters().contains(&context.raft_id) {
        return;
    }
    if !before.vote.committed && !is_electable(local, context, &before.membership).await {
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
            context.raft.start_election().await;
            return;
        }
        if now.vote.committed || now.vote > wanted {
            return;
        }
        before = now;
    }
}

/// Whether a quorum responds, and has no later entry than this node.
async fn is_electable(
    local: &Arc<LocalNode>,
    context: &RaftContext,
    membership: &RaftMembership,
) -> bool {
    let request = |_| Request::State { requester: context.member };
    let mut calls = call_voters(local, context, membership, request);
    let mut willing = BTreeSet::from([context.raft_id]);
    while !membership.is_quorum(&willing) {
        let Some(ended) = calls.join_next().await else { return false };
        if let Ok((from, Some(Response::State { last_log, .. }))) = ended
            && last_log <= context.raft_log.last()
        {
            willing.insert(from);
        }
    }
    true
}

/// Requests votes ahead of the election. Returns whether a quorum has granted them, or a voter is
/// in a later term.
async fn canvass(
    local: &Arc<LocalNode>,
    context: &RaftContext,
    membership: &RaftMembership,
    vote: Vote,
) -> bool {
    let mut calls = call_voters(local, context, membership, |to| {
        let rpc = Rpc::Vote(VoteRequest { vote, last_log_id: context.raft_log.last() });
        Request::Raft { cluster: context.cluster, to, rpc }
    });
    let mut granted = BTreeSet::from([context.raft_id]);
    while !membership.is_quorum(&granted) {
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

/// Sends each other voter the request for its Raft id. The responses have that id too.
fn call_voters(
    local: &Arc<LocalNode>,
    context: &RaftContext,
    membership: &RaftMembership,
    request: impl Fn(u64) -> Request,
) -> JoinSet<(u64, Option<Response>)> {
    let mut calls = JoinSet::new();
    for to in membership.voters().into_iter().filter(|to| *to != context.raft_id) {
        let Some(node) = membership.nodes.get(&to) else { continue };
        let (peer, request) = (local.peer(node.node, &node.address), request(to));
        calls.spawn(async move { (to, peer.call_within(RESPONSE_TIMEOUT, request).await) });
    }
    calls
}
