//! Converts the encodings that came with Redis 8.10 and 8.12 into those that every release reads: hashes that share
//! their field names in a *template*, Roaring bitmaps, and sets whose members can expire.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;

use super::compact::{Encoding, elements};
use super::read::{Items, RawString, Reader, RestoreError};
use super::roaring;
use super::write::{push_number, push_string};
use crate::{Budget, OverBudget};

const STRING: u8 = 0;
const SET: u8 = 2;
const HASH: u8 = 4;
/// A payload has the field names before the values. A file has only the number of their template.
const TEMPLATE_LISTPACK_WITH_NAMES: u8 = 29;
const TEMPLATE_LISTPACK: u8 = 30;
const TEMPLATE_ARRAY_WITH_NAMES: u8 = 31;
const TEMPLATE_ARRAY: u8 = 32;
const BITMAP: u8 = 33;
const EXPIRING_SET_LISTPACK: u8 = 34;
const EXPIRING_SET: u8 = 35;
/// The RDB types that [`convert`] reads.
pub(super) const CONVERTED: RangeInclusive<u8> = TEMPLATE_LISTPACK_WITH_NAMES..=EXPIRING_SET;

/// The field names of a file's hash templates, by their numbers.
pub(super) type Templates = BTreeMap<u64, Vec<Vec<u8>>>;

/// Why Velodrome cannot hold a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unsupported {
    /// An array of Redis.
    Array,
    /// A path hash of Valkey.
    PathHash,
    /// The value of a module that Velodrome lacks.
    ModuleType,
    /// A set with a member that has a TTL.
    ExpiringMembers,
    /// It would be too long in Velodrome's encoding, as a sparse bitmap can be.
    TooLong,
    /// It is corrupt, or from a later release.
    Encoding,
}

impl fmt::Display for Unsupported {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Array => "Velodrome does not support arrays",
            Self::PathHash => "Velodrome does not support path hashes",
            Self::ModuleType => "Velodrome does not support this module type",
            Self::ExpiringMembers => "Velodrome does not support TTLs of set members",
            Self::TooLong => "the value is too long once it is expanded",
            Self::Encoding => "the value's encoding is corrupt or too new",
        })
    }
}

impl From<OverBudget> for Unsupported {
    fn from(_: OverBudget) -> Self {
        Self::TooLong
    }
}

impl From<RestoreError> for Unsupported {
    fn from(error: RestoreError) -> Self {
        match error {
            RestoreError::TooLarge(over) => over.into(),
            RestoreError::Corrupt | RestoreError::Unsupported(_) => Self::Encoding,
        }
    }
}

/// An RDB type and a value, or why there is none.
type Converted = Result<(u8, Vec<u8>), Unsupported>;

/// Reads a value of one of the types in [`CONVERTED`]. `None` if its end cannot be found.
pub(super) fn convert(
    kind: u8,
    from: &mut Reader<'_>,
    templates: &Templates,
    mut budget: Budget,
) -> Option<Converted> {
    let budget = &mut budget;
    Some(match kind {
        TEMPLATE_LISTPACK_WITH_NAMES => {
            let names = names_of_payload(from, budget)?;
            listpack(from.string()?, budget).and_then(|it| hash(&names, it.get(1..), budget))
        }
        // The listpack begins with the number of its template.
        TEMPLATE_LISTPACK => listpack(from.string()?, budget).and_then(|words| {
            let template =
                |number: &Vec<u8>| templates.get(&str::from_utf8(number).ok()?.parse().ok()?);
            let names = words.first().and_then(template).ok_or(Unsupported::Encoding)?;
            hash(names, words.get(1..), budget)
        }),
        TEMPLATE_ARRAY_WITH_NAMES | TEMPLATE_ARRAY => {
            let names = match kind {
                TEMPLATE_ARRAY => Cow::Borrowed(templates.get(&from.number()?)?),
                _ => Cow::Owned(names_of_payload(from, budget)?),
            };
            let values: Vec<_> = names.iter().map(|_| from.string()).collect::<Option<_>>()?;
            decode(values.into_iter(), budget).and_then(|it| hash(&names, Some(&it), budget))
        }
        BITMAP => bitmap(from.number()?, from.string()?, budget),
        EXPIRING_SET_LISTPACK => {
            from.int_le()?;
            set_of_listpack(from.string()?, budget)
        }
        EXPIRING_SET => {
            from.int_le()?;
            set_of_members(
                from.read_counted(|from| Some((from.number()?, from.string()?)))?,
                budget,
            )
        }
        _ => return None,
    })
}

/// A count, and as many field names.
pub(super) fn read_names(from: &mut Reader<'_>, budget: &mut Budget) -> Option<Vec<Vec<u8>>> {
    decode(from.read_counted(Reader::string)?, budget).ok()
}

fn names_of_payload(from: &mut Reader<'_>, budget: &mut Budget) -> Option<Vec<Vec<u8>>> {
    match from.number()? {
        0 => listpack(from.string()?, budget).ok(),
        1 => read_names(from, budget),
        _ => None,
    }
}

fn hash(names: &[Vec<u8>], values: Option<&[Vec<u8>]>, budget: &mut Budget) -> Converted {
    let values = values.filter(|it| it.len() == names.len()).ok_or(Unsupported::Encoding)?;
    budget.charge_elements(names.iter().map(Vec::len))?;
    let mut object = Vec::new();
    push_number(names.len() as u64, &mut object);
    for (name, value) in names.iter().zip(values) {
        push_string(name, &mut object);
        push_string(value, &mut object);
    }
    Ok((HASH, object))
}

/// The string that has the same bits.
fn bitmap(len: u64, bits: RawString<'_>, budget: &mut Budget) -> Converted {
    budget.check(usize::try_from(len).unwrap_or(usize::MAX))?;
    let mut object = Vec::new();
    push_number(len, &mut object);
    let start = object.len();
    object.resize(start + len as usize, 0);
    roaring::set_bits(&bits.read(budget)?, &mut object[start..]).ok_or(Unsupported::Encoding)?;
    Ok((STRING, object))
}

/// Each member is followed by its expiry time, or 0. A set keeps this encoding after its last TTL has gone.
fn set_of_listpack(string: RawString<'_>, budget: &mut Budget) -> Converted {
    let words = listpack(string, budget)?;
    let (pairs, []) = words.as_chunks::<2>() else { return Err(Unsupported::Encoding) };
    if pairs.iter().any(|[_, expiry]| expiry != b"0") {
        return Err(Unsupported::ExpiringMembers);
    }
    Ok(set(pairs.iter().map(|[member, _]| member)))
}

/// Each member follows its TTL, or 0.
fn set_of_members(members: Items<'_, (u64, RawString<'_>)>, budget: &mut Budget) -> Converted {
    let mut has_ttl = false;
    let members = members.inspect(|(ttl, _)| has_ttl |= *ttl != 0).map(|(_, member)| member);
    let members = decode(members, budget)?;
    if has_ttl { Err(Unsupported::ExpiringMembers) } else { Ok(set(members.iter())) }
}

fn set<'a>(members: impl ExactSizeIterator<Item = &'a Vec<u8>>) -> (u8, Vec<u8>) {
    let mut object = Vec::new();
    push_number(members.len() as u64, &mut object);
    members.for_each(|member| push_string(member, &mut object));
    (SET, object)
}

fn listpack(string: RawString<'_>, budget: &mut Budget) -> Result<Vec<Vec<u8>>, Unsupported> {
    let bytes = string.read(budget)?;
    let words = elements(Encoding::Listpack, &bytes);
    words.map(|word| owned(word.ok_or(Unsupported::Encoding)?, budget)).collect()
}

fn decode<'a>(
    strings: impl Iterator<Item = RawString<'a>>,
    budget: &mut Budget,
) -> Result<Vec<Vec<u8>>, Unsupported> {
    strings.map(|string| owned(string.read(budget)?, budget)).collect()
}

fn owned(word: Cow<'_, [u8]>, budget: &mut Budget) -> Result<Vec<u8>, Unsupported> {
    budget.charge_elements([word.len()])?;
    Ok(word.into_owned())
}
