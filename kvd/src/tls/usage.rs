//! Checks that a client's chain is meant for clients, as OpenSSL does.
//!
//! rustls ignores every keyUsage, and all extensions of a root or a pinned certificate.

use std::sync::LazyLock;

use rustls::Error;
use rustls::pki_types::{CertificateDer, UnixTime};

use super::certificate::{Certificate, Purpose};
use super::diagnosis::Cause;
use super::trust::CaFile;
use crate::log_throttle::Throttle;

/// Bounds the signatures that one handshake verifies. A chain has at most six intermediates.
const INTERMEDIATES_MAX: usize = 16;

static WARNINGS: LazyLock<Throttle> = LazyLock::new(|| Throttle::new(1));

/// Refuses a trusted certificate that is not meant for clients, or only warns of it.
pub(super) fn check(
    leaf: &Certificate,
    intermediates: &[CertificateDer<'_>],
    file: &CaFile,
    is_pinned: bool,
    refuses: bool,
    now: UnixTime,
) -> Result<(), Error> {
    let of_chain = || chain_problem(leaf, intermediates, file, now);
    let problem = leaf_problem(leaf).or_else(|| if is_pinned { None } else { of_chain() });
    let Some(problem) = problem else {
        return Ok(());
    };
    if refuses {
        return Err(Cause(problem.to_owned()).into());
    }
    let common_name = leaf.common_name().unwrap_or_default();
    if WARNINGS.pass(format!("{common_name} {problem}")).is_some() {
        tracing::warn!(
            common_name,
            "accepted a client certificate that {problem}; --tls-strict-key-usage refuses it"
        );
    }
    Ok(())
}

/// Like the other problems, it completes the sentence "the certificate ...".
fn leaf_problem(leaf: &Certificate) -> Option<&'static str> {
    if leaf.allows(Purpose::Client) == Some(false) {
        return Some("does not allow client authentication in extendedKeyUsage");
    }
    (!leaf.may_authenticate()).then_some("lacks digitalSignature in keyUsage")
}

fn ca_problem(ca: &Certificate) -> Option<&'static str> {
    if ca.allows(Purpose::Client) == Some(false) {
        return Some("has a CA that does not allow client authentication in extendedKeyUsage");
    }
    (!ca.is_ca()).then_some("has a CA that lacks CA:TRUE or keyCertSign")
}

/// `None` if some chain to a root has no problem. A CA may have several certificates.
fn chain_problem(
    leaf: &Certificate,
    intermediates: &[CertificateDer<'_>],
    file: &CaFile,
    now: UnixTime,
) -> Option<&'static str> {
    if intermediates.len() > INTERMEDIATES_MAX {
        return Some("came with too many intermediate CAs to check their key usage");
    }
    let sent = intermediates.iter().flat_map(|der| Certificate::parse(der));
    let sent: Vec<Certificate> = sent.collect();
    let listed = file.certificates().map(|ca| (ca, true));
    let mut unvisited: Vec<_> = listed.chain(sent.iter().map(|ca| (ca, false))).collect();
    if unvisited.iter().all(|(ca, _)| ca_problem(ca).is_none()) {
        return None;
    }
    unvisited.retain(|(ca, is_listed)| *is_listed || ca.check_validity(now).is_ok());
    let is_root = |ca: &Certificate| {
        ca.names_as_issuer(ca) || !file.certificates().any(|other| other.issued(ca))
    };
    let (mut reached, mut problem) = (vec![leaf], None);
    while let Some(signed) = reached.pop() {
        for (ca, is_listed) in unvisited.extract_if(.., |(ca, _)| ca.issued(signed)) {
            match ca_problem(ca) {
                Some(found) => problem = Some(found),
                None if is_listed && is_root(ca) => return None,
                None => reached.push(ca),
            }
        }
    }
    problem
}
