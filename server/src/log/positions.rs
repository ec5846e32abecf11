//! The last entry of the shared log that has changed each group.
//!
//! Two replicas with the same such position have the same data in that group. So the first range of
//! a resynchronisation has the primary's positions instead of items, and the follower then requests
//! only the groups that differ. Those are *mixed* until they have been copied.

use velodrome_engine::{export_position, export_slot};
use velodrome_ids::{GroupId, LogId};
use velodrome_ring::cluster::GROUP_COUNT;
use velodrome_ring::replication::{Standing, Version};

use crate::mail::groups::GroupSet;
use crate::planted::Bug;

/// The position of a group that has never had data. The default position means unknown data.
const EMPTY: Version = Version(1);

#[derive(Debug)]
pub(super) struct Positions {
    groups: Vec<GroupPosition>,
    /// The groups that have changed since the last entry or round was complete.
    changed: GroupSet,
    /// The log's position at that time.
    complete: Standing,
    /// The groups that the append-only log lacks; `None` if it has the position of the log too.
    unlogged: Option<GroupSet>,
}

/// Aligned, so that an entry touches one cache line for each of its groups.
#[derive(Clone, Copy, Debug, Default)]
#[repr(align(32))]
struct GroupPosition {
    current: Standing,
    /// As of the last complete entry or round. Only this goes to disk.
    complete: Standing,
}

impl Default for Positions {
    fn default() -> Self {
        Self {
            groups: vec![GroupPosition::default(); GROUP_COUNT],
            changed: GroupSet::default(),
            complete: Standing::default(),
            unlogged: None,
        }
    }
}

impl Positions {
    /// Forgets all groups.
    pub(super) fn clear(&mut self) {
        GroupSet::ALL.iter().for_each(|group| self.set(group, Standing::default()));
    }

    pub(super) fn set(&mut self, group: GroupId, position: Standing) {
        self.group(group).current = position;
        self.changed.add(group);
    }

    /// Records that an entry changes these groups.
    pub(super) fn advance(&mut self, groups: GroupSet, entry: Version) {
        groups.iter().for_each(|group| self.group(group).current.position = entry);
        self.changed.merge(groups);
    }

    /// Records a primary's entry, which its stores have applied already.
    pub(super) fn append(&mut self, groups: GroupSet, log: Standing) {
        let current = Standing { position: log.position, is_mixed: false };
        groups.iter().for_each(|it| *self.group(it) = GroupPosition { current, complete: current });
        self.unlogged.get_or_insert_default().merge(groups);
        self.complete(log);
    }

    pub(super) fn set_mixed(&mut self, group: GroupId, is_mixed: bool) {
        self.group(group).current.is_mixed = is_mixed;
        self.changed.add(group);
    }

    /// The position of one of the log's first replicas, which has all that the groups' own logs had.
    pub(super) fn begin_log(&mut self, first_epoch: u32) -> Standing {
        self.groups.iter_mut().for_each(|it| it.current.position = it.current.position.max(EMPTY));
        let is_mixed = self.current().any(|it| it.is_mixed);
        Standing { position: Version::new(first_epoch, 0), is_mixed }
    }

    /// The position of a replica that has had no part in the log. Any data ranks it above an empty one.
    pub(super) fn outside_log(&self) -> Standing {
        let highest = self.iter().max().unwrap_or_default();
        Standing { position: highest.min(EMPTY), is_mixed: true }
    }

    /// Makes whatever a new primary has in unknown groups their data as of its `first` position.
    pub(super) fn promote(&mut self, first: Version) {
        for group in GroupSet::ALL.iter() {
            if !is_known(self.group(group).current) {
                self.set(group, Standing { position: first, is_mixed: false });
            }
        }
        assert!(self.current().all(is_known), "a primary defines all groups");
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Version> {
        self.current().map(|it| it.position)
    }

    fn current(&self) -> impl Iterator<Item = Standing> {
        self.groups.iter().map(|it| it.current)
    }

    fn group(&mut self, group: GroupId) -> &mut GroupPosition {
        &mut self.groups[group.index()]
    }

    /// The groups whose data may differ from that of a primary with these positions.
    pub(super) fn differing(&self, primary: impl Iterator<Item = Version>) -> GroupSet {
        let is_equal = |own: Standing, other: Version| match Bug::SkippedGroup.is_planted() {
            true => own.position >= other,
            false => is_known(own) && own.position == other,
        };
        let pairs = GroupId::all().zip(self.current().zip(primary));
        let equal = pairs.filter(|(_, (own, other))| is_equal(*own, *other));
        GroupSet::ALL.without(equal.map(|(group, _)| group).collect())
    }

    /// Begins a resynchronisation from a primary with these positions.
    pub(super) fn compare_with(&mut self, primary: impl Iterator<Item = Version> + Clone) {
        let differing = self.differing(primary.clone());
        for (group, position) in GroupSet::ALL.iter().zip(primary) {
            self.set(group, Standing { position, is_mixed: differing.contains(group) });
        }
    }

    pub(super) fn mixed(&self) -> GroupSet {
        GroupId::all()
            .zip(self.current())
            .filter(|(_, it)| it.is_mixed)
            .map(|(group, _)| group)
            .collect()
    }

    /// Records that all stores have reached this position of the log.
    pub(super) fn complete(&mut self, log: Standing) {
        if !self.changed.is_empty() {
            let changed = std::mem::take(&mut self.changed);
            changed.iter().for_each(|it| self.group(it).complete = self.group(it).current);
            self.unlogged.get_or_insert_default().merge(changed);
        }
        if std::mem::replace(&mut self.complete, log) != log {
            self.unlogged.get_or_insert_default();
        }
    }

    /// The positions that the append-only log lacks.
    pub(super) fn take_unlogged(&mut self) -> Option<impl Iterator<Item = (LogId, Standing)>> {
        self.unlogged.take().map(|groups| self.of(groups))
    }

    /// The complete positions of these groups and of the log.
    pub(super) fn of(&self, groups: GroupSet) -> impl Iterator<Item = (LogId, Standing)> {
        let groups = groups.iter().map(|it| (it.own_log(), self.groups[it.index()].complete));
        groups.chain([(LogId::SHARED, self.complete)])
    }
}

fn is_known(group: Standing) -> bool {
    !group.is_mixed && group.position != Version::default()
}

/// The group of a position of an export.
pub(super) fn group_at(position: u64) -> GroupId {
    export_slot(position).group()
}

/// The first position of an export, from this one on, that is in one of these groups.
pub(super) fn skip_to(groups: GroupSet, from: u64) -> Option<u64> {
    let group = groups.iter().find(|group| *group >= group_at(from))?;
    Some(export_position(group.first_slot()).max(from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_and_equal_groups_are_skipped() {
        let [mut primary, mut follower] = [(); 2].map(|()| Positions::default());
        assert_eq!(follower.differing(primary.iter()), GroupSet::ALL);
        assert_eq!(primary.begin_log(1), follower.begin_log(1));
        primary.advance([1, 2].map(GroupId::new).into_iter().collect(), Version::new(2, 1));
        follower.advance([2, 3].map(GroupId::new).into_iter().collect(), Version::new(2, 1));
        follower.set_mixed(GroupId::new(7), true);
        let differing = follower.differing(primary.iter());
        assert!(differing.iter().eq([1, 3, 7].map(GroupId::new)));

        let start = |group| export_position(GroupId::new(group).first_slot());
        let next = [0, start(3) + 5, start(4), start(8)].map(|from| skip_to(differing, from));
        assert_eq!(next, [Some(start(1)), Some(start(3) + 5), Some(start(7)), None]);
    }
}
