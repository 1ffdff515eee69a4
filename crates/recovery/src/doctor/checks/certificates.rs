//! Checks a member's certificate files.

use crate::health::{Finding, FindingKind};
use crate::remedy::Action;
use jiff::Timestamp;
use rekindle_client::{is_issued_by, unsupported_algorithm};
use std::net::IpAddr;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::Pem;

/// A certificate that etcd presents, with its key, CA bundle and expected names.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyPair {
    /// Path and contents of the certificate file.
    pub cert: (String, Vec<u8>),
    /// Path and permissions (`st_mode`) of the private key.
    pub key: Option<(String, u32)>,
    /// Path and contents of the trusted CA bundle.
    pub ca_bundle: Option<(String, Vec<u8>)>,
    /// Host names and addresses in the URLs that use this certificate.
    pub hosts: Vec<String>,
    /// Whether the certificate is also used as a client certificate, as peer certificates are.
    pub is_client: bool,
}

/// Checks the key's permissions, and the certificate's validity period, names, key usage and
/// issuers.
pub(crate) fn check_key_pair(pair: &KeyPair, now: Timestamp) -> Vec<Finding> {
    let mut found = Vec::new();
    let path = &pair.cert.0;
    // kubespray and k0s let the key's group read it.
    if let Some((key, mode)) = pair.key.as_ref().filter(|(_, mode)| mode & 0o027 != 0) {
        let message =
            format!("private key {key} is accessible to other users (mode {:o})", mode & 0o7777);
        let remedy = remedy![
            "run ",
            Action::ChmodKey,
            ", and make the user that runs etcd the file's owner"
        ];
        found.push(Finding::new(FindingKind::KeyReadable, message, remedy).about(key));
    }
    let pems = certificate_pems(&pair.cert.1);
    let Some(certificate) = pems.first().and_then(|pem| pem.parse_x509().ok()) else {
        let message = format!("no certificate found in {path}");
        let remedy = remedy![
            "check the file, and renew the certificate. With kubeadm, run ",
            Action::RenewCertificates,
            ". Otherwise, ask the certificate's issuer"
        ];
        found.push(Finding::new(FindingKind::NoCertificate, message, remedy));
        return found;
    };
    found.extend(check_validity(path, &certificate, now));
    found.extend(check_alt_names(path, &certificate, &pair.hosts));
    found.extend(check_key_usage(path, &certificate, pair.is_client));
    let presented = parse_certificates(&pems);
    let bundle =
        pair.ca_bundle.as_ref().map(|(_, bytes)| certificate_pems(bytes)).unwrap_or_default();
    let trusted = parse_certificates(&bundle);
    if let Some(algorithm) = unsupported_algorithm(&presented, &trusted) {
        // The issuer cannot be checked, and etcd itself may still accept the certificate.
        let message = format!("Rekindle cannot verify certificate {path}: {algorithm}");
        let kind = FindingKind::UnsupportedAlgorithm;
        found.push(Finding::new(kind, message, algorithm.remedy()));
    } else if let Some((authorities, _)) = &pair.ca_bundle {
        let is_current = |ca: &X509Certificate<'_>| check_ca_validity(path, ca, now).is_none();
        // A bundle may hold a renewed CA next to the expired one.
        let issuers = find_issuers(&presented, &trusted, is_current)
            .or_else(|| find_issuers(&presented, &trusted, |_| true));
        match issuers {
            Some(issuers) => {
                found.extend(issuers.iter().filter_map(|ca| check_ca_validity(path, ca, now)));
            }
            None => found.push(unknown_authority(path, &certificate, authorities)),
        }
    }
    found
}

fn certificate_pems(bytes: &[u8]) -> Vec<Pem> {
    let pems = Pem::iter_from_buffer(bytes).map_while(Result::ok);
    pems.filter(|pem| pem.label == "CERTIFICATE").collect()
}

fn parse_certificates(pems: &[Pem]) -> Vec<X509Certificate<'_>> {
    pems.iter().filter_map(|pem| pem.parse_x509().ok()).collect()
}

fn check_validity(
    path: &str,
    certificate: &X509Certificate<'_>,
    now: Timestamp,
) -> Option<Finding> {
    let validity = certificate.validity();
    let (from, to) = (validity.not_before.timestamp(), validity.not_after.timestamp());
    if now.as_second() > to {
        let message = format!(
            "certificate {path} expired at {}, so all connections fail (x509: certificate has \
             expired)",
            format_second(to)
        );
        let remedy = remedy![
            "renew the certificate. With kubeadm, run ",
            Action::RenewCertificates,
            ". Otherwise, ask the certificate's issuer",
            rekindle_protocol::health::AFTER_RENEWAL
        ];
        return Some(Finding::new(FindingKind::Expired, message, remedy));
    }
    (now.as_second() < from).then(|| {
        let message = format!("certificate {path} is not valid until {}", format_second(from));
        Finding::new(
            FindingKind::NotYetValid,
            message,
            remedy![
                "check the clock of this host (",
                Action::ShowClock,
                ") and the clock of the certificate's issuer"
            ],
        )
    })
}

/// Checks a CA in the chain of the certificate at `path`. etcd refuses a root outside its validity
/// period, although Rekindle's own connections succeed.
fn check_ca_validity(path: &str, ca: &X509Certificate<'_>, now: Timestamp) -> Option<Finding> {
    let (from, to) = (ca.validity().not_before.timestamp(), ca.validity().not_after.timestamp());
    let (kind, state, remedy) = if now.as_second() > to {
        let remedy = remedy![
            "renew the CA certificate, replace it on all members and clients, and restart etcd. \
             `kubeadm certs renew` does not renew a CA"
        ];
        (FindingKind::AuthorityExpired, format!("expired at {}", format_second(to)), remedy)
    } else if now.as_second() < from {
        let remedy = remedy![
            "check the clock of this host (",
            Action::ShowClock,
            ") and of the host that created the CA"
        ];
        (
            FindingKind::AuthorityNotYetValid,
            format!("is not valid until {}", format_second(from)),
            remedy,
        )
    } else {
        return None;
    };
    let message = format!(
        "CA {} of certificate {path} {state}, so etcd and etcdctl refuse the certificate (x509: \
         certificate has expired or is not yet valid)",
        ca.subject()
    );
    Some(Finding::new(kind, message, remedy))
}

fn format_second(second: i64) -> String {
    Timestamp::from_second(second).map(|it| it.to_string()).unwrap_or_default()
}

/// Reports the hosts that are missing from the certificate's subject alternative names.
fn check_alt_names(
    path: &str,
    certificate: &X509Certificate<'_>,
    hosts: &[String],
) -> Option<Finding> {
    let names = certificate.subject_alternative_name().ok().flatten();
    let names = names.map(|names| names.value.general_names.as_slice()).unwrap_or_default();
    let is_named = |host: &&String| names.iter().any(|name| matches_host(name, host));
    let missing: Vec<_> = hosts.iter().filter(|host| !is_named(host)).cloned().collect();
    (!missing.is_empty()).then(|| {
        let all: Vec<_> = names.iter().map(format_alt_name).collect();
        let message = format!(
            "certificate {path} is not valid for {}, only for {} (x509: certificate is valid for \
             other names)",
            missing.join(", "),
            all.join(", ")
        );
        Finding::new(
            FindingKind::HostName,
            message,
            "issue a certificate that has every host name and address of the member's URLs as a \
             subject alternative name",
        )
    })
}

fn matches_host(name: &GeneralName<'_>, host: &str) -> bool {
    match (name, host.parse::<IpAddr>()) {
        (GeneralName::IPAddress(bytes), Ok(address)) => match address {
            IpAddr::V4(address) => *bytes == address.octets(),
            IpAddr::V6(address) => *bytes == address.octets(),
        },
        (GeneralName::DNSName(name), Err(_)) => match name.strip_prefix("*.") {
            Some(rest) => {
                host.split_once('.').is_some_and(|(_, domain)| domain.eq_ignore_ascii_case(rest))
            }
            None => name.eq_ignore_ascii_case(host),
        },
        _ => false,
    }
}

fn format_alt_name(name: &GeneralName<'_>) -> String {
    match name {
        GeneralName::DNSName(name) => (*name).to_owned(),
        GeneralName::IPAddress(bytes) => {
            let four = <[u8; 4]>::try_from(*bytes).map(|it| IpAddr::from(it).to_string());
            let six = || <[u8; 16]>::try_from(*bytes).map(|it| IpAddr::from(it).to_string());
            four.or_else(|_| six()).unwrap_or_default()
        }
        other => other.to_string(),
    }
}

fn check_key_usage(
    path: &str,
    certificate: &X509Certificate<'_>,
    is_client: bool,
) -> Option<Finding> {
    let usage = certificate.extended_key_usage().ok().flatten()?.value;
    let missing = match (usage.any, usage.server_auth, usage.client_auth) {
        (true, ..) => None,
        (_, false, _) => Some("serverAuth"),
        (_, _, false) if is_client => Some("clientAuth"),
        _ => None,
    }?;
    let message = format!(
        "certificate {path} lacks the extended key usage {missing} (x509: certificate specifies \
         an incompatible key usage)"
    );
    Some(Finding::new(
        FindingKind::KeyUsage,
        message,
        "issue a certificate with both serverAuth and clientAuth, because a peer is both a server \
         and a client",
    ))
}

/// The usable CAs that lead from the first of `presented`, through the others, into `trusted`.
/// The list is empty if that certificate is itself trusted.
fn find_issuers<'a, 'der>(
    presented: &'a [X509Certificate<'der>],
    trusted: &'a [X509Certificate<'der>],
    is_usable: impl Fn(&X509Certificate<'_>) -> bool,
) -> Option<Vec<&'a X509Certificate<'der>>> {
    let mut unused: Vec<_> = presented.iter().skip(1).filter(|ca| is_usable(ca)).collect();
    let mut reached = vec![(presented.first()?, Vec::new())];
    while let Some((certificate, issuers)) = reached.pop() {
        if trusted.iter().any(|anchor| anchor.as_raw() == certificate.as_raw()) {
            return Some(issuers);
        }
        let through = |ca| issuers.iter().copied().chain([ca]).collect::<Vec<_>>();
        if let Some(root) = trusted.iter().find(|ca| is_usable(ca) && is_issued_by(certificate, ca))
        {
            return Some(through(root));
        }
        let next = unused.extract_if(.., |ca| is_issued_by(certificate, ca));
        reached.extend(next.map(|ca| (ca, through(ca))));
    }
    None
}

fn unknown_authority(path: &str, certificate: &X509Certificate<'_>, authorities: &str) -> Finding {
    let message = format!(
        "no CA in {authorities} has signed certificate {path}, whose issuer is {} (x509: \
         certificate signed by unknown authority)",
        certificate.issuer()
    );
    let remedy = "add the issuing CA to the CA bundle of all members and clients, or issue a \
         certificate from a CA that they trust";
    Finding::new(FindingKind::Authority, message, remedy)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_testkit::certs::Openssl;

    #[test]
    fn issuers_are_checked_as_etcd_does() {
        let pki = Openssl::default();
        pki.issue("root", "P-521", "root", Openssl::CA);
        pki.issue("middle", "P-256", "root -sha512", Openssl::CA);
        pki.issue("server", "P-256", "middle -sha512", Openssl::SERVER);
        pki.issue("child", "P-256", "server", Openssl::SERVER);
        pki.issue("old", "P-256", "root -sha1", Openssl::SERVER);
        pki.join("chain.crt", &["server.crt", "middle.crt"]);
        let file = |name: &str| (name.to_owned(), std::fs::read(pki.path(name)).unwrap());
        for (cert, bundle, want) in [
            ("chain.crt", "root.crt", None),
            ("server.crt", "server.crt", None),
            ("server.crt", "root.crt", Some("Authority")),
            ("child.crt", "server.crt", Some("Authority")),
            ("old.crt", "root.crt", Some("UnsupportedAlgorithm")),
        ] {
            let ca_bundle = Some(file(bundle));
            let pair = KeyPair { cert: file(cert), ca_bundle, ..KeyPair::default() };
            let found = check_key_pair(&pair, Timestamp::now());
            assert_eq!(
                found.first().map(|finding| finding.kind.as_str()),
                want,
                "{cert} with {bundle}"
            );
        }
    }

    #[test]
    fn a_ca_outside_its_validity_period_is_reported() {
        let pki = Openssl::default();
        pki.issue("root", "P-256", "root -days 1", Openssl::CA);
        pki.run("x509 -in root.crt -signkey root.key -days 3 -out renewed.crt");
        pki.issue("middle", "P-256", "root -days 1", Openssl::CA);
        pki.issue("server", "P-256", "root", Openssl::SERVER);
        pki.issue("child", "P-256", "middle", Openssl::SERVER);
        pki.join("chain.crt", &["child.crt", "middle.crt"]);
        pki.join("both.crt", &["root.crt", "renewed.crt"]);
        let file = |name: &str| (name.to_owned(), std::fs::read(pki.path(name)).unwrap());
        for (cert, bundle, hours, want) in [
            ("server.crt", "root.crt", 1, ""),
            ("server.crt", "root.crt", 36, "AuthorityExpired"),
            ("server.crt", "root.crt", -1, "NotYetValid AuthorityNotYetValid"),
            ("server.crt", "both.crt", 36, ""),
            ("chain.crt", "renewed.crt", 36, "AuthorityExpired"),
            ("server.crt", "server.crt", 60, "Expired"),
        ] {
            let ca_bundle = Some(file(bundle));
            let pair = KeyPair { cert: file(cert), ca_bundle, ..KeyPair::default() };
            let now = Timestamp::now() + jiff::SignedDuration::from_hours(hours);
            let names: Vec<_> =
                check_key_pair(&pair, now).iter().map(|finding| finding.kind.to_string()).collect();
            assert_eq!(names.join(" "), want, "{cert} with {bundle} in {hours} hours");
        }
    }
}
