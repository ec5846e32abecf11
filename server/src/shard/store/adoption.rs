//! Adopts cluster states: the groups that this store has, their logs, and its role in them.

use velodrome_ids::{GroupId, LogId};
use velodrome_ring::cluster::core_in_order;
use velodrome_ring::replication::{Member, RESEND_MS, Replica, SEAL_MS_MAX, Standing};

use crate::durability::positions::{in_separate_log, recovered_in};
use crate::log::round::Report;
use crate::log::updates::Update;
use crate::mail::replication::Change;
use crate::shard::env::Env;
use crate::shard::store::Store;

impl Store {
    /// Takes on the groups that a state with separate logs assigns to this store.
    pub(crate) fn adopt_replicas(&mut self, env: &mut Env, update: &Update) {
        let &Update { ref cluster, me } = update;
        if self.replication.me != Some(me) {
            // A state that contains this incarnation is newer than any that an earlier incarnation
            // promised to obey.
            if !cluster.is_member(me) {
                return;
            }
            self.begin_incarnation(env, update);
        }
        let leases = std::mem::take(&mut self.replication.leases);
        for (group, state) in GroupId::all().zip(&cluster.groups) {
            let is_assigned = state.core(me.node) == Some(env.id);
            if !self.replication.hosted.contains(group) {
                if !is_assigned {
                    continue;
                }
                self.add_replica(env, group, Standing::default());
                self.engine.set_replica(group.slots(), true, env.ctx.now_ms);
            }
            self.step(env, group, |replica, _, actions| {
                replica.configure(&state.configuration, &leases, actions);
            });
            if !is_assigned {
                self.replication.set_replica(group, None);
                self.clear_group(env, group);
                self.replication.unlogged_positions.add(group);
            }
        }
        self.replication.leases = leases;
        self.end_adoption(env, update);
    }

    /// Makes a new store serve nothing until the log hands it the state that its routes have.
    pub(crate) fn await_log_adoption(&mut self) {
        if !self.is_replicated() {
            self.drop_replicas();
        }
    }

    /// Adopts a state that has a shared log, or follows one. That log is at `position`.
    pub(super) fn adopt_from_log(
        &mut self,
        env: &mut Env,
        update: &Update,
        position: Standing,
        report: &mut Report,
    ) {
        if self.replication.me != Some(update.me) {
            report.recovered = self.begin_incarnation(env, update);
        }
        match (self.replication.has_one_order(), update.cluster.shares_log()) {
            (false, true) => self.merge_logs(env, update, report),
            (true, false) => self.replication.split(|| new_replica(env, update.me, position)),
            (false, false) | (true, true) => {}
        }
        match update.cluster.shares_log() {
            true => self.adopt_groups(env, update, report),
            false => self.adopt_replicas(env, update),
        }
        self.find_lease_grantors(env, &update.cluster);
    }

    /// Becomes the shared log's primary in an epoch, or else a follower.
    pub(super) fn set_log_role(&mut self, env: &mut Env, epoch: Option<u32>) {
        // What cannot be rolled back must reach the log while this store is still its primary.
        self.replication.hosted.iter().for_each(|group| self.abort_changes_to(env, group));
        self.log_changes(env);
        self.replication.set_shared_role(epoch);
        self.replication.hosted.iter().for_each(|it| self.set_role(env, it, epoch.is_some()));
        // An entry would trim the backlog before the replicas have said what they lack.
        self.engine.effects_mut().expires_from_ms = env.ctx.now_ms + RESEND_MS;
    }

    /// Starts a new incarnation. This store's data and promises are void, except for what was
    /// recovered from disk. If there is any, it returns the position of the shared log there.
    fn begin_incarnation(&mut self, env: &mut Env, update: &Update) -> Option<Standing> {
        let Update { cluster, me } = update;
        for group in self.replication.hosted.iter() {
            self.step(env, group, |replica, _, actions| replica.cancel(|_| true, actions));
        }
        self.send_decided_replies(env);
        self.replication.me = Some(*me);
        self.drop_replicas();
        let consumers = self.engine.effects_mut();
        (consumers.is_recording, consumers.replicates) = (true, true);
        let recovered = recovered_in(cluster, &std::mem::take(&mut self.replication.recovered));
        let log = recovered.get(&LogId::SHARED).copied().unwrap_or_default();
        for (group, state) in GroupId::all().zip(&cluster.groups) {
            match recovered.get(&group.own_log()).filter(|_| state.core(me.node) == Some(env.id)) {
                Some(at) if cluster.shares_log() => self.add_replica(env, group, *at),
                Some(at) => self.add_replica(env, group, in_separate_log(*at, log)),
                None => self.clear_group(env, group),
            }
            if core_in_order(group, env.node_state.shard_count() as u16) == env.id {
                self.replication.unlogged_positions.add(group);
            }
        }
        (!self.replication.hosted.is_empty()).then_some(log)
    }

    fn drop_replicas(&mut self) {
        self.replication.reset();
        self.records_changes = true;
    }

    fn add_replica(&mut self, env: &Env, group: GroupId, position: Standing) {
        let replica = new_replica(env, self.replication.me.expect("it has begun"), position);
        self.replication.set_replica(group, Some(replica));
    }

    /// Ends the groups' own logs, and reports where they have stopped.
    fn merge_logs(&mut self, env: &mut Env, Update { cluster, me }: &Update, report: &mut Report) {
        // A node that was cut off may still take itself for a primary.
        let mut sealed = cluster.first_configuration().clone();
        sealed.primary = None;
        for group in self.replication.hosted.iter() {
            self.step(env, group, |replica, _, actions| {
                replica.configure(&sealed, &Default::default(), actions);
            });
            if cluster.groups[group.index()].core(me.node) == Some(self.id) {
                report.groups.push((group, self.replication.replication_position(group)));
            }
        }
        self.replication.merge();
        self.log_changes(env);
    }

    /// Takes on the groups that a state with a shared log assigns to this store.
    fn adopt_groups(&mut self, env: &mut Env, update: &Update, report: &mut Report) {
        for (group, state) in GroupId::all().zip(&update.cluster.groups) {
            let is_assigned = state.core(update.me.node) == Some(self.id);
            if is_assigned == self.replication.hosted.contains(group) {
                continue;
            }
            if is_assigned {
                self.replication.hosted.add(group);
                self.engine.set_replica(group.slots(), true, env.ctx.now_ms);
            } else {
                self.replication.hosted.remove(group);
                self.clear_group(env, group);
            }
            report.groups.push((group, Standing::default()));
        }
        self.end_adoption(env, update);
    }

    fn end_adoption(&mut self, env: &Env, Update { cluster, .. }: &Update) {
        self.replication.leases.configure(cluster.seals());
        // With expiry in any group, the replicas of all would never be at the primary's position.
        let is_draining = |group: GroupId| {
            let configuration = &cluster.groups[group.index()].configuration;
            configuration.regrouping_primary().is_some()
                || cluster.shares_log() && configuration.wanted.is_some()
        };
        let from_ms = &mut self.engine.effects_mut().expires_from_ms;
        *from_ms = match self.replication.hosted.iter().any(is_draining) {
            true => env.ctx.now_ms + SEAL_MS_MAX,
            false => (env.ctx.now_ms + RESEND_MS).min(*from_ms),
        };
    }
}

fn new_replica(env: &Env, me: Member, position: Standing) -> Replica<Change> {
    Replica::returned(me, position).with_pool(&env.node_state.backlog_pool)
}
