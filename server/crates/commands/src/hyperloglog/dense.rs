//! Converts between the dense encoding, with four registers in three bytes, and a byte per register.
//!
//! The compiler vectorises the portable loops poorly for x86, so there are AVX2 versions. They
//! take about half the time.

#![allow(unsafe_code, reason = "calls functions for a CPU feature after detecting that")]

/// Raises decoded registers to their values in the dense encoding.
pub(super) fn merge(values: &mut [u8], dense: &[u8]) {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the CPU has AVX2.
        return unsafe { avx2::merge(values, dense) };
    }
    merge_portably(values, dense);
}

/// Encodes registers, which must be below 64.
pub(super) fn encode(values: &[u8], dense: &mut [u8]) {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the CPU has AVX2.
        return unsafe { avx2::encode(values, dense) };
    }
    encode_portably(values, dense);
}

fn merge_portably(values: &mut [u8], dense: &[u8]) {
    let groups = values.as_chunks_mut().0.iter_mut().zip(dense.as_chunks().0);
    let raise = |value: &mut u8, bits: u8| *value = (bits & 63).max(*value);
    for ([first, second, third, fourth], &[a, b, c]) in groups {
        raise(first, a);
        raise(second, a >> 6 | b << 2);
        raise(third, b >> 4 | c << 4);
        raise(fourth, c >> 2);
    }
}

fn encode_portably(values: &[u8], dense: &mut [u8]) {
    let groups = dense.as_chunks_mut().0.iter_mut().zip(values.as_chunks().0);
    for ([first, second, third], &[a, b, c, d]) in groups {
        (*first, *second, *third) = (a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2);
    }
}

/// Each step converts 32 registers, with a group of four in each 32-bit lane. A byte shuffle stays
/// within its half of the vector, and an index of -1 gives zero.
#[cfg(target_arch = "x86_64")]
mod avx2 {
    use std::arch::x86_64::{
        __m256i, _mm_setr_epi8, _mm256_and_si256, _mm256_broadcastsi128_si256, _mm256_madd_epi16,
        _mm256_maddubs_epi16, _mm256_max_epu8, _mm256_mullo_epi16, _mm256_or_si256,
        _mm256_permutevar8x32_epi32, _mm256_set1_epi16, _mm256_set1_epi32, _mm256_setr_epi32,
        _mm256_shuffle_epi8, _mm256_srli_epi16,
    };

    #[target_feature(enable = "avx2")]
    pub(super) fn merge(values: &mut [u8], dense: &[u8]) {
        let to_halves = _mm256_setr_epi32(0, 1, 2, 0, 3, 4, 5, 0);
        let to_lanes = _mm_setr_epi8(0, 1, 1, 2, 3, 4, 4, 5, 6, 7, 7, 8, 9, 10, 10, 11);
        let to_lanes = _mm256_broadcastsi128_si256(to_lanes);
        for (values, at) in values.as_chunks_mut().0.iter_mut().zip((0..).step_by(24)) {
            // A vector is longer than the 24 bytes that a step uses.
            let Some(bytes) = dense[at..].first_chunk() else {
                return super::merge_portably(values, &dense[at..]);
            };
            let halves = _mm256_permutevar8x32_epi32(vector(*bytes), to_halves);
            let lanes = _mm256_shuffle_epi8(halves, to_lanes);
            // After a shift of every other word, each has two registers in its upper twelve bits.
            let pairs = _mm256_mullo_epi16(lanes, _mm256_set1_epi32(1 << 4 | 1 << 16));
            let first = _mm256_and_si256(_mm256_srli_epi16(pairs, 4), _mm256_set1_epi16(63));
            let second = _mm256_and_si256(_mm256_srli_epi16(pairs, 2), _mm256_set1_epi16(63 << 8));
            *values = bytes_of(_mm256_max_epu8(vector(*values), _mm256_or_si256(first, second)));
        }
    }

    #[target_feature(enable = "avx2")]
    pub(super) fn encode(values: &[u8], dense: &mut [u8]) {
        let from_lanes = _mm_setr_epi8(0, 1, 2, 4, 5, 6, 8, 9, 10, 12, 13, 14, -1, -1, -1, -1);
        let from_lanes = _mm256_broadcastsi128_si256(from_lanes);
        let from_halves = _mm256_setr_epi32(0, 1, 2, 4, 5, 6, 3, 7);
        for (dense, values) in dense.as_chunks_mut::<24>().0.iter_mut().zip(values.as_chunks().0) {
            // Neighbours are joined by multiplying the second with 2^6, and then pairs with 2^12.
            let pairs = _mm256_maddubs_epi16(vector(*values), _mm256_set1_epi16(1 | 1 << 6 << 8));
            let lanes = _mm256_madd_epi16(pairs, _mm256_set1_epi32(1 | 1 << 12 << 16));
            let halves = _mm256_shuffle_epi8(lanes, from_lanes);
            dense
                .copy_from_slice(&bytes_of(_mm256_permutevar8x32_epi32(halves, from_halves))[..24]);
        }
    }

    fn vector(bytes: [u8; 32]) -> __m256i {
        // SAFETY: the sizes are equal, and all bit patterns are valid for both types.
        unsafe { std::mem::transmute(bytes) }
    }

    fn bytes_of(vector: __m256i) -> [u8; 32] {
        // SAFETY: as in `vector`.
        unsafe { std::mem::transmute(vector) }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::super::REGISTERS;
    use super::*;

    #[test]
    fn vector_and_portable_loops_agree() {
        let mut rng = SmallRng::seed_from_u64(1);
        let [one, other]: [Vec<u8>; 2] =
            [(); 2].map(|()| (0..REGISTERS).map(|_| rng.random_range(0..64)).collect());
        let (mut dense, mut expected) = ([0; REGISTERS / 4 * 3], [0; REGISTERS / 4 * 3]);
        encode(&one, &mut dense);
        encode_portably(&one, &mut expected);
        assert_eq!(dense, expected);
        let maxima: Vec<u8> = one.iter().zip(&other).map(|(one, other)| *one.max(other)).collect();
        for merge in [merge, merge_portably] {
            let mut merged = other.clone();
            merge(&mut merged, &dense);
            assert_eq!(merged, maxima);
        }
    }
}
