//! The fields of an X.509 certificate that rustls does not expose.

use std::time::Duration;

use rustls::CertificateError;
use rustls::pki_types::{SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime};
use x509_cert::TbsCertificate;
use x509_cert::der::asn1::{AnyRef, UintRef};
use x509_cert::der::oid::db::rfc5280::{
    ANY_EXTENDED_KEY_USAGE, ID_KP_CLIENT_AUTH, ID_KP_SERVER_AUTH,
};
use x509_cert::der::oid::db::{DB, rfc4519, rfc5912};
use x509_cert::der::oid::{AssociatedOid as _, ObjectIdentifier};
use x509_cert::der::{DateTime, Decode as _, Encode as _, EncodeValue, Reader as _, SliceReader};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{
    BasicConstraints, ExtendedKeyUsage, KeyUsage, NameConstraints, SubjectAltName,
};

use super::provider::algorithms;

/// The side of a connection that a certificate is to authenticate.
#[derive(Debug, Clone, Copy)]
pub(super) enum Purpose {
    Server,
    Client,
}

/// A parsed certificate, not necessarily a trusted one.
#[derive(Debug)]
pub(super) struct Certificate {
    parsed: x509_cert::Certificate,
    /// The bytes that its issuer signed. Encoding the fields again can change the form of a date.
    signed_part: Vec<u8>,
}

impl Certificate {
    pub(super) fn parse(der: &[u8]) -> Result<Self, CertificateError> {
        Self::decode(der).map_err(|_| CertificateError::BadEncoding)
    }

    fn decode(der: &[u8]) -> x509_cert::der::Result<Self> {
        let parsed = x509_cert::Certificate::from_der(der)?;
        let mut parts = SliceReader::new(AnyRef::from_der(der)?.value())?;
        Ok(Certificate {
            parsed,
            signed_part: parts.tlv_bytes()?.to_vec(),
        })
    }

    fn fields(&self) -> &TbsCertificate {
        self.parsed.tbs_certificate()
    }

    pub(super) fn not_after(&self) -> UnixTime {
        UnixTime::since_unix_epoch(self.fields().validity().not_after.to_unix_duration())
    }

    pub(super) fn check_validity(&self, time: UnixTime) -> Result<(), CertificateError> {
        let start = self.fields().validity().not_before;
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
        let Ok(Some((_, SubjectAltName(names)))) = self.fields().get_extension() else {
            return false;
        };
        names
            .iter()
            .any(|name| matches!(name, GeneralName::DnsName(_) | GeneralName::IpAddress(_)))
    }

    /// Whether it may sign certificates. Old roots have no basicConstraints, so a self-signed
    /// certificate without them is a CA, unless it has the extendedKeyUsage of a client or server.
    pub(super) fn is_ca(&self) -> bool {
        let fields = self.fields();
        // OpenSSL 1.1's `-addext` repeats an extension instead of replacing it.
        let mut constraints = fields.filter_extensions::<BasicConstraints>().peekable();
        let is_marked = match constraints.peek() {
            Some(_) => constraints.all(|found| found.is_ok_and(|(_, it)| it.ca)),
            None => fields.issuer() == fields.subject() && self.allows(Purpose::Server).is_none(),
        };
        let mut usages = fields.filter_extensions::<KeyUsage>();
        is_marked && usages.all(|found| found.is_ok_and(|(_, it)| it.key_cert_sign()))
    }

    /// Whether its keyUsage, if it has one, lets its key take part in a client's handshake.
    pub(super) fn may_authenticate(&self) -> bool {
        let mut usages = self.fields().filter_extensions::<KeyUsage>();
        usages.all(|found| found.is_ok_and(|(_, it)| it.digital_signature() || it.key_agreement()))
    }

    /// Whether its extendedKeyUsage includes the purpose; `None` if it has none.
    pub(super) fn allows(&self, purpose: Purpose) -> Option<bool> {
        let wanted = match purpose {
            Purpose::Server => ID_KP_SERVER_AUTH,
            Purpose::Client => ID_KP_CLIENT_AUTH,
        };
        let allows = |(_, ExtendedKeyUsage(usages))| {
            [wanted, ANY_EXTENDED_KEY_USAGE]
                .iter()
                .any(|usage| usages.contains(usage))
        };
        let extensions = self.fields().filter_extensions();
        extensions
            .map(|found| found.is_ok_and(allows))
            .reduce(|a, b| a && b)
    }

    pub(super) fn public_key(&self) -> SubjectPublicKeyInfoDer<'static> {
        let encoded = self.fields().subject_public_key_info().to_der();
        encoded.unwrap_or_default().into()
    }

    pub(super) fn is_v1(&self) -> bool {
        let fields = self.fields();
        fields.version() == x509_cert::Version::V1 && fields.extensions().is_none()
    }

    /// Whether it is version 1 or marked as a CA. OpenSSL's commands issue both by default, and
    /// rustls takes neither as a leaf.
    pub(super) fn is_irregular_leaf(&self) -> bool {
        let mut constraints = self.fields().filter_extensions::<BasicConstraints>();
        self.is_v1() || constraints.any(|found| found.is_ok_and(|(_, it)| it.ca))
    }

    pub(super) fn has_unknown_critical_extension(&self) -> bool {
        let known = [
            BasicConstraints::OID,
            KeyUsage::OID,
            ExtendedKeyUsage::OID,
            SubjectAltName::OID,
        ];
        let mut extensions = self.fields().extensions().into_iter().flatten();
        extensions.any(|extension| extension.critical && !known.contains(&extension.extn_id))
    }

    /// The last common name of its subject.
    pub(super) fn common_name(&self) -> Option<&str> {
        let parts = self.fields().subject().iter();
        let name = parts.filter(|part| part.oid == rfc4519::CN).last()?;
        str::from_utf8(name.value.value()).ok()
    }

    pub(super) fn names_as_issuer(&self, other: &Self) -> bool {
        self.fields().issuer() == other.fields().subject()
    }

    /// The size of its key, if that is an RSA key.
    pub(super) fn rsa_bits(&self) -> Option<usize> {
        let key = self.fields().subject_public_key_info();
        let numbers = Vec::<UintRef<'_>>::from_der(key.subject_public_key.raw_bytes()).ok()?;
        let modulus = numbers.first()?.as_bytes();
        Some(modulus.len() * 8 - modulus.first()?.leading_zeros() as usize)
    }

    /// The kind of its key, if no signature of that key can be verified.
    pub(super) fn unsupported_key(&self) -> Option<String> {
        let key = &self.fields().subject_public_key_info().algorithm;
        if algorithms()
            .all
            .iter()
            .any(|known| encodes_as(key, &known.public_key_alg_id()))
        {
            let bits = self
                .rsa_bits()
                .filter(|bits| !(2048..=8192).contains(bits))?;
            return Some(format!("RSA of {bits} bits"));
        }
        let curve = key
            .parameters
            .as_ref()
            .and_then(|curve| curve.decode_as().ok());
        Some(match curve {
            Some(curve) => format!("the curve {}", oid_name(&curve)),
            None if key.oid == rfc5912::ID_EC_PUBLIC_KEY => {
                "a curve with explicit parameters".to_owned()
            }
            None => oid_name(&key.oid),
        })
    }

    /// The algorithm that signed it, if that cannot be verified.
    pub(super) fn unsupported_signature(&self) -> Option<String> {
        let used = self.parsed.signature_algorithm();
        if algorithms()
            .all
            .iter()
            .any(|known| encodes_as(used, &known.signature_alg_id()))
        {
            return None;
        }
        Some(match used.oid {
            rfc5912::ID_RSASSA_PSS => {
                "RSA-PSS, other than with SHA-2 and a salt as long as the hash".to_owned()
            }
            oid => oid_name(&oid),
        })
    }

    pub(super) fn constrains_names(&self) -> bool {
        !matches!(self.fields().get_extension::<NameConstraints>(), Ok(None))
    }

    /// Whether `other` names this certificate as its issuer and has its signature.
    pub(super) fn issued(&self, other: &Self) -> bool {
        let fields = other.fields();
        let Some(signature) = other.parsed.signature().as_bytes() else {
            return false;
        };
        other.names_as_issuer(self)
            && algorithms().all.iter().any(|algorithm| {
                encodes_as(fields.signature(), &algorithm.signature_alg_id())
                    && self.signed(&other.signed_part, signature, *algorithm)
            })
    }

    /// Whether this certificate's key made `signature` over `message`.
    pub(super) fn signed(
        &self,
        message: &[u8],
        signature: &[u8],
        algorithm: &dyn SignatureVerificationAlgorithm,
    ) -> bool {
        let key = self.fields().subject_public_key_info();
        let bits = key.subject_public_key.raw_bytes();
        encodes_as(&key.algorithm, &algorithm.public_key_alg_id())
            && algorithm.verify_signature(bits, message, signature).is_ok()
    }
}

fn oid_name(oid: &ObjectIdentifier) -> String {
    let dotted = oid.to_string();
    let name = match &*dotted {
        "1.2.840.10045.4.1" => "ECDSA with SHA-1",
        "1.2.840.113549.1.1.5" => "RSA with SHA-1",
        "1.2.840.113549.1.1.10" => "RSA-PSS",
        "1.3.101.113" => "Ed448",
        "1.3.132.0.10" => "secp256k1",
        _ if dotted.starts_with("1.3.36.3.3.2.8.1.1.") => "Brainpool",
        _ => DB.by_oid(oid).unwrap_or(&dotted),
    };
    name.to_owned()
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

#[cfg(test)]
mod tests {
    use base64::prelude::{BASE64_STANDARD, Engine as _};

    use super::Certificate;

    /// Self-signed. Its dates are GeneralizedTime, where RFC 5280 asks for UTCTime.
    const LONG_DATES: &str = "\
        MIHEMHgCAQEwBQYDK2VwMA0xCzAJBgNVBAMMAmNhMCIYDzIwMjAwMTAxMDAwMDAwWhgPMjA0MDAxMDEw\
        MDAwMDBaMA0xCzAJBgNVBAMMAmNhMCowBQYDK2VwAyEAfqYpskb1/OzWsvvq1OYzOV/WQDUMunxOxvXn\
        7MySexcwBQYDK2VwA0EAAvnk/7HGFhDuX+1rEEsUxLkNXCib62fDgxhuxgJ1mZijdhCQzzImBzbhhUWr\
        Igxz22go/hNGevT5QRSOYpU+Cw==";

    #[test]
    fn a_signature_is_checked_against_the_bytes_as_they_were_issued() {
        let mut der = BASE64_STANDARD.decode(LONG_DATES).unwrap();
        let intact = Certificate::parse(&der).unwrap();
        assert!(intact.issued(&intact));

        let year = der.windows(4).position(|part| part == b"2040").unwrap();
        der[year + 3] = b'9';
        let extended = Certificate::parse(&der).unwrap();
        assert!(!intact.issued(&extended));
    }
}
