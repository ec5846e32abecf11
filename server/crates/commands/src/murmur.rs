//! MurmurHash64A, with which Redis hashes the elements of HyperLogLogs and Bloom filters.

pub(crate) const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;

#[inline]
pub(crate) fn hash(text: &[u8], seed: u64) -> u64 {
    let mixed = |word: u64| {
        let word = word.wrapping_mul(FACTOR);
        (word ^ word >> 47).wrapping_mul(FACTOR)
    };
    let (words, rest) = text.as_chunks::<8>();
    let start = seed ^ (text.len() as u64).wrapping_mul(FACTOR);
    let mut hash = words
        .iter()
        .fold(start, |hash, word| (hash ^ mixed(u64::from_le_bytes(*word))).wrapping_mul(FACTOR));
    if !rest.is_empty() {
        let mut word = [0; 8];
        word[..rest.len()].copy_from_slice(rest);
        hash = (hash ^ u64::from_le_bytes(word)).wrapping_mul(FACTOR);
    }
    hash = (hash ^ hash >> 47).wrapping_mul(FACTOR);
    hash ^ hash >> 47
}
