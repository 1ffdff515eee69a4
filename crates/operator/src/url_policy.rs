//! Validates the URLs that agents connect to. Loopback addresses and cloud metadata services are
//! rejected.
//!
//! The CRD schema rejects the obvious spellings. This module also handles alternative number
//! formats, IPv4-mapped addresses and host names. The network policy blocks names that resolve to a
//! forbidden address.

use reqwest::Url;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Addresses of cloud metadata services outside the link-local ranges.
const METADATA_V4: Ipv4Addr = Ipv4Addr::new(100, 100, 100, 200);
const METADATA_V6: [u16; 2] = [0xfd00, 0xec2];
/// Host names of cloud metadata services.
const METADATA_HOSTS: [&str; 4] =
    ["metadata", "metadata.google.internal", "instance-data", "instance-data.ec2.internal"];

/// Checks that agents are allowed to connect to `url`.
///
/// # Errors
/// Returns the reason why the URL is invalid or forbidden.
pub(crate) fn check_url(url: &str) -> Result<(), String> {
    let parsed = Url::parse(url).map_err(|error| format!("invalid URL {url}: {error}"))?;
    if !parsed.username().is_empty() || parsed.password().is_some() {
        return Err(
            "the URL must not contain a user name or password; put the credentials in a Secret"
                .to_owned(),
        );
    }
    let host = parsed.host_str().unwrap_or_default();
    let bare = host.trim_matches(['[', ']']);
    match bare.parse() {
        Ok(address) => check_address(address),
        Err(_) => check_host_name(bare),
    }
    .map_err(|why| format!("{url}: {why}"))
}

fn check_host_name(name: &str) -> Result<(), String> {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    if METADATA_HOSTS.contains(&&*name) {
        return Err(
            "cloud metadata services are not allowed, because they expose credentials".to_owned()
        );
    }
    if name.is_empty() || name == "localhost" || name.ends_with(".localhost") {
        return Err(
            "this address refers to the agent's own pod; use the server's host name or IP address"
                .to_owned(),
        );
    }
    Ok(())
}

fn check_address(address: IpAddr) -> Result<(), String> {
    // ::ffff:169.254.169.254 is 169.254.169.254.
    let is_secret = match address.to_canonical() {
        IpAddr::V4(v4) => v4.is_link_local() || v4 == METADATA_V4,
        IpAddr::V6(v6) => is_metadata_v6(v6),
    };
    let canonical = address.to_canonical();
    if is_secret {
        Err("link-local and cloud metadata addresses are not allowed, because they can expose \
             credentials"
            .to_owned())
    } else if canonical.is_loopback() || canonical.is_unspecified() {
        Err("this address refers to the agent's own pod; use the server's host name or IP address"
            .to_owned())
    } else {
        Ok(())
    }
}

fn is_metadata_v6(address: Ipv6Addr) -> bool {
    address.is_unicast_link_local() || address.segments().starts_with(&METADATA_V6)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_remote_urls() {
        for good in [
            "https://minio.example:9000",
            "http://10.0.0.1:9000/",
            "https://[2001:db8::1]:2379",
            "https://metadata.example",
            "https://169.example",
        ] {
            assert_eq!(check_url(good), Ok(()), "{good}");
        }
    }

    /// Covers alternative spellings of each forbidden address.
    #[test]
    fn rejects_metadata_and_loopback_addresses() {
        for bad in [
            "http://169.254.169.254/latest",
            "http://2852039166",
            "http://0xa9fea9fe:80",
            "http://0251.0376.0251.0376",
            "http://169.254.43518",
            "http://[::ffff:169.254.169.254]",
            "http://[::ffff:a9fe:a9fe]:80",
            "http://[fe80::1]:2379",
            "http://[fd00:ec2::254]",
            "http://100.100.100.200",
            "http://Metadata.Google.Internal.",
            "http://metadata",
            "https://127.0.0.1:6443",
            "https://127.1:10250",
            "http://0.0.0.0",
            "http://[::]",
            "https://[::1]:2379",
            "https://LOCALHOST:2379",
            "https://a.localhost",
            "https://user:word@minio.example",
            "not a URL",
            "http://",
        ] {
            assert!(check_url(bad).is_err(), "{bad}");
        }
    }
}
