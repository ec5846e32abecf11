//! Payloads of the replication messages between the replicas of a group.

use std::borrow::Cow;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use velodrome_collections::Builder;
use velodrome_engine::{Effect, LongWrite};
use velodrome_ring::replication::{Message, Weight};

use crate::limits::LARGE_COLLECTION_BYTES;

/// Prefix of a compound change. No encoded effect starts with these bytes.
const COMPOUND: [u8; 4] = (1u32 << 23).to_le_bytes();
/// Prefix of a collection write whose slices were sent ahead. The transfer number follows it.
const SLICED: [u8; 4] = (1u32 << 23 | 1).to_le_bytes();

/// Prefix of a commit record (`cluster/ledger.rs`). The length of its header follows, then the
/// header, then a compound change.
const RECORD: [u8; 4] = (1u32 << 23 | 2).to_le_bytes();

/// One entry of a group's replication stream. Clones share the payload, so lagging replicas need no
/// duplicates.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// One encoded effect, or several that are applied atomically: [`COMPOUND`], then the length
    /// and bytes of each.
    Bytes(Arc<[u8]>),
    Large(Arc<LongWrite>),
}

impl Change {
    /// Encodes an effect for the replication stream. A large collection is referenced instead, and
    /// encoded when it is sent.
    pub(crate) fn of(effect: &Effect<'_>, scratch: &mut Vec<u8>) -> Self {
        if let Some(write) = LongWrite::of(effect, LARGE_COLLECTION_BYTES) {
            return Self::Large(Arc::new(write));
        }
        scratch.clear();
        effect.encode(scratch);
        Self::Bytes(scratch[..].into())
    }

    /// Combines changes into one that replicas apply atomically. None of them may be compound
    /// itself.
    pub(crate) fn compound<'a>(changes: impl Iterator<Item = &'a Change>) -> Self {
        let mut bytes = COMPOUND.to_vec();
        for change in changes {
            let change = change.as_bytes();
            bytes.extend_from_slice(&(change.len() as u32).to_le_bytes());
            bytes.extend_from_slice(&change);
        }
        Self::Bytes(bytes.into())
    }

    /// A commit record. Its `changes` are only stored, so it has no effects.
    pub(crate) fn record<'a>(header: &[u8], changes: impl Iterator<Item = &'a Change>) -> Self {
        let (len, changes) = ((header.len() as u32).to_le_bytes(), Self::compound(changes));
        Self::Bytes([&RECORD[..], &len, header, &changes.as_bytes()].concat().into())
    }

    /// The commit records that it is or contains.
    #[inline]
    pub(crate) fn records(&self) -> impl Iterator<Item = Self> {
        self.parts().filter(|part| part.starts_with(&RECORD)).map(|part| Self::Bytes(part.into()))
    }

    /// The header and the encoded changes of a commit record.
    pub(crate) fn split_record(&self) -> Option<(&[u8], &[u8])> {
        let Self::Bytes(bytes) = self else { return None };
        let (len, rest) = bytes.strip_prefix(&RECORD)?.split_first_chunk::<4>()?;
        rest.split_at_checked(u32::from_le_bytes(*len) as usize)
    }

    pub(crate) fn as_bytes(&self) -> Cow<'_, [u8]> {
        match self {
            Self::Bytes(bytes) => Cow::Borrowed(bytes),
            Self::Large(write) => {
                let mut bytes = Vec::new();
                write.effect().encode(&mut bytes);
                Cow::Owned(bytes)
            }
        }
    }

    /// The decoded effects. Malformed ones are skipped.
    pub(crate) fn effects(&self) -> impl Iterator<Item = Effect<'_>> {
        let large = if let Self::Large(write) = self { Some(write.effect()) } else { None };
        large.into_iter().chain(self.parts().filter_map(Effect::decode))
    }

    /// The encoded changes that it consists of.
    #[inline]
    fn parts(&self) -> impl Iterator<Item = &[u8]> {
        let bytes = if let Self::Bytes(bytes) = self { &bytes[..] } else { &b""[..] };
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

    /// Translates expiry times to the clock of a node that is `offset_ms` ahead.
    pub(crate) fn shift_expiry(&mut self, offset_ms: i64) {
        // A change that has just been received is always `Bytes`.
        let Self::Bytes(bytes) = self else { return };
        let bytes = Arc::make_mut(bytes);
        let header_len =
            |bytes: &[u8]| Some(u32::from_le_bytes(*bytes.strip_prefix(&RECORD)?.first_chunk()?));
        let skipped_len = header_len(bytes).map_or(0, |len| RECORD.len() + 4 + len as usize);
        let bytes = bytes.get_mut(skipped_len..).unwrap_or_default();
        if bytes.starts_with(&SLICED) {
            return Effect::shift_encoded(
                bytes.get_mut(SLICED_HEADER_LEN..).unwrap_or_default(),
                offset_ms,
            );
        }
        if !bytes.starts_with(&COMPOUND) {
            return Effect::shift_encoded(bytes, offset_ms);
        }
        let mut rest = &mut bytes[COMPOUND.len()..];
        while let Some((len, more)) = rest.split_first_chunk_mut::<4>()
            && let Some((effect, more)) =
                more.split_at_mut_checked(u32::from_le_bytes(*len) as usize)
        {
            Effect::shift_encoded(effect, offset_ms);
            rest = more;
        }
    }

    /// Replaces a large collection write by its header and the transfer `number`, and returns the
    /// write so that it can be sent in slices. Returns `None` for other changes.
    pub(crate) fn detach_slices(&mut self, number: u64) -> Option<Arc<LongWrite>> {
        let Self::Large(write) = self else { return None };
        let mut bytes = [&SLICED[..], &number.to_le_bytes()].concat();
        write.encode_header(&mut bytes);
        match std::mem::replace(self, Self::Bytes(bytes.into())) {
            Self::Large(write) => Some(write),
            Self::Bytes(_) => None,
        }
    }

    /// Reassembles a sliced collection write. Returns false if its slices are missing.
    pub(crate) fn attach_slices(
        &mut self,
        mut take_slices: impl FnMut(u64) -> Option<Builder>,
    ) -> bool {
        let Self::Bytes(bytes) = self else { return true };
        let Some(rest) = bytes.strip_prefix(&SLICED) else { return true };
        let write = rest.split_first_chunk().and_then(|(number, head)| {
            LongWrite::decode(head, take_slices(u64::from_le_bytes(*number))?)
        });
        write.map(|write| *self = Self::Large(Arc::new(write))).is_some()
    }
}

/// Length of the prefix and transfer number of a sliced collection write.
const SLICED_HEADER_LEN: usize = SLICED.len() + 8;

/// A node without `Features::SLICES` receives a large write fully encoded.
impl Serialize for Change {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(&self.as_bytes())
    }
}

impl<'de> Deserialize<'de> for Change {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        velodrome_data::shared::deserialize(from).map(Self::Bytes)
    }
}

impl Weight for Change {
    fn bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Bytes(bytes) => bytes.len(),
                Self::Large(write) => write.value_len(),
            }
    }
}

/// Some pages of a large collection. The message that writes the collection follows the last slice.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Slice {
    /// Transfer number, shared by all slices of the collection.
    pub(crate) number: u64,
    /// Type tag of the collection.
    pub(crate) tag: u8,
    pub(crate) in_index: bool,
    #[serde(with = "velodrome_data::shared")]
    pub(crate) rows: Arc<[u8]>,
}

/// A replication message and the group that it belongs to.
pub(crate) type GroupMessage = (u16, Message<Change>);

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use velodrome_collections::{Collection, Kind, Row, flat};
    use velodrome_engine::{Change as What, ValueRef, Version};

    use super::*;

    #[test]
    fn compound_change_yields_its_effects_in_order() {
        let written = |key, expires_at_ms: u64| Effect {
            slot: 1,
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
        let truncated = Change::Bytes(bytes[..bytes.len() - 1].into());
        assert_eq!(truncated.effects().count(), 1);
    }

    #[test]
    fn large_collection_survives_slicing_and_reassembly() {
        let rows: Vec<u8> = (0..LARGE_COLLECTION_BYTES as u32).flat_map(u32::to_le_bytes).collect();
        let flat = flat(Kind::List, rows.chunks(4).map(Row::named));
        let collection = Arc::new(Collection::read(Kind::List, 1, &flat));
        let effect = Effect {
            slot: 1,
            db: 0,
            version: Version(7),
            change: What::Written {
                key: b"l",
                value: ValueRef::Collection(&collection),
                expires_at_ms: NonZeroU64::new(500),
                client_flags: 0,
                tag: Kind::List.tag(),
            },
        };
        let mut change = Change::of(&effect, &mut Vec::new());
        let whole = change.as_bytes().into_owned();
        let write = change.detach_slices(9).expect("the collection is large");
        let prefix = b"\x01\0\x80\0\x09\0\0\0\0\0\0\0\x01\0\x20\x04\x07";
        assert!(change.as_bytes().starts_with(prefix), "the wire format changed");
        assert_eq!(change.effects().count(), 0);
        let (mut slices, mut pages) = (write.slices(), Builder::new(Kind::List, 1));
        let mut part = Vec::new();
        while let Some(in_index) = slices.read(1_000, &mut part) {
            pages.push(in_index, &part);
            part.clear();
        }
        change.shift_expiry(20);
        assert!(!change.clone().attach_slices(|_| None), "its slices are missing");
        let mut pages = Some(pages);
        assert!(change.attach_slices(|number| pages.take_if(|_| number == 9)));
        let mut expected = Change::Bytes(whole.into());
        expected.shift_expiry(20);
        assert_eq!(change.as_bytes(), expected.as_bytes());
    }
}
