//! Small sets of integers, which are kept in ascending order like Redis's intset.

use core::cmp::Ordering;

use crate::collection::{INTSET, INTSET_LEN_MAX};
use crate::row::{Kind, Rows};

/// Sorts the flat form of an intset; `None` if it is not an intset or already sorted. Earlier
/// releases write intsets in any order.
#[must_use]
pub fn sorted_intset(flat: &[u8]) -> Option<Vec<u8>> {
    let rows = Rows::of(Kind::Set, flat);
    if flat.first() != Some(&INTSET) || rows.is_sorted_by(|a, b| compare(a.name, b.name).is_le()) {
        return None;
    }
    let (mut rows, mut members) = (rows, Vec::with_capacity(flat.len() / 2));
    while let Some(member) = rows.next_encoded() {
        members.push((value_of(member.row.name), member.bytes));
    }
    members.sort_unstable_by_key(|(value, _)| *value);
    let mut sorted = Vec::with_capacity(flat.len());
    sorted.push(INTSET);
    members.iter().for_each(|(_, encoded)| sorted.extend_from_slice(encoded));
    Some(sorted)
}

/// Sorts the members of a set if Redis would encode them as an intset.
pub fn sort_if_intset<T>(members: &mut [T], name: impl Fn(&T) -> &[u8]) {
    if members.len() as u64 <= INTSET_LEN_MAX && members.iter().all(|it| is_integer(name(it))) {
        members.sort_unstable_by(|a, b| compare(name(a), name(b)));
    }
}

/// Whether a member is a 64-bit integer in canonical decimal form.
pub(crate) fn is_integer(name: &[u8]) -> bool {
    let digits = name.strip_prefix(b"-").unwrap_or(name);
    (matches!(digits, [b'1'..=b'9', ..]) || name == b"0")
        && name.len() <= 20
        && digits.iter().all(u8::is_ascii_digit)
        && (digits.len() <= i64::MAX.ilog10() as usize
            || core::str::from_utf8(name).is_ok_and(|text| text.parse::<i64>().is_ok()))
}

/// The integer that a member is. For other bytes it is arbitrary.
fn value_of(name: &[u8]) -> i64 {
    let (sign, digits) = name.strip_prefix(b"-").map_or((1, name), |digits| (-1, digits));
    let append = |value: i64, digit: &u8| value.wrapping_mul(10).wrapping_add((digit & 15).into());
    digits.iter().fold(0, append).wrapping_mul(sign)
}

/// Compares two integers by their digits. It is a total order on arbitrary bytes.
#[inline]
pub(crate) fn compare(one: &[u8], other: &[u8]) -> Ordering {
    let by_digits = one.len().cmp(&other.len()).then_with(|| one.iter().cmp(other));
    match (one.starts_with(b"-"), other.starts_with(b"-")) {
        (false, false) => by_digits,
        (true, true) => by_digits.reverse(),
        (true, false) => Ordering::Less,
        (false, true) => Ordering::Greater,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digits_compare_like_their_numbers() {
        let numbers = [i64::MIN, -100, -99, -10, -9, -1, 0, 1, 9, 10, 99, 100, i64::MAX];
        for (one, other) in numbers.iter().flat_map(|one| numbers.map(|other| (*one, other))) {
            let order = compare(one.to_string().as_bytes(), other.to_string().as_bytes());
            assert_eq!(order, one.cmp(&other), "{one} and {other}");
            assert_eq!(value_of(one.to_string().as_bytes()), one);
        }
    }

    #[test]
    fn only_an_intset_that_is_out_of_order_is_sorted() {
        let sorted = b"\x03\x02-1\x015\x0230";
        assert_eq!(sorted_intset(b"\x03\x0230\x02-1\x015").as_deref(), Some(&sorted[..]));
        assert_eq!(sorted_intset(sorted), None);
        assert_eq!(sorted_intset(b"\x01\x0230\x02-1\x015"), None);
    }
}
