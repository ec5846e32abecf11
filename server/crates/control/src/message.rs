//! The RPC messages between control threads, and their framing. See `features.rs` for how to add
//! one.

use std::convert::Infallible;
use std::io;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Change, NodeInfo};
use velodrome_ring::replication::Member;
use velodrome_ring::settings::Values;
use velodrome_ring::vitals::Vitals;

use super::handshake::Process;
use super::raft::types::{
    AppendEntriesResponse, InstallSnapshotResponse, LogId, Rpc, SnapshotMismatch, VoteResponse,
};

/// Why some bytes are no message.
pub(crate) type Undecodable = postcard::DeserializerError<postcard::UnexpectedEnd, Infallible>;

/// The prefix of the error for a decommissioned node that tries to rejoin. Other nodes match on it,
/// so it must not change.
pub(crate) const HAS_LEFT: &str = "it was told to leave";

/// Maximum message size, enough for a snapshot of the largest cluster.
const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// A request to another control thread.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// For Raft node `to` of `cluster`. Both are checked, because a node that lost its Raft state
    /// keeps its address but has a new Raft id, possibly in another cluster.
    Raft { cluster: u128, to: u64, rpc: Rpc },
    /// For the leader. Any other node forwards the request, but only once.
    ToLeader { command: LeaderCommand, forwarded: bool },
    /// Asks the initiator of a link to reopen it.
    LinkLost { from: Member, link: u16 },
    /// Sent by a node without a leader, to query whether the receiver has one.
    State { requester: Member },
    /// Sent by the leader, to query each group's CPU time.
    Costs,
    /// The sender's metrics, from `Shards::metrics`.
    Metrics(Vec<u8>),
    /// The response is sent once the users, functions and settings of this cluster revision are in effect.
    CatchUp { revision: u64 },
    /// The operator has declared this node permanently lost, and no leader can commit that.
    Abandon(NodeId),
    /// Queries the receiver's current settings.
    Settings,
    /// Saves the cluster-wide settings to the receiver's configuration file, if it has one.
    SaveSettings,
    /// Empties the receiver's cache of the scripts that `EVAL` has sent.
    FlushScripts,
    /// The sender's vitals.
    Vitals(Member, Vitals),
    /// Sent by a node whose Raft log hangs, to query a cluster state of a later revision.
    Committed { after: u64 },
    /// Asks for the writing transactions across groups.
    CrossGroup,
}

/// A command that only the leader can execute.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum LeaderCommand {
    /// Admit this node. If it still has its Raft log, it keeps its Raft id.
    Join { info: NodeInfo, process: Process, raft_id: Option<u64> },
    /// Commit these changes, in this order.
    Commit(Vec<Change>),
    /// This Raft node is stopping permanently: remove it from the voters.
    Retire { raft_id: u64 },
    /// Commit this change, and report a cluster revision that includes it.
    Apply(Change),
}

/// The response to a `Request`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    Append(AppendEntriesResponse),
    Vote(VoteResponse),
    Snapshot(InstallSnapshotResponse),
    /// The sender must restart the snapshot transfer.
    SnapshotMismatch(SnapshotMismatch),
    /// The request succeeded.
    Done,
    /// The node has joined.
    Joined {
        cluster: u128,
        member: Member,
        raft_id: u64,
    },
    /// Another running node has the same name.
    NameTaken,
    /// Response to `Request::State`.
    State {
        last_log: Option<LogId>,
        has_leader: bool,
        knows_requester: bool,
    },
    /// The request failed, and may be retried.
    Failed(String),
    /// Response to `Request::Costs`: CPU microseconds since startup, by group.
    Costs(Vec<u64>),
    /// Response to `Request::Metrics`.
    MetricsAck,
    /// Response to `LeaderCommand::Apply`.
    Applied {
        revision: u64,
    },
    /// Response to `Request::Settings`.
    Settings(Values),
    /// Response to `Request::Vitals`: the receiver's own, once it has joined.
    Vitals(Option<(Member, Vitals)>),
    /// Response to `Request::Committed`, in the encoding of a Raft snapshot.
    Committed(Option<Vec<u8>>),
    /// Response to `Request::CrossGroup`: their number since startup, by database.
    CrossGroup(NodeId, Vec<u64>),
}

/// Sends a length-prefixed message. `id` correlates a response with its request.
pub(crate) async fn send(
    stream: &mut (impl AsyncWrite + Unpin),
    id: u64,
    message: impl Serialize,
) -> io::Result<()> {
    let mut frame = vec![0; 4];
    postcard::to_extend(&(id, message), &mut frame).map_err(io::Error::other)?;
    let len = frame.len() - 4;
    if len > MESSAGE_BYTES_MAX {
        return Err(io::Error::other("the message is too long"));
    }
    frame[..4].copy_from_slice(&(len as u32).to_le_bytes());
    write(stream, &frame).await
}

/// Writes and flushes bytes.
pub(crate) async fn write(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

/// Receives a message. The buffer grows with the bytes received, not with the announced length.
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

/// Reads a field that a later release appended to a snapshot or a `Hello`. Older ones end before it,
/// and older releases ignore it.
pub(crate) fn read_optional<T: Default + DeserializeOwned>(
    rest: &[u8],
) -> Result<(T, &[u8]), Undecodable> {
    if rest.is_empty() { Ok((T::default(), rest)) } else { postcard::take_from_bytes(rest) }
}
