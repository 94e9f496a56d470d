//! Decides which certificates to trust.
//!
//! rustls validates chains and names. In addition, as in OpenSSL, a certificate that is itself in
//! the CA file is trusted: `openssl req -x509` marks its output as a CA, which rustls would refuse.
//! Such a pinned certificate keeps its limits: only a CA signs others, and a client's is no server's.

use std::path::Path;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::verify_tls12_signature;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore};

use super::certificate::{Certificate, Purpose};
use super::diagnosis::{Cause, refine};
use super::explain::certificate_problem;
use super::files::{certificates, file_error};
use super::provider::algorithms;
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
        match certificate.allows(Purpose::Server) {
            Some(false) => ServerUse::Forbidden,
            None if !certificate.is_ca() && !certificate.names_a_host() => ServerUse::Unstated,
            _ => ServerUse::Allowed,
        }
    }
}

/// The certificates of a CA file.
#[derive(Debug, Default)]
pub(super) struct CaFile {
    /// Those that are valid or will be.
    trusted: Vec<(CertificateDer<'static>, Certificate)>,
    /// Kept only to explain a refusal.
    pub(super) expired: Vec<Certificate>,
}

impl CaFile {
    /// Expired certificates are left out, since rustls does not check a root's dates.
    pub(super) fn read(path: &Path) -> Result<Self, ConfigError> {
        let invalid = |reason: String| file_error("CA certificate", path, reason);
        let (mut file, mut problem) = (CaFile::default(), CertificateError::BadEncoding);
        for (number, der) in (1_usize..).zip(certificates(path).map_err(invalid)?) {
            let Ok(fields) = Certificate::parse(&der) else {
                let file = path.display().to_string();
                tracing::warn!(
                    file,
                    number,
                    "ignoring a CA certificate that is not valid X.509"
                );
                continue;
            };
            match fields.check_validity(UnixTime::now()) {
                // A new CA may be distributed ahead of its use.
                Ok(()) | Err(CertificateError::NotValidYetContext { .. }) => {
                    file.trusted.push((der, fields))
                }
                Err(error) => {
                    problem = error;
                    file.expired.push(fields);
                }
            }
        }
        if file.roots(|_| true).is_empty() {
            return Err(invalid(format!("it {}", certificate_problem(&problem))));
        }
        Ok(file)
    }

    pub(super) fn contains(&self, leaf: &CertificateDer<'_>) -> bool {
        self.trusted.iter().any(|(der, _)| der == leaf)
    }

    pub(super) fn certificates(&self) -> impl Iterator<Item = &Certificate> {
        self.trusted.iter().map(|(_, fields)| fields)
    }

    /// Checks that a CA of this file vouches for `leaf`. `by_rustls` does so for a regular leaf. An
    /// irregular one must be signed directly, by a CA without constraints.
    pub(super) fn verify_issuer(
        &self,
        leaf: &Certificate,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
        by_rustls: impl FnOnce() -> Result<(), Error>,
    ) -> Result<(), Error> {
        leaf.check_validity(now)?;
        let verified = match leaf.is_irregular_leaf() {
            true => self.verify_directly(leaf, purpose),
            false => by_rustls(),
        };
        verified.map_err(|error| refine(error, leaf, intermediates, self, now))
    }

    fn verify_directly(&self, leaf: &Certificate, purpose: Purpose) -> Result<(), Error> {
        let refuse = |cause: &str| Err(Cause(cause.to_owned()).into());
        let is_issuer = |ca: &&Certificate| ca.is_ca() && ca.issued(leaf);
        let form = if leaf.is_v1() {
            "is X.509 version 1"
        } else {
            "is marked CA:TRUE"
        };
        match self.certificates().find(is_issuer) {
            None if leaf.names_as_issuer(leaf) => {
                refuse("is self-signed, and not among the trusted CAs")
            }
            None => refuse(&format!(
                "is not signed by a trusted CA; it {form}, so its direct issuer must be in the CA file"
            )),
            Some(ca) if ca.constrains_names() => {
                refuse(&format!("{form}, and its CA has name constraints"))
            }
            Some(ca)
                if [leaf, ca]
                    .iter()
                    .any(|it| it.allows(purpose) == Some(false)) =>
            {
                refuse(match purpose {
                    Purpose::Server => {
                        "or its CA does not allow server authentication in extendedKeyUsage"
                    }
                    Purpose::Client => {
                        "or its CA does not allow client authentication in extendedKeyUsage"
                    }
                })
            }
            Some(_) if leaf.has_unknown_critical_extension() => {
                Err(CertificateError::UnhandledCriticalExtension.into())
            }
            Some(_) => Ok(()),
        }
    }

    /// The `wanted` certificates as roots. rustls lets any root sign, whatever its extensions.
    pub(super) fn roots(&self, wanted: impl Fn(&Certificate) -> bool) -> RootCertStore {
        let chosen = self.trusted.iter().filter(|(_, fields)| wanted(fields));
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
    /// The name that the user expects in place of the host. Only this may match a common name.
    pub(super) expected_name: Option<String>,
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
        let listed = file.trusted.iter().map(|(der, _)| der);
        let presumed = listed.filter(|der| !has_other_purpose || own == Some(*der));
        Trust {
            roots: file.roots(|fields| fields.is_ca() && admits_servers(fields)),
            presumed_servers: presumed.cloned().collect(),
            file,
            expected_name: None,
        }
    }

    /// The operating system's CAs, as far as they can be read.
    pub(super) fn system() -> Self {
        Trust {
            roots: root_store(rustls_native_certs::load_native_certs().certs),
            file: CaFile::default(),
            expected_name: None,
            presumed_servers: Vec::new(),
        }
    }

    pub(super) fn and_system(mut self) -> Self {
        self.roots.extend(Self::system().roots.roots);
        self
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
        check_key(&fields)?;
        if self.file.contains(leaf) {
            match ServerUse::of(&fields) {
                ServerUse::Forbidden => return Err(CertificateError::InvalidPurpose.into()),
                ServerUse::Unstated if !self.presumed_servers.contains(leaf) => {
                    return Err(CertificateError::NotValidForName.into());
                }
                _ => fields.check_validity(now)?,
            }
        } else if fields.names_a_host() || self.expected_name.is_some() {
            self.file
                .verify_issuer(&fields, intermediates, Purpose::Server, now, || {
                    verify_chain(leaf, intermediates, &self.roots, now)?;
                    match fields.names_a_host() {
                        true => Ok(()),
                        false => self.verify_unconstrained(leaf, intermediates, now),
                    }
                })?;
        } else {
            return Err(CertificateError::NotValidForName.into());
        }
        match (&self.expected_name, name) {
            (Some(expected), _) => check_expected_name(leaf, &fields, expected),
            (None, Some(name)) if fields.names_a_host() => {
                verify_server_name(&leaf.try_into()?, name)
            }
            (None, _) => Ok(()),
        }
    }

    /// rustls does not apply name constraints to a common name, so that needs a chain without any.
    fn verify_unconstrained(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let (mut roots, mut intermediates) = (self.roots.clone(), intermediates.to_vec());
        roots.roots.retain(|root| root.name_constraints.is_none());
        intermediates.retain(|der| Certificate::parse(der).is_ok_and(|ca| !ca.constrains_names()));
        verify_chain(leaf, &intermediates, &roots, now).map_err(|_| {
            Cause("has no host in subjectAltName, and its CA has name constraints".to_owned())
                .into()
        })
    }
}

fn verify_chain(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    roots: &RootCertStore,
    now: UnixTime,
) -> Result<(), Error> {
    let (leaf, all) = (leaf.try_into()?, algorithms().all);
    verify_server_cert_signed_by_trust_anchor(&leaf, roots, intermediates, now, all)
}

/// As in OpenSSL, the common name counts only if subjectAltName has no host.
fn check_expected_name(
    leaf: &CertificateDer<'_>,
    fields: &Certificate,
    expected: &str,
) -> Result<(), Error> {
    if fields.names_a_host() {
        let absent = |_| Cause(format!("does not have {expected:?} in subjectAltName"));
        return verify_server_name(&leaf.try_into()?, &expected.try_into().map_err(absent)?);
    }
    match fields.common_name().unwrap_or_default() {
        name if name.eq_ignore_ascii_case(expected) => Ok(()),
        name => Err(Cause(format!(
            "has no host in subjectAltName, and its common name is {name:?}, not {expected:?}"
        ))
        .into()),
    }
}

/// Otherwise the handshake would fail later, with a bad signature as the only clue.
pub(super) fn check_key(leaf: &Certificate) -> Result<(), Error> {
    match leaf.unsupported_key() {
        Some(key) => Err(Cause(format!("has an unsupported key: {key}")).into()),
        None => Ok(()),
    }
}

/// Checks a handshake's signature, also with a version 1 certificate, which rustls does not parse.
pub(super) fn verify_tls12(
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

fn root_store(certificates: impl IntoIterator<Item = CertificateDer<'static>>) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    roots
}

/// The methods that rustls requires of the verifiers of both sides.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signature: &rustls::DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            $crate::tls::trust::verify_tls12(message, leaf, signature)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signature: &rustls::DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let key = Certificate::parse(leaf)?.public_key();
            rustls::crypto::verify_tls13_signature_with_raw_key(
                message,
                &key,
                signature,
                algorithms(),
            )
        }

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            algorithms().supported_schemes()
        }
    };
}
pub(super) use signature_methods;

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

    signature_methods!();
}
