//! Builds a Zstandard dictionary with one pass of its COVER algorithm.
//!
//! The library's default trainer tries five segment lengths, for a gain of about 1 %. That takes too
//! long for a shard that trains by itself: while replicas do so, writes wait for their quorum.

#![expect(unsafe_code, reason = "zstd-safe wraps only the default trainer")]

use zstd::zstd_safe::zstd_sys::{
    ZDICT_fastCover_params_t, ZDICT_isError, ZDICT_params_t, ZDICT_trainFromBuffer_fastCover,
};

/// A dictionary consists of segments of the samples, each at most this long.
const SEGMENT_LEN: usize = 512;
/// A segment is rated by the frequencies of its substrings of this length.
const SUBSTRING_LEN: u32 = 8;
/// They are counted in 2^N buckets. More of them take longer, and compress no better.
const BUCKET_BITS: u32 = 18;

/// A dictionary of at most `len_max` bytes, from concatenated `samples` of these lengths. `None` if
/// there are too few.
pub(super) fn train(samples: &[u8], lens: &[usize], len_max: usize) -> Option<Vec<u8>> {
    assert_eq!(lens.iter().sum::<usize>(), samples.len());
    let count = u32::try_from(lens.len()).ok()?;
    // Zero selects the library's default.
    let parameters = ZDICT_fastCover_params_t {
        k: SEGMENT_LEN.min(len_max) as u32,
        d: SUBSTRING_LEN,
        f: BUCKET_BITS,
        steps: 0,
        nbThreads: 0,
        splitPoint: 0.0,
        accel: 0,
        shrinkDict: 0,
        shrinkDictMaxRegression: 0,
        zParams: ZDICT_params_t { compressionLevel: 0, notificationLevel: 0, dictID: 0 },
    };
    let mut dictionary = vec![0; len_max];
    // SAFETY: it writes at most `len_max` bytes, and reads `count` lengths and as many bytes of the
    // samples as they add up to, which is asserted above. It keeps no pointer.
    let len = unsafe {
        ZDICT_trainFromBuffer_fastCover(
            dictionary.as_mut_ptr().cast(),
            len_max,
            samples.as_ptr().cast(),
            lens.as_ptr(),
            count,
            parameters,
        )
    };
    // SAFETY: it only compares a number.
    if unsafe { ZDICT_isError(len) } != 0 {
        return None;
    }
    dictionary.truncate(len);
    Some(dictionary)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn train_on(count: usize, len_max: usize) -> Option<Vec<u8>> {
        let values: Vec<_> =
            (0..count).map(|id| format!(r#"{{"id":{id},"visits":{}}}"#, id * id)).collect();
        let lens: Vec<_> = values.iter().map(String::len).collect();
        train(values.concat().as_bytes(), &lens, len_max)
    }

    #[test]
    fn a_dictionary_has_what_the_samples_share() {
        for len_max in [300, 4096] {
            let dictionary = train_on(2000, len_max).unwrap();
            assert!(dictionary.len() <= len_max);
            assert!(memchr::memmem::find(&dictionary, br#","visits":"#).is_some());
        }
    }

    #[test]
    fn too_few_samples_or_bytes_give_none() {
        for (count, len_max) in [(0, 4096), (1, 4096), (2000, 0), (2000, 100)] {
            assert_eq!(train_on(count, len_max), None);
        }
    }
}
