//! Sends openraft's requests as our messages.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{self as open, AppendError, AppendResult, SnapshotResponse};
use openraft::{RaftNetworkFactory, RaftNetworkV2};
use tokio::time::{Instant, timeout};

use super::chunks;
use super::convert::{OpenSnapshot, OpenVote, Types};
use super::types::{
    AppendEntriesRequest, AppendEntriesResponse, RaftNode, Rpc, Snapshot, VoteRequest,
};
use crate::local::LocalNode;
use crate::message::{Request, Response};

/// Raft's backoff for an unreachable node. The default of up to a second would delay rejoins.
pub(super) const UNREACHABLE_BACKOFF: Duration = Duration::from_millis(100);

pub(super) struct Network {
    pub(super) local: Arc<LocalNode>,
    pub(super) cluster: u128,
}

impl Network {
    pub(super) fn client(&self, target: u64, node: &RaftNode) -> RaftClient {
        RaftClient { local: self.local.clone(), cluster: self.cluster, target, node: node.clone() }
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = RaftClient;

    async fn new_client(&mut self, target: u64, node: &RaftNode) -> RaftClient {
        self.client(target, node)
    }
}

/// Sends messages to one Raft node.
pub(super) struct RaftClient {
    local: Arc<LocalNode>,
    cluster: u128,
    target: u64,
    node: RaftNode,
}

impl RaftClient {
    pub(super) async fn call(&self, rpc: Rpc, time_limit: Duration) -> io::Result<Response> {
        let since = Instant::now();
        let request = Request::Raft { cluster: self.cluster, to: self.target, rpc };
        let peer = self.local.peer(self.node.node, &self.node.address);
        let response = timeout(time_limit, peer.call(request)).await??;
        if let Response::Failed(reason) = response {
            return Err(io::Error::other(reason));
        }
        if matches!(response, Response::Append(_)) {
            self.local.lag.record(since.elapsed());
        }
        Ok(response)
    }

    /// openraft leaves the time limit to its network.
    async fn send(&self, rpc: Rpc, option: &RPCOption) -> Result<Response, Unreachable<Types>> {
        self.call(rpc, option.hard_ttl()).await.map_err(|error| Unreachable::new(&error))
    }
}

fn unexpected_response() -> Unreachable<Types> {
    Unreachable::from_string("unexpected response")
}

impl RaftNetworkV2<Types> for RaftClient {
    type SnapshotData = Vec<u8>;

    async fn append_entries(
        &mut self,
        request: open::AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let (previous, last) = (request.prev_log_id, request.last_log_id());
        let request = AppendEntriesRequest {
            vote: request.vote.into(),
            prev_log_id: previous.map(Into::into),
            entries: request.entries.into_iter().map(Into::into).collect(),
            leader_commit: request.leader_commit.map(Into::into),
        };
        let Response::Append(response) = self.send(Rpc::Append(request), &option).await? else {
            return Err(unexpected_response().into());
        };
        Ok(match response {
            AppendEntriesResponse::Success => Ok(last),
            AppendEntriesResponse::PartialSuccess(accepted) => Ok(accepted.map(Into::into)),
            AppendEntriesResponse::Conflict => {
                let log_id = previous.ok_or_else(unexpected_response)?;
                Err(AppendError::Conflict { log_id, hint: None })
            }
            AppendEntriesResponse::HigherVote(vote) => Err(AppendError::HigherVote(vote.into())),
        })
    }

    async fn vote(
        &mut self,
        request: open::VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<open::VoteResponse<Types>, RPCError<Types>> {
        let last_log_id = request.last_log_id.map(Into::into);
        let request = VoteRequest { vote: request.vote.into(), last_log_id };
        let Response::Vote(response) = self.send(Rpc::Vote(request), &option).await? else {
            return Err(unexpected_response().into());
        };
        Ok(open::VoteResponse {
            vote: response.vote.into(),
            vote_granted: response.vote_granted,
            last_log_id: response.last_log_id.map(Into::into),
        })
    }

    async fn full_snapshot(
        &mut self,
        vote: OpenVote,
        snapshot: OpenSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let snapshot = Snapshot { meta: (&snapshot.meta).into(), bytes: snapshot.snapshot };
        let transfer = async {
            for chunk in chunks::split(vote.into(), &snapshot) {
                match self.send(Rpc::Snapshot(chunk), &option).await? {
                    Response::Snapshot(response) if response.vote > vote.into() => {
                        return Ok(response.vote.into());
                    }
                    Response::Snapshot(_) => {}
                    // After a mismatch too, openraft begins again.
                    _ => return Err(unexpected_response()),
                }
            }
            Ok(vote)
        };
        tokio::select! {
            vote = transfer => Ok(SnapshotResponse::new(vote?)),
            closed = cancel => Err(closed.into()),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(UNREACHABLE_BACKOFF)))
    }
}
