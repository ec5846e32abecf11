//! Optional mutual TLS between nodes.
//!
//! Both nodes present a certificate signed by a trusted CA. The hostname is not verified, since
//! node addresses change. They prove cluster membership with the cluster secret, which is bound to
//! the TLS session (channel binding), so a man in the middle cannot relay their proofs.

use std::io;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{
    ClientConfig, DigitallySignedStruct, Error, RootCertStore, ServerConfig, SignatureScheme,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use tokio_util::either::Either;

use super::Certificates;
use super::p521::PROVIDER;
use super::rejections::{LoggingVerifier, explain};

/// A connection to another node.
pub type PeerStream<Socket> = Either<Socket, TlsStream<Socket>>;

/// The TLS configuration for connections between nodes.
#[derive(Clone, Debug)]
pub struct PeerConfig {
    accept: Arc<ServerConfig>,
    connect: Arc<ClientConfig>,
}

impl PeerConfig {
    pub(super) fn new(
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
        authorities: Arc<RootCertStore>,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, Error> {
        let verifier =
            WebPkiClientVerifier::builder_with_provider(authorities.clone(), provider.clone());
        let verifier = verifier.build().map_err(|error| Error::General(error.to_string()))?;
        let verifier = Arc::new(LoggingVerifier::new(verifier));
        let accept = ServerConfig::builder_with_provider(provider.clone());
        let accept = accept.with_protocol_versions(&[&TLS13])?.with_client_cert_verifier(verifier);
        let mut accept = accept.with_single_cert(chain.clone(), key.clone_key())?;
        accept.session_storage = Arc::new(NoServerSessionStorage {});
        accept.send_tls13_tickets = 0;
        let verifier = Arc::new(AnyNameVerifier::Authorities(authorities));
        let connect =
            ClientConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13])?;
        let connect = connect.dangerous().with_custom_certificate_verifier(verifier);
        let mut connect = connect.with_client_auth_cert(chain, key)?;
        connect.resumption = Resumption::disabled();
        connect.enable_sni = false;
        Ok(Self { accept: Arc::new(accept), connect: Arc::new(connect) })
    }
}

/// Encrypts a connection that another node has opened, if there are `certificates`.
pub async fn accept<Socket: AsyncRead + AsyncWrite + Unpin>(
    stream: Socket,
    certificates: Option<&Certificates>,
) -> io::Result<PeerStream<Socket>> {
    let Some(certificates) = certificates else { return Ok(Either::Left(stream)) };
    let stream = TlsAcceptor::from(certificates.peers()?.accept).accept(stream).await?;
    Ok(Either::Right(stream.into()))
}

/// Encrypts a connection that this node has opened, if there are `certificates`.
pub async fn connect<Socket: AsyncRead + AsyncWrite + Unpin>(
    stream: Socket,
    certificates: Option<&Certificates>,
) -> io::Result<PeerStream<Socket>> {
    let Some(certificates) = certificates else { return Ok(Either::Left(stream)) };
    let placeholder_name = ServerName::try_from("node.invalid").expect("a valid DNS name");
    let connector = TlsConnector::from(certificates.peers()?.connect);
    let stream = connector.connect(placeholder_name, stream).await.map_err(|error| {
        let text = format!(
            "{}: give all nodes --tls-cluster and certificates signed by the same CA",
            explain(&error)
        );
        io::Error::new(error.kind(), text)
    })?;
    Ok(Either::Right(stream.into()))
}

/// The bytes that bind the cluster secret to this connection's TLS session; none without TLS.
pub fn session_binding<Socket>(stream: &PeerStream<Socket>) -> io::Result<Vec<u8>> {
    let Either::Right(stream) = stream else { return Ok(Vec::new()) };
    let (label, binding) = (b"EXPORTER-velodrome-peers", [0_u8; 32]);
    let binding = match stream {
        TlsStream::Client(stream) => {
            stream.get_ref().1.export_keying_material(binding, label, None)
        }
        TlsStream::Server(stream) => {
            stream.get_ref().1.export_keying_material(binding, label, None)
        }
    };
    Ok(binding.map_err(io::Error::other)?.to_vec())
}

/// The underlying socket.
pub fn socket_of<Socket>(stream: &PeerStream<Socket>) -> &Socket {
    match stream {
        Either::Left(stream) => stream,
        Either::Right(stream) => stream.get_ref().0,
    }
}

/// The socket and TLS session, for handing the connection to a shard.
pub fn into_parts<Socket>(stream: PeerStream<Socket>) -> (Socket, Option<rustls::Connection>) {
    match stream {
        Either::Left(stream) => (stream, None),
        Either::Right(TlsStream::Client(stream)) => {
            let (stream, session) = stream.into_inner();
            (stream, Some(session.into()))
        }
        Either::Right(TlsStream::Server(stream)) => {
            let (stream, session) = stream.into_inner();
            (stream, Some(session.into()))
        }
    }
}

/// Accepts any trusted certificate, without hostname verification.
#[derive(Debug)]
pub(super) enum AnyNameVerifier {
    /// Any certificate signed by one of these CAs.
    Authorities(Arc<RootCertStore>),
    /// Only this pinned certificate.
    Certificate(CertificateDer<'static>),
}

impl ServerCertVerifier for AnyNameVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self {
            Self::Authorities(authorities) => verify_server_cert_signed_by_trust_anchor(
                &ParsedCertificate::try_from(certificate)?,
                authorities,
                intermediates,
                now,
                PROVIDER.signature_verification_algorithms.all,
            )?,
            Self::Certificate(known) if known == certificate => {}
            Self::Certificate(_) => {
                return Err(Error::General("the node presents a different certificate".into()));
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &PROVIDER.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &PROVIDER.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER.signature_verification_algorithms.supported_schemes()
    }
}
