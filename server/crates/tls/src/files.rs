//! Loads certificates and private keys from PEM files.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::{Ticketer, cipher_suite, kx_group};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::version::{TLS12, TLS13};
use rustls::{
    ClientConfig, ConfigBuilder, RootCertStore, ServerConfig, SupportedProtocolVersion,
    WantsVerifier,
};
use velodrome_config::{ClientCertificates, TlsFiles, TlsProtocols};

use super::certificate::Certificate;
use super::peers::{AnyNameVerifier, PeerConfig};
use super::rejections::{LoggingVerifier, SUPPORTED_KEYS, explain};
use super::{Identity, p521};

/// Detects file changes by ctime and inode; `None` for a missing file. Uses ctime because copying
/// tools can preserve mtime.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FileStamps([Option<(i64, i64, u64)>; 3]);

impl FileStamps {
    pub(super) fn of(files: &TlsFiles) -> Self {
        Self([&files.certificate, &files.key, &files.ca_certificates].map(|path| {
            let file = std::fs::metadata(path.as_ref()?).ok()?;
            Some((file.ctime(), file.ctime_nsec(), file.ino()))
        }))
    }
}

/// Builds the TLS configurations for RESP, HTTP and peer connections from the PEM files. Returns
/// `None` if no certificate is configured.
pub(super) fn read(files: &TlsFiles) -> Result<Option<Identity>, String> {
    let (Some(certificate), Some(key)) = (&files.certificate, &files.key) else { return Ok(None) };
    let chain = chain("tls-cert-file", certificate)?;
    let expires_s = expires_s(&chain[0], certificate)?;
    let leaf = chain[0].clone();
    let key = private_key("tls-key-file", key)?;
    let authorities = files.ca_certificates.as_deref();
    let authorities =
        authorities.map(|path| self::authorities("tls-ca-cert-file", path)).transpose()?;
    let provider = Arc::new(provider());
    let failed = |error: &rustls::Error| match error {
        rustls::Error::InconsistentKeys(_) => {
            "tls-key-file: the key does not belong to the certificate in tls-cert-file".to_owned()
        }
        error => format!("tls-cert-file: {}: {}", certificate.display(), explain(error)),
    };
    let peers = authorities.clone().map(|authorities| {
        PeerConfig::new(chain.clone(), key.clone_key(), authorities, provider.clone())
    });
    let peers = peers.transpose().map_err(|error| failed(&error))?;
    let builder = ServerConfig::builder_with_provider(provider.clone());
    let versions: &[&SupportedProtocolVersion] = match files.protocols {
        TlsProtocols::Both => &[&TLS13, &TLS12],
        TlsProtocols::Tls12 => &[&TLS12],
        TlsProtocols::Tls13 => &[&TLS13],
    };
    let builder = builder.with_protocol_versions(versions).map_err(|error| failed(&error))?;
    let builder = match (authorities, files.client_certificates()) {
        (_, ClientCertificates::No) => builder.with_no_client_auth(),
        (None, _) => return Err("tls-auth-clients: set tls-ca-cert-file too".to_owned()),
        (Some(authorities), policy) => {
            let verifier = WebPkiClientVerifier::builder_with_provider(authorities, provider);
            let verifier = match policy {
                ClientCertificates::Optional => verifier.allow_unauthenticated(),
                _ => verifier,
            };
            let verifier =
                verifier.build().map_err(|error| format!("tls-ca-cert-file: {error}"))?;
            builder.with_client_cert_verifier(Arc::new(LoggingVerifier::new(verifier)))
        }
    };
    let mut clients = builder.with_single_cert(chain, key).map_err(|error| failed(&error))?;
    clients.ignore_client_order = true;
    // Session tickets let a client resume on any shard, which saves the signature.
    clients.ticketer = Ticketer::new().map_err(|error| failed(&error))?;
    clients.session_storage = Arc::new(NoServerSessionStorage {});
    clients.send_tls13_tickets = 1;
    let mut http = clients.clone();
    http.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Some(Identity { clients: Arc::new(clients), http: Arc::new(http), peers, expires_s, leaf }))
}

/// A certificate's expiry as Unix time in seconds. Clients reject it from then on.
fn expires_s(certificate: &CertificateDer<'_>, path: &Path) -> Result<u64, String> {
    let Certificate { not_before, not_after: expires, .. } = Certificate::parse(certificate)
        .map_err(|error| format!("tls-cert-file: {}: {error}", path.display()))?;
    let (now_s, expires_s) = (UnixTime::now().as_secs(), expires.unix_duration().as_secs());
    if now_s > expires_s || not_before.is_some_and(|it| now_s < it.unix_duration().as_secs()) {
        let path = path.display();
        tracing::warn!(
            "tls-cert-file: {path} is expired or not yet valid (not after {expires}), so clients \
             reject it: renew it"
        );
    }
    Ok(expires_s)
}

/// The configuration of a client that trusts the CAs in `authorities`, and optionally presents a
/// client certificate and key.
pub fn client_config(
    authorities: &Path,
    client_cert: Option<(&Path, &Path)>,
) -> Result<Arc<ClientConfig>, String> {
    let roots = self::authorities("--cacert", authorities)?;
    let builder = client_builder()?.with_root_certificates(roots);
    let Some((certificate, key)) = client_cert else {
        return Ok(Arc::new(builder.with_no_client_auth()));
    };
    let (chain, key) = (chain("--cert", certificate)?, private_key("--key", key)?);
    let config = builder.with_client_auth_cert(chain, key);
    config.map(Arc::new).map_err(|error| format!("--cert: {}", explain(&error)))
}

/// The configuration of a client that shares the node's settings: it pins the node's certificate,
/// ignoring the hostname, and presents the same certificate.
pub fn own_client_config(files: &TlsFiles) -> Result<Arc<ClientConfig>, String> {
    let (Some(certificate), Some(key)) = (&files.certificate, &files.key) else {
        return Err("TLS needs --cacert FILE".to_owned());
    };
    let chain = chain("tls-cert-file", certificate)?;
    let key = private_key("tls-key-file", key)?;
    let verifier = Arc::new(AnyNameVerifier::Certificate(chain[0].clone()));
    let builder = client_builder()?.dangerous().with_custom_certificate_verifier(verifier);
    let config = builder.with_client_auth_cert(chain, key);
    config.map(Arc::new).map_err(|error| format!("tls-cert-file: {}", explain(&error)))
}

fn client_builder() -> Result<ConfigBuilder<ClientConfig, WantsVerifier>, String> {
    let builder = ClientConfig::builder_with_provider(Arc::new(provider()));
    builder.with_safe_default_protocol_versions().map_err(|error| error.to_string())
}

/// The cipher suites in order of preference. A TLS 1.2 connection with AES ends after 16 million
/// replies, because that version cannot rekey; ChaCha20 has no such limit.
fn provider() -> CryptoProvider {
    let cipher_suites = vec![
        cipher_suite::TLS13_AES_128_GCM_SHA256,
        cipher_suite::TLS13_AES_256_GCM_SHA384,
        cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
        cipher_suite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
        cipher_suite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
        cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
        cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
        cipher_suite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
        cipher_suite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
    ];
    // rustls would prefer SECP384R1, for which clients send no initial key share: each handshake
    // would take an extra round trip and several times the CPU time.
    let kx_groups = vec![kx_group::X25519, kx_group::SECP256R1];
    CryptoProvider { cipher_suites, kx_groups, ..p521::PROVIDER.clone() }
}

/// Loads the trusted CA certificates.
fn authorities(setting: &str, path: &Path) -> Result<Arc<RootCertStore>, String> {
    let (mut authorities, certificates) = (RootCertStore::empty(), certificates(setting, path)?);
    let unusable: Vec<String> = certificates.iter().filter_map(unsupported_key).collect();
    // A bundle may have authorities that no peer uses.
    if unusable.len() == certificates.len() {
        return Err(format!("{setting}: {}: {}", path.display(), unusable[0]));
    }
    unusable.iter().for_each(|cause| tracing::warn!("{setting}: {}: {cause}", path.display()));
    for certificate in certificates {
        let added = authorities.add(certificate);
        added.map_err(|error| format!("{setting}: {}: {error}", path.display()))?;
    }
    Ok(Arc::new(authorities))
}

/// Loads a certificate that this side presents, followed by its intermediates.
fn chain(setting: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let chain = certificates(setting, path)?;
    match unsupported_key(&chain[0]) {
        Some(cause) => Err(format!("{setting}: {}: {cause}", path.display())),
        None => Ok(chain),
    }
}

/// Why a certificate's key can neither sign nor verify here, if that is so.
fn unsupported_key(certificate: &CertificateDer<'_>) -> Option<String> {
    let certificate = Certificate::parse(certificate).ok()?;
    let mut algorithms = p521::PROVIDER.signature_verification_algorithms.all.iter();
    if algorithms.any(|it| *it.public_key_alg_id() == *certificate.key_algorithm) {
        return None;
    }
    let (subject, name) = (&certificate.subject, certificate.unsupported_key_name());
    Some(format!(
        "the key of {subject:?} uses {name}, which is not supported: use {SUPPORTED_KEYS}"
    ))
}

fn certificates(setting: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    read_pem(setting, path, "certificates in PEM", |text| {
        let found: Vec<_> = CertificateDer::pem_slice_iter(text).collect::<Result<_, _>>()?;
        if found.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(found) }
    })
}

fn private_key(setting: &str, path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let expected = "a private key in PEM without a password (`openssl pkey` removes one)";
    read_pem(setting, path, expected, PrivateKeyDer::from_pem_slice)
}

fn read_pem<T>(
    setting: &str,
    path: &Path,
    expected: &str,
    parse: fn(&[u8]) -> Result<T, pem::Error>,
) -> Result<T, String> {
    let file = format!("{setting}: {}", path.display());
    let bytes = std::fs::read(path).map_err(|error| format!("{file}: {error}"))?;
    // Each byte-order mark would hide a section. Concatenated files have several.
    let text = String::from_utf8_lossy(&bytes).replace('\u{feff}', "");
    parse(text.as_bytes()).map_err(|error| format!("{file}: {error}: expected {expected}"))
}
