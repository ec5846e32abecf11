//! What control threads ask of each other, and how it is put into bytes. How to add to it stands in
//! `mail/features.rs`.

use std::io;

use openraft::LogId;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use velodrome_ring::cluster::{Change, NodeInfo};
use velodrome_ring::replication::Member;

use super::handshake::Process;
use super::machine::Types;

/// The beginning of the answer to a node that may not come back yet.
pub(crate) const HAS_LEFT: &str = "it was told to leave";

/// Longest message. A snapshot of the largest cluster fits.
const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// A request to another control thread.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// For the Raft node `to` of `cluster`. Both are checked, since a node that lost its memory keeps
    /// its address but is another Raft node, perhaps even of another cluster.
    Raft { cluster: u128, to: u64, rpc: Rpc },
    /// For the leader. A node that is not the leader passes the request on, but only once.
    Lead { order: Order, passed_on: bool },
    /// Asks the node that connects links to open this one again.
    LinkLost { from: Member, link: u16 },
    /// A node without a leader asks whether others have one.
    State { asker: Member },
    /// The leader asks how long each group has kept the node busy.
    Costs,
    /// What the sender has counted, from `Shards::figures`.
    Figures(Vec<u8>),
    /// Is answered when the users and functions of this revision of the cluster are in effect.
    CatchUp { revision: u64 },
}

/// A message of the Raft protocol.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Rpc {
    Append(AppendEntriesRequest<Types>),
    Vote(VoteRequest<u64>),
    Snapshot(InstallSnapshotRequest<Types>),
}

/// What only the leader can do.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Order {
    /// Let this node join. If it still has its log, it keeps its Raft number.
    Join { info: NodeInfo, process: Process, raft_id: Option<u64> },
    /// Commit these changes, in this order.
    Commit(Vec<Change>),
    /// The Raft node stops for good: go on without its vote.
    Retire { raft_id: u64 },
}

/// Answers a `Request`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    Append(AppendEntriesResponse<u64>),
    Vote(VoteResponse<u64>),
    Snapshot(InstallSnapshotResponse<u64>),
    /// The sender has to begin the snapshot again.
    SnapshotMismatch(openraft::error::SnapshotMismatch),
    /// The order was carried out.
    Done,
    /// The node has joined.
    Joined {
        cluster: u128,
        member: Member,
        raft_id: u64,
    },
    /// Another running node has the same name.
    NameTaken,
    /// Answers `Request::State`.
    State {
        last_log: Option<LogId<u64>>,
        has_leader: bool,
        knows_asker: bool,
    },
    /// It did not work this time.
    Failed(String),
    /// Answers `Request::Costs`: microseconds since the start, by group.
    Costs(Vec<u64>),
    /// Answers `Request::Figures`.
    Noted,
}

/// A message with its length before it. `id` connects a response with its request.
pub(crate) fn encode<T: Serialize>(id: u64, message: &T) -> io::Result<Vec<u8>> {
    let frame = postcard::to_extend(&(id, message), vec![0; 4]);
    let mut frame = frame.map_err(io::Error::other)?;
    let len = frame.len() - 4;
    if len > MESSAGE_BYTES_MAX {
        return Err(io::Error::other("the message is too long"));
    }
    frame[..4].copy_from_slice(&(len as u32).to_le_bytes());
    Ok(frame)
}

/// Sends an encoded message.
pub(crate) async fn send(stream: &mut (impl AsyncWrite + Unpin), frame: &[u8]) -> io::Result<()> {
    stream.write_all(frame).await?;
    stream.flush().await
}

/// Receives a message. The buffer grows with what arrives, not with what was announced.
pub(crate) async fn receive<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<(u64, T)> {
    let len = stream.read_u32_le().await? as usize;
    if len > MESSAGE_BYTES_MAX {
        return Err(io::Error::other("the message is too long"));
    }
    let mut frame = Vec::new();
    stream.take(len as u64).read_to_end(&mut frame).await?;
    if frame.len() < len {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    postcard::from_bytes(&frame).map_err(io::Error::other)
}
