//! The fields of an X.509 certificate that rustls does not expose.

use std::time::Duration;

use rustls::CertificateError;
use rustls::pki_types::{SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime};
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::oid::db::rfc5280::{ANY_EXTENDED_KEY_USAGE, ID_KP_SERVER_AUTH};
use x509_cert::der::{DateTime, Decode as _, Encode as _, EncodeValue};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{
    BasicConstraints, ExtendedKeyUsage, KeyUsage, NameConstraints, SubjectAltName,
};

const SERVER_USAGES: [ObjectIdentifier; 2] = [ID_KP_SERVER_AUTH, ANY_EXTENDED_KEY_USAGE];

/// A parsed certificate, not necessarily a trusted one.
#[derive(Debug)]
pub(super) struct Certificate(x509_cert::Certificate);

impl Certificate {
    pub(super) fn parse(der: &[u8]) -> Result<Self, CertificateError> {
        let parsed = x509_cert::Certificate::from_der(der);
        parsed
            .map(Certificate)
            .map_err(|_| CertificateError::BadEncoding)
    }

    pub(super) fn not_after(&self) -> UnixTime {
        UnixTime::since_unix_epoch(self.0.tbs_certificate.validity.not_after.to_unix_duration())
    }

    pub(super) fn check_validity(&self, time: UnixTime) -> Result<(), CertificateError> {
        let start = self.0.tbs_certificate.validity.not_before;
        let not_before = UnixTime::since_unix_epoch(start.to_unix_duration());
        let not_after = self.not_after();
        if time < not_before {
            return Err(CertificateError::NotValidYetContext { time, not_before });
        }
        if time > not_after {
            return Err(CertificateError::ExpiredContext { time, not_after });
        }
        Ok(())
    }

    /// Whether its subjectAltName has a DNS name or an IP address.
    pub(super) fn names_a_host(&self) -> bool {
        let Ok(Some((_, SubjectAltName(names)))) = self.0.tbs_certificate.get() else {
            return false;
        };
        names
            .iter()
            .any(|name| matches!(name, GeneralName::DnsName(_) | GeneralName::IpAddress(_)))
    }

    /// Whether it may sign certificates. Old roots have no basicConstraints, so a self-signed
    /// certificate without them is a CA, unless it has the extendedKeyUsage of a client or server.
    pub(super) fn is_ca(&self) -> bool {
        let fields = &self.0.tbs_certificate;
        // OpenSSL 1.1's `-addext` repeats an extension instead of replacing it.
        let mut constraints = fields.filter::<BasicConstraints>().peekable();
        let is_marked = match constraints.peek() {
            Some(_) => constraints.all(|found| found.is_ok_and(|(_, it)| it.ca)),
            None => fields.issuer == fields.subject && self.allows_servers().is_none(),
        };
        let mut usages = fields.filter::<KeyUsage>();
        is_marked && usages.all(|found| found.is_ok_and(|(_, it)| it.key_cert_sign()))
    }

    /// Whether its extendedKeyUsage includes server authentication; `None` if it has none.
    pub(super) fn allows_servers(&self) -> Option<bool> {
        let allows = |(_, ExtendedKeyUsage(usages))| {
            SERVER_USAGES.iter().any(|usage| usages.contains(usage))
        };
        let extensions = self.0.tbs_certificate.filter();
        extensions
            .map(|found| found.is_ok_and(allows))
            .reduce(|a, b| a && b)
    }

    pub(super) fn public_key(&self) -> SubjectPublicKeyInfoDer<'static> {
        let encoded = self.0.tbs_certificate.subject_public_key_info.to_der();
        encoded.unwrap_or_default().into()
    }

    pub(super) fn is_v1(&self) -> bool {
        let fields = &self.0.tbs_certificate;
        fields.version == x509_cert::Version::V1 && fields.extensions.is_none()
    }

    pub(super) fn constrains_names(&self) -> bool {
        !matches!(self.0.tbs_certificate.get::<NameConstraints>(), Ok(None))
    }

    /// Whether `other` names this certificate as its issuer and has its signature.
    pub(super) fn issued(
        &self,
        other: &Self,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
    ) -> bool {
        let fields = &other.0.tbs_certificate;
        let (Ok(message), Some(signature)) = (fields.to_der(), other.0.signature.as_bytes()) else {
            return false;
        };
        fields.issuer == self.0.tbs_certificate.subject
            && algorithms.iter().any(|algorithm| {
                encodes_as(&fields.signature, &algorithm.signature_alg_id())
                    && self.signed(&message, signature, *algorithm)
            })
    }

    /// Whether this certificate's key made `signature` over `message`.
    pub(super) fn signed(
        &self,
        message: &[u8],
        signature: &[u8],
        algorithm: &dyn SignatureVerificationAlgorithm,
    ) -> bool {
        let key = &self.0.tbs_certificate.subject_public_key_info;
        let bits = key.subject_public_key.raw_bytes();
        encodes_as(&key.algorithm, &algorithm.public_key_alg_id())
            && algorithm.verify_signature(bits, message, signature).is_ok()
    }
}

fn encodes_as(value: &impl EncodeValue, expected: &[u8]) -> bool {
    let mut encoded = Vec::new();
    value.encode_value(&mut encoded).is_ok() && encoded == expected
}

/// Formats a time as in RFC 3339.
pub(super) fn date(time: UnixTime) -> String {
    DateTime::from_unix_duration(Duration::from_secs(time.as_secs()))
        .map_or_else(|_| time.as_secs().to_string(), |date| date.to_string())
}
