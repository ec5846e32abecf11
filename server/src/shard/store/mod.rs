//! The store: the half of a shard that owns keys. It knows no connection.
//!
//! | module | job |
//! |---|---|
//! | `admission`, `locks`, `operations` | whether a command may run, locks and commit, running it |
//! | `long_command` | commands on thousands of elements, in time slices |
//! | `replies` | defers replies until the log and enough replicas have the changes |
//! | `wait` | `WAIT` and `WAITAOF` |
//! | `listeners` | blocked clients, client tracking and keyspace notifications |
//! | `quota`, `memory_requests`, `maintenance` | its share of the node's memory |
//! | `adoption` | its groups and roles in a cluster |
//! | `replication`, `changes` | replication in each turn and tick; its own changes and those of other primaries |
//! | `shared_log`, `group_logs` | its part in the shared log; in the logs of single groups |
//! | `leases`, `replica_memory` | reads as a primary; memory as a replica |
//! | `accesses` | shares reads with replicas |
//! | `atomic_commit` | its part in atomic commits across groups |
//! | `packed` | the settings of packed types |
//! | `queues` | reports lists and streams |
//! | `gauges` | publishes its metrics |
//! | `handover` | passes from its owner to a borrower and back |
//! | `aof`, `snapshot` | its files |

mod accesses;
pub(crate) mod admission;
mod adoption;
mod aof;
mod atomic_commit;
mod changes;
mod gauges;
mod group_logs;
pub(crate) mod handover;
mod leases;
mod listeners;
mod locks;
mod long_command;
pub(crate) mod maintenance;
mod memory_requests;
pub(crate) mod operations;
mod packed;
mod queues;
mod quota;
pub(crate) mod replica_memory;
mod replication;
pub(crate) mod replies;
mod shared_log;
mod slot_ages;
mod snapshot;
mod wait;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use velodrome_engine::{DATABASES_MAX, TtlEstimates};
use velodrome_ids::ShardId;

use crate::cluster::ledger::Ledger;
use crate::durability::aof::{Aof, Backpressure};
use crate::durability::snapshot::cursor::SnapshotCursor;
use crate::mail::deferred::DeferredReplies;
use crate::shard::consumers::{Consumers, Engine};
use crate::shard::env::Env;
use crate::shard::kept;
use crate::shard::replication::Replication;
use crate::shard::store::handover::Handover;
use crate::shard::store::memory_requests::MemoryRequests;
use crate::shard::store::quota::NodeLimits;
use crate::shard::store::slot_ages::SlotAges;
use crate::shard::store::wait::FsyncWaits;

/// A shard's data, with its locks, its memory quota, its replicas and its files.
pub(crate) struct Store {
    /// The shard that owns it.
    id: ShardId,
    handover: Handover,
    published: Published,
    engine: Engine,
    /// When a delayed memcached `flush_all` is due.
    flush_at_ms: Option<(u8, u64)>,
    /// Before this time, a refused `flush_all` is not logged again.
    next_flush_warning_ms: u64,
    /// The system clock was stepped, so the expiry times on disk are stale.
    needs_snapshot: bool,
    /// How many turns have been spent freeing memory for the waiting large value.
    reclaim_turns: u32,
    /// The node-wide limits from which this shard's quota is derived.
    node_limits: NodeLimits,
    memory_requests: MemoryRequests,
    replication: Replication,
    /// Replies that wait for groups' own logs, and those to `WAIT`.
    deferred_replies: DeferredReplies,
    fsync_waits: FsyncWaits,
    slot_ages: SlotAges,
    /// `None` while it is disabled.
    aof: Option<Arc<Aof>>,
    /// How many bytes of its records count against the turn's budget.
    counted_bytes: usize,
    /// Backpressure from the files for this turn.
    aof_backpressure: Backpressure,
    /// `stop-writes-on-bgsave-error` rejects the writes of clients in this turn.
    has_failed_snapshot: bool,
    snapshot_cursor: SnapshotCursor,
    /// This shard's changes are replicated or written to a file.
    records_changes: bool,
    /// The most that one request or transaction may write, because a quorum could not store more.
    replicable_bytes_max: u64,
}

/// What a store remembers of its published metrics.
#[derive(Debug, Default)]
struct Published {
    /// A copy of `Gauges::store_freshness`, so that a borrower need not read that.
    is_current: bool,
    ttls: TtlEstimates,
    /// The changes, and the keys with a TTL, at the time of those estimates.
    ttl_basis: (u64, [u64; DATABASES_MAX]),
}

impl Store {
    pub(super) fn new(env: &Env, mut engine: Engine) -> Self {
        engine.effects_mut().events.classes = env.config.keyspace_events;
        engine.effects_mut().colocation = env.routes.colocation;
        engine.effects_mut().packed_settings = packed::settings(env);
        engine.effects_mut().refresh_listeners();
        let memory_bytes = env.node_state.memory_bytes_max.load(Relaxed);
        let mut store = Self {
            id: env.id,
            handover: Handover::default(),
            published: Published::default(),
            engine,
            flush_at_ms: None,
            next_flush_warning_ms: 0,
            needs_snapshot: false,
            reclaim_turns: 0,
            node_limits: NodeLimits::new(memory_bytes, env.config.max_items),
            memory_requests: MemoryRequests::default(),
            replication: Replication::default(),
            deferred_replies: DeferredReplies::default(),
            fsync_waits: FsyncWaits::default(),
            slot_ages: SlotAges::default(),
            aof: None,
            counted_bytes: 0,
            aof_backpressure: Backpressure::Admit,
            has_failed_snapshot: false,
            snapshot_cursor: SnapshotCursor::default(),
            replicable_bytes_max: u64::MAX,
            records_changes: false,
        };
        store.join_memory(env);
        store
    }

    pub(crate) fn attach_aof(&mut self, aof: Option<Arc<Aof>>) {
        self.aof = aof;
    }

    pub(crate) fn begin_turn(&mut self, now_ms: u64) {
        self.records_changes = self.is_replicated() || self.consumers().aof_records.is_some();
        self.participants().begin_turn(now_ms);
    }

    /// Whether it has work for its owner that needs no event to continue.
    #[inline]
    pub(crate) fn has_work(&self, env: &Env) -> bool {
        let consumers = self.consumers();
        self.has_transaction_work()
            || consumers.transactions.has_paused()
            || !consumers.events.is_empty()
            || consumers.readers.has_invalidations()
            || self.replication.has_work(env.coalescing.delayed().contains(self.id))
    }

    /// Whether transactions can continue here, or blocked clients be served.
    #[inline]
    pub(crate) fn has_transaction_work(&self) -> bool {
        self.consumers().transactions.has_work() || self.consumers().waiters.is_touched()
    }

    #[inline]
    pub(crate) fn ledger(&self) -> &Ledger {
        &self.consumers().ledger
    }

    #[inline]
    pub(crate) fn id(&self) -> ShardId {
        self.id
    }

    #[inline]
    pub(crate) fn engine(&self) -> &Engine {
        &self.engine
    }

    #[inline]
    pub(crate) fn engine_mut(&mut self) -> &mut Engine {
        &mut self.engine
    }

    #[inline]
    pub(crate) fn consumers(&self) -> &Consumers {
        self.engine.effects()
    }

    #[inline]
    pub(crate) fn consumers_mut(&mut self) -> &mut Consumers {
        self.engine.effects_mut()
    }

    #[inline]
    pub(crate) fn is_replicated(&self) -> bool {
        self.replication.is_enabled()
    }

    /// Whether its changes may go to the node's log.
    #[inline]
    pub(crate) fn uses_log(&self, env: &Env) -> bool {
        self.is_replicated() || env.log.has_files()
    }

    /// Whether it may fill up with items that must not be evicted.
    #[inline]
    pub(crate) fn can_reject_writes(&self) -> bool {
        self.engine.policy().can_reject_writes() || kept::is_enabled(&self.engine)
    }

    /// Whether it has, and no other shard is about to make room.
    pub(crate) fn is_full(&self) -> bool {
        self.engine.is_full() && !kept::may_exceed_quota(&self.engine)
    }

    pub(crate) fn replication(&self) -> &Replication {
        &self.replication
    }

    pub(crate) fn replication_mut(&mut self) -> &mut Replication {
        &mut self.replication
    }

    pub(crate) fn aof(&self) -> Option<&Aof> {
        self.aof.as_deref()
    }

    pub(crate) fn aof_backpressure(&self) -> Backpressure {
        self.aof_backpressure
    }

    pub(crate) fn deferred_replies(&self) -> &DeferredReplies {
        &self.deferred_replies
    }
}
