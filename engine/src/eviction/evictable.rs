//! How many items and bytes the policy may evict, keeps or spares.

use rand::rngs::SmallRng;

use crate::databases::DatabaseSet;
use crate::dataset::Dataset;
use crate::eviction::policy::kind::Policy;
use crate::eviction::policy::{PolicyState, Sparing};
use crate::index::Directory;
use crate::index::Index;
use crate::key::KeyHash;
use crate::limits::{CUTOFF_SAMPLES, DATABASES_MAX, EVICTION_SAMPLES, EXACT_ITEMS_MAX};
use crate::memory::{Address, Queue, Record};
use crate::stats::{Size, Work};

/// Items are evicted with their segment if their score is in the lowest 1/N of a sample.
pub(crate) const CUTOFF_SHARE: usize = 8;
/// Consecutive entries read from one table when scores are sampled.
pub(crate) const SAMPLE_RUN: usize = 8;

/// Samples the slots that have items which are not job data.
pub(crate) fn sample_unspared(
    index: &Index,
    rng: &mut SmallRng,
    kept: DatabaseSet,
    visit: &mut dyn FnMut(KeyHash, Address),
) {
    for _ in 0..EVICTION_SAMPLES / 2 {
        index.sample_beside_jobs(rng, kept, EVICTION_SAMPLES, visit);
    }
}

impl PolicyState {
    /// Whether any item may be evicted.
    #[inline]
    pub(crate) fn can_evict_any(&self, dataset: &Dataset) -> bool {
        self.can_evict_all() || self.evictable_items(dataset) > 0
    }

    /// Whether the item may be evicted: the policy allows it, and it is not in a replica slot.
    pub(crate) fn can_evict_at(&self, at: Address, record: Record<'_>, dataset: &Dataset) -> bool {
        let is_replica = || {
            dataset.index.is_replica(dataset.slot_at(
                at,
                record.shape().physical_db(),
                record.key(),
            ))
        };
        self.can_evict(record) && !(self.has_replica_slots && is_replica())
    }

    /// Number of items that the policy may evict.
    #[inline]
    pub(crate) fn evictable_items(&self, dataset: &Dataset) -> u64 {
        let kept = self.skipped_physical_dbs();
        match self.kind {
            Policy::NoEviction => 0,
            volatile if volatile.can_reject_writes() => {
                dataset.index.count(kept, Directory::ttl_items)
            }
            _ => dataset.index.count(kept, Directory::len),
        }
    }

    /// Estimates how much of `bytes` outside kept databases the policy may evict, and would not spare.
    pub(crate) fn evictable_part(&self, bytes: u64, dataset: &Dataset) -> u64 {
        let (spared, spared_with_replicas) = self.spared_items(dataset);
        let bytes = bytes.saturating_sub(
            self.reserved_bytes(dataset)
                + if spared_with_replicas > 0 { self.job_bytes(dataset) } else { 0 },
        );
        let share = self.evictable_items(dataset).saturating_sub(spared) as f64
            / self.cache_items(dataset).max(1) as f64;
        (bytes as f64 * share) as u64
    }

    /// Whether there are few enough items to compare all of them.
    pub(crate) fn is_small_dataset(&self, dataset: &Dataset) -> bool {
        dataset.index.count(self.skipped_physical_dbs(), Directory::len) <= EXACT_ITEMS_MAX
    }

    /// Whether nothing is left to evict but the collection that the current write is adding to.
    #[inline]
    pub(crate) fn only_growing_collection_left(&self, dataset: &Dataset) -> bool {
        self.growing_collection.is_some()
            && dataset.index.count(self.skipped_physical_dbs(), Directory::len) <= 1
    }

    /// Whether a walk through the queues would only move the collection that the current write is adding
    /// to. Samples may still find items in `Queue::Spared`, which the walk passes over.
    #[inline]
    pub(crate) fn only_growing_collection_queued(&self, dataset: &Dataset) -> bool {
        let walked_items = || {
            let walked =
                Queue::ALL.into_iter().filter(|it| ![Queue::Spared, Queue::Kept].contains(it));
            walked.map(|queue| dataset.segments.totals().live_in(queue).1).sum::<u64>()
        };
        self.growing_collection.is_some()
            && (self.only_growing_collection_left(dataset)
                || self.is_sparing(dataset) && walked_items() <= 1)
    }

    /// Number of items outside kept databases, including replica slots.
    #[inline]
    pub(crate) fn unkept_items(&self, dataset: &Dataset) -> u64 {
        let kept =
            self.kept_physical_dbs().iter().map(|physical_db| dataset.index.items_in(physical_db));
        dataset.index.items() - kept.sum::<u64>()
    }

    #[inline]
    pub(crate) fn kept_item_bytes(&self, dataset: &Dataset) -> u64 {
        self.kept_physical_dbs()
            .iter()
            .map(|physical_db| dataset.physical_db_bytes(physical_db))
            .sum()
    }

    /// Memory of this engine's kept databases, including replica slots and search indexes.
    #[inline]
    pub(crate) fn kept_bytes(&self, dataset: &Dataset) -> u64 {
        self.kept_item_bytes(dataset)
            + if self.kept_databases().contains(0) { dataset.large.external_bytes() } else { 0 }
    }

    /// Number of items in the databases that are within their reserves, including replica slots.
    pub(crate) fn reserved_items(&self, dataset: &Dataset) -> u64 {
        self.reserved_physical_dbs
            .iter()
            .map(|physical_db| dataset.index.items_in(physical_db))
            .sum()
    }

    /// Memory of this engine's items in the databases that are within their reserves, including replica slots.
    #[inline]
    pub(crate) fn reserved_bytes(&self, dataset: &Dataset) -> u64 {
        self.reserved_physical_dbs
            .iter()
            .map(|physical_db| dataset.physical_db_bytes(physical_db))
            .sum()
    }

    /// Whether any item of a primary slot may be spared.
    #[inline]
    pub(crate) fn is_sparing(&self, dataset: &Dataset) -> bool {
        self.is_sparing_jobs(dataset)
            || !self.reserved_physical_dbs.is_empty() && self.reserved_items(dataset) > 0
    }

    #[inline]
    pub(crate) fn is_sparing_jobs(&self, dataset: &Dataset) -> bool {
        self.sparing != Sparing::Nothing
            && dataset.index.has_had_job_items()
            && dataset.index.job_items(self.skipped_physical_dbs()).0 > 0
    }

    /// Whether an ordinary sample would have too few items that are not spared.
    pub(crate) fn is_mostly_spared(&self, dataset: &Dataset) -> bool {
        let kept = self.skipped_physical_dbs();
        self.is_sparing(dataset)
            && 2 * dataset.index.job_items(kept).0 > dataset.index.count(kept, Directory::len)
    }

    #[cold]
    pub(crate) fn may_be_spared(&self, at: Address, dataset: &Dataset) -> bool {
        let record = dataset.segments.record(at);
        record.is_job_data() || self.reserved_physical_dbs.contains(record.shape().physical_db())
    }

    /// The numbers of job data items that are certain to be spared: in primary slots, and in all.
    pub(crate) fn spared_items(&self, dataset: &Dataset) -> (u64, u64) {
        match self.sparing {
            Sparing::All => dataset.index.job_items(self.skipped_physical_dbs()),
            Sparing::Above(_) | Sparing::Nothing => (0, 0),
        }
    }

    /// Number of items that are neither kept nor certain to be spared, including replica slots.
    pub(crate) fn cache_items(&self, dataset: &Dataset) -> u64 {
        self.unkept_items(dataset) - self.reserved_items(dataset) - self.spared_items(dataset).1
    }

    /// Whether a primary slot has an item that is neither kept, reserved, spared job data nor growing.
    pub(crate) fn has_other_items(&self, dataset: &Dataset) -> bool {
        let kept = self.skipped_physical_dbs();
        let spares_jobs = self.is_sparing_jobs(dataset);
        let others = self.evictable_items(dataset)
            - if spares_jobs { dataset.index.job_items(kept).0 } else { 0 };
        let growing = self.growing_collection.and_then(|it| dataset.large.record_address(it));
        let is_other = |at| {
            let record = dataset.segments.record(at);
            let is_spared =
                spares_jobs && record.is_job_data() || kept.contains(record.shape().physical_db());
            !is_spared && self.is_evictable(record)
        };
        others > u64::from(growing.is_some_and(is_other))
    }

    /// Memory of the job data outside kept and reserved databases, including replica slots.
    pub(crate) fn job_bytes(&self, dataset: &Dataset) -> u64 {
        let of = |physical_db| dataset.job_bytes_in(physical_db);
        let kept: u64 = self.skipped_physical_dbs().iter().map(of).sum();
        (0..DATABASES_MAX as u8).map(of).sum::<u64>() - kept
    }

    /// The eviction threshold: the score below which 1/`CUTOFF_SHARE` of a random sample of
    /// evictable items falls. When a segment is evacuated, items up to this score are evicted.
    pub(crate) fn cutoff(&self, work: &mut Work, dataset: &Dataset, rng: &mut SmallRng) -> u64 {
        let mut scores = Vec::with_capacity(CUTOFF_SAMPLES + SAMPLE_RUN);
        for _ in 0..CUTOFF_SAMPLES / SAMPLE_RUN {
            let segments = &dataset.segments;
            dataset.index.sample(rng, self.skipped_physical_dbs(), SAMPLE_RUN, |_, at| {
                work.items += 1;
                let record = segments.record(at);
                scores.extend(self.can_evict(record).then(|| self.score(record)));
            });
        }
        scores.sort_unstable();
        scores.get(scores.len() / CUTOFF_SHARE).copied().unwrap_or(0)
    }

    /// The items of the kept databases, excluding replica slots.
    pub(crate) fn kept_size(&self, dataset: &Dataset) -> Size {
        let size_in = |physical_db| {
            let items = dataset.index.directory(physical_db).map_or(0, Directory::len);
            let share = items as f64 / dataset.index.items_in(physical_db).max(1) as f64;
            Size { items, bytes: (dataset.physical_db_bytes(physical_db) as f64 * share) as u64 }
        };
        self.kept_physical_dbs().iter().map(size_in).fold(Size::default(), Size::plus)
    }
}
