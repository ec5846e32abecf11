//! Decides when shards stop borrowing each other's stores.
//!
//! A request that finds a store busy goes by message, and a store with messages in transit cannot be
//! borrowed. So once most tries fail, the few loans that succeed only hold up their stores' owners.
//!
//! A turn with many pipelined commands needs nearly all stores for most of its time. Busy shards
//! would then only take turns, although their batches are full enough to make forwarding cheap.
//!
//! The number of connections in a turn is no sign of either: two loaded shards seldom meet.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use velodrome_ids::Slot;

/// One conflict spoils a turn that has this many commands on single keys of other shards.
const FOREIGN_KEYS_MIN: u32 = 16;
/// Borrowing stops once a shard has had this many more bad turns than good ones.
const SCORE_MAX: u32 = 6;
/// It stops for twice as long as the last time, if that is only just over.
const PAUSE_MS_MIN: u64 = 50;
const PAUSE_MS_MAX: u64 = 1600;
/// Scripts count as spread once this many of a shard's last few have different first keys, which takes
/// some twenty equally busy job queues, and until only that many have.
const SPREAD_SLOTS_MIN: usize = 13;
const GATHERED_SLOTS_MAX: usize = 10;
const RECENT_SCRIPTS: usize = 16;

/// The time during which no shard of the node borrows.
#[derive(Debug, Default)]
pub(super) struct BorrowingPause {
    until_ms: AtomicU64,
    len_ms: AtomicU64,
}

impl BorrowingPause {
    #[inline]
    pub(super) fn is_on(&self, now_ms: u64) -> bool {
        now_ms < self.until_ms.load(Relaxed)
    }

    #[cfg(test)]
    pub(super) fn set_until(&self, until_ms: u64) {
        self.until_ms.store(until_ms, Relaxed);
    }

    /// Shards may race here, and then agree on about the same time.
    fn begin(&self, now_ms: u64) {
        if let Some(since_ms) = now_ms.checked_sub(self.until_ms.load(Relaxed)) {
            let len_ms = if since_ms < PAUSE_MS_MIN { 2 * self.len_ms.load(Relaxed) } else { 0 };
            let len_ms = len_ms.clamp(PAUSE_MS_MIN, PAUSE_MS_MAX);
            self.len_ms.store(len_ms, Relaxed);
            self.until_ms.store(now_ms + len_ms, Relaxed);
        }
    }
}

/// How often one turn has tried to borrow a store.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tries {
    pub(super) granted: u32,
    pub(super) busy: u32,
}

/// One shard's recent conflicts over stores.
#[derive(Debug, Default)]
pub(crate) struct Contention {
    pub(super) tries: Tries,
    pub(crate) scripts: RecentScripts,
    foreign_keys: u32,
    has_conflict: bool,
    score: u32,
}

impl Contention {
    /// Counts commands that could as well be forwarded.
    #[inline]
    pub(crate) fn count_foreign_keys(&mut self, count: u32) {
        self.foreign_keys += count;
    }

    /// Notes that this turn has waited for its own store, or found another in use.
    pub(super) fn note_conflict(&mut self) {
        self.has_conflict = true;
    }

    #[inline]
    pub(super) fn end_turn(&mut self, pause: &BorrowingPause, now_ms: u64) {
        let Tries { granted, busy } = std::mem::take(&mut self.tries);
        let is_pipelined = std::mem::take(&mut self.foreign_keys) >= FOREIGN_KEYS_MIN;
        let has_conflict = std::mem::take(&mut self.has_conflict);
        if busy > granted || is_pipelined && has_conflict {
            self.score += 1;
        } else if granted > 0 || is_pipelined {
            self.score = self.score.saturating_sub(1);
        }
        if self.score == SCORE_MAX {
            self.score = 0;
            pause.begin(now_ms);
        }
    }
}

/// The first slots of the last scripts that have needed several stores, and have not got them.
#[derive(Debug, Default)]
pub(crate) struct RecentScripts {
    slots: [Slot; RECENT_SCRIPTS],
    next: usize,
    are_spread: bool,
}

impl RecentScripts {
    /// Returns whether such scripts have little in common. Their homes would then compete for whole stores
    /// and run nearly one at a time, whereas coordinators lock only slots: 64 job queues on 8 cores are
    /// a third faster with those.
    pub(crate) fn add_and_are_spread(&mut self, slot: Slot) -> bool {
        self.slots[self.next] = slot;
        self.next = (self.next + 1) % RECENT_SCRIPTS;
        let is_first = |at: &usize| !self.slots[..*at].contains(&self.slots[*at]);
        let distinct = (0..RECENT_SCRIPTS).filter(is_first).count();
        // Among coordinators a head seldom gets its stores, so chance must not send a script home.
        self.are_spread =
            distinct >= SPREAD_SLOTS_MIN || self.are_spread && distinct > GATHERED_SLOTS_MAX;
        self.are_spread
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs turns at one instant, and returns for how long borrowing pauses then.
    fn pause_ms(
        pause: &BorrowingPause,
        now_ms: u64,
        keys: u32,
        conflicts: fn(u32) -> bool,
    ) -> usize {
        let mut contention = Contention::default();
        for turn in 0..10 * SCORE_MAX {
            contention.count_foreign_keys(keys);
            if conflicts(turn) {
                contention.note_conflict();
            }
            contention.end_turn(pause, now_ms);
        }
        (now_ms..).take_while(|ms| pause.is_on(*ms)).count()
    }

    #[test]
    fn only_full_turns_that_mostly_conflict_pause_borrowing() {
        let pause = &BorrowingPause::default();
        assert_eq!(pause_ms(pause, 1000, FOREIGN_KEYS_MIN - 1, |_| true), 0);
        assert_eq!(pause_ms(pause, 1000, FOREIGN_KEYS_MIN, |turn| turn % 2 == 0), 0);
        assert_eq!(pause_ms(pause, 1000, FOREIGN_KEYS_MIN, |turn| turn % 3 != 0), 50);
    }

    #[test]
    fn turns_in_which_most_tries_fail_pause_borrowing() {
        let pauses = |turns: &[(u32, u32)]| {
            let mut contention = Contention::default();
            let pause = BorrowingPause::default();
            for &(granted, busy) in turns.iter().cycle().take(10 * SCORE_MAX as usize) {
                contention.tries = Tries { granted, busy };
                contention.end_turn(&pause, 1000);
            }
            pause.is_on(1000)
        };
        assert!(pauses(&[(2, 3)]) && pauses(&[(0, 1), (0, 0)]));
        assert!(!pauses(&[(3, 3)]) && !pauses(&[(0, 9), (1, 0)]));
    }

    #[test]
    fn scripts_are_spread_only_while_few_share_their_first_key() {
        let mut scripts = RecentScripts::default();
        assert!(!(0..100).any(|number| scripts.add_and_are_spread(Slot::new(1 + number % 8))));
        assert_eq!(
            (100..200).filter(|slot| scripts.add_and_are_spread(Slot::new(*slot))).count(),
            96
        );
        assert_eq!((0..100).filter(|_| scripts.add_and_are_spread(Slot::new(7))).count(), 6);
    }

    #[test]
    fn the_pause_grows_while_the_load_lasts() {
        let pause = &BorrowingPause::default();
        let lengths = [1000, 1055, 1160, 9000].map(|now_ms| pause_ms(pause, now_ms, 100, |_| true));
        assert_eq!(lengths, [50, 100, 200, 50]);
    }
}
