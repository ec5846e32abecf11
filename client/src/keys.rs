use std::fmt;

use chacha20poly1305::aead::{Aead, Payload};
use chacha20poly1305::{KeyInit, XChaCha20Poly1305, XNonce};

use crate::entry::fill_random;

const NONCE_LEN: usize = 24;

/// Encrypts values, so that the cache and its operators cannot read or forge them.
///
/// Value lengths and key names stay visible. A value decrypts only under the key name it was
/// written to, so values cannot be swapped. An attacker with write access to the cache can still
/// delete a value or replay an older value of the same key.
///
/// To rotate the key, first let all clients decrypt with the new one, then let them encrypt with
/// it:
///
/// ```
/// # use velodrome_client::EncryptionKeys;
/// # let (old, new) = ([1; 32], [2; 32]);
/// let before = EncryptionKeys::new(1, &old);
/// let first = EncryptionKeys::new(1, &old).reads(2, &new);
/// let then = EncryptionKeys::new(2, &new).reads(1, &old);
/// let after = EncryptionKeys::new(2, &new); // once the old values have expired
/// ```
#[derive(Clone)]
pub struct EncryptionKeys {
    /// The first encrypts; all decrypt.
    ciphers: Vec<(u8, XChaCha20Poly1305)>,
}

impl EncryptionKeys {
    /// Encrypts with this random 256-bit key. Each key needs a unique id from 1 to 255.
    ///
    /// # Panics
    ///
    /// If the id is 0.
    pub fn new(id: u8, key: &[u8; 32]) -> Self {
        Self { ciphers: Vec::new() }.reads(id, key)
    }

    /// Adds a key that is used only for decryption.
    ///
    /// # Panics
    ///
    /// If the id is 0 or already in use.
    pub fn reads(mut self, id: u8, key: &[u8; 32]) -> Self {
        assert!(id != 0, "key ids start at 1");
        assert!(self.cipher(id).is_none(), "two keys have the id {id}");
        self.ciphers.push((id, XChaCha20Poly1305::new(key.into())));
        self
    }

    /// The id of the encryption key used for writes.
    pub(crate) fn newest(&self) -> u8 {
        self.ciphers[0].0
    }

    /// Appends a nonce and the XChaCha20-Poly1305 ciphertext of `value` to the header in `bytes`.
    /// The header and the cache key `key` are authenticated as associated data.
    pub(crate) fn seal(&self, key: &str, bytes: &mut Vec<u8>, value: &[u8]) {
        let mut nonce = [0; NONCE_LEN];
        fill_random(&mut nonce);
        let payload = Payload { msg: value, aad: &[bytes, key.as_bytes()].concat() };
        let sealed = self.ciphers[0].1.encrypt(&XNonce::from(nonce), payload);
        bytes.extend(nonce);
        bytes.extend(sealed.expect("values are shorter than 256 GiB"));
    }

    /// Decrypts the output of `seal`; `None` if the key id is unknown or authentication fails.
    pub(crate) fn open(&self, key: &str, header: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, text) = sealed.split_first_chunk::<NONCE_LEN>()?;
        let payload = Payload { msg: text, aad: &[header, key.as_bytes()].concat() };
        self.cipher(*header.get(1)?)?.decrypt(&XNonce::from(*nonce), payload).ok()
    }

    fn cipher(&self, id: u8) -> Option<&XChaCha20Poly1305> {
        self.ciphers.iter().find(|(known, _)| *known == id).map(|(_, cipher)| cipher)
    }
}

impl fmt::Debug for EncryptionKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids: Vec<u8> = self.ciphers.iter().map(|(id, _)| *id).collect();
        f.debug_struct("EncryptionKeys").field("ids", &ids).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::{Decoded, Entry, HEADER_LEN};

    fn entry(text: &str) -> Entry {
        Entry { fresh_until_ms: 7, value: Some(text.into()), decoded: Decoded::default() }
    }

    #[test]
    fn values_are_confidential_and_authenticated() {
        let keys = EncryptionKeys::new(1, &[1; 32]);
        let bytes = entry("secret").encode("a", Some(&keys));
        assert!(!bytes.windows(6).any(|part| part == b"secret"));
        assert_eq!(Entry::decode("a", &bytes, Some(&keys)), Some(entry("secret")));
        assert_eq!(Entry::decode("b", &bytes, Some(&keys)), None, "moved to another key");
        assert_eq!(Entry::decode("a", &bytes, Some(&EncryptionKeys::new(1, &[2; 32]))), None);
        assert_eq!(Entry::decode("a", &bytes, None), None);
        for i in 0..bytes.len() {
            let mut forged = bytes.clone();
            forged[i] ^= 1;
            assert_eq!(Entry::decode("a", &forged, Some(&keys)), None, "byte {i}");
            assert_eq!(Entry::decode("a", &bytes[..i], Some(&keys)), None, "{i} bytes");
        }
        let plain = entry("forged").encode("a", None);
        assert_eq!(Entry::decode("a", &plain, Some(&keys)), None, "not encrypted");
        let missing = Entry { value: None, ..entry("") };
        let bytes = missing.encode("a", Some(&keys));
        assert_eq!(Entry::decode("a", &bytes, Some(&keys)), Some(missing));
        assert_eq!(Entry::decode("a", &bytes[..HEADER_LEN], Some(&keys)), None);
    }

    #[test]
    fn key_rotation_keeps_values_readable() {
        let (old, new) = ([1; 32], [2; 32]);
        let steps = [
            EncryptionKeys::new(1, &old),
            EncryptionKeys::new(1, &old).reads(2, &new),
            EncryptionKeys::new(2, &new).reads(1, &old),
            EncryptionKeys::new(2, &new),
        ];
        // Adjacent steps run concurrently during a rolling restart.
        for (a, b) in steps.iter().zip(&steps[1..]) {
            for (writer, reader) in [(a, b), (b, a)] {
                let bytes = entry("x").encode("k", Some(writer));
                let found = Entry::decode("k", &bytes, Some(reader));
                assert_eq!(found, Some(entry("x")), "{writer:?} {reader:?}");
            }
        }
    }
}
