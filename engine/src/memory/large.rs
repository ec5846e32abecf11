//! Values stored out of line: large strings, each in its own mapping, and large collections.
//!
//! The record then contains only a number, which `LargeValues` maps to the value and the record's
//! address. Values are shared as `Arc<LargeValue>`. Cloning the handle pins the value, and a pinned
//! value is immutable. After a value is replaced or removed, its memory is freed incrementally once
//! it is no longer pinned. Several keys, also of different engines, may store the same value.

use core::ops::{Deref, Range};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rand::RngExt;
use rand::rngs::SmallRng;
use velodrome_collections::Collection;

use crate::error::EngineError;
use crate::limits::{DATABASES_MAX, DISCARDED_COLLECTIONS_MAX, GROWTH_SHARE, STEP_BYTES_MAX};
use crate::memory::busy::{BusyBytes, BusyMark};
use crate::memory::defragment::Pass;
use crate::memory::mapping::copy_to_uncached;
use crate::memory::mapping::{Mapping, page_len};
use crate::memory::segments::Address;
use crate::memory::spare;

/// Bytes of the surrounding request that may stay in a value's mapping.
const REQUEST_BYTES_KEPT_MAX: usize = 8 << 10;
/// Length of the CRLF after a bulk argument.
const LINE_END_LEN: usize = 2;
/// Retired values checked in one step for whether they are still pinned.
const PIN_CHECKS_MAX: usize = 16;
/// Capacity that the queue of retired collections may keep when it is empty.
const RETIRED_KEPT_MAX: usize = 256;
/// Entries that one sample probes to find a stored value.
const SAMPLE_ENTRIES_MAX: usize = 64;
/// How much of a reused mapping is prefetched.
const PREFETCHED_LEN_MAX: usize = 512 << 10;

/// A value in its own mapping.
#[derive(Debug)]
pub struct LargeValue {
    mapping: Mapping,
    /// Offset of the value in the mapping. The start of its request precedes it.
    start: usize,
    len: usize,
    /// Bytes beyond this offset were never written.
    written: usize,
    /// So many bytes of the mapping come from an earlier value. Unwritten ones beyond them are zero.
    reused: usize,
    /// The records that store it, and the queues in which it waits to be freed. Only its last owner
    /// queues it, because two queues would wait for each other's reference for ever.
    owners: AtomicUsize,
}

impl Deref for LargeValue {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.mapping.bytes()[self.start..self.start + self.len]
    }
}

impl AsRef<[u8]> for LargeValue {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl LargeValue {
    /// An unwritten value of `len` bytes at offset `start` of a mapping of `capacity` bytes. Pages
    /// become resident only as they are written.
    fn with_capacity(start: usize, len: usize, capacity: usize) -> Result<Self, EngineError> {
        assert!(start + len <= capacity, "the value fits in its mapping");
        let mapped = pages(capacity);
        let (mapping, reused) = match spare::take(mapped) {
            Some(mapping) => {
                let reused = mapping.len();
                (mapping, reused)
            }
            None => (Mapping::zeroed(mapped).map_err(|_| out_of_memory(mapped))?, 0),
        };
        let written = Default::default();
        let owners = Default::default();
        let mut value = Self { mapping, start, len, written, reused, owners };
        value.remap(mapped)?;
        value.mapping.prefetch_pages(value.reused.min(PREFETCHED_LEN_MAX));
        Ok(value)
    }

    /// A copy of `bytes` that can grow to `capacity` bytes in place.
    pub(crate) fn copied(bytes: &[u8], capacity: usize) -> Result<Self, EngineError> {
        let mut value = Self::with_capacity(0, bytes.len(), capacity.max(bytes.len()))?;
        value.fill(bytes);
        Ok(value)
    }

    /// A copy of `bytes` that no engine stores yet, such as a reply from another node.
    ///
    /// # Errors
    /// `OutOfMemory` if the system has no address space left.
    pub fn of(bytes: &[u8]) -> Result<Self, EngineError> {
        Self::copied(bytes, bytes.len())
    }

    /// The most memory that the value can take.
    pub fn mapped_len(&self) -> usize {
        self.mapping.len()
    }

    /// The bytes by which the mapping grows if the value grows to `len`.
    pub(crate) fn growth_for(&self, len: usize) -> usize {
        match self.start + len {
            end if end > self.mapping.len() => pages(end + end / GROWTH_SHARE) - self.mapping.len(),
            _ => 0,
        }
    }

    /// Appends as much of `bytes` as fits. Returns the number of bytes appended.
    fn fill(&mut self, bytes: &[u8]) -> usize {
        self.fill_with(bytes.len(), |to| {
            copy_to_uncached(to, &bytes[..to.len()]);
            to.len()
        })
    }

    /// Lets `write` append up to `len_max` bytes, as far as they fit. Both return how many it did.
    fn fill_with(&mut self, len_max: usize, write: impl FnOnce(&mut [u8]) -> usize) -> usize {
        let from = self.written;
        let end = self.mapping.len().min(self.written + len_max);
        // One system call instead of a page fault for each page.
        self.mapping.populate(from.max(self.reused)..end);
        let count = write(&mut self.mapping.bytes_mut()[from..end]);
        assert!(from + count <= end);
        self.written += count;
        count
    }

    /// Appends to a value that is being received.
    pub(crate) fn append(&mut self, bytes: &[u8]) -> Result<(), EngineError> {
        if self.written + bytes.len() > self.mapping.len() {
            self.remap(2 * (self.written + bytes.len()))?;
        }
        self.len += self.fill(bytes);
        Ok(())
    }

    /// Unmaps the pages that were never written.
    pub(crate) fn shrink_to_fit(&mut self) -> Result<(), EngineError> {
        self.remap(self.written)
    }

    fn remap(&mut self, capacity: usize) -> Result<(), EngineError> {
        let mapped = pages(capacity);
        if mapped != self.mapping.len() {
            self.mapping.resize(mapped).map_err(|_| out_of_memory(mapped))?;
        }
        self.reused = self.reused.min(mapped);
        Ok(())
    }

    /// Gives up one ownership, unless it is the last. Returns whether it did.
    fn disown(&self) -> bool {
        let others = |owners: usize| (owners > 1).then(|| owners - 1);
        self.owners.try_update(Ordering::Relaxed, Ordering::Relaxed, others).is_ok()
    }

    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        let start = self.start;
        let end = self.start + self.len;
        self.written = self.written.max(end);
        &mut self.mapping.bytes_mut()[start..end]
    }

    /// Extends the value to `len` bytes with zeroes.
    pub(crate) fn grow(&mut self, len: usize) -> Result<(), EngineError> {
        if let growth @ 1.. = self.growth_for(len) {
            self.remap(self.mapping.len() + growth)?;
        }
        let end = self.start + self.len;
        let used = self.written.max(std::mem::take(&mut self.reused));
        if used > end {
            self.mapping.bytes_mut()[end..used].fill(0);
        }
        self.len = self.len.max(len);
        self.written = self.start + self.len;
        Ok(())
    }

    /// Shortens the value to `len` bytes. Its mapping stays.
    pub(crate) fn truncate(&mut self, len: usize) {
        self.len = self.len.min(len);
    }

    /// Unmaps the pages after the value.
    pub(crate) fn shrink_to_len(&mut self) -> Result<(), EngineError> {
        self.remap(self.start + self.len)?;
        self.written = self.written.min(self.mapping.len());
        Ok(())
    }

    /// Frees about `bytes` from the end. Returns the number of bytes freed, and the remainder if
    /// there is one.
    fn shrink(mut self, bytes: usize) -> (usize, Option<Self>) {
        let mapped = self.mapping.len();
        let kept = mapped.saturating_sub(bytes.max(page_len())).next_multiple_of(page_len());
        self.len = self.len.min(kept.saturating_sub(self.start));
        self.written = self.written.min(kept);
        if kept == 0 || self.mapping.resize(kept).is_err() {
            return (mapped, None);
        }
        (mapped - kept, Some(self))
    }

    /// Like [`LargeValue::shrink`], unless all of its mapping can become a spare one.
    fn recycle(self, len_max: usize) -> (usize, Option<Self>) {
        let mapped = self.mapped_len();
        let unwanted = spare::keep(self.mapping);
        unwanted.map_or((mapped, None), |mapping| Self { mapping, ..self }.shrink(len_max))
    }
}

/// A received value is stored zero-copy only if its mapping is at most this much longer than the
/// value.
pub(crate) fn mapping_slack_max() -> usize {
    pages(REQUEST_BYTES_KEPT_MAX)
}

/// `len` rounded up to whole pages, at least one.
pub(crate) fn pages(len: usize) -> usize {
    len.max(1).next_multiple_of(page_len())
}

fn out_of_memory(needed: usize) -> EngineError {
    EngineError::OutOfMemory { needed: needed as u64, limit: 0 }
}

/// A request with a large value, received directly into the mapping in which the value will be
/// stored.
///
/// ```text
/// mapping: │ *3 $3 SET $1 k $len │ value │ what follows, to the end of the last page │
/// ```
///
/// The request is contiguous, as the parser requires, and [`Engine::offer`](crate::Engine::offer)
/// lets the value be stored zero-copy.
#[derive(Clone, Debug)]
pub struct LargeRequest {
    pub(crate) value: Arc<LargeValue>,
}

impl LargeRequest {
    /// Prepares to receive a request whose large value will be at the range `value`.
    ///
    /// # Errors
    /// `OutOfMemory` if the system has no address space left.
    pub fn new(value: Range<usize>) -> Result<Self, EngineError> {
        let capacity = value.end + LINE_END_LEN;
        Ok(Self { value: Arc::new(LargeValue::with_capacity(value.start, value.len(), capacity)?) })
    }

    /// Appends as much of `bytes` as fits. Returns the number of bytes appended.
    ///
    /// # Panics
    /// If the value has already been stored.
    pub fn extend(&mut self, bytes: &[u8]) -> usize {
        self.unshared_value().fill(bytes)
    }

    /// Like [`LargeRequest::extend`], for up to `len_max` bytes that `read` puts at the start of
    /// its argument. It returns their number.
    ///
    /// # Panics
    /// If the value has already been stored.
    pub fn extend_with(&mut self, len_max: usize, read: impl FnOnce(&mut [u8]) -> usize) -> usize {
        self.unshared_value().fill_with(len_max, read)
    }

    /// Grows the mapping to fit a request of `capacity` bytes.
    ///
    /// # Errors
    /// `OutOfMemory` if the system has no address space left.
    ///
    /// # Panics
    /// If the value has already been stored.
    pub fn reserve(&mut self, capacity: usize) -> Result<(), EngineError> {
        let value = self.unshared_value();
        value.remap(capacity.max(value.mapping.len()))
    }

    fn unshared_value(&mut self) -> &mut LargeValue {
        Arc::get_mut(&mut self.value).expect("a request grows before it is executed")
    }

    /// The bytes received so far.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.value.mapping.bytes()[..self.value.written]
    }

    /// Memory used by the bytes received so far.
    pub fn memory_bytes(&self) -> usize {
        pages(self.value.written.max(self.value.reused))
    }
}

/// Whether `bytes` is the value of this request, and its mapping is not much longer than the value.
pub(crate) fn is_value_of(bytes: &[u8], large_request: &LargeValue) -> bool {
    let is_tight = large_request.mapped_len() <= pages(bytes.len()) + mapping_slack_max();
    core::ptr::eq::<[u8]>(bytes, &**large_request) && is_tight
}

/// An immutable reference to a value that is stored out of line. Any thread may read it.
#[derive(Clone, Debug)]
pub enum LongValue {
    /// A string.
    String(Arc<LargeValue>),
    /// A collection.
    Collection(Arc<Collection>),
}

impl LongValue {
    /// Its memory usage in bytes.
    pub(crate) fn memory(&self) -> u64 {
        match self {
            Self::String(value) => value.mapped_len() as u64,
            Self::Collection(collection) => collection.memory(),
        }
    }
}

/// The entry for one number.
#[derive(Debug)]
struct Entry {
    /// `None` if the number is free, and for a moment while the value is being changed.
    value: Option<LongValue>,
    /// Address of the record.
    at: Address,
    /// Where in `bytes_by_account` this value counts, and how much of that is its own.
    account: u8,
    counted_bytes: u64,
    busy: BusyMark,
}

/// A value's account is its physical database, plus this if it is job data.
const JOB_ACCOUNT: u8 = DATABASES_MAX as u8;
const ACCOUNTS: usize = 2 * DATABASES_MAX;

/// Counts `bytes` for a value of `account`, in place of what was `counted` for it.
#[inline]
fn recount(by_account: &mut [u64; ACCOUNTS], (account, counted): (u8, &mut u64), bytes: u64) {
    let sum = &mut by_account[usize::from(account) % ACCOUNTS];
    *sum = *sum + bytes - core::mem::replace(counted, bytes);
}

#[derive(Debug, Default)]
pub(crate) struct LargeValues {
    stored: Vec<Entry>,
    free: BTreeSet<u32>,
    /// Memory of the stored values.
    bytes_by_account: [u64; ACCOUNTS],
    busy: BusyBytes,
    pub(super) defragmentation: Option<Box<Pass>>,
    /// The part of `bytes` used by collections, stored or retired.
    pub(super) collection_bytes: u64,
    /// Cumulative bytes by which collections have grown, shrunk or been freed.
    pub(super) churn_bytes: u64,
    /// Memory that counts against the limit: stored values, unpinned retired values, and the
    /// reservation for codecs.
    bytes: u64,
    /// The part of `bytes` reserved for codecs. Including it there saves an addition on the write
    /// path.
    codec_bytes: u64,
    /// The part of `bytes` that the engine's owner has allocated.
    external_bytes: u64,
    /// Memory that only clients still reference: values that were pinned when they were retired, or
    /// never stored.
    pinned_bytes: u64,
    retired: VecDeque<Arc<LargeValue>>,
    /// Retired collections that have no readers left.
    retired_collections: VecDeque<Arc<Collection>>,
    /// Earlier versions of collections. They do not count against the limit.
    discarded_collections: VecDeque<Arc<Collection>>,
    /// How many of the stored values are collections, which need no mapping.
    collections: usize,
    pinned: VecDeque<Arc<LargeValue>>,
    /// The value that is being freed, and whether `bytes` includes it.
    freeing: Option<(LargeValue, bool)>,
}

impl LargeValues {
    #[inline]
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Memory of a physical database's values.
    pub(crate) fn bytes_of(&self, physical_db: u8) -> u64 {
        self.bytes_by_account[usize::from(physical_db)] + self.job_bytes(physical_db)
    }

    /// Memory of a physical database's values that are job data.
    #[inline]
    pub(crate) fn job_bytes(&self, physical_db: u8) -> u64 {
        self.bytes_by_account[usize::from(physical_db + JOB_ACCOUNT)]
    }

    /// Sets whether a value counts as job data, which a new one does not. Returns its memory.
    pub(crate) fn set_job_data(&mut self, number: u32, is_job_data: bool) -> u64 {
        let Entry { account, counted_bytes, .. } = &mut self.stored[number as usize];
        let bytes = *counted_bytes;
        recount(&mut self.bytes_by_account, (*account, counted_bytes), 0);
        *account = *account % JOB_ACCOUNT + if is_job_data { JOB_ACCOUNT } else { 0 };
        recount(&mut self.bytes_by_account, (*account, counted_bytes), bytes);
        bytes
    }

    pub(crate) fn codec_bytes(&self) -> u64 {
        self.codec_bytes
    }

    pub(crate) fn set_codec_bytes(&mut self, bytes: u64) {
        self.bytes = self.bytes - self.codec_bytes + bytes;
        self.codec_bytes = bytes;
    }

    pub(crate) fn external_bytes(&self) -> u64 {
        self.external_bytes
    }

    pub(crate) fn set_external_bytes(&mut self, bytes: u64) {
        self.bytes = self.bytes - self.external_bytes + bytes;
        self.external_bytes = bytes;
    }

    /// Memory of values, stored or retired.
    #[inline]
    pub(crate) fn value_bytes(&self) -> u64 {
        self.bytes - self.codec_bytes - self.external_bytes
    }

    /// Memory of stored values only.
    pub(crate) fn stored_bytes(&self) -> u64 {
        let retired = self.retired.iter().map(|value| value.mapped_len() as u64).sum::<u64>();
        let freeing = self.freeing.as_ref().filter(|(_, counts)| *counts);
        let freeing = freeing.map_or(0, |(value, _)| value.mapped_len() as u64);
        let retired_collections: u64 = self.retired_collections.iter().map(|it| it.memory()).sum();
        self.value_bytes().saturating_sub(retired + freeing + retired_collections)
    }

    /// Memory of the large collections that were changed recently.
    #[inline]
    pub(crate) fn busy_bytes(&self, now_ms: u64) -> u64 {
        self.busy.bytes(now_ms)
    }

    pub(crate) fn pinned_bytes(&self) -> u64 {
        self.pinned_bytes
    }

    /// Number of stored values.
    pub(crate) fn count(&self) -> usize {
        self.stored.len() - self.free.len()
    }

    /// Number of mappings that stored values have.
    pub(crate) fn mappings(&self) -> usize {
        self.count() - self.collections
    }

    /// Stores a value and returns its number. The caller writes the record and then calls
    /// `set_record_address`.
    pub(crate) fn insert(&mut self, physical_db: u8, value: LongValue) -> u32 {
        let bytes = value.memory();
        self.bytes += bytes;
        match &value {
            LongValue::String(value) => _ = value.owners.fetch_add(1, Ordering::Relaxed),
            LongValue::Collection(collection) => {
                self.collections += 1;
                self.collection_bytes += collection.memory();
            }
        }
        let number = self.free.pop_first().unwrap_or_else(|| {
            let at = Address(0);
            let busy = BusyMark::default();
            self.stored.push(Entry {
                value: None,
                at,
                account: physical_db,
                counted_bytes: 0,
                busy,
            });
            (self.stored.len() - 1) as u32
        });
        let entry = &mut self.stored[number as usize];
        entry.value = Some(value);
        entry.account = physical_db;
        recount(&mut self.bytes_by_account, (physical_db, &mut entry.counted_bytes), bytes);
        number
    }

    #[inline]
    pub(crate) fn get(&self, number: u32) -> &LongValue {
        self.stored[number as usize].value.as_ref().expect("a large record's value is stored")
    }

    /// Edits a collection, copy-on-write: other handles keep the old contents.
    pub(crate) fn edit(&mut self, number: u32, edits: &[u8], now_ms: u64) -> Option<&Collection> {
        let Entry { value, busy, account, counted_bytes, .. } = &mut self.stored[number as usize];
        let Some(LongValue::Collection(collection)) = value else { return None };
        let collection = Arc::make_mut(collection);
        let before = collection.memory();
        collection.apply(edits);
        let after = collection.memory();
        self.bytes = self.bytes - before + after;
        self.collection_bytes = self.collection_bytes - before + after;
        self.churn_bytes += before.abs_diff(after);
        self.busy.remove(busy, before);
        *busy = self.busy.add(after, now_ms);
        recount(&mut self.bytes_by_account, (*account, counted_bytes), after);
        Some(collection)
    }

    /// Extends a string to `len` bytes, and returns them. A pinned one is replaced by a copy.
    pub(crate) fn grow_unshared(
        &mut self,
        number: u32,
        len: usize,
    ) -> Result<&mut [u8], EngineError> {
        let Entry { value, account, counted_bytes, .. } = &mut self.stored[number as usize];
        let Some(LongValue::String(value)) = value else {
            unreachable!("only strings are patched")
        };
        let before = value.mapped_len() as u64;
        if Arc::get_mut(value).is_none() {
            let copy =
                LargeValue { owners: AtomicUsize::new(1), ..LargeValue::copied(value, len)? };
            let original = core::mem::replace(value, Arc::new(copy));
            if !original.disown() {
                self.pinned_bytes += before;
                self.pinned.push_back(original);
            }
        }
        let value = Arc::get_mut(value).expect("only the engine hands out references");
        // The copy has room, so a failure leaves everything as it was.
        value.grow(len)?;
        self.bytes = self.bytes - before + value.mapped_len() as u64;
        recount(&mut self.bytes_by_account, (*account, counted_bytes), value.mapped_len() as u64);
        Ok(value.bytes_mut())
    }

    /// Shortens the string that [`LargeValues::grow_unshared`] has just returned.
    pub(crate) fn truncate(&mut self, number: u32, len: usize) {
        let Some(LongValue::String(value)) = &mut self.stored[number as usize].value else {
            unreachable!("only strings are patched")
        };
        Arc::get_mut(value).expect("it is not shared").truncate(len);
    }

    /// The collection with this number, unless it is shared.
    pub(crate) fn collection_mut(&mut self, number: u32) -> Option<&mut Arc<Collection>> {
        match &mut self.stored.get_mut(number as usize)?.value {
            Some(LongValue::Collection(it)) if Arc::strong_count(it) == 1 => Some(it),
            _ => None,
        }
    }

    /// The exclusive upper bound of the numbers that identify out-of-line values.
    pub(crate) fn numbers_end(&self) -> u32 {
        self.stored.len() as u32
    }

    /// Removes the last entry of a table that is more than half empty, so that sampling stays
    /// efficient and the table shrinks with its contents. That may renumber a value.
    pub(crate) fn shrink_table(&mut self) -> Option<Renumbered> {
        if self.stored.len() <= SAMPLE_ENTRIES_MAX.max(2 * self.count()) {
            return None;
        }
        let last = self.stored.pop()?;
        let old = self.numbers_end();
        if self.stored.capacity() > 4 * self.stored.len() {
            self.stored.shrink_to(2 * self.stored.len());
        }
        if self.free.remove(&old) {
            return None;
        }
        let new = self.free.pop_first().expect("half of the numbers are free");
        let at = last.at;
        self.stored[new as usize] = last;
        Some(Renumbered { old, new, at })
    }

    /// The address of a value's record; `None` if the value was removed.
    pub(crate) fn record_address(&self, number: u32) -> Option<Address> {
        self.stored.get(number as usize).filter(|it| it.value.is_some()).map(|it| it.at)
    }

    /// Records the new address of a value's record.
    pub(crate) fn set_record_address(&mut self, number: u32, at: Address) {
        self.stored[number as usize].at = at;
    }

    /// Takes out a value that is about to be replaced. Its number stays reserved until `retire`.
    pub(crate) fn take(&mut self, number: u32) -> LongValue {
        let stored = &mut self.stored[number as usize];
        let value = stored.value.take().expect("a value is taken only once");
        self.bytes -= value.memory();
        recount(&mut self.bytes_by_account, (stored.account, &mut stored.counted_bytes), 0);
        match &value {
            LongValue::String(value) => _ = value.owners.fetch_sub(1, Ordering::Relaxed),
            LongValue::Collection(collection) => {
                self.collections -= 1;
                self.collection_bytes -= collection.memory();
                self.busy.remove(&mut stored.busy, collection.memory());
            }
        }
        value
    }

    /// Removes a value. Its memory is freed incrementally.
    pub(crate) fn retire(&mut self, number: u32) {
        self.free.insert(number);
        let entry = &mut self.stored[number as usize];
        recount(&mut self.bytes_by_account, (entry.account, &mut entry.counted_bytes), 0);
        match entry.value.take() {
            None => {}
            Some(LongValue::String(value)) if Arc::strong_count(&value) == 1 => {
                self.retired.push_back(value);
            }
            Some(LongValue::String(value)) => {
                self.bytes -= value.mapped_len() as u64;
                if !value.disown() {
                    self.pin(value);
                }
            }
            Some(LongValue::Collection(collection)) => {
                self.collections -= 1;
                self.busy.remove(&mut self.stored[number as usize].busy, collection.memory());
                match Arc::strong_count(&collection) {
                    1 => self.retired_collections.push_back(collection),
                    _ => self.account_collection_freed(collection.memory()),
                }
            }
        }
    }

    fn account_collection_freed(&mut self, bytes: u64) {
        self.bytes -= bytes;
        self.collection_bytes -= bytes;
        self.churn_bytes += bytes;
    }

    /// Queues a value to be freed once no client references it. It does not count against the
    /// memory limit meanwhile. Values can arrive faster than maintenance frees them, so this first frees
    /// up to as many bytes of the queue as it adds.
    fn pin(&mut self, value: Arc<LargeValue>) {
        if let Some((begun, _)) = self.freeing.take_if(|(_, is_counted)| !*is_counted) {
            self.pinned.push_front(Arc::new(begun));
        }
        let mut owed = value.mapped_len();
        while owed > 0
            && let Some(earlier) = self.next_unpinned()
        {
            let (freed_len, rest) = earlier.recycle(owed);
            owed = owed.saturating_sub(self.account_freed(freed_len, false));
            rest.into_iter().for_each(|rest| self.pinned.push_front(Arc::new(rest)));
        }
        self.pinned_bytes += value.mapped_len() as u64;
        self.pinned.push_back(value);
    }

    /// Incrementally frees a value that may never have been stored.
    pub(crate) fn release_large(&mut self, mut value: Arc<LargeValue>) {
        if let Some(unshared) = Arc::get_mut(&mut value) {
            // The part that was never received is not resident. Truncating it cannot fail for lack
            // of memory.
            if unshared.shrink_to_fit().is_ok() {
                unshared.len =
                    unshared.len.min(unshared.mapping.len().saturating_sub(unshared.start));
            }
            self.pin(value);
        }
    }

    /// Incrementally frees the pages that an earlier version of a collection does not share.
    pub(crate) fn discard(&mut self, collection: Arc<Collection>) {
        let is_large = collection.memory() > STEP_BYTES_MAX as u64;
        if is_large && self.discarded_collections.len() < DISCARDED_COLLECTIONS_MAX {
            self.discarded_collections.push_back(collection);
        }
    }

    /// The address of a random large value's record.
    pub(crate) fn sample(&self, rng: &mut SmallRng) -> Option<Address> {
        if self.count() == 0 {
            return None;
        }
        let (before, after) = self.stored.split_at(rng.random_range(0..self.stored.len()));
        let mut entries = after.iter().chain(before).take(SAMPLE_ENTRIES_MAX);
        entries.find(|stored| stored.value.is_some()).map(|stored| stored.at)
    }

    /// Whether removed values are waiting to be freed lazily, apart from those that clients still
    /// reference.
    pub(crate) fn is_retiring(&self) -> bool {
        self.freeing.is_some() || !self.retired.is_empty() || !self.retired_collections.is_empty()
    }

    /// Whether anything that does not count against the limit is waiting to be freed.
    pub(crate) fn is_pinned(&self) -> bool {
        !self.pinned.is_empty() || !self.discarded_collections.is_empty()
    }

    /// Frees retired memory in one bounded step. Returns the number of bytes.
    pub(crate) fn free_step(&mut self) -> usize {
        if let Some(collection) = self.retired_collections.front_mut() {
            let mut freed = Arc::make_mut(collection).free_step(STEP_BYTES_MAX);
            if freed == 0 {
                freed = collection.memory() as usize;
                self.retired_collections.pop_front();
                let queue = &mut self.retired_collections;
                if queue.capacity() > RETIRED_KEPT_MAX.max(4 * queue.len()) {
                    queue.shrink_to(2 * queue.len());
                }
            }
            self.account_collection_freed(freed as u64);
            return freed;
        }
        let ((freed_len, rest), counted) = if let Some((value, counted)) = self.freeing.take() {
            (value.shrink(STEP_BYTES_MAX), counted)
        } else if let Some(value) = self.retired.pop_front() {
            let value = Arc::into_inner(value).expect("a retired value cannot be pinned again");
            (value.recycle(STEP_BYTES_MAX), true)
        } else if let Some(value) = self.next_unpinned() {
            (value.recycle(STEP_BYTES_MAX), false)
        } else {
            return self.free_discarded_step();
        };
        self.freeing = rest.map(|value| (value, counted));
        self.account_freed(freed_len, counted).min(STEP_BYTES_MAX)
    }

    fn account_freed(&mut self, len: usize, is_counted: bool) -> usize {
        *(if is_counted { &mut self.bytes } else { &mut self.pinned_bytes }) -= len as u64;
        len
    }

    fn free_discarded_step(&mut self) -> usize {
        let Some(collection) = self.discarded_collections.front_mut() else { return 0 };
        if Arc::make_mut(collection).free_step(STEP_BYTES_MAX) == 0 {
            self.discarded_collections.pop_front();
        }
        STEP_BYTES_MAX
    }

    /// Takes a queued value that no client references any more.
    fn next_unpinned(&mut self) -> Option<LargeValue> {
        for _ in 0..self.pinned.len().min(PIN_CHECKS_MAX) {
            let value = self.pinned.pop_front()?;
            match Arc::try_unwrap(value) {
                Ok(value) => return Some(value),
                // It has been stored again.
                Err(value) if value.disown() => self.pinned_bytes -= value.mapped_len() as u64,
                Err(value) => self.pinned.push_back(value),
            }
        }
        None
    }
}

/// A large value that has a new number, which its record must learn.
pub(crate) struct Renumbered {
    pub(crate) old: u32,
    pub(crate) new: u32,
    /// The address of the record.
    pub(crate) at: Address,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copied(len: usize) -> LargeValue {
        let bytes: Vec<u8> = (0..len).map(|i| (i % 251) as u8).collect();
        LargeValue::copied(&bytes, 0).expect("maps")
    }

    #[test]
    fn a_value_keeps_its_bytes_when_it_grows() {
        let mut value = copied(10_000);
        assert_eq!((value.len(), value[9_999]), (10_000, (9_999 % 251) as u8));
        value.grow(19_000).expect("grows");
        assert_eq!((value.len(), value[9_999], value[18_999]), (19_000, (9_999 % 251) as u8, 0));
    }

    #[test]
    fn memory_is_freed_incrementally() {
        let mut left = Some(copied(100_000));
        let mut freed_len = 0;
        while let Some(value) = left.take() {
            let (bytes, rest) = value.shrink(65536);
            assert!(bytes <= 65536);
            freed_len += bytes;
            left = rest;
        }
        assert_eq!(freed_len, pages(100_000));
    }

    #[test]
    fn a_request_is_contiguous_around_its_value() {
        let header = b"*3 SET k ";
        let value: Vec<u8> = (0..300_000).map(|i| (i % 251) as u8).collect();
        let mut large_request =
            LargeRequest::new(header.len()..header.len() + value.len()).expect("maps");
        let request = [&header[..], &value, b"\r\nEX 5", &[7; 5000]].concat();
        let mut taken = 0;
        for chunk in request.chunks(100_000) {
            taken += large_request.extend(chunk);
        }
        assert_eq!(taken, pages(header.len() + value.len() + 2));
        assert_eq!(large_request.as_bytes(), &request[..taken]);
        assert_eq!(large_request.memory_bytes(), taken);
        assert!(is_value_of(
            &large_request.as_bytes()[header.len()..][..value.len()],
            &large_request.value
        ));
        assert!(!is_value_of(&large_request.as_bytes()[..value.len()], &large_request.value));
        large_request.reserve(request.len()).expect("grows");
        assert_eq!(large_request.extend(&request[taken..]), request.len() - taken);
        assert_eq!(large_request.as_bytes(), request);
        large_request.reserve(request.len() + 3 * page_len()).expect("grows");
        let same = &large_request.as_bytes()[header.len()..][..value.len()];
        assert!(!is_value_of(same, &large_request.value), "the mapping has too much slack");
    }

    #[test]
    fn growing_a_received_value_zero_fills() {
        let mut large_request = LargeRequest::new(3..200_003).expect("maps");
        large_request.extend(&[9; 200_003]);
        large_request.extend(b"\r\nbehind");
        let mut value = Arc::into_inner(large_request.value).expect("is not shared");
        value.grow(200_040).expect("grows");
        assert_eq!((value.len(), value[199_999]), (200_040, 9));
        assert!(value[200_000..].iter().all(|byte| *byte == 0));
        value.grow(400_000).expect("grows");
        value.bytes_mut()[399_999] = 1;
        assert_eq!((value[0], value[300_000], value[399_999]), (9, 0, 1));
        let mut left = Some(value);
        while let Some(value) = left.take() {
            left = value.shrink(65536).1;
        }
    }

    #[test]
    fn retired_memory_is_accounted_until_it_is_freed() {
        let mut values = LargeValues::default();
        let number = values.insert(0, LongValue::String(Arc::new(copied(1 << 20))));
        assert_eq!(values.bytes(), 1 << 20);
        values.retire(number);
        let mut steps = 0;
        while values.is_retiring() {
            assert!(values.free_step() <= STEP_BYTES_MAX);
            steps += 1;
        }
        assert_eq!((steps, values.bytes(), values.count()), (16, 0, 0));
    }

    #[test]
    fn a_pinned_value_is_freed_after_its_last_handle() {
        let mut values = LargeValues::default();
        let pin = Arc::new(copied(200_000));
        let number = values.insert(0, LongValue::String(Arc::clone(&pin)));
        values.retire(number);
        assert_eq!((values.bytes(), values.free_step()), (0, 0));
        assert_eq!(values.pinned_bytes(), pages(200_000) as u64, "counted as pinned");
        assert_eq!((pin[250], pin[251]), (250, 0));
        drop(pin);
        while values.free_step() > 0 {}
        assert_eq!((values.pinned_bytes(), values.is_pinned()), (0, false));
    }

    #[test]
    fn pinned_values_do_not_pile_up_while_maintenance_lags() {
        let mut values = LargeValues::default();
        for _ in 0..5 {
            let reply = Arc::new(copied(1 << 20));
            let number = values.insert(0, LongValue::String(Arc::clone(&reply)));
            values.retire(number);
            drop(reply);
            for request_len in [1 << 18, 1 << 20] {
                values.release_large(Arc::new(copied(request_len)));
                assert_eq!(values.pinned_bytes(), 1 << 20);
            }
            values.free_step();
        }
    }

    #[test]
    fn unreceived_bytes_are_freed_at_once() {
        let mut values = LargeValues::default();
        let mut value = LargeValue::with_capacity(10, 64 << 20, (64 << 20) + 12).expect("maps");
        value.fill(&[7; 100_000]);
        values.release_large(Arc::new(value));
        assert_eq!(values.pinned_bytes(), pages(100_010) as u64);
        assert_eq!((values.free_step(), values.free_step()), (65_536, pages(100_010) - 65_536));
        assert_eq!((values.free_step(), values.pinned_bytes(), values.bytes()), (0, 0, 0));
    }
}
