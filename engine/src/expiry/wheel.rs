//! A hierarchical timing wheel that schedules expiry checks.
//!
//! It has seven levels of 64 buckets, and a bucket of level `n` covers 64^n ticks of 1024 ms. An
//! entry takes five bytes and only identifies a range of the index:
//!
//! ```text
//!  39        26 25                        0
//! ┌────────────┬───────────────────────────┐
//! │ slot    14 │ upper bits of fragment 26 │
//! └────────────┴───────────────────────────┘
//! ```
//!
//! An item may have several entries, of which only the newest counts. To identify that one, the
//! item stores a *mark*: the newest entry's bucket within its level, and the round of the sweep.
//! `push` returns the mark. When an entry comes due, the caller pushes again for each unexpired
//! item that still has its mark. So an item is checked once per level as it cascades down.
//!
//! Levels come due in ascending order, and the sweep visits them in the same order. If two entries
//! have the same mark, the sweep therefore keeps the one that comes due first. An entry fires when
//! its bucket's range begins or, on the lowest level, one tick later.

use velodrome_ids::Slot;

use crate::key::KeyHash;
use crate::limits::{FRAGMENT_BITS, SLOT_COUNT, WHEEL_LEVELS, WHEEL_TICK_MS};
use crate::memory::MARK_BITS;

const DIGIT_BITS: u32 = 6;
const BUCKETS: usize = 1 << DIGIT_BITS;
const DIGIT_MASK: u64 = BUCKETS as u64 - 1;
const PREFIX_BITS: u32 = 26;
/// Bits of the fragment that an entry does not keep.
const SUFFIX_BITS: u32 = FRAGMENT_BITS - PREFIX_BITS;
const ENTRY_LEN: usize = 5;
const CHUNK_ENTRIES: usize = 100;

const _: () = assert!(SLOT_COUNT.ilog2() + PREFIX_BITS == 8 * ENTRY_LEN as u32);
const _: () = assert!(MARK_BITS == DIGIT_BITS + 1);

/// Identifies the part of the index to check for expired items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WheelEntry {
    pub(crate) slot: Slot,
    prefix: u32,
}

impl WheelEntry {
    pub(crate) fn of(hash: KeyHash) -> Self {
        Self { slot: hash.slot, prefix: hash.fragment >> SUFFIX_BITS }
    }

    /// The fragments that this entry may refer to.
    pub(crate) fn fragments(self) -> core::ops::Range<u32> {
        self.prefix << SUFFIX_BITS..(self.prefix + 1) << SUFFIX_BITS
    }

    fn encode(self) -> [u8; ENTRY_LEN] {
        let word = (u64::from(self.slot.number()) << PREFIX_BITS) | u64::from(self.prefix);
        let [bytes @ .., _, _, _] = word.to_le_bytes();
        bytes
    }

    fn decode([a, b, c, d, e]: [u8; ENTRY_LEN]) -> Self {
        let word = u64::from_le_bytes([a, b, c, d, e, 0, 0, 0]);
        Self {
            slot: Slot::new((word >> PREFIX_BITS) as u16),
            prefix: word as u32 & ((1 << PREFIX_BITS) - 1),
        }
    }
}

/// What an item stores to recognise its newest entry: `round:1 | digit:6`.
pub(crate) type Mark = u8;

/// The mark that ties an item to its newest wheel entry: the entry's bucket within its level
/// (`digit`) and the round of the stale-entry sweep.
fn mark_of(digit: usize, round: usize) -> Mark {
    (digit | (round << DIGIT_BITS)) as Mark
}

#[derive(Debug)]
struct Chunk {
    next: Option<Box<Chunk>>,
    len: u16,
    entries: [[u8; ENTRY_LEN]; CHUNK_ENTRIES],
}

const _: () = assert!(size_of::<Chunk>() == 512);

#[derive(Debug, Default)]
struct Bucket {
    head: Option<Box<Chunk>>,
}

/// A bucket's entries, split by the sweep's round in which they were pushed or kept.
type Rounds = [Bucket; 2];

/// The timing wheel of one engine.
#[derive(Debug)]
pub(crate) struct Wheel {
    levels: Box<[[Rounds; BUCKETS]; WHEEL_LEVELS]>,
    /// Bitmaps of the non-empty buckets, one per level.
    filled: [u64; WHEEL_LEVELS],
    /// All ticks before this one have been handled.
    tick: u64,
    /// The bucket being drained, and its digit.
    due: Rounds,
    due_digit: usize,
    entries: u64,
    chunks: usize,
    /// The current round. New entries belong to it, and the sweep moves older ones into it.
    round: usize,
    /// The bucket that the sweep has reached, counted through all levels.
    swept: usize,
}

impl Wheel {
    pub(crate) fn new() -> Self {
        let bucket = || core::array::from_fn(|_| core::array::from_fn(|_| Bucket::default()));
        Self {
            levels: Box::new(core::array::from_fn(|_| bucket())),
            filled: [0; WHEEL_LEVELS],
            tick: 0,
            due: Rounds::default(),
            due_digit: 0,
            entries: 0,
            chunks: 0,
            round: 0,
            swept: 0,
        }
    }

    /// Number of entries, including stale ones.
    pub(crate) fn entries(&self) -> u64 {
        self.entries
    }

    /// Memory of all chunks.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.chunks * size_of::<Chunk>()
    }

    /// Schedules a check at `expires_at_ms`. Returns the mark that the item must store.
    pub(crate) fn push(
        &mut self,
        wheel_entry: WheelEntry,
        expires_at_ms: u64,
        now_ms: u64,
    ) -> Mark {
        if self.entries == 0 {
            self.tick = self.tick.max(now_ms / WHEEL_TICK_MS);
        }
        let (level, digit) = self.bucket_of(expires_at_ms / WHEEL_TICK_MS);
        self.put(level, digit, wheel_entry);
        self.entries += 1;
        mark_of(digit, self.round)
    }

    /// The wheel level, and the bucket within that level, for an entry due at `tick`.
    fn bucket_of(&self, tick: u64) -> (usize, usize) {
        let tick = tick.max(self.tick);
        let differing = (tick ^ self.tick) | 1;
        let level = ((63 - differing.leading_zeros()) / DIGIT_BITS) as usize;
        let level = level.min(WHEEL_LEVELS - 1);
        let digit = (tick >> (level as u32 * DIGIT_BITS)) & DIGIT_MASK;
        (level, digit as usize)
    }

    fn put(&mut self, level: usize, digit: usize, wheel_entry: WheelEntry) {
        self.chunks +=
            usize::from(self.levels[level][digit][self.round].push(wheel_entry.encode()));
        self.filled[level] |= 1 << digit;
    }

    /// Advances towards `now_ms`. `on_due` receives at most `budget` due entries, each with the
    /// mark of the items it refers to. Returns their number.
    pub(crate) fn step(
        &mut self,
        now_ms: u64,
        budget: usize,
        mut on_due: impl FnMut(WheelEntry, Mark),
    ) -> usize {
        let now = now_ms / WHEEL_TICK_MS;
        let mut handled = 0;
        while handled < budget {
            if let Some((entry, round)) = self.pop_due() {
                handled += 1;
                on_due(WheelEntry::decode(entry), mark_of(self.due_digit, round));
            } else if !self.advance(now) {
                break;
            }
        }
        handled
    }

    /// Pops an entry from the bucket that has come due, with the sweep round that it belongs to.
    fn pop_due(&mut self) -> Option<([u8; ENTRY_LEN], usize)> {
        let chunks = &mut self.chunks;
        let (round, entry) = self
            .due
            .iter_mut()
            .enumerate()
            .find_map(|(round, bucket)| Some((round, bucket.pop(chunks)?)))?;
        self.entries -= 1;
        Some((entry, round))
    }

    /// Advances to the next filled bucket that is due before tick `now`. Returns whether there is
    /// one.
    fn advance(&mut self, now: u64) -> bool {
        while let Some((tick, level)) = self.next_filled() {
            // A bucket of the lowest level is due when its tick is over, a bucket of a higher level
            // when its range begins.
            if tick > now || (level == 0 && tick == now) {
                break;
            }
            let digit = ((tick >> (level as u32 * DIGIT_BITS)) & DIGIT_MASK) as usize;
            self.tick = tick + u64::from(level == 0);
            self.filled[level] &= !(1 << digit);
            self.due_digit = digit;
            self.due = core::mem::take(&mut self.levels[level][digit]);
            if self.has_due() {
                return true;
            }
        }
        self.skip_to(now);
        false
    }

    fn has_due(&self) -> bool {
        self.due.iter().any(|bucket| bucket.head.is_some())
    }

    /// Advances the clock to `now` if nothing is due before it, so that new entries are bucketed
    /// relative to `now`.
    fn skip_to(&mut self, now: u64) {
        let next = self.next_filled().map_or(now, |(tick, _)| tick);
        self.tick = self.tick.max(now.min(next));
    }

    /// The first tick and the level of the next filled bucket. If several begin at the same tick,
    /// the highest level comes first, because its entries move down into the others.
    fn next_filled(&self) -> Option<(u64, usize)> {
        let mut best: Option<(u64, usize)> = None;
        for level in 0..WHEEL_LEVELS {
            let Some(tick) = self.next_of_level(level) else { continue };
            if best.is_none_or(|(earliest, _)| tick <= earliest) {
                best = Some((tick, level));
            }
        }
        best
    }

    /// The tick at which the next non-empty bucket of `level` begins, if there is one.
    fn next_of_level(&self, level: usize) -> Option<u64> {
        let shift = level as u32 * DIGIT_BITS;
        let current = ((self.tick >> shift) & DIGIT_MASK) as u32;
        let rotated = self.filled[level].rotate_right(current);
        if rotated == 0 {
            return None;
        }
        let ahead = u64::from(rotated.trailing_zeros());
        Some((((self.tick >> shift) + ahead) << shift).max(self.tick))
    }

    /// The wall time at which `step` will next find something to do.
    pub(crate) fn next_due_ms(&self) -> Option<u64> {
        if self.has_due() {
            return Some(0);
        }
        let (tick, level) = self.next_filled()?;
        Some((tick + u64::from(level == 0)) * WHEEL_TICK_MS)
    }

    /// Garbage-collects stale entries, left by deleted keys and changed TTLs, visiting up to
    /// `budget` that this round has not kept yet. `keep` receives an entry, the mark of the items
    /// that it may refer to, and their new mark if it is kept, and returns whether to keep the
    /// entry. After a full round there are no more entries than items. Returns the number of
    /// entries and buckets visited.
    pub(crate) fn sweep(
        &mut self,
        budget: usize,
        mut keep: impl FnMut(WheelEntry, Mark, Mark) -> bool,
    ) -> usize {
        for seen in 0..budget {
            if self.swept == BUCKETS * WHEEL_LEVELS {
                self.swept = 0;
                self.round = 1 - self.round;
                return seen;
            }
            let level = self.swept / BUCKETS;
            let digit = self.swept % BUCKETS;
            let old = 1 - self.round;
            let new = self.round;
            let Some(entry) = self.levels[level][digit][old].pop(&mut self.chunks) else {
                self.swept += 1;
                continue;
            };
            let wheel_entry = WheelEntry::decode(entry);
            if keep(wheel_entry, mark_of(digit, old), mark_of(digit, new)) {
                self.put(level, digit, wheel_entry);
            } else {
                self.entries -= 1;
            }
        }
        budget
    }
}

impl Bucket {
    /// Adds an entry. Returns whether this allocated a chunk.
    fn push(&mut self, entry: [u8; ENTRY_LEN]) -> bool {
        if let Some(chunk) = &mut self.head
            && usize::from(chunk.len) < CHUNK_ENTRIES
        {
            chunk.entries[usize::from(chunk.len)] = entry;
            chunk.len += 1;
            return false;
        }
        let mut entries = [[0; ENTRY_LEN]; CHUNK_ENTRIES];
        entries[0] = entry;
        self.head = Some(Box::new(Chunk { next: self.head.take(), len: 1, entries }));
        true
    }

    /// Removes an entry, and counts down `chunks` if that empties a chunk.
    fn pop(&mut self, chunks: &mut usize) -> Option<[u8; ENTRY_LEN]> {
        let chunk = self.head.as_mut()?;
        chunk.len -= 1;
        let entry = chunk.entries[usize::from(chunk.len)];
        if chunk.len == 0 {
            self.head = chunk.next.take();
            *chunks -= 1;
        }
        Some(entry)
    }
}

impl Drop for Bucket {
    /// Drops the list chunk by chunk. The default drop would recurse through a long list.
    fn drop(&mut self) {
        while let Some(mut chunk) = self.head.take() {
            self.head = chunk.next.take();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};
    use std::collections::HashMap;

    const DAY_MS: u64 = 86_400_000;
    const START_MS: u64 = 1_800_000_000_123;

    /// A wheel and its items: expiry time and mark by item number.
    struct Fixture {
        wheel: Wheel,
        items: HashMap<u32, (u64, Mark)>,
        checks: u64,
    }

    fn wheel_entry(number: u32) -> WheelEntry {
        let slot = Slot::from_low_bits(number.into());
        let hash = KeyHash { slot, physical_db: 0, fragment: number << SUFFIX_BITS };
        WheelEntry::of(hash)
    }

    fn number(wheel_entry: WheelEntry) -> u32 {
        wheel_entry.fragments().start >> SUFFIX_BITS
    }

    impl Fixture {
        fn new() -> Self {
            Self { wheel: Wheel::new(), items: HashMap::new(), checks: 0 }
        }

        fn push(&mut self, number: u32, expires_at_ms: u64, now_ms: u64) {
            let mark = self.wheel.push(wheel_entry(number), expires_at_ms, now_ms);
            self.items.insert(number, (expires_at_ms, mark));
        }

        /// Advances the wheel and reschedules the items that have not expired.
        fn advance(&mut self, now_ms: u64) {
            let mut due_entries = Vec::new();
            while self
                .wheel
                .step(now_ms, 100, |wheel_entry, mark| due_entries.push((wheel_entry, mark)))
                > 0
            {
                for (wheel_entry, mark) in due_entries.drain(..) {
                    self.checks += 1;
                    let number = number(wheel_entry);
                    assert_eq!(wheel_entry, self::wheel_entry(number));
                    match self.items.get(&number).copied() {
                        Some((expires_at_ms, _)) if expires_at_ms <= now_ms => {
                            self.items.remove(&number);
                        }
                        Some((expires_at_ms, kept)) if kept == mark => {
                            self.push(number, expires_at_ms, now_ms);
                        }
                        _ => {}
                    }
                }
            }
        }

        fn sweep(&mut self, budget: usize) {
            let items = &mut self.items;
            let seen = self.wheel.sweep(budget, |wheel_entry, old, new| {
                let item = items.get_mut(&number(wheel_entry)).filter(|item| item.1 == old);
                item.map(|item| item.1 = new).is_some()
            });
            assert!(seen <= budget);
        }

        /// Number of items that expired at least two ticks ago and have not been removed.
        fn late(&self, now_ms: u64) -> usize {
            self.items.values().filter(|item| item.0 + 2 * WHEEL_TICK_MS <= now_ms).count()
        }
    }

    fn delay(rng: &mut SmallRng) -> u64 {
        let range = [10, 3000, 90_000, 5_000_000, DAY_MS, 400 * DAY_MS];
        let widest = range[rng.random_range(0..6)];
        rng.random_range(0..widest)
    }

    #[test]
    fn every_item_expires_within_a_tick() {
        let mut rng = SmallRng::seed_from_u64(3);
        let mut fixture = Fixture::new();
        let mut now_ms = START_MS;
        for _ in 0..3000 {
            for _ in 0..rng.random_range(0..8) {
                let fresh = fixture.items.len() as u32 * 7919 % (1 << 26);
                fixture.push(fresh, now_ms + delay(&mut rng), now_ms);
            }
            let range = [100, 5000, 300_000, 3 * DAY_MS][rng.random_range(0..4)];
            now_ms += rng.random_range(0..range);
            fixture.advance(now_ms);
            assert_eq!(fixture.late(now_ms), 0);
        }
        fixture.advance(now_ms + 500 * DAY_MS);
        let wheel = &fixture.wheel;
        assert_eq!((fixture.items.len(), wheel.entries(), wheel.bytes()), (0, 0, 0));
    }

    #[test]
    fn items_expire_on_time_after_ttl_changes_and_sweeps() {
        for seed in 0..8 {
            let mut rng = SmallRng::seed_from_u64(seed);
            let mut fixture = Fixture::new();
            let mut now_ms = START_MS;
            for _ in 0..20_000 {
                let number = rng.random_range(0..200);
                let expires_at_ms = now_ms + delay(&mut rng);
                match fixture.items.get_mut(&number) {
                    // A later expiry time keeps the entry; an earlier one needs a new entry.
                    Some(item) if item.0 <= expires_at_ms && rng.random_bool(0.5) => {
                        item.0 = expires_at_ms;
                    }
                    Some(_) if rng.random_bool(0.1) => {
                        fixture.items.remove(&number);
                    }
                    _ => fixture.push(number, expires_at_ms, now_ms),
                }
                if rng.random_bool(0.3) {
                    let widest = [50, 5000, 500_000][rng.random_range(0..3)];
                    now_ms += rng.random_range(0..widest);
                    fixture.advance(now_ms);
                    assert_eq!(fixture.late(now_ms), 0, "seed {seed}");
                }
                fixture.sweep(rng.random_range(0..40));
            }
            // After two rounds without a change, every remaining entry refers to an item.
            (0..100).for_each(|_| fixture.sweep(200));
            assert!(fixture.wheel.entries() <= fixture.items.len() as u64);
            fixture.advance(now_ms + 500 * DAY_MS);
            assert_eq!((fixture.items.len(), fixture.wheel.bytes()), (0, 0));
        }
    }

    #[test]
    fn an_item_is_checked_once_per_level() {
        let mut fixture = Fixture::new();
        for i in 0..1000_u32 {
            fixture.push(i, START_MS + u64::from(i) * 100_000, START_MS);
        }
        for now_ms in (START_MS..START_MS + 100_200_000).step_by(777) {
            fixture.advance(now_ms);
        }
        // Slightly more than a day spans three levels.
        assert!(fixture.items.is_empty() && fixture.checks <= 3 * 1000, "{}", fixture.checks);
    }

    #[test]
    fn the_next_due_time_is_when_a_step_finds_something() {
        let mut wheel = Wheel::new();
        assert_eq!(wheel.next_due_ms(), None);
        wheel.push(wheel_entry(1), START_MS + 30_000, START_MS);
        let due_ms = wheel.next_due_ms().expect("is due");
        assert!(due_ms <= START_MS + 30_000 + 2 * WHEEL_TICK_MS);
        assert_eq!(wheel.step(due_ms - 1, 10, |_, _| ()), 0);
        assert_eq!(wheel.step(due_ms, 10, |_, _| ()), 1);
    }

    #[test]
    fn a_sweep_round_drops_stale_entries() {
        let mut fixture = Fixture::new();
        for i in 0..10_000 {
            fixture.push(i, START_MS + u64::from(i) * 77_777, START_MS);
        }
        fixture.items.retain(|number, _| number % 10 == 0);
        // Push one item into the same bucket over and over: all its entries are equal and have the
        // same mark.
        for _ in 0..1000 {
            fixture.push(0, START_MS + DAY_MS, START_MS);
        }
        (0..200).for_each(|_| fixture.sweep(100));
        assert_eq!(fixture.wheel.entries(), 1000);
        assert!(fixture.wheel.bytes() < 448 * 512);
    }

    #[test]
    fn an_entry_takes_little_more_than_five_bytes() {
        let mut wheel = Wheel::new();
        for i in 0..1_000_000 {
            wheel.push(wheel_entry(i), START_MS + u64::from(i) * 77, START_MS);
        }
        assert!(wheel.bytes() < 5_300_000, "{}", wheel.bytes());
    }
}
