//! Resolves and probes the peer URLs of members.

use rekindle_os::url::authority;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of the address that a member's data lists, if its host has another one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum OldAddress {
    /// No other server is there.
    #[default]
    Unused,
    /// Nothing answers, so the host may be a clone of a member that is cut off.
    Silent,
    /// Another server answers, so the host has a copy of its data.
    InUse,
}

/// Whether a server accepts connections at one of these URLs. `Some(false)` only if every address refuses.
/// `None` after a timeout, without a route, or if a name cannot be resolved.
pub(crate) fn listening(urls: &[String]) -> Option<bool> {
    let mut answer = urls.first().map(|_| false);
    for url in urls {
        let addresses = resolve(std::slice::from_ref(url));
        answer = answer.filter(|_| !addresses.is_empty());
        for address in addresses {
            match TcpStream::connect_timeout(&address, CONNECT_TIMEOUT) {
                Ok(_) => return Some(true),
                Err(error) if error.kind() == ErrorKind::ConnectionRefused => {}
                Err(_) => answer = None,
            }
        }
    }
    answer
}

/// Whether a server is seen to accept connections at one of these URLs. `false` proves nothing.
pub(crate) fn accepts_connections(urls: &[String]) -> bool {
    listening(urls) == Some(true)
}

/// Those of the URLs that are seen to accept connections. All are tried at the same time.
pub(crate) fn listening_among(urls: &[String]) -> Vec<String> {
    std::thread::scope(|threads| {
        let probe = |url| threads.spawn(move || accepts_connections(url).then(|| url.concat()));
        let probes: Vec<_> = urls.chunks(1).map(probe).collect();
        probes.into_iter().filter_map(|probe| probe.join().ok()?).collect()
    })
}

pub(crate) fn resolve(urls: &[String]) -> Vec<SocketAddr> {
    urls.iter().filter_map(|url| authority(url).to_socket_addrs().ok()).flatten().collect()
}
