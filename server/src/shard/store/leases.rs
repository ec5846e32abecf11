//! Read leases. A primary serves a read locally while no other node can become primary, provided
//! that the value cannot be lost in a failover.
//!
//! ```text
//!   tick ─► LeaseRequest ─► the replicas' shards ─► LeaseGrant ─► lease expiry of each group
//! ```

use std::sync::atomic::Ordering::Relaxed;

use velodrome_ids::{GroupId, ShardId, Slot};
use velodrome_ring::cluster::Cluster;
use velodrome_ring::replication::Promise;

use crate::cluster::replication::{Groups, ReadStatus};
use crate::log::handle::SENDER;
use crate::mail::batch::{Caller, Message};
use crate::planted::Bug;
use crate::shard::env::Env;
use crate::shard::store::Store;

impl Store {
    /// Whether this shard's values in a slot are the latest and cannot be lost: it has the lease, and
    /// a quorum has the slot's last entry. Always true on a standalone node.
    #[inline]
    pub(crate) fn is_settled(&self, env: &Env, slot: Slot) -> bool {
        !self.is_replicated() || {
            let ReadStatus { leased_until_ms, confirmed } =
                self.replication.read_status(env, slot.group());
            env.ctx.now_ms < leased_until_ms
                && !env.is_cut_off()
                && confirmed.is_some_and(|it| {
                    it == u64::MAX || env.log.last_entry(slot).load(Relaxed) <= it
                })
                && !self.ledger().is_in_doubt(slot)
        }
    }

    /// For how long reads have seen a slot at its current version. It must be settled and unlocked.
    pub(crate) fn age_ns(&mut self, revision: u64, slot: Slot, now_ns: u64) -> u64 {
        self.slot_ages.age_ns(revision, slot, self.engine.slot_version(slot), now_ns)
    }

    /// Whether this shard has a lease on a group, so that no other can currently be its primary.
    #[inline]
    pub(crate) fn is_leased(&self, env: &Env, group: GroupId) -> bool {
        env.ctx.now_ms < self.replication.read_status(env, group).leased_until_ms
    }

    /// Adds the groups that must confirm what a command reads in these slots.
    pub(crate) fn note_reads(
        &self,
        env: &Env,
        caller: &Caller,
        slots: &[Slot],
        groups: &mut Groups,
    ) {
        for &slot in slots {
            let is_final = caller.consistency.is_none() && self.is_settled(env, slot);
            if !is_final && !groups.contains(&slot.group()) {
                groups.push(slot.group());
            }
        }
    }

    /// Requests the leases that a new cluster state calls for.
    pub(crate) fn find_lease_grantors(&mut self, env: &mut Env, cluster: &Cluster) {
        self.replication.find_lease_grantors(env, cluster);
        self.request_leases(env);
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
    pub(crate) fn grant_lease(&mut self, env: &mut Env, from: ShardId, requested_ms: u64) {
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
    pub(crate) fn take_lease(&mut self, env: &mut Env, from: ShardId, promise: Promise) {
        let sender = env.routes.peer(from).filter(|it| from == it.addresses.address_of(SENDER));
        if let Some(member) = sender.map(|it| it.member).filter(|_| self.id == SENDER) {
            env.with_log(|log| log.take_lease((member, from), promise));
        }
        self.replication.leases.take(env.ctx.now_ms, from, promise);
        self.replication.has_new_leases = true;
    }

    /// Stops or resumes slots after their group's records or its role have changed.
    pub(super) fn update_doubt(&mut self, group: GroupId) {
        let is_primary = self.is_primary(group) && !Bug::ServingInDoubt.is_planted();
        self.replication.has_resumed |=
            self.engine.effects_mut().ledger.update_doubt(group, is_primary);
    }
}
