//! The inner loop of a query: the inner product of a stored vector and that of the query.
//!
//! It prefetches an upcoming vector as it goes, which halves the time of a scan once churn has
//! scattered the vectors in memory. On ARM64 the compiler vectorises the portable loop, with `smlal`.
//! On x86-64 it would use only half of each register, so that loop is written with intrinsics.

#![allow(unsafe_code, reason = "uses AVX2 after detecting it")]

use velodrome_engine::prefetch;

/// Stored components in a cache line.
const BLOCK_LEN: usize = 64;

/// The inner product of two vectors of the same length. It wraps around.
#[inline]
pub(crate) fn integer_product(stored: &[i8], query: &[i16], upcoming: &[i8]) -> i32 {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the CPU has AVX2.
        return unsafe { with_avx2(stored, query, upcoming) };
    }
    portable(stored, query, upcoming)
}

fn portable(stored: &[i8], query: &[i16], upcoming: &[i8]) -> i32 {
    let mut sum = 0_i32;
    let add = |stored: &[_; _], query: &[_; _]| sum = sum.wrapping_add(product(stored, query));
    for_each_block(stored, query, upcoming, add).wrapping_add(sum)
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn with_avx2(stored: &[i8], query: &[i16], upcoming: &[i8]) -> i32 {
    use std::arch::x86_64::{
        __m128i, __m256i, _mm256_add_epi32, _mm256_cvtepi8_epi16, _mm256_madd_epi16,
        _mm256_setzero_si256,
    };
    use std::mem::transmute;

    let mut sums = _mm256_setzero_si256();
    let rest = for_each_block(stored, query, upcoming, |stored, query| {
        for (stored, query) in stored.as_chunks().0.iter().zip(query.as_chunks().0) {
            // SAFETY: both pairs of types have one size, and any bits are valid in them.
            let (stored, query) = unsafe {
                (transmute::<[i8; 16], __m128i>(*stored), transmute::<[i16; 16], __m256i>(*query))
            };
            sums = _mm256_add_epi32(sums, _mm256_madd_epi16(_mm256_cvtepi8_epi16(stored), query));
        }
    });
    // SAFETY: as above.
    unsafe { transmute::<__m256i, [i32; 8]>(sums) }.into_iter().fold(rest, i32::wrapping_add)
}

/// Visits the whole blocks, and returns the product of the remaining components.
#[inline(always)]
fn for_each_block(
    stored: &[i8],
    query: &[i16],
    upcoming: &[i8],
    mut visit: impl FnMut(&[i8; BLOCK_LEN], &[i16; BLOCK_LEN]),
) -> i32 {
    let ((blocks, rest), (query_blocks, query_rest)) = (stored.as_chunks(), query.as_chunks());
    for (at, (block, query_block)) in blocks.iter().zip(query_blocks).enumerate() {
        upcoming.get(at * BLOCK_LEN).into_iter().for_each(prefetch);
        visit(block, query_block);
    }
    product(rest, query_rest)
}

#[inline(always)]
fn product(stored: &[i8], query: &[i16]) -> i32 {
    let products = stored.iter().zip(query).map(|(x, y)| i32::from(*x) * i32::from(*y));
    products.fold(0, i32::wrapping_add)
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;

    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn both_loops_agree_with_scalar_code() {
        let rng = &mut SmallRng::seed_from_u64(1);
        for len in (0..200).chain([384, 1536]) {
            let (stored, query): (Vec<i8>, Vec<i16>) =
                (0..len).map(|_| rng.random::<(i8, i16)>()).unzip();
            let term = |(x, y): (&i8, &i16)| black_box(i64::from(*x) * i64::from(*y));
            let expected = stored.iter().zip(&query).map(term).sum::<i64>() as i32;
            assert_eq!(integer_product(&stored, &query, &stored), expected);
            assert_eq!(portable(&stored, &query, &[]), expected);
        }
    }
}
