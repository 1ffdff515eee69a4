//! Parses endpoints in etcdctl's syntax: `host:port`, with or without a scheme.

use std::fmt;
use std::net::Ipv6Addr;
use std::path::PathBuf;
use std::sync::Arc;

use crate::Error;

/// etcd's default client port.
const DEFAULT_PORT: u16 = 2379;

/// The client address of one member. It is cheap to clone, and is displayed as a URL.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Endpoint(Arc<Parts>);

#[derive(PartialEq, Eq, Hash)]
struct Parts {
    address: Address,
    tls: bool,
    /// Whether `tls` applies only if the server uses it.
    is_tls_optional: bool,
}

/// The network address of an endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Address {
    /// A host name or an IP address, without brackets.
    Tcp { host: String, port: u16 },
    /// The path of a Unix socket.
    Unix(PathBuf),
}

/// Why an endpoint is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EndpointFault {
    /// The host name or the socket path is missing.
    #[error("the host name or socket path is missing")]
    NoHost,
    /// The scheme is not http, https, unix or unixs.
    #[error("unsupported scheme {0:?}: expected http, https, unix or unixs")]
    Scheme(String),
    /// The port is not a number from 1 to 65535.
    #[error("invalid port {0:?}: expected a number from 1 to 65535")]
    Port(String),
    /// Spaces or semicolons stand in for commas.
    #[error("the endpoint contains a space or a semicolon, but only commas separate endpoints")]
    Space,
    /// A list starts or ends with a comma, or has two in a row.
    #[error("the list has an extra comma")]
    ExtraComma,
    /// A path follows the port.
    #[error("an endpoint must not have a path, but got {0:?}")]
    Path(String),
    /// The endpoint contains a user name. The text is not included, because it may contain a
    /// password.
    #[error("an endpoint must not contain a user name or password (the part before \"@\")")]
    UserInfo,
}

impl Endpoint {
    /// Parses an endpoint.
    ///
    /// `https` and `unixs` use TLS, and `http` does not. For `unix` and without a scheme,
    /// `tls_by_default` decides, as in etcd's client (`client/v3/internal/endpoint`). The default
    /// port is 2379. An IPv6 address with a port must be in brackets.
    ///
    /// etcd itself serves `unix` without TLS, so a connection to such a socket can be plain anyway.
    pub fn parse(text: &str, tls_by_default: bool) -> Result<Self, Error> {
        parse(text.trim(), tls_by_default).map(|parts| Self(Arc::new(parts))).map_err(|fault| {
            let shown = text.rsplit('@').next().unwrap_or_default();
            Error::Endpoint { text: shown.to_owned(), fault }
        })
    }

    /// Whether the endpoint uses TLS.
    pub fn is_tls(&self) -> bool {
        self.0.tls
    }

    pub(crate) fn is_tls_optional(&self) -> bool {
        self.0.is_tls_optional
    }

    pub(crate) fn address(&self) -> &Address {
        &self.0.address
    }

    /// The name for which the server's certificate must be valid.
    pub(crate) fn server_name(&self) -> String {
        match &self.0.address {
            Address::Tcp { host, .. } => host.clone(),
            // Like etcd's client, use the socket's file name up to the first colon.
            Address::Unix(path) => {
                let file = path.file_name().unwrap_or_default().to_string_lossy();
                file.split(':').next().unwrap_or_default().to_owned()
            }
        }
    }

    /// The host and port, as in an HTTP `Host` header.
    pub(crate) fn authority(&self) -> String {
        let origin = self.origin();
        origin.split_once("://").map_or(origin.as_str(), |(_, rest)| rest).to_owned()
    }

    /// The URL whose authority is sent with each request. A Unix socket uses `localhost`.
    pub(crate) fn origin(&self) -> String {
        match &self.0.address {
            Address::Tcp { .. } => self.to_string(),
            Address::Unix(_) if self.0.tls => "https://localhost".to_owned(),
            Address::Unix(_) => "http://localhost".to_owned(),
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let secure = if self.0.tls && !self.0.is_tls_optional { "s" } else { "" };
        match &self.0.address {
            Address::Tcp { host, port } if host.contains(':') => {
                write!(f, "http{secure}://[{host}]:{port}")
            }
            Address::Tcp { host, port } => write!(f, "http{secure}://{host}:{port}"),
            Address::Unix(path) => write!(f, "unix{secure}://{}", path.display()),
        }
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

fn parse(text: &str, tls_by_default: bool) -> Result<Parts, EndpointFault> {
    if text.contains('@') {
        return Err(EndpointFault::UserInfo);
    }
    for (scheme, is_secure) in [("unixs:", true), ("unix:", false)] {
        if let Some(path) = text.strip_prefix(scheme) {
            let (address, tls) = (unix(path)?, is_secure || tls_by_default);
            return Ok(Parts { address, tls, is_tls_optional: tls && !is_secure });
        }
    }
    if text.contains(|it: char| it.is_whitespace() || it == ';') {
        return Err(EndpointFault::Space);
    }
    let (tls, rest) = match text.split_once("://") {
        None => (tls_by_default, text),
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => (false, rest),
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => (true, rest),
        Some((scheme, _)) => return Err(EndpointFault::Scheme(scheme.to_owned())),
    };
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    if path.len() > 1 {
        return Err(EndpointFault::Path(path.to_owned()));
    }
    let (host, port) = host_and_port(authority)?;
    let host = match host {
        // As in etcdctl, a port alone means this host.
        "" if authority.starts_with(':') => "127.0.0.1",
        "" => return Err(EndpointFault::NoHost),
        host => host,
    };
    Ok(Parts { address: Address::Tcp { host: host.to_owned(), port }, tls, is_tls_optional: false })
}

fn unix(path: &str) -> Result<Address, EndpointFault> {
    let path = path.strip_prefix("//").unwrap_or(path);
    if path.is_empty() {
        return Err(EndpointFault::NoHost);
    }
    Ok(Address::Unix(path.into()))
}

fn host_and_port(authority: &str) -> Result<(&str, u16), EndpointFault> {
    if authority.parse::<Ipv6Addr>().is_ok() {
        return Ok((authority, DEFAULT_PORT));
    }
    let (host, port) = match authority.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((host, _)) if host.parse::<Ipv6Addr>().is_err() => return Err(EndpointFault::NoHost),
        Some((host, "")) => (host, None),
        Some((host, rest)) => (host, Some(rest.strip_prefix(':').unwrap_or(rest))),
        None => match authority.rsplit_once(':') {
            Some((host, port)) => (host, Some(port)),
            None => (authority, None),
        },
    };
    let Some(port) = port else {
        return Ok((host, DEFAULT_PORT));
    };
    match port.parse() {
        Ok(number) if number > 0 => Ok((host, number)),
        _ => Err(EndpointFault::Port(port.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check_shown(text: &str, want: &str, want_with_tls: &str) {
        for (tls, want) in [(false, want), (true, want_with_tls)] {
            let endpoint = Endpoint::parse(text, tls).expect(text);
            assert_eq!(endpoint.to_string(), want, "{text} with TLS by default: {tls}");
        }
    }

    #[test]
    fn endpoints_as_etcdctl_takes_them() {
        let same = |text, want| check_shown(text, want, want);
        check_shown("127.0.0.1:2379", "http://127.0.0.1:2379", "https://127.0.0.1:2379");
        check_shown("etcd.example:1", "http://etcd.example:1", "https://etcd.example:1");
        check_shown("etcd.example", "http://etcd.example:2379", "https://etcd.example:2379");
        check_shown("[::1]:99", "http://[::1]:99", "https://[::1]:99");
        check_shown("[::1]", "http://[::1]:2379", "https://[::1]:2379");
        check_shown("fd00::7", "http://[fd00::7]:2379", "https://[fd00::7]:2379");
        check_shown(" h:5 ", "http://h:5", "https://h:5");
        same("http://h:5", "http://h:5");
        same("HTTPS://h:5/", "https://h:5");
        same("https://[fd00::7]:5", "https://[fd00::7]:5");
        same("unix:///run/etcd.sock", "unix:///run/etcd.sock");
        same("unix://localhost:m0", "unix://localhost:m0");
        for tls in [false, true] {
            assert_eq!(Endpoint::parse("unix://sock", tls).unwrap().is_tls(), tls);
        }
        same("unixs:sock", "unixs://sock");
    }

    #[track_caller]
    fn check_fault(text: &str, want: EndpointFault) {
        match Endpoint::parse(text, false) {
            Err(Error::Endpoint { fault, .. }) => assert_eq!(fault, want, "{text}"),
            other => panic!("{text}: {other:?}"),
        }
    }

    #[test]
    fn invalid_endpoints_are_rejected() {
        check_fault("", EndpointFault::NoHost);
        check_fault("https://", EndpointFault::NoHost);
        check_shown(":2379", "http://127.0.0.1:2379", "https://127.0.0.1:2379");
        check_fault("[nonsense]:1", EndpointFault::NoHost);
        check_fault("unix://", EndpointFault::NoHost);
        check_fault("ftp://h:1", EndpointFault::Scheme("ftp".into()));
        check_fault("h:0", EndpointFault::Port("0".into()));
        check_fault("h:65536", EndpointFault::Port("65536".into()));
        check_fault("h:", EndpointFault::Port(String::new()));
        check_fault("[::1]x", EndpointFault::Port("x".into()));
        check_fault("http://h:1/v3", EndpointFault::Path("/v3".into()));
        check_fault("http://root:pw@h:1", EndpointFault::UserInfo);
    }

    #[test]
    fn a_password_in_an_endpoint_is_not_repeated() {
        let error = Endpoint::parse("https://root:hunter2@h:1", false).expect_err("it has a user");
        assert!(!error.to_string().contains("hunter2"), "{error}");
        assert!(!format!("{error:?}").contains("hunter2"), "{error:?}");
    }

    #[test]
    fn server_name_is_the_host_or_socket_name() {
        for (text, want) in
            [("h:1", "h"), ("[::1]:1", "::1"), ("unix:///run/localhost:m0", "localhost")]
        {
            let endpoint = Endpoint::parse(text, true).expect(text);
            assert_eq!(endpoint.server_name(), want);
        }
    }
}
