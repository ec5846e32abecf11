//! The hash functions for points on the ring.
//!
//! They must never change, because stored placements depend on them. They use only integer
//! arithmetic that does not depend on the platform's word size or byte order.
//!
//! `mix` is the 64-bit finalizer of SplitMix64 (Steele, Lea, Flood 2014, with the constants of
//! Stafford's variant 13). `hash_bytes` is 64-bit FNV-1a followed by `mix`, which makes up for
//! FNV's weak high bits.

/// Scatters adjacent inputs over the whole range. It is a bijection.
pub(crate) const fn mix(input: u64) -> u64 {
    let mut x = input.wrapping_add(0x9e37_79b9_7f4a_7c15);
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// Hashes `bytes` to 64 bits.
pub(crate) fn hash_bytes(bytes: &[u8]) -> u64 {
    let fold = |hash: u64, &byte: &u8| (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
    mix(bytes.iter().fold(0xcbf2_9ce4_8422_2325, fold))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first two numbers of SplitMix64 with seed 0, from its published test vector.
    #[test]
    fn mix_matches_the_splitmix64_test_vector() {
        assert_eq!(mix(0), 0xe220_a839_7b1d_cdaf);
        assert_eq!(mix(0x9e37_79b9_7f4a_7c15), 0x6e78_9e6a_a1b9_65f4);
    }
}
