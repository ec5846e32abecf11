//! Settings of certificates.

use std::path::PathBuf;

use super::ClientCertificates;

/// Where the certificates are, and who must show one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// This node's certificate, and those between it and its authority.
    pub certificate: Option<PathBuf>,
    /// The key of the certificate.
    pub key: Option<PathBuf>,
    /// Certificates of the authorities whom this node trusts.
    pub authorities: Option<PathBuf>,
    /// Whether clients show a certificate; see `client_certificates`.
    pub auth_clients: Option<ClientCertificates>,
}

impl TlsFiles {
    /// Whether clients show a certificate. As in Redis they must, unless told otherwise; but without
    /// `authorities` nobody could check it.
    pub fn client_certificates(&self) -> ClientCertificates {
        self.auth_clients.unwrap_or(match self.authorities {
            Some(_) => ClientCertificates::Yes,
            None => ClientCertificates::No,
        })
    }
}
