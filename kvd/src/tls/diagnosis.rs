//! Finds the cause of a refused chain, which rustls often reports only as an unknown issuer.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error, OtherError};

use super::certificate::Certificate;
use super::explain::certificate_problem;
use super::trust::CaFile;

/// The longest chain that rustls builds.
const DEPTH_MAX: usize = 7;

/// Completes the sentence "the certificate ...".
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Cause(pub(super) String);

impl From<Cause> for Error {
    fn from(cause: Cause) -> Self {
        CertificateError::Other(OtherError(Arc::new(cause))).into()
    }
}

/// `error`, or a more exact one. It only follows names, so it must never decide to accept.
pub(super) fn refine(
    error: Error,
    leaf: &Certificate,
    intermediates: &[CertificateDer<'_>],
    file: &CaFile,
    now: UnixTime,
) -> Error {
    let sent = intermediates
        .iter()
        .take(DEPTH_MAX)
        .flat_map(|der| Certificate::parse(der));
    let sent: Vec<Certificate> = sent.collect();
    let mut current = leaf;
    for depth in 0..DEPTH_MAX {
        let is_issuer = |other: &&Certificate| current.names_as_issuer(other);
        let listed = file.certificates().chain(&file.expired).find(is_issuer);
        let Some(issuer) = listed.or_else(|| sent.iter().find(is_issuer)) else {
            break;
        };
        if let Some(cause) = link_problem(current, issuer, depth == 0, now) {
            return Cause(cause).into();
        }
        if listed.is_some() || issuer.names_as_issuer(issuer) {
            break;
        }
        current = issuer;
    }
    error
}

fn link_problem(
    signed: &Certificate,
    issuer: &Certificate,
    is_leaf: bool,
    now: UnixTime,
) -> Option<String> {
    if let Some(key) = issuer.unsupported_key() {
        return Some(format!("has a CA with an unsupported key: {key}"));
    }
    if let Some(algorithm) = signed.unsupported_signature() {
        let subject = if is_leaf {
            "is"
        } else {
            "has an intermediate CA that is"
        };
        return Some(format!(
            "{subject} signed with an unsupported algorithm: {algorithm}"
        ));
    }
    if let Err(error) = issuer.check_validity(now) {
        return Some(format!("has a CA that {}", certificate_problem(&error)));
    }
    (!issuer.is_ca()).then(|| {
        "is not signed by a trusted CA: its issuer lacks CA:TRUE or keyCertSign".to_owned()
    })
}
