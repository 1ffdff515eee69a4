//! Takes apart the URLs in etcd's flags and member list. The parts keep their spelling, and may
//! contain placeholders that a general URL parser would reject.

use std::fmt;
use std::net::IpAddr;

/// A URL of the form `http://HOST:PORT` or `https://HOST:PORT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EtcdUrl<'a> {
    /// `http` or `https`.
    pub scheme: &'a str,
    /// The host as written, with the brackets of an IPv6 address. It is not validated.
    pub host: &'a str,
    /// The TCP port.
    pub port: u16,
}

impl<'a> EtcdUrl<'a> {
    /// Parses a URL. Returns `None` for a Unix socket, and for a URL without a port or with a path.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (scheme, address) = text.split_once("://")?;
        let (host, port) = address.rsplit_once(':')?;
        let port = port.parse().ok()?;
        ["http", "https"].contains(&scheme).then_some(Self { scheme, host, port })
    }

    /// Whether a listener with this URL accepts connections on all addresses.
    pub fn is_wildcard(&self) -> bool {
        self.host.is_empty() || ip_address(self.host).is_some_and(|ip| ip.is_unspecified())
    }

    /// Whether the host is `localhost` or a loopback address.
    pub fn is_loopback(&self) -> bool {
        is_loopback_host(self.host)
    }

    /// Whether a client on this host that connects to `target` reaches this URL's listener.
    pub fn accepts(&self, target: &EtcdUrl<'_>) -> bool {
        let is_localhost = |host| ["localhost", "127.0.0.1"].contains(&host);
        self.port == target.port
            && (self.host == target.host
                || is_localhost(self.host) && is_localhost(target.host)
                || self.is_wildcard() && target.is_loopback())
    }
}

impl fmt::Display for EtcdUrl<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}:{}", self.scheme, self.host, self.port)
    }
}

/// A URL or an endpoint without its scheme and its trailing slash, such as `10.0.0.1:2379`.
pub fn authority(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, rest)| rest).trim_end_matches('/')
}

/// The host and port of a URL, with one spelling for `localhost`.
pub fn canonical_address(url: &str) -> String {
    let address = authority(url.trim()).to_ascii_lowercase();
    match address.rsplit_once(':') {
        Some(("localhost" | "0.0.0.0" | "[::]" | "[::1]", port)) => format!("127.0.0.1:{port}"),
        _ => address,
    }
}

/// The host of a URL or an endpoint, without the brackets of an IPv6 address.
pub fn host_of(url: &str) -> &str {
    let address = authority(url).split('/').next().unwrap_or_default();
    match address.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => address.rsplit_once(':').map_or(address, |(host, _)| host),
    }
}

/// Whether a host is `localhost` or a loopback address, with or without brackets.
pub fn is_loopback_host(host: &str) -> bool {
    host == "localhost" || ip_address(host).is_some_and(|ip| ip.is_loopback())
}

fn ip_address(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_needs_an_http_scheme_and_a_port() {
        let url = EtcdUrl::parse("https://[::1]:2379").unwrap();
        assert_eq!(url, EtcdUrl { scheme: "https", host: "[::1]", port: 2379 });
        assert_eq!(url.to_string(), "https://[::1]:2379");
        for text in ["unix://etcd:0", "http://a", "a:2379", "http://a:2379/path"] {
            assert_eq!(EtcdUrl::parse(text), None, "{text}");
        }
    }

    #[test]
    fn finds_the_host_with_or_without_a_scheme() {
        for (url, address, host, is_loopback) in [
            ("https://127.0.0.2:2379/", "127.0.0.2:2379", "127.0.0.2", true),
            ("[::1]:2379", "[::1]:2379", "::1", true),
            ("localhost", "localhost", "localhost", true),
            ("http://127.example:1", "127.example:1", "127.example", false),
        ] {
            assert_eq!((authority(url), host_of(url)), (address, host));
            assert_eq!(is_loopback_host(host), is_loopback, "{url}");
        }
    }
}
