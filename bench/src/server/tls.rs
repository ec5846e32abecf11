//! A certificate for the servers of one measurement, and the client that trusts it.

use std::fs;
use std::sync::Arc;

use anyhow::{Result, anyhow};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::client::Resumption;
use rustls::{ClientConfig, ClientConnection, Connection};
use tempfile::TempDir;

const NAME: &str = "localhost";
const CERTIFICATE: &str = "server.pem";
const KEY: &str = "server.key";

/// A self-signed certificate with a P-256 key. Dropping it removes its files.
pub struct Certificate {
    dir: TempDir,
    client: TlsClient,
}

/// Creates TLS sessions. Resumption is disabled, so every connection does a full handshake.
#[derive(Clone, Debug)]
pub struct TlsClient(Arc<ClientConfig>);

impl Certificate {
    /// # Errors
    /// If its files cannot be written.
    pub fn new() -> Result<Certificate> {
        let dir = TempDir::with_prefix("velodrome-bench-")?;
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certificate = CertificateParams::new([NAME.to_owned()])?.self_signed(&key)?;
        fs::write(dir.path().join(CERTIFICATE), certificate.pem())?;
        fs::write(dir.path().join(KEY), key.serialize_pem())?;
        let config = velodrome_tls::client_config(&dir.path().join(CERTIFICATE), None);
        let mut config = Arc::unwrap_or_clone(config.map_err(|error| anyhow!(error))?);
        config.resumption = Resumption::disabled();
        Ok(Certificate { dir, client: TlsClient(Arc::new(config)) })
    }

    /// The flags that open a TLS port with this certificate; the same for Velodrome, Redis and
    /// Valkey.
    pub(super) fn flags(&self, port: u16) -> Vec<String> {
        let file = |name| self.dir.path().join(name).display().to_string();
        let flags = [
            ("--tls-port", port.to_string()),
            ("--tls-cert-file", file(CERTIFICATE)),
            ("--tls-key-file", file(KEY)),
            ("--tls-auth-clients", "no".to_owned()),
        ];
        flags.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]).collect()
    }

    pub(super) fn client(&self) -> TlsClient {
        self.client.clone()
    }
}

impl TlsClient {
    pub(crate) fn new_session(&self) -> Result<Connection, rustls::Error> {
        let name = NAME.try_into().expect("a valid server name");
        ClientConnection::new(self.0.clone(), name).map(Into::into)
    }
}

impl PartialEq for TlsClient {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for TlsClient {}
