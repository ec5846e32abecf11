//! The `Engine`, which composes the parts of a shard's dataset.
//!
//! Each part owns its state, and takes the other parts as arguments. The files of this module have the
//! procedures that span several parts, and only they can reach the engine's fields.
//!
//! | file | purpose |
//! |---|---|
//! | `settings.rs` | creating an engine, and changing its settings |
//! | `ops/`, `compression.rs` | operations on keys: get, set, delete, scan |
//! | `replay.rs`, `replica.rs`, `load.rs` | changes that come from a primary or from disk |
//! | `change.rs`, `placement.rs` | the mutations in which all of those end, with their effects |
//! | `reclaim/`, `kept.rs`, `sparing.rs` | staying within the memory limit |
//! | `maintenance.rs`, `expiry.rs` | background work, in bounded steps |
//! | `usage.rs`, `reports.rs`, `sampling.rs` | memory accounting and statistics |
//!
//! Between calls, `accounted_bytes` is at most what the `Budget` allows.

mod change;
mod compression;
mod expiry;
mod kept;
mod load;
mod maintenance;
pub(crate) mod ops;
mod placement;
mod reclaim;
mod replay;
pub(crate) mod replay_expiry;
mod replica;
mod reports;
mod sampling;
pub(crate) mod segment_map;
mod settings;
mod sparing;
mod usage;

use rand::rngs::SmallRng;
use velodrome_ids::Slot;

use crate::budget::Budget;
use crate::compression::CompressionState;
use crate::config::Limits;
use crate::counters::Counters;
use crate::dataset::Dataset;
use crate::effect::Effects;
use crate::eviction::items::Pool;
use crate::eviction::policy::PolicyState;
use crate::eviction::policy::kind::Policy;
use crate::eviction::reserves::Reserves;
use crate::eviction::spared::Allowance;
use crate::eviction::victim::Victim;
use crate::expiry::Expiry;
use crate::key::KeyHasher;
use crate::sampling::Sampling;
use crate::version::{SlotVersions, Version};

/// One shard's dataset.
pub struct Engine<E: Effects> {
    effects: E,
    dataset: Dataset,
    versions: SlotVersions,
    budget: Budget,
    expiry: Expiry,
    policy: PolicyState,
    allowance: Allowance,
    reserves: Reserves,
    victim: Victim,
    pool: Pool,
    compression: CompressionState,
    sampling: Sampling,
    counters: Counters,
    rng: SmallRng,
    /// A buffer in which values are assembled before they are written.
    scratch: Vec<u8>,
}

impl<E: Effects> Engine<E> {
    /// The receiver of effects.
    #[must_use]
    pub fn effects(&self) -> &E {
        &self.effects
    }

    /// The receiver of effects.
    pub fn effects_mut(&mut self) -> &mut E {
        &mut self.effects
    }

    /// The hasher that builds a `Key` for this engine.
    pub fn hasher(&self) -> &KeyHasher {
        self.dataset.hasher()
    }

    /// The current limits.
    pub fn limits(&self) -> &Limits {
        self.budget.limits()
    }

    /// The eviction policy.
    pub fn policy(&self) -> Policy {
        self.policy.kind()
    }

    /// Whether this node is a replica for the slot.
    pub fn is_replica(&self, slot: Slot) -> bool {
        self.dataset.index.is_replica(slot)
    }

    /// The version of the slot's last change.
    pub fn slot_version(&self, slot: Slot) -> Version {
        self.versions.current(slot)
    }
}
