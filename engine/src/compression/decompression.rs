//! Reading compressed values. This state belongs to the `Dataset`, because its records depend on it.

use core::cell::{Cell, RefCell};
use core::fmt;

use crate::compression::block::{Decoder, DecodingTables};
use crate::compression::codec::{Decompressor, PREFIX_LEN, Prefix};
use crate::limits::DICTIONARIES_MAX;
use crate::memory::Record;

/// All dictionaries that records refer to, by number.
#[derive(Default)]
pub(crate) struct Decoders {
    pub(super) tables: [Option<DecodingTables>; DICTIONARIES_MAX],
    pub(super) decoder: RefCell<Option<Decoder>>,
}

impl Decoders {
    /// Appends the value of a block to `out`.
    pub(super) fn decode(&self, number: usize, block: &[u8], raw_len: usize, out: &mut Vec<u8>) {
        let tables = self.tables[number].as_ref().expect("a dictionary outlives its records");
        let start = out.len();
        out.resize(start + raw_len, 0);
        self.decoder.borrow_mut().get_or_insert_default().decode(tables, block, &mut out[start..]);
    }

    pub(super) fn free_number(&self) -> Option<usize> {
        self.tables.iter().position(Option::is_none)
    }
}

/// Totals over all compressed values.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CompressionTotals {
    pub(crate) items: u64,
    pub(crate) raw_bytes: u64,
    pub(crate) stored_bytes: u64,
    pub(super) items_by_dictionary: [u64; DICTIONARIES_MAX],
}

impl CompressionTotals {
    /// Adds a compressed record that was written.
    pub(crate) fn add(&mut self, record: Record<'_>) {
        let (raw_len, stored_len) = record.compressed_lens();
        self.items += 1;
        self.raw_bytes += raw_len as u64;
        self.stored_bytes += stored_len as u64;
        record.dictionary().into_iter().for_each(|number| self.items_by_dictionary[number] += 1);
    }

    /// Subtracts a compressed record that is being removed.
    pub(crate) fn remove(&mut self, record: Record<'_>) {
        let (raw_len, stored_len) = record.compressed_lens();
        self.items -= 1;
        self.raw_bytes -= raw_len as u64;
        self.stored_bytes -= stored_len as u64;
        record.dictionary().into_iter().for_each(|number| self.items_by_dictionary[number] -= 1);
    }
}

/// Decompresses values and measures the time it takes.
pub(crate) struct DecompressionState {
    clock_ns: fn() -> u64,
    decompressor: RefCell<Decompressor>,
    pub(super) dictionaries: Decoders,
    count: Cell<u64>,
    took_ns: Cell<u64>,
}

/// A compressed value. It is decompressed only when its bytes are read.
#[derive(Clone, Copy)]
pub struct Compressed<'a> {
    /// Starts with the prefix.
    pub(crate) bytes: &'a [u8],
    pub(crate) decompression: &'a DecompressionState,
}

impl fmt::Debug for Compressed<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Compressed").field(&self.bytes).finish()
    }
}

impl Compressed<'_> {
    /// Length of the decompressed value.
    #[inline]
    pub fn raw_len(&self) -> usize {
        Prefix::read(self.bytes).raw_len()
    }

    /// Decompresses the value and appends it to `out`.
    #[cold]
    #[inline(never)]
    pub fn append_to(&self, out: &mut Vec<u8>) {
        let decompression = self.decompression;
        let prefix = Prefix::read(self.bytes);
        let start_ns = (decompression.clock_ns)();
        let bytes = &self.bytes[PREFIX_LEN..];
        match prefix.dictionary() {
            Some(number) => decompression.dictionaries.decode(number, bytes, prefix.raw_len(), out),
            None => decompression.decompressor.borrow_mut().decompress(prefix, bytes, out),
        }
        decompression.count.set(decompression.count.get() + 1);
        let took_ns = (decompression.clock_ns)().saturating_sub(start_ns);
        decompression.took_ns.set(decompression.took_ns.get() + took_ns);
    }
}

impl DecompressionState {
    pub(crate) fn new(clock_ns: fn() -> u64) -> Self {
        Self {
            clock_ns,
            decompressor: RefCell::default(),
            dictionaries: Decoders::default(),
            count: Cell::new(0),
            took_ns: Cell::new(0),
        }
    }

    pub(crate) fn decoders_mut(&mut self) -> &mut Decoders {
        &mut self.dictionaries
    }

    /// Frees the codecs' contexts. The next read that needs one creates it again.
    pub(crate) fn drop_contexts(&self) {
        self.decompressor.take();
    }

    /// How many values were decompressed.
    pub(crate) fn count(&self) -> u64 {
        self.count.get()
    }

    #[inline]
    pub(crate) fn took_ns(&self) -> u64 {
        self.took_ns.get()
    }

    pub(crate) fn reset_stats(&self) {
        self.count.set(0);
        self.took_ns.set(0);
    }
}
