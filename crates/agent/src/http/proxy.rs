//! Shows the clusters of remote agents as if they were local, which gives the Kubernetes operator
//! one dashboard for all of them.
//!
//! Access control runs here with the same route table. The [`RemoteAgents`] implementation then forwards
//! the request.

use super::request::ApiRequest;
use super::response::Reply;
use super::routes::{Handler, Route};
use super::{Server, live};
use crate::monitor::overview::{ClusterView, overview};
use crate::state::alert::Alarm;
use axum::body::Bytes;
use axum::http::Request;
use axum::response::Response;
use std::collections::BTreeSet;
use std::pin::Pin;

/// A set of remote agents and their clusters.
pub trait RemoteAgents: Send + Sync {
    /// Returns the clusters of all agents, most critical first.
    fn clusters(&self) -> Vec<ClusterView>;

    /// Forwards a request to the agent of `cluster`. For `/metrics`, `cluster` is `None` and all
    /// agents are queried.
    fn forward(&self, cluster: Option<&str>, request: Request<Bytes>) -> ForwardFuture;
}

/// The pending response to a forwarded request.
pub type ForwardFuture = Pin<Box<dyn Future<Output = Result<Response, ForwardError>> + Send>>;

/// Error for a request that could not be forwarded to any agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForwardError {
    /// HTTP status code of the error response.
    pub status: u16,
    /// Description of the error.
    pub message: String,
    /// Recommended action.
    pub remedy: &'static str,
}

/// Forwards the request if a remote agent must answer it. Returns `None` if it is handled locally.
pub(super) async fn forward(
    server: &Server,
    route: &Route,
    req: &ApiRequest,
    request: Request<Bytes>,
) -> Option<Reply> {
    let others = server.settings.remote_agents.as_ref()?;
    let of_page = match route.handler {
        Handler::Live => live::page_of(req).and_then(|(_, cluster)| cluster),
        _ => None,
    };
    let cluster = of_page.or_else(|| req.cluster.clone());
    if cluster.is_none() && route.path != "/metrics" {
        return None;
    }
    Some(match others.forward(cluster.as_deref(), request).await {
        Ok(response) => Reply::proxied(response),
        Err(ForwardError { status, message: what, remedy }) => Reply::error(status, what, remedy),
    })
}

impl Server {
    /// Returns all clusters that this server shows, most critical first.
    pub(super) fn clusters(&self, req: &ApiRequest) -> Vec<ClusterView> {
        match &self.settings.remote_agents {
            Some(others) => others.clusters(),
            None => overview(&self.shared.lock(), req.now),
        }
    }

    /// Returns every firing alert that this server shows, once.
    pub(super) fn alerts(&self) -> Vec<Alarm> {
        let Some(others) = &self.settings.remote_agents else {
            return self.shared.lock().alerts.clone();
        };
        let mut seen = BTreeSet::new();
        let alerts = others.clusters().into_iter().flat_map(|view| view.alarms);
        alerts.filter(|alarm| seen.insert(alarm.key())).collect()
    }
}
