//! The encoding of effects, for replication and the append-only log.
//!
//! ```text
//!  31    24   23    22      21      20  18 17 14 13      0
//! ┌────────┬──────┬───────┬───────┬──────┬─────┬─────────┐
//! │ detail │ zero │ flags │ TTL   │ kind │ db  │ slot    │
//! └────────┴──────┴───────┴───────┴──────┴─────┴─────────┘
//! version 8 │ expiry time 8, if TTL │ client flags 4, if any │ rest
//! ```
//!
//! All integers are little-endian. `detail` is the type tag of a write, the cause of a removal, or
//! the other database of a swap. `rest` is the key, except for a write (key length 2 │ key │ value),
//! an edit (previous version 8 │ key length 2 │ key │ edits) and a patch (previous version 8 │
//! offset 4 │ key length 2 │ key │ bytes). Splices have the form of an edit, and so has a rename, with
//! the other key for edits. The encoding is not self-delimiting, so the caller must frame it.
//!
//! Splices and writes of packed values share a kind of their own. Release 9101214 would take such a
//! value for a string, but refuses a file that has this kind. Release 0.3.0 refuses one with a rename.

use core::num::NonZeroU64;

use velodrome_ids::Slot;

use crate::effect::splice_list::SpliceList;
use crate::effect::{Cause, Change, Effect, Patch, shifted};
use crate::item::ValueRef;
use crate::limits::{DATABASES_MAX, SLOT_COUNT};
use crate::tag::is_packed_tag;
use crate::version::Version;

const DB_SHIFT: u32 = SLOT_COUNT.ilog2();
const KIND_SHIFT: u32 = DB_SHIFT + DATABASES_MAX.ilog2();
const HAS_EXPIRY: u32 = 1 << 21;
const FLAGS: u32 = 1 << 22;
const ZERO: u32 = 1 << 23;
const DETAIL_SHIFT: u32 = 24;
/// Length of the fixed part of the header, before the expiry time.
const HEADER_LEN: usize = 12;
const WRITTEN: u32 = 0;
const EXPIRY_SET: u32 = 1;
const REMOVED: u32 = 2;
const FLUSHED: u32 = 3;
const SWAPPED: u32 = 4;
const EDITED: u32 = 5;
const PATCHED: u32 = 6;
const PACKED: u32 = 7;
/// Added to the tag in the `detail` of splices.
const IS_SPLICED: u8 = 0x80;
/// Added to the other database in the `detail` of a rename, which has the kind of a removal.
const IS_RENAMED: u8 = 0x80;

/// The header of an encoded effect.
#[derive(Default)]
struct Header {
    slot: Slot,
    db: u8,
    version: Version,
    kind: u32,
    detail: u8,
    expires_at_ms: Option<NonZeroU64>,
    client_flags: u32,
}

impl Header {
    fn encode(&self, out: &mut Vec<u8>) {
        let mut word = u32::from(self.slot.number())
            | u32::from(self.db) << DB_SHIFT
            | self.kind << KIND_SHIFT
            | u32::from(self.detail) << DETAIL_SHIFT;
        word |= if self.expires_at_ms.is_some() { HAS_EXPIRY } else { 0 };
        word |= if self.client_flags > 0 { FLAGS } else { 0 };
        out.extend_from_slice(&word.to_le_bytes());
        out.extend_from_slice(&self.version.0.to_le_bytes());
        if let Some(expires_at_ms) = self.expires_at_ms {
            out.extend_from_slice(&expires_at_ms.get().to_le_bytes());
        }
        if self.client_flags > 0 {
            out.extend_from_slice(&self.client_flags.to_le_bytes());
        }
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let word = u32::from_le_bytes(take(bytes)?);
        let version = take_version(bytes)?;
        let expires_at_ms = match word & HAS_EXPIRY {
            0 => None,
            _ => Some(NonZeroU64::new(u64::from_le_bytes(take(bytes)?))?),
        };
        let client_flags = if word & FLAGS == 0 { 0 } else { u32::from_le_bytes(take(bytes)?) };
        (word & ZERO == 0).then_some(Self {
            slot: Slot::from_low_bits(word.into()),
            db: ((word >> DB_SHIFT) % DATABASES_MAX as u32) as u8,
            version,
            kind: (word >> KIND_SHIFT) & 7,
            detail: (word >> DETAIL_SHIFT) as u8,
            expires_at_ms,
            client_flags,
        })
    }
}

fn take<const LEN: usize>(bytes: &mut &[u8]) -> Option<[u8; LEN]> {
    let (head, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*head)
}

fn take_version(bytes: &mut &[u8]) -> Option<Version> {
    take(bytes).map(u64::from_le_bytes).map(Version)
}

/// Splits a length-prefixed key from the bytes that follow it.
fn split_key(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u16::from_le_bytes(*len).into())
}

/// Appends a length-prefixed key. Every key that the engine accepts has a length that fits in two
/// bytes.
fn push_key(key: &[u8], out: &mut Vec<u8>) {
    debug_assert!(key.len() <= usize::from(u16::MAX));
    out.extend_from_slice(&(key.len() as u16).to_le_bytes());
    out.extend_from_slice(key);
}

impl<'a> Effect<'a> {
    /// Appends the encoded effect to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let Self { slot, db, version, change } = *self;
        let plain = |kind, detail| Header { slot, db, version, kind, detail, ..Header::default() };
        match change {
            Change::Written { key, value, expires_at_ms, client_flags, tag } => {
                let kind = if is_packed_tag(tag) { PACKED } else { WRITTEN };
                Header { expires_at_ms, client_flags, ..plain(kind, tag) }.encode(out);
                push_key(key, out);
                value.append_to(out);
            }
            Change::Edited { key, before, tag, edits } => {
                plain(EDITED, tag).encode(out);
                out.extend_from_slice(&before.0.to_le_bytes());
                push_key(key, out);
                out.extend_from_slice(edits);
            }
            Change::Patched { key, before, patch } => {
                plain(PATCHED, patch.tag).encode(out);
                out.extend_from_slice(&before.0.to_le_bytes());
                let offset = u32::try_from(patch.offset).expect("no value is that long");
                out.extend_from_slice(&offset.to_le_bytes());
                push_key(key, out);
                out.extend_from_slice(patch.bytes);
            }
            Change::Spliced { key, before, tag, splices } => {
                plain(PACKED, tag | IS_SPLICED).encode(out);
                out.extend_from_slice(&before.unwrap_or_default().0.to_le_bytes());
                push_key(key, out);
                splices.encode(out);
            }
            Change::Renamed { key, from_db, from, before } => {
                plain(REMOVED, IS_RENAMED | from_db).encode(out);
                out.extend_from_slice(&before.0.to_le_bytes());
                push_key(key, out);
                out.extend_from_slice(from);
            }
            Change::ExpirySet { key, expires_at_ms } => {
                Header { expires_at_ms, ..plain(EXPIRY_SET, 0) }.encode(out);
                out.extend_from_slice(key);
            }
            Change::Removed { key, cause } => {
                plain(REMOVED, cause as u8).encode(out);
                out.extend_from_slice(key);
            }
            Change::Flushed => plain(FLUSHED, 0).encode(out),
            Change::Swapped { with } => plain(SWAPPED, with).encode(out),
        }
    }

    /// Adjusts an encoded effect for a clock that is `by_ms` ahead; see [`Effect::shifted`].
    pub fn shift_encoded(bytes: &mut [u8], by_ms: i64) {
        let Some((header, rest)) = bytes.split_first_chunk_mut::<HEADER_LEN>() else { return };
        let [a, b, c, d, ..] = *header;
        if u32::from_le_bytes([a, b, c, d]) & HAS_EXPIRY != 0
            && let Some(expiry_bytes) = rest.first_chunk_mut()
            && let Some(shifted_ms) =
                shifted(NonZeroU64::new(u64::from_le_bytes(*expiry_bytes)), by_ms)
        {
            *expiry_bytes = shifted_ms.get().to_le_bytes();
        }
    }

    /// Whether an encoded effect may add much more to the data than its own length.
    #[inline]
    #[must_use]
    pub fn may_amplify(encoded: &[u8]) -> bool {
        encoded
            .first_chunk()
            .is_some_and(|word| u32::from_le_bytes(*word) >> KIND_SHIFT & 7 == PACKED)
    }

    /// Decodes an effect that spans all of `bytes`; `None` if they are malformed.
    pub fn decode(mut bytes: &'a [u8]) -> Option<Self> {
        let header = Header::decode(&mut bytes)?;
        let Header { slot, db, version, expires_at_ms, client_flags, .. } = header;
        let change = match header.kind {
            PACKED if header.detail & IS_SPLICED != 0 => {
                let before = Some(take_version(&mut bytes)?).filter(|it| *it != Version::default());
                let (key, splices) = split_key(bytes)?;
                let tag = header.detail ^ IS_SPLICED;
                Change::Spliced { key, before, tag, splices: SpliceList::decode(splices)? }
            }
            WRITTEN | PACKED => {
                let (key, value) = split_key(bytes)?;
                let value = ValueRef::Inline(value);
                Change::Written { key, value, expires_at_ms, client_flags, tag: header.detail }
            }
            EDITED => {
                let before = take_version(&mut bytes)?;
                let (key, edits) = split_key(bytes)?;
                Change::Edited { key, before, tag: header.detail, edits }
            }
            PATCHED => {
                let before = take_version(&mut bytes)?;
                let offset = u32::from_le_bytes(take(&mut bytes)?) as usize;
                let (key, bytes) = split_key(bytes)?;
                Change::Patched { key, before, patch: Patch { offset, bytes, tag: header.detail } }
            }
            EXPIRY_SET => Change::ExpirySet { key: bytes, expires_at_ms },
            REMOVED if usize::from(header.detail ^ IS_RENAMED) < DATABASES_MAX => {
                let before = take_version(&mut bytes)?;
                let (key, from) = split_key(bytes)?;
                Change::Renamed { key, from_db: header.detail ^ IS_RENAMED, from, before }
            }
            REMOVED => {
                let causes = [Cause::Deleted, Cause::Expired, Cause::Evicted];
                let cause = causes.into_iter().find(|cause| *cause as u8 == header.detail)?;
                Change::Removed { key: bytes, cause }
            }
            FLUSHED if bytes.is_empty() => Change::Flushed,
            SWAPPED if bytes.is_empty() && usize::from(header.detail) < DATABASES_MAX => {
                Change::Swapped { with: header.detail }
            }
            _ => return None,
        };
        Some(Self { slot, db, version, change })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    fn change<'a>(rng: &mut SmallRng, bytes: &'a [u8]) -> Change<'a> {
        let (key, value) = bytes.split_at(rng.random_range(0..=bytes.len()));
        let expires_at_ms = NonZeroU64::new(rng.random::<u64>() * rng.random_range(0..2));
        let client_flags = rng.random::<u32>() * rng.random_range(0..2);
        match rng.random_range(0..9) {
            0 => Change::ExpirySet { key, expires_at_ms },
            1 => Change::Removed { key, cause: Cause::Deleted },
            2 => Change::Removed { key, cause: Cause::Expired },
            3 => Change::Removed { key, cause: Cause::Evicted },
            4 => Change::Flushed,
            6 => Change::Edited {
                key,
                before: Version(rng.random()),
                tag: rng.random(),
                edits: value,
            },
            7 => {
                let patch =
                    Patch { offset: client_flags as usize, bytes: value, tag: rng.random() };
                Change::Patched { key, before: Version(rng.random()), patch }
            }
            5 => Change::Swapped { with: rng.random_range(0..DATABASES_MAX) as u8 },
            _ => {
                let value = ValueRef::Inline(value);
                let tag = rng.random();
                Change::Written { key, value, expires_at_ms, client_flags, tag }
            }
        }
    }

    #[test]
    fn effects_round_trip_and_arbitrary_bytes_decode_safely() {
        let mut rng = SmallRng::seed_from_u64(7);
        let mut encoded = Vec::new();
        for _ in 0..50_000 {
            let bytes: Vec<u8> = (0..rng.random_range(0..40)).map(|_| rng.random()).collect();
            let effect = Effect {
                slot: Slot::from_index(rng.random_range(0..SLOT_COUNT)),
                db: rng.random_range(0..DATABASES_MAX) as u8,
                version: Version(rng.random()),
                change: change(&mut rng, &bytes),
            };
            encoded.clear();
            effect.encode(&mut encoded);
            assert_eq!(Effect::decode(&encoded), Some(effect));
            Effect::shift_encoded(&mut encoded, -5);
            assert_eq!(Effect::decode(&encoded), Some(effect.shifted(-5)));
            // Truncated or corrupted bytes may decode to another effect, but it must be a valid
            // one.
            for len in 0..encoded.len() {
                valid(&encoded[..len]);
            }
            let at = rng.random_range(0..encoded.len());
            encoded[at] = rng.random();
            valid(&encoded);
            valid(&bytes);
        }
    }

    fn valid(bytes: &[u8]) {
        let Some(effect) = Effect::decode(bytes) else { return };
        assert!(effect.slot.is_valid() && usize::from(effect.db) < DATABASES_MAX);
        let mut again = Vec::new();
        effect.encode(&mut again);
        assert_eq!(Effect::decode(&again), Some(effect));
    }
}
