//! Compares etcd's listen and advertise URLs.

/// An `http` or `https` URL with a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Url<'a> {
    pub scheme: &'a str,
    /// The host as written, with the brackets of an IPv6 address.
    pub host: &'a str,
    pub port: u16,
}

impl<'a> Url<'a> {
    /// Parses a comma-separated list, without Unix sockets and values that are not known.
    pub(super) fn list(text: &'a str) -> Vec<Self> {
        text.split(',').filter_map(Self::parse).collect()
    }

    pub(super) fn parse(text: &'a str) -> Option<Self> {
        let (scheme, address) = text.trim().trim_end_matches('/').split_once("://")?;
        let (host, port) = address.rsplit_once(':')?;
        let is_usable = ["http", "https"].contains(&scheme) && !host.contains('$');
        is_usable.then_some(Self { scheme, host, port: port.parse().ok()? })
    }

    pub(super) fn is_wildcard(&self) -> bool {
        ["0.0.0.0", "[::]", ""].contains(&self.host)
    }

    pub(super) fn is_loopback(&self) -> bool {
        self.host.starts_with("127.") || ["localhost", "[::1]"].contains(&self.host)
    }

    /// Whether a client on this host that connects to `target` reaches this URL's listener.
    pub(super) fn accepts(&self, target: &Url<'_>) -> bool {
        let is_localhost = |host| ["localhost", "127.0.0.1"].contains(&host);
        self.port == target.port
            && (self.host == target.host
                || is_localhost(self.host) && is_localhost(target.host)
                || self.is_wildcard() && target.is_loopback())
    }
}

impl std::fmt::Display for Url<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}://{}:{}", self.scheme, self.host, self.port)
    }
}
