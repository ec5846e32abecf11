//! The routing table: which shard serves each slot, as seen from this node.
//!
//! Every shard in the cluster has an address: local shards come first, then those of other nodes.
//!
//! ```text
//!   address │ 0 │ 1 │ 2 │ 3 │ 4 │ 5 │ …
//!   shard   │ local │ node b│ node c│
//! ```
//!
//! Each incarnation of a node gets addresses of its own, so a reply to an earlier incarnation is never
//! delivered to its successor. They are reused only after hundreds of later incarnations have departed too.

use std::sync::Arc;

use smallvec::SmallVec;
use velodrome_ids::{LogId, ShardId, ShardRange, Slot};
use velodrome_ring::SLOT_COUNT;
use velodrome_ring::cluster::{Cluster, GROUP_COUNT, SLOTS_PER_GROUP};
use velodrome_ring::colocation::{Colocation, Slots};
use velodrome_ring::replication::Member;
use velodrome_transactions::Mode;

use crate::mail::batch::Scope;
#[cfg(test)]
use crate::mail::groups::GroupSet;

/// The address of a slot that currently has no primary.
pub(crate) const NO_ADDRESS: ShardId = ShardId::new(u16::MAX);

/// Departed incarnations keep their addresses until there are more than this many, or with more than
/// this many addresses. Everything that was begun with the oldest has ended long before.
const DEPARTED_MAX: usize = 256;
const DEPARTED_ADDRESSES_MAX: usize = 16_384;

/// An immutable routing table. Each cluster change produces a new one.
#[derive(Clone, Debug)]
pub(crate) struct Routes {
    /// The cluster state that it was derived from; `None` on a standalone node.
    pub(crate) cluster: Option<Arc<Cluster>>,
    pub(crate) colocation: Colocation,
    /// Number of local shards.
    shards: u16,
    addresses: Box<[ShardId; SLOT_COUNT]>,
    /// The slots at which the address changes, in ascending order.
    run_starts: Vec<Slot>,
    /// The members, then the departed incarnations from the latest to the earliest.
    peers: Vec<Peer>,
    /// How many of them are members.
    member_count: usize,
    end: ShardId,
    /// The addresses of the local shards.
    local_shards: Vec<ShardId>,
    /// The shards of all live nodes, in an order on which the nodes agree.
    all_shards: Vec<ShardId>,
    /// Every group has had a primary at some point since this node started.
    was_served: bool,
    are_together: bool,
    /// This node is the primary of some slot.
    has_own_slots: bool,
    /// The groups that a simulated cluster creates. The others have no keys and need no primary.
    #[cfg(test)]
    pub(crate) groups: GroupSet,
}

/// Another node.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub(crate) member: Member,
    pub(crate) addresses: ShardRange,
    /// By group: the address of the peer's shard that is a replica or learner of it.
    replica_addresses: Box<[ShardId; GROUP_COUNT]>,
}

impl Routes {
    /// The routes of a standalone node: each shard serves an equal range of slots.
    pub(crate) fn standalone(shards: u16) -> Self {
        let mut addresses = Box::new([ShardId::FIRST; SLOT_COUNT]);
        for (slot, address) in addresses.iter_mut().enumerate() {
            *address = ShardId::from_index(slot * usize::from(shards) / SLOT_COUNT);
        }
        Self {
            cluster: None,
            colocation: Colocation::default(),
            shards,
            run_starts: run_starts(&addresses, 1),
            addresses,
            peers: Vec::new(),
            member_count: 0,
            end: ShardId::new(shards),
            local_shards: ShardId::all(shards.into()).collect(),
            all_shards: ShardId::all(shards.into()).collect(),
            was_served: true,
            are_together: false,
            has_own_slots: true,
            #[cfg(test)]
            groups: GroupSet::ALL,
        }
    }

    /// The routes of a node that has not joined its cluster yet: no slot is served.
    pub(crate) fn unserved(shards: u16) -> Self {
        let mut routes = Self::standalone(shards);
        routes.addresses.fill(NO_ADDRESS);
        routes.run_starts.clear();
        routes.was_served = false;
        routes
    }

    /// The routes of node `me` after the cluster has changed.
    pub(crate) fn next(&self, me: Member, cluster: Arc<Cluster>) -> Self {
        let mut peers = self.peers.clone();
        for node in cluster.nodes.values().map(|node| &node.info) {
            if node.member == me || peers.iter().any(|peer| peer.member == node.member) {
                continue;
            }

            match free_addresses(&peers, ShardId::new(self.shards), node.cores) {
                Some(addresses) => peers.push(Peer {
                    member: node.member,
                    addresses,
                    replica_addresses: Box::new([NO_ADDRESS; GROUP_COUNT]),
                }),
                None => tracing::error!(
                    node = node.name,
                    "this node cannot address more shards: remove nodes"
                ),
            }
        }
        peers.sort_by_key(|peer| !cluster.is_member(peer.member));
        let members = peers.partition_point(|peer| cluster.is_member(peer.member));
        let mut departed_addresses = 0;
        let kept = peers[members..].iter().take(DEPARTED_MAX).take_while(|peer| {
            departed_addresses += peer.addresses.len();
            departed_addresses <= DEPARTED_ADDRESSES_MAX
        });
        peers.truncate(members + kept.count());
        let end = peers.iter().map(|peer| peer.addresses.end).fold(self.end, ShardId::max);
        for Peer { member, addresses, replica_addresses } in &mut peers {
            for (address, group) in replica_addresses.iter_mut().zip(&cluster.groups) {
                *address =
                    group.core(member.node).map_or(NO_ADDRESS, |core| addresses.address_of(core));
            }
        }
        let addresses_of = |member| match peers.iter().find(|peer| peer.member == member) {
            Some(peer) => Some(peer.addresses),
            None => (member == me).then_some(ShardRange::local(self.shards.into())),
        };
        let mut addresses = Box::new([NO_ADDRESS; SLOT_COUNT]);
        for (group, slots) in cluster.groups.iter().zip(addresses.chunks_mut(SLOTS_PER_GROUP)) {
            let Some(primary) = group.configuration.primary else { continue };
            if let (Some(all), Some(core)) = (addresses_of(primary), group.core(primary.node)) {
                slots.fill(all.address_of(core));
            }
        }
        let live = cluster.nodes.values().filter(|node| !node.is_down);
        let all_shards = live
            .filter_map(|node| addresses_of(node.info.member))
            .flat_map(ShardRange::iter)
            .collect();
        let local_shards = self.local_shards.clone();
        let shards = self.shards;
        let run_starts = run_starts(&addresses, SLOTS_PER_GROUP);
        let mut primaries = cluster.groups.iter().map(|group| group.configuration.primary);
        let was_served =
            self.was_served || primaries.all(|it| it.is_some_and(|it| cluster.is_member(it)));
        Self {
            are_together: cluster.is_together(),
            has_own_slots: cluster.is_primary(me),
            colocation: cluster.colocation,
            cluster: Some(cluster),
            shards,
            addresses,
            run_starts,
            peers,
            member_count: members,
            end,
            local_shards,
            all_shards,
            was_served,
            #[cfg(test)]
            groups: self.groups,
        }
    }

    pub(crate) fn has_own_slots(&self) -> bool {
        self.has_own_slots
    }

    /// The slots of a database's keys.
    #[inline]
    pub(crate) fn slots(&self, db: u8) -> Slots {
        self.colocation.slots(db)
    }

    /// The address of the shard that serves a key.
    #[inline]
    pub(crate) fn shard_of_key(&self, db: u8, key: &[u8]) -> ShardId {
        self.shard_of(self.slots(db).of(key))
    }

    /// The address of the shard that serves a slot.
    #[inline]
    pub(crate) fn shard_of(&self, slot: Slot) -> ShardId {
        // If one shard has all slots, reading the first entry avoids a CPU cache miss.
        self.addresses[if self.run_starts.is_empty() { 0 } else { slot.index() }]
    }

    /// The address of each group's primary, in group order; `NO_ADDRESS` if it is down.
    pub(crate) fn primaries(&self) -> impl Iterator<Item = ShardId> {
        let addresses = self.addresses.iter().step_by(SLOTS_PER_GROUP);
        #[cfg(test)]
        let addresses = velodrome_ids::GroupId::all()
            .zip(addresses)
            .filter(|it| self.groups.contains(it.0))
            .map(|it| it.1);
        addresses
            .map(|address| if self.all_shards.contains(address) { *address } else { NO_ADDRESS })
    }

    /// Whether one node has all primaries, or is getting them.
    #[inline]
    pub(crate) fn are_together(&self) -> bool {
        self.are_together
    }

    /// Whether this node belongs to a cluster or is waiting to join one.
    #[inline]
    pub(crate) fn is_clustered(&self) -> bool {
        self.cluster.is_some() || self.shard_of(Slot::FIRST) == NO_ADDRESS
    }

    /// Whether this node has not joined its cluster yet, and so knows neither keys nor users.
    pub(crate) fn awaits_cluster(&self) -> bool {
        self.cluster.is_none() && self.shard_of(Slot::FIRST) == NO_ADDRESS
    }

    /// Whether the keys that this node counts are its share of the cluster's. After a restart they
    /// are not, until the groups have elected their primaries.
    pub(crate) fn knows_keyspace(&self) -> bool {
        self.was_served
    }

    /// Whether this is a standalone node with a single shard.
    pub(crate) fn has_one_shard(&self) -> bool {
        self.cluster.is_none() && self.shards == 1 && self.shard_of(Slot::FIRST) != NO_ADDRESS
    }

    /// Whether the address belongs to a shard of this node.
    #[inline]
    pub(crate) fn is_local(&self, address: ShardId) -> bool {
        address.number() < self.shards
    }

    /// The shards of all live nodes, in the order in which SCAN visits them.
    pub(crate) fn all_shards(&self) -> &[ShardId] {
        &self.all_shards
    }

    /// The addresses of the local shards.
    pub(crate) fn local_shards(&self) -> &[ShardId] {
        &self.local_shards
    }

    /// The shards that a client of shard `own` sees.
    pub(crate) fn within<'a>(&'a self, scope: Scope, own: &'a ShardId) -> &'a [ShardId] {
        match scope {
            Scope::Cluster => &self.all_shards,
            Scope::Node => &self.local_shards,
            Scope::Core => std::slice::from_ref(own),
        }
    }

    /// The shards that serve these slots, in ascending order.
    pub(crate) fn shards_of(&self, slots: &[(Slot, Mode)]) -> SmallVec<ShardId, 8> {
        let mut shards = SmallVec::new();
        for shard in slots.iter().map(|(slot, _)| self.shard_of(*slot)) {
            if let Err(at) = shards.binary_search(&shard) {
                shards.insert(at, shard);
            }
        }
        shards
    }

    /// The first slot after `from` that another shard serves.
    pub(crate) fn end_of_run(&self, from: usize) -> usize {
        let next = self.run_starts.partition_point(|start| start.index() <= from);
        self.run_starts.get(next).map_or(SLOT_COUNT, |start| start.index())
    }

    /// The shards that lose slots under `next`, possibly repeated. `NO_ADDRESS` stands for slots
    /// that get a primary.
    pub(crate) fn shards_losing_slots<'a>(
        &'a self,
        next: &'a Self,
    ) -> impl Iterator<Item = ShardId> {
        let starts = [Slot::FIRST].iter().chain(&self.run_starts).chain(&next.run_starts);
        starts
            .filter(|slot| self.shard_of(**slot) != next.shard_of(**slot))
            .map(|slot| self.shard_of(*slot))
    }

    /// Whether two shards belong to one node.
    pub(crate) fn on_same_node(&self, one: ShardId, other: ShardId) -> bool {
        match (self.is_local(one), self.is_local(other)) {
            (false, false) => self.peer(one).is_some_and(|peer| peer.addresses.contains(other)),
            (one, other) => one == other,
        }
    }

    /// The other members, then recently departed incarnations.
    pub(crate) fn peers(&self) -> &[Peer] {
        &self.peers
    }

    /// The other members, including those that are down.
    pub(crate) fn members(&self) -> &[Peer] {
        &self.peers[..self.member_count]
    }

    /// Whether a peer is a member that is not down.
    pub(crate) fn is_up(&self, peer: &Peer) -> bool {
        self.all_shards.contains(&peer.addresses.start)
    }

    /// The peer that owns this address.
    pub(crate) fn peer(&self, address: ShardId) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.addresses.contains(address))
    }

    #[inline]
    pub(crate) fn peer_of(&self, member: Member) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.member == member)
    }

    /// The address of the shard on `member` that is a replica or learner of `log`.
    pub(crate) fn replica_address(&self, log: LogId, member: Member) -> Option<ShardId> {
        let peer = self.peer_of(member)?;
        // The shared log goes to the first shard.
        let address = peer.replica_addresses.get(log.index());
        Some(address.map_or(peer.addresses.start, |it| *it))
            .filter(|address| *address != NO_ADDRESS)
    }

    /// One more than the highest shard address that has been in use.
    pub(crate) fn end(&self) -> ShardId {
        self.end
    }
}

/// The slots at which the address changes, which it does only at multiples of `step`.
fn run_starts(addresses: &[ShardId; SLOT_COUNT], step: usize) -> Vec<Slot> {
    let slots = (step..SLOT_COUNT).step_by(step);
    slots.filter(|slot| addresses[slot - 1] != addresses[*slot]).map(Slot::from_index).collect()
}

/// The lowest `count` adjacent addresses from `first` on that no peer has.
fn free_addresses(peers: &[Peer], mut first: ShardId, count: u16) -> Option<ShardRange> {
    let mut taken: Vec<ShardRange> = peers.iter().map(|peer| peer.addresses).collect();
    taken.sort_unstable_by_key(|range| range.start);
    for range in taken {
        if range.start.number() - first.number() >= count {
            break;
        }
        first = range.end;
    }
    let end = ShardId::new(first.number().checked_add(count)?);
    (end < NO_ADDRESS).then_some(ShardRange::new(first, end))
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Routes {
        /// A clone in which these slots have other addresses.
        pub(crate) fn with_slots(&self, slots: impl Iterator<Item = (Slot, ShardId)>) -> Self {
            let mut next = self.clone();
            slots.for_each(|(slot, address)| next.addresses[slot.index()] = address);
            next.run_starts = run_starts(&next.addresses, 1);
            next
        }
    }

    #[test]
    fn a_moved_slot_is_noticed_anywhere_in_a_run() {
        let routes = Routes::standalone(2);
        assert_eq!(routes.shards_losing_slots(&routes).next(), None);
        for slot in [0, 1, 8_191, 8_192, 9_000, 16_383].map(Slot::new) {
            let from = routes.shard_of(slot);
            let to = ShardId::new(1 - from.number());
            let next = routes.with_slots([(slot, to)].into_iter());
            let [mut there, mut back] = [(&routes, &next), (&next, &routes)]
                .map(|(old, new)| old.shards_losing_slots(new).collect::<Vec<_>>());
            there.dedup();
            back.dedup();
            assert_eq!((there, back), (vec![from], vec![to]), "slot {slot}");
        }
    }

    #[test]
    fn addresses_are_reused_long_after_a_restart() {
        use velodrome_ring::cluster::{Change, Layout, NodeInfo};
        let member = |node, incarnation| Member { node: velodrome_ring::NodeId(node), incarnation };
        let mut cluster = Cluster::new(Layout { copies: 1, virtual_nodes: 1 });
        let mut routes = Routes::unserved(64);
        let mut last_used = std::collections::BTreeMap::new();
        for restart in 1..1_200 {
            let peer = member(2, restart);
            cluster.apply(Change::Join(NodeInfo {
                member: peer,
                cores: 64,
                ..NodeInfo::default()
            }));
            routes = routes.next(member(1, 1), Arc::new(cluster.clone()));
            assert_eq!(routes.peers()[0].member, peer);
            let before = last_used.insert(routes.peers()[0].addresses.start, restart);
            assert!(before.is_none_or(|before| restart - before > DEPARTED_MAX as u64));
        }
        assert!(routes.end().index() <= 64 * (DEPARTED_MAX + 3));
    }
}
