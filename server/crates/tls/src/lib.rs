//! TLS configuration: the node's certificate and the CAs that it trusts.
//!
//! `net` encrypts the shards' connections, and tokio-rustls those of the HTTP and control threads.
//! All of them take their configuration from [`Certificates`] when a connection opens, so a reload
//! affects only new connections.

mod certificate;
mod files;
mod p521;
pub mod peers;
mod rejections;

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use rustls::{ServerConfig, ServerConnection};
use velodrome_config::{Config, TlsFiles};

use self::files::FileStamps;

pub use self::files::{client_config, own_client_config};
use self::peers::PeerConfig;
pub use self::rejections::explain;

/// The TLS configuration for each kind of connection.
#[derive(Clone, Debug)]
pub struct Identity {
    /// For Redis and memcached clients.
    pub clients: Arc<ServerConfig>,
    /// For HTTP clients.
    pub http: Arc<ServerConfig>,
    /// For other nodes; `None` if no CA is configured.
    peers: Option<PeerConfig>,
    /// The certificate's expiry as Unix time in seconds.
    expires_s: u64,
    /// The node's own certificate, without the rest of its chain.
    leaf: CertificateDer<'static>,
}

/// The certificates in use, which can change at any time.
#[derive(Debug, Default)]
pub struct Certificates(Mutex<Current>);

#[derive(Debug, Default)]
struct Current {
    files: TlsFiles,
    stamps: FileStamps,
    /// The stamps at the last check for changes.
    checked: FileStamps,
    /// `None` as long as no certificate is configured.
    identity: Option<Identity>,
}

impl Certificates {
    /// Reads the files that `config` names, unless they are in use already. If that fails, the old
    /// certificates stay.
    ///
    /// # Errors
    /// Names the invalid file and what it should contain.
    pub fn configure(&self, config: &Config) -> Result<(), String> {
        let mut current = self.lock();
        if current.files == config.tls {
            return Ok(());
        }
        let stamps = FileStamps::of(&config.tls);
        let identity = files::read(&config.tls)?;
        *current = Current { files: config.tls.clone(), checked: stamps.clone(), stamps, identity };
        Ok(())
    }

    /// The configuration for new connections.
    pub fn identity(&self) -> Result<Identity, String> {
        self.lock().identity.clone().ok_or_else(|| "no certificate is configured".to_owned())
    }

    /// The certificate's expiry as Unix time in seconds; `None` without a certificate.
    pub fn expires_s(&self) -> Option<u64> {
        self.lock().identity.as_ref().map(|identity| identity.expires_s)
    }

    /// Whether the certificate is valid for a host name or IP address.
    pub fn has_name(&self, host: &str) -> bool {
        let (Ok(identity), Ok(name)) = (self.identity(), ServerName::try_from(host)) else {
            return false;
        };
        let parsed = ParsedCertificate::try_from(&identity.leaf);
        parsed.and_then(|it| verify_server_name(&it, &name)).is_ok()
    }

    /// Creates the TLS session for a client connection.
    pub fn accept(&self) -> Result<rustls::Connection, String> {
        let session = ServerConnection::new(self.identity()?.clients);
        session.map(Into::into).map_err(|error| error.to_string())
    }

    /// The user names in a client's verified certificate, by `--tls-auth-clients-user`.
    ///
    /// # Errors
    /// If the certificate cannot be read. The client must then not be served as another user.
    pub fn user_names(&self, certificate: Option<&[u8]>) -> Result<Vec<String>, String> {
        let Some(certificate) = certificate else { return Ok(Vec::new()) };
        let field = self.lock().files.auth_clients_user;
        let names = certificate::user_names(certificate, field);
        names.map_err(|error| {
            format!("cannot read the user name in a client's certificate: {error}")
        })
    }

    /// The configuration for new connections between nodes.
    fn peers(&self) -> io::Result<PeerConfig> {
        let peers = self.identity().map_err(io::Error::other)?.peers;
        peers.ok_or_else(|| io::Error::other("tls-cluster: set tls-ca-cert-file"))
    }

    /// Reloads the files if they have changed. It must be called at regular intervals.
    pub fn reload_if_changed(&self) {
        let files = self.lock().files.clone();
        let stamps = FileStamps::of(&files);
        // Several files are not replaced atomically, so wait until they are stable for one
        // interval.
        let is_settled = std::mem::replace(&mut self.lock().checked, stamps.clone()) == stamps;
        if !is_settled || self.lock().stamps == stamps {
            return;
        }
        let read = files::read(&files);
        let mut current = self.lock();
        if current.files != files {
            return;
        }
        // Report an invalid file only once.
        current.stamps = stamps;
        match read {
            Ok(identity) => {
                current.identity = identity;
                tracing::info!("the certificate has changed: new connections use it");
            }
            Err(error) => tracing::error!("{error}: the previous certificate stays in use"),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Current> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
