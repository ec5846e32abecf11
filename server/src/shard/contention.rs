//! Decides when shards stop borrowing each other's stores.
//!
//! A turn with many pipelined commands needs nearly all stores for most of its time. Busy shards
//! would then only take turns, although their batches are full enough to make forwarding cheap.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// A turn counts if it has this many commands on single keys of other shards.
const FOREIGN_KEYS_MIN: u32 = 16;
/// Borrowing stops once a shard has had this many more such turns with a conflict than without.
const SCORE_MAX: u32 = 6;
/// It stops for twice as long as the last time, if that is only just over.
const PAUSE_MS_MIN: u64 = 50;
const PAUSE_MS_MAX: u64 = 1600;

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

/// One shard's recent conflicts over stores.
#[derive(Debug, Default)]
pub(crate) struct Contention {
    foreign_keys: u32,
    has_conflict: bool,
    score: u32,
}

impl Contention {
    /// Counts commands that could as well be forwarded.
    ///
    /// A script counts only while it waits for a store, because some are forwarded one at a time.
    /// If scripts never counted, their predicted speed-up on 64 shards would be 7 instead of 50.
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
        if std::mem::take(&mut self.foreign_keys) >= FOREIGN_KEYS_MIN {
            self.score =
                if self.has_conflict { self.score + 1 } else { self.score.saturating_sub(1) };
        }
        self.has_conflict = false;
        if self.score == SCORE_MAX {
            self.score = 0;
            pause.begin(now_ms);
        }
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
    fn the_pause_grows_while_the_load_lasts() {
        let pause = &BorrowingPause::default();
        let lengths = [1000, 1055, 1160, 9000].map(|now_ms| pause_ms(pause, now_ms, 100, |_| true));
        assert_eq!(lengths, [50, 100, 200, 50]);
    }
}
