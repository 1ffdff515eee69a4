//! A combined dashboard, API and metrics page for all clusters of the operator's agents.
//!
//! Every request except the overview is forwarded to an agent with the roles `view` and `operate`,
//! so it cannot read secrets. There is no TLS: the dashboard is meant for `kubectl port-forward`,
//! while the metrics are open to any client that can reach the pod.

use super::agents::Door;
use crate::desired::Access;
use crate::fleet::{Fleet, metrics};
use axum::body::{Body, Bytes};
use axum::http::{Request, Response, header};
use futures_util::future::join_all;
use k8s_openapi::jiff::Timestamp;
use rekindle_agent::board::Board;
use rekindle_agent::config::Http;
use rekindle_agent::guard::{Log, Shared};
use rekindle_agent::http::{Answer, Others, Settings, Unanswered, start};
use rekindle_agent::overview::ClusterView;
use serde_json::json;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Timeout for fetching an agent's metrics. Prometheus' default scrape timeout is 10 seconds.
const MEASURED_WITHIN: Duration = Duration::from_secs(5);
/// Timeout for a forwarded request. A page's live updates last an hour, after which the client must
/// authenticate again.
const ANSWERED_WITHIN: Duration = Duration::from_secs(3700);

/// Handle to the operator's HTTP server and the data that it shows.
pub struct Dashboard {
    shared: Shared,
    shown: Arc<Mutex<Shown>>,
}

#[derive(Default)]
struct Shown {
    fleet: Fleet,
    doors: BTreeMap<String, Door>,
}

impl Dashboard {
    /// Starts the HTTP server, and returns it with its bound address.
    ///
    /// # Errors
    /// Fails if `listen` cannot be bound.
    pub fn serve(listen: SocketAddr, host: String, log: Log) -> io::Result<(Self, SocketAddr)> {
        let mut board = Board::new(Timestamp::now());
        board.http = Arc::new(known(&Access::new()));
        let shared = Shared::new(board);
        let shown = Arc::<Mutex<Shown>>::default();
        let settings = Settings {
            listen,
            tls: None,
            config: PathBuf::new(),
            state: PathBuf::new(),
            host,
            log,
            run: Arc::new(|_| {
                Err(io::Error::other("the operator does not run commands; only agents do"))
            }),
            others: Some(Arc::new(All(Arc::clone(&shown)))),
        };
        let address = start(settings, shared.clone())?;
        Ok((Self { shared, shown }, address))
    }

    /// Updates the displayed data. Any client with the agents' API token may view it.
    pub(super) fn show(&self, fleet: Fleet, doors: BTreeMap<String, Door>, access: &Access) {
        let http = known(access);
        let mut board = self.shared.board();
        if *board.http != http {
            board.http = Arc::new(http);
        }
        drop(board);
        *locked(&self.shown) = Shown { fleet, doors };
    }

    /// Clears the displayed data after this operator has lost the Lease.
    pub fn clear(&self) {
        *locked(&self.shown) = Shown::default();
    }
}

/// Builds the dashboard's access list. It admits no client until a token exists.
fn known(access: &Access) -> Http {
    let token = access.get("token").map(|token| String::from_utf8_lossy(token));
    let operator = json!({"name": "operator", "token": token, "roles": ["view", "operate"]});
    serde_json::from_value(json!({"access": [operator]})).unwrap_or_default()
}

fn locked(shown: &Mutex<Shown>) -> MutexGuard<'_, Shown> {
    shown.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Routes the dashboard's requests to the agents.
struct All(Arc<Mutex<Shown>>);

impl Others for All {
    fn clusters(&self) -> Vec<ClusterView> {
        locked(&self.0).fleet.clusters.clone()
    }

    fn answer(&self, cluster: Option<&str>, request: Request<Bytes>) -> Answer {
        let shown = locked(&self.0);
        let Some(cluster) = cluster else {
            let doors = shown.doors.clone();
            return Box::pin(async move { Ok(measured(doors).await) });
        };
        let agent = shown.fleet.agents.get(cluster);
        let found = agent.and_then(|agent| Some((agent.clone(), shown.doors.get(agent)?.clone())));
        match found {
            Some((agent, door)) => Box::pin(pass_on(agent, door, request)),
            None => {
                let what = format!("no agent has reported the status of cluster {cluster}");
                let remedy =
                    "run `kubectl describe ebc` in the operator's namespace to see the reason";
                Box::pin(async { Err(Unanswered { status: 404, what, remedy }) })
            }
        }
    }
}

/// Merges the metrics of all agents. Agents that do not respond are omitted.
async fn measured(doors: BTreeMap<String, Door>) -> Response<Body> {
    let pages = doors.into_iter().map(|(agent, door)| async move {
        let page =
            door.asks(reqwest::Method::GET, "/metrics").timeout(MEASURED_WITHIN).send().await;
        Some((agent, page.ok()?.error_for_status().ok()?.text().await.ok()?))
    });
    let pages: Vec<_> = join_all(pages).await.into_iter().flatten().collect();
    let mut answer = Response::new(Body::from(metrics(&pages)));
    let kind = header::HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    answer.headers_mut().insert(header::CONTENT_TYPE, kind);
    answer
}

async fn pass_on(
    agent: String,
    door: Door,
    request: Request<Bytes>,
) -> Result<Response<Body>, Unanswered> {
    let (head, body) = request.into_parts();
    let path = head.uri.path_and_query().map_or("/", |it| it.as_str());
    let mut asks = door.asks(head.method, path).timeout(ANSWERED_WITHIN).body(body);
    asks = asks.header(header::FORWARDED, "by=operator");
    if let Some(kind) = head.headers.get(header::CONTENT_TYPE) {
        asks = asks.header(header::CONTENT_TYPE, kind);
    }
    let answer = asks.send().await.map_err(|error| Unanswered {
        status: 502,
        what: format!("cannot reach the agent on {agent}: {}", super::agents::plain(&error)),
        remedy: "try again, or check the agent's pod with `kubectl get pods` and `kubectl logs`",
    })?;
    let mut answer = Response::<reqwest::Body>::from(answer).map(Body::new);
    // These hop-by-hop headers apply only to the connection to the agent.
    for name in [header::CONNECTION, header::TRANSFER_ENCODING] {
        answer.headers_mut().remove(name);
    }
    Ok(answer)
}
