//! Reads certificates and private keys from PEM files.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::certificate::Certificate;
use super::explain::certificate_problem;
use super::provider::signing_key;
use crate::config::{ConfigError, TextFile};

/// A currently valid certificate, with its chain and its private key.
pub(super) struct Identity {
    key: Arc<CertifiedKey>,
    pub(super) expires: UnixTime,
}

impl Identity {
    pub(super) fn read(cert_file: &Path, key_file: &Path) -> Result<Self, ConfigError> {
        let invalid = |reason: String| file_error("certificate", cert_file, reason);
        let unusable = |error| invalid(format!("it {}", certificate_problem(&error)));
        let mut chain = certificates(cert_file).map_err(invalid)?;
        let key = private_key(key_file).map_err(|reason| file_error("key", key_file, reason))?;
        let parsed = chain.iter().map(|der| Certificate::parse(der));
        let parsed: Vec<_> = parsed.collect::<Result<_, _>>().map_err(unusable)?;
        let key = signing_key(&key)
            .ok_or_else(|| file_error("key", key_file, unsupported(&parsed[0])))?;
        let leaf = parsed
            .iter()
            .position(|certificate| key.public_key() == Some(certificate.public_key()))
            .ok_or_else(|| invalid(format!("it does not match the key {}", key_file.display())))?;
        parsed[leaf]
            .check_validity(UnixTime::now())
            .map_err(unusable)?;
        // Some tools export a chain with the root first.
        chain[..=leaf].reverse();
        Ok(Identity {
            key: Arc::new(CertifiedKey::new(chain, key)),
            expires: parsed[leaf].not_after(),
        })
    }

    /// The certificate, followed by its intermediates.
    pub(super) fn chain(&self) -> &[CertificateDer<'static>] {
        &self.key.cert
    }

    pub(super) fn resolver(&self) -> Arc<SingleCertAndKey> {
        Arc::new(self.key.clone().into())
    }
}

pub(super) fn file_error(role: &str, path: &Path, reason: impl Display) -> ConfigError {
    ConfigError(format!("TLS {role} {}: {reason}", path.display()))
}

/// The certificates in a file; at least one.
pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = read_pem(path)?;
    let found = sections(&text, "CERTIFICATE")?;
    // PEM readers take a section with a damaged first line for a comment.
    let skipped = text
        .matches("END CERTIFICATE-")
        .count()
        .saturating_sub(found.len());
    if skipped > 0 {
        let file = path.display().to_string();
        tracing::warn!(
            file,
            skipped,
            "ignoring certificates whose BEGIN line is damaged"
        );
    }
    Ok(found)
}

fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let text = read_pem(path)?;
    if text.contains("BEGIN ENCRYPTED") || text.contains("Proc-Type: 4,ENCRYPTED") {
        return Err("it is encrypted; remove the passphrase with `openssl pkey`".to_owned());
    }
    Ok(sections(&text, "PRIVATE KEY")?.swap_remove(0))
}

/// The certificate usually tells what kind of key was refused.
fn unsupported(certificate: &Certificate) -> String {
    let kind = certificate
        .rsa_bits()
        .filter(|bits| ![2048, 3072, 4096].contains(bits))
        .map(|bits| format!("RSA of {bits} bits"))
        .or_else(|| certificate.unsupported_key());
    format!(
        "{} is not a supported key; use RSA of 2048, 3072 or 4096 bits with the exponent 65537, \
         ECDSA P-256, P-384 or P-521, or Ed25519",
        kind.as_deref().unwrap_or("it")
    )
}

/// Undoes what pasting and concatenating do to PEM: indentation, byte order marks, joined lines.
fn read_pem(path: &Path) -> Result<String, String> {
    let file = TextFile::read(path).map_err(|error| format!("cannot read it: {error}"))?;
    let text = file.text_lossy().replace('\u{feff}', "");
    let text = text.replace("-----BEGIN ", "\n-----BEGIN ");
    Ok(text.lines().flat_map(|line| [line.trim(), "\n"]).collect())
}

fn sections<T: PemObject>(text: &str, label: &str) -> Result<Vec<T>, String> {
    match T::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(found) if found.is_empty() => Err(format!(
            "expected a PEM file with a -----BEGIN {label}----- line"
        )),
        Ok(found) => Ok(found),
        Err(pem::Error::MissingSectionEnd { .. }) => Err("the PEM data is truncated".to_owned()),
        Err(_) => Err("the PEM data is malformed".to_owned()),
    }
}
