//! Digests by which two servers' values are compared, however they are encoded.

use velodrome_collections::{Kind, Row, Rows};
use xxhash_rust::xxh3::Xxh3;

use super::FILE_VALUE_BYTES_MAX;
use super::read::{Object, Reader};
use crate::Budget;
use crate::collections::streams::stored::replicated_part;
use crate::hyperloglog::registers_of;

/// The digest of an RDB value of this type, without the hash fields that expire by `wall_ms`. `None` if it
/// is corrupt. An empty collection has the digest 0.
#[must_use]
pub fn digest(kind: u8, object: &[u8], wall_ms: u64) -> Option<u128> {
    let mut budget = Budget::new(FILE_VALUE_BYTES_MAX);
    let edits = match Object::parse(kind, &mut Reader(object))? {
        Object::String(text) => return Some(string_digest(&text.read(&mut budget).ok()?)),
        Object::Module(value) => {
            return value.read(budget).ok().map(|(tag, bytes)| hash(&[&[tag], &bytes]));
        }
        object => object.edits(budget).ok()?,
    };
    let (kind, flat) = (edits.kind(), edits.to_flat(0));
    let row_digest = |(position, row): (u64, Row<'_>)| {
        let (number, value) = match kind {
            Kind::List => (position, row.value),
            Kind::Set => (0, row.value),
            Kind::Sorted => (row.score.to_bits(), row.value),
            Kind::Hash if (1..=wall_ms).contains(&row.expires_at_ms()) => return None,
            Kind::Hash => (row.expires_at_ms(), row.value),
            Kind::Stream => (0, replicated_part(&row)?),
        };
        Some(hash(&[
            &[kind.tag()],
            &number.to_le_bytes(),
            &row.name.len().to_le_bytes(),
            row.name,
            value,
        ]))
    };
    Some((0..).zip(Rows::of(kind, &flat)).filter_map(row_digest).fold(0, u128::wrapping_add))
}

/// The digest of a string. That of a HyperLogLog covers only its registers, because servers differ
/// in when they cache the cardinality and when they change the encoding.
#[must_use]
pub fn string_digest(value: &[u8]) -> u128 {
    match registers_of(value) {
        Some(registers) => hash(&[&[u8::MAX], &registers]),
        None => hash(&[&[0], value]),
    }
}

fn hash(parts: &[&[u8]]) -> u128 {
    let mut hasher = Xxh3::new();
    parts.iter().for_each(|part| hasher.update(part));
    hasher.digest128()
}
