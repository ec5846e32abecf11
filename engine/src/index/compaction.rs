//! Index compaction: shrinks tables after removals, and closes the gaps between tables.
//!
//! A removal shrinks its table only if the table is far too large. So when many items are removed
//! at once, for example when half of them expire, few tables are rebuilt. Tables that are only a
//! little too large are *underfilled*. Once many removals have left underfilled tables, a pass
//! through all tables shrinks them.
//!
//! Tables that grow or shrink leave gaps in the arena. When these waste too much, the last tables
//! of a size class move into its gaps. The owner of such a table is found through the key of any of
//! its entries.

use crate::index::{Directory, Footprint};
use crate::limits::{FRAGMENT_BITS, SLOT_COUNT, TRIM_CHECKS_MAX};

/// A trimming pass begins when removals from underfilled tables exceed 1/N of all items plus the
/// number of tables.
const TRIM_TRIGGER_SHARE: u64 = 32;
/// Bits of a position below the physical database: those of the slot and the fragment.
const PHYSICAL_DB_SHIFT: u32 = SLOT_COUNT.ilog2() + FRAGMENT_BITS;

/// Progress of the pass that shrinks underfilled tables.
#[derive(Debug, Default)]
pub(super) struct Trimming {
    /// Where the pass continues, `physical_db | slot 14 | fragment 28`; 0 if none is under way.
    at: u64,
    /// Number of tables checked by this pass, and by the previous one.
    checks: u64,
    previous_checks: u64,
}

impl Trimming {
    /// Whether a pass is under way or should begin.
    #[inline]
    pub(super) fn is_due(&self, underfilled_removals: u64, items: u64) -> bool {
        self.at != 0 || underfilled_removals > items / TRIM_TRIGGER_SHARE + self.previous_checks
    }

    /// Checks a few tables and shrinks at most one.
    pub(super) fn step(
        &mut self,
        physical_dbs: &mut [Option<Box<Directory>>],
        footprint: &mut Footprint,
    ) {
        if self.at == 0 {
            footprint.underfilled_removals = 0;
        }
        for _ in 0..TRIM_CHECKS_MAX {
            let physical_db = self.at >> PHYSICAL_DB_SHIFT;
            let Some(directory) = physical_dbs.get_mut(physical_db as usize) else {
                self.at = 0;
                self.previous_checks = core::mem::take(&mut self.checks);
                return;
            };
            let slot = (self.at >> FRAGMENT_BITS) as usize % SLOT_COUNT;
            let next = directory.as_ref().and_then(|it| it.next_filled(slot));
            let found = next.and_then(|next| Some((next, directory.as_mut()?.tree_mut(next)?)));
            let Some((next, tree)) = found else {
                self.at = (physical_db + 1) << PHYSICAL_DB_SHIFT;
                continue;
            };
            let begin =
                (physical_db << PHYSICAL_DB_SHIFT) | (u64::from(next.number()) << FRAGMENT_BITS);
            let fragment = self.at.saturating_sub(begin) as u32;
            self.at = begin + u64::from(tree.leaf(fragment).1);
            self.checks += 1;
            if tree.trim(fragment, footprint) {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use velodrome_ids::Slot;

    use super::*;
    use crate::index::bucket::Entry;
    use crate::limits::DATABASES_MAX;
    use crate::memory::Address;
    use crate::stats::Work;

    fn entry(i: u64) -> Entry {
        Entry::new(Address(i), (i.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 36) as u32)
    }

    /// Databases 0 and 15, each with a slot of one table and a slot of many. Two thirds of the
    /// items are removed again, so that some tables are underfilled.
    fn underfilled_physical_dbs(
        footprint: &mut Footprint,
    ) -> [Option<Box<Directory>>; DATABASES_MAX] {
        let mut dbs = [const { None }; DATABASES_MAX];
        for db in [0, DATABASES_MAX - 1] {
            let mut directory = Directory::new([0; SLOT_COUNT / 64], footprint);
            for (slot, count) in [(0, 200), (7, 600), (8, 50_000), (16383, 700)] {
                let slot = Slot::new(slot);
                (0..count).for_each(|i| directory.insert(slot, entry(i), footprint));
                (0..count / 3).for_each(|i| _ = directory.remove(slot, entry(i), footprint));
            }
            dbs[db] = Some(directory);
        }
        dbs
    }

    /// Makes one pass through all tables. Returns the number of steps.
    fn pass(
        trimming: &mut Trimming,
        dbs: &mut [Option<Box<Directory>>],
        footprint: &mut Footprint,
    ) -> usize {
        for steps in 1.. {
            footprint.longest_step = Work::default();
            trimming.step(dbs, footprint);
            assert!(footprint.longest_step.tables <= 2, "a step shrinks one");
            if trimming.at == 0 {
                return steps;
            }
        }
        unreachable!()
    }

    #[test]
    fn a_pass_leaves_no_underfilled_table() {
        let mut footprint = Footprint::reserve(16 << 20).expect("reserves");
        let mut dbs = underfilled_physical_dbs(&mut footprint);
        let mut trimming = Trimming::default();
        let before = footprint.arena.allocated_bytes();
        let underfilled_removals = footprint.underfilled_removals;
        assert!(
            underfilled_removals > 0
                && trimming.is_due(underfilled_removals, 31 * underfilled_removals)
        );
        let steps = pass(&mut trimming, &mut dbs, &mut footprint);
        let trimmed = footprint.arena.allocated_bytes();
        assert!(trimmed < before * 9 / 10 && steps > 100, "{before} bytes, {trimmed}, {steps}");
        assert!(!trimming.is_due(footprint.underfilled_removals, 0), "nothing was removed since");
        assert!(
            pass(&mut trimming, &mut dbs, &mut footprint) < 20,
            "no underfilled table was left"
        );
        assert_eq!(footprint.arena.allocated_bytes(), trimmed);
    }
}
