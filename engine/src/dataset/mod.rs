//! The items of one shard, with their index and their memory.
//!
//! Between calls of the engine, every live record is in the index exactly once, unless it was flushed and
//! is waiting to be freed.

pub(crate) mod accounts;
pub(crate) mod colocated;
mod freeing;
pub(crate) mod new_item;
pub(crate) mod positions;

use std::sync::Arc;

use rand::RngExt;
use rand::rngs::SmallRng;
use velodrome_collections::{Kind, View};
use velodrome_ids::Slot;

use crate::compression::decompression::{
    Compressed, CompressionTotals, Decoders, DecompressionState,
};
use crate::config::Config;
use crate::databases::DatabaseMap;
use crate::dataset::colocated::is_database_slot;
use crate::error::StartError;
use crate::index::Index;
use crate::index::{Directory, Entry};
use crate::item::{Item, ValueRef};
use crate::key::{Key, KeyHash, KeyHasher};
use crate::limits::{
    ADDRESS_SPACE_BYTES_MAX, DATABASES_MAX, PREFETCH_RECORD_BYTES_MAX, SPARE_SEGMENTS,
};
use crate::memory::{
    Address, LINE_LEN, LargeValue, LargeValues, LongValue, Meta, Segments, prefetch_l2,
};
use crate::version::Version;

/// The slots that are sampled in each database, and the most items in each of them.
const SAMPLED_SLOTS: usize = 16;
const SAMPLED_ITEMS_PER_SLOT: usize = 8;

/// The items of one shard. The index, the segments and the large values keep their own invariants; the
/// methods here keep them consistent with each other.
pub(crate) struct Dataset {
    pub(crate) index: Index,
    pub(crate) segments: Segments,
    pub(crate) large: LargeValues,
    hasher: KeyHasher,
    slot_of: fn(&[u8]) -> Slot,
    /// The physical databases and slots that have had keys for which `slot_of` gives another slot.
    colocated: Vec<(u8, Slot)>,
    /// By physical database: the memory of flushed items that are not freed yet, if the flush emptied it.
    flushed_bytes: [u64; DATABASES_MAX],
    /// By physical database: the memory of job data, apart from out-of-line values.
    job_record_bytes: [u64; DATABASES_MAX],
    compressed: CompressionTotals,
    decompression: DecompressionState,
    /// A large value that the caller has already received into a mapping, and that can be stored zero-copy.
    offered: Option<Arc<LargeValue>>,
}

impl Dataset {
    /// An empty dataset, with the address space that `config` asks for.
    pub(crate) fn new(config: &Config) -> Result<Self, StartError> {
        let bytes = config.address_space_bytes;
        let reserve_error = |cause| StartError::Reserve { bytes, cause };
        // Partly filled and partly evacuated segments need address space beyond the memory limit.
        let spare = (SPARE_SEGMENTS * config.segment_len) as u64;
        let reserved = (bytes + spare).min(ADDRESS_SPACE_BYTES_MAX);
        Ok(Self {
            segments: Segments::reserve(config.segment_len, reserved).map_err(reserve_error)?,
            index: Index::reserve(bytes).map_err(reserve_error)?,
            large: LargeValues::default(),
            hasher: config.hasher.clone(),
            slot_of: config.slot_of,
            colocated: Vec::new(),
            flushed_bytes: [0; DATABASES_MAX],
            job_record_bytes: [0; DATABASES_MAX],
            compressed: CompressionTotals::default(),
            decompression: DecompressionState::new(config.clock_ns),
            offered: None,
        })
    }

    pub(crate) fn set_databases(&mut self, databases: DatabaseMap) {
        self.hasher.databases = databases;
    }

    /// Swaps the physical databases of two databases.
    pub(crate) fn swap_databases(&mut self, db: u8, with: u8) {
        self.hasher.databases.swap(db, with);
    }

    #[inline]
    pub(crate) fn offered(&self) -> Option<&Arc<LargeValue>> {
        self.offered.as_ref()
    }

    #[inline]
    pub(crate) fn set_offered(&mut self, value: Option<Arc<LargeValue>>) {
        self.offered = value;
    }

    pub(crate) fn decoders_mut(&mut self) -> &mut Decoders {
        self.decompression.decoders_mut()
    }

    /// Counts the compressed record that was written at `at`.
    pub(crate) fn count_compressed(&mut self, at: Address) {
        self.compressed.add(self.segments.record(at));
    }

    /// Stops counting the compressed record at `at`.
    pub(crate) fn uncount_compressed(&mut self, at: Address) {
        self.compressed.remove(self.segments.record(at));
    }

    /// Makes sure that `slot_at` finds the slot of a key that is being written.
    #[inline(always)]
    pub(crate) fn note_slot(&mut self, key: &Key<'_>) {
        if is_database_slot(key.slot) {
            self.note_colocated(key);
        } else {
            debug_assert_eq!(
                key.slot,
                (self.slot_of)(key.bytes),
                "the caller computed the same slot"
            );
        }
    }

    #[inline(always)]
    pub(crate) fn hasher(&self) -> &KeyHasher {
        &self.hasher
    }

    #[inline(always)]
    pub(crate) fn compressed(&self) -> &CompressionTotals {
        &self.compressed
    }

    #[inline(always)]
    pub(crate) fn decompression(&self) -> &DecompressionState {
        &self.decompression
    }

    /// The tables of a database; `None` if it was never written to.
    #[inline]
    pub(crate) fn directory(&self, db: u8) -> Option<&Directory> {
        self.index.directory(self.hasher.physical_db(db))
    }

    /// The address of the key's record, expired or not.
    #[inline(always)]
    pub(crate) fn find(&self, key: &Key<'_>) -> Option<Address> {
        let segments = &self.segments;
        self.index.find(
            key.hash(),
            // Not inlined, to leave the registers to the write path.
            #[inline(never)]
            |at| segments.record(at).key() == key.bytes,
        )
    }

    /// The key's record, if it predates `version`, so that a replayed change applies to it.
    pub(crate) fn find_older(&self, key: &Key<'_>, version: Version) -> Option<Address> {
        self.find(key).filter(|at| self.segments.record(*at).version() < version)
    }

    /// The address of a live item with this hash.
    #[inline(always)]
    pub(crate) fn find_live_by_hash(&self, hash: KeyHash, now_ms: u64) -> Option<Address> {
        self.index.find(hash, |at| !self.segments.record(at).is_expired(now_ms))
    }

    /// The items with this key hash. There is almost always at most one.
    pub(crate) fn addresses_of(&self, hash: KeyHash) -> Vec<Address> {
        let mut found = Vec::new();
        self.index.find(hash, |at| {
            found.push(at);
            false
        });
        found
    }

    /// The hash of the record at `at`, computed from its key.
    #[inline(always)]
    pub(crate) fn hash_at(&self, at: Address) -> KeyHash {
        let record = self.segments.record(at);
        let physical_db = record.shape().physical_db();
        let key = record.key();
        self.hasher.hash(physical_db, self.slot_at(at, physical_db, key), key)
    }

    /// The key of an effect. That may come from another node, so an ordinary slot is recomputed.
    #[inline]
    pub(crate) fn key_of_effect<'a>(&self, db: u8, slot: Slot, bytes: &'a [u8]) -> Key<'a> {
        let slot = if is_database_slot(slot) { slot } else { (self.slot_of)(bytes) };
        self.hasher.key(db, slot, bytes)
    }

    /// Notes a key that is written to the slot of a database.
    #[cold]
    fn note_colocated(&mut self, key: &Key<'_>) {
        let place = (key.physical_db, key.slot);
        if !self.colocated.contains(&place) && (self.slot_of)(key.bytes) != key.slot {
            self.colocated.push(place);
        }
    }

    /// The slot of the record at `at`.
    #[inline(always)]
    pub(crate) fn slot_at(&self, at: Address, physical_db: u8, key: &[u8]) -> Slot {
        if !self.colocated.is_empty()
            && let Some(slot) = self.database_slot_at(at, physical_db, key)
        {
            return slot;
        }
        (self.slot_of)(key)
    }

    #[cold]
    #[inline(never)]
    fn database_slot_at(&self, at: Address, physical_db: u8, key: &[u8]) -> Option<Slot> {
        let mut slots = self.colocated.iter().filter(|it| it.0 == physical_db).map(|it| it.1);
        slots.find(|slot| self.index.contains(self.hasher.hash(physical_db, *slot, key), at))
    }

    /// The item at `at`. Inlined, so that only the fields that the caller uses are read.
    #[inline(always)]
    pub(crate) fn item(&self, at: Address) -> Item<'_> {
        let record = self.segments.record(at);
        let shape = record.shape();
        // The functions called here return their results in registers. Loading a result from memory
        // would stall on the preceding stores.
        let value = if shape.is_plain() {
            ValueRef::Inline(record.value())
        } else if shape.is_compressed() {
            let bytes = self.compressed_value(at);
            let decompression = &self.decompression;
            ValueRef::Compressed(Compressed { bytes, decompression })
        } else {
            self.out_of_line_value(at)
        };
        let Meta { expires_at_ms, client_flags, tag } = record.meta();
        Item { value, version: record.version(), expires_at_ms, client_flags, tag }
    }

    #[cold]
    #[inline(never)]
    fn out_of_line_value(&self, at: Address) -> ValueRef<'_> {
        let number = self.segments.record(at).large_number();
        self.large.get(number.expect("the record is a large one")).as_value()
    }

    /// The stored bytes of a compressed value.
    #[cold]
    #[inline(never)]
    fn compressed_value(&self, at: Address) -> &[u8] {
        let record = self.segments.record(at);
        match record.large_number().map(|number| self.large.get(number)) {
            Some(LongValue::String(value)) => value,
            // Collections are never compressed.
            Some(LongValue::Collection(_)) | None => record.value(),
        }
    }

    /// When the first field of the hash at this address expires.
    #[inline]
    pub(crate) fn next_field_ms(&self, at: Address) -> Option<u64> {
        self.with_hash_view(at, |fields| fields.next_expiry_ms()).flatten()
    }

    /// Calls `read` with a view of the item at this address, if it is a hash.
    pub(crate) fn with_hash_view<T>(
        &self,
        at: Address,
        read: impl FnOnce(&View<'_>) -> T,
    ) -> Option<T> {
        let item = self.item(at);
        (item.tag == Kind::Hash.tag()).then(|| match item.value {
            ValueRef::Collection(collection) => read(&collection.view()),
            short => read(&View::flat(Kind::Hash, 0, &short.as_bytes())),
        })
    }

    /// The earliest field expiry time among the Redis hashes whose key has this `KeyHash`.
    pub(crate) fn next_hint_ms(&self, hash: KeyHash) -> Option<u64> {
        self.addresses_of(hash).into_iter().filter_map(|at| self.next_field_ms(at)).min()
    }

    /// Whether the mean length of the records is above `len`.
    #[inline]
    pub(crate) fn has_records_above(&self, len: u64) -> bool {
        self.segments.totals().live_bytes > self.index.items() * len
    }

    /// Prefetches the beginnings of records that will be read one after the other.
    pub(crate) fn prefetch_records(&self, entries: &[Entry]) {
        for entry in entries {
            for offset in [0, LINE_LEN] {
                self.segments.byte(entry.address(), offset).into_iter().for_each(prefetch_l2);
            }
        }
    }

    /// Prefetches the rest of long records, whose lengths are known by now.
    #[inline(never)]
    pub(crate) fn prefetch_long<'k>(&self, keys: impl Iterator<Item = &'k Key<'k>>) {
        for key in keys {
            let Some(at) = self.index.find(key.hash(), |_| true) else { continue };
            let len = self.segments.record(at).shape().len().min(PREFETCH_RECORD_BYTES_MAX);
            for offset in (2 * LINE_LEN..len).step_by(LINE_LEN) {
                self.segments.byte(at, offset).into_iter().for_each(prefetch_l2);
            }
        }
    }

    /// Updates everything that points to a record copied from `old` to `to`.
    #[inline]
    pub(crate) fn update_references(&mut self, hash: KeyHash, old: Address, to: Address) {
        if let Some(number) = self.segments.record(to).large_number() {
            self.large.set_record_address(number, to);
        }
        self.index.replace(hash, old, to);
        self.segments.free_record(old);
    }

    /// Releases a compressed or large value that is being replaced or removed.
    #[cold]
    #[inline(never)]
    pub(crate) fn release_value(&mut self, at: Address) {
        let record = self.segments.record(at);
        if record.shape().is_compressed() {
            self.compressed.remove(record);
        }
        if let Some(number) = record.large_number() {
            self.large.retire(number);
        }
    }

    pub(crate) fn mean_ttl_ms(
        &self,
        directory: &Directory,
        rng: &mut SmallRng,
        now_ms: u64,
    ) -> u64 {
        let mut sum_ms = 0_u128;
        let mut count = 0;
        for _ in 0..directory.ttl_items().min(SAMPLED_SLOTS as u64) {
            let slot = directory.slot_of_ttl_item(rng.random_range(0..directory.ttl_items()));
            directory.sample_slot(rng, slot, SAMPLED_ITEMS_PER_SLOT, |entry| {
                if let Some(at_ms) = self.segments.record(entry.address()).expires_at_ms() {
                    sum_ms += u128::from(at_ms.get().saturating_sub(now_ms));
                    count += 1;
                }
            });
        }
        (sum_ms / count.max(1)) as u64
    }
}
