//! The HTTP server for the dashboard, the API and metrics.
//!
//! Every endpoint is an entry in [`routes`](routes::ROUTES). That table drives access control,
//! which runs before any handler, and also the OpenAPI description and the tests.
//!
//! Invariants: only a request that may view the dashboard causes a request to a cluster or a storage
//! backend, and no request restores or deletes anything.

mod activity;
mod api;
mod auth;
mod browse;
mod listener;
mod live;
mod member;
mod openapi;
mod pages;
mod proxy;
mod rate_limit;
mod request;
mod requests;
mod response;
mod restore_commands;
mod routes;
mod selection;
#[cfg(test)]
mod tests;

use crate::log::{Level, Log, LogLine};
use crate::state::SharedState;
use auth::{AccessLevel, AccessRequest, AccessRules, Principal, Refusal, Sessions};
use axum::Router;
use axum::body::to_bytes;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderMap, Method, header};
use axum::response::Response;
pub use browse::CommandRunner;
use listener::{HttpListener, Peer, ReloadingTls};
use parking_lot::Mutex;
pub use proxy::{ForwardError, ForwardFuture, RemoteAgents};
use rate_limit::RateLimiter;
use rekindle_config::{Http, Role, ServerTls};
use rekindle_os::panics;
use rekindle_os::reload::FileWatch;
use request::ApiRequest;
use response::Reply;
use routes::{Handler, Route};
use selection::{Answers, Occasion};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::Semaphore;

/// Request rate limit per IP address: the burst size, and the sustained rate per second.
const REQUEST_RATE: (u32, f64) = (2000, 1000.0);
/// Rate limit per IP address for logging invalid tokens: the burst size, and the sustained rate per
/// second.
const BAD_TOKEN_LOG_RATE: (u32, f64) = (10, 0.5);
/// Maximum size of a request body, in bytes.
const BODY_MAX: usize = 16 << 10;
/// Maximum number of concurrent requests that read the local disk. The same limit applies
/// separately to requests that read an archive.
const BLOCKING_REQUESTS_MAX: usize = 2;
/// Maximum number of concurrent live update streams.
const LIVE_STREAMS_MAX: usize = 64;

/// Settings of the HTTP server.
#[derive(Clone)]
pub struct ServerSettings {
    /// Address to listen on.
    pub listen: SocketAddr,
    /// TLS files. If `None`, the server uses plain HTTP.
    pub tls: Option<ServerTls>,
    /// Path of the configuration file, as shown in suggested commands.
    pub config: PathBuf,
    /// The agent's state directory, from which the job history is read.
    pub state: PathBuf,
    /// Host name shown to users.
    pub host: String,
    /// Destination of audit messages and warnings.
    pub log: Log,
    /// Runs the commands that read backup contents.
    pub run: CommandRunner,
    /// Remote agents whose clusters are shown instead of local ones.
    pub remote_agents: Option<Arc<dyn RemoteAgents>>,
}

/// State shared by all requests.
struct Server {
    shared: SharedState,
    settings: ServerSettings,
    local_address: SocketAddr,
    rules: Mutex<Option<CachedRules>>,
    sessions: Mutex<Sessions>,
    request_limiter: Mutex<RateLimiter>,
    bad_token_limiter: Mutex<RateLimiter>,
    disk_permits: Semaphore,
    /// Limits requests that read an archive. Separate from `disk_permits`, so that unresponsive
    /// storage does not block local reads.
    archive_permits: Semaphore,
    /// Limits the runs of the resolver. Those of pages may outlive their requests.
    resolver_permits: Arc<Semaphore>,
    answers: Mutex<Answers>,
    /// Limits live update streams.
    stream_permits: Arc<Semaphore>,
}

/// Access rules, with the configuration and the token files that they were built from.
struct CachedRules {
    http: Arc<Http>,
    token_files: FileWatch,
    rules: Arc<AccessRules>,
}

/// Starts the server in its own thread and returns the bound address.
///
/// # Errors
/// Fails if the address cannot be bound or the TLS files are invalid.
pub fn start(settings: ServerSettings, shared: SharedState) -> io::Result<SocketAddr> {
    let tls = settings.tls.clone().map(ReloadingTls::load).transpose().map_err(io::Error::other)?;
    let listener = std::net::TcpListener::bind(settings.listen)?;
    listener.set_nonblocking(true)?;
    let own = listener.local_addr()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let server = Arc::new(Server {
        shared,
        settings,
        local_address: own,
        rules: Mutex::default(),
        sessions: Mutex::default(),
        request_limiter: Mutex::new(RateLimiter::new(REQUEST_RATE.0, REQUEST_RATE.1)),
        bad_token_limiter: Mutex::new(RateLimiter::new(BAD_TOKEN_LOG_RATE.0, BAD_TOKEN_LOG_RATE.1)),
        disk_permits: Semaphore::new(BLOCKING_REQUESTS_MAX),
        archive_permits: Semaphore::new(BLOCKING_REQUESTS_MAX),
        resolver_permits: Arc::new(Semaphore::new(BLOCKING_REQUESTS_MAX)),
        answers: Mutex::default(),
        stream_permits: Arc::new(Semaphore::new(LIVE_STREAMS_MAX)),
    });
    let router = Router::new().fallback(serve).with_state(server);
    let service = router.into_make_service_with_connect_info::<Peer>();
    std::thread::Builder::new().name("http".to_owned()).spawn(move || {
        runtime.block_on(async { axum::serve(HttpListener::open(listener, tls)?, service).await })
    })?;
    Ok(own)
}

async fn serve(
    State(server): State<Arc<Server>>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    request: Request,
) -> Response {
    let is_api = request.uri().path().starts_with("/api/");
    // A panic in a handler must not terminate the agent.
    let reply = panics::catch_async(handle(&server, &peer, request)).await;
    reply.unwrap_or_else(|_| Reply::internal_error()).into_response(is_api)
}

async fn handle(server: &Arc<Server>, peer: &Peer, request: Request) -> Reply {
    let now = Instant::now();
    if let Err(wait) = server.request_limiter.lock().take(peer.address, now) {
        return Reply::too_many_requests(wait);
    }
    let (head, body) = request.into_parts();
    let found = routes::find(&head.method, head.uri.path());
    let needs = found.as_ref().map_or(AccessLevel::Role(Role::View), |(route, _)| route.access);
    // Without users, a page of backup contents explains how to enable it. The API refuses.
    let is_page =
        found.as_ref().is_ok_and(|(route, _)| matches!(route.handler, Handler::BlockingPage(_)));
    let is_disabled = is_page && needs == AccessLevel::NamedUser && !server.rules().requires_auth();
    let needs = if is_disabled { AccessLevel::Role(Role::View) } else { needs };
    let principal = match needs {
        AccessLevel::Open => Principal::default(),
        _ => match server.authorize(peer, &head.headers, &head.method, needs, now) {
            Ok(principal) => principal,
            Err(reply) => return reply.or_sign_in_form(&head.uri),
        },
    };
    let (route, cluster) = match found {
        Ok(found) => found,
        Err(reply) => return reply,
    };
    let Ok(body) = to_bytes(body, BODY_MAX).await else {
        return Reply::error(413, "the request body is too large", "send at most 16 kB");
    };
    let cookie = header_text(&head.headers, "cookie").map(str::to_owned);
    let req = ApiRequest::new(&head.uri, &body, cluster, principal);
    let is_proxied = head.headers.contains_key(header::FORWARDED);
    let req =
        ApiRequest { peer_ip: peer.address, cookie, has_tls: peer.has_tls, is_proxied, ..req };
    if is_disabled {
        return pages::browsing_disabled(server, &req).unwrap_or_else(|reply| reply);
    }
    server.audit(route, &req);
    let headers = head.headers.clone();
    let forwarded = proxy::forward(server, route, &req, Request::from_parts(head, body)).await;
    if matches!(route.handler, Handler::Live) {
        let principal = req.principal.clone();
        let reply = forwarded.unwrap_or_else(|| live::subscribe(Arc::clone(server), req));
        let (server, peer) = (Arc::clone(server), peer.clone());
        // A sign-out, an expired session or a changed token ends the stream before its next event.
        return reply.stream_while(move || {
            let current = server.authorize(&peer, &headers, &Method::GET, needs, Instant::now());
            current.is_ok_and(|current| current == principal)
        });
    }
    match forwarded {
        Some(reply) => reply,
        None => run_handler(server, route, req).await,
    }
}

async fn run_handler(server: &Arc<Server>, route: &Route, req: ApiRequest) -> Reply {
    if matches!(route.handler, Handler::SelectionPage(_)) {
        selection::prepare(server, &req, Occasion::Load).await;
    }
    let reads_archive = route.access == AccessLevel::NamedUser;
    let permits = if reads_archive { &server.archive_permits } else { &server.disk_permits };
    match route.handler {
        Handler::Immediate(call) => call(server, &req).unwrap_or_else(|reply| reply),
        Handler::Page(call) | Handler::SelectionPage(call) => match call(server, &req) {
            Ok(page) => pages::render_page(server, &req, page),
            Err(reply) => reply,
        },
        Handler::Blocking(call) => {
            run_blocking(server, permits, move |server| call(server, &req)).await
        }
        Handler::Selection(call) => {
            run_blocking(server, &server.resolver_permits, move |server| call(server, &req)).await
        }
        Handler::BlockingPage(call) => {
            run_blocking(server, permits, move |server| {
                call(server, &req).map(|page| pages::render_page(server, &req, page))
            })
            .await
        }
        Handler::Live => Reply::internal_error(),
    }
}

/// Runs blocking work that reads a disk or an archive on a separate thread, with limited
/// concurrency.
async fn run_blocking(
    server: &Arc<Server>,
    permits: &Semaphore,
    work: impl FnOnce(&Server) -> Result<Reply, Reply> + Send + 'static,
) -> Reply {
    let Ok(_permit) = permits.acquire().await else { return Reply::internal_error() };
    let server = Arc::clone(server);
    match tokio::task::spawn_blocking(move || panics::catch(|| work(&server))).await {
        Ok(Ok(Ok(reply) | Err(reply))) => reply,
        _ => Reply::internal_error(),
    }
}

fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

impl Server {
    /// Returns the access rules, rebuilding them if the configuration or a token file has changed.
    fn rules(&self) -> Arc<AccessRules> {
        let http = Arc::clone(&self.shared.lock().http);
        let mut cached = self.rules.lock();
        cached.take_if(|old| !Arc::ptr_eq(&old.http, &http) || old.token_files.take_change());
        let cached = cached.get_or_insert_with(|| {
            let files = http.access.iter().filter_map(|user| user.token.as_ref()?.file());
            let token_files = FileWatch::new(files.map(PathBuf::from));
            let (rules, faults) =
                AccessRules::new(&http, self.local_address, &|name| std::env::var(name).ok());
            for fault in faults {
                let text = format!("http.access: {fault}; this token is disabled");
                self.log(Level::Warning, None, text);
            }
            CachedRules { http, token_files, rules: Arc::new(rules) }
        });
        Arc::clone(&cached.rules)
    }

    fn authorize(
        &self,
        peer: &Peer,
        headers: &HeaderMap,
        method: &Method,
        needs: AccessLevel,
        now: Instant,
    ) -> Result<Principal, Reply> {
        let authorization = header_text(headers, "authorization");
        let asking = AccessRequest {
            peer_ip: Some(peer.address),
            has_tls: peer.has_tls,
            is_forwarded: ["forwarded", "x-forwarded-for", "x-real-ip"]
                .iter()
                .any(|name| headers.contains_key(*name)),
            certificate: peer.certificate.as_deref(),
            host: header_text(headers, "host"),
            origin: header_text(headers, "origin"),
            fetch_site: header_text(headers, "sec-fetch-site"),
            authorization,
            cookie: header_text(headers, "cookie"),
            is_mutating: method != Method::GET && method != Method::HEAD,
        };
        let decided = self.rules().authorize(&asking, needs, &self.sessions.lock(), now);
        decided.map_err(|refusal| {
            if refusal == Refusal::Unauthenticated && authorization.is_some() {
                self.log_bad_token(peer.address, now);
            }
            Reply::refused(refusal)
        })
    }

    /// Logs requests that start a job or read secrets.
    fn audit(&self, route: &Route, req: &ApiRequest) {
        if let AccessLevel::Role(role @ (Role::Operate | Role::SeeSecrets)) = route.access {
            let name = req.principal.name.as_deref().unwrap_or("anonymous");
            let (from, verb, path) = (req.peer_ip, route.verb.name(), &req.path);
            let text = format!("user {name} at {from} used role {}: {verb} {path}", role.name());
            self.log(Level::Info, req.cluster.clone(), text);
        }
    }

    /// Logs an invalid token. The client is not locked out, because tokens are too long to guess
    /// and other clients may share its address.
    fn log_bad_token(&self, from: IpAddr, now: Instant) {
        if self.bad_token_limiter.lock().take(from, now).is_ok() {
            self.log(
                Level::Warning,
                None,
                format!("authentication failed: {from} sent an invalid token"),
            );
        }
    }

    fn log(&self, level: Level, cluster: Option<String>, text: String) {
        (self.settings.log)(LogLine { level, cluster, job: None, text });
    }
}
