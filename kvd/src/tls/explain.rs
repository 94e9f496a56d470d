//! Puts rustls's errors into an operator's words.

use std::io;

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

use super::certificate::date;

/// Starts the text of a connection's TLS error, which the peer transport passes on only as text.
pub const ERROR_PREFIX: &str = "TLS: ";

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
        Error::NoCertificatesPresented => "it sent no client certificate",
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "it does not speak TLS on this port"
        }
        Error::AlertReceived(alert) => match alert {
            AlertDescription::CertificateRequired => "it requires a client certificate",
            AlertDescription::UnknownCA => "it does not trust the CA of our certificate",
            AlertDescription::CertificateExpired => {
                "it finds our certificate expired or not yet valid"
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
            "is not signed by a trusted CA".to_owned()
        }
        CertificateError::NotValidForName => {
            "has no DNS name or IP address in subjectAltName".to_owned()
        }
        CertificateError::NotValidForNameContext { expected, .. } => {
            format!("does not have {} in subjectAltName", expected.to_str())
        }
        CertificateError::InvalidPurposeContext { required, .. } => {
            format!("does not allow {required} in extendedKeyUsage")
        }
        CertificateError::InvalidPurpose => {
            "does not allow server authentication in extendedKeyUsage".to_owned()
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. } => {
            "is signed with an unsupported algorithm, such as SHA-1".to_owned()
        }
        CertificateError::BadEncoding => "is not valid X.509".to_owned(),
        // rustls passes these on from webpki without a variant of its own.
        CertificateError::Other(other) => match &*other.to_string() {
            "CaUsedAsEndEntity" => {
                "is self-signed or a CA's, and not among the trusted CAs".to_owned()
            }
            "UnsupportedCertVersion" => {
                "is X.509 version 1 and not signed directly by a trusted CA".to_owned()
            }
            name => format!("is invalid: {name}"),
        },
        other => format!("is invalid: {other}"),
    }
}
