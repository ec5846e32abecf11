//! A shard's replication state: its replicas, read leases and pending replication work.

use hashbrown::HashMap;
use smallvec::SmallVec;
use velodrome_collections::Builder;
use velodrome_ring::cluster::GROUP_COUNT;
use velodrome_ring::replication::{Action, Leases, Member, Outcome, Replica, Standing};

use crate::cluster::held_back::HeldBack;
use crate::cluster::shortages::Shortages;
use crate::durability::standings::Standings;
use crate::limits::{GATHERED_CHANGES_MIN, GATHERED_TURNS_MAX};
use crate::mail::copies::Change;

/// The groups that one request touches.
pub(crate) type Groups = SmallVec<[u16; 8]>;

/// Why a command cannot run on this shard now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// The key will be served again shortly, here or elsewhere: retry internally.
    Later,
    /// Reply to the client with this error.
    Because(&'static str),
}

/// The replication state of all groups on this shard.
#[derive(Debug, Default)]
pub(crate) struct Copies {
    pub(crate) me: Option<Member>,
    /// By group; empty on a standalone node.
    pub(crate) replicas: Vec<Option<Replica<Change>>>,
    /// Leases that this shard has granted and received.
    pub(crate) leases: Leases,
    /// The shards that replicate groups of which this shard is the primary.
    pub(crate) lessors: Vec<u16>,
    pub(crate) reads: Reads,
    /// Changes of transactions that are still open.
    pub(crate) held_back: HeldBack,
    pub(crate) shortages: Shortages,
    /// Collections whose slices are still arriving, by sender and transfer number.
    pub(crate) arriving: HashMap<(u16, u64), Builder>,
    /// Scratch buffer: empty between uses, kept for its capacity.
    pub(crate) actions: Vec<Action<Change>>,
    /// Groups with messages to send or requests to complete.
    pub(crate) changed: GroupSet,
    /// For how many turns the changes in `changed` have been coalesced.
    gathered_turns: u32,
    effects_before: u64,
    /// Outcomes that groups have reported for deferred replies, by reply id.
    pub(crate) decided: Vec<(u64, Outcome)>,
    /// Groups that were recently active and must be polled at every heartbeat.
    pub(crate) busy: GroupSet,
    /// Idle groups are polled round-robin; this one is next.
    pub(crate) next_quiet: u16,
    pub(crate) quiet_ms: u64,
    /// The live peers, and when each was last seen.
    pub(crate) alive: Vec<(Member, u64)>,
    /// Groups whose replication position is not in the append-only log yet.
    pub(crate) restated: GroupSet,
    /// Replication positions recovered from disk, kept until this node has joined its cluster.
    pub(crate) returned: Standings,
    /// When this shard last became primary of a group.
    pub(crate) took_over_ms: u64,
    /// Groups whose replicas have not yet joined this shard's new epoch. Their writes wait.
    pub(crate) taken_over: Vec<u16>,
    pub(crate) beat_ms: u64,
    /// Changes replicated since startup.
    pub(crate) effects: u64,
}

/// By group: until when reads may be served without contacting replicas. Unlimited on a standalone
/// node.
#[derive(Debug)]
pub(crate) struct Reads {
    /// No other replica can become primary before this time.
    pub(crate) leased_until_ms: Box<[u64; GROUP_COUNT]>,
    /// The same, but 0 while a quorum has not acknowledged all changes.
    pub(crate) settled_until_ms: Box<[u64; GROUP_COUNT]>,
    /// Leases have changed since these deadlines were computed.
    pub(crate) are_outdated: bool,
    /// A group can serve reads again, so waiting requests should be retried.
    pub(crate) have_begun: bool,
}

impl Default for Reads {
    fn default() -> Self {
        let forever = || Box::new([u64::MAX; GROUP_COUNT]);
        Self {
            leased_until_ms: forever(),
            settled_until_ms: forever(),
            are_outdated: false,
            have_begun: false,
        }
    }
}

impl Reads {
    /// Revokes all leases when this node joins a cluster.
    pub(crate) fn forbid(&mut self) {
        self.leased_until_ms.fill(0);
        self.settled_until_ms.fill(0);
    }
}

/// A bitset of groups.
#[derive(Debug, Default)]
pub(crate) struct GroupSet([u64; GROUP_COUNT / 64]);

impl GroupSet {
    pub(crate) fn add(&mut self, group: u16) {
        self.0[usize::from(group / 64)] |= 1 << (group % 64);
    }

    /// Removes and returns the lowest group. Ascending order walks memory sequentially, which suits
    /// the hardware prefetcher.
    pub(crate) fn take(&mut self) -> Option<u16> {
        let at = self.0.iter().position(|word| *word != 0)?;
        let bit = self.0[at].trailing_zeros();
        self.0[at] &= self.0[at] - 1;
        Some((at * 64) as u16 + bit as u16)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    fn is_empty(&self) -> bool {
        self.0.iter().all(|word| *word == 0)
    }

    pub(crate) fn has(&self, group: usize) -> bool {
        self.0[group / 64] & 1 << (group % 64) != 0
    }
}

impl Copies {
    /// Whether this shard's data may be replicated to other nodes.
    #[inline]
    pub(crate) fn are_kept(&self) -> bool {
        !self.replicas.is_empty()
    }

    pub(crate) fn begin_turn(&mut self) {
        self.gathered_turns = if self.changed.is_empty() { 0 } else { self.gathered_turns + 1 };
        self.effects_before = self.effects;
    }

    /// Whether to delay this turn's changes and send them with those of the next. Under heavy write
    /// load the next turn follows immediately, and a message costs about the same for several
    /// changes as for one.
    pub(crate) fn gathers(&self) -> bool {
        self.effects - self.effects_before >= GATHERED_CHANGES_MIN
            && self.gathered_turns < GATHERED_TURNS_MAX
    }

    /// Whether there are messages to send or replies to release.
    pub(crate) fn has_work(&self) -> bool {
        self.are_kept() && !(self.changed.is_empty() && self.decided.is_empty())
    }

    /// The replica of a group, for deferring a reply on it. Marks the group as changed.
    #[inline]
    pub(crate) fn asked(&mut self, group: u16) -> Option<&mut Replica<Change>> {
        let replica = self.replicas.get_mut(usize::from(group))?.as_mut()?;
        self.changed.add(group);
        Some(replica)
    }

    /// The replication lag in changes: the sum over all groups of the slowest replica's lag.
    pub(crate) fn unconfirmed(&self) -> u64 {
        let busy = self.replicas.iter().enumerate().filter(|(group, _)| self.busy.has(*group));
        let replicas = busy.filter_map(|(_, replica)| replica.as_ref());
        replicas.filter_map(|it| it.lags().filter_map(|(_, lag)| lag).max()).sum()
    }

    /// The lowest number of in-sync replicas, excluding the primary, among the groups that this
    /// shard is the primary of.
    pub(crate) fn in_step(&self) -> usize {
        let primaries = self.replicas.iter().flatten().filter(|replica| replica.is_primary());
        primaries.map(|replica| replica.copies_in_step()).min().unwrap_or(0)
    }

    /// The groups that this shard is the primary of, ascending, with their epochs.
    pub(crate) fn primary_epochs(&self) -> impl Iterator<Item = (u16, u32)> {
        (0..).zip(&self.replicas).filter_map(|(group, replica)| {
            let primary = replica.as_ref().filter(|replica| replica.is_primary())?;
            Some((group, primary.position().epoch()))
        })
    }

    /// The replication position of a group.
    pub(crate) fn standing(&self, group: u16) -> Standing {
        let replica = self.replicas.get(usize::from(group)).and_then(Option::as_ref);
        replica.map_or(Standing::default(), |replica| replica.standing())
    }

    /// Schedules the replication positions of all groups to be written to the append-only log.
    pub(crate) fn restate(&mut self) {
        let held: Vec<u16> = self.held().collect();
        held.into_iter().for_each(|group| self.restated.add(group));
    }

    /// The groups that have a replica on this shard.
    pub(crate) fn held(&self) -> impl Iterator<Item = u16> + '_ {
        (0..).zip(&self.replicas).filter(|(_, replica)| replica.is_some()).map(|(group, _)| group)
    }

    /// Whether this shard's replica of a group is fully synchronised in `epoch`.
    #[cfg(test)]
    pub(crate) fn is_complete(&self, group: u16, epoch: u32) -> bool {
        let replica = self.replicas.get(usize::from(group)).and_then(Option::as_ref);
        replica.is_some_and(|replica| replica.position().epoch() == epoch)
    }

    /// Records that the latest changes of these groups are still being transmitted to `to`, which
    /// postpones retransmission.
    pub(crate) fn are_sent(&mut self, now_ms: u64, to: Member, groups: impl Iterator<Item = u16>) {
        for group in groups {
            if let Some(Some(replica)) = self.replicas.get_mut(usize::from(group)) {
                replica.is_sending(now_ms, to);
            }
        }
    }
}
