//! Memory by database: the records and out-of-line values of its store, and a share of the index.

use crate::change::Effects;
use crate::engine::Engine;
use crate::limits::INDEX_SHARE_BYTES;
use crate::memory::Address;

impl<E: Effects> Engine<E> {
    /// Memory of a database's items, including replica slots.
    pub fn database_bytes(&self, db: u8) -> u64 {
        self.store_bytes(self.hasher.store(db))
    }

    pub(crate) fn store_bytes(&self, store: u8) -> u64 {
        let index_bytes = self.index.items_in(store) * INDEX_SHARE_BYTES as u64;
        self.allocated_bytes(store) - self.flushed_bytes[usize::from(store)] + index_bytes
    }

    /// Also counts the items that were flushed and are not freed yet.
    fn allocated_bytes(&self, store: u8) -> u64 {
        self.segments.totals().live_bytes_of(store) + self.large.bytes_of(store)
    }

    /// Stops counting the memory of a store that a flush has emptied.
    pub(crate) fn count_flush(&mut self, store: u8) {
        if self.index.items_in(store) == 0 {
            self.flushed_bytes[usize::from(store)] = self.allocated_bytes(store);
        }
    }

    /// Releases the value of the flushed record at `at`, which the caller then marks as dead.
    pub(crate) fn release_flushed(&mut self, at: Address) {
        let (shape, bytes) = (self.segments.record(at).shape(), self.record_bytes_at(at) as u64);
        let flushed_bytes = &mut self.flushed_bytes[usize::from(shape.store())];
        *flushed_bytes = flushed_bytes.saturating_sub(bytes);
        if self.segments.record(at).is_job_data() {
            self.uncount_job_bytes(at);
        }
        if !shape.is_plain() {
            self.release_value(at);
        }
    }
}
