//! A group's replica set and primary. Every node applies the same proposals in the same order, so
//! all see the same sequence of configurations.
//!
//! Failover and planned moves are the same two steps:
//!
//! ```text
//!   served in epoch e ── Seal ──► sealed, epoch e+1 ── enough Reports ──► served in epoch e+1
//! ```
//!
//! A regrouping begins like a planned move, but its reports elect no one (`crate::logs`).

use serde::{Deserialize, Serialize};

use super::fault::{Fault, planted};
use super::{Member, Version, majority};

/// The incarnation in [`Configuration::wanted`] that marks a regrouping. No member has it, and the
/// encoding of a configuration cannot take another field.
const REGROUPING: u64 = u64::MAX;

/// A configuration change, committed through Raft. A proposal that names a revision has no effect
/// on any other revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Proposal {
    /// Assigns the group to these members; the first becomes primary with whatever data it has.
    /// This creates a group, or replaces an elected primary that has not begun. It is also the last
    /// resort when a majority has lost its data, and may then lose writes.
    Appoint {
        /// The revision it was decided on.
        revision: u64,
        /// The new replica set.
        copies: Vec<Member>,
    },
    /// Ends the primary's epoch. Sealing an already sealed group cancels any pending handover.
    Seal {
        /// The revision it was decided on.
        revision: u64,
    },
    /// A replica has promised `epoch` and reports its position. A later incarnation of a replica
    /// also reports, but only `Appoint` can make it primary.
    Report {
        /// The epoch that begins.
        epoch: u32,
        /// The reporting replica.
        copy: Member,
        /// Its position.
        position: Version,
    },
    /// Starts a learner. A learner that would change nothing cancels the current one.
    Learn {
        /// The revision it was decided on.
        revision: u64,
        /// The learner. It replaces the current one.
        learner: Learner,
    },
    /// Promotes the learner to a replica. Only the primary can determine when this is safe.
    Admit {
        /// The revision it was decided on.
        revision: u64,
    },
    /// Requests a handover to another replica. Naming the current primary cancels a pending
    /// handover.
    Move {
        /// The revision it was decided on.
        revision: u64,
        /// The designated primary.
        to: Member,
    },
    /// Asks the primary to end its epoch once its replicas have caught up, so that logs can merge or
    /// split. It cancels the learner, and is itself cancelled like a handover.
    Regroup {
        /// The revision it was decided on.
        revision: u64,
    },
}

/// A member that becomes a replica once it has caught up. If it already is one, the only change is
/// that `replaces` is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Learner {
    /// The learner.
    pub member: Member,
    /// The replica that is removed in exchange. It cannot be the primary.
    pub replaces: Option<Member>,
}

/// One group's configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    /// Incremented by every change.
    pub revision: u64,
    /// Incremented by every change of primary.
    pub epoch: u32,
    /// Orders the writes. `None` while the group is sealed.
    pub primary: Option<Member>,
    /// The replica set, including the primary.
    pub copies: Vec<Member>,
    /// The member that is catching up to become a replica.
    pub learner: Option<Learner>,
    /// The designated next primary, if a handover is pending.
    pub wanted: Option<Member>,
    reports: Vec<(Member, Version)>,
}

impl Configuration {
    /// Applies a committed proposal. Returns whether the shards must be notified.
    pub fn apply(&mut self, proposal: Proposal) -> bool {
        let served = self.primary.is_some();
        match proposal {
            Proposal::Appoint { revision, copies: replicas }
                if revision == self.revision && !replicas.is_empty() =>
            {
                self.epoch += 1;
                self.primary = replicas.first().copied();
                (self.copies, self.learner, self.wanted) = (replicas, None, None);
            }
            Proposal::Seal { revision } if revision == self.revision => {
                if !served {
                    self.wanted = None;
                }
                self.epoch += 1;
                self.primary = None;
                self.reports.clear();
            }
            Proposal::Report { epoch, copy: reporter, position }
                if epoch == self.epoch && !served =>
            {
                let known = self.reports.iter().any(|&(member, _)| member == reporter);
                let is_eligible = |&other: &Member| reporter == other || reporter.follows(other);
                if known || !self.copies.iter().any(is_eligible) {
                    return false;
                }
                self.reports.push((reporter, position));
                self.primary = self.most_advanced();
                if self.primary.is_none() {
                    return false;
                }
                self.wanted = None;
            }
            Proposal::Learn { revision, learner } if revision == self.revision && served => {
                let known = self.learner.replace(learner);
                if self.next_copies().is_none() {
                    self.learner = None;
                }
                if self.learner == known {
                    return false;
                }
            }
            Proposal::Admit { revision } if revision == self.revision && served => {
                let Some(replicas) = self.next_copies() else { return false };
                (self.copies, self.learner) = (replicas, None);
            }
            Proposal::Move { revision, to } if revision == self.revision && served => {
                let useful = self.copies.contains(&to) && self.primary != Some(to);
                let known = std::mem::replace(&mut self.wanted, useful.then_some(to));
                if self.wanted == known {
                    return false;
                }
            }
            Proposal::Regroup { revision } if revision == self.revision && served => {
                self.wanted = self.primary.map(|it| Member { incarnation: REGROUPING, ..it });
                self.learner = None;
            }
            _ => return false,
        }
        self.revision += 1;
        true
    }

    /// The primary that was asked to regroup, if that is pending.
    #[must_use]
    pub fn regrouping_primary(&self) -> Option<Member> {
        let node = self.wanted.filter(|it| it.incarnation == REGROUPING)?.node;
        self.copies.iter().copied().filter(|it| it.node == node).max()
    }

    /// How many replicas have reported the position at which that primary has stopped.
    #[must_use]
    pub fn replicas_at_end(&self) -> usize {
        let stopped = self.regrouping_primary().filter(|_| self.primary.is_none());
        let Some(end) = stopped.and_then(|it| self.reported(it)) else { return 0 };
        self.copies.iter().filter(|it| self.reported(**it) == Some(end)).count()
    }

    /// The learner, unless it is already a replica.
    #[must_use]
    pub fn new_member(&self) -> Option<Member> {
        self.learner.map(|learner| learner.member).filter(|member| !self.copies.contains(member))
    }

    /// The next replica set, after admitting the learner, if it differs and still includes the
    /// primary.
    #[must_use]
    pub fn next_copies(&self) -> Option<Vec<Member>> {
        let replaces = self.learner?.replaces;
        let staying = self.copies.iter().copied().filter(|&replica| Some(replica) != replaces);
        let next: Vec<Member> = staying.chain(self.new_member()).collect();
        let stays = self.primary.is_some_and(|primary| next.contains(&primary));
        (stays && next != self.copies).then_some(next)
    }

    /// The election quorum: how many replicas must report their position before one is promoted. It
    /// is N − W + 1 for N replicas and a write quorum of W.
    #[must_use]
    pub fn reports_needed(&self) -> usize {
        (self.copies.len() + 1).saturating_sub(majority(self.copies.len()))
    }

    /// The replication position that `replica` has reported in the current election.
    #[must_use]
    pub fn reported(&self, replica: Member) -> Option<Version> {
        self.reports.iter().find(|(member, _)| *member == replica).map(|&(_, position)| position)
    }

    /// The proposal by which the elected primary yields to a replica that is as advanced. Only
    /// those that have reported before it qualify, so that the role never comes back.
    pub(super) fn yield_to_equal(&self) -> Option<Proposal> {
        let own = self.reports.iter().position(|(member, _)| Some(*member) == self.primary)?;
        let is_equal = |(member, position): &&(Member, Version)| {
            *position == self.reports[own].1 && self.copies.contains(member)
        };
        let (next, _) = self.reports[..own].iter().rfind(is_equal)?;
        let mut copies = self.copies.clone();
        copies.sort_by_key(|member| member != next);
        Some(Proposal::Appoint { revision: self.revision, copies })
    }

    /// The next primary, once N − W + 1 replicas have reported: at least one of them has any write
    /// that W replicas acknowledged. The designated primary wins ties.
    fn most_advanced(&self) -> Option<Member> {
        let mut reports = self.reports.clone();
        reports.retain(|(member, _)| self.copies.contains(member));
        let awaited =
            self.wanted.is_some_and(|wanted| reports.iter().all(|&(member, _)| member != wanted));
        if reports.len() < self.reports_needed() || awaited {
            return None;
        }
        let rank =
            |&(member, position): &(Member, Version)| (position, self.wanted == Some(member));
        reports.sort_by_key(rank);
        let next = if planted(Fault::LeastAdvanced) { reports.first() } else { reports.last() };
        next.map(|&(member, _)| member)
    }
}
