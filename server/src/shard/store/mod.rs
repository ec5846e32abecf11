//! The store: the half of a shard that owns keys. It knows no connection.
//!
//! | module | job |
//! |---|---|
//! | `admission`, `locks`, `operations` | whether a command may run, locks and commit, running it |
//! | `replies` | defers replies until the log and enough replicas have the changes |
//! | `listeners` | blocked clients, client tracking and keyspace notifications |
//! | `quota`, `memory_requests`, `maintenance` | its share of the node's memory |
//! | `replication`, `leases`, `replica_memory` | its replicas |
//! | `aof`, `snapshot` | its files |

pub(crate) mod admission;
mod aof;
mod leases;
mod listeners;
mod locks;
pub(crate) mod maintenance;
mod memory_requests;
pub(crate) mod operations;
mod quota;
mod replica_memory;
mod replication;
pub(crate) mod replies;
mod snapshot;

use crate::cluster::replication::Replication;
use crate::durability::aof::Backpressure;
use crate::durability::handover::{AofHandle, AwaitingFsync, SnapshotCursor};
use crate::mail::deferred::DeferredReplies;
use crate::shard::consumers::Engine;
use crate::shard::env::Env;
use crate::shard::store::memory_requests::MemoryRequests;
use crate::shard::store::quota::NodeLimits;

/// A shard's data, with its locks, its memory quota, its replicas and its files.
pub(crate) struct Store {
    pub(crate) engine: Engine,
    /// When a delayed memcached `flush_all` is due.
    pub(crate) flush_at_ms: Option<u64>,
    /// The system clock was stepped, so the expiry times on disk are stale.
    pub(crate) needs_snapshot: bool,
    /// How many turns have been spent freeing memory for the waiting large value.
    reclaim_turns: u32,
    /// The node-wide limits from which this shard's quota is derived.
    node_limits: NodeLimits,
    pub(crate) memory_requests: MemoryRequests,
    pub(crate) replication: Replication,
    /// Replies deferred until an fsync or until replicas acknowledge.
    pub(crate) deferred_replies: DeferredReplies,
    pub(crate) aof: Option<AofHandle>,
    awaiting_fsync: AwaitingFsync,
    /// Backpressure from the append-only log for this turn.
    pub(crate) aof_backpressure: Backpressure,
    pub(crate) snapshot_cursor: SnapshotCursor,
    /// This shard's changes are replicated or written to the append-only log.
    pub(crate) records_changes: bool,
}

impl Store {
    pub(super) fn new(env: &Env, mut engine: Engine) -> Self {
        engine.effects_mut().events.classes = env.config.keyspace_events;
        engine.effects_mut().refresh_listeners();
        let mut store = Self {
            engine,
            flush_at_ms: None,
            needs_snapshot: false,
            reclaim_turns: 0,
            node_limits: NodeLimits::of(&env.node_state, &env.config),
            memory_requests: MemoryRequests::default(),
            replication: Replication::default(),
            deferred_replies: DeferredReplies::default(),
            aof: None,
            awaiting_fsync: AwaitingFsync::default(),
            aof_backpressure: Backpressure::Admit,
            snapshot_cursor: SnapshotCursor::default(),
            records_changes: false,
        };
        store.join_memory(env);
        store
    }
}
