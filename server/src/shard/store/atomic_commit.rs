//! This shard's part in atomic commits: writes its groups' commit records, and answers for them.

use velodrome_ids::GroupId;
use velodrome_ring::replication::{Level, Refusal, Replica};

use crate::cluster::ledger::{Record, State, Status};
use crate::limits::SETTLED_MS_MAX;
use crate::mail::distributed::{Commit, CommitId, Vote};
use crate::mail::groups::GroupSet;
use crate::mail::replication::Change;
use crate::planted::Bug;
use crate::shard::env::Env;
use crate::shard::store::Store;
use crate::transaction::participant::Participant;

impl Store {
    /// The groups that must confirm a participant's locks and reads. `None` if they are void.
    ///
    /// Changed groups are left out: a quorum that has the prepared record has all earlier entries.
    pub(crate) fn groups_to_validate(
        &self,
        env: &Env,
        participant: &Participant,
    ) -> Option<GroupSet> {
        let locks = &participant.journal().locks;
        let led = locks.whole_mode().into_iter().flat_map(|_| self.replication.primary_epochs());
        let locked = locks.slots().iter().map(|(slot, _)| slot.group());
        let groups: GroupSet = locked.chain(led.map(|(group, _)| group)).collect();
        let is_in_doubt = match locks.whole_mode() {
            Some(_) => groups.iter().any(|group| self.ledger().has_doubt(group)),
            None => locks.slots().iter().any(|(slot, _)| self.ledger().is_in_doubt(*slot)),
        };
        let unleased = groups.iter().filter(|group| !self.is_leased(env, *group));
        let doubtful: GroupSet = unleased.chain(participant.doubtful.iter().copied()).collect();
        (participant.is_intact()
            && !is_in_doubt
            && groups.iter().all(|group| self.is_primary(group)))
        .then(|| doubtful.without(participant.journal().changed_groups()))
    }

    /// Replicates a participant's changes as prepared records. It keeps its locks.
    pub(crate) fn prepare(&mut self, env: &mut Env, participant: &mut Participant, commit: Commit) {
        let journal = participant.journal();
        let mut changes: Vec<_> =
            journal.effects().map(|(entry, effect)| (effect.slot.group(), &entry.change)).collect();
        changes.sort_by_key(|(group, _)| *group);
        self.log_changes(env);
        for group in journal.changed_groups().iter() {
            let rest = changes[changes.partition_point(|it| it.0 < group)..].iter();
            let changes = rest.take_while(|it| it.0 == group).map(|it| it.1);
            self.engine.effects_mut().write_record(Record::prepared(group, commit, changes));
            self.engine.effects_mut().ledger.set_status(group, commit.id, Status::Locked);
        }
        self.log_changes(env);
        participant.prepared = Some(commit.id);
    }

    /// Undoes the prepared transactions that wait for a quorum which only a learner can complete: their
    /// uncommitted changes keep it from getting its items. Their records stay, and decide the outcome.
    pub(crate) fn make_way_for_learners(&mut self, env: &mut Env) {
        for id in self.participants().ids(|_, it| it.prepared.is_some()) {
            let participant = self.participants().get(id).expect("it was just listed");
            let groups = participant.journal().changed_groups();
            if groups.iter().any(|group| self.needs_learner(env, group)) {
                self.abort(env, id);
            }
        }
    }

    /// Whether a group has a learner, and no quorum without it.
    fn needs_learner(&mut self, env: &mut Env, group: GroupId) -> bool {
        let (now_ms, log) = (env.ctx.now_ms, self.replication.log_of(group));
        let lacks_quorum = |replica: &mut Replica<Change>| {
            replica.prepare(now_ms, Level::Quorum) == Err(Refusal::NoQuorum)
        };
        let cluster = env.routes.cluster.as_ref();
        cluster.is_some_and(|it| it.groups[group.index()].configuration.learner.is_some())
            && self.replication.with_replica((&mut env.log, now_ms), log, lacks_quorum)
                == Some(true)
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
    pub(crate) fn settle_record(
        &mut self,
        env: &mut Env,
        group: GroupId,
        id: CommitId,
        commits: bool,
    ) {
        let prepared = self.ledger().get(group, id).filter(|it| it.state() == State::Prepared);
        let Some(record) = prepared.cloned() else { return };
        self.log_changes(env);
        if commits && !Bug::LostRedo.is_planted() {
            self.redo(env, group, &record);
        }
        let state = if commits { State::Committed } else { State::Forgotten };
        self.engine.effects_mut().advance_record(group, id, state);
        self.log_changes(env);
        self.update_doubt(group);
    }

    fn redo(&mut self, env: &Env, group: GroupId, record: &Record) {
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

    /// Has the records of a transaction removed, which all its groups have committed.
    pub(crate) fn forget_records(&mut self, env: &Env, id: CommitId, groups: GroupSet) {
        let settled = Status::Settled { due_ms: env.ctx.now_ms + SETTLED_MS_MAX };
        for group in groups.iter() {
            if self.ledger().get(group, id).map(Record::state) == Some(State::Committed) {
                self.engine.effects_mut().ledger.set_status(group, id, settled);
            }
        }
    }

    /// Removes the settled records of groups that have had no further commit. Without a lease, the
    /// change might reach no replica, and this one would have to resynchronise after the failover.
    pub(crate) fn forget_overdue_records(&mut self, env: &mut Env) {
        for group in self.replication.hosted.iter() {
            let is_due = self.ledger().settled(group, env.ctx.now_ms).is_some();
            if is_due && self.is_primary(group) && self.is_leased(env, group) {
                self.engine.effects_mut().forget_settled(group, env.ctx.now_ms);
                self.log_changes(env);
            }
        }
    }

    /// The transactions that this shard must resolve now.
    pub(crate) fn take_due_records(&mut self, env: &Env) -> Vec<(Commit, State)> {
        let is_primary = |group| self.replication.primary_epoch(group).is_some();
        self.engine.effects_mut().ledger.take_due(env.ctx.now_ms, is_primary)
    }
}
