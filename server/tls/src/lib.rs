//! Encryption: what this node shows to others, and whom it trusts.
//!
//! `net` encrypts the connections of the shards, and tokio-rustls those of the HTTP thread and of the
//! control thread. All of them take their configuration from [`Certificates`] when a connection begins.
//! So new connections use new certificates, and old ones go on.

mod files;
pub mod peers;

use std::io;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustls::{ServerConfig, ServerConnection};
use velodrome_config::{Config, TlsFiles};

use self::files::Stamps;

pub use self::files::{client_config, own_client_config};
use self::peers::Peers;

/// How often the files are looked at.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// What connections of each kind begin with.
#[derive(Clone, Debug)]
pub struct Identity {
    /// For clients of Redis and memcached.
    pub clients: Arc<ServerConfig>,
    /// For clients of HTTP.
    pub http: Arc<ServerConfig>,
    /// For other nodes; `None` without authorities.
    peers: Option<Peers>,
    /// When the certificate ends, in seconds since 1970.
    expires_s: u64,
}

/// The certificates in use, which can change at any time.
#[derive(Debug, Default)]
pub struct Certificates(Mutex<Current>);

#[derive(Debug, Default)]
struct Current {
    files: TlsFiles,
    stamps: Stamps,
    /// `None` as long as no certificate is configured.
    identity: Option<Identity>,
}

impl Certificates {
    /// Reads the files that `config` names, unless they are in use already. If that fails, the old
    /// certificates stay.
    ///
    /// # Errors
    /// Says which file is wrong, and what it should hold.
    pub fn configure(&self, config: &Config) -> Result<(), String> {
        let mut current = self.lock();
        if current.files == config.tls {
            return Ok(());
        }
        let stamps = Stamps::of(&config.tls);
        let identity = files::read(&config.tls)?;
        *current = Current { files: config.tls.clone(), stamps, identity };
        Ok(())
    }

    /// What new connections begin with.
    pub fn identity(&self) -> Result<Identity, String> {
        self.lock().identity.clone().ok_or_else(|| "no certificate is configured".to_owned())
    }

    /// When the certificate ends, in seconds since 1970. `None` without one.
    pub fn expires_s(&self) -> Option<u64> {
        self.lock().identity.as_ref().map(|identity| identity.expires_s)
    }

    /// Begins the encryption of a client's connection.
    pub fn accept(&self) -> Result<rustls::Connection, String> {
        let session = ServerConnection::new(self.identity()?.clients);
        session.map(Into::into).map_err(|error| error.to_string())
    }

    /// What new connections between nodes begin with.
    fn peers(&self) -> io::Result<Peers> {
        let peers = self.identity().map_err(io::Error::other)?.peers;
        peers.ok_or_else(|| io::Error::other("tls-cluster: set tls-ca-cert-file"))
    }

    /// Reads the files again if they have changed. `before` is what this saw the last time.
    fn look(&self, before: &mut Stamps) {
        let files = self.lock().files.clone();
        let stamps = Stamps::of(&files);
        // Somebody who replaces several files needs a moment.
        let is_settled = std::mem::replace(before, stamps.clone()) == stamps;
        if !is_settled || self.lock().stamps == stamps {
            return;
        }
        let read = files::read(&files);
        let mut current = self.lock();
        if current.files != files {
            return;
        }
        // A wrong file is reported once.
        current.stamps = stamps;
        match read {
            Ok(identity) => {
                current.identity = identity;
                tracing::info!("the certificate has changed: new connections use it");
            }
            Err(error) => tracing::error!("{error}: the certificate before stays in use"),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Current> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Looks at the files until it is dropped.
pub struct Watch {
    _stop: Sender<()>,
}

impl Watch {
    /// Begins to look at the files.
    ///
    /// # Errors
    /// Says why there is no thread for it.
    pub fn start(certificates: Arc<Certificates>) -> Result<Self, String> {
        let (stop, stopped) = channel::<()>();
        let body = move || {
            let mut before = certificates.lock().stamps.clone();
            while stopped.recv_timeout(LOOK_EVERY) == Err(RecvTimeoutError::Timeout) {
                certificates.look(&mut before);
            }
        };
        let thread = std::thread::Builder::new().name("certificates".to_owned()).spawn(body);
        thread.map_err(|error| format!("the thread for certificates could not start: {error}"))?;
        Ok(Self { _stop: stop })
    }
}
