//! The HTTP client for object storage, with TLS from ring, progress-based timeouts and a bandwidth
//! limit.
//!
//! A request has no deadline as long as data is transferred. Each error response becomes an
//! [`ErrorResponse`] with the store's error code, and each failure becomes an [`RequestError`]. Objects never
//! change, so requests are safe to repeat, and transient failures are marked as retryable. The
//! exception is a server that has never responded: its address is probably wrong, so the user
//! should see the error without delay.

use super::clock::ServerClock;
use super::location::Provider;
pub(super) use super::response::ErrorResponse;
use super::response::{embedded_error, may_embed_error};
use super::throttle::RateLimiter;
use super::{StoreOptions, expiry, retry, traffic};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use http::header::CONTENT_LENGTH;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpResponseBody, HttpService,
};
use parking_lot::Mutex;
use rekindle_net::proxy::Proxies;
use rekindle_net::tls::{Authorities, Verifier, describe};
use rekindle_os::text::root_cause;
use std::error::Error as StdError;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Timeout for establishing a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A request fails if no data is transferred for this long. A server may be slow to respond, for
/// example while it assembles a large object.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The shorter stall timeout for a server that has never responded. The first requests are small,
/// and a user may be waiting.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// Size in bytes of each write to the network. The bandwidth limit is enforced at this granularity.
const WRITE_CHUNK_BYTES: usize = 64 << 10;
/// Maximum number of bytes to read from the body of an error response.
const MAX_ERROR_BODY_BYTES: usize = 64 << 10;

/// The reason why an HTTP request to the storage server failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum RequestError {
    /// The server returned an error response.
    #[error(transparent)]
    Response(ErrorResponse),
    #[error("TLS certificate verification failed for {host}: {cause}")]
    Certificate { host: String, cause: String },
    #[error("TLS handshake with {host} failed: {cause}")]
    Tls { host: String, cause: String },
    #[error("cannot connect to {host}: {cause}")]
    Unreachable { host: String, cause: String },
    #[error("request to {host} timed out: no data was sent or received for {} s", .time.as_secs())]
    Stalled { host: String, time: Duration },
    #[error("connection to {host} was lost: {cause}")]
    ConnectionLost { host: String, cause: String },
}

impl RequestError {
    /// The host that the request was sent to.
    pub(super) fn host(&self) -> &str {
        match self {
            Self::Response(answer) => &answer.host,
            Self::Certificate { host, .. }
            | Self::Tls { host, .. }
            | Self::Unreachable { host, .. }
            | Self::Stalled { host, .. }
            | Self::ConnectionLost { host, .. } => host,
        }
    }
}

/// A request extension that marks a request for this host's own credentials, which never uses a
/// proxy.
#[derive(Clone, Copy)]
pub(super) struct HostLocal;

/// Whether the request is for a credential endpoint of this host or its container. The metadata
/// services of Google and Azure require these headers, also from `object_store` and from
/// credential files.
fn is_host_local(request: &HttpRequest) -> bool {
    request.extensions().get::<HostLocal>().is_some()
        || ["metadata-flavor", "metadata"].iter().any(|name| request.headers().contains_key(*name))
}

/// The connections to one group of servers.
#[derive(Debug)]
struct Route {
    client: reqwest::Client,
    /// Whether any request has received a response. Until then, connection failures are not
    /// retried.
    has_responded: AtomicBool,
}

impl Route {
    fn new(options: &StoreOptions, proxies: Proxies) -> Result<Arc<Self>, String> {
        let verifier = if options.skip_tls_verify {
            Verifier::insecure()
        } else {
            let authorities = Authorities::system_and(options.ca.clone());
            Verifier::new(authorities.map_err(|error| error.to_string())?)
        };
        let client = rekindle_net::http_client(verifier, proxies)
            .connect_timeout(CONNECT_TIMEOUT)
            // The user specifies the bucket's location. A redirect is reported as an error, not
            // followed.
            .redirect(reqwest::redirect::Policy::none())
            .build();
        let client = client.map_err(|error| root_cause(&error))?;
        Ok(Arc::new(Self { client, has_responded: AtomicBool::new(false) }))
    }

    fn convert_error(&self, host: &str, error: &reqwest::Error) -> HttpError {
        let (host, cause) = (host.to_owned(), root_cause(error));
        let tls = tls_error(error);
        let (fault, is_retryable) = match tls {
            Some(rustls::Error::InvalidCertificate(why)) => {
                (RequestError::Certificate { host, cause: describe(why) }, false)
            }
            Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)) => {
                (RequestError::Tls { host, cause: "the server does not use TLS".to_owned() }, false)
            }
            Some(error) => (RequestError::Tls { host, cause: error.to_string() }, false),
            None if error.is_connect() || error.is_timeout() => {
                let answered = self.has_responded.load(Ordering::Relaxed);
                (RequestError::Unreachable { host, cause }, answered)
            }
            None => (RequestError::ConnectionLost { host, cause }, true),
        };
        http_error(fault, is_retryable)
    }
}

/// Plugs this module's HTTP client into `object_store`.
#[derive(Clone, Debug)]
pub(super) struct Connector {
    /// The route to the storage and to token services.
    remote: Arc<Route>,
    /// The route to this host's credential endpoints.
    host_local: Arc<Route>,
    /// The provider whose rules decide which errors are retried.
    provider: Provider,
    limiter: Option<Arc<RateLimiter>>,
    /// The time of the latest response on the route to the storage.
    pub(super) clock: Arc<ServerClock>,
}

impl Connector {
    pub(super) fn new(options: &StoreOptions, provider: Provider) -> Result<Self, String> {
        Ok(Self {
            remote: Route::new(options, Proxies::from_env())?,
            host_local: Route::new(options, Proxies::default())?,
            provider,
            limiter: options.bandwidth.map(RateLimiter::new).map(Arc::new),
            clock: Arc::default(),
        })
    }

    fn to_reqwest(
        &self,
        request: HttpRequest,
        progress: &Arc<StallTimer>,
    ) -> Result<reqwest::Request, HttpError> {
        let (parts, body) = request.into_parts();
        let url = parts.uri.to_string().parse();
        let url = url.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        let mut request = reqwest::Request::new(parts.method, url);
        *request.headers_mut() = parts.headers;
        let len = body.content_length();
        if len > 0 {
            request.headers_mut().insert(CONTENT_LENGTH, len.into());
            let sent = request_stream(body, self.limiter.clone(), Arc::clone(progress));
            *request.body_mut() = Some(reqwest::Body::wrap_stream(sent));
        }
        Ok(request)
    }
}

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Connector {
    /// Logs each attempt of a request. The query, the headers and the server's message are left out,
    /// because they can contain credentials.
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (method, uri, began) =
            (request.method().clone(), request.uri().clone(), Instant::now());
        let listing = super::listing::ListingFormat::of(&request);
        let result = match (self.send(request).await, listing) {
            (Ok(response), Some(listing)) => listing.filter(response).await,
            (result, _) => result,
        };
        tracing::debug!(
            "storage request {method} {}{}: {} after {} ms",
            uri.host().unwrap_or_default(),
            uri.path(),
            outcome(&result),
            began.elapsed().as_millis()
        );
        result
    }
}

/// Describes the result of a request for the debug log.
fn outcome(result: &Result<HttpResponse, HttpError>) -> String {
    let error = match result {
        Ok(response) => return response.status().to_string(),
        Err(error) => error,
    };
    let cause = match error.source().and_then(|source| source.downcast_ref()) {
        Some(RequestError::Response(answer)) => format!("{} {}", answer.status, answer.code),
        Some(fault) => fault.to_string(),
        None => "invalid request".to_owned(),
    };
    let retry = if error.kind() == HttpErrorKind::Request { " (retryable)" } else { "" };
    format!("{}{retry}", cause.trim_end())
}

impl Connector {
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let host = request.uri().authority().map(http::uri::Authority::host).unwrap_or_default();
        let host = match request.uri().port_u16() {
            Some(port) => format!("{host}:{port}"),
            None => host.to_owned(),
        };
        let inspects_body = may_embed_error(self.provider, request.method(), request.uri());
        let is_local = is_host_local(&request);
        let route = if is_local { &self.host_local } else { &self.remote };
        let progress = Arc::new(StallTimer::default());
        let request = self.to_reqwest(request, &progress)?;
        let answered = route.has_responded.load(Ordering::Relaxed);
        let time = if answered { STALL_TIMEOUT } else { FIRST_RESPONSE_TIMEOUT };
        let answer = tokio::select! {
            answer = route.client.execute(request) => answer,
            () = progress.stalled(time) => {
                return Err(http_error(RequestError::Stalled { host, time }, answered));
            }
        };
        let answer = answer.map_err(|error| route.convert_error(&host, &error))?;
        route.has_responded.store(true, Ordering::Relaxed);
        let (mut parts, body) = http::Response::<reqwest::Body>::from(answer).into_parts();
        expiry::attach(&mut parts);
        super::cold::attach(&mut parts);
        if !is_local {
            self.clock.record(&parts.headers);
        }
        let body = response_stream(body, self.limiter.clone(), host.clone());
        let answer = if parts.status.is_success() {
            let body = HttpResponseBody::new(StreamBody::new(body));
            if !inspects_body {
                return Ok(HttpResponse::from_parts(parts, body));
            }
            let body = body.bytes().await?;
            match embedded_error(self.provider, &host, &body) {
                Some(answer) => answer,
                None => return Ok(HttpResponse::from_parts(parts, body.into())),
            }
        } else {
            let body = read_error_body(body).await;
            ErrorResponse::new(self.provider, &host, parts.status.as_u16(), &parts.headers, &body)
        };
        let is_retryable = answer.is_retryable();
        if is_retryable && let Some(delay) = retry::requested_delay(self.provider, &parts.headers) {
            // `object_store` adds its own backoff, and cannot be given a delay.
            tokio::time::sleep(delay).await;
        }
        Err(http_error(RequestError::Response(answer), is_retryable))
    }
}

/// The error response that a request failed with, if the server responded.
pub(super) fn error_response(error: &HttpError) -> Option<&ErrorResponse> {
    match error.source()?.downcast_ref()? {
        RequestError::Response(response) => Some(response),
        _ => None,
    }
}

/// Wraps an error that a retry would not resolve.
pub(super) fn fatal(error: impl StdError + Send + Sync + 'static) -> HttpError {
    HttpError::new(HttpErrorKind::Unknown, error)
}

/// Wraps a request error for `object_store`, which retries errors of kind `Request` because it
/// assumes they were never sent.
fn http_error(error: RequestError, is_retryable: bool) -> HttpError {
    let kind = if is_retryable { HttpErrorKind::Request } else { HttpErrorKind::Unknown };
    HttpError::new(kind, error)
}

/// The time at which a request last transferred data.
#[derive(Debug)]
struct StallTimer(Mutex<Instant>);

impl Default for StallTimer {
    fn default() -> Self {
        Self(Mutex::new(Instant::now()))
    }
}

impl StallTimer {
    fn reset(&self) {
        *self.0.lock() = Instant::now();
    }

    /// Completes when no data has been transferred for the duration `time`.
    async fn stalled(&self, time: Duration) {
        loop {
            let last = *self.0.lock();
            let deadline = last + time;
            if deadline <= Instant::now() {
                return;
            }
            sleep_until(deadline).await;
        }
    }
}

/// Streams a request body, applying the bandwidth limit and recording progress.
fn request_stream(
    body: HttpRequestBody,
    pace: Option<Arc<RateLimiter>>,
    progress: Arc<StallTimer>,
) -> impl Stream<Item = Result<Bytes, io::Error>> + Send + 'static {
    let body = body.into_data_stream().flat_map(|bytes| {
        // Reading an in-memory body cannot fail.
        let mut bytes = bytes.unwrap_or_default();
        let mut frames = Vec::new();
        while !bytes.is_empty() {
            frames.push(bytes.split_to(bytes.len().min(WRITE_CHUNK_BYTES)));
        }
        stream::iter(frames)
    });
    body.then(move |frame| {
        let (pace, progress) = (pace.clone(), Arc::clone(&progress));
        async move {
            if let Some(pace) = pace {
                pace.acquire(frame.len()).await;
            }
            progress.reset();
            traffic::count_upload(frame.len());
            Ok(frame)
        }
    })
}

/// Streams a response body, applying the bandwidth limit and the stall timeout.
fn response_stream(
    body: reqwest::Body,
    pace: Option<Arc<RateLimiter>>,
    host: String,
) -> impl Stream<Item = Result<Frame<Bytes>, HttpError>> + Send + Sync + 'static {
    stream::unfold(Some((body, pace, host)), |state| async move {
        let (mut body, pace, host) = state?;
        let fault = match tokio::time::timeout(STALL_TIMEOUT, body.frame()).await {
            Ok(None) => return None,
            Ok(Some(Ok(frame))) => {
                if let (Some(pace), Some(data)) = (&pace, frame.data_ref()) {
                    pace.acquire(data.len()).await;
                }
                traffic::count_download(frame.data_ref().map_or(0, Bytes::len));
                return Some((Ok(frame), Some((body, pace, host))));
            }
            Ok(Some(Err(error))) => {
                RequestError::ConnectionLost { host, cause: root_cause(&error) }
            }
            Err(_) => RequestError::Stalled { host, time: STALL_TIMEOUT },
        };
        // After an `Interrupted` error, `object_store` requests the rest of the body.
        let error = HttpError::new(HttpErrorKind::Interrupted, fault);
        Some((Err(error), None))
    })
    // `object_store` polls an empty body again after its end.
    .fuse()
}

/// Reads at most [`MAX_ERROR_BODY_BYTES`] bytes of an error response.
async fn read_error_body(body: impl Stream<Item = Result<Frame<Bytes>, HttpError>>) -> Vec<u8> {
    let (mut start, mut body) = (Vec::new(), Box::pin(body));
    while start.len() < MAX_ERROR_BODY_BYTES {
        let Some(Ok(frame)) = body.next().await else { break };
        start.extend_from_slice(frame.data_ref().map(Bytes::as_ref).unwrap_or_default());
    }
    start.truncate(MAX_ERROR_BODY_BYTES);
    start
}

/// Finds the rustls error in an error chain. Also inspects the inner error of an `io::Error`, which
/// `source()` skips.
fn tls_error<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a rustls::Error> {
    let mut next = Some(error);
    while let Some(layer) = next {
        if let Some(found) = layer.downcast_ref() {
            return Some(found);
        }
        let within = layer.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        next = match within {
            Some(within) => Some(within),
            None => layer.source(),
        };
    }
    None
}
