//! Tracks the memory of busy collections: large ones that were modified in the last few seconds,
//! such as a growing queue.
//!
//! Time is divided into periods. A collection is busy in the period of its last change and in the
//! next one, so two sums suffice and nothing has to be swept.

use crate::limits::{BUSY_COLLECTION_BYTES_MIN, BUSY_PERIOD_MS};

/// The period in which a collection is counted.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct BusyMark(Option<u32>);

#[derive(Debug, Default)]
pub(super) struct BusyBytes {
    period: u32,
    /// Memory of the collections that were last changed in `period`, and in the one before it.
    bytes: [u64; 2],
}

impl BusyBytes {
    /// Counts a collection that was changed now.
    #[inline]
    pub(super) fn add(&mut self, bytes: u64, now_ms: u64) -> BusyMark {
        if bytes < BUSY_COLLECTION_BYTES_MIN {
            return BusyMark(None);
        }
        *self = self.at(now_ms);
        self.bytes[0] += bytes;
        BusyMark(Some(self.period))
    }

    /// Stops counting a collection. `bytes` must be the size that it was added with.
    #[inline]
    pub(super) fn remove(&mut self, mark: &mut BusyMark, bytes: u64) {
        let age = mark.0.take().map(|period| (self.period - period) as usize);
        if let Some(sum) = age.and_then(|age| self.bytes.get_mut(age)) {
            *sum -= bytes;
        }
    }

    #[inline]
    pub(super) fn bytes(&self, now_ms: u64) -> u64 {
        if self.bytes == [0; 2] { 0 } else { self.at(now_ms).bytes.iter().sum() }
    }

    fn at(&self, now_ms: u64) -> Self {
        let period = self.period.max(u32::try_from(now_ms / BUSY_PERIOD_MS).unwrap_or(u32::MAX));
        let bytes = match period - self.period {
            0 => self.bytes,
            1 => [0, self.bytes[0]],
            _ => [0; 2],
        };
        Self { period, bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_collection_is_busy_until_the_end_of_the_next_period() {
        let mut busy = BusyBytes::default();
        let size = BUSY_COLLECTION_BYTES_MIN;
        busy.add(size - 1, 0);
        let mut first = busy.add(size, 0);
        let mut second = busy.add(2 * size, BUSY_PERIOD_MS);
        assert_eq!([1, 2, 3].map(|at| busy.bytes(at * BUSY_PERIOD_MS)), [3 * size, 2 * size, 0]);
        busy.add(4 * size, 2 * BUSY_PERIOD_MS);
        busy.remove(&mut first, size);
        busy.remove(&mut second, 2 * size);
        assert_eq!(busy.bytes(2 * BUSY_PERIOD_MS), 4 * size);
    }
}
