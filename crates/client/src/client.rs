//! [`Client`], which sends requests that any member can serve, and fails over between endpoints.

use std::future::Future;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use prost::Message;

use crate::config::Config;
use crate::endpoint::Endpoint;
use crate::error::{Error, EtcdFault};
use crate::member::Member;
use crate::method::Method;
use crate::tls::{TlsFiles, TlsSource};

/// A client for a cluster, with one or more endpoints.
///
/// A request goes first to the endpoint that answered last, and then to the others in turn. Each
/// method documents which of two failover rules it uses:
///
/// - A *read* fails over if the member is unreachable, times out, or cannot serve the request.
///   After a lost connection or a leader change, it is first retried once on the same member.
/// - A *write* fails over only if it was certainly not executed: the connection, the TLS handshake
///   or the login failed, or the member is a learner.
///
/// Each attempt gets the full command timeout, so that a hung member does not use up the time of
/// the others.
#[derive(Debug)]
pub struct Client {
    config: Config,
    tls: TlsSource,
    members: Vec<Member>,
    /// The index of the member that answered last.
    preferred: AtomicUsize,
}

impl Client {
    /// Validates the configuration and reads the TLS files. Connections are opened on first use.
    pub fn new(config: Config) -> Result<Self, Error> {
        let tls = TlsSource::new(config.tls.clone().unwrap_or_default());
        Self::with_tls(config, tls)
    }

    fn with_tls(config: Config, tls: TlsSource) -> Result<Self, Error> {
        let endpoints = config.parsed_endpoints()?;
        if endpoints.iter().any(Endpoint::is_tls) {
            tls.current()?;
        }
        let member = |endpoint| {
            let credentials = config.credentials.clone();
            Member::new(endpoint, tls.clone(), credentials, config.timeouts.clone())
        };
        let members = endpoints.into_iter().map(member).collect();
        Ok(Self { config, tls, members, preferred: AtomicUsize::new(0) })
    }

    /// One member for each endpoint, in the order given.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// The user and the password with which this client logs in.
    pub fn credentials(&self) -> Option<&crate::Credentials> {
        self.config.credentials.as_ref()
    }

    /// The TLS files with which this client connects.
    pub fn tls_files(&self) -> TlsFiles {
        self.config.tls.clone().unwrap_or_default()
    }

    /// A client with this client's endpoints, followed by those of `endpoints` that are new.
    ///
    /// The identity of the new endpoints is not verified. For URLs from a member list, use
    /// [`Client::discover`].
    ///
    /// # Errors
    /// Those of [`Client::new`].
    pub fn with_more<E: Into<String>>(
        &self,
        endpoints: impl IntoIterator<Item = E>,
    ) -> Result<Self, Error> {
        let endpoints = endpoints.into_iter().map(E::into);
        let endpoints = self.config.endpoints.iter().cloned().chain(endpoints).collect();
        Self::with_tls(Config { endpoints, ..self.config.clone() }, self.tls.clone())
    }

    /// Returns a client for the endpoints that match `wanted`. It shares this client's connections.
    ///
    /// # Errors
    /// [`Error::NoEndpoints`] if no endpoint matches.
    pub fn only(&self, wanted: impl Fn(&Endpoint) -> bool) -> Result<Self, Error> {
        let members: Vec<_> =
            self.members.iter().filter(|it| wanted(it.endpoint())).cloned().collect();
        if members.is_empty() { Err(Error::NoEndpoints) } else { Ok(self.with_members(members)) }
    }

    /// A client with the same settings for `members`. If there are none, every request fails.
    pub(crate) fn with_members(&self, members: Vec<Member>) -> Self {
        let endpoints = members.iter().map(|it| it.endpoint().to_string()).collect();
        let config = Config { endpoints, ..self.config.clone() };
        Self { config, tls: self.tls.clone(), members, preferred: AtomicUsize::new(0) }
    }

    /// The same endpoints without the user and the password, for servers that are not trusted with them.
    pub fn without_login(&self) -> Self {
        let config = Config { credentials: None, ..self.config.clone() };
        Self { config, ..self.disconnected() }.disconnected()
    }

    /// The same endpoints without their connections, which work only in the runtime that opened them.
    pub fn disconnected(&self) -> Self {
        let member = |member: &Member| {
            let new = self.new_member(member.endpoint().clone());
            member.expected().map_or_else(|| new.clone(), |identity| new.expecting(identity))
        };
        self.with_members(self.members.iter().map(member).collect())
    }

    pub(crate) fn command_timeout(&self) -> Duration {
        self.config.timeouts.command
    }

    /// The member at a URL, reached with this client's settings. An existing connection is shared.
    pub(crate) fn member_at(&self, url: &str) -> Result<Member, Error> {
        let endpoint = Endpoint::parse(url, self.config.tls.is_some())?;
        let connected = self.members.iter().find(|member| *member.endpoint() == endpoint);
        Ok(connected.cloned().unwrap_or_else(|| self.new_member(endpoint)))
    }

    fn new_member(&self, endpoint: Endpoint) -> Member {
        let Config { credentials, timeouts, .. } = self.config.clone();
        Member::new(endpoint, self.tls.clone(), credentials, timeouts)
    }

    /// Sends a read-only request, with the failover rule for reads.
    pub(crate) async fn read<Q, P>(&self, method: &Method<Q, P>, request: Q) -> Result<P, Error>
    where
        Q: Message + Clone + 'static,
        P: Message + Default + 'static,
    {
        let call = async |member: &Member| match member.call(method, request.clone()).await {
            Err(error) if is_worth_one_retry(&error) => member.call(method, request.clone()).await,
            answer => answer,
        };
        self.first(Error::may_succeed_on_another_member, call).await
    }

    /// Sends a request that changes the cluster, with the failover rule for writes.
    pub(crate) async fn write<Q, P>(&self, method: &Method<Q, P>, request: Q) -> Result<P, Error>
    where
        Q: Message + Clone + 'static,
        P: Message + Default + 'static,
    {
        let call = async |member: &Member| member.call(method, request.clone()).await;
        self.first(Error::was_not_executed, call).await
    }

    /// Runs `call` on each member in turn, until it succeeds or fails with an error for which
    /// `should_fail_over` is false.
    pub(crate) async fn first<'a, T, F>(
        &'a self,
        should_fail_over: impl Fn(&Error) -> bool,
        call: impl Fn(&'a Member) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let first = self.preferred.load(Ordering::Relaxed);
        let mut failures = Vec::new();
        for offset in 0..self.members.len() {
            let index = (first + offset) % self.members.len();
            match call(&self.members[index]).await {
                Err(error) if should_fail_over(&error) => {
                    tracing::debug!(%error, "trying the next endpoint");
                    failures.push(error);
                }
                settled => {
                    self.preferred.store(index, Ordering::Relaxed);
                    return settled;
                }
            }
        }
        Err(if failures.len() == 1 { failures.remove(0) } else { Error::AllFailed { failures } })
    }
}

/// Whether a failed read is likely to succeed at once on the same member. After a lost connection,
/// the retry opens a new one. After a leader change, it reaches the new leader.
fn is_worth_one_retry(error: &Error) -> bool {
    matches!(error, Error::Lost { .. } | Error::Etcd { fault: EtcdFault::LeaderChanged, .. })
}
