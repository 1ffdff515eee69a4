//! Live updates: sends the changed parts of a dashboard page as server-sent events.

use super::Server;
use super::pages::Page;
use super::request::ApiRequest;
use super::response::Reply;
use super::routes::{self, Handler, Route};
use super::selection::{self, Occasion};
use crate::jobs::records::now;
use axum::body::Body;
use axum::http::{Method, Uri};
use futures_util::stream;
use serde_json::json;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::OwnedSemaphorePermit;

/// Interval between checks for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between keep-alive events. The browser reports a lost connection after missing a few.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// A client that is subscribed to a page.
struct Subscriber {
    server: Arc<Server>,
    /// The request that renders the subscribed page.
    request: ApiRequest,
    route: &'static Route,
    /// Digests of the page parts that the client has.
    part_digests: Vec<String>,
    last_keep_alive: Instant,
    _permit: OwnedSemaphorePermit,
}

/// Returns the URI of the page to update, and the cluster in its path.
pub(super) fn page_of(request: &ApiRequest) -> Option<(Uri, Option<String>)> {
    let uri: Uri = request.field("of")?.parse().ok()?;
    let cluster = routes::find(&Method::GET, uri.path()).ok().and_then(|(_, cluster)| cluster);
    Some((uri, cluster))
}

pub(super) fn subscribe(server: Arc<Server>, request: ApiRequest) -> Reply {
    let Some((uri, _)) = page_of(&request) else {
        return Reply::error(
            400,
            "invalid parameter `of`: expected the path of a dashboard page",
            "open the dashboard directly",
        );
    };
    let (route, cluster) = match routes::find(&Method::GET, uri.path()) {
        Ok(found) => found,
        Err(reply) => return reply,
    };
    let Ok(place) = Arc::clone(&server.stream_permits).try_acquire_owned() else {
        return Reply::error(
            503,
            "too many clients are receiving live updates",
            "reload the page to see current data",
        );
    };
    let known = request.field("known").unwrap_or_default().split('.').map(str::to_owned).collect();
    let drawn = request.time("drawn").ok().flatten().unwrap_or(request.now);
    let page =
        ApiRequest { rendered_at: drawn, ..ApiRequest::new(&uri, &[], cluster, request.principal) };
    let subscriber = Subscriber {
        server,
        request: page,
        route,
        part_digests: known,
        last_keep_alive: Instant::now(),
        _permit: place,
    };
    let events = stream::unfold(subscriber, |mut subscriber| async move {
        let events = subscriber.next().await;
        Some((Ok::<_, Infallible>(events), subscriber))
    });
    Reply::stream("text/event-stream", Body::from_stream(events))
}

impl Subscriber {
    /// Waits for the next changes or keep-alive event.
    async fn next(&mut self) -> String {
        loop {
            self.request.now = now();
            if matches!(self.route.handler, Handler::SelectionPage(_)) {
                selection::prepare(&self.server, &self.request, Occasion::LiveUpdate).await;
            }
            let events = self.changes();
            if !events.is_empty() {
                self.last_keep_alive = Instant::now();
                return events;
            }
            if self.last_keep_alive.elapsed() >= KEEP_ALIVE_INTERVAL {
                self.last_keep_alive = Instant::now();
                return "event: beat\ndata:\n\n".to_owned();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn changes(&mut self) -> String {
        let (Handler::Page(call) | Handler::SelectionPage(call)) = self.route.handler else {
            return String::new();
        };
        let Ok(Page { parts, .. }) = call(&self.server, &self.request) else {
            return String::new();
        };
        let mut events = String::new();
        self.part_digests.resize(parts.len(), String::new());
        for (part, known) in parts.iter().zip(&mut self.part_digests) {
            let digest = part.digest();
            if *known != digest {
                let update = json!({ "id": part.id, "html": part.html.0 });
                events += &format!("event: part\ndata: {update}\n\n");
                *known = digest;
            }
        }
        events
    }
}
