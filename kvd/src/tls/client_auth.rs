//! Verifies the certificates of incoming connections, from clients and from members.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DistinguishedName, Error};

use super::certificate::{Certificate, Purpose};
use super::provider::algorithms;
use super::trust::{CaFile, Trust, check_key, signature_methods};
use super::{PROVIDER, usage};

/// The kind of party that connects to a port.
#[derive(Debug)]
enum Caller {
    Client {
        file: CaFile,
        /// `None` if the file has only pinned certificates.
        webpki: Option<Arc<dyn ClientCertVerifier>>,
        needs_certificate: bool,
        /// A key usage that excludes clients is refused, not only logged.
        is_strict: bool,
    },
    /// A member presents its server certificate, so that a client's certificate from the same CA
    /// does not pass.
    Member(Arc<Trust>),
}

#[derive(Debug)]
pub(super) struct Verifier {
    caller: Caller,
    /// Some callers send only a certificate that one of these has issued.
    issuers: Vec<DistinguishedName>,
}

impl Verifier {
    pub(super) fn of_clients(file: CaFile, needs_certificate: bool, is_strict: bool) -> Self {
        let roots = file.roots(Certificate::is_ca).into();
        let webpki = WebPkiClientVerifier::builder_with_provider(roots, PROVIDER.clone());
        Verifier {
            issuers: file.roots(|_| true).subjects(),
            caller: Caller::Client {
                file,
                webpki: webpki.build().ok(),
                needs_certificate,
                is_strict,
            },
        }
    }

    pub(super) fn of_members(trust: Arc<Trust>) -> Self {
        Verifier {
            issuers: trust.file.roots(|_| true).subjects(),
            caller: Caller::Member(trust),
        }
    }
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        match self.caller {
            Caller::Client {
                needs_certificate, ..
            } => needs_certificate,
            Caller::Member(_) => true,
        }
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.issuers
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let fields = Certificate::parse(leaf)?;
        match &self.caller {
            Caller::Member(trust) => trust.verify_server(leaf, intermediates, None, now)?,
            Caller::Client {
                file,
                webpki,
                is_strict,
                ..
            } => {
                check_key(&fields)?;
                let is_pinned = file.contains(leaf);
                if is_pinned {
                    fields.check_validity(now)?;
                } else {
                    file.verify_issuer(&fields, intermediates, Purpose::Client, now, || {
                        let webpki = webpki.as_ref().ok_or(CertificateError::UnknownIssuer)?;
                        webpki
                            .verify_client_cert(leaf, intermediates, now)
                            .map(drop)
                    })?;
                }
                usage::check(&fields, intermediates, file, is_pinned, *is_strict, now)?;
            }
        }
        Ok(ClientCertVerified::assertion())
    }

    signature_methods!();
}
