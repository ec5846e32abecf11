//! Chooses which of its seeds or cases a slow test runs.
//!
//! A run takes a quarter of them: the first, or the one that the number in `CI_SEED` chooses.
//! `CI_SEED=all` takes all.

const PARTS: usize = 4;

/// The cases of this run. They are consecutive, because tests vary their set-up by the remainder of
/// a seed.
///
/// # Panics
/// If `CI_SEED` is invalid.
pub fn sample<T>(cases: impl IntoIterator<Item = T>) -> Vec<T> {
    let cases = cases.into_iter().collect();
    match seed() {
        Some(seed) => part(cases, seed),
        None => cases,
    }
}

/// One in `stride` of very many cases, even with `CI_SEED=all`.
///
/// # Panics
/// If `CI_SEED` is invalid.
pub fn every_nth<T>(cases: Vec<T>, stride: usize) -> impl Iterator<Item = T> {
    cases.into_iter().skip(seed().unwrap_or(0) % stride).step_by(stride)
}

/// The seed of a test that runs only one. Like the cases, it is the same in every run with one `CI_SEED`.
///
/// # Panics
/// If `CI_SEED` is invalid.
#[must_use]
pub fn one_seed() -> u64 {
    seed().unwrap_or(0) as u64
}

/// `None` for `all`.
fn seed() -> Option<usize> {
    match std::env::var("CI_SEED").as_deref() {
        Ok("all") => None,
        Ok(seed) => Some(seed.parse().expect("CI_SEED is a number or `all`")),
        Err(_) => Some(0),
    }
}

fn part<T>(mut cases: Vec<T>, seed: usize) -> Vec<T> {
    let (start, len) = (cases.len() * (seed % PARTS) / PARTS, cases.len().div_ceil(PARTS));
    cases.drain(start..start + len).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_part_is_empty_and_together_they_have_every_case() {
        for count in 1..50 {
            let cases: Vec<_> = (0..count).collect();
            let parts: Vec<_> = (7..7 + PARTS).map(|seed| part(cases.clone(), seed)).collect();
            assert!(parts.iter().all(|part| !part.is_empty()));
            assert!(cases.iter().all(|case| parts.concat().contains(case)));
        }
    }
}
