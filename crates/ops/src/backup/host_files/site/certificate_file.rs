//! What a rebuild needs to know about a certificate file. Pure.

use jiff::Timestamp;
use rekindle_archive::format::header::Moment;
use std::net::IpAddr;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::Pem;

/// A certificate with its chain, or a bundle of CAs.
#[derive(Debug)]
pub struct CertificateFile {
    /// Whether the first certificate is that of a CA.
    pub is_ca: bool,
    /// The name of the first certificate's issuer.
    pub issuer: String,
    /// The first certificate's DNS names and IP addresses.
    pub names: Vec<String>,
    /// When the certificate expires, or the last one of the CAs.
    pub not_after: Timestamp,
    keys: Vec<Vec<u8>>,
}

impl CertificateFile {
    /// `None` unless `text` has a certificate.
    pub fn parse(text: &str) -> Option<Self> {
        let pems: Vec<_> = Pem::iter_from_buffer(text.as_bytes()).map_while(Result::ok).collect();
        let all: Vec<_> = pems.iter().filter_map(|pem| pem.parse_x509().ok()).collect();
        let first = all.first()?;
        let name = |name: &GeneralName<'_>| match *name {
            GeneralName::DNSName(name) => Some(name.to_owned()),
            GeneralName::IPAddress(bytes) => {
                let short = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
                Some(
                    short
                        .or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
                        .ok()?
                        .to_string(),
                )
            }
            _ => None,
        };
        let names = first.subject_alternative_name().ok().flatten();
        let counted = all.iter().take(if first.is_ca() { all.len() } else { 1 });
        let not_after = counted.map(|it| it.validity().not_after.timestamp()).max()?;
        Some(Self {
            is_ca: first.is_ca(),
            issuer: first.issuer().to_string(),
            names: names.iter().flat_map(|it| &it.value.general_names).filter_map(name).collect(),
            not_after: Timestamp::from_second(not_after).unwrap_or(Timestamp::MAX),
            keys: all.iter().map(|it| it.public_key().raw.to_vec()).collect(),
        })
    }

    /// Whether `now` is after [`Self::not_after`].
    pub fn has_expired(&self, now: Moment) -> bool {
        self.not_after.as_millisecond() < now.0
    }

    /// Whether both files have one CA, which may have been renewed.
    pub fn shares_key(&self, other: &Self) -> bool {
        self.keys.iter().any(|key| other.keys.contains(key))
    }
}
