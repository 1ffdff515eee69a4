//! Resolves and probes the peer URLs of members.

use rekindle_os::url::authority;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether a server accepts connections at one of these URLs.
pub(crate) fn accepts_connections(urls: &[String]) -> bool {
    resolve(urls).iter().any(|address| TcpStream::connect_timeout(address, CONNECT_TIMEOUT).is_ok())
}

pub(crate) fn resolve(urls: &[String]) -> Vec<SocketAddr> {
    urls.iter().filter_map(|url| authority(url).to_socket_addrs().ok()).flatten().collect()
}
