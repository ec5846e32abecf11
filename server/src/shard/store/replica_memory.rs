//! Memory of replicas. A replica never acknowledges what it has not stored, and its primaries back
//! off before it is full.
//!
//! ```text
//!   used │ 15/16 of the limit         │ the limit              │ the limit plus the overdraft
//!        ┴────────────────────────────┴────────────────────────┴───────────────────────────────►
//!          primaries evict, or reject   writes already in        writes are declined, and the
//!          writes with OOM              flight are stored        group resynchronises later
//! ```
//!
//! After its limit was lowered, a replica's overdraft counts from the size that it had then. While
//! primaries reject writes, they send only what drains queues. A replica that the quorum needs therefore
//! gets a new overdraft with each tick.
//!
//! An *undersized* replica has a small fraction of a quorum's memory (`kept::is_undersized`). It reports
//! no shortage, and so falls out of sync instead of emptying the cluster.
//!
//! Kept or spared items can fill one shard while the others have a cache to evict. Those then report a shortage
//! too, and give the freed memory to that shard. Its writes go on up to its limit, and wait from there.

use std::sync::atomic::Ordering::Relaxed;

use velodrome_commands::OUT_OF_MEMORY;
use velodrome_engine::{Change as EngineChange, Effect, Policy};
use velodrome_ids::{GroupId, ShardId};
use velodrome_ring::logs::FIRST_GROUP;
use velodrome_ring::replication::Weight;

use crate::cluster::replication::Unavailable;
use crate::durability::aof::Backpressure;
use crate::limits::{
    REPLICA_EVICTION_STEPS_MAX, REPLICA_HEADROOM_SHARE, REPLICA_MEMORY_WAIT_MS_MAX,
    REPLICA_OVERDRAFT_BYTES_MIN, UNCONFIRMED_BYTES_MAX,
};
use crate::log::round::Capacity;
use crate::mail::batch::Message;
use crate::mail::replication::Change;
use crate::shard::consumers::Engine;
use crate::shard::env::Env;
use crate::shard::kept;
use crate::shard::store::Store;

/// For each report, a primary evicts the replica's shortfall divided by this. More reports are in
/// flight, also to other primaries.
const EVICTED_SHARE: u64 = 16;

/// Whether a cache is full of items that only other primaries can evict. A write to its own groups may
/// then exceed the limit as theirs do; the next one can evict it.
pub(crate) fn is_full_of_replicas(engine: &Engine, db: u8) -> bool {
    let target_headroom = engine.limits().memory_bytes_max / REPLICA_HEADROOM_SHARE;
    !(engine.policy().can_reject_writes()
        || engine.kept_databases().contains(db)
        || engine.can_evict_unspared())
        && (!kept::is_enabled(engine) || kept::is_cache_elsewhere(engine))
        && engine.replica_headroom() < 2 * target_headroom.cast_signed()
}

impl Store {
    /// Whether this store can take a primary's changes to a group. They may replace a range of it.
    pub(super) fn admits_changes<'a>(
        &mut self,
        env: &Env,
        group: GroupId,
        changes: impl Iterator<Item = &'a Change> + Clone,
        range: Option<(u64, Option<u64>)>,
    ) -> bool {
        let bytes: usize = changes.clone().map(Weight::bytes).sum();
        // No key is longer than its message.
        if bytes as i64 <= self.engine.replica_headroom()
            && self.engine.check(bytes, 0).is_ok()
            && !changes.clone().any(Change::may_amplify)
        {
            return true;
        }
        let effects = || changes.clone().flat_map(Change::effects);
        let written: usize = effects().map(|effect| effect.added_len()).sum();
        let fits = match range {
            // A resynchronisation leaves some of the overdraft to the groups that are in sync.
            Some((after, until)) => {
                let replaced = self.engine.range_bytes(group.slots(), after, until, written);
                let in_flight =
                    if self.is_replica_of(env, group) { self.in_flight_bytes(env) } else { 0 };
                let overdraft = self.overdraft() / 2 + in_flight;
                written.saturating_sub(replaced) as u64 <= self.capacity(overdraft)
            }
            None => written as u64 <= self.capacity_for_writes(env, group, self.overdraft()),
        };
        let is_storable = |effect: Effect<'_>| match effect.change {
            EngineChange::Written { key, .. } | EngineChange::Spliced { key, .. } => {
                self.engine.check(key.len(), 0).is_ok()
            }
            _ => true,
        };
        let admits = fits && effects().all(is_storable);
        if !admits {
            self.replication.shortages.warning.warn(env.ctx.now_ms);
        }
        admits
    }

    /// What this store can take of the shared log.
    pub(super) fn log_capacity(&self, env: &Env) -> Capacity {
        let overdraft = self.overdraft() + self.in_flight_bytes(env);
        let bytes = self.capacity_for_writes(env, FIRST_GROUP, overdraft);
        Capacity { bytes, key_len_max: self.engine.key_len_max() }
    }

    /// A learner gets less, because no primary stops writes for it.
    fn is_replica_of(&self, env: &Env, group: GroupId) -> bool {
        env.routes
            .cluster
            .as_ref()
            .zip(self.replication.me)
            .is_some_and(|(it, me)| it.groups[group.index()].configuration.copies.contains(&me))
    }

    fn capacity_for_writes(&self, env: &Env, group: GroupId, overdraft: u64) -> u64 {
        let allowed_bytes = self.replication.shortages.overdraft_from_bytes + overdraft;
        let growth = if self.is_replica_of(env, group) {
            allowed_bytes.saturating_sub(self.engine.stored_bytes())
        } else {
            0
        };
        self.capacity(overdraft).max(growth)
    }

    /// Renews the overdraft of a replica. As a primary, it refuses values that no quorum could store.
    pub(super) fn tick_replica_memory(&mut self, env: &Env) {
        let Some(cluster) = &env.routes.cluster else { return };

        let vitals = env.node_state.vitals();
        let led = self.replication.primary_epochs();
        let configuration_of = |group: GroupId| &cluster.groups[group.index()].configuration;
        let groups = led.map(|(group, _)| configuration_of(group));
        // The overdraft takes a smaller value, and a limit that was just raised is reported late.
        let value_bytes_max = vitals.quorum_memory_bytes(groups).max(REPLICA_OVERDRAFT_BYTES_MIN);
        self.engine.limit_large_values(value_bytes_max);
        self.limit_writes(env);
        kept::update_limit(&mut self.engine, env);
        let is_needed = |me| {
            let mut hosted = self.replication.hosted.iter().map(configuration_of);
            hosted.any(|it| vitals.needs_memory_of(cluster, it, me))
        };
        let is_renewed = self.engine.replica_headroom() >= 0
            || self.can_reject_writes() && self.replication.me.is_some_and(is_needed);
        let from = &mut self.replication.shortages.overdraft_from_bytes;
        let stored = self.engine.stored_bytes();
        *from = if is_renewed { stored } else { stored.min(*from) };
    }

    /// Limits writes to what a quorum can take as one entry. A replica that declined a larger one could never
    /// acknowledge the writes behind it, not even those that would free memory. New replicas or memory limits
    /// need this before the next tick.
    pub(crate) fn limit_writes(&mut self, env: &Env) {
        let Some(cluster) = &env.routes.cluster else { return };
        let node = &env.node_state;
        let groups = cluster.groups.iter().map(|group| &group.configuration);
        let limit = match node.vitals().quorum_memory_bytes(groups) {
            u64::MAX => node.memory_bytes_max.load(Relaxed),
            limit => limit,
        };
        // Replicas have the keys of this node's other shards too, and nothing would evict those.
        let is_pinned = self.can_reject_writes() && env.routes.are_together();
        let others = ShardId::all(node.shard_count())
            .zip(node.gauges.iter())
            .filter(|it| is_pinned && it.0 != self.id);
        let taken = others.map(|(_, gauges)| gauges.accounted_bytes.load(Relaxed)).sum();
        self.replicable_bytes_max = limit.saturating_sub(taken).max(REPLICA_OVERDRAFT_BYTES_MIN);
    }

    /// Whether one request or transaction that writes this much must be refused.
    #[inline]
    pub(crate) fn exceeds_replicas(&self, bytes: usize) -> bool {
        bytes as u64 > self.replicable_bytes_max
    }

    /// Counts the overdraft from the current size. Since the last tick, a replica may have grown by more.
    pub(crate) fn renew_overdraft(&mut self) {
        self.replication.shortages.overdraft_from_bytes = self.engine.stored_bytes();
    }

    /// Declining an entry of the shared log would stop all groups, so the overdraft then also covers all
    /// that a primary may have in flight.
    fn in_flight_bytes(&self, env: &Env) -> u64 {
        let bytes = if self.replication.has_one_order() { UNCONFIRMED_BYTES_MAX } else { 0 };
        (bytes / env.node_state.shard_count()) as u64
    }

    fn overdraft(&self) -> u64 {
        let share = self.engine.limits().memory_bytes_max / REPLICA_HEADROOM_SHARE;
        share.max(REPLICA_OVERDRAFT_BYTES_MIN)
    }

    /// How many more bytes fit. As in Redis, one write may exceed the limit, however large it is.
    fn capacity(&self, overdraft: u64) -> u64 {
        let engine = &self.engine;
        let headroom = self.engine.replica_headroom();
        let whole = engine.limits().memory_bytes_max + engine.effects().memory.spare_bytes();
        overdraft.saturating_add_signed(headroom).max(if headroom >= 0 { whole } else { 0 })
    }

    /// Reports to the shared log's primary if this follower is low on memory.
    pub(super) fn report_log_shortage(&mut self, env: &mut Env) {
        if self.is_short_replica() {
            let groups = self.replication.hosted.iter();
            let mut primaries: Vec<_> =
                groups.map(|it| env.routes.shard_of(it.slots().start)).collect();
            primaries.sort_unstable();
            primaries.dedup();
            primaries.retain(|address| env.has_link(*address));
            self.report_shortage(env, &primaries);
        }
    }

    /// Whether this replica is low on memory, or its primaries think so.
    pub(crate) fn is_short_replica(&self) -> bool {
        self.replication.shortages.has_notified() || self.lacking_bytes() > 0
    }

    /// Reports to the primaries at these addresses if this replica is low on memory.
    pub(super) fn report_shortage(&mut self, env: &mut Env, primaries: &[ShardId]) {
        let bytes = self.lacking_bytes();
        for &address in primaries.iter().filter(|_| bytes > 0) {
            self.replication.shortages.notify(address);
            env.send(address, Message::MemoryShortage { bytes });
        }
        self.end_shortage(env);
    }

    /// Notifies the primaries once they need not stop writes. Directly after a report, this makes them
    /// only evict.
    #[inline]
    pub(super) fn end_shortage(&mut self, env: &mut Env) {
        if self.replication.shortages.has_notified() && self.can_take_writes() {
            for address in self.replication.shortages.end() {
                if env.has_link(address) {
                    env.send(address, Message::MemoryShortage { bytes: 0 });
                }
            }
        }
    }

    /// A replica that cannot write applies nothing, so nothing that its primaries do would help it.
    /// An undersized one would have them evict nearly all keys.
    fn is_beyond_help(&self) -> bool {
        self.aof_backpressure == Backpressure::Reject || self.engine.effects().memory.is_undersized
    }

    /// The size of the items beyond the item limit, unless that limit is far too low to be meant.
    fn excess_item_bytes(&self) -> u64 {
        let engine = &self.engine;
        let limit = self.engine.limits().items_max;
        let is_undersized = limit.is_some_and(|items_max| {
            engine.policy() != Policy::NoEviction
                && engine.unkept_items() > items_max.saturating_mul(kept::UNDERSIZED_FACTOR)
        });
        if is_undersized { 0 } else { engine.replica_excess_bytes() }
    }

    fn can_take_writes(&self) -> bool {
        let engine = &self.engine;
        match kept::is_beside_cache(engine) {
            _ if self.is_beyond_help() => true,
            true => engine.replica_headroom() >= 0 && self.excess_item_bytes() == 0,
            false => self.lacking_bytes() == 0,
        }
    }

    fn lacking_bytes(&self) -> u64 {
        if self.is_beyond_help() {
            return 0;
        }
        let target_headroom =
            self.engine.limits().memory_bytes_max / REPLICA_HEADROOM_SHARE + self.bytes_to_donate();
        let shortfall = target_headroom.saturating_add_signed(-self.engine.replica_headroom());
        shortfall.max(self.excess_item_bytes())
    }

    /// Handles a report that the replica at `from` is low on memory, or has recovered. Only the
    /// primary may evict for it.
    pub(crate) fn replica_is_short(&mut self, env: &Env, from: ShardId, shortfall_bytes: u64) {
        let now_ms = env.ctx.now_ms;
        let lag = || {
            let peer = env.routes.peer(from);
            peer.and_then(|it| env.node_state.lags().remove(&it.member)).unwrap_or_default()
        };
        let report = (from, shortfall_bytes);
        let stored_bytes = self.engine.stored_bytes();
        let excess_bytes = self.replication.shortages.receive(now_ms, report, stored_bytes, lag);
        let mut evicted = 0;
        for _ in 0..REPLICA_EVICTION_STEPS_MAX {
            let freed_bytes = self.engine.evict_bytes(excess_bytes - evicted, now_ms);
            evicted += freed_bytes;
            if freed_bytes == 0 || evicted >= excess_bytes.min(shortfall_bytes / EVICTED_SHARE) {
                break;
            }
        }
    }

    /// Stops writes that need memory, if a replica of their group is low on it and this shard can
    /// evict nothing.
    #[inline]
    pub(super) fn check_replica_memory(
        &mut self,
        env: &Env,
        db: u8,
        group: GroupId,
    ) -> Result<(), Unavailable> {
        let now_ms = env.ctx.now_ms;
        if self.replication.shortages.reports(now_ms).next().is_none() {
            return Ok(());
        }
        // A transaction that has started writing runs to completion.
        let has_begun = self.participants().active().is_some_and(|journal| journal.has_written());
        let evicts = !self.can_reject_writes() || self.engine.evictable_items() > 0;
        let Some(cluster) = env.routes.cluster.as_ref().filter(|_| !evicts && !has_begun) else {
            return Ok(());
        };
        let members = &cluster.groups[group.index()].configuration.copies;
        let is_replica = |address| {
            members
                .iter()
                .any(|it| env.routes.replica_address(group.own_log(), *it) == Some(address))
        };
        let reports =
            self.replication.shortages.reports(now_ms).filter(|it| is_replica(it.address));
        let Some(since_ms) = reports.map(|it| it.since_ms).min() else { return Ok(()) };
        match kept::is_beside_cache(&self.engine) {
            true if now_ms < since_ms + REPLICA_MEMORY_WAIT_MS_MAX => Err(Unavailable::Retry),
            // The replica's next report evicts it.
            true if !self.engine.kept_databases().contains(db) => Ok(()),
            _ => Err(Unavailable::Error(OUT_OF_MEMORY)),
        }
    }
}
