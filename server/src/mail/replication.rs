//! Payloads of the replication messages between the replicas of a group.

use std::borrow::Cow;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use velodrome_collections::Kind;
use velodrome_engine::{Change as EngineChange, Effect, LongValue, ValueRef};
use velodrome_ids::LogId;
use velodrome_ring::replication::{Message, Weight};

use crate::limits::SLICED_VALUE_BYTES;

/// Prefix of a compound change. No encoded effect starts with these bytes.
const COMPOUND: [u8; 4] = (1u32 << 23).to_le_bytes();
/// Prefix of a write whose value was sent ahead in slices. The transfer number follows, then the
/// effect with the value's form in place of the value.
const SLICED: [u8; 4] = (1u32 << 23 | 1).to_le_bytes();

/// Prefix of a commit record (`cluster/ledger.rs`). The length of its header follows, then the
/// header, then a compound change.
const RECORD: [u8; 4] = (1u32 << 23 | 2).to_le_bytes();

/// A write can be within a record within a compound change.
const NESTING_MAX: usize = 2;

/// One entry of a group's replication stream. Clones share the payload, so lagging replicas need no
/// duplicates.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// One encoded effect, or several that are applied atomically: [`COMPOUND`], then the length
    /// and bytes of each.
    Bytes(Arc<[u8]>),
    Large(Arc<Large>),
}

/// A change that references its large values. It has the same encoding as if it contained them.
#[derive(Clone, Debug)]
pub(crate) enum Large {
    /// `head` is the encoded effect up to its value.
    Write { head: Box<[u8]>, value: LongValue },
    /// A compound change, or the commit record with this header.
    Parts { header: Option<Box<[u8]>>, parts: Vec<Change> },
}

/// A part of a change's encoding.
pub(crate) enum Piece<'a> {
    Bytes(&'a [u8]),
    /// Its flat form.
    Value(&'a LongValue),
}

/// One effect or commit record within a change.
#[derive(Clone, Copy)]
pub(crate) enum Part<'a> {
    Encoded(&'a [u8]),
    Whole(&'a Change),
}

/// Where a [`Part`] is in its change: a range of its bytes, or else an index.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PartAt {
    start: u32,
    len: u32,
}

impl<'a> Part<'a> {
    #[inline]
    pub(crate) fn effect(self) -> Option<Effect<'a>> {
        match self {
            Self::Encoded(bytes) => Effect::decode(bytes),
            Self::Whole(change) => change.effect(),
        }
    }

    pub(crate) fn to_change(self) -> Change {
        match self {
            Self::Encoded(bytes) => Change::Bytes(bytes.into()),
            Self::Whole(change) => change.clone(),
        }
    }
}

impl Change {
    /// Encodes an effect for the replication stream. A large value is referenced instead.
    pub(crate) fn of(effect: &Effect<'_>, scratch: &mut Vec<u8>) -> Self {
        scratch.clear();
        if let Some(value) = effect.long_value(SLICED_VALUE_BYTES) {
            effect.with_value(ValueRef::Inline(b"")).encode(scratch);
            return Self::Large(Arc::new(Large::Write { head: scratch[..].into(), value }));
        }
        effect.encode(scratch);
        Self::Bytes(scratch[..].into())
    }

    /// Combines changes into one that replicas apply atomically. None of them may be compound
    /// itself.
    pub(crate) fn compound<'a>(changes: impl Iterator<Item = &'a Change> + Clone) -> Self {
        Self::join(None, changes)
    }

    /// The compound change whose parts [`Change::append_as_part`] has written.
    pub(crate) fn of_parts(parts: &[u8]) -> Self {
        Self::Bytes([&COMPOUND, parts].concat().into())
    }

    /// Appends the [`Change::part_len`] bytes that it takes within a compound change.
    pub(crate) fn append_as_part(&self, out: &mut Vec<u8>) {
        visit_part(self, &mut |piece| piece.append_to(out));
    }

    #[inline]
    pub(crate) fn part_len(&self) -> usize {
        size_of::<u32>() + self.encoded_len()
    }

    /// A commit record. Its `changes` are only stored, so it has no effects.
    pub(crate) fn record<'a>(
        header: &[u8],
        changes: impl Iterator<Item = &'a Change> + Clone,
    ) -> Self {
        Self::join(Some(header), changes)
    }

    fn join<'a>(header: Option<&[u8]>, parts: impl Iterator<Item = &'a Change> + Clone) -> Self {
        if parts.clone().any(|part| part.large().is_some()) {
            let header = header.map(Box::from);
            let parts = parts.cloned().collect();
            return Self::Large(Arc::new(Large::Parts { header, parts }));
        }
        let mut bytes = Vec::with_capacity(joined_len(header, parts.clone()));
        visit_parts(header, parts, &mut |piece| piece.append_to(&mut bytes));
        Self::Bytes(bytes.into())
    }

    #[inline]
    fn large(&self) -> Option<&Large> {
        if let Self::Large(large) = self { Some(large) } else { None }
    }

    /// The commit records that it is or contains.
    #[inline]
    pub(crate) fn records(&self) -> impl Iterator<Item = Self> {
        let encoded = self.encoded_parts().filter(|part| part.starts_with(&RECORD));
        let large = self.large_parts().iter().filter(|part| part.record_header().is_some());
        encoded.map(|part| Self::Bytes(part.into())).chain(large.cloned())
    }

    /// The header of a commit record; `None` for other changes.
    pub(crate) fn record_header(&self) -> Option<&[u8]> {
        match (self, self.large()) {
            (Self::Bytes(bytes), _) => Some(split_record(bytes)?.0),
            (_, Some(Large::Parts { header, .. })) => header.as_deref(),
            _ => None,
        }
    }

    /// The effects that a commit record stores.
    pub(crate) fn recorded_effects(&self) -> impl Iterator<Item = Effect<'_>> {
        let (encoded, large) = match (self, self.large()) {
            (Self::Bytes(bytes), _) => (split_record(bytes).unwrap_or_default().1, &[][..]),
            (_, Some(Large::Parts { parts, .. })) => (&[][..], &parts[..]),
            _ => Default::default(),
        };
        parts_of(encoded).filter_map(Effect::decode).chain(large.iter().filter_map(Self::effect))
    }

    /// Passes its encoding to `visit`, in order.
    pub(crate) fn visit(&self, visit: &mut impl FnMut(Piece<'_>)) {
        match self {
            Self::Bytes(bytes) => visit(Piece::Bytes(bytes)),
            Self::Large(large) => match &**large {
                Large::Write { head, value } => {
                    visit(Piece::Bytes(head));
                    visit(Piece::Value(value));
                }
                Large::Parts { header, parts } => {
                    visit_parts(header.as_deref(), parts.iter(), visit)
                }
            },
        }
    }

    /// The length of its encoding.
    #[inline]
    pub(crate) fn encoded_len(&self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len(),
            Self::Large(large) => large.encoded_len(),
        }
    }

    /// The bytes that [`Change::compound`] copies of it.
    pub(crate) fn copied_len(&self) -> usize {
        if let Self::Bytes(bytes) = self { bytes.len() } else { 0 }
    }

    pub(crate) fn as_bytes(&self) -> Cow<'_, [u8]> {
        if let Self::Bytes(bytes) = self {
            return Cow::Borrowed(bytes);
        }
        let mut bytes = Vec::with_capacity(self.encoded_len());
        self.visit(&mut |piece| piece.append_to(&mut bytes));
        Cow::Owned(bytes)
    }

    /// The decoded effects. Malformed ones are skipped.
    pub(crate) fn effects(&self) -> impl Iterator<Item = Effect<'_>> {
        let large = self.large_parts().iter().filter_map(Self::effect);
        self.encoded_parts().filter_map(Effect::decode).chain(large)
    }

    #[inline]
    pub(crate) fn parts(&self) -> impl Iterator<Item = Part<'_>> {
        let encoded = self.encoded_parts().filter(|it| !it.is_empty()).map(Part::Encoded);
        encoded.chain(self.large_parts().iter().map(Part::Whole))
    }

    /// The same, each with its place.
    pub(crate) fn located_parts(&self) -> impl Iterator<Item = (PartAt, Part<'_>)> {
        let base = if let Self::Bytes(bytes) = self { bytes.as_ptr().addr() } else { 0 };
        (0..).zip(self.parts()).map(move |(index, part)| match part {
            Part::Encoded(it) => {
                (PartAt { start: (it.as_ptr().addr() - base) as u32, len: it.len() as u32 }, part)
            }
            Part::Whole(_) => (PartAt { start: index, len: 0 }, part),
        })
    }

    /// The part at a place that [`Change::located_parts`] has given.
    pub(crate) fn part(&self, PartAt { start, len }: PartAt) -> Part<'_> {
        match self {
            Self::Bytes(bytes) => Part::Encoded(&bytes[start as usize..][..len as usize]),
            _ => Part::Whole(&self.large_parts()[start as usize]),
        }
    }

    /// The effect, if it is a single one.
    fn effect(&self) -> Option<Effect<'_>> {
        match (self, self.large()) {
            (Self::Bytes(bytes), _) => Effect::decode(bytes),
            (_, Some(Large::Write { head, value })) => {
                Some(Effect::decode(head)?.with_value(value.as_value()))
            }
            _ => None,
        }
    }

    /// Whether it may add much more to the data than its own length.
    #[inline]
    pub(crate) fn may_amplify(&self) -> bool {
        self.large().is_some() || self.encoded_parts().any(Effect::may_amplify)
    }

    /// The changes that it consists of, if it is not large.
    #[inline]
    fn encoded_parts(&self) -> impl Iterator<Item = &[u8]> {
        parts_of(if let Self::Bytes(bytes) = self { bytes } else { b"" })
    }

    /// The changes that it consists of, if it is large.
    #[inline]
    fn large_parts(&self) -> &[Change] {
        match self.large() {
            None => &[],
            Some(Large::Parts { header: None, parts }) => parts,
            Some(_) => std::slice::from_ref(self),
        }
    }

    /// Translates expiry times to the clock of a node that is `offset_ms` ahead.
    pub(crate) fn shift_expiry(&mut self, offset_ms: i64) {
        let bytes = match self {
            Self::Bytes(bytes) => Arc::make_mut(bytes),
            Self::Large(large) => match Arc::make_mut(large) {
                Large::Write { head, .. } => head,
                Large::Parts { parts, .. } => {
                    return parts.iter_mut().for_each(|part| part.shift_expiry(offset_ms));
                }
            },
        };
        shift_encoded(bytes, offset_ms, NESTING_MAX);
    }

    /// Replaces each large value by the transfer number that `send` returns for it. `send` also gets
    /// the write, and whether that is in a commit record.
    pub(crate) fn detach(&mut self, send: &mut dyn FnMut(&Effect<'_>, &LongValue, bool) -> u64) {
        *self = match self.large() {
            None => return,
            Some(Large::Write { head, value }) => {
                let number = send(&self.effect().expect("it was validated"), value, false);
                let bytes = [&SLICED[..], &number.to_le_bytes(), head, &[value.form()]].concat();
                Self::Bytes(bytes.into())
            }
            Some(Large::Parts { header, parts }) => {
                let mut parts = parts.clone();
                for part in &mut parts {
                    part.detach(&mut |write, value, is_recorded| {
                        send(write, value, is_recorded || header.is_some())
                    });
                }
                Self::join(header.as_deref(), parts.iter())
            }
        };
    }

    /// Reverses [`Change::detach`], in the same order. `find` gets the transfer number, the write
    /// without its value, and the value's form. Returns false if a value is missing.
    #[inline]
    pub(crate) fn attach(&mut self, find: &mut FindValue<'_>) -> bool {
        self.attach_within(NESTING_MAX, find)
    }

    fn attach_within(&mut self, depth: usize, find: &mut FindValue<'_>) -> bool {
        if let Self::Bytes(bytes) = self {
            if !is_detached(bytes, depth) {
                return true;
            }
            let Some(large) = Large::parse(bytes, find) else { return false };
            *self = Self::Large(Arc::new(large));
        }
        let Self::Large(large) = self else { return true };
        let Large::Parts { parts, .. } = Arc::make_mut(large) else { return true };
        let attached = parts.iter_mut().map(|it| it.attach_within(depth.saturating_sub(1), find));
        attached.filter(|is_complete| !is_complete).count() == 0
    }
}

/// See [`Change::attach`].
pub(crate) type FindValue<'a> = dyn FnMut(u64, &Effect<'_>, u8) -> Option<LongValue> + 'a;

impl Large {
    /// Splits a change that lacks values into its parts, or gives a single write its value.
    fn parse(bytes: &[u8], find: &mut FindValue<'_>) -> Option<Self> {
        let Some(sliced) = bytes.strip_prefix(&SLICED) else {
            let record = split_record(bytes);
            let parts = parts_of(record.map_or(bytes, |(_, body)| body));
            let parts = parts.map(|part| Change::Bytes(part.into())).collect();
            return Some(Self::Parts { header: record.map(|(header, _)| header.into()), parts });
        };
        let (number, rest) = sliced.split_first_chunk()?;
        let (form, head) = rest.split_last()?;
        let write = Effect::decode(head)?;
        let EngineChange::Written { value: ValueRef::Inline([]), tag, .. } = write.change else {
            return None;
        };
        let value = find(u64::from_le_bytes(*number), &write, *form)?;
        (value.kind() == Kind::of(tag)).then(|| Self::Write { head: head.into(), value })
    }

    fn encoded_len(&self) -> usize {
        match self {
            Self::Write { head, value } => head.len() + value.flat_len(),
            Self::Parts { header, parts } => joined_len(header.as_deref(), parts.iter()),
        }
    }
}

impl Piece<'_> {
    #[inline]
    fn append_to(&self, out: &mut Vec<u8>) {
        match self {
            Self::Bytes(bytes) => out.extend_from_slice(bytes),
            Self::Value(value) => value.as_value().append_to(out),
        }
    }
}

/// Encodes a compound change, or the commit record with this header.
fn visit_parts<'a>(
    header: Option<&[u8]>,
    parts: impl Iterator<Item = &'a Change>,
    visit: &mut impl FnMut(Piece<'_>),
) {
    if let Some(header) = header {
        let len = (header.len() as u32).to_le_bytes();
        [&RECORD[..], &len, header].into_iter().for_each(|bytes| visit(Piece::Bytes(bytes)));
    }
    visit(Piece::Bytes(&COMPOUND));
    parts.for_each(|part| visit_part(part, visit));
}

#[inline]
fn visit_part(part: &Change, visit: &mut impl FnMut(Piece<'_>)) {
    visit(Piece::Bytes(&(part.encoded_len() as u32).to_le_bytes()));
    part.visit(visit);
}

/// The length of what [`visit_parts`] encodes.
fn joined_len<'a>(header: Option<&[u8]>, parts: impl Iterator<Item = &'a Change>) -> usize {
    let header_len = header.map_or(0, |it| RECORD.len() + 4 + it.len());
    header_len + COMPOUND.len() + parts.map(Change::part_len).sum::<usize>()
}

/// The header and the compound change of an encoded commit record.
fn split_record(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = bytes.strip_prefix(&RECORD)?.split_first_chunk::<4>()?;
    rest.split_at_checked(u32::from_le_bytes(*len) as usize)
}

/// The parts of an encoded compound change, or any other change itself.
#[inline]
fn parts_of(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let compound_body = bytes.strip_prefix(&COMPOUND[..]);
    let single = compound_body.is_none().then_some(bytes);
    let mut rest = compound_body.unwrap_or_default();
    let several = std::iter::from_fn(move || {
        let (len, more) = rest.split_first_chunk::<4>()?;
        let (effect, more) = more.split_at_checked(u32::from_le_bytes(*len) as usize)?;
        rest = more;
        Some(effect)
    });
    single.into_iter().chain(several)
}

/// Translates the expiry times of an encoded change, at most `depth` levels down.
fn shift_encoded(bytes: &mut [u8], offset_ms: i64, depth: usize) {
    let header_len = split_record(bytes).map_or(0, |(_, body)| bytes.len() - body.len());
    let bytes = &mut bytes[header_len..];
    if bytes.starts_with(&SLICED) {
        let effect = bytes.get_mut(SLICED_HEADER_LEN..).unwrap_or_default();
        return Effect::shift_encoded(effect, offset_ms);
    }
    if !bytes.starts_with(&COMPOUND) {
        return Effect::shift_encoded(bytes, offset_ms);
    }
    let mut rest = &mut bytes[COMPOUND.len()..];
    while depth > 0
        && let Some((len, more)) = rest.split_first_chunk_mut::<4>()
        && let Some((part, more)) = more.split_at_mut_checked(u32::from_le_bytes(*len) as usize)
    {
        shift_encoded(part, offset_ms, depth - 1);
        rest = more;
    }
}

/// Whether an encoded change lacks a value, at most `depth` levels down.
fn is_detached(bytes: &[u8], depth: usize) -> bool {
    let body = split_record(bytes).map_or(bytes, |(_, body)| body);
    bytes.starts_with(&SLICED)
        || depth > 0
            && body.starts_with(&COMPOUND)
            && parts_of(body).any(|part| is_detached(part, depth - 1))
}

/// Length of the prefix and transfer number of a sliced write.
const SLICED_HEADER_LEN: usize = SLICED.len() + 8;

/// Values that were not detached are encoded in place.
impl Serialize for Change {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(&self.as_bytes())
    }
}

impl<'de> Deserialize<'de> for Change {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        velodrome_commands::shared::deserialize(from).map(Self::Bytes)
    }
}

impl Weight for Change {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.encoded_len()
    }
}

/// A part of a large value. The message that has the value follows the last slice.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Slice {
    /// Transfer number, shared by all slices of the value.
    pub(crate) number: u64,
    /// Type tag of a collection; 0 for a string.
    pub(crate) tag: u8,
    pub(crate) in_index: bool,
    #[serde(with = "velodrome_commands::shared")]
    pub(crate) rows: Arc<[u8]>,
}

/// A replication message and the group that it belongs to.
pub(crate) type GroupMessage = (LogId, Message<Change>);

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use velodrome_collections::{Collection, Row, flat};
    use velodrome_engine::{Change as What, LargeValue, Version};
    use velodrome_ids::Slot;

    use super::*;

    #[test]
    fn compound_change_yields_its_effects_in_order() {
        let written = |key, expires_at_ms: u64| Effect {
            slot: Slot::new(1),
            db: 0,
            version: Version(7),
            change: What::Written {
                key,
                value: ValueRef::Inline(b"v"),
                expires_at_ms: NonZeroU64::new(expires_at_ms),
                client_flags: 0,
                tag: 0,
            },
        };
        let changes =
            [written(b"a", 0), written(b"b", 500)].map(|it| Change::of(&it, &mut Vec::new()));
        let mut joined = Change::compound(changes.iter());
        let bytes = joined.as_bytes().into_owned();
        assert!(bytes.starts_with(b"\0\0\x80\0\x10\0\0\0\x01\0\0\0"), "the wire format changed");
        joined.shift_expiry(20);
        assert_eq!(joined.effects().collect::<Vec<_>>(), [written(b"a", 0), written(b"b", 520)]);
        assert_eq!(changes[0].effects().collect::<Vec<_>>(), [written(b"a", 0)]);
        let mut nested = Change::compound([Change::record(b"header", changes.iter())].iter());
        nested.shift_expiry(20);
        assert!(nested.records().next().unwrap().recorded_effects().eq(joined.effects()));
        let truncated = Change::Bytes(bytes[..bytes.len() - 1].into());
        assert_eq!(truncated.effects().count(), 1);
    }

    #[test]
    fn large_values_are_detached_and_attached_at_any_depth() {
        let rows: Vec<u8> = (0..SLICED_VALUE_BYTES as u32).flat_map(u32::to_le_bytes).collect();
        let flat = flat(Kind::List, rows.chunks(4).map(Row::named));
        let collection = Arc::new(Collection::read(Kind::List, 1, &flat));
        let string = Arc::new(LargeValue::of(&rows).unwrap());
        let write = |value, tag| {
            let expires_at_ms = NonZeroU64::new(500);
            let change = What::Written { key: b"l", value, expires_at_ms, client_flags: 0, tag };
            Change::of(
                &Effect { slot: Slot::new(1), db: 0, version: Version(7), change },
                &mut Vec::new(),
            )
        };
        let list = write(ValueRef::Collection(&collection), Kind::List.tag());
        let parts =
            [list.clone(), write(ValueRef::Inline(b"v"), 0), write(ValueRef::Large(&string), 0)];
        let record = Change::record(b"header", parts.iter());
        let nested = Change::compound([&record, &list].into_iter());
        assert_eq!((nested.records().count(), nested.effects().count()), (1, 1));

        let mut sliced = list.clone();
        sliced.detach(&mut |_, _, _| 9);
        let prefix = b"\x01\0\x80\0\x09\0\0\0\0\0\0\0\x01\0\x20\x04\x07";
        assert!(sliced.as_bytes().starts_with(prefix), "the wire format changed");

        for (mut change, expected_flags) in [
            (list, &[false][..]),
            (Change::compound(parts.iter()), &[false, false]),
            (record, &[true, true]),
            (nested, &[true, true, false]),
        ] {
            let whole = Change::Bytes(change.as_bytes().into());
            assert_eq!(change.encoded_len(), whole.encoded_len());
            let mut values = Vec::new();
            let mut flags = Vec::new();
            change.detach(&mut |_, value, is_recorded| {
                values.push(value.clone());
                flags.push(is_recorded);
                values.len() as u64 - 1
            });
            assert!(flags == expected_flags && change.encoded_len() < 200);
            assert!(!change.attach(&mut |_, _, _| None), "its values are missing");
            assert!(change.attach(&mut |number, _, _| values.get(number as usize).cloned()));
            assert!(change.as_bytes() == whole.as_bytes());
            change.shift_expiry(20);
            assert!(change.effects().eq(whole.effects().map(|it| it.shifted(20))));
            for (record, whole) in change.records().zip(whole.records()) {
                assert!(
                    record.recorded_effects().eq(whole.recorded_effects().map(|it| it.shifted(20)))
                );
            }
        }
    }
}
