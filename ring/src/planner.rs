//! Plans the Raft leader's next cluster changes, so that every group gets a live primary, then a
//! full replica set, and finally the nodes that the placement assigns to it.
//!
//! For each group, the first step that applies is taken:
//!
//! 1. A group without replicas gets its initial ones (`Appoint`).
//! 2. An unreachable primary is deposed (`Seal`); the replicas report their positions and one is
//!    promoted. So is a sick one, if a quorum is in sync without it (`crate::vitals`).
//! 3. Logs merge once all groups are in place, and split before any moves (`Regroup`).
//! 4. The primary moves to the placement's target, or off a node that is handing over (`Move`).
//! 5. A missing replica is added as a learner, replacing a lost or surplus one (`Learn`).
//! 6. A surplus replica is removed, unless the others would lack a live majority without it.
//!
//! **Silence is not death.** A node that is down may be serving behind a partition, or rebooting with
//! its disk. A group that has lost its majority therefore waits until a majority of its replicas is
//! back with all writes that they acknowledged, or until every missing one has returned empty or is forgotten. Only
//! `Cluster::allows_unclean_failover` lets it go on without a silent replica.
//!
//! Every proposal names the revision that it was planned for, so duplicates are harmless.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use velodrome_ids::GroupId;

use crate::cluster::{Change, Cluster};
use crate::logs::FIRST_GROUP;
use crate::node::NodeId;
use crate::replication::{Configuration, Learner, Member, Proposal, SEAL_MS_MAX, Version};
use crate::vitals::{ClusterVitals, SyncState};

/// Maximum concurrent group synchronisations to or from one node.
pub const LEARNERS_MAX: usize = 32;
/// Maximum concurrent primary moves away from one node, unless it hands over all its primaries.
pub const MOVES_MAX: usize = 16;
/// How long a sealed group waits for the designated primary's report before another replica is
/// promoted.
pub const SEALED_MS_MAX: u64 = 500;
/// Initial replicas are appointed after this time even if an expected node has not joined.
pub const JOIN_MS_MAX: u64 = 10_000;
/// A node that handed over its primaries is a candidate again once it has run healthy for this long.
pub const YIELD_MS_MAX: u64 = 60_000;
/// How long a node may be down before its replicas are rebuilt on other nodes.
pub const REPLACE_AFTER_MS: u64 = 30_000;
/// Where unclean failovers are allowed, a node stops serving after this long without contact with
/// enough Raft voters.
pub const CONTACT_MS_MAX: u64 = 10_000;
// It must have stopped before it is replaced, although two clocks may differ in rate by 10 %.
const _: () = assert!(REPLACE_AFTER_MS > CONTACT_MS_MAX + CONTACT_MS_MAX / 9);

/// After a node has been down for this long, its groups are spread evenly over their other replicas.
/// A failover picks the most advanced replica, which tends to be the same node for all of them.
const SPREAD_AFTER_MS: u64 = 5_000;
/// Adjacent groups that are spread to the same node, which keeps slot ranges long.
const SPREAD_GROUPS: usize = 4;
/// The delay after a failed merge, which has paused writes. It doubles up to this many times.
const MERGE_AGAIN_MS: u64 = 5_000;
const MERGE_DOUBLINGS_MAX: u32 = 7;

/// Plans cluster changes. Its only state is timers, so a new leader can start with a fresh one.
#[derive(Debug, Default)]
pub struct Planner {
    nodes_expected: usize,
    replace_after_ms: u64,
    started_ms: Option<u64>,
    down_since_ms: BTreeMap<Member, u64>,
    yields_since_ms: BTreeMap<Member, u64>,
    /// By group: the revision in which it waits for the designated primary's report, and since
    /// when.
    sealed_since_ms: BTreeMap<GroupId, (u64, u64)>,
    /// The attempts to merge logs so far, and the earliest time for the next.
    merges: (u32, u64),
    vitals: Arc<ClusterVitals>,
}

/// The changes to propose, in order.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The changes.
    pub changes: Vec<Change>,
    /// Groups with an unclean failover: too many of their replicas have returned empty, were forgotten
    /// or were given up. The changes assign them to the remaining replicas, and writes may be lost.
    pub lost: Vec<GroupId>,
}

/// How far the groups are from the target placement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Groups whose replicas or primary differ from the target, including all those counted below.
    pub misplaced: usize,
    /// Groups that have a learner.
    pub learning: usize,
    /// Groups whose primary is about to move.
    pub moving: usize,
    /// Groups without a primary at the moment.
    pub sealed: usize,
}

impl Planner {
    /// Initial replicas are appointed once `nodes_expected` nodes have joined. The replicas of a
    /// node that is down are replaced after `replace_after_ms`.
    #[must_use]
    pub fn new(nodes_expected: usize, replace_after_ms: u64) -> Planner {
        Planner { nodes_expected, replace_after_ms, ..Planner::default() }
    }

    /// Takes the members' latest vitals.
    pub fn observe(&mut self, vitals: Arc<ClusterVitals>) {
        self.vitals = vitals;
    }

    /// The changes to propose now. Call again after each committed change, and about every 100 ms.
    pub fn plan(&mut self, now_ms: u64, cluster: &Cluster) -> Plan {
        self.plan_groups(now_ms, cluster, GroupId::all())
    }

    /// Like [`Planner::plan`], but leaves all other groups as they are. For simulations.
    pub fn plan_groups(
        &mut self,
        now_ms: u64,
        cluster: &Cluster,
        groups: impl Iterator<Item = GroupId>,
    ) -> Plan {
        let mut plan = Plan::default();
        if cluster.id == 0 {
            return plan;
        }
        let started_ms = *self.started_ms.get_or_insert(now_ms);
        let is_complete =
            cluster.nodes.len() >= self.nodes_expected || now_ms >= started_ms + JOIN_MS_MAX;
        self.plan_nodes(now_ms, cluster, &mut plan.changes);
        plan.changes.extend(self.keep_sole_primary(cluster));
        let mut proposals = Vec::new();
        let mut limiter = MigrationLimiter::new(cluster);
        let regroups = self.regroups(now_ms, cluster);
        let is_shared = cluster.shares_log() != (cluster.is_new() && cluster.needs_regrouping());
        for group in groups.filter(|_| !is_shared).chain(is_shared.then_some(FIRST_GROUP)) {
            let view = GroupView::new(cluster, group);
            let proposal = match view.configuration.primary {
                _ if view.configuration.copies.is_empty() => {
                    view.initial_proposal().filter(|_| is_complete)
                }
                None => self.elect(now_ms, &view, &mut plan.lost),
                Some(primary) if view.must_depose(primary, &self.vitals) => {
                    Some(view.deposal(primary))
                }
                // A regrouping needs a quorum, and would cancel the learner that restores one.
                Some(_) if regroups && view.cluster.has_live_majority(view.configuration) => {
                    view.regrouping()
                }
                Some(primary) => {
                    let desired =
                        view.desired_primary(primary, self.spreads(now_ms, &view), &self.vitals);
                    view.next_proposal(primary, desired, &mut limiter)
                }
            };
            proposals.extend(proposal.map(|proposal| (group, proposal)));
        }
        if !proposals.is_empty() {
            plan.changes.push(Change::Groups(proposals));
        }
        if is_shared && !plan.lost.is_empty() {
            plan.lost = GroupId::all().collect();
        }
        plan
    }

    /// Whether a regrouping begins or goes on. A merge ends as soon as one group has given it up.
    fn regroups(&mut self, now_ms: u64, cluster: &Cluster) -> bool {
        if !cluster.needs_regrouping() || cluster.shares_log() {
            self.merges = (0, 0);
            return cluster.needs_regrouping();
        }
        if cluster.nodes.values().any(|it| it.is_down && !it.is_replaced || it.is_yielding) {
            return false;
        }
        let (attempts, from_ms) = self.merges;
        let begins = now_ms >= from_ms && Progress::of(cluster) == Progress::default();
        if begins {
            let delay_ms = MERGE_AGAIN_MS << attempts.min(MERGE_DOUBLINGS_MAX);
            self.merges = (attempts + 1, now_ms + delay_ms);
        }
        begins || cluster.groups.iter().all(|it| it.configuration.regrouping_primary().is_some())
    }

    /// Whether primaries are spread, and a group's target primary will be away for long.
    fn spreads(&self, now_ms: u64, view: &GroupView) -> bool {
        view.targets.first().filter(|_| !view.cluster.is_together()).is_some_and(|target| {
            view.is_lost(*target)
                || self
                    .down_since_ms
                    .get(target)
                    .is_some_and(|since_ms| now_ms >= since_ms + SPREAD_AFTER_MS)
        })
    }

    /// Plans the per-node changes: replaces nodes that have been down too long, makes sick ones yield,
    /// ends expired handovers, and removes decommissioned nodes that have no replicas left.
    fn plan_nodes(&mut self, now_ms: u64, cluster: &Cluster, changes: &mut Vec<Change>) {
        let states = || cluster.nodes.values();
        let down = states().filter(|state| state.is_down && !state.is_replaced);
        let down = down.map(|state| state.info.member);
        let overdue = overdue_members(&mut self.down_since_ms, now_ms, self.replace_after_ms, down);
        changes.extend(overdue.map(Change::Replace));
        let candidates = states().filter(|state| !state.is_yielding).map(|state| state.info.member);
        for member in candidates.filter(|member| self.vitals.is_sick(*member)) {
            let groups = cluster.groups.iter().map(|group| &group.configuration);
            let mut led = groups.filter(|it| it.primary == Some(member)).peekable();
            if led.peek().is_none() || led.any(|it| self.vitals.can_spare(cluster, it, member)) {
                changes.push(Change::Yield { member, is_yielding: true });
            }
        }
        let yielding = states().filter(|state| state.is_yielding && !state.is_down);
        let yielding =
            yielding.map(|state| state.info.member).filter(|it| !self.vitals.is_sick(*it));
        let overdue = overdue_members(&mut self.yields_since_ms, now_ms, YIELD_MS_MAX, yielding);
        changes.extend(overdue.map(|member| Change::Yield { member, is_yielding: false }));
        // No node remains that could take over their replicas.
        if states().all(|state| state.is_leaving) {
            return changes.extend(cluster.nodes.keys().copied().map(Change::Stay));
        }
        for state in states().filter(|state| state.is_leaving) {
            let node = state.info.member.node;
            let uses = |configuration: &Configuration| {
                configuration.copies.iter().any(|replica| replica.node == node)
                    || configuration.learner.is_some_and(|learner| learner.member.node == node)
            };
            if !cluster.groups.iter().any(|group| uses(&group.configuration)) {
                changes.push(Change::Forget(node));
            }
        }
    }

    /// Makes the actual sole primary the target, if the target lags. Clients are sent to the target.
    fn keep_sole_primary(&self, cluster: &Cluster) -> Option<Change> {
        let (target, actual) =
            (cluster.sole_primary()?.member, cluster.first_configuration().primary?);
        let stays = target != actual
            && cluster.shares_log()
            && cluster.may_be_primary(actual)
            && cluster.placement.members().contains(&actual.node)
            && self.vitals.state_of(cluster, target.node) == SyncState::Lagging;
        stays.then(|| Change::Lead(GroupId::all().map(|it| (it, actual.node)).collect()))
    }

    /// Unblocks the election of a group that has no primary, when its replicas' position reports
    /// cannot decide it. Adds the group to `lost` if acknowledged writes may be lost.
    fn elect(
        &mut self,
        now_ms: u64,
        view: &GroupView,
        lost: &mut Vec<GroupId>,
    ) -> Option<Proposal> {
        let &GroupView { group, configuration, .. } = view;
        let Configuration { revision, copies: ref replicas, wanted: designated, .. } =
            *configuration;
        let surviving: Vec<Member> =
            replicas.iter().copied().filter(|&replica| !view.is_lost(replica)).collect();
        if surviving.len() >= configuration.reports_needed() {
            let regrouping = configuration.regrouping_primary();
            let designated = regrouping.or(designated)?;
            // A split has no alternative, so it waits longer for a report that is missing.
            let is_patient = regrouping.is_some()
                && view.cluster.shares_log()
                && replicas
                    .iter()
                    .any(|it| view.is_up(*it) && configuration.reported(*it).is_none());
            let limit_ms = if is_patient { SEAL_MS_MAX } else { SEALED_MS_MAX };
            let since = self.sealed_since_ms.entry(group).or_insert((revision, now_ms));
            if since.0 != revision {
                *since = (revision, now_ms);
            }
            let is_late = !view.is_up(designated) || now_ms >= since.1 + limit_ms;
            return is_late.then_some(Proposal::Seal { revision });
        }
        let recovered = view.recovered()?;
        let is_complete = match replicas.iter().any(|it| view.is_silent(*it)) {
            true => view.is_conclusive(&recovered),
            false => recovered.len() >= configuration.reports_needed(),
        };
        let replicas = match recovered.is_empty() {
            true => Some(view.live_targets()).filter(|it| !it.is_empty())?,
            false => view.replica_set_of(&recovered),
        };
        if !is_complete {
            lost.push(group);
        }
        Some(Proposal::Appoint { revision, copies: replicas })
    }
}

/// Updates `known` to exactly `members`, and returns those that have been in it for `limit_ms` or longer.
fn overdue_members(
    known: &mut BTreeMap<Member, u64>,
    now_ms: u64,
    limit_ms: u64,
    members: impl Iterator<Item = Member>,
) -> impl Iterator<Item = Member> {
    *known = members.map(|member| (member, *known.get(&member).unwrap_or(&now_ms))).collect();
    known.iter().filter(move |(_, since_ms)| now_ms - **since_ms >= limit_ms).map(|(it, _)| *it)
}

/// A replica whose data is still there after too many have restarted or were lost.
struct Recovered {
    position: Version,
    /// The incarnation that has the data now, and the one in the replica set.
    current: Member,
    former: Member,
}

/// The current and target state of one group.
struct GroupView<'a> {
    cluster: &'a Cluster,
    group: GroupId,
    configuration: &'a Configuration,
    /// The target replicas, with the target primary first.
    targets: Vec<Member>,
}

impl<'a> GroupView<'a> {
    fn new(cluster: &'a Cluster, group: GroupId) -> GroupView<'a> {
        let configuration = &cluster.groups[group.index()].configuration;
        let owners = cluster.placement.owners(group).iter();
        let targets =
            owners.filter_map(|node| Some(cluster.nodes.get(node)?.info.member)).collect();
        GroupView { cluster, group, configuration, targets }
    }

    fn is_up(&self, member: Member) -> bool {
        self.cluster.is_live(member)
    }

    /// Whether this replica's node has restarted, left or exceeded the replacement timeout.
    fn is_lost(&self, member: Member) -> bool {
        !self.cluster.is_member(member) || self.cluster.nodes[&member.node].is_replaced
    }

    /// Whether the group may go on without this node, whatever data it has.
    fn is_given_up(&self, node: NodeId) -> bool {
        self.cluster.nodes[&node].is_replaced && self.cluster.allows_unclean_failover(node)
    }

    /// For the last resort, which also follows a full cluster restart: the replicas that have data,
    /// most advanced first. `None` while the group must wait for another.
    fn recovered(&self) -> Option<Vec<Recovered>> {
        let (mut all, mut has_silent) = (Vec::new(), false);
        for &former in &self.configuration.copies {
            let Some(current) = self.cluster.heir(former) else { continue };
            // Until then even a majority waits, because it may lack writes at level `One`.
            if self.cluster.nodes[&current.node].is_replaced {
                has_silent |= !self.is_given_up(current.node);
                continue;
            }
            let position = self.configuration.reported(current).filter(|_| self.is_up(current))?;
            all.extend((position > Version::default()).then_some(Recovered {
                position,
                current,
                former,
            }));
        }
        let is_target = |it: &Recovered| self.targets.first() == Some(&it.current);
        all.sort_unstable_by_key(|it| Reverse((it.position, is_target(it), it.current, it.former)));
        // Two replicas may be earlier incarnations of the same node.
        all.dedup_by_key(|it| it.current);
        (!has_silent || self.is_conclusive(&all)).then_some(all)
    }

    /// Whether a replica's data may still exist, on a node that has been down for long.
    fn is_silent(&self, replica: Member) -> bool {
        self.cluster.heir(replica).is_some_and(|it| self.cluster.nodes[&it.node].is_replaced)
    }

    /// Whether one of these has every acknowledged write, whatever the other replicas have.
    fn is_conclusive(&self, recovered: &[Recovered]) -> bool {
        let is_whole = |it: &&Recovered| self.cluster.has_all_writes(it.current, it.former);
        recovered.iter().filter(is_whole).count() >= self.configuration.reports_needed()
    }

    /// A disk may have lost acknowledged writes, so the replicas that lag should be enough to complete
    /// a quorum, but too few to hold an election. Further ones stay in the set as their former
    /// incarnations, and return as learners. That takes a set of odd size, which a lost replica fills up.
    fn replica_set_of(&self, recovered: &[Recovered]) -> Vec<Member> {
        let lags = |it: &Recovered| it.position < recovered[0].position;
        let mut lagging = recovered.iter().filter(|it| lags(it) && it.current == it.former).count();
        let replicas = recovered.iter().map(|it| {
            lagging += usize::from(lags(it) && it.current != it.former);
            if lags(it) && lagging > recovered.len() / 2 { it.former } else { it.current }
        });
        let needs_filler = recovered.len().is_multiple_of(2) && recovered.iter().any(lags);
        let mut lost = self.configuration.copies.iter().copied().filter(|it| self.is_lost(*it));
        let filler = lost.find(|lost| recovered.iter().all(|it| it.current.node != lost.node));
        replicas.chain(filler.filter(|_| needs_filler)).collect()
    }

    fn live_targets(&self) -> Vec<Member> {
        self.targets.iter().copied().filter(|&target| self.is_up(target)).collect()
    }

    /// Assigns a new group its first replica set: the target nodes that are up.
    fn initial_proposal(&self) -> Option<Proposal> {
        let (revision, replicas) = (self.configuration.revision, self.live_targets());
        (!replicas.is_empty()).then_some(Proposal::Appoint { revision, copies: replicas })
    }

    /// Whether the primary is down, is sick and can be spared, or has permanently lost its quorum. A
    /// primary whose replicas are only silent stays: it has every write, and learners restore its quorum.
    fn must_depose(&self, primary: Member, vitals: &ClusterVitals) -> bool {
        let may_return = |it: &&Member| self.cluster.is_member(**it) && !self.is_given_up(it.node);
        let surviving = self.configuration.copies.iter().filter(may_return).count();
        !self.is_up(primary)
            || surviving < self.configuration.reports_needed()
            || vitals.is_sick(primary)
                && vitals.can_spare(self.cluster, self.configuration, primary)
    }

    /// Cancels a pending handover first. Otherwise replicas would mistake the seal for one that the
    /// primary proposed, and would not wait for its lease to expire.
    fn deposal(&self, primary: Member) -> Proposal {
        let revision = self.configuration.revision;
        match self.configuration.wanted {
            Some(_) => Proposal::Move { revision, to: primary },
            None => Proposal::Seal { revision },
        }
    }

    fn regrouping(&self) -> Option<Proposal> {
        let revision = self.configuration.revision;
        self.configuration.regrouping_primary().is_none().then_some(Proposal::Regroup { revision })
    }

    /// The next reconfiguration of a group whose primary is up: a handover, or a change to its
    /// replica set.
    fn next_proposal(
        &self,
        primary: Member,
        desired_primary: Member,
        limiter: &mut MigrationLimiter,
    ) -> Option<Proposal> {
        let Configuration { revision, wanted: designated, learner, .. } = *self.configuration;
        let yields = !self.cluster.may_be_primary(primary);
        // A move would restart the learner's synchronisation, so it waits for the learner.
        if desired_primary != primary
            && designated != Some(desired_primary)
            && (yields || learner.is_none())
        {
            let moves_all = yields || self.cluster.is_together();
            let admitted = moves_all || designated.is_some() || limiter.admit_move(primary.node);
            return admitted.then_some(Proposal::Move { revision, to: desired_primary });
        }
        if designated.is_some() {
            return (desired_primary == primary)
                .then_some(Proposal::Move { revision, to: primary });
        }
        let next = self.learner(primary);
        if learner == next || learner.is_some_and(|learner| self.is_useful(learner)) {
            return None;
        }
        // Naming the primary as learner is a no-op that cancels the current learner.
        let learner = next.unwrap_or(Learner { member: primary, replaces: None });
        let needs_sync = !self.configuration.copies.contains(&learner.member);
        let admitted = !needs_sync || limiter.admit_learner(primary.node, learner.member.node);
        admitted.then_some(Proposal::Learn { revision, learner })
    }

    /// The replica that should be primary now. With `spreads`, the current one has no precedence.
    fn desired_primary(&self, primary: Member, spreads: bool, vitals: &ClusterVitals) -> Member {
        let eligible = |&replica: &Member| {
            self.configuration.copies.contains(&replica)
                && self.cluster.may_be_primary(replica)
                && (replica == primary
                    || vitals.is_in_sync(self.cluster, self.configuration, replica))
        };
        let first = self.targets.first().copied().filter(eligible);
        let current = Some(primary).filter(|it| eligible(it) && !spreads);
        let target = || {
            let targets = self.targets.iter().copied().filter(eligible);
            let at = (self.group.index() / SPREAD_GROUPS).checked_rem(targets.clone().count())?;
            targets.clone().nth(at)
        };
        let any_replica = || self.configuration.copies.iter().copied().find(eligible);
        first.or(current).or_else(target).or_else(any_replica).unwrap_or(primary)
    }

    /// The next change to the replica set: a missing replica to add as a learner, or a surplus one
    /// to remove.
    fn learner(&self, primary: Member) -> Option<Learner> {
        let replicas = &self.configuration.copies;
        let is_replica = |target: &Member| replicas.contains(target);
        let surplus = || {
            let surplus = |replica: &Member| *replica != primary && !self.targets.contains(replica);
            replicas.iter().copied().filter(surplus)
        };
        let lost = surplus().find(|&replica| self.is_lost(replica));
        let missing = self.targets.iter().copied().find(|&to| !is_replica(&to) && self.is_up(to));
        if let Some(member) = missing {
            let is_full = replicas.len() >= self.targets.len();
            let replaces = lost.or_else(|| surplus().next().filter(|_| is_full));
            return Some(Learner { member, replaces });
        }
        let is_complete = !self.targets.is_empty() && self.targets.iter().all(is_replica);
        let leaver = lost.or_else(|| surplus().next()).filter(|_| is_complete)?;
        self.can_remove(leaver).then_some(Learner { member: primary, replaces: Some(leaver) })
    }

    /// Whether the group can do without a replica that nothing replaces.
    fn can_remove(&self, leaver: Member) -> bool {
        let others = || self.configuration.copies.iter().filter(|it| **it != leaver);
        !self.is_up(leaver) || others().filter(|it| self.is_up(**it)).count() > others().count() / 2
    }

    /// Whether the current learner still moves the group towards its target.
    fn is_useful(&self, learner: Learner) -> bool {
        let Learner { member, replaces } = learner;
        let only_removes = self.configuration.copies.contains(&member);
        // With a lost replica in it, the next replica set may have no majority either.
        let is_lost = |replica: &Member| self.is_lost(*replica) && !self.targets.contains(replica);
        self.is_up(member)
            && (replaces.iter().any(is_lost) || !self.configuration.copies.iter().any(is_lost))
            && replaces.is_none_or(|replica| !only_removes || self.can_remove(replica))
            && self.targets.contains(&member)
            && replaces.is_none_or(|replica| !self.targets.contains(&replica))
            && self.configuration.next_copies().is_some()
    }
}

/// Limits concurrent migrations per node, so that clients barely notice them.
struct MigrationLimiter {
    learners: BTreeMap<NodeId, usize>,
    moves: BTreeMap<NodeId, usize>,
}

impl MigrationLimiter {
    fn new(cluster: &Cluster) -> MigrationLimiter {
        let mut limiter = MigrationLimiter { learners: BTreeMap::new(), moves: BTreeMap::new() };
        for group in cluster.groups.iter().filter(|_| !cluster.shares_log()) {
            let Some(primary) = group.configuration.primary else { continue };
            // A learner whose node has restarted no longer synchronises, and must not use up the
            // limit of its next incarnation.
            if let Some(member) =
                group.configuration.new_member().filter(|it| cluster.is_member(*it))
            {
                *limiter.learners.entry(member.node).or_default() += 1;
                *limiter.learners.entry(primary.node).or_default() += 1;
            }
            if group.configuration.wanted.is_some() {
                *limiter.moves.entry(primary.node).or_default() += 1;
            }
        }
        limiter
    }

    /// Reserves capacity on both nodes for one full synchronisation. Returns false if either is at
    /// `LEARNERS_MAX`.
    fn admit_learner(&mut self, from: NodeId, to: NodeId) -> bool {
        let busy = |node| self.learners.get(&node).is_some_and(|&count| count >= LEARNERS_MAX);
        if busy(from) || busy(to) {
            return false;
        }
        for node in [from, to] {
            *self.learners.entry(node).or_default() += 1;
        }
        true
    }

    /// Counts one primary handover away from `from`. Returns false beyond `MOVES_MAX`.
    fn admit_move(&mut self, from: NodeId) -> bool {
        let count = self.moves.entry(from).or_default();
        *count += 1;
        *count <= MOVES_MAX
    }
}

/// Whether a node is a member, all groups are served, and the node has every replica that the
/// placement assigns to it.
#[must_use]
pub fn is_settled(cluster: &Cluster, member: Member) -> bool {
    let has_replica = |group| {
        let GroupView { configuration, targets, .. } = GroupView::new(cluster, group);
        !targets.contains(&member) || configuration.copies.contains(&member)
    };
    cluster.is_member(member) && cluster.is_served() && GroupId::all().all(has_replica)
}

impl Progress {
    /// Computes the progress from the cluster state, which any node can do.
    #[must_use]
    pub fn of(cluster: &Cluster) -> Progress {
        let mut progress = Progress::default();
        for group in GroupId::all() {
            let GroupView { configuration, targets, .. } = GroupView::new(cluster, group);
            let Configuration {
                primary, copies: ref replicas, learner, wanted: designated, ..
            } = *configuration;
            let is_complete = replicas.len() == targets.len()
                && targets.iter().all(|target| replicas.contains(target));
            let is_placed = is_complete && primary.is_some() && primary == targets.first().copied();
            progress.misplaced += usize::from(!is_placed);
            progress.learning += usize::from(learner.is_some());
            progress.moving += usize::from(designated.is_some());
            progress.sealed += usize::from(primary.is_none());
        }
        progress
    }
}
