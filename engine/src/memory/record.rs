//! The layout of a record: one item's bytes in a segment.
//!
//! ```text
//! 8 bytes    version                 epoch:20 | seq:44
//! 8 bytes    shape                   access:20 | value_len:17 | key_len:16 | physical_db:4 | flags:7
//! [6 bytes]  expiry, if EXPIRY       expires_at_ms:42 | digit:6
//! [8 bytes]  extra, if EXTRA         client_flags:32 | tag:8 | expiry_high:16 | 0:8
//! key, value, a byte of padding where their length is odd
//! ```
//!
//! The diagram shows the highest bits on the left; words are little-endian. The access field
//! belongs to the eviction policy. The ROUND flag and `digit` form the timing wheel's mark. LOADED
//! means that the expiry time was loaded from disk (`expiry/loaded.rs`). `physical_db` identifies the
//! database. `tag` is the encoding that Redis would report for a string, and from 3 on the type of
//! a collection.
//!
//! The value of a LARGE record is the number of an out-of-line value. The value of a COMPRESSED
//! record begins with its prefix (`compression/codec.rs`). If a record is both, its value is the
//! prefix, length and number of the compressed value. A dead record stores a free-list link
//! (`free_records.rs`) in place of version and access.
//!
//! A record's length depends only on its shape word, so a segment can be scanned sequentially, even
//! across dead records. The length never changes, except that a record may grow into its *slack*: a
//! dead record directly behind it, which has ROUND without EXPIRY and is on no free list.

use core::num::NonZeroU64;

use crate::compression::codec::{PREFIX_LEN, Prefix};
use crate::limits::{DATABASES_MAX, EXPIRES_AT_MS_MAX};
use crate::memory::mapping::copy_to_uncached;
use crate::version::Version;

pub(super) const HEADER_LEN: usize = 16;
const EXPIRY_LEN: usize = 6;
const EXTRA_LEN: usize = 8;
/// Offset of the tag in the extra word.
const TAG_OFFSET: usize = 3;
/// The most bytes that a record takes in addition to key and value.
pub(crate) const RECORD_OVERHEAD_MAX: usize = HEADER_LEN + EXPIRY_LEN + EXTRA_LEN + RECORD_ALIGN;
/// Alignment of records, and the unit of addresses.
pub(crate) const RECORD_ALIGN: usize = 2;

const EXPIRY: u64 = 1;
const EXTRA: u64 = 2;
const LARGE: u64 = 4;
const DEAD: u64 = 8;
const COMPRESSED: u64 = 16;
const ROUND: u64 = 32;
const LOADED: u64 = 64;
const SLACK: u64 = DEAD | ROUND;
/// Shift of ROUND and LOADED, which are the highest bits of `ScheduledExpiry::mark`.
const MARK_FLAGS_SHIFT: u32 = 5;
const PHYSICAL_DB_SHIFT: u32 = 7;
const KEY_LEN_SHIFT: u32 = 11;
const VALUE_LEN_SHIFT: u32 = 27;
const ACCESS_SHIFT: u32 = 44;
/// The bits of a shape that determine the record's length.
const LENGTH_MASK: u64 = EXPIRY | EXTRA | ((1 << ACCESS_SHIFT) - (1 << KEY_LEN_SHIFT));
pub(crate) const ACCESS_BITS: u32 = 20;
/// Bits of the timing wheel's mark: six stored with the expiry time, and the ROUND flag.
pub(crate) const MARK_BITS: u32 = 7;
const DIGIT_BITS: u32 = 6;
/// The bit of `ScheduledExpiry::mark` that does not belong to the wheel.
const LOADED_MARK: u8 = 1 << MARK_BITS;
/// Bits of an expiry time that are stored next to the digit. Higher bits are in the extra word.
const EXPIRY_LOW_BITS: u32 = 42;

pub(crate) const LARGE_NUMBER_LEN: usize = 4;
/// Length of a record's reference to a compressed large value: prefix, length and number.
pub(crate) const COMPRESSED_REF_LEN: usize = PREFIX_LEN + 4 + LARGE_NUMBER_LEN;
/// The longest value that can be stored inside a record.
pub(crate) const INLINE_LEN_MAX: usize = (1 << 17) - 1;

const _: () = assert!(DATABASES_MAX <= 1 << 4 && ACCESS_SHIFT + ACCESS_BITS == 64);
const _: () = assert!(EXPIRES_AT_MS_MAX >> EXPIRY_LOW_BITS < 1 << 16);

/// Properties of an item other than key, value and version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Meta {
    pub(crate) expires_at_ms: Option<NonZeroU64>,
    pub(crate) client_flags: u32,
    pub(crate) tag: u8,
}

/// The second word of a record. It determines the record's length and contains the access field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shape(u64);

impl Shape {
    /// The shape of a record with a plain value. Its access field is zero.
    #[inline]
    pub(crate) fn new(physical_db: u8, (key_len, value_len): (usize, usize), meta: &Meta) -> Self {
        assert!(key_len < 1 << 16 && value_len <= INLINE_LEN_MAX);
        let lens = ((key_len as u64) << KEY_LEN_SHIFT) | ((value_len as u64) << VALUE_LEN_SHIFT);
        let extra = if meta.client_flags | u32::from(meta.tag) != 0 { EXTRA } else { 0 };
        Self(lens | (u64::from(physical_db) << PHYSICAL_DB_SHIFT) | extra)
            .with_expiry(meta.expires_at_ms)
    }

    /// The eviction policy's data for the item: an LRU clock, an LFU counter or an S3-FIFO access
    /// count.
    #[inline]
    pub(crate) fn access(self) -> u32 {
        (self.0 >> ACCESS_SHIFT) as u32
    }

    /// The physical database that the record belongs to. `SWAPDB` changes which database number
    /// maps to it.
    #[inline]
    pub(crate) fn physical_db(self) -> u8 {
        (self.0 >> PHYSICAL_DB_SHIFT) as u8 & 0xf
    }

    #[inline]
    fn key_len(self) -> usize {
        (self.0 >> KEY_LEN_SHIFT) as usize & 0xffff
    }

    #[inline]
    fn value_len(self) -> usize {
        (self.0 >> VALUE_LEN_SHIFT) as usize & INLINE_LEN_MAX
    }

    #[inline]
    pub(crate) fn has_expiry(self) -> bool {
        self.0 & EXPIRY != 0
    }

    #[inline]
    pub(crate) fn has_extra(self) -> bool {
        self.0 & EXTRA != 0
    }

    #[inline]
    pub(crate) fn is_large(self) -> bool {
        self.0 & LARGE != 0
    }

    #[inline]
    pub(crate) fn is_compressed(self) -> bool {
        self.0 & COMPRESSED != 0
    }

    /// Whether the value is inline and uncompressed. Then nothing else must be updated when the
    /// record is removed or overwritten.
    #[inline]
    pub(crate) fn is_plain(self) -> bool {
        self.0 & (LARGE | COMPRESSED) == 0
    }

    /// Whether it is plain, and has neither a tag nor client flags.
    #[inline]
    pub(crate) fn is_bare(self) -> bool {
        self.0 & (LARGE | COMPRESSED | EXTRA) == 0
    }

    #[inline]
    pub(crate) fn is_dead(self) -> bool {
        self.0 & DEAD != 0
    }

    pub(super) fn is_slack(self) -> bool {
        self.0 & (SLACK | EXPIRY) == SLACK
    }

    #[inline]
    fn extra_offset(self) -> usize {
        HEADER_LEN + (self.0 & EXPIRY) as usize * EXPIRY_LEN
    }

    #[inline]
    fn key_offset(self) -> usize {
        self.extra_offset() + (self.0 & EXTRA) as usize * (EXTRA_LEN / EXTRA as usize)
    }

    #[inline]
    fn value_offset(self) -> usize {
        self.key_offset() + self.key_len()
    }

    /// Length of the whole record, a multiple of `RECORD_ALIGN`.
    #[inline]
    pub(crate) fn len(self) -> usize {
        (self.value_offset() + self.value_len()).next_multiple_of(RECORD_ALIGN)
    }

    /// Whether two records have the same length. Usually their shapes agree in all bits that
    /// matter, which saves computing the lengths.
    #[inline]
    pub(crate) fn has_same_len(self, other: Self) -> bool {
        (self.0 ^ other.0) & LENGTH_MASK == 0 || self.len() == other.len()
    }

    /// This shape with an access field, which must have been zero.
    #[inline]
    pub(crate) fn with_access(self, access: u32) -> Self {
        debug_assert_eq!(self.access(), 0);
        Self(self.0 | (u64::from(access) << ACCESS_SHIFT))
    }

    /// This shape for an inline value of another length.
    pub(crate) fn with_value_len(self, value_len: usize) -> Self {
        assert!(value_len <= INLINE_LEN_MAX);
        let others = self.0 & !((INLINE_LEN_MAX as u64) << VALUE_LEN_SHIFT);
        Self(others | (value_len as u64) << VALUE_LEN_SHIFT)
    }

    /// This shape for another inline value, which may be compressed.
    pub(crate) fn with_inline_value(self, value_len: usize, compressed: bool) -> Self {
        Self(self.0 & !COMPRESSED).with_value_len(value_len).with_value(false, compressed)
    }

    /// This shape for a value that is large, compressed, or both.
    #[inline]
    pub(crate) fn with_value(self, large: bool, compressed: bool) -> Self {
        Self(self.0 | (u64::from(large) * LARGE) | (u64::from(compressed) * COMPRESSED))
    }

    /// This shape with its ROUND and LOADED flags set from the timing wheel mark of
    /// `scheduled_expiry`.
    #[inline]
    fn with_mark(self, scheduled_expiry: Option<ScheduledExpiry>) -> Self {
        let flags = u64::from(scheduled_expiry.map_or(0, |it| it.mark >> DIGIT_BITS));
        Self((self.0 & !(ROUND | LOADED)) | (flags << MARK_FLAGS_SHIFT))
    }

    /// The shape needed to store this expiry time: the same one, or a longer one.
    #[inline]
    pub(crate) fn with_expiry(self, expires_at_ms: Option<NonZeroU64>) -> Self {
        let expiry_flag = if expires_at_ms.is_some() { EXPIRY } else { 0 };
        let high_bits = if needs_high_bits(expires_at_ms) { EXTRA } else { 0 };
        Self(self.0 | expiry_flag | high_bits)
    }

    /// The shape needed to store this tag: the same one, or a longer one.
    #[inline]
    pub(crate) fn with_tag(self, tag: u8) -> Self {
        Self(self.0 | if tag == 0 { 0 } else { EXTRA })
    }
}

/// Whether an expiry time needs more bits than there are next to the mark.
#[inline]
fn needs_high_bits(expires_at_ms: Option<NonZeroU64>) -> bool {
    expires_at_ms.is_some_and(|it| it.get() >> EXPIRY_LOW_BITS != 0)
}

/// A record's expiry time, and the mark of the timing wheel entry that tracks it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ScheduledExpiry {
    pub(crate) expires_at_ms: NonZeroU64,
    /// `loaded:1 | round:1 | digit:6`; the wheel's own mark excludes the `loaded` bit.
    pub(crate) mark: u8,
}

impl ScheduledExpiry {
    /// Whether the wheel's newest entry for the item has this mark.
    pub(crate) fn is_marked(self, mark: u8) -> bool {
        self.mark & !LOADED_MARK == mark
    }

    /// Whether the expiry time was loaded from disk.
    pub(crate) fn is_loaded(self) -> bool {
        self.mark & LOADED_MARK != 0
    }

    /// The same wheel entry with this expiry time. Changing the time clears the `loaded` bit.
    #[inline]
    pub(crate) fn with_time(self, expires_at_ms: NonZeroU64) -> Self {
        let kept = if expires_at_ms == self.expires_at_ms { u8::MAX } else { !LOADED_MARK };
        Self { expires_at_ms, mark: self.mark & kept }
    }
}

/// A record without its value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Header<'a> {
    pub(crate) version: Version,
    pub(crate) shape: Shape,
    pub(crate) tag: u8,
    pub(crate) scheduled_expiry: Option<ScheduledExpiry>,
    pub(crate) client_flags: u32,
    pub(crate) key: &'a [u8],
}

impl Header<'_> {
    /// Writes the whole record to the start of `bytes`.
    #[inline(always)]
    pub(crate) fn write(&self, bytes: &mut [u8], value: &[u8]) {
        let shape = self.shape;
        debug_assert_eq!((self.key.len(), value.len()), (shape.key_len(), shape.value_len()));
        debug_assert!(shape.has_expiry() == self.scheduled_expiry.is_some());
        debug_assert!(shape.has_extra() || self.client_flags | u32::from(self.tag) == 0);
        let extra_fields = (self.client_flags, self.tag);
        let content = write_header(bytes, self.version, shape, self.scheduled_expiry, extra_fields);
        let (key, rest) = content.split_at_mut(self.key.len());
        key.copy_from_slice(self.key);
        copy_to_uncached(&mut rest[..value.len()], value);
    }
}

/// Writes everything before the key. Returns the rest of `bytes`.
#[inline]
fn write_header(
    bytes: &mut [u8],
    version: Version,
    shape: Shape,
    scheduled_expiry: Option<ScheduledExpiry>,
    (client_flags, tag): (u32, u8),
) -> &mut [u8] {
    let (words, mut rest) =
        bytes.split_first_chunk_mut::<HEADER_LEN>().expect("space was reserved");
    words[..8].copy_from_slice(&version.0.to_le_bytes());
    words[8..].copy_from_slice(&shape.with_mark(scheduled_expiry).0.to_le_bytes());
    let expires_at_ms = scheduled_expiry.map_or(0, |it| it.expires_at_ms.get());
    if shape.has_expiry() {
        let (field, after) = rest.split_first_chunk_mut().expect("space was reserved");
        *field = expiry_field(scheduled_expiry);
        rest = after;
    }
    if shape.has_extra() {
        let (field, after) = rest.split_first_chunk_mut::<EXTRA_LEN>().expect("space was reserved");
        let high = expires_at_ms >> EXPIRY_LOW_BITS;
        let extra = (u64::from(client_flags) << 32) | (u64::from(tag) << 24) | (high << 8);
        *field = extra.to_le_bytes();
        rest = after;
    }
    rest
}

/// The lower bits of an expiry time, with the wheel's digit.
#[inline]
fn expiry_field(scheduled_expiry: Option<ScheduledExpiry>) -> [u8; EXPIRY_LEN] {
    let expires_at_ms = scheduled_expiry.map_or(0, |it| it.expires_at_ms.get());
    let digit = u64::from(scheduled_expiry.map_or(0, |it| it.mark)) & ((1 << DIGIT_BITS) - 1);
    let [field @ .., _, _] = ((expires_at_ms << DIGIT_BITS) | digit).to_le_bytes();
    field
}

/// A record, read in place.
///
/// It does not store the key's hash: that saves 8 bytes per item, at the cost of rehashing the key
/// when the item moves.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Record<'a> {
    header: &'a [u8; HEADER_LEN],
    /// The engine's memory, starting with this record.
    bytes: &'a [u8],
}

impl<'a> Record<'a> {
    #[inline]
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self { header: bytes.first_chunk().expect("the record is in bounds"), bytes }
    }

    #[inline]
    fn word<const AT: usize>(self) -> u64 {
        let word = self.header[AT..].first_chunk().expect("the header has two words");
        u64::from_le_bytes(*word)
    }

    /// The free-list link of a dead record, stored in place of version and access.
    #[inline]
    pub(super) fn link(self) -> (u64, u32) {
        (self.word::<0>(), self.shape().access())
    }

    #[inline]
    pub(crate) fn version(self) -> Version {
        Version(self.word::<0>())
    }

    #[inline]
    pub(crate) fn shape(self) -> Shape {
        Shape(self.word::<8>())
    }

    /// The extra word, or zero if the record has none.
    #[inline]
    fn extra(self) -> u64 {
        let shape = self.shape();
        if !shape.has_extra() {
            return 0;
        }
        let extra =
            self.bytes[shape.extra_offset()..].first_chunk().expect("the record is in bounds");
        u64::from_le_bytes(*extra)
    }

    #[inline]
    pub(crate) fn tag(self) -> u8 {
        (self.extra() >> 24) as u8
    }

    #[inline]
    pub(crate) fn meta(self) -> Meta {
        let extra = self.extra();
        let client_flags = (extra >> 32) as u32;
        let tag = (extra >> 24) as u8;
        Meta { expires_at_ms: self.expires_at_ms(), client_flags, tag }
    }

    #[inline]
    pub(crate) fn scheduled_expiry(self) -> Option<ScheduledExpiry> {
        let shape = self.shape();
        if !shape.has_expiry() {
            return None;
        }
        let mut word = [0; 8];
        word[..EXPIRY_LEN].copy_from_slice(&self.bytes[HEADER_LEN..HEADER_LEN + EXPIRY_LEN]);
        let word = u64::from_le_bytes(word);
        let high = if shape.has_extra() { (self.extra() >> 8) & 0xffff } else { 0 };
        let expires_at_ms = NonZeroU64::new((word >> DIGIT_BITS) | (high << EXPIRY_LOW_BITS))?;
        let flags = ((shape.0 & (ROUND | LOADED)) >> MARK_FLAGS_SHIFT) as u8;
        let digit = word as u8 & ((1 << DIGIT_BITS) - 1);
        Some(ScheduledExpiry { expires_at_ms, mark: (flags << DIGIT_BITS) | digit })
    }

    #[inline]
    pub(crate) fn expires_at_ms(self) -> Option<NonZeroU64> {
        self.scheduled_expiry().map(|it| it.expires_at_ms)
    }

    #[inline]
    pub(crate) fn key(self) -> &'a [u8] {
        let shape = self.shape();
        &self.bytes[shape.key_offset()..][..shape.key_len()]
    }

    /// The value; for a large value, the reference to it.
    #[inline]
    pub(crate) fn value(self) -> &'a [u8] {
        let shape = self.shape();
        &self.bytes[shape.value_offset()..][..shape.value_len()]
    }

    /// The index of the record's out-of-line value in `LargeValues`; `None` if the value is inline.
    #[inline]
    pub(crate) fn large_number(self) -> Option<u32> {
        let bytes_ref = self.shape().is_large().then(|| self.value())?;
        Some(u32::from_le_bytes(*bytes_ref.last_chunk().expect("a large record stores a number")))
    }

    /// Uncompressed and stored length of a compressed record's value.
    pub(crate) fn compressed_lens(self) -> (usize, usize) {
        debug_assert!(self.shape().is_compressed());
        let value = self.value();
        let raw_len = Prefix::read(self.value()).raw_len();
        if !self.shape().is_large() {
            return (raw_len, value.len());
        }
        let len = value[PREFIX_LEN..].first_chunk().expect("a compressed large value has a length");
        (raw_len, u32::from_le_bytes(*len) as usize)
    }

    /// The number of the dictionary with which its value is compressed.
    pub(crate) fn dictionary(self) -> Option<usize> {
        self.shape().is_compressed().then(|| Prefix::read(self.value()).dictionary())?
    }

    #[inline]
    pub(crate) fn is_expired(self, now_ms: u64) -> bool {
        self.expires_at_ms().is_some_and(|expires_at_ms| expires_at_ms.get() <= now_ms)
    }
}

/// Copies the record at `from` to `to` and sets its expiry time and tag. The record at `to` must be
/// long enough.
pub(crate) fn copy_changed(
    bytes: &mut [u8],
    (from, to): (usize, usize),
    version: Version,
    scheduled_expiry: Option<ScheduledExpiry>,
    tag: u8,
) {
    let record = Record::new(&bytes[from..]);
    let old = record.shape();
    let client_flags = record.meta().client_flags;
    let new = old.with_expiry(scheduled_expiry.map(|it| it.expires_at_ms)).with_tag(tag);
    let content = from + old.key_offset()..from + old.value_offset() + old.value_len();
    bytes.copy_within(content, to + new.key_offset());
    write_header(&mut bytes[to..], version, new, scheduled_expiry, (client_flags, tag));
}

/// Copies the record at `from` to `to` with another inline value, for which it gets `shape`.
pub(super) fn copy_with_value(
    bytes: &mut [u8],
    (from, to): (usize, usize),
    shape: Shape,
    value: &[u8],
) {
    bytes.copy_within(from..from + shape.value_offset(), to);
    bytes[to + shape.value_offset()..][..shape.value_len()].copy_from_slice(value);
    RecordMut { bytes: &mut bytes[to..] }.set_shape(shape.0);
}

/// A record that can be changed in place.
pub(crate) struct RecordMut<'a> {
    /// The engine's memory, starting with this record.
    pub(super) bytes: &'a mut [u8],
}

impl RecordMut<'_> {
    #[inline]
    fn shape(&self) -> Shape {
        Record::new(self.bytes).shape()
    }

    #[inline]
    fn set_shape(&mut self, shape: u64) {
        self.bytes[8..HEADER_LEN].copy_from_slice(&shape.to_le_bytes());
    }

    #[inline]
    pub(crate) fn set_access(&mut self, access: u32) {
        let old = self.shape().0;
        let new = (old << ACCESS_BITS >> ACCESS_BITS) | (u64::from(access) << ACCESS_SHIFT);
        if old != new {
            self.set_shape(new);
        }
    }

    /// Sets the tag. The record must have a field for it.
    pub(crate) fn set_tag(&mut self, tag: u8) {
        let shape = self.shape();
        assert!(shape.has_extra() || tag == 0, "space was reserved");
        if shape.has_extra() {
            self.bytes[shape.extra_offset() + TAG_OFFSET] = tag;
        }
    }

    /// The value of a plain record.
    pub(crate) fn value_mut(&mut self) -> &mut [u8] {
        let shape = self.shape();
        assert!(shape.is_plain());
        &mut self.bytes[shape.value_offset()..][..shape.value_len()]
    }

    /// Extends the value of a plain record to `value_len` bytes with zeroes, and marks `slack_len`
    /// bytes behind the record as its slack.
    pub(super) fn extend(&mut self, value_len: usize, slack_len: usize) {
        let old_len = self.shape().value_len();
        let shape = self.shape().with_value_len(value_len);
        self.set_shape(shape.0);
        self.value_mut()[old_len..].fill(0);
        if slack_len > 0 {
            let slack = Shape(SLACK).with_value_len(slack_len - HEADER_LEN);
            RecordMut { bytes: &mut self.bytes[shape.len()..] }.set_shape(slack.0);
        }
    }

    /// Sets the number of the record's large value.
    pub(crate) fn set_large_number(&mut self, number: u32) {
        let shape = self.shape();
        assert!(shape.is_large());
        let end = shape.value_offset() + shape.value_len();
        self.bytes[end - LARGE_NUMBER_LEN..end].copy_from_slice(&number.to_le_bytes());
    }

    /// Marks the record as dead, and returns its physical database.
    #[inline]
    pub(super) fn set_dead(&mut self) -> u8 {
        let shape = self.shape();
        self.set_shape(shape.0 | DEAD);
        shape.physical_db()
    }

    /// Stores a free-list link in a dead record, in place of version and access.
    pub(super) fn set_link(&mut self, (word, access): (u64, u32)) {
        self.bytes[..8].copy_from_slice(&word.to_le_bytes());
        self.set_access(access);
    }

    /// Sets the version.
    pub(crate) fn set_version(&mut self, version: Version) {
        self.bytes[..8].copy_from_slice(&version.0.to_le_bytes());
    }

    /// Sets the version and the expiry time. The record must have the fields for them.
    #[inline]
    pub(crate) fn set_expiry(
        &mut self,
        version: Version,
        scheduled_expiry: Option<ScheduledExpiry>,
    ) {
        let shape = self.shape();
        let high = scheduled_expiry.map_or(0, |it| it.expires_at_ms.get()) >> EXPIRY_LOW_BITS;
        self.bytes[..8].copy_from_slice(&version.0.to_le_bytes());
        assert!(shape.has_expiry() || scheduled_expiry.is_none(), "space was reserved");
        assert!(shape.has_extra() || high == 0, "space was reserved");
        if !shape.has_expiry() {
            return;
        }
        self.set_shape(shape.with_mark(scheduled_expiry).0);
        self.bytes[HEADER_LEN..HEADER_LEN + EXPIRY_LEN]
            .copy_from_slice(&expiry_field(scheduled_expiry));
        if shape.has_extra() {
            let high_at = shape.extra_offset() + 1;
            self.bytes[high_at..high_at + 2].copy_from_slice(&(high as u16).to_le_bytes());
        }
    }

    /// Sets the wheel's mark. The record must have an expiry time.
    pub(crate) fn set_mark(&mut self, mark: u8) {
        let record = Record::new(self.bytes);
        let version = record.version();
        let scheduled_expiry = record.scheduled_expiry();
        let marked =
            |it: ScheduledExpiry| ScheduledExpiry { mark: mark | (it.mark & LOADED_MARK), ..it };
        self.set_expiry(version, scheduled_expiry.map(marked));
    }

    /// Flags the item's expiry time, if it has one, as loaded from disk.
    pub(crate) fn set_loaded(&mut self) {
        let shape = self.shape();
        if shape.has_expiry() {
            self.set_shape(shape.0 | LOADED);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asserts that a record with these fields reads back unchanged, also after its expiry time and
    /// tag are rewritten.
    fn check(key_len: usize, value_len: usize, expiry: u64, client_flags: u32, tag: u8) {
        let key = vec![b'k'; key_len];
        let value = vec![b'v'; value_len];
        let scheduled_expiry = NonZeroU64::new(expiry)
            .map(|expires_at_ms| ScheduledExpiry { expires_at_ms, mark: 0xea });
        let version = Version(u64::MAX);
        let access = (1 << 20) - 1;
        let large = value_len == 4;
        let compressed = value_len > 4;
        let physical_db = 15;
        let expires_at_ms = scheduled_expiry.map(|it| it.expires_at_ms);
        let meta = Meta { expires_at_ms, client_flags, tag };
        let shape = Shape::new(physical_db, (key_len, value_len), &meta).with_access(access);
        let shape = shape.with_value(large, compressed);
        let header = Header { version, shape, tag, scheduled_expiry, client_flags, key: &key };
        let len = shape.len();
        let mut bytes = vec![0xee; len];
        header.write(&mut bytes, &value);
        let same = |record: Record<'_>, scheduled_expiry: Option<ScheduledExpiry>| {
            assert_eq!((record.version(), record.shape().access()), (version, access));
            assert_eq!(
                (record.shape().physical_db(), record.scheduled_expiry()),
                (physical_db, scheduled_expiry)
            );
            let expires_at_ms = scheduled_expiry.map(|it| it.expires_at_ms);
            assert_eq!(record.meta(), Meta { expires_at_ms, client_flags, tag });
            assert_eq!((record.key(), record.value()), (&key[..], &value[..]));
            assert_eq!(
                (record.shape().is_large(), record.shape().is_compressed()),
                (large, compressed)
            );
            assert_eq!(record.shape().is_plain(), !large && !compressed);
        };
        same(Record::new(&bytes), scheduled_expiry);
        for expiry in [1, (1 << 42) - 1, 1 << 42, EXPIRES_AT_MS_MAX] {
            let later = NonZeroU64::new(expiry)
                .map(|expires_at_ms| ScheduledExpiry { expires_at_ms, mark: 63 });
            let longer = Record::new(&bytes).shape().with_expiry(later.map(|it| it.expires_at_ms));
            let mut both = bytes.clone();
            both.resize(len + longer.len(), 0xee);
            copy_changed(&mut both, (0, len), version, later, tag);
            same(Record::new(&both[len..]), later);
            RecordMut { bytes: &mut both[len..] }.set_expiry(version, None);
            same(Record::new(&both[len..]), None);
            assert_eq!(Record::new(&both[len..]).shape().len(), longer.len());
        }
        let tagged = Record::new(&bytes).shape().with_tag(7);
        let mut both = bytes.clone();
        both.resize(len + tagged.len(), 0xee);
        copy_changed(&mut both, (0, len), version, scheduled_expiry, 7);
        assert_eq!(Record::new(&both[len..]).meta().tag, 7);
        RecordMut { bytes: &mut both[len..] }.set_tag(tag);
        same(Record::new(&both[len..]), scheduled_expiry);
        RecordMut { bytes: &mut bytes }.set_access(3);
        RecordMut { bytes: &mut bytes }.set_dead();
        let record = Record::new(&bytes);
        assert!(record.shape().is_dead() && record.shape().len() == len);
        assert_eq!((record.shape().access(), record.key().len()), (3, key_len));
    }

    fn meta(expiry: u64, tag: u8) -> Meta {
        Meta { expires_at_ms: NonZeroU64::new(expiry), client_flags: 0, tag }
    }

    #[test]
    fn every_field_round_trips_at_every_boundary() {
        for key_len in [0, 1, 7, 8, 9, 250, 65_535] {
            for value_len in [0, 1, 4, 7, 8, 9, 4096, INLINE_LEN_MAX] {
                for expiry in [0, 1, (1 << 42) - 1, 1 << 42, EXPIRES_AT_MS_MAX] {
                    for (client_flags, tag) in [(0, 0), (1, 0), (u32::MAX, 255), (0, 1)] {
                        check(key_len, value_len, expiry, client_flags, tag);
                    }
                }
            }
        }
    }

    #[test]
    fn record_overhead_is_16_bytes_or_22_with_a_ttl() {
        let of = |expiry, tag| Shape::new(0, (24, 32), &meta(expiry, tag)).len() - 24 - 32;
        assert_eq!((of(0, 0), of(1_800_000_000_000, 0)), (16, 22));
        assert_eq!((of(0, 1), of(1_800_000_000_000, 1), of(1 << 42, 0)), (24, 30, 30));
        assert_eq!(Shape::new(0, (23, 32), &meta(0, 0)).len(), 16 + 23 + 32 + 1);
    }

    #[test]
    fn has_same_len_agrees_with_len() {
        let shapes = [30, 31, 32, 36, 37, 38, 40, 44].into_iter().flat_map(|value_len| {
            [(0, 0), (0, 1), (9, 0), (9, 1), (1 << 42, 0)]
                .map(|(expiry, tag)| Shape::new(3, (5, value_len), &meta(expiry, tag)))
        });
        let shapes: Vec<Shape> = shapes.collect();
        for one in &shapes {
            for other in shapes.iter().map(|it| it.with_access(7).with_value(false, true)) {
                assert_eq!(one.has_same_len(other), one.len() == other.len());
            }
        }
    }

    #[test]
    #[should_panic(expected = "value_len <= INLINE_LEN_MAX")]
    fn an_oversized_inline_value_panics() {
        check(1, INLINE_LEN_MAX + 1, 0, 0, 0);
    }
}
