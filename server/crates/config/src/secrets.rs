//! The cluster secret, and its rotation.
//!
//! All nodes must hash keys alike, and they create their engines before they meet. So the seed of the
//! key hashes comes from the secret, and must outlive it: a *successor* carries the seed of the secret
//! that it replaces. Any other secret yields its seed by hashing.
//!
//! ```text
//!   successor:  next- │ seed: 32 hexadecimal digits │ - │ random digits
//! ```

use std::fmt;
use std::path::Path;

use sha2::{Digest, Sha256};

use super::load::read_to_limit;
use super::settings::{PASSWORD_LEN_MAX, SECRET_LEN_MIN};

const SUCCESSOR_PREFIX: &str = "next-";
const SEED_DIGITS: usize = 32;
/// Each datagram between nodes may be checked against all secrets.
const SECRETS_MAX: usize = 3;

/// The secrets that a node accepts from others. It signs with the first.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterSecrets(Vec<String>);

impl ClusterSecrets {
    /// Splits a text into successors, which end at white space, and the secret that they replace,
    /// which may contain some. Without a text, the only secret is empty.
    pub fn of(text: &str) -> Self {
        let (mut secrets, mut rest) = (Vec::new(), text.trim());
        while let Some(successor) = rest.split_whitespace().find(|it| carried_seed(it).is_some()) {
            let (before, after) = rest.split_once(successor).unwrap_or_default();
            secrets.extend([before.trim(), successor]);
            rest = after.trim();
        }
        secrets.push(rest);
        if secrets.len() > 1 {
            secrets.retain(|secret| !secret.is_empty());
        }
        Self(secrets.into_iter().map(str::to_owned).collect())
    }

    /// Reads and checks a `cluster-secret-file`.
    ///
    /// # Errors
    /// Says what is wrong with the file.
    pub fn read(path: &Path) -> Result<Self, String> {
        let text = read_to_limit(path).map_err(|error| format!("cannot be read: {error}"))?;
        let secrets = Self::of(&text);
        secrets.check().map(|()| secrets)
    }

    /// Checks that the secrets are long enough to withstand guessing, and can be used together.
    pub(crate) fn check(&self) -> Result<(), String> {
        if !self.0.iter().all(|it| (SECRET_LEN_MIN..=PASSWORD_LEN_MAX).contains(&it.len())) {
            return Err(format!(
                "the secret must be {SECRET_LEN_MIN} to {PASSWORD_LEN_MAX} bytes long: generate one \
                 with `openssl rand -hex 32`"
            ));
        }
        if self.0.len() > SECRETS_MAX {
            return Err(format!("there are more than {SECRETS_MAX} secrets: remove the oldest"));
        }
        self.check_follows(self)
    }

    /// Checks that a node which runs with `current` can switch to these secrets.
    ///
    /// # Errors
    /// If one of them belongs to another cluster.
    pub fn check_follows(&self, current: &Self) -> Result<(), String> {
        match self.0.iter().all(|secret| seed_of(secret) == seed_of(&current.0[0])) {
            true => Ok(()),
            false => Err("a new secret must come from `velodrome cluster next-secret`, given the \
                          current one"
                .into()),
        }
    }

    /// The keys with which nodes prove themselves, this node's first. That of a successor lacks the
    /// prefix, which shuts out an older release: it would derive another seed from the same text.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|secret| match carried_seed(secret) {
            Some(_) => &secret[SUCCESSOR_PREFIX.len()..],
            None => secret.as_str(),
        })
    }

    /// The secrets of the key hash function.
    pub fn hash_seed(&self) -> [u64; 2] {
        let seed = seed_of(&self.0[0]);
        [seed as u64, (seed >> 64) as u64]
    }

    /// A secret that can replace these. `random` is what makes it secret.
    pub fn successor(&self, random: &str) -> String {
        format!("{SUCCESSOR_PREFIX}{:0SEED_DIGITS$x}-{random}", seed_of(&self.0[0]))
    }

    /// A short digest of each secret, by which operators compare nodes.
    pub fn fingerprints(&self) -> String {
        let fingerprint = |it| format!("{:06x}", digest("velodrome: fingerprint", it) & 0xff_ffff);
        self.keys().map(fingerprint).collect::<Vec<_>>().join(" ")
    }
}

impl fmt::Debug for ClusterSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.fingerprints())
    }
}

fn seed_of(secret: &str) -> u128 {
    carried_seed(secret).unwrap_or_else(|| digest("velodrome: hashes of keys", secret))
}

/// The seed in a successor; `None` for any other text.
fn carried_seed(secret: &str) -> Option<u128> {
    let (seed, random) = secret.strip_prefix(SUCCESSOR_PREFIX)?.split_once('-')?;
    let is_whole = seed.len() == SEED_DIGITS && random.len() >= SECRET_LEN_MIN;
    u128::from_str_radix(seed, 16).ok().filter(|_| is_whole)
}

fn digest(purpose: &str, secret: &str) -> u128 {
    let digest = Sha256::new().chain_update(purpose).chain_update(secret).finalize();
    u128::from_le_bytes(digest[..16].try_into().expect("16 bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: &str = "two lines, as base64\nprints a long secret";

    #[test]
    fn hash_seed_is_that_of_earlier_releases() {
        assert_eq!(
            ClusterSecrets::of("").hash_seed(),
            [0x5b0f_483d_2ff8_3f7f, 0x8c89_5459_7786_3dd9]
        );
        assert_eq!(
            ClusterSecrets::of(FIRST).hash_seed(),
            [0xab84_a010_784b_7331, 0x89e4_4e66_6bd4_e5e8]
        );
    }

    #[test]
    fn every_step_of_a_rotation_keeps_the_hash_seed() {
        let first = ClusterSecrets::of(FIRST);
        let second = first.successor("0123456789abcdef");
        let third = ClusterSecrets::of(&second).successor("fedcba9876543210");
        let steps: [&[&str]; 5] =
            [&[FIRST], &[FIRST, &second], &[&second, FIRST], &[&second], &[&third, &second]];
        for (step, separator) in steps.iter().flat_map(|it| [(it, " "), (it, "\r\n")]) {
            let secrets = ClusterSecrets::of(&format!("{}\n", step.join(separator)));
            assert!(secrets.keys().eq(step.iter().map(|it| it.trim_start_matches("next-"))));
            assert_eq!(secrets.hash_seed(), first.hash_seed());
            assert_eq!((secrets.check(), secrets.check_follows(&first)), (Ok(()), Ok(())));
        }
    }

    #[test]
    fn unrelated_short_and_surplus_secrets_are_rejected() {
        let (first, other) = (ClusterSecrets::of(FIRST), ClusterSecrets::of("of another cluster"));
        assert!(other.check_follows(&first).unwrap_err().contains("next-secret"));
        let [own, foreign] = [&first, &other].map(|it| it.successor("0123456789abcdef"));
        for (text, expected) in [
            (format!("{FIRST} {foreign}"), "next-secret"),
            (format!("{own} short"), "must be 16"),
            (format!("{FIRST} {own} {own} {own}"), "more than 3"),
            (String::new(), "must be 16"),
        ] {
            assert!(ClusterSecrets::of(&text).check().unwrap_err().contains(expected), "{text}");
        }
    }
}
