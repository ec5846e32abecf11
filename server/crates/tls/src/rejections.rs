//! Why a certificate is rejected. The peer gets only an alert, so the server log has the cause.

use std::sync::{Arc, Mutex, PoisonError};

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::certificate::Certificate;

/// At most this many different rejections are logged in one minute.
const LOGGED_MAX: usize = 16;

const VERSION_1: &str = "the certificate has no extensions (X.509 version 1), but \
    version 3 is required: sign it again with `openssl x509 -req -extfile FILE`, where FILE has a \
    line such as subjectAltName=DNS:HOST";

pub(super) const SUPPORTED_KEYS: &str =
    "ECDSA on P-256, P-384 or P-521, Ed25519, or RSA with 2048 to 4096 bits";

/// The cause and cure for errors of the verifier, which has no stable type for some of them.
const EXPLANATIONS: [(&str, &str); 5] = [
    (
        "UnsupportedSignatureAlgorithm",
        "a signature uses an unsupported curve or hash function: use P-256, P-384, P-521, Ed25519 \
         or RSA, with SHA-256 or SHA-384",
    ),
    (
        "failed to parse private key",
        "its private key is damaged or of an unsupported size: RSA needs 2048 to 4096 bits",
    ),
    ("UnsupportedCertVersion", VERSION_1),
    (
        "CaUsedAsEndEntity",
        "the certificate is that of a CA: make one with `-addext basicConstraints=CA:FALSE`",
    ),
    (
        "UnknownIssuer",
        "no trusted CA has signed the certificate: add its CA to the trusted ones, or its \
         intermediate certificates to its file",
    ),
];

/// The text of a TLS error, with cause and cure if it is a common one about a certificate.
pub fn explain(error: &dyn std::error::Error) -> String {
    let text = error.to_string();
    let found = EXPLANATIONS.into_iter().find(|(name, _)| text.contains(name));
    found.map_or(text, |(_, explanation)| explanation.to_owned())
}

/// Logs the client certificates that another verifier rejects.
#[derive(Debug)]
pub(super) struct LoggingVerifier {
    inner: Arc<dyn ClientCertVerifier>,
    /// The current minute, and the subjects and causes that were logged in it.
    logged: Mutex<(u64, Vec<(String, String)>)>,
}

impl LoggingVerifier {
    pub(super) fn new(inner: Arc<dyn ClientCertVerifier>) -> Self {
        Self { inner, logged: Mutex::default() }
    }

    fn log(&self, certificate: &CertificateDer<'_>, error: &Error, now: UnixTime) {
        let subject =
            Certificate::parse(certificate).map_or("unreadable".to_owned(), |it| it.subject);
        let rejection = (subject, explain(error));
        let mut logged = self.logged.lock().unwrap_or_else(PoisonError::into_inner);
        if logged.0 != now.as_secs() / 60 {
            *logged = (now.as_secs() / 60, Vec::new());
        }
        if logged.1.len() < LOGGED_MAX && !logged.1.contains(&rejection) {
            tracing::warn!(subject = ?rejection.0, "rejected a TLS client: {}", rejection.1);
            logged.1.push(rejection);
        }
    }
}

impl ClientCertVerifier for LoggingVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.inner.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.inner.verify_client_cert(certificate, intermediates, now);
        verified.inspect_err(|error| self.log(certificate, error, now))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}
