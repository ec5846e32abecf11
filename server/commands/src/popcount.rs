//! Counts set bits, with the widest instructions that the CPU has.

#![allow(unsafe_code, reason = "calls a function for a CPU feature after detecting that")]

/// The number of set bits.
pub(crate) fn popcount(bytes: &[u8]) -> u64 {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the CPU has AVX2.
        return unsafe { with_avx2(bytes) };
    }
    portable(bytes)
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn with_avx2(bytes: &[u8]) -> u64 {
    portable(bytes)
}

#[inline(always)]
fn portable(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks();
    let mut count = rest.iter().map(|byte| u64::from(byte.count_ones())).sum();
    for word in words {
        count += u64::from(u64::from_ne_bytes(*word).count_ones());
    }
    count
}
