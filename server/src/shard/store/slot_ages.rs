//! How long each slot has been unchanged, for reads without locks (`transaction/validated_read.rs`).
//!
//! Only those reads update this table, so an age is a lower bound, and writes cost nothing extra.

use hashbrown::HashMap;
use velodrome_engine::Version;
use velodrome_ids::Slot;

/// For each slot that was read, its latest version and when a read first saw that.
#[derive(Debug, Default)]
pub(crate) struct SlotAges {
    /// Versions are comparable only within one revision of the cluster state.
    revision: u64,
    slots: HashMap<Slot, (Version, u64)>,
}

impl SlotAges {
    /// Notes that a slot is unlocked and confirmed at `version`. Returns for how long it has been so.
    /// `now_ns` must have been read since the store was acquired.
    pub(crate) fn age_ns(
        &mut self,
        revision: u64,
        slot: Slot,
        version: Version,
        now_ns: u64,
    ) -> u64 {
        if self.revision != revision {
            *self = Self { revision, slots: HashMap::new() };
        }
        let (seen, since_ns) = self.slots.entry(slot).or_insert((version, now_ns));
        if *seen != version {
            (*seen, *since_ns) = (version, now_ns);
        }
        now_ns.saturating_sub(*since_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_or_a_new_cluster_state_resets_the_age() {
        let mut slot_ages = SlotAges::default();
        let reads = [
            (1, 7, 5, 100),
            (1, 7, 5, 130),
            (1, 8, 5, 140),
            (1, 7, 6, 150),
            (1, 7, 6, 170),
            (2, 7, 6, 200),
        ];
        let ages = reads.map(|(revision, slot, version, now_ns)| {
            slot_ages.age_ns(revision, Slot::new(slot), Version(version), now_ns)
        });
        assert_eq!(ages, [0, 30, 0, 0, 20, 0]);
    }
}
