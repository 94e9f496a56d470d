//! Decides which certificates to trust.
//!
//! rustls validates chains and names. In addition, as in OpenSSL, a certificate that is itself in
//! the CA file is trusted: `openssl req -x509` marks its output as a CA, which rustls would refuse.
//! Such a pinned certificate keeps its limits: only a CA signs others, and a client's is no server's.

use std::path::Path;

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

/// What a certificate in a CA file says about its own use by a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ServerUse {
    Allowed,
    Forbidden,
    /// It is no CA, and has neither a host nor an extendedKeyUsage. It may well be a client's.
    Unstated,
}

impl ServerUse {
    fn of(certificate: &Certificate) -> Self {
        match certificate.allows_servers() {
            Some(false) => ServerUse::Forbidden,
            None if !certificate.is_ca() && !certificate.names_a_host() => ServerUse::Unstated,
            _ => ServerUse::Allowed,
        }
    }
}

/// The certificates of a CA file that are valid or will be.
#[derive(Debug)]
pub(super) struct CaFile(Vec<(CertificateDer<'static>, Certificate)>);

impl CaFile {
    /// Expired certificates are left out, since rustls does not check a root's dates.
    pub(super) fn read(path: &Path) -> Result<Self, ConfigError> {
        let invalid = |reason: String| file_error("CA certificate", path, reason);
        let (mut file, mut problem) = (CaFile(Vec::new()), CertificateError::BadEncoding);
        for der in certificates(path).map_err(invalid)? {
            let Ok(fields) = Certificate::parse(&der) else {
                continue;
            };
            match fields.check_validity(UnixTime::now()) {
                // A new CA may be distributed ahead of its use.
                Ok(()) | Err(CertificateError::NotValidYetContext { .. }) => {
                    file.0.push((der, fields))
                }
                Err(error) => problem = error,
            }
        }
        if file.roots(|_| true).is_empty() {
            return Err(invalid(format!("it {}", certificate_problem(&problem))));
        }
        Ok(file)
    }

    pub(super) fn contains(&self, leaf: &CertificateDer<'_>) -> bool {
        self.0.iter().any(|(der, _)| der == leaf)
    }

    pub(super) fn certificates(&self) -> impl Iterator<Item = &Certificate> {
        self.0.iter().map(|(_, fields)| fields)
    }

    /// The `wanted` certificates as roots. rustls lets any root sign, whatever its extensions.
    pub(super) fn roots(&self, wanted: impl Fn(&Certificate) -> bool) -> RootCertStore {
        let chosen = self.0.iter().filter(|(_, fields)| wanted(fields));
        root_store(chosen.map(|(der, _)| der.clone()))
    }
}

/// Verifies the certificates of servers, which include members.
#[derive(Debug)]
pub(super) struct Trust {
    roots: RootCertStore,
    pub(super) file: CaFile,
    /// The certificates of unstated use that count as a server's.
    presumed_servers: Vec<CertificateDer<'static>>,
}

impl Trust {
    /// Certificates of unstated use count as servers' only if the file can have no other purpose:
    /// it admits no other server, and does not verify clients. A member's `own` always counts.
    pub(super) fn new(
        file: CaFile,
        verifies_clients: bool,
        own: Option<&CertificateDer<'_>>,
    ) -> Self {
        let admits_servers = |fields: &Certificate| ServerUse::of(fields) == ServerUse::Allowed;
        let has_other_purpose = verifies_clients || file.certificates().any(admits_servers);
        let listed = file.0.iter().map(|(der, _)| der);
        let presumed = listed.filter(|der| !has_other_purpose || own == Some(*der));
        Trust {
            roots: file.roots(|fields| fields.is_ca() && admits_servers(fields)),
            presumed_servers: presumed.cloned().collect(),
            file,
        }
    }

    /// The operating system's CAs, as far as they can be read.
    pub(super) fn system() -> Self {
        Trust {
            roots: root_store(rustls_native_certs::load_native_certs().certs),
            file: CaFile(Vec::new()),
            presumed_servers: Vec::new(),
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
        if self.file.contains(leaf) {
            match ServerUse::of(&fields) {
                ServerUse::Forbidden => return Err(CertificateError::InvalidPurpose.into()),
                ServerUse::Unstated if !self.presumed_servers.contains(leaf) => {
                    return Err(CertificateError::NotValidForName.into());
                }
                _ => fields.check_validity(now)?,
            }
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

fn root_store(certificates: impl IntoIterator<Item = CertificateDer<'static>>) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    roots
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
