//! The replicated cluster state: membership, and which nodes replicate which keys.
//!
//! Slots are placed and replicated in *groups* of `SLOTS_PER_GROUP` adjacent slots. Raft commits
//! `Change`s in a total order and every node applies them to its own `Cluster`, so all nodes see
//! the same sequence of states.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use velodrome_ids::{GroupId, ShardId, Slot};

use crate::circle::Circle;
use crate::colocation::{Colocation, MoveEnd, Relocated};
use crate::databases::Databases;
use crate::flags::{COMPLETE_AOF, Flags, NodeFlags};
use crate::growth::{Candidate, Growth, drop_standbys};
use crate::indexes::{IndexDefinitions, IndexEdit};
use crate::limits::{
    COPIES_MAX, CORES_MAX, NODES_MAX, USERS_BYTES_MAX, VIRTUAL_NODES, VIRTUAL_NODES_MAX,
};
use crate::logs::{FIRST_GROUP, Logs};
use crate::node::NodeId;
use crate::placement::Placement;
use crate::programs::{ProgramEdit, Programs};
use crate::replication::{Configuration, Member, Proposal, Version};
use crate::settings::{COLOCATE_DATABASES, REPLICAS, Settings, SettingsEdit};
pub use crate::slot::{GROUP_COUNT, SLOTS_PER_GROUP};
use crate::weights::Weights;

/// What a node advertises when it joins.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    /// `--node-id`, or a generated name.
    pub name: String,
    /// Its id and current incarnation.
    pub member: Member,
    /// Its address for other nodes: `HOST:PORT`.
    pub peer_address: String,
    /// The host advertised to clients.
    pub client_host: String,
    /// The port for Redis clients.
    pub resp_port: u16,
    /// The port advertised to cluster clients, unless each core has its own.
    pub cluster_port: u16,
    /// The TLS port advertised to cluster clients; 0 if there is none.
    pub cluster_tls_port: u16,
    /// The port for memcached clients; 0 if it has none.
    pub memcached_port: u16,
    /// The HTTP port, or the HTTPS port if it serves only HTTPS; 0 if it has neither.
    pub http_port: u16,
    /// The port of each core, if clients may choose one (`--port-per-core`); otherwise empty.
    pub core_ports: Vec<u16>,
    /// Number of shards.
    pub cores: u16,
    /// The node persists its data. Its groups then map to cores in a fixed order, regardless of
    /// which it is the primary of, so that it can load them before it has the cluster state.
    pub is_durable: bool,
    /// Nodes in the same zone are expected to fail together.
    pub zone: Option<String>,
}

impl NodeInfo {
    /// The address of one of its ports for clients: `HOST:PORT`, with an IPv6 address in brackets.
    #[must_use]
    pub fn client_address(&self, port: u16) -> String {
        let host = &self.client_host;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeState {
    /// What the node advertised.
    pub info: NodeInfo,
    /// The node is unreachable.
    pub is_down: bool,
    /// The node has been down for so long that its replicas are rebuilt on other nodes.
    pub is_replaced: bool,
    /// The node is being decommissioned, and its groups are migrating away.
    pub is_leaving: bool,
    /// The node keeps its replicas but hands over its primaries, typically before shutting down.
    pub is_yielding: bool,
}

/// A replication group: its replicas, and the core that hosts each.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// The replica set and its primary.
    pub configuration: Configuration,
    /// The hosting core on each node that is a replica or learner. It is fixed for as long as the
    /// node has the group.
    pub cores: Vec<(NodeId, ShardId)>,
}

/// The placement parameters: replication factor and virtual nodes per node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// `--replicas`: the replication factor, including the primary.
    pub copies: usize,
    /// `--virtual-nodes`.
    pub virtual_nodes: u32,
}

/// Where the groups' primaries are placed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Primaries {
    /// Every node has a share.
    #[default]
    Spread,
    /// One node has all, until the cluster outgrows that (`crate::growth`). No transaction then spans nodes.
    Together,
}

/// The cluster-wide ACL users. Their rules are opaque to this crate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserList {
    /// Number of changes so far. At 0, every node uses its own users.
    pub revision: u64,
    /// Each user's rules, by name.
    pub rules: BTreeMap<String, String>,
}

/// The state of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// The unique cluster id; 0 until the cluster is created.
    pub id: u128,
    /// Number of changes applied so far.
    pub revision: u64,
    /// Set when the cluster is created. Only `Change::Replicas` changes it.
    pub layout: Layout,
    /// The members, by id.
    pub nodes: BTreeMap<NodeId, NodeState>,
    /// The target placement. The groups' configurations converge to it step by step.
    pub placement: Placement,
    /// All groups in order; `GROUP_COUNT` of them.
    pub groups: Vec<Group>,
    /// All users.
    pub users: UserList,
    /// Function libraries and scripts. Serialised separately, because the previous release does not
    /// support them.
    #[serde(skip)]
    pub programs: Programs,
    /// The sizes of the nodes. Serialised separately, like `programs`.
    #[serde(skip)]
    pub weights: Weights,
    /// `None` until the first `Change::Primaries`, which releases without it cannot read. Primaries are
    /// spread until then. Serialised separately, like `programs`.
    #[serde(skip)]
    pub primaries: Option<Primaries>,
    /// `None` until the first `Change::Settings` or `Change::Replicas`, which releases without them
    /// cannot read. Serialised separately, like `programs`.
    #[serde(skip)]
    pub settings: Option<Settings>,
    /// `None` until the first `Change::Indexes`, which releases without search cannot read. Serialised
    /// separately, like `programs`.
    #[serde(skip)]
    pub indexes: Option<IndexDefinitions>,
    /// `None` until `Change::AllowSharedLog`, which earlier releases cannot read; they are separate
    /// until then. Serialised separately, like `programs`.
    #[serde(skip)]
    pub logs: Option<Logs>,
    /// `None` until the first `Change::Flags`, which release 0.2.0 cannot read. Serialised separately,
    /// like `programs`.
    #[serde(skip)]
    pub flags: Option<Flags>,
    /// `None` until the first `Change::Busy`, which release 0.2.0 cannot read. Serialised separately,
    /// like `programs`.
    #[serde(skip)]
    pub growth: Option<Growth>,
    /// It follows its setting once there is `growth`. Serialised separately, like `programs`.
    #[serde(skip)]
    pub colocation: Colocation,
}

/// A change to the cluster state, committed through Raft.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Creates the cluster.
    Begin {
        /// Its id.
        id: u128,
        /// Its layout.
        layout: Layout,
    },
    /// A node joins, or rejoins with a higher incarnation.
    Join(NodeInfo),
    /// Marks a node as down or up.
    Down {
        /// The node and its incarnation.
        member: Member,
        /// Whether it is down.
        is_down: bool,
    },
    /// The node has been down for too long: rebuild its replicas elsewhere.
    Replace(Member),
    /// Starts or ends a handover: the node gives up all its primaries at once and is assigned no
    /// new ones.
    Yield {
        /// The node and its incarnation.
        member: Member,
        /// Whether the handover starts or ends.
        is_yielding: bool,
    },
    /// Decommissions the node: its groups migrate away.
    Leave(NodeId),
    /// Removes the node permanently.
    Forget(NodeId),
    /// Configuration changes for groups, applied in order.
    Groups(Vec<(GroupId, Proposal)>),
    /// Replaces the users, as a compare-and-set on their revision. Has no effect if a concurrent
    /// change was committed first.
    Users(UserList),
    /// Cancels `Leave`: the node keeps its groups and regains those that have migrated.
    Stay(NodeId),
    /// Changes function libraries or scripts.
    EditPrograms(ProgramEdit),
    /// Sets the target primary of each of these groups to one of its owners.
    Lead(Vec<(GroupId, NodeId)>),
    /// Sets the sizes of the nodes, by which groups are placed from now on.
    Weigh(Weights),
    /// Sets where primaries are placed.
    Primaries(Primaries),
    /// Changes the cluster-wide settings.
    Settings(SettingsEdit),
    /// Sets the replication factor. The groups then gain or lose replicas one at a time.
    Replicas(usize),
    /// Changes the definitions of search indexes.
    Indexes(IndexEdit),
    /// Lets the groups share a replication log whenever their primaries are together.
    AllowSharedLog,
    /// Reports what a member was started with.
    Flags(Member, NodeFlags),
    /// Reports the busy databases. The first such change allows standbys and colocation.
    Busy(Databases),
    /// Opens the closed databases, or turns their move back.
    Relocated(Relocated),
}

impl Cluster {
    /// The state before the cluster is created.
    #[must_use]
    pub fn new(layout: Layout) -> Cluster {
        Cluster {
            id: 0,
            revision: 0,
            layout,
            nodes: BTreeMap::new(),
            placement: Placement::default(),
            groups: vec![Group::default(); GROUP_COUNT],
            users: UserList::default(),
            programs: Programs::default(),
            weights: Weights::new(),
            primaries: None,
            settings: None,
            indexes: None,
            logs: None,
            flags: None,
            growth: None,
            colocation: Colocation::default(),
        }
    }

    /// The state of a standalone node, which is the primary of all groups.
    #[must_use]
    pub fn alone(info: NodeInfo) -> Cluster {
        let appoint = Proposal::Appoint { revision: 0, copies: vec![info.member] };
        let mut cluster = Cluster::new(Layout { copies: 1, virtual_nodes: VIRTUAL_NODES });
        cluster.apply(Change::Join(info));
        let groups = GroupId::all().map(|group| (group, appoint.clone())).collect();
        cluster.apply(Change::Groups(groups));
        cluster
    }

    /// Applies a committed change. Returns whether the shards must be notified.
    pub fn apply(&mut self, change: Change) -> bool {
        self.revision += 1;
        let has_changed = self.apply_change(change);
        if has_changed {
            self.follow_flags();
            self.follow_colocation();
            if self.update_growth() {
                self.update_placement();
            }
        }
        let next = self.is_together().then(|| self.choose_sole_primary()).flatten();
        next.is_some_and(|node| self.placement.lead_all(node)) || has_changed
    }

    fn apply_change(&mut self, change: Change) -> bool {
        match change {
            Change::Begin { id, layout } => self.begin(id, layout),
            Change::Join(info) => self.join(info),
            Change::Down { member, is_down } => {
                let Some(state) =
                    self.current_state_mut(member).filter(|state| state.is_down != is_down)
                else {
                    return false;
                };
                state.is_down = is_down;
                if state.is_replaced {
                    state.is_replaced = false;
                    self.update_placement();
                }
                true
            }
            Change::Replace(member) => {
                let state = self
                    .current_state_mut(member)
                    .filter(|state| state.is_down && !state.is_replaced);
                state.map(|state| state.is_replaced = true).is_some() && self.update_placement()
            }
            Change::Yield { member, is_yielding } => {
                let state =
                    self.current_state_mut(member).filter(|state| state.is_yielding != is_yielding);
                state.map(|state| state.is_yielding = is_yielding).is_some()
            }
            Change::Leave(node) | Change::Stay(node) => {
                let is_leaving = matches!(change, Change::Leave(_));
                let state = self.nodes.get_mut(&node).filter(|it| it.is_leaving != is_leaving);
                state.map(|it| it.is_leaving = is_leaving).is_some() && self.update_placement()
            }
            Change::Forget(node) => {
                self.clear_cores(node);
                self.flags.iter_mut().for_each(|flags| flags.forget(node));
                self.nodes.remove(&node).is_some_and(|_| self.update_placement())
            }
            Change::Groups(proposals) => self.configure(proposals),
            Change::AllowSharedLog => {
                self.logs.get_or_insert(Logs::Separate);
                true
            }
            Change::Users(users) => {
                let bytes: usize = users.rules.iter().map(|(name, it)| name.len() + it.len()).sum();
                let fits = users.revision == self.users.revision + 1 && bytes <= USERS_BYTES_MAX;
                if fits {
                    self.users = users;
                }
                fits
            }
            Change::Weigh(weights) => {
                self.weights = weights;
                self.update_placement()
            }
            Change::Primaries(primaries) => {
                let was_together = self.is_together();
                self.primaries = Some(primaries);
                if was_together {
                    self.update_placement();
                }
                true
            }
            Change::Settings(edit) => {
                let settings = self.settings.get_or_insert_default();
                match &mut self.flags {
                    Some(flags) => flags.edit(edit, settings, self.revision),
                    None => settings.edit(edit, self.revision),
                }
                true
            }
            Change::Flags(member, flags) if self.is_member(member) => {
                let settings = self.settings.get_or_insert_default();
                self.flags.get_or_insert_default().report((member, flags), settings, self.revision);
                true
            }
            Change::Flags(..) => false,
            Change::Busy(busy) => {
                self.growth = Some(Growth { is_together: self.is_together(), busy });
                true
            }
            Change::Relocated(report) => {
                self.colocation.awaits(report) && self.end_move(report.end)
            }
            Change::Replicas(replicas) if (1..=COPIES_MAX).contains(&replicas) => {
                self.layout.copies = replicas;
                // As a setting too, so that it replaces each node's `--replicas`.
                let value = [(REPLICAS.to_owned(), replicas.to_string())];
                self.apply_change(Change::Settings(SettingsEdit::Set(value.into())));
                self.update_placement()
            }
            Change::Replicas(_) => false,
            Change::Indexes(edit) => self.indexes.get_or_insert_default().edit(edit).is_ok(),
            Change::EditPrograms(edit) => self.programs.apply(edit).is_ok(),
            Change::Lead(assignments) => {
                let lead = |(group, node)| self.placement.lead(group, node);
                assignments.into_iter().map(lead).fold(false, |any, changed| any | changed)
            }
        }
    }

    /// Updates the settings that follow the members' flags.
    fn follow_flags(&mut self) {
        if let (Some(flags), Some(settings)) = (&self.flags, &mut self.settings) {
            let members = self.nodes.values().map(|it| (!it.is_down).then_some(it.info.member));
            settings.edit(SettingsEdit::Set(flags.changes(settings, members)), self.revision);
        }
    }

    /// Closes the databases whose keys the setting moves.
    fn follow_colocation(&mut self) {
        let setting =
            self.growth.and(self.settings.as_ref()).and_then(|it| it.get(COLOCATE_DATABASES));
        match setting.map(Databases::parse) {
            Some(wanted) if self.is_new() => self.colocation = Colocation::of(wanted),
            Some(wanted) => self.colocation.want(wanted),
            None => {}
        }
    }

    fn end_move(&mut self, end: MoveEnd) -> bool {
        if end == MoveEnd::OutOfMemory {
            let before = [(COLOCATE_DATABASES.to_owned(), self.colocation.colocated().to_string())];
            return self.apply_change(Change::Settings(SettingsEdit::Set(before.into())));
        }
        self.colocation.open(end == MoveEnd::Synced);
        true
    }

    /// Decides whether primaries are together (`crate::growth`). Returns whether they have just parted.
    fn update_growth(&mut self) -> bool {
        let Some(before) = self.growth else { return false };
        let serving = self.nodes.values().filter(|it| !it.is_down && !it.is_leaving).count();
        let stays = before.is_together
            && !self.is_new()
            && (serving <= self.layout.copies || !self.busy_databases().is_empty());
        let is_together = self.primaries == Some(Primaries::Together)
            && (stays || self.nodes.len() <= self.layout.copies);
        self.growth = Some(Growth { is_together, ..before });
        before.is_together && !is_together
    }

    /// Applies proposals to the groups' configurations. Returns whether any has changed.
    fn configure(&mut self, mut proposals: Vec<(GroupId, Proposal)>) -> bool {
        if self.is_new() && self.logs.is_some() {
            let shared = Logs::Shared { first_epoch: self.first_configuration().epoch };
            self.logs = Some(if self.is_together() { shared } else { Logs::Separate });
        }
        if self.shares_log() {
            proposals.retain(|(group, _)| *group == FIRST_GROUP);
        }
        let (mut changed, is_new) = (Vec::new(), self.is_new());
        for (group, proposal) in proposals {
            let recovers = matches!(proposal, Proposal::Appoint { .. }) && !is_new;
            if let Some(state) = self.groups.get_mut(group.index())
                && state.configuration.apply(proposal)
            {
                changed.push(group);
                if recovers {
                    self.colocation.recover();
                }
            }
        }
        let configurations = self.groups.iter().map(|group| &group.configuration);
        let for_all = match self.logs.map(|logs| (logs, logs.regrouped(configurations))) {
            Some((logs @ Logs::Shared { .. }, None)) if !changed.is_empty() => {
                Some((logs, self.first_configuration().clone()))
            }
            other => other.and_then(|(_, regrouped)| regrouped),
        };
        if let Some((logs, configuration)) = for_all {
            self.groups.iter_mut().for_each(|group| group.configuration = configuration.clone());
            (self.logs, changed) = (Some(logs), GroupId::all().collect());
        }
        self.assign_cores(&changed);
        !changed.is_empty()
    }

    /// Whether all groups share one replication log.
    #[inline]
    #[must_use]
    pub fn shares_log(&self) -> bool {
        matches!(self.logs, Some(Logs::Shared { .. }))
    }

    /// The configuration of the first group, and so that of a shared log.
    #[must_use]
    pub fn first_configuration(&self) -> &Configuration {
        &self.groups[FIRST_GROUP.index()].configuration
    }

    /// Whether the logs have yet to merge or to split.
    #[must_use]
    pub fn needs_regrouping(&self) -> bool {
        self.logs.is_some() && self.shares_log() != self.is_together()
    }

    /// The number of ended epochs, over all groups; see [`Leases`](crate::replication::Leases).
    #[must_use]
    pub fn seals(&self) -> u64 {
        self.groups.iter().map(|group| u64::from(group.configuration.epoch)).sum()
    }

    /// Whether [`Primaries::Together`] is in effect.
    #[must_use]
    pub fn is_together(&self) -> bool {
        self.primaries == Some(Primaries::Together)
            && (self.nodes.len() <= self.layout.copies
                || self.growth.is_some_and(|it| it.is_together))
    }

    /// The databases that would keep this cluster from spreading.
    #[must_use]
    pub fn busy_databases(&self) -> Databases {
        self.growth.unwrap_or_default().busy.without(self.colocation.colocated())
    }

    /// The nodes that are up and get no replicas, because primaries are together.
    pub fn standbys(&self) -> impl Iterator<Item = &NodeInfo> {
        let serving =
            self.nodes.values().filter(|it| self.is_together() && !it.is_down && !it.is_leaving);
        serving.map(|it| &it.info).filter(|it| !self.placement.members().contains(&it.member.node))
    }

    /// Names the standbys and the databases that cause them, if there are any.
    #[must_use]
    pub fn standby_reason(&self) -> Option<String> {
        let mut names: Vec<&str> = self.standbys().map(|it| it.name.as_str()).collect();
        names.sort_unstable();
        let (names, busy) = (names.join(", "), self.busy_databases());
        (!names.is_empty() && !busy.is_empty()).then(|| {
            format!(
                "On standby, without data: {names}. Database {busy} often runs transactions across \
                 slots, which several primaries would slow down."
            )
        })
    }

    /// Whether a node is one of the [`Cluster::standbys`].
    #[must_use]
    pub fn is_standby(&self, node: NodeId) -> bool {
        self.standbys().any(|it| it.member.node == node)
    }

    /// The node that has all primaries or is getting them, while they are together and it is up.
    #[must_use]
    pub fn sole_primary(&self) -> Option<&NodeInfo> {
        let state = self.nodes.get(&self.placement.sole_primary()?)?;
        (self.is_together() && !state.is_down).then_some(&state.info)
    }

    /// A fact that a node has reported last, in any incarnation (`crate::flags`).
    #[must_use]
    pub fn reported(&self, node: NodeId, fact: &str) -> Option<&String> {
        self.flags.as_ref()?.last_of(node)?.own.get(fact)
    }

    /// Whether a replica's successor has every write that the replica has acknowledged. A snapshot
    /// may be hours old, and a reboot loses what was not synced.
    pub(crate) fn has_all_writes(&self, heir: Member, replica: Member) -> bool {
        let since = || {
            let fact = self.flags.as_ref()?.of(heir)?.own.get(COMPLETE_AOF)?;
            fact.split(' ').next()?.parse::<u64>().ok()
        };
        heir == replica || since().is_some_and(|since| since <= replica.incarnation)
    }

    /// Whether no group has had replicas yet.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.groups.iter().all(|group| group.configuration.copies.is_empty())
    }

    /// The group of a slot.
    #[must_use]
    pub fn group(&self, slot: Slot) -> &Group {
        &self.groups[slot.group().index()]
    }

    /// The primary of a slot; `None` during a failover.
    #[must_use]
    pub fn primary(&self, slot: Slot) -> Option<Member> {
        self.group(slot).configuration.primary
    }

    /// The current replicas of a group: those whose node has not restarted or left since.
    pub fn holders(&self, group: GroupId) -> impl Iterator<Item = Member> + '_ {
        let replicas = self.groups[group.index()].configuration.copies.iter();
        replicas.copied().filter(|&replica| self.is_member(replica))
    }

    /// The successor of a replica: the member that has its data now. That is the replica itself, or
    /// the next incarnation of its node if the node persists its data.
    #[must_use]
    pub fn heir(&self, replica: Member) -> Option<Member> {
        let info = &self.nodes.get(&replica.node)?.info;
        let inherits = info.member == replica || info.is_durable && info.member.follows(replica);
        inherits.then_some(info.member)
    }

    /// All nodes but `me`.
    pub fn peers(&self, me: NodeId) -> impl Iterator<Item = &NodeState> + '_ {
        self.nodes.values().filter(move |state| state.info.member.node != me)
    }

    /// Whether this is the current incarnation of a node in the cluster.
    #[must_use]
    pub fn is_member(&self, member: Member) -> bool {
        self.nodes.get(&member.node).is_some_and(|state| state.info.member == member)
    }

    /// Whether every group has a primary.
    #[must_use]
    pub fn is_served(&self) -> bool {
        self.groups.iter().all(|group| group.configuration.primary.is_some())
    }

    /// Whether this is the current incarnation of a node that is up.
    #[must_use]
    pub fn is_live(&self, member: Member) -> bool {
        self.nodes.get(&member.node).is_some_and(|it| it.info.member == member && !it.is_down)
    }

    /// Whether a member is live, and is not handing over its primaries.
    #[must_use]
    pub fn may_be_primary(&self, member: Member) -> bool {
        self.is_live(member) && !self.nodes[&member.node].is_yielding
    }

    /// Whether a member is the primary of any group.
    #[must_use]
    pub fn is_primary(&self, member: Member) -> bool {
        self.groups.iter().any(|group| group.configuration.primary == Some(member))
    }

    /// The live members that have a group's data. While it has no primary, these include the nodes
    /// that have returned with their disks, unless they have reported to be empty.
    pub fn members_with_data<'a>(&'a self, group: &'a Group) -> impl Iterator<Item = Member> + 'a {
        let configuration = &group.configuration;
        configuration.copies.iter().filter_map(move |replica| {
            let heir = self.heir(*replica).filter(|it| self.is_live(*it))?;
            let has_returned = !configuration.primary.is_some_and(|it| self.is_live(it))
                && !configuration.copies.contains(&heir)
                && configuration.reported(heir) != Some(Version::default());
            (heir == *replica || has_returned).then_some(heir)
        })
    }

    /// The number of a group's replicas that are live, including the primary.
    #[must_use]
    pub fn live_replicas(&self, group: &Group) -> usize {
        group.configuration.copies.iter().filter(|replica| self.is_live(**replica)).count()
    }

    /// Whether most replicas of a group are live.
    pub(crate) fn has_live_majority(&self, configuration: &Configuration) -> bool {
        let replicas = &configuration.copies;
        replicas.iter().filter(|it| self.is_live(**it)).count() > replicas.len() / 2
    }

    /// The number of groups that lack a live primary or a live majority of their replicas, so that
    /// requests for their keys fail. In a planned handover, they only wait.
    #[must_use]
    pub fn unserved_groups(&self) -> usize {
        let is_served = |group: &&Group| {
            let it = &group.configuration;
            it.primary.or(it.regrouping_primary()).or(it.wanted).is_some_and(|it| self.is_live(it))
                && self.has_live_majority(it)
        };
        self.groups.len() - self.groups.iter().filter(is_served).count()
    }

    /// Partitions the slots into maximal ranges for which `key_of` returns the same value, in
    /// order. Slots for which it returns `None` are omitted.
    pub fn ranges_by<P: PartialEq>(
        &self,
        key_of: impl Fn(&Group) -> Option<P>,
    ) -> Vec<(RangeInclusive<Slot>, P)> {
        let mut ranges: Vec<(RangeInclusive<Slot>, P)> = Vec::new();
        for (id, group) in GroupId::all().zip(&self.groups) {
            let Some(key_of) = key_of(group) else { continue };
            let first = id.first_slot();
            let last = id.last_slot();
            match ranges.last_mut() {
                Some((range, known)) if *known == key_of && range.end().next() == first => {
                    *range = *range.start()..=last;
                }
                _ => ranges.push((first..=last, key_of)),
            }
        }
        ranges
    }

    /// Creates the cluster, unless it exists or `layout` is invalid. A node that ran standalone has
    /// seen revision 1 and epoch 1 of every group. The cluster starts from there, so that the node
    /// accepts later configurations and keeps its data.
    fn begin(&mut self, id: u128, layout: Layout) -> bool {
        let Layout { copies: replication_factor, virtual_nodes } = layout;
        let valid = (1..=COPIES_MAX).contains(&replication_factor)
            && (1..=VIRTUAL_NODES_MAX).contains(&virtual_nodes);
        if self.id != 0 || id == 0 || !valid {
            return false;
        }
        (self.id, self.layout) = (id, layout);
        let mut group = Group::default();
        (group.configuration.revision, group.configuration.epoch) = (1, 1);
        self.groups = vec![group; GROUP_COUNT];
        self.update_placement()
    }

    /// Adds a node, or the new incarnation of a restarted one. A new incarnation may have lost its
    /// data. The replicas of the old one count as lost, and stay in the configurations until they
    /// are replaced.
    fn join(&mut self, info: NodeInfo) -> bool {
        let Member { node, incarnation } = info.member;
        let existing = self.nodes.get(&node);
        let is_old =
            existing.is_some_and(|existing| existing.info.member.incarnation >= incarnation);
        let is_full = existing.is_none() && self.nodes.len() == NODES_MAX;
        if is_old || is_full || !(1..=CORES_MAX).contains(&usize::from(info.cores)) {
            return false;
        }
        let is_leaving = existing.is_some_and(|existing| existing.is_leaving);
        self.clear_cores(node);
        let (is_down, is_replaced, is_yielding) = (false, false, false);
        let state = NodeState { info, is_down, is_replaced, is_leaving, is_yielding };
        self.nodes.insert(node, state);
        // A durable node still has its groups.
        self.assign_cores(&GroupId::all().collect::<Vec<_>>());
        self.update_placement()
    }

    fn current_state_mut(&mut self, member: Member) -> Option<&mut NodeState> {
        self.nodes.get_mut(&member.node).filter(|state| state.info.member == member)
    }

    /// Recomputes the placement over the nodes that are staying. If there are none, nothing moves.
    fn update_placement(&mut self) -> bool {
        self.update_growth();
        let staying = self.nodes.iter().filter(|(_, it)| !it.is_leaving && !it.is_replaced);
        let mut staying: Vec<_> = staying
            .map(|(&node, it)| Candidate { node, is_down: it.is_down, zone: it.info.zone.as_ref() })
            .collect();
        if self.is_together() && staying.len() > self.layout.copies {
            drop_standbys(&mut staying, self.layout.copies, &self.placement);
        }
        let zones: BTreeSet<&String> = staying.iter().filter_map(|it| it.zone).collect();
        let number_of =
            |name| zones.iter().position(|&zone| zone == name).map(|index| index as u16);
        let members = staying.iter().map(|it| (it.node, it.zone.and_then(number_of)));
        let sole_primary = self.placement.sole_primary().filter(|_| self.primaries.is_some());
        // After primaries were together, every node has every group, so starting afresh moves no
        // more data.
        let is_fresh = self.is_new() || sole_primary.is_some();
        let previous = if is_fresh { &Placement::default() } else { &self.placement };
        let placement = Circle::of(self.layout.virtual_nodes, members).and_then(|circle| {
            previous.rebalance_weighted(&circle, self.layout.copies, &self.weights)
        });
        if let Ok(placement) = placement {
            self.placement = placement;
        }
        if let Some(node) = sole_primary.filter(|_| self.is_together()) {
            self.placement.lead_all(node);
        }
        true
    }

    /// The node that should have all primaries. The current one stays for as long as it can serve, so
    /// there is no failback. If it fails, the choice waits for the groups' elections, and falls on
    /// the node that has won most of them.
    fn choose_sole_primary(&self) -> Option<NodeId> {
        let configurations = || self.groups.iter().map(|group| &group.configuration);
        let is_electing = configurations().any(|it| !it.primary.is_some_and(|it| self.is_live(it)));
        let current = self.placement.sole_primary().filter(|_| !self.is_new());
        let candidates = self.placement.members().iter().filter_map(|node| self.nodes.get(node));
        let best = candidates.max_by_key(|&NodeState { info, is_down, is_yielding, .. }| {
            let is_current = current == Some(info.member.node);
            let has_all_groups = configurations().all(|it| it.copies.contains(&info.member));
            let led = configurations().filter(|it| it.primary == Some(info.member)).count();
            let stays = is_current && is_electing && !is_yielding;
            let fitness = (!is_down, !is_yielding, has_all_groups);
            (stays, fitness, is_current, led, info.cores, Reverse(&info.name))
        });
        best.map(|state| state.info.member.node)
    }

    /// Removes the group-to-core assignments of `node`.
    fn clear_cores(&mut self, node: NodeId) {
        self.groups.iter_mut().for_each(|group| group.cores.retain(|(owner, _)| *owner != node));
    }

    /// Assigns a core to each replica and learner of these groups that has none. A node's primary
    /// groups are divided evenly and in order over its cores, and so are its other groups.
    fn assign_cores(&mut self, changed: &[GroupId]) {
        let mut allocator = None;
        for &group in changed {
            let configuration = &self.groups[group.index()].configuration;
            let learner = configuration.learner.map(|learner| learner.member);
            let members = configuration.copies.iter().copied().chain(learner);
            let members: Vec<NodeId> =
                members.filter_map(|member| Some(self.heir(member)?.node)).collect();
            self.groups[group.index()].cores.retain(|(node, _)| members.contains(node));
            for node in members {
                if self.groups[group.index()].core(node).is_none() {
                    let info = &self.nodes[&node].info;
                    let core = match info.is_durable {
                        true => core_in_order(group, info.cores),
                        false => {
                            let allocator =
                                allocator.get_or_insert_with(|| CoreAllocator::new(self));
                            allocator.take(group, node, info.cores)
                        }
                    };
                    self.groups[group.index()].cores.push((node, core));
                }
            }
        }
    }
}

/// The static group-to-core mapping of a node that persists its data: each core hosts one
/// contiguous range of groups.
#[must_use]
pub fn core_in_order(group: GroupId, cores: u16) -> ShardId {
    ShardId::from_index(group.index() * usize::from(cores) / GROUP_COUNT)
}

/// Each node's target groups and the current load of its cores. Primary groups are balanced
/// separately from the others, because they cause most of the work.
struct CoreAllocator(BTreeMap<(NodeId, bool), Share>);

/// A node's primary groups, or its other groups.
#[derive(Default)]
struct Share {
    target_groups: Vec<GroupId>,
    core_loads: BTreeMap<ShardId, usize>,
}

impl CoreAllocator {
    fn new(cluster: &Cluster) -> CoreAllocator {
        let mut shares = BTreeMap::<_, Share>::new();
        for (group, state) in GroupId::all().zip(&cluster.groups) {
            let owners = cluster.placement.owners(group);
            let key = |node| (node, owners.first() == Some(&node));
            for &node in owners {
                shares.entry(key(node)).or_default().target_groups.push(group);
            }
            for &(node, core) in &state.cores {
                *shares.entry(key(node)).or_default().core_loads.entry(core).or_default() += 1;
            }
        }
        CoreAllocator(shares)
    }

    /// Assigns `group` to the core that an even, ordered division gives it, or to the least loaded
    /// core if that one already has its share.
    fn take(&mut self, group: GroupId, node: NodeId, cores: u16) -> ShardId {
        let has_group = |share: &Share| share.target_groups.binary_search(&group).is_ok();
        let is_primary = self.0.get(&(node, true)).is_some_and(has_group);
        let Share { target_groups, core_loads } = self.0.entry((node, is_primary)).or_default();
        let load = |core: &ShardId| core_loads.get(core).copied().unwrap_or_default();
        let in_order = target_groups
            .binary_search(&group)
            .map(|index| ShardId::from_index(index * usize::from(cores) / target_groups.len()))
            .ok()
            .filter(|core| load(core) < target_groups.len().div_ceil(usize::from(cores)));
        let core = in_order
            .or_else(|| ShardId::all(cores.into()).min_by_key(load))
            .unwrap_or(ShardId::FIRST);
        *core_loads.entry(core).or_default() += 1;
        core
    }
}

impl Group {
    /// The core that hosts the group on `node`, if it is a replica or learner.
    #[inline]
    #[must_use]
    pub fn core(&self, node: NodeId) -> Option<ShardId> {
        self.cores.iter().find(|(owner, _)| *owner == node).map(|&(_, core)| core)
    }
}
