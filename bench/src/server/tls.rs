//! The TLS client, and a certificate for the servers of one measurement.

use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, anyhow};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, Connection, StreamOwned};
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
pub struct TlsClient {
    config: Arc<ClientConfig>,
    host: ServerName<'static>,
}

impl Certificate {
    /// # Errors
    /// If its files cannot be written.
    pub fn new() -> Result<Certificate> {
        let dir = TempDir::with_prefix("velodrome-bench-")?;
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certificate = CertificateParams::new([NAME.to_owned()])?.self_signed(&key)?;
        fs::write(dir.path().join(CERTIFICATE), certificate.pem())?;
        fs::write(dir.path().join(KEY), key.serialize_pem())?;
        let client = TlsClient::new(NAME, &dir.path().join(CERTIFICATE), None)?;
        Ok(Certificate { dir, client })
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
    /// A client that expects a certificate for `host`, and may present a certificate and key of its own.
    pub(crate) fn new(
        host: &str,
        authorities: &Path,
        client_cert: Option<(&Path, &Path)>,
    ) -> Result<TlsClient> {
        let config = velodrome_tls::client_config(authorities, client_cert);
        let mut config = Arc::unwrap_or_clone(config.map_err(|error| anyhow!(error))?);
        config.resumption = Resumption::disabled();
        Ok(TlsClient { config: Arc::new(config), host: host.to_owned().try_into()? })
    }

    /// The same client for a server with another name.
    pub(crate) fn for_host(&self, host: &str) -> Result<TlsClient> {
        Ok(TlsClient { config: self.config.clone(), host: host.to_owned().try_into()? })
    }

    /// Encrypts a blocking connection.
    pub(crate) fn wrap(
        &self,
        stream: TcpStream,
    ) -> Result<StreamOwned<ClientConnection, TcpStream>> {
        Ok(StreamOwned::new(ClientConnection::new(self.config.clone(), self.host.clone())?, stream))
    }

    pub(crate) fn new_session(&self) -> Result<Connection, rustls::Error> {
        ClientConnection::new(self.config.clone(), self.host.clone()).map(Into::into)
    }
}
