//! Statistics of TTLs for `INFO keyspace`. They are sampled, so that no write pays for them.

use std::collections::BTreeSet;

use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::dataset::Dataset;
use crate::expiry::Expiry;
use crate::limits::DATABASES_MAX;

/// Up to this many hints of field expiry are examined. With more, the count is extrapolated.
const EXAMINED_HINTS_MAX: usize = 256;

/// By database, excluding replica slots.
#[derive(Clone, Copy, Debug, Default)]
pub struct TtlEstimates {
    /// When they were made.
    pub at_ms: u64,
    /// The sum of the keys' TTLs.
    pub sum_ms: [u64; DATABASES_MAX],
    /// The hashes with a field that has a TTL.
    pub hashes_with_field_ttl: [u64; DATABASES_MAX],
}

impl Expiry {
    /// Samples a bounded number of items.
    pub(crate) fn estimate_ttls(&self, now_ms: u64, dataset: &Dataset) -> TtlEstimates {
        // Not the engine's generator: a report must not change what is evicted.
        let mut rng = SmallRng::seed_from_u64(now_ms);
        let sum_ms = core::array::from_fn(|db| {
            let directory = dataset.index.directory(dataset.hasher().physical_db(db as u8));
            let with_ttls = directory.filter(|it| it.ttl_items() > 0);
            with_ttls.map_or(0, |it| {
                dataset.mean_ttl_ms(it, &mut rng, now_ms).saturating_mul(it.ttl_items())
            })
        });
        TtlEstimates {
            at_ms: now_ms,
            sum_ms,
            hashes_with_field_ttl: self.count_field_ttls(dataset),
        }
    }

    /// Every such hash has a hint, but some hints are stale.
    fn count_field_ttls(&self, dataset: &Dataset) -> [u64; DATABASES_MAX] {
        let mut hints = self.field_hints.hashes();
        let all = hints.len();
        let mut counts = [0; DATABASES_MAX];
        let mut examined: BTreeSet<_> = hints.by_ref().take(EXAMINED_HINTS_MAX / 2).collect();
        examined.extend(hints.rev().take(EXAMINED_HINTS_MAX / 2));
        for hash in examined.into_iter().filter(|hash| !dataset.index.is_replica(hash.slot)) {
            let has_ttl = dataset.next_hint_ms(hash).is_some();
            counts[usize::from(dataset.hasher().database(hash.physical_db))] += u64::from(has_ttl);
        }
        counts.map(|count| count * all.max(EXAMINED_HINTS_MAX) as u64 / EXAMINED_HINTS_MAX as u64)
    }
}
