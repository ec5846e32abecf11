//! Rounds: work that the stores do for the shared log, each in its own time.

use smallvec::SmallVec;
use velodrome_atomics::ShardSet;
use velodrome_ids::{GroupId, ShardId};
use velodrome_ring::cluster::GROUP_COUNT;
use velodrome_ring::replication::{Standing, Version};

use crate::cluster::ledger::Record;
use crate::limits::{
    BORROWED_ROUND_BYTES_MAX, PARALLEL_EFFECTS_MIN, PARALLEL_EFFECTS_PER_STORE_MIN,
};
use crate::log::positions::group_at;
use crate::log::updates::Update;
use crate::mail::groups::GroupSet;
use crate::mail::replication::{Change, PartAt};

/// The initial capacity for a store's parts of an entry.
const PARTS_EXPECTED: usize = 64;

/// What a store does in a round.
#[derive(Clone, Debug)]
pub(crate) enum Task {
    /// Adopts a cluster state. If that has split the log, its groups continue from this position.
    Adopt(Update, Standing),
    /// Becomes the primary in this epoch.
    Promote(u32),
    /// Rolls back its transactions, and stops being the primary.
    Demote,
    /// Applies these parts of an entry, each with its group.
    Apply(Change, Vec<(GroupId, PartAt)>),
    /// Replaces a range of a group's items.
    Replace { group: GroupId, after: u64, until: Option<u64>, items: Vec<(Version, Change)> },
}

/// What has become of a store's tasks.
#[derive(Debug, Default)]
pub(crate) struct Report {
    /// The groups that it has brought into the log or has cleared, with their positions.
    pub(crate) groups: Vec<(GroupId, Standing)>,
    /// The log's position on disk, if those have come from there.
    pub(crate) recovered: Option<Standing>,
    /// The groups in which it could not store something.
    pub(crate) failed: GroupSet,
    /// A range has failed halfway, and has removed data that this replica had acknowledged.
    pub(crate) has_lost_data: bool,
}

/// What a store could take when it last said so.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Capacity {
    pub(crate) bytes: u64,
    pub(crate) key_len_max: usize,
}

/// The groups of an entry, and each store's parts.
pub(super) struct Layout {
    pub(super) groups: GroupSet,
    parts: SmallVec<Vec<(GroupId, PartAt)>, 4>,
}

/// The node's stores, with their tasks in the current round.
#[derive(Debug, Default)]
pub(super) struct Stores {
    /// The store of each group; empty unless this node has a replica.
    by_group: Vec<ShardId>,
    tasks: Vec<Vec<Task>>,
    capacities: Vec<Capacity>,
    /// How many have yet to report.
    pending: usize,
    /// The stores that have tasks and do not know it.
    assigned: ShardSet,
    /// How much the round adds to the data.
    added_bytes: usize,
    effects: usize,
    /// The shards run on several CPUs.
    is_parallel: bool,
}

impl Stores {
    pub(super) fn new(count: usize) -> Self {
        let tasks = vec![Vec::new(); count];
        let capacities = vec![Capacity::default(); count];
        Self { tasks, capacities, ..Self::default() }
    }

    pub(super) fn place_groups(&mut self, Update { cluster, me }: &Update) {
        let stores = cluster.groups.iter().map(|group| group.core(me.node));
        self.by_group = stores.collect::<Option<_>>().unwrap_or_default();
    }

    pub(super) fn of(&self, group: GroupId) -> Option<ShardId> {
        self.by_group.get(group.index()).copied()
    }

    pub(super) fn set_parallel(&mut self, is_parallel: bool) {
        self.is_parallel = is_parallel;
    }

    pub(super) fn set_capacity(&mut self, store: ShardId, capacity: Capacity) {
        self.capacities[store.index()] = capacity;
    }

    /// Reserves memory for an entry in all its stores, so that none refuses its part.
    pub(super) fn admit(&mut self, entry: &Change) -> Option<Layout> {
        let mut layout = Layout {
            groups: GroupSet::default(),
            parts: self.tasks.iter().map(|_| Vec::new()).collect(),
        };
        for (at, part) in entry.located_parts() {
            let (group, bytes, key_len) = match part.effect() {
                Some(it) => (it.slot.group(), it.added_len(), it.key().map_or(0, <[u8]>::len)),
                None => (Record::decode(part.to_change())?.group(), 0, 0),
            };
            let store = self.of(group)?.index();
            let capacity = &mut self.capacities[store];
            let is_storable = bytes == 0 || key_len <= capacity.key_len_max;
            capacity.bytes = capacity.bytes.checked_sub(bytes as u64).filter(|_| is_storable)?;
            self.added_bytes += bytes;
            if layout.parts[store].is_empty() {
                layout.parts[store].reserve(PARTS_EXPECTED);
            }
            layout.parts[store].push((group, at));
            layout.groups.add(group);
        }
        Some(layout)
    }

    pub(super) fn assign_entry(&mut self, entry: &Change, layout: Layout) {
        for (store, parts) in
            ShardId::all(self.tasks.len()).zip(layout.parts).filter(|(_, parts)| !parts.is_empty())
        {
            self.effects += parts.len();
            self.assign(store, Task::Apply(entry.clone(), parts));
        }
    }

    /// Assigns a range group by group. Returns the groups that end within it.
    pub(super) fn assign_range(
        &mut self,
        (after, until): (u64, Option<u64>),
        items: Vec<(Version, Change)>,
    ) -> GroupSet {
        let first = group_at(after).index();
        let end = until.map_or(GROUP_COUNT, |until| group_at(until).index());
        let mut items = items.into_iter().peekable();
        for group in (first..=end).map(GroupId::from_index) {
            let Some(store) = self.of(group) else { break };
            // An item has its group in place of a version.
            let next = || items.next_if(|(tag, _)| tag.0 == u64::from(group.number()));
            let items = std::iter::from_fn(next).collect();
            let until = until.filter(|_| group.index() == end);
            self.assign(store, Task::Replace { group, after, until, items });
        }
        // Only owners free memory for it.
        self.added_bytes += BORROWED_ROUND_BYTES_MAX;
        (first..end).map(GroupId::from_index).collect()
    }

    pub(super) fn assign_all(&mut self, task: &Task) {
        assert!(self.are_done(), "such a task has a round of its own");
        ShardId::all(self.tasks.len()).for_each(|store| self.assign(store, task.clone()));
        self.added_bytes += BORROWED_ROUND_BYTES_MAX;
    }

    fn assign(&mut self, store: ShardId, task: Task) {
        let tasks = &mut self.tasks[store.index()];
        self.pending += usize::from(tasks.is_empty());
        self.assigned.insert(store);
        tasks.push(task);
    }

    /// The stores that have just got tasks, and whether one thread should do them all.
    pub(super) fn take_assigned(&mut self) -> (ShardSet, bool) {
        let effects = std::mem::take(&mut self.effects);
        let has_many = self.is_parallel
            && effects >= PARALLEL_EFFECTS_MIN.max(self.pending * PARALLEL_EFFECTS_PER_STORE_MIN);
        let is_light =
            std::mem::take(&mut self.added_bytes) < BORROWED_ROUND_BYTES_MAX && !has_many;
        (std::mem::take(&mut self.assigned), is_light)
    }

    /// A store's tasks. A borrower only applies entries.
    pub(super) fn take_tasks(&mut self, store: ShardId, is_owner: bool) -> Vec<Task> {
        let tasks = &mut self.tasks[store.index()];
        let may_take = is_owner || tasks.iter().all(|it| matches!(it, Task::Apply(..)));
        if may_take { std::mem::take(tasks) } else { Vec::new() }
    }

    /// Notes that a store has done its tasks.
    pub(super) fn finish(&mut self) {
        self.pending = self.pending.checked_sub(1).expect("each store reports once");
        assert!(self.pending > 0 || self.tasks.iter().all(Vec::is_empty));
    }

    pub(super) fn are_done(&self) -> bool {
        self.pending == 0
    }
}
