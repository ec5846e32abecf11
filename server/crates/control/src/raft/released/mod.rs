//! A Raft node on openraft 0.9, as in release 0.4.0. The simulation mixes it with the latest version, to
//! test upgrades and rollbacks. Delete this folder and `either.rs` once that release cannot be a peer.
//!
//! That release sent and stored the library's own types. They are converted through their encoding here,
//! so that the seeds also check that ours is the same.

mod network;
mod storage;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Cursor;
use std::sync::Arc;
use std::time::Duration;

use released_openraft::error::{InstallSnapshotError, RaftError};
use released_openraft::impls::{Entry, OneshotResponder, TokioRuntime};
use released_openraft::{ChangeMembers, Config, RaftMetrics, RaftTypeConfig, SnapshotPolicy};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::network::Network;
use super::types::{Proposal, RaftMembership, RaftNode, Rpc, Vote};
use super::{
    APPEND_MS_MAX, DEPOSED, ENTRIES_PER_SNAPSHOT, LEADER_LEASE_MS, MembershipChange, VOTE_MS_MAX,
    View,
};
use crate::local::LocalNode;
use crate::message::Response;
use crate::raft_log::{Owner, RaftLog};
use crate::state_machine::StateMachine;

/// It has the methods of [`super::node::Raft`].
#[derive(Clone)]
pub(crate) struct Raft(released_openraft::Raft<Types>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Types;

impl RaftTypeConfig for Types {
    type D = Proposal;
    type R = ();
    type NodeId = u64;
    type Node = RaftNode;
    type Entry = Entry<Types>;
    type SnapshotData = Cursor<Vec<u8>>;
    type AsyncRuntime = TokioRuntime;
    type Responder = OneshotResponder<Types>;
}

impl Raft {
    pub(super) async fn start(
        local: &Arc<LocalNode>,
        raft_log: &RaftLog,
        machine: &StateMachine,
    ) -> Result<Raft, String> {
        let Owner { cluster, raft_id, .. } = raft_log.owner();
        let config = Arc::new(Config {
            enable_elect: false,
            enable_heartbeat: false,
            heartbeat_interval: APPEND_MS_MAX,
            election_timeout_min: VOTE_MS_MAX,
            election_timeout_max: LEADER_LEASE_MS,
            install_snapshot_timeout: APPEND_MS_MAX,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(ENTRIES_PER_SNAPSHOT),
            max_in_snapshot_log_to_keep: ENTRIES_PER_SNAPSHOT / 5,
            ..Config::default()
        });
        let network = Network { local: local.clone(), cluster };
        let started = released_openraft::Raft::new(
            raft_id,
            config,
            network,
            raft_log.clone(),
            machine.clone(),
        );
        started.await.map(Raft).map_err(|error| format!("Raft could not start: {error}"))
    }

    pub(super) async fn found(&self, node: RaftNode) -> Result<(), String> {
        let members = BTreeMap::from([(self.read(|metrics| metrics.id), node)]);
        self.0.initialize(members).await.map_err(|error| error.to_string())?;
        self.wait_until_leading(true).await
    }

    pub(super) fn vote(&self) -> Vote {
        self.read(|metrics| convert(&metrics.vote))
    }

    pub(super) fn membership(&self) -> RaftMembership {
        self.read(|metrics| convert(metrics.membership_config.membership()))
    }

    pub(super) fn leader_id(&self) -> Option<u64> {
        self.read(|metrics| metrics.current_leader)
    }

    pub(super) fn leader(&self) -> Option<(u64, RaftNode)> {
        self.read(|metrics| {
            let leader = metrics.current_leader?;
            Some((leader, metrics.membership_config.membership().get_node(&leader)?.clone()))
        })
    }

    pub(super) fn since_quorum(&self) -> Option<Duration> {
        self.read(|metrics| metrics.millis_since_quorum_ack.map(Duration::from_millis))
    }

    pub(super) fn caught_up(&self, entries_max: u64) -> BTreeSet<u64> {
        self.read(|metrics| {
            let wanted = metrics.last_log_index.unwrap_or_default().saturating_sub(entries_max);
            let progress = metrics.replication.iter().flatten();
            let close =
                progress.filter(|(_, last)| last.is_some_and(|it| it.index >= wanted.max(1)));
            close.map(|(raft_id, _)| *raft_id).collect()
        })
    }

    fn read<T>(&self, read: impl FnOnce(&RaftMetrics<u64, RaftNode>) -> T) -> T {
        read(&self.0.metrics().borrow())
    }

    pub(super) async fn view(&self) -> Option<View> {
        let view = self.0.with_raft_state(|state| View {
            vote: convert(state.vote_ref()),
            is_leader: state.server_state.is_leader(),
            membership: convert(state.membership_state.effective().membership()),
        });
        view.await.ok()
    }

    pub(super) async fn wait_until_leading(&self, is_leading: bool) -> Result<(), String> {
        let mut metrics = self.0.server_metrics();
        let reached = metrics.wait_for(|it| it.state.is_leader() == is_leading).await;
        reached.map(drop).map_err(|_| "Raft has stopped".to_owned())
    }

    pub(super) async fn wait_until_deposed(&self, leader: u64) {
        _ = self.0.server_metrics().wait_for(|it| it.current_leader != Some(leader)).await;
    }

    pub(super) async fn wait_until_stopped(&self) -> String {
        _ = self.0.metrics().wait_for(|it| it.running_state.is_err()).await;
        self.read(|metrics| format!("{:?}", metrics.running_state))
    }

    pub(super) async fn send_heartbeat(&self) {
        _ = self.0.trigger().heartbeat().await;
    }

    pub(super) async fn start_election(&self) {
        _ = self.0.trigger().elect().await;
    }

    pub(super) async fn write(&self, proposal: Proposal) -> Result<u64, String> {
        match self.0.client_write(proposal).await {
            Ok(response) => Ok(response.log_id.index),
            Err(RaftError::APIError(_)) => Err(DEPOSED.to_owned()),
            Err(RaftError::Fatal(error)) => Err(error.to_string()),
        }
    }

    pub(super) async fn change_membership(&self, change: MembershipChange) -> Result<(), String> {
        let change = match change {
            MembershipChange::SetNodes(nodes) => ChangeMembers::SetNodes(nodes),
            MembershipChange::SetVoters(voters) => ChangeMembers::ReplaceAllVoters(voters),
            MembershipChange::RemoveLearners(learners) => ChangeMembers::RemoveNodes(learners),
        };
        let retains_voters = true;
        let changed = self.0.change_membership(change, retains_voters).await;
        changed.map(drop).map_err(|error| error.to_string())
    }

    pub(super) async fn handle(&self, rpc: Rpc) -> Response {
        match rpc {
            Rpc::Append(request) => match self.0.append_entries(convert(&request)).await {
                Ok(response) => Response::Append(convert(&response)),
                Err(error) => Response::Failed(error.to_string()),
            },
            Rpc::Vote(request) => match self.0.vote(convert(&request)).await {
                Ok(response) => Response::Vote(convert(&response)),
                Err(error) => Response::Failed(error.to_string()),
            },
            Rpc::Snapshot(chunk) => match self.0.install_snapshot(convert(&chunk)).await {
                Ok(response) => Response::Snapshot(convert(&response)),
                Err(RaftError::APIError(InstallSnapshotError::SnapshotMismatch(mismatch))) => {
                    Response::SnapshotMismatch(convert(&mismatch))
                }
                Err(error) => Response::Failed(error.to_string()),
            },
        }
    }

    pub(super) async fn shutdown(&self) {
        _ = self.0.shutdown().await;
    }
}

/// Converts one of our types to the library's, or back.
fn convert<Output: DeserializeOwned>(input: &impl Serialize) -> Output {
    let bytes = postcard::to_vec(input).expect("it is plain data");
    let (output, rest) = postcard::take_from_bytes(&bytes).expect("the encodings are the same");
    assert!(rest.is_empty(), "the encodings have the same length");
    output
}
