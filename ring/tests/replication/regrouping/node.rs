//! A node with a replica of each log, and a list of write ids for each group.

use std::collections::BTreeMap;

use velodrome_ids::ShardId;

use crate::logs::Logs;
use crate::replication::{
    Action, Configuration, Leases, Member, Message, Replica, Standing, Version, Weight,
};

pub(super) const GROUPS: usize = 2;

/// A group's own log, or `None` for the shared one.
pub(super) type LogId = Option<usize>;

/// Appends its id to one group, or for `None` to all.
#[derive(Clone, Copy, Debug)]
pub(super) struct Write {
    pub(super) id: u64,
    pub(super) group: Option<usize>,
}

impl Weight for Write {
    fn bytes(&self) -> usize {
        4
    }
}

pub(super) fn groups_of(one: Option<usize>) -> std::ops::Range<usize> {
    one.map_or(0..GROUPS, |group| group..group + 1)
}

/// What Raft has committed.
#[derive(Clone, Debug)]
pub(super) struct State {
    pub(super) revision: u64,
    pub(super) logs: Logs,
    pub(super) groups: [Configuration; GROUPS],
}

impl State {
    pub(super) fn is_shared(&self) -> bool {
        self.logs != Logs::Separate
    }
}

pub(super) struct Node {
    pub(super) member: Member,
    pub(super) replicas: BTreeMap<LogId, Replica<Write>>,
    pub(super) lists: [Vec<u64>; GROUPS],
    /// The position of each group's last write as a primary.
    pub(super) last_writes: [Version; GROUPS],
    pub(super) leases: Leases,
    pub(super) paused_until_ms: u64,
    revision: u64,
}

impl Node {
    pub(super) fn new(member: Member) -> Self {
        let (replicas, lists, last_writes, leases) = Default::default();
        Self { member, replicas, lists, last_writes, leases, paused_until_ms: 0, revision: 0 }
    }

    /// Replaces its replicas if the logs have merged or split. Returns false for an outdated state.
    pub(super) fn regroup(&mut self, state: &State) -> bool {
        if state.revision <= self.revision {
            return false;
        }
        self.revision = state.revision;
        self.leases.configure(state.groups.iter().map(|it| u64::from(it.epoch)).sum());
        let (me, shared) = (self.member, self.replicas.get(&None).map(Replica::standing));
        match state.logs {
            Logs::Shared { first_epoch } if shared.is_none() => {
                let is_mixed = self.replicas.values().any(|it| it.standing().is_mixed);
                let standing = match state.groups[0].copies.contains(&me) {
                    true => Standing { position: Version::new(first_epoch, 0), is_mixed },
                    false => Standing { position: Version::default(), is_mixed: true },
                };
                self.replicas =
                    [(None, Replica::returned(me, standing).with_whole_backlog())].into();
            }
            Logs::Separate if !self.replicas.contains_key(&Some(0)) => {
                let replica =
                    |group| (Some(group), Replica::returned(me, shared.unwrap_or_default()));
                self.replicas = (0..GROUPS).map(replica).collect();
            }
            Logs::Shared { .. } | Logs::Separate => {}
        }
        true
    }

    pub(super) fn apply(&mut self, write: Write) {
        groups_of(write.group).for_each(|group| self.lists[group].push(write.id));
    }

    /// Carries out an action as far as it concerns the store, and returns the rest. A range is one
    /// group.
    pub(super) fn carry_out(&mut self, log: LogId, action: Action<Write>) -> Option<Action<Write>> {
        let groups = groups_of(log);
        match action {
            Action::SendRange { to, epoch, seq, after } => {
                let group = groups.start + after as usize;
                let item = |&id| (Version::default(), Write { id, group: Some(group) });
                let items = self.lists[group].iter().map(item).collect();
                let until = (group + 1 < groups.end).then_some(after + 1);
                return Some(Action::Send(to, Message::Range { epoch, seq, after, until, items }));
            }
            Action::Apply(_, write) => self.apply(write),
            Action::Replace { after, items, .. } => {
                self.lists[groups.start + after as usize].clear();
                items.into_iter().for_each(|(_, write)| self.apply(write));
            }
            Action::Clear => groups.for_each(|group| self.lists[group].clear()),
            other => return Some(other),
        }
        None
    }

    /// Whether it would answer a read of a group without asking its replicas.
    pub(super) fn serves_reads(&self, now_ms: u64, log: LogId, group: usize) -> bool {
        let (replica, last) = (&self.replicas[&log], self.last_writes[group]);
        now_ms
            < replica
                .leased_until_ms(|by| self.leases.lasts_until_ms(ShardId::new(by.node.0 as u16)))
            && (last.epoch() != replica.position().epoch()
                || replica.commit_index() >= Some(last.seq()))
    }
}
