//! A running Raft node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, ForwardReason, RaftError};
use openraft::raft::{self as open, AppendError};
use openraft::{ChangeMembers, Config, Instant, RaftMetrics, SnapshotPolicy, StepDownPolicy};
use tokio::time::sleep;

use super::chunks::IncomingSnapshot;
use super::convert::Types;
use super::network::Network;
use super::storage::LogStore;
use super::types::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    Proposal, RaftMembership, RaftNode, Rpc, Vote, VoteRequest, VoteResponse,
};
use super::{
    APPEND_MS_MAX, DEPOSED, ENTRIES_PER_SNAPSHOT, LEADER_LEASE_MS, MembershipChange, VOTE_MS_MAX,
    View,
};
use crate::local::{LocalNode, lock};
use crate::message::Response;
use crate::raft_log::{Owner, RaftLog};
use crate::state_machine::StateMachine;

/// How often a write is offered again to a leader whose lease has expired.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A handle to a Raft node. Clones share it.
#[derive(Clone)]
pub(crate) struct Raft {
    inner: openraft::Raft<Types, StateMachine>,
    incoming: Arc<Mutex<IncomingSnapshot>>,
}

impl Raft {
    pub(crate) async fn start(
        local: &Arc<LocalNode>,
        raft_log: &RaftLog,
        machine: &StateMachine,
    ) -> Result<Raft, String> {
        let Owner { cluster, raft_id, .. } = raft_log.owner();
        let config = Config {
            cluster_name: "velodrome".to_owned(),
            // See `election.rs`.
            enable_elect: false,
            enable_heartbeat: false,
            // A restarted leader must not campaign before it knows that it is still a member.
            enable_leader_restore: Some(false),
            // `send_heartbeat` does that, without a leadership transfer.
            removed_leader_step_down: StepDownPolicy::Never,
            heartbeat_interval: APPEND_MS_MAX,
            election_timeout_min: VOTE_MS_MAX,
            election_timeout_max: LEADER_LEASE_MS,
            install_snapshot_timeout: APPEND_MS_MAX,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(ENTRIES_PER_SNAPSHOT),
            max_in_snapshot_log_to_keep: ENTRIES_PER_SNAPSHOT / 5,
            ..Config::default()
        };
        let network = Network { local: local.clone(), cluster };
        let store = LogStore { raft_log: raft_log.clone(), lag: local.lag.clone() };
        let inner = openraft::Raft::new(raft_id, Arc::new(config), network, store, machine.clone());
        let inner = inner.await.map_err(|error| format!("Raft could not start: {error}"))?;
        Ok(Raft { inner, incoming: Arc::default() })
    }

    /// Makes this node the only member of a new cluster. Returns once it leads.
    pub(crate) async fn found(&self, node: RaftNode) -> Result<(), String> {
        let members = BTreeMap::from([(*self.inner.node_id(), node)]);
        self.inner.initialize(members).await.map_err(|error| error.to_string())?;
        self.wait_until_leading(true).await
    }

    pub(crate) fn vote(&self) -> Vote {
        self.read(|metrics| metrics.vote.into())
    }

    /// The latest membership, committed or not.
    pub(crate) fn membership(&self) -> RaftMembership {
        self.read(|metrics| metrics.membership_config.membership().into())
    }

    /// The Raft id of the last known leader, however long it has been silent.
    pub(crate) fn leader_id(&self) -> Option<u64> {
        self.read(|metrics| metrics.current_leader)
    }

    /// The same, with its address.
    pub(crate) fn leader(&self) -> Option<(u64, RaftNode)> {
        self.read(|metrics| {
            let leader = metrics.current_leader?;
            Some((leader, metrics.membership_config.get_node(&leader)?.clone()))
        })
    }

    /// How long ago a quorum last acknowledged this node as its leader. `None` before the first time.
    pub(crate) fn since_quorum(&self) -> Option<Duration> {
        self.read(|metrics| match metrics.membership_config.voter_ids().eq([metrics.id]) {
            true => Some(Duration::ZERO),
            false => metrics.last_quorum_acked.map(|at| at.into_inner().elapsed()),
        })
    }

    /// The followers and learners that lack at most this many of this leader's entries.
    pub(crate) fn caught_up(&self, entries_max: u64) -> BTreeSet<u64> {
        self.read(|metrics| {
            let wanted = metrics.last_log_index.unwrap_or_default().saturating_sub(entries_max);
            let progress = metrics.replication.iter().flatten();
            let close =
                progress.filter(|(_, last)| last.is_some_and(|it| it.index >= wanted.max(1)));
            close.map(|(raft_id, _)| *raft_id).collect()
        })
    }

    fn read<T>(&self, read: impl FnOnce(&RaftMetrics<Types>) -> T) -> T {
        read(&self.inner.metrics().borrow_watched())
    }

    /// Reads the state once Raft has persisted its vote. `None` if Raft has stopped.
    pub(crate) async fn view(&self) -> Option<View> {
        let view = self.inner.with_raft_state(|state| View {
            vote: (*state.vote_ref()).into(),
            is_leader: state.server_state.is_leader(),
            membership: state.membership_state.effective().membership().into(),
        });
        view.await.ok()
    }

    /// Waits until this node leads, or no longer does. Fails if Raft stops.
    pub(crate) async fn wait_until_leading(&self, is_leading: bool) -> Result<(), String> {
        let mut metrics = self.inner.server_metrics();
        let reached = metrics.wait_until(|it| it.state.is_leader() == is_leading).await;
        reached.map(drop).map_err(|_| "Raft has stopped".to_owned())
    }

    /// Waits until this node no longer takes that one for the leader, or Raft stops.
    pub(crate) async fn wait_until_deposed(&self, leader: u64) {
        _ = self.inner.server_metrics().wait_until(|it| it.current_leader != Some(leader)).await;
    }

    /// Waits until Raft stops, and returns the reason.
    pub(crate) async fn wait_until_stopped(&self) -> String {
        let stopped = self.inner.metrics().wait_until(|it| it.running_state.is_err()).await;
        let error = stopped.ok().and_then(|metrics| metrics.running_state.err());
        error.map_or_else(|| "its task has ended".to_owned(), |error| error.to_string())
    }

    /// For the leader. One whose removal is committed steps down instead.
    pub(crate) async fn send_heartbeat(&self) {
        let is_removed = self.read(|metrics| {
            metrics.membership_config.get_node(&metrics.id).is_none()
                && metrics.membership_config == metrics.committed_membership_config
        });
        // Both fail only if Raft has stopped.
        _ = match is_removed {
            true => self.inner.trigger().refresh_server_state(None, None).await,
            false => self.inner.trigger().heartbeat().await,
        };
    }

    pub(crate) async fn start_election(&self) {
        let pre_vote = false;
        _ = self.inner.trigger().elect(pre_vote).await;
    }

    /// Commits an entry, if this node is the leader. Returns its index. It has no time limit.
    pub(crate) async fn write(&self, proposal: Proposal) -> Result<u64, String> {
        loop {
            match self.inner.client_write(proposal.clone()).await {
                Ok(response) => return Ok(response.log_id.index),
                // Slow disks delay acknowledgements for longer than the lease. Nothing was appended.
                Err(RaftError::APIError(ClientWriteError::ForwardToLeader(refusal)))
                    if refusal.reason == ForwardReason::LeaseExpired =>
                {
                    sleep(LEASE_POLL_INTERVAL).await;
                }
                Err(RaftError::APIError(_)) => return Err(DEPOSED.to_owned()),
                Err(RaftError::Fatal(error)) => return Err(error.to_string()),
            }
        }
    }

    /// Commits a change of the membership, if this node is the leader. If it fails or is cancelled, a
    /// joint consensus may remain.
    pub(crate) async fn change_membership(&self, change: MembershipChange) -> Result<(), String> {
        let change = match change {
            MembershipChange::SetNodes(nodes) => ChangeMembers::SetNodes(nodes),
            MembershipChange::SetVoters(voters) => ChangeMembers::ReplaceAllVoters(voters),
            MembershipChange::RemoveLearners(learners) => ChangeMembers::RemoveNodes(learners),
        };
        let retains_voters = true;
        let changed = self.inner.change_membership(change, retains_voters).await;
        changed.map(drop).map_err(|error| error.to_string())
    }

    /// Handles a request from another node.
    pub(crate) async fn handle(&self, rpc: Rpc) -> Response {
        let response = match rpc {
            Rpc::Append(request) => self.handle_append(request).await,
            Rpc::Vote(request) => self.handle_vote(request).await,
            Rpc::Snapshot(chunk) => self.handle_chunk(chunk).await,
        };
        response.unwrap_or_else(|error| Response::Failed(error.to_string()))
    }

    async fn handle_append(
        &self,
        request: AppendEntriesRequest,
    ) -> Result<Response, RaftError<Types>> {
        let request = open::AppendEntriesRequest {
            vote: request.vote.into(),
            prev_log_id: request.prev_log_id.map(Into::into),
            entries: request.entries.into_iter().map(Into::into).collect(),
            leader_commit: request.leader_commit.map(Into::into),
        };
        let last = request.last_log_id();
        Ok(Response::Append(match self.inner.append_entries(request).await? {
            Ok(accepted) if accepted >= last => AppendEntriesResponse::Success,
            Ok(accepted) => AppendEntriesResponse::PartialSuccess(accepted.map(Into::into)),
            Err(AppendError::Conflict { .. }) => AppendEntriesResponse::Conflict,
            Err(AppendError::HigherVote(vote)) => AppendEntriesResponse::HigherVote(vote.into()),
        }))
    }

    async fn handle_vote(&self, request: VoteRequest) -> Result<Response, RaftError<Types>> {
        let last_log_id = request.last_log_id.map(Into::into);
        let request = open::VoteRequest::new(request.vote.into(), last_log_id);
        let response = self.inner.vote(request).await?;
        Ok(Response::Vote(VoteResponse {
            vote: response.vote.into(),
            vote_granted: response.vote_granted,
            last_log_id: response.last_log_id.map(Into::into),
        }))
    }

    async fn handle_chunk(
        &self,
        chunk: InstallSnapshotRequest,
    ) -> Result<Response, RaftError<Types>> {
        let sender = chunk.vote;
        let added = lock(&self.incoming).add(chunk);
        let vote = match added {
            Err(mismatch) => return Ok(Response::SnapshotMismatch(mismatch)),
            Ok(None) => self.vote(),
            Ok(Some(snapshot)) => {
                self.inner.install_full_snapshot(sender.into(), snapshot.into()).await?.vote.into()
            }
        };
        Ok(Response::Snapshot(InstallSnapshotResponse { vote }))
    }

    /// Stops Raft. That may wait for the Raft log, and so for a full disk.
    pub(crate) async fn shutdown(&self) {
        // It fails only if Raft's task has panicked, which has stopped it too.
        _ = self.inner.shutdown().await;
    }
}
