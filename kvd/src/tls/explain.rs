//! Puts rustls's errors into an operator's words.

use std::io;

use rustls::{
    AlertDescription, CertificateError, Error, InvalidMessage, PeerIncompatible, PeerMisbehaved,
};

use super::certificate::date;
use super::diagnosis::Cause;

/// Starts the text of a connection's TLS error, which the peer transport passes on only as text.
pub const ERROR_PREFIX: &str = "TLS: ";

const UNKNOWN_EXTENSION: &str = "or one of its CAs has an unknown critical extension";

/// The most names of a certificate that an error lists.
const NAMES_SHOWN_MAX: usize = 4;

/// Whether the server's certificate was refused for its names.
pub fn is_name_mismatch(error: &io::Error) -> bool {
    use CertificateError::{NotValidForName, NotValidForNameContext};
    matches!(
        error.get_ref().and_then(|inner| inner.downcast_ref()),
        Some(Error::InvalidCertificate(
            NotValidForName | NotValidForNameContext { .. }
        ))
    )
}

/// Rewords a TLS error. Other errors are unchanged.
pub fn explain(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(inner) => io::Error::new(error.kind(), format!("{ERROR_PREFIX}{}", problem(inner))),
        None => error,
    }
}

fn problem(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(error) => {
            return format!("its certificate {}", certificate_problem(error));
        }
        Error::NoCertificatesPresented => "it sent no client certificate; it needs one from a trusted CA, \
             with a key of type RSA, ECDSA P-256, P-384 or P-521, or Ed25519",
        Error::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName) => {
            "its server name (SNI) is neither a DNS name nor an IP address; remove any port or brackets"
        }
        Error::PeerIncompatible(PeerIncompatible::NoCipherSuitesInCommon) => {
            "it offers no cipher suite with ECDHE and AES-GCM or ChaCha20 that fits our key"
        }
        Error::PeerIncompatible(PeerIncompatible::NoKxGroupsInCommon) => {
            "it offers none of the key exchange groups X25519, P-256 and P-384"
        }
        Error::PeerIncompatible(
            PeerIncompatible::Tls12NotOffered | PeerIncompatible::SignatureAlgorithmsExtensionRequired | PeerIncompatible::ServerDoesNotSupportTls12Or13,
        ) => "it supports neither TLS 1.2 nor 1.3",
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "it does not speak TLS on this port"
        }
        Error::AlertReceived(alert) => match alert {
            AlertDescription::CertificateRequired => "it requires a client certificate",
            AlertDescription::UnknownCA => "it does not trust the CA of our certificate",
            AlertDescription::CertificateExpired => {
                "it rejected our certificate as expired or not yet valid"
            }
            AlertDescription::ProtocolVersion => "it supports neither TLS 1.2 nor 1.3",
            AlertDescription::HandshakeFailure => {
                "it requires a client certificate, or has no key type or cipher suite in common with us"
            }
            AlertDescription::AccessDenied
            | AlertDescription::BadCertificate
            | AlertDescription::CertificateUnknown
            | AlertDescription::DecryptError
            | AlertDescription::UnsupportedCertificate => "it rejected our certificate",
            _ => return error.to_string(),
        },
        _ => return error.to_string(),
    }
    .to_owned()
}

/// Completes the sentence "the certificate ...".
pub(super) fn certificate_problem(error: &CertificateError) -> String {
    match error {
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("expired at {}", date(*not_after))
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("is not yet valid; it starts at {}", date(*not_before))
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is not signed by a trusted CA, or came without its intermediate CA".to_owned()
        }
        CertificateError::NotValidForName => {
            "has no DNS name or IP address in subjectAltName".to_owned()
        }
        CertificateError::NotValidForNameContext {
            expected,
            presented,
        } => {
            // rustls gives them as `DnsName("host")` and `IpAddress(address)`.
            let bare = |name: &String| {
                let inner = name.split_once('(').map_or(&**name, |(_, inner)| inner);
                inner.trim_matches([')', '"']).escape_debug().to_string()
            };
            let names: Vec<String> = presented.iter().take(NAMES_SHOWN_MAX).map(bare).collect();
            format!(
                "does not have {} in subjectAltName, but {}",
                expected.to_str(),
                names.join(", ")
            )
        }
        CertificateError::InvalidPurposeContext { required, .. } => {
            format!("does not allow {required} in extendedKeyUsage")
        }
        CertificateError::InvalidPurpose => {
            "does not allow server authentication in extendedKeyUsage".to_owned()
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "or one of its CAs is signed with an unsupported algorithm".to_owned()
        }
        CertificateError::UnhandledCriticalExtension => UNKNOWN_EXTENSION.to_owned(),
        CertificateError::BadEncoding => "is not valid X.509".to_owned(),
        // rustls passes these on from webpki without a variant of its own.
        CertificateError::Other(other) => match &*other.to_string() {
            cause if other.0.is::<Cause>() => cause.to_owned(),
            "UnsupportedCriticalExtension" => UNKNOWN_EXTENSION.to_owned(),
            "NameConstraintViolation" => "has a name that its CA may not sign".to_owned(),
            "PathLenConstraintViolated" => {
                "has more intermediate CAs than a pathlen allows".to_owned()
            }
            name => format!("is invalid: {name}"),
        },
        other => format!("is invalid: {other}"),
    }
}
