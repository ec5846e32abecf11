//! This shard's part in atomic commits: writes its groups' commit records, and answers for them.

use std::collections::BTreeMap;

use velodrome_ring::cluster::group_of;
use velodrome_ring::replication::Replica;

use crate::cluster::ledger::{Record, State};
use crate::mail::distributed::{Commit, CommitId, Vote};
use crate::mail::groups::GroupSet;
use crate::mail::replication::Change;
use crate::planted::Bug;
use crate::shard::env::Env;
use crate::shard::store::Store;
use crate::transaction::participant::Participant;

impl Store {
    /// The groups that must confirm a participant's locks and reads. `None` if they are void.
    pub(crate) fn groups_to_validate(
        &self,
        env: &Env,
        participant: &Participant,
    ) -> Option<GroupSet> {
        let locks = &participant.journal().locks;
        let led = locks.whole_mode().into_iter().flat_map(|_| self.replication.primary_epochs());
        let locked = locks.slots().iter().map(|(slot, _)| group_of(*slot));
        let groups: GroupSet = locked.chain(led.map(|(group, _)| group)).collect();
        let is_in_doubt = match locks.whole_mode() {
            Some(_) => groups.iter().any(|group| self.ledger().has_doubt(group)),
            None => locks.slots().iter().any(|(slot, _)| self.ledger().is_in_doubt(*slot)),
        };
        let unleased = groups.iter().filter(|group| !self.is_leased(env, *group));
        (participant.is_intact()
            && !is_in_doubt
            && groups.iter().all(|group| self.is_primary(group)))
        .then(|| unleased.chain(participant.doubtful.iter().copied()).collect())
    }

    /// Replicates a participant's changes as prepared records. It keeps its locks.
    pub(crate) fn prepare(&mut self, env: &mut Env, participant: &mut Participant, commit: Commit) {
        let journal = participant.journal();
        let mut changes: BTreeMap<_, _> =
            journal.changed_groups().map(|it| (it, Vec::new())).collect();
        let mut scratch = Vec::new();
        for (_, effect) in journal.effects() {
            let change = Change::of(&effect, &mut scratch);
            changes.entry(group_of(effect.slot)).or_default().push(change);
        }
        self.follow(env);
        for (group, changes) in changes {
            self.engine.effects_mut().write_record(Record::prepared(group, commit, &changes));
            self.engine.effects_mut().ledger.set_locked(group, commit.id, true);
        }
        self.follow(env);
        participant.prepared = Some(commit.id);
    }

    /// What these groups know of a transaction.
    pub(crate) fn vote(&self, id: CommitId, groups: GroupSet) -> Vote {
        let states = || groups.iter().map(|group| self.ledger().get(group, id).map(Record::state));
        match states().any(|state| state == Some(State::Committed)) {
            true => Vote::Committed,
            false if states().any(|state| state.is_none()) => Vote::No,
            false => Vote::Yes,
        }
    }

    /// Applies or discards what a group has prepared for a participant that is gone.
    pub(crate) fn settle_record(&mut self, env: &mut Env, group: u16, id: CommitId, commits: bool) {
        let prepared = self.ledger().get(group, id).filter(|it| it.state() == State::Prepared);
        let Some(record) = prepared.cloned() else { return };
        self.follow(env);
        if commits && !Bug::LostRedo.is_planted() {
            self.redo(env, group, &record);
        }
        let state = if commits { State::Committed } else { State::Forgotten };
        self.engine.effects_mut().advance_record(group, id, state);
        self.follow(env);
        self.update_doubt(env, group);
    }

    fn redo(&mut self, env: &Env, group: u16, record: &Record) {
        let events_len = self.engine.effects().events.pending.len();
        for effect in record.effects() {
            if let Err(error) = self.engine.without_limits(|it| it.apply(&effect, env.ctx.now_ms)) {
                tracing::error!(%error, "cannot commit a transaction: the system has no memory");
            }
        }
        // The commands that would name the events are not known here.
        self.engine.effects_mut().events.pending.truncate(events_len);
        self.participants().void_locks(group);
    }

    /// Removes the records of a transaction that all its groups have committed.
    pub(crate) fn forget_records(&mut self, env: &mut Env, id: CommitId, groups: GroupSet) {
        for group in groups.iter() {
            let state = self.ledger().get(group, id).map(Record::state);
            if self.is_primary(group) && state == Some(State::Committed) {
                self.engine.effects_mut().advance_record(group, id, State::Forgotten);
            }
        }
        self.follow(env);
    }

    /// The transactions that this shard must resolve now.
    pub(crate) fn take_due_records(&mut self, env: &Env) -> Vec<(Commit, State)> {
        let is_primary = |group| self.replication.replica(group).is_some_and(Replica::is_primary);
        self.engine.effects_mut().ledger.take_due(env.ctx.now_ms, is_primary)
    }
}
