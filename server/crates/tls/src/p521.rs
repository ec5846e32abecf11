//! ECDSA on the curve P-521, which ring lacks, for the node's key and for verifying certificates.

use std::sync::{Arc, LazyLock};

use p521::SecretKey;
use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::signature::hazmat::PrehashVerifier;
use p521::ecdsa::{DerSignature, Signature, SigningKey, VerifyingKey};
use p521::pkcs8::DecodePrivateKey;
use rustls::crypto::{CryptoProvider, KeyProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm,
    SubjectPublicKeyInfoDer, alg_id,
};
use rustls::{Error, SignatureAlgorithm, SignatureScheme, sign};
use sha2::{Digest, Sha256, Sha384, Sha512};

const SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP521_SHA512;

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// ring's algorithms, with P-521.
pub(super) static PROVIDER: LazyLock<CryptoProvider> = LazyLock::new(|| {
    #[expect(deprecated, reason = "ring has no post-quantum algorithms, but builds without CMake")]
    let ring = rustls::crypto::ring::default_provider();
    let WebPkiSupportedAlgorithms { all, mapping } = ring.signature_verification_algorithms;
    let added: [Algorithm; 3] = [&Verifier::Sha256, &Verifier::Sha384, &Verifier::Sha512];
    // In TLS 1.2 a scheme names only the hash. TLS 1.3 uses only the first algorithm of a scheme.
    let extend = |&(scheme, known): &(SignatureScheme, &'static [Algorithm])| match scheme {
        SignatureScheme::ECDSA_NISTP256_SHA256 => (scheme, &*[known, &added[..1]].concat().leak()),
        SignatureScheme::ECDSA_NISTP384_SHA384 => (scheme, &*[known, &added[1..2]].concat().leak()),
        _ => (scheme, known),
    };
    let mut mapping: Vec<_> = mapping.iter().map(extend).collect();
    mapping.push((SCHEME, &[&Verifier::Sha512]));
    let (all, mapping) = ([all, &added].concat().leak(), mapping.leak());
    CryptoProvider {
        signature_verification_algorithms: WebPkiSupportedAlgorithms { all, mapping },
        key_provider: Box::leak(Box::new(Keys { others: ring.key_provider })),
        ..ring
    }
});

/// Verifies signatures over one hash function. OpenSSL signs with SHA-256 whatever the curve.
#[derive(Debug)]
enum Verifier {
    Sha256,
    Sha384,
    Sha512,
}

impl SignatureVerificationAlgorithm for Verifier {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let hash = match self {
            Self::Sha256 => Sha256::digest(message).to_vec(),
            Self::Sha384 => Sha384::digest(message).to_vec(),
            Self::Sha512 => Sha512::digest(message).to_vec(),
        };
        let verify = || {
            VerifyingKey::from_sec1_bytes(public_key)?
                .verify_prehash(&hash, &Signature::from_der(signature)?)
        };
        verify().map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        match self {
            Self::Sha256 => alg_id::ECDSA_SHA256,
            Self::Sha384 => alg_id::ECDSA_SHA384,
            Self::Sha512 => alg_id::ECDSA_SHA512,
        }
    }
}

/// Loads private keys.
#[derive(Debug)]
struct Keys {
    others: &'static dyn KeyProvider,
}

impl KeyProvider for Keys {
    fn load_private_key(
        &self,
        der: PrivateKeyDer<'static>,
    ) -> Result<Arc<dyn sign::SigningKey>, Error> {
        let key = match &der {
            PrivateKeyDer::Pkcs8(_) => SecretKey::from_pkcs8_der(der.secret_der()).ok(),
            PrivateKeyDer::Sec1(_) => SecretKey::from_sec1_der(der.secret_der()).ok(),
            _ => None,
        };
        match key {
            Some(key) => Ok(Arc::new(Key(key.into()))),
            None => self.others.load_private_key(der),
        }
    }
}

#[derive(Clone, Debug)]
struct Key(SigningKey);

impl sign::SigningKey for Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn sign::Signer>> {
        offered.contains(&SCHEME).then(|| Box::new(self.clone()) as _)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        let point = self.0.verifying_key().to_sec1_point(false);
        Some(sign::public_key_to_spki(&alg_id::ECDSA_P521, point))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl sign::Signer for Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: DerSignature =
            self.0.try_sign(message).map_err(|error| Error::General(error.to_string()))?;
        Ok(signature.as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SCHEME
    }
}
