//! TLS failures, described so that an administrator can act on them.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;

use rekindle_net::tls::UnsupportedAlgorithm;
use time::OffsetDateTime;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;

/// Why TLS with a member failed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum TlsFault {
    /// The server's certificate is not signed by a trusted certificate authority.
    UnknownAuthority {
        /// The server's certificate, if it can be parsed.
        presented: Option<CertificateSummary>,
        /// The CA file; `None` if the system's CAs are trusted.
        ca_file: Option<PathBuf>,
        /// The subjects of the certificates in the CA file.
        trusted: Vec<String>,
    },
    /// The server's certificate has expired.
    Expired {
        /// The server's certificate, if it can be parsed.
        presented: Option<CertificateSummary>,
    },
    /// The server's certificate is not valid yet.
    NotYetValid {
        /// The server's certificate, if it can be parsed.
        presented: Option<CertificateSummary>,
    },
    /// The server's certificate is not valid for the endpoint's host name.
    WrongName {
        /// The host name in the endpoint.
        wanted: String,
        /// The names in the certificate.
        presented: Vec<String>,
    },
    /// The server's certificate is refused for another reason.
    BadCertificate {
        /// The server's certificate, if it can be parsed.
        presented: Option<CertificateSummary>,
        /// Why the certificate is invalid.
        reason: String,
    },
    /// The server's certificate, or one of its issuers, uses an unsupported algorithm.
    Unsupported(UnsupportedAlgorithm),
    /// The server accepts none of the offered TLS versions, cipher suites or key types.
    NothingInCommon,
    /// The server requires a client certificate, and none was given.
    ClientCertificateWanted,
    /// The server refused the client certificate.
    ClientCertificateRefused {
        /// The path of the client certificate.
        cert: PathBuf,
        /// The client certificate, if it can be parsed.
        presented: Option<CertificateSummary>,
        /// The server's TLS alert.
        alert: String,
    },
    /// The endpoint uses TLS, but the server does not. The endpoint should start with `http://`.
    PeerIsPlain,
    /// The server uses TLS, but the endpoint does not. The endpoint should start with `https://`.
    PeerIsTls,
    /// Any other failure, with the TLS library's message.
    Other(String),
}

/// The fields of a certificate that error messages show.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CertificateSummary {
    /// The distinguished name of the subject.
    pub subject: String,
    /// The distinguished name of the issuer.
    pub issuer: String,
    /// The subject alternative names: DNS names and IP addresses. The common name is not included.
    pub names: Vec<String>,
    /// The start of the validity period, in Unix seconds.
    pub not_before: i64,
    /// The end of the validity period, in Unix seconds.
    pub not_after: i64,
}

impl CertificateSummary {
    /// Parses a certificate in DER.
    pub(crate) fn from_der(der: &[u8]) -> Option<Self> {
        let (_, cert) = X509Certificate::from_der(der).ok()?;
        Some(Self {
            subject: cert.subject().to_string(),
            issuer: cert.issuer().to_string(),
            names: names(&cert),
            not_before: cert.validity().not_before.timestamp(),
            not_after: cert.validity().not_after.timestamp(),
        })
    }
}

fn names(cert: &X509Certificate<'_>) -> Vec<String> {
    let Ok(Some(extension)) = cert.subject_alternative_name() else {
        return Vec::new();
    };
    extension.value.general_names.iter().filter_map(name).collect()
}

fn name(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(octets) => <[u8; 4]>::try_from(*octets)
            .map(IpAddr::from)
            .or_else(|_| <[u8; 16]>::try_from(*octets).map(IpAddr::from))
            .ok()
            .map(|address| address.to_string()),
        _ => None,
    }
}

impl fmt::Display for CertificateSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?}, signed by {:?}, valid from {} to {}",
            self.subject,
            self.issuer,
            Utc(self.not_before),
            Utc(self.not_after)
        )
    }
}

impl fmt::Display for TlsFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnknownAuthority { presented, ca_file, trusted } => {
                write!(
                    f,
                    "the server certificate{} is signed by an unknown authority: ",
                    Presented(presented)
                )?;
                match ca_file {
                    Some(path) if presented.as_ref().is_some_and(|it| trusted.contains(&it.issuer)) => write!(
                        f,
                        "the CA file {} contains a CA with that name, but with a different key",
                        path.display()
                    ),
                    Some(path) => write!(
                        f,
                        "the CA file {} contains only {}",
                        path.display(),
                        trusted.join("; ")
                    ),
                    None => f.write_str("the issuer is not among this system's trusted CAs"),
                }
            }
            Self::Expired { presented } => {
                write!(f, "the server certificate has expired{}", Presented(presented))
            }
            Self::NotYetValid { presented } => {
                write!(f, "the server certificate is not valid yet{}", Presented(presented))
            }
            Self::WrongName { wanted, presented } if presented.is_empty() => {
                write!(
                    f,
                    "the server certificate is not valid for {wanted}: it has no subject \
                     alternative names, and the common name is not used"
                )
            }
            Self::WrongName { wanted, presented } => {
                write!(
                    f,
                    "the server certificate is valid for {}, not for {wanted}",
                    presented.join(", ")
                )
            }
            Self::BadCertificate { presented, reason } => {
                write!(f, "the server certificate{} is invalid: {reason}", Presented(presented))
            }
            Self::Unsupported(algorithm) => write!(f, "{algorithm}"),
            Self::NothingInCommon => f.write_str(
                "TLS handshake failure: the server accepts none of the offered TLS versions, cipher \
                 suites or key types. CBC and RSA key exchange suites, P-224 keys and versions \
                 before TLS 1.2 are not supported",
            ),
            Self::ClientCertificateWanted => {
                f.write_str("the server requires a client certificate, but none was given")
            }
            Self::ClientCertificateRefused { cert, presented, alert } => {
                let path = cert.display();
                write!(f, "the server rejected the client certificate {path}")?;
                write!(f, "{}: {alert}", Presented(presented))
            }
            Self::PeerIsPlain => f.write_str(
                "the server does not use TLS. Use http:// instead of https:// in the endpoint",
            ),
            Self::PeerIsTls => f.write_str(
                "the server requires TLS. Use https:// instead of http:// in the endpoint",
            ),
            Self::Other(text) => f.write_str(text),
        }
    }
}

/// Displays a certificate in parentheses, or nothing if there is none.
struct Presented<'a>(&'a Option<CertificateSummary>);

impl fmt::Display for Presented<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(summary) => write!(f, " ({summary})"),
            None => Ok(()),
        }
    }
}

/// Displays Unix seconds in RFC 3339 format.
struct Utc(i64);

impl fmt::Display for Utc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(time) = OffsetDateTime::UNIX_EPOCH.checked_add(time::Duration::seconds(self.0))
        else {
            return write!(f, "Unix time {}", self.0);
        };
        let (date, month) = (time.date(), u8::from(time.month()));
        write!(f, "{:04}-{month:02}-{:02}T", date.year(), date.day())?;
        write!(f, "{:02}:{:02}:{:02}Z", time.hour(), time.minute(), time.second())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(fault: &TlsFault, want: &str) {
        assert_eq!(fault.to_string(), want);
    }

    fn a_summary() -> Option<CertificateSummary> {
        Some(CertificateSummary {
            subject: "CN=etcd".into(),
            issuer: "CN=other-ca".into(),
            names: Vec::new(),
            not_before: 0,
            not_after: 1_700_000_000,
        })
    }

    #[test]
    fn faults_in_an_administrators_terms() {
        check(
            &TlsFault::UnknownAuthority {
                presented: a_summary(),
                ca_file: Some("/pki/ca.crt".into()),
                trusted: vec!["CN=etcd-ca".into()],
            },
            "the server certificate (\"CN=etcd\", signed by \"CN=other-ca\", valid from \
             1970-01-01T00:00:00Z to 2023-11-14T22:13:20Z) is signed by an unknown authority: the \
             CA file /pki/ca.crt contains only CN=etcd-ca",
        );
        check(
            &TlsFault::UnknownAuthority { presented: None, ca_file: None, trusted: Vec::new() },
            "the server certificate is signed by an unknown authority: the issuer is not among \
             this system's trusted CAs",
        );
        check(
            &TlsFault::WrongName {
                wanted: "10.0.0.1".into(),
                presented: vec!["localhost".into(), "127.0.0.1".into()],
            },
            "the server certificate is valid for localhost, 127.0.0.1, not for 10.0.0.1",
        );
    }
}
