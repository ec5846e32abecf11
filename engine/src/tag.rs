//! Type tags: what an item's bytes mean.
//!
//! | tags | value |
//! |---|---|
//! | 0 to 2, and 32 and above | a string; the commands keep a few bits of their own in its tag |
//! | 3 to 7 | a collection: see [`Kind`](velodrome_collections::Kind) |
//! | 8 to 31 | a packed value: bytes whose layout only their type's commands know |

use velodrome_collections::Kind;

const PACKED_MIN: u8 = 8;
const PACKED_MAX: u8 = 31;

/// The tag of a string that `INCR` has written while it had no TTL. The bits that memcached's commands
/// add to the tags 0 to 2 never give this one.
pub const COUNTER_TAG: u8 = 35;

const _: () = assert!(is_string_tag(COUNTER_TAG));

/// Whether an item with this tag is a string.
#[inline(always)]
#[must_use]
pub const fn is_string_tag(tag: u8) -> bool {
    tag.wrapping_sub(Kind::Hash as u8) > PACKED_MAX - Kind::Hash as u8
}

/// Whether an item with this tag is a packed value.
#[inline]
#[must_use]
pub const fn is_packed_tag(tag: u8) -> bool {
    matches!(tag, PACKED_MIN..=PACKED_MAX)
}

/// Packed values with an even tag are never compressed. The tag itself says so, because replicas
/// and recovery know nothing else about a type.
#[inline]
pub(crate) const fn may_compress(tag: u8) -> bool {
    !(is_packed_tag(tag) && tag.is_multiple_of(2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_tag_has_one_meaning() {
        for tag in 0..=u8::MAX {
            let meanings = [is_string_tag(tag), Kind::is_collection_tag(tag), is_packed_tag(tag)];
            assert_eq!(meanings.into_iter().filter(|holds| *holds).count(), 1, "{tag}");
        }
    }
}
