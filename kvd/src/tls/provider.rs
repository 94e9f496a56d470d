//! The cryptography: ring, and RustCrypto for the forms of ECDSA that ring lacks.

use std::sync::{Arc, LazyLock};

use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::signature::hazmat::PrehashVerifier as _;
use p521::pkcs8::{EncodePrivateKey as _, EncodePublicKey as _};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm,
    SubjectPublicKeyInfoDer, alg_id,
};
use rustls::sign::{Signer, SigningKey};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};
use sha2::{Digest as _, Sha256, Sha384, Sha512};

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

pub(crate) static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    #[expect(
        deprecated,
        reason = "ring lacks post-quantum key exchange, but aws-lc is a far larger C build"
    )]
    let ring = rustls::crypto::ring::default_provider();
    Arc::new(CryptoProvider {
        signature_verification_algorithms: with_more_ecdsa(ring.signature_verification_algorithms),
        ..ring
    })
});

pub(super) fn algorithms() -> &'static WebPkiSupportedAlgorithms {
    &PROVIDER.signature_verification_algorithms
}

/// TLS 1.3 uses only the first algorithm of a scheme; in TLS 1.2 a scheme does not fix the curve.
static MORE_ECDSA: [Ecdsa; 5] = [
    Ecdsa(Curve::P521, Hash::Sha512),
    Ecdsa(Curve::P384, Hash::Sha512),
    Ecdsa(Curve::P256, Hash::Sha512),
    Ecdsa(Curve::P521, Hash::Sha384),
    Ecdsa(Curve::P521, Hash::Sha256),
];

/// rustls wants static tables, so they are leaked, once.
fn with_more_ecdsa(ring: WebPkiSupportedAlgorithms) -> WebPkiSupportedAlgorithms {
    let extended = |known: &[Algorithm], scheme: Option<SignatureScheme>| -> &'static [Algorithm] {
        let fits = |more: &&Ecdsa| scheme.is_none_or(|scheme| scheme == more.1.scheme());
        let more = MORE_ECDSA.iter().filter(fits).map(|more| more as Algorithm);
        Vec::leak(known.iter().copied().chain(more).collect())
    };
    let schemes = ring
        .mapping
        .iter()
        .copied()
        .chain([(Hash::Sha512.scheme(), &[][..])]);
    let mapping = schemes.map(|(scheme, known)| (scheme, extended(known, Some(scheme))));
    WebPkiSupportedAlgorithms {
        all: extended(ring.all, None),
        mapping: Vec::leak(mapping.collect()),
    }
}

#[derive(Debug)]
struct Ecdsa(Curve, Hash);

#[derive(Debug, Clone, Copy)]
enum Curve {
    P256,
    P384,
    P521,
}

#[derive(Debug, Clone, Copy)]
enum Hash {
    Sha256,
    Sha384,
    Sha512,
}

impl Hash {
    fn scheme(self) -> SignatureScheme {
        match self {
            Hash::Sha256 => SignatureScheme::ECDSA_NISTP256_SHA256,
            Hash::Sha384 => SignatureScheme::ECDSA_NISTP384_SHA384,
            Hash::Sha512 => SignatureScheme::ECDSA_NISTP521_SHA512,
        }
    }
}

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let digest = match self.1 {
            Hash::Sha256 => Sha256::digest(message).to_vec(),
            Hash::Sha384 => Sha384::digest(message).to_vec(),
            Hash::Sha512 => Sha512::digest(message).to_vec(),
        };
        macro_rules! verify {
            ($curve:ident) => {
                $curve::ecdsa::Signature::from_der(signature).and_then(|signature| {
                    $curve::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                        .verify_prehash(&digest, &signature)
                })
            };
        }
        match self.0 {
            Curve::P256 => verify!(p256),
            Curve::P384 => verify!(p384),
            Curve::P521 => verify!(p521),
        }
        .map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        match self.0 {
            Curve::P256 => alg_id::ECDSA_P256,
            Curve::P384 => alg_id::ECDSA_P384,
            Curve::P521 => alg_id::ECDSA_P521,
        }
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        match self.1 {
            Hash::Sha256 => alg_id::ECDSA_SHA256,
            Hash::Sha384 => alg_id::ECDSA_SHA384,
            Hash::Sha512 => alg_id::ECDSA_SHA512,
        }
    }
}

/// `None` if the key is of an unsupported kind.
pub(super) fn signing_key(der: &PrivateKeyDer<'_>) -> Option<Arc<dyn SigningKey>> {
    let by_ring = |der| PROVIDER.key_provider.load_private_key(der).ok();
    let bytes = der.secret_der();
    by_ring(der.clone_key())
        .or_else(|| {
            // ring needs the public half too, which Java's key stores leave out.
            let complete = match p256::SecretKey::from_der(bytes) {
                Ok(key) => key.to_pkcs8_der(),
                Err(_) => p384::SecretKey::from_der(bytes).ok()?.to_pkcs8_der(),
            };
            by_ring(PrivateKeyDer::Pkcs8(
                complete.ok()?.as_bytes().to_vec().into(),
            ))
        })
        .or_else(|| {
            Some(Arc::new(P521Key(
                p521::SecretKey::from_der(bytes).ok()?.into(),
            )))
        })
}

#[derive(Debug, Clone)]
struct P521Key(p521::ecdsa::SigningKey);

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered
            .contains(&self.scheme())
            .then(|| Box::new(self.clone()) as Box<dyn Signer>)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        let key = p521::PublicKey::from(self.0.verifying_key());
        Some(key.to_public_key_der().ok()?.into_vec().into())
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signed: Result<p521::ecdsa::Signature, _> = self.0.try_sign(message);
        let signature = signed.map_err(|error| Error::General(error.to_string()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        Hash::Sha512.scheme()
    }
}
