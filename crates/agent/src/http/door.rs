//! The TCP listener of the HTTP server, with optional TLS.

use crate::config::ServerTls;
use axum::extract::connect_info::Connected;
use axum::serve::{IncomingStream, Listener};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_rustls::TlsAcceptor;

/// Maximum number of open connections. Further clients wait.
const CONNECTIONS_MAX: usize = 256;
/// Timeout for a TLS handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// Delay before retrying a failed `accept`, for example after running out of file descriptors.
const AFTER_FAULT: Duration = Duration::from_millis(200);

/// The client of a connection.
#[derive(Clone, Debug)]
pub(super) struct Peer {
    pub address: IpAddr,
    pub has_tls: bool,
    /// Common name of the client certificate, if the client presented a valid one.
    pub certificate: Option<String>,
    /// Permit that counts this connection against [`CONNECTIONS_MAX`].
    _place: Arc<OwnedSemaphorePermit>,
}

impl Connected<IncomingStream<'_, Door>> for Peer {
    fn connect_info(stream: IncomingStream<'_, Door>) -> Self {
        stream.remote_addr().clone()
    }
}

/// A plain or TLS connection.
pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

type Entered = (Box<dyn Stream>, Peer);

/// A listener that yields connections after their handshake. Handshakes run concurrently, so a slow
/// client blocks no other.
pub(super) struct Door {
    own: SocketAddr,
    entered: Receiver<Entered>,
}

impl Door {
    /// Starts accepting connections. Must be called inside a Tokio runtime.
    pub(super) fn open(
        listener: std::net::TcpListener,
        tls: Option<Arc<ServerConfig>>,
    ) -> io::Result<Self> {
        let own = listener.local_addr()?;
        let listener = TcpListener::from_std(listener)?;
        let (enter, entered) = channel(1);
        tokio::spawn(accept(listener, tls.map(TlsAcceptor::from), enter));
        Ok(Self { own, entered })
    }
}

impl Listener for Door {
    type Io = Box<dyn Stream>;
    type Addr = Peer;

    async fn accept(&mut self) -> Entered {
        match self.entered.recv().await {
            Some(entered) => entered,
            // The accept task has ended, which happens only at shutdown.
            None => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<Peer> {
        let place = Arc::new(Semaphore::new(1)).try_acquire_owned().map_err(io::Error::other)?;
        let address = self.own.ip();
        Ok(Peer { address, has_tls: false, certificate: None, _place: Arc::new(place) })
    }
}

async fn accept(listener: TcpListener, tls: Option<TlsAcceptor>, enter: Sender<Entered>) {
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let Ok(place) = Arc::clone(&places).acquire_owned().await else { return };
        let Ok((stream, address)) = listener.accept().await else {
            tokio::time::sleep(AFTER_FAULT).await;
            continue;
        };
        let peer = Peer {
            address: address.ip(),
            has_tls: tls.is_some(),
            certificate: None,
            _place: Arc::new(place),
        };
        let (tls, enter) = (tls.clone(), enter.clone());
        tokio::spawn(async move {
            let entered = match tls {
                None => Some((Box::new(stream) as Box<dyn Stream>, peer)),
                Some(tls) => shake_hands(&tls, stream, peer).await,
            };
            if let Some(entered) = entered {
                let _ = enter.send(entered).await;
            }
        });
    }
}

async fn shake_hands(tls: &TlsAcceptor, stream: TcpStream, peer: Peer) -> Option<Entered> {
    let agreed = tokio::time::timeout(HANDSHAKE_MAX, tls.accept(stream)).await;
    let stream = agreed.ok()?.ok()?;
    let shown = stream.get_ref().1.peer_certificates().and_then(|shown| shown.first());
    let certificate = shown.and_then(|shown| common_name(shown));
    Some((Box::new(stream), Peer { certificate, ..peer }))
}

fn common_name(certificate: &[u8]) -> Option<String> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let name = parsed.subject().iter_common_name().next()?.as_str().ok()?;
    Some(name.to_owned())
}

/// Loads the server's TLS configuration.
///
/// # Errors
/// Fails if a file cannot be read, or if the key does not match the certificate.
pub(super) fn tls(files: &ServerTls) -> Result<Arc<ServerConfig>, String> {
    let fault = |path: &Path, why: &dyn std::fmt::Display| format!("{}: {why}", path.display());
    let certificates = |path: &Path| {
        let read = CertificateDer::pem_file_iter(path).and_then(Iterator::collect);
        let read: Vec<CertificateDer<'static>> = read.map_err(|error| fault(path, &error))?;
        if read.is_empty() {
            Err(fault(path, &"the file contains no PEM certificate"))
        } else {
            Ok(read)
        }
    };
    let key = PrivateKeyDer::from_pem_file(&files.key).map_err(|it| fault(&files.key, &it))?;
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider));
    let builder = builder.with_safe_default_protocol_versions().map_err(|it| it.to_string())?;
    let builder = match &files.client_ca {
        None => builder.with_no_client_auth(),
        Some(path) => {
            let mut roots = RootCertStore::empty();
            for root in certificates(path)? {
                roots.add(root).map_err(|error| fault(path, &error))?;
            }
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
            // A client without a certificate can authenticate with a token.
            let verifier = verifier.allow_unauthenticated().build();
            builder.with_client_cert_verifier(verifier.map_err(|error| fault(path, &error))?)
        }
    };
    let mut config = builder
        .with_single_cert(certificates(&files.cert)?, key)
        .map_err(|error| fault(&files.cert, &error))?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}
