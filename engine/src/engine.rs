//! The `Engine`: one shard's dataset, its components and its settings.
//!
//! Invariants between calls: `accounted_bytes` is at most the memory limit, and every live record
//! is in the index exactly once.

use std::sync::Arc;

use rand::SeedableRng;
use rand::rngs::SmallRng;
use velodrome_ids::{Slot, SlotRange};

use crate::change::{Effects, LoadedExpiries, SlotVersions, Version};
use crate::compression::CompressionState;
use crate::config::{Config, Limits};
use crate::databases::DatabaseSet;
use crate::error::StartError;
use crate::eviction::{
    Accesses, AgeWalk, Allowance, CompactionDelay, FruitlessWork, Policy, PolicyState, Pool, Victim,
};
use crate::expiry::{DeferredKeys, FieldHints, OverdueItems, Wheel};
use crate::hit_ratio::ReuseTracker;
use crate::index::{Directory, Index};
use crate::key::{Key, KeyHasher};
use crate::limits::{ADDRESS_SPACE_BYTES_MAX, DATABASES_MAX, SPARE_SEGMENTS};
use crate::memory::{LargeValue, LargeValues, Segments};
use crate::ops::Lookups;
use crate::stats::{Stats, Work};
use crate::top_keys::{BigKeys, Sketches};

/// One shard's dataset.
pub struct Engine<E: Effects> {
    pub(crate) effects: E,
    pub(crate) hasher: KeyHasher,
    pub(crate) slot_of: fn(&[u8]) -> Slot,
    /// The physical databases and slots that have had keys for which `slot_of` gives another slot.
    pub(crate) colocated: Vec<(u8, Slot)>,
    pub(crate) limits: Limits,
    /// How many engines share the node's memory.
    pub(crate) engines: u64,
    /// The memory limit can never be raised above this.
    pub(crate) address_space_bytes: u64,
    /// The effective limit for writes: the memory limit or, after that was lowered, the usage at
    /// that moment.
    pub(crate) ceiling: u64,
    /// Bytes above the ceiling, used to add TTLs while memory is full.
    pub(crate) overdraft: u64,
    /// See [`Engine::limit_large_values`].
    pub(crate) mapping_bytes_max: u64,
    /// See [`Engine::inline_len_max`], which also depends on the length of a segment.
    pub(crate) inline_len_limit: usize,
    pub(crate) index: Index,
    pub(crate) segments: Segments,
    pub(crate) large: LargeValues,
    /// By physical database: the memory of flushed items that are not freed yet, if the flush emptied it.
    pub(crate) flushed_bytes: [u64; DATABASES_MAX],
    /// By physical database: the memory of job data, apart from out-of-line values.
    pub(crate) job_record_bytes: [u64; DATABASES_MAX],
    pub(crate) wheel: Wheel,
    pub(crate) field_hints: FieldHints,
    pub(crate) deferred_keys: DeferredKeys,
    /// Reads hide expired keys and fields, but do not remove them.
    pub(crate) is_expiry_paused: bool,
    pub(crate) overdue: OverdueItems,
    pub(crate) fruitless: FruitlessWork,
    /// Offset of the system's wall clock from the engine's clock; positive if the wall clock is
    /// ahead.
    pub(crate) wall_offset_ms: i64,
    pub(crate) versions: SlotVersions,
    pub(crate) loaded: LoadedExpiries,
    pub(crate) policy: PolicyState,
    pub(crate) kept_databases: DatabaseSet,
    pub(crate) allowance: Allowance,
    pub(crate) reserves: crate::eviction::Reserves,
    /// Reads that have found their key, and that have not, by physical database.
    pub(crate) reads: [[u64; 2]; DATABASES_MAX],
    pub(crate) accesses: Accesses,
    pub(crate) pool: Pool,
    pub(crate) victim: Victim,
    pub(crate) compaction_delay: Option<CompactionDelay>,
    pub(crate) age_walk: Option<AgeWalk>,
    pub(crate) hot_keys: Sketches,
    pub(crate) big_keys: BigKeys,
    pub(crate) reuse_tracker: ReuseTracker,
    pub(crate) compression: CompressionState,
    pub(crate) rng: SmallRng,
    pub(crate) counters: Stats,
    /// Evicted items by database. `counters` lacks their sum.
    pub(crate) evictions: [u64; DATABASES_MAX],
    /// The reported hits and misses minus those of `get`, on which the hit-ratio curves rely.
    pub(crate) lookups_offset: Lookups,
    /// Scratch buffer in which values are assembled before they are written.
    pub(crate) scratch: Vec<u8>,
    /// A large value that the caller has already received into a mapping, and that can be stored
    /// zero-copy.
    pub(crate) offered: Option<Arc<LargeValue>>,
}

impl<E: Effects> Engine<E> {
    /// Creates an empty engine.
    ///
    /// # Errors
    /// If the configuration is invalid or the address space cannot be reserved.
    pub fn new(config: Config, effects: E) -> Result<Self, StartError> {
        config.check()?;
        let bytes = config.address_space_bytes;
        let reserve_error = |cause| StartError::Reserve { bytes, cause };
        // Partly filled and partly evacuated segments need address space beyond the memory limit.
        let spare = (SPARE_SEGMENTS * config.segment_len) as u64;
        let reserved = (bytes + spare).min(ADDRESS_SPACE_BYTES_MAX);
        let mut segments =
            Segments::reserve(config.segment_len, reserved).map_err(reserve_error)?;
        segments.set_per_queue_free_lists(config.policy.walks_queues());
        let mut engine = Self {
            effects,
            hasher: config.hasher,
            slot_of: config.slot_of,
            colocated: Vec::new(),
            limits: config.limits,
            engines: config.engines.max(1) as u64,
            address_space_bytes: bytes,
            ceiling: config.limits.memory_bytes_max,
            overdraft: 0,
            mapping_bytes_max: u64::MAX,
            inline_len_limit: 0,
            index: Index::reserve(bytes).map_err(reserve_error)?,
            segments,
            large: LargeValues::default(),
            flushed_bytes: [0; DATABASES_MAX],
            job_record_bytes: [0; DATABASES_MAX],
            wheel: Wheel::new(),
            field_hints: FieldHints::default(),
            deferred_keys: DeferredKeys::default(),
            is_expiry_paused: false,
            overdue: OverdueItems::default(),
            fruitless: FruitlessWork::default(),
            wall_offset_ms: 0,
            versions: SlotVersions::new(config.start),
            loaded: LoadedExpiries::default(),
            policy: PolicyState::new(config.policy),
            kept_databases: config.kept_databases,
            allowance: Allowance::default(),
            reserves: Default::default(),
            reads: Default::default(),
            accesses: Accesses::default(),
            pool: Pool::default(),
            victim: Victim::default(),
            compaction_delay: None,
            age_walk: None,
            hot_keys: Sketches::new(config.seed),
            big_keys: BigKeys::default(),
            reuse_tracker: ReuseTracker::new(config.engines),
            compression: CompressionState::new(config.compression, config.clock_ns),
            rng: SmallRng::seed_from_u64(config.seed),
            counters: Stats::default(),
            evictions: [0; DATABASES_MAX],
            lookups_offset: Lookups::default(),
            scratch: Vec::new(),
            offered: None,
        };
        engine.update_inline_len_limit();
        engine.find_kept_stores(engine.hasher.databases);
        engine.restart_sparing();
        engine.set_dictionary_mode(config.dictionary_mode);
        Ok(engine)
    }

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
        &self.hasher
    }

    /// The current limits.
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Changes the limits. After the memory limit is lowered, `maintain` and allocating writes
    /// converge on it incrementally. Until then, usage never exceeds its current level plus a small
    /// reserve.
    ///
    /// # Errors
    /// If the limits are invalid or exceed the reserved address space.
    pub fn set_limits(&mut self, limits: Limits) -> Result<(), StartError> {
        limits.check()?;
        let memory_bytes = limits.memory_bytes_max;
        let max = self.address_space_bytes;
        if memory_bytes > max {
            return Err(StartError::BeyondAddressSpace { memory_bytes, max });
        }
        self.limits = limits;
        self.check_contexts();
        let used_bytes = self.accounted_bytes();
        let ceiling = core::mem::replace(&mut self.ceiling, memory_bytes);
        if used_bytes > memory_bytes {
            self.ceiling = (used_bytes + self.reserve_bytes()).min(ceiling);
        }
        self.lower_overdraft();
        self.restart_sparing();
        Ok(())
    }

    /// The eviction policy.
    pub fn policy(&self) -> Policy {
        self.policy.kind
    }

    /// Changes the eviction policy. `maintain` then resets the access field of every item
    /// incrementally. Until it reaches an item, the new policy reads the value that the old one
    /// left.
    pub fn set_policy(&mut self, policy: Policy) {
        if policy != self.policy.kind {
            self.policy.set(policy);
            self.pool = Pool::default();
            self.segments.set_per_queue_free_lists(self.policy.walks_queues());
            self.age_walk = Some(AgeWalk::for_reset());
            self.restart_sparing();
        }
    }

    /// Marks slots as replica slots or as primary slots. A replica slot changes only through
    /// `apply`, `replace_range` and `drop_slot`: its items are neither evicted nor removed when
    /// they expire, though reads hide expired ones. Totals, scans, random keys and `flush` exclude
    /// replica slots.
    pub fn set_replica(&mut self, slots: SlotRange, is_replica: bool, now_ms: u64) {
        if is_replica && !self.policy.has_replica_slots {
            self.try_grow_limit(self.segments.segment_len() as u64);
        }
        // With replica slots, a segment is evacuated only if all of its items fit elsewhere, so
        // free that much first.
        while is_replica
            && !self.policy.has_replica_slots
            && self.is_low_on_memory()
            && self.reclaim_step(now_ms)
        {}
        let has_replica_slots = self.index.set_replica(slots, is_replica);
        self.pool = Pool::default();
        if !is_replica && self.policy.has_replica_slots {
            self.expire_after_promotion(now_ms);
        }
        if has_replica_slots != self.policy.has_replica_slots {
            self.policy.set_has_replica_slots(has_replica_slots);
            self.segments.set_per_queue_free_lists(self.policy.walks_queues());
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
        let slots = Slot::all().filter(|slot| !self.index.is_replica(*slot));
        self.versions.bump_above_all(slots, wall_ms);
    }

    /// Whether this node is a replica for the slot.
    pub fn is_replica(&self, slot: Slot) -> bool {
        self.index.is_replica(slot)
    }

    /// Milliseconds since the key was last accessed, as for `OBJECT IDLETIME`, if the policy tracks
    /// that. Does not count as an access.
    pub fn idle_ms(&self, key: &Key<'_>, now_ms: u64) -> Option<u64> {
        let access = self.segments.record(self.find(key)?).shape().access();
        Some(self.policy.idle_ms(access, now_ms))
    }

    /// The key's logarithmic LFU counter, as for `OBJECT FREQ`. Does not count as an access.
    pub fn frequency(&self, key: &Key<'_>) -> Option<u32> {
        let access = self.segments.record(self.find(key)?).shape().access();
        Some(self.policy.lfu.counter(access))
    }

    /// Backdates the key's last access, if the policy tracks that: by at most `AGE_TICKS_MAX`.
    pub fn set_idle_ms(&mut self, key: &Key<'_>, idle_ms: u64, now_ms: u64) {
        if let Some(at) = self.find(key).filter(|_| self.policy.has_ages()) {
            self.policy.advance(now_ms);
            let access = self.policy.lru.access_at(now_ms.saturating_sub(idle_ms));
            self.segments.record_mut(at).set_access(access);
        }
    }

    /// Sets the key's LFU counter, if the policy has one.
    pub fn set_frequency(&mut self, key: &Key<'_>, counter: u8) {
        if let Some(at) = self.find(key).filter(|_| self.policy.kind.counts_uses()) {
            self.segments.record_mut(at).set_access(self.policy.lfu.access_of(counter.into()));
        }
    }

    /// The version of the slot's last change.
    pub fn slot_version(&self, slot: Slot) -> Version {
        self.versions.current(slot)
    }

    /// Memory that counts against the limit: segments in use, index, large values, codecs and
    /// [external memory](Engine::set_external_bytes).
    ///
    /// Only the filled part of an open segment counts. With 2 MiB per shard, 1.9 % of the limit
    /// stays unused instead of 8.3 %.
    #[inline]
    pub fn accounted_bytes(&self) -> u64 {
        self.segments.totals().charged_bytes() + self.index_bytes() + self.large.bytes()
    }

    /// Counts memory that the owner has allocated for the items, such as search indexes, against the
    /// limit. Growth evicts; if nothing is evictable, usage exceeds the limit and the engine is full.
    pub fn set_external_bytes(&mut self, bytes: u64, now_ms: u64) {
        let growth = bytes.saturating_sub(self.large.external_bytes());
        self.large.set_external_bytes(bytes);
        if growth > 0 {
            self.make_up_for(growth, now_ms);
        }
    }

    /// What [`Engine::set_external_bytes`] has set.
    #[inline]
    pub fn external_bytes(&self) -> u64 {
        self.large.external_bytes()
    }

    /// Memory of the index tables, the expiry structures and the S3-FIFO ghost queue.
    #[inline]
    pub(crate) fn index_bytes(&self) -> u64 {
        let expiry = self.wheel.bytes() + self.field_hints.bytes();
        (self.index.footprint.bytes() + expiry + self.policy.ghost.bytes()) as u64
    }

    /// Memory of large values that only clients still reference and that no longer count against
    /// the limit: values replaced while being sent, and those of abandoned requests.
    pub fn pinned_bytes(&self) -> u64 {
        self.large.pinned_bytes()
    }

    /// Number of items in a database, excluding replica slots. Expired items count until they are
    /// removed.
    pub fn len(&self, db: u8) -> u64 {
        self.directory(db).map_or(0, Directory::len)
    }

    /// Number of items with a TTL in a database, excluding replica slots.
    pub fn len_with_ttl(&self, db: u8) -> u64 {
        self.directory(db).map_or(0, Directory::ttl_items)
    }

    /// Number of items of a slot in a database.
    pub fn slot_len(&self, db: u8, slot: Slot) -> u64 {
        self.directory(db).map_or(0, |directory| directory.slot_len(slot))
    }

    /// The tables of a database; `None` if it was never written to.
    pub(crate) fn directory(&self, db: u8) -> Option<&Directory> {
        self.index.directory(self.hasher.physical_db(db))
    }

    /// How many items have expired since the start or the last reset.
    #[inline]
    pub fn expired(&self) -> u64 {
        self.counters.expired
    }

    /// How many items each database has lost to eviction since the start or the last reset.
    pub fn evictions(&self) -> [u64; DATABASES_MAX] {
        self.evictions
    }

    /// The hits and the misses in a database's items. Unlike [`Stats`], they include commands' own lookups.
    pub fn reads(&self, db: u8) -> [u64; 2] {
        self.reads[usize::from(self.hasher.physical_db(db))]
    }

    /// Whether some values are large or compressed.
    #[inline]
    pub fn has_long_values(&self) -> bool {
        self.large.value_bytes() > 0 || self.compression.totals.items > 0
    }

    /// Counters since the start or the last reset, with current totals.
    pub fn stats(&self) -> Stats {
        let mut longest_step = self.counters.longest_step;
        longest_step.record_max(self.index.footprint.longest_step);
        let totals = self.segments.totals();
        let compressed = &self.compression.totals;
        let decompression = &self.compression.decompression;
        let Lookups { hits, misses } = self.lookups();
        Stats {
            hits,
            misses,
            evicted: self.evictions.iter().sum(),
            items: self.index.items(),
            replica_items: self.index.items() - self.index.primary_items(),
            items_with_ttl: self.index.ttl_items(),
            segments: self.segments.in_use() as u64,
            live_bytes: totals.live_bytes,
            dead_bytes: totals.charged_bytes() - totals.live_bytes,
            index_bytes: self.index_bytes(),
            large_bytes: self.large.value_bytes(),
            external_bytes: self.large.external_bytes(),
            codec_bytes: self.large.codec_bytes(),
            wheel_entries: self.wheel.entries(),
            longest_step,
            compressed_items: compressed.items,
            compressed_raw_bytes: compressed.raw_bytes,
            compressed_stored_bytes: compressed.stored_bytes,
            decompressions: decompression.count.get(),
            decompress_ns: decompression.took_ns.get(),
            compression_queued: self.compression.queue.len() as u64,
            ..self.counters
        }
    }

    /// Sets the counters to zero. Current totals are not affected.
    pub fn reset_stats(&mut self) {
        self.counters = Stats::default();
        self.evictions = [0; DATABASES_MAX];
        self.reads = Default::default();
        self.lookups_offset = Lookups::default();
        self.reuse_tracker.reset();
        self.compression.decompression.count.set(0);
        self.compression.decompression.took_ns.set(0);
        self.index.footprint.longest_step = Work::default();
    }
}
