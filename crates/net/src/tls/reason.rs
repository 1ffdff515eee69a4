//! The reasons for refusing a certificate, in an administrator's terms.

use rustls::CertificateError;

/// The message for a certificate that cannot be parsed.
pub const INVALID_CERTIFICATE: &str = "the certificate is not valid X.509";

/// A key or a signature that is too weak or too rare to be supported.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnsupportedAlgorithm {
    /// The certificate's own key.
    #[error(
        "unsupported key type: certificate {subject:?} has {found}, but only RSA with 2048 to 8192 \
         bits, P-256, P-384, P-521 and Ed25519 are supported"
    )]
    Key {
        /// The certificate's subject.
        subject: String,
        /// The key, as in "a 1024-bit RSA key".
        found: String,
    },
    /// The hash in the issuer's signature.
    #[error(
        "unsupported signature algorithm: certificate {subject:?} is signed with {hash}, but only \
         SHA-256, SHA-384 and SHA-512 are supported"
    )]
    Hash {
        /// The certificate's subject.
        subject: String,
        /// The name of the hash function.
        hash: &'static str,
    },
}

impl UnsupportedAlgorithm {
    /// The algorithm for which a certificate was refused, if that was the reason.
    pub fn of(reason: &CertificateError) -> Option<&Self> {
        cause(reason)
    }

    /// How to obtain a supported certificate.
    pub fn remedy(&self) -> &'static str {
        match self {
            Self::Key { .. } => {
                "create a new key with `openssl genrsa -out new.key 2048`, and reissue that \
                 certificate for it"
            }
            Self::Hash { .. } => {
                "reissue that certificate with SHA-256 (add -sha256 to the openssl command that \
                 signs it; kubeadm: `kubeadm certs renew all`)"
            }
        }
    }
}

fn cause<T: std::error::Error + 'static>(reason: &CertificateError) -> Option<&T> {
    match reason {
        CertificateError::Other(other) => other.0.downcast_ref(),
        _ => None,
    }
}

/// Describes why a server's certificate was refused.
pub fn describe(reason: &CertificateError) -> String {
    use CertificateError as Reason;
    use webpki::Error as Path;
    if let Some(algorithm) = UnsupportedAlgorithm::of(reason) {
        return algorithm.to_string();
    }
    let text = match (reason, cause::<Path>(reason)) {
        (Reason::UnknownIssuer, _) => "certificate signed by unknown authority",
        (Reason::Expired | Reason::ExpiredContext { .. }, _) => "the certificate has expired",
        (Reason::NotValidYet | Reason::NotValidYetContext { .. }, _) => {
            "the certificate is not valid yet"
        }
        (Reason::NotValidForName | Reason::NotValidForNameContext { .. }, _) => {
            "the certificate is not valid for this host name"
        }
        (Reason::BadEncoding, _) => INVALID_CERTIFICATE,
        (Reason::BadSignature, _) => "the server did not prove that it has the private key",
        (Reason::InvalidPurpose | Reason::InvalidPurposeContext { .. }, _) => {
            "its extended key usage, or that of an intermediate CA, does not include serverAuth"
        }
        (Reason::UnsupportedSignatureAlgorithmContext { .. }, _) => {
            "its signature algorithm is not supported (RSA-PSS needs a salt as long as the hash)"
        }
        (_, Some(Path::CaUsedAsEndEntity)) => {
            "it has CA:TRUE, so the CA file must contain this certificate or its direct issuer, \
             and that issuer must be within its validity period, allow serverAuth, and have no name \
             constraints or unknown critical extensions"
        }
        (_, Some(Path::EndEntityUsedAsCa)) => "its issuer is not a CA",
        (_, Some(Path::NameConstraintViolation)) => {
            "its CA may not issue certificates for its names"
        }
        (_, Some(Path::UnsupportedCriticalExtension)) => "it has an unknown critical extension",
        (_, Some(other)) => return in_words(other),
        (other, None) => return in_words(other),
    };
    text.to_owned()
}

/// Spells out the name of an enum variant: `UnknownCA` becomes `unknown CA`.
pub fn in_words(variant: &impl std::fmt::Debug) -> String {
    let mut words = String::new();
    for letter in format!("{variant:?}").chars().take_while(char::is_ascii_alphanumeric) {
        if letter.is_ascii_uppercase() && !words.is_empty() {
            words.push(' ');
        }
        words.push(letter.to_ascii_lowercase());
    }
    words.replace(" c a", " CA")
}
