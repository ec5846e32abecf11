//! Creating an engine, and changing its settings.

use std::sync::Arc;

use rand::SeedableRng;
use rand::rngs::SmallRng;
use velodrome_ids::{Slot, SlotRange};

use crate::budget::Budget;
use crate::compression::CompressionState;
use crate::compression::settings::Compression;
use crate::compression::settings::DictionaryMode;
use crate::config::{Config, Limits};
use crate::counters::Counters;
use crate::databases::DatabaseSet;
use crate::dataset::Dataset;
use crate::effect::Effects;
use crate::engine::Engine;
use crate::error::StartError;
use crate::eviction::items::Pool;
use crate::eviction::policy::PolicyState;
use crate::eviction::policy::kind::Policy;
use crate::eviction::reserves::Reserves;
use crate::eviction::spared::Allowance;
use crate::eviction::victim::Victim;
use crate::expiry::Expiry;
use crate::memory::HeapMap;
use crate::sampling::Sampling;
use crate::version::SlotVersions;

impl<E: Effects> Engine<E> {
    /// Creates an empty engine.
    ///
    /// # Errors
    /// If the configuration is invalid or the address space cannot be reserved.
    pub fn new(config: Config, effects: E) -> Result<Self, StartError> {
        config.check()?;
        let mut engine = Self {
            effects,
            dataset: Dataset::new(&config)?,
            versions: SlotVersions::new(config.start),
            budget: Budget::new(&config),
            expiry: Expiry::new(),
            policy: PolicyState::new(config.policy, config.kept_databases),
            allowance: Allowance::default(),
            reserves: Reserves::default(),
            victim: Victim::default(),
            pool: Pool::default(),
            compression: CompressionState::new(config.compression, config.clock_ns),
            sampling: Sampling::new(config.seed, config.engines),
            counters: Counters::default(),
            rng: SmallRng::seed_from_u64(config.seed),
            scratch: Vec::new(),
        };
        engine.dataset.segments.set_per_queue_free_lists(config.policy.walks_queues());
        engine.budget.update_inline_len_limit(&engine.dataset);
        engine.find_kept_physical_dbs(engine.dataset.hasher().databases);
        engine.restart_sparing();
        engine.set_dictionary_mode(config.dictionary_mode);
        Ok(engine)
    }

    /// Changes the limits. After the memory limit is lowered, `maintain` and allocating writes
    /// converge on it incrementally. Until then, usage never exceeds its current level plus a small
    /// reserve.
    ///
    /// # Errors
    /// If the limits are invalid or exceed the reserved address space.
    pub fn set_limits(&mut self, limits: Limits) -> Result<(), StartError> {
        self.budget.set_limits(limits)?;
        self.compression.check_contexts(&mut self.dataset, &self.budget, &self.effects);
        self.budget.reset_ceiling(self.accounted_bytes(), self.reserve_bytes());
        self.restart_sparing();
        Ok(())
    }

    /// Changes the eviction policy. `maintain` then resets the access field of every item
    /// incrementally. Until it reaches an item, the new policy reads the value that the old one
    /// left.
    pub fn set_policy(&mut self, policy: Policy) {
        if policy != self.policy.kind() {
            self.policy.change(policy);
            self.pool = Pool::default();
            self.dataset.segments.set_per_queue_free_lists(self.policy.walks_queues());
            self.restart_sparing();
        }
    }

    /// Marks slots as replica slots or as primary slots. A replica slot changes only through
    /// `apply`, `replace_range` and `drop_slot`: its items are neither evicted nor removed when
    /// they expire, though reads hide expired ones. Totals, scans, random keys and `flush` exclude
    /// replica slots.
    pub fn set_replica(&mut self, slots: SlotRange, is_replica: bool, now_ms: u64) {
        if is_replica && !self.policy.has_replica_slots() {
            self.try_grow_limit(self.dataset.segments.segment_len() as u64);
        }
        // With replica slots, a segment is evacuated only if all of its items fit elsewhere, so
        // free that much first.
        while is_replica
            && !self.policy.has_replica_slots()
            && self.is_low_on_memory()
            && self.reclaim_step(now_ms)
        {}
        let has_replica_slots = self.dataset.index.set_replica(slots, is_replica);
        self.pool = Pool::default();
        if !is_replica && self.policy.has_replica_slots() {
            self.expiry.expire_after_promotion(now_ms);
        }
        if has_replica_slots != self.policy.has_replica_slots() {
            self.policy.set_has_replica_slots(has_replica_slots);
            self.dataset.segments.set_per_queue_free_lists(self.policy.walks_queues());
        }
    }

    /// Bumps the versions of slots for which this node was promoted to primary. Clients use
    /// versions as tokens, so they must exceed every version that the old primary assigned, even to
    /// writes that were never replicated. Call it before the first write.
    pub fn bump_versions(&mut self, slots: SlotRange, wall_ms: u64) {
        slots.iter().for_each(|slot| self.versions.bump(slot, wall_ms));
    }

    /// Bumps the versions of all primary slots before keys move between slots, so that no key gets a
    /// version that it had in its old slot. The clock stands in for the slots of other engines.
    pub fn bump_versions_for_move(&mut self, wall_ms: u64) {
        let slots = Slot::all().filter(|slot| !self.dataset.index.is_replica(*slot));
        self.versions.bump_above_all(slots, wall_ms);
    }

    /// Counts memory that the owner has allocated for the items, such as search indexes, against the
    /// limit. Growth evicts; if nothing is evictable, usage exceeds the limit and the engine is full.
    pub fn set_external_bytes(&mut self, bytes: u64, now_ms: u64) {
        let growth = bytes.saturating_sub(self.dataset.large.external_bytes());
        self.dataset.large.set_external_bytes(bytes);
        if growth > 0 {
            self.make_up_for(growth, now_ms);
        }
    }

    /// Changes which databases are kept. `Limits::kept_bytes_max` is their limit.
    pub fn set_kept_databases(&mut self, databases: DatabaseSet, now_ms: u64) {
        let reserve_bytes = self.reserve_bytes();
        self.policy.set_kept_databases(databases);
        self.find_kept_physical_dbs(self.dataset.hasher().databases);
        if let growth @ 1.. = self.reserve_bytes().saturating_sub(reserve_bytes) {
            self.make_up_for(growth, now_ms);
        }
    }

    /// Changes when short values are compressed. Stored values are unchanged.
    pub fn set_dictionary_mode(&mut self, mode: DictionaryMode) {
        self.compression.set_dictionary_mode(mode, &mut self.dataset);
    }

    /// Changes the compression settings for future writes. Stored values are unchanged, and values
    /// queued for the worker stay uncompressed.
    pub fn set_compression(&mut self, compression: Compression) {
        self.compression.set_compression(compression, &mut self.dataset);
    }

    /// Rejects values of more than `bytes`, as if they exceeded the memory limit.
    pub fn limit_large_values(&mut self, bytes: u64) {
        self.budget.limit_large_values(bytes);
    }

    /// Sets whether `maintain` defers eviction, because the memory limit is about to rise.
    pub fn defer_eviction(&mut self, is_deferred: bool) {
        self.victim.defer_eviction(is_deferred);
    }

    /// Pauses or resumes lazy expiry of keys and fields. Reads still hide expired ones. The caller
    /// pauses active expiry by not calling [`Engine::maintain`].
    pub fn pause_expiry(&mut self, is_paused: bool) {
        self.expiry.pause_expiry(is_paused);
    }

    /// Begins a pass of active defragmentation, which `maintain` carries out. The number of its steps depends on addresses.
    pub fn defragment(&mut self, map: Arc<HeapMap>) {
        self.dataset.large.begin_defragmenting(map);
    }
}
