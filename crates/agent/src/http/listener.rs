//! The TCP listener of the HTTP server, with optional TLS.

use axum::extract::connect_info::Connected;
use axum::serve::{IncomingStream, Listener};
use rekindle_config::ServerTls;
use rekindle_os::reload::Reloading;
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
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before retrying a failed `accept`, for example after running out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(200);

/// The client of a connection.
#[derive(Clone, Debug)]
pub(super) struct Peer {
    pub address: IpAddr,
    pub has_tls: bool,
    /// Common name of the client certificate, if the client presented a valid one.
    pub certificate: Option<String>,
    /// Permit that counts this connection against [`CONNECTIONS_MAX`].
    _permit: Arc<OwnedSemaphorePermit>,
}

impl Connected<IncomingStream<'_, HttpListener>> for Peer {
    fn connect_info(stream: IncomingStream<'_, HttpListener>) -> Self {
        stream.remote_addr().clone()
    }
}

/// A plain or TLS connection.
pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

type Accepted = (Box<dyn Stream>, Peer);

/// A listener that yields connections after their handshake. Handshakes run concurrently, so a slow
/// client blocks no other.
pub(super) struct HttpListener {
    local_address: SocketAddr,
    incoming: Receiver<Accepted>,
}

impl HttpListener {
    /// Starts accepting connections. Must be called inside a Tokio runtime.
    pub(super) fn open(
        listener: std::net::TcpListener,
        tls: Option<Arc<ReloadingTls>>,
    ) -> io::Result<Self> {
        let local_address = listener.local_addr()?;
        let listener = TcpListener::from_std(listener)?;
        let (sender, incoming) = channel(1);
        tokio::spawn(accept(listener, tls, sender));
        Ok(Self { local_address, incoming })
    }
}

impl Listener for HttpListener {
    type Io = Box<dyn Stream>;
    type Addr = Peer;

    async fn accept(&mut self) -> Accepted {
        match self.incoming.recv().await {
            Some(incoming) => incoming,
            // The accept task has ended, which happens only at shutdown.
            None => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<Peer> {
        let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().map_err(io::Error::other)?;
        let address = self.local_address.ip();
        Ok(Peer { address, has_tls: false, certificate: None, _permit: Arc::new(permit) })
    }
}

async fn accept(listener: TcpListener, tls: Option<Arc<ReloadingTls>>, sender: Sender<Accepted>) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
        let Ok((stream, address)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        let peer = Peer {
            address: address.ip(),
            has_tls: tls.is_some(),
            certificate: None,
            _permit: Arc::new(permit),
        };
        let (tls, sender) = (tls.clone(), sender.clone());
        tokio::spawn(async move {
            let incoming = match tls {
                None => Some((Box::new(stream) as Box<dyn Stream>, peer)),
                Some(tls) => handshake(tls, stream, peer).await,
            };
            if let Some(incoming) = incoming {
                let _ = sender.send(incoming).await;
            }
        });
    }
}

async fn handshake(tls: Arc<ReloadingTls>, stream: TcpStream, peer: Peer) -> Option<Accepted> {
    let tls =
        TlsAcceptor::from(tokio::task::spawn_blocking(move || tls.current()).await.ok()?.ok()?);
    let agreed = tokio::time::timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await;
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

/// The server's TLS configuration, from the latest usable contents of its files.
pub(super) struct ReloadingTls {
    files: ServerTls,
    config: Reloading<Arc<ServerConfig>>,
}

impl ReloadingTls {
    /// Fails if a file cannot be read, or if the key does not match the certificate.
    pub(super) fn load(files: ServerTls) -> Result<Arc<Self>, String> {
        let paths = [&files.cert, &files.key].into_iter().chain(&files.client_ca).cloned();
        let tls = Self { config: Reloading::new(paths), files };
        tls.current()?;
        Ok(Arc::new(tls))
    }

    fn current(&self) -> Result<Arc<ServerConfig>, String> {
        self.config.get(|| load_tls_config(&self.files))
    }
}

fn load_tls_config(files: &ServerTls) -> Result<Arc<ServerConfig>, String> {
    let file_error =
        |path: &Path, why: &dyn std::fmt::Display| format!("{}: {why}", path.display());
    let read_file =
        |path: &Path| rekindle_os::fs::read_small(path).map_err(|error| file_error(path, &error));
    let certificates = |path: &Path| {
        let read: Result<_, _> = CertificateDer::pem_slice_iter(&read_file(path)?).collect();
        let read: Vec<CertificateDer<'static>> = read.map_err(|error| file_error(path, &error))?;
        if read.is_empty() {
            Err(file_error(path, &"the file contains no PEM certificate"))
        } else {
            Ok(read)
        }
    };
    let key = PrivateKeyDer::from_pem_slice(&read_file(&files.key)?)
        .map_err(|it| file_error(&files.key, &it))?;
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider));
    let builder = builder.with_safe_default_protocol_versions().map_err(|it| it.to_string())?;
    let builder = match &files.client_ca {
        None => builder.with_no_client_auth(),
        Some(path) => {
            let mut roots = RootCertStore::empty();
            for root in certificates(path)? {
                roots.add(root).map_err(|error| file_error(path, &error))?;
            }
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
            // A client without a certificate can authenticate with a token.
            let verifier = verifier.allow_unauthenticated().build();
            builder.with_client_cert_verifier(verifier.map_err(|error| file_error(path, &error))?)
        }
    };
    let mut config = builder
        .with_single_cert(certificates(&files.cert)?, key)
        .map_err(|error| file_error(&files.cert, &error))?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}
