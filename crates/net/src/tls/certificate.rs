//! Questions about single certificates of any X.509 version. webpki reads only version 3.

use rustls::{CertificateError, Error};
use x509_parser::certificate::X509Certificate;
use x509_parser::oid_registry as oid;
use x509_parser::prelude::FromDer;
use x509_parser::public_key::PublicKey;
use x509_parser::x509::X509Version;

use super::algorithms::{ALGORITHMS, is_signed};
use super::reason::UnsupportedAlgorithm;

/// Parses one certificate.
///
/// # Errors
/// `der` is not exactly one X.509 certificate.
pub fn parse(der: &[u8]) -> Result<X509Certificate<'_>, Error> {
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) => Ok(certificate),
        _ => Err(CertificateError::BadEncoding.into()),
    }
}

/// Whether a trusted certificate may sign others (RFC 5280, 4.2.1.3 and 4.2.1.9). Version 1 has no
/// extension to say so, and is accepted, as in Go.
pub(super) fn may_issue(certificate: &X509Certificate<'_>) -> bool {
    let usage = certificate.key_usage();
    (certificate.version() == X509Version::V1 || certificate.is_ca())
        && usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()))
}

pub(super) fn names_as_issuer(
    certificate: &X509Certificate<'_>,
    issuer: &X509Certificate<'_>,
) -> bool {
    certificate.issuer().as_raw() == issuer.subject().as_raw()
}

/// Whether `issuer` may sign certificates and has signed `certificate`.
pub fn is_issued_by(certificate: &X509Certificate<'_>, issuer: &X509Certificate<'_>) -> bool {
    let (message, signature) = (certificate.tbs_certificate.as_ref(), &certificate.signature_value);
    names_as_issuer(certificate, issuer)
        && may_issue(issuer)
        && is_signed(ALGORITHMS.all, issuer.public_key().raw, message, &signature.data)
}

/// Finds an unsupported key or signature in `presented`, a certificate and its intermediates, or an
/// unsupported key in their issuers among `trusted`.
pub fn unsupported_algorithm(
    presented: &[X509Certificate<'_>],
    trusted: &[X509Certificate<'_>],
) -> Option<UnsupportedAlgorithm> {
    presented.iter().find_map(|certificate| {
        let mut issuers = trusted.iter().filter(|issuer| names_as_issuer(certificate, issuer));
        unsupported_key(certificate)
            .or_else(|| unsupported_signature(certificate))
            .or_else(|| issuers.find_map(unsupported_key))
    })
}

/// The certificate's key, if it is too weak or too rare to be supported.
pub fn unsupported_key(certificate: &X509Certificate<'_>) -> Option<UnsupportedAlgorithm> {
    let key = certificate.public_key();
    let kind = &key.algorithm.algorithm;
    let found = if let Ok(PublicKey::RSA(rsa)) = key.parsed() {
        let bits = rsa::BigUint::from_bytes_be(rsa.modulus).bits();
        if (2048..=8192).contains(&bits) {
            return None;
        }
        format!("a {bits}-bit RSA key")
    } else if *kind == oid::OID_KEY_TYPE_EC_PUBLIC_KEY {
        let curve = key.algorithm.parameters.as_ref().and_then(|curve| curve.as_oid().ok());
        match curve.map(|curve| curve.to_id_string()).as_deref() {
            // P-256, P-384 and P-521.
            Some("1.2.840.10045.3.1.7" | "1.3.132.0.34" | "1.3.132.0.35") => return None,
            Some("1.3.132.0.33") => "a P-224 key".to_owned(),
            Some(curve) => format!("a key on the elliptic curve {curve}"),
            None => "a key with explicit curve parameters".to_owned(),
        }
    } else if *kind == oid::OID_SIG_ED25519 {
        return None;
    } else {
        format!("a key of type {}", kind.to_id_string())
    };
    Some(UnsupportedAlgorithm::Key { subject: certificate.subject().to_string(), found })
}

/// The signature of a self-signed certificate is never checked, so its hash does not matter.
pub fn unsupported_signature(certificate: &X509Certificate<'_>) -> Option<UnsupportedAlgorithm> {
    let hash = match certificate.signature_algorithm.algorithm.to_id_string().as_str() {
        "1.2.840.113549.1.1.4" => "MD5",
        "1.2.840.113549.1.1.5" | "1.3.14.3.2.29" | "1.2.840.10045.4.1" => "SHA-1",
        "1.2.840.113549.1.1.14" | "1.2.840.10045.4.3.1" => "SHA-224",
        _ => return None,
    };
    let subject = certificate.subject().to_string();
    (!names_as_issuer(certificate, certificate))
        .then_some(UnsupportedAlgorithm::Hash { subject, hash })
}
