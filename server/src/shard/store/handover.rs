//! What the threads that use a store one after the other must know of each other.

use velodrome_atomics::ShardSet;
use velodrome_ids::ShardId;
use velodrome_transactions::Position;

use crate::limits::MAINTENANCE_STEPS_PER_LOAN_MAX;
use crate::planted::Bug;
use crate::shard::env::Env;
use crate::shard::search;
use crate::shard::store::Store;
use crate::shard::store::maintenance::WALL_STEP_MS_MIN;

/// When a store's owner will next wake by itself.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Alarms {
    /// Its timer for maintenance.
    pub(crate) due_ms: u64,
    /// Whether a tick is coming, which publishes the store's metrics.
    pub(crate) is_ticking: bool,
}

/// What a store's last user has left for the next.
#[derive(Debug, Default)]
pub(super) struct Handover {
    /// Nothing has run at a later position, or with a later clock.
    position: Position,
    now_ms: u64,
    alarms: Alarms,
    /// The owner's, when it lent the store.
    cluster: ClusterView,
    /// It was borrowed since its owner last had it.
    was_borrowed: bool,
    /// The shards with requests that wait until a lock is released.
    lock_watchers: ShardSet,
}

/// The revision of the cluster state that a shard has, and how many nodes it is linked to.
#[derive(Debug, Default, PartialEq, Eq)]
struct ClusterView(Option<(u64, usize)>);

impl ClusterView {
    #[inline]
    fn of(env: &Env) -> Self {
        Self(env.routes.cluster.as_ref().map(|it| (it.revision, env.links.peer_count())))
    }
}

impl Store {
    pub(crate) fn position(&self) -> Position {
        self.handover.position
    }

    #[inline]
    pub(crate) fn now_ms(&self) -> u64 {
        self.handover.now_ms
    }

    /// Whether this shard would do with the store what its owner does. A sleeping owner notices a
    /// step of the system clock late, and each shard adopts a cluster state in its own time.
    #[inline]
    pub(crate) fn admits_borrower(&self, env: &mut Env) -> bool {
        let is_standalone = self.handover.cluster.0.is_none() && !env.routes.is_clustered();
        self.consumers().wall_offset_ms.abs_diff(env.ctx.wall_offset_ms) <= 2 * WALL_STEP_MS_MIN
            && (is_standalone || self.may_be_replicated_by(env))
    }

    #[inline(never)]
    fn may_be_replicated_by(&self, env: &mut Env) -> bool {
        // A key's notifications keep their order only on one link.
        let may_notify = (!self.replication.lease_grantors.is_empty()
            || self.replication.leads_log())
            && self.consumers().events.classes.is_enabled();
        self.handover.cluster == ClusterView::of(env)
            && env.ctx.now_ms >= self.replication.resyncs_until_ms
            && !(may_notify && env.may_have_remote_subscribers())
    }

    /// Prepares the store for being lent.
    #[inline]
    pub(crate) fn begin_lending(&mut self, env: &Env, alarms: Alarms) {
        (self.handover.alarms, self.handover.cluster) = (alarms, ClusterView::of(env));
        self.engine.effects_mut().has_changed = false;
        self.hand_over(env);
    }

    /// Whether the store was borrowed since the last call.
    #[inline]
    pub(crate) fn take_was_borrowed(&mut self) -> bool {
        std::mem::take(&mut self.handover.was_borrowed)
    }

    /// Does for a borrowed store what its owner does at the end of a turn. Returns the shards to
    /// wake, among them the owner if there is work left for it.
    pub(crate) fn end_loan(&mut self, env: &mut Env) -> ShardSet {
        self.handover.was_borrowed = true;
        self.outdate_metrics(env);
        self.hand_over(env);
        let needs_upkeep = self.consumers().has_changed && self.follow_up_changes(env);
        if self.uses_log(env) {
            self.add_to_entry(env);
            if !Bug::LateNumber.is_planted() {
                env.log.append(env.ctx.now_ms);
            }
        }
        let mut woken = self.take_lock_watchers();
        if needs_upkeep || !self.handover.alarms.is_ticking || self.has_work(env) {
            woken.insert(self.id);
        }
        woken
    }

    /// Tells the node that this store may have counted more than it has published.
    #[inline]
    pub(crate) fn outdate_metrics(&mut self, env: &Env) {
        if std::mem::take(&mut self.published.is_current) {
            env.node_state.gauges[self.id.index()].store_freshness.outdate();
        }
    }

    /// Does a little maintenance. Returns whether the owner must do more, or sooner than it plans.
    fn follow_up_changes(&mut self, env: &Env) -> bool {
        let progress = self.engine.maintain(env.ctx.now_ms, MAINTENANCE_STEPS_PER_LOAN_MAX);
        self.engine.effects_mut().has_changed = false;
        self.publish_fullness(env);
        progress.more
            || progress.next_due_ms.is_some_and(|due_ms| due_ms < self.handover.alarms.due_ms)
            || self.engine.has_compression_jobs()
            || search::needs_maintenance(&self.engine, env)
            || self.has_memory_to_request(env)
    }

    #[inline]
    fn hand_over(&mut self, env: &Env) {
        self.handover.position = env.mail.order.latest();
        self.handover.now_ms = env.ctx.now_ms;
    }

    /// Has a shard woken when a lock is next released.
    pub(crate) fn watch_locks(&mut self, shard: ShardId) {
        self.handover.lock_watchers.insert(shard);
    }

    /// The shards to wake because a lock has been released.
    #[inline]
    pub(crate) fn take_lock_watchers(&mut self) -> ShardSet {
        match self.participants().take_has_unlocked() {
            true => std::mem::take(&mut self.handover.lock_watchers),
            false => ShardSet::default(),
        }
    }
}
