//! Chooses the Raft voters, and keeps the Raft membership in line with the cluster's members.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use velodrome_ring::NodeId;
use velodrome_ring::cluster::Cluster;

use super::local::{LocalNode, RaftContext};
use super::raft::MembershipChange;
use super::raft::types::RaftNode;

/// Maximum number of voters. More would slow down every commit without a useful gain in safety.
const VOTERS_MAX: usize = 5;
/// A new node may become a voter once it lags by at most this many entries.
const LAG_MAX: u64 = 100;
/// How often the leader checks the voters, unless the cluster changes earlier.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout for a Raft membership change.
const VOTERS_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether enough nodes vote to survive a failure, as far as there are live members.
pub(crate) fn are_complete(context: &RaftContext, cluster: &Cluster) -> bool {
    let live = cluster.nodes.values().filter(|node| !node.is_down && !node.is_leaving);
    context.machine.voters().len() >= voter_count(live.count()).min(3)
}

/// Keeps a node that has left voting until its removal from the voters is committed. While another
/// voter is down, the rest would have no majority for that.
pub(crate) async fn wait_until_spared(context: &RaftContext) {
    let since = Instant::now();
    while context.machine.needs_vote_of(context.raft_id) && since.elapsed() < VOTERS_TIMEOUT {
        sleep(CHECK_INTERVAL / 10).await;
    }
}

/// Keeps the Raft membership in line with the cluster's members while this node is the leader.
pub(crate) async fn maintain(local: &LocalNode, context: &RaftContext) {
    let mut changes = context.machine.changes();
    loop {
        if let Err(error) = reconcile(local, context).await {
            tracing::debug!(error, "could not change the Raft voters");
        }
        let _ = timeout(CHECK_INTERVAL, changes.changed()).await;
    }
}

/// Reconciles the Raft membership with the cluster's members, one step at a time.
pub(crate) async fn reconcile(local: &LocalNode, context: &RaftContext) -> Result<(), String> {
    let cluster = context.machine.cluster();
    let raft_ids = context.machine.raft_ids();
    for _ in 0..4 {
        let Some(step) = next_step(context, &cluster, &raft_ids, &local.retired()) else {
            return Ok(());
        };
        tracing::debug!(?step, "changing the Raft membership");
        let change = context.raft.change_membership(step);
        let changed = timeout(local.lag.extend(VOTERS_TIMEOUT), change).await;
        changed.map_err(|_| "too few nodes are reachable".to_owned())??;
    }
    Ok(())
}

/// The next Raft membership change.
fn next_step(
    context: &RaftContext,
    cluster: &Cluster,
    raft_ids: &BTreeMap<NodeId, u64>,
    retired: &BTreeSet<u64>,
) -> Option<MembershipChange> {
    let membership = context.raft.membership();
    let desired: BTreeMap<u64, RaftNode> = raft_ids
        .iter()
        .filter(|(_, raft_id)| !retired.contains(raft_id))
        .filter_map(|(&node, &raft_id)| {
            let address = cluster.nodes.get(&node)?.info.peer_address.clone();
            Some((raft_id, RaftNode { node, address }))
        })
        .collect();
    let mut new = desired.clone();
    new.retain(|raft_id, node| membership.nodes.get(raft_id) != Some(node));
    if !new.is_empty() {
        return Some(MembershipChange::SetNodes(new));
    }
    let voters = membership.voters();
    let chosen = choose_voters(context, &voters, &desired, cluster);
    // An interrupted change leaves a joint consensus, which needs a majority of the former voters too.
    if chosen != voters || membership.configs.len() > 1 {
        return Some(MembershipChange::SetVoters(chosen));
    }
    let is_removed = |raft_id: &u64| !voters.contains(raft_id) && !desired.contains_key(raft_id);
    let removed: BTreeSet<u64> = membership.nodes.into_keys().filter(is_removed).collect();
    (!removed.is_empty()).then_some(MembershipChange::RemoveLearners(removed))
}

/// Chooses an odd number of voters, since an even number tolerates no more failures. Live nodes are
/// preferred. A voter that has lost its Raft state stays a voter until another node is ready to
/// replace it.
fn choose_voters(
    context: &RaftContext,
    voters: &BTreeSet<u64>,
    desired: &BTreeMap<u64, RaftNode>,
    cluster: &Cluster,
) -> BTreeSet<u64> {
    let ready = context.raft.caught_up(LAG_MAX);
    let mut candidates = Vec::new();
    for &raft_id in voters.union(&desired.keys().copied().collect()) {
        let state = desired.get(&raft_id).and_then(|node| cluster.nodes.get(&node.node));
        let is_up = state.is_some_and(|state| !state.is_down && !state.is_leaving);
        let is_voter = voters.contains(&raft_id);
        if is_voter || is_up && ready.contains(&raft_id) {
            let (is_leader, is_member) = (raft_id == context.raft_id && is_up, state.is_some());
            let zone = state.and_then(|state| state.info.zone.as_deref());
            candidates.push(Candidate { raft_id, zone, is_leader, is_up, is_member, is_voter });
        }
    }
    let count = voter_count(desired.len()).min(voter_count(candidates.len()));
    pick(candidates, count)
}

fn voter_count(nodes: usize) -> usize {
    (nodes.clamp(1, VOTERS_MAX) - 1) / 2 * 2 + 1
}

/// A node that is a voter or could become one.
#[derive(Clone, Copy, Debug)]
struct Candidate<'a> {
    raft_id: u64,
    zone: Option<&'a str>,
    is_leader: bool,
    is_up: bool,
    is_member: bool,
    is_voter: bool,
}

/// Picks voters from as many zones as possible, so that the loss of one leaves a majority.
fn pick(mut candidates: Vec<Candidate<'_>>, count: usize) -> BTreeSet<u64> {
    let mut chosen: Vec<Candidate<'_>> = Vec::new();
    let zones: BTreeSet<_> = candidates.iter().filter(|it| it.is_up).map(|it| it.zone).collect();
    while chosen.len() < count && !candidates.is_empty() {
        candidates.sort_unstable_by_key(|it| {
            let neighbours = voters_in_zone(&chosen, it.zone);
            Reverse((
                it.is_leader,
                it.is_up,
                it.is_member,
                Reverse(neighbours),
                it.is_voter,
                Reverse(it.raft_id),
            ))
        });
        chosen.push(candidates.remove(0));
    }
    // With one node in each of two zones, three voters survive the loss of the third zone, and five do not.
    if zones.len() >= 3 && chosen.iter().any(|it| voters_in_zone(&chosen, it.zone) > count / 2) {
        chosen.truncate(3);
    }
    chosen.iter().map(|it| it.raft_id).collect()
}

/// A node without a zone shares it with none.
fn voters_in_zone(voters: &[Candidate<'_>], zone: Option<&str>) -> usize {
    voters.iter().filter(|it| zone.is_some() && it.zone == zone).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The zones of the voters among nodes in these zones. The first node leads, and the first five vote.
    fn zones_of_voters(zones: &str) -> String {
        let candidate = |at: usize| Candidate {
            raft_id: at as u64,
            zone: Some(&zones[at..=at]),
            is_leader: at == 0,
            is_up: true,
            is_member: true,
            is_voter: at < 5,
        };
        let voters = pick((0..zones.len()).map(candidate).collect(), voter_count(zones.len()));
        voters.iter().map(|at| &zones[*at as usize..=*at as usize]).collect()
    }

    #[test]
    fn no_zone_of_three_has_a_majority() {
        assert_eq!(zones_of_voters("aaabcbcbc"), "aabcb");
        assert_eq!(zones_of_voters("aaaaabc"), "abc");
        assert_eq!(zones_of_voters("aabc"), "abc");
    }

    #[test]
    fn voters_stay_if_a_change_gains_nothing() {
        assert_eq!(zones_of_voters("abcabcabc"), "abcab");
        assert_eq!(zones_of_voters("aaaaaaa"), "aaaaa");
    }
}
