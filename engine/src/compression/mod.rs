//! Transparent compression of values.
//!
//! The shard compresses a value during the write if the codec is fast enough for the value's
//! length. Longer values are written uncompressed (*raw*) and queued for a worker (`queue.rs`),
//! whose result later replaces the raw value. Compression is invisible to clients: value, version,
//! TTL and access field stay the same, and effects carry the raw value.
//!
//! Memory for codecs counts against the memory limit before it is allocated.

mod codec;
mod queue;

use core::cell::{Cell, RefCell};
use std::sync::Arc;

pub use codec::{Codec, Packer};
use codec::{DEFLATE, Unpacker, ZSTD};
pub(crate) use codec::{PREFIX_LEN, Prefix};
pub(crate) use queue::Candidate;
pub use queue::{PackDone, PackJob};
use queue::{PackQueue, PackedValue, RawValue};

use velodrome_collections::{Kind, sorted_intset};

use crate::change::{Effects, NewItem, Source, Version};
use crate::engine::Engine;
use crate::key::{Key, KeyHash};
use crate::limits::{CODEC_MEMORY_SHARE, GZIP_UNPACK_BYTES_MAX, ZSTD_UNPACK_BYTES_MAX};
use crate::memory::{Address, Record};
use crate::ops::ValueRef;
use crate::refused::Refused;

/// Which values are compressed, and how.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compression {
    /// The codec.
    pub codec: Codec,
    /// Only values longer than this are compressed.
    pub threshold_bytes: usize,
}

impl Default for Compression {
    /// No compression; the threshold is 1 KiB once a codec is set.
    fn default() -> Self {
        Self { codec: Codec::None, threshold_bytes: 1024 }
    }
}

impl Compression {
    fn longer_than(self) -> usize {
        if self.codec == Codec::None { usize::MAX } else { self.threshold_bytes }
    }
}

#[derive(Debug)]
pub(crate) struct Packing {
    compression: Compression,
    /// Only values longer than this may be compressed. Without a codec, none are.
    pub(crate) longer_than: usize,
    /// Contexts whose memory is already accounted.
    contexts: Contexts,
    packer: Packer,
    /// Output buffer for compressing on the shard.
    scratch: Vec<u8>,
    pub(crate) queue: PackQueue,
    pub(crate) tally: Tally,
    pub(crate) unpacking: Unpacking,
}

/// The codec contexts in use.
#[derive(Clone, Copy, Debug, Default)]
struct Contexts {
    /// For compressing with the current codec.
    packing: bool,
    /// For decompressing Zstandard and deflate.
    zstd: bool,
    deflate: bool,
}

impl Contexts {
    /// These contexts, plus the one that decompresses values of `codec`.
    fn and_unpacking(self, codec: u8) -> Self {
        let (zstd, deflate) = (self.zstd || codec == ZSTD, self.deflate || codec == DEFLATE);
        Self { zstd, deflate, ..self }
    }

    /// The most memory these contexts can take.
    fn bytes_max(self, codec: Codec) -> u64 {
        let packing = if self.packing { codec.shard_bytes_max() } else { 0 };
        let zstd = if self.zstd { ZSTD_UNPACK_BYTES_MAX } else { 0 };
        let deflate = if self.deflate { GZIP_UNPACK_BYTES_MAX } else { 0 };
        (packing + zstd + deflate) as u64
    }
}

impl Packing {
    pub(crate) fn new(compression: Compression, clock_ns: fn() -> u64) -> Self {
        Self {
            compression,
            longer_than: compression.longer_than(),
            contexts: Contexts::default(),
            packer: Packer::default(),
            scratch: Vec::new(),
            queue: PackQueue::default(),
            tally: Tally::default(),
            unpacking: Unpacking {
                clock_ns,
                unpacker: RefCell::default(),
                count: Cell::new(0),
                took_ns: Cell::new(0),
            },
        }
    }

    /// Frees the memory used for compressing.
    fn forget_packer(&mut self) {
        (self.packer, self.scratch) = (Packer::default(), Vec::new());
        self.contexts.packing = false;
    }
}

/// Totals over all compressed values.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tally {
    pub(crate) items: u64,
    pub(crate) raw_bytes: u64,
    pub(crate) stored_bytes: u64,
}

impl Tally {
    /// Adds a compressed record that was written.
    pub(crate) fn add(&mut self, record: Record<'_>) {
        let (raw_len, stored_len) = record.packed_lens();
        self.items += 1;
        self.raw_bytes += raw_len as u64;
        self.stored_bytes += stored_len as u64;
    }

    /// Subtracts a compressed record that is being removed.
    pub(crate) fn remove(&mut self, record: Record<'_>) {
        let (raw_len, stored_len) = record.packed_lens();
        self.items -= 1;
        self.raw_bytes -= raw_len as u64;
        self.stored_bytes -= stored_len as u64;
    }
}

/// Decompresses values and measures the time it takes.
#[derive(Debug)]
pub(crate) struct Unpacking {
    clock_ns: fn() -> u64,
    unpacker: RefCell<Unpacker>,
    pub(crate) count: Cell<u64>,
    pub(crate) took_ns: Cell<u64>,
}

/// A compressed value. It is decompressed only when its bytes are read.
#[derive(Clone, Copy, Debug)]
pub struct Packed<'a> {
    /// Starts with the prefix.
    pub(crate) bytes: &'a [u8],
    pub(crate) by: &'a Unpacking,
}

impl Packed<'_> {
    /// Length of the decompressed value.
    #[inline]
    pub fn raw_len(&self) -> usize {
        Prefix::read(self.bytes).raw_len()
    }

    /// Decompresses the value and appends it to `out`.
    #[cold]
    #[inline(never)]
    pub fn append_to(&self, out: &mut Vec<u8>) {
        let (by, prefix) = (self.by, Prefix::read(self.bytes));
        let began_ns = (by.clock_ns)();
        by.unpacker.borrow_mut().unpack(prefix, &self.bytes[PREFIX_LEN..], out);
        by.count.set(by.count.get() + 1);
        by.took_ns.set(by.took_ns.get() + (by.clock_ns)().saturating_sub(began_ns));
    }
}

impl<E: Effects> Engine<E> {
    /// Changes the compression settings for future writes. Stored values are unchanged, and values
    /// queued for the worker stay uncompressed.
    pub fn set_compression(&mut self, compression: Compression) {
        let packing = &mut self.packing;
        packing.longer_than = compression.longer_than();
        if compression != packing.compression {
            packing.forget_packer();
            if packing.tally.items == 0 {
                packing.unpacking.unpacker = RefCell::default();
                packing.contexts = Contexts::default();
            }
            packing.queue.clear();
        }
        packing.compression = compression;
        self.count_contexts();
    }

    /// Reserves memory for these contexts and returns whether that succeeded. This may move records
    /// and evict items.
    fn equip(&mut self, contexts: Contexts, now_ms: u64) -> bool {
        let codec = self.packing.compression.codec;
        let bytes = contexts.bytes_max(codec);
        let more = bytes.saturating_sub(self.large.set_apart_bytes());
        if more > 0 && (bytes > self.codecs_share() || !self.make_room_beside(more, now_ms)) {
            return false;
        }
        if contexts.packing && !self.packing.contexts.packing {
            // Allocated at its full size, because a growing vector takes more than it needs.
            self.packing.scratch = Vec::with_capacity(codec.scratch_bytes_max());
        }
        self.packing.contexts = contexts;
        self.count_contexts();
        true
    }

    fn count_contexts(&mut self) {
        let Packing { contexts, compression, .. } = &self.packing;
        self.large.set_apart(contexts.bytes_max(compression.codec));
    }

    /// The memory budget for codecs.
    fn codecs_share(&self) -> u64 {
        (self.limits.memory_bytes_max + self.effects.spare_bytes()) / CODEC_MEMORY_SHARE
    }

    /// Stops compressing on the shard if the memory limit was lowered so far that codecs take too
    /// much of it.
    pub(crate) fn check_contexts(&mut self) {
        if self.large.set_apart_bytes() > self.codecs_share() {
            self.packing.forget_packer();
            self.count_contexts();
        }
    }

    /// The number of compressed items, and the total uncompressed length of their values.
    #[inline]
    pub fn packed(&self) -> (u64, u64) {
        (self.packing.tally.items, self.packing.tally.raw_bytes)
    }

    /// Nanoseconds that this shard has spent on compressing and decompressing.
    #[inline]
    pub fn coding_ns(&self) -> u64 {
        self.counters.pack_ns + self.packing.unpacking.took_ns.get()
    }

    /// Reserves memory for an item and writes it, compressed if it is long enough and compresses
    /// well.
    #[inline(never)]
    pub(crate) fn store(
        &mut self,
        item: NewItem<'_>,
        given: Option<Version>,
        now_ms: u64,
    ) -> Result<Version, Refused> {
        let key = item.key;
        let is_set = item.meta.tag == Kind::Set.tag();
        let sorted = is_set.then(|| sorted_intset(item.value.bytes())).flatten();
        let item = match &sorted {
            Some(flat) => NewItem { value: Source::Inline(flat), ..item },
            None => item,
        };
        self.pack_and_put(item, given, now_ms).inspect(|_| self.note_use(key, now_ms))
    }

    fn pack_and_put(
        &mut self,
        mut item: NewItem<'_>,
        given: Option<Version>,
        now_ms: u64,
    ) -> Result<Version, Refused> {
        let (codec, contexts) = (self.packing.compression.codec, self.packing.contexts);
        let (hash, len) = (item.key.hash(), item.value.bytes().len());
        if len <= self.packing.longer_than || matches!(item.value, Source::Collection(_)) {
            return self.put_as_is(item, given, now_ms);
        }
        let mut on_shard = len <= codec.shard_len_max();
        if on_shard && !contexts.packing {
            let contexts = Contexts { packing: true, ..contexts.and_unpacking(codec.number()) };
            on_shard = self.equip(contexts, now_ms);
            // Reserving memory may have moved or evicted the record.
            item.found = self.find(item.key);
        }
        if !on_shard {
            let version = self.put_as_is(item, given, now_ms)?;
            self.queue_packing(hash, len, version);
            return Ok(version);
        }
        let mut packed = core::mem::take(&mut self.packing.scratch);
        let version = match self.pack(codec, item.value.bytes(), &mut packed) {
            true => self.put_packed(item, &packed, given, now_ms),
            false => self.put_as_is(item, given, now_ms),
        };
        self.packing.scratch = packed;
        version
    }

    #[inline(never)]
    fn put_as_is(
        &mut self,
        item: NewItem<'_>,
        given: Option<Version>,
        now_ms: u64,
    ) -> Result<Version, Refused> {
        self.put::<false>(item, b"", given, now_ms)
    }

    fn put_packed(
        &mut self,
        item: NewItem<'_>,
        packed: &[u8],
        given: Option<Version>,
        now_ms: u64,
    ) -> Result<Version, Refused> {
        let (value, raw) = (self.source_of_bytes(packed)?, item.value);
        self.put::<true>(NewItem { value, ..item }, raw.bytes(), given, now_ms)
    }

    /// Compresses a value on the shard. Returns whether that is worthwhile.
    fn pack(&mut self, codec: Codec, raw: &[u8], packed: &mut Vec<u8>) -> bool {
        let clock_ns = self.packing.unpacking.clock_ns;
        let began_ns = clock_ns();
        let pays = self.packing.packer.pack(codec, raw, packed);
        self.counters.pack_ns += clock_ns().saturating_sub(began_ns);
        self.counters.packs += u64::from(pays);
        self.counters.poor_packs += u64::from(!pays);
        pays
    }

    /// Queues a value just written raw for the worker, if it may be compressed.
    #[cold]
    #[inline(never)]
    pub(crate) fn queue_packing(&mut self, hash: KeyHash, len: usize, version: Version) {
        if len <= self.packing.longer_than {
            return;
        }
        let fits = len <= self.packing.compression.codec.raw_len_max();
        let queued = fits && self.packing.queue.push(Candidate { hash, version });
        self.counters.pack_skips += u64::from(!queued);
    }

    /// Whether any value is queued for the worker.
    #[inline]
    pub fn has_pack_jobs(&self) -> bool {
        self.packing.queue.len() > 0
    }

    /// The next job for the worker, if one is queued and fewer than the maximum are in flight.
    pub fn next_pack_job(&mut self, now_ms: u64) -> Option<PackJob> {
        while let Some(candidate) = self.packing.queue.pop() {
            let Some(at) = self.find_raw(candidate, now_ms) else { continue };
            let raw = match self.item(at).value {
                ValueRef::Inline(bytes) => RawValue::Copied(bytes.into()),
                ValueRef::Large(large) => RawValue::Pinned(Arc::clone(large)),
                ValueRef::Collection(_) | ValueRef::Packed(_) => continue,
            };
            let (id, codec) = (self.packing.queue.begin(candidate), self.packing.compression.codec);
            let inline_len_max = self.inline_len_max();
            return Some(PackJob { id, codec, raw, inline_len_max });
        }
        None
    }

    /// Replaces the raw value with the worker's result, if the item has not changed since. Returns
    /// whether it did. No effect is emitted, because clients see no difference.
    pub fn finish_pack(&mut self, done: PackDone, now_ms: u64) -> bool {
        let Some(candidate) = self.packing.queue.end(done.id) else { return false };
        self.counters.worker_ns += done.took_ns;
        let Some(packed) = done.packed else {
            self.counters.poor_packs += 1;
            return false;
        };
        let value = match &packed {
            PackedValue::Short(bytes) => Source::Inline(bytes),
            PackedValue::Long(large) => Source::Large(Arc::clone(large)),
        };
        let codec = Prefix::read(value.bytes()).codec();
        if !self.equip(self.packing.contexts.and_unpacking(codec), now_ms) {
            self.counters.pack_skips += 1;
            return false;
        }
        let replaced = self.replace_raw(candidate, value, now_ms).is_some();
        self.counters.packs += u64::from(replaced);
        replaced
    }

    /// The address of the item, if it still has its raw value.
    fn find_raw(&self, candidate: Candidate, now_ms: u64) -> Option<Address> {
        self.index.find(candidate.hash, |at| {
            let record = self.segments.record(at);
            record.version() == candidate.version
                && !record.shape().is_packed()
                && !record.is_expired(now_ms)
        })
    }

    /// Reserves memory and replaces the raw value with the compressed one.
    fn replace_raw(&mut self, candidate: Candidate, value: Source<'_>, now_ms: u64) -> Option<()> {
        let record = self.segments.record(self.find_raw(candidate, now_ms)?);
        let (bytes, meta) = (record.key().to_vec(), record.meta());
        let KeyHash { slot, store, fragment } = candidate.hash;
        let key = Key { bytes: &bytes, fragment, slot, db: self.hasher.database(store), store };
        let item = NewItem { key: &key, found: None, value, meta };
        self.reserve(item.shape(true).len(), item.value.mapped_len() as u64, now_ms).ok()?;
        // Reserving memory may have moved or evicted the record.
        let at = self.find_raw(candidate, now_ms)?;
        let record = self.segments.record(at);
        let (watched, shape) = (record.watched(), record.shape());
        let before = Some((at, shape));
        self.write_record::<true>(&item, before, candidate.version, watched, shape.access());
        Some(())
    }
}
