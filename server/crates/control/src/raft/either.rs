//! The Raft node of a simulation, in which each process has either version of openraft.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::types::{Proposal, RaftMembership, RaftNode, Rpc, Vote};
use super::{MembershipChange, View, node, released};
use crate::local::LocalNode;
use crate::message::Response;
use crate::raft_log::RaftLog;
use crate::state_machine::StateMachine;

/// It has the methods of [`node::Raft`].
#[derive(Clone)]
pub(crate) enum Raft {
    Latest(node::Raft),
    Released(released::Raft),
}

/// Defines methods that call their namesake in either variant.
macro_rules! delegate {
    ($(fn $name:ident($($argument:ident: $kind:ty),*) -> $output:ty;)*) => {$(
        pub(crate) fn $name(&self, $($argument: $kind),*) -> $output {
            match self {
                Raft::Latest(raft) => raft.$name($($argument),*),
                Raft::Released(raft) => raft.$name($($argument),*),
            }
        }
    )*};
    ($(async fn $name:ident($($argument:ident: $kind:ty),*) $(-> $output:ty)?;)*) => {$(
        pub(crate) async fn $name(&self, $($argument: $kind),*) $(-> $output)? {
            match self {
                Raft::Latest(raft) => raft.$name($($argument),*).await,
                Raft::Released(raft) => raft.$name($($argument),*).await,
            }
        }
    )*};
}

impl Raft {
    pub(crate) async fn start(
        local: &Arc<LocalNode>,
        raft_log: &RaftLog,
        machine: &StateMachine,
    ) -> Result<Raft, String> {
        match local.platform.has_released_raft() {
            true => released::Raft::start(local, raft_log, machine).await.map(Raft::Released),
            false => node::Raft::start(local, raft_log, machine).await.map(Raft::Latest),
        }
    }

    delegate! {
        fn vote() -> Vote;
        fn membership() -> RaftMembership;
        fn leader_id() -> Option<u64>;
        fn leader() -> Option<(u64, RaftNode)>;
        fn since_quorum() -> Option<Duration>;
        fn caught_up(entries_max: u64) -> BTreeSet<u64>;
    }

    delegate! {
        async fn found(node: RaftNode) -> Result<(), String>;
        async fn view() -> Option<View>;
        async fn wait_until_leading(is_leading: bool) -> Result<(), String>;
        async fn wait_until_deposed(leader: u64);
        async fn wait_until_stopped() -> String;
        async fn send_heartbeat();
        async fn start_election();
        async fn write(proposal: Proposal) -> Result<u64, String>;
        async fn change_membership(change: MembershipChange) -> Result<(), String>;
        async fn handle(rpc: Rpc) -> Response;
        async fn shutdown();
    }
}
