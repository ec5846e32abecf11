//! Read leases. A primary serves a read locally while no other node can become primary, provided
//! that the value cannot be lost in a failover.
//!
//! ```text
//!   tick ─► LeaseRequest ─► the replicas' shards ─► LeaseGrant ─► lease expiry of each group
//! ```

use velodrome_config::Consistency;
use velodrome_ring::cluster::{Cluster, group_of};
use velodrome_ring::replication::{Action, Member, Promise};

use crate::cluster::log::handle::SENDER;
use crate::cluster::replication::ReadLeases;
use crate::mail::batch::Message;
use crate::mail::groups::SHARED_LOG;
use crate::mail::replication::Change;
use crate::planted::Bug;
use crate::shard::env::Env;
use crate::shard::store::Store;

/// Whether a change affects a key.
fn touches(change: &Change, key: &[u8]) -> bool {
    change.effects().any(|effect| effect.key().is_none_or(|changed| changed == key))
}

impl Store {
    /// Whether this shard's value of a key is the latest and cannot be lost. Always true on a
    /// standalone node.
    #[inline]
    pub(crate) fn has_latest(&self, env: &Env, slot: u16, key: &[u8]) -> bool {
        self.is_settled(env, slot) || self.has_latest_of(env, slot, key)
    }

    /// Like `has_latest`, for all keys of a slot.
    #[inline]
    pub(crate) fn is_settled(&self, env: &Env, slot: u16) -> bool {
        let group = group_of(slot);
        env.ctx.now_ms < self.replication.read_leases.confirmed_until_ms[usize::from(group)]
            || self.has_log_lease(env)
                && (env.log.is_confirmed(slot) || env.config.consistency == Consistency::One)
                && !self.ledger().is_in_doubt(slot)
    }

    #[inline]
    fn has_log_lease(&self, env: &Env) -> bool {
        self.shares_log()
            && (env.log.is_leased(env.ctx.now_ms) || env.config.consistency == Consistency::One)
    }

    /// Like `has_latest`, while the key's group has unacknowledged changes, possibly to other keys.
    #[cold]
    fn has_latest_of(&self, env: &Env, slot: u16, key: &[u8]) -> bool {
        let group = group_of(slot);
        let replica = self.replication.replica(group);
        !self.ledger().is_in_doubt(slot)
            && self.is_leased(env, group)
            && replica.is_some_and(|it| it.is_confirmed() || !it.may_lose(|it| touches(it, key)))
    }

    /// Whether this shard has a lease on a group, so that no other can currently be its primary.
    #[inline]
    pub(crate) fn is_leased(&self, env: &Env, group: u16) -> bool {
        env.ctx.now_ms < self.replication.read_leases.leased_until_ms[usize::from(group)]
            || self.has_log_lease(env)
    }

    /// After a cluster change, collects the shards that replicate the groups of which this shard is
    /// primary.
    pub(crate) fn find_lease_grantors(&mut self, env: &mut Env, cluster: &Cluster) {
        let mut grantors = Vec::new();
        let log = cluster.first_configuration();
        if self.shares_log() && self.id == SENDER && log.primary == self.replication.me {
            let address_of = |it: &Member| env.routes.replica_address(SHARED_LOG, *it);
            // A learner's lease counts from the moment that its admission is proposed.
            grantors.extend(log.copies.iter().chain(&log.new_member()).filter_map(address_of));
        }
        for (group, _) in self.replication.primary_epochs().filter(|_| !self.shares_log()) {
            let replicas = cluster.groups[usize::from(group)].configuration.copies.iter();
            grantors.extend(replicas.filter_map(|it| env.routes.replica_address(group, *it)));
        }
        grantors.sort_unstable();
        grantors.dedup();
        self.replication.lease_grantors = grantors;
        self.request_leases(env);
        self.replication.read_leases.are_stale = true;
    }

    /// Requests read leases. Must be called several times per lease duration.
    pub(crate) fn request_leases(&mut self, env: &mut Env) {
        let requested_ms = env.ctx.now_ms;
        for &grantor in &self.replication.lease_grantors {
            if env.has_link(grantor) {
                env.send(grantor, Message::LeaseRequest { requested_ms });
            }
        }
    }

    /// Grants a read lease to the primary at `from`.
    pub(crate) fn grant_lease(&mut self, env: &mut Env, from: u16, requested_ms: u64) {
        let Some(to) = env.routes.peer(from).map(|peer| peer.member) else { return };
        let mut promise = self.replication.leases.promise(env.ctx.now_ms, to, requested_ms);
        if self.id == SENDER {
            // It binds the shared log too, which the primary may have before this node does.
            let of_log = env.with_log(|log| log.grant_lease(to, requested_ms));
            promise.seals = promise.seals.max(of_log.seals);
        }
        env.send(from, Message::LeaseGrant(promise));
    }

    /// Records a lease: the shard at `from` will not help elect another primary until it expires.
    pub(crate) fn take_lease(&mut self, env: &mut Env, from: u16, promise: Promise) {
        let sender = env.routes.peer(from).filter(|it| from == it.addresses.start + SENDER);
        if let Some(member) = sender.map(|it| it.member).filter(|_| self.id == SENDER) {
            env.with_log(|log| log.take_lease((member, from), promise));
        }
        self.replication.leases.take(env.ctx.now_ms, from, promise);
        self.replication.read_leases.are_stale = true;
    }

    /// Recomputes until when each group may serve reads, if the leases have changed.
    pub(super) fn renew_reads(&mut self, env: &Env) {
        if std::mem::take(&mut self.replication.read_leases.are_stale) && !self.shares_log() {
            self.replication.hosted.iter().for_each(|group| self.renew_reads_of(env, group));
        }
    }

    /// Updates a group's read state, since the end of a turn may have confirmed its changes, or
    /// gained or lost a lease.
    #[inline]
    pub(super) fn settle_reads_of(&mut self, env: &Env, group: u16, actions: &[Action<Change>]) {
        let is_changing = actions.iter().any(|action| matches!(action, Action::Propose(_)));
        if is_changing || !self.is_leased(env, group) {
            return self.renew_reads_of(env, group);
        }
        self.confirm_reads_of(env, group);
    }

    /// Lets a group's lease cover all its keys, unless some change could still be lost.
    #[inline]
    fn confirm_reads_of(&mut self, env: &Env, group: u16) {
        let Some(replica) = &self.replication.replicas[usize::from(group)] else { return };
        let ReadLeases { leased_until_ms, confirmed_until_ms, .. } =
            &mut self.replication.read_leases;
        let is_confirmed = (replica.is_confirmed() || env.config.consistency == Consistency::One)
            && !self.engine.effects().ledger.has_doubt(group);
        confirmed_until_ms[usize::from(group)] =
            if is_confirmed { leased_until_ms[usize::from(group)] } else { 0 };
    }

    pub(super) fn renew_reads_of(&mut self, env: &Env, group: u16) {
        let was_leased = self.is_leased(env, group);
        let Some(replica) = &self.replication.replicas[usize::from(group)] else { return };
        let leased_until_ms = match env.config.consistency {
            Consistency::One => u64::MAX,
            _ => replica.leased_until_ms(|member| {
                let grantor = env.routes.replica_address(group, member);
                grantor.map_or(0, |grantor| self.replication.leases.lasts_until_ms(grantor))
            }),
        };
        let leases = &mut self.replication.read_leases;
        leases.leased_until_ms[usize::from(group)] = leased_until_ms;
        leases.have_resumed |= !was_leased && env.ctx.now_ms < leased_until_ms;
        self.confirm_reads_of(env, group);
    }

    /// Stops or resumes slots after their group's records or its role have changed.
    pub(super) fn update_doubt(&mut self, env: &Env, group: u16) {
        let is_primary = self.is_primary(group) && !Bug::ServingInDoubt.is_planted();
        if self.engine.effects_mut().ledger.update_doubt(group, is_primary) {
            self.renew_reads_of(env, group);
            self.replication.read_leases.have_resumed = true;
        }
    }
}
