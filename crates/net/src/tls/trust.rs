//! Decides whether a server's certificate is trusted.
//!
//! webpki validates the path. Unlike Go's `crypto/x509`, it ignores a root's validity period, path
//! length, extended key usage and unknown critical extensions, and an intermediate's key usage.
//! Such chains stay accepted, so that an upgrade does not stop backups. Two cases that Go accepts
//! and webpki refuses bypass it, and are checked as strictly as in Go: a certificate that is itself
//! trusted, and [`Trust::needs_no_path`].

use std::sync::Arc;

use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, OtherError, RootCertStore};
use x509_parser::certificate::X509Certificate;
use x509_parser::x509::X509Version;

use super::algorithms::ALGORITHMS;
use super::certificate::{is_issued_by, may_issue, names_as_issuer, parse, unsupported_algorithm};
use super::reason::UnsupportedAlgorithm;

/// The certificates of a CA file, or of the system.
#[derive(Debug)]
pub struct Trust {
    certificates: Vec<CertificateDer<'static>>,
    /// Those of them that may sign other certificates.
    roots: RootCertStore,
}

impl Trust {
    /// Skips certificates that cannot be parsed, as Go does. Returns `None` if none is left.
    pub fn new(mut certificates: Vec<CertificateDer<'static>>) -> Option<Self> {
        let mut roots = RootCertStore::empty();
        certificates.retain(|der| {
            let Ok(certificate) = parse(der) else { return false };
            if may_issue(&certificate) {
                roots.add_parsable_certificates([der.clone()]);
            }
            true
        });
        (!certificates.is_empty()).then_some(Self { certificates, roots })
    }

    /// Reads the system's certificates. Returns `None` if there are none.
    pub fn of_system() -> Option<Self> {
        let found = rustls_native_certs::load_native_certs();
        for error in &found.errors {
            tracing::debug!(%error, "cannot read some of the system's CA certificates");
        }
        Self::new(found.certs)
    }

    /// The subjects of the certificates, for error messages.
    pub fn names(&self) -> Vec<String> {
        let name = |certificate: X509Certificate<'_>| {
            let note = if may_issue(&certificate) { "" } else { " (not a CA)" };
            format!("{}{note}", certificate.subject())
        };
        self.parsed().map(name).collect()
    }

    /// Checks a server certificate's issuer, validity period, extended key usage and name.
    ///
    /// # Errors
    /// The certificate is not trusted.
    pub fn verify(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let leaf = parse(der)?;
        if leaf.version() != X509Version::V3 {
            // Earlier versions cannot have subject alternative names.
            return Err(CertificateError::NotValidForName.into());
        }
        // Refuses unknown critical extensions.
        let parsed = ParsedCertificate::try_from(der)?;
        if self.certificates.contains(der) || self.needs_no_path(&leaf, now) {
            check_validity_and_usage(&leaf, now)?;
        } else {
            let (roots, algorithms) = (&self.roots, ALGORITHMS.all);
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                roots,
                intermediates,
                now,
                algorithms,
            )
            .map_err(|error| self.cause(error, leaf, intermediates))?;
        }
        verify_server_name(&parsed, name)
    }

    /// webpki refuses a server certificate with `CA:TRUE` or `anyExtendedKeyUsage`, and Go does not.
    /// If a valid and unrestricted root has signed it, there is no path left to validate.
    fn needs_no_path(&self, leaf: &X509Certificate<'_>, now: UnixTime) -> bool {
        let any_usage = matches!(leaf.extended_key_usage(), Ok(Some(usage)) if usage.value.any);
        (leaf.is_ca() || any_usage)
            && self.parsed().any(|root| is_issued_by(leaf, &root) && is_unrestricted(&root, now))
    }

    /// Replaces an error of path validation by its cause, where that is more useful.
    fn cause(&self, error: Error, leaf: X509Certificate<'_>, sent: &[CertificateDer<'_>]) -> Error {
        use CertificateError as Reason;
        let Error::InvalidCertificate(reason) = &error else { return error };
        let trusted: Vec<_> = self.parsed().collect();
        let mut presented = vec![leaf];
        presented.extend(sent.iter().filter_map(|der| parse(der).ok()));
        let is_unknown = match reason {
            // Also the result for a CA that has the issuer's name but another key.
            Reason::BadSignature
            | Reason::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => true,
            Reason::UnsupportedSignatureAlgorithmContext { .. } => false,
            // webpki refuses `CA:TRUE` before it looks for the issuer.
            Reason::Other(_) if presented[0].is_ca() => {
                let leaf = &presented[0];
                !trusted.iter().any(|root| is_issued_by(leaf, root))
                    && !presented[1..].iter().any(|issuer| names_as_issuer(leaf, issuer))
            }
            _ => return error,
        };
        match unsupported_algorithm(&presented, &trusted) {
            Some(algorithm) => unsupported(algorithm),
            None if is_unknown => Reason::UnknownIssuer.into(),
            None => error,
        }
    }

    fn parsed(&self) -> impl Iterator<Item = X509Certificate<'_>> {
        self.certificates.iter().filter_map(|der| parse(der).ok())
    }
}

/// Carries `algorithm` through rustls to the error message.
pub(super) fn unsupported(algorithm: UnsupportedAlgorithm) -> Error {
    CertificateError::Other(OtherError(Arc::new(algorithm))).into()
}

/// Whether nothing in `root` limits the server certificates that it signs directly. Its path length
/// cannot, because that counts only intermediates.
fn is_unrestricted(root: &X509Certificate<'_>, now: UnixTime) -> bool {
    // webpki refuses unknown critical extensions, but also version 1, which has no extensions.
    let der = CertificateDer::from(root.as_raw());
    (root.extensions().is_empty() || ParsedCertificate::try_from(&der).is_ok())
        && matches!(root.name_constraints(), Ok(None))
        && check_validity_and_usage(root, now).is_ok()
}

fn check_validity_and_usage(
    certificate: &X509Certificate<'_>,
    now: UnixTime,
) -> Result<(), CertificateError> {
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < certificate.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet);
    }
    if now > certificate.validity().not_after.timestamp() {
        return Err(CertificateError::Expired);
    }
    match certificate.extended_key_usage() {
        Ok(None) => Ok(()),
        Ok(Some(usage)) if usage.value.server_auth || usage.value.any => Ok(()),
        _ => Err(CertificateError::InvalidPurpose),
    }
}
