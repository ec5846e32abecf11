//! Versions: the order of a slot's changes.
//!
//! A version is `epoch:20 | seq:44` in one integer. It serves as replication order, CAS token and
//! fencing token. A slot's version is monotonic, whatever happens to its keys.

use velodrome_ids::Slot;

use crate::limits::SLOT_COUNT;

/// Start of the version clock, 2020-01-01 00:00 UTC.
const EPOCH_START_WALL_MS: u64 = 1_577_836_800_000;
/// Versions per millisecond of wall time, as a power of two.
const PER_MS_BITS: u32 = 22;
/// After a failover, the new primary skips this many versions (four billion writes) past the last
/// one it knows.
const FAILOVER_GAP: u64 = 1 << 32;
/// It skips at least this many, which is more than a slot can have unreplicated.
const FAILOVER_GAP_MIN: u64 = 1 << 25;

/// `epoch:20 | seq:44`, counted per slot and stored with every item.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(pub u64);

impl Version {
    /// The first version of an engine that has no state from earlier runs.
    ///
    /// It is above every version of an earlier run, provided that no slot changed more than four
    /// million times a millisecond and the wall clock did not go back.
    pub fn at_start(wall_ms: u64) -> Self {
        Self(wall_ms.saturating_sub(EPOCH_START_WALL_MS) << PER_MS_BITS)
    }
}

#[derive(Debug)]
pub(crate) struct SlotVersions {
    start: Version,
    /// How far each slot is above `start`. Slots that never changed stay zero, in untouched memory.
    offsets: Vec<u64>,
}

impl SlotVersions {
    pub(crate) fn new(start: Version) -> Self {
        Self { start, offsets: vec![0; SLOT_COUNT] }
    }

    /// The version of the slot's last change.
    pub(crate) fn current(&self, slot: Slot) -> Version {
        Version(self.start.0 + self.offsets[slot.index()])
    }

    #[inline]
    pub(crate) fn prefetch(&self, slot: Slot) {
        self.offsets.get(slot.index()).into_iter().for_each(crate::memory::prefetch);
    }

    /// Raises a slot's version above any that a previous primary may have assigned to unreplicated
    /// writes.
    pub(crate) fn bump(&mut self, slot: Slot, wall_ms: u64) {
        let current = self.current(slot);
        let past_lost_writes = Version(current.0.saturating_add(FAILOVER_GAP_MIN));
        self.advance(slot, Some(past_gap(current, wall_ms).max(past_lost_writes)));
    }

    /// Raises these slots above all versions so far, as `bump` does for each slot's own.
    pub(crate) fn bump_above_all(&mut self, slots: impl Iterator<Item = Slot>, wall_ms: u64) {
        let highest = Version(self.start.0 + self.offsets.iter().max().unwrap_or(&0));
        let next = past_gap(highest, wall_ms).max(highest);
        for slot in slots {
            self.advance(slot, Some(next));
        }
    }

    /// Sets and returns the version of the slot's next change: `source_version`, or else the last
    /// one plus one.
    #[inline]
    pub(crate) fn advance(&mut self, slot: Slot, source_version: Option<Version>) -> Version {
        let offsets = &mut self.offsets[slot.index()];
        if let Some(version) = source_version {
            *offsets = (*offsets).max(version.0.saturating_sub(self.start.0));
            return version;
        }
        *offsets += 1;
        Version(self.start.0 + *offsets)
    }
}

/// The version one gap after `last`, kept between the clock and one gap ahead of it. Gaps must not
/// add up beyond that, because a cluster that restarts without its data begins there.
fn past_gap(last: Version, wall_ms: u64) -> Version {
    let clock = Version::at_start(wall_ms).0;
    Version(last.0.saturating_add(FAILOVER_GAP).clamp(clock, clock.saturating_add(FAILOVER_GAP)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_rise_through_frequent_moves_and_handovers_and_a_restart() {
        let slot = Slot::new(3);
        let moves =
            |it: &mut SlotVersions, wall_ms| it.bump_above_all((0..4).map(Slot::new), wall_ms);
        let hands_over = |it: &mut SlotVersions, wall_ms| it.bump(slot, wall_ms);
        for (bump, interval_ms) in
            [(&moves as &dyn Fn(&mut SlotVersions, u64), 1), (&hands_over, 10)]
        {
            let mut wall_ms = 1_800_000_000_000;
            let mut last = Version(0);
            let mut versions = SlotVersions::new(Version::at_start(wall_ms));
            for _ in 0..200 {
                bump(&mut versions, wall_ms);
                assert!(versions.current(slot) > last);
                last = versions.advance(slot, None);
                wall_ms += interval_ms;
            }
            let mut restarted = SlotVersions::new(Version::at_start(wall_ms));
            restarted.bump(slot, wall_ms);
            assert!(restarted.current(slot) > last);
        }
    }

    #[test]
    fn versions_after_a_restart_exceed_those_of_the_earlier_run() {
        let first = Version::at_start(1_800_000_000_000);
        let latest = Version(first.0 + 3_000_000 * 1000);
        assert!(Version::at_start(1_800_000_001_000) > latest);
    }

    #[test]
    fn versions_after_failover_exceed_those_of_unreplicated_writes() {
        let mut versions = SlotVersions::new(Version::at_start(1_800_000_000_000));
        let lost = Version(Version::at_start(1_800_000_060_000).0 + 1_000_000);
        versions.bump(Slot::new(3), 1_800_000_061_000);
        assert!(versions.current(Slot::new(3)) > lost && versions.current(Slot::new(4)) < lost);
        // The clock of the earlier primary may have been ahead.
        let known = Version(lost.0 << 1);
        let lost = Version((lost.0 << 1) + 1_000_000);
        versions.advance(Slot::new(3), Some(known));
        versions.bump(Slot::new(3), 1_800_000_061_000);
        assert!(versions.current(Slot::new(3)) > lost);
    }

    #[test]
    fn a_slot_version_is_monotonic() {
        let mut versions = SlotVersions::new(Version(100));
        assert_eq!(versions.advance(Slot::new(3), None), Version(101));
        assert_eq!(versions.advance(Slot::new(3), Some(Version(500))), Version(500));
        assert_eq!(versions.advance(Slot::new(3), Some(Version(7))), Version(7));
        assert_eq!(versions.advance(Slot::new(3), None), Version(501));
        assert_eq!(
            (versions.current(Slot::new(3)), versions.current(Slot::new(4))),
            (Version(501), Version(100))
        );
    }
}
