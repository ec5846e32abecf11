//! Memory by database: the records and out-of-line values of its physical database, and a share of the index.

use crate::change::Effects;
use crate::engine::Engine;
use crate::limits::INDEX_SHARE_BYTES;
use crate::memory::Address;

impl<E: Effects> Engine<E> {
    /// Memory of a database's items, including replica slots.
    pub fn database_bytes(&self, db: u8) -> u64 {
        self.physical_db_bytes(self.hasher.physical_db(db))
    }

    pub(crate) fn physical_db_bytes(&self, physical_db: u8) -> u64 {
        let index_bytes = self.index.items_in(physical_db) * INDEX_SHARE_BYTES as u64;
        self.allocated_bytes(physical_db) - self.flushed_bytes[usize::from(physical_db)]
            + index_bytes
    }

    /// Also counts the items that were flushed and are not freed yet.
    fn allocated_bytes(&self, physical_db: u8) -> u64 {
        self.segments.totals().live_bytes_of(physical_db) + self.large.bytes_of(physical_db)
    }

    /// Stops counting the memory of a physical database that a flush has emptied.
    pub(crate) fn count_flush(&mut self, physical_db: u8) {
        if self.index.items_in(physical_db) == 0 {
            self.flushed_bytes[usize::from(physical_db)] = self.allocated_bytes(physical_db);
        }
    }

    /// Releases the value of the flushed record at `at`, which the caller then marks as dead.
    pub(crate) fn release_flushed(&mut self, at: Address) {
        let shape = self.segments.record(at).shape();
        let bytes = self.record_bytes_at(at) as u64;
        let flushed_bytes = &mut self.flushed_bytes[usize::from(shape.physical_db())];
        *flushed_bytes = flushed_bytes.saturating_sub(bytes);
        if self.segments.record(at).is_job_data() {
            self.uncount_job_bytes(at);
        }
        if !shape.is_plain() {
            self.release_value(at);
        }
    }
}
