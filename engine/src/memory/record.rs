//! The layout of a record: one item's bytes in a segment.
//!
//! ```text
//! 8 bytes    version                 epoch:20 | seq:44
//! 8 bytes    shape                   access:20 | value_len:17 | key_len:16 | store:4 | flags:7
//! [6 bytes]  expiry, if EXPIRY       expires_at_ms:42 | digit:6
//! [8 bytes]  extra, if EXTRA         client_flags:32 | tag:8 | expiry_high:16 | 0:8
//! key, value, a byte of padding where their length is odd
//! ```
//!
//! The diagram shows the highest bits on the left; words are little-endian. The access field
//! belongs to the eviction policy. The ROUND flag and `digit` form the timing wheel's mark. LOADED
//! means that the expiry time was loaded from disk (`change/loaded.rs`).
//!
//! The value of a LARGE record is the number of an out-of-line value. The value of a COMPRESSED
//! record begins with its prefix (`compression/codec.rs`). If a record is both, its value is the
//! prefix, length and number of the compressed value. A dead record stores a free-list link
//! (`free_records.rs`) in place of version and access.
//!
//! A record's length depends only on its shape word and never changes, so a segment can be scanned
//! sequentially, even across dead records.

use core::num::NonZeroU64;

use crate::change::Version;
use crate::compression::{PREFIX_LEN, Prefix};
use crate::limits::{DATABASES_MAX, DEADLINE_MS_MAX};

const HEAD_LEN: usize = 16;
const DEADLINE_LEN: usize = 6;
const EXTRA_LEN: usize = 8;
/// Offset of the tag in the extra word.
const TAG_OFFSET: usize = 3;
/// The most bytes that a record takes in addition to key and value.
pub(crate) const BESIDE_LEN_MAX: usize = HEAD_LEN + DEADLINE_LEN + EXTRA_LEN + RECORD_ALIGN;
/// Alignment of records, and the unit of addresses.
pub(crate) const RECORD_ALIGN: usize = 2;

const DEADLINE: u64 = 1;
const EXTRA: u64 = 2;
const LARGE: u64 = 4;
const DEAD: u64 = 8;
const PACKED: u64 = 16;
const ROUND: u64 = 32;
const LOADED: u64 = 64;
/// Shift of ROUND and LOADED, which are the highest bits of `ScheduledExpiry::mark`.
const MARK_FLAGS_SHIFT: u32 = 5;
const STORE_SHIFT: u32 = 7;
const KEY_LEN_SHIFT: u32 = 11;
const VALUE_LEN_SHIFT: u32 = 27;
const ACCESS_SHIFT: u32 = 44;
/// The bits of a shape that determine the record's length.
const FORM: u64 = DEADLINE | EXTRA | ((1 << ACCESS_SHIFT) - (1 << KEY_LEN_SHIFT));
pub(crate) const ACCESS_BITS: u32 = 20;
/// Bits of the timing wheel's mark: six stored with the expiry time, and the ROUND flag.
pub(crate) const MARK_BITS: u32 = 7;
const DIGIT_BITS: u32 = 6;
/// The bit of `ScheduledExpiry::mark` that does not belong to the wheel.
const LOADED_MARK: u8 = 1 << MARK_BITS;
/// Bits of an expiry time that are stored next to the digit. Higher bits are in the extra word.
const DEADLINE_LOW_BITS: u32 = 42;

pub(crate) const LARGE_NUMBER_LEN: usize = 4;
/// Length of a record's reference to a compressed large value: prefix, length and number.
pub(crate) const PACKED_PLACE_LEN: usize = PREFIX_LEN + 4 + LARGE_NUMBER_LEN;
/// The longest value that can be stored inside a record.
pub(crate) const INLINE_LEN_MAX: usize = (1 << 17) - 1;

const _: () = assert!(DATABASES_MAX <= 1 << 4 && ACCESS_SHIFT + ACCESS_BITS == 64);
const _: () = assert!(DEADLINE_MS_MAX >> DEADLINE_LOW_BITS < 1 << 16);

/// Properties of an item other than key, value and version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Meta {
    pub(crate) deadline_ms: Option<NonZeroU64>,
    pub(crate) client_flags: u32,
    pub(crate) tag: u8,
}

/// The second word of a record. It determines the record's length and contains the access field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shape(u64);

impl Shape {
    /// The shape of a record with a plain value. Its access field is zero.
    #[inline]
    pub(crate) fn new(store: u8, (key_len, value_len): (usize, usize), meta: &Meta) -> Self {
        assert!(key_len < 1 << 16 && value_len <= INLINE_LEN_MAX);
        let lens = ((key_len as u64) << KEY_LEN_SHIFT) | ((value_len as u64) << VALUE_LEN_SHIFT);
        let extra = if meta.client_flags | u32::from(meta.tag) != 0 { EXTRA } else { 0 };
        Self(lens | (u64::from(store) << STORE_SHIFT) | extra).with_deadline(meta.deadline_ms)
    }

    #[inline]
    pub(crate) fn access(self) -> u32 {
        (self.0 >> ACCESS_SHIFT) as u32
    }

    #[inline]
    pub(crate) fn store(self) -> u8 {
        (self.0 >> STORE_SHIFT) as u8 & 0xf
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
    pub(crate) fn is_dated(self) -> bool {
        self.0 & DEADLINE != 0
    }

    #[inline]
    fn has_extra(self) -> bool {
        self.0 & EXTRA != 0
    }

    #[inline]
    pub(crate) fn is_large(self) -> bool {
        self.0 & LARGE != 0
    }

    #[inline]
    pub(crate) fn is_packed(self) -> bool {
        self.0 & PACKED != 0
    }

    /// Whether the value is inline and uncompressed. Then nothing else must be updated when the
    /// record is removed or overwritten.
    #[inline]
    pub(crate) fn is_plain(self) -> bool {
        self.0 & (LARGE | PACKED) == 0
    }

    #[inline]
    pub(crate) fn is_dead(self) -> bool {
        self.0 & DEAD != 0
    }

    #[inline]
    fn extra_offset(self) -> usize {
        HEAD_LEN + (self.0 & DEADLINE) as usize * DEADLINE_LEN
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
    pub(crate) fn is_as_long_as(self, other: Self) -> bool {
        (self.0 ^ other.0) & FORM == 0 || self.len() == other.len()
    }

    /// This shape with an access field, which must have been zero.
    #[inline]
    pub(crate) fn with_access(self, access: u32) -> Self {
        debug_assert_eq!(self.access(), 0);
        Self(self.0 | (u64::from(access) << ACCESS_SHIFT))
    }

    /// This shape for a value that is large, compressed, or both.
    #[inline]
    pub(crate) fn with_value(self, large: bool, packed: bool) -> Self {
        Self(self.0 | (u64::from(large) * LARGE) | (u64::from(packed) * PACKED))
    }

    /// This shape with the flags of a mark.
    #[inline]
    fn with_mark(self, watched: Option<Watched>) -> Self {
        let flags = u64::from(watched.map_or(0, |it| it.mark >> DIGIT_BITS));
        Self((self.0 & !(ROUND | LOADED)) | (flags << MARK_FLAGS_SHIFT))
    }

    /// The shape needed to store this expiry time: the same one, or a longer one.
    #[inline]
    pub(crate) fn with_deadline(self, deadline_ms: Option<NonZeroU64>) -> Self {
        let dated = if deadline_ms.is_some() { DEADLINE } else { 0 };
        let far = if is_far(deadline_ms) { EXTRA } else { 0 };
        Self(self.0 | dated | far)
    }

    /// The shape needed to store this tag: the same one, or a longer one.
    #[inline]
    pub(crate) fn with_tag(self, tag: u8) -> Self {
        Self(self.0 | if tag == 0 { 0 } else { EXTRA })
    }
}

/// Whether an expiry time needs more bits than there are next to the mark.
#[inline]
fn is_far(deadline_ms: Option<NonZeroU64>) -> bool {
    deadline_ms.is_some_and(|it| it.get() >> DEADLINE_LOW_BITS != 0)
}

/// A record's expiry time, and the mark of the timing wheel entry that tracks it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Watched {
    pub(crate) deadline_ms: NonZeroU64,
    /// `loaded:1 | round:1 | digit:6`; the wheel's own mark excludes the `loaded` bit.
    pub(crate) mark: u8,
}

impl Watched {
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
    pub(crate) fn until(self, deadline_ms: NonZeroU64) -> Self {
        let kept = if deadline_ms == self.deadline_ms { u8::MAX } else { !LOADED_MARK };
        Self { deadline_ms, mark: self.mark & kept }
    }
}

/// A record without its value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Head<'a> {
    pub(crate) version: Version,
    pub(crate) shape: Shape,
    pub(crate) tag: u8,
    pub(crate) watched: Option<Watched>,
    pub(crate) client_flags: u32,
    pub(crate) key: &'a [u8],
}

impl Head<'_> {
    /// Writes the whole record to the start of `bytes`.
    #[inline(always)]
    pub(crate) fn write(&self, bytes: &mut [u8], value: &[u8]) {
        let shape = self.shape;
        debug_assert_eq!((self.key.len(), value.len()), (shape.key_len(), shape.value_len()));
        debug_assert!(shape.is_dated() == self.watched.is_some());
        debug_assert!(shape.has_extra() || self.client_flags | u32::from(self.tag) == 0);
        let own = (self.client_flags, self.tag);
        let content = write_head(bytes, self.version, shape, self.watched, own);
        let (key, rest) = content.split_at_mut(self.key.len());
        key.copy_from_slice(self.key);
        rest[..value.len()].copy_from_slice(value);
    }
}

/// Writes everything before the key. Returns the rest of `bytes`.
#[inline]
fn write_head(
    bytes: &mut [u8],
    version: Version,
    shape: Shape,
    watched: Option<Watched>,
    (client_flags, tag): (u32, u8),
) -> &mut [u8] {
    let (words, mut rest) = bytes.split_first_chunk_mut::<HEAD_LEN>().expect("space was reserved");
    words[..8].copy_from_slice(&version.0.to_le_bytes());
    words[8..].copy_from_slice(&shape.with_mark(watched).0.to_le_bytes());
    let deadline_ms = watched.map_or(0, |it| it.deadline_ms.get());
    if shape.is_dated() {
        let (field, after) = rest.split_first_chunk_mut().expect("space was reserved");
        (*field, rest) = (deadline_field(watched), after);
    }
    if shape.has_extra() {
        let (field, after) = rest.split_first_chunk_mut::<EXTRA_LEN>().expect("space was reserved");
        let high = deadline_ms >> DEADLINE_LOW_BITS;
        let extra = (u64::from(client_flags) << 32) | (u64::from(tag) << 24) | (high << 8);
        (*field, rest) = (extra.to_le_bytes(), after);
    }
    rest
}

/// The lower bits of an expiry time, with the wheel's digit.
#[inline]
fn deadline_field(watched: Option<Watched>) -> [u8; DEADLINE_LEN] {
    let deadline_ms = watched.map_or(0, |it| it.deadline_ms.get());
    let digit = u64::from(watched.map_or(0, |it| it.mark)) & ((1 << DIGIT_BITS) - 1);
    let [field @ .., _, _] = ((deadline_ms << DIGIT_BITS) | digit).to_le_bytes();
    field
}

/// A record, read in place.
///
/// It does not store the key's hash: that saves 8 bytes per item, at the cost of rehashing the key
/// when the item moves.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Record<'a> {
    head: &'a [u8; HEAD_LEN],
    /// The engine's memory, starting with this record.
    bytes: &'a [u8],
}

impl<'a> Record<'a> {
    #[inline]
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self { head: bytes.first_chunk().expect("the record is in bounds"), bytes }
    }

    #[inline]
    fn word<const AT: usize>(self) -> u64 {
        let word = self.head[AT..].first_chunk().expect("the header has two words");
        u64::from_le_bytes(*word)
    }

    /// The link in a dead record, stored in place of version and access.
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
    pub(crate) fn meta(self) -> Meta {
        let extra = self.extra();
        let (client_flags, tag) = ((extra >> 32) as u32, (extra >> 24) as u8);
        Meta { deadline_ms: self.deadline_ms(), client_flags, tag }
    }

    #[inline]
    pub(crate) fn watched(self) -> Option<Watched> {
        let shape = self.shape();
        if !shape.is_dated() {
            return None;
        }
        let mut word = [0; 8];
        word[..DEADLINE_LEN].copy_from_slice(&self.bytes[HEAD_LEN..HEAD_LEN + DEADLINE_LEN]);
        let word = u64::from_le_bytes(word);
        let high = if shape.has_extra() { (self.extra() >> 8) & 0xffff } else { 0 };
        let deadline_ms = NonZeroU64::new((word >> DIGIT_BITS) | (high << DEADLINE_LOW_BITS))?;
        let flags = ((shape.0 & (ROUND | LOADED)) >> MARK_FLAGS_SHIFT) as u8;
        let digit = word as u8 & ((1 << DIGIT_BITS) - 1);
        Some(Watched { deadline_ms, mark: (flags << DIGIT_BITS) | digit })
    }

    #[inline]
    pub(crate) fn deadline_ms(self) -> Option<NonZeroU64> {
        self.watched().map(|it| it.deadline_ms)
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

    #[inline]
    pub(crate) fn large_number(self) -> Option<u32> {
        let place = self.shape().is_large().then(|| self.value())?;
        Some(u32::from_le_bytes(*place.last_chunk().expect("a large record stores a number")))
    }

    /// Uncompressed and stored length of a compressed record's value.
    pub(crate) fn packed_lens(self) -> (usize, usize) {
        debug_assert!(self.shape().is_packed());
        let (value, raw_len) = (self.value(), Prefix::read(self.value()).raw_len());
        if !self.shape().is_large() {
            return (raw_len, value.len());
        }
        let len = value[PREFIX_LEN..].first_chunk().expect("a compressed large value has a length");
        (raw_len, u32::from_le_bytes(*len) as usize)
    }

    #[inline]
    pub(crate) fn is_expired(self, now_ms: u64) -> bool {
        self.deadline_ms().is_some_and(|deadline_ms| deadline_ms.get() <= now_ms)
    }
}

/// Copies the record at `from` to `to` and sets its expiry time and tag. The record at `to` must be
/// long enough.
pub(crate) fn copy_changed(
    bytes: &mut [u8],
    (from, to): (usize, usize),
    version: Version,
    watched: Option<Watched>,
    tag: u8,
) {
    let record = Record::new(&bytes[from..]);
    let (old, client_flags) = (record.shape(), record.meta().client_flags);
    let new = old.with_deadline(watched.map(|it| it.deadline_ms)).with_tag(tag);
    let content = from + old.key_offset()..from + old.value_offset() + old.value_len();
    bytes.copy_within(content, to + new.key_offset());
    write_head(&mut bytes[to..], version, new, watched, (client_flags, tag));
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
        self.bytes[8..HEAD_LEN].copy_from_slice(&shape.to_le_bytes());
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

    /// Sets the number of the record's large value.
    pub(crate) fn set_large_number(&mut self, number: u32) {
        let shape = self.shape();
        assert!(shape.is_large());
        let end = shape.value_offset() + shape.value_len();
        self.bytes[end - LARGE_NUMBER_LEN..end].copy_from_slice(&number.to_le_bytes());
    }

    pub(super) fn set_dead(&mut self) {
        self.set_shape(self.shape().0 | DEAD);
    }

    /// Stores a link in a dead record, in place of version and access.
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
    pub(crate) fn set_deadline(&mut self, version: Version, watched: Option<Watched>) {
        let shape = self.shape();
        let high = watched.map_or(0, |it| it.deadline_ms.get()) >> DEADLINE_LOW_BITS;
        self.bytes[..8].copy_from_slice(&version.0.to_le_bytes());
        assert!(shape.is_dated() || watched.is_none(), "space was reserved");
        assert!(shape.has_extra() || high == 0, "space was reserved");
        if !shape.is_dated() {
            return;
        }
        self.set_shape(shape.with_mark(watched).0);
        self.bytes[HEAD_LEN..HEAD_LEN + DEADLINE_LEN].copy_from_slice(&deadline_field(watched));
        if shape.has_extra() {
            let high_at = shape.extra_offset() + 1;
            self.bytes[high_at..high_at + 2].copy_from_slice(&(high as u16).to_le_bytes());
        }
    }

    /// Sets the wheel's mark. The record must have an expiry time.
    pub(crate) fn set_mark(&mut self, mark: u8) {
        let record = Record::new(self.bytes);
        let (version, watched) = (record.version(), record.watched());
        let marked = |it: Watched| Watched { mark: mark | (it.mark & LOADED_MARK), ..it };
        self.set_deadline(version, watched.map(marked));
    }

    /// Flags the item's expiry time, if it has one, as loaded from disk.
    pub(crate) fn set_loaded(&mut self) {
        let shape = self.shape();
        if shape.is_dated() {
            self.set_shape(shape.0 | LOADED);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(key_len: usize, value_len: usize, deadline: u64, client_flags: u32, tag: u8) {
        let (key, value) = (vec![b'k'; key_len], vec![b'v'; value_len]);
        let watched =
            NonZeroU64::new(deadline).map(|deadline_ms| Watched { deadline_ms, mark: 0xea });
        let (version, access, large) = (Version(u64::MAX), (1 << 20) - 1, value_len == 4);
        let packed = value_len > 4;
        let (store, deadline_ms) = (15, watched.map(|it| it.deadline_ms));
        let meta = Meta { deadline_ms, client_flags, tag };
        let shape = Shape::new(store, (key_len, value_len), &meta).with_access(access);
        let shape = shape.with_value(large, packed);
        let head = Head { version, shape, tag, watched, client_flags, key: &key };
        let len = shape.len();
        let mut bytes = vec![0xee; len];
        head.write(&mut bytes, &value);
        let same = |record: Record<'_>, watched: Option<Watched>| {
            assert_eq!((record.version(), record.shape().access()), (version, access));
            assert_eq!((record.shape().store(), record.watched()), (store, watched));
            let deadline_ms = watched.map(|it| it.deadline_ms);
            assert_eq!(record.meta(), Meta { deadline_ms, client_flags, tag });
            assert_eq!((record.key(), record.value()), (&key[..], &value[..]));
            assert_eq!((record.shape().is_large(), record.shape().is_packed()), (large, packed));
            assert_eq!(record.shape().is_plain(), !large && !packed);
        };
        same(Record::new(&bytes), watched);
        for deadline in [1, (1 << 42) - 1, 1 << 42, DEADLINE_MS_MAX] {
            let later =
                NonZeroU64::new(deadline).map(|deadline_ms| Watched { deadline_ms, mark: 63 });
            let longer = Record::new(&bytes).shape().with_deadline(later.map(|it| it.deadline_ms));
            let mut both = bytes.clone();
            both.resize(len + longer.len(), 0xee);
            copy_changed(&mut both, (0, len), version, later, tag);
            same(Record::new(&both[len..]), later);
            RecordMut { bytes: &mut both[len..] }.set_deadline(version, None);
            same(Record::new(&both[len..]), None);
            assert_eq!(Record::new(&both[len..]).shape().len(), longer.len());
        }
        let tagged = Record::new(&bytes).shape().with_tag(7);
        let mut both = bytes.clone();
        both.resize(len + tagged.len(), 0xee);
        copy_changed(&mut both, (0, len), version, watched, 7);
        assert_eq!(Record::new(&both[len..]).meta().tag, 7);
        RecordMut { bytes: &mut both[len..] }.set_tag(tag);
        same(Record::new(&both[len..]), watched);
        RecordMut { bytes: &mut bytes }.set_access(3);
        RecordMut { bytes: &mut bytes }.set_dead();
        let record = Record::new(&bytes);
        assert!(record.shape().is_dead() && record.shape().len() == len);
        assert_eq!((record.shape().access(), record.key().len()), (3, key_len));
    }

    fn meta(deadline: u64, tag: u8) -> Meta {
        Meta { deadline_ms: NonZeroU64::new(deadline), client_flags: 0, tag }
    }

    #[test]
    fn every_field_round_trips_at_every_boundary() {
        for key_len in [0, 1, 7, 8, 9, 250, 65_535] {
            for value_len in [0, 1, 4, 7, 8, 9, 4096, INLINE_LEN_MAX] {
                for deadline in [0, 1, (1 << 42) - 1, 1 << 42, DEADLINE_MS_MAX] {
                    for (client_flags, tag) in [(0, 0), (1, 0), (u32::MAX, 255), (0, 1)] {
                        check(key_len, value_len, deadline, client_flags, tag);
                    }
                }
            }
        }
    }

    #[test]
    fn record_overhead_is_16_bytes_or_22_with_a_ttl() {
        let of = |deadline, tag| Shape::new(0, (24, 32), &meta(deadline, tag)).len() - 24 - 32;
        assert_eq!((of(0, 0), of(1_800_000_000_000, 0)), (16, 22));
        assert_eq!((of(0, 1), of(1_800_000_000_000, 1), of(1 << 42, 0)), (24, 30, 30));
        assert_eq!(Shape::new(0, (23, 32), &meta(0, 0)).len(), 16 + 23 + 32 + 1);
    }

    #[test]
    fn has_same_len_agrees_with_len() {
        let shapes = [30, 31, 32, 36, 37, 38, 40, 44].into_iter().flat_map(|value_len| {
            [(0, 0), (0, 1), (9, 0), (9, 1), (1 << 42, 0)]
                .map(|(deadline, tag)| Shape::new(3, (5, value_len), &meta(deadline, tag)))
        });
        let shapes: Vec<Shape> = shapes.collect();
        for one in &shapes {
            for other in shapes.iter().map(|it| it.with_access(7).with_value(false, true)) {
                assert_eq!(one.is_as_long_as(other), one.len() == other.len());
            }
        }
    }

    #[test]
    #[should_panic(expected = "value_len <= INLINE_LEN_MAX")]
    fn an_oversized_inline_value_panics() {
        check(1, INLINE_LEN_MAX + 1, 0, 0, 0);
    }
}
