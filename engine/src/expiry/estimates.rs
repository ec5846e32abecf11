//! Statistics of TTLs for `INFO keyspace`. They are sampled, so that no write pays for them.

use std::collections::BTreeSet;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::change::Effects;
use crate::engine::Engine;
use crate::index::Directory;
use crate::limits::DATABASES_MAX;

/// The slots that are sampled in each database, and the most items in each of them.
const SAMPLED_SLOTS: usize = 16;
const SAMPLED_ITEMS_PER_SLOT: usize = 8;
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

impl<E: Effects> Engine<E> {
    /// Samples a bounded number of items.
    pub fn estimate_ttls(&self, now_ms: u64) -> TtlEstimates {
        // Not the engine's generator: a report must not change what is evicted.
        let mut rng = SmallRng::seed_from_u64(now_ms);
        let sum_ms = core::array::from_fn(|db| {
            let directory = self.index.directory(self.hasher.physical_db(db as u8));
            let with_ttls = directory.filter(|it| it.ttl_items() > 0);
            with_ttls.map_or(0, |it| {
                self.mean_ttl_ms(it, &mut rng, now_ms).saturating_mul(it.ttl_items())
            })
        });
        TtlEstimates { at_ms: now_ms, sum_ms, hashes_with_field_ttl: self.count_field_ttls() }
    }

    fn mean_ttl_ms(&self, directory: &Directory, rng: &mut SmallRng, now_ms: u64) -> u64 {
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

    /// Every such hash has a hint, but some hints are stale.
    fn count_field_ttls(&self) -> [u64; DATABASES_MAX] {
        let mut hints = self.field_hints.hashes();
        let all = hints.len();
        let mut counts = [0; DATABASES_MAX];
        let mut examined: BTreeSet<_> = hints.by_ref().take(EXAMINED_HINTS_MAX / 2).collect();
        examined.extend(hints.rev().take(EXAMINED_HINTS_MAX / 2));
        for hash in examined.into_iter().filter(|hash| !self.is_replica(hash.slot)) {
            let has_ttl = self.next_hint_ms(hash).is_some();
            counts[usize::from(self.hasher.database(hash.physical_db))] += u64::from(has_ttl);
        }
        counts.map(|count| count * all.max(EXAMINED_HINTS_MAX) as u64 / EXAMINED_HINTS_MAX as u64)
    }
}
