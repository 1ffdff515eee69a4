//! Tests of the alerts that belong to no cluster, in the dashboard and in the API.

use super::{TestServer, cluster, send_request, serve, serve_with};
use crate::http::{ForwardFuture, RemoteAgents};
use crate::jobs::records::now;
use crate::monitor::overview::ClusterView;
use crate::state::alert::{Alarm, AlertName, Severity};
use axum::body::Bytes;
use axum::http::Request;
use std::sync::Arc;

fn disk_alert() -> Alarm {
    Alarm {
        name: AlertName::StateDiskFailing,
        severity: Severity::Critical,
        cluster: String::new(),
        subject: String::new(),
        summary: "the <disk> is full".to_owned(),
        remedy: "free space".to_owned(),
        since: now(),
        muted: false,
        cause: None,
    }
}

#[track_caller]
fn assert_shown_once(served: &TestServer, path: &str) {
    let (status, _, body) = send_request(served, "GET", path, &[], "");
    assert_eq!((status, body.matches("StateDiskFailing").count()), (200, 1), "{path}: {body}");
    assert!(path.starts_with("/api/") || !body.contains("<disk>"), "{path}: {body}");
}

#[test]
fn shown_with_any_number_of_clusters() {
    let served = serve("{}");
    served.shared.lock().alerts = vec![disk_alert()];
    for path in ["/clusters/prod", "/clusters/prod/members", "/api/v1/clusters/prod"] {
        assert_shown_once(&served, path);
    }
    served.shared.lock().clusters.insert("other".to_owned(), cluster());
    for path in ["/", "/api/v1/status", "/clusters/other"] {
        assert_shown_once(&served, path);
    }
    served.shared.lock().clusters.clear();
    for path in ["/", "/api/v1/status"] {
        assert_shown_once(&served, path);
    }
}

/// A remote agent with two clusters and a full disk.
struct FullAgent;

impl RemoteAgents for FullAgent {
    fn clusters(&self) -> Vec<ClusterView> {
        let view = |name: &str| ClusterView {
            name: name.to_owned(),
            alarms: vec![disk_alert()],
            ..ClusterView::default()
        };
        vec![view("one"), view("two")]
    }

    fn forward(&self, _: Option<&str>, _: Request<Bytes>) -> ForwardFuture {
        Box::pin(std::future::pending())
    }
}

#[test]
fn shown_for_remote_agents() {
    let served = serve_with("{}", Some(Arc::new(FullAgent)));
    for path in ["/", "/api/v1/status"] {
        assert_shown_once(&served, path);
    }
}
