//! Raft's settings and network layer.

use std::sync::Arc;
use std::time::Duration;

use openraft::error::{
    InstallSnapshotError, NetworkError, RPCError, RaftError, RemoteError, Unreachable,
};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use openraft::{Config, Raft, RaftMetrics, SnapshotPolicy};
use tokio::time::Instant;
use velodrome_ring::NodeId;

use super::local::{LocalNode, RaftContext};
use super::message::{Request, Response, Rpc};
use super::raft_log::{Owner, RaftLog};
use super::recovery::LEADER_TIMEOUT;
use super::state_machine::{RaftNode, StateMachine, Types};
use super::vitals::is_raft_hung;

/// How long a follower may take to persist an append. openraft calls this its heartbeat interval.
const APPEND_MS_MAX: u64 = 4000;
/// How long a vote that was canvassed before may take.
const VOTE_MS_MAX: u64 = 500;
/// Voters reject candidates for this long after a heartbeat.
pub(super) const LEADER_LEASE_MS: u64 = 600;
/// Raft's backoff for an unreachable node. The default of 500 ms would delay elections and rejoins.
const UNREACHABLE_BACKOFF: Duration = Duration::from_millis(100);
/// A snapshot is taken after this many Raft log entries.
const ENTRIES_PER_SNAPSHOT: u64 = 500;

type Error<E = openraft::error::Infallible> = RPCError<u64, RaftNode, RaftError<u64, E>>;

/// Starts a Raft node.
pub(crate) async fn start(
    local: &Arc<LocalNode>,
    raft_log: &RaftLog,
    machine: &StateMachine,
) -> Result<Raft<Types>, String> {
    let Owner { cluster, raft_id, .. } = raft_log.owner();
    let config = Config {
        cluster_name: "velodrome".to_owned(),
        // See `election.rs`.
        enable_elect: false,
        enable_heartbeat: false,
        heartbeat_interval: APPEND_MS_MAX,
        election_timeout_min: VOTE_MS_MAX,
        election_timeout_max: LEADER_LEASE_MS,
        install_snapshot_timeout: APPEND_MS_MAX,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(ENTRIES_PER_SNAPSHOT),
        max_in_snapshot_log_to_keep: ENTRIES_PER_SNAPSHOT / 5,
        ..Config::default()
    };
    let network = Network { local: local.clone(), cluster };
    let raft =
        Raft::new(raft_id, Arc::new(config), network, raft_log.clone(), machine.clone()).await;
    raft.map_err(|error| format!("Raft could not start: {error}"))
}

/// Handles a Raft RPC from another node.
pub(crate) async fn handle_rpc(
    local: &LocalNode,
    context: &RaftContext,
    sender: NodeId,
    rpc: Rpc,
) -> Response {
    let leader = context.leader().filter(|_| local.has_leader(context, LEADER_TIMEOUT));
    let RaftMetrics { vote, membership_config, .. } = context.raft.metrics().borrow().clone();
    // A majority that was forgotten can still elect a leader, whose log contradicts this one.
    if leader.is_some() && membership_config.nodes().all(|(_, member)| member.node != sender) {
        return Response::Failed("the sender is not a member".to_owned());
    }
    if !matches!(rpc, Rpc::Vote(_)) {
        local.leader_seen();
    }
    match rpc {
        // They would pile up, and block the connection.
        _ if is_raft_hung(local, context) => failed("the node's disk hangs"),
        // Raft's leader lease protects only the votes of followers.
        Rpc::Vote(_)
            if leader.is_some_and(|(raft_id, _)| raft_id == context.raft_id)
                && !local.abdicates() =>
        {
            Response::Vote(VoteResponse::new(vote, context.raft_log.last(), false))
        }
        Rpc::Append(it) => {
            context.raft.append_entries(it).await.map_or_else(failed, Response::Append)
        }
        Rpc::Vote(it) => context.raft.vote(it).await.map_or_else(failed, Response::Vote),
        Rpc::Snapshot(it) => match context.raft.install_snapshot(it).await {
            Err(RaftError::APIError(InstallSnapshotError::SnapshotMismatch(mismatch))) => {
                Response::SnapshotMismatch(mismatch)
            }
            installed => installed.map_or_else(failed, Response::Snapshot),
        },
    }
}

fn failed(error: impl ToString) -> Response {
    Response::Failed(error.to_string())
}

struct Network {
    local: Arc<LocalNode>,
    cluster: u128,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = RaftClient;

    async fn new_client(&mut self, target: u64, node: &RaftNode) -> RaftClient {
        RaftClient { local: self.local.clone(), cluster: self.cluster, target, node: node.clone() }
    }
}

/// Sends messages to one Raft node.
struct RaftClient {
    local: Arc<LocalNode>,
    cluster: u128,
    target: u64,
    node: RaftNode,
}

impl RaftClient {
    async fn send(&self, rpc: Rpc) -> Result<Response, Unreachable> {
        let request = Request::Raft { cluster: self.cluster, to: self.target, rpc };
        let peer = self.local.peer(self.node.node, &self.node.address);
        let error = match peer.call(request).await {
            Ok(Response::Failed(reason)) => std::io::Error::other(reason),
            Ok(response) => return Ok(response),
            Err(error) => error,
        };
        Err(Unreachable::new(&error))
    }
}

fn unexpected_response<E: std::error::Error>() -> Error<E> {
    RPCError::Network(NetworkError::new(&std::io::Error::other("unexpected response type")))
}

impl RaftNetwork<Types> for RaftClient {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, Error> {
        let since = Instant::now();
        let response = self.send(Rpc::Append(request)).await?;
        self.local.record_lag(since.elapsed());
        match response {
            Response::Append(response) => Ok(response),
            _ => Err(unexpected_response()),
        }
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<Types>,
        _option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, Error<InstallSnapshotError>> {
        match self.send(Rpc::Snapshot(request)).await? {
            Response::Snapshot(response) => Ok(response),
            Response::SnapshotMismatch(mismatch) => {
                let error = RaftError::APIError(mismatch.into());
                Err(RPCError::RemoteError(RemoteError::new(self.target, error)))
            }
            _ => Err(unexpected_response()),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        _option: RPCOption,
    ) -> Result<VoteResponse<u64>, Error> {
        match self.send(Rpc::Vote(request)).await? {
            Response::Vote(response) => Ok(response),
            _ => Err(unexpected_response()),
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(UNREACHABLE_BACKOFF))
    }
}
