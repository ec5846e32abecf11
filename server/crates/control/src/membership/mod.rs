//! Which cluster this node is in: a state machine without I/O. `participate.rs` performs its actions,
//! and reports their outcomes as events.
//!
//! ```text
//!  without a Raft log   Loading ─► Discovering ─► Joining ─► Admitted ─► Member
//!                                  Discovering ─► Founding ────────────► Member
//!  with one             Loading ─► Checking ─► Rejoining ──────────────► Member
//!  without a leader     Rejoining, Member ─► Recovering ─► the same again
//!  after a removal      Checking, Rejoining, Member ─► Erasing ─► Discovering or Left
//!  after an error       any state ─► Ended
//! ```
//!
//! Nodes that start together must never form two clusters. A cluster is therefore founded only when
//! *all* expected peers report that they belong to none, and accept the founder: the node with the smallest id.
//! The peers may all have lost their state while other members have not, so a founder also gives those
//! the time to call (`callers.rs`).
//!
//! Peers assume that a node which has greeted with cluster 0 never votes under its old Raft id again.
//! So a node has a cluster id from before its peer port is served until its Raft log is erased.

mod callers;
mod discovery;
mod quorum;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::time::Duration;

use velodrome_ring::NodeId;
use velodrome_ring::replication::Member;

pub(crate) use self::callers::{Call, Caller, age_ms};
use self::callers::{Callers, new_cluster_id};
pub(crate) use self::discovery::{Contact, Discovery, Founder, NAME_TAKEN};
pub(crate) use self::quorum::{Diagnosis, PeerState, RecoveryAction};
use crate::name::LEFT_MARKER;

/// The interval between probes of the peers.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// How long a node's peer port must have been open before it founds a cluster.
const CALL_WAIT: Duration = Duration::from_millis(400);
/// How long a node waits for its configured peers, before it joins a caller instead. That may be of
/// another cluster, whose dead member had this address.
const PEERS_FIRST: Duration = Duration::from_secs(2);

/// `Raft` is a handle to a running Raft node, which the machine only keeps and passes on.
pub(crate) struct Membership<Raft> {
    setup: Setup,
    state: State<Raft>,
    callers: Callers,
    /// This process has erased its Raft log, because its cluster had removed it.
    was_removed: bool,
}

/// What the node was started with.
pub(crate) struct Setup {
    pub(crate) name: String,
    pub(crate) node: NodeId,
    /// It has no `--join`.
    pub(crate) may_found: bool,
    /// `--join`, or else `--peers`.
    pub(crate) addresses: Vec<String>,
    pub(crate) data_dir: Option<PathBuf>,
    /// Tells a cluster that this process founds from any other of the same millisecond.
    pub(crate) random: u64,
}

/// A reading of the clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Now {
    /// The time since the peer port was opened.
    pub(crate) uptime: Duration,
    pub(crate) wall_ms: u64,
}

#[derive(Debug)]
enum State<Raft> {
    /// The shards load their data. The cluster is that of the stored Raft log, or 0.
    Loading {
        cluster: u128,
    },
    /// Probes its peers, and follows callers.
    Discovering(Search),
    /// Asks a member for a new Raft id, and then the `untried` ones.
    Joining {
        search: Search,
        untried: Vec<Contact>,
    },
    /// Starts Raft under its new id.
    Admitted {
        cluster: u128,
    },
    /// Writes the first entries of a new cluster.
    Founding {
        cluster: u128,
    },
    /// Has restarted, and asks whether it was forgotten. It does not vote: a forgotten majority would
    /// elect a leader of its own.
    Checking {
        cluster: u128,
    },
    /// Votes, and asks for a new incarnation, because its keys may not have survived. It has no links.
    Rejoining {
        cluster: u128,
        raft: Raft,
    },
    Member {
        cluster: u128,
        raft: Raft,
    },
    /// Raft is stopped, so that it can be started anew.
    Recovering {
        cluster: u128,
        was_member: bool,
    },
    /// Deletes its Raft log.
    Erasing {
        cluster: u128,
        has_left: bool,
    },
    /// It has left on request. A marker in its directory forbids it to found a cluster.
    Left,
    /// It has told the operator what to change, or is stopping.
    Ended {
        cluster: u128,
    },
}

/// The search of a node without a cluster.
#[derive(Debug)]
struct Search {
    since: Duration,
    /// What the peers have answered, while the callers are probed.
    peers: Option<Discovery>,
    /// The founder that this node accepts, by the latest answers of its peers.
    founder: Founder,
    /// The caller that has led to a cluster. It counts for as long as it has one, because a join can
    /// outlast a call.
    followed: Option<Caller>,
    /// Why the node has no cluster yet.
    waits_for: Option<String>,
}

#[derive(Debug)]
pub(crate) enum Event<Raft> {
    /// A member of `cluster` has called.
    Called {
        name: String,
        cluster: u128,
        call: Call,
    },
    /// A connected node has sent a request.
    Heard {
        name: String,
    },
    /// The shards have loaded their data.
    Loaded,
    PeersProbed(Discovery),
    /// The first caller that has a cluster, if any.
    CallersProbed(Option<(Caller, NodeId)>),
    Admitted {
        cluster: u128,
        member: Member,
        raft_id: u64,
    },
    NotAdmitted {
        reason: String,
    },
    /// The cluster has refused this node's name, because a node of that name was told to leave.
    Barred {
        reason: String,
        by: Contact,
        has_left_marker: bool,
    },
    /// Raft runs. After `Action::Rejoin`, it does so under this process's incarnation.
    Running(Raft),
    /// The cluster has gone on without this restarted node.
    Forgotten(Raft),
    /// This restarted node had not written all the first entries of its cluster, so it has no other member.
    HalfFounded(Raft),
    NeedsRecovery(RecoveryAction),
    /// It was told to leave, and all its groups have migrated.
    Decommissioned,
    /// The Raft log is gone. These were the other members.
    Erased(Vec<Caller>),
    /// The reason tells the operator what to change.
    Failed(String),
    Stopped,
}

/// The actions of a step are performed in order, in place of any that are still in progress.
#[derive(Debug, PartialEq)]
pub(crate) enum Action<Raft> {
    Warn(String),
    Sleep(Duration),
    ProbePeers,
    ProbeCallers(Vec<Caller>),
    /// Founds a cluster that so many others will join.
    Found {
        cluster: u128,
        others: usize,
    },
    Join(Contact),
    /// Asks the cluster to readmit this node's name.
    AskToStay(Contact),
    WriteLeftMarker,
    StartRaft {
        cluster: u128,
        member: Member,
        raft_id: u64,
    },
    /// Starts Raft from the stored log, and finds out whether this node was forgotten.
    Resume,
    Rejoin(Raft),
    Serve(Raft),
    RestartRaft {
        raft: Raft,
        forces_quorum: bool,
    },
    Erase(Raft),
    StopRaft(Raft),
    /// Restarts the node under a free name, or else exits with `NAME_TAKEN`.
    Rename,
    RestartProcess,
    Exit(Result<(), String>),
}

type Transition<Raft> = (State<Raft>, Vec<Action<Raft>>);

impl<Raft: Clone> Membership<Raft> {
    /// `cluster` is that of the stored Raft log, or 0.
    pub(crate) fn new(setup: Setup, cluster: u128) -> Self {
        let state = State::Loading { cluster };
        Membership { setup, state, callers: Callers::default(), was_removed: false }
    }

    /// The id with which this node greets: that of the cluster whose Raft log it has, or 0.
    pub(crate) fn cluster_id(&self) -> u128 {
        match self.state {
            State::Discovering(_) | State::Joining { .. } | State::Left => 0,
            State::Loading { cluster }
            | State::Admitted { cluster }
            | State::Founding { cluster }
            | State::Checking { cluster }
            | State::Rejoining { cluster, .. }
            | State::Member { cluster, .. }
            | State::Recovering { cluster, .. }
            | State::Erasing { cluster, .. }
            | State::Ended { cluster } => cluster,
        }
    }

    /// The node that it accepts as the founder of a cluster.
    pub(crate) fn founder(&self) -> Founder {
        match &self.state {
            _ if !self.setup.may_found => Founder::Any,
            State::Discovering(search) => search.founder,
            State::Loading { .. } | State::Joining { .. } => Founder::None,
            _ => Founder::Any,
        }
    }

    /// Raft, while this node takes part in it.
    pub(crate) fn raft(&self) -> Option<&Raft> {
        match &self.state {
            State::Rejoining { raft, .. } | State::Member { raft, .. } => Some(raft),
            _ => None,
        }
    }

    /// Whether the cluster has admitted this process, and Raft runs.
    pub(crate) fn is_member(&self) -> bool {
        matches!(self.state, State::Member { .. })
    }

    #[cfg(any(test, feature = "simulation"))]
    pub(crate) fn state_name(&self) -> &'static str {
        match self.state {
            State::Loading { .. } => "Loading",
            State::Discovering(_) => "Discovering",
            State::Joining { .. } => "Joining",
            State::Admitted { .. } => "Admitted",
            State::Founding { .. } => "Founding",
            State::Checking { .. } => "Checking",
            State::Rejoining { .. } => "Rejoining",
            State::Member { .. } => "Member",
            State::Recovering { .. } => "Recovering",
            State::Erasing { .. } => "Erasing",
            State::Left => "Left",
            State::Ended { .. } => "Ended",
        }
    }

    /// Why this node has not joined or founded a cluster yet.
    pub(crate) fn waits_for(&self) -> Option<&str> {
        match &self.state {
            State::Discovering(search) | State::Joining { search, .. } => {
                search.waits_for.as_deref()
            }
            _ => None,
        }
    }

    pub(crate) fn step(&mut self, now: Now, event: Event<Raft>) -> Vec<Action<Raft>> {
        match event {
            Event::Called { name, cluster, call } => self.receive_call(now, name, cluster, &call),
            Event::Heard { name } => {
                self.callers.renew(now.uptime, &name);
                Vec::new()
            }
            _ if matches!(self.state, State::Ended { .. } | State::Left) => Vec::new(),
            Event::Failed(reason) if reason == NAME_TAKEN => self.end(Some(Action::Rename)),
            Event::Failed(reason) => self.end(Some(Action::Exit(Err(reason)))),
            Event::Stopped => self.end(None),
            event => {
                let before = self.cluster_id();
                let state = std::mem::replace(&mut self.state, State::Left);
                let was_erasing = matches!(state, State::Erasing { .. });
                let (state, actions) = self.transition(now, state, event);
                self.state = state;
                assert!(before == 0 || was_erasing || before == self.cluster_id());
                actions
            }
        }
    }

    fn transition(&mut self, now: Now, state: State<Raft>, event: Event<Raft>) -> Transition<Raft> {
        match (state, event) {
            (State::Loading { cluster: 0 }, Event::Loaded) => begin_search(now),
            (State::Loading { cluster }, Event::Loaded) => {
                (State::Checking { cluster }, vec![Action::Resume])
            }

            (State::Discovering(search), Event::PeersProbed(peers)) => {
                self.weigh_peers(now, search, peers)
            }
            (State::Discovering(search), Event::CallersProbed(found)) => {
                self.weigh_callers(now, search, found)
            }

            (State::Joining { .. }, Event::Admitted { cluster, member, raft_id }) => {
                (State::Admitted { cluster }, vec![Action::StartRaft { cluster, member, raft_id }])
            }
            (State::Joining { search, untried }, Event::NotAdmitted { reason }) => {
                join_next(search, untried, &reason)
            }
            (State::Joining { search, untried }, Event::Barred { reason, by, has_left_marker }) => {
                let (state, mut actions) = join_next(search, untried, &reason);
                // Without a directory, it cannot know whether it is the node that has left.
                if self.setup.data_dir.is_some() && !has_left_marker {
                    let first = match self.was_removed {
                        // It was down or cut off when its removal ended.
                        true => Action::WriteLeftMarker,
                        // It is a new node under the name of an earlier one.
                        false => Action::AskToStay(by),
                    };
                    actions.insert(0, first);
                }
                (state, actions)
            }

            (
                State::Checking { cluster } | State::Recovering { cluster, was_member: false },
                Event::Running(raft),
            ) => (State::Rejoining { cluster, raft: raft.clone() }, vec![Action::Rejoin(raft)]),
            (
                State::Admitted { cluster }
                | State::Founding { cluster }
                | State::Rejoining { cluster, .. }
                | State::Recovering { cluster, was_member: true },
                Event::Running(raft),
            ) => (State::Member { cluster, raft: raft.clone() }, vec![Action::Serve(raft)]),

            (State::Checking { cluster }, Event::Forgotten(raft)) => {
                recover(cluster, raft, RecoveryAction::Rejoin, false)
            }
            (State::Checking { cluster }, Event::HalfFounded(raft)) => {
                let warning = "the creation of the cluster was interrupted: beginning again";
                let actions = vec![Action::Warn(warning.to_owned()), Action::Erase(raft)];
                (State::Erasing { cluster, has_left: false }, actions)
            }
            (State::Rejoining { cluster, raft }, Event::NeedsRecovery(action)) => {
                recover(cluster, raft, action, false)
            }
            (State::Member { cluster, raft }, Event::NeedsRecovery(action)) => {
                recover(cluster, raft, action, true)
            }
            (State::Member { cluster, raft }, Event::Decommissioned) => (
                State::Erasing { cluster, has_left: true },
                vec![Action::WriteLeftMarker, Action::Erase(raft)],
            ),

            (State::Erasing { has_left: true, .. }, Event::Erased(_)) => {
                (State::Left, vec![Action::Exit(Ok(()))])
            }
            (State::Erasing { has_left: false, .. }, Event::Erased(members)) => {
                self.was_removed = true;
                // It has ignored their calls until now, and would found a cluster before the next one.
                self.callers.expect(now.uptime, members);
                begin_search(now)
            }

            _ => unreachable!("an event is the outcome of the action that its state began"),
        }
    }

    fn receive_call(
        &mut self,
        now: Now,
        name: String,
        cluster: u128,
        call: &Call,
    ) -> Vec<Action<Raft>> {
        let own = self.cluster_id();
        if own == 0 && call.is_for(self.setup.node) {
            self.callers.add(now.uptime, Caller { name, address: call.from.clone() });
            return Vec::new();
        }
        let is_second =
            own != 0 && own != cluster && call.finds_second(self.setup.node, own, now.wall_ms);
        if !is_second || matches!(self.state, State::Ended { .. }) {
            return Vec::new();
        }
        let cure = match &self.setup.data_dir {
            Some(directory) => format!("empty {} and start it again", directory.display()),
            None => "start it again".to_owned(),
        };
        self.end(Some(Action::Exit(Err(format!(
            "this node is in a second cluster, founded while node {name} of its earlier one could not \
             reach it. It stops, so that no key is served twice. To rejoin without the keys written \
             since, {cure}, together with any node that has joined the second cluster"
        )))))
    }

    fn end(&mut self, last_word: Option<Action<Raft>>) -> Vec<Action<Raft>> {
        let stop = self.raft().cloned().map(Action::StopRaft);
        self.state = State::Ended { cluster: self.cluster_id() };
        last_word.into_iter().chain(stop).collect()
    }

    fn weigh_peers(&self, now: Now, mut search: Search, peers: Discovery) -> Transition<Raft> {
        search.founder = match peers {
            Discovery::Cluster(_) => Founder::None,
            Discovery::NoCluster { .. } => Founder::Only(self.setup.node),
            Discovery::Waiting { founder, .. } => founder,
        };
        let has_waited = now.uptime >= search.since + PEERS_FIRST;
        let may_follow_callers = match peers {
            Discovery::Cluster(_) => false,
            Discovery::Waiting { problem: Some(_), .. } => has_waited,
            Discovery::Waiting { problem: None, .. } | Discovery::NoCluster { .. } => {
                self.setup.may_found || has_waited
            }
        };
        let mut callers = self.callers.recent(now.uptime);
        callers.extend(search.followed.clone());
        if !may_follow_callers || callers.is_empty() {
            return self.conclude(now, search, peers);
        }
        search.peers = Some(peers);
        (State::Discovering(search), vec![Action::ProbeCallers(callers)])
    }

    fn weigh_callers(
        &self,
        now: Now,
        mut search: Search,
        found: Option<(Caller, NodeId)>,
    ) -> Transition<Raft> {
        let peers = search.peers.take().expect("the peers were probed first");
        search.followed = found.as_ref().map(|(caller, _)| caller.clone());
        let discovery = match (found, self.callers.recent(now.uptime).first()) {
            (Some((Caller { address, .. }, node)), _) => {
                Discovery::Cluster(vec![Contact { address, node }])
            }
            (None, Some(Caller { name, .. })) => {
                let reason = format!(
                    "the cluster of node {name} has a member at this address: restart this node with \
                     --join and the address of {name}, or run velodrome cluster forget there"
                );
                return wait(search, reason);
            }
            (None, None) => peers,
        };
        self.conclude(now, search, discovery)
    }

    /// Joins, founds or waits.
    fn conclude(&self, now: Now, search: Search, discovery: Discovery) -> Transition<Raft> {
        let Setup { name, may_found, addresses, .. } = &self.setup;
        let reason = match discovery {
            Discovery::Cluster(members) => return join_next(search, members, ""),
            // Its cluster no longer calls it, but may still serve.
            Discovery::NoCluster { has_left_marker: true, .. } if *may_found => format!(
                "this node has left its cluster: run `velodrome cluster stay {name}` there and restart \
                 it with --join, or delete {LEFT_MARKER} in its data directory to found a new one"
            ),
            Discovery::NoCluster { .. } if *may_found && now.uptime < CALL_WAIT => {
                let actions = vec![Action::Sleep(CALL_WAIT - now.uptime), Action::ProbePeers];
                return (State::Discovering(search), actions);
            }
            Discovery::NoCluster { others, .. } if *may_found => {
                let cluster = new_cluster_id(now.wall_ms, self.setup.random);
                return (State::Founding { cluster }, vec![Action::Found { cluster, others }]);
            }
            Discovery::Waiting { problem: Some(problem), .. } => problem,
            Discovery::Waiting { problem: None, .. } | Discovery::NoCluster { .. } => {
                format!("waiting for other nodes: {}", addresses.join(", "))
            }
        };
        wait(search, reason)
    }
}

fn begin_search<Raft>(now: Now) -> Transition<Raft> {
    let search = Search {
        since: now.uptime,
        peers: None,
        founder: Founder::None,
        followed: None,
        waits_for: None,
    };
    (State::Discovering(search), vec![Action::ProbePeers])
}

/// Probes again in a while. Each reason is logged once.
fn wait<Raft>(mut search: Search, reason: String) -> Transition<Raft> {
    let mut actions = vec![Action::Sleep(PROBE_INTERVAL), Action::ProbePeers];
    if search.waits_for.as_ref() != Some(&reason) {
        actions.insert(0, Action::Warn(reason.clone()));
        search.waits_for = Some(reason);
    }
    (State::Discovering(search), actions)
}

/// Asks the next member for admission. `refusal` is that of the one before.
fn join_next<Raft>(search: Search, mut untried: Vec<Contact>, refusal: &str) -> Transition<Raft> {
    if untried.is_empty() {
        let reason = format!(
            "the cluster has not admitted this node yet: {refusal}. At a member, `velodrome cluster \
             status` names any node to start or to forget"
        );
        return wait(search, reason);
    }
    let member = untried.remove(0);
    (State::Joining { search, untried }, vec![Action::Join(member)])
}

fn recover<Raft>(
    cluster: u128,
    raft: Raft,
    action: RecoveryAction,
    was_member: bool,
) -> Transition<Raft> {
    let forces_quorum = match action {
        RecoveryAction::ForceQuorum => true,
        RecoveryAction::Restart => false,
        RecoveryAction::RestartProcess => {
            let warning = "the cluster has lost changes that this node has acted on: restarting";
            let actions = vec![
                Action::Warn(warning.to_owned()),
                Action::RestartProcess,
                Action::StopRaft(raft),
            ];
            return (State::Ended { cluster }, actions);
        }
        RecoveryAction::Rejoin => {
            let warning = "this node was removed from the cluster: rejoining as a new member";
            let actions = vec![Action::Warn(warning.to_owned()), Action::Erase(raft)];
            return (State::Erasing { cluster, has_left: false }, actions);
        }
    };
    (State::Recovering { cluster, was_member }, vec![Action::RestartRaft { raft, forces_quorum }])
}
