//! The mappings of freed large values, which the next ones reuse.
//!
//! Faulting in and unmapping a value's pages costs three times as much as receiving it. Like an
//! allocator's cache, this belongs to the process, because one thread often receives what another frees.
//! No thread ever waits for it. It keeps nothing until [`trim_spare_mappings`] gives it a limit.

use std::collections::VecDeque;
use std::sync::Mutex;

use crate::memory::mapping::Mapping;

/// A longer mapping would stall the thread that has to unmap it.
const LEN_MAX: usize = 8 << 20;
const COUNT_MAX: usize = 128;
/// Mappings are kept for this long, and only for this long after one was needed.
const KEPT_MS: u64 = 300;

static SPARE: Mutex<Spare> = Mutex::new(Spare::EMPTY);

#[derive(Debug)]
struct Spare {
    /// Oldest first, each with the time at which it was freed.
    mappings: VecDeque<(Mapping, u64)>,
    bytes: usize,
    bytes_max: usize,
    now_ms: u64,
    needed_until_ms: u64,
}

/// Limits the memory of spare mappings, and unmaps some that are old or too many. Call it several times a
/// second for as long as it returns true: until then, there may be some.
pub fn trim_spare_mappings(now_ms: u64, bytes_max: usize) -> bool {
    let trimmed =
        SPARE.try_lock().ok().map(|mut spare| (spare.trim(now_ms, bytes_max), spare.is_active()));
    trimmed.is_none_or(|(_, is_active)| is_active)
}

/// A spare mapping of about `len` bytes, with its old contents.
pub(super) fn take(len: usize) -> Option<Mapping> {
    SPARE.try_lock().ok()?.take(len)
}

/// Keeps a mapping, or else returns it.
pub(super) fn keep(mapping: Mapping) -> Option<Mapping> {
    match SPARE.try_lock() {
        Ok(mut spare) => spare.keep(mapping),
        Err(_) => Some(mapping),
    }
}

impl Spare {
    const EMPTY: Self =
        Self { mappings: VecDeque::new(), bytes: 0, bytes_max: 0, now_ms: 0, needed_until_ms: 0 };

    fn take(&mut self, len: usize) -> Option<Mapping> {
        self.needed_until_ms = self.now_ms + KEPT_MS;
        let differences = self.mappings.iter().map(|(it, _)| it.len().abs_diff(len)).enumerate();
        let (at, _) = differences.rev().min_by_key(|it| it.1).filter(|it| it.1 < len)?;
        let (mapping, _) = self.mappings.remove(at)?;
        self.bytes -= mapping.len();
        Some(mapping)
    }

    fn keep(&mut self, mapping: Mapping) -> Option<Mapping> {
        let fits = mapping.len() <= LEN_MAX
            && self.bytes + mapping.len() <= self.bytes_max
            && self.mappings.len() < COUNT_MAX;
        if !fits || self.now_ms >= self.needed_until_ms {
            return Some(mapping);
        }
        self.bytes += mapping.len();
        self.mappings.push_back((mapping, self.now_ms));
        None
    }

    /// Returns the mappings to unmap.
    fn trim(&mut self, now_ms: u64, bytes_max: usize) -> Vec<Mapping> {
        self.now_ms = self.now_ms.max(now_ms);
        self.bytes_max = bytes_max;
        let mut surplus = Vec::new();
        let before = self.bytes;
        while before - self.bytes < LEN_MAX / 2
            && let Some((mapping, _)) =
                self.mappings.pop_front_if(|it| self.bytes > bytes_max || now_ms >= it.1 + KEPT_MS)
        {
            self.bytes -= mapping.len();
            surplus.push(mapping);
        }
        surplus
    }

    fn is_active(&self) -> bool {
        self.bytes > 0 || self.now_ms < self.needed_until_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn mappings_are_kept_within_the_limit_and_only_while_they_are_needed() {
        let mut spare = Spare::EMPTY;
        let mapping = |len| Mapping::zeroed(len).unwrap();
        spare.trim(1000, 4 * MIB);
        assert!(spare.keep(mapping(MIB)).is_some());
        assert!(spare.take(MIB).is_none());
        assert_eq!(
            [1, 3, 1].map(|mib| spare.keep(mapping(mib * MIB)).is_none()),
            [true, true, false]
        );
        assert!(spare.take(MIB / 4).is_none());
        assert_eq!(spare.take(4 * MIB).map(|it| it.len()), Some(3 * MIB));
        assert!(spare.trim(1100, 4 * MIB).is_empty() && spare.is_active());
        assert_eq!(spare.trim(1000 + KEPT_MS, 4 * MIB).len(), 1);
        assert!(!spare.is_active());
    }
}
