//! TLS certificate settings.

use std::path::PathBuf;

use super::ClientCertificates;

/// Certificate paths and the client authentication mode.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// This node's certificate, followed by any intermediate certificates.
    pub certificate: Option<PathBuf>,
    /// The certificate's private key.
    pub key: Option<PathBuf>,
    /// Trusted CA certificates.
    pub ca_certificates: Option<PathBuf>,
    /// Whether clients must present a certificate; see `client_certificates`.
    pub auth_clients: Option<ClientCertificates>,
}

impl TlsFiles {
    /// The effective client authentication mode. As in Redis, certificates are required by default,
    /// but only if there are CA certificates to verify them against.
    pub fn client_certificates(&self) -> ClientCertificates {
        self.auth_clients.unwrap_or(match self.ca_certificates {
            Some(_) => ClientCertificates::Yes,
            None => ClientCertificates::No,
        })
    }
}
