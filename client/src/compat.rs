//! Deprecated names, kept for backward compatibility.

#![allow(deprecated)]

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::builder::Settings;
use crate::{BoxError, Cache, Error, Ttl};

#[cfg(feature = "tls")]
pub use redis::{ClientTlsConfig, TlsCertificates};

/// The earlier name of [`EncryptionKeys`](crate::EncryptionKeys).
#[cfg(feature = "encryption")]
#[deprecated(note = "use `EncryptionKeys`")]
pub type Keys = crate::EncryptionKeys;

/// Client configuration; superseded by [`Builder`](crate::Builder).
#[deprecated(note = "use `Cache::builder`")]
#[derive(Clone, Debug)]
pub struct Options {
    /// See [`Builder::timeout`](crate::Builder::timeout).
    pub timeout: Duration,
    /// See [`Builder::load_timeout`](crate::Builder::load_timeout).
    pub patience: Duration,
    /// See [`Builder::connections`](crate::Builder::connections).
    pub connections: usize,
    /// See [`Builder::near_bytes`](crate::Builder::near_bytes).
    pub near_bytes: usize,
    /// See [`Builder::encrypt`](crate::Builder::encrypt).
    #[cfg(feature = "encryption")]
    pub keys: Option<crate::EncryptionKeys>,
    /// See [`Builder::trust`](crate::Builder::trust) and [`Builder::identify`](crate::Builder::identify).
    #[cfg(feature = "tls")]
    pub certificates: Option<redis::TlsCertificates>,
}

impl Default for Options {
    fn default() -> Self {
        let Settings { timeout, load_timeout, connections, near_bytes, .. } = Settings::default();
        Self {
            timeout,
            patience: load_timeout,
            connections,
            near_bytes,
            #[cfg(feature = "encryption")]
            keys: None,
            #[cfg(feature = "tls")]
            certificates: None,
        }
    }
}

impl From<Options> for Settings {
    fn from(options: Options) -> Self {
        Self {
            timeout: options.timeout,
            load_timeout: options.patience,
            connections: options.connections,
            near_bytes: options.near_bytes,
            #[cfg(feature = "encryption")]
            keys: options.keys,
            #[cfg(not(feature = "encryption"))]
            keys: None,
            #[cfg(feature = "tls")]
            certificates: options.certificates,
        }
    }
}

impl Cache {
    /// Like [`Cache::new`], with custom settings.
    #[deprecated(note = "use `Cache::builder`")]
    pub fn with_options(address: &str, options: Options) -> Result<Self, Error> {
        Self::open(address, options.into())
    }

    /// Like [`Cache::optionally_get_with`], but takes a future, which is constructed even on a hit.
    #[deprecated(note = "use `get_with` or `optionally_get_with`, which take a closure")]
    pub async fn get_or_load<T, E>(
        &self,
        key: &str,
        ttl: impl Into<Ttl>,
        load: impl Future<Output = Result<Option<T>, E>> + Send + 'static,
    ) -> Result<Option<T>, Error>
    where
        T: Serialize + DeserializeOwned + Send + 'static,
        E: Into<BoxError> + Send + 'static,
    {
        self.optionally_get_with(key, ttl, || load).await
    }
}
