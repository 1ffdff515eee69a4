//! Probes the ports of a member that answers no request. No certificate or password is needed.
//!
//! etcd opens both ports when it starts, and serves its peers at once. It leaves its clients waiting
//! until a quorum has committed its start. A stalled process answers at neither port. A member that
//! waits for its disk or defragments answers at both, because these probes do not touch its data.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::config::Timeouts;
use crate::connect::Connector;
use crate::endpoint::Endpoint;
use crate::error::{DialFault, Error};
use crate::probe::speaks_tls;
use crate::tls::{TlsFiles, TlsSource};
use crate::wire::Stream;

/// Timeout for a connection, and for one answer of a peer port.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// Number of answers that the peer port must give while the client port gives none. One is not enough,
/// because a process that resumes after a stall may answer its peer port first.
const PEER_ANSWERS: usize = 3;
/// Delay before each of these requests.
const PEER_INTERVAL: Duration = Duration::from_millis(130);
/// etcd answers this with 404, and takes no lock for it.
const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nHost: etcd\r\nConnection: close\r\n\r\n";

/// A new connection to a port.
struct Port {
    stream: Box<dyn Stream>,
    is_tls: bool,
}

impl Port {
    async fn open(url: &str) -> Result<Self, Error> {
        let endpoint = Endpoint::parse(url, false)?;
        let is_tls = endpoint.is_tls();
        let timeouts = Timeouts { dial: PROBE_TIMEOUT, ..Timeouts::default() };
        let connector = Connector::new(endpoint, TlsSource::new(TlsFiles::default()), timeouts);
        Ok(Self { stream: connector.dial_with_timeout().await?, is_tls })
    }

    /// Sends a TLS handshake or an HTTP request, and waits for any reaction. Returns whether that is an
    /// answer, and not just the end of the connection.
    async fn greet(mut self, identity: TlsFiles) -> io::Result<bool> {
        if self.is_tls {
            return speaks_tls(self.stream, identity).await;
        }
        self.stream.write_all(REQUEST).await?;
        self.stream.read_u8().await.map(|_| true)
    }
}

/// Whether a server accepts connections at one of `urls`. `Some(false)` only if all of them refuse.
pub async fn is_listening(urls: &[String]) -> Option<bool> {
    let mut answer = urls.first().map(|_| false);
    for url in urls {
        match Port::open(url).await {
            Ok(_) => return Some(true),
            Err(Error::Unreachable { fault: DialFault::Refused, .. }) => {}
            Err(_) => answer = None,
        }
    }
    answer
}

/// Whether a server at one of `client_urls` accepts a connection and leaves it waiting, as etcd does
/// until it has reached a quorum. A proxy without a backend closes the connection instead.
pub async fn leaves_clients_waiting(client_urls: &[String], identity: &TlsFiles) -> bool {
    for url in client_urls {
        let Ok(port) = Port::open(url).await else { continue };
        if timeout(PROBE_TIMEOUT, port.greet(identity.clone())).await.is_err() {
            return true;
        }
    }
    false
}

/// Whether the etcd with these URLs runs, and has not reached a quorum since it started. `false` proves
/// nothing. `identity` may have a client certificate, without which a healthy member logs a warning.
pub async fn is_starting(
    peer_urls: &[String],
    client_urls: &[String],
    identity: &TlsFiles,
) -> bool {
    let mut reactions = JoinSet::new();
    for url in client_urls {
        if let Ok(port) = Port::open(url).await {
            reactions.spawn(port.greet(identity.clone()));
        }
    }
    for _ in 0..PEER_ANSWERS {
        // Without a connection to a client port, this ends at once.
        let has_reacted = timeout(PEER_INTERVAL, reactions.join_next()).await.is_ok();
        if has_reacted || !answers_at_any(peer_urls).await {
            return false;
        }
    }
    reactions.try_join_next().is_none()
}

async fn answers_at_any(urls: &[String]) -> bool {
    for url in urls {
        let Ok(port) = Port::open(url).await else { continue };
        if matches!(timeout(PROBE_TIMEOUT, port.greet(TlsFiles::default())).await, Ok(Ok(true))) {
            return true;
        }
    }
    false
}
