use std::time::Duration;

use crate::Cache;
use crate::error::Error;
use crate::keys::EncryptionKeys;

/// The client's configuration.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) timeout: Duration,
    pub(crate) load_timeout: Duration,
    pub(crate) connections: usize,
    pub(crate) near_bytes: usize,
    /// `None` stores values unencrypted.
    pub(crate) keys: Option<EncryptionKeys>,
    #[cfg(feature = "tls")]
    pub(crate) certificates: Option<redis::TlsCertificates>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            timeout: Duration::from_millis(500),
            load_timeout: Duration::from_secs(10),
            connections: 4,
            near_bytes: 0,
            keys: None,
            #[cfg(feature = "tls")]
            certificates: None,
        }
    }
}

/// Configures a [`Cache`]. The defaults suit a cache in the same data centre.
#[must_use = "call `build` to create the cache"]
pub struct Builder {
    pub(crate) address: String,
    pub(crate) settings: Settings,
}

impl Builder {
    /// Timeout for one cache request, including connecting. The default is 500 ms.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.settings.timeout = timeout;
        self
    }

    /// How long one load from the source may take. The default is 10 s.
    ///
    /// A caller waits this long for another process's load. If that one dies or times out, a second
    /// load starts, so a call can take twice as long.
    pub fn load_timeout(mut self, load_timeout: Duration) -> Self {
        self.settings.load_timeout = load_timeout;
        self
    }

    /// Number of connections per node. The default is 4.
    pub fn connections(mut self, connections: usize) -> Self {
        self.settings.connections = connections;
        self
    }

    /// Capacity of the near cache, which keeps values in this process until the server invalidates
    /// them (client-side caching). The default is 0, which disables it. Values decoded by a
    /// [`Typed`](crate::Typed) handle use additional memory.
    pub fn near_bytes(mut self, near_bytes: usize) -> Self {
        self.settings.near_bytes = near_bytes;
        self
    }

    /// Encrypts all values.
    #[cfg(feature = "encryption")]
    pub fn encrypt(mut self, keys: EncryptionKeys) -> Self {
        self.settings.keys = Some(keys);
        self
    }

    /// The CA certificate (PEM) for verifying the server, if it is not in the system's trust store.
    /// For `rediss://`.
    #[cfg(feature = "tls")]
    pub fn trust(mut self, authority: impl Into<Vec<u8>>) -> Self {
        self.certificates().root_cert = Some(authority.into());
        self
    }

    /// The client certificate and private key (PEM) for mutual TLS. For `rediss://`.
    #[cfg(feature = "tls")]
    pub fn identify(mut self, certificate: impl Into<Vec<u8>>, key: impl Into<Vec<u8>>) -> Self {
        let (client_cert, client_key) = (certificate.into(), key.into());
        self.certificates().client_tls = Some(redis::ClientTlsConfig { client_cert, client_key });
        self
    }

    #[cfg(feature = "tls")]
    fn certificates(&mut self) -> &mut redis::TlsCertificates {
        let none = redis::TlsCertificates { client_tls: None, root_cert: None };
        self.settings.certificates.get_or_insert(none)
    }

    /// Creates the client. It connects on first use.
    pub fn build(self) -> Result<Cache, Error> {
        Cache::open(&self.address, self.settings)
    }
}
