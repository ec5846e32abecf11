//! One shard's slot locks, granted in timestamp order.
//!
//! A request waits only for conflicting requests at earlier positions, so there is no deadlock.
//! Every access stamps its slot with its position. A transaction that needs a further lock after a
//! conflicting access at a later position is too late, and must restart.
//!
//! Each waiting request is parked on one request that blocks it, and is examined again only when
//! that one is released. So neither releasing nor granting scans the waiters.

use std::collections::BTreeSet;
use std::sync::Arc;

use hashbrown::HashMap;
use hashbrown::hash_map::Entry;
use smallvec::SmallVec;
use velodrome_engine::SLOT_COUNT;
use velodrome_ids::Slot;

use crate::{KeyFilter, Position};

/// Slots that a [`LockSet`] stores without an allocation.
const INLINE_SLOTS_MAX: usize = 4;
/// Capacity that the hash tables keep while nothing is locked.
const IDLE_CAPACITY_MAX: usize = 1024;
/// The most that a stamp can be ahead of a running transaction: four billion batches. One that
/// seems further ahead is old, and positions have wrapped around since.
const STAMP_LEAD_MAX: u64 = 1 << 56;

/// How a slot is locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mode {
    /// For reading.
    Shared,
    /// For writing.
    Exclusive,
}

impl Mode {
    const ALL: [Self; 2] = [Self::Shared, Self::Exclusive];

    /// The mode that a command needs.
    #[inline]
    #[must_use]
    pub fn of(writes: bool) -> Self {
        if writes { Self::Exclusive } else { Self::Shared }
    }

    /// The modes that conflict with this one.
    fn conflicting(self) -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().filter(move |other| self.max(*other) == Self::Exclusive)
    }
}

/// The locks of one request: some slots, the whole shard, or both.
#[derive(Clone, Debug, Default)]
pub struct LockSet {
    /// Sorted, with one entry per slot.
    slots: SmallVec<(Slot, Mode), INLINE_SLOTS_MAX>,
    whole: Option<Mode>,
    filter: Option<Arc<KeyFilter>>,
}

impl LockSet {
    /// A lock on one slot.
    #[must_use]
    pub fn one(slot: Slot, mode: Mode) -> Self {
        let mut set = Self::default();
        set.slots.push((masked(slot), mode));
        set
    }

    /// A lock on the whole shard.
    #[must_use]
    pub fn whole(mode: Mode) -> Self {
        Self { whole: Some(mode), ..Self::default() }
    }

    /// Sets the lock on the whole shard.
    #[must_use]
    pub fn with_whole(self, whole: Option<Mode>) -> Self {
        Self { whole, ..self }
    }

    /// Sets the filter of the keys that the request accesses; see [`Locks::admits`].
    #[must_use]
    pub fn with_filter(self, filter: Option<Arc<KeyFilter>>) -> Self {
        Self { filter, ..self }
    }

    /// Adds a slot, or strengthens its mode.
    #[inline]
    pub fn add(&mut self, slot: Slot, mode: Mode) {
        match self.search(slot) {
            Ok(index) => self.slots[index].1 = self.slots[index].1.max(mode),
            Err(index) => self.slots.insert(index, (masked(slot), mode)),
        }
    }

    /// Adds the locks of `other`. A filter describes only one request, so the result has none
    /// unless this set was empty.
    pub fn merge(&mut self, other: &Self) {
        self.filter = if self.is_empty() { other.filter.clone() } else { None };
        self.whole = self.whole.max(other.whole);
        if other.slots.len() <= INLINE_SLOTS_MAX {
            other.slots.iter().for_each(|&(slot, mode)| self.add(slot, mode));
        } else {
            self.slots.extend_from_slice_copy(&other.slots);
            self.sort_and_deduplicate();
        }
    }

    /// Whether the set permits an access to `slot` in `mode`.
    #[must_use]
    pub fn covers(&self, slot: Slot, mode: Mode) -> bool {
        self.whole >= Some(mode) || self.search(slot).is_ok_and(|index| self.slots[index].1 >= mode)
    }

    /// The individual slots, in ascending order.
    #[must_use]
    #[inline]
    pub fn slots(&self) -> &[(Slot, Mode)] {
        &self.slots
    }

    /// The mode of the lock on the whole shard, if there is one.
    #[must_use]
    pub fn whole_mode(&self) -> Option<Mode> {
        self.whole
    }

    /// The filter of the keys that the request accesses.
    #[must_use]
    pub fn filter(&self) -> Option<&Arc<KeyFilter>> {
        self.filter.as_ref()
    }

    /// Whether the set locks nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty() && self.whole.is_none()
    }

    fn search(&self, slot: Slot) -> Result<usize, usize> {
        self.slots.binary_search_by_key(&masked(slot), |(slot, _)| *slot)
    }

    /// The strongest mode of any individual slot.
    fn strongest_slot_mode(&self) -> Option<Mode> {
        self.slots.iter().map(|(_, mode)| *mode).max()
    }

    fn sort_and_deduplicate(&mut self) {
        self.slots.sort_unstable_by_key(|&(slot, mode)| (slot, std::cmp::Reverse(mode)));
        self.slots.dedup_by_key(|(slot, _)| *slot);
    }
}

impl FromIterator<(Slot, Mode)> for LockSet {
    fn from_iter<I: IntoIterator<Item = (Slot, Mode)>>(slots: I) -> Self {
        let slots = slots.into_iter().map(|(slot, mode)| (masked(slot), mode)).collect();
        let mut set = Self { slots, ..Self::default() };
        set.sort_and_deduplicate();
        set
    }
}

/// One shard's lock table. `W` is the work that waits for a lock.
#[derive(Debug)]
pub struct Locks<W> {
    owners: HashMap<Position, Owner<W>>,
    queues: Queues,
    /// Waiting requests whose blocker was released. Others may still block them.
    candidates: BTreeSet<Position>,
    waiting: usize,
    stamps: Stamps,
}

impl<W> Default for Locks<W> {
    fn default() -> Self {
        Self {
            owners: HashMap::new(),
            queues: Queues::default(),
            candidates: BTreeSet::new(),
            waiting: 0,
            stamps: Stamps::new(),
        }
    }
}

impl<W> Locks<W> {
    /// Whether no lock is held or waited for.
    #[inline]
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.owners.is_empty()
    }

    /// Whether a command at the newest position may run now, without locks: every conflicting
    /// holder or waiter has a filter that `spares` it.
    pub fn admits(&self, wanted: &LockSet, spares: impl Fn(&KeyFilter) -> bool) -> bool {
        // Two large commands meet in thousands of slots, and `spares` visits every key.
        let mut spared = SmallVec::<Position, 4>::new();
        self.queues.conflicting(wanted).flat_map(Positions::iter).all(|at| {
            if spared.contains(&at) {
                return true;
            }
            spared.push(at);
            self.owners[&at].filter().is_some_and(&spares)
        })
    }

    /// Whether no other owner than the one at `at` holds or waits for a conflicting lock. That
    /// owner may then acquire `wanted` however late it is, provided that it never waits again.
    #[must_use]
    pub fn is_free(&self, wanted: &LockSet, at: Position) -> bool {
        self.queues.conflicting(wanted).flat_map(Positions::iter).all(|other| other == at)
    }

    /// Stamps an access that takes no lock. `at` must be the newest position, or that of the
    /// request that has just been granted this slot.
    #[inline]
    pub fn record(&mut self, slot: Slot, mode: Mode, at: Position) {
        self.stamps.recorded[stamp_index(slot, mode)] = at.to_bits();
    }

    /// Prefetches what [`Locks::record`] will write.
    #[inline]
    pub fn prefetch(&self, slot: Slot) {
        velodrome_engine::prefetch(&self.stamps.recorded[stamp_index(slot, Mode::Shared)]);
    }

    /// Stamps an access to these slots, at any position.
    pub fn record_set(&mut self, set: &LockSet, at: Position) {
        self.stamps.raise(set, at);
    }

    /// Notes that a key or field of the slot was removed as expired at `now_ms`.
    pub fn record_expiry(&mut self, slot: Slot, now_ms: u64) {
        let expired_ms = &mut self.stamps.expired_ms[masked(slot).index()];
        *expired_ms = now_ms.max(*expired_ms);
        self.stamps.any_expired_ms = now_ms.max(self.stamps.any_expired_ms);
    }

    /// Whether a transaction at `at`, whose clock reads `now_ms`, is too late for these further
    /// locks: a slot had a conflicting access or grant at a later position, or one of its keys
    /// expired after `now_ms`. For the whole shard, any later position counts as a conflict;
    /// `latest` is the newest that the shard has processed.
    #[must_use]
    pub fn is_late(&self, wanted: &LockSet, at: Position, now_ms: u64, latest: Position) -> bool {
        let is_late = match wanted.whole {
            Some(_) => latest > at,
            None => wanted.slots.iter().any(|&(slot, mode)| {
                mode.conflicting().any(|other| self.stamps.is_after(slot, other, at))
            }),
        };
        is_late || self.has_expired_since(wanted, now_ms)
    }

    /// Whether a key of these slots was removed as expired after `now_ms`. That can also happen
    /// while a request waits, so it must be checked again when the locks are granted.
    #[must_use]
    pub fn has_expired_since(&self, wanted: &LockSet, now_ms: u64) -> bool {
        let is_later = |&(slot, _): &(Slot, Mode)| self.stamps.expired_ms[slot.index()] > now_ms;
        match wanted.whole {
            Some(_) => self.stamps.any_expired_ms > now_ms,
            None => wanted.slots.iter().any(is_later),
        }
    }

    /// Requests locks for the owner at `at`, which may hold others. They are granted all at once,
    /// and stamped, when no conflicting request at an earlier position holds or waits. Returns
    /// `work` if that is now; otherwise [`Locks::next_granted`] returns it later.
    ///
    /// Unless `at` is the newest position, it must not be late ([`Locks::is_late`]), or the locks
    /// must be free ([`Locks::is_free`]).
    ///
    /// # Panics
    /// If the owner already has a waiting request.
    pub fn acquire(&mut self, at: Position, wanted: LockSet, work: W) -> Option<W> {
        if wanted.is_empty() {
            return Some(work);
        }
        let blocker = self.queues.blocker(&wanted, at);
        self.queues.insert(&wanted, at);
        let owner = self.owners.entry(at).or_insert_with(Owner::new);
        assert!(owner.request.is_none(), "an owner has at most one waiting request");
        owner.request = Some((wanted, work));
        self.waiting += 1;
        self.grant_or_park(at, blocker)
    }

    /// Releases all that the owner at `at` holds or waits for. Call [`Locks::next_granted`] next.
    pub fn release(&mut self, at: Position) {
        let Some(owner) = self.owners.remove(&at) else { return };
        self.queues.remove_holder(&owner.held);
        self.queues.remove(&owner.held, at);
        if let Some((wanted, _)) = &owner.request {
            self.queues.remove(wanted, at);
            self.waiting -= 1;
        }
        self.candidates.extend(owner.parked);
        if self.is_idle() {
            self.candidates.clear();
            self.owners.shrink_to(IDLE_CAPACITY_MAX);
            self.queues.slots.shrink_to(IDLE_CAPACITY_MAX);
        }
    }

    /// Grants the earliest waiting request that is no longer blocked, and returns its work.
    pub fn next_granted(&mut self) -> Option<(Position, W)> {
        while let Some(at) = self.candidates.pop_first() {
            // The request may have been released while it was parked.
            let request = self.owners.get(&at).and_then(|owner| owner.request.as_ref());
            let Some((wanted, _)) = request else { continue };
            let blocker = self.queues.blocker(wanted, at);
            // Only commands that have passed the request can have left later stamps.
            let is_passable = wanted.whole == Some(Mode::Shared) || wanted.filter.is_some();
            if blocker.is_none() && wanted.whole.is_some() && is_passable {
                Slot::all().for_each(|slot| self.stamps.preserve(slot, at));
            }
            if let Some(work) = self.grant_or_park(at, blocker) {
                return Some((at, work));
            }
        }
        None
    }

    /// Whether any owner has been granted a lock on the slot or the whole shard.
    #[must_use]
    pub fn is_held(&self, slot: Slot) -> bool {
        let on_slot = self.queues.slots.get(&masked(slot)).map_or(0, |queue| queue.holders);
        on_slot + self.queues.whole.holders > 0
    }

    /// The number of waiting requests.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.waiting
    }

    /// Grants the waiting request at `at` and returns its work, or parks it on its blocker.
    fn grant_or_park(&mut self, at: Position, blocker: Option<Position>) -> Option<W> {
        if let Some(blocker) = blocker {
            self.owners.get_mut(&blocker).expect("a queued position has an owner").parked.push(at);
            return None;
        }
        let owner = self.owners.get_mut(&at).expect("a request has an owner");
        let (wanted, work) = owner.request.take().expect("the request waits");
        self.waiting -= 1;
        self.stamps.raise(&wanted, at);
        self.queues.add_holder(&wanted, &owner.held);
        match owner.held.is_empty() {
            true => owner.held = wanted,
            false => owner.held.merge(&wanted),
        }
        Some(work)
    }
}

/// The locks of one command or transaction.
#[derive(Debug)]
struct Owner<W> {
    held: LockSet,
    /// The request that waits.
    request: Option<(LockSet, W)>,
    /// Requests to examine again when this owner is released.
    parked: SmallVec<Position, 2>,
}

impl<W> Owner<W> {
    fn new() -> Self {
        Self { held: LockSet::default(), request: None, parked: SmallVec::new() }
    }

    /// The filter that describes all keys of this owner, if there is one.
    fn filter(&self) -> Option<&KeyFilter> {
        match &self.request {
            None => self.held.filter.as_deref(),
            Some((wanted, _)) => wanted.filter.as_deref().filter(|_| self.held.is_empty()),
        }
    }
}

/// All requests, granted or waiting, by what they lock.
#[derive(Debug, Default)]
struct Queues {
    slots: HashMap<Slot, Queue>,
    whole: Queue,
    /// Intention locks: the requests for any individual slot, which whole-shard requests wait for.
    intentions: Queue,
}

impl Queues {
    /// The requests that conflict with `wanted`, at any position.
    fn conflicting<'a>(&'a self, wanted: &'a LockSet) -> impl Iterator<Item = &'a Positions> {
        let whole = wanted.strongest_slot_mode().max(wanted.whole).map(|mode| (&self.whole, mode));
        let intentions = wanted.whole.map(|mode| (&self.intentions, mode));
        let slots =
            wanted.slots.iter().filter_map(|(slot, mode)| Some((self.slots.get(slot)?, *mode)));
        whole.into_iter().chain(intentions).chain(slots).flat_map(|(queue, mode)| {
            mode.conflicting().map(|other| &queue.by_mode[other as usize])
        })
    }

    /// The last conflicting request before `at`. It is likely to be released last, so a request
    /// parked on it is seldom examined in vain.
    fn blocker(&self, wanted: &LockSet, at: Position) -> Option<Position> {
        self.conflicting(wanted).filter_map(|positions| positions.last_before(at)).max()
    }

    fn insert(&mut self, set: &LockSet, at: Position) {
        self.slots.reserve(set.slots.len());
        for &(slot, mode) in &set.slots {
            self.slots.entry(slot).or_default().insert(mode, at);
        }
        if let Some(mode) = set.strongest_slot_mode() {
            self.intentions.insert(mode, at);
        }
        if let Some(mode) = set.whole {
            self.whole.insert(mode, at);
        }
    }

    /// Counts an owner as a holder of those locks of `granted` that it has not `held` before.
    fn add_holder(&mut self, granted: &LockSet, held: &LockSet) {
        for (slot, _) in granted.slots.iter().filter(|(slot, _)| held.search(*slot).is_err()) {
            self.slots.get_mut(slot).expect("a requested slot has a queue").holders += 1;
        }
        self.whole.holders += u32::from(granted.whole.is_some() && held.whole.is_none());
    }

    fn remove_holder(&mut self, held: &LockSet) {
        for (slot, _) in &held.slots {
            self.slots.get_mut(slot).expect("a held slot has a queue").holders -= 1;
        }
        self.whole.holders -= u32::from(held.whole.is_some());
    }

    fn remove(&mut self, set: &LockSet, at: Position) {
        for &(slot, _) in &set.slots {
            if let Entry::Occupied(mut queue) = self.slots.entry(slot) {
                queue.get_mut().remove(at);
                if queue.get().is_empty() {
                    queue.remove();
                }
            }
        }
        self.intentions.remove(at);
        self.whole.remove(at);
    }
}

/// The requests for one lock. An owner that upgrades is listed under both modes.
#[derive(Debug, Default)]
struct Queue {
    by_mode: [Positions; 2],
    /// How many owners have been granted the lock.
    holders: u32,
}

impl Queue {
    fn insert(&mut self, mode: Mode, at: Position) {
        self.by_mode[mode as usize].insert(at);
    }

    fn remove(&mut self, at: Position) {
        self.by_mode.iter_mut().for_each(|positions| positions.remove(at));
    }

    fn is_empty(&self) -> bool {
        matches!(self.by_mode, [Positions::None, Positions::None])
    }
}

/// An ordered set that needs no allocation for an uncontended lock.
#[derive(Debug, Default)]
enum Positions {
    #[default]
    None,
    One(Position),
    /// Never empty.
    Many(BTreeSet<Position>),
}

impl Positions {
    fn insert(&mut self, at: Position) {
        match self {
            Self::None => *self = Self::One(at),
            Self::One(only) if *only == at => {}
            Self::One(only) => *self = Self::Many(BTreeSet::from([*only, at])),
            Self::Many(all) => _ = all.insert(at),
        }
    }

    fn remove(&mut self, at: Position) {
        let was_last = match self {
            Self::None => false,
            Self::One(only) => *only == at,
            Self::Many(all) => all.remove(&at) && all.is_empty(),
        };
        if was_last {
            *self = Self::None;
        }
    }

    fn last_before(&self, at: Position) -> Option<Position> {
        match self {
            Self::None => None,
            Self::One(only) => (*only < at).then_some(*only),
            Self::Many(all) => all.range(..at).next_back().copied(),
        }
    }

    fn iter(&self) -> impl Iterator<Item = Position> {
        let (one, many) = match self {
            Self::None => (None, None),
            Self::One(only) => (Some(only), None),
            Self::Many(all) => (None, Some(all)),
        };
        one.into_iter().chain(many.into_iter().flatten()).copied()
    }
}

/// The position of each slot's last read and last write, and the time of its last expiry.
#[derive(Debug)]
struct Stamps {
    /// Written by [`Locks::record`], unconditionally.
    recorded: Box<[u64; 2 * SLOT_COUNT]>,
    /// Stamps that only move forwards. The later of the two tables counts.
    raised: Box<[u64; 2 * SLOT_COUNT]>,
    /// Accesses to the whole shard, by mode.
    whole: [u64; 2],
    expired_ms: Box<[u64; SLOT_COUNT]>,
    any_expired_ms: u64,
}

impl Stamps {
    fn new() -> Self {
        let (recorded, raised, expired_ms) = (zeroed(), zeroed(), zeroed());
        Self { recorded, raised, whole: [0; 2], expired_ms, any_expired_ms: 0 }
    }

    fn raise(&mut self, set: &LockSet, at: Position) {
        let raise = |stamp: &mut u64| *stamp = at.to_bits().wrapping_add(lead(*stamp, at));
        for &(slot, mode) in &set.slots {
            self.preserve(slot, at);
            raise(&mut self.raised[stamp_index(slot, mode)]);
        }
        if let Some(mode) = set.whole {
            raise(&mut self.whole[mode as usize]);
        }
    }

    /// Saves the slot's recorded stamps that are later than `at`, because the request at `at` may
    /// overwrite them when it runs.
    fn preserve(&mut self, slot: Slot, at: Position) {
        for index in Mode::ALL.map(|mode| stamp_index(slot, mode)) {
            if lead(self.recorded[index], at) > lead(self.raised[index], at) {
                self.raised[index] = self.recorded[index];
            }
        }
    }

    /// Whether the slot was accessed in this mode at a position after `at`.
    fn is_after(&self, slot: Slot, mode: Mode, at: Position) -> bool {
        let index = stamp_index(slot, mode);
        // Twice the bound: a stamp that `raise` kept as later must seem later to every transaction
        // before that one.
        [self.recorded[index], self.raised[index], self.whole[mode as usize]]
            .iter()
            .any(|stamp| (1..=2 * STAMP_LEAD_MAX).contains(&stamp.wrapping_sub(at.to_bits())))
    }
}

/// How far a stamp is ahead of `at`; 0 if it is not.
fn lead(stamp: u64, at: Position) -> u64 {
    let lead = stamp.wrapping_sub(at.to_bits());
    if lead <= STAMP_LEAD_MAX { lead } else { 0 }
}

#[inline]
fn stamp_index(slot: Slot, mode: Mode) -> usize {
    2 * masked(slot).index() + mode as usize
}

/// Brings a slot into range, since another node may name any number.
#[inline]
fn masked(slot: Slot) -> Slot {
    Slot::from_low_bits(slot.number().into())
}

/// A table whose pages cost nothing until they are written.
fn zeroed<const N: usize>() -> Box<[u64; N]> {
    vec![0; N].try_into().expect("the vector has that length")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::Mode::{Exclusive, Shared};
    use super::*;
    use crate::key_filter::tests::filter_of;

    const MODEL_SLOTS: u16 = 6;

    fn at(number: u64) -> Position {
        Position::first_of(number)
    }

    #[test]
    fn a_set_keeps_the_strongest_mode_of_each_slot() {
        let slots = [
            (Slot::new(9), Shared),
            (Slot::new(3), Shared),
            (Slot::new(9), Exclusive),
            (Slot::new(16_384 + 3), Shared),
        ];
        let mut set: LockSet = slots.into_iter().collect();
        assert_eq!(set.slots(), [(Slot::new(3), Shared), (Slot::new(9), Exclusive)]);
        assert!(
            set.covers(Slot::new(9), Shared)
                && !set.covers(Slot::new(3), Exclusive)
                && !set.covers(Slot::new(4), Shared)
        );
        set.merge(&(5..10).map(|slot| (Slot::new(slot), Shared)).collect());
        set.merge(&LockSet::whole(Shared));
        assert_eq!(set.slots().len(), 6);
        assert!(
            set.covers(Slot::new(9), Exclusive)
                && set.covers(Slot::new(4), Shared)
                && !set.covers(Slot::new(4), Exclusive)
        );
    }

    #[test]
    fn a_filter_spares_commands_until_its_owner_asks_for_more() {
        let filtered =
            LockSet::one(Slot::new(1), Exclusive).with_filter(Some(Arc::new(filter_of(&["k"]))));
        let (mut locks, wanted) = (Locks::default(), LockSet::one(Slot::new(1), Shared));
        assert_eq!(locks.acquire(at(1), filtered.clone(), ()), Some(()));
        assert_eq!(locks.acquire(at(2), filtered, ()), None);
        assert!(locks.admits(&wanted, |_| true) && !locks.admits(&wanted, |_| false));
        assert_eq!(locks.acquire(at(1), LockSet::one(Slot::new(2), Shared), ()), Some(()));
        assert!(!locks.admits(&wanted, |_| true));
    }

    #[test]
    fn a_granted_command_does_not_hide_a_later_read() {
        for reader in [
            [(Slot::new(1), Shared), (Slot::new(2), Shared)].into_iter().collect(),
            LockSet::whole(Shared),
        ] {
            let mut locks = Locks::default();
            locks.acquire(at(1), LockSet::one(Slot::new(1), Exclusive), ());
            assert_eq!(locks.acquire(at(2), reader, ()), None);
            locks.record(Slot::new(2), Shared, at(4));
            locks.release(at(1));
            assert_eq!(locks.next_granted(), Some((at(2), ())));
            locks.record(Slot::new(2), Shared, at(2));
            assert!(locks.is_late(&LockSet::one(Slot::new(2), Exclusive), at(3), 0, at(4)));
        }
    }

    #[test]
    fn an_expiry_after_the_transactions_clock_makes_it_late() {
        let mut locks = Locks::<()>::default();
        locks.record_expiry(Slot::new(7), 100);
        locks.record_expiry(Slot::new(7), 50);
        for wanted in [LockSet::one(Slot::new(7), Shared), LockSet::whole(Shared)] {
            assert!(locks.is_late(&wanted, at(1), 99, at(1)));
            assert!(!locks.is_late(&wanted, at(1), 100, at(1)));
        }
        assert!(!locks.is_late(&LockSet::one(Slot::new(8), Shared), at(1), 99, at(1)));
    }

    #[test]
    fn a_release_examines_only_the_next_waiter_of_a_hot_slot() {
        let mut locks = Locks::default();
        for number in 0..10_000 {
            locks.acquire(at(number), LockSet::one(Slot::new(1), Exclusive), number);
        }
        for number in 1..10_000 {
            locks.release(at(number - 1));
            assert_eq!(locks.candidates.len(), 1);
            assert_eq!(locks.next_granted(), Some((at(number), number)));
        }
    }

    /// A naive lock table: it lists every request and every access, and scans them.
    #[derive(Default)]
    struct Model {
        held: Vec<(Position, LockSet)>,
        waiting: BTreeMap<Position, LockSet>,
        accesses: Vec<(Position, LockSet)>,
    }

    fn conflict(a: &LockSet, b: &LockSet) -> bool {
        // No set names the last slot, so only whole-shard locks meet there.
        (0..=MODEL_SLOTS).map(Slot::new).any(|slot| {
            a.covers(slot, Exclusive) && b.covers(slot, Shared)
                || a.covers(slot, Shared) && b.covers(slot, Exclusive)
        })
    }

    impl Model {
        fn is_blocked(&self, wanted: &LockSet, at: Position) -> bool {
            let mut requests = self.held.iter().map(|(at, set)| (at, set)).chain(&self.waiting);
            requests.any(|(other, set)| *other < at && conflict(set, wanted))
        }

        fn is_late(&self, wanted: &LockSet, at: Position, latest: Position) -> bool {
            wanted.whole.is_some() && latest > at
                || self.accesses.iter().any(|(other, set)| *other > at && conflict(set, wanted))
        }

        fn grant(&mut self, at: Position, wanted: LockSet) {
            let conflicts = |(other, set): &(_, _)| *other != at && conflict(set, &wanted);
            assert!(!self.held.iter().any(conflicts), "conflicting locks are held at once");
            self.accesses.push((at, wanted.clone()));
            self.held.push((at, wanted));
        }

        fn acquire(&mut self, at: Position, wanted: LockSet) -> Option<Position> {
            if self.is_blocked(&wanted, at) {
                self.waiting.insert(at, wanted);
                return None;
            }
            self.grant(at, wanted);
            Some(at)
        }

        fn release(&mut self, at: Position) {
            self.held.retain(|(other, _)| *other != at);
            self.waiting.remove(&at);
        }

        fn next_granted(&mut self) -> Option<(Position, Position)> {
            let (&at, _) = self.waiting.iter().find(|(at, set)| !self.is_blocked(set, **at))?;
            let wanted = self.waiting.remove(&at)?;
            self.grant(at, wanted);
            Some((at, at))
        }

        fn check(&self, locks: &Locks<Position>) {
            assert_eq!(locks.waiting(), self.waiting.len());
            assert_eq!(locks.is_idle(), self.held.is_empty() && self.waiting.is_empty());
            assert!(!locks.is_idle() || locks.queues.slots.is_empty());
            for slot in (0..=MODEL_SLOTS).map(Slot::new) {
                let is_held = self.held.iter().any(|(_, set)| set.covers(slot, Shared));
                assert_eq!(locks.is_held(slot), is_held);
            }
        }
    }

    fn random_set(rng: &mut SmallRng) -> LockSet {
        let mut set = LockSet::default();
        if rng.random_ratio(1, 12) {
            set = LockSet::whole(Mode::of(rng.random()));
        }
        for _ in 0..rng.random_range(usize::from(set.is_empty())..3) {
            set.add(Slot::new(rng.random_range(0..MODEL_SLOTS)), Mode::of(rng.random()));
        }
        set
    }

    fn run_against_model(rng: &mut SmallRng, mut latest: Position) {
        let (mut locks, mut model, mut owners) = (Locks::default(), Model::default(), Vec::new());
        for _ in 0..500 {
            let wanted = random_set(rng);
            let owner = owners.get(rng.random_range(0..=owners.len())).copied();
            match (rng.random_range(0..10), owner) {
                (0..2, _) => {
                    latest = latest.plus(1);
                    owners.push(latest);
                    let granted = locks.acquire(latest, wanted.clone(), latest);
                    assert_eq!(granted, model.acquire(latest, wanted));
                }
                (2, _) => {
                    latest = latest.plus(1);
                    let is_admitted = locks.admits(&wanted, |_| true);
                    assert_eq!(is_admitted, !model.is_blocked(&wanted, latest));
                    match (is_admitted, wanted.slots(), wanted.whole) {
                        (false, ..) => continue,
                        (true, &[(slot, mode)], None) => locks.record(slot, mode, latest),
                        (true, ..) => locks.record_set(&wanted, latest),
                    }
                    model.accesses.push((latest, wanted));
                }
                (3..5, Some(at)) if !model.waiting.contains_key(&at) => {
                    let is_late = locks.is_late(&wanted, at, 0, latest);
                    assert_eq!(is_late, model.is_late(&wanted, at, latest));
                    if !is_late {
                        assert_eq!(
                            locks.acquire(at, wanted.clone(), at),
                            model.acquire(at, wanted)
                        );
                    }
                }
                (5..8, Some(at)) => {
                    owners.retain(|other| *other != at);
                    locks.release(at);
                    model.release(at);
                }
                _ => assert_eq!(locks.next_granted(), model.next_granted()),
            }
            model.check(&locks);
        }
    }

    #[test]
    fn locks_agree_with_a_naive_model() {
        let seed = std::env::var("VELODROME_SEED").map_or(1, |seed| seed.parse().expect("a seed"));
        println!("seed {seed}");
        let mut rng = SmallRng::seed_from_u64(seed);
        // The second start is half the range away from the zeroed stamps, and the last one wraps.
        let starts = [at(0), at(3 << 38), at(u64::MAX).plus((1 << 24) - 1)];
        for start in starts.into_iter().cycle().take(150) {
            run_against_model(&mut rng, start);
        }
    }
}
