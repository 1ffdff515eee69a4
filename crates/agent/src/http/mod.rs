//! The HTTP server for the dashboard, the API and metrics.
//!
//! Every endpoint is an entry in [`routes`](routes::ROUTES). That table drives access control,
//! which runs before any handler, and also the OpenAPI description and the tests.
//!
//! Invariants: an anonymous request never causes a request to a cluster or a storage backend, and
//! no request restores or deletes anything.

mod access;
mod api;
mod asked;
mod commands;
mod door;
mod inside;
mod live;
mod openapi;
mod others;
mod pages;
mod rate;
mod reply;
mod routes;
#[cfg(test)]
mod tests;

use crate::config::{Http, Role, ServerTls};
use crate::guard::{Level, Log, LogLine, Shared};
use crate::panics;
use access::{Asking, Needs, Refusal, Rules, Sessions, Who};
use asked::Asked;
use axum::Router;
use axum::body::to_bytes;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderMap, Method, header};
use axum::response::Response;
use door::{Door, Peer};
pub use inside::Run;
pub use others::{Answer, Others, Unanswered};
use rate::Rate;
use reply::Reply;
use routes::{Call, Route};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use tokio::sync::Semaphore;

/// Request rate limit per IP address: the burst size, and the sustained rate per second.
const REQUESTS: (u32, f64) = (2000, 1000.0);
/// Rate limit per IP address for logging invalid tokens: the burst size, and the sustained rate per
/// second.
const WRONG: (u32, f64) = (10, 0.5);
/// Maximum size of a request body, in bytes.
const BODY_MAX: usize = 16 << 10;
/// Maximum number of concurrent requests that read the local disk. The same limit applies
/// separately to requests that read an archive.
const SLOW_MAX: usize = 2;
/// Maximum number of concurrent live update streams.
const LIVE_MAX: usize = 64;

/// Settings of the HTTP server.
#[derive(Clone)]
pub struct Settings {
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
    pub run: Run,
    /// Remote agents whose clusters are shown instead of local ones.
    pub others: Option<Arc<dyn Others>>,
}

/// State shared by all requests.
struct Server {
    shared: Shared,
    settings: Settings,
    own: SocketAddr,
    /// Cached access rules, with the configuration that they were built from.
    rules: Mutex<(Arc<Http>, Arc<Rules>)>,
    sessions: Mutex<Sessions>,
    rate: Mutex<Rate>,
    wrong: Mutex<Rate>,
    slow: Semaphore,
    /// Limits requests that read an archive. Separate from `slow`, so that unresponsive storage
    /// does not block local reads.
    far: Semaphore,
    /// Limits live update streams.
    live: Arc<Semaphore>,
}

/// Starts the server in its own thread and returns the bound address.
///
/// # Errors
/// Fails if the address cannot be bound or the TLS files are invalid.
pub fn start(settings: Settings, shared: Shared) -> io::Result<SocketAddr> {
    let tls = settings.tls.as_ref().map(door::tls).transpose().map_err(io::Error::other)?;
    let listener = std::net::TcpListener::bind(settings.listen)?;
    listener.set_nonblocking(true)?;
    let own = listener.local_addr()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let server = Arc::new(Server {
        shared,
        settings,
        own,
        rules: Mutex::default(),
        sessions: Mutex::default(),
        rate: Mutex::new(Rate::new(REQUESTS.0, REQUESTS.1)),
        wrong: Mutex::new(Rate::new(WRONG.0, WRONG.1)),
        slow: Semaphore::new(SLOW_MAX),
        far: Semaphore::new(SLOW_MAX),
        live: Arc::new(Semaphore::new(LIVE_MAX)),
    });
    let router = Router::new().fallback(serve).with_state(server);
    let service = router.into_make_service_with_connect_info::<Peer>();
    std::thread::Builder::new().name("http".to_owned()).spawn(move || {
        runtime.block_on(async { axum::serve(Door::open(listener, tls)?, service).await })
    })?;
    Ok(own)
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn serve(
    State(server): State<Arc<Server>>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    request: Request,
) -> Response {
    let is_api = request.uri().path().starts_with("/api/");
    // A panic in a handler must not terminate the agent.
    let reply = panics::catch_async(answer(&server, &peer, request)).await;
    reply.unwrap_or_else(|_| Reply::broken()).into_response(is_api)
}

async fn answer(server: &Arc<Server>, peer: &Peer, request: Request) -> Reply {
    let now = Instant::now();
    if let Err(wait) = locked(&server.rate).take(peer.address, now) {
        return Reply::too_often(wait);
    }
    let (head, body) = request.into_parts();
    let found = routes::find(&head.method, head.uri.path());
    let needs = found.as_ref().map_or(Needs::Role(Role::View), |(route, _)| route.needs);
    let who = match needs {
        Needs::Open => Who::default(),
        _ => match server.who(peer, &head.headers, &head.method, needs, now) {
            Ok(who) => who,
            Err(reply) => return reply.for_path(head.uri.path()),
        },
    };
    let (route, cluster) = match found {
        Ok(found) => found,
        Err(reply) => return reply,
    };
    let Ok(body) = to_bytes(body, BODY_MAX).await else {
        return Reply::fault(413, "the request body is too large", "send at most 16 KiB");
    };
    let cookie = text(&head.headers, "cookie").map(str::to_owned);
    let asked = Asked::new(&head.uri, &body, cluster, who);
    let is_of_many = head.headers.contains_key(header::FORWARDED);
    let asked = Asked { from: peer.address, cookie, has_tls: peer.has_tls, is_of_many, ..asked };
    server.audit(route, &asked);
    let request = Request::from_parts(head, body);
    if let Some(reply) = others::answer(server, route, &asked, request).await {
        return reply;
    }
    match route.call {
        Call::Now(call) => call(server, &asked).unwrap_or_else(|reply| reply),
        Call::Page(call) => match call(server, &asked) {
            Ok(page) => pages::whole(server, &asked, page),
            Err(reply) => reply,
        },
        Call::Slow(call) => slowly(server, needs, move |server| call(server, &asked)).await,
        Call::SlowPage(call) => {
            slowly(server, needs, move |server| {
                call(server, &asked).map(|page| pages::whole(server, &asked, page))
            })
            .await
        }
        Call::Live => live::begin(Arc::clone(server), asked),
    }
}

/// Runs blocking work that reads a disk or an archive on a separate thread, with limited
/// concurrency.
async fn slowly(
    server: &Arc<Server>,
    needs: Needs,
    work: impl FnOnce(&Server) -> Result<Reply, Reply> + Send + 'static,
) -> Reply {
    let places = if needs == Needs::Named { &server.far } else { &server.slow };
    let Ok(_place) = places.acquire().await else { return Reply::broken() };
    let server = Arc::clone(server);
    match tokio::task::spawn_blocking(move || panics::catch(|| work(&server))).await {
        Ok(Ok(Ok(reply) | Err(reply))) => reply,
        _ => Reply::broken(),
    }
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

impl Server {
    /// Returns the access rules, rebuilding them if the configuration was reloaded.
    fn rules(&self) -> Arc<Rules> {
        let http = Arc::clone(&self.shared.board().http);
        let mut known = locked(&self.rules);
        if !Arc::ptr_eq(&known.0, &http) {
            let (rules, faults) = Rules::new(&http, self.own, &|name| std::env::var(name).ok());
            for fault in faults {
                self.say(
                    Level::Warning,
                    None,
                    format!("http.access: {fault}; this token is disabled"),
                );
            }
            *known = (http, Arc::new(rules));
        }
        Arc::clone(&known.1)
    }

    fn who(
        &self,
        peer: &Peer,
        headers: &HeaderMap,
        method: &Method,
        needs: Needs,
        now: Instant,
    ) -> Result<Who, Reply> {
        let authorization = text(headers, "authorization");
        let asking = Asking {
            from: Some(peer.address),
            has_tls: peer.has_tls,
            is_forwarded: ["forwarded", "x-forwarded-for", "x-real-ip"]
                .iter()
                .any(|name| headers.contains_key(*name)),
            certificate: peer.certificate.as_deref(),
            host: text(headers, "host"),
            origin: text(headers, "origin"),
            site: text(headers, "sec-fetch-site"),
            authorization,
            cookie: text(headers, "cookie"),
            changes: method != Method::GET && method != Method::HEAD,
        };
        let decided = self.rules().decide(&asking, needs, &locked(&self.sessions), now);
        decided.map_err(|refusal| {
            if refusal == Refusal::Unknown && authorization.is_some() {
                self.say_wrong(peer.address, now);
            }
            Reply::refused(refusal)
        })
    }

    /// Logs requests that start a job or read secrets.
    fn audit(&self, route: &Route, asked: &Asked) {
        if let Needs::Role(role @ (Role::Operate | Role::SeeSecrets)) = route.needs {
            let name = asked.who.name.as_deref().unwrap_or("anonymous");
            let (from, verb, path) = (asked.from, route.verb.name(), &asked.path);
            let text = format!("user {name} at {from} used role {}: {verb} {path}", role.name());
            self.say(Level::Info, asked.cluster.clone(), text);
        }
    }

    /// Logs an invalid token. The client is not locked out, because tokens are too long to guess
    /// and other clients may share its address.
    fn say_wrong(&self, from: IpAddr, now: Instant) {
        if locked(&self.wrong).take(from, now).is_ok() {
            self.say(
                Level::Warning,
                None,
                format!("authentication failed: {from} sent an invalid token"),
            );
        }
    }

    fn say(&self, level: Level, cluster: Option<String>, text: String) {
        (self.settings.log)(LogLine { level, cluster, job: None, text });
    }
}
