//! TLS certificate settings.

use std::path::PathBuf;

use super::{CertificateUser, ClientCertificates};

/// Certificate paths, and the rules for TLS handshakes.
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
    /// The part of a client's certificate that names its ACL user.
    pub auth_clients_user: CertificateUser,
    /// The protocol versions that are accepted.
    pub protocols: TlsProtocols,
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

/// The TLS versions that are accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsProtocols {
    /// TLS 1.2 and 1.3.
    #[default]
    Both,
    /// Only TLS 1.2.
    Tls12,
    /// Only TLS 1.3.
    Tls13,
}

impl TlsProtocols {
    /// Parses a list such as `TLSv1.2 TLSv1.3`. It may name older versions, which are never offered.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let lower = text.to_ascii_lowercase();
        let names: Vec<_> = lower.split([' ', ',']).filter(|it| !it.is_empty()).collect();
        let are_known =
            names.iter().all(|it| ["tlsv1", "tlsv1.1", "tlsv1.2", "tlsv1.3"].contains(it));
        match (names.contains(&"tlsv1.2"), names.contains(&"tlsv1.3")) {
            _ if names.is_empty() => Ok(Self::Both),
            (true, true) if are_known => Ok(Self::Both),
            (true, false) if are_known => Ok(Self::Tls12),
            (false, true) if are_known => Ok(Self::Tls13),
            _ => Err(format!("'{text}' is invalid: expected TLSv1.2, TLSv1.3 or both")),
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Both => "TLSv1.2 TLSv1.3",
            Self::Tls12 => "TLSv1.2",
            Self::Tls13 => "TLSv1.3",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_protocols_needs_one_that_is_offered() {
        use TlsProtocols::{Both, Tls12, Tls13};
        for (text, expected) in [
            ("", Some(Both)),
            ("TLSv1.3,tlsv1.2", Some(Both)),
            ("TLSv1 TLSv1.1 TLSv1.2", Some(Tls12)),
            ("TLSv1.3", Some(Tls13)),
            ("TLSv1.1", None),
            ("TLSv1.2 TLS1.3", None),
        ] {
            assert_eq!(TlsProtocols::parse(text).ok(), expected, "{text}");
        }
    }
}
