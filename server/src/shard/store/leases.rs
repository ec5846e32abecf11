//! Read leases. A primary serves a read locally while no other node can become primary, provided
//! that the value cannot be lost in a failover.
//!
//! ```text
//!   tick ─► LeaseRequest ─► the replicas' shards ─► LeaseGrant ─► lease expiry of each group
//! ```

use std::sync::atomic::Ordering::Relaxed;

use velodrome_config::Consistency;
use velodrome_ring::cluster::{Cluster, group_of};
use velodrome_ring::replication::{Member, Promise};

use crate::cluster::replication::{Groups, ReadStatus, Replication};
use crate::log::handle::SENDER;
use crate::mail::batch::{Caller, Message};
use crate::mail::groups::SHARED_LOG;
use crate::planted::Bug;
use crate::shard::env::Env;
use crate::shard::store::Store;

impl Store {
    /// Whether this shard's values in a slot are the latest and cannot be lost: it has the lease, and
    /// a quorum has the slot's last entry. Always true on a standalone node.
    #[inline]
    pub(crate) fn is_settled(&self, env: &Env, slot: u16) -> bool {
        !self.is_replicated() || {
            let ReadStatus { leased_until_ms, confirmed } = self.read_status(env, group_of(slot));
            env.ctx.now_ms < leased_until_ms
                && !env.is_cut_off()
                && confirmed.is_some_and(|it| {
                    it == u64::MAX || env.log.last_entry(slot).load(Relaxed) <= it
                })
                && !self.ledger().is_in_doubt(slot)
        }
    }

    /// Whether this shard has a lease on a group, so that no other can currently be its primary.
    #[inline]
    pub(crate) fn is_leased(&self, env: &Env, group: u16) -> bool {
        env.ctx.now_ms < self.read_status(env, group).leased_until_ms
    }

    #[inline]
    fn read_status(&self, env: &Env, group: u16) -> ReadStatus {
        let Replication { shared, hosted, read_status, .. } = &self.replication;
        match env.config.consistency {
            Consistency::One if shared.is_some() || hosted.contains(group.into()) => {
                ReadStatus::FINAL
            }
            _ if shared.is_some() => env.log.read_status(),
            _ => read_status.get(usize::from(group)).copied().unwrap_or(ReadStatus::FINAL),
        }
    }

    /// Adds the groups that must confirm what a command reads in these slots.
    pub(crate) fn note_reads(
        &self,
        env: &Env,
        caller: &Caller,
        slots: &[u16],
        groups: &mut Groups,
    ) {
        for &slot in slots {
            let is_final = caller.consistency.is_none() && self.is_settled(env, slot);
            if !is_final && !groups.contains(&group_of(slot)) {
                groups.push(group_of(slot));
            }
        }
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
        self.replication.has_new_leases = true;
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
        self.replication.has_new_leases = true;
    }

    /// Recomputes until when each group may serve reads, if the leases have changed.
    pub(super) fn renew_reads(&mut self, env: &Env) {
        if std::mem::take(&mut self.replication.has_new_leases) && !self.shares_log() {
            self.replication.hosted.iter().for_each(|it| self.update_read_status(env, it, true));
        }
    }

    /// Follows a group's commit index, and its lease if that has expired or may have changed.
    #[inline]
    pub(super) fn update_read_status(&mut self, env: &Env, group: u16, is_lease_changed: bool) {
        let Replication { replicas, read_status, leases, has_resumed, .. } = &mut self.replication;
        let Some(replica) = &replicas[usize::from(group)] else { return };
        let status = &mut read_status[usize::from(group)];
        let is_expired = status.leased_until_ms <= env.ctx.now_ms;
        if is_expired || is_lease_changed {
            status.leased_until_ms = replica.leased_until_ms(|member| {
                let grantor = env.routes.replica_address(group, member);
                grantor.map_or(0, |grantor| leases.lasts_until_ms(grantor))
            });
        }
        // While all is confirmed, reads need not look up their slots.
        let confirmed =
            replica.is_confirmed().then_some(u64::MAX).or_else(|| replica.commit_index());
        *has_resumed |= is_expired && env.ctx.now_ms < status.leased_until_ms
            || status.confirmed.is_none() && confirmed.is_some();
        status.confirmed = confirmed;
    }

    /// Stops or resumes slots after their group's records or its role have changed.
    pub(super) fn update_doubt(&mut self, group: u16) {
        let is_primary = self.is_primary(group) && !Bug::ServingInDoubt.is_planted();
        self.replication.has_resumed |=
            self.engine.effects_mut().ledger.update_doubt(group, is_primary);
    }
}
