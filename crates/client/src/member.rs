//! [`Member`], which sends requests to one endpoint over a connection that is opened on first use.

use std::error::Error as StdError;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use http::Uri;
use prost::Message;
use tokio::time::timeout;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;

use crate::config::{Credentials, Timeouts};
use crate::connect::Connector;
use crate::discovery::Identity;
use crate::endpoint::Endpoint;
use crate::error::{Error, EtcdFault};
use crate::method::Method;
use crate::proto::etcdserverpb::{STATUS, StatusRequest};
use crate::session::{Session, Token};
use crate::tls::TlsSource;

/// The HTTP/2 flow control window of one stream, in bytes. A larger window does not speed up a
/// snapshot, because the server is the bottleneck.
const WINDOW_BYTES: u32 = 1 << 20;
/// The flow control window of a connection, in bytes. It fits several streams, so that unread
/// snapshot data cannot stall a watch on the same connection. A stalled watch is costly for etcd.
const CONNECTION_WINDOW_BYTES: u32 = 8 * WINDOW_BYTES;

/// The minimum interval between keepalive pings, as in Go's gRPC (`internal/internal.go`,
/// `KeepaliveMinPingTime`). etcd disconnects clients that ping more often than
/// `--grpc-keepalive-min-time`, 5 s by default. A client that pings every 2 s loses its watch after
/// 9 s.
const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);

/// The metadata key of the authentication token (etcd's `api/v3rpc/rpctypes/metadatafields.go`).
const TOKEN: &str = "token";

/// The metadata key that makes a member refuse a request, or end a stream, while it has no leader
/// (`rpctypes/md.go`).
const HAS_LEADER: &str = "hasleader";

/// One member of a cluster, reached at one endpoint. Cheap to clone; clones share a connection.
#[derive(Clone)]
pub struct Member(Arc<Inner>, Option<Identity>);

struct Inner {
    endpoint: Endpoint,
    timeouts: Timeouts,
    connector: Connector,
    channel: Mutex<Option<Channel>>,
    session: Session,
}

/// Renews the member's token if the caller gives up a request that has it. The token may be what blocks the
/// request; see [`Session::forget`].
struct PendingCall<'a>(Option<&'a Member>);

impl Drop for PendingCall<'_> {
    fn drop(&mut self) {
        if let Some(member) = self.0.cloned()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(async move { member.0.session.renew_aside(&member).await });
        }
    }
}

impl Member {
    pub(crate) fn new(
        endpoint: Endpoint,
        tls: TlsSource,
        credentials: Option<Credentials>,
        timeouts: Timeouts,
    ) -> Self {
        let connector = Connector::new(endpoint.clone(), tls, timeouts.clone());
        let session = Session::new(credentials);
        let inner = Inner { endpoint, timeouts, connector, channel: Mutex::default(), session };
        Self(Arc::new(inner), None)
    }

    /// A handle to the same connection, on which [`Member::status`] fails unless `identity`
    /// answers.
    pub(crate) fn expecting(&self, identity: Identity) -> Self {
        Self(Arc::clone(&self.0), Some(identity))
    }

    /// The member that must answer at a discovered endpoint; `None` at an endpoint that the user gave.
    pub fn expected(&self) -> Option<Identity> {
        self.1
    }

    /// The endpoint of the member.
    pub fn endpoint(&self) -> &Endpoint {
        &self.0.endpoint
    }

    pub(crate) fn connector(&self) -> &Connector {
        &self.0.connector
    }

    pub(crate) fn timeouts(&self) -> &Timeouts {
        &self.0.timeouts
    }

    /// Calls a unary method, with the command timeout.
    pub(crate) async fn call<Q, P>(&self, method: &Method<Q, P>, request: Q) -> Result<P, Error>
    where
        Q: Message + Clone + 'static,
        P: Message + Default + 'static,
    {
        self.call_within(self.0.timeouts.command, method, request).await
    }

    /// Calls a unary method. If the token is stale, the call is repeated once with a new one. That
    /// is safe because etcd checks the token before it executes anything.
    pub(crate) async fn call_within<Q, P>(
        &self,
        within: Duration,
        method: &Method<Q, P>,
        request: Q,
    ) -> Result<P, Error>
    where
        Q: Message + Clone + 'static,
        P: Message + Default + 'static,
    {
        let token = self.0.session.token(self).await?;
        let mut pending = PendingCall(token.as_ref().map(|_| self));
        let answer = self.call_once(within, method, request.clone(), token.as_ref()).await;
        pending.0.take();
        match answer {
            Err(error) if error.needs_new_token(token.is_some()) => {
                tracing::debug!(endpoint = %self.0.endpoint, %error, "renewing the authentication token");
                let token = self.0.session.renewed(self, token).await?;
                self.call_once(within, method, request, token.as_ref()).await
            }
            Err(error @ (Error::Deadline { .. } | Error::Lost { .. })) => {
                self.0.session.forget(token).await;
                Err(error)
            }
            answer => answer,
        }
    }

    /// Calls a unary method with the given token, without any retry.
    pub(crate) async fn call_once<Q, P>(
        &self,
        within: Duration,
        method: &Method<Q, P>,
        request: Q,
        token: Option<&Token>,
    ) -> Result<P, Error>
    where
        Q: Message + 'static,
        P: Message + Default + 'static,
    {
        self.send(within, method, with_token(Request::new(request), token)).await
    }

    /// Whether the member reports that it has no leader. Unlike [`Member::status`], this needs no
    /// login, which is impossible without a quorum. `false` proves nothing.
    pub async fn reports_no_leader(&self) -> bool {
        let request = requiring_leader(Request::new(StatusRequest {}));
        let answer = self.send(self.0.timeouts.command, &STATUS, request).await;
        answer.is_err_and(|error| error.etcd_fault() == Some(EtcdFault::NoLeader))
    }

    async fn send<Q, P>(
        &self,
        within: Duration,
        method: &Method<Q, P>,
        request: Request<Q>,
    ) -> Result<P, Error>
    where
        Q: Message + 'static,
        P: Message + Default + 'static,
    {
        tracing::trace!(endpoint = %self.0.endpoint, "etcd request {}", method.path());
        let answer = async {
            let mut grpc = self.grpc(method).await;
            grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
            grpc.unary(request, method.path(), codec()).await
        };
        self.interpret_answer(method, within, timeout(within, answer).await).await
    }

    /// Calls a server-streaming method. Like etcd's own client, it always gets a new token, because
    /// etcd 3.4 answers a watch that has a stale token with "permission denied".
    pub(crate) async fn call_streaming<Q, P>(
        &self,
        within: Duration,
        method: &Method<Q, P>,
        request: Q,
    ) -> Result<Streaming<P>, Error>
    where
        Q: Message + 'static,
        P: Message + Default + 'static,
    {
        let token = self.0.session.fresh(self).await?;
        tracing::trace!(endpoint = %self.0.endpoint, "etcd request {}", method.path());
        let answer = async {
            let mut grpc = self.grpc(method).await;
            grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
            let request = with_token(Request::new(request), token.as_ref());
            grpc.server_streaming(request, method.path(), codec()).await
        };
        self.interpret_answer(method, within, timeout(within, answer).await).await
    }

    /// Calls a bidirectional streaming method. The member ends the stream if it loses its leader.
    pub(crate) async fn call_bidirectional<Q, P, S>(
        &self,
        within: Duration,
        method: &Method<Q, P>,
        requests: S,
    ) -> Result<Streaming<P>, Error>
    where
        Q: Message + 'static,
        P: Message + Default + 'static,
        S: tokio_stream::Stream<Item = Q> + Send + 'static,
    {
        let token = self.0.session.fresh(self).await?;
        let request = requiring_leader(with_token(Request::new(requests), token.as_ref()));
        tracing::trace!(endpoint = %self.0.endpoint, "etcd request {}", method.path());
        let answer = async {
            let mut grpc = self.grpc(method).await;
            grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
            grpc.streaming(request, method.path(), codec()).await
        };
        self.interpret_answer(method, within, timeout(within, answer).await).await
    }

    /// Converts the gRPC status of a failed call or stream into an [`Error`].
    pub(crate) async fn explain<Q, P>(&self, method: &Method<Q, P>, status: &Status) -> Error {
        let (endpoint, call) = (self.0.endpoint.clone(), method.name());
        // A status with a source is a transport failure. The source cannot be held across an await.
        let transport_error = status
            .source()
            .map(|source| connector_error(source).cloned().ok_or_else(|| causes(source)));
        match transport_error {
            None => {}
            Some(Ok(connector_error)) => return connector_error,
            Some(Err(cause)) => {
                let explained = self.0.connector.explain_lost_call().await;
                return explained.unwrap_or(Error::Lost { endpoint, call, cause });
            }
        }
        let message = status.message().to_owned();
        match (EtcdFault::from_message(&message), status.code()) {
            (Some(fault), _) => Error::Etcd { endpoint, call, fault, message },
            // gRPC returns these codes when a member is stopped during a call.
            (None, Code::Unavailable | Code::Cancelled) if !message.starts_with("etcdserver") => {
                Error::Lost { endpoint, call, cause: message }
            }
            (None, code) => Error::Rpc { endpoint, call, code, message },
        }
    }

    async fn interpret_answer<Q, P, A>(
        &self,
        method: &Method<Q, P>,
        within: Duration,
        answer: Result<Result<Response<A>, Status>, tokio::time::error::Elapsed>,
    ) -> Result<A, Error> {
        match answer {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(self.explain(method, &status).await),
            Err(_) => {
                let (endpoint, call) = (self.0.endpoint.clone(), method.name());
                Err(Error::Deadline { endpoint, call, after: within })
            }
        }
    }

    /// etcd takes the user from the certificate of a connection, so changed TLS files require a new
    /// connection. Open streams continue on the old one.
    async fn grpc<Q, P>(&self, method: &Method<Q, P>) -> Grpc<Channel> {
        let is_outdated = self.0.connector.take_tls_change().await;
        let mut channel = self.0.channel.lock().unwrap_or_else(PoisonError::into_inner);
        channel.take_if(|_| is_outdated);
        let channel = channel.get_or_insert_with(|| self.channel()).clone();
        Grpc::new(channel).max_decoding_message_size(method.response_bytes_max())
    }

    fn channel(&self) -> Channel {
        let Inner { endpoint, timeouts, connector, .. } = &*self.0;
        let builder = Channel::builder(Uri::from_static("http://etcd"))
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .http2_keep_alive_interval(timeouts.keepalive_time.max(KEEPALIVE_TIME_MIN))
            .keep_alive_timeout(timeouts.keepalive_timeout);
        // If the endpoint is not a valid URI (a host with an underscore, or an IPv6 zone), keep the
        // placeholder authority. etcd ignores the authority.
        let builder = match endpoint.origin().parse() {
            Ok(origin) => builder.origin(origin),
            Err(_) => builder,
        };
        builder.connect_with_connector_lazy(connector.clone())
    }
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Member").field(&self.0.endpoint).finish()
    }
}

fn codec<Q, P>() -> ProstCodec<Q, P> {
    ProstCodec::default()
}

fn with_token<T>(mut request: Request<T>, token: Option<&Token>) -> Request<T> {
    if let Some(token) = token {
        request.metadata_mut().insert(TOKEN, token.metadata());
    }
    request
}

fn requiring_leader<T>(mut request: Request<T>) -> Request<T> {
    request.metadata_mut().insert(HAS_LEADER, tonic::metadata::MetadataValue::from_static("true"));
    request
}

/// An error, followed by its chain of sources.
fn chain<'a>(
    error: &'a (dyn StdError + 'static),
) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

/// Finds the [`Connector`]'s error inside a tonic error.
fn connector_error<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a Error> {
    chain(error).find_map(|cause| cause.downcast_ref())
}

/// Joins the messages of an error and its sources, without repetitions.
fn causes(error: &(dyn StdError + 'static)) -> String {
    let mut description = String::new();
    for text in chain(error).map(ToString::to_string) {
        if !description.contains(&text) {
            let separator = if description.is_empty() { "" } else { ": " };
            description = description + separator + &text;
        }
    }
    description
}
