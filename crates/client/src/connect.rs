//! Opens connections to an endpoint, and diagnoses why one failed.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use http::Uri;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tower_service::Service;

use crate::config::Timeouts;
use crate::endpoint::{Address, Endpoint};
use crate::error::{DialFault, Error, TlsFault};
use crate::tls::{Tls, TlsFiles, TlsSource, handshake_fault, session_fault};
use crate::wire::{Stream, Trace, Wire, tls_error};
use crate::{peer, probe};

/// Opens the successive connections to one endpoint.
#[derive(Clone)]
pub(crate) struct Connector {
    endpoint: Endpoint,
    tls: TlsSource,
    timeouts: Timeouts,
    latest: Arc<Mutex<Latest>>,
}

/// The state of the most recent connection, kept to explain why it was lost.
#[derive(Clone, Default)]
struct Latest {
    trace: Arc<Trace>,
    tls: Option<Arc<Tls>>,
}

impl Connector {
    pub(crate) fn new(endpoint: Endpoint, tls: TlsSource, timeouts: Timeouts) -> Self {
        Self { endpoint, tls, timeouts, latest: Arc::default() }
    }

    /// Like [`Self::explain_loss`], for a gRPC connection, which may also have gone to a peer port.
    pub(crate) async fn explain_lost_call(&self) -> Option<Error> {
        let trace = Arc::clone(&self.latest.lock().unwrap_or_else(PoisonError::into_inner).trace);
        let peer_port = async {
            let probing = timeout(self.timeouts.dial, peer::is_peer_port(&self.endpoint, self));
            if !trace.has_received_http2() && probing.await == Ok(true) {
                return Err(Error::PeerPort { endpoint: self.endpoint.clone() });
            }
            Ok(())
        };
        // A peer port sends no TLS alert, so waiting for one would exceed the caller's timeout.
        let found = tokio::try_join!(async { Ok(self.explain_loss().await) }, peer_port);
        found.map_or_else(Some, |(tls, ())| tls)
    }

    /// Returns a TLS error if a TLS problem explains the loss of the most recent connection.
    pub(crate) async fn explain_loss(&self) -> Option<Error> {
        let latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let fault = match (latest.trace.tls_error(), &latest.tls) {
            (Some(error), Some(tls)) => session_fault(error, tls),
            _ if latest.trace.has_received_data() => return None,
            (None, Some(tls)) => session_fault(&self.first_alert(tls).await?, tls),
            (_, None) if self.peer_speaks_tls().await => TlsFault::PeerIsTls,
            _ => return None,
        };
        Some(self.tls_failed(fault))
    }

    /// Reconnects to get the TLS alert of a server that closed the connection without sending data.
    /// The original alert may have been lost: if a peer closes while we write, the connection is
    /// reset.
    async fn first_alert(&self, tls: &Tls) -> Option<rustls::Error> {
        let alert = async { probe::first_alert(self.handshake(tls).await.ok()?.0).await };
        timeout(self.timeouts.dial, alert).await.ok().flatten()
    }

    async fn peer_speaks_tls(&self) -> bool {
        let probing =
            async { probe::speaks_tls(self.dial().await.ok()?, TlsFiles::default()).await.ok() };
        timeout(self.timeouts.dial, probing).await.is_ok_and(|answer| answer == Some(true))
    }

    /// Whether the endpoint accepts a connection within the dial timeout.
    pub(crate) async fn accepts_connections(&self) -> bool {
        self.dial_with_timeout().await.is_ok()
    }

    /// Opens a connection within the dial timeout, without a TLS handshake.
    pub(crate) async fn dial_with_timeout(&self) -> Result<Box<dyn Stream>, Error> {
        let within = self.timeouts.dial;
        let dialled = timeout(within, self.dial()).await;
        dialled.unwrap_or_else(|_| Err(self.dial_failed(DialFault::TimedOut(within))))
    }

    /// Connects within the dial timeout, including the TLS handshake.
    pub(crate) async fn connect(&self) -> Result<Wire, Error> {
        let within = self.timeouts.dial;
        match timeout(within, self.connect_without_limit()).await {
            Ok(connected) => connected,
            Err(_) => Err(self.dial_failed(DialFault::TimedOut(within))),
        }
    }

    async fn connect_without_limit(&self) -> Result<Wire, Error> {
        tracing::debug!(endpoint = %self.endpoint, "connecting to etcd");
        let trace = Arc::new(Trace::default());
        let (stream, tls) = if self.uses_tls().await {
            let tls = match self.load_tls().await {
                Ok(tls) => tls,
                // An unusable file must not hide that the member is down.
                Err(error) => return self.dial().await.and(Err(error)),
            };
            (self.handshake(&tls).await?.0, Some(tls))
        } else {
            (self.dial().await?, None)
        };
        tracing::debug!(endpoint = %self.endpoint, tls = tls.is_some(), "connected to etcd");
        let latest = Latest { trace: Arc::clone(&trace), tls };
        *self.latest.lock().unwrap_or_else(PoisonError::into_inner) = latest;
        Ok(Wire::new(stream, trace))
    }

    async fn uses_tls(&self) -> bool {
        self.endpoint.is_tls() && !(self.endpoint.is_tls_optional() && self.peer_is_plain().await)
    }

    /// Whether the TLS files have changed since the most recent connection was opened. Each change
    /// is reported to only one caller.
    pub(crate) async fn take_tls_change(&self) -> bool {
        let latest = || self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        if latest().tls.is_none() {
            return false;
        }
        let Ok(current) = self.load_tls().await else { return false };
        let used = latest().tls.replace(Arc::clone(&current));
        used.is_some_and(|used| !Arc::ptr_eq(&used, &current))
    }

    async fn load_tls(&self) -> Result<Arc<Tls>, Error> {
        let source = self.tls.clone();
        match tokio::task::spawn_blocking(move || source.current()).await {
            Ok(loaded) => loaded,
            Err(panicked) => Err(self.tls_failed(TlsFault::Other(panicked.to_string()))),
        }
    }

    async fn dial(&self) -> Result<Box<dyn Stream>, Error> {
        match self.endpoint.address() {
            Address::Unix(path) => match UnixStream::connect(path).await {
                Ok(stream) => Ok(Box::new(stream)),
                Err(error) => Err(self.dial_failed(io_fault(&error))),
            },
            Address::Tcp { host, port } => self.dial_tcp(host, *port).await,
        }
    }

    async fn dial_tcp(&self, host: &str, port: u16) -> Result<Box<dyn Stream>, Error> {
        let unknown = |message: String| {
            self.dial_failed(DialFault::UnknownHost { host: host.to_owned(), message })
        };
        let addresses = tokio::net::lookup_host((host, port))
            .await
            .map_err(|error| unknown(error.to_string()))?;
        let mut failure = unknown("the DNS lookup returned no addresses".to_owned());
        for address in addresses {
            match TcpStream::connect(address).await {
                Ok(stream) => {
                    // Requests are small and sensitive to latency. The socket also works without
                    // this option.
                    let _ = stream.set_nodelay(true);
                    return Ok(Box::new(stream));
                }
                Err(error) => failure = self.dial_failed(io_fault(&error)),
            }
        }
        Err(failure)
    }

    /// Opens a separate HTTP/1.1 connection. With TLS, also returns the server's certificate in
    /// DER.
    pub(crate) async fn introduction(&self) -> Result<(Wire, Option<Vec<u8>>), Error> {
        let within = self.timeouts.dial;
        let connecting = async {
            if !self.uses_tls().await {
                return Ok((self.dial().await?, None));
            }
            self.handshake(&Arc::unwrap_or_clone(self.load_tls().await?).for_http1()).await
        };
        let connecting = timeout(within, connecting).await;
        let (stream, certificate) =
            connecting.map_err(|_| self.dial_failed(DialFault::TimedOut(within)))??;
        Ok((Wire::new(stream, Arc::default()), certificate))
    }

    /// Connects with TLS, and returns the stream and the server's certificate in DER.
    async fn handshake(&self, tls: &Tls) -> Result<(Box<dyn Stream>, Option<Vec<u8>>), Error> {
        let name = self.endpoint.server_name();
        let server_name = ServerName::try_from(name.clone())
            .map_err(|error| self.tls_failed(TlsFault::Other(error.to_string())))?;
        let (config, seen) = tls.for_one_connection();
        let stream = self.dial().await?;
        let error = match TlsConnector::from(config).connect(server_name, stream).await {
            Ok(stream) => {
                let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
                let certificate = certificate.map(|certificate| certificate.as_ref().to_vec());
                return Ok((Box::new(stream), certificate));
            }
            Err(error) => error,
        };
        let fault = match tls_error(&error) {
            // The reply was not TLS, or there was no reply.
            Some(rustls::Error::InvalidMessage(_)) | None if self.peer_is_plain().await => {
                TlsFault::PeerIsPlain
            }
            Some(error) => handshake_fault(error, tls, &seen, &name),
            None => return Err(self.dial_failed(io_fault(&error))),
        };
        Err(self.tls_failed(fault))
    }

    async fn peer_is_plain(&self) -> bool {
        match self.dial().await {
            Ok(stream) => probe::speaks_plain_http2(stream).await.unwrap_or(false),
            Err(_) => false,
        }
    }

    fn dial_failed(&self, fault: DialFault) -> Error {
        Error::Unreachable { endpoint: self.endpoint.clone(), fault }
    }

    fn tls_failed(&self, fault: TlsFault) -> Error {
        Error::Tls { endpoint: self.endpoint.clone(), fault: Box::new(fault) }
    }
}

fn io_fault(error: &io::Error) -> DialFault {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => DialFault::Refused,
        kind => DialFault::Io { kind, message: error.to_string() },
    }
}

/// The interface through which tonic opens connections. The URI is ignored in favour of the
/// connector's own endpoint.
impl Service<Uri> for Connector {
    type Response = TokioIo<Wire>;
    type Error = Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move { connector.connect().await.map(TokioIo::new) })
    }
}
