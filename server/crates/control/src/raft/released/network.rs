//! Sends the requests of openraft 0.9.

use std::error::Error;
use std::io;

use released_openraft::error::{
    Infallible, InstallSnapshotError, RPCError, RaftError, RemoteError, Unreachable,
};
use released_openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use released_openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};

use super::{Types, convert};
use crate::message::Response;
use crate::raft::network::{Network, RaftClient, UNREACHABLE_BACKOFF};
use crate::raft::types::{RaftNode, Rpc};

type Failure<Refusal = Infallible> = RPCError<u64, RaftNode, RaftError<u64, Refusal>>;

pub(in crate::raft) struct Client {
    target: u64,
    inner: RaftClient,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: u64, node: &RaftNode) -> Client {
        Client { target, inner: self.client(target, node) }
    }
}

impl RaftNetwork<Types> for Client {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, Failure> {
        match self.inner.call(Rpc::Append(convert(&request)), option.hard_ttl()).await {
            Ok(Response::Append(response)) => Ok(convert(&response)),
            other => Err(failure(other)),
        }
    }

    async fn install_snapshot(
        &mut self,
        chunk: InstallSnapshotRequest<Types>,
        option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, Failure<InstallSnapshotError>> {
        match self.inner.call(Rpc::Snapshot(convert(&chunk)), option.hard_ttl()).await {
            Ok(Response::Snapshot(response)) => Ok(convert(&response)),
            Ok(Response::SnapshotMismatch(mismatch)) => {
                let refusal = InstallSnapshotError::SnapshotMismatch(convert(&mismatch));
                Err(RemoteError::new(self.target, RaftError::APIError(refusal)).into())
            }
            other => Err(failure(other)),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, Failure> {
        match self.inner.call(Rpc::Vote(convert(&request)), option.hard_ttl()).await {
            Ok(Response::Vote(response)) => Ok(convert(&response)),
            other => Err(failure(other)),
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(UNREACHABLE_BACKOFF))
    }
}

fn failure<Refusal: Error>(outcome: io::Result<Response>) -> Failure<Refusal> {
    Unreachable::new(&outcome.expect_err("a response is of its request's kind")).into()
}
