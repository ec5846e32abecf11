//! Command names encoded as a `u64`, so that a lookup compares integers instead of strings.
//!
//! ```text
//! up to 8 bytes   g  e  t  0  0  0  0  0      lower case, zero-padded
//! longer          the first eight bytes, mixed with the last eight and the length
//! ```
//!
//! Two names of up to eight bytes are equal (ignoring case) if and only if their encodings and
//! lengths are equal, provided that one of them consists of letters.

/// The encoding of the empty name. No name that consists of letters has it.
pub(super) const EMPTY_NAME: u64 = 0;

/// The ASCII lower-case bit in each of eight bytes.
const LOWERCASE_BITS: u64 = u64::from_ne_bytes([0x20; 8]);

/// Encodes a command name as a `u64` for table lookup, ignoring case. Names longer than eight bytes
/// may collide.
#[inline(always)]
pub(super) const fn encode(name: &[u8]) -> u64 {
    let len = name.len();
    if let (Some(first), Some(last)) = (name.first_chunk(), name.last_chunk()) {
        let (first, last) = (
            u64::from_le_bytes(*first) | LOWERCASE_BITS,
            u64::from_le_bytes(*last) | LOWERCASE_BITS,
        );
        if len == 8 {
            return first;
        }
        return first ^ last.rotate_left(29) ^ len as u64;
    }
    let unused_bits = 64 - 8 * len as u32;
    let bytes = match (name.first_chunk(), name.last_chunk()) {
        (Some(first), Some(last)) => {
            let (first, last) = (u32::from_le_bytes(*first), u32::from_le_bytes(*last));
            first as u64 | (last as u64) << (32 - unused_bits)
        }
        _ if len == 0 => return EMPTY_NAME,
        _ => {
            let (middle, last) = (len / 2, len - 1);
            name[0] as u64
                | (name[middle] as u64) << (8 * middle)
                | (name[last] as u64) << (8 * last)
        }
    };
    bytes | LOWERCASE_BITS >> unused_bits
}

/// The length of a command's name if its encoding and its length identify it. Otherwise 0, and the
/// name must be compared in full: [`encode`] would take the byte 14 for a dot.
pub(super) const fn identifying_len(name: &str) -> usize {
    let bytes = name.as_bytes();
    let mut at = 0;
    while at < bytes.len() && bytes[at].is_ascii_lowercase() {
        at += 1;
    }
    if at == bytes.len() && at <= 8 { at } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_names_have_distinct_encodings() {
        let names = ["a", "b", "ab", "ba", "abc", "acc", "abcd", "abcde", "abcdefg", "abcdefgh"];
        for one in names {
            for other in names {
                let uppercase = other.to_ascii_uppercase();
                assert_eq!(encode(one.as_bytes()) == encode(uppercase.as_bytes()), one == other);
            }
        }
        assert_eq!(encode(b""), EMPTY_NAME);
    }

    /// Replacing any byte, other than by changing its case, makes the lookup fail.
    #[test]
    fn lookup_depends_on_every_byte_of_the_name() {
        for spec in crate::command::COMMANDS {
            let name = spec.name.as_bytes();
            for (at, byte) in (0..name.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
                let mut other = name.to_vec();
                other[at] = byte;
                let is_found = crate::command::find(&other).is_some_and(|it| it.id == spec.id);
                assert_eq!(is_found, byte.eq_ignore_ascii_case(&name[at]), "{other:?}");
            }
        }
    }
}
