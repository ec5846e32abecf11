//! The encoding of a cached value.
//!
//! ```text
//!  1  kind           L: lease (being loaded), M: missing in the source, V: value
//!  1  key id         id of the encryption key; 0: not encrypted
//!  8  fresh until    Unix time in milliseconds, little-endian
//!  …  value          MessagePack; if encrypted, a nonce of 24 bytes, the ciphertext, a tag of 16 bytes
//! ```
//!
//! A lease is an `L` and 16 random bytes, so that only its owner can replace it.

use std::any::Any;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::Error;
use crate::keys::EncryptionKeys;

const LEASE: u8 = b'L';
const LEASE_LEN: usize = 17;
const MISSING: u8 = b'M';
const VALUE: u8 = b'V';
pub(crate) const HEADER_LEN: usize = 10;

/// A cached value, or a negative entry.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Entry {
    pub(crate) fresh_until_ms: u64,
    /// `None` is a negative entry: the source has no such value.
    pub(crate) value: Option<Vec<u8>>,
    pub(crate) decoded: Decoded,
}

/// The deserialised value, memoised by the first reader and shared with later ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct Decoded(OnceLock<Arc<dyn Any + Send + Sync>>);

/// Always equal, because it is derived from the entry's bytes.
impl PartialEq for Decoded {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Entry {
    pub(crate) fn new<T: Serialize + ?Sized>(value: Option<&T>) -> Result<Self, Error> {
        let value = value.map(rmp_serde::to_vec_named).transpose().map_err(Error::value)?;
        Ok(Self { fresh_until_ms: 0, value, decoded: Decoded::default() })
    }

    pub(crate) fn get<T: DeserializeOwned>(&self) -> Result<Option<T>, Error> {
        let value = self.value.as_deref().map(rmp_serde::from_slice);
        value.transpose().map_err(Error::value)
    }

    /// The value; a negative entry is an error.
    pub(crate) fn required<T: DeserializeOwned>(&self) -> Result<T, Error> {
        self.get()?.ok_or_else(missing)
    }

    /// The value, deserialised once and shared between readers.
    pub(crate) fn shared<T>(&self) -> Result<Option<Arc<T>>, Error>
    where
        T: DeserializeOwned + Send + Sync + 'static,
    {
        let memoised = self.decoded.0.get().map(|memoised| Arc::clone(memoised).downcast());
        if let Some(Ok(memoised)) = memoised {
            return Ok(Some(memoised));
        }
        let value = self.get()?.map(Arc::new);
        if let Some(value) = &value {
            let value: Arc<T> = Arc::clone(value);
            // Another reader may have set it first, possibly with a different type.
            let _ = self.decoded.0.set(value);
        }
        Ok(value)
    }

    pub(crate) fn shared_required<T>(&self) -> Result<Arc<T>, Error>
    where
        T: DeserializeOwned + Send + Sync + 'static,
    {
        self.shared()?.ok_or_else(missing)
    }

    /// How long the entry stays fresh after Unix time `wall_ms`; zero once it is stale.
    pub(crate) fn remaining(&self, wall_ms: u64) -> Duration {
        Duration::from_millis(self.fresh_until_ms.saturating_sub(wall_ms))
    }

    /// Encodes the entry for storage under the cache key `key`, encrypted if `keys` is given.
    pub(crate) fn encode(&self, key: &str, keys: Option<&EncryptionKeys>) -> Vec<u8> {
        let value = self.value.as_deref();
        let kind = if value.is_some() { VALUE } else { MISSING };
        let mut bytes = vec![kind, keys.map_or(0, EncryptionKeys::newest)];
        bytes.extend(self.fresh_until_ms.to_le_bytes());
        match keys {
            Some(keys) => keys.seal(key, &mut bytes, value.unwrap_or_default()),
            None => bytes.extend(value.unwrap_or_default()),
        }
        bytes
    }

    /// Returns `None` if `bytes` is not an entry or was not encrypted with one of `keys`.
    pub(crate) fn decode(key: &str, bytes: &[u8], keys: Option<&EncryptionKeys>) -> Option<Self> {
        let (header, value) = bytes.split_at_checked(HEADER_LEN)?;
        let value = match keys {
            Some(keys) => keys.open(key, header, value)?,
            None if header[1] == 0 => value.to_vec(),
            None => return None,
        };
        let value = match header[0] {
            VALUE => Some(value),
            MISSING => None,
            _ => return None,
        };
        let fresh_until_ms = u64::from_le_bytes(header[2..].try_into().ok()?);
        Some(Self { fresh_until_ms, value, decoded: Decoded::default() })
    }
}

fn missing() -> Error {
    Error::value("not found in the source")
}

/// A placeholder that is stored under the key while its owner loads the value.
///
/// A lease is stored in place of the value, not as a separate lock. Any write removes it, so a
/// value loaded before that write cannot be cached.
pub(crate) fn new_lease() -> Vec<u8> {
    let mut lease = vec![LEASE; LEASE_LEN];
    fill_random(&mut lease[1..]);
    lease
}

pub(crate) fn is_lease(bytes: &[u8]) -> bool {
    bytes.len() == LEASE_LEN && bytes[0] == LEASE
}

pub(crate) fn fill_random(bytes: &mut [u8]) {
    getrandom::fill(bytes).expect("the OS random number generator is available");
}

/// A uniform random number from 0 to 1.
pub(crate) fn random_fraction() -> f64 {
    let mut bytes = [0; 4];
    fill_random(&mut bytes);
    f64::from(u32::from_le_bytes(bytes)) / f64::from(u32::MAX)
}

pub(crate) fn wall_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |age| age.as_millis() as u64)
}
