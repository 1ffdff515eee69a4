//! Shows the clusters of remote agents as if they were local, which gives the Kubernetes operator
//! one dashboard for all of them.
//!
//! Access control runs here with the same route table. The [`Others`] implementation then forwards
//! the request.

use super::Server;
use super::asked::Asked;
use super::live;
use super::reply::Reply;
use super::routes::{Call, Route};
use crate::overview::{ClusterView, overview};
use axum::body::Bytes;
use axum::http::Request;
use axum::response::Response;
use std::pin::Pin;

/// A set of remote agents and their clusters.
pub trait Others: Send + Sync {
    /// Returns the clusters of all agents, most critical first.
    fn clusters(&self) -> Vec<ClusterView>;

    /// Forwards a request to the agent of `cluster`. For `/metrics`, `cluster` is `None` and all
    /// agents are queried.
    fn answer(&self, cluster: Option<&str>, request: Request<Bytes>) -> Answer;
}

/// The pending response to a forwarded request.
pub type Answer = Pin<Box<dyn Future<Output = Result<Response, Unanswered>> + Send>>;

/// Error for a request that could not be forwarded to any agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unanswered {
    /// HTTP status code of the error response.
    pub status: u16,
    /// Description of the error.
    pub what: String,
    /// Recommended action.
    pub remedy: &'static str,
}

/// Forwards the request if a remote agent must answer it. Returns `None` if it is handled locally.
pub(super) async fn answer(
    server: &Server,
    route: &Route,
    asked: &Asked,
    request: Request<Bytes>,
) -> Option<Reply> {
    let others = server.settings.others.as_ref()?;
    let of_page = match route.call {
        Call::Live => live::page_of(asked).and_then(|(_, cluster)| cluster),
        _ => None,
    };
    let cluster = of_page.or_else(|| asked.cluster.clone());
    if cluster.is_none() && route.path != "/metrics" {
        return None;
    }
    Some(match others.answer(cluster.as_deref(), request).await {
        Ok(response) => Reply::of_others(response),
        Err(Unanswered { status, what, remedy }) => Reply::fault(status, what, remedy),
    })
}

impl Server {
    /// Returns all clusters that this server shows, most critical first.
    pub(super) fn clusters(&self, asked: &Asked) -> Vec<ClusterView> {
        match &self.settings.others {
            Some(others) => others.clusters(),
            None => overview(&self.shared.board(), asked.now),
        }
    }
}
