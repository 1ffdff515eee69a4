//! Live updates: sends the changed parts of a dashboard page as server-sent events.

use super::Server;
use super::asked::Asked;
use super::pages::Page;
use super::reply::Reply;
use super::routes::{self, Call, Route};
use crate::records::now;
use axum::body::Body;
use axum::http::{Method, Uri};
use futures_util::stream;
use serde_json::json;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::OwnedSemaphorePermit;

/// Interval between checks for changes.
const EVERY: Duration = Duration::from_secs(1);
/// Interval between keep-alive events. The browser reports a lost connection after missing a few.
const BEAT: Duration = Duration::from_secs(5);
/// Maximum duration of a stream. The browser then reconnects and is authenticated again.
const LASTS: Duration = Duration::from_secs(3600);

/// A client that is subscribed to a page.
struct Looking {
    server: Arc<Server>,
    /// The request that renders the subscribed page.
    asked: Asked,
    route: &'static Route,
    /// Digests of the page parts that the client has.
    known: Vec<String>,
    began: Instant,
    beat: Instant,
    _place: OwnedSemaphorePermit,
}

/// Returns the URI of the page to update, and the cluster in its path.
pub(super) fn page_of(asked: &Asked) -> Option<(Uri, Option<String>)> {
    let uri: Uri = asked.field("of")?.parse().ok()?;
    let cluster = routes::find(&Method::GET, uri.path()).ok().and_then(|(_, cluster)| cluster);
    Some((uri, cluster))
}

pub(super) fn begin(server: Arc<Server>, asked: Asked) -> Reply {
    let Some((uri, _)) = page_of(&asked) else {
        return Reply::fault(
            400,
            "invalid parameter `of`: expected the path of a dashboard page",
            "open the dashboard directly",
        );
    };
    let (route, cluster) = match routes::find(&Method::GET, uri.path()) {
        Ok(found) => found,
        Err(reply) => return reply,
    };
    let Ok(place) = Arc::clone(&server.live).try_acquire_owned() else {
        return Reply::fault(
            503,
            "too many clients are receiving live updates",
            "reload the page to see current data",
        );
    };
    let known = asked.field("known").unwrap_or_default().split('.').map(str::to_owned).collect();
    let drawn = asked.time("drawn").ok().flatten().unwrap_or(asked.now);
    let page = Asked { drawn, ..Asked::new(&uri, &[], cluster, asked.who) };
    let (began, beat) = (Instant::now(), Instant::now());
    let looking = Looking { server, asked: page, route, known, began, beat, _place: place };
    let events = stream::unfold(looking, |mut looking| async move {
        let events = looking.next().await?;
        Some((Ok::<_, Infallible>(events), looking))
    });
    Reply::stream("text/event-stream", Body::from_stream(events))
}

impl Looking {
    /// Waits for the next changes or keep-alive event. Returns `None` when the stream has expired.
    async fn next(&mut self) -> Option<String> {
        loop {
            let events = self.changes();
            if !events.is_empty() {
                self.beat = Instant::now();
                return Some(events);
            }
            if self.beat.elapsed() >= BEAT {
                self.beat = Instant::now();
                return Some("event: beat\ndata:\n\n".to_owned());
            }
            if self.began.elapsed() >= LASTS {
                return None;
            }
            tokio::time::sleep(EVERY).await;
        }
    }

    fn changes(&mut self) -> String {
        let Call::Page(call) = self.route.call else { return String::new() };
        self.asked.now = now();
        let Ok(Page { parts, .. }) = call(&self.server, &self.asked) else { return String::new() };
        let mut events = String::new();
        self.known.resize(parts.len(), String::new());
        for (part, known) in parts.iter().zip(&mut self.known) {
            let digest = part.digest();
            if *known != digest {
                let told = json!({ "id": part.id, "html": part.html.0 });
                events += &format!("event: part\ndata: {told}\n\n");
                *known = digest;
            }
        }
        events
    }
}
