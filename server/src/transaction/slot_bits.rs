//! A set of slots, one bit for each.

use velodrome_ring::SLOT_COUNT;

const WORDS: usize = SLOT_COUNT / 64;

#[derive(Debug)]
pub(super) struct SlotBits([u64; WORDS]);

impl Default for SlotBits {
    fn default() -> Self {
        Self([0; WORDS])
    }
}

impl SlotBits {
    pub(super) fn has(&self, slot: u16) -> bool {
        let (word, bit) = place_of(slot);
        self.0[word] & bit != 0
    }

    /// Returns whether the slot is new.
    pub(super) fn add(&mut self, slot: u16) -> bool {
        let (is_new, (word, bit)) = (!self.has(slot), place_of(slot));
        self.0[word] |= bit;
        is_new
    }

    pub(super) fn remove(&mut self, slot: u16) {
        let (word, bit) = place_of(slot);
        self.0[word] &= !bit;
    }
}

/// Another node may name any number as a slot.
fn place_of(slot: u16) -> (usize, u64) {
    (usize::from(slot / 64) % WORDS, 1 << (slot % 64))
}

/// The same slots, ascending and without duplicates.
pub(super) fn in_order(mut slots: Vec<u16>) -> Vec<u16> {
    if slots.len() < WORDS / 4 {
        slots.sort_unstable();
        slots.dedup();
        return slots;
    }
    let mut bits = SlotBits::default();
    for slot in slots.drain(..) {
        bits.add(slot);
    }
    for (first, mut word) in (0..).step_by(64).zip(bits.0) {
        while word != 0 {
            slots.push(first + word.trailing_zeros() as u16);
            word &= word - 1;
        }
    }
    slots
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn few_slots_and_many_are_put_in_order() {
        for count in [0, 3, WORDS, 3 * SLOT_COUNT] {
            let slots = (0..count).map(|at| (at / 2 * 7919 % SLOT_COUNT) as u16);
            let expected = Vec::from_iter(BTreeSet::from_iter(slots.clone()));
            assert_eq!(in_order(slots.collect()), expected);
        }
    }
}
