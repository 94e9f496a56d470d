//! Verifies the certificates of incoming connections, from clients and from members.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::PROVIDER;
use super::certificate::Certificate;
use super::trust::{Trust, algorithms};

/// Who connects to a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Caller {
    Client {
        needs_certificate: bool,
    },
    /// A member presents its server certificate, so that a client's certificate from the same CA
    /// does not pass.
    Member,
}

#[derive(Debug)]
pub(super) struct Verifier {
    trust: Arc<Trust>,
    caller: Caller,
    webpki: Arc<dyn ClientCertVerifier>,
}

impl Verifier {
    pub(super) fn new(trust: Arc<Trust>, caller: Caller) -> Self {
        let webpki =
            WebPkiClientVerifier::builder_with_provider(trust.roots.clone(), PROVIDER.clone());
        let webpki = webpki.build().expect("a CA file has at least one root");
        Verifier {
            trust,
            caller,
            webpki,
        }
    }

    /// `openssl x509 -req` before 3.2 issues version 1 certificates, which rustls does not parse.
    /// They have no extensions to check. Only those signed directly by a trusted CA are accepted.
    fn is_trusted_v1(&self, leaf: &Certificate) -> bool {
        let mut cas = self
            .trust
            .listed
            .iter()
            .flat_map(|der| Certificate::parse(der));
        leaf.is_v1() && cas.any(|ca| !ca.constrains_names() && ca.issued(leaf, algorithms().all))
    }
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        match self.caller {
            Caller::Client { needs_certificate } => needs_certificate,
            Caller::Member => true,
        }
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.webpki.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let fields = Certificate::parse(leaf)?;
        if self.caller == Caller::Member {
            self.trust.verify_server(leaf, intermediates, None, now)?;
        } else if self.trust.listed.contains(leaf) || self.is_trusted_v1(&fields) {
            fields.check_validity(now)?;
        } else {
            self.webpki.verify_client_cert(leaf, intermediates, now)?;
        }
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let fields = Certificate::parse(leaf)?;
        if !fields.is_v1() {
            return verify_tls12_signature(message, leaf, signature, algorithms());
        }
        let schemes = algorithms().mapping.iter();
        schemes
            .filter(|(scheme, _)| *scheme == signature.scheme)
            .flat_map(|(_, algorithms)| *algorithms)
            .any(|algorithm| fields.signed(message, signature.signature(), *algorithm))
            .then(HandshakeSignatureValid::assertion)
            .ok_or(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = Certificate::parse(leaf)?.public_key();
        verify_tls13_signature_with_raw_key(message, &key, signature, algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}
