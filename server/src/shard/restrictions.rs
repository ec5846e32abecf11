//! What keeps a node from running a command, whichever route that has taken.
//!
//! A shard finds its [`Restrictions`] at the beginning of each turn. They judge the requests of its own
//! clients and of other nodes (`request/admit.rs`), and the steps of other nodes' transactions
//! (`transaction/runtime/remote.rs`). To add one, add a variant to [`Restriction`] and to its `ALL`.
//! `simulation/cluster/restrictions.rs` then tries every write under it, by every route.

use velodrome_commands::OUT_OF_MEMORY;
use velodrome_transactions::NO_REPLICAS;

use crate::durability::aof::{AOF_WRITE_ERROR, Backpressure};
use crate::durability::snapshot::SNAPSHOT_WRITE_ERROR;
use crate::shard::env::Env;
use crate::shard::store::Store;
use crate::shard::worker::Worker;

/// One reason why commands cannot run now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Restriction {
    /// The memory limit is below the node's minimum, and nothing may be evicted.
    OutOfMemory,
    /// The append-only log, a snapshot or the replicas are behind.
    SlowDisk,
    /// `CLIENT PAUSE WRITE`.
    PausedWrites,
    /// `CLIENT PAUSE ALL`.
    PausedClients,
    /// `min-replicas-to-write` is not met.
    TooFewReplicas,
    FailedLog,
    FailedSnapshot,
}

/// What becomes of a command that a restriction forbids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    Delay,
    Error(&'static str),
}

/// What a command, an `EXEC` or a step of a transaction would do on this node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Demand {
    /// It takes memory, and has not been admitted yet.
    pub(crate) grows: bool,
    /// It may change keys of which this node is the primary.
    pub(crate) uses_disk: bool,
    /// It is a client's write. A script is judged by its calls instead.
    pub(crate) needs_replicas: bool,
    pub(crate) is_paused_with_writes: bool,
    pub(crate) is_paused_with_all: bool,
}

/// The restrictions that are in force in this turn.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Restrictions {
    /// A bit for each.
    in_force: u8,
    needs_checks: bool,
    /// One that a simulation has put into force.
    #[cfg(test)]
    pub(crate) imposed: Option<Restriction>,
}

const _: () = assert!(Restriction::ALL.len() <= u8::BITS as usize);

impl Restriction {
    /// If several forbid a command, the first one decides.
    pub(crate) const ALL: [Self; 7] = [
        Self::OutOfMemory,
        Self::SlowDisk,
        Self::PausedWrites,
        Self::PausedClients,
        Self::TooFewReplicas,
        Self::FailedLog,
        Self::FailedSnapshot,
    ];

    #[inline(always)]
    fn is_in_force(self, env: &Env, store: &Store, worker: &Worker) -> bool {
        match self {
            Self::OutOfMemory => store.is_starved(env),
            Self::SlowDisk => store.aof_backpressure() == Backpressure::Delay,
            Self::PausedWrites => worker.is_pausing(env) && worker.clients().pause.writes_only,
            Self::PausedClients => worker.is_pausing(env) && !worker.clients().pause.writes_only,
            Self::TooFewReplicas => env.lacks_replicas,
            Self::FailedLog => store.aof_backpressure() == Backpressure::Reject,
            Self::FailedSnapshot => store.has_failed_snapshot(),
        }
    }

    fn forbids(self, demand: Demand) -> bool {
        match self {
            Self::OutOfMemory => demand.grows,
            Self::SlowDisk | Self::FailedLog | Self::FailedSnapshot => demand.uses_disk,
            Self::PausedWrites => demand.is_paused_with_writes,
            Self::PausedClients => demand.is_paused_with_all,
            Self::TooFewReplicas => demand.needs_replicas,
        }
    }

    pub(crate) fn refusal(self) -> Refusal {
        match self {
            Self::OutOfMemory => Refusal::Error(OUT_OF_MEMORY),
            Self::SlowDisk | Self::PausedWrites | Self::PausedClients => Refusal::Delay,
            Self::TooFewReplicas => Refusal::Error(NO_REPLICAS),
            Self::FailedLog => Refusal::Error(AOF_WRITE_ERROR),
            Self::FailedSnapshot => Refusal::Error(SNAPSHOT_WRITE_ERROR),
        }
    }

    #[inline(always)]
    fn bit(self) -> u8 {
        1 << self as u8
    }
}

impl Restrictions {
    /// Finds out which are in force now.
    #[inline]
    pub(super) fn review(&mut self, env: &Env, store: &Store, worker: &Worker) {
        self.in_force = 0;
        for restriction in Restriction::ALL {
            if restriction.is_in_force(env, store, worker) || self.is_imposed(restriction) {
                self.in_force |= restriction.bit();
            }
        }
        self.needs_checks = !self.is_empty()
            || env.thresholds.is_monitored
            || env.mail.waiting.has_restricted()
            || env.node_state.is_loading()
            || env.routes.awaits_cluster()
            || !env.routes.colocation.closed().is_empty()
            || env.node_state.busy_scripts.is_any_busy();
    }

    /// Whether this shard must see each command before it runs: under a restriction, for a monitor,
    /// or while the node cannot serve all clients. It then neither lends nor borrows stores.
    #[inline(always)]
    pub(crate) fn need_checks(&self) -> bool {
        self.needs_checks
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.in_force == 0
    }

    #[inline]
    pub(crate) fn has(&self, restriction: Restriction) -> bool {
        self.in_force & restriction.bit() != 0
    }

    /// Whether any makes commands wait.
    pub(crate) fn cause_delays(&self) -> bool {
        self.iter().any(|it| it.refusal() == Refusal::Delay)
    }

    /// Whether something with this demand may run now.
    pub(crate) fn admit(&self, demand: Demand) -> Result<(), Refusal> {
        self.iter().find(|it| it.forbids(demand)).map_or(Ok(()), |it| Err(it.refusal()))
    }

    fn iter(&self) -> impl Iterator<Item = Restriction> {
        Restriction::ALL.into_iter().filter(|it| self.has(*it))
    }

    #[inline(always)]
    fn is_imposed(&self, _restriction: Restriction) -> bool {
        cfg_select! {
            test => self.imposed == Some(_restriction),
            _ => false,
        }
    }
}
