//! Roaring bitmaps in their portable 64-bit format, in which Redis 8.12 saves the type `bitmap`.
//!
//! ```text
//! bitmap  count │ buckets, each after the high 32 bits of its offsets
//! bucket  cookie │ which containers have runs │ the key and the cardinality of each │ positions │ containers
//! ```

use super::read::Reader;

const COOKIE_WITHOUT_RUNS: u32 = 12_346;
const COOKIE_WITH_RUNS: u32 = 12_347;
/// A bucket with runs has the positions of its containers only if it has this many.
const POSITIONS_FROM_CONTAINERS: usize = 4;
/// A container with more bits set is a bitset, unless it has runs.
const ARRAY_LEN_MAX: usize = 4096;
const CONTAINER_BYTES: usize = 8192;

/// Sets the bits of `bitmap` in `string`, as SETBIT would. `None` if it is corrupt, or has a bit beyond the string.
pub(super) fn set_bits(bitmap: &[u8], string: &mut [u8]) -> Option<()> {
    let mut from = Reader(bitmap);
    // Containers must ascend, so that the work is bounded by the length of the string.
    let mut next_container = 0;
    for _ in 0..from.int_le()?.cast_unsigned() {
        let high = read_u32(&mut from)?;
        for Container { key, cardinality, has_runs } in read_header(&mut from)? {
            let number = usize::try_from(u64::from(high) << 16 | u64::from(key)).ok()?;
            if number < next_container {
                return None;
            }
            next_container = number + 1;
            let bytes = string.get_mut(number.checked_mul(CONTAINER_BYTES)?..)?;
            match has_runs {
                true => set_runs(&mut from, bytes)?,
                false if cardinality > ARRAY_LEN_MAX => set_bitset(&mut from, bytes)?,
                false => (0..cardinality)
                    .try_for_each(|_| set_bit(bytes, read_u16(&mut from)?.into()))?,
            }
        }
    }
    from.0.is_empty().then_some(())
}

/// The bits whose offsets differ only in their lowest 16 bits.
struct Container {
    key: u16,
    cardinality: usize,
    has_runs: bool,
}

fn read_header(from: &mut Reader<'_>) -> Option<Vec<Container>> {
    let cookie = read_u32(from)?;
    let (count, run_flags) = match cookie {
        COOKIE_WITHOUT_RUNS => (read_u32(from)? as usize, None),
        _ if cookie & 0xffff == COOKIE_WITH_RUNS => {
            let count = (cookie >> 16) as usize + 1;
            (count, Some(from.take(count.div_ceil(8))?))
        }
        _ => return None,
    };
    let container = |at: usize| {
        Some(Container {
            key: read_u16(from)?,
            cardinality: usize::from(read_u16(from)?) + 1,
            has_runs: run_flags.is_some_and(|flags| flags[at / 8] >> (at % 8) & 1 == 1),
        })
    };
    let containers = (0..count).map(container).collect::<Option<_>>()?;
    if run_flags.is_none() || count >= POSITIONS_FROM_CONTAINERS {
        from.take(count * size_of::<u32>())?;
    }
    Some(containers)
}

fn set_runs(from: &mut Reader<'_>, bytes: &mut [u8]) -> Option<()> {
    let mut at = 0;
    for _ in 0..read_u16(from)? {
        let start = usize::from(read_u16(from)?);
        let end = start + usize::from(read_u16(from)?) + 1;
        if start < at || end > CONTAINER_BYTES * 8 {
            return None;
        }
        at = start;
        while at < end {
            if at.is_multiple_of(8) && end - at >= 8 {
                bytes.get_mut(at / 8..end / 8)?.fill(u8::MAX);
                at = end / 8 * 8;
            } else {
                set_bit(bytes, at)?;
                at += 1;
            }
        }
    }
    Some(())
}

/// A bitset counts from the lowest bit of each byte, and a string from the highest.
fn set_bitset(from: &mut Reader<'_>, bytes: &mut [u8]) -> Option<()> {
    for (at, byte) in from.take(CONTAINER_BYTES)?.iter().enumerate().filter(|it| *it.1 != 0) {
        *bytes.get_mut(at)? = byte.reverse_bits();
    }
    Some(())
}

fn set_bit(bytes: &mut [u8], offset: usize) -> Option<()> {
    *bytes.get_mut(offset / 8)? |= 0x80 >> (offset % 8);
    Some(())
}

fn read_u16(from: &mut Reader<'_>) -> Option<u16> {
    from.take(2)?.try_into().ok().map(u16::from_le_bytes)
}

fn read_u32(from: &mut Reader<'_>) -> Option<u32> {
    from.take(4)?.try_into().ok().map(u32::from_le_bytes)
}
