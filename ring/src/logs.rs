//! Whether each group has a replication log of its own, or all share one.
//!
//! A log is the unit of ordering, acknowledgement and election. While primaries are together, all
//! groups have the same replicas, so they share a log and a transaction is one entry in it. Their
//! configurations are then identical, and only proposals for [`FIRST_GROUP`] count.
//!
//! ```text
//!   Regroup ─► the primary drains its writes ─► Seal ─► Reports ─► merged or split, in a new epoch
//! ```
//!
//! Replicas are fenced before they report, so the reports prove that nothing is uncommitted:
//! - A merge needs every replica at the end of every group. They all begin at one position.
//! - A split needs the primary and a majority at the end of the log. Every later election then finds
//!   all its entries, so separate elections cannot divide a transaction.
//!
//! Otherwise the planner cancels the regrouping, and an ordinary election follows.

use serde::{Deserialize, Serialize};
use velodrome_ids::GroupId;

use crate::replication::fault::{Fault, planted};
use crate::replication::{Configuration, Proposal};

/// The group that stands for the shared log in proposals.
pub const FIRST_GROUP: GroupId = GroupId::FIRST;

/// How groups are assigned to replication logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Logs {
    /// Each group has its own.
    Separate,
    /// All groups share one.
    Shared {
        /// Its first replicas begin in this epoch, which is above those of all earlier logs.
        first_epoch: u32,
    },
}

impl Logs {
    /// The other assignment and the configuration of all groups in it, if a regrouping has all its
    /// reports.
    pub(crate) fn regrouped<'a>(
        self,
        mut groups: impl Iterator<Item = &'a Configuration>,
    ) -> Option<(Logs, Configuration)> {
        let first = groups.next()?;
        let (primary, count) = (first.regrouping_primary()?, first.copies.len());
        let mut next = Configuration::default();
        (next.revision, next.epoch) = (first.revision, first.epoch);
        let logs = match self {
            Logs::Shared { .. } => {
                let needed = if planted(Fault::UncommittedSplit) { 1 } else { count / 2 + 1 };
                (first.replicas_at_end() >= needed).then_some(Logs::Separate)?
            }
            Logs::Separate => {
                let needed = if planted(Fault::MajorityMerge) { count / 2 + 1 } else { count };
                for group in groups.chain([first]) {
                    let is_alike = group.copies.len() == count
                        && group.copies.iter().all(|it| first.copies.contains(it));
                    (is_alike && group.replicas_at_end() >= needed).then_some(())?;
                    next.revision = next.revision.max(group.revision);
                    next.epoch = next.epoch.max(group.epoch);
                }
                Logs::Shared { first_epoch: next.epoch }
            }
        };
        let mut copies = first.copies.clone();
        copies.sort_by_key(|it| *it != primary);
        next.apply(Proposal::Appoint { revision: next.revision, copies });
        Some((logs, next))
    }
}
