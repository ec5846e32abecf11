//! Which node is the master, which nodes follow it, and which are down. Every reply about roles is
//! derived from this: `SENTINEL`, `ROLE`, `INFO`, `HELLO` and `CLUSTER`.

use std::collections::BTreeSet;

use velodrome_ids::GroupId;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Cluster, NodeInfo, NodeState};
use velodrome_ring::replication::Member;

/// One state of the cluster, in Redis's terms.
#[derive(Debug)]
pub(crate) struct Topology {
    /// The master, and then its replicas.
    instances: Vec<Instance>,
    epoch: u64,
    replicas_min: usize,
    has_quorum: bool,
    is_together: bool,
}

/// A node, which is both a Sentinel and a master or replica.
#[derive(Debug)]
pub(crate) struct Instance {
    pub(crate) info: NodeInfo,
    pub(crate) health: Health,
    /// It has handed over its primaries, or is leaving the cluster.
    pub(crate) is_retiring: bool,
    /// It is a replica to cluster clients too, because it answers for all keys and is the primary of none.
    is_follower: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    Up,
    /// Subjectively down: this node cannot reach it, and there is no quorum to confirm that.
    Unreachable,
    /// Objectively down: the cluster has committed it.
    Down,
}

impl Topology {
    /// The topology of a committed state; `None` if that has no nodes. `unreachable` has no say in the
    /// choice of the master, or a node that is cut off would choose itself.
    pub(crate) fn of(
        cluster: &Cluster,
        unreachable: &BTreeSet<NodeId>,
        before: Option<&Self>,
    ) -> Option<Self> {
        let master = choose_master(cluster)?;
        let is_follower = |state: &NodeState| match state.info.member {
            member if !cluster.is_together() || member == master.info.member => false,
            // A failed node keeps its role. Redisson fails over only from a master that has failed.
            member if state.is_down => before.is_some_and(|it| it.is_follower(member.node)),
            member => cluster.groups.iter().all(|it| it.configuration.primary != Some(member)),
        };
        let instance = |state: &NodeState| Instance {
            info: state.info.clone(),
            health: match state.is_down {
                true => Health::Down,
                false if unreachable.contains(&state.info.member.node) => Health::Unreachable,
                false => Health::Up,
            },
            is_retiring: state.is_yielding || state.is_leaving,
            is_follower: is_follower(state),
        };
        let replicas = cluster.peers(master.info.member.node);
        let is_up =
            |it: &Member| !cluster.nodes[&it.node].is_down && !unreachable.contains(&it.node);
        let live = GroupId::all()
            .take(cluster.groups.len())
            .map(|it| cluster.holders(it).filter(is_up).count());
        Some(Self {
            replicas_min: live.min()?.saturating_sub(1),
            instances: [master].into_iter().chain(replicas).map(instance).collect(),
            epoch: cluster.revision,
            has_quorum: unreachable.is_empty(),
            is_together: cluster.is_together(),
        })
    }

    pub(crate) fn standalone(info: NodeInfo) -> Self {
        let instances =
            vec![Instance { info, health: Health::Up, is_retiring: false, is_follower: false }];
        Self { instances, epoch: 0, replicas_min: 0, has_quorum: true, is_together: false }
    }

    pub(crate) fn master(&self) -> &Instance {
        &self.instances[0]
    }

    pub(crate) fn replicas(&self) -> &[Instance] {
        &self.instances[1..]
    }

    pub(crate) fn instances(&self) -> &[Instance] {
        &self.instances
    }

    /// Whether cluster clients see a node as a replica of the master.
    pub(crate) fn is_follower(&self, node: NodeId) -> bool {
        self.instances.iter().any(|it| it.node() == node && it.is_follower)
    }

    /// The Sentinels other than node `me`.
    pub(crate) fn sentinels(&self, me: NodeId) -> impl Iterator<Item = &Instance> + Clone {
        self.instances.iter().filter(move |it| it.node() != me)
    }

    /// The master if it is up and executes all commands, so that its clients save a network hop.
    pub(crate) fn sole_primary(&self) -> Option<&Instance> {
        Some(self.master()).filter(|it| self.is_together && it.is_up())
    }

    /// A number that grows with every failover, and is the same on all nodes.
    pub(crate) fn epoch(&self) -> u64 {
        self.epoch
    }

    /// How many live replicas every key has beside its primary. Redisson passes this to `WAIT`.
    pub(crate) fn replicas_min(&self) -> usize {
        self.replicas_min
    }

    pub(crate) fn quorum(&self) -> usize {
        self.instances.len() / 2 + 1
    }

    pub(crate) fn up_count(&self) -> usize {
        self.instances.iter().filter(|it| it.is_up()).count()
    }

    /// Whether the cluster can commit a failover.
    pub(crate) fn has_quorum(&self) -> bool {
        self.has_quorum
    }
}

impl Instance {
    pub(crate) fn node(&self) -> NodeId {
        self.info.member.node
    }

    pub(crate) fn is_up(&self) -> bool {
        self.health == Health::Up
    }
}

/// While primaries are together, the master is their node. If that fails, it stays the master until its
/// successor is elected.
///
/// Otherwise any node would do, because each serves all keys. The choice falls on the one that has
/// been a member for longest: incarnations are positions in the Raft log, so neither a join nor a
/// restart displaces it. It must be the primary of some group, because a restarted node's previous
/// incarnation can count as up until the new one has joined.
fn choose_master(cluster: &Cluster) -> Option<&NodeState> {
    if cluster.is_together()
        && let Some(node) = cluster.placement.owners(GroupId::FIRST).first()
    {
        return cluster.nodes.get(node);
    }
    let primaries: BTreeSet<Member> =
        cluster.groups.iter().filter_map(|group| group.configuration.primary).collect();
    cluster.nodes.values().min_by_key(|it| {
        let member = it.info.member;
        (
            it.is_down,
            it.is_leaving,
            it.is_yielding,
            !primaries.contains(&member),
            member.incarnation,
        )
    })
}
