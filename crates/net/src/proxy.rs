//! Selects the proxy for a request from `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and `NO_PROXY`.

use rekindle_os::url::{authority, is_loopback_host};
use reqwest::Url;
use std::net::IpAddr;

/// The destinations that never use a proxy, in the syntax of `NO_PROXY`: link-local addresses and
/// the clouds' metadata services. A proxy would reach its own host's service there, and would see
/// the credentials.
const HOST_LOCAL: &str =
    "169.254.0.0/16,fe80::/10,fd00:ec2::/32,fd20:ce::254,metadata.google.internal";

/// The proxies for HTTP and HTTPS, and their exceptions. The default has no proxy.
#[derive(Clone, Default)]
pub struct Proxies {
    http: Option<Url>,
    https: Option<Url>,
    exceptions: Vec<Exception>,
}

impl Proxies {
    /// The proxies that the environment of this process names.
    pub fn from_env() -> Self {
        Self::from_variables(|name| std::env::var(name).ok())
    }

    fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Self {
        let get = |name: &str| {
            let names = [name.to_owned(), name.to_ascii_lowercase()];
            names.iter().filter_map(|name| variable(name)).find(|value| !value.trim().is_empty())
        };
        let proxy = |name| parse_proxy(get(name)?.trim());
        let list = format!("{HOST_LOCAL},{}", get("NO_PROXY").unwrap_or_default());
        let entries = list.split(|letter: char| letter == ',' || letter.is_whitespace());
        Self {
            http: proxy("HTTP_PROXY").or_else(|| proxy("ALL_PROXY")),
            https: proxy("HTTPS_PROXY").or_else(|| proxy("ALL_PROXY")),
            exceptions: entries.filter_map(Exception::parse).collect(),
        }
    }

    /// The proxy for a request to `url`, or `None` for a direct connection. The proxy's URL may
    /// contain a password.
    pub fn for_url(&self, url: &Url) -> Option<&Url> {
        let proxy = if url.scheme() == "https" { &self.https } else { &self.http };
        proxy.as_ref().filter(|_| !self.exceptions.iter().any(|exception| exception.matches(url)))
    }
}

/// Whether `url` names this host by a loopback address or as `localhost`.
pub fn is_loopback(url: &Url) -> bool {
    is_loopback_host(host_of(url))
}

/// The host of `url`, without brackets and without a trailing dot.
fn host_of(url: &Url) -> &str {
    url.host_str().unwrap_or_default().trim_matches(['[', ']']).trim_end_matches('.')
}

/// Parses the value of a proxy variable. The default scheme is `http`.
fn parse_proxy(value: &str) -> Option<Url> {
    let scheme = if value.contains("://") { "" } else { "http://" };
    Url::parse(&format!("{scheme}{value}")).ok()
}

/// One entry of `NO_PROXY`.
#[derive(Clone)]
struct Exception {
    hosts: Hosts,
    /// `None` matches every port.
    port: Option<u16>,
}

#[derive(Clone)]
enum Hosts {
    All,
    /// A host name and all names below it.
    Domain(String),
    /// The addresses that share the first `prefix_bits` bits with `address`.
    Network {
        address: IpAddr,
        prefix_bits: u32,
    },
}

impl Exception {
    /// Returns `None` for an invalid entry. Other programs read the same list, so that is no error.
    fn parse(entry: &str) -> Option<Self> {
        let entry = entry.to_ascii_lowercase();
        let entry = authority(&entry);
        let parse_address = |text: &str| text.trim_matches(['[', ']']).parse::<IpAddr>().ok();
        if let Some((address, bits)) = entry.split_once('/') {
            let address = parse_address(address)?;
            let hosts = Hosts::Network { address, prefix_bits: bits.parse().ok()? };
            return Some(Self { hosts, port: None });
        }
        let (host, port) = match entry.rsplit_once(':') {
            Some((host, port)) if parse_address(entry).is_none() => {
                (host, Some(port.parse().ok()?))
            }
            _ => (entry, None),
        };
        let hosts = match parse_address(host) {
            Some(address) => Hosts::Network { address, prefix_bits: to_bits(address).1 },
            None if host == "*" => Hosts::All,
            None => match host.trim_start_matches("*.").trim_matches('.') {
                "" => return None,
                domain => Hosts::Domain(domain.to_owned()),
            },
        };
        Some(Self { hosts, port })
    }

    fn matches(&self, url: &Url) -> bool {
        let host = host_of(url);
        let is_host = match (&self.hosts, host.parse::<IpAddr>()) {
            (Hosts::All, _) => true,
            (Hosts::Domain(domain), Err(_)) => host
                .strip_suffix(domain)
                .is_some_and(|start| start.is_empty() || start.ends_with('.')),
            (Hosts::Network { address, prefix_bits }, Ok(host)) => {
                let (network, width) = to_bits(*address);
                let (host, host_width) = to_bits(host);
                let shared_bits = (network ^ host).leading_zeros().min(width);
                width == host_width && shared_bits >= *prefix_bits
            }
            _ => false,
        };
        is_host && self.port.is_none_or(|port| url.port_or_known_default() == Some(port))
    }
}

/// The bits of an address, starting at the most significant one, and their number.
fn to_bits(address: IpAddr) -> (u128, u32) {
    match address {
        IpAddr::V4(address) => (u128::from(address.to_bits()) << 96, 32),
        IpAddr::V6(address) => (address.to_bits(), 128),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxy_for(url: &str, variables: &[(&str, &str)]) -> Option<String> {
        let get = |name: &str| variables.iter().find(|(known, _)| *known == name);
        let proxies = Proxies::from_variables(|name| get(name).map(|(_, value)| (*value).into()));
        proxies.for_url(&url.parse().unwrap()).map(Url::to_string)
    }

    #[test]
    fn no_proxy_has_the_usual_forms() {
        for (list, direct, proxied) in [
            ("a.example", "https://a.example", "https://ba.example"),
            ("A.Example.", "https://b.a.example.", "https://a.example.org"),
            (".a.example", "https://a.example", "https://example"),
            ("*.a.example", "https://b.a.example", "https://b.example"),
            ("a.example:9000", "https://a.example:9000", "https://a.example"),
            ("a.example:443", "https://a.example", "http://a.example"),
            ("https://a.example:9000/", "https://a.example:9000", "https://a.example"),
            ("*:9000", "http://a:9000", "http://a:9001"),
            ("10.0.0.1", "http://10.0.0.1:1", "http://10.0.0.10"),
            ("10.0.0.1:1", "http://10.0.0.1:1", "http://10.0.0.1:2"),
            ("10.16.0.0/12", "http://10.31.2.3", "http://10.32.0.0"),
            ("0.0.0.0/0", "http://1.2.3.4", "http://[::1]"),
            ("::1", "http://[::1]:9", "http://[::2]"),
            ("[::1]", "http://[::1]:9", "http://[::2]"),
            ("[::1]:9", "http://[::1]:9", "http://[::1]"),
            ("fd12::/16", "http://[fd12::5]", "http://[fd13::5]"),
            ("x:y,,. 0.1 10.0.0.0/99, b", "http://b", "http://10.0.0.1"),
        ] {
            let variables = [("ALL_PROXY", "proxy:1"), ("no_proxy", list)];
            assert_eq!(proxy_for(direct, &variables), None, "{list}");
            assert!(proxy_for(proxied, &variables).is_some(), "{list}");
        }
        assert_eq!(proxy_for("http://[::1]", &[("ALL_PROXY", "p"), ("NO_PROXY", "a,*")]), None);
    }

    #[test]
    fn metadata_services_never_use_a_proxy() {
        for host in
            ["169.254.169.254", "169.254.170.23", "[fd00:ec2::23]", "metadata.google.internal"]
        {
            assert_eq!(proxy_for(&format!("http://{host}/"), &[("HTTP_PROXY", "p")]), None);
        }
    }

    #[test]
    fn the_scheme_selects_the_variable() {
        let variables =
            [("HTTPS_PROXY", ""), ("https_proxy", "u:p@a:1"), ("ALL_PROXY", "https://b")];
        assert_eq!(proxy_for("https://x", &variables).unwrap(), "http://u:p@a:1/");
        assert_eq!(proxy_for("http://x", &variables).unwrap(), "https://b/");
        assert_eq!(proxy_for("http://x", &variables[..2]), None);
    }
}
