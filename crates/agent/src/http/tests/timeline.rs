//! Tests of the write activity on the Restore points page and in the API.

use super::{TestServer, minutes_ago, send_request, serve};
use crate::state::restore_points::GapPeriod;
use rekindle_protocol::capture::{ActivityLine, FirstDeleteLine, IncidentLine};
use std::sync::Arc;

/// Serves a cluster in which revision 51 deleted 4,812 keys.
fn serve_deletion() -> TestServer {
    let served = serve("{}");
    let at = minutes_ago(49);
    served.shared.with_cluster("prod", |state| {
        Arc::make_mut(&mut state.activity).record(&ActivityLine {
            object_deletes: 0,
            mass_deletion: None,
            observed_since: Some(minutes_ago(60)),
            until: at,
            cluster_id: Some("cf4dadd9dd0de35c".to_owned()),
            puts: 900_000,
            deletes: 4812,
            first_delete: None,
            incident: Some(IncidentLine {
                first: FirstDeleteLine { at, revision: 51, delayed: false },
                keys: 4812,
            }),
        });
    });
    served
}

fn get(served: &TestServer, path: &str) -> String {
    let (status, _, body) = send_request(served, "GET", path, &[], "");
    assert_eq!(status, 200, "{path}: {body}");
    body
}

#[test]
fn api_lists_deletions_and_unobserved_time() {
    let body = get(&serve_deletion(), "/api/v1/clusters/prod/activity");
    let view: serde_json::Value = serde_json::from_str(&body).unwrap();
    assert_eq!(view["buckets"][0]["puts"], 900_000);
    assert_eq!(view["deletions"][0]["revisionBefore"], 50);
    assert_eq!(view["unobserved"].as_array().unwrap().len(), 2);
}

#[test]
fn only_changes_that_were_never_captured_are_red() {
    let (served, days_ago) = (serve("{}"), |days: i64| minutes_ago(days * 24 * 60));
    let set_gaps = |periods: &[(i64, i64)]| {
        served.shared.with_cluster("prod", |state| {
            let yaml = "clusters: [{name: prod, endpoints: ['h:1'], archives: [{url: /backup, prune: {}}]}]";
            state.cluster = Some(Arc::new(rekindle_config::Config::parse(yaml).unwrap().clusters.remove(0)));
            let (_, points) = state.listings.get_mut("/backup").unwrap().points.as_mut().unwrap();
            let gap = |&(from, to): &(i64, i64)| GapPeriod { from: days_ago(from), to: days_ago(to), first: 1, last: 2 };
            Arc::make_mut(points).gaps = periods.iter().map(gap).collect();
        });
        let range = format!("?from={}&to={}", days_ago(30), days_ago(0));
        ["/clusters/prod/points", "/api/v1/clusters/prod/points"]
            .map(|path| get(&served, &format!("{path}{range}")))
    };
    let [page, api] = set_gaps(&[(28, 21), (21, 14), (14, 8)]);
    assert!(
        page.contains("was pruned") && !page.contains("\"gap\"") && !api.contains("notCaptured"),
        "{page}"
    );
    let [page, api] = set_gaps(&[(14, 8), (3, 2)]);
    assert!(page.contains("were never backed up") && api.contains("notCaptured"), "{page}");
}
