//! Who can take part in Raft. Its log is a list of changes that a leader commits, and that reaches only
//! the nodes on the leader's side of a partition.

use velodrome_ring::NodeId;

/// As in the control plane.
const VOTERS_MAX: usize = 5;

/// A set of nodes, by their indexes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct NodeSet(u64);

impl NodeSet {
    pub(super) fn contains(self, at: usize) -> bool {
        self.0 & 1 << at != 0
    }

    pub(super) fn is_empty(self) -> bool {
        self.0 == 0
    }

    fn iter(self) -> impl Iterator<Item = usize> {
        (0..(u64::BITS - self.0.leading_zeros()) as usize).filter(move |at| self.contains(*at))
    }
}

impl FromIterator<usize> for NodeSet {
    fn from_iter<T: IntoIterator<Item = usize>>(nodes: T) -> Self {
        Self(nodes.into_iter().fold(0, |bits, at| bits | 1 << at))
    }
}

/// The nodes that run, and the pairs that are partitioned from each other.
#[derive(Clone, Copy)]
pub(super) struct Network<'a> {
    pub(super) running: NodeSet,
    pub(super) partitions: &'a [(NodeId, NodeId)],
}

impl Network<'_> {
    /// The nodes that this one reaches, directly or through others.
    fn side_of(self, at: usize) -> NodeSet {
        if self.partitions.is_empty() {
            return self.running;
        }
        let mut side = NodeSet::from_iter([at]);
        let mut next = vec![at];
        while let Some(one) = next.pop() {
            for other in self.running.iter() {
                if !side.contains(other) && !self.partitions.contains(&pair(one, other)) {
                    side.0 |= 1 << other;
                    next.push(other);
                }
            }
        }
        side
    }
}

/// The entry of `Network::partitions` for two nodes.
pub(super) fn pair(one: usize, other: usize) -> (NodeId, NodeId) {
    (NodeId(one.min(other) as u64 + 1), NodeId(one.max(other) as u64 + 1))
}

/// The Raft voters: an odd number of the nodes.
pub(super) struct Voters(NodeSet);

impl Voters {
    pub(super) fn of(nodes: usize) -> Self {
        Self((0..(nodes.min(VOTERS_MAX) - 1) / 2 * 2 + 1).collect())
    }

    /// The nodes that have a leader; none without a majority of the voters.
    pub(super) fn leader_side(&self, network: Network<'_>) -> NodeSet {
        let mut sides = network.running.iter().map(|at| network.side_of(at));
        sides.find(|side| self.has_majority(*side)).unwrap_or_default()
    }

    /// Whether the voters that a running node cannot reach could form a majority.
    pub(super) fn could_exclude(&self, at: usize, network: Network<'_>) -> bool {
        self.has_majority(NodeSet(!network.side_of(at).0))
    }

    /// Replaces the voters that the leader cannot reach, as far as other nodes are left.
    pub(super) fn replace_missing(&mut self, leader_side: NodeSet) {
        let Self(NodeSet(voters)) = *self;
        let missing = NodeSet(voters & !leader_side.0);
        let spare = NodeSet(leader_side.0 & !voters);
        missing.iter().zip(spare.iter()).for_each(|(old, new)| self.0.0 ^= 1 << old | 1 << new);
    }

    fn has_majority(&self, nodes: NodeSet) -> bool {
        2 * (self.0.0 & nodes.0).count_ones() > self.0.0.count_ones()
    }
}
