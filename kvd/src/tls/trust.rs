//! Decides which certificates to trust.
//!
//! rustls validates chains and names. In addition, as in OpenSSL, a certificate that is itself in
//! the CA file is trusted: `openssl req -x509` marks its output as a CA, which rustls would refuse.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::PROVIDER;
use super::certificate::Certificate;
use super::explain::certificate_problem;
use super::files::{certificates, file_error};
use crate::config::ConfigError;

/// A set of trusted CAs.
#[derive(Debug)]
pub(super) struct Trust {
    pub(super) roots: Arc<RootCertStore>,
    /// The contents of the CA file.
    pub(super) listed: Vec<CertificateDer<'static>>,
}

impl Trust {
    /// Reads a CA file. Expired CAs are left out, since rustls does not check a root's dates.
    pub(super) fn read(path: &Path) -> Result<Self, ConfigError> {
        let invalid = |reason: String| file_error("CA certificate", path, reason);
        let mut listed = certificates(path).map_err(invalid)?;
        let mut problem = CertificateError::BadEncoding;
        listed.retain(|der| {
            match Certificate::parse(der).and_then(|ca| ca.check_validity(UnixTime::now())) {
                // A new CA may be distributed ahead of its use.
                Ok(()) | Err(CertificateError::NotValidYetContext { .. }) => true,
                Err(error) => {
                    problem = error;
                    false
                }
            }
        });
        let roots = root_store(listed.clone());
        if roots.is_empty() {
            return Err(invalid(format!("it {}", certificate_problem(&problem))));
        }
        Ok(Trust { roots, listed })
    }

    /// The operating system's CAs, as far as they can be read.
    pub(super) fn system() -> Self {
        Trust {
            roots: root_store(rustls_native_certs::load_native_certs().certs),
            listed: Vec::new(),
        }
    }

    /// Checks that `leaf` is a trusted server certificate: for `name`, or else for any host.
    pub(super) fn verify_server(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: Option<&ServerName<'_>>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let fields = Certificate::parse(leaf)?;
        if self.listed.contains(leaf) {
            fields.check_validity(now)?;
        } else if fields.names_a_host() {
            let (leaf, all) = (leaf.try_into()?, algorithms().all);
            verify_server_cert_signed_by_trust_anchor(&leaf, &self.roots, intermediates, now, all)?;
        } else {
            return Err(CertificateError::NotValidForName.into());
        }
        match name {
            Some(name) if fields.names_a_host() => verify_server_name(&leaf.try_into()?, name),
            _ => Ok(()),
        }
    }
}

fn root_store(certificates: Vec<CertificateDer<'_>>) -> Arc<RootCertStore> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    Arc::new(roots)
}

pub(super) fn algorithms() -> &'static WebPkiSupportedAlgorithms {
    &PROVIDER.signature_verification_algorithms
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify_server(leaf, intermediates, Some(name), now)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, leaf, signature, algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, leaf, signature, algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}
